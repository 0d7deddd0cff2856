//! The operations that make an environment equal to a flags file.

use std::collections::{BTreeMap, BTreeSet};

use featureops_core::definition;
use featureops_core::files::hold;
use featureops_evaluation::flagd::asked;
use featureops_proto::internal::flag::{differing, set_fields};
use featureops_proto::internal::names;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::{self, Flag, Segment};
use prost_types::Timestamp;

use super::definitions::{Definitions, path_of};
use super::drift::{Drift, digest_of, list_digest};
use super::effects::{guard_write, list_write, metric_write};

/// More than prerequisites and segments may nest. It bounds the work of ordering a file that has a longer chain.
const MAX_LEVELS: usize = 64;

/// An entry's section and key.
pub type Place = (&'static str, String);

pub struct Plan<'a> {
    pub operations: Vec<(Place, Operation)>,
    /// Differences that stay, and why.
    pub notes: Vec<String>,
    /// By flag: the file's edit that waits for the end of a trip, a rollout or an experiment.
    pub held: BTreeMap<String, String>,
    pub drift: Drift<'a>,
    parent: String,
    /// The paths of the lists, metrics and guardrails whose write would change nothing.
    without_effect: &'a BTreeSet<String>,
}

/// Whether `flag set` would take the definition. flagd accepts more.
fn is_settable(flag: &Flag, environment: &v1::Environment) -> bool {
    featureops_evaluation::check(&definition::flag(flag.clone()), environment).is_ok()
}

/// Whether the files have dropped a flag's off variant. A merged flag has the live one otherwise, unless that variant is gone.
fn clears_off_variant(flag: &Flag, present: &Flag) -> bool {
    let mut stored = present.off_variant.iter();
    !present.archived
        && flag.off_variant.is_none()
        && stored.any(|variant| flag.variants.contains_key(variant))
}

/// The write of a whole definition, unless it clears the off variant, which only a mask can.
fn flag_write(flag: Flag, present: Option<&Flag>) -> v1::SetFlagRequest {
    let etag = present
        .map(|live_flag| live_flag.etag.clone())
        .unwrap_or_default();
    if let Some(present) = present
        && clears_off_variant(&flag, present)
    {
        let paths = differing(present, &flag);
        return set_fields(flag, paths, etag);
    }

    v1::SetFlagRequest {
        flag: Some(flag),
        etag,
        ..Default::default()
    }
}

/// Each after the entries that it needs. A cycle, or a chain that is too long, is left for the write to name.
fn in_order<'a, T>(
    all: &'a BTreeMap<String, T>,
    needs: impl Fn(&'a T) -> Vec<&'a str>,
) -> Vec<(&'a String, &'a T)> {
    let mut waiting: Vec<_> = all.iter().collect();
    let mut ordered: Vec<_> = Vec::new();
    for _ in 0..MAX_LEVELS {
        let keys: BTreeSet<&str> = waiting.iter().map(|(key, _)| key.as_str()).collect();
        let (ready, later): (Vec<_>, Vec<_>) = waiting
            .into_iter()
            .partition(|(_, definition)| needs(definition).iter().all(|key| !keys.contains(key)));
        waiting = later;
        if ready.is_empty() {
            break;
        }
        ordered.extend(ready);
    }
    ordered.extend(waiting);
    ordered
}

fn segments_in_order(all: &BTreeMap<String, Segment>) -> Vec<(&String, &Segment)> {
    in_order(all, |segment| {
        segment
            .clauses
            .iter()
            .flat_map(|clause| &clause.conditions)
            .flat_map(asked)
            .collect()
    })
}

fn flags_in_order(all: &BTreeMap<String, Flag>) -> Vec<(&String, &Flag)> {
    in_order(all, |flag| {
        flag.prerequisites
            .iter()
            .map(|needed| needed.flag.as_str())
            .collect()
    })
}

impl<'a> Plan<'a> {
    pub fn new(environment: &str, drift: Drift<'a>, without_effect: &'a BTreeSet<String>) -> Self {
        Self {
            operations: Vec::new(),
            notes: Vec::new(),
            held: BTreeMap::new(),
            drift,
            parent: names::environment(environment),
            without_effect,
        }
    }

