//! Completes an experiment's result with what only a node knows: its state and the checks of its flag.

use featureops_decision::analysis::winners_curse::planning_lift;
use featureops_decision::finding::Finding;
use featureops_decision::hygiene::is_crossing_a_fault;
use featureops_decision::inputs::{auto_promotes, is_from_history};
use featureops_decision::result::Judgement;
use featureops_decision::result::findings::Context;
use featureops_decision::result::judge_in;
use featureops_proto::internal::number::lift as percent;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::internal::words::{FindingId, VerdictWord};
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::result_metric::Role;
use featureops_proto::v1::{
    DecisionInputs, DetectableEffect, ExperimentResult, HygieneFinding, MetricResult, ResultNote,
    Stratum,
};
use featureops_proto::{timestamp, unix_ms};
use featureops_state::ExperimentView;
use featureops_text::format::count_text;
use featureops_text::internal::result::NEEDS_DIRECTION;
use tonic::Status;

/// The outlook is for the users so far, and for those of so many more days.
const OUTLOOK_DAYS: [i64; 3] = [0, 7, 28];
/// Results are refreshed at least hourly.
const STALE_MS: i64 = 2 * 3_600_000;
/// Findings that explain the numbers and ask for no action.
const NOTES: [&str; 5] = [
    FindingId::LoadedRamp.as_str(),
    FindingId::Diluted.as_str(),
    FindingId::Moved.as_str(),
    FindingId::IncompleteWindows.as_str(),
    FindingId::OutsideWindow.as_str(),
];
/// Findings about when events reached the ledger; the history goes by their own times.
const OF_LEDGER: [&str; 3] = [
    FindingId::Late.as_str(),
    FindingId::WaitingFull.as_str(),
    FindingId::AheadOfExposure.as_str(),
];
/// Shares of fewer events say nothing.
const EVENTS_MIN: u64 = 100;

/// One phase's result, and its findings as the older fields list them.
pub(super) struct Outcome {
    pub found: Judgement,
    pub quality: Vec<HygieneFinding>,
    /// With all generations of an experiment that has no phases.
    pub inputs: DecisionInputs,
}

impl Outcome {
    pub fn of(
        view: &ExperimentView,
        findings: Vec<Finding>,
        mut context: Context,
    ) -> Result<Self, Status> {
        let inputs = DecisionInputs {
            strata: view.strata.clone(),
            ..view.inputs.clone()
        };

        context.is_over = view.experiment.state() == Phase::Stopped;
        context.shipped.clone_from(&view.experiment.shipped_variant);
        let has_holdout = inputs.optimizer.iter().any(|optimizer| optimizer.holdout);
        context.holdout = has_holdout.then(|| inputs.arms.len().saturating_sub(1));
        context.block = findings
            .iter()
            .find(|finding| finding.blocks)
            .cloned()
            .map(ResultNote::from);

        let mut found = judge_in(&inputs, &context)
            .map_err(|error| featureops_core::refusal::not_now(error.to_string()))?;
        let mut quality: Vec<HygieneFinding> = Vec::new();
        for finding in findings
            .into_iter()
            .filter(|finding| applies(finding, view, &found.result))
            .collect::<Vec<_>>()
        {
            // Returning users always have events after their window.
            quality.extend(
                (finding.id != FindingId::OutsideWindow).then(|| super::hygiene::message(&finding)),
            );
            let is_fault = finding.id == FindingId::Diluted && is_crossing_a_fault(&inputs);
            let is_note = (NOTES.contains(&finding.id) && !is_fault)
                || (finding.id == FindingId::NoTraffic && view.rows > 0);
            let list = if is_note {
                &mut found.result.notes
            } else {
                &mut found.result.warnings
            };

            if list
                .iter()
                .all(|note| (note.id.as_str(), note.blocks) != (finding.id, finding.blocks))
            {
                list.push(finding.into());
            }
        }

        if super::segments::is_too_early(&found.result) {
            found.result.segments.clear();
        }
        found.result.name.clone_from(&view.experiment.name);
        found.result.external = view.experiment.external.is_some();
        found.result.action = action(view, &found);
        found.result.outlook = outlook(view, &found);
        let questions = direction_questions(view, &found);
        let result = &mut found.result;
        result.warnings.extend(questions);
        result.notes.extend(first_complete_users(view, result));
        super::confirmation::advise(result, &view.experiment);
        result.warnings.extend(stale(view, result));
        result.warnings.sort_by_key(|warning| !warning.blocks);
        result.notes.extend(
            winners_curse(result)
                .into_iter()
                .chain(events_of_others(view)),
        );

        let is_listed = |note: &&ResultNote| {
            quality
                .iter()
                .any(|other| (&other.id, other.blocks) == (&note.id, note.blocks))
        };

        let missing: Vec<ResultNote> = result
            .warnings
            .iter()
            .filter(|warning| !is_listed(warning))
            .cloned()
            .collect();

        quality.extend(
            missing
                .into_iter()
                .map(|ResultNote { id, text, blocks }| HygieneFinding { id, text, blocks }),
        );

        quality.sort_by_key(|finding| !finding.blocks);
        Ok(Self {
            found,
            quality,
            inputs,
        })
    }
}

