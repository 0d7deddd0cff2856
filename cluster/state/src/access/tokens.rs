//! Access tokens: each principal's name and permissions. Only a hash of the secret is stored.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_proto::internal::roles::reaches_all_teams;
use featureops_proto::log::TokenRecord;
use featureops_proto::v1::principal::Kind;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{EarlierSecret, Principal, Token};
use featureops_proto::{timestamp, timestamp_if_set, unix_ms};

use crate::State;
use crate::replay::levels;
use crate::state::{Key, key};

/// How long what a person scheduled or requested stays valid after their last session has ended.
const SESSION_RIGHTS_MS: i64 = 90 * 86_400_000;
/// Maximum tokens, including expired ones.
pub const MAX_TOKENS: usize = 4_096;
/// Environments that one token names.
pub const MAX_TOKEN_ENVIRONMENTS: usize = 16;
/// Bytes of a token's description.
pub const MAX_TOKEN_DESCRIPTION_BYTES: usize = 512;
/// Bytes of a secret's hash: SHA-256.
pub const SECRET_HASH_BYTES: usize = 32;
/// Hexadecimal digits of the secret's public part.
pub const KEY_ID_DIGITS: usize = 16;

/// The feature level from which a token can rotate its secret, and have the role `scan`.
pub(crate) const ROTATION_LEVEL: u32 = levels::TOKEN_ROTATION;

/// By name.
pub type Tokens = BTreeMap<String, Arc<TokenRecord>>;

/// The name of a token.
pub fn token_name(id: &str) -> String {
    format!("tokens/{id}")
}

/// The log time at which it expires; `None` if it never does.
#[must_use]
pub fn expire_ms(definition: &Token) -> Option<i64> {
    definition.expire_time.as_ref().map(unix_ms)
}

/// Whether it is an unscoped admin token without expiry, which can create any other token.
pub fn is_whole_admin(record: &TokenRecord) -> bool {
    let Some(definition) = &record.definition else {
        return false;
    };
    definition.roles.contains(&(Role::Admin as i32))
        && definition.environments.is_empty()
        && definition.flag_prefix.is_empty()
        && definition.expire_time.is_none()
}

