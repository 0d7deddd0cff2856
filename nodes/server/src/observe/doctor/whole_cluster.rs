//! Gathers every member's checks, so that any node answers for the cluster.

use std::time::Duration;

use featureops_proto::v1::node_health::Check;
use featureops_proto::v1::{Member, MemberReport, NodeHealth};
use featureops_serving::host::Host;

use super::around::COMPARISONS;
use super::members::{self, Answer, Answers, Question};
use super::{Finding, is_outside, language_model, look_around, some_of};
use crate::services::cluster::view;

/// A member needs up to two seconds to query its peers, and three for its language model.
const TIMEOUT: Duration = Duration::from_secs(4);

/// All checks of this node.
pub(crate) async fn of_this_node(host: &Host, check_model: bool) -> NodeHealth {
    let model = async {
        match check_model {
            true => language_model::check(host).await,
            false => None,
        }
    };
    let (mut health, model) = tokio::join!(look_around(host), model);
    health.checks.extend(model);
    health
}

/// This node's health, with a report for each member. A node outside its cluster speaks only for itself.
pub(crate) async fn of_all_nodes(host: &Host, check_model: bool) -> NodeHealth {
    let mut cluster = view(host);
    if cluster.members.len() < 2 || is_outside(&host.replica.health()) {
        return of_this_node(host, check_model).await;
    }

    let question = Question {
        checks: true,
        check_model,
    };
    let (mut health, answers) = tokio::join!(
        of_this_node(host, check_model),
        members::ask(host, question, TIMEOUT)
    );

    members::complete(&mut cluster, &answers);
    let reports = cluster.members.into_iter();
    let reports = reports.map(|member| report(member, &health, &answers));
    health.members = reports.collect();

    let others = other_nodes(&health);
    health.checks.push(others);
    health
}

fn report(member: Member, own_health: &NodeHealth, answers: &Answers) -> MemberReport {
    let is_this_node = member.node == own_health.node;
    let found = match answers.get(&member.node) {
        _ if is_this_node => Ok(own_health),
        Some(Answer::Given(reply)) => reply.health.as_ref().ok_or("it sent no checks"),
        Some(Answer::Silent(why)) => Err(why.as_str()),
        None => Err("the answering node has no connection to it; run doctor at another address"),
    };

    match found {
        Ok(health) => {
            // A node with a wrong clock would blame all others, so only the answering node compares.
            let is_shown =
                |check: &&Check| is_this_node || !COMPARISONS.contains(&check.name.as_str());
            MemberReport {
                member: Some(member),
                checks: health.checks.iter().filter(is_shown).cloned().collect(),
                ready: health.ready,
                version: health.version.clone(),
                resident_bytes: health.resident_bytes,
                not_asked: String::new(),
            }
        }
        Err(why) => MemberReport {
            member: Some(member),
            not_asked: why.to_owned(),
            ..MemberReport::default()
        },
    }
}

/// Sums the other members up, for a caller that reads only the answering node's checks.
fn other_nodes(health: &NodeHealth) -> Check {
    let mut faults = Vec::new();
    for report in &health.members {
        let node = report.member.as_ref().map_or(0, |member| member.node);
        let failed = report.checks.iter().filter(|check| !check.ok);
        let failed = Vec::from_iter(failed.map(|check| check.name.as_str()));

        if !report.not_asked.is_empty() {
            faults.push(format!(
                "node {node} could not be asked: {}",
                report.not_asked
            ));
        } else if node != health.node && !failed.is_empty() {
            faults.push(format!("node {node} fails: {}", failed.join(", ")));
        }
    }

    Finding::advice(
        "other nodes",
        some_of(faults.into_iter()),
        "all of them pass their checks".to_owned(),
        "run doctor at the address of each node that is named",
    )
    .check()
}
