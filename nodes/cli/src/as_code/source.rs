//! Reads a flags file, or a folder of them, for one environment. Every command that takes such files reads them here.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use featureops_flagfile::line_of;
use featureops_proto::Collection::{Flags, Metrics, Segments};
use featureops_proto::Name;
use featureops_proto::internal::names;
use featureops_proto::v1::{Environment, Guard, Metric};
use featureops_terminal::failure::Failure;
use featureops_terminal::{render, session};
use prost_types::Timestamp;
use serde_json::{Map, Value as Json};

use super::file::{Definitions, LIST, SECTIONS, place_of, read_flag, read_segment};

/// What a file says about itself, besides its sections.
pub const SETTINGS: [&str; 5] = ["$schema", "drift", "name", ENVIRONMENTS, "exported"];
/// At the top, the environments that the files are for. In an entry, its differences in some of them.
pub const ENVIRONMENTS: &str = "environments";
/// The fields that `flag get` prints and that look like settings, each with the command that changes it.
const SET_ELSEWHERE: [(&str, &str); 4] = [
    ("team", "team assign"),
    ("autonomy", "autonomy set"),
    ("archived", "flag archive"),
    ("trip", "trip"),
];
const MAX_FILES: usize = 2_000;
const MAX_DEPTH: usize = 16;

pub struct File {
    pub path: PathBuf,
    pub text: String,
    pub root: Map<String, Json>,
}

impl File {
    fn open(path: PathBuf, text: String) -> Result<Self, Failure> {
        let root = render::parse_object(&text)
            .map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?;
        let is_readable = root.is_object() || root.is_null();
        let file = Self {
            path,
            text,
            root: root.as_object().cloned().unwrap_or_default(),
        };

        if !is_readable {
            return Err(file.fault(
                &[],
                "has no 'flags'; 'featureops export' writes such a file",
            ));
        }

        match file
            .root
            .keys()
            .find(|name| !SECTIONS.contains(&name.as_str()) && !SETTINGS.contains(&name.as_str()))
        {
            Some(name) => Err(file.fault(
                &[name],
                &format!("is no section; a file has {}", SECTIONS.join(", ")),
            )),
            None => Ok(file),
        }
    }

    /// The words of an environment's stamp: its time, and then its digests.
    fn stamp(&self, environment: &str) -> Option<std::str::Split<'_, char>> {
        let mut all = stamps(&self.root).into_iter();
        let rest = all.find_map(|stamp| stamp.strip_prefix(environment)?.strip_prefix(" at "))?;
        Some(rest.split(' '))
    }

    fn export_time(&self, environment: &str) -> Option<Timestamp> {
        self.stamp(environment)?.next()?.parse().ok()
    }

    /// The file, line and entry.
    fn place(&self, keys: &[&str]) -> String {
        let line = line_of(&self.text, keys)
            .map(|line| format!(":{line}"))
            .unwrap_or_default();
        let entry: String = keys
            .iter()
            .take(2)
            .zip([": ", "."])
            .flat_map(|(key, mark)| [mark, key])
            .collect();
        format!("{}{line}{entry}", self.path.display())
    }

    fn fault(&self, keys: &[&str], message: &str) -> Failure {
        Failure::usage(format!("{}: {message}", self.place(keys)))
    }

    fn entries(&self, section: &str) -> Result<Vec<(&String, &Json)>, Failure> {
        match self.root.get(section) {
            None | Some(Json::Null) => Ok(Vec::new()),
            Some(Json::Object(all)) => Ok(all.iter().collect()),
            Some(_) => Err(self.fault(
                &[section],
                "must list its entries by key, as 'featureops export' does",
            )),
        }
    }
}

fn find(folder: &Path, depth: usize, found: &mut Vec<PathBuf>) -> Result<(), Failure> {
    let failed = |message: String| Failure::usage(format!("{}: {message}", folder.display()));
    for entry in std::fs::read_dir(folder).map_err(|error| failed(error.to_string()))? {
        let path = entry.map_err(|error| failed(error.to_string()))?.path();
        let name = path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .to_lowercase();

        if found.len() > MAX_FILES || depth > MAX_DEPTH {
            return Err(failed(format!(
                "has more than {MAX_FILES} files or {MAX_DEPTH} levels; name a smaller folder"
            )));
        } else if name.starts_with('.') {
            continue;
        } else if path.is_dir() {
            find(&path, depth + 1, found)?;
        } else if [".yaml", ".yml", ".json"]
            .iter()
            .any(|ending| name.ends_with(ending))
        {
            found.push(path);
        }
    }

    Ok(())
}

