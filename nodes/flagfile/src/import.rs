//! Decides for each flag of a file whether it is imported as native rules or as JsonLogic, and builds the request.

use std::collections::{BTreeMap, BTreeSet};

use featureops_evaluation::{check, flagd};
use featureops_proto::internal::flag::variant_meaning_off;
use featureops_proto::internal::names;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Environment, Flag, ImportFlagsRequest};
use featureops_proto::{Collection, id_of};
use serde_json::{Value, json};

use crate::builder::{Builder, Converted, OTHER_BUCKETS};
use crate::fields::{Fields, entries};
use crate::segments::{self, Groups};
use crate::{FlagFile, Note, Result, rules};

/// Where a file is imported, and how.
#[derive(Debug, Default)]
pub struct Target<'a> {
    /// Its id.
    pub environment: &'a str,
    pub live: &'a [Flag],
    /// Also turn JsonLogic into rules: a flagd document's, and that of flags which are here already. Users whom an earlier import
    /// wrote into conditions go on their segments' lists.
    pub convert: bool,
    /// Safe variants for flags without one; see [`FlagFile::set_safe_variants`].
    pub safe: &'a [String],
    /// Takes the place of the project that a vendor's export names.
    pub project: Option<&'a str>,
    pub segments: StoredSegments,
}

/// The segments that the environment has, for flags whose export names a segment without defining it.
#[derive(Debug, Clone)]
pub enum StoredSegments {
    /// By id.
    Known(BTreeSet<String>),
    /// No server has been asked yet, so any segment may be there.
    Unknown,
}

impl Default for StoredSegments {
    fn default() -> Self {
        Self::Known(BTreeSet::new())
    }
}

impl StoredSegments {
    /// Those that the flags' rules name. `prefix` was put before each when it was imported.
    #[must_use]
    pub fn used_by(flags: &[Flag], prefix: &str) -> Self {
        let conditions = flags
            .iter()
            .flat_map(|flag| &flag.rules)
            .flat_map(|rule| &rule.conditions);
        let ids = conditions
            .flat_map(flagd::asked)
            .filter_map(|id| id.strip_prefix(prefix));
        Self::Known(ids.map(str::to_owned).collect())
    }

    pub(crate) fn has(&self, id: &str) -> bool {
        match self {
            Self::Known(ids) => ids.contains(id),
            Self::Unknown => true,
        }
    }
}

#[derive(Debug, Default)]
pub struct Import {
    /// The product that the file is from. Empty for flagd.
    pub source: &'static str,
    pub request: ImportFlagsRequest,
    pub flag_count: usize,
    pub notes: Vec<Note>,
    pub skipped: Vec<Note>,
    /// The first `notes` are about this many segments that are not imported.
    pub skipped_segment_count: usize,
    pub without_safe: Vec<String>,
    /// The keys of the flags that become JsonLogic, and whose percentages therefore select other users than at the vendor.
    pub redrawn: Vec<String>,
    /// The environment that the export is from, if nobody selected it and it is neither the target nor production. Its flags
    /// may be on only for tests, so the import must stop.
    pub other_environment: Option<String>,
    /// Some flag keeps the form of an earlier import, which [`Target::convert`] would change.
    pub keeps_earlier_form: bool,
}

/// Reads an entry of a flagd document as the server would.
pub(crate) fn flag_of(key: &str, entry: &Value, environment: &str) -> Result<Flag> {
    let read = flagd::import(
        &json!({"flags": {key: entry}}).to_string(),
        environment,
        &Environment::default(),
    );
    read.map_err(|error| error.message)?
        .flags
        .pop()
        .ok_or_else(|| "it is no flag".to_owned())
}

/// The flag with rules. It stays `imported` only if its variants need that.
fn with_rules(mut flag: Flag, expression: &Value) -> Result<Flag> {
    rules::lower(expression, &mut flag)?;
    flag.imported = false;
    flag.imported = check(&flag, &Environment::default()).is_err();
    check(&flag, &Environment::default()).map_err(|error| error.message)?;
    Ok(flag)
}

