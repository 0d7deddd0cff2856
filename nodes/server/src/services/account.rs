//! The account service: invitations, and the console's sign-in with a password.
//!
//! A password, a link's secret and a session's secret reach the log only as hashes. The errors are sentences for the
//! console's pages.

mod attempts;
mod passwords;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use featureops_api::rpc::account_service_server::AccountService;
use featureops_core::access::console::{self, ConsoleCall};
use featureops_core::access::secret;
use featureops_core::request::{Reply, required};
use featureops_core::sent::{Sent, sent};
use featureops_core::{Write, definition, refusal};
use featureops_proto::internal::person;
use featureops_proto::log::change_account::{self as change, Change};
use featureops_proto::log::{ChangeAccount, entry};
use featureops_proto::v1::sign_in_options::Passwords;
use featureops_proto::v1::{self, Token};
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::accounts::Invitation;
use parking_lot::Mutex;
use tonic::{Code, Request, Response, Status};

use self::attempts::{Attempt, Attempts};
use super::token::{id_of, new_secret, no_entropy};

/// The service.
pub(crate) struct Accounts {
    host: Arc<Host>,
    attempts: Mutex<Attempts>,
    hashing: passwords::Queue,
}

/// A sign-in that the node has checked, and that the state machine may still refuse.
struct Checked {
    person: String,
    change: Change,
    /// The answer if another write came first.
    overtaken: fn() -> Status,
}

fn sign_in_failed() -> Status {
    let message = "The name or the password is wrong.";
    refusal::unauthenticated("SIGN_IN_FAILED", message.to_owned())
}

fn current_password_wrong() -> Status {
    let message = "The current password is wrong.";
    refusal::unauthenticated("SIGN_IN_FAILED", message.to_owned())
}

fn invitation_invalid() -> Status {
    let message =
        "This link does not work. It may have been used or revoked. Ask an admin for a new one.";
    refusal::failed_precondition("INVITATION_INVALID", message)
}

fn first_account_refused() -> Status {
    let message = "The first admin can be created only once, in a browser on the node's own machine, without a proxy.";
    refusal::permission_denied("FIRST_ACCOUNT_REFUSED", message.to_owned())
}

fn field_error(field: &str, message: String) -> Status {
    refusal::invalid_fields([(field.to_owned(), message)])
}

fn console_call<T>(request: &Request<T>) -> Result<ConsoleCall, Status> {
    request.extensions().get().copied().ok_or_else(|| {
        let message = "only the node's console signs people in; the API takes a token";
        refusal::permission_denied("CONSOLE_ONLY", message.to_owned())
    })
}

fn logged(made: &secret::Made) -> Option<change::Secret> {
    Some(change::Secret {
        hash: made.hash.clone(),
        key_id: made.key_id.clone(),
    })
}

impl Accounts {
    pub fn new(host: Arc<Host>) -> Self {
        Self {
            host,
            attempts: Mutex::default(),
            hashing: passwords::Queue::default(),
        }
    }

    fn passwords(&self) -> Passwords {
        if self.host.access.passwords().are_on {
            Passwords::On
        } else {
            Passwords::Off
        }
    }

    fn require_passwords(&self) -> Result<(), Status> {
        if self.passwords() == Passwords::On {
            return Ok(());
        }
        let message = "Passwords are turned off in this node's settings, as they are by default with single sign-on.";
        Err(refusal::failed_precondition("PASSWORDS_OFF", message))
    }

    /// Whether this caller could create the first token.
    fn may_create_first(&self, call: ConsoleCall) -> bool {
        self.host.access.is_open() && !call.is_proxied
    }

    /// The time by which tokens expire.
    fn now_ms(&self) -> i64 {
        self.host
            .unconfirmed_time_ms()
            .unwrap_or_else(|| self.host.log_time_ms())
    }

    fn invitation(&self, secret_hash: &[u8]) -> Result<Invitation, Status> {
        let found = self
            .host
            .replica
            .read(|state| state.invitation(secret_hash));
        let invitation = found.ok_or_else(invitation_invalid)?;
        if invitation.expire_ms <= self.now_ms() {
            let message = "This link has expired. Ask an admin for a new one.";
            return Err(refusal::failed_precondition("INVITATION_EXPIRED", message));
        }
        Ok(invitation)
    }

    async fn hash_new_password(&self, password: String, person: &str) -> Result<String, Status> {
        if let Some(advice) = passwords::weakness(&password, person) {
            return Err(field_error("password", advice));
        }
        let mut salt = [0; passwords::SALT_BYTES];
        self.host
            .entropy
            .fill_secret(&mut salt)
            .map_err(no_entropy)?;

        let hash = move || passwords::hash(&password, &salt);
        let hashed = self.hashing.run(self.host.compute.as_ref(), hash).await?;
        hashed.ok_or_else(passwords::failed)
    }

