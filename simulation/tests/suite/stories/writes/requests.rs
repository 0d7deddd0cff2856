//! Requests that write one flag several times, or that are refreshed, and writes that say what their author read.

use serde_json::{Value, json};

use super::{Caller, PRODUCTION, items, play, text};
use crate::stories::assert_says;

const CART: &str =
    "flag set cart --type boolean --variant on=true --variant off=false --default off --safe off";
const SUBMIT: &str = "change submit --reason test";
const REQUEST: &str = "change submit --reason test --request-approval --id c --";
const PROMOTE: &str = "environment promote --from staging --to production --flag cart";
const APPROVE: &str = "--principal human:ben change approve c";

/// The numbers of those among 60 users with this many seats who get `on`.
fn users_with_cart(operator: &Caller<'_>, seats: u32) -> Vec<u32> {
    let has_cart = |number: &u32| {
        let user = json!({"targetingKey": format!("user-{number}"), "seats": seats});
        operator.variant("cart", &user) == "on"
    };
    (0..60).filter(has_cart).collect()
}

/// Approves the request as it is now.
#[track_caller]
fn approve(operator: &Caller<'_>) {
    let etag = &operator.json("change show c")["etag"];
    operator.run(&format!("{APPROVE} --etag {etag}"));
}

fn create_in_both_environments(operator: &Caller<'_>) {
    operator.run(CART);
    operator.run(&format!("--environment staging {CART}"));
}

#[test]
fn a_refreshed_promotion_names_each_exclusion_that_it_would_undo() {
    play(|operator| {
        create_in_both_environments(operator);
        operator.run_all(&[
            "--environment staging flag on cart --share 40%",
            &format!("{REQUEST} {PROMOTE}"),
            "flag off cart --for 'seats = 1'",
        ]);
        operator.assert_refused(APPROVE, "must refresh");
        operator.assert_refused("change refresh c", "the rule for users where seats is 1");

        operator.run_all(&[
            "--environment staging flag off cart --for 'seats = 1'",
            "change refresh c",
            "flag off cart --for 'seats = 2'",
        ]);
        operator.assert_refused("change refresh c", "the rule for users where seats is 2");
        assert!(users_with_cart(operator, 3).is_empty());
    });
}

#[test]
fn a_refreshed_promotion_keeps_later_labels_and_overrides() {
    play(|operator| {
        create_in_both_environments(operator);
        operator.run_all(&[
            "--environment staging flag on cart",
            &format!("{REQUEST} {PROMOTE}"),
            "flag set cart --update --owner billing",
            "change refresh c",
            "flag force cart --unit user-7 --variant off",
            "change refresh c",
        ]);
        approve(operator);

        assert_eq!(operator.flag("cart")["owner"], "billing");
        let users = users_with_cart(operator, 3);
        assert!(users.len() == 59 && !users.contains(&7), "{users:?}");
    });
}

#[test]
fn a_refreshed_promotion_does_not_prune_a_later_flag() {
    play(|operator| {
        create_in_both_environments(operator);
        operator.run_all(&[
            "--environment staging flag on cart",
            &format!("{REQUEST} environment promote --from staging --to production --prune"),
            &CART.replace("cart", "wallet"),
        ]);
        operator.assert_refused("--yes change refresh c", "wallet: this copy would archive");
    });
}

#[test]
fn a_promoted_share_keeps_the_users_of_the_targets_hash() {
    play(|operator| {
        create_in_both_environments(operator);
        for environment in ["production", "staging"] {
            let split = json!({
                "variants": [
                    {"variant": "on", "weightBasisPoints": 3000},
                    {"variant": "off", "weightBasisPoints": 7000},
                ],
                "hashing": {"function": "LAUNCHDARKLY", "seed": format!("cart.{environment}")},
            });
            let mut flag = operator.flag_in(environment, "cart");
            flag["rules"] = json!([{"id": "all", "split": split}]);
            operator.api("FlagService/SetFlag", &json!({"flag": flag}));
        }

        let earlier = users_with_cart(operator, 3);
        operator.run_all(&["--environment staging flag on cart --share 60%", PROMOTE]);
        let later = users_with_cart(operator, 3);
        assert!(later.len() > earlier.len(), "{earlier:?} {later:?}");
        assert!(earlier.iter().all(|user| later.contains(user)), "{later:?}");
    });
}

#[test]
fn a_revert_keeps_later_labels_and_an_exclusion_through_two_refreshes() {
    play(|operator| {
        operator.run_all(&[CART, "flag on cart --share 40%"]);
        let earlier = users_with_cart(operator, 3);
        operator.run_all(&[
            "flag on cart --share 100%",
            &format!("{REQUEST} flag revert cart --to 2"),
            "flag set cart --update --owner billing --add-tag audit --description Basket",
        ]);
        operator.assert_refused(APPROVE, "must refresh");

        operator.run_all(&[
            "change refresh c",
            "flag off cart --for 'seats = 1'",
            "change refresh c",
        ]);
        approve(operator);
        assert_eq!(users_with_cart(operator, 3), earlier);
        assert!(users_with_cart(operator, 1).is_empty());

        let flag = operator.flag("cart");
        assert_eq!(flag["owner"], "billing");
        assert_eq!(flag["tags"], json!(["audit"]));
        assert_eq!(flag["description"], "Basket");
    });
}

