//! False alarms, detection and delay of the policy over many seeded rollouts. `FEATUREOPS_LONG=1` runs 400 of each kind.

use featureops_proto::v1::{GuardAction, GuardRule};

use super::scenario::{Dice, Request, Scenario, errors, first, latency};
use crate::actions::backtest::Backtest;

/// A hold counts as a stall if it takes this many minutes of a two-hour rollout.
const STALL_MINUTES: u32 = 30;

/// The policy's constants were chosen on seeds below 2,000.
fn runs(short: u64) -> std::ops::Range<u64> {
    2_000
        ..2_000
            + if featureops_testkit::long() {
                400
            } else {
                short
            }
}

fn percentile(mut values: Vec<i64>, share: f64) -> i64 {
    values.sort_unstable();
    values[((values.len() - 1) as f64 * share) as usize]
}

const NUISANCES: [&str; 7] = [
    "calm",
    "bots",
    "heavy tenant",
    "retries",
    "restarts",
    "cold start",
    "slow drift",
];

/// A split with guardrails on errors, mean latency and p99. `harm` gives the variant's added failure rate and latency factor.
fn rollout(
    seed: u64,
    nuisance: &str,
    minutes: i64,
    traffic: &[f64],
    harm: impl Fn(i64) -> (f64, f64),
) -> Backtest {
    let mut dice = Dice::new(seed);
    let rate = dice.pick(traffic);
    let share = dice.pick(&[0.1, 0.25, 0.5]);
    let failing = dice.pick(&[0.002, 0.01, 0.03]);

    // Without ids, a client that always fails cannot be told from many users who sometimes do.
    let knows_users = matches!(nuisance, "bots" | "heavy tenant") || dice.uniform() < 0.3;
    let mut scenario = Scenario::split(
        share,
        &[errors(), latency("mean"), latency("p99")],
        knows_users,
    );

    scenario.tail_ms = 127.0;
    let specials: Vec<u64> = (0..dice.pick(&[1, 1, 2, 3])).map(|_| dice.user()).collect();
    let tenant_variant = dice.pick(&["on", "on", "off"]);
    let tenant_factor = dice.pick(&[0.3, 2.0, 4.0]);
    let bot_rate = dice.between(2.0, 60.0);
    let bot_start = dice.pick(&[0, 0, 17, 40]);
    let cold_factor = dice.between(2.0, 9.0);
    let cold_minutes = dice.between(0.5, 3.0);
    let phase = dice.between(0.0, 6.3);
    let mut wander = 0.0;
    let mut restart = -9;
    for minute in 0..minutes {
        let mut load = 1.0;
        let mut shared_failing = failing;
        let mut shared_ms = 50.0;
        let mut own_ms = 1.0;
        match nuisance {
            "restarts" => {
                restart = if dice.uniform() < 0.04 {
                    minute
                } else {
                    restart
                };

                (load, shared_failing, shared_ms) = match minute - restart {
                    0 => (0.0, 0.0, 0.0),
                    1 => (0.6, 0.2, 200.0),
                    2 => (1.3, failing, 80.0),
                    _ => (load, shared_failing, shared_ms),
                };
            }
            "cold start" => {
                own_ms += (cold_factor - 1.0) * (cold_minutes - minute as f64).clamp(0.0, 1.0)
            }
            "slow drift" => {
                let wave = (minute as f64 / 25.0 + phase).sin();
                load = 1.0 + 0.4 * wave;
                shared_failing = failing * (1.0 + 0.6 * wave);
                shared_ms = 50.0 * (1.0 + 0.3 * wave);
                wander = 0.95 * wander + 0.01 * dice.normal();
                own_ms += wander;
            }
            _ => {}
        }

        let (more_failing, slower) = harm(minute);
        for (variant, part, more_failing, factor) in [
            ("off", 1.0 - share, 0.0, 1.0),
            ("on", share, more_failing, own_ms * slower),
        ] {
            for _ in 0..dice.poisson(rate * load * part) {
                let user = dice.user();
                let failed = dice.uniform() < shared_failing + more_failing;
                let attempts = if failed && nuisance == "retries" {
                    dice.pick(&[2, 3, 4])
                } else {
                    1
                };

                for _ in 0..attempts {
                    let ms = shared_ms * factor * (0.4 * dice.normal()).exp();
                    scenario.add(
                        minute,
                        Request {
                            variant,
                            user,
                            failed,
                            ms,
                            fixed: false,
                        },
                    );
                }
            }

            if nuisance == "heavy tenant" && variant == tenant_variant {
                for _ in 0..dice.poisson(0.3 * rate * part) {
                    let failed = dice.uniform() < failing * tenant_factor + more_failing;
                    let ms = 50.0 * tenant_factor * factor * (0.4 * dice.normal()).exp();
                    scenario.add(
                        minute,
                        Request {
                            variant,
                            user: specials[0],
                            failed,
                            ms,
                            fixed: false,
                        },
                    );
                }
            }
        }

        if nuisance == "bots" && minute >= bot_start {
            for &user in specials.iter() {
                for _ in 0..dice.poisson(bot_rate.min(0.5 * rate * share) / specials.len() as f64) {
                    scenario.add(
                        minute,
                        Request {
                            variant: "on",
                            user,
                            failed: true,
                            ms: 400.0,
                            fixed: false,
                        },
                    );
                }
            }
        }
    }

    scenario.play(minutes)
}

