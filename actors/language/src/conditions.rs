//! Gives each condition of a question to an answer that reads it, and reports the others as unused.
//!
//! A tag, an owner or an author is cut out of the sentence, and the rest is read alone. So every kind of question accepts
//! every condition, and [`Step::reads`] alone decides whether it narrows the answer.

mod approximations;

use std::ops::Range;

use crate::catalog::normalize;
use crate::chat::sentence;
use crate::grammar::{Match, take};
use crate::periods::{self, Tense};
use crate::request::{Event, Names, Request, Step, Verb};
use crate::token::{self, Kind, Token};
use crate::{Action, Clarification, FlagState, Parser, USER};

const EVENTS: [(&str, Event); 6] = [
    ("ask_was_created", Event::Created),
    ("ask_was_turned_on", Event::TurnedOn),
    ("ask_was_turned_off", Event::TurnedOff),
    ("ask_was_killed", Event::Killed),
    ("ask_was_resumed", Event::Resumed),
    ("ask_was_archived", Event::Archived),
];
const COLLECTIONS: [(&str, &str); 4] = [
    ("ask_of_flags", "flags"),
    ("ask_of_segments", "segments"),
    ("ask_of_experiments", "experiments"),
    ("ask_of_metrics", "metrics"),
];
/// How many words before a condition may deny it, as in "not made by".
const DENIAL_REACH: usize = 3;

/// A kind of condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Filter {
    Period,
    /// A person or a team that made a change.
    Author,
    /// A person or a team that owns a flag.
    Owner,
    Tag,
    Audience,
    State,
    Count,
}

impl Step {
    fn is(&self, action: Action) -> bool {
        self.verb == Verb::Flag && self.intent.action == action
    }

    /// Questions about experiments have conditions of their own, and report those that they leave out.
    fn is_about_experiments(&self) -> bool {
        matches!(self.verb, Verb::Experiments | Verb::WinRate) || self.is(Action::Recall)
    }

    /// Whether it asks which rollouts started, or had the outcome in its value.
    #[must_use]
    pub fn asks_for_past_rollouts(&self) -> bool {
        self.verb == Verb::Rollouts
            && ["rolled back", "completed", "cancelled", "started"].contains(&self.value.as_str())
    }

    /// Whether the answer takes the whole sentence as its input.
    fn is_free_text(&self) -> bool {
        let actions = [Action::Improve, Action::Variations, Action::Help];
        self.verb == Verb::Forecast || actions.into_iter().any(|action| self.is(action))
    }

    /// Whether the handler of this question narrows its answer by such a condition. A story checks each entry on a node.
    pub(crate) fn reads(&self, filter: Filter) -> bool {
        use Filter::*;
        let mut audience = self.intent.audience.iter();
        let names_user = audience.any(|condition| condition.attribute == USER);
        let filters: &[Filter] = match (self.verb, self.intent.action) {
            _ if self.is_about_experiments() => &[Period, Audience],
            (Verb::Flag, Action::Search) => &[Period, Author, Owner, Tag, Audience, State],
            (Verb::Flag, Action::History) => &[Period, Author, Count],
            (Verb::Flag, Action::Explain) => &[Audience],
            (Verb::Changes | Verb::Schedules, _) => &[Period, Author, Owner, Tag, Count],
            (Verb::Incidents | Verb::Decisions, _) => &[Period, Owner, Tag],
            _ if self.asks_for_past_rollouts() => &[Period, Owner, Tag],
            (Verb::Campaigns | Verb::Rollouts, _) => &[Owner, Tag],
            (Verb::Comparison, _) => &[Owner, Tag],
            // What waits is listed however long it has waited.
            (Verb::Approvals, _) if matches!(self.value.as_str(), "" | "inbox") => &[],
            (Verb::Approvals | Verb::Digest | Verb::Unused | Verb::Freezes, _) => &[Period],
            (Verb::Audience | Verb::Breakdown, _) => &[Audience],
            // Only a named user is tested for membership.
            (Verb::Segment | Verb::Segments, _) if names_user => &[Audience],
            _ => &[],
        };
        filters.contains(&filter)
    }

    pub(crate) fn has_period(&self) -> bool {
        self.reads(Filter::Period) && self.intent.since.or(self.intent.until).is_some()
    }
}

