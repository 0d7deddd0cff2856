//! Checks of the node's surroundings: disk latency, peers, stored data and the last backup.
//!
//! None of these makes a node unready, but each degrades it now or later.

use featureops_cluster::{Health, Surveyed};
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::unix_ms;
use featureops_proto::v1::BackupRecord;
use featureops_serving::host::Host;

use super::Finding;

/// A median sync longer than this makes every write wait, in milliseconds.
const SYNC_MS_MAX: u64 = 100;
/// A recent sync slower than this interfered with elections, in milliseconds.
const SYNC_LONGEST_MS_MAX: u64 = 2_000;
/// The allowed clock difference between members, in addition to half the response time, in milliseconds.
const CLOCK_MS_MAX: u64 = 1_000;
/// A member that lags by more entries is not keeping up.
const LAG_ENTRIES_MAX: u64 = 10_000;
/// Days after which a backup is old.
const BACKUP_DAYS_MAX: i64 = 7;

const CLOCKS: &str = "members' clocks";
const HEARTBEATS: &str = "heartbeats";
/// The checks that compare the other members with this node.
pub(super) const COMPARISONS: [&str; 2] = [CLOCKS, HEARTBEATS];

/// Runs these checks. `members` is empty if the peers were not queried.
pub fn findings(
    host: &Host,
    health: &Health,
    log_time_ms: i64,
    members: &[Surveyed],
) -> Vec<Finding> {
    let backup = host.replica.read(|state| state.last_backup().cloned());
    let mut all = vec![
        sync_finding(health.sync_ms),
        stored_finding(health, host.snapshot_every_entries),
        backup_finding(backup.as_ref(), log_time_ms),
        host.replica
            .read(|state| super::level::finding(state, members)),
    ];

    if members.len() > 1 {
        all.extend([reach_finding(members), pace_finding(health.node, members)]);
        all.extend([clock_finding(health.node, members), lag_finding(health)]);
    }

    all
}

fn sync_finding(sync_ms: Option<(u64, u64)>) -> Finding {
    let detail = sync_ms.map_or_else(
        || "nothing was written yet".to_owned(),
        |(median, longest)| format!("log sync takes {median} ms (median), {longest} ms at most"),
    );
    let slow = sync_ms
        .is_some_and(|(median, longest)| median > SYNC_MS_MAX || longest > SYNC_LONGEST_MS_MAX);
    Finding::advice(
        "disk sync",
        slow.then(|| detail.clone()),
        detail,
        "every write waits for a disk sync; move the data folder to a fast dedicated disk, or reduce other \
         load on this one",
    )
}

fn stored_finding(health: &Health, every_entries: u64) -> Finding {
    let behind = health
        .applied
        .saturating_sub(health.snapshot.unwrap_or_default());
    let detail = match health.snapshot {
        Some(index) => format!("snapshot at {index}, {behind} entries behind the state"),
        None => format!("no snapshot yet, {behind} entries"),
    };
    // Allow for entries that arrive while a snapshot is being written.
    let old = behind > every_entries.saturating_mul(2).saturating_add(10_000);
    Finding::advice(
        "stored snapshot",
        old.then(|| detail.clone()),
        detail,
        "without snapshots the log grows and startup slows; see 'disk', 'log' and the process log for the \
         cause",
    )
}

fn backup_finding(backup: Option<&BackupRecord>, log_time_ms: i64) -> Finding {
    let age_days = backup
        .and_then(|backup| backup.record_time.as_ref())
        .map(|time| log_time_ms.saturating_sub(unix_ms(time)).div_euclid(DAY_MS));
    let detail = match (backup, age_days) {
        (Some(backup), Some(days)) => {
            let by = backup.recorded_by.clone().unwrap_or_default().id;
            format!(
                "the last one is {days} days old: position {}, {} bytes, by {by}",
                backup.position, backup.bytes
            )
        }
        _ => "none recorded".to_owned(),
    };

    let old = age_days.is_some_and(|days| days >= BACKUP_DAYS_MAX);
    Finding::advice(
        "backup",
        old.then(|| detail.clone()),
        detail,
        "run featureops backup create FOLDER, and check your scheduled backup job",
    )
    .notable(backup.is_none())
    .hint_if(backup.is_none(), "featureops backup create FOLDER")
}

fn reach_finding(members: &[Surveyed]) -> Finding {
    let silent: Vec<String> = members
        .iter()
        .filter_map(|member| {
            Some(format!(
                "node {} at {}: {}",
                member.node,
                member.address,
                member.fault.as_ref()?
            ))
        })
        .collect();

    let slowest = members
        .iter()
        .map(|member| member.answer_ms)
        .max()
        .unwrap_or_default();

    Finding::advice(
        "peers",
        (!silent.is_empty()).then(|| silent.join("; ")),
        format!(
            "all {} members answer this node, the slowest within {slowest} ms",
            members.len()
        ),
        "fix the reported errors, start any stopped nodes, and check that each advertised peer address is \
         reachable from this node",
    )
}