/// The long tier checks a rate of at most 5% for each nuisance. The quick tier only allows one failure in 21 rollouts.
#[test]
fn harmless_rollouts_rarely_lose_traffic_or_stall() {
    let mut all = 0;
    let mut failed = 0;
    for nuisance in NUISANCES {
        let results: Vec<_> = runs(3)
            .map(|seed| rollout(seed, nuisance, 120, &[60.0, 200.0, 600.0], |_| (0.0, 1.0)))
            .collect();
        let count =
            |test: &dyn Fn(&Backtest) -> bool| results.iter().filter(|result| test(result)).count();
        let lost = |result: &Backtest| first(result, GuardAction::StepDown).is_some();

        // A very large user who keeps failing in the variant must hold it, for a person to look.
        let bad = count(&|result| {
            lost(result) || (nuisance != "bots" && result.held_periods > STALL_MINUTES)
        });
        println!(
            "{nuisance}: of {}, {} lost traffic, {} stalled, {} were held for a while",
            results.len(),
            count(&lost),
            bad - count(&lost),
            count(&|result| result.held_periods > 0)
        );

        assert!(
            !featureops_testkit::long() || bad * 20 <= results.len(),
            "{nuisance}"
        );

        all += results.len();
        failed += bad;
    }

    assert!(failed * 20 <= all);
}

/// The long tier checks a rate of at least 95%. The quick tier runs each harm once per nuisance.
#[test]
fn harmful_rollouts_lose_traffic() {
    for (name, harm) in [
        ("10 points more errors", (0.1, 1.0)),
        ("50% slower", (0.0, 1.5)),
        ("three times slower", (0.0, 3.0)),
    ] {
        let delay = |seed: u64| {
            let onset = seed as i64 % 3 * 15;
            let nuisance = NUISANCES[seed as usize % NUISANCES.len()];
            let result = rollout(seed, nuisance, onset + 60, &[200.0, 600.0], |minute| {
                if minute >= onset { harm } else { (0.0, 1.0) }
            });
            Some(first(&result, GuardAction::StepDown)? - onset).filter(|delay| *delay > 0)
        };

        let all: usize = runs(7).count();
        let delays: Vec<i64> = runs(7).filter_map(delay).collect();
        println!(
            "{name}: {} of {all} caught, median {} minutes, p90 {}",
            delays.len(),
            percentile(delays.clone(), 0.5),
            percentile(delays.clone(), 0.9)
        );

        assert!(delays.len() * 100 >= all * 95, "{name}");
    }
}