/// Whether a finding about the ledger's counts also concerns the result.
fn applies(finding: &Finding, view: &ExperimentView, result: &ExperimentResult) -> bool {
    let is_silent = |row: &MetricResult| {
        row.unavailable.is_empty() && row.cells.iter().all(|cell| cell.total == 0.0)
    };
    let is_guardrail = |row: &&MetricResult| {
        row.metric
            .as_ref()
            .is_some_and(|metric| metric.role() == Role::Guardrail)
    };

    match FindingId::of(finding.id) {
        _ if OF_LEDGER.contains(&finding.id) => !is_from_history(&view.inputs),
        // A metric of a later period, such as retention, has no events before users reach it.
        Some(FindingId::NoOutcomes) => {
            result.metrics.first().is_some_and(is_silent) && result.users > 0
        }
        // Rare and slow events need time, too.
        Some(FindingId::SilentGuardrail) => {
            let is_due = |row: &&MetricResult| {
                row.metric
                    .as_ref()
                    .is_some_and(|metric| !result.open_guardrails.contains(&metric.metric))
            };

            result
                .metrics
                .iter()
                .filter(is_guardrail)
                .filter(is_due)
                .any(is_silent)
        }
        Some(FindingId::NoTraffic) => view.experiment.enrollment_close_time.is_none(),
        Some(FindingId::Zombie) => {
            result.open_guardrails.is_empty() && result.verdict_time.is_none()
        }
        _ => true,
    }
}

fn stale(view: &ExperimentView, result: &ExperimentResult) -> Option<ResultNote> {
    let age_ms = view.inputs.log_time_ms - unix_ms(result.data_time.as_ref()?);
    let is_stale = age_ms > STALE_MS
        && view.experiment.state() == Phase::Running
        && result.reading() != Reading::Blocked;
    let text = format!(
        "The result is {} hours old. Check the cluster's health.",
        age_ms / 3_600_000
    );
    is_stale.then(|| note("stale", text))
}

fn note(id: &str, text: String) -> ResultNote {
    ResultNote {
        id: id.to_owned(),
        text,
        blocks: false,
    }
}

/// Asks for the direction of each guardrail that has moved without one.
fn direction_questions(view: &ExperimentView, found: &Judgement) -> Vec<ResultNote> {
    let ask = |metric: &str| {
        let metric = super::names::metric(view, metric);
        let text = format!(
            "The guardrail {metric} has moved, and nobody has said whether higher or lower is better. Say so in the metric's definition."
        );
        note(NEEDS_DIRECTION, text)
    };

    found.guardrails_without_direction().map(ask).collect()
}

