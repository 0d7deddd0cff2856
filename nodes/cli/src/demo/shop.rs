//! The shop of the demo: its buttons, and how visitors respond to each.

use featureops_decision::traffic::Behavior;

/// One variant of the button, and how visitors take to it.
pub struct Button {
    /// The flag's variant.
    pub variant: &'static str,
    /// Probability that a visitor buys.
    pub buys: f64,
}

/// Control and three ideas; the last is the right one.
pub const BUTTONS: [Button; 4] = [
    Button { variant: "control", buys: 0.10 },
    Button { variant: "green", buys: 0.09 },
    Button { variant: "large", buys: 0.11 },
    Button { variant: "sticky", buys: 0.14 },
];
/// Position of the best variant.
pub const BEST: usize = 3;
/// Share of visits that end in an error, before the planted regression.
const ERRORS: f64 = 0.02;
/// The same for the best variant, once the regression is planted.
const PLANTED_ERRORS: f64 = 0.15;

/// How visitors respond to a button, before or after the regression.
pub fn behavior(button: usize, planted: bool) -> Behavior {
    Behavior {
        conversion_rate: BUTTONS.get(button).map_or(0.0, |b| b.buys),
        error_rate: if planted && button == BEST { PLANTED_ERRORS } else { ERRORS },
        ..Behavior::default()
    }
}

/// Sales lost against always showing the best button, for so many visitors an arm.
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
