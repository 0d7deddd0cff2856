//! A guarded flag's status. Any node computes it from the same data as the owner.

use std::collections::BTreeSet;

use featureops_core::Core;
use featureops_guard::data::periods;
use featureops_guard::report::{names, plain_readings as wording, reasons as text};
use featureops_guard::{ALL_TRAFFIC, protect};
use featureops_proto::v1::decision::Status;
use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::guard_rule::OnMissing;
use featureops_proto::v1::{
    AutonomyLevel, Guard, GuardAction, GuardCoverage, GuardModel, GuardRule, GuardStatus,
};
use featureops_proto::{Collection, Name, id_of, timestamp};
use featureops_state::State;
use featureops_state::guards::GuardPlan;
use featureops_state::guards::series::{self, BY_USER, SUMS};
use featureops_state::store::{ABSENT, record_name};
use featureops_state::traffic::Hold;

use super::inputs::Assessed;
use super::names::Names;
use super::read::Window;
use super::{baselines, health, inputs, like_for_like};

const MAX_CHECKS: usize = 16;
/// The periods over which the share of sampled traces is stated.
const SAMPLE_PERIODS: i64 = 5;

fn note(coverage: &GuardCoverage) -> String {
    format!("{}.", text::problem(coverage))
}

/// A note on how a guardrail is covered, also where that is no problem.
fn coverage_note(coverage: &GuardCoverage) -> String {
    match coverage.problem() {
        Problem::Unspecified => {
            format!(
                "{}: {}.",
                coverage.rule.as_ref().map(names::rule).unwrap_or_default(),
                coverage.detail
            )
        }
        Problem::Thin => format!(
            "The share is too small to judge {} yet.",
            coverage.rule.as_ref().map(names::rule).unwrap_or_default()
        ),

        Problem::Waiting => format!("No recent data to compare yet: {}", note(coverage)),
        _ => note(coverage),
    }
}

/// The number and action of the strongest guard decision that waits for a person.
pub(super) fn proposal<'a>(state: &'a State, plan: &GuardPlan) -> Option<(&'a str, GuardAction)> {
    let proposed = state
        .flag_decisions(&plan.environment, &plan.flag)
        .filter(|old| old.status() == Status::Proposed);
    let guard_proposals = proposed.filter_map(|old| {
        Some((
            id_of(&old.name, Collection::Decisions),
            old.guard.as_ref()?.action(),
        ))
    });
    guard_proposals.max_by_key(|(_, action)| *action)
}

/// What ends a state: an event, or an action by a person.
fn next_step(state: &State, plan: &GuardPlan, name: &str, problems: &[GuardCoverage]) -> String {
    let flag = &plan.flag;
    let last = plan.progress.last_decision;
    let growth = if plan.progress.held_ms != 0 {
        "Growth is held, and resumes by itself"
    } else {
        "This ends"
    };

    match (name, proposal(state, plan)) {
        ("rolled_back", _) => "A person must resume the flag".to_owned(),
        (_, Some((number, _))) => format!("A person must approve or reject decision {number}"),
        ("stepped_down" | "arm_removed", _) => {
            format!("Growth waits until a person sets the flag's shares or reverts decision {last}")
        }
        ("no_data", _) if health::has_lost(problems) => {
            format!(
                "{growth} once nothing has been lost for a while. Harm that is seen still counts"
            )
        }
        ("no_data", _) => format!(
            "{growth} when data arrives. To do without a guardrail's data, let it ignore missing data"
        ),
        ("sample_mismatch", _) => format!(
            "{growth} when the events match the split. To go on anyway, let the guardrail ignore missing data"
        ),
        ("dominant_user" | "undecided", _) => format!(
            "{growth} when the data rule out serious harm. To go on anyway, change the flag's share or the guardrail"
        ),
        ("untagged", _) => format!(
            "Its events do not name the flag, so harm to a small share can pass. Add OpenFeature's OpenTelemetry hook, or the attribute feature_flag.{flag}"
        ),
        ("observing", _) => "Its autonomy lets it neither act nor propose".to_owned(),
        ("collecting", _) => "It can act once enough events have arrived".to_owned(),
        ("held", _) if plan.progress.held_ms != 0 => {
            format!(
                "{growth} once every guardrail has warmed up and shows neither harm nor a rising trend"
            )
        }
        ("held", _) => {
            format!(
                "Traffic increases resume at {}",
                featureops_text::words::time(Some(&timestamp(plan.progress.hold_until_ms)))
            )
        }
        _ => String::new(),
    }
}

