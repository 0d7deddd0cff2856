//! Merges a repeated import with what was changed here since the last one.
//!
//! | the file changed it | it changed here | result |
//! |---|---|---|
//! | either way | no | the file's |
//! | no | yes | it stays |
//! | yes | yes, and the targeting serves every user alike | the file's |
//! | yes | yes | a conflict if it is the targeting; otherwise it stays |
//!
//! A flag that was made here, or came from another product or project, is not the file's flag, so any difference in what it serves is a
//! conflict.

mod segments;

use std::collections::{BTreeMap, BTreeSet};

use featureops_core::plan::parts::{
    self, Applied, Changed, Digests, STATE, TARGETING, digests, part_of,
};
use featureops_core::plan::{self, Base, Current, Source, Wanted};
use featureops_proto::internal::flag::{FIELDS, Kind, copy, variant_meaning_off};
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::ImportBase;
use featureops_proto::v1::import_flags_request::Conflicts;
use featureops_proto::v1::{Flag, ImportWarning};
use featureops_state::State;
use featureops_text::format::key_of;
use tonic::Status;

const OVERWRITE_HINT: &str = "--overwrite takes the file's";
const BOTH_CHANGED: &str = "changed both here and in the file since the last import";
/// With the key of one of its flags, it names a project whose export does not.
const UNNAMED_PROJECT: &str = "that has ";
/// In these products, two projects cannot have the same key, and a flag can move between them.
const UNIQUE_KEY_SOURCES: [&str; 2] = ["Unleash", "GrowthBook"];
/// Like labels, these have no place in most files, or are often left out.
const OPTIONAL_FIELDS: [&str; 4] = [
    "safe_variant",
    "off_variant",
    "stale_after_seconds",
    "for_clients",
];

/// Leaves out the digests that [`expanded`] can restore, so that a large import still fits in one entry of the log.
pub(super) fn compact(bases: &mut BTreeMap<String, ImportBase>) {
    let empty = digests(&Flag::default());
    for ImportBase { file, here, .. } in bases.values_mut() {
        here.retain(|part, digest| file.get(part) != Some(digest));
        file.retain(|part, digest| part == TARGETING || empty.get(part) != Some(digest));
    }
}

/// A part that `file` lacks was empty in the file, and one that `here` lacks agreed with the file.
fn expanded(base: ImportBase) -> ImportBase {
    let file: BTreeMap<String, u64> = digests(&Flag::default())
        .into_iter()
        .chain(base.file)
        .collect();
    ImportBase {
        here: file.clone().into_iter().chain(base.here).collect(),
        file,
        ..base
    }
}

/// A flag that a release without digests imported is compared with that version, as long as its history has it.
fn base_of(state: &State, environment: &str, key: &str) -> Option<ImportBase> {
    let stored = state.import_base(environment, key);
    if stored.as_ref().is_some_and(|base| !base.file.is_empty()) {
        return stored.map(expanded);
    }
    let history = state.flag_history(environment, key)?;
    let imported = history
        .newest_first()
        .find(|version| version.change == ChangeKind::Import)?
        .definition?;
    let here = digests(&imported);
    imported.imported.then(|| ImportBase {
        file: here.clone(),
        here,
        ..stored.unwrap_or_default()
    })
}

/// One import's merge.
pub(super) struct Merge {
    conflicts: Conflicts,
    /// The product that exported the file, if known.
    source: String,
    /// The project of each of its flags there, if known.
    projects: BTreeMap<String, String>,
    /// The projects of earlier imports that have most of their flags in common with the file.
    similar_projects: BTreeSet<String>,
    /// Stands in for the name of a project that the file does not give.
    inferred_project: String,
    /// By key. `here` lacks the parts that agree with the file, until [`Self::plan`].
    bases: BTreeMap<String, ImportBase>,
    pub warnings: Vec<ImportWarning>,
    /// The path of each conflict, with its cause.
    pub conflicting: Vec<String>,
}

