//! The audit log: a gap-free chain of records linked by SHA-256. It covers every command except ticks and
//! events, including rejected ones unless their request id is too long to record.

use std::collections::VecDeque;
use std::sync::Arc;

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::unix_ms;
use featureops_proto::v1::{AuditRecord, FlagChange, VerifyAuditResponse};
use prost::Message as _;
use sha2::{Digest as _, Sha256};

/// Maximum records kept. The chain continues past evicted ones.
pub const MAX_RECORDS: usize = 100_000;

/// Bounds the keys of flags over all records, of which an import has many.
const MAX_FLAG_KEYS: usize = 2_000_000;

/// With [`MAX_CHANGES_BYTES`], this keeps a record well within the 4 MiB that a gRPC client accepts by default.
const MAX_FLAGS_BYTES: usize = 512 << 10;
const MAX_CHANGES_BYTES: usize = 1 << 20;
/// The tag and the length that Protobuf puts before a key.
const KEY_PREFIX_BYTES: usize = 3;

/// The kept records and the head.
#[derive(Debug, Clone, Default)]
pub struct Audit {
    kept: VecDeque<Arc<AuditRecord>>,
    last: u64,
    head: Vec<u8>,
    flag_keys: usize,
}

impl Audit {
    /// Number of the newest record; 0 before the first.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Hash of the newest record.
    pub fn head(&self) -> &[u8] {
        &self.head
    }

    /// Appends a record: number and hashes are filled here.
    pub fn append(&mut self, mut record: AuditRecord) -> u64 {
        self.last += 1;
        record.number = self.last;
        record.previous_hash = self.head.clone();

        record.hash.clear();
        let facts = record.facts.take();
        record.hash = hash_of_covered(&record);
        record.facts = facts;

        self.head.clone_from(&record.hash);
        self.flag_keys += flag_keys(&record);
        while (self.kept.len() >= MAX_RECORDS || self.flag_keys > MAX_FLAG_KEYS)
            && let Some(oldest) = self.kept.pop_front()
        {
            self.flag_keys -= flag_keys(&oldest);
        }
        self.kept.push_back(Arc::new(record));
        self.last
    }

    /// Puts an entry's changes into the facts of one of its records, if they fit. The next [`Self::append`] makes room for them.
    pub(crate) fn set_changes(&mut self, number: u64, changes: Vec<FlagChange>) {
        let index = self.kept.partition_point(|record| record.number < number);
        let Some(record) = self.kept.get_mut(index).map(Arc::make_mut) else {
            return;
        };

        self.flag_keys -= flag_keys(record);
        if let Some(facts) = &mut record.facts {
            let bytes: usize = changes.iter().map(FlagChange::encoded_len).sum();
            facts.changes_left_out = bytes > MAX_CHANGES_BYTES;
            if !facts.changes_left_out {
                facts.changes = changes;
            }
        }
        self.flag_keys += flag_keys(record);
    }

    /// Newest first, below `before` (0: from the newest).
    pub fn newest(&self, before: u64, limit: usize) -> Vec<AuditRecord> {
        let end = if before == 0 {
            self.kept.len()
        } else {
            self.kept.partition_point(|record| record.number < before)
        };
        self.kept
            .range(..end)
            .rev()
            .take(limit)
            .map(|record| AuditRecord::clone(record))
            .collect()
    }

    /// The records of the newest log entry, which is at `position`. Oldest first.
    pub(crate) fn of_entry(&self, position: u64) -> impl Iterator<Item = &AuditRecord> {
        let newest_first = self.kept.iter().rev();
        let count = newest_first
            .take_while(|record| record.position == position)
            .count();
        self.kept.range(self.kept.len() - count..).map(Arc::as_ref)
    }

    /// Whether the newest log entry, which is at `position`, has a record about a resource.
    pub(crate) fn names(&self, position: u64, resource: &str) -> bool {
        self.of_entry(position)
            .any(|record| record.resource == resource)
    }

    /// Whether the newest log entry, which is at `position`, has a record of an action.
    pub(crate) fn has_action(&self, position: u64, action: AuditAction) -> bool {
        self.of_entry(position).any(|record| action.is_in(record))
    }

    /// When an action was last accepted, in Unix milliseconds. If the kept records do not reach back to it, this is
    /// the time of the oldest one. `None` if it never was.
    pub(crate) fn latest_possible_ms(&self, action: AuditAction) -> Option<i64> {
        let latest = self
            .kept
            .iter()
            .rfind(|record| action.is_in(record) && record.refused.is_empty());
        let oldest_kept = self.kept.front().filter(|oldest| oldest.number > 1);
        latest.or(oldest_kept)?.time.as_ref().map(unix_ms)
    }

    /// Oldest first, from a number on.
    pub fn from(&self, from: u64, limit: usize) -> Vec<AuditRecord> {
        let first = self.kept.front().map_or(1, |record| record.number);
        let skip = usize::try_from(from.saturating_sub(first)).unwrap_or(usize::MAX);
        self.kept
            .iter()
            .skip(skip)
            .take(limit)
            .map(|record| AuditRecord::clone(record))
            .collect()
    }

