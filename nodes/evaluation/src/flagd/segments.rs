//! Exports segments as JsonLogic. Local evaluators have no segments, so their clauses are inlined at each
//! reference.
//!
//! ```text
//!   IN_SEGMENT beta, staff  ──> {"or": [beta's clause, ..., staff's clause, ...]}     a clause is the "and" of its conditions
//!   NOT_IN_SEGMENT beta     ──> {"!": [...]}
//! ```
//!
//! A unit list is stored as keyed hashes that clients cannot compute, so anybody may be on it: see [`super::doubts`]. A
//! segment that exceeds a rule's limits is treated the same way. [`super::left_out`] reports the affected flags.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::internal::value::string_of;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::{self};
use featureops_proto::{Collection, Name};
use prost_types::value::Kind;
use serde_json::{Value as Json, json};

use super::doubts::{Doubt, Undecided};
use super::prerequisites::deep;
use super::rules;
use crate::limits;

/// Maximum JSON depth of inlined segments, leaving room for the enclosing rule.
const MAX_DEPTH: usize = 80;
/// Maximum inlined bytes per flag.
const MAX_BYTES: usize = limits::MAX_TARGETING_BYTES / 4;

/// An environment's segments.
#[derive(Debug, Default)]
pub struct Segments<'s> {
    by_id: BTreeMap<&'s str, &'s v1::Segment>,
    /// The environment's id, if rules are written with the operators of [`super::extension`].
    pub(super) extended_in: Option<&'s str>,
}

impl<'s> Segments<'s> {
    /// By their names.
    #[must_use]
    pub fn of(segments: impl IntoIterator<Item = &'s v1::Segment>) -> Self {
        let named = segments
            .into_iter()
            .filter_map(|segment| Some((id(segment)?, segment)));
        Self {
            by_id: named.collect(),
            extended_in: None,
        }
    }

    pub(super) fn get(&self, id: &str) -> Option<&'s v1::Segment> {
        self.by_id.get(id).copied()
    }

    /// For one flag.
    pub(super) const fn inlining(&self) -> Inlining<'_, 's> {
        Inlining {
            segments: self,
            room: Cell::new(MAX_BYTES),
            is_exact: Cell::new(true),
            undecided_tests: Cell::new(Undecided { all: 0, blind: 0 }),
            withholds: Cell::new(false),
        }
    }
}

fn id(segment: &v1::Segment) -> Option<&str> {
    Some(Name::parse(&segment.name, Collection::Segments).ok()?.id)
}

/// Inlines segments into one flag's rule.
pub(super) struct Inlining<'i, 's> {
    segments: &'i Segments<'s>,
    room: Cell<usize>,
    /// False once a condition or a split could not be written.
    pub(super) is_exact: Cell<bool>,
    pub(super) undecided_tests: Cell<Undecided>,
    /// True once users are kept out because they may be on a list, or may meet such a condition.
    pub(super) withholds: Cell<bool>,
}

impl Inlining<'_, '_> {
    /// The environment's id, if rules are written with the operators of [`super::extension`].
    pub(super) const fn extended_in(&self) -> Option<&str> {
        self.segments.extended_in
    }

    /// Stands for a test that a client cannot make. It passes for at least the users of `surely`, and at most those of `possibly`.
    pub(super) fn undecided(&self, doubt: Doubt, surely: Json, possibly: Json) -> Json {
        let mut tests = self.undecided_tests.get();
        tests.all += 1;
        tests.blind += usize::from(surely == false);
        self.undecided_tests.set(tests);

        match doubt {
            Doubt::Fails => surely,
            Doubt::Holds => {
                self.withholds.set(true);
                possibly
            }
        }
    }

    /// Stands for members whom a client does not know.
    fn anybody(&self, doubt: Doubt) -> Json {
        self.undecided(doubt, Json::Bool(false), Json::Bool(true))
    }

    /// A segment condition as JsonLogic, or a boolean if it is constant. `None` if it is malformed.
    pub(super) fn condition(&self, given: &v1::Condition, doubt: Doubt) -> Option<Json> {
        let condition = self.asked(given, 0, doubt)?;
        if deep(&condition, 0) <= MAX_DEPTH {
            return Some(condition);
        }

        self.is_exact.set(false);
        let is_negated = given.operator() == Operator::NotInSegment;
        Some(signed(is_negated, self.anybody(doubt.below(is_negated))))
    }

