//! What a cluster takes before the raise to the current level, and what the raise does to its running work.

use featureops_proto::internal::rules_versions;
use featureops_proto::v1::change_rollout_request::Action as RolloutAction;
use featureops_proto::v1::upgrade_effect::Kind;
use featureops_state::FEATURE_LEVEL;

use super::pauses::{change_rollout, start_rollout};
use super::*;
use crate::driver::{exposure, human, stop, user};

const DAY_MS: i64 = 86_400_000;

fn effects(driver: &Driver) -> Vec<Kind> {
    let effects = driver.state.upgrade_effects();
    effects.iter().map(v1::UpgradeEffect::kind).collect()
}

fn rules_version(driver: &Driver) -> u32 {
    let experiment = driver.state.experiment("production", "e");
    experiment.unwrap().rules_version
}

/// An experiment whose owner has proposed more traffic for `on`. Returns the proposal's number too.
fn proposing(level: u32) -> (Driver, u64) {
    let mut driver = Driver::at_level(level);
    let number = driver.experiment("e", &[("off", true), ("on", true)]);
    driver.start("e", AutonomyLevel::A2Recommend);
    driver.tick(120_000);
    let (stamp, decision) = driver.reallocation(number, &[4_500, 5_500]);
    let proposal = done(driver.submit(stamp, decision)).name;
    (
        driver,
        proposal.rsplit('/').next().unwrap().parse().unwrap(),
    )
}

#[test]
fn an_experiment_keeps_its_users_and_gets_todays_rules_if_it_has_phases() {
    for (level, before, after) in [
        (3, Some(Kind::ExperimentNeedsRestart), rules_versions::FIRST),
        (
            4,
            Some(Kind::ExperimentNeedsRestart),
            rules_versions::OPTIMIZER,
        ),
        (5, Some(Kind::ExperimentMigrates), rules_versions::CURRENT),
        (7, Some(Kind::ExperimentMigrates), rules_versions::CURRENT),
        (8, Some(Kind::ExperimentMigrates), rules_versions::CURRENT),
        (10, None, rules_versions::CURRENT),
    ] {
        let (mut driver, proposal) = proposing(level);
        assert_eq!(effects(&driver), Vec::from_iter(before), "level {level}");
        let flag = driver.state.flag("production", "checkout");

        driver.raise(FEATURE_LEVEL);
        driver.restart();
        assert_eq!(rules_version(&driver), after, "level {level}");
        assert_eq!(driver.state.flag("production", "checkout"), flag);

        let remaining = before.filter(|kind| *kind == Kind::ExperimentNeedsRestart);
        assert_eq!(effects(&driver), Vec::from_iter(remaining), "level {level}");
        let status = driver
            .state
            .decision("production", proposal)
            .unwrap()
            .status();
        let expected = before.map_or(Status::Proposed, |_| Status::Superseded);
        assert_eq!(status, expected, "level {level}");

        let detail = &driver.state.audit(0, 1)[0].detail;
        assert_eq!(
            detail.contains("experiments/e"),
            before.is_some(),
            "{detail}"
        );
    }
}

#[test]
fn an_exclusion_waits_for_the_raise_which_ends_the_phase_of_a_flag_that_is_off() {
    let mut driver = Driver::at_level(10);
    let number = driver.run("e", |_| {});
    let enrolled = exposure(number, 1, user(1), driver.now_ms);
    driver.send(|batch| batch.exposures.push(enrolled));

    let flag = driver.state.flag("production", "checkout").unwrap();
    let set = |rules: &[v1::Rule], disabled: bool| {
        let flag = Some(v1::Flag {
            rules: rules.to_vec(),
            disabled,
            ..flag.clone()
        });
        let etag = String::new();
        Command::SetFlag(log::SetFlag { flag, etag })
    };
    let entry = |command| log::Entry {
        command: Some(command),
        ..Default::default()
    };
    let rule = v1::Rule {
        id: "out".to_owned(),
        serve: Some(Serve::Variant("off".to_owned())),
        ..Default::default()
    };
    let exclusion = entry(set(&[rule], false));
    assert!(!driver.state.can_store(&exclusion));
    assert!(driver.state.can_store(&entry(set(&[], true))));

    driver.done(set(&[], true));
    driver.raise(FEATURE_LEVEL);
    assert!(driver.state.can_store(&exclusion));
    driver.done(set(&[], false));
    let reopened = driver.state.flag("production", "checkout").unwrap();
    assert_eq!(reopened.allocation.unwrap().generation, 2);
}

