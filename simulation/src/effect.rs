//! What the treatment does to units, over a world's time: the truth that owners have to find while everything around them fails.

use std::fmt;

use crate::dice::Dice;

/// Units of a hundred that click under control.
const CONTROL_PERCENT: u64 = 30;
/// And under the treatment, at first.
const TREATED_PERCENT: u64 = 60;
/// Worlds of a hundred in which that drifts.
const DRIFTS_PERCENT: u64 = 30;
/// Time within which a drift comes to its end, and a regression begins.
const WITHIN_MS: u64 = 30_000;

/// A planted effect, its drift, and a regression.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Effect {
    /// Treated units of a hundred that click in the end: as at first, or no more than under control.
    last_percent: u64,
    /// From when on the treatment makes errors, if it does.
    harm_from_ms: Option<u64>,
}

impl Effect {
    /// That of a seed. Half of the treatments that harm do so from the start.
    #[must_use]
    pub fn of(seed: u64, harms: bool) -> Self {
        let mut dice = Dice::new(seed, "effect");
        let last_percent =
            if dice.percent(DRIFTS_PERCENT) { dice.between(0, CONTROL_PERCENT) } else { TREATED_PERCENT };
        let from_ms = if dice.percent(50) { 0 } else { dice.between(0, WITHIN_MS) };
        Self { last_percent, harm_from_ms: harms.then_some(from_ms) }
    }

    /// Units of a hundred that click at a time of the world.
    #[must_use]
    pub fn clicks_percent(self, treated: bool, now_ms: u64) -> u64 {
        let faded = (TREATED_PERCENT - self.last_percent) * now_ms.min(WITHIN_MS) / WITHIN_MS;
        if treated { TREATED_PERCENT - faded } else { CONTROL_PERCENT }
    }

    /// Whether the treatment makes errors then.
    #[must_use]
    pub fn harms(self, now_ms: u64) -> bool {
        self.harm_from_ms.is_some_and(|from_ms| from_ms <= now_ms)
    }
}

impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let last = self.last_percent;
        write!(
            f,
            "control clicks {CONTROL_PERCENT} %, treatment {TREATED_PERCENT} % and in the end {last} %, "
        )?;
        match self.harm_from_ms {
            Some(from_ms) => write!(f, "errors from {from_ms} ms on"),
            None => write!(f, "no errors"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_winner_drifts_into_a_loser_and_a_regression_has_its_time() {
        let effect = Effect { last_percent: 10, harm_from_ms: Some(5_000) };
        let treated = [0, 15_000, 30_000, u64::MAX].map(|now_ms| effect.clicks_percent(true, now_ms));
        assert_eq!((treated, effect.clicks_percent(false, 15_000)), ([60, 35, 10, 10], 30));
        assert!(!effect.harms(4_999) && effect.harms(5_000));
    }
}
