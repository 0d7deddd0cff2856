//! Decodes OTLP traces in one pass, with borrowed strings, and divides them between a follower and the leader.

use std::borrow::Cow;

use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use prost::encoding::{
    DecodeContext, WireType, decode_varint, encode_key, encode_varint, encoded_len_varint,
    skip_field,
};

use crate::attributes::{Attributes, FLAG_PREFIX};
use crate::labels::{id, mix_all};
use crate::session::{Data, Session, bears_on_requests};
use crate::traces::{Joining, is_in_sample, trace_hash};
use crate::wire::{MAX_ELEMENTS, RECORD_ELEMENTS, with_text_repaired};
use crate::{Error, Signal, sampling};

const MAX_FLAG_EVENTS: usize = 1_024;

/// Like [`Error`], but cheap to return from every field.
#[derive(Clone, Copy)]
enum Fault {
    TooLarge,
    Truncated,
    WrongType,
    NotText,
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Self {
        let reason = match fault {
            Fault::TooLarge => return Self::TooLarge,
            Fault::Truncated => "a Protobuf field is cut short",
            Fault::WrongType => "a Protobuf field has the wrong type",
            Fault::NotText => "a string is not UTF-8",
        };
        Self::Malformed(reason.to_owned())
    }
}

enum Field<'a> {
    Varint(u64),
    Fixed64(u64),
    Bytes(&'a [u8]),
    Other,
}

#[inline]
fn varint(bytes: &mut &[u8]) -> Result<u64, Fault> {
    match **bytes {
        [byte @ 0..=0x7f, ref rest @ ..] => {
            *bytes = rest;
            Ok(byte.into())
        }
        _ => decode_varint(bytes).map_err(|_| Fault::Truncated),
    }
}

/// Takes the first field of a message, with its number.
#[inline(always)]
fn take_field<'a>(bytes: &mut &'a [u8]) -> Result<(u32, Field<'a>), Fault> {
    let key = u32::try_from(varint(bytes)?).map_err(|_| Fault::WrongType)?;
    let number = key >> 3;
    let field = match key & 7 {
        _ if number == 0 => return Err(Fault::WrongType),
        0 => Field::Varint(varint(bytes)?),
        1 => {
            let (value, rest) = bytes.split_first_chunk().ok_or(Fault::Truncated)?;
            *bytes = rest;
            Field::Fixed64(u64::from_le_bytes(*value))
        }
        2 => {
            let length = usize::try_from(varint(bytes)?).map_err(|_| Fault::Truncated)?;
            Field::Bytes(bytes.split_off(..length).ok_or(Fault::Truncated)?)
        }
        other => {
            let wire_type = WireType::try_from(u64::from(other)).map_err(|_| Fault::WrongType)?;
            skip_field(wire_type, number, bytes, DecodeContext::default())
                .map_err(|_| Fault::Truncated)?;
            Field::Other
        }
    };
    Ok((number, field))
}

#[inline]
fn text(bytes: &[u8]) -> Result<&str, Fault> {
    str::from_utf8(bytes).map_err(|_| Fault::NotText)
}

/// The text of an `AnyValue`. Lists, maps, bytes and numbers that are not finite have none.
#[inline]
fn any_value(mut bytes: &[u8]) -> Result<Option<Cow<'_, str>>, Fault> {
    let mut value = None;
    while !bytes.is_empty() {
        value = match take_field(&mut bytes)? {
            (1, Field::Bytes(string)) => Some(Cow::Borrowed(text(string)?)),
            (2, Field::Varint(0)) => Some(Cow::Borrowed("false")),
            (2, Field::Varint(_)) => Some(Cow::Borrowed("true")),
            (3, Field::Varint(number)) => Some((number as i64).to_string().into()),
            (4, Field::Fixed64(bits)) => {
                let number = f64::from_bits(bits);
                number.is_finite().then(|| number.to_string().into())
            }
            (5..=7, Field::Bytes(_)) => None,
            (1..=7, _) => return Err(Fault::WrongType),
            _ => value,
        };
    }
    Ok(value)
}

