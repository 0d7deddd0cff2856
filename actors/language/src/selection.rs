//! Reads a question about a set of experiments, such as "Which checkout tests won last month?"
//!
//! Each condition claims its words. A word that none claims is reported, so no condition is dropped silently.

mod periods;
mod results;
#[cfg(test)]
mod tests;

use crate::grammar::{Match, remove};
use crate::request::{Names, Step, Verb};
use crate::token::{self, Kind, Token};
use crate::{Clarification, Parser};

const MAX_COUNT: f64 = 1_000.0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Won,
    Lost,
    Flat,
    Mixed,
    Early,
    Blocked,
}

/// What a test did to a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Movement {
    Improved,
    Worsened,
    Raised,
    Lowered,
    Changed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetricChange {
    /// A key, or the words of a metric that the environment does not define.
    pub metric: String,
    pub movement: Movement,
    pub is_negated: bool,
}

/// What must lie in the question's period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    Created,
    Started,
    Ended,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    Newest,
    Oldest,
    Best,
    Worst,
    Largest,
    Longest,
    Shortest,
    MostUsers,
}

/// The conditions that a step has no other field for. Its intent holds the topic, flag, author, period and count.
#[derive(Debug, Clone, PartialEq, Default)]
#[non_exhaustive]
pub struct Selection {
    /// Any of these, in lowercase. A single one is also the step's value.
    pub states: Vec<&'static str>,
    pub has_started: bool,
    pub moment: Option<Moment>,
    pub ended_by: Option<String>,
    pub outcomes: Vec<Outcome>,
    pub excluded_outcomes: Vec<Outcome>,
    pub changes: Vec<MetricChange>,
    /// One of the metrics or changes is enough.
    pub any_metric: bool,
    pub shipped: Option<bool>,
    /// In percent.
    pub min_lift: Option<f64>,
    pub max_lift: Option<f64>,
    pub is_ready: bool,
    pub is_mismatched: bool,
    pub is_imported: Option<bool>,
    pub order: Option<Order>,
    /// Only this many of the newest are looked at.
    pub among_newest: Option<usize>,
    /// It asks what share of the ended experiments has these results.
    pub asks_share: bool,
    /// The phrases that no condition claimed.
    pub unused: Vec<String>,
    /// One of them is a negation, so the list may be the opposite of what was asked.
    pub has_unused_negation: bool,
}

impl Selection {
    /// Asks back where leaving the words out could turn the list into its opposite.
    pub(crate) fn unused_words(&self) -> Result<Vec<String>, Clarification> {
        if !self.has_unused_negation {
            return Ok(self.unused.clone());
        }

        Err(Clarification {
            question: format!(
                "I can list experiments, but cannot use \"{}\". Say which ones you want, as in \"which checkout tests did not win?\"",
                self.unused.join("\", \"")
            ),
            is_wording: true,
        })
    }

    fn is_about_results(&self) -> bool {
        !self.outcomes.is_empty()
            || !self.excluded_outcomes.is_empty()
            || !self.changes.is_empty()
            || self.shipped.is_some()
            || self.min_lift.or(self.max_lift).is_some()
    }
}

/// A question, and what has been read of it.
struct Reader {
    tokens: Vec<Token>,
    step: Step,
    topic: Vec<String>,
}

fn marker(word: &str) -> Token {
    Token {
        word: word.to_owned(),
        ..Token::new("")
    }
}

fn is_used(token: &Token) -> bool {
    token.word == "xused"
}

fn may_be_topic(token: &Token) -> bool {
    token.flag().is_some() || (token.is_open() && !token.is("ask_list_predicate"))
}

impl Reader {
    fn has(&self, rule: &str) -> bool {
        self.tokens.has(rule)
    }

    /// Marks a range as used, except for the noun, and returns what stood there.
    fn claim_range(&mut self, range: std::ops::Range<usize>) -> Vec<Token> {
        let tokens = self.tokens.get_mut(range).unwrap_or_default();
        let found = tokens.to_vec();
        for token in tokens
            .iter_mut()
            .filter(|token| !token.is("ask_list_the_tests"))
        {
            *token = marker("xused");
        }
        found
    }

    fn claim(&mut self, rule: &str) -> Option<Vec<Token>> {
        let range = self.tokens.locate(rule, 0)?;
        Some(self.claim_range(range))
    }

    /// Claims every match, and returns whether there was one.
    fn claim_all(&mut self, rule: &str) -> bool {
        let mut from = 0;
        while let Some(range) = self.tokens.locate(rule, from) {
            from = range.end;
            self.claim_range(range);
        }
        from > 0
    }

