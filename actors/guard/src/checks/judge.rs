//! Tests one variant's comparisons for harm, and says how far the evidence reaches.
//!
//! Each comparison takes the strongest of the tests that suit it. The e-BH procedure then controls false discoveries over all
//! of a flag's guardrails and variants.

use featureops_detection::Moments;
use featureops_detection::canary::{Canary, MetricRule, Settings};
use featureops_proto::v1::{
    GuardAction, GuardInputs, GuardPeriod, GuardReading, GuardRule, GuardSeries,
};
use featureops_proto::{timestamp, unix_ms};

use crate::checks::harm::{GROSS_MARGIN, Harm, Verdict, has_lasted, is_gross, may_be_cold_start};
use crate::checks::{exact, query, slope};
use crate::data::compare::{excess, failure_rate, tested_as, tolerance};
use crate::data::periods::{BLIP_PERIODS, HORIZON};
use crate::data::readings::{expected_by_period, moments, reading, with_all_traffic};

/// The accepted rate of false alarms per hour, for each of the two actions: a rollback, and a step down in traffic.
const ALPHAS: [(GuardAction, f64); 2] =
    [(GuardAction::Rollback, 0.01), (GuardAction::StepDown, 0.05)];
/// A difference in means counts as harm only if it is at least this many standard errors, counting each user as one
/// observation.
const MIN_USER_Z: f64 = 3.5;
/// A difference of this many standard errors, counting each user as one observation, is harm without any further test.
const CERTAIN_USER_Z: f64 = 7.0;
/// If a variant's share changes while the metric drifts, the variant's mean covers other times than control's. If that
/// explains more than this fraction of their difference, the difference is not trusted.
const CONFOUNDED: f64 = 0.25;
/// The evidence that is assigned to harm that is beyond doubt. It is above every threshold.
const CERTAIN: f64 = 30.0;
/// The longer a flag has been unchanged, the more evidence of harm is needed, because false alarms would otherwise add
/// up over weeks. This is the largest amount by which that requirement rises.
const MAX_AGE_DISCOUNT: f64 = 8.0;
/// An error rate is tested in two ways, which gives it two chances of a false alarm.
/// This much is subtracted from the second test's evidence to make up for that.
const SECOND_TEST_COST: f64 = 1.0;
/// How many failures show that a variant fails completely: counted by distinct users, or by requests if users are
/// unknown.
const TOTAL_FAILURE_USERS: f64 = 4.0;
const TOTAL_FAILURE_REQUESTS: f64 = 8.0;
/// If control fails at least this share of its requests, the whole service may be in an outage.
const OUTAGE_FAILURE_RATE: f64 = 0.1;
/// With fewer events than this in a period, means are noisy.
/// The guard then also counts in how many periods the variant was worse.
const SPARSE_EVENTS: f64 = 10.0;
/// Harm is reported if at least this many users with many requests keep failing in the variant. Fewer are reported only
/// if it is very unlikely that chance put them all in the variant.
const CLEAR_FAILING_USERS: u32 = 4;
const MAX_FAILING_CHANCE: f64 = 0.05;

fn counts(series: &GuardSeries) -> Option<Vec<exact::Counts>> {
    series
        .periods
        .iter()
        .map(|period| period.counts.as_slice().try_into().ok())
        .collect()
}

/// The first period from which nearly every request of the variant failed while control was healthy.
fn total_failure(counts: &[exact::Counts], knows_users: bool) -> Option<usize> {
    let [all, all_failures, ..] = counts.iter().copied().fold([0.0; 4], exact::add);
    let usual = (all_failures + 0.5) / (all + 1.0);
    let mut since = [0.0; 4];
    counts.iter().enumerate().rev().find_map(|(at, period)| {
        since = exact::add(since, *period);
        let [control, control_failures, treated, failures] = since;

        // Without ids, half of the failures may be retries.
        let (needed, independent) = if knows_users {
            (TOTAL_FAILURE_USERS, failures)
        } else {
            (TOTAL_FAILURE_REQUESTS, failures / 2.0)
        };

        let is_total = failures >= needed
            && failures >= 0.85 * treated
            && libm::pow(usual, independent) <= 1e-4;

        // Control's successes would be unlikely if it shared the variant's fault.
        let shared = libm::pow(
            (treated - failures + 0.5) / (treated + 1.0),
            control - control_failures,
        );

        (is_total && shared <= 0.05 && control_failures <= 0.25 * control).then_some(at)
    })
}