/// Whether heartbeats are answered in time, and the same is set on all nodes.
fn pace_finding(own_node: u64, members: &[Surveyed]) -> Finding {
    let heartbeat_ms = members
        .iter()
        .find(|member| member.node == own_node)
        .map_or(0, |member| member.heartbeat_ms);

    let heard = || {
        members
            .iter()
            .filter(|member| member.fault.is_none() && member.heartbeat_ms > 0)
    };

    let others = heard().filter(|member| member.node != own_node).count();
    let other = heard().find(|member| member.heartbeat_ms != heartbeat_ms);

    // Allow 50% extra for CPU delays; anything beyond that is network latency.
    let slow = heard().find(|member| member.answer_ms > heartbeat_ms.saturating_mul(3) / 2);
    let fault = match (other, slow) {
        (Some(other), _) => Some(format!(
            "this node sends a heartbeat every {heartbeat_ms} ms when it leads, and node {} every {} ms",
            other.node, other.heartbeat_ms
        )),
        (None, Some(slow)) => Some(format!(
            "node {} answers after {} ms, but a heartbeat times out after {heartbeat_ms} ms",
            slow.node, slow.answer_ms
        )),
        (None, None) => None,
    };

    Finding::advice(
        HEARTBEATS,
        fault,
        match others {
            0 => format!("every {heartbeat_ms} ms; no other member answers"),
            _ => format!("every {heartbeat_ms} ms, answered in time by {others} others"),
        },
        "set peer_round_trip_ms on all nodes to the highest normal round-trip time, and restart them one \
         by one; if the network is fast, a node is short of CPU",
    )
}

fn clock_finding(own_node: u64, members: &[Surveyed]) -> Finding {
    let off = |member: &&Surveyed| {
        let ahead = member.clock_ahead_ms.unsigned_abs();
        member.fault.is_none() && ahead > CLOCK_MS_MAX.saturating_add(member.answer_ms / 2)
    };

    let told = |member: &Surveyed| {
        let way = if member.clock_ahead_ms < 0 {
            "behind"
        } else {
            "ahead of"
        };

        format!(
            "node {}'s clock is {} ms {way} this one's",
            member.node,
            member.clock_ahead_ms.unsigned_abs()
        )
    };

    let mut faults: Vec<String> = members.iter().filter(off).map(told).collect();
    let ahead = members
        .iter()
        .filter(off)
        .filter(|member| member.clock_ahead_ms > 0);
    let is_on_one_side = [0, faults.len()].contains(&ahead.count());
    if faults.len() >= 2 && faults.len() + 1 == members.len() && is_on_one_side {
        faults.insert(
            0,
            format!("node {own_node} disagrees with all other members"),
        );
    }

    let heard = members.iter().filter(|member| member.fault.is_none());
    let most = heard
        .clone()
        .map(|member| member.clock_ahead_ms.unsigned_abs())
        .max()
        .unwrap_or_default();

    Finding::advice(
        CLOCKS,
        (!faults.is_empty()).then(|| faults.join("; ")),
        match heard.count() {
            0 | 1 => "no other member answers".to_owned(),
            _ => format!("within {most} ms of this one's"),
        },
        "synchronize the clocks (NTP); cluster time follows the majority and never goes backwards",
    )
}

/// Only the leader knows every member's lag; a follower knows only its own.
fn lag_finding(health: &Health) -> Finding {
    let last = health.last_log.unwrap_or_default();
    let own_lag = last.saturating_sub(health.applied);
    let lags: Vec<(u64, u64)> = match health.leads {
        true => health
            .members
            .iter()
            .map(|member| {
                (
                    member.node,
                    last.saturating_sub(member.matched.unwrap_or_default()),
                )
            })
            .collect(),
        false => vec![(health.node, own_lag)],
    };

    let behind: Vec<String> = lags
        .iter()
        .filter(|(_, lag)| *lag > LAG_ENTRIES_MAX)
        .map(|(node, lag)| format!("node {node} is {lag} entries behind"))
        .collect();

    let most = lags.iter().map(|(_, lag)| *lag).max().unwrap_or_default();
    Finding::advice(
        "replication",
        (!behind.is_empty()).then(|| behind.join("; ")),
        match health.leads {
            true => format!("no member is more than {most} entries behind"),
            false => {
                format!("{own_lag} local entries are not yet applied")
            }
        },
        "a new or restarted member catches up automatically; otherwise check its disk, network and CPU",
    )
}

