//! What an experiment's result needs from the replicated state: its source, its tuning, its runs of equal weights, and the sums
//! that were last read from the history.

use featureops_proto::log::{ExperimentRecord, Refusal};
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::metric::{Aggregation, Direction, Kind, LateRule};
use featureops_proto::v1::result_metric::{Form, Role};
use featureops_proto::v1::{
    self, HistorySums, Metric, ResultInputs, ResultMetric, WeightRun, principal,
};

use crate::State;
use crate::apply::{not_permitted, wrong_state};
use crate::events::metrics::{MAX_LATE_SECONDS, late_limit_ms, window_minutes};
use crate::experiments::allocation::weights_of;
use crate::experiments::optimizer::{
    follow_up_end_ms, follow_up_limit_seconds, has_phases, schedule,
};
use crate::ledger::MAX_MINUTE;
use crate::replay::levels;
use crate::store::{Change, Resource};

/// The feature level from which the history judges experiments.
pub(crate) const LEVEL: u32 = levels::HISTORY_RESULTS;
const MAX_WEIGHT_RUNS: usize = 48;
/// Intervals are tuned once so many users have completed their window.
const TUNING_USERS: u64 = 20;
const TUNED_USERS_MIN: u64 = 200;
const DEFAULT_LIMIT_BASIS_POINTS: u32 = 500;

/// A phase whose result the history computes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JudgedPhase {
    pub environment: String,
    pub experiment: String,
    pub number: u32,
    /// From 1.
    pub generation: u32,
    /// It is the experiment's current or last phase.
    pub is_last: bool,
    pub is_confirming: bool,
    pub start_ms: i64,
    /// When and where in the log it ended. 0 while it runs.
    pub closed_ms: i64,
    pub closed_position: u64,
    /// Until when late events can change its result. `None` while it runs.
    pub open_until_ms: Option<i64>,
    /// For the phase that shipped a variant: until when its guardrails are followed.
    pub followed_until_ms: Option<i64>,
}

impl JudgedPhase {
    /// The id of its [`HistorySums`].
    #[must_use]
    pub fn id(&self) -> String {
        record_id(self.number, self.generation)
    }
}

fn record_id(number: u32, generation: u32) -> String {
    format!("{number}-{generation}")
}

fn number_of(id: &str) -> Option<u32> {
    id.split_once('-')?.0.parse().ok()
}

/// Decisions are compared with their inputs by equality, which NaN would break.
fn is_finite(sums: &HistorySums) -> bool {
    let metrics = || sums.metrics.iter().chain(&sums.after_stop);
    let cells = metrics()
        .flat_map(|metric_sums| &metric_sums.groups)
        .flat_map(|group| &group.cells);
    let numbers = cells.flat_map(|cell| {
        cell.sums
            .iter()
            .chain(&cell.products)
            .chain(&cell.by_age)
            .chain([&cell.extreme])
    });

    let segments = sums.segments.iter().flat_map(|segment| {
        [
            &segment.share,
            &segment.difference,
            &segment.others_difference,
            &segment.p_value,
        ]
    });

    numbers
        .chain(segments)
        .chain(metrics().flat_map(|metric_sums| &metric_sums.cap))
        .all(|number| number.is_finite())
}

impl Resource for HistorySums {
    const COLLECTION: &'static str = "results";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 1_000_000;
    const MAX_BYTES: usize = 768 << 10;
    const ESSENTIAL: bool = true;

    fn validate(change: &Change<'_, Self>) -> Result<(), Refusal> {
        let is_by_cluster = change.principal.kind() == principal::Kind::System;
        let new = match change.new {
            Some(new) if is_by_cluster => new,
            _ => {
                return not_permitted("name", change.id, "results are written only by the cluster");
            }
        };

        let problem = match change.old {
            _ if number_of(change.id)
                .is_none_or(|number| !change.state.experiments.contains_key(&number)) =>
            {
                "belongs to no experiment"
            }
            _ if !is_finite(new) => "has a number that is not finite",
            _ if new.restore_gap_end_ms != 0
                && change.state.feature_level() < levels::RESTORED_RESULTS =>
            {
                "names a restore, which needs a higher feature level"
            }
            Some(old) if !old.gap.is_empty() => "has switched to the ledger",
            Some(old) if new.position < old.position => "has newer sums",
            Some(old) if old.is_final && !(new.is_final && new.metrics == old.metrics) => {
                "is final"
            }
            _ => return Ok(()),
        };

        wrong_state("name", change.id, problem)
    }

