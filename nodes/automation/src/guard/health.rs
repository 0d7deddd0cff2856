//! Guardrails that cannot judge their flag: why, and the record by which listings, `doctor` and webhooks learn of it.

use std::collections::{BTreeMap, BTreeSet};

use featureops_core::{Core, store};
use featureops_guard::data::periods::HORIZON;
use featureops_guard::protect::is_blind;
use featureops_guard::{ALL_TRAFFIC, suggest};
use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::guard_rule::{OnMissing, Source};
use featureops_proto::v1::{GuardCoverage, GuardEvidence, GuardHealth, GuardInputs, GuardRule};
use featureops_state::State;
use featureops_state::guards::losses::{ANY, Affected, Loss, Lost};
use featureops_state::guards::series::LARGE_USERS;
use featureops_state::guards::{GuardPlan, rules};
use featureops_state::store::{ABSENT, Stored, delete_record, put_record};
use featureops_state::telemetry::{DROPS, TOTALS};
use tonic::Status;

use super::{TASK, queries};

const MAX_PROBLEMS: usize = 8;
/// What ends the hold for a loss.
pub(super) const AFTER_LOSS: &str = "It goes on by itself once nothing has been lost for a while";

/// The name of a problem in states, events and metrics.
#[must_use]
pub const fn state_name(problem: Problem) -> &'static str {
    match problem {
        Problem::SampleMismatch | Problem::Vanished => "sample_mismatch",
        Problem::DominantUser => "dominant_user",
        Problem::Undecided | Problem::ProbableHarm | Problem::RouteMix => "undecided",
        _ => "no_data",
    }
}

/// The first of a flag's problems as text.
#[must_use]
pub fn summary(health: &GuardHealth) -> Option<String> {
    health
        .problems
        .first()
        .map(featureops_guard::report::reasons::problem)
}

/// As [`summary`], with the metric's display name.
pub(crate) fn named_summary(
    state: &State,
    environment: &str,
    health: &GuardHealth,
) -> Option<String> {
    let named = super::names::Names::new(state, environment).problem(health.problems.first()?);
    Some(featureops_guard::report::reasons::problem(&named))
}

/// The id of the user whom a problem is about, while spans still carry it. It is never stored with the problem.
fn dominant_user(
    state: &State,
    (environment, flag): (&str, &str),
    coverage: &GuardCoverage,
) -> Option<String> {
    let group = coverage.user_group.to_string();
    let mut requests = BTreeMap::<&str, f64>::new();
    for point in state.aggregates(&LARGE_USERS, &[environment, flag], 0) {
        if let ([.., variant, user_group, user], &[count]) = (point.labels, point.values)
            && *user_group == group
            && (coverage.variant.is_empty() || *variant == coverage.variant)
        {
            *requests.entry(user).or_default() += count;
        }
    }
    requests
        .into_iter()
        .max_by(|a, b| a.1.total_cmp(&b.1))
        .map(|(user, _)| user.to_owned())
}

/// Names the users whom problems are about, for showing them.
pub(crate) fn name_users(state: &State, flag: (&str, &str), all: &mut [GuardCoverage]) {
    for coverage in all
        .iter_mut()
        .filter(|coverage| coverage.problem() == Problem::DominantUser)
    {
        coverage.user = dominant_user(state, flag, coverage).unwrap_or_default();
    }
}

/// The problems of a flag that is guarded and serves more than control.
#[must_use]
pub fn of_flag(state: &State, plan: &GuardPlan) -> Option<Stored<GuardHealth>> {
    state
        .stored(&plan.environment, &plan.flag)
        .filter(|_| plan.active && !plan.rules.is_empty())
}

/// The flags of all environments whose guardrails cannot judge them.
#[must_use]
pub fn blind_flags(state: &State) -> Vec<Stored<GuardHealth>> {
    let current_health = |stored: Stored<GuardHealth>| {
        of_flag(state, &state.guard_plan(&stored.environment, &stored.id)?)
    };
    state
        .all_stored::<GuardHealth>()
        .filter_map(current_health)
        .collect()
}

/// An environment's dropped telemetry as text, if it can leave a guardrail without data.
#[must_use]
pub fn dropped_telemetry(state: &State, environment: &str) -> Option<String> {
    let (counts, accepted) = state.telemetry_drops(environment);
    // A few late points are normal, and details only describe an incident.
    let matters = |(result, count): &(&str, u64)| match *result {
        "late" | "early" => *count > accepted / 10,
        result => *count > 0 && result != "details_over_limit",
    };
    let parts: Vec<String> = DROPS
        .into_iter()
        .zip(counts)
        .filter(matters)
        .map(|(result, count)| format!("{count} {result}"))
        .collect();
    (!parts.is_empty()).then(|| {
        format!(
            "telemetry points were dropped in the last 15 minutes ({})",
            parts.join(", ")
        )
    })
}

