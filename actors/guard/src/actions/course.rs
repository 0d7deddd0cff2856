//! What is decided about a rollout apart from harm to its variant: steps back, retries, restarts and the deadline.

use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::totals_check::Outcome;
use featureops_proto::v1::{
    GuardAction, GuardDecision, GuardEvidence, GuardInputs, GuardReading, GuardRule, GuardStage,
    GuardTurn, RolloutCourse, TotalsCheck,
};

use crate::data::periods::{HORIZON, LASTING_DOUBT_PERIODS};

/// From this many breaches on, a rollout is a suspect.
const SUSPECT_BREACHES: u32 = 2;
/// A breach that outlasts its step back by this long is an incident, whatever its cause.
pub(crate) const LASTING_BREACH_PERIODS: i64 = 30;
/// A route is broken from this share of failures on.
const BROKEN_FAILURE_RATE: f64 = 0.85;
const MIN_BROKEN_FAILURES: f64 = 4.5;
/// A step back has changed nothing if this part of the rise is left at half of the share or less.
const UNCHANGED_PART: f64 = 0.8;
/// A decision's record keeps this many checks of the totals, so it may rest on no others.
pub(crate) const RECORDED_CHECKS: usize = 16;

pub(crate) fn of(inputs: &GuardInputs) -> Option<(&GuardStage, &RolloutCourse)> {
    let stage = inputs.stage.as_ref()?;
    Some((stage, stage.course.as_ref()?))
}

/// Whether a rollout stays stepped back until a person acts.
#[must_use]
pub fn is_suspect(course: &RolloutCourse) -> bool {
    course.breach.is_some() && course.breaches >= SUSPECT_BREACHES
}

pub(crate) fn only_holds(check: &TotalsCheck) -> bool {
    check
        .reading
        .iter()
        .flat_map(|reading| &reading.rule)
        .any(|rule| rule.hold_only)
}

/// Whether a check covers all requests of a service, or all traffic.
pub(crate) fn is_service_wide(check: &TotalsCheck) -> bool {
    let mut rules = check.reading.iter().flat_map(|reading| &reading.rule);
    !check.of_audience && rules.all(|rule| rule.route.is_empty())
}

/// Whether the rollout has kept its share through its present breach, which looks like an outage.
#[must_use]
pub fn waits_out_outage(course: &RolloutCourse) -> bool {
    course
        .breach
        .as_ref()
        .is_some_and(|breach| breach.is_outage)
}

/// Whether a breach has left the rollout at a lower share than it had. Otherwise a breach only pauses it.
#[must_use]
pub fn has_lost_share(course: &RolloutCourse) -> bool {
    course.breach.is_some() && !course.has_outside_cause && !waits_out_outage(course)
}

/// The first totals that keep a rollout at its stage. With many routes some always look doubtful, so they delay only the end.
#[must_use]
pub fn doubt(inputs: &GuardInputs) -> Option<&TotalsCheck> {
    let is_last = inputs
        .stage
        .as_ref()
        .is_some_and(|stage| stage.next_basis_points == 0);
    inputs.totals_checks.iter().find(|check| {
        let is_whole = check
            .reading
            .iter()
            .flat_map(|reading| &reading.rule)
            .all(|rule| rule.route.is_empty());
        check.outcome() == Outcome::Breached
            || (check.outcome() > Outcome::Normal && (is_whole || is_last))
    })
}

/// Whether the totals over all traffic are beyond their limit, or were so at the last step back.
pub(crate) fn may_be_outage(inputs: &GuardInputs) -> bool {
    let earlier = of(inputs).and_then(|(_, course)| course.breach.as_ref());
    inputs
        .totals_checks
        .iter()
        .chain(earlier)
        .any(|check| check.outcome() == Outcome::Breached && is_service_wide(check))
}

pub(crate) fn reads_route_errors(rule: &GuardRule) -> bool {
    !rule.route.is_empty() && !rule.hold_only && rule.metric.ends_with(".error")
}

