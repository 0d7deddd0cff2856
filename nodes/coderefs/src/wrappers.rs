//! Decides what a function does with the flag's value that it reads: returns it, negates it, or more.

use crate::booleans::{is_boolean, is_boolean_type, is_question};
use crate::constants::{Constants, converted};
use crate::dynamic::pattern;
use crate::effects::{effects, is_pure, prepares_evaluation};
use crate::names::{PARAMETERS, Role};
use crate::sdk::{self, FLAG_WORDS, Method, Type};
use crate::spelling::{is_one_of, subwords};
use crate::syntax::{AWAITS, BLOCKS, Call, FUNCTIONS, Language, Node, contains_any, listed, words};

const MAX_VARIABLES: usize = 4;

/// What a call of a function amounts to, from the best case to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shape {
    /// The flag's value, or its opposite.
    Value,
    /// Perhaps the value, but the function does more. `--wrapper` declares that its calls can be dropped.
    Unsure,
    /// Something else, such as a decorator, middleware or a tuple.
    Other,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Summary {
    pub shape: Shape,
    pub method: Method,
    /// Functions that it calls, whose names suggest that they have no effect.
    pub helpers: Vec<String>,
    /// Its name says that it gives a flag's value, and its body does not contradict that.
    pub is_conventional: bool,
    /// It compares the value with something that a caller may pass.
    pub compares: bool,
}

/// Calls that give back a function which does what their argument does.
const MEMOIZERS: &str = "useCallback memoize cache";

/// The name that a value is declared with or assigned to.
fn holder_name(value: Node<'_>) -> Option<Node<'_>> {
    let holder = value.or_parent("parenthesized_expression").or_parent("expression_list").parent_in(
        "variable_declarator pair public_field_definition field_definition assignment_expression assignment var_spec",
    )?;
    let target = holder.field("name key property left")?;
    match target.member() {
        Some((_, name)) => (target.text() != "module.exports").then_some(name),
        None => (!holder.kind().contains("assignment") || target.never_changes()).then_some(target),
    }
}

pub fn function_name(function: Node<'_>) -> Option<Node<'_>> {
    let call = function.parent_in("arguments").and_then(Node::parent);
    let memoized = call.filter(|call_node| {
        call_node
            .call()
            .is_some_and(|call| listed(MEMOIZERS, call.name.text()))
    });
    holder_name(memoized.unwrap_or(function)).or_else(|| function.field("name"))
}

/// What is known of a function that has this name without being declared with it: an alias, or the result of a call.
pub fn indirect_function(name: Node<'_>) -> Option<Summary> {
    let holder = name
        .parent()
        .filter(|parent| parent.member().is_some())
        .unwrap_or(name)
        .parent()?;

    let value = match holder.kind() {
        "export_specifier" if name.slot() == "alias" => holder.first()?,
        _ => holder
            .field("value right")
            .filter(|value| holder_name(*value) == Some(name))?
            .unwrapped(),
    };

    let declared = |name: Node<'_>| {
        let name = name.declaration()?;
        name.initializer()
            .or(Some(name.declarator()))
            .filter(|definition| definition.is(FUNCTIONS))
            .map(outline)
    };

    let Some(call) = value.call() else {
        return declared(value);
    };
    let wraps = |argument: &Node<'_>| {
        argument.is(FUNCTIONS) && function_name(*argument).is_none()
            || declared(*argument).is_some()
    };

    let summary = Summary {
        shape: Shape::Unsure,
        method: Method::default(),
        helpers: Vec::new(),
        is_conventional: false,
        compares: false,
    };

    call.arguments.iter().any(wraps).then_some(summary)
}

pub fn returns_boolean(function: Node<'_>) -> bool {
    let results = results(function);
    function.field("return_type").is_some_and(is_boolean_type)
        || !function.has_modifier("async")
            && !results.is_empty()
            && results
                .into_iter()
                .all(|result| is_boolean(result, &is_question))
}

