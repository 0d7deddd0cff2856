//! What a page knows of its request, and what it returns.

use std::sync::{Arc, OnceLock};

use featureops_proto::internal::names as resource_names;
use featureops_proto::internal::{ListRpc, Rpc};
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{Caller, Consequences, GetChangePolicyRequest};
use featureops_text::format::key_of;
use featureops_text::internal::pages::{self, Listing};
use maud::{Html, html};
use tonic::{Code, Status};

use crate::api::Api;
use crate::form::Form;
use crate::names::Names;
use crate::session::fingerprint;
use crate::ui::problem::Problem;
use crate::{Result, consequences, outdated};

pub struct Context {
    pub api: Api,
    pub caller: Caller,
    /// The caller signed in with a password.
    pub is_password_session: bool,
    pub environment: String,
    /// Below `/console/`.
    pub path: String,
    pub form: Form,
    /// The request is a POST that passed the CSRF checks.
    pub posted: bool,
    /// For the forms of this page.
    pub csrf: String,
    pub now_ms: i64,
    pub token_time_ms: i64,
    /// Where the browser reached the console, as `https://flags.example`.
    pub origin: String,
    pub requires_approval: bool,
    /// The page that a form returns to, as `/console/inbox`. Empty: the form decides.
    pub back: String,
    /// Why the submitted form was rejected, for the field that it is about.
    pub problem: OnceLock<Problem>,
    /// Set if the node has held back a write of this form, until the user confirms these.
    pub unconfirmed: OnceLock<Consequences>,
    /// Shared with the contexts that it embeds, which write in other environments.
    pub found: Arc<consequences::Found>,
    /// Set if the page is about a flag that the caller's teams keep them from changing.
    pub is_foreign: OnceLock<()>,
    /// Shared with the contexts that it embeds in the same environment.
    pub names: Arc<Names>,
}

/// The result of a form.
pub enum Outcome {
    /// Redirect, and confirm there.
    Done { url: String, notice: String },
    /// Show the page again with the input kept, together with this content.
    Show(Html),
}

impl Context {
    /// The context of another page, so that this one can show its content and its buttons.
    pub async fn embed(&self, environment: &str, path: &str) -> Result<Self> {
        let mut other = Self {
            api: self.api.clone(),
            caller: self.caller.clone(),
            environment: environment.to_owned(),
            path: path.to_owned(),
            form: Form::default(),
            posted: false,
            csrf: self.csrf.clone(),
            origin: self.origin.clone(),
            back: self.url(&self.path),
            problem: OnceLock::new(),
            unconfirmed: OnceLock::new(),
            found: Arc::clone(&self.found),
            is_foreign: OnceLock::new(),
            names: Arc::clone(&self.names),
            ..*self
        };

        if environment != self.environment {
            let policy = other
                .optional(GetChangePolicyRequest {
                    parent: other.parent(),
                })
                .await?;

            other.requires_approval = policy.is_some_and(|policy| policy.require_approval);
            other.names = Arc::default();
            other.read_metric_names().await?;
        }

        Ok(other)
    }

    pub async fn read<R: Rpc>(&self, request: R) -> Result<R::Response> {
        self.api.call(request).await
    }

