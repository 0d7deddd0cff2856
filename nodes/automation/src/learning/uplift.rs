//! The uplift learner: trains queued runs on the users whom an experiment's result counts.
//!
//! As for the other models, a run is claimed and finished by compare-and-set on its record.

use std::sync::Arc;

use featureops_actors::learner::{Failure, Fit, Subject};
use featureops_analysis::balance::{changed_column_text, unequal_spread};
use featureops_core::refusal::Hinted as _;
use featureops_core::{Core, offload, refusal, store};
use featureops_decision::analysis::balance::equal_shares;
use featureops_decision::sample_ratio;
use featureops_learning::Kind;
use featureops_proto::v1::training_run::State as RunState;
use featureops_proto::v1::{
    Experiment, MetricInput, TrainingRun, Uplift, UpliftOptions, UpliftReport, metric,
};
use featureops_proto::{ErrorCode, timestamp};
use featureops_state::store::{Stored, put_record};
use featureops_state::{MAX_DIMENSIONS, State};
use featureops_text::internal::effects::OPEN_WINDOWS;
use featureops_uplift::{Column, Data, Error, Options};
use parking_lot::Mutex;
use tonic::Status;

use super::training::{MAX_ATTEMPTS, TASK};
use super::{advice, models};
use crate::history::History;
use crate::insights::result_users::{ResultUsers, are_in_history};

type Trained = Result<UpliftReport, Error>;

/// A request's options, resolved against its experiment.
pub struct Plan {
    pub experiment: Experiment,
    metric: MetricInput,
    arm: usize,
    was_reallocated: bool,
    /// The users come from the history, and not from the ledger's sample.
    from_history: bool,
}

impl Plan {
    pub fn new(
        state: &State,
        environment: &str,
        id: &str,
        options: &UpliftOptions,
    ) -> Result<Self, Status> {
        let view = state
            .experiment_view(environment, id)
            .ok_or_else(|| refusal::not_found("name", id))?;
        let named = [options.features.clone(), options.groups.clone()].concat();
        let is_in_history = are_in_history(state, &view, &named);
        let experiment = view.experiment;
        let lacks_sample = experiment.dimensions.is_empty()
            || state.sampled_units(environment, id).next().is_none();

        // The users of a loaded experiment are only in the history.
        let awaits_users = experiment.external.is_none()
            && !experiment.dimensions.is_empty()
            && view.arms.iter().all(|arm| arm.units == 0);
        let from_history = is_in_history && !awaits_users;
        if lacks_sample && !from_history {
            let refuse = |message: &str| refusal::coded(ErrorCode::WrongState, message);
            return Err(match (experiment.dimensions.is_empty(), experiment.end_time) {
            (true, _) => refuse(
                "the experiment declares no dimensions to learn from; name segment attributes when you create an \
                 experiment, or turn the event history on before the start",
            ).hint("create it with --dimension"),
            (false, None) => refuse("no users are sampled yet; send exposures with the declared dimensions"),
            (false, Some(_)) => refuse("the ended experiment no longer has a sample")
                .hint("run 'featureops uplift FILE' on exported events"),
        });
        }

        for (field, names) in [
            ("options.groups", &options.groups),
            ("options.features", &options.features),
        ] {
            if from_history && names.len() <= MAX_DIMENSIONS {
                continue;
            }
            if let Some(unknown) = names
                .iter()
                .find(|name| !experiment.dimensions.contains(name))
            {
                let message = format!(
                    "is not a declared dimension; choose from {}",
                    experiment.dimensions.join(", ")
                );

                return Err(refusal::invalid(field, unknown, message));
            }

            if names.len() > experiment.dimensions.len() {
                return Err(refusal::invalid(field, "", "names a dimension twice"));
            }
        }

        if !options.cost.is_finite() {
            return Err(refusal::invalid(
                "options.cost",
                options.cost,
                "must be a finite number",
            ));
        }

        let arm = experiment
            .arms
            .iter()
            .skip(1)
            .position(|arm| options.variant.is_empty() || arm.variant == options.variant);

        let arm = 1 + arm.ok_or_else(|| {
            refusal::invalid(
                "options.variant",
                &options.variant,
                "is not a variant of the experiment",
            )
        })?;

        if options.variant == featureops_proto::PERSONALIZED_ARM
            && experiment
                .bandit
                .as_ref()
                .is_some_and(featureops_proto::v1::BanditSettings::is_contextual)
        {
            let message =
                "is served by a model, so no rule can target it; choose a variant of the flag";
            return Err(refusal::invalid(
                "options.variant",
                &options.variant,
                message,
            ));
        }

        let key = if options.metric.is_empty() {
            &experiment.primary_metric
        } else {
            &options.metric
        };

        let metric = view
            .metrics
            .into_iter()
            .find(|input| input.metric == *key && input.kind() != metric::Kind::Ratio);

        let metric = metric.ok_or_else(|| {
            refusal::invalid(
                "options.metric",
                key,
                "must be a proportion, mean or count that the experiment measures",
            )
        })?;

        let result_inputs = view
            .inputs
            .optimizer
            .as_ref()
            .and_then(|optimizer| optimizer.result.as_ref());
        let has_several_splits = result_inputs.is_some_and(|inputs| inputs.runs.len() > 1);

        Ok(Self {
            experiment,
            metric,
            arm,
            from_history,
            was_reallocated: has_several_splits
                || view.inputs.allocation_version > 1
                || view.inputs.generation > 1,
        })
    }
}

