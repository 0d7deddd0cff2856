//! Commands and snapshot formats of generic storage, and the stored resources.

use featureops_proto::log::{self, Entry, entry::Command};
use featureops_proto::v1::{Experiment, ExperimentAnalysis, ExperimentSummary};
use featureops_state::store::{delete_record, put_record};

use crate::golden::{Golden, text};

#[test]
fn storage_reads_and_writes_its_golden_bytes() {
    let mut golden = Golden::open("store");
    let summary = ExperimentSummary {
        name: text("environments/production/summaries/e"),
        experiment: Some(Experiment { flag: text("checkout"), ..Default::default() }),
        analysis: Some(ExperimentAnalysis { alpha: 0.05, ..Default::default() }),
        analysis_unavailable: text("reason"),
        served_variant: text("on"),
        archived: true,
    };
    let points = vec![log::AggregatePoint { labels: vec![text("a")], time_ms: 60_000, values: vec![1.5] }];
    let batch =
        log::AddAggregates { kind: text("usage"), producer: text("p"), sequence: 2, points: points.clone() };
    let chunk = log::PutBlobChunk { digest: text("ab"), size: 3, offset: 2, data: vec![1] };
    for (name, command) in [
        ("put_summary", put_record("production", "e", &summary, "r7")),
        ("delete_record", delete_record::<ExperimentSummary>("production", "e", "r7")),
        ("put_blob_chunk", Command::PutBlobChunk(chunk)),
        ("add_aggregates", Command::AddAggregates(batch)),
    ] {
        golden.keeps(name, &Entry { command: Some(command), ..Entry::default() });
    }
    let record = log::StoredRecord {
        environment: text("production"),
        id: text("e"),
        value: vec![1],
        version: 2,
        position: 3,
        create_ms: 4,
        update_ms: 5,
        blobs: vec![text("ab")],
    };
    golden.keeps("record", &record);
    golden.keeps("blob", &log::StoredBlob { size: 3, data: vec![1], update_ms: 4 });
    golden.keeps("period", &log::StoredPeriod { start_ms: 60_000, points, dropped: 2 });
    golden.has_nothing_else();
}
