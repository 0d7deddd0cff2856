//! The one result of an experiment. Owners act on it, and every surface prints it.
//!
//! ```text
//!   history's sums ─┐
//!                   ├─> users (who counts) ─> table (estimator) ─> verdicts ─> text ─> ExperimentResult
//!   ledger's sums ──┘
//! ```
//!
//! A phase has one source of sums: the history if it was on at the phase's start and has no lasting gap, otherwise the ledger.

pub mod breaches;
pub mod coverage;
pub mod excluded;
pub mod findings;
pub mod interaction;
mod margin;
pub mod past;
mod ruling;
mod scorecard;
pub mod table;
#[cfg(test)]
mod tests;
pub mod text;
pub mod users;
mod verdicts;

use std::collections::BTreeSet;

use featureops_proto::internal::words::FindingId;
use featureops_proto::v1::experiment_result::{Reading, Source};
use featureops_proto::v1::result_metric::Role;
use featureops_proto::v1::{self, ExperimentResult, MetricResult, MetricSums, ResultMetric};
use featureops_proto::{timestamp, timestamp_if_set};
use findings::{Context, dominated};
use scorecard::Scorecard;
use table::Row;
use users::{FollowUp, tuned_users};

use crate::analysis::comparison::Comparison;
use crate::assessment::Assessment;
use crate::beliefs::beliefs;
use crate::confidence::planned;
use crate::error::InputError;
use crate::estimator::interval::{Look, Test};
use crate::estimator::{Estimate, estimate};
use crate::inputs::{
    is_balanced, is_from_history, is_left_out, last_look, result_inputs, treatments,
};
use crate::moments::metric_of;
use crate::sums::{self, followed, users, users_of};

/// A winner is checked once more among the newest third of the users. Users are stored in groups, so an exact third
/// cannot be cut. The share that is cut may differ from a third by this much.
const THIRD_TOLERANCE: f64 = 0.12;
/// Two variants count as evenly split if the smaller one has at least this fraction of their users.
const EQUAL_SHARE_MIN: f64 = 0.45;

/// An experiment's result, with the further facts that automatic decisions need.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Judgement {
    pub result: ExperimentResult,
    pub assessment: Assessment,
    /// When enough users will have completed the window of the last guardrail that is still undecided, if that is
    /// known.
    pub guardrails_complete_ms: Option<i64>,
    /// Metrics that look worse under the winner, though not significantly. An automatic promotion waits for them.
    pub doubtful: Vec<String>,
    /// The metrics whose events are uploaded as files, and whose next file is overdue.
    /// Only the primary metric and guardrails are listed.
    pub stopped_loads: Vec<String>,
    /// The guardrails that cannot be decided yet, because the uploaded files do not reach the end of their window.
    pub awaited_loads: Vec<String>,
    /// For each variant, the positions of the secondary and guardrail metrics that it makes significantly worse. This
    /// is filled in even before the result is old enough for a recommendation.
    pub(crate) harmed: Vec<Vec<usize>>,
    board: Scorecard,
    sums: Vec<MetricSums>,
}

impl Scorecard {
    /// The result's figures, before recommendations, warnings and the data source are added.
    fn message(&self) -> ExperimentResult {
        let minutes = self
            .counted
            .minutes
            .max(users::least_minutes(&self.primary));
        ExperimentResult {
            metrics: self.rows.iter().map(|row| row.result.clone()).collect(),
            notes: text::notes(self),
            users: users(&followed(&self.primary, minutes)),
            enrolled_users: users(&followed(&self.primary, 0)),
            followed_seconds: i64::from(minutes) * 60,
            tuned_users: self.test.tuned_users as u64,
            verdict_time: self.verdict_ms.map(timestamp),
            ..ExperimentResult::default()
        }
    }
}

/// Judges a running experiment.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn judge(inputs: &v1::DecisionInputs) -> Result<Judgement, InputError> {
    judge_in(inputs, &Context::default())
}

/// Judges every treatment.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn assess(inputs: &v1::DecisionInputs) -> Result<Assessment, InputError> {
    judge(inputs).map(|found| found.assessment)
}

