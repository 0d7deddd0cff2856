//! Turns flag and experiment histories into training examples.
//!
//! Reading history, instead of hooking each RPC, also covers schedules, imports and automatic trips. An example's id
//! follows from its event, so collecting twice or on two nodes stores it once.

use std::cell::LazyCell;
use std::sync::Arc;

use featureops_core::gather::{Gathered, Question, Wait, gather};
use featureops_core::replication::replica::Replica;
use featureops_core::usage::day_of;
use featureops_core::{Core, offload};
use featureops_learning::Kind;
use featureops_learning::impact::{Change, Rollout};
use featureops_learning::stale::{Decision, Lifetime, Report};
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::entry::Command;
use featureops_proto::v1::cleanup_decision::Action;
use featureops_proto::v1::decision::Action as DecisionAction;
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::{
    CleanupDecision, Experiment, FinishedRollout, Flag, FlagVersionRecord, StaleReport,
    WebhookEvent,
};
use featureops_proto::{Collection, Name, id_of, timestamp};
use featureops_state::State;
use featureops_state::guards::serves_alike;
use featureops_state::store::{Resource, put_record, record_name};
use tonic::Status;

use super::draft::{Comparison, Percentage, ramps};
use super::stale::{Evidence, WEEKLY, action_of, announcement, flag_type};
use super::{experiments, flags, impact, key_of, millis, record_id, versions};
use crate::webhooks;

/// The most training examples that are stored at once. The rest are stored the next time that examples are collected.
pub const MAX_COLLECTED: usize = 500;
/// A flag change counts as a success if nobody undoes it within this time.
const WATCH_MS: i64 = DAY_MS;
const REPLAYED_USERS: usize = 500;
/// A newly trained stale-flag model is tried out on about this many flags.
const REPORTED_FLAGS: usize = 2_000;

/// Builds the log commands that store a model's new training examples since a time.
/// For the stale-flag model, they also store the weekly reports.
pub async fn collect(core: &Arc<Core>, kind: Kind, since_ms: i64) -> Result<Vec<Command>, Status> {
    let (mut commands, rollouts) = offload(core, move |core| find(core, kind, since_ms)).await?;
    for rollout in rollouts {
        let question = Question::replay(&rollout.environment, &rollout.record.flag);
        let gathered = gather(core, question, Wait::Brief).await;
        commands.push(offload(core, move |core| Ok(rollout.command(core, &gathered))).await?);
    }
    Ok(commands)
}

/// The example of a rollout, without the share of users that it reached.
struct Unmeasured {
    environment: String,
    id: String,
    /// Before the rollout, and at its end.
    flags: [Flag; 2],
    change: Change,
    record: FinishedRollout,
}

impl Unmeasured {
    fn command(mut self, core: &Core, gathered: &Gathered) -> Command {
        self.change.reach = self.reach(core, gathered).unwrap_or(1.0);
        self.record.change = serde_json::to_string(&self.change).unwrap_or_default();
        put_record(&self.environment, &self.id, &self.record, "")
    }

    fn reach(&self, core: &Core, gathered: &Gathered) -> Option<f64> {
        let flags @ [before, after] = self.flags.each_ref();
        let comparison = Comparison::new(core, &self.environment, before, after).ok()?;
        let users = impact::sampled_users(core, gathered, &self.environment, flags, REPLAYED_USERS)
            .users
            .audience
            .contexts;
        let changed = users
            .iter()
            .filter_map(|user| comparison.change(user))
            .count();
        (!users.is_empty()).then(|| changed as f64 / users.len() as f64)
    }
}

fn find(core: &Core, kind: Kind, since_ms: i64) -> Result<(Vec<Command>, Vec<Unmeasured>), Status> {
    let (environments, now_ms) = core
        .replica
        .read(|state| (state.environments(), state.log_time_ms()));
    let mut commands = Vec::new();
    let mut unmeasured = Vec::new();
    for environment in &environments {
        let mut collector = Collector {
            core,
            environment,
            since_ms,
            now_ms,
            commands: &mut commands,
            unmeasured: &mut unmeasured,
        };
        match kind {
            Kind::Stale => collector.cleanups()?,
            Kind::Impact => collector.rollouts(),
        }
    }
    Ok((commands, unmeasured))
}

struct Collector<'a> {
    core: &'a Core,
    environment: &'a str,
    since_ms: i64,
    now_ms: i64,
    commands: &'a mut Vec<Command>,
    unmeasured: &'a mut Vec<Unmeasured>,
}

/// A change of what a flag serves, whose success or failure is known.
struct Finished {
    id: String,
    flags: [Flag; 2],
    /// The shares of users that a gradual change reached, one after another. It is empty if everybody got the change at
    /// once.
    stages: Vec<f64>,
    start_ms: i64,
    end_ms: i64,
    failed: bool,
}