    fn after_write(state: &mut State, _environment: &str, id: &str) {
        if let Some(ledger) = number_of(id).and_then(|number| state.ledgers.get_mut(&number)) {
            ledger.dirty = true;
        }
        number_of(id)
            .into_iter()
            .for_each(|number| state.take_last_look(number));
    }
}

fn form_of(metric: &Metric) -> Form {
    match (metric.kind(), metric.aggregation()) {
        (_, Aggregation::Quantile) => Form::Quantile,
        (Kind::Ratio, _) | (_, Aggregation::EventMean) => Form::Ratio,
        (Kind::Proportion, _) => Form::Proportion,
        _ => Form::Mean,
    }
}

/// What merging two runs confounds, as for the ledger's strata. Runs that differ in a zero weight come last.
fn merging_cost(first: &WeightRun, second: &WeightRun, later_users: u64) -> (bool, u128) {
    let pairs = || {
        first
            .weights_basis_points
            .iter()
            .zip(&second.weights_basis_points)
    };
    let distance: u128 = pairs()
        .map(|(a, b)| u128::from(a.abs_diff(*b)).pow(2))
        .sum();
    let n = u128::from(second.earlier_users.saturating_sub(first.earlier_users));
    let m = u128::from(later_users.saturating_sub(second.earlier_users));
    (
        n * m > 0 && pairs().any(|(a, b)| (*a == 0) != (*b == 0)),
        (distance * n * m).checked_div(n + m).unwrap_or(0),
    )
}

fn merge_most_alike(runs: &mut Vec<WeightRun>) {
    let costs = runs
        .windows(3)
        .enumerate()
        .filter_map(|(at, three)| match three {
            [first, second, next] => Some((
                merging_cost(first, second, next.earlier_users),
                at,
                next.earlier_users,
            )),
            _ => None,
        });

    let Some((_, at, end)) = costs.min() else {
        return;
    };
    let second = runs.remove(at + 1);
    let Some(first) = runs.get_mut(at) else {
        return;
    };
    let n = u128::from(second.earlier_users.saturating_sub(first.earlier_users));
    let m = u128::from(end.saturating_sub(second.earlier_users));
    if n + m == 0 {
        return;
    }
    for (first_weight, other) in first
        .weights_basis_points
        .iter_mut()
        .zip(second.weights_basis_points)
    {
        // Rounded up, so that a weight that was not zero stays so.
        *first_weight =
            (u128::from(*first_weight) * n + u128::from(other) * m).div_ceil(n + m) as u32;
    }
}

impl State {
    /// Fixes the source of a phase that has just begun.
    pub(crate) fn begin_result(&mut self, number: u32) {
        if self.feature_level() < LEVEL
            || !self
                .experiments
                .get(&number)
                .is_some_and(|record| has_phases(record))
        {
            return;
        }
        let from_history = self.records_history();
        let run = self.weight_run(number);
        if let Some(optimizer) = self.optimizer_mut(number) {
            optimizer.from_history = from_history;
            optimizer.tuned_users = 0;
            optimizer.weight_runs = Vec::from_iter(run);
        }
    }

    fn weight_run(&self, number: u32) -> Option<WeightRun> {
        let record = self.experiments.get(&number)?;
        let ledger = self.ledgers.get(&number);
        Some(WeightRun {
            allocation_version: record.allocation_version,
            start_ms: self.clock.now_ms(),
            earlier_users: ledger.map_or(0, |ledger| ledger.rows.saturating_add(ledger.thinned)),
            weights_basis_points: weights_of(&record.runs, record.definition.as_ref()?.arms.len()),
        })
    }

