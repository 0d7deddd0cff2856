//! `guard/1`, the policy below feature level 5, and the record and replay that it shares with [`crate::protect`].

use featureops_detection::baseline::{ALERT_LOG_E, Baseline};
use featureops_detection::canary::{Action, Canary, MetricRule, Settings, contrast_log_e, next_stage};
use featureops_detection::{Moments, onset};
use featureops_proto::v1::decision::Status;
use featureops_proto::v1::{
    Decision, GuardAction, GuardArm, GuardBaseline, GuardDecision, GuardInputs, GuardPeriod, GuardReading,
    GuardSeries, Number, Sentence, decision,
};
use featureops_proto::{timestamp, unix_ms};

use crate::measure::{is_breach, tested_as};
use crate::{protect, text, wording};

/// Name and version in the records.
pub const POLICY: &str = "guard/1";
pub(crate) const ENGINE: &str = "detection/1";
/// Periods between two step-downs, and after a flag's change in which a shift is attributed to it.
pub const HORIZON: i64 = 15;
/// Periods of history that a baseline uses.
pub const HISTORY_PERIODS: i64 = 3 * 1_440;
pub(crate) const MAX_FINDINGS: usize = 16;
/// The sequential test takes periods to be independent, but users return. Harm must therefore also reach this many
/// standard errors clustered by user: for a hold, and for less traffic.
const USER_Z: (f64, f64) = (3.0, 3.5);
/// This much is enough by itself, so gross harm does not wait for the several periods that the sequential test needs.
const OVERWHELMING_Z: f64 = 7.0;

/// The evidence against one variant.
#[derive(Debug, Clone, Default)]
pub struct Verdict {
    action: Option<Action>,
    pub(crate) catastrophic: bool,
    /// Strongest first.
    pub findings: Vec<GuardReading>,
    pub breach_probability: Option<f64>,
}

pub(crate) fn moments(numbers: &[f64]) -> Moments {
    match *numbers {
        [n, sum, sum_squares] => Moments { n, sum, sum_squares },
        _ => Moments::default(),
    }
}

/// A series' values from a period on.
#[must_use]
pub fn reading(series: &GuardSeries, from: i64) -> Option<GuardReading> {
    let first = series.periods.iter().find(|period| period.period >= from)?;
    Some(GuardReading {
        rule: series.rule.clone(),
        variant: series.variant.clone(),
        value: first.treated_since,
        expected: first.control_since,
        events: first.events_since,
        ..GuardReading::default()
    })
}

/// The finding over the periods in which the harm is clearest, taken as one comparison.
fn pooled_finding(series: &GuardSeries, period_ms: i64) -> Option<GuardReading> {
    let (rule, reading) = (series.rule.as_ref()?, reading(series, series.user_z_from)?);
    let (mut control, mut treated) = (Moments::default(), Moments::default());
    for period in series.periods.iter().filter(|period| period.period >= series.user_z_from) {
        control += moments(&period.control);
        treated += moments(&period.treated);
    }
    let is_enough = series.periods.first()?.events_since >= rule.minimum_events.max(30) as f64;
    (is_enough && is_breach(rule, reading.value, reading.expected)).then(|| GuardReading {
        onset_time: Some(timestamp(series.user_z_from.saturating_mul(period_ms))),
        log_evidence: contrast_log_e(control, treated, tested_as(rule)),
        ..reading
    })
}

