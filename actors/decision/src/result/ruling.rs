//! Why a treatment of a live experiment has its reading and verdict.

use featureops_proto::v1::ResultNote;
use featureops_proto::v1::arm_decision::Verdict;
use featureops_proto::v1::experiment_result::Reading;

use crate::harms::Harm;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Ruling<'a> {
    /// A guardrail stops it now.
    Harmful(&'a Harm),
    Tripped,
    Retired,
    Blocked(&'a ResultNote),
    Early,
    /// Too few users, or none differs from another.
    Unmeasured,
    Worse,
    /// Worse overall, but a bandit has seen it lead since its users changed.
    Recovering,
    Inconclusive,
    Mixed,
    /// Better, but a guardrail has moved whose direction nobody chose.
    NeedsDirection,
    /// Better, and under suspicion by a guardrail.
    Suspected(&'a Harm),
    /// Better, and a search has more values to try.
    Searching,
    /// Better, but a person or a guardrail has excluded it.
    Excluded,
    /// Better, but another treatment may be better still.
    Contested,
    Ship,
}

impl Ruling<'_> {
    pub fn reading(self, has_estimate: bool) -> Reading {
        match self {
            Self::Harmful(_) | Self::Tripped | Self::Retired | Self::Worse | Self::Recovering => {
                Reading::Worse
            }
            Self::Blocked(_) => Reading::Blocked,
            Self::Early => Reading::Early,
            Self::Unmeasured if !has_estimate => Reading::Early,
            Self::Unmeasured | Self::Inconclusive => Reading::Inconclusive,
            Self::Mixed | Self::NeedsDirection => Reading::Mixed,
            Self::Suspected(_)
            | Self::Searching
            | Self::Excluded
            | Self::Contested
            | Self::Ship => Reading::Better,
        }
    }

    pub fn verdict(self) -> Verdict {
        match self {
            Self::Harmful(_) | Self::Tripped | Self::Retired | Self::Worse => Verdict::Kill,
            Self::Blocked(_) => Verdict::Blocked,
            Self::Ship => Verdict::Ship,
            _ => Verdict::KeepRunning,
        }
    }
}
