//! Lets a language model choose an action, from a schema that allows only valid replies.
//!
//! A reply restates the request in English, and then has one action with only that action's fields:
//!
//! ```json
//! {"english": "Kill checkout", "environment": "current", "reply": {"action": "kill", "flags": ["checkout"]}}
//! ```
//!
//! [`Choices`] writes the schema. [`Parser::read_choice`] reads a reply, and asks back where the model has guessed.

mod fields;
mod foreign;
mod guesses;
mod schema;
#[cfg(test)]
mod tests;

pub use foreign::is_polite_request;
pub use schema::Choices;
use serde_json::Value;

use self::guesses::Said;
use crate::conversation::{NO_CHANGE, Reply};
use crate::grammar::Match;
use crate::request::{Names, Request, Verb};
use crate::{Action, Parser};

pub const INSTRUCTIONS: &str = include_str!("instructions.txt");
/// Its lines are a request, then the right reply, and so on.
const EXAMPLES: &str = include_str!("examples.jsonl");

/// Stands for a name that the request does not give.
const UNKNOWN: &str = "unknown";
/// Stands for the environment that the request was sent to.
const CURRENT: &str = "current";
const MAX_ENGLISH_CHARACTERS: usize = 300;

/// Requests with their right replies. A small model follows them best as earlier turns of its conversation.
pub fn examples() -> Vec<(&'static str, &'static str)> {
    let lines = || EXAMPLES.lines();
    lines().step_by(2).zip(lines().skip(1).step_by(2)).collect()
}

/// The environment that a reply names, if it names one.
pub fn environment_of(reply: &Value) -> Option<&str> {
    let named = reply.get("environment")?.as_str()?;
    (!named.is_empty() && named != CURRENT).then_some(named)
}

/// The change that a reply has chosen, such as `kill`. `operations` is none, because it can express any change.
pub fn change_of(reply: &Value) -> Option<&str> {
    let action = reply.get("reply")?.get("action")?.as_str()?;
    (!["answer", "clarify", "operations", "question", "tool"].contains(&action)).then_some(action)
}

/// The reply's restatement, as one line. It is empty if a server has ignored the schema.
fn english_of(reply: &Value) -> String {
    let english = reply
        .get("english")
        .and_then(Value::as_str)
        .unwrap_or_default();

    english
        .chars()
        .take(MAX_ENGLISH_CHARACTERS)
        .map(|character| {
            if character.is_control() {
                ' '
            } else {
                character
            }
        })
        .collect()
}

/// A small model often drops the word "only", from its restatement and from its fields alike.
fn exclude_other_users(request: &mut Request) {
    // With several steps, it is unclear which of them the word belongs to.
    if let [step] = request.steps.as_mut_slice() {
        let gives_flag = step.verb == Verb::Flag
            && matches!(step.intent.action, Action::Enable | Action::Rollout);

        // "Only for two hours" and "only for 10%" say nothing about the other users.
        let has_time =
            step.intent.start.is_some() || step.lasts_hours.or(step.intent.hours).is_some();
        let has_other_limit = has_time || step.intent.percent.is_some();

        step.intent.only |= gives_flag && !step.intent.audience.is_empty() && !has_other_limit;
    }
}

impl Parser {
    /// Reads a model's reply to the request `text`. `earlier` is the text of the conversation so far.
    ///
    /// # Errors
    /// Tells the model why its reply cannot be used.
    pub fn read_choice(
        &self,
        text: &str,
        earlier: &str,
        names: &Names,
        reply: Value,
    ) -> Result<Reply, String> {
        let instruction = is_polite_request(text).then(|| text.replace(['?', '¿'], ""));
        let text = instruction.as_deref().unwrap_or(text);

        let mut read = self.read_chosen_action(text, earlier, names, reply)?;
        if let Reply::Request(request) = &mut read
            && foreign::says_only_for(text)
        {
            exclude_other_users(request);
        }

        Ok(read)
    }

