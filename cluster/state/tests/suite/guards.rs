//! Decisions of guarded flags: fencing, autonomy, their effect on shares, and reverting them.

mod bypasses;
mod clocks;
mod holds;
mod losses;
mod pauses;
mod upgrade;

use featureops_proto::log::entry::Command;
use featureops_proto::log::resolve_decision::Resolution;
use featureops_proto::log::{self, Reply};
use featureops_proto::timestamp;
use featureops_proto::v1::decision::Status;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{self, AutonomyLevel, GuardAction};
use featureops_state::State;
use featureops_state::guards::GuardPlan;
use featureops_state::store::{delete_record, put_record};

use crate::driver::{Driver, START_MS, agent, batch, boolean_flag, done, refusal, system};

const FLAG: &str = "environments/production/flags/checkout";

fn guard(metric: &str, statistic: &str) -> Command {
    let rules = vec![v1::GuardRule {
        metric: metric.into(),
        statistic: statistic.into(),
        ..Default::default()
    }];
    put_record(
        "production",
        "checkout",
        &v1::Guard {
            rules,
            control: "off".into(),
            ..Default::default()
        },
        "",
    )
}

fn claim(driver: &mut Driver, node: u64) {
    done(driver.command_as(
        system(),
        put_record(
            "production",
            "checkout",
            &v1::GuardOwner { node, boot: 1 },
            "",
        ),
    ));
}

fn furnished() -> Driver {
    let mut driver = Driver::new();
    driver.raise(4);
    driver.furnish();
    driver.done(guard("errors", "rate"));
    claim(&mut driver, 1);
    driver
}

/// A guarded flag without a safe variant.
fn serving(serve: Serve) -> Driver {
    let mut driver = furnished();
    let rules = vec![v1::Rule {
        id: "all".into(),
        conditions: Vec::new(),
        serve: Some(serve),
        name: String::new(),
    }];
    let flag = v1::Flag {
        rules,
        safe_variant: None,
        ..boolean_flag("checkout")
    };
    driver.done(Command::SetFlag(log::SetFlag {
        flag: Some(flag),
        etag: String::new(),
    }));
    driver
}

fn at_25_percent() -> Driver {
    let variants =
        [("off", 7_500), ("on", 2_500)].map(|(variant, weight_basis_points)| v1::WeightedVariant {
            variant: variant.into(),
            weight_basis_points,
        });
    serving(Serve::Split(v1::Split {
        variants: variants.into(),
        ..Default::default()
    }))
}

fn plan(driver: &Driver) -> GuardPlan {
    driver.state.guard_plan("production", "checkout").unwrap()
}

fn shares(driver: &Driver) -> Vec<u32> {
    plan(driver)
        .arms
        .iter()
        .map(|arm| arm.basis_points)
        .collect()
}

fn proposal(driver: &Driver, action: GuardAction, share: u32) -> (log::OwnerStamp, v1::Decision) {
    let plan = plan(driver);
    let (_, epoch) = driver.state.guard_owner("production", "checkout").unwrap();
    let decision = v1::Decision {
        flag: FLAG.into(),
        variant: "on".into(),
        weights_after: vec![10_000 - share, share],
        guard: Some(v1::GuardDecision {
            action: action.into(),
            ..Default::default()
        }),
        ..Default::default()
    };

    (
        log::OwnerStamp {
            epoch,
            sequence: plan.progress.last_decision + 1,
            expected_flag_version: plan.flag_version,
        },
        decision,
    )
}

fn act(driver: &mut Driver, action: GuardAction, share: u32) -> Reply {
    let (stamp, decision) = proposal(driver, action, share);
    driver.submit(stamp, decision)
}

fn resolve(name: &str, resolution: Resolution) -> Command {
    Command::ResolveDecision(log::ResolveDecision {
        name: name.into(),
        resolution: resolution.into(),
        note: String::new(),
    })
}

