//! Connects bandit policies to the node: new definitions, exposures and the owners' trainers.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use featureops_actors::mind::{Mind, Minds};
use featureops_bandits::{Example, live};
use featureops_decision::owner::{Config, Owner};
use featureops_decision::policy::engine::Trainer;
use featureops_proto::v1::{self, experiment::Policy};
use featureops_state::{ContextLog, LoggedUser, MAX_DIMENSION_BYTES};
use prost_types::{Value, value::Kind};
use tonic::Status;

use crate::host::Host;
use crate::refusal;
use crate::replication::replica::Replica;

const FEATURE_LEVEL: u32 = 4;

/// Gives a new bandit the current default algorithm and, for a warm start, priors from past experiments.
pub async fn prepare(
    host: &Arc<Host>,
    environment: &str,
    experiment: &mut v1::Experiment,
) -> Result<(), Status> {
    if host.replica.read(|state| state.feature_level()) < FEATURE_LEVEL {
        let message = "this policy needs feature level 4; see: featureops upgrade plan";
        return experiment
            .bandit
            .as_ref()
            .map_or(Ok(()), |_| Err(refusal::invalid("experiment.bandit", "", message)));
    }
    if !matches!(experiment.policy(), Policy::Unspecified | Policy::Thompson) {
        return Ok(());
    }
    let mut settings = experiment.bandit.take().unwrap_or_default();
    if settings.warm_start
        && let Some(prior) = Box::pin(crate::memory::prior(host, environment, experiment)).await
    {
        for arm in experiment.arms.iter().skip(1) {
            if settings.priors.iter().all(|given| given.variant != arm.variant) {
                let (lift, standard_deviation) = (prior.mean, prior.standard_deviation);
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

/// What an exposure logs for a contextual bandit. Anything but a boolean, a finite number or a short string is missing.
pub fn context_exposure<'v>(
    attributes: &[String],
    served: u32,
    look: impl Fn(&str) -> Option<&'v Value>,
) -> v1::ContextExposure {
    let usable = |value: &&Value| match &value.kind {
        Some(Kind::BoolValue(_)) => true,
        Some(Kind::NumberValue(number)) => number.is_finite(),
        Some(Kind::StringValue(text)) => text.len() <= MAX_DIMENSION_BYTES,
        _ => false,
    };
    let values = attributes
        .iter()
        .map(|name| look(name).filter(usable).cloned().unwrap_or_else(|| Kind::NullValue(0).into()));
    v1::ContextExposure { served, values: values.collect() }
}

/// Makes owners that train on this node's copy of the state.
pub struct TrainingOwners(pub Replica);

impl Minds for TrainingOwners {
    fn mind(&self, experiment: u32) -> Box<dyn Mind> {
        let trainer = ReplicaTrainer { replica: self.0.clone(), experiment };
        Box::new(Owner::new(Config::default()).with_trainer(Arc::new(trainer)))
    }
}

struct ReplicaTrainer {
    replica: Replica,
    experiment: u32,
}

impl fmt::Debug for ReplicaTrainer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "trainer of experiment {}", self.experiment)
    }
}

impl Trainer for ReplicaTrainer {
    fn fit(&self, inputs: &v1::DecisionInputs) -> Result<v1::PolicyState, String> {
        let (log, seed) = self.replica.read(|state| {
            (
                state.context_log(self.experiment),
                state.experiment_by_number(self.experiment).map_or(0, |own| own.seed),
            )
        });
        let example = |LoggedUser { values, served, propensity, reward, cohort }| {
            (cohort, Example { values, action: served, propensity, reward, baseline: 0.0 })
        };
        let logged = log.iter().flat_map(ContextLog::users).map(example).collect();
        // A panic in a numeric library must not take the owner, and with it the guardrails, down.
        std::panic::catch_unwind(AssertUnwindSafe(|| live::fit(inputs, logged, seed)))
            .unwrap_or_else(|_| Err("the trainer crashed; see the node's log".to_owned()))
    }
}
