//! Passes goals, requests for variations and questions about past experiments to experiment memory.

use featureops_api::rpc::memory_service_server::MemoryService as _;
use featureops_automation::memory;
use featureops_language::Intent;
use featureops_language::request::{Step, Verb};
use featureops_proto::internal::cut::Cut;
use featureops_proto::internal::value::string_of;
use featureops_proto::v1::{self, AskResponse};
use featureops_text::format::{Decimals::UpTo, percent, shell_word};
use featureops_text::internal::proposal;
use tonic::Status;

use super::{Caller, answer};
use crate::services::memory::Memories;

/// Memory rejects a request that lacks something, such as a current price, and says what.
fn ask_back(status: Status) -> Result<AskResponse, Status> {
    if status.code() == tonic::Code::InvalidArgument {
        Ok(super::declined::Declined::by(&status).response())
    } else {
        Err(status)
    }
}

fn goal(caller: &Caller, intent: &Intent, no_model: bool) -> v1::DesignExperimentRequest {
    v1::DesignExperimentRequest {
        parent: caller.parent(),
        goal: intent.query.clone(),
        no_model,
        ..Default::default()
    }
}

async fn ideas(
    caller: &Caller,
    request: v1::DesignExperimentRequest,
) -> Result<v1::GoalDesign, Status> {
    caller.may_call("MemoryService/DesignExperiment")?;
    Box::pin(memory::proposals::design(
        &caller.host,
        &caller.principal,
        request,
    ))
    .await
}

pub async fn design(
    caller: &Caller,
    intent: &Intent,
    no_model: bool,
) -> Result<AskResponse, Status> {
    let mut design = match ideas(caller, goal(caller, intent, no_model)).await {
        Ok(design) => design,
        Err(status) => return ask_back(status),
    };

    let mut hints = std::mem::take(&mut design.hints);
    if !design.hypotheses.is_empty() {
        hints.push(format!(
            "To start one: featureops design goal {} --start NUMBER{}",
            shell_word(&intent.query),
            memory::text::design_option(&design)
        ));
    }
    Ok(AskResponse {
        hints,
        ..answer(&[memory::text::design(&design)])
    })
}

/// The users and days that a lift in a named metric needs, at its measured baseline and traffic.
/// `None` if the question is another, gives its own baseline, or nothing was measured.
pub async fn measured_sample_size(caller: &Caller, step: &Step) -> Option<Vec<String>> {
    let is_asked = step.verb == Verb::SampleSize && step.intent.percent.is_none();
    let metric = step.metrics.first().filter(|_| is_asked)?;
    caller.may_call("MemoryService/DesignExperiment").ok()?;
    let request = v1::DesignExperimentRequest {
        parent: caller.parent(),
        goal: format!("improve {metric}"),
        metric: metric.clone(),
        minimum_effect: step.amount / 100.0,
        limit: 10,
        no_model: true,
        ..Default::default()
    };
    let design = Box::pin(memory::design::design(&caller.host, request))
        .await
        .ok()?;

    // An idea for a segment has that segment's baseline.
    let mut ideas = design.hypotheses.iter();
    let idea = ideas.find(|idea| idea.source != "segment" && idea.sample_size.is_some())?;
    let mut lines = vec![format!(
        "{} users in all, to detect a relative change of {} in {metric}, from its measured baseline of {}.",
        featureops_text::format::count_text(idea.sample_size?.ceil() as u64),
        percent(idea.minimum_effect?.abs(), UpTo(2)),
        featureops_text::format::digits(idea.baseline?, 3),
    )];
    lines.extend(idea.duration.map(|duration| {
        format!(
            "At the measured traffic, a result takes about {:.0} days.",
            duration.days.ceil()
        )
    }));
    lines.push(
        "That is for two equal variants, the sequential test that results use, and 80% power."
            .to_owned(),
    );
    Some(lines)
}

/// The ideas for a goal, with a plan that drafts the first.
pub async fn draft(
    caller: &Caller,
    intent: &Intent,
    no_model: bool,
) -> Result<AskResponse, Status> {
    // The caller may have read the ideas, or this very plan, a moment ago.
    let request = v1::DesignExperimentRequest {
        reuse: true,
        ..goal(caller, intent, no_model)
    };
    let mut design = match ideas(caller, request).await {
        Ok(design) => design,
        Err(status) => return ask_back(status),
    };

    let hints = std::mem::take(&mut design.hints);
    let text = memory::text::design(&design);
    let Some(first) = design.hypotheses.into_iter().next() else {
        return Ok(AskResponse {
            hints,
            ..answer(&[text])
        });
    };
    let key = first
        .experiment
        .as_ref()
        .map(|experiment| experiment.flag.clone())
        .unwrap_or_default();

    let plan = super::operations::plan_of(
        caller,
        proposal::operations(design.new_metric, first),
        vec![format!(
            "No user is affected until you say \"start the {key} experiment\"."
        )],
    );

    Ok(AskResponse {
        text: format!("{text}\n{}, for idea 1", plan.text),
        hints,
        ..plan
    })
}

