//! Collects converted flags, their segments and notes, in both [forms](crate::forms).

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::internal::units::DAY_SECONDS;
use jiff::Timestamp;
use serde_json::{Map, Value, json};

use crate::fields::{Fields, entries, plain};
use crate::forms::{self, Form, both, or_impossible, view};
use crate::import::StoredSegments;
use crate::logic::{all, is_text, present, relation};
use crate::{FlagFile, Note, Result, Vendor, flagd, lifecycle, segments};

// The importer's limits. A flag beyond them is skipped here, so that it does not fail the whole import.
const MAX_VARIANTS: usize = 64;
const MAX_BYTES: usize = 250 << 10;
const MAX_NAME_BYTES: usize = 128;
/// Levels of segments and prerequisites. This also ends cycles.
const MAX_NESTING: usize = 12;
/// Total weight of a split.
const WHOLE: f64 = 100_000.0;

/// One converted flag.
#[derive(Default)]
pub(crate) struct Flag {
    pub variants: Map<String, Value>,
    /// Gives a variant's name, or null for the caller's code default.
    pub rule: Value,
    /// The variant served while the flag is off, or null. It becomes the safe variant.
    pub off: Value,
}

impl Flag {
    pub fn boolean(rule: Value) -> Self {
        let variants = Map::from_iter([
            ("on".to_owned(), true.into()),
            ("off".to_owned(), false.into()),
        ]);
        Self {
            variants,
            rule,
            off: on_off(false),
        }
    }

    /// Adds a variant and returns its name. Without a name it is named after its value.
    pub fn variant(&mut self, name: &str, value: &Value) -> Value {
        let base = match value {
            Value::Null => return Value::Null,
            Value::Bool(on) => plain(&on_off(*on)),
            _ if !name.is_empty() => name.to_owned(),
            Value::String(_) | Value::Number(_) => plain(value),
            _ => String::new(),
        };
        let usable =
            (1..MAX_NAME_BYTES - 8).contains(&base.len()) && !base.contains(char::is_control);
        let base = if usable { base } else { "value".to_owned() };
        let mut name = base.clone();
        for suffix in 2..=MAX_VARIANTS + 2 {
            if self.variants.entry(&name).or_insert_with(|| value.clone()) == value {
                break;
            }
            name = format!("{base}-{suffix}");
        }
        name.into()
    }
}

