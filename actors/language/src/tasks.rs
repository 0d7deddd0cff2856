//! Reads requests about values, ownership, experiments, segments, metrics, incidents and decisions.

use crate::catalog::{normalize, words};
use crate::grammar::{Match, remove, take};
use crate::lookup::runs;
use crate::request::{Direction, Names, Step, Verb};
use crate::token::{self, Kind, Token, merge};
use crate::{Action, Condition, Intent, Parser, SEGMENT, audience, validation};

const MAX_NAME_WORDS: usize = 5;

/// `None`: the sentence is no task.
type Found = Result<Option<Step>, String>;

fn without_courtesies(mut tokens: Vec<Token>) -> Vec<Token> {
    remove(&mut tokens, "courtesy");
    take(&mut tokens, "opening");
    remove(&mut tokens, "for_speaker");
    remove(&mut tokens, "outer_comma");
    tokens
}

fn replace(tokens: &mut Vec<Token>, range: std::ops::Range<usize>, word: &str) {
    tokens.splice(range, [Token::new(word)]);
}

/// The one word that a rule's own words leave over.
fn argument(tokens: &[Token]) -> String {
    let found = tokens.iter().find(|token| token.flag().is_none() && !token.is("task_word"));
    found.map(|token| token.raw.clone()).unwrap_or_default()
}

impl Parser {
    /// Tokens in which loose references to flags are marked too.
    fn with_flags(&self, text: &str) -> Result<Vec<Token>, String> {
        let mut tokens = without_courtesies(self.tokens(text)?);
        if tokens.iter().all(|token| token.flag().is_none()) {
            let names = runs(&tokens, |token| {
                token.is_name() && token.kind == Kind::Word && !token.is("task_generic")
            });
            if let Some((run, key)) = names
                .into_iter()
                .find_map(|run| Some((run.clone(), self.find_flag(&tokens.get(run)?.text()).ok()?)))
            {
                merge(&mut tokens, run, Kind::Flag(key));
            }
        }
        Ok(tokens)
    }

    /// Replaces the words that name an experiment by `xname`. Without a word like "test", only its own key counts.
    fn take_experiment(&self, tokens: &mut Vec<Token>, names: &Names) -> Result<Option<String>, String> {
        let has_cue = tokens.has("task_test")
            || tokens.has("task_should_ship")
            || tokens
                .iter()
                .any(|token| token.word.starts_with("significan") || token.word.starts_with("winn"));
        let spans =
            || (1..=MAX_NAME_WORDS).rev().flat_map(|length| (0..tokens.len()).map(move |at| at..at + length));
        let named = spans().find_map(|range| {
            let phrase = tokens
                .get(range.clone())
                .filter(|phrase| phrase.iter().all(|token| token.raw.starts_with(char::is_alphanumeric)))?;
            let text = normalize(&phrase.text());
            let key = names
                .experiments
                .keys()
                .find(|key| normalize(key) == text && (has_cue || !self.catalog.flags.contains_key(*key)))?;
            Some((range, vec![key]))
        });
        let described = || {
            spans().filter(|_| has_cue).find_map(|range| {
                let phrase = tokens.get(range.clone()).filter(|phrase| {
                    phrase.iter().all(Token::is_open) && phrase.iter().any(|token| !token.is("task_generic"))
                })?;
                let (wanted, flag) = (words(&phrase.text()), self.find_flag(&phrase.text()).ok());
                let fits = |key: &str, own: &str| {
                    flag.as_deref() == Some(own)
                        || wanted.iter().all(|word| words(key).contains(word) || words(own).contains(word))
                };
                let keys: Vec<_> = names
                    .experiments
                    .iter()
                    .filter(|(key, own)| fits(key, &own.flag))
                    .map(|(key, _)| key)
                    .collect();
                (!keys.is_empty()).then_some((range, keys))
            })
        };
        let Some((range, mut keys)) = named.or_else(described) else { return Ok(None) };
        let has_ended = |key: &&String| names.experiments.get(*key).is_some_and(|own| own.has_ended);
        if !keys.iter().all(has_ended) {
            keys.retain(|key| !has_ended(key));
        }
        let [key] = keys.as_slice() else {
            return Err(format!(
                "Which experiment do you mean: {}?",
                keys.iter().take(10).map(|key| key.as_str()).collect::<Vec<_>>().join(", ")
            ));
        };
        replace(tokens, range, "xname");
        Ok(Some((*key).clone()))
    }

