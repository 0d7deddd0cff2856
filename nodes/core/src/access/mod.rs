//! Authentication and authorization. Every request is checked here once, before its body is read.
//!
//! ```text
//!   path ──> rules: required roles, and whether anonymous calls are allowed      not in the table: not found
//!   authorization: Bearer fo_..  ──> keys (published by the state machine) ──> Grant: name, roles, scope
//!   no token in the cluster, listeners on loopback ──> open: callers name themselves
//!   no token sent ──> evaluation in the environments that a setting has opened; otherwise UNAUTHENTICATED
//!                                      │
//!              scope: the names in the request are checked against a scoped token
//! ```
//!
//! The evaluation path neither waits nor locks. Secrets never appear in logs, errors or metrics; only the
//! public key id does.

pub mod caller;
pub mod console;
pub mod grant;
pub mod proxy;
pub mod rates;
pub mod recovery;
mod refused;
pub mod reports;
pub mod rules;
pub mod secret;
pub mod sightings;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::http::{HeaderMap, HeaderValue, Uri, header};
use featureops_proto::log::TokenRecord;
use featureops_proto::v1::token::Role;
use featureops_state::State;
use grant::Grant;
use parking_lot::Mutex;
use rates::{Bucket, Peers, Rate};
use rules::{Kind, Rule, Strangers};
use tonic::Status;

use crate::limits::Limits;
use crate::refusal;

/// An alternative to `authorization` for OFREP clients.
const API_KEY: &str = "x-api-key";
const CREATE_TOKEN: &str = "/featureops.v1.TokenService/CreateToken";
/// How often a stream's token is rechecked.
const STANDING_INTERVAL: Duration = Duration::from_secs(1);

/// Environments that callers without a token may evaluate in, once a token exists.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Anonymous {
    /// None of them.
    #[default]
    Nowhere,
    /// All of them.
    Everywhere,
    /// Only these, which may be none.
    In(Vec<String>),
}

/// A token as the node keeps it.
struct Key {
    secret_hash: Vec<u8>,
    grant: Arc<Grant>,
    /// It was issued at a sign-in with a password, and only the console may use it.
    is_session: bool,
}

/// By key id.
type Keys = BTreeMap<String, Key>;

/// The result of admitting a request.
#[derive(Clone)]
pub enum Admitted {
    /// Access is open, with no restrictions to check.
    Open,
    /// A token's grant, or the anonymous grant for evaluation.
    Granted(Arc<Grant>),
}

/// The time of a request.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    /// Log time, by which tokens expire.
    pub log_ms: i64,
    /// Monotonic time, for rate limits.
    pub monotonic_ms: u64,
}

/// A node's access control.
pub struct Access {
    keys: ArcSwap<Keys>,
    revision: AtomicU64,
    /// The node is reachable only from this machine.
    loopback: bool,
    /// What anonymous callers may evaluate; `None` for everything.
    strangers: Option<Arc<Grant>>,
    /// Local programs need a token for `/metrics` too.
    metrics_need_token: bool,
    passwords: console::PasswordSettings,
    writes: Rate,
    events: Rate,
    /// Rate limits for invalid tokens, by source address.
    wrong: Mutex<Peers>,
    refused: Mutex<refused::Window>,
    sightings: sightings::Sightings,
    progress: tokio::sync::Mutex<reports::Progress>,
    /// In a relay, the environment whose tokens it knows.
    pub(crate) relayed: std::sync::OnceLock<String>,
}

impl Access {
    /// Starts without tokens. `loopback` says whether all listeners are on loopback.
    #[must_use]
    pub fn new(anonymous: &Anonymous, loopback: bool, limits: &Limits) -> Self {
        let strangers = match anonymous {
            Anonymous::Everywhere => None,
            Anonymous::Nowhere => Some(Vec::new()),
            Anonymous::In(environments) => Some(environments.clone()),
        };

        Self {
            keys: ArcSwap::default(),
            revision: AtomicU64::new(0),
            loopback,
            strangers: strangers.map(|environments| Arc::new(Grant::stranger(environments))),
            metrics_need_token: true,
            passwords: console::PasswordSettings::default(),
            writes: Rate::per_second(limits.writes_per_second),
            events: Rate::per_second(limits.fact_requests_per_second),
            wrong: Mutex::new(Peers::default()),
            refused: Mutex::default(),
            sightings: sightings::Sightings::default(),
            progress: tokio::sync::Mutex::default(),
            relayed: std::sync::OnceLock::new(),
        }
    }

