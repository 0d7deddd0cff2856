//! The node's health checks, each with a suggested fix.
//!
//! The same checks serve `GetNodeHealth`, `/readyz` and the `doctor` command. A node is *ready* when it can
//! take new work. Checks that only degrade it (rejected events, lost exposures) are reported but leave it
//! ready, because evaluation continues in all of those states.

mod around;
mod capacity;
mod certificates;
mod connections;
mod connectors;
mod event_history;
mod guardrails;
mod language_model;
mod level;
mod log;
pub(crate) mod members;
pub(crate) mod relays;
mod tasks;
pub(super) mod tokens;
mod unsent_lists;
mod voters;
pub(super) mod webhooks;
pub(crate) mod whole_cluster;

use std::sync::atomic::Ordering;

use featureops_cluster::{Health, Surveyed};
use featureops_core::replication::peer_key;
use featureops_core::replication::unit_key::Standing;
use featureops_core::request;
use featureops_proto::internal::cut::Cut;
use featureops_proto::log::ErasuresRecord;
use featureops_proto::v1::NodeHealth;
use featureops_proto::v1::member::Mark;
use featureops_proto::v1::node_health::Check;
use featureops_proto::{ErrorCode, timestamp_if_set};
use featureops_serving::fronts::in_process;
use featureops_serving::host::Host;
use featureops_state::{LEAST_HISTORY, LedgerUsage, MAX_HISTORY, MAX_HISTORY_BYTES};
use featureops_text::format::count_text;

pub(super) use self::capacity::disk_bytes;
use self::log::{OUTSIDE, is_outside};

/// The tolerance between log time and the node's clock. An older state means that ticks are missing, and a
/// newer one that log time is stalled.
const LOG_TIME_LAG_MS_MAX: i64 = 5_000;
/// The published snapshot is stale if it lags the applied state by this much.
const SNAPSHOT_LAG_MS_MAX: i64 = 2_000;
/// A slower publication is reported.
const PUBLISH_LAG_MS_MAX: u64 = 1_000;

/// A check, and whether readiness requires it.
struct Finding {
    name: &'static str,
    fault: Option<String>,
    detail: String,
    remedy: &'static str,
    /// A command that goes with the detail of a check that passes.
    hint: &'static str,
    needed: bool,
    /// Whether its detail is worth reading even without a fault.
    is_notable: bool,
}

impl Finding {
    fn new(
        name: &'static str,
        needed: bool,
        fault: Option<String>,
        detail: String,
        remedy: &'static str,
    ) -> Self {
        Self {
            name,
            fault,
            detail,
            remedy,
            hint: "",
            needed,
            is_notable: false,
        }
    }

    /// One whose fault leaves the node ready.
    fn advice(
        name: &'static str,
        fault: Option<String>,
        detail: String,
        remedy: &'static str,
    ) -> Self {
        Self::new(name, false, fault, detail, remedy)
    }

    /// One that only informs.
    fn note(name: &'static str, detail: String) -> Self {
        Self::advice(name, None, detail, "").notable(true)
    }

    fn notable(self, is_notable: bool) -> Self {
        Self { is_notable, ..self }
    }

    fn hint_if(self, applies: bool, hint: &'static str) -> Self {
        if applies { Self { hint, ..self } } else { self }
    }

    fn check(self) -> Check {
        let ok = self.fault.is_none();
        Check {
            name: self.name.to_owned(),
            ok,
            notice: ok && self.is_notable,
            detail: self.fault.unwrap_or(self.detail),
            remedy: if ok { self.hint } else { self.remedy }.to_owned(),
        }
    }
}

/// The first few problems in one line. `None` without any.
fn some_of(problems: impl Iterator<Item = String>) -> Option<String> {
    const NAMED: usize = 5;
    let problems = Cut::new(problems, NAMED);
    (problems.total() > 0).then(|| problems.joined("; "))
}