/// Whether an exception only says that a flag evaluation failed.
/// OpenFeature's hooks record one, although the application carried on with its fallback value.
fn is_failed_evaluation(exception: &Attributes<'_>) -> bool {
    const CODES: [&str; 6] = [
        "FLAG_NOT_FOUND",
        "TYPE_MISMATCH",
        "TARGETING_KEY_MISSING",
        "INVALID_CONTEXT",
        "PROVIDER_NOT_READY",
        "PROVIDER_FATAL",
    ];
    exception.get("feature_flag.key").is_some()
        || exception
            .get("exception.type")
            .is_some_and(|name| CODES.contains(&name))
}

#[derive(Default)]
struct Span<'a> {
    encoded: &'a [u8],
    trace: &'a [u8],
    span_id: &'a [u8],
    trace_state: &'a str,
    name: &'a str,
    has_parent: bool,
    kind: u64,
    status: u64,
    start_ns: u64,
    end_ns: u64,
    attributes: Attributes<'a>,
    flag_events: Vec<Attributes<'a>>,
    /// The flag events beyond their limit.
    omitted_flags: usize,
    /// The last one.
    exception: Option<Attributes<'a>>,
}

impl Span<'_> {
    fn is_request(&self) -> bool {
        [SpanKind::Server as u64, SpanKind::Consumer as u64].contains(&self.kind)
    }

    /// `None` if the span has no start, or ends before it.
    fn duration_ns(&self) -> Option<u64> {
        if self.start_ns == 0 {
            return None;
        }
        self.end_ns.checked_sub(self.start_ns)
    }

    /// Whether the span may tell its trace about flags, or count for the flags of its other spans.
    fn is_joined(&self, resource: &Attributes<'_>) -> bool {
        self.is_request()
            || !self.has_parent
            || self.exception.is_some()
            || !self.flag_events.is_empty()
            || self.attributes.names_flags()
            || resource.names_flags()
    }

    /// Identifies the span, also when it is sent again.
    fn id(&self, resource: &Attributes<'_>) -> u64 {
        let identity = if self.trace.is_empty() || self.span_id.is_empty() {
            [id(self.encoded), 0]
        } else {
            [id(self.trace), id(self.span_id)]
        };
        let rest = [id(self.name), self.end_ns, resource.id];
        mix_all(identity.into_iter().chain(rest))
    }
}

/// The spans of one process.
#[derive(Default)]
struct Group<'a> {
    /// Protobuf merges a message that is given more than once.
    encoded_resource: Vec<&'a [u8]>,
    resource: Attributes<'a>,
    spans: Vec<Span<'a>>,
}

type Pairs<'a> = Vec<(&'a str, Cow<'a, str>)>;

/// Counts elements on the way, which bounds the memory of the result.
#[derive(Default)]
struct Decoder<'a> {
    elements: usize,
    span_pairs: Pairs<'a>,
    event_pairs: Pairs<'a>,
}

#[inline]
fn add_pair<'a>(mut bytes: &'a [u8], pairs: &mut Pairs<'a>) -> Result<(), Fault> {
    let mut name = "";
    let mut value = None;
    while !bytes.is_empty() {
        match take_field(&mut bytes)? {
            (1, Field::Bytes(key)) => name = text(key)?,
            (2, Field::Bytes(any)) => value = any_value(any)?,
            (1 | 2, _) => return Err(Fault::WrongType),
            _ => {}
        }
    }
    if let Some(value) = value {
        pairs.push((name, value));
    }
    Ok(())
}

fn status_code(mut bytes: &[u8]) -> Result<u64, Fault> {
    let mut code = 0;
    while !bytes.is_empty() {
        if let (3, Field::Varint(value)) = take_field(&mut bytes)? {
            code = value;
        }
    }
    Ok(code)
}