#[test]
fn a_refreshed_revert_names_a_share_that_was_changed_since() {
    play(|operator| {
        operator.run_all(&[
            CART,
            "flag on cart --share 60%",
            "flag on cart --share 30%",
            &format!("{REQUEST} flag revert cart --to 2"),
            "flag on cart --share 5%",
        ]);
        operator.assert_refused("change refresh c", "the rule for everyone");
    });
}

/// Each command reads the flag as it is before the request, and three pairs of them write the same field.
const SEVERAL_WRITES: [&str; 7] = [
    "flag set cart --update --add-tag web",
    "flag on cart --for 'seats = 1'",
    "flag force cart --unit user-4 --variant on",
    "flag set cart --update --add-tag app",
    "flag force cart --unit user-9 --variant on",
    "flag on cart --for 'seats = 2'",
    "flag set cart --update --owner billing",
];

#[track_caller]
fn assert_has_several_writes(operator: &Caller<'_>) {
    for seats in [1, 2] {
        assert_eq!(users_with_cart(operator, seats).len(), 60);
    }
    assert_eq!(users_with_cart(operator, 3), [4, 9]);

    let flag = operator.flag("cart");
    assert_eq!(flag["tags"], json!(["web", "app"]));
    assert_eq!(flag["owner"], "billing");
}

#[test]
fn several_writes_of_a_flag_make_one_version() {
    play(|operator| {
        operator.run(CART);
        operator.run(&format!("{SUBMIT} -- {}", SEVERAL_WRITES.join(" + ")));
        assert_has_several_writes(operator);
        assert_eq!(operator.flag("cart")["etag"], "d2");
    });
}

#[test]
fn several_writes_of_a_flag_can_wait_for_a_time() {
    play(|operator| {
        operator.run(CART);
        let writes = SEVERAL_WRITES.join(" + ");
        operator.run(&format!("{SUBMIT} --at +1h -- {writes}"));
        assert!(users_with_cart(operator, 1).is_empty());

        assert_eq!(operator.await_schedules().len(), 1);
        assert_has_several_writes(operator);
    });
}

#[test]
fn several_writes_of_a_flag_keep_a_colleagues_edit_when_they_are_refreshed() {
    play(|operator| {
        operator.run_all(&[
            CART,
            &format!("{REQUEST} {}", SEVERAL_WRITES.join(" + ")),
            "flag force cart --unit ada --variant on",
            "change refresh c",
        ]);
        approve(operator);
        assert_has_several_writes(operator);
        let ada = json!({"targetingKey": "ada", "seats": 3});
        assert_eq!(operator.variant("cart", &ada), "on");
    });
}

#[test]
fn a_write_builds_on_the_steps_before_it() {
    play(|operator| {
        create_in_both_environments(operator);
        let counts = || [1, 2, 20].map(|seats| users_with_cart(operator, seats).len());

        operator.run(&format!(
            "--yes {SUBMIT} -- flag on cart --for 'seats = 1' + segment set big --clause 'seats > 9' \
             + flag on cart --for 'in-segment(big)'"
        ));
        assert_eq!(counts(), [60, 0, 60]);

        operator.run(&format!(
            "{SUBMIT} -- flag revert cart --to 1 + flag on cart --for 'seats = 2'"
        ));
        assert_eq!(counts(), [0, 60, 0]);

        operator.run("--environment staging flag on cart");
        operator.run(&format!(
            "{SUBMIT} -- {PROMOTE} + flag off cart --for 'seats = 1'"
        ));
        assert_eq!(counts(), [0, 60, 60]);
    });
}

#[test]
fn a_first_prerequisite_gates_a_flag_that_its_request_turns_on() {
    play(|operator| {
        operator.run_all(&[
            CART,
            "flag create wallet",
            &format!("{SUBMIT} -- flag on cart + flag set cart --update --prerequisite wallet=on"),
        ]);
        assert!(users_with_cart(operator, 3).is_empty());

        operator.run("flag on wallet");
        assert_eq!(users_with_cart(operator, 3).len(), 60);
    });
}

