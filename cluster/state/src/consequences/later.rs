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

use super::audience::{Audience, prerequisites};
use super::flags::live;
use super::picture::{FlagPicture, Picture};
use super::reach::Named;
use super::standings::is_released;
use super::{Finding, Kind, experiments, flags};
use crate::State;
use crate::access::changes::part;
use crate::flags::schedules::{intent_of, time_ms};
use crate::guards::{rollouts, shares};
use crate::standing::{Reason, Standing, Subject, turns_off};
use crate::state::key;
use crate::traffic::Hold;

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

/// The first schedule of each flag that will disturb a release which the write has started, or has given a prerequisite.
pub(super) fn ahead(
    state: &State,
    before: &Picture,
    old: Option<&FlagPicture>,
    now: &FlagPicture,
) -> Vec<Finding> {
    if state.schedules.pending() == 0 {
        return Vec::new();
    }
    let flag = &now.record;
    let goes_on = old.is_some_and(|old| flags::goes_on(old, now));
    let requires_more = old.is_some_and(|old| {
        prerequisites(flag).any(|wanted| prerequisites(&old.record).all(|known| known != wanted))
    });

    let mut findings = Vec::new();
    for release in state.flag_standings(&flag.environment, &flag.flag) {
        let is_new = match release.subject {
            Subject::Rollout | Subject::Experiment => !goes_on,
            Subject::Ramp | Subject::Campaign => {
                let id = (release.subject, release.name.clone());
                !before.standings.contains_key(&id)
            }
            _ => continue,
        };
        if !is_new && !requires_more {
            continue;
        }

        let kinds = with_required(state, flag)
            .into_iter()
            .filter(|record| is_new || record.flag != flag.flag)
            .filter_map(|record| first_ahead(state, now, &release, record));
        findings.extend(kinds.map(|kind| Finding {
            subject: release.name.clone(),
            flag: flag.flag.clone(),
            kind,
        }));
    }
    findings
}

/// The required flags that will newly leave no users to a rollout or a ramp, or take some from a campaign that starts.
pub(super) fn fading(
    state: &State,
    before: &Picture,
    old: Option<&FlagPicture>,
    now: &FlagPicture,
) -> Vec<Finding> {
    let flag = &now.record;
    if prerequisites(flag).next().is_none() {
        return Vec::new();
    }

    let mut findings = Vec::new();
    for release in state.flag_standings(&flag.environment, &flag.flag) {
        let id = (release.subject, release.name.clone());
        let is_new = !before.standings.contains_key(&id);
        let causes = match (release.subject, old) {
            (Subject::Campaign, _) if is_new => {
                Audience::of(state, flag, None).ramping_out(i64::MAX)
            }
            (Subject::Rollout | Subject::Ramp, Some(old)) if !is_new => {
                &now.phased_out - &old.phased_out
            }
            (Subject::Rollout | Subject::Ramp, _) => now.phased_out.clone(),
            _ => continue,
        };

        findings.extend(causes.into_iter().map(|cause| Finding {
            subject: release.name.clone(),
            flag: flag.flag.clone(),
            kind: cause.into_kind(),
        }));
    }
    findings
}

/// Until when a release can be expected to run. A campaign has no end, and [`stopped`] knows that of a ramp.
fn end_ms(state: &State, now: &FlagPicture, subject: Subject) -> i64 {
    match (subject, rollouts::active(&now.record), &now.experiment) {
        (Subject::Rollout, Some(rollout), _) => state.rollout_end_ms(&now.record, rollout),
        (Subject::Experiment, _, Some(experiment)) => state.enrollment_end_ms(&experiment.record),
        _ => i64::MAX,
    }
}

