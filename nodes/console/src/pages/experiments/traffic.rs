//! Sets a running experiment's split, or its share of a layer, by hand.

use super::read;
use crate::pages::changes::submit as change;
use crate::pages::prelude::*;

pub fn dialogs(cx: &Context, experiment: &v1::Experiment) -> Html {
    let Some(allocation) = &experiment.allocation else {
        return html! {};
    };
    html! {
        (cx.confirm(read::SPLIT, "Set split", "", html! {
            (read::field(cx, read::SPLIT, experiment))
            div.fields {
                @for (index, (variant, weight)) in allocation.variants.iter().zip(&allocation.weights_basis_points).enumerate() {
                    (cx.field(&format!("weight{index}"), &format!("{} (%)", cx.variant_name(variant))).kind("number").initial(text::percent_field(*weight)).required())
                }
            }
            (ui::field_error(cx.error_of("weight")))
            (cx.checkbox("new_users_only", "on", "Only for new users", true))
            p.muted {
                "If users who have joined are moved too, the results start again. A variant with 0% stays out until you give it a share again."
            }
            (change::reason(cx))
        }))
        @if !experiment.layer.is_empty() {
            (cx.confirm("layer", "Set share of layer", "", html! {
                (read::field(cx, "layer", experiment))
                (cx.field("share", &format!("Share of {} (%)", experiment.layer)).kind("number").initial(text::percent_field(experiment.layer_share_basis_points)).required())
                (change::reason(cx))
            }))
        }
    }
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let name = cx.resource();
    let checked = Box::pin(read::check(cx)).await;
    let share = |field: &str| Ok(basis_points(cx.form.number(field)?.unwrap_or_default()));
    if cx.action() == "layer" {
        let request = v1::SetLayerShareRequest {
            name,
            basis_points: share("share")?,
            ..Default::default()
        };

        let operation = Operation::SetLayerShare(request);
        return change::one_if_current(cx, checked, operation, "Share saved").await;
    }

    let fields = (0..64)
        .map(|index| format!("weight{index}"))
        .take_while(|field| cx.form.get(field).is_some());
    let weights: Vec<u32> = fields.map(|field| share(&field)).collect::<Result<_>>()?;
    match weights.iter().copied().fold(0, u32::saturating_add) {
        10_000 => {
            let new_users_only = cx.form.get("new_users_only").is_some();
            let request = v1::SetAllocationRequest {
                name,
                weights_basis_points: weights,
                new_users_only,
                ..Default::default()
            };

            let operation = Operation::SetAllocation(request);
            change::one_if_current(cx, checked, operation, "Split saved").await
        }
        total => Err(invalid(
            "weight",
            format!("The shares add up to {}, not 100%.", text::share(total)),
        )),
    }
}
