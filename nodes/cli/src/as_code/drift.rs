//! Decides what a file writes: what it has changed since it was last applied, and nothing else.

use std::collections::{BTreeMap, BTreeSet};

use featureops_core::definition;
use featureops_core::merge::{
    self, Changed, Digests, LIST_PARTS, MAX_SAID_BYTES, STATE, TARGETING, copy_part, digests,
};
use featureops_proto::v1::applied_file::Entry;
use featureops_proto::v1::applied_file::entry::Said;
use featureops_proto::v1::{AppliedFile, Flag, Segment};
use featureops_text::three_way::{self, Conflict, Merged, Sides};
use prost::Message as _;
use prost_types::Timestamp;

use super::copies::Exported;
use super::file::Definitions;
use super::plan::{Place, hold, with_live_ids};
use super::source::Source;

/// The digest of a part that has never been applied.
const UNKNOWN: u64 = 0;
/// The only part of an entry that is no flag.
const WHOLE: &str = "definition";
/// The digest of the targeting as the node stores it, where that differs from the file's.
pub const SETTLED: &str = "settled";
/// No digest, but the time of the latest `export` that was applied, in Unix milliseconds.
pub const EXPORTED: &str = "exported";

/// Which side wins where both have changed.
#[derive(Debug, Clone, Copy, Default)]
pub struct Choice<'a> {
    pub keep: bool,
    /// Empty: every conflict. Otherwise the entries with these keys, also where only the environment has changed.
    pub overwrite: Option<&'a [String]>,
    /// The file wins everywhere, and whatever it lacks counts as deleted from it.
    pub replaces: bool,
}

pub struct Drift<'a> {
    source: &'a Source,
    environment: &'a str,
    choice: Choice<'a>,
    base: BTreeMap<String, Entry>,
    exported: Exported,
    /// Before the first `apply`: what an export had and the files no longer have, as if it had been applied.
    deleted: BTreeMap<String, Entry>,
    /// The flags that files of other names have.
    other_flags: Vec<String>,
    /// How much more `record` can hold of what the file said.
    room_bytes: usize,
    /// The entries that differ from `base` once the plan is applied.
    pub record: AppliedFile,
    /// What stays as it was changed in the environment.
    pub kept: Vec<String>,
    pub conflicts: Vec<String>,
    /// The entries other than flags that stay as they were changed in the environment.
    pub drifted: BTreeSet<Place>,
    /// The segments that get both the file's edit and the environment's.
    pub merged_segments: BTreeMap<String, Segment>,
    /// Flags that an export had and that files with a name lack. They may have moved to files of another name.
    pub unclaimed: Vec<String>,
}

/// The record of an entry that is no flag, and that has the environment's edit beside the file's.
fn merged_entry(digest: u64) -> Entry {
    Entry {
        parts: [(WHOLE.to_owned(), digest)].into(),
        differs: true,
        ..Entry::default()
    }
}

impl<'a> Drift<'a> {
    pub fn new(
        source: &'a Source,
        environment: &'a str,
        choice: Choice<'a>,
        base: AppliedFile,
        exported: Exported,
    ) -> Self {
        let record = AppliedFile {
            id: base.id,
            ..AppliedFile::default()
        };
        Self {
            source,
            environment,
            choice,
            base: base.entries,
            exported,
            deleted: BTreeMap::new(),
            other_flags: base.other_flags,
            room_bytes: MAX_SAID_BYTES,
            record,
            kept: Vec::new(),
            conflicts: Vec::new(),
            drifted: BTreeSet::new(),
            merged_segments: BTreeMap::new(),
            unclaimed: Vec::new(),
        }
    }

    /// Whether the record is of other files under the same name: it has flags, and none of these.
    pub fn is_of_other_files(&self, file: &Definitions) -> bool {
        let mut flags = self
            .base
            .keys()
            .filter_map(|path| path.strip_prefix("flags."))
            .peekable();
        let is_chosen = self.choice.keep || self.choice.overwrite.is_some();
        !is_chosen
            && flags.peek().is_some()
            && !file.flags.is_empty()
            && flags.all(|key| !file.flags.contains_key(key))
    }

