//! Streams the users of an experiment's result.
//!
//! The rows are computed first, so a slow reader never holds up the scans that results and decisions need.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use featureops_automation::results::freshen;
use featureops_core::access::grant::Grant;
use featureops_core::refusal;
use featureops_core::streaming::{Streamed, until_end};
use featureops_history::source::Progress;
use featureops_proto::v1::{Experiment, ExportUsersRequest, ExportUsersResponse};
use featureops_proto::{Collection, Name};
use featureops_serving::history::in_background;
use featureops_serving::host::Host;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// A reader who takes no message for this long loses the export, so that the next one gets its memory.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

type Sender = mpsc::Sender<Result<ExportUsersResponse, Status>>;

pub fn stream(
    host: &Arc<Host>,
    grant: Option<Arc<Grant>>,
    request: ExportUsersRequest,
) -> Streamed<ExportUsersResponse> {
    let (sender, receiver) = mpsc::channel(1);
    let shared = Arc::clone(host);
    tokio::spawn(async move {
        let progress = Arc::new(Progress::default());
        progress.leaves_core_free.store(true, Relaxed);
        let exported = Box::pin(export(
            shared,
            grant,
            request,
            Arc::clone(&progress),
            &sender,
        ));

        tokio::select! {
            sent = exported => {
                if let Err(status) = sent {
                    drop(sender.send(Err(status)).await);
                }
            }
            () = sender.closed() => progress.is_cancelled.store(true, Relaxed),
        }
    });

    until_end(host, ReceiverStream::new(receiver))
}

async fn export(
    host: Arc<Host>,
    grant: Option<Arc<Grant>>,
    request: ExportUsersRequest,
    progress: Arc<Progress>,
    sender: &Sender,
) -> Result<(), Status> {
    let name =
        Name::parse(&request.name, Collection::Experiments).map_err(refusal::bad_name("name"))?;
    let _memory = host.history.exports.acquire().await;
    Box::pin(freshen(&host.automation, name.environment, name.id)).await;

    let turn = Arc::clone(&host.history.queries).acquire_owned().await;
    let shared = Arc::clone(&host);
    let read = move || {
        let _turn = turn;
        let may_see = |other: &Experiment| {
            grant
                .as_ref()
                .is_none_or(|grant| grant.covers_flag(&other.flag))
        };

        let state = shared.replica.copy();
        shared
            .history
            .export_users(&state, shared.unit_key()?, &request, &may_see, progress)
    };
    let (summary, table) = in_background(&host, read)
        .await
        .map_err(Status::internal)??;

    let first = ExportUsersResponse {
        summary: Some(summary),
        columns: Vec::new(),
    };
    let batches = table.map(|columns| ExportUsersResponse {
        summary: None,
        columns,
    });

    for message in std::iter::once(first).chain(batches) {
        if sender
            .send_timeout(Ok(message), STALL_TIMEOUT)
            .await
            .is_err()
        {
            return Err(Status::deadline_exceeded(
                "the rows were not read for 30 seconds; export again, and read them without a pause",
            ));
        }
    }

    Ok(())
}
