//! What the learner actors do: collect examples, claim a training run, and record its result.
//!
//! A run is claimed and finished by compare-and-set on the model's record. A learner that was replaced, or overtaken by
//! a rollback, therefore cannot publish its model.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

use featureops_actors::learner::{self, Failure, Fit, Subject};
use featureops_actors::ports::{Compute, Work, Worked};
use featureops_actors::supervisor::Task;
use featureops_core::usage::day_of;
use featureops_core::{Core, offload, store};
use featureops_learning::stale::ranking::{Comparison, Ranking};
use featureops_learning::{
    Algorithm, BASE_RATE, Error, Kind, MIN_EXAMPLES, Model, Scores, Training, impact, stale,
};
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::timestamp;
use featureops_proto::v1::training_run::State as RunState;
use featureops_proto::v1::{self, TrainingRun};
use featureops_state::State;
use featureops_state::store::{CLUSTER, put_record};
use tonic::Status;

use super::{examples, millis, models};

pub(super) const TASK: &str = "learner";
const MAX_VERSIONS: usize = 10;
pub(super) const MAX_ATTEMPTS: u32 = 3;
/// How often examples are collected, and the least time between scheduled runs.
const INTERVAL_MS: i64 = 300_000;
/// When a learner starts, it searches this far back in the flags' history for training examples that have not been
/// stored yet.
const LOOKBACK_MS: i64 = 7 * DAY_MS;

type Trained = Result<Training, Error>;

struct Finished {
    trained: Trained,
    review_orders: Option<v1::ReviewOrders>,
}

impl From<Trained> for Finished {
    fn from(trained: Trained) -> Self {
        Self {
            trained,
            review_orders: None,
        }
    }
}

/// The low-priority threads for training.
pub(crate) struct Pool(pub Arc<dyn featureops_cluster::environment::Compute>);

impl Pool {
    pub(crate) fn of(core: &Core) -> Arc<Self> {
        Arc::new(Self(Arc::clone(&core.compute)))
    }
}

impl Compute for Pool {
    fn run(&self, work: Work) -> Worked {
        self.0.train(work)
    }
}

/// Creates one learner task for each model. A learner idles unless its model is placed on this node.
pub fn tasks(core: &Arc<Core>, history: &Arc<crate::history::History>) -> [Task; 3] {
    let classifier = |name: &'static str, kind: Kind| {
        // Wait a little before the first collection, so that it does not compete with the node's start.
        let due_ms = AtomicI64::new(core.clock.monotonic_ms() as i64 + 60_000);
        let trainer = Trainer {
            core: Arc::clone(core),
            kind,
            due_ms,
            collected_ms: AtomicI64::new(0),
        };

        learner::task(name, trainer, Pool::of(core))
    };

    [
        learner::task(
            "uplift learner",
            super::uplift::Trainer::new(Arc::clone(core), Arc::clone(history)),
            Pool::of(core),
        ),
        classifier("stale-flag learner", Kind::Stale),
        classifier("impact learner", Kind::Impact),
    ]
}

struct Trainer {
    core: Arc<Core>,
    kind: Kind,
    /// When examples are next collected, on the monotonic clock.
    due_ms: AtomicI64,
    /// The log time up to which examples have been collected.
    collected_ms: AtomicI64,
}

/// A token that shows that this learner started a run. It is needed to record the run's result.
struct Claim {
    record: v1::Model,
    /// The version tag of the model's record when the run began. The result is not saved if the record has changed
    /// since.
    etag: String,
    /// The version that served when the run began.
    champion: u32,
}

/// Whether a scheduled training run is due. One runs daily, and sooner when there are new examples.
fn is_scheduled(record: &v1::Model, examples: u64, now_ms: i64) -> bool {
    let needed_examples = if record.name.ends_with(Kind::Stale.as_str()) {
        featureops_learning::MIN_CLEANUP_EXAMPLES
    } else {
        MIN_EXAMPLES
    };

    let is_outdated = |run: &TrainingRun| {
        let has_new_examples = run.available_examples != examples;
        let pause_ms = if has_new_examples {
            INTERVAL_MS
        } else {
            DAY_MS
        };
        now_ms - millis(run.start_time) >= pause_ms
    };

    !record.schedule_paused
        && examples >= needed_examples as u64
        && record.last_run.as_ref().is_none_or(is_outdated)
}

impl Trainer {
    fn now_ms(&self) -> i64 {
        self.core.replica.read(State::log_time_ms)
    }

    async fn save(&self, record: &v1::Model, etag: &str) -> Result<String, Status> {
        let command = put_record(CLUSTER, self.kind.as_str(), record, etag);
        Ok(store::propose(&self.core.replica, TASK, command)
            .await?
            .etag)
    }

