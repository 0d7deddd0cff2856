//! Questions about sets of experiments, each with all of its conditions. The labels are model-labelled.

use std::collections::BTreeSet;

use crate::Parser;
use crate::request::{Names, Request, Verb};

fn conditions(request: &Request) -> BTreeSet<String> {
    let step = &request.steps[0];
    let selection = &step.selection;
    let intent = &step.intent;
    let word = |value: &dyn std::fmt::Debug| format!("{value:?}").to_lowercase();

    let mut all: Vec<String> = selection.states.iter().map(ToString::to_string).collect();
    all.extend((step.verb != Verb::Experiments).then(|| word(&step.verb)));
    all.extend(selection.outcomes.iter().map(|outcome| word(outcome)));
    all.extend(
        selection
            .excluded_outcomes
            .iter()
            .map(|outcome| format!("not-{}", word(outcome))),
    );
    all.extend(selection.order.map(|order| word(&order)));
    all.extend(selection.changes.iter().map(|change| {
        let not = if change.is_negated { "not-" } else { "" };
        format!("{not}{}:{}", word(&change.movement), change.metric)
    }));

    let switches = [
        ("shipped", selection.shipped == Some(true)),
        ("unshipped", selection.shipped == Some(false)),
        ("any", selection.any_metric),
        ("share", selection.asks_share),
        ("ready", selection.is_ready),
        ("period", intent.since.or(intent.until).is_some()),
    ];
    all.extend(
        switches
            .iter()
            .filter(|(_, is_on)| *is_on)
            .map(|(name, _)| name.to_string()),
    );

    let values = [
        ("topic", Some(intent.query.clone())),
        ("flag", Some(intent.flag.clone())),
        ("by", intent.author.clone()),
        ("stopper", selection.ended_by.clone()),
        ("count", intent.count.map(|count| count.to_string())),
        (
            "among",
            selection.among_newest.map(|count| count.to_string()),
        ),
        ("min", selection.min_lift.map(|lift| lift.to_string())),
        ("unused", Some(request.unused.join(","))),
    ];
    for (name, value) in values {
        all.extend(
            value
                .filter(|value| !value.is_empty())
                .map(|value| format!("{name}={value}")),
        );
    }

    all.iter().map(|label| label.replace(' ', "_")).collect()
}

#[test]
fn every_condition_is_read_or_reported() {
    let parser = Parser::new(serde_json::from_str(include_str!("../../corpus/shop.json")).unwrap());
    let mut names = Names::default();
    names.add_experiment(
        "checkout-test",
        "one-page-checkout",
        vec!["off".into(), "on".into()],
        true,
    );

    let mut wrong = Vec::new();
    for line in include_str!("../../corpus/lists.txt").lines() {
        let (text, labels) = line.split_once(" => ").unwrap();
        let actual = match parser.read(text, &names) {
            Ok(request) => conditions(&request),
            Err(_) => BTreeSet::from(["ask".to_owned()]),
        };

        let expected: BTreeSet<String> = labels.split(' ').map(str::to_owned).collect();
        wrong.extend((actual != expected).then(|| format!("{line}, but read as {actual:?}")));
    }

    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}
