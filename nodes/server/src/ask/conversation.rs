//! Lets a language model read a request, look things up with MCP's read-only tools, and phrase the answer.

use featureops_language::conversation::{self, Reply};
use featureops_language::request::{Request, Step, Verb};
use featureops_language::{Action, choice};
use featureops_mcp::{catalogue, lookups};
use featureops_proto::v1::ask_response::Kind;
use featureops_proto::v1::{AskRequest, AskResponse, AskTurn};
use serde_json::{Map, Value, json};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::{Turn, answer, clarification, in_environment, load, operations, prompt, proposal};

const MAX_SEARCH_WORDS: usize = 3;
const MAX_CALLS: usize = 6;
const MAX_REJECTIONS: usize = 3;
const MAX_FOUND_CHARACTERS: usize = 8_000;

/// Whether the parser has used every word. It reads any sentence with the word "flags" as a search, also one in another language.
pub fn is_understood(read: &Request) -> bool {
    let is_doubtful_search = |step: &Step| {
        let is_search = step.verb == Verb::Flag && step.intent.action == Action::Search;
        is_search && step.intent.query.split_whitespace().count() > MAX_SEARCH_WORDS
    };

    read.unused.is_empty() && !read.steps.iter().any(is_doubtful_search)
}

/// Whether a request that the parser understood has words that it could not use, or asks for an explanation.
pub fn needs_model(read: &Request, request: &AskRequest) -> bool {
    let text = request.text.to_lowercase();
    let has_numbers = read
        .steps
        .iter()
        .any(|step| matches!(step.verb, Verb::Results | Verb::Incidents | Verb::Decisions));
    !is_understood(read)
        || (has_numbers
            && ["why", "explain", "mean", "cause", "should"]
                .iter()
                .any(|word| text.contains(word)))
}

/// What becomes of one reply.
enum Outcome {
    Done(Box<AskResponse>),
    LookedUp,
    /// Why it cannot be used. The model is told, and replies again.
    Rejected(String),
}

impl From<AskResponse> for Outcome {
    fn from(response: AskResponse) -> Self {
        Self::Done(Box::new(response))
    }
}

#[derive(Default)]
struct Conversation<'a> {
    history: &'a [AskTurn],
    /// The parser read the request as a question. What is looked up holds other people's text, which must not make it a change.
    is_question: bool,
    found: Vec<String>,
    /// What the tools returned, without their arguments, which the model wrote.
    evidence: Vec<String>,
    /// The lookups as the person sees them below an answer.
    sources: Vec<String>,
    /// The last lookup that can stand as an answer.
    fallback: Option<AskResponse>,
    rejections: Vec<String>,
}