/// How to follow the next step and the notes on the command line.
fn hints(state: &State, plan: &GuardPlan, name: &str, problems: &[GuardCoverage]) -> Vec<String> {
    let resume = format!("resume {} --reason TEXT", plan.flag);
    let mut hints = match name {
        "rolled_back" => {
            let command = wording::command_line(&plan.environment, &resume);
            return vec![format!("To resume the flag: {command}")];
        }
        "observing" => vec!["See 'featureops autonomy --help'.".to_owned()],
        "no_data" | "sample_mismatch" if !health::has_lost(problems) => {
            vec!["To do without a guardrail's data, set it again with missing=ignore.".to_owned()]
        }
        _ => Vec::new(),
    };

    for hint in problems
        .iter()
        .flat_map(|problem| health::commands(state, plan, problem))
    {
        if !hints.contains(&hint) {
            hints.push(hint);
        }
    }
    hints
}

/// The state of a guard without a recorded problem, as far as the presence of events tells it.
fn calm_state(state: &State, plan: &GuardPlan) -> &'static str {
    let since_ms =
        state.log_time_ms() - i64::from(plan.window_periods) * state.telemetry_period_ms();
    let has_events = |flag: &str| {
        [&BY_USER, &SUMS].iter().any(|kind| {
            !state
                .aggregates(kind, &[&plan.environment, flag], since_ms)
                .is_empty()
        })
    };
    match () {
        () if plan.autonomy < AutonomyLevel::A2Recommend => "observing",
        () if has_events(&plan.flag) => "watching",
        () if !has_events(ALL_TRAFFIC) => "collecting",
        () if state.guard_shape(plan).served.len() > 1 => "untagged",
        () => "watching",
    }
}

/// A flag's guardrails and state, without readings. `None` if it has no guardrails.
pub fn describe(state: &State, environment: &str, flag: &str) -> Option<Guard> {
    let stored = state.stored::<Guard>(environment, flag);
    let plan = state.guard_plan(environment, flag).unwrap_or_default();
    if stored.is_none() && plan.rules.is_empty() {
        return None;
    }
    let (guard, etag) = stored.map_or_else(
        || (Guard::default(), ABSENT.to_owned()),
        |stored| (stored.value, stored.etag),
    );

    let (owner_node, owner_epoch) = state
        .guard_owner(environment, flag)
        .map_or((0, 0), |(owner, epoch)| (owner.value.node, epoch));
    let mut problems = health::of_flag(state, &plan)
        .map(|stored| stored.value.problems)
        .unwrap_or_default();
    health::name_users(state, (environment, flag), &mut problems);
    let rollout = state
        .rollout(environment, flag)
        .filter(|rollout| rollout.end_time.is_none());
    let is_paused = || {
        let holds = state.holds(environment, flag);
        holds
            .iter()
            .any(|active| matches!(active.hold, Hold::Pause | Hold::Blindness))
    };
    let name = match plan.progress.action() {
        _ if plan.tripped => "rolled_back",
        _ if !plan.active => "inactive",
        GuardAction::RemoveArm => "arm_removed",
        GuardAction::StepDown => "stepped_down",
        _ if proposal(state, &plan).is_some_and(|(_, action)| action > GuardAction::Hold) => {
            "proposed"
        }
        _ => match problems.first() {
            Some(first) => health::state_name(first.problem()),
            None if is_paused() => "held",
            None => calm_state(state, &plan),
        },
    };

    let last = Some(plan.progress.last_decision).filter(|number| *number != 0);
    let status = GuardStatus {
        state: name.to_owned(),
        next_step: next_step(state, &plan, name, &problems),
        notes: problems
            .iter()
            .map(|problem| note(&Names::new(state, environment).problem(problem)))
            .collect(),
        hints: hints(state, &plan, name, &problems),
        coverage: problems,
        owner_node,
        owner_epoch,
        autonomy: plan.autonomy.into(),
        control: plan.control().to_owned(),
        experiment_rules: plan.experiment_rules.clone(),
        rollout_rules: rollout
            .map(|rollout| rollout.guardrails)
            .unwrap_or_default(),
        last_decision: last
            .map(|number| Name::format(environment, Collection::Decisions, number))
            .unwrap_or_default(),
        ..GuardStatus::default()
    };

    Some(Guard {
        name: record_name::<Guard>(environment, flag),
        etag,
        status: Some(status),
        ..guard
    })
}

