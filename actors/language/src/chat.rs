//! Reads a message as people write it in a chat: with greetings, reasons, several flags or a time limit.

use crate::grammar::{Match, remove, take};
use crate::request::{Direction, Names, Request, Step, Verb};
use crate::token::{self, Kind, Token};
use crate::{Action, Clarification, Parser};

const MAX_FEATURE_WORDS: usize = 4;
const MAX_STEPS: usize = 10;

/// The tokens as text that is split into the same tokens again.
pub fn sentence(tokens: &[Token]) -> String {
    let word = |token: &Token| match &token.kind {
        Kind::Quoted => format!("\"{}\"", token.raw),
        Kind::Flag(key) => key.clone(),
        _ => token.raw.clone(),
    };
    tokens.iter().map(word).collect::<Vec<_>>().join(" ")
}

fn wording(question: String) -> Clarification {
    Clarification {
        question,
        is_wording: true,
    }
}

/// Without greetings and emoji, and with "could someone" as "could you".
pub(crate) fn tidy(text: &str) -> String {
    let original = token::split(text);
    let mut tokens = original.clone();
    tokens.retain(|token| {
        token.kind == Kind::Quoted
            || !token.raw.starts_with(|character: char| {
                character >= '\u{2600}'
                    && !character.is_alphanumeric()
                    && !"？。、".contains(character)
            })
    });

    while remove(&mut tokens, "task_chatter")
        || tokens.first().is_some_and(|first| first.word == ",")
    {
        take(&mut tokens, "task_leading_comma");
    }

    if let Some(range) = tokens.locate("task_have_it", 0)
        && let Some(done) = tokens.locate("task_done", range.end + 1)
    {
        let verb = match tokens.remove(done.start).word.as_str() {
            "enabled" => "enable",
            "disabled" => "disable",
            "killed" => "kill",
            _ => "turn",
        };

        let comma = (range.start > 0).then_some(",");
        tokens.splice(
            range,
            comma
                .into_iter()
                .chain(["could", "you", verb])
                .map(Token::new),
        );
    }

    // "Would someone on the free plan get it" asks about a user.
    let asks_anyone = tokens.locate("task_polite", 0).filter(|range| {
        tokens
            .get(range.end)
            .is_none_or(|next| !next.is("task_someone_else"))
    });

    let asks_us = tokens.locate("task_polite_we", 0).filter(|range| {
        tokens
            .get(range.end)
            .is_some_and(|verb| verb.is("task_we_verb"))
            && !tokens.has("task_final")
    });

    // "Can we get it to 50%" is a request, and "can I get the results" a question.
    let asks_us = asks_us.or_else(|| {
        let range = tokens.locate("task_have_it", 0)?;
        let rest = tokens.get(range.end..)?;
        (!rest.has("task_not_getting")).then(|| range.start..range.end - 1)
    });

    if let Some(range) = asks_anyone.or(asks_us) {
        let comma = (range.start > 0).then_some(",");
        tokens.splice(
            range,
            comma.into_iter().chain(["could", "you"]).map(Token::new),
        );
    }

    if tokens == original {
        text.to_owned()
    } else {
        sentence(&tokens)
    }
}

pub(crate) fn direction(step: &Step, tokens: &[Token]) -> Option<Direction> {
    match step.intent.action {
        Action::Disable | Action::Kill => Some(Direction::Down),
        Action::Enable | Action::Rollout if step.verb == Verb::Flag && tokens.has("task_down") => {
            Some(Direction::Down)
        }
        Action::Enable | Action::Rollout
            if step.verb == Verb::Flag && tokens.has("task_up") && !step.intent.only =>
        {
            Some(Direction::Up)
        }
        _ => step.direction,
    }
}

impl Parser {
    /// A step with the word for the groups of users that its share is of, and their attribute.
    pub(crate) fn with_unit(&self, tokens: &[Token]) -> Step {
        let unit = tokens
            .iter()
            .find(|token| token.is("task_unit"))
            .map(|token| token.word.clone())
            .unwrap_or_default();
        Step {
            unit_attribute: self.catalog.identifier(&unit).cloned().unwrap_or_default(),
            unit,
            ..Step::default()
        }
    }

