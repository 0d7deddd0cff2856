//! Timed ramps, stages and steps stand still during a hold, and go on from where they stood.

use std::collections::BTreeSet;

use featureops_evaluation::{Context, Snapshot, compile, evaluate};
use featureops_proto::internal::flag::ramp_of;
use featureops_state::{FEATURE_LEVEL, ROLLING_LEVEL};

use super::pauses::{change_rollout, start_rollout};
use super::*;

const MINUTE_MS: i64 = 60_000;
const DAY_MINUTES: i64 = 1_440;
const USERS: usize = 1_000;

fn set(driver: &mut Driver, flag: v1::Flag) {
    driver.done(Command::SetFlag(log::SetFlag {
        flag: Some(flag),
        etag: String::new(),
    }));
}

fn flag(driver: &Driver) -> v1::Flag {
    driver.state.flag("production", "checkout").unwrap()
}

fn edit(driver: &mut Driver, change: impl FnOnce(&mut v1::Flag)) {
    let mut edited = flag(driver);
    change(&mut edited);
    set(driver, edited);
}

/// A flag that moves all users to `variant` between these minutes of the run.
fn ramp(variant: &str, otherwise: &str, minutes: [i64; 2]) -> v1::Flag {
    let [start_time, end_time] =
        minutes.map(|minute| Some(timestamp(START_MS + minute * MINUTE_MS)));
    let serve = Serve::Ramp(v1::Ramp {
        variant: variant.into(),
        otherwise: otherwise.into(),
        start_time,
        end_time,
        ..Default::default()
    });

    v1::Flag {
        rules: vec![v1::Rule {
            id: "all".into(),
            serve: Some(serve),
            ..Default::default()
        }],
        ..boolean_flag("checkout")
    }
}

/// At 30%, and gaining a point each minute.
fn rising() -> v1::Flag {
    ramp("on", "off", [-30, 70])
}

fn running(level: u32, flag: v1::Flag) -> Driver {
    let mut driver = Driver::at_level(level);
    set(&mut driver, flag);
    driver
}

fn guarded(level: u32, flag: v1::Flag) -> Driver {
    let mut driver = running(level, flag);
    driver.done(guard("errors", "rate"));
    claim(&mut driver, 1);
    driver
}

fn users_of(flags: &[v1::Flag], time_ms: i64) -> BTreeSet<usize> {
    let compiled = flags
        .iter()
        .map(|flag| compile(flag, &v1::Environment::default()).unwrap());
    let snapshot = Snapshot::empty().apply(compiled, 1, time_ms);

    let has_variant = |user: &usize| {
        let attributes = prost_types::Struct {
            fields: [("targetingKey".to_owned(), format!("user-{user}").into())].into(),
        };
        let context = Context::new(&attributes);
        evaluate(&snapshot, "production", "checkout", &context, time_ms).variant == Some("on")
    };
    (0..USERS).filter(has_variant).collect()
}

/// The users who get `on`, by the driver's clock.
fn users(driver: &Driver) -> BTreeSet<usize> {
    users_of(
        &driver.state.flags("production", "", 9, false),
        driver.now_ms,
    )
}

/// The users whom [`rising`] has at this percentage.
fn users_at(percent: i64) -> BTreeSet<usize> {
    users_of(&[rising()], START_MS + (percent - 30) * MINUTE_MS)
}

fn pass(driver: &mut Driver, minutes: i64) {
    (0..minutes).for_each(|_| driver.tick(MINUTE_MS));
}

/// Replaces the freezes by those between these minutes of the run.
fn freeze(driver: &mut Driver, windows: &[[i64; 2]]) {
    let window = |minutes: &[i64; 2]| {
        let [start, end] = minutes.map(|minute| Some(timestamp(START_MS + minute * MINUTE_MS)));
        v1::FreezeWindow {
            start,
            end,
            reason: "Audit".into(),
        }
    };

    driver.done(Command::SetOversight(log::SetOversight {
        oversight: Some(v1::Oversight {
            name: "environments/production/oversight".into(),
            freezes: windows.iter().map(window).collect(),
            ..Default::default()
        }),
        ..Default::default()
    }));
}

fn trip(driver: &mut Driver, name: &str) {
    driver.done(Command::TripFlag(log::TripFlag {
        name: name.into(),
        reason: "Errors".into(),
        ..Default::default()
    }));
}

fn resume(driver: &mut Driver, name: &str) {
    driver.done(Command::ResumeFlag(log::ResumeFlag {
        name: name.into(),
        ..Default::default()
    }));
}

fn pause(driver: &mut Driver) {
    let (stamp, mut decision) = proposal(driver, GuardAction::Hold, 0);
    decision.policy = "guard/2".into();
    done(driver.submit(stamp, decision));
}

