//! Runs the query over experiments: on the memory for those that have ended, and on the state for the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use featureops_core::{offload, refusal};
use featureops_memory::query::{self, Candidate, Selected, Unjudged};
use featureops_memory::{MAX_TEXT_BYTES, Memory, Query, outcome};
use featureops_proto::internal::cut::Cut;
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::experiment_filter::Moment;
use featureops_proto::v1::find_experiments_request::Order;
use featureops_proto::v1::{
    Experiment, ExperimentFilter, ExperimentOutcome, FindExperimentsRequest,
    FindExperimentsResponse, MemoryEntry,
};
use featureops_proto::{Collection, environment_of, id_of};
use featureops_state::State;
use featureops_text::format::plural;
use featureops_text::nearest::nearest;
use tonic::Status;

use super::{current, search, summary};
use crate::Automation;
use crate::results::freshen;

const DEFAULT_LIMIT: usize = 20;
const MAX_LIMIT: u32 = 1_000;
const MAX_CONDITIONS: usize = 16;
/// Names that a note offers in place of an unknown one.
const MAX_OFFERED: usize = 10;
/// After this, the remaining experiments are read as the leader last stored them.
const FRESHEN_TIMEOUT: Duration = Duration::from_secs(5);

/// Who asks.
pub struct Reader {
    /// What `me` stands for.
    pub id: String,
    /// Whether the reader may see a flag's experiments. `None`: all of them, and the imports.
    pub sees: Option<Sees>,
}

pub type Sees = Box<dyn Fn(&str) -> bool + Send + Sync>;

impl Reader {
    fn may_see(&self, entry: &MemoryEntry) -> bool {
        let sees = self.sees.as_ref();
        sees.is_none_or(|sees| entry.source.is_empty() && sees(&entry.flag))
    }
}

fn check(request: &FindExperimentsRequest, filter: &ExperimentFilter) -> Result<(), Status> {
    let texts = [
        &request.search,
        &filter.topic,
        &filter.author,
        &filter.ended_by,
        &filter.flag,
        &filter.pattern,
    ];
    let metrics = filter.metrics.iter().map(|condition| &condition.metric);
    let is_lift = |bound: Option<f64>| bound.is_none_or(|lift| lift.is_finite() && lift >= 0.0);
    let period = filter.start_time.zip(filter.end_time);

    let (field, problem) = if request.limit > MAX_LIMIT {
        ("limit", "must be at most 1,000")
    } else if texts
        .into_iter()
        .chain(metrics)
        .any(|text| text.len() > MAX_TEXT_BYTES)
    {
        ("filter", "has a text of over 2,000 bytes; use a few words")
    } else if [
        filter.metrics.len(),
        filter.states.len(),
        filter.outcomes.len(),
        filter.excluded_outcomes.len(),
    ]
    .iter()
    .any(|count| *count > MAX_CONDITIONS)
    {
        ("filter", "has a list of over 16 items")
    } else if !is_lift(filter.min_lift) || !is_lift(filter.max_lift) {
        (
            "filter",
            "must bound the lift by its size, such as 0.05 for 5%",
        )
    } else if period.is_some_and(|(start, end)| start.seconds > end.seconds) {
        ("filter", "has a period that ends before it starts")
    } else if Order::try_from(request.order).is_err()
        || Moment::try_from(filter.moment).is_err()
        || filter.states().count() < filter.states.len()
        || filter.outcomes().count() < filter.outcomes.len()
    {
        ("filter", "has an unknown order, moment, state or outcome")
    } else {
        return Ok(());
    };

    Err(refusal::invalid(field, "", problem))
}

fn key_of(experiment: &Experiment) -> &str {
    id_of(&experiment.name, Collection::Experiments)
}

/// The experiments that the memory lacks: those that have not ended, and those that never started.
fn outside_memory(state: &State, environment: &str) -> Vec<Experiment> {
    let mut experiments = state.experiments(environment, "", usize::MAX);
    experiments.retain(|experiment| {
        experiment.state() != Phase::Stopped || experiment.start_time.is_none()
    });
    experiments
}

/// Reads the newest events of the experiments whose results no summary holds yet.
async fn freshen_results(
    automation: &Arc<Automation>,
    environment: &str,
    filter: &ExperimentFilter,
) {
    let keys: Vec<String> = automation.replica.read(|state| {
        let is_wanted = |experiment: &Experiment| {
            (filter.states.is_empty() || filter.states.contains(&experiment.state))
                && (filter.flag.is_empty() || filter.flag == experiment.flag)
        };

        let unsummarized = state.unsummarized_experiments(environment).into_iter();
        unsummarized
            .filter(is_wanted)
            .map(|experiment| key_of(&experiment).to_owned())
            .collect()
    });

    let all = async {
        for key in &keys {
            Box::pin(freshen(automation, environment, key)).await;
        }
    };
    let _ = tokio::time::timeout(FRESHEN_TIMEOUT, all).await;
}