fn first_ahead(
    state: &State,
    now: &FlagPicture,
    release: &Standing,
    record: &FlagRecord,
) -> Option<Kind> {
    let is_own = record.flag == now.record.flag;
    let last_ms = end_ms(state, now, release.subject);
    let queue = state
        .schedules
        .queue_of(&key(&record.environment, &record.flag));

    // A switch of the release's own flag fails or cuts the release short.
    // Other findings say so, unless it turns off a ramp or a campaign.
    let is_told = |schedule: &ScheduleRecord| {
        let has_ending = matches!(release.subject, Subject::Rollout | Subject::Experiment);
        is_own && intent_of(schedule).is_some() && (has_ending || !turns_off(schedule))
    };
    let due = queue.iter().filter(|schedule| {
        time_ms(schedule) <= last_ms && !is_told(schedule) && !state.lacks_rights(schedule)
    });

    let mut then = Arc::new(record.clone());
    for schedule in due {
        then = Arc::new(applied(state, &then, schedule)?);
        let (changes_value, takes_users) = match release.subject {
            Subject::Campaign => harm_to_campaign(state, &now.record, &then),
            _ => harm_to_release(state, now, release, &then, time_ms(schedule)),
        };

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

/// Whether the record `then` changes a variant's value, and whether it takes users from the release.
fn harm_to_release(
    state: &State,
    now: &FlagPicture,
    release: &Standing,
    then: &Arc<FlagRecord>,
    at_ms: i64,
) -> (bool, bool) {
    let mut changes_value = false;
    let mut takes_users = false;
    for finding in effects(state, now, then, at_ms) {
        match finding.kind {
            _ if finding.subject != release.name => {}
            Kind::ExperimentValueChanged { .. } | Kind::RolloutValueChanged { .. } => {
                changes_value = true;
            }
            Kind::EnrolledUsersMoved { .. } | Kind::Worse(..) => takes_users = true,
            // Rules that were scheduled before a ramp are merged with it, so only an archive is sure to end it.
            Kind::Ended(_) => takes_users |= then.archived,
            _ => {}
        }
    }
    (changes_value, takes_users)
}

/// Whether a later change alters a value of a campaign on the flag `now`, and whether it takes its users.
/// The campaign's rounds have yet to start.
fn harm_to_campaign(state: &State, now: &FlagRecord, then: &FlagRecord) -> (bool, bool) {
    let is_open = state.barrier_with(now, None, None).is_none();
    if then.flag != now.flag {
        let barrier = state.barrier_with(now, None, Some(then));
        return (false, is_open && barrier.is_some());
    }

    let mut variants = live(now).into_iter().flat_map(|flag| flag.variants.keys());
    (
        variants.any(|variant| flags::has_new_value(now, then, variant)),
        is_open && state.barrier_with(then, None, None).is_some(),
    )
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

    match now.guardrails {
        Some(_) => with_required(state, &now.record),
        None => vec![now.record.as_ref()],
    }
}

/// A flag, and those that it requires at any depth.
fn with_required<'a>(state: &'a State, flag: &'a FlagRecord) -> Vec<&'a FlagRecord> {
    let mut found: BTreeMap<&str, &FlagRecord> = BTreeMap::new();
    let mut waiting: Vec<&FlagRecord> = vec![flag];
    while let Some(record) = waiting.pop() {
        if found.insert(&record.flag, record).is_some() {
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
        let mut consequences = flags::compare(state, Some(now), &picture, Named::default());
        consequences.extend(experiments::compare(now, &picture, Named::default()));
        consequences
    } else {
        experiments::moved_by(state, now, then)
    };
    findings.extend(experiments::reopened_by(state, now, then));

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
            // A decrease needs no users to finish.
            if !state.is_rising_ramp(now, ramp) {
                return None;
            }
            Some(successor)
        }
        Subject::Experiment if live(record).is_some_and(|flag| !flag.disabled) => None,
        _ => return None,
    };

    let mut reasons = standing.reasons.iter();
    if reasons.any(|reason| {
        matches!(reason, Reason::NoUsers(_)) || reason.hold() == Some(Hold::KillSwitch)
    }) {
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