/// A condition that was cut out of a sentence.
struct Given {
    filter: Filter,
    name: String,
    phrase: Vec<Token>,
}

impl Given {
    fn is_team(&self) -> bool {
        self.phrase.has_word("team")
    }

    fn is_in(&self, step: &Step) -> bool {
        let intent = &step.intent;
        let found = match self.filter {
            Filter::Author if self.is_team() => return false,
            Filter::Author => &intent.author,
            Filter::Owner => &intent.owner,
            Filter::Tag => &intent.tag,
            _ => return intent.state.is_some(),
        };
        found.as_ref() == Some(&self.name)
    }

    /// Returns whether the step's answer accounts for it.
    fn give_to(&self, step: &mut Step) -> bool {
        // A flag's setup shows its tags and its owner, and so answers "is it owned by priya?".
        if step.is(Action::Status) && matches!(self.filter, Filter::Owner | Filter::Tag) {
            return self.phrase.has("ask_own_label");
        }

        // A digest has sections that belong to nobody.
        if step.verb == Verb::Digest && self.filter != Filter::State {
            step.verb = Verb::Changes;
        }

        // The rest of the sentence has "I" in the author's place.
        if self.filter == Filter::Author {
            step.intent.author = None;
        }

        let is_by_team = self.filter == Filter::Author && self.is_team();
        if is_by_team && step.is(Action::Search) && step.intent.query.is_empty() {
            step.verb = Verb::Changes;
            step.event = step.intent.created.then_some(Event::Created);
        }
        if !step.reads(self.filter) || (is_by_team && step.is(Action::Search)) {
            return false;
        }

        let place = match self.filter {
            Filter::Author => &mut step.intent.author,
            Filter::Owner => &mut step.intent.owner,
            Filter::Tag => &mut step.intent.tag,
            _ => return false,
        };
        step.by_team |= is_by_team;
        *place.get_or_insert_with(|| self.name.clone()) == self.name
    }
}

fn give_all(given: &[Given], mut request: Request) -> Request {
    for condition in given {
        let mut is_used = true;
        for step in &mut request.steps {
            is_used &= condition.give_to(step);
        }
        if !is_used {
            request.unused.push(condition.phrase.text());
        }
    }
    request
}

/// The one kind of change that a question names.
fn event(tokens: &[Token]) -> Option<Event> {
    let mut named = EVENTS.into_iter().filter(|(rule, _)| tokens.has(rule));
    let (_, event) = named.next()?;
    (named.next().is_none() && !tokens.has("ask_both_ways") && !tokens.has("negation"))
        .then_some(event)
}

fn number_in(tokens: &[Token], rule: &str) -> Option<usize> {
    let found = tokens.get(tokens.locate(rule, 0)?)?;
    found.numbers().pop().map(|count| count as usize)
}

fn as_schedules(step: &mut Step, tokens: &[Token]) {
    *step = Step::of(Verb::Schedules, &step.intent.flag);
    step.intent.count =
        number_in(tokens, "ask_next_count").or(tokens.has("ask_next_one").then_some(1));
}

/// "Which flags depend on wallet?"
fn dependencies(tokens: &[Token], flag: &str) -> Option<Step> {
    let is_other = ["ask_removal", "ask_changes", "ask_other", "why"]
        .into_iter()
        .any(|rule| tokens.has(rule));
    let has_audience = tokens.iter().any(|token| token.condition().is_some());
    let is_asked = tokens.has("ask_opening") && tokens.has("ask_dependencies");

    (is_asked && !is_other && !has_audience).then(|| Step::of(Verb::Dependencies, flag))
}

