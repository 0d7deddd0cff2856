//! Plain-language requests: interpret a sentence, then answer it or plan the change.

mod activity;
mod advice;
mod answers;
pub mod apply;
mod audiences;
mod catalog;
mod conversation;
mod describe;
mod experiments;
mod operations;
mod plan;
mod proposal;
mod reports;
mod search;
pub mod submit;
mod targeting;

use std::sync::Arc;

use featureops_automation::tasks::precondition;
use featureops_core::offload;
use featureops_language::request::{Names, Step, Verb};
use featureops_language::{Intent, Parser};
use featureops_proto::v1::ask_response::Kind;
use featureops_proto::v1::{AskRequest, AskResponse, Flag, Principal, Schedule};
use featureops_proto::{environment_of, unix_ms};
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};

use crate::access::grant::{Grant, granted};
use crate::access::rules;
use crate::host::Host;
use crate::refusal;

/// Who asks, and in which environment.
#[derive(Clone)]
pub struct Caller {
    pub(crate) host: Arc<Host>,
    pub(crate) environment: String,
    pub(crate) principal: Principal,
    metadata: MetadataMap,
    extensions: Extensions,
}

impl Caller {
    pub fn new(
        host: &Arc<Host>,
        parent: &str,
        metadata: MetadataMap,
        extensions: Extensions,
    ) -> Result<Self, Status> {
        let environment = environment_of(parent).map_err(refusal::bad_name("parent"))?.to_owned();
        let principal = host.principal_of(granted(&extensions), &metadata)?;
        Ok(Self { host: Arc::clone(host), environment, principal, metadata, extensions })
    }

    pub(crate) fn grant(&self) -> Option<&Arc<Grant>> {
        granted(&self.extensions)
    }

    /// Applies the access rule of a method that is about to be called without the middleware.
    pub(crate) fn may_call(&self, method: &str) -> Result<(), Status> {
        let rule = rules::of(&format!("/featureops.v1.{method}"))
            .ok_or_else(|| Status::internal(format!("{method} has no access rule")))?;
        let Some(grant) = self.grant() else { return Ok(()) };
        crate::access::check_roles(rule, grant)?;
        if rule.flags == rules::Flags::All { grant.check_all_flags() } else { Ok(()) }
    }

    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.metadata.clone(), self.extensions.clone(), message)
    }

    pub(crate) fn parent(&self) -> String {
        format!("environments/{}", self.environment)
    }

    pub(crate) fn name(&self, collection: &str, id: &str) -> String {
        format!("{}/{collection}/{id}", self.parent())
    }

    fn now(&self) -> i64 {
        self.host.log_time_ms() / 1_000
    }

    pub fn flag(&self, key: &str) -> Option<Flag> {
        self.host.replica.read(|state| state.flag(&self.environment, key))
    }

    /// The flags in the caller's scope, read in pages so that writes are not held up.
    fn flags(&self, with_archived: bool) -> Vec<Flag> {
        let mut flags: Vec<Flag> = Vec::new();
        loop {
            let after = flags.last().map_or("", crate::learning::key_of);
            let page =
                self.host.replica.read(|state| state.flags(&self.environment, after, 500, with_archived));
            if page.is_empty() {
                flags.retain(|flag| self.grant().is_none_or(|grant| grant.covers_flag(&flag.name)));
                return flags;
            }
            flags.extend(page);
        }
    }

    /// Pending schedules of one flag, or of all if the key is empty, earliest first.
    pub(crate) fn schedules(&self, key: &str) -> Vec<Schedule> {
        let mut schedules =
            self.host.replica.read(|state| state.schedules(&self.environment, "", usize::MAX, key, false));
        schedules.sort_by_key(|schedule| schedule.time.as_ref().map(unix_ms));
        schedules
    }
}

fn answer(lines: &[String]) -> AskResponse {
    AskResponse { kind: Kind::Answer.into(), text: lines.join("\n"), ..AskResponse::default() }
}

