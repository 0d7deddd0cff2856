//! Parses requests that change nothing. Unlike changes, they tolerate unknown words.

use crate::grammar::{Match, VOCABULARY, remove, take};
use crate::lookup::runs;
use crate::periods::{self, Tense};
use crate::request::{Request, Step, Verb};
use crate::token::{Kind, Token};
use crate::{Action, Clarification, Condition, FlagState, Intent, Parser, USER, dates};

pub const STATES: [(&str, FlagState); 9] = [
    ("state_stale", FlagState::Stale),
    ("state_killed", FlagState::Killed),
    ("state_archived", FlagState::Archived),
    ("state_scheduled", FlagState::Scheduled),
    ("state_experiment", FlagState::Experiment),
    ("state_partial", FlagState::Partial),
    ("state_off", FlagState::Off),
    ("state_full", FlagState::Full),
    ("state_on", FlagState::On),
];

/// Removes a phrase such as "owned by growth" and returns the name in it.
pub fn label(tokens: &mut Vec<Token>, rule: &str) -> Option<String> {
    let name = take(tokens, rule)?
        .into_iter()
        .find(|token| !token.is("label_word"))?;
    Some(if matches!(name.word.as_str(), "i" | "my") {
        "me".to_owned()
    } else {
        name.raw
    })
}

fn topic(tokens: &[Token], ignored: &str) -> String {
    let is_topic = |token: &&Token| {
        token.is_open()
            && !token.is("noise")
            && !token.is(ignored)
            && !token.is_in_class("ENVIRONMENT")
    };
    tokens
        .iter()
        .filter(is_topic)
        .cloned()
        .collect::<Vec<_>>()
        .text()
}

fn conditions(tokens: &[Token]) -> Vec<Condition> {
    tokens
        .iter()
        .filter_map(Token::condition)
        .cloned()
        .collect()
}

impl Parser {
    /// Returns `None` if the sentence is no known kind of question.
    pub(crate) fn question(
        &self,
        mut tokens: Vec<Token>,
        text: &str,
    ) -> Result<Option<Intent>, String> {
        let is_unknown = |token: &Token| token.is_name() && !token.is("question_word");
        let names: Vec<String> = runs(&tokens, is_unknown)
            .into_iter()
            .filter_map(|run| Some(tokens.get(run)?.text()))
            .collect();

        let exact = tokens.iter().find_map(Token::flag).map(str::to_owned);
        let flag = exact
            .clone()
            .or_else(|| names.iter().find_map(|name| self.find_flag(name).ok()));
        let required = || {
            flag.clone()
                .ok_or_else(|| self.which_flag(names.last().map_or("", String::as_str)))
        };

        let mut intent = Intent::default();
        let has_user = tokens.iter().any(|token| token.is_in_class("USER"));
        let is_question = tokens.has("status") || tokens.has("why") || text.contains('?');
        intent.action = if tokens.has("help") {
            Action::Help
        } else if tokens.has("runbook") && (exact.is_some() || !tokens.has("many_flags")) {
            intent.flag = required()?;
            Action::Runbook
        } else if tokens.has("recall") {
            take(&mut tokens, "search_verb");
            intent.query = topic(&tokens, "recall_word");
            Action::Recall
        } else if tokens.has("variations") && !tokens.has("existing_variants") {
            if let Some(range) = tokens.locate("variation_count", 0) {
                intent.count = tokens
                    .remove(range.start)
                    .number()
                    .map(|count| count as usize);
            }

            intent.variant = tokens
                .iter()
                .find(|token| token.kind == Kind::Quoted)
                .map(|token| token.raw.clone());

            if let Some(limit) = take(&mut tokens, "constraint") {
                intent.notes.push(format!(
                    "\"{}\" was not applied; generate the variations yourself to give constraints.",
                    limit.text()
                ));
            }

            intent.query = topic(&tokens, "variation_word");
            intent.flag = exact
                .or_else(|| self.find_flag(&intent.query).ok())
                .unwrap_or_default();
            Action::Variations
        } else if tokens.has("improve")
            && !tokens.has("about_state")
            && !tokens.has("fact_question")
        {
            text.trim().clone_into(&mut intent.query);
            Action::Improve
        } else if tokens.has("advice") {
            return Ok(None);
        } else if has_user && is_question && !tokens.has("history") && !tokens.has("owner") {
            intent.flag = if tokens.has("many_flags") {
                exact.unwrap_or_default()
            } else {
                required()?
            };

            intent.audience = conditions(&tokens);
            Action::Explain
        } else if (tokens.has("many_flags") && (exact.is_none() || !tokens.has("about_one_flag")))
            || (flag.is_none() && tokens.has("searching"))
            || (tokens.has("search_opening") && !tokens.has("history"))
        {
            self.filters(tokens, &mut intent)?;
            Action::Search
        } else if tokens.has("history") && !tokens.has("edit_request") {
            intent.flag = required()?;
            self.period(&mut tokens, &mut intent)?;
            Action::History
        } else if is_question && (flag.is_some() || tokens.has("about_state") || tokens.has("why"))
        {
            intent.flag = required()?;
            intent.audience = conditions(&tokens);
            let person = tokens.locate("person", 0).and_then(|range| {
                tokens.get(range)?.iter().find(|token| {
                    token.kind == Kind::Word && !VOCABULARY.contains(token.word.as_str())
                })
            });

            intent.audience.extend(
                person
                    .filter(|token| self.find_flag(&token.raw).is_err())
                    .map(|token| Condition::new(USER, &token.raw)),
            );

            if intent.audience.is_empty() {
                Action::Status
            } else {
                Action::Explain
            }
        } else if is_question && tokens.has("goal") && !tokens.has("fact_question") {
            text.trim().clone_into(&mut intent.query);
            Action::Improve
        } else {
            return Ok(None);
        };

        Ok(Some(intent))
    }