/// Tests a variant against control.
#[must_use]
pub fn judge(inputs: &GuardInputs, variant: &str) -> Verdict {
    let own: Vec<&GuardSeries> = inputs.series.iter().filter(|series| series.variant == variant).collect();
    let (mut settings, treatments) = (Settings::default(), inputs.arms.len().saturating_sub(1).max(1));
    settings.rollback_alpha /= treatments as f64;
    settings.step_down_alpha /= treatments as f64;
    // Each doubling of the comparisons halves the tail probability allowed to each.
    let doublings = f64::from((inputs.comparisons.max(1) as usize * treatments).ilog2());
    let reaches = |series: &GuardSeries, z: f64| {
        series.user_z.is_none_or(|own| own >= (z * z + 2.0 * doublings).sqrt())
    };
    let may_reduce = |series: &GuardSeries| {
        reaches(series, USER_Z.1) && series.rule.as_ref().is_some_and(|rule| !rule.hold_only)
    };
    let mut canary = Canary::new(settings);
    let mut observations: Vec<(usize, &GuardPeriod)> = Vec::new();
    for at in 0..own.len().max(inputs.comparisons as usize) {
        let Some((series, rule)) = own.get(at).and_then(|series| Some((*series, series.rule.as_ref()?)))
        else {
            canary.add_metric("", MetricRule::default());
            continue;
        };
        let metric = canary
            .add_metric(&at.to_string(), MetricRule { guardrail: may_reduce(series), ..tested_as(rule) });
        let events = series.periods.first().map_or(0.0, |first| first.events_since);
        if reaches(series, USER_Z.0) && events >= rule.minimum_events as f64 {
            observations.extend(series.periods.iter().map(|period| (metric, period)));
        }
    }
    // In time order, because each metric's noise is also learned from the others.
    observations.sort_by_key(|(_, period)| period.period);
    for (metric, period) in observations {
        canary.observe(metric, period.period, moments(&period.control), moments(&period.treated));
    }
    let assessment = canary.assess();
    let findings = assessment.findings.iter().filter_map(|finding| {
        let series = *own.get(finding.metric.parse::<usize>().ok()?)?;
        let reading = reading(series, finding.onset)?;
        let counts = assessment.action == Some(Action::Hold) || may_reduce(series);
        (counts && is_breach(series.rule.as_ref()?, reading.value, reading.expected)).then(|| GuardReading {
            onset_time: Some(timestamp(finding.onset.saturating_mul(inputs.period_ms))),
            log_evidence: finding.log_e,
            ..reading
        })
    });
    let findings: Vec<_> = findings.take(MAX_FINDINGS).collect();
    if assessment.action < Some(Action::Rollback) || findings.is_empty() {
        let gross = own.iter().copied().filter(|series| {
            series.user_z.is_some() && may_reduce(series) && reaches(series, OVERWHELMING_Z)
        });
        let findings: Vec<_> =
            gross.filter_map(|series| pooled_finding(series, inputs.period_ms)).take(MAX_FINDINGS).collect();
        if !findings.is_empty() {
            return Verdict {
                action: Some(Action::Rollback),
                catastrophic: false,
                findings,
                breach_probability: Some(1.0),
            };
        }
    }
    Verdict {
        action: assessment.action.filter(|_| !findings.is_empty()),
        catastrophic: assessment.catastrophic,
        findings,
        breach_probability: (!own.is_empty()).then_some(assessment.breach_probability),
    }
}

/// The length of a day in periods, if the history can hold two days. Otherwise 0.
#[must_use]
pub fn season(period_ms: i64) -> usize {
    Some(86_400_000 / period_ms.max(1)).filter(|periods| 2 * periods <= HISTORY_PERIODS).unwrap_or(0) as usize
}

