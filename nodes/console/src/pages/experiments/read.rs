//! What an experiment's dialogs have read. Its etag changes with every command of a person and every reduction by a guardrail,
//! most of which concern only the dialog that sets the split. A policy's moves leave it as it is.

use crate::pages::prelude::*;

/// The action of the dialog that sets the split.
pub const SPLIT: &str = "weights";

fn version(action: &str, experiment: &v1::Experiment) -> String {
    if experiment.start_time.is_none() {
        return experiment.etag.clone();
    }

    let split = (action == SPLIT).then_some(&experiment.etag);
    outdated::version(&(
        experiment.number,
        experiment.state,
        &experiment.exclusions,
        experiment.layer_share_basis_points,
        split,
    ))
}

/// For the dialog that submits `action`.
pub fn field(cx: &Context, action: &str, experiment: &v1::Experiment) -> Html {
    cx.read_field(action, &version(action, experiment))
}

/// Refuses a dialog if the experiment has changed since it was shown.
pub async fn check(cx: &Context) -> Result<()> {
    let name = cx.resource();
    let experiment = cx.read(v1::GetExperimentRequest { name }).await?;
    if cx.has_read(&version(cx.action(), &experiment)) {
        return Ok(());
    }

    let Some(allocation) = &experiment.allocation else {
        return Err(outdated::refusal("This experiment has changed"));
    };
    cx.read_flag_names(vec![experiment.flag.as_str()]).await?;
    let shares: Vec<String> = allocation
        .variants
        .iter()
        .zip(&allocation.weights_basis_points)
        .map(|(variant, weight)| format!("{} {}", cx.variant_name(variant), text::share(*weight)))
        .collect();
    Err(outdated::refusal(&format!(
        "The split is now {}. This experiment has changed",
        shares.join(", ")
    )))
}
