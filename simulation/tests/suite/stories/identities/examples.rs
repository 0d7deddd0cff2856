//! Single orders of steps that once went wrong. The generated story's reference judges them.

use std::collections::BTreeSet;

use featureops_proto::v1;
use featureops_proto::v1::applied_file::entry::Said;
use featureops_simulation::story::{MINUTE, SECOND, Story};
use featureops_values::UnitId;
use prost_types::Struct;
use serde_json::json;

use super::play_with;
use super::shop::{evaluate, outcome, track};
use super::steps::{Device, Flag, Holdout, Ids, Order, Route, Step};
use crate::stories::assert_says;

/// Plays the same steps for each of twelve people, who have a laptop and a phone.
#[track_caller]
fn play_for_each(holdout: Holdout, steps_of: fn(usize, [Device; 2]) -> Vec<Step>) {
    let devices = |owner| [0, 1].map(|number| Device { owner, number });
    let steps: Vec<Step> = (0..12)
        .flat_map(|person| steps_of(person, devices(person)))
        .collect();
    if let Err(failure) = play_with(holdout, 1, &steps) {
        panic!("{}", failure.transcript);
    }
}

const fn order(event: &'static str, route: Route, ids: Ids, account: Option<usize>) -> Step {
    Step::Order(Order {
        ids,
        account,
        route,
        event,
    })
}

#[test]
fn a_sign_in_before_the_first_exposure_links_the_device() {
    play_for_each(Holdout::None, |person, [laptop, _]| {
        vec![
            Step::SignIn(person, laptop),
            Step::Visit(Flag::Cart, Ids::User(person), 0),
            order("buy", Route::Track, Ids::Visitor(laptop), None),
            Step::Visit(Flag::Cart, Ids::Visitor(laptop), 0),
        ]
    });
}

#[test]
fn a_device_that_enters_brings_its_users_other_devices() {
    play_for_each(Holdout::None, |person, [laptop, phone]| {
        vec![
            Step::SignIn(person, phone),
            Step::Visit(Flag::Cart, Ids::Visitor(laptop), 0),
            Step::SignIn(person, laptop),
            order("buy", Route::Track, Ids::Visitor(phone), None),
        ]
    });
}

#[test]
fn a_holdout_holds_a_user_on_every_linked_device() {
    play_for_each(Holdout::ShipForUsers, |person, [laptop, phone]| {
        vec![
            Step::SignIn(person, laptop),
            Step::Visit(Flag::Shipped, Ids::User(person), 0),
            Step::SignIn(person, phone),
            Step::Visit(Flag::Shipped, Ids::Visitor(laptop), 0),
            Step::Visit(Flag::Cart, Ids::Visitor(phone), 0),
        ]
    });
}

#[test]
fn a_holdout_follows_the_links_of_a_replacing_load() {
    play_for_each(Holdout::ShipForUsers, |person, [laptop, _]| {
        vec![
            Step::Visit(Flag::Shipped, Ids::Visitor(laptop), 0),
            order(
                "replaced",
                Route::ReplacingLoad,
                Ids::Both(person, laptop),
                None,
            ),
        ]
    });
}

#[test]
fn a_loaded_link_continues_a_sign_in() {
    play_for_each(Holdout::None, |person, [laptop, phone]| {
        vec![
            Step::Visit(Flag::Cart, Ids::Visitor(laptop), 0),
            Step::SignIn(person, laptop),
            order(
                "replaced",
                Route::ReplacingLoad,
                Ids::Both(person, phone),
                None,
            ),
            order("replaced", Route::ReplacingLoad, Ids::Visitor(phone), None),
        ]
    });
}

#[test]
fn a_joined_table_links_the_ids_of_its_rows() {
    play_for_each(Holdout::None, |person, [laptop, _]| {
        vec![
            Step::Visit(Flag::Cart, Ids::Visitor(laptop), 0),
            order(
                "joined",
                Route::JoinedTable,
                Ids::Both(person, laptop),
                None,
            ),
            order("joined", Route::JoinedTable, Ids::User(person), None),
        ]
    });
}

#[test]
fn an_erasure_reaches_the_devices_of_a_replacing_load() {
    play_for_each(Holdout::None, |person, [laptop, _]| {
        let mut steps = vec![
            Step::Visit(Flag::Cart, Ids::Visitor(laptop), 0),
            order(
                "replaced",
                Route::ReplacingLoad,
                Ids::Both(person, laptop),
                None,
            ),
        ];
        steps.extend(person.is_multiple_of(5).then_some(Step::Erase(person)));
        steps
    });
}

