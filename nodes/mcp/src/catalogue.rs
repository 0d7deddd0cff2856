//! The catalogue's operations as JSON, for language models and agents. Names, fields and descriptions come from the API's messages.
//!
//! An operation is its request with one more field, `operation`. For brevity, a resource's name may be its id, conditions and
//! rules may be text, and basis points a percentage.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use featureops_proto::internal::names;
use featureops_proto::v1;
use featureops_text::internal::rule_text;
use featureops_text::rule::parse_clause;
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use serde_json::{Map, Value as Json, json};

pub const SHORTHANDS: &str = "A `name` may be the resource's id. `conditions`, each rule and each clause may be text: \
`plan in [\"pro\"] and appVersion >= \"5.2.0\"`, `in-segment(beta) -> on`, `always -> sticky a=10%,b=90%`. Basis points may be \"25%\".";

/// A word in an operation's name, and the collection of its resource. Any other is about a flag.
const COLLECTIONS: [(&str, &str); 12] = [
    ("experiment", "experiments"),
    ("allocation", "experiments"),
    ("layer", "experiments"),
    ("enrollment", "experiments"),
    ("holdout", "holdouts"),
    ("decision", "decisions"),
    ("schedule", "schedules"),
    ("rollout", "rollouts"),
    ("guard", "guards"),
    ("segment", "segments"),
    ("metric", "metrics"),
    ("campaign", "campaigns"),
];
const LEFT_OUT: [&str; 5] = ["request_id", "validate_only", "etag", "parent", "to"];

static STEP: LazyLock<Option<MessageDescriptor>> = LazyLock::new(|| {
    DescriptorPool::decode(featureops_proto::DESCRIPTORS)
        .ok()?
        .get_message_by_name("featureops.v1.AskStep")
});

fn operations() -> impl Iterator<Item = (FieldDescriptor, MessageDescriptor)> {
    let fields = STEP.iter().flat_map(MessageDescriptor::fields);
    // A kill switch never waits in a change request.
    fields
        .filter(|field| field.name() != "trip_flag")
        .filter_map(|field| Some((field.clone(), field.kind().as_message()?.clone())))
}

#[must_use]
pub fn names() -> Vec<String> {
    operations()
        .map(|(field, _)| field.name().to_owned())
        .collect()
}

fn find(name: &str) -> Result<MessageDescriptor, String> {
    let found = operations()
        .find(|(field, _)| field.name() == name)
        .map(|(_, request)| request);
    found.ok_or_else(|| {
        format!(
            "there is no such operation; choose from {}",
            names().join(", ")
        )
    })
}

fn comment(field: &FieldDescriptor) -> String {
    let file = field.parent_file();
    let mut locations = file
        .file_descriptor_proto()
        .source_code_info
        .iter()
        .flat_map(|info| &info.location);
    let found = locations.find(|location| location.path == field.path());
    found
        .map(|location| {
            location
                .leading_comments()
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" ")
        })
        .unwrap_or_default()
}

/// The fields of these operations and of the messages in them, each message once.
///
/// # Errors
/// One of them does not exist.
pub fn describe(names: &[&str]) -> Result<String, String> {
    let mut waiting = names
        .iter()
        .rev()
        .map(|name| Ok(((*name).to_owned(), find(name)?)))
        .collect::<Result<Vec<_>, String>>()?;

    let mut text = String::new();
    let mut seen = BTreeSet::from(["Condition", "Rule", "SegmentClause"].map(str::to_owned));
    while let Some((title, message)) = waiting.pop() {
        text += &format!("{title}:\n");
        let mut fields: Vec<_> = message.fields().collect();
        fields.sort_by_key(|field| field.path().last().copied());
        let fields = fields.iter().map(|field| (field, comment(field)));
        for (field, about) in
            fields.take_while(|(_, about)| !about.starts_with("Output only from here"))
        {
            if LEFT_OUT.contains(&field.name()) || about.starts_with("Output only") {
                continue;
            }
            let kind = match field.kind() {
                _ if field.is_map() => "object".to_owned(),
                Kind::Enum(enum_type) => enum_type
                    .values()
                    .skip(1)
                    .map(|value| value.name().to_owned())
                    .collect::<Vec<_>>()
                    .join("|"),
                Kind::Message(message_type) => {
                    if message_type.package_name() == message.package_name()
                        && seen.insert(message_type.name().to_owned())
                    {
                        waiting.push((message_type.name().to_owned(), message_type.clone()));
                    }

                    message_type.name().to_owned()
                }
                other => format!("{other:?}"),
            };

            let about = if about.starts_with(names::ENVIRONMENTS) {
                "Its id."
            } else {
                &about
            };

            text += format!(
                "  {} ({kind}{}) {about}",
                field.name(),
                if field.is_list() { "[]" } else { "" }
            )
            .trim_end();

            text.push('\n');
        }
    }

    Ok(text)
}

