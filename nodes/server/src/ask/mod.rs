//! Plain-language requests: interpret a sentence, then answer it or plan the change.

mod advice;
mod answers;
pub mod apply;
mod catalog;
mod describe;
mod plan;
mod search;
mod targeting;

use std::sync::Arc;

use featureops_automation::tasks::precondition;
use featureops_core::offload;
use featureops_language::{Intent, Parser, model};
use featureops_llm::Prompt;
use featureops_proto::v1::ask_response::Kind;
use featureops_proto::v1::{AskRequest, AskResponse, Flag, Principal, Schedule};
use featureops_proto::{environment_of, unix_ms};
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Status};

use crate::access::grant::{Grant, granted};
use crate::access::rules;
use crate::host::Host;
use crate::refusal;

const MAX_REPLY_TOKENS: u32 = 1_024;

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
    let (parser, values) = offload(&caller.host, move |_| Ok(catalog::load(&owned))).await?;
    let (mut source, mut notes) = ("parser", Vec::new());
    let mut parsed = parser.parse(&text);
    if parsed.as_ref().is_err_and(|back| back.is_wording) && caller.host.llm.has_chat() && !request.no_model {
        match consult_model(caller, &parser, &text).await {
            Ok(intent) => {
                notes.push("A language model interpreted this request; check the result.".to_owned());
                (source, parsed) = ("model", Ok(intent));
            }
            Err(note) => notes.push(note),
        }
    }
    let mut response = match &parsed {
        Err(back) => clarification(back.question.clone()),
        Ok(intent) if intent.action.is_change() => Box::pin(propose(caller, intent, &values, &text)).await?,
        Ok(intent) => Box::pin(answers::give(caller, intent, &values, request.no_model)).await?,
    };
    let intent = parsed.unwrap_or_default();
    if response.flags.is_empty() && !intent.flag.is_empty() {
        response.flags.push(intent.flag.clone());
    }
    response.intent = intent.to_json().to_string();
    response.notes = [notes, intent.notes, response.notes].concat();
    Ok(AskResponse { source: source.to_owned(), ..response })
}

async fn consult_model(caller: &Caller, parser: &Parser, text: &str) -> Result<Intent, String> {
    let prompt = Prompt {
        system: model::INSTRUCTIONS.to_owned(),
        // Redacted before parsing, which would separate a secret from its label.
        user: parser.model_input(&caller.host.llm.redact(text)),
        schema: model::schema(),
        max_tokens: MAX_REPLY_TOKENS,
    };
    let reply =
        caller.host.llm.chat(prompt).await.map_err(|error| format!("The language model failed: {error}."))?;
    parser
        .read_model_reply(text, reply)
        .map_err(|reason| format!("The language model's reply was rejected. {reason}"))
}

async fn propose(
    caller: &Caller,
    intent: &Intent,
    values: &catalog::Values,
    text: &str,
) -> Result<AskResponse, Status> {
    crate::access::grant::check(caller.grant(), &caller.environment, &intent.flag)?;
    let mut response = plan::build(caller, intent, values, text).unwrap_or_else(clarification);
    let Some(plan) = &response.plan else { return Ok(response) };
    match apply::dry_run(caller, plan, "").await.and_then(|_| apply::authorize(caller, plan)) {
        Ok(()) => {}
        Err(status) if status.code() == Code::PermissionDenied => {
            response.notes.push(format!("Someone else must apply this plan: {}", status.message()))
        }
        Err(status) if matches!(status.code(), Code::Internal | Code::Unavailable) => return Err(status),
        Err(status) => {
            return Ok(clarification(format!("That change is not possible: {}", status.message())));
        }
    }
    Ok(response)
}
