//! Targeting in flagd's dialect of JsonLogic, compiled with the flag and evaluated within a budget.
//!
//! ```text
//!   text --parse--> tree of operators (+ issues with their paths) --evaluate(context, now)--> the name of a variant
//! ```
//!
//! | file | contents |
//! |---|---|
//! | `parse`, `node` | JSON to a tree with names, paths, constants and shared rules resolved; problems become issues |
//! | `evaluate`, `lists` | the tree walk: scope, logic, comparison, arithmetic; the string and list operators |
//! | `value` | values, JavaScript's conversions, the bounded arena |
//! | `fractional`, `cbor`, `semver` | flagd's own operators |
//!
//! Comparisons, logic, `var`, `in`, prefixes, versions and `fractional` do not allocate. The other operators
//! use an arena that starts on the stack.
//!
//! Where other JsonLogic engines disagree, these rules apply: lists and objects equal nothing and are not
//! numbers; an empty object is falsy; `var` also uses its default for null; the body of `map` and similar
//! operators sees only the item; `cat` keeps whitespace; `<` and the other comparisons read null as 0.

mod cbor;
mod evaluate;
mod fractional;
mod inputs;
mod lists;
mod node;
mod parse;
mod semver;
mod value;

use featureops_proto::v1::EvaluationError;
use prost_types::value::Kind;
use prost_types::{ListValue, Struct, Value};

use self::evaluate::{Machine, Scope, describe};
pub(crate) use self::fractional::Generation;
use self::lists::{Named, name_of};
use self::node::{KEPT, Node};
pub(crate) use self::parse::Target;
use self::value::{Arena, Stop, Val};
use crate::context::Context;
use crate::explain::{Trace, step};
use crate::limits;
use crate::murmur::Murmur3;
use crate::refusal::{CompileError, Outcome};

/// A rule, ready to be evaluated.
#[derive(Debug)]
pub(crate) struct Program {
    root: Node,
    generation: Generation,
}

/// Compiles a rule, or returns `None` for `{}` or null. Also returns each problem with its path.
///
/// # Errors
/// When the text is not JSON, or is nested too deeply.
pub(crate) fn compile(
    text: &str,
    target: Target<'_>,
) -> Outcome<(Option<Program>, Vec<CompileError>)> {
    let (root, issues) = parse::parse(text, target)?;
    Ok((
        root.map(|root| Program {
            root,
            generation: target.generation,
        }),
        issues,
    ))
}

/// A rule's result.
pub(crate) enum Decision {
    /// Null: the allocation, else the default.
    Nothing,
    Variant(u16),
    Error(EvaluationError),
}

/// The flag and time of an evaluation.
#[derive(Clone, Copy)]
pub(crate) struct Asked<'a> {
    pub(crate) flag_key: &'a str,
    /// The hash state after the flag's key, by the program's generation.
    pub(crate) seed: Murmur3,
    pub(crate) now_ms: i64,
}

impl Program {
    /// Evaluates the rule; `find` finds a variant by its name.
    pub(crate) fn decide<'a>(
        &'a self,
        context: &'a Context<'a>,
        asked: Asked<'a>,
        find: impl FnOnce(&str) -> Option<u16>,
        trace: &mut impl Trace,
    ) -> Decision {
        let mut arena = Arena::default();
        let mut machine = self.machine(context, asked, &mut arena, trace);
        let value = match machine.eval(&self.root, Scope::Context) {
            Ok(value) => value,
            Err(stop) => {
                machine
                    .trace
                    .step(|| step("targeting", stop.describe(), false));
                return Decision::Error(EvaluationError::ParseError);
            }
        };

        let found = match name_of(machine.arena, value) {
            Named::Nothing => {
                machine
                    .trace
                    .step(|| step("targeting", "null: no variant selected", false));
                return Decision::Nothing;
            }
            Named::Text(name) => find(name),
            Named::Number(printed) => find(printed.as_str()),
            Named::Other => None,
        };

        let arena = &*machine.arena;
        machine.trace.step(|| {
            let finding = describe(arena, value);
            match found {
                Some(_) => step("targeting", finding, true),
                None => step(
                    "targeting",
                    format!("{finding} is not a variant of this flag"),
                    false,
                ),
            }
        });

        found.map_or(Decision::Error(EvaluationError::General), Decision::Variant)
    }

    #[inline(always)]
    fn machine<'a, 't, T: Trace>(
        &self,
        context: &'a Context<'a>,
        asked: Asked<'a>,
        arena: &'t mut Arena<'a>,
        trace: &'t mut T,
    ) -> Machine<'a, 't, T> {
        Machine {
            context,
            flag_key: asked.flag_key,
            generation: self.generation,
            seed: asked.seed,
            now_seconds: asked.now_ms.div_euclid(1_000),
            steps: limits::MAX_TARGETING_STEPS,
            kept: [Val::Null; KEPT],
            looked_up: 0,
            arena,
            trace,
        }
    }
}

