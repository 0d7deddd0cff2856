//! Learner faults on three simulated nodes: whatever happens to a run, the previous model keeps serving.

use std::sync::Arc;
use std::time::Duration;

use featureops_api::rpc::model_service_server::ModelService as _;
use featureops_automation::learning::models::{record, serving};
use featureops_cluster::Environment;
use featureops_cluster::environment::{BoxFuture, Compute};
use featureops_core::store;
use featureops_learning::{Kind, generate};
use featureops_proto::v1::cleanup_decision::Action;
use featureops_proto::v1::training_run::State;
use featureops_proto::v1::{self};
use featureops_server::config::NodeConfig;
use featureops_server::node::Node;
use featureops_server::services::model::Models;
use featureops_serving::host::Host;
use featureops_simulation::machine::Machine;
use featureops_state::store::{CLUSTER, Resource, put_record};
use parking_lot::Mutex;
use tokio::time::sleep;
use tonic::Request;

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    /// The training thread dies without a result.
    Crash,
    Delay(u64),
    /// The machine loses power during training.
    PowerLoss,
}

#[derive(Default)]
struct Faults {
    /// Hits the next training run.
    next: Option<Fault>,
    power_off: Option<String>,
}

struct Faulty(Arc<dyn Compute>, Arc<Mutex<Faults>>, String);

impl Compute for Faulty {
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        self.0.run(work)
    }

    fn train(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        let work = self.0.run(work);
        let mut faults = self.1.lock();
        match faults.next.take() {
            None => work,
            Some(Fault::Crash) => Box::pin(async {}),
            Some(Fault::Delay(seconds)) => Box::pin(async move {
                sleep(Duration::from_secs(seconds)).await;
                work.await;
            }),
            Some(Fault::PowerLoss) => {
                faults.power_off = Some(self.2.clone());
                Box::pin(std::future::pending())
            }
        }
    }
}

async fn start(machine: Machine, faults: Arc<Mutex<Faults>>) -> Node {
    let config = NodeConfig {
        node: machine.number,
        peer_listen: Some(([0, 0, 0, 0], 7401).into()),
        advertise: format!("{}:7401", machine.name),
        join: if machine.number > 1 {
            vec![format!("{}:7401", Machine::new(0, 1).name)]
        } else {
            vec![]
        },
        loopback_only: false,
        observe_process: false,
        ..NodeConfig::default()
    };

    let environment = machine.environment();
    let compute = Arc::new(Faulty(environment.compute, faults, machine.name.clone()));
    Box::pin(Node::start_with(
        Environment {
            compute,
            ..environment
        },
        config,
        Arc::new(machine),
    ))
    .await
    .unwrap()
}

async fn put(host: &Host, environment: &str, id: &str, value: &impl Resource) {
    store::propose(
        &host.replica,
        "test",
        put_record(environment, id, value, ""),
    )
    .await
    .unwrap();
}