/// Judges one phase of an experiment.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn judge_in(inputs: &v1::DecisionInputs, context: &Context) -> Result<Judgement, InputError> {
    let sums = sums::of_result(inputs)?;
    let from_history = is_from_history(inputs);
    let history = match result_inputs(inputs) {
        Some(result) if from_history => result.history.as_ref(),
        _ => None,
    };
    let read_ms = if from_history {
        history.map_or(0, |history| history.time_ms)
    } else {
        inputs.log_time_ms
    };

    let variants = inputs.arms.iter().map(|arm| arm.variant.clone()).collect();
    let test = Test::new(tuned_users(inputs) as f64, inputs.arms.len());
    let test = Test {
        alpha: context.alpha.unwrap_or(test.alpha),
        ..test
    };

    let mut board = Scorecard::new(variants, &sums, FollowUp::of(inputs, read_ms), test);

    board.variant_names.clone_from(&inputs.variant_names);
    board.metric_names.clone_from(&inputs.metric_names);

    // The ledger has finer times of enrollment than the history's sums.
    let enrolled = sums::of_ledger(
        inputs,
        metric_of(inputs, v1::Role::Primary)?,
        ResultMetric::default(),
    )?;

    let running = FollowUp::of(inputs, inputs.log_time_ms).filter(|follow_up| !follow_up.has_ended);
    board.verdict_ms = match running {
        Some(follow_up) if board.counted.is_early() => match follow_up.full() {
            Some(full) => follow_up
                .complete_ms(&enrolled, full)
                .map(|ms| ms + crate::loads::settling_ms(&board.primary)),
            None => Some(follow_up.declared_end_ms),
        },
        _ => None,
    };

    let open: Vec<(&ResultMetric, u32)> = sums
        .iter()
        .filter_map(|metric_sums| open_guardrail(metric_sums, running?))
        .collect();

    let longest = open.iter().map(|(_, minutes)| *minutes).max();

    let mut result = board.message();
    result.set_source(if from_history {
        Source::History
    } else {
        Source::Ledger
    });

    result.data_time = timestamp_if_set(read_ms);
    result.notes.extend(coverage::notes(inputs, &sums));
    result.notes.splice(..0, excluded::notes(inputs));
    result.excluded_segments = crate::exclusions::applied(inputs).to_vec();
    result.last_look_time = last_look(inputs).map(|look| timestamp(look.time_ms));
    result.warnings = findings::warnings(inputs, &sums, context);
    result.open_guardrails = open
        .iter()
        .map(|(metric, _)| metric.metric.clone())
        .collect();

    if let Some(history) = history {
        result.segments.clone_from(&history.segments);
        let mut rows: Vec<Row> = history
            .after_stop
            .iter()
            .map(|metric_sums| Row::new(&board.variants, metric_sums, 0, board.test))
            .collect();

        table::correct_over(&mut rows, board.variants.len());
        result.after_stop = rows.iter().map(|row| row.result.clone()).collect();
        board.after_stop = rows;
    }

    let harms = breaches::harms(inputs)?;
    let beliefs = beliefs(inputs)?;
    let oversight = verdicts::Oversight::of(inputs, context, &result.warnings, harms, beliefs);
    let (assessment, harmed) = verdicts::decide(&board, oversight, &mut result);
    result
        .warnings
        .extend(findings::contradiction(inputs, &assessment));
    let guardrails_complete_ms = running
        .zip(longest)
        .and_then(|(follow_up, minutes)| follow_up.complete_ms(&enrolled, minutes));
    let doubtful = assessment
        .winner()
        .map(|winner| board.doubtful(&sums, winner.arm))
        .unwrap_or_default();

    result.notes.extend(text::doubt(&board, &doubtful));
    let doubtful = doubtful.into_iter().map(|doubt| doubt.metric).collect();
    for (row, sums) in result.metrics.iter_mut().zip(&sums) {
        if let Some(early) = board.reading_before_loads(sums, row) {
            *row = early;
        }
    }

    let stopped = sums
        .iter()
        .filter(|metric_sums| findings::has_stopped_load(inputs, metric_sums))
        .filter_map(|metric_sums| metric_sums.metric.as_ref());

    let stopped_loads = stopped
        .filter(|metric| metric.role() != Role::Secondary)
        .map(|metric| metric.metric.clone())
        .collect();

    let is_due = guardrails_complete_ms.is_some_and(|ms| ms <= inputs.log_time_ms);
    let is_loaded = |metric_sums: &&MetricSums| is_due && metric_sums.loaded_ms != 0;
    let awaited = sums
        .iter()
        .filter(is_loaded)
        .filter_map(|metric_sums| open_guardrail(metric_sums, running?));

    let awaited_loads = awaited.map(|(metric, _)| metric.metric.clone()).collect();
    Ok(Judgement {
        result,
        assessment,
        guardrails_complete_ms,
        doubtful,
        stopped_loads,
        awaited_loads,
        harmed,
        board,
        sums,
    })
}