pub struct Source {
    pub files: Vec<File>,
    /// The file of each entry, by section and key.
    places: BTreeMap<(&'static str, String), usize>,
    /// The files say `drift: keep`, so `--overwrite` without keys settles only their conflicts.
    pub says_keep: bool,
    /// Tells these files from others that are applied to the same environment.
    pub name: String,
    /// Empty if the files do not say.
    pub environments: BTreeSet<String>,
}

impl Source {
    pub fn open(path: &Path) -> Result<Self, Failure> {
        if !path.is_dir() {
            return Self::of_text(path, render::read_text(path)?);
        }
        let mut paths = Vec::new();
        find(path, 0, &mut paths)?;
        paths.sort();
        let read = |path: PathBuf| render::read_text(&path).and_then(|text| File::open(path, text));
        Self::of(path, paths.into_iter().map(read).collect::<Result<_, _>>()?)
    }

    pub fn of_text(path: &Path, text: String) -> Result<Self, Failure> {
        Self::of(path, vec![File::open(path.to_owned(), text)?])
    }

    /// `texts` are those of the files in the folder `path`.
    pub fn of_texts(path: &Path, texts: Vec<(PathBuf, String)>) -> Result<Self, Failure> {
        let files = texts.into_iter().map(|(path, text)| File::open(path, text));
        Self::of(path, files.collect::<Result<_, _>>()?)
    }

    fn of(path: &Path, files: Vec<File>) -> Result<Self, Failure> {
        if files
            .iter()
            .all(|file| file.root.get("flags").is_none_or(Json::is_null))
        {
            let message = "has no 'flags'; 'featureops export' writes such a file";
            return Err(Failure::usage(format!("{}: {message}", path.display())));
        }

        let setting = |name: &str, hint: &str, is_valid: &dyn Fn(&Json) -> bool| {
            let mut given = files
                .iter()
                .filter_map(|file| Some((file, file.root.get(name)?)));
            let Some((first, value)) = given.next() else {
                return Ok(Json::Null);
            };
            match given.find(|(_, other_value)| *other_value != value) {
                Some((other, _)) => {
                    Err(other.fault(&[name], &format!("differs from {}", first.place(&[name]))))
                }
                None if is_valid(value) => Ok(value.clone()),
                None => Err(first.fault(&[name], hint)),
            }
        };

        let is_id = |setting_value: &Json| {
            setting_value
                .as_str()
                .is_some_and(|id| featureops_proto::check_id(id).is_ok())
        };

        let says_keep = setting("drift", "must be keep, or be left out", &|setting_value| {
            setting_value == "keep"
        })? == "keep";
        let name = setting("name", "must be an id, such as payments", &is_id)?;
        let environments = setting(
            ENVIRONMENTS,
            "must be a list, such as [staging, production]",
            &|setting_value| {
                setting_value
                    .as_array()
                    .is_some_and(|all| all.iter().all(is_id))
            },
        )?;

        setting("environment", "", &|_| true)?;
        let mut places = BTreeMap::new();
        for (at, file) in files.iter().enumerate() {
            for section in SECTIONS.into_iter().skip(1) {
                for (key, _) in file.entries(section)? {
                    if let Some(first) = places
                        .insert((section, key.clone()), at)
                        .and_then(|file_position| files.get(file_position))
                    {
                        let message = format!(
                            "is also at {}; keep one of them",
                            first.place(&[section, key])
                        );

                        return Err(file.fault(&[section, key], &message));
                    }
                }
            }
        }

        let environments = environments
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Json::as_str)
            .map(str::to_owned);

        let name = name.as_str().unwrap_or("flags").to_owned();
        Ok(Self {
            says_keep,
            name,
            environments: environments.collect(),
            files,
            places,
        })
    }

