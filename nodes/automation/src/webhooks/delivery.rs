//! Sends one webhook's events, signed as the Standard Webhooks specification describes.
//!
//! After a `Retry-After`, nothing is sent to the webhook until that time. A status that is not retried fails the event at
//! once, redirects are not followed, and an event that has waited a day is given up.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use featureops_actors::supervisor;
use featureops_core::{Core, store};
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::webhook::Format;
use featureops_proto::v1::{Webhook, WebhookDelivery, WebhookEvent};
use featureops_proto::{timestamp, unix_ms};
use featureops_state::State;
use featureops_state::store::{Stored, put_record};
use hmac::{Hmac, KeyInit as _, Mac as _};
use serde_json::json;
use sha2::Sha256;

use super::{INTERVAL, TASK, flag_for, template, wants};
use crate::http::{self, CLIENT, root_cause};

/// Precedes the base64 key in a secret.
pub const SECRET_PREFIX: &str = "whsec_";

/// The pauses between them double from one second, to 34 minutes in all.
const MAX_ATTEMPTS: u32 = 12;

struct Failure {
    message: String,
    is_permanent: bool,
    /// What the receiver asked for.
    wait_ms: Option<i64>,
}

/// `Retry-After` holds seconds or a date. An event is given up after a day, so no wait is longer.
fn retry_after_ms(value: &str, now_ms: i64) -> Option<i64> {
    let date = || {
        Some(
            jiff::fmt::rfc2822::DateTimeParser::new()
                .parse_timestamp(value)
                .ok()?
                .as_millisecond()
                - now_ms,
        )
    };
    let seconds = value
        .trim()
        .parse::<f64>()
        .ok()
        .filter(|seconds| seconds.is_finite());
    seconds
        .map(|seconds| (seconds * 1e3) as i64)
        .or_else(date)
        .map(|ms| ms.clamp(0, DAY_MS))
}

fn signature(secret: &str, id: &str, seconds: i64, body: &str) -> Option<String> {
    let mut mac =
        Hmac::<Sha256>::new_from_slice(&STANDARD.decode(secret.strip_prefix(SECRET_PREFIX)?).ok()?)
            .ok()?;
    mac.update(format!("{id}.{seconds}.{body}").as_bytes());
    Some(format!(
        "v1,{}",
        STANDARD.encode(mac.finalize().into_bytes())
    ))
}

/// The address of an event's page. `None` if the webhook does not know the console's.
fn link(webhook: &Webhook, stored: &Stored<WebhookEvent>) -> Option<String> {
    let page = match *Vec::from_iter(stored.value.resource.split('/')) {
        [_, _, "flags" | "rollouts", id] => format!("flags/{id}"),
        [_, _, "guards", id] => format!("flags/{id}/guardrails"),
        [
            _,
            _,
            collection @ ("incidents" | "decisions" | "experiments" | "changes" | "campaigns"),
            id,
        ] => {
            format!("{collection}/{id}")
        }
        _ => String::new(),
    };
    let base = webhook
        .console_url
        .trim_end_matches('/')
        .trim_end_matches("/console");
    (!base.is_empty()).then(|| format!("{base}/console/{page}?env={}", stored.environment))
}

