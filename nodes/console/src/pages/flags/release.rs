//! The Release button: a guarded rollout, a share or an experiment.

use featureops_proto::internal::flag::{off_variant, on_variant};

use super::rollout;
use crate::pages::prelude::*;
use crate::pages::{conditions, experiments};

pub async fn dialog(cx: &Context, flag: &v1::Flag) -> Result<Html> {
    let way =
        |value, is_chosen, title, detail| ui::option_card("way", value, is_chosen, title, detail);

    // The style sheet shows the form of the chosen way.
    Ok(html! {
        button.primary type="button" popovertarget="release" { "Release" }
        dialog #release .stack popover closedby="any" aria-label="Release" data-reopen[cx.action() == "rollout-start" && cx.problem.get().is_some()] {
            h2 { "Release " (names::of_flag(flag)) " in " (ui::environment(&cx.environment)) }
            div.options role="radiogroup" aria-label="Way to release" {
                (way("rollout", true, "Guarded rollout", "Grows in stages, and rolls back on harm."))
                (way("share", false, "Share", "A fixed percentage, until you change it."))
                (way("experiment", false, "Experiment", "Measures the effect on a metric."))
            }
            div.way-rollout { (rollout::start_form(cx, flag).await?) }
            (conditions::Known::of_users(cx).await?.suggestions_for_dialog())
            div.way-share { (share_form(cx, flag)) }
            div.way-experiment { (experiments::create::short_form(cx, flag).await?) }
        }
    })
}

/// The buttons that end each of the dialog's forms.
pub fn buttons(confirm: Html) -> Html {
    html! {
        div.actions.end {
            button type="button" popovertarget="release" popovertargetaction="hide" { "Cancel" }
            (confirm)
        }
    }
}

/// Advanced submits the form, so that the full form opens with its input. Enter presses a form's first button, so Advanced is last.
pub fn experiment_buttons(start: Html) -> Html {
    buttons(html! {
        (start)
        button.link.leading name="more" value="1" formnovalidate {
            "Advanced: other metrics, audience and traffic"
        }
    })
}

/// Nothing if only one variant can be meant.
pub fn variant_field(cx: &Context, flag: &v1::Flag, name: &str) -> Html {
    let mut variants: Vec<_> = flag
        .variants
        .keys()
        .filter(|variant| Some(*variant) != off_variant(flag))
        .collect();
    variants.sort_by_key(|variant| *variant == flag.default_variant());
    html! {
        @if on_variant(flag).is_none() || flag.variants.len() > 2 {
            (cx.field(name, "Variant").select(variants.into_iter().map(|variant| (variant, names::of_variant(flag, variant)))))
        }
    }
}

/// The fields that choose who takes part, and what they are split by.
pub fn audience_fields(cx: &Context, audience: &str, by: &str) -> Html {
    html! {
        fieldset.stack {
            legend { "Only for (leave empty for everyone)" }
            (conditions::short_fields(cx, audience))
        }
        (cx.field(by, "Split by").example("The user. Or, as: accountId"))
    }
}

/// From the fields, or from the rule text in which a review passes them on.
pub fn audience(cx: &Context, field: &str) -> Result<Vec<v1::Condition>> {
    match cx.form.text(field).as_str() {
        "" => conditions::parse_short(&cx.form, field),
        text => featureops_text::rule::parse_clause(text).map_err(|error| invalid(field, error)),
    }
}

fn share_form(cx: &Context, flag: &v1::Flag) -> Html {
    html! {
        form.stack data-sheet action={ "/console/flags/" (cx.key()) "/release" } {
            (hidden("env", &cx.environment))
            (hidden("to", "share"))
            div.fields {
                (cx.field("share", "Share of users (%)").kind("number").initial(10).required())
                (variant_field(cx, flag, "variant"))
            }
            (audience_fields(cx, "audience", "by"))
            (buttons(html! { button.primary { "Review share" } }))
        }
    }
}
