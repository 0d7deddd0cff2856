//! Why a file's arm has its outcome under the one ruling. Returns a code; the wording is produced elsewhere.
//!
//! The first matching row applies:
//!
//! | ruling | verdict | when |
//! |---|---|---|
//! | `Blocked` | blocked | a data-quality check failed |
//! | `Harmed`, `Worse` | kill | a guardrail or the primary metric is significantly worse |
//! | `ByChance` | keep running | the primary is better, but not after correcting for all arms (Holm 1979) |
//! | `Unguarded` | keep running | the primary is better, but a guardrail may exceed its margin |
//! | `Beaten` | kill | the primary is better, but another shippable arm is significantly better still |
//! | `Better` | ship | the primary is better, and no row above applies |
//! | `Unmeasured` | keep running | no effect can be estimated |
//! | `Powered` | iterate | no effect found, with 80% power for the minimum detectable effect |
//! | `Exhausted` | iterate | the planned sample size is reached |
//! | `Underpowered` | keep running | anything else |

use super::effect::{Effect, Scale};
use super::multiplicity::{Correction, correct};
use crate::ruling::{Facts, Outcome};

/// Power at which a null result is informative.
const ENOUGH_POWER: f64 = 0.8;

/// A guardrail's part of the evidence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Guarded {
    /// As [`Evidence::primary`].
    pub direction: i8,
    /// Non-inferiority within its margin is established.
    pub kept: bool,
}

/// The evidence for one arm against control.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Evidence<'a> {
    /// A data-quality check failed.
    pub blocked: bool,
    /// +1 if the primary metric is significantly better, -1 if significantly worse, otherwise 0.
    pub primary: i8,
    /// The primary effect is still significant after correcting for all arms ([`believed`]).
    pub believed: bool,
    /// Another shippable arm is significantly better than this one ([`apart`]).
    pub beaten: bool,
    /// The guardrails, in order.
    pub guards: &'a [Guarded],
    /// Power for the minimum detectable effect; `None` while no effect can be estimated.
    pub power: Option<f64>,
    /// The planned sample size is reached.
    pub exhausted: bool,
}

/// Why an arm is shipped, killed or neither. Indices refer to [`Evidence::guards`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ruling {
    Blocked,
    Harmed(usize),
    Worse,
    ByChance,
    Unguarded(usize),
    Beaten,
    Better,
    Unmeasured,
    Powered,
    Exhausted,
    Underpowered,
}

/// Returns the first matching ruling.
#[must_use]
pub fn rule(evidence: &Evidence<'_>) -> Ruling {
    let harmed = evidence.guards.iter().position(|guard| guard.direction < 0);
    let facts = Facts {
        breaches_guardrail: harmed.is_some() && !evidence.blocked,
        is_blocked: evidence.blocked,
        primary: Some(if evidence.believed {
            evidence.primary
        } else {
            evidence.primary.min(0)
        }),
        awaits_guardrail: evidence.guards.iter().any(|guard| !guard.kept),
        ..Facts::default()
    };
    explain(crate::ruling::rule(&facts), evidence)
}

/// The reason for an outcome. A mixed result has none here, and is reported as the harm that it is.
#[must_use]
pub fn explain(outcome: Outcome, evidence: &Evidence<'_>) -> Ruling {
    let first = |holds: fn(&Guarded) -> bool| evidence.guards.iter().position(holds).unwrap_or(0);
    match (outcome, evidence.power) {
        (Outcome::Blocked, _) => Ruling::Blocked,
        (Outcome::Harmful | Outcome::Mixed, _) => {
            Ruling::Harmed(first(|guard| guard.direction < 0))
        }
        (Outcome::Worse, _) => Ruling::Worse,
        (Outcome::Uncleared, _) => Ruling::Unguarded(first(|guard| !guard.kept)),
        (Outcome::Better, _) if evidence.beaten => Ruling::Beaten,
        (Outcome::Better, _) => Ruling::Better,
        _ if evidence.primary == 1 => Ruling::ByChance,
        (_, None) => Ruling::Unmeasured,
        (_, Some(power)) if power >= ENOUGH_POWER => Ruling::Powered,
        _ if evidence.exhausted => Ruling::Exhausted,
        _ => Ruling::Underpowered,
    }
}

/// Whether the arm at index `own` is still significant after Holm's correction over the p-values of all arms.
#[must_use]
pub fn believed(p: &[f64], arm: usize, alpha: f64) -> bool {
    correct(p, alpha, Correction::Holm)
        .reject
        .get(arm)
        .copied()
        .unwrap_or(false)
}

/// A treatment's effect against control, for comparison with another treatment.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Treated {
    /// Its difference to control.
    pub effect: Effect,
    /// The contribution of the arm's own mean to the variance of `effect`.
    pub own_variance: f64,
    /// The arm's units.
    pub units: f64,
    /// The arm's mean.
    pub mean: f64,
}