    /// Sets whether local programs need a token for `/metrics`, once tokens exist.
    #[must_use]
    pub fn with_metrics_token(self, metrics_need_token: bool) -> Self {
        Self {
            metrics_need_token,
            ..self
        }
    }

    /// The access rule for a request to `path`; `None` if there is no such path.
    ///
    /// A request through a proxy gets no right that rests only on its coming from this machine.
    #[must_use]
    pub fn rule_for(&self, path: &str, is_proxied: bool) -> Option<Rule> {
        let rule = *rules::of(path)?;
        let needs_token =
            rule.strangers == Strangers::Loopback && (is_proxied || self.metrics_need_token);
        Some(if needs_token {
            Rule {
                strangers: Strangers::Never,
                ..rule
            }
        } else {
            rule
        })
    }

    /// Authenticates and authorizes a request that came through a proxy.
    ///
    /// # Errors
    /// Those of [`Self::admit`], and PERMISSION_DENIED for an attempt to create the first token.
    pub fn admit_proxied(
        &self,
        uri: &Uri,
        headers: &HeaderMap,
        peer: Option<IpAddr>,
        now: Now,
    ) -> Result<Admitted, Status> {
        let rule = self.rule_for(uri.path(), true);
        match self.admit(rule.as_ref(), uri, headers, peer, now) {
            Ok(Admitted::Open) if uri.path() == CREATE_TOKEN => Err(proxy::first_token_refused()),
            result => result,
        }
    }

    /// Loads the current tokens, keeping the last use and rate limiters of those that remain.
    pub fn publish(&self, state: &State) {
        let secrets = Vec::from_iter(state.token_secrets());
        // A node whose passwords are off also refuses the sessions that they have started.
        let sessions = if self.passwords.are_on {
            Vec::from_iter(state.session_secrets())
        } else {
            Vec::new()
        };

        let secrets = secrets.iter().map(|record| (&**record, false));
        self.publish_keys(secrets.chain(sessions.iter().map(|record| (record, true))));
    }