/// Whether control's requests have also been failing in the last periods, on the guardrail's route or overall. This
/// shows an outage of the whole service sooner than the service-wide metrics do.
fn control_fails_too(inputs: &GuardInputs, rule: &GuardRule) -> bool {
    let whole = GuardRule {
        service: String::new(),
        route: String::new(),
        ..rule.clone()
    };

    let related = inputs.series.iter().filter(|series| {
        series
            .rule
            .iter()
            .any(|other| other == rule || *other == whole)
    });

    let is_failing = |counts: Vec<exact::Counts>| {
        (1..=BLIP_PERIODS).any(|periods| {
            let [control, failures, ..] = counts
                .iter()
                .rev()
                .take(periods)
                .copied()
                .fold([0.0; 4], exact::add);

            failures > (OUTAGE_FAILURE_RATE * control).max(1.0)
        })
    };

    rule.bound.is_none() && related.filter_map(counts).any(is_failing)
}

/// Tests whether the variant is much worse than control in too many periods (a sequential sign test). A harmless
/// variant is worse in at most half of them.
fn sign_test(series: &GuardSeries) -> Option<(f64, usize)> {
    let is_sparse =
        series.periods.first()?.events_since < SPARSE_EVENTS * series.periods.len() as f64;
    if !is_sparse {
        return None;
    }

    let threshold = if series.margin > 0.0 {
        (GROSS_MARGIN / series.margin.max(0.01)).max(1.0)
    } else {
        1.0 + GROSS_MARGIN
    };

    let mut log_e = 0.0;
    exact::over_starts(series.periods.iter().enumerate().rev().map(|(at, period)| {
        log_e += libm::log(if period.harm > threshold { 1.8 } else { 0.2 });
        (at, log_e)
    }))
}

/// Tests whether the variant's mean is worse than control's. Returns the evidence and the onset for each series.
fn test_means(variant_series: &[&GuardSeries]) -> Vec<(f64, i64)> {
    let mut canary = Canary::new(Settings::default());
    let mut observations: Vec<(usize, &GuardPeriod)> = Vec::new();
    for series in variant_series {
        let rule = series.rule.as_ref().zip(series.periods.first());
        let rule = rule.map_or_else(MetricRule::default, |(rule, first)| {
            tested_as(rule, series.margin, first.control_since)
        });
        let metric = canary.add_metric("", rule);
        observations.extend(series.periods.iter().map(|period| (metric, period)));
    }

    // In time order, because each metric's noise is also learned from the others.
    observations.sort_by_key(|(_, period)| period.period);
    for (metric, period) in observations {
        let [control, treated]: [Moments; 2] =
            [&period.control, &period.treated].map(|sums| moments(sums));
        canary.observe(metric, period.period, control, treated);
    }

    canary
        .findings()
        .map(|finding| (finding.log_e, finding.onset))
        .collect()
}

/// Builds the finding for harm that is obvious without a statistical test, such as every request failing.
/// `onset` is its first period.
fn plain_harm(
    inputs: &GuardInputs,
    series: &GuardSeries,
    onset: i64,
    caveat: &str,
) -> Option<Harm> {
    let reading = GuardReading {
        onset_time: Some(timestamp(onset.saturating_mul(inputs.period_ms))),
        log_evidence: CERTAIN,
        ..reading(series, onset)?
    };

    let is_usable = series.unusable.is_empty()
        && series.periods.first()?.events_since >= series.rule.as_ref()?.minimum_events as f64;
    is_usable.then(|| {
        Harm::rollback(
            reading,
            if series.caveat.is_empty() {
                caveat
            } else {
                &series.caveat
            },
            series.untrusted,
        )
    })
}

