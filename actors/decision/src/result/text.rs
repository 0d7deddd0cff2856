//! A result's sentences. They are written last, from its numbers, and no decision records them.

pub(super) use featureops_proto::internal::number::count;
use featureops_proto::internal::number::lift as percent;
use featureops_proto::timestamp;
use featureops_proto::v1::result_metric::Form;
use featureops_proto::v1::{MetricCell, MetricResult, ResultNote};

use super::ruling::Ruling;
use super::scorecard::{Doubt, Scorecard};
use super::table::Row;
use super::users::{Basis, least_minutes};
use crate::assessment::USERS_MIN;
use crate::estimator;
use crate::estimator::interval::{ALPHA, Look};
use crate::harms::Harm;
pub(super) use crate::number::amount;
use crate::sums::{followed, users};
use crate::timing::span;

pub(super) const DROPPED: &str = " It was dropped, because it is unlikely to be the best variant.";

/// `+12.3% (95% interval +4.0% to +21.2%)`, or the same of the difference if there is no lift.
fn change(form: Form, cell: &MetricCell, alpha: f64) -> String {
    let level = amount(100.0 - 100.0 * alpha);
    if let Some(lift) = cell.lift {
        let interval = match (cell.lift_lower.map(percent), cell.lift_upper.map(percent)) {
            (Some(lower), Some(upper)) => format!("{lower} to {upper}"),
            (Some(lower), None) => format!("above {lower}"),
            (None, Some(upper)) => format!("below {upper}"),
            (None, None) => "unbounded".to_owned(),
        };

        return format!("{} ({level}% interval {interval})", percent(lift));
    }

    let (scale, unit) = if form == Form::Proportion {
        (100.0, " percentage points")
    } else {
        (1.0, "")
    };

    let [estimate, lower, upper] = [
        cell.difference(),
        cell.difference_lower(),
        cell.difference_upper(),
    ]
    .map(|difference| {
        format!(
            "{}{}",
            if difference > 0.0 { "+" } else { "" },
            amount(scale * difference)
        )
    });

    format!("{estimate}{unit} ({level}% interval {lower} to {upper})")
}

/// `purchase changes by +12.3% (...)`; `None` without a comparison.
fn movement(row: &MetricResult, name: &str, arm: usize, alpha: f64) -> Option<String> {
    let metric = row.metric.as_ref()?;
    let cell = row.cells.get(arm).filter(|cell| cell.p_value.is_some())?;
    Some(format!(
        "{name} changes by {}",
        change(metric.form(), cell, alpha)
    ))
}

/// One metric's change under a variant, as a sentence.
#[must_use]
pub fn harm_text(row: &MetricResult, arm: usize) -> String {
    let key = row.metric.as_ref().map_or("", |metric| &metric.metric);
    named_harm_text(row, key, arm)
}

/// As [`harm_text`], with what to call the metric.
pub(super) fn named_harm_text(row: &MetricResult, name: &str, arm: usize) -> String {
    movement(row, name, arm, ALPHA)
        .map(|text| format!("{text}."))
        .unwrap_or_default()
}