/// The command that makes the same request.
fn generate_command(request: &v1::GenerateVariationsRequest) -> String {
    let brief = request.brief.clone().unwrap_or_default();
    let mut words = vec!["featureops variation generate".to_owned()];
    words.extend((!brief.element.is_empty()).then(|| shell_word(&brief.element)));
    words.extend((!request.flag.is_empty()).then(|| format!("--flag {}", request.flag)));
    let current = brief.current.as_ref().and_then(string_of);
    words.extend(current.map(|text| format!("--current {}", shell_word(text))));
    words.extend((brief.count > 0).then(|| format!("--count {}", brief.count)));
    words.join(" ")
}

pub async fn variations(
    caller: &Caller,
    intent: &Intent,
    no_model: bool,
) -> Result<AskResponse, Status> {
    caller.may_call("VariationService/GenerateVariations")?;
    let brief = v1::VariationBrief {
        element: intent.query.clone(),
        current: intent.variant.clone().map(Into::into),
        count: intent
            .count
            .map_or(0, |count| u32::try_from(count).unwrap_or(u32::MAX)),
        ..Default::default()
    };

    let has_values = caller
        .flag(&intent.flag)
        .is_some_and(|flag| flag.r#type() != v1::ValueType::Boolean);
    let flag = if has_values {
        intent.flag.clone()
    } else {
        String::new()
    };

    let request = v1::GenerateVariationsRequest {
        parent: caller.parent(),
        brief: Some(brief),
        flag,
        no_model,
        ..Default::default()
    };

    let command = generate_command(&request);
    let generated = memory::proposals::variations(&caller.host, &caller.principal, request);
    let set = match Box::pin(generated).await {
        Ok(set) => set,
        Err(status) => return ask_back(status),
    };

    let next = if set.variations.is_empty() {
        format!("To give constraints, add options to: {command}")
    } else {
        format!(
            "To save them: {command} --apply{}",
            memory::text::variations_option(&set)
        )
    };

    Ok(AskResponse {
        hints: vec![next],
        ..answer(&[memory::text::variations(&set)])
    })
}

/// Similar past experiments, their success rate, and what to expect of the idea.
pub async fn forecast(caller: &Caller, intent: &Intent) -> Result<AskResponse, Status> {
    caller.may_call("MemoryService/FindSimilarExperiments")?;
    let request = v1::FindSimilarExperimentsRequest {
        parent: caller.parent(),
        query: intent.query.clone(),
        ..Default::default()
    };
    let found = Memories(caller.host.clone())
        .find_similar_experiments(caller.request(request))
        .await?;

    let mut found = found.into_inner();
    let hints = std::mem::take(&mut found.hints);
    let heading = format!("Past experiments similar to \"{}\":", intent.query);
    Ok(AskResponse {
        hints,
        ..answer(&[heading, memory::text::matches(&found)])
    })
}

pub async fn recall(caller: &Caller, intent: &Intent) -> Result<AskResponse, Status> {
    caller.may_call("MemoryService/SearchMemory")?;
    let request = v1::SearchMemoryRequest {
        parent: caller.parent(),
        query: intent.query.clone(),
        ..Default::default()
    };

    let mut found = Memories(caller.host.clone())
        .search_memory(caller.request(request))
        .await?
        .into_inner();

    let heading = match intent.query.as_str() {
        "" => "Past experiments:".to_owned(),
        query => format!("Past experiments about \"{query}\":"),
    };

    let hints = std::mem::take(&mut found.hints);
    let mut lines = vec![heading, memory::text::matches(&found)];

    // Memory holds only experiments that have ended.
    let wanted = featureops_language::words(&intent.query);
    let current = caller
        .host
        .replica
        .read(|state| state.experiments(&caller.environment, "", usize::MAX));

    let mut related = Vec::new();
    for experiment in current
        .iter()
        .filter(|experiment| experiment.end_time.is_none())
    {
        let key = featureops_text::format::key_of(&experiment.name);
        let known = featureops_language::words(&format!("{key} {}", experiment.flag));
        let is_related = wanted.iter().any(|word| {
            known
                .iter()
                .any(|known_word| known_word.len() > 2 && word.starts_with(known_word))
        });

        related.extend(is_related.then(|| {
            format!(
                "Not ended yet: {key} on {} ({}).",
                experiment.flag,
                super::reports::word(experiment.state().as_str_name())
            )
        }));
    }

    lines.extend(Cut::new(related, super::reports::MAX_ITEMS).lines());
    Ok(AskResponse {
        hints,
        ..answer(&lines)
    })
}