fn release(driver: &mut Driver) {
    let (stamp, mut decision) = proposal(driver, GuardAction::Unspecified, 0);
    decision.policy = "guard/2".into();
    decision.guard.as_mut().unwrap().release = true;
    done(driver.submit(stamp, decision));
}

#[track_caller]
fn assert_goes_on_from(driver: &mut Driver, percent: i64) {
    assert_eq!(users(driver), users_at(percent));
    pass(driver, 10);
    assert_eq!(users(driver), users_at(percent + 10));
}

#[test]
fn a_ramp_stands_under_the_kill_switch_and_a_freeze_in_between_counts_once() {
    for start in [running, guarded] {
        let mut driver = start(FEATURE_LEVEL, rising());
        pass(&mut driver, 4);
        trip(&mut driver, FLAG);
        pass(&mut driver, 200);
        freeze(&mut driver, &[[204, 207]]);
        pass(&mut driver, 5);

        driver.restart();
        resume(&mut driver, FLAG);
        assert_goes_on_from(&mut driver, 34);
    }
}

#[test]
fn a_ramp_waits_for_the_last_of_two_holds() {
    let mut driver = guarded(FEATURE_LEVEL, rising());
    pause(&mut driver);
    freeze(&mut driver, &[[10, 500]]);
    pass(&mut driver, 20);
    release(&mut driver);
    pass(&mut driver, 100);
    assert_eq!(users(&driver), users_at(30));

    freeze(&mut driver, &[[10, 125]]);
    pass(&mut driver, 5);
    assert_goes_on_from(&mut driver, 30);
}

#[test]
fn a_reduced_ramp_goes_on_from_its_new_share_after_the_rollback() {
    let mut driver = guarded(FEATURE_LEVEL, rising());
    pause(&mut driver);
    pass(&mut driver, 3);
    done(act(&mut driver, GuardAction::StepDown, 1_000));
    pass(&mut driver, 30);
    assert_eq!(users(&driver), users_at(10));

    done(act(&mut driver, GuardAction::Rollback, 0));
    pass(&mut driver, 200);
    assert_eq!(users(&driver), BTreeSet::new());
    resume(&mut driver, FLAG);
    assert_goes_on_from(&mut driver, 10);
}

#[test]
fn the_revert_of_a_reduction_brings_back_the_share_from_before() {
    let mut driver = guarded(FEATURE_LEVEL, rising());
    let reduction = done(act(&mut driver, GuardAction::StepDown, 500)).decision;
    pass(&mut driver, 45);
    driver.done(resolve(&reduction, Resolution::Revert));
    assert_goes_on_from(&mut driver, 30);
}

#[test]
fn a_ramp_of_months_can_be_evaluated_after_a_reduction_to_any_share() {
    let long = ramp("on", "off", [-60 * DAY_MINUTES, 140 * DAY_MINUTES + 7]);
    let mut driver = guarded(FEATURE_LEVEL, long);
    let before = users(&driver);
    done(act(&mut driver, GuardAction::StepDown, 1_237));

    let after = users(&driver);
    assert!(!after.is_empty() && after.len() < before.len() && after.is_subset(&before));
    assert!(ramp_of(&flag(&driver).rules[0]).is_some());
}

#[test]
fn a_ramp_toward_the_safe_variant_finishes_during_a_pause_and_after_a_reduction() {
    for is_reduced in [false, true] {
        let mut driver = guarded(FEATURE_LEVEL, ramp("off", "on", [-10, 40]));
        pause(&mut driver);
        if is_reduced {
            done(act(&mut driver, GuardAction::StepDown, 5_000));
        }

        let before = users(&driver);
        pass(&mut driver, 10);
        let after = users(&driver);
        assert!(after.len() < before.len() && after.is_subset(&before));
        pass(&mut driver, 30);
        assert_eq!(users(&driver), BTreeSet::new());
    }
}

#[test]
fn evaluators_stop_at_a_freeze_that_begins_while_the_cluster_is_down() {
    for end_minute in [25, 600] {
        let mut driver = running(FEATURE_LEVEL, rising());
        freeze(&mut driver, &[[15, end_minute]]);
        driver.now_ms += 300 * MINUTE_MS;
        assert_eq!(users(&driver), users_at(45));

        driver.tick(0);
        assert_eq!(users(&driver), users_at(45));
        freeze(&mut driver, &[]);
        assert_goes_on_from(&mut driver, 45);
    }
}

#[test]
fn a_hold_before_its_start_does_not_delay_a_ramp() {
    let mut driver = running(FEATURE_LEVEL, ramp("on", "off", [20, 120]));
    freeze(&mut driver, &[[0, 15], [500, 600]]);
    pass(&mut driver, 25);
    assert_goes_on_from(&mut driver, 5);
}

