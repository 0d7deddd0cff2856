//! What a kind of record declares, and the names and commands derived from that.

use featureops_proto::internal::names;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{DeleteRecord, PutRecord, Refusal};
use featureops_proto::v1::Principal;
use featureops_proto::{ErrorCode, check_id};
use prost::Message;

use crate::State;
use crate::apply::invalid;

/// The environment of cluster-wide records.
pub const CLUSTER: &str = "";
/// The etag of a record that does not exist. A write with it only creates.
pub const ABSENT: &str = "r0";

/// A protobuf message that is stored as a record. Register it in `store/kinds.rs`.
pub trait Resource: Message + Default {
    /// The collection in `environments/{environment}/{collection}/{id}`.
    const COLLECTION: &'static str;
    /// The feature level from which it can be written.
    const LEVEL: u32;
    /// Maximum number of records over all environments.
    const MAX_RECORDS: usize;
    /// Maximum encoded size of one record.
    const MAX_BYTES: usize;
    /// What happens to a new record at `MAX_RECORDS`.
    const WHEN_FULL: WhenFull = WhenFull::Reject;
    /// How long a record is kept after its last write. `None` keeps it until it is deleted.
    const RETENTION_MS: Option<i64> = None;
    /// Whether the nodes' own writes are audited. Writes by people and agents always are.
    const AUDIT_SYSTEM_WRITES: bool = false;
    /// The subject of its audit actions, as in `guardrail.set`.
    const AUDIT_NAME: &'static str = Self::COLLECTION;
    /// Whether a new one is accepted while records take their whole part of the stores' budget.
    const ESSENTIAL: bool = false;

    /// The settings whose changes the audit log shows. They must hold no secret.
    fn audited(&self) -> Vec<String> {
        Vec::new()
    }

    /// Checks a write or a deletion. Runs on every replica, so it must be deterministic.
    ///
    /// # Errors
    /// The change is not allowed.
    fn validate(_change: &Change<'_, Self>) -> Result<(), Refusal> {
        Ok(())
    }

    /// Updates state that is derived from a record after it was written.
    fn after_write(_state: &mut State, _environment: &str, _id: &str) {}

    /// Digests of the blobs that this record keeps alive. They must be uploaded first.
    fn blobs(&self) -> Vec<String> {
        Vec::new()
    }
}

/// What a full collection does with a new record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WhenFull {
    /// Rejects it with `LIMIT_REACHED`.
    Reject,
    /// Drops the least recently written record.
    DropOldest,
}

/// A proposed write or deletion.
pub struct Change<'a, R: ?Sized> {
    /// The state before the change.
    pub state: &'a State,
    pub principal: &'a Principal,
    pub environment: &'a str,
    pub id: &'a str,
    /// `None` on creation.
    pub old: Option<&'a R>,
    /// `None` on deletion.
    pub new: Option<&'a R>,
}

/// A record with its metadata.
#[derive(Debug, Clone, PartialEq)]
pub struct Stored<R> {
    pub environment: String,
    pub id: String,
    pub value: R,
    /// Number of writes since its creation.
    pub version: u64,
    pub etag: String,
    pub create_ms: i64,
    pub update_ms: i64,
}

