//! What a write does to the standing of the things under way: one is gone, or has a new reason not to progress.

use featureops_proto::internal::flag::ramp_of;

use super::flags::live;
use super::picture::Picture;
use super::reach::{Named, Reach};
use super::{Finding, Kind};
use crate::State;
use crate::access::changes::part;
use crate::standing::{Barrier, Progress, Reason, Shortfall, Standing, Subject};
use crate::state::key;
use crate::traffic::Hold;

pub(super) fn compare(
    state: &State,
    reach: &Reach,
    before: &Picture,
    after: &Picture,
) -> Vec<Finding> {
    let named = |standing: &Standing| reach.named(&key(part(&standing.name, 1), standing.flag()));
    let finding = |standing: &Standing, kind: Kind| Finding {
        subject: standing.name.clone(),
        flag: standing.flag().to_owned(),
        kind,
    };

    let ended = before
        .standings
        .iter()
        .filter(|(id, old)| !after.standings.contains_key(*id) && ends_unasked(old, named(old)))
        .filter(|(_, old)| !has_moved(old, before, after))
        .map(|(_, old)| finding(old, Kind::Ended(old.clone())));

    let worse = after.standings.iter().filter_map(|(id, new)| {
        let reason = match before.standings.get(id) {
            Some(old) => new_reason(old, new, named(new)),
            None => first_reason(new),
        }?;
        // A write that ends a hold gives the campaign its first chance to propose a round.
        (*reason != Reason::OutOfVariants)
            .then(|| finding(new, Kind::Worse(new.clone(), reason.clone())))
    });

    let losing_history = after.standings.iter().flat_map(|(id, new)| {
        let old = before.standings.get(id);
        new.reasons
            .iter()
            .filter(move |reason| loses_history_sooner(old, reason))
            .map(move |reason| finding(new, Kind::Worse(new.clone(), reason.clone())))
    });

    let released = after.standings.iter().filter_map(|(id, new)| {
        if !is_released(before.standings.get(id)?, new, after.now_ms) {
            return None;
        }
        let schedule = state
            .schedules
            .get(&key(part(&new.name, 1), part(&new.name, 3)))?;
        let kind = Kind::ScheduleReleased {
            time_ms: new.time_ms,
            spaced_ms: state.spaced_time_ms(schedule),
        };
        Some(finding(new, kind))
    });

    ended
        .chain(worse)
        .chain(losing_history)
        .chain(released)
        .collect()
}

/// Whether a ramp goes on under the id of another rule.
fn has_moved(old: &Standing, before: &Picture, after: &Picture) -> bool {
    if old.subject != Subject::Ramp {
        return false;
    }
    let id = key(part(&old.name, 1), old.flag());
    let [Some(earlier), Some(later)] =
        [before, after].map(|picture| live(&picture.flags.get(&id)?.record))
    else {
        return false;
    };
    let ramp_in = |rule_id: &str| ramp_of(earlier.rules.iter().find(|rule| rule.id == rule_id)?);
    let Some(ramp) = ramp_in(part(&old.name, 5)) else {
        return false;
    };

    later.rules.iter().any(|rule| {
        ramp_in(&rule.id).is_none()
            && ramp_of(rule).is_some_and(|new| new.starts_like(ramp) && !new.is_over(after.now_ms))
    })
}

/// Whether the write has brought about a reason about the history, or has made it worse.
fn loses_history_sooner(old: Option<&Standing>, reason: &Reason) -> bool {
    use Reason::{HistoryExpires, HistoryFull, OutlastsHistory};
    let is_as_bad = |earlier: &Reason| match (earlier, reason) {
        (OutlastsHistory(was), OutlastsHistory(is)) => {
            let lacking_days = |of: &Shortfall| of.needed_days.saturating_sub(of.kept_days);
            was.kept_days <= is.kept_days && lacking_days(was) >= lacking_days(is)
        }
        (OutlastsHistory(was) | HistoryExpires(was), HistoryExpires(is)) => {
            was.kept_days <= is.kept_days
        }
        (HistoryFull { max_bytes: was, .. }, HistoryFull { max_bytes: is, .. }) => was <= is,
        _ => false,
    };

    reason.is_about_history() && !old.is_some_and(|old| old.reasons.iter().any(is_as_bad))
}

