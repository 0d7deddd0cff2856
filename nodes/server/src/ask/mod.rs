//! Plain-language requests: interpret a sentence, then answer it or plan the change.

mod activity;
mod advice;
mod answers;
pub mod apply;
mod audiences;
mod catalog;
mod causes;
mod commands;
mod comparison;
mod conversation;
mod declined;
mod describe;
pub mod everywhere;
mod experiments;
mod kept;
mod operations;
mod outcomes;
mod plan;
mod prompt;
mod proposal;
mod reports;
mod scope;
mod search;
pub mod submit;
mod targeting;

use featureops_automation::memory::proposals;
use featureops_core::gather::{Gathered, Wait, gather, has_peers};
use featureops_core::offload;
use featureops_language::request::{Names, Request, Step, Verb};
use featureops_language::{Action, Intent, Parser};
use featureops_proto::v1::ask_response::Kind;
use featureops_proto::v1::{AskRequest, AskResponse};
use tonic::Status;

use crate::caller::Caller;

fn answer(lines: &[String]) -> AskResponse {
    AskResponse {
        kind: Kind::Answer.into(),
        text: lines.join("\n"),
        ..AskResponse::default()
    }
}

fn clarification(text: String) -> AskResponse {
    AskResponse {
        kind: Kind::Clarification.into(),
        text,
        ..AskResponse::default()
    }
}

fn by_model(response: AskResponse) -> AskResponse {
    AskResponse {
        source: "model".to_owned(),
        ..response
    }
}

/// Starts an answer with the words of the question that it does not cover.
fn name_unused(read: &Request, response: &mut AskResponse) {
    let is_partial = !read.unused.is_empty() && response.kind() == Kind::Answer;
    if let Some(first) = read.steps.first().filter(|_| is_partial) {
        let reading = first.reading();
        let unused = read.unused.join("\", \"");
        let line = format!("Understood as: {reading}. Words not used: \"{unused}\".\n");
        response.text.insert_str(0, &line);
    }
}

/// What a request in one environment may refer to.
type Known = (std::sync::Arc<Parser>, catalog::Values, Names);

async fn load(caller: &Caller) -> Result<Known, Status> {
    let gathered = gather(&caller.host, catalog::question(caller), Wait::Brief).await;
    load_with(caller, gathered).await
}

async fn load_with(caller: &Caller, gathered: Gathered) -> Result<Known, Status> {
    let owned = caller.clone();
    offload(&caller.host, move |_| Ok(catalog::load(&owned, &gathered))).await
}

/// Like [`load`], but a kill switch waits for no other node. Neither does a sentence that is read again in another environment.
async fn load_for(caller: &Caller, text: &str) -> Result<Known, Status> {
    let local = Gathered::local(&caller.host, &catalog::question(caller));
    let known = load_with(caller, local).await?;
    if !has_peers(&caller.host) {
        return Ok(known);
    }

    let (parser, _, names) = &known;
    let environments = caller.host.replica.read(|state| state.environments());
    let is_elsewhere = parser.comparison(text, &environments).is_none()
        && parser.other_environment(text, &environments).is_some();
    let kills = parser.read(text, names).is_ok_and(|read| {
        let mut steps = read.steps.iter();
        steps.any(|step| step.verb == Verb::Flag && step.intent.action == Action::Kill)
    });
    if kills || is_elsewhere {
        return Ok(known);
    }
    load(caller).await
}

/// Marks a response as being about another environment than the caller's.
fn in_environment(mut response: AskResponse, environment: String) -> AskResponse {
    match &mut response.plan {
        Some(plan) if plan.environment.is_empty() => plan.environment = environment,
        Some(_) => {}
        None => response.text.insert_str(0, &format!("In {environment}:\n")),
    }
    response
}

/// A language model answers differently each time, so whoever accepts its plan gets the one that they read.
pub async fn respond(caller: &Caller, request: &AskRequest) -> Result<AskResponse, Status> {
    let stands_alone = request.history.is_empty() && !request.no_model;
    if request.reuse
        && stands_alone
        && let Some(mut read) = proposals::kept_plan(&caller.host, &caller.principal, request).await
    {
        let note = "This is the plan that you read before. The language model was not asked again.";
        read.notes.push(note.to_owned());
        read.reused = true;
        return Ok(read);
    }

    let response = Box::pin(interpret(caller, request)).await?;
    if !request.reuse && stands_alone && response.source == "model" && response.plan.is_some() {
        proposals::keep_plan(&caller.host, &caller.principal, request, &response);
    }
    Ok(response)
}

async fn interpret(caller: &Caller, request: &AskRequest) -> Result<AskResponse, Status> {
    let known = Box::pin(load_for(caller, &request.text)).await?;
    let environments = caller.host.replica.read(|state| state.environments());
    if let Some((named, keys)) = known.0.comparison(&request.text, &environments) {
        let read = known.0.compared(&request.text, &environments);
        let mut notes = Vec::new();
        if !read.unused.is_empty() && caller.host.llm.has_chat() && !request.no_model {
            let text = featureops_text::secret::redact(&request.text);
            let turn = Turn::new(caller, &known, &text, request);
            match Box::pin(conversation::consult(&turn, &request.history, None)).await? {
                Ok(response) => return Ok(by_model(response)),
                Err(note) => notes.push(note),
            }
        }

        let owned = caller.clone();
        let conditions = read.steps.first().cloned().unwrap_or_default();
        let mut response = offload(&caller.host, move |_| {
            comparison::give(&owned, named, &keys, &conditions, &environments)
        })
        .await?;

        name_unused(&read, &mut response);
        return Ok(AskResponse {
            source: "parser".to_owned(),
            intent: serde_json::json!({"action": "compare"}).to_string(),
            notes,
            ..response
        });
    }

    let Some(named) = known.0.other_environment(&request.text, &environments) else {
        return Box::pin(respond_in(caller, request, known)).await;
    };
    let there = caller.moved_to(&named, "AskService/Ask")?;
    let known = Box::pin(load_for(&there, &request.text)).await?;
    Ok(in_environment(
        Box::pin(respond_in(&there, request, known)).await?,
        named,
    ))
}

