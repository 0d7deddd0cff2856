//! Every kind of background task panics and hangs on three simulated nodes. Each recovers alone, and guardrails keep acting.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use featureops_actors::directory::Standing;
use featureops_actors::supervisor::TaskHealth;
use featureops_api::rpc::campaign_service_server::CampaignService as _;
use featureops_api::rpc::evaluation_service_server::EvaluationService as _;
use featureops_api::rpc::experiment_service_server::ExperimentService as _;
use featureops_api::rpc::flag_service_server::FlagService as _;
use featureops_api::rpc::guardrail_service_server::GuardrailService as _;
use featureops_api::rpc::metric_service_server::MetricService as _;
use featureops_api::rpc::webhook_service_server::WebhookService as _;
use featureops_cluster::environment::{BoxFuture, Compute};
use featureops_cluster::{Change, Environment};
use featureops_proto::v1::bandit_settings::Algorithm;
use featureops_proto::v1::metric::{Direction, Kind};
use featureops_proto::v1::{self};
use featureops_server::config::NodeConfig;
use featureops_server::node::Node;
use featureops_server::observe::doctor;
use featureops_server::observe::exposition::exposition;
use featureops_server::services;
use featureops_serving::host::Host;
use featureops_serving::services::{evaluation, facts};
use featureops_simulation::machine::Machine;
use parking_lot::Mutex;
use prost_types::Struct;
use tokio::sync::broadcast;
use tokio::time::sleep;
use tonic::Request;

/// Connectors and certificates need real sockets and files, so the simulator has none.
const KINDS: [&str; 35] = [
    "bandit learner",
    "campaign",
    "campaign placement",
    "context samples",
    "exposures",
    "forecast learner",
    "guardrail placement",
    "guardrail queries",
    "guardrail sums",
    "guardrails",
    "history upkeep",
    "history watch",
    "history writer",
    "impact learner",
    "incidents",
    "kafka watch",
    "members",
    "optimizer",
    "optimizer placement",
    "placement",
    "publisher",
    "readiness",
    "results",
    "schedules",
    "search model",
    "stale-flag learner",
    "summaries",
    "telemetry",
    "token uses",
    "unit key",
    "upgrade",
    "uplift learner",
    "usage counts",
    "webhook delivery",
    "webhook events",
];
const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
enum Fault {
    Panic,
    Hang,
}

struct Cluster {
    hosts: Mutex<Vec<Arc<Host>>>,
    faults: broadcast::Sender<(&'static str, Fault)>,
    /// Training runs, none of which ever ends.
    fits: AtomicU64,
    users: AtomicU64,
}

struct Faulty(Arc<dyn Compute>, Arc<Cluster>);

impl Compute for Faulty {
    fn run(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        self.0.run(work)
    }

    fn train(&self, _work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        self.1.fits.fetch_add(1, Relaxed);
        Box::pin(std::future::pending())
    }

