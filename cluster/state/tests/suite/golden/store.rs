//! Commands and snapshot formats of generic storage, and the stored resources.

use featureops_proto::log::entry::Command;
use featureops_proto::log::{self, Entry};
use featureops_proto::v1::{self, Experiment, ExperimentAnalysis, ExperimentSummary};
use featureops_state::store::{delete_record, put_record};

use crate::golden::{Golden, text};

#[test]
fn storage_reads_and_writes_its_golden_bytes() {
    let mut golden = Golden::open("store");
    let summary = ExperimentSummary {
        name: text("environments/production/summaries/e"),
        experiment: Some(Experiment {
            flag: text("checkout"),
            ..Default::default()
        }),
        analysis: Some(ExperimentAnalysis {
            alpha: 0.05,
            ..Default::default()
        }),
        analysis_unavailable: text("reason"),
        served_variant: text("on"),
        archived: true,
        ..Default::default()
    };

    let points = vec![log::AggregatePoint {
        labels: vec![text("a")],
        time_ms: 60_000,
        values: vec![1.5],
    }];

    let batch = log::AddAggregates {
        kind: text("usage"),
        producer: text("p"),
        sequence: 2,
        points: points.clone(),
    };

    let chunk = log::PutBlobChunk {
        digest: text("ab"),
        size: 3,
        offset: 2,
        data: vec![1],
    };

    for (name, command) in [
        ("put_summary", put_record("production", "e", &summary, "r7")),
        (
            "delete_record",
            delete_record::<ExperimentSummary>("production", "e", "r7"),
        ),
        ("put_blob_chunk", Command::PutBlobChunk(chunk)),
        ("add_aggregates", Command::AddAggregates(batch)),
    ] {
        golden.keeps(
            name,
            &Entry {
                command: Some(command),
                ..Entry::default()
            },
        );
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
    golden.keeps(
        "blob",
        &log::StoredBlob {
            size: 3,
            data: vec![1],
            update_ms: 4,
        },
    );

    golden.keeps(
        "period",
        &log::StoredPeriod {
            start_ms: 60_000,
            points,
            dropped: 2,
        },
    );

    golden.has_nothing_else();
}

#[test]
fn memory_records_read_and_write_their_golden_bytes() {
    let mut golden = Golden::open("store/memory");
    let effects = vec![v1::MemoryEffect {
        metric: text("m"),
        lift: 0.5,
        standard_error: 0.25,
        ..Default::default()
    }];

    let import = v1::MemoryImport {
        entries: vec![v1::MemoryEntry {
            id: text("e"),
            effects,
            ..Default::default()
        }],
        benchmark: true,
    };

    let uplift = v1::Uplift {
        name: text("environments/production/experiments/e"),
        options: Some(v1::UpliftOptions {
            cost: 0.5,
            ..Default::default()
        }),
        run: Some(v1::TrainingRun::default()),
        report: Some(v1::UpliftReport {
            qini: 0.25,
            ..Default::default()
        }),
        flag: text("checkout"),
        ..Default::default()
    };

    let summary = ExperimentSummary {
        flag_description: text("description"),
        flag_tags: vec![text("tag")],
        variant_values: [(text("on"), true.into())].into(),
        segment_baselines: vec![v1::SegmentBaseline {
            users: 2,
            ..Default::default()
        }],
        ..Default::default()
    };

    let conclusion = v1::ExperimentConclusion {
        conclusion: text("shipped"),
        learned: text("fewer steps sell more"),
    };

    let search_model = v1::SearchModel {
        enabled: true,
        hub: text("https://hub.example"),
        ..Default::default()
    };

    for (name, command) in [
        (
            "search_model",
            put_record(
                featureops_state::store::CLUSTER,
                "built-in",
                &search_model,
                "",
            ),
        ),
        ("import", put_record("production", "a", &import, "")),
        ("uplift", put_record("production", "e", &uplift, "")),
        ("summary", put_record("production", "e", &summary, "")),
        ("conclusion", put_record("production", "e", &conclusion, "")),
    ] {
        golden.keeps(
            name,
            &Entry {
                command: Some(command),
                ..Entry::default()
            },
        );
    }

    golden.has_nothing_else();
}

#[test]
fn learning_records_read_and_write_their_golden_bytes() {
    let mut golden = Golden::open("store/learning");
    let time = featureops_proto::timestamp_if_set(60_000);
    let model = v1::Model {
        name: text("models/stale"),
        serving_version: 2,
        versions: vec![v1::ModelVersion {
            digest: text("ab"),
            ..Default::default()
        }],
        last_run: Some(v1::TrainingRun::default()),
        schedule_paused: true,
        ..Default::default()
    };

    let cleanup = v1::CleanupDecision {
        flag: text("checkout"),
        action: v1::cleanup_decision::Action::Keep.into(),
        time,
        features: vec![1.5],
        reason: text("reason"),
    };

    let rollout = v1::FinishedRollout {
        flag: text("checkout"),
        end_time: time,
        failed: true,
        revenue_loss: Some(0.25),
        change: text("{}"),
    };

    let scan = v1::CodeScan {
        references: [(text("checkout"), v1::CodeReferences::default())].into(),
        dynamic_keys: 2,
        ..Default::default()
    };

    let report = v1::StaleReport {
        flags: vec![v1::StaleAssessment::default()],
        totals: [(text("review"), 1_u32)].into(),
        model_version: 2,
        create_time: time,
        ..Default::default()
    };

    let sample = v1::ContextSample {
        attributes: vec![text("country")],
        disabled: true,
        sampled_users: 2,
        ..Default::default()
    };

    for (name, command) in [
        ("model", put_record("", "stale", &model, "")),
        ("cleanup", put_record("production", "a", &cleanup, "")),
        ("rollout", put_record("production", "a", &rollout, "")),
        ("scan", put_record("production", "a", &scan, "")),
        ("report", put_record("production", "a", &report, "")),
        ("sample", put_record("production", "a", &sample, "")),
    ] {
        golden.keeps(
            name,
            &Entry {
                command: Some(command),
                ..Entry::default()
            },
        );
    }

    golden.has_nothing_else();
}

#[test]
fn harmed_users_read_and_write_their_golden_bytes() {
    let mut golden = Golden::open("store/harmed");
    let side = v1::harmed_users::Side {
        requests: 9,
        bad_requests: 5,
        harmed_users: 4,
        sum: 5.0,
    };

    let counts = v1::HarmedUsers {
        rule: Some(v1::GuardRule::default()),
        variant: text("on"),
        share: 0.25,
        control: Some(side),
        treated: Some(side),
        from_ms: 1,
        until_ms: 2,
        may_be_cold: true,
        route: Some(v1::GuardReading::default()),
    };

    let command = Some(put_record("production", "a", &counts, ""));
    golden.keeps(
        "harmed_users",
        &Entry {
            command,
            ..Entry::default()
        },
    );

    golden.has_nothing_else();
}
