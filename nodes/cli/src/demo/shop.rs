//! The demo's shop: its users, buttons, flags and metrics.

use std::collections::BTreeMap;

use featureops_decision::traffic::Behavior;
use featureops_proto::v1;
use featureops_proto::v1::metric::{Direction, Kind};
use featureops_text::rule::parse_rule;
use prost_types::Value;

use super::{PARENT, Tour};
use crate::failure::Failure;

pub struct Button {
    pub variant: &'static str,
    /// Purchases per visit.
    pub buys: f64,
}

pub const BUTTONS: [Button; 4] = [
    Button { variant: "control", buys: 0.10 },
    Button { variant: "green", buys: 0.09 },
    Button { variant: "large", buys: 0.12 },
    Button { variant: "sticky", buys: 0.17 },
];
/// The attribution window. A verdict waits this long for each user.
pub const WINDOW_DAYS: u32 = 3;
/// Position of the best variant.
pub const BEST: usize = 3;

/// How visitors respond to a button. The new ones also fail a little less often.
pub fn behavior(variant: &str) -> Behavior {
    Behavior {
        conversion_rate: BUTTONS
            .iter()
            .find(|button| button.variant == variant)
            .map_or(0.0, |button| button.buys),
        error_rate: if variant == "control" { 0.025 } else { 0.018 },
        ..Behavior::default()
    }
}

pub const fn platform(user: u64) -> &'static str {
    match user % 10 {
        0..4 => "ios",
        4..7 => "android",
        _ => "web",
    }
}

pub fn attributes(user: u64) -> BTreeMap<String, Value> {
    let country = match user / 10 % 10 {
        0..5 => "US",
        5..8 => "DE",
        _ => "FR",
    };
    BTreeMap::from([
        ("country".to_owned(), Value::from(country)),
        ("platform".to_owned(), Value::from(platform(user))),
    ])
}

/// A boolean flag that is off unless a rule matches.
pub fn flag(key: &str, owner: &str, description: &str, rules: &[&str]) -> Result<v1::Flag, Failure> {
    let rules: Result<Vec<v1::Rule>, _> = rules
        .iter()
        .enumerate()
        .map(|(index, text)| parse_rule(text, &format!("rule-{}", index + 1)))
        .collect();
    Ok(v1::Flag {
        name: format!("{PARENT}/flags/{key}"),
        r#type: v1::ValueType::Boolean as i32,
        variants: BTreeMap::from([
            ("on".to_owned(), Value::from(true)),
            ("off".to_owned(), Value::from(false)),
        ]),
        default_variant: Some("off".to_owned()),
        safe_variant: Some("off".to_owned()),
        rules: rules.map_err(|error| Failure::internal(format!("rule of {key}: {error:?}")))?,
        owner: owner.to_owned(),
        description: description.to_owned(),
        ..v1::Flag::default()
    })
}

pub async fn set_flag(tour: &Tour, flag: v1::Flag) -> Result<(), Failure> {
    let request = v1::SetFlagRequest { flag: Some(flag), ..Default::default() };
    tour.call(request).await.map(drop)
}

pub async fn set_metric(tour: &Tour, key: &str, kind: Kind, direction: Direction) -> Result<(), Failure> {
    let metric = v1::Metric {
        name: format!("{PARENT}/metrics/{key}"),
        kind: kind as i32,
        direction: direction as i32,
        attribution_window_seconds: i64::from(WINDOW_DAYS) * 86_400,
        ..v1::Metric::default()
    };
    let request = v1::SetMetricRequest { metric: Some(metric), ..Default::default() };
    tour.call(request).await.map(drop)
}

pub fn change(id: &str, reason: &str, operations: Vec<v1::ask_step::Request>) -> v1::SubmitChangeRequest {
    let step = |operation| v1::AskStep { description: String::new(), request: Some(operation) };
    let change = v1::ChangeRequest {
        name: format!("{PARENT}/changes/{id}"),
        reason: reason.to_owned(),
        operations: operations.into_iter().map(step).collect(),
        ..Default::default()
    };
    v1::SubmitChangeRequest { change: Some(change), ..Default::default() }
}

/// Sales lost against always showing the best button, given the users of each variant.
pub fn regret(visitors: &[u64]) -> f64 {
    let best = BUTTONS.get(BEST).map_or(0.0, |b| b.buys);
    visitors.iter().zip(&BUTTONS).map(|(n, b)| *n as f64 * (best - b.buys)).sum()
}

/// The same if all arms had been shown equally often.
pub fn regret_of_equal_split(visitors: &[u64]) -> f64 {
    let each = visitors.iter().sum::<u64>() / BUTTONS.len() as u64;
    regret(&[each; BUTTONS.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_equal_split_spreads_visitors_over_all_buttons() {
        assert_eq!(regret_of_equal_split(&[40, 0, 0, 0]), regret(&[10, 10, 10, 10]));
    }
}
