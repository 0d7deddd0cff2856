//! Asks [`exposure`] about a write, a schedule or a segment's edit, for the flag and for the flags that depend on it.
//!
//! Flags are compared as they will be once their holds have ended: without the kill switch, and with their ramps' clocks running.
//! Otherwise an increase would go unnoticed exactly while it has to wait. Doubt counts as an increase.

use std::collections::BTreeSet;

use featureops_proto::internal::flag::keep_clocks;
use featureops_proto::internal::targeting::is_launch;
use featureops_proto::log::{ExperimentRecord, FlagRecord, ScheduleRecord};
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Allocation, Flag, SegmentClause};
use featureops_rules::{Members, Side, Surroundings, exposure};

use crate::State;
use crate::flags::scheduled_result::{
    as_scheduled, drop_capped_variants, ended_results, is_still_accurate, merged_results,
    with_edits_first,
};
use crate::flags::schedules::{flag_of, intent_of, time_ms};
use crate::flags::stages::change_of;
use crate::flags::sticky;
use crate::state::{Key, key};

/// A change of who belongs to a segment.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SegmentEdit<'a> {
    /// Its new clauses. `None` keeps them.
    pub clauses: Option<&'a [SegmentClause]>,
    pub adds_users: bool,
    pub removes_users: bool,
}

impl<'a> SegmentEdit<'a> {
    pub(crate) fn of_clauses(clauses: &'a [SegmentClause]) -> Self {
        Self {
            clauses: Some(clauses),
            ..Self::default()
        }
    }

    pub(crate) const fn of_list(adds_users: bool, removes_users: bool) -> Self {
        Self {
            clauses: None,
            adds_users,
            removes_users,
        }
    }
}

impl State {
    /// The ids of the flag and of its dependents whose exposure rises if it is set to this definition.
    pub(crate) fn flags_raised_by_write(&self, flag: &Key, written: &Flag) -> Vec<String> {
        self.flags_raised_from(flag, written, self.log_time_ms())
    }

    /// As [`Self::flags_raised_by_write`], for a definition whose splits have their final buckets already.
    pub(crate) fn flags_raised_by_settled(&self, flag: &Key, definition: &Flag) -> Vec<String> {
        self.flags_raised_by_definition(flag, definition.clone(), self.log_time_ms())
    }

    /// The ids of the flags whose exposure rises with a segment's edit, directly or through a prerequisite.
    pub(crate) fn flags_raised_by_segment(
        &self,
        segment: &Key,
        edit: SegmentEdit<'_>,
    ) -> Vec<String> {
        let (environment, id) = segment;
        let asking = self.flags_asking(environment, id);
        let mut before = self.with_dependents(environment, asking);
        let mut after = before.clone();

        let old = Members {
            lists_others: edit.removes_users,
            ..self.members_of(environment, id)
        };
        let new = Members {
            clauses: edit.clauses.unwrap_or(&old.clauses).to_vec(),
            lists_others: edit.adds_users,
        };
        before.segments.insert(id.clone(), old);
        after.segments.insert(id.clone(), new);
        self.raised_flags(environment, before, after, self.log_time_ms())
    }

    /// Whether a pending schedule raises the exposure of its flag or of a dependent, if it runs on the flag as it is now.
    pub(crate) fn schedule_raises_exposure(&self, record: &ScheduleRecord) -> bool {
        let flag = flag_of(record);
        let stored = self.flags.get(&flag);
        let present = stored.and_then(|stored| stored.definition.as_ref());
        // An archived flag serves no variant, and no flag can depend on it.
        let (Some(change), Some(present)) = (change_of(record), present) else {
            return false;
        };
        let from_ms = time_ms(record).max(self.log_time_ms());
        let raises = |result: &Flag| !self.flags_raised_from(&flag, result, from_ms).is_empty();

        match intent_of(record) {
            None => merged_results(present, change).iter().any(raises),
            Some(end) if end.is_end => {
                let raises_after_caps = |result: &Flag| {
                    self.settled_definition(&flag, result)
                        .is_none_or(|mut ended| {
                            drop_capped_variants(&mut ended, present, end);
                            !self
                                .flags_raised_by_definition(&flag, ended, from_ms)
                                .is_empty()
                        })
                };
                end.gives_back
                    || ended_results(present, change, end)
                        .iter()
                        .any(raises_after_caps)
            }
            Some(start) if is_launch(start) && is_still_accurate(present, change, start) => {
                raises(&as_scheduled(present, change))
            }
            Some(start) => with_edits_first(present, change, start)
                .as_ref()
                .is_none_or(raises),
        }
    }

