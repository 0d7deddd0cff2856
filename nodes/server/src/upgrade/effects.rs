//! What an upgrade changes in this cluster.

use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::upgrade_effect::Kind;
use featureops_proto::v1::{Condition, UpgradeEffect};
use featureops_proto::{Collection, Name};
use featureops_state::{ROLLING_LEVEL, State};
use prost_types::value::Kind as Value;

use crate::services::inbox::environments;

/// Whether releases before 0.1.5 matched the condition for fewer users. They compared `currentTime` with a date only if
/// the caller sent it, and told the targeting keys `42` and `"42"` apart.
fn is_wider(condition: &Condition) -> bool {
    use Operator::{
        Contains, EndsWith, Greater, GreaterOrEqual, Less, LessOrEqual, Matches, StartsWith,
    };
    let is_date = |value: &prost_types::Value| matches!(&value.kind, Some(Value::StringValue(text)) if text.len() == "2026-01-01".len());
    match (condition.attribute.as_str(), condition.operator()) {
        ("currentTime", Less | LessOrEqual | Greater | GreaterOrEqual) => {
            condition.values.iter().any(is_date)
        }
        ("targetingKey", Less | LessOrEqual | Greater | GreaterOrEqual) => true,
        ("targetingKey", StartsWith | EndsWith | Contains | Matches) => true,
        _ => false,
    }
}

/// The names of an environment's flags and segments that have such a condition.
fn with_wider_conditions(state: &State, environment: &str) -> Vec<String> {
    let flags = state
        .environment_flags(environment)
        .filter(|record| {
            let rules = record.definition.iter().flat_map(|flag| &flag.rules);
            !record.archived && rules.flat_map(|rule| &rule.conditions).any(is_wider)
        })
        .map(|record| Name::format(environment, Collection::Flags, &record.flag));

    let segments = state
        .environment_segments(environment)
        .filter(|record| {
            let clauses = record
                .definition
                .iter()
                .flat_map(|segment| &segment.clauses);
            clauses.flat_map(|clause| &clause.conditions).any(is_wider)
        })
        .map(|record| Name::format(environment, Collection::Segments, &record.segment));

    flags.chain(segments).collect()
}

/// The effects, in the order of their kinds.
pub fn of(state: &State) -> Vec<UpgradeEffect> {
    let mut effects = state.upgrade_effects();
    let from_level = state
        .recent_upgrade()
        .map_or(state.feature_level(), |upgrade| upgrade.from_level);

    if from_level < ROLLING_LEVEL {
        let names = environments(state, "", usize::MAX)
            .into_iter()
            .flat_map(|environment| with_wider_conditions(state, &environment));
        effects.extend(names.map(|name| UpgradeEffect {
            kind: Kind::WiderCondition.into(),
            name,
        }));
    }

    effects.sort_by_key(|effect| effect.kind);
    effects
}
