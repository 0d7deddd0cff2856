//! Static analysis of conditions and segments: whether they never or always match.
//!
//! A segment's result follows from its clauses and list, and a segment condition's from its segments,
//! recursively. The analysis is conservative: anything undetermined is `Sometimes`.

use std::collections::BTreeMap;

use featureops_proto::v1::condition::Operator as Op;
use featureops_proto::v1::{Condition, Segment};

use super::{key_of, shadow};
use crate::flagd::asked;

/// Maximum segment depth followed. The state machine allows less.
const LEVELS_MAX: usize = 32;

/// Whether something matches never, sometimes or always.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Nature {
    /// Never, with the reason.
    Never(String),
    Always,
    Sometimes,
}

/// The natures of an environment's segments, by id.
#[derive(Debug, Default)]
pub struct Natures<'s>(BTreeMap<&'s str, Nature>);

impl<'s> Natures<'s> {
    pub fn of(segments: &'s [Segment]) -> Self {
        let all = segments
            .iter()
            .map(|segment| (key_of(&segment.name), segment))
            .collect();
        let mut natures = Self::default();
        for segment in segments {
            natures.settle(key_of(&segment.name), &all, LEVELS_MAX);
        }
        natures
    }

    /// Resolves referenced segments first. A cycle, which the state machine rejects, ends at the depth limit.
    fn settle(&mut self, id: &'s str, all: &BTreeMap<&'s str, &'s Segment>, levels: usize) {
        if levels == 0 || self.0.contains_key(id) {
            return;
        }
        let Some(segment) = all.get(id) else {
            return;
        };
        for condition in segment.clauses.iter().flat_map(|clause| &clause.conditions) {
            for other in asked(condition) {
                self.settle(other, all, levels - 1);
            }
        }
        let nature = self.segment(segment);
        self.0.insert(id, nature);
    }

    /// The result for a segment id.
    pub fn get(&self, id: &str) -> &Nature {
        self.0.get(id).unwrap_or(&Nature::Sometimes)
    }

    fn segment(&self, segment: &Segment) -> Nature {
        let clauses: Vec<Nature> = segment
            .clauses
            .iter()
            .map(|clause| self.clause(&clause.conditions))
            .collect();
        if clauses.contains(&Nature::Always) || self.one_or_the_other(segment) {
            return Nature::Always;
        }
        if segment.unit_count > 0 || clauses.contains(&Nature::Sometimes) {
            return Nature::Sometimes;
        }
        Nature::Never(match clauses.is_empty() {
            true => "is empty: it has no clauses and no listed users".to_owned(),
            false => "is empty: no clause can match and it has no listed users".to_owned(),
        })
    }

    /// Whether two clauses of one condition each are a condition and its negation.
    fn one_or_the_other(&self, segment: &Segment) -> bool {
        let alone: Vec<&Condition> = segment
            .clauses
            .iter()
            .filter_map(|clause| {
                let mut deciding = clause
                    .conditions
                    .iter()
                    .filter(|condition| self.condition(condition) != Nature::Always);
                let first = deciding.next()?;
                let is_alone = deciding.next().is_none();
                is_alone.then_some(first)
            })
            .collect();
        alone
            .iter()
            .enumerate()
            .any(|(at, one)| alone.iter().skip(at + 1).any(|other| negates(one, other)))
    }

    /// The result for a conjunction of conditions.
    pub fn clause(&self, conditions: &[Condition]) -> Nature {
        for (at, condition) in conditions.iter().enumerate() {
            if let Nature::Never(why) = self.condition(condition) {
                return Nature::Never(format!("condition {at} never matches: {why}"));
            }
        }
        if let Some(places) = shadow::contradiction(conditions) {
            let places: Vec<String> = places.iter().map(ToString::to_string).collect();
            return Nature::Never(format!(
                "conditions {} contradict each other",
                listed(&places)
            ));
        }
        if self.deciding(conditions).is_empty() {
            Nature::Always
        } else {
            Nature::Sometimes
        }
    }

    /// The conditions that do not always hold.
    pub fn deciding(&self, conditions: &[Condition]) -> Vec<Condition> {
        conditions
            .iter()
            .filter(|condition| self.condition(condition) != Nature::Always)
            .cloned()
            .collect()
    }

    fn condition(&self, condition: &Condition) -> Nature {
        let nobody = |nature: &&Nature| matches!(nature, Nature::Never(_));
        let found: Vec<&Nature> = asked(condition).map(|id| self.get(id)).collect();
        match condition.operator() {
            Op::Equals | Op::In if condition.values.is_empty() => {
                Nature::Never("it has no values".to_owned())
            }
            Op::NotEquals | Op::NotIn if condition.values.is_empty() => Nature::Always,
            Op::InSegment if found.contains(&&Nature::Always) => Nature::Always,
            Op::InSegment if found.iter().all(nobody) => {
                let ids: Vec<String> = asked(condition).map(str::to_owned).collect();
                Nature::Never(format!("no user is in {}", listed(&ids)))
            }
            Op::NotInSegment if found.contains(&&Nature::Always) => {
                Nature::Never("one of these segments matches all users".to_owned())
            }
            Op::NotInSegment if found.iter().all(nobody) => Nature::Always,
            _ => Nature::Sometimes,
        }
    }
}