    /// Changes whenever the tokens may have.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    pub(crate) fn publish_records<'r>(&self, records: impl Iterator<Item = &'r TokenRecord>) {
        self.publish_keys(records.map(|record| (record, false)));
    }

    /// Takes each secret with whether it is a session's.
    fn publish_keys<'r>(&self, records: impl Iterator<Item = (&'r TokenRecord, bool)>) {
        let before = self.keys.load();
        let keys = records.filter_map(|(record, is_session)| {
            let grant = Grant::of(record)?;
            let grant = match before.get(&record.key_id) {
                Some(key) if key.grant.has_rights_of(&grant) && key.grant.ends_like(&grant) => {
                    Arc::clone(&key.grant)
                }
                Some(key) => {
                    grant.used(key.grant.last_use_ms());
                    Arc::new(grant)
                }
                None => Arc::new(grant),
            };
            Some((
                record.key_id.clone(),
                Key {
                    secret_hash: record.secret_hash.clone(),
                    grant,
                    is_session,
                },
            ))
        });
        self.keys.store(Arc::new(keys.collect()));
        self.revision.fetch_add(1, Ordering::Release);
    }

    /// Whether callers name themselves: there is no token, and only this machine reaches the node.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.loopback && self.keys.load().is_empty()
    }

    /// Whether there is a token in the cluster.
    #[must_use]
    pub fn has_tokens(&self) -> bool {
        !self.keys.load().is_empty()
    }

    /// Authenticates and authorizes a request.
    ///
    /// # Errors
    /// UNAUTHENTICATED, PERMISSION_DENIED or RESOURCE_EXHAUSTED; INVALID_ARGUMENT for a token in a place that
    /// gets logged.
    pub fn admit(
        &self,
        rule: Option<&Rule>,
        uri: &Uri,
        headers: &HeaderMap,
        peer: Option<IpAddr>,
        now: Now,
    ) -> Result<Admitted, Status> {
        if uri.query().is_some_and(|query| {
            query
                .split('&')
                .any(|pair| holds_token(pair) && !self.is_public_key(uri.path(), pair))
        }) {
            return Err(refusal::token_in_query());
        }

        if rule.is_some_and(|rule| rule.strangers == Strangers::Always) {
            return Ok(Admitted::Open);
        }
        let keys = self.keys.load();
        let known = match (shown(uri.path(), headers)?, ticket(uri)) {
            (Some(shown), _) => secret::read(shown).and_then(|(key_id, secret_hash)| {
                keys.get(key_id)
                    .filter(|key| secret::same(&key.secret_hash, &secret_hash))
            }),
            (None, Some(ticket)) => ticket
                .split_once('.')
                .and_then(|(key_id, _)| keys.get(key_id))
                .filter(|key| secret::same(key.grant.ticket().as_bytes(), ticket.as_bytes())),
            (None, None) => return self.stranger(rule),
        };

        let Some(Key { grant, .. }) = known.filter(|key| !key.is_session) else {
            // If the node has no tokens, as while it waits to join, ignore a presented one or a proxy's own
            // credentials.
            let admitted = if keys.is_empty() {
                self.stranger(rule).ok()
            } else {
                None
            };

            return admitted.ok_or_else(|| self.wrong(peer, now));
        };

        if grant.is_expired(now.log_ms) {
            return Err(refusal::unauthenticated(
                "TOKEN_EXPIRED",
                format!(
                    "token '{}' has expired, or its secret was rotated; ask an admin for a new secret",
                    grant.id()
                ),
            ));
        }

        self.admit_grant(rule, grant, now)
    }

    /// Authorizes the request of a caller whose secret is valid.
    fn admit_grant(
        &self,
        rule: Option<&Rule>,
        grant: &Arc<Grant>,
        now: Now,
    ) -> Result<Admitted, Status> {
        if let Some(rule) = rule {
            self.check(rule, grant, now)?;
        }
        if grant.used(now.log_ms) {
            self.sightings.announce();
        }
        Ok(Admitted::Granted(Arc::clone(grant)))
    }

    /// Whether a part of a query is the write key that a tracking pixel or RudderStack's browser library puts there. Every visitor can read a
    /// browser's token anyway, and an unknown one opens nothing.
    fn is_public_key(&self, path: &str, pair: &str) -> bool {
        use crate::paths::{BEACON, PIXEL, SOURCE_CONFIG};
        let key = pair.strip_prefix("writeKey=").and_then(secret::read);
        ([BEACON, SOURCE_CONFIG].contains(&path.trim_end_matches('/')) || path.starts_with(PIXEL))
            && key.is_some_and(|(id, _)| {
                self.keys
                    .load()
                    .get(id)
                    .is_none_or(|key| key.grant.roles().contains(&Role::Browser))
            })
    }

    fn stranger(&self, rule: Option<&Rule>) -> Result<Admitted, Status> {
        if self.is_open() {
            return Ok(Admitted::Open);
        }
        match rule.map(|rule| rule.strangers) {
            Some(Strangers::Always) => Ok(Admitted::Open),
            Some(Strangers::Loopback) if self.loopback => Ok(Admitted::Open),
            Some(Strangers::Evaluate) => match &self.strangers {
                None => Ok(Admitted::Open),
                Some(grant) if grant.names_environments() => {
                    Ok(Admitted::Granted(Arc::clone(grant)))
                }
                Some(_) => Err(no_token()),
            },
            _ => Err(no_token()),
        }
    }

    fn check(&self, rule: &Rule, grant: &Grant, now: Now) -> Result<(), Status> {
        // Where the request names its environment, the check of its scope looks at the role there. Otherwise its handler may.
        let is_checked_later = matches!(rule.at, rules::At::Names(_) | rules::At::Anywhere);
        if !(is_checked_later && grant.has_somewhere(rule.roles)) {
            check_roles(rule, grant)?;
        }
        let (bucket, rate, what): (&Mutex<Bucket>, _, _) = match rule.kind() {
            Kind::Read => return Ok(()),
            Kind::Write => (&grant.writes, self.writes, "writes"),
            Kind::Fact => (&grant.events, self.events, "event requests"),
        };

        match bucket.lock().take(rate, now.monotonic_ms) {
            Ok(()) => Ok(()),
            Err(wait) => {
                let message = format!(
                    "token '{}' is limited to {} {what} per second",
                    grant.id(),
                    rate.a_second()
                );

                Err(refusal::too_many(message, wait))
            }
        }
    }

    /// The error for an unknown token. Repeated attempts are rate-limited and learn nothing more.
    fn wrong(&self, peer: Option<IpAddr>, now: Now) -> Status {
        if let Some(peer) = peer
            && let Err(wait) = self.wrong.lock().take(peer, now.monotonic_ms)
        {
            return refusal::too_many("too many invalid tokens from this address".to_owned(), wait);
        }
        let at_relay = self
            .relayed
            .get()
            .map(|name| format!(", or it is not for {name}, which this relay serves"));
        let message = "unknown token: it is revoked, mistyped or from another cluster".to_owned();
        refusal::unauthenticated("TOKEN_UNKNOWN", message + &at_relay.unwrap_or_default())
    }

    /// When a secret was last used on this process; 0: never. [`reports`] takes that to the cluster's record.
    #[must_use]
    pub fn last_use_ms(&self, key_id: &str) -> i64 {
        self.keys
            .load()
            .get(key_id)
            .map_or(0, |key| key.grant.last_use_ms())
    }

    /// Whether a grant is still valid.
    #[must_use]
    pub fn holds(&self, grant: &Grant, log_ms: i64) -> bool {
        let is_current = || {
            self.keys
                .load()
                .get(grant.key_id())
                .is_some_and(|key| key.grant.has_rights_of(grant) && !key.grant.is_expired(log_ms))
        };
        grant.is_stranger() || is_current()
    }

    /// Rechecks an admitted request after this node may have learned of new tokens.
    ///
    /// # Errors
    /// The grant is no longer valid, or a token is now required.
    pub fn still_admits(
        &self,
        grant: Option<&Grant>,
        rule: Option<&Rule>,
        log_ms: i64,
    ) -> Result<(), Status> {
        match grant {
            Some(grant) if self.holds(grant, log_ms) => Ok(()),
            Some(grant) => Err(lapsed(grant)),
            None => self.stranger(rule).map(drop),
        }
    }

    /// Waits until anonymous callers are no longer admitted, as when the first token is created.
    pub async fn closed(&self, rule: Option<&Rule>) {
        while self.stranger(rule).is_ok() {
            tokio::time::sleep(STANDING_INTERVAL).await;
        }
    }

    /// Waits until a grant is no longer valid, polling once a second.
    pub async fn revoked(&self, grant: &Grant, log_ms: impl Fn() -> i64) {
        while self.holds(grant, log_ms()) {
            // A rotation has replaced the stream's own grant.
            if let Some(key) = self.keys.load().get(grant.key_id()) {
                key.grant.used(log_ms());
            }
            tokio::time::sleep(STANDING_INTERVAL).await;
        }
    }
}

