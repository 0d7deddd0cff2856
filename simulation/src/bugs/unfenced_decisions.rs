//! An injected state machine bug: owners' decisions are not fenced.
//!
//! It rewrites entries during the final replay. A decision from a stale epoch gets the current epoch and the
//! next sequence number, so the real state machine behaves as if it had no fencing check.

use std::collections::BTreeMap;

use bytes::Bytes;
use featureops_proto::ErrorCode;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{Entry, Reply, reply};
use featureops_state::State;
use prost::Message;

use crate::bugs::kinds::InjectedBug;
use crate::workload::ENVIRONMENT;

/// Disables fencing by restamping decisions.
pub struct Unfenced {
    /// Also accept decisions based on an outdated flag version.
    is_blind: bool,
    /// By experiment: the last answered epoch and sequence number.
    answered: BTreeMap<String, (u64, u64)>,
    /// The stamp of the entry being applied.
    stamp: Option<(String, (u64, u64))>,
}

impl Unfenced {
    /// `None` unless `bug` is a fencing bug.
    #[must_use]
    pub fn of(bug: Option<InjectedBug>) -> Option<Self> {
        let is_blind = match bug? {
            InjectedBug::FenceSkipped => false,
            InjectedBug::EpochIgnored => true,
            _ => return None,
        };
        Some(Self {
            is_blind,
            answered: BTreeMap::new(),
            stamp: None,
        })
    }

    /// Returns the entry to apply in its place.
    pub fn pass(
        &mut self,
        proposal: &Bytes,
        state: &State,
        epochs: &BTreeMap<String, u64>,
    ) -> Bytes {
        self.restamped(proposal, state, epochs)
            .unwrap_or_else(|| proposal.clone())
    }

    fn restamped(
        &mut self,
        proposal: &Bytes,
        state: &State,
        epochs: &BTreeMap<String, u64>,
    ) -> Option<Bytes> {
        self.stamp = None;
        let mut entry = Entry::decode(proposal.clone()).ok()?;
        let Some(Command::SubmitDecision(submitted)) = &entry.command else {
            return None;
        };
        let experiment = submitted.decision.as_ref()?.experiment.clone();
        let stamp = entry.owner.as_mut()?;
        let now = epochs.get(&experiment).copied().unwrap_or(stamp.epoch);
        let is_late = stamp.epoch < now;
        if is_late {
            let (epoch, last) = self.answered.get(&experiment).copied().unwrap_or_default();
            stamp.epoch = now;
            stamp.sequence = if epoch == now {
                last.saturating_add(1)
            } else {
                1
            };

            if self.is_blind {
                let key = experiment.rsplit('/').next()?;
                let flag = state.flag(ENVIRONMENT, key)?;
                stamp.expected_flag_version = flag.flag_version;
            }
        }

        self.stamp = Some((experiment, (stamp.epoch, stamp.sequence)));
        is_late.then(|| entry.encode_to_vec().into())
    }

    /// Records the state machine's reply.
    pub fn note(&mut self, reply: &Reply) {
        let is_fenced = matches!(
            &reply.result, Some(reply::Result::Refusal(refusal)) if refusal.code == ErrorCode::Fenced.as_str()
        );
        if let Some((experiment, stamp)) = self.stamp.take().filter(|_| !is_fenced) {
            self.answered.insert(experiment, stamp);
        }
    }
}
