//! `export --into`: creates a folder of flags files for several environments, or copies their drift back into it.
//!
//! It is the reverse of `apply`, with the same record of what was last applied. What was changed in an environment goes into
//! the files, and an edit of the files that has not been applied yet stays.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use featureops_core::files::hold;
use featureops_flagfile::rewrite;
use featureops_proto::v1;
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::page::Tone;
use featureops_terminal::render;
use featureops_terminal::session::{Session, progress};
use serde_json::{Value as Json, json};

use super::entry::{Fields, Side, updated};
use super::file::{Definitions, HAS_LIST, Place, place_of};
use super::planning;
use super::source::{ENVIRONMENTS, Source, stamps};
use crate::replace_file::replace_file;

const NEW_FILE: &str = "flags.yaml";
const NEW_TEXT: &str = "drift: keep\nenvironments: []\nexported: []\n\nflags: {}\n";
/// The section with an environment's settings. It has no entries, and no overrides.
const SETTINGS: &str = "environment";

/// As `export` writes them.
type Entries = BTreeMap<Place, Fields>;

/// What the files say about one environment, and what they should.
struct Comparison {
    environment: String,
    said: Entries,
    wanted: Entries,
    /// `None` if the files will not have all of its changes.
    stamp: Option<String>,
}

pub async fn export(session: &Session, folder: &Path, added: &[String]) -> Result<(), Failure> {
    let (source, is_new) = open(folder)?;
    let mut environments = source.environments.clone();
    environments.extend(added.iter().cloned());
    if environments.is_empty() {
        environments.insert(session.settings.environment.clone());
    }
    check_environments(session, &environments).await?;

    let mut comparisons = Vec::new();
    for environment in in_order(&environments) {
        let mut there = session.clone();
        there.settings.environment.clone_from(environment);
        comparisons.push(compare(&there, &source, is_new).await?);
    }

    let mut roots: Vec<Fields> = source.files.iter().map(|file| file.root.clone()).collect();
    let changed = update_entries(&mut roots, &comparisons);
    if environments != source.environments && (is_new || !added.is_empty()) {
        set_setting(
            &mut roots,
            ENVIRONMENTS,
            Some(json!(in_order(&environments))),
        );
    }
    update_settings(&mut roots, &comparisons, is_new);

    let files = write(folder, &source, roots, &comparisons)?;
    let report = json!({"files": files, "changed": changed});
    session.show_value(&report, |page| {
        if files.is_empty() {
            page.line(Tone::Good, format!("{} is up to date", folder.display()));
        } else if is_new {
            page.line(
                Tone::Good,
                format!(
                    "created {}, with {} entries; commit it",
                    files.join(", "),
                    changed.len()
                ),
            );
        } else {
            page.line(
                Tone::Good,
                format!(
                    "updated {}; review and commit the changes",
                    files.join(", ")
                ),
            );
            page.lines(
                Tone::Plain,
                changed.iter().map(|entry| format!("  {entry}")),
            );
        }
    })
}

/// Production comes last, so that it gives the fields which all environments share.
fn in_order(environments: &BTreeSet<String>) -> Vec<&String> {
    let mut ordered = Vec::from_iter(environments);
    ordered.sort_by_key(|environment| *environment == featureops_proto::internal::PRODUCTION);
    ordered
}

/// The files, and whether they are yet to be created.
fn open(folder: &Path) -> Result<(Source, bool), Failure> {
    let is_hidden = |entry: std::fs::DirEntry| entry.file_name().to_string_lossy().starts_with('.');
    let is_empty = std::fs::read_dir(folder).is_ok_and(|entries| entries.flatten().all(is_hidden));
    if is_empty || !folder.exists() {
        return Ok((
            Source::of_text(&folder.join(NEW_FILE), NEW_TEXT.to_owned())?,
            true,
        ));
    }

    Ok((Source::open(folder)?, false))
}

async fn check_environments(
    session: &Session,
    environments: &BTreeSet<String>,
) -> Result<(), Failure> {
    let mut known = session.read(v1::GetCallerRequest {}).await?.environments;
    // The list is cut off at this length.
    let is_complete = known.len() < 100;
    known.push(featureops_proto::internal::PRODUCTION.to_owned());
    match environments
        .iter()
        .find(|environment| is_complete && !known.contains(environment))
    {
        Some(unknown) => Err(Failure::new(
            Exit::NotFound,
            format!("there is no environment {unknown}; nothing was written"),
        )
        .note("'featureops environment list' shows those that exist")),
        None => Ok(()),
    }
}

fn entries(definitions: &Definitions) -> Result<Entries, Failure> {
    let mut all = Entries::new();
    for (section, content) in definitions.write()? {
        let content = if section == SETTINGS {
            json!({"settings": content})
        } else {
            content
        };
        for (key, fields) in content.as_object().into_iter().flatten() {
            let is_archived =
                section == "flags" && definitions.flags.get(key).is_some_and(|flag| flag.archived);
            if let Some(fields) = fields.as_object().filter(|_| !is_archived) {
                all.insert((section, key.clone()), fields.clone());
            }
        }
    }
    Ok(all)
}

