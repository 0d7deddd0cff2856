//! Runs a tool: its request, the write that some tools add to a plan, and the trimming of its reply.

use featureops_proto::internal::{PRODUCTION, names};
use featureops_text::internal::consequences::unknown_environment;
use featureops_text::internal::timed;
use featureops_text::nearest::nearest;
use prost_reflect::DynamicMessage;
use rmcp::model::JsonObject;
use serde_json::{Value, json};

use crate::rpc::Node;
use crate::tools::{Delivery, Handler, Tool};
use crate::{Permissions, alone, catalogue, rpc};

pub fn field(reply: &Value, path: &str) -> Value {
    reply.pointer(path).cloned().unwrap_or_default()
}

fn describe(names: &Value) -> Result<Value, String> {
    let names: Vec<&str> = names
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    Ok(match names.is_empty() {
        true => json!({"operations": catalogue::names()}),
        false => {
            json!({"fields": catalogue::describe(&names)?, "shorthands": catalogue::SHORTHANDS})
        }
    })
}

/// The share of users for whom each flag changes, as in every other preview.
fn reach(review: &Value) -> Vec<String> {
    let impacts = review
        .get("impacts")
        .and_then(Value::as_object)
        .into_iter()
        .flatten();
    let sentence = |(flag, impact): (&String, &Value)| {
        let message = DynamicMessage::deserialize(
            rpc::method("ImpactService/AssessImpact")?.output(),
            impact,
        );
        featureops_text::internal::review::impact(flag, &message.ok()?.transcode_to().ok()?)
    };
    impacts.filter_map(sentence).collect()
}

/// The node ignores an operation's own dry run, and an agent would read its warning only after the change.
fn check_no_dry_run(operations: &[Value]) -> Result<(), String> {
    let asks = |operation: &Value| {
        ["validate_only", "validateOnly"]
            .into_iter()
            .any(|field| operation.get(field).and_then(Value::as_bool) == Some(true))
    };
    if operations.iter().any(asks) {
        return Err(
            "validate_only cannot be set on one operation, so nothing was changed; preview the whole change instead"
                .to_owned(),
        );
    }
    Ok(())
}

/// The warning that cluster time is behind. A failure to read the clock must not fail a change.
async fn about_clock(server: &Node) -> Option<String> {
    const METHOD: &str = "ClockService/GetClock";

    let reply = rpc::call(server, METHOD, json!({})).await.ok()?;
    let clock = DynamicMessage::deserialize(rpc::method(METHOD)?.output(), reply).ok()?;
    timed::clock_warning(&clock.transcode_to().ok()?)
}

/// Previews typed operations, and stores them if the tool writes.
async fn change(
    permissions: &Permissions,
    server: &Node,
    delivery: Delivery,
    operations: &[Value],
    reason: &str,
) -> Result<Value, String> {
    let parent = names::environment(&server.environment);
    let parsed = operations
        .iter()
        .map(|operation| catalogue::step(&server.environment, operation));
    let parsed = parsed.collect::<Result<Vec<_>, _>>()?;
    let is_timed = parsed.iter().any(|(step, _)| timed::is_timed(step));
    let steps: Vec<Value> = parsed.into_iter().map(|(_, step)| step).collect();
    if delivery == Delivery::Apply {
        check_no_dry_run(operations)?;
        alone::check_may_apply(permissions, server, &steps).await?;
    }
    let preview = json!({"change": {"name": names::child(&parent, "changes", "preview"), "reason": reason, "operations": steps}});
    let review = field(
        &rpc::call(server, "ChangeService/PreviewChange", preview).await?,
        "/review",
    );

    let shares = |shares_json: &Value| {
        featureops_text::words::shares(
            &serde_json::from_value(shares_json.clone()).unwrap_or_default(),
        )
    };

    let line = |audience_change: &Value| {
        let [flag, audience] = ["/flag", "/audience"].map(|path| {
            audience_change
                .pointer(path)
                .and_then(Value::as_str)
                .unwrap_or_default()
        });

        format!(
            "{flag}, {audience}: {} -> {}",
            shares(&field(audience_change, "/before")),
            shares(&field(audience_change, "/after"))
        )
    };

    let audiences: Vec<String> = review
        .get("audiences")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .map(line)
        .collect();

    let mut notes: Vec<String> =
        serde_json::from_value(field(&review, "/warnings")).unwrap_or_default();
    if is_timed {
        notes.extend(about_clock(server).await);
    }

    let mut done = Value::Null;
    if delivery != Delivery::Preview {
        let request = json!({"parent": parent, "plan": {"steps": steps, "reason": reason}, "request_approval": delivery == Delivery::Queue});
        done = rpc::call(server, "AskService/ApplyPlan", request).await?;
    }

    let mut reply = json!({
        "summary": field(&review, "/summary"),
        "diff": field(&review, "/diff"),
        "audiences": audiences,"reach": reach(&review),
        "notes": notes,
        "applied": field(&done, "/applied"),
        "pendingChange": field(&done, "/pendingChange"),
    });

    drop_empty(&mut reply);
    Ok(reply)
}

