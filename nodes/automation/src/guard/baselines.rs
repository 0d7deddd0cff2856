//! The history of guarded metrics over all traffic, and the learner that trains an LSTM on each.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use featureops_actors::learner::{Failure, Fit, Subject};
use featureops_core::{Core, store};
use featureops_detection::Error;
use featureops_guard::ALL_TRAFFIC;
use featureops_guard::checks::seasonal::{HISTORY_PERIODS, season};
use featureops_guard::data::periods::HORIZON;
use featureops_guard::report::names;
use featureops_lstm::{MIN_POINTS, Model, Trained};
use featureops_proto::v1::{GuardBaseline, GuardModel, GuardRule};
use featureops_state::State;
use featureops_state::guards::HISTORY;
use featureops_state::store::{Resource as _, put_record};
use tonic::Status;

use super::TASK;
use super::read::Window;
use crate::learning::{models, record_id};

/// Periods that are computed from the stored events. Older ones come from the history.
pub const RECENT_PERIODS: i64 = 4 * HORIZON;
/// A value enters the history after this many periods, when late events are unlikely.
const SETTLED_PERIODS: i64 = 10;
const FORECAST_PERIODS: usize = 120;
const RETRAIN_PERIODS: i64 = 720;

/// Flags with the same guardrail share its history and model.
pub fn series_id(rule: &GuardRule, period_ms: i64) -> String {
    record_id(&format!("{} {}", rule.source, names::rule(rule)), period_ms)
}

fn history(state: &State, environment: &str, id: &str) -> BTreeMap<i64, f64> {
    let period_ms = state.telemetry_period_ms();
    let points = state.aggregates(
        &HISTORY,
        &[environment, id],
        state.log_time_ms() - HISTORY_PERIODS * period_ms,
    );
    points
        .iter()
        .filter_map(|point| Some((point.start_ms / period_ms, *point.values.first()?)))
        .collect()
}

/// A guardrail's series, and the settled values that the history lacks. `None` if its data has stopped.
pub fn load(
    window: &Window<'_>,
    rule: &GuardRule,
    change_ms: i64,
) -> Option<(GuardBaseline, BTreeMap<i64, f64>)> {
    let id = series_id(rule, window.period_ms);
    let mut all = window
        .core
        .replica
        .read(|state| history(state, window.environment, &id));

    // A new guardrail starts from the telemetry that was received before it.
    let first = if all.is_empty() {
        window.first - HISTORY_PERIODS + RECENT_PERIODS
    } else {
        window.first
    };

    let measured = Window { first, ..*window }.measure(ALL_TRAFFIC, rule);
    let recent = measured.overall();
    recent
        .last_key_value()
        .filter(|(last, _)| window.complete() - **last < 5)?;
    let settled = recent
        .range(..window.complete() - SETTLED_PERIODS)
        .filter(|(period, _)| !all.contains_key(*period));
    let unsaved = settled.map(|(period, value)| (*period, *value)).collect();
    all.extend(recent);
    let (periods, values) = all.into_iter().unzip();
    let ambiguous = measured.is_ambiguous(change_ms / window.period_ms);
    let mut baseline = GuardBaseline {
        rule: Some(rule.clone()),
        periods,
        values,
        ambiguous,
        ..GuardBaseline::default()
    };

    if let Some((digest, forecasts)) = forecasts(window, &id, &baseline.values) {
        baseline.model_digest = digest;
        baseline.forecasts = forecasts;
    }

    Some((baseline, unsaved))
}

fn forecasts(window: &Window<'_>, id: &str, values: &[f64]) -> Option<(String, Vec<f64>)> {
    let (bytes, digest) = window.core.replica.read(|state| {
        let digest = state
            .stored::<GuardModel>(window.environment, id)?
            .value
            .digest;
        Some((state.blob(&digest)?.to_vec(), digest))
    })?;
    let model = Model::from_bytes(&bytes).ok()?;
    let forecasts = (values.len().checked_sub(FORECAST_PERIODS)?..values.len())
        .map(|end| model.predict(values.get(..end)?));
    Some((digest, forecasts.collect::<Option<_>>()?))
}