async fn compare(session: &Session, source: &Source, is_new: bool) -> Result<Comparison, Failure> {
    let environment = &session.settings.environment;
    let (live, stamp) = Box::pin(super::fetch_stamped(session)).await?;
    let request = v1::GetAppliedFileRequest {
        parent: session.parent(),
        id: source.name.clone(),
    };
    let applied = session.read(request).await?;

    let mut comparison = Comparison {
        environment: environment.clone(),
        said: entries(&source.read_for(environment)?)?,
        wanted: entries(&live)?,
        stamp,
    };

    let timed = super::timed_flags(session).await?;
    let is_known = source.environments.contains(environment) || !applied.entries.is_empty();
    if is_known && !is_new {
        comparison
            .keep_unapplied_edits(session, source, &live, &timed)
            .await?;
    }
    comparison.warn(&live);
    let is_copied = |key: &&String| {
        let place = ("flags", (*key).clone());
        let wanted = comparison.wanted.get(&place);
        wanted.is_some() && wanted != comparison.said.get(&place)
    };
    super::confirm_lost_ends(session, timed.iter().filter(is_copied))?;
    Ok(comparison)
}

impl Comparison {
    /// Narrows `wanted`, which starts as the live entries, to what was changed outside the files.
    async fn keep_unapplied_edits(
        &mut self,
        session: &Session,
        source: &Source,
        live: &Definitions,
        timed: &BTreeSet<String>,
    ) -> Result<(), Failure> {
        let live_entries = std::mem::take(&mut self.wanted);
        let mut merged = source.read_for(&self.environment)?;
        let request = v1::PlanFileRequest {
            for_export: true,
            ..planning::request_for(session, source, &merged, Some(live))?
        };
        let plan = planning::plan(session, request).await?;
        let places = |paths: &[String]| -> BTreeSet<Place> {
            paths.iter().filter_map(|path| place_of(path)).collect()
        };
        let once_had = places(&plan.once_had);
        let drifted = places(&plan.drifted);

        // What the files once had was taken out on purpose, and what named files never had may belong to others.
        let is_added = |place: &Place| {
            !source.has_name() && !self.said.contains_key(place) && !once_had.contains(place)
        };
        let added: Vec<Place> = live_entries
            .keys()
            .filter(|place| is_added(place))
            .cloned()
            .collect();

        merged.flags.extend(plan.merged_flags);
        merged.segments.extend(plan.merged_segments);
        self.wanted = entries(&merged)?;

        // The guardrails of a flag that was deleted from the files went with it.
        let has_flag = |(section, key): &Place| {
            *section != "guardrails"
                || self.wanted.contains_key(&("flags", key.clone()))
                || added.contains(&("flags", key.clone()))
        };
        let added: Vec<Place> = added
            .iter()
            .filter(|place| has_flag(place))
            .cloned()
            .collect();
        for place in drifted.into_iter().chain(added) {
            match live_entries.get(&place) {
                Some(fields) => drop(self.wanted.insert(place, fields.clone())),
                None if place.0 == "lists" => progress(&format!(
                    "warning: the list of segment {} was changed in {}, and cannot be read back; edit its file",
                    place.1, self.environment
                )),
                None => drop(self.wanted.remove(&place)),
            }
        }

        // A rollout, an experiment or the end of a timed change still changes its flag, so a copy would soon conflict with it.
        let in_motion = live.flags.iter().filter(|(key, flag)| {
            flag.rollout_basis_points.is_some() || flag.allocation.is_some() || timed.contains(*key)
        });
        for (key, _) in in_motion {
            let place = ("flags", key.clone());
            if let Some(said) = self.said.get(&place) {
                self.wanted.insert(place, said.clone());
                self.stamp = None;
            }
        }
        Ok(())
    }

    fn warn(&self, live: &Definitions) {
        let environment = &self.environment;
        for (key, flag) in live
            .flags
            .iter()
            .filter(|(key, _)| self.wanted.contains_key(&("flags", (*key).clone())))
        {
            if let Some(reason) = hold(flag) {
                progress(&format!(
                    "warning: flag {key} {reason} in {environment}; export again once that has ended"
                ));
            }
        }

        for (place @ (_, key), fields) in &self.wanted {
            if fields.contains_key(HAS_LIST) && !self.said.contains_key(place) {
                progress(&format!(
                    "warning: the list of segment {key} in {environment} is kept as hashes, so it is not in the file; name its source there with 'list:'"
                ));
            }
        }
    }
}

/// The file that has an entry. A new one joins its flag, or its owner's entries, or else the most entries of its section.
fn home(roots: &[Fields], (section, key): &Place, owner: Option<&Json>) -> usize {
    let rank = |root: &Fields| {
        let has = |section: &str| {
            root.get(section)
                .is_some_and(|entries| entries.get(key).is_some())
        };
        let entries = root.get(*section).and_then(Json::as_object);
        let has_owner = owner.is_some()
            && entries
                .into_iter()
                .flatten()
                .any(|(_, entry)| entry.get("owner") == owner);
        (
            has(section),
            *section == "guardrails" && has("flags"),
            has_owner,
            entries.map_or(0, Fields::len),
        )
    };
    let best = roots
        .iter()
        .enumerate()
        .rev()
        .max_by_key(|(_, root)| rank(root));
    best.map_or(0, |(position, _)| position)
}