    /// Adds the writes of what flags share: the environment's settings, the segments and the metrics.
    pub fn add_shared(&mut self, file: &Definitions, live: &Definitions) {
        let present = live.environment.clone().unwrap_or_default();
        if let Some(wanted) = &file.environment {
            let differs = *wanted != definition::environment(present.clone());
            let environment = Some(wanted.clone());
            let etag = present.etag;
            let request = v1::SetEnvironmentRequest {
                environment,
                etag,
                ..Default::default()
            };

            let live = differs.then_some((present.environment_version > 0, None));
            self.offer(
                "environment",
                "settings",
                digest_of(wanted),
                live,
                Operation::SetEnvironment(request),
            );
        }

        self.add_segments(file, live);
        self.add_metrics(file, live);
    }

    fn has_effect(&self, section: &str, key: &str) -> bool {
        !self.without_effect.contains(&path_of(section, key))
    }

    fn push(&mut self, section: &'static str, key: &str, operation: Operation) {
        self.operations.push(((section, key.to_owned()), operation));
    }

    /// Adds the write of an entry, unless it equals the `live` one or that stays. See [`Drift::admits`].
    fn offer(
        &mut self,
        section: &'static str,
        key: &str,
        digest: u64,
        live: Option<(bool, Option<Timestamp>)>,
        operation: Operation,
    ) {
        if self.drift.admits(section, key, digest, live) {
            self.push(section, key, operation);
        }
    }

    /// A segment whose list the environment lacks, and a flag that this plan would serve by it.
    pub fn missing_list(
        &self,
        file: &BTreeMap<String, Segment>,
        live: &Definitions,
    ) -> Option<(String, String)> {
        let places = self.operations.iter().map(|(place, _)| place);
        let written_lists: BTreeSet<&str> = places
            .filter(|(section, _)| *section == "lists")
            .map(|(_, key)| key.as_str())
            .collect();

        let flags = self
            .operations
            .iter()
            .flat_map(|((_, key), operation)| match operation {
                Operation::SetFlag(set) => set.flag.iter().map(|flag| (key, flag)).collect(),
                Operation::ImportFlags(import) => {
                    import.flags.iter().map(|flag| (key, flag)).collect()
                }
                _ => Vec::new(),
            });

        // A segment that was seen for an earlier flag needs no missing list.
        let mut seen = BTreeSet::new();
        flags.into_iter().find_map(|(key, flag)| {
            let mut waiting: Vec<&str> = flag
                .rules
                .iter()
                .flat_map(|rule| &rule.conditions)
                .flat_map(asked)
                .collect();

            while let Some(id) = waiting.pop() {
                let Some(segment) = file.get(id).filter(|_| seen.insert(id)) else {
                    continue;
                };
                let is_there = live
                    .segments
                    .get(id)
                    .is_some_and(|live_segment| live_segment.unit_count > 0)
                    || written_lists.contains(id);

                if segment.unit_count > 0 && !is_there {
                    return Some((id.to_owned(), key.clone()));
                }
                waiting.extend(
                    segment
                        .clauses
                        .iter()
                        .flat_map(|clause| &clause.conditions)
                        .flat_map(asked),
                );
            }

            None
        })
    }

    fn add_list(&mut self, key: &str, file: &Definitions, wanted: &Segment, present: &Segment) {
        let lacks_list = wanted.unit_count == 0 && present.unit_count > 0;
        let nobody = (lacks_list && self.drift.had_list(key)).then(Vec::new);
        if let Some(users) = file.lists.get(key).or(nobody.as_ref()) {
            let operation = list_write(&self.parent, &wanted.name, present, users);
            let live = self
                .has_effect("lists", key)
                .then_some((present.unit_count > 0, None));
            self.offer("lists", key, list_digest(users), live, operation);
        } else if wanted.unit_count > 0 && present.unit_count == 0 {
            self.notes.push(format!("segment {key} has no list here, and the file cannot hold one; name its file with 'list:', or add its users with 'featureops segment add'"));
        } else if lacks_list {
            self.notes.push(format!("segment {key} keeps a list of users that the file does not name; to empty it, give 'list:' an empty file"));
        }
    }