#[test]
fn a_step_down_and_a_rollback_survive_a_snapshot_and_are_reverted_in_order() {
    let mut driver = at_25_percent();
    let rules = |driver: &Driver| driver.state.flag("production", "checkout").unwrap().rules;
    let before = rules(&driver);
    let step = done(act(&mut driver, GuardAction::StepDown, 1_000)).decision;
    let Some(Serve::Split(split)) = rules(&driver).remove(0).serve else {
        panic!()
    };
    assert_eq!(
        (shares(&driver), split.runs[0]),
        (
            vec![9_000, 1_000],
            v1::Run {
                arm: 0,
                length: 7_500
            }
        )
    );

    let rollback = done(act(&mut driver, GuardAction::Rollback, 0)).decision;
    let planned = plan(&driver);
    driver.state = State::from_sections(&driver.state.sections()).unwrap();
    assert!(planned.tripped && plan(&driver) == planned);
    assert_eq!(
        driver
            .state
            .flag("production", "checkout")
            .unwrap()
            .safe_variant(),
        "off"
    );

    assert_eq!(
        driver.refused(resolve(&step, Resolution::Revert)),
        "STALE_DECISION"
    );

    driver.done(resolve(&rollback, Resolution::Revert));
    driver.done(resolve(&step, Resolution::Revert));
    assert_eq!(
        (
            rules(&driver),
            plan(&driver).tripped,
            plan(&driver).reset_ms
        ),
        (before, false, driver.now_ms)
    );
}

#[test]
fn an_old_owner_a_repeat_and_a_larger_share_are_rejected() {
    let mut driver = at_25_percent();
    let (stamp, decision) = proposal(&driver, GuardAction::Hold, 2_500);
    done(driver.submit(stamp, decision.clone()));
    assert_eq!(
        refusal(driver.submit(stamp, decision)).code,
        "STALE_DECISION"
    );
    let (stamp, decision) = proposal(&driver, GuardAction::Rollback, 0);
    claim(&mut driver, 2);
    assert_eq!(refusal(driver.submit(stamp, decision)).code, "FENCED");
    assert_eq!(
        refusal(act(&mut driver, GuardAction::StepDown, 5_000)).code,
        "STALE_DECISION"
    );
    assert_eq!(
        (shares(&driver), plan(&driver).tripped),
        (vec![7_500, 2_500], false)
    );
}

#[test]
fn each_part_of_the_stamp_is_checked_by_itself() {
    let mut driver = at_25_percent();
    let (stamp, decision) = proposal(&driver, GuardAction::StepDown, 1_000);
    for (wrong, code) in [
        (
            log::OwnerStamp {
                epoch: stamp.epoch + 1,
                ..stamp
            },
            "FENCED",
        ),
        (
            log::OwnerStamp {
                sequence: stamp.sequence - 1,
                ..stamp
            },
            "STALE_DECISION",
        ),
        (
            log::OwnerStamp {
                expected_flag_version: stamp.expected_flag_version - 1,
                ..stamp
            },
            "STALE_DECISION",
        ),
    ] {
        assert_eq!(refusal(driver.submit(wrong, decision.clone())).code, code);
    }

    assert!(done(driver.submit(stamp, decision)).took_effect);
}

#[test]
fn below_a3_nothing_changes_until_a_person_approves() {
    let mut driver = at_25_percent();
    let mut at = |level: AutonomyLevel| {
        let autonomy = Some(v1::AutonomyLevels {
            growth: level.into(),
            protection: level.into(),
        });

        driver.done(Command::SetFlagAutonomy(log::SetFlagAutonomy {
            name: FLAG.into(),
            autonomy,
        }));

        act(&mut driver, GuardAction::StepDown, 1_000)
    };

    assert_eq!(refusal(at(AutonomyLevel::A0Off)).code, "AUTONOMY_TOO_LOW");
    done(at(AutonomyLevel::A1Observe));
    let proposed = done(at(AutonomyLevel::A2Recommend)).decision;
    let statuses: Vec<_> = driver
        .state
        .flag_decisions("production", "checkout")
        .map(v1::Decision::status)
        .collect();

    assert_eq!(
        (statuses, shares(&driver)),
        (vec![Status::Proposed, Status::Shadow], vec![7_500, 2_500])
    );

    driver.done(resolve(&proposed, Resolution::Approve));
    assert_eq!(shares(&driver), [9_000, 1_000]);
}