    async fn check_password(
        &self,
        call: ConsoleCall,
        request: v1::SignInRequest,
        session: &secret::Made,
    ) -> Result<Checked, Status> {
        let id = person::stored_id(&request.person);
        let attempt = Attempt::new(&id, call.client);
        let monotonic_ms = self.host.clock.monotonic_ms();
        let charged = self.attempts.lock().charge(attempt, monotonic_ms);
        let charge = charged.map_err(|wait| {
            let seconds = wait.as_millis().div_ceil(1_000) as u64;
            let seconds = featureops_text::format::plural(seconds, "second");
            let message = format!("Too many failed attempts. Try again in {seconds}.");
            refusal::retry_later(&message, wait)
        })?;

        let now_ms = self.now_ms();
        let known = self
            .host
            .replica
            .read(|state| state.password_of(&id, now_ms));
        let stored = known.as_ref().map(|(_, hash)| hash.clone());
        let password = request.password.clone();
        let verify = move || passwords::verify(&password, stored.as_deref());
        let verified = self.hashing.run(self.host.compute.as_ref(), verify).await;
        if !matches!(verified, Ok(false)) {
            self.attempts.lock().refund(charge);
        }

        let wrong: fn() -> Status = match request.new_password {
            Some(_) => current_password_wrong,
            None => sign_in_failed,
        };
        let (person, password_hash) = match (verified?, known) {
            (true, Some(known)) => known,
            (_, known) => {
                // An unknown name is not logged, because it may be a password in the wrong field.
                let person = known.map(|(person, _)| person);
                tracing::warn!(person = person.as_deref(), address = ?call.client, "a sign-in failed");
                return Err(wrong());
            }
        };

        let session = logged(session);
        let change = match request.new_password {
            None => Change::SignIn(change::SignIn {
                password_hash,
                session,
            }),
            Some(new) if new == request.password => {
                let advice = "Use something other than your current password.";
                return Err(field_error("password", advice.to_owned()));
            }
            Some(new) => Change::AcceptInvitation(change::AcceptInvitation {
                invitation_hash: password_hash.into_bytes(),
                password_hash: self.hash_new_password(new, &person).await?,
                session,
            }),
        };
        Ok(Checked {
            person,
            change,
            overtaken: wrong,
        })
    }

    async fn check_invitation(
        &self,
        request: v1::SignInRequest,
        session: &secret::Made,
    ) -> Result<Checked, Status> {
        let invitation_hash = secret::hash(&request.invitation).to_vec();
        let person = self.invitation(&invitation_hash)?.person;
        let accept = change::AcceptInvitation {
            invitation_hash,
            password_hash: self.hash_new_password(request.password, &person).await?,
            session: logged(session),
        };

        Ok(Checked {
            person,
            change: Change::AcceptInvitation(accept),
            overtaken: invitation_invalid,
        })
    }

    async fn check_first_account(
        &self,
        call: ConsoleCall,
        request: v1::SignInRequest,
        session: &secret::Made,
    ) -> Result<Checked, Status> {
        if !self.may_create_first(call) {
            return Err(first_account_refused());
        }
        let person = person::stored_id(&request.person).to_ascii_lowercase();
        if featureops_proto::check_id(&person).is_err()
            || featureops_text::secret::key_id(&person).is_some()
        {
            let advice = "Use an email address or a name of at most 128 letters, digits, dots, hyphens and underscores.";
            return Err(field_error("person", advice.to_owned()));
        }

        let first = change::CreateFirst {
            token_secret: logged(&new_secret(&self.host)?),
            password_hash: self.hash_new_password(request.password, &person).await?,
            session: logged(session),
        };
        Ok(Checked {
            person,
            change: Change::CreateFirst(first),
            overtaken: first_account_refused,
        })
    }

    /// Writes in the name of a person who has proved who they are. `None`: the state machine refused, because a reset,
    /// a revocation or another use of the link came first.
    async fn write_as<T>(
        &self,
        person: &str,
        change: Change,
        read: impl FnOnce(&State) -> Option<T>,
    ) -> Result<Option<T>, Status> {
        let from = Sent {
            grant: console::grant_of(person),
            ..Sent::default()
        };
        let command = entry::Command::ChangeAccount(ChangeAccount {
            name: format!("tokens/{person}"),
            token_time_ms: self.now_ms(),
            change: Some(change),
        });

        let write = Write::new(&from, "", false, command);
        match self.host.write(write, |state, _| Some(read(state))).await {
            Err(status) if matches!(status.code(), Code::PermissionDenied | Code::NotFound) => {
                Ok(None)
            }
            written => written,
        }
    }

