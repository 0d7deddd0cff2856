//! Finds a key in text, in kebab-case, snake_case, camelCase, dotted or upper-case spelling.

use std::ops::Range;

use aho_corasick::AhoCorasick;

use crate::syntax::listed;

/// Words that mark a longer name as a flag's, as in `FEATURE_NEW_CART` or `isNewCartEnabled`.
pub const FLAG_AFFIXES: &str =
    "enable enabled disable disabled feature features flag flags ff toggle toggles";
const OTHER_AFFIXES: &str = "is has use get on off key name show should mock value active";

/// The words of an identifier or key: `isHTTPCart_v2` has `is`, `HTTP`, `Cart` and `v2`.
pub fn subwords(text: &str) -> impl Iterator<Item = &str> {
    text.split(|character: char| !character.is_alphanumeric())
        .flat_map(|mut rest| {
            std::iter::from_fn(move || {
                let end = (1..rest.len())
                    .find(|at| starts_word(rest.as_bytes(), *at))
                    .unwrap_or(rest.len());
                let (word, others) = rest.split_at_checked(end)?;
                rest = others;
                (!word.is_empty()).then_some(word)
            })
        })
}

fn starts_word(text: &[u8], at: usize) -> bool {
    let is = |at: usize, test: fn(&u8) -> bool| text.get(at).is_some_and(test);
    is(at, u8::is_ascii_uppercase)
        && (!is(at - 1, u8::is_ascii_uppercase) || is(at + 1, u8::is_ascii_lowercase))
}

/// Whether a word is in a lower-case list, ignoring case.
pub fn is_one_of(list: &str, word: &str) -> bool {
    listed(list, &word.to_ascii_lowercase())
}

/// Whether a name says more than "flag" or "enabled", so that it is unlikely to mean something else in another file.
pub fn is_distinctive(name: &str) -> bool {
    subwords(name).count() > 1
        && subwords(name)
            .any(|word| !is_one_of(FLAG_AFFIXES, word) && !is_one_of(OTHER_AFFIXES, word))
}

fn is_separator(byte: u8) -> bool {
    matches!(byte, b'_' | b'-' | b'.' | b':' | b'/')
}

/// A form of a key that is equal for all of its spellings.
pub fn normalized(text: &str) -> String {
    let kept = text
        .chars()
        .filter(|character| !u8::try_from(*character).is_ok_and(is_separator));
    kept.map(|character| character.to_ascii_lowercase())
        .collect()
}

/// An occurrence of a key.
pub struct Spelled {
    /// Its position among the keys.
    pub key: usize,
    pub range: Range<usize>,
    /// The spelling is also an ordinary word, a type's name or a path, so it may mean something else.
    pub ambiguous: bool,
}

pub struct Spellings<'k> {
    keys: Vec<&'k str>,
    automaton: Option<AhoCorasick>,
}

impl<'k> Spellings<'k> {
    pub fn new(keys: impl IntoIterator<Item = &'k str>) -> Self {
        let keys: Vec<_> = keys.into_iter().collect();
        let automaton = AhoCorasick::new(keys.iter().map(|key| normalized(key))).ok();
        Self { keys, automaton }
    }

    /// False if there are too many keys to search for.
    pub fn is_usable(&self) -> bool {
        self.automaton.is_some()
    }

    pub fn find(&self, text: &str) -> Vec<Spelled> {
        let Some(automaton) = self.automaton.as_ref().filter(|_| !self.keys.is_empty()) else {
            return Vec::new();
        };
        let kept = || {
            text.bytes()
                .enumerate()
                .filter(|(_, byte)| !is_separator(*byte))
        };

        let plain: Vec<u8> = kept().map(|(_, byte)| byte.to_ascii_lowercase()).collect();
        let mut offsets = Vec::new();
        let mut found = Vec::new();
        for hit in automaton
            .find_overlapping_iter(&plain)
            .filter(|hit| !hit.is_empty())
        {
            if offsets.is_empty() {
                offsets.extend(kept().map(|(at, _)| at as u32));
            }
            let key = hit.pattern().as_usize();
            if let (Some(start), Some(last)) =
                (offsets.get(hit.start()), offsets.get(hit.end() - 1))
                && let range = (*start as usize..*last as usize + 1)
                && let Some(ambiguous) = self
                    .keys
                    .get(key)
                    .and_then(|key| judge(key, text, range.clone()))
            {
                found.push(Spelled {
                    key,
                    range,
                    ambiguous,
                });
            }
        }

        found
    }
}

