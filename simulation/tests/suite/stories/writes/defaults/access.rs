//! Access starts narrow, and ends with its token or its user.

use axum::http::Request;
use featureops_simulation::story::{SECOND, Story};
use serde_json::json;

use super::super::{Caller, PRODUCTION, items, play};
use crate::stories::assert_says;

const KIM: &str = "kim@example.com";

#[test]
fn the_first_token_ends_anonymous_access() {
    play(|operator| {
        operator.run_all(&[
            "flag create wallet",
            "flag force wallet --unit kim@example.com --variant on",
        ]);
        let kim = json!({"targetingKey": "kim@example.com"});
        let statuses = |caller: &Caller<'_>| {
            let flags = caller.send("/ofrep/v1/evaluate/flags", &json!({"context": kim}));
            let scrape = Request::get("/metrics").body(Vec::new()).unwrap();
            let metrics = caller.story.block_on(caller.connection().http(scrape));
            [flags, metrics].map(|response| response.status().as_u16())
        };
        assert_eq!(statuses(operator), [200, 200]);

        let admin = operator.add("admin", "admin");
        assert_eq!(statuses(operator), [401, 401]);
        operator.assert_refused("flag export --for-tests", "a token is needed");
        assert_eq!(statuses(&admin), [200, 200]);
        assert_eq!(admin.variant("wallet", &kim), "on");
    });
}

#[test]
fn a_browsers_token_sees_only_client_flags() {
    play(|operator| {
        let admin = operator.add("admin", "admin");
        admin.run_all(&["flag create banner --client", "flag create fraud-check"]);
        assert_eq!(admin.add("site", "browser").served_flags(), ["banner"]);

        let token = json!({"name": "tokens/app", "roles": ["BROWSER"]});
        let created = admin.api("TokenService/CreateToken", &json!({"token": token}));
        assert_eq!(created["token"]["clientFlagsOnly"], true);

        let intranet = admin.add_with("intranet", "--role browser --client-flags=false");
        assert_eq!(intranet.served_flags(), ["banner", "fraud-check"]);
    });
}

#[test]
fn a_token_gets_the_scope_that_its_command_names_and_keeps_it() {
    play(|operator| {
        let admin = operator.add("admin", "admin");
        admin.run_all(&["environment set staging", "flag create cart"]);
        let ci = admin.working_in("staging").invite("ci", "--role edit");
        let edits = || {
            ["staging", "production"].map(|environment| {
                let output = ci.working_in(environment).attempt("flag on cart --dry-run");
                output.exit_code == 0
            })
        };
        assert_eq!(edits(), [true, false]);

        admin.run("token update ci --role edit --role approve");
        assert_eq!(edits(), [true, false]);

        // A request that leaves the environments out would drop the limit.
        let token = json!({"name": "tokens/ci", "roles": ["EDIT"]});
        let path = "/featureops.v1.TokenService/UpdateToken";
        assert_says(
            admin.send(path, &json!({"token": token})).body(),
            "UNCONFIRMED",
        );
        assert_eq!(edits(), [true, false]);

        admin.run("token update ci --role edit --in '*' --yes");
        assert_eq!(edits(), [true, true]);

        let dev = admin.add("dev", "view edit@staging");
        admin.assert_ends(
            "token update dev --add-role operate",
            4,
            "operate in every environment",
        );
        dev.refusal("trip cart --reason Errors");
        admin.run("token update dev --add-role operate@production");
        dev.run("trip cart --reason Errors");
    });
}

#[test]
fn a_members_role_stays_within_their_teams_unless_it_says_otherwise() {
    play(|operator| {
        let admin = operator.add("admin", "admin");
        let member = admin.add("mia", "member edit");
        admin.run_all(&[
            "team set shop --member mia",
            "team set ads",
            "flag create cart --team shop",
            "flag create banner --team ads",
        ]);
        let edits = || {
            ["cart", "banner"].map(|flag| {
                let output = member.attempt(&format!("flag archive {flag} --dry-run"));
                output.exit_code == 0
            })
        };

        admin.run("token update mia --role edit --role operate/teams");
        assert_eq!(edits(), [true, false]);

        for edit in ["edit/all", "edit"] {
            admin.run(&format!(
                "token update mia --role {edit} --role operate/teams"
            ));
            assert_eq!(edits(), [true, true], "{edit}");
        }
    });
}