    /// Settles a difference by the caller's choice. `Both` remains for a conflict.
    fn chosen(&self, key: &str, changed: Changed, is_seen: bool) -> Changed {
        match (changed, self.choice.overwrite) {
            _ if self.choice.replaces => Changed::File,
            (_, Some(keys)) if keys.iter().any(|overwritten_key| overwritten_key == key) => {
                Changed::File
            }
            (Changed::Both, Some([])) => Changed::File,
            (Changed::Both, _) if self.choice.keep => Changed::Here,
            // Whoever edited an export has seen what was changed before it.
            (Changed::Both, _) if is_seen => Changed::File,
            _ => changed,
        }
    }

    fn report(&mut self, section: &'static str, key: &str, changed: Changed, what: &str) {
        let place = self.source.place(section, key);
        let environment = self.environment;
        let is_exported = section == "flags" && self.exported.flags.contains_key(key);
        match changed {
            Changed::File => {}
            Changed::Here => self.kept.push(format!("{place}: {what} stays as it was changed in {environment}")),
            Changed::Both if is_exported || self.once_had(section, key).is_some() => {
                self.conflicts.push(format!("{place}: {what} has changed both in the file and in {environment}"));
            }
            Changed::Both => self.conflicts.push(format!(
                "{place}: {what} differs in {environment}, and the file was never applied to it, so either may be the newer"
            )),
        }
    }

    fn note(&mut self, path: String, entry: Entry) {
        let known = self.base.get(&path).map(|base_entry| {
            (
                &base_entry.parts,
                base_entry.differs && !path.starts_with("flags."),
            )
        });
        if known != Some((&entry.parts, entry.differs)) {
            self.insert(path, entry);
        }
    }

    fn insert(&mut self, path: String, mut entry: Entry) {
        let said_bytes = entry.said.as_ref().map_or(0, Said::encoded_len);
        match self.room_bytes.checked_sub(said_bytes) {
            Some(left) => self.room_bytes = left,
            None => entry.said = None,
        }
        self.record.entries.insert(path, entry);
    }

    /// Reports an entry that gets both sides' edits.
    fn report_merge(&mut self, section: &'static str, key: &str, what: &str) {
        let place = self.source.place(section, key);
        self.kept.push(format!(
            "{place}: {what} gets the file's edit, and keeps what was changed in {}",
            self.environment
        ));
    }

    /// Says what the conflict that was reported last is about.
    fn explain_conflict(&mut self, changed: Changed, conflicts: &[Conflict]) {
        if changed == Changed::Both
            && !conflicts.is_empty()
            && let Some(line) = self.conflicts.last_mut()
        {
            *line = format!("{line}: {}", three_way::listed(conflicts, "; "));
        }
    }

    /// Before the first `apply`, an export stands in for the record: what it had and the files lack was deleted from them.
    pub fn note_deletions(&mut self, file: &Definitions, live: &Definitions) {
        let Some(export) = self.source.first_export_time(self.environment) else {
            return;
        };
        if !self.base.is_empty() || self.choice.replaces {
            return;
        }
        let is_before = |time: Option<Timestamp>| {
            time.is_some_and(|time| (time.seconds, time.nanos) <= (export.seconds, export.nanos))
        };

        for (key, flag) in &live.flags {
            let is_elsewhere = file.flags.contains_key(key) || self.other_flags.contains(key);
            if flag.archived || is_elsewhere || !is_before(flag.create_time) {
                continue;
            }
            if self.source.has_name() {
                self.unclaimed.push(key.clone());
                continue;
            }
            let parts = if is_before(flag.update_time) {
                digests(flag)
            } else {
                [(TARGETING.to_owned(), UNKNOWN)].into()
            };
            let entry = Entry {
                parts,
                ..Entry::default()
            };
            self.deleted.insert(format!("flags.{key}"), entry);
        }

        for (key, segment) in &live.segments {
            let is_used_elsewhere = segment
                .used_by_flags
                .iter()
                .any(|flag| self.other_flags.contains(flag));
            let is_ours = !(self.source.has_name() || is_used_elsewhere);
            if is_ours && !file.segments.contains_key(key) && is_before(segment.create_time) {
                let entry = Entry {
                    parts: [(WHOLE.to_owned(), UNKNOWN)].into(),
                    differs: !is_before(segment.update_time),
                    ..Entry::default()
                };
                self.deleted.insert(format!("segments.{key}"), entry);
            }
        }

        // A later `apply --prune` must still know them.
        self.record.entries.extend(self.deleted.clone());
    }

