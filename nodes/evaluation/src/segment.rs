//! Segments: reusable groups of units that flags can target.
//!
//! ```text
//!   condition IN_SEGMENT beta ──> clauses, each a list of conditions (which may reference other segments)
//!                             └─> list: is the unit's keyed hash on it?
//! ```
//!
//! Each segment is evaluated at most once per flag evaluation, and at most [`limits::MAX_SEGMENTS_ASKED`]
//! are, so evaluation terminates even with cycles. The state machine allows neither cycles nor more levels
//! than are followed here. A segment beyond the limits does not match. Without the right unit key a list
//! cannot be read, and there is no result.
//!
//! Lists are shared, never copied. [`UnitList`] documents their layout.

use std::sync::Arc;

use featureops_proto::internal::cut::Cut;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::{self, ExplainStep};
use featureops_proto::{Collection, Name};
use prost_types::value::Kind;

use crate::compile::Conditions;
use crate::condition::{Condition, Test};
use crate::context::{Context, Path};
use crate::evaluate::{KEPT, all_hold};
use crate::explain::{Trace, step};
use crate::limits;
use crate::refusal::{CompileError, Outcome, refused, within};
use crate::size::weigh_conditions;
use crate::snapshot::Snapshot;

/// The attribute index of a segment condition.
const NO_ATTRIBUTE: u32 = u32::MAX;

/// The keyed hashes of a list's units: a power of two of sorted shards, indexed by the hashes' leading bits.
#[derive(Debug, Clone)]
pub struct UnitList {
    shards: Arc<[Arc<[u64]>]>,
    unit_key_id: u64,
}

impl UnitList {
    /// Wraps hashes made with the key of this id. If the shards have another layout, lookups may miss.
    #[must_use]
    pub const fn new(shards: Arc<[Arc<[u64]>]>, unit_key_id: u64) -> Self {
        Self {
            shards,
            unit_key_id,
        }
    }

    fn holds(&self, hash: u64) -> bool {
        let bits = self.shards.len().max(1).ilog2();
        let at = hash.checked_shr(64 - bits).map_or(0, |at| at as usize);
        self.shards
            .get(at)
            .is_some_and(|shard| shard.binary_search(&hash).is_ok())
    }

    fn len(&self) -> usize {
        self.shards.iter().map(|shard| shard.len()).sum()
    }
}

/// A segment as evaluation reads it.
#[derive(Debug)]
pub struct CompiledSegment {
    id: Box<str>,
    fingerprint: u64,
    update_ms: i64,
    /// The number of conditions in each clause.
    clauses: Box<[usize]>,
    pub(crate) conditions: Box<[Condition]>,
    pub(crate) attributes: Box<[Path]>,
    list: Option<UnitList>,
}

impl CompiledSegment {
    /// Its id in its environment.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The fingerprint of its membership, set by the publisher. Referenced segments have their own.
    #[must_use]
    pub const fn face(&self) -> u64 {
        self.fingerprint
    }

    /// Sets the fingerprint.
    #[must_use]
    pub fn with_face(self, fingerprint: u64) -> Self {
        Self {
            fingerprint,
            ..self
        }
    }

    /// Log time of the last change to it or its list, in Unix milliseconds; 0 if unknown.
    #[must_use]
    pub const fn update_ms(&self) -> i64 {
        self.update_ms
    }

    /// Sets the time of its last change.
    #[must_use]
    pub fn with_update_ms(self, update_ms: i64) -> Self {
        Self { update_ms, ..self }
    }

    /// The ids of the segments that it references.
    pub fn segments(&self) -> impl Iterator<Item = &str> {
        self.conditions.iter().flat_map(Condition::segments)
    }

    pub(crate) const fn has_list(&self) -> bool {
        self.list.is_some()
    }

    /// A segment whose stored clauses do not compile, as from another release. Only its list applies.
    #[must_use]
    pub fn unusable(id: &str, list: Option<UnitList>) -> Self {
        let clauses = Box::default();
        let conditions = Box::default();
        let attributes = Box::default();
        Self {
            id: id.into(),
            fingerprint: 0,
            update_ms: 0,
            clauses,
            conditions,
            attributes,
            list,
        }
    }
}

/// Whether the definition can be served.
///
/// # Errors
/// The first thing that is wrong.
pub fn check_segment(segment: &v1::Segment) -> Result<(), CompileError> {
    compile_segment(segment, None).map(|_| ())
}

