//! Compares totals before and after a flag changed or grew. Only timing links such a shift to the flag.
//!
//! A shift must begin while a ramp grows, or within 15 periods with data after a change of the flag, its segments or its
//! prerequisites. It leads only to a proposal if it began in the middle of a ramp, if another flag changed then, or if more
//! requests fail than the flag reaches.

use featureops_proto::timestamp;
use featureops_proto::v1::{GuardEvidence, GuardInputs, GuardReading, GuardRule, GuardTotals};

use crate::checks::exact;
use crate::checks::harm::{Harm, has_lasted, is_gross};
use crate::data::compare::{Distinct, excess, failure_rate, sign, tested_as, tolerance};
use crate::data::measure::{limit, z_score};
use crate::data::observed::NO_CONTROL;
use crate::data::periods::{HORIZON, PAST_PERIODS};
use crate::data::traffic::Side;
use crate::{Cell, quantile_of};

pub const MIN_PAST_PERIODS: usize = 3;
/// The log evidence that a rate's shift needs. Many onsets are tried, and the past is no randomized control.
const MIN_LOG_EVIDENCE: f64 = 8.0;
/// Failure rates drift by themselves, so they must at least double.
const MIN_FAILURE_FACTOR: f64 = 2.0;
/// Standard errors, clustered by user, from which a shift involves many users.
const USER_Z: f64 = 3.5;
/// Or enough groups of users fail, and most events do once each group counts only once.
const MIN_FAILING_GROUPS: f64 = 4.0;
const MIN_FAILING_SHARE: f64 = 0.8;

/// A side's statistic by period. `None` without events.
pub fn totals(rule: &GuardRule, side: &Side, is_count: bool) -> Option<GuardTotals> {
    let mut totals = GuardTotals {
        rule: Some(rule.clone()),
        is_rate: !is_count && side.is_rate(rule),
        ..GuardTotals::default()
    };

    if is_count {
        "more traffic could explain the shift".clone_into(&mut totals.caveat);
    }

    // A wide bucket magnifies a small shift across its edge, so the mean is followed instead.
    let is_coarse = quantile_of(rule).is_some_and(|quantile| {
        let (bin, _) = side.histogram(..).locate(quantile);
        bin.upper > 1.3 * bin.lower
    });

    let mean = GuardRule {
        statistic: "mean".to_owned(),
        ..rule.clone()
    };

    if is_coarse {
        totals.rule = Some(mean.clone());
    }
    let mut before = Vec::from([Cell::default()]);
    for (&period, cell) in &side.cells {
        totals.periods.push(period);
        totals
            .values
            .push(side.statistic(totals.rule.as_ref()?, period..=period)?);
        totals.events.push(cell.events);
        before.push(Cell::pooled([before.last()?, cell]));
    }

    let mut after = Cell::default();
    let mut distinct = Distinct::default();
    let mut users = [0.0; 2];
    let knows_users = side.knows_users();
    for (cell, before) in side.cells.values().zip(&before).rev() {
        after.add(cell);
        let [events, failing] = users;
        let [more, failed] = distinct.count(rule, cell);
        users = [events + more, failing + failed];
        let all_fail = totals.is_rate
            && failing + failed >= MIN_FAILING_GROUPS.max(MIN_FAILING_SHARE * (events + more));
        let z = || {
            z_score(
                tested_as(&mean, limit(rule).min(0.05), before.mean()),
                before,
                &after,
            )
        };

        totals
            .widespread
            .push(!knows_users || all_fail || z() >= USER_Z);
    }

    totals.widespread.reverse();
    (!totals.periods.is_empty()).then_some(totals)
}

/// Events and value by period.
type Points<'a> = &'a [[f64; 2]];

fn pooled(points: Points<'_>) -> [f64; 2] {
    let events: f64 = points.iter().map(|[events, _]| events).sum();
    [
        events,
        points
            .iter()
            .map(|[events, value]| events * value)
            .sum::<f64>()
            / events,
    ]
}