/// The token that a request presents, in any supported form.
fn shown<'a>(path: &str, headers: &'a HeaderMap) -> Result<Option<&'a str>, Status> {
    let mut given = headers.get_all(header::AUTHORIZATION).iter();
    let Some(value) = given.next() else {
        let key = headers.get(API_KEY).filter(|_| path.starts_with("/ofrep/"));
        return Ok(key.and_then(|key| key.to_str().ok()));
    };
    if given.next().is_some() {
        let message = "authorization: sent more than once; send one token".to_owned();
        return Err(refusal::unauthenticated("TOKEN_UNKNOWN", message));
    }
    let text = value.to_str().unwrap_or("?");
    let bearer = text
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    Ok(Some(bearer.map_or(text, |(_, token)| token.trim())))
}

/// A browser's event source cannot send a header, so its address has a ticket.
fn ticket(uri: &Uri) -> Option<&str> {
    let query = uri
        .query()
        .filter(|_| uri.path() == crate::paths::OFREP_EVENTS)?;
    query
        .split('&')
        .find_map(|pair| pair.strip_prefix("ticket="))
}

/// Removes the token from the headers, so that later code cannot leak it.
pub fn hide(headers: &mut HeaderMap) {
    let is_ours = |value: &HeaderValue| {
        value
            .as_bytes()
            .windows(secret::PREFIX.len())
            .any(|part| part == secret::PREFIX.as_bytes())
    };
    for name in [header::AUTHORIZATION.as_str(), API_KEY] {
        if headers.get_all(name).iter().any(is_ours) {
            headers.remove(name);
        }
    }
}

