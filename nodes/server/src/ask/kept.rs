//! Where a question reaches the end of what the cluster keeps: the older records, or a note that they are gone.

use std::collections::BTreeMap;

use featureops_language::Intent;
use featureops_proto::internal::audit::AuditAction;
use featureops_proto::internal::cut::Cut;
use featureops_proto::log::ChangeRecord;
use featureops_proto::v1::{AuditRecord, FlagVersionRecord, Incident};
use featureops_state::store::Resource as _;
use featureops_state::{MAX_DECISIONS_PER_FLAG, State};
use featureops_text::format::{count_text, key_of};
use featureops_text::span::moment_text;
use prost_types::Timestamp;
use tonic::Status;

use super::{Caller, activity};

const MAX_NAMED_FLAGS: usize = 5;
/// The actions that give a flag a new version, apart from those on experiments.
const EDITS: [AuditAction; 12] = [
    AuditAction::DecisionSubmit,
    AuditAction::FlagArchive,
    AuditAction::FlagImport,
    AuditAction::FlagPromote,
    AuditAction::FlagResume,
    AuditAction::FlagRevert,
    AuditAction::FlagSet,
    AuditAction::FlagTrip,
    AuditAction::RolloutAdvance,
    AuditAction::RolloutCancel,
    AuditAction::RolloutStart,
    AuditAction::ScheduleExecute,
];

/// Whether a period begins before the oldest record that is kept.
fn reaches(period: &Intent, oldest: Option<Timestamp>) -> bool {
    period.since.unwrap_or(i64::MIN) <= oldest.unwrap_or_default().seconds
}

fn named<'a>(flags: impl IntoIterator<Item = &'a str>) -> String {
    Cut::new(flags, MAX_NAMED_FLAGS).joined(", ")
}

/// The flags that have lost versions which may lie in a period, each with its oldest kept version.
#[derive(Default)]
pub struct Shortened(BTreeMap<String, FlagVersionRecord>);

/// Changes whose versions are gone.
#[derive(Default)]
pub struct Older {
    /// Newest first, each with its flag's key.
    pub edits: Vec<(String, AuditRecord)>,
    pub note: Option<String>,
}

impl Shortened {
    /// `versions` are those that are kept, newest first.
    pub fn add(&mut self, key: &str, versions: &[FlagVersionRecord], period: &Intent) {
        let oldest = versions
            .last()
            .filter(|oldest| oldest.flag_version > 1 && reaches(period, oldest.time));
        self.0
            .extend(oldest.map(|oldest| (key.to_owned(), oldest.clone())));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The flags of a record whose version of that change is gone.
    fn lost_by<'a>(&'a self, record: &'a AuditRecord) -> impl Iterator<Item = &'a str> {
        // A stored record may have the key only in its resource.
        let of_resource = record.flags.is_empty().then(|| key_of(&record.resource));
        let keys = record.flags.iter().map(String::as_str).chain(of_resource);
        let time_ms = |time: &Option<Timestamp>| time.as_ref().map(featureops_proto::unix_ms);
        keys.filter(move |key| {
            self.0
                .get(*key)
                .is_some_and(|oldest| match oldest.position {
                    0 => time_ms(&record.time) < time_ms(&oldest.time),
                    position => record.position < position,
                })
        })
    }

    /// Reads the lost changes of the period from the audit log.
    pub async fn read_older(
        &self,
        caller: &Caller,
        period: &Intent,
        is_wanted: impl Fn(&AuditRecord) -> bool,
    ) -> Result<Older, Status> {
        if self.is_empty() {
            return Ok(Older::default());
        }

        let parent = caller.parent();
        let inside = format!("{parent}/");
        let is_lost_edit = |record: &AuditRecord| {
            (record.resource == parent || record.resource.starts_with(&inside))
                && EDITS.iter().any(|action| action.is_in(record))
                && self.lost_by(record).next().is_some()
                && is_wanted(record)
        };
        let Some(records) = activity::audit(caller, &parent, period, is_lost_edit).await? else {
            let flags = named(self.0.keys().map(String::as_str));
            return Ok(Older {
                edits: Vec::new(),
                note: Some(format!(
                    "Older versions of {flags} are not kept, so their changes are missing here. The audit log has them, but you may not read it."
                )),
            });
        };

        let mut edits = Vec::new();
        for record in &records {
            let flags = self.lost_by(record);
            edits.extend(flags.map(|key| (key.to_owned(), record.clone())));
        }

        let flags: std::collections::BTreeSet<_> =
            edits.iter().map(|(key, _)| key.as_str()).collect();
        let note = (!flags.is_empty()).then(|| {
            format!(
                "Older versions of {} are not kept, so their changes come from the audit log, without the definitions.",
                named(flags)
            )
        });
        Ok(Older { edits, note })
    }
}

/// A note if the audit log has dropped records that may lie in the period.
pub fn audit_note(caller: &Caller, period: &Intent) -> Option<String> {
    let oldest = caller.host.replica.read(|state| state.audit_from(0, 1));
    let oldest = oldest
        .first()
        .filter(|oldest| oldest.number > 1 && reaches(period, oldest.time))?;
    Some(format!(
        "The audit log now begins at {}, so earlier records are missing here.",
        moment_text(oldest.time.as_ref())
    ))
}

/// A note if some of these flags may have lost decisions of the period.
pub fn decisions_note<'a>(
    state: &State,
    environment: &str,
    flags: impl Iterator<Item = &'a str>,
    period: &Intent,
) -> Option<String> {
    let is_full = |key: &&str| {
        state
            .flag_decisions(environment, key)
            .nth(MAX_DECISIONS_PER_FLAG - 1)
            .is_some_and(|oldest| reaches(period, oldest.time))
    };
    let full: Vec<&str> = flags.filter(is_full).collect();
    (!full.is_empty()).then(|| {
        format!(
            "Only the last {} decisions on {} are kept, so older ones are missing here. The audit log has them.",
            count_text(MAX_DECISIONS_PER_FLAG as u64),
            named(full)
        )
    })
}

/// A note if the cluster drops its oldest finished change requests.
pub fn requests_note(caller: &Caller) -> Option<String> {
    let limit = featureops_state::changes::KEPT;
    let count = caller
        .host
        .replica
        .read(State::stored_count::<ChangeRecord>);
    full_note(count, limit, "change requests")
}

/// A note if the cluster drops its oldest incidents.
pub fn incidents_note(caller: &Caller) -> Option<String> {
    let count = caller.host.replica.read(State::stored_count::<Incident>);
    full_note(count, Incident::MAX_RECORDS, "incidents")
}

fn full_note(count: usize, limit: usize, records: &str) -> Option<String> {
    (count >= limit).then(|| {
        format!(
            "The cluster keeps its last {} {records}, so older ones may be missing here. The audit log has them.",
            count_text(limit as u64)
        )
    })
}
