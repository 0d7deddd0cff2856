//! Timed changes: which ones are under way, and the warning that they will run late.

use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::{AskStep, ClockStatus, Schedule};

use crate::format::key_of;
use crate::span::moment_text;

/// How to follow [`clock_warning`] on the command line.
pub const CLOCK_HINT: &str =
    "'featureops clock status' shows both times, and how to confirm the date.";

/// Whether an operation schedules a change or gives one an end.
#[must_use]
pub fn is_timed(step: &AskStep) -> bool {
    match &step.request {
        Some(Operation::CreateSchedule(_)) => true,
        Some(Operation::EditFlag(edit)) => edit.end_time.is_some(),
        _ => false,
    }
}

/// The warning while cluster time waits for a confirmation, because nothing then happens at its stated time.
#[must_use]
pub fn clock_warning(clock: &ClockStatus) -> Option<String> {
    clock.needs_confirmation.then(|| {
        format!(
            "Cluster time is {}, more than 7 days behind the node's clock, so schedules and their ends run that much later. \
             An admin must confirm the date, or correct the clock.",
            moment_text(clock.cluster_time.as_ref())
        )
    })
}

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