/// If too few users have been followed long enough to judge this guardrail, returns its metric, and for how many
/// minutes a user must be followed.
fn open_guardrail(sums: &MetricSums, follow_up: FollowUp) -> Option<(&ResultMetric, u32)> {
    let metric = sums
        .metric
        .as_ref()
        .filter(|metric| metric.role() == Role::Guardrail)?;
    let minutes = follow_up.of_guardrail(metric);
    (minutes > 0 && !users::is_enough(sums, minutes)).then_some((metric, minutes))
}

/// Compares each variant with control on one metric.
/// `tuned_users` is the total sample size that the sequential test is tuned for.
#[must_use]
pub fn table(variants: &[String], sums: &MetricSums, tuned_users: f64) -> MetricResult {
    Row::new(variants, sums, 0, Test::new(tuned_users, variants.len())).result
}

/// Computes a result for display only, such as a holdout's. No automatic decision rests on it.
/// The first metric is the primary one.
#[must_use]
pub fn exploratory(
    variants: &[String],
    metrics: &[MetricSums],
    tuned_users: f64,
) -> ExperimentResult {
    let board = Scorecard::new(
        variants.to_vec(),
        metrics,
        None,
        Test::new(tuned_users, variants.len()),
    );

    let mut result = board.message();
    result.set_source(Source::History);
    result.warnings = metrics
        .iter()
        .filter_map(|metric_sums| dominated(variants, &Default::default(), metric_sums))
        .map(findings::note)
        .collect();

    verdicts::decide(&board, verdicts::Oversight::default(), &mut result);
    result
        .variants
        .iter_mut()
        .for_each(|variant| variant.verdict.clear());

    result
}

impl Judgement {
    /// Each metric with its estimates, for callers that apply another test than the default one.
    pub fn comparisons(&self) -> impl Iterator<Item = (&ResultMetric, Vec<Comparison>)> {
        self.board
            .rows
            .iter()
            .map(|row| (&row.metric, row.comparisons()))
    }

    /// The metrics that are missing from the result, because they need the event history and a part of that history is
    /// lost.
    #[must_use]
    pub fn lost_metrics(&self) -> Vec<&str> {
        let has_gap = self
            .result
            .warnings
            .iter()
            .any(|warning| warning.id == FindingId::HistoryGap);
        let lost = self
            .board
            .rows
            .iter()
            .filter(|row| has_gap && !row.result.unavailable.is_empty());
        lost.map(|row| row.metric.metric.as_str()).collect()
    }

    /// The guardrails that a variant has moved, and of which nobody has said which way is better.
    pub fn guardrails_without_direction(&self) -> impl Iterator<Item = &str> {
        let treatments = 1..self.board.variants.len();
        let has_moved = move |row: &&Row| treatments.clone().any(|arm| row.needs_direction(arm));

        self.board
            .rows
            .iter()
            .filter(has_moved)
            .map(|row| row.metric.metric.as_str())
    }

