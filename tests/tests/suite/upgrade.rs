//! A rolling upgrade of three processes under load: the cluster raises its level when every member knows it and not before,
//! nothing acknowledged is lost, no evaluation fails on a node that runs, and who does not know the level stays out.
//!
//! The older release is the build that `FEATUREOPS_OLDER_BIN` names. Without it, it is this one, held back by
//! `feature_level_max`.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use featureops_proto::v1::EvaluateRequest;
use featureops_state::{FEATURE_LEVEL, ROLLING_LEVEL};
use featureops_tests::client::Client;
use featureops_tests::load::{ENVIRONMENT, EXPERIMENT, Load, prepare};
use featureops_tests::site::{Node, Site};
use featureops_tests::{binary, check, runtime};
use serde_json::Value;
use tokio::task::JoinSet;

const TIMEOUT: Duration = Duration::from_secs(40);
const OLD: &str = "FEATUREOPS_FEATURE_LEVEL_MAX";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Release {
    Older,
    Newer,
}

/// Puts the release of a site's next lives in place.
fn install(site: &mut Site, release: Release) {
    match (std::env::var_os("FEATUREOPS_OLDER_BIN"), release) {
        (Some(older), Release::Older) => site.run_by(Path::new(&older)),
        (Some(_), Release::Newer) => site.run_by(binary::featureops()),
        (None, Release::Older) => site.set(OLD, ROLLING_LEVEL.to_string()),
        (None, Release::Newer) => site.set(OLD, FEATURE_LEVEL.to_string()),
    }
}

