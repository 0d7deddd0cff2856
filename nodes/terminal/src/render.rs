//! Messages as text: canonical proto3 JSON, the same as YAML, and back from files; values and numbers for tables.
//!
//! JSON comes from the descriptors and not from hand-written code, so that a field added to the API is printed and
//! read without a change here.

use std::sync::OnceLock;

use featureops_datafile::reading::{open, text_within};
use featureops_flagfile::yaml_of_json;
use featureops_proto::internal::FullName;
use featureops_text::format::{basis_points_of_percent, check_plain_share};
use featureops_text::nearest::nearest;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};

use super::failure::Failure;

/// A public message and its full name, by which its descriptor is found.
pub trait Named: Message + Default {
    const NAME: &'static str;
}

impl<M: FullName + Message + Default> Named for M {
    const NAME: &'static str = M::FULL_NAME;
}

fn descriptor(name: &str) -> Result<MessageDescriptor, Failure> {
    static POOL: OnceLock<Option<DescriptorPool>> = OnceLock::new();
    POOL.get_or_init(|| DescriptorPool::decode(featureops_proto::COMPACT_DESCRIPTORS).ok())
        .as_ref()
        .and_then(|pool| pool.get_message_by_name(name))
        .ok_or_else(|| Failure::internal(format!("no descriptor of {name}")))
}

fn dynamic<M: Named>(message: &M) -> Result<DynamicMessage, Failure> {
    DynamicMessage::decode(descriptor(M::NAME)?, message.encode_to_vec().as_slice())
        .map_err(|error| Failure::internal(format!("{} could not be rendered: {error}", M::NAME)))
}

/// Canonical JSON, indented.
pub fn json<M: Named>(message: &M) -> Result<String, Failure> {
    serde_json::to_string_pretty(&dynamic(message)?)
        .map_err(|error| Failure::internal(error.to_string()))
}

/// JSON as the commands that read files print it: snake-case names, and zeros included.
pub fn snake_case_json<M: Named>(message: &M) -> Result<serde_json::Value, Failure> {
    let options = prost_reflect::SerializeOptions::new()
        .use_proto_field_name(true)
        .skip_default_fields(false);
    let value = dynamic(message)?.serialize_with_options(serde_json::value::Serializer, &options);
    value.map_err(|error| Failure::internal(error.to_string()))
}

/// Canonical JSON on one line, for streams.
pub fn json_line<M: Named>(message: &M) -> Result<String, Failure> {
    serde_json::to_string(&dynamic(message)?).map_err(|error| Failure::internal(error.to_string()))
}

/// The canonical JSON as YAML.
pub fn yaml<M: Named>(message: &M) -> Result<String, Failure> {
    yaml_text(&dynamic(message)?)
}

/// Any value as YAML, which YAML 1.1 and 1.2 read alike; ends with a line's end.
///
/// # Errors
/// It cannot be written.
pub fn yaml_text(value: &impl serde::Serialize) -> Result<String, Failure> {
    let json =
        serde_json::to_string(value).map_err(|error| Failure::internal(error.to_string()))?;
    yaml_of_json(&json).map_err(|error| Failure::internal(error.to_string()))
}

/// Largest definition file.
pub const MAX_FILE_BYTES: u64 = 4 * 1024 * 1024;

/// Reads a message from a file of canonical JSON or YAML (by its ending; `-` is standard input, either).
///
/// # Errors
/// Names the file, and for an unknown field the nearest known one.
pub fn read_message<M: Named>(path: &std::path::Path) -> Result<M, Failure> {
    parse_message(&read_text(path)?)
        .map_err(|message| Failure::usage(format!("{}: {message}", path.display())))
}

/// Reads a definition's text; `-` is standard input.
///
/// # Errors
/// Names the file.
pub fn read_text(path: &std::path::Path) -> Result<String, Failure> {
    read_text_within(path, MAX_FILE_BYTES)
}

/// As [`read_text`], with another bound.
pub fn read_text_within(path: &std::path::Path, bytes_max: u64) -> Result<String, Failure> {
    let read = open(path).and_then(|source| text_within(source, bytes_max, "; split it"));
    read.map_err(|message| Failure::usage(format!("{}: {message}", path.display())))
}

/// Parses canonical JSON or YAML.
pub fn parse_message<M: Named>(text: &str) -> Result<M, String> {
    message_of(parse_object(text)?)
}

/// Parses JSON or YAML. Nesting and aliases are bounded.
pub fn parse_object(text: &str) -> Result<serde_json::Value, String> {
    featureops_flagfile::parse(text)
}

/// The message that canonical JSON holds.
pub fn message_of<M: Named>(parsed: serde_json::Value) -> Result<M, String> {
    let descriptor = descriptor(M::NAME).map_err(|failure| failure.message)?;
    if !parsed.is_object() {
        return Err(format!("must hold one {}", M::NAME));
    }
    let dynamic = DynamicMessage::deserialize(descriptor.clone(), parsed)
        .map_err(|error| with_nearest(&descriptor, &error.to_string()))?;
    M::decode(dynamic.encode_to_vec().as_slice()).map_err(|error| error.to_string())
}

