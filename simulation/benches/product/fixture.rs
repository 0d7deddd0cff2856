//! What measurements stand on: a node in a temporary folder, connections to it, and what it is asked about.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use featureops_api::unary;
use featureops_cluster::Environment;
use featureops_proto::internal::Rpc;
use featureops_proto::internal::names;
use featureops_proto::v1::metric::{Direction, Kind};
use featureops_proto::v1::{self, AutonomyLevel};
use featureops_server::config::NodeConfig;
use featureops_server::node::Node;
use featureops_terminal::failure::Failure;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};

/// The environment of everything that is measured.
pub const ENVIRONMENT: &str = "environments/bench";
/// Control and the arm beside it.
pub const ARMS: [&str; 2] = ["control", "treatment"];
/// The share of units with a success.
pub const CONVERSION: &str = "conversion";
/// A sum per unit.
pub const REVENUE: &str = "revenue";
/// How long a connection may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A node of this process and the folder it writes to, removed with it.
pub struct Fixture {
    pub node: Node,
    _folder: TempDir,
}

impl Fixture {
    /// Starts a node as `serve` would, on a free port.
    pub async fn start(data: &Path) -> Result<Self, Failure> {
        let folder = folder(data)?;
        let config = NodeConfig {
            data: folder.path().to_owned(),
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            ..NodeConfig::default()
        };
        let node = Node::start(Environment::production(folder.path()), config)
            .await
            .map_err(|error| Failure::internal(format!("the node did not start: {error}")))?;
        Ok(Self {
            node,
            _folder: folder,
        })
    }

    /// Connections to the node.
    pub async fn connect(&self, connections: usize) -> Result<Vec<Channel>, Failure> {
        connect(self.node.local_addr(), connections).await
    }

    /// Drains the node.
    pub async fn stop(self) {
        self.node.shutdown().await;
    }
}

/// A folder that is removed when it is dropped.
pub fn folder(data: &Path) -> Result<TempDir, Failure> {
    tempfile::Builder::new()
        .prefix("featureops-bench-")
        .tempdir_in(data)
        .map_err(|error| Failure::internal(format!("no folder in {}: {error}", data.display())))
}

/// Connections to whoever listens there.
pub async fn connect(address: SocketAddr, connections: usize) -> Result<Vec<Channel>, Failure> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| Failure::internal(error.to_string()))?
        .connect_timeout(CONNECT_TIMEOUT);
    let mut channels = Vec::with_capacity(connections);
    for _ in 0..connections {
        let channel = endpoint.connect().await;
        channels.push(
            channel.map_err(|error| {
                Failure::internal(format!("no connection to {address}: {error}"))
            })?,
        );
    }
    Ok(channels)
}

/// One of several connections.
pub fn one_of(channels: &[Channel], turn: usize) -> Result<Channel, Failure> {
    let place = turn.checked_rem(channels.len()).unwrap_or(0);
    channels
        .get(place)
        .cloned()
        .ok_or_else(|| Failure::internal("there is no connection"))
}

/// The failure of a call.
pub fn failed(status: tonic::Status) -> Failure {
    Failure::from_status(&status)
}

/// A unit's context.
pub fn context_of(unit: &str) -> prost_types::Struct {
    prost_types::Struct {
        fields: [("targetingKey".to_owned(), unit.into())].into(),
    }
}

/// The metrics that experiments here use.
pub async fn define_metrics(channel: &Channel) -> Result<(), Failure> {
    define_metric(channel, CONVERSION, Kind::Proportion).await?;
    define_metric(channel, REVENUE, Kind::Mean).await
}

pub async fn define_metric(channel: &Channel, key: &str, kind: Kind) -> Result<(), Failure> {
    call(
        channel,
        v1::SetMetricRequest {
            metric: Some(metric(key, kind)),
            ..Default::default()
        },
    )
    .await
    .map(drop)
}

/// A metric of which more is better.
pub fn metric(key: &str, kind: Kind) -> v1::Metric {
    v1::Metric {
        name: names::child(ENVIRONMENT, "metrics", key),
        kind: kind.into(),
        direction: Direction::HigherIsBetter.into(),
        ..v1::Metric::default()
    }
}

/// A flag of two variants and a running experiment of the same name on it, which may reallocate by itself.
pub async fn start_experiment(
    channel: &Channel,
    key: &str,
    policy: v1::experiment::Policy,
) -> Result<(), Failure> {
    call(channel, setting(flag_of_arms(key))).await?;
    let experiment = v1::Experiment {
        primary_metric: CONVERSION.to_owned(),
        secondary_metrics: vec![REVENUE.to_owned()],
        policy: policy.into(),
        cool_down_seconds: Some(0),
        seed: 1,
        ..experiment_of_arms(key)
    };
    launch(channel, experiment, AutonomyLevel::A4Bounded).await
}

