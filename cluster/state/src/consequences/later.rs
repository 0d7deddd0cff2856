//! What a schedule that a write has created or released will disturb, judged as if its time had come.
//!
//! A schedule reaches its own flag, and the flags that require it. A release that starts is compared with the schedules ahead.

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_proto::internal::flag::copy;
use featureops_proto::log::{FlagRecord, ScheduleRecord};
use featureops_proto::v1::rollout::State as Phase;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::schedule::Action;
use featureops_proto::v1::{Campaign, Rule, campaign};
use featureops_proto::{Collection, Name, timestamp};

use super::audience::prerequisites;
use super::flags::live;
use super::picture::{FlagPicture, Picture};
use super::reach::Named;
use super::standings::is_released;
use super::{Finding, Kind, experiments, flags};
use crate::State;
use crate::access::changes::part;
use crate::flags::schedules::{intent_of, time_ms};
use crate::guards::{rollouts, shares};
use crate::standing::{Reason, Standing, Subject};
use crate::state::key;

/// `now` is the flag as the write has left it.
pub(super) fn compare(
    state: &State,
    before: &Picture,
    after: &Picture,
    now: &FlagPicture,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for record in scheduled_flags(state, now) {
        for schedule in state
            .schedules
            .queue_of(&key(&record.environment, &record.flag))
        {
            if is_set_off(before, after, &schedule)
                && let Some(then) = applied(state, record, &schedule)
            {
                if then.flag == now.record.flag {
                    findings.extend(interrupted_campaign(state, after, record, &then));
                }
                findings.extend(effects(state, now, &Arc::new(then), time_ms(&schedule)));
            }
        }
    }
    findings
}

/// The first schedule of each flag that will disturb the rollout or experiment which the write has started.
pub(super) fn ahead(state: &State, old: Option<&FlagPicture>, now: &FlagPicture) -> Vec<Finding> {
    if old.is_some_and(|old| flags::goes_on(old, now)) {
        return Vec::new();
    }
    let flag = &now.record;
    let (subject, end_ms) = match (rollouts::active(flag), &now.experiment) {
        (Some(rollout), _) => (
            rollouts::name(&flag.environment, &flag.flag),
            state.rollout_end_ms(flag, rollout),
        ),
        (None, Some(experiment)) => (
            Name::format(
                &flag.environment,
                Collection::Experiments,
                &experiment.record.experiment,
            ),
            state.enrollment_end_ms(&experiment.record),
        ),
        (None, None) => return Vec::new(),
    };

    scheduled_flags(state, now)
        .into_iter()
        .filter_map(|record| first_ahead(state, now, record, end_ms))
        .map(|kind| Finding {
            subject: subject.clone(),
            flag: flag.flag.clone(),
            kind,
        })
        .collect()
}

fn first_ahead(state: &State, now: &FlagPicture, record: &FlagRecord, end_ms: i64) -> Option<Kind> {
    let is_own = record.flag == now.record.flag;
    let queue = state
        .schedules
        .queue_of(&key(&record.environment, &record.flag));

    // A switch of the release's own flag fails or cuts the release short, which other findings say.
    let due = queue.iter().filter(|schedule| {
        time_ms(schedule) <= end_ms
            && !(is_own && intent_of(schedule).is_some())
            && !state.lacks_rights(schedule)
    });

    let mut then = Arc::new(record.clone());
    for schedule in due {
        then = Arc::new(applied(state, &then, schedule)?);
        let found = effects(state, now, &then, time_ms(schedule));
        let changes_value = found.iter().any(|finding| {
            matches!(
                finding.kind,
                Kind::ExperimentValueChanged { .. } | Kind::RolloutValueChanged { .. }
            )
        });
        let takes_users = found.iter().any(|finding| {
            matches!(
                finding.kind,
                Kind::EnrolledUsersMoved { .. } | Kind::Worse(..)
            )
        });

        if changes_value || takes_users {
            return Some(Kind::ScheduleAhead {
                schedule: schedule.schedule.clone(),
                flag: record.flag.clone(),
                time_ms: time_ms(schedule),
                changes_value,
            });
        }
    }
    None
}

/// The end of a timed change only takes that change back.
fn is_set_off(before: &Picture, after: &Picture, schedule: &ScheduleRecord) -> bool {
    let name = Name::format(
        &schedule.environment,
        Collection::Schedules,
        &schedule.schedule,
    );
    let id = (Subject::Schedule, name);
    let Some(new) = after.standings.get(&id) else {
        return false;
    };

    match before.standings.get(&id) {
        None => intent_of(schedule).is_none_or(|intent| !intent.is_end),
        Some(old) => is_released(old, new, after.now_ms),
    }
}

