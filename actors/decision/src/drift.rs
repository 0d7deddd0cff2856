//! How far signs of drift may move traffic.
//!
//! Drift is tested at every look and at several points in time, so weak signs of it appear by chance in most experiments.
//! They then rest on the few recent users of arms that have little traffic. Acting on them fully would take a proven leader's
//! traffic for hours. Instead they give the challenger some more users, which soon shows whether they were right.

use featureops_proto::v1;

use crate::best::largest;
use crate::cells::Cell;
use crate::weights::WHOLE;

/// Changes of the best arm with a smaller z are ignored.
pub(crate) const LEAST_Z: f64 = 1.5;
/// From this weight of recent cohorts on, a decision says that it follows them.
pub(crate) const NOTABLE_DRIFT: f64 = 0.05;
/// The z at which a change is as likely as none, and the same once the challenger has displaced the leader.
const EVEN_Z: f64 = 2.8;
const ADOPTED_EVEN_Z: f64 = 1.0;
/// A leader with fewer basis points has been displaced.
const DISPLACED_WEIGHT: u32 = 2_000;
/// The part of its probability of being best that the leader keeps until recent cohorts alone refute it.
const LEADER_KEEPS: f64 = 0.7;
/// Recent users that the leader and the challenger each need for that.
const REFUTING_USERS: f64 = 150.0;
/// The leader's probability of being best in those cohorts that refutes it, after a change in the gap between the arms.
const REFUTED_AFTER_REVERSAL: f64 = 0.05;
/// The leader's probability of being best that refutes it after a decline in its own rate. Every night is such a decline, so it takes stronger evidence.
const REFUTED_AFTER_DECLINE: f64 = 0.001;

/// Each arm's probability of being best over all cohorts and over the recent ones, and those cohorts.
pub(crate) struct Views<'a> {
    pub all: &'a [f64],
    pub recent: &'a [f64],
    pub cohorts: &'a [Vec<Cell>],
}

impl Views<'_> {
    /// The weight of the recent view after the gap between two arms has changed by `z` standard errors.
    pub fn weight_after_reversal(&self, z: f64, inputs: &v1::DecisionInputs) -> f64 {
        let [leader, challenger] = self.leaders();
        let weight = |arm: usize| inputs.weights.get(arm).copied().unwrap_or(0);
        let is_capped = leader != 0 && inputs.arms.get(leader).is_some_and(|arm| !arm.established);
        let displaced = if is_capped {
            DISPLACED_WEIGHT.min(inputs.new_arm_cap_basis_points / 2)
        } else {
            DISPLACED_WEIGHT
        };
        let is_adopted = weight(challenger) > WHOLE / 2 && weight(leader) < displaced;
        let probability = |even: f64| 1.0 / (1.0 + libm::exp((even * even - z * z) / 2.0));
        if is_adopted {
            return probability(ADOPTED_EVEN_Z);
        }
        probability(EVEN_Z).min(self.most_weight(REFUTED_AFTER_REVERSAL))
    }

    /// The most weight that the recent view may get after an arm's rate has declined.
    pub fn most_weight_after_decline(&self) -> f64 {
        self.most_weight(REFUTED_AFTER_DECLINE)
    }

    pub fn mixed(&self, weight: f64) -> Vec<f64> {
        self.all
            .iter()
            .zip(self.recent)
            .map(|(all, recent)| all + weight * (recent - all))
            .collect()
    }

    fn leaders(&self) -> [usize; 2] {
        [self.all, self.recent].map(|p_best| largest(p_best.iter().copied()))
    }

    fn most_weight(&self, refuted: f64) -> f64 {
        let [leader, challenger] = self.leaders();
        let (Some(before), Some(now)) = (self.all.get(leader), self.recent.get(leader)) else {
            return 1.0;
        };
        let users = |arm: usize| {
            self.cohorts
                .iter()
                .filter_map(|cells| cells.get(arm))
                .map(|cell| cell.units)
                .sum::<f64>()
        };
        let is_refuted = *now < refuted && users(leader).min(users(challenger)) >= REFUTING_USERS;
        let least = LEADER_KEEPS * before;
        if is_refuted || *now >= least {
            1.0
        } else {
            (before - least) / (before - now)
        }
    }
}