fn as_json(message: &impl prost::Message, descriptor: MessageDescriptor) -> Result<Json, String> {
    let dynamic = DynamicMessage::decode(descriptor, message.encode_to_vec().as_slice())
        .map_err(|error| error.to_string())?;
    serde_json::to_value(dynamic).map_err(|error| error.to_string())
}

/// One value of a field, without shorthands. `at` is its place in a list.
fn expand_value(field: &FieldDescriptor, at: usize, value: Json) -> Result<Json, String> {
    match (field.kind(), value) {
        (Kind::Message(message_type), text @ Json::String(_)) if message_type.name() == "Rule" => {
            as_json(&rule_text::read(at, &text)?, message_type)
        }
        (Kind::Message(message_type), Json::String(text))
            if message_type.name() == "SegmentClause" =>
        {
            expand(
                &message_type,
                Map::from_iter([("conditions".to_owned(), text.into())]),
            )
            .map(Json::from)
        }
        (Kind::Message(message_type), Json::Object(fields))
            if !field.is_map() && message_type.package_name() != "google.protobuf" =>
        {
            expand(&message_type, fields).map(Json::from)
        }
        // The JSON form of a mask is one text, with the names in camel case.
        (Kind::Message(message_type), paths @ (Json::String(_) | Json::Array(_)))
            if message_type.name() == "FieldMask" =>
        {
            let paths = paths
                .as_array()
                .map_or(std::slice::from_ref(&paths), Vec::as_slice);
            let text = paths
                .iter()
                .filter_map(Json::as_str)
                .collect::<Vec<_>>()
                .join(",")
                .replace(' ', "");

            let capital = |word: &str| {
                word.split_at_checked(1)
                    .map(|(first, rest)| first.to_uppercase() + rest)
            };

            let (first, rest) = text.split_once('_').unwrap_or((&text, ""));
            Ok(
                (first.to_owned() + &rest.split('_').filter_map(capital).collect::<String>())
                    .into(),
            )
        }
        (Kind::Enum(enum_type), Json::String(text)) => {
            let wanted = text.to_uppercase();
            let is_meant =
                |name: &String| *name == wanted || name.ends_with(&format!("TYPE_{wanted}"));
            Ok(enum_type
                .values()
                .map(|value| value.name().to_owned())
                .find(is_meant)
                .unwrap_or(text)
                .into())
        }
        (Kind::Uint32, Json::String(text))
            if field.name().ends_with("basis_points") && text.ends_with('%') =>
        {
            let percent: f64 = text
                .trim_end_matches('%')
                .trim()
                .parse()
                .map_err(|_| "is no percentage")?;

            Ok(json!((percent * 100.0).round() as i64))
        }
        (Kind::String, logic @ Json::Object(_)) if field.name() == "targeting" => {
            Ok(logic.to_string().into())
        }
        (_, value) => Ok(value),
    }
}

fn expand(
    message: &MessageDescriptor,
    given: Map<String, Json>,
) -> Result<Map<String, Json>, String> {
    let mut fields = Map::new();
    for (name, value) in given {
        let Some(field) = message
            .get_field_by_name(&name)
            .or_else(|| message.get_field_by_json_name(&name))
        else {
            let known: Vec<String> = message
                .fields()
                .map(|known_field| known_field.name().to_owned())
                .collect();

            return Err(format!(
                "{} has no field '{name:.40}'; it has {}",
                message.name(),
                known.join(", ")
            ));
        };

        let value = match (field.kind(), value) {
            (Kind::Message(message_type), Json::String(text))
                if message_type.name() == "Condition" =>
            {
                let conditions = parse_clause(&text).map_err(|error| error.to_string());
                conditions.and_then(|all| {
                    all.iter()
                        .map(|one| as_json(one, message_type.clone()))
                        .collect()
                })
            }
            (_, Json::Array(items)) if field.is_list() => items
                .into_iter()
                .enumerate()
                .map(|(at, item)| expand_value(&field, at, item))
                .collect(),
            (_, value) => expand_value(&field, 0, value),
        };

        fields.insert(
            field.name().to_owned(),
            value.map_err(|error| format!("{}: {error}", field.name()))?,
        );
    }

    let first = fields
        .get("variants")
        .and_then(Json::as_object)
        .and_then(|all| all.values().next());

    if let Some(value) = first.filter(|_| message.name() == "Flag") {
        let kind = match value {
            Json::Bool(_) => v1::ValueType::Boolean,
            Json::Number(_) => v1::ValueType::Number,
            Json::String(_) => v1::ValueType::String,
            _ => v1::ValueType::Object,
        };

        fields.entry("type").or_insert(kind.as_str_name().into());
    }

    Ok(fields)
}

pub(crate) fn without_shorthands(
    message: &MessageDescriptor,
    request: Json,
) -> Result<Json, String> {
    expand(message, rmcp::model::object(request)).map(Json::from)
}