/// Reports harm if several users with many requests keep failing in the variant. Otherwise it returns `None`.
fn of_failing_users(inputs: &GuardInputs, series: &GuardSeries) -> Option<Harm> {
    // Large users may be slow in any variant, but none simply fails.
    let is_rate = !series.periods.first()?.counts.is_empty();
    let is_clear = (is_rate && series.failing_users >= CLEAR_FAILING_USERS)
        || series.failing_chance <= MAX_FAILING_CHANCE;
    let few = if is_rate {
        "only a few very large users fail"
    } else {
        "only a few very large users are slower"
    };

    let caveat = if is_clear {
        series.caveat_unless_gross.as_str()
    } else {
        few
    };

    let onset = series
        .periods
        .iter()
        .rev()
        .take(HORIZON as usize)
        .next_back()?
        .period;

    let harm = plain_harm(inputs, series, onset, caveat)?;
    let affects_several_users = series.failing_users > 1;
    affects_several_users.then_some(harm)
}

/// Measures how much worse the variant has been since `onset`.
/// If that is beyond the guardrail's limit, returns the harm and the strongest action that it could justify.
fn harm_since(
    inputs: &GuardInputs,
    series: &GuardSeries,
    log_evidence: f64,
    onset: i64,
    is_total: bool,
) -> Option<Harm> {
    let rule = series.rule.as_ref()?;
    let reading = reading(series, onset)?;
    let is_rate = !series.periods.first()?.counts.is_empty();
    let gross = is_total
        || is_gross(
            rule,
            is_rate,
            series.margin,
            reading.value,
            reading.expected,
        );

    let is_enough = series.periods.first()?.events_since >= rule.minimum_events as f64;
    let counts =
        is_enough && series.unusable.is_empty() && (!series.gross_only || (gross && is_rate));
    if !counts || excess(rule, series.margin, reading.value, reading.expected) <= 0.0 {
        return None;
    }
    let has_control = rule.bound.is_none() && crate::quantile_of(rule).is_none();
    let expected = || expected_by_period(series, onset, reading.expected);
    if has_control && !is_total && excess(rule, series.margin, reading.value, expected()) <= 0.0 {
        return None;
    }
    let since = series
        .periods
        .iter()
        .filter(|period| period.period >= onset);

    let harm: Vec<f64> = match crate::quantile_of(rule) {
        // The share of events beyond the limit, relative to control's share beyond its own quantile.
        Some(q) => {
            let share = |sums: &[f64]| moments(sums).mean();
            since
                .map(|period| share(&period.treated) / share(&period.control).max(q.min(1.0 - q)))
                .collect()
        }
        None => since.map(|period| period.harm).collect(),
    };

    let failed = is_rate.then(|| failure_rate(rule, reading.value));
    let is_outcome = rule.source() == featureops_proto::v1::guard_rule::Source::Outcomes;
    let periods = series.periods.iter().map(|period| period.period);
    let periods: Vec<i64> = periods.filter(|period| *period >= onset).collect();
    let can_be_cold = inputs.stage.is_some() && !is_rate && !rule.higher_is_better();
    let grown = inputs.grown_ms / inputs.period_ms.max(1);
    let is_cold = can_be_cold && may_be_cold_start(&periods, &harm, grown, is_outcome);
    let looks_lasting = is_total || has_lasted(&harm, failed, gross, is_outcome);
    let has_lasted = is_total || (looks_lasting && !is_cold);

    // Harm that has passed holds nothing.
    let threshold = (harm.iter().sum::<f64>() / (3 * harm.len()) as f64).max(1.0);
    if !looks_lasting
        && (harm.len() < BLIP_PERIODS
            || harm
                .iter()
                .rev()
                .take(2)
                .any(|period_harm| *period_harm <= threshold))
    {
        return None;
    }

    let caveat = if series.caveat.is_empty() && !gross {
        &series.caveat_unless_gross
    } else {
        &series.caveat
    };

    Some(Harm {
        reading: GuardReading {
            onset_time: Some(timestamp(onset.saturating_mul(inputs.period_ms))),
            log_evidence,
            ..reading
        },
        action: if has_lasted && !rule.hold_only {
            GuardAction::Rollback
        } else {
            GuardAction::Hold
        },
        caveat: caveat.clone(),
        gross: gross && is_rate,
        is_forecast: false,
        untrusted: series.untrusted,
    })
}

