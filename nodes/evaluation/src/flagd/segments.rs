//! Exports segments as JsonLogic. Local evaluators have no segments, so their clauses are inlined at each
//! reference.
//!
//! ```text
//!   IN_SEGMENT beta, staff  ──> {"or": [beta's clause, ..., staff's clause, ...]}     a clause is the "and" of its conditions
//!   NOT_IN_SEGMENT beta     ──> {"!": [...]}
//! ```
//!
//! A unit list is stored as keyed hashes that clients cannot compute, so it is exported as empty. For units
//! that are only on the list, IN_SEGMENT is then false and NOT_IN_SEGMENT true. A segment that exceeds a
//! rule's limits is treated the same way. [`super::left_out`] reports the affected flags.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::internal::value::string_of;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::{self};
use featureops_proto::{Collection, Name};
use prost_types::value::Kind;
use serde_json::{Value as Json, json};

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
}

impl Inlining<'_, '_> {
    /// The environment's id, if rules are written with the operators of [`super::extension`].
    pub(super) const fn extended_in(&self) -> Option<&str> {
        self.segments.extended_in
    }

    /// A segment condition as JsonLogic, or a boolean if it is constant. `None` if it is malformed.
    pub(super) fn condition(&self, given: &v1::Condition) -> Option<Json> {
        let contained = self.asked(given, 0)?;
        let fits = deep(&contained, 0) <= MAX_DEPTH;
        self.is_exact.set(self.is_exact.get() && fits);
        Some(signed(
            given,
            if fits { contained } else { Json::Bool(false) },
        ))
    }

    /// Whether the unit is in any of the segments, ignoring negation.
    fn asked(&self, given: &v1::Condition, level: usize) -> Option<Json> {
        let mut found = Vec::with_capacity(given.values.len());
        for value in &given.values {
            let Some(Kind::StringValue(id)) = &value.kind else {
                return None;
            };
            found.push(self.contained(id, level)?);
        }
        Some(any(found))
    }

    fn contained(&self, id: &str, level: usize) -> Option<Json> {
        if level > limits::MAX_SEGMENT_LEVELS {
            return Some(Json::Bool(false));
        }
        let Some(segment) = self.segments.by_id.get(id) else {
            return Some(Json::Bool(false));
        };

        let mut clauses = Vec::with_capacity(segment.clauses.len());
        for clause in &segment.clauses {
            let mut conditions = Vec::with_capacity(clause.conditions.len());
            for given in &clause.conditions {
                conditions.push(match given.operator() {
                    Operator::InSegment | Operator::NotInSegment => {
                        signed(given, self.asked(given, level + 1)?)
                    }
                    _ => {
                        let condition = rules::condition(given, self)?;
                        match self.room.get().checked_sub(condition.to_string().len()) {
                            Some(room) => self.room.set(room),
                            None => {
                                self.is_exact.set(false);
                                return Some(Json::Bool(false));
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

fn signed(given: &v1::Condition, contained: Json) -> Json {
    match (given.operator(), contained) {
        (Operator::NotInSegment, Json::Bool(contained)) => Json::Bool(!contained),
        (Operator::NotInSegment, contained) => rules::not(contained),
        (_, contained) => contained,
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
