//! Chat-style messages, and what must never become a change.

use serde_json::{Value, json};

use crate::request::{Names, Request, Step};
use crate::{KnownFlag, Parser, corpus};

fn read(text: &str) -> Result<Request, String> {
    static KNOWN: std::sync::LazyLock<(Parser, Names)> = std::sync::LazyLock::new(|| {
        let mut catalog = corpus::catalog().unwrap();
        let mut names = Names::default();
        catalog.flags.insert(
            "page-size".into(),
            KnownFlag {
                variants: vec!["few".into(), "many".into()],
                ..KnownFlag::default()
            },
        );

        names.number_flags.insert("page-size".into());
        names.add_experiment(
            "wizard-test",
            "onboardingWizard",
            vec!["off".into(), "on".into()],
            false,
        );

        names.add_experiment(
            "annual-plans",
            "pricing-page",
            vec!["control".into(), "compact".into()],
            false,
        );

        (Parser::new(catalog), names)
    });

    KNOWN.0.read(text, &KNOWN.1).map_err(|back| back.question)
}

fn read_in_shop(text: &str) -> Result<Request, String> {
    static KNOWN: std::sync::LazyLock<(Parser, Names)> = std::sync::LazyLock::new(|| {
        let mut names = Names::default();
        let arms = || vec!["off".into(), "on".into()];
        names.number_flags.insert("max-basket-items".into());
        names.add_experiment("subs-test", "smart-substitutions", arms(), false);
        names.add_experiment("carousel-test", "recipe-carousel", arms(), false);
        names.add_draft("tip-nudge", "tip-prompt", arms());
        (
            Parser::new(serde_json::from_str(include_str!("../../corpus/shop.json")).unwrap()),
            names,
        )
    });
    KNOWN.0.read(text, &KNOWN.1).map_err(|back| back.question)
}

#[test]
fn messages_are_read_as_labelled() {
    check(include_str!("../../corpus/chat.txt"), read);
}

const SHOP: &str = include_str!("../../corpus/shop.txt");

#[test]
fn remarks_in_a_shop_change_nothing() {
    let remarks: Vec<&str> = SHOP
        .lines()
        .filter(|line| line.ends_with("no change"))
        .collect();
    check(&remarks.join("\n"), read_in_shop);
}

#[test]
#[ignore = "long; .ci/long.d/assistant runs it"]
fn messages_in_a_shop_are_read_as_labelled() {
    check(SHOP, read_in_shop);
}

/// Each line is a sentence, then for each step the fields that it must have.
fn check(cases: &str, read: fn(&str) -> Result<Request, String>) {
    let mut wrong = Vec::new();
    for (text, expected) in cases.lines().filter_map(|line| line.split_once(" => ")) {
        let actual = read(text).map(|request| {
            let json = |step: &Step| {
                let mut json = step.to_json();
                let audience = step.intent.audience.iter();
                let values: Vec<_> = audience
                    .flat_map(|condition| condition.values.clone())
                    .collect();
                let lists = [
                    ("for", values.join(",")),
                    ("unused", request.unused.join(",").replace(' ', "_")),
                ];

                lists
                    .into_iter()
                    .filter(|(_, list)| !list.is_empty())
                    .for_each(|(name, list)| json[name] = list.into());

                json
            };

            (
                request.is_change(),
                request.steps.iter().map(json).collect::<Vec<_>>(),
            )
        });

        let has = |(step, wanted): (&Value, &str)| {
            wanted
                .split(' ')
                .map(|field| field.split_once('=').unwrap_or(("action", field)))
                .all(|(name, value)| {
                    let actual = step.get(name).unwrap_or(&Value::Null);
                    *actual == json!(value)
                        || actual
                            .as_f64()
                            .is_some_and(|number| Ok(number) == value.parse())
                        || (value.is_empty() && actual.is_null())
                        || (value == "*" && !actual.is_null())
                })
        };

        let is_right = match (&actual, expected) {
            (_, "ask") => actual.is_err(),
            (_, "no change") => !matches!(actual, Ok((true, _))),
            (Ok((_, steps)), _) => {
                steps.len() == expected.split("; ").count()
                    && steps.iter().zip(expected.split("; ")).all(has)
            }
            _ => false,
        };

        wrong.extend((!is_right).then(|| format!("{text} => {}", json!(actual))));
    }

    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn what_the_parser_understands_stays_the_same_change() {
    let parser = crate::tests::parser();
    let mut wrong = Vec::new();
    for case in corpus::read(corpus::DEVELOPMENT).unwrap() {
        let Some(intent) = parser
            .parse(&case.text)
            .ok()
            .filter(|intent| intent.action.is_change())
        else {
            continue;
        };

        let read = parser.read(&case.text, &Names::default()).map(|request| {
            request
                .steps
                .iter()
                .map(|step| step.to_json())
                .collect::<Vec<_>>()
        });

        wrong.extend(
            (read != Ok(vec![intent.to_json()])).then(|| format!("{} => {read:?}", case.text)),
        );
    }

    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn a_qualifier_is_never_skipped_as_a_reason() {
    let mut wrong = Vec::new();
    for request in [
        "turn on dark-mode",
        "turn off dark-mode",
        "stop the wizard experiment",
        "disable dark-mode and search-v2",
    ] {
        for qualifier in crate::tests::QUALIFIERS.split('|') {
            for text in [
                format!("{request}, {qualifier}"),
                format!("{qualifier}, {request}"),
                format!("{request} {qualifier}"),
            ] {
                let is_dropped = read(&text).is_ok_and(|read| {
                    read.is_change() && read.steps.iter().all(|step| step.lasts_hours.is_none())
                });
                wrong.extend(
                    is_dropped
                        .then_some(text)
                        .filter(|text| !text.starts_with("and ")),
                );
            }
        }
    }

    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}