    /// Reads one question, or operations that belong together. Unlike [`Parser::parse`], it knows the whole catalogue.
    pub fn read(&self, text: &str, names: &Names) -> Result<Request, Clarification> {
        if text.len() > crate::MAX_TEXT_BYTES
            || text.contains(|character: char| character.is_control() && !character.is_whitespace())
        {
            return self.step(text, names).map(Request::from);
        }

        let text = tidy(text);
        if self
            .tokens(&text)
            .is_ok_and(|tokens| tokens.has("task_report"))
        {
            return Err(wording(
                "Is that a report or a request? Start a request with a verb, such as \"set\" or \"enable\"."
                    .to_owned(),
            ));
        }

        let whole = self.instruction(&text, names);
        if whole.as_ref().is_ok_and(Request::is_change) {
            return whole;
        }
        if let Some(back) = self.unclear_time(&text) {
            return Err(back);
        }
        if let Some(request) = self.unused_flags(&text) {
            return Ok(request);
        }
        if let Some(request) = self.rewritten(&text, names) {
            return Ok(request);
        }
        if let Some(request) = whole
            .is_err()
            .then(|| self.about_named_feature(&text, names))
            .flatten()
        {
            return Ok(request);
        }

        self.with_conditions(&text, names)
    }

    /// What a question asks for, before its words are accounted for.
    pub(crate) fn steps_of(&self, text: &str, names: &Names) -> Result<Request, Clarification> {
        let tokens = self.tokens(text).unwrap_or_default();
        if let Some(mut step) = crate::conditions::by_cue(&tokens, self.catalog.now) {
            if step.asks_for_past_rollouts() {
                self.period(&mut tokens.clone(), &mut step.intent)
                    .map_err(|question| Clarification {
                        question,
                        is_wording: false,
                    })?;
            }
            return Ok(step.into());
        }

        // In "which mobile flags are on?", "mobile" is a topic and no audience.
        let is_misread = |step: &Step| step.verb == Verb::Audience && tokens.has("ask_topic_flags");
        let found = self
            .inquiry(text, names)
            .map_err(|question| Clarification {
                question,
                is_wording: false,
            })?;
        let mut request = match found.filter(|steps| !steps.iter().any(is_misread)) {
            Some(steps) => steps.into(),
            None => self.other_question(self.instruction(text, names), text, names)?,
        };

        for step in &mut request.steps {
            crate::conditions::refine(step, &tokens);
        }
        Ok(request)
    }

    /// In "roll out the live chat feature", the words between "the" and "feature" are a name, whatever else they can mean.
    fn about_named_feature(&self, text: &str, names: &Names) -> Option<Request> {
        let (before, after) = text.split_once(" feature")?;
        let (opening, name) = before.rsplit_once(" the ")?;
        let parts: Vec<&str> = name.trim_start_matches("new ").split(' ').collect();

        let is_name = (2..=MAX_FEATURE_WORDS).contains(&parts.len())
            && parts.iter().all(|part| Token::new(part).is_open());
        if !is_name || after.starts_with(char::is_alphanumeric) {
            return None;
        }

        let key = parts.join("-").to_lowercase();
        self.instruction(&format!("{opening} the {key} feature{after}"), names)
            .ok()
            .filter(Request::is_change)
    }

    /// The change in "how many people would be affected if we turned it on?"
    pub fn supposed_change(&self, text: &str, names: &Names) -> Option<Request> {
        let mut tokens = self
            .tokens(Some(text).filter(|text| text.len() <= crate::MAX_TEXT_BYTES)?)
            .ok()?;
        let question = take(&mut tokens, "ask_supposing")?;
        tokens.retain(|token| token.raw != "?");
        let flag = question.iter().find(|token| token.flag().is_some());
        if let Some((pronoun, flag)) = tokens.iter_mut().find(|token| token.word == "it").zip(flag)
        {
            pronoun.clone_from(flag);
        }

        let (verb, rest) = tokens.split_first()?;
        let stems = ["", "d", "ed", "ped"]
            .into_iter()
            .filter_map(|ending| verb.word.strip_suffix(ending));
        let has_audience = question.iter().any(|token| token.condition().is_some());
        stems
            .filter_map(|stem| {
                self.clause(&format!("{stem} {}", sentence(rest)), names)
                    .ok()
            })
            .find(|request| request.is_change() && !has_audience)
    }

