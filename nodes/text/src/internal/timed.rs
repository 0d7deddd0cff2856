//! Finds the timed changes that are under way among a flag's pending schedules.

use featureops_proto::v1::Schedule;

use crate::format::key_of;

/// The log position of the change request that made a schedule, whose id is then `change-POSITION-STEP`.
fn change_of(schedule: &Schedule) -> Option<u64> {
    let rest = key_of(&schedule.name).strip_prefix("change-")?;
    rest.split_once('-')?.0.parse().ok()
}

/// The ends whose start no longer waits.
#[must_use]
pub fn running_ends(pending: Vec<Schedule>) -> Vec<Schedule> {
    let (mut ends, starts): (Vec<_>, Vec<_>) = pending
        .into_iter()
        .filter(|schedule| change_of(schedule).is_some())
        .partition(|schedule| schedule.name.ends_with("-end"));
    ends.retain(|end| {
        starts
            .iter()
            .all(|start| change_of(start) != change_of(end))
    });
    ends
}