/// The named function that has this key expression as a parameter, with the parameter and its position.
pub fn parameter_of(key: Node<'_>) -> Option<(Node<'_>, Node<'_>, usize)> {
    let name = converted(key)
        .unwrap_or(key)
        .unwrapped()
        .declaration()
        .filter(|name| name.never_changes())?;

    let function = Some(name.scope())
        .filter(|scope| scope.is(FUNCTIONS) && function_name(*scope).is_some())?;
    let list = function
        .field("parameters parameter")
        .filter(|list| list.contains(name))?;
    if !list.is(PARAMETERS) {
        return Some((function, name, 0));
    }
    if name.enclosing("object_pattern array_pattern").is_some() {
        return None;
    }
    let position = list
        .children()
        .filter(|node| !node.is("self_parameter") && !listed("self cls", node.text()))
        .flat_map(|node| {
            if node.is("parameter_declaration") {
                node.children()
                    .filter(|part| part.slot() == "name")
                    .collect()
            } else {
                vec![node]
            }
        })
        .position(|node| node.contains(name))?;

    Some((function, name, position))
}

/// The expression that takes the value out of a Rust `Result`.
pub fn unwrapping(node: Node<'_>) -> Option<Node<'_>> {
    node.parent_in("try_expression").or_else(|| {
        let (outer, call) = node.chained()?;
        let unwraps = listed(
            "unwrap expect unwrap_or unwrap_or_default unwrap_or_else",
            call.name.text(),
        );
        (unwraps && call.arguments.into_iter().all(is_pure)).then_some(outer)
    })
}

/// The expressions that a function returns.
fn results(function: Node<'_>) -> Vec<Node<'_>> {
    let Some(body) = function.field("body value accessors") else {
        return Vec::new();
    };
    let function_nodes = body
        .descendants()
        .filter(|node| node.enclosing(FUNCTIONS) == Some(function));
    let returns = function_nodes
        .filter(|node| node.is("return_statement return_expression arrow_expression_clause"));
    let mut results: Vec<_> = returns.map(|node| node.first().unwrap_or(node)).collect();
    if !body.is(BLOCKS) && !body.is("arrow_expression_clause accessor_list") {
        results.push(body);
    } else if function.language() == Language::Rust {
        results.extend(
            body.children()
                .last()
                .filter(|last| !last.text().ends_with(';')),
        );
    }

    let first = |list: Node<'_>| list.language() == Language::Go && list.is("expression_list");
    results
        .into_iter()
        .map(|result| result.first().filter(|_| first(result)).unwrap_or(result))
        .collect()
}

/// `Some(true)` if the expression is the opposite of what `read` returns, `Some(false)` if it is the same.
fn negates<'t>(
    expression: Node<'t>,
    read: Node<'t>,
    field: Option<&str>,
    depth: usize,
) -> Option<bool> {
    let node = expression.unwrapped();
    let inner = |node| negates(node, read, field, depth);
    if node == read {
        return field.is_none().then_some(false);
    }
    if let Some((object, name)) = node.member()
        && field.is_some_and(|field| field.eq_ignore_ascii_case(name.text()))
    {
        return negates(object, read, None, depth);
    }

    if node.is_negation() || node.is(AWAITS) {
        return Some(inner(node.children().last()?)? != node.is_negation());
    }
    if let Some((left, operator, right)) = node.binary() {
        return match (operator, right.text().to_ascii_lowercase().as_str()) {
            ("??", _)
            | ("||", "false")
            | ("==" | "===" | "is", "true")
            | ("!=" | "!==", "false") => inner(left),
            ("==" | "===" | "is", "false") | ("!=" | "!==", "true") => {
                inner(left).map(|negated| !negated)
            }
            _ => None,
        };
    }

    if let Some(call) = node.call() {
        return match (call.receiver, call.arguments.as_slice()) {
            (None, [argument]) if listed("Boolean bool", call.name.text()) => inner(*argument),
            (Some(receiver), _) if unwrapping(receiver) == Some(node) => inner(receiver),
            _ => None,
        };
    }

    let name = node
        .declaration()
        .filter(|name| name.is_local() && name.never_changes() && depth < MAX_VARIABLES)?;

    // Go's `value, err := call`.
    let first_result = || {
        let values = name
            .declarator()
            .field("right")
            .filter(|_| name.language() == Language::Go)?;

        values.only_child().filter(|_| name.previous().is_none())
    };

    negates(
        name.initializer().or_else(first_result)?,
        read,
        field,
        depth + 1,
    )
}

/// Whether a condition is about one user's choice or rights, which the flag's value does not decide.
fn is_personal(test: Node<'_>) -> bool {
    let words = "opt opted optout optouts blocked denied excluded user account tenant customer org plan prefs preferences";
    subwords(test.text()).any(|word| is_one_of(words, word))
}

/// Whether an expression names the flag client or its values, as `this.ldClient` and `flags` do.
fn is_service(node: Node<'_>) -> bool {
    let name = node
        .call()
        .map(|call| call.name)
        .or(node.member().map(|(_, name)| name))
        .unwrap_or(node)
        .text();

    let ends_with = |list| {
        subwords(name)
            .last()
            .is_some_and(|word| is_one_of(list, word))
    };
    (ends_with("client") || contains_any(name, FLAG_WORDS))
        && !ends_with("enabled disabled on off active")
        && !is_question(name)
        && !is_personal(node)
}

/// Whether a condition only asks if the flag client exists or is ready. An order can be ready too, and an account has features.
fn asks_for_service(test: Node<'_>) -> bool {
    let test = test.unwrapped();
    if test.is_negation() {
        return test.children().last().is_some_and(asks_for_service);
    }
    if let Some((left, operator, right)) = test.binary() {
        return match operator {
            "||" => asks_for_service(left) && asks_for_service(right),
            _ => asks_for_service(left) || asks_for_service(right),
        };
    }

    let (owner, name) = match (test.call(), test.member()) {
        (Some(call), _) if !call.arguments.is_empty() => return false,
        (Some(call), _) => (call.receiver, call.name),
        (_, Some((owner, name))) => (Some(owner), name),
        _ => (None, test),
    };

    let is_state = subwords(name.text()).any(|word| is_one_of("initialized ready none", word));
    is_service(test)
        || is_state
            && !listed("None none", test.text())
            && owner.is_none_or(|owner| listed("this self", owner.text()) || is_service(owner))
}

/// Whether code only runs when the flag service fails or is missing. A wrapper may also override keys by name.
fn is_fallback(node: Node<'_>, function: Node<'_>, key: Option<&str>) -> bool {
    node.ancestors()
        .take_while(|outer| *outer != function)
        .any(|outer| {
            let condition = outer
                .field("condition")
                .filter(|_| outer.is("if_statement if_expression"));
            outer.is("catch_clause except_clause")
                || condition.is_some_and(|test| {
                    let is_about = |list| subwords(test.text()).any(|word| is_one_of(list, word));
                    let is_missing =
                        test.unwrapped().is_negation() || is_about("nil null none undefined");
                    !test.contains(node)
                        && (is_about("err")
                            || is_missing && asks_for_service(test)
                            || key.is_some_and(|key| {
                                (words(test.text()).any(|word| word == key)
                                    || is_about("override overrides"))
                                    && !is_personal(test)
                            }))
                })
        })
}

/// Whether a returned expression is evidently not a plain value.
fn is_composite(result: Node<'_>) -> bool {
    let result = result.unwrapped();
    result.is(FUNCTIONS)
        || result.is("array object tuple list dictionary expression_list tuple_expression jsx_element jsx_self_closing_element")
        || result.declaration().is_some_and(|name| name.declarator().is(FUNCTIONS) || name.initializer().is_some_and(|value| value.is(FUNCTIONS)))
}

/// What a function's signature says about its result, and whether that is a plain value.
fn signature(function: Node<'_>, inner: Method) -> (Method, bool) {
    const PLAIN: &str = "bool boolean string str int integer long float double number f64 i64 int64 float64 t any unknown \
        error err undefined null none optional result promise task valuetask ok";
    let declared = function
        .field("result return_type type")
        .map_or("", Node::text);
    let is_boolean = words(declared).any(|word| is_one_of("bool boolean", word));
    let method = Method {
        fallible: words(declared).any(|word| listed("error Result", word)),
        asynchronous: inner.asynchronous && !is_boolean
            || function.has_modifier("async")
            || words(declared).any(|word| listed("Promise Task ValueTask", word)),
        promise_on_server: inner.promise_on_server && !is_boolean,
        value: if is_boolean && inner.value == Type::Any {
            Type::Boolean
        } else {
            inner.value
        },
        ..inner
    };

    let is_plain = !declared.contains(['[', '{'])
        && !declared.contains("=>")
        && !declared.contains("func")
        && (declared.contains("Result") || words(declared).all(|word| is_one_of(PLAIN, word)));

    (method, is_plain)
}

fn negates_once(result: Node<'_>) -> bool {
    let result = result.unwrapped();
    result.is_negation()
        && result
            .children()
            .last()
            .is_some_and(|operand| !negates_once(operand))
}

/// Whether a result depends on a condition that has nothing to do with the flag, such as a user's opt-out.
fn has_own_condition(function: Node<'_>) -> bool {
    fn is_about_flag(node: Node<'_>, depth: usize) -> bool {
        contains_any(node.text(), FLAG_WORDS)
            || subwords(node.text())
                .any(|word| is_one_of("key name gate experiment client err ok", word))
            || depth < MAX_VARIABLES
                && node
                    .descendants()
                    .filter_map(Node::declaration)
                    .filter(|name| name.is_local())
                    .any(|name| {
                        name.declarator()
                            .field("value right")
                            .is_some_and(|value| is_about_flag(value, depth + 1))
                    })
    }

    let only_parameter = function
        .field("parameters parameter")
        .and_then(|list| list.only_child().or(list.is_name().then_some(list)));
    let key = only_parameter.and_then(|parameter| words(parameter.text()).next());
    results(function).into_iter().any(|result| {
        let branches = result
            .ancestors()
            .take_while(|outer| *outer != function)
            .filter(|outer| outer.is("if_statement elif_clause"));

        let operands =
            result
                .descendants()
                .flat_map(|node| match (node.binary(), node.ternary()) {
                    (Some((left, "&&" | "||", right)), _) => vec![left, right],
                    (_, Some((condition, ..))) => vec![condition],
                    _ => Vec::new(),
                });

        let mut conditions = branches
            .filter_map(|branch| branch.field("condition"))
            .chain(operands);
        !is_fallback(result, function, None)
            && conditions.any(|test| {
                subwords(test.text()).any(|word| is_one_of("opt opted optout optouts", word))
                    || test.descendants().any(Node::is_name)
                        && !is_about_flag(test, 0)
                        && !contains_any(test.text(), "default fallback")
                        && key.is_none_or(|key| !words(test.text()).any(|word| word == key))
            })
    })
}

/// Whether a function asks an SDK for a key that it puts together, which is not the one that its caller names.
fn builds_key(function: Node<'_>) -> bool {
    let key_of = |call: Call<'_>| {
        let key = sdk::key_argument(&call, sdk::method(&call)?.position, sdk::KEY_KEYWORDS)?;
        Some(pattern(&Constants::default(), key))
    };
    function
        .descendants()
        .filter_map(Node::call)
        .filter_map(key_of)
        .any(|key| key != "*" && key.contains('*'))
}

