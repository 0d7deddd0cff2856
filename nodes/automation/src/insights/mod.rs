//! An experiment's result, status and analysis, from the replicated state.
//!
//! ```text
//!   State ── Material ──> outcome (the result) ─┬─> status
//!                                               └─> analysis, which adds other tests and a search for segments
//! ```
//!
//! Nothing is kept between two answers, so any node gives them.

pub mod attention;
mod confirmation;
pub mod draft;
mod external;
mod fields;
mod gain;
pub mod hold_text;
pub mod hygiene;
pub mod message;
mod names;
pub mod obstacles;
mod outcome;
pub mod overall;
mod phases;
pub mod query;
pub(crate) mod rescanned;
pub(crate) mod result_users;
mod segments;
pub(crate) mod skew;
pub mod standing_text;
pub mod status;
pub(crate) mod traffic;
pub mod under_way;
mod windows;

use featureops_analysis::Method;
use featureops_analysis::live::{Question, Seen, report};
use featureops_analysis::metrics::{Kind, Metric};
use featureops_core::refusal;
use featureops_decision::analysis::bayes::Prior;
use featureops_decision::confidence::planned_for_pair;
use featureops_decision::finding::Finding;
use featureops_decision::inputs::{is_from_history, is_non_negative};
use featureops_decision::result::findings::Context;
use featureops_decision::result::users::counted_in_ledger;
use featureops_decision::sample_ratio;
use featureops_proto::internal::words::FindingId;
use featureops_proto::log::PhaseRecord;
use featureops_proto::v1::analyze_experiment_request::Method as Asked;
use featureops_proto::v1::result_metric::{Form, Role};
use featureops_proto::v1::{
    AnalyzeExperimentRequest, ExperimentAnalysis, ExperimentResult, HistorySums, NotableSegment,
    ResultMetric, SegmentSearch, SkewedSegment, StatedSentence, experiment,
};
use featureops_state::{ExperimentView, State, strata_digest};
use outcome::Outcome;
use tonic::Status;
use traffic::Traffic;

use crate::insights::hygiene::Look;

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
        let hint = format!("must be above 0 and below {most}; 0 means {absent}");
        Err(refusal::invalid(field, value, hint))
    }
}

/// What is asked, with the defaults filled in; the horizon is the experiment's unless it is named.
///
/// # Errors
/// Fields outside their range, by name.
pub fn question(request: &AnalyzeExperimentRequest) -> Result<Question, Status> {
    let Ok(method) = Asked::try_from(request.method) else {
        let hint = "is not a valid method; send FIXED, SEQUENTIAL, OBRIEN_FLEMING or BAYESIAN";
        return Err(refusal::invalid("method", request.method, hint));
    };

    if request.earlier_looks.len() > LOOKS_MAX {
        let hint = format!("looks; name at most {LOOKS_MAX}");
        return Err(refusal::invalid(
            "earlier_looks",
            request.earlier_looks.len(),
            hint,
        ));
    }

    if request.earlier_looks.contains(&0) {
        return Err(refusal::invalid(
            "earlier_looks",
            0,
            "is not a valid look; give the sample size at that interim analysis",
        ));
    }

    let prior = request.prior.map(|prior| Prior {
        mean: prior.mean,
        sd: prior.standard_deviation,
    });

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
        external::view(state, environment, id).map(|view| Self::of_view(&view))
    }

    fn of_view(view: &ExperimentView) -> Self {
        // A verdict can change with time alone, when more users complete their window.
        let counted = counted_in_ledger(&view.inputs).map_or(0, |counted| {
            let cells = counted.inputs.strata.iter().flat_map(|cohort| &cohort.arms);
            cells.map(|cell| cell.units).sum::<u64>() << 1 | u64::from(counted.is_early)
        });

        let history = view
            .inputs
            .optimizer
            .iter()
            .filter_map(|optimizer| optimizer.result.as_ref()?.history.as_ref());

        let cells = history
            .flat_map(|history| &history.metrics)
            .flat_map(|metric| &metric.groups)
            .flat_map(|group| &group.cells);

        let read = cells.fold(0_u64, |sum, cell| {
            sum.wrapping_add(cell.users).wrapping_add(cell.events)
        });
        let state = counted.wrapping_add(read << 28) << 8 | view.experiment.state as u64;
        Self([
            strata_digest(&view.strata),
            view.rows,
            view.marked,
            view.crossed,
            view.lost,
            state,
        ])
    }
}

/// An experiment's result as it is stored; `None` when there is no such experiment.
#[must_use]
pub fn result(state: &State, environment: &str, id: &str) -> Option<ExperimentResult> {
    Some(
        Material::of(state, environment, id)?
            .outcome()
            .ok()?
            .found
            .result,
    )
}

/// What is read of an experiment while State is held.
pub struct Material {
    view: ExperimentView,
    look: Look,
    scale: gain::Scale,
    conclusion: Option<featureops_proto::v1::ExperimentConclusion>,
    traffic: Traffic,
    position: u64,
    log_time_ms: i64,
    phases: Vec<PhaseRecord>,
    moved_users: u64,
    windows: Vec<windows::Window>,
    skewed_segment: Option<SkewedSegment>,
}

