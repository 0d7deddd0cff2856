//! Reads a JSON request body and encodes it as a gRPC message.

use axum::body::Body;
use axum::http::{Request, header};
use featureops_api::wire;
use featureops_core::ingest::unreadable::shortened;
use featureops_core::limits::{CONTEXT_OBJECTS_MAX, EVALUATION_BYTES_MAX, SYNC_BYTES_MAX};
use featureops_core::paths::evaluates;
use featureops_core::refusal;
use featureops_proto::internal::byte_order_mark;
use featureops_values::json::{has_more_objects_than, quote_long_ids, repaired};
use prost::Message as _;
use prost_reflect::{DeserializeOptions, DynamicMessage, MessageDescriptor};
use tokio_stream::StreamExt as _;
use tonic::Status;

use super::{Call, Framing, batch, envelope};
use crate::host::Host;

/// Larger bodies are parsed off the event loop, one at a time.
const INLINE_BYTES_MAX: usize = 64 << 10;
/// A parsed value takes hundreds of bytes however short its text is, so a byte limit alone does not bound memory.
const VALUES_MAX: usize = 100_000;

/// Protobuf decodes 100 levels, and a JSON object in a value takes three of them.
const SURELY_SHALLOW_VALUES: usize = 30;

impl Call {
    /// Replaces the JSON body with its gRPC encoding.
    ///
    /// # Errors
    /// The body is compressed, too large, incomplete, or not the method's request message.
    pub async fn grpc_request(
        &self,
        host: &Host,
        request: Request<Body>,
    ) -> Result<Request<Body>, Status> {
        let (parts, body) = request.into_parts();
        let limit = match (self.is_native(), evaluates(parts.uri.path())) {
            (true, false) => host.limits.request_bytes,
            (true, true) => EVALUATION_BYTES_MAX,
            (false, _) => SYNC_BYTES_MAX,
        };

        let bytes = read(body, limit.min(host.limits.request_bytes)).await?;
        if parts
            .headers
            .get(header::CONTENT_ENCODING)
            .is_some_and(|encoding| encoding != "identity")
        {
            return Err(Status::unimplemented(
                "content-encoding is not supported; send the body uncompressed",
            ));
        }

        let message = if bytes.len() <= INLINE_BYTES_MAX {
            self.encode(&bytes)?
        } else {
            let call = self.clone();
            host.beside(move || call.encode(&bytes)).await??
        };

        Ok(Request::from_parts(parts, Body::from(message)))
    }

    fn encode(&self, body: &[u8]) -> Result<Vec<u8>, Status> {
        let json = if self.framing == Framing::Envelopes {
            open_envelope(body)?
        } else {
            body
        };

        let json = if json.is_empty() {
            b"{}"
        } else {
            byte_order_mark::strip_bytes(json)
        };

        let value_count = count_values(json);
        if value_count > VALUES_MAX {
            return Err(too_large(VALUES_MAX, "JSON values"));
        }

        // The codec checks the decoded size only after this parse, in which one object takes kilobytes.
        if has_more_objects_than(json, CONTEXT_OBJECTS_MAX) {
            return Err(too_large(CONTEXT_OBJECTS_MAX, "JSON objects"));
        }

        let input = self.method.input();
        let encoded = match self.encode_whole(json, value_count) {
            Err(_) if wire::is_from_application(input.full_name()) && batch::is_batch(&input) => {
                batch::encode(&input, &quote_long_ids(&repaired(json)))
                    .map_err(|error| self.not_valid(&error))?
            }
            whole => whole?,
        };

        Ok(envelope(0, &encoded))
    }

    fn encode_whole(&self, json: &[u8], value_count: usize) -> Result<Vec<u8>, Status> {
        // Ignoring a misspelled `validateOnly` or `etag` would be dangerous. flagd's clients may be newer than this server.
        let options = DeserializeOptions::new().deny_unknown_fields(self.is_native());
        let input = self.method.input();
        let parse = |text: &[u8]| -> serde_json::Result<DynamicMessage> {
            let mut parser = serde_json::Deserializer::from_slice(text);
            let message =
                DynamicMessage::deserialize_with_options(input.clone(), &mut parser, &options)?;
            parser.end().map(|()| message)
        };

        let parsed = if wire::is_from_application(input.full_name()) {
            featureops_values::json::read(json, parse)
        } else {
            parse(json)
        };

        let encoded = parsed
            .map_err(|error| self.not_valid(&error))?
            .encode_to_vec();
        if value_count > SURELY_SHALLOW_VALUES && is_too_deep(&input, &encoded) {
            return Err(refusal::invalid(
                "body",
                "",
                "is nested too deeply; flatten its values",
            ));
        }
        Ok(encoded)
    }

    fn not_valid(&self, error: &serde_json::Error) -> Status {
        let cause = shortened(&error.to_string());
        let problem = format!("is not a valid {}: {cause}", self.method.input().name());
        refusal::invalid("body", "", problem)
    }
}

/// What was just encoded is malformed only if it is too deep, which the codec would report as the node's own fault.
pub(super) fn is_too_deep(request: &MessageDescriptor, encoded: &[u8]) -> bool {
    wire::check_size(request.full_name(), encoded)
        .is_err_and(|status| status.code() == tonic::Code::Internal)
}

async fn read(body: Body, limit: usize) -> Result<Vec<u8>, Status> {
    let mut chunks = body.into_data_stream();
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|error| Status::from_error(error.into_inner()))?;
        if bytes.len() + chunk.len() > limit {
            return Err(too_large(limit, "bytes"));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

fn too_large(limit: usize, unit: &str) -> Status {
    Status::out_of_range(format!(
        "the request has more than {limit} {unit}; split it into smaller ones"
    ))
}

fn open_envelope(body: &[u8]) -> Result<&[u8], Status> {
    match body.split_first_chunk::<5>() {
        Some(([0, length @ ..], json)) if u32::from_be_bytes(*length) as usize == json.len() => {
            Ok(json)
        }
        _ => Err(refusal::invalid(
            "body",
            "",
            "must be one envelope: a zero byte, a 4-byte big-endian length, then JSON",
        )),
    }
}

/// An upper bound on the number of array elements and object members, found without allocating.
fn count_values(json: &[u8]) -> usize {
    let mut count = 0;
    let mut in_string = false;
    let mut escaped = false;
    for byte in json {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => in_string = !in_string,
            b',' | b'[' | b'{' if !in_string => count += 1,
            _ => {}
        }
    }
    count
}

#[cfg(test)]
mod tests {
    #[test]
    fn punctuation_in_strings_is_not_counted() {
        assert_eq!(
            super::count_values(br#"{"document": "{\"a\": [1,2]}\\", "b": [1, 2]}"#),
            4
        );
    }
}
