//! Definitions to test or to look through: of the server, or of files without one.
//!
//! A file of segments may name the units of their lists. Their hashes are made by a key of this process, which keeps nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use featureops_evaluation::flagd::asked;
use featureops_evaluation::{Snapshot, UnitKey, UnitList, compile, compile_segment, flagd};
use featureops_flagfile::{Target, is_flags_file, prepare};
use featureops_proto::internal::names;
use featureops_proto::{Collection, Name, v1};
use featureops_terminal::failure::Failure;
use featureops_terminal::render;
use featureops_terminal::session::{Session, progress};
use featureops_text::format::key_of;
use featureops_values::UnitId;
use serde_json::Value as Json;

use super::definition::easier;
use crate::as_code::exclusions::{self, LostExclusion};
use crate::as_code::source::Source;

/// Hashes of who is on a segment's list, by the segment's name.
type Units = BTreeMap<String, Vec<u64>>;

/// By which units of a file's lists are hashed.
pub const KEY: UnitKey = UnitKey::new([0; 16]);

/// The hashes of a file's list. No context can name an empty or an overlong id.
fn hashes_of<'u>(users: impl IntoIterator<Item = &'u str>) -> BTreeSet<u64> {
    let ids = users.into_iter().flat_map(UnitId::of_text);
    ids.map(|id| KEY.hash(id)).collect()
}

/// Files to ask instead of a server.
#[derive(Debug, Args)]
pub struct DefinitionsArgs {
    /// Use these definitions instead of the server's: a flags file or a folder of them, a flagd document, a flag,
    /// or a list of flags, as JSON or YAML.
    #[arg(long, value_name = "FILE")]
    definitions: Option<PathBuf>,
    /// Segments used by --definitions, in the format of `segment list -o yaml`. List members with `units:
    /// [user-1]`.
    #[arg(long, value_name = "FILE", requires = "definitions")]
    segments: Option<PathBuf>,
    /// The environment, namespace, flag set or Kubernetes resource to take from another product's file.
    #[arg(long, value_name = "NAME", requires = "definitions")]
    select: Option<String>,
}

impl DefinitionsArgs {
    /// Those of the files, if any are named.
    pub fn read(&self, environment: &str) -> Result<Option<Definitions>, Failure> {
        let Some(path) = &self.definitions else {
            return Ok(None);
        };
        let file = File::open(path)?;
        self.of_file(&file, path, environment).map(Some)
    }

    /// Those of each environment that flags files list, unless `is_chosen`. Empty if no files are named.
    pub fn read_all(
        &self,
        environment: &str,
        is_chosen: bool,
    ) -> Result<Vec<Definitions>, Failure> {
        let Some(path) = &self.definitions else {
            return Ok(Vec::new());
        };
        match &File::open(path)? {
            file @ File::Flags(source)
                if !is_chosen && self.select.is_none() && !source.environments.is_empty() =>
            {
                let listed = source.environments.iter();
                listed.map(|id| self.of_file(file, path, id)).collect()
            }
            file => Ok(vec![self.of_file(file, path, environment)?]),
        }
    }

    /// Refuses a flag whose answers rest on a list that the definitions lack.
    pub fn check_lists(&self, definitions: &Definitions, key: &str) -> Result<(), Failure> {
        let Some(id) = definitions.missing_lists(key).pop_first() else {
            return Ok(());
        };
        let fix = if self.segments.is_some() {
            "list the users that the cases need in the file of --segments, as in 'units: [user-1]' or 'units: []'"
        } else {
            "name the file of its users with 'list: FILE' in place of 'hasList'"
        };

        let problem =
            format!("flag {key} uses the list of the segment {id}, which is not in the file");
        Err(Failure::usage(problem).note(fix))
    }

    fn of_file(&self, file: &File, path: &Path, environment: &str) -> Result<Definitions, Failure> {
        let select = self.select.as_deref();
        let mut found = match (file, select.filter(|selected| *selected != environment)) {
            (File::Flags(_), Some(selected)) => {
                return Err(Failure::usage(format!(
                    "--select does not apply to flags files; use --environment {selected}"
                )));
            }
            (File::Flags(source), None) => of_flags_files(source, environment)?,
            (File::Other(text), _) => parse(text, environment, select)
                .map_err(|message| Failure::usage(format!("{}: {message}", path.display())))?,
        };

        if let Some(path) = &self.segments {
            let parsed = parse_segments(&render::read_text(path)?, environment);
            (found.segments, found.units) = parsed
                .map_err(|message| Failure::usage(format!("{}: {message}", path.display())))?;
        }
        Ok(found)
    }
}

