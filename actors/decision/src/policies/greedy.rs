//! Policies that pick the arm with the highest index: epsilon-greedy, UCB1 and KL-UCB.

use featureops_proto::v1;

use super::evidence::{Evidence, Hold, Policy, Proposal};
use super::sampling::{EXPLORATION, steady_posteriors};
use crate::best::largest;
use crate::inputs::{direction, is_excluded, users};
use crate::moments::metric_of;

const EPSILON: f64 = 0.1;
/// UCB picks one arm per user, but an allocation serves many. It is run ahead for this many steps at the current means.
const STEPS: u32 = 50;
/// Those steps together stand for this share of the users so far.
const LOOKAHEAD: f64 = 0.05;

pub(super) struct EpsilonGreedy;

impl Policy for EpsilonGreedy {
    fn name(&self) -> &'static str {
        "epsilon-greedy/1"
    }

    fn propose(&self, evidence: &Evidence<'_>) -> Result<Proposal, Hold> {
        let posteriors = steady_posteriors(evidence)?;
        let sign = direction(evidence.inputs);
        let means = posteriors.iter().enumerate().map(|(arm, posterior)| {
            if is_excluded(evidence.inputs, arm) {
                f64::MIN
            } else {
                sign * posterior.mean()
            }
        });
        let best = largest(means);
        let shares: Vec<f64> = (0..posteriors.len())
            .map(|arm| f64::from(arm == best))
            .collect();
        Ok(evidence.explore(&shares, EPSILON, "serve the arm with the best estimate"))
    }
}

/// Upper confidence bounds. For metrics other than proportions both use the Gaussian bound.
pub(super) enum Ucb {
    /// UCB1 (Auer et al. 2002).
    Hoeffding,
    /// KL-UCB (Garivier and Cappé 2011).
    KullbackLeibler,
}

impl Policy for Ucb {
    fn name(&self) -> &'static str {
        match self {
            Self::Hoeffding => "ucb1/1",
            Self::KullbackLeibler => "kl-ucb/1",
        }
    }

    fn propose(&self, evidence: &Evidence<'_>) -> Result<Proposal, Hold> {
        let inputs = evidence.inputs;
        let posteriors = steady_posteriors(evidence)?;
        let proportion =
            metric_of(inputs, v1::Role::Primary)?.kind() == v1::metric::Kind::Proportion;
        let counts: Vec<f64> = (0..posteriors.len())
            .map(|arm| users(inputs, arm).max(1) as f64)
            .collect();
        let total: f64 = counts.iter().sum();
        let sign = direction(inputs);
        let step = (LOOKAHEAD * total / f64::from(STEPS)).max(1.0);
        let index = |arm: usize, added: f64| {
            let (Some(posterior), Some(count)) = (posteriors.get(arm), counts.get(arm)) else {
                return f64::MIN;
            };
            if is_excluded(inputs, arm) {
                return f64::MIN;
            }
            let mean = sign * posterior.mean();
            let budget = libm::log(total) / (count + added);
            match self {
                _ if !proportion => mean + posterior.sd() * libm::sqrt(2.0 * budget * count),
                Self::Hoeffding => mean + libm::sqrt(2.0 * budget),
                Self::KullbackLeibler => {
                    kl_bound(if sign < 0.0 { 1.0 + mean } else { mean }, budget)
                }
            }
        };

        let mut arms: Vec<(f64, f64)> = (0..counts.len())
            .map(|arm| (index(arm, 0.0), 0.0))
            .collect();
        for _ in 0..STEPS {
            let best = largest(arms.iter().map(|(bound, _)| *bound));
            if let Some((bound, added)) = arms.get_mut(best) {
                *added += step;
                *bound = index(best, *added);
            }
        }

        let shares: Vec<f64> = arms.iter().map(|(_, added)| *added).collect();
        Ok(evidence.explore(&shares, EXPLORATION, "upper confidence bounds changed"))
    }
}

/// The largest q with KL(Bernoulli(p), Bernoulli(q)) within the budget.
fn kl_bound(p: f64, budget: f64) -> f64 {
    let p = p.clamp(1e-12, 1.0 - 1e-12);
    let mut low = p;
    let mut high = 1.0;
    for _ in 0..30 {
        let q = 0.5 * (low + high);
        let divergence = p * libm::log(p / q) + (1.0 - p) * libm::log((1.0 - p) / (1.0 - q));
        (low, high) = if divergence <= budget {
            (q, high)
        } else {
            (low, q)
        };
    }
    low
}

#[cfg(test)]
mod tests {
    use super::kl_bound;

    #[test]
    fn the_kl_bound_matches_its_closed_forms() {
        assert!((kl_bound(0.0, 0.1) + libm::expm1(-0.1)).abs() < 1e-8);
        assert!((kl_bound(0.5, 0.1) - 0.5 - 0.5 * libm::sqrt(-libm::expm1(-0.2))).abs() < 1e-8);
    }
}