    /// Stores the examples that have arisen since the last collection.
    async fn collect(&self) -> Result<(), Status> {
        let kind = self.kind;
        let now_ms = self.now_ms();
        let since_ms = self.collected_ms.load(Relaxed).max(now_ms - LOOKBACK_MS);
        let commands = examples::collect(&self.core, kind, since_ms).await?;
        let is_complete = commands.len() < examples::MAX_COLLECTED;
        for command in commands {
            store::propose(&self.core.replica, TASK, command).await?;
        }
        if is_complete {
            self.collected_ms.store(now_ms, Relaxed);
        }
        Ok(())
    }

    /// Marks a run as started, if this node trains the model and a run is due. Returns the claim and the work to do.
    async fn try_claim(&self) -> Result<Option<(Claim, Fit<Finished>)>, Status> {
        let replica = &self.core.replica;
        let kind = self.kind;
        let node = replica.health().node;
        if models::learner_node(replica, kind) != Some(node) {
            return Ok(None);
        }

        let (mut record, etag) = replica.read(|state| models::record(state, kind));
        let unfinished = record.last_run.clone().filter(models::is_unfinished);
        let monotonic_ms = self.core.clock.monotonic_ms() as i64;
        if unfinished.is_none() && monotonic_ms < self.due_ms.load(Relaxed) {
            return Ok(None);
        }
        self.due_ms.store(monotonic_ms + INTERVAL_MS, Relaxed);
        if let Err(status) = self.collect().await {
            tracing::info!(
                model = kind.as_str(),
                error = status.message(),
                "examples will be collected again"
            );
        }

        let available_examples = replica.read(|state| models::available_examples(state, kind));
        if unfinished.is_none() && !is_scheduled(&record, available_examples, self.now_ms()) {
            return Ok(None);
        }
        let attempts = unfinished.map_or(0, |run| run.attempts);
        record.last_run = Some(TrainingRun {
            state: RunState::Running.into(),
            node,
            attempts: MAX_ATTEMPTS.min(attempts + 1),
            start_time: Some(timestamp(self.now_ms())),
            available_examples,
            ..TrainingRun::default()
        });

        if attempts >= MAX_ATTEMPTS {
            let error = Error::Training(format!(
                "it was interrupted {attempts} times; see the nodes' logs"
            ));
            return self
                .try_finish(
                    Claim {
                        record,
                        etag,
                        champion: 0,
                    },
                    Ok(Err(error).into()),
                )
                .await
                .map(|()| None);
        }

        let etag = self.save(&record, &etag).await?;

        // Inputs are read here because the low-priority training thread must never hold the state's lock.
        let (champion, fit) = offload(&self.core, move |core| Ok(prepare(core, kind))).await?;
        Ok(Some((
            Claim {
                record,
                etag,
                champion,
            },
            fit,
        )))
    }

    /// Records how a run ended. If a challenger won, it becomes the serving version.
    async fn try_finish(
        &self,
        claim: Claim,
        result: Result<Finished, Failure>,
    ) -> Result<(), Status> {
        let Claim {
            mut record,
            etag,
            champion,
        } = claim;

        let mut run = record.last_run.take().unwrap_or_default();
        run.end_time = Some(timestamp(self.now_ms()));
        run.review_orders = result
            .as_ref()
            .ok()
            .and_then(|finished| finished.review_orders);

        let (state, message) = match result.map(|finished| checked(self.kind, finished.trained?)) {
            Err(failure) => (RunState::Failed, failure.to_string()),
            Ok(Err(error @ (Error::NotEnoughData { .. } | Error::OneClass { .. }))) => {
                (RunState::Skipped, error.to_string())
            }
            Ok(Err(error)) => (RunState::Failed, error.to_string()),
            Ok(Ok(training)) => {
                run.held_out_examples = training.held_out as u64;
                run.scores = vec![scores("serving", &training.champion)];
                run.scores.extend(
                    training
                        .challengers
                        .iter()
                        .map(|(name, of)| scores(challenger_name(*name), of)),
                );

                if let Some(model) = &training.promoted {
                    record.serving_version =
                        record.versions.last().map_or(1, |last| last.version + 1);
                    record.versions.push(v1::ModelVersion {
                        version: record.serving_version,
                        digest: store::upload(&self.core.replica, TASK, &model.to_bytes()).await?,
                        algorithm: model.method().to_owned(),
                        examples: model.examples() as u64,
                        create_time: run.end_time,
                        replaced_version: champion,
                    });

                    if record.versions.len() > MAX_VERSIONS {
                        let oldest = record
                            .versions
                            .iter()
                            .position(|kept| kept.version != champion);

                        record.versions.remove(oldest.unwrap_or(0));
                    }
                }

                (
                    if training.promoted.is_some() {
                        RunState::Promoted
                    } else {
                        RunState::Kept
                    },
                    training.reason,
                )
            }
        };

        record.last_run = Some(TrainingRun {
            state: state.into(),
            message: message.clone(),
            ..run
        });

        self.save(&record, &etag).await?;
        tracing::info!(
            model = self.kind.as_str(),
            result = state.as_str_name(),
            detail = message,
            "training finished"
        );

        Ok(())
    }
}