    /// The metrics whose events are uploaded as files, and for which a file is still missing. Automatic decisions wait
    /// for them.
    pub fn incomplete_metrics(&self) -> impl Iterator<Item = &ResultMetric> {
        self.sums
            .iter()
            .filter(|sums| coverage::is_incomplete(sums))
            .filter_map(|sums| sums.metric.as_ref())
    }

    /// The weight of each covariate in the adjustment of this variant's comparison on this metric.
    /// It is empty if there is no adjustment.
    #[must_use]
    pub fn theta(&self, metric: usize, arm: usize) -> &[f64] {
        self.compared(metric, arm)
            .map_or(&[], |compared| &compared.estimate.theta)
    }

    /// A variant's difference from control without the adjustment for covariates: its estimate, standard error and
    /// interval.
    #[must_use]
    pub fn unadjusted(&self, metric: usize, arm: usize) -> Option<(f64, f64, (f64, f64))> {
        let found = &self.compared(metric, arm)?.estimate;
        let plain = found.unadjusted.unwrap_or(found.effect);
        let tested = self.board.rows.get(metric)?.test.of(found, &plain)?;
        Some((
            plain.estimate,
            libm::sqrt(plain.variance),
            tested.difference,
        ))
    }

    /// The natural logarithm of a comparison's p-value, which may underflow.
    #[must_use]
    pub fn ln_p(&self, metric: usize, arm: usize) -> Option<f64> {
        Some(self.compared(metric, arm)?.tested?.ln_p)
    }

    fn compared(&self, metric: usize, arm: usize) -> Option<&table::Compared> {
        self.board.rows.get(metric)?.of(arm)
    }

    /// Says which users have been followed long enough to count in the result.
    /// `None` for an experiment without phases.
    #[must_use]
    pub fn follow_up(&self) -> Option<v1::FollowUpStatus> {
        Some(v1::FollowUpStatus {
            early: self.board.counted.is_early(),
            text: text::follow_up(&self.board)?,
            users: self.result.users,
            enrolled_users: self.result.enrolled_users,
            seconds: self.result.followed_seconds,
            verdict_time: self.result.verdict_time,
        })
    }

    /// Whether too few of the variant's users have had time to convert.
    #[must_use]
    pub fn is_early_for(&self, arm: usize) -> bool {
        self.board.is_early_for(arm)
    }

    /// How long a user who enrolls now must be followed before they count.
    #[must_use]
    pub fn follow_up_ms(&self) -> i64 {
        let minutes = match self.board.follow_up {
            Some(follow_up) if self.board.counted.is_early() => follow_up.full().unwrap_or(0),
            _ => self.board.counted.minutes,
        };
        60_000 * i64::from(minutes)
    }

    /// The smallest lift that an experiment with this many users would detect in four of five cases.
    /// It uses the variant with the most precise estimate.
    #[must_use]
    pub fn detectable(&self, users: f64) -> Option<f64> {
        let row = self.board.rows.first()?;
        let growth = users / self.result.users as f64;

        // Until the tuning is set, it will be about twice the users who count.
        let is_untuned = self.board.counted.is_early() && self.result.tuned_users == planned(0);
        let mut test = Test {
            tuned_users: if is_untuned {
                2.0 * users
            } else {
                row.test.tuned_users
            },
            ..row.test
        };

        if self
            .board
            .follow_up
            .is_some_and(|follow_up| follow_up.close_ms.is_some())
        {
            test.look = Look::Last;
            test.margin = 0.0;
        }

        row.compared
            .iter()
            .flatten()
            .filter_map(|compared| test.detectable(&compared.estimate, growth))
            .reduce(f64::min)
    }

    /// The metrics that have turned out worse for the winner since it was shipped: the primary metric, or a guardrail.
    pub fn regressions(&self, arm: usize) -> impl Iterator<Item = &MetricResult> {
        let rows = self.board.rows.iter().take(1).chain(&self.board.after_stop);
        rows.filter(move |row| row.is_harmed(arm))
            .map(|row| &row.result)
    }