/// `None` if the letters are only part of another name; otherwise whether the occurrence is ambiguous.
fn judge(key: &str, text: &str, range: Range<usize>) -> Option<bool> {
    const REACH: usize = 200;

    // After a camelCase name, a hyphen is a minus sign.
    let is_camel_case = key.contains(char::is_uppercase) && key.chars().all(char::is_alphanumeric);
    let in_name = |character: &char| {
        character.is_alphanumeric() || *character == '_' || *character == '-' && !is_camel_case
    };
    let head = text.get(..range.start)?;
    let spelled = text.get(range.clone())?;
    let tail = text.get(range.end..)?;
    let back: usize = head
        .chars()
        .rev()
        .take(REACH)
        .take_while(in_name)
        .map(char::len_utf8)
        .sum();

    let ahead: usize = tail
        .chars()
        .take(REACH)
        .take_while(in_name)
        .map(char::len_utf8)
        .sum();

    let splits_word = |at: usize| {
        let is_letter = |at: usize| {
            text.as_bytes()
                .get(at)
                .is_some_and(|b| b.is_ascii_alphanumeric() || *b > 127)
        };

        at > 0 && is_letter(at - 1) && is_letter(at) && !starts_word(text.as_bytes(), at)
    };

    if splits_word(range.start) || splits_word(range.end) {
        return None;
    }
    let before: Vec<_> = subwords(head.get(head.len() - back..)?).collect();
    let after: Vec<_> = subwords(tail.get(..ahead)?).collect();
    if !before.is_empty() || !after.is_empty() {
        let marks = |word: &&str| is_one_of(FLAG_AFFIXES, word);
        let is_affix = |word: &&str| marks(word) || is_one_of(OTHER_AFFIXES, word);

        // An environment variable may have any prefix.
        let is_variable = !spelled.contains(char::is_lowercase) && subwords(key).count() > 1;
        let starts_well =
            before.iter().all(is_affix) || before.last().is_some_and(marks) || is_variable;
        let is_marked = before.iter().chain(&after).any(marks);
        return (starts_well && after.iter().all(is_affix) && (is_marked || is_variable))
            .then_some(!is_marked);
    }

    let previous = head.chars().next_back();
    if previous.is_some_and(|character| "\"'`".contains(character)) && spelled == key {
        // A longer key may start with this one.
        return Some(
            tail.strip_prefix('.')
                .is_some_and(|rest| rest.starts_with(char::is_alphanumeric)),
        );
    }

    let line: String = head
        .chars()
        .rev()
        .take(REACH)
        .take_while(|character| *character != '\n')
        .collect();

    let line: String = line.chars().rev().collect();
    let follows_flag_word = || subwords(&line).any(|word| is_one_of(FLAG_AFFIXES, word));
    let is_type = spelled.starts_with(char::is_uppercase)
        && spelled.contains(char::is_lowercase)
        && spelled != key;
    let is_path =
        previous == Some('/') || tail.starts_with('/') || spelled.contains('/') && spelled != key;
    let is_word = subwords(key).count() < 2 || subwords(spelled).count() < 2;
    let is_member = matches!(previous, Some('.' | ':'));
    Some(if is_type {
        !(is_member && follows_flag_word())
    } else {
        (is_path || is_word) && !follows_flag_word()
    })
}
