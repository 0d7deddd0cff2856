//! The token service. A secret is generated here, returned once, and never stored.

use std::sync::Arc;

use featureops_api::rpc::token_service_server::TokenService;
use featureops_core::access::{reports, secret};
use featureops_core::consequences::foresee;
use featureops_core::definition::token as definition;
use featureops_core::page::Page;
use featureops_core::refusal::Hinted as _;
use featureops_core::request::{Reply, required};
use featureops_core::sent::sent;
use featureops_core::{Write, refusal};
use featureops_proto::internal::person::stored_id;
use featureops_proto::internal::roles;
use featureops_proto::log::{self, entry};
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{
    CreateTokenRequest, CreateTokenResponse, GetTokenRequest, ListTokensRequest,
    ListTokensResponse, RevokeTokenRequest, RevokeTokenResponse, RotateTokenRequest,
    RotateTokenResponse, Token, TokenDependent, UpdateTokenRequest, token_dependent,
};
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::consequences::{Finding, Kind};
use tonic::{Request, Response, Status};

use super::uses;

/// The service.
pub struct Tokens(pub Arc<Host>);

/// The id in a token's name, which may hold an address. The name is changed to its stored spelling.
pub(super) fn id_of(name: &mut String) -> Result<String, Status> {
    // Names are written to the log and the audit trail, even when the command is rejected.
    if featureops_text::secret::key_id(name).is_some() {
        return Err(
            refusal::invalid("name", "", "is a token's secret; use its name")
                .hint("see 'featureops token list'"),
        );
    }

    let id = name
        .strip_prefix("tokens/")
        .map(stored_id)
        .filter(|id| !id.is_empty())
        .ok_or_else(|| {
            refusal::invalid("name", name.as_str(), "is not of the form tokens/{token}")
        })?;
    *name = format!("tokens/{id}");
    Ok(id)
}

/// The key ids of all secrets of a token that work.
pub(crate) fn key_ids(token: &Token) -> Vec<String> {
    let earlier = token.earlier_secrets.iter().map(|secret| &secret.key_id);
    earlier.chain([&token.key_id]).cloned().collect()
}

fn with_dependents(state: &State, id: &str) -> Option<Token> {
    let token = state.token(id)?;
    Some(Token {
        dependents: state.token_dependents(id, &key_ids(&token)),
        ..token
    })
}

fn widened(before: &Token, after: &Token) -> Option<Finding> {
    let widening = roles::widening(before, after)?;
    Some(Finding {
        subject: after.name.clone(),
        flag: String::new(),
        kind: Kind::TokenWidened {
            reach: widening.reach,
            is_named: widening.is_named,
        },
    })
}

impl Tokens {
    /// Adds when each secret was last used.
    async fn used(&self, token: Token) -> Token {
        reports::flush(&self.0).await;
        uses::with_uses(&self.0, &uses::coverage(&self.0), token)
    }
}

pub(super) fn no_entropy(error: std::io::Error) -> Status {
    Status::unavailable(format!(
        "no entropy for a secret: {error}; nothing was written: try again"
    ))
}

pub(super) fn new_secret(host: &Host) -> Result<secret::Made, Status> {
    secret::make(host.entropy.as_ref()).map_err(no_entropy)
}

#[tonic::async_trait]
impl TokenService for Tokens {
    async fn create_token(
        &self,
        request: Request<CreateTokenRequest>,
    ) -> Reply<CreateTokenResponse> {
        let (from, request) = sent(request);
        let mut token = definition(required(request.token, "token")?);
        if token.roles.contains(&Role::Browser.into()) && !request.sees_all_flags {
            token.client_flags_only = true;
        }
        let id = id_of(&mut token.name)?;
        let made = new_secret(&self.0)?;
        let command = entry::Command::CreateToken(log::CreateToken {
            token: Some(token),
            secret_hash: made.hash,
            key_id: made.key_id.clone(),
            overlap_seconds: None,
        });

        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        let token = self.0.write(write, |state, _| state.token(&id)).await?;

        // A repeated request got its first reply: the token has the secret of that answer, not this one.
        let is_shown = !request.validate_only && token.key_id == made.key_id;
        let secret = if is_shown { made.text } else { String::new() };
        let key_id = if request.validate_only {
            String::new()
        } else {
            token.key_id.clone()
        };

        Ok(Response::new(CreateTokenResponse {
            token: Some(Token { key_id, ..token }),
            secret,
        }))
    }

