//! A destructive write changes nothing until it is confirmed, and ordinary writes need no confirmation.

use axum::http::Request;
use featureops_simulation::story::SECOND;
use serde_json::json;

use super::super::{Caller, PRODUCTION, items, play};
use crate::stories::assert_says;
use crate::stories::matrix::doors::mcp;

const NOT_FOUND: u8 = 3;
const REFUSED: u8 = 4;
const PROMOTE: &str = "environment promote --from staging --to production";
const IN_USE: &str = "cart was evaluated 1 time";

/// An application asks for this one flag.
#[track_caller]
fn evaluate(caller: &Caller<'_>, flag: &str) {
    let path = format!("/ofrep/v1/evaluate/flags/{flag}");
    caller.post(&path, &json!({"context": {"targetingKey": "ada"}}));
    caller.story.wait(2 * SECOND);
}

#[track_caller]
fn is_archived(caller: &Caller<'_>, flag: &str) -> bool {
    caller.flag(flag)["archived"] == true
}

#[test]
fn a_promotion_ends_no_rollout_and_outruns_no_kill_switch_or_end() {
    play(|operator| {
        operator.run_all(&[
            "environment set staging",
            "flag create cart",
            "flag create search",
            "flag create sale",
            "metric set timeout --kind proportion --direction lower",
            "rollout start cart --guardrail timeout",
            "--environment staging flag on cart",
            "--environment staging flag on search",
            "--environment staging trip search --reason Errors",
            "--environment staging flag on sale --until +2d",
        ]);

        for (flag, finding) in [
            ("cart", "This ends the rollout of cart"),
            ("search", "The kill switch of search is on in staging"),
            ("sale", "sale has a timed change in staging"),
        ] {
            let before = operator.flag(flag);
            operator.assert_ends(&format!("{PROMOTE} --flag {flag}"), REFUSED, finding);
            assert_eq!(operator.flag(flag), before);
        }
        assert_eq!(operator.json("rollout status cart")["state"], "RUNNING");

        operator.run(&format!("{PROMOTE} --flag sale --yes"));
        assert_eq!(operator.variant("sale", &json!({})), "on");
    });
}

#[test]
fn a_promotion_keeps_the_targets_owner_purpose_and_visibility() {
    play(|operator| {
        operator.run_all(&[
            "environment set staging",
            "flag create banner",
            "flag set banner --update --client --owner shop --purpose permanent",
            "--environment staging flag on banner",
        ]);
        let labels = || {
            let flag = operator.flag("banner");
            ["owner", "purpose", "forClients"].map(|field| flag[field].clone())
        };
        let before = labels();
        assert!(before.iter().all(|label| !label.is_null()), "{before:?}");

        operator.run(PROMOTE);
        assert_eq!(operator.variant("banner", &json!({})), "on");
        assert_eq!(labels(), before);
    });
}

#[test]
fn a_misspelt_environment_gets_no_freeze_limit_policy_or_flag() {
    play(|operator| {
        operator.run_all(&["environment set staging", "flag create cart"]);
        for line in [
            "--environment prodution freeze add --for 1d --reason Sale",
            "--environment prodution autonomy limit --growth A1",
            "--environment prodution change policy --require-approval",
            "environment promote --from staging --to prodution",
        ] {
            operator.assert_ends(line, NOT_FOUND, "no environment");
        }
        assert!(!operator.run("environment list").contains("prodution"));
    });
}