async fn scenario(host: &Arc<Host>, faults: &Mutex<Faults>, seed: u64) {
    let service = Models(Arc::clone(host));
    let name = "models/stale";
    let stored = || host.replica.read(|state| record(state, Kind::Stale).0);
    let served = || host.replica.read(|state| serving(state, Kind::Stale));
    let queue = async |fault| {
        faults.lock().next = fault;
        let request = v1::TrainModelRequest {
            name: name.into(),
            ..Default::default()
        };

        service.train_model(Request::new(request)).await.unwrap();
    };

    let roll_back = async |version| {
        let request = v1::RollbackModelRequest {
            name: name.into(),
            to_version: Some(version),
            ..Default::default()
        };

        service.rollback_model(Request::new(request)).await.unwrap();
    };

    let ended = async |states: &[State], words: &str| {
        let before = served().model;
        while stored().last_run.unwrap().end_time.is_none() {
            assert_eq!(served().model, before);
            sleep(Duration::from_millis(200)).await;
        }

        let run = stored().last_run.unwrap();
        assert!(
            states.contains(&run.state()) && run.message.contains(words),
            "{run:?}"
        );

        assert_eq!(served().model != before, run.state() == State::Promoted);
        run
    };

    let finished = async |state: State, words: &str| ended(&[state], words).await;
    sleep(Duration::from_secs(5)).await;
    queue(None).await;
    finished(State::Skipped, "at least 20").await;

    // This team decides against the prior, so that a challenger always wins.
    let mut example = v1::CleanupDecision::default();
    for decision in generate::decisions(seed, 100, 20_000) {
        let action = if decision.action.as_str() == "archive" {
            Action::Keep
        } else {
            Action::Archive
        };

        example = v1::CleanupDecision {
            flag: decision.key,
            action: action.into(),
            features: decision.features,
            ..example
        };

        put(host, "test", &example.flag, &example).await;
    }

    queue(None).await;
    assert_ne!(
        finished(State::Promoted, "").await.node,
        1,
        "the leader trained"
    );

    queue(Some(Fault::Crash)).await;
    finished(State::Failed, "crashed").await;
    queue(Some(Fault::Delay(3_600))).await;
    finished(State::Failed, "deadline").await;
    let poisoned = v1::CleanupDecision {
        features: vec![f64::NAN; example.features.len()],
        ..example.clone()
    };

    put(host, "test", &example.flag, &poisoned).await;
    queue(None).await;

    // Without that example the held-out set differs, so the challenger can win again.
    ended(
        &[State::Kept, State::Promoted],
        "Invalid records skipped: 1",
    )
    .await;

    put(host, "test", &example.flag, &example).await;

    // A winning result that arrives after a rollback is discarded.
    roll_back(0).await;
    queue(Some(Fault::Delay(3))).await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(stored().last_run.unwrap().state(), State::Running);
    roll_back(0).await;
    sleep(Duration::from_secs(4)).await;
    assert_eq!(
        (served().version, stored().last_run.unwrap().state()),
        (0, State::Cancelled)
    );

    queue(Some(Fault::PowerLoss)).await;
    assert_eq!(finished(State::Promoted, "").await.attempts, 2);

    let good = served().version;
    let bad = served().version + 1;
    let mut corrupt = v1::Model {
        serving_version: bad,
        ..stored()
    };

    let digest = store::upload(&host.replica, "test", b"not a model")
        .await
        .unwrap();
    corrupt.versions.push(v1::ModelVersion {
        version: bad,
        replaced_version: good,
        digest,
        ..Default::default()
    });

    put(host, CLUSTER, "stale", &corrupt).await;
    assert!(
        served().version == good
            && served()
                .notes
                .concat()
                .contains(&format!("Version {bad} is not used"))
    );
}

#[test]
fn a_failing_learner_leaves_the_previous_model_serving() {
    for seed in 0..featureops_testkit::count(1, 20) {
        println!("seed {seed}");
        let mut sim = turmoil::Builder::new()
            .rng_seed(seed)
            .tick_duration(Duration::from_millis(5))
            .max_message_latency(Duration::from_millis(5))
            .simulation_duration(Duration::from_secs(300))
            .tcp_capacity(65_536)
            .build();

        let faults = Arc::new(Mutex::new(Faults::default()));
        for number in [2, 3] {
            let machine = Machine::new(seed, number);
            let faults = Arc::clone(&faults);
            sim.host(machine.name.clone(), move || {
                let starting = start(machine.clone(), Arc::clone(&faults));
                async move {
                    let _node = starting.await;
                    std::future::pending().await
                }
            });
        }

        let leader = Machine::new(seed, 1);
        let shared = Arc::clone(&faults);
        sim.client(leader.name.clone(), async move {
            let node = start(leader, Arc::clone(&shared)).await;
            Box::pin(scenario(node.host(), &shared, seed)).await;
            Ok(())
        });

        while !sim.step().unwrap() {
            let machine = faults.lock().power_off.take();
            machine.into_iter().for_each(|name| sim.crash(name));
        }
    }
}
