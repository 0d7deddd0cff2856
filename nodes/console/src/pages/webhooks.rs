//! Notifications to Slack and other webhooks.

use v1::webhook::Format;

use crate::pages::prelude::*;

/// More webhooks than the cluster can store.
const WEBHOOKS_MAX: i32 = 100;

/// Prefixes of event types.
const EVENTS: [(&str, &str); 9] = [
    ("change", "Changes and change requests"),
    ("flag", "Kill switch"),
    ("rollout", "Rollout steps"),
    ("decision", "Automatic decisions"),
    ("experiment", "Ended experiments"),
    ("guardrail", "Guardrails without data"),
    ("incident", "Incidents"),
    ("campaign", "Campaigns"),
    ("digest", "Weekly digest"),
];

pub async fn show(cx: &Context) -> Result<Page> {
    let page = cx
        .read(cx.current_page::<v1::ListWebhooksRequest>(PAGE_SIZE))
        .await?;
    let may_change = cx.may(Role::Operate);
    let teams = super::teams::all(cx).await?;
    let rows = page.webhooks.iter().map(|webhook| {
        let id = key_of(&webhook.name);
        let delivery = webhook.delivery.clone().unwrap_or_default();
        let label = |event: &String| {
            EVENTS
                .iter()
                .find(|(prefix, _)| prefix == event)
                .map_or_else(|| event.clone(), |(_, label)| (*label).to_owned())
        };
        let events = if webhook.events.is_empty() {
            "Everything".to_owned()
        } else {
            webhook
                .events
                .iter()
                .map(label)
                .collect::<Vec<_>>()
                .join(", ")
        };
        let status = match delivery {
            v1::WebhookDelivery { attempts: 1.., .. } => {
                ui::titled(ui::badge(Tone::Bad, "Failing"), &delivery.last_error)
            }
            v1::WebhookDelivery { failed: 1.., .. } => ui::titled(
                ui::badge(Tone::Warning, &format!("{} given up", delivery.failed)),
                &delivery.last_error,
            ),
            _ => ui::titled(
                text::plural(delivery.delivered, "message"),
                cx.time(delivery.last_attempt_time),
            ),
        };

        let actions = html! {
            @if may_change {
                div.actions.end {
                    (cx.post(html! { (hidden("id", id)) (submit("ping", "Send a test", "quiet")) }))
                    (cx.confirm("delete", "Delete", "quiet", html! {
                        (hidden("id", id))
                        (hidden(outdated::FIELD, &version(webhook)))
                        p { strong { (id) } " gets no more messages." }
                    }))
                }
            }
        };

        row![
            ui::titled(html! { strong { (id) } }, &webhook.url),
            ui::titled(
                events,
                html! {
                    @if !webhook.team.is_empty() {
                        "Team " (webhook.team) " "
                    }
                    (webhook.flags.join(", "))
                }
            ),
            status,
            actions
        ]
    });

    let empty = ui::empty(
        "No notifications yet",
        "Tell a Slack channel or another service about approvals, rollbacks and incidents.",
    );

    let content = html! {
        @if may_change {
            div.actions { (create_dialog(cx, &teams)) }
        }
        (card("", table(&["Name", "Events", "Delivered", "#Actions"], rows, empty)))
        (cx.pager(&page.next_page_token))
    };

    Ok(Page::new("Notifications", content)
        .summary(format!("Who hears about events in {}.", cx.environment))
        .live())
}

fn create_dialog(cx: &Context, teams: &[v1::Team]) -> Html {
    cx.confirm("create", "Add notification", "primary", html! {
        div.fields {
            (cx.field("key", "Name").example("releases").required())
            (cx.field("format", "Send to").select([(Format::Slack as i32, "Slack"), (Format::Generic as i32, "A webhook, as JSON")]))
        }
        (cx.field("url", "Address").kind("url").hint("For Slack, the URL of an incoming webhook.").required())
        fieldset.choices {
            legend { "Events (none: everything)" }
            @for (prefix, label) in EVENTS {
                (cx.checkbox("event", prefix, label, false))
            }
        }
        (cx.field("flags", "Only these flags").example("All"))
        (super::teams::field(cx, teams, "Only the flags of", "Any team", ""))
        (cx.field("console_url", "Link to this console at").example("https://flags.example.com"))
        div.stack data-when="format" data-is=(Format::Generic as i32) {
            (cx.field("headers", "Headers").example("Name: value").hint("One per line.").area())
            (cx.field("template", "Body template").example(r#"{"text": "{{summary}}"}"#).area())
        }
    })
}

/// A webhook cannot be edited, but another one can take its name.
fn version(webhook: &v1::Webhook) -> String {
    outdated::version(&v1::Webhook {
        delivery: None,
        ..webhook.clone()
    })
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let name = cx.name("webhooks", &cx.form.text("id"));
    match cx.action() {
        "ping" => {
            cx.save(
                v1::PingWebhookRequest {
                    name,
                    ..Default::default()
                },
                "Test message queued",
            )
            .await
        }
        "delete" => {
            let request: v1::ListWebhooksRequest = cx.first_page(WEBHOOKS_MAX);
            let webhooks = cx.read(request).await?.webhooks;
            if let Some(webhook) = webhooks.iter().find(|webhook| webhook.name == name) {
                cx.check_read(&version(webhook), "Someone has replaced this notification")?;
            }

            cx.save(
                v1::DeleteWebhookRequest {
                    name,
                    ..Default::default()
                },
                "Notification deleted",
            )
            .await
        }
        "create" => create(cx).await,
        _ => unknown_action(),
    }
}

async fn create(cx: &Context) -> Result<Outcome> {
    let header = |line: &str| {
        let (name, value) = line
            .split_once(':')
            .ok_or_else(|| invalid("headers", "Write each header as Name: value."))?;
        Ok((name.trim().to_owned(), value.trim().to_owned()))
    };

    let mut webhook = v1::Webhook {
        name: cx.name("webhooks", &cx.form.key("key")?),
        url: cx.form.text("url"),
        format: cx.form.choice("format"),
        events: cx.form.all("event").to_vec(),
        flags: cx.form.list("flags"),
        team: cx.form.text("team"),
        console_url: cx.form.text("console_url"),
        ..Default::default()
    };

    let is_slack = webhook.format() == Format::Slack;
    if !is_slack {
        webhook.headers = cx
            .form
            .text("headers")
            .lines()
            .map(header)
            .collect::<Result<_>>()?;

        webhook.body_template = cx.form.text("template");
    }

    let secret = cx
        .write(v1::CreateWebhookRequest {
            webhook: Some(webhook),
            ..Default::default()
        })
        .await?
        .secret;

    if is_slack || secret.is_empty() {
        return cx.done("Notification added");
    }
    Ok(Outcome::Show(ui::banner(
        Tone::Good,
        "Copy the signing secret now. It will not be shown again.",
        ui::secret("secret", &secret),
    )))
}
