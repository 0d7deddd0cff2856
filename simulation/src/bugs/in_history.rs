//! Injects bugs into the recorded history, to verify that the checkers detect them.
//!
//! Other bugs act during the run (a disk that drops syncs, nodes that forget their vote) or during the final
//! log replay (a state machine without fencing). A bug that cannot be injected is reported as such, so it is
//! never counted as caught.

use featureops_proto::v1::decision::{Action, Status};
use featureops_proto::v1::{self, Decision};

use crate::bugs::kinds::{InjectedBug, Place};
use crate::checks::bounds::is_explained;
use crate::checks::tripped_at;
use crate::history::{CommandOutcome, Commanded, Seen, Settled};
use crate::plan::Plan;

/// Injects the plan's bug into the history. Returns false if there is no suitable place.
#[expect(clippy::too_many_lines, reason = "a table of all injected bugs")]
pub fn inject(plan: &Plan, seen: &mut Seen) -> bool {
    match plan.plant.filter(|bug| bug.place() == Place::Record) {
        None => true,
        // The operator injects this one when the command is answered.
        Some(InjectedBug::LostCommand) => true,
        Some(cluster) if cluster.is_of_clusters() => inject_in_cluster(cluster, plan, seen),
        Some(InjectedBug::TreatmentUnderTrip) => {
            let place = seen.evaluations.iter().position(|evaluated| {
                tripped_at(seen, &evaluated.flag, evaluated.answer.flag_version)
            });
            let Some(evaluated) = place.and_then(|place| seen.evaluations.get_mut(place)) else {
                return false;
            };
            evaluated.answer.variant = Some("treatment".to_owned());
            true
        }
        Some(InjectedBug::ExcludedServed) => serve_excluded(seen),
        Some(InjectedBug::FlippedArm) => {
            let sent = seen.evaluations.iter_mut().find(|evaluated| {
                let version = evaluated.answer.flag_version;
                let same = |sent: &crate::history::Receipted| sent.flag_version == version;
                evaluated.sent_receipt.as_ref().is_some_and(same)
                    && !evaluated.answer.receipt.is_empty()
            });

            let Some(evaluated) = sent else { return false };
            let control = evaluated.answer.variant.as_deref() == Some("control");
            evaluated.answer.variant =
                Some(if control { "treatment" } else { "control" }.to_owned());
            true
        }
        Some(InjectedBug::SilentUnderAilment) => {
            let quiet = crate::checks::ailing_windows(plan, seen);
            let before = seen.evaluations.len();
            seen.evaluations
                .retain(|evaluated| !quiet.iter().any(|window| window.contains(&evaluated.asked)));
            seen.evaluations.len() < before
        }
        Some(InjectedBug::AgentApproved) => {
            let mut commands = seen.commands.iter_mut();
            let Some(command) = commands.find(|command| command.verb == "approve as agent") else {
                return false;
            };
            command.outcome = CommandOutcome::Done(None);
            true
        }
        Some(InjectedBug::LateAdvice) => {
            let mut advice = seen
                .refolded
                .iter_mut()
                .flat_map(|(_, refolded)| &mut refolded.advice);

            let Some(made) = advice.find_map(|advised| advised.made.as_mut()) else {
                return false;
            };

            // As if another change had come in between.
            *made = made.saturating_add(1);
            true
        }
        Some(InjectedBug::LostUnit) => {
            let Some(membership) = seen.memberships.iter_mut().find(|one| one.expected) else {
                return false;
            };
            membership.told = false;
            true
        }
        Some(InjectedBug::KeptUnit) => {
            let Some(erased) = seen.erased.iter().find(|erased| erased.stays > 0) else {
                return false;
            };
            let Some((_, refolded)) = seen.refolded.first_mut() else {
                return false;
            };
            refolded.held.push(erased.unit.clone());
            true
        }
        Some(InjectedBug::SkippedStep) => {
            let settled = seen
                .settled
                .iter_mut()
                .flat_map(|(_, settled)| &mut settled.decisions);

            let mut steps = settled.filter(|decision| decision.policy.starts_with("ramp/"));
            let Some(weights) = steps.find_map(|decision| decision.weights_after.get_mut(1)) else {
                return false;
            };
            *weights = weights.saturating_add(1);
            true
        }
        Some(InjectedBug::EarlySchedule) => {
            let settled = seen
                .settled
                .iter_mut()
                .flat_map(|(_, settled)| &mut settled.schedules);

            let done = settled.filter(|schedule| schedule.state() == v1::schedule::State::Done);
            let Some(time) = done
                .filter_map(|schedule| schedule.finish_time.as_mut())
                .next()
            else {
                return false;
            };

            time.seconds = time.seconds.saturating_sub(10);
            true
        }
        Some(InjectedBug::WrongWeights) => weights(seen, [5_000, 5_001]),
        Some(InjectedBug::OverCap) => weights(seen, [3_999, 6_001]),
        Some(InjectedBug::OverBudget) => {
            let mut budgeted = seen
                .refolded
                .iter_mut()
                .flat_map(|(_, log)| &mut log.budgeted);

            let Some(budgeted) = budgeted.next() else {
                return false;
            };
            budgeted.share = budgeted.budget.saturating_add(1);
            true
        }
        Some(InjectedBug::NoVariant) => {
            let Some(evaluated) = seen.evaluations.last_mut() else {
                return false;
            };
            evaluated.answer.variant = None;
            evaluated.answer.error = 0;
            true
        }
        Some(InjectedBug::AuditGap) => {
            let mut chains = seen
                .settled
                .iter_mut()
                .map(|(_, settled)| &mut settled.records);

            let Some(records) = chains.find(|records| records.len() > 2) else {
                return false;
            };
            records.remove(records.len() / 2);
            true
        }
        Some(InjectedBug::TwoOwners) => {
            let Some(decision) = reallocation(seen).cloned() else {
                return false;
            };
            let Some((_, settled)) = seen.settled.first_mut() else {
                return false;
            };
            settled.decisions.push(decision);
            true
        }
        Some(InjectedBug::StaleDecision) => {
            let Some(decision) = reallocation(seen) else {
                return false;
            };
            decision.flag_version_before = decision.flag_version_before.saturating_sub(1);
            decision.resolved_by = None;
            true
        }
        Some(InjectedBug::BoundBroken) => {
            let mut statuses = seen
                .settled
                .iter_mut()
                .flat_map(|(_, settled)| &mut settled.experiments);

            let Some(status) = statuses.next() else {
                return false;
            };
            status.rows = plan.units.saturating_add(1);
            true
        }
        Some(InjectedBug::SharedSlot) => seen
            .settled
            .iter_mut()
            .any(|(_, settled)| shared_slot(settled)),
        Some(InjectedBug::PhantomUnit) => {
            let mut statuses = seen
                .settled
                .iter_mut()
                .flat_map(|(_, settled)| &mut settled.experiments);

            let Some(status) = statuses.next() else {
                return false;
            };
            status.exposed_units = status.exposed_units.saturating_add(1);
            true
        }
        Some(InjectedBug::OldVersion) => old_version(seen),
        Some(InjectedBug::LateStart) => {
            let owed = crate::checks::owed_starts(seen);
            let Some((started, _)) = seen.starts.iter_mut().zip(owed).find(|(_, owed)| *owed)
            else {
                return false;
            };

            started.served = started.served.saturating_add(10_000_000);
            true
        }
        Some(InjectedBug::UnsoundState) => {
            let mut folded = seen
                .refolded
                .iter_mut()
                .filter(|(_, log)| !log.digests.is_empty());

            let Some((_, log)) = folded.next() else {
                return false;
            };
            log.unsound = Some("injected".to_owned());
            true
        }
        Some(InjectedBug::StaleRead) => {
            let done = |command: &Commanded| match command.outcome {
                CommandOutcome::Done(Some(version)) => {
                    Some((command.flag.clone(), command.answered, version))
                }
                _ => None,
            };

            let written: Vec<_> = seen.commands.iter().filter_map(done).collect();
            let place = seen.reads.iter_mut().find_map(|read| {
                let before = written
                    .iter()
                    .filter(|(flag, at, _)| *flag == read.flag && *at <= read.asked);
                let newest = before
                    .map(|(_, _, version)| *version)
                    .max()
                    .filter(|newest| *newest > 0)?;

                Some((read, newest))
            });

            let Some((read, newest)) = place else {
                return false;
            };
            read.version = newest.saturating_sub(1);
            true
        }
        Some(InjectedBug::OtherReplay) => {
            let replays = seen
                .settled
                .iter_mut()
                .flat_map(|(_, settled)| &mut settled.replays);

            let kept = |replay: &v1::ReplayDecisionResponse| {
                let inputs = replay
                    .recorded
                    .as_ref()
                    .and_then(|recorded| recorded.inputs.as_ref());

                inputs.is_some_and(|inputs| !inputs.strata.is_empty())
            };

            let Some((_, replay)) = replays.into_iter().find(|(_, replay)| kept(replay)) else {
                return false;
            };
            replay.same = false;
            true
        }
        Some(InjectedBug::ShortFold) => {
            let folds = seen
                .refolded
                .iter_mut()
                .flat_map(|(_, refolded)| &mut refolded.folds);

            let slots = folds
                .flat_map(|fold| &mut fold.held)
                .flat_map(|stratum| &mut stratum.arms);
            let mut squares = slots
                .flat_map(|arm| &mut arm.slots)
                .filter_map(|slot| slot.squares.as_mut());
            let Some(squares) = squares.find(|squares| squares.get() > 1) else {
                return false;
            };
            *squares = v1::Int128::new(squares.get().saturating_sub(1));
            true
        }
        Some(InjectedBug::WrongDigest) => {
            let Some(checkpoint) = seen.checkpoints.last_mut() else {
                return false;
            };
            checkpoint.digest ^= 1;
            true
        }
        // The remaining bugs are not injected into the history.
        Some(_) => false,
    }
}

