//! The registered kinds of records and aggregates.
//!
//! Their limits and validation are part of the state machine: changing those of a released kind needs a feature level.

use super::AggregateKind;
use super::resource::RecordKind;

pub const RECORDS: &[RecordKind] = &[
    RecordKind::of::<featureops_proto::v1::ExperimentSummary>(),
    #[cfg(test)]
    RecordKind::of::<super::tests::Note>(),
    #[cfg(test)]
    RecordKind::of::<super::tests::Event>(),
];

pub const AGGREGATES: &[&AggregateKind] = &[
    #[cfg(test)]
    &super::tests::LATENCY,
];
