//! Reads the name and the options of a new flag.

use crate::Intent;
use crate::catalog::words;
use crate::grammar::{Match, remove, take};
use crate::questions::label;
use crate::token::Token;

const MAX_NAME_WORDS: usize = 5;

/// An identifier is kept as written; a phrase becomes `lower-case-words`.
pub fn key(name: &[Token]) -> String {
    match name {
        [token] if token.is_key() && !token.raw.contains(' ') => token.raw.clone(),
        _ => name.text().to_lowercase().split_whitespace().collect::<Vec<_>>().join("-"),
    }
}

/// Removes the name that starts at a position.
fn take_name(tokens: &mut Vec<Token>, at: usize) -> Option<Vec<Token>> {
    let rest = tokens.get(at..)?;
    let length = rest.iter().take_while(|token| token.is_open()).count();
    let name = rest.get(..length)?;
    let is_audience = name.last()?.is("people") || name.is("audience");
    let is_complete = name.first()?.is_key()
        && name.first()?.condition().is_none()
        && name.get(1).is_none_or(|next| !next.is_name());
    let length = if is_complete { 1 } else { length };
    let is_user = name.first()?.is_in_class("USER") && !name.text().contains(char::is_numeric);
    (is_complete || ((!is_audience || is_user) && length <= MAX_NAME_WORDS))
        .then(|| tokens.drain(at..at + length).collect())
}

/// Removes a match of the rule together with the name after it.
fn take_after(tokens: &mut Vec<Token>, rule: &str) -> Option<Vec<Token>> {
    let range = tokens.locate(rule, 0)?;
    let name = take_name(tokens, range.end)?;
    tokens.drain(range);
    Some(name)
}

/// Returns whether the sentence creates a flag.
pub fn read(tokens: &mut Vec<Token>, intent: &mut Intent) -> Result<bool, String> {
    if let Some(range) = tokens.locate("state_before_flag", 0) {
        let state = tokens.remove(range.end - 1);
        tokens.push(state);
    }
    let mut described = None;
    if take(tokens, "create_head").is_none() {
        let Some(range) = tokens.locate("create_named_first", 0) else { return Ok(false) };
        let mut head = tokens.get(range.clone()).unwrap_or_default().to_vec();
        // "Make the dark mode flag available" is about an existing flag.
        if !["create", "register", "define", "a", "an", "new"].iter().any(|word| head.has_word(word)) {
            return Ok(false);
        }
        tokens.drain(range);
        let prefix = take(&mut head, "before_name").unwrap_or_default();
        described = take_name(&mut head, 0);
        // In "a new checkout upsell flag", "new" is an adjective even if the flag `new-checkout` exists.
        if let Some([first, _, ..]) = described.as_deref_mut()
            && let Some(rest) = first.raw.strip_prefix("new ").filter(|_| prefix.has_word("a"))
        {
            first.raw = rest.to_owned();
        }
        // What else stands before "flag", such as an audience, must be understood like the rest.
        remove(&mut head, "after_name");
        tokens.append(&mut head);
    }
    intent.owner = label(tokens, "owned_by");
    let mut name = take_after(tokens, "called");
    if name.is_none() && described.is_none() {
        let at = usize::from(tokens.first().is_some_and(|token| token.word == ","));
        name = take_name(tokens, at);
    }
    let name = name.or_else(|| described.take());
    let purpose = described.or_else(|| take_after(tokens, "purpose"));
    if let (Some(name), Some(purpose)) = (&name, &purpose) {
        // Otherwise "for whales" would pass as a description, although it is an unknown audience.
        let name = words(&name.text());
        if !purpose.has("product_noun") && !words(&purpose.text()).iter().any(|word| name.contains(word)) {
            return Err(crate::change::not_understood(purpose));
        }
    }
    intent.flag =
        key(&name.or(purpose).ok_or("What should the flag be called? Say \"create a flag called NAME\".")?);
    intent.tag = label(tokens, "tagged");
    if let Some(list) = take(tokens, "variant_list") {
        let names = list
            .iter()
            .skip_while(|token| !token.is("variants"))
            .skip(1)
            .filter(|token| !token.is("separator"));
        intent.variants = names.map(|token| token.raw.clone()).collect();
    }
    if remove(tokens, "starts_on") {
        tokens.push(Token::new("on"));
    } else if remove(tokens, "starts_off")
        && !tokens.has("on_state")
        && !tokens.has("enable")
        && tokens.numbers().is_empty()
    {
        tokens.push(Token::new("off"));
    }
    Ok(true)
}