/// Injects a bug that needs several nodes.
fn inject_in_cluster(bug: InjectedBug, plan: &Plan, seen: &mut Seen) -> bool {
    match bug {
        InjectedBug::TwoLeaders => {
            let said = seen.standings.iter().rposition(|standing| standing.leads);
            let Some(said) = said.and_then(|said| seen.standings.get(said)).cloned() else {
                return false;
            };
            let other = said.leader % 3 + 1;
            seen.standings.push(crate::history::Standing {
                machine: other,
                leader: other,
                ..said
            });

            true
        }
        InjectedBug::SilentReplica => {
            let mut probes = seen.probes.iter_mut().filter(|probe| probe.owed);
            let Some(probe) = probes.next_back() else {
                return false;
            };
            probe.version = None;
            true
        }
        InjectedBug::StaleReplica => {
            let newest: Vec<_> = seen
                .reads
                .iter()
                .filter(|read| !read.stale)
                .map(|read| (read.flag.clone(), read.answered, read.machine, read.version))
                .collect();

            let place = seen
                .reads
                .iter_mut()
                .rev()
                .filter(|read| !read.stale)
                .find_map(|read| {
                    let before = newest.iter().find(|(flag, answered, machine, version)| {
                        *flag == read.flag
                            && *answered < read.asked
                            && *machine != read.machine
                            && *version > 0
                    })?;

                    Some((read, before.3))
                });

            let Some((read, version)) = place else {
                return false;
            };
            read.version = version.saturating_sub(1);
            true
        }
        InjectedBug::UnloggedCommand => {
            let done = seen
                .commands
                .iter()
                .rfind(|one| matches!(one.outcome, CommandOutcome::Done(_)));

            let Some(request) = done.map(|command| command.request.clone()) else {
                return false;
            };
            let mut logs = seen.refolded.iter_mut();
            logs.next()
                .is_some_and(|(_, log)| log.requests.remove(&request).is_some())
        }
        InjectedBug::RunawayTime => {
            let health = seen
                .settled
                .iter_mut()
                .filter_map(|(_, settled)| settled.health.as_mut());

            let mut checks = health.flat_map(|health| &mut health.checks);
            let Some(check) = checks.find(|check| check.name == "log time") else {
                return false;
            };
            check.ok = false;
            check.detail = "log time is 3600000 ms ahead of the clock".to_owned();

            // If most clocks were ahead, this finding would be legitimate.
            !is_explained(plan, check)
        }
        InjectedBug::MisplacedOwner => {
            let Some((_, log)) = seen.refolded.first_mut() else {
                return false;
            };
            let other = (1..=3).find(|node| !log.owners.contains(node));
            let Some((owner, other)) = log.owners.first_mut().zip(other) else {
                return false;
            };
            *owner = other;
            true
        }
        _ => false,
    }
}