/// The questions that a few words decide alone. `now` is in Unix seconds.
pub fn by_cue(tokens: &[Token], now: i64) -> Option<Step> {
    if tokens.has("imperative") {
        return None;
    }
    match Vec::from_iter(tokens.iter().filter_map(Token::flag)).as_slice() {
        [] => {}
        [flag] => return dependencies(tokens, flag),
        _ => return None,
    }

    let is_asked = tokens.has("ask_opening") || tokens.has("ask_about_rollouts");
    if is_asked && tokens.has("ask_freezes") && !tokens.has("ask_behind") {
        let mut step = Step::of(Verb::Freezes, "");
        let phrase = take(&mut tokens.to_vec(), "coming_period");
        if let Some(phrase) = phrase {
            (step.intent.since, step.intent.until) = periods::period(&phrase, now, Tense::Future)?;
        }
        return Some(step);
    }

    let cues = [
        ("ask_any_dependencies", Verb::Dependencies, ""),
        ("ask_rollouts_undone", Verb::Rollouts, "rolled back"),
        ("ask_rollouts_completed", Verb::Rollouts, "completed"),
        ("ask_rollouts_cancelled", Verb::Rollouts, "cancelled"),
        ("ask_rollouts_started", Verb::Rollouts, "started"),
        ("ask_halted", Verb::Rollouts, "halted"),
        ("ask_under_way", Verb::Rollouts, ""),
        ("ask_per_owner", Verb::Owners, ""),
    ];
    let (_, verb, value) = cues
        .into_iter()
        .find(|(rule, ..)| is_asked && tokens.has(rule))?;
    Some(Step {
        value: value.to_owned(),
        ..Step::of(verb, "")
    })
}

/// Corrects the kind of a question by its conditions, and fills in those that stand in its verbs and numbers.
pub fn refine(step: &mut Step, tokens: &[Token]) {
    let intent = &step.intent;
    let is_plain_search =
        step.is(Action::Search) && intent.query.is_empty() && intent.audience.is_empty();

    // A flag that was killed last month need not be killed now.
    let is_event = step.has_period()
        && !intent.unchanged
        && matches!(intent.state, Some(FlagState::Killed | FlagState::Archived));
    let is_newest = tokens.has("ask_newest_flag");
    let is_latest = (tokens.has("ask_one") || is_newest) && intent.state.is_none();
    if is_plain_search && (is_event || is_latest) {
        step.verb = Verb::Changes;
        step.intent.state = None;
        if is_latest {
            step.intent.count = Some(1);
            step.intent.since = step.intent.since.filter(|_| !tokens.has_word("recently"));
        }
    }

    match step.verb {
        Verb::Schedules => as_schedules(step, tokens),
        Verb::Changes => {
            step.event = event(tokens).or(is_newest.then_some(Event::Created));
            let named = COLLECTIONS.iter().find(|(rule, _)| tokens.has(rule));
            step.value = named.map_or("", |(_, name)| name).to_owned();
        }
        Verb::SampleSize => {
            let metric = tokens.iter().find_map(|token| match &token.kind {
                Kind::Metric(key) => Some(key.clone()),
                _ => None,
            });
            step.metrics = Vec::from_iter(metric);
        }
        Verb::Approvals
            if step.value == "all"
                && tokens.has("ask_only_approved")
                && !tokens.has("ask_rejected") =>
        {
            "approved".clone_into(&mut step.value);
        }
        _ if step.is(Action::Search) => {
            let note = approximations::state_note(tokens, step.intent.state);
            step.intent.notes.extend(note.map(str::to_owned));
        }
        _ if step.is(Action::History) => step.intent.count = number_in(tokens, "ask_count"),
        _ if step.is(Action::Status) && tokens.has("ask_when_planned") => {
            as_schedules(step, tokens)
        }
        _ => {}
    }
}

/// The conditions that stay in a sentence and that its answer does not read, although it may know their words.
pub fn unread(tokens: &[Token], step: &Step, environment: &str) -> Vec<Range<usize>> {
    let mut found = approximations::beyond(tokens, step);
    for (at, token) in tokens.iter().enumerate() {
        let is_unread = match &token.kind {
            Kind::Environment(name) => name != environment,
            Kind::Condition(condition) => {
                !step.reads(Filter::Audience) && !condition.values.contains(&step.key)
            }
            _ => false,
        };
        found.extend(is_unread.then_some(at..at + 1));
    }
    if step.is_about_experiments() {
        return found;
    }

    let is_about_now = !tokens.has("ask_past_tense") && step.verb != Verb::Usage;
    let is_condition = |range: &Range<usize>| {
        let phrase = tokens.get(range.clone()).unwrap_or_default();
        !((is_about_now || tokens.has("ask_one")) && phrase.is("ask_present"))
    };
    let periods = ["two_dates", "period"].map(|rule| tokens.locate(rule, 0));
    found.extend(periods.into_iter().flatten().filter(is_condition));

    let mut rules = Vec::new();
    if step.verb == Verb::Schedules {
        let states = [
            "ask_was_turned_on",
            "ask_was_turned_off",
            "ask_was_archived",
        ];
        rules.push("coming_period");
        rules.extend(states.into_iter().filter(|_| step.intent.flag.is_empty()));
    }
    found.extend(rules.into_iter().filter_map(|rule| tokens.locate(rule, 0)));
    found
}

