//! Nodes, connectors and health checks.

use v1::member::{Mark, Role as NodeRole};

use crate::pages::prelude::*;

pub async fn show(cx: &Context) -> Result<Page> {
    let cluster = cx.read(v1::GetClusterRequest::default()).await?;
    let health = cx.read(v1::GetNodeHealthRequest::default()).await?;
    let connectors = cx.optional(v1::ListConnectorsRequest {}).await?;
    let (passed, failed): (Vec<_>, Vec<_>) = health.checks.iter().partition(|check| check.ok);
    let checks = |checks: &[&v1::node_health::Check]| {
        let rows = checks.iter().map(|check| {
            // A remedy is carried out on a node's machine, so it is there to be copied.
            let remedy = html! {
                @if !check.remedy.is_empty() {
                    (ui::folded("For an operator", ui::command(&check.remedy)))
                }
            };
            row![
                text::label(&check.name),
                healthy(check.ok),
                html! { (text::capitalized(&check.detail)) (remedy) }
            ]
        });
        table(&["Check", "Status", "Details"], rows, "")
    };

    let content = html! {
        (ui::stats(&[
            ("Nodes", cluster.members.len().to_string()),
            ("Leader", if cluster.leader == 0 { "None".to_owned() } else { format!("Node {}", cluster.leader) }),
            ("Running experiments", text::count(health.running_experiments)),
            ("This node's memory", format!("{} MiB", text::count(health.resident_bytes >> 20))),
        ]))
        (card("Nodes", table(&["Node", "Role", "Status", "#Entries behind", "#Experiments"], cluster.members.iter().map(member), "")))
        @if let Some(list) = connectors {
            (card("Connectors", table(
                &["Connector", "Status", "#Lag", "#Records", "#Failed", "#Lost", "Last error"],
                list.connectors.iter().map(|found| connector(cx, found)),
                ui::empty("No connectors", "An operator can connect Kafka, Redis or a warehouse in the nodes' configuration."),
            )))
        }
        (card("Health checks", html! {
            @if failed.is_empty() {
                p { "All checks pass." }
            }
            (checks(&failed))
            (ui::method(&format!("{} that pass", text::plural(passed.len() as u64, "check")), checks(&passed)))
        }))
    };

    Ok(Page::new("Cluster", content)
        .status(
            if health.ready && cluster.leader != 0 && is_degraded(&cluster) {
                ui::state("degraded")
            } else {
                healthy(health.ready && cluster.leader != 0)
            },
        )
        .summary(format!(
            "As seen by node {}, version {}.",
            cluster.node, health.version
        ))
        .live())
}

pub fn is_degraded(cluster: &v1::Cluster) -> bool {
    cluster
        .members
        .iter()
        .any(|member| matches!(member.mark(), Mark::Down | Mark::Left) || !member.fault.is_empty())
}

fn healthy(ok: bool) -> Html {
    if ok {
        ui::state("healthy")
    } else {
        ui::badge(Tone::Bad, "Failing")
    }
}

fn member(member: &v1::Member) -> Vec<Html> {
    let status = match member.mark() {
        Mark::Down | Mark::Left => ui::badge(Tone::Bad, "Down"),
        _ if member.draining => ui::badge(Tone::Warning, "Draining"),
        _ => healthy(member.fault.is_empty()),
    };
    row![
        ui::titled(html! { strong { "Node " (member.node) } }, &member.address),
        ui::state(if member.role() == NodeRole::Learner {
            "non-voting"
        } else {
            member.role().as_str_name()
        }),
        ui::titled(status, &member.fault),
        member.lag_entries.map(text::count).unwrap_or_default(),
        member.owners,
    ]
}

fn connector(cx: &Context, connector: &v1::Connector) -> Vec<Html> {
    row![
        ui::titled(html! { strong { (connector.id) } }, &connector.target),
        healthy(connector.healthy),
        ui::titled(
            text::duration(connector.lag_seconds as u64),
            text::plural(connector.lag_records, "record")
        ),
        text::count(connector.records),
        text::count(connector.failed),
        text::count(connector.lost),
        ui::titled(&connector.last_error, cx.time(connector.last_error_time)),
    ]
}
