//! Turns any policy's shares into a bounded, replayable decision.

use featureops_proto::v1;
use featureops_proto::v1::bandit_settings::Algorithm;

use super::evidence::{Evidence, Hold, Policy};
use super::{balanced, bandit, contextual, greedy, sampling, search};
use crate::weights::moved;

/// Every reallocation starts a cohort, so smaller ones are not made.
const MOVE_MIN_BASIS_POINTS: u32 = 100;

/// The implementation of an algorithm.
#[must_use]
pub fn policy(algorithm: Algorithm) -> &'static dyn Policy {
    match algorithm {
        Algorithm::Unspecified => &sampling::Thompson,
        Algorithm::Balanced => &balanced::Balanced,
        Algorithm::TopTwo => &sampling::TopTwo,
        Algorithm::Ucb1 => &greedy::Ucb::Hoeffding,
        Algorithm::KlUcb => &greedy::Ucb::KullbackLeibler,
        Algorithm::EpsilonGreedy => &greedy::EpsilonGreedy,
        Algorithm::Linucb => &contextual::Contextual("linucb/1"),
        Algorithm::Tree => &contextual::Contextual("tree/1"),
        Algorithm::GaussianProcess => &search::Search,
    }
}

impl Evidence<'_> {
    /// The experiment's policy.
    #[must_use]
    pub fn policy(&self) -> &'static dyn Policy {
        policy(self.settings.algorithm())
    }

    fn must_wait(&self) -> bool {
        self.inputs.strata.is_empty() || bandit::must_wait(self.inputs)
    }

    /// Whether [`Self::decide`] would ask for a fit.
    pub(crate) fn fits_now(&self) -> bool {
        !self.must_wait() && self.policy().needs_fit(self)
    }

    /// The reallocation to make now, if any. `fit` is called if the policy needs a new model.
    ///
    /// # Errors
    /// Why the current allocation stays.
    pub fn decide(
        &self,
        fit: impl FnOnce() -> v1::PolicyState,
    ) -> Result<Option<v1::Decision>, Hold> {
        if self.must_wait() {
            return Ok(None);
        }
        let fitted = self.policy().needs_fit(self).then(fit);
        let next = Evidence {
            state: fitted.as_ref().unwrap_or(self.state),
            fitted: fitted.is_some(),
            ..*self
        };

        let proposal = if next.fitted && !next.state.fit_error.is_empty() {
            self.unchanged(format!("keep the allocation: {}", next.state.fit_error))
        } else {
            self.policy().propose(&next)?
        };

        let weights = bandit::bounded(self.inputs, self.assessment, &proposal.shares)?;
        let steady = self.beliefs().is_ok_and(|beliefs| beliefs.cautious);
        let smallest = if steady {
            bandit::MOVE_MIN_BASIS_POINTS
        } else {
            MOVE_MIN_BASIS_POINTS
        };

        if !next.fitted && moved(&self.inputs.weights, &weights) < smallest {
            return Ok(None);
        }
        Ok(Some(self.record(
            self.policy().name(),
            proposal,
            weights,
            next.state.clone(),
        )?))
    }
}