/// Compares all traffic with its baseline. The reading has an onset if the metric is now worse by more than its limit.
#[must_use]
pub fn against_baseline(series: &GuardBaseline, period_ms: i64) -> Option<GuardReading> {
    let (rule, count) = (series.rule.as_ref()?, series.values.len());
    let (mut baseline, mut next) = (Baseline::new(season(period_ms)), *series.periods.first()?);
    let mut readings = Vec::with_capacity(count);
    for (at, (&period, &value)) in series.periods.iter().zip(&series.values).enumerate() {
        for _ in 0..(period - next).min(HISTORY_PERIODS) {
            baseline.observe(f64::NAN);
        }
        next = period + 1;
        let forecast =
            (at + series.forecasts.len()).checked_sub(count).and_then(|at| series.forecasts.get(at));
        readings.push(baseline.observe_with(value, forecast.copied()));
    }
    let value = *series.values.last()?;
    let expected = Some(readings.last()?.expected).filter(|expected| expected.is_finite()).unwrap_or(value);
    let calm = GuardReading { rule: Some(rule.clone()), value, expected, ..GuardReading::default() };
    let shift = || {
        let start = count.saturating_sub(4 * HORIZON as usize);
        let onset = start + onset::onset(series.values.get(start..)?)?;
        let (shifted, since) = (series.values.get(onset..)?, readings.get(onset..)?);
        let log_evidence =
            since.iter().rev().take(HORIZON as usize).map(|reading| reading.log_e).fold(0.0, f64::max);
        let (mean, expected) = (shifted.iter().sum::<f64>() / shifted.len() as f64, since.first()?.expected);
        let onset_time = Some(timestamp(series.periods.get(onset)?.saturating_mul(period_ms)));
        (log_evidence >= ALERT_LOG_E && is_breach(rule, mean, expected) && is_breach(rule, value, expected))
            .then(|| GuardReading { value: mean, expected, onset_time, log_evidence, ..calm.clone() })
    };
    shift().or(Some(calm))
}

/// What to do about one arm. `others_healthy`: another treatment is served and shows no harm.
fn action(
    inputs: &GuardInputs,
    arm: &GuardArm,
    verdict: &Verdict,
    others_healthy: bool,
) -> Option<GuardAction> {
    let progress = inputs.progress.clone().unwrap_or_default();
    let stepped_ms = progress.step_down_ms.get(&arm.variant).map(|time_ms| inputs.log_time_ms - time_ms);
    let can_step = arm.adjustable
        && next_stage(arm.basis_points) < arm.basis_points
        && stepped_ms.is_none_or(|ms| ms >= HORIZON * inputs.period_ms);
    // A proposal goes straight to the strongest action, since nobody may be there to approve the first step.
    let gradual = inputs.automatic && !verdict.catastrophic && !needs_approval(inputs, verdict);
    match verdict.action? {
        Action::Rollback if gradual && can_step && stepped_ms.is_none() => Some(GuardAction::StepDown),
        // Late reports get a quarter of a period to correct the picture.
        Action::Rollback if gradual && stepped_ms.is_some_and(|ms| ms < inputs.period_ms / 4) => None,
        Action::Rollback if arm.adjustable && others_healthy => Some(GuardAction::RemoveArm),
        Action::Rollback => Some(GuardAction::Rollback),
        Action::StepDown if can_step => Some(GuardAction::StepDown),
        Action::StepDown | Action::Hold => (inputs.grows
            && progress.hold_until_ms < inputs.log_time_ms + 3 * inputs.period_ms)
            .then_some(GuardAction::Hold),
    }
}

/// Telemetry of a targeted flag may compare different kinds of users.
fn needs_approval(inputs: &GuardInputs, verdict: &Verdict) -> bool {
    let mut rules = verdict.findings.iter().filter_map(|finding| finding.rule.as_ref());
    inputs.targeted && rules.all(|rule| rule.source() == featureops_proto::v1::guard_rule::Source::Telemetry)
}

fn with_control(inputs: &GuardInputs) -> Option<GuardDecision> {
    let verdicts: Vec<_> = inputs.arms.iter().skip(1).map(|arm| (arm, judge(inputs, &arm.variant))).collect();
    let healthy =
        verdicts.iter().any(|(arm, verdict)| arm.basis_points > 0 && verdict.action < Some(Action::Rollback));
    let actions =
        verdicts.iter().filter_map(|(arm, verdict)| Some((action(inputs, arm, verdict, healthy)?, verdict)));
    let (action, verdict) = actions.max_by_key(|(action, _)| *action)?;
    Some(GuardDecision {
        action: action.into(),
        findings: verdict.findings.clone(),
        breach_probability: verdict.breach_probability,
        needs_approval: action != GuardAction::Hold && needs_approval(inputs, verdict),
        ..GuardDecision::default()
    })
}

