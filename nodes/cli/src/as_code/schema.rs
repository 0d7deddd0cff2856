//! The JSON Schema of the flags file, made from the API's messages.

use featureops_proto::internal::flag::FIELDS;
use featureops_serving::transport;
use serde_json::{Value as Json, json};

use super::file::{HAS_LIST, LIST};
use super::source::ENVIRONMENTS;

fn reference(name: &str) -> Json {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn by_key(name: &str) -> Json {
    json!({ "type": "object", "additionalProperties": reference(name) })
}

pub fn schema() -> Json {
    let mut schemas = transport::schemas(&["Environment", "Segment", "Metric", "Flag", "Guard"]);
    schemas.retain(|message, _| message != "RampClock");

    let snake_case = |name: &str| {
        name.chars()
            .flat_map(|character| {
                character
                    .is_uppercase()
                    .then_some('_')
                    .into_iter()
                    .chain(character.to_lowercase())
            })
            .collect::<String>()
    };

    let is_written = |message: &str, field: &str| match message {
        "Flag" => field == "imported" || FIELDS.iter().any(|(name, _)| *name == snake_case(field)),
        "Ramp" => field != "clock",
        "Segment" => ["description", "owner", "tags", "clauses"].contains(&field),
        "Environment" | "Metric" | "Guard" => ![
            "name",
            "etag",
            "number",
            "status",
            "environmentVersion",
            "updateTime",
        ]
        .contains(&field),
        _ => true,
    };

    for (message, schema) in &mut schemas {
        let Some(Json::Object(properties)) = schema.get_mut("properties") else {
            continue;
        };
        properties.retain(|field, _| is_written(message, field));
        for property in properties.values_mut().filter(|property| {
            property
                .get("format")
                .is_some_and(|format| format == "int64" || format == "uint64")
        }) {
            property.as_object_mut().into_iter().for_each(|fields| {
                drop(fields.insert("type".to_owned(), json!(["string", "integer"])))
            });
        }

        let text = json!({ "type": "string", "description": "As for --rule or --clause." });
        let named = json!({ "type": "object", "required": ["rule"], "additionalProperties": false, "properties": {
            "rule": text,
            "name": { "type": "string" },
            "buckets": { "type": "array", "description": "A sticky split's runs, each a variant's place and a length." },
        } });

        let extra_properties = match message.as_str() {
            "Flag" => json!({
                "rules": { "type": "array", "items": { "anyOf": [text, named, reference("Rule")] } },
                "targeting": { "type": ["object", "string"], "description": "JsonLogic, instead of rules." },
            }),
            "Segment" => json!({
                "clauses": { "type": "array", "items": { "anyOf": [text, reference("SegmentClause")] } },
                HAS_LIST: { "type": "boolean", "description": "It also has a list of users, which is not in the file." },
                LIST: { "type": "string", "description": "A file with the key of one user on each line, relative to this one." },
            }),
            _ => json!({}),
        };

        properties.extend(extra_properties.as_object().cloned().unwrap_or_default());
        if ["Flag", "Segment", "Metric", "Guard"].contains(&message.as_str()) {
            let differences = json!({
                "type": "object",
                "description": "By environment: the fields that differ there.",
                "additionalProperties": { "anyOf": [{ "const": "absent" }, reference(message)] },
            });

            properties.insert(ENVIRONMENTS.to_owned(), differences);
        }

        schema.as_object_mut().into_iter().for_each(|fields| {
            drop(fields.insert("additionalProperties".to_owned(), false.into()))
        });
    }

    let properties = json!({
        "$schema": { "type": "string" },
        "drift": { "const": "keep", "description": "Even `apply --overwrite` replaces only what conflicts with the file's edits." },
        "name": { "type": "string", "description": "Tells these files from others that are applied to the same environment." },
        "exported": { "type": ["string", "array"], "description": "Written by `export`: each environment, its last change, and digests of what was exported." },
        ENVIRONMENTS: { "type": "array", "items": { "type": "string" }, "description": "The environments that the files are for." },
        "environment": reference("Environment"),
        "segments": by_key("Segment"),
        "metrics": by_key("Metric"),
        "flags": by_key("Flag"),
        "guardrails": by_key("Guard"),
    });

    // Without the messages that only output fields use.
    let mut used = serde_json::Map::new();
    let mut waiting = vec![properties.to_string()];
    while let Some(text) = waiting.pop() {
        let found: Vec<String> = schemas
            .keys()
            .filter(|name| text.contains(&format!("/schemas/{name}\"")))
            .cloned()
            .collect();

        for (name, schema) in found.iter().filter_map(|name| schemas.remove_entry(name)) {
            waiting.push(schema.to_string());
            used.insert(name, schema);
        }
    }

    json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "featureops flags file",
        "type": "object",
        "additionalProperties": false,
        "properties": properties,
        "components": { "schemas": used },
    })
}
