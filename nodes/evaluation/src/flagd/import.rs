//! Imports a flagd document: the environment's shared parts, its flags, and warnings with their paths.
//!
//! | input | result |
//! |---|---|
//! | invalid JSON, or a default that is not a variant | the document is rejected |
//! | a number beyond ±(2^53 − 1) in values or metadata | rejected: clients would read another number |
//! | a key that is not a valid resource name, or an oversized flag | rejected |
//! | no `flags`, or a flag that is not an object | rejected: a typo would otherwise import an empty set |
//! | `state` missing or invalid | a warning; the flag is enabled, as in flagd |
//! | `targeting` that is not an object, unknown keys, unusual metadata types | a warning; kept if the flag has a field for it |
//! | `targeting` with flagd's operator `resolve` | rejected: it works in flagd, and would fail here |
//! | other `targeting` that does not compile | a warning; the flag evaluates to PARSE_ERROR |
//! | a duplicate key | a warning; the last one wins |
//!
//! Targeting and shared rules are stored as text, with normalized whitespace and integers without a decimal
//! point. Environment settings that the document mentions are replaced, and the others are kept.

use std::collections::BTreeMap;
use std::fmt;

use featureops_proto::internal::cut::Cut;
use featureops_proto::internal::names;
use featureops_proto::v1::{self, ValueType};
use featureops_proto::{Collection, Name};
use prost_types::{Struct, Value};
use serde_json::{Map, Value as Json};

use super::document::{self, Path};
use super::value;
use crate::evaluate::type_of;
use crate::refusal::{CompileError, Outcome, refused, within};
use crate::size::{check_nesting, check_size};
use crate::{compile, limits};

/// The contents of an imported document.
#[derive(Debug, Clone, PartialEq)]
pub struct Imported {
    /// The current environment, updated by the document.
    pub environment: v1::Environment,
    /// Sorted by id, each `imported`.
    pub flags: Vec<v1::Flag>,
    /// In the order of the document's parts; at most [`limits::MAX_WARNINGS`], and one that counts the rest.
    pub warnings: Vec<v1::ImportWarning>,
    /// The number of omitted warnings.
    pub more: usize,
}

impl Imported {
    /// Takes the warnings and the number omitted, so that more can be added before they are [`bounded`]
    /// again.
    #[must_use]
    pub fn take_warnings(&mut self) -> (Vec<v1::ImportWarning>, usize) {
        let mut warnings = std::mem::take(&mut self.warnings);
        let more = std::mem::take(&mut self.more);
        if more > 0 {
            warnings.pop();
        }
        (warnings, more)
    }
}

/// At most [`limits::MAX_WARNINGS`], and one that counts the others and those that were left out before.
#[must_use]
pub fn bounded(mut warnings: Vec<v1::ImportWarning>, mut more: usize) -> Vec<v1::ImportWarning> {
    more += warnings.len().saturating_sub(limits::MAX_WARNINGS);
    warnings.truncate(limits::MAX_WARNINGS);
    if more > 0 {
        let message = format!("{more} more warnings; fix the first ones and import again");
        warnings.push(v1::ImportWarning {
            path: "document".to_owned(),
            message,
            hint: String::new(),
        });
    }
    warnings
}

/// Imports a flagd document into an environment, given its id and current settings.
///
/// # Errors
/// When the document cannot be stored unchanged. The error has the offending path.
pub fn import(text: &str, environment: &str, present: &v1::Environment) -> Outcome<Imported> {
    // Validate the environment's id through an arbitrary flag name.
    if let Err(error) = Name::parse(
        &Name::format(environment, Collection::Flags, "x"),
        Collection::Flags,
    ) {
        return refused("environment", environment, error);
    }

    let document = document::read(text)?;
    let mut warnings = Warnings::default();
    for path in document.duplicates {
        warnings.add(path, "duplicate key; the last one is used");
    }
    let root = Path::Root("");
    let mut environment = v1::Environment {
        name: names::environment(environment),
        ..present.clone()
    };

    let mut flags = None;
    for (key, given) in document.root {
        let path = root.key(&key);
        match key.as_str() {
            "flags" => flags = Some(given),
            "metadata" if given.is_null() => {}
            "metadata" => environment.metadata = metadata(given, path, &mut warnings)?,
            "$evaluators" if given.is_null() => {}
            "$evaluators" => environment.evaluators = evaluators(given, path, &mut warnings)?,
            "$schema" => {}
            _ => warnings.add(path, "not a field of a flagd document; ignored"),
        }
    }

    let Some(flags) = flags else {
        return refused(
            "flags",
            "",
            "the document has no flags; write \"flags\": {} for an empty set",
        );
    };

    let flags = by_key(flags, root.key("flags"), &mut warnings)?;
    let id = environment
        .name
        .strip_prefix(names::ENVIRONMENTS)
        .unwrap_or_default();

    let flags = flags
        .into_iter()
        .map(|(key, given)| flag(&key, given, id, &mut warnings))
        .collect::<Outcome<Vec<_>>>()?;

    for flag in &flags {
        check_served(flag, &environment, &mut warnings)?;
    }
    let more = warnings.more;
    Ok(Imported {
        environment,
        flags,
        warnings: bounded(warnings.kept, more),
        more,
    })
}