/// Whether a query contains a token. Proxies log URLs.
fn holds_token(query: &str) -> bool {
    query.split('&').any(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        ["token", "access_token", "api_key", "authorization"]
            .iter()
            .any(|bad| name.eq_ignore_ascii_case(bad))
            || secret::read(value).is_some()
    })
}

/// The error for a revoked or expired grant.
#[must_use]
pub fn lapsed(grant: &Grant) -> Status {
    let message = format!("token '{}' was revoked or has expired", grant.id());
    refusal::unauthenticated("TOKEN_UNKNOWN", message)
}

/// The error for a missing token.
#[must_use]
pub fn no_token() -> Status {
    refusal::unauthenticated(
        "TOKEN_MISSING",
        "a token is needed: send authorization: Bearer fo_... (--token, FEATUREOPS_TOKEN); an admin can \
         create one with 'featureops token create'"
            .to_owned(),
    )
}

/// As [`check_roles`], with the roles that the token has in one environment.
pub fn check_roles_in(rule: &Rule, grant: &Grant, environment: &str) -> Result<(), Status> {
    let adds = |role: &Role| {
        featureops_proto::internal::token::adds(grant.environment_roles(), *role, environment)
    };
    if rule.roles.iter().any(adds) {
        Ok(())
    } else {
        check_roles(rule, grant)
    }
}

pub fn check_roles(rule: &Rule, grant: &Grant) -> Result<(), Status> {
    if !rule.roles.iter().any(|role| grant.has(*role)) {
        let needed: Vec<String> = rule.roles.iter().map(|role| role_text(*role)).collect();
        return Err(refusal::permission_denied(
            "ROLE_MISSING",
            format!(
                "token '{}' lacks the required role: this needs {}, and the token has {}",
                grant.id(),
                needed.join(" or "),
                grant.roles_text()
            ),
        ));
    }
    Ok(())
}

/// A role's name, such as `edit`.
#[must_use]
pub fn role_text(role: Role) -> String {
    role.as_str_name().to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_in_a_url_is_detected_by_name_and_by_format() {
        let secret = format!("fo_{}_{}", "0".repeat(16), "a".repeat(64));
        for query in [
            "token=x",
            "a=1&Access_Token=y",
            &format!("x={secret}"),
            "token",
        ] {
            assert!(holds_token(query), "{query}");
        }
        for query in [
            "verbose",
            "selector=token",
            "flagConfigEtag=fo_1",
            "page_token=x",
        ] {
            assert!(!holds_token(query), "{query}");
        }
    }

    #[test]
    fn only_our_token_is_removed() {
        let mut headers = HeaderMap::new();
        headers.insert("authorization", HeaderValue::from_static("Basic eDp5"));
        headers.insert("x-api-key", HeaderValue::from_static("fo_secret"));
        hide(&mut headers);
        assert!(headers.contains_key("authorization") && !headers.contains_key("x-api-key"));
    }
}