    /// The change that a message asks for, with or without reasons; otherwise what the message is as one clause.
    pub(crate) fn instruction(&self, text: &str, names: &Names) -> Result<Request, Clarification> {
        let whole = self.clause(text, names);
        if whole.as_ref().is_ok_and(Request::is_change) {
            return whole;
        }
        self.with_reasons(&parts(&self.tokens(text).unwrap_or_default()), names)
            .map_or(whole, Ok)
    }

    /// Searches, advice and the other questions of [`Parser::parse`].
    fn other_question(
        &self,
        whole: Result<Request, Clarification>,
        text: &str,
        names: &Names,
    ) -> Result<Request, Clarification> {
        let tokens = self.tokens(text).unwrap_or_default();
        let whole = self.checked(whole, &tokens, names);
        let parts = parts(&tokens);

        // What stands beside a question is no search term. But "since Monday" is a period, and no reason.
        let asked = parts
            .iter()
            .rfind(|part| part.tokens.has("question"))
            .filter(|_| parts.len() > 1 && !tokens.has("ask_since_period"));

        let alone = asked
            .and_then(|part| self.step(&sentence(part.tokens), names).ok())
            .filter(|step| {
                !step.is_change()
                    && self
                        .checked(Ok(step.clone().into()), &tokens, names)
                        .is_ok()
            });

        match (whole, alone) {
            (Ok(whole), Some(alone)) if alone.verb == Verb::Flag && alone.intent.action == Action::Search && whole.steps.iter().all(|step| step.intent.action == Action::Search) => Ok(alone.into()),
            (Err(back), Some(alone)) if back.is_wording && back.question != crate::NEGATED && !parts.iter().any(|part| part.is_command()) => Ok(alone.into()),
            // An instruction that was not understood is not answered with a status.
            (Ok(whole), _) if parts.iter().any(Part::is_command) && whole.steps.iter().any(|step| step.verb == Verb::Flag && matches!(step.intent.action, Action::Status | Action::Explain | Action::History)) => {
                Err(wording("That sounds like a change, but I did not understand all of it. Send the instruction alone.".to_owned()))
            }
            (whole, _) => whole,
        }
    }

    /// Withholds an answer that would leave out part of the question, and names an experiment that was taken for a flag.
    fn checked(
        &self,
        read: Result<Request, Clarification>,
        tokens: &[Token],
        names: &Names,
    ) -> Result<Request, Clarification> {
        let request = read.map_err(|back| {
            let is_experiment = |key: &&String| names.experiments.contains_key(*key) && !self.catalog.flags.contains_key(*key);
            match tokens.iter().map(|token| &token.raw).find(is_experiment).filter(|_| back.is_wording && back.question != crate::NEGATED) {
                Some(key) => wording(format!(
                    "{key} is an experiment. I can show its results, or start, pause, stop or ship it now. Anything else must be done on the experiment itself."
                )),
                None => back,
            }
        })?;

        let asks = |action| {
            request
                .steps
                .iter()
                .any(|step| step.verb == Verb::Flag && step.intent.action == action)
        };

        let flags: std::collections::BTreeSet<_> = tokens.iter().filter_map(Token::flag).collect();
        let is_about_one = asks(Action::Status) || asks(Action::Explain) || asks(Action::History);
        let is_advice = (tokens.has("improve") && !tokens.has("ask_measuring"))
            || tokens.has("ask_advice")
            || tokens.has("ask_weak");
        let is_proposal = tokens.has("task_proposal")
            || tokens.has("ask_wish")
            || (tokens.has("task_new_share") && !tokens.has("question"));
        let question = if is_about_one && is_proposal {
            "That sounds like a change. Say it as an instruction, such as \"set FLAG to 25%\"."
        } else if asks(Action::Improve) && !is_advice {
            "I know a metric's values only within an experiment. Name the experiment, or ask how to improve the metric."
        } else if is_about_one && flags.len() > 1 {
            "That names several flags. Ask about one at a time."
        } else if is_about_one
            && !tokens.has("question")
            && !tokens.has("ask_opening")
            && tokens.has("command")
        {
            "That sounds like a change, but I did not understand all of it. Send the instruction alone."
        } else {
            return Ok(request);
        };

        Err(wording(question.to_owned()))
    }