/// Gives one flag of a layer a slot that another has.
fn shared_slot(settled: &mut Settled) -> bool {
    let mut allocations = settled
        .flags
        .iter_mut()
        .filter_map(|(flag, _)| flag.allocation.as_mut())
        .filter(|one| !one.slots.is_empty());
    let (Some(first), Some(other)) = (allocations.next(), allocations.next()) else {
        return false;
    };
    other.slots.extend(first.slots.first().copied());
    true
}

/// Lowers the version of a response requested after an earlier one for the same flag and boot had arrived.
fn old_version(seen: &mut Seen) -> bool {
    let came: Vec<_> = seen
        .evaluations
        .iter()
        .filter(|evaluated| evaluated.life > 0 && evaluated.answer.flag_version > 0)
        .map(|one| {
            (
                one.flag.clone(),
                one.life,
                one.answered,
                one.answer.flag_version,
            )
        })
        .collect();

    let place = seen.evaluations.iter_mut().rev().find_map(|evaluated| {
        let before = came.iter().find(|(flag, life, answered, _)| {
            *flag == evaluated.flag && *life == evaluated.life && *answered < evaluated.asked
        })?;
        Some((evaluated, before.3))
    });

    let Some((evaluated, version)) = place else {
        return false;
    };
    evaluated.answer.flag_version = version.saturating_sub(1);
    true
}