    fn background(
        &self,
        kind: &'static str,
        run: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, ()> {
        let mut faults = self.1.faults.subscribe();
        let injected = async move {
            loop {
                match faults.recv().await.unwrap() {
                    (target, fault) if target == kind => return fault,
                    _ => {}
                }
            }
        };

        Box::pin(async move {
            let fault = tokio::select! { biased; fault = injected => fault, () = run => return };
            match fault {
                Fault::Panic => panic!("injected"),
                Fault::Hang => std::future::pending().await,
            }
        })
    }
}

async fn start(machine: Machine, cluster: Arc<Cluster>) -> Node {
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
    let compute = Arc::new(Faulty(environment.compute, Arc::clone(&cluster)));
    let node = Node::start_with(
        Environment {
            compute,
            ..environment
        },
        config,
        Arc::new(machine),
    )
    .await
    .unwrap();

    cluster.hosts.lock().push(Arc::clone(node.host()));
    node
}

fn name(collection: &str, id: &str) -> String {
    format!("environments/shop/{collection}/{id}")
}

macro_rules! call {
    ($service:expr, $method:ident, $request:ident { $($field:ident: $value:expr),* }) => {
        $service.$method(Request::new(v1::$request { $($field: $value,)* ..Default::default() })).await.unwrap().into_inner()
    };
}

/// `checkout` gets a contextual bandit and a guardrail, and `offer` a campaign and a guardrail.
async fn set_up(host: &Arc<Host>) {
    for (id, direction) in [
        ("purchase", Direction::HigherIsBetter),
        ("error", Direction::LowerIsBetter),
    ] {
        let kind = Kind::Proportion.into();
        let direction = direction.into();
        let metric = v1::Metric {
            name: name("metrics", id),
            kind,
            direction,
            ..Default::default()
        };

        call!(
            services::metric::Metrics(host.clone()),
            set_metric,
            SetMetricRequest {
                metric: Some(metric)
            }
        );
    }

    for id in ["checkout", "offer"] {
        let flag = v1::Flag {
            name: name("flags", id),
            r#type: v1::ValueType::String.into(),
            variants: ["old", "new"]
                .map(|variant| (variant.to_owned(), variant.into()))
                .into(),
            default_variant: Some("old".to_owned()),
            safe_variant: Some("old".to_owned()),
            ..Default::default()
        };

        call!(
            services::flag::Flags(host.clone()),
            set_flag,
            SetFlagRequest { flag: Some(flag) }
        );

        let rules = vec![v1::GuardRule {
            metric: "http.duration".to_owned(),
            ..Default::default()
        }];

        let guard = v1::Guard {
            name: name("guards", id),
            rules,
            ..Default::default()
        };

        call!(
            services::guardrail::Guardrails(host.clone()),
            set_guard,
            SetGuardRequest { guard: Some(guard) }
        );
    }

    let algorithm = Algorithm::Linucb.into();
    let attributes = vec!["plan".to_owned()];
    let experiment = v1::Experiment {
        name: name("experiments", "checkout"),
        flag: "checkout".to_owned(),
        arms: ["old", "new"]
            .map(|variant| v1::Arm {
                variant: variant.to_owned(),
                established: true,
            })
            .into(),
        primary_metric: "purchase".to_owned(),
        guardrails: vec![v1::Guardrail {
            metric: "error".to_owned(),
            ..Default::default()
        }],
        bandit: Some(v1::BanditSettings {
            algorithm,
            attributes,
            ..Default::default()
        }),
        ..Default::default()
    };

    let experiments = services::experiment::Experiments(host.clone());
    call!(
        experiments,
        create_experiment,
        CreateExperimentRequest {
            experiment: Some(experiment)
        }
    );

    let autonomy = v1::AutonomyLevel::A4Bounded.into();
    call!(
        experiments,
        start_experiment,
        StartExperimentRequest {
            name: name("experiments", "checkout"),
            autonomy: autonomy
        }
    );

    let idea = v1::CampaignVariant {
        variant: "idea".to_owned(),
        value: Some("idea".into()),
        ..Default::default()
    };

    let campaign = v1::Campaign {
        name: name("campaigns", "offer"),
        flag: "offer".to_owned(),
        primary_metric: "purchase".to_owned(),
        guardrails: vec![v1::Guardrail {
            metric: "error".to_owned(),
            ..Default::default()
        }],
        ideas: vec![idea],
        no_generation: true,
        ..Default::default()
    };

    call!(
        services::campaign::Campaigns(host.clone()),
        create_campaign,
        CreateCampaignRequest {
            campaign: Some(campaign)
        }
    );

    // No event is about this flag, so nothing is ever sent.
    let url = "https://receiver.invalid/".to_owned();
    let flags = vec!["unused".to_owned()];
    let webhook = v1::Webhook {
        name: name("webhooks", "chat"),
        url,
        flags,
        ..Default::default()
    };

    call!(
        services::webhook::Webhooks(host.clone()),
        create_webhook,
        CreateWebhookRequest {
            webhook: Some(webhook)
        }
    );
}

impl Cluster {
    /// Every task, with its node.
    fn tasks(&self) -> Vec<(u64, TaskHealth)> {
        let host_tasks = |host: &Arc<Host>| {
            let node = host.replica.health().node;
            host.owners
                .supervisor()
                .health()
                .into_iter()
                .map(move |task| (node, task))
        };
        self.hosts.lock().iter().flat_map(host_tasks).collect()
    }

    fn crashes(&self, kind: &str) -> u64 {
        self.hosts
            .lock()
            .iter()
            .filter_map(|host| host.owners.supervisor().crashes().get(kind).copied())
            .sum()
    }

