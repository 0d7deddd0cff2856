//! `flagd.sync.v1`: the whole set of flags, for clients that evaluate by themselves; at once, then at every change.
//!
//! ```text
//!   State ── read, export ──> document, once per publication and scope ──> every stream that sees the same
//! ```
//!
//! A document is made of State as it is then, which is never older than the publication it answers for; what State is
//! ahead comes again with its own publication. A client that takes 4 MiB a message, as most do by default, has to be told
//! to take more, or to ask for a part by a selector: the node says so in its log when a document grows beyond.

mod catalog;
mod document;
pub(crate) mod journal;
mod provider_rules;
mod providers;
pub mod user_sets;

use std::sync::Arc;

use featureops_api::flagd::sync::v1::flag_sync_service_server::FlagSyncService;
use featureops_api::flagd::sync::v1::{
    FetchAllFlagsRequest, FetchAllFlagsResponse, GetMetadataRequest, GetMetadataResponse,
    SyncFlagsRequest, SyncFlagsResponse,
};
use featureops_core::publish::publisher::Published;
use featureops_core::request::Reply;
use featureops_core::streaming::{Streamed, until_drain};
use featureops_core::{refusal, usage};
use prost_types::Struct;
use tokio::sync::mpsc::{self, Sender};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use self::providers::Provider;
use crate::cache::{Latest, Slots};
use crate::fronts::changes::Follower;
use crate::fronts::context::Overlay;
use crate::fronts::events::{expired, expiry};
use crate::fronts::in_process;
use crate::fronts::outcome::bad_selector;
use crate::fronts::selector::Scope;
use crate::host::Host;
use crate::services::relay;

/// What clients of gRPC take in one message by default.
const CLIENT_BYTES_DEFAULT: usize = 4 << 20;

/// The service.
#[derive(Clone)]
pub struct Sync(pub Arc<Host>);

/// The documents that were made, by who sees them.
#[derive(Default)]
pub struct Documents {
    made: Latest<Scope, Arc<str>>,
    catalogs: Slots<Scope, catalog::Catalog>,
    user_sets: user_sets::Store,
    /// By environment.
    pub(crate) for_relays: Slots<String, relay::Catalog>,
    pub(crate) relayed_counts: relay::AddedCounts,
    pub(super) clients: in_process::Clients,
    pub(crate) overtaken: in_process::OvertakenReads,
    pub(crate) mismatches: super::mismatches::Mismatches,
}

impl Documents {
    /// The document of this scope, of this publication or a later one.
    ///
    /// # Errors
    /// The export panicked.
    pub async fn get(
        &self,
        host: &Arc<Host>,
        scope: &Scope,
        of: &Arc<Published>,
    ) -> Result<Arc<str>, Status> {
        usage::synced(host, scope.select(of).environments());
        let made = self
            .made
            .get(scope, of.registry.revision(), Self::make(host, scope))
            .await?;
        Ok(Arc::clone(&*made))
    }

    async fn make(host: &Arc<Host>, scope: &Scope) -> Result<Arc<str>, Status> {
        let exporter = Arc::clone(host);
        let wanted = scope.clone();
        let export = move || {
            let published = Arc::clone(&exporter.publisher.load());
            document::export(&exporter, &wanted, &published)
        };

        let document: Arc<str> = host.beside(export).await?.into();
        if document.len() > CLIENT_BYTES_DEFAULT {
            tracing::warn!(
                bytes = document.len(),
                selector = scope.selector().text(),
                "a sync document exceeds the clients' default message size limit; raise the limit, or use \
                 selectors"
            );
        }

        Ok(document)
    }
}

impl Sync {
    fn scope<T>(
        &self,
        request: Request<T>,
        selector: impl Fn(T) -> String,
    ) -> Result<Scope, Status> {
        let (metadata, extensions, message) = request.into_parts();
        let scope = self
            .0
            .fronts
            .scope(metadata.as_ref(), &extensions, &selector(message));
        scope.map_err(|fault| bad_selector(&fault))
    }
}

/// The attributes that override every context. A relay has its node's.
fn static_context(host: &Host) -> Struct {
    Overlay::of(host).values().clone()
}

#[tonic::async_trait]
impl FlagSyncService for Sync {
    type SyncFlagsStream = Streamed<SyncFlagsResponse>;