impl Collector<'_> {
    fn wants<R: Resource>(&self, id: &str, time_ms: i64) -> bool {
        (self.since_ms..=self.now_ms).contains(&time_ms)
            && self.commands.len() + self.unmeasured.len() < MAX_COLLECTED
            && self
                .core
                .replica
                .read(|state| state.stored::<R>(self.environment, id).is_none())
    }

    fn cleanups(&mut self) -> Result<(), Status> {
        let replica = &self.core.replica;
        let environment = self.environment;
        let evidence = LazyCell::new(|| Evidence::load(replica, environment));
        let week = |time_ms| (day_of(time_ms) + 3).div_euclid(7);
        let mut existed_last_week = false;
        for flag in flags(replica, environment, "") {
            existed_last_week |= week(millis(flag.create_time)) < week(self.now_ms);
            if millis(flag.update_time) < self.since_ms {
                continue;
            }
            let versions = versions(replica, environment, key_of(&flag));
            for (before, version) in versions.iter().zip(versions.iter().skip(1)) {
                let action = match (
                    ChangeKind::of(&before.change),
                    ChangeKind::of(&version.change),
                ) {
                    (_, Some(ChangeKind::Archive)) => Action::Archive,
                    (Some(ChangeKind::Archive), _) => Action::Restore,
                    _ => continue,
                };

                let id = record_id(key_of(&flag), version.flag_version);
                let time_ms = millis(version.time);
                if self.wants::<CleanupDecision>(&id, time_ms) {
                    let earlier = Flag {
                        name: flag.name.clone(),
                        create_time: flag.create_time,
                        origin: flag.origin.clone(),
                        update_time: before.time,
                        flag_version: before.flag_version,
                        ..version.definition.clone().unwrap_or_default()
                    };

                    self.commands.push(put_record(
                        environment,
                        &id,
                        &evidence.decision(&earlier, action, time_ms),
                        "",
                    ));
                }
            }
        }

        let saved = replica.read(|state| state.stored::<StaleReport>(environment, WEEKLY));
        if existed_last_week && saved.is_none_or(|saved| week(saved.update_ms) < week(self.now_ms))
        {
            let report = evidence.weekly_report()?;
            tracing::info!(environment, totals = ?report.totals, "weekly stale-flag report");

            // The notification goes first: once the report is saved, this week is done.
            if let Some(summary) = announcement(environment, &report) {
                let event = WebhookEvent {
                    id: format!("stale-{}", week(self.now_ms)),
                    r#type: webhooks::STALE_WEEKLY.to_owned(),
                    resource: record_name::<StaleReport>(environment, WEEKLY),
                    summary,
                    ..WebhookEvent::default()
                };

                self.commands.extend(
                    replica.read(|state| webhooks::queue_command(state, environment, event)),
                );
            }

            self.commands
                .push(put_record(environment, WEEKLY, &report, ""));
        }

        Ok(())
    }

    fn rollouts(&mut self) {
        let replica = &self.core.replica;
        let environment = self.environment;
        let experiments = experiments(replica, environment);
        for flag in flags(replica, environment, "") {
            if millis(flag.update_time) + WATCH_MS < self.since_ms && ramps(&flag).next().is_none()
            {
                continue;
            }

            let key = key_of(&flag);
            let versions = versions(replica, environment, key_of(&flag));
            let flag_experiments: Vec<_> = experiments
                .iter()
                .filter(|experiment| experiment.flag == key)
                .collect();

            let rollbacks: Vec<String> = replica.read(|state| {
                state
                    .flag_decisions(environment, key)
                    .filter(|decision| decision.action() == DecisionAction::Trip)
                    .map(|decision| decision.name.clone())
                    .collect()
            });

            for finished in edits(&versions, &rollbacks) {
                if !flag_experiments
                    .iter()
                    .any(|experiment| impact::runs_at(experiment, finished.start_ms))
                {
                    self.rollout(key, finished, None, &experiments);
                }
            }

            for experiment in flag_experiments {
                if let Some(finished) = experiment_result(experiment, &versions) {
                    self.rollout(key, finished, Some(experiment), &experiments);
                }
            }
        }
    }

    fn rollout(
        &mut self,
        key: &str,
        finished: Finished,
        experiment: Option<&Experiment>,
        all: &[Experiment],
    ) {
        let core = self.core;
        let environment = self.environment;
        let id = record_id(key, finished.id);
        if !self.wants::<FinishedRollout>(&id, finished.end_ms) {
            return;
        }
        let flags = finished.flags.map(|flag| Flag {
            name: Name::format(environment, Collection::Flags, key),
            ..flag
        });

        let [before, after] = &flags;
        let percentage = Percentage::of(before, after);
        let whole = percentage
            .as_ref()
            .map_or(after, |percentage| &percentage.whole);
        let change = Change {
            first_share: finished.stages.first().copied().unwrap_or(1.0)
                * percentage.as_ref().map_or(1.0, Percentage::share),
            stages: finished.stages.len().max(1) as u32,
            guardrails: experiment.map_or(0, |experiment| experiment.guardrails.len() as u32),
            ..core.replica.read(|state| {
                impact::change(state, environment, flags.each_ref(), all, finished.start_ms)
            })
        };

        let record = FinishedRollout {
            flag: key.to_owned(),
            end_time: Some(timestamp(finished.end_ms)),
            failed: finished.failed,
            revenue_loss: experiment
                .filter(|_| finished.failed)
                .and_then(|experiment| self.revenue_loss(experiment)),
            change: String::new(),
        };

        self.unmeasured.push(Unmeasured {
            environment: environment.to_owned(),
            id,
            flags: [before.clone(), whole.clone()],
            change,
            record,
        });
    }

    /// How much less revenue per user the experiment's worst variant had than control.
    fn revenue_loss(&self, experiment: &Experiment) -> Option<f64> {
        let id = id_of(&experiment.name, Collection::Experiments);
        let view = self
            .core
            .replica
            .read(|state| state.experiment_view(self.environment, id))?;
        let slot = view
            .metrics
            .iter()
            .find(|input| input.metric == impact::REVENUE)?
            .slot as usize;
        let mut means = view
            .arms
            .iter()
            .filter_map(|arm| Some(*arm.sums.get(slot)? as f64 / arm.units as f64));
        let control = means.next()?;
        Some(1.0 - means.reduce(f64::min)? / control).filter(|loss| (0.0..=1.0).contains(loss))
    }
}

