//! Divides a batch of spans between the node that received it and the leader, which joins the spans of each trace.
//!
//! The node calls [`Collector::divide`], the leader [`Collector::join`], and then the node [`Collector::finish`]. The node
//! records nothing before the leader has answered, so a refused batch can be sent again to any node.

use std::collections::BTreeMap;

use crate::json::Unreadable;
use crate::labels::{id, mix_all};
use crate::session::{Outcome, Portion, Session};
use crate::spans::Batch;
use crate::wire::malformed;
use crate::{Collector, Compression, Error, Format, Receipt, Scope, Signal};

const PACKED: Format = Format {
    signal: Signal::Traces,
    json: false,
    compression: Compression::Snappy,
};

/// The spans that the leader must join.
#[derive(Clone, PartialEq, prost::Message)]
#[non_exhaustive]
pub struct ForLeader {
    /// An OTLP request, compressed with Snappy.
    #[prost(bytes = "vec", tag = "1")]
    spans: Vec<u8>,
    /// The hash of the sender's whole batch.
    #[prost(fixed64, tag = "2")]
    batch: u64,
    /// Traces outside a sample of one in this many were left out.
    #[prost(uint32, tag = "3")]
    one_in: u32,
}

/// The other spans of a batch.
pub struct Rest {
    /// An OTLP request, compressed with Snappy.
    spans: Vec<u8>,
    unreadable: Unreadable,
}

/// The leader's answer.
#[derive(Clone, PartialEq, prost::Message)]
#[non_exhaustive]
pub struct Joined {
    /// False if too many traces were left out. Nothing is recorded then.
    #[prost(bool, tag = "1")]
    pub is_taken: bool,
    /// The sample to send from now on.
    #[prost(uint32, tag = "2")]
    pub one_in: u32,
    /// This batch has been taken before, through any node.
    #[prost(bool, tag = "3")]
    is_repeated: bool,
    #[prost(uint64, tag = "4")]
    rejected: u64,
    #[prost(btree_map = "string, uint64", tag = "5")]
    problems: BTreeMap<String, u64>,
}

impl Collector {
    /// Records the spans of an encoded request. Also returns whether the batch had been taken before.
    fn record_batch(
        &self,
        scope: &Scope<'_>,
        encoded: &[u8],
        unreadable: &Unreadable,
        batch: u64,
    ) -> Result<(Outcome, bool), Error> {
        // Decoding under the lock bounds memory to one decoded request.
        let mut senders = self.senders.lock();
        let (streams, _, traces) = &mut *senders;
        let mut repaired = Vec::new();
        let spans = Batch::decode(encoded, &mut repaired)?;
        let is_fixed = scope.is_environment_fixed.into();
        let key = mix_all([batch, id(scope.environment), is_fixed]);
        let is_repeated = traces.batches.contains(key);

        let mut session = Session::new(scope, &self.buffer, streams, traces);
        session.portion = if is_repeated {
            Portion::Repeated
        } else {
            Portion::Joined
        };
        spans.record(&mut session);
        unreadable.report(&mut session, Signal::Traces);
        let outcome = session.finish();

        // Rejected spans get another chance.
        if outcome.rejected == 0 {
            traces.batches.insert(key);
        }
        Ok((outcome, is_repeated))
    }

    pub(crate) fn receive_traces(
        &self,
        scope: &Scope<'_>,
        format: Format,
        body: &[u8],
    ) -> Result<Receipt, Error> {
        let (encoded, unreadable) = format.traces(body)?;
        let (outcome, _) = self.record_batch(scope, &encoded, &unreadable, id(body))?;
        Ok(outcome.receipt())
    }

    /// Decodes a batch of spans, and divides it for a leader that keeps one trace in `one_in`.
    ///
    /// # Errors
    /// The body is too large or malformed.
    pub fn divide(format: Format, body: &[u8], one_in: u32) -> Result<(ForLeader, Rest), Error> {
        let (encoded, unreadable) = format.traces(body)?;
        let mut repaired = Vec::new();
        let [spans, rest] = Batch::decode(&encoded, &mut repaired)?
            .divide(one_in)
            .map(|part| snap::raw::Encoder::new().compress_vec(&part));
        let for_leader = ForLeader {
            spans: spans.map_err(malformed)?,
            batch: id(body),
            one_in,
        };
        let rest = Rest {
            spans: rest.map_err(malformed)?,
            unreadable,
        };
        Ok((for_leader, rest))
    }

    /// Adds the spans that another node has sent to their traces.
    ///
    /// # Errors
    /// They are too large or malformed.
    pub fn join(&self, scope: &Scope<'_>, sent: &ForLeader) -> Result<Joined, Error> {
        let needed = || {
            let traces = &mut self.senders.lock().2;
            traces.advance(scope.now_ms);
            traces.needed_one_in(scope.now_ms)
        };
        let one_in = needed();
        if sent.one_in > one_in {
            return Ok(Joined {
                one_in,
                ..Joined::default()
            });
        }

        let (encoded, unreadable) = PACKED.traces(&sent.spans)?;
        let (outcome, is_repeated) = self.record_batch(scope, &encoded, &unreadable, sent.batch)?;
        Ok(Joined {
            is_taken: true,
            one_in: needed(),
            is_repeated,
            rejected: outcome.rejected,
            problems: outcome.problems,
        })
    }

    /// Records the rest of a batch that the leader has taken, and returns the receipt for all of it.
    ///
    /// # Errors
    /// None for the result of [`Self::divide`].
    pub fn finish(&self, scope: &Scope<'_>, rest: &Rest, joined: Joined) -> Result<Receipt, Error> {
        let encoded = PACKED.decompress(&rest.spans)?;
        let mut senders = self.senders.lock();
        let (streams, _, traces) = &mut *senders;
        let mut repaired = Vec::new();
        let spans = Batch::decode(&encoded, &mut repaired)?;

        let mut session = Session::new(scope, &self.buffer, streams, traces);
        session.portion = if joined.is_repeated {
            Portion::Repeated
        } else {
            Portion::Rest
        };
        spans.record(&mut session);
        rest.unreadable.report(&mut session, Signal::Traces);

        let mut outcome = session.finish();
        outcome.rejected += joined.rejected;
        for (problem, count) in joined.problems {
            *outcome.problems.entry(problem).or_default() += count;
        }
        Ok(outcome.receipt())
    }
}
