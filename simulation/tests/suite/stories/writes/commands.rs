//! The everyday commands, roles and promotion, one case each.

use std::collections::BTreeSet;

use serde_json::json;

use super::{Caller, assert_matches, column, items, play};
use crate::stories::assert_says;

const USERS: usize = 200;
const PROMOTE: &str = "environment promote --from staging --to production";

/// The users who get `on`. Four users share an account, and those with even numbers are in Germany.
fn having(caller: &Caller<'_>, flag: &str) -> BTreeSet<usize> {
    let has_flag = |user: &usize| {
        let country = ["DE", "US"][user % 2];
        let context = json!({"targetingKey": format!("user-{user}"), "account": user / 4, "country": country});
        caller.variant(flag, &context) == "on"
    };
    (0..USERS).filter(has_flag).collect()
}

#[test]
fn a_first_flag() {
    play(|operator| {
        operator.run("environment set dev");
        let created = operator.json("flag create cart");
        assert_eq!(created["created"], json!(["production", "dev"]));
        operator.assert_refused("flag create cart", "exists already");

        assert_says(
            &operator.run(r#"flag on cart --for 'country = "DE"'"#),
            "Targeted",
        );
        let statuses = json!({"production": "TARGETED", "dev": "OFF"});
        assert_eq!(operator.statuses("cart"), statuses);
        assert_matches(
            &operator.run("flag list"),
            r"PRODUCTION +DEV.*\n.*cart +Targeted +Off",
        );

        operator.run("flag off cart");
        operator.assert_refused("flag on cart", "--restore");
        assert_eq!(having(operator, "cart").len(), 0);
        operator.run("flag on cart --restore");
        assert_eq!(
            having(operator, "cart"),
            BTreeSet::from_iter((0..USERS).step_by(2))
        );
        operator.run("flag on cart");
        assert_eq!(having(operator, "cart").len(), USERS);
        assert_eq!(operator.statuses("cart")["production"], "ON");
    });
}

#[test]
fn overrides_survive_a_switch_off_and_a_prerequisite_works_in_either_order() {
    play(|operator| {
        operator.run_all(&[
            "flag create cart",
            "flag force cart --unit user-1 --variant on",
            "flag off cart",
            "flag on cart --share 0%",
        ]);
        assert_eq!(having(operator, "cart"), BTreeSet::from([1]));

        operator.run_all(&[
            "flag create parent",
            "flag create child",
            "flag on child",
            "flag set child --update --prerequisite parent=on",
        ]);
        let user = json!({"targetingKey": "u"});
        assert_eq!(operator.variant("child", &user), "off");
        operator.run("flag on parent");
        assert_eq!(operator.variant("child", &user), "on");
    });
}

#[test]
fn a_review_shows_how_far_an_experiment_can_go() {
    play(|operator| {
        operator.run_all(&[
            "flag create cart",
            "metric set order --kind count",
            "experiment create e --flag cart --arm off --arm on --primary-metric order --policy ramp --step 1%:1m --step 90%:1h",
        ]);
        let shown = operator.run("change submit --reason test -- experiment start e --autonomy A4");
        assert_matches(
            &shown,
            "(?s)Can reach by itself:? +90% on.*Primary metric:? +order",
        );

        let stop = "change submit --dry-run --reason test -- experiment stop e --ship on";
        let review = &operator.json(stop)["review"];
        let [experiment] = items(&review["experiments"]) else {
            panic!("{review}")
        };
        assert_eq!(
            experiment["result"]["metrics"][0]["metric"]["metric"],
            "order"
        );
        // A prediction would replay users under the experiment's split, and find that nobody moves.
        assert_eq!(review.get("impacts"), None);
    });
}

#[test]
fn roles_per_environment_change_without_a_new_secret() {
    play(|operator| {
        let admin = operator.add("admin", "admin");
        let anna = admin.add("anna", "view edit@staging");
        admin.run("--environment staging flag create cart");
        assert_eq!(
            anna.json("flag create other")["created"],
            json!(["staging"])
        );
        anna.run("--environment staging flag on cart");

        let before = admin.flag("cart");
        for line in [
            "flag on cart",
            "flag set cart --update --default on",
            PROMOTE,
        ] {
            // Whoever edits another environment can only ask for a review.
            assert_matches(
                &anna.refusal(line),
                "lacks the required role|tell the reviewer why",
            );
            anna.attempt(&format!("{line} --reason release"));
        }
        assert_eq!(admin.flag("cart"), before);

        admin.run("token update anna --role view --role edit@production");
        anna.run(PROMOTE);
        let before = admin.flag_in("staging", "cart");
        anna.refusal("--environment staging flag off cart");
        assert_eq!(admin.flag_in("staging", "cart"), before);
    });
}

#[test]
fn a_change_must_not_outlast_its_token() {
    play(|operator| {
        let admin = operator.add("admin", "admin");
        let visitor = admin.add_with("brief", "--role edit --expires +1d");
        admin.run("flag create cart");
        for line in [
            "flag on cart --at +2d",
            "flag on cart --until +2d",
            "schedule create cart --at +2d --default on",
        ] {
            visitor.assert_refused(line, "token");
        }
        visitor.run("flag on cart --at +2h");
    });
}

#[test]
fn a_promotion_brings_and_compares_segments() {
    play(|operator| {
        let staging = operator.working_in("staging");
        for line in [
            "segment set staff",
            "segment add staff --unit user-1",
            "segment set beta --clause 'in-segment(staff)'",
            "flag create cart --here",
            "flag on cart --for 'in-segment(beta)'",
        ] {
            staging.run(line);
        }
        assert_eq!(
            operator.json(PROMOTE)["copiedSegments"],
            json!(["staff", "beta"])
        );
        assert_eq!(having(operator, "cart"), BTreeSet::from([1]));

        operator.run("change submit --reason test -- segment remove staff --unit user-1 + segment add staff --unit user-2");
        assert_eq!(
            operator.json(PROMOTE)["differingSegments"],
            json!(["staff"])
        );
        assert_eq!(having(operator, "cart"), BTreeSet::from([2]));

        let replace = format!("{PROMOTE} --replace-segments");
        let request = "change submit --id copy --reason test --request-approval";
        let shown = operator.run(&format!("{request} -- {replace}"));
        assert_matches(&shown, "(?s)1 user removed.*1 user added");
        staging.run("segment add staff --unit user-3");
        operator.assert_refused("--principal human:ben change approve copy", "has changed");
        operator.run(&replace);
        assert_eq!(having(operator, "cart"), BTreeSet::from([1, 3]));
    });
}

#[test]
fn titles_in_the_audit_log_say_what_happened() {
    play(|operator| {
        let writes = [
            ("flag create pay", "Create the flag pay"),
            (
                r#"flag on pay --for 'country = "FR"' --share 50%"#,
                r#"Turn on pay for 50% of users where country is "FR""#,
            ),
            ("flag on pay", "Turn on pay for all users"),
            (
                "flag set pay --update --owner me --tag web",
                "Change the owner and tags of pay",
            ),
            ("flag off pay", "Turn off pay"),
        ];
        operator.run_all(&writes.map(|(line, _)| line));

        let mut records = items(&operator.json("audit list --flag pay")["records"]).to_vec();
        records.retain(|record| record["action"] == "flag.set");
        records.reverse();
        assert_eq!(column(&records, "title"), writes.map(|(_, title)| title));

        let folder = operator
            .story
            .file("exports/empty", "")
            .replace("/empty", "");
        for name in ["audit.csv", "audit.jsonl"] {
            operator.run(&format!("audit export {folder}/{name}"));
            operator.run(&format!("audit verify {folder}/{name}"));
        }
    });
}

#[test]
fn a_deleted_environment_serves_nothing_and_gets_no_new_flags() {
    play(|operator| {
        operator.run_all(&[
            "environment set pr-7",
            "flag create old",
            "--environment pr-7 segment set beta",
            "--environment pr-7 flag on old --for 'in-segment(beta)'",
        ]);
        operator.assert_refused("environment delete production", "default environment");
        assert_eq!(operator.json("environment delete pr-7")["archivedFlags"], 1);
        assert_eq!(
            operator.json("flag create new")["created"],
            json!(["production"])
        );
        assert!(!operator.run("environment list").contains("pr-7"));

        let evaluation = json!({"environment": "pr-7", "flag": "old"});
        let answer = operator.send("/featureops.v1.EvaluationService/Evaluate", &evaluation);
        assert_says(answer.body(), "NOT_FOUND");
        assert_says(&operator.run("audit list --flag old"), "environment.delete");
        operator.run("environment set pr-7");
        assert_says(&operator.run("environment list"), "pr-7");
    });
}

#[test]
fn one_erasure_is_one_audit_record() {
    play(|operator| {
        let users: String = (0..30).map(|user| format!("user-{user}\n")).collect();
        let path = operator
            .story
            .file("users.csv", format!("user_id\n{users}"));
        let erase = format!("unit erase --file {path}");
        operator.run_all(&["flag create any", &erase, &erase]);

        let mut records = items(&operator.json("audit list")["records"]).to_vec();
        records.retain(|record| record["action"] == "unit.erase");
        assert_eq!(records.len(), 2);
        for detail in column(&records, "detail") {
            assert_eq!(detail.split(';').next(), Some("a list of 30 units"));
        }
    });
}
