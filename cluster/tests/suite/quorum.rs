//! Without a quorum, a write fails quickly and names the missing voters, but a short election fails nothing.
//! Elections also settle over slow links.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use featureops_cluster::raft::record::{decode, encode};
use featureops_cluster::raft::types::{Entry, Membership, Peer, log_id};
use featureops_cluster::storage::memory::MemoryDisk;
use featureops_cluster::storage::{LogPosition, Storage as _};
use featureops_cluster::{Change, Cluster, Options, ProposeError};
use featureops_proto::log::Batch;
use openraft::EntryPayload;
use tokio::time::Instant;

use crate::net::{Machine, Net, entry, eventually, leader, promote, voters, voters_on};
use crate::toy::Toy;

#[tokio::test(start_paused = true)]
async fn without_a_majority_writes_and_reads_are_refused_soon_and_say_who_is_missing() {
    let net = Net::default();
    let (_machines, clusters) = voters::<Toy>(&net, 3).await;
    let all: Vec<_> = clusters.iter().collect();
    let old = leader(&all).await;
    clusters[0].propose(entry("before")).await.unwrap();
    for node in 1..=3 {
        net.isolate(node, (1..=3).filter(|other| *other != node));
    }

    // A request sent before the outage is noticed has an unknown outcome; later ones get a clear error.
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    for (at, cluster) in clusters.iter().enumerate() {
        let node_id = cluster.health().node;
        let begin = Instant::now();
        let batch = Batch {
            producer: "p".into(),
            sequence: 1,
            ..Batch::default()
        };

        let (write, read, events) = tokio::join!(
            cluster.propose(entry("no")),
            cluster.linearizable(),
            cluster.ingest(batch)
        );

        let took = begin.elapsed();

        // An election may be in progress for two and a half seconds after the last leader. Later requests
        // fail at once.
        let longest = Duration::from_millis(if at == 0 { 2_800 } else { 500 });
        assert!(took < longest, "node {node_id}, leader {old}: {took:?}");
        for refused in [write.map(drop).unwrap_err(), read.map(drop).unwrap_err()] {
            let ProposeError::NoQuorum { why } = &refused else {
                panic!("{refused}")
            };
            let others: Vec<String> = (1..=3)
                .filter(|node| *node != node_id)
                .map(|node| format!("node {node}"))
                .collect();

            assert!(
                others.iter().all(|other| why.contains(other))
                    && !why.contains(&format!("node {node_id}")),
                "{why}"
            );
        }

        assert!(events.is_err());
        assert!(cluster.health().missing.is_some() && cluster.health().leader.is_none());
    }

    net.heal();
    leader(&all).await;
    for cluster in &clusters {
        cluster.propose(entry("after")).await.unwrap();
        eventually("nobody is missing", || cluster.health().missing.is_none()).await;
    }

    assert!(
        clusters[0].read(|toy| toy.entries.iter().all(|(_, text)| text != b"no")),
        "refused is not written"
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "run by .ci/long"]
async fn a_short_election_refuses_nothing() {
    let net = Net::default();
    let (machines, mut clusters) = voters::<Toy>(&net, 3).await;
    for round in 0..3 {
        let old = leader(&clusters.iter().collect::<Vec<_>>()).await;
        let at = clusters
            .iter()
            .position(|cluster| cluster.health().node == old)
            .unwrap();

        net.isolate(old, (1..=3).filter(|node| *node != old));
        tokio::time::sleep(Duration::from_millis(1_000)).await;
        let others: Vec<_> = clusters
            .iter()
            .enumerate()
            .filter(|(other, _)| *other != at)
            .collect();

        for (_, cluster) in others {
            cluster.propose(entry(&round.to_string())).await.unwrap();
        }
        net.heal();
        clusters.remove(at).shutdown().await;
        clusters.push(machines[old as usize - 1].start(&[1, 2, 3]).await);
    }
}

/// The others hold an entry, and so it is committed, before the leader's slow disk has it.
#[tokio::test(start_paused = true)]
async fn a_leader_applies_what_its_own_log_holds_but_does_not_wait_for_a_stalled_disk() {
    let net = Net::default();
    let sync_ms = Arc::new(AtomicU64::new(0));
    let mut machines: Vec<_> = (1..=3).map(|node| Machine::new(&net, node)).collect();
    let delay = Arc::clone(&sync_ms);
    machines[0].disk = MemoryDisk::new(Arc::new(move || {
        Duration::from_millis(delay.load(Ordering::Relaxed))
    }));
    let clusters = voters_on::<Toy>(&machines).await;
    if leader(&clusters.iter().collect::<Vec<_>>()).await != 1 {
        clusters[0].change(&Change::Transfer(1)).await.unwrap();
    }

    // What a loss of power would leave there, which is no more than a kill leaves.
    let held = || {
        machines[0]
            .disk
            .copy()
            .open(1, 7)
            .unwrap()
            .log
            .extent()
            .last
            .unwrap()
            .index
    };

    let kept = async || {
        sync_ms.store(30, Ordering::Relaxed);
        for round in 0..5 {
            let (position, _) = clusters[0]
                .propose(entry(&round.to_string()))
                .await
                .unwrap();

            assert!(
                held() >= position,
                "{position} was served and would be lost"
            );
        }
    };

    kept().await;
    sync_ms.store(3_000, Ordering::Relaxed);
    let mut last = 0;

    // Waiting for each of them would add up to the disk's three seconds.
    for round in 0..40 {
        (last, _) = clusters[0]
            .propose(entry(&round.to_string()))
            .await
            .unwrap();
    }

    assert!(held() < last, "it waited for the disk");
    sync_ms.store(0, Ordering::Relaxed);
    eventually("the disk moves again", || held() >= last).await;
    kept().await;
}

/// The log of a node that was killed right after the first step of node 3's promotion.
async fn begin_promotion_of_3(machine: &Machine) {
    let disk = machine.disk.open(machine.node, 7).unwrap();
    let extent = disk.log.extent();
    let last = extent.last.unwrap();
    let first = extent.purged.map_or(1, |purged| purged.index + 1);
    let entries = disk.log.read(first..last.index + 1, usize::MAX).unwrap();
    let membership =
        entries
            .into_iter()
            .rev()
            .find_map(|entry| match decode(entry).unwrap().payload {
                EntryPayload::Membership(membership) => Some(membership),
                _ => None,
            });

    let nodes: BTreeMap<u64, Peer> = membership
        .unwrap()
        .nodes()
        .map(|(node, peer)| (*node, peer.clone()))
        .collect();

    let both = Membership::new(vec![[1, 2].into(), [1, 2, 3].into()], nodes).unwrap();
    let next = log_id(LogPosition::new(last.term, last.index + 1));
    disk.log
        .append(vec![encode(Entry {
            log_id: next,
            payload: EntryPayload::Membership(both),
        })])
        .unwrap();

    disk.log.sync().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_next_leader_completes_an_interrupted_voter_change() {
    let net = Net::default();
    let machines: Vec<_> = (1..=3).map(|node| Machine::new(&net, node)).collect();
    let mut clusters = voters_on::<Toy>(&machines[..2]).await;
    clusters.push(machines[2].start(&[1]).await);
    clusters[2].ready(10_000).await.unwrap();
    clusters[0].propose(entry("before")).await.unwrap();
    for cluster in &clusters {
        cluster.shutdown().await;
    }
    drop(clusters);
    for machine in &machines[..2] {
        begin_promotion_of_3(machine).await;
    }
    let mut clusters: Vec<Cluster<Toy>> = Vec::new();
    for machine in &machines {
        clusters.push(machine.start(&[1, 2]).await);
    }

    // Done already, and so it says once the first promotion is whole.
    clusters[0].change(&Change::Promote(3)).await.unwrap();
    clusters.remove(1).shutdown().await;

    // If the old voters 1 and 2 were still required, no leader could be elected.
    for cluster in &clusters {
        cluster.propose(entry("after")).await.unwrap();
    }
}

/// 200 ms one way between all nodes: at the default, elections never settle.
#[tokio::test(start_paused = true)]
#[ignore = "run by .ci/long"]
async fn nodes_that_are_far_from_each_other_elect_and_write_when_they_are_told_the_round_trip() {
    let net = Net::default();
    net.slow_down(Duration::from_millis(200));
    let machines: Vec<_> = (1..=3).map(|node| Machine::new(&net, node)).collect();
    let mut clusters: Vec<Cluster<Toy>> = Vec::new();
    for machine in &machines {
        let seeds: &[u64] = if machine.node == 1 { &[] } else { &[1] };
        let options = Options {
            round_trip_ms: 400,
            ..machine.options(seeds).await
        };

        let cluster = machine.start_with::<Toy>(options).await;
        cluster.ready(20_000).await.unwrap();
        if machine.node > 1 {
            promote(&clusters[0], machine.node).await;
        }
        clusters.push(cluster);
    }

    let all: Vec<_> = clusters.iter().collect();
    let old = leader(&all).await;
    let term = clusters[0].health().term;
    for cluster in &clusters {
        cluster.propose(entry("far")).await.unwrap();
    }
    tokio::time::sleep(Duration::from_millis(3_000)).await;
    assert_eq!(clusters[0].health().term, term, "the leader stays");

    // Another one takes over by itself.
    net.isolate(old, (1..=3).filter(|node| *node != old));
    let rest: Vec<_> = all
        .iter()
        .copied()
        .filter(|cluster| cluster.health().node != old)
        .collect();

    eventually("another leader", || {
        rest.iter().any(|cluster| cluster.health().leads)
    })
    .await;

    eventually("both know it", || {
        rest.iter()
            .all(|cluster| cluster.health().leader.is_some_and(|leader| leader != old))
    })
    .await;

    rest[0].propose(entry("after")).await.unwrap();
    net.heal();
    let new = leader(&all).await;
    let to = if new == 1 { 2 } else { 1 };

    // What the cut left behind in one of the links is forgotten within ten seconds.
    let mut tries = 0;
    while let Err(error) = clusters[2].change(&Change::Transfer(to)).await {
        tries += 1;
        assert!(tries < 100, "{error}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