/// Flags and what they share.
#[derive(Debug, Default)]
pub struct Definitions {
    pub environment: v1::Environment,
    pub flags: Vec<v1::Flag>,
    pub segments: Vec<v1::Segment>,
    /// Who is on their lists, by the segment's name. A server does not say.
    units: Units,
    /// The shared exclusions of flags files that this environment's own rules leave out.
    pub lost_exclusions: Vec<LostExclusion>,
}

/// Those of the server.
pub async fn fetch(session: &Session) -> Result<Definitions, Failure> {
    let environment = crate::environment::fetch(session, &session.parent()).await?;
    let segments = crate::segment::fetch_all(session).await?.segments;
    let flags = super::fetch_all(session, false).await?.flags;
    Ok(Definitions {
        environment,
        flags,
        segments,
        ..Definitions::default()
    })
}

/// What `--definitions` names.
enum File {
    Flags(Source),
    /// A flagd document, a vendor's export, a flag, or a list of flags as `flag list -o yaml` prints it.
    Other(String),
}

impl File {
    fn open(path: &Path) -> Result<Self, Failure> {
        if path.is_dir() {
            return Source::open(path).map(Self::Flags);
        }
        let text = render::read_text(path)?;
        if render::parse_object(&text).is_ok_and(|document| is_flags_file(&document)) {
            return Source::of_text(path, text).map(Self::Flags);
        }
        Ok(Self::Other(text))
    }
}

fn of_flags_files(source: &Source, id: &str) -> Result<Definitions, Failure> {
    let mut file = source.read(id)?;
    let lost_exclusions = exclusions::lost(source, id, &file.flags);
    let mut units = Units::new();
    for (key, segment) in &mut file.segments {
        let Some(users) = file.lists.get(key) else {
            continue;
        };
        let hashes = hashes_of(users.iter().map(String::as_str));
        segment.unit_count = hashes.len() as u64;
        units.insert(segment.name.clone(), hashes.into_iter().collect());
    }

    for (key, flag) in &mut file.flags {
        *flag = featureops_core::plan::with_first_buckets(std::mem::take(flag))
            .map_err(|fault| Failure::usage(format!("{}: {fault}", source.place("flags", key))))?;
    }

    Ok(Definitions {
        lost_exclusions,
        environment: file.environment.unwrap_or_else(|| v1::Environment {
            name: names::environment(id),
            ..Default::default()
        }),
        flags: file.flags.into_values().collect(),
        segments: file.segments.into_values().collect(),
        units,
    })
}

fn parse(text: &str, id: &str, select: Option<&str>) -> Result<Definitions, String> {
    let file = prepare(
        text,
        select,
        &Target {
            environment: id,
            ..Target::default()
        },
    )?;

    let document: Json =
        serde_json::from_str(&file.request.document).map_err(|error| error.to_string())?;
    let environment = v1::Environment {
        name: names::environment(id),
        ..v1::Environment::default()
    };

    let is_document = match document.get("flags") {
        Some(Json::Object(_)) => true,
        Some(Json::Array(flags)) => flags.first().is_none_or(|flag| flag.get("key").is_some()),
        _ => false,
    };

    if is_document {
        for note in file.skipped.iter().chain(&file.notes) {
            progress(&format!("warning: {}: {}", note.path, note.message));
        }
        let read = flagd::import(&file.request.document, id, &environment)
            .map_err(|error| error.to_string())?;
        let mut segments = Vec::new();
        let mut units = Units::new();
        for imported_segment in file.request.segments {
            let hashes = hashes_of(imported_segment.units.iter().map(String::as_str));
            let segment = v1::Segment {
                unit_count: hashes.len() as u64,
                ..imported_segment.segment.unwrap_or_default()
            };

            units.extend(
                (!hashes.is_empty()).then(|| (segment.name.clone(), hashes.into_iter().collect())),
            );
            segments.push(segment);
        }

        return Ok(Definitions {
            environment: read.environment,
            flags: [read.flags, file.request.flags].concat(),
            segments,
            units,
            ..Definitions::default()
        });
    }

    let given = items(
        text,
        "flags",
        "must hold a flagd document, a flag or a list of flags",
    )?;

    let mut flags = Vec::with_capacity(given.len());
    for (at, mut given) in given.into_iter().enumerate() {
        easier(&mut given);
        let mut flag: v1::Flag =
            render::message_of(given).map_err(|error| format!("flags[{at}]: {error}"))?;
        if flag.name.is_empty() {
            return Err(format!(
                "flags[{at}].name: is missing; each flag needs a name"
            ));
        }

        flag.name = Name::format(id, Collection::Flags, key_of(&flag.name));
        flags.push(flag);
    }

    Ok(Definitions {
        environment,
        flags,
        ..Definitions::default()
    })
}