/// Turns a flag's edits into training examples.
/// An edit counts as a failure if the flag is killed, reverted or disabled within a day, or if one of the decisions in
/// `rollbacks` undoes its rollout.
/// Each step of a manual ramp is an example of its own.
fn edits(versions: &[FlagVersionRecord], rollbacks: &[String]) -> Vec<Finished> {
    let mut edits = Vec::<Finished>::new();
    let mut current = None::<&Flag>;
    for version in versions {
        let time_ms = millis(version.time);
        let previous = current;
        current = version.definition.as_ref().or(current);
        let (Some(before), Some(after)) = (previous, current) else {
            continue;
        };
        if serves_alike(before, after)
            && !matches!(
                ChangeKind::of(&version.change),
                Some(ChangeKind::Trip | ChangeKind::Start)
            )
        {
            continue;
        }
        let mut is_rollback = matches!(
            ChangeKind::of(&version.change),
            Some(ChangeKind::Trip | ChangeKind::Revert)
        ) || after.disabled
            || rollbacks.contains(&version.decision);
        if let Some(watched) = edits.last_mut().filter(|last| time_ms < last.end_ms) {
            let [original, _] = &watched.flags;
            is_rollback |= serves_alike(original, after);
            watched.end_ms = time_ms;
            watched.failed = is_rollback;
        }

        if !is_rollback && version.definition.is_some() {
            edits.push(Finished {
                id: version.flag_version.to_string(),
                flags: [before.clone(), after.clone()],
                stages: impact::ramp_stages(before, after),
                start_ms: time_ms,
                end_ms: ramps(after)
                    .map(|ramp| millis(ramp.delayed_end()))
                    .fold(time_ms, i64::max)
                    .saturating_add(WATCH_MS),
                failed: false,
            });
        }
    }

    edits
}

/// Turns an experiment into a training example.
/// It counts as a failure if its kill switch was used, or if a ramp was stopped without shipping its variant.
fn experiment_result(experiment: &Experiment, versions: &[FlagVersionRecord]) -> Option<Finished> {
    let trip = versions.iter().find(|version| {
        version.change == ChangeKind::Trip && impact::runs_at(experiment, millis(version.time))
    });
    let end_ms = millis(Some(trip.map_or(experiment.end_time, |trip| trip.time)?));
    let earlier = versions
        .iter()
        .rev()
        .filter(|version| millis(version.time) <= end_ms);

    let definition = earlier
        .filter_map(|version| version.definition.as_ref())
        .next()?;
    let [control, treatment, ..] = experiment.arms.as_slice() else {
        return None;
    };
    let is_ramp = experiment.policy() == Policy::Ramp;
    let stages = if is_ramp {
        experiment
            .ramp_steps
            .iter()
            .map(|step| f64::from(step.basis_points) / 1e4)
            .collect()
    } else {
        let is_capped = experiment.arms.iter().skip(1).all(|arm| !arm.established);
        let cap = if is_capped {
            experiment.new_arm_cap_basis_points.unwrap_or(2_000)
        } else {
            10_000
        };

        vec![(1.0 - 1.0 / experiment.arms.len() as f64).min(f64::from(cap) / 1e4)]
    };

    Some(Finished {
        id: format!("experiment-{}", experiment.number),
        flags: [control, treatment].map(|arm| Flag {
            default_variant: Some(arm.variant.clone()),
            ..definition.clone()
        }),
        stages,
        start_ms: millis(experiment.start_time),
        end_ms,
        failed: trip.is_some() || (is_ramp && definition.default_variant() != treatment.variant),
    })
}

