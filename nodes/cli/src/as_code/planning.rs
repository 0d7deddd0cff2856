//! Sends the files to the node, which plans what they change.

use std::collections::BTreeMap;
use std::time::Duration;

use featureops_api::rpc::change_service_client::ChangeServiceClient;
use featureops_proto::v1::plan_file_request::Keys;
use featureops_proto::v1::{FilePlan, PlanFileRequest};
use featureops_terminal::failure::Failure;
use featureops_terminal::session::Session;

use super::copies;
use super::file::Definitions;
use super::source::Source;

/// A plan holds the changed definitions and their record, so it can be larger than the files.
const MAX_PLAN_BYTES: usize = 256 << 20;
/// One request compares every entry, so it gets as long as a node allows by default.
const MIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The request for the files' definitions, without the command's options. `live` is needed if the files come from an export.
pub fn request_for(
    session: &Session,
    source: &Source,
    file: &Definitions,
    live: Option<&Definitions>,
) -> Result<PlanFileRequest, Failure> {
    let environment = &session.settings.environment;
    let exports = match live {
        Some(live) => copies::exports(source, environment, file, live)?,
        None => BTreeMap::new(),
    };

    let list = |(key, users): (&String, &Vec<String>)| {
        let keys = users.clone();
        (key.clone(), Keys { keys })
    };

    Ok(PlanFileRequest {
        parent: session.parent(),
        id: source.name.clone(),
        settings: file.environment.clone(),
        segments: file.segments.clone(),
        metrics: file.metrics.clone(),
        flags: file.flags.clone(),
        guardrails: file.guardrails.clone(),
        lists: file.lists.iter().map(list).collect(),
        exports,
        first_export_time: source.first_export_time(environment),
        has_name: source.has_name(),
        says_keep: source.says_keep,
        ..PlanFileRequest::default()
    })
}

pub async fn plan(session: &Session, request: PlanFileRequest) -> Result<FilePlan, Failure> {
    let call = |channel, request| async move {
        ChangeServiceClient::new(channel)
            .max_decoding_message_size(MAX_PLAN_BYTES)
            .plan_file(request)
            .await
    };
    let timeout = session.settings.request_timeout.max(MIN_TIMEOUT);
    let client = session.client.with_timeout(timeout);
    client.read(request, call).await
}
