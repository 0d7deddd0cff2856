//! Nodes with a copied or restored data folder, and removed nodes, are excluded, report the fix, and keep
//! serving reads.

use std::time::Duration;

use featureops_cluster::{Change, Cluster, ProposeError};

use crate::net::{Machine, Net, address_of, entry, eventually, leader, member, promote, voters};
use crate::toy::Toy;

/// Waits until the leader has committed this start count for a node.
async fn noted(clusters: &[&Cluster<Toy>], node: u64, starts: u64) {
    eventually("the start is noted", || {
        clusters.iter().any(|cluster| {
            cluster.health().leads
                && member(&cluster.health(), node).is_some_and(|member| member.starts == starts)
        })
    })
    .await;
}

async fn excluded(cluster: &Cluster<Toy>, part: &str) {
    eventually(part, || {
        cluster
            .health()
            .excluded
            .is_some_and(|why| why.contains(part))
    })
    .await;
    let why = cluster.health().excluded.unwrap();
    assert!(why.contains("--join"), "the way out: {why}");
    assert_eq!(cluster.health().leader, None);
    let refused = cluster.propose(entry("no")).await.unwrap_err();
    assert!(
        matches!(&refused, ProposeError::Excluded { why: told } if *told == why),
        "{refused}"
    );
}