    /// Whether a gradual traffic increase must wait, because the new variant may harm a guardrail or looks worse among
    /// all users so far.
    #[must_use]
    pub fn holds_ramp(&self) -> bool {
        let is_worse = |row: Row| {
            row.result
                .cells
                .get(1)
                .is_some_and(|cell| cell.reading() == Reading::Worse)
        };
        self.assessment.is_held(1) || (self.board.follow_up.is_some() && is_worse(self.everyone()))
    }

    /// When the final analysis of an experiment with a duration is due. `None` once it has been recorded.
    #[must_use]
    pub fn last_look_ms(&self) -> Option<i64> {
        let follow_up = self
            .board
            .follow_up
            .filter(|follow_up| follow_up.look == Look::Interim && !follow_up.has_ended)?;
        Some(follow_up.close_ms? + 60_000 * i64::from(follow_up.full().unwrap_or(0)))
    }

    /// Whether half of the enrolled users have completed the primary metric's window.
    pub(crate) fn is_half_complete(&self) -> bool {
        let full = self.board.follow_up.and_then(|follow_up| follow_up.full());
        !self.board.counted.is_early() && users::is_half(&self.board.primary, full.unwrap_or(0))
    }

    /// How many events of the primary metric control and this variant have together, among the users who count.
    pub(crate) fn events(&self, arm: usize) -> u64 {
        let groups = followed(&self.board.primary, self.board.counted.minutes);
        let cells = groups
            .iter()
            .flat_map(|group| [group.cells.first(), group.cells.get(arm)])
            .flatten();
        cells.fold(0, |sum, cell| sum.saturating_add(cell.events))
    }

    /// Whether another metric looks worse under the variant, even if not significantly.
    pub(crate) fn is_doubtful(&self, arm: usize) -> bool {
        !self.board.doubtful(&self.sums, arm).is_empty()
    }

    /// The metrics that a variant harms or may harm.
    pub(crate) fn suspected_metrics(&self, arm: usize) -> Vec<String> {
        let harms = self
            .assessment
            .harms
            .iter()
            .filter(|harm| harm.arm == arm)
            .map(|harm| harm.metric.clone());
        let doubts = self
            .board
            .doubtful(&self.sums, arm)
            .into_iter()
            .map(|doubt| doubt.metric);
        harms
            .chain(doubts)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect()
    }

    /// Whether the autopilot should prefer other variants to this one, because it may harm another metric. The harm
    /// need not be significant, so that traffic does not swing back and forth when it is borderline.
    pub(crate) fn yields_to_others(&self, inputs: &v1::DecisionInputs, arm: usize) -> bool {
        let is_sound = |other: usize| {
            !(is_left_out(inputs, other)
                || self.assessment.is_held(other)
                || self.is_doubtful(other))
        };
        is_balanced(inputs) && self.is_doubtful(arm) && treatments(inputs).any(is_sound)
    }

    pub(crate) fn reading_of(&self, arm: usize) -> Reading {
        let variant = arm
            .checked_sub(1)
            .and_then(|at| self.result.variants.get(at));
        variant.map_or(Reading::Unspecified, v1::VariantResult::reading)
    }

    /// The primary metric's results among the users who have been followed long enough to count.
    pub(crate) fn primary(&self) -> Option<&Row> {
        self.board.rows.first()
    }

    /// The primary metric's results among all users so far, also those who have not been followed for long.
    pub(crate) fn everyone(&self) -> Row {
        let primary = &self.board.primary;
        Row::new(
            &self.board.variants,
            primary,
            crate::loads::settled_minutes(primary),
            self.board.primary_test,
        )
    }

    /// The primary metric's results among only the users who have had time to convert. It is given if one variant makes
    /// users convert sooner, because that variant would look too good among all users. Otherwise it is `None`.
    pub(crate) fn unbiased(&self) -> Option<Row> {
        let Scorecard {
            variants,
            primary,
            follow_up,
            primary_test: test,
            ..
        } = &self.board;
        Some(Row::new(
            variants,
            primary,
            follow_up.as_ref()?.unbiased(primary)?,
            *test,
        ))
    }