    /// Starts a run if the weights have changed, in a phase that has recorded them from its start.
    pub(crate) fn note_weights(&mut self, number: u32) {
        let Some((run, optimizer)) = self.weight_run(number).zip(self.optimizer_mut(number)) else {
            return;
        };
        let runs = &mut optimizer.weight_runs;
        if runs
            .last()
            .is_some_and(|last| last.weights_basis_points != run.weights_basis_points)
        {
            runs.push(run);
        }
        if runs.len() > MAX_WEIGHT_RUNS {
            merge_most_alike(runs);
        }
    }

    /// Tunes the intervals of each phase whose window allows a verdict for the first time, for twice its users. It uses no outcome.
    pub(crate) fn tune_results(&mut self) {
        if self.feature_level() < LEVEL {
            return;
        }
        let tuning = |record: &ExperimentRecord| {
            let optimizer = record
                .optimizer
                .as_ref()
                .filter(|optimizer| optimizer.tuned_users == 0 && has_phases(record))?;

            let ledger = self
                .ledgers
                .get(&record.number)
                .filter(|ledger| ledger.rows >= TUNING_USERS)?;

            let end_ms = record
                .generations
                .last()
                .map(|generation| generation.closed_ms)
                .filter(|closed_ms| *closed_ms != 0);

            let now_ms = end_ms.unwrap_or(self.clock.now_ms());
            let limit = follow_up_limit_seconds(record).map_or(i64::MAX, |seconds| seconds / 60);
            let minutes = i64::from(optimizer.window_minutes).min(limit);
            let age = |start: u32, length: u32| {
                (now_ms / 60_000 - i64::from(ledger.base_minute + start + length)).max(0)
            };
            let complete = ledger
                .strata
                .all()
                .iter()
                .filter(|stratum| age(stratum.start, stratum.minutes) >= minutes);

            let is_due = match optimizer.window_minutes {
                0 => now_ms >= schedule(record).0,
                _ => complete.map(|stratum| stratum.units()).sum::<u64>() >= TUNING_USERS,
            };

            is_due.then(|| {
                (
                    record.number,
                    ledger.rows.saturating_add(ledger.thinned).saturating_mul(2),
                )
            })
        };

        let due: Vec<(u32, u64)> = self.unarchived_experiments().filter_map(tuning).collect();
        for (number, users) in due {
            self.optimizer_mut(number)
                .into_iter()
                .for_each(|optimizer| optimizer.tuned_users = users.max(TUNED_USERS_MIN));
        }
    }

    fn result_metric(&self, record: &ExperimentRecord, key: &str, role: Role) -> ResultMetric {
        let definition = self.metric(&record.environment, key).unwrap_or_default();
        let parts = [&definition.numerator, &definition.denominator]
            .map(|part_key| self.metric(&record.environment, part_key));
        let window = parts
            .iter()
            .flatten()
            .map(window_minutes)
            .max()
            .unwrap_or_else(|| window_minutes(&definition));

        let is_replaced = |metric: &Metric| {
            self.replaced_since_ms(&record.environment, metric.event_name())
                .is_some_and(|since_ms| {
                    follow_up_end_ms(record)
                        .is_none_or(|end_ms| since_ms <= end_ms + self.late_ms(record))
                })
        };

        let span = (
            record
                .generations
                .last()
                .map_or(i64::MAX, |generation| generation.opened_ms),
            follow_up_end_ms(record).unwrap_or(i64::MAX),
        );

        let skipped =
            |metric: &Metric| self.skipped_period(&record.environment, metric.event_name(), span);
        let (skipped_start_ms, skipped_end_ms) = parts
            .iter()
            .flatten()
            .chain([&definition])
            .find_map(skipped)
            .unwrap_or_default();

        // A guardrail that compares events has the role of a secondary metric here.
        let mut guardrails = record
            .definition
            .iter()
            .flat_map(|experiment| &experiment.guardrails);
        let is_guardrail = role == Role::Guardrail
            || (role == Role::Secondary
                && !self.is_below_current_level()
                && guardrails.any(|guardrail| guardrail.metric == key));

        let mut metric = ResultMetric {
            metric: key.to_owned(),
            skipped_start_ms,
            skipped_end_ms,
            replaced: parts.iter().flatten().chain([&definition]).any(is_replaced),
            role: role.into(),
            form: form_of(&definition).into(),
            lower_is_better: definition.direction() == Direction::LowerIsBetter,
            start_minutes: u32::try_from(definition.window_start_seconds / 60).unwrap_or(0),
            window_minutes: if window == MAX_MINUTE { 0 } else { window },
            direction_assumed: definition.direction_assumed && is_guardrail,
            needs_history: definition.needs_history() || definition.cap_quantile != 0.0,
            ..ResultMetric::default()
        };

        // A metric can be redefined after the end, but the ledger's sums keep their meaning.
        if let Some(input) = self
            .judged_metrics(record)
            .iter()
            .find(|input| input.metric == key)
        {
            metric.set_form(form_of(&Metric {
                kind: input.kind,
                ..Metric::default()
            }));

            metric.lower_is_better = input.lower_is_better;
            if role == Role::Guardrail {
                let limit = Some(input.limit_basis_points).filter(|basis_points| *basis_points > 0);
                metric.limit = f64::from(limit.unwrap_or(DEFAULT_LIMIT_BASIS_POINTS)) / 10_000.0;
            }
        }

        metric
    }