/// For each metric with a window of over a week that nobody has completed: when the first users will have.
fn first_complete_users(view: &ExperimentView, result: &ExperimentResult) -> Vec<ResultNote> {
    let first_exposure_ms = match &view.experiment.external {
        Some(external) => external.start_time.as_ref().map(unix_ms),
        None => view
            .strata
            .first()
            .map(|cohort| 60_000 * i64::from(cohort.start_minute)),
    };
    let describe = |row: &MetricResult| {
        let metric = row.metric.as_ref()?;
        let window_ms = 60_000 * i64::from(metric.window_minutes);
        let complete_ms = first_exposure_ms? + window_ms;
        let is_open = view.experiment.end_time.is_none() && complete_ms > view.inputs.log_time_ms;

        (is_open && window_ms > 7 * DAY_MS).then(|| {
            let text = format!(
                "The first users complete the {}-day window of {} on {:.10}.",
                window_ms / DAY_MS,
                super::names::metric(view, &metric.metric),
                timestamp(complete_ms).to_string()
            );
            note("first_complete", text)
        })
    };

    result.metrics.iter().filter_map(describe).collect()
}

fn winners_curse(result: &ExperimentResult) -> Option<ResultNote> {
    let cell = result
        .metrics
        .first()?
        .cells
        .iter()
        .find(|cell| cell.variant == result.variant)?;
    let lift = planning_lift(cell).filter(|lift| (lift / cell.lift() - 1.0).abs() > 0.05)?;
    let text = format!(
        "A test tends to end at a lucky moment, so the lift to plan for, {}, is smaller than the measured one.",
        percent(lift)
    );
    (result.reading() == Reading::Better).then(|| note("winners_curse", text))
}

/// Many events of other users are no sign of bias, but most of them may be.
fn events_of_others(view: &ExperimentView) -> Option<ResultNote> {
    let of = |name: &str| view.verdicts.get(name).copied().unwrap_or(0);
    // Each user's first exposure is among the counted events.
    let others = of("NO_EXPOSURE");
    let counted = of("COUNTED").saturating_sub(view.rows);
    let text = format!(
        "Most events of these metrics ({}) belong to users outside the experiment, or to a key that changed at sign-in \
         without an anonymousId.",
        count_text(others)
    );
    (others >= EVENTS_MIN && others > counted).then(|| note("no_exposure", text))
}

/// New users over the last week, by their own times. `None` in the first hour.
fn users_per_day(view: &ExperimentView) -> Option<f64> {
    let now = view.inputs.log_time_ms / 60_000;
    let users = |cohort: &Stratum| cohort.arms.iter().map(|arm| arm.units as f64).sum::<f64>();
    let is_recent = |cohort: &&Stratum| {
        i64::from(cohort.start_minute + cohort.minutes) > now - 7 * 1_440 && users(cohort) > 0.0
    };
    let minutes = now - i64::from(view.strata.iter().find(is_recent)?.start_minute);
    let recent: f64 = view.strata.iter().filter(is_recent).map(users).sum();
    let recent = recent * super::external::counted_share(view);
    (minutes >= 60).then(|| recent / view.kept * 1_440.0 / minutes as f64)
}

fn outlook(view: &ExperimentView, found: &Judgement) -> Vec<DetectableEffect> {
    let result = &found.result;
    if view.experiment.state() != Phase::Running
        || view.experiment.external.is_some()
        || has_no_winner(result)
        || !matches!(result.reading(), Reading::Early | Reading::Inconclusive)
    {
        return Vec::new();
    }

    let is_open = view.experiment.enrollment_close_time.is_none();
    let per_day = users_per_day(view).filter(|_| is_open);
    if let Some(last_look_ms) = found.last_look_ms() {
        let close_ms = view
            .inputs
            .optimizer
            .as_ref()
            .map_or(0, |optimizer| optimizer.planned_close_ms);

        let days = (close_ms - view.inputs.log_time_ms).max(0) as f64 / DAY_MS as f64;
        let more = if is_open {
            per_day.map(|daily_users| daily_users * days)
        } else {
            Some(0.0)
        };

        let point = |more: f64| {
            let users = result.enrolled_users as f64 + more;
            Some(DetectableEffect {
                time: Some(timestamp(last_look_ms)),
                users: users as u64,
                lift: found.detectable(users)?,
            })
        };

        return Vec::from_iter(more.and_then(point));
    }

    let complete_ms = view.inputs.log_time_ms + found.follow_up_ms();
    let step_ms = if found.follow_up_ms() < 3_600_000 {
        60_000
    } else {
        3_600_000
    };

    let point = |days: i64| {
        let more = if days == 0 {
            0.0
        } else {
            per_day? * days as f64
        };

        let users = result.enrolled_users as f64 + more;
        let time_ms =
            (complete_ms + days * DAY_MS).max(result.verdict_time.as_ref().map_or(0, unix_ms));
        let time = Some(timestamp((time_ms / step_ms + 1) * step_ms));
        Some(DetectableEffect {
            time,
            users: users as u64,
            lift: found.detectable(users)?,
        })
    };

    OUTLOOK_DAYS.into_iter().filter_map(point).collect()
}

