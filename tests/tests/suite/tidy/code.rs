//! Finds three forms that make Rust code hard to read. It reads tokens, so it sees into macros and skips comments and strings.

use super::tokens::{Token, tokens};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// `let (a, b) = (x, y);` or `let [a, b] = [x, y];`
    PackedBinding,
    /// A variable or an argument that is called `own`.
    NamedOwn,
    /// A template's `@if`, `@for` or `@match` that follows other markup on its line.
    BuriedBranch,
}

impl Fault {
    pub fn advice(self) -> &'static str {
        match self {
            Self::PackedBinding => "bind each value in a statement of its own",
            Self::NamedOwn => "name this value for what it holds, and not `own`",
            Self::BuriedBranch => "start this branch or loop of the template on a line of its own",
        }
    }
}

/// Each fault in a Rust file, with its line number.
pub fn faults(source: &str) -> Vec<(usize, Fault)> {
    let mut found = Vec::new();
    search(&tokens(source), false, &mut found);

    let starts_line = |offset: usize| source[..offset].trim_end_matches(' ').ends_with('\n');
    found.retain(|(offset, fault)| *fault != Fault::BuriedBranch || !starts_line(*offset));

    let line_at = |offset: usize| 1 + source[..offset].matches('\n').count();
    found
        .into_iter()
        .map(|(offset, fault)| (line_at(offset), fault))
        .collect()
}

/// Adds each fault among the tokens to `found`, with its byte offset.
fn search(tokens: &[Token<'_>], is_in_braces: bool, found: &mut Vec<(usize, Fault)>) {
    for (index, token) in tokens.iter().enumerate() {
        let before = &tokens[..index];
        let after = &tokens[index + 1..];
        match token {
            Token::Group(bracket, inner) => search(inner, *bracket == '{', found),
            Token::Text("let", offset) if is_packed(after) => {
                found.push((*offset, Fault::PackedBinding))
            }
            Token::Text("own", offset) if !is_member(before, after, is_in_braces) => {
                found.push((*offset, Fault::NamedOwn))
            }
            Token::Text("@", offset) if is_branch(after) => {
                found.push((*offset, Fault::BuriedBranch))
            }
            Token::Text(..) => {}
        }
    }
}

/// Whether the tokens after `@` begin a branch or a loop.
fn is_branch(tokens: &[Token<'_>]) -> bool {
    let keyword = tokens.first();
    keyword.is_some_and(|token| token.is("if") || token.is("for") || token.is("match"))
}

/// Whether a token is a tuple or an array with a comma in it.
fn is_list(token: &Token<'_>) -> bool {
    matches!(token, Token::Group('(' | '[', inner) if inner.iter().any(|part| part.is(",")))
}

/// Whether the tokens after `let` bind a list of names to a list of values, and do nothing else.
fn is_packed(tokens: &[Token<'_>]) -> bool {
    let statement = tokens.split(|token| token.is(";")).next().unwrap();
    let sides: Vec<_> = statement.splitn(2, |token| token.is("=")).collect();
    matches!(sides[..], [[names, ..], [values]] if is_list(names) && is_list(values))
}

/// Whether the name between these tokens is a field or a method. Some released ones are called `own`.
fn is_member(before: &[Token<'_>], after: &[Token<'_>], is_in_braces: bool) -> bool {
    let follows = |text: &str| before.last().is_some_and(|token| token.is(text));
    let starts_field = is_in_braces
        && (before.is_empty() || follows(",") || follows("pub"))
        && after.first().is_some_and(|token| token.is(":"));

    let statement = before.rsplit(|token| token.is(";")).next().unwrap();
    let is_closure_argument = statement.iter().filter(|token| token.is("|")).count() % 2 == 1;
    follows(".") || follows("fn") || (starts_field && !is_closure_argument)
}

#[test]
fn packed_bindings_are_found() {
    for code in [
        "let (a, b) = (x, y);",
        "let (mut a, b): (u8, u8) = (f(1, 2), 3);",
        "let [a, b] = [x, y];",
        "html! { @let (a, b) = (x, y); }",
    ] {
        assert_eq!(
            faults(&format!("fn f() {{\n{code} }}")),
            [(2, Fault::PackedBinding)],
            "{code}"
        );
    }
}

#[test]
fn values_named_own_are_found() {
    for code in [
        "rules.any(|own| true);",
        "rules.any(|(_, &own)| true);",
        "let check = |rule: u8, own: u8| true;",
        "let own = 1;",
        r##"('"', '\'', r#"\"#, "\"", &'a own);"##,
        "html! { @let own = rules; }",
    ] {
        assert_eq!(
            faults(&format!("fn f() {{\n{code} }}")),
            [(2, Fault::NamedOwn)],
            "{code}"
        );
    }
}

#[test]
fn a_templates_branches_must_start_their_lines() {
    for branch in ["@if is_new {}", "@for rule in rules {}", "@match state {}"] {
        let buried = format!("html! {{\n    p {{ {branch} }}\n}}");
        assert_eq!(faults(&buried), [(2, Fault::BuriedBranch)], "{branch}");
        assert_eq!(faults(&format!("html! {{\n    {branch}\n}}")), []);
    }
}

#[test]
fn similar_code_is_allowed() {
    let code = r#"
        // let (a, b) = (x, y);
        let text = "|own| own";
        let (a, b) = pair;
        let [a, b] = [x, y].map(half);
        let (Some(a), Some(b)) = (x, y) else { return };
        if let (Some(a), Some(b)) = (x, y) { use_both(a, b) }
        let own_share = Straight { own: straight.own };
    "#;
    assert_eq!(faults(code), []);
}
