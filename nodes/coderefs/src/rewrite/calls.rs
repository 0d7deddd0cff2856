//! Replaces one evaluation with the flag's value, including its `await`, error result and details object.

use super::Rewriter;
use super::edit::{Edit, new_line};
use super::expressions::substitute;
use super::value::Value;
use crate::constants::original_name;
use crate::effects::{effects, prepares_evaluation};
use crate::evaluations::{Evaluation, SERVER_SDKS};
use crate::names::Role;
use crate::scan::excerpt;
use crate::sdk::{Method, Type, Wrapper};
use crate::spelling::{is_one_of, normalized};
use crate::syntax::Call;
use crate::syntax::{AWAITS, FUNCTIONS, Language, Node, contains_any, listed, words};
use crate::wrappers::{Shape, unwrapping};

/// The edit that replaces an evaluation with the flag's value. The error says why a person must do it.
pub fn replace(rewriter: &Rewriter<'_>, evaluation: &Evaluation<'_>) -> Result<Edit, String> {
    let Evaluation {
        node,
        method,
        key_node,
        ..
    } = *evaluation;

    refuse_unsure_evaluation(rewriter, evaluation)?;

    let value = match Value::parse(rewriter.value, result_type(evaluation))? {
        Value::Boolean(value) => Value::Boolean(value != method.negated),
        _ if method.negated => {
            return Err("the call negates the flag, but --value is not true or false".into());
        }
        other => other,
    };

    if super::mocks::is_mock(node) {
        return Err("the call sets up or verifies a mock; update or delete the test".into());
    }
    let Some(call) = node.call() else {
        return property(node, &value)
            .ok_or_else(|| "the flag's variable is assigned or exported".into());
    };

    refuse_unsafe_call(rewriter, evaluation, &call, &value)?;

    let language = node.language();
    let mut whole = node.or_parent(AWAITS);
    let callback = then_parameter(node)
        .filter(|_| method.field.is_none() && matches!(value, Value::Boolean(_)));
    if callback.is_none()
        && whole == node
        && !node.text().starts_with("await ")
        && may_be_promise(rewriter, node, method)
    {
        return Err("the call may return a promise or future that is not awaited here".into());
    }

    if language == Language::Rust {
        match unwrapping(whole) {
            Some(outer) => whole = outer,
            // The SDK's methods are asynchronous, so a call that is not awaited belongs to a client with plain results.
            None if method.fallible
                && !whole.is_tested()
                && (whole != node || !is_only_tested(node)) =>
            {
                return Err("the call's Result is used, not only its value".into());
            }
            None => {}
        }
    }

    let operands = call
        .receiver
        .into_iter()
        .chain(call.arguments)
        .filter(|operand| !operand.contains(key_node));

    let dropped: Vec<_> = operands
        .flat_map(|operand| operand_effects(rewriter, operand))
        .collect();
    let hoisted = Edit::hoist(whole, &dropped).ok_or_else(|| {
        format!(
            "`{}` may have a side effect; move it to a variable first",
            excerpt(dropped.first().unwrap_or(&node).text())
        )
    })?;

    let targets = whole
        .parent_in("expression_list")
        .filter(|list| list.only_child().is_some())
        .and_then(Node::parent);

    let edit = if let Some(name) = callback {
        // The callback must still run later.
        let parameters = name
            .or_parent("required_parameter")
            .or_parent("formal_parameters");
        let reads = substitute_all(name, &value)
            .ok_or("the callback changes the value that it receives")?;
        Edit::replace(node, "Promise.resolve()")
            .and(Edit::replace(parameters, "()"))
            .and(reads)
    } else if let Some(field) = method.field {
        details(whole, field, &value)
            .ok_or("the code uses evaluation details, not only the value")?
    } else if let Some(statement) =
        targets.filter(|statement| language == Language::Go && go_targets(*statement).len() > 1)
    {
        go_assignment(statement, &value)
            .ok_or("the call's results are assigned in a way that cannot be rewritten")?
    } else if language == Language::Go
        && method.fallible
        && !whole.is_tested()
        && targets.is_none_or(|statement| statement.is("return_statement"))
    {
        let result = whole
            .enclosing(FUNCTIONS)
            .and_then(|function| function.field("result"))
            .filter(|_| targets.is_some());

        let result = result.ok_or("the call's error result is used")?;
        Edit::replace(
            whole,
            value.placeholder()
                + if result.token(",").is_some() {
                    ", nil"
                } else {
                    ""
                },
        )
    } else {
        Edit::replace(whole, value.placeholder())
    };

    Ok(hoisted.and(edit))
}

