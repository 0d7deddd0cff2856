//! Error rates when conversions take time, when people change a running experiment, and when rates stay constant.
//! Seeds and figures work as in `error_rates.rs`.

use featureops_decision::chance::Chance;
use featureops_decision::result::{assess, judge};
use featureops_decision::traffic::{Audience, Behavior};
use featureops_proto::v1::AutonomyLevel;
use featureops_proto::v1::arm_decision::Verdict;
use featureops_proto::v1::decision::Action;
use featureops_proto::v1::experiment::Policy;
use featureops_testkit::count;

use super::error_rates::{check_seeds, converts, median};
use super::trial::{Setup, Trial, exposure};

const POLICIES: [Policy; 2] = [Policy::Fixed, Policy::Thompson];
const USERS_PER_DAY: f64 = 2_000.0;

/// How cohorts of new users differ.
#[derive(Debug, Clone, Copy)]
enum Cohorts {
    Alike,
    WeekendsConvertBetter,
    RegularsEnrollFirst,
    /// Conversion rises and falls by 40% over each day.
    DailyCycle,
}

impl Cohorts {
    /// Factors on the number of new users and on their conversion rate.
    fn factors(self, hour: u32) -> (f64, f64) {
        let regulars = libm::exp(-f64::from(hour) / 48.0);
        match self {
            Self::WeekendsConvertBetter if hour / 24 % 7 >= 5 => (0.8, 1.6),
            Self::Alike | Self::WeekendsConvertBetter => (1.0, 1.0),
            Self::RegularsEnrollFirst => (0.7 + 2.0 * regulars, 0.7 + 1.5 * regulars),
            Self::DailyCycle => (
                1.0,
                1.0 + 0.4 * libm::sin(f64::from(hour) / 24.0 * std::f64::consts::TAU),
            ),
        }
    }
}

/// The share of users who buy, and how long they take.
#[derive(Debug, Clone, Copy)]
enum Buys {
    /// Exponentially distributed with this mean in hours, and always within the default window.
    After(f64, f64),
    /// When a trial of this many days ends.
    AfterTrial(f64, u32),
}

/// Plays users who visit once, until `is_done` or the end of the day or the experiment.
fn run(
    trial: &mut Trial,
    cohorts: Cohorts,
    arms: [Buys; 2],
    days: u32,
    mut is_done: impl FnMut(&Trial) -> bool,
) {
    let mut rng = Chance::from_seed(trial.seed);
    while trial.hour < days * 24 && trial.is_running() {
        trial.step_with(|trial, allocation, exposures, _| {
            let (volume, appetite) = cohorts.factors(trial.hour);
            for _ in 0..(USERS_PER_DAY / 24.0 * volume) as usize {
                let user = rng.bits();
                let arm = trial.arm(allocation, user);
                exposures.push(exposure(1, arm, user));
                let (rate, hours) = match arms[arm as usize] {
                    Buys::After(rate, mean) => {
                        (rate, (-mean * libm::log(1.0 - rng.unit())) as u32 % 160)
                    }
                    Buys::AfterTrial(rate, days) => (rate, days * 24),
                };

                if rng.unit() < rate * appetite {
                    trial.buy(user, 1.0, hours);
                }
            }
        });

        if is_done(trial) {
            return;
        }
    }
}

fn verdict_of(trial: &Trial) -> Verdict {
    assess(&trial.inputs).unwrap().arms[0].verdict
}

fn setup(policy: Policy) -> Setup {
    Setup {
        policy,
        hours_per_look: 6,
        audience: Audience::of(1.0),
        ..Setup::default()
    }
}

/// Whether any look gives this verdict.
fn ever(wrong: Verdict, cohorts: Cohorts, arms: [Buys; 2], days: u32) -> impl FnMut(Trial) -> bool {
    move |mut trial| {
        run(&mut trial, cohorts, arms, days, |trial| {
            verdict_of(trial) == wrong
        });
        verdict_of(&trial) == wrong
    }
}

