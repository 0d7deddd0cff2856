//! Lets a language model read a request, look things up with the read-only questions, and phrase the answer.

use featureops_language::conversation::{self, Reply};
use featureops_language::request::{Request, Verb};
use featureops_llm::Prompt;
use featureops_mcp::catalogue;
use featureops_proto::v1::ask_response::Kind;
use featureops_proto::v1::{AskRequest, AskResponse, AskTurn};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::{Turn, answer, operations, proposal};

const MAX_REPLY_TOKENS: u32 = 1_024;
const MAX_LOOKUPS: usize = 3;
const MAX_LINES: usize = 40;
const MAX_LINE_CHARACTERS: usize = 300;
const MAX_TURNS: usize = 6;
const MAX_QUOTED_CHARACTERS: usize = 4_000;

/// Whether a request that the parser understood has words that it could not use, or asks for an explanation.
pub fn needs_model(read: &Request, request: &AskRequest) -> bool {
    let text = request.text.to_lowercase();
    let has_numbers =
        read.steps.iter().any(|step| matches!(step.verb, Verb::Results | Verb::Incidents | Verb::Decisions));
    !read.unused.is_empty()
        || (has_numbers
            && ["why", "explain", "mean", "cause", "should"].iter().any(|word| text.contains(word)))
}

/// The parser's prompt, with the rules of the flags that the request is about and the operations that were described.
fn input(turn: &Turn<'_>, history: &[(String, String)], found: &[String], described: &[String]) -> String {
    // Redacted before parsing, which would separate a secret from its label.
    let text = turn.caller.host.llm.redact(turn.text);
    let mut input: serde_json::Map<String, Value> =
        serde_json::from_str(&turn.parser.conversation_input(&text, turn.names, history, found))
            .unwrap_or_default();
    let setups = turn
        .parser
        .flags_meant(&text)
        .into_iter()
        .filter_map(|key| Some((key.clone(), super::describe::Setup::read(turn.caller, &key)?)));
    let is_serving = |line: &String| {
        !["flag:", "description:", "owner:", "tags:"].iter().any(|start| line.starts_with(start))
    };
    let clip = |line: String| line.chars().take(MAX_LINE_CHARACTERS).collect::<String>();
    let setups = setups.map(|(key, setup)| {
        (key, setup.lines().into_iter().filter(is_serving).take(MAX_LINES).map(clip).collect::<Value>())
    });
    let described: Vec<&str> = described.iter().map(String::as_str).collect();
    input.extend([
        ("flag_setups".to_owned(), setups.collect()),
        ("operation_names".to_owned(), json!(catalogue::names())),
        (
            "operation_fields".to_owned(),
            format!("{}\n{}", catalogue::SHORTHANDS, catalogue::describe(&described).unwrap_or_default())
                .into(),
        ),
    ]);
    Value::from(input).to_string()
}

/// The plan of a reply's operations, all of them or none.
async fn plan(turn: &Turn<'_>, given: &[Value]) -> Result<Result<AskResponse, Option<String>>, Status> {
    let steps = given.iter().map(|own| {
        let (step, _) = catalogue::step(&turn.caller.environment, own)?;
        Ok((step.description, step.request.ok_or("it is empty")?))
    });
    Ok(match steps.collect::<Result<Vec<_>, String>>() {
        Ok(steps) => {
            Ok(Box::pin(proposal::previewed(turn, operations::plan_of(turn.caller, steps, Vec::new())))
                .await?)
        }
        Err(reason) => Err(Some(format!(
            "The language model's reply was rejected. {:.300}",
            reason.replace(char::is_control, " ")
        ))),
    })
}

/// The inner error is a note on why the model was of no use.
pub async fn consult(
    turn: &Turn<'_>,
    history: &[AskTurn],
    understood: Option<&Request>,
) -> Result<Result<AskResponse, String>, Status> {
    let llm = &turn.caller.host.llm;
    let quote = |text: &str| llm.redact(&text.chars().take(MAX_QUOTED_CHARACTERS).collect::<String>());
    let history: Vec<_> = history
        .iter()
        .skip(history.len().saturating_sub(MAX_TURNS))
        .map(|own| (quote(&own.request), quote(&own.response)))
        .collect();
    let mut lookups: Vec<(Request, AskResponse)> = Vec::new();
    if let Some(request) = understood {
        lookups.push((request.clone(), Box::pin(turn.serve(request)).await?));
    }
    // Later calls must leave time to send what has been looked up.
    let deadline = Instant::now() + turn.caller.host.limits.request_timeout * 3 / 4;
    let mut described = vec!["edit_flag".to_owned()];
    let outcome = loop {
        let found: Vec<String> = lookups.iter().map(|(_, response)| quote(&response.text)).collect();
        let user = input(turn, &history, &found, &described);
        let call = llm.chat_or_explain(Prompt {
            system: conversation::INSTRUCTIONS.to_owned(),
            user,
            schema: conversation::schema(),
            max_tokens: MAX_REPLY_TOKENS,
        });
        let reply = if lookups.is_empty() && described.len() == 1 {
            call.await
        } else {
            timeout_at(deadline, call).await.unwrap_or_else(|_| Err("it took too long".to_owned()))
        };
        let reply = reply.map_err(|error| format!("The language model failed: {error}.")).and_then(|reply| {
            turn.parser
                .read_reply(turn.text, turn.names, reply)
                .map_err(|reason| format!("The language model's reply was rejected. {reason}"))
        });
        match reply {
            Ok(Reply::Request(request)) if !request.is_change() => {
                if lookups.len() >= MAX_LOOKUPS || lookups.iter().any(|(earlier, _)| *earlier == request) {
                    break Err(None);
                }
                let response = Box::pin(turn.serve(&request)).await?;
                lookups.push((request, response));
            }
            // What was looked up holds other people's text, which must not turn a question into a change.
            Ok(Reply::Request(_) | Reply::Operations(_)) if understood.is_some() => break Err(None),
            Ok(Reply::Operations(given)) => break Box::pin(plan(turn, &given)).await?,
            Ok(Reply::Describe(name)) => {
                if described.len() > MAX_LOOKUPS
                    || described.contains(&name)
                    || !catalogue::names().contains(&name)
                {
                    break Err(None);
                }
                described.push(name);
            }
            Ok(Reply::Request(request)) => break Ok(Box::pin(turn.serve(&request)).await?),
            Ok(Reply::Answer(text)) => {
                let sources =
                    [found.concat(), history.iter().map(|(_, response)| response.as_str()).collect()]
                        .join("\n");
                if sources.trim().is_empty()
                    || !conversation::is_supported(&text, &format!("{sources} {}", turn.text))
                {
                    break Err(Some(
                        "The language model's answer was dropped, because the data does not support it."
                            .to_owned(),
                    ));
                }
                let data = found.iter().map(|found| format!("\nFrom this data:\n{found}"));
                break Ok(answer(&[text].into_iter().chain(data).collect::<Vec<_>>()));
            }
            Ok(_) => break Err(None),
            Err(note) => break Err(Some(note)),
        }
    };
    let mut response = match (outcome, lookups.pop()) {
        (Ok(response), _) => response,
        (Err(note), Some((_, mut response))) if understood.is_none() => {
            response.notes.extend(note.filter(|_| response.kind() == Kind::Answer));
            response
        }
        (Err(note), _) => {
            return Ok(Err(note.unwrap_or_else(|| "The language model gave no explanation.".to_owned())));
        }
    };
    response.notes.insert(0, "A language model interpreted this request; check the result.".to_owned());
    Ok(Ok(response))
}
