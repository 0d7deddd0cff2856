//! The flags file: an environment's definitions as YAML.
//!
//! Entries are the API's messages without their output fields. Rules and clauses are written as text wherever that reads back
//! as the same rule.

use std::collections::BTreeMap;

use featureops_proto::internal::flag::{clear_clocks, definition};
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::metric::Direction;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Environment, Flag, Guard, GuardRule, Metric, Rule, Segment, ValueType};
use featureops_terminal::failure::Failure;
use featureops_terminal::render;
use featureops_terminal::render::Named;
use featureops_text::format::key_of;
use featureops_text::internal::rule_text::{self, default_id};
use featureops_text::rule::{describe_clause, describe_rule_in_percent, parse_clause, parse_rule};
use featureops_values::json;
use serde_json::{Map, Value as Json, json};

pub const SECTIONS: [&str; 5] = ["environment", "segments", "metrics", "flags", "guardrails"];
/// Says that a segment has a list, which is kept as hashes and so cannot be in the file.
pub const HAS_LIST: &str = "hasList";
/// Names the file that has a segment's list.
pub const LIST: &str = "list";

/// An entry's section and key.
pub type Place = (&'static str, String);

/// The entry that a plan names by its path, as in `flags.checkout`. A segment's list is in the section `lists`.
pub fn place_of(path: &str) -> Option<Place> {
    let (name, key) = path.split_once('.')?;
    let mut sections = SECTIONS.into_iter().chain(["lists"]);
    let section = sections.find(|section| *section == name)?;
    Some((section, key.to_owned()))
}

/// Everything in a file, or in an environment, by key.
#[derive(Debug, Default)]
pub struct Definitions {
    pub environment: Option<Environment>,
    pub segments: BTreeMap<String, Segment>,
    pub metrics: BTreeMap<String, Metric>,
    pub flags: BTreeMap<String, Flag>,
    pub guardrails: BTreeMap<String, Guard>,
    /// The users of the segments whose lists a file names.
    pub lists: BTreeMap<String, Vec<String>>,
}

fn fields<M: Named>(message: &M) -> Result<Map<String, Json>, Failure> {
    let mut fields: Map<String, Json> = serde_json::from_str(&render::json_line(message)?)
        .map_err(|error| Failure::internal(error.to_string()))?;
    fields.remove("name");
    Ok(fields)
}

fn inferred_type(flag: &Flag) -> ValueType {
    use prost_types::value::Kind;
    match flag
        .variants
        .values()
        .next()
        .and_then(|value| value.kind.as_ref())
    {
        Some(Kind::BoolValue(_)) => ValueType::Boolean,
        Some(Kind::NumberValue(_)) => ValueType::Number,
        Some(Kind::StringValue(_)) => ValueType::String,
        Some(Kind::StructValue(_) | Kind::ListValue(_)) => ValueType::Object,
        _ => ValueType::Unspecified,
    }
}

/// Text; or text with the name and the buckets that it has no place for; or else `whole`, the message.
fn write_rule(at: usize, rule: &Rule, whole: Json) -> Json {
    let mut plain = Rule {
        name: String::new(),
        ..rule.clone()
    };

    let mut runs = Vec::new();
    if let Some(Serve::Split(split)) = &mut plain.serve {
        runs = std::mem::take(&mut split.runs)
            .iter()
            .map(|run| [run.arm, run.length])
            .collect();

        let fresh = (0..)
            .zip(&split.variants)
            .map(|(arm, variant)| [arm, variant.weight_basis_points])
            .filter(|[_, length]| *length > 0);

        if runs.iter().copied().eq(fresh) {
            runs.clear();
        }
    }

    let described = describe_rule_in_percent(rule);
    let ids = [
        (rule.id == default_id(at)).then(String::new),
        Some(format!("{}: ", rule.id)),
        Some(format!("{}: ", Json::from(rule.id.as_str()))),
    ];

    let mut texts = ids.into_iter().flatten().map(|id| id + &described);
    let Some(text) = texts.find(|text| parse_rule(text, &default_id(at)).as_ref() == Ok(&plain))
    else {
        return whole;
    };

    let more = [
        (!rule.name.is_empty()).then(|| ("name", json!(rule.name))),
        (!runs.is_empty()).then(|| ("buckets", json!(runs))),
    ];

    match more {
        [None, None] => text.into(),
        _ => more
            .into_iter()
            .flatten()
            .chain([("rule", text.into())])
            .collect(),
    }
}

fn write_flag(flag: &Flag) -> Result<Json, Failure> {
    // A file has a ramp's own dates, so applying it neither stops nor hurries the ramp.
    let mut flag = definition(flag);
    clear_clocks(&mut flag.rules);
    let flag = &flag;

    let mut entry = fields(flag)?;
    if flag.r#type() == inferred_type(flag) {
        entry.remove("type");
    } else {
        entry.insert("type".to_owned(), flag.r#type().as_str_name().into());
    }

    entry.remove("floatVariants");
    let value = |variant_value: &prost_types::Value| {
        featureops_evaluation::as_float(variant_value)
            .filter(|_| flag.float_variants)
            .map_or_else(|| json!(json::Json(variant_value)), Json::from)
    };

    entry.insert(
        "variants".to_owned(),
        flag.variants
            .iter()
            .map(|(name, variant_value)| (name.clone(), value(variant_value)))
            .collect(),
    );

    if let Some(Json::Array(rules)) = entry.get_mut("rules") {
        for (at, (written, rule)) in rules.iter_mut().zip(&flag.rules).enumerate() {
            *written = write_rule(at, rule, written.take());
        }
    }

    let is_same_text = |logic: &Json| {
        logic.is_object() && serde_json::to_string(logic).is_ok_and(|text| text == flag.targeting)
    };
    entry.extend(
        serde_json::from_str(&flag.targeting)
            .ok()
            .filter(is_same_text)
            .map(|logic| ("targeting".to_owned(), logic)),
    );

    Ok(entry.into())
}

fn write_segment(segment: &Segment) -> Result<Json, Failure> {
    let mut entry = fields(&featureops_core::definition::segment(segment.clone()))?;
    if let Some(Json::Array(clauses)) = entry.get_mut("clauses") {
        for (written, clause) in clauses.iter_mut().zip(&segment.clauses) {
            let text = describe_clause(&clause.conditions);
            if parse_clause(&text).as_ref() == Ok(&clause.conditions) {
                *written = text.into();
            }
        }
    }
    entry.extend((segment.unit_count > 0).then(|| (HAS_LIST.to_owned(), true.into())));
    Ok(entry.into())
}

/// Takes the entries of a list that are text, or have it under `rule`, and leaves empty messages in their places.
fn take_texts(entry: &mut Json, field: &str) -> Vec<(usize, Json)> {
    let all = entry
        .get_mut(field)
        .and_then(Json::as_array_mut)
        .into_iter()
        .flatten()
        .enumerate();
    all.filter(|(_, element)| element.is_string() || element.get("rule").is_some())
        .map(|(at, element)| (at, std::mem::replace(element, json!({}))))
        .collect()
}

pub fn read_flag(name: String, mut entry: Json) -> Result<Flag, String> {
    let has_type = entry.get("type").is_some();
    let has_point = entry
        .get("variants")
        .and_then(Json::as_object)
        .is_some_and(|all| all.values().any(Json::is_f64));

    let texts = take_texts(&mut entry, "rules");
    crate::flag::definition::easier(&mut entry);
    let mut flag = definition(&Flag {
        name,
        ..render::message_of(entry)?
    });

    for (at, given) in texts {
        let rule =
            rule_text::read(at, &given).map_err(|error| format!("rule {}: {error}", at + 1))?;
        let rule = featureops_core::plan::fitted(rule);
        flag.rules
            .get_mut(at)
            .into_iter()
            .for_each(|listed_rule| *listed_rule = rule.clone());
    }

    flag.float_variants = has_point
        && flag
            .variants
            .values()
            .all(|value| featureops_evaluation::as_integer(value).is_some());

    if !has_type {
        flag.set_type(inferred_type(&flag));
    }
    Ok(flag)
}

pub fn read_segment(name: String, mut entry: Json) -> Result<Segment, String> {
    let has_list = entry
        .as_object_mut()
        .and_then(|fields| fields.remove(HAS_LIST))
        .is_some_and(|field_value| field_value == true);

    let texts = take_texts(&mut entry, "clauses");
    let mut segment = Segment {
        name,
        unit_count: has_list.into(),
        ..featureops_core::definition::segment(render::message_of(entry)?)
    };

    for (at, given) in texts {
        let conditions = parse_clause(given.as_str().unwrap_or_default())
            .map_err(|error| format!("clause {}: {error}", at + 1))?;
        segment
            .clauses
            .get_mut(at)
            .into_iter()
            .for_each(|clause| clause.conditions.clone_from(&conditions));
    }

    Ok(segment)
}

/// Resources by the last part of their names.
pub fn by_key<T>(all: Vec<T>, name: impl Fn(&T) -> &str) -> BTreeMap<String, T> {
    all.into_iter()
        .map(|resource| (key_of(name(&resource)).to_owned(), resource))
        .collect()
}

impl Definitions {
    /// Whether higher is better by the metric that a guardrail reads. `None` for telemetry, and for an unknown metric.
    fn direction_of(&self, rule: &GuardRule) -> Option<bool> {
        let metric = self.metrics.get(&rule.metric)?;
        (rule.source() != Source::Telemetry).then(|| metric.direction() != Direction::LowerIsBetter)
    }

    /// Leaves out each direction that is the metric's, so that an edit of the metric reaches its guardrails.
    fn write_guard(&self, guard: &Guard) -> Result<Json, Failure> {
        let mut guard = featureops_core::definition::guard(guard.clone());
        for rule in &mut guard.rules {
            if rule.bound.is_none() && rule.higher_is_better == self.direction_of(rule) {
                rule.higher_is_better = None;
            }
        }
        fields(&guard).map(Json::from)
    }

    /// The file's sections, in their order.
    pub fn write(&self) -> Result<Vec<(&'static str, Json)>, Failure> {
        fn section<T>(
            all: &BTreeMap<String, T>,
            write: impl Fn(&T) -> Result<Json, Failure>,
        ) -> Result<Json, Failure> {
            all.iter()
                .map(|(key, definition)| Ok((key.clone(), write(definition)?)))
                .collect()
        }

        use featureops_core::definition::{environment, metric};
        let sections = [
            fields(&environment(self.environment.clone().unwrap_or_default()))?.into(),
            section(&self.segments, write_segment)?,
            section(&self.metrics, |stored_metric| {
                fields(&metric(stored_metric.clone())).map(Json::from)
            })?,
            section(&self.flags, write_flag)?,
            section(&self.guardrails, |guard| self.write_guard(guard))?,
        ];

        Ok(SECTIONS
            .into_iter()
            .zip(sections)
            .filter(|(name, section)| *name == "flags" || *section != json!({}))
            .collect())
    }
}