/// A loss's cause, whose data it concerns, and its fix.
#[must_use]
pub fn loss_text(lost: &Lost<'_>) -> String {
    let description = lost.loss.describe();
    let whose = match (lost.affected.service, lost.affected.metric) {
        (ANY, ANY) => String::new(),
        (ANY, metric) => format!(" (metric {metric})"),
        (service, _) => format!(" (service {service})"),
    };
    format!("{}{whose}. {}", description.cause, description.fix)
}

/// Adds a problem for each kind of loss that leaves one of the flag's guardrails blind.
pub(super) fn add_losses(state: &State, plan: &GuardPlan, inputs: &mut GuardInputs) {
    let flag = (plan.environment.as_str(), plan.flag.as_str());
    let mut losses = state.blinding_losses(flag, &plan.rules, inputs.log_time_ms);

    let scope = inputs.scope.as_ref();
    let crowded = scope.and_then(|scope| scope.services_over_limit_now.first().cloned());
    if let Some(service) = &crowded
        && let Some(rule) = plan.rules.iter().find(|rule| rule.by_route)
        && losses.iter().all(|(lost, _)| lost.loss != Loss::Routes)
    {
        let affected = Affected::ROUTES.of_service(service);
        losses.push((Lost::once(Loss::Routes, affected), rule));
    }

    let problems = losses.into_iter().map(|(lost, rule)| GuardCoverage {
        // The option for missing data is about senders that have nothing to say. These had something.
        rule: Some(GuardRule {
            on_missing: 0,
            ..rule.clone()
        }),
        problem: Problem::LostTelemetry.into(),
        loss: lost.loss.describe().name.to_owned(),
        detail: loss_text(&lost),
        ..GuardCoverage::default()
    });

    // A loss explains missing and uneven data, so it comes before them. Only signs of harm come first.
    let after_harm = inputs
        .coverage
        .iter()
        .take_while(|coverage| coverage.problem() == Problem::ProbableHarm)
        .count();
    inputs.coverage.splice(after_harm..after_harm, problems);
}

/// Whether the flag's guardrails lack data that were sent, so that nothing may say that they found no harm.
#[must_use]
pub fn has_lost(all: &[GuardCoverage]) -> bool {
    all.iter()
        .any(|coverage| coverage.problem() == Problem::LostTelemetry)
}

/// Lets missing data pass where it is expected.
pub(super) fn excuse(plan: &GuardPlan, all: &mut [GuardCoverage]) {
    let reporting: Vec<GuardRule> = all
        .iter()
        .filter(|coverage| coverage.problem() == Problem::Unspecified)
        .filter_map(|coverage| coverage.rule.clone())
        .collect();

    for coverage in all.iter_mut().filter(|coverage| {
        coverage.problem() == Problem::NoData || coverage.problem() == Problem::Waiting
    }) {
        let Some(rule) = &mut coverage.rule else {
            continue;
        };

        // An experiment has no option to say that its metric reports only failures, of which there may be none.
        let may_be_quiet = plan.experiment_rules.contains(rule)
            && (rule.statistic == "rate" && rule.per.is_empty() && !rule.higher_is_better())
            && coverage.evidence == i32::from(GuardEvidence::Unspecified);

        // A pattern also matches rare routes. It has data while any of its metrics does.
        let is_sibling = |stem: &str| {
            rule.metric.starts_with(stem)
                && reporting.iter().any(|other| other.metric.starts_with(stem))
        };

        let is_match = !plan.rules.contains(rule)
            && plan
                .rules
                .iter()
                .filter_map(|planned_rule| planned_rule.metric.strip_suffix('*'))
                .any(is_sibling);

        if may_be_quiet || is_match {
            rule.set_on_missing(OnMissing::Ignore);
        }
    }
}

fn telemetry_hint(state: &State, plan: &GuardPlan, rule: &GuardRule) -> String {
    let environment = plan.environment.as_str();
    let flag = plan.flag.as_str();
    if let Some(dropped) = dropped_telemetry(state, environment) {
        return dropped;
    }
    let since_ms = state.log_time_ms() - 4 * HORIZON * state.telemetry_period_ms();
    let is_received = |flag: &str| {
        !state
            .aggregates(&TOTALS, &[environment, flag, &rule.metric], since_ms)
            .is_empty()
    };

    if !is_received(ALL_TRAFFIC) && state.metric(environment, &rule.metric).is_some() {
        return "it reads telemetry, but a metric of this name is defined now; set it again to read that metric's events".to_owned();
    } else if is_received(flag) && rule.filters.is_empty() {
        return "check that the services and their collector are sending".to_owned();
    } else if is_received(flag) {
        return "check its filters, and that the services and their collector are sending"
            .to_owned();
    }

    match other_series(state, plan) {
        Some(other) => format!("other series carry this flag, such as {}", other.metric),
        None => format!("check its name, and add the attribute feature_flag.{flag}"),
    }
}