/// Without a control, only timing links a shift to the flag.
fn without_control(inputs: &GuardInputs) -> Option<GuardDecision> {
    let reset_ms = inputs.progress.as_ref().map_or(0, |progress| progress.reset_ms);
    let proposals = inputs.baselines.iter().filter_map(|series| {
        let finding = against_baseline(series, inputs.period_ms)?;
        let onset_ms = unix_ms(finding.onset_time.as_ref()?);
        let delay_ms = onset_ms - inputs.change_ms.max(reset_ms);
        let follows = (1 - inputs.period_ms..=HORIZON * inputs.period_ms).contains(&delay_ms);
        (follows && !series.rule.as_ref()?.hold_only).then(|| GuardDecision {
            action: GuardAction::Rollback.into(),
            findings: vec![finding],
            needs_approval: series.ambiguous || inputs.concurrent_changes > 0,
            ..GuardDecision::default()
        })
    });
    proposals.min_by_key(|proposal| proposal.needs_approval)
}

fn choose(inputs: &GuardInputs) -> Option<GuardDecision> {
    with_control(inputs).or_else(|| without_control(inputs))
}

/// The decision that the inputs call for. It is made again from only the series that its record keeps, so it replays exactly.
#[must_use]
pub fn decide(mut inputs: GuardInputs) -> Option<Decision> {
    let GuardDecision { action, findings, .. } = choose(&inputs)?;
    let rank = |series: &GuardSeries| {
        let at = findings.iter().position(|finding| finding.rule == series.rule)?;
        Some((findings.get(at)?.variant != series.variant, at))
    };
    inputs.series.sort_by_key(|series| rank(series).unwrap_or((true, usize::MAX)));
    inputs.series.truncate(MAX_FINDINGS + 8);
    inputs.baselines.retain(|series| findings.iter().any(|finding| finding.rule == series.rule));
    let mut named = inputs.clone();
    named.series.retain(|series| rank(series).is_some());
    // Healthy series show the noise between the arms. They are kept if they matter, and leaving some out must not escalate.
    let action_of = |decision: &Decision| decision.guard.as_ref().map_or(0, |guard| guard.action);
    [inputs, named]
        .into_iter()
        .filter_map(record)
        .filter(|decision| action_of(decision) <= action)
        .max_by_key(action_of)
}

fn record(inputs: GuardInputs) -> Option<Decision> {
    let guard = choose(&inputs)?;
    render(inputs, guard, POLICY)
}

/// The record of a decision that has findings.
pub(crate) fn render(inputs: GuardInputs, mut guard: GuardDecision, policy: &str) -> Option<Decision> {
    let (action, finding) = (guard.action(), guard.findings.first()?.clone());
    let (mut weights_after, mut moved) = (vec![inputs.arms.first()?.basis_points], 0);
    let mut shares = (0, 0);
    for arm in inputs.arms.iter().skip(1) {
        let is_named = arm.variant == finding.variant;
        let after = match action {
            GuardAction::Rollback => 0,
            GuardAction::RemoveArm if is_named => 0,
            GuardAction::StepDown if is_named => next_stage(arm.basis_points),
            _ => arm.basis_points,
        };
        weights_after.push(after);
        moved += arm.basis_points - after;
        if action != GuardAction::Hold && (is_named || finding.variant.is_empty()) {
            shares = (arm.basis_points, after);
            guard.users_protected +=
                arm.users - arm.users * u64::from(after) / u64::from(arm.basis_points.max(1));
        }
    }
    let control = weights_after.first_mut()?;
    *control = if action == GuardAction::Rollback { 10_000 } else { (*control + moved).min(10_000) };
    let number = |name: &str, value: f64| Number { name: name.to_owned(), value: text::digits(value, 10) };
    let sentence = |text: String, numbers: &[&str]| Sentence {
        text,
        numbers: numbers.iter().map(|&name| name.to_owned()).collect(),
    };
    let mut statistics = vec![
        number("value", finding.value),
        number("expected", finding.expected),
        number("ln_evidence", finding.log_evidence),
        number("users_protected", guard.users_protected as f64),
    ];
    let observed = match wording::leading(&guard.findings).filter(|_| policy == protect::LATEST_POLICY) {
        Some(leading) => wording::finding(leading),
        None => text::finding(&finding),
    };
    let step = text::step(action, &finding.variant, shares);
    let mut narrative = vec![sentence(format!("{observed}."), &["value", "expected", "limit"])];
    if let Some(probability) = guard.breach_probability.filter(|_| action < GuardAction::RemoveArm) {
        statistics.push(number("breach_probability", probability));
        let text =
            format!("The probability of a breach within {HORIZON} periods is {:.0}%.", probability * 100.0);
        narrative.push(sentence(text, &["breach_probability"]));
    }
    if guard.users_protected > 0 {
        narrative.push(sentence(
            format!("This protects about {} recent users.", guard.users_protected),
            &["users_protected"],
        ));
    }
    if guard.needs_approval {
        let text = match guard.caveat.as_str() {
            "" => "The comparison is not randomized, so a person must approve.".to_owned(),
            caveat => format!("A person must approve, because {caveat}."),
        };
        narrative.push(sentence(text, &["ln_evidence"]));
    }
    Some(Decision {
        action: if action == GuardAction::Rollback {
            decision::Action::Trip
        } else {
            decision::Action::Reallocate
        }
        .into(),
        policy: policy.to_owned(),
        engine: ENGINE.to_owned(),
        weights_after,
        traffic_moved_basis_points: moved.min(10_000),
        statistics,
        thresholds: vec![number("limit", crate::measure::limit(finding.rule.as_ref()?))],
        narrative,
        reason: format!("{step}: {observed}"),
        variant: finding.variant,
        guard: Some(GuardDecision { inputs: Some(inputs), ..guard }),
        ..Decision::default()
    })
}