pub(super) fn variant(
    board: &Scorecard,
    arm: usize,
    ruling: Ruling<'_>,
    harmed: &[&Row],
    suspicion: Option<&Harm>,
    is_over: bool,
) -> String {
    let name = board.variant_name(arm);
    let control = board.variant_name(0);
    let moves = |row: &Row| {
        movement(
            &row.result,
            board.metric_name(&row.metric.metric),
            arm,
            board.test.alpha,
        )
    };
    let primary = board.rows.first();
    let metric = primary.map_or("", |row| board.metric_name(&row.metric.metric));
    let moved = primary.and_then(moves);
    let change = moved.as_deref().unwrap_or_default();
    let better = format!("'{name}' is better than '{control}': {change}.");
    let harms = harmed
        .iter()
        .copied()
        .filter_map(moves)
        .collect::<Vec<_>>()
        .join("; ");

    let yet = if is_over { "" } else { " yet" };
    let mut text = match ruling {
        Ruling::Harmful(harm) => format!("'{name}' harms a guardrail: {}", harm.text),
        Ruling::Tripped => format!("'{name}' was rolled back by a guardrail."),
        Ruling::Retired => format!("'{name}' harmed a guardrail and was retired."),
        Ruling::Blocked(block) => format!("The data cannot be trusted. {}", block.text),
        Ruling::Early | Ruling::Unmeasured if !board.primary.unavailable.is_empty() => {
            "The first result is being computed.".to_owned()
        }
        Ruling::Early | Ruling::Unmeasured if users(&followed(&board.primary, 0)) == 0 => {
            format!("No user has enrolled{yet}.")
        }
        Ruling::Early => {
            let so_far = moved
                .map(|movement| format!(" So far, under '{name}', {movement}."))
                .unwrap_or_default();
            let why = if is_over {
                "The experiment ended before enough users"
            } else {
                "Too few users"
            };

            format!(
                "{why} {} time to convert, so there is no verdict{yet}.{so_far}",
                if is_over { "had" } else { "have had" }
            )
        }
        Ruling::Unmeasured
            if primary.is_some_and(|row| {
                row.of(arm)
                    .is_some_and(|compared| compared.estimate.has_enough_users())
            }) =>
        {
            format!(
                "No user differs from another in {metric}{yet}, so '{name}' cannot be compared with '{control}'."
            )
        }
        Ruling::Unmeasured => format!(
            "'{name}' cannot be compared with '{control}'{yet}: each needs {} users with data for {metric}.",
            estimator::USERS_MIN
        ),
        Ruling::Worse => format!("'{name}' is worse than '{control}': {change}."),
        Ruling::Recovering => {
            format!(
                "'{name}' is worse than '{control}': {change}. But it leads among recent users."
            )
        }
        Ruling::Inconclusive => {
            format!("There is no clear difference between '{name}' and '{control}'{yet}: {change}.")
        }
        Ruling::Mixed => {
            return format!("'{name}' improves {metric} but does harm: {change}; {harms}.");
        }
        Ruling::NeedsDirection => {
            let moved = board.rows.iter().filter(|row| row.needs_direction(arm));
            let changes: Vec<String> = moved.filter_map(moves).collect();
            format!(
                "'{name}' improves {metric} but may do harm: {change}; {}.",
                changes.join("; ")
            )
        }
        Ruling::Suspected(_) | Ruling::Ship => better,
        Ruling::Searching => format!("{better} The search has more values to try."),
        Ruling::Excluded => format!("{better} It is excluded, so only a person can ship it."),
        Ruling::Contested => format!("{better} It is not clearly the best variant."),
    };

    let is_stopped = matches!(
        ruling,
        Ruling::Harmful(_) | Ruling::Tripped | Ruling::Retired | Ruling::Blocked(_)
    );

    if !harms.is_empty() && !matches!(ruling, Ruling::Harmful(_)) {
        text.push_str(&format!(" It also does harm: {harms}."));
    } else if !is_stopped && let Some(harm) = suspicion {
        text.push_str(&format!(
            " It may harm a guardrail and gains no traffic: {}",
            harm.text
        ));
    }

    text
}

/// Which users count and why. `None` if everyone does, without a rule.
pub(super) fn follow_up(board: &Scorecard) -> Option<String> {
    let settings = board.follow_up?;
    let minutes = board.counted.minutes.max(least_minutes(&board.primary));
    let [counted, enrolled] =
        [minutes, 0].map(|followed_minutes| users(&followed(&board.primary, followed_minutes)));
    let who = if counted == enrolled {
        format!("all {} users", count(counted))
    } else {
        format!("the {} of {} users", count(counted), count(enrolled))
    };

    let full = settings.full();
    let window = span(settings.window.into());
    let time = span(minutes.into());
    let is_cut = full.is_some_and(|full| full < settings.window);
    let needed = match full {
        Some(full) if is_cut => format!("the minimum duration of {}", span(full.into())),
        _ => format!("the metric's window of {window}"),
    };

    let sooner = "so a variant that only converts sooner may look better.";
    Some(match (board.counted.basis, full) {
        (Basis::Complete, Some(0)) => format!(
            "Every user counts at once, because the minimum duration is under a minute. Conversions can take up to \
             {window}, {sooner}"
        ),
        (Basis::Complete, _) if is_cut => {
            format!(
                "Based on {who} followed for {needed}. That is less than the metric's window of {window}, {sooner}"
            )
        }
        (Basis::Complete, _) => format!("Based on {who} followed for {needed}."),
        (Basis::LastLook, _) => {
            format!(
                "This is the last look, at {who}. Later events do not change its primary metric."
            )
        }
        (Basis::Shortened, _) => {
            let margin = board.counted.margin;
            let control = board
                .rows
                .first()
                .and_then(|row| row.result.cells.first()?.mean)
                .filter(|mean| *mean != 0.0);

            let margin = control.map_or_else(
                || amount(margin),
                |control_mean| format!("{:.1}%", 100.0 * margin / control_mean.abs()),
            );

            format!(
                "Based on {who} followed for {time}, because few conversions come later in {needed}. The interval is \
                 {margin} wider on each side to allow for those."
            )
        }
        (Basis::DeclaredEnd | Basis::Everyone, _) => {
            format!("Based on {who}, each followed since their first exposure.")
        }
        (Basis::CutShort, _) if minutes == 0 => {
            format!("Early reading: follow-up ended before users had completed {needed}.")
        }
        (Basis::CutShort, _) => format!(
            "Early reading: follow-up ended before enough users had completed {needed}. It shows {who} followed for \
             at least {time}."
        ),
        (Basis::Early, None) if settings.has_ended => {
            "Early reading: follow-up ended before the experiment's minimum duration.".to_owned()
        }
        (Basis::Early, None) => format!(
            "Early reading: the metric's window is as long as the experiment, whose minimum duration ends at {}.",
            timestamp(settings.declared_end_ms / 1_000 * 1_000)
        ),
        (Basis::Early, Some(_)) => format!(
            "Early reading: a variant that only converts sooner looks better at first, so a verdict needs {USERS_MIN} \
             users per variant, or half of a smaller audience, who have completed {needed}."
        ),
    })
}

