//! Counting, stickiness, promotion and waiting events, case by case.

use featureops_decision::chance::Chance;
use featureops_decision::replay::replay;
use featureops_decision::result::assess;
use featureops_decision::traffic::{Audience, Behavior};
use featureops_proto::log::entry::Command;
use featureops_proto::log::resolve_decision::Resolution;
use featureops_proto::log::{self};
use featureops_proto::v1::arm_decision::Verdict;
use featureops_proto::v1::decision::{Action, Status};
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::metric::Kind;
use featureops_proto::v1::{self, AutonomyLevel};

use super::error_rates::converts;
use super::trial::{ERRORS, HOUR_MS, NAME, PRIMARY, Setup, Trial, exposure, outcome, start};
use crate::driver::{boolean_flag, done, refusal};

fn clear_winner() -> [Behavior; 2] {
    [converts(0.1), converts(0.25)].map(|arm| Behavior {
        error_rate: 0.0,
        ..arm
    })
}

fn set_weights(trial: &mut Trial, treatment: u32) {
    trial
        .driver
        .done(Command::SetAllocation(log::SetAllocation {
            name: NAME.to_owned(),
            weights_basis_points: vec![10_000 - treatment, treatment],
            ..Default::default()
        }));
}

fn resolve(trial: &mut Trial, action: Action, resolution: Resolution) {
    let name = trial
        .decisions()
        .find(|made| made.action() == action)
        .unwrap()
        .name
        .clone();
    trial
        .driver
        .done(Command::ResolveDecision(log::ResolveDecision {
            name,
            resolution: resolution.into(),
            note: String::new(),
        }));
}

fn verdict(trial: &Trial) -> Verdict {
    assess(&trial.view().inputs).unwrap().arms[0].verdict
}

/// A few hundred users who all enroll in the first days.
fn closed_audience() -> Audience {
    Audience {
        regulars: 600,
        one_time_share: 0.0,
        ..Audience::of(4_000.0)
    }
}

#[test]
fn every_user_stays_in_one_cohort_and_their_first_arm() {
    let mut trial = Trial::new(0, Setup::default());
    let mut rng = Chance::from_seed(1);
    let users: Vec<u64> = (0..600).map(|_| rng.bits()).collect();
    for (at, user) in users.iter().enumerate() {
        // More changes than a minute has parts, more cohorts than are kept, and late and early exposures.
        let minute = trial.driver.minute() + 2 - [2, 2, 2, 0, 3, 200][rng.bits() as usize % 6];
        trial.send(
            vec![log::ExposureFact {
                minute,
                ..exposure(1, at as u32 % 2, *user)
            }],
            Vec::new(),
        );

        trial
            .driver
            .done(Command::SetAllocation(log::SetAllocation {
                name: NAME.to_owned(),
                weights_basis_points: vec![9_000 - at as u32, 1_000 + at as u32],
                new_users_only: true,
                ..Default::default()
            }));

        trial
            .driver
            .tick(if at % 150 == 149 { HOUR_MS } else { 400 });
    }

    trial.fail_over();
    trial.send(
        users.iter().map(|user| exposure(1, 1, *user)).collect(),
        users.iter().map(|user| outcome(PRIMARY, *user)).collect(),
    );

    let view = trial.view();
    assert_eq!(
        (
            view.arms[0].units,
            view.arms[1].units,
            view.crossed,
            view.strata.len()
        ),
        (300, 300, 300, 64)
    );

    for cell in view.strata.iter().flat_map(|cohort| &cohort.arms) {
        assert_eq!(cell.slots[0].sum.unwrap().get(), i128::from(cell.units));
    }
}

#[test]
fn a_restored_node_ends_in_the_same_state() {
    let [plain, restored] = [false, true].map(|restores| {
        let mut trial = Trial::new(
            3,
            Setup {
                in_process: true,
                ..Setup::default()
            },
        );
        for _ in 0..20 {
            trial.step([Behavior::default(); 2]);
            if restores {
                trial.fail_over();
            }
        }
        trial.driver.state.digest()
    });
    assert_eq!(plain, restored);
}

#[test]
fn raising_the_level_does_not_change_a_running_experiment() {
    let mut trial = Trial::new(
        0,
        Setup {
            level: 3,
            ..Setup::default()
        },
    );
    trial.driver.raise(4);
    trial.send(vec![exposure(1, 0, 7), exposure(1, 1, 7)], Vec::new());
    let view = trial.view();
    assert_eq!(
        (
            view.arms[0].units,
            view.arms[1].units,
            view.inputs.optimizer
        ),
        (1, 1, None)
    );
}