#[test]
fn a_holdout_takes_whole_accounts() {
    play_for_each(Holdout::ShipForAccounts, |person, _| {
        vec![
            Step::Visit(Flag::Billing, Ids::User(person), person / 2),
            Step::Visit(Flag::Shipped, Ids::User(person), person / 2),
            order("buy", Route::Track, Ids::User(person), None),
        ]
    });
}

#[test]
fn a_joined_table_counts_for_the_account_in_its_column() {
    play_for_each(Holdout::None, |person, _| {
        vec![
            Step::Visit(Flag::Billing, Ids::User(person), person),
            order("joined", Route::JoinedTable, Ids::User(100), Some(person)),
        ]
    });
}

#[test]
fn a_user_keeps_their_first_account_when_they_join_an_older_one() {
    play_for_each(Holdout::None, |person, _| {
        vec![
            Step::Visit(Flag::Billing, Ids::User(person), person),
            Step::Visit(Flag::Billing, Ids::User(person), 0),
            order("buy", Route::Track, Ids::User(person), None),
        ]
    });
}

#[test]
fn a_guardrail_acts_on_events_with_another_experiments_receipt() {
    Story::play(1, |story| {
        let operator = story.operator();
        for flag in ["banner", "player"] {
            operator.run(&format!("flag create {flag}"));
        }
        operator.run("experiment run banner --metric click");
        operator.run("experiment run player --metric play --guardrail crash:lower");

        let mut crashes = Vec::new();
        for person in 0..600 {
            let ids = Ids::User(person);
            let receipt = evaluate(story, "banner", ids, 0).receipt;
            let is_treated = evaluate(story, "player", ids, 0).variant() == "on";
            if person % 20 < if is_treated { 15 } else { 1 } {
                crashes.push(v1::Outcome {
                    receipt,
                    ..outcome("crash", ids, None)
                });
            }
        }
        story.wait(2 * SECOND);
        track(story, crashes);
        story.wait(MINUTE);

        assert_says(&operator.run("flag explain player --unit user-1"), "trip");
        assert!(!operator.run("event list").contains("unused"));
    });
}

#[test]
fn an_erasure_reaches_the_record_of_an_applied_file() {
    Story::play(1, |story| {
        let operator = story.operator();
        let apply = |users: &str| {
            story.file("testers.txt", users);
            let flags = json!({"drift": "keep", "flags": {}, "segments": {"testers": {"list": "testers.txt"}}});
            operator.run(&format!(
                "apply {}",
                story.file("flags.json", flags.to_string())
            ));
        };

        let host = story.host();
        let hashes = |users: &[&str]| {
            let key = host.unit_key().unwrap();
            let ids = users.iter().map(|user| UnitId::of_text(user).unwrap());
            BTreeSet::from_iter(ids.map(|id| key.hash(id)))
        };
        let recorded_and_listed = || {
            let state = host.replica.copy();
            let file = state.stored_in::<v1::AppliedFile>("production", "").next();
            let Some(Said::Users(users)) =
                file.unwrap().value.entries["lists.testers"].said.clone()
            else {
                panic!("the record has no users");
            };
            let (listed, _) = state.segment_units("production", "testers").unwrap();
            [users.hashes, listed.concat()].map(BTreeSet::from_iter)
        };

        apply("ada\nbob\n");
        operator.run("unit erase --key ada");
        assert_eq!(recorded_and_listed(), [hashes(&["bob"]), hashes(&["bob"])]);

        // The file still lists her.
        apply("ada\nbob\neve\n");
        let left = hashes(&["bob", "eve"]);
        assert_eq!(recorded_and_listed(), [left.clone(), left]);
    });
}

#[test]
fn a_joined_table_reads_accounts_as_ids() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create invoices");
        operator.run("experiment run invoices --name test --metric paid:count --randomize-by team");
        for team in ["007", "7"] {
            let fields = [("targetingKey", "owner"), ("team", team)];
            let request = v1::EvaluateRequest {
                environment: "production".into(),
                flag: "invoices".into(),
                context: Some(Struct {
                    fields: fields.map(|(name, id)| (name.to_owned(), id.into())).into(),
                }),
                ..Default::default()
            };
            operator.call(request).unwrap();
        }
        story.wait(2 * SECOND);

        let table = story.file("paid.csv", "user_id,team\nclerk,007\nclerk,7\nclerk,07\n");
        let answer = operator.json(&format!("experiment query test --events {table}"));
        let rows = answer["rows"].as_array().unwrap();
        let sum = |field: &str| {
            rows.iter()
                .filter_map(|row| row[field].as_f64())
                .sum::<f64>()
        };
        assert_eq!([sum("users"), sum("total")], [2.0, 2.0]);
    });
}
