//! Error rates and speed over many seeds: 200 with `FEATUREOPS_LONG=1`. Add `--nocapture` for the figures.
//!
//! Without it three seeds run and one may fail. That catches gross faults only; it does not measure a rate.

use featureops_decision::analysis;
use featureops_decision::result::judge;
use featureops_decision::traffic::{Audience, Behavior};
use featureops_proto::v1::AutonomyLevel;
use featureops_proto::v1::arm_decision::Verdict;
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::metric::Kind;
use featureops_testkit::count;

use super::trial::{Setup, Trial};

pub fn converts(conversion_rate: f64) -> Behavior {
    Behavior {
        conversion_rate,
        ..Behavior::default()
    }
}

/// In the long tier, asserts that at most `percent` of the seeds fail. In the quick tier, any `percent` above 0 only
/// asserts that two of three seeds pass.
pub fn check_seeds(percent: usize, what: &str, setup: Setup, mut fails: impl FnMut(Trial) -> bool) {
    let seeds = count(3, 200);
    let failed: Vec<usize> = (0..seeds)
        .filter(|seed| fails(Trial::new(*seed as u64, setup)))
        .collect();
    println!("{what}: {} of {seeds}", failed.len());
    assert!(
        failed.len() <= (seeds * percent).div_ceil(100),
        "{what}: seeds {failed:?}"
    );
}

pub fn median(mut values: Vec<usize>) -> usize {
    values.sort_unstable();
    values[values.len() / 2]
}

/// Whether any look in ten days shows a difference in the primary metric, a winner, a loser or a trip.
fn finds_an_effect(mut trial: Trial) -> bool {
    while trial.hour < 240 {
        trial.step([Behavior::default(); 2]);
        let judged = judge(&trial.inputs).unwrap();
        let differs = judged.result.metrics[0].cells[1]
            .p_value
            .is_some_and(|p_value| p_value < analysis::ALPHA);

        let verdict = judged.assessment.arms[0].verdict;
        if differs || matches!(verdict, Verdict::Ship | Verdict::Kill) || !trial.is_running() {
            return true;
        }
    }

    false
}

fn equal_arms(name: &str, setup: Setup) {
    for kind in [Kind::Proportion, Kind::Count] {
        check_seeds(
            5,
            &format!("A/A, {name}, {kind:?}: false findings"),
            Setup { kind, ..setup },
            finds_an_effect,
        );
    }
}

#[test]
fn equal_arms_under_a_sticky_bandit() {
    equal_arms("Thompson", Setup::default());
}

/// Fixed splits and ramps are never sticky, so only the bandit differs in process.
#[test]
fn equal_arms_under_a_bandit_evaluated_in_process() {
    equal_arms(
        "Thompson in process",
        Setup {
            in_process: true,
            ..Setup::default()
        },
    );
}

#[test]
fn equal_arms_under_a_fixed_split() {
    equal_arms(
        "fixed",
        Setup {
            policy: Policy::Fixed,
            ..Setup::default()
        },
    );
}

#[test]
fn equal_arms_under_a_ramp() {
    equal_arms(
        "ramp",
        Setup {
            policy: Policy::Ramp,
            ..Setup::default()
        },
    );
}

#[test]
fn equal_arms_when_all_traffic_arrives_in_two_minutes() {
    check_seeds(
        5,
        "A/A in two minutes: false findings",
        Setup {
            kind: Kind::Count,
            hour_ms: 500,
            ..Setup::default()
        },
        finds_an_effect,
    );
}

#[test]
fn a_harmful_arm_trips_although_it_converts_better() {
    for (error_rate, established) in [(0.3, true), (0.3, false), (1.0, true), (1.0, false)] {
        let setup = Setup {
            established,
            hours_per_look: 1,
            audience: Audience {
                visits_per_day: 500.0,
                ..Audience::of(2_000.0)
            },
            ..Setup::default()
        };

        let mut users = Vec::new();
        check_seeds(
            count(0, 1),
            &format!("error rate {error_rate}, established {established}: missed"),
            setup,
            |mut trial| {
                trial.run_until(
                    10,
                    [
                        converts(0.1),
                        Behavior {
                            error_rate,
                            ..converts(0.3)
                        },
                    ],
                );

                users.push(trial.treated_users());
                !trial.is_tripped()
            },
        );

        let most = *users.iter().max().unwrap();
        let median = median(users);
        println!("  users of that arm: median {median}, at most {most}");
        assert!(median <= 500 && (error_rate < 1.0 || most <= 100));
    }
}

#[test]
fn a_leader_that_breaks_late_trips() {
    let mut users = Vec::new();
    check_seeds(
        count(0, 1),
        "late regression: missed",
        Setup {
            autonomy: AutonomyLevel::A4Bounded,
            ..Setup::default()
        },
        |mut trial| {
            trial.run_until(8, [converts(0.1), converts(0.2)]);
            trial.served.clear();
            trial.run_until(
                12,
                [
                    converts(0.1),
                    Behavior {
                        error_rate: 0.3,
                        ..converts(0.2)
                    },
                ],
            );

            users.push(trial.treated_users());
            !trial.is_tripped()
        },
    );

    println!("  users of that arm: median {}", median(users));
}

#[test]
fn the_bandit_recovers_after_the_best_arm_swaps() {
    let setup = Setup {
        autonomy: AutonomyLevel::A4Bounded,
        hours_per_look: 6,
        ..Setup::default()
    };
    check_seeds(
        5,
        "swap: under 70% on the new best arm",
        setup,
        |mut trial| {
            trial.run_until(10, [converts(0.1), converts(0.15)]);
            trial.run_until(20, [converts(0.15), converts(0.1)]);
            trial.view().weights[0] < 7_000
        },
    );
}

#[test]
fn young_cohorts_do_not_take_traffic_from_a_steady_winner() {
    let setup = Setup {
        autonomy: AutonomyLevel::A4Bounded,
        hours_per_look: 6,
        ..Setup::default()
    };
    check_seeds(5, "steady winner: under 80% on it", setup, |mut trial| {
        trial.run_until(10, [converts(0.1), converts(0.15)]);
        trial.view().weights[1] < 8_000
    });
}

#[test]
fn heavy_tailed_revenue_does_not_lock_in_the_worse_arm() {
    let setup = Setup {
        kind: Kind::Mean,
        autonomy: AutonomyLevel::A4Bounded,
        ..Setup::default()
    };

    let mut majorities = 0;
    check_seeds(
        5,
        "heavy tails: over 90% on the worse arm",
        setup,
        |mut trial| {
            trial.run_until(
                10,
                [40.0, 48.0].map(|order_value| Behavior {
                    order_value,
                    order_spread: 2.0,
                    ..converts(0.05)
                }),
            );

            let worse = trial.view().weights[0];
            majorities += usize::from(worse > 5_000);
            worse > 9_000
        },
    );

    println!("  over 50% on the worse arm: {majorities}");
}

#[test]
fn a_winner_ships_and_no_user_changes_variant_across_a_failover() {
    let mut hours = Vec::new();
    check_seeds(
        5,
        "+50% conversions: not shipped in 21 days",
        Setup::default(),
        |mut trial| {
            let arms = [converts(0.1), converts(0.15)];
            trial.run_until(2, arms);
            trial.fail_over();
            trial.run_until(21, arms);
            assert!(trial.served.values().all(|arms| arms.count_ones() == 1));
            assert!(trial.hour >= 7 * 24 || trial.is_tripped());
            hours.push(trial.hour as usize);
            trial.experiment().shipped_variant != "on"
        },
    );
    println!("  median hours: {}", median(hours));
}
