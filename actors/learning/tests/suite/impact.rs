//! Interval coverage, risk skill and recommendations, on simulated rollouts.

use featureops_learning::impact::{self, Change, Metric, Replayed, Request, RiskLevel};
use featureops_learning::{Error, Kind, Model, Scores, generate};
use featureops_testkit::count;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::{NEVER, TODAY};

fn assess(request: &Request) -> impact::Assessment {
    impact::assess(&Model::prior(Kind::Impact), request).unwrap()
}

fn sample(reach: f64) -> Vec<Replayed> {
    (0..500)
        .map(|at| Replayed {
            changed: f64::from(at) < reach * 500.0,
            ..Replayed::default()
        })
        .collect()
}

#[test]
fn affected_user_intervals_cover_the_truth() {
    let rng = &mut StdRng::seed_from_u64(1);
    let runs = count(300, 1000);
    for (sampled, population) in count(
        vec![(200, 1_000), (4_096, 6_000)],
        vec![(200, 1_000), (2_000, 40_000), (4_096, 40_000)],
    ) {
        let mut covered = [0.0; 3];
        let mut close = 0.0;
        for _ in 0..runs {
            let reach = rng.random_range(0.02..0.98);
            let mut request = Request {
                population,
                stages: vec![0.05, 0.5, 1.0],
                ..Request::default()
            };

            let mut truth = [0.0; 3];
            for user in 0..population {
                // Given that the user is changed, `draw` is also a uniform bucket.
                let draw = rng.random::<f64>() / reach;
                for (truth, stage) in truth.iter_mut().zip(&request.stages) {
                    *truth += f64::from(draw < *stage);
                }
                if user < sampled {
                    request.sample.push(Replayed {
                        changed: draw < 1.0,
                        ..Replayed::default()
                    });
                }
            }

            let stages = assess(&request).stages;
            for ((covered, stage), truth) in covered.iter_mut().zip(&stages).zip(truth) {
                *covered += f64::from(stage.affected_users.contains(truth)) / f64::from(runs);
            }
            let error = stages[2].affected_share.estimate - truth[2] / population as f64;
            close += f64::from(error.abs() <= 0.02) / f64::from(runs);
        }

        println!(
            "{sampled} of {population} users: coverage {covered:.3?}, within 2 points {close:.3}"
        );
        assert!(covered.iter().all(|share| (0.85..=0.95).contains(share)));
        assert!(sampled < 4_096 || close >= 0.98);
    }
}

#[test]
fn risk_beats_the_base_rate_and_revenue_intervals_cover() {
    let prior = Model::prior(Kind::Impact);
    let runs = 20;
    for history in count(vec![1000], vec![0, 200, 1000]) {
        let mut predictions = Vec::new();
        let mut covered = 0.0;
        let mut failures = 0.0;
        for seed in 0..runs {
            let past = generate::rollouts(seed, history, TODAY);
            let promoted = (history > 0)
                .then(|| impact::train(&prior, &past, NEVER).unwrap().promoted)
                .flatten();
            for rollout in generate::rollouts(!seed, 1000, TODAY + 365) {
                let change = rollout.change;
                let revenue = 2.0 * 100_000.0 * change.reach * change.first_share;
                let mut stages = vec![1.0; change.stages as usize];
                stages[0] = change.first_share;
                let request = Request {
                    sample: sample(change.reach),
                    population: 100_000,
                    revenue_per_user: Some(2.0),
                    stages,
                    change,
                    ..Request::default()
                };

                let found = impact::assess(promoted.as_ref().unwrap_or(&prior), &request).unwrap();
                predictions.push((found.risk, rollout.failed));
                if let Some(loss) = rollout.revenue_loss {
                    covered += f64::from(
                        found.stages[0]
                            .revenue_at_risk
                            .unwrap()
                            .contains(revenue * loss),
                    );

                    failures += 1.0;
                }
            }
        }

        let scores = Scores::new(&predictions, failures / predictions.len() as f64);
        let coverage = covered / failures;
        println!("{history} past rollouts: {scores:.3?}, revenue coverage {coverage:.3}");
        assert!(scores.brier_skill > 0.1);
        assert!(
            history < 1000
                || ((0.85..=0.95).contains(&coverage) && scores.calibration_error < 0.05)
        );
    }
}

