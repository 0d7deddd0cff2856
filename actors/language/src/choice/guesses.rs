//! Finds what a language model has guessed.
//!
//! A schema makes a model choose some flag, even if the request names none. So every target of a change must be traced to the
//! person's own words. The model's English restatement cannot vouch for a target, but it shows what the plan has left out.

use serde_json::Value;

use crate::catalog::{normalize, words};
use crate::grammar::{Match, RESERVED};
use crate::request::{Names, Request, Step, Verb};
use crate::token::{Kind, Token};
use crate::{Action, Condition, Parser, SEGMENT, USER};

/// Scripts from here on, such as Chinese, put no spaces around a name in Latin letters.
const FIRST_UNSPACED_LETTER: char = '\u{2e80}';
const LAST_LATIN_LETTER: char = '\u{24f}';
/// A name is looked for in at most this many consecutive words.
const MAX_NAME_WORDS: usize = 8;
/// From this similarity on, a word is another language's form of a value, as "entreprise" is of "enterprise".
const MIN_SIMILARITY: f64 = 0.75;
/// From this length on, a root may have any ending.
const MIN_ROOT_LETTERS: usize = 5;
const VOWELS: &str = "aeiou";
const ACCENTED_VOWELS: &str = "áàâãéèêíìîóòôõúùû";

/// How words for archiving or deleting begin, in English, German, Spanish, French, Italian and Portuguese.
const ARCHIVING_STEMS: &str = "archiv|arquiv|delet|remov|retir|lösch|entfern|supprim|elimin|borr";

/// A part of a plan that the request does not support.
#[derive(Debug, PartialEq)]
pub(super) enum Guess {
    /// The kind of name, such as "flag", and the name that the model chose.
    Name(&'static str, String),
    Audience(Condition),
    /// The request limits whom the change is for, and the plan does not.
    LostAudience,
    Share,
    Time,
    Direction,
    /// The plan has stages and the request does not, or the other way round.
    Pace,
    /// The plan archives a flag, which the request may only want off.
    Archiving,
    Environment,
}

/// The question back for a kind of name that the request does not give.
pub(super) fn which(kind: &str) -> String {
    match kind {
        "audience" => {
            "Which users do you mean? Name a segment, a country, or a value such as plan \"pro\"."
                .to_owned()
        }
        "name" => "What should the flag be called? Say \"create a flag called NAME\".".to_owned(),
        _ => format!(
            "Which {kind} do you mean? Repeat the request with its name. \"List {kind}s\" shows them."
        ),
    }
}

impl Guess {
    pub(super) fn question(&self) -> String {
        match self {
            Self::Name(kind, name) => format!(
                "Which {kind} do you mean? The language model suggests {name}, but your request does not name it. Repeat the request with the name."
            ),
            Self::Audience(Condition { attribute, values, .. }) => {
                let label = if attribute == SEGMENT { "the segment" } else { attribute };
                format!(
                    "Which users do you mean? The language model suggests {label} {}, but your request does not name them. Repeat the request with that name.",
                    values.join(" or ")
                )
            }
            Self::LostAudience => which("audience"),
            Self::Share => "Which share of users do you mean? Give one percentage, such as \"to 25%\".".to_owned(),
            Self::Time => "When should this happen? Give a date and a time in UTC, such as \"3 March at 14:00\", or no time for now.".to_owned(),
            Self::Direction => "Should the flag be turned on or off, and for whom?".to_owned(),
            Self::Pace => "Should users get the flag at once, or gradually?".to_owned(),
            Self::Archiving => "Should the flag be turned off, or archived? Applications no longer get an archived flag.".to_owned(),
            Self::Environment => "Which environment do you mean? Name it, or select it first.".to_owned(),
        }
    }
}

/// The normalized words of a text, without those of scripts that have no spaces.
pub(super) fn latin_words(text: &str) -> Vec<String> {
    words(&text.replace(|character: char| character >= FIRST_UNSPACED_LETTER, " "))
}

/// Whether consecutive words spell the name, as "dark mode" and "darkmode" spell `dark-mode`.
pub(super) fn is_among(name: &str, text_words: &[String]) -> bool {
    let parts = words(name);
    let whole = normalize(name);
    let spells = |run: &[String]| run == parts || run.concat() == whole;

    !parts.is_empty()
        && (1..=parts.len().min(MAX_NAME_WORDS))
            .any(|length| text_words.windows(length).any(spells))
}

/// Whether a word of another language has the same root as an English word, as "vídeo", "modo" and "exportação" have.
///
/// A short word may differ only in its accents and its final vowel, so that "Dank" is not taken for "dark".
fn has_same_root(word: &str, english: &str) -> bool {
    let root = english.strip_suffix('e').unwrap_or(english);
    let ending: String = word.chars().skip(root.len()).collect();
    let is_same_letter = |(letter, wanted): (char, char)| {
        letter == wanted || (ACCENTED_VOWELS.contains(letter) && VOWELS.contains(wanted))
    };

    let starts_with_root =
        word.chars().count() >= root.len() && word.chars().zip(root.chars()).all(is_same_letter);
    let is_vowel_replaced = root != english && ending.len() == 1 && VOWELS.contains(&ending);

    starts_with_root && (root.len() >= MIN_ROOT_LETTERS || is_vowel_replaced)
}

fn has_condition(tokens: &[Token], attribute: &str, value: &str) -> bool {
    tokens
        .iter()
        .filter_map(Token::condition)
        .any(|said| said.attribute == attribute && said.values.iter().any(|named| named == value))
}

/// Whether a text has a proper name that the parser does not know, as "España" or "Scandinavia" are.
fn has_unknown_place(tokens: &[Token]) -> bool {
    let is_proper_name = |token: &Token| {
        token.kind == Kind::Word && token.raw.starts_with(char::is_uppercase) && token.raw != "I"
    };
    let is_in_other_script = |token: &Token| {
        token
            .raw
            .chars()
            .any(|letter| letter.is_alphabetic() && letter > LAST_LATIN_LETTER)
    };

    tokens.iter().skip(1).any(is_proper_name) || tokens.iter().any(is_in_other_script)
}

fn percentages(tokens: &[Token]) -> impl Iterator<Item = f64> {
    tokens.iter().filter_map(|token| match token.kind {
        Kind::Percent(percent) => Some(percent),
        _ => None,
    })
}

/// Every text in a JSON value that is the `name` or the `flag` of something.
fn targets(value: &Value) -> Vec<&str> {
    let mut found = Vec::new();
    for (field, inner) in value.as_object().into_iter().flatten() {
        match (field.as_str(), inner) {
            ("name" | "flag", Value::String(name)) => found.extend(name.rsplit('/').next()),
            _ => found.extend(targets(inner)),
        }
    }

    found
}

/// What the person wrote, and how the model restated it.
pub(super) struct Said<'a> {
    parser: &'a Parser,
    tokens: Vec<Token>,
    words: Vec<String>,
    /// The words of the conversation before the request.
    earlier_words: Vec<String>,
    /// Empty if the reply has no restatement.
    english: Vec<Token>,
}

