//! Decompresses and decodes request bodies within limits, and encodes responses.

use std::borrow::Cow;
use std::io::Read as _;

use opentelemetry_proto::tonic::collector::metrics::v1::{
    ExportMetricsPartialSuccess, ExportMetricsServiceResponse,
};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use serde_json::json;

use crate::json::{Request, Unreadable};
use crate::{Receipt, layouts};

/// Maximum size of a request after decompression.
pub const MAX_REQUEST_BYTES: usize = 16 << 20;
/// An empty element is two bytes on the wire and far more in memory, so size alone does not bound memory.
pub const MAX_ELEMENTS: usize = 1_000_000;
/// A span, log record or data point counts as this many elements.
pub const RECORD_ELEMENTS: usize = 4;
/// prost rejects deeper messages.
const MAX_DEPTH: usize = 100;
/// A decoder's message may quote the request.
pub const MAX_CAUSE_BYTES: usize = 300;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(
        "the request exceeds 16 MiB or a million elements once decompressed; send smaller batches"
    )]
    TooLarge,
    #[error("the body cannot be decoded ({0}); check the path, Content-Type and Content-Encoding")]
    Malformed(String),
}

pub fn malformed(error: impl ToString) -> Error {
    Error::Malformed(crate::clip(&error.to_string(), MAX_CAUSE_BYTES).to_owned())
}

/// The limit applies after decompression, and again after a repair.
pub fn within_limit<B: AsRef<[u8]>>(body: B) -> Result<B, Error> {
    if body.as_ref().len() > MAX_REQUEST_BYTES {
        Err(Error::TooLarge)
    } else {
        Ok(body)
    }
}

/// A Protobuf request that its decoder has refused, with its broken text replaced. It returns the refusal if the text was not the flaw.
pub fn with_text_repaired(signal: Signal, body: &[u8], refusal: Error) -> Result<Vec<u8>, Error> {
    let repaired = featureops_values::protobuf::repaired(body, layouts::Message::request(signal));
    within_limit(repaired.ok_or(refusal)?)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    Metrics,
    Logs,
    Traces,
    /// Prometheus remote write 1.0.
    RemoteWrite,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    None,
    Gzip,
    Snappy,
}

/// What a request's body holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Format {
    pub signal: Signal,
    /// JSON rather than protobuf.
    pub json: bool,
    pub compression: Compression,
}

/// Counts nested fields without a schema. Text that happens to parse only raises the count.
fn elements(mut bytes: &[u8], depth: usize, record_depth: usize) -> usize {
    let mut count = 0;
    while depth <= MAX_DEPTH
        && !bytes.is_empty()
        && let Ok((number, wire_type)) = decode_key(&mut bytes)
    {
        let start = bytes;
        if skip_field(wire_type, number, &mut bytes, DecodeContext::default()).is_err() {
            break;
        }
        let mut value = start.get(..start.len() - bytes.len()).unwrap_or_default();
        if wire_type == WireType::LengthDelimited && decode_varint(&mut value).is_ok() {
            count += if depth <= record_depth {
                RECORD_ELEMENTS
            } else {
                1
            };

            count += elements(value, depth + 1, record_depth);
        }
    }

    count
}

impl Format {
    pub(crate) fn decompress(self, body: &[u8]) -> Result<Cow<'_, [u8]>, Error> {
        let plain = match self.compression {
            Compression::None => Cow::Borrowed(body),
            Compression::Gzip => {
                let mut plain = Vec::new();
                let mut reader =
                    flate2::read::MultiGzDecoder::new(body).take(MAX_REQUEST_BYTES as u64 + 1);
                reader.read_to_end(&mut plain).map_err(malformed)?;
                Cow::Owned(plain)
            }
            Compression::Snappy => {
                if snap::raw::decompress_len(body).map_err(malformed)? > MAX_REQUEST_BYTES {
                    return Err(Error::TooLarge);
                }
                Cow::Owned(
                    snap::raw::Decoder::new()
                        .decompress_vec(body)
                        .map_err(malformed)?,
                )
            }
        };

        within_limit(plain)
    }

    /// Traces as plain protobuf, which is the one form that their decoder reads.
    pub(crate) fn traces(self, body: &[u8]) -> Result<(Cow<'_, [u8]>, Unreadable), Error> {
        let plain = self.decompress(body)?;
        if !self.json {
            return Ok((plain, Unreadable::default()));
        }
        let (request, unreadable) = crate::json::decode::<ExportTraceServiceRequest>(&plain)?;
        Ok((request.encode_to_vec().into(), unreadable))
    }

    pub(crate) fn decode_protobuf<T: Message + Default>(self, body: &[u8]) -> Result<T, Error> {
        match self.decode_strictly(body) {
            Err(refusal @ Error::Malformed(_)) => {
                self.decode_strictly(&with_text_repaired(self.signal, body, refusal)?)
            }
            decoded => decoded,
        }
    }

    fn decode_strictly<T: Message + Default>(self, body: &[u8]) -> Result<T, Error> {
        let record_depth = match self.signal {
            Signal::Metrics => 4,
            Signal::Logs | Signal::Traces => 2,
            Signal::RemoteWrite => 0,
        };
        if elements(body, 0, record_depth) > MAX_ELEMENTS {
            return Err(Error::TooLarge);
        }
        T::decode(body).map_err(malformed)
    }

    pub(crate) fn decode_otlp<T: Request>(self, body: &[u8]) -> Result<(T, Unreadable), Error> {
        if self.json {
            crate::json::decode(body)
        } else {
            Ok((self.decode_protobuf(body)?, Unreadable::default()))
        }
    }

    /// The body of an OTLP response, with a partial success if points were rejected.
    #[must_use]
    pub fn response(self, receipt: &Receipt) -> Vec<u8> {
        if !self.json {
            // The three signals' responses have the same protobuf encoding.
            let partial_success =
                (!receipt.warning.is_empty()).then(|| ExportMetricsPartialSuccess {
                    rejected_data_points: receipt.rejected as i64,
                    error_message: receipt.warning.clone(),
                });

            return ExportMetricsServiceResponse { partial_success }.encode_to_vec();
        }

        if receipt.warning.is_empty() {
            return b"{}".to_vec();
        }
        let field = match self.signal {
            Signal::Logs => "rejectedLogRecords",
            Signal::Traces => "rejectedSpans",
            Signal::Metrics | Signal::RemoteWrite => "rejectedDataPoints",
        };

        json!({"partialSuccess": {field: receipt.rejected.to_string(), "errorMessage": receipt.warning}})
            .to_string()
            .into_bytes()
    }
}