    /// For a part of a page that is left out if it does not exist or the user may not see it.
    pub async fn optional<R: Rpc>(&self, request: R) -> Result<Option<R::Response>> {
        use Code::{FailedPrecondition, NotFound, PermissionDenied};
        match self.api.call(request).await {
            Err(status)
                if matches!(
                    status.code(),
                    NotFound | PermissionDenied | FailedPrecondition
                ) =>
            {
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    /// As [`Context::optional`], with an empty response in place of none.
    pub async fn read_or_empty<R: Rpc>(&self, request: R) -> Result<R::Response> {
        Ok(self.optional(request).await?.unwrap_or_default())
    }

    /// Every page of a list in this environment, for a page that searches or counts it.
    pub async fn read_all<R: ListRpc<Response: Listing>>(
        &self,
        mut filters: R,
    ) -> Result<R::Response> {
        filters.set_parent(self.parent());
        pages::all(filters, |page| self.read(page)).await
    }

    /// As [`Context::read_all`], with an empty list if the user may not see it.
    pub async fn read_all_or_empty<R: ListRpc<Response: Listing>>(
        &self,
        mut filters: R,
    ) -> Result<R::Response> {
        filters.set_parent(self.parent());
        pages::all(filters, |page| self.read_or_empty(page)).await
    }

    /// Writes, and returns to this page with a notice.
    pub async fn save<R: Rpc>(&self, request: R, notice: &str) -> Result<Outcome> {
        self.write(request).await?;
        self.done(notice)
    }

    /// A form that is submitted twice takes effect once.
    pub async fn write<R: Rpc>(&self, request: R) -> Result<R::Response> {
        self.write_method(R::METHOD, request).await
    }

    /// For a request type that several methods share.
    pub async fn write_method<R: Rpc>(&self, method: &str, mut request: R) -> Result<R::Response> {
        let content = [
            self.form.raw("csrf").as_bytes(),
            method.as_bytes(),
            &request.encode_to_vec(),
        ]
        .concat();
        request.set_request_id(fingerprint(&content));

        let confirm = Some(consequences::to_confirm(self));
        let answer = Box::pin(self.api.write(method, request, confirm)).await;
        if let Some(found) = answer.as_ref().err().and_then(consequences::of_refusal) {
            self.unconfirmed.get_or_init(|| found);
        }

        let (response, found) = answer?;
        if let Some(found) = found {
            self.found.add(found);
        }
        Ok(response)
    }

    /// Only decides which controls are shown. The API enforces roles.
    pub fn may(&self, role: Role) -> bool {
        self.may_in(role, &self.environment)
    }

    pub fn may_in(&self, role: Role, environment: &str) -> bool {
        let has = self.caller.roles().any(|held| held == role)
            || featureops_proto::internal::token::adds(
                &self.caller.environment_roles,
                role,
                environment,
            );
        has && (self.is_foreign.get().is_none() || self.reaches_all_teams(role, environment))
    }

    fn reaches_all_teams(&self, role: Role, environment: &str) -> bool {
        featureops_proto::internal::roles::reaches_all_teams(
            &self.caller.all_teams_roles,
            role,
            environment,
        )
    }

    /// Whether the caller may change flags in an environment, or ask for that because they edit them in another.
    pub fn may_request(&self, environment: &str) -> bool {
        let edits_in = |id: &String| self.may_in(Role::Edit, id);
        self.may_in(Role::Edit, environment)
            || self
                .caller
                .environment_roles
                .iter()
                .any(|environment_role| edits_in(&environment_role.environment))
    }

    /// Whether the caller's teams let them change a flag of this team.
    pub fn may_change(&self, team: &String) -> bool {
        !self.caller.limited_to_teams
            || self.caller.teams.contains(team)
            || self.reaches_all_teams(Role::Edit, &self.environment)
    }

    /// Shows an error beside its field, and returns it as a banner.
    pub fn reject(&self, status: &Status) -> Html {
        let status = outdated::in_plain_words(self, status);
        self.problem.get_or_init(|| Problem::of(&status));
        crate::ui::error(&status)
    }

    /// The button that was pressed.
    pub fn action(&self) -> &str {
        if self.posted {
            self.form.raw("action")
        } else {
            ""
        }
    }

    pub fn segment(&self, index: usize) -> &str {
        self.path.split('/').nth(index).unwrap_or_default()
    }

    /// The key in a path like `flags/KEY`.
    pub fn key(&self) -> &str {
        self.segment(1)
    }

    pub fn parent(&self) -> String {
        resource_names::environment(&self.environment)
    }

    /// A request for the first `size` items of a list in this environment.
    pub fn first_page<R: ListRpc>(&self, size: i32) -> R {
        self.page_at(size, String::new())
    }

    /// A request for the page of a list that the address names.
    pub fn current_page<R: ListRpc>(&self, size: i32) -> R {
        self.page_at(size, self.page_token())
    }

    pub fn page_at<R: ListRpc>(&self, size: i32, token: String) -> R {
        let mut request = R::default();
        request.set_parent(self.parent());
        request.set_page(size, token);
        request
    }

    pub fn name(&self, collection: &str, key: &str) -> String {
        resource_names::child(&self.parent(), collection, key)
    }

    /// The resource that a path like `flags/KEY` stands for.
    pub fn resource(&self) -> String {
        self.name(self.segment(0), self.key())
    }

    pub fn url(&self, path: &str) -> String {
        self.url_with(path, &[])
    }

    /// Every URL names its environment, so tabs and shared links never act on the wrong one.
    pub fn url_with(&self, path: &str, pairs: &[(&str, &str)]) -> String {
        url_in(&self.environment, path, pairs)
    }

    /// The page of a resource, given by key or by full name.
    pub fn url_of(&self, collection: &str, name: &str) -> String {
        self.url(&format!("{collection}/{}", key_of(name)))
    }

    pub fn link(&self, collection: &str, name: &str) -> Html {
        let label = match collection {
            "flags" => self.flag_name(name),
            "metrics" => self.metric_name(key_of(name)),
            "experiments" | "campaigns" => self.title(name),
            _ => key_of(name).to_owned(),
        };
        html! {
            @if !name.is_empty() {
                a.key href=(self.url_of(collection, name)) { (label) }
            }
        }
    }

    pub fn done(&self, notice: &str) -> Result<Outcome> {
        self.done_at(&self.path, notice)
    }

    pub fn done_at(&self, path: &str, notice: &str) -> Result<Outcome> {
        Ok(Outcome::Done {
            url: self.url(path),
            notice: notice.to_owned(),
        })
    }
}

/// The address of a page in any environment. Empty values are left out.
pub fn url_in(environment: &str, path: &str, pairs: &[(&str, &str)]) -> String {
    let pairs = [("env", environment)]
        .into_iter()
        .chain(pairs.iter().copied());
    let mut query = url::form_urlencoded::Serializer::new(String::new());
    let query = query
        .extend_pairs(pairs.filter(|(_, value)| !value.is_empty()))
        .finish();
    format!("/console/{path}?{query}")
}

/// An error about one field of a form.
pub fn invalid(field: &str, message: impl std::fmt::Display) -> Status {
    Status::invalid_argument(format!("{field}: {message}"))
}

pub fn unknown_action<T>() -> Result<T> {
    Err(Status::invalid_argument(
        "This page has no such action. Reload it and try again.",
    ))
}
