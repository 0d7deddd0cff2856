//! Checks that the event history is being written, that its files can be read, and that erasures reach them.

use featureops_serving::history::volumes::buffers;
use featureops_serving::history::{awaits_place, lost, problem};
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::history::HISTORY;
use featureops_text::format::plural;

use super::Finding;

/// A writer that keeps up uses about a sixteenth of the buffer.
const BEHIND_PERCENT: u64 = 50;
const UNSET: &str =
    "no events are kept, because this cluster needs a shared folder or S3 for its history";

/// What is wrong, and how near that is to a loss.
fn fault(state: &State, problem: String) -> Option<String> {
    let buffer = buffers(state)
        .into_iter()
        .find(|buffer| buffer.name == HISTORY && buffer.records > 0);
    let Some(buffer) = buffer else {
        return Some(problem).filter(|problem| !problem.is_empty());
    };

    let percent = buffer.bytes.saturating_mul(100) / buffer.max_bytes.max(1);
    let cause = match problem.as_str() {
        "" if percent < BEHIND_PERCENT => return None,
        "" => "events arrive faster than the leader writes them",
        problem => problem,
    };

    Some(if state.history_open_gap().is_some() {
        format!("{cause}. The buffer is full, so new events are lost")
    } else {
        format!(
            "{cause}. The buffer holds {} and is {percent}% full; at 100%, new events are lost",
            plural(buffer.records, "record")
        )
    })
}

pub(super) fn finding(host: &Host) -> Finding {
    host.replica.read(|state| {
        if awaits_place(host, state) && !state.records_history() {
            return Finding::advice(
                "event history",
                Some(UNSET.to_owned()),
                String::new(),
                "run 'featureops history set --on --url FOLDER', or do without it: 'featureops history set --off'",
            );
        }

        let detail = if state.records_history() {
            format!("on; {} records lost", lost(state))
        } else {
            "off, so later questions cannot be answered".to_owned()
        };
        let fault = fault(state, problem(host, state));
        Finding::advice(
            "event history",
            fault,
            detail,
            "experiments and guardrails go on; see 'featureops history check'",
        )
        .hint_if(
            !state.records_history(),
            "turn it on with 'featureops history set --on', in a cluster with --url",
        )
    })
}