#[test]
fn a_guarded_ramp_does_not_count_an_outage() {
    let mut driver = guarded(FEATURE_LEVEL, rising());
    driver.tick(DAY_MINUTES * MINUTE_MS);
    assert_eq!(users(&driver), users_at(30));
    pass(&mut driver, 7);
    assert_goes_on_from(&mut driver, 30);
}

#[test]
fn a_restored_ramp_has_the_share_of_the_backup() {
    let mut driver = running(FEATURE_LEVEL, rising());
    driver.restart();
    driver.now_ms += DAY_MINUTES * MINUTE_MS;
    driver.state.hold_automation(driver.now_ms).unwrap();
    assert_eq!(users(&driver), users_at(30));

    driver.tick(0);
    freeze(&mut driver, &[]);
    assert_goes_on_from(&mut driver, 30);
}

#[test]
fn a_ramp_stands_while_its_flag_is_off_or_archived_or_lacks_its_prerequisite() {
    const PARENT: &str = "environments/production/flags/parent";
    let holds: [[fn(&mut Driver); 2]; 3] = [
        [
            |driver| edit(driver, |flag| flag.disabled = true),
            |driver| edit(driver, |flag| flag.disabled = false),
        ],
        [
            |driver| {
                driver.done(Command::ArchiveFlag(log::ArchiveFlag {
                    name: FLAG.into(),
                    etag: String::new(),
                }));
            },
            |driver| set(driver, rising()),
        ],
        [
            |driver| trip(driver, PARENT),
            |driver| resume(driver, PARENT),
        ],
    ];

    for [begin, end] in holds {
        let parent = v1::Flag {
            default_variant: Some("on".into()),
            ..boolean_flag("parent")
        };
        let mut driver = running(FEATURE_LEVEL, parent);
        let prerequisites = vec![v1::Prerequisite {
            flag: "parent".into(),
            variants: vec!["on".into()],
        }];
        set(
            &mut driver,
            v1::Flag {
                prerequisites,
                ..rising()
            },
        );

        begin(&mut driver);
        pass(&mut driver, 90);
        end(&mut driver);
        assert_goes_on_from(&mut driver, 30);
    }
}

#[test]
fn a_stop_and_a_start_are_no_edits_and_writing_the_same_ramp_keeps_its_clock() {
    let mut driver = running(FEATURE_LEVEL, rising());
    let version = flag(&driver).flag_version;
    let seen = |driver: &Driver| (flag(driver).etag, driver.state.pin(FLAG));
    let before = seen(&driver);

    freeze(&mut driver, &[[0, 40]]);
    pass(&mut driver, 20);
    assert_eq!(seen(&driver), before);
    set(&mut driver, rising());
    assert_eq!(users(&driver), users_at(30));

    let before = seen(&driver);
    pass(&mut driver, 20);
    assert_eq!(seen(&driver), before);
    set(&mut driver, rising());
    driver.done(Command::RevertFlag(log::RevertFlag {
        name: FLAG.into(),
        to_version: version,
        etag: String::new(),
    }));
    assert_goes_on_from(&mut driver, 30);
}

/// A rollout at the start of the first of two stages, which last ten minutes each.
fn rolling_out() -> Driver {
    let mut driver = running(FEATURE_LEVEL, boolean_flag("checkout"));
    driver.done(start_rollout("checkout", 4_000));
    claim(&mut driver, 1);
    driver
}

fn due_minute(driver: &Driver) -> i64 {
    let stage = driver.state.rollout_stage("production", "checkout");
    (stage.unwrap().due_ms - START_MS) / MINUTE_MS
}

fn pause_for_harm(driver: &mut Driver, onset_minute: i64) {
    let (stamp, mut decision) = proposal(driver, GuardAction::Hold, 0);
    decision.policy = "guard/2".into();
    decision.guard.as_mut().unwrap().findings = vec![v1::GuardReading {
        onset_time: Some(timestamp(START_MS + onset_minute * MINUTE_MS)),
        ..Default::default()
    }];
    done(driver.submit(stamp, decision));
}

fn advance(driver: &mut Driver) -> Reply {
    let (stamp, mut decision) = proposal(driver, GuardAction::Unspecified, 10_000);
    decision.policy = "guard/2".into();
    decision.guard.as_mut().unwrap().advance = true;
    driver.submit(stamp, decision)
}

