//! A coding agent's call of the tool `apply_change`, through `featureops mcp --http`.

use featureops_simulation::story::{Person, SECOND, Story};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::Answer;
use crate::stories::matrix::operations::REASON;
use crate::stories::matrix::world::World;

/// Returns the server's address.
pub fn start_server(story: &Story, person: &Person<'_>) -> String {
    let stderr = person.start("mcp --http 127.0.0.1:0 --allow-writes --apply-in production");
    story.jump(SECOND / 10);
    story.wait_until(10 * SECOND, || stderr.text().contains("/mcp"));
    let text = stderr.text();
    let (_, url) = text.split_once("http://").unwrap();
    url.split_once("/mcp").unwrap().0.to_owned()
}

pub async fn post(address: &str, secret: &str, body: &str) -> String {
    let request = format!(
        "POST /mcp HTTP/1.0\r\nHost: {address}\r\nAuthorization: Bearer {secret}\r\nContent-Type: application/json\r\n\
         Accept: application/json, text/event-stream\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

/// Returns the call's result.
pub fn call_tool(
    story: &Story,
    person: &Person<'_>,
    address: &str,
    tool: &str,
    arguments: &Value,
) -> Value {
    let call = json!({
        "jsonrpc": "2.0",
        "id": 1,
        "method": "tools/call",
        "params": {"name": tool, "arguments": arguments},
    });

    let response = story.block_on(post(address, person.secret().unwrap(), &call.to_string()));
    let (_, body) = response.split_once("\r\n\r\n").unwrap();
    let reply: Value = serde_json::from_str(body).unwrap_or_else(|_| panic!("{response}"));
    assert!(reply["result"].is_object(), "{reply}");
    reply["result"].clone()
}

pub fn apply_change(world: &World<'_>, sentence: &str) -> Answer {
    let (agent, address) = world.mcp.get_or_init(|| {
        let name = format!("{}-coder", world.actor.name());
        let agent = world.colleague.invite(&name, world.actor.agents_roles());
        let address = start_server(world.story, &agent);
        (agent, address)
    });
    let call = |arguments: Value| {
        let actor = world.actor.name();
        world.note(&format!("{actor}: MCP apply_change {arguments}"));
        call_tool(world.story, agent, address, "apply_change", &arguments)
    };

    let mut result = call(json!({"text": sentence, "reason": REASON}));
    if result.to_string().contains("repeat the call with confirm") {
        result = call(json!({"text": sentence, "reason": REASON, "confirm": true}));
    }
    let content = &result["structuredContent"];
    let is_waiting = content["pendingChange"]
        .as_str()
        .is_some_and(|name| !name.is_empty());
    Answer {
        is_done: result["isError"] != true && !is_waiting,
        text: result["content"][0]["text"]
            .as_str()
            .unwrap_or_default()
            .to_owned(),
        has_reason: true,
        ..Answer::default()
    }
}
