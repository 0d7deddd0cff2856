//! A flag's description, variants, autonomy and archival.

use std::collections::BTreeMap;

use featureops_proto::internal::flag::{has_whole_floats, implied_off_variant};
use featureops_text::internal::everywhere::{Edit, Labels};
use prost_types::value::Kind;
use v1::{Purpose, ValueType};

use super::everywhere::Plans;
use super::variant_rows::{self, submitted as submitted_variants};
use super::{review, variant_choices};
use crate::form::{self, Form};
use crate::pages::changes::amend;
use crate::pages::prelude::*;

const OFF_VARIANT: &str = "off_variant";

pub const PURPOSES: [(i32, &str); 5] = [
    (Purpose::Release as i32, "Release"),
    (Purpose::Experiment as i32, "Experiment"),
    (Purpose::Operational as i32, "Operational"),
    (Purpose::Permanent as i32, "Permanent"),
    (Purpose::Unspecified as i32, "Not set"),
];

fn parse_value(kind: ValueType, variant: &str, text: &str) -> Result<prost_types::Value> {
    let expected = match kind {
        ValueType::String => return Ok(text.into()),
        ValueType::Boolean => "true or false",
        ValueType::Number => "a number",
        _ => "JSON",
    };
    let json = serde_json::from_str(text).map_err(|error| {
        let place = if expected == "JSON" {
            format!("; check line {}, column {}", error.line(), error.column())
        } else {
            String::new()
        };
        invalid(
            "variants",
            format!("The value of {} must be {expected}{place}.", variant.trim()),
        )
    })?;
    Ok(featureops_values::json::value(json))
}

pub fn parse_variants(
    kind: ValueType,
    rows: impl IntoIterator<Item = (String, String)>,
) -> Result<BTreeMap<String, prost_types::Value>> {
    let mut variants = BTreeMap::new();
    for (name, value) in rows.into_iter().filter(|(name, _)| !name.trim().is_empty()) {
        if variants
            .insert(name.trim().to_owned(), parse_value(kind, &name, &value)?)
            .is_some()
        {
            return Err(invalid(
                "variants",
                format!("Two variants are named {name}."),
            ));
        }
    }
    Ok(variants)
}

/// A variant's value as its field shows it.
fn value_field(flag: &v1::Flag, value: &prost_types::Value) -> String {
    match &value.kind {
        Some(Kind::StringValue(text)) if flag.r#type() == ValueType::String => text.clone(),
        Some(Kind::NumberValue(number)) if flag.float_variants && number.fract() == 0.0 => {
            format!("{number:.1}")
        }
        _ => {
            serde_json::to_string_pretty(&featureops_values::json::Json(value)).unwrap_or_default()
        }
    }
}

