//! Puts writes that a token had no right to into the audit log. A rate keeps them from pushing other records out.

use featureops_proto::log::NoteRefusal;
use featureops_proto::log::entry::Command;
use tonic::{Code, Status};

use super::grant::Grant;
use super::rules::{self, Kind};
use crate::refusal::clip;
use crate::{Core, store};

/// One node records this many in this time, and counts the rest.
const RATE: (u32, u64) = (20, 5 * 60_000);
const MAX_NAMES: usize = 500;

#[derive(Debug, Default)]
pub(super) struct Window {
    start_ms: u64,
    recorded: u32,
    unrecorded: u64,
}

impl Window {
    /// The number that were left out before this one. `None` if it is left out too.
    fn admit(&mut self, now_ms: u64) -> Option<u64> {
        if now_ms.saturating_sub(self.start_ms) >= RATE.1 {
            self.start_ms = now_ms;
            self.recorded = 0;
        }
        if self.recorded >= RATE.0 {
            self.unrecorded += 1;
            return None;
        }
        self.recorded += 1;
        Some(std::mem::take(&mut self.unrecorded))
    }
}

impl Core {
    /// Records a refusal if it is one of a write for lack of a right. `path` is the method's, and the first of the `names` is its resource.
    pub fn note_refusal(&self, grant: &Grant, path: &str, names: &[String], status: &Status) {
        let is_write = rules::of(path).is_some_and(|rule| rule.kind() == Kind::Write);
        let (Some(caller), Some(method)) =
            (grant.principal(), path.strip_prefix("/featureops.v1."))
        else {
            return;
        };

        if !is_write || status.code() != Code::PermissionDenied || self.mirror.get().is_some() {
            return;
        }

        let Some(unrecorded) = self.access.refused.lock().admit(self.clock.monotonic_ms()) else {
            return;
        };

        // A secret that was sent as a name must not reach the log.
        let mut names = names
            .iter()
            .filter(|name| !name.contains(super::secret::PREFIX))
            .map(|name| clip(name));

        let note = NoteRefusal {
            caller: Some(caller.clone()),
            method: method.to_owned(),
            resource: names.next().unwrap_or_default(),
            other_resources: names.take(MAX_NAMES).collect(),
            message: status.message().to_owned(),
            unrecorded,
        };

        let replica = self.replica.clone();
        tokio::spawn(async move {
            if let Err(failure) =
                store::propose(&replica, "access", Command::NoteRefusal(note)).await
            {
                tracing::warn!(
                    cause = failure.message(),
                    "a refused write could not be added to the audit log"
                );
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_beyond_the_rate_are_counted_in_the_next_record() {
        let mut window = Window::default();
        let admitted: Vec<_> = (0..25).map(|at| window.admit(at)).collect();
        assert_eq!(admitted, [vec![Some(0); 20], vec![None; 5]].concat());
        assert_eq!(
            [window.admit(RATE.1), window.admit(RATE.1)],
            [Some(5), Some(0)]
        );
    }
}
