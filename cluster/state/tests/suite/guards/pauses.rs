//! Who can raise exposure during a guardrail's pause, in a freeze, and where approval is required.

use featureops_proto::v1::change_rollout_request::Action as RolloutAction;
use featureops_state::replay::levels;

use super::*;

const ROLLOUT: &str = "environments/production/rollouts/checkout";
const MINUTE_MS: i64 = 60_000;
/// Before the raise, the state machine judges a write by its form. After it, by who gets what.
const LEVELS: [u32; 2] = [levels::APPROVAL_BY_EFFECT, featureops_state::FEATURE_LEVEL];

fn split(basis_points: u32) -> Serve {
    let variants = [("on", basis_points), ("off", 10_000 - basis_points)].map(
        |(variant, weight_basis_points)| v1::WeightedVariant {
            variant: variant.into(),
            weight_basis_points,
        },
    );
    Serve::Split(v1::Split {
        variants: variants.into(),
        ..Default::default()
    })
}

fn rule(id: &str, serve: Serve) -> v1::Rule {
    v1::Rule {
        id: id.into(),
        serve: Some(serve),
        ..Default::default()
    }
}

fn flag_at(id: &str, basis_points: u32) -> v1::Flag {
    v1::Flag {
        rules: vec![rule("all", split(basis_points))],
        ..boolean_flag(id)
    }
}

fn set(flag: v1::Flag) -> Command {
    Command::SetFlag(log::SetFlag {
        flag: Some(flag),
        etag: String::new(),
    })
}

fn edited(driver: &Driver, edit: impl FnOnce(&mut v1::Flag)) -> Command {
    let mut flag = driver.state.flag("production", "checkout").unwrap();
    edit(&mut flag);
    set(flag)
}

pub(super) fn start_rollout(id: &str, basis_points: u32) -> Command {
    let stages = [basis_points, 10_000].map(|basis_points| v1::rollout::Stage {
        basis_points,
        seconds: 600,
        ..Default::default()
    });

    let rollout = v1::Rollout {
        name: format!("environments/production/rollouts/{id}"),
        variant: "on".into(),
        control: "off".into(),
        rule: "all".into(),
        stages: stages.into(),
        on_harm: v1::OnHarm::Undo.into(),
        guardrails: vec![v1::GuardRule {
            metric: "errors".into(),
            ..Default::default()
        }],
        ..Default::default()
    };

    Command::StartRollout(log::StartRollout {
        rollout: Some(rollout),
        flag: Some(flag_at(id, basis_points)),
        ..Default::default()
    })
}

pub(super) fn change_rollout(action: RolloutAction) -> Command {
    Command::ChangeRollout(log::ChangeRollout {
        name: ROLLOUT.into(),
        action: action.into(),
        ..Default::default()
    })
}

/// A rollout at 40%, on a flag that has no guardrails of its own.
fn rolling_out(feature_level: u32) -> Driver {
    let mut driver = Driver::at_level(feature_level);
    driver.done(set(boolean_flag("checkout")));
    driver.done(start_rollout("checkout", 4_000));
    claim(&mut driver, 1);
    driver
}

fn pause(driver: &mut Driver) {
    done(act(driver, GuardAction::Hold, 4_000));
}

fn step_back(driver: &mut Driver) {
    let (stamp, mut decision) = proposal(driver, GuardAction::Unspecified, 500);
    let guard = decision.guard.as_mut().unwrap();
    guard.set_turn(v1::GuardTurn::StepBack);
    guard.breach = Some(Default::default());
    done(driver.submit(stamp, decision));
}

fn undo(driver: &mut Driver) {
    let (stamp, mut decision) = proposal(driver, GuardAction::Rollback, 0);
    decision.guard.as_mut().unwrap().undo = true;
    done(driver.submit(stamp, decision));
}

fn require_approval(driver: &mut Driver) {
    let policy = v1::ChangePolicy {
        require_approval: true,
    };
    driver.done(put_record("production", "approval", &policy, ""));
}

#[track_caller]
fn assert_agent_is_refused(driver: &mut Driver, command: Command, cause: &str) {
    let refused = refusal(driver.command_as(agent(), command));
    assert_eq!(refused.code, "NOT_PERMITTED");
    assert!(refused.message.contains(cause), "{refused:?}");
}