/// Variants without a name in the file are numbered by their place. Each takes the name that its value has here.
/// `is_unnamed` says that the file names no variant at all.
fn keep_names(flags: &mut [Flag], live: &[Flag], is_unnamed: bool) {
    let is_numbered = |name: &str| {
        name.strip_prefix("value").is_some_and(|rest| {
            rest.chars()
                .all(|character| character == '-' || character.is_ascii_digit())
        })
    };

    let live: BTreeMap<&str, &Flag> = live.iter().map(|flag| (flag.name.as_str(), flag)).collect();
    let mut renamed = BTreeMap::<(String, String), String>::new();
    for flag in flags.iter() {
        let Some(held) = live.get(flag.name.as_str()) else {
            continue;
        };

        // LaunchDarkly's SDK export has only the values of the variants that its REST list names.
        for (name, value) in flag.variants.iter().filter(|_| is_unnamed) {
            let is_same = |(held_name, known): &(&String, &_)| {
                *known == value && !flag.variants.contains_key(*held_name)
            };
            if let Some((held_name, _)) = held.variants.iter().find(is_same) {
                let key = id_of(&flag.name, Collection::Flags);
                renamed.insert((key.to_owned(), name.clone()), held_name.clone());
            }
        }

        let mut fresh = (2..=u32::MAX).map(|number| format!("value-{number}"));
        for (name, value) in flag.variants.iter().filter(|(name, _)| is_numbered(name)) {
            if renamed.contains_key(&(
                id_of(&flag.name, Collection::Flags).to_owned(),
                name.clone(),
            )) {
                continue;
            }
            let same = held
                .variants
                .iter()
                .find(|(held_name, known)| is_numbered(held_name) && *known == value)
                .map(|(held_name, _)| held_name.clone());

            // A value that was edited in place keeps its name, unless the earlier value is still there.
            let is_taken = held.variants.get(name).is_some_and(|known| {
                flag.variants
                    .values()
                    .any(|variant_value| variant_value == known)
            });

            let is_free = |new_name: &String| {
                !held.variants.contains_key(new_name) && !flag.variants.contains_key(new_name)
            };
            let new = same.or_else(|| is_taken.then(|| fresh.find(is_free)).flatten());
            renamed.extend(new.map(|new| {
                (
                    (
                        id_of(&flag.name, Collection::Flags).to_owned(),
                        name.clone(),
                    ),
                    new,
                )
            }));
        }
    }

    for flag in flags {
        let rename = |key: &str, name: &mut String| {
            renamed
                .get(&(key.to_owned(), name.clone()))
                .into_iter()
                .for_each(|new| name.clone_from(new));
        };

        let key = id_of(&flag.name, Collection::Flags).to_owned();
        let mut variants: Vec<_> = std::mem::take(&mut flag.variants).into_iter().collect();
        let served = flag
            .rules
            .iter_mut()
            .flat_map(|rule| match &mut rule.serve {
                Some(Serve::Variant(name)) => vec![name],
                Some(Serve::Split(split)) => split
                    .variants
                    .iter_mut()
                    .map(|weighted_variant| &mut weighted_variant.variant)
                    .collect(),
                _ => Vec::new(),
            });

        let named = variants
            .iter_mut()
            .map(|(name, _)| name)
            .chain(&mut flag.default_variant)
            .chain(&mut flag.safe_variant);

        named
            .chain(served)
            .chain(flag.forced.values_mut())
            .for_each(|name| rename(&key, name));

        flag.variants = variants.into_iter().collect();
        for needed in &mut flag.prerequisites {
            needed
                .variants
                .iter_mut()
                .for_each(|name| rename(&needed.flag, name));
        }
    }
}

/// Each flag with rules, or why it has none, and whether it can be JsonLogic instead. Adds the notes on copied groups.
fn native_flags<'b>(
    out: &'b Builder,
    target: &Target<'_>,
    import: &mut Import,
) -> BTreeMap<&'b str, (Result<Flag>, bool)> {
    // An earlier import's form stays, unless the flag is to be converted.
    let live: BTreeMap<&str, &Flag> = target
        .live
        .iter()
        .filter(|_| !target.convert)
        .map(|live_flag| (id_of(&live_flag.name, Collection::Flags), live_flag))
        .collect();

    let groups = Groups::new(out, target.environment);
    let mut checked_segments = Vec::new();
    let mut native = |converted: &Converted| {
        let held = live.get(converted.key.as_str()).copied();
        if held.is_some_and(|flag| !flag.targeting.is_empty()) && converted.logic.is_ok() {
            import.keeps_earlier_form = true;
            return Err("it was imported as JsonLogic before, and keeps its buckets".to_owned());
        }

        let flag = flag_of(&converted.key, &converted.entry, target.environment)?;
        let mut rule = converted.native.clone()?;
        let mut copies = BTreeSet::new();
        let keeps_copy = groups.copy_into(&mut rule, held, &mut copies);
        let flag = with_rules(flag, &rule)?;
        segments::add_named(
            out,
            target.environment,
            flag.rules.iter().flat_map(|rule| &rule.conditions),
            &mut checked_segments,
        )?;

        import.keeps_earlier_form |= keeps_copy;
        import.notes.extend(copies.into_iter().map(|message| Note {
            path: format!("flags.{}", converted.key),
            message,
        }));
        Ok(flag)
    };

    out.flags
        .iter()
        .map(|converted| {
            (
                converted.key.as_str(),
                (native(converted), converted.logic.is_ok()),
            )
        })
        .collect()
}