/// Whether the experiment can have no winner any more: each treatment is worse, was dropped, or has had its last look.
pub(super) fn has_no_winner(result: &ExperimentResult) -> bool {
    !result.variants.is_empty()
        && result.variants.iter().all(|variant| {
            matches!(
                VerdictWord::of(&variant.verdict),
                Some(VerdictWord::Kill | VerdictWord::Iterate)
            )
        })
}

/// Whether a closed experiment is inconclusive although all of its windows are complete.
pub(super) fn is_exhausted(view: &ExperimentView, result: &ExperimentResult) -> bool {
    let window_ms = result
        .metrics
        .first()
        .and_then(|row| row.metric.as_ref())
        .map(|metric| 60_000 * i64::from(metric.window_minutes));
    let complete_ms = view
        .experiment
        .enrollment_close_time
        .as_ref()
        .zip(window_ms)
        .map(|(closed, window)| unix_ms(closed) + window);
    result.reading() == Reading::Inconclusive
        && complete_ms.is_some_and(|ms| ms <= view.inputs.log_time_ms)
}

/// Whether the phase has ended without a variant that is ready to ship, so that waiting cannot help.
fn is_cut_short(view: &ExperimentView, found: &Judgement) -> bool {
    let optimizer = view.inputs.optimizer.as_ref();
    let follow_up = optimizer.and_then(|optimizer| optimizer.follow_up.as_ref());
    let is_ready = found.assessment.winner().is_some()
        && found.doubtful.is_empty()
        && found.result.open_guardrails.is_empty();

    follow_up.is_some_and(|follow_up| follow_up.end_ms != 0) && !is_ready
}

const fn after_cut(view: &ExperimentView) -> &'static str {
    if view.experiment.enrollment_close_time.is_some() {
        "Its phase ended when users lost their variants, and no more can join, so stop the experiment."
    } else {
        "Its phase ended when users lost their variants. Let them in again to start a new phase, or stop the experiment."
    }
}

