//! Completes the definition of a new bandit.

use std::sync::Arc;

use featureops_proto::v1;
use featureops_proto::v1::experiment::Policy;

use crate::Automation;

/// Gives a new bandit the current default algorithm and, for a warm start, priors from past experiments.
pub async fn prepare(
    automation: &Arc<Automation>,
    environment: &str,
    experiment: &mut v1::Experiment,
) {
    if !matches!(experiment.policy(), Policy::Unspecified | Policy::Thompson) {
        return;
    }
    let mut settings = experiment.bandit.take().unwrap_or_default();
    if settings.warm_start
        && let Some(prior) =
            Box::pin(crate::memory::prior(automation, environment, experiment)).await
    {
        for arm in experiment.arms.iter().skip(1) {
            if settings
                .priors
                .iter()
                .all(|given| given.variant != arm.variant)
            {
                let lift = prior.mean;
                let standard_deviation = prior.standard_deviation;
                settings.priors.push(v1::BanditPrior {
                    variant: arm.variant.clone(),
                    lift,
                    standard_deviation,
                });
            }
        }
    }

    experiment.bandit = Some(settings);
}