pub(crate) fn on_off(on: bool) -> Value {
    if on { "on" } else { "off" }.into()
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Remark {
    pub text: String,
    /// It is true only of the JsonLogic form.
    pub is_of_logic: bool,
}

/// The remark on a split, because JsonLogic cannot hash as a vendor does.
pub(crate) const OTHER_BUCKETS: &str =
    "percentages are kept, but users fall into different buckets";

pub(crate) struct Converted {
    pub key: String,
    /// A flagd entry without targeting or a default.
    pub entry: Value,
    /// The native view of its rule.
    pub native: Result<Value>,
    /// The whole flagd entry.
    pub logic: Result<Value>,
    pub notes: BTreeSet<Remark>,
}

/// A segment or a copied prerequisite.
struct Shared {
    native: Result<Value>,
    logic: Result<Value>,
    notes: BTreeSet<Remark>,
}

#[derive(Default)]
pub(crate) struct Builder {
    pub flags: Vec<Converted>,
    pub skipped: Vec<Note>,
    /// The keys of flags that are archived in the export.
    pub archived: Vec<String>,
    /// The project or namespace of the whole export, if it names one.
    pub project: String,
    /// By key, for the flags that name their own.
    pub projects: BTreeMap<String, String>,
    /// Of prerequisites, by key.
    pub variants: BTreeMap<String, Map<String, Value>>,
    /// The export has only the values of its variants.
    pub lacks_variant_names: bool,
    /// The ids of the segments that flags take from the environment, because the export lacks them.
    pub borrowed_segments: BTreeSet<String>,
    /// Segments of the export that cannot be converted.
    pub skipped_segments: Vec<Note>,
    /// By a segment's id: the saved group of GrowthBook that it stands for.
    pub groups: BTreeMap<String, String>,
    /// The parts of the export that have no place here.
    pub unread: Vec<Note>,
    /// The environment that the export is from, if it names one.
    pub environment: String,
    stored_segments: StoredSegments,
    keys: BTreeSet<String>,
    shared: BTreeMap<String, Shared>,
    /// By a native segment's id: its name in `shared`.
    segments: BTreeMap<String, String>,
    /// By a segment's name in `shared`.
    descriptions: BTreeMap<String, String>,
    /// What is converted from now on is used by no flag, and needs no JsonLogic.
    are_flags_done: bool,
    depth: usize,
    /// The size of the flags' rules so far, as JSON in both forms, and its limit.
    rule_bytes: usize,
    max_rule_bytes: usize,
    /// The size so far of the flags that are too large as JsonLogic. They are skipped beyond the limit, so that the others are imported.
    oversized_bytes: usize,
    /// Notes about the flag being converted.
    pending: BTreeSet<Remark>,
}

impl Builder {
    /// A list that many flags share may be copied into each, so their rules are limited to a multiple of the file's size.
    pub fn for_file(bytes: usize, stored_segments: StoredSegments) -> Self {
        Self {
            stored_segments,
            max_rule_bytes: (32 << 20) + 16 * bytes,
            ..Self::default()
        }
    }

    pub fn check_size(&self) -> Result<()> {
        if self.rule_bytes > self.max_rule_bytes {
            return Err(format!(
                "its rules grow beyond {} MiB, because many flags copy a long list; export fewer flags at a time",
                self.max_rule_bytes >> 20
            ));
        }
        Ok(())
    }

    pub fn note(&mut self, message: impl Into<String>) {
        self.pending.insert(Remark {
            text: message.into(),
            is_of_logic: false,
        });
    }

    fn note_of_logic(&mut self, message: impl Into<String>) {
        self.pending.insert(Remark {
            text: message.into(),
            is_of_logic: true,
        });
    }

    /// Reports an export that is one page of a longer list.
    pub fn more_pages(&mut self) {
        let message = "this is one page of a longer list; import the other pages too".to_owned();
        self.skipped.push(Note {
            path: "document".to_owned(),
            message,
        });
    }

    /// Adds a flag with the description and tags of `source`, or records why it is skipped.
    pub fn add(
        &mut self,
        key: &str,
        source: &Value,
        convert: impl FnOnce(&mut Self) -> Result<Flag>,
    ) {
        if self.check_size().is_err() {
            return;
        }
        let flag = self
            .check_key(key)
            .and_then(|()| convert(self))
            .and_then(|flag| Ok((entry(&flag, source)?, flag)));

        let notes = std::mem::take(&mut self.pending);
        match flag {
            Ok((entry, Flag { rule, off, .. })) => {
                let logic = view(&rule, Form::Logic)
                    .and_then(|rule| with_targeting(entry.clone(), rule, &off));
                let bytes = rule.to_string().len();
                match &logic {
                    Err(reason) if bytes > MAX_BYTES => {
                        self.oversized_bytes += bytes;
                        if self.oversized_bytes > self.max_rule_bytes {
                            return self.skip(key, reason);
                        }
                    }
                    _ => self.rule_bytes += bytes,
                }

                self.keys.insert(key.to_owned());
                self.flags.push(Converted {
                    key: key.to_owned(),
                    entry,
                    native: view(&rule, Form::Native),
                    logic,
                    notes,
                });
            }
            Err(reason) => self.skip(key, &reason),
        }
    }

    fn skip(&mut self, key: &str, reason: &str) {
        self.skipped.push(Note {
            path: format!("flags.{key}"),
            message: format!("skipped: {reason}"),
        });
    }

    /// Gives a flag that was just added the type, owner and dates of `source`.
    pub fn describe(&mut self, key: &str, vendor: Vendor, source: &Value, environment: &str) {
        let Some(added) = self
            .flags
            .last_mut()
            .filter(|last_flag| last_flag.key == key)
        else {
            return;
        };

        for entry in [&mut added.entry]
            .into_iter()
            .chain(&mut added.logic)
            .filter_map(Value::as_object_mut)
        {
            for (field, value) in lifecycle::of(vendor, source, environment) {
                entry.entry(field).or_insert(value);
            }
            if !matches!(self.project.as_str(), "" | "default") {
                entry
                    .entry("owner")
                    .or_insert_with(|| self.project.clone().into());
            }
        }

        self.projects
            .extend(lifecycle::project(source).map(|project| (key.to_owned(), project.to_owned())));
    }

    fn check_key(&self, key: &str) -> Result<()> {
        let allowed = key
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || "._-:".contains(character));
        if !allowed || key.len() > MAX_NAME_BYTES || matches!(key, "" | "." | "..") {
            return Err(
                "a key has 1 to 128 letters, digits or . _ - : characters; rename it".to_owned(),
            );
        }
        if self.keys.contains(key) {
            return Err("an earlier flag in the file has the same key".to_owned());
        }
        Ok(())
    }

    /// Converts a segment or prerequisite once, and returns a reference to its JsonLogic.
    pub fn shared(
        &mut self,
        name: String,
        convert: impl FnOnce(&mut Self) -> Result<Value>,
    ) -> Result<Value> {
        if !self.shared.contains_key(&name) {
            if self.depth >= MAX_NESTING {
                return Err(format!(
                    "{name} is circular or nested more than {MAX_NESTING} levels deep"
                ));
            }

            let outer = std::mem::take(&mut self.pending);
            self.depth += 1;
            let rule = convert(self);
            self.depth -= 1;
            let notes = std::mem::replace(&mut self.pending, outer);
            let rule = rule?;
            let logic = if self.are_flags_done {
                Err("no flag uses it".to_owned())
            } else {
                view(&rule, Form::Logic).and_then(|rule| within_size(rule, &name))
            };

            self.shared.insert(
                name.clone(),
                Shared {
                    native: view(&rule, Form::Native),
                    logic,
                    notes,
                },
            );
        }

        let Some(shared) = self.shared.get(&name) else {
            return Err(format!("{name} is missing"));
        };
        self.pending.extend(shared.notes.iter().cloned());
        Ok(or_impossible(shared.logic.clone().map(|rule| {
            if rule.is_object() {
                json!({"$ref": name})
            } else {
                rule
            }
        })))
    }

    /// Converts a segment once, and returns the test for its members. Its id here is made from `title`.
    pub fn segment(
        &mut self,
        key: &str,
        title: &str,
        convert: impl FnOnce(&mut Self) -> Result<Value>,
    ) -> Result<Value> {
        let name = format!("segment:{key}");
        let logic = self.shared(name.clone(), convert)?;
        let ids = [slug(title), format!("segment-{}", slug(key))]
            .into_iter()
            .chain((2..).map(|number| format!("segment-{number}")));
        let is_free = |id: &String| {
            featureops_proto::check_id(id).is_ok()
                && self
                    .segments
                    .get(id)
                    .is_none_or(|known_name| *known_name == name)
        };

        let id = ids.into_iter().find(is_free).unwrap_or_default();
        self.segments.insert(id.clone(), name);
        Ok(both(json!({forms::SEGMENT: id}), logic))
    }

    /// Converts a segment whether or not a flag uses it, or records why that fails. It must be called after the last flag.
    pub fn add_segment(&mut self, name: &str, convert: impl FnOnce(&mut Self) -> Result<Value>) {
        self.are_flags_done = true;
        if let Err(reason) = convert(self) {
            self.skipped_segments
                .push(segments::skipped_note(name, &reason));
        }
        self.pending.clear();
    }

    /// Gives a segment the description of `source`.
    pub fn describe_segment(&mut self, key: &str, source: &Value) {
        let description = source.text("description").to_owned();
        self.descriptions
            .insert(format!("segment:{key}"), description);
    }

    pub fn segment_description(&self, id: &str) -> &str {
        let name = self.segments.get(id);
        name.and_then(|name| self.descriptions.get(name))
            .map_or("", String::as_str)
    }

    pub fn segment_ids(&self) -> impl Iterator<Item = &str> {
        self.segments.keys().map(String::as_str)
    }

    /// What is to be said of a segment's native form.
    pub fn segment_notes(&self, id: &str) -> impl Iterator<Item = String> {
        let shared = self.segments.get(id).and_then(|name| self.shared.get(name));
        shared
            .into_iter()
            .flat_map(|segment| &segment.notes)
            .filter(|remark| !remark.is_of_logic)
            .map(|remark| remark.text.clone())
    }

    /// Names the lists and objects at the top of an export, apart from the `known` ones.
    pub fn name_unread(&mut self, root: &Value, known: &[&str]) {
        for (field, content) in root.as_object().into_iter().flatten() {
            let is_encrypted = field.starts_with("encrypted") && !plain(content).is_empty();
            let has_content = entries(content).next().is_some() || is_encrypted;
            if has_content && !known.contains(&field.as_str()) {
                self.unread.push(Note {
                    path: field.clone(),
                    message: "this part of the file is not imported".to_owned(),
                });
            }
        }
    }

    /// The test for a segment that an earlier import brought. Without one, `missing` is the error.
    pub fn stored_segment(&mut self, key: &str, missing: String) -> Result<Value> {
        let id = slug(key);
        if !self.stored_segments.has(&id) {
            return Err(missing);
        }

        self.borrowed_segments.insert(id.clone());
        Ok(both(
            json!({forms::SEGMENT: id}),
            forms::impossible(missing),
        ))
    }

    /// The native view of a segment's test.
    pub fn segment_test(&self, id: &str) -> Result<Value> {
        self.segments
            .get(id)
            .and_then(|name| self.shared.get(name))
            .ok_or("it is not in the file")?
            .native
            .clone()
    }

    pub fn prerequisite(
        &mut self,
        key: &str,
        convert: impl FnOnce(&mut Self) -> Result<Value>,
    ) -> Result<Value> {
        self.note_of_logic(format!(
            "prerequisite '{key}' is copied; later changes to that flag do not affect this one"
        ));
        let outer = self.pending.clone();
        let copy = self.shared(format!("prerequisite:{key}"), convert);
        let copied = std::mem::replace(&mut self.pending, outer.clone());
        self.pending
            .extend(copied.difference(&outer).map(|remark| Remark {
                is_of_logic: true,
                ..remark.clone()
            }));
        copy
    }

    /// The rule of a flag that is switched off. In JsonLogic its targeting is kept behind a constant, to be switched on later.
    pub fn switched_off(&mut self, rule: Result<Value>, off: &Value) -> Value {
        let native = rule.clone().and_then(|rule| view(&rule, Form::Native));
        let logic = match rule.and_then(|rule| view(&rule, Form::Logic)) {
            Ok(rule) if rule.is_object() => {
                self.note_of_logic(
                    "is off; to turn it on, change the leading `false` in its targeting to `true`",
                );
                json!({"if": [false, rule, off]})
            }
            Ok(_) => off.clone(),
            Err(reason) => {
                self.pending.insert(Remark {
                    text: format!("is off, and its rules are left out: {reason}"),
                    is_of_logic: true,
                });

                if let Err(reason) = &native {
                    self.note(format!("is off, and its rules are left out: {reason}"));
                    return both(forms::off(off.clone(), true), off.clone());
                }

                off.clone()
            }
        };

        both(forms::off(or_impossible(native), true), logic)
    }

    /// Splits users between results in proportion to their weights.
    pub fn split(&mut self, seed: &str, by: &Value, mut shares: Vec<(Value, f64)>) -> Value {
        shares.retain(|(_, weight)| *weight > 0.0);
        if shares.len() < 2 {
            return shares.pop().map_or(Value::Null, |(result, _)| result);
        }
        self.note_of_logic(OTHER_BUCKETS);
        let total: f64 = shares.iter().map(|(_, weight)| weight).sum();
        let mut arguments = vec![json!({"cat": [format!("{seed}:"), by]})];
        arguments.extend(
            shares
                .iter()
                .map(|(result, weight)| json!([result, (weight / total * WHOLE).round() as u32])),
        );
        json!({"fractional": arguments})
    }

    /// Holds for users whose bucket lies between two fractions of 1.
    pub fn in_range(&mut self, seed: &str, by: &Value, from: f64, to: f64) -> Value {
        let shares = [("out", from), ("in", to - from), ("out", 1.0 - to)];
        match self.split(
            seed,
            by,
            shares.map(|(name, share)| (name.into(), share)).into(),
        ) {
            Value::String(constant) => Value::Bool(constant == "in"),
            bucket => all([present(by), json!({"==": [bucket, "in"]})]),
        }
    }

    /// Compares an attribute that holds a date or an RFC 3339 time. The dialect has no dates, but UTC times sort as text.
    pub fn compare_time(
        &mut self,
        subject: &Value,
        operator: &str,
        time: Timestamp,
    ) -> Result<Value> {
        self.note_of_logic(
            "times are compared to the second; a date or a time without an offset is accepted as UTC",
        );
        let relation = relation(operator)?;
        let padded = json!({"substr": [{"cat": [subject, "T00:00:00"]}, 0, 19]});
        let is_date = json!({"===": [{"substr": [padded, 10, 1]}, "T"]});
        let limit = time.strftime("%Y-%m-%dT%H:%M:%S").to_string();
        let marks = json!({"cat": [{"substr": [subject, -6, 1]}, {"substr": [subject, -3, 1]}]});
        let with_offset = json!({relation: [seconds_after(subject, time), 0]});
        let test = json!({"if": [{"in": [marks, ["+:", "-:"]]}, with_offset, {relation: [padded, limit]}]});
        Ok(both(
            forms::ordered(subject, relation, time.to_string().into()),
            all([is_text(subject), is_date, test]),
        ))
    }

    /// Compares a version. Every vendor accepts other irregular versions than `sem_ver` does.
    pub fn compare_version(
        &mut self,
        subject: &Value,
        operator: &str,
        target: &str,
    ) -> Result<Value> {
        let core = target.split(['-', '+']).next().unwrap_or_default();
        let is_number = |part: &str| {
            part.parse::<u64>()
                .is_ok_and(|number| number.to_string() == part)
        };

        let shortest = if core == target { 1 } else { 3 };
        if !core.split('.').all(is_number) || !(shortest..=3).contains(&core.split('.').count()) {
            return Err(format!(
                "'{target}' is not a semantic version; write it like 1.2.0 or 1.2.0-rc.1"
            ));
        }

        self.note_of_logic(
            "attributes such as v1.2.3 and 1.2 count as versions, but 1.2-rc, 1.02.3 and 1.2.3.4 never match",
        );
        Ok(json!({"sem_ver": [subject, relation(operator)?.replace("==", "="), target]}))
    }

    /// A flagd document of these entries, with the shared rules if any entry may need them.
    pub fn document(&self, flags: Map<String, Value>) -> Value {
        let is_needed = flags
            .values()
            .any(|entry| entry.at("targeting").is_object());
        let rules = self.shared.iter().filter_map(|(name, shared_rule)| {
            Some((name.clone(), shared_rule.logic.clone().ok()?))
        });
        flagd::document(
            flags,
            rules
                .filter(|(_, rule)| is_needed && rule.is_object())
                .collect(),
        )
    }

    /// Gives a file all flags in their JsonLogic form.
    pub fn finish(self, file: &mut FlagFile) {
        let mut flags = Map::new();
        let mut notes = Vec::new();
        for flag in &self.flags {
            let note = |message| Note {
                path: format!("flags.{}", flag.key),
                message,
            };

            match &flag.logic {
                Ok(entry) => {
                    flags.insert(flag.key.clone(), entry.clone());
                    notes.extend(
                        flag.notes
                            .iter()
                            .map(|remark| &remark.text)
                            .collect::<BTreeSet<_>>()
                            .into_iter()
                            .cloned()
                            .map(note),
                    );
                }
                Err(reason) => file.skipped.push(note(format!("skipped: {reason}"))),
            }
        }

        file.document = self.document(flags);
        file.skipped.extend(self.skipped);
        file.notes.splice(..0, notes);
    }
}

