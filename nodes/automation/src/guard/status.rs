//! A guarded flag's status. Any node computes it from the same data as the owner.

use featureops_core::Core;
use featureops_guard::{policy, text};
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::{Guard, GuardAction, GuardModel, GuardRule, GuardStatus};
use featureops_proto::{Collection, Name};
use featureops_state::State;
use featureops_state::guards::GuardPlan;
use featureops_state::store::{ABSENT, record_name};

use super::baselines;
use super::read::{self, Window};

/// A flag's guardrails and state, without readings. `None` if it has no guardrails.
pub fn describe(state: &State, environment: &str, flag: &str) -> Option<Guard> {
    let stored = state.stored::<Guard>(environment, flag);
    let plan = state.guard_plan(environment, flag).unwrap_or_default();
    if stored.is_none() && plan.rules.is_empty() {
        return None;
    }
    let (guard, etag) =
        stored.map_or_else(|| (Guard::default(), ABSENT.to_owned()), |stored| (stored.value, stored.etag));
    let (owner_node, owner_epoch) =
        state.guard_owner(environment, flag).map_or((0, 0), |(owner, epoch)| (owner.value.node, epoch));
    let name = match plan.progress.action() {
        _ if plan.tripped => "rolled_back",
        _ if !plan.active => "inactive",
        GuardAction::RemoveArm => "arm_removed",
        GuardAction::StepDown => "stepped_down",
        _ if plan.progress.hold_until_ms > state.log_time_ms() => "held",
        _ => "watching",
    };
    let last = Some(plan.progress.last_decision).filter(|number| *number != 0);
    let status = GuardStatus {
        state: name.to_owned(),
        owner_node,
        owner_epoch,
        autonomy: plan.autonomy.into(),
        control: plan.control().to_owned(),
        experiment_rules: plan.experiment_rules,
        last_decision: last
            .map(|number| Name::format(environment, Collection::Decisions, number))
            .unwrap_or_default(),
        ..GuardStatus::default()
    };
    Some(Guard { name: record_name::<Guard>(environment, flag), etag, status: Some(status), ..guard })
}

fn missing(plan: &GuardPlan, rule: &GuardRule) -> String {
    let hint = match (plan.has_control(), rule.source()) {
        (false, _) => "Check the metric's name.".to_owned(),
        (true, Source::Outcomes) if plan.experiment != 0 => {
            "Only outcomes of enrolled users count.".to_owned()
        }
        (true, Source::Outcomes) => {
            "Outcomes need the targeting key, and the attributes that the flag's rules read.".to_owned()
        }
        (true, _) => format!(
            "Telemetry needs the attribute feature_flag.{}, and a counter needs per=METRIC.",
            plan.flag
        ),
    };
    format!("No recent data to compare for {}. {hint}", text::rule(rule))
}

fn model_note(rule: &GuardRule, model: &GuardModel) -> Option<String> {
    let (name, lstm, seasonal) =
        (text::rule(rule), text::digits(model.lstm_error, 3), text::digits(model.baseline_error, 3));
    if !model.failure.is_empty() {
        return Some(format!("No LSTM for {name}: {}.", model.failure));
    }
    let used = if model.digest.is_empty() { "the seasonal baseline" } else { "the LSTM" };
    (model.baseline_error > 0.0)
        .then(|| format!("{name} uses {used}. Backtest error: LSTM {lstm}, seasonal {seasonal}."))
}

/// Adds the current readings.
pub fn measure(core: &Core, environment: &str, flag: &str, status: &mut GuardStatus) {
    let Some(plan) = core.replica.read(|state| state.guard_plan(environment, flag)) else { return };
    let inputs = read::inputs(core, &plan);
    for arm in inputs.arms.iter().skip(1) {
        let verdict = policy::judge(&inputs, &arm.variant);
        if plan.active && verdict.breach_probability > status.breach_probability {
            status.breach_probability = verdict.breach_probability;
        }
        for series in inputs.series.iter().filter(|series| series.variant == arm.variant) {
            let finding = verdict.findings.iter().find(|finding| finding.rule == series.rule).cloned();
            status.readings.extend(finding.or_else(|| policy::reading(series, 0)));
        }
    }
    let window = Window::last(core, environment, baselines::RECENT_PERIODS);
    let rules = window.rules(&plan);
    if !plan.has_control() {
        status.notes.push(
            "No users are split between control and a variant, so all traffic is compared with its own past."
                .to_owned(),
        );
        for rule in &rules {
            let baseline = baselines::load(&window, rule, inputs.change_ms);
            status.readings.extend(
                baseline.and_then(|(baseline, _)| policy::against_baseline(&baseline, window.period_ms)),
            );
            let id = baselines::series_id(rule, window.period_ms);
            let model = core.replica.read(|state| state.stored::<GuardModel>(environment, &id));
            status.notes.extend(model.and_then(|model| model_note(rule, &model.value)));
        }
    }
    for rule in &plan.rules {
        let mut measured = status.readings.iter().filter_map(|reading| reading.rule.as_ref());
        if !measured.any(|own| {
            own == rule || rule.metric.strip_suffix('*').is_some_and(|stem| own.metric.starts_with(stem))
        }) {
            status.notes.push(missing(&plan, rule));
        }
    }
}