fn timing_alone(wrong: Verdict, arms: [Buys; 2]) {
    for policy in POLICIES {
        for cohorts in [
            Cohorts::Alike,
            Cohorts::WeekendsConvertBetter,
            Cohorts::RegularsEnrollFirst,
        ] {
            let what = format!("{wrong:?} for timing alone, {policy:?}, {cohorts:?}");
            check_seeds(5, &what, setup(policy), ever(wrong, cohorts, arms, 28));
        }
    }
}

#[test]
fn a_variant_that_is_only_sooner_does_not_ship() {
    timing_alone(
        Verdict::Ship,
        [Buys::After(0.1, 72.0), Buys::After(0.1, 5.0)],
    );
}

#[test]
fn a_variant_that_is_only_later_is_not_killed() {
    timing_alone(
        Verdict::Kill,
        [Buys::After(0.1, 5.0), Buys::After(0.1, 72.0)],
    );
}

#[test]
fn counting_everyone_so_far_ships_a_variant_that_is_only_sooner() {
    let arms = [Buys::After(0.1, 72.0), Buys::After(0.1, 5.0)];
    assert!(ever(Verdict::Ship, Cohorts::Alike, arms, 7)(Trial::new(
        1,
        Setup {
            level: 4,
            ..setup(Policy::Fixed)
        }
    )));
}

#[test]
fn a_shorter_trial_that_sells_less_does_not_ship() {
    for policy in POLICIES {
        let arms = [Buys::AfterTrial(0.1, 14), Buys::AfterTrial(0.08, 7)];
        let setup = Setup {
            window_days: 21,
            hours_per_look: 12,
            ..setup(policy)
        };
        check_seeds(
            5,
            &format!("shorter trial ships, {policy:?}"),
            setup,
            ever(Verdict::Ship, Cohorts::Alike, arms, 35),
        );
    }
}

#[test]
fn a_winner_that_converts_later_ships() {
    for policy in POLICIES {
        let mut hours = Vec::new();
        check_seeds(
            5,
            &format!("later but 40% better, {policy:?}: not shipped"),
            setup(policy),
            |mut trial| {
                run(
                    &mut trial,
                    Cohorts::Alike,
                    [Buys::After(0.1, 5.0), Buys::After(0.14, 72.0)],
                    42,
                    |_| false,
                );

                hours.push(trial.hour as usize);
                trial.experiment().shipped_variant != "on"
            },
        );

        println!("  median hours: {}", median(hours));
    }
}

#[test]
fn a_prompt_winner_ships_at_most_three_days_later_than_without_follow_up() {
    let cases = POLICIES
        .into_iter()
        .flat_map(|policy| [(policy, true), (policy, false)]);

    // The other cases vary too much from seed to seed for a small median.
    for (policy, established) in cases.take(count(1, 4)) {
        let [before, now] = [4, featureops_state::FEATURE_LEVEL].map(|level| {
            let setup = Setup {
                level,
                established,
                ..setup(policy)
            };

            let hours = (0..count(7, 200)).map(|seed| {
                let mut trial = Trial::new(seed as u64, setup);
                run(
                    &mut trial,
                    Cohorts::Alike,
                    [Buys::After(0.1, 0.0), Buys::After(0.12, 0.0)],
                    42,
                    // Without follow-up a winner is only proposed. It could ship after a day's confirmation.
                    |trial| {
                        level == 4
                            && trial
                                .decisions()
                                .any(|made| made.action() == Action::Promote)
                    },
                );

                if level == 4 {
                    (trial.hour as usize + 24).max(7 * 24)
                } else {
                    trial.hour as usize
                }
            });

            median(hours.collect())
        });

        println!(
            "+20% at once, {policy:?}, established {established}: median hours {now}, at level 4 {before}"
        );
        assert!(now <= before + 72 && now < 42 * 24);
    }
}

/// Whether identical variants get a verdict within 16 days of a change.
fn decides_after(change: fn(&mut Trial)) -> impl FnMut(Trial) -> bool {
    move |mut trial| {
        change(&mut trial);
        let end = trial.hour + 16 * 24;
        while trial.hour < end {
            trial.step([Behavior::default(); 2]);
            if !trial.is_running() || verdict_of(&trial) != Verdict::KeepRunning {
                return true;
            }
        }
        false
    }
}