#[test]
fn segments_and_population_error_are_reported() {
    let mut request = Request {
        sample: sample(0.2),
        population: 1_000_000_000,
        ..Request::default()
    };

    for (at, user) in request.sample.iter_mut().enumerate() {
        user.segments
            .insert("plan".into(), if at < 200 { "pro" } else { "free" }.into());
    }

    let exact = assess(&request);
    let [pro, free] = &exact.segments[..] else {
        panic!("{exact:?}")
    };
    assert_eq!(
        (
            pro.value.as_str(),
            pro.affected_share.estimate,
            pro.affected_users.estimate
        ),
        ("pro", 0.5, 2e8)
    );

    // Wilson's upper limit for 0 of n is z² / (n + z²).
    assert!((free.affected_share.high - 2.7055 / 302.7055).abs() < 1e-6);
    let users = assess(&Request {
        sample: sample(1.0),
        population_error: 0.1,
        ..request
    })
    .stages[0]
        .affected_users;

    assert!((users.high / 1e9 - 1.1645).abs() < 1e-4);
}

#[test]
fn riskier_changes_start_smaller_with_tighter_guardrails() {
    let request = |reach, change| Request {
        change,
        sample: sample(reach),
        population: 1_000_000,
        stages: vec![0.1, 1.0],
        metrics: vec![Metric {
            key: "purchase".into(),
            mean: 0.1,
            variance: 0.09,
        }],
        hourly_traffic: (0..168)
            .map(|hour| {
                if (13..21).contains(&(hour % 24)) {
                    900
                } else {
                    10
                }
            })
            .collect(),
        ..Request::default()
    };

    let safe = assess(&request(
        0.1,
        Change {
            tested_elsewhere: true,
            ..Change::default()
        },
    ));

    let risky = assess(&request(
        1.0,
        Change {
            past_failures: 3,
            past_rollouts: 3,
            ..Change::default()
        },
    ));

    assert_eq!(
        (safe.level, safe.start_share, safe.guardrails[0].limit),
        (RiskLevel::Low, 0.25, 0.05)
    );

    assert_eq!(
        (risky.level, risky.start_share, risky.guardrails[0].limit),
        (RiskLevel::High, 0.01, 0.02)
    );

    assert_eq!(safe.guardrails[0].minimum_users, 44_515);
    assert_eq!(risky.factors[0].name, "past_failures");
    assert_eq!(
        risky
            .plan
            .iter()
            .map(|stage| stage.share)
            .collect::<Vec<_>>(),
        [0.01, 0.05, 0.25, 0.5, 1.0]
    );

    assert!(
        risky
            .window
            .description
            .starts_with("Monday 11:00 to 15:00 UTC")
    );
}

#[test]
fn missing_data_gives_notes_and_bad_stages_an_error() {
    for sample in [vec![], sample(0.0), sample(0.002)] {
        let found = assess(&Request {
            sample,
            revenue_per_user: Some(1.0),
            metrics: vec![Metric::default()],
            ..Request::default()
        });

        assert!(found.from_prior && found.notes.concat().contains("too little data"));
        assert!(
            !serde_json::to_string(&found).unwrap().contains("null"),
            "not finite: {found:?}"
        );
    }

    for stages in [vec![f64::NAN], vec![0.0], vec![1.5], vec![0.5, 0.1]] {
        let result = impact::assess(
            &Model::prior(Kind::Impact),
            &Request {
                stages,
                ..Request::default()
            },
        );

        assert!(matches!(result, Err(Error::InvalidInput(_))));
    }
}