/// Whether a flag's users change their variants if it becomes JsonLogic. One that is JsonLogic here already keeps them.
fn is_redrawn(converted: &Converted, target: &Target<'_>) -> bool {
    let is_logic_here = target.live.iter().any(|flag| {
        id_of(&flag.name, Collection::Flags) == converted.key && !flag.targeting.is_empty()
    });
    let mut remarks = converted.notes.iter();
    !is_logic_here && remarks.any(|remark| remark.text == OTHER_BUCKETS)
}

fn of_vendor(out: &Builder, target: &Target<'_>, import: &mut Import) -> Value {
    let mut flags = native_flags(out, target, import);
    skip_dependants(&mut flags);

    let mut document = serde_json::Map::new();
    for converted in &out.flags {
        let project = target
            .project
            .or(Some(
                out.projects.get(&converted.key).unwrap_or(&out.project),
            ))
            .filter(|project| !project.is_empty());

        import
            .request
            .projects
            .extend(project.map(|project| (converted.key.clone(), project.to_owned())));

        let note = |message: String| Note {
            path: format!("flags.{}", converted.key),
            message,
        };

        match (
            flags
                .remove(converted.key.as_str())
                .map_or(Err(String::new()), |(flag, _)| flag),
            &converted.logic,
        ) {
            (Ok(flag), _) => {
                import.request.flags.push(flag);
                import.notes.extend(
                    converted
                        .notes
                        .iter()
                        .filter(|remark| !remark.is_of_logic)
                        .map(|remark| note(remark.text.clone())),
                );
            }
            (Err(reason), Ok(entry)) => {
                if is_redrawn(converted, target) {
                    import.redrawn.push(converted.key.clone());
                }
                document.insert(converted.key.clone(), entry.clone());
                import
                    .notes
                    .push(note(format!("stays JsonLogic: {reason}")));
                import.notes.extend(
                    converted
                        .notes
                        .iter()
                        .map(|remark| note(remark.text.clone())),
                );
            }
            (Err(reason), Err(_)) => import.skipped.push(note(format!("skipped: {reason}"))),
        }
    }

    keep_names(
        &mut import.request.flags,
        target.live,
        out.lacks_variant_names,
    );

    // Without those of flags that fell back to JsonLogic.
    let conditions = import
        .request
        .flags
        .iter()
        .flat_map(|flag| &flag.rules)
        .flat_map(|rule| &rule.conditions);

    let _ = segments::add_named(
        out,
        target.environment,
        conditions,
        &mut import.request.segments,
    );

    import.request.archived.extend(out.archived.iter().cloned());
    import.skipped.extend(out.skipped.iter().cloned());
    let skipped_keys = import
        .skipped
        .iter()
        .filter_map(|note| note.path.strip_prefix("flags."));
    import.request.skipped = skipped_keys.map(str::to_owned).collect();
    out.document(document)
}

/// Gives up the rules of each flag whose prerequisite is skipped. The `bool` says whether a flag can fall back to JsonLogic.
fn skip_dependants(flags: &mut BTreeMap<&str, (Result<Flag>, bool)>) {
    while let Some((key, missing)) = flags.iter().find_map(|(key, (flag, _))| {
        let is_there = |key: &str| {
            flags
                .get(key)
                .is_some_and(|(flag, has_logic)| flag.is_ok() || *has_logic)
        };

        Some((
            *key,
            flag.as_ref()
                .ok()?
                .prerequisites
                .iter()
                .find(|prerequisite| !is_there(&prerequisite.flag))?
                .flag
                .clone(),
        ))
    }) {
        flags.entry(key).and_modify(|outcome| {
            outcome.0 = Err(format!("its prerequisite '{missing}' is skipped"))
        });
    }
}