/// Resolves a segment.
///
/// # Errors
/// The first thing that is wrong.
pub fn compile_segment(
    segment: &v1::Segment,
    list: Option<UnitList>,
) -> Result<CompiledSegment, CompileError> {
    let name = match Name::parse(&segment.name, Collection::Segments) {
        Ok(name) => name,
        Err(error) => return refused("name", &segment.name, error),
    };

    check_size(segment)?;
    within(
        "clauses",
        segment.clauses.len(),
        limits::MAX_CLAUSES,
        "clauses",
    )?;

    let mut conditions = Conditions::default();
    let mut clauses = Vec::with_capacity(segment.clauses.len());
    for (at, clause) in segment.clauses.iter().enumerate() {
        let path = format!("clauses[{at}].conditions");
        if clause.conditions.is_empty() {
            return refused(
                path,
                0,
                "a clause needs a condition; to match all users, use a rule without a segment",
            );
        }

        clauses.push(conditions.add(&clause.conditions, &path)?);
    }

    Ok(CompiledSegment {
        id: name.id.into(),
        fingerprint: 0,
        update_ms: 0,
        clauses: clauses.into(),
        conditions: conditions.all.into(),
        attributes: conditions.attributes.into(),
        list,
    })
}

fn check_size(segment: &v1::Segment) -> Outcome<()> {
    let mut bytes = segment.description.len() + segment.owner.len();
    bytes += segment.tags.iter().map(|tag| tag.len() + 16).sum::<usize>();
    for (at, clause) in segment.clauses.iter().enumerate() {
        bytes += weigh_conditions(&clause.conditions, || format!("clauses[{at}].conditions"))?;
    }
    if bytes > limits::MAX_SEGMENT_BYTES {
        let max = limits::MAX_SEGMENT_BYTES;
        let hint = format_args!(
            "a definition has at most {max} bytes; put users on the list, or split the segment"
        )
        .to_string();
        return refused("segment", bytes, hint);
    }
    Ok(())
}

/// A condition about segments.
pub(crate) fn condition(given: &v1::Condition, path: &str) -> Outcome<Condition> {
    if !given.attribute.is_empty() {
        let message = "a segment condition applies to the whole context: leave the attribute empty";
        return refused(format_args!("{path}.attribute"), &given.attribute, message);
    }

    let values = format!("{path}.values");
    within(&values, given.values.len(), limits::MAX_VALUES, "segments")?;
    if given.values.is_empty() {
        return refused(values, 0, "list at least one segment");
    }
    let one = |(nth, value): (usize, &prost_types::Value)| {
        let path = format!("{values}[{nth}]");
        let Some(Kind::StringValue(id)) = &value.kind else {
            return refused(
                path,
                crate::refusal::kind_name(value),
                "a segment id must be a string",
            );
        };

        match Name::parse(
            &Name::format("e", Collection::Segments, id),
            Collection::Segments,
        ) {
            Ok(_) => Ok(Box::from(id.as_str())),
            Err(error) => refused(path, id, error),
        }
    };

    let ids = given
        .values
        .iter()
        .enumerate()
        .map(one)
        .collect::<Outcome<Box<[Box<str>]>>>()?;

    let test = match given.operator() {
        Operator::NotInSegment => Test::NotInSegment(ids),
        _ => Test::InSegment(ids),
    };

    Ok(Condition {
        attribute: NO_ATTRIBUTE,
        test,
    })
}

impl Condition {
    /// The segments that it references.
    pub(crate) fn segments(&self) -> impl Iterator<Item = &str> {
        let ids = match &self.test {
            Test::InSegment(ids) | Test::NotInSegment(ids) => ids.as_ref(),
            _ => &[],
        };
        ids.iter().map(AsRef::as_ref)
    }
}

/// Evaluates segment conditions.
pub(crate) trait Members {
    /// Whether the condition holds; `None` when it is about an attribute.
    fn ask(&mut self, test: &Test, trace: &mut impl Trace) -> Option<bool>;

    /// The time of the evaluation, if it has one.
    fn now_ms(&self) -> Option<i64>;
}

/// A no-op for flags without segment conditions.
pub(crate) struct NobodyAsks(pub(crate) i64);

impl Members for NobodyAsks {
    fn now_ms(&self) -> Option<i64> {
        Some(self.0)
    }

    #[inline(always)]
    fn ask(&mut self, _: &Test, _: &mut impl Trace) -> Option<bool> {
        None
    }
}