/// What is known of a function that reads flags without a recognized call.
pub fn outline(function: Node<'_>) -> Summary {
    let (method, is_plain) = signature(function, Method::default());
    let shape = if !is_plain || results(function).into_iter().any(is_composite) {
        Shape::Other
    } else if crate::effects::acts(function)
        || has_own_condition(function)
        || builds_key(function)
        || results(function).into_iter().any(negates_once)
    {
        Shape::Unsure
    } else {
        Shape::Value
    };

    let compares = results(function).into_iter().any(|result| {
        matches!(result.unwrapped().binary(), Some((_, "==" | "===" | "!=" | "!==", other)) if other.declaration().is_some_and(Node::is_local))
    });
    Summary {
        shape,
        method,
        helpers: Vec::new(),
        is_conventional: false,
        compares,
    }
}

/// Summarizes a function that contains the evaluation `read`. `key` is its parameter that holds the key, if any.
pub fn summarize<'t>(
    function: Node<'t>,
    read: Node<'t>,
    inner: Method,
    key: Option<&str>,
) -> Summary {
    let (mut method, is_plain) = signature(function, inner);
    let results = results(function);
    let returned = |field| -> Vec<_> {
        results
            .iter()
            .filter_map(|result| negates(*result, read, field, 0))
            .collect()
    };

    let mut polarities = returned(None);
    let field = method.field.filter(|_| polarities.is_empty());
    if field.is_some() {
        polarities = returned(field);
        method.field = None;
    }

    let is_mixed = polarities.contains(&true) && polarities.contains(&false);
    method.negated ^= polarities.contains(&true);
    let mut helpers = Vec::new();
    let others: Vec<_> = results
        .iter()
        .copied()
        .filter(|result| negates(*result, read, field, 0).is_none())
        .collect();

    let shape = if !is_plain && method.field.is_none()
        || is_mixed
        || results.is_empty()
        || others
            .iter()
            .any(|other| is_composite(*other) || other.contains(read) && computes(*other))
        || read.is_tested() && polarities.is_empty()
    {
        Shape::Other
    } else if !polarities.is_empty()
        && others
            .iter()
            .all(|other| is_fallback(*other, function, key))
        && !is_conditional(function, read, key)
        && function.decorators().all(is_harmless_decorator)
        && only_prepares(function, function, read, key, &mut helpers)
    {
        Shape::Value
    } else {
        Shape::Unsure
    };

    let as_call = function_name(function).map(|name| Call {
        receiver: Some(name),
        name,
        arguments: Vec::new(),
    });

    let keeps_value = |name: Node<'t>| {
        name.uses()
            .all(|other| other.role() == Role::Read || is_fallback(other, function, key))
    };

    let is_conventional = key.is_some()
        && shape != Shape::Other
        && as_call.is_some_and(|call| {
            sdk::conventional_for(&call, &|| true)
                .or(is_plain_question(call.name.text()))
                .is_some_and(|conventional_method| conventional_method.negated == method.negated)
        })
        && others.iter().all(|other| {
            !computes(*other)
                && (is_fallback(*other, function, key)
                    || other
                        .enclosing("if_statement")
                        .is_none_or(|outer| !function.contains(outer)))
        })
        && (!polarities.is_empty()
            || others.iter().any(|other| {
                other.contains(read)
                    || other
                        .declaration()
                        .is_some_and(|name| name.declarator().contains(read) && keeps_value(name))
            }))
        && !crate::effects::acts(function);

    if is_conventional {
        return Summary {
            shape: Shape::Value,
            method: Method {
                field: None,
                ..method
            },
            helpers: Vec::new(),
            is_conventional,
            compares: false,
        };
    }

    Summary {
        shape,
        method,
        helpers,
        is_conventional,
        compares: false,
    }
}

