//! Every change reaches the history, the audit log and the webhooks of each flag that it touches.

use featureops_simulation::story::{MINUTE, SECOND, Story};
use prost_types::Timestamp;
use serde_json::{Value, json};

use super::{Caller, assert_matches, column, items, play, text};
use crate::stories::assert_says;
use crate::stories::rollouts::endpoints::Receiver;

const FLAGD_FLAG: &str =
    r#"{"state": "ENABLED", "variants": {"on": true, "off": false}, "defaultVariant": "on"}"#;

struct Webhook<'a> {
    story: &'a Story,
    receiver: Receiver,
}

impl<'a> Webhook<'a> {
    fn create(operator: &Caller<'a>, name: &str, options: &str) -> Self {
        let story = operator.story;
        // A new webhook also hears of change requests that have the same log time as its creation.
        let now_second = story.now_ms() / 1_000;
        story.wait_until(MINUTE, || {
            let status = operator.json("clock status");
            let cluster_time: Timestamp = text(&status["clusterTime"]).parse().unwrap();
            cluster_time.seconds > now_second
        });

        let receiver = Receiver::start(story);
        let url = &receiver.url;
        operator.run(&format!("webhook create {name} --url {url}/ {options}"));
        Self { story, receiver }
    }

    /// The events, once there are `count`. They arrive in order, so an extra one shows among them.
    #[track_caller]
    fn events(&self, count: usize) -> Vec<Value> {
        let has_enough = || self.receiver.events().len() >= count;
        self.story.wait_until(5 * MINUTE, has_enough);
        self.receiver.events()
    }

    /// Each expected event is its type and its flag, with a space between them.
    #[track_caller]
    fn assert_hears(&self, expected: &[&str]) {
        let kind =
            |event: &Value| format!("{} {}", text(&event["type"]), text(&event["data"]["flag"]));
        let heard: Vec<_> = self.events(expected.len()).iter().map(kind).collect();
        assert_eq!(heard, expected);
    }

    #[track_caller]
    fn summary(&self, index: usize) -> String {
        text(&self.events(index + 1)[index]["data"]["summary"]).to_owned()
    }
}

fn create_flags(operator: &Caller<'_>) {
    operator.run_all(&[
        "flag create banner",
        "flag create cart",
        "flag create search",
    ]);
}

fn newest_version(operator: &Caller<'_>, flag: &str) -> Value {
    operator.json(&format!("flag history {flag}"))["versions"][0].clone()
}

/// The flag's audit records, from the newest.
fn records(operator: &Caller<'_>, flag: &str) -> Vec<Value> {
    items(&operator.json(&format!("audit list --flag {flag}"))["records"]).to_vec()
}