/// The checks whose details can name a flag or an experiment. So can that of a task which has failed.
const NAMING_FLAGS: [&str; 5] = [
    "guardrails",
    "history size",
    "in-process clients",
    "lists for clients",
    "reported variants",
];

/// For a reader who may not see every flag. The checks keep their outcomes.
pub(crate) fn hide_flags(health: &mut NodeHealth) {
    let of_members = health
        .members
        .iter_mut()
        .flat_map(|member| &mut member.checks);
    for check in health.checks.iter_mut().chain(of_members) {
        let has_failed_task = check.name.starts_with("task: ") && (check.notice || !check.ok);
        if has_failed_task || NAMING_FLAGS.contains(&check.name.as_str()) {
            "the details need a token for all flags".clone_into(&mut check.detail);
        }
    }
}

/// Runs the checks after querying the peers.
pub async fn look_around(host: &Host) -> NodeHealth {
    let members = host.replica.member().survey().await;
    examined(host, &members)
}

/// Runs the checks on local knowledge only.
#[must_use]
pub fn examine(host: &Host) -> NodeHealth {
    examined(host, &[])
}

fn examined(host: &Host, members: &[Surveyed]) -> NodeHealth {
    let health = host.replica.health();
    let (initialized, log_time_ms) = host
        .replica
        .read(|state| (state.is_initialized(), state.log_time_ms()));
    let mut findings = findings(host, &health, initialized, log_time_ms);

    // Readiness does not depend on these, and they scan every ledger.
    let (usage, erasures, shortened) = host.replica.read(|state| {
        (
            state.ledger_usage(),
            *state.erasures(),
            state.shortened_histories(),
        )
    });

    findings.push(ledger_finding(&usage));
    findings.push(history_finding(shortened));
    findings.extend(guardrails::findings(host));
    findings.push(event_history::finding(host));
    findings.extend(capacity::findings(host));
    findings.extend(voters::finding(&health));
    findings.extend(placement_finding(host));
    findings.push(access_finding(host));
    findings.push(connections::finding(host));
    findings.extend(host.replica.read(relays::finding));
    findings.extend(host.replica.read(webhooks::finding));
    findings.extend(tokens::finding(host));
    findings.extend(unsent_lists::findings(host));
    findings.extend(around::findings(host, &health, log_time_ms, members));
    findings.extend(
        host.tls
            .as_ref()
            .map(|tls| certificates::of_listeners(tls, host.clock.unix_ms())),
    );

    findings.extend(peer_findings(host, &health));

    // Not a failure: such clients may report their own exposures.
    if let Some(flag) = in_process::synced_experiments(host).first() {
        let detail = format!(
            "warning: a client syncs {flag}, which has an experiment; {}",
            in_process::WARNING
        );

        findings.push(Finding::note("in-process clients", detail));
    }

    let mismatches = Cut::new(in_process::mismatches(host), 3)
        .map(|(flag, warning)| format!("{flag}: {warning}"));
    for line in mismatches.lines() {
        findings.push(Finding::note(
            "reported variants",
            format!("warning: {line}"),
        ));
    }

    if erasures.count > 0 {
        findings.push(erasure_finding(&erasures, &health));
    }
    let ready = ready(&findings);
    let connectors = featureops_serving::connectors::status(host)
        .into_iter()
        .map(connectors::check);
    let tasks = tasks::checks(&host.owners.supervisor().health());
    let published = host.publisher.load();
    let snapshot = &published.snapshot;
    let flags = snapshot
        .environments()
        .map(|environment| snapshot.flags(environment).count() as u64)
        .sum();

    NodeHealth {
        checks: findings
            .into_iter()
            .map(Finding::check)
            .chain(connectors)
            .chain(tasks)
            .collect(),
        ready,
        members: Vec::new(),
        marks_notices: true,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        node: health.node,
        position: request::position(health.applied),
        log_time: timestamp_if_set(log_time_ms),
        flags,
        running_experiments: published.registry.running() as u64,
        resident_bytes: if host.observe_process {
            resident_bytes()
        } else {
            0
        },
    }
}

