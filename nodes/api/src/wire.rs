//! Inspects an encoded request without decoding it.
//!
//! An empty list element is two bytes on the wire and over a hundred in memory, so a limit on message size does not bound memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use featureops_values::protobuf;
use prost::Message as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FileDescriptorSet};
use tonic::Status;

/// The estimated memory that a request's lists and maps may take. Requests over 4 MiB, where allowed, get 8 times their size.
pub const DECODED_BYTES_MAX: usize = 32 << 20;
/// Approximate sizes in memory: a struct field, a map entry, and the node that a map's first entry allocates.
const FIELD_BYTES: usize = 32;
const ENTRY_BYTES: usize = 96;
const MAP_BYTES: usize = 640;
/// A map entry's size includes a JSON value, which has this many fields.
const ENTRY_FIELDS: usize = 6;
/// prost rejects deeper messages.
const DEPTH_MAX: usize = 100;
/// The native services that take contexts and events. All of flagd's do.
const APPLICATION_SERVICES: [&str; 3] = ["EvaluationService", "FactService", "TrackingService"];

struct Field {
    name: String,
    repeated: bool,
    numeric: bool,
    is_text: bool,
    /// An index into [`Schema::messages`].
    message: Option<usize>,
}

struct Layout {
    is_map_entry: bool,
    fields: BTreeMap<u32, Field>,
}

struct Schema {
    messages: Vec<Layout>,
    requests: BTreeMap<String, usize>,
    application_requests: BTreeSet<String>,
}

static SCHEMA: LazyLock<Schema> = LazyLock::new(Schema::new);

impl Schema {
    fn new() -> Self {
        let sets = [
            featureops_proto::COMPACT_DESCRIPTORS,
            crate::flagd::DESCRIPTORS,
        ];

        let files: Vec<_> = sets
            .into_iter()
            .flat_map(FileDescriptorSet::decode)
            .flat_map(|set| set.file)
            .collect();

        let mut scopes: Vec<_> = files
            .iter()
            .map(|file| (format!(".{}", file.package()), &file.message_type))
            .collect();

        let mut indexes = BTreeMap::new();
        let mut descriptors = Vec::new();
        while let Some((scope, messages)) = scopes.pop() {
            for message in messages {
                let name = format!("{scope}.{}", message.name());
                indexes.insert(name.clone(), descriptors.len());
                descriptors.push(message);
                scopes.push((name, &message.nested_type));
            }
        }

        let methods = files
            .iter()
            .flat_map(|file| &file.service)
            .flat_map(|service| &service.method);

        let application_methods = files.iter().flat_map(|file| {
            let is_flagd = file.package().starts_with("flagd.");
            file.service
                .iter()
                .filter(move |service| is_flagd || APPLICATION_SERVICES.contains(&service.name()))
                .flat_map(|service| &service.method)
        });

        let request = |name: &str| Some((name.strip_prefix('.')?.to_owned(), *indexes.get(name)?));
        Self {
            messages: descriptors
                .into_iter()
                .map(|message| Layout::new(message, &indexes))
                .collect(),
            requests: methods
                .filter_map(|method| request(method.input_type()))
                .collect(),
            application_requests: application_methods
                .map(|method| method.input_type().trim_start_matches('.').to_owned())
                .collect(),
        }
    }

    fn request(&self, name: &str) -> Option<&Layout> {
        self.messages.get(*self.requests.get(name)?)
    }
}

impl Field {
    fn layout(&self) -> Option<&'static Layout> {
        SCHEMA.messages.get(self.message?)
    }
}

/// Takes one field off the front: its number and its value, without a length prefix. `None` if it is malformed.
fn next_field<'a>(bytes: &mut &'a [u8]) -> Option<(u32, WireType, &'a [u8])> {
    let (number, wire_type) = decode_key(bytes).ok()?;
    let start = *bytes;
    skip_field(wire_type, number, bytes, DecodeContext::default()).ok()?;
    let mut value = start.get(..start.len() - bytes.len())?;
    if wire_type == WireType::LengthDelimited {
        decode_varint(&mut value).ok()?;
    }
    Some((number, wire_type, value))
}

enum Rejection<'a> {
    Malformed,
    /// The outermost field in which the budget ran out.
    TooLarge(&'a str),
}

