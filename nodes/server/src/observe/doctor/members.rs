//! Asks the other members how they see the cluster, and completes this node's view with their answers.
//!
//! Only the leader knows each member's lag, and its marks of who is up end with its majority.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use featureops_cluster::peer::relay::RelayReply;
use featureops_proto::v1::{Cluster, NodeHealth};
use featureops_serving::host::Host;
use futures_util::future::join_all;
use prost::Message as _;
use tonic::Status;

use super::whole_cluster::of_this_node;
use crate::services::cluster::view;

const TOPIC: &str = "Health";

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Question {
    /// Whether the member should run its checks.
    #[prost(bool, tag = "1")]
    pub checks: bool,
    #[prost(bool, tag = "2")]
    pub check_model: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Reply {
    #[prost(message, optional, tag = "1")]
    pub view: Option<Cluster>,
    #[prost(message, optional, tag = "2")]
    pub health: Option<NodeHealth>,
}

pub(crate) enum Answer {
    Given(Box<Reply>),
    /// Why there was no answer.
    Silent(String),
}

/// By node. It is empty if this node cannot call its peers.
pub(crate) type Answers = BTreeMap<u64, Answer>;

/// Asks all other members at once.
pub(crate) async fn ask(host: &Host, question: Question, within: Duration) -> Answers {
    let member = host.replica.member();
    let asked = member.ask_others(TOPIC, &question.encode_to_vec(), within);
    let answers = asked
        .into_iter()
        .map(|(node, reply)| async move { (node, answer_of(reply.await)) });
    join_all(answers).await.into_iter().collect()
}

fn answer_of(reply: Result<Vec<u8>, Status>) -> Answer {
    match reply.map(|bytes| Reply::decode(bytes.as_slice())) {
        Ok(Ok(reply)) => Answer::Given(Box::new(reply)),
        Ok(Err(error)) => Answer::Silent(format!("its answer cannot be read: {error}")),
        Err(status) => Answer::Silent(status.message().to_owned()),
    }
}

/// Makes this node answer the others, until its data folder is reopened.
pub(crate) fn listen(host: &Arc<Host>) {
    let weak = Arc::downgrade(host);
    let handler =
        move |message: Vec<u8>| -> RelayReply { Box::pin(reply(weak.upgrade(), message)) };
    let member = host.replica.member();
    member.set_question_handler(TOPIC, Arc::new(handler));
}

async fn reply(host: Option<Arc<Host>>, message: Vec<u8>) -> Result<Vec<u8>, Status> {
    let host = host.ok_or_else(|| Status::unavailable("the node is stopping"))?;
    let question = Question::decode(message.as_slice())
        .map_err(|error| Status::invalid_argument(error.to_string()))?;

    let health = match question.checks {
        true => Some(of_this_node(&host, question.check_model).await),
        false => None,
    };
    let view = Some(view(&host));
    Ok(Reply { view, health }.encode_to_vec())
}

/// Adds what only other members know to this node's view.
pub(crate) fn complete(cluster: &mut Cluster, answers: &Answers) {
    let own_view = cluster.clone();
    let given = answers.values().filter_map(|answer| match answer {
        Answer::Given(reply) => reply.view.as_ref(),
        Answer::Silent(_) => None,
    });
    let views = Vec::from_iter(given.chain([&own_view]));

    let leading = views.iter().filter(|view| view.leader == view.node);
    let leaders_view = leading.max_by_key(|view| view.term);
    let longest_log = views.iter().map(|view| view.last_index).max().unwrap_or(0);

    for member in &mut cluster.members {
        let mut by_leader = leaders_view.iter().flat_map(|view| &view.members);
        let its_view = views.iter().find(|view| view.node == member.node);
        if let Some(known) = by_leader.find(|known| known.node == member.node) {
            member.matched_index = known.matched_index;
            member.lag_entries = known.lag_entries;
            member.heard_ms_ago = known.heard_ms_ago;
            member.fault.clone_from(&known.fault);
        } else if let Some(view) = its_view {
            member.lag_entries = Some(longest_log.saturating_sub(view.last_index));
            member.fault.clear();
        }

        member.answers = match answers.get(&member.node) {
            Some(Answer::Silent(why)) => {
                if member.fault.is_empty() {
                    member.fault.clone_from(why);
                }
                Some(false)
            }
            Some(Answer::Given(_)) => Some(true),
            None => (member.node == own_view.node).then_some(true),
        };
    }
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::Member;

    use super::*;

    fn seen_by(node: u64, leader: u64, last_index: u64) -> Cluster {
        let member = |number: u64| Member {
            node: number,
            lag_entries: (node == leader).then_some(number * 10),
            ..Member::default()
        };
        Cluster {
            node,
            leader,
            last_index,
            members: (1..=4).map(member).collect(),
            ..Cluster::default()
        }
    }

    /// Node 1's view after node 2 has given this one, node 3 has stayed silent, and node 4 has given none.
    fn completed(mut cluster: Cluster, second: Cluster) -> Vec<(Option<u64>, Option<bool>)> {
        let reply = Reply {
            view: Some(second),
            health: None,
        };
        let answers = Answers::from([
            (2, Answer::Given(Box::new(reply))),
            (3, Answer::Silent("refused".to_owned())),
            (4, Answer::Given(Box::default())),
        ]);
        complete(&mut cluster, &answers);

        assert_eq!(cluster.members[2].fault, "refused");
        let members = cluster.members.iter();
        Vec::from_iter(members.map(|member| (member.lag_entries, member.answers)))
    }

    #[test]
    fn lag_comes_from_the_leader_or_else_from_the_longest_log() {
        assert_eq!(
            completed(seen_by(1, 2, 90), seen_by(2, 2, 100)),
            [
                (Some(10), Some(true)),
                (Some(20), Some(true)),
                (Some(30), Some(false)),
                (Some(40), Some(true))
            ]
        );
        assert_eq!(
            completed(seen_by(1, 0, 93), seen_by(2, 0, 100)),
            [
                (Some(7), Some(true)),
                (Some(0), Some(true)),
                (None, Some(false)),
                (None, Some(true))
            ]
        );
    }
}