/// `own` minus `other`. Both are differences from the same control, which cancels. `None` if the variance is
/// unknown.
#[must_use]
pub fn between(treated: &Treated, other: &Treated) -> Option<Effect> {
    let effect = Effect {
        estimate: treated.effect.estimate - other.effect.estimate,
        variance: treated.own_variance + other.own_variance,
        freedom: treated.effect.freedom.min(other.effect.freedom),
        // The size of a balanced pair with the same information.
        units: 4.0 * treated.units * other.units / (treated.units + other.units),
        baseline: other.mean,
        scale: Scale::Absolute,
        theta: 0.0,
    };
    (effect.variance.is_finite() && effect.variance > 0.0).then_some(effect)
}

/// Whether two of `arms` shippable arms differ significantly, Bonferroni-corrected for the number of pairs.
#[must_use]
pub fn apart(ln_p: f64, arms: usize, alpha: f64) -> bool {
    let pairs = (arms * arms.saturating_sub(1) / 2).max(1) as f64;
    ln_p < libm::log(alpha / pairs)
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUIET: Evidence<'static> = Evidence {
        blocked: false,
        primary: 0,
        believed: true,
        beaten: false,
        guards: &[],
        power: Some(0.3),
        exhausted: false,
    };

    #[test]
    fn the_first_matching_ruling_applies() {
        let guard = |direction, kept| Guarded { direction, kept };
        let kept = [guard(0, true)];
        let open = [guard(0, true), guard(0, false)];
        let harmed = [guard(0, true), guard(-1, false)];
        for (evidence, ruling) in [
            (QUIET, Ruling::Underpowered),
            (
                Evidence {
                    power: None,
                    exhausted: true,
                    ..QUIET
                },
                Ruling::Unmeasured,
            ),
            (
                Evidence {
                    power: Some(0.8),
                    exhausted: true,
                    ..QUIET
                },
                Ruling::Powered,
            ),
            (
                Evidence {
                    exhausted: true,
                    ..QUIET
                },
                Ruling::Exhausted,
            ),
            (
                Evidence {
                    primary: 1,
                    guards: &kept,
                    ..QUIET
                },
                Ruling::Better,
            ),
            (
                Evidence {
                    primary: 1,
                    guards: &open,
                    beaten: true,
                    ..QUIET
                },
                Ruling::Unguarded(1),
            ),
            (
                Evidence {
                    primary: 1,
                    beaten: true,
                    ..QUIET
                },
                Ruling::Beaten,
            ),
            (
                Evidence {
                    primary: 1,
                    guards: &open,
                    believed: false,
                    ..QUIET
                },
                Ruling::ByChance,
            ),
            (
                Evidence {
                    primary: -1,
                    believed: false,
                    ..QUIET
                },
                Ruling::Worse,
            ),
            (
                Evidence {
                    primary: 1,
                    guards: &harmed,
                    ..QUIET
                },
                Ruling::Harmed(1),
            ),
            (
                Evidence {
                    primary: 1,
                    guards: &harmed,
                    blocked: true,
                    ..QUIET
                },
                Ruling::Blocked,
            ),
        ] {
            assert_eq!(rule(&evidence), ruling, "{evidence:?}");
        }
    }

    #[test]
    fn more_arms_require_stronger_evidence() {
        assert!(believed(&[0.03], 0, 0.05));
        assert!(!believed(&[0.03, 0.4, 0.9], 0, 0.05));
        assert!(
            believed(&[0.03, 0.001], 0, 0.05),
            "the smallest first, then what is left"
        );
        assert!(!believed(&[0.03], 1, 0.05));
    }

    #[test]
    fn control_cancels_when_comparing_two_treatments() {
        use crate::analysis::arm::{Arm, Part};
        use crate::analysis::effect::effect;

        let arm = |units: f64, events: f64| Arm::Single(Part::proportion(units, events));
        let control = arm(1_000.0, 100.0);
        let b = arm(2_000.0, 260.0);
        let c = arm(3_000.0, 510.0);
        let treated = |arm: &Arm, units: f64, rate: f64| Treated {
            effect: effect(&control, arm, Scale::Absolute).unwrap(),
            own_variance: rate * (1.0 - rate) / (units - 1.0),
            units,
            mean: rate,
        };

        let found = between(&treated(&c, 3_000.0, 0.17), &treated(&b, 2_000.0, 0.13)).unwrap();
        let direct = effect(&b, &c, Scale::Absolute).unwrap();
        assert!(
            (found.estimate - direct.estimate).abs() < 1e-12,
            "{found:?} {direct:?}"
        );

        assert!(
            (found.variance / direct.variance - 1.0).abs() < 1e-3,
            "{found:?} {direct:?}"
        );

        assert_eq!((found.baseline, found.units), (0.13, 4_800.0));
    }

    #[test]
    fn more_arms_require_a_larger_pairwise_difference() {
        let ln_p = libm::log(0.02);
        assert!(apart(ln_p, 2, 0.05) && !apart(ln_p, 3, 0.05));
    }
}
