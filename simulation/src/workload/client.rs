//! What the clients of the feature workloads have in common: request ids, retries, and a few calls.

use std::time::Duration;

use featureops_api::rpc::administration_service_client::AdministrationServiceClient;
use featureops_api::rpc::evaluation_service_client::EvaluationServiceClient;
use featureops_api::rpc::flag_service_client::FlagServiceClient;
use featureops_api::rpc::metric_service_client::MetricServiceClient;
use featureops_proto::internal::names as resource_names;
use featureops_proto::v1::metric::{Direction, Kind};
use featureops_proto::{unix_ms, v1};
use tonic::codegen::tokio_stream;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::{RunContext, Stage, text};
use crate::faults::late_duplicates::until_answered;
use crate::rng::SeededRng;
use crate::workload::caller::{Answer, Caller};
use crate::workload::features::Recorder;

/// The default and safe variant of every flag.
pub const CONTROL: &str = "control";
/// Rejections or stale answers after which a required call has failed.
const ATTEMPTS_MAX: u32 = 60;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The call of one gRPC method, as [`Client::send`] takes it.
macro_rules! rpc {
    ($client:ident, $method:ident) => {
        (stringify!($method), |channel, request| async move {
            $client::new(channel).$method(request).await
        })
    };
}
pub(super) use rpc;

/// What an evaluation returned.
#[derive(Debug, Clone)]
pub struct Served {
    pub variant: String,
    pub flag_version: u64,
    pub reason: v1::Reason,
}

/// A principal that works in one environment.
pub struct Client {
    pub simulation: RunContext,
    pub recorder: Recorder,
    pub caller: Caller,
    pub rng: SeededRng,
    environment: &'static str,
    requests: u64,
}

impl Client {
    /// `name` is unique in the run, and names the client's random stream and request ids.
    pub fn new(
        simulation: &RunContext,
        recorder: &Recorder,
        environment: &'static str,
        name: &str,
    ) -> Self {
        Self {
            simulation: simulation.clone(),
            recorder: recorder.clone(),
            caller: simulation.caller(name, &format!("human:{name}")),
            rng: SeededRng::new(simulation.plan.seed, name),
            environment,
            requests: 0,
        }
    }

    pub fn reached(&self, stage: Stage) -> bool {
        self.simulation.stage.reached(stage)
    }

    pub fn name(&self, collection: &str, id: &str) -> String {
        resource_names::resource(self.environment, collection, id)
    }

    pub fn request_id(&mut self) -> String {
        self.requests += 1;
        format!("{}-{}", self.caller.name, self.requests)
    }

    pub async fn sleep_between(&mut self, low_ms: u64, high_ms: u64) {
        tokio::time::sleep(Duration::from_millis(self.rng.between(low_ms, high_ms))).await;
    }

    /// Moves to a random node with this probability.
    pub fn roam(&mut self, percent: u64) {
        if self.rng.percent(percent)
            && let Some(machine) = self.rng.pick(self.simulation.machines.as_slice())
            && machine.life.is_powered()
        {
            self.caller.move_to(&machine.name);
        }
    }

    /// Repeats a request until it is answered, and also returns the number of attempts.
    pub async fn send<Q, A, F, R>(
        &mut self,
        (what, act): (&str, F),
        request: &Q,
    ) -> (Answer<A>, u64)
    where
        Q: Clone + 'static,
        A: std::fmt::Debug + 'static,
        F: Fn(Channel, Request<Q>) -> R + Copy + 'static,
        R: Future<Output = Result<Response<A>, Status>> + 'static,
    {
        Box::pin(until_answered(
            Some(&self.simulation),
            &mut self.caller,
            what,
            request,
            act,
        ))
        .await
    }

    /// Repeats a valid request until it succeeds with a current answer, because a node without a leader may not know what
    /// it names. If it never does, that is a liveness violation.
    pub async fn require<Q, A, F, R>(&mut self, call: (&str, F), request: &Q) -> Option<A>
    where
        Q: Clone + 'static,
        A: std::fmt::Debug + 'static,
        F: Fn(Channel, Request<Q>) -> R + Copy + 'static,
        R: Future<Output = Result<Response<A>, Status>> + 'static,
    {
        let mut cause = String::new();
        for _ in 0..ATTEMPTS_MAX {
            cause = match self.send(call, request).await.0 {
                Answer::Ok(answer) if !self.caller.was_stale => return Some(answer),
                Answer::Ok(_) => "the answer is stale".to_owned(),
                Answer::Refused(cause) | Answer::Unknown(cause) => cause,
            };
            tokio::time::sleep(RETRY_PAUSE).await;
            self.roam(100);
        }
        self.fail(&format!("{} never succeeded: {cause}", call.0));
        None
    }

