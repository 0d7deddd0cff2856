//! Creates and revokes tokens. The caller's permissions are checked here again, so a missing check in the API
//! layer cannot escalate privileges.

use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_proto::internal::names;
use featureops_proto::internal::token::{LOCAL_ROLES, role_text};
use featureops_proto::log::{CreateToken, Refusal, RevokeToken, TokenRecord};
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{Token, principal};
use featureops_proto::{ErrorCode, environment_of};

use super::{
    Context, Outcome, done, invalid, limit_reached, not_found, not_permitted, refuse, wrong_state,
};
use crate::State;
use crate::access::tokens::{
    KEY_ID_DIGITS, MAX_TOKEN_DESCRIPTION_BYTES, MAX_TOKEN_ENVIRONMENTS, MAX_TOKENS,
    SECRET_HASH_BYTES, expire_ms, is_whole_admin, token_name,
};
use crate::effect::Effect;

const EXPIRED_KEPT_MS: i64 = 30 * 86_400_000;
const MAX_GROUPS: usize = 100;

impl State {
    /// Once tokens exist, every command needs one. This stops commands that a node with another release or
    /// configuration let through.
    pub(super) fn check_verified(&self, ctx: &Context) -> Result<(), Refusal> {
        if self.tokens.is_empty() || ctx.principal.kind() == principal::Kind::System {
            return Ok(());
        }
        // A lagging node may have accepted a token that has since been revoked.
        let token = self
            .tokens
            .get(&ctx.principal.id)
            .and_then(|held| held.definition.as_ref());
        if ctx.principal.verified && token.is_some_and(|token| !self.is_expired(token)) {
            return Ok(());
        }
        let message = "this cluster has tokens, and the caller showed none that stands: send one (--token, FEATUREOPS_TOKEN)";
        not_permitted("principal", ctx.caller(), message)
    }

    pub(super) fn create_token(
        &mut self,
        ctx: &Context,
        c: &CreateToken,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        self.check_may_manage(ctx)?;
        let Some(given) = &c.token else {
            return invalid("token", "", "missing");
        };
        let id = id_of(&given.name, "token.name")?;
        let is_session =
            |held: &Arc<TokenRecord>| held.definition.iter().any(|token| token.single_sign_on);
        let replaces = given.single_sign_on && self.tokens.get(id).is_some_and(is_session);
        if self.tokens.contains_key(id) && !replaces {
            let message = "there is such a token; revoke it, or choose another name";
            return refuse(ErrorCode::AlreadyExists, "token.name", &given.name, message);
        }

        // Expired tokens stay listed for a while, unless their places are needed.
        let kept_ms = if self.tokens.len() >= MAX_TOKENS {
            0
        } else {
            EXPIRED_KEPT_MS
        };

        let leaves = |record: &&Arc<TokenRecord>| {
            self.feature_level() >= crate::access::teams::LEVEL && self.has_lapsed(record, kept_ms)
        };
        let leaving: Vec<String> = self
            .tokens
            .values()
            .filter(leaves)
            .map(|record| record.token.clone())
            .collect();

        if self.tokens.len() - leaving.len() >= MAX_TOKENS && !replaces {
            let message = format!(
                "{MAX_TOKENS} tokens are there, the most there can be; revoke expired ones"
            );
            return limit_reached("token", &given.name, message);
        }

        let definition = checked(ctx, given)?;
        self.check_new_secret(c)?;
        let record = TokenRecord {
            token: id.to_owned(),
            definition: Some(definition),
            secret_hash: c.secret_hash.clone(),
            key_id: c.key_id.clone(),
            author: Some(ctx.principal.clone()),
            create_ms: ctx.now_ms,
            earlier_secrets: Vec::new(),
            account: None,
        };

        if self.tokens.is_empty() && !is_whole_admin(&record) {
            let message = "the first token is an admin of everything that never expires (--role admin): without one nobody \
                           could make another";
            return wrong_state("token.roles", told(given), message);
        }

        let detail = match leaving.len() {
            0 => told(given),
            count => format!("{}; {count} expired tokens were removed", told(given)),
        };

        if !replaces {
            self.disown_pending_work(ctx, id)?;
        }
        for lapsed in &leaving {
            // Whoever has only not signed in for long is still the person whom their teams list.
            if !self.tokens.remove(lapsed).iter().any(is_session) {
                self.leave_teams(ctx, lapsed);
            }
        }
        self.tokens.insert(id.to_owned(), Arc::new(record));
        effects.push(Effect::TokensChanged);
        Ok(Outcome {
            done: done(&given.name, 1, String::new()),
            detail,
            touched: Vec::new(),
        })
    }

