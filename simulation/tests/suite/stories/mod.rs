//! Stories: a real node and the command line, in this process on a controlled clock.

mod accounts;
mod advice;
mod after_holds;
mod any_node;
mod audit_filters;
mod automation;
mod changes;
mod disturbances;
mod environments;
mod generated;
mod grants;
mod groups;
mod growth;
mod harness;
mod history;
mod history_volume;
mod hold_ends;
mod identities;
mod inputs;
mod late_schedules;
mod matrix;
mod operations;
mod own_variants;
mod pairs;
mod rollouts;
mod serving;
mod tables;
mod team_rules;
mod test_shares;
mod timed_changes;
mod timed_edits;
mod undoing;
mod upgrade;
mod writes;

use featureops_proto::v1;
use featureops_simulation::story::Person;
use prost_types::Struct;

/// How many of `users` users get the variant `on` in production.
fn users_with(caller: &Person<'_>, flag: &str, users: usize) -> usize {
    users_in_country_with(caller, "FR", flag, users)
}

fn users_in_country_with(caller: &Person<'_>, country: &str, flag: &str, users: usize) -> usize {
    let has_flag = |user: &usize| {
        let fields = [
            ("targetingKey".into(), format!("user-{user}").into()),
            ("country".into(), country.into()),
        ];
        let request = v1::EvaluateRequest {
            environment: "production".into(),
            flag: flag.into(),
            context: Some(Struct {
                fields: fields.into(),
            }),
            ..Default::default()
        };
        caller.call(request).unwrap().variant() == "on"
    };
    (0..users).filter(has_flag).count()
}

/// Joins the lines into which a command has wrapped its output.
fn unwrapped(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn assert_says(text: &str, expected: &str) {
    assert!(
        unwrapped(text).contains(expected),
        "no '{expected}' in:\n{text}"
    );
}