fn model_note(window: &Window<'_>, rule: &GuardRule) -> Option<String> {
    let id = baselines::series_id(rule, window.period_ms);
    let model = window
        .core
        .replica
        .read(|state| state.stored::<GuardModel>(window.environment, &id))?
        .value;

    let name = names::rule(rule);
    let lstm = names::digits(model.lstm_error, 3);
    let seasonal = names::digits(model.baseline_error, 3);
    if !model.failure.is_empty() {
        return Some(format!("No LSTM for {name}: {}.", model.failure));
    }
    let used = if model.digest.is_empty() {
        "the seasonal baseline"
    } else {
        "the LSTM"
    };

    (model.baseline_error > 0.0)
        .then(|| format!("{name} uses {used}. Backtest error: LSTM {lstm}, seasonal {seasonal}."))
}

/// The state of a guard that has no recorded problem. It is watching only if it would act.
fn present_state<'a>(all: &[GuardCoverage], calm: &'a str) -> &'a str {
    let matters = |coverage: &&GuardCoverage| {
        coverage
            .rule
            .as_ref()
            .is_some_and(|rule| rule.on_missing() != OnMissing::Ignore)
    };
    let lacks_data = |coverage: &GuardCoverage| {
        !matches!(coverage.problem(), Problem::Unspecified | Problem::Unproven)
    };
    match all.iter().find(|coverage| protect::is_blind(coverage)) {
        Some(blind) => health::state_name(blind.problem()),
        None if all.iter().filter(matters).any(lacks_data)
            || (!all.is_empty() && all.iter().all(lacks_data)) =>
        {
            "collecting"
        }
        None => calm,
    }
}

