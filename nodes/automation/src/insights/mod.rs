//! The analysis of a running experiment: what State holds of it, through the tests and the verdict of a file's analysis.
//!
//! ```text
//!   State ── Material, under its lock ──> running (effects within strata) ─┐
//!                    │                    hygiene ─────────────────────────┼──> featureops_analysis::live ──> message
//!                    ├──────────────────> traffic (days left) ─────────────┤
//!                    └─ sample ─────────> segments (exploratory) ──────────┘
//! ```
//!
//! Nothing is kept between two answers, so any node gives them.

pub mod draft;
pub mod hygiene;
pub mod message;
pub mod obstacles;
mod phases;
mod segments;
pub mod status;
pub(crate) mod traffic;
mod verdicts;
mod windows;

use std::sync::Arc;

use featureops_core::refusal;
use featureops_decision::analysis::bayes::Prior;
use featureops_decision::analysis::running::{Comparison, comparisons};
use featureops_decision::confidence::planned_for_pair;
use featureops_decision::follow_up::{self, Reading};
use featureops_decision::hygiene::{Finding, is_non_negative};
use featureops_decision::sample_ratio;
use featureops_proto::log::PhaseRecord;
use featureops_proto::v1::analyze_experiment_request::Method as Asked;
use featureops_proto::v1::metric::Kind as MetricKind;
use featureops_proto::v1::{
    AnalyzeExperimentRequest, DecisionInputs, ExperimentAnalysis, MetricInput, Role, SegmentSearch,
    experiment,
};
use featureops_state::{ExperimentView, State, strata_digest};
use tonic::Status;

use crate::insights::hygiene::Look;
use featureops_analysis::Method;
use featureops_analysis::live::{Automatic, Kind, Metric, Question, Seen, report_following};
use featureops_text::format::count_text;
use traffic::Traffic;

/// Relative harm that a guardrail allows when its experiment states none.
const LIMIT_BASIS_POINTS: u32 = 500;
/// Earlier looks that a request may name.
const LOOKS_MAX: usize = 99;

/// A number above 0 and below `most`; 0 stands for `absent`.
///
/// # Errors
/// It is neither.
pub fn inside(field: &str, value: f64, absent: f64, most: f64) -> Result<f64, Status> {
    if value == 0.0 {
        Ok(absent)
    } else if value > 0.0 && value < most {
        Ok(value)
    } else {
        let way_out = format!("must be above 0 and below {most}; 0 means {absent}");
        Err(refusal::invalid(field, value, way_out))
    }
}

/// What is asked, with the defaults filled in; the horizon is the experiment's unless it is named.
///
/// # Errors
/// Fields outside their range, by name.
pub fn question(request: &AnalyzeExperimentRequest) -> Result<Question, Status> {
    let Ok(method) = Asked::try_from(request.method) else {
        let way_out = "is not a valid method; send FIXED, SEQUENTIAL, OBRIEN_FLEMING or BAYESIAN";
        return Err(refusal::invalid("method", request.method, way_out));
    };
    if request.earlier_looks.len() > LOOKS_MAX {
        let way_out = format!("looks; name at most {LOOKS_MAX}");
        return Err(refusal::invalid("earlier_looks", request.earlier_looks.len(), way_out));
    }
    if request.earlier_looks.contains(&0) {
        return Err(refusal::invalid(
            "earlier_looks",
            0,
            "is not a valid look; give the sample size at that interim analysis",
        ));
    }
    let prior = request.prior.map(|prior| Prior { mean: prior.mean, sd: prior.standard_deviation });
    if let Some(Prior { mean, sd }) = prior
        && !(mean.is_finite() && sd.is_finite() && sd > 0.0)
    {
        return Err(refusal::invalid(
            "prior",
            format!("{mean}, {sd}"),
            "must be finite, its standard deviation above 0",
        ));
    }
    Ok(Question {
        method: match method {
            Asked::Fixed => Method::Fixed,
            Asked::ObrienFleming => Method::Obf,
            Asked::Bayesian => Method::Bayes,
            Asked::Sequential | Asked::Unspecified => Method::Sequential,
        },
        alpha: inside("alpha", request.alpha, 0.05, 0.5)?,
        mde: inside("minimum_effect", request.minimum_effect, 0.02, 100.0)?,
        horizon: request.horizon,
        looks: request.earlier_looks.clone(),
        prior,
        srm_threshold: inside(
            "sample_ratio_threshold",
            request.sample_ratio_threshold,
            sample_ratio::ALPHA,
            1.0,
        )?,
    })
}