/// Whether the node may be sent new work.
#[must_use]
pub fn is_ready(host: &Host) -> bool {
    let (initialized, log_time_ms) = host
        .replica
        .read(|state| (state.is_initialized(), state.log_time_ms()));
    ready(&findings(
        host,
        &host.replica.health(),
        initialized,
        log_time_ms,
    ))
}

fn ready(findings: &[Finding]) -> bool {
    findings
        .iter()
        .all(|finding| finding.fault.is_none() || !finding.needed)
}

fn findings(host: &Host, health: &Health, initialized: bool, log_time_ms: i64) -> Vec<Finding> {
    let mut findings = log::findings(
        health,
        initialized,
        host.has_better_peer.load(Ordering::Relaxed),
    );
    findings.extend(vital_findings(host, health, log_time_ms));
    findings.extend(serving_findings(host, health, log_time_ms));
    if host.advertised.is_some() {
        let restored = host.replica.read(|state| state.restored().is_some());
        findings.push(membership_finding(health, restored));
    }
    findings
}

/// The checks that responses are current.
fn vital_findings(host: &Host, health: &Health, log_time_ms: i64) -> Vec<Finding> {
    let mut ended = if host.is_draining() {
        Vec::new()
    } else {
        host.vital.ended()
    };

    ended.extend(tasks::essential_failures(
        &host.owners.supervisor().health(),
    ));
    let behind_ms = log_time_ms.saturating_sub(host.publisher.load().snapshot.log_time_ms());
    vec![
        Finding::new(
            "tasks",
            true,
            (!ended.is_empty()).then(|| format!("not running: {}", ended.join(", "))),
            "running".to_owned(),
            "evaluations use the state from before the crash; report the crash from the process log, then \
             restart the node",
        ),
        Finding::new(
            "snapshot",
            true,
            (behind_ms > SNAPSHOT_LAG_MS_MAX || health.arrived && host.is_blank()).then(|| {
                format!("evaluations use a state {behind_ms} ms behind the one applied here")
            }),
            format!("{} ms behind the state applied here", behind_ms.max(0)),
            "see 'tasks' and 'publication'; give the node more CPU, or restart it",
        ),
    ]
}

