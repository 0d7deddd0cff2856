//! One flag's answer and what it reports, for every protocol, on a node and in a relay.
//!
//! The handlers of gRPC, OFREP and flagd call it. They therefore agree on each user's variant, and on what counts as an exposure.

use featureops_core::publish::view::View;
use featureops_evaluation::{CompiledFlag, Context, Evaluation, Snapshot, evaluate_flag};
use prost_types::Struct;

use crate::connectors::features;
use crate::host::Host;
use crate::relay::answers::Kept;

/// One request's inputs: the flags of its environment, and the user's context.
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
            None => {
                let evaluation =
                    evaluate_flag(self.snapshot, flag, self.context, self.view.now_ms());
                if evaluation.assignment.is_none() {
                    features::count_unenrolled(self.host, self.snapshot, flag, self.context);
                }
                Answer {
                    evaluation,
                    kept: None,
                }
            }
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

    /// Records what follows from evaluating one flag: that the user saw an experiment's variant, that a visitor has
    /// signed in, and which holdouts applied.
    #[inline]
    pub fn report(&self, flag: &CompiledFlag, answer: &Answer<'_>) {
        match self.host.connectors.relay() {
            None => self
                .view
                .report(flag.key(), self.context, &answer.evaluation),
            Some(relay) => relay.report(self, flag, answer),
        }
    }

    /// Like `report`, for a request that evaluates all flags at once. Most experiments do not count that as an
    /// exposure, because the user may never see the flag.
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
