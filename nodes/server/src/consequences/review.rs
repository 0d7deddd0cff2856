//! The consequences in the review of a change request.

use featureops_automation::memory::losses;
use featureops_core::consequences::{self, ViableSchedules, visible};
use featureops_core::names;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{ChangeRecord, Entry};
use featureops_proto::unix_ms;
use featureops_proto::v1::{ChangeRequest, ChangeReview, Consequences};
use featureops_state::State;
use featureops_state::consequences::{Finding, Findings, Kind, Purposes};
use featureops_state::standing::Subject;
use featureops_text::internal::consequences::warnings;
use prost::Message as _;

use crate::caller::Caller;

/// Bounds a review, which is stored.
const MAX_FINDINGS: usize = 200;

/// The names in a change that no node knows.
pub async fn unknown_names(caller: &Caller, record: &ChangeRecord) -> Findings {
    names::unknown_in(&caller.host, &commands(record), caller.grant()).await
}

/// Adds what a change disturbs to its review, and its `unknown` names. `after` is the state that its steps leave if they apply now.
///
/// Returns the findings that its submission must confirm, and that a dry run of the submission would not show.
pub fn add(
    caller: &Caller,
    before: &State,
    after: &State,
    record: &ChangeRecord,
    unknown: Findings,
    change: &mut ChangeRequest,
) -> Vec<Finding> {
    let commands = commands(record);
    let watch = before.watch(&commands);
    let mut findings = after.findings(&watch);
    ViableSchedules::of(before, &commands).add_failures(after, &mut findings);
    findings.items.extend(losses::of_commands(after, &commands));
    let of_kept_rules =
        super::kept_rules::of_change(&caller.environment, before, after, record, change);
    findings.items.splice(..0, of_kept_rules.clone());
    findings
        .items
        .retain(|finding| finding.subject != change.name);

    // A change with a time ends a rollout then as it would now. What it does to schedules and requests shows once it is scheduled.
    let apply_ms = change.apply_time.as_ref().map(unix_ms);
    if apply_ms.is_some_and(|apply_ms| apply_ms > before.log_time_ms()) {
        findings.items.retain(|finding| {
            !matches!(subject(finding), Some(Subject::Schedule | Subject::Request))
        });

        let of_schedules = scheduled(caller, before, record, change)
            .into_iter()
            .flat_map(|state| state.findings(&watch).items)
            .filter(|finding| subject(finding) == Some(Subject::Schedule));
        findings.items.extend(of_schedules);
        findings
            .items
            .sort_by_key(|finding| !finding.kind.is_destructive());
    }

    // A request that waits for approval disturbs nothing yet.
    let mut to_confirm = of_kept_rules;
    if change.needs_approval {
        let purposes = Purposes::of_change(before, &record.steps, &change.operations);
        let items = findings.items.iter();
        to_confirm.extend(
            items
                .filter(|finding| purposes.need_confirmation(finding))
                .cloned(),
        );
    }

    let mut findings = visible(findings, caller.grant());
    consequences::add(&mut findings, unknown);
    findings.cut(MAX_FINDINGS);
    if let Some(review) = &mut change.review {
        set(review, super::message(after, &findings));
    }
    to_confirm
}

fn commands(record: &ChangeRecord) -> Vec<Command> {
    let steps = record.steps.iter();
    steps
        .filter_map(|step| Entry::decode(step.entry.as_slice()).ok()?.command)
        .collect()
}

const fn subject(finding: &Finding) -> Option<Subject> {
    match &finding.kind {
        Kind::Ended(standing) | Kind::Worse(standing, _) => Some(standing.subject),
        Kind::ScheduleFails { .. } => Some(Subject::Schedule),
        _ => None,
    }
}

/// The state with the change's schedules. `None` if they would be refused, which its submission or approval reports.
fn scheduled(
    caller: &Caller,
    before: &State,
    record: &ChangeRecord,
    change: &ChangeRequest,
) -> Option<State> {
    let mut request = change.clone();
    request
        .author
        .get_or_insert_with(|| caller.principal.clone());
    let record = ChangeRecord {
        request: Some(request),
        ..record.clone()
    };

    let mut state = before.clone();
    state.change_conflict(record).is_none().then_some(state)
}

/// Replaces a review's consequences, which come first among its warnings.
fn set(review: &mut ChangeReview, consequences: Consequences) {
    let earlier = review.consequences.take().unwrap_or_default();
    let earlier = warnings(&earlier);
    let mut lines = warnings(&consequences);
    let has_any = !lines.is_empty();

    review
        .warnings
        .retain(|warning| !earlier.contains(warning) && !lines.contains(warning));
    lines.append(&mut review.warnings);
    review.warnings = lines;

    review.consequences = has_any.then_some(consequences);
}

/// Works out a pending change's consequences anew, because an experiment or a schedule may have begun since its review.
pub fn update(
    caller: &Caller,
    state: &State,
    record: &ChangeRecord,
    unknown: Findings,
    change: &mut ChangeRequest,
) {
    let author = change.author.clone().unwrap_or_default();
    let mut after = state.clone();
    let applies = record.steps.iter().all(|step| {
        let entry = Entry::decode(step.entry.as_slice()).ok();
        entry.and_then(|entry| entry.command).is_none_or(|command| {
            after
                .rehearse_among(&author, &command, &step.flag, &record.steps)
                .is_ok()
        })
    });

    // A change that no longer applies keeps its review, and shows its conflict.
    if applies {
        add(caller, state, &after, record, unknown, change);
    }
}
