//! A flag's definition: how it starts, and what later writes leave of it.

use serde_json::{Value, json};

use super::super::{Caller, items, play};
use crate::stories::assert_says;

const USAGE: u8 = 2;
const REFUSED: u8 = 4;

/// The variants of `wallet` for a user on the team plan, and for one in Spain.
#[track_caller]
fn served(caller: &Caller<'_>) -> [String; 2] {
    let users = [
        json!({"targetingKey": "ada", "plan": "team", "country": "FR"}),
        json!({"targetingKey": "bo", "plan": "free", "country": "ES"}),
    ];
    users.map(|user| caller.variant("wallet", &user))
}

fn create_for_teams(caller: &Caller<'_>) {
    caller.run("flag create wallet");
    caller.run(r#"flag on wallet --for 'plan = "team"'"#);
}

/// The command that applies a file with these flags.
fn apply(caller: &Caller<'_>, flags: &Value) -> String {
    let document = json!({"flags": flags}).to_string();
    format!("apply {}", caller.story.file("flags.json", document))
}

fn switch(default: &str, rules: &[&str]) -> Value {
    json!({"variants": {"on": true, "off": false}, "safeVariant": "off", "defaultVariant": default, "rules": rules})
}

#[test]
fn a_new_flag_serves_the_variant_that_means_off_also_under_its_kill_switch() {
    play(|operator| {
        for (key, variants, off) in [
            (
                "beta",
                "--variant shown=true --variant hidden=false",
                "hidden",
            ),
            ("chat", "--variant on --variant off", "off"),
            ("sync", "--variant Enabled --variant Disabled", "Disabled"),
            ("theme", "--variant light --variant dark", "light"),
        ] {
            operator.run(&format!("flag create {key} {variants}"));
            assert_eq!(operator.variant(key, &json!({})), off);

            operator.run(&format!("flag on {key}"));
            assert_ne!(operator.variant(key, &json!({})), off);
            operator.run(&format!("trip {key} --reason errors"));
            assert_eq!(operator.variant(key, &json!({})), off);
        }
    });
}

#[test]
fn a_definition_without_a_safe_variant_has_a_kill_switch_and_can_be_repeated() {
    play(|operator| {
        let define =
            "flag set cache --type boolean --variant warm=true --variant cold=false --default warm";
        operator.run_all(&[define, define, "trip cache --reason errors"]);
        assert_eq!(operator.variant("cache", &json!({})), "cold");
    });
}

#[test]
fn a_share_that_can_mean_two_things_is_refused() {
    play(|operator| {
        operator.run_all(&["flag create wallet", "flag on wallet --share 60%"]);
        let before = operator.flag("wallet");

        for line in [
            "flag on wallet --share 80",
            "holdout set year --share 80",
            "autonomy limit --new-arm-budget 80",
            r#"flag set wallet --update --rule 'always -> ramp on from "2090-03-01T08:00:00Z" to 80 at "2090-03-08T08:00:00Z"'"#,
        ] {
            operator.assert_ends(line, USAGE, "80 can mean 80% or 0.8%");
        }
        assert_eq!(operator.flag("wallet"), before);
    });
}

#[test]
fn a_definition_resets_nothing_that_it_does_not_name() {
    play(|operator| {
        create_for_teams(operator);
        operator.run("flag off wallet");
        let define =
            "flag set wallet --type boolean --variant on=true --variant off=false --default on";

        operator.assert_ends(define, REFUSED, "resets its rules; its state");
        let flag = json!({"type": "VALUE_TYPE_BOOLEAN", "variants": {"on": true, "off": false}, "defaultVariant": "on"});
        let path = operator.story.file("wallet.json", flag.to_string());
        let from_file = format!("flag set wallet --file {path}");
        operator.assert_ends(&from_file, REFUSED, "resets its rules; its state");
        assert_eq!(served(operator), ["off", "off"]);
        operator.run("flag on wallet --restore");
        assert_eq!(served(operator), ["on", "off"]);

        operator.run(&format!("{define} --yes"));
        assert_eq!(served(operator), ["on", "on"]);
    });
}

#[test]
fn a_partial_write_leaves_an_archived_flag_archived() {
    play(|operator| {
        create_for_teams(operator);
        operator.run("flag archive wallet");

        operator.assert_refused("flag set wallet --update --default off", "is archived");
        assert!(operator.served_flags().is_empty());
    });
}

#[test]
fn a_flag_that_is_off_loses_its_rules_only_if_that_is_confirmed() {
    play(|operator| {
        let for_spain = r#"flag on wallet --for 'country = "ES"'"#;
        operator.run("environment set staging");
        create_for_teams(operator);
        operator.run(&format!("--environment staging {for_spain}"));
        operator.run("flag off wallet");

        for line in [
            for_spain,
            "flag on wallet --share 20%",
            "rollout start wallet --by-time",
            "environment promote --from staging --to production",
        ] {
            operator.assert_ends(line, REFUSED, "removes 1 rule that it kept");
        }
        let rollout = json!({"name": "environments/production/rollouts/wallet", "byTime": true});
        let request = json!({"rollout": rollout});
        let response = operator.send("/featureops.v1.RolloutService/StartRollout", &request);
        assert!(response.body().contains("UNCONFIRMED"), "{response:?}");

        operator.run("flag on wallet --restore");
        assert_eq!(served(operator), ["on", "off"]);

        operator.run("flag off wallet");
        operator.run(&format!("{for_spain} --yes"));
        assert_eq!(served(operator), ["off", "on"]);
    });
}

#[test]
fn a_schedule_removes_no_rules_that_an_earlier_one_keeps() {
    play(|operator| {
        let for_spain = r#"flag on wallet --for 'country = "ES"' --at +3h"#;
        create_for_teams(operator);
        operator.run("flag off wallet --at +1h");
        operator.assert_ends(for_spain, REFUSED, "will be off by then");

        operator.run_all(&["flag on wallet --restore --at +2h", for_spain]);
        operator.await_schedules();
        assert_eq!(served(operator), ["on", "on"]);
    });
}

#[test]
fn a_stop_before_a_pending_release_goes_ahead_and_names_the_loss_of_rules() {
    play(|operator| {
        create_for_teams(operator);
        operator.run(r#"flag on wallet --for 'country = "ES"' --at +3h"#);
        let review = operator.run("flag off wallet --at +1h");
        assert_says(&review, "will then remove rules that the flag keeps");

        operator.run("flag on wallet --restore --at +2h");
        operator.await_schedules();
        assert_eq!(served(operator), ["on", "on"]);
    });
}

#[test]
fn an_unchanged_export_turns_no_flag_back_on() {
    play(|operator| {
        create_for_teams(operator);
        let export = || operator.story.file("flags.yaml", operator.run("export"));
        let path = export();
        operator.run("flag off wallet");
        operator.assert_ends(&format!("apply {path}"), 0, "its state stays");
        assert_eq!(served(operator), ["off", "off"]);

        // The cluster last applied a file in which the flag was off, so this export looks like an edit.
        operator.run(&format!("apply {}", export()));
        operator.run("flag on wallet --restore");
        let path = export();
        operator.run("flag off wallet");
        operator.run(&format!("apply {path}"));
        assert_eq!(served(operator), ["off", "off"]);

        operator.run(&format!("apply {path} --overwrite"));
        assert_eq!(served(operator), ["on", "off"]);
    });
}

#[test]
fn the_first_apply_of_an_export_keeps_what_others_have_edited_since() {
    play(|operator| {
        create_for_teams(operator);
        operator.run_all(&[
            r#"segment set staff --clause 'plan = "staff"'"#,
            "metric set late --kind proportion --direction lower",
        ]);
        let mut file = operator.json("export");
        operator.run_all(&[
            r#"flag on wallet --for 'country = "ES"'"#,
            r#"segment set staff --clause 'plan = "intern"'"#,
            "metric set late --update --description Slow",
        ]);

        file["flags"]["wallet"]["owner"] = "money".into();
        let path = operator.story.file("flags.json", file.to_string());
        for _ in 0..2 {
            let report = operator.json(&format!("apply {path}"));
            assert_eq!(items(&report["drift"]).len(), 3, "{report}");
        }
        assert_eq!(served(operator), ["on", "on"]);
        assert_eq!(operator.flag("wallet")["owner"], "money");
        assert_eq!(operator.json("metric get late")["description"], "Slow");
    });
}

#[test]
fn files_without_a_name_apply_side_by_side_and_keep_drift() {
    play(|operator| {
        let wallet = json!({"wallet": switch("on", &[])});
        operator.run(&apply(operator, &wallet));
        operator.run(&apply(operator, &json!({"chat": switch("on", &[])})));
        operator.run("flag off wallet");

        let report = operator.json(&apply(operator, &wallet));
        assert_eq!(items(&report["drift"]).len(), 1, "{report}");
        assert_eq!(served(operator), ["off", "off"]);
        assert_eq!(operator.variant("chat", &json!({})), "on");
    });
}

#[test]
fn an_apply_fails_while_its_exclusion_waits_for_a_rollout() {
    play(|operator| {
        operator.run(&apply(operator, &json!({"wallet": switch("off", &[])})));
        operator.run("rollout start wallet --by-time");

        let flags = json!({"wallet": switch("off", &[r#"country = "ES" -> off"#]), "chat": switch("on", &[])});
        let line = apply(operator, &flags);
        operator.assert_ends(&line, REFUSED, "the edit to wallet is not in effect");
        assert_eq!(operator.variant("chat", &json!({})), "on");
        operator.run(&format!("{line} --fail-on-held=false"));
    });
}
