//! What the front knows of a request by its path alone: whether it streams, brings or holds much, or rests on the cluster's state.

use crate::fronts::sse::EVENTS;
use crate::replication::freshness::ABOUT_NODE;

/// Methods whose answer may take as long as the caller wants: they stream, one way or both.
const STREAMING: &[&str] = &[
    "/featureops.v1.AdministrationService/TailAudit",
    "/featureops.v1.BackupService/StreamBackup",
    "/featureops.v1.EvaluationService/EvaluateStream",
    "/featureops.v1.ExperimentService/WatchExperimentStatus",
    "/featureops.v1.Insights/AnalyzeExperiment",
    "/featureops.v1.FactService/StreamFacts",
    "/grpc.health.v1.Health/Watch",
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
    "/flagd.evaluation.v1.Service/EventStream",
    "/flagd.evaluation.v2.Service/EventStream",
    "/flagd.sync.v1.FlagSyncService/SyncFlags",
    EVENTS,
    super::console::EVENTS,
    "/featureops.v1.OverviewService/WatchRevision",
];

/// Those of them whose caller streams.
pub(crate) const CALLER_STREAMS: &[&str] = &[
    "/featureops.v1.EvaluationService/EvaluateStream",
    STREAM_FACTS,
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];

/// Methods that bring much at once, and may wait while others go first.
pub(crate) const BULK: &[&str] = &[
    "/featureops.v1.EnvironmentService/ImportFlags",
    "/featureops.v1.FactService/ReportExposures",
    "/featureops.v1.FactService/ReportOutcomes",
    "/featureops.v1.SegmentService/UpdateSegmentUnits",
    "/featureops.v1.TrackingService/ReportActivity",
    STREAM_FACTS,
];

/// Its answer takes as long as a backup does, and is worth nothing unless it is whole.
pub(crate) const STREAM_BACKUP: &str = "/featureops.v1.BackupService/StreamBackup";

/// Methods that hold more than their request: batches that wait for the log, and answers about all flags while they are made.
pub(crate) const HOLDING: &[&str] = &[
    STREAM_FACTS,
    "/featureops.v1.EvaluationService/EvaluateAll",
    "/flagd.evaluation.v1.Service/ResolveAll",
    "/ofrep/v1/evaluate/flags",
    "/ofrep/v1/evaluate/flags/",
];
const STREAM_FACTS: &str = "/featureops.v1.FactService/StreamFacts";

/// A gRPC method's path: its service has a package.
pub(crate) fn is_method(path: &str) -> bool {
    path != "/openapi.json" && path.split('/').nth(1).is_some_and(|service| service.contains('.'))
}

/// Whether it streams, one way or both.
pub(crate) fn streams(path: &str) -> bool {
    STREAMING.contains(&path)
}

/// Whether an answer rests on the cluster's state, or lets in by its tokens: all but what is about this node, or lets it into a cluster.
pub(crate) fn rests_on_state(path: &str) -> bool {
    match path.strip_prefix("/featureops.v1.") {
        Some(method) => !ABOUT_NODE.contains(&method),
        None => {
            crate::telemetry::receivers::owns(path)
                || ["/flagd.", "/ofrep/", "/v1/"].iter().any(|front| path.starts_with(front))
        }
    }
}

/// Whether it asks for flags or their answers, by any protocol.
pub(crate) fn evaluates(path: &str) -> bool {
    ["/featureops.v1.EvaluationService/", "/flagd.", "/ofrep/"].iter().any(|front| path.starts_with(front))
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn every_method_that_streams_is_known_to() {
        let descriptors = prost_types::FileDescriptorSet::decode(featureops_proto::DESCRIPTORS).unwrap();
        let (mut methods, mut about_node) = (0, 0);
        for file in &descriptors.file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    assert_eq!(
                        streams(&path),
                        method.client_streaming() || method.server_streaming(),
                        "{path}"
                    );
                    assert_eq!(CALLER_STREAMS.contains(&path.as_str()), method.client_streaming(), "{path}");
                    methods += 1;
                    about_node += usize::from(!rests_on_state(&path));
                }
            }
        }
        assert!(methods > 30);
        assert_eq!(about_node, ABOUT_NODE.len(), "each of them is a method");
    }
}
