//! Keeps the ideas and variations that a node has shown, so that accepting them saves what was read.
//!
//! A language model answers differently each time, and data arrive in between. Proposals are kept in memory only, because a
//! viewer may ask for them. Any node finds them there. A request that names one fails once it is gone.

mod peers;

use std::collections::VecDeque;
use std::sync::Arc;

use featureops_core::refusal;
use featureops_memory::variations::configure;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::{
    AskPlan, AskRequest, AskResponse, DesignExperimentRequest, GenerateVariationsRequest,
    GoalDesign, GoalHypothesis, Principal, VariationBrief, VariationSet,
};
use featureops_proto::{ErrorCode, environment_of};
use featureops_text::format::key_of;
use parking_lot::Mutex;
use prost::Message as _;
use tonic::Status;
use xxhash_rust::xxh3::xxh3_64;

pub use self::peers::answer_peers;
use self::peers::{Applied, Asked, Search};
use super::{design, invalid, variations};
use crate::Automation;

const KEPT_MS: u64 = DAY_MS as u64;
const MAX_KEPT: usize = 1_000;
/// For each kind of proposal. Three generated images take up to 24 MiB.
const MAX_KEPT_BYTES: usize = 64 << 20;
const DEFAULT_COUNT: u32 = 5;

/// Who asked about what.
#[derive(Clone, PartialEq, prost::Message)]
struct Question {
    #[prost(message, required, tag = "1")]
    reader: Principal,
    #[prost(string, tag = "2")]
    parent: String,
    #[prost(string, tag = "3")]
    subject: String,
}

impl Question {
    fn new(reader: &Principal, parent: &str, subject: &str) -> Self {
        let words: Vec<&str> = subject.split_whitespace().collect();
        Self {
            reader: reader.clone(),
            parent: parent.to_owned(),
            subject: words.join(" ").to_lowercase(),
        }
    }
}

struct Shown<T> {
    question: Question,
    id: String,
    /// Monotonic time.
    time_ms: u64,
    bytes: usize,
    content: Arc<T>,
}

/// Oldest first.
struct Recent<T>(Mutex<VecDeque<Shown<T>>>);

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Recent<T> {
    fn keep(&self, shown: Shown<T>) {
        let mut all = self.0.lock();
        all.retain(|earlier| shown.time_ms < earlier.time_ms + KEPT_MS);
        all.push_back(shown);

        let mut bytes: usize = all.iter().map(|shown| shown.bytes).sum();
        while (all.len() > MAX_KEPT || bytes > MAX_KEPT_BYTES)
            && let Some(oldest) = all.pop_front()
        {
            bytes -= oldest.bytes;
        }
    }

    /// This node's latest match, and its age in milliseconds.
    fn find(&self, search: &Search, now_ms: u64) -> Option<(u64, Arc<T>)> {
        let Search { question, id } = search;
        let is_meant = |shown: &&Shown<T>| {
            let asked = &shown.question;
            let is_chosen = if id.is_empty() {
                asked.reader == question.reader
            } else {
                shown.id == *id
            };
            is_chosen
                && asked.parent == question.parent
                && asked.subject == question.subject
                && now_ms < shown.time_ms + KEPT_MS
        };

        let all = self.0.lock();
        let shown = all.iter().rfind(is_meant)?;
        let age_ms = now_ms.saturating_sub(shown.time_ms);
        Some((age_ms, Arc::clone(&shown.content)))
    }
}

impl Recent<AskResponse> {
    /// Forgets every plan for the sentences that led to a plan. Returns those for which this node had shown it.
    fn forget(&self, applied: &Applied) -> Vec<Question> {
        let mut all = self.0.lock();
        let is_applied = |shown: &&Shown<AskResponse>| {
            shown.question.reader == applied.reader
                && shown.content.plan.as_ref() == Some(&applied.plan)
        };
        let questions: Vec<Question> = all
            .iter()
            .filter(is_applied)
            .map(|shown| shown.question.clone())
            .collect();

        all.retain(|shown| {
            !questions.contains(&shown.question) && !applied.questions.contains(&shown.question)
        });
        questions
    }
}

/// What one node shows, and another may be asked to save.
trait Proposal: prost::Message + Default {
    fn asked(search: Search) -> Asked;
}

#[derive(prost::Message)]
struct Ideas {
    #[prost(message, required, tag = "1")]
    request: DesignExperimentRequest,
    #[prost(string, repeated, tag = "2")]
    from_model: Vec<String>,
    /// Why the model was not used.
    #[prost(string, optional, tag = "3")]
    model_failure: Option<String>,
    #[prost(message, required, tag = "4")]
    design: GoalDesign,
}

impl Proposal for Ideas {
    fn asked(search: Search) -> Asked {
        Asked::Ideas(search)
    }
}

#[derive(prost::Message)]
struct Variations {
    #[prost(message, required, tag = "1")]
    request: GenerateVariationsRequest,
    #[prost(message, required, tag = "2")]
    set: VariationSet,
}