impl Parser {
    fn is_person(&self, name: &Token) -> bool {
        let word = normalize(&name.raw);
        name.is("first_name")
            || name.is_in_class("USER_ID")
            || (name.is_name()
                && name.raw.starts_with(char::is_alphabetic)
                && !name.is("ask_not_a_person")
                && !self.phrases.contains_key(&word)
                && !self.flag_words.contains_key(&word))
    }

    /// The name in a phrase such as "owned by the growth team".
    fn name_in(&self, filter: Filter, phrase: &[Token]) -> Option<String> {
        if filter == Filter::State {
            return Some(String::new());
        }
        if ["i", "me", "my"].iter().any(|word| phrase.has_word(word)) {
            return Some("me".to_owned());
        }

        let name = phrase.iter().find(|token| !token.is("ask_phrase_word"))?;
        let is_segment = |text: String| {
            let mut segments = self.catalog.segments.iter();
            segments.any(|key| normalize(key) == normalize(&text))
        };
        let is_valid = match filter {
            // "For the QA team" names an audience, if there is such a segment.
            Filter::Owner
                if matches!(phrase.first()?.word.as_str(), "for" | "to" | "in")
                    && !phrase.has_word("flags") =>
            {
                !is_segment(name.raw.clone()) && !is_segment(format!("{} team", name.raw))
            }
            Filter::Author => phrase.has_word("team") || self.is_person(name),
            _ => true,
        };
        is_valid.then(|| name.raw.clone())
    }

    /// The person in "Priya's changes". In "risky changes" there is none.
    fn possessor(&self, word: &Token, text: &str) -> Option<String> {
        if word.word == "my" {
            return Some("me".to_owned());
        }
        let is_possessive = ["'s", "’s"]
            .into_iter()
            .any(|ending| text.contains(&format!("{}{ending}", word.raw)));
        let is_person = word.is("first_name") || (is_possessive && self.is_person(word));
        is_person.then(|| word.raw.clone())
    }

    /// The sentence without its tags, owners, authors and states, and those.
    fn detach(&self, text: &str) -> (String, Vec<Given>) {
        let mut tokens = token::split(text);
        let mut given = Vec::new();
        for (rule, filter) in [
            ("ask_tag", Filter::Tag),
            ("ask_owner", Filter::Owner),
            ("ask_author_phrase", Filter::Author),
            ("ask_actor", Filter::Author),
            ("ask_possessor", Filter::Author),
            ("ask_state_phrase", Filter::State),
        ] {
            let Some(range) = tokens.locate(rule, 0) else {
                continue;
            };
            let near = range.start.saturating_sub(DENIAL_REACH)..range.start;
            let before = tokens.get(near).unwrap_or_default();
            let is_agent = !before
                .last()
                .is_some_and(|last| last.is("ask_no_author_before"));
            let phrase = tokens.get(range.clone()).unwrap_or_default().to_vec();
            let name = match (rule, phrase.first()) {
                ("ask_possessor", Some(first)) => self.possessor(first, text),
                _ => self.name_in(filter, &phrase),
            };
            let Some(name) = name
                .filter(|_| !before.has("ask_denial") && (is_agent || filter != Filter::Author))
            else {
                continue;
            };

            // "Did priya change" becomes "did I change".
            let kept = match (rule, phrase.as_slice()) {
                ("ask_actor", [first, .., verb]) => {
                    let auxiliary = if first.word == "did" { "did" } else { "have" };
                    let verb = if verb.word == "working" {
                        "changed"
                    } else {
                        &verb.raw
                    };
                    [auxiliary, "i", verb].map(Token::new).to_vec()
                }
                ("ask_possessor", [_, rest @ ..]) => rest.to_vec(),
                _ => Vec::new(),
            };
            tokens.splice(range, kept);
            given.push(Given {
                filter,
                name,
                phrase,
            });
        }
        (sentence(&tokens), given)
    }

