//! The JSON Schema of a reply.
//!
//! It uses only what OpenAI, Anthropic and Ollama all support: every field is required, none is nullable, and the root is no union.
//! A model writes fields in the order of the alphabet, so `english` comes before `reply`, and `action` before its fields.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{CURRENT, UNKNOWN};
use crate::request::Names;
use crate::token::Token;
use crate::{Parser, SEGMENT, USER};

/// The most names of each kind. Together they stay far below OpenAI's 1,000 values in a schema.
const MAX_NAMES: usize = 50;
/// The most bytes of names of each kind, so that long names leave room in the prompt.
const MAX_BYTES: usize = 1_000;
const MAX_ATTRIBUTE_BYTES: usize = 40;

/// The names that a model may choose from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Choices {
    attributes: Offered,
    environments: Offered,
    experiments: Offered,
    flags: Offered,
    metrics: Offered,
    segments: Offered,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Offered {
    names: Vec<String>,
    /// They are all that there are, and so the same for every request.
    is_complete: bool,
}

impl Offered {
    /// A provider may take minutes to compile a new schema, so names that depend on the request stay out of it. The node checks them anyway.
    fn schema(&self, others: &[&str]) -> Value {
        match self.is_complete {
            true => one_of_or(&self.names, others),
            false => json!({"type": "string"}),
        }
    }
}

/// All names, if they are few enough, so that the prompt stays the same. Otherwise those that the request may mean come first.
fn offered<'a>(
    all: impl IntoIterator<Item = &'a String>,
    meant: impl FnOnce(&[&'a String]) -> Vec<String>,
) -> Offered {
    let all: Vec<&String> = all.into_iter().collect();
    let are_few =
        all.len() <= MAX_NAMES && all.iter().map(|name| name.len()).sum::<usize>() <= MAX_BYTES;
    let first = if are_few { Vec::new() } else { meant(&all) };

    let mut seen = BTreeSet::new();
    let mut bytes = 0;
    let has_room = |name: &&String| {
        bytes += name.len();
        bytes <= MAX_BYTES
    };

    let names = first
        .iter()
        .chain(all)
        .filter(|name| seen.insert(*name))
        .take(MAX_NAMES)
        .take_while(has_room)
        .cloned()
        .collect();

    Offered {
        names,
        is_complete: are_few,
    }
}

/// Any client can send an attribute with a sentence as its name, which must not reach the model's instructions.
fn is_plain_name(name: &str) -> bool {
    let is_allowed = |character: char| character.is_alphanumeric() || "-_.:$".contains(character);
    name.len() <= MAX_ATTRIBUTE_BYTES && name.chars().all(is_allowed)
}

fn object(properties: Value) -> Value {
    let required: Vec<&String> = properties
        .as_object()
        .into_iter()
        .flat_map(|fields| fields.keys())
        .collect();

    json!({"type": "object", "properties": properties, "required": required, "additionalProperties": false})
}

fn one_of<'a>(names: impl IntoIterator<Item = &'a str>) -> Value {
    let distinct: BTreeSet<&str> = names.into_iter().collect();
    json!({"type": "string", "enum": distinct})
}

fn one_of_or(names: &[String], others: &[&str]) -> Value {
    one_of(
        names
            .iter()
            .map(String::as_str)
            .chain(others.iter().copied()),
    )
}

fn list(items: Value) -> Value {
    json!({"type": "array", "items": items})
}

fn defined(name: &str) -> Value {
    json!({"$ref": format!("#/$defs/{name}")})
}

/// The list `with`, which holds what few requests say. An empty list costs a model less than a field for each.
fn options(names: &[&str]) -> Value {
    let allowed: Vec<Value> = names.iter().map(|name| defined(name)).collect();
    list(json!({"anyOf": allowed}))
}

/// The actions, separated by spaces, that have these fields.
fn shape(actions: &str, mut fields: Value) -> Value {
    if let Some(fields) = fields.as_object_mut() {
        fields.insert("action".to_owned(), one_of(actions.split(' ')));
    }

    object(fields)
}

impl Choices {
    /// The names as the prompt lists them.
    pub fn catalog(&self) -> Value {
        json!({
            "attributes": self.attributes.names,
            "environments": self.environments.names,
            "experiments": self.experiments.names,
            "flags": self.flags.names,
            "metrics": self.metrics.names,
            "segments": self.segments.names,
        })
    }

