//! Decides what a file writes: what it has changed since it was last applied, and nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use featureops_core::definition;
use featureops_core::files::hold;
use featureops_core::plan::parts::{
    self, Applied, Changed, Digests, LIST_PARTS, MAX_SAID_BYTES, STATE, TARGETING, copy_part,
    digests,
};
use featureops_core::plan::{self, Base, Current, Planned, Source, Wanted};
use featureops_proto::v1::applied_file::Entry;
use featureops_proto::v1::applied_file::entry::Said;
use featureops_proto::v1::file_plan::Remark;
use featureops_proto::v1::{AppliedFile, Flag, PlanFileRequest, Segment};
use featureops_state::State;
use featureops_text::conflict::{self, Conflict, Sides};
use prost::Message;
use prost_types::Timestamp;

use super::definitions::{Definitions, path_of};
use super::exports::{Exported, copy_time_ms, has_seen, is_by};

/// The digest of a part that has never been applied.
const UNKNOWN: u64 = 0;
/// The only part of an entry that is no flag.
pub const WHOLE: &str = "definition";
/// The part with a flag's off variant. Files that have never named one leave it to the environment.
const OFF_VARIANT: &str = "off_variant";
/// The digest of the targeting as the node stores it, where that differs from the file's.
pub const SETTLED: &str = "settled";
/// No digest, but the time of the latest `export` that was applied, in Unix milliseconds.
pub const EXPORTED: &str = "exported";

/// The digests of the parts that a record leaves out.
static EMPTY: LazyLock<Digests> = LazyLock::new(|| digests(&Flag::default()));

/// Which side wins where both have changed.
#[derive(Debug, Clone, Copy)]
struct Choice<'a> {
    keep: bool,
    /// Empty: every conflict. Otherwise the entries with these keys, also where only the environment has changed.
    overwrite: Option<&'a [String]>,
    /// The file wins everywhere, and whatever it lacks counts as deleted from it.
    replaces: bool,
}

impl<'a> Choice<'a> {
    fn of(request: &'a PlanFileRequest) -> Self {
        if request.for_export {
            return Self {
                keep: true,
                overwrite: None,
                replaces: false,
            };
        }

        let overwrite = request
            .overwrite
            .as_ref()
            .map(|given| given.keys.as_slice());
        Self {
            keep: request.keep,
            overwrite,
            replaces: !request.says_keep && overwrite.is_some_and(<[String]>::is_empty),
        }
    }
}

pub struct Drift<'a> {
    state: &'a State,
    environment: &'a str,
    request: &'a PlanFileRequest,
    choice: Choice<'a>,
    base: BTreeMap<String, Entry>,
    exported: Exported,
    /// Before the first `apply`: what an export had and the files no longer have, as if it had been applied.
    deleted: BTreeMap<String, Entry>,
    /// The flags that files of other names have.
    other_flags: Vec<String>,
    /// By key, what the file last said of the flags whose targeting the node completed then, and nobody has changed since.
    completed: BTreeMap<String, Flag>,
    /// How much more `record` can hold of what the file said.
    room_bytes: usize,
    /// The entries that differ from `base` once the plan is applied.
    pub record: AppliedFile,
    /// What stays as it was changed in the environment.
    pub kept: Vec<Remark>,
    pub conflicts: Vec<Remark>,
    /// The paths of the entries other than flags that stay as they were changed in the environment.
    pub drifted: BTreeSet<String>,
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

/// The digest by which the record knows an entry that is no flag and no list.
pub fn digest_of(entry: &impl Message) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&entry.encode_to_vec())
}

/// The digest by which the record knows a segment's list. The order of the users and repetitions do not count.
pub fn list_digest(users: &[String]) -> u64 {
    let sorted = Vec::from_iter(BTreeSet::from_iter(users.iter().map(String::as_str)));
    xxhash_rust::xxh3::xxh3_64(sorted.join("\n").as_bytes())
}

fn part_digest(all: &Digests, part: &str) -> u64 {
    all.get(part).copied().unwrap_or(UNKNOWN)
}

fn remark(section: &str, key: &str, text: String) -> Remark {
    Remark {
        path: path_of(section, key),
        text,
    }
}