#[test]
fn requested_rules_keep_the_audience_of_an_experiment_through_a_refresh() {
    play(|operator| {
        operator.run_all(&[
            CART,
            "experiment run cart --metric buy --for 'seats = 1'",
            &format!("--yes {REQUEST} flag set cart --update --rule 'seats = 3 -> on'"),
            "flag force cart --unit user-7 --variant on --yes",
            "--yes change refresh c",
        ]);

        // A node of an earlier release would drop the field from the stored request.
        let stored = &operator.json("change show c")["operations"][0]["setFlag"];
        assert!(stored["flag"].is_object(), "{stored}");
        assert_eq!(stored.get("keepExperimentAudience"), None);

        let etag = &operator.json("change show c")["etag"];
        operator.run(&format!("--yes {APPROVE} --etag {etag}"));
        assert_eq!(users_with_cart(operator, 2), [7]);
        assert_eq!(users_with_cart(operator, 3).len(), 60);
    });
}

#[test]
fn a_later_write_of_a_request_does_not_bring_a_dropped_hash_back() {
    play(|operator| {
        let update = "flag set cart --update";
        let split = "all: always -> split on=30%,off=70%";
        let hashed = format!(r#"--yes {update} --rule '{split} hashed unleash "cart"'"#);
        let drop_hash = format!("{update} --rule '{split} hashed featureops'");
        operator.run_all(&[CART, &hashed, &format!("--yes {drop_hash}")]);
        let expected = users_with_cart(operator, 3);

        operator.run(&hashed);
        assert_ne!(users_with_cart(operator, 3), expected);
        operator.run(&format!(
            "--yes {SUBMIT} -- {drop_hash} + {update} --owner billing"
        ));
        assert_eq!(users_with_cart(operator, 3), expected);
    });
}

#[test]
fn an_end_never_takes_back_a_lasting_write_of_its_request() {
    play(|operator| {
        operator.run(CART);
        let name = format!("{PRODUCTION}/flags/cart");
        let flag = json!({"name": name, "owner": "billing"});
        let lasting = json!({"setFlag": {"flag": flag, "updateMask": "owner"}});
        let timed = json!({"editFlag": {
            "name": name,
            "exception": {"unit": "ada", "variant": "on"},
            "endTime": "2026-01-01T01:00:00Z",
        }});

        let change = change_of(&[lasting, timed]);
        let refusal = api_refusal(operator, "ChangeService/SubmitChange", &change);
        assert_says(&refusal, "must be the same for all edits of one flag");
    });
}

fn change_of(operations: &[Value]) -> Value {
    json!({"change": {"name": format!("{PRODUCTION}/changes/c"), "operations": operations}})
}

#[track_caller]
fn api_refusal(operator: &Caller<'_>, method: &str, request: &Value) -> String {
    let response = operator.send(&format!("/featureops.v1.{method}"), request);
    assert!(!response.status().is_success(), "{response:?}");
    response.into_body()
}

/// A write that gives the flag as it was `read` an override.
fn override_of(read: &Value, user: &str, variant: &str) -> Value {
    let mut flag = read.clone();
    flag["forced"][user] = variant.into();
    json!({"flag": flag, "base": read, "etag": read["etag"]})
}

#[test]
fn a_write_with_a_base_keeps_later_edits_and_wins_only_a_reviewed_conflict() {
    play(|operator| {
        operator.run(CART);
        let read = operator.flag("cart");
        operator.run("flag force cart --unit user-1 --variant on");
        operator.api("FlagService/SetFlag", &override_of(&read, "user-2", "on"));
        assert_eq!(users_with_cart(operator, 3), [1, 2]);

        let conflict = "the override of user-1, which has been set to on";
        let mut write = override_of(&read, "user-1", "off");
        let change = change_of(&[json!({"setFlag": write})]);
        assert_says(
            &api_refusal(operator, "FlagService/SetFlag", &write),
            conflict,
        );
        assert_says(
            &api_refusal(operator, "ChangeService/SubmitChange", &change),
            conflict,
        );
        let preview = operator.api("ChangeService/PreviewChange", &change);
        let [named] = items(&preview["review"]["conflicts"]) else {
            panic!("{preview}")
        };
        assert_says(text(named), conflict);
        assert_eq!(users_with_cart(operator, 3), [1, 2]);

        write["etag"] = operator.flag("cart")["etag"].clone();
        operator.api("FlagService/SetFlag", &write);
        assert_eq!(users_with_cart(operator, 3), [2]);

        operator.run("flag archive cart --yes");
        let late = override_of(&read, "user-3", "on");
        assert_says(
            &api_refusal(operator, "FlagService/SetFlag", &late),
            "is archived",
        );
    });
}

#[test]
fn a_conflict_tells_nothing_of_a_flag_outside_the_tokens_scope() {
    play(|operator| {
        operator.run(CART);
        let read = operator.flag("cart");
        let admin = operator.add("admin", "admin");
        admin.run("flag force cart --unit user-1 --variant on");
        let outsider = admin.add_with("shop", "--role edit --flags shop-");

        let change = change_of(&[json!({"setFlag": override_of(&read, "user-1", "off")})]);
        for method in ["ChangeService/PreviewChange", "ChangeService/SubmitChange"] {
            let refusal = api_refusal(&outsider, method, &change);
            assert!(!refusal.contains("user-1"), "{refusal}");
        }
    });
}
