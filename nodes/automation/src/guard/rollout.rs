//! What a rollout waits for, and the one thing that a person should do. Any node computes it from the same data as the flag's owner.

use featureops_core::Core;
use featureops_guard::report::{
    plain_readings as wording, reasons as text, rollout_notice as notice,
};
use featureops_guard::{course, gate, protect};
use featureops_proto::timestamp;
use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::rollout::State as Phase;
use featureops_proto::v1::rollout_status::{Advice, Wait};
use featureops_proto::v1::{
    GuardAction, GuardCoverage, GuardInputs, GuardStage, GuardStatus, Rollout, RolloutStatus,
};
use featureops_state::State;
use featureops_state::guards::GuardPlan;
use featureops_state::rollouts::next_stage;
use featureops_state::standing::{Barrier, Reason, Subject};
use featureops_state::traffic::{ActiveHold, Hold, HoldEnd, Mover};
use featureops_text::format::{key_of, share_text};

use super::inputs::{Assessed, proposed_alarm};
use super::names::Names;
use super::read::Window;
use super::{health, incidents, status};
use crate::insights::{hold_text, standing_text};
use crate::learning::millis;

const LOOK_FOR_OUTAGE: &str =
    "Look for an outage. The rollout goes on by itself after the service has recovered";

/// Why a rollout is where it is, and what to do. The words name no command, because the console shows them too.
struct Waiting {
    wait: Wait,
    reason: String,
    advice: Advice,
    advice_text: String,
    /// The number of the decision or incident to look at.
    subject: u64,
    until_ms: Option<i64>,
}

impl Waiting {
    /// A wait that ends without a person.
    fn new(wait: Wait, reason: impl Into<String>) -> Self {
        Self {
            wait,
            reason: reason.into(),
            advice: Advice::Unspecified,
            advice_text: "Nothing to do".to_owned(),
            subject: 0,
            until_ms: None,
        }
    }

    fn advising(self, advice: Advice, text: impl Into<String>) -> Self {
        Self {
            advice,
            advice_text: text.into(),
            ..self
        }
    }

    fn until(self, until_ms: Option<i64>) -> Self {
        Self { until_ms, ..self }
    }

    fn for_incident(self, number: u64) -> Self {
        Self {
            wait: Wait::Person,
            subject: number,
            ..self
        }
        .advising(Advice::ReviewIncident, format!("See incident {number}"))
    }

    fn text(&self) -> String {
        match self.advice {
            Advice::Unspecified => self.reason.clone(),
            _ => format!("{}. {}", self.reason, self.advice_text),
        }
    }

    fn into_status(self, guard: Option<GuardStatus>) -> RolloutStatus {
        RolloutStatus {
            wait: self.wait.into(),
            next_step: self.text(),
            expected_time: self.until_ms.map(timestamp),
            guard,
            reason: self.reason,
            advice_text: self.advice_text,
            advice: self.advice.into(),
            subject: self.subject,
        }
    }
}

/// A wait as a person would estimate it, as in `About 3 more days`.
fn time_left(ms: i64) -> String {
    let minutes = (ms as f64 / 60_000.0).ceil();
    let hours = minutes / 60.0;

    if hours >= 48.0 {
        format!("About {:.0} more days", hours / 24.0)
    } else if hours >= 2.0 {
        format!("About {hours:.0} more hours")
    } else if minutes > 1.0 {
        format!("About {minutes:.0} more minutes")
    } else {
        "About one more minute".to_owned()
    }
}

/// The cause of a rollback, with its decision and its incident.
fn rollback_cause(state: &State, rollout: &Rollout) -> Option<String> {
    let (environment, flag) = featureops_state::rollouts::parse_name(&rollout.name).ok()?;
    let trip = state
        .flag(environment, flag)?
        .trip
        .or(rollout.undone.clone())?;

    let mut incidents = state.incidents_since(millis(trip.time));
    let incident = incidents.find(|incident| {
        incident
            .value
            .actions
            .iter()
            .any(|action| action.decision == trip.decision)
    });

    let records = match (key_of(&trip.decision), incident) {
        ("", _) => String::new(),
        (decision, None) => format!(". See decision {decision}"),
        (decision, Some(incident)) => {
            format!(". See decision {decision} and incident {}", incident.id)
        }
    };

    let reason = Names::new(state, environment).trip_reason(&trip);
    (!reason.is_empty()).then(|| format!("{reason}{records}"))
}

