//! A write changes only what it names: two people's edits both stay, or their conflict is named.

use serde_json::{Value, json};

use super::{Caller, PRODUCTION, column, items, play, prices, text};
use crate::stories::assert_says;

const PRICES: &str =
    "--type number --variant small=4 --variant large=9 --default small --safe small";
const REQUEST: &str = "change submit --reason test --request-approval --id";

/// A delayed edit of a list or a map, and what a colleague does to the same field meanwhile.
struct Edits {
    field: &'static str,
    delayed: &'static str,
    meanwhile: &'static str,
    /// How the conflict is named, if both edit the same item.
    conflict: Option<&'static str>,
}

const fn apart(field: &'static str, delayed: &'static str, meanwhile: &'static str) -> Edits {
    Edits {
        field,
        delayed,
        meanwhile,
        conflict: None,
    }
}

impl Edits {
    const fn conflict(self, words: &'static str) -> Self {
        Self {
            conflict: Some(words),
            ..self
        }
    }
}

const EDITS: [Edits; 9] = [
    apart("variants", "--put-variant small=5", "--put-variant large=8"),
    apart("variants", "--put-variant small=5", "--put-variant small=3")
        .conflict("the variant small, which has been set to 3"),
    apart("tags", "--add-tag web", "--add-tag app"),
    apart("metadata", "--put-metadata a=1", "--put-metadata b=2"),
    apart("metadata", "--put-metadata a=1", "--put-metadata a=2")
        .conflict("the metadata a, which has been set to 2"),
    apart(
        "prerequisites",
        "--put-prerequisite one=on",
        "--put-prerequisite two=on",
    ),
    apart(
        "prerequisites",
        "--put-prerequisite one=on",
        "--put-prerequisite one=on,off",
    )
    .conflict("the prerequisite one, which has been set to on, off"),
    apart(
        "rules",
        "--rule 'seats = 1 -> large'",
        "--rule 'seats = 2 -> large'",
    ),
    apart(
        "rules",
        "--rule 'seats = 1 -> large'",
        "--rule 'seats = 1 -> small'",
    )
    .conflict("the rule for users where seats is 1, which has been set to small"),
];

/// Gives each case a flag, delays its first edit and makes the second. Returns the flags' keys and etags.
fn edit_twice(operator: &Caller<'_>, delay: &str) -> Vec<(String, Value)> {
    operator.run_all(&["flag create one", "flag create two"]);
    let mut flags = Vec::new();
    for (number, edits) in EDITS.iter().enumerate() {
        let key = format!("{}-{number}", edits.field);
        operator.run(&format!("flag set {key} {PRICES}"));
        operator.run(&format!("{} {}", delay.replace("KEY", &key), edits.delayed));

        // Only an edit that makes the delayed one fail needs a confirmation.
        let confirmation = edits.conflict.map_or("", |_| "--yes");
        let edited = operator.json(&format!(
            "flag set {key} --update {} {confirmation}",
            edits.meanwhile
        ));
        flags.push((key, edited["etag"].clone()));
    }
    flags
}

#[track_caller]
fn assert_has_both(flag: &Value, field: &str) {
    match field {
        "variants" => assert_eq!(prices(flag), [5.0, 8.0]),
        "metadata" => assert_eq!(flag[field].as_object().unwrap().len(), 2, "{flag}"),
        _ => assert_eq!(items(&flag[field]).len(), 2, "{flag}"),
    }
}

fn refresh_and_approve(operator: &Caller<'_>, change: &str) {
    operator.run(&format!("change refresh {change}"));
    let etag = &operator.json(&format!("change show {change}"))["etag"];
    operator.run(&format!(
        "--principal human:ben change approve {change} --etag {etag}"
    ));
}

fn check_timed_edits(operator: &Caller<'_>, delay: &str) {
    let flags = edit_twice(operator, delay);
    let schedules = operator.await_schedules();
    for (edits, (key, etag)) in EDITS.iter().zip(&flags) {
        let Some(conflict) = edits.conflict else {
            assert_has_both(&operator.flag(key), edits.field);
            continue;
        };
        let schedule = schedules.iter().find(|schedule| schedule["flag"] == *key);
        assert_says(text(&schedule.unwrap()["reason"]), conflict);
        assert_eq!(operator.flag(key)["etag"], *etag, "{key}");
    }
}

#[test]
fn a_schedule_keeps_both_edits_of_each_list_or_names_their_conflict() {
    play(|operator| check_timed_edits(operator, "schedule create KEY --at +1h"));
}

#[test]
fn a_timed_change_keeps_both_edits_of_each_list_or_names_their_conflict() {
    const DELAY: &str = "change submit --reason test --at +1h -- flag set KEY --update";
    play(|operator| check_timed_edits(operator, DELAY));
}