/// Segments, and the hashes of those on their lists.
fn parse_segments(text: &str, id: &str) -> Result<(Vec<v1::Segment>, Units), String> {
    let given = items(
        text,
        "segments",
        "must hold a segment or a list of segments",
    )?;

    let mut segments = Vec::with_capacity(given.len());
    let mut units = BTreeMap::new();
    for (at, mut given) in given.into_iter().enumerate() {
        let listed = given
            .as_object_mut()
            .and_then(|fields| fields.remove("units"));
        let mut segment: v1::Segment =
            render::message_of(given).map_err(|error| format!("segments[{at}]: {error}"))?;
        if segment.name.is_empty() {
            return Err(format!(
                "segments[{at}].name: is missing; each segment needs a name"
            ));
        }

        segment.name = Name::format(id, Collection::Segments, key_of(&segment.name));
        if let Some(listed) = listed {
            let texts: Option<Vec<&str>> = listed
                .as_array()
                .and_then(|units| units.iter().map(Json::as_str).collect());
            let Some(texts) = texts else {
                return Err(format!(
                    "segments[{at}].units: must be a list of targeting keys, as strings"
                ));
            };

            let hashes = hashes_of(texts);
            segment.unit_count = hashes.len() as u64;
            units.insert(segment.name.clone(), hashes.into_iter().collect());
        }

        segments.push(segment);
    }

    Ok((segments, units))
}

impl Definitions {
    /// Flags and segments that ask about a segment which is not among these, each with its path and that segment.
    pub fn unknown_segments(&self) -> Vec<(String, String, String)> {
        let known: BTreeSet<&str> = self
            .segments
            .iter()
            .map(|segment| key_of(&segment.name))
            .collect();

        let rules = self
            .flags
            .iter()
            .filter(|flag| !flag.archived)
            .flat_map(|flag| {
                let places = flag.rules.iter().enumerate();
                let flag = key_of(&flag.name);
                places.map(move |(at, rule)| {
                    (flag, format!("rules[{at}].conditions"), &rule.conditions)
                })
            });

        let clauses = self.segments.iter().flat_map(|segment| {
            let id = key_of(&segment.name);
            let places = segment.clauses.iter().enumerate();
            places.map(move |(at, clause)| {
                (
                    "",
                    format!("segments.{id}.clauses[{at}]"),
                    &clause.conditions,
                )
            })
        });

        rules
            .chain(clauses)
            .flat_map(|(flag, path, conditions)| {
                let asked = conditions
                    .iter()
                    .flat_map(asked)
                    .filter(|id| !known.contains(id));

                asked.map(move |id| (flag.to_owned(), path.clone(), id.to_owned()))
            })
            .collect()
    }

    /// The segments that a flag's answers rest on, and whose lists these definitions lack.
    fn missing_lists(&self, key: &str) -> BTreeSet<String> {
        let mut missing = BTreeSet::new();
        let mut flags = vec![key];
        let mut segments = Vec::new();
        let mut seen = BTreeSet::new();
        while let Some(next) = flags.pop() {
            let Some(flag) = self
                .flags
                .iter()
                .find(|flag| key_of(&flag.name) == next && seen.insert(&flag.name))
            else {
                continue;
            };

            flags.extend(
                flag.prerequisites
                    .iter()
                    .map(|prerequisite| prerequisite.flag.as_str()),
            );

            segments.extend(
                flag.rules
                    .iter()
                    .flat_map(|rule| &rule.conditions)
                    .flat_map(asked),
            );
        }

        while let Some(id) = segments.pop() {
            let lacks_list = |segment: &v1::Segment| {
                key_of(&segment.name) == id
                    && segment.unit_count > 0
                    && !self.units.contains_key(&segment.name)
            };
            if self.segments.iter().any(lacks_list) {
                missing.insert(id.to_owned());
            }

            let segment = self
                .segments
                .iter()
                .find(|segment| key_of(&segment.name) == id && seen.insert(&segment.name));

            segments.extend(
                segment
                    .iter()
                    .flat_map(|segment| &segment.clauses)
                    .flat_map(|clause| &clause.conditions)
                    .flat_map(asked),
            );
        }

        missing
    }