impl Material {
    /// `None` when there is no such experiment.
    #[must_use]
    pub fn of(state: &State, environment: &str, id: &str) -> Option<Self> {
        let view = external::view(state, environment, id)?;
        Some(Self::of_view(state, environment, id, view))
    }

    /// As it will be once these sums of its last phase are stored.
    pub(crate) fn with_sums(
        state: &State,
        environment: &str,
        id: &str,
        sums: &HistorySums,
    ) -> Option<Self> {
        let mut view = state.experiment_view(environment, id)?;
        view.inputs.optimizer.as_mut()?.result.as_mut()?.history = Some(sums.clone());
        let view = external::with_users(view);

        Some(Self::of_view(state, environment, id, view))
    }

    fn of_view(state: &State, environment: &str, id: &str, mut view: ExperimentView) -> Self {
        names::add(state, environment, &mut view);
        Self {
            look: Look::of(state, environment, &view),
            traffic: Traffic::of(state, environment, id, &view),
            scale: gain::Scale::of(state, environment, &view),
            conclusion: state.conclusion(environment, id),
            position: state.position(),
            log_time_ms: state.log_time_ms(),
            phases: phases::of(state, view.experiment.number),
            moved_users: state.moved_users(view.experiment.number),
            windows: windows::of(state, environment, &view),
            skewed_segment: skew::in_ledger(state, &view),
            view,
        }
    }

    /// To be held against that of later.
    #[must_use]
    pub fn print(&self) -> Print {
        Print::of_view(&self.view)
    }

    pub(crate) fn view(&self) -> &ExperimentView {
        &self.view
    }

    /// Searches the history for segments, unless the result's users come from the ledger's sample. It blocks.
    #[must_use]
    pub fn segments_in_history(
        &self,
        automation: &crate::Automation,
        state: &State,
        question: &Question,
    ) -> Option<SegmentSearch> {
        let result = self.outcome().ok()?.found.result;
        let subject = (&self.view, &result);

        segments::search_history(automation, state, subject, question, &self.traffic)
    }

    /// Puts the history's segments into an analysis and its result, if it has any to search. It blocks.
    pub fn add_history_segments(
        &self,
        automation: &crate::Automation,
        state: &State,
        question: &Question,
        answer: &mut ExperimentAnalysis,
    ) {
        if let Some(searched) = self.segments_in_history(automation, state, question) {
            self.add_segments(searched, answer);
        }
    }

    fn add_segments(&self, mut searched: SegmentSearch, answer: &mut ExperimentAnalysis) {
        if let Some(result) = &answer.result {
            segments::withhold_if_blocked(&mut searched, result);
        }
        if let Some(result) = answer
            .result
            .as_mut()
            .filter(|result| searched.unavailable.is_empty() && !segments::is_too_early(result))
        {
            result.segments = segments::notable(&searched);
            confirmation::advise(result, &self.view.experiment);
        }
        answer.segments = Some(searched);
    }

    /// The result, unless it is too early to name segments.
    pub(crate) fn result_for_segments(&self) -> Option<ExperimentResult> {
        let result = self.outcome().ok()?.found.result;

        (!segments::is_too_early(&result)).then_some(result)
    }

    /// The segments that a result from the history names. It blocks.
    pub(crate) fn notable_segments(
        &self,
        automation: &crate::Automation,
        state: &State,
        result: &ExperimentResult,
    ) -> Vec<NotableSegment> {
        let Ok(question) = question(&AnalyzeExperimentRequest::default()) else {
            return Vec::new();
        };
        let subject = (&self.view, result);

        segments::search_history(automation, state, subject, &question, &self.traffic)
            .map(|searched| segments::notable(&searched))
            .unwrap_or_default()
    }

    fn outcome(&self) -> Result<Outcome, Status> {
        self.outcome_in(Context::default())
    }

    fn outcome_in(&self, mut context: Context) -> Result<Outcome, Status> {
        context.skewed_segment.clone_from(&self.skewed_segment);
        let mut outcome = Outcome::of(&self.view, self.findings(), context)?;
        outcome.found.result.expected_gain = self.scale.expected_gain(&outcome.found.result);

        Ok(outcome)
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
        let mut context = Context::default();
        context.alpha = Some(question.alpha);
        let asked = (is_own_test(question) && !is_default(question))
            .then(|| self.outcome_in(context))
            .transpose()?;
        let outcome = self.outcome()?;
        let subject = (view, &outcome.found.result);
        let searched =
            sampled.map(|state| segments::search(state, subject, question, &self.traffic));
        let mut answer = analyze(view, outcome, asked, &self.traffic, question)?;
        answer.position = featureops_core::request::position(self.position);
        answer.log_time = featureops_proto::timestamp_if_set(self.log_time_ms);
        answer.earlier_phases = phases::results(view, &self.phases);

        match searched {
            Some(searched) if !is_from_history(&view.inputs) => {
                self.add_segments(searched, &mut answer);
            }
            // A result from the history names only the segments that were found there.
            searched => answer.segments = searched,
        }

        Ok(answer)
    }