impl<'a> Decoder<'a> {
    #[inline]
    const fn count(&mut self, elements: usize) -> Result<(), Fault> {
        self.elements += elements;
        if self.elements > MAX_ELEMENTS {
            Err(Fault::TooLarge)
        } else {
            Ok(())
        }
    }

    fn add_event(&mut self, mut bytes: &'a [u8], span: &mut Span<'a>) -> Result<(), Fault> {
        self.count(1)?;
        self.event_pairs.clear();
        let mut name = "";
        while !bytes.is_empty() {
            match take_field(&mut bytes)? {
                (2, Field::Bytes(value)) => name = text(value)?,
                (3, Field::Bytes(pair)) => {
                    self.count(1)?;
                    add_pair(pair, &mut self.event_pairs)?;
                }
                (2 | 3, _) => return Err(Fault::WrongType),
                _ => {}
            }
        }

        if name == "exception" {
            let exception = Attributes::take(&mut self.event_pairs);
            if !is_failed_evaluation(&exception) {
                span.exception = Some(exception);
            }
        } else if name.starts_with(FLAG_PREFIX) {
            if span.flag_events.len() < MAX_FLAG_EVENTS {
                span.flag_events
                    .push(Attributes::take(&mut self.event_pairs));
            } else {
                span.omitted_flags += 1;
            }
        }
        Ok(())
    }

