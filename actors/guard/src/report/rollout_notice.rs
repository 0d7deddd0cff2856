//! The reasons for a rollout's stages and turns, and the notice of what its completion rests on.

use featureops_proto::internal::number;
use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::totals_check::Outcome;
use featureops_proto::v1::{
    GateCheck, GuardDecision, GuardInputs, GuardRule, GuardScope, GuardStage, GuardTurn,
    TotalsCheck,
};

use crate::actions::course;
use crate::data::periods::{HORIZON, LASTING_DOUBT_PERIODS};
use crate::gate::GATHERING_BASIS_POINTS;
use crate::report::suggest::SERVER_SPANS;
use crate::report::{plain_readings, reasons};

/// As in `a, b and c`.
fn listed(mut items: Vec<String>) -> String {
    match items.pop() {
        Some(last) if !items.is_empty() => format!("{} and {last}", items.join(", ")),
        last => last.unwrap_or_default(),
    }
}

fn names(rules: &[GuardRule]) -> Vec<String> {
    let mut names: Vec<String> = rules.iter().map(plain_readings::name).collect();
    names.dedup();
    names
}

/// Says which services have routes that are not judged one by one.
#[must_use]
pub fn routes_over_limit(scope: &GuardScope) -> Option<String> {
    (!scope.services_over_limit.is_empty()).then(|| {
        format!(
            "There are too many routes in {} to judge each one, so harm to some of them may go unnoticed",
            listed(scope.services_over_limit.clone())
        )
    })
}

/// Whether requests were judged only by metrics, which are not kept by route.
fn lacks_traces(scope: &GuardScope) -> bool {
    let mut rules = scope.judged.iter().chain(&scope.unjudged);
    let reads_errors =
        |rule: &GuardRule| rule.source() == Source::Telemetry && rule.metric.ends_with(".error");
    scope.judged.iter().any(reads_errors)
        && !rules.any(|rule| rule.metric.starts_with(SERVER_SPANS))
}

fn completion(scope: &GuardScope, stage: &GuardStage) -> String {
    let mut text = match scope.judged.as_slice() {
        [] => {
            "its watch period has passed, but no guardrail had enough events to judge it".to_owned()
        }
        judged => format!(
            "during its watch period, {} stayed within the limits",
            listed(names(judged))
        ),
    };

    if !scope.judged.is_empty() && scope.routes > 0 {
        let routes = if scope.routes == 1 {
            "route or job"
        } else {
            "routes and jobs"
        };

        text += &format!(", also on {} {routes}", scope.routes);
        text.extend(
            (!scope.services.is_empty()).then(|| format!(" in {}", listed(scope.services.clone()))),
        );
    }

    let mut thin = names(&scope.unjudged);
    thin.extend(scope.thin_route_names.iter().cloned());
    let unnamed = scope
        .thin_routes
        .saturating_sub(scope.thin_route_names.len() as u32);
    thin.extend((unnamed > 0).then(|| format!("{unnamed} more")));
    if !thin.is_empty() {
        let has_other_routes = stage.course.iter().any(|course| {
            course
                .accepted_problems()
                .any(|problem| problem == Problem::RouteMix)
        });
        let lacking = if has_other_routes {
            "comparable events"
        } else {
            "events"
        };
        text += &format!(
            ". Not judged in that period, for lack of {lacking}: {}",
            listed(thin)
        );
    }

    if !scope.unjudged_routes.is_empty() {
        text += ". For a day, harm to those routes proposes a rollback, if they read the flag";
    }
    text.extend(routes_over_limit(scope).map(|sentence| format!(". {sentence}")));
    if lacks_traces(scope) {
        text += ". Single routes were not judged, because that needs guardrails on traces";
    }
    if scope.lacks_earlier_days {
        text += ". The usual tail and a slow drift of all traffic were not judged, because there are no earlier days to compare with";
    }

    if scope.lacks_evaluations {
        text += ". Requests that hang or crash may have gone unnoticed, because the flag's evaluations are not counted";
    }
    text
}

/// What the metrics per user have shown, for a stage beyond 50% and for the completion.
fn per_user(stage: &GuardStage, inputs: &GuardInputs) -> String {
    let is_gated = !(1..=GATHERING_BASIS_POINTS).contains(&stage.next_basis_points);
    if !is_gated {
        return String::new();
    }

    let sentence = |check: &GateCheck| {
        let rule = check.rule.as_ref()?;
        let name = plain_readings::name(rule);
        if !check.passed {
            return Some(format!(". A large loss in {name} was not ruled out"));
        }

        let value = plain_readings::amount(rule, check.value);
        let expected = plain_readings::amount(rule, check.expected);
        Some(format!(
            ". While there was a control, {name} was {value} against {expected}, which rules out a large loss"
        ))
    };

    inputs.user_checks.iter().filter_map(sentence).collect()
}

pub(crate) fn advance(stage: &GuardStage, inputs: &GuardInputs) -> String {
    let [from, to] = [stage.basis_points, stage.next_basis_points].map(number::share);
    let reason = match (stage.next_basis_points, &inputs.scope) {
        _ if inputs.comparisons == 0 => "its time has passed",
        (0, Some(scope)) => &completion(scope, stage),
        (0, None) => "its watch period has passed without harm",
        (_, Some(_)) if inputs.gate.is_empty() => "its time has passed, and no guardrail objects",
        _ if inputs.gate.is_empty() => "its time has passed without harm",
        _ if inputs.gate.iter().all(|check| check.passed) => "the data rule out serious harm",
        _ if stage.next_basis_points > GATHERING_BASIS_POINTS => {
            "the data rule out serious harm, except on routes with too few requests"
        }
        _ => "no harm shows, and this share is too small to tell more",
    };

    let reason = format!("{reason}{}", per_user(stage, inputs));

    match stage.next_basis_points {
        0 => format!("Complete the rollout at {from}: {reason}"),
        _ => format!("Advance the rollout from {from} to {to}: {reason}"),
    }
}