    /// Recomputes the chain over the kept records.
    pub fn verify(&self) -> VerifyAuditResponse {
        let first = self.kept.front().map_or(0, |record| record.number);
        let fault = self.fault().unwrap_or_default();
        let head = self.head.clone();
        VerifyAuditResponse {
            intact: fault.is_empty(),
            first,
            last: self.last,
            head,
            fault,
        }
    }

    fn fault(&self) -> Option<String> {
        let mut previous: Option<&AuditRecord> = None;
        for record in &self.kept {
            if hash_of(record) != record.hash {
                return Some(format!("record {} does not match its hash", record.number));
            }
            if let Some(before) = previous
                && (record.number != before.number + 1 || record.previous_hash != before.hash)
            {
                return Some(format!(
                    "record {} is not linked to record {}",
                    record.number, before.number
                ));
            }

            previous = Some(record);
        }

        let (number, hash) = previous.map_or((0, &[][..]), |record| {
            (record.number, record.hash.as_slice())
        });
        (number != self.last || hash != self.head)
            .then(|| format!("the newest record is {number}, the head says {}", self.last))
    }

    /// Oldest first.
    pub fn records(&self) -> impl Iterator<Item = &AuditRecord> {
        self.kept.iter().map(AsRef::as_ref)
    }

    /// Restores the chain without checking it; see `verify`.
    pub fn restore(records: Vec<AuditRecord>, last: u64, head: Vec<u8>) -> Self {
        Self {
            flag_keys: records.iter().map(flag_keys).sum(),
            kept: records.into_iter().map(Arc::new).collect(),
            last,
            head,
        }
    }
}

/// Takes as many of the first keys as fit into one record. `None` if all of them fit.
pub(crate) fn take_full_record(flags: &mut Vec<String>) -> Option<Vec<String>> {
    let mut bytes = 0;
    let first_beyond = flags.iter().position(|flag| {
        bytes += KEY_PREFIX_BYTES + flag.len();
        bytes > MAX_FLAGS_BYTES
    })?;
    Some(flags.drain(..first_beyond).collect())
}

/// What a record counts toward [`MAX_FLAG_KEYS`].
fn flag_keys(record: &AuditRecord) -> usize {
    let changes = record.facts.iter().flat_map(|facts| &facts.changes);
    let changed = changes.flat_map(|change| &change.flags);
    let in_changes: usize = changed.map(|flag| 1 + flag.dependents.len()).sum();
    record.flags.len() + in_changes
}

/// SHA-256 of the previous record's hash and of the record without its own and without its facts.
#[must_use]
pub fn hash_of(record: &AuditRecord) -> Vec<u8> {
    hash_of_covered(&AuditRecord {
        hash: Vec::new(),
        facts: None,
        ..record.clone()
    })
}

/// The hash of a record that has only the fields which the hash covers.
fn hash_of_covered(covered: &AuditRecord) -> Vec<u8> {
    Sha256::new()
        .chain_update(&covered.previous_hash)
        .chain_update(covered.encode_to_vec())
        .finalize()
        .to_vec()
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::flag_change::Changed;

    use super::*;

    #[test]
    fn changes_leave_the_hash_and_count_toward_the_bound_also_after_a_restore() {
        let record = AuditRecord {
            flags: vec!["cart".to_owned()],
            ..AuditRecord::default()
        };
        let mut without_facts = Audit::default();
        without_facts.append(record.clone());

        let mut audit = Audit::default();
        let number = audit.append(AuditRecord {
            facts: Some(Box::default()),
            ..record
        });
        let changed = Changed {
            flag: "cart".to_owned(),
            dependents: vec!["coupons".to_owned(), "wallet".to_owned()],
            ..Changed::default()
        };
        let change = FlagChange {
            flags: vec![changed],
            ..FlagChange::default()
        };
        audit.set_changes(number, vec![change]);
        assert_eq!(audit.head, without_facts.head);
        assert!(audit.verify().intact);
        assert_eq!(audit.flag_keys, 4);

        let records = audit.records().cloned().collect();
        let restored = Audit::restore(records, audit.last, audit.head.clone());
        assert_eq!(restored.flag_keys, 4);
    }

    #[test]
    fn changed_missing_and_truncated_records_are_detected() {
        let mut audit = Audit::default();
        for n in 0..10 {
            audit.append(AuditRecord {
                action: format!("act {n}"),
                ..AuditRecord::default()
            });
        }

        assert!(audit.verify().intact);
        let records: Vec<AuditRecord> = audit.records().cloned().collect();

        let mut changed = records.clone();
        changed[4].detail = "x".to_owned();
        assert!(
            !Audit::restore(changed, audit.last, audit.head.clone())
                .verify()
                .intact
        );

        let mut missing = records.clone();
        missing.remove(4);
        assert!(
            !Audit::restore(missing, audit.last, audit.head.clone())
                .verify()
                .intact
        );

        let mut cut = records;
        cut.pop();
        assert!(
            !Audit::restore(cut, audit.last, audit.head.clone())
                .verify()
                .intact
        );
    }
}