/// The median of the past, and the standard deviation of all but its worst tenth.
fn level_and_spread(rule: &GuardRule, past: Points<'_>) -> (f64, f64) {
    let mut values: Vec<f64> = past.iter().map(|[_, value]| *value).collect();
    values.sort_by(|a, b| (sign(rule) * a).total_cmp(&(sign(rule) * b)));
    let level = values.get(values.len() / 2).copied().unwrap_or(0.0);
    values.truncate(values.len() - values.len() / 10);
    let squares: f64 = values.iter().map(|value| (value - level).powi(2)).sum();
    (level, (squares / (values.len().max(2) - 1) as f64).sqrt())
}

/// The log evidence for a shift between two runs of periods. `None` if it is too weak, small or brief.
fn test(rule: &GuardRule, is_rate: bool, past: Points<'_>, since: Points<'_>) -> Option<f64> {
    let [past_events, expected] = pooled(past);
    let [events, value] = pooled(since);
    let mut tolerated = tolerance(rule, limit(rule), expected);
    let (level, mut spread) = level_and_spread(rule, past);
    let failing = (failure_rate(rule, expected) * past_events + 0.5) / (past_events + 1.0);
    if is_rate {
        tolerated = tolerated.max(
            (MIN_FAILURE_FACTOR - 1.0) * failing.min(1.0 - failing) * f64::from(failing < 0.5),
        );
        spread = spread.max((failing * (1.0 - failing) * since.len() as f64 / events).sqrt());
    }

    let harm: Vec<f64> = since
        .iter()
        .map(|[_, period_value]| sign(rule) * (period_value - expected) / tolerated.max(1e-12))
        .collect();

    let gross = is_gross(rule, is_rate, limit(rule), value, expected);
    let failed = is_rate.then(|| failure_rate(rule, value));
    if sign(rule) * (value - expected) <= tolerated
        || events < rule.minimum_events as f64
        || !has_lasted(&harm, failed, gross, false)
    {
        return None;
    }

    let threshold = (3.0 + 10.0 / past.len() as f64) * spread;
    let stands_out = since
        .iter()
        .filter(|[_, period_value]| sign(rule) * (period_value - level) > threshold)
        .count();

    let by_level = (stands_out >= 4 && 5 * stands_out >= 4 * since.len())
        .then_some(MIN_LOG_EVIDENCE + stands_out as f64 / since.len() as f64);
    let by_count = failed.map(|failed| {
        let failures: Vec<[f64; 2]> = past
            .iter()
            .map(|&[period_events, period_value]| {
                [
                    period_events,
                    period_events * failure_rate(rule, period_value),
                ]
            })
            .collect();

        let table = [
            past_events,
            past_events * failure_rate(rule, expected),
            events,
            events * failed,
        ];

        exact::log_evidence(
            table,
            |rate| rate + tolerated,
            exact::dispersion([failures.as_slice()]),
        )
    });

    by_count
        .filter(|log_e| *log_e >= MIN_LOG_EVIDENCE)
        .or(by_level)
}

fn points(totals: &GuardTotals) -> Vec<[f64; 2]> {
    totals
        .events
        .iter()
        .zip(&totals.values)
        .map(|(events, value)| [*events, *value])
        .collect()
}

/// The periods before an index that serve as its past, and those from it on.
fn split(points: Points<'_>, at: usize) -> Option<(Points<'_>, Points<'_>)> {
    Some((
        points.get(at.saturating_sub(PAST_PERIODS as usize)..at)?,
        points.get(at..)?,
    ))
}

fn reading_of(totals: &GuardTotals, past: Points<'_>, since: Points<'_>) -> GuardReading {
    let [_, expected] = pooled(past);
    let [events, value] = pooled(since);
    let evidence = GuardEvidence::Totals.into();
    GuardReading {
        rule: totals.rule.clone(),
        value,
        expected,
        events,
        evidence,
        ..GuardReading::default()
    }
}

fn change_ms(inputs: &GuardInputs) -> i64 {
    inputs.change_ms.max(
        inputs
            .progress
            .as_ref()
            .map_or(0, |progress| progress.reset_ms),
    )
}

/// Whether an onset lies within 15 periods after a time. Periods without data, or of a warm-up, do not count.
fn follows(inputs: &GuardInputs, totals: &GuardTotals, time_ms: i64, onset_ms: i64) -> bool {
    let [from, onset] = [time_ms, onset_ms].map(|time_ms| time_ms / inputs.period_ms.max(1));
    let is_known = totals.periods.first().is_some_and(|first| *first <= from);
    let between = totals
        .periods
        .iter()
        .filter(|period| (from..onset).contains(period))
        .count() as i64;
    onset >= from && if is_known { between } else { onset - from } <= HORIZON
}