    /// Whether the unit is in any of the segments, or with NOT_IN_SEGMENT in none.
    fn asked(&self, given: &v1::Condition, level: usize, doubt: Doubt) -> Option<Json> {
        let is_negated = given.operator() == Operator::NotInSegment;
        let mut found = Vec::with_capacity(given.values.len());
        for value in &given.values {
            let Some(Kind::StringValue(id)) = &value.kind else {
                return None;
            };
            found.push(self.contained(id, level, doubt.below(is_negated))?);
        }
        Some(signed(is_negated, any(found)))
    }

    fn contained(&self, id: &str, level: usize, doubt: Doubt) -> Option<Json> {
        if level > limits::MAX_SEGMENT_LEVELS {
            return Some(Json::Bool(false));
        }
        let Some(segment) = self.segments.by_id.get(id) else {
            return Some(Json::Bool(false));
        };

        let mut clauses = Vec::with_capacity(segment.clauses.len() + 1);
        if segment.unit_count > 0 {
            clauses.push(self.anybody(doubt));
        }

        for clause in &segment.clauses {
            let mut conditions = Vec::with_capacity(clause.conditions.len());
            for given in &clause.conditions {
                conditions.push(match given.operator() {
                    Operator::InSegment | Operator::NotInSegment => {
                        self.asked(given, level + 1, doubt)?
                    }
                    _ => {
                        let condition = rules::condition(given, self, doubt)?;
                        match self.room.get().checked_sub(condition.to_string().len()) {
                            Some(room) => self.room.set(room),
                            None => {
                                self.is_exact.set(false);
                                return Some(self.anybody(doubt));
                            }
                        }

                        condition
                    }
                });
            }

            clauses.push(every(conditions));
        }

        Some(any(clauses))
    }
}

/// The condition or its negation. A boolean stays one.
pub(super) fn signed(is_negated: bool, condition: Json) -> Json {
    match condition {
        Json::Bool(holds) => Json::Bool(holds != is_negated),
        condition if is_negated => rules::not(condition),
        condition => condition,
    }
}

/// The conjunction of the conditions, or a boolean if it is constant.
pub(super) fn every(mut conditions: Vec<Json>) -> Json {
    if conditions.contains(&Json::Bool(false)) {
        return Json::Bool(false);
    }
    conditions.retain(|condition| !condition.is_boolean());
    rules::all(conditions).unwrap_or(Json::Bool(true))
}

pub(super) fn any(mut conditions: Vec<Json>) -> Json {
    if conditions.contains(&Json::Bool(true)) {
        return Json::Bool(true);
    }
    conditions.retain(|condition| !condition.is_boolean());
    match conditions.len() {
        0 => Json::Bool(false),
        1 => conditions.pop().unwrap_or(Json::Bool(false)),
        _ => json!({ "or": conditions }),
    }
}

/// The directly or indirectly referenced segments that have a list.
pub(super) fn with_lists<'s>(
    conditions: impl Iterator<Item = &'s v1::Condition>,
    segments: &Segments<'s>,
) -> BTreeSet<&'s str> {
    let mut seen = BTreeSet::new();
    let mut waiting = Vec::new();
    waiting.extend(conditions.flat_map(asked));
    while let Some(id) = waiting.pop() {
        if let Some(segment) = segments.by_id.get(id)
            && seen.insert(id)
        {
            waiting.extend(
                segment
                    .clauses
                    .iter()
                    .flat_map(|clause| &clause.conditions)
                    .flat_map(asked),
            );
        }
    }

    seen.retain(|id| {
        segments
            .by_id
            .get(id)
            .is_some_and(|segment| segment.unit_count > 0)
    });

    seen
}

/// The segments that a condition references.
pub fn asked(condition: &v1::Condition) -> impl Iterator<Item = &str> {
    let asks = matches!(
        condition.operator(),
        Operator::InSegment | Operator::NotInSegment
    );
    let values = if asks {
        condition.values.as_slice()
    } else {
        &[]
    };
    values.iter().filter_map(string_of)
}
