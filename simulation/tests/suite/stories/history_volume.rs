//! While the history's volume is full, missing or another one, events wait and `doctor` says why. None is lost.
//!
//! The seed orders the faults, and decides which of them meet a restart or a change of leader.

use std::fs;
use std::path::{Path, PathBuf};

use featureops_connectors::warehouse::space::Space;
use featureops_proto::v1;
use featureops_simulation::story::{Peer, SECOND, Story};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::{assert_says, generated};

const TERABYTE: u64 = 1 << 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// There is still room, so only the warning comes.
    Low,
    Full,
    /// An empty mount point is left.
    Unmounted,
    /// Not even the mount point is left.
    Missing,
    /// Another cluster's volume is mounted in its place.
    Foreign,
}

const FAULTS: [Fault; 5] = [
    Fault::Low,
    Fault::Full,
    Fault::Unmounted,
    Fault::Missing,
    Fault::Foreign,
];

struct Site<'a> {
    story: &'a Story,
    peers: &'a [Peer<'a>],
    mount_point: PathBuf,
    /// Where the volume's files are while it is not mounted.
    away: PathBuf,
    leader: usize,
    batches: u64,
    sent: u64,
}

/// Every file and folder below a folder.
fn contents(folder: &Path) -> Vec<PathBuf> {
    let mut all = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten() {
        let path = entry.unwrap().path();
        all.extend(contents(&path));
        all.push(path);
    }
    all.sort();
    all
}

impl Site<'_> {
    fn send(&mut self, count: u64) {
        let order = |number: u64| v1::Outcome {
            metric: "order".to_owned(),
            unit: format!("user-{number}"),
            ..Default::default()
        };

        self.batches += 1;
        let request = v1::ReportOutcomesRequest {
            environment: "production".to_owned(),
            producer: "shop".to_owned(),
            sequence: self.batches,
            outcomes: (self.sent..self.sent + count).map(order).collect(),
        };
        self.story.operator().call(request).unwrap();
        self.sent += count;
    }

    fn history(&self) -> v1::History {
        let operator = self.story.operator();
        operator.call(v1::GetHistoryRequest {}).unwrap()
    }

    /// What a check finds wrong.
    fn failure(&self, name: &str) -> String {
        let request = v1::GetNodeHealthRequest::default();
        let checks = self.story.operator().call(request).unwrap().checks;
        let failed = checks
            .into_iter()
            .filter(|check| check.name == name && !check.ok);
        failed.map(|check| check.detail).collect()
    }

    fn set_free_space(&self, free: u64) {
        let hosts = self.peers.iter().map(Peer::host);
        for host in hosts.chain([self.story.host()]) {
            host.history_store.simulate_space(Some(Space {
                free,
                total: TERABYTE,
            }));
        }
    }

    fn swap_volume(&self, fault: Fault) {
        if matches!(fault, Fault::Low | Fault::Full) {
            return;
        }
        fs::rename(&self.mount_point, &self.away).unwrap();

        if fault == Fault::Unmounted {
            fs::create_dir(&self.mount_point).unwrap();
        } else if fault == Fault::Foreign {
            let theirs = self.mount_point.join("cluster-0123");
            fs::create_dir_all(&theirs).unwrap();
            fs::write(theirs.join("cluster-id"), "0123").unwrap();
        }
    }

    fn replace_writer(&mut self) {
        if self.peers.is_empty() {
            return self.story.restart_after(SECOND);
        }
        self.leader = self.leader % 3 + 1;
        let transfer = format!("cluster transfer-leader {}", self.leader);
        self.story.operator().run(&transfer);
    }

    fn check_during(&self, fault: Fault, waiting: u64) {
        let has_flushed = self.story.operator().attempt("history flush").exit_code == 0;
        let history = self.history();
        assert_eq!(history.lost_events, 0);
        assert_eq!(has_flushed, fault == Fault::Low, "{history:?}");

        if matches!(fault, Fault::Low | Fault::Full) {
            assert_says(&self.failure("disk space"), "history (");
        }
        if fault == Fault::Low {
            return assert_eq!(self.failure("event history"), "");
        }

        assert_eq!(history.buffered_events, waiting);
        let failure = self.failure("event history");
        assert_says(&failure, &format!("node {} cannot write", self.leader));
        assert_says(
            &failure,
            if fault == Fault::Full {
                "nearly full"
            } else {
                "is mounted"
            },
        );
    }

    fn heal(&self) {
        self.set_free_space(TERABYTE);
        if self.away.exists() {
            if self.mount_point.exists() {
                fs::remove_dir_all(&self.mount_point).unwrap();
            }
            fs::rename(&self.away, &self.mount_point).unwrap();
        }
    }

    fn check_healed(&self) {
        // Nobody has to ask for the events to be written.
        self.story
            .wait_until(30 * SECOND, || self.history().buffered_events == 0);
        self.story.operator().run("history check");

        let history = self.history();
        assert_eq!((history.events, history.lost_events), (self.sent, 0));
        assert_eq!(history.gaps, []);
        assert_eq!(self.failure("event history"), "");

        let is_table = |path: &&PathBuf| path.extension().is_some_and(|ending| ending == "parquet");
        let files = contents(&self.mount_point).iter().filter(is_table).count();
        assert_eq!(files as u64, history.files);
    }
}

fn play<'a>(seed: u64, story: &'a Story, peers: &'a [Peer<'a>]) {
    let folder = tempfile::tempdir().unwrap();
    let mut site = Site {
        story,
        peers,
        mount_point: folder.path().join("mounted"),
        away: folder.path().join("away"),
        leader: 1,
        batches: 0,
        sent: 0,
    };

    let operator = story.operator();
    operator.run("metric set orders --event order --kind count");
    operator.run(&format!(
        "history set --on --url {}",
        site.mount_point.display()
    ));

    // The leader marks the folder in its first check, which would otherwise race with the first fault.
    operator.run("history check");

    // The first fault meets a history that has no file yet.
    let mut rng = StdRng::seed_from_u64(seed);
    let mut faults = FAULTS;
    faults.shuffle(&mut rng);

    for fault in faults {
        println!("seed {seed}, {} nodes: {fault:?}", peers.len() + 1);
        site.swap_volume(fault);
        let before = contents(&site.mount_point);
        if rng.random_bool(0.6) {
            site.replace_writer();
        }

        site.set_free_space(match fault {
            Fault::Low => 4 << 30,
            Fault::Full => 1 << 29,
            _ => TERABYTE,
        });
        story.wait(12 * SECOND);

        let count = rng.random_range(1..200);
        site.send(count);
        site.check_during(fault, count);
        if fault != Fault::Low {
            assert_eq!(contents(&site.mount_point), before);
        }

        site.heal();
        site.check_healed();
    }
}

#[test]
fn a_single_node_loses_no_event_to_its_volume() {
    for seed in generated::seeds(2) {
        Story::play(seed, |story| play(seed, story, &[]));
    }
}

#[test]
fn a_cluster_loses_no_event_to_its_volume() {
    for seed in generated::seeds(1) {
        Story::play_on_three(seed, |story, peers| play(seed, story, peers));
    }
}