/// Whether an earlier decision makes a new one pointless: it waits for a person, or was rejected or observed within the hour.
#[must_use]
pub fn repeats(new: &Decision, earlier: &Decision) -> bool {
    let (Some(guard), Some(old)) = (&new.guard, &earlier.guard) else { return false };
    let Some(inputs) = &guard.inputs else { return false };
    let is_recent = inputs.log_time_ms - earlier.time.as_ref().map_or(0, unix_ms) < 3_600_000;
    let applies = inputs.automatic && !guard.needs_approval;
    let stands = match earlier.status() {
        Status::Proposed => !applies,
        Status::Shadow => is_recent && new.autonomy == earlier.autonomy,
        // `guard/2` has rejected findings among its inputs, and still acts on other harm.
        Status::Rejected => {
            is_recent && (new.policy == POLICY || guard.findings.len() + old.findings.len() == 0)
        }
        _ => false,
    };
    stands && !guard.release && !guard.advance && old.action >= guard.action && earlier.variant == new.variant
}

/// Recomputes a decision. What the state machine added is taken from the record.
///
/// # Errors
/// This build lacks the policy, or the record no longer holds its evidence.
pub fn replay(recorded: &Decision) -> Result<Decision, String> {
    if ![POLICY, protect::POLICY, protect::LATEST_POLICY].contains(&recorded.policy.as_str())
        || recorded.engine != ENGINE
    {
        return Err(format!("this build has no policy {} on engine {}", recorded.policy, recorded.engine));
    }
    let mut guard = recorded.guard.clone().unwrap_or_default();
    let (inputs, rules_before) = (guard.inputs.take(), std::mem::take(&mut guard.rules_before));
    let recompute =
        |inputs| if recorded.policy == POLICY { record(inputs) } else { protect::recompute(inputs, &guard) };
    let new =
        inputs.and_then(recompute).ok_or("the record no longer holds evidence that leads to an action")?;
    Ok(Decision {
        action: new.action,
        weights_after: new.weights_after,
        traffic_moved_basis_points: new.traffic_moved_basis_points,
        statistics: new.statistics,
        thresholds: new.thresholds,
        narrative: new.narrative,
        reason: new.reason,
        variant: new.variant,
        guard: new.guard.map(|guard| GuardDecision { rules_before, ..guard }),
        ..recorded.clone()
    })
}