    /// `tools` are the read-only tools, and `operations` those of a change request.
    pub fn schema(&self, tools: &[String], operations: &[String]) -> Value {
        let text = json!({"type": "string"});
        let number = json!({"type": "number"});
        let [audience, experiment, flag, flags] =
            ["audience", "experiment", "flag", "flags"].map(defined);

        let condition = object(json!({
            "attribute": self.attributes.schema(&[SEGMENT, USER, UNKNOWN]),
            "operator": one_of(["in", "not_in"]),
            "values": list(text.clone()),
        }));
        let operation =
            object(json!({"operation": one_of_or(operations, &[]), "with_arguments": text}));
        let definitions = json!({
            "audience": list(condition),
            "experiment": self.experiments.schema(&[UNKNOWN]),
            "flag": self.flags.schema(&[UNKNOWN]),
            "flags": {"type": "array", "items": flag, "minItems": 1},
            "hours": object(json!({"hours": number})),
            "only": object(json!({"only": {"type": "boolean"}})),
            "percent": object(json!({"percent": number})),
            "start": object(json!({"start": text})),
            "variant": object(json!({"variant": text})),
        });

        let serving = options(&["start", "hours", "variant", "only"]);
        let later_or_partly = options(&["start", "percent"]);
        let shapes = [
            shape(
                "enable rollout",
                json!({"audience": audience, "flags": flags, "percent": number, "with": serving}),
            ),
            shape(
                "disable",
                json!({"audience": audience, "flags": flags, "with": options(&["start", "hours"])}),
            ),
            shape(
                "kill resume pause revert cancel_schedules",
                json!({"flags": flags}),
            ),
            shape(
                "archive",
                json!({"flags": flags, "with": list(defined("start"))}),
            ),
            shape(
                "create",
                json!({"audience": audience, "name": text, "with": later_or_partly}),
            ),
            shape(
                "set_value",
                json!({"audience": audience, "flags": flags, "value": text, "with": later_or_partly}),
            ),
            shape(
                "add_share",
                json!({"audience": audience, "flags": flags, "points": number}),
            ),
            shape(
                "set_owner add_tag remove_tag",
                json!({"flags": flags, "value": text}),
            ),
            shape(
                "add_to_segment remove_from_segment",
                json!({"segment": self.segments.schema(&[UNKNOWN]), "users": list(text.clone())}),
            ),
            shape(
                "create_experiment",
                json!({"flag": flag, "metric": self.metrics.schema(&[UNKNOWN])}),
            ),
            shape(
                "start_experiment pause_experiment stop_experiment",
                json!({"experiment": experiment}),
            ),
            shape(
                "ship_variant",
                json!({"experiment": experiment, "variant": text}),
            ),
            shape("operations", json!({"operations": list(operation)})),
            shape("question", json!({})),
            shape(
                "tool",
                json!({"tool": one_of_or(tools, &[]), "with_arguments": text}),
            ),
            shape("answer clarify", json!({"text": text})),
        ];

        let mut root = object(json!({
            "english": text,
            "environment": self.environments.schema(&[CURRENT]),
            "reply": {"anyOf": shapes},
        }));
        if let Some(root) = root.as_object_mut() {
            root.insert("$defs".to_owned(), definitions);
        }

        root
    }
}

impl Parser {
    /// What a model may choose from for the request `text`. `earlier` is the text of the conversation so far.
    pub fn choices(
        &self,
        text: &str,
        earlier: &str,
        names: &Names,
        environments: &[String],
    ) -> Choices {
        let all_text = format!("{text} {earlier}");
        let words = super::guesses::latin_words(&all_text);
        let named = |all: &[&String]| -> Vec<String> {
            let named = all
                .iter()
                .filter(|name| super::guesses::is_among(name, &words));
            named.map(|name| (*name).clone()).collect()
        };

        let tokens = self.tokens(text).unwrap_or_default();
        let mentioned = tokens
            .iter()
            .filter_map(Token::condition)
            .map(|condition| &condition.attribute);
        let country = self.catalog.country_attribute().to_owned();
        let mut attributes = offered(
            self.catalog
                .attributes
                .keys()
                .filter(|name| is_plain_name(name)),
            named,
        );
        for attribute in mentioned.chain([&country]) {
            if !attributes.names.contains(attribute)
                && ![SEGMENT, USER].contains(&attribute.as_str())
            {
                attributes.names.push(attribute.clone());
            }
        }

        let open_experiments = names
            .experiments
            .iter()
            .filter(|(_, experiment)| !experiment.has_ended);

        Choices {
            attributes,
            environments: offered(environments, named),
            experiments: offered(open_experiments.map(|(key, _)| key), named),
            flags: offered(self.keys.iter(), |all| {
                [self.flags_meant(text), named(all), self.similar_flags(text)].concat()
            }),
            metrics: offered(&self.catalog.metrics, named),
            segments: offered(&self.catalog.segments, named),
        }
    }
}