    /// The metrics of an experiment's result, the primary one first.
    fn scorecard(&self, record: &ExperimentRecord) -> Vec<ResultMetric> {
        let role = |input: &v1::MetricInput| match input.role() {
            v1::Role::Primary => Role::Primary,
            v1::Role::Guardrail => Role::Guardrail,
            v1::Role::Secondary | v1::Role::Unspecified => Role::Secondary,
        };

        let mut metrics: Vec<_> = self
            .judged_metrics(record)
            .iter()
            .map(|input| self.result_metric(record, &input.metric, role(input)))
            .collect();

        let declared = record
            .definition
            .iter()
            .flat_map(|definition| &definition.secondary_metrics)
            .map(|key| (key, false));

        let added = record
            .definition
            .iter()
            .flat_map(|definition| &definition.added_metrics)
            .map(|key| (key, true));

        for (key, added_later) in declared.chain(added) {
            if metrics.iter().all(|metric| metric.metric != *key) {
                metrics.push(ResultMetric {
                    added_later,
                    ..self.result_metric(record, key, Role::Secondary)
                });
            }
        }

        metrics
    }

    /// What the result of one phase needs besides the ledger's moments. `None` below [`LEVEL`], or if it never began.
    #[must_use]
    pub fn result_inputs(&self, number: u32, generation: u32) -> Option<ResultInputs> {
        if self.feature_level() < LEVEL {
            return None;
        }

        let record = self.experiments.get(&number)?;
        let mut inputs = if generation as usize == record.generations.len() {
            let optimizer = record.optimizer.as_ref()?;
            let definition = record.definition.as_ref()?;
            ResultInputs {
                excluded_segments: definition.excluded_segments.clone(),
                excluded_segment_changes: definition.excluded_segment_changes.clone(),
                from_history: optimizer.from_history,
                tuned_users: optimizer.tuned_users,
                metrics: self.scorecard(record),
                runs: optimizer.weight_runs.clone(),
                ..ResultInputs::default()
            }
        } else {
            let phases = self.earlier_phases(number);
            let mut frozen = phases.iter().filter_map(|phase| phase.inputs.as_ref());
            frozen
                .find(|inputs| inputs.generation == generation)?
                .optimizer
                .as_ref()?
                .result
                .clone()?
        };

        if let Some(loaded) =
            self.stored::<v1::LoadedExperiment>(&record.environment, &number.to_string())
            && loaded.value.runs.len() > 1
        {
            inputs.runs = loaded.value.runs;
        }

        if let Some(stored) =
            self.stored::<HistorySums>(&record.environment, &record_id(number, generation))
        {
            inputs.history = Some(stored.value);
            inputs.stored_ms = stored.update_ms;
        }

        Some(inputs)
    }