#[test]
fn a_command_for_one_environment_does_not_stop_the_history_of_all() {
    Story::play(1, |story| {
        let operator = Caller::of(story);
        operator.run("environment set staging");
        let settings = || operator.json("history status")["settings"].clone();
        let before = settings();

        let line = "--environment staging history set --off";
        operator.assert_ends(line, 2, "covers all environments");
        assert_eq!(settings(), before);
    });
}

#[test]
fn an_erasure_reaches_every_environment_and_every_override() {
    play(|operator| {
        operator.run_all(&["environment set staging", "flag create cart"]);
        for environment in ["production", "staging"] {
            let person = operator.working_in(environment);
            person.run("segment set beta");
            person.run(&format!("segment add beta --unit {KIM} --unit lee"));
            person.run(&format!("flag force cart --unit {KIM} --variant on"));
            person.run("flag force cart --unit lee --variant on");
        }
        operator.run("flag create wallet");
        operator.run(&format!(
            "change submit --at +1h --reason Preview -- flag force wallet --unit {KIM} --variant on"
        ));
        let kim = json!({"targetingKey": KIM});
        assert_eq!(operator.variant("cart", &kim), "on");

        let erased = operator.json(&format!("unit erase --key {KIM}"));
        assert_eq!(erased["definitions"], 3);
        assert_eq!(operator.variant("cart", &kim), "off");
        for environment in ["production", "staging"] {
            let segment = operator.working_in(environment).json("segment get beta");
            assert_eq!(segment["unitCount"], "1");
            let flag = operator.flag_in(environment, "cart");
            assert_eq!(flag["forced"], json!({"lee": "on"}));

            let name = json!({"name": flag["name"]});
            let versions = operator.api("FlagService/ListFlagVersions", &name);
            assert!(!versions.to_string().contains(KIM), "{versions}");
        }

        operator.await_schedules();
        assert_eq!(operator.variant("wallet", &kim), "off");
    });
}

#[test]
fn no_approval_brings_an_erased_users_override_back() {
    play(|operator| {
        let author = operator.add("author", "admin");
        let reviewer = author.add("reviewer", "approve");
        author.run_all(&["flag create wallet", "flag create cart"]);
        author.run(&format!("flag force cart --unit {KIM} --variant on"));
        for flag in ["wallet", "cart"] {
            let force = format!("flag force {flag} --unit {KIM} --unit lee --variant on");
            author.run(&format!(
                "change submit --id {flag} --request-approval --reason Preview -- {force}"
            ));
        }
        assert_says(&reviewer.run("change show wallet"), KIM);

        author.run(&format!("unit erase --key {KIM}"));
        assert_says(&reviewer.run("change show wallet"), "has been erased");
        // The erasure has changed this request's flag.
        author.run("change refresh cart");

        for flag in ["wallet", "cart"] {
            let request = reviewer.json(&format!("change show {flag}"));
            assert!(!request.to_string().contains(KIM), "{request}");
            reviewer.run(&format!("change approve {flag} --etag {}", request["etag"]));
            assert_eq!(author.flag(flag)["forced"], json!({"lee": "on"}));
        }
    });
}

