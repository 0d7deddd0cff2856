//! What `featureops_decision::hygiene` rests its findings on, read from State: for the status and for the analysis alike.

use featureops_core::Core;
use featureops_core::gather::{Gathered, gaps_text};
use featureops_decision::finding::Finding;
use featureops_decision::hygiene::{Edits, Evidence, findings};
use featureops_proto::log::GenerationRecord;
use featureops_proto::v1::decision::Status;
use featureops_proto::v1::{
    Experiment, ExperimentAnalysis, ExperimentResult, ExperimentStatus, Flag, HygieneFinding,
    ResultNote, experiment,
};
use featureops_proto::{Collection, Name, unix_ms};
use featureops_state::{ExperimentView, History, State};
use featureops_text::format::plural;
use featureops_values::UnitId;

use super::obstacles;

/// What is read while State is held, to be judged after.
#[derive(Debug)]
pub struct Look {
    history: Option<History>,
    proposed_ms: Option<i64>,
    /// The time from which events may wait in Kafka.
    backlog_since_ms: Option<i64>,
    /// The times of the last phase's start and end.
    phase: GenerationRecord,
}

impl Look {
    /// Of an experiment's flag and its newest decision.
    #[must_use]
    pub fn of(state: &State, environment: &str, view: &ExperimentView) -> Self {
        let number = Name::parse(&view.last_decision, Collection::Decisions).ok();
        let decision = number.and_then(|name| state.decision(environment, name.id.parse().ok()?));
        let waits = decision.filter(|decision| decision.status() == Status::Proposed);
        let phase = state.phase_spans(view.experiment.number).pop();
        Self {
            history: state.flag_history(environment, &view.experiment.flag),
            proposed_ms: waits
                .and_then(|decision| decision.time)
                .map(|time| unix_ms(&time)),
            backlog_since_ms: state.kafka_backlog_since_ms(environment),
            phase: phase.map(|span| span.generation).unwrap_or_default(),
        }
    }

    /// Everything that is wrong.
    #[must_use]
    pub fn findings(&self, view: &ExperimentView) -> Vec<Finding> {
        let newest = view
            .strata
            .iter()
            .filter(|stratum| stratum.arms.iter().any(|arm| arm.units > 0));
        let last_minute = newest
            .map(|stratum| stratum.start_minute + stratum.minutes)
            .max()
            .unwrap_or(0);
        let started_ms = view.experiment.start_time.as_ref().map_or(0, unix_ms);
        let mut found = findings(&Evidence {
            inputs: &view.inputs,
            running: view.experiment.state() == experiment::State::Running,
            started_ms,
            last_unit_ms: i64::from(last_minute) * 60_000,
            verdicts: &view.verdicts,
            edits: self.edits(view, started_ms),
            proposed_ms: self.proposed_ms,
        });
        found.extend(self.backlog(&view.experiment));
        found
    }

    /// Events from the experiment's time may wait in Kafka.
    fn backlog(&self, experiment: &Experiment) -> Option<Finding> {
        let since_ms = self.backlog_since_ms?;
        let ended_ms = experiment.end_time.as_ref().map_or(i64::MAX, unix_ms);
        let is_affected =
            experiment.start_time.is_some() && experiment.external.is_none() && since_ms < ended_ms;

        is_affected.then(|| Finding {
            id: "kafka_backlog",
            text: "Kafka cannot be read or is read too slowly, so the result lacks the events that wait there; \
                   check the connector kafka-in with 'featureops connector list'"
                .to_owned(),
            blocks: false,
            arm: None,
        })
    }

    /// Changes of the definition since the start, until the end. Those of the audience count only within the last phase.
    fn edits(&self, view: &ExperimentView, started_ms: i64) -> Edits {
        let mut edits = Edits::default();
        let Some(history) = self.history.as_ref().filter(|_| started_ms > 0) else {
            return edits;
        };
        let ended_ms = view.experiment.end_time.as_ref().map_or(i64::MAX, unix_ms);
        let mut later: Option<(Flag, i64)> = None;
        let is_in_phase = |at: i64| {
            at > self.phase.opened_ms && (self.phase.closed_ms == 0 || at < self.phase.closed_ms)
        };

        // Newest first: each definition is held against the one before it, down to that of the start.
        for version in history.newest_first() {
            let at = version.time.as_ref().map_or(0, unix_ms);
            let Some(definition) = version.definition.filter(|_| at < ended_ms) else {
                continue;
            };
            if let Some((later, later_ms)) = later.replace((definition.clone(), at)) {
                let value = |flag: &Flag, variant: &str| flag.variants.get(variant).cloned();
                let mut arms = view.experiment.arms.iter();
                if arms.any(|arm| value(&later, &arm.variant) != value(&definition, &arm.variant)) {
                    edits.arms += 1;
                } else if is_in_phase(later_ms) && served(&later) != served(&definition) {
                    edits.audience += 1;
                }
            }

            if at <= started_ms {
                break;
            }
        }

        edits
    }
}

/// What decides who is served what, beside the arms' own values.
fn served(flag: &Flag) -> Flag {
    Flag {
        rules: flag.rules.clone(),
        targeting: flag.targeting.clone(),
        prerequisites: flag.prerequisites.clone(),
        default_variant: flag.default_variant.clone(),
        disabled: flag.disabled,
        ..Flag::default()
    }
}

