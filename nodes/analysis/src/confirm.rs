//! The test that confirms a segment of a result on new data, as `experiment run --confirm` and the console start it.

use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::{Condition, Experiment, NotableSegment, Segment, SegmentClause};
use featureops_text::format::key_of;
use featureops_text::rule::describe_clause;
use prost_types::Value;

use crate::run::{free_key, stem_of};

/// The value as a rule has it: dimensions keep numbers and truth as text.
#[must_use]
pub fn literal(value: &str) -> Value {
    let number = value.parse::<f64>().ok();
    let number = number.filter(|number| number.is_finite() && number.to_string() == value);
    match (number, value) {
        (Some(number), _) => number.into(),
        (None, "true" | "false") => (value == "true").into(),
        _ => value.into(),
    }
}

/// The sample does not say whether `5` was sent as a number or as text, so the condition takes both.
fn condition((attribute, value): (&String, &String)) -> Condition {
    let text = Value::from(value.as_str());
    let typed = literal(value);
    let (operator, values) = match value.as_str() {
        "" => (Operator::NotExists, Vec::new()),
        _ if text == typed => (Operator::Equals, vec![text]),
        _ => (Operator::In, vec![typed, text]),
    };
    Condition {
        attribute: attribute.clone(),
        operator: operator.into(),
        values,
        options: None,
    }
}

/// The conditions that select the segment's users.
#[must_use]
pub fn conditions_of(segment: &NotableSegment) -> Vec<Condition> {
    segment.attributes.iter().map(condition).collect()
}

/// The segment of the users who meet these conditions, and whether it must be created. A new one is named by its key alone.
#[must_use]
pub fn audience(conditions: Vec<Condition>, known: &[Segment]) -> (Segment, bool) {
    let stem = stem_of(&describe_clause(&conditions));
    let clauses = vec![SegmentClause { conditions }];
    let is_same = |segment: &&Segment| segment.clauses == clauses && segment.unit_count == 0;
    if let Some(same) = known.iter().find(is_same) {
        return (same.clone(), false);
    }

    let is_taken = |key: &str| known.iter().any(|segment| key_of(&segment.name) == key);
    let segment = Segment {
        name: free_key(&stem, is_taken),
        clauses,
        ..Segment::default()
    };
    (segment, true)
}

/// A new test with an earlier one's metrics, its durations, and its choice of users.
#[must_use]
pub fn repeated(earlier: &Experiment, new: Experiment) -> Experiment {
    Experiment {
        primary_metric: earlier.primary_metric.clone(),
        secondary_metrics: earlier.secondary_metrics.clone(),
        guardrails: earlier.guardrails.clone(),
        min_duration_seconds: earlier.min_duration_seconds,
        duration_seconds: earlier.duration_seconds,
        holdouts: earlier.holdouts.clone(),
        unit_attribute: earlier.unit_attribute.clone(),
        audience: earlier.audience.clone(),
        covariates: earlier.covariates.clone(),
        excluded_segments: earlier.excluded_segments.clone(),
        ..new
    }
}