impl Proposal for Variations {
    fn asked(search: Search) -> Asked {
        Asked::Variations(search)
    }
}

impl Proposal for AskResponse {
    fn asked(search: Search) -> Asked {
        Asked::Plan(search)
    }
}

/// The proposal with this id, whoever read it. Without an id, the reader's latest on the subject.
async fn find<T: Proposal>(
    automation: &Automation,
    recent: &Recent<T>,
    question: &Question,
    id: &str,
) -> Result<Option<Arc<T>>, Status> {
    let search = Search {
        question: question.clone(),
        id: id.to_owned(),
    };
    let found = Box::pin(peers::find(automation, recent, search)).await;
    if found.is_none() && !id.is_empty() {
        return Err(refusal::invalid(
            "proposal",
            id,
            "is not one that a running node has for this request. A node keeps a proposal for 24 hours, or until it restarts; list the proposals again",
        ));
    }
    Ok(found)
}

#[derive(Default)]
pub(super) struct Kept {
    ideas: Recent<Ideas>,
    variations: Recent<Variations>,
    plans: Recent<AskResponse>,
}

/// Keeps the plan that a language model wrote for a sentence.
pub fn keep_plan(
    automation: &Automation,
    reader: &Principal,
    request: &AskRequest,
    response: &AskResponse,
) {
    automation.memory.proposals.plans.keep(Shown {
        question: Question::new(reader, &request.parent, &request.text),
        id: String::new(),
        time_ms: automation.clock.monotonic_ms(),
        bytes: response.encoded_len() + request.text.len(),
        content: Arc::new(response.clone()),
    });
}

/// The latest plan that was kept for this reader and sentence.
pub async fn kept_plan(
    automation: &Automation,
    reader: &Principal,
    request: &AskRequest,
) -> Option<AskResponse> {
    let question = Question::new(reader, &request.parent, &request.text);
    let plans = &automation.memory.proposals.plans;
    let found = find(automation, plans, &question, "").await;
    found.ok().flatten().map(Arc::unwrap_or_clone)
}

/// Forgets every plan for the sentence whose plan was applied, so that the sentence can be used again.
pub fn forget_plan(automation: &Arc<Automation>, reader: &Principal, plan: &AskPlan) {
    let mut applied = Applied {
        reader: reader.clone(),
        plan: plan.clone(),
        questions: Vec::new(),
    };
    applied.questions = automation.memory.proposals.plans.forget(&applied);

    // In the background, because the plan may be a kill switch, which waits for no node.
    if automation.llm.has_chat() {
        tokio::spawn(peers::forget(Arc::clone(automation), applied));
    }
}

fn id_of(content: &[u8]) -> String {
    format!("{:010x}", xxh3_64(content) >> 24)
}

fn other_options(what: &str) -> Status {
    refusal::coded(
        ErrorCode::InvalidArgument,
        featureops_memory::Error(format!(
            "the {what} that you read were listed with other options; give the same options, or list the {what} again with these"
        )),
    )
}

/// Like [`design::design`], but keeps the result for its reader, and returns a kept one on request.
///
/// # Errors
/// Also if the named proposal is gone, or the request's options lead to other ideas than were read.
pub async fn design(
    automation: &Arc<Automation>,
    reader: &Principal,
    request: DesignExperimentRequest,
) -> Result<GoalDesign, Status> {
    if request.measure_only {
        return Box::pin(super::baseline::measure(automation, request)).await;
    }

    let kept = &automation.memory.proposals.ideas;
    let question = Question::new(reader, &request.parent, &request.goal);
    if (request.reuse || !request.proposal.is_empty())
        && let Some(read) = find(automation, kept, &question, &request.proposal).await?
    {
        return Box::pin(design_again(automation, &read, request)).await;
    }

    let from_model = Box::pin(design::ask_model(automation, &request)).await?;
    let mut design = Box::pin(design::with_ideas(
        automation,
        request.clone(),
        from_model.clone(),
    ))
    .await?;
    let content = design.encode_to_vec();
    design.proposal = id_of(&content);
    kept.keep(Shown {
        question,
        id: design.proposal.clone(),
        time_ms: automation.clock.monotonic_ms(),
        bytes: content.len() + request.encoded_len(),
        content: Arc::new(Ideas {
            request,
            model_failure: from_model.as_ref().err().cloned(),
            from_model: from_model.unwrap_or_default(),
            design: design.clone(),
        }),
    });
    Ok(design)
}