#[test]
fn twenty_percent_errors_at_six_requests_a_minute_are_rolled_back_within_eight_minutes() {
    for knows_users in [false, true] {
        let minutes = |seed: u64| {
            let mut dice = Dice::new(seed);
            let mut scenario = Scenario::split(0.1, &[errors()], knows_users);
            for minute in 0..40 {
                scenario.serve(&mut dice, minute, "off", 54.0, 0.01, 50.0);
                scenario.serve(&mut dice, minute, "on", 6.0, 0.2, 50.0);
            }
            first(&scenario.play(40), GuardAction::Rollback).unwrap_or(99)
        };
        let all: Vec<i64> = runs(41).map(minutes).collect();
        println!(
            "users known: {knows_users}; median {} minutes, p90 {}",
            percentile(all.clone(), 0.5),
            percentile(all.clone(), 0.9)
        );
        assert!(percentile(all, 0.5) <= 8);
    }
}

#[test]
fn an_absolute_limit_is_about_as_prompt_as_a_relative_one() {
    let limit = GuardRule {
        bound: Some(0.01),
        limit_basis_points: 0,
        ..errors()
    };

    let [absolute, relative] = [limit, errors()].map(|rule| {
        let minutes = |seed: u64| {
            let mut dice = Dice::new(seed);
            let mut scenario = Scenario::split(0.5, std::slice::from_ref(&rule), true);
            for minute in 0..40 {
                scenario.serve(&mut dice, minute, "off", 30.0, 0.002, 50.0);
                scenario.serve(&mut dice, minute, "on", 30.0, 0.04, 50.0);
            }

            first(&scenario.play(40), GuardAction::StepDown).unwrap_or(99)
        };

        percentile(runs(41).map(minutes).collect(), 0.5)
    });

    println!(
        "4% errors against 0.2%: a limit of 1% acts after {absolute} minutes, a relative one after {relative}"
    );
    assert!(2 * absolute <= 3 * relative);
}

#[test]
fn a_total_failure_is_stopped_within_two_minutes_or_ten_requests() {
    let mut late = 0;
    for seed in runs(40) {
        let mut dice = Dice::new(seed);
        let rate = dice.pick(&[4.0, 20.0, 600.0]);
        let share = dice.pick(&[0.1, 0.5, 0.75]);
        let onset = dice.pick(&[0, 25]);
        let mut scenario = Scenario::split(share, &[errors()], seed % 2 == 0);
        let mut requests = 0;
        let mut deadline = None;
        for minute in 0..onset + 60 {
            scenario.serve(&mut dice, minute, "off", rate * (1.0 - share), 0.01, 50.0);
            let count = dice.poisson(rate * share);
            for _ in 0..count {
                let user = dice.user();
                let failed = minute >= onset || dice.uniform() < 0.01;
                scenario.add(
                    minute,
                    Request {
                        variant: "on",
                        user,
                        failed,
                        ms: 50.0,
                        fixed: false,
                    },
                );
            }

            requests += if minute >= onset { count } else { 0 };
            deadline = deadline.or((requests >= 10).then_some((minute + 1).max(onset + 2)));
        }

        let stopped = first(&scenario.play(onset + 60), GuardAction::Rollback);
        late += usize::from(
            deadline.is_some_and(|deadline| stopped.is_none_or(|stopped| stopped > deadline)),
        );
    }

    println!(
        "{late} of {} total failures were stopped late",
        runs(40).count()
    );

    assert!(late * 50 <= runs(40).count());
}

#[test]
fn at_least_half_of_gradual_degradations_are_held_before_they_cross_the_limit() {
    let mut all = 0;
    let mut early = 0;
    for slope in [0.005, 0.01, 0.02, 0.03] {
        let actions = |seed: u64| {
            let onset = seed as i64 % 2 * 20;
            let crossing = onset + (0.2_f64 / slope).ceil() as i64;
            let result = rollout(seed, "calm", crossing, &[600.0, 2_000.0], |minute| {
                (0.0, 1.0 + slope * (minute - onset).max(0) as f64)
            });
            [GuardAction::Hold, GuardAction::StepDown]
                .map(|action| first(&result, action).is_some_and(|minute| minute > onset))
        };

        let results: Vec<_> = runs(6).map(actions).collect();
        let [count, reduced] = [0, 1].map(|at| {
            results
                .iter()
                .filter(|actions_taken| actions_taken[at])
                .count()
        });

        println!(
            "{}% a minute: of {}, {count} held and {reduced} stepped down before the crossing",
            slope * 100.0,
            results.len()
        );

        all += runs(6).count();
        early += count;
    }

    assert!(2 * early >= all);
}
