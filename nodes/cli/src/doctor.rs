//! `doctor`: asks a node how it and the other members are, and prints the fix for what is wrong.

use std::collections::BTreeSet;

use clap::Args;
use featureops_proto::v1::node_health::Check;
use featureops_proto::v1::{GetNodeHealthRequest, Member, MemberReport, NodeHealth, member};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::Session;
use featureops_text::format::{count_text, plural, word_of};
use featureops_text::span::moment_text;

#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// Also list the checks that pass.
    #[arg(long)]
    all: bool,
}

/// A check that has the same result on these nodes.
struct Row<'a> {
    check: &'a Check,
    nodes: Vec<u64>,
}

pub async fn run(session: &Session, args: DoctorArgs) -> Result<(), Failure> {
    let request = GetNodeHealthRequest {
        check_model: true,
        all_members: true,
    };
    let health = session.urgent().read(request).await?;
    let server = session.client.server().await;
    let rows = rows(&health);

    session.show(&health, |page| {
        if health.members.is_empty() {
            describe_node(page, &health, server);
        } else {
            describe_cluster(page, &health, &rows);
        }
        list_checks(page, &health, &rows, args.all);
    })?;

    match is_healthy(&health) {
        true => Ok(()),
        false => Err(failure(&health, &rows)),
    }
}

/// The answering node's checks include one that sums up the other nodes.
fn is_healthy(health: &NodeHealth) -> bool {
    health.ready && health.checks.iter().all(|check| check.ok)
}

fn number(report: &MemberReport) -> u64 {
    report.member.as_ref().map_or(0, |member| member.node)
}

/// The checks of all nodes, with equal results merged and the failures first.
fn rows(health: &NodeHealth) -> Vec<Row<'_>> {
    let mut by_node = Vec::from_iter(
        health
            .members
            .iter()
            .map(|report| (number(report), &report.checks)),
    );
    if by_node.is_empty() {
        by_node.push((health.node, &health.checks));
    }

    let mut rows: Vec<Row<'_>> = Vec::new();
    for (node, checks) in by_node {
        for check in checks {
            if let Some(row) = rows.iter_mut().find(|row| row.check == check) {
                row.nodes.push(node);
                continue;
            }

            let namesake = rows.iter().rposition(|row| row.check.name == check.name);
            let place = namesake.map_or(rows.len(), |index| index + 1);
            let nodes = vec![node];
            rows.insert(place, Row { check, nodes });
        }
    }

    rows.sort_by_key(|row| row.check.ok);
    rows
}

fn nodes_text(nodes: &[u64]) -> String {
    let numbers = Vec::from_iter(nodes.iter().map(u64::to_string)).join(", ");
    match nodes {
        [_] => format!("node {numbers}"),
        _ => format!("nodes {numbers}"),
    }
}

fn memory_text(bytes: u64) -> String {
    format!("{} MiB", count_text(bytes >> 20))
}

fn contents(health: &NodeHealth) -> [(&'static str, String); 4] {
    let experiments = format!("{} running", count_text(health.running_experiments));
    [
        ("position", health.position.clone()),
        ("cluster time", moment_text(health.log_time.as_ref())),
        ("flags", count_text(health.flags)),
        ("experiments", experiments),
    ]
}

fn readiness(is_ready: bool) -> (&'static str, Tone) {
    match is_ready {
        true => ("ready", Tone::Good),
        false => ("NOT ready", Tone::Bad),
    }
}

fn describe_node(page: &mut Page, health: &NodeHealth, server: &str) {
    let (word, tone) = readiness(health.ready);
    page.line(tone, format!("node {} at {server} is {word}", health.node));

    let mut facts = vec![("version", health.version.clone())];
    facts.extend(contents(health));
    facts.push(("memory", memory_text(health.resident_bytes)));
    page.listed_facts(facts);
}

fn describe_cluster(page: &mut Page, health: &NodeHealth, rows: &[Row<'_>]) {
    let (tone, headline) = headline(health);
    page.line(tone, headline);

    let not_asked = health
        .members
        .iter()
        .filter(|report| !report.not_asked.is_empty());
    for report in not_asked {
        let text = format!(
            "node {} could not be asked: {}",
            number(report),
            report.not_asked
        );
        page.line(Tone::Warn, text);
    }
    for (nodes, checks) in failures_by_nodes(rows) {
        page.line(
            Tone::Bad,
            format!("failing on {}: {}", nodes_text(&nodes), checks.join(", ")),
        );
    }

    page.blank();
    page.list(&health.members, "", node_row);
    page.blank();

    let mut facts = vec![("answered by", format!("node {}", health.node))];
    facts.extend(contents(health));
    page.listed_facts(facts);
}

fn headline(health: &NodeHealth) -> (Tone, String) {
    let members = health
        .members
        .iter()
        .filter_map(|report| report.member.as_ref());
    let voters = Vec::from_iter(members.filter(|member| member.role() != member::Role::Learner));
    let answering = voters.iter().filter(|member| member.answers()).count();
    let votes = format!("{answering} of {} voting nodes answer", voters.len());

    let leader = voters
        .iter()
        .find(|member| member.role() == member::Role::Leader);
    let Some(leader) = leader else {
        return (
            Tone::Bad,
            format!(
                "node {} knows of no leader, so it takes no writes: {votes}",
                health.node
            ),
        );
    };

    let is_complete = health
        .members
        .iter()
        .all(|report| report.not_asked.is_empty());
    let (tone, verdict) = match (is_healthy(health), is_complete) {
        (true, true) => (Tone::Good, "the cluster is healthy"),
        (true, false) => (Tone::Warn, "the nodes that could be asked are healthy"),
        (false, _) => (Tone::Bad, "the cluster needs attention"),
    };
    (
        tone,
        format!("{verdict}: {votes}, and node {} leads", leader.node),
    )
}

/// The names of the failed checks, for each set of nodes. What fails on few nodes comes first, as the likely cause.
fn failures_by_nodes<'a>(rows: &[Row<'a>]) -> Vec<(Vec<u64>, Vec<&'a str>)> {
    let mut groups: Vec<(Vec<u64>, Vec<&str>)> = Vec::new();
    for (check, nodes) in failed(rows, |first, second| first.name == second.name) {
        match groups.iter_mut().find(|(known, _)| *known == nodes) {
            Some((_, names)) => names.push(&check.name),
            None => groups.push((nodes, vec![check.name.as_str()])),
        }
    }
    groups.sort_by_key(|(nodes, _)| nodes.len());
    groups
}