/// The ideas that were read. Other options, such as a baseline, may size them anew, but may not renumber them.
async fn design_again(
    automation: &Arc<Automation>,
    read: &Ideas,
    request: DesignExperimentRequest,
) -> Result<GoalDesign, Status> {
    let request = DesignExperimentRequest {
        goal: read.request.goal.clone(),
        limit: read.request.limit,
        no_model: read.request.no_model,
        reuse: read.request.reuse,
        proposal: read.request.proposal.clone(),
        ..request
    };

    let mut design = read.design.clone();
    if request != read.request {
        let from_model = match &read.model_failure {
            Some(failure) => Err(failure.clone()),
            None => Ok(read.from_model.clone()),
        };
        design = design::with_ideas(automation, request, from_model).await?;
        let kinds = |design: &GoalDesign| -> Vec<(String, String, String)> {
            let kind = |idea: &GoalHypothesis| {
                (
                    idea.source.clone(),
                    idea.pattern.clone(),
                    idea.evidence.clone(),
                )
            };
            design.hypotheses.iter().map(kind).collect()
        };
        if kinds(&design) != kinds(&read.design) {
            return Err(other_options("ideas"));
        }
    }

    let environment = environment_of(&read.request.parent).map_err(refusal::bad_name("parent"))?;
    automation.replica.read(|state| {
        design
            .new_metric
            .take_if(|metric| state.metric(environment, key_of(&metric.name)).is_some());
        for idea in &mut design.hypotheses {
            free_key(idea, |key| {
                state.flag(environment, key).is_some()
                    || state.experiment(environment, key).is_some()
            });
        }
    });

    Ok(GoalDesign {
        proposal: read.design.proposal.clone(),
        reused: true,
        ..design
    })
}

/// Numbers an idea's key if it has been taken since the idea was listed.
fn free_key(idea: &mut GoalHypothesis, is_taken: impl Fn(&str) -> bool) {
    let Some((flag, experiment)) = idea.flag.as_mut().zip(idea.experiment.as_mut()) else {
        return;
    };
    let key = featureops_analysis::run::free_key(&experiment.flag, is_taken);
    let suffix = key.strip_prefix(&experiment.flag).unwrap_or_default();
    flag.name.push_str(suffix);
    experiment.name.push_str(suffix);
    experiment.flag.push_str(suffix);
}

/// The options that decide which variations a request gets.
fn options(request: &GenerateVariationsRequest) -> VariationBrief {
    let mut brief = variations::with_price(request);
    brief.element.clear();
    if brief.count == 0 {
        brief.count = DEFAULT_COUNT;
    }
    brief
}

/// Like [`variations::generate`], but keeps the result for its reader, and returns a kept one on request.
///
/// # Errors
/// Also if the named proposal is gone, or a model's variations were read under other options.
pub async fn variations(
    automation: &Arc<Automation>,
    reader: &Principal,
    request: GenerateVariationsRequest,
) -> Result<VariationSet, Status> {
    let kept = &automation.memory.proposals.variations;
    let element = request.brief.as_ref().map(|brief| brief.element.as_str());
    let subject = element.filter(|element| !element.trim().is_empty());
    let question = Question::new(reader, &request.parent, subject.unwrap_or(&request.flag));
    if (request.reuse || !request.proposal.is_empty())
        && let Some(read) = find(automation, kept, &question, &request.proposal).await?
        && let Some(set) = variations_again(automation, &read, &request)?
    {
        return Ok(set);
    }

    let mut set = Box::pin(variations::generate(automation, request.clone())).await?;
    let content = set.encode_to_vec();
    set.proposal = id_of(&content);
    kept.keep(Shown {
        question,
        id: set.proposal.clone(),
        time_ms: automation.clock.monotonic_ms(),
        bytes: content.len() + request.encoded_len(),
        content: Arc::new(Variations {
            request,
            set: set.clone(),
        }),
    });
    Ok(set)
}

/// The variations that were read, in the flag as it is now. `None` if the request is for new ones.
fn variations_again(
    automation: &Automation,
    read: &Variations,
    request: &GenerateVariationsRequest,
) -> Result<Option<VariationSet>, Status> {
    let shown = &read.set.variations;
    let has_model = shown.iter().any(|variation| variation.source == "model");

    // Patterns give the same variations again, and a request that saved its variations at once had no list to read.
    let is_meant =
        !request.proposal.is_empty() || (has_model && !request.no_model && !read.request.reuse);
    if options(request) != options(&read.request) || (has_model && request.no_model) {
        return if is_meant {
            Err(other_options("variations"))
        } else {
            Ok(None)
        };
    }

    let target = variations::Target::of(automation, request)?;
    let is_saved = target.flag.as_ref().is_some_and(|flag| {
        shown
            .iter()
            .any(|variation| flag.variants.contains_key(&variation.variant))
    });
    if !is_meant && (is_saved || shown.is_empty() || request.flag != read.request.flag) {
        return Ok(None);
    }

    let mut set = VariationSet {
        reused: true,
        ..read.set.clone()
    };
    configure(&mut set, &target.brief, &target.name, target.flag).map_err(invalid)?;
    set.notes.clone_from(&read.set.notes);
    Ok(Some(set))
}