#[test]
fn no_door_archives_a_flag_in_use_without_confirmation() {
    play(|operator| {
        let admin = operator.add("admin", "admin");
        admin.run_all(&["flag create cart", "flag on cart"]);
        evaluate(&admin, "cart");

        for line in [
            "flag archive cart",
            "schedule create cart --archive --at +1h",
            "change submit --reason Tidy -- flag archive cart",
            "change submit --reason Tidy --request-approval -- flag archive cart",
        ] {
            admin.assert_ends(line, REFUSED, IN_USE);
        }

        let asked = json!({"parent": PRODUCTION, "text": "archive cart"});
        let plan = &admin.api("AskService/Ask", &asked)["plan"];
        let archive = json!({"name": format!("{PRODUCTION}/flags/cart")});
        for (method, request) in [
            ("FlagService/ArchiveFlag", &archive),
            (
                "AskService/ApplyPlan",
                &json!({"parent": PRODUCTION, "plan": plan}),
            ),
        ] {
            let response = admin.send(&format!("/featureops.v1.{method}"), request);
            assert_says(response.body(), "UNCONFIRMED");
            let findings = &response.headers()["featureops-consequences"];
            assert_says(findings.to_str().unwrap(), "FLAG_IN_USE");
        }

        let agent = admin.add("coder", "agent");
        let address = mcp::start_server(admin.story, &agent);
        let arguments = json!({"text": "archive cart", "reason": "Tidy"});
        let result = mcp::call_tool(admin.story, &agent, &address, "apply_change", &arguments);
        assert_says(&result.to_string(), "repeat the call with confirm");

        assert_eq!(admin.variant("cart", &json!({})), "on");
        assert!(items(&admin.json("schedule list")["schedules"]).is_empty());
        assert!(items(&admin.json("change list --pending")["changes"]).is_empty());

        let confirmed = Request::post("/featureops.v1.FlagService/ArchiveFlag")
            .header("content-type", "application/json")
            .header("featureops-confirm", "yes")
            .body(archive.to_string().into_bytes())
            .unwrap();
        admin.story.block_on(admin.connection().http(confirmed));
        assert!(is_archived(&admin, "cart"));
    });
}

#[test]
fn an_approver_does_not_confirm_again_what_the_author_has() {
    play(|operator| {
        let admin = operator.add("admin", "admin");
        admin.run("flag create cart");
        evaluate(&admin, "cart");

        admin.run(
            "--yes change submit --id tidy --reason Tidy --request-approval -- flag archive cart",
        );
        assert!(!is_archived(&admin, "cart"));
        admin.add("lead", "approve").run("change approve tidy");
        assert!(is_archived(&admin, "cart"));
    });
}

#[test]
fn a_flag_is_unused_after_a_bulk_read_or_once_it_is_off_and_nobody_asks() {
    play(|operator| {
        operator.run_all(&[
            "environment set staging",
            "flag create search",
            "flag create cart --here",
            "flag create legacy --here",
            "flag on cart",
        ]);
        assert_eq!(operator.served_flags(), ["cart", "legacy", "search"]);
        evaluate(operator, "cart");

        let prune = format!("{PROMOTE} --prune");
        operator.assert_ends(&prune, REFUSED, IN_USE);

        // An application that was forgotten still asks.
        operator.run("flag off cart");
        operator.story.wait(2 * SECOND);
        evaluate(operator, "cart");
        operator.assert_ends(&prune, REFUSED, "cart was evaluated 2 times");
        assert!(!is_archived(operator, "legacy"));

        operator.run_all(&["flag on cart --restore", "flag off cart", &prune]);
        assert_eq!(operator.served_flags(), ["search"]);
    });
}

#[test]
fn a_stop_a_smaller_share_and_a_moved_end_need_no_confirmation() {
    play(|operator| {
        operator.run_all(&[
            "flag create cart",
            "rollout start cart --by-time",
            "flag on cart --share 0%",
            "flag create wallet",
            "rollout start wallet --by-time",
            "flag off wallet",
            "flag create sale",
            "flag on sale --until +5h",
            "flag on sale --until +9h",
            "flag on sale --until +2h",
            "flag create label",
            "metric set purchase --kind proportion --direction higher",
            "layer set page",
            "experiment create label-test --flag label --arm off --arm on --primary-metric purchase --layer page --layer-share 50%",
            "experiment start label-test",
            "experiment layer-share label-test 10%",
            "trip label --reason Errors",
        ]);
        let served = operator.served(&json!({"targetingKey": "ada"}));
        let variants = ["cart", "wallet", "label", "sale"].map(|flag| served[flag].as_str());
        assert_eq!(variants, ["off", "off", "off", "on"]);
    });
}

