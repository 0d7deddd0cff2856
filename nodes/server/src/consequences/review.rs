//! The consequences in the review of a change request.

use featureops_core::consequences::visible;
use featureops_proto::internal::levels;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{ChangeRecord, Entry};
use featureops_proto::v1::{ChangeRequest, ChangeReview, Consequences};
use featureops_state::State;
use featureops_state::consequences::Kind;
use featureops_state::standing::Subject;
use featureops_text::internal::consequences::warnings;
use prost::Message as _;

use crate::caller::Caller;

/// Bounds a review, which is stored.
const MAX_FINDINGS: usize = 200;

/// What the commands disturb, found as for a direct write.
pub fn of(
    caller: &Caller,
    before: &State,
    after: &State,
    commands: &[Command],
    change: &ChangeRequest,
) -> Consequences {
    let mut findings = after.findings(&before.watch(commands));

    // A change with a time is rehearsed as if it applied now. Its timeline shows how it meets other schedules.
    let is_timed = change.apply_time.is_some();
    findings.items.retain(|finding| match &finding.kind {
        Kind::Ended(standing) | Kind::Worse(standing, _) => {
            standing.name != change.name
                && !(is_timed && matches!(standing.subject, Subject::Schedule | Subject::Request))
        }
        _ => true,
    });

    let mut findings = visible(findings, caller.grant());
    findings.cut(MAX_FINDINGS);
    super::message(&findings)
}

/// Replaces a review's consequences, which come first among its warnings.
pub fn set(review: &mut ChangeReview, consequences: Consequences, state: &State) {
    let earlier = review.consequences.take().unwrap_or_default();
    let earlier = warnings(&earlier);
    let mut lines = warnings(&consequences);
    let has_any = !lines.is_empty();

    review
        .warnings
        .retain(|warning| !earlier.contains(warning) && !lines.contains(warning));
    lines.append(&mut review.warnings);
    review.warnings = lines;

    // A review is stored, and an older node would drop this field.
    if has_any && state.feature_level() >= levels::CONSEQUENCES {
        review.consequences = Some(consequences);
    }
}

/// Works out a pending change's consequences anew, because an experiment or a schedule may have begun since its review.
pub fn update(caller: &Caller, state: &State, record: &ChangeRecord, change: &mut ChangeRequest) {
    let author = change.author.clone().unwrap_or_default();
    let commands: Vec<Command> = record
        .steps
        .iter()
        .filter_map(|step| Entry::decode(step.entry.as_slice()).ok()?.command)
        .collect();

    // A change that no longer applies keeps its review, and shows its conflict.
    let mut after = state.clone();
    if commands
        .iter()
        .any(|command| after.rehearse_step(&author, command).is_err())
    {
        return;
    }

    let consequences = of(caller, state, &after, &commands, change);
    if let Some(review) = &mut change.review {
        set(review, consequences, state);
    }
}
