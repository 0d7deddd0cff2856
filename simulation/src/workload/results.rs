//! Two experiments in an environment of their own, judged by the event history if it is on and otherwise by the ledger.
//!
//! In the first, visitors sign in and then order under their user id alone, and its result is compared with a tally of the
//! acknowledged events. The second has one better and one worse variant, and may ship by itself.

use std::collections::BTreeMap;

use featureops_api::rpc::cluster_service_client::ClusterServiceClient;
use featureops_api::rpc::decision_service_client::DecisionServiceClient;
use featureops_api::rpc::experiment_service_client::ExperimentServiceClient;
use featureops_api::rpc::fact_service_client::FactServiceClient;
use featureops_api::rpc::history_service_client::HistoryServiceClient;
use featureops_api::rpc::insights_client::InsightsClient;
use featureops_proto::internal::names;
use featureops_proto::v1;
use featureops_proto::v1::experiment_result::Source;
use featureops_proto::v1::metric::{Direction, Kind};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::client::{CONTROL, Client, rpc};
use super::{RunContext, Stage, text};
use crate::workload::caller::Caller;
use crate::workload::features::{Recorder, counter};

const ENVIRONMENT: &str = "results";
/// The ids of the experiments and of their flags.
const COUNTED: &str = "signup";
const AUTOPILOT: &str = "pricing";
const ORDERS: &str = "orders";
const UPGRADED: &str = "upgraded";
pub const BETTER: &str = "better";
pub const WORSE: &str = "worse";
/// Attempts at a final read, a second apart.
const ATTEMPTS: u32 = 8;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    /// A device and the users who signed in on it are one unit.
    pub units: u64,
    pub orders: u64,
}

/// A result of the counted experiment, with both tallies by variant.
#[derive(Debug)]
pub struct Reading {
    pub acknowledged: BTreeMap<String, Tally>,
    pub counted: BTreeMap<String, Tally>,
    pub source: Source,
    /// It says that it may lack acknowledged events.
    pub is_stale: bool,
    /// It says that the history cannot be read or has a gap.
    pub reports_gap: bool,
}

impl Reading {
    /// Whether it claims to have every acknowledged event.
    pub fn is_exact(&self) -> bool {
        !self.is_stale && !self.reports_gap
    }
}

/// A user who signed in on an enrolled device.
#[derive(Debug, Clone)]
pub struct Link {
    user: String,
    /// The device's.
    variant: String,
}

/// What one node served a linked user at the end, under their user id alone.
#[derive(Debug)]
pub struct Lookup {
    pub machine: u64,
    pub user: String,
    pub expected: String,
    pub served: String,
}

/// Two acknowledged sign-ins on one device.
#[derive(Debug)]
pub struct Race {
    pub device: String,
    /// The users whose id alone led to the device afterwards.
    pub owners: Vec<String>,
}

/// An automatic promotion.
#[derive(Debug)]
pub struct Ship {
    pub variant: String,
    pub replays: bool,
    /// Its decision records the history's sums.
    pub has_history_sums: bool,
}

#[derive(Debug, Default)]
pub struct Results {
    /// The history was on before the experiments started.
    pub has_history: bool,
    /// The acknowledged ones.
    pub links: Vec<Link>,
    pub lookups: Vec<Lookup>,
    pub races: Vec<Race>,
    pub readings: Vec<Reading>,
    pub ships: Vec<Ship>,
}

struct Workload {
    client: Client,
    /// Makes the second of two racing sign-ins.
    rival: Client,
    tally: BTreeMap<String, Tally>,
    has_shipped: bool,
    seen: Results,
}

/// Sends traffic until the run closes, then reads the results.
pub async fn run(simulation: RunContext, recorder: Recorder, has_history: bool) -> turmoil::Result {
    let [client, rival] = ["analyst", "second-user"]
        .map(|name| Client::new(&simulation, &recorder, ENVIRONMENT, name));
    let seen = Results {
        has_history,
        ..Results::default()
    };
    let mut workload = Workload {
        client,
        rival,
        tally: BTreeMap::new(),
        has_shipped: false,
        seen,
    };
    if workload.run().await.is_some() {
        recorder.with(|observed| observed.results = workload.seen);
    }
    Ok(())
}