/// What the guardrail found when it last reduced the variant's traffic.
fn reduction_cause(state: &State, plan: &GuardPlan) -> Option<String> {
    let mut decisions = state.flag_decisions(&plan.environment, &plan.flag);
    decisions.find_map(|decision| {
        let guard = decision
            .guard
            .as_ref()
            .filter(|guard| guard.action() > GuardAction::Hold)?;
        let finding =
            Names::new(state, &plan.environment).finding(wording::leading(&guard.findings)?);
        Some(format!(
            ", by decision {}: {finding}",
            key_of(&decision.name)
        ))
    })
}

/// The wait for any hold, without what the guardrails have seen.
fn for_hold(flag: &str, active: &ActiveHold) -> Waiting {
    let reason = format!(
        "It waits, because {}",
        hold_text::cause_and_end(flag, active)
    );
    match active.end {
        HoldEnd::Answer(number) => for_decision(number, reason),
        _ if active.hold == Hold::LeftPause => Waiting::new(Wait::Person, reason)
            .advising(Advice::ResumeFlag, "After the fix, resume the flag"),
        HoldEnd::FreezeRemoved(number) => Waiting::new(Wait::Person, reason).advising(
            Advice::Unspecified,
            format!("To go on, remove freeze {number}"),
        ),
        _ if active.needs_person() => Waiting::new(Wait::Person, reason)
            .advising(Advice::Unspecified, "A person must end that hold"),
        _ if active.hold == Hold::Freeze => {
            Waiting::new(Wait::Freeze, reason).until(active.until_ms())
        }
        _ => Waiting::new(Wait::Guardrail, reason).until(active.until_ms()),
    }
}

fn for_decision(number: u64, reason: String) -> Waiting {
    Waiting {
        subject: number,
        ..Waiting::new(Wait::Person, reason)
    }
    .advising(
        Advice::ReviewDecision,
        format!("A person must approve or reject decision {number}"),
    )
}

/// The wait for a hold that a guardrail or the kill switch has left to a person, with its evidence.
fn for_harm(
    state: &State,
    rollout: &Rollout,
    plan: &GuardPlan,
    active: &ActiveHold,
) -> Option<Waiting> {
    let waiting = |reason: String| Waiting::new(Wait::Person, reason);
    match active.hold {
        Hold::KillSwitch | Hold::Rollback => {
            let cause = rollback_cause(state, rollout)
                .unwrap_or_else(|| "The flag was rolled back".to_owned());
            let advice = "After the fix, resume the flag. It starts again from the first stage";
            Some(waiting(cause).advising(Advice::ResumeFlag, advice))
        }
        Hold::Reduction => {
            let reason = format!(
                "A guardrail has lowered its share{}",
                reduction_cause(state, plan).unwrap_or_default()
            );
            let advice = "Cancel the rollout, and fix the variant";
            Some(waiting(reason).advising(Advice::Cancel, advice))
        }
        Hold::StepBack if active.needs_person() => {
            let reason = format!(
                "It is a suspect, because service-wide metrics got worse during it twice: {}",
                notice::doubt(rollout.course.as_ref()?.breach.as_ref()?)
            );
            let advice = "To try again, resume the rollout. That accepts the metrics of the last hour as normal";
            Some(waiting(reason).advising(Advice::ResumeRollout, advice))
        }
        _ => None,
    }
}

/// The states that only a person can end.
fn for_person(
    state: &State,
    rollout: &Rollout,
    plan: &GuardPlan,
    holds: &[ActiveHold],
) -> Option<Waiting> {
    if rollout.state() == Phase::Paused {
        let reason = format!("It is paused ({})", rollout.note);
        let waiting = Waiting::new(Wait::Person, reason);
        return Some(waiting.advising(Advice::ResumeRollout, "To go on, resume the rollout"));
    }

    holds
        .iter()
        .find_map(|active| for_harm(state, rollout, plan, active))
}

