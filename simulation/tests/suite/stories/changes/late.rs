//! The steps of a flag that a kill switch or a prerequisite has held.
//!
//! The node may hold a step in doubt, and spaces late ones. So it says when each step ran, and the reference says what the
//! step did and whether it was allowed.

use featureops_proto::unix_ms;
use featureops_proto::v1::Schedule;
use featureops_proto::v1::schedule::State;

use super::reference::Flag;

fn time_of(schedule: &Schedule) -> i64 {
    schedule.time.unwrap().seconds
}

/// Takes the steps of `flag` that have finished among the node's `schedules`, in the node's order.
pub fn follow(
    flag: &mut Flag,
    schedules: &[Schedule],
    is_held: bool,
    now: i64,
) -> Result<(), String> {
    let mut finished: Vec<&Schedule> = schedules
        .iter()
        .filter(|schedule| matches!(schedule.state(), State::Done | State::Failed))
        .collect();
    finished.sort_by_key(|schedule| {
        (
            schedule.finish_time.as_ref().map(unix_ms),
            time_of(schedule),
        )
    });

    for schedule in &finished {
        let due = time_of(schedule);
        if flag.steps().all(|step| step != due) {
            continue;
        }

        let start = flag.starting(due);
        let has_missed_end = start
            .and_then(|change| change.end)
            .is_some_and(|end| end <= now);
        let is_overtaken = start.is_some()
            && finished
                .iter()
                .any(|other| other.state() == State::Done && time_of(other) > due);
        if schedule.state() == State::Failed && (has_missed_end || is_overtaken) {
            flag.miss(due);
            continue;
        }

        let before = flag.table.clone();
        flag.run(due);
        if is_held && flag.table.rises_from(&before) {
            return Err(format!(
                "the step at {due} has raised a share during a hold"
            ));
        }
    }

    let waiting_decrease = flag
        .waiting
        .iter()
        .find(|change| change.wish.percent == 0 && change.start.is_some_and(|start| start <= now));
    waiting_decrease.map_or(Ok(()), |change| {
        Err(format!("{} only turns users off, but it waits", change.id))
    })
}