/// Trains one series at a time. A run is claimed and finished by compare-and-set on the model's record.
pub struct Trainer {
    core: Arc<Core>,
    /// Monotonic time of the next search for a series.
    due_ms: AtomicU64,
}

pub struct Claim {
    environment: String,
    id: String,
    etag: String,
}

impl Trainer {
    pub fn new(core: &Arc<Core>) -> Self {
        Self {
            core: Arc::clone(core),
            due_ms: AtomicU64::new(0),
        }
    }

    async fn save(&self, claim: &Claim, model: &GuardModel) -> Result<String, Status> {
        let command = put_record(&claim.environment, &claim.id, model, &claim.etag);
        Ok(store::propose(&self.core.replica, TASK, command)
            .await?
            .etag)
    }
}

/// A series with enough history and no recent model, with its present record.
fn due(state: &State, environment: String, id: String) -> Option<(Claim, GuardModel, Vec<f64>)> {
    let (model, etag) = match state.stored::<GuardModel>(&environment, &id) {
        Some(old)
            if state.log_time_ms() - old.update_ms
                < RETRAIN_PERIODS * state.telemetry_period_ms() =>
        {
            return None;
        }
        Some(old) => (old.value, old.etag),
        None if state.stored_count::<GuardModel>() >= GuardModel::MAX_RECORDS => return None,
        None => (
            GuardModel::default(),
            featureops_state::store::ABSENT.to_owned(),
        ),
    };

    let values: Vec<f64> = history(state, &environment, &id).into_values().collect();
    (values.len() >= MIN_POINTS).then_some((
        Claim {
            environment,
            id,
            etag,
        },
        model,
        values,
    ))
}

impl Subject for Trainer {
    type Claim = Claim;
    type Output = Result<Trained, Error>;

    async fn claim(&self) -> Option<(Claim, Fit<Self::Output>)> {
        let replica = &self.core.replica;
        let now_ms = self.core.clock.monotonic_ms();
        if now_ms < self.due_ms.load(Relaxed) {
            return None;
        }
        self.due_ms.store(now_ms + 10_000, Relaxed);
        models::learner_node(replica, featureops_learning::Kind::Impact)
            .filter(|node| *node == replica.health().node)?;
        let period_ms = replica.read(State::telemetry_period_ms);
        let series: std::collections::BTreeSet<_> = replica.read(|state| {
            let points = state.aggregates(
                &HISTORY,
                &[],
                state.log_time_ms() - 2 * SETTLED_PERIODS * period_ms,
            );

            points
                .iter()
                .filter_map(|point| {
                    Some((point.labels.first()?.clone(), point.labels.last()?.clone()))
                })
                .collect()
        });

        let (mut claim, model, values) = series
            .into_iter()
            .find_map(|(environment, id)| replica.read(|state| due(state, environment, id)))?;
        claim.etag = self.save(&claim, &model).await.ok()?;
        let fit: Fit<Self::Output> =
            Box::new(move |_| featureops_lstm::train(&values, season(period_ms), 1));
        Some((claim, fit))
    }

    async fn finish(&self, claim: Claim, result: Result<Self::Output, Failure>) {
        let mut model = GuardModel::default();
        match result {
            Ok(Ok(Trained { bytes, backtest })) => {
                model.lstm_error = backtest.lstm_error;
                model.baseline_error = backtest.baseline_error;
                if backtest.wins {
                    match store::upload(&self.core.replica, TASK, &bytes).await {
                        Ok(digest) => model.digest = digest,
                        Err(status) => model.failure = status.message().to_owned(),
                    }
                }
            }
            Ok(Err(error)) => model.failure = error.to_string(),
            Err(failure) => model.failure = failure.to_string(),
        }

        if let Err(status) = self.save(&claim, &model).await {
            tracing::info!(
                error = status.message(),
                "a guardrail's model was not recorded"
            );
        }
    }
}
