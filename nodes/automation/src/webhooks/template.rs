//! A webhook's own headers and body. Placeholders are replaced inside JSON strings, so an event's text cannot change the structure.

use std::collections::BTreeMap;

use featureops_proto::timestamp;
use featureops_proto::v1::WebhookEvent;
use featureops_state::store::Stored;
use reqwest::header::{HeaderName, HeaderValue};
use serde_json::Value;

/// PagerDuty rejects a summary of more than 1,024 characters.
const SHORT_SUMMARY_CHARACTERS: usize = 800;
const MAX_BODY_BYTES: usize = 256 << 10;
const RESERVED_HEADERS: [&str; 7] = [
    "connection",
    "content-length",
    "host",
    "transfer-encoding",
    "webhook-id",
    "webhook-signature",
    "webhook-timestamp",
];

/// # Errors
/// A name or value is invalid or reserved. The message holds no value.
pub fn check_headers(headers: &BTreeMap<String, String>) -> Result<(), String> {
    for (name, value) in headers {
        let known = HeaderName::try_from(name)
            .map_err(|_| "a name may hold only letters, digits and hyphens")?;
        if RESERVED_HEADERS.contains(&known.as_str()) {
            return Err(format!("{name} is set by featureops; leave it out"));
        }
        HeaderValue::from_bytes(value.as_bytes())
            .map_err(|_| format!("the value of {name} must be one line of text"))?;
    }
    Ok(())
}

/// # Errors
/// It is no JSON, or has an unknown placeholder.
pub fn check_template(template: &str) -> Result<(), String> {
    fill(
        template,
        &values("", "", 0, &WebhookEvent::default(), String::new()),
    )
    .map(drop)
}

pub(super) fn render(
    template: &str,
    id: &str,
    event: &Stored<WebhookEvent>,
    url: String,
) -> Result<String, String> {
    fill(
        template,
        &values(id, &event.environment, event.create_ms, &event.value, url),
    )
}

fn values(
    id: &str,
    environment: &str,
    time_ms: i64,
    event: &WebhookEvent,
    url: String,
) -> [(&'static str, String); 9] {
    [
        ("id", id.to_owned()),
        ("type", event.r#type.clone()),
        ("timestamp", timestamp(time_ms).to_string()),
        ("environment", environment.to_owned()),
        ("flag", event.flag.clone()),
        ("resource", event.resource.clone()),
        ("summary", event.summary.clone()),
        (
            "short_summary",
            event
                .summary
                .chars()
                .take(SHORT_SUMMARY_CHARACTERS)
                .collect(),
        ),
        ("url", url),
    ]
}

fn fill(template: &str, values: &[(&str, String)]) -> Result<String, String> {
    let mut json: Value = serde_json::from_str(template).map_err(|error| {
        format!(
            "is not JSON at line {}, column {}; write placeholders inside strings, as \"{{{{summary}}}}\"",
            error.line(),
            error.column()
        )
    })?;

    let mut pending = vec![&mut json];
    while let Some(next) = pending.pop() {
        match next {
            Value::String(text) => *text = replace(text, values)?,
            Value::Array(items) => pending.extend(items),
            Value::Object(fields) => pending.extend(fields.values_mut()),
            _ => {}
        }
    }

    let body = json.to_string();
    if body.len() > MAX_BODY_BYTES {
        Err("the body exceeds 256 KiB".to_owned())
    } else {
        Ok(body)
    }
}

fn replace(mut text: &str, values: &[(&str, String)]) -> Result<String, String> {
    let mut filled = String::new();
    while let Some((before, (name, after))) = text
        .split_once("{{")
        .and_then(|(before, rest)| Some((before, rest.split_once("}}")?)))
    {
        let (_, value) = values
            .iter()
            .find(|(known, _)| *known == name.trim())
            .ok_or_else(|| {
                let known: Vec<&str> = values.iter().map(|(known, _)| *known).collect();
                format!(
                    "has the unknown placeholder {{{{{name}}}}}; use {}",
                    known.join(", ")
                )
            })?;

        filled.extend([before, value]);
        text = after;
    }

    Ok(filled + text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_may_hold_letters_beyond_ascii() {
        let given = [("x-office".to_owned(), "Köln".to_owned())].into();
        assert_eq!(check_headers(&given), Ok(()));
        let sent = crate::http::headers(&given);
        assert_eq!(sent["x-office"].as_bytes(), "Köln".as_bytes());
    }

    #[test]
    fn an_events_text_stays_text() {
        let summary = r#"", "admin": true, "x": "{{flag}}\"#;
        let event = WebhookEvent {
            summary: summary.to_owned(),
            flag: "cart".to_owned(),
            ..Default::default()
        };
        let body = fill(
            r#"{"a": [{"b": "{{ flag }}: {{summary}}"}], "n": 1}"#,
            &values("", "", 0, &event, String::new()),
        )
        .unwrap();
        let expected = serde_json::json!({"a": [{"b": format!("cart: {summary}")}], "n": 1});
        assert_eq!(serde_json::from_str::<Value>(&body).unwrap(), expected);
    }

    #[test]
    fn mistakes_are_named_without_repeating_secrets() {
        assert!(
            check_template(r#"{"a": "{{sumary}}"}"#)
                .unwrap_err()
                .contains("{{sumary}}; use id,")
        );
        assert!(
            check_template(r#"{"a": {{summary}}}"#)
                .unwrap_err()
                .contains("inside strings")
        );
        for (name, value) in [("Host", "secret"), ("x y", "secret"), ("x-key", "secret\n")] {
            assert!(
                !check_headers(&[(name.into(), value.into())].into())
                    .unwrap_err()
                    .contains("secret")
            );
        }
    }
}