    pub(crate) fn task_change(&self, text: &str, names: &Names) -> Found {
        let tokens = self.with_flags(text)?;
        let flag = tokens.iter().find_map(Token::flag).unwrap_or_default();
        let edits = [
            ("task_owner", Verb::SetOwner),
            ("task_tag", Verb::AddTag),
            ("task_untag", Verb::RemoveTag),
            ("task_describe", Verb::SetDescription),
        ];
        if let Some((_, verb)) = edits.into_iter().find(|(rule, _)| tokens.is(rule)) {
            return Ok(Some(Step { value: argument(&tokens), ..Step::of(verb, flag) })
                .filter(|step| !step.value.is_empty()));
        }
        if tokens.is("task_unschedule") {
            return Ok(Some(Step::of(Verb::CancelSchedules, flag)));
        }
        if tokens.is("task_new_test") {
            return self.new_experiment(tokens.clone(), flag).map(Some);
        }
        for found in [
            self.new_value(&tokens, flag, names),
            relative_share(&tokens, flag),
            self.segment_change(&tokens, text),
        ] {
            if let Some(step) = found? {
                return Ok(Some(step));
            }
        }
        let mut plain = without_courtesies(token::split(text));
        if plain.is("task_new_metric") {
            let name = plain
                .iter()
                .skip_while(|token| token.word != "metric")
                .skip(1)
                .find(|token| !matches!(token.word.as_str(), "called" | "named" | "for"));
            let said =
                ["count", "revenue", "lower", "higher"].into_iter().filter(|word| plain.has_word(word));
            return Ok(Some(Step {
                key: name.map(|token| token.raw.clone()).unwrap_or_default(),
                value: said.collect::<Vec<_>>().join(" "),
                ..Step::of(Verb::CreateMetric, "")
            }));
        }
        if let Some(key) = self.take_experiment(&mut plain, names).ok().flatten() {
            return Ok(experiment_change(plain, key, names));
        }
        if plain.has("task_review") || (plain.has("task_elsewhere") && flag.is_empty()) {
            return Err("A person does that after reading it: open it in the console, or use `featureops change`, `decision`, `incident` or `campaign`.".to_owned());
        }
        Ok(None)
    }

    fn new_experiment(&self, mut tokens: Vec<Token>, flag: &str) -> Result<Step, String> {
        let after =
            tokens.split_off(tokens.iter().position(|token| token.flag().is_some()).map_or(0, |at| at + 1));
        let metric: Vec<Token> = after
            .into_iter()
            .filter(|token| !token.is("task_metric_word") && !token.is("flag_noun"))
            .collect();
        if metric.is_empty() {
            let known: Vec<&str> = self.catalog.metrics.iter().take(10).map(String::as_str).collect();
            return Err(format!(
                "Which metric decides? Add \"with METRIC as the metric\". There are: {}.",
                known.join(", ")
            ));
        }
        Ok(Step { value: self.find_metric(&metric.text())?, ..Step::of(Verb::CreateExperiment, flag) })
    }

    /// On a number flag a bare number is a value, and on a string flag a new quotation is.
    fn new_value(&self, tokens: &[Token], flag: &str, names: &Names) -> Found {
        let Some((known, range)) = self.catalog.flags.get(flag).zip(tokens.locate("task_setting", 0)) else {
            return Ok(None);
        };
        let Some((value, rest)) = tokens.get(range.end..).and_then(<[Token]>::split_first) else {
            return Ok(None);
        };
        let value = match value.kind {
            Kind::Number(number) if names.number_flags.contains(flag) => number.to_string(),
            Kind::Quoted if !known.variants.is_empty() && !known.variants.contains(&value.raw) => {
                serde_json::Value::from(value.raw.as_str()).to_string()
            }
            _ => return Ok(None),
        };
        let rest = rest.iter().skip_while(|token| token.is("task_value_unit"));
        let named = tokens.iter().filter(|token| token.flag().is_some());
        let mut intent =
            self.change([Token::new("enable")].iter().chain(named).chain(rest).cloned().collect())?;
        intent.variant = known.variants.first().cloned();
        let intent = Intent { variant: None, ..validation::validate(intent, &self.catalog)? };
        Ok(Some(Step { verb: Verb::SetValue, intent, value, ..Step::default() }))
    }

