//! The RPCs that commands in both crates of the command line make.

use featureops_api::unary;
use featureops_proto::Collection::{Experiments, Flags, Metrics};
use featureops_proto::v1;
use featureops_text::format::key_of;

use crate::client::new_request_id;
use crate::failure::Failure;
use crate::session::{Session, progress};

/// Reads one experiment.
pub async fn experiment(session: &Session, key: &str) -> Result<v1::Experiment, Failure> {
    let request = v1::GetExperimentRequest {
        name: session.name(Experiments, key)?,
    };
    session.read(request).await
}

/// Starts one experiment.
pub async fn start_experiment(
    session: &Session,
    request: v1::StartExperimentRequest,
) -> Result<v1::Experiment, Failure> {
    let id = request.request_id.clone();
    session.client.change(&id, request, unary).await
}

/// Creates one experiment.
pub async fn create_experiment(
    session: &Session,
    id: String,
    experiment: v1::Experiment,
    validate_only: bool,
) -> Result<v1::Experiment, Failure> {
    let request = v1::CreateExperimentRequest {
        experiment: Some(experiment),
        request_id: id.clone(),
        validate_only,
    };
    session.client.change(&id, request, unary).await
}

/// Reads the committed status.
pub async fn experiment_status(
    session: &Session,
    key: &str,
) -> Result<v1::ExperimentStatus, Failure> {
    let request = v1::GetExperimentStatusRequest {
        name: session.name(Experiments, key)?,
    };
    session.read(request).await
}

/// Reads one metric.
pub async fn metric(session: &Session, key: &str) -> Result<v1::Metric, Failure> {
    let request = v1::GetMetricRequest {
        name: session.name(Metrics, key)?,
    };
    session.read(request).await
}

/// Writes one metric.
pub async fn set_metric(
    session: &Session,
    id: String,
    request: v1::SetMetricRequest,
) -> Result<v1::Metric, Failure> {
    session.client.change(&id, request, unary).await
}

/// Reads one flag.
pub async fn flag(session: &Session, key: &str) -> Result<v1::Flag, Failure> {
    let request = v1::GetFlagRequest {
        name: session.name(Flags, key)?,
    };
    session.read(request).await
}

/// Reads the node's health.
pub async fn health(session: &Session) -> Result<v1::NodeHealth, Failure> {
    session.read(v1::GetNodeHealthRequest::default()).await
}

/// Writes a flag, unless it has changed since it was read.
pub async fn save_flag(session: &Session, flag: v1::Flag) -> Result<(), Failure> {
    let id = new_request_id()?;
    let request = v1::SetFlagRequest {
        etag: flag.etag.clone(),
        flag: Some(flag),
        request_id: id.clone(),
        ..Default::default()
    };
    let saved = session.client.change(&id, request, unary).await?;
    if session.client.recording().is_none() {
        progress(&format!(
            "saved flag {}, version {}",
            key_of(&saved.name),
            saved.flag_version
        ));
    }
    Ok(())
}
