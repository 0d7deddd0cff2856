//! The state machine keeps excluded variants out, whatever an owner submits, and through the raise to the level that stores them.

use featureops_decision::replay::replay;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{self};
use featureops_proto::v1::bandit_settings::Algorithm;
use featureops_proto::v1::decision::Action;
use featureops_proto::v1::exclusion::Cause;
use featureops_state::replay::levels;

use super::trial::{ERRORS, NAME, Setup, Trial, exposure, outcome};
use crate::driver::{done, refusal, user};

fn three_arms(algorithm: Algorithm, level: u32) -> Trial {
    let setup = Setup {
        algorithm,
        level,
        arms: 3,
        ..Setup::default()
    };
    Trial::new(1, setup)
}

fn allocate(trial: &mut Trial, weights: [u32; 3]) {
    trial
        .driver
        .done(Command::SetAllocation(log::SetAllocation {
            name: NAME.to_owned(),
            weights_basis_points: weights.into(),
            ..Default::default()
        }));
}

/// A few hours in which every user of the third arm meets an error.
fn harm_the_third_arm(trial: &mut Trial) {
    trial.step_with(|trial, allocation, exposures, outcomes| {
        for number in (300 * trial.hour..).take(300) {
            let id = user(number.into());
            let arm = trial.arm(allocation, id);
            exposures.push(exposure(1, arm, id));
            outcomes.extend((arm == 2 || number % 50 == 0).then(|| outcome(ERRORS, id)));
        }
    });
}

#[test]
fn an_owner_can_neither_serve_nor_ship_an_excluded_variant() {
    let mut trial = three_arms(Algorithm::Unspecified, levels::EXCLUSIONS);
    allocate(&mut trial, [5_000, 5_000, 0]);
    trial.driver.restart();
    trial.driver.tick(600_000);

    let (stamp, decision) = trial.driver.reallocation(1, &[5_000, 4_999, 1]);
    assert!(
        refusal(trial.driver.submit(stamp, decision))
            .message
            .contains("is excluded")
    );

    let (stamp, mut ship) = trial.driver.reallocation(1, &[]);
    ship.set_action(Action::Promote);
    ship.variant = "third".to_owned();
    assert!(
        refusal(trial.driver.submit(stamp, ship))
            .message
            .contains("is excluded")
    );

    allocate(&mut trial, [5_000, 4_000, 1_000]);
    trial.driver.tick(600_000);
    let (stamp, decision) = trial.driver.reallocation(1, &[4_000, 3_000, 3_000]);
    assert!(done(trial.driver.submit(stamp, decision)).took_effect);
}

#[test]
fn a_variant_that_was_removed_before_the_raise_stays_removed() {
    let mut trial = three_arms(Algorithm::Balanced, levels::EXCLUSIONS - 1);
    harm_the_third_arm(&mut trial);
    let removal = trial.decisions().next().unwrap().clone();
    let before = trial.experiment();
    assert_eq!(removal.policy, "removal/1");
    assert!(before.exclusions.is_empty());

    trial.driver.raise(levels::EXCLUSIONS);
    let after = trial.experiment();
    assert_eq!(after.allocation, before.allocation);
    let [exclusion] = after.exclusions.as_slice() else {
        panic!("{:?}", after.exclusions);
    };
    assert_eq!(
        (
            exclusion.variant.as_str(),
            exclusion.cause(),
            &exclusion.decision
        ),
        ("third", Cause::Guardrail, &removal.name)
    );
    assert_eq!(replay(&removal).unwrap(), removal);

    // Below that level, a new phase without any treatment gave all of them another chance.
    allocate(&mut trial, [10_000, 0, 0]);
    allocate(&mut trial, [5_000, 5_000, 0]);
    trial.trip_and_resume();
    assert_eq!(trial.experiment().allocation.unwrap().removed_arms, [2]);
}
