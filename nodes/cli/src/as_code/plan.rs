//! The operations that make an environment equal to a flags file.

use std::collections::{BTreeMap, BTreeSet};

use featureops_core::definition;
use featureops_evaluation::flagd::asked;
use featureops_proto::internal::flag::differing;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::import_flags_request::{Conflicts, ImportedSegment};
use featureops_proto::v1::{self, Flag, Segment};
use featureops_terminal::failure;
use featureops_terminal::failure::Failure;
use featureops_terminal::session::Session;
use prost::Message as _;
use prost_types::Timestamp;

use super::drift::Drift;
use super::file::Definitions;

/// An entry's section and key.
pub type Place = (&'static str, String);

pub struct Plan<'a> {
    pub operations: Vec<(Place, Operation)>,
    /// Differences that stay, and why.
    pub notes: Vec<String>,
    /// By flag: the file's edit that waits for the end of a trip, a rollout or an experiment.
    pub held: BTreeMap<String, String>,
    pub drift: Drift<'a>,
}

/// Why a file may not change what a flag serves now.
pub fn hold(flag: &Flag) -> Option<&'static str> {
    let holds = [
        (flag.trip.is_some(), "is tripped"),
        (
            flag.rollout_basis_points.is_some(),
            "has a rollout under way",
        ),
        (flag.allocation.is_some(), "is in an experiment"),
    ];
    holds
        .into_iter()
        .find_map(|(applies, reason)| applies.then_some(reason))
}

/// The flag with the rule ids under which its splits keep their users. A file numbers unnamed rules by their place.
pub fn with_live_ids(mut flag: Flag, live: &Flag) -> Flag {
    let is_same = |(file_rule, known): (&v1::Rule, &v1::Rule)| {
        file_rule.conditions == known.conditions
            && (file_rule.id == known.id
                || [file_rule, known]
                    .iter()
                    .all(|rule| rule.id.starts_with("rule-")))
    };
    if flag.rules.len() == live.rules.len() && flag.rules.iter().zip(&live.rules).all(is_same) {
        flag.rules
            .iter_mut()
            .zip(&live.rules)
            .for_each(|(file_rule, known)| file_rule.id.clone_from(&known.id));
    }
    definition::keep_buckets(flag, live)
}

/// Whether `flag set` would take the definition. flagd accepts more.
fn is_settable(flag: &Flag, environment: &v1::Environment) -> bool {
    featureops_evaluation::check(&definition::flag(flag.clone()), environment).is_ok()
}