/// A guardrail on telemetry that carries the flag, and that no guardrail reads yet.
fn other_series(state: &State, plan: &GuardPlan) -> Option<GuardRule> {
    let since_ms = state.log_time_ms() - 4 * HORIZON * state.telemetry_period_ms();
    let names: BTreeSet<&str> = state
        .metric_points(&TOTALS, &[&plan.environment, &plan.flag], since_ms)
        .iter()
        .map(|point| point.metric)
        .collect();

    let suggested = suggest::guardrails(
        &names
            .into_iter()
            .map(|name| (name.to_owned(), 1.0))
            .collect::<Vec<_>>(),
    );

    let is_new = |suggestion: &&GuardRule| {
        plan.rules
            .iter()
            .all(|guarded| guarded.metric != suggestion.metric)
    };

    suggested.iter().find(is_new).cloned()
}

/// The commands that help with a guardrail's missing data.
pub(super) fn commands(state: &State, plan: &GuardPlan, coverage: &GuardCoverage) -> Vec<String> {
    let Some(rule) = coverage
        .rule
        .as_ref()
        .filter(|_| coverage.problem() == Problem::NoData)
    else {
        return Vec::new();
    };
    let flag = &plan.flag;
    let command = |words: &str| {
        featureops_guard::report::plain_readings::command_line(&plan.environment, words)
    };

    if !rule.query.is_empty() {
        return vec![format!(
            "To name or check the server: {}",
            command("guardrail prometheus URL")
        )];
    }
    let mut lines = vec![format!(
        "To count more events: {}",
        command(&format!("guardrail set {flag} --window PERIODS"))
    )];
    if rule.source() != Source::Outcomes {
        lines.push(format!(
            "To see what arrives: {}",
            command("telemetry show")
        ));
        lines.extend(other_series(state, plan).map(|other| {
            let set = format!(
                "guardrail set {flag} --metric '{}'",
                rules::option_text(&other)
            );
            format!("To guard another series: {}", command(&set))
        }));
    }
    lines
}

/// Adds the likely fix to a problem of missing data.
pub(super) fn add_hint(state: &State, plan: &GuardPlan, coverage: &mut GuardCoverage) {
    let Some(rule) = &coverage.rule else {
        return;
    };

    let hint = match rule.source() {
        _ if !rule.query.is_empty() => queries::hint(state, plan, rule).to_owned(),
        Source::Outcomes if plan.experiment != 0 => {
            "only events of enrolled users count".to_owned()
        }
        Source::Outcomes if rule.statistic == "rate" && rule.per.is_empty() => {
            "send its events with the targeting key, and report successes as 0".to_owned()
        }
        Source::Outcomes => {
            "send its events with the targeting key and the attributes that the flag's rules read"
                .to_owned()
        }
        _ => telemetry_hint(state, plan, rule),
    };

    coverage.detail = format!("{}; {hint}", coverage.detail);
}

/// Stores a flag's problems if they have changed. While data may still come, the last ones stand.
pub(super) async fn save(
    core: &Core,
    plan: &GuardPlan,
    coverage: &[GuardCoverage],
) -> Result<(), Status> {
    let environment = &plan.environment;
    let flag = &plan.flag;
    let problems: Vec<GuardCoverage> = coverage
        .iter()
        .filter(|coverage| is_blind(coverage))
        .take(MAX_PROBLEMS)
        .cloned()
        .collect();

    let kinds = |all: &[GuardCoverage]| {
        all.iter()
            .map(|coverage| {
                (
                    coverage.rule.clone(),
                    coverage.problem,
                    coverage.loss.clone(),
                )
            })
            .collect::<Vec<_>>()
    };

    let is_waiting = |old: &GuardCoverage| {
        // The gate may go back and forth between needing users and needing events. That is announced once.
        let is_unproven = |new: &GuardCoverage| {
            matches!(old.problem(), Problem::Undecided | Problem::ProbableHarm)
                && new.problem() == Problem::Unproven
        };

        old.problem() != Problem::LostTelemetry
            && !has_lost(&problems)
            && coverage.iter().any(|new| {
                (new.rule == old.rule && new.problem() == Problem::Waiting) || is_unproven(new)
            })
    };

    let command = match core
        .replica
        .read(|state| state.stored::<GuardHealth>(environment, flag))
    {
        None if problems.is_empty() => return Ok(()),
        Some(old)
            if kinds(&old.value.problems) == kinds(&problems)
                || old.value.problems.iter().any(is_waiting) =>
        {
            return Ok(());
        }
        Some(old) if problems.is_empty() => {
            delete_record::<GuardHealth>(environment, flag, &old.etag)
        }
        old => {
            tracing::warn!(
                environment,
                flag,
                problem = problems
                    .first()
                    .map(featureops_guard::report::reasons::problem),
                "a guardrail cannot judge its flag"
            );

            put_record(
                environment,
                flag,
                &GuardHealth { problems },
                old.as_ref().map_or(ABSENT, |old| &old.etag),
            )
        }
    };

    store::propose(&core.replica, TASK, command).await.map(drop)
}
