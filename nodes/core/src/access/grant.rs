//! A request's authorization: a token's name, roles and scope, or the environments open to anonymous callers.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use axum::http::Extensions;
use featureops_proto::internal::names;
use featureops_proto::log::TokenRecord;
use featureops_proto::v1::principal::Kind;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{EnvironmentRole, Principal};
use featureops_state::token_expire_ms;
use parking_lot::Mutex;
use tonic::Status;

use super::rates::Bucket;
use super::role_text;
use crate::refusal::{self, clip};

/// Resolution of the last-use time.
const USE_STEP_MS: i64 = 60_000;

/// A caller's permissions.
pub struct Grant {
    /// `None` for an anonymous caller.
    principal: Option<Principal>,
    roles: Vec<Role>,
    /// `None` for all environments.
    environments: Option<Vec<String>>,
    environment_roles: Vec<EnvironmentRole>,
    flag_prefix: String,
    client_flags_only: bool,
    expire_ms: Option<i64>,
    key_id: String,
    /// Empty for an anonymous caller.
    ticket: String,
    /// Log time, to the minute; 0 if it was never used on this node.
    last_use_ms: AtomicI64,
    /// The rate limiter for writes.
    pub(super) writes: Mutex<Bucket>,
    /// The rate limiter for requests with events.
    pub(super) events: Mutex<Bucket>,
}

/// Prints only a summary, and never a secret.
impl fmt::Debug for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Grant")
            .field("id", &self.id())
            .field("key_id", &self.key_id)
            .finish_non_exhaustive()
    }
}

impl Grant {
    /// A token's grant; `None` for a record without a definition, which is never stored.
    #[must_use]
    pub fn of(record: &TokenRecord) -> Option<Self> {
        let definition = record.definition.as_ref()?;
        let mut roles: Vec<Role> = definition.roles().collect();
        let is_agent = roles.contains(&Role::Agent);
        if roles.contains(&Role::Admin) {
            roles.extend([
                Role::Evaluate,
                Role::Track,
                Role::Edit,
                Role::Approve,
                Role::Operate,
                Role::Load,
            ]);

            roles.retain(|role| *role != Role::Member);
        } else if roles.contains(&Role::Load) {
            roles.push(Role::Track);
        }

        if is_agent {
            roles.push(Role::Edit);
        }
        if roles.iter().any(|role| {
            matches!(
                role,
                Role::Edit | Role::Approve | Role::Operate | Role::Member
            )
        }) {
            roles.push(Role::View);
        }

        let kind = if is_agent { Kind::Agent } else { Kind::Human };
        let environments = &definition.environments;
        Some(Self {
            principal: Some(Principal {
                kind: kind.into(),
                id: record.token.clone(),
                verified: true,
            }),
            roles,
            environments: (!environments.is_empty()).then(|| environments.clone()),
            environment_roles: definition.environment_roles.clone(),
            flag_prefix: definition.flag_prefix.clone(),
            client_flags_only: definition.client_flags_only,
            expire_ms: token_expire_ms(definition),
            key_id: record.key_id.clone(),
            ticket: super::secret::ticket(&record.key_id, &record.secret_hash),
            last_use_ms: AtomicI64::new(0),
            writes: Mutex::default(),
            events: Mutex::default(),
        })
    }

    /// The grant of anonymous callers.
    #[must_use]
    pub fn stranger(environments: Vec<String>) -> Self {
        Self {
            principal: None,
            roles: vec![Role::Evaluate],
            environments: Some(environments),
            environment_roles: Vec::new(),
            client_flags_only: false,
            flag_prefix: String::new(),
            expire_ms: None,
            key_id: String::new(),
            ticket: String::new(),
            last_use_ms: AtomicI64::new(0),
            writes: Mutex::default(),
            events: Mutex::default(),
        }
    }

    /// The principal; `None` for an anonymous caller.
    #[must_use]
    pub const fn principal(&self) -> Option<&Principal> {
        self.principal.as_ref()
    }

    /// The token's name.
    #[must_use]
    pub fn id(&self) -> &str {
        self.principal
            .as_ref()
            .map_or("anonymous", |principal| principal.id.as_str())
    }

    /// Its roles, including implied ones.
    #[must_use]
    pub fn roles(&self) -> &[Role] {
        &self.roles
    }

    /// Its further roles in single environments.
    #[must_use]
    pub fn environment_roles(&self) -> &[EnvironmentRole] {
        &self.environment_roles
    }

    /// Whether it has one of these roles in some single environment.
    #[must_use]
    pub fn has_somewhere(&self, roles: &[Role]) -> bool {
        self.environment_roles
            .iter()
            .any(|environment_role| roles.contains(&environment_role.role()))
    }

    /// Whether both allow the same.
    pub(super) fn has_rights_of(&self, other: &Self) -> bool {
        (&self.roles, &self.environments, &self.environment_roles)
            == (&other.roles, &other.environments, &other.environment_roles)
    }

    pub(super) fn ends_like(&self, other: &Self) -> bool {
        self.expire_ms == other.expire_ms
    }

    /// Opens OFREP's event stream and nothing else, for as long as the token is valid. Empty without a token.
    #[must_use]
    pub fn ticket(&self) -> &str {
        &self.ticket
    }

