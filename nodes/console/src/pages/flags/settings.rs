//! A flag's description, variants, autonomy and archival.

use prost_types::value::Kind;
use v1::{Purpose, ValueType};

use super::{review, variant_choices};
use crate::form::Form;
use crate::pages::prelude::*;

pub const PURPOSES: [(i32, &str); 5] = [
    (Purpose::Release as i32, "Release"),
    (Purpose::Experiment as i32, "Experiment"),
    (Purpose::Operational as i32, "Operational"),
    (Purpose::Permanent as i32, "Permanent"),
    (Purpose::Unspecified as i32, "Not set"),
];

pub fn parse_value(kind: ValueType, variant: &str, text: &str) -> Result<prost_types::Value> {
    let expected = match kind {
        ValueType::String => return Ok(text.into()),
        ValueType::Boolean => "true or false",
        ValueType::Number => "a number",
        _ => "JSON",
    };
    let json = serde_json::from_str(text).map_err(|error| {
        Status::invalid_argument(format!("The value of {} must be {expected}: {error}", variant.trim()))
    })?;
    Ok(featureops_text::json::value(json))
}

fn submitted_variants(form: &Form) -> impl Iterator<Item = (String, String)> {
    let rows = form.all("variant").iter().cloned().zip(form.all("value").iter().cloned());
    rows.filter(|(name, value)| !name.is_empty() || !value.is_empty())
}

pub fn edit(form: &Form, flag: v1::Flag) -> Result<v1::Flag> {
    let mut variants = std::collections::BTreeMap::new();
    for (name, value) in submitted_variants(form).filter(|(name, _)| !name.trim().is_empty()) {
        if variants.insert(name.trim().to_owned(), parse_value(flag.r#type(), &name, &value)?).is_some() {
            return Err(Status::invalid_argument(format!("Two variants are named {name}.")));
        }
    }
    Ok(v1::Flag {
        variants,
        description: form.text("description"),
        owner: form.text("owner"),
        // A tag set through the API may hold a comma.
        tags: if form.raw("tags") == flag.tags.join(", ") { flag.tags.clone() } else { form.list("tags") },
        purpose: form.choice("purpose"),
        safe_variant: Some(form.text("safe")).filter(|variant| !variant.is_empty()),
        ..flag
    })
}

pub async fn show(cx: &Context, flag: &v1::Flag) -> Markup {
    let editor = review::editor(cx, flag, edit, fields(cx, flag)).await;
    let levels = flag.autonomy.unwrap_or_default();
    html! { div.columns.with-aside { (editor) div.stack {
        (card("Autonomy", cx.post(html! { fieldset.stack disabled[!cx.may(Role::Operate)] {
            (cx.field("growth", "Growth").initial(levels.growth).hint("Giving a variant more traffic.").select(text::AUTONOMY))
            (cx.field("protection", "Protection").initial(levels.protection).hint("Reducing traffic and rolling back.").select(text::AUTONOMY))
            (submit("autonomy", "Save autonomy", ""))
        } })))
        @if cx.may(Role::Edit) && !flag.archived { (card("Archive", html! {
            p.muted { "Remove the flag from your code first. " a href=(cx.url_of("stale", cx.key())) { "Check whether it is still used." } }
            (cx.confirm("archive", "Archive flag", "danger", html! { (hidden("etag", &flag.etag)) p { "Clients will use the default in their code. The history is kept." } }))
        })) }
    } } }
}

fn fields(cx: &Context, flag: &v1::Flag) -> Markup {
    let stored = flag.variants.iter().map(|(name, value)| match &value.kind {
        Some(Kind::StringValue(text)) if flag.r#type() == ValueType::String => (name.clone(), text.clone()),
        _ => (name.clone(), text::value_text(value)),
    });
    let mut variants: Vec<_> =
        if review::is_editing(cx) { submitted_variants(&cx.form).collect() } else { stored.collect() };
    if cx.action() == "add-variant" {
        variants.push(Default::default());
    }
    html! {
        (card("Details", html! {
            (cx.field("description", "Description").initial(&flag.description).area())
            div.fields {
                (cx.field("owner", "Owner").initial(&flag.owner))
                (cx.field("tags", "Tags").initial(flag.tags.join(", ")))
                (cx.field("purpose", "Purpose").initial(flag.purpose).select(PURPOSES))
            }
        }))
        (card("Variants", html! {
            @for (name, value) in &variants { div.pair {
                input name="variant" value=(name) aria-label="Variant name" placeholder="Name";
                textarea name="value" rows="1" aria-label="Variant value" placeholder="Value" { "\n" (value) }
            } }
            div.actions { (submit("add-variant", "+ Add variant", "quiet")) small { "Clear a name to remove that variant." } }
            (cx.field("safe", "Safe variant").initial(flag.safe_variant()).hint("Served by the kill switch and after a rollback.").select(variant_choices(flag, "None")))
        }))
    }
}
