//! Completes the definition of a new bandit.

use std::sync::Arc;

use featureops_core::refusal;
use featureops_core::refusal::Hinted as _;
use featureops_proto::internal::levels;
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::{self};
use tonic::Status;

use crate::Automation;

/// Gives a new bandit the current default algorithm and, for a warm start, priors from past experiments.
pub async fn prepare(
    automation: &Arc<Automation>,
    environment: &str,
    experiment: &mut v1::Experiment,
) -> Result<(), Status> {
    if automation.replica.read(|state| state.feature_level()) < levels::BANDIT_POLICIES {
        let message = "this policy needs feature level 4; upgrade the cluster first";
        return experiment.bandit.as_ref().map_or(Ok(()), |_| {
            Err(refusal::invalid("experiment.bandit", "", message).hint(refusal::UPGRADE_HINT))
        });
    }

    if !matches!(experiment.policy(), Policy::Unspecified | Policy::Thompson) {
        return Ok(());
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
    Ok(())
}
