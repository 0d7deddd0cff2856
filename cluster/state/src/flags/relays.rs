//! What the cluster keeps about relays, and the other additions to flag delivery at feature level 7.

use featureops_proto::internal::units::DAY_MS;
use featureops_proto::log::entry::Command as C;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{Condition, Flag, RelayStatus, Segment};
use prost_types::value::Kind;

use crate::learning::KEYLESS;
use crate::replay::levels;
use crate::store::{AggregateKind, Resource, WhenFull};

pub(crate) const LEVEL: u32 = levels::RELAYS;
/// From this feature level, a silent relay stays listed until it is removed, because it may still serve old rules.
pub(crate) const LASTING_LEVEL: u32 = levels::LASTING_RELAYS;
/// The trips that a relay's status names.
pub const MAX_TRIPS: usize = 200;

/// Evaluations that asked for another type than the flag has, by environment and flag.
pub const WRONG_TYPES: AggregateKind = AggregateKind {
    name: "wrong-types",
    level: LEVEL,
    ..KEYLESS
};

impl Resource for RelayStatus {
    const COLLECTION: &'static str = "relays";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 10_000;
    const MAX_BYTES: usize = 32 << 10;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;
    const RETENTION_MS: Option<i64> = Some(DAY_MS);
    const ESSENTIAL: bool = true;

    fn after_write(state: &mut crate::State, environment: &str, id: &str) {
        state.note_relay_status(environment, id);
    }
}

fn has_long_version(condition: &Condition) -> bool {
    use featureops_proto::v1::condition::Operator::{Greater, GreaterOrEqual, Less, LessOrEqual};
    let is_long = |text: &str| {
        text.split(['-', '+'])
            .next()
            .is_some_and(|core| core.matches('.').count() == 3)
    };
    matches!(
        condition.operator(),
        Less | LessOrEqual | Greater | GreaterOrEqual
    ) && condition
        .values
        .iter()
        .any(|value| matches!(&value.kind, Some(Kind::StringValue(text)) if is_long(text)))
}

/// Whether a command has a relay's token, a list as a flag's value, or a version of four parts.
pub(crate) fn needs_level(command: &C) -> bool {
    let of_flag = |flag: &Flag| {
        !flag.imported
            && flag
                .variants
                .values()
                .any(|variant_value| matches!(variant_value.kind, Some(Kind::ListValue(_))))
            || flag
                .rules
                .iter()
                .flat_map(|rule| &rule.conditions)
                .any(has_long_version)
    };

    let of_segment = |segment: &Segment| {
        segment
            .clauses
            .iter()
            .flat_map(|clause| &clause.conditions)
            .any(has_long_version)
    };

    match command {
        C::CreateToken(create) => create.token.iter().any(|token| {
            token
                .roles()
                .any(|role| matches!(role, Role::Relay | Role::Load))
        }),
        C::SetFlag(set) => set.flag.iter().any(of_flag),
        C::SetSegment(set) => set.segment.iter().any(of_segment),
        C::ImportFlags(import) => {
            let mut segments = import
                .imported_segments
                .iter()
                .flat_map(|imported_segment| &imported_segment.set)
                .flat_map(|set_segment| &set_segment.segment);

            import.flags.iter().any(of_flag)
                || segments.any(of_segment)
                || import
                    .imported_segments
                    .iter()
                    .any(|imported_segment| !imported_segment.kept.is_empty())
        }
        C::CreateSchedule(create) => {
            crate::access::changes::scheduled_flag(create).is_some_and(of_flag)
        }
        _ => false,
    }
}