/// A segment's id for its name in the export.
fn slug(text: &str) -> String {
    let words = text
        .split(|character: char| !character.is_ascii_alphanumeric() && !"._-".contains(character))
        .filter(|word| !word.is_empty());
    format!("{:.100}", words.collect::<Vec<_>>().join("-"))
}

/// Seconds from `time` to an RFC 3339 time with an offset. More than a day apart, only the sign is exact.
fn seconds_after(subject: &Value, time: Timestamp) -> Value {
    let part = |at: i32, length: i32| json!({"substr": [subject, at, length]});
    let scaled = |at: i32, unit: i32| json!({"*": [part(at, 2), unit]});
    let mut days = Vec::new();
    for shift in [-2 * DAY_SECONDS, -DAY_SECONDS, 0, DAY_SECONDS] {
        let day = Timestamp::from_second(time.as_second() + shift).unwrap_or(time);
        let date = day.strftime("%Y-%m-%d").to_string();
        days.extend([json!({"<=": [part(0, 10), date]}), json!(shift)]);
    }
    days.push(json!(2 * DAY_SECONDS));
    let sign = json!({"if": [{"===": [part(-6, 1), "-"]}, 1, -1]});
    let to_utc = json!({"*": [sign, {"+": [scaled(-5, 3_600), scaled(-2, 60)]}]});
    let start = -time.as_second().rem_euclid(DAY_SECONDS);
    json!({"+": [{"if": days}, scaled(11, 3_600), scaled(14, 60), scaled(17, 1), to_utc, start]})
}