/// Puts the environment before the ids in a request.
fn place(
    operation: &str,
    request: &MessageDescriptor,
    fields: &mut Map<String, Json>,
    environment: &str,
) {
    let parent = names::environment(environment);
    let collection = COLLECTIONS
        .iter()
        .find(|(word, _)| operation.contains(word))
        .map_or("flags", |(_, collection)| collection);

    let complete = |value: Option<&mut Json>, prefix: &str| {
        if let Some(Json::String(id)) =
            value.filter(|value| value.as_str().is_some_and(|id| !id.contains('/')))
        {
            id.insert_str(0, prefix);
        }
    };

    let prefix = if operation == "set_environment" {
        names::ENVIRONMENTS.to_owned()
    } else {
        format!("{parent}/{collection}/")
    };

    complete(fields.get_mut("name"), &prefix);
    complete(fields.get_mut("from"), names::ENVIRONMENTS);

    // In a request that names its resource itself, an inner name is something else, such as a variant's.
    if request.get_field_by_name("name").is_none() {
        fields
            .values_mut()
            .for_each(|resource| complete(resource.get_mut("name"), &prefix));
    }

    for name in ["parent", "to"]
        .into_iter()
        .filter(|name| request.get_field_by_name(name).is_some())
    {
        fields.entry(name).or_insert(parent.clone().into());
    }
}

/// An operation as a step of a plan or a change request, and that step's canonical JSON.
///
/// # Errors
/// It is no operation of the catalogue. The message names the field.
pub fn step(environment: &str, operation: &Json) -> Result<(v1::AskStep, Json), String> {
    let mut given = operation
        .as_object()
        .cloned()
        .ok_or("an operation is an object")?;

    let name = given
        .remove("operation")
        .and_then(|name| name.as_str().map(str::to_owned))
        .unwrap_or_default();

    let request = find(&name)?;
    let resource = given
        .get("name")
        .or_else(|| given.values().find_map(|resource| resource.get("name")));
    let key = featureops_text::format::key_of(resource.and_then(Json::as_str).unwrap_or_default());
    let (initial, rest) = name.split_at(1);
    let description = format!(
        "{}{} {key:.128}",
        initial.to_uppercase(),
        rest.replace('_', " ")
    );

    let mut fields = expand(&request, given).map_err(|error| format!("{name}: {error}"))?;
    place(&name, &request, &mut fields, environment);
    let json = json!({"description": description, &name: fields});
    let descriptor = STEP.clone().ok_or("the API's description is missing")?;
    let dynamic = DynamicMessage::deserialize(descriptor, &json)
        .map_err(|error| format!("{name}: {error}"))?;
    Ok((
        dynamic.transcode_to().map_err(|error| error.to_string())?,
        json,
    ))
}

#[cfg(test)]
mod tests {
    use featureops_proto::internal::operation::target;

    use super::*;

    #[test]
    fn every_operation_is_described_and_lands_in_the_environment() {
        for (field, request) in operations() {
            let name = field.name();
            assert!(describe(&[name]).unwrap().lines().count() > 1, "{name}");
            let has_name =
                |message: &MessageDescriptor| message.get_field_by_name("name").is_some();
            let resource = request
                .fields()
                .find(|field| !field.is_list() && field.kind().as_message().is_some_and(has_name));
            let operation = match resource {
                _ if has_name(&request) => json!({"operation": name, "name": "eu"}),
                Some(field) => json!({"operation": name, field.name(): {"name": "eu"}}),
                None => json!({"operation": name}),
            };

            let operation = step("eu", &operation).unwrap().0.request.unwrap();
            assert!(
                target(&operation).unwrap().1.starts_with("environments/eu"),
                "{operation:?}"
            );
        }
    }

    #[test]
    fn a_variant_keeps_its_name() {
        let edit = json!({"operation": "edit_flag", "name": "size", "put_variant": {"name": "wide", "value": 9}});
        assert_eq!(
            step("e", &edit).unwrap().1["edit_flag"]["put_variant"]["name"],
            "wide"
        );
    }

    #[test]
    fn shorthands_are_expanded_and_a_fault_names_its_field() {
        let edit = |share| {
            step(
                "e",
                &json!({"operation": "edit_flag", "name": "f", "turnOn": share}),
            )
        };
        let (_, json) = edit(json!({"conditions": "age >= 18", "basis_points": "2.5%"})).unwrap();
        let share = &json["edit_flag"]["turn_on"];
        assert_eq!(
            (&share["basis_points"], &share["conditions"][0]["operator"]),
            (&json!(250), &json!("GREATER_OR_EQUAL"))
        );
        assert!(
            edit(json!({"percent": 5}))
                .unwrap_err()
                .contains("turn_on: Share has no field 'percent'")
        );
    }
}
