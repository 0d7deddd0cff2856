//! What a holdout's query compares: whom, and over which period.

use featureops_core::refusal;
use featureops_decision::confidence::planned_for_pair;
use featureops_decision::sample_ratio::{self, Shares};
use featureops_history::plan::Subject;
use featureops_history::query::note;
use featureops_proto::internal::words::FindingId;
use featureops_proto::v1::query_experiment_request::Since;
use featureops_proto::v1::{Experiment, QueryExperimentRequest, QueryResult};
use featureops_proto::{Collection, Name, id_of, timestamp, unix_ms};
use featureops_state::State;
use featureops_text::span::moment_text;
use tonic::Status;

use super::{Question, coverage, unavailable};

/// A holdout takes users out of some experiments and accounts out of others, and one query can compare only one kind of unit.
/// Keeps the experiments of the kind that `chosen` has, else those of users, else those of the first attribute.
/// Returns that attribute, and the keys of the other experiments.
fn keep_one_kind(
    state: &State,
    experiments: &mut Vec<Experiment>,
    chosen: Option<&str>,
) -> (String, Vec<String>) {
    let attribute_of = |experiment: &Experiment| state.holdout_attribute(experiment.number);
    let key_of =
        |experiment: &Experiment| id_of(&experiment.name, Collection::Experiments).to_owned();
    let named = experiments
        .iter()
        .find(|experiment| Some(key_of(experiment).as_str()) == chosen);
    let attribute = named
        .map(attribute_of)
        .or_else(|| experiments.iter().map(attribute_of).min())
        .unwrap_or_default();

    let others = experiments.extract_if(.., |experiment| attribute_of(experiment) != attribute);
    (
        attribute.to_owned(),
        others.map(|experiment| key_of(&experiment)).collect(),
    )
}

/// After a ship, a holdout measures all that was shipped. Phase 1 also counts the time before.
fn of_holdout(
    state: &State,
    name: Name<'_>,
    request: &QueryExperimentRequest,
) -> Result<Subject, Status> {
    let holdout = state.holdout(name.environment, name.id);
    let holdout = holdout.ok_or_else(|| {
        refusal::not_found(
            "name",
            &Name::format(name.environment, Collection::Holdouts, name.id),
        )
    })?;

    let mut experiments = state.experiments(name.environment, "", usize::MAX);

    // Nobody was held out of what ended before the holdout applied, and an experiment that ran then has earlier users.
    let since_ms = holdout.everywhere_time.as_ref().map_or(0, unix_ms);
    let held_from_start = |experiment: &Experiment| {
        let is_later = experiment
            .start_time
            .is_some_and(|time| unix_ms(&time) >= since_ms);
        experiment.holdouts.iter().any(|id| id == name.id) || (holdout.everywhere && is_later)
    };

    let held_at_end = |experiment: &Experiment| {
        holdout.everywhere
            && experiment
                .end_time
                .is_none_or(|time| unix_ms(&time) > since_ms)
    };

    let limit_in = |experiment: &Experiment| state.holdout_limit(name.id, experiment.number);
    experiments.retain(|experiment| {
        experiment.start_time.is_some()
            && (held_from_start(experiment) || held_at_end(experiment))
            && limit_in(experiment) != Some(0)
    });
    let is_shipped =
        |experiment: &Experiment| !experiment.shipped_variant.is_empty() && request.phase != 1;
    let has_run = !experiments.is_empty();
    if experiments.iter().any(is_shipped) {
        experiments.retain(is_shipped);
    } else {
        // Until a ship, an experiment that divides accounts has no rows for the single users that a holdout takes out of it.
        // One that a raise has spared serves its variants to the new members.
        experiments.retain(|experiment| {
            experiment.unit_attribute == state.holdout_attribute(experiment.number)
                && held_from_start(experiment)
                && limit_in(experiment).is_none()
        });
    }

    let chosen = match &request.since {
        Some(Since::SinceShip(key)) => Some(key.as_str()),
        _ => None,
    };
    let mut subject = Subject::default();
    (subject.unit_attribute, subject.other_experiments) =
        keep_one_kind(state, &mut experiments, chosen);
    subject.linking_events = coverage::linking_events(state, name.environment);
    let ships = experiments
        .iter()
        .filter(|experiment| is_shipped(experiment));
    let ship = |experiment: &Experiment| {
        Some((
            id_of(&experiment.name, Collection::Experiments).to_owned(),
            unix_ms(experiment.end_time.as_ref()?),
        ))
    };

    subject.ships_ms = ships.filter_map(ship).collect();
    if let Some(shipped_ms) = subject.ships_ms.values().copied().min() {
        // Being held out has already changed the users' past.
        subject.shipped_ms = shipped_ms;
        subject.has_earlier_phase = true;
    }

    let cause = if has_run {
        format!(
            "the experiments of the holdout '{}' divide accounts, or began before it or its raise, so it is measured only from their ship on; ask after that, without naming a phase",
            name.id
        )
    } else {
        format!("no experiment has run with the holdout '{}' yet", name.id)
    };

    let start_ms = experiments
        .iter()
        .filter_map(|experiment| experiment.start_time.as_ref().map(unix_ms))
        .min();

    let start_ms = start_ms.ok_or_else(|| unavailable(cause))?;
    subject.experiments = experiments
        .iter()
        .map(|experiment| id_of(&experiment.name, Collection::Experiments).to_owned())
        .collect();

    subject.environment = name.environment.to_owned();
    subject.now_ms = state.log_time_ms();
    subject.holdout = name.id.to_owned();
    subject.variants = vec!["held-out".to_owned(), "others".to_owned()];
    subject.span.opened_ms = start_ms;
    subject.planned_users = planned_for_pair(0, 2);
    Ok(subject)
}