impl Layout {
    fn new(message: &DescriptorProto, indexes: &BTreeMap<String, usize>) -> Self {
        let fields = message.field.iter().map(|field| {
            let layout = Field {
                name: field.name().to_owned(),
                repeated: field.label() == Label::Repeated,
                numeric: !matches!(field.r#type(), Type::String | Type::Bytes | Type::Message),
                is_text: field.r#type() == Type::String,
                message: indexes.get(field.type_name()).copied(),
            };
            (field.number().unsigned_abs(), layout)
        });
        Self {
            is_map_entry: message
                .options
                .as_ref()
                .is_some_and(|options| options.map_entry()),
            fields: fields.collect(),
        }
    }

    /// The size of a map's entry with this layout, without the lists and maps in its value.
    fn entry_bytes(&self) -> usize {
        let value = self.fields.get(&2).and_then(Field::layout);
        let value_fields = value.map_or(0, |layout| layout.fields.len());
        ENTRY_BYTES + FIELD_BYTES * value_fields.saturating_sub(ENTRY_FIELDS)
    }

    /// Subtracts the estimated size of the message's lists and maps from `budget`.
    fn charge(
        &self,
        mut bytes: &[u8],
        budget: &mut usize,
        depth: usize,
    ) -> Result<(), Rejection<'_>> {
        let mut previous = 0;
        while !bytes.is_empty() {
            let (number, wire_type, value) = next_field(&mut bytes)
                .filter(|_| depth <= DEPTH_MAX)
                .ok_or(Rejection::Malformed)?;
            let Some(field) = self.fields.get(&number) else {
                continue;
            };
            let is_first = std::mem::replace(&mut previous, number) != number;
            let cost = match field.layout() {
                _ if !field.repeated => 0,
                Some(entry) if entry.is_map_entry => {
                    entry.entry_bytes() + if is_first { MAP_BYTES } else { 0 }
                }
                Some(element) => FIELD_BYTES * element.fields.len(),
                None if field.numeric => size_of::<u64>() * value.len(),
                None => 2 * FIELD_BYTES,
            };

            *budget = budget
                .checked_sub(cost)
                .ok_or(Rejection::TooLarge(&field.name))?;
            match field.layout() {
                Some(_) if wire_type != WireType::LengthDelimited => {
                    return Err(Rejection::Malformed);
                }
                Some(inner) => inner
                    .charge(value, budget, depth + 1)
                    .map_err(|rejection| match rejection {
                        Rejection::TooLarge(_) => Rejection::TooLarge(&field.name),
                        Rejection::Malformed => Rejection::Malformed,
                    })?,
                None => {}
            }
        }

        Ok(())
    }

    fn singular_fields(&self, mut bytes: &[u8], depth: usize) -> Option<Vec<u8>> {
        let mut kept = Vec::new();
        while !bytes.is_empty() {
            let start = bytes;
            let (number, _, value) = next_field(&mut bytes).filter(|_| depth <= DEPTH_MAX)?;
            match self
                .fields
                .get(&number)
                .filter(|field| !field.repeated)
                .map(Field::layout)
            {
                Some(Some(inner)) => prost::encoding::bytes::encode(
                    number,
                    &inner.singular_fields(value, depth + 1)?,
                    &mut kept,
                ),
                Some(None) => kept.extend_from_slice(start.get(..start.len() - bytes.len())?),
                None => {}
            }
        }

        Some(kept)
    }
}

impl protobuf::Layout for &'static Layout {
    fn field(self, number: u32) -> protobuf::Field<Self> {
        let Some(field) = self.fields.get(&number) else {
            return protobuf::Field::Other;
        };
        match field.layout() {
            Some(inner) => protobuf::Field::Message(inner),
            None if field.is_text => protobuf::Field::Text,
            None => protobuf::Field::Other,
        }
    }
}

/// Whether a request carries an application's contexts or events. Flawed values in those are repaired, and refused in all others.
#[must_use]
pub fn is_from_application(message_name: &str) -> bool {
    SCHEMA.application_requests.contains(message_name)
}

/// The request with U+FFFD in place of its broken text. `None` if it has none, is malformed, or is a response.
pub(crate) fn repaired(message_name: &str, bytes: &[u8]) -> Option<Vec<u8>> {
    protobuf::repaired(bytes, SCHEMA.request(message_name)?)
}

/// The memory that an ordinary request may take once it is decoded.
pub(crate) fn usual_budget(bytes: &[u8]) -> usize {
    DECODED_BYTES_MAX.max(bytes.len().saturating_mul(8))
}

/// Rejects a request that would take too much memory once decoded. Responses always pass.
pub fn check_size(message_name: &str, bytes: &[u8]) -> Result<(), Status> {
    check_budget(message_name, bytes, usual_budget(bytes))
}

/// Rejects a request that would take more than `budget` bytes once decoded.
pub(crate) fn check_budget(
    message_name: &str,
    bytes: &[u8],
    mut budget: usize,
) -> Result<(), Status> {
    let Some(layout) = SCHEMA.request(message_name) else {
        return Ok(());
    };
    let limit_mib = budget >> 20;
    layout.charge(bytes, &mut budget, 0).map_err(|rejection| match rejection {
        // The status that tonic gives any message that cannot be decoded.
        Rejection::Malformed => Status::internal("failed to decode Protobuf message: malformed or nested too deeply"),
        Rejection::TooLarge(field) => Status::invalid_argument(format!(
            "{field}: too many elements; the request would take more than {limit_mib} MiB once decoded. Send less at once \
             (a batch holds at most 4096 events)"
        )),
    })
}

/// The request without its lists, maps and unknown fields, which makes it cheap to decode. `None` if it is malformed.
#[must_use]
pub fn singular_fields(message_name: &str, bytes: &[u8]) -> Option<Vec<u8>> {
    SCHEMA.request(message_name)?.singular_fields(bytes, 0)
}
