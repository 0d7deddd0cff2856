//! Folds the expression around a known value, and carries the value through variables.

use super::calls::variable_of;
use super::edit::{Edit, reindented, starts_line};
use super::flow::check_dropped;
use super::value::Value;
use super::{Rewriter, Rule, switches, unsure};
use crate::booleans::is_boolean;
use crate::constants::Constants;
use crate::effects::{effects, prepares_evaluation};
use crate::spelling::subwords;
use crate::syntax::{
    AWAITS, Call, Language, NUMBERS, Node, STATEMENT_LISTS, STRINGS, has_word, listed,
};

const JSX: &str = "jsx_element jsx_self_closing_element";

pub fn fold(rewriter: &Rewriter<'_>, node: Node<'_>, value: &Value) -> Rule {
    let parent = node.parent()?;
    if let Some((whole, result)) = evaluate(node, value) {
        return Some(Ok(Edit::replace(whole, result.placeholder())));
    }
    if let Some((_, yes, no)) = parent
        .ternary()
        .filter(|(condition, ..)| *condition == node)
    {
        if node.language() == Language::Java && java_promotes(yes, no) {
            return unsure("the two results of `?:` may have different number types");
        }
        return if value.truth() {
            keep(parent, yes, no)
        } else {
            keep(parent, no, yes)
        };
    }

    if let Some((left, operator @ ("&&" | "||" | "??"), right)) = parent.binary() {
        let decides = operator == "??" || value.truth() == (operator == "||");
        return match (left == node, decides) {
            (true, true) => keep(parent, left, right),
            (true, false) => keep(parent, right, left),
            _ if operator == "??" => None,
            _ => right_operand(rewriter, parent, decides),
        };
    }

    match parent.kind() {
        "expression_statement" => Some(Edit::delete(parent, parent)),
        "if_clause" if value.truth() => {
            Some(Ok(Edit::range(parent.previous()?.end()..parent.end(), "")))
        }
        "jsx_expression" if matches!(value, Value::Boolean(_)) => delete_jsx_child(parent),
        "array" if parent.previous().is_some() => {
            let hook = parent.parent_in("arguments")?.parent()?.call()?;
            listed(
                "useEffect useLayoutEffect useMemo useCallback",
                hook.name.text(),
            )
            .then(|| Ok(Edit::delete_element(node)))
        }
        "spread_element" if matches!(value, Value::Boolean(_)) => parent
            .parent_in("object")
            .map(|_| Ok(Edit::delete_element(parent))),
        _ => None,
    }
}

fn delete_jsx_child(child: Node<'_>) -> Rule {
    child.parent_in("jsx_element")?;

    // Text on both sides would be joined with a space.
    let is_text = |node: Option<Node<'_>>| {
        node.is_some_and(|node| node.is("jsx_text html_character_reference"))
    };
    let before = is_text(child.previous());
    let after = is_text(child.following().next());
    let own_line = starts_line(child) && child.tree.rest_of_line(child.end()).trim().is_empty();
    let safe = if own_line {
        !(before && after)
    } else {
        !before && !after
    };

    safe.then(|| {
        Ok(if own_line {
            Edit::erase(child.tree, child.start()..child.end())
        } else {
            Edit::replace(child, "")
        })
    })
}

/// Whether these parentheses group an expression, as opposed to being part of a statement's syntax.
fn is_grouping(node: Node<'_>) -> bool {
    node.is("parenthesized_expression")
        && (!matches!(node.language(), Language::Script | Language::Java)
            || node.parent_in("if_statement while_statement do_statement switch_statement switch_expression synchronized_statement with_statement").is_none())
}

/// The value of a literal or of a string constant that cannot be assigned.
pub fn known(node: Node<'_>) -> Option<Value> {
    Value::of(node).or_else(|| {
        let holder = node
            .declaration()?
            .declarator()
            .or_parent("lexical_declaration field_declaration");
        (holder.is("const_spec") || holder.has_modifier("const final"))
            .then(|| Constants::default().resolve(node).map(Value::String))?
    })
}