    fn segment_change(&self, tokens: &[Token], text: &str) -> Found {
        let plain = without_courtesies(token::split(text));
        if let Some(head) = plain.locate("task_new_segment", 0) {
            let key = plain.get(head.end - 2).map(|token| token.raw.clone()).unwrap_or_default();
            let (mut rest, mut intent) = (
                self.tokens(&format!(
                    "for {}",
                    crate::chat::sentence(plain.get(head.end..).unwrap_or_default())
                ))?,
                Intent::default(),
            );
            audience::read(&mut rest, &mut intent)?;
            if !rest.is_empty() || intent.audience.is_empty() {
                return Err(format!("Who is in {key}? Say, for example, \"for users with plan = pro\"."));
            }
            return Ok(Some(Step { verb: Verb::CreateSegment, intent, key, ..Step::default() }));
        }
        let mut tokens = tokens.to_vec();
        let is_segment = |token: &Token| token.condition().is_some_and(|own| own.attribute == SEGMENT);
        let Some(at) = tokens.iter().position(is_segment) else { return Ok(None) };
        let key =
            tokens.get(at).and_then(Token::condition).map(|own| own.values.concat()).unwrap_or_default();
        replace(&mut tokens, at..at + 1, "xname");
        let verb = [("task_join", Verb::AddToSegment), ("task_leave", Verb::RemoveFromSegment)]
            .into_iter()
            .find(|(rule, _)| tokens.is(rule));
        let users = tokens.iter().filter_map(Token::condition).flat_map(|own| own.values.clone()).collect();
        let intent = Intent {
            audience: vec![Condition { values: users, ..Condition::new(crate::USER, "") }],
            ..Intent::default()
        };
        Ok(verb.map(|(_, verb)| Step { verb, intent, key, ..Step::default() }))
    }

    pub(crate) fn task_question(&self, text: &str, names: &Names) -> Found {
        let (mut tokens, mut plain) = (self.with_flags(text)?, without_courtesies(token::split(text)));
        if token::split(text).has("task_wants")
            && tokens.iter().all(|token| token.flag().is_none() || token.raw.contains(' ') || !token.is_key())
            && tokens.numbers().is_empty()
        {
            let intent =
                Intent { action: Action::Improve, query: text.trim().to_owned(), ..Intent::default() };
            return Ok(self.parse(text).is_ok_and(|parsed| parsed.action == Action::Improve).then(|| Step {
                verb: Verb::DraftForGoal,
                intent,
                ..Step::default()
            }));
        }
        if plain.has("imperative")
            || !(text.contains('?') || plain.has("task_asking") || plain.len() <= 3)
            || plain.has("runbook")
        {
            return Ok(None);
        }
        let flag = tokens.iter().find_map(Token::flag).unwrap_or_default().to_owned();
        let is_killed = self.catalog.flags.get(&flag).is_some_and(|known| known.killed);
        let about_flags =
            tokens.has_word("flags") || (flag.is_empty() && plain.has("history") && tokens.has("flag_noun"));
        let mut step = Step::of(Verb::Flag, &flag);
        step.verb = if plain.has("task_approvals") {
            Verb::Approvals
        } else if plain.has("task_campaigns") {
            Verb::Campaigns
        } else if (plain.has("task_incidents") && !about_flags)
            || (is_killed && plain.has("task_why_back") && plain.has_word("why"))
        {
            if plain.has("task_open") {
                "open".clone_into(&mut step.value);
            }
            let topic = plain.iter().skip_while(|token| {
                !matches!(token.word.as_str(), "like" | "about" | "similar" | "involving" | "with" | "where")
            });
            step.intent.query = topic
                .skip(1)
                .filter(|token| token.is_open() && flag.is_empty())
                .cloned()
                .collect::<Vec<_>>()
                .text();
            Verb::Incidents
        } else if plain.has("task_decisions")
            && !plain.has_word("who")
            && !plain.has("advice")
            && !plain.has_word("if")
        {
            Verb::Decisions
        } else if let Some(key) = self.asked_experiment(&mut plain, &flag, names)? {
            if let Some(own) =
                names.experiments.get(&key).filter(|_| tokens.iter().any(|token| token.is_in_class("USER")))
            {
                return Err(format!("For one user, ask \"what does user ID get for {}?\"", own.flag));
            }
            step.key = key;
            Verb::Results
        } else if plain.has("task_plural_tests")
            && plain.has("task_listing")
            && !plain.has("task_past")
            && (!flag.is_empty() || !plain.has("task_not_listing") || plain.has_word("going"))
        {
            let states = [
                ("running", "running"),
                ("live", "running"),
                ("active", "running"),
                ("paused", "paused"),
                ("draft", "draft"),
                ("drafts", "draft"),
                ("ended", "stopped"),
                ("finished", "stopped"),
            ];
            step.value = states
                .into_iter()
                .find(|(word, _)| plain.has_word(word))
                .map(|(_, state)| state.to_owned())
                .unwrap_or_default();
            Verb::Experiments
        } else if !flag.is_empty() && plain.has("task_usage") {
            Verb::Usage
        } else if flag.is_empty() && !about_flags && plain.has("task_segments") && !plain.has("improve") {
            Verb::Segments
        } else if flag.is_empty()
            && !about_flags
            && plain.has("task_metrics")
            && !plain.has("improve")
            && !plain.has("task_test")
        {
            Verb::Metrics
        } else {
            return Ok(None);
        };
        self.period(&mut tokens, &mut step.intent)?;
        Ok(Some(step))
    }