impl<'a> Said<'a> {
    pub(super) fn new(parser: &'a Parser, text: &str, earlier: &str, english: &str) -> Self {
        Self {
            parser,
            tokens: parser.tokens(text).unwrap_or_default(),
            words: latin_words(text),
            earlier_words: latin_words(earlier),
            english: parser.tokens(english).unwrap_or_default(),
        }
    }

    pub(super) fn has_percentage(&self, percent: f64) -> bool {
        percentages(&self.tokens).any(|said| said == percent)
    }

    fn names(&self, name: &str) -> bool {
        is_among(name, &self.words) || is_among(name, &self.earlier_words)
    }

    /// The request has the flag's key, or words that fit no other flag. A follow-up may mean a flag of the earlier turns.
    fn points_to_flag(&self, key: &str) -> bool {
        let mut named = self.tokens.iter().filter_map(Token::flag).peekable();
        let is_follow_up = named.peek().is_none() && is_among(key, &self.earlier_words);
        if is_follow_up || named.any(|flag| flag == key) || is_among(key, &self.words) {
            return true;
        }

        let specific = self
            .words
            .iter()
            .filter(|word| !RESERVED.contains(word.as_str()) && !Token::new(word).is("generic"));

        self.parser.is_only_flag_with(key, specific) || self.translates_flag(key)
    }