impl Conversation<'_> {
    fn add(&mut self, turn: &Turn<'_>, label: &str, text: &str) {
        let text: String = text.chars().take(MAX_FOUND_CHARACTERS).collect();
        self.found.push(format!(
            "{label} in {}: {}",
            turn.caller.environment,
            turn.caller.host.llm.redact(&text)
        ));
        self.evidence.push(text);
    }

    fn add_response(&mut self, turn: &Turn<'_>, response: AskResponse) -> Outcome {
        self.add(turn, "ask", &response.text);
        self.sources
            .push(format!("\nFrom this data:\n{}", response.text));
        self.fallback = Some(response);
        Outcome::LookedUp
    }

    async fn use_tool(
        &mut self,
        turn: &Turn<'_>,
        name: &str,
        arguments: Map<String, Value>,
    ) -> Outcome {
        let caller = turn.caller;
        let Some(api) = caller.api() else {
            return Outcome::Rejected("Tools are not available.".to_owned());
        };
        if arguments
            .get("environment")
            .is_some_and(|named| *named != caller.environment)
        {
            return Outcome::Rejected(
                "An environment goes in `environment`, and not among the arguments.".to_owned(),
            );
        }

        let label = format!("{name} {:.200}", Value::from(arguments.clone()).to_string());
        match lookups::run(
            api,
            &caller.environment,
            caller.host.limits.request_timeout,
            name,
            arguments,
        )
        .await
        {
            Ok(found) => {
                self.add(turn, &label, &found.text);
                self.sources.push(match found.is_prose {
                    true => format!("\nFrom this data:\n{}", found.text),
                    false => format!("\nFrom the tool {name}."),
                });

                Outcome::LookedUp
            }
            Err(error) => Outcome::Rejected(format!("Its tool failed: {error}.")),
        }
    }

    fn check_answer(&self, turn: &Turn<'_>, text: String) -> Outcome {
        let setups = Some(prompt::flag_setups(turn)).filter(|setups| *setups != json!({}));
        let earlier = self.history.iter().map(|earlier| earlier.response.clone());
        let data: Vec<String> = self
            .evidence
            .iter()
            .cloned()
            .chain(earlier)
            .chain(setups.as_ref().map(Value::to_string))
            .collect();
        if data.is_empty() {
            Outcome::Rejected("It answers without data from any tool.".to_owned())
        } else if conversation::is_supported(&text, &format!("{}\n{}", data.join("\n"), turn.text))
        {
            answer(&[&[text], self.sources.as_slice()].concat()).into()
        } else {
            Outcome::Rejected("Its answer has a number that the data do not contain.".to_owned())
        }
    }

    async fn take(&mut self, turn: &Turn<'_>, reply: Value) -> Result<Outcome, Status> {
        let earlier = prompt::earlier_text(self.history);

        Ok(
            match turn
                .parser
                .read_choice(turn.text, &earlier, turn.names, reply)
            {
                Err(reason) => Outcome::Rejected(reason),
                Ok(Reply::Question(question)) => clarification(question).into(),
                Ok(Reply::Answer(text)) => self.check_answer(turn, text),
                Ok(Reply::Tool(name, arguments)) => self.use_tool(turn, &name, arguments).await,
                Ok(Reply::Describe(name)) => {
                    self.use_tool(
                        turn,
                        "describe_operations",
                        Map::from_iter([("names".to_owned(), json!([name]))]),
                    )
                    .await
                }
                Ok(Reply::Restated(request, english)) => {
                    let mut response = Box::pin(turn.serve(&request)).await?;
                    response
                        .notes
                        .insert(0, format!("It was read as: {english}"));
                    response.into()
                }
                Ok(Reply::Request(request)) if !request.is_change() => {
                    self.add_response(turn, Box::pin(turn.serve(&request)).await?)
                }
                Ok(_) if self.is_question => {
                    Outcome::Rejected("A question never becomes a change.".to_owned())
                }
                Ok(_) if names_another_environment(turn) => {
                    Outcome::Rejected("Its environment differs from the request.".to_owned())
                }
                Ok(Reply::Request(request)) => Box::pin(turn.serve(&request)).await?.into(),
                Ok(Reply::Operations(given)) => Box::pin(plan(turn, &given)).await?,
                Ok(_) => Outcome::Rejected("It does not match the schema.".to_owned()),
            },
        )
    }

    fn mentions_environment(&self, turn: &Turn<'_>, environment: &str) -> bool {
        let requests = self.history.iter().map(|earlier| earlier.request.as_str());
        let wanted = [environment.to_owned()];

        requests.chain([turn.text]).any(|text| {
            let is_spelled_out = text.to_lowercase().contains(&environment.to_lowercase());
            is_spelled_out
                || turn
                    .parser
                    .environments_in(text, &wanted)
                    .contains(&wanted[0])
        })
    }

    /// Takes a reply in the environment that it names.
    async fn take_anywhere(&mut self, turn: &Turn<'_>, reply: Value) -> Result<Outcome, Status> {
        let named =
            choice::environment_of(&reply).filter(|named| *named != turn.caller.environment);
        let Some(named) = named.map(str::to_owned) else {
            return Box::pin(self.take(turn, reply)).await;
        };

        if !turn.caller.environments("AskService/Ask").contains(&named) {
            return Ok(Outcome::Rejected(
                "It names an unknown environment.".to_owned(),
            ));
        }

        if !self.mentions_environment(turn, &named) {
            let question = format!(
                "Which environment do you mean? The language model suggests {named}, but your request does not name it."
            );
            return Ok(clarification(question).into());
        }

        let caller = &turn.caller.moved_to(&named, "AskService/Ask")?;
        let (parser, values, names) = &load(caller).await?;
        let outcome = Box::pin(self.take(
            &Turn {
                caller,
                parser,
                values,
                names,
                ..*turn
            },
            reply,
        ))
        .await?;

        self.fallback = None;
        Ok(match outcome {
            Outcome::Done(response) => in_environment(*response, named).into(),
            outcome => outcome,
        })
    }
}