    /// One operation or question, without anything around it.
    fn step(&self, text: &str, names: &Names) -> Result<Step, Clarification> {
        let mut plain = token::split(text);
        if remove(&mut plain, "task_by_time") {
            let step = self
                .step(&sentence(&plain), names)
                .ok()
                .filter(|step| step.intent.action == Action::Rollout);

            if let Some(step) = step {
                return Ok(Step {
                    by_time: true,
                    ..step
                });
            }
        }

        let is_instruction = self
            .prepare(text)
            .is_ok_and(|(_, is_question)| !is_question);

        // "Don't let anybody have it" is a request, which a language model may be able to read.
        let parsed = self.parse(text).map_err(|back| Clarification {
            is_wording: back.is_wording || back.question == crate::NEGATED,
            ..back
        });

        let invalid = |question| Clarification {
            question,
            is_wording: false,
        };

        if is_instruction && let Some(step) = self.task_change(text, names).map_err(invalid)? {
            return Ok(step);
        }
        if let Some(step) = self.goal(text) {
            return Ok(step);
        }
        let intent = parsed?;
        let mut tokens = self.tokens(text).unwrap_or_default();
        if names.number_flags.contains(&intent.flag)
            && intent.percent.is_some()
            && !tokens.iter().any(|token| token.is_in_class("PERCENT"))
        {
            return Err(invalid(format!(
                "{0} holds a number. Say \"set {0} to NUMBER\" for a value, or write a share with %.",
                intent.flag
            )));
        }

        crate::reasons::Reasons::take(&mut tokens);
        remove(&mut tokens, "guardrail");
        let step = Step {
            is_zero_share: intent.action == Action::Disable
                && tokens.numbers() == [0.0]
                && !tokens.has("says_off"),

            intent,
            restores: tokens.has("task_again"),
            excepts: tokens.has("except"),
            names_default: tokens.has_word("default") && !tokens.has("any_guardrail"),
            ..self.with_unit(&tokens)
        };

        Ok(Step {
            direction: direction(&step, &tokens),
            ..step
        })
    }

    /// One step, also with a time limit, or several that are joined.
    fn clause(&self, text: &str, names: &Names) -> Result<Request, Clarification> {
        let single = self.step(text, names);
        if single.as_ref().is_ok_and(Step::is_change) {
            return single.map(Request::from);
        }
        let tokens = self.tokens(text).unwrap_or_default();
        let steps = self
            .limited(&tokens, names)
            .or_else(|| self.listed(&tokens, names))
            .or_else(|| self.joined(&tokens, names))
            .or_else(|| {
                self.several_experiments(
                    &self
                        .prepare(text)
                        .ok()
                        .filter(|(_, is_question)| !is_question)?
                        .0,
                    names,
                )
            });

        steps
            .filter(|steps| steps.len() <= MAX_STEPS)
            .map(Request::from)
            .map_or_else(|| single.map(Request::from), Ok)
    }

    fn change_step(&self, tokens: &[Token], names: &Names) -> Option<Step> {
        self.step(&sentence(tokens), names)
            .ok()
            .filter(Step::is_change)
    }

    /// "Turn it on for the next 24 hours", or "until Tuesday".
    fn limited(&self, tokens: &[Token], names: &Names) -> Option<Vec<Step>> {
        let mut tokens = tokens.to_vec();
        let limit =
            take(&mut tokens, "task_for_a_while").or_else(|| take(&mut tokens, "task_until"))?;
        let step = self.change_step(&tokens, names).filter(|step| {
            matches!(step.intent.action, Action::Enable | Action::Disable)
                && matches!(
                    step.verb,
                    Verb::Flag | Verb::SetValue | Verb::AddShare | Verb::ScaleShare
                )
        })?;

        let start = step.intent.start.unwrap_or(self.catalog.now);
        let lasts_hours = if limit.has("task_until") {
            // "From Friday until Monday" counts from Friday, but "until tomorrow" from now.
            let base = if limit.has("task_from_now") {
                self.catalog.now
            } else {
                start
            };

            Some((crate::dates::end(&limit, base)? - start) as f64 / 3_600.0)
        } else {
            limit
                .iter()
                .filter(|token| !token.word.ends_with('s'))
                .find_map(Token::hours)
        };

        lasts_hours.filter(|hours| *hours > 0.0).map(|_| {
            vec![Step {
                lasts_hours,
                ..step
            }]
        })
    }