    /// The record of an entry that the files once had.
    pub fn once_had(&self, section: &str, key: &str) -> Option<&Entry> {
        let path = format!("{section}.{key}");
        self.base.get(&path).or(self.deleted.get(&path))
    }

    /// Gives the file's flags the parts that stay, and takes out those that stay archived.
    pub fn merge_flags(&mut self, file: &mut Definitions, live: &Definitions) {
        let empty = digests(&Flag::default());
        let guardrails = &mut file.guardrails;
        file.flags.retain(|key, flag| {
            let path = format!("flags.{key}");
            let base: Option<Digests> = self.base.get(&path).map(|base_entry| {
                empty
                    .clone()
                    .into_iter()
                    .chain(base_entry.parts.clone())
                    .collect()
            });

            let mut said = Flag::default();
            for part in LIST_PARTS {
                copy_part(&mut said, flag, part);
            }

            let mut parts = match live.flags.get(key) {
                Some(present) if !present.archived => self.merge_flag(key, flag, present, base),
                Some(_) if self.stays_archived(key, base.is_some()) => {
                    guardrails.remove(key);
                    return false;
                }
                _ => digests(flag),
            };

            let applied_export = self
                .base
                .get(&path)
                .and_then(|entry| entry.parts.get(EXPORTED).copied());
            let export = applied_export.max(self.source.copy_time_ms(key, self.environment));
            parts.extend(export.map(|time_ms| (EXPORTED.to_owned(), time_ms)));
            parts.retain(|part, digest| part == TARGETING || empty.get(part) != Some(digest));
            self.note(
                path,
                Entry {
                    parts,
                    said: Some(Said::Flag(said)),
                    ..Entry::default()
                },
            );

            true
        });
    }

    /// Records the edits that wait, by flag, and forgets those that no longer do.
    pub fn note_waiting_edits(&mut self, held: &BTreeMap<String, String>) {
        let edit_of = |path: &str| {
            path.strip_prefix("flags.")
                .and_then(|key| held.get(key))
                .cloned()
                .unwrap_or_default()
        };

        for (path, known) in self
            .base
            .iter()
            .filter(|(path, known)| known.waiting_edit != edit_of(path))
        {
            self.record
                .entries
                .entry(path.clone())
                .or_insert_with(|| Entry {
                    differs: false,
                    ..known.clone()
                });
        }

        for (path, entry) in &mut self.record.entries {
            entry.waiting_edit = edit_of(path);
        }
    }

    /// Only a flag that is new in the file comes back.
    fn stays_archived(&mut self, key: &str, is_known: bool) -> bool {
        let is_exported = self.exported.flags.contains_key(key);
        let changed = if is_known || is_exported || self.base.is_empty() {
            Changed::Here
        } else {
            Changed::File
        };

        let stays = self.chosen(key, changed, false) == Changed::Here;
        if stays {
            let place = self.source.place("flags", key);
            self.kept.push(format!(
                "{place}: it stays archived in {}; --overwrite={key} brings it back",
                self.environment
            ));

            if !is_known {
                let parts = [(TARGETING.to_owned(), UNKNOWN)].into();
                self.note(
                    format!("flags.{key}"),
                    Entry {
                        parts,
                        ..Entry::default()
                    },
                );
            }
        }

        stays
    }

