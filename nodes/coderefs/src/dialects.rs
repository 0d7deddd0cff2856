//! Adapts input that the grammars do not take as it is, and gives C# trees the shapes that Java and JavaScript have.

use std::ops::Range;

/// The code inside a Vue file's `<script>` elements.
pub fn script_ranges(text: &str) -> Vec<Range<usize>> {
    let opening = text.match_indices("<script").filter(|(at, _)| {
        text.get(..*at)
            .is_some_and(|head| head.is_empty() || head.ends_with('\n'))
    });
    opening
        .filter_map(|(at, _)| {
            let start = at + text.get(at..)?.find('>')? + 1;
            Some(start..start + text.get(start..)?.find("</script>")?)
        })
        .collect()
}

/// The text with spaces in place of some bytes, so that offsets and lines stay.
pub fn masked(text: &str, hides: impl Fn(usize) -> bool) -> String {
    let mut shown = String::with_capacity(text.len());
    for (at, c) in text.char_indices() {
        if c != '\n' && hides(at) {
            shown.extend(std::iter::repeat_n(' ', c.len_utf8()));
        } else {
            shown.push(c);
        }
    }
    shown
}

/// The type arguments of tagged templates, as in ``styled.div<{ wide: boolean }>`...` ``, which the grammar rejects.
pub fn template_type_arguments(text: &str) -> Vec<Range<usize>> {
    let range = |(close, _): (usize, &str)| {
        let tag = text.get(..close)?.rfind("styled")?;
        let between = text
            .get(tag..close)
            .filter(|between| between.len() < 1_000 && !between.contains('`'))?;
        Some(tag + between.find('<')?..close + 1)
    };
    text.match_indices(">`").filter_map(range).collect()
}

/// Replaces each single `&` on a line. The JSX grammar rejects one in text or in an attribute.
pub fn without_ampersands(text: &str, line: usize) -> String {
    let hide = |line_text: &str| {
        line_text
            .split("&&")
            .map(|part| part.replace('&', "+"))
            .collect::<Vec<_>>()
            .join("&&")
    };
    let lines = text.split_inclusive('\n').zip(1..);
    lines
        .map(|(line_text, number)| {
            if number == line {
                hide(line_text)
            } else {
                line_text.to_owned()
            }
        })
        .collect()
}

/// The kind and field that a C# node has in the other grammars. `None` puts its children in its place.
pub fn csharp(
    kind: &'static str,
    field: &'static str,
    parent: &str,
    text: &str,
) -> Option<(&'static str, &'static str)> {
    let is_plain_argument = || {
        let head = text
            .split(['(', '"', '?', '{', '\''])
            .next()
            .unwrap_or_default();

        !head.contains(':')
            && !["out ", "ref ", "in "]
                .iter()
                .any(|modifier| text.starts_with(modifier))
    };

    let field = match (parent, field) {
        ("member_expression", "expression") => "object",
        ("member_expression", "name") if kind == "identifier" => {
            return Some(("property_identifier", "property"));
        }
        ("member_expression", "name") => "property",
        ("method_declaration" | "function_declaration", "returns") => "type",
        ("variable_declarator", "") if kind != "=" && kind != "comment" => "value",
        _ => field,
    };

    let kind = match kind {
        "argument" if is_plain_argument() => return None,
        "argument" if text.starts_with("out ") || text.starts_with("ref ") => "update_expression",
        "argument" => "keyword_argument",
        "modifier" => return None,
        "variable_declaration"
            if parent == "field_declaration" || parent == "local_variable_declaration" =>
        {
            return None;
        }
        "compilation_unit" => "program",
        "invocation_expression" => "call_expression",
        "member_access_expression" => "member_expression",
        "conditional_expression" => "ternary_expression",
        "prefix_unary_expression" if text.starts_with("++") || text.starts_with("--") => {
            "update_expression"
        }
        "prefix_unary_expression" => "unary_expression",
        "postfix_unary_expression" if text.ends_with('!') => "non_null_expression",
        "postfix_unary_expression"
        | "declaration_pattern"
        | "declaration_expression"
        | "recursive_pattern"
        | "throw_expression"
        | "implicit_object_creation_expression" => "update_expression",
        "local_declaration_statement" => "local_variable_declaration",
        "local_function_statement" => "function_declaration",
        "struct_declaration" => "class_declaration",
        "foreach_statement" => "enhanced_for_statement",
        "parameter_list" => "formal_parameters",
        "implicit_parameter" => "identifier",
        "attribute_list" => "annotation",
        "attribute" => "attribute_use",
        "yield_statement" => "yield",
        "switch_expression" => "switch_value",
        "switch_section" => "switch_block_statement_group",
        "real_literal" => "decimal_floating_point_literal",
        other => other,
    };

    Some((kind, field))
}