/// The checks of the serving path.
fn serving_findings(host: &Host, health: &Health, log_time_ms: i64) -> Vec<Finding> {
    let published = host.publisher.load().snapshot.position();
    let standing = host.unit_key_standing();
    let lost = host.observation.exposures_lost.load(Ordering::Relaxed);

    // Compare with the clock that log time follows. The 'clock' check reports the wall clock's offset from
    // it.
    let off_ms = health.clock_off_ms.unwrap_or(0);
    let lag_ms = host
        .clock
        .unix_ms()
        .saturating_sub(off_ms)
        .saturating_sub(log_time_ms);

    let way = if lag_ms < 0 { "ahead of" } else { "behind" };
    let lag = match log_time_ms {
        0 => "none yet: the log is empty here".to_owned(),
        _ => format!("{} ms {way} this node's clock", lag_ms.unsigned_abs()),
    };

    let held = host.owners.held();
    vec![
        Finding::new(
            "drain",
            true,
            match (host.is_draining(), host.is_drained_by_person()) {
                (true, _) => Some("this node is draining".to_owned()),
                (false, true) => Some(
                    "this node is draining at an operator's request and still serves requests"
                        .to_owned(),
                ),
                (false, false) => None,
            },
            "accepting requests".to_owned(),
            "send new requests to another node; 'featureops cluster drain NODE --undo' takes back an operator's request",
        ),
        Finding::advice(
            "log time",
            (log_time_ms > 0 && lag_ms.abs() > LOG_TIME_LAG_MS_MAX).then(|| lag.clone()),
            lag,
            if host.unconfirmed_time_ms().is_some() {
                "the clock jumped by more than 7 days and is not followed: correct it, or if it is right run 'featureops clock \
                 confirm DATE' with today's date"
            } else if lag_ms < 0 {
                "guardrails still run, but cool-downs, windows and traffic increases wait for the clock to \
                 catch up; fix the machine's clock and restart the node, or wait"
            } else {
                "evaluations use the last good state and report its age; see 'leader' and 'clock'"
            },
        ),
        Finding::advice(
            "publication",
            (host.publisher.lag_ms() > PUBLISH_LAG_MS_MAX)
                .then(|| format!("the last one took {} ms", host.publisher.lag_ms())),
            format!(
                "position {published}, {} ms after it was applied",
                host.publisher.lag_ms()
            ),
            "the node is short of CPU; add CPU or reduce its load",
        ),
        Finding::advice(
            "compilation",
            (host.publisher.not_compiled() > 0).then(|| {
                format!(
                    "{} committed definitions did not compile",
                    host.publisher.not_compiled()
                )
            }),
            "every committed flag compiles".to_owned(),
            "the process log lists the flags; set them again, or revert them",
        ),
        Finding::advice(
            "unit key",
            match (&host.unit_key_fault, standing == Standing::Good) {
                (Some(fault), false) => Some(format!("events are rejected: {fault}")),
                (_, false) => Some(format!("events are rejected: {}", standing.fault())),
                (_, true) => None,
            },
            "matches the cluster's".to_owned(),
            if is_outside(health) {
                OUTSIDE
            } else {
                Standing::REMEDY
            },
        ),
        Finding::advice(
            "exposures",
            (lost > 0).then(|| format!("{lost} automatic exposures were lost since the start")),
            format!("{} waiting, none lost", host.exposures.waiting()),
            exposures_remedy(&host.exposures.refused()),
        ),
        Finding::advice(
            "owners",
            (!held.is_empty()).then(|| {
                format!("experiments {held:?} have no actor because it crashed repeatedly")
            }),
            format!("{} running", host.owners.running()),
            "their traffic splits are still served; report the crash from the process log, then restart \
             the node",
        ),
    ]
}

/// Reports flag histories that are shorter than users may expect.
fn history_finding((flags, versions): (u64, u64)) -> Finding {
    let detail = match flags {
        0 => format!("the last {MAX_HISTORY} versions of each flag"),
        _ => format!(
            "{versions} versions of {flags} flags were dropped before the limit of {MAX_HISTORY}: history \
             is capped at {} KiB per flag, but the last {LEAST_HISTORY} versions are always kept",
            MAX_HISTORY_BYTES >> 10
        ),
    };
    Finding::note("histories", detail).notable(flags > 0)
}

/// How full the ledgers of experiments are.
fn ledger_finding(usage: &LedgerUsage) -> Finding {
    let rows = count_text(usage.rows.0);
    let most = count_text(usage.rows.1);
    let held = format!(
        "{rows} of {most} users across all experiments, {} MiB",
        usage.bytes >> 20
    );

    let near = usage
        .near
        .iter()
        .map(|(name, held, what, most)| format!("{name} has {held} of {most} {what}"));

    let mut faults: Vec<String> = near.collect();
    if usage.is_near() {
        faults.push(held.clone());
    }
    Finding::advice(
        "ledger",
        (!faults.is_empty()).then(|| faults.join("; ")),
        held,
        "at the limit, half of the counted users are dropped permanently; stop finished experiments \
         (memory is freed when their attribution windows close), reduce their layer share, or raise the \
         budget (featureops budget set)",
    )
}