    /// What a node would evaluate, as of log time `now_ms`.
    ///
    /// # Errors
    /// Names the flag or segment that does not compile, and the place in it, or a segment that is not among these.
    pub fn snapshot(&self, now_ms: i64) -> Result<Snapshot, Failure> {
        if let Some((flag, path, segment)) = self.unknown_segments().into_iter().next() {
            let place = if flag.is_empty() {
                path
            } else {
                format!("flag {flag}: {path}")
            };

            let message =
                format!("{place}: uses segment {segment}, which is not among the definitions");
            return Err(Failure::usage(message).note(WITH_SEGMENTS));
        }

        let segments = self
            .segments
            .iter()
            .map(|segment| {
                let key = key_of(&segment.name);
                let list = self.units.get(&segment.name);
                let list =
                    list.map(|units| UnitList::new(Arc::new([units.as_slice().into()]), KEY.id()));
                let compiled = compile_segment(segment, list)
                    .map_err(|error| Failure::usage(format!("segment {key}: {error}")))?;
                let id = self
                    .environment
                    .name
                    .strip_prefix(names::ENVIRONMENTS)
                    .unwrap_or_default()
                    .to_owned();

                Ok::<_, Failure>((id, key.to_owned(), Some(compiled)))
            })
            .collect::<Result<Vec<_>, _>>()?;

        let compiled = self
            .flags
            .iter()
            .map(|flag| {
                compile(flag, &self.environment).map_err(|error| {
                    Failure::usage(format!("flag {}: {error}", key_of(&flag.name)))
                })
            })
            .collect::<Result<Vec<_>, _>>()?;

        Ok(Snapshot::empty()
            .with_segments(segments)
            .apply(compiled, 1, now_ms))
    }
}

/// The hint for whoever asks about a segment that a file does not hold.
pub const WITH_SEGMENTS: &str = "pass them with --segments FILE, in the format of `segment list -o yaml`; list members with `units: \
 [user-1]`";

/// A list, the list in an object's `field`, or else the object itself. Anything else is the `problem`.
fn items(text: &str, field: &str, problem: &str) -> Result<Vec<Json>, String> {
    match render::parse_object(text)? {
        Json::Array(items) => Ok(items),
        Json::Object(mut fields) => match fields.remove(field) {
            Some(Json::Array(items)) => Ok(items),
            _ => Ok(vec![Json::Object(fields)]),
        },
        _ => Err(problem.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_a_flag_and_a_list_are_told_apart() {
        let document = r#"{"flags": {"a": {"state": "ENABLED", "variants": {"on": true}, "defaultVariant": "on"}}}"#;
        let flag =
            "name: a\ntype: VALUE_TYPE_BOOLEAN\nvariants: {'on': true}\ndefaultVariant: 'on'\n";
        let listed = format!("{{\"flags\": [{}]}}", render::parse_object(flag).unwrap());

        for text in [document, flag, listed.as_str()] {
            let read = parse(text, "p", None).unwrap();
            assert_eq!(read.flags[0].name, "environments/p/flags/a", "{text}");
            assert_eq!(read.snapshot(0).unwrap().flags("p").count(), 1);
        }

        assert!(
            parse("7", "p", None)
                .unwrap_err()
                .contains("flagd document")
        );

        assert!(
            parse("variants: {}", "p", None)
                .unwrap_err()
                .contains("flags[0].name")
        );
    }

    #[test]
    fn segments_come_in_a_file_of_their_own_with_who_is_on_their_lists() {
        use featureops_evaluation::{Context, evaluate};
        let flag = "name: a\ntype: VALUE_TYPE_BOOLEAN\nvariants: {'on': true, 'off': false}\ndefaultVariant: 'off'\n\
                    rules: [{id: r, variant: 'on', conditions: [{operator: IN_SEGMENT, values: [beta]}]}]\n";
        let mut read = parse(flag, "p", None).unwrap();
        let missing = read.snapshot(0).unwrap_err();
        assert!(
            missing
                .message
                .contains("flag a: rules[0].conditions: uses segment beta"),
            "{missing:?}"
        );

        let segments = "segments:\n- {name: environments/q/segments/beta, clauses: [{conditions: [{operator: IN_SEGMENT, \
                        values: [staff]}]}]}\n- {name: staff, units: [ada, bob, ada]}\n";
        let (segments, units) = parse_segments(segments, "p").unwrap();
        assert_eq!((segments.len(), segments[1].unit_count), (2, 2));
        read.segments = segments[..1].to_vec();
        read.units = BTreeMap::new();
        let below = read.snapshot(0).unwrap_err();
        assert!(
            below
                .message
                .starts_with("segments.beta.clauses[0]: uses segment staff"),
            "{below:?}"
        );

        read.segments = segments;
        read.units = units;
        let snapshot = read.snapshot(0).unwrap();
        for (unit, variant) in [("ada", "on"), ("eve", "off")] {
            let attributes = prost_types::Struct {
                fields: [("targetingKey".to_owned(), unit.into())].into(),
            };
            let context = Context::new(&attributes).with_unit_key(&KEY);
            assert_eq!(
                evaluate(&snapshot, "p", "a", &context, 0).variant,
                Some(variant),
                "{unit}"
            );
        }

        assert!(
            parse_segments(r#"[{"clauses": []}]"#, "p")
                .unwrap_err()
                .starts_with("segments[0].name")
        );

        assert!(
            parse_segments("name: a\nunits: 7\n", "p")
                .unwrap_err()
                .starts_with("segments[0].units")
        );
    }
}
