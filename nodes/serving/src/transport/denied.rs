//! Records a write that its token has no role for, with the resources that its message names.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use featureops_core::access::grant::Grant;
use featureops_proto::internal::names;
use prost_reflect::{DynamicMessage, Value};
use tonic::Status;

use super::scope::{HEAD_BYTES, input_of};
use crate::host::Host;

/// A message that is larger or slower than this is recorded without its names.
const MAX_BYTES: usize = 64 << 10;
const PATIENCE: Duration = Duration::from_secs(1);

/// An extension of the response that turns such a write away.
#[derive(Clone)]
pub(super) struct Denied {
    pub grant: Arc<Grant>,
    pub path: String,
    pub status: Status,
}

fn texts_of_message(value: &Value, texts: &mut Vec<String>) {
    match value {
        Value::String(text) => texts.push(text.clone()),
        Value::List(all) => all
            .iter()
            .for_each(|element| texts_of_message(element, texts)),
        Value::Message(message) => message
            .fields()
            .for_each(|(_, field_value)| texts_of_message(field_value, texts)),
        _ => {}
    }
}

fn texts_of_json(value: &serde_json::Value, texts: &mut Vec<String>) {
    match value {
        serde_json::Value::String(text) => texts.push(text.clone()),
        serde_json::Value::Array(all) => {
            all.iter().for_each(|element| texts_of_json(element, texts))
        }
        serde_json::Value::Object(all) => all
            .values()
            .for_each(|field_value| texts_of_json(field_value, texts)),
        _ => {}
    }
}

impl Denied {
    /// Returns what is left of the body.
    pub async fn record(self, host: &Host, body: Body) -> Body {
        let mut texts = Vec::new();
        let mut rest = Body::empty();
        if body.size_hint().lower() > MAX_BYTES as u64 {
            rest = body;
        } else if let Ok(Ok(bytes)) =
            tokio::time::timeout(PATIENCE, axum::body::to_bytes(body, MAX_BYTES)).await
        {
            let message =
                || DynamicMessage::decode(input_of(&self.path)?, bytes.get(HEAD_BYTES..)?).ok();
            match serde_json::from_slice(&bytes) {
                Ok(json) => texts_of_json(&json, &mut texts),
                Err(_) => message().into_iter().for_each(|decoded_message| {
                    texts_of_message(&Value::Message(decoded_message), &mut texts)
                }),
            }
        }

        texts.retain(|text| text.starts_with(names::ENVIRONMENTS));
        host.note_refusal(&self.grant, &self.path, &texts, &self.status);
        rest
    }
}