/// Each after the entries that it needs. A cycle is left for the server to name.
fn in_order<'a, T>(
    all: &'a BTreeMap<String, T>,
    needs: impl Fn(&'a T) -> Vec<&'a str>,
) -> Vec<(&'a String, &'a T)> {
    let mut waiting: Vec<_> = all.iter().collect();
    let mut ordered: Vec<_> = Vec::new();
    while !waiting.is_empty() {
        let keys: BTreeSet<&str> = waiting.iter().map(|(key, _)| key.as_str()).collect();
        let (ready, later): (Vec<_>, Vec<_>) = waiting
            .into_iter()
            .partition(|(_, definition)| needs(definition).iter().all(|key| !keys.contains(key)));
        waiting = later;
        ordered.extend(if ready.is_empty() {
            std::mem::take(&mut waiting)
        } else {
            ready
        });
    }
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

/// The server fills in defaults and hides a list's users, so only it can tell whether a write changes anything.
async fn has_effect(session: &Session, operation: &Operation) -> Result<bool, Failure> {
    match super::preview(session, super::change_of([operation.clone()])).await {
        Ok(change) => Ok(!change.review.is_some_and(|review| review.no_effect)),
        Err(failure)
            if matches!(
                failure.exit,
                failure::Exit::Unavailable | failure::Exit::Unknown
            ) =>
        {
            Err(failure)
        }
        // It may need what the same plan creates. If not, the whole plan is refused too.
        Err(_) => Ok(true),
    }
}

impl<'a> Plan<'a> {
    pub async fn new(
        session: &Session,
        mut file: Definitions,
        live: &Definitions,
        prune: bool,
        mut drift: Drift<'a>,
    ) -> Result<Self, Failure> {
        drift.merge_flags(&mut file, live);
        let mut plan = Self {
            operations: Vec::new(),
            notes: Vec::new(),
            held: BTreeMap::new(),
            drift,
        };

        let file = &file;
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
            plan.offer(
                "environment",
                "settings",
                &wanted.encode_to_vec(),
                live,
                Operation::SetEnvironment(request),
            );
        }

        plan.add_segments(session, file, live).await?;
        plan.add_metrics(session, file, live).await?;
        plan.add_flags(&session.parent(), file, live);
        plan.add_guardrails(session, file, live).await?;
        plan.add_removals(file, live, prune);
        Ok(plan)
    }

    fn push(&mut self, section: &'static str, key: &str, operation: Operation) {
        self.operations.push(((section, key.to_owned()), operation));
    }

    /// Adds the write of an entry, unless it equals the `live` one or that stays. See [`Drift::admits`].
    fn offer(
        &mut self,
        section: &'static str,
        key: &str,
        definition: &[u8],
        live: Option<(bool, Option<Timestamp>)>,
        operation: Operation,
    ) {
        if self.drift.admits(section, key, definition, live) {
            self.push(section, key, operation);
        }
    }

    /// A segment whose list the environment lacks, and a flag that this plan would serve by it.
    pub fn missing_list(
        &self,
        file: &BTreeMap<String, Segment>,
        live: &Definitions,
    ) -> Option<(String, String)> {
        let is_written = |section: &str, key: &str| {
            self.operations
                .iter()
                .any(|((written_section, name), _)| *written_section == section && name == key)
        };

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

        flags.into_iter().find_map(|(key, flag)| {
            let mut waiting: Vec<&str> = flag
                .rules
                .iter()
                .flat_map(|rule| &rule.conditions)
                .flat_map(asked)
                .collect();

            let mut seen = BTreeSet::new();
            while let Some(id) = waiting.pop() {
                let Some(segment) = file.get(id).filter(|_| seen.insert(id)) else {
                    continue;
                };
                let is_there = live
                    .segments
                    .get(id)
                    .is_some_and(|live_segment| live_segment.unit_count > 0)
                    || is_written("lists", id);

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

    async fn add_segments(
        &mut self,
        session: &Session,
        file: &Definitions,
        live: &Definitions,
    ) -> Result<(), Failure> {
        for (key, wanted) in segments_in_order(&file.segments) {
            let present = live.segments.get(key).cloned().unwrap_or_default();
            let count = self.operations.len();
            let lacks_list = wanted.unit_count == 0 && present.unit_count > 0;
            let has_dropped_list = self.drift.had_list(key);
            let nobody = (lacks_list && has_dropped_list).then(Vec::new);
            if let Some(users) = file.lists.get(key).or(nobody.as_ref()) {
                let segment = Segment {
                    name: wanted.name.clone(),
                    clauses: present.clauses.clone(),
                    ..Segment::default()
                };

                let operation = Operation::ImportFlags(v1::ImportFlagsRequest {
                    parent: session.parent(),
                    segments: vec![ImportedSegment {
                        segment: Some(segment),
                        units: users.clone(),
                        inline_clauses: Vec::new(),
                    }],
                    conflicts: Conflicts::Overwrite.into(),
                    ..Default::default()
                });

                let live = has_effect(session, &operation)
                    .await?
                    .then_some((present.unit_count > 0, None));
                let sorted = Vec::from_iter(BTreeSet::from_iter(users.iter().map(String::as_str)))
                    .join("\n");
                self.offer("lists", key, sorted.as_bytes(), live, operation);
            } else if wanted.unit_count > 0 && present.unit_count == 0 {
                self.notes.push(format!("segment {key} has no list here, and the file cannot hold one; name its file with 'list:', or add its users with 'featureops segment add'"));
            } else if lacks_list {
                self.notes.push(format!("segment {key} keeps a list of users that the file does not name; to empty it, give 'list:' an empty file"));
            }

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

        Ok(())
    }

    /// Ratios come after their parts.
    async fn add_metrics(
        &mut self,
        session: &Session,
        file: &Definitions,
        live: &Definitions,
    ) -> Result<(), Failure> {
        for (key, wanted) in in_order(&file.metrics, |metric| {
            vec![&metric.numerator, &metric.denominator]
        }) {
            let present = live.metrics.get(key);
            let metric = Some(wanted.clone());
            let etag = present
                .map(|live_metric| live_metric.etag.clone())
                .unwrap_or_default();
            let operation = Operation::SetMetric(v1::SetMetricRequest {
                metric,
                etag,
                ..Default::default()
            });

            let differs = match present.cloned().map(definition::metric) {
                Some(present) => present != *wanted && has_effect(session, &operation).await?,
                None => true,
            };

            self.offer(
                "metrics",
                key,
                &wanted.encode_to_vec(),
                differs.then_some((present.is_some(), None)),
                operation,
            );
        }

        Ok(())
    }

    fn add_flags(&mut self, parent: &str, file: &Definitions, live: &Definitions) {
        let live_environment = live.environment.clone().unwrap_or_default();
        for (key, wanted) in flags_in_order(&file.flags) {
            let present = live.flags.get(key);
            let mut flag = wanted.clone();
            if let Some(present) = present {
                flag = with_live_ids(flag, present);
                if present.disabled_serves_off && definition::needs_serves_off(&flag, present) {
                    flag.disabled_serves_off = true;
                    self.notes.push(format!(
                        "flag {key} is off, so it does not serve its safe variant; add 'disabledServesOff: true' to the file, which a new environment needs"
                    ));
                }

                // As the server would write it. It names a fault in the split itself.
                let mut settled = flag.clone();
                let _ = featureops_state::settle_sticky_splits(&mut settled, Some(present));
                let fields = differing(present, &settled);
                if fields.is_empty() && !present.archived {
                    continue;
                }
                if let Some(reason) = hold(present) {
                    // Switching off is never held back.
                    if flag.disabled && !present.disabled {
                        let edit = Some(v1::edit_flag_request::Edit::TurnOff(Default::default()));
                        let request = v1::EditFlagRequest {
                            name: flag.name,
                            edit,
                            end_time: None,
                        };

                        self.push("flags", key, Operation::EditFlag(request));
                        continue;
                    }

                    self.held.insert(
                        key.clone(),
                        featureops_text::title::of_edit(Some(present), &settled),
                    );

                    self.notes.push(format!(
                        "flag {key} {reason}, so the file cannot change its {}; apply again once that has ended",
                        fields.join(", ")
                    ));

                    continue;
                }
            }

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

            let etag = present
                .map(|live_flag| live_flag.etag.clone())
                .unwrap_or_default();
            let has_buckets = flag.rules.iter().any(
                |rule| matches!(&rule.serve, Some(v1::rule::Serve::Split(split)) if !split.runs.is_empty()),
            );
            self.push(
                "flags",
                key,
                match stays_imported || (has_buckets && present.is_none()) {
                    // Only an import takes a split's buckets, and what flagd accepts and `flag set` does not.
                    true => Operation::ImportFlags(v1::ImportFlagsRequest {
                        parent: parent.to_owned(),
                        flags: vec![flag],
                        ..Default::default()
                    }),
                    false => Operation::SetFlag(v1::SetFlagRequest {
                        flag: Some(flag),
                        etag,
                        ..Default::default()
                    }),
                },
            );
        }
    }

    async fn add_guardrails(
        &mut self,
        session: &Session,
        file: &Definitions,
        live: &Definitions,
    ) -> Result<(), Failure> {
        for (key, wanted) in &file.guardrails {
            let mut guard = wanted.clone();

            // A guardrail is compared with the stored one without the file's metrics, which would pass for telemetry.
            for rule in guard
                .rules
                .iter_mut()
                .filter(|rule| rule.source == 0 && file.metrics.contains_key(&rule.metric))
            {
                rule.set_source(v1::guard_rule::Source::Outcomes);
            }

            let present = live.guardrails.get(key);
            let etag = present
                .map(|live_guard| live_guard.etag.clone())
                .unwrap_or_default();
            let write = |guard: &v1::Guard| {
                Operation::SetGuard(v1::SetGuardRequest {
                    guard: Some(guard.clone()),
                    etag: etag.clone(),
                    ..Default::default()
                })
            };

            let differs = match present.cloned().map(definition::guard) {
                Some(present) => present != *wanted && has_effect(session, &write(&guard)).await?,
                None => true,
            };

            let operation = write(&guard);

            match live.flags.get(key).and_then(hold).filter(|_| differs) {
                Some(reason) => {
                    self.notes.push(format!(
                        "flag {key} {reason}, so its guardrails stay as they are"
                    ));
                    if self
                        .drift
                        .is_edited("guardrails", key, &wanted.encode_to_vec())
                    {
                        self.held
                            .entry(key.clone())
                            .or_insert_with(|| format!("Change the guardrails of {key}"));
                    }
                }
                None => {
                    let live = differs.then_some((present.is_some(), None));
                    self.offer("guardrails", key, &wanted.encode_to_vec(), live, operation);
                }
            }
        }

        Ok(())
    }

    fn add_removals(&mut self, file: &Definitions, live: &Definitions, prune: bool) {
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
                featureops_text::three_way::listed(unclaimed, ", ")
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