    fn judged_phases_of(&self, record: &ExperimentRecord) -> Vec<JudgedPhase> {
        let earlier = self.earlier_phases(record.number);
        let earlier = earlier
            .iter()
            .filter_map(|phase| phase.inputs.as_ref())
            .filter(|inputs| {
                inputs
                    .optimizer
                    .as_ref()
                    .and_then(|optimizer| optimizer.result.as_ref())
                    .is_some_and(|result| result.from_history)
            });

        let last = record.generations.len() as u32;
        let current = record
            .optimizer
            .as_ref()
            .is_some_and(|optimizer| optimizer.from_history)
            .then_some(last);

        let has_shipped = record
            .definition
            .as_ref()
            .is_some_and(|definition| !definition.shipped_variant.is_empty());

        let phase = |generation: u32| {
            let span = record
                .generations
                .get((generation as usize).checked_sub(1)?)?;
            let open_until_ms =
                (span.closed_ms != 0).then(|| span.closed_ms + self.late_ms(record));
            let is_followed = has_shipped && generation == last;
            let followed_until_ms = open_until_ms.and_then(|until_ms| {
                if !is_followed {
                    return None;
                }

                let guardrails = self
                    .scorecard(record)
                    .into_iter()
                    .filter(|metric| metric.role() == Role::Guardrail);
                let longest = guardrails
                    .map(|guardrail| guardrail.window_minutes)
                    .max()
                    .filter(|minutes| *minutes > 0)?;
                Some(until_ms + i64::from(longest) * 60_000)
            });

            Some(JudgedPhase {
                environment: record.environment.clone(),
                experiment: record.experiment.clone(),
                number: record.number,
                generation,
                is_last: generation == last,
                is_confirming: span.closed_ms == 0
                    && record
                        .optimizer
                        .as_ref()
                        .is_some_and(|optimizer| optimizer.confirmation.is_some()),
                start_ms: span.opened_ms,
                closed_ms: span.closed_ms,
                closed_position: span.closed_position,
                open_until_ms,
                followed_until_ms,
            })
        };

        earlier
            .map(|inputs| inputs.generation)
            .chain(current)
            .filter_map(phase)
            .collect()
    }

    /// How long after the end an event of one of the experiment's metrics may still arrive.
    fn late_ms(&self, record: &ExperimentRecord) -> i64 {
        let metrics = record
            .slots
            .iter()
            .filter_map(|slot| self.metric_by_number(slot.metric)?.definition.as_ref());
        let late_ms = |metric: &Metric| {
            if metric.late_rule() == LateRule::CountUntilEnd {
                0
            } else {
                late_limit_ms(metric)
            }
        };
        metrics
            .map(late_ms)
            .max()
            .unwrap_or(MAX_LATE_SECONDS * 1_000)
    }

    /// The phases of one experiment that began while the history was on, oldest first.
    #[must_use]
    pub fn judged_phases(&self, environment: &str, experiment: &str) -> Vec<JudgedPhase> {
        self.experiment_record(environment, experiment)
            .map(|record| self.judged_phases_of(record))
            .unwrap_or_default()
    }

    /// The phases that began while the history was on, of all experiments whose results or guardrails may still change.
    #[must_use]
    pub fn open_judged_phases(&self) -> Vec<JudgedPhase> {
        // The longest window, the longest late limit, and a day to notice.
        const FOLLOWED_MS: i64 = 34 * 86_400_000;
        let is_open = |record: &&std::sync::Arc<ExperimentRecord>| {
            self.unarchived.contains(&record.number)
                || (record.state() == Phase::Stopped
                    && self.log_time_ms() < record.end_ms + FOLLOWED_MS)
        };
        self.experiments
            .values()
            .filter(is_open)
            .flat_map(|record| self.judged_phases_of(record))
            .collect()
    }

    /// The number of the last entry that the history has taken.
    #[must_use]
    pub fn history_sequence(&self) -> u64 {
        self.outbox(crate::events::history::HISTORY)
            .map_or(0, |outbox| outbox.header.last_sequence)
    }

    /// The log time and position at which a phase's sums were stored, without decoding them. `None` before its first scan.
    #[must_use]
    pub fn sums_stored_at(&self, phase: &JudgedPhase) -> Option<(i64, u64)> {
        let id = crate::state::key(&phase.environment, &phase.id());
        self.store
            .get(HistorySums::COLLECTION, &id)
            .map(|record| (record.update_ms, record.position))
    }
}