/// Whether one holds exactly where the other does not.
fn negates(one: &Condition, other: &Condition) -> bool {
    let pair = |one: Op, other: Op| {
        matches!(
            (one, other),
            (Op::Equals, Op::NotEquals)
                | (Op::In, Op::NotIn)
                | (Op::Exists, Op::NotExists)
                | (Op::InSegment, Op::NotInSegment)
        )
    };
    let from = one.operator();
    let to = other.operator();
    one.attribute == other.attribute
        && (pair(from, to) || pair(to, from))
        && featureops_rules::conditions::same_values(&one.values, &other.values)
}

/// `a`, `a and b`, `a, b and c`.
fn listed(words: &[String]) -> String {
    match words.split_last() {
        Some((last, [])) => last.clone(),
        Some((last, rest)) => format!("{} and {last}", rest.join(", ")),
        None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::SegmentClause;
    use featureops_text::rule::parse_clause;

    use super::*;

    fn segment(id: &str, clauses: &[&str], unit_count: u64) -> Segment {
        let clauses = clauses.iter().map(|text| SegmentClause {
            conditions: parse_clause(text).unwrap(),
        });
        let name = format!("environments/p/segments/{id}");
        Segment {
            name,
            clauses: clauses.collect(),
            unit_count,
            ..Segment::default()
        }
    }

    #[test]
    fn detects_segments_that_match_no_one_or_everyone() {
        let segments = [
            segment(
                "against",
                &["x = \"a\" and x = \"b\"", "n > 5 and n < 3"],
                0,
            ),
            segment("against-listed", &["x = \"a\" and x = \"b\""], 1),
            segment("bare", &[], 0),
            segment("below", &["in-segment(against, bare)"], 0),
            segment("either", &["x = \"a\"", "x != \"a\""], 0),
            segment(
                "far-below",
                &["in-segment(below)", "in-segment(against) and y = 1"],
                0,
            ),
            segment("nearly", &["x = \"a\" and y = 1", "x != \"a\""], 0),
            segment("not-everybody", &["not in-segment(either)"], 0),
            segment("not-nobody", &["not in-segment(far-below)"], 0),
            segment("some", &["x = \"a\" and x = \"b\"", "x = \"a\""], 0),
        ];

        let natures = Natures::of(&segments);
        let of = |id: &str| match natures.get(id) {
            Nature::Never(_) => "never",
            Nature::Always => "always",
            Nature::Sometimes => "sometimes",
        };

        for id in ["against", "bare", "below", "far-below", "not-everybody"] {
            assert_eq!(of(id), "never", "{id}");
        }
        for id in ["either", "not-nobody"] {
            assert_eq!(of(id), "always", "{id}");
        }
        for id in ["against-listed", "nearly", "some", "nothing-of-this-name"] {
            assert_eq!(of(id), "sometimes", "{id}");
        }

        // A cycle yields no finding.
        let circle = [
            segment("a", &["in-segment(b)"], 0),
            segment("b", &["in-segment(a)"], 0),
        ];

        assert_eq!(*Natures::of(&circle).get("a"), Nature::Sometimes);
    }

    #[test]
    fn a_reason_names_the_location() {
        let segments = [segment("bare", &[], 0)];
        let natures = Natures::of(&segments);
        let why = |text: &str| match natures.clause(&parse_clause(text).unwrap()) {
            Nature::Never(why) => why,
            other => format!("{other:?}"),
        };

        assert_eq!(
            why("a = 1 and in-segment(bare)"),
            "condition 1 never matches: no user is in bare"
        );

        assert_eq!(
            why("a = 1 and b = 1 and a = 2"),
            "conditions 0 and 2 contradict each other"
        );

        assert_eq!(
            why("a in [1, 2] and a != 1 and a != 2"),
            "conditions 0, 1 and 2 contradict each other"
        );

        assert_eq!(why("a in [1, 2] and a != 1"), "Sometimes");
        let empty = Condition {
            operator: Op::In.into(),
            attribute: "a".to_owned(),
            values: vec![],
            options: None,
        };

        assert!(matches!(
            natures.clause(std::slice::from_ref(&empty)),
            Nature::Never(_)
        ));

        let unless = Condition {
            operator: Op::NotIn.into(),
            ..empty
        };

        assert_eq!(natures.clause(&[unless]), Nature::Always);
    }
}
