//! The one ruling on a treatment, for live experiments and for files. The first case that holds decides.

/// What the tests found for one treatment.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Facts {
    /// A guardrail is significantly worse, by more than its limit.
    pub breaches_guardrail: bool,
    /// A data-quality check fails.
    pub is_blocked: bool,
    /// Too few users have had time to convert.
    pub is_early: bool,
    /// 1 if the primary metric is significantly better, -1 if it is significantly worse, otherwise 0. `None` without a test.
    pub primary: Option<i8>,
    /// Another metric is significantly worse, and is not known to be within a guardrail's limit.
    pub harms_another_metric: bool,
    /// A guardrail has not cleared the treatment yet.
    pub awaits_guardrail: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    Harmful,
    Blocked,
    Early,
    Unmeasured,
    Worse,
    Inconclusive,
    /// Better, and worse in another metric. It never ships without a person's choice.
    Mixed,
    /// Better, but a guardrail has not cleared it.
    Uncleared,
    /// The only outcome that may ship.
    Better,
}

#[must_use]
pub fn rule(facts: &Facts) -> Outcome {
    match facts.primary {
        _ if facts.breaches_guardrail => Outcome::Harmful,
        _ if facts.is_blocked => Outcome::Blocked,
        _ if facts.is_early => Outcome::Early,
        None => Outcome::Unmeasured,
        Some(..0) => Outcome::Worse,
        Some(0) => Outcome::Inconclusive,
        _ if facts.harms_another_metric => Outcome::Mixed,
        _ if facts.awaits_guardrail => Outcome::Uncleared,
        _ => Outcome::Better,
    }
}