/// Once the cluster has settled, asks every node for the variant of every linked user.
pub async fn audit(simulation: RunContext, recorder: Recorder) -> turmoil::Result {
    let mut client = Client::new(&simulation, &recorder, ENVIRONMENT, "link-auditor");
    while !client.reached(Stage::Audit) {
        client.sleep_between(50, 50).await;
    }
    let links = recorder.with(|observed| observed.results.links.clone());
    let users: Vec<String> = links.iter().map(|link| link.user.clone()).collect();
    for machine in simulation
        .machines
        .iter()
        .filter(|machine| machine.life.is_powered())
    {
        client.caller = Caller::new(
            "link-auditor",
            "human:auditor",
            &machine.name,
            simulation.trace.clone(),
        );

        let Some(served) = client.evaluate(COUNTED, &users).await else {
            client.fail(&format!("{} did not evaluate", machine.name));
            continue;
        };

        let lookups = links
            .iter()
            .cloned()
            .zip(served)
            .map(|(Link { user, variant }, served)| Lookup {
                machine: machine.number,
                user,
                expected: variant,
                served: served.variant,
            });

        recorder.with(|observed| observed.results.lookups.extend(lookups));
    }

    Ok(())
}

fn order(unit: &str) -> v1::Outcome {
    v1::Outcome {
        metric: ORDERS.to_owned(),
        unit: unit.to_owned(),
        ..Default::default()
    }
}

/// Links a user to a device by an order that has both ids. `None` if it was not acknowledged.
async fn sign_in(client: &mut Client, device: &str, user: &str) -> Option<()> {
    client.roam(50);
    let attributes = [("anonymousId".to_owned(), text(device))].into();
    let batch = client.outcomes(vec![v1::Outcome {
        attributes,
        ..order(user)
    }]);
    let (answer, sends) = client
        .send(rpc!(FactServiceClient, report_outcomes), &batch)
        .await;
    if sends > 1 {
        client.recorder.count(counter::LINK_RETRIED);
    }
    answer.ok().map(drop)
}

/// The result, and whether it is marked as stale.
async fn analyze(
    channel: Channel,
    request: Request<v1::AnalyzeExperimentRequest>,
) -> Result<Response<(v1::ExperimentResult, bool)>, Status> {
    let mut analyses = InsightsClient::new(channel)
        .analyze_experiment(request)
        .await?
        .into_inner();
    let analysis = analyses
        .message()
        .await?
        .ok_or_else(|| Status::unavailable("no analysis"))?;
    Ok(Response::new((
        analysis.result.unwrap_or_default(),
        analysis.stale,
    )))
}

impl Workload {
    async fn run(&mut self) -> Option<()> {
        if self.seen.has_history {
            self.enable_history().await?;
        }
        self.client
            .set_metric(ORDERS, Kind::Count, Direction::HigherIsBetter)
            .await?;
        self.client
            .set_metric(UPGRADED, Kind::Proportion, Direction::HigherIsBetter)
            .await?;
        self.start(COUNTED, &["treatment"], ORDERS, v1::AutonomyLevel::A0Off)
            .await?;
        self.start(
            AUTOPILOT,
            &[WORSE, BETTER],
            UPGRADED,
            v1::AutonomyLevel::A5Autopilot,
        )
        .await?;

        while !self.client.reached(Stage::Closing) {
            self.client.sleep_between(200, 500).await;
            self.client.roam(20);
            self.send_counted_traffic().await;
            if !self.has_shipped {
                self.send_autopilot_traffic().await;
            }
            if self.client.rng.percent(15) {
                self.read_result().await;
            }
        }

        let mut attempts = 1;
        while !self.read_result().await {
            if attempts == ATTEMPTS {
                self.client.fail("no current result after healing");
                break;
            }

            attempts += 1;
            self.client.sleep_between(1_000, 1_000).await;
        }

        self.read_ships().await
    }

    /// Turns the history on once there are several voters. They have no shared folder, so it stays in the replicated
    /// buffer. The API rejects that setting, so the node makes it as `featureops serve` does.
    async fn enable_history(&mut self) -> Option<()> {
        let client = &mut self.client;
        while !client.reached(Stage::Closing) {
            client.sleep_between(300, 300).await;
            let request = v1::GetClusterRequest::default();
            let cluster = client
                .require(rpc!(ClusterServiceClient, get_cluster), &request)
                .await?;
            let voters = cluster
                .members
                .iter()
                .filter(|member| member.role() != v1::member::Role::Learner);

            if voters.count() < 3 {
                continue;
            }
            let history = client
                .require(
                    rpc!(HistoryServiceClient, get_history),
                    &v1::GetHistoryRequest {},
                )
                .await?;

            if history.settings.is_some_and(|settings| settings.enabled) {
                return Some(());
            }
            let machines = client.simulation.machines.iter();
            machines
                .filter(|machine| machine.number == cluster.node)
                .for_each(|machine| machine.life.ask_for_history());
        }

        client.fail("the history was never turned on");
        None
    }