/// Refuses an evaluation that may do more than give the flag's value, or that stands where a literal cannot.
fn refuse_unsure_evaluation(
    rewriter: &Rewriter<'_>,
    evaluation: &Evaluation<'_>,
) -> Result<(), String> {
    let Evaluation {
        node,
        method,
        key_node,
        ..
    } = *evaluation;

    match evaluation.obstacle {
        Some((name, Shape::Other)) => {
            return Err(format!(
                "`{name}` may not simply give the flag's value; rewrite this use by hand"
            ));
        }
        Some((name, _)) => {
            let advice = wrapper_advice(name, method.position);
            return Err(format!(
                "`{name}` may do more than return the flag's value; if its calls can be dropped, {advice}"
            ));
        }
        None if method.guessed && rewriter.index.confirmed.contains(rewriter.key) => {
            let call = node.call().filter(|call| {
                call.arguments
                    .iter()
                    .any(|argument| argument.contains(key_node))
            });

            let hint = call.map_or("rewrite it by hand".to_owned(), |call| {
                wrapper_advice(original_name(call.name), method.position)
            });

            return Err(format!(
                "only its name suggests that this reads the flag, which other code reads from the SDK; if it does, {hint}"
            ));
        }
        None if needs_statement(node) => {
            return Err(
                "the call's result may be discarded here, where a literal would not compile".into(),
            );
        }
        None if node.parent_in("decorator").is_some() => {
            return Err("the call is a decorator".into());
        }
        None => {}
    }

    Ok(())
}

/// Refuses a call whose type, callback or hooks a literal would not preserve.
fn refuse_unsafe_call(
    rewriter: &Rewriter<'_>,
    evaluation: &Evaluation<'_>,
    call: &Call<'_>,
    value: &Value,
) -> Result<(), String> {
    let Evaluation {
        node,
        method,
        key_node,
        ..
    } = *evaluation;

    let language = node.language();
    if method.value == Type::Any
        && value.number().is_some()
        && !matches!(language, Language::Script | Language::Python)
    {
        return Err("the wrapper's number type is unknown".into());
    }

    if method.promise_on_server
        && call.arguments.iter().enumerate().any(|(at, argument)| {
            argument.is(FUNCTIONS) || at > 2 && call.name.text().starts_with("variation")
        })
    {
        return Err("the call takes a callback".into());
    }

    if call
        .arguments
        .iter()
        .any(|argument| !argument.contains(key_node) && has_hooks(*argument))
    {
        return Err("the call has hooks, which can have side effects or reject the value".into());
    }

    if method.field == Some("name") && Value::parse(rewriter.value, Type::Boolean).is_ok() {
        return Err("the call returns a variant, which true or false does not determine".into());
    }

    let name = original_name(call.name);
    let takes_any_arguments =
        (method.guessed || normalized(name) == "isenabled") && !rewriter.index.is_reader_name(name);
    let is_other_key = |argument: &Node<'_>| {
        // A context in a variable may have a `key` too.
        let is_constant = argument.string().is_some()
            || argument.member().is_some()
            || !argument.text().contains(char::is_lowercase);

        is_constant
            && !argument.contains(key_node)
            && rewriter.index.resolve_key(*argument).is_some()
    };

    if takes_any_arguments && call.arguments.iter().any(is_other_key) {
        let advice = wrapper_advice(name, method.position);
        return Err(format!(
            "the call may ask for another flag too; if it does not, {advice}"
        ));
    }

    // The value of a string flag arrives in quotes if it could be read as another type.
    if matches!(value, Value::String(_)) && is_one_of("true false", rewriter.value) {
        return Err(format!(
            "the call returns a string, but the value is the Boolean {0}; rewrite this use by hand, or pass --value '\"{0}\"' for the string",
            rewriter.value
        ));
    }

    Ok(())
}

/// Names the option that declares a function as a wrapper, if the option can express its name.
pub fn wrapper_advice(name: &str, position: usize) -> String {
    if name.parse::<Wrapper>().is_err() {
        "rewrite this use by hand".to_owned()
    } else if position == 0 {
        format!("pass --wrapper {name}")
    } else {
        format!("pass --wrapper {name}:{position}")
    }
}