#[test]
fn a_pause_outlasts_the_rollout_that_an_agent_ends() {
    for level in LEVELS {
        let protections: [fn(&mut Driver); 3] = [pause, step_back, undo];
        let endings: [fn(&Driver) -> Command; 4] = [
            |_| change_rollout(RolloutAction::Cancel),
            |driver| edited(driver, |flag| flag.disabled = true),
            |_| set(boolean_flag("checkout")),
            |_| {
                Command::ArchiveFlag(log::ArchiveFlag {
                    name: FLAG.into(),
                    ..Default::default()
                })
            },
        ];

        for protect in protections {
            for ending in endings {
                let mut driver = rolling_out(level);
                let widen = || set(flag_at("checkout", 9_000));
                protect(&mut driver);
                assert_agent_is_refused(&mut driver, widen(), "guardrail");

                let end = ending(&driver);
                done(driver.command_as(agent(), end));
                driver.restart();
                assert_agent_is_refused(&mut driver, widen(), "guardrail");
                done(driver.command_as(agent(), set(boolean_flag("checkout"))));
                assert_agent_is_refused(&mut driver, start_rollout("checkout", 100), "guardrail");

                driver.done(set(flag_at("checkout", 200)));
                done(driver.command_as(agent(), widen()));
            }
        }
    }
}

#[test]
fn a_guardrail_that_an_agent_adds_does_not_take_over_the_pause() {
    let mut driver = rolling_out(levels::APPROVAL_BY_EFFECT);
    pause(&mut driver);
    done(driver.command_as(agent(), guard("unrelated", "mean")));
    done(driver.command_as(agent(), change_rollout(RolloutAction::Cancel)));

    (0..60).for_each(|_| driver.tick(MINUTE_MS));
    assert!(plan(&driver).progress.hold_until_ms < driver.now_ms);
    assert_agent_is_refused(&mut driver, set(flag_at("checkout", 9_000)), "guardrail");
}

#[test]
fn an_agent_is_free_after_a_rollout_that_was_not_paused_or_that_a_person_ended() {
    let mut driver = rolling_out(levels::APPROVAL_BY_EFFECT);
    done(driver.command_as(agent(), change_rollout(RolloutAction::Cancel)));
    done(driver.command_as(agent(), set(flag_at("checkout", 9_000))));

    let mut driver = rolling_out(levels::APPROVAL_BY_EFFECT);
    pause(&mut driver);
    driver.done(change_rollout(RolloutAction::Cancel));
    done(driver.command_as(agent(), set(flag_at("checkout", 9_000))));
}

#[test]
fn a_log_of_an_earlier_level_still_lets_an_agent_end_the_pause() {
    let mut driver = rolling_out(levels::APPROVAL_BY_EFFECT - 1);
    pause(&mut driver);
    done(driver.command_as(agent(), change_rollout(RolloutAction::Cancel)));
    done(driver.command_as(agent(), set(flag_at("checkout", 9_000))));
}

#[test]
fn an_agent_cannot_widen_a_paused_flag_through_what_it_uses() {
    let mut driver = rolling_out(levels::APPROVAL_BY_EFFECT);
    let requiring = |flag: &str| v1::Prerequisite {
        flag: flag.into(),
        variants: vec!["on".into()],
    };
    driver.done(set(flag_at("grandparent", 3_000)));
    driver.done(set(v1::Flag {
        prerequisites: vec![requiring("grandparent")],
        ..boolean_flag("parent")
    }));
    let command = edited(&driver, |flag| {
        flag.prerequisites = vec![requiring("parent")];
        flag.forced.insert("excluded".into(), "off".into());
    });
    driver.done(command);
    pause(&mut driver);

    for command in [
        set(flag_at("grandparent", 6_000)),
        start_rollout("grandparent", 1_000),
        edited(&driver, |flag| flag.forced.clear()),
        edited(&driver, |flag| {
            flag.forced.insert("tester".into(), "on".into());
        }),
    ] {
        assert_agent_is_refused(&mut driver, command, "flag checkout");
    }

    done(driver.command_as(agent(), set(flag_at("grandparent", 1_000))));
    done(driver.command_as(agent(), set(flag_at("unrelated", 6_000))));
    let command = edited(&driver, |flag| {
        flag.forced.insert("tester".into(), "off".into());
    });
    done(driver.command_as(agent(), command));
}

