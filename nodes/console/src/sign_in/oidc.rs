//! OpenID Connect: the authorization code flow with PKCE. A sign-in ends with an ordinary, expiring API token.

use std::io;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use featureops_proto::{timestamp, v1};
use futures_util::future::BoxFuture;
use openidconnect::core::{CoreAuthenticationFlow, CoreClient, CoreProviderMetadata};
use openidconnect::{
    AsyncHttpClient, AuthorizationCode, ClaimsVerificationError, ClientId, ClientSecret, CsrfToken,
    EndpointMaybeSet, EndpointNotSet, EndpointSet, HttpRequest, HttpResponse, IssuerUrl, Nonce,
    OAuth2TokenResponse as _, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, Scope,
    TokenResponse as _,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tokio::sync::Semaphore;
use tonic::{Code, Status};

use super::identity::{ClaimSettings, Identity, RoleMap};
use crate::Result;
use crate::api::Api;
use crate::context::Context;
use crate::session::{Cookie, Jar, Session, same_secret};

const TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const CONCURRENT_REQUESTS_MAX: usize = 8;

type Client = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;

/// The `oidc.*` settings, with their files read.
pub struct OidcSettings {
    pub issuer: String,
    pub client_id: String,
    /// Absent for a public client.
    pub client_secret: Option<String>,
    /// Issues and revokes users' tokens, and is used for nothing else.
    pub admin_token: String,
    /// As `group:sre=edit+operate,*@example.com=view`.
    pub roles: String,
}

/// Ties the provider's callback to the browser that started the sign-in.
#[derive(Serialize, Deserialize)]
struct Attempt {
    state: CsrfToken,
    nonce: Nonce,
    verifier: PkceCodeVerifier,
    next: String,
}

impl Cookie for Attempt {
    const NAME: &'static str = "oidc";
    const SECONDS: i64 = 600;
}

pub struct Provider {
    settings: OidcSettings,
    issuer: IssuerUrl,
    callback: RedirectUrl,
    roles: RoleMap,
    pub claims: ClaimSettings,
    http: Http,
}

impl Provider {
    pub fn new(settings: OidcSettings, origin: Option<&str>) -> Result<Self, String> {
        let origin =
            origin.ok_or("oidc.issuer needs console.url, the address that browsers use")?;
        let callback = RedirectUrl::new(format!("{origin}/console/sign-in/callback"))
            .map_err(|error| format!("console.url: {error}"))?;
        let issuer = IssuerUrl::new(settings.issuer.clone())
            .ok()
            .filter(|issuer| is_secure(issuer.url()));
        let issuer = issuer.ok_or("oidc.issuer must be an https:// URL, or http:// on loopback")?;
        if settings.client_id.is_empty() {
            return Err("oidc.issuer needs oidc.client_id".to_owned());
        }

        // Fails only if a provider is installed already.
        #[allow(deprecated, reason = "the whole binary uses ring for TLS")]
        let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
        let client = reqwest::Client::builder()
            .redirect(reqwest::redirect::Policy::none())
            .timeout(TIMEOUT)
            .build();

        let http = Http {
            client: client.map_err(|error| format!("oidc: {error}"))?,
            slots: Semaphore::new(CONCURRENT_REQUESTS_MAX),
        };

        Ok(Self {
            roles: RoleMap::parse(&settings.roles)?,
            claims: ClaimSettings::default(),
            settings,
            issuer,
            callback,
            http,
        })
    }

    /// Returns the provider's sign-in page.
    pub async fn begin(&self, cx: &Context, jar: &mut Jar<'_>, next: &str) -> Result<String> {
        let needs_groups = self.roles.needs_groups(&self.teams(cx).await?);
        let metadata = self.discover().await?;
        let groups = metadata
            .scopes_supported()
            .into_iter()
            .flatten()
            .find(|scope| scope.as_str() == "groups")
            .cloned();

        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let (url, state, nonce) = self
            .client(metadata)
            .authorize_url(
                CoreAuthenticationFlow::AuthorizationCode,
                CsrfToken::new_random,
                Nonce::new_random,
            )
            .add_scope(Scope::new("email".to_owned()))
            .add_scopes(groups.filter(|_| needs_groups))
            .add_scopes(self.claims.scopes.iter().cloned().map(Scope::new))
            .set_pkce_challenge(challenge)
            .url();

        jar.set(&Attempt {
            state,
            nonce,
            verifier,
            next: next.to_owned(),
        })?;

        Ok(url.into())
    }

    /// Starts the session and returns the page that the user first asked for.
    pub async fn finish(&self, cx: &Context, jar: &mut Jar<'_>) -> Result<String> {
        let attempt = jar
            .take::<Attempt>()
            .filter(|attempt| same_secret(attempt.state.secret(), cx.form.raw("state")));
        let Attempt {
            nonce,
            verifier,
            next,
            ..
        } = attempt.ok_or_else(|| {
            Status::unauthenticated(
                "This sign-in has expired or was started in another browser. Try again.",
            )
        })?;

        if let Some(error) = cx.form.get("error") {
            return Err(Status::unauthenticated(format!(
                "The identity provider declined the sign-in ({error})."
            )));
        }

        let teams = self.teams(cx).await?;
        let claims = self
            .claims(
                cx.form.text("code"),
                verifier,
                &nonce,
                self.roles.needs_groups(&teams),
            )
            .await?;

        let identity = Identity::of(&claims, &self.claims);
        let name = format!("tokens/{}", identity.token_id());
        let roles = match self.roles.admit(&identity, &claims, &teams) {
            Ok(roles) => roles,
            Err(rejection) => {
                // What they scheduled with a role that they have lost must not be applied.
                self.revoke(cx, name).await?;
                return Err(Status::permission_denied(rejection));
            }
        };

        let token = v1::Token {
            name,
            groups: identity.groups_in(&teams),
            expire_time: Some(timestamp(
                cx.token_time_ms.saturating_add(Session::SECONDS * 1_000),
            )),
            description: "Console single sign-on".to_owned(),
            ..featureops_proto::internal::roles::token_with(&roles, &[])
                .map_err(Status::permission_denied)?
        };

        jar.set(&Session {
            issued: true,
            ..Session::new(self.replace(cx, token).await?)?
        })?;

        Ok(next)
    }

    /// The session's token is replaced by one whose secret nobody has, so what the user scheduled stays valid.
    pub async fn sign_out(&self, cx: &Context) -> Result<()> {
        let name = match cx.read(v1::GetCallerRequest::default()).await {
            Err(status) if status.code() == Code::Unauthenticated => return Ok(()),
            caller => format!("tokens/{}", caller?.id),
        };
        let token = self
            .admin(cx)
            .call(v1::GetTokenRequest { name: name.clone() })
            .await
            .map_err(admin_failed)?;
        if !token.single_sign_on {
            return self.revoke(cx, name).await;
        }
        self.replace(cx, token).await.map(drop)
    }

    /// Returns the new secret.
    async fn replace(&self, cx: &Context, token: v1::Token) -> Result<String> {
        let admin = self.admin(cx);
        let earlier = admin
            .call(v1::GetTokenRequest {
                name: token.name.clone(),
            })
            .await;

        if earlier.is_ok_and(|earlier| !earlier.single_sign_on) {
            self.revoke(cx, token.name.clone()).await?;
        }
        let request = v1::CreateTokenRequest {
            token: Some(v1::Token {
                single_sign_on: true,
                ..token
            }),
            ..Default::default()
        };

        Ok(admin.call(request).await.map_err(admin_failed)?.secret)
    }

    async fn revoke(&self, cx: &Context, name: String) -> Result<()> {
        let admin = self.admin(cx);
        // Looking first keeps a rejected revocation out of the audit log.
        match admin.call(v1::GetTokenRequest { name: name.clone() }).await {
            Ok(_) => admin
                .call(v1::RevokeTokenRequest {
                    name,
                    ..Default::default()
                })
                .await
                .map(drop)
                .map_err(admin_failed),
            Err(status) if status.code() == Code::NotFound => Ok(()),
            Err(status) => Err(admin_failed(status)),
        }
    }

    async fn teams(&self, cx: &Context) -> Result<Vec<v1::Team>> {
        Ok(self
            .admin(cx)
            .call(v1::ListTeamsRequest {})
            .await
            .map_err(admin_failed)?
            .teams)
    }

    fn admin(&self, cx: &Context) -> Api {
        Api {
            token: self.settings.admin_token.clone(),
            ..cx.api.clone()
        }
    }

    /// Runs at every sign-in, so rotated signing keys work at once.
    async fn discover(&self) -> Result<CoreProviderMetadata> {
        CoreProviderMetadata::discover_async(self.issuer.clone(), &self.http)
            .await
            .map_err(failed)
    }

    fn client(&self, metadata: CoreProviderMetadata) -> Client {
        let id = self.settings.client_id.clone();
        let secret = self.settings.client_secret.clone();
        CoreClient::from_provider_metadata(
            metadata,
            ClientId::new(id),
            secret.map(ClientSecret::new),
        )
        .set_redirect_uri(self.callback.clone())
    }

    /// The verified ID token's claims, completed from the user info endpoint where a provider keeps them there.
    async fn claims(
        &self,
        code: String,
        verifier: PkceCodeVerifier,
        nonce: &Nonce,
        needs_groups: bool,
    ) -> Result<Map<String, Value>> {
        let client = self.client(self.discover().await?);
        let exchange = client
            .exchange_code(AuthorizationCode::new(code))
            .map_err(failed)?;
        let tokens = exchange
            .set_pkce_verifier(verifier)
            .request_async(&self.http)
            .await
            .map_err(failed)?;

        let id_token = tokens
            .id_token()
            .ok_or_else(|| Status::unavailable("The identity provider sent no ID token."))?;
        let audiences = self.claims.audiences.clone();
        let verifier = client
            .id_token_verifier()
            .set_other_audience_verifier_fn(move |other| audiences.contains(other));
        let verified = id_token.claims(&verifier, nonce).map_err(|error| match error {
            ClaimsVerificationError::InvalidAudience(cause) => Status::unavailable(format!(
                "Single sign-on failed: {cause}. An admin can add an audience of the same provider to oidc.audiences."
            )),
            other => failed(other),
        })?;

        if verified.audiences().len() > 1
            && verified
                .authorized_party()
                .is_some_and(|party| **party != self.settings.client_id)
        {
            return Err(Status::unauthenticated(
                "The ID token was issued to another application.",
            ));
        }

        // The library's typed claims leave out `groups`.
        let payload = URL_SAFE_NO_PAD
            .decode(id_token.to_string().split('.').nth(1).unwrap_or_default())
            .map_err(failed)?;
        let mut claims: Map<String, Value> = serde_json::from_slice(&payload).map_err(failed)?;
        let is_complete = Identity::of(&claims, &self.claims).is_complete(needs_groups);
        if let Some(url) = client.user_info_url().filter(|_| !is_complete) {
            let request = axum::http::Request::get(url.as_str()).header(
                "authorization",
                format!("Bearer {}", tokens.access_token().secret()),
            );

            let response = self
                .http
                .call(request.body(Vec::new()).map_err(failed)?)
                .await
                .map_err(failed)?;

            // An outage says nothing about the person, and missing claims would cost them their roles and their token.
            if matches!(response.status().as_u16(), 408 | 429 | 500..) {
                return Err(Status::unavailable(format!(
                    "The identity provider could not send your user info ({}). Try again.",
                    response.status()
                )));
            }

            // Without the profile scope some providers refuse; the ID token may still be enough.
            if !response.status().is_success() {
                return Ok(claims);
            }
            let info: Map<String, Value> =
                serde_json::from_slice(response.body()).map_err(failed)?;
            if info.get("sub") != claims.get("sub") {
                return Err(Status::unavailable(
                    "The identity provider's user info does not match its ID token.",
                ));
            }

            // A verification holds only for the address that it came with.
            if info
                .get("email")
                .is_some_and(|email| claims.get("email") != Some(email))
            {
                claims.remove("email_verified");
            }

            claims.extend(info);
        }

        Ok(claims)
    }
}

fn is_secure(url: &url::Url) -> bool {
    url.scheme() == "https"
        || (url.scheme() == "http"
            && matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]")))
}

fn failed(error: impl std::error::Error) -> Status {
    let causes: String = std::iter::successors(error.source(), |cause| cause.source())
        .flat_map(|cause| [": ".to_owned(), cause.to_string()])
        .collect();
    Status::unavailable(format!("Single sign-on failed: {error}{causes}"))
}

fn admin_failed(status: Status) -> Status {
    Status::unavailable(format!(
        "The console could not manage your token with oidc.token_file: {}",
        status.message()
    ))
}

struct Http {
    client: reqwest::Client,
    slots: Semaphore,
}

impl<'c> AsyncHttpClient<'c> for Http {
    type Error = io::Error;
    type Future = BoxFuture<'c, io::Result<HttpResponse>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(async move {
            let _slot = self.slots.acquire().await.map_err(io::Error::other)?;
            let request = reqwest::Request::try_from(request).map_err(io::Error::other)?;
            if !is_secure(request.url()) {
                return Err(io::Error::other(format!(
                    "{} does not use https",
                    request.url()
                )));
            }

            let mut received = self
                .client
                .execute(request)
                .await
                .map_err(io::Error::other)?;

            let mut response = HttpResponse::default();
            *response.status_mut() = received.status();
            response.headers_mut().clone_from(received.headers());
            while let Some(chunk) = received.chunk().await.map_err(io::Error::other)? {
                response.body_mut().extend_from_slice(&chunk);
                if response.body().len() > RESPONSE_BYTES_MAX {
                    return Err(io::Error::other("the response is larger than 1 MiB"));
                }
            }

            Ok(response)
        })
    }
}