/// Adds the comments of the requests that still wait. The field's name tells the agent that others wrote them.
async fn add_comments(server: &Node, reply: &mut Value) -> Result<(), String> {
    let changes = reply
        .get_mut("changes")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten();
    for change in changes
        .filter(|change| field(change, "/state") == "PENDING")
        .filter_map(Value::as_object_mut)
    {
        let request = json!({"name": change.get("name")});
        let whole = rpc::call(server, "ChangeService/GetChange", request).await?;
        change.insert("untrustedComments".to_owned(), field(&whole, "/comments"));
    }
    Ok(())
}

/// Creates a flag in the server's environment, and then in the others that the token reaches.
async fn create_everywhere(
    permissions: &Permissions,
    server: &Node,
    operations: &[Value],
) -> Result<Value, String> {
    let caller = rpc::call(server, "OverviewService/GetCaller", json!({})).await?;
    let mut all: Vec<String> =
        serde_json::from_value(field(&caller, "/environments")).unwrap_or_default();
    all.retain(|id| *id != server.environment);
    let mut replies = JsonObject::new();
    for environment in [server.environment.clone()].into_iter().chain(all) {
        let there = Node {
            environment,
            ..server.clone()
        };

        let reply = match change(
            permissions,
            &there,
            Delivery::Create,
            operations,
            "New flag",
        )
        .await
        {
            Err(error) if replies.is_empty() => return Err(error),
            reply => reply.unwrap_or_else(|error| json!({"notCreated": error})),
        };

        replies.insert(there.environment, reply);
    }

    Ok(json!({"environments": replies}))
}

/// An environment that does not exist has empty lists, which would read as "nothing found".
async fn about_environment(server: &Node) -> Option<String> {
    let id = &server.environment;
    if id == PRODUCTION {
        return None;
    }

    let caller = rpc::call(server, "OverviewService/GetCaller", json!({}))
        .await
        .ok()?;
    let known: Vec<String> = serde_json::from_value(field(&caller, "/environments")).ok()?;
    let near = nearest(id, known.iter().map(String::as_str));
    (!known.contains(id)).then(|| unknown_environment(id, near))
}