#[test]
fn a_pause_holds_a_scheduled_override_unless_it_serves_the_safe_variant() {
    for (variant, is_paused, due) in [("on", false, 1), ("on", true, 0), ("off", true, 1)] {
        let mut driver = rolling_out(levels::APPROVAL_BY_EFFECT);
        let change = v1::ScheduledChange {
            flag: Some(v1::Flag {
                forced: [("tester".to_owned(), variant.to_owned())].into(),
                ..Default::default()
            }),
            update_mask: Some(prost_types::FieldMask {
                paths: vec!["forced".into()],
            }),
            base: None,
        };
        let schedule = v1::Schedule {
            name: "environments/production/schedules/tester".into(),
            flag: "checkout".into(),
            time: Some(featureops_proto::timestamp(driver.now_ms + 1_000)),
            action: Some(v1::schedule::Action::Change(change)),
            ..Default::default()
        };
        driver.done(Command::CreateSchedule(log::CreateSchedule {
            schedule: Some(schedule),
        }));
        if is_paused {
            pause(&mut driver);
        }

        driver.tick(2_000);
        assert_eq!(driver.state.due_schedules(10).len(), due, "{variant}");
    }
}

/// Schedules these rules for a second from now.
fn schedule_rules(driver: &mut Driver, rules: Vec<v1::Rule>) {
    let change = v1::ScheduledChange {
        flag: Some(v1::Flag {
            rules,
            ..Default::default()
        }),
        update_mask: Some(prost_types::FieldMask {
            paths: vec!["rules".into()],
        }),
        base: None,
    };
    let schedule = v1::Schedule {
        name: "environments/production/schedules/rules".into(),
        flag: "checkout".into(),
        time: Some(timestamp(driver.now_ms + 1_000)),
        action: Some(v1::schedule::Action::Change(change)),
        ..Default::default()
    };
    driver.done(Command::CreateSchedule(log::CreateSchedule {
        schedule: Some(schedule),
    }));
}

#[test]
fn a_pause_holds_a_smaller_share_that_reaches_other_users() {
    for level in LEVELS {
        for (variant, attribute, due) in [("on", "", 1), ("beta", "", 0), ("on", "account", 0)] {
            let mut driver = rolling_out(level);
            let command = edited(&driver, |flag| {
                flag.variants.insert("beta".into(), true.into());
            });
            driver.done(command);

            let mut smaller = split(3_000);
            if let Serve::Split(smaller) = &mut smaller {
                smaller.variants[0].variant = variant.into();
                smaller.attribute = attribute.into();
            }
            schedule_rules(&mut driver, vec![rule("all", smaller)]);
            pause(&mut driver);

            driver.tick(2_000);
            let found = driver.state.due_schedules(10).len();
            assert_eq!(found, due, "{variant} {attribute}");
        }
    }
}

#[test]
fn a_scheduled_increase_waits_while_a_rollout_is_taken_back() {
    let protections: [fn(&mut Driver); 2] = [step_back, undo];
    for protect in protections {
        for (serve, due) in [(split(9_000), 0), (Serve::Variant("off".into()), 1)] {
            let mut driver = rolling_out(levels::APPROVAL_BY_EFFECT);
            schedule_rules(&mut driver, vec![rule("all", serve)]);
            protect(&mut driver);

            driver.tick(2_000);
            assert_eq!(driver.state.due_schedules(10).len(), due);
            driver.done(change_rollout(RolloutAction::Cancel));
            assert_eq!(driver.state.due_schedules(10).len(), 1);
        }
    }
}

#[test]
fn resuming_a_rollout_needs_approval_only_after_a_step_back() {
    let mut driver = rolling_out(levels::APPROVAL_BY_EFFECT);
    require_approval(&mut driver);
    driver.done(change_rollout(RolloutAction::Pause));
    driver.done(change_rollout(RolloutAction::Resume));

    step_back(&mut driver);
    assert_eq!(
        driver.refused(change_rollout(RolloutAction::Resume)),
        "NOT_PERMITTED"
    );
}

#[test]
fn a_resume_that_is_exempt_from_approval_overrules_no_guardrail() {
    let level = levels::APPROVAL_BY_EFFECT;
    for (level, is_protected, overrules) in [
        (level, true, false),
        (level, false, true),
        (level - 1, true, true),
    ] {
        let mut driver = rolling_out(level);
        if is_protected {
            require_approval(&mut driver);
        }
        let overruled_ms = |driver: &Driver| {
            let rollout = driver.state.rollout("production", "checkout").unwrap();
            rollout.course.unwrap().overruled_ms
        };
        let before = overruled_ms(&driver);

        driver.tick(MINUTE_MS);
        driver.done(change_rollout(RolloutAction::Pause));
        driver.done(change_rollout(RolloutAction::Resume));
        assert_eq!(overruled_ms(&driver) > before, overrules, "{level}");
    }
}