    /// "Disable A, B and C."
    fn listed(&self, tokens: &[Token], names: &Names) -> Option<Vec<Step>> {
        let flags: Vec<usize> = (0..tokens.len())
            .filter(|at| tokens.get(*at).is_some_and(|token| token.flag().is_some()))
            .collect();
        let [first, .., last] = flags.as_slice() else {
            return None;
        };
        let is_joint = |token: &Token| {
            matches!(
                token.word.as_str(),
                "," | "and" | "plus" | "the" | "also" | "flag"
            ) && token.raw != "."
        };

        let list = tokens.get(*first..=*last).filter(|list| {
            list.iter()
                .all(|token| token.flag().is_some() || is_joint(token))
        })?;

        let is_plural = |token: &&Token| matches!(token.word.as_str(), "both" | "flags");
        let before = tokens.get(..*first)?;
        let after = tokens.get(last + 1..)?;
        let one = |flag: &Token| {
            let flag_tokens: Vec<Token> = before
                .iter()
                .chain([flag])
                .chain(after)
                .filter(|token| !is_plural(token))
                .cloned()
                .collect();

            self.limited(&flag_tokens, names)
                .and_then(|mut steps| steps.pop())
                .or_else(|| self.change_step(&flag_tokens, names))
                .filter(|step| Some(step.intent.flag.as_str()) == flag.flag())
        };

        distinct(
            list.iter()
                .filter(|token| token.flag().is_some())
                .map(one)
                .collect::<Option<_>>()?,
        )
    }

    /// "Disable A and enable B." With an audience or a time, it would be unclear which of them it belongs to.
    fn joined(&self, tokens: &[Token], names: &Names) -> Option<Vec<Step>> {
        let joints = std::iter::successors(tokens.locate("task_joint", 1), |joint| {
            tokens.locate("task_joint", joint.end)
        });
        joints.take(4).find_map(|joint| {
            let head = tokens.get(..joint.start)?;
            let first = self.change_step(head, names)?;
            let rest = tokens.get(joint.end..)?;
            let dated = head.locate("day", 0).and(first.intent.start);
            if let Some(second) = self.continued(&first, dated, rest, names) {
                return Some(vec![first, second]);
            }
            let second = self.following_step(dated, rest, names)?;
            let is_scoped =
                |step: &Step| !step.intent.audience.is_empty() || step.intent.start.is_some();
            let is_clear = !is_scoped(&second)
                || is_scoped(&first)
                || first.intent.everyone
                || first.intent.percent.is_some();

            distinct(vec![first, second])
                .filter(|_| is_clear && rest.iter().all(|token| token.word != "it"))
        })
    }

    /// A change after one that names a day and starts at `dated`. A time without a day is on that day too.
    fn following_step(&self, dated: Option<i64>, tokens: &[Token], names: &Names) -> Option<Step> {
        let mut step = self.change_step(tokens, names)?;
        if let Some((earlier, start)) = dated.zip(step.intent.start)
            && !tokens.has("deadline")
            && let Some(clock) = take(&mut tokens.to_vec(), "moment")
            && clock.is("clock")
        {
            step.intent.start = Some(crate::dates::on_day_of(earlier, &clock, start)?);
        }
        Some(step)
    }