/// The failed checks with their nodes, merging those that `are_alike`.
fn failed<'a>(
    rows: &[Row<'a>],
    are_alike: fn(&Check, &Check) -> bool,
) -> Vec<(&'a Check, Vec<u64>)> {
    let mut merged: Vec<(&Check, BTreeSet<u64>)> = Vec::new();
    for row in rows.iter().filter(|row| !row.check.ok) {
        match merged
            .iter_mut()
            .find(|(known, _)| are_alike(known, row.check))
        {
            Some((_, nodes)) => nodes.extend(&row.nodes),
            None => merged.push((row.check, row.nodes.iter().copied().collect())),
        }
    }

    let merged = merged.into_iter();
    merged
        .map(|(check, nodes)| (check, Vec::from_iter(nodes)))
        .collect()
}

fn node_row(report: &MemberReport) -> [(&'static str, Cell); 6] {
    let unknown = Member::default();
    let member = report.member.as_ref().unwrap_or(&unknown);
    let was_asked = report.not_asked.is_empty();
    let (status, tone) = match member.answers {
        _ if was_asked => readiness(report.ready),
        Some(false) => ("unreachable", Tone::Bad),
        _ => ("unknown", Tone::Warn),
    };

    let or_dash = |text: Option<String>| Cell::new(text.unwrap_or_else(|| "-".to_owned()));
    let behind = member
        .lag_entries
        .map(|lag| format!("{} entries", count_text(lag)));
    [
        ("NODE", Cell::new(member.node.to_string())),
        (
            "ROLE",
            Cell::new(word_of(member.role().as_str_name(), "ROLE_")),
        ),
        ("STATUS", Cell::new(status).tone(tone)),
        ("BEHIND", or_dash(behind)),
        (
            "VERSION",
            or_dash(was_asked.then(|| report.version.clone())),
        ),
        (
            "MEMORY",
            or_dash(was_asked.then(|| memory_text(report.resident_bytes))),
        ),
    ]
}

fn list_checks(page: &mut Page, health: &NodeHealth, rows: &[Row<'_>], shows_all: bool) {
    let has_nodes = !health.members.is_empty();
    let cells = |row: &Row<'_>| {
        let (word, tone) = match (row.check.ok, row.check.notice) {
            (false, _) => ("FAILED", Tone::Bad),
            (true, true) => ("note", Tone::Plain),
            (true, false) => ("ok", Tone::Good),
        };

        let mut cells = vec![Cell::new(&row.check.name), Cell::new(word).tone(tone)];
        cells.extend(has_nodes.then(|| Cell::new(nodes_text(&row.nodes))));
        cells.push(if row.check.ok && !row.check.remedy.is_empty() {
            Cell::new(format!("{} ({})", row.check.detail, row.check.remedy))
        } else {
            Cell::new(&row.check.detail)
        });
        cells
    };

    let shown = rows
        .iter()
        .filter(|row| shows_all || !row.check.ok || row.check.notice);
    let shown = Vec::from_iter(shown);

    page.heading("Checks");
    if !shown.is_empty() {
        let headings: &[&str] = match has_nodes {
            true => &["CHECK", "RESULT", "ON", "DETAIL"],
            false => &["CHECK", "RESULT", "DETAIL"],
        };
        page.table(headings, shown.iter().map(|row| cells(row)).collect(), "");
    }

    let is_listed = |name: &str| shown.iter().any(|row| row.check.name == name);
    let names = rows.iter().map(|row| row.check.name.as_str());
    let passed = BTreeSet::from_iter(names.filter(|name| !is_listed(name))).len();
    if passed > 0 {
        let noun = if shown.is_empty() {
            "check"
        } else {
            "other check"
        };
        let count = plural(passed as u64, noun);
        page.line(
            Tone::Faint,
            format!("{count} passed; to list them: featureops doctor --all"),
        );
    }
}

fn remedy(check: &Check) -> &str {
    match check.remedy.as_str() {
        "" => &check.detail,
        remedy => remedy,
    }
}

fn failure(health: &NodeHealth, rows: &[Row<'_>]) -> Failure {
    let failed_names = failed(rows, |first, second| first.name == second.name).len();
    if failed_names == 0 {
        return match health.checks.iter().find(|check| !check.ok) {
            Some(check) => Failure::refused(check.detail.clone()).note(remedy(check)),
            None => Failure::refused("the node is not ready"),
        };
    }

    let names = BTreeSet::from_iter(rows.iter().map(|row| &row.check.name)).len();
    let mut failure = Failure::refused(format!("{failed_names} of {names} checks failed"));
    let same_fix = |first: &Check, second: &Check| {
        first.name == second.name && remedy(first) == remedy(second)
    };
    for (check, nodes) in failed(rows, same_fix) {
        let place = match health.members.is_empty() {
            true => String::new(),
            false => format!("on {}, ", nodes_text(&nodes)),
        };
        failure = failure.note(format!("{place}{}: {}", check.name, remedy(check)));
    }
    failure
}