pub(crate) fn is_broken(reading: &GuardReading) -> bool {
    reading.rule.as_ref().is_some_and(reads_route_errors)
        && reading.value >= BROKEN_FAILURE_RATE
        && reading.value * reading.events >= MIN_BROKEN_FAILURES
}

/// The routes and jobs that nearly always fail during the watch, while all other totals are normal. A step back cannot test
/// them, because a rare job may not run again before the retry.
pub(crate) fn broken_routes(inputs: &GuardInputs) -> impl Iterator<Item = &GuardReading> {
    let is_isolated = of(inputs)
        .is_some_and(|(stage, course)| stage.basis_points == 10_000 && course.breach.is_none())
        && inputs
            .totals_checks
            .iter()
            .all(|check| !is_service_wide(check) || check.outcome() == Outcome::Normal);
    let worse = inputs
        .totals_checks
        .iter()
        .filter(move |check| is_isolated && check.outcome() > Outcome::Normal);
    worse
        .flat_map(|check| &check.reading)
        .filter(|reading| is_broken(reading))
}

/// Whether nothing of the second comparison keeps a rollout from its next stage, or from completing.
pub(crate) fn may_advance(inputs: &GuardInputs) -> bool {
    of(inputs).is_none_or(|(stage, course)| {
        course.breach.is_none()
            && doubt(inputs).is_none()
            && inputs.new_version.is_empty()
            && (stage.next_basis_points > 0 || inputs.open_incident == 0)
    })
}

/// The last share that had normal totals. An outage leaves the share as it is.
pub(crate) fn lower_share(stage: &GuardStage, breach: &TotalsCheck) -> u32 {
    if breach.is_outage {
        return stage.basis_points;
    }
    let lower = || stage.lower_basis_points.iter().copied();
    lower()
        .rfind(|share| *share < breach.basis_points)
        .or(lower().next())
        .unwrap_or(stage.basis_points)
}

fn has_waited(inputs: &GuardInputs, course: &RolloutCourse) -> bool {
    inputs.log_time_ms - course.step_back_ms >= HORIZON * inputs.period_ms
}

fn decision(turn: GuardTurn) -> GuardDecision {
    GuardDecision {
        turn: turn.into(),
        ..GuardDecision::default()
    }
}

/// The reading that shows an outside cause: the first step back changed nothing, and the variant is no worse than control.
fn outside_cause(inputs: &GuardInputs) -> Option<&GuardReading> {
    let (stage, course) = of(inputs)?;
    let breach = course.breach.as_ref()?;
    let before = breach.reading.as_ref()?;

    let is_tested = course.basis_points_before_breach >= (2 * stage.basis_points).max(1)
        && !is_suspect(course)
        && has_waited(inputs, course);

    let mut lasting = inputs
        .totals_checks
        .iter()
        .take(RECORDED_CHECKS)
        .filter(|check| {
            check.outcome() == Outcome::Breached
                && check.of_audience == breach.of_audience
                && !check.variant_is_worse
        })
        .flat_map(|check| &check.reading);

    lasting.find(|now| {
        let part_left = (now.value - before.expected) / (before.value - before.expected);
        is_tested && now.rule == before.rule && part_left >= UNCHANGED_PART
    })
}

/// The decision to ask a person, unless the rollout has asked at this stage already.
pub(crate) fn ask(inputs: &GuardInputs) -> Option<GuardDecision> {
    let (_, course) = of(inputs)?;
    (!course.has_asked).then(|| decision(GuardTurn::Ask))
}

/// The decision to ask a person about a watch that has taken three times as long as planned.
pub(crate) fn long_watch(inputs: &GuardInputs) -> Option<GuardDecision> {
    let (stage, _) = of(inputs)?;
    let question = ask(inputs)?;
    let is_due = (1..=inputs.log_time_ms).contains(&stage.long_watch_ms);
    is_due.then_some(question)
}

