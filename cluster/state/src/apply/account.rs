//! Invites people, and starts and ends their sessions.
//!
//! A node checks a password or a link before it proposes. The command names the hash that was checked, so a reset or
//! another use of the link that reaches the log first makes it fail.

use std::sync::Arc;

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::log::change_account::{
    AcceptInvitation, Change, CreateFirst, Invite, Secret, SignIn,
};
use featureops_proto::log::{
    AccountRecord, ChangeAccount, CreateToken, InvitationRecord, Refusal, SessionRecord,
};
use featureops_proto::v1::Token;
use featureops_proto::v1::token::Role;
use featureops_proto::{ErrorCode, timestamp};

use super::token::id_of;
use super::{Context, Outcome, done, invalid, not_found, not_permitted, refuse, wrong_state};
use crate::State;
use crate::access::accounts::{
    DEFAULT_INVITATION_SECONDS, MAX_INVITATION_SECONDS, MAX_SESSIONS, SESSION_MS,
};
use crate::access::tokens::SECRET_HASH_BYTES;
use crate::effect::Effect;

const PEOPLES_ROLES: [Role; 6] = [
    Role::View,
    Role::Edit,
    Role::Approve,
    Role::Operate,
    Role::Member,
    Role::Admin,
];
const MAX_PASSWORD_HASH_BYTES: usize = 256;
/// Starts the hash of a password.
const ARGON2ID: &str = "$argon2id$";

/// An account as a command leaves it, and the detail of the audit record.
type Changed = Result<(AccountRecord, String), Refusal>;

pub(super) const fn action_of(command: &ChangeAccount) -> AuditAction {
    match &command.change {
        Some(Change::Invite(_)) | None => AuditAction::TokenInvite,
        Some(Change::CancelInvitation(_)) => AuditAction::TokenCancelInvitation,
        Some(Change::SignIn(_)) => AuditAction::TokenSignIn,
        Some(Change::AcceptInvitation(_)) => AuditAction::TokenSetPassword,
        Some(Change::CreateFirst(_)) => AuditAction::TokenCreate,
        Some(Change::SignOut(_)) => AuditAction::TokenSignOut,
    }
}

impl State {
    pub(super) fn change_account(
        &mut self,
        ctx: &Context,
        command: &ChangeAccount,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let id = id_of(&command.name, "token.name")?;
        let (account, detail) = match &command.change {
            Some(Change::Invite(invite)) => self.invite(ctx, command, invite, effects),
            Some(Change::CancelInvitation(_)) => self.cancel_invitation(ctx, command),
            Some(Change::SignIn(sign_in)) => self.sign_in(ctx, command, sign_in),
            Some(Change::AcceptInvitation(accept)) => self.accept_invitation(ctx, command, accept),
            Some(Change::CreateFirst(first)) => self.create_first(ctx, command, first, effects),
            Some(Change::SignOut(sign_out)) => self.sign_out(ctx, command, &sign_out.key_id),
            None => invalid("change", "", "missing"),
        }?;

        if let Some(record) = self.tokens.get_mut(id) {
            Arc::make_mut(record).account = Some(account);
        }
        effects.push(Effect::TokensChanged);
        Ok(Outcome {
            done: done(&command.name, 1, String::new()),
            detail,
            touched: Vec::new(),
        })
    }

    /// The definition and the account of the command's token.
    fn person(&self, command: &ChangeAccount) -> Result<(Token, Option<AccountRecord>), Refusal> {
        let Some(record) = self.tokens.get(id_of(&command.name, "token.name")?) else {
            let message = "no such person; a new one needs a role";
            return not_found("token.name", &command.name, message);
        };
        let definition = record.definition.clone().unwrap_or_default();
        Ok((definition, record.account.clone()))
    }

    /// The account of the command's token, which must be the caller's.
    fn callers_account(
        &self,
        ctx: &Context,
        command: &ChangeAccount,
    ) -> Result<AccountRecord, Refusal> {
        if !is_caller(ctx, command) {
            let message = "only the person can start or end their session";
            return not_permitted("principal", ctx.caller(), message);
        }
        Ok(self.person(command)?.1.unwrap_or_default())
    }

