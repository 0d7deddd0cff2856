//! Scores the parser on labelled sentences in JSON Lines. `corpus/README.md` describes the format.

use serde_json::{Map, Value};

use crate::{Action, Catalog, Intent, Parser, words};

/// The sentences that the grammar was developed with.
pub const DEVELOPMENT: &str = include_str!("../corpus/development.jsonl");

/// The environment that the sentences refer to.
pub fn catalog() -> Result<Catalog, String> {
    serde_json::from_str(include_str!("../corpus/catalog.json")).map_err(|error| error.to_string())
}

pub struct Case {
    pub text: String,
    /// `None`: anything but a change.
    expected: Option<Intent>,
}

#[derive(Debug, Default)]
pub struct Score {
    pub right: usize,
    /// Sentences that were asked back or answered wrongly, each with the result.
    pub missed: Vec<String>,
    /// Sentences that gave a change other than the labelled one.
    pub wrong_changes: Vec<String>,
}

pub fn read(lines: &str) -> Result<Vec<Case>, String> {
    let numbered = lines
        .lines()
        .zip(1..)
        .filter(|(line, _)| !line.trim().is_empty());
    numbered
        .map(|(line, number)| case(line).map_err(|error| format!("line {number}: {error}")))
        .collect()
}

fn case(line: &str) -> Result<Case, Box<dyn std::error::Error>> {
    let mut fields: Map<String, Value> = serde_json::from_str(line)?;
    let Some(Value::String(text)) = fields.remove("text") else {
        return Err("\"text\" is missing".into());
    };
    if fields.get("action").ok_or("\"action\" is missing")? == "no_change" {
        return Ok(Case {
            text,
            expected: None,
        });
    }

    for name in ["start", "since", "until"] {
        if let Some(time) = fields.get_mut(name) {
            *time = time
                .as_str()
                .unwrap_or_default()
                .parse::<jiff::Timestamp>()?
                .as_second()
                .into();
        }
    }

    Ok(Case {
        text,
        expected: Some(serde_json::from_value(fields.into())?),
    })
}

pub fn score(parser: &Parser, cases: &[Case]) -> Score {
    let mut score = Score::default();
    for Case { text, expected } in cases {
        let result = parser.parse(text);
        let actual = result.clone().unwrap_or_default();
        let is_change = actual.action.is_change();
        if expected
            .as_ref()
            .map_or(!is_change, |expected| agrees(expected, &actual))
        {
            score.right += 1;
            continue;
        }

        let shown = result.map_or_else(|back| back.question, |intent| intent.to_json().to_string());
        let list = if is_change {
            &mut score.wrong_changes
        } else {
            &mut score.missed
        };

        list.push(format!("{text} => {shown}"));
    }

    score
}

fn agrees(expected: &Intent, actual: &Intent) -> bool {
    let wanted = words(&expected.query);
    let found = words(&actual.query);
    // An extra search term would hide results.
    let has_terms = wanted.iter().all(|word| found.contains(word))
        && (actual.action != Action::Search || wanted.len() == found.len());
    has_terms && canonical(expected) == canonical(actual)
}

/// Fills in defaults and clears what labels do not state.
fn canonical(intent: &Intent) -> Intent {
    let notify = intent.notify.as_ref().map(|_| String::new());
    let mut result = Intent {
        notes: Vec::new(),
        query: String::new(),
        everyone: false,
        notify,
        ..intent.clone()
    };

    result
        .audience
        .iter_mut()
        .for_each(|condition| condition.values.sort());

    result.audience.sort();
    result
        .guardrails
        .iter_mut()
        .for_each(|guardrail| guardrail.higher_is_better = None);

    result.guardrails.sort_by(|a, b| a.metric.cmp(&b.metric));
    for name in [&mut result.owner, &mut result.author, &mut result.tag]
        .into_iter()
        .flatten()
    {
        name.make_ascii_lowercase();
    }

    match intent.action {
        Action::Create if intent.audience.is_empty() => Intent {
            percent: intent.percent.or(Some(0.0)),
            ..result
        },
        Action::Create | Action::Enable => Intent {
            percent: intent.percent.or(Some(100.0)),
            ..result
        },
        Action::Rollout => {
            let stages = intent.rollout_stages(0.0);
            let hours = Some(intent.rollout_hours());
            Intent {
                stages,
                hours,
                percent: None,
                first_percent: None,
                count: None,
                default_guardrails: false,
                ..result
            }
        }
        Action::Variations => Intent {
            flag: String::new(),
            variant: None,
            ..result
        },
        _ => result,
    }
}