/// An enclosing expression whose value follows from this one's.
fn evaluate<'t>(node: Node<'t>, value: &Value) -> Option<(Node<'t>, Value)> {
    let parent = node.parent()?;
    let is_boolean = matches!(value, Value::Boolean(_));
    if is_grouping(parent)
        || parent.is(AWAITS)
        || is_boolean && parent.is("as_expression non_null_expression")
    {
        return Some((parent, value.clone()));
    }

    if parent.is_negation() {
        return Some((parent, Value::Boolean(!value.truth())));
    }
    let operand = |other: Node<'_>| {
        if other == node {
            Some(value.clone())
        } else {
            known(other)
        }
    };

    if let Some((left, operator, right)) = parent.binary() {
        if listed("tuple list set", right.kind()) && matches!(operator, "in" | "not in") {
            let matches: Vec<_> = right
                .children()
                .map(|item| value.equals(&known(item)?))
                .collect::<Option<_>>()?;

            return Some((
                parent,
                Value::Boolean(matches.contains(&true) == (operator == "in")),
            ));
        }

        let left = operand(left)?;
        let right = operand(right)?;
        let by_identity = operator.starts_with("is")
            || node.language() == Language::Java && value.number().is_none();
        let result = match operator {
            _ if by_identity && !is_boolean && right != Value::Null => return None,
            "==" | "===" | "is" => left.equals(&right)?,
            "!=" | "!==" | "is not" => !left.equals(&right)?,
            "<" => left.number()? < right.number()?,
            "<=" => left.number()? <= right.number()?,
            ">" => left.number()? > right.number()?,
            ">=" => left.number()? >= right.number()?,
            _ => return None,
        };

        return Some((parent, Value::Boolean(result)));
    }

    let (whole, call) = node.chained().or_else(|| {
        let whole = node
            .parent_in("arguments argument_list")?
            .parent()
            .filter(|whole| whole.token("new").is_none())?;

        Some((whole, whole.call()?))
    })?;

    let result = match (call.receiver, call.name.text(), call.arguments.as_slice()) {
        (None, "Boolean" | "bool", [_]) | (Some(_), "booleanValue", []) => value.truth(),
        (Some(left), "equals", [right]) if value.number().is_none() => {
            operand(left)?.equals(&operand(*right)?)?
        }
        (Some(_), "as_str", []) if whole.parent()?.binary().is_some() => {
            return evaluate(whole, value);
        }
        _ => return None,
    };

    Some((whole, Value::Boolean(result)))
}

/// `left && KNOWN` or `left || KNOWN`. In JavaScript and Python the result can be `left` itself, not a Boolean.
fn right_operand(rewriter: &Rewriter<'_>, operation: Node<'_>, decides: bool) -> Rule {
    let (left, operator, right) = operation.binary()?;
    let outer = operation.parent()?;
    let next = outer
        .binary()
        .filter(|(first, same, _)| *first == operation && *same == operator)
        .map(|(.., next)| next);

    // `left && true` differs from `left` only in a true result that is not `true`.
    let keeps_false = operator == "&&" && !decides;
    let is_guard = |read: Node<'_>| matches!(read.parent().and_then(Node::binary), Some((first, "&&", _)) if first == read);
    let only_truth = operation.is_tested()
        || outer.is("expression_statement")
        || is_boolean(left, &|name| {
            keeps_false && rewriter.index.is_predicate(name)
        }) && matches!(Value::of(right), Some(Value::Boolean(_)))
        || variable_of(operation).is_some_and(|name| {
            name.is_local()
                && name
                    .uses()
                    .all(|read| read.is_tested() || keeps_false && is_guard(read))
        });

    match (decides, next) {
        (false, _) if only_truth || next.is_some() => keep(operation, left, right),
        (true, Some(next)) => keep(outer, operation, next),
        (true, _) if only_truth => match effects_besides_getters(rewriter, left).as_slice() {
            [] => keep(operation, right, left),
            needed => Some(Ok(
                Edit::hoist(operation, needed)?.and(Edit::replace(operation, right.text()))
            )),
        },
        _ => None,
    }
}

/// Java reads a field with a call such as `response.getUser()`, which would be pointless as a statement.
fn effects_besides_getters<'t>(rewriter: &Rewriter<'_>, node: Node<'t>) -> Vec<Node<'t>> {
    let is_getter = |call: &Call<'_>| {
        let name = call.name.text();
        node.language() == Language::Java
            && call.arguments.is_empty()
            && subwords(name).count() > 1
            && subwords(name)
                .next()
                .is_some_and(|verb| listed("get is has", verb))
            && prepares_evaluation(call)
            && !rewriter.index.call_acts(call)
    };

    let within = |effect: Node<'t>| match effect.call() {
        Some(call) if is_getter(&call) => call
            .receiver
            .map(|receiver| effects_besides_getters(rewriter, receiver))
            .unwrap_or_default(),
        // A conditional is one effect as a whole.
        None if effect.binary().is_some()
            && effect
                .children()
                .all(|part| effects_besides_getters(rewriter, part).is_empty()) =>
        {
            Vec::new()
        }
        _ => vec![effect],
    };
    effects(node).into_iter().flat_map(within).collect()
}

/// Whether Java may convert one result of `?:` to the type of the other.
fn java_promotes(yes: Node<'_>, no: Node<'_>) -> bool {
    let wide_types = |result: Node<'_>| {
        let arithmetic = |node: &Node<'_>| {
            node.enclosing("argument_list")
                .is_none_or(|list| !result.contains(list))
        };

        let kind = |node: Node<'_>| {
            let method = || {
                node.tree
                    .named(node.text())
                    .find_map(|name| name.parent_in("method_declaration"))
            };

            let holder = node
                .declaration()
                .map(|name| {
                    name.declarator()
                        .or_parent("local_variable_declaration field_declaration")
                })
                .or_else(method);

            match holder
                .unwrap_or(node)
                .field("type")
                .map_or(node.kind(), Node::text)
            {
                "double" | "Double" | "decimal_floating_point_literal" => 4,
                "float" | "Float" => 3,
                "long" | "Long" => 2,
                "decimal_integer_literal" if node.text().ends_with(['l', 'L']) => 2,
                "char" | "character_literal" => 1,
                "String" | "string_literal" => 5,
                _ => 0,
            }
        };

        result.descendants().filter(arithmetic).map(kind).max()
    };

    let yes = wide_types(yes);
    let no = wide_types(no);
    yes != no && yes.max(no) != Some(5)
}