/// Runs a tool with an agent's arguments, in the environment that they name.
pub async fn run(
    permissions: &Permissions,
    tool: &Tool,
    mut arguments: JsonObject,
    server: &Node,
) -> Result<Value, String> {
    let environment = match arguments.remove("environment") {
        None | Some(Value::Null) => server.environment.clone(),
        Some(Value::String(id)) if featureops_proto::check_id(&id).is_ok() => id,
        Some(_) => {
            return Err("environment must be an environment's id, such as staging".to_owned());
        }
    };

    let server = &Node {
        environment,
        is_confirmed: arguments.get("confirm") == Some(&Value::Bool(true)),
        ..server.clone()
    };

    let request = tool.request(&server.environment, arguments.clone())?;
    let call = Call {
        permissions,
        server,
        tool,
        arguments,
    };
    let mut reply = match tool.handler {
        Handler::Call => call.send(request).await?,
        Handler::Answer => answer_only(&call.send(request).await?),
        Handler::Change(delivery) => match call.operations() {
            operations if operations.is_some() == call.text("text").is_some() => {
                return Err(format!("{} needs either operations or text", tool.name));
            }
            Some(operations) => {
                return change(permissions, server, delivery, operations, call.reason()).await;
            }
            None => call.change_from_sentence(delivery, request).await?,
        },
        Handler::CreateFlag => return call.create_flag(&request).await,
        Handler::Withdraw => {
            alone::check_is_author(server, &field(&request, "/name")).await?;
            call.send(request).await?
        }
        Handler::Analyze => call.analyze(request).await?,
        Handler::AssessImpact => {
            let method = rpc::method(tool.method).ok_or("unknown method")?;
            call.send(catalogue::without_shorthands(&method.input(), request)?)
                .await?
        }
        Handler::StaleFlags => removable_only(call.send(request).await?),
        Handler::ListChanges => {
            let mut changes = call.send(request).await?;
            add_comments(server, &mut changes).await?;
            drop_empty(&mut changes);
            crate::shorten::changes(&mut changes);
            changes
        }
        Handler::DescribeOperations => describe(&request)?,
        Handler::RemovalTask => call.read_code(Some(call.send(request).await?)).await?,
        Handler::CheckRemoval => call.read_code(None).await?,
    };

    if !matches!(
        tool.handler,
        Handler::DescribeOperations | Handler::CheckRemoval
    ) && let Some(fields) = reply.as_object_mut()
        && let Some(warning) = about_environment(server).await
        && let Value::Array(all) = fields.entry("warnings").or_insert(json!([]))
        && !all.iter().any(|known| *known == warning)
    {
        all.push(warning.into());
    }
    if tool.omits_empty_fields {
        drop_empty(&mut reply);
    }
    Ok(reply)
}

/// Gives each note of an analysis or a query the command or option that follows from it, as `hint`.
fn with_hints(mut reply: Value) -> Value {
    for place in ["/notes", "/hygiene", "/result/notes", "/result/warnings"] {
        let notes = reply.pointer_mut(place).and_then(Value::as_array_mut);
        for note in notes.into_iter().flatten().filter_map(Value::as_object_mut) {
            let id = note.get("id").and_then(Value::as_str).unwrap_or_default();
            let hint = featureops_text::internal::hints::note(id, "");
            if !hint.is_empty() {
                note.insert("hint".to_owned(), hint.into());
            }
        }
    }
    reply
}

/// One call of a tool, whose arguments have been checked.
struct Call<'a> {
    permissions: &'a Permissions,
    server: &'a Node,
    tool: &'a Tool,
    arguments: JsonObject,
}