/// The parameter in `call.then((value) => ...)`, if a standard promise can take the call's place.
pub fn then_parameter(call: Node<'_>) -> Option<Node<'_>> {
    let (_, then) = call
        .chained()
        .filter(|(_, then)| then.name.text() == "then")?;
    let mut chain = std::iter::successors(call.chained(), |(outer, _)| outer.chained());
    let callback = then
        .arguments
        .first()
        .filter(|argument| argument.is(FUNCTIONS) && call.language() == Language::Script)?;

    let name = callback
        .field("parameter")
        .or_else(|| callback.field("parameters")?.only_child())?;
    let name = name.field("pattern").unwrap_or(name);
    let is_standard = chain.all(|(_, next)| listed("then catch finally", next.name.text()))
        && call
            .tree
            .named("Promise")
            .all(|occurrence| occurrence.declaration().is_none());

    (is_standard
        && name.is("identifier")
        && !words(callback.text()).any(|word| word == "arguments"))
    .then_some(name)
}

/// Whether the place of a call may take a statement's expression, but no literal, as the body of a `Runnable` does.
fn needs_statement(call: Node<'_>) -> bool {
    const WITH_RESULT: &str = "Supplier BooleanSupplier Predicate BiPredicate Function BiFunction Callable Func Lazy bool Boolean \
        filter map anyMatch allMatch noneMatch removeIf orElseGet supplyAsync Where Any All Select";
    let whole = call.or_parent(AWAITS);
    let Some(parent) = whole.parent().filter(|_| call.call().is_some()) else {
        return false;
    };
    match (call.language(), parent.kind()) {
        (Language::Java, "lambda_expression") => {
            let holder = parent.parent().map(|grandparent| {
                grandparent.or_parent("local_variable_declaration field_declaration")
            });
            let target = match holder {
                Some(list) if list.is("argument_list") => {
                    list.parent().and_then(Node::call).map(|call| call.name)
                }
                Some(result) if result.is("return_statement") => result
                    .enclosing(FUNCTIONS)
                    .and_then(|function| function.field("type")),
                other => other.and_then(|holder| holder.field("type")),
            };

            !target
                .and_then(|target| words(target.text()).next())
                .is_some_and(|name| listed(WITH_RESULT, name))
        }
        (Language::Java, "arrow_expression_clause") => parent.parent().is_some_and(|owner| {
            owner
                .field("type")
                .map_or(owner.token("get").is_none(), |kind| {
                    listed("void Task ValueTask", kind.text())
                })
        }),
        (Language::Java, "for_statement") => whole.slot() != "condition",
        (Language::Go, "go_statement" | "defer_statement") => true,
        _ => false,
    }
}

/// The effects of an operand, except for calls that only fetch the client or build the context.
pub fn operand_effects<'t>(rewriter: &Rewriter<'_>, operand: Node<'t>) -> Vec<Node<'t>> {
    let within = |effect: Node<'t>| match effect.call() {
        Some(call) if prepares_evaluation(&call) && !rewriter.index.call_acts(&call) => call
            .receiver
            .into_iter()
            .chain(call.arguments)
            .flat_map(|part| operand_effects(rewriter, part))
            .collect(),
        _ => vec![effect],
    };
    effects(operand).into_iter().flat_map(within).collect()
}

/// Whether an argument, or the variable that it names, sets OpenFeature hooks.
fn has_hooks(argument: Node<'_>) -> bool {
    let options = argument
        .declaration()
        .and_then(Node::initializer)
        .unwrap_or(argument);
    options
        .descendants()
        .any(|node| node.is_name() && matches!(node.text(), "hook" | "hooks" | "WithHooks"))
}

pub fn is_only_tested(node: Node<'_>) -> bool {
    variable_of(node).is_some_and(|name| name.uses().any(Node::is_tested))
}

