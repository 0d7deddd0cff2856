//! What a schedule is meant to achieve: how that is stored, taken back and named.

use featureops_proto::internal::flag::copy;
use featureops_proto::internal::targeting::{edits, is_active, with_winners_as_rules};
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::{EditFlagRequest, Flag, Schedule, ScheduleIntent};
use featureops_text::words;

use super::edit;
use super::end::{Applied, audience};
use super::share::ALL;

const TARGETING_FIELDS: [&str; 6] = [
    "rules",
    "targeting",
    "default_variant",
    "disabled",
    "disabled_serves_safe",
    "forced",
];

fn with_targeting(mut flag: Flag, from: &Flag) -> Flag {
    for path in TARGETING_FIELDS {
        copy(&mut flag, from, path);
    }
    flag
}

/// Whether an edit is about who gets the flag.
pub(super) const fn is_of_audience(edit: &Edit) -> bool {
    !matches!(
        edit,
        Edit::Create(_) | Edit::Exception(_) | Edit::PutVariant(_)
    )
}

/// The start of some edits of a flag. `None` unless they are all about who gets it.
#[must_use]
pub fn start(change: &str, flag: &Flag, edits: Vec<Edit>) -> Option<ScheduleIntent> {
    edits.iter().all(is_of_audience).then(|| ScheduleIntent {
        change: change.to_owned(),
        edits: edits
            .into_iter()
            .map(|edit| EditFlagRequest {
                edit: Some(edit),
                ..Default::default()
            })
            .collect(),
        before: Some(with_targeting(Flag::default(), flag)),
        flag_version: flag.flag_version,
        ..ScheduleIntent::default()
    })
}

/// The end of a start that is applied to this flag.
#[must_use]
pub fn end(start: &ScheduleIntent, flag: &Flag) -> ScheduleIntent {
    let mut end = ScheduleIntent {
        is_end: true,
        flag_version: flag.flag_version + 1,
        ..start.clone()
    };
    return_to(&mut end, flag);
    end
}

pub(super) fn return_to(end: &mut ScheduleIntent, flag: &Flag) {
    // An edit for everyone rewrites what a ship has left, and the flag then no longer tells which rule that was.
    let is_for_everyone =
        |edit: &Edit| matches!(edit, Edit::TurnOn(share) if share.conditions.is_empty());
    let mut earlier = flag.clone();
    if edits(end).any(is_for_everyone) {
        earlier = with_winners_as_rules(earlier);
    }
    end.before = Some(with_targeting(Flag::default(), &earlier));
    end.gives_back = applied(end, flag)
        .iter()
        .flatten()
        .any(Applied::has_lowered);
}

/// The stored targeting, with the flag's present variants and prerequisites.
pub(super) fn before(intent: &ScheduleIntent, now: &Flag) -> Result<Flag, String> {
    let stored = intent
        .before
        .as_ref()
        .ok_or("the schedules had no room for the flag's earlier rules; edit the flag yourself")?;
    Ok(with_targeting(
        Flag {
            allocation: None,
            ..now.clone()
        },
        stored,
    ))
}

fn applied<'a>(end: &'a ScheduleIntent, now: &Flag) -> Result<Vec<Applied<'a>>, String> {
    let mut flag = before(end, now)?;
    let apply = |edit| {
        let mut explicit = Edit::clone(edit);
        if let Edit::TurnOn(share) = &mut explicit
            && share.split.is_empty()
        {
            share.basis_points.get_or_insert(ALL);
        }

        let after = match edit::apply(&now.name, Some(&flag), &explicit) {
            Ok(after) => after,
            // The exclusion has ended by itself since.
            Err(_) if matches!(edit, Edit::LiftExclusion(_)) => flag.clone(),
            Err(status) => return Err(status.message().to_owned()),
        };

        Ok(Applied {
            edit,
            before: std::mem::replace(&mut flag, after.clone()),
            after,
        })
    };

    edits(end).map(apply).collect()
}

/// The flag after an end. `later` are the edits of the timed changes that began after its start, and have not ended.
pub(super) fn take_back(end: &ScheduleIntent, now: &Flag, later: &[&Edit]) -> Result<Flag, String> {
    applied(end, now)?
        .iter()
        .try_rfold(now.clone(), |flag, edit| {
            edit.take_back(&flag, later, &end.absorbed_rules)
        })
}

/// As `turn on sale for 20% of users where country is "DE"`.
#[must_use]
pub fn title(intent: &ScheduleIntent, key: &str) -> String {
    let describe = |edit: &Edit| {
        let users = match audience(edit) {
            [] => "all users".to_owned(),
            conditions => format!("users where {:.200}", words::conditions(conditions)),
        };

        match edit {
            Edit::TurnOn(_) if intent.is_end && intent.gives_back => {
                format!("restore the earlier share of {key} for {users}")
            }
            Edit::TurnOn(_) | Edit::LiftExclusion(_) | Edit::Restore(_) if intent.is_end => {
                format!("end the release of {key} to {users}")
            }
            Edit::TurnOn(share) => {
                let part = share.basis_points.filter(|share| *share < ALL);
                let part = part
                    .map(|share| format!("{} of ", words::basis_points(share)))
                    .unwrap_or_default();
                if !share.split.is_empty() {
                    format!("split {key} between its variants for {users}")
                } else if matches!(share.variant.as_str(), "" | "on") {
                    format!("turn on {key} for {part}{users}")
                } else {
                    format!("serve {} of {key} to {part}{users}", share.variant)
                }
            }
            Edit::TurnOff(_) if !intent.is_end && audience(edit).is_empty() => {
                format!("turn off {key}")
            }
            Edit::TurnOff(_) if !intent.is_end => format!("turn off {key} for {users}"),
            _ if audience(edit).is_empty() => format!("turn {key} back on"),
            _ => format!("stop excluding {users} from {key}"),
        }
    };

    edits(intent)
        .map(describe)
        .collect::<Vec<_>>()
        .join(", then ")
}

/// A promotion copies what a flag serves now, and none of its schedules. Says so for one that ends what is copied.
#[must_use]
pub fn uncopied_end(schedule: &Schedule, from: &str) -> Option<String> {
    let ends = schedule
        .intent
        .as_deref()
        .map_or(schedule.name.ends_with("-end"), is_active);
    ends.then(|| format!(
        "{} has a timed change in {from}, which ends there on {}. The copy does not end; to end it, make the change here with an end time instead.",
        schedule.flag, words::time(schedule.time.as_ref())
    ))
}