    pub(super) fn check_new_secret(&self, c: &CreateToken) -> Result<(), Refusal> {
        let is_key_id = c.key_id.len() == KEY_ID_DIGITS
            && c.key_id
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));

        if c.secret_hash.len() != SECRET_HASH_BYTES || !is_key_id {
            let message = "a node makes secrets: 32 bytes of hash, 16 hexadecimal digits of key id";
            return invalid("secret_hash", c.secret_hash.len(), message);
        }

        if self.token_secrets().any(|held| held.key_id == c.key_id)
            || self.session(&c.key_id).is_some()
        {
            return refuse(
                ErrorCode::AlreadyExists,
                "key_id",
                &c.key_id,
                "is taken; try again",
            );
        }

        Ok(())
    }

    pub(super) fn has_other_whole_admin(&self, id: &str) -> bool {
        self.tokens
            .iter()
            .any(|(other, record)| other != id && is_whole_admin(record))
    }

    pub(super) fn is_token_update(&self, c: &CreateToken) -> bool {
        self.feature_level() >= crate::access::changes::STRICT_LEVEL
            && c.key_id.is_empty()
            && c.secret_hash.is_empty()
    }

    /// Replaces a token's roles and environments.
    pub(super) fn update_token(
        &mut self,
        ctx: &Context,
        c: &CreateToken,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        self.check_may_manage(ctx)?;
        let Some(Token {
            name,
            roles,
            environments,
            environment_roles,
            all_teams_roles,
            limited_to_teams,
            ..
        }) = c.token.clone()
        else {
            return invalid("token", "", "missing");
        };

        let id = id_of(&name, "token.name")?;
        let Some((held, before)) = self
            .tokens
            .get(id)
            .and_then(|held| Some((held, held.definition.clone()?)))
        else {
            return not_found("token.name", &name, "no such token");
        };

        // Its kind decides what it may approve, and a public or a node's secret must not gain rights.
        let kind = |roles: &[i32]| {
            [Role::Agent, Role::Browser, Role::Join, Role::Relay]
                .map(|role| roles.contains(&role.into()))
        };

        if kind(&roles) != kind(&before.roles) {
            let message =
                "agent, browser, join and relay cannot be added or removed; create another token";
            return invalid("token.roles", "", message);
        }

        let was = told(&before);
        let definition = checked(
            ctx,
            &Token {
                roles,
                environments,
                environment_roles,
                all_teams_roles,
                limited_to_teams,
                ..before
            },
        )?;

        let detail = format!("{was} -> {}", told(&definition));
        let record = TokenRecord {
            definition: Some(definition),
            ..held.as_ref().clone()
        };

        if !is_whole_admin(&record) && !self.has_other_whole_admin(id) {
            let message = "is the only admin of everything; make another such one first";
            return wrong_state("token.name", &name, message);
        }

        self.tokens.insert(id.to_owned(), Arc::new(record));
        effects.push(Effect::TokensChanged);
        Ok(Outcome {
            done: done(&name, 1, String::new()),
            detail,
            touched: Vec::new(),
        })
    }

    pub(super) fn revoke_token(
        &mut self,
        ctx: &Context,
        c: &RevokeToken,
        disable_authentication: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        self.check_may_manage(ctx)?;
        let id = id_of(&c.name, "name")?;
        let Some(held) = self.tokens.get(id) else {
            return not_found("name", &c.name, "no such token");
        };
        if self.guards_operator_mistakes() {
            self.check_revocation(&c.name, disable_authentication)?;
        }
        let whole = self
            .tokens
            .values()
            .filter(|token| is_whole_admin(token))
            .count();

        if is_whole_admin(held) && whole == 1 && self.tokens.len() > 1 {
            let message = "is the only admin of everything, and other tokens are there; make another such one first, or \
                           revoke this one last";
            return wrong_state("name", &c.name, message);
        }

        let detail = held.definition.as_ref().map(told).unwrap_or_default();
        self.tokens.remove(id);
        self.leave_teams(ctx, id);
        effects.push(Effect::TokensChanged);
        Ok(Outcome {
            done: done(&c.name, 0, String::new()),
            detail,
            touched: Vec::new(),
        })
    }

    /// Checks that revoking a token turns authentication off only if the caller asked for that.
    ///
    /// # Errors
    /// It is the last token and the caller did not ask, or the caller asked and other tokens exist.
    pub fn check_revocation(
        &self,
        name: &str,
        disable_authentication: bool,
    ) -> Result<(), Refusal> {
        let exists = self.tokens.contains_key(id_of(name, "name")?);
        let message = match (exists, self.tokens.len(), disable_authentication) {
            (true, 1, false) => {
                "is the only admin token, and revoking it would turn authentication off; create another admin token first, or use --disable-auth"
            }
            (true, 2.., true) => {
                "is not the last token; to turn authentication off, revoke the others first"
            }
            _ => return Ok(()),
        };
        wrong_state("name", name, message)
    }

    /// Allows the node itself (for recovery), a global admin, or any person while no token exists.
    pub(super) fn check_may_manage(&self, ctx: &Context) -> Result<(), Refusal> {
        if ctx.principal.kind() == principal::Kind::System {
            return Ok(());
        }
        ctx.require_human("managing tokens")?;
        if self.tokens.is_empty() {
            return Ok(());
        }
        let held = self
            .tokens
            .get(&ctx.principal.id)
            .and_then(|record| record.definition.as_ref());

        let may = held.is_some_and(|token| {
            token.roles.contains(&(Role::Admin as i32))
                && token.environments.is_empty()
                && token.flag_prefix.is_empty()
                && !self.is_expired(token)
        });

        if may {
            return Ok(());
        }
        let message = "managing tokens takes an admin token without a scope";
        not_permitted("principal", ctx.caller(), message)
    }
}