/// The variable that is declared with this value and never changes.
pub fn variable_of(value: Node<'_>) -> Option<Node<'_>> {
    let target = value
        .or_parent("expression_list")
        .parent()?
        .field("name left pattern")?;
    let name = target.only_child().unwrap_or(target);
    (name.is("identifier") && name.initializer() == Some(value) && name.never_changes())
        .then_some(name)
}

/// An untyped call has the type of its default value, or is Boolean if it is a condition.
pub fn result_type(evaluation: &Evaluation<'_>) -> Type {
    let default = evaluation
        .node
        .call()
        .and_then(|call| call.arguments.last().copied())
        .filter(|last| !last.contains(evaluation.key_node));
    match (evaluation.method.value, default.and_then(Value::of)) {
        (Type::Any, Some(Value::Boolean(_))) => Type::Boolean,
        (Type::Any, _) if evaluation.node.or_parent(AWAITS).is_tested() => Type::Boolean,
        (Type::Any, Some(Value::String(_))) if evaluation.node.text().contains("variation") => {
            Type::String
        }
        (known, _) => known,
    }
}

fn may_be_promise(rewriter: &Rewriter<'_>, call: Node<'_>, method: Method) -> bool {
    if call.language() != Language::Script {
        return method.asynchronous;
    }
    if let Some(function) = call
        .parent_in("return_statement arrow_function")
        .and(call.enclosing(FUNCTIONS))
    {
        if function.has_modifier("async") {
            return false;
        }
        if function
            .field("return_type")
            .is_some_and(|result| result.text().contains("Promise"))
        {
            return true;
        }
    }

    let text = &call.tree.text;
    let on_server = contains_any(text, SERVER_SDKS)
        || rewriter.index.uses_server_sdk
            && !contains_any(text, "web-sdk react-sdk client-sdk")
            && !call.is_tested()
            && !is_only_tested(call);

    method.asynchronous || method.promise_on_server && on_server
}

fn substitute_all(name: Node<'_>, value: &Value) -> Option<Edit> {
    name.never_changes()
        .then(|| name.uses().map(|read| substitute(read, value)).collect())?
}

/// A flag read from `useFlags()`, or a destructured `value`.
fn property(node: Node<'_>, value: &Value) -> Option<Edit> {
    if !node.is_name() || node.role() == Role::Read {
        return (node.role() == Role::Read).then(|| {
            if node.is_name() {
                substitute(node, value)
            } else {
                Some(Edit::replace(node, value.placeholder()))
            }
        })?;
    }

    let entry = node.or_parent("pair_pattern object_assignment_pattern");
    let pattern = entry
        .parent()
        .filter(|pattern| pattern.token("rest_pattern").is_none())?;
    let source = pattern.parent()?.field("value")?;
    let operands = source.call().map(|call| call.arguments).unwrap_or_default();
    if pattern.only_child().is_some() && operands.into_iter().all(crate::effects::is_pure) {
        return Some(Edit::replace(
            pattern.parent()?,
            format!("{} = {}", node.text(), value.placeholder()),
        ));
    }

    node.is_local()
        .then_some(substitute_all(node, value)?.and(Edit::delete_element(entry)))
}

fn details(object: Node<'_>, field: &str, value: &Value) -> Option<Edit> {
    let read = |object: Node<'_>| {
        let object = object.or_parent("parenthesized_expression");
        let parent = object
            .parent()
            .filter(|parent| parent.role() == Role::Read)?;
        let name = parent
            .field("property attribute field name subscript")
            .filter(|_| parent.first() == Some(object))?;
        let name = name
            .string()
            .unwrap_or(name.text())
            .trim_start_matches("get");

        // LaunchDarkly's Rust SDK wraps the value in an `Option`.
        (name.replace('_', "").eq_ignore_ascii_case(field)
            && parent.slot() != "function"
            && object.language() != Language::Rust)
            .then(|| Edit::replace(parent, value.placeholder()))
    };

    if let Some(name) = variable_of(object).filter(|name| name.is_local()) {
        let reads: Edit = name.uses().map(read).collect::<Option<_>>()?;
        return (!reads.is_empty()).then(|| reads.and(Edit::replace(object, value.placeholder())));
    }

    read(object).or_else(|| {
        let entry = object
            .parent_in("variable_declarator")?
            .token("object_pattern")?
            .only_child()?;

        let name = entry.field("value").unwrap_or(entry);
        (entry.field("key").unwrap_or(entry).text() == field && name.is_name())
            .then(|| property(name, value))?
    })
}

pub fn go_targets(statement: Node<'_>) -> Vec<Node<'_>> {
    match statement.field("left") {
        Some(list) => list.children().collect(),
        None => statement
            .children()
            .filter(|child| child.slot() == "name")
            .collect(),
    }
}

/// `value, err := call`, where the evaluation is taken to succeed.
fn go_assignment(statement: Node<'_>, value: &Value) -> Option<Edit> {
    let [target, error] = go_targets(statement).try_into().ok()?;
    let declares = |name: Node<'_>| {
        statement.is("short_var_declaration")
            && name.text() != "_"
            && name.declaration() == Some(name)
    };

    let assignment = format!(
        "{} {} {}",
        target.text(),
        if declares(target) { ":=" } else { "=" },
        value.placeholder()
    );

    if error.text() == "_" {
        return Some(Edit::replace(statement, assignment));
    }
    if declares(error)
        && let Some(reads) = substitute_all(error, &Value::Null)
    {
        return Some(Edit::replace(statement, assignment).and(reads));
    }

    statement.parent_in("statement_list")?;
    let reset = if declares(error) {
        format!("var {} error", error.text())
    } else {
        format!("{} = nil", error.text())
    };

    let check = statement
        .following()
        .next()
        .filter(|next| next.is("if_statement"))
        .and_then(Node::first)
        .filter(|first| first.slot() == "condition");

    let reads = check
        .into_iter()
        .flat_map(Node::descendants)
        .filter(|node| node.is("identifier") && node.text() == error.text());

    let reads: Edit = reads
        .filter_map(|read| substitute(read, &Value::Null))
        .collect();
    Some(
        Edit::replace(
            statement,
            format!("{assignment}{}{reset}", new_line(statement)),
        )
        .and(reads),
    )
}
