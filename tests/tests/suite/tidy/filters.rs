//! Finds filters that ignore their argument. Such a filter is an `if` that the reader meets only after the value.

use super::tokens::{Token, tokens};

/// The line number of each such filter in a Rust file.
pub fn ignoring_their_argument(source: &str) -> Vec<usize> {
    let mut offsets = Vec::new();
    search(&tokens(source), &mut offsets);

    let line_at = |offset: usize| 1 + source[..offset].matches('\n').count();
    offsets.into_iter().map(line_at).collect()
}

/// Adds the byte offset of each such filter among the tokens to `offsets`.
fn search(tokens: &[Token<'_>], offsets: &mut Vec<usize>) {
    for (index, token) in tokens.iter().enumerate() {
        match (token, tokens.get(index + 1)) {
            (Token::Group(_, inner), _) => search(inner, offsets),
            (Token::Text("filter", offset), Some(Token::Group('(', closure)))
                if ignores_argument(closure) =>
            {
                offsets.push(*offset);
            }
            _ => {}
        }
    }
}

/// Whether the tokens are a closure whose argument is `_`, or has a name that starts with `_`.
fn ignores_argument(closure: &[Token<'_>]) -> bool {
    let mut parts = closure.iter().skip_while(|token| token.is("move"));
    let is_closure = parts.next().is_some_and(|token| token.is("|"));
    is_closure && matches!(parts.next(), Some(Token::Text(name, _)) if name.starts_with('_'))
}

#[test]
fn filters_that_ignore_their_argument_are_found() {
    for code in [
        "rule.filter(|_| is_on);",
        "rules.iter().filter(move |_| is_on);",
        "rule.filter(|_rule: &Rule| is_on);",
        "found.extend(rule.filter(\n|_| { is_on }));",
    ] {
        let source = format!("fn f() {{\n{code} }}");
        assert_eq!(ignoring_their_argument(&source), [2], "{code}");
    }
}

#[test]
fn filters_that_read_their_argument_are_allowed() {
    let code = r#"
        // rule.filter(|_| is_on);
        let text = "rule.filter(|_| is_on)";
        rules.filter(|rule| rule.is_on);
        rules.filter(|(_, rule)| rule.is_on);
        rules.filter(is_on);
        (0..runs).filter_map(|_| simulate());
    "#;
    assert!(ignoring_their_argument(code).is_empty());
}