/// The wait of a rollout whose variant no user gets, so that its guardrails get no evidence.
/// One without guardrails waits only for a prerequisite.
fn for_barrier(state: &State, plan: &GuardPlan) -> Option<Waiting> {
    let standings = state.flag_standings(&plan.environment, &plan.flag);
    let standing = standings
        .iter()
        .find(|standing| standing.subject == Subject::Rollout)?;
    let mut reasons = standing.reasons.iter();
    let barrier = reasons.find(|reason| match reason {
        Reason::NoUsers(Barrier::Prerequisite { .. }) => true,
        Reason::NoUsers(_) => !plan.rules.is_empty(),
        _ => false,
    })?;

    let reason = format!(
        "It cannot go on by itself: {}",
        standing_text::cause(standing, barrier)
    );
    Some(
        Waiting::new(Wait::Person, reason)
            .advising(Advice::Cancel, "Change that, or cancel the rollout"),
    )
}

/// The question that the rollout has put to a person at this stage, if any.
fn question(rollout: &Rollout) -> Option<Waiting> {
    rollout.course.as_ref().filter(|course| course.has_asked)?;

    Some(match next_stage(rollout) {
        Some(next) => Waiting::new(
            Wait::Person,
            format!(
                "It is ready for {}, and that stage needs approval",
                share_text(next.basis_points)
            ),
        )
        .advising(Advice::Advance, "To approve it, advance the rollout"),
        None => Waiting::new(
            Wait::Person,
            "Its watch has taken three times as long as planned",
        )
        .advising(
            Advice::Advance,
            "If the variant is not the cause, complete the rollout by advancing it",
        ),
    })
}

/// The wait after a step back.
fn for_breach(inputs: &GuardInputs) -> Option<Waiting> {
    let course = inputs.stage.as_ref()?.course.as_ref()?;
    let breach = notice::doubt(course.breach.as_ref()?);

    let reason = if course.has_outside_cause {
        format!(
            "Increases are paused for a cause outside the variant, since less traffic did not help: {breach}"
        )
    } else if course::waits_out_outage(course) {
        format!("Increases are paused, because both variants got worse: {breach}")
    } else {
        format!("It has stepped back, and tries again once this has passed: {breach}")
    };

    let mut problems = inputs.coverage.iter();
    if let Some(lost) = problems.find(|coverage| coverage.problem() == Problem::LostTelemetry) {
        let reason = format!("{reason}. It is held, because {}", text::problem(lost));
        let waiting = Waiting::new(Wait::Guardrail, reason);
        return Some(waiting.advising(Advice::CheckData, health::AFTER_LOSS));
    }

    let advice = match course::doubt(inputs) {
        Some(_) => LOOK_FOR_OUTAGE,
        None => "Nothing to do. Service-wide metrics show no harm now",
    };
    Some(Waiting::new(Wait::Guardrail, reason).advising(Advice::Unspecified, advice))
}

fn for_course(inputs: &GuardInputs) -> Option<Waiting> {
    if let Some(check) = course::doubt(inputs) {
        let reason = format!(
            "It waits until service-wide metrics are normal: {}",
            notice::doubt(check)
        );
        return Some(
            Waiting::new(Wait::Guardrail, reason).advising(Advice::Unspecified, LOOK_FOR_OUTAGE),
        );
    }

    let is_last = inputs
        .stage
        .as_ref()
        .is_some_and(|stage| stage.next_basis_points == 0);
    let number = inputs.open_incident;

    (is_last && number != 0).then(|| for_open_incident(number))
}

fn for_open_incident(number: u64) -> Waiting {
    Waiting::new(
        Wait::Person,
        format!("It completes once incident {number} is resolved"),
    )
    .for_incident(number)
}

/// An open incident also keeps a rollout without guardrails from completing.
fn for_completion(state: &State, plan: &GuardPlan, stage: &GuardStage) -> Option<Waiting> {
    let is_due = stage.next_basis_points == 0 && stage.due_ms <= state.log_time_ms();
    let course = stage.course.as_ref().filter(|_| is_due)?;
    incidents::open_about(state, plan, course.overruled_ms).map(for_open_incident)
}