async fn with_retries(site: &Site, arguments: &[&str]) -> String {
    let begin = Instant::now();
    loop {
        match site.ask(arguments) {
            Ok(text) => return text,
            Err(why) => assert!(begin.elapsed() < TIMEOUT, "{arguments:?}: {why}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn leader(sites: &[Site], without: Option<usize>) -> usize {
    let begin = Instant::now();
    loop {
        let asked: Vec<&Site> = sites
            .iter()
            .enumerate()
            .filter(|(at, _)| Some(*at) != without)
            .map(|(_, site)| site)
            .collect();

        let named: Vec<String> = asked
            .iter()
            .map(|site| {
                let text = site
                    .ask(&["cluster", "status", "-o", "json"])
                    .unwrap_or_default();
                let status: Value = serde_json::from_str(&text).unwrap_or_default();
                status["leader"].as_str().unwrap_or("0").to_owned()
            })
            .collect();

        let first: usize = named[0].parse().unwrap();
        if first != 0 && Some(first - 1) != without && named.iter().all(|name| *name == named[0]) {
            return first - 1;
        }
        assert!(begin.elapsed() < TIMEOUT, "{named:?}");
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
}

struct Watch {
    excused: Arc<[AtomicBool; 3]>,
    counted: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    tasks: JoinSet<Vec<String>>,
}

impl Watch {
    fn start(sites: &[Site]) -> Self {
        let excused: Arc<[AtomicBool; 3]> = Arc::default();
        let counted: Arc<AtomicU64> = Arc::default();
        let stop: Arc<AtomicBool> = Arc::default();
        let mut tasks = JoinSet::new();
        for (at, site) in sites.iter().take(3).enumerate() {
            let port = site.port;
            let excused = Arc::clone(&excused);
            let counted = Arc::clone(&counted);
            let stop = Arc::clone(&stop);
            tasks.spawn(async move {
                let client = Client::new(port);
                let mut faults = Vec::new();
                while !stop.load(Ordering::SeqCst) {
                    let before = excused[at].load(Ordering::SeqCst);
                    let request = EvaluateRequest {
                        environment: ENVIRONMENT.into(),
                        flag: EXPERIMENT.into(),
                        ..EvaluateRequest::default()
                    };

                    let answer = client.evaluation.clone().evaluate(request).await;
                    match answer {
                        Ok(_) => drop(counted.fetch_add(1, Ordering::SeqCst)),
                        Err(status) if !before && !excused[at].load(Ordering::SeqCst) => {
                            faults.push(format!("node {}: {status}", at + 1));
                        }
                        Err(_) => {}
                    }

                    tokio::time::sleep(Duration::from_millis(5)).await;
                }

                faults
            });
        }

        Self {
            excused,
            counted,
            stop,
            tasks,
        }
    }

    async fn end(mut self) -> (Vec<String>, u64) {
        self.stop.store(true, Ordering::SeqCst);
        let mut faults = Vec::new();
        while let Some(ended) = self.tasks.join_next().await {
            faults.extend(ended.unwrap());
        }
        (faults, self.counted.load(Ordering::SeqCst))
    }
}

fn plan(site: &Site) -> Value {
    serde_json::from_str(&site.ask(&["upgrade", "plan", "-o", "json"]).unwrap()).unwrap()
}

/// Turns a flag's kill switch on and rolls a rollout back through one node, and sees both at every node.
async fn protect_users(sites: &[Site], through: usize) {
    let flag = format!("risky-{through}");
    let rolled = format!("rolled-{through}");
    for line in [
        format!("flag create {flag}"),
        format!("flag on {flag}"),
        format!("trip {flag} --reason errors"),
        format!("flag create {rolled}"),
        format!("rollout start {rolled} --by-time --stages 99,100"),
        format!("rollout cancel {rolled}"),
    ] {
        with_retries(&sites[through], &Vec::from_iter(line.split(' '))).await;
    }

    for site in sites {
        for key in [&flag, &rolled] {
            with_retries(site, &["flag", "get", key]).await;
            let request = EvaluateRequest {
                environment: ENVIRONMENT.into(),
                flag: key.clone(),
                context: Some(prost_types::Struct {
                    fields: [("targetingKey".to_owned(), "ada".into())].into(),
                }),
                ..EvaluateRequest::default()
            };
            let begin = Instant::now();
            loop {
                let answer = site.client().evaluation.evaluate(request.clone()).await;
                if answer
                    .as_ref()
                    .is_ok_and(|answer| answer.get_ref().variant() == "off")
                {
                    break;
                }
                assert!(begin.elapsed() < TIMEOUT, "{key}: {answer:?}");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
}

#[test]
fn three_nodes_roll_from_one_level_to_the_next_under_load() {
    runtime().block_on(async {
        let peers: Vec<String> = (0..4)
            .map(|_| format!("127.0.0.1:{}", Site::another_port()))
            .collect();
        let mut sites: Vec<Site> = (1..=4_usize)
            .map(|node| {
                let mut site = Site::new();
                install(&mut site, Release::Older);
                let site = site
                    .with("FEATUREOPS_NODE", node.to_string())
                    .with("FEATUREOPS_PEER_LISTEN", &peers[node - 1])
                    .with("FEATUREOPS_SNAPSHOT_EVERY_ENTRIES", "500");

                if node == 1 {
                    site
                } else {
                    site.with("FEATUREOPS_JOIN", peers[..3].join(","))
                }
            })
            .collect();

        let mut nodes: Vec<Option<Node>> = Vec::new();
        for at in 0..3 {
            nodes.push(Some(
                sites[at]
                    .start()
                    .await
                    .unwrap_or_else(|ended| panic!("node {}: {ended}", at + 1)),
            ));

            if at > 0 {
                with_retries(&sites[0], &["cluster", "promote", &(at + 1).to_string()]).await;
            }
        }

        prepare(&sites[0].client()).await.unwrap();
        for site in &sites[..3] {
            with_retries(
                site,
                &["flag", "get", EXPERIMENT, "--environment", "production"],
            )
            .await;
        }

        let planned = plan(&sites[1]);
        let older = planned["featureLevel"].as_u64().unwrap();
        let newer = FEATURE_LEVEL.to_string();
        assert!(
            older < u64::from(FEATURE_LEVEL) && planned["featureLevelMax"] == older,
            "{planned:#}"
        );

        let file = sites[0].beside("first.fobackup");
        let folder = file.to_str().unwrap().to_owned();
        with_retries(&sites[0], &["backup", "create", &folder]).await;

        let watch = Watch::start(&sites);
        let ports: Vec<u16> = sites[..3].iter().map(|site| site.port).collect();
        let load = Load::start(&Client::of_any(&ports), 3);
        let mut left: Vec<usize> = vec![0, 1, 2];
        while !left.is_empty() {
            tokio::time::sleep(Duration::from_millis(500)).await;

            // Who follows first, the leader last.
            let leads = leader(&sites[..3], None).await;
            let at = left
                .iter()
                .copied()
                .find(|at| *at != leads)
                .unwrap_or(leads);

            let why = sites[2]
                .ask(&["upgrade", "raise", "--to", &newer])
                .unwrap_err();

            let refusal = format!("not every member supports feature level {newer}");
            assert!(why.contains(&refusal), "{why}");
            for old in &left {
                assert!(why.contains(&format!("node {} ", old + 1)), "{why}");
            }
            if left.len() < 3 {
                let planned = plan(&sites[leads]);
                assert_eq!(
                    planned["steps"].as_array().unwrap().len(),
                    left.len(),
                    "{planned:#}"
                );
            }

            if at == leads {
                let next = ((at + 1) % 3 + 1).to_string();
                with_retries(&sites[at], &["cluster", "transfer-leader", &next]).await;
            }

            watch.excused[at].store(true, Ordering::SeqCst);
            assert!(nodes[at].take().unwrap().drain().await.unwrap().success());
            install(&mut sites[at], Release::Newer);
            nodes[at] = Some(
                sites[at]
                    .start()
                    .await
                    .unwrap_or_else(|ended| panic!("node {}: {ended}", at + 1)),
            );

            leader(&sites[..3], None).await;
            watch.excused[at].store(false, Ordering::SeqCst);
            left.retain(|old| *old != at);
            if let Some(old) = left.first() {
                protect_users(&sites[..3], if left.len() == 2 { at } else { *old }).await;
                assert_eq!(plan(&sites[at])["featureLevel"], older);
            }
        }

        let begin = Instant::now();
        while plan(&sites[0])["featureLevel"] != FEATURE_LEVEL {
            assert!(begin.elapsed() < TIMEOUT, "{:#}", plan(&sites[0]));
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        with_retries(&sites[1], &["upgrade", "raise", "--to", &newer]).await;
        with_retries(
            &sites[2],
            &[
                "backup",
                "create",
                sites[0].beside("second.fobackup").to_str().unwrap(),
            ],
        )
        .await;

        let known = load.end().await;
        let (faults, evaluated) = watch.end().await;
        assert!(
            faults.is_empty(),
            "{} evaluations failed: {:#?}",
            faults.len(),
            &faults[..faults.len().min(5)]
        );

        assert!(evaluated > 300, "{evaluated}");
        for site in &sites[..3] {
            let faults = check::settled(&site.client(), &known).await;
            assert!(faults.is_empty(), "node at {}: {faults:#?}", site.port);
            let planned = plan(site);
            assert_eq!(planned["featureLevel"], FEATURE_LEVEL, "{planned:#}");
            assert!(
                planned["steps"].as_array().is_none_or(Vec::is_empty),
                "{planned:#}"
            );

            let audit = site
                .ask(&["audit", "list", "--limit", "300", "-o", "json"])
                .unwrap();
            assert!(
                audit.contains("cluster.raise_level")
                    && audit.contains(&format!("from {older} to {newer}"))
            );

            assert!(audit.contains("sha256"), "the second backup is noted");
        }

        // Who knows less: does not join, and does not come back.
        let late = sites[3].start_unready().await.unwrap();
        let begin = Instant::now();
        loop {
            let status = sites[3].ask(&["cluster", "status"]).unwrap();
            if status.contains(&format!("is at feature level {newer}, and this build")) {
                break;
            }
            assert!(begin.elapsed() < TIMEOUT, "{status}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }

        let why = sites[0]
            .ask(&["cluster", "add-learner", "4", &peers[3]])
            .unwrap_err();
        assert!(
            why.contains("node 4")
                && why.contains(&format!("supports feature levels up to {older}")),
            "{why}"
        );

        drop(late);
        for at in [2, 0] {
            assert!(nodes[at].take().unwrap().drain().await.unwrap().success());
            install(&mut sites[at], Release::Older);
            let ended = sites[at].start_unready().await.unwrap_err();
            assert!(
                ended
                    .output
                    .contains(&format!("the cluster is at feature level {newer}")),
                "{ended}"
            );

            install(&mut sites[at], Release::Newer);
            nodes[at] = Some(
                sites[at]
                    .start()
                    .await
                    .unwrap_or_else(|ended| panic!("node {}: {ended}", at + 1)),
            );
        }

        println!(
            "{:?} acknowledged, {evaluated} evaluations",
            known.acknowledged
        );
    });
}