    /// Whether exposure rises if a running experiment's users get this allocation, or the flag's default for `None`.
    /// It disregards what keeps users from the experiment today.
    pub(crate) fn allocation_raises_exposure(
        &self,
        experiment: &ExperimentRecord,
        allocation: Option<Allocation>,
    ) -> bool {
        let design = experiment.definition.as_ref();
        let flag = design.and_then(|design| self.flag(&experiment.environment, &design.flag));
        let (Some(flag), Some(present)) = (flag, self.allocation_from(experiment)) else {
            return false;
        };

        let before = Flag {
            r#type: flag.r#type,
            variants: flag.variants,
            default_variant: flag.default_variant,
            safe_variant: flag.safe_variant,
            allocation: Some(present),
            ..Flag::default()
        };
        let after = Flag {
            allocation,
            ..before.clone()
        };
        exposure(
            Side::alone(&before),
            Side::alone(&after),
            self.log_time_ms(),
        )
        .may_rise()
    }

    /// Gives the splits of a written definition their buckets, as setting the flag does. `None` if a split is invalid.
    fn settled_definition(&self, flag: &Key, written: &Flag) -> Option<Flag> {
        let stored = self.flags.get(flag);
        let present = stored.and_then(|stored| stored.definition.as_ref());

        let mut definition = written.clone();
        self.recall_hashing(flag, &mut definition);
        sticky::settle(&mut definition, present).ok()?;
        Some(definition)
    }

    fn flags_raised_from(&self, flag: &Key, written: &Flag, from_ms: i64) -> Vec<String> {
        match self.settled_definition(flag, written) {
            Some(definition) => self.flags_raised_by_definition(flag, definition, from_ms),
            None => vec![flag.1.clone()],
        }
    }

    fn flags_raised_by_definition(
        &self,
        flag: &Key,
        mut definition: Flag,
        from_ms: i64,
    ) -> Vec<String> {
        let (environment, id) = flag;
        let mut record = self
            .flag_record(environment, id)
            .cloned()
            .unwrap_or_default();
        if let Some(present) = &record.definition {
            keep_clocks(&mut definition, present);
        }
        record.definition = Some(definition);
        record.archived = false;
        let written = self.released(&record);

        let mut before = self.with_dependents(environment, BTreeSet::from([id.clone()]));
        before
            .flags
            .entry(id.clone())
            .or_insert_with(|| before_creation(&written));
        let mut after = before.clone();
        after.flags.insert(id.clone(), written);
        self.raised_flags(environment, before, after, from_ms)
    }

    /// The flag as evaluators would see it if its holds ended now.
    fn released(&self, record: &FlagRecord) -> Flag {
        let mut flag = self.flag_message(record);
        flag.trip = None;
        for rule in &mut flag.rules {
            if let Some(Serve::Ramp(ramp)) = &mut rule.serve {
                *ramp = ramp.started(self.log_time_ms());
            }
        }
        flag
    }

    /// These flags, and all that depend on one of them.
    fn with_dependents(&self, environment: &str, ids: BTreeSet<String>) -> Surroundings {
        let dependents: BTreeSet<String> = ids
            .iter()
            .flat_map(|id| self.resting_on(environment, id))
            .collect();
        let records = ids
            .union(&dependents)
            .filter_map(|id| self.flag_record(environment, id));

        Surroundings {
            flags: records
                .map(|record| (record.flag.clone(), self.released(record)))
                .collect(),
            ..Surroundings::default()
        }
    }

    fn members_of(&self, environment: &str, segment: &str) -> Members {
        let record = self.segments.get(&key(environment, segment));
        let definition = record.and_then(|record| record.definition.as_ref());
        Members {
            clauses: definition.map_or_else(Vec::new, |segment| segment.clauses.clone()),
            lists_others: false,
        }
    }

    /// Adds the unchanged segments to both sides, and compares each of their flags.
    fn raised_flags(
        &self,
        environment: &str,
        mut before: Surroundings,
        mut after: Surroundings,
        from_ms: i64,
    ) -> Vec<String> {
        let flags = before.flags.values().chain(after.flags.values());
        for id in self.segments_asked(environment, flags) {
            if !before.segments.contains_key(&id) {
                let members = self.members_of(environment, &id);
                before.segments.insert(id.clone(), members.clone());
                after.segments.insert(id, members);
            }
        }

        let mut raised = Vec::new();
        for ((id, old), new) in before.flags.iter().zip(after.flags.values()) {
            let old = Side {
                flag: old,
                surroundings: &before,
            };
            let new = Side {
                flag: new,
                surroundings: &after,
            };
            if exposure(old, new, from_ms).may_rise() {
                raised.push(id.clone());
            }
        }
        raised
    }
}

/// Stands in for a flag that does not exist yet. Code may already ask for its key, so `true` does not count as safe.
fn before_creation(created: &Flag) -> Flag {
    let is_harmless = |safe: &String| created.variants.get(safe) != Some(&true.into());
    Flag {
        archived: true,
        safe_variant: created.safe_variant.clone().filter(is_harmless),
        ..created.clone()
    }
}