    /// A second change to the same flag, where neither can be meant to limit the other.
    fn continued(
        &self,
        first: &Step,
        dated: Option<i64>,
        rest: &[Token],
        names: &Names,
    ) -> Option<Step> {
        let flag = Token {
            kind: Kind::Flag(first.intent.flag.clone()),
            ..Token::new("")
        };

        let rest: Vec<Token> = rest
            .iter()
            .map(|token| if token.word == "it" { &flag } else { token })
            .cloned()
            .collect();

        let second = self
            .following_step(dated, &rest, names)
            .filter(|second| second.intent.flag == first.intent.flag)?;
        let is_label = |step: &Step| {
            matches!(
                step.verb,
                Verb::SetOwner | Verb::AddTag | Verb::RemoveTag | Verb::SetDescription
            )
        };

        let serves = |step: &Step| {
            matches!(step.verb, Verb::Flag | Verb::SetValue)
                && matches!(step.intent.action, Action::Enable | Action::Disable)
                && step.lasts_hours.is_none()
        };

        let one = &first.intent;
        let other = &second.intent;
        let is_for_others = !one.audience.is_empty()
            && one.start.is_none()
            && (!one.only && !other.only)
            && if other.audience.is_empty() {
                other.everyone && other.percent.is_some_and(|share| share < 100.0)
            } else {
                one.audience != other.audience
            };

        let is_later = other.start > one.start
            && (one.audience.is_empty() || other.everyone || !other.audience.is_empty());
        let is_clear =
            (is_label(&second) && one.start.is_none() && (serves(first) || is_label(first)))
                || (is_label(first) && serves(&second))
                || (serves(first) && serves(&second) && (is_for_others || is_later));

        is_clear.then_some(second)
    }

    /// The experiment that a reason names, which "it" may then refer to.
    fn subject(&self, reason: &[Token], names: &Names) -> Option<Token> {
        let key = [false, true].into_iter().find_map(|is_described| {
            let mut plain = token::split(&sentence(reason));
            let key = self
                .take_experiment(&mut plain, names, is_described)
                .ok()??;
            (!is_described || plain.has("task_named_test")).then_some(key)
        })?;
        Some(Token::new(&format!("the {key} experiment")))
    }

    /// The one run of parts that is a change, if every other part only gives a reason for it.
    fn with_reasons(&self, parts: &[Part], names: &Names) -> Option<Request> {
        let runs = (1..parts.len().min(6))
            .rev()
            .flat_map(|length| (0..=parts.len() - length).map(move |at| at..at + length));
        runs.take(20).find_map(|run| {
            let reasons: Vec<(&Part, bool)> =
                (parts.iter().enumerate().filter(|(at, _)| !run.contains(at)))
                    .map(|(at, part)| {
                        (
                            part,
                            part.is_cause
                                || (at < run.start
                                    && parts
                                        .get(run.start)
                                        .is_some_and(|first| first.is_consequence)),
                        )
                    })
                    .collect();

            if !reasons.iter().all(|(part, _)| part.is_statement())
                || parts.get(run.start)?.is_cause
            {
                return None;
            }

            let mut tokens: Vec<Token> = parts
                .get(run)?
                .iter()
                .flat_map(|part| part.tokens.iter().chain(part.end))
                .cloned()
                .collect();

            let mut named = reasons
                .iter()
                .flat_map(|(part, _)| part.tokens)
                .filter(|token| token.flag().is_some());

            let in_reasons = reasons
                .iter()
                .find_map(|(part, _)| self.subject(part.tokens, names));
            if let (Some(flag), None) = (named.next().or(in_reasons.as_ref()), named.next())
                && tokens.iter().all(|token| token.flag().is_none())
                && !reasons
                    .iter()
                    .any(|(part, _)| part.tokens.has("qualified_flag"))
                && let Some(pronoun) = tokens.iter_mut().find(|token| token.is("task_pronoun"))
            {
                *pronoun = in_reasons
                    .clone()
                    .filter(|subject| subject.flag().is_none())
                    .unwrap_or_else(|| flag.clone());
            }

            let mut request = self
                .clause(&sentence(&tokens), names)
                .ok()
                .filter(Request::is_change)?;

            let withdraws = request.steps.iter().all(Step::withdraws);

            // "It is not working" is no reason to serve more users.
            let releases = |step: &Step| {
                matches!(step.verb, Verb::StartExperiment | Verb::ShipVariant)
                    || matches!(
                        step.intent.action,
                        Action::Enable | Action::Rollout | Action::Resume
                    )
            };

            let is_doubted = reasons
                .iter()
                .any(|(part, _)| part.tokens.has("task_bad_negation"));
            if !withdraws && is_doubted && request.steps.iter().any(releases) {
                return None;
            }
            let fits = |(part, is_marked): &(&Part, bool)| match withdraws {
                true => {
                    !part.tokens.has("task_good_news")
                        && (*is_marked || part.tokens.has("task_bad_news") || !part.has_audience())
                }
                false => {
                    !part.tokens.has("task_bad_news") | part.tokens.has("task_good_news")
                        && !part.has_audience()
                        && (*is_marked || !part.tokens.has("task_restriction"))
                }
            };

            request.notes.extend(reasons.iter().map(|(part, _)| {
                format!(
                    "Read \"{}\" as the reason. It does not limit who is affected.",
                    part.tokens.text()
                )
            }));

            reasons.iter().all(fits).then_some(request)
        })
    }
}

