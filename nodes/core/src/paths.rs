//! Classifies a request by its path: whether it streams, is large, or depends on the cluster's state.

use crate::replication::freshness::ABOUT_NODE;

/// OFREP's server-sent events.
pub const OFREP_EVENTS: &str = "/ofrep/v1/events";
const CONSOLE_EVENTS: &str = "/console/events";

/// The telemetry receivers: OTLP metrics, logs and traces over HTTP, Prometheus remote write, and OTLP over gRPC.
pub const TELEMETRY: [&str; 7] = [
    "/v1/metrics",
    "/v1/logs",
    "/v1/traces",
    "/api/v1/write",
    "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export",
    "/opentelemetry.proto.collector.logs.v1.LogsService/Export",
    "/opentelemetry.proto.collector.trace.v1.TraceService/Export",
];

/// Segment's HTTP tracking API. Its libraries use the long forms, and browsers the short ones.
pub const SEGMENT: [&str; 15] = [
    "/v1/batch",
    "/v1/track",
    "/v1/identify",
    "/v1/alias",
    "/v1/page",
    "/v1/screen",
    "/v1/group",
    "/v1/import",
    "/v1/b",
    "/v1/t",
    "/v1/i",
    "/v1/a",
    "/v1/p",
    "/v1/s",
    "/v1/g",
];
const STREAM_QUERY: &str = "/featureops.v1.HistoryService/StreamQuery";

/// Streaming methods, which may run for as long as the caller wants.
const STREAMING: &[&str] = &[
    "/featureops.v1.AdministrationService/TailAudit",
    "/featureops.v1.BackupService/StreamBackup",
    "/featureops.v1.EvaluationService/EvaluateStream",
    "/featureops.v1.ExperimentService/WatchExperimentStatus",
    "/featureops.v1.Insights/AnalyzeExperiment",
    "/featureops.v1.FactService/StreamFacts",
    "/featureops.v1.HistoryService/ExportUsers",
    "/featureops.v1.RelayService/WatchRules",
    STREAM_QUERY,
    "/grpc.health.v1.Health/Watch",
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
    "/flagd.evaluation.v1.Service/EventStream",
    "/flagd.evaluation.v2.Service/EventStream",
    "/flagd.sync.v1.FlagSyncService/SyncFlags",
    OFREP_EVENTS,
    CONSOLE_EVENTS,
    "/featureops.v1.OverviewService/WatchRevision",
];

/// The client-streaming ones.
pub const CALLER_STREAMS: &[&str] = &[
    "/featureops.v1.EvaluationService/EvaluateStream",
    EVENT_STREAM,
    STREAM_QUERY,
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];

/// Bulk methods, which may be queued behind others.
pub const BULK: &[&str] = &[
    "/featureops.v1.EnvironmentService/ImportFlags",
    "/featureops.v1.FactService/ReportExposures",
    "/featureops.v1.FactService/ReportOutcomes",
    "/featureops.v1.RelayService/ReportRelay",
    "/featureops.v1.SegmentService/UpdateSegmentUnits",
    "/featureops.v1.TrackingService/ReportActivity",
    "/v1/batch",
    EVENT_STREAM,
    PLAN_FILE,
];

/// The method whose request has all definitions of an environment.
pub const PLAN_FILE: &str = "/featureops.v1.ChangeService/PlanFile";

/// A long stream that is useless unless it completes.
pub const STREAM_BACKUP: &str = "/featureops.v1.BackupService/StreamBackup";

/// Methods that use more memory than their request: batches waiting for the log, and responses about all
/// flags.
pub const HOLDING: &[&str] = &[
    EVENT_STREAM,
    "/featureops.v1.EvaluationService/EvaluateAll",
    "/flagd.evaluation.v1.Service/ResolveAll",
    "/ofrep/v1/evaluate/flags",
    "/ofrep/v1/evaluate/flags/",
];
const EVENT_STREAM: &str = "/featureops.v1.FactService/StreamFacts";

/// A gRPC method's path: its service has a package.
pub fn is_method(path: &str) -> bool {
    path != "/openapi.json"
        && path
            .split('/')
            .nth(1)
            .is_some_and(|service| service.contains('.'))
}

/// Whether it streams, one way or both.
pub fn streams(path: &str) -> bool {
    STREAMING.contains(&path)
}

/// Whether a request depends on the cluster's state or tokens. All do, except those about this node or for
/// joining a cluster.
pub fn rests_on_state(path: &str) -> bool {
    match path.strip_prefix("/featureops.v1.") {
        Some(method) => !ABOUT_NODE.contains(&method),
        None => {
            is_telemetry(path)
                || ["/flagd.", "/ofrep/", "/v1/", "/beacon/"]
                    .iter()
                    .any(|prefix| path.starts_with(prefix))
        }
    }
}

/// Whether it fetches or evaluates flags, in any protocol.
pub fn evaluates(path: &str) -> bool {
    [
        "/ofrep/",
        "/featureops.v1.EvaluationService/",
        "/flagd.",
        "/featureops.v1.RelayService/",
    ]
    .iter()
    .any(|prefix| path.starts_with(prefix))
}

/// Whether a path is one of the telemetry receivers.
#[must_use]
pub fn is_telemetry(path: &str) -> bool {
    TELEMETRY.contains(&path)
}

/// Whether a path belongs to Segment's API.
#[must_use]
pub fn is_segment(path: &str) -> bool {
    let path = path.strip_suffix('/').unwrap_or(path);
    SEGMENT.contains(&path)
        || [BEACON, SOURCE_CONFIG].contains(&path)
        || path.starts_with(PIXEL)
        || project_key(path).is_some()
}

/// Where RudderStack's browser library sends beacons, and loads its settings.
pub const BEACON: &str = "/beacon/v1/batch";
pub const SOURCE_CONFIG: &str = "/sourceConfig";
/// Starts the addresses of Segment's tracking pixel.
pub const PIXEL: &str = "/v1/pixel/";

/// The write key in the address of the settings of Segment's browser library.
#[must_use]
pub fn project_key(path: &str) -> Option<&str> {
    path.strip_prefix("/v1/projects/")?
        .strip_suffix("/settings")
        .filter(|key| !key.contains('/'))
}

/// Whether the path belongs to the console.
pub fn is_console(path: &str) -> bool {
    path == "/console" || path.starts_with("/console/")
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn every_streaming_method_is_listed() {
        let descriptors =
            prost_types::FileDescriptorSet::decode(featureops_proto::DESCRIPTORS).unwrap();
        let mut methods = 0;
        let mut about_node = 0;
        for file in &descriptors.file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    assert_eq!(
                        streams(&path),
                        method.client_streaming() || method.server_streaming(),
                        "{path}"
                    );

                    assert_eq!(
                        CALLER_STREAMS.contains(&path.as_str()),
                        method.client_streaming(),
                        "{path}"
                    );

                    methods += 1;
                    about_node += usize::from(!rests_on_state(&path));
                }
            }
        }

        assert!(methods > 30);
        assert_eq!(about_node, ABOUT_NODE.len(), "each of them is a method");
    }
}
