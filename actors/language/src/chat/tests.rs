//! Chat-style messages, and what must never become a change.

use serde_json::{Value, json};

use crate::request::{Names, Request};
use crate::{KnownFlag, Parser, corpus};

fn read(text: &str) -> Result<Request, String> {
    static KNOWN: std::sync::LazyLock<(Parser, Names)> = std::sync::LazyLock::new(|| {
        let (mut catalog, mut names) = (corpus::catalog().unwrap(), Names::default());
        catalog.flags.insert(
            "page-size".into(),
            KnownFlag { variants: vec!["few".into(), "many".into()], ..KnownFlag::default() },
        );
        names.number_flags.insert("page-size".into());
        names.add_experiment("wizard-test", "onboardingWizard", vec!["off".into(), "on".into()], false);
        names.add_experiment("annual-plans", "pricing-page", vec!["control".into(), "compact".into()], false);
        (Parser::new(catalog), names)
    });
    KNOWN.0.read(text, &KNOWN.1).map_err(|back| back.question)
}

/// The sentence, then for each step the fields that it must have.
const CASES: &str = include_str!("../../corpus/chat.txt");

#[test]
fn messages_are_read_as_labelled() {
    let mut wrong = Vec::new();
    for (text, expected) in CASES.lines().filter_map(|line| line.split_once(" => ")) {
        let actual = read(text).map(|request| {
            (request.is_change(), request.steps.iter().map(|step| step.to_json()).collect::<Vec<_>>())
        });
        let has = |(step, wanted): (&Value, &str)| {
            wanted.split(' ').map(|field| field.split_once('=').unwrap_or(("action", field))).all(
                |(name, value)| {
                    let own = step.get(name).unwrap_or(&Value::Null);
                    *own == json!(value)
                        || own.as_f64().is_some_and(|own| Ok(own) == value.parse())
                        || (value.is_empty() && own.is_null())
                },
            )
        };
        let is_right = match (&actual, expected) {
            (_, "ask") => actual.is_err(),
            (_, "no change") => !matches!(actual, Ok((true, _))),
            (Ok((_, steps)), _) => {
                steps.len() == expected.split("; ").count() && steps.iter().zip(expected.split("; ")).all(has)
            }
            _ => false,
        };
        wrong.extend((!is_right).then(|| format!("{text} => {}", json!(actual))));
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn what_the_parser_understands_stays_the_same_change() {
    let parser = Parser::new(corpus::catalog().unwrap());
    let mut wrong = Vec::new();
    for case in corpus::read(corpus::DEVELOPMENT).unwrap() {
        let Some(intent) = parser.parse(&case.text).ok().filter(|intent| intent.action.is_change()) else {
            continue;
        };
        let read = parser
            .read(&case.text, &Names::default())
            .map(|request| request.steps.iter().map(|step| step.to_json()).collect::<Vec<_>>());
        wrong.extend((read != Ok(vec![intent.to_json()])).then(|| format!("{} => {read:?}", case.text)));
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
                wrong.extend(is_dropped.then_some(text).filter(|text| !text.starts_with("and ")));
            }
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}
