//! Runs a tool: its request, the write that some tools add to a plan, and the trimming of its reply.

use featureops_text::internal::catalogue;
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

fn field(reply: &Value, path: &str) -> Value {
    reply.pointer(path).cloned().unwrap_or_default()
}

fn describe(names: &Value) -> Result<Value, String> {
    let names: Vec<&str> = names.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    Ok(match names.is_empty() {
        true => json!({"operations": catalogue::names()}),
        false => json!({"fields": catalogue::describe(&names)?, "shorthands": catalogue::SHORTHANDS}),
    })
}

/// Previews typed operations, and stores them if the tool writes.
async fn change(
    server: &Server,
    tool: &Tool,
    (operations, reason): (&[Value], &str),
    authorization: Option<AsciiMetadataValue>,
) -> Result<Value, String> {
    let parent = format!("environments/{}", server.environment);
    let steps = operations.iter().map(|own| catalogue::step(&server.environment, own).map(|(_, step)| step));
    let steps = steps.collect::<Result<Vec<_>, _>>()?;
    let preview = json!({"change": {"name": format!("{parent}/changes/preview"), "reason": reason, "operations": steps}});
    let review = field(
        &rpc::call(server, "ChangeService/PreviewChange", preview, authorization.clone()).await?,
        "/review",
    );
    let shares = |own: &Value| {
        featureops_text::words::shares(&serde_json::from_value(own.clone()).unwrap_or_default())
    };
    let line = |own: &Value| {
        let [flag, audience] =
            ["/flag", "/audience"].map(|path| own.pointer(path).and_then(Value::as_str).unwrap_or_default());
        format!("{flag}, {audience}: {} -> {}", shares(&field(own, "/before")), shares(&field(own, "/after")))
    };
    let audiences: Vec<String> =
        review.get("audiences").and_then(Value::as_array).into_iter().flatten().map(line).collect();
    let mut done = Value::Null;
    if APPLYING.contains(&tool.name) {
        let request = json!({"parent": parent, "plan": {"steps": steps, "reason": reason}, "request_approval": tool.name == "queue_change"});
        done = rpc::call(server, "AskService/ApplyPlan", request, authorization).await?;
    }
    let mut reply = json!({
        "summary": field(&review, "/summary"),
        "diff": field(&review, "/diff"),
        "audiences": audiences,
        "notes": field(&review, "/warnings"),
        "applied": field(&done, "/applied"),
        "pendingChange": field(&done, "/pendingChange"),
    });
    drop_empty(&mut reply);
    Ok(reply)
}

/// Adds the comments of the requests that still wait. The field's name tells the agent that others wrote them.
async fn add_comments(
    server: &Server,
    reply: &mut Value,
    authorization: Option<AsciiMetadataValue>,
) -> Result<(), String> {
    let changes = reply.get_mut("changes").and_then(Value::as_array_mut).into_iter().flatten();
    for change in changes.filter(|own| field(own, "/state") == "PENDING").filter_map(Value::as_object_mut) {
        let request = json!({"name": change.get("name")});
        let whole = rpc::call(server, "ChangeService/GetChange", request, authorization.clone()).await?;
        change.insert("untrustedComments".to_owned(), field(&whole, "/comments"));
    }
    Ok(())
}

pub async fn run(
    server: &Server,
    tool: &Tool,
    mut arguments: JsonObject,
    authorization: Option<AsciiMetadataValue>,
) -> Result<Value, String> {
    let environment = match arguments.remove("environment") {
        None | Some(Value::Null) => server.environment.clone(),
        Some(Value::String(id)) if featureops_proto::check_id(&id).is_ok() => id,
        Some(_) => return Err("environment must be an environment's id, such as staging".to_owned()),
    };
    let server = &Server { environment, ..server.clone() };
    let text = |name: &str| {
        arguments.get(name).and_then(Value::as_str).filter(|own| !own.is_empty()).map(str::to_owned)
    };
    let (reason, by, has_text) = (text("reason"), text("by"), text("text").is_some());
    let operations = arguments.get("operations").and_then(Value::as_array).cloned();
    let (mut method, mut request) = (tool.method, tool.request(&server.environment, arguments)?);
    let operations = operations
        .filter(|all| !all.is_empty())
        .or_else(|| request.as_array().filter(|_| tool.name == "create_flag").cloned());
    match (tool.name, operations, by) {
        ("describe_operations", ..) => return describe(&request),
        ("propose_change" | "queue_change", operations, _) if operations.is_some() == has_text => {
            return Err(format!("{} needs either operations or text", tool.name));
        }
        (_, Some(operations), _) => {
            let reason = reason.as_deref().unwrap_or("Requested by an agent");
            return change(server, tool, (&operations, reason), authorization).await;
        }
        (_, _, Some(by)) => {
            (method, request) =
                ("HistoryService/QueryExperiment", json!({"name": field(&request, "/name"), "by": by}))
        }
        _ => {}
    }
    let mut reply = rpc::call(server, method, request, authorization.clone()).await?;
    if APPLYING.contains(&tool.name) {
        let Value::Object(mut plan) = field(&reply, "/plan") else {
            return Err(format!(
                "nothing was stored: {}",
                field(&reply, "/text").as_str().unwrap_or_default()
            ));
        };
        plan.extend(reason.map(|reason| ("reason".to_owned(), reason.into())));
        let request = json!({"parent": format!("environments/{}", server.environment), "plan": plan, "request_approval": tool.name == "queue_change"});
        let done = rpc::call(server, "AskService/ApplyPlan", request, authorization.clone()).await?;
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
    if tool.name == "list_changes" {
        add_comments(server, &mut reply, authorization).await?;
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