/// Why some totals are not normal.
#[must_use]
pub fn doubt(check: &TotalsCheck) -> String {
    let reading = check.reading.clone().unwrap_or_default();
    match (check.outcome(), &reading.rule) {
        (Outcome::Silent, Some(rule)) => {
            format!(
                "the events for the {} were missing in many recent periods",
                plain_readings::name(rule)
            )
        }
        _ => plain_readings::finding(&reading),
    }
}

/// What an overdue rollout waits for.
fn obstacle(inputs: &GuardInputs, guard: &GuardDecision) -> String {
    let of_harm = guard.findings.first().map(plain_readings::finding);
    let of_totals = || course::doubt(inputs).map(doubt);
    let of_data = || inputs.coverage.first().map(reasons::problem);
    of_harm
        .or_else(of_totals)
        .or_else(of_data)
        .unwrap_or_else(|| "a guardrail keeps it at this stage".to_owned())
}

/// The reason for a turn, and what follows from it. `share` is the variant's afterwards.
pub(crate) fn turn(
    stage: &GuardStage,
    inputs: &GuardInputs,
    guard: &GuardDecision,
    share: u32,
) -> (String, &'static str) {
    let [from, to] = [stage.basis_points, share].map(number::share);
    let step = match share < stage.basis_points {
        true => format!("Step the rollout back from {from} to {to}"),
        false => format!("Keep the rollout at {from}"),
    };

    let finding = guard
        .findings
        .first()
        .map(plain_readings::finding)
        .unwrap_or_default();

    let course = stage.course.as_ref();
    match guard.turn() {
        GuardTurn::StepBack if guard.breach.iter().any(|breach| breach.is_outage) => (
            format!("Pause the rollout at {from}, because both variants got worse: {finding}"),
            "No increase came just before, so this is probably an outage. The rollout steps back if it lasts.",
        ),
        GuardTurn::Overdue if course.is_some_and(course::waits_out_outage) => (
            format!(
                "The rollout is paused at {from}, and both variants are still worse: {finding}"
            ),
            "The cause may not be the flag. The rollout goes on once the metric is normal, and steps back if it is not.",
        ),
        GuardTurn::Overdue
            if course.is_some_and(|course| course.breach.is_none())
                && course::unreported_doubt(inputs).is_some() =>
        {
            (
                format!(
                    "The variant has looked harmful at {from} for {LASTING_DOUBT_PERIODS} periods: {finding}"
                ),
                "The evidence is too weak to reduce its traffic. Cancel the rollout, or advance it if the variant is healthy.",
            )
        }
        GuardTurn::StepBack | GuardTurn::Unspecified => (
            format!("{step}: {finding}"),
            "No control shows whether the flag is the cause. The rollout tries again once the totals are normal.",
        ),
        GuardTurn::Suspect => (
            format!("{step}, as a suspect after a second breach: {finding}"),
            "It stays there until a person resumes or cancels it.",
        ),
        GuardTurn::Retry => (
            format!(
                "Try the rollout again from {from}: no total has been beyond its limit for {HORIZON} periods"
            ),
            "After another breach, it waits for a person.",
        ),
        GuardTurn::Return => (
            format!(
                "Return the rollout from {from} to {to}, because less traffic did not help: {finding}"
            ),
            "Control is as bad as the variant, so the cause is elsewhere. Increases stay paused until the metric is normal.",
        ),
        GuardTurn::Ask if stage.next_needs_approval => (
            format!(
                "The rollout is ready to go from {from} to {}, and waits for approval",
                number::share(stage.next_basis_points)
            ),
            "It keeps its share and its guardrails until a person advances it.",
        ),
        GuardTurn::Ask => (
            format!(
                "The watch at {from} has taken three times as long as planned: {}",
                obstacle(inputs, guard)
            ),
            "A person can complete or cancel it. It also completes by itself if the cause ends.",
        ),
        GuardTurn::Overdue if stage.course.iter().any(|course| course.has_outside_cause) => (
            format!(
                "The rollout is paused at {from}, for a cause that does not depend on its share: {finding}"
            ),
            "It goes on once the metric is normal, or when a person resumes it.",
        ),
        GuardTurn::Restart => (
            format!(
                "Start the stage at {from} again: {} now reports version {}",
                inputs.new_service, inputs.new_version
            ),
            "The evidence so far was about other code.",
        ),
        GuardTurn::Overdue if stage.course.iter().any(|course| course.breach.is_some()) => (
            format!(
                "The rollout has stepped back to {from}, but its totals have not recovered: {finding}"
            ),
            "The cause may not be the flag. The rollout tries again once the totals are normal.",
        ),
        GuardTurn::Overdue if !(1..=inputs.log_time_ms).contains(&stage.deadline_ms) => (
            format!("A guardrail keeps holding the rollout at {from}: {finding}"),
            "It goes on if the cause ends, or if a person advances it.",
        ),
        GuardTurn::Overdue => (
            format!(
                "The rollout has waited at {from} beyond its deadline: {}",
                obstacle(inputs, guard)
            ),
            "It keeps its share and its guardrails, and goes on if the cause ends.",
        ),
    }
}