/// Whether the variant's share changed after the onset in a way that distorts the comparison of its total with
/// control's.
fn is_confounded(series: &GuardSeries, onset: i64) -> bool {
    let has_means = |rule: &GuardRule| rule.bound.is_none() && crate::quantile_of(rule).is_none();
    reading(series, onset)
        .filter(|reading| reading.rule.as_ref().is_some_and(has_means))
        .is_some_and(|reading| {
            (expected_by_period(series, onset, reading.expected) - reading.expected)
                / (reading.value - reading.expected)
                > CONFOUNDED
        })
}

/// Runs each statistical test that suits this metric's data, and returns the finding of harm that has the strongest
/// evidence.
fn strongest(
    inputs: &GuardInputs,
    series: &GuardSeries,
    of_means: (f64, i64),
    comparisons: f64,
) -> Option<Harm> {
    let rule = series.rule.as_ref()?;
    if !rule.query.is_empty() {
        return plain_harm(inputs, series, query::onset(series, inputs.period_ms)?, "");
    }

    let period_at = |(log_e, at): (f64, usize)| Some((log_e, series.periods.get(at)?.period));

    // Each doubling of the comparisons halves the tail probability allowed to each.
    let reaches = |z: f64| {
        series
            .user_z
            .map(|user_z| user_z >= (z * z + 2.0 * libm::log2(comparisons).floor()).sqrt())
    };

    let mut tests = Vec::new();
    if reaches(MIN_USER_Z) != Some(false) {
        tests.push(of_means);
    }
    if reaches(CERTAIN_USER_Z) == Some(true) && !is_confounded(series, series.user_z_from) {
        tests.push((CERTAIN, series.user_z_from));
    }

    if let Some(counts) = counts(series) {
        let is_total = |at: &usize| {
            series
                .periods
                .get(*at)
                .is_some_and(|period| failure_rate(rule, period.treated_since) >= 0.85)
        };

        let total = total_failure(&counts, series.user_z.is_some()).filter(is_total);

        // While everyone may be failing, some thin route fails throughout by chance.
        let total = total.and_then(|at| {
            let may_be_chance =
                !rule.route.is_empty() && crate::actions::course::may_be_outage(inputs);
            if may_be_chance || control_fails_too(inputs, rule) {
                return None;
            }
            harm_since(
                inputs,
                series,
                CERTAIN,
                series.periods.get(at)?.period,
                true,
            )
        });

        if total.is_some() {
            return total;
        }
        let tolerated =
            |failed: f64| failed + tolerance(rule, series.margin, failure_rate(rule, failed));
        let exact = match rule.bound {
            Some(bound) => exact::against_limit(
                &counts,
                failure_rate(rule, bound),
                series.dispersion.max(1.0),
            ),
            None => exact::sequential(&counts, tolerated, series.dispersion.max(1.0)),
        };

        tests.extend(
            exact
                .map(|(log_e, at)| (log_e - SECOND_TEST_COST, at))
                .and_then(period_at),
        );
    } else if reaches(MIN_USER_Z) != Some(false) {
        tests.extend(sign_test(series).and_then(period_at));
    }

    let reset_ms = inputs
        .progress
        .as_ref()
        .map_or(0, |progress| progress.reset_ms);

    let age = (inputs.log_time_ms - inputs.change_ms.max(reset_ms)).max(0) as f64
        / inputs.period_ms.max(1) as f64;
    let discount = (2.0 * libm::log((age + 60.0) / 120.0)).clamp(0.0, MAX_AGE_DISCOUNT);
    let harms = tests
        .into_iter()
        .filter(|(log_e, _)| log_e - discount > 1.0);
    let harms = harms
        .filter_map(|(log_e, onset)| harm_since(inputs, series, log_e - discount, onset, false));
    let weight = |harm: &Harm| {
        (harm.reading.log_evidence >= libm::log(comparisons / 0.01)).then_some(harm.action)
    };
    harms.max_by(|a, b| {
        weight(a)
            .cmp(&weight(b))
            .then(a.reading.log_evidence.total_cmp(&b.reading.log_evidence))
    })
}

