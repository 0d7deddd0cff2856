//! The demo's shop: its users and buttons.

use std::collections::BTreeMap;

use featureops_decision::traffic::Behavior;
use prost_types::Value;

pub struct Button {
    pub variant: &'static str,
    /// Purchases per visit.
    pub buys: f64,
}

pub const BUTTONS: [Button; 4] = [
    Button {
        variant: "control",
        buys: 0.10,
    },
    Button {
        variant: "green",
        buys: 0.09,
    },
    Button {
        variant: "large",
        buys: 0.12,
    },
    Button {
        variant: "sticky",
        buys: 0.17,
    },
];
/// The attribution window. A verdict waits this long for each user.
pub const WINDOW_DAYS: u32 = 3;
/// Position of the best variant.
pub const BEST: usize = 3;

/// How visitors respond to a button.
pub fn behavior(variant: &str) -> Behavior {
    Behavior {
        conversion_rate: BUTTONS
            .iter()
            .find(|button| button.variant == variant)
            .map_or(0.0, |button| button.buys),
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

pub const fn country(user: u64) -> &'static str {
    match user / 10 % 10 {
        0..5 => "US",
        5..8 => "DE",
        _ => "FR",
    }
}

pub fn attributes(user: u64) -> BTreeMap<String, Value> {
    BTreeMap::from([
        ("country".to_owned(), Value::from(country(user))),
        ("platform".to_owned(), Value::from(platform(user))),
    ])
}

/// Sales lost against always showing the best button, given the users of each variant.
pub fn regret(visitors: &[u64]) -> f64 {
    let best = BUTTONS.get(BEST).map_or(0.0, |b| b.buys);
    visitors
        .iter()
        .zip(&BUTTONS)
        .map(|(visitor_count, b)| *visitor_count as f64 * (best - b.buys))
        .sum()
}

/// Sales lost against always showing the best button, if all variants had been shown equally often.
pub fn regret_of_equal_split(visitors: &[u64]) -> f64 {
    let each = visitors.iter().sum::<u64>() / BUTTONS.len() as u64;
    regret(&[each; BUTTONS.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_equal_split_spreads_visitors_over_all_buttons() {
        assert_eq!(
            regret_of_equal_split(&[40, 0, 0, 0]),
            regret(&[10, 10, 10, 10])
        );
    }
}
