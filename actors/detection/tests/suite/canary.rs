//! The two-arm detector.

use featureops_detection::Moments;
use featureops_detection::canary::{Action, Canary, MetricRule, next_stage};
use featureops_detection::simulation::{Scenario, Study};
use featureops_testkit::count;

use crate::{Random, rate};

/// The action after each minute of one metric.
fn actions(
    rule: MetricRule,
    minutes: i64,
    mut arms: impl FnMut(i64) -> (Moments, Moments),
) -> Vec<Option<Action>> {
    let mut canary = Canary::default();
    let metric = canary.add_metric("errors", rule);
    let step = |minute| {
        let (control, treated) = arms(minute);
        canary.observe(metric, minute, control, treated);
        canary.assess().action
    };
    (0..minutes).map(step).collect()
}

fn rollback(
    rule: MetricRule,
    minutes: i64,
    arms: impl FnMut(i64) -> (Moments, Moments),
) -> Option<usize> {
    actions(rule, minutes, arms)
        .iter()
        .position(|action| *action == Some(Action::Rollback))
}

#[test]
fn healthy_rollouts_are_left_alone() {
    for scenario in [Scenario::Calm, Scenario::SharedShock, Scenario::Noisy] {
        let rate = Study::run(&[scenario], 120, 0..count(20, 400))
            .detector
            .rate();
        assert!(rate <= 0.05, "{scenario:?}: {rate}");
    }
}

/// Records a known shortfall: with drifting arms, false rollbacks reach or exceed the target of 5%.
///
/// These are the seeds of the benchmark `canary`. If the counts change, update docs/methods/guardrails.md.
#[test]
fn drifting_arms_miss_the_false_rollback_target() {
    const RUNS: u64 = 420;
    for (scenario, rollbacks) in [
        (Scenario::SlowDrift, 21.0),
        (Scenario::FewNoisyMetrics, 24.0),
    ] {
        let rate = Study::run(&[scenario], 120, 9_000_000..9_000_000 + RUNS)
            .detector
            .rate();
        assert_eq!(
            (rate * RUNS as f64).round(),
            rollbacks,
            "{scenario:?}: {rate}"
        );
    }
}

#[test]
fn a_few_healthy_metrics_are_rarely_even_held() {
    let rate = Study::run(&[Scenario::Calm, Scenario::SharedShock], 3, 0..300).action_rate;
    assert!(rate <= 0.05, "{rate}");
}

#[test]
fn faults_are_caught_quickly_and_named() {
    // About 96% are caught, so fewer runs could not tell that from 95%.
    let study = Study::run(&Scenario::FAULTS, 120, 0..count(2_400, 6_000));
    assert!(
        study.detector.rate() >= 0.95 && study.detector.delay(0.5) <= 5.0,
        "{:?}",
        study.detector
    );
    assert!(study.false_discovery_rate <= 0.05);
}

#[test]
fn rare_events_and_heavy_tails_keep_the_error_rate_without_a_margin() {
    let mut random = Random::new(1);
    let runs = count(10, 300);
    for higher_is_better in [false, true] {
        let rule = MetricRule {
            higher_is_better,
            margin: 0.0,
            guardrail: true,
        };

        for probability in [0.0005, 0.01, 0.5, 0.999] {
            let mut arms = |_| {
                (
                    random.rate(1_900, probability),
                    random.rate(100, probability),
                )
            };

            let rollbacks = (0..5 * runs)
                .filter_map(|_| rollback(rule, 240, &mut arms))
                .count();
            assert!(
                rollbacks <= 1 + runs / 20,
                "{rule:?} at {probability}: {rollbacks}"
            );
        }

        let mut latency = |count| {
            (0..count).fold(Moments::default(), |sum, _| {
                sum + Moments::of((2.0 * random.normal()).exp())
            })
        };

        let rollbacks = (0..runs)
            .filter_map(|_| rollback(rule, 60, |_| (latency(360), latency(40))))
            .count();
        assert!(rollbacks <= 1 + runs / 100, "{rule:?}: {rollbacks}");
    }
}

#[test]
fn actions_escalate_and_end_after_recovery() {
    let arms = |minute| {
        (
            rate(9_000.0, 90.0),
            rate(1_000.0, if minute < 30 { 17.0 } else { 10.0 }),
        )
    };

    let mut seen = actions(MetricRule::default(), 120, arms);
    seen.dedup();
    assert_eq!(
        seen[..3],
        [None, Some(Action::StepDown), Some(Action::Rollback)]
    );

    assert_eq!(seen.last(), Some(&None));

    let watched = MetricRule {
        guardrail: false,
        ..MetricRule::default()
    };

    assert_eq!(
        actions(watched, 30, arms).into_iter().flatten().max(),
        Some(Action::Hold)
    );

    assert_eq!(
        rollback(
            MetricRule {
                higher_is_better: true,
                ..MetricRule::default()
            },
            30,
            arms
        ),
        None
    );

    assert_eq!(
        [10_000, 5_000, 2_500, 100].map(next_stage),
        [5_000, 2_500, 1_000, 100]
    );
}

#[test]
fn only_a_catastrophe_rolls_back_after_one_minute() {
    for at in [0, 1, 3, 20, 12_000] {
        let spike = |errors| {
            move |minute| {
                (
                    rate(9_000.0, 90.0),
                    rate(1_000.0, if minute == at { errors } else { 10.0 }),
                )
            }
        };
        assert_eq!(
            rollback(MetricRule::default(), at + 20, spike(900.0)),
            Some(at as usize)
        );
        assert_eq!(rollback(MetricRule::default(), at + 20, spike(100.0)), None);
    }
}

#[test]
fn thin_traffic_is_pooled() {
    assert_eq!(
        rollback(MetricRule::default(), 60, |_| (
            rate(9.0, 0.0),
            rate(3.0, 3.0)
        )),
        Some(9)
    );
}

#[test]
fn missing_repeated_and_late_data_change_nothing() {
    let mut canary = Canary::default();
    let metric = canary.add_metric("errors", MetricRule::default());
    let good = rate(1_000.0, 10.0);
    let bad = rate(1_000.0, 900.0);
    canary.observe(metric, 5, good, good);
    let before = canary.clone();
    canary.observe(metric, 5, good, bad);
    canary.observe(metric, 4, good, bad);
    for broken in [
        Moments::default(),
        rate(-50.0, 3.0),
        rate(50.0, -3.0),
        rate(50.0, f64::NAN),
        rate(f64::INFINITY, 1.0),
    ] {
        canary.observe(metric, 6, broken, bad);
        canary.observe(metric, 6, good, broken);
    }

    assert_eq!(canary, before);
}
