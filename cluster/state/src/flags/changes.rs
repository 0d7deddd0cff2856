//! What a log entry has done to flags: the cause, the author and the reason of each change, whichever command made it.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use featureops_proto::internal::audit::{
    AuditAction, environment_of_record, kept_reason, names_action,
};
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::v1::flag_change::{Cause, Changed};
use featureops_proto::v1::{AuditRecord, FlagChange, Guard};
use prost::Message as _;

use super::VersionHead;
use crate::State;
use crate::state::{Key, key};
use crate::store::Resource as _;

/// An edit of something that flags use.
#[derive(Clone, Copy)]
struct Edit<'a> {
    cause: Cause,
    record: &'a AuditRecord,
}

/// A flag that a record names.
#[derive(Clone, Copy)]
struct Mention<'a> {
    flag: &'a str,
    record: &'a AuditRecord,
}

/// The change of one flag.
struct Found {
    /// Without its flags.
    change: FlagChange,
    changed: Changed,
}

impl VersionHead {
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
    /// Records from before level 11 store no changes, and neither do those of the largest writes. Theirs are computed, as far
    /// as the flags' histories still show them.
    #[must_use]
    pub fn changes_of_entry(&self, environment: &str, entry: &[&AuditRecord]) -> Vec<FlagChange> {
        match entry.last().and_then(|last| last.facts.as_deref()) {
            Some(facts) if !facts.changes_left_out => facts.changes.clone(),
            _ => self.compute_changes(environment, entry),
        }
    }

    /// Stores the changes of the entry in hand. It runs at the entry's end, because versions get their reasons late.
    pub(crate) fn store_flag_changes(&mut self) {
        let records = || self.audit.of_entry(self.position);
        if self.is_below_current_level() || records().all(|record| record.flags.is_empty()) {
            return;
        }

        let mut accepted = Vec::from_iter(records().filter(|record| record.refused.is_empty()));
        accepted.sort_by_key(|&record| environment_of_record(record));

        let mut by_record = Vec::new();
        for entry in
            accepted.chunk_by(|one, next| environment_of_record(one) == environment_of_record(next))
        {
            if let Some(last) = entry.last()
                && let Some(environment) = environment_of_record(last)
            {
                by_record.push((last.number, self.compute_changes(environment, entry)));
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
        for (dependent, index) in self.reached_dependents(environment, last.position, &found) {
            if let Some(prerequisite) = found.get_mut(index) {
                prerequisite.changed.dependents.push(dependent);
            }
        }
        grouped(found)
    }

    /// The flags that an entry has changed, by key. Its records name them all, among others that it only concerns.
    fn causes(&self, environment: &str, entry: &[&AuditRecord]) -> Vec<Found> {
        let mut mentions = Vec::new();
        for &record in entry {
            mentions.extend(record.flags.iter().map(|flag| Mention { flag, record }));
        }
        mentions.sort_by_key(|mention| mention.flag);

        let request_reason = LazyCell::new(|| self.request_reason(entry).unwrap_or_default());
        let of_flag = |mentions: &[Mention<'_>]| {
            let Mention { flag, record } = *mentions.last()?;
            if let Some(version) = self.version_made(&key(environment, flag), record.position) {
                return Some(version.into_found(flag, record));
            }

            let edit = mentions
                .iter()
                .filter_map(|mention| Edit::of(mention.record))
                .reduce(|kept, later| if later.replaces(kept) { later } else { kept })?;
            Some(edit.into_found(flag, &request_reason))
        };

        let by_flag = mentions.chunk_by(|one, next| one.flag == next.flag);
        by_flag.filter_map(of_flag).collect()
    }

    /// The last version that an entry made. One that sets autonomy counts only if there is no other.
    fn version_made(&self, flag: &Key, position: u64) -> Option<VersionHead> {
        let newest_first = self.histories.get(flag)?.versions.iter().rev();
        let mut made = newest_first
            .filter_map(|bytes| VersionHead::decode(bytes.as_ref()).ok())
            .skip_while(|version| version.position > position)
            .take_while(|version| version.position == position);

        let last = made.next()?;
        if last.change != ChangeKind::SetAutonomy {
            return Some(last);
        }
        made.find(|version| version.change != ChangeKind::SetAutonomy)
            .or(Some(last))
    }

    /// The reason of the change request that an entry has applied.
    fn request_reason(&self, entry: &[&AuditRecord]) -> Option<String> {
        let last = entry.last()?;
        if !AuditAction::of(last)?.moves_change_request() {
            return None;
        }
        Some(kept_reason(&self.stored_request(&last.resource)?.reason))
    }

    /// The flags that an entry changes only through a prerequisite, each with the index of that prerequisite in `found`.
    fn reached_dependents(
        &self,
        environment: &str,
        position: u64,
        found: &[Found],
    ) -> BTreeMap<String, usize> {
        let is_found = |flag: &String| {
            let index = found.binary_search_by(|other| other.changed.flag.cmp(flag));
            index.is_ok()
        };

        let mut dependents = BTreeMap::new();
        for (index, prerequisite) in found.iter().enumerate() {
            let flag = &prerequisite.changed.flag;
            let mut resting = self.resting_on(environment, flag);
            resting.retain(|dependent| !is_found(dependent));
            if resting.is_empty() {
                continue;
            }

            let moves_users = match prerequisite.change.cause() {
                Cause::Version => self.moves_users(environment, flag, position),
                Cause::Segment | Cause::Settings => true,
                Cause::Guardrails | Cause::Metric | Cause::Unspecified => false,
            };
            if moves_users {
                dependents.extend(resting.into_iter().map(|dependent| (dependent, index)));
            }
        }
        dependents
    }
}

/// An import changes many flags alike, which then share their author and reason.
fn grouped(mut found: Vec<Found>) -> Vec<FlagChange> {
    found.sort_by_cached_key(|one| one.change.encode_to_vec());

    // The audit log keeps these lists, so the usual ones of one item get no spare room.
    let mut changes: Vec<FlagChange> = Vec::with_capacity(found.len().min(1));
    let mut found = found.into_iter().peekable();
    while let Some(Found { change, changed }) = found.next() {
        let mut flags = vec![changed];
        while let Some(alike) = found.next_if(|next| next.change == change) {
            flags.push(alike.changed);
        }
        changes.push(FlagChange { flags, ..change });
    }
    changes
}