/// A variant whose fields were not edited keeps its exact value.
fn edited_variants(form: &Form, flag: &v1::Flag) -> Result<BTreeMap<String, prost_types::Value>> {
    let mut variants = parse_variants(flag.r#type(), submitted_variants(form))?;
    for (name, text) in submitted_variants(form) {
        if let Some(stored) = flag.variants.get(&name)
            && form::shows(&text, &value_field(flag, stored))
        {
            variants.remove(name.trim());
            variants.insert(name, stored.clone());
        }
    }
    Ok(variants)
}

pub fn edit(cx: &Context, flag: v1::Flag) -> Result<v1::Flag> {
    let form = &cx.form;
    let mut edited = v1::Flag {
        for_clients: !form.all("client").is_empty(),
        variants: edited_variants(form, &flag)?,
        display_name: form.text_or_kept("display_name", &flag.display_name),
        description: match form.raw("description") {
            text if form::shows(text, &flag.description) => flag.description.clone(),
            text => text.trim().to_owned(),
        },
        owner: form.text_or_kept("owner", &flag.owner),
        // A tag set through the API may hold a comma.
        tags: if form.raw("tags") == flag.tags.join(", ") {
            flag.tags.clone()
        } else {
            form.list("tags")
        },
        purpose: form.choice("purpose"),
        safe_variant: Some(form.raw("safe").to_owned()).filter(|variant| !variant.is_empty()),
        ..flag.clone()
    };
    if let Some(off) = form.get(OFF_VARIANT) {
        edited.off_variant = (!off.is_empty()).then(|| off.to_owned());
    }

    let is_retyped = |(name, text): (String, String)| {
        let shown = flag
            .variants
            .get(&name)
            .map(|value| value_field(&flag, value));
        shown.is_none_or(|shown| !form::shows(&text, &shown))
    };
    if submitted_variants(form).any(is_retyped) {
        edited.float_variants =
            has_whole_floats(form.all("value").iter().map(String::as_str), &edited);
    }
    Ok(edited)
}

pub fn display_name_field(cx: &Context, initial: &str) -> Html {
    let field = cx
        .field("display_name", "Display name")
        .initial(initial)
        .example("New checkout")
        .hint("Optional. Pages show it instead of the key.");
    html! { (field) }
}

/// The checkbox for `for_clients`.
pub fn client_field(cx: &Context, is_set: bool) -> Html {
    cx.checkbox(
        "client",
        "yes",
        "Browsers and apps may see this flag",
        is_set,
    )
}

pub async fn show(cx: &Context, flag: &v1::Flag) -> Result<Html> {
    let review = review::panel(cx, flag, edit).await;
    let editor = review::editor(cx, flag, fields(cx, flag), review, html! {}).await?;
    let levels = flag.autonomy.unwrap_or_default();
    Ok(html! {
        (editor)
        div.columns.with-aside {
            div.columns {
                (crate::pages::teams::card_of(cx, flag).await?)
                @if cx.may_request(&cx.environment) && !flag.archived {
                    (card("Archive", html! {
                        p.muted {
                            "Remove the flag from your code first. "
                            a href=(cx.url_of("stale", cx.key())) { "Check whether it is still used." }
                        }
                        div.actions { (super::archive::button(cx, flag, "danger")) }
                    }))
                }
                (super::copy_and_rename::show(cx, flag))
                (card("Autonomy", cx.post(html! {
                    fieldset.stack disabled[!cx.may(Role::Operate)] {
                        (form::opened(cx, "growth", &levels.growth.to_string()))
                        (form::opened(cx, "protection", &levels.protection.to_string()))
                        (cx.field("growth", "Increasing traffic").initial(levels.growth).select(text::AUTONOMY))
                        (cx.field("protection", "Reducing traffic and rolling back").initial(levels.protection).hint(text::AUTONOMY_HINT).select(text::AUTONOMY))
                        (submit("autonomy", "Save autonomy", ""))
                    }
                })))
            }
        }
    })
}

/// The flag's autonomy, with the levels that the form has changed.
pub async fn edited_autonomy(cx: &Context) -> Result<v1::AutonomyLevels> {
    let name = cx.resource();
    let flag = cx.read(v1::GetFlagRequest { name }).await?;
    let levels = flag.autonomy.unwrap_or_default();
    Ok(v1::AutonomyLevels {
        // A level that is sent outlasts the flag's experiment, so an unchanged one is left out.
        growth: cx.form.merged_choice("growth", 0),
        protection: cx.form.merged_choice("protection", levels.protection),
    })
}

/// What the form's edited labels would do in the other environments. `None` if it is no edit for them.
async fn plans(cx: &Context) -> Option<Plans> {
    // A request that is amended belongs to its environment.
    if cx.segment(2) != "settings" || cx.form.get(amend::PARAMETER).is_some() {
        return None;
    }
    let opened: v1::Flag = cx.form.message("base").ok()?;
    let labels = Labels::between(&opened, &edit(cx, opened.clone()).ok()?);
    if labels.names().is_empty() {
        return None;
    }

    let keys = [cx.key().to_owned()];
    let plans = Plans::elsewhere(cx, &keys, Edit::Labels(Box::new(labels))).await;
    (plans.has_flags() || cx.caller.limited_to_environments).then_some(plans)
}

/// The part of the review in which the user chooses where else the labels change.
pub async fn other_environments(cx: &Context) -> Html {
    html! {
        @if let Some(plans) = plans(cx).await {
            p { "The edited labels also change in the environments that stay ticked:" }
            (plans.list(cx))
            p.muted { "If you set a time to take it back, the change applies only in " (cx.environment) "." }
        }
    }
}

/// Saves the form here, and then its edited labels in the environments that were left ticked.
pub async fn act(cx: &Context) -> Result<Outcome> {
    let mut outcome = Box::pin(review::act(cx, edit)).await?;
    let Outcome::Done { notice, .. } = &mut outcome else {
        return Ok(outcome);
    };
    let Some(plans) = Box::pin(plans(cx)).await else {
        return Ok(outcome);
    };

    let elsewhere = if cx.form.raw("end_time").is_empty() {
        Box::pin(plans.apply(cx)).await?.notice("Labels saved")
    } else {
        "Other environments stay as they are, because this change has an end".to_owned()
    };
    if !elsewhere.is_empty() {
        *notice = format!("{notice} in {}. {elsewhere}", cx.environment);
    }
    Ok(outcome)
}

/// A boolean flag is off where it is false, so it has this field only if it names another variant.
fn off_variant_field(cx: &Context, flag: &v1::Flag) -> Html {
    if flag.r#type() == ValueType::Boolean && flag.off_variant.is_none() {
        return html! {};
    }
    let automatic = implied_off_variant(flag).map_or_else(
        || "Automatic".to_owned(),
        |implied| format!("Automatic: {}", names::of_variant(flag, implied)),
    );

    cx.field(OFF_VARIANT, "Off variant")
        .initial(flag.off_variant())
        .hint("Served while the flag is off, and to the users whom it excludes.")
        .select(variant_choices(flag, &automatic))
}

fn fields(cx: &Context, flag: &v1::Flag) -> Html {
    let stored = flag
        .variants
        .iter()
        .map(|(name, value)| (name.clone(), value_field(flag, value)));

    html! {
        (card("Details", html! {
            (display_name_field(cx, &flag.display_name))
            (cx.field("description", "Description").initial(&flag.description).area())
            div.fields {
                (cx.field("owner", "Owner").initial(&flag.owner))
                (cx.field("tags", "Tags").initial(flag.tags.join(", ")))
                (cx.field("purpose", "Purpose").initial(flag.purpose).select(PURPOSES))
            }
            (client_field(cx, flag.for_clients))
        }))
        (card("Variants", html! {
            (variant_rows::fields(cx, Some(flag.r#type()), stored, "Clear a name to remove that variant."))
            (cx.field("safe", "Safe variant").initial(flag.safe_variant()).hint("Served by the kill switch, and after a rollback.").select(variant_choices(flag, "None")))
            (off_variant_field(cx, flag))
        }))
    }
}