/// The flags whose schedules matter to this one: itself, and during a release those that it requires at any depth.
fn scheduled_flags<'a>(state: &'a State, now: &'a FlagPicture) -> Vec<&'a FlagRecord> {
    if state.schedules.pending() == 0 {
        return Vec::new();
    }

    let mut found: BTreeMap<&str, &FlagRecord> = BTreeMap::new();
    let mut waiting: Vec<&FlagRecord> = vec![now.record.as_ref()];
    while let Some(record) = waiting.pop() {
        if found.insert(&record.flag, record).is_some() || now.guardrails.is_none() {
            continue;
        }
        for wanted in prerequisites(record) {
            if let Some(required) = state.flags.get(&key(&record.environment, &wanted.flag)) {
                waiting.push(required.as_ref());
            }
        }
    }
    found.into_values().collect()
}

/// What it does to the flag `now` if at a time it, or a flag that it requires, gets the record `then`.
fn effects(state: &State, now: &FlagPicture, then: &Arc<FlagRecord>, at_ms: i64) -> Vec<Finding> {
    let mut findings = if then.flag == now.record.flag {
        let picture = state.flag_picture(&key(&then.environment, &then.flag), then);
        let mut own = flags::compare(state, Some(now), &picture, Named::default());
        own.extend(experiments::compare(now, &picture, Named::default()));
        own
    } else {
        experiments::moved_by(state, now, then)
    };

    for standing in state.release_standings(&now.record) {
        if let Some(kind) = stopped(state, &now.record, then, &standing, at_ms) {
            findings.push(Finding {
                subject: standing.name,
                flag: now.record.flag.clone(),
                kind,
            });
        }
    }
    findings
}

/// Whether a release of the flag `now` reaches nobody with the record `then`, or is a ramp that ends by it.
fn stopped(
    state: &State,
    now: &FlagRecord,
    then: &FlagRecord,
    standing: &Standing,
    at_ms: i64,
) -> Option<Kind> {
    let (record, required) = if then.flag == now.flag {
        (then, None)
    } else {
        (now, Some(then))
    };
    let rules = live(record).map_or(&[][..], |flag| flag.rules.as_slice());

    // The end of a rollout, and a switch-off under an experiment, have findings of their own.
    let target = match standing.subject {
        Subject::Rollout => {
            let rollout = rollouts::active(record)?;
            rules.iter().find(|rule| rule.id == rollout.rule)
        }
        Subject::Ramp => {
            let mut present = live(now)?.rules.iter();
            let ramp = present.find(|rule| {
                rule.id == part(&standing.name, 5) && shares::is_growing(rule, at_ms)
            })?;
            let continues = |rule: &&Rule| {
                rule.conditions == ramp.conditions && matches!(rule.serve, Some(Serve::Ramp(_)))
            };
            let Some(successor) = rules.iter().find(continues) else {
                return Some(Kind::Ended(standing.clone()));
            };
            Some(successor)
        }
        Subject::Experiment if live(record).is_some_and(|flag| !flag.disabled) => None,
        _ => return None,
    };

    let mut reasons = standing.reasons.iter();
    if reasons.any(|reason| matches!(reason, Reason::NoUsers(_) | Reason::Tripped)) {
        return None;
    }
    let barrier = state.barrier_with(record, target, required)?;
    Some(Kind::Worse(standing.clone(), Reason::NoUsers(barrier)))
}

/// The flag's campaign, if it goes on with the record `now` and must pause with the record `then`.
fn interrupted_campaign(
    state: &State,
    after: &Picture,
    now: &FlagRecord,
    then: &FlagRecord,
) -> Option<Finding> {
    let standing = after.standings.values().find(|standing| {
        standing.subject == Subject::Campaign
            && standing.flag() == now.flag
            && part(&standing.name, 1) == now.environment
    })?;
    let campaign = state
        .stored::<Campaign>(&now.environment, part(&standing.name, 3))?
        .value;
    if campaign.state() == campaign::State::Paused
        || state.interruption_by(Some(now), &campaign).is_some()
    {
        return None;
    }

    let cause = state.interruption_by(Some(then), &campaign)?;
    Some(Finding {
        subject: standing.name.clone(),
        flag: now.flag.clone(),
        kind: Kind::Worse(standing.clone(), Reason::Interrupted { cause }),
    })
}

/// A copy of the flag's record with the schedule's fields.
fn applied(state: &State, record: &FlagRecord, schedule: &ScheduleRecord) -> Option<FlagRecord> {
    let mut record = record.clone();
    let definition = record.definition.as_mut()?;
    match schedule.definition.as_ref()?.action.as_ref()? {
        Action::Change(change) => {
            let written = change.flag.as_ref()?;
            let mask = change.update_mask.as_ref();
            let paths = mask.map_or(&[][..], |mask| mask.paths.as_slice());
            if paths.iter().all(|path| path == "*") {
                definition.clone_from(written);
            }
            for path in paths {
                copy(definition, written, path);
            }
        }
        Action::Archive(_) => record.archived = true,
    }

    let is_served = !record.archived && !definition.disabled;
    if let Some(rollout) = record
        .rollout
        .as_mut()
        .filter(|rollout| rollout.end_time.is_none())
        && !(is_served && rollouts::served_share(definition, rollout) == Some(rollout.basis_points))
    {
        rollout.set_state(Phase::Cancelled);
        rollout.end_time = Some(timestamp(state.log_time_ms()));
    }
    Some(record)
}
