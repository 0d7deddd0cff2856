//! The experiment by whose variants a query is broken down.

use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_core::refusal;
use featureops_core::refusal::Hinted as _;
use featureops_history::interaction::{self, BY_EXPERIMENT, OtherVariants};
use featureops_history::plan::{Plan, Subject};
use featureops_history::query::{Answer, note};
use featureops_history::source::{Progress, Source};
use featureops_proto::v1::{HistoryGap, QueryExperimentRequest};
use featureops_proto::{Collection, Name};
use featureops_state::State;
use tonic::Status;

use super::question::{Phase, new_plan, of_experiment};
use super::{History, Question, gaps_of_plan, ledger, unavailable};

pub(super) struct OtherExperiment {
    subject: Subject,
    phase: Phase,
    phases: usize,
}

fn unit_of(subject: &Subject) -> &str {
    match subject.unit_attribute.as_str() {
        "" => "user",
        attribute => attribute,
    }
}

impl OtherExperiment {
    /// `None` if the request names none.
    pub fn of(
        state: &State,
        asked: &Subject,
        request: &QueryExperimentRequest,
    ) -> Result<Option<Self>, Status> {
        let id = &request.by_experiment;
        let invalid = |message: &str| refusal::invalid("by_experiment", id, message);
        if id.is_empty() {
            return Ok(None);
        }
        if !asked.holdout.is_empty() {
            return Err(invalid(
                "applies only to an experiment, because a holdout's users are in none",
            ));
        }
        if !request.by.is_empty() {
            return Err(invalid("cannot be combined with by; choose one"));
        }
        if asked.experiments.contains(id) {
            return Err(invalid("is the experiment itself; name another one"));
        }
        let experiment = state.experiment(&asked.environment, id).ok_or_else(|| {
            invalid("is no experiment of this environment").hint("see 'featureops experiment list'")
        })?;

        // A user's variant may differ between phases, so the one that ran longest beside the query's is used.
        let spans = state.phase_spans(experiment.number);
        let overlaps = spans.iter().map(|span| {
            let end_ms = match span.generation.closed_ms {
                0 => asked.end_ms(),
                closed_ms => closed_ms.min(asked.end_ms()),
            };
            end_ms - span.generation.opened_ms.max(asked.span.opened_ms)
        });
        let longest = (1..)
            .zip(overlaps)
            .max_by_key(|(_, overlap_ms)| *overlap_ms);

        let name = Name::parse(&experiment.name, Collection::Experiments)
            .map_err(refusal::bad_name("by_experiment"))?;
        let (subject, phase) = of_experiment(state, name, longest.map_or(0, |(number, _)| number))?;
        if subject.unit_attribute != asked.unit_attribute {
            return Err(invalid(&format!(
                "is randomized by {}, and this experiment by {}; name one with the same unit",
                unit_of(&subject),
                unit_of(asked)
            )));
        }
        if subject.halvings > asked.halvings {
            return Err(invalid(
                "outgrew a memory budget, so only a sample of its users is known; query that experiment by this one instead",
            ));
        }

        Ok(Some(Self {
            subject,
            phase,
            phases: spans.len(),
        }))
    }

    /// Two variants that only make users convert sooner would seem to interact among users whose window is open.
    pub fn break_down(plan: &mut Plan) {
        BY_EXPERIMENT.clone_into(&mut plan.by);
        plan.complete_windows = true;
    }

    /// Answers the question from its `source`. It blocks.
    pub fn run(
        &self,
        question: &Question,
        history: &History,
        source: &Source,
        progress: Arc<Progress>,
    ) -> Result<Answer, Status> {
        let Self { subject, phase, .. } = self;
        let state = &question.state;
        let id = &question.request.by_experiment;
        let start_ms = subject.span.opened_ms;
        let end_ms = question.plan.subject.end_ms();

        let plan = new_plan(state, subject.clone(), Vec::new(), &BTreeSet::new());
        let other_source = history.open(state, start_ms, subject.period(), progress)?;
        let variants = OtherVariants::read(&other_source, &plan, end_ms).map_err(unavailable)?;
        let missing = ledger::missing_users(state, subject, phase, variants.users);
        let mut answer =
            interaction::run(source, &question.plan, variants).map_err(super::refused)?;

        let last_ms = subject.end_ms().min(end_ms);
        let mut gaps = gaps_of_plan(state, &plan, last_ms, &BTreeSet::new());
        gaps.extend(other_source.gaps());
        gaps.extend(missing.map(|text| HistoryGap {
            text,
            ..HistoryGap::default()
        }));
        let result = &mut answer.result;
        result.gaps.extend(gaps.into_iter().map(|gap| HistoryGap {
            text: format!("in {id}, {}", gap.text),
            ..gap
        }));

        if self.phases > 1 {
            let text = format!(
                "{id} has {} phases, and users are grouped by their variant in phase {}",
                self.phases, phase.number
            );
            result.notes.push(note("other_phase", text));
        }
        if subject.runs.len() > 1 {
            let text = format!(
                "the weights of {id} changed, so its variants' users enrolled at different times. An effect that changes over \
                 time can look like an interaction"
            );
            result.notes.push(note("other_reallocated", text));
        }
        Ok(answer)
    }
}
