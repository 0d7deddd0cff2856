//! How each hold begins and ends.
//!
//! People use commands, and the real guard notices that its data are missing. For a verdict of harm, the story submits the
//! guard's decision itself, because the traffic that leads to one differs for each mover.

use featureops_core::access::caller;
use featureops_proto::log::{Entry, OwnerStamp, SubmitDecision, entry};
use featureops_proto::v1::{Decision, GuardAction, GuardDecision, GuardTurn, TotalsCheck};
use featureops_proto::{ALARM_POLICY, Collection, Name};
use featureops_simulation::story::MINUTE;
use featureops_state::traffic::{Hold, Mover};
use featureops_text::format::key_of;

use super::movers::{AGENT, is_experiment};
use super::scene::{ENVIRONMENT, FLAG, Fault, Played, Scene, ensure};

/// A guardrail that says nothing by itself, since it gets no events.
const QUIET_GUARDRAIL: &str = "guardrail set f --metric fault:rate,missing=ignore";
const REMOVE_GUARDRAIL: &str = "guardrail remove f";
/// For the holds that come from a rollout. Its audience is not the crowd, and its first stage outlasts the story.
const GERMAN_ROLLOUT: &str =
    r#"rollout start f --variant on --for 'country = "DE"' --stages 50:1d,100"#;
const DEPENDENT: &str = "flag set child --type boolean --variant on=true --variant off=false --default off --safe off \
                         --prerequisite f=on --rule 'always -> on'";
const RESUME: &str = "resume f --reason Fixed";
const FREEZE_REASON: &str = "Sale";

/// Submits a decision as the flag's guard would. `weights_after` has control first.
fn submit(scene: &Scene<'_>, what: &str, guard: GuardDecision, weights_after: Vec<u32>) -> Played {
    let epoch = || {
        let owner = scene.read(|state| state.guard_owner(ENVIRONMENT, FLAG));
        owner.map(|(_, epoch)| epoch)
    };
    scene.story.wait_until(MINUTE, || epoch().is_some());
    scene.note(&format!("# the guard {what}"));

    let plan = scene
        .read(|state| state.guard_plan(ENVIRONMENT, FLAG))
        .unwrap();
    let decision = Decision {
        flag: Name::format(ENVIRONMENT, Collection::Flags, FLAG),
        variant: "on".to_owned(),
        policy: "guard/7".to_owned(),
        reason: format!("The guard {what}"),
        weights_after,
        guard: Some(guard),
        ..Decision::default()
    };
    let entry = Entry {
        principal: Some(caller::system("guard")),
        owner: Some(OwnerStamp {
            epoch: epoch().unwrap(),
            sequence: plan.progress.last_decision + 1,
            expected_flag_version: plan.flag_version,
        }),
        command: Some(entry::Command::SubmitDecision(SubmitDecision {
            decision: Some(decision),
        })),
        ..Entry::default()
    };

    let host = scene.story.host();
    let reply = scene.story.block_on(host.propose(&entry));
    reply
        .map(drop)
        .map_err(|status| Fault::Wrong(format!("that was refused: {}", status.message())))
}

fn acting(action: GuardAction) -> GuardDecision {
    GuardDecision {
        action: action.into(),
        ..GuardDecision::default()
    }
}

fn pause(scene: &Scene<'_>) -> Played {
    let guard = acting(GuardAction::Hold);
    submit(scene, "pauses increases", guard, Vec::new())
}

/// Two breaches that leave the rollout its share. The guard would end the hold of a single one too early for the story.
fn step_back_twice(scene: &Scene<'_>) -> Played {
    let breach = |turn: GuardTurn| GuardDecision {
        turn: turn.into(),
        breach: Some(TotalsCheck {
            is_outage: true,
            ..TotalsCheck::default()
        }),
        ..acting(GuardAction::StepDown)
    };
    let retry = GuardDecision {
        turn: GuardTurn::Retry.into(),
        ..GuardDecision::default()
    };

    submit(
        scene,
        "sees a breach",
        breach(GuardTurn::StepBack),
        Vec::new(),
    )?;
    submit(scene, "tries again", retry, Vec::new())?;
    submit(
        scene,
        "sees a second breach",
        breach(GuardTurn::Suspect),
        Vec::new(),
    )
}

fn provide_rollout(scene: &Scene<'_>, mover: Mover) -> Played {
    if mover == Mover::Stage {
        return Ok(());
    }
    scene.run(&format!("{GERMAN_ROLLOUT} --by-time"))
}

