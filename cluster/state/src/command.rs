//! Decodes a log entry into a command.

use featureops_proto::log::{CompiledAgainst, Entry, OwnerStamp, entry};
use featureops_proto::v1::Principal;
use prost::Message as _;

use crate::flags::carried::clear_audience_rules;

/// Maximum entry size, with ample room for one coalesced batch of events or one flag definition.
pub const MAX_ENTRY_BYTES: usize = 8 << 20;
/// Longest request id, in bytes.
pub const MAX_REQUEST_ID_BYTES: usize = 128;

/// A decoded entry.
#[derive(Debug, Clone, PartialEq)]
pub struct Command {
    /// Who proposed it.
    pub principal: Principal,
    /// Empty if there is none.
    pub request_id: String,
    /// Present on an owner's commands.
    pub owner: Option<OwnerStamp>,
    /// Present if the API layer compiled flags for this command.
    pub compiled_against: Option<CompiledAgainst>,
    /// A hash of the client's original request, to detect a reused request id.
    pub sent_hash: Option<u64>,
    /// What to do.
    pub kind: entry::Command,
}

/// Why an entry could not be decoded. Replicas must agree on every entry, so this halts the state machine.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Larger than [`MAX_ENTRY_BYTES`].
    #[error("entry has {0} bytes, more than {MAX_ENTRY_BYTES}")]
    TooLarge(usize),
    /// Not a log message.
    #[error("entry is not a log message: {0}")]
    Malformed(String),
    /// A command this version does not know.
    #[error("entry holds a command that this version does not know: upgrade this node")]
    UnknownCommand,
}

impl Command {
    /// Decodes an entry. Nesting is bounded by prost's recursion limit of 100.
    ///
    /// # Errors
    /// [`DecodeError`] when the bytes are too many, malformed, or hold no known command.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        if bytes.len() > MAX_ENTRY_BYTES {
            return Err(DecodeError::TooLarge(bytes.len()));
        }
        let entry =
            Entry::decode(bytes).map_err(|error| DecodeError::Malformed(error.to_string()))?;
        let mut kind = entry.command.ok_or(DecodeError::UnknownCommand)?;
        clear_audience_rules(&mut kind);
        Ok(Self {
            principal: entry.principal.unwrap_or_default(),
            request_id: entry.request_id,
            owner: entry.owner,
            compiled_against: entry.compiled_against,
            sent_hash: entry.sent_hash,
            kind,
        })
    }
}
