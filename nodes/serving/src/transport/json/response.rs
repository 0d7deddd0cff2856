//! Rewrites a gRPC response as one JSON message or a stream of them.

use std::convert::Infallible;

use axum::http::{HeaderMap, HeaderName, HeaderValue, Response, header};
use featureops_core::replication::freshness::STALE;
use featureops_text::internal::consequences::{JSON_HEADER, METADATA};
use parking_lot::Mutex;
use prost::bytes::{Buf as _, Bytes};
use prost_reflect::{DynamicMessage, MessageDescriptor, SerializeOptions};
use serde_json::json;
use tokio_stream::StreamExt as _;
use tonic::body::Body;
use tonic::codec::{DecodeBuf, Decoder};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status, Streaming};

use super::{CONNECT_JSON, Call, Framing, JSON_LINES, envelope, error};

/// The flag of a Connect stream's last envelope.
const END_OF_STREAM: u8 = 2;
/// Every sync stream gets the same rules after a change, so the last ones of these sizes are kept with their JSON.
const SHARED_BYTES: std::ops::Range<usize> = 4 << 10..4 << 20;
static LAST_RULES: Mutex<(Bytes, Vec<u8>)> = Mutex::new((Bytes::new(), Vec::new()));

impl Call {
    /// Converts the response. A stream is converted as the client reads it.
    pub async fn json_response(self, grpc: Response<Body>) -> Response<Body> {
        let (parts, body) = grpc.into_parts();
        let failure =
            Status::from_header_map(&parts.headers).filter(|status| status.code() != Code::Ok);
        let decoder = JsonDecoder(self.method.output());
        let mut messages =
            Streaming::new_response(decoder, body, parts.status, None, Some(usize::MAX));
        let mut response = match (self.framing, failure) {
            // Connect reports every error of a stream in the body, with status 200.
            (Framing::Envelopes, Some(status)) => self
                .framing
                .response(self.framing.end(Some(&status)).into()),
            (_, Some(status)) => error::response(&status),
            (Framing::Unary, None) => match messages.message().await {
                Ok(Some(json)) => self.framing.response(self.framing.frame(json).into()),
                Ok(None) => error::response(&Status::internal("the method returned no message")),
                Err(status) => error::response(&status),
            },
            (framing, None) => framing.stream(messages),
        };

        let (stale, _) = STALE;
        if let Some(value) = parts.headers.get(&stale) {
            response.headers_mut().insert(stale, value.clone());
        }
        if let Some(value) = consequences_as_json(&parts.headers) {
            response.headers_mut().insert(JSON_HEADER, value);
        }
        response
    }
}

/// A header holds only ASCII, so other characters are escaped.
fn consequences_as_json(headers: &HeaderMap) -> Option<HeaderValue> {
    let encoded = headers.get(METADATA)?.clone();
    let headers = HeaderMap::from_iter([(HeaderName::from_static(METADATA), encoded)]);
    let bytes = MetadataMap::from_headers(headers)
        .get_bin(METADATA)?
        .to_bytes()
        .ok()?;
    let json = super::stored_json("Consequences", &bytes).ok()?.to_string();

    let mut ascii = String::new();
    for unit in json.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ b' '..=b'~') => ascii.push(char::from(byte)),
            _ => ascii.push_str(&format!("\\u{unit:04x}")),
        }
    }
    HeaderValue::from_str(&ascii).ok()
}

impl Framing {
    /// The last bytes of a stream.
    pub fn end(self, failure: Option<&Status>) -> Vec<u8> {
        let end = failure.map(|status| json!({ "error": error::to_json(status) }).to_string());
        match self {
            Self::Envelopes => envelope(END_OF_STREAM, end.as_deref().unwrap_or("{}").as_bytes()),
            Self::Unary | Self::Lines => end
                .map(|end| self.frame(end.into_bytes()))
                .unwrap_or_default(),
        }
    }

    fn frame(self, mut json: Vec<u8>) -> Vec<u8> {
        if self == Self::Envelopes {
            return envelope(0, &json);
        }
        json.push(b'\n');
        json
    }

    fn stream(self, messages: Streaming<Vec<u8>>) -> Response<Body> {
        let mut failed = false;
        let frames = messages
            .map(Some)
            .chain(tokio_stream::once(None))
            .map_while(move |message| match message {
                _ if failed => None,
                Some(Ok(json)) => Some(self.frame(json)),
                Some(Err(status)) => {
                    failed = true;
                    Some(self.end(Some(&status)))
                }
                None => Some(self.end(None)),
            });

        let mut response = self.response(axum::body::Body::from_stream(
            frames.map(Ok::<_, Infallible>),
        ));

        // Lets `Outgoing` end the stream properly at a deadline or when its token is revoked.
        response.extensions_mut().insert(self);
        response
    }

    fn response(self, body: axum::body::Body) -> Response<Body> {
        let media_type = match self {
            Self::Unary => "application/json",
            Self::Envelopes => CONNECT_JSON,
            Self::Lines => JSON_LINES,
        };
        let mut response = Response::new(Body::new(body));
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
        response
    }
}

/// Decodes protobuf messages of one type to JSON text.
struct JsonDecoder(MessageDescriptor);

impl Decoder for JsonDecoder {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        let bytes = bytes.copy_to_bytes(bytes.remaining());
        if self.0.name() != "SyncFlagsResponse" || !SHARED_BYTES.contains(&bytes.len()) {
            return self.json(&bytes).map(Some);
        }
        let mut last = LAST_RULES.lock();
        if last.0 != bytes {
            *last = (bytes.clone(), self.json(&bytes)?);
        }
        Ok(Some(last.1.clone()))
    }
}

impl JsonDecoder {
    fn json(&self, bytes: &[u8]) -> Result<Vec<u8>, Status> {
        let failed = |cause: String| {
            Status::internal(format!("the response has no JSON form ({cause}); use gRPC"))
        };
        let message = DynamicMessage::decode(self.0.clone(), bytes)
            .map_err(|error| failed(error.to_string()))?;
        let mut json = serde_json::Serializer::new(Vec::new());
        let options = SerializeOptions::new().skip_default_fields(false);
        message
            .serialize_with_options(&mut json, &options)
            .map_err(|error| failed(error.to_string()))?;
        Ok(json.into_inner())
    }
}
