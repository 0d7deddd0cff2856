//! K1 to K4: change requests, judged by their reviews' answers, their final states and their flags' versions.

use featureops_proto::v1::change_request::State;

use super::Finding;
use crate::features::Observed;
use crate::workload::approvals::{Outcome, Verdict};

/// Log time within which a due change must apply when there are no faults.
const SLACK_MS: i64 = 3_000;

/// K1: a change writes each of its flags once and all at one time, or none, as its state says.
pub fn whole(observed: &Observed) -> Finding {
    let mut finding = Finding::default();
    for change in &observed.approvals.changes {
        let writes = &change.writes;
        let is_whole = writes.len() == change.flags.len()
            && change.flags.iter().all(|flag| writes.iter().any(|write| write.flag == *flag))
            && writes.iter().zip(writes.iter().skip(1)).all(|(one, next)| one.time_ms == next.time_ms);
        let holds = match change.state {
            Some(State::Applied) => is_whole,
            // It may have applied between the two final reads.
            Some(State::Scheduled) => is_whole || writes.is_empty(),
            _ => writes.is_empty(),
        };
        finding.case(holds, || format!("a change's writes do not match its state: {change:?}"));
    }
    finding
}

/// K2: the final state is the one that the acknowledged calls lead to, and at most one approval or rejection succeeded.
pub fn durable(observed: &Observed) -> Finding {
    let mut finding = Finding::default();
    for change in observed.approvals.changes.iter().filter(|change| change.etag.is_some()) {
        let may_have = |verdict| {
            change.reviews.iter().any(|own| own.verdict == verdict && own.outcome != Outcome::Rejected)
        };
        let [approved, rejected, cancelled] = [Verdict::Approve, Verdict::Reject, Verdict::Cancel]
            .map(|verdict| change.is_acknowledged(verdict));
        let is_timed = change.due_ms.is_some();
        let holds = match change.state {
            Some(State::Pending) => !(approved || rejected || cancelled),
            Some(State::Applied) => !(rejected || cancelled),
            Some(State::Scheduled) => is_timed && may_have(Verdict::Approve) && !(rejected || cancelled),
            Some(State::Rejected) => may_have(Verdict::Reject) && !(approved || cancelled),
            Some(State::Cancelled) => may_have(Verdict::Cancel) && !rejected && (is_timed || !approved),
            Some(State::Failed | State::Unspecified) | None => false,
        };
        finding.case(holds, || format!("a change's state contradicts what was acknowledged: {change:?}"));
        let verdicts = change
            .reviews
            .iter()
            .filter(|own| own.outcome == Outcome::Acknowledged && own.verdict != Verdict::Cancel);
        finding.case(verdicts.count() <= 1, || format!("two reviews of one change succeeded: {change:?}"));
    }
    finding
}

/// K3: only a change that another person approved, and nobody withdrew, writes a flag.
pub fn approved(observed: &Observed) -> Finding {
    let (mut finding, approvals) = (Finding::default(), &observed.approvals);
    for change in &approvals.changes {
        for review in change.reviews.iter().filter(|review| !review.is_allowed()) {
            finding.case(review.outcome != Outcome::Acknowledged, || {
                format!("{} approved {}", review.principal, change.id)
            });
        }
        if !change.writes.is_empty() {
            let mut reviews =
                change.reviews.iter().filter(|own| own.is_allowed() && own.outcome != Outcome::Rejected);
            let is_withdrawn =
                change.is_acknowledged(Verdict::Reject) || change.is_acknowledged(Verdict::Cancel);
            finding.case(reviews.any(|own| own.verdict == Verdict::Approve) && !is_withdrawn, || {
                format!("a change applied without a standing approval: {change:?}")
            });
        }
    }
    for is_accepted in &approvals.direct_writes {
        finding.case(!is_accepted, || "a flag write without a change request was accepted".to_owned());
    }
    for write in &approvals.stray_writes {
        finding.case(false, || format!("no change accounts for a version of {write}"));
    }
    finding
}

/// K4: a timed change applies no earlier than its time, and none is overdue after healing.
pub fn on_time(observed: &Observed) -> Finding {
    let (mut finding, end_ms) = (Finding::default(), observed.approvals.end_ms);
    for change in &observed.approvals.changes {
        let Some(due_ms) = change.due_ms else { continue };
        finding.case(change.writes.iter().all(|write| write.time_ms >= due_ms), || {
            format!("a change applied early: {change:?}")
        });
        finding.case(change.state != Some(State::Scheduled) || end_ms < due_ms + SLACK_MS, || {
            format!("a change is overdue at log time {end_ms}: {change:?}")
        });
    }
    finding
}
