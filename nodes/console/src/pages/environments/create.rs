//! Creating an environment, by default with the flags of another one.

use featureops_proto::internal::names as resource_names;
use featureops_text::internal::everywhere::{self, not_copied_text};
use prost::Message as _;

use crate::consequences;
use crate::pages::prelude::*;

/// The field of the address that has what was copied.
const COPIED: &str = "copied";
/// For each kind of thing that was not copied. The names travel in the address.
const NAMED_MAX: usize = 3;

pub fn button(cx: &Context) -> Html {
    let sources = everywhere::environments(&cx.caller, &cx.environment);
    let choices = sources
        .iter()
        .map(|id| (id.as_str(), format!("Flags of {id}, all off")))
        .chain([("", "No flags".to_owned())]);
    let hint = "Their rules and segments come along. Experiments, rollouts, guardrails, metrics and named users stay behind.";

    html! {
        @if cx.may(Role::Edit) {
            (cx.confirm("create", "Create environment", "primary", html! {
                (cx.field("key", "Key").example("staging").required())
                (cx.field("source", "Start with").initial(sources.first().map_or("", String::as_str)).hint(hint).select(choices))
                (consequences::reversible_shown())
            }))
        }
    }
}

pub async fn create(cx: &Context) -> Result<Outcome> {
    let key = cx.form.key("key")?;
    if cx.caller.environments.contains(&key) {
        let message = format!("The environment {key} already exists.");
        return Err(invalid("key", message));
    }

    let source = cx.form.raw("source");
    let mut environment = v1::Environment {
        name: resource_names::environment(&key),
        ..Default::default()
    };
    if !source.is_empty() {
        if cx.caller.environments.iter().all(|id| id != source) {
            return Err(invalid("source", "Choose an environment from the list."));
        }

        // Copied splits then choose the same users.
        let name = resource_names::environment(source);
        environment.fractional = cx
            .read(v1::GetEnvironmentRequest { name })
            .await?
            .fractional;
    }

    let request = v1::SetEnvironmentRequest {
        environment: Some(environment),
        ..Default::default()
    };
    cx.write(request).await?;
    if source.is_empty() {
        return cx.done("Environment created");
    }

    let started = Box::pin(everywhere::start(cx, source, &key, false)).await;
    let mut started = started.map_err(|problem| {
        Status::failed_precondition(format!(
            "The environment {key} was created, but some flags were not copied. {} Open Environments in {key} to copy the missing ones.",
            problem.reason()
        ))
    })?;

    for entry in &mut started.not_copied {
        entry.flags.truncate(NAMED_MAX);
    }
    let copied = v1::PromoteFlagsResponse {
        changed_count: started.flag_count,
        not_copied: started.not_copied,
        ..Default::default()
    };
    let copied = hex::encode(copied.encode_to_vec());
    let pairs = [("created", key.as_str()), (COPIED, copied.as_str())];
    Ok(Outcome::Done {
        url: cx.url_with("environments", &pairs),
        notice: "Environment created".to_owned(),
    })
}

/// What a new environment got, and what stayed behind.
pub fn outcome(cx: &Context) -> Html {
    let created = cx.form.text("created");
    let copied = cx.form.message::<v1::PromoteFlagsResponse>(COPIED).ok();
    let Some(mut copied) = copied.filter(|_| cx.caller.environments.contains(&created)) else {
        return html! {};
    };

    // Anybody can write an address.
    for entry in &mut copied.not_copied {
        entry
            .flags
            .retain(|key| featureops_proto::check_id(key).is_ok());
    }
    let left_out: Vec<String> = copied.not_copied.iter().map(not_copied_text).collect();
    let flags = text::plural(copied.changed_count.into(), "flag");
    ui::banner(
        Tone::Info,
        &format!("{created} starts with {flags}, turned off"),
        html! {
            @if !left_out.is_empty() {
                p { "Not copied:" }
                (ui::bullets(&left_out))
            }
            p { a href=(url_in(&created, "flags", &[])) { "Open the flags of " (created) } }
        },
    )
}
