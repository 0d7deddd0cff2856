//! The passwords, invitations and sessions of people. They are part of a person's token, and go with it.

use std::sync::Arc;

use featureops_proto::internal::person;
use featureops_proto::log::{InvitationRecord, SessionRecord, TokenRecord};
use featureops_proto::v1::{Account, Principal, Token};
use featureops_proto::{timestamp, timestamp_if_set};

use super::tokens::expire_ms;
use crate::State;
use crate::replay::levels;

/// As long as the console's cookie lasts.
pub const SESSION_MS: i64 = 12 * 3_600_000;
/// Sessions of one person. A further one ends the oldest.
pub const MAX_SESSIONS: usize = 10;
pub const DEFAULT_INVITATION_SECONDS: u32 = 7 * 86_400;
pub const MAX_INVITATION_SECONDS: u32 = 30 * 86_400;

/// A link that was neither used nor revoked.
#[non_exhaustive]
pub struct Invitation {
    /// The id of the invited token.
    pub person: String,
    /// The end of the link, or of the token if that is earlier.
    pub expire_ms: i64,
    /// The person has had a password before.
    pub is_reset: bool,
}

/// The end of a link or a session, which does not outlast its token.
fn end_within(record: &TokenRecord, end_ms: i64) -> i64 {
    let token_end_ms = record.definition.as_ref().and_then(expire_ms);
    token_end_ms.map_or(end_ms, |token_end_ms| token_end_ms.min(end_ms))
}

fn invitation_of(record: &TokenRecord) -> Option<&InvitationRecord> {
    record.account.as_ref()?.invitation.as_ref()
}

fn session_secret(record: &TokenRecord, session: &SessionRecord) -> TokenRecord {
    TokenRecord {
        token: record.token.clone(),
        definition: record.definition.clone().map(|token| Token {
            expire_time: Some(timestamp(end_within(record, session.expire_ms))),
            ..token
        }),
        secret_hash: session.secret_hash.clone(),
        key_id: session.key_id.clone(),
        ..TokenRecord::default()
    }
}

/// Ends a person's sessions and their open link. The password stays.
pub(crate) fn close_account(record: &mut TokenRecord) {
    if let Some(account) = &mut record.account {
        account.sessions.clear();
        account.invitation = None;
    }
}

impl State {
    /// Whether `who` would be reviewing their own work. One person may have a password and single sign-on, and so two tokens.
    pub(crate) fn is_same_person(&self, author: &Principal, who: &Principal) -> bool {
        if self.feature_level() < levels::ONE_PERSON {
            return author.kind == who.kind && author.id == who.id;
        }
        author.kind == who.kind && person::is_same(&author.id, &who.id)
    }

    /// One record for each session: a copy of the person's token, with the session's secret and end.
    pub fn session_secrets(&self) -> impl Iterator<Item = TokenRecord> {
        self.sessions()
            .map(|(record, session)| session_secret(record, session))
    }

    /// The one of [`Self::session_secrets`] with this key id.
    #[must_use]
    pub fn session(&self, key_id: &str) -> Option<TokenRecord> {
        let found = self
            .sessions()
            .find(|(_, session)| session.key_id == key_id);
        found.map(|(record, session)| session_secret(record, session))
    }

    fn sessions(&self) -> impl Iterator<Item = (&TokenRecord, &SessionRecord)> {
        self.tokens.values().flat_map(|record| {
            let sessions = record.account.iter().flat_map(|account| &account.sessions);
            sessions.map(move |session| (record.as_ref(), session))
        })
    }

    /// The link whose secret has this hash.
    #[must_use]
    pub fn invitation(&self, secret_hash: &[u8]) -> Option<Invitation> {
        self.tokens.values().find_map(|record| {
            let open = invitation_of(record).filter(|open| open.secret_hash == secret_hash)?;
            Some(Invitation {
                person: record.token.clone(),
                expire_ms: end_within(record, open.expire_ms),
                is_reset: record.account.as_ref()?.password_ms != 0,
            })
        })
    }

    /// The token's id and the password's hash of someone who can sign in at `now_ms`.
    ///
    /// The case of `id` matters only between two people whose names differ in nothing else.
    #[must_use]
    pub fn password_of(&self, id: &str, now_ms: i64) -> Option<(String, String)> {
        let people = self
            .tokens
            .values()
            .filter(|record| record.account.is_some() && record.token.eq_ignore_ascii_case(id));
        let record = people.max_by_key(|record| record.token == id)?;

        let hash = &record.account.as_ref()?.password_hash;
        let can_sign_in = !hash.is_empty() && now_ms < end_within(record, i64::MAX);
        can_sign_in.then(|| (record.token.clone(), hash.clone()))
    }

    /// What the API says of an account. It has no hash.
    pub(crate) fn account_message(&self, record: &TokenRecord) -> Option<Account> {
        let account = record.account.as_ref()?;
        let is_over = |end_ms: i64| end_within(record, end_ms) <= self.clock.now_ms();
        let invitation_end_ms =
            invitation_of(record).map(|open| end_within(record, open.expire_ms));
        let sessions = account.sessions.iter();

        Some(Account {
            has_password: !account.password_hash.is_empty(),
            invitation_expire_time: invitation_end_ms.map(timestamp),
            invitation_expired: invitation_end_ms.is_some_and(is_over),
            last_sign_in_time: timestamp_if_set(account.sign_in_ms),
            sessions: sessions
                .filter(|session| !is_over(session.expire_ms))
                .count() as u32,
        })
    }

    /// A restore must not bring back a link that was used after the backup, or a session that was ended.
    pub(crate) fn close_accounts(&mut self) {
        let people = self.tokens.values_mut();
        for record in people.filter(|record| record.account.is_some()) {
            close_account(Arc::make_mut(record));
        }
    }
}
