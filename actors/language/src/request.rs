//! The catalogue of what can be asked for: typed operations and questions, whether the parser or a model read them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Action, Intent};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Verb {
    /// What the intent's action says.
    #[default]
    Flag,
    SetValue,
    AddShare,
    ScaleShare,
    /// Adds to the value of a number flag.
    AddValue,
    ScaleValue,
    /// Divides all users between variants.
    Split,
    SetOwner,
    AddTag,
    RemoveTag,
    SetDescription,
    CancelSchedules,
    CreateSegment,
    AddToSegment,
    RemoveFromSegment,
    CreateMetric,
    CreateExperiment,
    StartExperiment,
    PauseExperiment,
    StopExperiment,
    ShipVariant,
    /// Proposes experiments for a goal, and drafts the first.
    DraftForGoal,
    Results,
    Experiments,
    Incidents,
    Decisions,
    Approvals,
    Usage,
    Segments,
    Metrics,
    Campaigns,
    /// An experiment's results by the attribute in `value`.
    Breakdown,
    /// The users needed for a relative lift of `amount` percent, from the intent's `percent`.
    SampleSize,
    WinRate,
    /// Similar past experiments, and what they suggest for an idea.
    Forecast,
    /// The audit log.
    Changes,
    Digest,
    Schedules,
    Owners,
    /// Whether changes need approval.
    Policy,
    /// Whether a flag can be removed.
    Removal,
    /// One segment, and whether a user is in it.
    Segment,
    /// What an audience gets from every flag.
    Audience,
    /// The flags without an evaluation in a period.
    Unused,
    /// The rollouts under way, or with the value "halted" those that do not progress.
    Rollouts,
    /// How the flags of two environments differ.
    Comparison,
    /// The flags that a flag requires and that require it, or without a flag all prerequisites.
    Dependencies,
    /// The freeze windows.
    Freezes,
}

/// What a change did to a flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Event {
    Created,
    TurnedOn,
    TurnedOff,
    Killed,
    Resumed,
    Archived,
}

/// Which way a request's own words say that exposure moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Direction {
    Up,
    Down,
}

/// One operation or question.
#[derive(Debug, Clone, PartialEq, Default)]
#[non_exhaustive]
pub struct Step {
    pub verb: Verb,
    /// The flag, audience, period and search words. For [`Verb::Flag`], everything.
    pub intent: Intent,
    /// The experiment, segment or metric.
    pub key: String,
    /// A value as JSON, an owner, a tag, a description, a variant, a metric, or a state to list.
    pub value: String,
    /// Percentage points, or a factor.
    pub amount: f64,
    pub direction: Option<Direction>,
    /// The conditions of a list of experiments.
    pub selection: crate::selection::Selection,
    /// It asks only for the changes of this kind.
    pub event: Option<Event>,
    /// The intent's author is a team.
    pub by_team: bool,
    /// It is undone after this many hours.
    pub lasts_hours: Option<f64>,
    /// It asks for the flag to be as it was before it was turned off.
    pub restores: bool,
    /// Its audience is everyone except some, who must not have the flag.
    pub excepts: bool,
    /// It sets a share to 0%, and does not ask to turn the flag off.
    pub is_zero_share: bool,
    /// It speaks of the flag's default, which serves only those whom no rule serves.
    pub names_default: bool,
    /// It asks for a rollout that no guardrail watches.
    pub by_time: bool,
    /// What its share is a share of, if not of users: "accounts" or "tenants".
    pub unit: String,
    /// The attribute that identifies those. Empty if none is known to.
    pub unit_attribute: String,
    /// The metrics that a question names, or the guardrails of a new experiment.
    pub metrics: Vec<String>,
    /// Variants with their percentages, for a split or a new experiment.
    pub shares: Vec<(String, f64)>,
}

impl Step {
    pub(crate) fn of(verb: Verb, flag: &str) -> Self {
        Self {
            verb,
            intent: Intent {
                flag: flag.to_owned(),
                ..Intent::default()
            },
            ..Self::default()
        }
    }

