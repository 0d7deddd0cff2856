//! K1 to K4: change requests, judged by their reviews' answers, their final states and their flags' versions.

use featureops_proto::v1::change_request::State;

use super::Finding;
use crate::workload::approvals::{Change, Outcome, Verdict};
use crate::workload::features::Observed;

/// Log time within which a due change must apply when there are no faults.
const SLACK_MS: i64 = 3_000;
/// A change that applies later than this delays the next one of its flags by as much.
const ON_TIME_MS: i64 = 5_000;

/// K1: a change writes each of its flags once and all at one time, or none, as its state says.
pub fn whole(observed: &Observed) -> Finding {
    let mut finding = Finding::default();
    for change in &observed.approvals.changes {
        let writes = &change.writes;
        let is_whole = writes.len() == change.flags.len()
            && change
                .flags
                .iter()
                .all(|flag| writes.iter().any(|write| write.flag == *flag))
            && writes
                .iter()
                .zip(writes.iter().skip(1))
                .all(|(one, next)| one.time_ms == next.time_ms);

        let holds = match change.state {
            Some(State::Applied) => is_whole,
            // It may have applied between the two final reads.
            Some(State::Scheduled) => is_whole || writes.is_empty(),
            _ => writes.is_empty(),
        };

        finding.case(holds, || {
            format!("a change's writes do not match its state: {change:?}")
        });
    }

    finding
}

/// Whether another change wrote one of a timed change's flags while it waited. Both set the same value, so the timed one must fail.
fn has_conflict(observed: &Observed, timed: &crate::workload::approvals::Change) -> bool {
    let Some(due_ms) = timed.due_ms else {
        return false;
    };
    let earliest_submission_ms = due_ms - crate::workload::approvals::MAX_DELAY_MS as i64;
    let others = observed.approvals.changes.iter();
    others
        .filter(|other| other.id != timed.id)
        .flat_map(|other| &other.writes)
        .any(|write| timed.flags.contains(&write.flag) && write.time_ms >= earliest_submission_ms)
}

/// K2: the final state is the one that the acknowledged calls lead to, and at most one approval or rejection succeeded.
pub fn durable(observed: &Observed) -> Finding {
    let mut finding = Finding::default();
    for change in observed
        .approvals
        .changes
        .iter()
        .filter(|change| change.etag.is_some())
    {
        let may_have = |verdict| {
            change
                .reviews
                .iter()
                .any(|review| review.verdict == verdict && review.outcome != Outcome::Rejected)
        };

        let [approved, rejected, cancelled] = [Verdict::Approve, Verdict::Reject, Verdict::Cancel]
            .map(|verdict| change.is_acknowledged(verdict));
        let is_timed = change.due_ms.is_some();
        let holds = match change.state {
            Some(State::Pending) => !(approved || rejected || cancelled),
            Some(State::Applied) => !(rejected || cancelled),
            Some(State::Scheduled) => {
                is_timed && may_have(Verdict::Approve) && !(rejected || cancelled)
            }
            Some(State::Rejected) => may_have(Verdict::Reject) && !(approved || cancelled),
            Some(State::Cancelled) => {
                may_have(Verdict::Cancel) && !rejected && (is_timed || !approved)
            }
            Some(State::Failed) => {
                may_have(Verdict::Approve) && !rejected && has_conflict(observed, change)
            }
            Some(State::Unspecified) | None => false,
        };

        finding.case(holds, || {
            format!("a change's state contradicts what was acknowledged: {change:?}")
        });
        let verdicts = change.reviews.iter().filter(|review| {
            review.outcome == Outcome::Acknowledged && review.verdict != Verdict::Cancel
        });
        finding.case(verdicts.count() <= 1, || {
            format!("two reviews of one change succeeded: {change:?}")
        });
    }

    finding
}

/// K3: only a change that another person approved, and nobody withdrew, writes a flag.
pub fn approved(observed: &Observed) -> Finding {
    let mut finding = Finding::default();
    let approvals = &observed.approvals;
    for change in &approvals.changes {
        for review in change
            .reviews
            .iter()
            .filter(|review| !review.is_allowed(change))
        {
            finding.case(review.outcome != Outcome::Acknowledged, || {
                format!("{} approved {}", review.principal, change.id)
            });
        }

        if !change.writes.is_empty() {
            let mut reviews = change
                .reviews
                .iter()
                .filter(|review| review.is_allowed(change) && review.outcome != Outcome::Rejected);

            let is_withdrawn =
                change.is_acknowledged(Verdict::Reject) || change.is_acknowledged(Verdict::Cancel);
            finding.case(
                reviews.any(|review| review.verdict == Verdict::Approve) && !is_withdrawn,
                || format!("a change applied without a standing approval: {change:?}"),
            );
        }
    }

    for is_accepted in &approvals.direct_writes {
        finding.case(!is_accepted, || {
            "a flag write without a change request was accepted".to_owned()
        });
    }

    for write in &approvals.stray_writes {
        finding.case(false, || {
            format!("no change accounts for a version of {write}")
        });
    }

    finding
}

/// How long a change may wait to keep its distance from an earlier one that was late, or that waits itself.
fn delay_ms(change: &Change, all: &[Change]) -> i64 {
    let delays = all.iter().filter_map(|earlier| {
        let due_ms = earlier.due_ms.filter(|_| earlier.due_ms < change.due_ms)?;
        earlier
            .flags
            .iter()
            .find(|flag| change.flags.contains(flag))?;
        if earlier.state == Some(State::Scheduled) {
            return Some(delay_ms(earlier, all));
        }
        Some(earlier.writes.first()?.time_ms - due_ms).filter(|late_ms| *late_ms > ON_TIME_MS)
    });
    delays.max().unwrap_or(0)
}

/// K4: a timed change applies no earlier than its time, and none is overdue after healing.
pub fn on_time(observed: &Observed) -> Finding {
    let mut finding = Finding::default();
    let end_ms = observed.approvals.end_ms;
    for change in &observed.approvals.changes {
        let Some(due_ms) = change.due_ms else {
            continue;
        };
        finding.case(
            change.writes.iter().all(|write| write.time_ms >= due_ms),
            || format!("a change applied early: {change:?}"),
        );
        let deadline_ms = || due_ms + delay_ms(change, &observed.approvals.changes) + SLACK_MS;
        finding.case(
            change.state != Some(State::Scheduled) || end_ms < deadline_ms(),
            || format!("a change is overdue at log time {end_ms}: {change:?}"),
        );
    }
    finding
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::approvals::Write;

    #[test]
    fn a_change_may_wait_only_as_long_as_an_earlier_one_of_its_flag_was_late() {
        let overdue = |flag, late_ms: i64, end_ms| {
            let timed = |flag, due_ms, state| Change {
                flags: vec![flag],
                due_ms: Some(due_ms),
                state: Some(state),
                ..Change::default()
            };

            let writes = vec![Write {
                flag,
                time_ms: 1_000 + late_ms,
            }];

            let mut observed = Observed::default();
            observed.approvals.end_ms = end_ms;
            observed.approvals.changes = vec![
                Change {
                    writes,
                    ..timed(flag, 1_000, State::Applied)
                },
                timed("a", 2_000, State::Scheduled),
            ];

            on_time(&observed).violations.len()
        };

        assert_eq!(overdue("a", 60_000, 64_999), 0);
        assert_eq!(overdue("a", 60_000, 65_000), 1);
        assert_eq!(overdue("b", 60_000, 64_999), 1);
        assert_eq!(overdue("a", 5_000, 6_000), 1);
    }
}