/// The wait for a check of the gate that has not passed yet.
fn for_evidence(inputs: &GuardInputs, obstacle: &GuardCoverage, name: &str) -> Waiting {
    let detail = &obstacle.detail;

    let (reason, periods) = match inputs
        .user_checks
        .iter()
        .find(|check| check.rule == obstacle.rule)
    {
        Some(check) if check.doubtful => (format!("Increases are paused, because {detail}"), None),
        Some(check) => (format!("There are {detail}"), check.periods_needed),
        None if inputs.gate.first().is_some_and(gate::looks_gross) => (
            format!("The {name} may be much worse, and more data will tell: {detail}"),
            None,
        ),
        None => (
            format!("It needs more data on the {name}: {detail}"),
            inputs
                .gate
                .first()
                .and_then(|check| gate::periods_left(inputs, check)),
        ),
    };

    match periods.map(|periods| periods.ceil() as i64 * inputs.period_ms) {
        Some(left_ms) => Waiting::new(Wait::Evidence, format!("{reason}. {}", time_left(left_ms)))
            .until(Some(inputs.log_time_ms + left_ms)),
        None => Waiting::new(Wait::Evidence, reason),
    }
}

fn for_problem(names: Names<'_>, inputs: &GuardInputs, obstacle: &GuardCoverage) -> Waiting {
    let named = names.problem(obstacle);
    let problem = text::problem(&named);
    let name = named.rule.as_ref().map(wording::name).unwrap_or_default();
    let needs_person =
        |reason: &str| Waiting::new(Wait::Person, format!("It cannot go on by itself: {reason}"));
    let checked = "If the variant looks healthy to you, advance the rollout";

    match obstacle.problem() {
        Problem::Unproven => for_evidence(inputs, obstacle, &name),
        Problem::RouteMix => needs_person(&problem).advising(
            Advice::Advance,
            "If that is intended, advance the rollout. It asks only once",
        ),
        Problem::Undecided => needs_person(&format!("for the {name}, {}", obstacle.detail))
            .advising(Advice::Advance, checked),
        Problem::DominantUser | Problem::SampleMismatch => {
            needs_person(&problem).advising(Advice::Advance, checked)
        }
        Problem::Vanished | Problem::ProbableHarm => needs_person(&problem).advising(
            Advice::Cancel,
            "Unless that is intended, cancel the rollout",
        ),
        Problem::LostTelemetry => {
            Waiting::new(Wait::Guardrail, format!("It is held, because {problem}"))
                .advising(Advice::CheckData, health::AFTER_LOSS)
        }
        Problem::NoData => Waiting::new(Wait::Guardrail, format!("Data are missing: {problem}"))
            .advising(
                Advice::CheckData,
                "It goes on once they arrive. Check what the guardrails receive",
            ),
        Problem::Unspecified | Problem::Waiting | Problem::WarmingUp | Problem::Thin => {
            Waiting::new(
                Wait::Evidence,
                format!("It waits for data on the {name}: {}", obstacle.detail),
            )
        }
    }
}

/// The wait for a person's answer to a guardrail that may not act alone.
fn for_proposal(state: &State, plan: &GuardPlan) -> Waiting {
    let cause = reduction_cause(state, plan).unwrap_or_default();

    match status::proposal(state, plan).and_then(|(number, _)| number.parse::<u64>().ok()) {
        Some(number) => for_decision(
            number,
            format!("A guardrail proposes to reduce its traffic{cause}"),
        ),
        None => Waiting::new(
            Wait::Person,
            format!("A guardrail has found harm, and may only record it{cause}"),
        )
        .advising(
            Advice::Cancel,
            "Unless that is intended, cancel the rollout",
        ),
    }
}

/// The wait for a person's answer to an alarm that may not roll back alone.
fn for_alarm(state: &State, plan: &GuardPlan) -> Option<Waiting> {
    let number: u64 = key_of(&proposed_alarm(state, plan)?.name).parse().ok()?;
    let reason = "An alarm proposes to roll it back".to_owned();
    Some(for_decision(number, reason))
}

