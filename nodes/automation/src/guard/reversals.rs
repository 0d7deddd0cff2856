//! Finds shipped variants that later evidence shows to be worse: late events, a guardrail's window, or a campaign's holdout.
//! An experiment whose result a load has corrected after its end is reported in the same way.

use featureops_decision::result::coverage::correction_text;
use featureops_decision::result::judge;
use featureops_decision::result::text::harm_text;
use featureops_guard::report::incident_summary::SHIPPED;
use featureops_proto::v1::{Campaign, Experiment, HistorySums, Incident, IncidentEvent};
use featureops_proto::{Collection, Name, timestamp, unix_ms};
use featureops_state::State;
use featureops_state::results::JudgedPhase;

/// A shipped variant that is still its flag's default, and worse than what it replaced.
pub(super) struct Reversal {
    pub environment: String,
    pub flag: String,
    variant: String,
    /// The variant that it is worse than. `None` if only the result was corrected.
    baseline: Option<String>,
    shipped: IncidentEvent,
    evidence: String,
}

impl Reversal {
    /// Fills in a new incident.
    pub fn describe(&self, incident: &mut Incident) {
        let Self {
            flag,
            variant,
            baseline,
            evidence,
            ..
        } = self;

        incident.summary = match baseline {
            Some(baseline) => format!(
                "Flag {flag} serves '{variant}', which was shipped but is worse than '{baseline}': {evidence} No traffic was moved."
            ),
            None => format!("{evidence} No traffic was moved."),
        };

        let go_back = |baseline| {
            format!("To go back, run: featureops flag set {flag} --update --default {baseline}")
        };
        incident.next_actions = baseline.iter().map(go_back).collect();
        incident.flag = flag.clone();
        incident.variant = variant.clone();
        incident.onset_time = self.shipped.time;
        incident.related = vec![self.shipped.clone()];
    }

    fn is_new(&self, state: &State) -> bool {
        let flag = state.flag(&self.environment, &self.flag);
        let mut incidents = state.incidents_since(self.shipped.time.as_ref().map_or(0, unix_ms));
        (self.baseline.is_none() || flag.is_some_and(|flag| flag.default_variant() == self.variant))
            && !incidents.any(|old| {
                old.environment == self.environment && old.value.related.contains(&self.shipped)
            })
    }
}

/// Whether the incident is about a shipped result. It has no telemetry to analyze.
pub(super) fn is_reversal(incident: &Incident) -> bool {
    incident.related.iter().any(|event| event.kind == SHIPPED)
}

/// The reversals that have no incident yet.
pub(super) fn unreported(state: &State) -> Vec<Reversal> {
    let followed = state
        .open_judged_phases()
        .into_iter()
        .filter(|phase| phase.followed_until_ms.is_some());

    let mut shipped: Vec<Experiment> = followed
        .filter_map(|phase| state.experiment_by_number(phase.number))
        .collect();
    shipped.extend(state.shipped_experiments());
    shipped.sort_by_key(|experiment| experiment.number);
    shipped.dedup_by_key(|experiment| experiment.number);
    let experiments = shipped
        .iter()
        .filter_map(|experiment| of_experiment(state, experiment));
    let mut found: Vec<Reversal> = experiments.collect();
    for environment in state.environments_after("", usize::MAX) {
        let campaigns = state.stored_in::<Campaign>(&environment, "");
        found.extend(campaigns.filter_map(|stored| of_campaign(state, &environment, &stored.id)));
    }

    for corrected in state
        .open_judged_phases()
        .iter()
        .filter_map(|phase| of_correction(state, phase))
    {
        if found
            .iter()
            .all(|reversal| reversal.shipped != corrected.shipped)
        {
            found.push(corrected);
        }
    }

    found.retain(|reversal| reversal.is_new(state));
    found
}

fn end_of(experiment: &Experiment, id: &str) -> IncidentEvent {
    let description = match experiment.shipped_variant.as_str() {
        "" => format!("experiment {id} ended"),
        variant => format!("experiment {id} shipped {variant}"),
    };
    IncidentEvent {
        kind: SHIPPED.to_owned(),
        description,
        time: experiment.end_time,
    }
}

fn of_correction(state: &State, phase: &JudgedPhase) -> Option<Reversal> {
    let experiment = state
        .experiment_by_number(phase.number)
        .filter(|experiment| experiment.end_time.is_some())?;
    let correction = correction_text(
        &state
            .stored::<HistorySums>(&phase.environment, &phase.id())?
            .value,
    )?;

    Some(Reversal {
        environment: phase.environment.clone(),
        shipped: end_of(&experiment, &phase.experiment),
        flag: experiment.flag,
        variant: experiment.shipped_variant,
        baseline: None,
        evidence: format!(
            "The result of experiment {} no longer holds. {correction}",
            phase.experiment
        ),
    })
}

fn of_experiment(state: &State, experiment: &Experiment) -> Option<Reversal> {
    let name = Name::parse(&experiment.name, Collection::Experiments).ok()?;
    let variant = &experiment.shipped_variant;
    state
        .flag(name.environment, &experiment.flag)
        .filter(|flag| flag.default_variant() == variant)?;
    let arm = experiment
        .arms
        .iter()
        .position(|arm| arm.variant == *variant)?;

    let found = judge(&state.experiment_view(name.environment, name.id)?.inputs).ok()?;
    let changes: Vec<String> = found
        .regressions(arm)
        .map(|row| harm_text(row, arm))
        .collect();

    if changes.is_empty() {
        return None;
    }
    Some(Reversal {
        environment: name.environment.to_owned(),
        flag: experiment.flag.clone(),
        variant: variant.clone(),
        baseline: Some(experiment.arms.first()?.variant.clone()),
        shipped: end_of(experiment, name.id),
        evidence: format!(
            "with the events that have arrived by now in experiment {}, {}",
            name.id,
            changes.join(" ")
        ),
    })
}

fn of_campaign(state: &State, environment: &str, id: &str) -> Option<Reversal> {
    let campaign = crate::campaigns::describe(state, environment, id)?;
    let scorecard = campaign
        .scorecard
        .as_ref()
        .filter(|scorecard| scorecard.measured_variant == campaign.champion)?;

    let lift = scorecard.holdout_lift.filter(|lift| lift.upper < 0.0)?;
    let round = campaign
        .rounds
        .iter()
        .rfind(|round| round.winner == campaign.champion);

    Some(Reversal {
        environment: environment.to_owned(),
        shipped: IncidentEvent {
            kind: SHIPPED.to_owned(),
            description: format!("campaign {id} shipped {}", campaign.champion),
            time: round
                .and_then(|round| round.end_time)
                .or(Some(timestamp(0))),
        },
        evidence: format!(
            "it worsens {} by {:.1}% against the holdout of campaign {id}.",
            campaign.primary_metric,
            -100.0 * lift.estimate
        ),
        flag: campaign.flag,
        variant: campaign.champion,
        baseline: Some(campaign.baseline),
    })
}