    async fn start(
        &mut self,
        id: &str,
        treatments: &[&str],
        metric: &str,
        autonomy: v1::AutonomyLevel,
    ) -> Option<()> {
        let client = &mut self.client;
        client.create_flag(id, treatments).await?;
        let arms = [&CONTROL].into_iter().chain(treatments);
        let experiment = v1::Experiment {
            name: client.name("experiments", id),
            flag: id.to_owned(),
            arms: arms
                .map(|variant| v1::Arm {
                    variant: (*variant).to_owned(),
                    established: true,
                })
                .collect(),
            primary_metric: metric.to_owned(),
            policy: v1::experiment::Policy::Fixed.into(),
            cool_down_seconds: Some(0),
            // Under a minute, so users count for a result at once.
            min_duration_seconds: Some(client.rng.between(5, 25) as i64),
            ..Default::default()
        };

        let request = v1::CreateExperimentRequest {
            experiment: Some(experiment),
            request_id: client.request_id(),
            validate_only: false,
        };

        client
            .require(rpc!(ExperimentServiceClient, create_experiment), &request)
            .await?;
        let request = v1::StartExperimentRequest {
            name: client.name("experiments", id),
            autonomy: autonomy.into(),
            request_id: client.request_id(),
            ..Default::default()
        };

        client
            .require(rpc!(ExperimentServiceClient, start_experiment), &request)
            .await
            .map(drop)
    }

    /// Enrolls new users, and returns each whose exposure was acknowledged with their variant. Exposures are reported,
    /// because one that an evaluation implies has no acknowledgement.
    async fn enroll(&mut self, experiment: &str, count: usize) -> Option<Vec<(String, String)>> {
        let users = self.client.new_users(count);
        let served = self.client.evaluate(experiment, &users).await?;
        self.has_shipped |= served
            .iter()
            .any(|answer| answer.reason != v1::Reason::Split && answer.variant == BETTER);
        let assigned = users
            .into_iter()
            .zip(served)
            .filter(|(_, served)| served.reason == v1::Reason::Split);

        let assigned: Vec<_> = assigned
            .map(|(user, served)| (user, served.variant))
            .collect();
        if assigned.is_empty() {
            return None;
        }
        let exposures = assigned
            .iter()
            .cloned()
            .map(|(unit, variant)| v1::Exposure {
                experiment: experiment.to_owned(),
                unit,
                variant,
                ..Default::default()
            });

        let (producer, sequence) = self.client.batch_id();
        let environment = ENVIRONMENT.to_owned();
        let batch = v1::ReportExposuresRequest {
            environment,
            producer,
            sequence,
            exposures: exposures.collect(),
        };

        self.client
            .send(rpc!(FactServiceClient, report_exposures), &batch)
            .await
            .0
            .ok()?;

        Some(assigned)
    }

    async fn send_counted_traffic(&mut self) -> Option<()> {
        let devices = self.enroll(COUNTED, 3).await?;
        for (_, variant) in &devices {
            self.tally.entry(variant.clone()).or_default().units += 1;
        }
        let (device, variant) = devices.first()?;
        if self.client.rng.percent(30) {
            self.race(device, variant).await?;
        } else {
            let user = format!("user-{device}");
            sign_in(&mut self.client, device, &user).await?;
            self.tally.entry(variant.clone()).or_default().orders += 1;
            self.seen.links.push(Link {
                user,
                variant: variant.clone(),
            });
        }

        // An anonymous order, and two by users who signed in at any earlier time.
        let mut buyers = vec![devices.last()?.clone()];
        for _ in 0..2 {
            buyers.extend(
                self.client
                    .rng
                    .pick(&self.seen.links)
                    .cloned()
                    .map(|link| (link.user, link.variant)),
            );
        }

        let batch = self
            .client
            .outcomes(buyers.iter().map(|(unit, _)| order(unit)).collect());
        self.client
            .send(rpc!(FactServiceClient, report_outcomes), &batch)
            .await
            .0
            .ok()?;

        for (_, variant) in buyers {
            self.tally.entry(variant).or_default().orders += 1;
        }
        Some(())
    }