    fn file_of(&self, section: &'static str, key: &str) -> Option<&File> {
        self.files
            .get(*self.places.get(&(section, key.to_owned()))?)
    }

    /// An entry as it is written, with its differences for every environment.
    pub fn entry(&self, section: &'static str, key: &str) -> Option<&Json> {
        self.file_of(section, key)?.root.get(section)?.get(key)
    }

    /// Where an entry is, for a message about it.
    pub fn place(&self, section: &'static str, key: &str) -> String {
        self.file_of(section, key).map_or_else(
            || format!("{section}.{key}"),
            |file| file.place(&[section, key]),
        )
    }

    /// Where the entry is that a plan names by its path, as in `flags.checkout`.
    pub fn place_at(&self, path: &str) -> String {
        place_of(path).map_or_else(
            || path.to_owned(),
            |(section, key)| self.place(section, &key),
        )
    }

    /// When `export` last copied an environment into an entry's file.
    pub fn export_time(
        &self,
        section: &'static str,
        key: &str,
        environment: &str,
    ) -> Option<Timestamp> {
        self.file_of(section, key)?.export_time(environment)
    }

    /// The earliest time up to which a file has an environment's changes. Whatever existed by then was exported.
    pub fn first_export_time(&self, environment: &str) -> Option<Timestamp> {
        let times = self
            .files
            .iter()
            .filter_map(|file| file.export_time(environment));
        times.min_by_key(|time| (time.seconds, time.nanos))
    }

    /// Whether the files have a name of their own, because they share their environments with other files.
    pub fn has_name(&self) -> bool {
        self.files.iter().any(|file| file.root.contains_key("name"))
    }

    /// The digests that `export` last noted in an entry's file. Earlier versions noted none.
    pub fn export_digests(
        &self,
        section: &'static str,
        key: &str,
        environment: &str,
    ) -> Option<&str> {
        // The environment's settings are a whole section.
        let with_section = || {
            self.files
                .iter()
                .find(|file| file.root.contains_key(section))
        };
        let file = self.file_of(section, key).or_else(with_section)?;
        file.stamp(environment)?.nth(1)
    }

    /// The entries of a section with their differences for this environment. `read` may name the field of its error.
    fn section<T>(
        &self,
        section: &'static str,
        id: &str,
        mut read: impl FnMut(&File, &str, Json) -> Result<T, (String, String)>,
    ) -> Result<BTreeMap<String, T>, Failure> {
        let mut all = BTreeMap::new();
        for file in &self.files {
            for (key, given) in file.entries(section)? {
                let fault =
                    |field: &str, message: &str| file.fault(&[section, key, field], message);
                featureops_proto::check_id(key).map_err(|error| fault("", &error.to_string()))?;
                let mut entry = match given {
                    Json::Null => Map::new(),
                    given => given
                        .as_object()
                        .cloned()
                        .ok_or_else(|| fault("", "must be a mapping of fields"))?,
                };

                let differences = entry
                    .remove(ENVIRONMENTS)
                    .unwrap_or_else(|| Map::new().into());
                let differences = differences.as_object().filter(|all| {
                    all.values()
                        .all(|difference| difference.is_object() || difference == "absent")
                });

                let differences = differences.ok_or_else(|| {
                    fault(
                        ENVIRONMENTS,
                        "environments must give each one's fields, or the word absent",
                    )
                })?;

                if let Some(unknown) = differences
                    .keys()
                    .find(|environment| !self.environments.contains(*environment))
                {
                    let message = format!(
                        "the environment {unknown} is not listed at the top, as in 'environments: [{unknown}]'"
                    );
                    return Err(fault(ENVIRONMENTS, &message));
                }

                let overrides = match differences.get(id) {
                    Some(Json::Object(fields)) => fields.clone(),
                    Some(_) => continue,
                    None => Map::new(),
                };

                entry.extend(overrides.clone());
                let value = read(file, key, entry.into()).map_err(|(field, message)| {
                    match overrides.contains_key(&field) {
                        true => file.fault(
                            &[section, key, ENVIRONMENTS, id, &field],
                            &format!("in {id}: {message}"),
                        ),
                        false => fault(&field, &message),
                    }
                })?;

                all.insert(key.clone(), value);
            }
        }

        Ok(all)
    }