    pub(super) fn key_id(&self) -> &str {
        &self.key_id
    }

    pub(super) const fn is_stranger(&self) -> bool {
        self.principal.is_none()
    }

    pub(super) fn has(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }

    pub(super) fn roles_text(&self) -> String {
        let further = self
            .environment_roles
            .iter()
            .map(featureops_proto::internal::token::role_text);
        self.roles
            .iter()
            .map(|role| role_text(*role))
            .chain(further)
            .collect::<Vec<_>>()
            .join(", ")
    }

    pub(super) fn is_expired(&self, log_ms: i64) -> bool {
        self.expire_ms.is_some_and(|end_ms| end_ms <= log_ms)
    }

    /// Notes a use, and returns whether it is the first after a whole minute without any.
    pub(super) fn used(&self, log_ms: i64) -> bool {
        let minute = log_ms.saturating_sub(log_ms.rem_euclid(USE_STEP_MS));
        let before = self.last_use_ms.load(Ordering::Relaxed);
        if before != minute {
            self.last_use_ms.store(minute, Ordering::Relaxed);
        }
        minute.saturating_sub(before) > USE_STEP_MS
    }

    /// Log time of the last use here, to the minute; 0: none.
    #[must_use]
    pub fn last_use_ms(&self) -> i64 {
        self.last_use_ms.load(Ordering::Relaxed)
    }

    /// Whether it is limited to some environments or flags.
    #[must_use]
    pub fn is_scoped(&self) -> bool {
        self.environments.is_some() || !self.flag_prefix.is_empty()
    }

    /// Its environments; `None` for all.
    #[must_use]
    pub fn environments(&self) -> Option<&[String]> {
        self.environments.as_deref()
    }

    pub(super) fn names_environments(&self) -> bool {
        self.environments
            .as_ref()
            .is_none_or(|environments| !environments.is_empty())
    }

    /// The required prefix of flag keys; empty for any.
    #[must_use]
    pub fn flag_prefix(&self) -> &str {
        &self.flag_prefix
    }

    /// Whether it sees only the flags that are marked for clients.
    #[must_use]
    pub const fn client_flags_only(&self) -> bool {
        self.client_flags_only
    }

    /// Whether a flag is hidden from it for not being marked for clients. Such a flag looks like one that does not exist.
    #[must_use]
    pub fn hides(&self, flag: &featureops_evaluation::CompiledFlag) -> bool {
        self.client_flags_only && !flag.is_for_clients()
    }

    /// Whether an environment, given by id or as `environments/{id}`, is in scope.
    #[must_use]
    pub fn covers(&self, environment: &str) -> bool {
        let id = environment
            .strip_prefix(names::ENVIRONMENTS)
            .unwrap_or(environment);
        self.environments
            .as_ref()
            .is_none_or(|environments| environments.iter().any(|granted_id| granted_id == id))
    }

    /// Whether a flag key is in scope.
    #[must_use]
    pub fn covers_flag(&self, flag: &str) -> bool {
        let key = flag.rsplit_once('/').map_or(flag, |(_, key)| key);
        key.starts_with(&self.flag_prefix)
    }

    /// Checks that an environment is in scope.
    ///
    /// # Errors
    /// It is not.
    pub fn check_environment(&self, environment: &str) -> Result<(), Status> {
        if self.covers(environment) {
            return Ok(());
        }
        if self.is_stranger() {
            return Err(super::no_token());
        }
        let granted_environments = self.environments.as_deref().unwrap_or_default().join(", ");
        Err(self.limited_to(format!(
            "environment {granted_environments} and cannot access '{}'",
            clip(environment)
        )))
    }

    /// Checks that a flag is in scope. The error does not name it, because the request may have named only its experiment.
    ///
    /// # Errors
    /// It is not.
    pub fn check_flag(&self, flag: &str) -> Result<(), Status> {
        if self.covers_flag(flag) {
            return Ok(());
        }
        Err(self.limited_to(format!(
            "flags {}*, and this request is about another flag",
            self.flag_prefix
        )))
    }

    /// Checks that all flags are in scope.
    ///
    /// # Errors
    /// The token is limited to some flags.
    pub fn check_all_flags(&self) -> Result<(), Status> {
        if self.flag_prefix.is_empty() {
            return Ok(());
        }
        Err(self.limited_to(format!(
            "flags {}*, but this request affects other flags",
            self.flag_prefix
        )))
    }

    /// The refusal of a request beyond the token's scope.
    fn limited_to(&self, scope: String) -> Status {
        refusal::permission_denied(
            "OUT_OF_SCOPE",
            format!("token '{}' is limited to {scope}", self.id()),
        )
    }
}

/// A request's grant; `None` if access is open.
#[must_use]
pub fn granted(extensions: &Extensions) -> Option<&Arc<Grant>> {
    extensions.get::<Arc<Grant>>()
}

/// Checks that an environment, and `flag` unless it is empty, are in the grant's scope.
///
/// # Errors
/// One of them is not.
pub fn check(grant: Option<&Arc<Grant>>, environment: &str, flag: &str) -> Result<(), Status> {
    let Some(grant) = grant else { return Ok(()) };
    grant.check_environment(environment)?;
    if flag.is_empty() {
        Ok(())
    } else {
        grant.check_flag(flag)
    }
}
