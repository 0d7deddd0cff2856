//! What a log entry has done to flags: the cause, the author and the reason of each change, whichever command made it.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use featureops_proto::internal::audit::{
    AuditAction, environment_of_record, kept_reason, names_action,
};
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::v1::flag_change::{Cause, Changed};
use featureops_proto::v1::{AuditRecord, FlagChange, Guard, Principal};
use prost::Message as _;

use crate::State;
use crate::state::{Key, key};
use crate::store::Resource as _;

/// Part of a `FlagVersionRecord`. It leaves out the definition, which is slow to decode.
#[derive(prost::Message)]
struct Version {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(string, tag = "2")]
    change: String,
    #[prost(message, optional, tag = "3")]
    principal: Option<Principal>,
    #[prost(string, tag = "6")]
    decision: String,
    #[prost(string, tag = "7")]
    schedule: String,
    #[prost(string, tag = "8")]
    description: String,
    #[prost(uint64, tag = "10")]
    position: u64,
}

/// An edit of something that flags use.
#[derive(Clone, Copy)]
struct Edit<'a> {
    cause: Cause,
    record: &'a AuditRecord,
}

/// The change of one flag.
struct Found {
    /// Without its flags.
    change: FlagChange,
    changed: Changed,
}

impl Version {
    fn into_found(self, flag: &str, record: &AuditRecord) -> Found {
        let change = FlagChange {
            cause: Cause::Version.into(),
            source: self.schedule,
            author: self.principal,
            reason: self.description,
            decision: self.decision,
            flags: Vec::new(),
            record: record.number,
        };
        let changed = Changed {
            flag: flag.to_owned(),
            flag_version: self.number,
            change: self.change,
            dependents: Vec::new(),
        };
        Found { change, changed }
    }
}

impl<'a> Edit<'a> {
    fn of(record: &'a AuditRecord) -> Option<Self> {
        let cause = match AuditAction::of(record) {
            Some(
                AuditAction::SegmentSet
                | AuditAction::SegmentAddUnits
                | AuditAction::SegmentRemoveUnits
                | AuditAction::SegmentUpdateUnits,
            ) => Cause::Segment,
            Some(AuditAction::EnvironmentSet) => Cause::Settings,
            Some(AuditAction::MetricSet) => Cause::Metric,
            _ if names_action(Guard::AUDIT_NAME, &record.action) => Cause::Guardrails,
            _ => return None,
        };
        Some(Self { cause, record })
    }

    /// Whether it says more of a flag than an earlier edit in the same entry. What the flag serves matters most.
    fn replaces(self, earlier: Self) -> bool {
        match self.cause {
            Cause::Segment | Cause::Settings => true,
            Cause::Guardrails => earlier.cause == Cause::Metric,
            _ => false,
        }
    }

    /// A step of a change request may have no reason but the request's.
    fn into_found(self, flag: &str, request_reason: &str) -> Found {
        let facts = self.record.facts.as_deref();
        let reason = facts
            .map(|facts| facts.reason.as_str())
            .filter(|reason| !reason.is_empty())
            .unwrap_or(request_reason);

        let change = FlagChange {
            cause: self.cause.into(),
            source: self.record.resource.clone(),
            author: self.record.principal.clone(),
            reason: reason.to_owned(),
            record: self.record.number,
            ..FlagChange::default()
        };
        let changed = Changed {
            flag: flag.to_owned(),
            ..Changed::default()
        };
        Found { change, changed }
    }
}

impl State {
    /// What one log entry did to an environment's flags. `entry` has its accepted records in that environment, oldest first.
    ///
    /// Records from before level 11 store no changes. Theirs are computed, as far as the flags' histories still show them.
    #[must_use]
    pub fn changes_of_entry(&self, environment: &str, entry: &[&AuditRecord]) -> Vec<FlagChange> {
        match entry.last().and_then(|last| last.facts.as_deref()) {
            Some(facts) => facts.changes.clone(),
            None => self.compute_changes(environment, entry),
        }
    }

