//! Reaches the proposals that other nodes have shown, because a load balancer sends each request to any node.
//!
//! A node that does not answer counts as one that has restarted, and so has none. Releases differ within a cluster, so only
//! add fields to the messages.

use std::sync::{Arc, Weak};
use std::time::Duration;

use featureops_cluster::peer::relay::RelayReply;
use featureops_proto::v1::{AskPlan, Principal};
use futures_util::future::join_all;
use prost::Message;
use tonic::Status;

use super::{Proposal, Question, Recent};
use crate::Automation;

const TOPIC: &str = "Proposals";
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, PartialEq, prost::Message)]
struct Inquiry {
    #[prost(oneof = "Asked", tags = "1, 2, 3, 4")]
    asked: Option<Asked>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(super) enum Asked {
    #[prost(message, tag = "1")]
    Ideas(Search),
    #[prost(message, tag = "2")]
    Variations(Search),
    #[prost(message, tag = "3")]
    Plan(Search),
    #[prost(message, tag = "4")]
    Forget(Box<Applied>),
}

/// Asks for the proposal with an id, whoever read it. Without an id, for the reader's latest on the subject.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Search {
    #[prost(message, required, tag = "1")]
    pub question: Question,
    #[prost(string, tag = "2")]
    pub id: String,
}

/// The answer to a [`Search`].
#[derive(Clone, PartialEq, prost::Message)]
struct Found {
    /// An age can be compared between nodes whose clocks differ.
    #[prost(uint64, tag = "1")]
    age_ms: u64,
    #[prost(bytes = "vec", optional, tag = "2")]
    content: Option<Vec<u8>>,
}

/// A plan that was applied.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Applied {
    #[prost(message, required, tag = "1")]
    pub reader: Principal,
    #[prost(message, required, tag = "2")]
    pub plan: AskPlan,
    /// The sentences that are known to have led to it.
    #[prost(message, repeated, tag = "3")]
    pub questions: Vec<Question>,
}

/// The answer to [`Applied`]: the sentences for which a node had that plan.
#[derive(Clone, PartialEq, prost::Message)]
struct Forgotten {
    #[prost(message, repeated, tag = "1")]
    questions: Vec<Question>,
}

async fn ask<A: Message + Default>(automation: &Automation, asked: Asked) -> Vec<A> {
    let message = Inquiry { asked: Some(asked) }.encode_to_vec();
    let calls = automation
        .replica
        .member()
        .ask_others(TOPIC, &message, TIMEOUT);
    let calls: Vec<RelayReply> = calls.into_iter().map(|(_, call)| call).collect();
    let replies = join_all(calls).await;

    let decode = |reply: Result<Vec<u8>, Status>| match reply {
        Ok(bytes) => A::decode(bytes.as_slice()).ok(),
        Err(status) => {
            tracing::warn!(
                error = status.message(),
                "a node did not tell of its proposals"
            );
            None
        }
    };
    replies.into_iter().filter_map(decode).collect()
}

/// The latest match on any node.
pub(super) async fn find<T: Proposal>(
    automation: &Automation,
    recent: &Recent<T>,
    search: Search,
) -> Option<Arc<T>> {
    let local = recent.find(&search, automation.clock.monotonic_ms());
    if local.is_some() && !search.id.is_empty() {
        return local.map(|(_, content)| content);
    }

    let answers: Vec<Found> = Box::pin(ask(automation, T::asked(search))).await;
    let remote = answers.into_iter().filter_map(|found| {
        let content = T::decode(found.content?.as_slice()).ok()?;
        Some((found.age_ms, Arc::new(content)))
    });
    let latest = local
        .into_iter()
        .chain(remote)
        .min_by_key(|(age_ms, _)| *age_ms);
    latest.map(|(_, content)| content)
}

/// Makes the other nodes forget an applied plan, and the other plans for its sentence.
pub(super) async fn forget(automation: Arc<Automation>, mut applied: Applied) {
    let asked = |applied: &Applied| Asked::Forget(Box::new(applied.clone()));
    let answers: Vec<Forgotten> = ask(&automation, asked(&applied)).await;
    applied.questions = answers
        .into_iter()
        .flat_map(|answer| answer.questions)
        .collect();

    // Only the node that showed the plan knew its sentence.
    if !applied.questions.is_empty() {
        automation.memory.proposals.plans.forget(&applied);
        ask::<Forgotten>(&automation, asked(&applied)).await;
    }
}

fn encoded<T: Proposal>(recent: &Recent<T>, search: &Search, now_ms: u64) -> Vec<u8> {
    let found = recent.find(search, now_ms).map(|(age_ms, content)| Found {
        age_ms,
        content: Some(content.encode_to_vec()),
    });
    found.unwrap_or_default().encode_to_vec()
}

async fn answer(automation: Weak<Automation>, message: Vec<u8>) -> Result<Vec<u8>, Status> {
    let automation = automation
        .upgrade()
        .ok_or_else(|| Status::unavailable("the node is stopping"))?;
    let inquiry = Inquiry::decode(message.as_slice())
        .map_err(|error| Status::invalid_argument(error.to_string()))?;

    let kept = &automation.memory.proposals;
    let now_ms = automation.clock.monotonic_ms();
    match inquiry.asked {
        Some(Asked::Ideas(search)) => Ok(encoded(&kept.ideas, &search, now_ms)),
        Some(Asked::Variations(search)) => Ok(encoded(&kept.variations, &search, now_ms)),
        Some(Asked::Plan(search)) => Ok(encoded(&kept.plans, &search, now_ms)),
        Some(Asked::Forget(applied)) => {
            let questions = kept.plans.forget(&applied);
            Ok(Forgotten { questions }.encode_to_vec())
        }
        None => Err(Status::unimplemented(
            "this release does not know the question",
        )),
    }
}

/// Lets this node answer the others, until its data folder is reopened.
pub fn answer_peers(automation: &Arc<Automation>) {
    let weak = Arc::downgrade(automation);
    let handler = move |message: Vec<u8>| -> RelayReply { Box::pin(answer(weak.clone(), message)) };
    automation
        .replica
        .member()
        .set_question_handler(TOPIC, Arc::new(handler));
}
