//! The nodes that a relay follows. All its calls go to the one whose rules it is following.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use featureops_actors::supervisor::idle;
use featureops_api::rpc::relay_service_client::RelayServiceClient;
use featureops_proto::v1::{ReportRelayRequest, ReportRelayResponse};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::gateway::ToNode;

const MAX_RULES_BYTES: usize = 256 << 20;
const REPORT_TIMEOUT: Duration = Duration::from_secs(20);
/// A lasting problem is logged this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// At most this many different problems are logged in that time.
const MAX_WARNINGS: usize = 64;

type TokenSource = Arc<dyn Fn() -> Option<MetadataValue<Ascii>> + Send + Sync>;

pub struct Upstream {
    nodes: Vec<(String, Channel)>,
    bearer: RwLock<Option<MetadataValue<Ascii>>>,
    token_source: Option<TokenSource>,
    /// How often the relay has moved to the next node.
    moves: watch::Sender<usize>,
    /// The recent warnings, with their times.
    warnings: Mutex<BTreeMap<String, Instant>>,
}

impl Upstream {
    /// `nodes` are URLs with their channels.
    #[must_use]
    pub fn new(nodes: Vec<(String, Channel)>, bearer: Option<MetadataValue<Ascii>>) -> Self {
        Self {
            nodes,
            bearer: RwLock::new(bearer),
            token_source: None,
            moves: watch::Sender::new(0),
            warnings: Mutex::default(),
        }
    }

    /// `source` is asked every second, and may block. While it gives nothing, the last token stays in use.
    #[must_use]
    pub fn reloading(
        self,
        source: impl Fn() -> Option<MetadataValue<Ascii>> + Send + Sync + 'static,
    ) -> Self {
        Self {
            token_source: Some(Arc::new(source)),
            ..self
        }
    }

    pub(super) async fn reload_token(&self) {
        let Some(source) = self.token_source.clone() else {
            return;
        };
        let Ok(Some(bearer)) = idle(tokio::task::spawn_blocking(move || source())).await else {
            return;
        };
        let earlier = self.bearer.write().replace(bearer.clone());
        if earlier != Some(bearer) {
            tracing::info!(
                "the token file has changed; using the key {}",
                self.key_id()
            );
        }
    }

    /// The public part of the token's secret. Empty without a token.
    pub(super) fn key_id(&self) -> String {
        let bearer = self.bearer.read();
        let key_id = bearer
            .as_ref()
            .and_then(|bearer| featureops_text::secret::key_id(bearer.to_str().ok()?));
        key_id.unwrap_or_default().to_owned()
    }

    pub(super) fn len(&self) -> usize {
        self.nodes.len()
    }

    fn node(&self) -> Option<&(String, Channel)> {
        self.nodes
            .get(self.moves.borrow().checked_rem(self.nodes.len())?)
    }

    pub(super) fn url(&self) -> &str {
        self.node().map_or("", |(url, _)| url)
    }

    pub(super) fn move_on(&self) {
        self.moves.send_modify(|moves| *moves += 1);
    }

    pub(super) fn client(&self) -> Result<RelayServiceClient<ToNode>, Status> {
        let (_, channel) = self
            .node()
            .ok_or_else(|| Status::invalid_argument("the relay has no upstream address"))?;
        let client = RelayServiceClient::new(ToNode(channel.clone()));
        Ok(client.max_decoding_message_size(MAX_RULES_BYTES))
    }

    /// Logs a failed call, unless the same words were logged lately.
    pub(super) fn warn(&self, problem: String) {
        let mut recent = self.warnings.lock();
        recent.retain(|_, time| time.elapsed() < WARNING_INTERVAL);
        if recent.len() < MAX_WARNINGS && !recent.contains_key(&problem) {
            tracing::warn!("{problem}");
            recent.insert(problem, Instant::now());
        }
    }

    pub(super) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(bearer) = &*self.bearer.read() {
            request
                .metadata_mut()
                .insert("authorization", bearer.clone());
        }
        request
    }

    /// Ends early if the relay leaves the node meanwhile.
    pub(super) async fn report(
        &self,
        report: ReportRelayRequest,
    ) -> Result<ReportRelayResponse, Status> {
        let mut moves = self.moves.subscribe();
        let mut client = self.client()?;
        let answered = async {
            tokio::select! {
                answer = client.report_relay(self.request(report)) => answer.map(tonic::Response::into_inner),
                _ = moves.changed() => Err(Status::unavailable("no answer came before the relay lost contact with the node")),
            }
        };
        idle(within(REPORT_TIMEOUT, answered)).await
    }
}

pub(super) async fn within<T>(
    time: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let late = |_| {
        Err(Status::deadline_exceeded(format!(
            "no answer within {:.1} s",
            time.as_secs_f64()
        )))
    };
    tokio::time::timeout(time, call).await.unwrap_or_else(late)
}

/// A failure with its deepest cause, which for a connection says more than "transport error".
pub(super) fn describe(status: &Status) -> String {
    let causes = std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    causes
        .last()
        .map_or_else(|| status.message().to_owned(), ToString::to_string)
}