/// Whether the request has the name of some environment, and not that of this one.
fn names_another_environment(turn: &Turn<'_>) -> bool {
    let named = turn.parser.environments_in(
        turn.text,
        &turn.caller.host.replica.read(|state| state.environments()),
    );
    !named.is_empty() && !named.contains(&turn.caller.environment)
}

/// The plan of a reply's operations, all of them or none.
async fn plan(turn: &Turn<'_>, given: &[Value]) -> Result<Outcome, Status> {
    let steps = given.iter().map(|operation| {
        let (step, _) = catalogue::step(&turn.caller.environment, operation)?;
        Ok((step.description, step.request.ok_or("it is empty")?))
    });
    let steps = match steps.collect::<Result<Vec<_>, String>>() {
        Ok(steps) => steps,
        Err(reason) => return Ok(Outcome::Rejected(reason)),
    };
    let response = Box::pin(proposal::previewed(
        turn,
        operations::plan_of(turn.caller, steps, Vec::new()),
    ))
    .await?;
    Ok(if response.kind() == Kind::Clarification {
        Outcome::Rejected(response.text)
    } else {
        response.into()
    })
}

/// The inner error is a note on why the model was of no use.
pub async fn consult(
    turn: &Turn<'_>,
    history: &[AskTurn],
    understood: Option<&Request>,
) -> Result<Result<AskResponse, String>, Status> {
    // The parser takes "¿puedes activar X?" for a question about X.
    let understood = understood.filter(|_| !choice::is_polite_request(turn.text));

    let host = &turn.caller.host;
    let mut conversation = Conversation {
        history,
        is_question: understood.is_some(),
        ..Conversation::default()
    };

    if let Some(request) = understood {
        conversation.add_response(turn, Box::pin(turn.serve(request)).await?);
    }

    // Later calls must leave time to send what has been looked up.
    let deadline = Instant::now() + host.model_deadline() * 3 / 4;
    let mut replies: Vec<Value> = Vec::new();
    let mut failure = None;
    while replies.len() < MAX_CALLS && conversation.rejections.len() < MAX_REJECTIONS {
        let (examples, prompt) =
            prompt::write(turn, history, &conversation.found, &conversation.rejections);
        let call = host.llm.chat(examples, prompt);

        let reply = match replies.is_empty() {
            true => call.await,
            false => timeout_at(deadline, call)
                .await
                .unwrap_or_else(|_| Err("it took too long".to_owned())),
        };

        failure = reply
            .as_ref()
            .err()
            .map(|error| format!("The language model failed: {error}."));

        let Some(reply) = reply.ok().filter(|reply| replies.last() != Some(reply)) else {
            break;
        };

        // A model whose change was rejected may correct it. If it tries another kind of change instead, it is guessing.
        let first_change = replies.iter().find_map(choice::change_of);
        if first_change
            .zip(choice::change_of(&reply))
            .is_some_and(|(first, new)| first != new)
        {
            let question = "Which change do you mean? The language model read your request in two ways. Say it more plainly, as in \"turn on FLAG for SEGMENT\".";
            return Ok(Ok(marked(clarification(question.to_owned()))));
        }

        replies.push(reply.clone());
        match conversation.take_anywhere(turn, reply).await? {
            Outcome::Done(response) => return Ok(Ok(marked(*response))),
            Outcome::LookedUp => {}
            Outcome::Rejected(reason) => conversation
                .rejections
                .push(format!("{:.600}", reason.replace(char::is_control, " "))),
        }
    }

    let rejection = conversation
        .rejections
        .first()
        .map(|reason| format!("The language model's reply was rejected. {reason}"));

    let notes: Vec<String> = rejection.into_iter().chain(failure).collect();
    Ok(
        match conversation.fallback.filter(|_| understood.is_none()) {
            Some(mut response) => {
                response.notes.extend(notes);
                Ok(marked(response))
            }
            None if notes.is_empty() => Err("The language model gave no explanation.".to_owned()),
            None => Err(notes.join(" ")),
        },
    )
}

fn marked(mut response: AskResponse) -> AskResponse {
    response.notes.insert(
        0,
        "A language model interpreted this request; check the result.".to_owned(),
    );
    response
}