/// The id in `tokens/{token}`, which becomes the principal's id.
pub(super) fn id_of<'a>(name: &'a str, field: &str) -> Result<&'a str, Refusal> {
    let id = name.strip_prefix("tokens/").unwrap_or_default();
    // The id follows the same rules as other names.
    match environment_of(&names::environment(id)) {
        Ok(_) => Ok(id),
        Err(_) => {
            let message = "must be tokens/{token}, of 1 to 128 letters, digits or . _ - :";
            invalid(field, name, message)
        }
    }
}

/// Validates and normalizes a definition, and strips its output fields.
pub(super) fn checked(ctx: &Context, given: &Token) -> Result<Token, Refusal> {
    let roles: BTreeSet<i32> = given.roles.iter().copied().collect();
    check_roles(given, &roles)?;

    let environments: BTreeSet<&String> = given.environments.iter().collect();
    if environments.len() > MAX_TOKEN_ENVIRONMENTS {
        let message = format!("names at most {MAX_TOKEN_ENVIRONMENTS}; without any it is of all");
        return invalid("token.environments", environments.len(), message);
    }

    for environment in &environments {
        if let Err(error) = environment_of(&names::environment(environment)) {
            return invalid("token.environments", environment, error);
        }
    }

    check_environment_roles(given)?;

    let prefix = &given.flag_prefix;
    if !prefix.is_empty() && environment_of(&names::environment(&format!("{prefix}."))).is_err() {
        let message = "no flag's key begins so: up to 127 letters, digits or . _ - :".to_owned();
        return invalid("token.flag_prefix", prefix, message);
    }

    if given.single_sign_on && given.expire_time.is_none() {
        return invalid(
            "token.expire_time",
            "",
            "is missing; a sign-in session must end",
        );
    }

    // Signing out replaces a session with one that has ended.
    if !given.single_sign_on && expire_ms(given).is_some_and(|end_ms| end_ms <= ctx.now_ms) {
        let message = "lies in the past; choose a later time, or none".to_owned();
        return invalid(
            "token.expire_time",
            given
                .expire_time
                .map(|time| time.to_string())
                .unwrap_or_default(),
            message,
        );
    }

    if given.description.len() > MAX_TOKEN_DESCRIPTION_BYTES {
        let message = format!("at most {MAX_TOKEN_DESCRIPTION_BYTES} bytes");
        return invalid(
            "token.description",
            format!("{} bytes", given.description.len()),
            message,
        );
    }

    Ok(Token {
        name: String::new(),
        roles: roles.into_iter().collect(),
        environments: environments.into_iter().cloned().collect(),
        flag_prefix: prefix.clone(),
        expire_time: given.expire_time,
        description: given.description.clone(),
        single_sign_on: given.single_sign_on,
        client_flags_only: given.client_flags_only,
        environment_roles: given.environment_roles.clone(),
        groups: given.groups.clone(),
        limited_to_teams: given.limited_to_teams,
        all_teams_roles: given.all_teams_roles.clone(),
        ..Token::default()
    })
}