#[test]
fn a_proposal_supersedes_only_those_for_its_variant_that_are_no_stronger() {
    let mut driver = furnished();
    driver.experiment("e", &[("off", true), ("on", true), ("on2", true)]);
    driver.start("e", AutonomyLevel::A4Bounded);
    let before = shares(&driver);
    let hold = GuardAction::Hold;
    let remove = GuardAction::RemoveArm;
    for (variant, action) in [("on2", hold), ("on", hold), ("on", remove), ("on", hold)] {
        let (stamp, mut decision) = proposal(&driver, action, 0);
        decision.variant = variant.into();
        decision.guard.as_mut().unwrap().needs_approval = true;
        assert!(!done(driver.submit(stamp, decision)).took_effect);
    }

    let newest_first: Vec<_> = driver
        .state
        .flag_decisions("production", "checkout")
        .map(v1::Decision::status)
        .collect();

    assert_eq!(
        newest_first,
        [
            Status::Proposed,
            Status::Proposed,
            Status::Superseded,
            Status::Proposed
        ]
    );

    assert_eq!(shares(&driver), before);
}

#[test]
fn a_decision_may_take_one_mebibyte() {
    let mut driver = at_25_percent();
    let (stamp, mut decision) = proposal(&driver, GuardAction::StepDown, 1_000);
    decision.reason = "x".repeat(1 << 19);
    decision.reason += &"x".repeat((1 << 20) + 1 - prost::Message::encoded_len(&decision));
    assert_eq!(
        refusal(driver.submit(stamp, decision.clone())).code,
        "INVALID_ARGUMENT"
    );
    decision.reason.pop();
    assert!(done(driver.submit(stamp, decision)).took_effect);
}

#[test]
fn a_hold_stops_a_timed_ramp_until_it_is_reverted() {
    let [start_time, end_time] = [-25_000, 75_000].map(|ms| Some(timestamp(START_MS + ms)));
    let mut driver = serving(Serve::Ramp(v1::Ramp {
        variant: "on".into(),
        start_time,
        end_time,
        ..Default::default()
    }));
    let hold = done(act(&mut driver, GuardAction::Hold, 2_500)).decision;
    driver.tick(1_000);
    assert_eq!(shares(&driver), [7_500, 2_500]);
    driver.done(resolve(&hold, Resolution::Revert));
    assert_eq!(shares(&driver), [7_400, 2_600]);
}

#[test]
fn a_user_is_watched_on_day_eight_and_a_removed_arm_reaches_them_and_does_not_grow_back() {
    let mut driver = furnished();
    let number = driver.experiment("e", &[("off", true), ("on", true), ("on2", true)]);
    driver.start("e", AutonomyLevel::A4Bounded);
    let exposures = vec![log::ExposureFact {
        experiment: number,
        arm: 1,
        unit_hash: u64::MAX,
        ..Default::default()
    }];

    driver.ingest(vec![log::Batch {
        exposures,
        ..batch("p", 1)
    }]);

    (0..8 * 24 * 60).for_each(|_| driver.tick(60_000));
    assert_eq!(driver.state.log_time_ms(), driver.now_ms);
    assert_eq!(
        driver.state.served_arm(number, u64::MAX, 5_000),
        Some((1, 0.3333))
    );

    let removal = done(act(&mut driver, GuardAction::RemoveArm, 0)).decision;
    assert_eq!(
        (
            shares(&driver),
            driver.state.served_arm(number, u64::MAX, 5_000)
        ),
        (vec![6_667, 0, 3_333], Some((0, 0.6667)))
    );

    driver.tick(2_000);
    let (stamp, decision) = driver.reallocation(number, &[4_000, 3_000, 3_000]);
    assert_eq!(refusal(driver.submit(stamp, decision)).code, "COOL_DOWN");
    driver.done(resolve(&removal, Resolution::Revert));
    assert_eq!(shares(&driver), [3_334, 3_333, 3_333]);
}

#[test]
fn bad_guardrails_and_removal_by_an_agent_are_rejected() {
    let mut driver = furnished();
    for (metric, statistic) in [
        ("", ""),
        ("a*b", ""),
        ("latency", "p100"),
        ("latency", "pNaN"),
        ("conversion", "p99"),
    ] {
        assert_eq!(
            driver.refused(guard(metric, statistic)),
            "INVALID_ARGUMENT",
            "{metric}:{statistic}"
        );
    }

    for command in [
        guard("other", ""),
        delete_record::<v1::Guard>("production", "checkout", ""),
    ] {
        assert_eq!(
            refusal(driver.command_as(agent(), command)).code,
            "NOT_PERMITTED"
        );
    }
}
