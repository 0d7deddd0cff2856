//! Answers "why did errors rise?" from recent traces, for flags and deploys that have no incident.

use featureops_automation::guard::recent_causes::deploys::{self, Deploy};
use featureops_automation::guard::recent_causes::{self, RecentCauses};
use featureops_guard::report::plain_readings as wording;
use featureops_guard::suggest;
use featureops_language::request::Step;
use featureops_proto::internal::cut::Cut;
use featureops_proto::internal::units::HOUR_MS;
use featureops_proto::timestamp;
use featureops_state::guards::settings::{REQUEST_DURATION, REQUEST_ERRORS};
use featureops_text::format::plural;
use featureops_text::span::{moment_text, span_text};
use tonic::Status;

use super::Caller;
use super::reports::sees;
use super::search::in_period;

const MAX_DEPLOYS: usize = 5;

/// The deploys of the question's period, or since `default_ms`, newest first. A token for some flags sees none, as in incidents.
pub async fn deploys(caller: &Caller, step: &Step, default_ms: i64) -> Result<Vec<Deploy>, Status> {
    if caller.grant().is_some_and(|grant| grant.is_scoped())
        || caller.may_call("IncidentService/ListIncidents").is_err()
    {
        return Ok(Vec::new());
    }

    let environment = caller.environment.clone();
    let since_ms = step
        .intent
        .since
        .map_or(default_ms, |seconds| seconds.saturating_mul(1_000));
    let mut found = featureops_core::offload(&caller.host, move |host| {
        Ok(deploys::find(host, &environment, since_ms))
    })
    .await?;
    found.retain(|deploy| in_period(&step.intent, Some(timestamp(deploy.time_ms))));
    Ok(found)
}

/// Says how far back a list that has deploys goes, if the question goes further.
pub fn deploys_note(caller: &Caller, step: &Step) -> Option<String> {
    let kept_ms = deploys::kept_ms();
    let since = step.intent.since.unwrap_or(i64::MIN);
    (since < caller.now() - kept_ms / 1_000).then(|| {
        format!(
            "Deploys are known only from the traces of the last {}.",
            span_text(kept_ms / 1_000)
        )
    })
}

/// As `shop started to report version 1.1`, followed by its harm if it has any.
pub fn deploy_text(deploy: &Deploy) -> String {
    let rules = suggest::requests();
    let amount = |metric: &str, value: f64| {
        let rule = rules.iter().find(|rule| rule.metric == metric);
        wording::amount(&rule.cloned().unwrap_or_default(), value)
    };
    let service = match deploy.service.as_str() {
        "" => "a service",
        name => name,
    };

    let mut parts = vec![format!(
        "{service} started to report version {}",
        deploy.version
    )];
    if deploy.fails_more {
        parts.push(format!(
            "{} of its first {} failed, against {} for earlier versions",
            amount(REQUEST_ERRORS, deploy.requests.failures.mean()),
            plural(deploy.requests.failures.n as u64, "request"),
            amount(REQUEST_ERRORS, deploy.earlier.failures.mean()),
        ));
    }
    if deploy.is_slower {
        parts.push(format!(
            "Its first requests took {} on average, against {} for earlier versions",
            amount(REQUEST_DURATION, deploy.requests.milliseconds.mean()),
            amount(REQUEST_DURATION, deploy.earlier.milliseconds.mean()),
        ));
    }
    let exception = deploy.exception.iter();
    parts.extend(exception.map(|name| format!("The exception that grew most is \"{name}\"")));
    parts.join(". ").replace(char::is_control, " ")
}

fn deploy_lines(causes: &RecentCauses, is_harmful: bool, heading: &str) -> Vec<String> {
    let wanted = causes
        .deploys
        .iter()
        .filter(|deploy| deploy.is_harmful() == is_harmful);
    let line = |deploy: &Deploy| {
        let time = moment_text(Some(&timestamp(deploy.time_ms)));
        format!("{heading}: at {time}, {}.", deploy_text(deploy))
    };
    Cut::new(wanted, MAX_DEPLOYS).map(line).lines()
}

/// Compares the variants of the flags that the question is about and the caller may see.
pub async fn find(caller: &Caller, step: &Step) -> Result<RecentCauses, Status> {
    let deploys = deploys(caller, step, caller.host.log_time_ms() - HOUR_MS).await?;
    let owned_caller = caller.clone();
    let step = step.clone();
    featureops_core::offload(&caller.host, move |host| {
        let is_wanted = |flag: &str| sees(&owned_caller, &step, flag);
        let mut causes = recent_causes::find(host, &owned_caller.environment, &is_wanted);
        causes.deploys = deploys;
        Ok(causes)
    })
    .await
}

/// Names each flag that is to blame, with its evidence, and then each harmful deploy.
pub fn findings(causes: &RecentCauses) -> Vec<String> {
    let mut lines = Vec::new();
    for (flag, reading) in &causes.findings {
        lines.push(format!(
            "Flag {flag} is a likely cause: {}.",
            wording::finding(reading)
        ));
    }
    let heading = if lines.is_empty() {
        "A deploy is a likely cause"
    } else {
        "A deploy may also be a cause"
    };
    lines.extend(deploy_lines(causes, true, heading));
    lines.extend((causes.left_out_flags > 0).then(|| {
        format!(
            "The search for a cause left out {}. Name a flag to include it.",
            plural(causes.left_out_flags as u64, "more flag")
        )
    }));
    lines
}

/// The command that stops each flag that is to blame.
pub fn hints(causes: &RecentCauses, environment: &str) -> Vec<String> {
    let flags = causes.findings.iter().map(|(flag, _)| flag);
    let hint = |flag| {
        format!("To stop it: featureops trip {flag} --environment {environment} --reason TEXT")
    };
    flags.map(hint).collect()
}

/// Says what a comparison that blamed no flag has covered.
pub fn coverage(causes: &RecentCauses) -> String {
    let mut lines = vec![flag_coverage(causes)];
    lines.extend(deploy_lines(
        causes,
        false,
        "A deploy was not clearly worse than the versions before it",
    ));
    lines.join("\n")
}

fn flag_coverage(causes: &RecentCauses) -> String {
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