    fn all_run(&self) -> bool {
        self.tasks()
            .iter()
            .all(|(_, task)| task.standing == Standing::Running)
    }

    fn inject(&self, kind: &'static str, fault: Fault) {
        self.faults.send((kind, fault)).unwrap();
    }

    /// 100 new users visit `checkout`. If it is broken, all who get the new variant see an error.
    async fn send_traffic(&self, host: &Arc<Host>, is_broken: bool) {
        let mut outcomes = Vec::new();
        for _ in 0..100 {
            let user = self.users.fetch_add(1, Relaxed);
            let unit = format!("user-{user}");
            let plan = if user.is_multiple_of(2) {
                "free"
            } else {
                "pro"
            };

            let fields = [
                ("targetingKey".to_owned(), unit.as_str().into()),
                ("plan".to_owned(), plan.into()),
            ];

            let answer = call!(
                evaluation::Evaluations(host.clone()),
                evaluate,
                EvaluateRequest {
                    environment: "shop".to_owned(),
                    flag: "checkout".to_owned(),
                    context: Some(Struct {
                        fields: fields.into()
                    })
                }
            );

            let metrics = [
                ("purchase", user.is_multiple_of(3)),
                ("error", is_broken && answer.variant() == "new"),
            ];

            outcomes.extend(metrics.into_iter().filter(|(_, happens)| *happens).map(
                |(metric, _)| v1::Outcome {
                    metric: metric.to_owned(),
                    unit: unit.clone(),
                    ..Default::default()
                },
            ));
        }

        sleep(SECOND).await;
        let batch = v1::FactBatch {
            environment: "shop".to_owned(),
            outcomes,
            ..Default::default()
        };

        facts::Facts(host.clone()).take(batch).await.unwrap();
    }
}

async fn wait_until(seconds: u32, what: &str, is_done: impl Fn() -> bool) {
    for _ in 0..seconds * 10 {
        if is_done() {
            return;
        }
        sleep(SECOND / 10).await;
    }
    panic!("not within {seconds} s: {what}");
}

/// Returns while a model fit is hanging.
async fn start_all_kinds(host: &Arc<Host>, cluster: &Cluster) {
    for node in [2, 3] {
        while host
            .replica
            .member()
            .change(&Change::Promote(node))
            .await
            .is_err()
        {
            sleep(SECOND).await;
        }
    }

    wait_until(60, "three voters", || {
        host.replica.read(|state| state.candidates().len()) == 3
    })
    .await;

    set_up(host).await;
    for _ in 0..20 {
        if cluster.fits.load(Relaxed) == 0 {
            cluster.send_traffic(host, false).await;
        }
    }

    sleep(5 * SECOND).await;
    let tasks = cluster.tasks();
    assert_eq!(
        tasks
            .iter()
            .map(|(_, task)| task.kind)
            .collect::<BTreeSet<_>>(),
        KINDS.into()
    );

    for (flag, kinds) in [
        ("checkout", ["bandit learner", "guardrails", "optimizer"]),
        ("offer", ["campaign", "guardrails", "optimizer"]),
    ] {
        let flag_tasks = || {
            tasks
                .iter()
                .filter(|(_, task)| task.flag.as_ref().is_some_and(|(_, key)| key == flag))
        };

        assert_eq!(
            flag_tasks()
                .map(|(_, task)| task.kind)
                .collect::<BTreeSet<_>>(),
            kinds.into()
        );

        assert_eq!(
            flag_tasks()
                .map(|(node, _)| node)
                .collect::<BTreeSet<_>>()
                .len(),
            1,
            "{flag} runs on several nodes"
        );
    }
}

/// The fit is still hanging, and the optimizer rolls back anyway.
async fn expect_rollback(host: &Arc<Host>, cluster: &Cluster) {
    for _ in 0..15 {
        cluster.send_traffic(host, true).await;
        if host
            .replica
            .read(|state| state.flag("shop", "checkout").unwrap().trip.is_some())
        {
            return;
        }
    }
    panic!("the broken variant was not rolled back");
}

async fn panics(host: Arc<Host>, cluster: Arc<Cluster>) {
    start_all_kinds(&host, &cluster).await;
    for kind in KINDS {
        let count = cluster
            .tasks()
            .iter()
            .filter(|(_, task)| task.kind == kind)
            .count() as u64;

        let before =
            KINDS.map(|other| cluster.crashes(other) + if other == kind { count } else { 0 });
        cluster.inject(kind, Fault::Panic);
        sleep(SECOND / 2).await;
        assert_eq!(
            KINDS.map(|other| cluster.crashes(other)),
            before,
            "after a panic in {kind}"
        );

        assert!(cluster.all_run(), "{kind} was not restarted");
    }

    while cluster.tasks().iter().any(|(_, task)| {
        task.kind == "incidents" && !matches!(task.standing, Standing::Held { .. })
    }) {
        cluster.inject("incidents", Fault::Panic);
        sleep(SECOND / 2).await;
    }

    let health = doctor::examine(&host);
    let failed: Vec<_> = health
        .checks
        .iter()
        .filter(|check| !check.ok)
        .map(|check| (&*check.name, &*check.detail))
        .collect();

    assert!(
        failed.contains(&("task: incidents", "suspended after 5 failures (injected)")),
        "{failed:?}"
    );

    assert!(health.ready && exposition(&host).contains("featureops_tasks_down 1\n"));
    expect_rollback(&host, &cluster).await;
    while doctor::is_ready(&host) {
        cluster.inject("publisher", Fault::Panic);
        sleep(SECOND / 2).await;
    }

    assert!(
        doctor::examine(&host)
            .checks
            .iter()
            .any(|check| check.detail == "not running: publisher")
    );
}

async fn hangs(host: Arc<Host>, cluster: Arc<Cluster>) {
    start_all_kinds(&host, &cluster).await;

    // A hung optimizer takes its learner with it, so it goes last.
    // Finding these takes five simulated minutes, so the quick tier leaves them out.
    let is_slow = |kind: &str| {
        kind.ends_with("learner")
            || kind.starts_with("history")
            || ["campaign", "results", "summaries", "webhook events"].contains(&kind)
    };

    let others = || {
        KINDS
            .into_iter()
            .filter(|kind| *kind != "optimizer" && (featureops_testkit::long() || !is_slow(kind)))
    };

    others().for_each(|kind| cluster.inject(kind, Fault::Hang));
    wait_until(310, "all hangs are found", || {
        others().all(|kind| cluster.crashes(kind) > 0)
    })
    .await;

    cluster.inject("optimizer", Fault::Hang);
    wait_until(35, "the optimizers restart", || {
        cluster.crashes("optimizer") == 2 && cluster.all_run()
    })
    .await;

    for (_, task) in cluster.tasks().iter().filter(|(_, task)| task.crashes > 0) {
        assert!(
            task.crashes == 1 && task.last_crash.starts_with("it hung"),
            "{task:?}"
        );
    }

    expect_rollback(&host, &cluster).await;
}

fn simulate<F: Future<Output = ()> + 'static>(scenario: fn(Arc<Host>, Arc<Cluster>) -> F) {
    for seed in 0..featureops_testkit::count(1, 3) {
        println!("seed {seed}");
        let mut sim = turmoil::Builder::new()
            .rng_seed(seed)
            .tick_duration(Duration::from_millis(10))
            .max_message_latency(Duration::from_millis(5))
            .simulation_duration(Duration::from_secs(600))
            .tcp_capacity(65_536)
            .build();

        let faults = broadcast::Sender::new(64);
        let cluster = Arc::new(Cluster {
            hosts: Mutex::default(),
            faults,
            fits: 0.into(),
            users: 0.into(),
        });

        for number in [2, 3] {
            let machine = Machine::new(seed, number);
            let cluster = Arc::clone(&cluster);
            sim.host(machine.name.clone(), move || {
                let starting = start(machine.clone(), Arc::clone(&cluster));
                async move {
                    let _node = starting.await;
                    std::future::pending().await
                }
            });
        }

        let first = Machine::new(seed, 1);
        sim.client(first.name.clone(), async move {
            let node = start(first, Arc::clone(&cluster)).await;
            Box::pin(scenario(Arc::clone(node.host()), cluster)).await;
            Ok(())
        });

        sim.run().unwrap();
    }
}

#[test]
fn a_panic_in_any_task_restarts_only_that_task() {
    simulate(panics);
}

#[test]
fn a_hang_in_any_task_is_found_and_ended() {
    simulate(hangs);
}
