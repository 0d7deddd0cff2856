//! Skips an entry that release 1b123f3 wrote to the log and could not decode again.
//!
//! This needs no feature level: a replica of that release stops at the entry, so it never reaches a different state.

use featureops_proto::ErrorCode;
use featureops_proto::log::{Refusal, Reply};

use super::{Context, described, refused};
use crate::State;
use crate::command::DecodeError;
use crate::effect::Effect;
use crate::nesting::{SKIPPED_ENTRY_FIELD, decode_too_deep};

/// Part of the audit chain's hashes, so it must not change.
const REASON: &str =
    "skipped: a value is nested too deeply to be stored; flatten it and repeat the command";

impl State {
    /// Refuses and audits the entry if nesting is its only fault. Otherwise changes nothing and returns `None`.
    pub(super) fn skip_too_deep(
        &mut self,
        position: u64,
        entry: &[u8],
        error: &DecodeError,
        effects: &mut Vec<Effect>,
    ) -> Option<Reply> {
        let DecodeError::Malformed(_) = error else {
            return None;
        };
        let entry = decode_too_deep(entry)?;
        let (action, resource) = described(&entry.command?);
        let refusal = Refusal::new(
            ErrorCode::InvalidArgument,
            SKIPPED_ENTRY_FIELD,
            &resource,
            REASON,
        );

        let principal = entry.principal.unwrap_or_default();
        let ctx = Context {
            position,
            now_ms: self.clock.now_ms(),
            principal,
            owner: None,
            is_scheduled: false,
        };

        let first_effect = effects.len();
        self.position = position;
        self.record(
            &ctx,
            action,
            resource,
            REASON.to_owned(),
            refusal.code.clone(),
            effects,
        );

        self.queue_changes(effects.get(first_effect..).unwrap_or_default());
        Some(refused(refusal))
    }
}