/// Brings a hold about. [`Hold::Blindness`] begins only after some minutes.
pub fn impose(scene: &Scene<'_>, hold: Hold, mover: Mover) -> Played {
    match hold {
        Hold::Archived => scene.run("flag archive f"),
        Hold::KillSwitch => scene.run("trip f --reason Errors"),
        Hold::Rollback => {
            provide_rollout(scene, mover)?;
            scene.run("alarm f --source monitor --reason Errors")
        }
        Hold::Reduction => {
            scene.run(QUIET_GUARDRAIL)?;
            let guard = acting(GuardAction::StepDown);
            submit(scene, "reduces 'on' to 5%", guard, vec![9_500, 500])
        }
        Hold::StepBack => {
            provide_rollout(scene, mover)?;
            scene.run(QUIET_GUARDRAIL)?;
            step_back_twice(scene)?;
            scene.run(REMOVE_GUARDRAIL)
        }
        Hold::Pause => {
            scene.run(QUIET_GUARDRAIL)?;
            pause(scene)
        }
        Hold::Blindness => {
            // A guard pauses only a flag that it expects to grow.
            if mover != Mover::Stage && !is_experiment(mover) {
                scene.run(r#"flag on f --for 'country = "ES"' --at +30d"#)?;
            }
            scene.run("guardrail set f --metric fault:rate")
        }
        Hold::LeftPause => {
            scene.run(&format!(
                "{GERMAN_ROLLOUT} --no-default-guardrails --guardrail fault:rate,missing=ignore"
            ))?;
            pause(scene)?;
            scene.run(&format!("{AGENT} rollout cancel f"))
        }
        Hold::Proposal => {
            scene.run("autonomy set f --protection recommend")?;
            scene.run("alarm f --source pager --reason Latency")?;
            scene.run("autonomy set f --protection guarded")
        }
        Hold::Restore => {
            scene.story.restore_with_hold(&scene.story.operator());
            scene.note("# the cluster is backed up, and replaced by `restore`");
            Ok(())
        }
        Hold::Freeze => scene.run(&format!("freeze add --for 1d --reason {FREEZE_REASON}")),
        Hold::Off => scene.run("flag off f"),
        Hold::Prerequisite => scene.run("trip gate --reason Outage"),
        Hold::Dependent => {
            scene.run(DEPENDENT)?;
            scene.run("autonomy set child --protection recommend")?;
            scene.run("alarm child --source pager --reason Latency")
        }
    }
}

/// Whether a hold that has begun is still in force. A guard's pause changes its name as data come and go.
pub fn lasts(scene: &Scene<'_>, hold: Hold) -> bool {
    if matches!(hold, Hold::Pause | Hold::Blindness) {
        return scene.has_hold(Hold::Pause) || scene.has_hold(Hold::Blindness);
    }
    scene.has_hold(hold)
}

/// Keeps up a hold's cause. The guard would otherwise end its pause, because it sees no harm.
pub fn sustain(scene: &Scene<'_>, hold: Hold) -> Played {
    if hold == Hold::Pause {
        return pause(scene);
    }
    Ok(())
}

fn newest_decision(scene: &Scene<'_>, flag: &str, is_wanted: fn(&Decision) -> bool) -> String {
    scene.read(|state| {
        let mut decisions = state.flag_decisions(ENVIRONMENT, flag);
        let found = decisions.find(|decision| is_wanted(decision)).unwrap();
        key_of(&found.name).to_owned()
    })
}

fn is_reduction(decision: &Decision) -> bool {
    let mut guard = decision.guard.iter();
    guard.any(|guard| guard.action() == GuardAction::StepDown)
}

/// Replaces the freeze by one that runs out in a moment, so that it ends both earlier than planned and by itself.
fn shorten_freeze(scene: &Scene<'_>) -> Played {
    scene.run("freeze add --for 2s --reason Ending")?;
    let freezes = scene.read(|state| state.oversight(ENVIRONMENT)).freezes;
    let place = freezes
        .iter()
        .position(|window| window.reason == FREEZE_REASON);
    scene.run(&format!("freeze remove {}", place.unwrap() + 1))
}

/// Ends a hold within the time that the node takes to settle.
pub fn lift(scene: &Scene<'_>, hold: Hold) -> Played {
    match hold {
        Hold::Archived => scene.run("flag revert f --all-environments"),
        Hold::KillSwitch | Hold::Rollback | Hold::LeftPause => scene.run(RESUME),
        Hold::Reduction => {
            let number = newest_decision(scene, FLAG, is_reduction);
            scene.run(&format!("decision revert {number}"))?;
            scene.run(REMOVE_GUARDRAIL)
        }
        Hold::StepBack => scene.run("rollout resume f"),
        Hold::Pause => {
            let release = GuardDecision {
                release: true,
                ..GuardDecision::default()
            };
            submit(scene, "ends its pause", release, Vec::new())?;
            ensure(!scene.has_hold(hold), || "the pause stays".to_owned())?;
            scene.run(REMOVE_GUARDRAIL)
        }
        Hold::Blindness => scene.run(REMOVE_GUARDRAIL),
        Hold::Proposal | Hold::Dependent => {
            let flag = if hold == Hold::Proposal {
                FLAG
            } else {
                "child"
            };
            let number = newest_decision(scene, flag, |decision| decision.policy == ALARM_POLICY);
            scene.run(&format!("decision reject {number}"))
        }
        Hold::Restore => {
            let number = scene.read(|state| state.restore_hold_number(ENVIRONMENT));
            scene.run(&format!("freeze remove {}", number.unwrap()))
        }
        Hold::Freeze => shorten_freeze(scene),
        Hold::Off => scene.run("flag on f --restore"),
        Hold::Prerequisite => scene.run("resume gate --reason Over"),
    }
}
