//! One flag's answer and what it reports, for every protocol, on a node and in a relay.
//!
//! The handlers of gRPC, OFREP and flagd call it. They therefore agree on each user's variant, and on what counts as an exposure.

use featureops_core::publish::view::View;
use featureops_evaluation::{CompiledFlag, Context, Evaluation, Snapshot, evaluate_flag};
use prost_types::Struct;

use crate::host::Host;
use crate::relay::answers::Kept;

/// What one request asks: the environment's view, and the user's context.
#[derive(Clone, Copy)]
pub struct Question<'a> {
    pub host: &'a Host,
    pub snapshot: &'a Snapshot,
    pub view: &'a View<'a>,
    pub attributes: &'a Struct,
    pub context: &'a Context<'a>,
}

pub struct Answer<'a> {
    pub evaluation: Evaluation<'a>,
    /// The answer that a relay got from a node, for a flag that the relay cannot evaluate by itself.
    pub kept: Option<Kept>,
}

impl<'a> Question<'a> {
    #[inline]
    pub fn answer(&self, flag: &'a CompiledFlag) -> Answer<'a> {
        match self.host.connectors.relay() {
            None => Answer {
                evaluation: evaluate_flag(self.snapshot, flag, self.context, self.view.now_ms()),
                kept: None,
            },
            Some(relay) => relay.answer(self, flag),
        }
    }

    #[inline]
    pub fn receipt(&self, answer: &Answer<'_>) -> Option<String> {
        match &answer.kept {
            None => self.view.receipt(self.context, &answer.evaluation),
            Some(kept) => kept.receipt(),
        }
    }

    /// Records the exposure, link and holdouts that a read of one flag implies.
    #[inline]
    pub fn report(&self, flag: &CompiledFlag, answer: &Answer<'_>) {
        match self.host.connectors.relay() {
            None => self
                .view
                .report(flag.key(), self.context, &answer.evaluation),
            Some(relay) => relay.report(self, flag, answer),
        }
    }

    /// Records the exposure, link and holdouts of one flag, when a client evaluates all flags at once.
    #[inline]
    pub fn report_in_bulk(&self, flag: &CompiledFlag, answer: &Answer<'_>) {
        match self.host.connectors.relay() {
            None => self
                .view
                .report_in_bulk(flag, self.context, &answer.evaluation),
            Some(relay) => relay.report_in_bulk(self, flag, answer),
        }
    }
}