fn clarification(text: String) -> AskResponse {
    AskResponse { kind: Kind::Clarification.into(), text, ..AskResponse::default() }
}

pub async fn respond(caller: &Caller, request: &AskRequest) -> Result<AskResponse, Status> {
    let text = featureops_text::secret::redact(&request.text);
    let owned = caller.clone();
    let (parser, values, names) = offload(&caller.host, move |_| Ok(catalog::load(&owned))).await?;
    let turn = Turn {
        caller,
        parser: &parser,
        values: &values,
        names: &names,
        text: &text,
        no_model: request.no_model,
    };
    let (read, mut notes) = (parser.read(&text, &names), Vec::new());
    let has_model = caller.host.llm.has_chat() && !request.no_model;
    if has_model
        && read.as_ref().map_or_else(|back| back.is_wording, |read| conversation::needs_model(read, request))
    {
        let understood = read.as_ref().ok().filter(|read| read.unused.is_empty());
        match Box::pin(conversation::consult(&turn, &request.history, understood)).await? {
            Ok(response) => return Ok(AskResponse { source: "model".to_owned(), ..response }),
            Err(note) => notes.push(note),
        }
    }
    let mut response = match read {
        Ok(read) => Box::pin(turn.serve(&read)).await?,
        Err(back) => {
            if back.is_wording {
                notes.extend(Box::pin(answers::suggestion(caller, &text)).await);
            }
            AskResponse { intent: Intent::default().to_json().to_string(), ..clarification(back.question) }
        }
    };
    response.notes.splice(..0, notes);
    Ok(AskResponse { source: "parser".to_owned(), ..response })
}

/// One request, and what it may refer to.
struct Turn<'a> {
    caller: &'a Caller,
    parser: &'a Parser,
    values: &'a catalog::Values,
    names: &'a Names,
    text: &'a str,
    no_model: bool,
}

impl Turn<'_> {
    async fn answer(&self, step: &Step) -> Result<AskResponse, Status> {
        match step.verb {
            Verb::Flag => {
                Box::pin(answers::give(self.caller, &step.intent, self.values, self.no_model)).await
            }
            _ => Box::pin(reports::give(self.caller, step, self.values)).await,
        }
    }

    /// Answers the question or plans the change.
    async fn serve(&self, read: &featureops_language::request::Request) -> Result<AskResponse, Status> {
        let Some(first) = read.steps.first() else {
            return Ok(clarification("What would you like to do?".to_owned()));
        };
        let mut response = match read.is_change() {
            true => Box::pin(proposal::propose(self, &read.steps)).await?,
            false => self.answer(first).await?,
        };
        let questions = if read.is_change() { &[] } else { read.steps.as_slice() };
        for step in questions.iter().skip(1) {
            let more = self.answer(step).await?;
            response.text = format!("{}\n{}", response.text, more.text);
            response.notes.extend(more.notes);
        }
        if !read.unused.is_empty() && response.kind() == Kind::Answer {
            let (reading, unused) = (first.reading(), read.unused.join("\", \""));
            response.text =
                format!("Understood as: {reading}. Words not used: \"{unused}\".\n{}", response.text);
        }
        if response.flags.is_empty() {
            response.flags.extend(
                read.steps.iter().map(|step| step.intent.flag.clone()).filter(|flag| !flag.is_empty()),
            );
        }
        let mut intent = first.to_json();
        if let (Some(fields), [_, more @ ..]) =
            (intent.as_object_mut().filter(|_| read.steps.len() > 1), read.steps.as_slice())
        {
            fields.insert("more".to_owned(), more.iter().map(|step| step.to_json()).collect());
        }
        response.intent = intent.to_string();
        response.notes.splice(
            ..0,
            read.notes.iter().chain(read.steps.iter().flat_map(|step| &step.intent.notes)).cloned(),
        );
        let mut seen = std::collections::BTreeSet::new();
        response.notes.retain(|note| seen.insert(note.clone()));
        Ok(response)
    }
}