/// Two steps on one flag could contradict each other.
fn distinct(steps: Vec<Step>) -> Option<Vec<Step>> {
    let subjects: std::collections::BTreeSet<_> = steps
        .iter()
        .map(|step| {
            (
                &step.intent.flag,
                step.intent.flag.is_empty().then_some(&step.key),
            )
        })
        .collect();
    (subjects.len() == steps.len()).then_some(steps)
}

/// A clause of a message.
pub(crate) struct Part<'a> {
    pub tokens: &'a [Token],
    /// Its punctuation.
    end: Option<&'a Token>,
    /// It follows "because".
    is_cause: bool,
    /// It follows "so".
    is_consequence: bool,
}

impl Part<'_> {
    /// "Ship or kill?" is no command.
    pub fn offers_choice(&self) -> bool {
        self.end.is_some_and(|end| end.raw == "?") && self.tokens.has("ask_choice")
    }

    pub fn is_command(&self) -> bool {
        let mut tokens = self.tokens.to_vec();
        let is_polite = tokens.has("polite_request");
        take(&mut tokens, "opening");
        (tokens.has("imperative") && !tokens.has("document_request") && !tokens.has_word("if"))
            || (is_polite
                && tokens.first().is_some_and(|verb| {
                    verb.is("command") && verb.word != "give" && verb.word != "pull"
                }))
    }

    /// Whether it only reports something, and so cannot qualify or withdraw the request.
    fn is_statement(&self) -> bool {
        let mut tokens = self.tokens.to_vec();
        let is_harmless = tokens.is("task_remark") | remove(&mut tokens, "task_harmless_negation");
        let is_question = self.end.is_some_and(|end| end.raw == "?") || tokens.has("question");
        let has_verb = is_harmless
            || self.is_cause
            || tokens.iter().skip(1).any(|token| token.is("task_verb"));
        has_verb && !is_question && !self.is_command() && !tokens.has("task_qualifier")
    }

    fn has_audience(&self) -> bool {
        self.tokens.iter().any(|token| token.condition().is_some())
    }
}

pub(crate) fn parts(tokens: &[Token]) -> Vec<Part<'_>> {
    let is_boundary =
        |token: &Token| token.word == "," || token.word == "so" || token.is("task_cause");
    let mut parts: Vec<Part> = Vec::new();
    let mut lead: Option<&Token> = None;
    for chunk in tokens.split_inclusive(is_boundary) {
        let (end, part_tokens) = chunk
            .split_last()
            .filter(|(last, _)| is_boundary(last))
            .map_or((None, chunk), |(last, part_tokens)| {
                (Some(last), part_tokens)
            });

        let is_filler = part_tokens
            .iter()
            .all(|token| token.is("greeting") || token.is("courtesy"));
        if !is_filler {
            let is_cause = lead.is_some_and(|lead| lead.is("task_cause"));
            let is_consequence = lead.is_some_and(|lead| lead.word == "so");
            parts.push(Part {
                tokens: part_tokens,
                end: end.filter(|end| end.word == ","),
                is_cause,
                is_consequence,
            });
        }

        lead = end
            .filter(|end| end.word != ",")
            .or(lead.filter(|_| is_filler));
    }

    parts
}

#[cfg(test)]
mod tests;