#[cfg(test)]
mod tests {
    use featureops_cluster::MemberHealth;
    use featureops_proto::timestamp;

    use super::*;

    fn fault(finding: Finding) -> Option<String> {
        let check = finding.check();
        (!check.ok).then_some(check.detail)
    }

    #[test]
    fn a_node_blames_its_own_clock_only_if_all_others_differ_in_one_direction() {
        for (third_ms, blames_itself) in [(5_010, true), (-5_000, false), (0, false)] {
            let members =
                [(1, 0), (2, 5_000), (3, third_ms)].map(|(node, clock_ahead_ms)| Surveyed {
                    node,
                    clock_ahead_ms,
                    ..Surveyed::default()
                });

            let told = fault(clock_finding(1, &members)).unwrap();
            assert_eq!(
                told.starts_with("node 1 disagrees"),
                blames_itself,
                "{told}"
            );
        }
    }

    #[test]
    fn slow_old_silent_and_skewed_components_are_each_reported() {
        assert_eq!(fault(sync_finding(None)), None);
        assert_eq!(fault(sync_finding(Some((3, 900)))), None);
        assert!(
            fault(sync_finding(Some((101, 120))))
                .unwrap()
                .contains("101 ms")
        );

        assert!(
            fault(sync_finding(Some((3, 2_001))))
                .unwrap()
                .contains("2001 ms")
        );

        let health = |applied, snapshot| Health {
            applied,
            snapshot,
            ..Health::default()
        };

        assert_eq!(fault(stored_finding(&health(9_000, None), 5_000)), None);
        assert!(
            fault(stored_finding(&health(90_000, Some(60_000)), 5_000))
                .unwrap()
                .contains("30000 entries")
        );

        let now_ms = 1_800_000_000_000;
        let backup = |days: i64| BackupRecord {
            position: 7,
            record_time: Some(timestamp(now_ms - days * DAY_MS)),
            ..BackupRecord::default()
        };

        assert_eq!(fault(backup_finding(None, now_ms)), None);
        assert_eq!(fault(backup_finding(Some(&backup(6)), now_ms)), None);
        assert!(
            fault(backup_finding(Some(&backup(8)), now_ms))
                .unwrap()
                .contains("8 days old")
        );

        let member = |node, clock_ahead_ms, fault: Option<&str>| Surveyed {
            node,
            clock_ahead_ms,
            answer_ms: 10,
            fault: fault.map(str::to_owned),
            ..Surveyed::default()
        };

        let three = [
            member(1, 0, None),
            member(2, 900, None),
            member(3, -5_000, Some("no answer")),
        ];

        assert!(
            fault(reach_finding(&three))
                .unwrap()
                .contains("node 3 at : no answer")
        );

        assert_eq!(
            fault(clock_finding(1, &three)),
            None,
            "nobody knows the clock of who is silent"
        );

        let paced = |heartbeat_ms: [u64; 2], answer_ms| {
            [1, 2].map(|node| {
                let heartbeat_ms = heartbeat_ms[node as usize - 1];
                Surveyed {
                    heartbeat_ms,
                    answer_ms,
                    ..member(node, 0, None)
                }
            })
        };

        assert_eq!(fault(pace_finding(1, &paced([100, 100], 10))), None);
        assert_eq!(
            fault(pace_finding(1, &paced([100, 0], 10))),
            None,
            "an older release does not say it"
        );

        assert!(
            fault(pace_finding(1, &paced([100, 800], 10)))
                .unwrap()
                .contains("node 2 every 800 ms")
        );

        assert!(
            fault(pace_finding(1, &paced([100, 100], 400)))
                .unwrap()
                .contains("after 400 ms")
        );

        let three = [
            member(1, 0, None),
            member(2, 1_500, None),
            member(3, -5_000, None),
        ];

        let told = fault(clock_finding(1, &three)).unwrap();
        assert!(
            told.contains("node 2's clock is 1500 ms ahead") && told.contains("5000 ms behind"),
            "{told}"
        );

        let members =
            [(1, Some(20_000)), (2, Some(9_999)), (3, None)].map(|(node, matched)| MemberHealth {
                node,
                matched,
                ..MemberHealth::default()
            });

        let leads = Health {
            leads: true,
            last_log: Some(20_000),
            members: members.to_vec(),
            ..Health::default()
        };

        let told = fault(lag_finding(&leads)).unwrap();
        assert!(
            told.contains("node 2 is 10001")
                && told.contains("node 3 is 20000")
                && !told.contains("node 1")
        );
    }
}
