//! Holds that the owner ends, outages, and the pace of scheduled stages.

use featureops_proto::v1::schedule::Action;
use featureops_state::replay::levels;
use featureops_state::standing::{Progress, Reason};

use super::*;

const MINUTE_MS: i64 = 60_000;

/// From 0 to 100% in 100 minutes, now at 20%.
fn ramping() -> Driver {
    let [start_time, end_time] =
        [-20, 80].map(|minutes| Some(timestamp(START_MS + minutes * MINUTE_MS)));
    let mut driver = serving(Serve::Ramp(v1::Ramp {
        variant: "on".into(),
        start_time,
        end_time,
        ..Default::default()
    }));
    driver.raise(5);
    driver
}

fn pass(driver: &mut Driver, minutes: i64) {
    (0..minutes).for_each(|_| driver.tick(MINUTE_MS));
}

fn hold_or_release(driver: &mut Driver, release: bool) -> Reply {
    let (stamp, mut decision) = proposal(
        driver,
        if release {
            GuardAction::Unspecified
        } else {
            GuardAction::Hold
        },
        0,
    );
    decision.policy = "guard/2".into();
    decision.variant = String::new();
    decision.guard.as_mut().unwrap().release = release;
    driver.submit(stamp, decision)
}

fn edit(driver: &mut Driver, by: v1::Principal, change: impl Fn(&mut v1::Flag)) {
    let mut flag = driver.state.flag("production", "checkout").unwrap();
    change(&mut flag);
    done(driver.command_as(
        by,
        Command::SetFlag(log::SetFlag {
            flag: Some(flag),
            etag: String::new(),
        }),
    ));
}

#[test]
fn a_held_ramp_goes_on_from_where_it_stopped_however_the_hold_ends() {
    let endings: [fn(&mut Driver, &str); 4] = [
        |driver, _| drop(done(hold_or_release(driver, true))),
        |driver, hold| drop(driver.done(resolve(hold, Resolution::Revert))),
        |driver, _| drop(driver.done(delete_record::<v1::Guard>("production", "checkout", ""))),
        |driver, _| {
            edit(driver, crate::driver::human("ana"), |flag| {
                drop(flag.forced.insert("tester".into(), "on".into()))
            });
            done(hold_or_release(driver, true));
        },
    ];

    for end in endings {
        let mut driver = ramping();
        let hold = done(hold_or_release(&mut driver, false)).decision;
        pass(&mut driver, 200);
        driver.state = State::from_sections(&driver.state.sections()).unwrap();
        assert_eq!(shares(&driver), [8_000, 2_000]);
        end(&mut driver, &hold);
        pass(&mut driver, 10);
        assert_eq!(
            (shares(&driver), plan(&driver).progress.hold_until_ms),
            (vec![7_000, 3_000], 0)
        );
    }
}

#[test]
fn the_owner_cannot_release_a_step_down_and_an_agents_edit_ends_no_hold() {
    let mut driver = ramping();
    assert_eq!(
        refusal(hold_or_release(&mut driver, true)).code,
        "STALE_DECISION"
    );
    done(hold_or_release(&mut driver, false));
    edit(&mut driver, agent(), |flag| {
        drop(flag.forced.insert("tester".into(), "on".into()))
    });
    assert!(plan(&driver).progress.held_ms > 0);
    done(act(&mut driver, GuardAction::StepDown, 1_000));
    assert_eq!(
        refusal(hold_or_release(&mut driver, true)).code,
        "STALE_DECISION"
    );
}

#[test]
fn a_guarded_ramp_does_not_grow_while_the_cluster_is_down() {
    let mut driver = ramping();
    driver.tick(3 * 24 * 60 * MINUTE_MS);
    assert_eq!(shares(&driver), [8_000, 2_000]);
    pass(&mut driver, 17);
    assert_eq!(shares(&driver), [7_000, 3_000]);
}