/// Why a token does not admit a node to the cluster.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum JoinRefused<'a> {
    /// No token has this key id.
    Unknown,
    /// It has another role.
    Role(&'a TokenRecord),
    /// It has expired.
    Expired(&'a TokenRecord),
}

impl State {
    /// The token with this key id, if it currently allows joining. The caller must compare the secret's hash.
    ///
    /// # Errors
    /// It does not allow joining.
    pub fn join_token(&self, key_id: &str) -> Result<&TokenRecord, JoinRefused<'_>> {
        let found = self.tokens.values().find(|record| record.key_id == key_id);
        let (record, definition) = found
            .and_then(|record| Some((record.as_ref(), record.definition.as_ref()?)))
            .ok_or(JoinRefused::Unknown)?;
        if !definition.roles.contains(&(Role::Join as i32)) {
            return Err(JoinRefused::Role(record));
        }
        if self.is_expired(definition) {
            return Err(JoinRefused::Expired(record));
        }
        Ok(record)
    }

    /// Whether the principal's token currently has a role on a flag, by the same rules as the API. Always
    /// true while no tokens exist.
    pub(crate) fn may(&self, who: &Principal, role: Role, flag: &Key) -> bool {
        if self.tokens.is_empty() || who.kind() == Kind::System {
            return true;
        }
        let token = self
            .tokens
            .get(&who.id)
            .and_then(|held| held.definition.as_ref());

        let is_recent = |token: &Token| {
            expire_ms(token)
                .is_some_and(|end_ms| self.log_time_ms() < end_ms.saturating_add(SESSION_RIGHTS_MS))
        };

        let stands =
            |token: &&Token| !self.is_expired(token) || token.single_sign_on && is_recent(token);
        let Some(token) = token.filter(|token| who.verified && stands(token)) else {
            return false;
        };
        let has = |role: Role| token.roles.contains(&(role as i32));
        let is_in = token.environments.is_empty() || token.environments.contains(&flag.0);
        let has_role = has(role) || has(Role::Admin) || (role == Role::Edit && has(Role::Agent));
        let has_role = has_role
            || featureops_proto::internal::token::adds(&token.environment_roles, role, &flag.0);
        let is_owned = || {
            flag.1.is_empty()
                || !self.is_limited(who)
                || reaches_all_teams(&token.all_teams_roles, role, &flag.0)
                || self.is_owned_by(&self.teams_of(who), &flag.1)
        };

        has_role && is_in && flag.1.starts_with(&token.flag_prefix) && is_owned()
    }

    /// Whether someone may ask for a change to a flag, because they view its environment and edit the flag in another.
    #[must_use]
    pub fn may_request(&self, who: &Principal, (environment, flag): &(String, String)) -> bool {
        let token = self
            .tokens
            .get(&who.id)
            .and_then(|held| held.definition.as_ref());
        self.feature_level() >= crate::access::teams::LEVEL
            && token.is_some_and(|token| {
                (token.environments.is_empty() || token.environments.contains(environment))
                    && token.environment_roles.iter().any(|environment_role| {
                        self.may(who, Role::Edit, &key(&environment_role.environment, flag))
                    })
            })
    }

    /// Whether a token has been without any right for this long.
    pub(crate) fn has_lapsed(&self, record: &TokenRecord, for_ms: i64) -> bool {
        let end_ms = record.definition.as_ref().and_then(|token| {
            Some(expire_ms(token)?.saturating_add(if token.single_sign_on {
                SESSION_RIGHTS_MS
            } else {
                0
            }))
        });
        end_ms.is_some_and(|end_ms| end_ms.saturating_add(for_ms) <= self.log_time_ms())
    }

    /// The log time from which on what the principal scheduled is no longer applied. `None`: there is no such time.
    #[must_use]
    pub fn rights_end_ms(&self, who: &Principal) -> Option<i64> {
        let token = self.tokens.get(&who.id)?.definition.as_ref()?;
        Some(expire_ms(token)?.saturating_add(if token.single_sign_on {
            SESSION_RIGHTS_MS
        } else {
            0
        }))
    }

    /// All stored tokens, by name.
    pub fn token_records(&self) -> impl Iterator<Item = &Arc<TokenRecord>> {
        self.tokens.values()
    }

    /// One record for each secret. A secret from before a rotation appears as a copy of its token that expires earlier.
    pub fn token_secrets(&self) -> impl Iterator<Item = Cow<'_, TokenRecord>> {
        self.tokens.values().flat_map(|record| {
            let earlier = record.earlier_secrets.iter().map(|secret| {
                let definition = record.definition.clone().map(|token| Token {
                    expire_time: Some(timestamp(secret.expire_ms)),
                    ..token
                });

                Cow::Owned(TokenRecord {
                    token: record.token.clone(),
                    definition,
                    secret_hash: secret.secret_hash.clone(),
                    key_id: secret.key_id.clone(),
                    ..TokenRecord::default()
                })
            });

            earlier.chain([Cow::Borrowed(record.as_ref())])
        })
    }

    /// Whether any token exists, in which case every caller needs one.
    #[must_use]
    pub fn has_tokens(&self) -> bool {
        !self.tokens.is_empty()
    }

    /// A token with its output fields, except those about its uses.
    #[must_use]
    pub fn token(&self, id: &str) -> Option<Token> {
        self.tokens.get(id).map(|record| self.token_message(record))
    }

    /// Tokens whose id is above `after`, by id.
    #[must_use]
    pub fn tokens(&self, after: &str, limit: usize) -> Vec<Token> {
        use std::ops::Bound::{Excluded, Unbounded};
        let above = self.tokens.range::<str, _>((Excluded(after), Unbounded));
        above
            .take(limit)
            .map(|(_, record)| self.token_message(record))
            .collect()
    }

    pub(crate) fn is_expired(&self, definition: &Token) -> bool {
        expire_ms(definition).is_some_and(|end_ms| end_ms <= self.clock.now_ms())
    }

    fn token_message(&self, record: &TokenRecord) -> Token {
        let definition = record.definition.clone().unwrap_or_default();
        let earlier_secrets = record
            .earlier_secrets
            .iter()
            .filter(|secret| secret.expire_ms > self.clock.now_ms())
            .map(|secret| EarlierSecret {
                key_id: secret.key_id.clone(),
                expire_time: Some(timestamp(secret.expire_ms)),
                last_use_time: None,
            });

        Token {
            earlier_secrets: earlier_secrets.collect(),
            name: token_name(&record.token),
            author: record.author.clone(),
            create_time: timestamp_if_set(record.create_ms),
            expired: self.is_expired(&definition),
            key_id: record.key_id.clone(),
            account: self.account_message(record),
            ..definition
        }
    }
}