    /// Records a liveness violation.
    pub fn fail(&self, problem: &str) {
        self.simulation
            .history
            .write(|seen| seen.ended.push(format!("{}: {problem}", self.caller.name)));
    }

    /// The log time on this client's node, which may lag.
    pub async fn log_time_ms(&mut self) -> Option<i64> {
        let health = |channel, request| async move {
            let health = AdministrationServiceClient::new(channel)
                .get_node_health(request)
                .await?;
            // The rest has nondeterministic data, which must stay out of the trace.
            Ok(health.map(|health| health.log_time.as_ref().map(unix_ms)))
        };
        self.send(("log time", health), &v1::GetNodeHealthRequest::default())
            .await
            .0
            .ok()?
    }

    pub async fn set_metric(&mut self, id: &str, kind: Kind, direction: Direction) -> Option<()> {
        let metric = v1::Metric {
            name: self.name("metrics", id),
            kind: kind.into(),
            direction: direction.into(),
            ..Default::default()
        };
        let request = v1::SetMetricRequest {
            metric: Some(metric),
            request_id: self.request_id(),
            ..Default::default()
        };
        self.require(rpc!(MetricServiceClient, set_metric), &request)
            .await
            .map(drop)
    }

    /// A flag that serves [`CONTROL`], and has these other variants.
    pub fn flag(&self, id: &str, others: &[&str]) -> v1::Flag {
        v1::Flag {
            name: self.name("flags", id),
            r#type: v1::ValueType::String.into(),
            variants: others
                .iter()
                .chain([&CONTROL])
                .map(|id| ((*id).to_owned(), text(id)))
                .collect(),
            default_variant: Some(CONTROL.to_owned()),
            safe_variant: Some(CONTROL.to_owned()),
            ..Default::default()
        }
    }

    pub async fn create_flag(&mut self, id: &str, others: &[&str]) -> Option<()> {
        let flag = Some(self.flag(id, others));
        let request = v1::SetFlagRequest {
            flag,
            request_id: self.request_id(),
            ..Default::default()
        };
        self.require(rpc!(FlagServiceClient, set_flag), &request)
            .await
            .map(drop)
    }

    /// A flag's versions after its creation, oldest first.
    pub async fn versions(&mut self, id: &str) -> Option<Vec<v1::FlagVersionRecord>> {
        let request = v1::ListFlagVersionsRequest {
            name: self.name("flags", id),
            page_size: 100,
            ..Default::default()
        };
        let listed = self
            .require(rpc!(FlagServiceClient, list_flag_versions), &request)
            .await?;
        Some(
            listed
                .versions
                .into_iter()
                .rev()
                .filter(|version| version.flag_version > 1)
                .collect(),
        )
    }

    /// Evaluates a flag for these users, without exposures. `None` if the call failed.
    pub async fn evaluate(&mut self, flag: &str, users: &[String]) -> Option<Vec<Served>> {
        let requests = users.iter().map(|user| v1::EvaluateRequest {
            environment: self.environment.to_owned(),
            flag: flag.to_owned(),
            context: Some(prost_types::Struct {
                fields: [("targetingKey".to_owned(), text(user))].into(),
            }),
            no_exposure: true,
            ..Default::default()
        });
        let requests: Vec<_> = requests.collect();
        self.caller
            .call("evaluate_stream", requests, evaluate_stream)
            .await
            .ok()
    }

    /// Ids of users who were never seen before.
    pub fn new_users(&mut self, count: usize) -> Vec<String> {
        (0..count)
            .map(|_| format!("{:x}", self.rng.bits()))
            .collect()
    }

    /// The producer and sequence number of the next batch of events.
    pub fn batch_id(&mut self) -> (String, u64) {
        self.requests += 1;
        (self.caller.name.clone(), self.requests)
    }

    pub fn outcomes(&mut self, outcomes: Vec<v1::Outcome>) -> v1::ReportOutcomesRequest {
        let (producer, sequence) = self.batch_id();
        v1::ReportOutcomesRequest {
            environment: self.environment.to_owned(),
            producer,
            sequence,
            outcomes,
        }
    }
}

async fn evaluate_stream(
    channel: Channel,
    requests: Request<Vec<v1::EvaluateRequest>>,
) -> Result<Response<Vec<Served>>, Status> {
    let mut client = EvaluationServiceClient::new(channel);
    let mut answers = client
        .evaluate_stream(tokio_stream::iter(requests.into_inner()))
        .await?
        .into_inner();

    let mut served = Vec::new();
    while let Some(answer) = answers.message().await? {
        let flag_version = answer.flag_version;
        let reason = answer.reason();
        served.push(Served {
            variant: answer.variant.unwrap_or_default(),
            flag_version,
            reason,
        });
    }

    Ok(Response::new(served))
}