    /// Everything that is wrong with the data, or that a reader must know about them.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let mut findings = self.look.findings(&self.view);
        external::adjust(&self.view, &mut findings);
        findings.extend(phases::moved(&self.view, self.moved_users));
        findings.extend(windows::without_phases(
            &self.view,
            &self.windows,
            self.log_time_ms,
        ));
        findings
    }
}

/// Whether the question asks for the result's own test, at any error rate.
fn is_own_test(question: &Question) -> bool {
    question.method == Method::Sequential
        && question.horizon == 0
        && question.srm_threshold == sample_ratio::ALPHA
}

fn is_default(question: &Question) -> bool {
    is_own_test(question) && question.alpha == featureops_decision::analysis::ALPHA
}

/// The result's estimates under the test that was asked for. `asked` is the result at another error rate.
fn analyze(
    view: &ExperimentView,
    outcome: Outcome,
    asked: Option<Outcome>,
    traffic: &Traffic,
    question: &Question,
) -> Result<ExperimentAnalysis, Status> {
    let result = &outcome.found.result;
    let is_default = is_default(question);

    // A test for one look needs a size that was fixed in advance.
    let planned = if question.method == Method::Sequential {
        result.tuned_users
    } else if view
        .experiment
        .external
        .as_ref()
        .is_some_and(|external| external.end_time.is_some())
    {
        // The other system has ended it, so its size is that of its rows.
        let smallest = result
            .metrics
            .iter()
            .take(1)
            .flat_map(|row| &row.cells)
            .map(|cell| cell.users)
            .min();

        smallest.unwrap_or(0).max(1) * view.experiment.arms.len() as u64
    } else {
        view.experiment.planned_units
    };

    let question = Question {
        horizon: match question.horizon {
            0 => planned_for_pair(planned, view.experiment.arms.len()).round() as u64,
            named => named,
        },
        ..question.clone()
    };

    let variants = view.experiment.arms.iter().zip(&view.arms);
    let blocks = outcome
        .quality
        .iter()
        .filter(|finding| finding.blocks && finding.id != FindingId::SampleRatio);

    let seen = Seen {
        arms: variants
            .map(|(arm, totals)| (arm.variant.clone(), totals.units))
            .collect(),
        srm: sample_ratio::of_inputs(&view.inputs),
        metrics: outcome
            .found
            .comparisons()
            .map(|(metric, found)| (metric_of(metric), found))
            .collect(),
        hygiene: blocks
            .map(|finding| Finding {
                id: "",
                text: finding.text.clone(),
                blocks: true,
                arm: None,
            })
            .collect(),
        over: view.experiment.state() == experiment::State::Stopped,
    };

    let non_negative = |metric: &Metric| {
        view.metrics
            .iter()
            .any(|input| input.metric == metric.name && is_non_negative(&outcome.inputs, input))
    };

    let made = report(&seen, &question, non_negative)
        .map_err(|failure| refusal::invalid("method", "", failure.message))?;
    let mut answer = message::of(&made, &question, view, traffic);
    for ((arm, variant_result), decision) in (1..).zip(&result.variants).zip(&mut answer.decisions)
    {
        if is_default || outcome.overrides_other_tests(arm, variant_result) {
            *decision = outcome.decision(arm, variant_result);
            continue;
        }

        if let Some((asked, theirs)) = asked.as_ref().and_then(|asked_outcome| {
            Some((
                asked_outcome,
                asked_outcome.found.result.variants.get(arm - 1)?,
            ))
        }) {
            *decision = asked.decision(arm, theirs);
        }

        if !decision
            .verdict()
            .as_str_name()
            .eq_ignore_ascii_case(&variant_result.verdict)
        {
            let text = format!(
                "Automatic decisions use the default sequential test. {}",
                variant_result.text
            );

            decision.narrative.push(StatedSentence {
                text,
                statistics: Vec::new(),
            });
        }
    }

    if is_default || asked.is_some() {
        asked
            .as_ref()
            .unwrap_or(&outcome)
            .restate(&mut answer.results, question.alpha);

        answer.hygiene.clone_from(&outcome.quality);
    } else {
        answer.hygiene.retain(|finding| !finding.id.is_empty());
        answer.hygiene.extend(
            outcome
                .quality
                .iter()
                .filter(|finding| finding.id != FindingId::SampleRatio)
                .cloned(),
        );

        answer.hygiene.sort_by_key(|finding| !finding.blocks);
    }

    answer.follow_up = outcome.found.follow_up();
    answer.result = Some(outcome.found.result);
    Ok(answer)
}

fn metric_of(metric: &ResultMetric) -> Metric {
    Metric {
        name: metric.metric.clone(),
        column: String::new(),
        kind: match metric.form() {
            Form::Proportion => Kind::Proportion,
            Form::Ratio => Kind::Ratio("denominator".to_owned()),
            Form::Mean | Form::Quantile | Form::Unspecified => Kind::Mean,
        },
        lower_is_better: metric.lower_is_better,
        guardrail: (metric.role() == Role::Guardrail).then_some(metric.limit),
        range: None,
    }
}
