//! What is kept about events and users: the event history and the sampled attributes.

use crate::form;
use crate::pages::prelude::*;

const GIB: f64 = 1_073_741_824.0;

pub async fn show(cx: &Context) -> Result<Page> {
    let history = cx.optional(v1::GetHistoryRequest {}).await?;
    let sample = cx
        .read(v1::GetContextSampleRequest {
            parent: cx.parent(),
        })
        .await?;

    let seen: Vec<&str> = sample
        .seen
        .iter()
        .map(|attribute| attribute.name.as_str())
        .take(40)
        .collect();

    let content = html! {
        div.stack.narrow {
            (addition(cx, &sample))
            @if let Some(history) = &history {
                fieldset disabled[!cx.may(Role::Admin)] { (history_form(cx, history)) }
            }
            fieldset disabled[!cx.may(Role::Operate)] {
                (card("Sampled attributes", cx.post(html! {
                    p.muted {
                        "A sample of users in " (cx.environment)
                        " gives the rule editor its suggestions, and a review its predicted impact. Choose categories, never personal data."
                    }
                    (form::opened(cx, "attributes", &sample.attributes.join(", ")))
                    (form::opened(cx, "excluded_attributes", &sample.excluded_attributes.join(", ")))
                    (cx.field("attributes", "Attributes").initial(sample.attributes.join(", ")).example("country, plan"))
                    @if !sample.rule_attributes.is_empty() {
                        small {
                            "Also kept for predictions, because rules read them: "
                            (sample.rule_attributes.join(", "))
                        }
                    }
                    (cx.field("excluded_attributes", "Never keep, even if a rule reads it").initial(sample.excluded_attributes.join(", ")))
                    @if !seen.is_empty() {
                        small { "Clients send: " (seen.join(", ")) }
                    }
                    div.actions { (submit("sample", "Save attributes", "primary")) }
                })))
            }
        }
    };

    Ok(Page::new("Data", content).summary("What is kept about events and users."))
}

/// Confirms the attributes that a review's link asks to add.
fn addition(cx: &Context, sample: &v1::ContextSample) -> Html {
    let mut wanted = cx.form.list("add");
    wanted.retain(|name| !sample.attributes.contains(name));
    let names = wanted.join(" and ");

    html! {
        @if !wanted.is_empty() {
            (card(&format!("Add {names} to the sample"), cx.post(html! {
                (hidden("add", &wanted.join(",")))
                (hidden(outdated::FIELD, &excluded_among(&wanted, sample)))
                p {
                    "Each node then keeps " (names)
                    " for a sample of users, and reviews can estimate whom a rule reaches. Users join the sample on their next visit."
                }
                p.muted {
                    "Everyone who can view " (cx.environment)
                    " can see sampled values in estimates and suggestions. Add personal data only if your privacy rules allow that."
                }
                @if cx.may(Role::Operate) {
                    div.actions { (submit("add-attributes", "Add to the sample", "primary")) }
                } @else {
                    p { "Someone with the role Operate must do this. Send them this page's address." }
                }
            })))
        }
    }
}

/// Those of the wanted attributes that the sample never keeps. Adding one ends that.
fn excluded_among(wanted: &[String], sample: &v1::ContextSample) -> String {
    let mut excluded = wanted.to_vec();
    excluded.retain(|name| sample.excluded_attributes.contains(name));
    excluded.join(" and ")
}

async fn add_attributes(cx: &Context) -> Result<Outcome> {
    let mut stored = cx
        .read(v1::GetContextSampleRequest {
            parent: cx.parent(),
        })
        .await?;
    let wanted = cx.form.list("add");
    let excluded = excluded_among(&wanted, &stored);
    if !excluded.is_empty() {
        let news = format!("Someone has excluded {excluded} from the sample");
        cx.check_read(&excluded, &news)?;
    }

    stored.attributes.retain(|name| !wanted.contains(name));
    stored
        .excluded_attributes
        .retain(|name| !wanted.contains(name));

    let request = v1::SetContextSampleRequest {
        parent: cx.parent(),
        sample: Some(v1::ContextSample {
            attributes: [stored.attributes, wanted].concat(),
            excluded_attributes: stored.excluded_attributes,
            disabled: stored.disabled,
            ..Default::default()
        }),
        ..Default::default()
    };
    cx.save(
        request,
        "Added to the sample. Review your change again once users have visited",
    )
    .await
}

fn history_form(cx: &Context, history: &v1::History) -> Html {
    let settings = history.settings.clone().unwrap_or_default();
    card("Event history", cx.post(html! {
        (cx.read_field("history", &history.etag))
        @if !history.problem.is_empty() {
            (ui::banner(Tone::Bad, "The event history has a problem, which an operator must fix", ui::command(&history.problem)))
        }
        p.muted {
            "It lets you break an experiment down, or add a metric, after the start. It holds "
            (text::plural(history.events + history.buffered_events, "event")) " of all environments."
        }
        (cx.checkbox("enabled", "on", "Keep events", settings.enabled))
        (cx.field("url", "Location").initial(&settings.url).example("The node's data folder").hint("A cluster needs a folder that all nodes share, or s3://bucket/prefix."))
        div.fields {
            (cx.field("retention_days", "Keep for (days)").kind("number").initial(settings.retention_days))
            (cx.field("max_bytes", "At most (GiB)").kind("number").initial(settings.max_bytes as f64 / GIB))
        }
        (cx.field("keep", "More properties and attributes to keep").initial(settings.keep.join(", ")))
        small { "Always kept: " (history.default_keep.join(", ")) ", and what metrics read." }
        div.actions { (submit("history", "Save history", "primary")) }
    }))
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    if cx.action() == "add-attributes" {
        return add_attributes(cx).await;
    }

    if cx.action() == "sample" {
        let stored = cx
            .read(v1::GetContextSampleRequest {
                parent: cx.parent(),
            })
            .await?;

        let sample = Some(v1::ContextSample {
            attributes: cx.form.merged_list("attributes", &stored.attributes),
            excluded_attributes: cx
                .form
                .merged_list("excluded_attributes", &stored.excluded_attributes),
            disabled: stored.disabled,
            ..Default::default()
        });

        let request = v1::SetContextSampleRequest {
            parent: cx.parent(),
            sample,
            ..Default::default()
        };

        return cx.save(request, "Settings saved").await;
    }

    let settings = v1::HistorySettings {
        enabled: cx.form.get("enabled").is_some(),
        url: cx.form.text("url"),
        retention_days: cx.form.number("retention_days")?.unwrap_or_default().ceil() as u32,
        max_bytes: (cx.form.number("max_bytes")?.unwrap_or_default() * GIB).round() as u64,
        keep: cx.form.list("keep"),
        ..cx.read(v1::GetHistoryRequest {})
            .await?
            .settings
            .unwrap_or_default()
    };

    let request = v1::SetHistoryRequest {
        settings: Some(settings),
        etag: cx.form.text("etag"),
        ..Default::default()
    };

    cx.save(request, "Settings saved").await
}
