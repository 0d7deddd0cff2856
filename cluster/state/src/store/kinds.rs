//! The registered kinds of records and aggregates.
//!
//! Their limits and validation are part of the state machine: changing those of a released kind needs a feature level.

use super::AggregateKind;
use super::resource::RecordKind;

pub const RECORDS: &[RecordKind] = &[
    RecordKind::of::<featureops_proto::v1::ExperimentSummary>(),
    RecordKind::of::<featureops_proto::v1::MemoryImport>(),
    RecordKind::of::<featureops_proto::v1::Uplift>(),
    RecordKind::of::<featureops_proto::v1::Model>(),
    RecordKind::of::<featureops_proto::v1::Guard>(),
    RecordKind::of::<featureops_proto::v1::GuardOwner>(),
    RecordKind::of::<featureops_proto::v1::GuardHealth>(),
    RecordKind::of::<featureops_proto::v1::GuardModel>(),
    RecordKind::of::<featureops_proto::v1::Incident>(),
    RecordKind::of::<featureops_proto::v1::IncidentEvent>(),
    RecordKind::of::<featureops_proto::v1::TelemetrySettings>(),
    RecordKind::of::<featureops_proto::v1::Campaign>(),
    RecordKind::of::<featureops_proto::v1::Webhook>(),
    RecordKind::of::<featureops_proto::v1::WebhookEvent>(),
    RecordKind::of::<featureops_proto::v1::WebhookCursor>(),
    RecordKind::of::<featureops_proto::v1::CleanupDecision>(),
    RecordKind::of::<featureops_proto::v1::FinishedRollout>(),
    RecordKind::of::<featureops_proto::v1::CodeScan>(),
    RecordKind::of::<featureops_proto::log::ConnectorCheckpoint>(),
    RecordKind::of::<featureops_proto::v1::StaleReport>(),
    RecordKind::of::<featureops_proto::v1::ContextSample>(),
    RecordKind::of::<featureops_proto::v1::HistorySettings>(),
    RecordKind::of::<featureops_proto::log::HistoryPart>(),
    RecordKind::of::<featureops_proto::log::HistoryProgress>(),
    RecordKind::of::<featureops_proto::log::HistoryCheck>(),
    RecordKind::of::<featureops_proto::log::ChangeRecord>(),
    RecordKind::of::<featureops_proto::v1::ChangePolicy>(),
    RecordKind::of::<featureops_proto::v1::HistorySums>(),
    RecordKind::of::<featureops_proto::v1::LoadedEvent>(),
    RecordKind::of::<featureops_proto::v1::GuardSettings>(),
    RecordKind::of::<featureops_proto::v1::ExperimentGuard>(),
    RecordKind::of::<featureops_proto::v1::GateSums>(),
    #[cfg(test)]
    RecordKind::of::<super::tests::Note>(),
    #[cfg(test)]
    RecordKind::of::<super::tests::Event>(),
];

pub const AGGREGATES: &[&AggregateKind] = &[
    &crate::guards::OUTCOMES,
    &crate::guards::BUCKETS,
    &crate::guards::OTHER_FLAGS,
    &crate::guards::SEGMENTS,
    &crate::guards::USERS,
    &crate::guards::HISTORY,
    &crate::guards::series::SUMS,
    &crate::guards::series::BY_USER,
    &crate::guards::series::BLOCKS,
    &crate::guards::series::RANGES,
    &crate::guards::series::FORECASTS,
    &crate::learning::USAGE,
    &crate::learning::UNKNOWN_KEYS,
    &crate::learning::TRAFFIC,
    &crate::telemetry::TOTALS,
    &crate::telemetry::SEGMENTS,
    &crate::telemetry::BUCKETS,
    &crate::telemetry::LOGS,
    &crate::telemetry::HOURLY,
    &crate::telemetry::RECEIVED,
    &crate::learning::USERS,
    &crate::learning::KEYLESS,
    &crate::learning::FREQUENT_KEYS,
    &crate::guards::series::LARGE_USERS,
    &crate::guards::series::ROUTES,
    #[cfg(test)]
    &super::tests::LATENCY,
];