/// Reports the placement of owners; `None` in a single-node cluster.
fn placement_finding(host: &Host) -> Option<Finding> {
    let (owned, marks) = host.replica.read(|state| {
        let marks: Vec<_> = state.liveness().values().cloned().collect();
        (state.running_experiments(), marks)
    });

    if marks.is_empty() {
        return None;
    }
    let stands = |node: u64| {
        marks
            .iter()
            .find(|record| record.node == node)
            .map(|record| record.mark())
    };

    let orphans = owned
        .iter()
        .filter(|owned| stands(owned.node).is_none())
        .count();

    let mut faults = Vec::new();
    if orphans > 0 {
        faults.push(format!(
            "{orphans} running experiments are not assigned to a member"
        ));
    }

    for record in marks.iter().filter(|record| record.mark() != Mark::Up) {
        let count = owned
            .iter()
            .filter(|owned| owned.node == record.node)
            .count();

        if count > 0 {
            faults.push(format!(
                "node {} is down and owns {count} running experiments",
                record.node
            ));
        }
    }

    let up = marks
        .iter()
        .filter(|record| record.mark() == Mark::Up)
        .count();

    Some(Finding::advice(
        "placement",
        (!faults.is_empty()).then(|| faults.join("; ")),
        match host.replica.health().leader {
            Some(_) => format!(
                "{} running experiments on {up} members that are up",
                owned.len()
            ),
            None => format!(
                "{} running experiments; member status is unknown without a leader",
                owned.len()
            ),
        },
        "their traffic splits are still served, and the leader reassigns them within seconds; if this \
         persists, see 'leader' and check that a voter is up and not draining (featureops cluster members)",
    ))
}

/// Reports who has access.
fn access_finding(host: &Host) -> Finding {
    let detail = match (host.access.has_tokens(), host.access.is_open()) {
        (true, _) => "token authentication is on".to_owned(),
        (false, true) => "no token yet: anyone on this machine has full access".to_owned(),
        (false, false) => "no token exists, so only anonymous evaluation is possible".to_owned(),
    };

    let closed = !host.access.has_tokens() && !host.access.is_open();
    Finding::advice(
        "access",
        closed.then(|| detail.clone()),
        detail,
        "start the node with --recover-admin to write an admin token to the data folder",
    )
    .notable(!host.access.has_tokens())
    .hint_if(
        !host.access.has_tokens(),
        "featureops token create NAME --role admin",
    )
}

/// Whether this node is in the cluster that others expect. If not, it must get no traffic, because it would
/// answer from a separate state.
///
/// Calls from another cluster are unauthenticated. They are believed only if this node is alone in a cluster
/// that started empty, as after its folder was wiped. A cluster that was restored or has other members keeps
/// serving regardless.
fn membership_finding(health: &Health, restored: bool) -> Finding {
    let members = health.members.len();
    let detail = if health.cluster == 0 {
        "not in a cluster yet".to_owned()
    } else {
        format!("{members} members")
    };

    // A finding that makes the node unready takes precedence, whatever its source.
    let local_finding =
        own_finding(health, restored).filter(|(needed, ..)| *needed || health.estranged.is_none());
    if let Some((needed, fault, remedy)) = local_finding {
        return Finding::new("membership", needed, Some(fault), detail, remedy);
    }
    let (needed, remedy) = match (restored, members) {
        (true, _) => (
            false,
            "this cluster was restored from a backup, and nodes of the original cluster are still running; \
             stop them, and start each with an empty data folder and --join. This node needs no change",
        ),
        (false, 0 | 1) => (
            true,
            "if its data folder was emptied by mistake, put it back; otherwise empty it again, remove the \
             node from the cluster (featureops cluster remove, on another node) and start it with --join",
        ),
        (false, _) => (
            false,
            "this cluster is unaffected; the caller belongs to another cluster that lists this node's id \
             and address: stop it, or remove this node there (featureops cluster remove, on a node of that \
             cluster)",
        ),
    };

    Finding::new(
        "membership",
        needed,
        health.estranged.clone(),
        detail,
        remedy,
    )
}

