//! Streams a backup of the current state piece by piece, and records it in the log.
//!
//! The state is frozen while the stream lasts, so anything that changes meanwhile is held twice. Only one
//! stream runs at a time, and the middleware ends a stalled one like any other response. Shutdown ends the
//! stream, but an operator's drain does not.

use std::sync::Arc;

use featureops_api::rpc::backup_service_server::BackupService;
use featureops_core::definition::backup as noted;
use featureops_core::limits::BACKUP_FRAMES_MAX;
use featureops_core::refusal::Failure;
use featureops_core::request::{Reply, required};
use featureops_core::sent::sent;
use featureops_core::streaming::{Streamed, until_end};
use featureops_core::{Write, refusal};
use featureops_proto::log::{self, entry};
use featureops_proto::v1::backup_frame::Frame;
use featureops_proto::v1::{
    BackupFrame, BackupHead, BackupRecord, BackupTail, RecordBackupRequest, StreamBackupRequest,
};
use featureops_proto::{timestamp, timestamp_if_set};
use featureops_serving::host::Host;
use featureops_state::State;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::backup::cut::Cutter;
use crate::backup::history::Copier;
use crate::backup::{FORMAT, Sum, encoded};
use crate::services::person;

/// The service.
pub struct Backups(pub Arc<Host>);

#[tonic::async_trait]
impl BackupService for Backups {
    type StreamBackupStream = Streamed<BackupFrame>;

    async fn stream_backup(
        &self,
        request: Request<StreamBackupRequest>,
    ) -> Reply<Self::StreamBackupStream> {
        let caller = person(&self.0, &request)?.id;
        let host = Arc::clone(&self.0);
        let asked = *request.get_ref();
        let local = asked.local;
        let with_unit_key = asked.with_unit_key.unwrap_or(true);
        let with_history = asked.with_history.unwrap_or(true);

        host.goes_on()?;
        let Ok(permit) = Arc::clone(&host.backups).try_acquire_owned() else {
            return Err(Failure::Overloaded(
                "another backup is already running on this node".to_owned(),
            )
            .into());
        };

        let key = if with_unit_key {
            Some(unit_key(&host)?)
        } else {
            None
        };

        if !local {
            host.replica.current().await.map_err(|failure| match failure {
                Failure::NotLeader(why) => Failure::NotLeader(format!(
                    "{why}; use --local (local: true) to back up this node's state, which may lack recent \
                     changes"
                )),
                other => other,
            })?;
        }

        // In the log, an absent field means that the part was left out.
        let logged = StreamBackupRequest {
            with_unit_key: with_unit_key.then_some(true),
            local,
            with_history: with_history.then_some(true),
        };
        let audited = audit(
            Arc::clone(&host),
            request.map(|_| RecordBackupRequest::default()),
            logged,
        );

        if local {
            // A local backup must not wait for a leader.
            tokio::spawn(audited);
        } else {
            audited.await;
        }

        let health = host.replica.health();
        let state = host.replica.member().frozen();
        if !state.is_initialized() {
            return Err(refusal::not_now(
                "the cluster is not initialized yet, so there is nothing to back up",
            ));
        }

        let head = BackupHead {
            format: FORMAT,
            cluster: state.cluster().to_owned(),
            node: health.node,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            feature_level: state.feature_level(),
            position: state.position(),
            log_time: timestamp_if_set(state.log_time_ms()),
            create_time: Some(timestamp(host.clock.unix_ms())),
            unit_key_id: state.unit_key_id(),
            has_unit_key: key.is_some(),
            has_history: with_history,
        };

        let (sender, receiver) = mpsc::channel(BACKUP_FRAMES_MAX);
        tracing::info!(
            caller,
            position = head.position,
            with_unit_key,
            with_history,
            "streaming a backup"
        );

        tokio::spawn(stream(Arc::clone(&host), state, head, key, sender, permit));
        Ok(Response::new(until_end(
            &self.0,
            ReceiverStream::new(receiver),
        )))
    }