/// `shared` are the absolute limits that are crossed without evidence against the variant.
pub(crate) fn step_back(inputs: &GuardInputs, shared: &[GuardReading]) -> Option<GuardDecision> {
    let (stage, course) = of(inputs)?;
    if course.has_outside_cause || outside_cause(inputs).is_some() {
        return None;
    }

    let of_limit = |reading: &GuardReading| TotalsCheck {
        reading: Some(reading.clone()),
        outcome: Outcome::Breached.into(),
        limit: reading.expected,
        basis_points: stage.basis_points,
        ..TotalsCheck::default()
    };

    let of_totals = inputs
        .totals_checks
        .iter()
        .filter(|check| check.outcome() == Outcome::Breached && !only_holds(check));

    let is_rejected = |check: &TotalsCheck| {
        check
            .reading
            .iter()
            .any(|reading| inputs.rejected.iter().any(|old| old.rule == reading.rule))
    };

    let breach = of_totals
        .cloned()
        .chain(shared.iter().map(of_limit))
        .find(|check| !is_rejected(check))?;

    // A leak in the variant also harms control long after an increase. So an outage that lasts is tested by a step back too.
    let may_still_end = waits_out_outage(course)
        && !breach.variant_is_worse
        && inputs.log_time_ms - course.step_back_ms < LASTING_BREACH_PERIODS * inputs.period_ms;
    let is_due = course.breach.is_none()
        || (has_waited(inputs, course)
            && !may_still_end
            && lower_share(stage, &breach) < stage.basis_points);
    let breaches = course.breaches + u32::from(course.breach.is_none());
    is_due.then(|| GuardDecision {
        action: GuardAction::StepDown.into(),
        findings: breach.reading.iter().cloned().collect(),
        breach: Some(breach),
        ..decision(if breaches >= SUSPECT_BREACHES {
            GuardTurn::Suspect
        } else {
            GuardTurn::StepBack
        })
    })
}

/// A first step back tells nobody, so a breach that it has not ended must. So must a retry that the deadline passes without.
fn lasting_breach(
    inputs: &GuardInputs,
    stage: &GuardStage,
    course: &RolloutCourse,
    harm: Option<&GuardReading>,
) -> Option<GuardDecision> {
    let of_totals = inputs
        .totals_checks
        .iter()
        .find(|check| check.outcome() == Outcome::Breached);

    let of_limit = harm.filter(|reading| reading.evidence() == GuardEvidence::Limit);
    let present = of_totals
        .and_then(|check| check.reading.as_ref())
        .or(of_limit);
    let periods = if waits_out_outage(course) {
        LASTING_DOUBT_PERIODS
    } else {
        LASTING_BREACH_PERIODS
    };
    let has_lasted =
        present.is_some() && inputs.log_time_ms - course.breach_ms >= periods * inputs.period_ms;
    let is_due = has_lasted || (1..=inputs.log_time_ms).contains(&stage.deadline_ms);
    let is_reported = course.is_overdue || is_suspect(course);
    let findings = vec![
        present
            .or(course.breach.as_ref()?.reading.as_ref())?
            .clone(),
    ];

    (is_due && !is_reported).then(|| GuardDecision {
        findings,
        ..decision(GuardTurn::Overdue)
    })
}

/// A guardrail that only holds takes no further step, so its rollout would otherwise wait for the deadline unannounced.
fn is_lasting_hold(inputs: &GuardInputs, stage: &GuardStage, harm: Option<&GuardReading>) -> bool {
    let long_ago = 1..=inputs.log_time_ms - LASTING_BREACH_PERIODS * inputs.period_ms;
    stage.due_ms <= inputs.log_time_ms
        && harm
            .iter()
            .flat_map(|reading| &reading.rule)
            .any(|rule| rule.hold_only)
        && inputs
            .progress
            .iter()
            .any(|progress| long_ago.contains(&progress.held_ms))
}

