//! What an experiment's dialogs have read. The etag of a started experiment will not do, because every automatic move changes it.

use crate::pages::prelude::*;

/// The action of the dialog that sets the split.
pub const SPLIT: &str = "weights";

fn version(action: &str, experiment: &v1::Experiment) -> String {
    if experiment.start_time.is_none() {
        return experiment.etag.clone();
    }

    // A split that a person sets shows in the phase, or in the cool-down that follows each command of a person.
    let split = (action == SPLIT).then(|| {
        let allocation = experiment.allocation.as_ref();
        let phase = allocation.map(|allocation| allocation.generation);
        (phase, experiment.cool_down_until)
    });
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
        "The split is now {}. This experiment or its flag has changed",
        shares.join(", ")
    )))
}