#[test]
fn without_phases_growth_waits_for_a_person_and_harm_trips() {
    for level in [3, 4] {
        let mut trial = Trial::new(
            0,
            Setup {
                level,
                ..Setup::default()
            },
        );
        trial.driver.raise(featureops_state::FEATURE_LEVEL);
        let allocation = trial.experiment().allocation;
        trial.run_until(10, clear_winner());
        assert_eq!(trial.experiment().allocation, allocation, "level {level}");

        let count = |action| {
            trial
                .decisions()
                .filter(|made| made.action() == action)
                .count()
        };
        assert_eq!(count(Action::Promote), 1, "level {level}");
        assert!((1..=10).contains(&count(Action::Reallocate)));
        for made in trial.decisions() {
            assert!(made.needs_approval, "{}", made.reason);
            assert_eq!(replay(made).as_ref(), Ok(made));
        }

        let broken = Behavior {
            error_rate: 0.5,
            ..Behavior::default()
        };
        trial.run_until(14, [Behavior::default(), broken]);
        assert!(trial.is_tripped(), "level {level}");
    }
}

#[test]
fn manual_weights_reach_enrolled_users() {
    let mut trial = Trial::new(0, Setup::default());
    trial.run_until(2, clear_winner());
    set_weights(&mut trial, 0);
    trial.served.clear();
    trial.step(clear_winner());
    assert_eq!(trial.treated_users(), 0);
}

#[test]
fn a_promotion_is_confirmed_replayable_and_revertible() {
    for policy in [Policy::Thompson, Policy::Fixed] {
        let mut trial = Trial::new(
            0,
            Setup {
                policy,
                established: false,
                ..Setup::default()
            },
        );

        trial.run_until(12, clear_winner());
        let default = |trial: &Trial| {
            trial
                .driver
                .state
                .flag("production", "e")
                .unwrap()
                .default_variant
                .unwrap()
        };

        assert_eq!(
            (default(&trial).as_str(), verdict(&trial)),
            ("on", Verdict::Ship)
        );

        assert_eq!(
            trial.decisions().nth(1).unwrap().reason,
            "confirm on at fixed weights"
        );

        trial
            .decisions()
            .for_each(|made| assert_eq!(&replay(made).unwrap(), made));
        resolve(&mut trial, Action::Promote, Resolution::Revert);
        assert_eq!(default(&trial), "off");
        assert_eq!(trial.experiment().shipped_variant, "");
    }
}

#[test]
fn a_winner_ships_when_hardly_any_user_is_new() {
    let mut trial = Trial::new(
        0,
        Setup {
            policy: Policy::Fixed,
            audience: closed_audience(),
            ..Setup::default()
        },
    );

    // No errors: with this seed they differ by three standard errors by chance, which holds the promotion.
    trial.run_until(
        12,
        [converts(0.005), converts(0.1)].map(|arm| Behavior {
            error_rate: 0.0,
            ..arm
        }),
    );

    // The first cohort completes its window an hour after day 7, which delays the confirmation by one look.
    assert_eq!(
        (trial.experiment().shipped_variant.as_str(), trial.hour),
        ("on", 9 * 24 + 3)
    );
}

#[test]
fn the_state_machine_bounds_the_owner() {
    let mut trial = Trial::new(0, Setup::default());
    trial.driver.tick(8 * 24 * HOUR_MS);
    let (stamp, starving) = trial.driver.reallocation(1, &[499, 9_501]);
    assert_eq!(
        refusal(trial.driver.submit(stamp, starving)).field,
        "decision.weights_after"
    );

    let mut submit = |action: Action, after_hours: i64| {
        trial.driver.tick(after_hours * HOUR_MS);
        let (stamp, decision) = trial.driver.reallocation(1, &[5_000, 5_000]);
        done(trial.driver.submit(
            stamp,
            v1::Decision {
                action: action.into(),
                variant: "on".to_owned(),
                ..decision
            },
        ))
        .took_effect
    };

    assert!(!submit(Action::Promote, 1), "no confirmation");
    assert!(submit(Action::Reallocate, 1));
    assert!(
        !submit(Action::Promote, 23),
        "the confirmation is too short"
    );

    assert!(submit(Action::Promote, 1));
}

#[test]
fn below_a5_a_winner_is_proposed_once() {
    let mut trial = Trial::new(
        0,
        Setup {
            autonomy: AutonomyLevel::A4Bounded,
            ..Setup::default()
        },
    );
    trial.run_until(9, clear_winner());
    let promotions: Vec<Status> = trial
        .decisions()
        .filter(|made| made.action() == Action::Promote)
        .map(|made| made.status())
        .collect();
    assert_eq!(promotions, vec![Status::Proposed]);
    // The bandit skips moves of under 200 basis points.
    assert!((500..700).contains(&trial.view().weights[0]));
}