#[test]
fn a_revert_needs_approval_if_a_variant_gets_traffic_back() {
    for level in LEVELS {
        for (weights, needs_approval) in [([7_000, 3_000], true), ([3_000, 7_000], false)] {
            let mut driver = Driver::new();
            let number = driver.running();
            driver.raise(level);
            driver.tick(6_000);
            let (stamp, decision) = driver.reallocation(number, &weights);
            let name = done(driver.submit(stamp, decision)).decision;

            require_approval(&mut driver);
            let revert = Command::ResolveDecision(log::ResolveDecision {
                name,
                resolution: Resolution::Revert.into(),
                note: "The data were wrong".into(),
            });

            if needs_approval {
                assert_eq!(driver.refused(revert), "NOT_PERMITTED");
            } else {
                driver.done(revert);
                let record = driver.state.audit_from(1, 1_000).pop().unwrap();
                assert!(
                    record.detail.ends_with("REVERTED: The data were wrong"),
                    "{record:?}"
                );
            }
        }
    }
}

/// Replaces the freezes by one between these minutes of the run, or by none.
fn freeze(driver: &mut Driver, minutes: Option<[i64; 2]>) {
    let window = minutes.map(|minutes| {
        let [start, end] = minutes.map(|minute| Some(timestamp(START_MS + minute * MINUTE_MS)));
        v1::FreezeWindow {
            start,
            end,
            reason: "Sale".into(),
        }
    });

    driver.done(Command::SetOversight(log::SetOversight {
        oversight: Some(v1::Oversight {
            name: "environments/production/oversight".into(),
            freezes: window.into_iter().collect(),
            ..Default::default()
        }),
        ..Default::default()
    }));
}

#[test]
fn in_a_freeze_an_agent_can_only_narrow() {
    for level in LEVELS {
        let mut driver = Driver::at_level(level);
        driver.done(set(flag_at("checkout", 3_000)));
        freeze(&mut driver, Some([0, 60]));

        for command in [
            set(flag_at("checkout", 3_100)),
            set(flag_at("new", 100)),
            start_rollout("checkout", 5_000),
            edited(&driver, |flag| flag.safe_variant = Some("on".into())),
        ] {
            assert_agent_is_refused(&mut driver, command, "freeze");
        }

        let exclusion = edited(&driver, |flag| {
            flag.rules
                .insert(0, rule("none", Serve::Variant("off".into())));
        });
        for command in [
            exclusion,
            set(boolean_flag("checkout")),
            set(boolean_flag("new")),
        ] {
            done(driver.command_as(agent(), command));
        }

        driver.done(set(flag_at("checkout", 4_000)));
        driver.tick(60 * MINUTE_MS);
        done(driver.command_as(agent(), set(flag_at("checkout", 5_000))));
    }
}

#[test]
fn in_a_freeze_an_agent_cannot_turn_off_a_flag_that_is_safe_when_on() {
    for level in LEVELS {
        let mut driver = Driver::at_level(level);
        driver.done(set(v1::Flag {
            safe_variant: Some("on".into()),
            ..flag_at("checkout", 9_000)
        }));
        freeze(&mut driver, Some([0, 60]));

        let turn_off = edited(&driver, |flag| {
            flag.disabled = true;
            flag.disabled_serves_safe = true;
            flag.disabled_serves_off = true;
        });
        assert_agent_is_refused(&mut driver, turn_off, "freeze");
    }
}

/// A ramp between these minutes of the run.
fn ramp(minutes: [i64; 2], start_basis_points: u32, end_basis_points: u32) -> Driver {
    let [start_time, end_time] =
        minutes.map(|minute| Some(timestamp(START_MS + minute * MINUTE_MS)));
    let serve = Serve::Ramp(v1::Ramp {
        variant: "on".into(),
        start_time,
        end_time,
        start_basis_points,
        end_basis_points: Some(end_basis_points),
        ..Default::default()
    });

    let mut driver = Driver::at_level(levels::APPROVAL_BY_EFFECT);
    driver.done(set(v1::Flag {
        rules: vec![rule("all", serve)],
        ..boolean_flag("checkout")
    }));
    driver
}