/// Schedules a split of this many percent.
fn stage(driver: &mut Driver, percent: u32, minutes: i64) {
    let variants =
        [("off", 100 - percent), ("on", percent)].map(|(variant, percent)| v1::WeightedVariant {
            variant: variant.into(),
            weight_basis_points: 100 * percent,
        });

    let serve = Some(Serve::Split(v1::Split {
        variants: variants.into(),
        ..Default::default()
    }));

    let flag = Some(v1::Flag {
        rules: vec![v1::Rule {
            id: "all".into(),
            conditions: Vec::new(),
            serve,
            name: String::new(),
        }],
        ..Default::default()
    });

    let update_mask = Some(prost_types::FieldMask {
        paths: vec!["rules".into()],
    });
    let schedule = v1::Schedule {
        name: format!("environments/production/schedules/to-{percent}"),
        flag: "checkout".into(),
        time: Some(timestamp(driver.now_ms + minutes * MINUTE_MS)),
        action: Some(Action::Change(v1::ScheduledChange {
            base: None,
            flag,
            update_mask,
        })),
        ..Default::default()
    };

    driver.done(Command::CreateSchedule(log::CreateSchedule {
        schedule: Some(schedule),
    }));
}

/// Runs the schedules as the leader would, and returns the minutes at which the share changed, with the new share.
fn run_schedules(driver: &mut Driver, minutes: i64) -> Vec<(i64, u32)> {
    let mut changes = Vec::new();
    for minute in 0..minutes {
        for schedule in driver.state.due_schedules(9) {
            let (held, Some(Action::Change(change))) = (
                driver.state.flag("production", "checkout").unwrap(),
                schedule.action,
            ) else {
                panic!()
            };

            let failure = driver
                .state
                .overtaking_schedule("production", schedule.name.rsplit('/').next().unwrap())
                .unwrap_or_default();

            let etag = held.etag.clone();
            let environment_etag = driver.state.environment("production").etag;
            let flag = Some(v1::Flag {
                rules: change.flag.unwrap().rules,
                ..held
            });

            let execution = log::ExecuteSchedule {
                name: schedule.name,
                etag,
                environment_etag,
                flag,
                failure,
                together: Vec::new(),
                revised: Default::default(),
            };

            if done(driver.command_as(system(), Command::ExecuteSchedule(execution))).took_effect {
                changes.push((minute, shares(driver).get(1).copied().unwrap_or(0)));
            }
        }

        driver.tick(MINUTE_MS);
    }

    changes
}

#[test]
fn overdue_stages_keep_their_spacing() {
    let mut driver = at_25_percent();
    driver.raise(5);
    [(40, 10), (70, 30), (100, 60)]
        .into_iter()
        .for_each(|(percent, minutes)| stage(&mut driver, percent, minutes));
    driver.tick(3 * 24 * 60 * MINUTE_MS);
    assert_eq!(
        run_schedules(&mut driver, 90),
        [(7, 4_000), (27, 7_000), (57, 10_000)]
    );
}

#[test]
fn a_hold_delays_growth_but_not_a_scheduled_switch_off_which_nothing_undoes() {
    let mut driver = at_25_percent();
    driver.raise(5);
    [(50, 10), (0, 20)]
        .into_iter()
        .for_each(|(percent, minutes)| stage(&mut driver, percent, minutes));
    done(hold_or_release(&mut driver, false));
    assert_eq!(run_schedules(&mut driver, 40), [(20, 0)]);
    assert_eq!(
        driver
            .state
            .schedule("production", "to-50")
            .unwrap()
            .state(),
        v1::schedule::State::Failed
    );
}

#[test]
fn a_new_flag_without_rules_is_no_change_that_could_explain_harm() {
    let mut driver = at_25_percent();
    driver.done(Command::SetFlag(log::SetFlag {
        flag: Some(boolean_flag("unrelated")),
        etag: String::new(),
    }));
    let changes = driver.state.flag_changes("production", 0, i64::MAX);
    assert_eq!(
        changes
            .iter()
            .map(|(flag, _)| flag.as_str())
            .collect::<Vec<_>>(),
        ["checkout"]
    );
}

#[test]
fn a_further_stage_does_not_restart_the_wait_for_data() {
    let mut driver = at_25_percent();
    driver.raise(5);
    let expected_ms = |driver: &Driver| driver.state.guard_shape(&plan(driver)).expected_ms;
    let before = expected_ms(&driver);
    stage(&mut driver, 50, 2);
    assert_eq!(
        (run_schedules(&mut driver, 4), expected_ms(&driver)),
        (vec![(2, 5_000)], before)
    );
}