/// Node 3 follows, so that it can be taken away without an election.
async fn third_follows(clusters: &[Cluster<Toy>]) {
    let all: Vec<_> = clusters.iter().collect();
    while leader(&all).await == 3 {
        drop(clusters[0].change(&Change::Transfer(1)).await);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "run by .ci/long"]
async fn an_old_copy_of_a_folder_that_is_put_back_neither_votes_nor_acknowledges() {
    let net = Net::default();
    let (machines, mut clusters) = voters::<Toy>(&net, 3).await;
    third_follows(&clusters).await;
    clusters[0].propose(entry("before")).await.unwrap();
    clusters.pop().unwrap().shutdown().await;
    let backup = machines[2].copied();
    let third: Cluster<Toy> = machines[2].start(&[1, 2]).await;
    noted(&[&clusters[0], &clusters[1]], 3, 2).await;
    clusters[0]
        .propose(entry("after the backup"))
        .await
        .unwrap();

    third.shutdown().await;

    let old: Cluster<Toy> = backup.start(&[1, 2]).await;
    excluded(&old, "outdated").await;

    // It serves what it knew to be committed, and nothing later.
    assert!(old.read(|toy| toy.entries.len()) <= 1);

    // It would be the second running voter of three, but does not count.
    let rest = [&clusters[0], &clusters[1]];
    let (leads, follows) = if leader(&rest).await == 1 {
        (0, 1)
    } else {
        (1, 0)
    };

    clusters[follows].shutdown().await;
    let alone = &clusters[leads];
    let refused = alone.propose(entry("by one of three")).await.unwrap_err();
    assert!(
        matches!(
            refused,
            ProposeError::NoQuorum { .. } | ProposeError::Unknown { .. }
        ),
        "{refused}"
    );

    assert!(old.read(|toy| toy.entries.len()) <= 1);

    // Apply the suggested fix.
    let again: Cluster<Toy> = machines[follows].start(&[1, 2]).await;
    let rest = [alone, &again];
    leader(&rest).await;
    old.shutdown().await;
    let mut tries = 0;
    while let Err(error) = alone.change(&Change::Remove(3)).await {
        tries += 1;
        assert!(tries < 100, "{error}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    let anew: Cluster<Toy> = machines[2].emptied().start(&[1, 2]).await;
    anew.ready(20_000).await.unwrap();
    promote(alone, 3).await;
    anew.propose(entry("anew")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_restored_copy_of_a_running_folder_is_detected_by_its_missing_entries() {
    let net = Net::default();
    let (machines, mut clusters) = voters::<Toy>(&net, 3).await;
    third_follows(&clusters).await;
    clusters[0].propose(entry("before")).await.unwrap();
    let third = clusters.pop().unwrap();
    eventually("it holds that", || third.read(|toy| toy.entries.len()) == 1).await;

    // Its next start has the number that the original's next one would have.
    let snapshot = machines[2].copied();
    for number in 0..20 {
        clusters[0]
            .propose(entry(&number.to_string()))
            .await
            .unwrap();
    }

    eventually("it acknowledged them", || {
        third.read(|toy| toy.entries.len()) == 21
    })
    .await;

    third.shutdown().await;
    let old: Cluster<Toy> = snapshot.start(&[1, 2]).await;
    excluded(&old, "lacks entries that this node had acknowledged").await;

    // The others go on.
    clusters[1].propose(entry("after")).await.unwrap();
    assert!(old.read(|toy| toy.entries.len()) < 21);
}

#[tokio::test(start_paused = true)]
async fn the_second_of_two_running_copies_is_excluded() {
    let net = Net::default();
    let (machines, clusters) = voters::<Toy>(&net, 3).await;
    clusters[0].propose(entry("before")).await.unwrap();

    // At another address, under the number and with the key of node 3.
    let copy = machines[2].copied();
    let second: Cluster<Toy> = copy.start_with(copy.options_at(5, &[1, 2]).await).await;
    excluded(&second, "was copied").await;

    // Nor did the members follow it to its address.
    tokio::time::sleep(Duration::from_millis(500)).await;
    let all: Vec<_> = clusters.iter().collect();
    leader(&all).await;
    for cluster in &clusters {
        assert_eq!(
            member(&cluster.health(), 3).unwrap().address,
            address_of(3).to_string()
        );

        assert_eq!(cluster.health().excluded, None);
        cluster.propose(entry("goes on")).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_removed_while_up_or_down_learns_it_and_keeps_serving_reads() {
    let net = Net::default();
    let (machines, mut clusters) = voters::<Toy>(&net, 3).await;
    third_follows(&clusters).await;
    let learner_machine = Machine::new(&net, 4);
    let learner: Cluster<Toy> = learner_machine.start(&[1]).await;
    learner.ready(10_000).await.unwrap();
    clusters[0].propose(entry("before")).await.unwrap();
    eventually("everywhere", || learner.read(|toy| toy.entries.len()) == 1).await;
    let third = clusters.pop().unwrap();
    clusters[0].change(&Change::Remove(4)).await.unwrap();
    clusters[0].change(&Change::Remove(3)).await.unwrap();
    for gone in [&third, &learner] {
        excluded(gone, "was removed from its cluster").await;
        assert_eq!(gone.read(|toy| toy.entries.len()), 1);
    }

    let term = third.health().term;
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert_eq!(third.health().term, term, "it stands for no election");
    third.shutdown().await;

    // If it was down during the removal or has restarted since, it finds out at once.
    let third: Cluster<Toy> = machines[2].start(&[1, 2]).await;
    excluded(&third, "was removed from its cluster").await;
    clusters[1].propose(entry("after")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_node_with_its_own_cluster_reports_that_it_ignores_another() {
    let net = Net::default();
    let (machines, clusters) = voters::<Toy>(&net, 2).await;

    // A member whose join addresses are in its own cluster reports nothing.
    clusters[1].shutdown().await;
    let second: Cluster<Toy> = machines[1].start(&[1, 2]).await;
    second.ready(10_000).await.unwrap();
    let lone_machine = Machine::new(&net, 5);
    let alone: Cluster<Toy> = lone_machine.start(&[]).await;
    alone.ready(5_000).await.unwrap();
    alone.propose(entry("own")).await.unwrap();
    alone.shutdown().await;
    let alone: Cluster<Toy> = lone_machine.start(&[1, 2]).await;
    eventually("it says so", || {
        alone.health().ignored_join.is_some_and(|why| {
            why.contains("is configured to join") && why.contains("empty its data folder")
        })
    })
    .await;

    alone.propose(entry("still")).await.unwrap();
    assert_eq!(second.health().ignored_join, None);
}