    /// The request has the flag's name in another language, as "modo oscuro" is `dark-mode`.
    ///
    /// The restatement must have the name. One word of the request must share its root with a word that only this flag has.
    fn translates_flag(&self, key: &str) -> bool {
        let names_no_flag = self.tokens.iter().all(|token| token.flag().is_none());
        let is_restated = is_among(key, &words(&self.english.text()));

        let key_words = words(key);
        let shared = key_words
            .iter()
            .filter(|english| self.words.iter().any(|word| has_same_root(word, english)));

        names_no_flag && is_restated && self.parser.is_only_flag_with(key, shared)
    }

    fn points_to_value(&self, attribute: &str, value: &str) -> bool {
        let is_country = attribute == self.parser.catalog.country_attribute();
        let means_value = |word: &String| {
            let meaning = self.parser.tokens(word).unwrap_or_default();
            has_condition(&meaning, attribute, value)
        };
        if has_condition(&self.tokens, attribute, value)
            || self
                .words
                .iter()
                .chain(&self.earlier_words)
                .any(means_value)
        {
            return true;
        }

        if is_country {
            // The parser knows countries only in English. Any other name must survive the restatement.
            let is_restated = self.english.is_empty()
                || has_condition(&self.english, attribute, value)
                || has_unknown_place(&self.english);

            return has_unknown_place(&self.tokens) && is_restated;
        }

        let wanted = normalize(value);
        let is_cognate =
            |word: &String| strsim::normalized_damerau_levenshtein(word, &wanted) >= MIN_SIMILARITY;
        self.names(value) || (attribute != USER && self.words.iter().any(is_cognate))
    }

    fn guessed_target(&self, step: &Step) -> Option<Guess> {
        let flag = &step.intent.flag;
        let (kind, name, is_named) = match step.verb {
            Verb::StartExperiment
            | Verb::PauseExperiment
            | Verb::StopExperiment
            | Verb::ShipVariant => (
                "experiment",
                &step.key,
                self.names(&step.key) || self.points_to_flag(flag),
            ),
            Verb::AddToSegment | Verb::RemoveFromSegment => (
                "segment",
                &step.key,
                self.points_to_value(SEGMENT, &step.key),
            ),
            _ => ("flag", flag, self.points_to_flag(flag)),
        };
        if !is_named {
            return Some(Guess::Name(kind, name.clone()));
        }

        let is_restated = |name: &str| is_among(name, &words(&self.english.text()));
        let (kind, value, is_said) = match (step.verb, &step.intent.variant) {
            (Verb::SetValue, _) => {
                let is_spelled_out = step
                    .value
                    .parse()
                    .is_ok_and(|number| self.tokens.numbers().contains(&number));
                (
                    "value",
                    &step.value,
                    is_spelled_out || self.names(&step.value) || is_restated(&step.value),
                )
            }
            (Verb::SetOwner, _) => ("owner", &step.value, self.names(&step.value)),
            (Verb::AddTag | Verb::RemoveTag, _) => ("tag", &step.value, self.names(&step.value)),
            (Verb::ShipVariant, _) => (
                "variant",
                &step.value,
                self.names(&step.value) || is_restated(&step.value),
            ),
            (_, Some(variant)) => (
                "variant",
                variant,
                self.names(variant) || is_restated(variant),
            ),
            _ => return None,
        };

        (!is_said && !value.is_empty()).then(|| Guess::Name(kind, value.clone()))
    }

    fn guessed_audience(&self, step: &Step) -> Option<Guess> {
        let audience = &step.intent.audience;
        let is_guessed = |condition: &&Condition| {
            let mut values = condition.values.iter();
            !values.all(|value| self.points_to_value(&condition.attribute, value))
        };
        if let Some(condition) = audience.iter().find(is_guessed) {
            return Some(Guess::Audience(condition.clone()));
        }

        let is_kept = |said: &Condition| {
            let kept = |value: &String| {
                audience
                    .iter()
                    .any(|condition| condition.values.contains(value))
            };
            said.values.iter().any(kept)
        };

        // The parser takes an opening verb such as "Libera" for a misspelled country. Only a corrected name keeps its `word`.
        let opens_with_word = self
            .tokens
            .first()
            .is_some_and(|first| !first.word.is_empty());
        let own_tokens = self.tokens.iter().skip(usize::from(opens_with_word));
        let all_tokens = own_tokens.chain(&self.english);
        let loses_known = !all_tokens.filter_map(Token::condition).all(is_kept);
        let loses_unknown = audience.is_empty() && self.english.has("unknown_people");

        (takes_audience(step) && (loses_known || loses_unknown)).then_some(Guess::LostAudience)
    }