impl Stop {
    const fn describe(self) -> &'static str {
        match self {
            Self::UnknownOperator => "reached an unknown operator or shared rule",
            Self::OverBudget => "the evaluation exceeded its work limit",
        }
    }
}

/// A rule's result as JSON has it, for tools and tests that ask for more than a variant.
///
/// # Errors
/// PARSE_ERROR, when the rule cannot be compiled or evaluated, or its result is nested deeper than a message may be.
pub fn apply(
    rule: &str,
    environment: &featureops_proto::v1::Environment,
    flag_key: &str,
    context: &Context<'_>,
    now_ms: i64,
) -> Result<Value, EvaluationError> {
    let generation = Generation::of(environment.fractional());
    let target = Target {
        evaluators: &environment.evaluators,
        generation,
        is_variant: &|_| true,
    };

    let (program, _) = compile(rule, target).map_err(|_| EvaluationError::ParseError)?;
    let Some(program) = program else {
        return Ok(Value { kind: None });
    };
    let asked = Asked {
        flag_key,
        seed: generation.seed(flag_key),
        now_ms,
    };

    let mut trace = crate::explain::Untraced;
    let mut arena = Arena::default();
    let mut machine = program.machine(context, asked, &mut arena, &mut trace);
    let value = machine
        .eval(&program.root, Scope::Context)
        .map_err(|_| EvaluationError::ParseError)?;
    owned(machine.arena, value).ok_or(EvaluationError::ParseError)
}

/// The depth to which protobuf messages are decoded.
const MAX_COPIED_DEPTH: usize = 100;

/// A copy, unless the value has more than `levels` levels. `clone` would recurse without a bound.
fn copied(value: &Value, levels: usize) -> Option<Value> {
    let kind = match &value.kind {
        Some(Kind::StructValue(object)) => copied_object(object, levels)?,
        Some(Kind::ListValue(list)) => copied_list(&list.values, levels)?,
        _ => return Some(value.clone()),
    };
    Some(Value { kind: Some(kind) })
}

fn copied_object(object: &Struct, levels: usize) -> Option<Kind> {
    let levels = levels.checked_sub(1)?;
    let fields = object
        .fields
        .iter()
        .map(|(name, value)| Some((name.clone(), copied(value, levels)?)));
    Some(Kind::StructValue(Struct {
        fields: fields.collect::<Option<_>>()?,
    }))
}

fn copied_list(values: &[Value], levels: usize) -> Option<Kind> {
    let levels = levels.checked_sub(1)?;
    let values = values.iter().map(|value| copied(value, levels));
    Some(Kind::ListValue(ListValue {
        values: values.collect::<Option<_>>()?,
    }))
}

fn owned<'a>(arena: &Arena<'a>, value: Val<'a>) -> Option<Value> {
    let kind = match value {
        Val::Null | Val::Root | Val::Flagd | Val::Reduction(_) => Kind::NullValue(0),
        Val::Bool(value) => Kind::BoolValue(value),
        Val::Number(number) => Kind::NumberValue(number),
        Val::Text(_) | Val::MadeText(_) => {
            Kind::StringValue(arena.text(value).unwrap_or_default().to_owned())
        }
        Val::Object(object) => copied_object(object, MAX_COPIED_DEPTH)?,
        Val::List(values) => copied_list(values, MAX_COPIED_DEPTH)?,
        Val::MadeList(_) => {
            let items = (0..Arena::len(value)).filter_map(|nth| arena.item(value, nth));

            // A list holds only earlier values, so this terminates.
            Kind::ListValue(ListValue {
                values: items
                    .map(|item| owned(arena, item))
                    .collect::<Option<_>>()?,
            })
        }
    };

    Some(Value { kind: Some(kind) })
}