    /// The command of an invitation, and the link that it makes.
    fn invite(&self, token: Token, valid_seconds: u32) -> Result<(change::Invite, String), Status> {
        self.require_passwords()?;
        let made = secret::make_invitation(self.host.entropy.as_ref()).map_err(no_entropy)?;
        let only_name = Token {
            name: token.name.clone(),
            ..Token::default()
        };
        let is_new = token != only_name;

        let invite = change::Invite {
            invitation_hash: secret::hash(&made).to_vec(),
            valid_seconds,
            token: is_new.then_some(token),
            token_secret: logged(&new_secret(&self.host)?).filter(|_| is_new),
        };
        let origin = &self.host.access.passwords().origin;
        Ok((invite, format!("{origin}/console/join?invitation={made}")))
    }
}

#[tonic::async_trait]
impl AccountService for Accounts {
    async fn invite_person(
        &self,
        request: Request<v1::InvitePersonRequest>,
    ) -> Reply<v1::InvitePersonResponse> {
        let (from, request) = sent(request);
        let mut token = definition::token(required(request.token, "token")?);
        let id = id_of(&mut token.name)?;
        let name = token.name.clone();

        let (change, link) = if request.cancel {
            if !token.roles.is_empty() || request.valid_seconds != 0 {
                let hint = "takes only the token's name, and no valid_seconds";
                return Err(refusal::invalid("cancel", "", hint));
            }
            (Change::CancelInvitation(change::CancelInvitation {}), None)
        } else {
            let (invite, link) = self.invite(token, request.valid_seconds)?;
            let link = (link, invite.invitation_hash.clone());
            (Change::Invite(invite), Some(link))
        };

        let command = entry::Command::ChangeAccount(ChangeAccount {
            name,
            token_time_ms: 0,
            change: Some(change),
        });
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        let answer = self.host.write(write, |state, _| {
            // A repeated request gets its first reply, whose link was another.
            let shown =
                link.filter(|(_, hash)| !request.validate_only && state.invitation(hash).is_some());
            Some(v1::InvitePersonResponse {
                token: Some(state.token(&id)?),
                link: shown.map(|(link, _)| link).unwrap_or_default(),
            })
        });
        answer.await.map(Response::new)
    }

    async fn get_sign_in_options(
        &self,
        request: Request<v1::GetSignInOptionsRequest>,
    ) -> Reply<v1::SignInOptions> {
        let call = console_call(&request)?;
        let passwords = self.passwords();
        let mut options = v1::SignInOptions {
            passwords: passwords.into(),
            may_create_first_account: passwords == Passwords::On && self.may_create_first(call),
            min_password_characters: passwords::MIN_CHARACTERS as u32,
            ..v1::SignInOptions::default()
        };

        let link_secret = &request.get_ref().invitation;
        if !link_secret.is_empty() {
            self.require_passwords()?;
            let invitation = self.invitation(&secret::hash(link_secret))?;
            options.invited = invitation.person;
            options.is_reset = invitation.is_reset;
        }
        Ok(Response::new(options))
    }

    async fn sign_in(&self, request: Request<v1::SignInRequest>) -> Reply<v1::SignInResponse> {
        let call = console_call(&request)?;
        self.require_passwords()?;
        let request = request.into_inner();
        let session = new_secret(&self.host)?;

        let checked = match (request.first_account, request.invitation.is_empty()) {
            (false, true) => self.check_password(call, request, &session).await,
            _ if request.new_password.is_some() => {
                let hint = "takes neither an invitation nor first_account";
                Err(refusal::invalid("new_password", "", hint))
            }
            (false, false) => self.check_invitation(request, &session).await,
            (true, true) => self.check_first_account(call, request, &session).await,
            (true, false) => Err(refusal::invalid("first_account", "", "takes no invitation")),
        };
        let checked = checked.inspect_err(|_| {
            let turned_away = &self.host.observation.turned_away;
            turned_away.fetch_add(1, Ordering::Relaxed);
        })?;

        let person = checked.person;
        let end = |state: &State| state.session(&session.key_id)?.definition?.expire_time;
        let written = self.write_as(&person, checked.change, end).await?;
        let expire_time = written.ok_or_else(checked.overtaken)?;

        let attempt = Attempt::new(&person, call.client);
        let monotonic_ms = self.host.clock.monotonic_ms();
        self.attempts.lock().succeed(attempt, monotonic_ms);
        Ok(Response::new(v1::SignInResponse {
            session: session.text,
            expire_time: Some(expire_time),
            person,
        }))
    }

    async fn sign_out(&self, request: Request<v1::SignOutRequest>) -> Reply<v1::SignOutResponse> {
        console_call(&request)?;
        let session = secret::read(&request.get_ref().session).and_then(|(key_id, hash)| {
            let session = self.host.replica.read(|state| state.session(key_id));
            session.filter(|session| secret::same(&session.secret_hash, &hash))
        });

        if let Some(session) = session {
            let change = Change::SignOut(change::SignOut {
                key_id: session.key_id,
            });
            self.write_as(&session.token, change, |_| Some(())).await?;
        }
        Ok(Response::new(v1::SignOutResponse {}))
    }
}