pub(super) fn measure_evidence(
    window: &Window<'_>,
    plan: &GuardPlan,
    status: &mut GuardStatus,
) -> Assessed {
    let Assessed {
        mut inputs,
        assessment,
        ..
    } = inputs::assess(window.core, plan, Vec::new(), 0);

    window.core.replica.read(|state| {
        health::name_users(state, (&plan.environment, &plan.flag), &mut inputs.coverage)
    });
    status.gate = inputs
        .user_checks
        .iter()
        .chain(inputs.gate.iter().filter(|_| plan.active))
        .take(MAX_CHECKS)
        .cloned()
        .collect();

    status.totals = inputs
        .totals_checks
        .iter()
        .filter(|_| plan.active)
        .take(MAX_CHECKS)
        .cloned()
        .collect();

    // What was lost may have held the failures.
    if health::has_lost(&inputs.coverage) {
        status
            .gate
            .iter_mut()
            .for_each(|check| check.passed = false);
    }

    status.readings = assessment.readings(&inputs);
    status.trends = featureops_guard::trend::trends(&inputs);
    status.breach_probability = assessment.breach_probability().filter(|_| plan.active);

    let is_shown = |coverage: &&GuardCoverage| {
        !coverage.detail.is_empty() && !plan.tripped && (plan.active || inputs.totals.is_empty())
    };
    status.notes = window.core.replica.read(|state| {
        let names = Names::new(state, &plan.environment);
        let shown = inputs.coverage.iter().filter(is_shown);
        shown
            .map(|coverage| coverage_note(&names.problem(coverage)))
            .collect()
    });

    status
        .notes
        .extend(status.readings.iter().filter_map(|reading| {
            Some(format!(
                "The test of {} compared, {}.",
                wording::name(reading.rule.as_ref()?),
                wording::left_out(reading)?
            ))
        }));

    let caveats: BTreeSet<&str> = inputs
        .series
        .iter()
        .filter(|series| series.untrusted)
        .map(|series| series.caveat.as_str())
        .collect();

    let trust = (!caveats.is_empty())
        .then(|| "The option trust-browsers lets that evidence act.".to_owned());
    status.notes.extend(
        caveats
            .into_iter()
            .map(|caveat| format!("Some evidence can only propose, because {caveat}.")),
    );
    status.notes.extend(
        inputs
            .totals
            .iter()
            .filter_map(|totals| model_note(window, totals.rule.as_ref()?)),
    );

    // The owner records a problem at its next check. This answer should not contradict its own notes until then.
    if matches!(
        status.state.as_str(),
        "watching" | "collecting" | "untagged"
    ) {
        status.state = present_state(&inputs.coverage, &status.state).to_owned();
        status.next_step = window
            .core
            .replica
            .read(|state| next_step(state, plan, &status.state, &inputs.coverage));
    }

    let read_hints = |state: &State| hints(state, plan, &status.state, &inputs.coverage);
    status.hints = window.core.replica.read(read_hints);
    status.hints.extend(trust);

    let muted = inputs.rejected.iter().map(text::finding);
    status.notes.extend(muted.map(|finding| {
        format!("A proposal was rejected, so for an hour only twice this harm draws an action: {finding}.")
    }));
    let attribute = window.core.replica.read(|state| {
        state
            .guard_unit_attribute(plan)
            .unwrap_or_default()
            .to_owned()
    });
    let recent = Window::last(window.core, window.environment, periods::HORIZON);
    if let Some(gap) = like_for_like::missing_attribute(&recent, &plan.flag, &attribute) {
        let warning = format!(
            "Moderate harm only leads to a proposal, because {gap}. Add '{attribute}' to the server spans."
        );
        status.notes.push(warning.clone());
        status.warnings.push(warning);
    }

    status.sampled_share = sampled_share(window, plan);
    status.coverage.clone_from(&inputs.coverage);
    Assessed {
        inputs,
        assessment,
        gate: None,
        baseline: None,
    }
}

/// The smallest share of a guardrail's recent events that sampling has kept. `None` if none was sampled.
fn sampled_share(window: &Window<'_>, plan: &GuardPlan) -> Option<f64> {
    let recent = Window::last(window.core, window.environment, SAMPLE_PERIODS);
    window.core.replica.read(|state| {
        let total = |name: &str, column: usize| -> f64 {
            let labels = [window.environment, plan.flag.as_str(), name];
            let points = state.aggregates(&SUMS, &labels, recent.since_ms());
            let values = points.iter().filter_map(|point| point.values.get(column));
            values.sum()
        };
        let share = |rule: &GuardRule| {
            let name = series::name(rule, &rule.metric);
            let sampled = series::sampled(&name);
            let left_out = total(&sampled, 2) - total(&sampled, 1);
            let all = total(&name, 0);
            (left_out > 0.0 && all > left_out).then(|| 1.0 - left_out / all)
        };
        plan.rules.iter().filter_map(share).reduce(f64::min)
    })
}

/// Adds the current readings.
pub fn measure(core: &Core, environment: &str, flag: &str, status: &mut GuardStatus) {
    let Some(plan) = core
        .replica
        .read(|state| state.guard_plan(environment, flag))
    else {
        return;
    };

    let window = Window::last(core, environment, baselines::RECENT_PERIODS);
    measure_evidence(&window, &plan, status);
}