impl<'a> Drift<'a> {
    pub fn new(
        state: &'a State,
        environment: &'a str,
        request: &'a PlanFileRequest,
        base: AppliedFile,
        exported: Exported,
    ) -> Self {
        let record = AppliedFile {
            id: base.id,
            ..AppliedFile::default()
        };
        Self {
            state,
            environment,
            request,
            choice: Choice::of(request),
            base: base.entries,
            exported,
            deleted: BTreeMap::new(),
            other_flags: base.other_flags,
            completed: BTreeMap::new(),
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
        let environment = self.environment;
        let is_exported = section == "flags" && self.exported.flags.contains_key(key);
        match changed {
            Changed::File => {}
            Changed::Here => {
                let text = format!("{what} stays as it was changed in {environment}");
                self.kept.push(remark(section, key, text));
            }
            Changed::Both if is_exported || self.once_had(section, key).is_some() => {
                let text = format!("{what} has changed both in the file and in {environment}");
                self.conflicts.push(remark(section, key, text));
            }
            Changed::Both => {
                let text = format!(
                    "{what} differs in {environment}, and the file was never applied to it, so either may be the newer"
                );
                self.conflicts.push(remark(section, key, text));
            }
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
        let text = format!(
            "{what} gets the file's edit, and keeps what was changed in {}",
            self.environment
        );
        self.kept.push(remark(section, key, text));
    }

    /// Says what the conflict that was reported last is about.
    fn explain_conflict(&mut self, changed: Changed, conflicts: &[Conflict]) {
        if changed == Changed::Both
            && !conflicts.is_empty()
            && let Some(last) = self.conflicts.last_mut()
        {
            last.text = format!("{}: {}", last.text, conflict::listed(conflicts, "; "));
        }
    }

    /// Before the first `apply`, an export stands in for the record: what it had and the files lack was deleted from them.
    pub fn note_deletions(&mut self, file: &Definitions, live: &Definitions) {
        let Some(export) = self.request.first_export_time else {
            return;
        };
        if !self.base.is_empty() || self.choice.replaces {
            return;
        }
        let is_before = |time: Option<Timestamp>| is_by(time, export);

        for (key, flag) in &live.flags {
            let is_elsewhere = file.flags.contains_key(key) || self.other_flags.contains(key);
            if flag.archived || is_elsewhere || !is_before(flag.create_time) {
                continue;
            }
            if self.request.has_name {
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
            let is_ours = !(self.request.has_name || is_used_elsewhere);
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
    fn once_had(&self, section: &str, key: &str) -> Option<&Entry> {
        let path = format!("{section}.{key}");
        self.base.get(&path).or(self.deleted.get(&path))
    }

    /// The paths of all entries that the files once had.
    pub fn known_paths(&self) -> Vec<String> {
        self.base
            .keys()
            .chain(self.deleted.keys())
            .cloned()
            .collect()
    }

    /// Gives the file's flags the parts that stay, and takes out those that stay archived.
    pub fn merge_flags(&mut self, file: &mut Definitions, live: &Definitions) {
        let guardrails = &mut file.guardrails;
        file.flags.retain(|key, flag| {
            let path = format!("flags.{key}");
            let base: Option<Digests> = self.base.get(&path).map(|base_entry| {
                let mut parts = Digests::clone(&EMPTY);
                parts.extend(base_entry.parts.clone());
                parts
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
                Some(archived) => self.revived_digests(key, flag, archived),
                None => digests(flag),
            };

            // Targeting that waits is recorded as it was last applied, as its digest is.
            if live.flags.get(key).and_then(hold).is_some()
                && parts.get(TARGETING) != digests(&said).get(TARGETING)
                && let Some(applied) = self.applied_flag(key)
            {
                copy_part(&mut said, applied, TARGETING);
            }

            let applied_export = self
                .base
                .get(&path)
                .and_then(|entry| entry.parts.get(EXPORTED).copied());
            let export = applied_export.max(copy_time_ms(self.request, key));
            parts.extend(export.map(|time_ms| (EXPORTED.to_owned(), time_ms)));
            parts.retain(|part, digest| part == TARGETING || EMPTY.get(part) != Some(digest));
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
            let text = format!(
                "it stays archived in {}; --overwrite={key} brings it back",
                self.environment
            );
            self.kept.push(remark("flags", key, text));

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

    /// A flag as the file had it when it was last applied, or else exported, if that is known.
    fn applied_flag(&self, key: &str) -> Option<&Flag> {
        match self.base.get(&path_of("flags", key)) {
            Some(Entry {
                said: Some(Said::Flag(said)),
                ..
            }) => Some(said),
            Some(_) => None,
            None => self.exported.flags.get(key),
        }
    }

    /// What the planner makes of a file's flag. `None` if it refuses the flag, as the write then does too.
    pub fn planned(
        &self,
        key: &str,
        flag: &Flag,
        live: &Flag,
        paths: Option<&[String]>,
    ) -> Option<Planned> {
        let current = Current {
            flag: Some(live.clone()),
            ..Current::of(self.state, self.environment, key)
        };
        let wanted = Wanted {
            flag,
            paths,
            source: Source::File {
                said: self.completed.get(key),
            },
        };
        plan::plan(Base::Current, wanted, &current).ok()
    }

    /// Remembers what the file said of a flag whose live targeting is still what the node made of that. Whatever the live splits
    /// have beyond it came from their draws, and stays. In other targeting, an attribute that the file lacks is a difference.
    fn note_completed(&mut self, key: &str, flag: &Flag, applied_digest: u64) {
        let is_applied = |known: &&Flag| part_digest(&digests(known), TARGETING) == applied_digest;
        let said = Some(flag)
            .filter(is_applied)
            .or_else(|| self.applied_flag(key).filter(is_applied));
        if let Some(said) = said.cloned() {
            self.completed.insert(key.to_owned(), said);
        }
    }

    /// The digests of a file's flag, with that of its targeting as the node would store it.
    fn settled_digests(
        &self,
        key: &str,
        file: (&Flag, &Digests),
        live: (&Flag, &Digests),
    ) -> Digests {
        let (flag, said) = file;
        let (present, ours) = live;
        let mut settled = said.clone();
        if said.get(TARGETING) != ours.get(TARGETING)
            && let Some(planned) = self.planned(key, flag, present, None)
        {
            let digest = part_digest(&digests(&planned.stored), TARGETING);
            settled.insert(TARGETING.to_owned(), digest);
        }
        settled
    }

    /// The digests to record of a file's flag that replaces an archived one, whose draws it goes on with.
    fn revived_digests(&self, key: &str, flag: &Flag, archived: &Flag) -> Digests {
        let mut said = digests(flag);
        let settled = self.settled_digests(key, (flag, &said), (archived, &digests(archived)));
        if settled != said {
            said.insert(SETTLED.to_owned(), part_digest(&settled, TARGETING));
        }
        said
    }

    /// Keeps the value that a flag serves since it was switched off here. Returns the parts that then differ from `merged`.
    fn keep_safe_value(
        &mut self,
        key: &str,
        flag: &mut Flag,
        live: &Flag,
        merged: &Digests,
    ) -> Vec<String> {
        if !parts::keep_safe_value(flag, live) {
            return Vec::new();
        }
        self.report(
            "flags",
            key,
            Changed::Here,
            "what it serves while it is off",
        );

        let mut kept = digests(flag);
        kept.retain(|part, digest| part_digest(merged, part) != *digest);
        kept.into_keys().collect()
    }

    /// Returns the digests that the next merge compares with.
    fn merge_flag(
        &mut self,
        key: &str,
        flag: &mut Flag,
        live: &Flag,
        base: Option<Digests>,
    ) -> Digests {
        let of = part_digest;
        let said = digests(flag);
        let ours = digests(live);
        let is_held = hold(live).is_some();
        let is_seen = has_seen(self.request, "flags", key, live.update_time);
        let mut base = base
            .or_else(|| is_seen.then(|| ours.clone()))
            .or_else(|| self.exported.flags.get(key).map(digests))
            .unwrap_or_default();

        let mut was_settled = base.remove(SETTLED);
        let mut here = base.clone();
        here.extend(was_settled.map(|digest| (TARGETING.to_owned(), digest)));
        if was_settled == Some(of(&ours, TARGETING)) {
            self.note_completed(key, flag, of(&base, TARGETING));
        }
        let settled = self.settled_digests(key, (&*flag, &said), (live, &ours));

        let mut next = said.clone();
        let was_off = base
            .get(STATE)
            .is_some_and(|digest| *digest != of(&EMPTY, STATE));
        for part in said.keys() {
            if of(&settled, part) == of(&ours, part) {
                continue;
            }
            let before = of(&base, part);
            if part == OFF_VARIANT && flag.off_variant.is_none() && before == UNKNOWN {
                copy_part(flag, live, part);
                continue;
            }

            let applied = Applied {
                said: &base,
                here: &here,
                flag: self.applied_flag(key),
            };
            let compared = parts::compare(part, &applied, (&*flag, &said), (live, &ours));
            let changed = match compared.changed {
                // There are two ways to be off, and a switch-off here may have chosen the other.
                Changed::Both if part == STATE && live.disabled && flag.disabled => Changed::Here,
                Changed::Both if part == STATE && live.disabled && was_off && before != UNKNOWN => {
                    Changed::File
                }
                changed => changed,
            };

            let changed = self.chosen(key, changed, is_seen);
            let turns_off = part == STATE && flag.disabled;
            if is_held && changed != Changed::Here && !turns_off {
                // It is merged once the flag is free again.
                next.insert(part.clone(), before);
                continue;
            }

            let what = format!("its {}", part.replace('_', " "));
            let mut conflicts = Vec::new();
            if changed != Changed::File
                && !is_held
                && let Some(merged) = compared.merged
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
        flag.off_variant
            .take_if(|off| !flag.variants.contains_key(off));
        let merged = digests(flag);
        if live.disabled && !was_off && flag.disabled {
            for part in self.keep_safe_value(key, flag, live, &merged) {
                let before = of(&base, &part);
                next.insert(part, before);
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
                parts::changed(before, 0, said, base.differs.into())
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
        let digest = digest_of(wanted);
        let differs = *wanted != definition::segment(live.clone());
        let is_seen = has_seen(self.request, "segments", key, live.update_time);
        let merged = match self.base_of_merge(&path, key, digest, is_seen) {
            Some(Said::Segment(base)) if differs && !live.name.is_empty() => {
                Some(plan::merge::segment(Sides {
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
                let is_admitted = self.admits("segments", key, digest, state);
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

    /// Whether an entry that is no flag is written. `said` is its digest. `live` is `None` if it equals the file, and else tells
    /// whether and when it was set.
    pub fn admits(
        &mut self,
        section: &'static str,
        key: &str,
        said: u64,
        live: Option<(bool, Option<Timestamp>)>,
    ) -> bool {
        let path = format!("{section}.{key}");
        let (shown, what) = if section == "lists" {
            ("segments", "its list")
        } else {
            (section, "it")
        };

        // The write of a list that stays different from the file is merged when its change is prepared.
        if live.is_some()
            && matches!(
                self.base_of_merge(&path, key, said, false),
                Some(Said::Users(_))
            )
        {
            self.report_merge(shown, key, what);
            self.drifted.insert(path.clone());
            self.insert(path, merged_entry(said));
            return true;
        }

        let changed = live.map(|(exists, updated)| {
            let is_seen = section != "lists" && has_seen(self.request, shown, key, updated);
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
            self.drifted.insert(path.clone());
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
    pub fn is_edited(&self, section: &'static str, key: &str, said: u64) -> bool {
        let path = format!("{section}.{key}");
        if self.exported.changed.get(&path) == Some(&Changed::Here) {
            return false;
        }

        let applied = self
            .base
            .get(&path)
            .and_then(|entry| entry.parts.get(WHOLE));
        applied != Some(&said)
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
            digests(flag).iter().all(|(part, digest)| {
                let settled = base.parts.get(SETTLED).filter(|_| part == TARGETING);
                let applied = settled.or(base.parts.get(part));
                let is_left_out = part == OFF_VARIANT && applied.is_none();
                is_left_out || applied.or(EMPTY.get(part)) == Some(digest)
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