/// Refuses unknown roles, and roles that may not be combined with each other or with a scope.
fn check_roles(given: &Token, roles: &BTreeSet<i32>) -> Result<(), Refusal> {
    if roles.is_empty() {
        let message =
            "evaluate, track, view, edit, approve, operate, admin, agent or join".to_owned();
        return invalid("token.roles", "", message);
    }

    if let Some(unknown) = roles
        .iter()
        .find(|role| !matches!(Role::try_from(**role), Ok(known) if known != Role::Unspecified))
    {
        return invalid("token.roles", unknown, "is no role");
    }

    let has = |role: Role| roles.contains(&(role as i32));
    if has(Role::Agent) && (has(Role::Approve) || has(Role::Admin)) {
        let message = "an agent never approves and is no admin: give a person a token of their own"
            .to_owned();
        return invalid("token.roles", told(given), message);
    }

    if has(Role::Browser) && roles.len() > 1 {
        let message =
            "a browser token is public and cannot have other roles; create a separate token";
        return invalid("token.roles", told(given), message);
    }

    if given.client_flags_only && !has(Role::Browser) {
        let message = "only a token with the role browser can be limited to client flags";
        return invalid("token.roles", told(given), message);
    }

    if has(Role::Backup)
        && (has(Role::Agent) || !given.environments.is_empty() || !given.flag_prefix.is_empty())
    {
        let message = "a backup holds all of the cluster's data, so this role takes no scope and is not for an agent";
        return invalid("token.roles", told(given), message);
    }

    if given.groups.len() > MAX_GROUPS
        || given
            .groups
            .iter()
            .any(|group| group.len() > MAX_TOKEN_DESCRIPTION_BYTES)
    {
        return invalid(
            "token.groups",
            given.groups.len(),
            format!("at most {MAX_GROUPS}, of 512 bytes each"),
        );
    }

    if has(Role::Relay)
        && (roles.len() > 1 || given.environments.len() != 1 || !given.flag_prefix.is_empty())
    {
        let message = "a relay serves all flags of one environment: name that with --in, and give no other role or prefix";
        return invalid("token.roles", told(given), message);
    }

    if has(Role::Join) {
        if roles.len() > 1 || !given.environments.is_empty() || !given.flag_prefix.is_empty() {
            let message = "join lets nodes into the cluster and does nothing else: no other role, no environment, no flags";
            return invalid("token.roles", told(given), message);
        }

        if given.expire_time.is_none() {
            let message =
                "a token that lets nodes in ends: give it a time, as --expires +1h".to_owned();
            return invalid("token.expire_time", "", message);
        }
    }

    Ok(())
}

/// Checks the roles that a token has in single environments, and those that reach all teams.
fn check_environment_roles(given: &Token) -> Result<(), Refusal> {
    let has = |role: Role| given.roles.contains(&(role as i32));
    let environments = &given.environments;
    if given.environment_roles.len() > MAX_TOKEN_ENVIRONMENTS * LOCAL_ROLES.len() {
        return invalid(
            "token.environment_roles",
            "",
            format!("name at most {MAX_TOKEN_ENVIRONMENTS} environments"),
        );
    }

    for environment_role in &given.environment_roles {
        let views = [Role::View, Role::Admin, Role::Agent, Role::Member]
            .into_iter()
            .chain(LOCAL_ROLES)
            .any(has)
            && (environments.is_empty() || environments.contains(&environment_role.environment));

        let message = match environment_role.role() {
            role if !LOCAL_ROLES.contains(&role) => "must be edit, approve or operate",
            _ if featureops_proto::check_id(&environment_role.environment).is_err() => {
                "must name an environment"
            }
            Role::Approve if has(Role::Agent) => "an agent never approves",
            _ if !views => "the token's other roles must let it view that environment",
            _ => continue,
        };

        return invalid(
            "token.environment_roles",
            role_text(environment_role),
            message,
        );
    }

    for (index, unlimited) in given.all_teams_roles.iter().enumerate() {
        let is_held = if unlimited.environment.is_empty() {
            has(unlimited.role())
        } else {
            given.environment_roles.contains(unlimited)
        };

        let is_repeated = given
            .all_teams_roles
            .iter()
            .take(index)
            .any(|earlier| earlier == unlimited);

        if !is_held || is_repeated || !LOCAL_ROLES.contains(&unlimited.role()) {
            return invalid(
                "token.all_teams_roles",
                role_text(unlimited),
                "must name the token's roles edit, approve or operate, each once",
            );
        }
    }

    Ok(())
}

/// Roles and scope in one line, for the audit.
fn told(token: &Token) -> String {
    let roles: Vec<String> = token
        .roles()
        .map(|role| role.as_str_name().to_ascii_lowercase())
        .collect();

    let mut text = roles.join("+");
    if !token.environments.is_empty() {
        text.push_str(&format!(" in {}", token.environments.join(", ")));
    }
    for environment_role in &token.environment_roles {
        text.push_str(&format!(", {}", role_text(environment_role)));
    }
    if token.limited_to_teams {
        text.push_str(", limited to its teams");
    }
    for unlimited in &token.all_teams_roles {
        text.push_str(&format!(
            ", {} for all teams",
            role_text(unlimited).trim_end_matches('@')
        ));
    }

    if !token.flag_prefix.is_empty() {
        text.push_str(&format!(", flags {}*", token.flag_prefix));
    }
    if token.client_flags_only {
        text.push_str(", client flags");
    }
    if let Some(time) = &token.expire_time {
        text.push_str(&format!(", until {time}"));
    }
    text
}

/// For the audit.
pub(super) fn resource_of(c: &CreateToken) -> String {
    c.token
        .as_ref()
        .map(|token| token.name.clone())
        .unwrap_or_else(|| token_name(""))
}