    async fn update_token(&self, request: Request<UpdateTokenRequest>) -> Reply<Token> {
        let (from, request) = sent(request);
        let mut token = definition(required(request.token, "token")?);
        let id = id_of(&mut token.name)?;
        let before = self.0.replica.read(|state| state.token(&id));
        let widened = before.and_then(|before| widened(&before, &token));
        foresee(widened);

        let command = entry::Command::CreateToken(log::CreateToken {
            token: Some(token),
            ..log::CreateToken::default()
        });

        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |state, _| with_dependents(state, &id))
            .await
            .map(Response::new)
    }

    async fn rotate_token(
        &self,
        request: Request<RotateTokenRequest>,
    ) -> Reply<RotateTokenResponse> {
        let (from, mut request) = sent(request);
        let id = id_of(&mut request.name)?;
        let made = new_secret(&self.0)?;
        let command = entry::Command::CreateToken(log::CreateToken {
            token: Some(Token {
                name: request.name,
                expire_time: request.expire_time,
                ..Token::default()
            }),
            secret_hash: made.hash,
            key_id: made.key_id.clone(),
            overlap_seconds: Some(request.overlap_seconds),
        });

        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        let token = self.0.write(write, |state, _| state.token(&id)).await?;

        // A repeated request gets its first reply, whose secret was another.
        let is_shown = !request.validate_only && token.key_id == made.key_id;
        Ok(Response::new(RotateTokenResponse {
            token: Some(self.used(token).await),
            secret: if is_shown { made.text } else { String::new() },
        }))
    }

    async fn get_token(&self, request: Request<GetTokenRequest>) -> Reply<Token> {
        let mut request = request.into_inner();
        let id = id_of(&mut request.name)?;
        let token = self.0.replica.read(|state| with_dependents(state, &id));
        let token = token.ok_or_else(|| refusal::not_found("name", &request.name))?;
        Ok(Response::new(self.used(token).await))
    }

    async fn list_tokens(&self, request: Request<ListTokensRequest>) -> Reply<ListTokensResponse> {
        let request = request.into_inner();
        let page = Page::of(request.page_size, &request.page_token, &["tokens"])?;
        let read = |after: &str, limit| self.0.replica.read(|state| state.tokens(after, limit));
        let key = |token: &Token| token.name.trim_start_matches("tokens/").to_owned();
        let (tokens, next_page_token) = page.read(read, key);

        reports::flush(&self.0).await;
        let coverage = uses::coverage(&self.0);
        let with_uses = |token| uses::with_uses(&self.0, &coverage, token);
        let tokens = tokens.into_iter().map(with_uses).collect();
        Ok(Response::new(ListTokensResponse {
            tokens,
            next_page_token,
        }))
    }

    async fn revoke_token(
        &self,
        request: Request<RevokeTokenRequest>,
    ) -> Reply<RevokeTokenResponse> {
        let (from, mut request) = sent(request);
        let id = id_of(&mut request.name)?;
        let token = self.0.replica.read(|state| state.token(&id));
        let key_ids = token.as_ref().map(key_ids).unwrap_or_default();
        let teams = self.0.replica.read(|state| state.teams_listing(&id));
        let revoke = log::RevokeToken { name: request.name };
        let command = if request.disable_authentication {
            entry::Command::RevokeLastToken(revoke)
        } else {
            entry::Command::RevokeToken(revoke)
        };

        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |state, _| {
                let mut dependents = state.token_dependents(&id, &key_ids);
                dependents.retain(|dependent| dependent.will_fail);
                let kept = state.teams_listing(&id);
                let left = teams.iter().filter(|team| !kept.contains(team));
                dependents.extend(left.map(|team| TokenDependent {
                    kind: token_dependent::Kind::Team.into(),
                    name: format!("teams/{team}"),
                    will_fail: true,
                    ..TokenDependent::default()
                }));
                Some(RevokeTokenResponse { dependents })
            })
            .await
            .map(Response::new)
    }
}
