//! Creating a flag.

use v1::ValueType;

use super::settings::{PURPOSES, parse_value};
use crate::pages::prelude::*;

pub fn show(cx: &Context) -> Page {
    let types = [
        (ValueType::Boolean, "Boolean (on or off)"),
        (ValueType::String, "String"),
        (ValueType::Number, "Number"),
        (ValueType::Object, "JSON object"),
    ];
    let form = cx.post(html! {
        (cx.field("key", "Key").example("new-checkout").hint("What your code asks for. Letters, digits and . _ - :").required())
        (cx.field("description", "Description"))
        div.fields {
            (cx.field("type", "Type").select(types.map(|(kind, label)| (kind as i32, label))))
            (cx.field("purpose", "Purpose").select(PURPOSES))
        }
        div data-when="type" data-is="2 3 4" {
            (cx.field("variants", "Variants").example("control = Buy\nurgent = Buy now").hint("One name = value per line. The first is the default and the safe variant.").area())
        }
        div.fields { (cx.field("owner", "Owner").example("payments")) (cx.field("tags", "Tags").example("web, checkout")) }
        div.actions { (submit("create", "Create flag", "primary")) a.button href=(cx.url("flags")) { "Cancel" } }
    });
    Page::new("Create flag", html! { div.narrow { (card("", form)) } })
        .summary("A boolean flag starts off. You can add targeting next.")
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let key = cx.form.text("key");
    featureops_proto::check_id(&key).map_err(|_| {
        Status::invalid_argument("A key has 1 to 128 letters, digits or . _ - : and no spaces.")
    })?;
    let mut flag = v1::Flag {
        name: cx.name("flags", &key),
        r#type: cx.form.choice("type"),
        purpose: cx.form.choice("purpose"),
        description: cx.form.text("description"),
        owner: cx.form.text("owner"),
        tags: cx.form.list("tags"),
        ..Default::default()
    };
    let lines =
        if flag.r#type() == ValueType::Boolean { "off = false\non = true" } else { cx.form.raw("variants") };
    for line in lines.lines().filter(|line| !line.trim().is_empty()) {
        let (name, value) = line.split_once('=').unwrap_or((line, line));
        let (name, value) = (name.trim(), parse_value(flag.r#type(), name, value.trim())?);
        if flag.variants.insert(name.to_owned(), value).is_some() {
            return Err(Status::invalid_argument(format!("Two variants are named {name}.")));
        }
        flag.default_variant.get_or_insert_with(|| name.to_owned());
    }
    flag.safe_variant.clone_from(&flag.default_variant);
    insert(cx, flag).await?;
    cx.done_at(&format!("flags/{key}"), "Flag created")
}

/// `SetFlag` alone would replace a flag with the same key.
pub async fn insert(cx: &Context, flag: v1::Flag) -> Result<v1::Flag> {
    if let Some(existing) = cx.optional(v1::GetFlagRequest { name: flag.name.clone() }).await? {
        let state = if existing.archived { " and is archived" } else { "" };
        return Err(Status::already_exists(format!(
            "The flag {} already exists{state}. Choose another key.",
            key_of(&flag.name)
        )));
    }
    cx.write(v1::SetFlagRequest { flag: Some(flag), ..Default::default() }).await
}
