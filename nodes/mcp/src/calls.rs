//! Runs a tool: its request, the write that some tools add to a plan, and the trimming of its reply.

use rmcp::model::JsonObject;
use serde_json::{Value, json};
use tonic::metadata::AsciiMetadataValue;

use crate::tools::Tool;
use crate::{Server, rpc};

/// The tools that send their plan on.
pub const APPLYING: [&str; 2] = ["create_flag", "queue_change"];
/// The tools whose replies leave out empty fields. The others have always had them.
const COMPACT: [&str; 6] =
    ["ask", "list_metrics", "list_changes", "get_incident", "create_flag", "queue_change"];

pub async fn run(
    server: &Server,
    tool: &Tool,
    arguments: JsonObject,
    authorization: Option<AsciiMetadataValue>,
) -> Result<Value, String> {
    let reason = arguments.get("reason").and_then(Value::as_str).map(str::to_owned);
    let mut reply =
        rpc::call(server, tool.method, tool.request(&server.environment, arguments)?, authorization.clone())
            .await?;
    let field = |reply: &Value, path: &str| reply.pointer(path).cloned().unwrap_or_default();
    if APPLYING.contains(&tool.name) {
        let Value::Object(mut plan) = field(&reply, "/plan") else {
            return Err(format!(
                "nothing was stored: {}",
                field(&reply, "/text").as_str().unwrap_or_default()
            ));
        };
        plan.extend(reason.map(|reason| ("reason".to_owned(), reason.into())));
        let request = json!({"parent": format!("environments/{}", server.environment), "plan": plan, "request_approval": tool.name == "queue_change"});
        let done = rpc::call(server, "AskService/ApplyPlan", request, authorization).await?;
        reply = json!({
            "applied": field(&done, "/applied"),
            "pendingChange": field(&done, "/pendingChange"),
            "audiences": field(&reply, "/plan/audiences"),
            "notes": field(&reply, "/notes"),
        });
    }
    if tool.name == "ask" {
        reply = json!({"kind": field(&reply, "/kind"), "text": field(&reply, "/text"), "notes": field(&reply, "/notes"), "audiences": field(&reply, "/plan/audiences")});
    }
    if let Some(flags) =
        reply.get_mut("flags").and_then(Value::as_array_mut).filter(|_| tool.name == "find_stale_flags")
    {
        flags.retain(|flag| {
            matches!(flag.get("category").and_then(Value::as_str), Some("SAFE_TO_REMOVE" | "REVIEW"))
        });
    }
    if COMPACT.contains(&tool.name) {
        drop_empty(&mut reply);
    }
    Ok(reply)
}

fn drop_empty(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(drop_empty),
        Value::Object(fields) => {
            fields.values_mut().for_each(drop_empty);
            fields.retain(|_, own| ![json!(null), json!(""), json!([]), json!({})].contains(own));
        }
        _ => {}
    }
}