    fn span(&mut self, mut bytes: &'a [u8]) -> Result<Span<'a>, Fault> {
        self.count(RECORD_ELEMENTS)?;
        let mut span = Span {
            encoded: bytes,
            ..Span::default()
        };
        while !bytes.is_empty() {
            match take_field(&mut bytes)? {
                (1, Field::Bytes(trace)) => span.trace = trace,
                (2, Field::Bytes(span_id)) => span.span_id = span_id,
                (3, Field::Bytes(state)) => span.trace_state = text(state)?,
                (4, Field::Bytes(parent)) => span.has_parent = !parent.is_empty(),
                (5, Field::Bytes(name)) => span.name = text(name)?,
                (6, Field::Varint(kind)) => span.kind = kind,
                (7, Field::Fixed64(time)) => span.start_ns = time,
                (8, Field::Fixed64(time)) => span.end_ns = time,
                (9, Field::Bytes(pair)) => {
                    self.count(1)?;
                    add_pair(pair, &mut self.span_pairs)?;
                }
                (11, Field::Bytes(event)) => self.add_event(event, &mut span)?,
                (15, Field::Bytes(status)) => span.status = status_code(status)?,
                (1..=9 | 11 | 15, _) => return Err(Fault::WrongType),
                _ => {}
            }
        }
        span.attributes = Attributes::take(&mut self.span_pairs);
        Ok(span)
    }

    fn group(&mut self, mut bytes: &'a [u8]) -> Result<Group<'a>, Fault> {
        self.count(RECORD_ELEMENTS)?;
        let mut group = Group::default();
        let mut pairs = Vec::new();
        while !bytes.is_empty() {
            match take_field(&mut bytes)? {
                (1, Field::Bytes(resource)) => {
                    self.count(RECORD_ELEMENTS)?;
                    group.encoded_resource.push(resource);
                    for_each(resource, 1, |pair| {
                        self.count(1)?;
                        add_pair(pair, &mut pairs)
                    })?;
                }
                (2, Field::Bytes(scope)) => for_each(scope, 2, |span| {
                    group.spans.push(self.span(span)?);
                    Ok(())
                })?,
                (1 | 2, _) => return Err(Fault::WrongType),
                _ => {}
            }
        }
        group.resource = Attributes::new(pairs.into_iter(), None);
        Ok(group)
    }
}

/// Visits the messages in one repeated field.
fn for_each<'a>(
    mut bytes: &'a [u8],
    wanted: u32,
    mut visit: impl FnMut(&'a [u8]) -> Result<(), Fault>,
) -> Result<(), Fault> {
    while !bytes.is_empty() {
        match take_field(&mut bytes)? {
            (number, _) if number != wanted => {}
            (_, Field::Bytes(message)) => visit(message)?,
            _ => return Err(Fault::WrongType),
        }
    }
    Ok(())
}

fn put_head(number: u32, length: usize, out: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(length as u64, out);
}

fn field_length(length: usize) -> usize {
    1 + encoded_len_varint(length as u64) + length
}

/// Appends a `ResourceSpans` to an encoded request.
fn put_group(resource: &[&[u8]], spans: &[&Span<'_>], out: &mut Vec<u8>) {
    if spans.is_empty() {
        return;
    }
    let resource = resource.concat();
    let lengths = spans.iter().map(|span| field_length(span.encoded.len()));
    let scope_length = lengths.sum();
    let length = field_length(resource.len()) + field_length(scope_length);
    out.reserve(field_length(length));
    put_head(1, length, out);
    put_head(1, resource.len(), out);
    out.extend_from_slice(&resource);
    put_head(2, scope_length, out);
    for span in spans {
        put_head(2, span.encoded.len(), out);
        out.extend_from_slice(span.encoded);
    }
}

/// A decoded `ExportTraceServiceRequest`.
pub struct Batch<'a>(Vec<Group<'a>>);

impl<'a> Batch<'a> {
    /// If the request has broken text, the batch borrows from a repaired copy, which is put into `repaired`.
    pub fn decode(bytes: &'a [u8], repaired: &'a mut Vec<u8>) -> Result<Self, Error> {
        match Self::decode_strictly(bytes) {
            Err(Fault::NotText) => {
                *repaired = with_text_repaired(Signal::Traces, bytes, Fault::NotText.into())?;
                Ok(Self::decode_strictly(repaired)?)
            }
            decoded => Ok(decoded?),
        }
    }

    fn decode_strictly(bytes: &'a [u8]) -> Result<Self, Fault> {
        let mut decoder = Decoder::default();
        let mut groups = Vec::new();
        for_each(bytes, 1, |group| {
            groups.push(decoder.group(group)?);
            Ok(())
        })?;
        Ok(Self(groups))
    }

    /// Encodes two requests: the spans that the leader must join, if it keeps one trace in `one_in`, and all others.
    pub fn divide(&self, one_in: u32) -> [Vec<u8>; 2] {
        let mut for_leader = Vec::new();
        let mut rest = Vec::new();
        for group in &self.0 {
            let (joined, others): (Vec<_>, Vec<_>) = group.spans.iter().partition(|span| {
                span.is_joined(&group.resource)
                    && trace_hash(span.trace).is_none_or(|trace| is_in_sample(trace, one_in))
            });
            put_group(&group.encoded_resource, &joined, &mut for_leader);
            put_group(&group.encoded_resource, &others, &mut rest);
        }
        [for_leader, rest]
    }

    pub fn record(self, session: &mut Session<'_>) {
        for Group {
            resource, spans, ..
        } in self.0
        {
            for mut span in spans {
                let joining = span.is_joined(&resource).then_some(Joining {
                    trace: span.trace,
                    start_ns: span.start_ns,
                });
                let attributes = std::mem::take(&mut span.attributes).within(&resource);
                let Some(duration_ns) = span.duration_ns() else {
                    let is_relevant =
                        bears_on_requests(span.is_request(), &span.flag_events, &attributes);
                    session.reject_span(span.name, &attributes, is_relevant);
                    continue;
                };

                let data = Data::Span {
                    id: span.id(&resource),
                    trace: span.trace,
                    joining,
                    is_request: span.is_request(),
                    is_server: span.kind == SpanKind::Server as u64,
                    weight: sampling::weight(span.trace_state, &attributes),
                    is_root: !span.has_parent,
                    duration_ms: duration_ns as f64 / 1e6,
                    failed: span.status == StatusCode::Error as u64,
                    events: &span.flag_events,
                    omitted_flags: span.omitted_flags + attributes.omitted_flags,
                    exception: span.exception.as_ref(),
                };

                session.point(span.name, &attributes, span.end_ns, data);
            }
        }
    }
}