    /// The experiment that a question is about: the one it names, or the only one that "the experiment" can be.
    fn asked_experiment(
        &self,
        plain: &mut Vec<Token>,
        flag: &str,
        names: &Names,
    ) -> Result<Option<String>, String> {
        let is_about_flag = !flag.is_empty() && plain.has("history");
        if (plain.has("task_past") && !plain.iter().any(Token::is_key))
            || plain.has("task_plural_tests")
            || plain.has("variations")
            || is_about_flag
        {
            return Ok(None);
        }
        let has_own_words = plain.iter().any(|token| token.is_open() && !token.is("task_generic"));
        if let Some(key) = self.take_experiment(plain, names)? {
            return Ok(Some(key));
        }
        let live: Vec<_> =
            names.experiments.iter().filter(|(_, own)| !own.has_ended).map(|(key, _)| key.as_str()).collect();
        match live.as_slice() {
            _ if has_own_words || !plain.has("task_test_noun") || !plain.has("task_result") => Ok(None),
            [] => Ok(None),
            [only] => Ok(Some((*only).to_owned())),
            _ => Err(format!(
                "Which experiment do you mean: {}?",
                live.iter().take(10).copied().collect::<Vec<_>>().join(", ")
            )),
        }
    }
}

fn relative_share(tokens: &[Token], flag: &str) -> Found {
    let direction = if tokens.has("task_down") { Direction::Down } else { Direction::Up };
    let (verb, amount) = match tokens.numbers().as_slice() {
        [] if tokens.is("task_scale") => {
            (Verb::ScaleShare, if direction == Direction::Up { 2.0 } else { 0.5 })
        }
        [_] if !tokens.is("task_adjust") || !(tokens.has("task_up") || tokens.has("task_down")) => {
            return Ok(None);
        }
        [points] if tokens.has("task_points") => {
            (Verb::AddShare, if direction == Direction::Up { *points } else { -points })
        }
        [percent] if tokens.has_word("by") => {
            return Err(format!(
                "Is that {percent} percentage points, or {percent}% of today's share? Say \"by {percent} points\", or give the new share."
            ));
        }
        _ => return Ok(None),
    };
    let intent = Intent { action: Action::Enable, flag: flag.to_owned(), ..Intent::default() };
    Ok(Some(Step { verb, intent, amount, direction: Some(direction), ..Step::default() }))
}

fn experiment_change(mut tokens: Vec<Token>, key: String, names: &Names) -> Option<Step> {
    let known = names.experiments.get(&key)?;
    let step = Step { key, ..Step::of(Verb::ShipVariant, &known.flag) };
    let simple = [
        ("task_start", Verb::StartExperiment),
        ("task_pause", Verb::PauseExperiment),
        ("task_stop", Verb::StopExperiment),
    ];
    if let Some((_, verb)) = simple.into_iter().find(|(rule, _)| tokens.is(rule)) {
        return Some(Step { verb, ..step });
    }
    if tokens.is("task_ship") {
        return Some(step);
    }
    // "On" may be the variant or a preposition.
    (0..tokens.len()).find_map(|at| {
        let value = known
            .variants
            .iter()
            .find(|variant| tokens.get(at).is_some_and(|token| token.raw.eq_ignore_ascii_case(variant)))?
            .clone();
        let original = std::mem::replace(tokens.get_mut(at)?, Token::new("xvariant"));
        let is_ship = tokens.is("task_ship");
        *tokens.get_mut(at)? = original;
        is_ship.then(|| Step { value, ..step.clone() })
    })
}