#[test]
fn each_direct_edit_sends_one_event() {
    play(|operator| {
        create_flags(operator);
        operator.run_all(&[
            r#"segment set staff --clause 'team = "shop"'"#,
            "segment set insiders --clause 'in-segment(staff)'",
            "flag on cart --for 'in-segment(insiders)'",
        ]);
        let chat = Webhook::create(operator, "chat", "--flag cart");
        let pager = Webhook::create(operator, "pager", "--event flag");

        let document = format!(r#"{{"flags": {{"cart": {FLAGD_FLAG}}}}}"#);
        let path = operator.story.file("flags.json", document);
        let import = format!("flag import {path} --overwrite");
        let edits = [
            ("segment add staff --unit ann", "segment staff"),
            (
                r#"segment set staff --clause 'team = "tills"'"#,
                "segment staff",
            ),
            ("flag set cart --update --default on", "(set, version 3)"),
            ("flag revert cart --to 1", "(revert, version 4)"),
            ("flag force cart --variant on --unit bob", "version 5"),
            (import.as_str(), "(import, version 6)"),
            ("flag archive cart", "(archive, version 7)"),
        ];
        for (number, (line, _)) in edits.iter().enumerate() {
            operator.run(&format!(
                "flag set banner --update --description edit-{number}"
            ));
            operator.run(line);
        }

        chat.assert_hears(&["change.flag cart"; 7]);
        for (number, (_, words)) in edits.iter().enumerate() {
            assert_says(&chat.summary(number), words);
        }
        operator.run("trip search --reason slow");
        pager.assert_hears(&["flag.trip search"]);
    });
}

#[test]
fn a_webhook_gets_only_the_most_specific_event_that_it_asks_for() {
    play(|operator| {
        create_flags(operator);
        let all = Webhook::create(operator, "all", "");
        let second = Webhook::create(operator, "second", "--flag cart");
        let versions = Webhook::create(operator, "versions", "--event change.flag");
        operator.run_all(&[
            "change submit --reason 'Spring launch' -- flag on banner + flag on cart",
            "trip cart --reason 'Orders fail'",
            "flag set cart --update --description Basket",
        ]);

        let of_cart = "change.flag cart";
        all.assert_hears(&["change.applied banner", "flag.trip cart", of_cart]);
        second.assert_hears(&["change.applied cart", "flag.trip cart", of_cart]);
        versions.assert_hears(&["change.flag banner", of_cart, of_cart, of_cart]);
        assert_says(&versions.summary(1), "Reason: Spring launch");
        assert_says(&versions.summary(2), "Reason: Orders fail");
    });
}

#[test]
fn a_large_import_counts_the_flags_that_it_does_not_name() {
    play(|operator| {
        create_flags(operator);
        let all = Webhook::create(operator, "all", "");
        let last = Webhook::create(operator, "last", "--flag f59");
        let flags: Vec<_> = (0..60)
            .map(|number| format!(r#""f{number:02}": {FLAGD_FLAG}"#))
            .collect();
        let document = format!(r#"{{"flags": {{{}}}}}"#, flags.join(", "));
        let path = operator.story.file("flags.json", document);
        operator.run(&format!("flag import {path}"));

        last.assert_hears(&["change.flag f59"]);
        let events = all.events(51);
        let named: Vec<_> = events
            .iter()
            .map(|event| text(&event["data"]["flag"]))
            .collect();
        let mut expected: Vec<_> = (0..50).map(|number| format!("f{number:02}")).collect();
        expected.push(String::new());
        assert_eq!(named, expected);
        assert_says(&all.summary(50), "10 more flags");
    });
}

#[test]
fn a_promoted_segment_is_told_to_the_other_flags_that_use_it() {
    play(|operator| {
        create_flags(operator);
        operator.run_all(&[
            r#"segment set staff --clause 'team = "shop"'"#,
            r#"--environment staging segment set staff --clause 'team = "tills"'"#,
            "--environment staging flag create cart --here",
            "--environment staging flag on cart --for 'in-segment(staff)'",
            "flag on banner --for 'in-segment(staff)'",
        ]);
        let chat = Webhook::create(operator, "chat", "--flag banner --event change.flag");
        operator.run(
            "environment promote --flag cart --from staging --to production --replace-segments",
        );

        chat.assert_hears(&["change.flag banner"]);
        assert_says(&chat.summary(0), "segment staff, which banner uses");
        assert!(column(&records(operator, "banner")[..2], "action").contains(&"segment.set"));
    });
}

#[test]
fn the_reason_for_a_segments_edit_reaches_its_flags() {
    play(|operator| {
        create_flags(operator);
        operator.run(r#"segment set pilots --clause 'plan = "pilot"'"#);
        operator.run("flag on banner --for 'in-segment(pilots)'");
        let chat = Webhook::create(operator, "chat", "--flag banner --event change.flag");
        operator.run("change submit --reason 'A customer asked' -- segment add pilots --unit u2");

        chat.assert_hears(&["change.flag banner"]);
        assert_says(&chat.summary(0), "A customer asked");
        let details = column(&records(operator, "banner")[..2], "detail").join(" ");
        assert_says(&details, "A customer asked");
    });
}

#[test]
fn the_reason_is_in_the_history_and_the_audit_log() {
    play(|operator| {
        create_flags(operator);
        operator.run("experiment run search --metric purchase");
        for (flag, command, reason) in [
            (
                "cart",
                "ask 'turn on cart because REASON' --yes",
                "legal signed off",
            ),
            ("cart", "flag off cart --reason 'REASON'", "Zahlung stört"),
            ("banner", "trip banner --reason 'REASON'", "It flickers"),
            (
                "banner",
                "resume banner --reason 'REASON'",
                "Fixed in build 9",
            ),
            (
                "banner",
                "rollout start banner --by-time --stage-time 1d --reason 'REASON'",
                "Ready now",
            ),
            (
                "banner",
                "rollout cancel banner --reason 'REASON'",
                "Not ready",
            ),
            (
                "search",
                "experiment stop search-test --ship on --conclusion 'REASON'",
                "Clear win",
            ),
        ] {
            operator.run(&command.replace("REASON", reason));
            assert_says(text(&newest_version(operator, flag)["description"]), reason);
            assert_says(&operator.run(&format!("flag history {flag}")), reason);
            assert_says(text(&records(operator, flag)[0]["detail"]), reason);
        }

        let mut of_search = records(operator, "search").into_iter();
        let stop = of_search.find(|record| record["action"] == "experiment.stop");
        assert_says(text(&stop.unwrap()["detail"]), "shipped on");
    });
}

#[test]
fn a_version_names_the_approver_and_the_reason_of_its_request() {
    play(|operator| {
        create_flags(operator);
        operator.run(
            "change submit --id now --request-approval --reason 'Beta is stable' -- flag on cart",
        );
        operator.run("change approve now --principal human:ben");
        let version = newest_version(operator, "cart");
        assert_eq!(version["description"], "Beta is stable");
        assert_eq!(version["approver"]["id"], "ben");

        operator.run("change submit --reason 'Sale begins' --at +1h -- flag on banner");
        operator.await_schedules();
        let version = newest_version(operator, "banner");
        assert!(version.get("schedule").is_some(), "{version}");
        assert_says(text(&version["description"]), "Sale begins");
    });
}

#[test]
fn a_launch_that_is_cancelled_with_another_flags_is_told() {
    play(|operator| {
        create_flags(operator);
        operator.run("change submit --reason Launch --at +1h -- flag on banner + flag on cart");
        let chat = Webhook::create(operator, "chat", "--flag banner --event change.cancelled");
        operator.run("flag off cart --reason 'Not this week'");

        let mut cancellations = records(operator, "banner");
        cancellations.retain(|record| record["action"] == "schedule.cancel");
        assert_eq!(cancellations.len(), 1);
        assert_says(text(&cancellations[0]["detail"]), "Not this week");
        chat.assert_hears(&["change.cancelled banner"]);
    });
}

#[test]
fn an_automatic_change_has_its_reason() {
    const REASON: &str = "its time has passed";
    play(|operator| {
        create_flags(operator);
        let versions = Webhook::create(operator, "versions", "--event change.flag");
        operator.run("rollout start cart --by-time --stages 50:2s,100:1h");

        assert_says(&versions.summary(1), REASON);
        assert_says(
            text(&newest_version(operator, "cart")["description"]),
            REASON,
        );
        assert_says(text(&records(operator, "cart")[0]["title"]), REASON);
    });
}

fn rule_for(country: &str) -> Value {
    json!({"==": [{"var": "country"}, country]})
}

/// The command that makes the shared rule `eu` select a country.
fn share_rule(operator: &Caller<'_>, country: &str) -> String {
    let path = operator
        .story
        .file("rule.json", rule_for(country).to_string());
    format!("environment set production --evaluator eu={path}")
}

fn import_with_shared_rule(operator: &Caller<'_>, country: &str) {
    let flag = json!({
        "state": "ENABLED",
        "variants": {"on": true, "off": false},
        "defaultVariant": "off",
        "targeting": {"if": [{"$ref": "eu"}, "on", "off"]},
    });
    let document = json!({"$evaluators": {"eu": rule_for(country)}, "flags": {"vat": flag}});
    let path = operator.story.file("flags.json", document.to_string());
    operator.run(&format!("flag import {path}"));
}

#[test]
fn a_shared_rule_is_told_to_the_flags_that_use_it() {
    play(|operator| {
        create_flags(operator);
        operator.run(&share_rule(operator, "DE"));
        operator.run(r#"flag set cart --update --targeting '{"if":[{"$ref":"eu"},"on","off"]}'"#);
        let all = Webhook::create(operator, "all", "");
        operator.run(&share_rule(operator, "FR"));

        all.assert_hears(&["change.flag cart"]);
        assert_says(&all.summary(0), "shared rules");
    });
}

#[test]
fn an_imported_shared_rule_is_told_to_the_flags_that_use_it() {
    play(|operator| {
        create_flags(operator);
        import_with_shared_rule(operator, "DE");
        let chat = Webhook::create(operator, "chat", "--flag vat");
        import_with_shared_rule(operator, "FR");

        assert_says(&chat.summary(0), "shared rules");
        let actions = ["environment.set", "flag.import"];
        assert_eq!(column(&records(operator, "vat"), "action"), actions);
    });
}

#[test]
fn a_shared_rules_event_has_the_reason() {
    play(|operator| {
        create_flags(operator);
        import_with_shared_rule(operator, "DE");
        let chat = Webhook::create(operator, "chat", "--event change.flag");
        let edit = share_rule(operator, "FR");
        operator.run(&format!("change submit --reason 'New tax law' -- {edit}"));

        assert_says(&chat.summary(0), "Reason: New tax law");
        assert_says(
            &column(&records(operator, "vat"), "detail").join(" "),
            "New tax law",
        );
    });
}

#[test]
fn a_prerequisites_change_is_told_to_the_flags_that_require_it() {
    play(|operator| {
        create_flags(operator);
        operator.run_all(&[
            "flag on search",
            "flag set cart --update --prerequisite search=on",
            "flag set banner --update --prerequisite cart=on",
        ]);
        let banner = Webhook::create(operator, "banner", "--flag banner");
        let all = Webhook::create(operator, "all", "");
        operator.run_all(&[
            "flag set search --update --description Search",
            "trip search --reason 'The index is down'",
            "flag set banner --update --description Banner",
        ]);

        banner.assert_hears(&["change.flag banner"; 2]);
        assert_matches(
            &banner.summary(0),
            "banner requires search.*The index is down",
        );
        all.assert_hears(&[
            "change.flag search",
            "flag.trip search",
            "change.flag banner",
        ]);
    });
}

#[test]
fn a_persons_last_advance_completes_the_rollout() {
    play(|operator| {
        create_flags(operator);
        operator.run("rollout start cart --by-time --stages 50:1h,100");
        let releases = Webhook::create(
            operator,
            "releases",
            "--event rollout.stage,rollout.completed",
        );
        operator.run("rollout advance cart --reason 'Looks fine'");
        operator.run("rollout advance cart --reason 'Still fine'");

        releases.assert_hears(&["rollout.stage cart", "rollout.completed cart"]);
    });
}

#[test]
fn an_edit_that_ends_a_rollout_is_told_too() {
    play(|operator| {
        create_flags(operator);
        operator.run("rollout start cart --by-time --stages 50:1h,100");
        let chat = Webhook::create(operator, "chat", "--event rollout.cancelled,change.flag");
        operator.run("flag archive cart --yes");

        chat.assert_hears(&["rollout.cancelled cart", "change.flag cart"]);
        assert_says(&chat.summary(1), "(archive, version");
    });
}

#[test]
fn a_review_names_the_author_and_the_objection() {
    play(|operator| {
        create_flags(operator);
        let chat = Webhook::create(operator, "chat", "--event change.applied,change.rejected");
        let request = "change submit --request-approval --reason Go --principal human:ann";
        operator.run_all(&[
            &format!("{request} --id cart -- flag on cart"),
            &format!("{request} --id banner -- flag on banner"),
            "change approve cart --principal human:ben",
            "change reject banner --comment 'Not on a Friday' --principal human:ben",
        ]);

        chat.assert_hears(&["change.applied cart", "change.rejected banner"]);
        assert_says(&chat.summary(0), "requested by ann");
        assert_says(&chat.summary(1), "Not on a Friday");
    });
}

#[test]
fn an_audit_record_has_its_request_and_its_changes_in_fields() {
    play(|operator| {
        create_flags(operator);
        operator.run_all(&[
            "change submit --id sale --request-approval --reason 'Spring. Sale' --principal human:ann -- flag on cart",
            "change approve sale --principal human:ben",
        ]);

        let records = records(operator, "cart");
        let facts_of = |action: &str| {
            let found = records.iter().find(|record| record["action"] == action);
            found.unwrap()["facts"].clone()
        };
        assert_eq!(facts_of("change.submit")["requestState"], "PENDING");

        let approval = facts_of("change.approve");
        assert_eq!(approval["requestState"], "APPLIED");
        assert_eq!(approval["requestReason"], "Spring. Sale");
        let change = &approval["changes"][0];
        assert_eq!(change["cause"], "VERSION");
        assert_eq!(change["author"]["id"], "ann");
        assert_eq!(change["reason"], "Spring. Sale");
        assert_eq!(change["flags"][0]["flag"], "cart");
    });
}

#[test]
fn a_change_of_guardrails_is_told() {
    play(|operator| {
        create_flags(operator);
        operator.run("metric set orders --event order --direction higher");
        let chat = Webhook::create(operator, "chat", "--flag cart");
        operator.run_all(&[
            "guardrail set cart --metric orders",
            "guardrail remove cart",
            "trip cart --reason slow",
        ]);

        let has_trip = || !chat.receiver.summaries("flag.trip").is_empty();
        operator.story.wait_until(MINUTE, has_trip);
        let [added, removed] = chat.receiver.summaries("change.flag").try_into().unwrap();
        assert_matches(&added, r"guardrail\.set.*now orders");
        assert_matches(&removed, r"guardrail\.remove.*was orders");
    });
}

#[test]
fn an_edit_of_a_guardrails_metric_is_told() {
    play(|operator| {
        create_flags(operator);
        operator.run("metric set orders --event order --direction higher");
        operator.run("guardrail set cart --metric orders");
        let chat = Webhook::create(operator, "chat", "--flag cart --event change.flag");
        operator.run("metric set orders --update --event purchase");

        assert_says(&chat.summary(0), "edited the metric orders");
    });
}

#[test]
fn a_campaigns_stop_names_the_person_and_its_change_of_autonomy_hides_no_other_change() {
    play(|operator| {
        operator.run_all(&[
            "metric set orders --event order",
            "flag set label --type string --variant a=Buy --variant b=Go --default a --safe a",
            "campaign create label --primary-metric orders --idea n=Now --no-generation",
        ]);
        let has_round =
            || column(&records(operator, "label"), "action").contains(&"campaign.start_round");
        operator.story.wait_until(MINUTE, has_round);
        let versions = Webhook::create(operator, "versions", "--event change.flag");
        let chat = Webhook::create(operator, "chat", "--event campaign.stop");
        operator.run("campaign stop label --principal human:ben");

        assert_says(&versions.summary(0), "(stop, version");
        assert_says(&chat.summary(0), "(by ben)");
    });
}

/// The author and the reason of the flag's newest version of this kind.
fn credit(operator: &Caller<'_>, flag: &str, change: &str) -> [String; 2] {
    let history = operator.json(&format!("flag history {flag}"));
    let mut versions = items(&history["versions"]).iter();
    let version = versions.find(|version| version["change"] == change);
    let version = version.unwrap_or_else(|| panic!("no '{change}' in {history}"));
    [&version["principal"]["id"], &version["description"]]
        .map(|field| field.as_str().unwrap_or_default().to_owned())
}

#[test]
fn a_write_that_stops_or_starts_a_ramp_keeps_its_reason() {
    play(|operator| {
        create_flags(operator);
        operator.run(r#"flag set cart --update --rule 'always -> ramp on from 0% at "2015-01-01T00:00:00Z" to 100% at "2075-01-01T00:00:00Z"'"#);

        operator.run("trip cart --reason Errors --principal human:ann");
        assert_eq!(credit(operator, "cart", "trip"), ["ann", "Errors"]);
        assert_eq!(
            credit(operator, "cart", "set"),
            ["clock", "its ramp waits for the flag to be resumed"]
        );

        operator.run("resume cart --reason Fixed --principal human:ben");
        assert_eq!(credit(operator, "cart", "resume"), ["ben", "Fixed"]);
    });
}

#[test]
fn a_new_phase_is_told_in_the_name_of_whoever_requested_or_scheduled_its_cause() {
    play(|operator| {
        create_flags(operator);
        operator.run_all(&[
            "metric set orders --event order",
            "flag on search",
            "flag set cart --update --prerequisite search=on",
            "experiment run cart --metric orders",
        ]);
        let end_phase = || {
            let visit = json!({"context": {"targetingKey": "user-1"}});
            operator.post("/ofrep/v1/evaluate/flags/cart", &visit);
            operator.story.wait(5 * SECOND);
            operator.run("flag off search");
        };
        let assert_told = |author: &str, reason: &str| {
            let [by, description] = credit(operator, "cart", "recount users");
            assert_eq!(by, author);
            assert_says(&description, reason);

            let told = operator.json("audit list --flag cart --action flag.change_prerequisite");
            let record = &told["records"][0];
            assert_eq!(record["principal"]["id"], author);
            assert_says(text(&record["detail"]), reason);
        };
        let release = "-- flag on search --share 100%";

        end_phase();
        operator.run(&format!(
            "change submit --id back --request-approval --reason Repaired --principal human:ann {release}"
        ));
        operator.run("change approve back --principal human:ben");
        assert_told("ann", "Repaired");

        end_phase();
        operator.run(&format!(
            "change submit --at +1m --reason Maintained --principal human:cem {release}"
        ));
        operator.await_schedules();
        assert_told("cem", "Maintained");
    });
}