impl Merge {
    pub fn new(conflicts: Conflicts, source: String, projects: BTreeMap<String, String>) -> Self {
        Self {
            conflicts,
            source,
            projects,
            similar_projects: BTreeSet::new(),
            inferred_project: String::new(),
            bases: BTreeMap::new(),
            warnings: Vec::new(),
            conflicting: Vec::new(),
        }
    }

    /// Recognizes the file's project by its keys, in case the file or an earlier import does not name one.
    pub fn compare_keys(&mut self, state: &State, environment: &str, flags: &[Flag]) {
        let keys: BTreeSet<&str> = flags.iter().map(|flag| key_of(&flag.name)).collect();
        let mut earlier = BTreeMap::<&String, BTreeSet<&str>>::new();
        for record in state.environment_flags(environment) {
            if let Some(base) = record
                .import_base
                .as_ref()
                .filter(|base| base.source == self.source)
            {
                earlier
                    .entry(&base.project)
                    .or_default()
                    .insert(&record.flag);
            }
        }

        let new_key = keys
            .iter()
            .find(|key| earlier.values().all(|known| !known.contains(*key)));
        earlier
            .retain(|_, known| 2 * known.intersection(&keys).count() > known.len().min(keys.len()));
        self.similar_projects = earlier.into_keys().cloned().collect();
        if !self.source.is_empty() {
            let new_name = || new_key.map(|key| format!("{UNNAMED_PROJECT}{key}"));
            self.inferred_project = self
                .similar_projects
                .first()
                .cloned()
                .or_else(new_name)
                .unwrap_or_default();
        }
    }

    /// The product or project that a flag came from, if that is not the file's.
    fn other_source(&self, state: &State, environment: &str, key: &str) -> Option<String> {
        let ImportBase {
            source, project, ..
        } = state.import_base(environment, key)?;
        if source.is_empty() || self.source.is_empty() {
            return None;
        }
        if source != self.source {
            return Some(source);
        }
        let has_unique_keys = UNIQUE_KEY_SOURCES.contains(&source.as_str());
        let is_unnamed =
            project.is_empty() || project.starts_with(UNNAMED_PROJECT) || self.projects.is_empty();
        let is_same = match self.projects.get(key) {
            _ if is_unnamed => self.similar_projects.contains(&project) || has_unique_keys,
            Some(of_file) => *of_file == project || has_unique_keys,
            None => self.projects.values().any(|of_file| *of_file == project),
        };

        let name = if project.is_empty() {
            "of an earlier import"
        } else {
            &project
        };

        (!is_same).then(|| format!("the {source} project {name}"))
    }

    /// The flags that `--prune` archives: those of the file's project. `None` if no project is named, and no other is here.
    pub fn pruned(&self, state: &State, environment: &str) -> Option<Vec<String>> {
        let imported = state
            .environment_flags(environment)
            .filter(|record| !record.archived && record.import_base.is_some());
        let (others, mut pruned): (Vec<_>, Vec<_>) = imported
            .map(|record| record.flag.clone())
            .partition(|key| self.other_source(state, environment, key).is_some());
        pruned.retain(|key| !self.bases.contains_key(key));
        (!(others.is_empty() && self.projects.is_empty())).then_some(pruned)
    }

    fn warn(&mut self, path: String, what: &str) {
        self.warnings.push(ImportWarning {
            path,
            message: what.to_owned(),
            hint: OVERWRITE_HINT.to_owned(),
        });
    }