/// What an answer was made from, in short: it changes with an experiment's counts, its state and the users that it rests on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Print([u64; 6]);

impl Print {
    /// `None` when there is no such experiment.
    #[must_use]
    pub fn of(state: &State, environment: &str, id: &str) -> Option<Self> {
        state.experiment_view(environment, id).map(|view| Self::of_view(&view))
    }

    fn of_view(view: &ExperimentView) -> Self {
        // A verdict can change with time alone, when more users complete their window.
        let counted = follow_up::reading(&view.inputs).ok().flatten().map(|reading| reading.status());
        let counted = counted.map_or(0, |counted| counted.users << 1 | u64::from(counted.early));
        let state = counted << 8 | view.experiment.state as u64;
        Self([strata_digest(&view.strata), view.rows, view.marked, view.crossed, view.lost, state])
    }
}

/// What is read of an experiment while State is held.
pub struct Material {
    view: ExperimentView,
    look: Look,
    traffic: Traffic,
    position: u64,
    log_time_ms: i64,
    phases: Arc<Vec<PhaseRecord>>,
    moved_users: u64,
    /// The cluster has newer verdict rules than the experiment.
    predates_level: bool,
    windows: Vec<windows::Window>,
}

impl Material {
    /// `None` when there is no such experiment.
    #[must_use]
    pub fn of(state: &State, environment: &str, id: &str) -> Option<Self> {
        let view = state.experiment_view(environment, id)?;
        Some(Self {
            look: Look::of(state, environment, &view),
            traffic: Traffic::of(state, environment, id, &view),
            position: state.position(),
            log_time_ms: state.log_time_ms(),
            phases: state.earlier_phases(view.experiment.number),
            moved_users: state.moved_users(view.experiment.number),
            predates_level: state.rules_version() >= 3 && view.experiment.rules_version < 3,
            windows: windows::of(state, environment, &view),
            view,
        })
    }

    /// To be held against that of later.
    #[must_use]
    pub fn print(&self) -> Print {
        Print::of_view(&self.view)
    }

    pub(crate) fn view(&self) -> &ExperimentView {
        &self.view
    }

    /// Searches the history for segments, if the ledger has no sample and the history has the experiment. It blocks.
    #[must_use]
    pub fn segments_in_history(
        &self,
        automation: &crate::Automation,
        state: &State,
        question: &Question,
    ) -> Option<SegmentSearch> {
        segments::search_history(automation, state, &self.view, question, &self.traffic)
    }

    /// Whether nothing more is to come.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.view.experiment.state() == experiment::State::Stopped
    }

    /// The whole answer, but for what only the cluster can say.
    ///
    /// # Errors
    /// Moments that contradict themselves, or a question that makes no test.
    pub fn analysis(
        &self,
        question: &Question,
        sampled: Option<&State>,
    ) -> Result<ExperimentAnalysis, Status> {
        let view = &self.view;
        let findings = self.findings().into_iter().chain(partly_tested(&view.inputs)).collect();
        let mut answer = analyze(view, findings, &self.traffic, question)?;
        answer.position = featureops_core::request::position(self.position);
        answer.log_time = featureops_proto::timestamp_if_set(self.log_time_ms);
        answer.earlier_phases = phases::results(view, &self.phases);
        let question = Question { horizon: answer.horizon, ..question.clone() };
        answer.segments = sampled.map(|state| segments::search(state, view, &question, &self.traffic));
        Ok(answer)
    }

    /// Everything that is wrong with the data, or that a reader must know about them.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let mut findings = self.look.findings(&self.view);
        findings.extend(phases::moved(&self.view, self.moved_users));
        findings.extend(windows::incomplete(&self.view, &self.windows));
        if self.predates_level {
            findings.extend(windows::older_rules(&self.view, &self.windows, self.log_time_ms));
        }
        findings
    }
}

