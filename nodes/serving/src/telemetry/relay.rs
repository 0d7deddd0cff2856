//! Sends telemetry to the leader. One node must see every value of a cumulative series, and every span of a trace.
//!
//! Of a batch of spans, the leader gets only those that it must join. The node that received the batch counts the others.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use featureops_cluster::peer::relay::{RelayHandler, RelayReply};
use featureops_telemetry::{Collector, Compression, ForLeader, Format, Joined, Signal};
use prost::Message as _;
use tonic::{Code, Status};

use super::receivers::Sender;
use crate::host::Host;

/// A telemetry request that a follower has authorized and forwards to the leader, with its body still compressed.
#[derive(Clone, PartialEq, prost::Message)]
struct Relayed {
    #[prost(bytes = "vec", tag = "1")]
    body: Vec<u8>,
    #[prost(bool, tag = "2")]
    remote_write: bool,
    #[prost(bool, tag = "3")]
    json: bool,
    #[prost(bool, tag = "4")]
    gzip: bool,
    #[prost(bool, tag = "5")]
    snappy: bool,
    #[prost(string, optional, tag = "6")]
    environment: Option<String>,
    /// Whether the sender's token works only in the environments listed in `allowed`.
    #[prost(bool, tag = "7")]
    limited: bool,
    #[prost(string, repeated, tag = "8")]
    allowed: Vec<String>,
    #[prost(bool, tag = "10")]
    logs: bool,
    /// In place of the body. The answer is then a [`Joined`].
    #[prost(message, optional, tag = "11")]
    spans: Option<ForLeader>,
}

impl Relayed {
    fn from_sender(sender: &Sender) -> Self {
        Self {
            environment: sender.environment.clone(),
            limited: sender.allowed.is_some(),
            allowed: sender.allowed.clone().unwrap_or_default(),
            ..Self::default()
        }
    }
}

pub(super) fn is_follower(host: &Host) -> bool {
    let health = host.replica.health();
    health.leader.is_some_and(|leader| leader != health.node)
}

/// Forwards a telemetry request to the leader, and returns the body of its response.
pub(super) async fn send(sender: Sender, format: Format, body: Bytes) -> Result<Vec<u8>, Status> {
    if format.signal == Signal::Traces {
        return send_spans(&sender, format, body).await;
    }

    let message = Relayed {
        body: body.into(),
        remote_write: format.signal == Signal::RemoteWrite,
        json: format.json,
        logs: format.signal == Signal::Logs,
        gzip: format.compression == Compression::Gzip,
        snappy: format.compression == Compression::Snappy,
        ..Relayed::from_sender(&sender)
    };
    call(&sender.host, message).await
}

async fn send_spans(sender: &Sender, format: Format, body: Bytes) -> Result<Vec<u8>, Status> {
    let telemetry = &sender.host.telemetry;

    // The leader turns down a sample that is thinner than its own. It always takes all traces.
    for one_in in [telemetry.one_in.load(Relaxed), 1] {
        let body = body.clone();
        let divide = move |_: &Sender| Collector::divide(format, &body, one_in);
        let (spans, rest) = sender.decode(telemetry.admit().await?, divide).await?;
        let message = Relayed {
            spans: Some(spans),
            ..Relayed::from_sender(sender)
        };

        let answer = call(&sender.host, message).await?;
        let joined = Joined::decode(answer.as_slice())
            .map_err(|error| Status::internal(error.to_string()))?;
        telemetry.one_in.store(joined.one_in, Relaxed);
        if joined.is_taken {
            let finish = move |sender: &Sender| {
                sender.in_scope(|collector, scope| collector.finish(scope, &rest, joined))
            };
            let permit = telemetry.admission.resume().await?;
            return Ok(format.response(&sender.decode(permit, finish).await?));
        }
    }
    Err(Status::unavailable(
        "the leader did not accept the spans; send them again later",
    ))
}

async fn call(host: &Host, message: Relayed) -> Result<Vec<u8>, Status> {
    let reply = host.replica.member().relay(message.encode_to_vec());
    drop(message);
    let reply = reply
        .ok_or_else(|| Status::unavailable("the cluster has no leader; send it again later"))?;
    reply.await.map_err(|status| match status.code() {
        Code::InvalidArgument | Code::OutOfRange => status,
        _ => Status::unavailable(format!(
            "the leader did not accept the telemetry ({}); send it again later",
            status.message()
        )),
    })
}

async fn receive(host: Option<Arc<Host>>, message: Vec<u8>) -> Result<Vec<u8>, Status> {
    let Some(host) = host.filter(|host| !is_follower(host)) else {
        return Err(Status::unavailable("the leader has changed"));
    };
    host.accepts_writes()?;
    let request = Relayed::decode(Bytes::from(message))
        .map_err(|error| Status::internal(error.to_string()))?;
    let format = Format {
        signal: match (request.remote_write, request.logs) {
            (true, _) => Signal::RemoteWrite,
            (_, true) => Signal::Logs,
            _ => Signal::Metrics,
        },
        json: request.json,
        compression: match (request.gzip, request.snappy) {
            (true, _) => Compression::Gzip,
            (_, true) => Compression::Snappy,
            _ => Compression::None,
        },
    };

    let allowed = request.limited.then_some(request.allowed);
    let sender = Sender {
        host,
        allowed,
        environment: request.environment,
    };

    let Some(spans) = request.spans else {
        return sender.receive_here(format, request.body.into()).await;
    };
    let join =
        move |sender: &Sender| sender.in_scope(|collector, scope| collector.join(scope, &spans));
    let permit = sender.host.telemetry.admit().await?;
    Ok(sender.decode(permit, join).await?.encode_to_vec())
}

pub(super) fn handler(host: &Arc<Host>) -> RelayHandler {
    let host = Arc::downgrade(host);
    Arc::new(move |message: Vec<u8>| -> RelayReply { Box::pin(receive(host.upgrade(), message)) })
}