/// What an experiment's duration means for its intervals, before the last look.
fn duration(board: &Scorecard) -> Option<String> {
    let settings = board
        .follow_up
        .filter(|follow_up| follow_up.look == Look::Interim)?;
    let wider = "so the primary metric's interval is wider than in a test without an end";
    Some(match settings.close_ms {
        Some(close_ms) if !settings.has_ended => format!(
            "Enrollment ends at {}, and the last look follows when all windows are complete. That look has most of the \
             error budget, {wider} until then.",
            timestamp(close_ms / 1_000 * 1_000)
        ),
        _ => format!(
            "The test was cut short, and has no last look. That look had most of the error budget, {wider}."
        ),
    })
}

/// About metrics that look worse under the winner.
pub(super) fn doubt(board: &Scorecard, metrics: &[Doubt]) -> Option<ResultNote> {
    let sentence = |doubt: &Doubt| {
        let lift = doubt
            .lift
            .map(|lift| format!(" ({})", percent(lift)))
            .unwrap_or_default();
        let evidence = if doubt.is_significant_so_far {
            ". That is significant among all users so far, but not yet among those whose data are complete"
        } else {
            ", though that is not significant"
        };
        format!(
            "The winner may harm {}{lift}{evidence}.",
            board.metric_name(&doubt.metric)
        )
    };
    let text = metrics.iter().map(sentence).collect::<Vec<_>>().join(" ");
    (!metrics.is_empty()).then(|| ResultNote {
        id: "possible_harm".to_owned(),
        text,
        blocks: false,
    })
}

/// How to read the numbers.
pub(super) fn notes(board: &Scorecard) -> Vec<ResultNote> {
    let mut notes = Vec::new();
    let mut say = |id: &str, text: String| {
        notes.push(ResultNote {
            id: id.to_owned(),
            text,
            blocks: false,
        })
    };

    follow_up(board)
        .into_iter()
        .for_each(|text| say("follow_up", text));
    duration(board)
        .into_iter()
        .for_each(|text| say("duration", text));
    let names = |holds: &dyn Fn(&Row) -> bool| {
        let rows = board
            .rows
            .iter()
            .filter(|row| holds(row))
            .map(|row| board.metric_name(&row.metric.metric));

        Some(rows.collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty())
    };

    let any = |row: &Row, holds: fn(&estimator::Estimate) -> bool| {
        row.compared
            .iter()
            .flatten()
            .any(|compared| holds(&compared.estimate))
    };

    let first = board.primary.groups.first().map(|group| group.cohort);
    if board
        .primary
        .groups
        .iter()
        .any(|group| Some(group.cohort) != first)
    {
        let text = "The weights changed, so lifts compare users who enrolled under the same weights. They can differ \
                    from the ratio of the plain values.";
        say("reallocated", text.to_owned());
    }

    if names(&|row| any(row, |estimate| estimate.omits_cohorts)).is_some() {
        say(
            "omitted",
            "A comparison leaves out the users who enrolled while one of its variants had no traffic."
                .to_owned(),
        );
    }

    if let Some(names) = names(&|row| any(row, |estimate| estimate.unadjusted.is_some())) {
        say(
            "cuped",
            format!(
                "The lift in {names} is adjusted for what was known of each user before their exposure (CUPED)."
            ),
        );
    }

    if let Some(names) = names(&|row| row.result.early && !board.counted.is_early()) {
        say(
            "longer_window",
            format!(
                "Some users have not completed the longer window of {names}, so later events can change it."
            ),
        );
    }

    notes
}
