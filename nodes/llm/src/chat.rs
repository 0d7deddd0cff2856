//! A chat's request and reply, in the protocols of OpenAI and Anthropic.

use serde_json::{Map, Value, json};

use crate::Error;

const MAX_CHAT_BYTES: usize = 64 << 10;

/// A request and its right reply.
pub(crate) type Example = (&'static str, &'static str);

pub(crate) struct Request<'a> {
    pub model: &'a str,
    pub system: &'a str,
    pub examples: &'a [Example],
    pub user: &'a str,
    /// The schema that the provider must enforce.
    pub schema: Option<&'a Value>,
    pub effort: Option<&'a str>,
    pub max_tokens: u32,
}

fn message(role: &str, content: &str) -> Value {
    json!({"role": role, "content": content})
}

impl Request<'_> {
    fn turns(&self) -> Vec<Value> {
        let mut turns = Vec::new();
        for (request, reply) in self.examples {
            turns.push(message("user", request));
            turns.push(message("assistant", reply));
        }
        turns.push(message("user", self.user));
        turns
    }

    /// Servers differ in the name of the field that limits the reply's tokens.
    pub fn for_openai(&self, limit_field: &str) -> Value {
        let mut messages = self.turns();
        messages.insert(0, message("system", self.system));

        let mut body = Map::new();
        body.insert("model".into(), self.model.into());
        body.insert("messages".into(), messages.into());
        body.insert("stream".into(), false.into());
        body.insert(limit_field.into(), self.max_tokens.into());
        if let Some(schema) = self.schema {
            let named = json!({"name": "reply", "strict": true, "schema": schema});
            let format = json!({"type": "json_schema", "json_schema": named});
            body.insert("response_format".into(), format);
        }
        if let Some(effort) = self.effort {
            body.insert("reasoning_effort".into(), effort.into());
        }
        body.into()
    }

    pub fn for_anthropic(&self) -> Value {
        let mut output = Map::new();
        if let Some(schema) = self.schema {
            let format = json!({"type": "json_schema", "schema": schema});
            output.insert("format".into(), format);
        }
        if let Some(effort) = self.effort {
            output.insert("effort".into(), effort.into());
        }

        let mut body = Map::new();
        body.insert("model".into(), self.model.into());
        body.insert("system".into(), self.system.into());
        body.insert("messages".into(), self.turns().into());
        body.insert("max_tokens".into(), self.max_tokens.into());
        if !output.is_empty() {
            body.insert("output_config".into(), output.into());
        }
        body.into()
    }
}

/// A chat model's reply.
pub(crate) struct Completion {
    text: String,
    is_refused: bool,
    ran_out_of_tokens: bool,
}

/// Empty if there is none.
fn text_at<'a>(value: &'a Value, path: &str) -> &'a str {
    value.pointer(path).and_then(Value::as_str).unwrap_or("")
}

impl Completion {
    /// `None` if the response does not follow the protocol.
    pub fn of_openai(response: &[u8]) -> Option<Self> {
        let body: Value = serde_json::from_slice(response).ok()?;
        let finish_reason = text_at(&body, "/choices/0/finish_reason");
        let refusal = text_at(&body, "/choices/0/message/refusal");

        Some(Self {
            text: text_at(&body, "/choices/0/message/content").to_owned(),
            is_refused: !refusal.is_empty() || finish_reason == "content_filter",
            ran_out_of_tokens: matches!(finish_reason, "length" | "max_tokens" | "MAX_TOKENS"),
        })
    }

    /// `None` if the response does not follow the protocol.
    pub fn of_anthropic(response: &[u8]) -> Option<Self> {
        let body: Value = serde_json::from_slice(response).ok()?;
        let blocks = body.get("content")?.as_array()?;
        let stop_reason = text_at(&body, "/stop_reason");

        Some(Self {
            text: blocks.iter().map(|block| text_at(block, "/text")).collect(),
            is_refused: stop_reason == "refusal",
            ran_out_of_tokens: stop_reason == "max_tokens",
        })
    }

    pub fn into_object(self) -> Result<Value, Error> {
        if self.is_refused {
            return Err(Error::Malformed("the model refused the request"));
        }
        match json_object(&self.text) {
            Err(_) if self.ran_out_of_tokens => Err(Error::Malformed(
                "it ran out of tokens; an operator can allow more with `llm.model = \"NAME?max_tokens=32000\"`",
            )),
            object => object,
        }
    }
}

/// Servers that ignore the schema tend to wrap the object in a code fence, and some put the model's reasoning before it.
pub(crate) fn json_object(text: &str) -> Result<Value, Error> {
    if text.len() > MAX_CHAT_BYTES {
        return Err(Error::Malformed("it is larger than 64 KiB"));
    }
    let is_reasoned = !text.trim_start().starts_with(['{', '`']);
    let text = match text.split_once("</think>") {
        Some((_, reply)) if is_reasoned => reply,
        _ => text,
    };
    let text = text.trim().trim_start_matches("```json").trim_matches('`');
    serde_json::from_str(text)
        .ok()
        .filter(Value::is_object)
        .ok_or(Error::Malformed("it is not a JSON object"))
}
