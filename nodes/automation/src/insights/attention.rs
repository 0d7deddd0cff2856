//! Why an experiment's result calls for a person.

use featureops_decision::error::InputError;
use featureops_decision::inputs::auto_promotes;
use featureops_decision::policies::promotion;
use featureops_decision::result::{Judgement, judge};
use featureops_proto::v1::decision::{Action, Status};
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::{AutonomyLevel, Decision, ExperimentResult, MetricCell, experiment};
use featureops_proto::{Collection, Name, unix_ms};
use featureops_state::{ExperimentView, State};
use featureops_text::format::key_of;
use featureops_text::internal::result::{interval_text, metric_key};

use super::Material;
use super::outcome::{ends_by_itself, has_no_winner, is_exhausted};
use crate::results::ABOUT_LOADS;

/// An experiment without an end and without a verdict waits for a person after eight weeks.
const LONGEST_MS: i64 = 56 * 86_400_000;

/// The effects that each treatment may still have.
fn remaining_effects(result: &ExperimentResult) -> String {
    let Some(primary) = result.metrics.first() else {
        return String::new();
    };
    let effect = |cell: &MetricCell| match (cell.lift_lower, cell.lift_upper) {
        (None, None) => format!("For '{}', no effect is ruled out. ", cell.variant),
        (lower, upper) => {
            let interval = interval_text(lower, upper);
            format!(
                "'{}' changes {} by {interval}; other effects are ruled out. ",
                cell.variant,
                metric_key(primary)
            )
        }
    };
    primary.cells.iter().skip(1).map(effect).collect()
}

/// Why a proposal to ship can no longer be approved. It can wait for days, and the data can turn against it meanwhile.
///
/// # Errors
/// The experiment's result cannot be computed.
pub fn objection(state: &State, proposal: &Decision) -> Result<Option<String>, InputError> {
    let view = Name::parse(&proposal.experiment, Collection::Experiments)
        .ok()
        .filter(|_| proposal.action() == Action::Promote && proposal.policy == promotion::POLICY)
        .and_then(|name| state.experiment_view(name.environment, name.id))
        .filter(|view| view.experiment.state() == experiment::State::Running);
    let Some(view) = view else { return Ok(None) };
    let found = judge(&view.inputs)?;
    let mixed =
        found.result.variants.iter().find(|variant| {
            variant.variant == proposal.variant && variant.reading() == Reading::Mixed
        });
    let reason = promotion::objection(&view.inputs, &found.assessment, &proposal.variant);
    Ok(reason
        .or(mixed.map(|variant| variant.text.as_str()))
        .map(str::to_owned))
}

/// Whether a decision waits for an approval that the result has not ruled out.
#[must_use]
pub fn awaits_approval(state: &State, decision: &Decision) -> bool {
    decision.status() == Status::Proposed && !matches!(objection(state, decision), Ok(Some(_)))
}

/// What an experiment's result asks of a person.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Problem {
    Unreadable,
    Blocked,
    AwaitsLoad,
    Mixed,
    /// A metric is lost, so the winner is not proposed.
    ShipByHand,
    /// This variant has won, and neither a proposal nor the autopilot is about to ship it.
    Winner(String),
    NoWinner,
    Undecided,
    Unshipped,
}

impl Problem {
    /// Its code in the API, and words that continue a sentence after the experiment's key.
    #[must_use]
    pub const fn code_and_words(&self) -> (&'static str, &'static str) {
        match self {
            Self::Unreadable => ("unreadable", "has a result that cannot be computed"),
            Self::Blocked => ("result_blocked", "has data that cannot be trusted"),
            Self::AwaitsLoad => ("result_awaits_load", "waits for a load"),
            Self::Mixed => ("result_mixed", "has a mixed result"),
            Self::ShipByHand => ("result_ship_by_hand", "must be shipped by hand"),
            Self::Winner(_) => ("result_winner", "has a winner"),
            Self::NoWinner => ("result_no_winner", "has no winner"),
            Self::Undecided => (
                "result_undecided",
                "has no recommendation after eight weeks",
            ),
            Self::Unshipped => ("result_unshipped", "has not shipped after eight weeks"),
        }
    }
}

