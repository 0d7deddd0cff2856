//! The speed of the detection engines, and the detector's accuracy on simulated rollouts.

use std::hint::black_box;

use featureops_detection::attribution::{Candidate, attribute};
use featureops_detection::canary::Canary;
use featureops_detection::localize::{Leaf, localize};
use featureops_detection::rca::{Series, rank};
use featureops_detection::simulation::{Rollout, Scenario, Study};
use tokio::time::Instant;

use super::report::{Figure, Target, median};

const METRICS: usize = 120;
/// The detector was not tuned on these.
const SEEDS: std::ops::Range<u64> = 9_000_000..9_000_420;
/// The share of faults that are caught lies near its target, so it takes more runs.
const FAULT_SEEDS: std::ops::Range<u64> = 9_000_000..9_004_200;

fn median_seconds(work: impl Fn()) -> f64 {
    median(&[(); 21].map(|()| {
        let started = Instant::now();
        work();
        started.elapsed().as_secs_f64()
    }))
}

pub fn speed() -> Vec<Figure> {
    let rollout = Rollout::new(Scenario::SharedShock, 500, 1);
    let points: usize = rollout
        .metrics
        .iter()
        .map(|metric| metric.minutes.len())
        .sum();

    let detector = median_seconds(|| {
        rollout.replay(&mut |_, canary| {
            black_box(canary.assess());
            true
        });
    });

    vec![
        Figure::new("detector points", "/s", points as f64 / detector)
            .target(Target::AtLeast(5e6))
            .note("one core; a point is one minute of one metric in both arms; assessed every minute"),
        Figure::new("detector memory per metric and arm", "B", Canary::BYTES_PER_METRIC as f64 / 2.0)
            .target(Target::AtMost(200.0)),
        Figure::new("root cause", "ms", 1e3 * root_cause_seconds(&rollout))
            .target(Target::AtMost(1_000.0))
            .note(
                "500 metrics of 100 services, a day against an hour; each metric attributed among 20 flags",
            ),
        Figure::new("localization", "ms", 1e3 * localization_seconds(&rollout))
            .target(Target::AtMost(50.0))
            .note("1,920 leaves in four dimensions"),
    ]
}

fn root_cause_seconds(rollout: &Rollout) -> f64 {
    let mut series = Vec::new();
    let mut flags = Vec::new();
    for (index, metric) in rollout.metrics.iter().enumerate() {
        let (normal, anomalous): (Vec<f64>, Vec<f64>) = metric
            .minutes
            .iter()
            .map(|[control, treated]| (control.mean(), treated.mean()))
            .unzip();

        series.push(Series {
            name: index.to_string(),
            service: (index / 5).to_string(),
            normal: normal.repeat(24),
            anomalous,
        });

        let candidates = (0..20)
            .zip(&metric.minutes)
            .map(|(flag, [unexposed, exposed])| Candidate {
                flag: format!("flag-{flag}"),
                minutes_since_change: Some(f64::from(flag)),
                exposed: *exposed,
                unexposed: *unexposed,
                before: None,
                segment_overlap: 1.0,
            });

        flags.push((candidates.collect::<Vec<_>>(), metric.rule));
    }

    let calls: Vec<_> = (1..100_u32)
        .map(|service| ((service / 2).to_string(), service.to_string()))
        .collect();
    median_seconds(|| {
        black_box(rank(&series, &calls));
        for (candidates, rule) in &flags {
            black_box(attribute(candidates, *rule));
        }
    })
}

fn localization_seconds(rollout: &Rollout) -> f64 {
    let minutes = rollout.metrics.iter().flat_map(|metric| &metric.minutes);
    let leaves = (0..1_920_u32)
        .zip(minutes)
        .map(|(index, [control, treated])| {
            let values = [index % 5, index / 5 % 12, index / 60 % 8, index / 480];
            let factor = if matches!(values, [1, 2, ..] | [_, 7, ..] | [3, _, 4, 1]) {
                0.4
            } else {
                1.0
            };
            Leaf {
                values: values.map(|value| value.to_string()).to_vec(),
                actual: factor * treated.mean(),
                expected: control.mean(),
            }
        });
    let leaves: Vec<Leaf> = leaves.collect();
    median_seconds(|| drop(black_box(localize(&leaves))))
}

fn rollback_rate(name: &'static str, study: &Study) -> Figure {
    let [three, four] = study.fixed_rules.each_ref().map(|rule| 100.0 * rule.rate());
    Figure::new(name, "%", 100.0 * study.detector.rate()).note(format!(
        "any action: {:.1}%; fixed thresholds at 3 and 4 sd: {three:.1}% and {four:.1}%",
        100.0 * study.action_rate
    ))
}

pub fn accuracy() -> Vec<Figure> {
    let study = |scenarios: &[Scenario]| Study::run(scenarios, METRICS, SEEDS);
    let healthy = [
        ("false rollbacks, calm", Scenario::Calm),
        ("false rollbacks, shared shock", Scenario::SharedShock),
        ("false rollbacks, noisy arms", Scenario::Noisy),
        ("false rollbacks, slow drift", Scenario::SlowDrift),
        (
            "false rollbacks, few noisy metrics",
            Scenario::FewNoisyMetrics,
        ),
    ];

    let mut figures = healthy
        .map(|(name, scenario)| {
            rollback_rate(name, &study(&[scenario])).target(Target::AtMost(5.0))
        })
        .to_vec();

    let faults = Study::run(&Scenario::FAULTS, METRICS, FAULT_SEEDS);
    let delay = |name, share, target| {
        let [three, four] = faults.fixed_rules.each_ref().map(|rule| rule.delay(share));
        Figure::new(name, "min", faults.detector.delay(share))
            .target(Target::AtMost(target))
            .note(format!("fixed thresholds: {three} and {four}"))
    };

    figures.extend([
        rollback_rate("faults caught", &faults).target(Target::AtLeast(95.0)),
        delay("median delay", 0.5, 5.0),
        delay("p90 delay", 0.9, 17.0),
        Figure::new(
            "healthy metrics among those named",
            "%",
            100.0 * faults.false_discovery_rate,
        )
        .target(Target::AtMost(5.0)),
    ]);

    figures
}
