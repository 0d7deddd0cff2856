//! Turns conditions and segments into formulas about one user.
//!
//! Tests of equality and existence are exact: the attribute is a variable, and each listed value is one of its cases. Any other
//! condition, such as `age >= 18`, becomes a variable of its own, which [`Relations`] ties to other conditions on its attribute.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::internal::value::string_of;
use featureops_proto::v1::Condition;
use featureops_proto::v1::condition::Operator;
use prost::Message as _;
use prost_types::Value;
use prost_types::value::Kind;

use crate::conditions::{excludes, implies, unknown_order};
use crate::formulas::{Budget, Formula, Formulas};
use crate::sides::{Both, Move, Surroundings, When};

const TARGETING_KEY: &str = "targetingKey";
/// The clock stands in for this attribute in some conditions, and not in others.
const CURRENT_TIME: &str = "currentTime";
/// An attribute with more conditions gets no relations, because their number grows with the square.
const MAX_RELATED_CONDITIONS: usize = 32;

/// Something about a user on which a flag's result can depend.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Variable<'a> {
    Attribute(&'a str),
    /// Whether this encoded condition holds.
    Condition(Vec<u8>),
    /// Whether the user is on a segment's list: on both sides, or only on the one named.
    Listed(&'a str, Option<When>),
    /// What this prerequisite serves the user on each side.
    Prerequisite(&'a str),
    /// The user's override on each side.
    Override,
    /// What this JsonLogic returns: the name of a variant, or `true` for leaving the choice open.
    Targeting(&'a str),
    /// Whether a holdout of this size, which hashes in this way, holds the user.
    HeldOut {
        holdout: &'a str,
        basis_points: u32,
        unit_attribute: &'a str,
        follows_sign_in: bool,
    },
}

/// A value that a variable can take.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Case<'a> {
    /// A missing attribute.
    Missing,
    Boolean(bool),
    /// The bits of a number.
    Number(u64),
    Text(Cow<'a, str>),
    Move(Move<'a>),
}

impl<'a> Case<'a> {
    /// A listed value. The targeting key equals its own digits, so a whole number counts as text there.
    fn of(attribute: &str, value: &'a Value) -> Option<Self> {
        Some(match value.kind.as_ref()? {
            Kind::BoolValue(truth) => Self::Boolean(*truth),
            Kind::StringValue(text) => Self::Text(Cow::Borrowed(text)),
            Kind::NumberValue(number) if attribute == TARGETING_KEY && number.fract() == 0.0 => {
                Self::Text(Cow::Owned((*number as i64).to_string()))
            }
            // Adding 0 turns −0 into 0.
            Kind::NumberValue(number) => Self::Number((*number + 0.0).to_bits()),
            Kind::NullValue(_) | Kind::StructValue(_) | Kind::ListValue(_) => return None,
        })
    }
}

/// What is known about the conditions that are variables of their own, and share their attribute with others.
#[derive(Debug, Default)]
pub(crate) struct Relations {
    /// The variables of those conditions. A user whom the search finds with them may not exist.
    pub variables: BTreeSet<usize>,
    /// Formulas that hold for every user.
    pub facts: Vec<Formula>,
}

/// A condition that a rule or a segment has.
#[derive(Clone, Copy)]
struct Asked<'a> {
    condition: &'a Condition,
    /// Set if the condition is a variable of its own.
    variable: Option<usize>,
}

/// The formulas of one flag's two sides.
pub(crate) struct Audiences<'a> {
    pub formulas: Formulas<'a>,
    surroundings: Both<&'a Surroundings>,
    variables: BTreeMap<Variable<'a>, usize>,
    cases: BTreeMap<Case<'a>, usize>,
    segments: BTreeMap<(&'a str, When), Formula>,
    /// By attribute.
    asked: BTreeMap<&'a str, BTreeMap<Formula, Asked<'a>>>,
}

/// The number of a key, which a new key gets in order of arrival.
fn numbered<K: Ord>(numbers: &mut BTreeMap<K, usize>, key: K) -> usize {
    let next = numbers.len();
    *numbers.entry(key).or_insert(next)
}

impl<'a> Audiences<'a> {
    pub(crate) fn new(surroundings: Both<&'a Surroundings>, budget: &'a Budget) -> Self {
        Self {
            formulas: Formulas::new(budget),
            surroundings,
            variables: BTreeMap::new(),
            cases: BTreeMap::new(),
            segments: BTreeMap::new(),
            asked: BTreeMap::new(),
        }
    }

    /// The variable takes one of the cases.
    pub(crate) fn one_of(
        &mut self,
        variable: Variable<'a>,
        cases: impl IntoIterator<Item = Case<'a>>,
    ) -> Formula {
        let variable = numbered(&mut self.variables, variable);
        let cases = cases
            .into_iter()
            .map(|case| numbered(&mut self.cases, case))
            .collect();
        self.formulas.test(variable, cases)
    }

    pub(crate) fn is_true(&mut self, variable: Variable<'a>) -> Formula {
        self.one_of(variable, [Case::Boolean(true)])
    }

    /// All of the conditions hold, with the segments of one side.
    pub(crate) fn matching(&mut self, conditions: &'a [Condition], when: When) -> Formula {
        let parts: Vec<Formula> = conditions
            .iter()
            .map(|condition| self.condition(condition, when))
            .collect();
        self.formulas.all(parts)
    }

    fn condition(&mut self, condition: &'a Condition, when: When) -> Formula {
        let attribute = condition.attribute.as_str();
        let subject = Variable::Attribute(attribute);
        let values = condition.values.iter();
        let listed = values.filter_map(|value| Case::of(attribute, value));

        let mut variable = None;
        let formula = match (condition.operator(), &condition.options) {
            (Operator::InSegment, None) => return self.in_any_segment(condition, when),
            (Operator::NotInSegment, None) => return !self.in_any_segment(condition, when),
            (Operator::Equals | Operator::In, None) => self.one_of(subject, listed),
            (Operator::NotEquals | Operator::NotIn, None) => !self.one_of(subject, listed),
            (Operator::NotExists, None) => self.one_of(subject, [Case::Missing]),
            (Operator::Exists, None) => !self.one_of(subject, [Case::Missing]),
            _ => {
                let opaque = Variable::Condition(condition.encode_to_vec());
                variable = Some(numbered(&mut self.variables, opaque.clone()));
                self.is_true(opaque)
            }
        };

        let asked = Asked {
            condition,
            variable,
        };
        self.asked
            .entry(attribute)
            .or_default()
            .insert(formula, asked);
        formula
    }

    fn in_any_segment(&mut self, condition: &'a Condition, when: When) -> Formula {
        let ids = condition.values.iter().filter_map(string_of);
        let parts: Vec<Formula> = ids.map(|id| self.in_segment(id, when)).collect();
        self.formulas.any(parts)
    }

    fn in_segment(&mut self, id: &'a str, when: When) -> Formula {
        if let Some(known) = self.segments.get(&(id, when)) {
            return *known;
        }
        // This ends a cycle, which a write may contain until it is refused for it.
        self.segments.insert((id, when), !Formula::ALWAYS);

        let mut ways_in = vec![self.is_true(Variable::Listed(id, None))];
        let surroundings: &'a Surroundings = self.surroundings.at(when);
        if let Some(members) = surroundings.segments.get(id) {
            if members.lists_others {
                ways_in.push(self.is_true(Variable::Listed(id, Some(when))));
            }
            for clause in &members.clauses {
                ways_in.push(self.matching(&clause.conditions, when));
            }
        }

        let formula = self.formulas.any(ways_in);
        self.segments.insert((id, when), formula);
        formula
    }

    /// Relates the conditions that have been turned into formulas so far.
    pub(crate) fn relations(&mut self) -> Relations {
        let mut relations = Relations::default();

        for (attribute, all) in &self.asked {
            if all.len() < 2 {
                continue;
            }
            let variables = all.values().filter_map(|asked| asked.variable);
            relations.variables.extend(variables);

            // Conditions convert these two attributes, which `implies` and `excludes` do not know.
            let is_converted = [TARGETING_KEY, CURRENT_TIME].contains(attribute);
            if !is_converted && all.len() <= MAX_RELATED_CONDITIONS {
                relate(all, &mut self.formulas, &mut relations.facts);
            }
        }

        relations
    }
}

/// Adds the facts about each pair of conditions on one attribute, unless both are exact already.
fn relate(
    all: &BTreeMap<Formula, Asked<'_>>,
    formulas: &mut Formulas<'_>,
    facts: &mut Vec<Formula>,
) {
    for (one, first) in all {
        for (other, second) in all {
            if one == other || first.variable.or(second.variable).is_none() {
                continue;
            }
            if implies(first.condition, second.condition, unknown_order) {
                facts.push(formulas.any([!*one, *other]));
            }
            if one < other && excludes(first.condition, second.condition, unknown_order) {
                facts.push(formulas.any([!*one, !*other]));
            }
        }
    }
}