    fn invite(
        &mut self,
        ctx: &Context,
        command: &ChangeAccount,
        invite: &Invite,
        effects: &mut Vec<Effect>,
    ) -> Changed {
        self.check_may_manage(ctx)?;
        if self.tokens.is_empty() {
            let message = "authentication is off; create the first admin before you invite anyone";
            return wrong_state("token.name", &command.name, message);
        }
        let invitation = checked_invitation(ctx, invite)?;
        let until = format!("the link works until {}", timestamp(invitation.expire_ms));

        if let Some(token) = &invite.token {
            check_person(token, &command.name)?;
            self.check_only_spelling(&command.name)?;
            let create = creation(command, token.clone(), invite.token_secret.as_ref());
            let created = self.create_token(ctx, &create, effects)?;
            let account = AccountRecord {
                invitation: Some(invitation),
                ..AccountRecord::default()
            };
            return Ok((account, format!("{}; {until}", created.detail)));
        }

        let (token, account) = self.person(command)?;
        if account.is_none() {
            check_person(&token, &command.name)?;
        }
        if self.is_expired(&token) {
            let message = "this person's access has expired; remove them, and invite them again";
            return wrong_state("token.name", &command.name, message);
        }

        let mut account = account.unwrap_or_default();
        account.invitation = Some(invitation);
        // The only admin must not lock themselves out by losing a link that they made for themselves.
        if account.password_hash.is_empty() || is_caller(ctx, command) {
            return Ok((account, until));
        }

        account.password_hash.clear();
        account.sessions.clear();
        let detail = format!("the password and all sessions ended; {until}");
        Ok((account, detail))
    }

    /// Refuses a new person whose name differs from a token's only in case. With both, they could approve their own
    /// changes, and would keep their access after one was removed.
    fn check_only_spelling(&self, name: &str) -> Result<(), Refusal> {
        let id = id_of(name, "token.name")?;
        let mut held = self.tokens.keys();
        let Some(other) = held.find(|other| other.as_str() != id && other.eq_ignore_ascii_case(id))
        else {
            return Ok(());
        };
        let message = format!(
            "there is such a token, spelled {other}; invite that name without a role, or choose another name"
        );
        refuse(ErrorCode::AlreadyExists, "token.name", name, message)
    }

    fn cancel_invitation(&self, ctx: &Context, command: &ChangeAccount) -> Changed {
        self.check_may_manage(ctx)?;
        let mut account = self.person(command)?.1.unwrap_or_default();
        if account.invitation.take().is_none() {
            let message = "this person has no open link; it may have been used already";
            return wrong_state("token.name", &command.name, message);
        }
        Ok((account, String::new()))
    }

    fn sign_in(&self, ctx: &Context, command: &ChangeAccount, sign_in: &SignIn) -> Changed {
        let mut account = self.callers_account(ctx, command)?;
        if account.password_hash.is_empty() || account.password_hash != sign_in.password_hash {
            return not_permitted("password", "", "was reset during the sign-in");
        }
        let detail = self.start_session(ctx, command, sign_in.session.as_ref(), &mut account)?;
        Ok((account, detail))
    }

    fn accept_invitation(
        &self,
        ctx: &Context,
        command: &ChangeAccount,
        accept: &AcceptInvitation,
    ) -> Changed {
        let mut account = self.callers_account(ctx, command)?;
        let works = |open: InvitationRecord| {
            open.secret_hash == accept.invitation_hash && ctx.now_ms < open.expire_ms
        };
        let invitation = account.invitation.take();
        if accept.invitation_hash.starts_with(ARGON2ID.as_bytes()) {
            // The person gave their current password in place of a link.
            if accept.invitation_hash != account.password_hash.as_bytes() {
                return not_permitted("password", "", "was reset during the change");
            }
        } else if !invitation.is_some_and(works) {
            return not_permitted("invitation", "", "was used, was revoked or has expired");
        }

        set_password(ctx, &accept.password_hash, &mut account)?;
        let detail = self.start_session(ctx, command, accept.session.as_ref(), &mut account)?;
        Ok((account, detail))
    }

    fn create_first(
        &mut self,
        ctx: &Context,
        command: &ChangeAccount,
        first: &CreateFirst,
        effects: &mut Vec<Effect>,
    ) -> Changed {
        if !self.tokens.is_empty() {
            return not_permitted("first_account", "", "the cluster has an admin already");
        }
        let mut account = AccountRecord::default();
        set_password(ctx, &first.password_hash, &mut account)?;
        let session = self.start_session(ctx, command, first.session.as_ref(), &mut account)?;

        let admin = Token {
            roles: vec![Role::Admin.into()],
            ..Token::default()
        };
        let create = creation(command, admin, first.token_secret.as_ref());
        let created = self.create_token(ctx, &create, effects)?;
        let detail = format!("{}, with a password; {session}", created.detail);
        Ok((account, detail))
    }