/// The ramp's percentage after this many more minutes.
fn percent_after(driver: &mut Driver, minutes: i64) -> u32 {
    (0..minutes).for_each(|_| driver.tick(MINUTE_MS));
    let flag = driver.state.flag("production", "checkout").unwrap();
    let weights =
        featureops_state::guards::shares::weights(&flag, &flag.rules[0], "off", driver.now_ms);
    weights[0].weight_basis_points / 100
}

#[test]
fn a_timed_ramp_stands_still_during_a_freeze() {
    let mut driver = ramp([0, 100], 0, 10_000);
    freeze(&mut driver, Some([10, 40]));
    assert_eq!(percent_after(&mut driver, 10), 10);
    let version = driver
        .state
        .flag("production", "checkout")
        .unwrap()
        .flag_version;

    assert_eq!(percent_after(&mut driver, 30), 10);
    assert_eq!(percent_after(&mut driver, 5), 15);
    assert_eq!(
        driver
            .state
            .flag("production", "checkout")
            .unwrap()
            .flag_version,
        version
    );
}

#[test]
fn a_timed_ramp_goes_on_when_an_extended_freeze_is_removed() {
    let mut driver = ramp([-20, 80], 0, 10_000);
    freeze(&mut driver, Some([0, 30]));
    freeze(&mut driver, Some([0, 600]));
    assert_eq!(percent_after(&mut driver, 5), 20);
    freeze(&mut driver, None);
    assert_eq!(percent_after(&mut driver, 10), 30);

    // It does not start before its own date.
    let mut driver = ramp([20, 120], 0, 10_000);
    freeze(&mut driver, Some([0, 600]));
    freeze(&mut driver, None);
    assert_eq!(percent_after(&mut driver, 30), 10);
}

#[test]
fn a_freeze_leaves_a_falling_ramp_and_a_later_one_alone() {
    let mut driver = ramp([0, 100], 10_000, 0);
    freeze(&mut driver, Some([0, 60]));
    assert_eq!(percent_after(&mut driver, 30), 70);

    let mut driver = ramp([60, 160], 0, 10_000);
    freeze(&mut driver, Some([0, 60]));
    freeze(&mut driver, None);
    assert_eq!(percent_after(&mut driver, 70), 10);
}

#[test]
fn a_scheduled_cut_leaves_the_pause_on() {
    for (level, is_kept) in [
        (levels::LASTING_GUARDS, true),
        (levels::LASTING_GUARDS - 1, false),
    ] {
        let mut driver = Driver::at_level(level);
        driver.done(set(flag_at("checkout", 4_000)));
        driver.done(guard("errors", "rate"));
        claim(&mut driver, 1);
        schedule_rules(&mut driver, vec![rule("all", split(100))]);
        done(act(&mut driver, GuardAction::StepDown, 1_000));
        driver.tick(2_000);

        let execution = log::ExecuteSchedule {
            name: "environments/production/schedules/rules".into(),
            flag: Some(flag_at("checkout", 100)),
            ..Default::default()
        };
        assert!(done(driver.command_as(system(), Command::ExecuteSchedule(execution))).took_effect);
        let is_paused = |driver: &Driver| plan(driver).progress.hold_until_ms > driver.now_ms;
        assert_eq!(is_paused(&driver), is_kept, "{level}");

        driver.done(set(flag_at("checkout", 200)));
        assert!(!is_paused(&driver), "{level}");
    }
}

#[test]
fn the_state_machine_refuses_a_scheduled_increase_under_the_kill_switch() {
    for (basis_points, is_refused) in [(8_000, true), (500, false)] {
        let mut driver = Driver::at_level(featureops_state::FEATURE_LEVEL);
        driver.done(set(flag_at("checkout", 1_500)));
        schedule_rules(&mut driver, vec![rule("all", split(basis_points))]);
        driver.done(Command::TripFlag(log::TripFlag {
            name: FLAG.into(),
            reason: "Refunds fail".into(),
            ..Default::default()
        }));
        driver.tick(2_000);
        assert_eq!(driver.state.due_schedules(10).is_empty(), is_refused);

        let execution = log::ExecuteSchedule {
            name: "environments/production/schedules/rules".into(),
            flag: Some(flag_at("checkout", basis_points)),
            ..Default::default()
        };
        let reply = driver.command_as(system(), Command::ExecuteSchedule(execution));
        if is_refused {
            assert_eq!(refusal(reply).code, "TRIPPED");
        } else {
            assert!(done(reply).took_effect);
        }
    }
}