/// The totals since the flag's change, or else of the last periods, against the time before.
pub fn reading(inputs: &GuardInputs, totals: &GuardTotals) -> Option<GuardReading> {
    let points = points(totals);
    let change = change_ms(inputs) / inputs.period_ms.max(1);
    let at = totals
        .periods
        .iter()
        .position(|period| *period >= change)
        .filter(|at| *at > 0);
    let (past, since) = split(&points, at.unwrap_or(points.len().saturating_sub(5).max(1)))?;
    (!since.is_empty()).then(|| reading_of(totals, past, since))
}

/// Why a shift cannot be blamed on the flag without a person. Empty if it can.
fn caveat(
    inputs: &GuardInputs,
    totals: &GuardTotals,
    reading: &GuardReading,
    onset_ms: i64,
) -> &'static str {
    let (Some(rule), is_rate) = (&reading.rule, totals.is_rate) else {
        return "";
    };
    let follows = |time_ms: i64| follows(inputs, totals, time_ms, onset_ms);
    let has_ended = inputs.grown_ms < inputs.log_time_ms - inputs.period_ms;
    let reach = f64::from(inputs.reach_basis_points) / 1e4;
    let follows_step = follows(change_ms(inputs)) || (has_ended && follows(inputs.grown_ms));
    if !follows_step {
        "the shift came while the share grew, which may be chance"
    } else if inputs.concurrent_changes > 0 {
        "another flag changed at about the same time"
    } else if is_rate && (reading.value - reading.expected).abs() > 1.5 * reach + 0.02 {
        "more requests fail than the flag reaches"
    } else if !is_gross(rule, is_rate, limit(rule), reading.value, reading.expected) {
        "only timing links the shift to the flag"
    } else {
        ""
    }
}

/// The clearest shift that began with the flag's change or growth. Later, gross failures, and any gross harm during a
/// rollout, are only proposed.
pub fn find(inputs: &GuardInputs, totals: &GuardTotals) -> Option<Harm> {
    let rule = totals.rule.as_ref()?;
    let points = points(totals);
    let period_ms = inputs.period_ms.max(1);
    if *totals.periods.last()? < inputs.log_time_ms / period_ms - HORIZON {
        return None;
    }
    let candidates = totals
        .periods
        .iter()
        .zip(&totals.widespread)
        .enumerate()
        .skip(MIN_PAST_PERIODS);

    let shifts = candidates
        .filter(|(_, (period, widespread))| {
            **period >= change_ms(inputs) / period_ms && **widespread
        })
        .filter_map(|(at, (period, _))| {
            let (past, since) = split(&points, at)?;
            let log_evidence = test(rule, totals.is_rate, past, since)?;
            Some(GuardReading {
                onset_time: Some(timestamp(period * period_ms)),
                log_evidence,
                ..reading_of(totals, past, since)
            })
        });

    // The true onset gives the largest difference for its number of events.
    let clarity = |reading: &GuardReading| {
        excess(rule, 0.0, reading.value, reading.expected) * reading.events.sqrt()
    };
    let reading = shifts.max_by(|a, b| clarity(a).total_cmp(&clarity(b)))?;
    let onset_ms = reading
        .onset_time
        .as_ref()
        .map_or(0, featureops_proto::unix_ms);

    let latest_ms = change_ms(inputs).max(inputs.grown_ms);
    if onset_ms > latest_ms && !follows(inputs, totals, latest_ms, onset_ms) {
        let is_watched = totals.is_rate || inputs.stage.is_some();
        let is_outage = is_watched
            && is_gross(
                rule,
                totals.is_rate,
                limit(rule),
                reading.value,
                reading.expected,
            );

        return is_outage.then(|| Harm::rollback(reading, NO_CONTROL, totals.untrusted));
    }

    let found_caveat = caveat(inputs, totals, &reading, onset_ms);
    let caveat = if totals.caveat.is_empty() {
        found_caveat
    } else {
        &totals.caveat
    };

    Some(Harm::rollback(reading, caveat, totals.untrusted))
}