/// As the API shows it.
#[must_use]
pub fn message(finding: &Finding) -> HygieneFinding {
    HygieneFinding {
        id: finding.id.to_owned(),
        text: finding.text.clone(),
        blocks: finding.blocks,
    }
}

/// Adds the findings that a result lacks to its warnings.
pub fn add_to_result(findings: &[HygieneFinding], result: Option<&mut ExperimentResult>) {
    let Some(result) = result else { return };
    let is_known = |id: &str| {
        result
            .warnings
            .iter()
            .chain(&result.notes)
            .any(|note| note.id == id)
    };
    let missing = findings.iter().filter(|finding| !is_known(&finding.id));
    let sentence = |text: &str| format!("{}.", text.trim_end_matches('.'));
    let missing: Vec<ResultNote> = missing
        .map(|finding| ResultNote {
            id: finding.id.clone(),
            text: sentence(&finding.text),
            blocks: finding.blocks,
        })
        .collect();
    result.warnings.extend(missing);
}

/// Puts the flag's obstacles first. As in [`add_history_findings`], only the finding in `hygiene` has the commands.
fn add_obstacles(
    (mut found, hint): (Vec<HygieneFinding>, String),
    hygiene: &mut Vec<HygieneFinding>,
    result: Option<&mut ExperimentResult>,
) {
    add_to_result(&found, result);
    if let Some(last) = found.last_mut() {
        last.text = featureops_text::internal::hints::join(&last.text, &hint);
    }
    hygiene.splice(..0, found);
}

/// Adds what the inbox says of an experiment that will lose its history. The result's warning names no command,
/// because the console shows it. The finding in `hygiene` also has the next step.
fn add_history_findings(
    core: &Core,
    (environment, id): (&str, &str),
    hygiene: &mut Vec<HygieneFinding>,
    mut result: Option<&mut ExperimentResult>,
) {
    let Some(standing) = core
        .replica
        .read(|state| state.history_standing(environment, id))
    else {
        return;
    };

    for reason in &standing.reasons {
        let text = format!(
            "The experiment will lose its history: {}.",
            super::standing_text::cause(&standing, reason)
        );
        let mut finding = HygieneFinding {
            id: reason.code().to_owned(),
            text,
            blocks: false,
        };
        add_to_result(std::slice::from_ref(&finding), result.as_deref_mut());

        let next_step = super::standing_text::next_step(&standing, reason);
        finding.text = featureops_text::internal::hints::join(&finding.text, &next_step);
        hygiene.push(finding);
    }
}

/// Names the nodes whose traffic the findings of a running experiment lack.
fn of_gaps(gathered: &Gathered, experiment: &Experiment) -> Option<HygieneFinding> {
    let text = gaps_text(&gathered.recent_gaps())?;
    (experiment.state() == experiment::State::Running).then(|| HygieneFinding {
        id: "traffic_missing".to_owned(),
        text: format!("{text} The result is not affected, but a warning about the flag's clients may be missing."),
        blocks: false,
    })
}

/// Counts the users who have lost their variant, although their phase goes on.
fn of_departures(core: &Core, experiment: &Experiment) -> Option<HygieneFinding> {
    let key = core.unit_key.get()?;
    let hash = |user: &str| UnitId::of_text(user).map_or(0, |id| key.hash(id));
    let users = core
        .replica
        .read(|state| state.departed_users(experiment.number, hash))?;

    (users > 0).then(|| HygieneFinding {
        id: "departed".to_owned(),
        text: format!(
            "A segment's list or an override has taken the variant from up to {}. The result still counts such users for it, \
             which understates the effect by about their share.",
            plural(users, "enrolled user")
        ),
        blocks: false,
    })
}

/// As [`annotate_status`], with the nodes' answers to [`obstacles::question`].
pub fn annotate_status_with(
    core: &Core,
    gathered: &Gathered,
    environment: &str,
    mut status: ExperimentStatus,
) -> ExperimentStatus {
    if let Some(experiment) = &status.experiment {
        let found = obstacles::findings(
            core,
            gathered,
            environment,
            experiment,
            status.exposed_units,
        );
        add_obstacles(found, &mut status.hygiene, status.result.as_mut());
        let id = featureops_text::format::key_of(&experiment.name);
        add_history_findings(
            core,
            (environment, id),
            &mut status.hygiene,
            status.result.as_mut(),
        );
        status.hygiene.extend(of_departures(core, experiment));
        status.hygiene.extend(of_gaps(gathered, experiment));
        add_to_result(&status.hygiene, status.result.as_mut());
    }
    status
}

/// As [`annotate_analysis`], with the nodes' answers to [`obstacles::question`].
pub fn annotate_analysis_with(
    core: &Core,
    gathered: &Gathered,
    environment: &str,
    id: &str,
    analysis: &mut ExperimentAnalysis,
) {
    if let Some(experiment) = core.replica.read(|state| state.experiment(environment, id)) {
        let enrolled = analysis.arms.iter().map(|arm| arm.units).sum();
        let found = obstacles::findings(core, gathered, environment, &experiment, enrolled);
        add_obstacles(found, &mut analysis.hygiene, analysis.result.as_mut());
        add_history_findings(
            core,
            (environment, id),
            &mut analysis.hygiene,
            analysis.result.as_mut(),
        );
        analysis.hygiene.extend(of_departures(core, &experiment));
        analysis.hygiene.extend(of_gaps(gathered, &experiment));
        add_to_result(&analysis.hygiene, analysis.result.as_mut());
    }
}