fn for_guardrails(state: &State, plan: &GuardPlan, assessed: &Assessed) -> Option<Waiting> {
    let Assessed {
        inputs, assessment, ..
    } = assessed;

    let names = Names::new(state, &plan.environment);
    if inputs.proposal_pending {
        return Some(for_proposal(state, plan));
    }
    if let Some(waiting) = for_breach(inputs) {
        return Some(waiting);
    }
    if let Some(harm) = protect::harm(assessment) {
        let reason = format!(
            "Increases are paused while this lasts: {}",
            names.finding(harm)
        );
        return Some(Waiting::new(Wait::Guardrail, reason));
    }
    if let Some(obstacle) = protect::obstacle(inputs) {
        return Some(for_problem(names, inputs, obstacle));
    }

    let reason = if inputs.scope.is_some() && assessment.is_rising() {
        Some("Increases are paused, because a guarded metric may be rising towards its limit")
    } else {
        protect::is_held(&plan.progress)
            .then_some("Its guardrails show no harm now, so increases resume shortly")
    };

    for_course(inputs).or(reason.map(|reason| Waiting::new(Wait::Guardrail, reason)))
}

/// Why a rollout cannot go on by itself, as far as that is recorded. `None` also if its flag is tripped.
#[must_use]
pub fn stalled(state: &State, environment: &str, flag: &str) -> Option<String> {
    let rollout = state.rollout(environment, flag).filter(|rollout| {
        rollout.end_time.is_none()
            && (rollout.state() != Phase::RolledBack || rollout.undone.is_some())
    })?;
    let plan = state.guard_plan(environment, flag)?;

    let problem = || {
        let mut health = health::of_flag(state, &plan)?.value;
        health::name_users(state, (environment, flag), &mut health.problems);
        health::named_summary(state, environment, &health)
    };

    let holds = state.holds_against(environment, flag, Mover::Stage);
    for_person(state, &rollout, &plan, &holds)
        .map(|waiting| waiting.text())
        .or_else(problem)
        .or_else(|| question(&rollout).map(|waiting| waiting.text()))
}

/// The open incident that keeps a rollout from completing, or that reports it as overdue.
pub(crate) fn holding_incident(state: &State, environment: &str, flag: &str) -> Option<u64> {
    let rollout = state.rollout(environment, flag)?;
    let course = rollout.course.as_ref()?;
    if !course.is_overdue && next_stage(&rollout).is_some() {
        return None;
    }

    let plan = state.guard_plan(environment, flag)?;
    if plan.rules.is_empty() {
        let stage = state.rollout_stage(environment, flag)?;
        return for_completion(state, &plan, &stage).map(|waiting| waiting.subject);
    }
    incidents::open_about(state, &plan, course.overruled_ms)
}

/// Whatever has called for a person in the inbox does so in the status too, so that a pipeline does not wait for it.
fn with_inbox(state: &State, rollout: &Rollout, plan: &GuardPlan, waiting: Waiting) -> Waiting {
    let Some(course) = rollout
        .course
        .as_ref()
        .filter(|_| waiting.wait != Wait::Person)
    else {
        return waiting;
    };

    if let Some(number) = incidents::open_about(state, plan, course.overruled_ms) {
        // The incident of an overdue rollout points back to this status, so the way on is named here.
        let reason = format!("{}. See incident {number}", waiting.reason);
        let reported = Waiting::new(Wait::Person, reason).until(waiting.until_ms);

        return match (waiting.advice, waiting.wait) {
            (Advice::Unspecified, Wait::Evidence) => reported.advising(
                Advice::Advance,
                "To go on without that evidence, advance the rollout",
            ),
            (Advice::Unspecified, _) => waiting.for_incident(number),
            (advice, _) => reported.advising(advice, waiting.advice_text),
        };
    }

    if let Some(question) = question(rollout).filter(|_| next_stage(rollout).is_none()) {
        return Waiting {
            reason: format!("{}. {}", question.reason, waiting.reason),
            ..question
        };
    }

    // Data that have not arrived may still come, so they call for nobody.
    let health =
        health::of_flag(state, plan).filter(|stored| stored.update_ms > course.overruled_ms);
    let mut problems = health.iter().flat_map(|stored| &stored.value.problems);

    match problems.find(|coverage| coverage.problem() != Problem::NoData) {
        Some(problem) => for_problem(
            Names::new(state, &plan.environment),
            &GuardInputs::default(),
            problem,
        ),
        None => waiting,
    }
}