    /// Two users sign in on one device at once. The first takes it; the other counts for it only in events that name it.
    async fn race(&mut self, device: &str, variant: &str) -> Option<()> {
        self.client.recorder.count(counter::LINK_RACED);
        let users = ["user", "guest"].map(|role| format!("{role}-{device}"));
        let [user, guest] = &users;
        let (one, other) = tokio::join!(
            sign_in(&mut self.client, device, user),
            sign_in(&mut self.rival, device, guest)
        );

        one.and(other)?;

        // An order under each user id alone shows who was first.
        let batch = self.client.outcomes(vec![order(user), order(guest)]);
        let answer = self
            .client
            .send(rpc!(FactServiceClient, report_outcomes), &batch)
            .await
            .0
            .ok()?;

        self.tally.entry(variant.to_owned()).or_default().orders += 3;
        let counted = (0..).zip(users).filter(|(index, _)| {
            answer
                .verdicts
                .iter()
                .all(|event_verdict| event_verdict.index != *index)
        });

        let owners: Vec<String> = counted.map(|(_, user)| user).collect();
        self.seen.links.extend(owners.iter().map(|user| Link {
            user: user.clone(),
            variant: variant.to_owned(),
        }));

        self.seen.races.push(Race {
            device: device.to_owned(),
            owners,
        });

        Some(())
    }

    async fn send_autopilot_traffic(&mut self) -> Option<()> {
        let mut outcomes = Vec::new();
        for (unit, variant) in self.enroll(AUTOPILOT, 40).await? {
            let percent = match variant.as_str() {
                BETTER => 90,
                WORSE => 25,
                _ => 30,
            };

            if self.client.rng.percent(percent) {
                outcomes.push(v1::Outcome {
                    metric: UPGRADED.to_owned(),
                    unit,
                    ..Default::default()
                });
            }
        }

        let batch = self.client.outcomes(outcomes);
        self.client
            .send(rpc!(FactServiceClient, report_outcomes), &batch)
            .await
            .0
            .ok()
            .map(drop)
    }

    /// Returns whether there was a result that is not stale. No batch is in flight meanwhile, except late duplicates.
    async fn read_result(&mut self) -> bool {
        let client = &mut self.client;
        let request = v1::AnalyzeExperimentRequest {
            name: client.name("experiments", COUNTED),
            ..Default::default()
        };

        let Some((result, is_stale)) = client.caller.call("analyze", request, analyze).await.ok()
        else {
            return false;
        };

        let cells = result
            .metrics
            .iter()
            .take(1)
            .flat_map(|metric| &metric.cells)
            .filter(|cell| cell.users > 0);

        let reading = Reading {
            acknowledged: self.tally.clone(),
            counted: cells
                .map(|cell| {
                    (
                        cell.variant.clone(),
                        Tally {
                            units: cell.users,
                            orders: cell.total.round() as u64,
                        },
                    )
                })
                .collect(),
            source: result.source(),
            is_stale,
            reports_gap: result
                .warnings
                .iter()
                .any(|warning| matches!(&*warning.id, "history_gap" | "history_unreadable")),
        };

        if reading.is_exact() {
            client.recorder.count(counter::RESULT_COMPARED);
            if reading.source == Source::History {
                client.recorder.count(counter::HISTORY_COMPARED);
            }
        }

        self.seen.readings.push(reading);
        !is_stale
    }

    async fn read_ships(&mut self) -> Option<()> {
        let client = &mut self.client;
        let request = v1::ListDecisionsRequest {
            parent: names::environment(ENVIRONMENT),
            flag: AUTOPILOT.to_owned(),
            page_size: 100,
            status: v1::decision::Status::Applied.into(),
            ..Default::default()
        };

        let decisions = client
            .require(rpc!(DecisionServiceClient, list_decisions), &request)
            .await?
            .decisions;

        for decision in decisions
            .into_iter()
            .filter(|decision| decision.action() == v1::decision::Action::Promote)
        {
            let request = v1::ReplayDecisionRequest {
                name: decision.name,
            };
            let replays = client
                .require(rpc!(DecisionServiceClient, replay_decision), &request)
                .await?
                .same;

            let sums = decision
                .inputs
                .and_then(|inputs| inputs.optimizer?.result?.history);
            let has_history_sums =
                sums.is_some_and(|sums| !sums.metrics.is_empty() || !sums.gap.is_empty());
            client.recorder.count(counter::SHIPPED);
            if has_history_sums {
                client.recorder.count(counter::HISTORY_SHIPPED);
            }
            self.seen.ships.push(Ship {
                variant: decision.variant,
                replays,
                has_history_sums,
            });
        }

        Some(())
    }
}
