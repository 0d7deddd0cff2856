//! Idempotency by request id: a command retried within the window gets its original reply.
//!
//! An id is bound to its caller, verb, resource and content. Reusing it for anything else is rejected, so
//! that a caller never gets another request's reply or believes that an unapplied write succeeded. Content is
//! compared by a hash of the client's original request, because the API layer completes commands (merging
//! masks, drawing seeds) and may do so differently on a retry. If either command lacks that hash, as from
//! older releases, only caller, verb and resource are compared.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use featureops_proto::ErrorCode;
use featureops_proto::log::{Refusal, Reply, RequestRecord, reply};

use crate::consequences::Findings;

/// Ids remembered.
pub const MAX_REQUESTS: usize = 16_384;

#[derive(Debug)]
struct Answered {
    content_hash: u64,
    sent_hash: Option<u64>,
    reply: Reply,
    /// In no snapshot.
    findings: Findings,
}

/// The last replies by request id.
#[derive(Debug, Clone, Default)]
pub struct Requests {
    replies: BTreeMap<Arc<str>, Arc<Answered>>,
    order: VecDeque<Arc<str>>,
}

impl Requests {
    /// The earlier reply, or an error if the id was used for another command.
    pub fn find(
        &self,
        request_id: &str,
        content_hash: u64,
        sent_hash: Option<u64>,
    ) -> Option<Reply> {
        let answered = self.replies.get(request_id)?;
        let message = if answered.content_hash != content_hash {
            "this request id was used for another command; give a new command a new id"
        } else if answered
            .sent_hash
            .zip(sent_hash)
            .is_some_and(|(first, now)| first != now)
        {
            "this request id was used before, for the same resource with other content, and this content was not written; \
             look at the resource, and give what is still to be changed a new id"
        } else {
            return Some(answered.reply.clone());
        };

        let refusal = Refusal::new(
            ErrorCode::ContentMismatch,
            "request_id",
            request_id,
            message,
        );

        Some(Reply {
            result: Some(reply::Result::Refusal(refusal)),
        })
    }

    /// What the first request with this id disturbed.
    pub fn findings(&self, request_id: &str) -> &Findings {
        const UNKNOWN: &Findings = &Findings::UNKNOWN;
        self.replies
            .get(request_id)
            .map_or(UNKNOWN, |answered| &answered.findings)
    }

    /// Adds the findings to the reply that was just stored. One that is restored from a snapshot has none.
    pub fn remember_findings(&mut self, request_id: &str, findings: Findings) {
        if let Some(answered) = self.replies.get_mut(request_id).and_then(Arc::get_mut) {
            answered.findings = findings;
        }
    }

    /// Stores a reply, evicting the oldest.
    pub fn remember(
        &mut self,
        request_id: &str,
        content_hash: u64,
        sent_hash: Option<u64>,
        reply: &Reply,
    ) {
        if request_id.is_empty() || self.replies.contains_key(request_id) {
            return;
        }
        if self.order.len() >= MAX_REQUESTS
            && let Some(oldest) = self.order.pop_front()
        {
            self.replies.remove(&oldest);
        }

        let id: Arc<str> = Arc::from(request_id);
        self.order.push_back(Arc::clone(&id));
        self.replies.insert(
            id,
            Arc::new(Answered {
                content_hash,
                sent_hash,
                reply: reply.clone(),
                findings: Findings::UNKNOWN,
            }),
        );
    }

    /// Oldest first.
    pub fn records(&self) -> impl Iterator<Item = RequestRecord> {
        self.order.iter().filter_map(|id| {
            let answered = self.replies.get(id)?;
            let Answered {
                content_hash,
                sent_hash,
                ref reply,
                ..
            } = **answered;
            let reply = Some(reply.clone());
            Some(RequestRecord {
                request_id: id.to_string(),
                reply,
                content_hash,
                sent_hash,
            })
        })
    }
}