/// Names the features that differ between the variants, because a variant has probably changed them.
///
/// They are left out, unless `are_chosen` says that a person named them, or no others are left.
pub fn screen_features(data: &mut Data, options: &Options, are_chosen: bool) -> Vec<String> {
    let threshold = sample_ratio::ALPHA / data.features.len().max(1) as f64;
    let p_values: Vec<Option<f64>> = data
        .features
        .iter()
        .map(|column| unequal_spread(column.users_by_variant(data), threshold))
        .collect();

    let leaves_out = !are_chosen && p_values.contains(&None);
    let consequence = if leaves_out {
        "so it is left out"
    } else {
        "so only the average effect can be trusted"
    };
    let note = |(column, p_value): (&Column, &Option<f64>)| {
        let variants = [options.treatment.as_str(), options.control.as_str()];
        let finding = changed_column_text(variants, &column.name, (*p_value)?);
        Some(format!("{finding}, {consequence}."))
    };
    let notes = data
        .features
        .iter()
        .zip(&p_values)
        .filter_map(note)
        .collect();

    if leaves_out {
        let mut stays = p_values.iter().map(Option::is_none);
        data.features.retain(|_| stays.next() == Some(true));
    }

    notes
}

impl Plan {
    /// It blocks.
    fn users(
        &self,
        (core, history): (&Core, &History),
        state: &State,
        record: &Stored<Uplift>,
        named: &[String],
    ) -> Result<ResultUsers, Status> {
        let refuse = |message: String| refusal::coded(ErrorCode::WrongState, message);
        let (view, result) = state
            .experiment_view(&record.environment, &record.id)
            .zip(advice::result_of(state, &record.environment, &record.id))
            .ok_or_else(|| refuse("the experiment has no result yet".to_owned()))?;

        let key = &self.metric.metric;
        let users = if self.from_history {
            let subject = (&self.experiment, &result);
            ResultUsers::in_history(history, (state, core.unit_key()?), subject, key, named)
        } else {
            ResultUsers::in_ledger(state, &view, &result, &self.metric)
        };

        match users.map_err(refuse)? {
            users if users.is_ratio => Err(refuse(format!(
                "{key} is a ratio, which has no value for each user; choose a proportion, mean or count")).hint("name it with --metric")),
            users => Ok(users),
        }
    }
}

/// Copies the inputs, because the low-priority training thread must not hold the state.
fn prepare(
    core: &Core,
    history: &History,
    state: &State,
    record: &Stored<Uplift>,
) -> Result<Fit<Trained>, Status> {
    let asked = record.value.options.clone().unwrap_or_default();
    let plan = Plan::new(state, &record.environment, &record.id, &asked)?;
    let named = [asked.features.clone(), asked.groups.clone()].concat();
    let ResultUsers {
        dimensions,
        mut users,
        is_early,
        ..
    } = plan.users((core, history), state, record, &named)?;
    let Plan {
        experiment,
        metric,
        arm,
        was_reallocated,
        ..
    } = plan;

    let unknown = named.iter().find(|name| !dimensions.contains(name));
    if dimensions.is_empty() || unknown.is_some() {
        let cause = unknown
            .map(|name| format!("'{name}' is not a declared dimension, and "))
            .unwrap_or_default();
        let message = format!(
            "{cause}the history has these user attributes to learn from: {}. An admin can make it keep more",
            if dimensions.is_empty() {
                "none".to_owned()
            } else {
                dimensions.join(", ")
            }
        );
        return Err(refusal::coded(ErrorCode::WrongState, message)
            .hint("keep more with 'featureops history set --keep'"));
    }

    users.retain(|user| [0, arm].contains(&usize::from(user.arm)));
    let sampled = users.len();
    if was_reallocated {
        let cohorts: Vec<_> = users
            .iter()
            .map(|user| (user.cohort, user.arm != 0, user.hash))
            .collect();

        let mut stays = equal_shares(&cohorts).into_iter();
        users.retain(|_| stays.next() == Some(true));
    }

    let left_out = sampled - users.len();
    let columns = |names: &[String]| -> Vec<Column> {
        let named = dimensions
            .iter()
            .enumerate()
            .filter(|(_, name)| names.contains(name));

        let values = |at: usize| {
            users
                .iter()
                .map(move |user| user.values.get(at).map_or("", |value| &**value))
        };

        named
            .map(|(at, name)| Column::categorical(name, values(at)))
            .collect()
    };

    let mut data = Data {
        features: columns(if asked.features.is_empty() {
            &dimensions
        } else {
            &asked.features
        }),
        groups: columns(&asked.groups),
        treated: users.iter().map(|user| user.arm != 0).collect(),
        outcomes: users.iter().map(|user| user.outcome).collect(),
    };

    let variant = |at: usize| {
        experiment
            .arms
            .get(at)
            .map(|arm| arm.variant.clone())
            .unwrap_or_default()
    };

    let options = Options {
        outcome: metric.metric,
        treatment: variant(arm),
        control: variant(0),
        lower_is_better: metric.lower_is_better,
        cost: asked.cost,
        seed: experiment.seed,
    };

    let mut notes = screen_features(&mut data, &options, !asked.features.is_empty());
    notes.extend(is_early.then(|| OPEN_WINDOWS.to_owned()));

    Ok(Box::new(move |cancelled| {
        let mut report = featureops_uplift::fit(&data, &options, &|_| cancelled())?.report;
        report.notes.extend(notes.iter().cloned());
        if left_out > 0 {
            report.notes.push(format!(
                "The weights changed during the experiment, so {left_out} of {sampled} users were left out to give every cohort the same split."
            ));
        }

        Ok(report)
    }))
}

