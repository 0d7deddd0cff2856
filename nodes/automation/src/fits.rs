//! Fits the models of contextual bandits and parameter searches in a learner, so that a slow fit cannot delay a guardrail.
//!
//! The optimizer asks for a fit and goes on checking guardrails. The learner wakes it when the result is ready.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};

use featureops_actors::Owners;
use featureops_actors::learner::{self, Failure, Fit, Subject};
use featureops_actors::mind::{Mind, Minds};
use featureops_actors::supervisor::{FlagKey, Handle};
use featureops_bandits::{Example, live};
use featureops_core::replication::replica::Replica;
use featureops_decision::inputs::configuration;
use featureops_decision::owner::{Config, Owner};
use featureops_decision::policies::evidence::{Trainer, fitted_state};
use featureops_proto::v1::{DecisionInputs, PolicyState};
use featureops_proto::{Collection, Name};
use featureops_state::{ContextLog, LoggedUser};
use parking_lot::Mutex;

use crate::learning::training::Pool;

/// A result that waited longer, for example through a cool-down, is fitted again.
const MAX_RESULT_AGE_MS: i64 = 300_000;

type Fitted = Result<PolicyState, String>;

pub(crate) fn flag_of(replica: &Replica, experiment: u32) -> Option<FlagKey> {
    let experiment = replica.read(|state| state.experiment_by_number(experiment))?;
    let name = Name::parse(&experiment.name, Collection::Experiments).ok()?;
    Some((name.environment.to_owned(), experiment.flag))
}

/// Makes optimizers whose models are fitted on this node's copy of the state.
#[derive(Clone)]
pub(crate) struct TrainingOwners {
    pub replica: Replica,
    pub owners: Weak<Owners>,
    pub pool: Arc<Pool>,
}

impl Minds for TrainingOwners {
    fn mind(&self, experiment: u32) -> Box<dyn Mind> {
        let fits = Fits {
            node: self.clone(),
            experiment,
            slot: Arc::default(),
        };
        let trainer = BackgroundTrainer {
            fits,
            learner: OnceLock::new(),
        };
        Box::new(Owner::new(Config::default()).with_trainer(Arc::new(trainer)))
    }
}

/// The one fit that an experiment can have under way.
#[derive(Default)]
enum Slot {
    #[default]
    Empty,
    /// Stays until the learner has finished, so that a restarted learner takes it up again.
    Requested(Arc<DecisionInputs>),
    Done(Arc<DecisionInputs>, Box<PolicyState>),
}

impl Slot {
    /// Takes the result if it still applies to `inputs`, and otherwise requests one.
    fn poll(&mut self, inputs: &DecisionInputs) -> Option<PolicyState> {
        let basis = |inputs: &DecisionInputs| {
            (
                inputs.generation,
                configuration(inputs).map(|(_, state)| state.version),
            )
        };
        match std::mem::take(self) {
            Self::Done(used, state)
                if basis(&used) == basis(inputs)
                    && inputs.log_time_ms - used.log_time_ms <= MAX_RESULT_AGE_MS =>
            {
                return Some(*state);
            }
            Self::Requested(requested) => *self = Self::Requested(requested),
            Self::Empty | Self::Done(..) => *self = Self::Requested(Arc::new(inputs.clone())),
        }
        None
    }
}

#[derive(Clone)]
struct Fits {
    node: TrainingOwners,
    experiment: u32,
    slot: Arc<Mutex<Slot>>,
}

impl Fits {
    /// Reads the training data now, because the low-priority training thread must never hold the state's lock.
    fn prepare(&self, inputs: Arc<DecisionInputs>) -> Fit<Fitted> {
        let (log, seed) = self.node.replica.read(|state| {
            (
                state.context_log(self.experiment),
                state
                    .experiment_by_number(self.experiment)
                    .map_or(0, |experiment| experiment.seed),
            )
        });

        let example = |LoggedUser {
                           values,
                           served,
                           propensity,
                           reward,
                           cohort,
                       }| {
            (
                cohort,
                Example {
                    values,
                    action: served,
                    propensity,
                    reward,
                    baseline: 0.0,
                },
            )
        };

        Box::new(move |_| {
            live::fit(
                &inputs,
                log.iter()
                    .flat_map(ContextLog::users)
                    .map(example)
                    .collect(),
                seed,
            )
        })
    }
}

impl Subject for Fits {
    type Claim = Arc<DecisionInputs>;
    type Output = Fitted;

    async fn claim(&self) -> Option<(Self::Claim, Fit<Fitted>)> {
        let inputs = match &*self.slot.lock() {
            Slot::Requested(inputs) => Arc::clone(inputs),
            Slot::Empty | Slot::Done(..) => return None,
        };
        Some((Arc::clone(&inputs), self.prepare(inputs)))
    }

    async fn finish(&self, inputs: Self::Claim, result: Result<Fitted, Failure>) {
        let state = fitted_state(
            &inputs,
            result.unwrap_or_else(|failure| Err(failure.to_string())),
        );
        *self.slot.lock() = Slot::Done(inputs, Box::new(state));
        if let Some(owners) = self.node.owners.upgrade() {
            owners.frozen(self.experiment);
        }
    }
}

struct BackgroundTrainer {
    fits: Fits,
    /// Started by the first request, since most experiments never fit a model.
    learner: OnceLock<Option<Handle>>,
}

impl fmt::Debug for BackgroundTrainer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "trainer of experiment {}", self.fits.experiment)
    }
}

impl Trainer for BackgroundTrainer {
    fn fit(&self, inputs: &DecisionInputs) -> Fitted {
        self.fits.prepare(Arc::new(inputs.clone()))(&|| false)
    }

    fn poll(&self, inputs: &DecisionInputs) -> Option<PolicyState> {
        self.learner.get_or_init(|| {
            let TrainingOwners {
                replica,
                owners,
                pool,
            } = self.fits.node.clone();
            let task = learner::task("bandit learner", self.fits.clone(), pool);
            Some(
                owners
                    .upgrade()?
                    .supervisor()
                    .spawn(task.of_flag(flag_of(&replica, self.fits.experiment)?)),
            )
        });
        self.fits.slot.lock().poll(inputs)
    }
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::{BanditSettings, OptimizerInputs};

    use super::*;

    fn inputs(generation: u32, version: u32, log_time_ms: i64) -> DecisionInputs {
        let policy_state = Some(PolicyState {
            version,
            ..PolicyState::default()
        });
        let optimizer = OptimizerInputs {
            bandit: Some(BanditSettings::default()),
            policy_state,
            ..Default::default()
        };
        DecisionInputs {
            generation,
            log_time_ms,
            optimizer: Some(optimizer),
            ..DecisionInputs::default()
        }
    }

    #[test]
    fn a_result_is_used_once_and_only_for_the_state_it_was_fitted_on() {
        let done = || Slot::Done(Arc::new(inputs(1, 4, 0)), Box::default());
        let mut slot = done();
        assert!(slot.poll(&inputs(1, 4, 2_000)).is_some());
        assert!(slot.poll(&inputs(1, 4, 2_000)).is_none());
        for later in [
            inputs(2, 4, 0),
            inputs(1, 5, 0),
            inputs(1, 4, MAX_RESULT_AGE_MS + 1),
        ] {
            let mut slot = done();
            assert!(slot.poll(&later).is_none());
            assert!(matches!(&slot, Slot::Requested(requested) if **requested == later));
        }
    }
}