/// The analysis of one phase.
fn analyze(
    view: &ExperimentView,
    findings: Vec<Finding>,
    traffic: &Traffic,
    question: &Question,
) -> Result<ExperimentAnalysis, Status> {
    let default_test = verdicts::is_default(question);
    let question = Question {
        horizon: match question.horizon {
            0 => planned_for_pair(view.experiment.planned_units, view.experiment.arms.len()).round() as u64,
            named => named,
        },
        ..question.clone()
    };
    let everyone = DecisionInputs { strata: view.strata.clone(), ..view.inputs.clone() };
    let reading = follow_up::reading(&view.inputs).map_err(|error| refusal::not_now(error.to_string()))?;
    let mut metrics: Vec<(&MetricInput, Vec<Comparison>)> = Vec::new();
    for metric in &everyone.metrics {
        // Guardrails never wait.
        let counted = reading.as_ref().filter(|_| metric.role() != Role::Guardrail);
        let found = comparisons(counted.map_or(&everyone, Reading::inputs), metric)
            .map_err(|error| refusal::not_now(format!("{}: {error}", metric.metric)))?;
        metrics.push((metric, found));
    }
    metrics.sort_by_key(|(metric, _)| metric.role() != Role::Primary);
    let variants = view.experiment.arms.iter().zip(&view.arms);
    let seen = Seen {
        arms: variants.map(|(arm, totals)| (arm.variant.clone(), totals.units)).collect(),
        srm: sample_ratio::of_inputs(&view.inputs),
        metrics: metrics.into_iter().map(|(metric, found)| (metric_of(metric), found)).collect(),
        hygiene: findings,
        over: view.experiment.state() == experiment::State::Stopped,
    };
    let non_negative = |metric: &Metric| {
        everyone.metrics.iter().any(|input| input.metric == metric.name && is_non_negative(&everyone, input))
    };
    let assessment = verdicts::assess(&view.inputs);
    let automatic =
        assessment.as_ref().map(|assessment| Automatic::new(assessment, reading.as_ref(), default_test));
    let made = report_following(&seen, &question, &non_negative, automatic)
        .map_err(|failure| refusal::invalid("method", "", failure.message))?;
    let mut answer = message::of(&made, &question, view, traffic);
    for (arm, decision) in (1..).zip(&mut answer.decisions) {
        decision.early =
            assessment.is_some() && reading.as_ref().is_some_and(|reading| reading.is_early_for(arm));
    }
    answer.follow_up = reading.as_ref().map(Reading::status);
    Ok(answer)
}

/// Units that came about when the weights changed are in no test of the ratio: a good p says nothing of them.
fn partly_tested(inputs: &DecisionInputs) -> Option<Finding> {
    let tested = inputs.sample_ratio.as_ref()?.units.iter().sum::<u64>();
    (tested < inputs.exposed_units / 10 * 9).then(|| Finding {
        id: "partly_tested",
        text: format!(
            "the sample ratio check covers {} of {} units; the rest arrived before the last resume or \
             within minutes of a weight change, or are known only by a receipt",
            count_text(tested),
            count_text(inputs.exposed_units)
        ),
        blocks: false,
        arm: None,
    })
}

fn metric_of(input: &MetricInput) -> Metric {
    let limit = match input.limit_basis_points {
        0 => LIMIT_BASIS_POINTS,
        stated => stated,
    };
    Metric {
        name: input.metric.clone(),
        column: String::new(),
        kind: match input.kind() {
            MetricKind::Proportion => Kind::Proportion,
            MetricKind::Ratio => Kind::Ratio("denominator".to_owned()),
            MetricKind::Mean | MetricKind::Count | MetricKind::Unspecified => Kind::Mean,
        },
        lower_is_better: input.lower_is_better,
        guardrail: (input.role() == Role::Guardrail).then(|| f64::from(limit) / 10_000.0),
        range: None,
    }
}
