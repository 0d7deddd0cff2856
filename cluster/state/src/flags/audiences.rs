//! Compares audiences by the form of their conditions. Entries of every feature level depend on the answers.

use featureops_proto::v1::Condition;
use featureops_proto::v1::condition::Operator;

/// Whether whoever meets `narrow` is known to meet `wide`: it is the same condition, or lists fewer values.
pub(crate) fn implies(narrow: &Condition, wide: &Condition) -> bool {
    let is_list = |condition: &Condition| {
        matches!(condition.operator(), Operator::Equals | Operator::In)
            && condition.options.is_none()
    };
    let lists_fewer = is_list(narrow)
        && is_list(wide)
        && narrow.attribute == wide.attribute
        && narrow
            .values
            .iter()
            .all(|value| wide.values.contains(value));
    narrow == wide || lists_fewer
}

/// Whether the `wide` conditions hold for everyone who meets the `narrow` ones. Replay depends on it, so it must not get cleverer.
pub(crate) fn covers(wide: &[Condition], narrow: &[Condition]) -> bool {
    wide.iter()
        .all(|wanted| narrow.iter().any(|given| implies(given, wanted)))
}

pub(crate) fn same_audience(one: &[Condition], other: &[Condition]) -> bool {
    covers(one, other) && covers(other, one)
}