#[test]
fn an_edited_arm_is_not_promoted() {
    let mut trial = Trial::new(0, Setup::default());
    let mut flag = boolean_flag("e");
    flag.variants.insert("on".to_owned(), false.into());
    trial.driver.done(Command::SetFlag(log::SetFlag {
        flag: Some(flag),
        ..Default::default()
    }));
    trial.run_until(9, clear_winner());
    assert_eq!(
        (trial.is_running(), verdict(&trial)),
        (true, Verdict::Blocked)
    );
}

#[test]
fn a_ramp_gets_a_verdict() {
    let mut trial = Trial::new(
        0,
        Setup {
            policy: Policy::Ramp,
            ..Setup::default()
        },
    );
    // The first step enrolls few users, and they must complete their window.
    trial.run_until(12, clear_winner());
    assert!(trial.view().crossed > 100);
    assert_eq!(verdict(&trial), Verdict::Ship);
}

#[test]
fn harm_to_moved_users_trips_after_their_window_and_not_again_after_a_resume() {
    let mut trial = Trial::new(
        0,
        Setup {
            policy: Policy::Ramp,
            audience: closed_audience(),
            ..Setup::default()
        },
    );

    let healthy = Behavior {
        error_rate: 0.0,
        ..Behavior::default()
    };

    trial.run_until(10, [healthy; 2]);
    trial.step([
        Behavior::default(),
        Behavior {
            error_rate: 0.3,
            ..healthy
        },
    ]);

    assert_eq!((trial.is_tripped(), verdict(&trial)), (true, Verdict::Kill));
    let trip = trial.decisions().next().unwrap();
    assert_eq!(&replay(trip).unwrap(), trip);
    resolve(&mut trial, Action::Trip, Resolution::Revert);
    trial.run_until(12, [Behavior::default(); 2]);
    assert!(trial.is_running());
}

#[test]
fn a_suspected_arm_gains_no_traffic_and_one_noisy_user_is_no_evidence() {
    for (affected, events, gains) in [(6, 1, false), (1, 500, true)] {
        let mut trial = Trial::new(
            0,
            Setup {
                kind: Kind::Count,
                audience: Audience::of(0.0),
                ..Setup::default()
            },
        );

        let treated = || (1..400).step_by(2);
        let errors = treated()
            .take(affected)
            .flat_map(|user| vec![outcome(ERRORS, user); events]);
        let outcomes = treated()
            .take(80)
            .map(|user| outcome(PRIMARY, user))
            .chain(errors);

        trial.send(
            (0..400)
                .map(|user| exposure(1, user as u32 % 2, user))
                .collect(),
            outcomes.collect(),
        );

        trial.step(clear_winner());
        assert_eq!(
            (trial.is_running(), trial.view().weights[1] > 5_000),
            (true, gains)
        );
    }
}

#[test]
fn unexposed_users_do_not_displace_an_event_that_waits_for_its_exposure() {
    let mut trial = Trial::new(0, Setup::default());
    let mut rng = Chance::from_seed(1);
    start(&mut trial.driver, "second", Setup::default());
    let users: Vec<u64> = (0..200).map(|_| rng.bits()).collect();
    let mut flood = |trial: &mut Trial| {
        for _ in 0..10 {
            trial.send(
                Vec::new(),
                (0..3_500).map(|_| outcome(PRIMARY, rng.bits())).collect(),
            );
        }
    };

    flood(&mut trial);
    trial.send(
        users.iter().map(|user| exposure(2, 0, *user)).collect(),
        users.iter().map(|user| outcome(PRIMARY, *user)).collect(),
    );

    flood(&mut trial);
    trial.send(
        users.iter().map(|user| exposure(1, 0, *user)).collect(),
        Vec::new(),
    );

    let view = trial.view();
    assert_eq!(
        (view.arms[0].sums[0], view.verdicts["WAITING_FULL"]),
        (200, 70_200 - 65_536)
    );
}

#[test]
fn outcomes_count_as_delayed_only_when_they_lag_by_over_an_hour() {
    for (lag_minutes, delayed) in [(0, false), (30, false), (120, true)] {
        let mut trial = Trial::new(0, Setup::default());
        let mut rng = Chance::from_seed(1);
        let users: Vec<u64> = (0..72).map(|_| rng.bits()).collect();
        for (at, user) in users.iter().enumerate() {
            let converting = at
                .checked_sub(lag_minutes / 10)
                .map(|earlier| outcome(PRIMARY, users[earlier]));
            trial.send(
                vec![exposure(1, at as u32 % 2, *user)],
                converting.into_iter().collect(),
            );

            trial.driver.tick(HOUR_MS / 6);
        }

        trial.fail_over();
        let inputs = trial.driver.state.owner_view(1).unwrap().inputs;
        assert_eq!(
            inputs.optimizer.unwrap().delayed_outcomes,
            delayed,
            "{lag_minutes} minutes"
        );
    }
}