#[test]
fn a_request_keeps_both_edits_of_each_list_or_names_their_conflict() {
    play(|operator| {
        let flags = edit_twice(operator, &format!("{REQUEST} KEY -- flag set KEY --update"));
        for (edits, (key, etag)) in EDITS.iter().zip(&flags) {
            if let Some(conflict) = edits.conflict {
                operator.assert_refused(&format!("change refresh {key}"), conflict);
                assert_eq!(operator.flag(key)["etag"], *etag, "{key}");
                continue;
            }

            if edits.field == "tags" {
                operator.run(&format!("--principal human:ben change approve {key}"));
            } else {
                refresh_and_approve(operator, key);
            }
            assert_has_both(&operator.flag(key), edits.field);
        }
    });
}

#[test]
fn an_override_and_its_end_leave_other_overrides() {
    play(|operator| {
        operator.run_all(&[
            "flag create later",
            "flag create limited",
            "change submit --reason test --at +1h -- flag force later --unit ada --variant on",
        ]);
        let edit = json!({
            "name": format!("{PRODUCTION}/flags/limited"),
            "exception": {"unit": "ada", "variant": "on"},
            "endTime": "2026-01-01T01:00:00Z",
        });
        let name = format!("{PRODUCTION}/changes/limited");
        let request = json!({"change": {"name": name, "operations": [{"editFlag": edit}]}});
        operator.api("ChangeService/SubmitChange", &request);
        operator.run("flag force later --unit bo --variant on");
        operator.run("flag force limited --unit bo --variant on");

        operator.await_schedules();
        assert_eq!(
            operator.flag("later")["forced"],
            json!({"ada": "on", "bo": "on"})
        );
        assert_eq!(operator.flag("limited")["forced"], json!({"bo": "on"}));
    });
}

#[test]
fn steps_follow_each_other_and_the_last_one_restores() {
    play(|operator| {
        operator.run_all(&[
            &format!("flag set fee {PRICES}"),
            &format!("flag set tip {PRICES}"),
            "schedule create fee --at +2h --put-variant small=7",
            "schedule create fee --at +1h --put-variant small=6",
            "schedule create tip --at +1h --variant small=6 --variant large=9",
            "schedule create tip --at +2h --variant small=4 --variant large=9",
            "flag set tip --update --put-variant large=8",
        ]);
        assert_eq!(column(&operator.await_schedules(), "state"), ["DONE"; 4]);
        assert_eq!(prices(&operator.flag("fee")), [7.0, 9.0]);
        assert_eq!(prices(&operator.flag("tip")), [4.0, 8.0]);
    });
}

#[test]
fn scheduled_rules_keep_a_later_exclusion() {
    play(|operator| {
        operator.run_all(&[
            "flag create cart",
            "flag on cart --for 'seats = 1'",
            "flag off cart --for 'age = 1'",
            "schedule create cart --at +1h --rule 'age = 1 -> off' --rule 'seats = 1 -> on' --rule 'seats = 2 -> on'",
            "flag off cart --for 'age = 2'",
        ]);
        operator.await_schedules();
        let served =
            [1, 2, 3].map(|age| operator.variant("cart", &json!({"seats": 2, "age": age})));
        assert_eq!(served, ["off", "off", "on"]);
    });
}

#[test]
fn new_rules_keep_the_audience_of_an_experiment() {
    play(|operator| {
        operator.run_all(&[
            "flag create cart",
            "experiment run cart --metric buy --for 'seats = 1'",
            "flag set cart --update --rule 'age = 1 -> on' --yes",
            "schedule create cart --at +1h --rule 'age = 2 -> on' --yes",
        ]);
        operator.await_schedules();
        assert_eq!(operator.variant("cart", &json!({"age": 2})), "on");
        for number in 0..30 {
            let outsider = json!({"targetingKey": format!("u{number}"), "seats": 2});
            assert_eq!(operator.variant("cart", &outsider), "off");
        }
    });
}

#[test]
fn an_approval_never_replaces_a_later_owner() {
    play(|operator| {
        operator.run_all(&[
            "flag create cart",
            &format!("{REQUEST} handover -- flag set cart --update --owner ada"),
            "flag set cart --update --owner bo",
        ]);
        operator.assert_refused(
            "--principal human:ben change approve handover",
            "must refresh",
        );
        operator.assert_refused(
            "change refresh handover",
            "the owner, which has been set to bo",
        );
    });
}