/// Validates an encoded change and returns the blobs that the new value refers to.
type Check = fn(&Change<'_, [u8]>) -> Result<Vec<String>, Refusal>;

/// A [`Resource`] without its type.
pub struct RecordKind {
    pub collection: &'static str,
    pub level: u32,
    pub max_records: usize,
    pub max_bytes: usize,
    pub when_full: WhenFull,
    pub retention_ms: Option<i64>,
    pub audit_system_writes: bool,
    pub audit_name: &'static str,
    pub audited: fn(&[u8]) -> Vec<String>,
    pub essential: bool,
    pub check: Check,
    pub after_write: fn(&mut State, &str, &str),
    pub decodes: fn(&[u8]) -> bool,
    pub decode_as_field: fn(&[u8]) -> Result<(), prost::DecodeError>,
}

impl RecordKind {
    pub const fn of<R: Resource>() -> Self {
        Self {
            collection: R::COLLECTION,
            level: R::LEVEL,
            max_records: R::MAX_RECORDS,
            max_bytes: R::MAX_BYTES,
            when_full: R::WHEN_FULL,
            retention_ms: R::RETENTION_MS,
            audit_system_writes: R::AUDIT_SYSTEM_WRITES,
            audit_name: R::AUDIT_NAME,
            audited: |bytes| {
                R::decode(bytes)
                    .map(|value| value.audited())
                    .unwrap_or_default()
            },
            essential: R::ESSENTIAL,
            check: check::<R>,
            after_write: R::after_write,
            decodes: |bytes| R::decode(bytes).is_ok(),
            decode_as_field: decode_as_field::<R>,
        }
    }
}

/// Decodes a record as a list response holds it: one level deeper than on its own.
fn decode_as_field<R: Resource>(bytes: &[u8]) -> Result<(), prost::DecodeError> {
    let mut field = Vec::new();
    prost::encoding::encode_varint(bytes.len() as u64, &mut field);
    field.extend_from_slice(bytes);
    R::decode_length_delimited(field.as_slice()).map(drop)
}

fn check<R: Resource>(change: &Change<'_, [u8]>) -> Result<Vec<String>, Refusal> {
    let Change {
        state,
        principal,
        environment,
        id,
        old,
        new,
    } = *change;

    let (Ok(old), Ok(new)) = (
        old.map(R::decode).transpose(),
        new.map(R::decode).transpose(),
    ) else {
        return invalid("value", "", format!("is not a record of {}", R::COLLECTION));
    };

    R::validate(&Change {
        state,
        principal,
        environment,
        id,
        old: old.as_ref(),
        new: new.as_ref(),
    })?;

    Ok(new.as_ref().map(R::blobs).unwrap_or_default())
}

/// The resource name of a record.
#[must_use]
pub fn record_name<R: Resource>(environment: &str, id: &str) -> String {
    match environment {
        CLUSTER => format!("{}/{id}", R::COLLECTION),
        _ => names::resource(environment, R::COLLECTION, id),
    }
}

/// The environment and id in a record's name.
///
/// # Errors
/// The name is malformed or belongs to another collection.
pub fn parse_record_name<R: Resource>(name: &str) -> Result<(&str, &str), Refusal> {
    match split_name(name)? {
        (environment, collection, id) if collection == R::COLLECTION => Ok((environment, id)),
        _ => invalid(
            "name",
            name,
            format!("the collection must be {}", R::COLLECTION),
        ),
    }
}

/// Environment, collection and id.
pub(crate) fn split_name(name: &str) -> Result<(&str, &str, &str), Refusal> {
    let parts: Vec<&str> = name.splitn(5, '/').collect();
    for part in &parts {
        check_id(part)
            .map_err(|error| Refusal::new(ErrorCode::InvalidArgument, "name", name, error))?;
    }
    match *parts.as_slice() {
        ["environments", environment, collection, id] => Ok((environment, collection, id)),
        [collection, id] => Ok((CLUSTER, collection, id)),
        _ => {
            let message = "must have the form environments/{environment}/{collection}/{id}";
            invalid("name", name, message)
        }
    }
}

/// The command that creates or replaces a record. An empty etag skips the concurrency check.
#[must_use]
pub fn put_record<R: Resource>(environment: &str, id: &str, value: &R, etag: &str) -> Command {
    let name = record_name::<R>(environment, id);
    Command::PutRecord(PutRecord {
        name,
        value: value.encode_to_vec(),
        etag: etag.to_owned(),
    })
}

/// The command that deletes a record.
#[must_use]
pub fn delete_record<R: Resource>(environment: &str, id: &str, etag: &str) -> Command {
    Command::DeleteRecord(DeleteRecord {
        name: record_name::<R>(environment, id),
        etag: etag.to_owned(),
    })
}