/// A service-wide reading that has been raised for long. Such readings also show harm that reaches control.
fn lasting_total<'a>(inputs: &'a GuardInputs, stage: &GuardStage) -> Option<&'a GuardReading> {
    let long_ago_ms = inputs.log_time_ms - LASTING_BREACH_PERIODS * inputs.period_ms;
    if stage.due_ms > long_ago_ms {
        return None;
    }
    let is_raised =
        |check: &&TotalsCheck| matches!(check.outcome(), Outcome::Doubtful | Outcome::Breached);
    inputs
        .totals_checks
        .iter()
        .filter(is_raised)
        .flat_map(|check| &check.reading)
        .find(|reading| {
            reading
                .rule
                .as_ref()
                .is_some_and(|rule| rule.hold_only && rule.route.is_empty())
                && reading
                    .onset_time
                    .is_some_and(|onset| featureops_proto::unix_ms(&onset) <= long_ago_ms)
        })
}

/// Probable harm that has lasted, unless a reduction of traffic has opened an incident already.
pub(crate) fn unreported_doubt(inputs: &GuardInputs) -> Option<&GuardReading> {
    let is_reduced = inputs
        .progress
        .iter()
        .any(|progress| progress.action() > GuardAction::Hold);
    if is_reduced {
        return None;
    }
    inputs.lasting_doubt.as_ref()
}

/// The turns that reduce no traffic. `harm` is the first that holds the rollout.
pub(crate) fn turn(inputs: &GuardInputs, harm: Option<&GuardReading>) -> Option<GuardDecision> {
    let (stage, course) = of(inputs)?;
    if course.breach.is_some() {
        let is_crossed = inputs
            .coverage
            .iter()
            .any(|coverage| coverage.problem() == Problem::WarmingUp);

        // What was lost may hold the rest of the breach, or the variant's part in it.
        let has_lost = inputs
            .coverage
            .iter()
            .any(|coverage| coverage.problem() == Problem::LostTelemetry);
        if has_lost {
            return lasting_breach(inputs, stage, course, harm);
        }

        let is_normal = doubt(inputs).is_none()
            && harm.is_none()
            && !is_crossed
            && has_recovered(inputs, course);

        if is_normal && has_waited(inputs, course) && !is_suspect(course) {
            return Some(decision(GuardTurn::Retry));
        }
        if let Some(reading) = outside_cause(inputs)
            && inputs.automatic
            && !stage.waits
            && harm.is_none()
        {
            return Some(GuardDecision {
                findings: vec![reading.clone()],
                ..decision(GuardTurn::Return)
            });
        }

        return lasting_breach(inputs, stage, course, harm);
    }

    if !inputs.new_version.is_empty() {
        return Some(decision(GuardTurn::Restart));
    }
    let is_reported = course.is_overdue || inputs.open_incident != 0 || inputs.proposal_pending;
    let total = lasting_total(inputs, stage);
    // A rollout that waits for an approval is in the inbox, and has no fault to report.
    let awaits_approval = stage.next_needs_approval && course.has_asked;
    let is_due = (!awaits_approval && (1..=inputs.log_time_ms).contains(&stage.deadline_ms))
        || is_lasting_hold(inputs, stage, harm)
        || total.is_some();

    if is_reported {
        None
    } else if let Some(doubt) = unreported_doubt(inputs) {
        Some(GuardDecision {
            findings: vec![doubt.clone()],
            ..decision(GuardTurn::Overdue)
        })
    } else if is_due {
        Some(GuardDecision {
            findings: harm.or(total).into_iter().cloned().collect(),
            ..decision(GuardTurn::Overdue)
        })
    } else {
        long_watch(inputs)
    }
}

/// Whether the series that caused the step back has stopped looking worse, also if it is a single route's.
fn has_recovered(inputs: &GuardInputs, course: &RolloutCourse) -> bool {
    let rule = |check: &TotalsCheck| {
        check
            .reading
            .as_ref()
            .and_then(|reading| reading.rule.clone())
    };
    let breached = course.breach.as_ref().and_then(rule);
    inputs
        .totals_checks
        .iter()
        .all(|check| check.outcome() == Outcome::Normal || rule(check) != breached)
}
