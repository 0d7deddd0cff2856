//! Passes goals, requests for variations and questions about past experiments to experiment memory.

use featureops_language::Intent;
use featureops_proto::v1::{self, AskResponse};
use featureops_text::format::{count_text, shell_word, value_text};
use tonic::Status;

use super::{Caller, answer, clarification};
use crate::memory;
use crate::refusal::clip;

/// Memory rejects a request that lacks something, such as a current price, and says what.
fn ask_back(status: Status) -> Result<AskResponse, Status> {
    if status.code() == tonic::Code::InvalidArgument {
        Ok(clarification(status.message().to_owned()))
    } else {
        Err(status)
    }
}

pub async fn design(caller: &Caller, intent: &Intent) -> Result<AskResponse, Status> {
    caller.may_call("MemoryService/DesignExperiment")?;
    let request = v1::DesignExperimentRequest {
        parent: caller.parent(),
        goal: intent.query.clone(),
        ..Default::default()
    };
    let design = match Box::pin(memory::design::design(&caller.host, request)).await {
        Ok(design) => design,
        Err(status) => return ask_back(status),
    };
    let mut lines = vec![format!("Experiments to improve {}:", design.metric)];
    for (number, idea) in (1..).zip(&design.hypotheses) {
        lines.push(format!("{number}. {}\n   {}", idea.hypothesis, idea.evidence));
        let mut facts: Vec<String> = Vec::new();
        facts.extend(idea.sample_size.map(|users| format!("{} users", count_text(users.ceil() as u64))));
        facts.extend(idea.duration.iter().map(|duration| format!("about {} days", duration.days.ceil())));
        facts.extend(
            idea.probability_of_success
                .map(|chance| format!("{:.0}% chance of a significant win", chance * 100.0)),
        );
        facts.extend(
            idea.experiment
                .iter()
                .flat_map(|experiment| &experiment.guardrails)
                .map(|guardrail| format!("guardrail {}", guardrail.metric)),
        );
        lines.extend((!facts.is_empty()).then(|| format!("   {}", facts.join(", "))));
    }
    lines.push(format!("To start one: featureops design goal {} --start NUMBER", shell_word(&intent.query)));
    Ok(AskResponse { notes: design.notes, ..answer(&lines) })
}

pub async fn variations(caller: &Caller, intent: &Intent, no_model: bool) -> Result<AskResponse, Status> {
    caller.may_call("VariationService/GenerateVariations")?;
    let brief = v1::VariationBrief {
        element: intent.query.clone(),
        current: intent.variant.clone().map(Into::into),
        count: intent.count.map_or(0, |count| u32::try_from(count).unwrap_or(u32::MAX)),
        ..Default::default()
    };
    let has_values = caller.flag(&intent.flag).is_some_and(|flag| flag.r#type() != v1::ValueType::Boolean);
    let flag = if has_values { intent.flag.clone() } else { String::new() };
    let request =
        v1::GenerateVariationsRequest { parent: caller.parent(), brief: Some(brief), flag, no_model };
    let set = match Box::pin(memory::variations::generate(&caller.host, request)).await {
        Ok(set) => set,
        Err(status) => return ask_back(status),
    };
    let mut lines = vec![format!("Variations of {}:", intent.query)];
    for (number, variation) in (1..).zip(&set.variations) {
        let value = variation.value.as_ref().map(value_text).unwrap_or_default();
        let value = if set.kind() == v1::variation_brief::Kind::Image { clip(&value) } else { value };
        lines.push(format!("{number}. {value} ({})\n   {}", variation.pattern, variation.rationale));
        lines.extend(variation.prior.iter().map(|prior| {
            format!(
                "   Expected improvement {:+.1}%, from {} past experiments",
                prior.improvement * 100.0,
                prior.experiments
            )
        }));
    }
    lines.extend(
        set.snippets.get("typescript").map(|snippet| format!("\nIn TypeScript:\n{}\n", snippet.trim_end())),
    );
    lines.push(format!(
        "For constraints and the flag configuration: featureops variation generate {}",
        shell_word(&intent.query)
    ));
    Ok(AskResponse { notes: set.notes, ..answer(&lines) })
}

pub async fn recall(caller: &Caller, intent: &Intent) -> Result<AskResponse, Status> {
    use featureops_api::rpc::memory_service_server::MemoryService as _;

    caller.may_call("MemoryService/SearchMemory")?;
    let request = v1::SearchMemoryRequest {
        parent: caller.parent(),
        query: intent.query.clone(),
        ..Default::default()
    };
    let found = crate::services::memory::Memories(caller.host.clone())
        .search_memory(caller.request(request))
        .await?
        .into_inner();
    let mut lines =
        vec![format!("{} of {} past experiments, best match first:", found.matches.len(), found.searched)];
    for entry in found.matches.iter().filter_map(|found| found.entry.as_ref()) {
        lines.push(format!("  {}: {}", entry.id, entry.description.replace(char::is_control, " ")));
        for effect in entry.effects.iter().filter(|effect| !effect.secondary) {
            let (lift, kind) = effect
                .shrunken
                .as_ref()
                .map_or((effect.lift, "observed"), |shrunken| (shrunken.estimate, "after shrinkage"));
            lines.push(format!(
                "    {} on {}: {:+.1}% ({kind})",
                effect.variant,
                effect.metric,
                lift * 100.0
            ));
        }
    }
    Ok(AskResponse { notes: found.notes, ..answer(&lines) })
}