    /// Stores the changes of the entry in hand. It runs at the entry's end, because versions get their reasons late.
    pub(crate) fn store_flag_changes(&mut self) {
        let records = || self.audit.of_entry(self.position);
        if self.is_below_current_level() || records().all(|record| record.flags.is_empty()) {
            return;
        }

        let mut by_environment = BTreeMap::<&str, Vec<&AuditRecord>>::new();
        for record in records().filter(|record| record.refused.is_empty()) {
            if let Some(environment) = environment_of_record(record) {
                by_environment.entry(environment).or_default().push(record);
            }
        }

        let mut by_record = Vec::new();
        for (environment, entry) in by_environment {
            if let Some(last) = entry.last() {
                by_record.push((last.number, self.compute_changes(environment, &entry)));
            }
        }

        for (number, changes) in by_record {
            self.audit.set_changes(number, changes);
        }
    }

    fn compute_changes(&self, environment: &str, entry: &[&AuditRecord]) -> Vec<FlagChange> {
        let Some(last) = entry.last() else {
            return Vec::new();
        };

        let mut found = self.causes(environment, entry);
        for (dependent, flag) in self.reached_dependents(environment, last.position, &found) {
            if let Some(prerequisite) = found.get_mut(flag) {
                prerequisite.changed.dependents.push(dependent);
            }
        }

        // An import changes many flags alike, which then share their author and reason.
        let mut alike = BTreeMap::<Vec<u8>, FlagChange>::new();
        for Found { change, changed } in found.into_values() {
            let shared = alike.entry(change.encode_to_vec()).or_insert(change);
            shared.flags.push(changed);
        }
        alike.into_values().collect()
    }

    /// The flags that an entry has changed. Its records name them all, among others that it only concerns.
    fn causes<'a>(&self, environment: &str, entry: &[&'a AuditRecord]) -> BTreeMap<&'a str, Found> {
        let mut last_records = BTreeMap::<&str, &AuditRecord>::new();
        let mut edits = BTreeMap::<&str, Edit<'_>>::new();
        for &record in entry {
            let edit = Edit::of(record);
            for flag in record.flags.iter().map(String::as_str) {
                last_records.insert(flag, record);
                if let Some(edit) = edit
                    && edits
                        .get(flag)
                        .is_none_or(|earlier| edit.replaces(*earlier))
                {
                    edits.insert(flag, edit);
                }
            }
        }

        let request_reason = LazyCell::new(|| self.request_reason(entry).unwrap_or_default());
        let mut found = BTreeMap::new();
        for (flag, record) in last_records {
            if let Some(version) = self.version_made(&key(environment, flag), record.position) {
                found.insert(flag, version.into_found(flag, record));
            } else if let Some(edit) = edits.get(flag) {
                found.insert(flag, edit.into_found(flag, &request_reason));
            }
        }
        found
    }

    /// The last version that an entry made. One that sets autonomy counts only if there is no other.
    fn version_made(&self, flag: &Key, position: u64) -> Option<Version> {
        let newest_first = self.histories.get(flag)?.versions.iter().rev();
        newest_first
            .filter_map(|bytes| Version::decode(bytes.as_ref()).ok())
            .skip_while(|version| version.position > position)
            .take_while(|version| version.position == position)
            .min_by_key(|version| version.change == ChangeKind::SetAutonomy)
    }

    /// The reason of the change request that an entry has applied.
    fn request_reason(&self, entry: &[&AuditRecord]) -> Option<String> {
        let last = entry.last()?;
        if !AuditAction::of(last)?.moves_change_request() {
            return None;
        }
        Some(kept_reason(&self.stored_request(&last.resource)?.reason))
    }

    /// The flags that an entry changes only through a prerequisite, each with that prerequisite.
    fn reached_dependents<'a>(
        &self,
        environment: &str,
        position: u64,
        found: &BTreeMap<&'a str, Found>,
    ) -> BTreeMap<String, &'a str> {
        let mut dependents = BTreeMap::new();
        for (&flag, prerequisite) in found {
            let mut resting = self.resting_on(environment, flag);
            resting.retain(|dependent| !found.contains_key(dependent.as_str()));
            if resting.is_empty() {
                continue;
            }

            let moves_users = match prerequisite.change.cause() {
                Cause::Version => self.moves_users(environment, flag, position),
                Cause::Segment | Cause::Settings => true,
                Cause::Guardrails | Cause::Metric | Cause::Unspecified => false,
            };
            if moves_users {
                dependents.extend(resting.into_iter().map(|dependent| (dependent, flag)));
            }
        }
        dependents
    }
}