#[test]
fn a_ramp_and_its_stages_stand_still_during_a_rollback() {
    let mut driver = ramping();
    stage(&mut driver, 90, 30);
    done(act(&mut driver, GuardAction::Rollback, 0));
    pass(&mut driver, 200);
    driver.done(Command::ResumeFlag(log::ResumeFlag {
        name: FLAG.into(),
        reason: "fixed".into(),
    }));
    assert_eq!(shares(&driver), [8_000, 2_000]);
    assert_eq!(run_schedules(&mut driver, 10), [(7, 9_000)]);
}

#[test]
fn an_agent_may_narrow_a_held_rollout_but_not_widen_it() {
    let mut driver = at_25_percent();
    driver.raise(5);
    done(hold_or_release(&mut driver, false));
    let mut serve = |variant: &str| {
        let mut flag = driver.state.flag("production", "checkout").unwrap();
        flag.rules[0].serve = Some(Serve::Variant(variant.into()));
        driver.command_as(
            agent(),
            Command::SetFlag(log::SetFlag {
                flag: Some(flag),
                etag: String::new(),
            }),
        )
    };
    assert_eq!(refusal(serve("on")).code, "NOT_PERMITTED");
    done(serve("off"));
}

#[test]
fn a_change_of_a_prerequisite_is_a_change_of_the_flag() {
    let mut driver = at_25_percent();
    let set = |driver: &mut Driver, default: &str| {
        let flag = Some(v1::Flag {
            default_variant: Some(default.into()),
            ..boolean_flag("parent")
        });

        driver.done(Command::SetFlag(log::SetFlag {
            flag,
            etag: String::new(),
        }));
    };

    set(&mut driver, "off");
    let prerequisite = v1::Prerequisite {
        flag: "parent".into(),
        variants: vec!["on".into()],
    };

    edit(&mut driver, agent(), |flag| {
        flag.prerequisites = vec![prerequisite.clone()]
    });
    pass(&mut driver, 90);
    set(&mut driver, "on");
    assert_eq!(
        driver.state.flag_change_ms("production", "checkout"),
        driver.now_ms
    );
}

#[test]
fn an_agent_cannot_widen_a_held_flag_through_its_segment() {
    let name = "environments/production/segments/testers";
    let add = |unit: u64| {
        let name = name.to_owned();
        let add = vec![unit];
        Command::UpdateSegmentUnits(log::UpdateSegmentUnits {
            name,
            unit_key_id: 7,
            add,
            remove: Vec::new(),
            client_hashes: Vec::new(),
        })
    };

    let mut driver = ramping();
    let segment = Some(v1::Segment {
        name: name.into(),
        ..Default::default()
    });

    driver.done(Command::SetSegment(log::SetSegment {
        segment,
        etag: String::new(),
    }));

    let operator = v1::condition::Operator::InSegment.into();
    let condition = v1::Condition {
        operator,
        values: vec!["testers".into()],
        ..Default::default()
    };

    edit(&mut driver, agent(), |flag| {
        flag.rules[0].conditions = vec![condition.clone()]
    });
    done(driver.command_as(agent(), add(1)));
    done(hold_or_release(&mut driver, false));
    assert_eq!(
        refusal(driver.command_as(agent(), add(2))).code,
        "NOT_PERMITTED"
    );

    done(driver.command_as(crate::driver::human("ana"), add(2)));
}

#[test]
fn a_stage_that_a_pause_holds_past_its_time_waits_for_a_person() {
    let mut driver = at_25_percent();
    driver.raise(5);
    stage(&mut driver, 50, 10);
    done(hold_or_release(&mut driver, false));
    let reasons = |driver: &Driver| {
        let mut standings = driver.state.flag_standings("production", "checkout");
        let standing = standings.remove(0);
        (
            Vec::from_iter(standing.reasons.iter().map(Reason::code)),
            standing.progress(),
        )
    };

    assert_eq!(
        reasons(&driver),
        (vec!["guardrail_pause"], Progress::Delayed)
    );
    pass(&mut driver, 11);
    assert_eq!(
        reasons(&driver),
        (vec!["held_by_guardrail"], Progress::Waits)
    );
}