    fn sign_out(&self, ctx: &Context, command: &ChangeAccount, key_id: &str) -> Changed {
        let mut account = self.callers_account(ctx, command)?;
        let mut sessions = account.sessions.iter();
        let Some(index) = sessions.position(|session| session.key_id == key_id) else {
            return not_permitted("session", "", "has ended already");
        };
        account.sessions.remove(index);
        Ok((account, format!("session {key_id}")))
    }

    /// Adds a session to an account, and returns the detail for the audit record.
    fn start_session(
        &self,
        ctx: &Context,
        command: &ChangeAccount,
        secret: Option<&Secret>,
        account: &mut AccountRecord,
    ) -> Result<String, Refusal> {
        let secret = creation(command, Token::default(), secret);
        self.check_new_secret(&secret)?;

        let sessions = &mut account.sessions;
        sessions.retain(|session| ctx.now_ms < session.expire_ms);
        let mut detail = format!("session {}", secret.key_id);
        if sessions.len() >= MAX_SESSIONS {
            let oldest = sessions.remove(0);
            detail.push_str(&format!("; the oldest, {}, ended", oldest.key_id));
        }

        let start_ms = ctx.now_ms.max(command.token_time_ms);
        sessions.push(SessionRecord {
            secret_hash: secret.secret_hash,
            key_id: secret.key_id,
            expire_ms: start_ms.saturating_add(SESSION_MS),
        });
        account.sign_in_ms = ctx.now_ms;
        Ok(detail)
    }
}

fn is_caller(ctx: &Context, command: &ChangeAccount) -> bool {
    ctx.is_human() && command.name.strip_prefix("tokens/") == Some(ctx.principal.id.as_str())
}

fn creation(command: &ChangeAccount, token: Token, secret: Option<&Secret>) -> CreateToken {
    let secret = secret.cloned().unwrap_or_default();
    CreateToken {
        token: Some(Token {
            name: command.name.clone(),
            ..token
        }),
        secret_hash: secret.hash,
        key_id: secret.key_id,
        overlap_seconds: None,
    }
}

/// Refuses the token of a program or an agent, and one that an identity provider governs.
fn check_person(token: &Token, name: &str) -> Result<(), Refusal> {
    if token.single_sign_on {
        let message = "this person uses single sign-on, and gets no password";
        return wrong_state("token.name", name, message);
    }
    if let Some(role) = token.roles().find(|role| !PEOPLES_ROLES.contains(role)) {
        let role = role.as_str_name().to_ascii_lowercase();
        let message = format!(
            "only people get a password, and {role} is a program's role; a person has view, edit, approve, operate, member or admin"
        );
        return invalid("token.roles", role, message);
    }
    Ok(())
}

fn checked_invitation(ctx: &Context, invite: &Invite) -> Result<InvitationRecord, Refusal> {
    let hash_bytes = invite.invitation_hash.len();
    if hash_bytes != SECRET_HASH_BYTES {
        return invalid("invitation_hash", hash_bytes, "must have 32 bytes");
    }
    let seconds = match invite.valid_seconds {
        0 => DEFAULT_INVITATION_SECONDS,
        seconds @ 1..=MAX_INVITATION_SECONDS => seconds,
        seconds => return invalid("valid_seconds", seconds, "must be at most 30 days"),
    };

    Ok(InvitationRecord {
        secret_hash: invite.invitation_hash.clone(),
        expire_ms: ctx.now_ms.saturating_add(i64::from(seconds) * 1_000),
    })
}

/// Replaces the password, which ends every session.
fn set_password(ctx: &Context, hash: &str, account: &mut AccountRecord) -> Result<(), Refusal> {
    if !hash.starts_with(ARGON2ID) || hash.len() > MAX_PASSWORD_HASH_BYTES {
        return invalid("password_hash", "", "must be an Argon2id hash");
    }
    hash.clone_into(&mut account.password_hash);
    account.password_ms = ctx.now_ms;
    account.sessions.clear();
    Ok(())
}
