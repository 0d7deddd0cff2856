//! Finds feature levels and rules versions that product code gives as numbers.

use super::tokens::{Token, tokens};

/// The lines that compare a level with a number, or define one as a number. Zero passes, since it means "unknown".
pub fn bare_numbers(source: &str) -> Vec<usize> {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let mut words = Vec::new();
    flatten(&tokens(product), &mut words);

    let mut lines = Vec::new();
    for (index, (word, offset)) in words.iter().enumerate() {
        let after = words[index + 1..].iter().map(|(word, _)| *word);
        let before = words[..index].iter().rev().map(|(word, _)| *word);
        let is_constant = index > 0 && words[index - 1].0 == "const";
        let is_bare = if is_constant {
            names_constant(word) && defines_number(after)
        } else {
            names_value(word) && (meets_number(after) || meets_number(skip_path(before)))
        };
        if is_bare {
            lines.push(product[..*offset].matches('\n').count() + 1);
        }
    }
    lines
}

fn flatten<'a>(tokens: &[Token<'a>], words: &mut Vec<(&'a str, usize)>) {
    for token in tokens {
        match token {
            Token::Text(text, offset) => words.push((text, *offset)),
            Token::Group('(', inner) => flatten(inner, words),
            Token::Group(_, inner) => {
                words.push((";", 0));
                flatten(inner, words);
                words.push((";", 0));
            }
        }
    }
}

fn names_constant(word: &str) -> bool {
    word.ends_with("LEVEL") || word.ends_with("RULES_VERSION")
}

fn names_value(word: &str) -> bool {
    word.starts_with("feature_level") || word == "rules_version"
}

fn is_level(word: &str) -> bool {
    word.parse::<u32>().is_ok_and(|number| number > 0)
}

fn defines_number<'a>(after: impl Iterator<Item = &'a str>) -> bool {
    let next: Vec<_> = after.take(4).collect();
    matches!(next[..], [":", "u32", "=", value] if is_level(value))
}

/// Skips the `state.` of `3 <= state.feature_level()`, reading backwards.
fn skip_path<'a>(before: impl Iterator<Item = &'a str>) -> impl Iterator<Item = &'a str> {
    before.skip_while(|word| *word == "." || word.starts_with(char::is_alphabetic))
}

/// Whether a comparison or an assignment comes next, and then a number.
fn meets_number<'a>(words: impl Iterator<Item = &'a str>) -> bool {
    let mut words = words.peekable();
    let mut has_operator = false;
    while words
        .next_if(|word| ["<", ">", "=", "!", ":"].contains(word))
        .is_some()
    {
        has_operator = true;
    }
    has_operator && words.next().is_some_and(is_level)
}

#[test]
fn numbers_are_found_and_names_pass() {
    for bare in [
        "if state.feature_level() >= 7 {}",
        "replica.read(State::feature_level) < 4",
        "html! { @if 6 <= cx.caller.feature_level {} }",
        "experiment.rules_version == 3",
        "const ALIAS_LEVEL: u32 = 6;",
    ] {
        assert_eq!(bare_numbers(bare), [1], "{bare}");
    }

    for named in [
        "if state.feature_level() >= levels::TEAMS { 1 } else { 2 }",
        "member.feature_level == 0",
        "const LEVEL: u32 = levels::STORE;",
    ] {
        assert!(bare_numbers(named).is_empty(), "{named}");
    }
}