/// Puts shared rules where they are named, while `room` lasts.
fn expanded(rule: &Value, shared: &Value, room: &mut usize, depth: usize) -> Result<Value> {
    *room = room
        .checked_sub(1)
        .filter(|_| depth < 64)
        .ok_or("its targeting is too large")?;

    match (rule, rule.at("$ref").as_str()) {
        (_, Some(name)) => expanded(
            shared.get(name).ok_or("it names an unknown shared rule")?,
            shared,
            room,
            depth + 1,
        ),
        (Value::Array(items), _) => items
            .iter()
            .map(|item| expanded(item, shared, room, depth + 1))
            .collect(),
        (Value::Object(fields), _) if fields.is_empty() => Ok(Value::Null),
        (Value::Object(fields), _) => fields
            .iter()
            .map(|(key, inner)| Ok((key.clone(), expanded(inner, shared, room, depth + 1)?)))
            .collect(),
        _ => Ok(rule.clone()),
    }
}

fn convert_flagd(document: &Value, target: &Target<'_>, import: &mut Import) {
    for (key, entry) in entries(document.at("flags"))
        .filter(|(_, entry)| entries(entry.at("targeting")).next().is_some())
    {
        let rule = expanded(
            entry.at("targeting"),
            document.at("$evaluators"),
            &mut 100_000,
            0,
        );
        match rule.and_then(|rule| with_rules(flag_of(key, entry, target.environment)?, &rule)) {
            Ok(flag) => import.request.flags.push(flag),
            Err(reason) => import.notes.push(Note {
                path: format!("flags.{key}"),
                message: format!("stays JsonLogic: {reason}"),
            }),
        }
    }
}

/// Reads a flag file for an import. `select` is as for [`crate::read`].
///
/// # Errors
/// The text cannot be parsed, or it needs a selection that was not given.
pub fn prepare(text: &str, select: Option<&str>, target: &Target<'_>) -> Result<Import> {
    let (mut file, converted) = crate::parsed(text, select, target.segments.clone())?;
    let mut import = Import::default();
    match &converted {
        Some((source, out)) => {
            (import.source, file.document) = (source, of_vendor(out, target, &mut import))
        }
        None if target.convert => convert_flagd(&file.document, target, &mut import),
        None => {}
    }

    let live = target
        .live
        .iter()
        .filter_map(|flag| {
            Some((
                id_of(&flag.name, Collection::Flags),
                flag.safe_variant.clone()?,
            ))
        })
        .collect();

    import.without_safe = FlagFile::set_safe_variants(&mut file, &live, target.safe);
    import.flag_count = entries(file.document.at("flags")).count();
    for flag in &mut import.request.flags {
        let key = id_of(&flag.name, Collection::Flags).to_owned();
        let wanted = target.safe.iter().flat_map(|name| {
            [
                Some(name.clone()),
                flag.default_variant.clone().filter(|_| name == "default"),
            ]
        });

        let mut names = [flag.safe_variant.clone(), live.get(key.as_str()).cloned()]
            .into_iter()
            .chain(wanted)
            .flatten();

        flag.safe_variant = names.find(|name| flag.variants.contains_key(name));
        import.flag_count += usize::from(converted.is_some());
        if converted.is_some() && flag.safe_variant.is_none() && variant_meaning_off(flag).is_none()
        {
            import.without_safe.push(key);
        }
    }

    import.notes.extend(file.notes);
    import.source.clone_into(&mut import.request.source);
    import.request.parent = names::environment(target.environment);
    import.request.document = file.document.to_string();
    if let Some((_, out)) = &converted {
        add_rest(out, select, target, &mut import);
    }
    Ok(import)
}

/// Adds what an export has besides its flags, or notes on it.
fn add_rest(out: &Builder, select: Option<&str>, target: &Target<'_>, import: &mut Import) {
    import.notes.extend(out.unread.iter().cloned());
    let exported = &out.environment;
    if select.is_none() && is_other_environment(exported, target.environment) {
        import.other_environment = Some(exported.clone());
    }

    segments::add_unused(out, target.environment, import);
    if target.convert {
        for segment in &mut import.request.segments {
            segment.inline_clauses.clear();
        }
    }
}

/// `Production` and `prod` mean the same, and `default` is Unleash's name for having no environments.
/// What production serves is fit for every environment.
fn is_other_environment(exported: &str, target: &str) -> bool {
    let [exported, target] = [exported, target].map(|name| match name.to_lowercase().as_str() {
        "prod" => "production".to_owned(),
        "dev" => "development".to_owned(),
        "stage" => "staging".to_owned(),
        other => other.replace([' ', '_'], "-"),
    });
    !matches!(exported.as_str(), "" | "default" | "production") && exported != target
}