    /// Reports every match as unused, before a condition can claim a part of it.
    fn set_aside(&mut self, rule: &str) {
        let mut from = 0;
        while let Some(range) = self.tokens.locate(rule, from) {
            from = range.end;
            let words = self.claim_range(range).text();
            self.step.selection.unused.push(words.trim().to_owned());
        }
    }

    /// Notes the phrases whose condition is only close to what they mean.
    fn approximations(&mut self) {
        let notes = [
            (
                "ask_list_ahead",
                "Only what has happened is searched, and not what is planned.",
            ),
            (
                "ask_list_undone",
                "\"Rolled back\" was read as: the flag's kill switch is on, and the experiment has not ended.",
            ),
        ];
        for (rule, note) in notes {
            if self.has(rule) {
                self.step.intent.notes.push(note.to_owned());
            }
        }
    }

    fn claim_word(&mut self, word: &str) {
        for token in self.tokens.iter_mut().filter(|token| token.word == word) {
            *token = marker("xused");
        }
    }

    /// Makes a run of words the topic, or the flag if it is one's key.
    fn claim_topic(&mut self, range: std::ops::Range<usize>) {
        let words = self.tokens.get(range.clone()).unwrap_or_default();
        if words.is_empty() || words.has("ask_list_not_topic") {
            return;
        }

        let is_called_flag = self.tokens.has("ask_list_flag_word");
        let words = self.claim_range(range);
        for (at, word) in words.iter().enumerate() {
            match word.flag() {
                Some(key)
                    if (word.is_key() || is_called_flag) && self.step.intent.flag.is_empty() =>
                {
                    key.clone_into(&mut self.step.intent.flag);
                }
                _ if at > 0 && word.is("ask_list_place") => {}
                _ => self.topic.push(word.raw.clone()),
            }
        }
    }

    /// The words after a lead such as "about".
    fn topics_after(&mut self, lead: &str, accepts: fn(&Token) -> bool) {
        let mut from = 0;
        while let Some(range) = self.tokens.locate(lead, from) {
            from = range.end;
            let rest = self.tokens.iter().skip(range.end);
            let length = rest.take_while(|token| accepts(token)).count();

            self.claim_topic(range.end..range.end + length);
            if length > 0 && self.tokens.get(range.end).is_some_and(is_used) {
                self.claim_range(range);
            }
        }
    }

    fn stated_topics(&mut self) {
        while let Some(at) = self
            .tokens
            .iter()
            .position(|token| token.kind == Kind::Quoted)
        {
            let quoted = self.claim_range(at..at + 1);
            self.topic.push(quoted.text());
        }
        self.topics_after("ask_list_topic_lead", may_be_topic);
    }

    /// The words before the noun, as in "checkout tests", or before a word that stands for it, as in "checkout wins".
    fn topic_before(&mut self, noun: usize) {
        let before = self.tokens.iter().take(noun).rev();
        let end = noun - before.take_while(|token| is_used(token)).count();

        let is_topic = |token: &&Token| {
            may_be_topic(token) && (token.kind != Kind::Word || !token.is("ask_list_filler"))
        };
        let length = self
            .tokens
            .iter()
            .take(end)
            .rev()
            .take_while(is_topic)
            .count();
        self.claim_topic(end - length..end);
    }

    fn implied_topics(&mut self, noun: Option<usize>) {
        if let Some(noun) = noun {
            self.topic_before(noun);
        }

        // "On mobile" and "on signups" name an audience and a metric.
        self.topics_after("ask_list_weak_lead", |token| {
            let is_plain = token.kind == Kind::Word && !token.is("ask_list_filler");
            may_be_topic(token) && (is_plain || token.flag().is_some())
        });

        while let Some(at) = self.tokens.iter().position(|token| token.flag().is_some()) {
            self.claim_topic(at..at + 1);
            if !self.tokens.get(at).is_some_and(is_used) {
                break;
            }
        }
        self.step.intent.query = self.topic.join(" ");
    }

    /// Claims only the name, so that its verb can still be a condition.
    fn person(&mut self, rule: &str) -> Option<String> {
        let range = self.tokens.locate(rule, 0)?;
        let is_name = |token: &Token| {
            matches!(token.word.as_str(), "i" | "me")
                || token.is_in_class("USER")
                || (token.is_in_class("NAME")
                    && !token.is("ask_list_not_person")
                    && !token.is("ask_list_change")
                    && !token.is("ask_list_won")
                    && !token.is("ask_list_lost"))
        };

        let mut places = range.filter(|at| self.tokens.get(*at).is_some_and(is_name));
        let first = places.next()?;
        let last = places.next_back().unwrap_or(first);
        let name = self.claim_range(first..last + 1).text();

        Some(if name.eq_ignore_ascii_case("i") {
            "me".to_owned()
        } else {
            name
        })
    }