    fn read_chosen_action(
        &self,
        text: &str,
        earlier: &str,
        names: &Names,
        reply: Value,
    ) -> Result<Reply, String> {
        let english = english_of(&reply);
        let said = Said::new(self, text, earlier, &english);

        let Some(chosen) = reply.get("reply").and_then(Value::as_object) else {
            return self.without_guess(
                &said,
                &english,
                names,
                self.read_reply(text, names, reply)?,
            );
        };

        let action = chosen
            .get("action")
            .and_then(Value::as_str)
            .unwrap_or_default();
        if action == "question" {
            return self.question_or_polite_request(text, &said, &english, names);
        }
        if let Some(kind) = self.unknown_name(chosen) {
            return Ok(Reply::Question(guesses::which(kind)));
        }

        let from_fields = self
            .flat_fields(chosen, &said)
            .and_then(|fields| self.read_reply(text, names, fields))
            .and_then(|read| self.without_guess(&said, &english, names, read));

        let is_change = !["answer", "clarify", "tool"].contains(&action);
        if !is_change || matches!(from_fields, Ok(Reply::Operations(_))) {
            return from_fields;
        }

        // A small model translates better than it fills in fields. They win only if they are the same kind of change.
        let verb_of = |request: &Request| request.steps.first().map(|step| step.verb);
        match (
            self.restated_change(text, &said, &english, names),
            from_fields,
        ) {
            (Some(restated), Ok(Reply::Request(filled)))
                if verb_of(&restated) == verb_of(&filled) =>
            {
                Ok(Reply::Request(filled))
            }
            (Some(restated), _) => Ok(Reply::Request(restated)),
            (None, from_fields) => from_fields,
        }
    }

    /// Replaces a change that has a guess by a question back.
    fn without_guess(
        &self,
        said: &Said<'_>,
        english: &str,
        names: &Names,
        read: Reply,
    ) -> Result<Reply, String> {
        let guess = match &read {
            Reply::Request(request) if request.is_change() => {
                self.check_restraint(english, request)?;
                said.guess_in_request(request)
            }
            Reply::Operations(operations) => said.guess_in_operations(operations, names),
            _ => None,
        };

        Ok(guess.map_or(read, |guess| Reply::Question(guess.question())))
    }

    /// The change that the parser reads in the restatement, if the person's own words support all of it.
    fn restated_change(
        &self,
        text: &str,
        said: &Said<'_>,
        english: &str,
        names: &Names,
    ) -> Option<Request> {
        let mut request = self.read(english, names).ok().filter(Request::is_change)?;
        request
            .notes
            .insert(0, format!("It was read as: {english}"));

        (self.allows(text, &request) && said.guess_in_request(&request).is_none())
            .then_some(request)
    }

    /// "Can you turn it on?" has only the form of a question.
    fn question_or_polite_request(
        &self,
        text: &str,
        said: &Said<'_>,
        english: &str,
        names: &Names,
    ) -> Result<Reply, String> {
        let tokens = self.tokens(english).unwrap_or_default();
        if !tokens.has("polite_request") {
            return self.restated_question(english, names);
        }
        if let Some(request) = self.restated_change(text, said, english, names) {
            return Ok(Reply::Request(request));
        }

        match self.read(english, names) {
            Err(unclear) if tokens.has("says_on") || tokens.has("says_off") => {
                Ok(Reply::Question(unclear.question))
            }
            _ => self.restated_question(english, names),
        }
    }

    /// The parser reads a question that the model has put into English.
    fn restated_question(&self, english: &str, names: &Names) -> Result<Reply, String> {
        match self.read(english, names) {
            Ok(request) if !request.is_change() => Ok(Reply::Restated(request, english.to_owned())),
            Ok(_) => Err("Its `english` is no question.".to_owned()),
            Err(_) => Err(
                "The service cannot answer that question. Ask it in other words, or use a tool."
                    .to_owned(),
            ),
        }
    }

    /// The parser sees a prohibition in another language only in its restatement.
    fn check_restraint(&self, english: &str, request: &Request) -> Result<(), String> {
        if english.is_empty() || self.allows(english, request) {
            Ok(())
        } else {
            Err(NO_CHANGE.to_owned())
        }
    }
}