impl Subject for Trainer {
    type Claim = Claim;
    type Output = Finished;

    async fn claim(&self) -> Option<(Claim, Fit<Finished>)> {
        let claimed = self.try_claim().await;
        claimed
            .inspect_err(|status| {
                tracing::debug!(error = status.message(), "training run not claimed")
            })
            .ok()?
    }

    async fn finish(&self, claim: Claim, result: Result<Finished, Failure>) {
        if let Err(status) = self.try_finish(claim, result).await {
            tracing::info!(
                model = self.kind.as_str(),
                error = status.message(),
                "training result not recorded"
            );
        }
    }
}

/// Returns the number of the serving version, and the training work that may replace it.
fn prepare(core: &Core, kind: Kind) -> (u32, Fit<Finished>) {
    let state = core.replica.copy();
    let models::Serving { model, version, .. } = models::serving(&state, kind);
    let fit: Fit<Finished> = match kind {
        Kind::Stale => {
            let decisions = examples::decisions(&state);
            let lifetimes = examples::lifetimes(&core.replica);
            let report = examples::report(&core.replica);
            let today = day_of(state.log_time_ms());
            Box::new(move |cancel| {
                let rest = stale::train_for(&report, &model, &decisions, &lifetimes, today, cancel);
                match Ranking::fit(&decisions, today, cancel) {
                    Ok(Some(ranking)) => Finished {
                        review_orders: Some(review_orders(ranking.comparison)),
                        trained: ranking.add_to(rest, &model),
                    },
                    Ok(None) => rest.into(),
                    Err(error) => Err(error).into(),
                }
            })
        }
        Kind::Impact => {
            let rollouts = examples::rollouts(&state);
            Box::new(move |cancel| impact::train(&model, &rollouts, cancel).into())
        }
    };

    (version, fit)
}

fn review_orders(comparison: Comparison) -> v1::ReviewOrders {
    v1::ReviewOrders {
        decisions: comparison.decisions as u32,
        first: comparison.first as u32,
        kept_by_plain_rule: comparison.kept_by_plain_order as u32,
        kept_by_model: comparison.kept_by_model as u32,
    }
}

/// Checks a training result before it is saved. The run fails if other nodes could not load its new model, or if a
/// score is not a finite number.
fn checked(kind: Kind, training: Training) -> Trained {
    if let Some(model) = &training.promoted {
        Model::from_bytes(kind, &model.to_bytes())?;
    }
    if training
        .challengers
        .iter()
        .map(|(_, scores)| scores)
        .chain([&training.champion])
        .any(|scores| !scores.log_loss.is_finite())
    {
        return Err(Error::Training(
            "a held-out score is not a finite number".to_owned(),
        ));
    }
    Ok(training)
}

fn challenger_name(algorithm: Algorithm) -> &'static str {
    match algorithm {
        Algorithm::Prior => BASE_RATE,
        fitted => fitted.as_str(),
    }
}

fn scores(model: &str, scores: &Scores) -> v1::ModelScores {
    let Scores {
        log_loss,
        brier_skill,
        auc,
        calibration_error,
        ..
    } = *scores;
    v1::ModelScores {
        model: model.to_owned(),
        log_loss,
        brier_skill,
        auc,
        calibration_error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn training_is_scheduled_daily_or_for_new_examples_unless_paused() {
        assert!(
            !is_scheduled(&v1::Model::default(), 39, 0)
                && is_scheduled(&v1::Model::default(), 40, 0)
        );

        let last_run = Some(TrainingRun {
            available_examples: 50,
            ..TrainingRun::default()
        });

        let record = v1::Model {
            last_run,
            ..v1::Model::default()
        };

        let cases = [(50, INTERVAL_MS), (51, 1), (51, INTERVAL_MS), (50, DAY_MS)];
        assert_eq!(
            cases.map(|(examples, now)| is_scheduled(&record, examples, now)),
            [false, false, true, true]
        );

        assert!(!is_scheduled(
            &v1::Model {
                schedule_paused: true,
                ..record
            },
            51,
            DAY_MS
        ));
    }

    #[test]
    fn a_result_with_nan_or_the_wrong_model_is_rejected() {
        let rollouts = featureops_learning::generate::rollouts(1, 200, 20_000);
        let mut training =
            impact::train(&Model::prior(Kind::Impact), &rollouts, &|| false).unwrap();
        training.promoted = Some(Model::prior(Kind::Impact));
        assert!(checked(Kind::Impact, training.clone()).is_ok());
        assert!(checked(Kind::Stale, training.clone()).is_err());
        training.challengers[0].1.log_loss = f64::NAN;
        assert!(checked(Kind::Impact, training).is_err());
    }
}
