//! A simulated client: real gRPC over the simulated network, with a deadline on every call.
//!
//! The simulated TCP does not retransmit, so a response lost in a partition never arrives. After a deadline
//! the connection is dropped and the outcome is unknown, as for a real client.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use featureops_proto::ErrorCode;
use hyper_util::rt::TokioIo;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Request, Response, Status};
use tonic_types::StatusExt as _;

use crate::trace::Trace;

/// The node's client port.
pub const PORT: u16 = 7400;
/// How long a call may take.
pub const DEADLINE: Duration = Duration::from_millis(3_000);

/// Metadata of an answer that may be stale.
const STALE: &str = "featureops-stale";

/// The error for a request that will never be answered because the state machine halted.
pub const GIVEN_UP: &str = "given up";

/// Whether clients stop retrying because the state machine halted. Clones share it.
#[derive(Clone, Default)]
pub struct GivenUp(Arc<AtomicBool>);

impl GivenUp {
    /// Makes clients stop retrying.
    pub fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Whether clients have stopped retrying.
    #[must_use]
    pub fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The outcome of a call.
#[derive(Debug, Clone, PartialEq)]
pub enum Answer<T> {
    /// Succeeded.
    Ok(T),
    /// Rejected permanently, with the reason.
    Refused(String),
    /// The outcome is unknown; retry.
    Unknown(String),
}

impl<T> Answer<T> {
    /// The value, on success.
    pub fn ok(self) -> Option<T> {
        match self {
            Self::Ok(value) => Some(value),
            _ => None,
        }
    }
}

/// One client.
pub struct Caller {
    /// Its host name.
    pub name: String,
    /// The principal that it claims to be.
    pub principal: String,
    /// How long a call may take.
    pub deadline: Duration,
    trace: Trace,
    node: String,
    /// Whether the last response was marked as possibly stale.
    pub was_stale: bool,
    /// Whether the last error came from the node itself, not from the transport.
    pub was_own_fault: bool,
    /// Nodes to fail over to, in order.
    nodes: Vec<String>,
    channel: Option<Channel>,
    /// Whether retrying is pointless.
    pub given_up: GivenUp,
}

impl Caller {
    /// A client that calls `node`.
    #[must_use]
    pub fn new(name: &str, principal: &str, node: &str, trace: Trace) -> Self {
        Self {
            name: name.to_owned(),
            principal: principal.to_owned(),
            deadline: DEADLINE,
            trace,
            node: node.to_owned(),
            was_stale: false,
            was_own_fault: false,
            nodes: Vec::new(),
            channel: None,
            given_up: GivenUp::default(),
        }
    }

    /// Adds nodes to fail over to when a call gets no response.
    #[must_use]
    pub fn with(mut self, nodes: Vec<String>) -> Self {
        self.nodes = nodes;
        self
    }

    /// Number of the machine that the next call goes to.
    #[must_use]
    pub fn machine(&self) -> u64 {
        self.node
            .rsplit('-')
            .next()
            .and_then(|number| number.parse().ok())
            .unwrap_or(0)
    }

    fn turn(&mut self) {
        self.channel = None;
        let place = self.nodes.iter().position(|node| *node == self.node);
        let next = place.map_or(0, |place| place.saturating_add(1)) % self.nodes.len().max(1);
        if let Some(node) = self.nodes.get(next) {
            self.node.clone_from(node);
        }
    }

    /// The next calls go to another node.
    pub fn move_to(&mut self, node: &str) {
        if self.node != node {
            node.clone_into(&mut self.node);
            self.channel = None;
        }
    }

    /// The channel to its node.
    pub fn channel(&mut self) -> Option<Channel> {
        if self.channel.is_none() {
            let node = self.node.clone();
            let endpoint = Endpoint::from_shared(format!("http://{node}:{PORT}")).ok()?;
            let connector = tower::service_fn(move |_: Uri| {
                let node = node.clone();
                async move {
                    turmoil::net::TcpStream::connect((node.as_str(), PORT))
                        .await
                        .map(TokioIo::new)
                }
            });
            self.channel = Some(endpoint.connect_with_connector_lazy(connector));
        }
        self.channel.clone()
    }

    /// Makes one call, and writes it into the trace.
    pub async fn call<Q, A, F, R>(&mut self, what: &str, request: Q, act: F) -> Answer<A>
    where
        A: std::fmt::Debug,
        F: FnOnce(Channel, Request<Q>) -> R,
        R: Future<Output = Result<Response<A>, Status>>,
    {
        let answer = self.call_opaque(what, request, act).await;
        self.trace
            .note("content", format_args!("{} {what} {answer:?}", self.name));
        answer
    }

    /// Like [`Caller::call`], for a response with nondeterministic data such as memory usage. Only its kind
    /// is traced.
    pub async fn call_opaque<Q, A, F, R>(&mut self, what: &str, request: Q, act: F) -> Answer<A>
    where
        F: FnOnce(Channel, Request<Q>) -> R,
        R: Future<Output = Result<Response<A>, Status>>,
    {
        let Some(channel) = self.channel() else {
            return Answer::Unknown("no endpoint".to_owned());
        };
        let mut request = Request::new(request);
        if let Ok(principal) = self.principal.parse() {
            request
                .metadata_mut()
                .insert("featureops-principal", principal);
        }

        // The workloads mean each of their writes, whatever another one has under way.
        let yes = MetadataValue::from_static("yes");
        request.metadata_mut().insert("featureops-confirm", yes);

        self.trace.note("ask", format_args!("{} {what}", self.name));
        self.was_own_fault = false;
        let answer = match tokio::time::timeout(self.deadline, act(channel, request)).await {
            Ok(Ok(response)) => {
                self.was_stale = response.metadata().contains_key(STALE);
                Answer::Ok(response.into_inner())
            }
            Ok(Err(status)) => {
                // Transport errors have a source.
                let is_fault = matches!(status.code(), Code::Internal | Code::Unknown);
                self.was_own_fault = is_fault && std::error::Error::source(&status).is_none();
                judge(&status)
            }
            Err(_) => Answer::Unknown("deadline".to_owned()),
        };

        if matches!(answer, Answer::Unknown(_)) {
            self.turn();
        }
        let kind = match &answer {
            Answer::Ok(_) => "ok",
            Answer::Refused(_) => "refused",
            Answer::Unknown(_) => "unknown",
        };

        self.trace
            .note("answer", format_args!("{} {what} {kind}", self.name));
        match answer {
            Answer::Unknown(_) if self.given_up.get() => Answer::Refused(GIVEN_UP.to_owned()),
            answer => answer,
        }
    }
}

fn judge<T>(status: &Status) -> Answer<T> {
    let reason = status.get_details_error_info().map(|info| info.reason);
    let text = format!("{:?} {}", status.code(), status.message());
    match (status.code(), reason) {
        (
            Code::Unavailable
            | Code::Unknown
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Internal,
            _,
        ) => Answer::Unknown(text),
        (_, Some(reason)) if ErrorCode::parse(&reason).is_some() => Answer::Refused(reason),
        (Code::ResourceExhausted, _) => Answer::Unknown(text),
        _ => Answer::Refused(text),
    }
}