#[test]
fn a_proposed_undo_outlasts_an_agents_cancellation_as_a_kill_switch() {
    let mut driver = rolling_out(featureops_state::FEATURE_LEVEL);
    let (stamp, mut decision) = proposal(&driver, GuardAction::Rollback, 0);
    let guard = decision.guard.as_mut().unwrap();
    guard.undo = true;
    guard.needs_approval = true;
    let name = done(driver.submit(stamp, decision)).decision;

    done(driver.command_as(agent(), change_rollout(RolloutAction::Cancel)));
    let widened = driver.command_as(agent(), set(flag_at("checkout", 9_000)));
    assert_eq!(refusal(widened).code, "NOT_PERMITTED");

    driver.done(resolve(&name, Resolution::Approve));
    let flag = driver.state.flag("production", "checkout").unwrap();
    assert!(flag.trip.is_some());
}

fn in_segment(id: &str, serve: Serve) -> v1::Rule {
    let condition = v1::Condition {
        operator: v1::condition::Operator::InSegment.into(),
        values: vec![id.into()],
        ..Default::default()
    };
    v1::Rule {
        conditions: vec![condition],
        ..rule(id, serve)
    }
}

fn change_list(segment: &str, add: &[u64], remove: &[u64]) -> Command {
    Command::UpdateSegmentUnits(log::UpdateSegmentUnits {
        name: format!("environments/production/segments/{segment}"),
        unit_key_id: 7,
        add: add.to_vec(),
        remove: remove.to_vec(),
        client_hashes: Vec::new(),
    })
}

/// `checkout` requires `parent`, limits the segment `limited` to 20%, and serves all other `testers`.
fn with_dependencies() -> Driver {
    let mut driver = Driver::at_level(featureops_state::FEATURE_LEVEL);
    for id in ["blocked", "limited", "testers"] {
        let segment = v1::Segment {
            name: format!("environments/production/segments/{id}"),
            ..Default::default()
        };
        driver.done(Command::SetSegment(log::SetSegment {
            segment: Some(segment),
            etag: String::new(),
        }));
        driver.done(change_list(id, &[1, 2], &[]));
    }

    driver.done(set(flag_at("parent", 5_000)));
    driver.done(set(v1::Flag {
        prerequisites: vec![v1::Prerequisite {
            flag: "parent".into(),
            variants: vec!["on".into()],
        }],
        rules: vec![
            in_segment("blocked", Serve::Variant("off".into())),
            in_segment("limited", split(2_000)),
            in_segment("testers", Serve::Variant("on".into())),
        ],
        ..boolean_flag("checkout")
    }));
    driver
}

#[test]
fn under_any_hold_an_agent_may_do_exactly_what_gives_nobody_the_variant() {
    type Begin = fn(&mut Driver);
    let holds: [(Begin, &str); 3] = [
        (|driver| freeze(driver, Some([0, 60])), "freeze"),
        (
            |driver| {
                driver.done(guard("errors", "rate"));
                claim(driver, 1);
                done(act(driver, GuardAction::Hold, 2_000));
            },
            "a guardrail has paused traffic increases of flag checkout",
        ),
        (
            |driver| {
                driver.done(Command::TripFlag(log::TripFlag {
                    name: FLAG.into(),
                    reason: "Refunds fail".into(),
                    ..Default::default()
                }));
            },
            "flag checkout wait, because the kill switch of checkout is on",
        ),
    ];

    for (hold, cause) in holds {
        let mut driver = with_dependencies();
        hold(&mut driver);

        for command in [
            // The limited testers would get the rule behind it.
            edited(&driver, |flag| drop(flag.rules.remove(1))),
            edited(&driver, |flag| flag.rules.swap(1, 2)),
            edited(&driver, |flag| flag.prerequisites.clear()),
            set(flag_at("parent", 6_000)),
            change_list("testers", &[3], &[]),
            change_list("blocked", &[], &[1]),
            change_list("limited", &[], &[1]),
        ] {
            assert_agent_is_refused(&mut driver, command, cause);
        }

        let without_testers = edited(&driver, |flag| flag.rules.truncate(2));
        for command in [
            set(flag_at("parent", 4_000)),
            change_list("testers", &[], &[1]),
            change_list("blocked", &[3], &[]),
            without_testers,
        ] {
            done(driver.command_as(agent(), command));
        }
    }
}
