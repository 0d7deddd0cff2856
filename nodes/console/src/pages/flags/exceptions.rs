//! The parts of the rule editor that come before the rules: overrides and prerequisites.

use std::collections::BTreeMap;

use featureops_values::pasted::{self, id_text, item_text, items};

use super::sentences;
use super::targeting::editable;
use crate::form::Form;
use crate::pages::conditions::values::left_out;
use crate::pages::prelude::*;

/// Users whom the sentence about overrides names.
const NAMED_MAX: usize = 5;

fn variants_of(text: &str) -> Result<Vec<String>> {
    Ok(items(text)
        .map_err(|problem| invalid("prerequisites", problem))?
        .into_iter()
        .map(|item| item.text)
        .collect())
}

fn pairs<'a>(
    form: &'a Form,
    first: &str,
    second: &str,
) -> impl Iterator<Item = (String, String)> + use<'a> {
    form.all(first)
        .iter()
        .cloned()
        .zip(form.all(second).iter().cloned())
}

pub fn overrides(form: &Form) -> Result<BTreeMap<String, String>> {
    let mut forced = BTreeMap::new();
    for (variant, users) in pairs(form, "forced_variant", "forced") {
        let users = pasted::ids(&users, "").map_err(|problem| invalid("forced", problem))?;
        for user in users.ids {
            if let Some(other) = forced
                .insert(user.clone(), variant.clone())
                .filter(|other| *other != variant)
            {
                return Err(invalid(
                    "forced",
                    format!("The user {user} is listed for both {other} and {variant}."),
                ));
            }
        }
    }
    Ok(forced)
}

pub fn prerequisites(form: &Form) -> Result<Vec<v1::Prerequisite>> {
    let rows = pairs(form, "required_flag", "required_variants")
        .filter(|(flag, _)| !flag.trim().is_empty());
    rows.map(|(flag, variants)| {
        Ok(v1::Prerequisite {
            flag: flag.trim().to_owned(),
            variants: variants_of(&variants)?,
        })
    })
    .collect()
}

pub async fn fields(cx: &Context, flag: &v1::Flag) -> Result<Html> {
    let (mut forced, mut required): (Vec<_>, Vec<_>);
    if cx.is_editing() {
        forced = pairs(&cx.form, "forced_variant", "forced").collect();
        required = pairs(&cx.form, "required_flag", "required_variants")
            .filter(|(flag, _)| !flag.is_empty())
            .collect();
    } else {
        let users = |variant: &String| {
            flag.forced
                .iter()
                .filter(|(_, forced_variant)| *forced_variant == variant)
                .map(|(user, _)| id_text(user))
                .collect::<Vec<_>>()
                .join(", ")
        };

        forced = flag
            .variants
            .keys()
            .filter(|_| !flag.forced.is_empty())
            .map(|variant| (variant.clone(), users(variant)))
            .collect();

        let row = |prerequisite: &v1::Prerequisite| {
            (
                prerequisite.flag.clone(),
                prerequisite
                    .variants
                    .iter()
                    .map(|variant| item_text(variant))
                    .collect::<Vec<_>>()
                    .join(", "),
            )
        };

        required = flag.prerequisites.iter().map(row).collect();
    }

    match cx.action() {
        "add-override" => {
            forced = flag
                .variants
                .keys()
                .map(|variant| (variant.clone(), String::new()))
                .collect()
        }
        "add-prerequisite" => required.push((String::new(), "on".to_owned())),
        _ => {}
    }

    let mut others = Vec::new();
    if !required.is_empty() {
        others = cx
            .read(v1::ListFlagsRequest {
                parent: cx.parent(),
                page_size: 1_000,
                ..Default::default()
            })
            .await?
            .flags;
    }

    let is_edited =
        |action: &str, is_same: bool| cx.is_editing() && (cx.action() == action || !is_same);
    Ok(html! {
        @if !forced.is_empty() {
            @let typed = if cx.is_editing() { overrides(&cx.form).ok() } else { Some(flag.forced.clone()) };
            (editable(cx, is_edited("add-override", typed.as_ref() == Some(&flag.forced)), overrides_line(flag, &typed.unwrap_or_default()), html! {
                p.muted {
                    "These users get a variant whatever the rules say, and take part in no experiment. Separate keys with commas or lines."
                }
                @for (variant, users) in &forced {
                    (hidden("forced_variant", variant))
                    label.field {
                        span { "Always " (variant) " for" }
                        textarea name="forced" rows="1" { (ui::area_text(users)) }
                        @if let Some(heading) = pasted::ids(users, "").ok().as_ref().and_then(left_out) {
                            small { (heading) }
                        }
                    }
                }
                (ui::field_error(cx.error_of("forced")))
            }))
        }
        @if !required.is_empty() {
            @let is_same = prerequisites(&cx.form).is_ok_and(|typed| typed == flag.prerequisites);
            (editable(cx, is_edited("add-prerequisite", is_same), prerequisites_line(flag, &required), html! {
                p.muted {
                    "Users for whom one of these does not hold get the default variant. Clear a flag to remove it."
                }
                (ui::suggestions("flags", others.iter().map(|other| key_of(&other.name)).filter(|key| *key != cx.key())))
                @for (key, variants) in &required {
                    div.fields {
                        label.field {
                            span { "Required flag" }
                            input name="required_flag" value=(key) list="flags" autocomplete="off";
                        }
                        label.field { span { "Must serve" } input name="required_variants" value=(variants); }
                    }
                }
                (ui::field_error(cx.error_of("prerequisites")))
            }))
        }
    })
}

fn overrides_line(flag: &v1::Flag, forced: &BTreeMap<String, String>) -> Html {
    let named = Cut::new(forced.keys(), NAMED_MAX).joined(", ");
    let who = html! {
        strong { (text::plural(forced.len() as u64, "named user")) }
        small { (named) }
    };
    let gets = html! {
        @for variant in flag.variants.keys() {
            @let users = forced.values().filter(|forced_variant| *forced_variant == variant).count();
            @if users > 0 {
                (sentences::variant(flag, variant))
                @if users < forced.len() {
                    " (" (users) ") "
                }
            }
        }
    };
    sentences::line("", who, gets)
}

fn prerequisites_line(flag: &v1::Flag, required: &[(String, String)]) -> Html {
    let who = html! {
        @for (index, (key, variants)) in required.iter().enumerate() {
            @if index == 0 {
                "Unless "
            } @else {
                " and "
            }
            strong { (key) " serves " (variants) }
        }
    };
    sentences::line("", who, sentences::variant(flag, flag.default_variant()))
}

pub fn buttons(cx: &Context, flag: &v1::Flag) -> Html {
    let has_overrides = if cx.is_editing() {
        cx.form.get("forced").is_some()
    } else {
        !flag.forced.is_empty()
    };
    html! {
        @if !has_overrides && cx.action() != "add-override" {
            (submit("add-override", "+ Override users", "quiet"))
        }
        (submit("add-prerequisite", "+ Add prerequisite", "quiet"))
    }
}
