//! The policy on each kind of release and evidence.

use featureops_proto::v1::{GuardAction, GuardEvidence, GuardInputs, GuardReading, GuardRule};

use super::scenario::{Dice, Request, Scenario, errors, first, latency};
use crate::actions::protect;

/// The first action other than a hold, whether it is only proposed, and its evidence.
fn outcome(scenario: &Scenario, minutes: i64) -> Option<(GuardAction, bool, GuardEvidence)> {
    let step = scenario
        .play(minutes)
        .steps
        .into_iter()
        .rfind(|step| step.action > GuardAction::Hold && !step.findings.is_empty())?;
    Some((
        step.action,
        step.needs_approval,
        step.findings[0].evidence(),
    ))
}

/// Fills a scenario from 30 minutes before the change. `traffic` gives variant, requests, failure rate and latency.
fn filled(
    mut scenario: Scenario,
    traffic: impl Fn(i64) -> Vec<(&'static str, f64, f64, f64)>,
) -> Scenario {
    let mut dice = Dice::new(7);
    for minute in -30..100 {
        for (variant, rate, failing, ms) in traffic(minute) {
            scenario.serve(&mut dice, minute, variant, rate, failing, ms);
        }
    }
    scenario
}

/// A rule serves `on` to a tenth of the users, whose failure rate and latency are given before and after it.
fn targeted(rule: GuardRule, before: Option<(f64, f64)>, after: (f64, f64)) -> Scenario {
    filled(
        Scenario::new(&[("off", 0), ("on", 0)], &[rule], false),
        |minute| match before {
            _ if minute >= 0 => vec![("off", 450.0, 0.01, 50.0), ("on", 50.0, after.0, after.1)],
            Some((failing, ms)) => vec![("off", 450.0, 0.01, 50.0), ("off", 50.0, failing, ms)],
            None => Vec::new(),
        },
    )
}

fn switch(rule: GuardRule, after: impl Fn(i64) -> (f64, f64)) -> Scenario {
    filled(
        Scenario::new(&[("off", 0), ("on", 10_000)], &[rule], false),
        |minute| {
            vec![if minute < 0 {
                ("off", 200.0, 0.01, 50.0)
            } else {
                ("on", 200.0, after(minute).0, after(minute).1)
            }]
        },
    )
}

fn split(rule: GuardRule, on: impl Fn(i64) -> (f64, f64), off: (f64, f64)) -> Scenario {
    filled(Scenario::split(0.25, &[rule], false), |minute| {
        let both = vec![
            ("off", 600.0, off.0, off.1),
            ("on", 200.0, on(minute).0, on(minute).1),
        ];
        if minute >= 0 { both } else { Vec::new() }
    })
}

#[test]
fn a_targeted_rule_is_rolled_back_on_gross_harm_and_otherwise_proposed() {
    let [acts, proposes] = [false, true]
        .map(|proposed| Some((GuardAction::Rollback, proposed, GuardEvidence::Tagged)));
    assert_eq!(outcome(&targeted(errors(), None, (0.9, 50.0)), 2), acts);
    assert_eq!(
        outcome(&targeted(errors(), None, (0.1, 50.0)), 20),
        proposes
    );
    assert_eq!(
        outcome(
            &targeted(latency("mean"), Some((0.01, 50.0)), (0.01, 200.0)),
            10
        ),
        acts
    );
    assert_eq!(
        outcome(&targeted(latency("mean"), None, (0.01, 200.0)), 10),
        proposes
    );
}

#[test]
fn users_who_were_slower_or_failed_more_anyway_are_no_harm() {
    assert_eq!(
        outcome(
            &targeted(latency("mean"), Some((0.01, 200.0)), (0.01, 200.0)),
            100
        ),
        None
    );
    assert_eq!(
        outcome(&targeted(errors(), Some((0.3, 50.0)), (0.3, 50.0)), 100),
        None
    );
}

#[test]
fn a_switch_is_judged_by_the_time_before_it() {
    let [acts, proposes] = [false, true]
        .map(|proposed| Some((GuardAction::Rollback, proposed, GuardEvidence::Totals)));
    assert_eq!(outcome(&switch(errors(), |_| (1.0, 50.0)), 1), acts);
    assert_eq!(outcome(&switch(errors(), |_| (0.08, 50.0)), 10), proposes);
    assert_eq!(outcome(&switch(latency("p95"), |_| (0.01, 150.0)), 5), acts);
    assert_eq!(
        outcome(
            &switch(latency("mean"), |minute| (
                0.01,
                if minute < 2 { 400.0 } else { 50.0 }
            )),
            30
        ),
        None
    );

    let late = |failing: f64| {
        outcome(
            &switch(errors(), move |minute| {
                (if minute < 40 { 0.01 } else { failing }, 50.0)
            }),
            50,
        )
    };

    assert_eq!([late(0.08), late(1.0)], [None, proposes]);
}

#[test]
fn traffic_of_a_fixed_rule_neither_condemns_nor_hides_a_split() {
    let with_fixed = |split_ms: f64, failed: bool, ms: f64| {
        let mut scenario = split(
            if failed { errors() } else { latency("mean") },
            |_| (0.01, split_ms),
            (0.01, 50.0),
        );

        for (minute, user) in (0..20).flat_map(|minute| (0..400).map(move |user| (minute, user))) {
            scenario.add(
                minute,
                Request {
                    variant: "on",
                    user,
                    failed,
                    ms: ms + user as f64 / 100.0,
                    fixed: true,
                },
            );
        }

        outcome(&scenario, 20).map(|(_, proposed, evidence)| (proposed, evidence))
    };

    assert_eq!(with_fixed(50.0, false, 200.0), None);
    assert_eq!(
        with_fixed(100.0, false, 5.0),
        Some((false, GuardEvidence::Split))
    );

    assert_eq!(
        with_fixed(50.0, true, 50.0),
        Some((false, GuardEvidence::Tagged))
    );
}

#[test]
fn variants_are_compared_with_each_other_if_control_is_not_served() {
    let scenario = Scenario::new(&[("a", 0), ("b", 5_000), ("c", 5_000)], &[errors()], false);
    let scenario = filled(scenario, |_| {
        vec![("b", 50.0, 0.01, 50.0), ("c", 50.0, 0.7, 50.0)]
    });
    let steps = scenario.play(5).steps;
    assert_eq!(
        steps
            .iter()
            .map(|step| (step.variant.as_str(), step.action))
            .collect::<Vec<_>>(),
        [("c", GuardAction::RemoveArm)]
    );
}

#[test]
fn an_absolute_limit_acts_unless_control_is_beyond_it_too() {
    let limited = |rule: GuardRule, bound: f64| GuardRule {
        bound: Some(bound),
        limit_basis_points: 0,
        ..rule
    };

    let acts = Some((GuardAction::Rollback, false, GuardEvidence::Limit));
    assert_eq!(
        outcome(
            &split(limited(errors(), 0.02), |_| (0.06, 50.0), (0.01, 50.0)),
            15
        ),
        acts
    );

    assert_eq!(
        outcome(
            &split(limited(errors(), 0.02), |_| (0.06, 50.0), (0.06, 50.0)),
            15
        ),
        None
    );

    assert_eq!(
        outcome(
            &split(limited(errors(), 0.02), |_| (0.012, 50.0), (0.002, 50.0)),
            60
        ),
        None
    );

    assert_eq!(
        outcome(
            &split(
                limited(latency("p95"), 150.0),
                |_| (0.01, 120.0),
                (0.01, 50.0)
            ),
            15
        ),
        acts
    );

    assert_eq!(
        outcome(
            &split(
                limited(latency("mean"), 150.0),
                |_| (0.01, 200.0),
                (0.01, 50.0)
            ),
            15
        ),
        acts
    );

    assert_eq!(
        outcome(
            &split(
                limited(latency("mean"), 150.0),
                |_| (0.01, 120.0),
                (0.01, 50.0)
            ),
            60
        ),
        None
    );
}

#[test]
fn a_minimum_change_and_a_warm_up_excuse_small_and_early_harm() {
    let at_least = GuardRule {
        minimum_change: 20.0,
        ..latency("mean")
    };

    assert!(outcome(&split(latency("mean"), |_| (0.01, 4.0), (0.01, 2.0)), 20).is_some());
    assert_eq!(
        outcome(&split(at_least, |_| (0.01, 4.0), (0.01, 2.0)), 20),
        None
    );

    let warm = GuardRule {
        warm_up_seconds: 600,
        ..latency("mean")
    };

    let cold_until = |end: i64| move |minute: i64| (0.01, if minute < end { 300.0 } else { 50.0 });
    assert!(outcome(&split(latency("mean"), cold_until(10), (0.01, 50.0)), 30).is_some());
    assert_eq!(
        outcome(&split(warm.clone(), cold_until(10), (0.01, 50.0)), 30),
        None
    );

    assert!(outcome(&split(warm, cold_until(30), (0.01, 50.0)), 30).is_some());
}

#[test]
fn the_unit_of_a_latency_changes_nothing() {
    let steps = |unit: f64| {
        let scenario = split(
            latency("mean"),
            |minute| {
                (
                    0.01,
                    unit * if minute == 0 || minute > 20 {
                        400.0
                    } else {
                        50.0
                    },
                )
            },
            (0.01, unit * 50.0),
        );

        scenario
            .play(30)
            .steps
            .iter()
            .map(|step| (step.period, step.action))
            .collect::<Vec<_>>()
    };

    assert!(steps(1.0).first().is_some_and(|(period, _)| *period > 20));
    assert_eq!(steps(1.0), steps(0.001));
}

#[test]
fn a_quantile_acts_only_on_what_its_buckets_or_its_mean_prove() {
    let with_latency = |ms: f64| {
        let mut scenario = Scenario::split(0.5, &[latency("p90")], false);
        scenario.bounds = &[0.0, 10.0, 100.0, 1_000.0, 1e4];
        outcome(
            &filled(scenario, |_| {
                vec![("off", 900.0, 0.0, 57.0), ("on", 900.0, 0.0, ms)]
            }),
            20,
        )
    };
    assert_eq!(with_latency(64.0), None);
    assert!(with_latency(110.0).is_some());
}

#[test]
fn one_value_per_period_is_enough_for_gross_harm() {
    let mut scenario = Scenario::split(0.1, &[latency("mean")], false);
    for (minute, (variant, ms)) in (0..30).flat_map(|minute| {
        [("off", 40.0), ("on", 400.0)].map(|variant_latency| (minute, variant_latency))
    }) {
        scenario.add(
            minute,
            Request {
                variant,
                user: 0,
                failed: false,
                ms: ms + (minute % 5) as f64,
                fixed: false,
            },
        );
    }
    assert!(first(&scenario.play(30), GuardAction::Rollback).is_some_and(|minutes| minutes <= 12));
}

#[test]
fn missing_and_lopsided_data_hold_growth_until_it_is_back() {
    for rate_in_gap in [0.0, 30.0] {
        let scenario = filled(Scenario::split(0.25, &[errors()], false), |minute| {
            vec![
                ("off", 600.0, 0.01, 50.0),
                (
                    "on",
                    if (10..30).contains(&minute) {
                        rate_in_gap
                    } else {
                        200.0
                    },
                    0.01,
                    50.0,
                ),
            ]
        });

        let result = scenario.play(60);
        assert_eq!(
            result
                .steps
                .iter()
                .map(|step| step.action)
                .collect::<Vec<_>>(),
            [GuardAction::Hold]
        );

        assert!(
            (12..=15).contains(&result.steps[0].period) && (15..=20).contains(&result.held_periods),
            "{result:?}"
        );
    }
}

#[test]
fn a_ramp_may_start_on_a_share_that_brings_almost_no_events() {
    let scenario = filled(Scenario::split(0.001, &[errors()], false), |_| {
        vec![("off", 50.0, 0.01, 50.0), ("on", 0.05, 0.01, 50.0)]
    });
    assert_eq!(scenario.play(60).held_periods, 0);
}

#[test]
fn events_of_two_users_hold_growth_and_an_idle_exception_does_not() {
    let mut scenario = Scenario::split(0.5, &[errors()], true);
    for (minute, user) in
        (0..20).flat_map(|minute| (0..80).map(move |request| (minute, request % 2)))
    {
        scenario.add(
            minute,
            Request {
                variant: ["off", "on"][user as usize],
                user,
                failed: user == 1,
                ms: 50.0,
                fixed: false,
            },
        );
    }

    assert_eq!(
        scenario
            .play(20)
            .steps
            .iter()
            .map(|step| step.action)
            .collect::<Vec<_>>(),
        [GuardAction::Hold]
    );

    let nearly_all = |failing: f64| {
        filled(
            Scenario::new(&[("off", 0), ("on", 0)], &[errors()], false),
            |minute| {
                vec![if minute < 0 {
                    ("off", 200.0, 0.01, 50.0)
                } else {
                    ("on", 200.0, failing, 50.0)
                }]
            },
        )
    };

    assert_eq!(nearly_all(0.01).play(90).held_periods, 0);
    assert_eq!(
        outcome(&nearly_all(1.0), 2),
        Some((GuardAction::Rollback, false, GuardEvidence::Totals))
    );
}

#[test]
fn a_switch_that_fails_after_a_long_warm_up_is_rolled_back() {
    let rule = GuardRule {
        warm_up_seconds: 1_200,
        ..errors()
    };
    assert_eq!(
        first(
            &switch(rule, |_| (1.0, 50.0)).play(30),
            GuardAction::Rollback
        ),
        Some(22)
    );
}

#[test]
fn harm_that_only_shows_after_a_gap_in_the_data_is_still_blamed_on_the_switch() {
    let scenario = filled(
        Scenario::new(&[("off", 0), ("on", 10_000)], &[errors()], false),
        |minute| match minute {
            ..0 => vec![("off", 200.0, 0.01, 50.0)],
            0..25 => Vec::new(),
            _ => vec![("on", 200.0, 0.9, 50.0)],
        },
    );
    assert_eq!(first(&scenario.play(30), GuardAction::Rollback), Some(26));
}

#[test]
fn a_resume_does_not_make_the_harm_that_stopped_a_flag_its_past() {
    for shares in [[("off", 0), ("on", 0)], [("off", 0), ("on", 10_000)]] {
        let mut scenario = filled(
            Scenario::new(&shares, &[latency("mean")], false),
            |minute| {
                let is_served = minute >= -1 || (-14..-4).contains(&minute);
                let rest = (
                    "off",
                    if is_served && shares[1].1 > 0 {
                        0.0
                    } else {
                        400.0
                    },
                    0.0,
                    50.0,
                );

                vec![
                    rest,
                    if is_served {
                        ("on", 100.0, 0.0, 250.0)
                    } else {
                        ("off", 100.0, 0.0, 50.0)
                    },
                ]
            },
        );

        scenario.situation.change = -1;
        scenario.situation.explained = vec![-14..=-4, -1..=-1];
        assert!(
            first(&scenario.play(10), GuardAction::Rollback).is_some(),
            "{shares:?}"
        );
    }
}

#[test]
fn a_breach_that_control_shared_is_not_blamed_on_the_variant_when_telemetry_stops() {
    let rule = GuardRule {
        bound: Some(0.05),
        limit_basis_points: 0,
        ..errors()
    };
    let scenario = filled(
        Scenario::split(0.25, &[rule], false),
        |minute| match minute {
            0..4 => vec![("off", 600.0, 0.4, 50.0), ("on", 200.0, 0.4, 50.0)],
            _ => Vec::new(),
        },
    );

    assert_eq!(outcome(&scenario, 30), None);
}

#[test]
fn a_variant_far_worse_than_a_control_that_is_over_the_limit_is_rolled_back() {
    let rule = GuardRule {
        bound: Some(40.0),
        limit_basis_points: 0,
        ..latency("mean")
    };
    assert_eq!(
        outcome(&split(rule, |_| (0.01, 900.0), (0.01, 50.0)), 10),
        Some((GuardAction::Rollback, false, GuardEvidence::Split))
    );
}

#[test]
fn growth_waits_for_a_warm_up_and_for_a_metric_that_has_never_worked() {
    let warm = split(
        GuardRule {
            warm_up_seconds: 1_200,
            ..errors()
        },
        |_| (0.01, 50.0),
        (0.01, 50.0),
    );
    assert!((20..=23).contains(&warm.play(60).held_periods));
    let without_past = |failing: f64| {
        let scenario = Scenario::new(&[("off", 0), ("on", 10_000)], &[errors()], false);
        filled(scenario, |minute| {
            vec![("on", if minute < 0 { 0.0 } else { 200.0 }, failing, 50.0)]
        })
        .play(100)
        .held_periods
    };
    assert!(without_past(0.01) < 15 && without_past(0.6) > 90);
}

#[test]
fn a_rejection_covers_only_its_metric_until_the_harm_doubles() {
    let scenario = split(errors(), |_| (0.3, 50.0), (0.01, 50.0));
    let mut situation = scenario.situation.clone();
    situation.last = 59;
    situation.period_ms = 60_000;
    let series =
        crate::checks::sources::assemble(&scenario.metrics[0], &Default::default, &situation)
            .series;
    let acts = |rule: GuardRule, value: f64| {
        let rejected = vec![GuardReading {
            rule: Some(rule),
            variant: "on".into(),
            value,
            expected: 0.01,
            ..GuardReading::default()
        }];

        let inputs = GuardInputs {
            arms: situation.arms.clone(),
            series: series.clone(),
            rejected,
            period_ms: 60_000,
            ..GuardInputs::default()
        };

        !protect::decide(&inputs, &protect::assess(&inputs)).is_empty()
    };

    assert_eq!(
        [
            acts(errors(), 0.25),
            acts(errors(), 0.08),
            acts(latency("mean"), 0.25)
        ],
        [false, true, true]
    );
}

#[test]
fn failures_among_the_users_of_an_earlier_rule_only_propose_to_end_a_rollout() {
    let mut scenario = split(errors(), |_| (0.01, 50.0), (0.01, 50.0));
    scenario.situation.is_rollout = true;
    for (minute, user) in (0..20).flat_map(|minute| (0..400).map(move |user| (minute, user))) {
        scenario.add(
            minute,
            Request {
                variant: "on",
                user,
                failed: user % 3 > 0,
                ms: 50.0,
                fixed: true,
            },
        );
    }

    assert_eq!(
        outcome(&scenario, 20),
        Some((GuardAction::Rollback, true, GuardEvidence::Tagged))
    );
}

#[test]
fn the_worst_route_of_a_split_leaves_out_the_users_of_other_rules() {
    let mut scenario = split(latency("mean"), |_| (0.01, 100.0), (0.01, 50.0));
    (0..5_000).for_each(|user| {
        scenario.add(
            3,
            Request {
                variant: "off",
                user,
                failed: false,
                ms: 300.0,
                fixed: true,
            },
        )
    });

    let finding = GuardReading {
        variant: "on".into(),
        evidence: GuardEvidence::Split.into(),
        ..Default::default()
    };

    let route = crate::checks::routes::worst(&scenario.metrics, &finding, &(0..=10)).unwrap();
    assert!(
        (route.value / route.expected - 2.0).abs() < 0.1,
        "{route:?}"
    );
}