pub(super) fn subject(
    state: &State,
    name: Name<'_>,
    request: &QueryExperimentRequest,
) -> Result<Subject, Status> {
    let mut subject = of_holdout(state, name, request)?;
    subject.since_ms = match &request.since {
        None => 0,
        Some(Since::SinceTime(time)) => unix_ms(time),
        Some(Since::LastSeconds(seconds)) => subject
            .now_ms
            .saturating_sub(seconds.saturating_mul(1_000))
            .max(1),
        Some(Since::SinceShip(key)) => {
            let shipped = state
                .experiment(name.environment, key)
                .filter(|experiment| !experiment.shipped_variant.is_empty());
            let end_time = shipped.and_then(|experiment| experiment.end_time);
            unix_ms(&end_time.ok_or_else(|| {
                refusal::invalid(
                    "since",
                    key,
                    "is neither a time nor an experiment that shipped",
                )
            })?)
        }
    };

    if subject.since_ms > subject.now_ms {
        return Err(refusal::invalid(
            "since",
            timestamp(subject.since_ms),
            "is in the future",
        ));
    }

    Ok(subject)
}

impl Question {
    /// Says which period a holdout's figures are of.
    pub(super) fn note_holdout_period(&self, result: &mut QueryResult) {
        let subject = &self.plan.subject;
        if subject.holdout.is_empty() {
            return;
        }
        let moment = |ms: i64| moment_text(Some(&timestamp(ms)));
        if subject.shipped_ms != 0 {
            let text = format!(
                "this measures what was shipped: users count from when they met a shipped flag, the first of which shipped at {}",
                moment(subject.shipped_ms)
            );

            result.notes.push(note("since_ship", text));
        }

        let text = match subject.since_ms {
            _ if self.request.complete_windows => {
                "events count within each metric's window after a user's first meeting".to_owned()
            }
            0 => "events count until now, beyond each metric's window".to_owned(),
            since_ms => format!("only events from {} until now count", moment(since_ms)),
        };

        result.notes.push(note("period", text));
        let loaded = self
            .plan
            .metrics
            .iter()
            .filter_map(|metric| Some((&metric.key, moment(metric.loaded_ms?))));

        result.notes.extend(loaded.map(|(metric, time)| {
            note(
                "loaded",
                format!(
                    "the events of {metric} are loaded up to {time}, so later users are left out"
                ),
            )
        }));
    }

    /// Says if a holdout's figures are of accounts, and which experiments have another kind of unit.
    pub(super) fn note_holdout_unit(&self, result: &mut QueryResult) {
        let subject = &self.plan.subject;
        if !subject.holdout.is_empty() && !subject.unit_attribute.is_empty() {
            let text = format!(
                "the holdout takes whole units of {0}, so the figures are per {0}",
                subject.unit_attribute
            );
            result.notes.push(note("holdout_unit", text));
        }

        if !subject.other_experiments.is_empty() {
            let text = format!(
                "this leaves out the experiments that randomize another kind of unit: {:.500}",
                subject.other_experiments.join(", ")
            );
            result.notes.push(note("other_units", text));
        }
    }

    pub(super) fn check_holdout_share(&self, result: &mut QueryResult) {
        let subject = &self.plan.subject;
        let Some(holdout) = self.state.holdout(&subject.environment, &subject.holdout) else {
            return;
        };
        let first = self.plan.metrics.first().map(|metric| &metric.key);
        let users = |variant: &String| {
            result
                .rows
                .iter()
                .filter(|row| row.variant == *variant && Some(&row.metric) == first)
                .map(|row| u64::from(row.users))
                .sum()
        };

        let units: Vec<u64> = subject.variants.iter().map(users).collect();
        let share = f64::from(holdout.basis_points) / 1e4;
        if sample_ratio::p_value(&[Shares {
            units: &units,
            expected: &[share, 1.0 - share],
        }])
        .is_some_and(|p_value| p_value < sample_ratio::ALPHA)
        {
            let text = "the held-out users are not the holdout's share of all, so the comparison may be biased. They are recorded only when a \
                        node or a featureops SDK evaluates the flag, and only since the holdout applies";
            result
                .notes
                .push(note(FindingId::SampleRatio.as_str(), text));
        }
    }
}
