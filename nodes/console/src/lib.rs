//! The web console: server-rendered pages over the public API, called with the signed-in user's token.

#![forbid(unsafe_code)]
#![allow(clippy::needless_update, reason = "API messages gain fields over time")]

mod api;
mod assets;
mod consequences;
mod context;
mod form;
mod names;
mod outdated;
mod pages;
mod response;
mod router;
mod session;
mod sign_in;
mod ui;

use std::pin::Pin;
use std::sync::Arc;

pub use axum::http::{Request, Response};
pub use sign_in::identity::ClaimSettings;
pub use sign_in::oidc::OidcSettings;
use tonic::body::Body;

type Result<T, E = tonic::Status> = std::result::Result<T, E>;

/// An HTTP response in progress.
pub type Reply = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

/// What the console needs from the node that serves it.
pub trait Backend: Send + Sync {
    /// Serves a gRPC request, authorized only by its own headers.
    fn call(&self, request: Request<Body>) -> Reply;
    /// The cluster's time in Unix milliseconds.
    fn now_ms(&self) -> i64;
    /// The time by which tokens expire. It is ahead of the cluster's while a jump of the clock is unconfirmed.
    fn token_time_ms(&self) -> i64 {
        self.now_ms()
    }
    /// A secret that all nodes share, from which the cookie key is derived. Without it, sessions are valid in this process only.
    fn shared_secret(&self) -> Option<Vec<u8>>;
}

/// How the console is reached and who may sign in.
#[derive(Default)]
pub struct Settings {
    /// The origin that browsers use, as `https://flags.example`. Empty: the request's host.
    pub url: String,
    /// Browsers connect with TLS. The scheme of `url` overrides it.
    pub https: bool,
    /// Single sign-on.
    pub oidc: Option<OidcSettings>,
}

/// The console of one node.
pub struct Console {
    origin: Option<String>,
    https: bool,
    keys: session::Keys,
    oidc: Option<sign_in::oidc::Provider>,
}

impl Console {
    /// Checks the settings. Nothing is contacted before the first sign-in.
    ///
    /// # Errors
    /// Names the invalid setting.
    pub fn new(settings: Settings) -> Result<Self, String> {
        let origin = match url::Url::parse(&settings.url) {
            Ok(url)
                if matches!(url.scheme(), "http" | "https")
                    && matches!(url.path(), "/" | "/console" | "/console/") =>
            {
                Some(url.origin().ascii_serialization())
            }
            _ if settings.url.is_empty() => None,
            _ => {
                return Err(format!(
                    "console.url: '{}' is not an address like https://flags.example",
                    settings.url
                ));
            }
        };

        let https = origin
            .as_ref()
            .map_or(settings.https, |origin| origin.starts_with("https:"));
        let oidc = settings
            .oidc
            .map(|oidc| sign_in::oidc::Provider::new(oidc, origin.as_deref()))
            .transpose()?;

        let keys = session::Keys::new(https).map_err(|status| status.message().to_owned())?;
        Ok(Self {
            origin,
            https,
            keys,
            oidc,
        })
    }

    /// Sets how single sign-on reads the provider's tokens.
    #[must_use]
    pub fn with_claims(mut self, claims: ClaimSettings) -> Self {
        if let Some(provider) = &mut self.oidc {
            provider.claims = claims;
        }
        self
    }

    /// Answers a request whose path starts with `/console`.
    pub fn serve(self: Arc<Self>, request: Request<Body>, backend: Arc<dyn Backend>) -> Reply {
        Box::pin(async move { router::serve(&self, request, backend).await.map(Body::new) })
    }
}