    /// The live flag with the file's edit of a part. `None` unless the part is known as it was last applied or exported.
    fn merged_part(
        &self,
        key: &str,
        part: &str,
        applied_digest: u64,
        edited: &Flag,
        current: &Flag,
    ) -> Option<Merged<Flag>> {
        let base = match self
            .base
            .get(&format!("flags.{key}"))
            .map(|entry| &entry.said)
        {
            Some(Some(Said::Flag(said))) => said,
            Some(_) => return None,
            None => self.exported.flags.get(key)?,
        };
        if !LIST_PARTS.contains(&part) || digests(base).get(part) != Some(&applied_digest) {
            return None;
        }
        merge::merged_part(
            Sides {
                base,
                edited,
                current,
            },
            part,
        )
    }

    /// Returns the digests that the next merge compares with.
    fn merge_flag(
        &mut self,
        key: &str,
        flag: &mut Flag,
        live: &Flag,
        base: Option<Digests>,
    ) -> Digests {
        let of = |all: &Digests, part: &str| all.get(part).copied().unwrap_or(UNKNOWN);
        let said = digests(flag);
        let ours = digests(live);
        let is_held = hold(live).is_some();
        let is_seen = self
            .source
            .has_seen("flags", key, self.environment, live.update_time);
        let mut base = base
            .or_else(|| is_seen.then(|| ours.clone()))
            .or_else(|| self.exported.flags.get(key).map(digests))
            .unwrap_or_default();
        let mut settled = with_live_ids(flag.clone(), live);
        let _ = featureops_state::settle_sticky_splits(&mut settled, Some(live));
        let settled = digests(&settled);
        let mut was_settled = base.remove(SETTLED);
        let mut next = said.clone();
        let was_off = base
            .get(STATE)
            .is_some_and(|digest| *digest != of(&digests(&Flag::default()), STATE));
        for (part, file) in said
            .iter()
            .filter(|(part, _)| of(&settled, part) != of(&ours, part))
        {
            let before = of(&base, part);
            let here = was_settled.filter(|_| part == TARGETING).unwrap_or(before);
            let changed = match merge::changed(before, here, *file, of(&ours, part)) {
                // There are two ways to be off, and a switch-off here may have chosen the other.
                Changed::Both if part == STATE && live.disabled && flag.disabled => Changed::Here,
                Changed::Both if part == STATE && live.disabled && was_off && before != UNKNOWN => {
                    Changed::File
                }
                Changed::Both
                    if part == TARGETING
                        && merge::serve_alike(flag, live)
                        && !merge::lacks_exclusion(flag, live) =>
                {
                    Changed::File
                }
                changed => changed,
            };

            let is_two_sided = changed == Changed::Both;
            let changed = self.chosen(key, changed, is_seen);
            let turns_off = part == STATE && flag.disabled;
            if is_held && changed != Changed::Here && !turns_off {
                // It is merged once the flag is free again.
                next.insert(part.clone(), before);
                continue;
            }

            let what = format!("its {}", part.replace('_', " "));
            let mut conflicts = Vec::new();
            if is_two_sided
                && changed != Changed::File
                && !is_held
                && let Some(merged) = self.merged_part(key, part, before, flag, live)
            {
                if merged.conflicts.is_empty() {
                    copy_part(flag, &merged.value, part);
                    was_settled.take_if(|_| part == TARGETING);
                    self.report_merge("flags", key, &what);
                    continue;
                }
                conflicts = merged.conflicts;
            }

            if !(part == STATE && live.disabled && flag.disabled) {
                self.report("flags", key, changed, &what);
                self.explain_conflict(changed, &conflicts);
            }

            if changed != Changed::File {
                copy_part(flag, live, part);
                flag.imported = if part == TARGETING {
                    live.imported
                } else {
                    flag.imported
                };
            }
        }

        if is_held && of(&next, STATE) != of(&said, STATE) {
            flag.disabled = live.disabled;
        }
        flag.safe_variant
            .take_if(|safe| !flag.variants.contains_key(safe));
        let merged = digests(flag);
        if live.disabled && !was_off && flag.disabled && merge::keep_safe_value(flag, live) {
            self.report(
                "flags",
                key,
                Changed::Here,
                "what it serves while it is off",
            );

            for (part, _) in digests(flag)
                .into_iter()
                .filter(|(part, digest)| of(&merged, part) != *digest)
            {
                next.insert(part.clone(), of(&base, &part));
            }
        }

        let is_written = of(&next, TARGETING) == of(&said, TARGETING)
            && of(&merged, TARGETING) == of(&said, TARGETING);
        let stored = if is_written {
            Some(of(&settled, TARGETING))
        } else {
            was_settled
        };

        next.extend(
            stored
                .filter(|digest| *digest != of(&next, TARGETING))
                .map(|digest| (SETTLED.to_owned(), digest)),
        );

        next
    }