/// Adds the nearest field name to an error about an unknown one.
fn with_nearest(descriptor: &MessageDescriptor, error: &str) -> String {
    let unknown = error
        .split_once("field name '")
        .and_then(|(_, rest)| rest.split_once('\''))
        .map(|(name, _)| name);
    let Some(unknown) = unknown else {
        return error.to_owned();
    };
    let mut names = std::collections::BTreeSet::new();
    field_names(descriptor, &mut names, 0);

    // A tie goes to the longer name, as if a letter was left out: `ruls` means `rules`, and not `rule`.
    let mut names: Vec<&str> = names.iter().map(String::as_str).collect();
    names.sort_by_key(|name| std::cmp::Reverse(name.len()));

    match nearest(unknown, names) {
        Some(near) => format!("{error}; did you mean '{near}'?"),
        None => error.to_owned(),
    }
}

fn field_names(
    descriptor: &MessageDescriptor,
    names: &mut std::collections::BTreeSet<String>,
    depth: usize,
) {
    for field in descriptor.fields() {
        names.insert(field.json_name().to_owned());
        // Definitions nest four deep (flag, rule, condition, value); the bound also ends recursive messages.
        if depth < 4
            && let Some(inner) = field.kind().as_message()
        {
            field_names(inner, names, depth + 1);
        }
    }
}

/// `30%`, or basis points that cannot be mistaken for a percentage, such as `3000`.
pub fn parse_share(text: &str) -> Result<u32, String> {
    let basis_points = match text.strip_suffix('%') {
        Some(percent) => percent.trim().parse().ok().map(basis_points_of_percent),
        None => {
            let number = text.parse::<u32>().ok();
            number.map(check_plain_share).transpose()?.map(f64::from)
        }
    };
    match basis_points.filter(|share| share.fract() == 0.0 && (0.0..=10_000.0).contains(share)) {
        // In range and whole: checked just above.
        Some(share) => Ok(share as u32),
        None => Err("expected a percentage from 0% to 100%, such as 30% or 0.25%".to_owned()),
    }
}

/// Splits the `NAME=VALUE` given to `option`. `form` is what the error says it must look like.
pub fn split_pair<'t>(
    option: &str,
    text: &'t str,
    form: &str,
) -> Result<(&'t str, &'t str), Failure> {
    text.split_once('=')
        .ok_or_else(|| Failure::usage(format!("{option} '{text}' must be {form}")))
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1;
    use featureops_text::format::value_of_json;

    use super::*;

    fn flag() -> v1::Flag {
        v1::Flag {
            name: "environments/production/flags/checkout".into(),
            r#type: v1::ValueType::Boolean.into(),
            variants: [("on".to_owned(), value_of_json(&serde_json::json!(true)))].into(),
            default_variant: Some("on".into()),
            rules: vec![featureops_text::rule::parse_rule(r#"age >= 18 -> on"#, "adults").unwrap()],
            flag_version: 7,
            create_time: Some(prost_types::Timestamp {
                seconds: 1_714_979_289,
                nanos: 0,
            }),
            ..v1::Flag::default()
        }
    }

    #[test]
    fn json_is_canonical() {
        let expected = r#"{"name":"environments/production/flags/checkout","type":"VALUE_TYPE_BOOLEAN","variants":{"on":true},"defaultVariant":"on","rules":[{"id":"adults","conditions":[{"attribute":"age","operator":"GREATER_OR_EQUAL","values":[18.0]}],"variant":"on"}],"flagVersion":"7","createTime":"2024-05-06T07:08:09Z"}"#;
        assert_eq!(json_line(&flag()).unwrap(), expected);
    }

    #[test]
    fn what_is_printed_can_be_read_again() {
        let flag = flag();
        assert_eq!(
            parse_message::<v1::Flag>(&json(&flag).unwrap()).unwrap(),
            flag
        );
        assert_eq!(
            parse_message::<v1::Flag>(&yaml(&flag).unwrap()).unwrap(),
            flag
        );
    }

    #[test]
    fn yaml_reads_the_same_by_the_old_rules_and_ends_its_line() {
        let mut flag = flag();
        let variants = ["on", "Off", "NO", "QonQ", "y"]
            .map(|key| (key.to_owned(), value_of_json(&"on\noff: QQ".into())));
        flag.variants = variants.into();
        let text = yaml(&flag).unwrap();
        assert!(text.ends_with('\n') && !text.ends_with("\n\n"), "{text:?}");
        for line in [
            "  \"on\":",
            "  \"Off\":",
            "  \"NO\":",
            "  \"y\":",
            "  QonQ:",
            "defaultVariant: \"on\"",
            "  variant: \"on\"",
        ] {
            assert!(
                text.lines().any(|found| found.starts_with(line)),
                "{line} in {text}"
            );
        }

        assert_eq!(parse_message::<v1::Flag>(&text).unwrap(), flag);
        assert_eq!(yaml_text(&serde_json::json!({})).unwrap(), "{}\n");
    }

    #[test]
    fn an_unknown_field_is_named_with_its_nearest() {
        let error = parse_message::<v1::Flag>(r#"{"defaultVarient": "on"}"#).unwrap_err();
        assert!(
            error.contains("defaultVarient") && error.contains("did you mean 'defaultVariant'?"),
            "{error}"
        );
        let error = parse_message::<v1::Flag>("rules: [{conditons: []}]").unwrap_err();
        assert!(error.contains("did you mean 'conditions'?"), "{error}");
        assert!(parse_message::<v1::Flag>("[]").is_err());
        assert!(parse_message::<v1::Flag>("").is_err());
    }
}
