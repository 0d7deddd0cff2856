//! Sends the files to the node, which plans what they change.

use std::collections::BTreeMap;
use std::time::Duration;

use featureops_api::rpc::change_service_client::ChangeServiceClient;
use featureops_core::files::list_digest;
use featureops_proto::v1::plan_file_request::Keys;
use featureops_proto::v1::{FilePlan, Flag, PlanFileRequest};
use featureops_terminal::failure::Failure;
use featureops_terminal::session::Session;

use super::copies;
use super::file::Definitions;
use super::source::Source;

/// A plan holds the changed definitions and their record, so it can be larger than the files.
const MAX_PLAN_BYTES: usize = 64 << 20;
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

    // The node names each entry by its key, and the request must fit its limit.
    let unnamed = |(key, flag): (&String, &Flag)| {
        let flag = Flag {
            name: String::new(),
            ..flag.clone()
        };
        (key.clone(), flag)
    };
    let digest = |(key, users): (&String, &Vec<String>)| (key.clone(), list_digest(users));

    Ok(PlanFileRequest {
        parent: session.parent(),
        id: source.name.clone(),
        settings: file.environment.clone(),
        segments: file.segments.clone(),
        metrics: file.metrics.clone(),
        flags: file.flags.iter().map(unnamed).collect(),
        guardrails: file.guardrails.clone(),
        list_digests: file.lists.iter().map(digest).collect(),
        exports,
        first_export_time: source.first_export_time(environment),
        has_name: source.has_name(),
        says_keep: source.says_keep,
        ..PlanFileRequest::default()
    })
}

/// Asks for the plan. It sends only those of the files' lists that the node asks for, because all together may not fit a request.
pub async fn plan(
    session: &Session,
    mut request: PlanFileRequest,
    file: &Definitions,
) -> Result<FilePlan, Failure> {
    let timeout = session.settings.request_timeout.max(MIN_TIMEOUT);
    let client = session.client.with_timeout(timeout);
    loop {
        let call = |channel, request| async move {
            ChangeServiceClient::new(channel)
                .max_decoding_message_size(MAX_PLAN_BYTES)
                .plan_file(request)
                .await
        };
        let plan: FilePlan = client.read(request.clone(), call).await?;
        if plan.needed_lists.is_empty() {
            return Ok(plan);
        }

        // Each round replaces a digest, so the rounds end.
        for key in plan.needed_lists {
            let digest = request.list_digests.remove(&key);
            let users = digest.and(file.lists.get(&key)).ok_or_else(|| {
                Failure::internal(format!(
                    "the node asks for the list of segment {key}, which it was not offered"
                ))
            })?;
            let keys = users.clone();
            request.lists.insert(key, Keys { keys });
        }
    }
}