/// The wait of a rollout that nothing objects to.
fn for_time(stage: &GuardStage) -> Waiting {
    let share = share_text(stage.next_basis_points);
    let reason = match stage.next_basis_points {
        0 => "It completes when its watch period has passed".to_owned(),
        _ if stage.next_needs_approval => {
            format!("It asks for approval of {share} when this stage's time has passed")
        }
        _ => format!("It goes to {share} when this stage's time has passed"),
    };

    Waiting::new(Wait::Time, reason).until(Some(stage.due_ms))
}

/// `None` if the rollout has ended, unless it has completed and its flag is tripped.
#[must_use]
pub fn measure(
    core: &Core,
    environment: &str,
    flag: &str,
    rollout: &Rollout,
) -> Option<RolloutStatus> {
    if rollout.state() == Phase::Completed {
        let trip = core
            .replica
            .read(|state| state.flag(environment, flag))?
            .trip?;
        let reason = format!(
            "The kill switch or a rollback has stopped the flag ({}), so everyone gets its safe variant",
            trip.reason
        );
        let waiting = Waiting::new(Wait::Person, reason)
            .advising(Advice::ResumeFlag, "After the fix, resume the flag");
        return Some(waiting.into_status(None));
    }

    if rollout.undone.is_some() && rollout.end_time.is_none() {
        let waiting = core.replica.read(|state| {
            let holds = state.holds_against(environment, flag, Mover::Stage);
            for_person(state, rollout, &GuardPlan::default(), &holds)
        })?;
        return Some(waiting.into_status(None));
    }

    let (plan, stage, mut guard) = core.replica.read(|state| {
        let guard = status::describe(state, environment, flag).and_then(|guard| guard.status);
        Some((
            state.guard_plan(environment, flag)?,
            state.rollout_stage(environment, flag)?,
            guard,
        ))
    })?;
    let assessed = guard
        .as_mut()
        .map(|guard| status::measure_evidence(&Window::last(core, environment, 0), &plan, guard));

    let mut waiting = core.replica.read(|state| {
        let guarded = || {
            let waiting = for_guardrails(state, &plan, assessed.as_ref()?)?;
            Some(with_inbox(state, rollout, &plan, waiting))
        };

        let holds = state.holds_against(environment, flag, Mover::Stage);
        let left_to_person = holds.iter().find(|active| active.needs_person());

        for_person(state, rollout, &plan, &holds)
            .or_else(|| for_alarm(state, &plan))
            .or_else(|| for_barrier(state, &plan))
            .or_else(|| {
                // What the guardrails see explains a wait, but must not promise an end that needs a person.
                guarded().filter(|waiting| left_to_person.is_none() || waiting.wait == Wait::Person)
            })
            .or_else(|| question(rollout))
            .or_else(|| for_completion(state, &plan, &stage))
            .or_else(|| Some(for_hold(flag, left_to_person.or(holds.first())?)))
            .unwrap_or_else(|| for_time(&stage))
    });

    let scope = assessed
        .as_ref()
        .and_then(|assessed| assessed.inputs.scope.as_ref());
    if let Some(sentence) = scope.and_then(notice::routes_over_limit) {
        waiting.reason = format!("{}. {sentence}", waiting.reason);
    }

    let delay_ms = core
        .replica
        .read(|state| state.coming_stage_delay_ms(environment, flag));
    waiting.until_ms = waiting
        .until_ms
        .map(|time_ms| time_ms.max(stage.due_ms + delay_ms));
    Some(waiting.into_status(guard))
}