/// Warns about the parts of a flag that evaluate to an error.
///
/// # Errors
/// When the flag cannot be served at all, for example with too many variants.
fn check_served(
    flag: &v1::Flag,
    environment: &v1::Environment,
    warnings: &mut Warnings,
) -> Outcome<()> {
    let key = Name::parse(&flag.name, Collection::Flags).map_or("", |name| name.id);
    let located = |error: CompileError| CompileError {
        path: format!("flags.{key}.{}", error.path),
        ..error
    };
    compile::check(flag, environment).map_err(located)?;
    check_nesting(flag, None).map_err(located)?;

    let issues = compile::issues(flag, environment);
    let is_resolve =
        |issue: &&CompileError| issue.value == "resolve" && issue.path.ends_with(".resolve");
    if let Some(issue) = issues.iter().find(is_resolve) {
        let fix = "uses flagd's operator 'resolve', which featureops does not support; return the variant's name instead";
        return refused(&issue.path, "", fix).map_err(located);
    }

    for (path, message) in issues
        .iter()
        .map(compile::warning)
        .chain(super::bucketing_warnings(flag, environment))
    {
        warnings.add(format_args!("flags.{key}.{path}"), message);
    }
    Ok(())
}

#[derive(Default)]
struct Warnings {
    kept: Vec<v1::ImportWarning>,
    more: usize,
}

impl Warnings {
    fn add(&mut self, path: impl fmt::Display, message: impl fmt::Display) {
        if self.kept.len() < limits::MAX_WARNINGS {
            self.kept.push(v1::ImportWarning {
                path: path.to_string(),
                message: message.to_string(),
                hint: String::new(),
            });
        } else {
            self.more += 1;
        }
    }
}

/// The flags by their keys, from a map, or from a list of flags that hold theirs.
fn by_key(given: Json, path: Path<'_>, warnings: &mut Warnings) -> Outcome<BTreeMap<String, Json>> {
    let mut flags = BTreeMap::new();
    match given {
        Json::Object(fields) => flags.extend(fields),
        Json::Array(list) => {
            for (at, mut given) in list.into_iter().enumerate() {
                let entry_path = path.index(at);
                let key = match &mut given {
                    Json::Object(fields) => fields.remove("key"),
                    _ => None,
                };

                let Some(Json::String(key)) = key else {
                    return refused(
                        entry_path.key("key"),
                        "",
                        "a flag in a list must be an object with a string key",
                    );
                };

                let set = |flag: &Json| flag.pointer("/metadata/flagSetId").cloned();
                if flags
                    .get(&key)
                    .is_some_and(|earlier| set(earlier) != set(&given))
                {
                    let fix = "is in two flag sets, and an environment holds one flag per key; choose one set at a time, \
                               and import each into its own environment";
                    return refused(entry_path.key("key"), key, fix);
                }

                if flags.insert(key, given).is_some() {
                    warnings.add(
                        entry_path.key("key"),
                        "duplicate flag key; the last one is used",
                    );
                }
            }
        }
        other => {
            return refused(
                path,
                kind_of(&other),
                "flags must be an object by key, or a list of flags with keys",
            );
        }
    }

    within(path, flags.len(), limits::MAX_DOCUMENT_FLAGS, "flags")?;
    Ok(flags)
}

/// Converts one flag's entry, ignoring warnings.
pub(super) fn entry(key: &str, given: Json, environment: &str) -> Outcome<v1::Flag> {
    flag(key, given, environment, &mut Warnings::default())
}