    /// Gives `flag` what stays of the live one. `file` has the digests of what the file says. False if it stays archived.
    pub fn flag(
        &mut self,
        state: &State,
        environment: &str,
        flag: &mut Flag,
        file: BTreeMap<String, u64>,
    ) -> bool {
        let key = key_of(&flag.name).to_owned();
        let path = format!("flags.{key}");
        let live = state.flag(environment, &key);
        let base =
            base_of(state, environment, &key).filter(|_| self.conflicts != Conflicts::Overwrite);
        let other = self.other_source(state, environment, &key);
        let earlier = state.import_base(environment, &key).unwrap_or_default();
        let source = if self.source.is_empty() {
            &earlier.source
        } else {
            &self.source
        }
        .clone();

        let stays = other.is_none() && source == earlier.source;
        let project = self.projects.get(&key).unwrap_or(if stays {
            &earlier.project
        } else {
            &self.inferred_project
        });

        let mut next = ImportBase {
            file,
            source,
            project: project.clone(),
            ..ImportBase::default()
        };

        if let Some(live) = &live {
            if let Some(other) =
                other.filter(|_| !live.archived && self.conflicts != Conflicts::Overwrite)
            {
                let ours = digests(live);
                let theirs = digests(flag);
                if [TARGETING, STATE]
                    .iter()
                    .any(|part| ours.get(*part) != theirs.get(*part))
                {
                    self.conflicting.extend(
                        (self.conflicts != Conflicts::Keep)
                            .then(|| format!("{path} (imported from {other})")),
                    );

                    self.warn(path, &format!("stays as it was imported from {other}"));
                }

                for (field, _) in FIELDS {
                    copy(flag, live, field);
                }
                flag.imported = live.imported;
                flag.origin = None;
                return true;
            }

            if live.archived && base.as_ref().is_some_and(|base| !base.archived) {
                self.warn(path, "stays archived, as it was here");
                return false;
            }

            self.merge_fields(path, flag, live, base.as_ref(), &mut next);
        }

        // What a kill switch serves stays, also if that is no variant.
        let takes_safe = live.is_none_or(|live| flag.imported && live.trip.is_none());
        if takes_safe && flag.safe_variant.is_none() {
            flag.safe_variant = variant_meaning_off(flag).cloned();
        }

        self.bases.insert(key, next);
        true
    }

    /// Decides field by field whether the file or the live flag wins, and notes in `next` what was changed here.
    /// `base` has the digests from the previous import.
    fn merge_fields(
        &mut self,
        path: String,
        flag: &mut Flag,
        live: &Flag,
        base: Option<&ImportBase>,
        next: &mut ImportBase,
    ) {
        let ours = digests(live);
        let theirs = digests(flag);
        let empty = digests(&Flag::default());
        let is_made_here =
            base.is_none() && !live.archived && self.conflicts != Conflicts::Overwrite;
        // Both sides have written a flag that was made here and is in the file.
        let keeps_ours = is_made_here && self.conflicts == Conflicts::Keep;
        let unknown = Digests::new();
        let applied = Applied {
            said: base.map_or(&unknown, |base| &base.file),
            here: base.map_or(&unknown, |base| &base.here),
            flag: None,
        };
        let changes: BTreeMap<&str, Changed> = ours
            .keys()
            .filter(|part| ours.get(*part) != theirs.get(*part))
            .map(|part| {
                let compared = parts::compare(part, &applied, (&*flag, &next.file), (live, &ours));
                (part.as_str(), compared.changed)
            })
            .collect();

        let mut kept = Vec::new();
        let mut replaces_ours = false;
        for (field, kind) in FIELDS {
            let part = part_of(field);
            let here = applied.here.get(part).copied().unwrap_or(0);
            let is_known = base.is_some() || keeps_ours;
            let is_optional = *kind == Kind::Label || OPTIONAL_FIELDS.contains(field);
            let is_unsaid = is_optional && theirs.get(part) == empty.get(part);
            let changed = match changes.get(part) {
                Some(_) if keeps_ours && part == TARGETING => Some(Changed::Both),
                changed => changed.copied(),
            };

            if is_known && changed.is_some_and(|side| side != Changed::File) {
                let named = format!("{path} ({BOTH_CHANGED})");
                if part == TARGETING
                    && changed == Some(Changed::Both)
                    && self.conflicts == Conflicts::Unspecified
                    && !self.conflicting.contains(&named)
                {
                    self.conflicting.push(named);
                }

                next.here.insert(part.to_owned(), here);
                kept.extend(
                    Some(part.replace('_', " ")).filter(|name| !is_unsaid && !kept.contains(name)),
                );
            } else if !is_unsaid {
                let is_alike =
                    *kind == Kind::Label || (part == TARGETING && changed == Some(Changed::File));
                replaces_ours |= is_made_here && changed.is_some() && !is_alike;

                // A switch-off here outlasts the same one in the file.
                if is_known && part == STATE && live.disabled && ours.get(part) != Some(&here) {
                    next.here.insert(part.to_owned(), here);
                }
                continue;
            }

            copy(flag, live, field);
            if part == TARGETING {
                flag.imported = live.imported;
            }
        }

        for named in [&mut flag.safe_variant, &mut flag.off_variant] {
            named.take_if(|variant| !flag.variants.contains_key(variant));
        }
        let is_held = live.trip.is_some() || (live.disabled && next.here.contains_key(STATE));
        if is_held && parts::keep_safe_value(flag, live) {
            let message =
                "is tripped or was switched off here, and keeps serving the same value".to_owned();
            self.warnings.push(ImportWarning {
                path: path.clone(),
                message,
                hint: String::new(),
            });
        }

        if replaces_ours {
            self.conflicting.push(format!("{path} (made here)"));
        }

        if !kept.is_empty() {
            self.warn(
                path,
                &format!("keeps its {}, changed here", kept.join(" and ")),
            );
        }
    }