pub(super) struct Trainer {
    core: Arc<Core>,
    history: Arc<History>,
    /// The revision of the records at which no run was waiting.
    idle_at: Mutex<(usize, u64)>,
}

impl Trainer {
    pub fn new(core: Arc<Core>, history: Arc<History>) -> Self {
        Self {
            core,
            history,
            idle_at: Mutex::default(),
        }
    }

    /// The run that has waited longest, if this node trains.
    fn waiting(&self) -> Option<Stored<Uplift>> {
        let replica = &self.core.replica;
        let revision = replica.read(State::stored_revision::<Uplift>);
        if *self.idle_at.lock() == revision
            || models::learner_node(replica, Kind::Impact)? != replica.health().node
        {
            return None;
        }
        let is_waiting =
            |record: &Stored<Uplift>| record.value.run.as_ref().is_some_and(models::is_unfinished);
        let found = replica.read(|state| state.all_stored().find(is_waiting));
        if found.is_none() {
            *self.idle_at.lock() = revision;
        }
        found
    }

    async fn save(&self, record: &Stored<Uplift>) -> Option<String> {
        let command = put_record(&record.environment, &record.id, &record.value, &record.etag);
        match store::propose(&self.core.replica, TASK, command).await {
            Ok(done) => Some(done.etag),
            Err(status) => {
                tracing::info!(
                    experiment = record.id,
                    error = status.message(),
                    "uplift run not recorded"
                );
                None
            }
        }
    }

    async fn end(&self, mut record: Stored<Uplift>, state: RunState, message: String) {
        let run = record.value.run.get_or_insert_default();
        run.end_time = Some(timestamp(self.core.replica.read(State::log_time_ms)));
        run.state = state.into();
        run.message = message;
        self.save(&record).await;
    }
}

impl Subject for Trainer {
    type Claim = Stored<Uplift>;
    type Output = Trained;

    async fn claim(&self) -> Option<(Stored<Uplift>, Fit<Trained>)> {
        let mut record = self.waiting()?;
        let attempts = record.value.run.as_ref()?.attempts;
        if attempts >= MAX_ATTEMPTS {
            self.end(
                record,
                RunState::Failed,
                format!("training was interrupted {attempts} times; see the nodes' logs"),
            )
            .await;

            return None;
        }

        record.value.run = Some(TrainingRun {
            state: RunState::Running.into(),
            node: self.core.replica.health().node,
            attempts: attempts + 1,
            start_time: Some(timestamp(self.core.replica.read(State::log_time_ms))),
            ..TrainingRun::default()
        });

        record.etag = self.save(&record).await?;
        let claimed = record.clone();
        let history = Arc::clone(&self.history);
        match offload(&self.core, move |core| {
            prepare(core, &history, &core.replica.copy(), &claimed)
        })
        .await
        {
            Ok(fit) => Some((record, fit)),
            Err(status) => {
                self.end(record, RunState::Failed, status.message().to_owned())
                    .await;
                None
            }
        }
    }

    async fn finish(&self, mut record: Stored<Uplift>, result: Result<Trained, Failure>) {
        let (state, message) = match result {
            Ok(Ok(report)) => (
                RunState::Promoted,
                record.value.report.insert(report).summary.clone(),
            ),
            Ok(Err(Error::NotEnoughData(message))) => (RunState::Skipped, message),
            Ok(Err(error)) => (RunState::Failed, error.to_string()),
            Err(failure) => (RunState::Failed, failure.to_string()),
        };
        self.end(record, state, message).await;
    }
}