/// The stored decisions, in the order they were made.
pub fn decisions(state: &State) -> Vec<Decision> {
    let mut stored: Vec<_> = state.all_stored::<CleanupDecision>().collect();
    stored.sort_by_key(|stored| millis(stored.value.time));
    // Keys carry no environment: a flag that is archived in three of them is one example, not three.
    let decisions = stored
        .into_iter()
        .map(|stored| stored.value)
        .map(|decision| Decision {
            day: day_of(millis(decision.time)),
            action: action_of(decision.action()),
            key: decision.flag,
            features: decision.features,
        });
    decisions.collect()
}

/// Today's flags, or an even sample of them, on which a new stale-flag model is tried out.
pub fn report(replica: &Replica) -> Report {
    let environments = replica.read(State::environments);
    let mut report = Report::default();
    let live = |state: &State, environment: &str| {
        state
            .environment_flags(environment)
            .filter(|flag| !flag.archived)
            .count()
    };

    let total: usize = replica.read(|state| {
        environments
            .iter()
            .map(|environment| live(state, environment))
            .sum()
    });

    for environment in &environments {
        let evidence = LazyCell::new(|| Evidence::load(replica, environment));
        let flags = flags(replica, environment, "").filter(|flag| !flag.archived);
        for flag in flags.step_by(total.div_ceil(REPORTED_FLAGS).max(1)) {
            evidence.add_to(&mut report, &flag);
        }
    }

    report
}

/// How long each flag has lived.
/// Imported flags are left out, because the vendor's export lacks the flags that were removed.
pub fn lifetimes(replica: &Replica) -> Vec<Lifetime> {
    let environments = replica.read(State::environments);
    let lifetimes = environments
        .iter()
        .flat_map(|environment| flags(replica, environment, ""))
        .filter(|flag| flag.origin.is_none())
        .map(|flag| Lifetime {
            flag_type: flag_type(&flag),
            created_day: day_of(millis(flag.create_time)),
            removed_day: flag.archived.then(|| day_of(millis(flag.update_time))),
        });
    lifetimes.collect()
}

pub fn rollouts(state: &State) -> Vec<Rollout> {
    let rollouts = state.all_stored::<FinishedRollout>().filter_map(|stored| {
        let FinishedRollout {
            flag,
            end_time,
            failed,
            revenue_loss,
            change,
        } = stored.value;
        let change = serde_json::from_str(&change).ok()?;
        Some(Rollout {
            key: flag,
            day: day_of(millis(end_time)),
            change,
            failed,
            revenue_loss,
        })
    });
    rollouts.collect()
}

#[cfg(test)]
mod tests {
    use featureops_proto::internal::units::HOUR_MS;

    use super::*;

    #[test]
    fn an_edit_fails_only_if_it_is_rolled_back_within_a_day() {
        let history = [
            (0, "set", Some("a")),
            (1, "set", Some("b")),
            (2, "set", Some("b")),
            (3, "set", Some("a")),
            (4, "set", Some("b")),
            (5, "set", Some("c")),
            (6, "trip", None),
            (7, "resume", None),
            (8, "set", Some("d")),
            (40, "revert", Some("a")),
        ];

        let versions = history.map(|(hour, change, default)| FlagVersionRecord {
            time: Some(timestamp(hour * HOUR_MS)),
            change: change.into(),
            definition: default.map(|name| Flag {
                default_variant: Some(name.into()),
                ..Flag::default()
            }),
            ..FlagVersionRecord::default()
        });

        let found: Vec<_> = edits(&versions, &[])
            .iter()
            .map(|edit| (edit.start_ms / HOUR_MS, edit.end_ms / HOUR_MS, edit.failed))
            .collect();

        assert_eq!(
            found,
            [(1, 3, true), (4, 5, false), (5, 6, true), (8, 32, false)]
        );
    }
}