/// Names no command, because the console shows it too.
fn action(view: &ExperimentView, found: &Judgement) -> String {
    let result = &found.result;
    let is_automatic = auto_promotes(&view.inputs);
    let has_ended_elsewhere = view
        .experiment
        .external
        .as_ref()
        .is_some_and(|external| external.end_time.is_some());

    let listed = |keys: &[String]| super::names::metrics(view, keys, ", ");

    match (view.experiment.state(), result.reading()) {
        (Phase::Draft, _) => "Start the experiment.".to_owned(),
        (Phase::Stopped | Phase::Unspecified, _) => String::new(),
        (Phase::Tripped, _) => "Fix the cause and resume the flag, or stop the experiment.".to_owned(),
        (_, Reading::Blocked) => "Do not decide on these numbers. Fix the cause first.".to_owned(),
        _ if found.incomplete_metrics().next().is_some() => {
            "Load what the warnings name before you decide.".to_owned()
        }
        _ if found.guardrails_without_direction().next().is_some() => {
            let guardrails = super::names::metrics(view, found.guardrails_without_direction(), ", ");
            format!("Before you decide, say whether higher or lower is better for {guardrails}.")
        }
        (_, Reading::Early) if has_ended_elsewhere => {
            "Events after its end do not count, so these windows cannot finish. If the users kept their variant, load the \
             exposures again with a later end. Otherwise, count the events after the stop in a query."
                .to_owned()
        }
        _ if has_ended_elsewhere => {
            "Once all of its events are loaded, stop the experiment. That keeps the result for later designs."
                .to_owned()
        }
        (_, Reading::Mixed) => {
            "Decide whether the gain is worth the harm; it will not ship automatically.".to_owned()
        }
        (Phase::Running, _) if is_automatic && has_no_winner(result) && ends_by_itself(view, result) => {
            "It has no winner, and ends automatically.".to_owned()
        }
        _ if has_no_winner(result) => "Stop the experiment.".to_owned(),
        _ if is_cut_short(view, found) => after_cut(view).to_owned(),
        (_, Reading::Better) if found.assessment.winner().is_some() && !found.awaited_loads.is_empty() => {
            format!(
                "Load the latest events of the guardrail {}; the ship waits for them.",
                listed(&found.awaited_loads)
            )
        }
        (_, Reading::Better) if !found.lost_metrics().is_empty() => {
            let lost = super::names::metrics(view, found.lost_metrics(), ", ");
            format!("Check {lost} yourself before you ship it; it will not ship automatically.")
        }
        (_, Reading::Better) if !found.doubtful.is_empty() => {
            format!("Keep it running until it is clear whether it harms {}.", listed(&found.doubtful))
        }
        (_, Reading::Better) if found.assessment.winner().is_some() => {
            let open = listed(&result.open_guardrails);
            let until = found
                .guardrails_complete_ms
                .map(|ms| {
                    format!(
                        ", until {}",
                        featureops_text::words::time(Some(&timestamp(ms / 60_000 * 60_000)))
                    )
                })
                .unwrap_or_default();

            let afterwards = match is_from_history(&view.inputs) {
                true => "harm that shows later opens an incident",
                false => "later harm goes unseen without the event history",
            };

            match (open.is_empty(), is_automatic) {
                (true, true) if view.experiment.enrollment_close_time.is_some() => {
                    "It ships automatically once its minimum duration has passed.".to_owned()
                }
                (true, true) => "It ships automatically after its confirmation.".to_owned(),
                (true, false) if view.experiment.external.is_some() => {
                    format!(
                        "Ship '{}' in the system that assigns the users, and stop the experiment.",
                        result.variant
                    )
                }
                (true, false) => format!("Ship '{}'.", super::names::variant(view, &result.variant)),
                (false, _) => format!(
                    "{} for users to complete the window of the guardrail {open}{until}. If you ship sooner, {afterwards}.",
                    if is_automatic { "The automatic ship waits" } else { "Wait" }
                ),
            }
        }
        (Phase::Paused, Reading::Early | Reading::Inconclusive) => {
            "Resume the experiment, or stop it.".to_owned()
        }
        (_, Reading::Early | Reading::Inconclusive) if !found.stopped_loads.is_empty() => {
            format!(
                "Load the latest events of {}; the recommendation waits for them.",
                listed(&found.stopped_loads)
            )
        }
        (_, Reading::Inconclusive) if found.last_look_ms().is_some() => {
            let due = found.last_look_ms().map(|ms| timestamp(ms / 60_000 * 60_000));
            format!("Wait for the last look, which is due at {}.", featureops_text::words::time(due.as_ref()))
        }
        _ if is_exhausted(view, result) => "No more users can join, so stop the experiment.".to_owned(),
        (_, Reading::Inconclusive) => {
            "Keep it running, or stop it if no change within the interval would matter.".to_owned()
        }
        _ => "Keep it running.".to_owned(),
    }
}

/// Whether its owner stops it, or proposes to.
pub(super) fn ends_by_itself(view: &ExperimentView, result: &ExperimentResult) -> bool {
    result.last_look_time.is_some()
        || result.variants.iter().all(|variant| variant.dropped)
        || view
            .inputs
            .optimizer
            .as_ref()
            .is_some_and(|optimizer| optimizer.in_campaign)
}