    pub fn is_change(&self) -> bool {
        use Verb::*;
        match self.verb {
            Flag => self.intent.action.is_change(),
            verb => !matches!(
                verb,
                Results
                    | Experiments
                    | Incidents
                    | Decisions
                    | Approvals
                    | Usage
                    | Segments
                    | Metrics
                    | Campaigns
                    | Breakdown
                    | SampleSize
                    | WinRate
                    | Forecast
                    | Changes
                    | Digest
                    | Schedules
                    | Owners
                    | Policy
                    | Removal
                    | Segment
                    | Audience
                    | Unused
                    | Rollouts
                    | Comparison
                    | Dependencies
                    | Freezes
            ),
        }
    }

    /// Whether it only takes something away from users, or stops it from growing.
    pub(crate) fn withdraws(&self) -> bool {
        self.direction == Some(Direction::Down)
            || matches!(
                self.verb,
                Verb::PauseExperiment | Verb::StopExperiment | Verb::CancelSchedules
            )
            || (self.verb == Verb::Flag
                && matches!(
                    self.intent.action,
                    Action::Kill | Action::Disable | Action::Pause | Action::Revert
                ))
    }

    /// The intent's JSON, with the verb as its action.
    pub fn to_json(&self) -> serde_json::Value {
        let mut json = self.intent.to_json();
        if let Some(fields) = json.as_object_mut() {
            fields.extend(
                (self.verb != Verb::Flag)
                    .then(|| ("action".to_owned(), serde_json::json!(self.verb))),
            );

            let texts = [("key", &self.key), ("value", &self.value)]
                .into_iter()
                .filter(|(_, text)| !text.is_empty());
            fields.extend(texts.map(|(name, text)| (name.to_owned(), text.as_str().into())));
            fields.extend(
                self.event
                    .map(|event| ("event".to_owned(), serde_json::json!(event))),
            );
            fields.extend((self.amount != 0.0).then(|| ("amount".to_owned(), self.amount.into())));
            fields.extend(
                (!self.metrics.is_empty())
                    .then(|| ("metrics".to_owned(), self.metrics.join(",").into())),
            );

            fields.extend(
                (!self.shares.is_empty())
                    .then(|| ("shares".to_owned(), serde_json::json!(self.shares))),
            );

            fields.extend(
                self.lasts_hours
                    .map(|hours| ("lasts_hours".to_owned(), hours.into())),
            );
        }

        json
    }
}

/// Questions, or operations that belong together.
#[derive(Debug, Clone, PartialEq, Default)]
#[non_exhaustive]
pub struct Request {
    pub steps: Vec<Step>,
    /// What was assumed or skipped.
    pub notes: Vec<String>,
    /// The phrases of a question that its answer does not cover.
    pub unused: Vec<String>,
}

impl From<Vec<Step>> for Request {
    fn from(steps: Vec<Step>) -> Self {
        Self {
            steps,
            ..Self::default()
        }
    }
}

impl From<Step> for Request {
    fn from(step: Step) -> Self {
        vec![step].into()
    }
}

impl Request {
    pub fn is_change(&self) -> bool {
        self.steps.iter().any(Step::is_change)
    }
}

#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct KnownExperiment {
    pub flag: String,
    pub variants: Vec<String>,
    pub has_ended: bool,
    /// It has started and not ended.
    pub is_running: bool,
}

/// What an environment has besides its [`crate::Catalog`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Names {
    pub experiments: BTreeMap<String, KnownExperiment>,
    /// The flags whose values are numbers.
    pub number_flags: BTreeSet<String>,
}

impl Names {
    /// An experiment that has not started.
    pub fn add_draft(&mut self, key: &str, flag: &str, variants: Vec<String>) {
        self.experiments.insert(
            key.to_owned(),
            KnownExperiment {
                flag: flag.to_owned(),
                variants,
                ..KnownExperiment::default()
            },
        );
    }

    pub fn add_experiment(
        &mut self,
        key: &str,
        flag: &str,
        variants: Vec<String>,
        has_ended: bool,
    ) {
        self.experiments.insert(
            key.to_owned(),
            KnownExperiment {
                flag: flag.to_owned(),
                variants,
                has_ended,
                is_running: !has_ended,
            },
        );
    }
}