#[test]
fn an_ended_experiment_stays_as_it_is() {
    let (mut driver, _) = proposing(5);
    driver.done(stop("e", None));
    let ended = driver.state.experiment("production", "e");
    driver.raise(FEATURE_LEVEL);
    assert_eq!(driver.state.experiment("production", "e"), ended);
    assert_eq!(effects(&driver), []);
}

#[test]
fn a_rollout_without_a_course_restarts_its_stage_at_its_share() {
    let mut driver = Driver::at_level(6);
    let Command::StartRollout(mut start) = start_rollout("checkout", 4_000) else {
        unreachable!()
    };
    start.rollout.as_mut().unwrap().on_harm = 0;
    driver.done(Command::SetFlag(log::SetFlag {
        flag: Some(boolean_flag("checkout")),
        etag: String::new(),
    }));
    driver.done(Command::StartRollout(start));
    driver.tick(3 * DAY_MS);
    assert_eq!(effects(&driver), [Kind::RolloutMigrates]);

    driver.raise(FEATURE_LEVEL);
    let now_ms = driver.state.log_time_ms();
    let rollout = driver.state.rollout("production", "checkout").unwrap();
    assert_eq!(rollout.basis_points, 4_000);
    assert_eq!(rollout.stage_time, Some(timestamp(now_ms)));
    assert_eq!(rollout.course.unwrap().reached_ms, now_ms);
    assert_eq!(effects(&driver), []);
}

#[test]
fn the_raise_does_not_put_in_doubt_what_level_10_recorded() {
    for (level, is_trusted) in [(9, false), (10, true)] {
        let mut driver = Driver::at_level(level);
        driver.tick(DAY_MS);
        let opened_ms = driver.state.log_time_ms();
        driver.tick(DAY_MS);
        assert_eq!(
            driver.state.records_all_segments_since(opened_ms),
            is_trusted
        );

        driver.raise(FEATURE_LEVEL);
        driver.restart();
        assert_eq!(
            driver.state.records_all_segments_since(opened_ms),
            is_trusted
        );
        assert!(
            driver
                .state
                .records_all_segments_since(driver.state.log_time_ms() + 1)
        );
    }
}

#[test]
fn only_the_raise_to_the_current_level_needs_no_person() {
    let raise = |feature_level| {
        Command::RaiseLevel(log::RaiseLevel {
            feature_level,
            members: vec![log::MemberLevel {
                node: 1,
                release: String::new(),
                feature_level,
            }],
            ..Default::default()
        })
    };
    let mut driver = Driver::at_level(9);
    assert_eq!(
        refusal(driver.command_as(system(), raise(10))).code,
        "NOT_PERMITTED"
    );
    assert_eq!(
        refusal(driver.command_as(agent(), raise(FEATURE_LEVEL))).code,
        "NOT_PERMITTED"
    );
    assert!(done(driver.command_as(system(), raise(FEATURE_LEVEL))).took_effect);
}

#[test]
fn below_level_10_only_protection_can_be_stored() {
    let guards = |action: GuardAction| {
        let guard = v1::GuardDecision {
            action: action.into(),
            ..Default::default()
        };
        Command::SubmitDecision(log::SubmitDecision {
            decision: Some(v1::Decision {
                guard: Some(guard),
                ..Default::default()
            }),
        })
    };
    for (command, protects) in [
        (Command::TripFlag(log::TripFlag::default()), true),
        (change_rollout(RolloutAction::Cancel), true),
        (guards(GuardAction::StepDown), true),
        (guards(GuardAction::Unspecified), false),
        (change_rollout(RolloutAction::Advance), false),
        (Command::ResumeFlag(log::ResumeFlag::default()), false),
        (Command::SetFlag(log::SetFlag::default()), false),
        (Command::CreateToken(log::CreateToken::default()), false),
    ] {
        let entry = log::Entry {
            principal: Some(human("ada")),
            command: Some(command),
            ..Default::default()
        };
        assert_eq!(
            Driver::at_level(9).state.can_store(&entry),
            protects,
            "{entry:?}"
        );
        assert!(Driver::at_level(10).state.can_store(&entry), "{entry:?}");
    }
}
