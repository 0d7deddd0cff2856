//! What a schedule that a write has created or released will disturb, judged as if its time had come.

use std::sync::Arc;

use featureops_proto::internal::flag::copy;
use featureops_proto::log::{FlagRecord, ScheduleRecord};
use featureops_proto::v1::rollout::State as Phase;
use featureops_proto::v1::schedule::Action;
use featureops_proto::{Collection, Name, timestamp};

use super::picture::{FlagPicture, Picture};
use super::reach::Named;
use super::standings::is_released;
use super::{Finding, Kind, experiments, flags};
use crate::State;
use crate::access::changes::part;
use crate::flags::schedules::intent_of;
use crate::guards::rollouts;
use crate::standing::{Reason, Subject};
use crate::state::Key;
use featureops_proto::v1::{Campaign, campaign};

/// `now` is the flag as the write has left it. The end of a timed change only takes that change back.
pub(super) fn compare(
    state: &State,
    before: &Picture,
    after: &Picture,
    id: &Key,
    now: &FlagPicture,
) -> Vec<Finding> {
    let is_set_off = |schedule: &ScheduleRecord| {
        let name = Name::format(&id.0, Collection::Schedules, &schedule.schedule);
        let standing_id = (Subject::Schedule, name);
        match before.standings.get(&standing_id) {
            None => intent_of(schedule).is_none_or(|intent| !intent.is_end),
            Some(old) => after
                .standings
                .get(&standing_id)
                .is_some_and(|new| is_released(old, new, after.now_ms)),
        }
    };

    let mut findings = Vec::new();
    for schedule in state.schedules.queue_of(id) {
        if is_set_off(&schedule)
            && let Some(record) = applied(state, &now.record, &schedule)
        {
            findings.extend(interrupted_campaign(state, after, &now.record, &record));
            let then = state.flag_picture(id, &Arc::new(record));
            findings.extend(flags::compare(state, Some(now), &then, Named::default()));
            findings.extend(experiments::compare(now, &then, Named::default()));
        }
    }
    findings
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