fn flag(key: &str, given: Json, environment: &str, warnings: &mut Warnings) -> Outcome<v1::Flag> {
    let (root, flags);
    root = Path::Root("");
    flags = root.key("flags");
    let path = flags.key(key);
    let name = Name::format(environment, Collection::Flags, key);
    if Name::parse(&name, Collection::Flags).is_err() {
        let hint = "a flag's key must have 1 to 128 letters, digits or . _ - : (rename the flag)";
        return refused(path, key, hint);
    }

    let Json::Object(fields) = given else {
        return refused(path, kind_of(&given), "a flag must be an object");
    };
    let mut flag = v1::Flag {
        name,
        imported: true,
        ..v1::Flag::default()
    };

    let mut state = None;
    let mut default = Json::Null;
    let text = |given: &Json| given.as_str().map(str::to_owned);
    for (part, given) in fields {
        let part_path = path.key(&part);
        match part.as_str() {
            "state" => state = Some(given),
            "variants" => {
                let typed = given
                    .as_object()
                    .into_iter()
                    .flatten()
                    .any(|(_, value)| value.is_f64());

                flag.variants = variants(given, part_path, warnings)?;
                flag.float_variants = typed
                    && flag
                        .variants
                        .values()
                        .all(|value| crate::as_integer(value).is_some());
            }
            "defaultVariant" => default = given,
            "targeting" => flag.targeting = targeting(given, part_path, warnings)?,
            "metadata" => flag.metadata = metadata(given, part_path, warnings)?,
            "description" | "safeVariant" | "tags" | "owner" | "purpose" | "origin"
                if given.is_null() => {}
            "forClients" if given.is_boolean() => flag.for_clients = given == true,
            "owner" if given.is_string() => flag.owner = text(&given).unwrap_or_default(),
            "purpose" => match text(&given)
                .and_then(|name| v1::Purpose::from_str_name(&name.to_uppercase()))
            {
                Some(purpose) => flag.set_purpose(purpose),
                None => warnings.add(
                    part_path,
                    "not release, experiment, operational or permanent; ignored",
                ),
            },
            "origin" if given.is_object() => {
                flag.origin = Some(origin(&given, part_path, warnings))
            }
            "description" if given.is_string() => {
                flag.description = text(&given).unwrap_or_default()
            }
            "safeVariant" if given.is_string() => flag.safe_variant = text(&given),
            "tags"
                if given
                    .as_array()
                    .is_some_and(|tags| tags.iter().all(Json::is_string)) =>
            {
                flag.tags = given
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter_map(text)
                    .collect();
            }
            _ => warnings.add(part_path, "not a field of a flag; ignored"),
        }
    }

    flag.disabled = match state {
        Some(Json::String(state)) if state == "ENABLED" => false,
        Some(Json::String(state)) if state == "DISABLED" => true,
        odd => {
            let found = odd.map_or_else(|| "missing".to_owned(), |odd| clip(&odd));
            let message = format!("{found} is not ENABLED or DISABLED; treated as ENABLED");
            warnings.add(path.key("state"), message);
            false
        }
    };

    flag.default_variant = default_variant(
        default,
        &flag.variants,
        path.key("defaultVariant"),
        warnings,
    )?;

    flag.r#type = common_type(&flag.variants).into();
    check_flag_size(&flag, path)?;
    Ok(flag)
}

fn origin(given: &Json, path: Path<'_>, warnings: &mut Warnings) -> v1::FlagOrigin {
    const MAX_NAME_CHARS: usize = 64;
    let name = |field| {
        given
            .get(field)
            .and_then(Json::as_str)
            .unwrap_or_default()
            .chars()
            .take(MAX_NAME_CHARS)
    };

    let [create_time, update_time] = ["createTime", "updateTime"].map(|field| {
        let written = given.get(field).filter(|written| !written.is_null())?;
        let time = written
            .as_str()
            .and_then(|text| text.parse::<prost_types::Timestamp>().ok());

        // Exports write the year 1 or 1970 for a date that they do not know.
        let time = time.filter(|time| (86_400..253_402_300_800).contains(&time.seconds));
        if time.is_none() {
            warnings.add(path.key(field), "not an RFC 3339 time after 1970; ignored");
        }
        time
    });

    v1::FlagOrigin {
        source: name("source").collect(),
        r#type: name("type").collect(),
        create_time,
        update_time,
        stale: given.get("stale") == Some(&Json::Bool(true)),
    }
}

fn variants(
    given: Json,
    path: Path<'_>,
    warnings: &mut Warnings,
) -> Outcome<BTreeMap<String, Value>> {
    let Json::Object(fields) = given else {
        warnings.add(
            path,
            format_args!(
                "{}, not an object; the flag has no variants",
                kind_of(&given)
            ),
        );

        return Ok(BTreeMap::new());
    };

    fields
        .into_iter()
        .map(|(name, given)| {
            let value = value::from_json(given, path.key(&name), 1)?;
            Ok((name, value))
        })
        .collect()
}

/// `None` when the caller's code default is to be used.
fn default_variant(
    given: Json,
    variants: &BTreeMap<String, Value>,
    path: Path<'_>,
    warnings: &mut Warnings,
) -> Outcome<Option<String>> {
    let name = match given {
        Json::Null => return Ok(None),
        Json::String(name) if name.is_empty() => return Ok(None),
        Json::String(name) => name,
        // Use its text, as for a boolean targeting result.
        Json::Bool(name) => {
            warnings.add(path, format_args!("a boolean; treated as \"{name}\""));
            name.to_string()
        }
        other => {
            return refused(
                path,
                kind_of(&other),
                "the default must be a variant name, as a string",
            );
        }
    };

    if !variants.contains_key(&name) {
        let known = if variants.is_empty() {
            "none".to_owned()
        } else {
            Cut::new(variants.keys(), 8).joined(", ")
        };

        return refused(
            path,
            name,
            format_args!("no such variant; this flag has {known}"),
        );
    }

    Ok(Some(name))
}