/// The node's own membership finding: whether it makes the node unready, the description and the fix.
fn own_finding(health: &Health, restored: bool) -> Option<(bool, String, &'static str)> {
    if let Some(why) = &health.excluded {
        let remedy = "the node receives no changes; send requests elsewhere and fix the reported problem. Other nodes \
         do not need its data folder";
        return Some((true, why.clone(), remedy));
    }

    if let Some(why) = &health.joins {
        let remedy = "fix the reported problem; the node retries every few seconds";

        // A member whose new address is refused serves as before. One that has only the start of the log cannot.
        return Some((
            !health.arrived,
            format!("it has not joined yet: {why}"),
            remedy,
        ));
    }

    if health.cluster != 0 && !health.arrived {
        let fault =
            "it has not caught up with its cluster yet and cannot evaluate flags".to_owned();
        let remedy = "this normally takes seconds; if it persists, see 'disk' and check connectivity to the leader";
        return Some((true, fault, remedy));
    }

    if let Some(why) = &health.ignored_join {
        let remedy = "choose which cluster this node belongs to; it never switches automatically, because its data \
         would be lost";

        // A lone node would answer from a separate state to clients that expect the other cluster.
        return Some((!restored && health.members.len() <= 1, why.clone(), remedy));
    }

    None
}

/// Checks how the nodes authenticate each other; empty without peers.
fn peer_findings(host: &Host, health: &Health) -> Vec<Finding> {
    let Some(advertised) = &host.advertised else {
        return Vec::new();
    };
    let lacks = health.cluster != 0 && !health.peer_key;
    let key = Finding::advice(
        "peer key",
        lacks.then(|| {
            format!(
                "this node has no {}, so peer connections are not authenticated",
                peer_key::FILE_NAME
            )
        }),
        if health.peer_key {
            "peer authentication is on"
        } else {
            "received when the node joins a cluster"
        }
        .to_owned(),
        "an older cluster creates a peer key once all members are upgraded and reachable; if other members \
         have one, copy peer.key (mode 0600) from one of their data folders. No restart is needed",
    );

    let certificate_finding = host
        .peer_tls
        .as_ref()
        .map(|tls| certificates::between_nodes(tls, advertised, host.clock.unix_ms()));

    std::iter::once(key).chain(certificate_finding).collect()
}

/// Whether this node's log and snapshots still hold data from before the last erasure.
fn erasure_finding(erasures: &ErasuresRecord, health: &Health) -> Finding {
    let ErasuresRecord {
        count, position, ..
    } = *erasures;
    let at = request::position(position);
    let purged = health.purged.is_some_and(|purged| purged >= position);
    let snapshot = health.snapshot.is_some_and(|snapshot| snapshot >= position);
    let detail = match (snapshot, purged) {
        (_, true) => {
            format!(
                "{count} users erased, the last at {at}: removed from this node's log and snapshot; the \
                 bytes remain on disk until their log file fills (2 MiB) and is purged"
            )
        }
        (true, false) => format!(
            "{count} users erased, the last at {at}: removed from the snapshot, but still in the log until \
             a later snapshot purges it"
        ),
        (false, false) => format!(
            "{count} users erased, the last at {at}: still in the log and snapshot until the next snapshot \
             and log purge (snapshot_every_entries, snapshot_every_bytes)"
        ),
    };

    Finding::note("erasures", detail)
}

/// The fix for lost exposures, based on the latest batch's rejection.
fn exposures_remedy(refused: &str) -> &'static str {
    if refused == ErrorCode::TooManyProducers.as_str() {
        return "the limit on producers (65,536, and 1,024 more for nodes) is reached: use stable producer \
         names, and stop clients that keep generating new ones; a name expires 96 h after its last \
         batch";
    }
    "evaluations produce exposures faster than they can be written; raise limits.exposure_queue, or report \
     exposures in batches"
}

/// The process's resident memory in bytes; 0 if unavailable.
#[must_use]
pub fn resident_bytes() -> u64 {
    // Pages of 4 KiB: true on every platform this is built for.
    std::fs::read_to_string("/proc/self/statm")
        .ok()
        .and_then(|text| {
            text.split_whitespace()
                .nth(1)
                .and_then(|pages| pages.parse::<u64>().ok())
        })
        .map_or(0, |pages| pages.saturating_mul(4_096))
}

#[cfg(test)]
mod tests {
    use featureops_cluster::MemberHealth;

    use super::*;