pub fn is_primary(node: Node<'_>) -> bool {
    (node.is_name()
        || node.is(STRINGS)
        || node.is("array parenthesized_expression")
        || node.member().is_some()
        || node.call().is_some())
        && !node.text().contains("?.")
}

/// Replaces an expression with one of its operands.
fn keep<'t>(mut whole: Node<'t>, mut kept: Node<'t>, dropped: Node<'t>) -> Rule {
    if let Err(reason) = check_dropped(&[dropped]) {
        return unsure(reason);
    }
    let parent = whole.parent()?;
    let inner = kept
        .only_child()
        .filter(|_| kept.is("parenthesized_expression") && kept.tokens().count() == 3)
        .unwrap_or(kept);

    if parent.slot() == "function"
        && inner.member().is_some()
        && whole.language() == Language::Script
    {
        return unsure("the result is called, and folding would change `this`");
    }

    if parent.is("jsx_expression") && parent.parent_in("jsx_element").is_some() {
        if inner.is("null undefined")
            && let Some(edit) = delete_jsx_child(parent)
        {
            return Some(edit);
        }

        if inner.is(JSX) {
            whole = parent;
            kept = inner;
        }
    } else if is_grouping(parent)
        && !kept.text().contains('\n')
        && parent.tokens().count() == 3
        && (is_primary(kept) || kept.is(NUMBERS) && parent.parent()?.member().is_none())
    {
        whole = parent;
    } else if parent.is("parenthesized_expression") {
        kept = inner;
    }

    let text = reindented(kept.start()..kept.end(), kept, whole);
    let ambiguous = whole.language() == Language::Script
        && parent.is("arrow_function expression_statement")
        && (text.starts_with('{') || text.starts_with("function"));
    Some(Ok(Edit::replace(
        whole,
        if ambiguous { format!("({text})") } else { text },
    )))
}

/// Replaces a read of a variable, where an expression is allowed.
pub fn substitute(read: Node<'_>, value: &Value) -> Option<Edit> {
    let parent = read.parent()?;
    if read.is("shorthand_property_identifier") || parent.is("shorthand_field_initializer") {
        return Some(Edit::replace(
            read,
            format!("{}: {}", read.text(), value.placeholder()),
        ));
    }
    let prints_source = read
        .enclosing("interpolation")
        .is_some_and(|field| field.token("=").is_some());
    let allowed = read.is("identifier")
        && !prints_source
        && !parent
            .is("export_specifier type_query token_tree method_reference scoped_identifier macro_invocation");
    allowed.then(|| Edit::replace(read, value.placeholder()))
}

/// Booleans replace every read of their variable. Other values keep their name except where they fold.
pub fn propagate(rewriter: &Rewriter<'_>, node: Node<'_>, value: &Value) -> Rule {
    let name = variable_of(node)?;
    let holder = name
        .declarator()
        .or_parent("field_declaration local_variable_declaration");
    if !name.is_local()
        && node.language() != Language::Script
        && !holder.has_modifier("final readonly")
    {
        let elsewhere = || {
            rewriter
                .others(node.tree)
                .any(|source| has_word(&source.text, name.text()))
        };

        if name.scope().id != 0 || rewriter.index.constants.is_assigned(name) || elsewhere() {
            return None;
        }
    }

    let declared = holder.field("type").map_or("var", Node::text);
    let inline =
        matches!(value, Value::Boolean(_)) && crate::syntax::contains_any(declared, "var bool");
    let folds = |read: Node<'_>| {
        read.is_tested()
            || switches::subject_of(read).is_some()
            || read.parent_in("parenthesized_expression").is_none()
                && evaluate(read, value).is_some()
    };

    // A Python variable or a JavaScript `var` is also visible where its assignment has not run.
    let block = name.enclosing(STATEMENT_LISTS)?;
    if name
        .declarator()
        .parent_in("variable_declaration")
        .is_some_and(|statement| statement.parent() != Some(block))
    {
        return None;
    }

    let reads = name
        .uses()
        .filter(|read| read.id > node.id && block.contains(*read));
    let edit: Edit = reads
        .filter(|read| inline && read.chained().is_none() || folds(*read))
        .filter_map(|read| substitute(read, value))
        .collect();

    if name.uses().any(|read| {
        read.chained()
            .is_some_and(|(_, call)| call.name.text() == "then")
    }) && node.language() == Language::Script
    {
        return unsure("the call returns a promise that is not awaited here");
    }

    (!edit.is_empty()).then_some(Ok(edit))
}