#[test]
fn a_sentence_removes_kept_rules_only_if_that_is_confirmed() {
    const FOR_GERMANY: &str = "enable wallet for users in Germany";
    play(|operator| {
        let admin = operator.add("admin", "admin");
        admin.run_all(&[
            "flag create wallet",
            r#"flag on wallet --for 'plan = "pro"'"#,
            "flag off wallet",
        ]);
        let apply = |text: &str, request_approval: bool| {
            let asked = json!({"parent": PRODUCTION, "text": text});
            let answer = admin.api("AskService/Ask", &asked);
            let notes = answer["notes"].to_string();
            let count = notes.matches("removes 1 rule that it kept").count();
            assert_eq!(count, 1, "{answer}");

            let request = json!({"parent": PRODUCTION, "plan": answer["plan"], "requestApproval": request_approval});
            admin.send("/featureops.v1.AskService/ApplyPlan", &request)
        };

        let before = admin.flag("wallet");
        for (text, request_approval) in [
            (FOR_GERMANY, false),
            (FOR_GERMANY, true),
            ("enable wallet for users in Germany tomorrow", false),
            (
                "gradually roll out wallet to users in Germany by time",
                false,
            ),
        ] {
            let response = apply(text, request_approval);
            assert_says(response.body(), "UNCONFIRMED");
            let findings = &response.headers()["featureops-consequences"];
            assert_says(findings.to_str().unwrap(), "KEPT_RULES_REMOVED");
        }
        assert_eq!(admin.flag("wallet"), before);

        admin.run(&format!("ask '{FOR_GERMANY}' --yes"));
        let pro = json!({"targetingKey": "ada", "plan": "pro", "country": "FR"});
        assert_eq!(admin.variant("wallet", &pro), "off");

        // This sentence says that it replaces the rules.
        admin.run("flag off wallet");
        apply("enable wallet for everyone", false);
        assert_eq!(admin.variant("wallet", &pro), "on");
    });
}

#[test]
fn a_file_that_only_keeps_more_users_out_needs_no_confirmation() {
    play(|operator| {
        let apply = |users: &str, countries: &str| {
            operator.story.file("project/blocked.txt", users);
            let blocked =
                json!({"list": "blocked.txt", "clauses": [format!("country in [{countries}]")]});
            let cart = json!({
                "variants": {"on": true, "off": false}, "defaultVariant": "off", "safeVariant": "off",
                "rules": ["in-segment(blocked) -> off"],
            });
            let document = json!({"flags": {"cart": cart}, "segments": {"blocked": blocked}});
            let path = operator
                .story
                .file("project/flags.json", document.to_string());
            format!("apply {path}")
        };
        operator.run(&apply("ada", r#""DE", "FR""#));
        operator.run("experiment run cart --metric buy");

        let moved = "decides who reaches experiment cart-test";
        operator.assert_ends(&apply("bob", r#""DE", "FR""#), REFUSED, moved);
        operator.assert_ends(&apply("ada\nbob", r#""DE", "FR", "IT""#), 0, moved);
        for user in 0..10 {
            let italian = json!({"targetingKey": format!("user-{user}"), "country": "IT"});
            assert_eq!(operator.variant("cart", &italian), "off");
        }
    });
}

#[test]
fn an_import_or_a_promotion_that_only_takes_a_flag_away_needs_no_confirmation() {
    play(|operator| {
        operator.run_all(&[
            "environment set staging",
            "flag create cart",
            "rollout start cart --by-time",
            "flag create chat",
            "flag on chat",
            "--environment staging flag on chat",
            "--environment staging flag off chat --until +2d",
        ]);
        let import = |default: &str| {
            let cart = json!({
                "name": format!("{PRODUCTION}/flags/cart"), "type": "VALUE_TYPE_BOOLEAN",
                "variants": {"on": true, "off": false}, "defaultVariant": default, "safeVariant": "off",
            });
            let request = json!({"parent": PRODUCTION, "flags": [cart]});
            operator.send("/featureops.v1.EnvironmentService/ImportFlags", &request)
        };
        assert_says(import("on").body(), "UNCONFIRMED");
        assert!(import("off").status().is_success());
        assert_eq!(operator.json("rollout status cart")["state"], "CANCELLED");

        let promote = format!("{PROMOTE} --flag chat");
        operator.assert_ends(&promote, 0, "chat has a timed change in staging");
        assert_eq!(operator.variant("chat", &json!({})), "off");
    });
}

#[test]
fn a_new_environment_gets_a_flag_with_a_ramp_without_confirmation() {
    play(|operator| {
        operator.run_all(&[
            "flag create cart",
            r#"flag set cart --update --rule 'always -> ramp on from 0% at "2090-03-01T08:00:00Z" to 80% at "2090-03-08T08:00:00Z"'"#,
            "environment set staging --copy-flags-from production",
        ]);
        let copy = operator.flag_in("staging", "cart");
        assert_eq!(copy["disabled"], true);
        assert_eq!(items(&copy["rules"]).len(), 1);
    });
}