#[test]
fn a_wider_rule_or_a_narrower_clause_conflicts_with_another_edit_of_it() {
    play(|operator| {
        operator.run_all(&[
            "flag create cart",
            "flag on cart --for 'seats = 1'",
            "segment set few --clause 'seats in [1, 2, 3]'",
            &format!("{REQUEST} rule -- flag set cart --update --rule 'seats in [1, 2] -> on'"),
            &format!(
                "{REQUEST} clause -- segment set few --clause 'seats in [1, 2, 3] and plan = 1'"
            ),
            "flag off cart --for 'seats = 1'",
            "segment set few --clause 'seats in [1, 2]'",
        ]);
        operator.assert_refused(
            "change refresh rule",
            "what that rule serves has been changed",
        );
        operator.assert_refused("change refresh clause", "the clause seats");
    });
}

#[test]
fn a_refreshed_segment_changes_only_what_was_requested() {
    play(|operator| {
        operator.run_all(&[
            "segment set big --clause 'seats > 9'",
            &format!("{REQUEST} label -- segment set big --description Large"),
            &format!("{REQUEST} wider -- segment set big --add-clause 'plan = 3'"),
            &format!("{REQUEST} other -- segment set big --clause 'seats > 5'"),
            "segment set big --clause 'seats > 20'",
        ]);
        refresh_and_approve(operator, "label");
        refresh_and_approve(operator, "wider");
        operator.assert_refused("change refresh other", "the clause seats");

        let clauses = &operator.json("export")["segments"]["big"]["clauses"];
        assert_eq!(*clauses, json!(["seats > 20", "plan = 3"]));
        assert_eq!(operator.json("segment get big")["description"], "Large");
    });
}

#[test]
fn a_metric_names_what_it_resets_or_changes_one_field() {
    play(|operator| {
        let definition = "metric set wait --kind mean --direction lower --window 2d";
        let mut expected = operator.json(definition);
        assert_eq!(operator.warnings(definition), "");

        let updated = operator.json("metric set wait --update --event page");
        expected["event"] = "page".into();
        expected["etag"] = updated["etag"].clone();
        assert_eq!(updated, expected);

        assert_eq!(operator.json("metric set wait --window 3d")["kind"], "MEAN");
        let warning = operator.refusal("metric set wait --event view");
        for reset in ["kind (was mean)", "window (was 3d", "--update"] {
            assert_says(&warning, reset);
        }
    });
}

#[test]
fn a_replacement_names_what_it_removes() {
    play(|operator| {
        let define_fee = format!("flag set fee {PRICES}");
        let replace_fee = format!("{define_fee} --yes");
        operator.run_all(&[
            &format!("{define_fee} --tag web --owner ada"),
            "flag force fee --unit bo --variant large",
            "segment set big --clause 'seats > 9'",
            "environment set --metadata shop=1",
            "guardrail set fee --metric errors:limit=9%,hold-only,lower",
            &format!("--environment staging {define_fee}"),
            "telemetry configure --segments plan",
            "flag create cart",
            "metric set buy --kind proportion",
            "experiment create try --flag cart --arm off --arm on --primary-metric buy --dimension plan",
        ]);
        for (line, named) in [
            (
                "environment promote --from staging --to production --keep-labels=false --dry-run",
                "owner, tags",
            ),
            ("flag set fee --update --tag app", "removes the tag web"),
            (
                replace_fee.as_str(),
                "resets its owner; its tags; its overrides",
            ),
            (
                "telemetry configure --segments tier --dry-run",
                "removes plan",
            ),
            (
                "experiment edit try --dimension tier --dry-run",
                "removes plan",
            ),
            (
                "segment set big --clause 'plan = 1'",
                "removes the clause seats > 9",
            ),
            (
                "environment set --metadata zone=2",
                "removes the metadata shop",
            ),
            (
                "guardrail set fee --metric errors:limit=7% --dry-run",
                "errors:limit=9%,lower,telemetry,hold-only",
            ),
        ] {
            operator.assert_ends(line, 0, named);
        }

        let metadata = &operator.json("environment set --put-metadata shop=1")["metadata"];
        assert_eq!(metadata.as_object().unwrap().len(), 2);
        assert_eq!(metadata["shop"], 1.0);
        assert_eq!(metadata["zone"], 2.0);
        let experiment = operator.json("experiment edit try --add --dimension tier");
        assert_eq!(experiment["dimensions"], json!(["plan", "tier"]));
        let telemetry = operator.json("telemetry configure --add --segments tier");
        assert_eq!(telemetry["segmentAttributes"], json!(["plan", "tier"]));

        let guard = operator.json("guardrail set fee --update --metric errors:limit=7%");
        let [rule] = items(&guard["rules"]) else {
            panic!("{guard}")
        };
        assert_eq!(rule["limitBasisPoints"], 700);
        assert_eq!(rule["holdOnly"], true);
    });
}
