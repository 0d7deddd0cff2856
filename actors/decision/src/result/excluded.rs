//! The segments that an experiment leaves out of its result. Only the history's sums can lack their users, so a result from any
//! other sums is blocked.

use featureops_proto::internal::number::count;
use featureops_proto::v1::{self, ExcludedSegment, ExcludedSegmentChange, MetricSums, ResultNote};
use featureops_proto::{timestamp, unix_ms};

use crate::exclusions::{applied, scanned, wanted};
use crate::inputs::{is_from_history, result_inputs};
use crate::sample_ratio::{ALPHA, same_shares};
use crate::sums::{followed, users_of};

/// The shares of fewer excluded users are not tested.
const TESTED_USERS_MIN: u64 = 30;

/// Why nothing may be decided from the result, if its exclusions are the cause.
#[must_use]
pub fn block(inputs: &v1::DecisionInputs) -> Option<String> {
    let wanted = wanted(inputs);
    if !is_from_history(inputs) {
        return (!wanted.is_empty()).then(|| {
            format!(
                "These figures count the excluded users of {}, because the event history does not cover this phase. Take the \
                 exclusion back, or start a new experiment.",
                wanted.join(", ")
            )
        });
    }

    let sums = scanned(inputs)?;
    if !sums.follows_exclusions(wanted) {
        let text = "The excluded segments have changed, and these figures are from before. Wait until the event history has \
                    been read again.";
        return Some(text.to_owned());
    }

    sums.excluded_segments.iter().find_map(|segment| {
        let name = &segment.segment;
        if !segment.unavailable.is_empty() {
            return Some(format!(
                "These figures count the excluded users of {name}: {}.",
                segment.unavailable
            ));
        }

        is_skewed(inputs, sums, segment).then(|| {
            format!(
                "The excluded users of {name} are not spread over the variants as the others are, so the variant affects who is \
                 left out and the comparison is biased. Exclude users only by what was known before their exposure."
            )
        })
    })
}

/// Once the weights have changed, a segment that enrolled early has other shares without any bias.
fn is_skewed(inputs: &v1::DecisionInputs, sums: &MetricSums, segment: &ExcludedSegment) -> bool {
    let groups = followed(sums, 0);
    let counted = Vec::from_iter((0..inputs.arms.len()).map(|arm| users_of(&groups, arm)));

    result_inputs(inputs).is_some_and(|result| result.runs.len() <= 1)
        && total(segment) >= TESTED_USERS_MIN
        && same_shares(&counted, &segment.users).is_some_and(|p_value| p_value < ALPHA)
}

fn total(segment: &ExcludedSegment) -> u64 {
    let users = segment.users.iter();
    users.fold(0, |sum, users| sum.saturating_add(*users))
}

fn date(ms: i64) -> String {
    format!("{:.10}", timestamp(ms).to_string())
}

fn segment_text(segment: &ExcludedSegment) -> String {
    let name = &segment.segment;
    let users = match total(segment) {
        0 => format!(
            "No enrolled user is in the excluded segment {name}. If some should be, check that exposures carry the attributes \
             that it reads."
        ),
        1 => format!("The result leaves out 1 user of the segment {name}."),
        users => format!(
            "The result leaves out {} users of the segment {name}.",
            count(users)
        ),
    };

    match segment.edit_ms {
        0 => users,
        ms => format!(
            "{users} That segment was edited on {}, after the start.",
            date(ms)
        ),
    }
}

fn change_text(change: &ExcludedSegmentChange) -> String {
    let ExcludedSegmentChange {
        segment, author, ..
    } = change;
    let day = date(change.time.as_ref().map_or(0, unix_ms));
    let what = if change.removed {
        format!("The exclusion of {segment} was taken back")
    } else {
        format!("The segment {segment} was excluded")
    };
    format!("{what} after the start, on {day} by {author}.")
}

/// Says who is left out, and what was chosen when results could already be seen.
pub(super) fn notes(inputs: &v1::DecisionInputs) -> Vec<ResultNote> {
    let note = |id: &str, text| ResultNote {
        id: id.to_owned(),
        text,
        blocks: false,
    };
    let segments = applied(inputs).iter();
    let mut notes: Vec<_> = segments
        .map(|segment| note("excluded", segment_text(segment)))
        .collect();

    let changes = result_inputs(inputs).map_or(&[][..], |result| &result.excluded_segment_changes);
    if !changes.is_empty() {
        let text = format!(
            "{} The intervals do not allow for a choice that was made after seeing results.",
            Vec::from_iter(changes.iter().map(change_text)).join(" ")
        );
        notes.push(note("excluded_later", text));
    }
    notes
}