/// Whether the experiment has a winner, and only a person's command is missing to ship it.
/// A freeze can last for weeks, so a person should know of a winner that it keeps from shipping.
fn awaits_shipping(view: &ExperimentView, found: &Judgement, is_frozen: bool) -> bool {
    let still_climbs = view.experiment.policy() == experiment::Policy::Ramp
        && view.reallocate >= AutonomyLevel::A2Recommend;
    let goes_on_by_itself = !is_frozen && (still_climbs || auto_promotes(&view.inputs));

    !goes_on_by_itself
        && found.assessment.winner().is_some()
        && found.result.reading() == Reading::Better
        && found.result.open_guardrails.is_empty()
        && found.awaited_loads.is_empty()
        && found.doubtful.is_empty()
}

/// What is the matter with an experiment's result, and the details. `None` if it needs nobody.
#[must_use]
pub fn of(state: &State, environment: &str, id: &str) -> Option<(Problem, String)> {
    let material = Material::of(state, environment, id)?;
    let view = &material.view;
    let found = match material.outcome() {
        Ok(outcome) => outcome.found,
        Err(error) => return Some((Problem::Unreadable, error.message().to_owned())),
    };
    let is_frozen = !state.environment_holds(environment).is_empty();
    let is_proposed = state
        .flag_decisions(environment, &view.experiment.flag)
        .any(|decision| {
            decision.action() != Action::Reallocate
                && key_of(&decision.experiment) == id
                && awaits_approval(state, decision)
        });

    let result = &found.result;
    let optimizer = view.inputs.optimizer.as_ref();
    let in_campaign = optimizer.is_some_and(|optimizer| optimizer.in_campaign);
    let has_winner = found.assessment.winner().is_some();
    let has_leader =
        has_winner || optimizer.is_some_and(|optimizer| optimizer.confirmation.is_some());
    let mixed = result
        .variants
        .iter()
        .find(|variant| variant.reading() == Reading::Mixed && !has_leader);

    let age_ms = view.inputs.log_time_ms - unix_ms(view.experiment.start_time.as_ref()?);
    let is_ending = auto_promotes(&view.inputs) && ends_by_itself(view, result);
    let advice = || format!("{} {}", result.headline, result.action);
    Some(match mixed {
        _ if result.reading() == Reading::Blocked => (Problem::Blocked, result.headline.clone()),
        _ if !found.stopped_loads.is_empty() => {
            let metrics = super::names::metrics(view, &found.stopped_loads, ", ");
            (
                Problem::AwaitsLoad,
                format!("The events of {metrics} are no longer loaded. Load them again."),
            )
        }
        _ if found.incomplete_metrics().next().is_some() => {
            let warnings = result
                .warnings
                .iter()
                .filter(|warning| ABOUT_LOADS.contains(&warning.id.as_str()));

            (
                Problem::AwaitsLoad,
                Vec::from_iter(warnings.map(|warning| warning.text.as_str())).join(" "),
            )
        }
        // A proposal is in the inbox already, and a campaign ends its own rounds.
        _ if is_proposed || in_campaign => return None,
        Some(mixed) => {
            let gain = super::names::metric(view, metric_key(result.metrics.first()?));
            let harms = super::names::metrics(view, &mixed.harmed_metrics, " and ");
            (
                Problem::Mixed,
                format!(
                    "Decide whether the gain in {gain} under '{}' is worth the harm to {harms}.",
                    super::names::variant(view, &mixed.variant)
                ),
            )
        }
        None if has_winner && !found.lost_metrics().is_empty() => {
            (Problem::ShipByHand, result.action.clone())
        }
        None if awaits_shipping(view, &found, is_frozen) => {
            (Problem::Winner(result.variant.clone()), advice())
        }
        None if (has_no_winner(result)
            || (is_exhausted(view, result) && found.last_look_ms().is_none()))
            && !is_ending =>
        {
            (Problem::NoWinner, advice())
        }
        None if age_ms > LONGEST_MS
            && !is_ending
            && found.last_look_ms().is_none()
            && !has_winner =>
        {
            (
                Problem::Undecided,
                format!(
                    "{}Stop it, unless such a change would matter.",
                    remaining_effects(result)
                ),
            )
        }
        None if age_ms > LONGEST_MS && has_winner && !found.doubtful.is_empty() => {
            (Problem::Unshipped, advice())
        }
        None => return None,
    })
}