/// One query, on one view of the state.
struct Run<'a> {
    state: &'a State,
    environment: &'a str,
    memory: &'a Memory,
    reader: &'a Reader,
    filter: &'a ExperimentFilter,
}

impl Run<'_> {
    /// An entry, and the rest of its description.
    fn describe(
        &self,
        experiment: Experiment,
        with_result: bool,
    ) -> (MemoryEntry, ExperimentOutcome) {
        let summary = summary::of_now(self.state, self.environment, experiment, with_result);
        let mut outcome = summary::describe(self.state, self.environment, summary);

        (outcome.entry.take().unwrap_or_default(), outcome)
    }

    /// Whatever the reader may see. With scores by position in the memory, only what has a score.
    fn candidates<'a>(
        &'a self,
        open: &'a [(MemoryEntry, ExperimentOutcome)],
        scores: Option<&BTreeMap<usize, f64>>,
    ) -> Vec<Candidate<'a>> {
        let entries = self.memory.entries().iter().enumerate().rev();
        let past = entries.filter_map(|(at, entry)| {
            let score = scores.map_or(Some(0.0), |scores| scores.get(&at).copied())?;
            let stored = self.memory.outcome(entry).cloned();
            let outcome = stored.unwrap_or_else(|| outcome::of_import(entry));

            Some((entry, ExperimentOutcome { score, ..outcome }))
        });

        let people = self.state.experiment_people(self.environment);
        let candidate = |(entry, mut outcome): (&'a MemoryEntry, ExperimentOutcome)| {
            if let Some(known) = people.get(&entry.id).filter(|_| entry.source.is_empty()) {
                outcome.author.clone_from(&known.author);
                outcome.ended_by.clone_from(&known.ended_by);
            }
            Candidate { entry, outcome }
        };

        let open = open.iter().map(|(entry, outcome)| (entry, outcome.clone()));
        open.chain(past)
            .filter(|(entry, _)| self.reader.may_see(entry))
            .map(candidate)
            .collect()
    }

    /// A note for each name in the filter that no experiment has.
    fn unknown_names(&self, all: &[Candidate]) -> Vec<String> {
        let offer = |name: &str, known: BTreeSet<&str>| match (
            nearest(name, known.iter().copied()),
            known.len(),
        ) {
            (Some(near), _) => format!(" Did you mean {near}?"),
            (None, 0) => String::new(),
            (None, _) => format!(" There are: {}.", Cut::new(known, MAX_OFFERED).joined(", ")),
        };

        let mut notes = Vec::new();
        for condition in &self.filter.metrics {
            if !condition.metric.is_empty()
                && !all.iter().any(|found| found.measures(&condition.metric))
            {
                let known = offer(&condition.metric, query::metrics_of(all));
                notes.push(format!(
                    "No experiment measures the metric \"{:.128}\".{known}",
                    condition.metric
                ));
            }
        }

        let people = all
            .iter()
            .flat_map(|found| [found.outcome.author.as_str(), &found.outcome.ended_by]);
        let people: BTreeSet<&str> = people.filter(|person| !person.is_empty()).collect();
        for name in [&self.filter.author, &self.filter.ended_by] {
            if !name.is_empty() && !people.iter().any(|person| query::is_person(name, person)) {
                let known = offer(name, people.clone());
                notes.push(format!(
                    "No person named \"{name:.128}\" has started or stopped an experiment.{known}"
                ));
            }
        }

        let topic = self.filter.topic.trim_end_matches('*');
        if !all.is_empty()
            && !all
                .iter()
                .any(|found| query::is_about(found, &self.filter.topic))
        {
            notes.push(format!("No experiment mentions \"{topic:.128}\"."));
        }

        let flag = &self.filter.flag;
        let is_known = flag.is_empty()
            || all.iter().any(|found| found.entry.flag == *flag)
            || self.state.flag(self.environment, flag).is_some();
        notes.extend((!is_known).then(|| format!("The flag \"{flag:.128}\" is not known.")));
        notes
    }
}

fn unjudged_notes(unjudged: Unjudged) -> impl Iterator<Item = String> {
    let kinds = [
        (unjudged.date, "imported result", "without a date"),
        (
            unjudged.verdict,
            "experiment",
            "without a verdict on the metric",
        ),
        (
            unjudged.shipping,
            "result",
            "from an import or another system, with no record of shipping",
        ),
        (
            unjudged.person,
            "experiment",
            "with no record of the person, such as imports",
        ),
        (
            unjudged.ending,
            "experiment",
            "that ended without a verdict, too early or with blocked results",
        ),
    ];

    kinds
        .into_iter()
        .filter(|(count, ..)| *count > 0)
        .map(|(count, noun, lack)| format!("Not counted: {} {lack}.", plural(count.into(), noun)))
}