    /// "What is going out next week?"
    fn planned(&self, text: &str, names: &Names) -> Option<Request> {
        let mut tokens = self.tokens(text).ok()?;
        let is_ahead = tokens.has("ask_ahead") && tokens.has("ask_plans");
        let is_planned = tokens.has("ask_schedules") && !tokens.has("ask_behind");
        if !(is_ahead || is_planned) || tokens.has("imperative") {
            return None;
        }

        let phrase = take(&mut tokens, "coming_period")?;
        let period = periods::period(&phrase, self.catalog.now, Tense::Future)?;
        let mut steps = self.steps_of(&sentence(&tokens), names).ok()?.steps;
        for step in &mut steps {
            let actions = [Action::Status, Action::History, Action::Search];
            let is_about_flags =
                matches!(step.verb, Verb::Schedules | Verb::Changes | Verb::Digest)
                    || actions.into_iter().any(|action| step.is(action));
            if !is_about_flags {
                return None;
            }
            as_schedules(step, &tokens);
            (step.intent.since, step.intent.until) = period;
        }

        self.accounted(steps.into(), &sentence(&tokens), names).ok()
    }

    fn plain_question(&self, text: &str, names: &Names) -> Result<Request, Clarification> {
        if let Some(request) = self
            .unused_flags(text)
            .or_else(|| self.planned(text, names))
        {
            return Ok(request);
        }
        self.accounted(self.steps_of(text, names)?, text, names)
    }

    /// Reads a message that asks for no change.
    pub(crate) fn with_conditions(
        &self,
        text: &str,
        names: &Names,
    ) -> Result<Request, Clarification> {
        let whole = self.plain_question(text, names);
        let (rest, given) = self.detach(text);
        let first =
            |read: &Result<Request, Clarification>| read.as_ref().ok()?.steps.first().cloned();
        let has_own_conditions = |step: &Step| step.is_about_experiments() || step.is_free_text();
        if given.is_empty() || first(&whole).is_some_and(|step| has_own_conditions(&step)) {
            return whole;
        }

        // A search reads its conditions itself, but "changes to flags tagged web" is no search.
        let bare = self.plain_question(&rest, names);
        let base = first(&bare).filter(|step| !step.is_change() && !has_own_conditions(step));
        let has_all = |step: &Step| given.iter().all(|condition| condition.is_in(step));
        let names_flags = given
            .iter()
            .any(|condition| condition.phrase.has_word("flags"));
        let is_complete = first(&whole).is_some_and(|step| {
            let is_other = base.as_ref().is_some_and(|base| !base.is(Action::Search));
            has_all(&step) && !(step.is(Action::Search) && names_flags && is_other)
        });
        if is_complete {
            return whole;
        }
        if base.is_some() {
            return bare.map(|request| give_all(&given, request));
        }

        let mut request = whole?;
        let is_missing = |condition: &&Given| {
            !request
                .steps
                .iter()
                .all(|step| step.reads(condition.filter) && condition.is_in(step))
        };
        let missing = Vec::from_iter(
            given
                .iter()
                .filter(is_missing)
                .map(|condition| condition.phrase.text()),
        );
        request
            .unused
            .retain(|words| !missing.iter().any(|phrase| phrase.contains(words.as_str())));
        request.unused.extend(missing);
        Ok(request)
    }

    /// The conditions of a question that compares these environments. A state is that in the first, which the second lacks.
    pub fn compared(&self, text: &str, environments: &[String]) -> Request {
        let (rest, given) = self.detach(&crate::chat::tidy(text));
        let tokens = self.tokens(&rest).unwrap_or_default();
        let mut step = Step::of(Verb::Comparison, "");
        if tokens.has("ask_only_there") {
            "only".clone_into(&mut step.value);
        }
        let apart = tokens.locate("ask_state_apart", 0);
        step.intent.state = apart
            .clone()
            .and_then(|range| tokens.get(range.start))
            .map(|first| match first.is("state_off") {
                true => FlagState::Off,
                false => FlagState::On,
            });

        let mut is_used = Vec::from_iter(tokens.iter().enumerate().map(|(at, token)| {
            environments.contains(&token.raw)
                || token.word == ","
                || apart.as_ref().is_some_and(|range| range.contains(&at))
        }));
        crate::coverage::mark(&tokens, "answers_comparison", &mut is_used);
        let unused = crate::coverage::unmarked(&tokens, &is_used);
        let request = Request {
            unused: unused.iter().map(|phrase| phrase.text()).collect(),
            ..step.into()
        };
        give_all(&given, request)
    }
}