/// Three days in which the treatment puts its users off for good.
fn do_lasting_harm(trial: &mut Trial) {
    trial.run_until(3, [Behavior::default(); 2]);
    trial.harmed = trial
        .served
        .iter()
        .filter(|(_, arms)| **arms & 2 != 0)
        .map(|(user, _)| *user)
        .collect();
}

fn identical_variants_after(what: &str, change: fn(&mut Trial)) {
    for policy in POLICIES {
        let setup = Setup {
            policy,
            hours_per_look: 6,
            ..Setup::default()
        };
        check_seeds(
            5,
            &format!("A/A after {what}, {policy:?}: false findings"),
            setup,
            decides_after(change),
        );
    }
}

#[test]
fn identical_variants_after_a_widening() {
    identical_variants_after("a widening", |trial| {
        trial.set_weights([9_000, 1_000]);
        trial.run_until(3, [Behavior::default(); 2]);
        trial.set_weights([5_000, 5_000]);
    });
}

#[test]
fn identical_variants_after_lasting_harm_and_a_resume() {
    identical_variants_after("a resume", |trial| {
        do_lasting_harm(trial);
        trial.trip_and_resume();
    });
}

#[test]
fn identical_variants_after_an_earlier_experiment_did_lasting_harm() {
    identical_variants_after("an earlier experiment", |trial| {
        do_lasting_harm(trial);
        if trial.is_tripped() {
            trial.trip_and_resume();
        }
        trial.rerun();
    });
}

/// Watches the last arm, which is the best: it is proven once its interval excludes zero and it has 70% of the traffic.
#[derive(Default)]
struct Leader {
    is_proven: bool,
}

impl Leader {
    fn has_fallen(&mut self, trial: &Trial) -> bool {
        let arm = trial.inputs.arms.len() - 1;
        let weight = trial.inputs.weights[arm];
        self.is_proven = self.is_proven
            || weight >= 7_000 && {
                let result = judge(&trial.inputs).unwrap().result;
                result.metrics[0].cells[arm]
                    .difference_lower
                    .is_some_and(|lower| lower > 0.0)
            };
        self.is_proven && weight < 4_500
    }
}

fn falls_among_returning_users<const N: usize>(arms: [Behavior; N]) -> impl FnMut(Trial) -> bool {
    move |mut trial| {
        let mut leader = Leader::default();
        while trial.hour < 14 * 24 && trial.is_running() {
            trial.step(arms);
            if leader.has_fallen(&trial) {
                return true;
            }
        }
        false
    }
}

#[test]
fn a_proven_leader_keeps_its_traffic_at_constant_rates() {
    for autonomy in [AutonomyLevel::A4Bounded, AutonomyLevel::A5Autopilot] {
        let returning = Setup {
            autonomy,
            ..Setup::default()
        };

        let what = |case: &str| format!("leader falls, {autonomy:?}, {case}");
        check_seeds(
            2,
            &what("two arms"),
            returning,
            falls_among_returning_users([0.1, 0.15].map(converts)),
        );

        let four = Setup {
            arms: 4,
            audience: Audience::of(3_000.0),
            ..returning
        };

        check_seeds(
            2,
            &what("four arms"),
            four,
            falls_among_returning_users([0.1, 0.09, 0.12, 0.17].map(converts)),
        );

        for cohorts in [Cohorts::Alike, Cohorts::DailyCycle] {
            let setup = Setup {
                autonomy,
                hours_per_look: 3,
                ..setup(Policy::Thompson)
            };

            check_seeds(
                2,
                &what(&format!("prompt conversions, {cohorts:?}")),
                setup,
                |mut trial| {
                    let mut leader = Leader::default();
                    let mut fell = false;
                    run(
                        &mut trial,
                        cohorts,
                        [Buys::After(0.1, 0.0), Buys::After(0.14, 0.0)],
                        14,
                        |trial| {
                            fell = leader.has_fallen(trial);
                            fell
                        },
                    );

                    fell
                },
            );
        }
    }
}