#[test]
fn each_ramp_of_a_flag_has_a_standing() {
    let mut driver = ramping();
    edit(&mut driver, crate::driver::human("ana"), |flag| {
        let is_staff = v1::Condition {
            attribute: "staff".into(),
            operator: v1::condition::Operator::Exists.into(),
            ..Default::default()
        };
        let for_staff = v1::Rule {
            id: "staff".into(),
            conditions: vec![is_staff],
            ..flag.rules[0].clone()
        };
        flag.rules.insert(0, for_staff);
    });

    let standings = driver.state.flag_standings("production", "checkout");
    let names: Vec<String> = standings.into_iter().map(|ramp| ramp.name).collect();
    assert_eq!(
        names,
        ["staff", "all"].map(|id| format!("{FLAG}/rules/{id}"))
    );
}

fn reduced_at(level: u32) -> (Driver, String) {
    let mut driver = at_25_percent();
    driver.raise(level);
    let step = done(act(&mut driver, GuardAction::StepDown, 1_000)).decision;
    pass(&mut driver, 1);
    (driver, step)
}

#[test]
fn only_an_edit_of_the_guarded_share_ends_a_reduction() {
    let unrelated: [fn(&mut v1::Flag); 4] = [
        |flag| drop(flag.forced.insert("tester".into(), "on".into())),
        |flag| flag.for_clients = true,
        |flag| flag.safe_variant = Some("off".into()),
        |flag| {
            let is_staff = v1::Condition {
                attribute: "staff".into(),
                operator: v1::condition::Operator::Exists.into(),
                ..Default::default()
            };
            let rule = v1::Rule {
                id: "staff".into(),
                conditions: vec![is_staff],
                serve: Some(Serve::Variant("on".into())),
                ..Default::default()
            };
            flag.rules.insert(0, rule);
        },
    ];

    for change in unrelated {
        let (mut driver, _) = reduced_at(levels::LASTING_GUARDS);
        let before = plan(&driver).progress;
        edit(&mut driver, crate::driver::human("ana"), change);
        assert_eq!(plan(&driver).progress, before);
        let standings = driver.state.flag_standings("production", "checkout");
        let codes = Vec::from_iter(standings[0].reasons.iter().map(Reason::code));
        assert_eq!(codes, ["reduced"]);

        edit(&mut driver, crate::driver::human("ana"), |flag| {
            flag.rules.last_mut().unwrap().serve = Some(Serve::Variant("on".into()));
        });
        assert_eq!(plan(&driver).progress.hold_until_ms, 0);
        assert_eq!(driver.state.flag_standings("production", "checkout"), []);

        // Old logs replay as they were applied.
        let (mut driver, _) = reduced_at(levels::LASTING_GUARDS - 1);
        edit(&mut driver, crate::driver::human("ana"), change);
        assert_eq!(plan(&driver).progress.hold_until_ms, 0);
    }
}

#[test]
fn a_reduction_can_be_reverted_after_an_override() {
    let (mut driver, step) = reduced_at(levels::LASTING_GUARDS);
    edit(&mut driver, crate::driver::human("ana"), |flag| {
        drop(flag.forced.insert("tester".into(), "on".into()))
    });

    driver.done(resolve(&step, Resolution::Revert));
    let flag = driver.state.flag("production", "checkout").unwrap();
    assert_eq!(
        (shares(&driver), flag.forced.len()),
        (vec![7_500, 2_500], 1)
    );
    assert_eq!(plan(&driver).progress.hold_until_ms, 0);
}

#[test]
fn an_override_leaves_a_guardrails_proposal_waiting() {
    let mut driver = at_25_percent();
    driver.raise(levels::LASTING_GUARDS);
    let (stamp, mut decision) = proposal(&driver, GuardAction::StepDown, 1_000);
    decision.guard.as_mut().unwrap().needs_approval = true;
    let proposed = done(driver.submit(stamp, decision)).decision;
    edit(&mut driver, crate::driver::human("ana"), |flag| {
        drop(flag.forced.insert("tester".into(), "on".into()))
    });

    driver.done(resolve(&proposed, Resolution::Approve));
    assert_eq!(shares(&driver), [9_000, 1_000]);
}
