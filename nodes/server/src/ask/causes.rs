//! Answers "why did errors rise?" from recent traces, for flags that have no incident.

use featureops_automation::guard::recent_causes::{self, RecentCauses};
use featureops_guard::wording;
use featureops_language::request::Step;
use featureops_text::format::plural;
use featureops_text::span::span_text;
use tonic::Status;

use super::Caller;
use super::reports::sees;

/// Compares the variants of the flags that the question is about and the caller may see.
pub async fn find(caller: &Caller, step: &Step) -> Result<RecentCauses, Status> {
    let owned_caller = caller.clone();
    let step = step.clone();
    featureops_core::offload(&caller.host, move |host| {
        let is_wanted = |flag: &str| sees(&owned_caller, &step, flag);
        Ok(recent_causes::find(
            host,
            &owned_caller.environment,
            &is_wanted,
        ))
    })
    .await
}

/// Names each flag that is to blame, with its evidence and the command that stops it.
pub fn findings(causes: &RecentCauses, environment: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for (flag, reading) in &causes.findings {
        lines.push(format!(
            "Flag {flag} is a likely cause: {}.",
            wording::finding(reading)
        ));
        lines.push(format!(
            "  To stop it: featureops trip {flag} --environment {environment} --reason TEXT"
        ));
    }
    lines.extend((causes.left_out_flags > 0).then(|| {
        format!(
            "The search for a cause left out {}. Name a flag to include it.",
            plural(causes.left_out_flags as u64, "more flag")
        )
    }));
    lines
}

/// Says what a comparison that blamed no flag has covered.
pub fn coverage(causes: &RecentCauses) -> String {
    let span = span_text(causes.seconds);
    match causes.compared_flags.len() {
        0 => format!(
            "Traces cannot tell whether a flag causes errors or slow requests: in the last {span}, none named the variants \
             of a flag that splits its users."
        ),
        count => format!(
            "In the traces of the last {span}, no variant has clearly more errors or slower requests than its control. \
             That covers {}; a flag that gives everyone the same variant cannot be compared.",
            plural(count as u64, "flag")
        ),
    }
}