/// The memoized segment results of one evaluation.
pub(crate) struct Asking<'s, 'c> {
    snapshot: &'s Snapshot,
    environment: &'s str,
    context: &'c Context<'c>,
    found: [Option<(&'s CompiledSegment, bool)>; limits::MAX_SEGMENTS_ASKED],
    count: usize,
    level: usize,
    is_blind: bool,
    now_ms: Option<i64>,
}

impl<'s, 'c> Asking<'s, 'c> {
    pub(crate) fn new(
        snapshot: &'s Snapshot,
        environment: &'s str,
        context: &'c Context<'c>,
    ) -> Self {
        let found = [None; limits::MAX_SEGMENTS_ASKED];
        Self {
            snapshot,
            environment,
            context,
            found,
            count: 0,
            level: 0,
            is_blind: false,
            now_ms: None,
        }
    }

    pub(crate) const fn at(mut self, now_ms: i64) -> Self {
        self.now_ms = Some(now_ms);
        self
    }

    /// Whether an unreadable list was needed, so that the result may be wrong.
    pub(crate) const fn is_blind(&self) -> bool {
        self.is_blind
    }

    pub(crate) fn contains(&mut self, id: &str, trace: &mut impl Trace) -> bool {
        let say = |trace: &mut _, finding: &str| {
            Trace::step(trace, || step(format!("segment {id}"), finding, false));
            false
        };

        let Some(segment) = self.snapshot.segment(self.environment, id) else {
            return say(trace, "there is no such segment in this environment");
        };
        let known = self
            .found
            .iter()
            .take(self.count)
            .flatten()
            .find(|(other, _)| std::ptr::eq(*other, segment));

        if let Some((_, contained)) = known {
            return *contained;
        }

        // The first level does not count as a link.
        if self.level > limits::MAX_SEGMENT_LEVELS {
            return say(
                trace,
                "segments are nested too deeply; treated as not a member",
            );
        }

        let at = self.count;
        if at >= limits::MAX_SEGMENTS_ASKED {
            return say(trace, "too many nested segments; treated as not a member");
        }

        // Reserve its entry before evaluating it, so that a cycle finds it and does not match.
        self.count += 1;
        if let Some(place) = self.found.get_mut(at) {
            *place = Some((segment, false));
        }
        self.level += 1;
        let contained = self.asked(segment, trace);
        self.level -= 1;
        if let Some(place) = self.found.get_mut(at) {
            *place = Some((segment, contained));
        }
        contained
    }

    fn asked(&mut self, segment: &'s CompiledSegment, trace: &mut impl Trace) -> bool {
        let subject = || format!("segment {}", segment.id);
        let mut conditions = segment.conditions.as_ref();
        let mut kept = [None; KEPT];
        for (at, count) in segment.clauses.iter().enumerate() {
            let Some((clause_conditions, rest)) = conditions.split_at_checked(*count) else {
                break;
            };
            conditions = rest;
            let context = self.context;
            if all_hold(
                &segment.attributes,
                clause_conditions,
                context,
                &mut kept,
                self,
                trace,
            ) {
                trace.step(|| step(subject(), format!("member: clause {at} matches"), true));
                return true;
            }
        }

        let Some(list) = &segment.list else {
            trace.step(|| {
                step(
                    subject(),
                    "not a member: no clause matches and the list is empty",
                    false,
                )
            });

            return false;
        };

        if let Some(assumed) = self.context.assumed_lists {
            return assumed.contains(&segment.id());
        }
        let hashed = self.context.unit_hash();
        let contained =
            hashed.is_some_and(|(key, hash)| key == list.unit_key_id && list.holds(hash));
        self.is_blind |= match hashed {
            Some((key, _)) => key != list.unit_key_id,
            None => self.context.unit_id().is_some(),
        };

        trace.step(|| {
            let finding = match hashed {
                _ if contained => "member: the user is on the list".to_owned(),
                Some((key, _)) if key != list.unit_key_id => {
                    "unknown: the list was hashed with a different unit key than this node's"
                        .to_owned()
                }
                Some(_) => {
                    format!(
                        "not a member: no clause matches and the user is not on the list of {}",
                        list.len()
                    )
                }
                None if self.context.unit_id().is_some() => {
                    "unknown: this node has no unit key to read the list with".to_owned()
                }
                None => "not a member: no clause matches and the context has no targeting key"
                    .to_owned(),
            };

            step(subject(), finding, contained)
        });

        contained
    }
}

impl Members for Asking<'_, '_> {
    fn now_ms(&self) -> Option<i64> {
        self.now_ms
    }

    fn ask(&mut self, test: &Test, trace: &mut impl Trace) -> Option<bool> {
        let (ids, wanted) = match test {
            Test::InSegment(ids) => (ids, true),
            Test::NotInSegment(ids) => (ids, false),
            _ => return None,
        };
        let contained = ids.iter().any(|id| self.contains(id, trace));
        trace.step(|| {
            let named = Cut::new(ids.iter(), 8).joined(", ");
            let verdict = if contained == wanted {
                "holds"
            } else {
                "does not hold"
            };
            let finding = format!("{} {named} {verdict}", test.operator());
            step("condition", finding, contained == wanted)
        });
        Some(contained == wanted)
    }
}

/// Whether a context's unit is in a segment, with an explanation. The outer `None` means that the segment
/// does not exist, the inner that a list cannot be read.
#[must_use]
pub fn explain_segment(
    snapshot: &Snapshot,
    environment: &str,
    segment: &str,
    context: &Context<'_>,
) -> Option<(Option<bool>, Vec<ExplainStep>)> {
    snapshot.segment(environment, segment)?;
    let mut steps = Vec::new();
    let mut asking = Asking::new(snapshot, environment, context);
    let contained = asking.contains(segment, &mut steps);
    Some(((!asking.is_blind()).then_some(contained), steps))
}