#[test]
fn a_stage_counts_no_time_since_harm_began_or_data_stopped() {
    // Without an onset, the guardrail has lacked data for seven minutes.
    for (onset_minute, minutes_left) in [(Some(8), 2), (Some(-60), 10), (None, 5)] {
        let mut driver = rolling_out();
        pass(&mut driver, 12);
        match onset_minute {
            Some(minute) => pause_for_harm(&mut driver, minute),
            None => pause(&mut driver),
        }
        pass(&mut driver, 20);
        release(&mut driver);

        pass(&mut driver, minutes_left - 1);
        assert_eq!(refusal(advance(&mut driver)).code, "STALE_DECISION");
        pass(&mut driver, 1);
        done(advance(&mut driver));
        assert_eq!(users(&driver).len(), USERS);
    }
}

#[test]
fn two_pauses_for_the_same_harm_cost_a_stage_no_more_than_its_length() {
    let mut driver = rolling_out();
    for _ in 0..2 {
        pass(&mut driver, 6);
        pause_for_harm(&mut driver, 1);
        pass(&mut driver, 20);
        release(&mut driver);
    }
    assert_eq!(due_minute(&driver), 62);
}

#[test]
fn a_stage_that_had_its_time_before_the_harm_takes_one_step_after_the_release() {
    let mut driver = rolling_out();
    pass(&mut driver, 15);
    pause_for_harm(&mut driver, 13);
    pass(&mut driver, 100);
    assert_eq!(refusal(advance(&mut driver)).code, "STALE_DECISION");

    let before = users(&driver);
    release(&mut driver);
    pass(&mut driver, 1);
    assert_eq!(users(&driver), before);
    done(advance(&mut driver));
    assert_eq!(refusal(advance(&mut driver)).code, "STALE_DECISION");
}

#[test]
fn the_watch_starts_again_after_a_pause() {
    let mut driver = rolling_out();
    driver.done(change_rollout(v1::change_rollout_request::Action::Advance));
    pass(&mut driver, 9);
    pause_for_harm(&mut driver, 8);
    pass(&mut driver, 20);
    release(&mut driver);
    assert_eq!(due_minute(&driver), 39);
}

#[test]
fn a_stage_counts_no_held_time_unless_it_was_due_before() {
    let mut driver = rolling_out();
    freeze(&mut driver, &[[4, 30], [20, 50], [60, 70]]);
    pass(&mut driver, 12);
    pause(&mut driver);
    pass(&mut driver, 3);
    release(&mut driver);
    driver.restart();
    pass(&mut driver, 35);
    assert_eq!(due_minute(&driver), 56);

    pass(&mut driver, 25);
    assert_eq!(due_minute(&driver), 56);
}

#[test]
fn a_step_goes_on_from_where_it_stood() {
    let holds: [[fn(&mut Driver); 2]; 2] = [
        [
            |driver| freeze(driver, &[[0, 900]]),
            |driver| freeze(driver, &[]),
        ],
        [
            |driver| edit(driver, |flag| flag.disabled = true),
            |driver| edit(driver, |flag| flag.disabled = false),
        ],
    ];

    for [begin, end] in holds {
        let mut driver = Driver::at_level(FEATURE_LEVEL);
        let number = driver.draft("e", |experiment| {
            experiment.set_policy(v1::experiment::Policy::Ramp);
            experiment.cool_down_seconds = Some(0);
            experiment.ramp_steps = [300, 900]
                .map(|basis_points| v1::RampStep {
                    basis_points,
                    hold_seconds: 600,
                    ..Default::default()
                })
                .into();
        });
        driver.start("e", AutonomyLevel::A4Bounded);
        let take_step = |driver: &mut Driver| {
            let (stamp, decision) = driver.reallocation(number, &[9_100, 900]);
            driver.submit(stamp, decision)
        };

        pass(&mut driver, 6);
        begin(&mut driver);
        pass(&mut driver, 30);
        end(&mut driver);
        pass(&mut driver, 3);
        assert_eq!(refusal(take_step(&mut driver)).code, "WRONG_STATE");
        pass(&mut driver, 1);
        assert!(done(take_step(&mut driver)).took_effect);
    }
}

#[test]
fn the_raise_converts_ramps_that_wait_and_nobodys_variant_changes() {
    let holds: [[fn(&mut Driver); 2]; 3] = [
        [pause, release],
        [
            |driver| freeze(driver, &[[0, 900]]),
            |driver| freeze(driver, &[]),
        ],
        [|driver| trip(driver, FLAG), |driver| resume(driver, FLAG)],
    ];

    for [begin, end] in holds {
        let mut driver = guarded(ROLLING_LEVEL, rising());
        begin(&mut driver);
        pass(&mut driver, 100);
        let before = users(&driver);

        driver.raise(FEATURE_LEVEL);
        assert_eq!(users(&driver), before);
        pass(&mut driver, 20);
        assert_eq!(users(&driver), before);
        assert_eq!(plan(&driver).progress.paused_ramps, []);

        end(&mut driver);
        assert_goes_on_from(&mut driver, 30);
    }
}