/// Returns the changed entries, each with the environments in which it differed.
fn update_entries(roots: &mut [Fields], comparisons: &[Comparison]) -> Vec<String> {
    let places: BTreeSet<&Place> = comparisons
        .iter()
        .flat_map(|comparison| comparison.said.keys().chain(comparison.wanted.keys()))
        .filter(|(section, _)| *section != SETTINGS)
        .collect();

    let mut changed = Vec::new();
    for place @ (section, key) in places {
        let sides: Vec<Side<'_>> = comparisons
            .iter()
            .map(|comparison| Side {
                environment: &comparison.environment,
                said: comparison.said.get(place),
                wanted: comparison.wanted.get(place),
            })
            .collect();

        let differing: Vec<&str> = sides
            .iter()
            .filter(|side| side.said != side.wanted)
            .map(|side| side.environment)
            .collect();
        let owner = sides.iter().find_map(|side| side.wanted?.get("owner"));
        let position = home(roots, place, owner);
        let Some(root) = roots.get_mut(position).filter(|_| !differing.is_empty()) else {
            continue;
        };

        let mut entries = root
            .remove(*section)
            .and_then(|entries| serde_json::from_value::<Fields>(entries).ok())
            .unwrap_or_default();
        let entry = updated(entries.remove(key).as_ref(), &sides);
        entries.extend(entry.map(|entry| (key.clone(), entry)));
        root.insert((*section).to_owned(), entries.into());
        changed.push(format!("{section}.{key} ({})", differing.join(", ")));
    }
    changed
}

/// Sets or removes what the files must agree on: in each file that has it, or else in the first.
fn set_setting(roots: &mut [Fields], name: &str, value: Option<Json>) {
    let is_anywhere = roots.iter().any(|root| root.contains_key(name));
    for (position, root) in roots.iter_mut().enumerate() {
        if root.remove(name).is_some() || !is_anywhere && position == 0 {
            root.extend(value.clone().map(|value| (name.to_owned(), value)));
        }
    }
}

/// The files can hold the environments' settings only while all have the same.
fn update_settings(roots: &mut [Fields], comparisons: &[Comparison], is_new: bool) {
    let place = (SETTINGS, "settings".to_owned());
    let is_managed = is_new || roots.iter().any(|root| root.contains_key(SETTINGS));
    if !is_managed
        || comparisons
            .iter()
            .all(|comparison| comparison.said.get(&place) == comparison.wanted.get(&place))
    {
        return;
    }

    let mut all: Vec<Option<&Fields>> = comparisons
        .iter()
        .map(|comparison| comparison.wanted.get(&place))
        .collect();
    all.dedup();
    if let [shared] = all.as_slice() {
        set_setting(roots, SETTINGS, shared.cloned().map(Json::from));
    } else {
        set_setting(roots, SETTINGS, None);
        progress(
            "note: the environments have different settings, so the files leave those out; change them with 'featureops environment set'",
        );
    }
}

/// Notes in a file up to when it has each environment's changes.
fn stamp(root: &mut Fields, comparisons: &[Comparison]) {
    let earlier = stamps(root);
    let of = |comparison: &Comparison| {
        let prefix = format!("{} at ", comparison.environment);
        let kept = earlier.iter().find(|stamp| stamp.starts_with(&prefix));
        comparison
            .stamp
            .clone()
            .or(kept.map(|stamp| (*stamp).to_owned()))
    };
    let all: Json = comparisons.iter().filter_map(of).collect();
    root.insert("exported".to_owned(), all);
}

/// Writes the files that changed, once all are known to read back. Returns their paths.
fn write(
    folder: &Path,
    source: &Source,
    roots: Vec<Fields>,
    comparisons: &[Comparison],
) -> Result<Vec<String>, Failure> {
    let as_yaml = |value: &Json| render::yaml_text(value).map_err(|failure| failure.message);
    let mut texts: Vec<(PathBuf, String)> = Vec::new();
    for (file, mut root) in source.files.iter().zip(roots) {
        let mut text = file.text.clone();
        if root != file.root {
            stamp(&mut root, comparisons);
            text = rewrite(&text, &root.into(), &as_yaml).map_err(|cause| {
                Failure::usage(format!(
                    "{}: {cause}; nothing was written",
                    file.path.display()
                ))
            })?;
        }
        texts.push((file.path.clone(), text));
    }

    let written = Source::of_texts(folder, texts)?;
    for comparison in comparisons {
        written.read_for(&comparison.environment)?;
    }

    if !folder.exists() {
        std::fs::create_dir_all(folder).map_err(|error| {
            Failure::refused(format!("{} cannot be created: {error}", folder.display()))
        })?;
    }
    let mut paths = Vec::new();
    for (old, new) in source.files.iter().zip(&written.files) {
        if old.text != new.text {
            replace_file(&new.path, &new.text)?;
            paths.push(new.path.display().to_string());
        }
    }
    Ok(paths)
}
