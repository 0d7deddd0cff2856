//! The read-only tools, for the language model behind `ask`.

use std::pin::Pin;
use std::time::Duration;

use serde_json::{Map, Value, json};

use crate::rpc::{Node, Transport};
use crate::tools::Tool;
use crate::{Permissions, calls};

/// Fields that tell a reader nothing, or that repeat the result at length.
const LEFT_OUT: [&str; 6] = [
    "etag",
    "intent",
    "salt",
    "factors",
    "ledger",
    "nextPageToken",
];

/// One line for each tool.
#[must_use]
pub fn listing() -> String {
    Vec::from_iter(Permissions::default().tools(false).map(Tool::signature)).join("\n")
}

/// The tools with their arguments, on one line and without descriptions.
#[must_use]
pub fn short_listing() -> String {
    Vec::from_iter(Permissions::default().tools(false).map(Tool::call_form)).join(" ")
}

/// The tools' names.
#[must_use]
pub fn names() -> Vec<String> {
    let permissions = Permissions::default();
    permissions
        .tools(false)
        .map(|tool| tool.name.to_owned())
        .collect()
}

/// Shortens a reply, and writes out the percentages and counts that an answer may then quote.
fn for_reading(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(for_reading).collect(),
        Value::Number(number) if number.is_f64() => {
            json!(number.as_f64().map(|number| (number * 1e4).round() / 1e4))
        }
        Value::Object(fields) => {
            let kept = fields.into_iter().filter(|(name, value)| {
                !LEFT_OUT.contains(&name.as_str()) && (*value != false || name == "off")
            });
            let field = |(name, value): (String, Value)| match (
                name.strip_suffix("asisPoints"),
                value.as_f64(),
            ) {
                (Some(start), Some(points)) => (
                    format!("{}Share", start.trim_end_matches(['b', 'B'])),
                    json!(format!("{}%", points / 100.0)),
                ),
                _ => (name, for_reading(value)),
            };

            kept.map(field).collect()
        }
        other => other,
    }
}

/// A tool's result.
#[non_exhaustive]
pub struct Found {
    pub text: String,
    /// It was written for people, and is no JSON.
    pub is_prose: bool,
}

fn found(mut reply: Value) -> Found {
    if let Some(text) = reply.get("text").and_then(Value::as_str) {
        let lists = ["/notes", "/audiences", "/plan/audiences"]
            .into_iter()
            .filter_map(|path| reply.pointer(path)?.as_array());
        let lines = [text]
            .into_iter()
            .chain(lists.flatten().filter_map(Value::as_str));
        return Found {
            text: Vec::from_iter(lines).join("\n"),
            is_prose: true,
        };
    }

    let has_more = reply.get("nextPageToken").is_some_and(|token| token != "");
    if let Some(result) = reply.get_mut("result").filter(|result| result.is_object()) {
        reply = result.take();
    }
    let lists = reply
        .as_object()
        .into_iter()
        .flatten()
        .filter_map(|(name, items)| Some((name, items.as_array()?.len())));

    let counts: Vec<String> = lists
        .map(|(name, count)| format!("{count} {name}"))
        .collect();
    let more = if has_more {
        ", and more that are not shown"
    } else {
        ""
    };

    calls::drop_empty(&mut reply);
    let counts = if counts.is_empty() {
        "every list is empty".to_owned()
    } else {
        counts.join(", ")
    };

    Found {
        text: format!("({counts}{more}) {}", for_reading(reply)),
        is_prose: false,
    }
}

/// Runs a tool. Its error says how to call it instead.
pub fn run(
    transport: Transport,
    environment: &str,
    timeout: Duration,
    name: &str,
    arguments: Map<String, Value>,
) -> Pin<Box<dyn Future<Output = Result<Found, String>> + Send>> {
    let node = Node {
        transport,
        environment: environment.to_owned(),
        agent: "ask".to_owned(),
        authorization: None,
        timeout,
        is_confirmed: false,
    };

    let tool = Permissions::default()
        .tools(false)
        .find(|tool| tool.name == name);
    Box::pin(async move {
        let tool = tool.ok_or("there is no such tool")?;
        calls::run(&Permissions::default(), tool, arguments, &node)
            .await
            .map(found)
    })
}