/// Replaces the weights of the first allocation that was read, leaving its bucket runs unchanged.
fn weights(seen: &mut Seen, weights: [u32; 2]) -> bool {
    let flags = seen
        .settled
        .iter_mut()
        .flat_map(|(_, settled)| &mut settled.flags);
    let Some(allocation) = flags
        .filter_map(|(flag, _)| flag.allocation.as_mut())
        .next()
    else {
        return false;
    };
    allocation.weights_basis_points = weights.to_vec();
    true
}

/// A reallocation that took effect, on the first machine.
fn reallocation(seen: &mut Seen) -> Option<&mut Decision> {
    let (_, settled) = seen.settled.first_mut()?;
    settled.decisions.iter_mut().find(|decision| {
        decision.action() == Action::Reallocate
            && decision.status() == Status::Applied
            && decision.flag_version_after > 0
    })
}

fn serve_excluded(seen: &mut Seen) -> bool {
    let periods = || seen.refolded.iter().flat_map(|(_, log)| &log.exclusions);
    let found = seen.evaluations.iter_mut().find(|evaluated| {
        periods().any(|period| period.covers(&evaluated.flag, evaluated.answer.flag_version))
    });
    let Some(evaluated) = found else {
        return false;
    };
    evaluated.answer.variant = Some("treatment".to_owned());
    true
}