/// What a query found, beyond its response.
#[derive(Default)]
pub(super) struct Found {
    pub response: FindExperimentsResponse,
    /// Complete results on primary metrics among all matches, and the wins among them.
    pub record: (u32, u32),
    pub used_embeddings: bool,
    pub remembered: u32,
    pub history_note: Option<String>,
    pub history_hint: Option<String>,
}

fn answer(run: &Run, request: &FindExperimentsRequest, semantic: &[(usize, f64)]) -> Found {
    let order = request.order();
    let limit = match request.limit {
        0 => DEFAULT_LIMIT,
        limit => limit as usize,
    };

    let scores = (!request.search.trim().is_empty()).then(|| {
        let query = Query {
            text: &request.search,
            semantic,
            ..Query::default()
        };
        BTreeMap::from_iter(run.memory.rank(&query))
    });

    // A result is computed only if the filter reads it, or the page shows it.
    let experiments = if scores.is_none() {
        outside_memory(run.state, run.environment)
    } else {
        Vec::new()
    };
    let now = run.state.log_time_ms() / 1_000;
    let designs: Vec<_> = experiments
        .iter()
        .map(|experiment| run.describe(experiment.clone(), false))
        .collect();
    let all = || run.candidates(&designs, scores.as_ref());

    let wanted: Vec<Candidate> = if designs.is_empty() {
        Vec::new()
    } else if query::needs_results(run.filter, order) {
        all()
            .into_iter()
            .filter(|found| found.is_in_scope(run.filter))
            .collect()
    } else {
        let matches = query::select(all(), run.filter, order, now, &run.reader.id)
            .matches
            .into_iter();
        matches.skip(request.offset as usize).take(limit).collect()
    };
    let wanted: BTreeSet<&str> = wanted.iter().map(|found| found.entry.id.as_str()).collect();

    let with_result = |experiment: Experiment| {
        let is_wanted = wanted.contains(key_of(&experiment));
        run.describe(experiment, is_wanted)
    };
    let open: Vec<_> = experiments.into_iter().map(with_result).collect();
    let selected: Selected = query::select(
        run.candidates(&open, scores.as_ref()),
        run.filter,
        order,
        now,
        &run.reader.id,
    );
    let mut notes = Vec::new();
    if selected.matches.is_empty() || run.filter.metrics.len() > 1 {
        notes = run.unknown_names(&run.candidates(&designs, None));
    }
    notes.extend(unjudged_notes(selected.unjudged));

    let page = selected.page(run.filter, order, request.offset as usize, limit);
    Found {
        response: FindExperimentsResponse { notes, ..page },
        record: featureops_memory::forecast::record_of(
            selected.matches.iter().map(|found| found.entry),
        ),
        remembered: run.memory.entries().len() as u32,
        history_note: run.memory.history_note(),
        history_hint: run.memory.history_hint(),
        used_embeddings: false,
    }
}

pub(super) async fn run(
    automation: &Arc<Automation>,
    mut request: FindExperimentsRequest,
    reader: Reader,
) -> Result<Found, Status> {
    let environment = environment_of(&request.parent)
        .map_err(refusal::bad_name("parent"))?
        .to_owned();
    let mut filter = request.filter.take().unwrap_or_default();
    check(&request, &filter)?;
    for name in [&mut filter.author, &mut filter.ended_by] {
        if name == "me" && !reader.id.is_empty() {
            name.clone_from(&reader.id);
        }
    }

    Box::pin(freshen_results(automation, &environment, &filter)).await;
    let memory = current(automation, &environment).await?;
    let meaning = search::by_meaning(automation, &memory, &request.search).await;

    let work = move |automation: &Automation| {
        let state = automation.replica.copy();
        let run = Run {
            state: &state,
            environment: &environment,
            memory: &memory,
            reader: &reader,
            filter: &filter,
        };

        let mut found = answer(&run, &request, &meaning.ranking);
        found.used_embeddings = meaning.is_used;
        found.response.notes.extend(meaning.note);
        Ok(found)
    };

    offload(automation, work).await
}

/// # Errors
/// The parent, the filter or the limit is invalid.
pub async fn find(
    automation: &Arc<Automation>,
    request: FindExperimentsRequest,
    reader: Reader,
) -> Result<FindExperimentsResponse, Status> {
    Ok(Box::pin(run(automation, request, reader)).await?.response)
}