    fn guessed_share(&self, step: &Step) -> Option<Guess> {
        let planned = match (step.verb, step.intent.action) {
            (Verb::AddShare, _) => Some(step.amount.abs()),
            (Verb::Flag, Action::Enable | Action::Rollout | Action::Create) => step.intent.percent,
            _ => return None,
        };

        // A new flag with an audience is on for all of it.
        let planned = planned.filter(|percent| *percent != 100.0 || self.has_percentage(100.0));
        let agrees = |tokens: &[Token]| match planned {
            Some(planned) => {
                percentages(tokens).any(|said| said == planned)
                    || tokens.numbers().contains(&planned)
            }
            None => percentages(tokens).all(|said| said == 100.0),
        };

        let fits_request = agrees(&self.tokens) || percentages(&self.tokens).next().is_none();
        let fits_restatement = self.english.is_empty() || agrees(&self.english);
        (!fits_request || !fits_restatement).then_some(Guess::Share)
    }

    /// Where the plan and its own restatement disagree.
    fn contradiction(&self, step: &Step) -> Option<Guess> {
        let english = &self.english;
        if english.is_empty() {
            return None;
        }

        let intent = &step.intent;
        let says_on = english.has("says_on");
        let says_off = english.has("says_off");
        let is_reversed = step.verb == Verb::Flag
            && match intent.action {
                Action::Disable | Action::Kill => says_on && !says_off,
                Action::Enable | Action::Rollout => says_off && !says_on,
                Action::Archive | Action::Revert => says_on,
                _ => false,
            };

        let is_timed = intent.start.is_some() || step.lasts_hours.or(intent.hours).is_some();
        let says_time =
            english.has("start_time") || english.iter().any(|token| token.hours().is_some());
        let says_stages = ["gradual", "ramp", "stage_noun"]
            .iter()
            .any(|rule| english.has(rule));
        let has_wrong_pace = step.verb == Verb::Flag
            && match intent.action {
                Action::Rollout => intent.percent.is_some() && !says_stages && !says_time,
                Action::Enable => english.has("gradual"),
                _ => false,
            };

        let is_archiving_word = |token: &Token| {
            let word = token.raw.to_lowercase();
            ARCHIVING_STEMS
                .split('|')
                .any(|stem| word.starts_with(stem))
        };
        let archives_unasked = step.verb == Verb::Flag
            && intent.action == Action::Archive
            && !self.tokens.iter().any(is_archiving_word);

        let is_elsewhere = |token: &Token| matches!(&token.kind, Kind::Environment(name) if *name != self.parser.catalog.environment);

        [
            (
                is_reversed || (intent.only && !english.has("only") && !self.tokens.has("only")),
                Guess::Direction,
            ),
            (
                is_timed != says_time && intent.action != Action::Revert,
                Guess::Time,
            ),
            (has_wrong_pace, Guess::Pace),
            (archives_unasked, Guess::Archiving),
            (english.iter().any(is_elsewhere), Guess::Environment),
        ]
        .into_iter()
        .find_map(|(is_found, guess)| is_found.then_some(guess))
    }

    pub(super) fn guess_in_request(&self, request: &Request) -> Option<Guess> {
        request.steps.iter().find_map(|step| {
            self.guessed_target(step)
                .or_else(|| self.guessed_audience(step))
                .or_else(|| self.guessed_share(step))
                .or_else(|| self.contradiction(step))
        })
    }

    /// Checks the existing flags and experiments that operations are about.
    pub(super) fn guess_in_operations(&self, operations: &[Value], names: &Names) -> Option<Guess> {
        operations.iter().flat_map(targets).find_map(|name| {
            let (kind, flag) = match names.experiments.get(name) {
                Some(experiment) => ("experiment", experiment.flag.as_str()),
                None => (
                    "flag",
                    self.parser.catalog.flags.get_key_value(name)?.0.as_str(),
                ),
            };

            (!self.names(name) && !self.points_to_flag(flag))
                .then(|| Guess::Name(kind, name.to_owned()))
        })
    }
}

/// Whether the step could have been limited to some users.
fn takes_audience(step: &Step) -> bool {
    match step.verb {
        Verb::Flag => matches!(
            step.intent.action,
            Action::Create | Action::Enable | Action::Disable | Action::Rollout
        ),
        verb => matches!(verb, Verb::SetValue | Verb::AddShare),
    }
}
