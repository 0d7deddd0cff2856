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
mod search;
pub mod submit;
mod targeting;

use featureops_core::offload;
use featureops_language::request::{Names, Step, Verb};
use featureops_language::{Intent, Parser};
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

async fn load(caller: &Caller) -> Result<(std::sync::Arc<Parser>, catalog::Values, Names), Status> {
    let owned = caller.clone();
    offload(&caller.host, move |_| Ok(catalog::load(&owned))).await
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

pub async fn respond(caller: &Caller, request: &AskRequest) -> Result<AskResponse, Status> {
    let known = load(caller).await?;
    let environments = caller.host.replica.read(|state| state.environments());
    if let Some((named, keys)) = known.0.comparison(&request.text, &environments) {
        let owned = caller.clone();
        let response = offload(&caller.host, move |_| {
            comparison::give(&owned, named, &keys, &environments)
        })
        .await?;

        let intent = serde_json::json!({"action": "compare"}).to_string();
        return Ok(AskResponse {
            source: "parser".to_owned(),
            intent,
            ..response
        });
    }

    let Some(named) = known.0.other_environment(&request.text, &environments) else {
        return Box::pin(respond_in(caller, request, known)).await;
    };
    let there = caller.moved_to(&named, "AskService/Ask")?;
    Ok(in_environment(
        Box::pin(respond_in(&there, request, load(&there).await?)).await?,
        named,
    ))
}

async fn respond_in(
    caller: &Caller,
    request: &AskRequest,
    (parser, values, names): (std::sync::Arc<Parser>, catalog::Values, Names),
) -> Result<AskResponse, Status> {
    let text = featureops_text::secret::redact(&request.text);
    let turn = Turn {
        caller,
        parser: &parser,
        values: &values,
        names: &names,
        text: &text,
        no_model: request.no_model,
    };

    if let Some(change) = parser.supposed_change(&text, &names) {
        return Box::pin(proposal::suppose(&turn, &change.steps)).await;
    }
    let read = parser.read(&text, &names);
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
            Ok(response) => {
                return Ok(AskResponse {
                    source: "model".to_owned(),
                    ..response
                });
            }
            Err(note) => notes.push(note),
        }
    }

    let mut response = match read {
        Ok(read) => Box::pin(turn.serve(&read)).await?,
        Err(back) => {
            if back.is_wording {
                notes.extend(Box::pin(answers::suggestion(caller, &text)).await);
                notes.extend(commands::nearest(&text));
                notes.extend((!caller.host.llm.has_chat()).then(|| {
                    "A language model understands more; set llm.model on the nodes.".to_owned()
                }));
            }

            AskResponse {
                intent: Intent::default().to_json().to_string(),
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

impl Turn<'_> {
    async fn answer(&self, step: &Step) -> Result<AskResponse, Status> {
        match step.verb {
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
    async fn serve(
        &self,
        read: &featureops_language::request::Request,
    ) -> Result<AskResponse, Status> {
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
        }

        if !read.unused.is_empty() && response.kind() == Kind::Answer {
            let reading = first.reading();
            let unused = read.unused.join("\", \"");
            response.text = format!(
                "Understood as: {reading}. Words not used: \"{unused}\".\n{}",
                response.text
            );
        }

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