async fn respond_in(
    caller: &Caller,
    request: &AskRequest,
    known: Known,
) -> Result<AskResponse, Status> {
    let text = featureops_text::secret::redact(&request.text);
    let turn = Turn::new(caller, &known, &text, request);
    let (parser, _, names) = &known;

    if let Some(change) = parser.supposed_change(&text, names) {
        return Box::pin(proposal::suppose(&turn, &change.steps)).await;
    }
    let read = parser.read(&text, names);
    let mut notes = Vec::new();
    let has_model = caller.host.llm.has_chat() && !request.no_model;
    if has_model
        && read.as_ref().map_or_else(
            |back| back.is_wording,
            |read| conversation::needs_model(read, request),
        )
    {
        let understood = read
            .as_ref()
            .ok()
            .filter(|read| conversation::is_understood(read));
        match Box::pin(conversation::consult(&turn, &request.history, understood)).await? {
            Ok(response) => return Ok(by_model(response)),
            Err(note) => notes.push(note),
        }
    }

    let mut response = match read {
        Ok(read) => Box::pin(turn.serve(&read)).await?,
        Err(back) => {
            let mut hints = Vec::new();
            if back.is_wording {
                notes.extend(Box::pin(answers::suggestion(caller, &text)).await);
                hints.extend(commands::nearest(&text));
                if !caller.host.llm.has_chat() {
                    notes.push(
                        "A language model understands more, if an operator connects one."
                            .to_owned(),
                    );
                    hints.push("To connect one, set llm.model on the nodes.".to_owned());
                }
            }

            AskResponse {
                intent: Intent::default().to_json().to_string(),
                hints,
                ..clarification(back.question)
            }
        }
    };

    response.notes.splice(..0, notes);
    Ok(AskResponse {
        source: "parser".to_owned(),
        ..response
    })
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

impl<'a> Turn<'a> {
    fn new(caller: &'a Caller, known: &'a Known, text: &'a str, request: &AskRequest) -> Self {
        let (parser, values, names) = known;
        Self {
            caller,
            parser,
            values,
            names,
            text,
            no_model: request.no_model,
        }
    }

    async fn answer(&self, step: &Step) -> Result<AskResponse, Status> {
        let caller = self.caller;
        if let Some(lines) = Box::pin(advice::measured_sample_size(caller, step)).await {
            return Ok(answer(&lines));
        }

        match step.verb {
            Verb::Changes => Box::pin(activity::changes(caller, step)).await,
            Verb::Schedules => Ok(answer(&activity::schedules(caller, step))),
            Verb::Rollouts => Ok(answer(&Box::pin(activity::rollouts(caller, step)).await?)),
            Verb::Flag if step.intent.action == Action::History => Ok(answer(
                &Box::pin(activity::history_for(caller, step)).await?,
            )),
            Verb::Flag => {
                Box::pin(answers::give(
                    self.caller,
                    &step.intent,
                    self.values,
                    self.no_model,
                ))
                .await
            }
            _ => Box::pin(reports::give(self.caller, step, self.values)).await,
        }
    }

    /// Answers the question or plans the change.
    async fn serve(&self, read: &Request) -> Result<AskResponse, Status> {
        let Some(first) = read.steps.first() else {
            return Ok(clarification("What would you like to do?".to_owned()));
        };
        let mut response = match read.is_change() {
            true => Box::pin(proposal::propose(self, &read.steps)).await?,
            false => self.answer(first).await?,
        };

        let questions = if read.is_change() {
            &[]
        } else {
            read.steps.as_slice()
        };

        for step in questions.iter().skip(1) {
            let more = self.answer(step).await?;
            response.text = format!("{}\n{}", response.text, more.text);
            response.notes.extend(more.notes);
            response.hints.extend(more.hints);
        }
        let hint = commands::of_step(first, response.kind());
        response.hints.extend(hint);

        name_unused(read, &mut response);
        if response.flags.is_empty() {
            response.flags.extend(
                read.steps
                    .iter()
                    .map(|step| step.intent.flag.clone())
                    .filter(|flag| !flag.is_empty()),
            );
        }

        let mut intent = first.to_json();
        if let (Some(fields), [_, more @ ..]) = (
            intent.as_object_mut().filter(|_| read.steps.len() > 1),
            read.steps.as_slice(),
        ) {
            fields.insert(
                "more".to_owned(),
                more.iter().map(|step| step.to_json()).collect(),
            );
        }

        response.intent = intent.to_string();
        response.notes.splice(
            ..0,
            read.notes
                .iter()
                .chain(read.steps.iter().flat_map(|step| &step.intent.notes))
                .cloned(),
        );

        let mut seen = std::collections::BTreeSet::new();
        response.notes.retain(|note| seen.insert(note.clone()));
        Ok(response)
    }
}