/// The rule's text; empty when there is none.
fn targeting(given: Json, path: Path<'_>, warnings: &mut Warnings) -> Outcome<String> {
    match &given {
        Json::Null => return Ok(String::new()),
        Json::Object(fields) if fields.is_empty() => return Ok(String::new()),
        Json::Object(_) => {}
        other => warnings.add(
            path,
            format_args!("{}, not an object of JsonLogic", kind_of(other)),
        ),
    }
    let text = rule_text(given, path, warnings);
    within(
        path,
        text.len(),
        limits::MAX_FLAG_BYTES,
        "bytes of targeting",
    )?;
    Ok(text)
}

fn rule_text(mut rule: Json, path: Path<'_>, warnings: &mut Warnings) -> String {
    value::normalize(&mut rule, path, &mut |path, number| {
        warnings.add(
            path,
            format_args!("{number} is beyond 2^53 - 1, so clients cannot compare it exactly"),
        );
    });
    rule.to_string()
}

fn evaluators(
    given: Json,
    path: Path<'_>,
    warnings: &mut Warnings,
) -> Outcome<BTreeMap<String, String>> {
    let Json::Object(fields) = given else {
        warnings.add(
            path,
            format_args!(
                "{}, not an object; there are no shared rules",
                kind_of(&given)
            ),
        );

        return Ok(BTreeMap::new());
    };

    within(path, fields.len(), limits::MAX_EVALUATORS, "shared rules")?;
    if fields.contains_key("$evaluators") {
        let hint = "shared rules are nested one level too deep; expected {\"$evaluators\": {\"NAME\": {...}}}";
        return refused(path.key("$evaluators"), "$evaluators", hint);
    }

    fields
        .into_iter()
        .map(|(name, rule)| {
            let rule_path = path.key(&name);
            if !rule.is_object() {
                warnings.add(
                    rule_path,
                    format_args!("{}, not an object of JsonLogic", kind_of(&rule)),
                );
            }

            let text = rule_text(rule, rule_path, warnings);
            within(
                rule_path,
                text.len(),
                limits::MAX_FLAG_BYTES,
                "bytes of a shared rule",
            )?;

            Ok((name, text))
        })
        .collect()
}

fn metadata(given: Json, path: Path<'_>, warnings: &mut Warnings) -> Outcome<Option<Struct>> {
    let fields: Map<String, Json> = match given {
        Json::Null => return Ok(None),
        Json::Object(fields) => fields,
        other => {
            warnings.add(
                path,
                format_args!("{}, not an object; ignored", kind_of(&other)),
            );

            return Ok(None);
        }
    };

    for (key, value) in &fields {
        if !matches!(value, Json::String(_) | Json::Number(_) | Json::Bool(_)) {
            let found = kind_of(value);
            warnings.add(
                path.key(key),
                format_args!("{found}; metadata values must be strings, numbers or booleans"),
            );
        }
    }

    value::fields_of(fields, path, 1).map(Some)
}

/// The type of all variants, or `Unspecified`.
fn common_type(variants: &BTreeMap<String, Value>) -> ValueType {
    let mut types = variants.values().map(type_of);
    let first = types.next().unwrap_or_default();
    if types.all(|other| other == first) {
        first
    } else {
        ValueType::Unspecified
    }
}

fn check_flag_size(flag: &v1::Flag, path: Path<'_>) -> Outcome<()> {
    check_size(flag).map_err(|error| CompileError {
        path: path.to_string(),
        ..error
    })?;
    let bytes = flag.metadata.as_ref().map_or(0, |metadata| {
        value::object_to_json(metadata).to_string().len()
    });
    within(
        path.key("metadata"),
        bytes,
        limits::MAX_FLAG_BYTES,
        "bytes of metadata",
    )
}

const fn kind_of(json: &Json) -> &'static str {
    match json {
        Json::Null => "null",
        Json::Bool(_) => "a boolean",
        Json::Number(_) => "a number",
        Json::String(_) => "a string",
        Json::Array(_) => "a list",
        Json::Object(_) => "an object",
    }
}

fn clip(json: &Json) -> String {
    match json {
        Json::String(text) => format!("'{}'", text.chars().take(80).collect::<String>()),
        other => kind_of(other).to_owned(),
    }
}