    /// Who has changed an entry that is no flag, and differs from the file.
    fn changed(&self, path: &str, said: u64, exists: bool) -> Changed {
        match self.base.get(path) {
            Some(base) => {
                let before = base.parts.get(WHOLE).copied().unwrap_or(UNKNOWN);
                merge::changed(before, 0, said, base.differs.into())
            }
            None if exists => Changed::Both,
            None => Changed::File,
        }
    }

    /// What the file said of an entry that both sides have changed since, unless the file wins anyway.
    fn base_of_merge(&self, path: &str, key: &str, said: u64, is_seen: bool) -> Option<&Said> {
        let is_two_sided = self.changed(path, said, true) == Changed::Both;
        if !is_two_sided || self.chosen(key, Changed::Both, is_seen) == Changed::File {
            return None;
        }
        self.base.get(path)?.said.as_ref()
    }

    /// The definition to write for a segment, if any.
    pub fn admitted_segment(
        &mut self,
        key: &str,
        wanted: &Segment,
        live: &Segment,
    ) -> Option<Segment> {
        let path = format!("segments.{key}");
        let encoded = wanted.encode_to_vec();
        let digest = xxhash_rust::xxh3::xxh3_64(&encoded);
        let differs = *wanted != definition::segment(live.clone());
        let is_seen = self
            .source
            .has_seen("segments", key, self.environment, live.update_time);
        let merged = match self.base_of_merge(&path, key, digest, is_seen) {
            Some(Said::Segment(base)) if differs && !live.name.is_empty() => {
                Some(three_way::segment(Sides {
                    base,
                    edited: wanted,
                    current: live,
                }))
            }
            _ => None,
        };

        let admitted = match merged {
            Some(merged) if merged.conflicts.is_empty() => {
                self.report_merge("segments", key, "it");
                self.insert(path.clone(), merged_entry(digest));
                self.merged_segments
                    .insert(key.to_owned(), merged.value.clone());
                Some(definition::segment(merged.value))
            }
            unmerged => {
                let known_conflicts = self.conflicts.len();
                let state = differs.then_some((!live.name.is_empty(), live.update_time));
                let is_admitted = self.admits("segments", key, &encoded, state);
                if let Some(unmerged) = unmerged
                    && self.conflicts.len() > known_conflicts
                {
                    self.explain_conflict(Changed::Both, &unmerged.conflicts);
                }
                is_admitted.then(|| wanted.clone())
            }
        };

        if let Some(entry) = self.record.entries.remove(&path) {
            let said = Some(Said::Segment(wanted.clone()));
            self.insert(path, Entry { said, ..entry });
        }
        admitted
    }