fn body(format: Format, stored: &Stored<WebhookEvent>, link: Option<String>) -> String {
    let environment = &stored.environment;
    let event = &stored.value;
    let body = match format {
        Format::Generic => {
            let texts = [
                ("environment", environment),
                ("flag", &event.flag),
                ("resource", &event.resource),
                ("summary", &event.summary),
            ];

            let mut data: serde_json::Map<_, _> = texts
                .into_iter()
                .map(|(name, text)| (name.to_owned(), json!(text)))
                .collect();

            data.extend(
                event
                    .result
                    .as_ref()
                    .and_then(super::result::json)
                    .map(|result| ("result".to_owned(), result)),
            );

            data.extend(link.map(|link| ("url".to_owned(), json!(link))));
            json!({"type": event.r#type, "timestamp": timestamp(stored.create_ms).to_string(), "data": data})
        }
        Format::Slack => {
            // Unescaped, users' text could mention a channel or disguise a link.
            let summary = event
                .summary
                .replace('&', "&amp;")
                .replace('<', "&lt;")
                .replace('>', "&gt;");

            let link = link.map(|link| format!(" {link}")).unwrap_or_default();
            json!({"text": format!("[{environment}] {summary}{link}"), "mrkdwn": false})
        }
    };

    body.to_string()
}

async fn send(core: &Core, webhook: &Webhook, event: &Stored<WebhookEvent>) -> Result<(), Failure> {
    let permanent = |message: &str| Failure {
        message: message.to_owned(),
        is_permanent: true,
        wait_ms: None,
    };

    if core.log_time_ms() - event.create_ms > DAY_MS {
        return Err(permanent("an event waited for more than a day"));
    }

    // An event about several flags names the one that this webhook listens to.
    let mut event = event.clone();
    if let Some(flag) = flag_for(webhook, &event.value).cloned() {
        event.value.flag = flag;
    }
    let event = &event;

    // A restored cluster counts its events again from its backup, under a new id. The specification keeps dots out of ids.
    let cluster = core.replica.read(|state| state.cluster().to_owned());
    let id = format!("{cluster}-{}-{}", event.environment, event.id).replace('.', "_");
    let seconds = core.clock.unix_ms() / 1_000;
    let body = match webhook.body_template.as_str() {
        "" => body(webhook.format(), event, link(webhook, event)),
        body_template => template::render(
            body_template,
            &id,
            event,
            link(webhook, event).unwrap_or_default(),
        )
        .map_err(|error| permanent(&error))?,
    };

    let signature = signature(&webhook.secret, &id, seconds, &body)
        .ok_or_else(|| permanent("the secret is invalid"))?;
    let request = CLIENT
        .as_ref()
        .map_err(|error| permanent(error))?
        .post(&webhook.url)
        .header("content-type", "application/json")
        .headers(http::headers(&webhook.headers))
        .header("webhook-id", id)
        .header("webhook-timestamp", seconds)
        .header("webhook-signature", signature)
        .body(body);

    match request.send().await {
        Ok(response) if response.status().is_success() => Ok(()),
        Ok(response) => {
            let retry_after = response
                .headers()
                .get("retry-after")
                .and_then(|value| value.to_str().ok());

            let is_permanent = !matches!(response.status().as_u16(), 408 | 429 | 500..);
            Err(Failure {
                message: format!("the receiver answered {}", response.status()),
                is_permanent,
                wait_ms: retry_after
                    .filter(|_| !is_permanent)
                    .and_then(|value| retry_after_ms(value, core.clock.unix_ms())),
            })
        }
        Err(error) => Err(Failure {
            message: root_cause(error),
            is_permanent: false,
            wait_ms: None,
        }),
    }
}

fn is_due(delivery: &WebhookDelivery, now_ms: i64) -> bool {
    let last_ms = delivery.last_attempt_time.as_ref().map_or(0, unix_ms);
    delivery
        .retry_time
        .as_ref()
        .is_none_or(|time| now_ms >= unix_ms(time))
        && (delivery.attempts == 0
            || now_ms - last_ms >= 500 << delivery.attempts.min(MAX_ATTEMPTS))
}

fn note_attempt(
    delivery: &mut WebhookDelivery,
    position: u64,
    result: Result<(), Failure>,
    now_ms: i64,
) {
    delivery.last_attempt_time = Some(timestamp(now_ms));
    delivery.attempts += 1;

    // Log time trails the clock by up to half a second.
    let wait_ms = result.as_ref().err().and_then(|failure| failure.wait_ms);
    delivery.retry_time = wait_ms.map(|ms| timestamp(now_ms + ms + 500));
    match result {
        Ok(()) => {
            delivery.delivered += 1;
            delivery.last_error.clear();
        }
        Err(failure) => {
            delivery.last_error = failure.message;
            if !failure.is_permanent && delivery.attempts < MAX_ATTEMPTS {
                return;
            }
            delivery.failed += 1;
        }
    }

    delivery.position = position;
    delivery.attempts = 0;
}

/// Delivers until the webhook is deleted or this node stops leading.
pub(super) async fn run(core: &Core, environment: &str, id: &str) {
    // Events up to here are for other webhooks, and need not be read again.
    let mut skipped = 0;
    while core.replica.health().leads {
        let pending = |state: &State| {
            let webhook = state.stored::<Webhook>(environment, id)?;
            let after = webhook
                .value
                .delivery
                .as_ref()
                .map_or(0, |delivery| delivery.position)
                .max(skipped);

            let event = state
                .webhook_events(environment, after)
                .find(|(_, event)| wants(id, &webhook.value, &event.value));
            skipped = event
                .as_ref()
                .map_or(state.position(), |(position, _)| position - 1);
            Some((webhook, event))
        };

        let Some((
            Stored {
                value: mut webhook,
                etag,
                ..
            },
            event,
        )) = core.replica.read(pending)
        else {
            return;
        };

        let mut delivery = webhook.delivery.take().unwrap_or_default();
        let Some((position, event)) = event.filter(|_| is_due(&delivery, core.log_time_ms()))
        else {
            supervisor::sleep(INTERVAL / 2).await;
            continue;
        };

        let result = Box::pin(send(core, &webhook, &event)).await;
        if let Err(failure) = &result {
            tracing::warn!(
                webhook = webhook.name,
                event = event.id,
                error = failure.message,
                "webhook delivery failed"
            );
        }

        note_attempt(&mut delivery, position, result, core.log_time_ms());
        webhook.delivery = Some(delivery);
        if store::propose(
            &core.replica,
            TASK,
            put_record(environment, id, &webhook, &etag),
        )
        .await
        .is_err()
        {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let wait = |value| retry_after_ms(value, 1_000);
        assert_eq!(
            [wait("30"), wait("Thu, 01 Jan 1970 00:01:00 GMT")],
            [Some(30_000), Some(59_000)]
        );
        assert_eq!(
            [wait("-1"), wait("1e99"), wait("soon")],
            [Some(0), Some(DAY_MS), None]
        );
    }

    #[test]
    fn retries_back_off_and_end() {
        let mut delivery = WebhookDelivery::default();
        let mut attempts = Vec::new();
        for second in 0..5_000 {
            if delivery.position == 0 && is_due(&delivery, second * 1_000) {
                let failure = Failure {
                    message: "down".to_owned(),
                    is_permanent: false,
                    wait_ms: None,
                };

                note_attempt(&mut delivery, 7, Err(failure), second * 1_000);
                attempts.push(second);
            }
        }

        assert_eq!(
            attempts,
            [0, 1, 3, 7, 15, 31, 63, 127, 255, 511, 1_023, 2_047]
        );

        assert_eq!(
            (delivery.position, delivery.failed, delivery.attempts),
            (7, 1, 0)
        );
    }
}