    fn people(&mut self) {
        self.step.selection.ended_by = self.person("ask_list_stopper");
        self.step.intent.author = self.person("ask_list_author");
        if self.step.intent.author.is_none() && self.claim("ask_list_mine").is_some() {
            self.step.intent.author = Some("me".to_owned());
        }
    }

    /// Reads how many experiments are asked for, while the superlatives are still there.
    fn count(&mut self) -> Option<usize> {
        let Some(mut range) = self.tokens.locate("ask_list_count", 0) else {
            return self.has("ask_list_single").then_some(1);
        };

        let at = range.find(|at| {
            self.tokens
                .get(*at)
                .is_some_and(|token| token.is_in_class("NUMBER"))
        })?;
        let number = self
            .tokens
            .get(at)?
            .number()
            .filter(|number| (1.0..=MAX_COUNT).contains(number))?;
        self.claim_range(at..at + 1);
        Some(number as usize)
    }

    fn states(&mut self, is_in_progress: bool) {
        const OPEN: [&str; 3] = ["running", "paused", "tripped"];
        let has_period = self.step.intent.since.or(self.step.intent.until).is_some();
        let was_running = has_period && self.claim_all("ask_list_was_running");

        let kinds: [(&str, &[&'static str]); 7] = [
            ("ask_list_draft", &["draft"]),
            ("ask_list_not_ended", &OPEN),
            (
                "ask_list_not_running",
                &["draft", "paused", "tripped", "stopped"],
            ),
            ("ask_list_paused", &["paused"]),
            ("ask_list_tripped", &["tripped"]),
            ("ask_list_running", &["running"]),
            ("ask_list_ended", &["stopped"]),
        ];
        let mut states = Vec::new();
        let mut named = 0;
        for (rule, meant) in kinds {
            if self.claim_all(rule) {
                states.extend_from_slice(meant);
                named += 1;
            }
        }
        if named > 1 {
            self.claim_word("or");
        }

        let has_ended = states == ["stopped"];
        let is_started = self.claim_all("ask_list_started");
        let is_created = self.claim_all("ask_list_created");
        let has_run = self.claim_all("ask_list_ran") || was_running;
        let is_past = self.claim_all("ask_list_past");
        let is_now = self.claim_all("ask_list_now");

        // In "started by Dana and ended in May", the start only introduces the person.
        let is_by_person = self.step.intent.author.is_some();
        let selection = &mut self.step.selection;
        let is_settled = !selection.excluded_outcomes.is_empty() || selection.asks_share;
        if states.is_empty() && (is_in_progress || (is_now && !is_past)) {
            states.push("running");
        } else if states.is_empty() && (is_past || is_settled) {
            states.push("stopped");
        }

        let is_judged = selection.is_about_results() || selection.ended_by.is_some();
        let is_open = states.iter().any(|state| *state != "stopped");
        selection.moment = match (is_started, is_created) {
            _ if has_ended && is_by_person => Some(Moment::Ended),
            (true, _) => Some(Moment::Started),
            (_, true) => Some(Moment::Created),
            _ if has_ended || (is_judged && !has_run && !is_open) => Some(Moment::Ended),
            _ => None,
        };

        selection.has_started = is_started || has_run;
        if let [state] = states.as_slice() {
            (*state).clone_into(&mut self.step.value);
        }
        selection.states = states;
    }

    fn unused(&mut self) {
        let mut is_covered: Vec<bool> = vec![false; self.tokens.len()];
        let mut from = 0;
        while let Some(range) = self.tokens.locate("ask_list_filler", from) {
            from = range.start + 1;
            is_covered
                .get_mut(range)
                .into_iter()
                .for_each(|run| run.fill(true));
        }

        let marked: Vec<(&Token, bool)> = self.tokens.iter().zip(is_covered).collect();
        let phrases = marked
            .split(|(token, is_covered)| *is_covered && !token.is("ask_list_never_filler"))
            .map(|run| {
                run.iter()
                    .map(|(token, _)| (*token).clone())
                    .collect::<Vec<Token>>()
            })
            .filter(|phrase| !phrase.is_empty());

        for phrase in phrases {
            self.step.selection.has_unused_negation |= phrase.has("ask_list_negation");
            self.step.selection.unused.push(phrase.text());
        }
    }
}

impl Parser {
    /// The question's tokens, in which a flag's name has not swallowed the question's own words.
    fn list_tokens(&self, text: &str) -> Result<Vec<Token>, String> {
        let tagged = self.tokens(&crate::chat::sentence(&self.respelled(text)))?;
        let untag = |token: Token| {
            let words = token::split(&token.raw);
            let is_name = matches!(
                token.kind,
                Kind::Flag(_) | Kind::Condition(_) | Kind::Attribute(_) | Kind::Ambiguous(_)
            );

            if is_name && words.has("ask_list_own_word") {
                words
            } else {
                vec![token]
            }
        };

        let tokens: Vec<Token> = tagged.into_iter().flat_map(untag).collect();
        let mut tokens = crate::inquiry::without_opening(&tokens);
        remove(&mut tokens, "outer_comma");
        Ok(tokens)
    }

    /// Reads any question as one about a set of experiments.
    pub(crate) fn experiment_list(&self, text: &str) -> Result<Step, String> {
        let mut tokens = self.list_tokens(text)?;
        remove(&mut tokens, "ask_list_kind");

        let bandits = tokens.iter().find(|token| token.is("ask_list_bandits"));
        let bandits = bandits.map(|token| token.raw.clone());
        let is_verb = tokens.has("ask_list_testing");
        for token in &mut tokens {
            if token.is("ask_list_plural") || (is_verb && token.word == "test") {
                *token = marker("xtests");
            } else if token.is("ask_list_singular") {
                *token = marker("xtest");
            }
        }

        let noun = ["ask_list_the_tests", "ask_list_result_noun"]
            .into_iter()
            .find_map(|rule| tokens.locate(rule, 0))
            .map(|range| range.start);

        let mut reader = Reader {
            tokens,
            step: Step::of(Verb::Experiments, ""),
            topic: Vec::new(),
        };

        reader.step.selection.unused.extend(bandits);
        reader.approximations();
        reader.set_aside("ask_list_beyond");
        reader.period(self)?;
        reader.stated_topics();
        let is_in_progress = reader.has("ask_list_in_progress") || reader.has("ask_list_not_yet");
        let is_among_newest = reader.has("ask_list_among");
        let count = reader.count();

        let size = reader.order();
        reader.people();
        reader.results(self);
        reader.resolve_size(size);

        let selection = &mut reader.step.selection;
        if is_among_newest && selection.is_about_results() {
            selection.among_newest = count;
        } else if selection.order.is_some() {
            reader.step.intent.count = count;
        }

        reader.states(is_in_progress);
        reader.measured_metrics(noun);
        reader.implied_topics(noun);
        reader.unused();
        Ok(reader.step)
    }

    /// The list that a question asks for, if it is clearly about several experiments and no other answer fits better.
    pub(crate) fn selected_experiments(&self, text: &str, names: &Names) -> Option<Step> {
        let tokens = self.list_tokens(text).ok()?;
        let is_key = |token: &Token| {
            token.is_key() && token.flag().is_none() && names.experiments.contains_key(&token.raw)
        };
        let is_about_one = tokens.iter().any(is_key)
            || (tokens.has("ask_list_one")
                && !tokens.has("ask_list_ranked_one")
                && !tokens.has("ask_list_plural"));

        if !tokens.has("ask_list_subject") || is_about_one || tokens.has("ask_list_elsewhere") {
            return None;
        }

        // "The success rate of adding a timer" asks for a forecast.
        if tokens.has("ask_rate_of") && !tokens.has("ask_list_plural") {
            return None;
        }

        let step = self.experiment_list(text).ok()?;
        let Step {
            selection, intent, ..
        } = &step;
        let has_person = intent.author.is_some() || selection.ended_by.is_some();
        if !has_person && tokens.iter().any(|token| token.is_in_class("USER")) {
            return None;
        }

        let is_narrowed = has_person
            || intent.since.or(intent.until).is_some()
            || selection.among_newest.is_some();
        let has_subject =
            !intent.query.is_empty() || !intent.flag.is_empty() || !step.metrics.is_empty();
        let is_overall_win_rate = selection.asks_share
            && selection.outcomes == [Outcome::Won]
            && selection.shipped.is_none()
            && !is_narrowed
            && !has_subject;

        let is_plain_list = (tokens.has("ask_list_listing") || !selection.states.is_empty())
            && !tokens.has("ask_list_recalling");
        let is_specific = is_narrowed
            || selection.is_about_results()
            || selection.order.is_some()
            || tokens.has("ask_list_counting");

        ((is_specific || is_plain_list) && !is_overall_win_rate).then_some(step)
    }
}