    /// Whether an entry that is no flag is written. `live` is `None` if it equals the file, and else tells whether and when it was set.
    pub fn admits(
        &mut self,
        section: &'static str,
        key: &str,
        definition: &[u8],
        live: Option<(bool, Option<Timestamp>)>,
    ) -> bool {
        let path = format!("{section}.{key}");
        let said = xxhash_rust::xxh3::xxh3_64(definition);
        let (shown, what) = if section == "lists" {
            ("segments", "its list")
        } else {
            (section, "it")
        };

        // Only the node knows a list's users. It merges the write of a list that stays different from the file.
        if live.is_some()
            && matches!(
                self.base_of_merge(&path, key, said, false),
                Some(Said::Users(_))
            )
        {
            self.report_merge(shown, key, what);
            self.drifted.insert((section, key.to_owned()));
            self.insert(path, merged_entry(said));
            return true;
        }

        let changed = live.map(|(exists, updated)| {
            let is_seen =
                section != "lists" && self.source.has_seen(shown, key, self.environment, updated);
            let changed = match (
                self.changed(&path, said, exists),
                self.exported.changed.get(&path),
            ) {
                (Changed::Both, Some(side)) if !is_seen => *side,
                (changed, _) => changed,
            };
            self.chosen(key, changed, is_seen)
        });

        changed
            .into_iter()
            .for_each(|changed| self.report(shown, key, changed, what));
        if changed == Some(Changed::Here) {
            self.drifted.insert((section, key.to_owned()));
        }

        let entry = Entry {
            parts: [(WHOLE.to_owned(), said)].into(),
            differs: changed == Some(Changed::Here),
            ..Entry::default()
        };

        if changed == Some(Changed::File) {
            self.insert(path, entry);
        } else {
            self.note(path, entry);
        }

        changed == Some(Changed::File)
    }

    /// Whether the file has changed an entry that is no flag since it was last applied or exported.
    pub fn is_edited(&self, section: &'static str, key: &str, definition: &[u8]) -> bool {
        let path = format!("{section}.{key}");
        if self.exported.changed.get(&path) == Some(&Changed::Here) {
            return false;
        }

        let applied = self
            .base
            .get(&path)
            .and_then(|entry| entry.parts.get(WHOLE));
        applied != Some(&xxhash_rust::xxh3::xxh3_64(definition))
    }

    /// Whether an earlier version of the file gave this segment its list.
    pub fn had_list(&self, key: &str) -> bool {
        self.base.contains_key(&format!("lists.{key}"))
    }

    /// Whether an earlier version of the file had this flag. One that has moved to files of another name is forgotten.
    pub fn has_left(&mut self, key: &str) -> bool {
        let path = format!("flags.{key}");
        let is_shared = self.once_had("flags", key).map(|entry| entry.differs);
        if is_shared == Some(true) {
            self.record.entries.insert(path, Entry::default());
        }
        is_shared == Some(false) || self.choice.replaces
    }

    /// Whether a flag or segment that has left the file is removed. `flag` is the live one.
    pub fn removes(&mut self, section: &'static str, key: &str, flag: Option<&Flag>) -> bool {
        let path = format!("{section}.{key}");
        let Some(base) = self.once_had(section, key) else {
            return self.choice.replaces;
        };
        let is_same = |flag: &Flag| {
            let empty = digests(&Flag::default());
            digests(flag).iter().all(|(part, digest)| {
                let settled = base.parts.get(SETTLED).filter(|_| part == TARGETING);
                settled.or(base.parts.get(part)).or(empty.get(part)) == Some(digest)
            })
        };

        let changed = if !base.differs && flag.is_none_or(is_same) {
            Changed::File
        } else {
            Changed::Both
        };

        let changed = self.chosen(key, changed, false);
        self.report(section, key, changed, "it");
        self.record.entries.insert(path, Entry::default());
        changed == Changed::File
    }
}