impl Call<'_> {
    /// An argument that is text, unless it is empty.
    fn text(&self, name: &str) -> Option<&str> {
        self.arguments
            .get(name)
            .and_then(Value::as_str)
            .filter(|text| !text.is_empty())
    }

    fn reason(&self) -> &str {
        self.text("reason").unwrap_or("Requested by an agent")
    }

    fn operations(&self) -> Option<&[Value]> {
        let operations = self.arguments.get("operations")?.as_array()?;
        (!operations.is_empty()).then_some(operations)
    }

    /// Calls the tool's own method.
    async fn send(&self, request: Value) -> Result<Value, String> {
        rpc::call(self.server, self.tool.method, request).await
    }

    async fn analyze(&self, request: Value) -> Result<Value, String> {
        let Some(attribute) = self.text("by") else {
            return self.send(request).await.map(with_hints);
        };

        let query = json!({"name": field(&request, "/name"), "by": attribute});
        let reply = rpc::call(self.server, "HistoryService/QueryExperiment", query).await;
        reply.map(with_hints)
    }

    async fn read_code(&self, assessment: Option<Value>) -> Result<Value, String> {
        let [folder, flag] =
            ["path", "flag"].map(|name| self.text(name).unwrap_or_default().to_owned());
        alone::read_code(self.permissions, folder, flag, assessment).await
    }

    async fn create_flag(&self, operations: &Value) -> Result<Value, String> {
        let operations = operations.as_array().map_or(&[][..], Vec::as_slice);
        if self.arguments.get("everywhere") == Some(&Value::Bool(true)) {
            return create_everywhere(self.permissions, self.server, operations).await;
        }
        change(
            self.permissions,
            self.server,
            Delivery::Create,
            operations,
            self.reason(),
        )
        .await
    }

    /// Lets the node plan a change from a sentence, and stores the plan unless the tool only previews.
    async fn change_from_sentence(
        &self,
        delivery: Delivery,
        request: Value,
    ) -> Result<Value, String> {
        let answer = self.send(request).await?;
        if delivery == Delivery::Preview {
            return Ok(answer);
        }

        let Value::Object(mut plan) = field(&answer, "/plan") else {
            let text = field(&answer, "/text");
            return Err(format!(
                "nothing was stored: {}",
                text.as_str().unwrap_or_default()
            ));
        };

        if delivery == Delivery::Apply {
            plan.remove("alsoCreateIn");
            self.check_may_apply(&plan).await?;
        }
        if let Some(reason) = self.text("reason") {
            plan.insert("reason".to_owned(), reason.into());
        }

        let parent = names::environment(&self.server.environment);
        let request = json!({"parent": parent, "plan": plan, "request_approval": delivery == Delivery::Queue});
        let done = rpc::call(self.server, "AskService/ApplyPlan", request).await?;
        Ok(json!({
            "applied": field(&done, "/applied"),
            "pendingChange": field(&done, "/pendingChange"),
            "audiences": field(&answer, "/plan/audiences"),
            "notes": field(&answer, "/notes"),
        }))
    }

    /// Checks a plan in its own environment, because a sentence may name another one.
    async fn check_may_apply(&self, plan: &JsonObject) -> Result<(), String> {
        let named = plan
            .get("environment")
            .and_then(Value::as_str)
            .filter(|id| !id.is_empty());
        let target = Node {
            environment: named.unwrap_or(&self.server.environment).to_owned(),
            ..self.server.clone()
        };

        let steps = plan
            .get("steps")
            .and_then(Value::as_array)
            .map_or(&[][..], Vec::as_slice);
        alone::check_may_apply(self.permissions, &target, steps).await
    }
}

/// The parts of the assistant's reply that answer a question.
fn answer_only(reply: &Value) -> Value {
    json!({
        "kind": field(reply, "/kind"),
        "text": field(reply, "/text"),
        "notes": field(reply, "/notes"),
        "audiences": field(reply, "/plan/audiences"),
    })
}

/// A stale-flag report without the flags that are in use.
fn removable_only(mut report: Value) -> Value {
    if let Some(flags) = report.get_mut("flags").and_then(Value::as_array_mut) {
        flags.retain(|flag| {
            matches!(
                flag.get("category").and_then(Value::as_str),
                Some("SAFE_TO_REMOVE" | "REVIEW")
            )
        });
    }
    report
}

pub fn drop_empty(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(drop_empty),
        Value::Object(fields) => {
            fields.values_mut().for_each(drop_empty);
            fields.retain(|_, field_value| {
                ![json!(null), json!(""), json!([]), json!({})].contains(field_value)
            });
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_gets_the_hint_of_its_id() {
        let notes = json!([{"id": "peeking"}, {"id": "from_a_newer_release"}]);
        let hinted = json!([{"id": "peeking", "hint": "Use --method sequential."}, {"id": "from_a_newer_release"}]);

        assert_eq!(
            with_hints(json!({"notes": notes, "result": {"warnings": notes}})),
            json!({"notes": hinted, "result": {"warnings": hinted}})
        );
    }
}