#[test]
fn an_erasure_takes_a_key_out_of_conditions_and_disturbs_nobody_else() {
    play(|operator| {
        let named = format!(r#"'targetingKey in ["{KIM}", "lee"]'"#);
        operator.run_all(&[
            "flag create cart",
            "flag create wallet",
            "flag create search",
            &format!("segment set staff --clause {named}"),
            "flag on cart --for 'in-segment(staff)'",
            &format!("change submit --id beta --reason Beta -- flag on wallet --for {named}"),
            "experiment run wallet --metric buy",
            &format!("rollout start search --for {named} --by-time --stages 50,100"),
        ]);
        operator.story.wait(2 * SECOND);
        let visitor = json!({"context": {"targetingKey": "visitor"}});
        operator.post("/ofrep/v1/evaluate/flags/wallet", &visitor);
        operator.story.wait(5 * SECOND);
        let lees_variants = || operator.served(&json!({"targetingKey": "lee"}));
        let before = lees_variants();

        operator.run(&format!("unit erase --key {KIM}"));
        assert_eq!(
            operator.variant("cart", &json!({"targetingKey": KIM})),
            "off"
        );
        assert_eq!(lees_variants(), before);

        let rollout = operator.json("rollout status search");
        assert_eq!(rollout["state"], "RUNNING");
        let name = json!({"name": format!("{PRODUCTION}/experiments/wallet-test")});
        let experiment = operator.api("ExperimentService/GetExperimentStatus", &name);
        assert_eq!(experiment["exposedUnits"], "1");
        assert!(items(&experiment["earlierPhases"]).is_empty());

        let versions = ["wallet", "search"].map(|flag| {
            let name = json!({"name": format!("{PRODUCTION}/flags/{flag}")});
            operator.api("FlagService/ListFlagVersions", &name)
        });
        let others = ["segment get staff", "change show beta"].map(|line| operator.json(line));
        for stored in versions.iter().chain(&others).chain([&rollout]) {
            let text = stored.to_string();
            assert!(text.contains("lee") && !text.contains(KIM), "{text}");
        }
    });
}

#[test]
fn a_new_token_gets_nothing_from_a_revoked_one_of_its_name() {
    play(|operator| {
        let admin = operator.add("admin", "admin");
        let leaked = admin.add("deploy", "edit");
        admin.run_all(&[
            "flag create sale",
            "flag create cart",
            "team set shop --reviewer deploy --require-reviewer",
            "team assign shop --flag cart",
        ]);
        leaked.run_all(&[
            "flag on sale --at +1h --reason Launch",
            "change submit --id later --request-approval --reason Launch -- flag on cart",
        ]);
        assert_says(&admin.warnings("token revoke deploy"), "the team shop");

        let successor = admin.add("deploy", "member edit/all approve");
        let caller = successor.api("OverviewService/GetCaller", &json!({}));
        assert!(!caller.to_string().contains("shop"), "{caller}");
        successor.refusal("change approve later");
        assert_eq!(admin.json("change show later")["state"], "CANCELLED");

        assert_eq!(admin.await_schedules()[0]["state"], "FAILED");
        assert_eq!(admin.variant("sale", &json!({})), "off");
    });
}

#[test]
fn a_member_turns_on_their_teams_kill_switch_in_words() {
    play(|operator| {
        let admin = operator.add("admin", "admin");
        let member = admin.add("mia", "member");
        admin.run_all(&[
            "team set shop --member mia",
            "flag create wallet --team shop",
            "flag create search",
            "flag on wallet",
            "flag on search",
        ]);

        member.run("ask 'kill wallet' --yes");
        member.refusal("ask 'kill search' --yes");
        member.refusal("ask 'turn off search' --yes");
        assert_eq!(admin.variant("wallet", &json!({})), "off");
        assert_eq!(admin.variant("search", &json!({})), "on");
    });
}

#[test]
fn one_person_cannot_change_whom_a_result_counts() {
    Story::play(1, |story| {
        let author = Caller::of(story).add("author", "admin");
        let reviewer = author.add("reviewer", "approve");
        author.run_all(&[
            "flag create checkout",
            "metric set bought --kind proportion",
            r#"segment set staff --clause 'role = "staff"'"#,
        ]);
        story.wait(2 * SECOND);
        author.run_all(&[
            "experiment run checkout --name test --metric bought",
            "change policy --require-approval",
        ]);
        let excluded = || author.json("experiment get test")["excludedSegments"].clone();

        let edit = "experiment edit test --exclude-segment staff";
        author.assert_refused(edit, "requires approval");
        author.run(&format!("change submit --id staff --reason Bias -- {edit}"));
        assert_ne!(excluded(), json!(["staff"]));

        assert_says(&reviewer.run("change show staff"), "out of the result");
        reviewer.run("change approve staff");
        assert_eq!(excluded(), json!(["staff"]));
    });
}

#[test]
fn one_person_cannot_define_the_audience_of_a_pending_schedule() {
    play(|operator| {
        operator.run_all(&[
            "flag create cart",
            r#"segment set beta --clause 'plan = "beta"'"#,
            "flag on cart --for 'in-segment(beta)' --at +1h",
            "segment delete beta --yes",
            "change policy --require-approval",
            "segment set unused",
        ]);

        let segment = json!({"name": format!("{PRODUCTION}/segments/beta")});
        let path = "/featureops.v1.SegmentService/SetSegment";
        let answer = operator.send(path, &json!({"segment": segment}));
        assert_says(answer.body(), "requires approval");
        operator.refusal("segment set beta --clause 'plan exists'");

        operator.await_schedules();
        assert_eq!(operator.variant("cart", &json!({"plan": "free"})), "off");
    });
}
