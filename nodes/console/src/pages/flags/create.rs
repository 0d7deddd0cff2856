//! Creating a flag.

use featureops_proto::internal::flag::start_off;
use featureops_proto::internal::names as resource_names;
use v1::ValueType;

use super::settings::{PURPOSES, parse_variants};
use super::variant_rows;
use crate::pages::changes::submit::Change;
use crate::pages::prelude::*;

pub async fn show(cx: &Context) -> Result<Page> {
    let mut teams = crate::pages::teams::all(cx).await?;
    teams.retain(|team| {
        cx.may(Role::Admin)
            || cx
                .caller
                .teams
                .iter()
                .any(|team_key| team_key == key_of(&team.name))
    });

    let types = [
        (ValueType::Boolean, "Boolean (on or off)"),
        (ValueType::String, "String"),
        (ValueType::Number, "Number"),
        (ValueType::Object, "JSON object"),
    ];

    let variants = vec![(String::new(), String::new()); 2];
    let form = cx.editor("create", html! {
        (cx.field("key", "Key").example("new-checkout").hint("What your code asks for. Letters, digits and . _ - :").required())
        (super::settings::display_name_field(cx, ""))
        (cx.field("description", "Description"))
        div.fields {
            (cx.field("type", "Type").select(types.map(|(kind, label)| (kind as i32, label))))
            (cx.field("purpose", "Purpose").select(PURPOSES))
        }
        p.muted data-when="type" data-is="1" { "A boolean flag starts off." }
        div.stack data-when="type" data-is="2 3 4" {
            h2 { "Variants" }
            (variant_rows::fields(cx, None, variants, "The one named off, or else the first, is the default and the safe variant."))
        }
        div.fields {
            (cx.field("owner", "Owner").example("payments"))
            (cx.field("tags", "Tags").example("web, checkout"))
        }
        (crate::pages::teams::field(cx, &teams, "Team", "Yours, if you are in one", ""))
        (super::settings::client_field(cx, false))
        @if let others @ [_, ..] = editable_others(cx).as_slice() {
            (cx.checkbox("everywhere", "on", &format!("Also create it in {}", others.join(", ")), true))
        }
        div.actions {
            (submit("create", "Create flag", "primary"))
            a.button data-discard href=(cx.url("flags")) { "Cancel" }
        }
    });

    Ok(
        Page::new("Create flag", html! { div.narrow { (card("", form)) } })
            .summary("You can add targeting next."),
    )
}

fn editable_others(cx: &Context) -> Vec<&str> {
    let others = cx
        .caller
        .environments
        .iter()
        .filter(|id| **id != cx.environment && cx.may_in(Role::Edit, id));
    others.map(String::as_str).collect()
}

/// Creates the flag in the other environments that lack it. Returns those where that failed, with the cause.
async fn create_elsewhere(cx: &Context, flag: &v1::Flag) -> Vec<String> {
    let mut failures = Vec::new();
    for id in editable_others(cx) {
        let name = resource_names::resource(id, "flags", key_of(&flag.name));
        let created = match check_free(cx, &name).await {
            Ok(()) => cx
                .write(v1::SetFlagRequest {
                    flag: Some(v1::Flag {
                        name,
                        ..flag.clone()
                    }),
                    ..Default::default()
                })
                .await
                .map(drop),
            taken => taken,
        };

        let failure = created
            .err()
            .filter(|status| status.code() != tonic::Code::AlreadyExists);
        failures.extend(
            failure.map(|status| format!("{id} ({})", status.code().description().to_lowercase())),
        );
    }

    failures
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    if cx.action() != "create" {
        return Ok(Outcome::Show(html! {}));
    }
    let key = cx.form.key("key")?;
    let mut flag = v1::Flag {
        name: cx.name("flags", &key),
        r#type: cx.form.choice("type"),
        purpose: cx.form.choice("purpose"),
        display_name: cx.form.text("display_name"),
        description: cx.form.text("description"),
        owner: cx.form.text("owner"),
        tags: cx.form.list("tags"),
        for_clients: !cx.form.all("client").is_empty(),
        ..Default::default()
    };

    let rows: Vec<_> = match flag.r#type() {
        ValueType::Boolean => [("off", "false"), ("on", "true")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
        _ => variant_rows::submitted(&cx.form).collect(),
    };

    if rows.is_empty() || rows.iter().any(|(name, _)| name.trim().is_empty()) {
        return Err(invalid("variants", "Give each variant a name."));
    }
    let first = rows.first().map(|(name, _)| name.trim().to_owned());
    flag.variants = parse_variants(flag.r#type(), rows)?;
    start_off(&mut flag, &first.unwrap_or_default());
    flag.float_variants = featureops_proto::internal::flag::has_whole_floats(
        cx.form.all("value").iter().map(String::as_str),
        &flag,
    );

    let taken = check_free(cx, &flag.name).await;
    let change = Change::new(
        cx,
        [Operation::SetFlag(v1::SetFlagRequest {
            flag: Some(flag.clone()),
            ..Default::default()
        })],
    )?;

    // After a double click, the key is taken by this very form.
    if taken.is_err() && !change.was_submitted(cx).await? {
        taken?;
    }
    let mut outcome = change
        .submit(cx, &format!("flags/{key}"), "Flag created")
        .await?;
    if let Outcome::Done { notice, .. } = &mut outcome
        && !cx.form.raw("team").is_empty()
        && crate::pages::teams::assign(cx, vec![key], String::new())
            .await
            .is_err()
    {
        *notice = format!("{notice}. Its team could not be set; choose it in the flag's settings");
    }

    if let (Outcome::Done { notice, .. }, Some(_)) = (&mut outcome, cx.form.get("everywhere"))
        && let failures @ [_, ..] = create_elsewhere(cx, &flag).await.as_slice()
    {
        *notice = format!("{notice}. It was not created in {}", failures.join(", "));
    }

    Ok(outcome)
}

/// `SetFlag` alone would replace a flag with the same key.
pub async fn check_free(cx: &Context, name: &str) -> Result<()> {
    let Some(existing) = cx
        .optional(v1::GetFlagRequest {
            name: name.to_owned(),
        })
        .await?
    else {
        return Ok(());
    };
    let state = if existing.archived {
        " and is archived"
    } else {
        ""
    };
    Err(Status::already_exists(format!(
        "key: The flag {} already exists{state}. Choose another key.",
        key_of(name)
    )))
}