    fn add_segments(&mut self, file: &Definitions, live: &Definitions) {
        for (key, wanted) in segments_in_order(&file.segments) {
            let present = live.segments.get(key).cloned().unwrap_or_default();
            let count = self.operations.len();
            self.add_list(key, file, wanted, &present);

            let wanted = definition::segment(wanted.clone());
            let segment = self.drift.admitted_segment(key, &wanted, &present);
            if segment.is_some() {
                let writes_list = count < self.operations.len();
                let request = v1::SetSegmentRequest {
                    segment,
                    etag: if writes_list {
                        String::new()
                    } else {
                        present.etag
                    },
                    ..Default::default()
                };
                self.push("segments", key, Operation::SetSegment(request));
            }
        }
    }

    /// Ratios come after their parts.
    fn add_metrics(&mut self, file: &Definitions, live: &Definitions) {
        for (key, wanted) in in_order(&file.metrics, |metric| {
            vec![&metric.numerator, &metric.denominator]
        }) {
            let present = live.metrics.get(key);
            let live = self
                .has_effect("metrics", key)
                .then_some((present.is_some(), None));
            let operation = metric_write(wanted, present);
            self.offer("metrics", key, digest_of(wanted), live, operation);
        }
    }

    /// The definition to write over an existing flag. `None` if the flag has it already, or may not get it yet.
    fn edited_flag(&mut self, key: &str, wanted: &Flag, present: &Flag) -> Option<Flag> {
        let paths = differing(present, wanted);
        if paths.is_empty() && !present.archived {
            return None;
        }

        let mask = clears_off_variant(wanted, present).then_some(paths.as_slice());
        let (write, stored) = match self.drift.planned(key, wanted, present, mask) {
            Some(planned) => (planned.write, planned.stored),
            None => (wanted.clone(), wanted.clone()),
        };
        if present.disabled_serves_off && write.disabled_serves_off && !wanted.disabled_serves_off {
            self.notes.push(format!(
                "flag {key} is off, so it does not serve its safe variant; add 'disabledServesOff: true' to the file, which a new environment needs"
            ));
        }

        let fields = differing(present, &stored);
        if fields.is_empty() && !present.archived {
            return None;
        }
        let Some(reason) = hold(present) else {
            return Some(Flag {
                imported: wanted.imported,
                ..write
            });
        };

        // Switching off is never held back.
        if wanted.disabled && !present.disabled {
            let request = v1::EditFlagRequest {
                name: wanted.name.clone(),
                edit: Some(v1::edit_flag_request::Edit::TurnOff(Default::default())),
                end_time: None,
            };
            self.push("flags", key, Operation::EditFlag(request));
            return None;
        }

        let edit = featureops_text::title::of_edit(Some(present), &stored);
        self.held.insert(key.to_owned(), edit);
        self.notes.push(format!(
            "flag {key} {reason}, so the file cannot change its {}; apply again once that has ended",
            fields.join(", ")
        ));
        None
    }

    pub fn add_flags(&mut self, file: &Definitions, live: &Definitions) {
        let live_environment = live.environment.clone().unwrap_or_default();
        for (key, wanted) in flags_in_order(&file.flags) {
            let present = live.flags.get(key);
            let flag = match present {
                Some(present) => self.edited_flag(key, wanted, present),
                None => Some(wanted.clone()),
            };
            let Some(flag) = flag else {
                continue;
            };

            // An import would keep the fields that an edit removes, and accept targeting that cannot be evaluated.
            let shared = file.environment.as_ref().unwrap_or(&live_environment);
            let stays_imported = flag.imported
                && present.is_none_or(|live_flag| {
                    !is_settable(&flag, shared) && !is_settable(live_flag, &live_environment)
                });
            if stays_imported {
                let faults = featureops_evaluation::warnings(&flag, shared).into_iter();
                self.notes.extend(faults.map(|(path, message)| {
                    format!("flag {key} is imported as it is, but its {path} cannot be evaluated: {message}")
                }));
            }

            let has_buckets = flag.rules.iter().any(
                |rule| matches!(&rule.serve, Some(v1::rule::Serve::Split(split)) if !split.runs.is_empty()),
            );

            // Only an import takes a split's buckets, and what flagd accepts and `flag set` does not.
            let operation = if stays_imported || (has_buckets && present.is_none()) {
                Operation::ImportFlags(v1::ImportFlagsRequest {
                    parent: self.parent.clone(),
                    flags: vec![flag],
                    ..Default::default()
                })
            } else {
                Operation::SetFlag(flag_write(flag, present))
            };
            self.push("flags", key, operation);
        }
    }