    #[test]
    fn calls_for_a_previous_node_make_only_a_lone_new_cluster_unready() {
        let health = |members: usize, estranged: Option<&str>| Health {
            cluster: 1,
            arrived: true,
            members: vec![MemberHealth::default(); members],
            estranged: estranged.map(str::to_owned),
            ..Health::default()
        };

        let called = Some("node 2 calls");
        for (members, restored, needed, hint) in [
            (1, false, true, "empty it again"),
            (1, true, false, "restored from a backup"),
            (3, true, false, "restored from a backup"),
            (3, false, false, "another cluster"),
        ] {
            let found = membership_finding(&health(members, called), restored);
            assert_eq!((found.fault.as_deref(), found.needed), (called, needed));
            assert!(found.remedy.contains(hint), "{}", found.remedy);
            assert_eq!(needed, found.remedy.contains("empty it again"));
            assert_eq!(ready(&[found]), !needed);
            assert!(
                membership_finding(&health(members, None), restored)
                    .fault
                    .is_none()
            );
        }
    }

    #[test]
    fn removal_a_pending_join_and_ignored_join_addresses_are_reported() {
        let joined = |members: usize, ignored_join: Option<&str>| Health {
            cluster: 1,
            arrived: true,
            members: vec![MemberHealth::default(); members],
            ignored_join: ignored_join.map(str::to_owned),
            ..Health::default()
        };

        let removed = Health {
            excluded: Some("removed".to_owned()),
            ..joined(3, None)
        };

        let refused = Health {
            joins: Some("a token is asked for".to_owned()),
            ..Health::default()
        };

        let moved = Health {
            joins: Some("its address is taken".to_owned()),
            ..joined(3, None)
        };

        let passing = Health {
            arrived: false,
            ..joined(3, None)
        };

        let halfway = Health {
            arrived: false,
            ..moved.clone()
        };

        for (health, restored, needed, part) in [
            (halfway, false, true, "has not joined yet"),
            (removed, false, true, "removed"),
            (refused, false, true, "a token is asked for"),
            (moved, false, false, "its address is taken"),
            (passing, false, true, "has not caught up"),
            (
                joined(1, Some("another cluster")),
                false,
                true,
                "another cluster",
            ),
            (
                joined(1, Some("another cluster")),
                true,
                false,
                "another cluster",
            ),
            (
                joined(3, Some("another cluster")),
                false,
                false,
                "another cluster",
            ),
        ] {
            let found = membership_finding(&health, restored);
            assert!(
                found
                    .fault
                    .as_ref()
                    .is_some_and(|fault| fault.contains(part)),
                "{:?}",
                found.fault
            );

            assert_eq!(found.needed, needed, "{part}");
        }
    }

    #[test]
    fn a_node_outside_a_cluster_is_pointed_to_the_membership_check_not_the_quorum() {
        let outside = [
            Health {
                joins: Some("a token is asked for".to_owned()),
                ..Health::default()
            },
            Health {
                cluster: 1,
                excluded: Some("removed".to_owned()),
                ..Health::default()
            },
        ];

        let inside = Health {
            cluster: 1,
            joins: Some("its address is taken".to_owned()),
            ..Health::default()
        };

        let remedies = |health: &Health| -> Vec<&str> {
            let faults = log::findings(health, false, true)
                .into_iter()
                .filter(|finding| finding.fault.is_some());
            faults.map(|finding| finding.remedy).collect()
        };

        for health in &outside {
            assert_eq!(remedies(health), [OUTSIDE, OUTSIDE]);
        }
        assert!(remedies(&inside)[0].contains("a majority of the nodes are running"));
    }

    #[test]
    fn the_fix_for_lost_exposures_depends_on_the_cause() {
        assert!(exposures_remedy("TOO_MANY_PRODUCERS").contains("limit on producers"));
        for other in ["", "WRONG_UNIT_KEY"] {
            assert!(exposures_remedy(other).contains("limits.exposure_queue"));
        }
    }
}