/// Unix milliseconds, an RFC 3339 time or a date.
pub(crate) fn timestamp(value: &Value) -> Result<Timestamp> {
    let text = plain(value);
    let time = match value.as_f64() {
        Some(ms) => Timestamp::from_millisecond(ms as i64).ok(),
        None => ["", "Z", "T00:00:00Z"]
            .iter()
            .find_map(|ending| format!("{text}{ending}").parse().ok()),
    };
    time.ok_or_else(|| format!("{value} is not a time"))
}

fn entry(Flag { variants, off, .. }: &Flag, source: &Value) -> Result<Value> {
    if !(1..=MAX_VARIANTS).contains(&variants.len()) {
        return Err(format!(
            "it has {} values, and a flag needs 1 to {MAX_VARIANTS}",
            variants.len()
        ));
    }
    let tags = source
        .list("tags")?
        .iter()
        .map(|tag| plain(tag.get("value").unwrap_or(tag)));
    Ok(json!({
        "state": "ENABLED", "variants": variants, "safeVariant": off,
        "description": source.text("description"), "tags": tags.collect::<Value>(),
    }))
}

fn with_targeting(mut entry: Value, mut rule: Value, off: &Value) -> Result<Value> {
    // The last branch becomes the default variant, which leaves its traffic open to an experiment.
    let default = if may_be_null(&rule) {
        Value::Null
    } else if rule.is_string() {
        rule.take()
    } else {
        let last = rule
            .get_mut("if")
            .and_then(Value::as_array_mut)
            .and_then(|branches| branches.last_mut());

        last.filter(|last| last.is_string())
            .map_or_else(|| off.clone(), Value::take)
    };

    entry.as_object_mut().into_iter().for_each(|fields| {
        fields.extend([
            ("defaultVariant".to_owned(), default.clone()),
            ("targeting".to_owned(), rule.take()),
        ])
    });

    within_size(entry, "the flag")
}

fn may_be_null(rule: &Value) -> bool {
    let arguments = |operator| rule.list(operator).unwrap_or_default().iter();
    rule.is_null()
        || arguments("if").any(may_be_null)
        || arguments("fractional")
            .filter_map(|share| share.get(0))
            .any(Value::is_null)
}

fn within_size(value: Value, what: &str) -> Result<Value> {
    if value.to_string().len() > MAX_BYTES {
        return Err(format!(
            "{what} is larger than {} KiB; move long user lists to a segment",
            MAX_BYTES >> 10
        ));
    }
    Ok(value)
}