/// Tests all of one variant's guardrails.
/// An empty variant name stands for all traffic, tested against an absolute limit.
#[must_use]
pub fn judge(inputs: &GuardInputs, variant: &str) -> Verdict {
    let variant_series: Vec<&GuardSeries> = inputs
        .series
        .iter()
        .filter(|series| series.variant == variant)
        .collect();

    let comparisons =
        (inputs.comparisons.max(1) as usize * inputs.arms.len().saturating_sub(1).max(1)) as f64;

    // Half of the error rate goes to the series over all requests, so that many routes do not slow them.
    let over_all_requests = comparisons
        * f64::from(inputs.comparisons.saturating_sub(inputs.routes).max(1))
        / f64::from(inputs.comparisons.max(1));
    let charged = |rule: Option<&GuardRule>| match rule {
        Some(rule) if inputs.routes > 0 => {
            2.0 * if rule.route.is_empty() {
                over_all_requests
            } else {
                comparisons - over_all_requests
            }
        }
        _ => comparisons,
    };

    let mut verdict = Verdict::default();
    let mut found: Vec<(Harm, bool)> = Vec::new();
    let now = inputs.log_time_ms / inputs.period_ms.max(1);
    for (series, of_means) in variant_series.iter().zip(test_means(&variant_series)) {
        let harms = [
            strongest(inputs, series, of_means, charged(series.rule.as_ref())),
            of_failing_users(inputs, series),
        ];

        let harm = harms
            .into_iter()
            .flatten()
            .min_by_key(|harm| std::cmp::Reverse((harm.action, harm.caveat.is_empty())));

        found.extend(harm.map(|harm| {
            let from = harm
                .reading
                .onset_time
                .as_ref()
                .map(|time| unix_ms(time) / inputs.period_ms.max(1));

            (
                Harm {
                    reading: with_all_traffic(series, harm.reading, from),
                    ..harm
                },
                series.shared_breach,
            )
        }));

        if series
            .rule
            .as_ref()
            .is_some_and(|rule| !(rule.route.is_empty() && rule.query.is_empty()))
        {
            continue;
        }

        let is_current = series
            .periods
            .last()
            .is_some_and(|last| now - last.period <= 3);

        if !is_current || series.gross_only {
            continue;
        }

        slope::add_to(&mut verdict, inputs, series);
    }

    let weighted = |harm: &Harm| {
        harm.reading.log_evidence + libm::log(comparisons / charged(harm.reading.rule.as_ref()))
    };
    found.sort_by(|(a, _), (b, _)| weighted(b).total_cmp(&weighted(a)));

    // e-BH rejects the k largest e-values, for the largest k whose e-value reaches m / (α k).
    let rejected = ALPHAS.map(|(action, alpha)| {
        let passes = |(at, (harm, _)): (usize, &(Harm, bool))| {
            weighted(harm) >= libm::log(comparisons / (alpha * (at + 1) as f64))
        };
        (action, found.iter().enumerate().rposition(passes))
    });

    for (at, (harm, is_shared)) in found.into_iter().enumerate() {
        let Some((action, _)) = rejected.into_iter().find(|(_, last)| Some(at) <= *last) else {
            break;
        };
        if is_shared {
            verdict.shared.extend(
                (harm.action == GuardAction::Rollback && action == GuardAction::Rollback)
                    .then_some(harm.reading),
            );
        } else {
            verdict.harms.push(Harm {
                action: harm.action.min(action),
                ..harm
            });
        }
    }

    if verdict
        .harms
        .iter()
        .any(|harm| harm.action == GuardAction::Rollback)
    {
        verdict.breach_probability = Some(1.0);
    }

    verdict.harms.sort_by_key(|harm| {
        std::cmp::Reverse((harm.action, harm.caveat.is_empty(), !harm.is_forecast))
    });
    verdict
}
