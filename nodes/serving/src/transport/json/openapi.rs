//! The OpenAPI 3.1 description of the JSON API, generated from the protobuf descriptors, their comments and the access rules.

use std::sync::LazyLock;

use axum::http::header;
use axum::response::IntoResponse;
use featureops_core::access::rules;
use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use serde_json::{Map, Value, json};

use super::{DESCRIPTORS, JSON_LINES, NATIVE_PACKAGE};

/// Answers `GET /openapi.json`.
pub async fn serve() -> impl IntoResponse {
    static DOCUMENT: LazyLock<String> = LazyLock::new(|| document().to_string());
    (
        [(header::CONTENT_TYPE, "application/json")],
        DOCUMENT.as_str(),
    )
}

fn document() -> Value {
    let mut schemas = Schemas(Map::from_iter([(
        "ConnectError".to_owned(),
        error_schema(),
    )]));

    let mut paths = Map::new();
    let mut tags = Vec::new();
    let services = DESCRIPTORS.iter().flat_map(|pool| pool.services());
    for service in services.filter(|service| service.package_name() == NATIVE_PACKAGE) {
        tags.push(with_comment(
            json!({ "name": service.name() }),
            &service.parent_file(),
            service.path(),
        ));

        for method in service
            .methods()
            .filter(|method| !method.is_client_streaming())
        {
            let path = format!("/{}/{}", service.full_name(), method.name());
            let operation = operation(&path, &method, &mut schemas);
            paths.insert(path, json!({ "post": operation }));
        }
    }

    json!({
        "openapi": "3.1.0",
        "info": { "title": "featureops", "version": env!("CARGO_PKG_VERSION") },
        "security": [{ "token": [] }, {}],
        "tags": tags,
        "paths": paths,
        "components": {
            "schemas": schemas.0,
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    })
}

fn operation(path: &str, method: &MethodDescriptor, schemas: &mut Schemas) -> Value {
    let service = method.parent_service();
    let roles: Vec<&str> = rules::of(path)
        .iter()
        .flat_map(|rule| rule.roles)
        .map(|role| role.as_str_name())
        .collect();

    let (media_type, description) = if method.is_server_streaming() {
        (JSON_LINES, "One message per line.")
    } else {
        ("application/json", "Success.")
    };

    let input = schemas.message(&method.input());
    let output = schemas.message(&method.output());
    let operation = json!({
        "operationId": format!("{}_{}", service.name(), method.name()),
        "tags": [service.name()],
        "x-roles": roles,
        "requestBody": { "required": true, "content": { "application/json": { "schema": input } } },
        "responses": {
            "200": { "description": description, "content": { media_type: { "schema": output } } },
            "default": {
                "description": "An error.",
                "content": { "application/json": { "schema": reference("ConnectError") } },
            },
        },
    });

    with_comment(operation, &method.parent_file(), method.path())
}

/// The schemas of these messages and of those that they contain, by name.
#[must_use]
pub fn schemas(names: &[&str]) -> Map<String, Value> {
    let mut schemas = Schemas(Map::new());
    for message in names.iter().filter_map(|name| {
        DESCRIPTORS
            .iter()
            .find_map(|pool| pool.get_message_by_name(&format!("{NATIVE_PACKAGE}.{name}")))
    }) {
        schemas.message(&message);
    }
    schemas.0
}

/// The named schemas that operations refer to.
struct Schemas(Map<String, Value>);

impl Schemas {
    fn message(&mut self, message: &MessageDescriptor) -> Value {
        let name = match message.full_name() {
            "google.protobuf.Timestamp" => {
                return json!({ "type": "string", "format": "date-time" });
            }
            "google.protobuf.Duration" | "google.protobuf.FieldMask" => {
                return json!({ "type": "string" });
            }
            "google.protobuf.Struct" => {
                return json!({ "type": "object", "additionalProperties": true });
            }
            "google.protobuf.ListValue" => return json!({ "type": "array", "items": {} }),
            "google.protobuf.Value" => return json!({}),
            name => name
                .trim_start_matches(NATIVE_PACKAGE)
                .trim_start_matches('.'),
        };

        if !self.0.contains_key(name) {
            // The placeholder ends the recursion for messages that contain themselves.
            self.0.insert(name.to_owned(), Value::Null);
            let properties: Map<String, Value> = message
                .fields()
                .map(|field| (field.json_name().to_owned(), self.field(&field)))
                .collect();

            let schema = json!({ "type": "object", "properties": properties });
            self.0.insert(
                name.to_owned(),
                with_comment(schema, &message.parent_file(), message.path()),
            );
        }

        reference(name)
    }

    fn field(&mut self, field: &FieldDescriptor) -> Value {
        let schema = match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                json!({ "type": "object", "additionalProperties": self.kind(entry.map_entry_value_field().kind()) })
            }
            kind if field.is_list() => json!({ "type": "array", "items": self.kind(kind) }),
            kind => self.kind(kind),
        };
        with_comment(schema, &field.parent_file(), field.path())
    }

    fn kind(&mut self, kind: Kind) -> Value {
        match kind {
            Kind::Bool => json!({ "type": "boolean" }),
            Kind::String => json!({ "type": "string" }),
            Kind::Bytes => json!({ "type": "string", "contentEncoding": "base64" }),
            Kind::Double | Kind::Float => {
                json!({ "oneOf": [{ "type": "number" }, { "type": "string", "enum": ["Infinity", "-Infinity", "NaN"] }] })
            }
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => {
                json!({ "type": "integer", "format": "int32" })
            }
            Kind::Uint32 | Kind::Fixed32 => json!({ "type": "integer", "minimum": 0 }),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => {
                json!({ "type": "string", "format": "int64" })
            }
            Kind::Uint64 | Kind::Fixed64 => json!({ "type": "string", "format": "uint64" }),
            Kind::Enum(values) => {
                let names: Vec<String> = values
                    .values()
                    .map(|value| value.name().to_owned())
                    .collect();

                json!({ "type": "string", "enum": names })
            }
            Kind::Message(message) => self.message(&message),
        }
    }
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

/// Adds the comment above a definition as the object's description.
fn with_comment(mut object: Value, file: &FileDescriptor, path: &[i32]) -> Value {
    let mut locations = file
        .file_descriptor_proto()
        .source_code_info
        .iter()
        .flat_map(|info| &info.location);

    let comment = locations
        .find(|location| location.path == path)
        .and_then(|found| found.leading_comments.as_ref());
    if let (Some(comment), Some(fields)) = (comment, object.as_object_mut()) {
        fields.insert(
            "description".to_owned(),
            comment
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" ")
                .into(),
        );
    }

    object
}

fn error_schema() -> Value {
    let string = json!({ "type": "string" });
    let detail = json!({ "type": "object", "properties": { "type": string, "value": string } });
    json!({
        "type": "object",
        "required": ["code", "message"],
        "properties": {
            "code": string,
            "message": string,
            "reason": string,
            "details": { "type": "array", "items": detail },
        },
    })
}