    async fn sync_flags(&self, request: Request<SyncFlagsRequest>) -> Reply<Self::SyncFlagsStream> {
        let is_own_sdk = request.get_ref().provider_id == OWN_SDK;
        let version = request.metadata().get("featureops-sync");
        let takes_status = is_own_sdk && version.is_some_and(|version| version == "2");
        let provider = Provider::of(&request).filter(|_| takes_status);
        let warns_of_splits = in_process::is_node_js(request.metadata());
        let scope = self.scope(request, |message| message.selector)?;
        // A featureops provider that got flagd's document would give users other variants than a node does.
        if is_own_sdk && provider.is_none() {
            return Err(refusal::failed_precondition(
                "PROVIDER_TOO_OLD",
                "this featureops provider is too old for the server; upgrade the SDK",
            ));
        }

        let host = Arc::clone(&self.0);
        let (sender, receiver) = mpsc::channel(1);
        match provider {
            Some(provider) => tokio::spawn(run_with_heartbeat(host, scope, provider, sender)),
            None => {
                let follower = Follower::new(Arc::clone(&host), scope);
                tokio::spawn(run(host, follower, warns_of_splits, sender))
            }
        };
        Ok(Response::new(until_drain(
            &self.0,
            ReceiverStream::new(receiver),
            None,
        )))
    }

    async fn fetch_all_flags(
        &self,
        request: Request<FetchAllFlagsRequest>,
    ) -> Reply<FetchAllFlagsResponse> {
        let provider = Provider::of(&request);
        let scope = self.scope(request, |message| message.selector)?;
        if let Some(provider) = provider {
            let flag_configuration = provider.test_file(&self.0, &scope).await?;
            return Ok(Response::new(FetchAllFlagsResponse { flag_configuration }));
        }

        let published = Arc::clone(&self.0.publisher.load());
        let document = self
            .0
            .fronts
            .documents
            .get(&self.0, &scope, &published)
            .await?;
        Ok(Response::new(FetchAllFlagsResponse {
            flag_configuration: document.as_ref().to_owned(),
        }))
    }

    async fn get_metadata(
        &self,
        _request: Request<GetMetadataRequest>,
    ) -> Reply<GetMetadataResponse> {
        if self.0.fronts.settings.disable_sync_metadata {
            return Err(Status::unimplemented("metadata endpoint disabled"));
        }
        Ok(Response::new(GetMetadataResponse {
            metadata: Some(static_context(&self.0)),
        }))
    }
}

/// The `provider_id` of the featureops providers.
const OWN_SDK: &str = "featureops-sdk";

async fn run_with_heartbeat(
    host: Arc<Host>,
    scope: Scope,
    provider: Provider,
    sender: Sender<Result<SyncFlagsResponse, Status>>,
) {
    let deadline = host
        .fronts
        .settings
        .stream_deadline
        .map(|deadline| Instant::now() + deadline);
    let ended = tokio::select! {
        ended = provider.run(&host, &scope, &sender) => ended,
        () = expiry(deadline) => Err(expired()),
    };
    if let Err(status) = ended {
        let _ = sender.send(Err(status)).await;
    }
}

async fn run(
    host: Arc<Host>,
    mut follower: Follower,
    mut warns_of_splits: bool,
    sender: Sender<Result<SyncFlagsResponse, Status>>,
) {
    let deadline = host
        .fronts
        .settings
        .stream_deadline
        .map(|deadline| Instant::now() + deadline);

    let sync_context = static_context(&host);
    let mut stream = in_process::Stream::open(&host, follower.scope().clone());
    let mut sent: Option<Arc<str>> = None;
    loop {
        // A place first: who reads slowly gets the newest document, not every one.
        let Ok(place) = sender.reserve().await else {
            return;
        };
        match host
            .fronts
            .documents
            .get(&host, follower.scope(), follower.told())
            .await
        {
            Ok(document) => {
                if sent.as_ref() != Some(&document) {
                    let flag_configuration = document.as_ref().to_owned();
                    place.send(Ok(SyncFlagsResponse {
                        flag_configuration,
                        sync_context: Some(sync_context.clone()),
                    }));

                    if warns_of_splits {
                        warns_of_splits =
                            !in_process::warn_of_splits(&host, Arc::clone(&document)).await;
                    }
                    sent = Some(document);
                    stream.warn();
                }
            }
            Err(status) => return place.send(Err(status)),
        }

        let environments = follower
            .scope()
            .select(follower.told())
            .environments()
            .to_vec();

        tokio::select! {
            () = usage::keep_synced(&host, environments) => {}
            () = sender.closed() => return,
            () = expiry(deadline) => {
                let _ = sender.send(Err(expired())).await;
                return;
            }
            _ = follower.next() => {}
        }
    }
}
