//! Reads a batch of events item by item, after protobuf's JSON mapping has refused it as a whole.
//!
//! An item may spell its ids and its time as other protocols do. One that still fails keeps its place in the batch, with the
//! cause in its field `unreadable`, so that the handler's verdicts name it.

use std::collections::BTreeMap;

use featureops_core::ingest::unreadable::shortened;
use featureops_core::limits::EVENTS_MAX;
use featureops_values::UnitId;
use featureops_values::time::event_time;
use prost::Message as _;
use prost::encoding;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use serde::de::Error as _;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

const UNREADABLE: &str = "unreadable";
/// An unreadable item keeps its name, under which the received events list it.
const NAME_FIELDS: [&str; 2] = ["metric", "experiment"];

/// A request's list of items that can be marked as unreadable.
struct List {
    number: u32,
    item: MessageDescriptor,
    unreadable_number: u32,
}

impl List {
    fn of(field: &FieldDescriptor) -> Option<Self> {
        let Kind::Message(item) = field.kind() else {
            return None;
        };
        let unreadable_number = item.get_field_by_name(UNREADABLE)?.number();
        Some(Self {
            number: field.number(),
            item,
            unreadable_number,
        })
    }

    /// A request that has only this item. Encoded requests merge when they are joined.
    fn with_item(&self, item: Vec<u8>) -> Vec<u8> {
        let mut request = Vec::new();
        encoding::bytes::encode(self.number, &item, &mut request);
        request
    }

    /// A request that has only this item, or its stand-in.
    fn encode_item(&self, request: &MessageDescriptor, json: &RawValue) -> Vec<u8> {
        let fields = match serde_json::from_str(json.get()) {
            Ok(Value::Object(fields)) => fields,
            Ok(_) => return self.stand_in(&Map::new(), "the item is not a JSON object"),
            Err(error) => {
                return self.stand_in(&Map::new(), &format!("the item cannot be read: {error}"));
            }
        };

        let mut item = Vec::new();
        for (name, value) in &fields {
            match encode_field(&self.item, name, value) {
                Ok(field) => item.extend(field),
                Err(cause) => return self.stand_in(&fields, &format!("{name} {cause}")),
            }
        }

        let encoded = self.with_item(item);
        if super::request::is_too_deep(request, &encoded) {
            return self.stand_in(&fields, "the item is nested too deeply; flatten its values");
        }
        encoded
    }

    fn stand_in(&self, fields: &Map<String, Value>, cause: &str) -> Vec<u8> {
        let mut item = NAME_FIELDS
            .into_iter()
            .find_map(|name| encode_field(&self.item, name, fields.get(name)?).ok())
            .unwrap_or_default();
        encoding::string::encode(self.unreadable_number, &shortened(cause), &mut item);
        self.with_item(item)
    }
}

/// Whether a request has lists of events.
pub(super) fn is_batch(request: &MessageDescriptor) -> bool {
    request.fields().any(|field| List::of(&field).is_some())
}

/// Encodes a batch whose text is repaired already.
///
/// # Errors
/// The text is no JSON object, a field beside the items is invalid, or there are more items than a batch may have.
pub(super) fn encode(request: &MessageDescriptor, json: &[u8]) -> serde_json::Result<Vec<u8>> {
    let members: BTreeMap<String, &RawValue> = serde_json::from_slice(json)?;
    let mut encoded = Vec::new();
    let mut item_count = 0;
    for (name, member) in members {
        let list = match field_named(request, &name) {
            Some(field) if member.get().starts_with('[') => List::of(&field),
            _ => None,
        };
        let Some(list) = list else {
            let value: Value = serde_json::from_str(member.get())?;
            let field = encode_field(request, &name, &value)
                .map_err(|cause| serde_json::Error::custom(format!("{name} {cause}")))?;
            encoded.extend(field);
            continue;
        };

        let items: Vec<&RawValue> = serde_json::from_str(member.get())?;
        item_count += items.len();
        if item_count > EVENTS_MAX {
            let fix = format!("a batch holds at most {EVENTS_MAX} events");
            return Err(serde_json::Error::custom(fix));
        }
        for item in items {
            encoded.extend(list.encode_item(request, item));
        }
    }

    Ok(encoded)
}

fn field_named(message: &MessageDescriptor, name: &str) -> Option<FieldDescriptor> {
    message
        .get_field_by_json_name(name)
        .or_else(|| message.get_field_by_name(name))
}

/// Encodes one field of a message. The error follows the field's name.
fn encode_field(message: &MessageDescriptor, name: &str, value: &Value) -> Result<Vec<u8>, String> {
    let field = field_named(message, name).ok_or("is an unknown field")?;
    let alone = Value::Object(Map::from_iter([(name.to_owned(), value.clone())]));
    let error = match DynamicMessage::deserialize(message.clone(), alone) {
        Ok(parsed) => return Ok(parsed.encode_to_vec()),
        Err(error) => error,
    };

    let mut encoded = Vec::new();
    match field.name() {
        "unit" | "id" => {
            let id = UnitId::of_json(value).map_err(|flaw| flaw.to_string())?;
            encoding::string::encode(field.number(), &id.as_str().to_owned(), &mut encoded);
        }
        "event_time" | "send_time" => {
            let text = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            encoding::message::encode(field.number(), &event_time(&text)?, &mut encoded);
        }
        _ => return Err(format!("is invalid: {error}")),
    }
    Ok(encoded)
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::ReportOutcomesRequest;

    use super::*;

    #[test]
    fn the_awkward_times_are_read_to_the_second() {
        let table = include_str!("../../../../values/tests/awkward.json");
        let rows: Vec<Value> = serde_json::from_str(table).unwrap();
        let method = super::super::method_at("/featureops.v1.FactService/ReportOutcomes").unwrap();

        let mut row_count = 0;
        for row in rows.iter().filter(|row| row["kind"] == "time") {
            let (Some(time), Some(expected)) = (row["json"].as_str(), row["reads"].as_str()) else {
                continue;
            };
            let json = format!(r#"{{"outcomes": [{{"eventTime": {time}}}]}}"#);
            let encoded = encode(&method.input(), json.as_bytes()).unwrap();
            let request = ReportOutcomesRequest::decode(encoded.as_slice()).unwrap();
            let read = request.outcomes[0].event_time.unwrap();
            assert_eq!(read.to_string(), expected, "{}", row["name"]);
            row_count += 1;
        }
        assert_eq!(row_count, 8);
    }

    #[test]
    fn an_unreadable_item_does_not_carry_its_value_along() {
        let method = super::super::method_at("/featureops.v1.FactService/ReportOutcomes").unwrap();
        let long = "x".repeat(100_000);
        let json = serde_json::json!({ "outcomes": [{ "attributes": long }] }).to_string();
        let encoded = encode(&method.input(), json.as_bytes()).unwrap();

        let request = ReportOutcomesRequest::decode(encoded.as_slice()).unwrap();
        assert!(
            request.outcomes[0]
                .unreadable
                .starts_with("attributes is invalid")
        );
        assert!(encoded.len() < 400);
    }

    #[test]
    fn a_batch_with_too_many_items_is_not_read_item_by_item() {
        let method = super::super::method_at("/featureops.v1.FactService/ReportOutcomes").unwrap();
        let json = serde_json::json!({ "outcomes": vec![1; EVENTS_MAX + 1] }).to_string();
        let error = encode(&method.input(), json.as_bytes()).unwrap_err();
        assert!(error.to_string().contains("at most 4096 events"));
    }
}