    /// Names the imported flags that the file lacks. GrowthBook's payload leaves out a feature that is switched off.
    /// `left_out` are the keys that the file has as archived, or that could not be converted.
    pub fn name_missing(&mut self, state: &State, environment: &str, left_out: &[String]) {
        let flags = state.flags(environment, "", usize::MAX, false);
        let is_missing = |key: &&str| {
            !self.bases.contains_key(*key)
                && left_out.iter().all(|known| known != key)
                && state.import_base(environment, key).is_some()
                && self.other_source(state, environment, key).is_none()
        };

        let missing: Vec<&str> = flags
            .iter()
            .map(|flag| key_of(&flag.name))
            .filter(is_missing)
            .collect();

        if !missing.is_empty() {
            let message = format!(
                "lacks {} from an earlier import, still served here: {:.1000}; turn off or archive any that was switched off or deleted there",
                featureops_text::format::plural(missing.len() as u64, "flag"),
                missing.join(", ")
            );

            self.warnings.push(ImportWarning {
                path: "document".to_owned(),
                message,
                hint: String::new(),
            });
        }
    }

    /// Plans the writes of the file's flags, and returns what the next import compares with.
    pub fn plan(
        &mut self,
        state: &State,
        environment: &str,
        written: &mut [Flag],
    ) -> Result<BTreeMap<String, ImportBase>, Status> {
        for flag in written {
            let key = key_of(&flag.name);
            let Some(base) = self.bases.get_mut(key) else {
                continue;
            };

            // Planning changes only the rules of an imported flag, and a large file has many flags without any.
            let here = if flag.rules.is_empty() {
                digests(flag)
            } else {
                let current = Current::of(state, environment, key);
                let wanted = Wanted {
                    flag: &*flag,
                    paths: None,
                    source: Source::Exact,
                };
                let planned = plan::plan(Base::Current, wanted, &current)?;
                flag.rules = planned.write.rules;
                digests(&planned.stored)
            };
            base.here = here
                .into_iter()
                .chain(std::mem::take(&mut base.here))
                .collect();
        }
        Ok(std::mem::take(&mut self.bases))
    }

    /// Whether a flag that is archived in the file is archived here now.
    pub fn archives(&mut self, state: &State, environment: &str, key: &str) -> bool {
        if state
            .flag(environment, key)
            .is_none_or(|live| live.archived)
        {
            return false;
        }

        let is_ours = base_of(state, environment, key).is_none_or(|base| base.archived);
        let reason = self
            .other_source(state, environment, key)
            .map(|other| format!("imported from {other}"));
        let reason = reason.or_else(|| is_ours.then(|| "created or restored here".to_owned()));
        let Some(reason) = reason.filter(|_| self.conflicts != Conflicts::Overwrite) else {
            return true;
        };
        self.warn(
            format!("flags.{key}"),
            &format!("is archived in the file, but was {reason}, and stays"),
        );

        false
    }
}
