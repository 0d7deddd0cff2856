//! Layers, which keep experiments apart, and holdouts, which keep users out of them.

use super::changes::submit as change;
use crate::pages::prelude::*;

pub async fn all(cx: &Context) -> Result<(Vec<v1::Layer>, Vec<v1::Holdout>)> {
    let layers = cx
        .read_all_or_empty(v1::ListLayersRequest::default())
        .await?;
    let holdouts = cx
        .read_all_or_empty(v1::ListHoldoutsRequest::default())
        .await?;
    Ok((layers.layers, holdouts.holdouts))
}

pub async fn show(cx: &Context) -> Result<Page> {
    let (layers, holdouts) = all(cx).await?;
    let may_edit = cx.may(Role::Edit);
    let delete = |action, name: &str, etag: &str| {
        html! {
            @if may_edit {
                (cx.confirm(action, "Delete", "quiet", html! {
                    (hidden("id", key_of(name)))
                    (hidden("etag", etag))
                    p {
                        strong { (key_of(name)) } " is deleted. That works only while no experiment uses it."
                    }
                }))
            }
        }
    };

    let layer_rows = layers.iter().map(|layer| {
        let occupants = html! {
            @for occupant in &layer.occupants {
                p { (cx.link("experiments", &occupant.experiment)) " " (text::share(occupant.basis_points)) }
            }
        };
        let name = ui::titled(html! { strong { (key_of(&layer.name)) } }, &layer.description);
        row![name, occupants, text::share(layer.free_basis_points), delete("delete-layer", &layer.name, &layer.etag)]
    });

    let holdout_rows = holdouts.iter().map(|holdout| {
        let scope = html! {
            @if holdout.everywhere {
                "All experiments"
            } @else {
                @for experiment in &holdout.experiments {
                    p { (cx.link("experiments", experiment)) }
                }
            }
        };
        let resize = html! {
            @if may_edit {
                (cx.confirm("resize", "Resize", "quiet", html! {
                    (hidden("id", key_of(&holdout.name)))
                    (cx.read_field(&holdout.name, &holdout.etag))
                    (cx.field("share", "Share of users (%)").kind("number").initial(text::percent_field(holdout.basis_points)).hint("It can only grow while an experiment uses it.").required())
                    (change::reason(cx))
                }))
            }
        };

        let actions = html! {
            div.actions.end { (resize) (delete("delete-holdout", &holdout.name, &holdout.etag)) }
        };
        row![ui::titled(cx.link("holdouts", &holdout.name), &holdout.description), scope, text::share(holdout.basis_points), actions]
    });

    let identity =
        || html! { (cx.field("key", "Key").required()) (cx.field("description", "Description")) };
    let content = html! {
        (card("Layers", html! {
            p.muted {
                "Experiments in one layer never share a user. Choose the layer when you create an experiment."
            }
            (table(&["Layer", "Experiments", "#Free", "#Actions"], layer_rows, ""))
            @if may_edit {
                div.actions { (cx.confirm("layer", "Create layer", "", identity())) }
            }
        }))
        (card("Holdouts", html! {
            p.muted {
                "Users in a holdout take part in no experiment that uses it. A running experiment keeps the holdouts that it started with. Open one to compare them with everyone else."
            }
            (table(&["Holdout", "Held out of", "#Users", "#Actions"], holdout_rows, ""))
            @if may_edit {
                div.actions {
                    (cx.confirm("holdout", "Create holdout", "", html! {
                        (identity())
                        (cx.field("share", "Share of users (%)").kind("number").initial(5).required())
                        (cx.checkbox("everywhere", "on", "Hold them out of all experiments", true))
                        (change::reason(cx))
                    }))
                }
            }
        }))
    };

    Ok(Page::new("Layers and holdouts", content)
        .summary("Who may be in which experiments.")
        .live())
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let notice = "Holdout saved";
    if let Some(done) = change::after_first_click(cx, &cx.path, notice).await? {
        return Ok(done);
    }

    let (layers, holdouts) = all(cx).await?;
    let id = cx.form.text("id");
    let etag = cx.form.text("etag");
    let description = cx.form.text("description");
    let share = || Ok::<_, Status>(basis_points(cx.form.number("share")?.unwrap_or_default()));
    let new_name = |collection| {
        let name = cx.name(collection, &cx.form.key("key")?);
        let is_taken = layers.iter().any(|layer| layer.name == name)
            || holdouts.iter().any(|holdout| holdout.name == name);
        if is_taken {
            Err(invalid("key", "This key is taken. Choose another."))
        } else {
            Ok(name)
        }
    };

    let holdout = match cx.action() {
        "layer" => {
            let layer = Some(v1::Layer {
                name: new_name("layers")?,
                description,
                ..Default::default()
            });

            return cx
                .save(
                    v1::SetLayerRequest {
                        layer,
                        ..Default::default()
                    },
                    "Layer created",
                )
                .await;
        }
        "delete-layer" => {
            let request = v1::DeleteLayerRequest {
                name: cx.name("layers", &id),
                etag,
                ..Default::default()
            };

            return cx.save(request, "Layer deleted").await;
        }
        "delete-holdout" => {
            let delete = Operation::DeleteHoldout(v1::DeleteHoldoutRequest {
                name: cx.name("holdouts", &id),
                etag,
                ..Default::default()
            });

            return super::changes::submit::direct_or_request(
                cx,
                delete,
                "End a holdout",
                "Holdout deleted",
            )
            .await;
        }
        "holdout" => {
            let everywhere = cx.form.get("everywhere").is_some();
            v1::Holdout {
                name: new_name("holdouts")?,
                description,
                basis_points: share()?,
                everywhere,
                ..Default::default()
            }
        }
        "resize" => {
            let stored = holdouts
                .iter()
                .find(|holdout| key_of(&holdout.name) == id)
                .ok_or_else(|| Status::not_found("This holdout was deleted."))?;

            v1::Holdout {
                basis_points: share()?,
                ..stored.clone()
            }
        }
        _ => return unknown_action(),
    };

    let set = Operation::SetHoldout(v1::SetHoldoutRequest {
        holdout: Some(holdout),
        etag,
        ..Default::default()
    });
    change::Change::new(cx, [set])?
        .named_after_form(cx)
        .submit(cx, &cx.path, notice)
        .await
}