    /// The definitions for one environment. Those for the other listed ones are checked too.
    pub fn read(&self, id: &str) -> Result<Definitions, Failure> {
        if !self.environments.is_empty() && !self.environments.contains(id) {
            let listed = Vec::from_iter(self.environments.iter().map(String::as_str)).join(", ");
            return Err(Failure::usage(format!(
                "the files are for {listed}, and not for {id}; check --environment"
            )));
        }
        let definitions = self.read_for(id)?;
        self.environments
            .iter()
            .filter(|environment| *environment != id)
            .try_for_each(|environment| self.read_for(environment).map(drop))?;
        Ok(definitions)
    }

    /// As [`Self::read`], also for an environment that the files do not list.
    pub fn read_for(&self, id: &str) -> Result<Definitions, Failure> {
        let whole = |message: String| (String::new(), message);
        let given = self
            .files
            .iter()
            .find_map(|file| Some((file, file.root.get("environment")?)));

        let settings = given.map(|(file, settings)| {
            render::message_of::<Environment>(settings.clone())
                .map_err(|error| file.fault(&["environment"], &error))
        });

        let environment = settings.transpose()?.map(|environment| Environment {
            name: names::environment(id),
            ..environment
        });

        let mut lists = BTreeMap::new();
        let segments = self.section("segments", id, |file, key, mut entry| {
            if let Some(list) = entry.as_object_mut().and_then(|fields| fields.remove(LIST)) {
                let of_list = |message: String| (LIST.to_owned(), message);
                let name = list.as_str().ok_or_else(|| {
                    of_list("list must name a file with one key on each line".to_owned())
                })?;
                let users =
                    featureops_tools::segment_units::read_list(&file.path.with_file_name(name));
                lists.insert(
                    key.to_owned(),
                    users.map_err(|failure| of_list(failure.message))?,
                );
            }

            let segment = read_segment(Name::format(id, Segments, key), entry).map_err(whole)?;
            featureops_evaluation::check_segment(&segment)
                .map_err(|error| ("clauses".to_owned(), error.to_string()))?;
            Ok(segment)
        })?;

        let flags = self.section("flags", id, |_, key, entry| {
            for (field, command) in SET_ELSEWHERE
                .into_iter()
                .filter(|(field, _)| entry.get(field).is_some())
            {
                let message = format!(
                    "a file cannot set '{field}'; remove it, and use 'featureops {command}'"
                );
                if self.says_keep {
                    return Err((field.to_owned(), message));
                }
                session::progress(&format!("warning: {}: {message}", self.place("flags", key)));
            }

            let flag = read_flag(Name::format(id, Flags, key), entry).map_err(whole)?;

            // Without its own settings, a file may use the shared rules of the environment that it is applied to.
            if !flag.imported && (environment.is_some() || !flag.targeting.contains("$ref")) {
                let checked =
                    featureops_evaluation::check(&flag, &environment.clone().unwrap_or_default());
                checked.map_err(|error| (field_of(&error.path), error.to_string()))?;
            }

            Ok(flag)
        })?;

        let metrics = self.section("metrics", id, |_, key, entry| {
            Ok(Metric {
                name: Name::format(id, Metrics, key),
                ..render::message_of(entry).map_err(whole)?
            })
        })?;

        let guardrails = self.section("guardrails", id, |_, key, entry| {
            Ok(Guard {
                name: names::resource(id, "guards", key),
                ..render::message_of(entry).map_err(whole)?
            })
        })?;

        Ok(Definitions {
            environment,
            segments,
            metrics,
            flags,
            guardrails,
            lists,
        })
    }
}

/// What a file's `exported` says: `ENVIRONMENT at TIME DIGESTS`, or a list of those.
pub fn stamps(root: &Map<String, Json>) -> Vec<&str> {
    match root.get("exported") {
        Some(Json::Array(all)) => all.iter().filter_map(Json::as_str).collect(),
        one => Vec::from_iter(one.and_then(Json::as_str)),
    }
}

/// The file's name for the field that a path starts with: `defaultVariant` for `default_variant`.
fn field_of(path: &str) -> String {
    path.split(['.', '['])
        .next()
        .unwrap_or_default()
        .replace("_variant", "Variant")
}