fn is_plain_question(name: &str) -> Option<Method> {
    listed("is_on isOn IsOn", name).then(Method::default)
}

/// Whether an expression combines or compares values.
fn computes(result: Node<'_>) -> bool {
    result
        .descendants()
        .any(|node| node.binary().is_some() || node.ternary().is_some() || node.is_negation())
}

/// Whether the function can end without reading the flag.
fn is_conditional(function: Node<'_>, read: Node<'_>, key: Option<&str>) -> bool {
    let mut outer = read.ancestors().take_while(|outer| *outer != function);
    outer.any(|outer| outer.is(FUNCTIONS) || outer.is("if_statement if_expression"))
        && !is_fallback(read, function, key)
}

pub fn is_harmless_decorator(decorator: Node<'_>) -> bool {
    let harmless = "staticmethod classmethod property cached_property cache lru_cache dataclass overload wraps \
        contextmanager abstractmethod Deprecated inline must_use";
    words(decorator.text().split('(').next().unwrap_or_default())
        .next_back()
        .is_some_and(|name| listed(harmless, name))
}

/// Whether everything in `node` only prepares the evaluation or handles its failure.
fn only_prepares<'t>(
    function: Node<'t>,
    node: Node<'t>,
    read: Node<'t>,
    key: Option<&str>,
    helpers: &mut Vec<String>,
) -> bool {
    node.children().filter(|child| !child.is("decorator modifiers annotation")).all(|child| {
        let is_own = |target: Node<'_>| {
            let name = target.descendants().find(|name| name.is("identifier this"));
            name.and_then(Node::declaration).is_some_and(|name| function.contains(name))
        };

        let allowed = if child == read || child.is(BLOCKS) || child.is(AWAITS) || child.is("return_expression") {
            true
        } else if let Some(call) = child.call() {
            let name = call.name.text();
            let is_log = call.receiver.is_some_and(|receiver| contains_any(receiver.text(), "log console"));
            if is_log && (is_one_of("debug trace", name) || is_fallback(child, function, key)) {
                return true;
            }
            let prepares = prepares_evaluation(&call);
            helpers.extend(prepares.then(|| name.to_owned()));
            prepares || child.contains(read) || !effects(child).contains(&child)
        } else if child.kind().contains("assignment") {
            child.field("left").is_some_and(is_own)
        } else {
            !child.is("throw_statement raise_statement assert_statement global_statement nonlocal_statement inc_statement dec_statement")
                && (!effects(child).contains(&child) || child.binary().is_some() || child.ternary().is_some())
        };

        allowed && only_prepares(function, child, read, key, helpers)
    })
}