    /// Compares two variants with each other on the primary metric, and returns the estimate and the lift's
    /// interval.
    pub(crate) fn between(&self, pair: [usize; 2]) -> Option<(Estimate, (f64, f64))> {
        let Scorecard {
            primary, counted, ..
        } = &self.board;
        let found = estimate(primary, &followed(primary, counted.minutes), pair)?;
        let (lower, upper) = self.primary()?.test.of(&found, &found.effect)?.lift?;
        Some((
            found,
            (
                if primary.has_negative {
                    lower
                } else {
                    lower.max(-1.0)
                },
                upper,
            ),
        ))
    }

    /// Returns two figures with which a bandit can favor a variant before the first result: the evidence that it beats
    /// control, and its probability of being best. Both are 0 while the first result is more than `within_ms` away.
    pub(crate) fn early_lead(&self, arm: usize, now_ms: i64, within_ms: i64) -> (f64, f64) {
        let is_far = self
            .board
            .verdict_ms
            .is_none_or(|ms| ms.saturating_sub(now_ms) > within_ms);
        if self.board.follow_up.is_none() || (self.board.counted.is_early() && is_far) {
            return (0.0, 0.0);
        }
        let row = self.unbiased().unwrap_or_else(|| self.everyone());
        (verdicts::ln_evidence(&row, arm), self.chance_in(&row, arm))
    }

    /// The probability that the variant is the best of the treatments that could ship.
    pub(crate) fn chance_of_best(&self, arm: usize) -> f64 {
        self.primary().map_or(0.0, |row| self.chance_in(row, arm))
    }

    fn chance_in(&self, row: &Row, arm: usize) -> f64 {
        let rivals = (1..self.board.variants.len())
            .filter(|rival| *rival == arm || !self.assessment.is_held(*rival));
        verdicts::chance_of_best(row, arm, &rivals.collect::<Vec<_>>())
    }

    /// Checks whether the variant still leads control among the newest third of the users. Returns the number of those
    /// users in the smaller of the two variants, and the lead in standard errors. `None` if no such third can be cut,
    /// or if its traffic was split unevenly.
    pub(crate) fn lead_among_newest_third(&self, arm: usize) -> Option<(u64, f64)> {
        let primary = &self.board.primary;
        let mut groups = followed(primary, self.board.counted.minutes);
        groups.sort_by_key(|group| (group.followed_minutes, std::cmp::Reverse(group.cohort)));
        let size = |groups: &[&v1::SumsGroup]| (users_of(groups, 0) + users_of(groups, arm)) as f64;
        let counted = size(&groups);
        let distance = |newest: &[&v1::SumsGroup]| (size(newest) / counted - 1.0 / 3.0).abs();
        let choices = (1..groups.len()).filter_map(|length| groups.get(..length));
        let newest = choices.min_by(|a, b| distance(a).total_cmp(&distance(b)))?;
        let smaller = users_of(newest, 0).min(users_of(newest, arm));
        if distance(newest) > THIRD_TOLERANCE || (smaller as f64) < EQUAL_SHARE_MIN * size(newest) {
            return None;
        }
        Some((
            smaller,
            estimate(primary, newest, [0, arm])?.z() * self.primary()?.direction(),
        ))
    }

    /// The variant's lead over control among the users who enrolled after it first won.
    /// Returns the size of the smaller group, and the lead in standard errors.
    ///
    /// With `is_complete`, it counts only the users who have had time to convert, and only if the variants convert at
    /// different speeds.
    pub(crate) fn lead_among_new_users(&self, arm: usize, is_complete: bool) -> Option<(u64, f64)> {
        let primary = &self.board.primary;
        let minutes = if is_complete {
            self.board.follow_up?.unbiased(primary)?
        } else {
            crate::loads::settled_minutes(primary)
        };
        let mut groups = followed(primary, minutes);
        groups.retain(|group| group.confirming);
        let z = estimate(primary, &groups, [0, arm]).map_or(0.0, |found| found.z());
        Some((
            users_of(&groups, 0).min(users_of(&groups, arm)),
            z * self.primary()?.direction(),
        ))
    }
}