/// Whether a schedule that a hold has kept past its time is now free to run.
pub(super) fn is_released(old: &Standing, new: &Standing, now_ms: i64) -> bool {
    let holds = |reason: &Reason| {
        reason.hold().is_some() || matches!(reason, Reason::MissedInFreeze { .. })
    };
    let stops_it = |reason: &Reason| reason.progress() > Progress::Progresses;

    new.subject == Subject::Schedule
        && new.time_ms <= now_ms
        && old.reasons.iter().any(holds)
        && !new.reasons.iter().any(stops_it)
}

/// The end of a rollout and of a guardrail's reduction have findings of their own.
fn ends_unasked(old: &Standing, named: Named) -> bool {
    match old.subject {
        Subject::Experiment => !(named.experiment || named.campaign || named.decision),
        Subject::Campaign => !named.campaign,
        Subject::Ramp => !(named.decision || named.kill_switch),
        Subject::Schedule => !named.schedules,
        Subject::Rollout
        | Subject::Reduction
        | Subject::KillSwitch
        | Subject::Request
        | Subject::Freeze => false,
    }
}

/// Why something that the write has begun will not progress. Waiting for an approval is how many things begin.
fn first_reason(new: &Standing) -> Option<&Reason> {
    let is_held = |reason: &Reason| match new.subject {
        Subject::Schedule | Subject::Ramp => reason.hold().is_some(),
        // A person's start sets aside what the flag's guardrails have seen.
        Subject::Rollout | Subject::Experiment | Subject::Campaign => {
            matches!(
                reason.hold(),
                Some(Hold::Freeze | Hold::Restore | Hold::Prerequisite | Hold::Dependent)
            )
        }
        Subject::KillSwitch | Subject::Reduction | Subject::Freeze | Subject::Request => false,
    };

    if new.subject == Subject::Request {
        return None;
    }
    new.reasons.iter().find(|reason| {
        (reason.progress() == Progress::CannotFinish && !reason.is_about_history())
            || is_held(reason)
    })
}

/// The worst reason that the write has added.
fn new_reason<'a>(old: &Standing, new: &'a Standing, named: Named) -> Option<&'a Reason> {
    if new.subject == Subject::Freeze {
        return None;
    }

    // A rollback hides milder reasons, which show again once the write has ended it.
    let has_improved = old.reasons.iter().any(|reason| !has(new, reason));
    let is_worse = |reason: &Reason| {
        let is_unhidden = has_improved
            && reason.progress() <= old.progress()
            && !matches!(reason, Reason::Interrupted { .. })
            && !matches!(
                reason.hold(),
                Some(Hold::KillSwitch | Hold::Rollback | Hold::LeftPause)
            );
        let is_new = !has(old, reason) && reason.progress() > Progress::Progresses && !is_unhidden;
        is_new || lasts_longer(old, reason)
    };

    new.reasons
        .iter()
        .find(|reason| is_worse(reason) && is_news(new.subject, reason, named))
}

fn has(standing: &Standing, reason: &Reason) -> bool {
    let mut codes = standing.reasons.iter().map(Reason::code);
    codes.any(|code| code == reason.code())
}

/// The end of the freeze that a reason waits for.
fn thaw_ms(reason: &Reason) -> Option<i64> {
    let freeze = reason
        .active_hold()
        .filter(|active| active.hold == Hold::Freeze)?;
    freeze.until_ms()
}

fn lasts_longer(old: &Standing, reason: &Reason) -> bool {
    let earlier_ms = old.reasons.iter().find_map(thaw_ms);
    earlier_ms
        .zip(thaw_ms(reason))
        .is_some_and(|(earlier_ms, later_ms)| later_ms > earlier_ms)
}

/// Whether a reason says more than the command's name, and than the findings about experiments and their history.
fn is_news(subject: Subject, reason: &Reason, named: Named) -> bool {
    match (subject, reason) {
        _ if reason.is_about_history() => false,
        (Subject::Experiment, Reason::VariantsEdited | Reason::NoUsers(Barrier::Off)) => false,
        (Subject::Campaign, Reason::NeedsApproval) => !named.campaign && !named.decision,
        (Subject::Campaign, Reason::Paused) => !named.campaign,
        (_, Reason::Paused) => !(named.rollout || named.experiment || named.campaign),
        (_, Reason::Held { by, .. } | Reason::Overdue { by, .. })
            if by.hold == Hold::KillSwitch || by.hold.is_by_guardrail() =>
        {
            !named.decision
        }
        _ => true,
    }
}