    pub fn add_guardrails(&mut self, file: &Definitions, live: &Definitions) {
        for (key, wanted) in &file.guardrails {
            let differs = self.has_effect("guardrails", key);
            let digest = digest_of(wanted);
            if differs && let Some(reason) = live.flags.get(key).and_then(hold) {
                self.notes.push(format!(
                    "flag {key} {reason}, so its guardrails stay as they are"
                ));
                if self.drift.is_edited("guardrails", key, digest) {
                    self.held
                        .entry(key.clone())
                        .or_insert_with(|| format!("Change the guardrails of {key}"));
                }
                continue;
            }

            let present = live.guardrails.get(key);
            let live = differs.then_some((present.is_some(), None));
            let operation = guard_write(file, wanted, present);
            self.offer("guardrails", key, digest, live, operation);
        }
    }

    pub fn add_removals(&mut self, file: &Definitions, live: &Definitions, prune: bool) {
        let flags = flags_in_order(&live.flags)
            .into_iter()
            .rev()
            .filter(|(key, flag)| !flag.archived && !file.flags.contains_key(*key));

        let mut others = Vec::new();
        for (key, flag) in flags {
            if !self.drift.has_left(key) {
                continue;
            }

            match hold(flag).filter(|_| prune) {
                Some(reason) => self.notes.push(format!(
                    "flag {key} is not in the file, but {reason} and stays"
                )),
                None if prune => {
                    let request = v1::ArchiveFlagRequest {
                        name: flag.name.clone(),
                        etag: flag.etag.clone(),
                        ..Default::default()
                    };

                    if self.drift.removes("flags", key, Some(flag)) {
                        self.push("flags", key, Operation::ArchiveFlag(request));
                    }
                }
                None => others.push(key.as_str()),
            }
        }

        if let Some(first) = others.first() {
            let count = featureops_text::format::plural(others.len() as u64, "flag");
            self.notes.push(format!(
                "the file lacks {count}, such as {first}; --prune archives them"
            ));
        }

        let unclaimed = self.drift.unclaimed.as_slice();
        if prune && !unclaimed.is_empty() {
            self.notes.push(format!(
                "files with a name archive only flags that they have applied before, so these stay: {}; 'featureops flag archive' archives one",
                featureops_text::conflict::listed(unclaimed, ", ")
            ));
        }

        for (key, segment) in segments_in_order(&live.segments)
            .into_iter()
            .rev()
            .filter(|(key, _)| prune && !file.segments.contains_key(*key))
        {
            let request = v1::DeleteSegmentRequest {
                name: segment.name.clone(),
                etag: segment.etag.clone(),
                ..Default::default()
            };

            if segment
                .used_by_flags
                .iter()
                .filter_map(|key| live.flags.get(key))
                .all(|flag| hold(flag).is_none())
                && self.drift.removes("segments", key, None)
            {
                self.push("segments", key, Operation::DeleteSegment(request));
            }
        }

        for key in live
            .guardrails
            .keys()
            .filter(|key| file.flags.contains_key(*key) && !file.guardrails.contains_key(*key))
        {
            self.notes.push(format!("flag {key} has guardrails that the file lacks; 'featureops guardrail remove {key}' removes them"));
        }
    }
}