/// Creates an experiment and starts it.
pub async fn launch(
    channel: &Channel,
    experiment: v1::Experiment,
    autonomy: AutonomyLevel,
) -> Result<(), Failure> {
    let name = experiment.name.clone();
    let autonomy = autonomy.into();
    call(
        channel,
        v1::CreateExperimentRequest {
            experiment: Some(experiment),
            ..Default::default()
        },
    )
    .await?;

    call(
        channel,
        v1::StartExperimentRequest {
            name,
            autonomy,
            ..Default::default()
        },
    )
    .await
    .map(drop)
}

/// Distinct units whose exposure is in the log.
pub async fn exposed_units(channel: &Channel, key: &str) -> Result<u64, Failure> {
    let request = v1::GetExperimentStatusRequest {
        name: names::child(ENVIRONMENT, "experiments", key),
    };
    Ok(call(channel, request).await?.exposed_units)
}

/// Waits until no more exposures arrive, and says how many units there are. At most ten seconds.
pub async fn settled_units(channel: &Channel, key: &str) -> Result<u64, Failure> {
    let mut seen = exposed_units(channel, key).await?;
    for _ in 0..50 {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let now = exposed_units(channel, key).await?;
        if now == seen {
            break;
        }
        seen = now;
    }
    Ok(seen)
}

/// Calls the method that takes this request, once.
pub async fn call<R: Rpc + Default>(channel: &Channel, request: R) -> Result<R::Response, Failure> {
    Ok(unary(channel.clone(), tonic::Request::new(request))
        .await
        .map_err(failed)?
        .into_inner())
}

/// What all tasks return. `prefix` begins the message for one that did not end by itself.
pub async fn joined<T: 'static>(
    mut tasks: JoinSet<Result<T, Failure>>,
    prefix: &str,
) -> Result<Vec<T>, Failure> {
    let mut all = Vec::new();
    while let Some(task) = tasks.join_next().await {
        all.push(task.map_err(|error| Failure::internal(format!("{prefix}{error}")))??);
    }
    Ok(all)
}

pub fn evaluation(flag: &str, unit: &str) -> v1::EvaluateRequest {
    v1::EvaluateRequest {
        environment: ENVIRONMENT.to_owned(),
        flag: flag.to_owned(),
        context: Some(context_of(unit)),
        ..v1::EvaluateRequest::default()
    }
}

pub fn setting(flag: v1::Flag) -> v1::SetFlagRequest {
    v1::SetFlagRequest {
        flag: Some(flag),
        ..v1::SetFlagRequest::default()
    }
}

/// A flag whose only variant is `on`.
pub fn flag_that_is_on(key: &str) -> v1::Flag {
    v1::Flag {
        name: names::child(ENVIRONMENT, "flags", key),
        r#type: v1::ValueType::Boolean.into(),
        variants: [("on".to_owned(), true.into())].into(),
        default_variant: Some("on".to_owned()),
        ..v1::Flag::default()
    }
}

/// A flag whose variants are [`ARMS`].
pub fn flag_of_arms(key: &str) -> v1::Flag {
    v1::Flag {
        name: names::child(ENVIRONMENT, "flags", key),
        r#type: v1::ValueType::String.into(),
        variants: ARMS
            .iter()
            .map(|arm| ((*arm).to_owned(), (*arm).into()))
            .collect(),
        default_variant: ARMS.first().map(|arm| (*arm).to_owned()),
        safe_variant: ARMS.first().map(|arm| (*arm).to_owned()),
        ..v1::Flag::default()
    }
}

/// An experiment on the flag of the same key, still without metrics.
pub fn experiment_of_arms(key: &str) -> v1::Experiment {
    v1::Experiment {
        name: names::child(ENVIRONMENT, "experiments", key),
        flag: key.to_owned(),
        arms: ARMS
            .iter()
            .map(|arm| v1::Arm {
                variant: (*arm).to_owned(),
                established: true,
            })
            .collect(),
        ..v1::Experiment::default()
    }
}

pub fn exposure(experiment: &str, unit: String, variant: &str) -> v1::Exposure {
    let experiment = experiment.to_owned();
    let variant = variant.to_owned();
    v1::Exposure {
        experiment,
        unit,
        variant,
        ..Default::default()
    }
}

pub fn exposure_batch(
    producer: String,
    sequence: u64,
    exposures: Vec<v1::Exposure>,
) -> v1::ReportExposuresRequest {
    v1::ReportExposuresRequest {
        environment: ENVIRONMENT.to_owned(),
        producer,
        sequence,
        exposures,
    }
}

/// A producer's first batch: one conversion for each of these units.
pub fn conversions(
    producer: String,
    units: impl Iterator<Item = String>,
) -> v1::ReportOutcomesRequest {
    let conversion = |unit| v1::Outcome {
        metric: CONVERSION.to_owned(),
        unit,
        ..Default::default()
    };
    let outcomes = units.map(conversion).collect();
    v1::ReportOutcomesRequest {
        environment: ENVIRONMENT.to_owned(),
        producer,
        sequence: 1,
        outcomes,
    }
}
