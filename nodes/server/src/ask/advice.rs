//! Passes goals, requests for variations and questions about past experiments to experiment memory.

use featureops_api::rpc::memory_service_server::MemoryService as _;
use featureops_language::Intent;
use featureops_proto::v1::{self, AskResponse};
use featureops_text::format::shell_word;
use tonic::Status;

use super::{Caller, answer, clarification};
use crate::memory;

/// Memory rejects a request that lacks something, such as a current price, and says what.
fn ask_back(status: Status) -> Result<AskResponse, Status> {
    if status.code() == tonic::Code::InvalidArgument {
        Ok(clarification(status.message().to_owned()))
    } else {
        Err(status)
    }
}

async fn ideas(caller: &Caller, intent: &Intent, no_model: bool) -> Result<v1::GoalDesign, Status> {
    caller.may_call("MemoryService/DesignExperiment")?;
    let request = v1::DesignExperimentRequest {
        parent: caller.parent(),
        goal: intent.query.clone(),
        no_model,
        ..Default::default()
    };
    Box::pin(memory::design::design(&caller.host, request)).await
}

pub async fn design(caller: &Caller, intent: &Intent, no_model: bool) -> Result<AskResponse, Status> {
    let next = format!("To start one: featureops design goal {} --start NUMBER", shell_word(&intent.query));
    ideas(caller, intent, no_model).await.map_or_else(ask_back, |design| {
        Ok(answer(
            &[memory::text::design(&design)]
                .into_iter()
                .chain((!design.hypotheses.is_empty()).then_some(next))
                .collect::<Vec<_>>(),
        ))
    })
}

/// The ideas for a goal, with a plan that drafts the first.
pub async fn draft(caller: &Caller, intent: &Intent, no_model: bool) -> Result<AskResponse, Status> {
    use v1::ask_step::Request as Operation;
    let design = match ideas(caller, intent, no_model).await {
        Ok(design) => design,
        Err(status) => return ask_back(status),
    };
    let text = memory::text::design(&design);
    let Some(first) = design.hypotheses.into_iter().next() else { return Ok(answer(&[text])) };
    let key = first.experiment.as_ref().map(|own| own.flag.clone()).unwrap_or_default();
    let metric = design.new_metric.map(|metric| {
        (
            format!("Create the metric {}", design.metric),
            Operation::SetMetric(v1::SetMetricRequest { metric: Some(metric), ..Default::default() }),
        )
    });
    let steps = metric.into_iter().chain([
        (
            format!("Create the flag {key}, which is off"),
            Operation::SetFlag(v1::SetFlagRequest { flag: first.flag, ..Default::default() }),
        ),
        (
            format!("Draft the experiment {key} for idea 1"),
            Operation::CreateExperiment(v1::CreateExperimentRequest {
                experiment: first.experiment,
                ..Default::default()
            }),
        ),
    ]);
    let plan = super::operations::plan_of(
        caller,
        steps.collect(),
        vec![format!("No user is affected until you say \"start the {key} experiment\".")],
    );
    Ok(AskResponse { text: format!("{text}\n{}", plan.text), ..plan })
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
    let next = format!(
        "For constraints and the flag configuration: featureops variation generate {}",
        shell_word(&intent.query)
    );
    Ok(answer(&[memory::text::variations(&set), next]))
}

pub async fn recall(caller: &Caller, intent: &Intent) -> Result<AskResponse, Status> {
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
    Ok(answer(&[memory::text::matches(&found)]))
}