    /// "Which flags has nobody evaluated in 90 days?"
    pub(crate) fn unused_flags(&self, text: &str) -> Option<Request> {
        let mut tokens = self.tokens(text).ok()?;
        let mut period = take(&mut tokens, "period")?;
        let words = period.text();
        let mut step = Step::of(Verb::Unused, "");
        self.period(&mut period, &mut step.intent).ok()?;

        // Only a flag's last evaluation is known, so the period runs until now.
        let unused = step.intent.until.take().map(|_| words);
        (tokens.is("ask_unused") && step.intent.since.is_some()).then(|| Request {
            unused: Vec::from_iter(unused),
            ..step.into()
        })
    }

    /// Names a time in an instruction that a change of the clocks skips or repeats.
    pub(crate) fn unclear_time(&self, text: &str) -> Option<Clarification> {
        let tokens = self.tokens(text).ok()?;
        let question = dates::unclear(&tokens, self.catalog.now)?;
        (!tokens.has("wh")).then_some(Clarification {
            question,
            is_wording: false,
        })
    }

    pub(crate) fn period(
        &self,
        tokens: &mut Vec<Token>,
        intent: &mut Intent,
    ) -> Result<(), String> {
        if let Some(clause) = take(tokens, "two_dates").or_else(|| take(tokens, "period")) {
            (intent.since, intent.until) = periods::period(&clause, self.catalog.now, Tense::Past)
                .ok_or_else(|| format!("\"{}\" is not a date.", clause.text()))?;
        }
        Ok(())
    }

    fn filters(&self, mut tokens: Vec<Token>, intent: &mut Intent) -> Result<(), String> {
        let tokens = &mut tokens;
        if !tokens.has("search_as_topic") {
            take(tokens, "search_verb");
        }
        intent.created = tokens.has("created_word");
        intent.unchanged = tokens.has("unchanged");
        let is_last_change = tokens.has("long_ago") && !intent.created;
        self.period(tokens, intent)?;
        if is_last_change {
            intent.unchanged = true;
            intent.since = intent.until.take();
        }
        intent.tag = label(tokens, "tag");
        intent.owner = label(tokens, "owner");
        intent.author = label(tokens, "author");

        // "On for everyone" is a state, although it ends like an audience.
        if tokens.has("targeting") && !tokens.has("state_full") && !tokens.has("ask_topic_flags") {
            intent.audience = conditions(tokens);
            tokens.retain(|token| token.condition().is_none() && !token.is("audience_noun"));
        }

        intent.state = STATES
            .into_iter()
            .find(|(rule, _)| remove(tokens, rule))
            .map(|(_, state)| state);
        if intent.state.is_none() && intent.audience.is_empty() && tokens.has("state_targeted") {
            intent.state = Some(FlagState::Partial);
        }

        match tokens
            .iter()
            .find(|token| token.is_in_class("PERCENT"))
            .and_then(Token::number)
        {
            Some(100.0) if !tokens.has("below") && !tokens.has("negation") => {
                intent.state = Some(FlagState::Full)
            }
            Some(0.0) if !tokens.has("above") => intent.state = Some(FlagState::Off),
            Some(_) => intent.state = Some(FlagState::Partial),
            None => {}
        }

        remove(tokens, "created_word");
        remove(tokens, "state_word");
        intent.query = topic(tokens, "unchanged");
        Ok(())
    }
}