    async fn record_backup(&self, request: Request<RecordBackupRequest>) -> Reply<BackupRecord> {
        let (from, request) = sent(request);
        let backup = noted(required(request.backup, "backup")?);
        let command = entry::Command::NoteBackup(log::NoteBackup {
            backup: Some(backup),
            streamed: None,
        });
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |state, _| state.last_backup().cloned())
            .await
            .map(Response::new)
    }
}

/// Records who asks for the cluster's secrets. A cluster that cannot take writes must still give its backup.
async fn audit(host: Arc<Host>, request: Request<RecordBackupRequest>, asked: StreamBackupRequest) {
    let (from, _) = sent(request);
    let command = entry::Command::NoteBackup(log::NoteBackup {
        backup: None,
        streamed: Some(asked),
    });
    if let Err(status) = host
        .write(Write::new(&from, "", false, command), |_, _| Some(()))
        .await
    {
        tracing::warn!(
            cause = status.message(),
            "the audit log may lack the request for a backup"
        );
    }
}

/// The cluster's unit key, if it may be disclosed.
fn unit_key(host: &Host) -> Result<Vec<u8>, Status> {
    if !host.answers_in_secret() {
        return Err(refusal::not_now(
            "with_unit_key: the unit key would be sent over the network in plain text; configure \
             certificates (tls.cert, tls.key), or pass --with-unit-key=false and copy unit.key over a \
             secure channel (restore --unit-key)",
        ));
    }
    // This also reports why the key is missing or wrong.
    host.unit_key()?;
    let bytes = host
        .keys
        .bytes()
        .map_err(|error| refusal::not_now(format!("the unit key cannot be read: {error}")))?;
    let bytes = bytes.ok_or_else(|| refusal::not_now("this node does not export its unit key"))?;
    Ok(bytes.to_vec())
}

/// Sends every frame as fast as the client reads.
async fn stream(
    host: Arc<Host>,
    state: Arc<State>,
    head: BackupHead,
    key: Option<Vec<u8>>,
    sender: mpsc::Sender<Result<BackupFrame, Status>>,
    permit: OwnedSemaphorePermit,
) {
    let mut sum = Sum::default();
    let send = async |frame: Frame, sum: &mut Sum| {
        let frame = BackupFrame { frame: Some(frame) };
        sum.add(&encoded(&frame));
        sender.send(Ok(frame)).await.is_ok()
    };

    let mut copier = head
        .has_history
        .then(|| Copier::new(Arc::clone(&host), &state));
    if !send(Frame::Head(head), &mut sum).await {
        return;
    }
    let Some(mut cutter) = beside(&host, move || Cutter::new(state)).await else {
        return;
    };
    loop {
        let cut = beside(&host, move || {
            let piece = cutter.piece();
            (cutter, piece)
        });

        // A stream without its tail is incomplete, which its reader reports.
        let Some((back, piece)) = cut.await else {
            return;
        };
        cutter = back;
        let Some(piece) = piece else { break };
        if !send(Frame::Piece(piece), &mut sum).await {
            return;
        }
    }

    if let Some(key) = key
        && !send(Frame::UnitKey(key), &mut sum).await
    {
        return;
    }

    let (bytes, pieces, digest) = cutter.finish();
    while let Some(active_copier) = &mut copier
        && let Some(piece) = tokio::select! {
            piece = active_copier.piece() => piece,
            () = sender.closed() => return,
        }
    {
        if !send(Frame::History(piece), &mut sum).await {
            return;
        }
    }

    let tail = BackupTail {
        bytes,
        pieces,
        digest,
        sha256: sum.finish(),
        history: copier.map(Copier::finish),
    };

    let _ = sender
        .send(Ok(BackupFrame {
            frame: Some(Frame::Tail(tail)),
        }))
        .await;

    drop(permit);
}

/// Runs off the event loop, without queuing behind other heavy work because each piece is short.
async fn beside<T: Send + 'static>(
    host: &Host,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, receiver) = oneshot::channel();
    host.compute
        .run(Box::new(move || drop(sender.send(work()))))
        .await;
    receiver.await.ok()
}
