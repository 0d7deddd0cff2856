//! Feature level 6: holdouts that outlast a ship and follow a sign-in, closed enrollment, added metrics and caps.

use featureops_proto::log::entry::Command;
use featureops_proto::log::{self, Entry};
use featureops_proto::v1;

use crate::golden::{Golden, text};

#[test]
fn holdouts_closing_and_added_metrics_read_and_write_their_golden_bytes() {
    let mut golden = Golden::open("holdouts");
    let name = text("environments/production/experiments/e");
    let etag = text("e2");
    let add = vec![text("funnel")];
    let remove = vec![text("latency")];
    let change = log::ChangeAddedMetrics {
        name: name.clone(),
        add,
        remove,
        etag: etag.clone(),
    };

    let metric = Some(v1::Metric {
        cap_quantile: 0.99,
        ..Default::default()
    });

    let holdout_slots = vec![log::HoldoutSlotFact {
        holdout: text("q3"),
        user_hash: 1,
        slot: 2,
    }];

    let batches = vec![log::Batch {
        holdout_slots,
        ..Default::default()
    }];

    for (file, command) in [
        ("change_added_metrics", Command::ChangeAddedMetrics(change)),
        (
            "close_enrollment",
            Command::CloseEnrollment(log::CloseEnrollment { name, etag }),
        ),
        (
            "set_metric",
            Command::SetMetric(log::SetMetric {
                metric,
                ..Default::default()
            }),
        ),
        ("ingest", Command::Ingest(log::Ingest { batches })),
    ] {
        golden.keeps(
            file,
            &Entry {
                command: Some(command),
                ..Entry::default()
            },
        );
    }

    let held_variants = vec![v1::HeldVariant {
        holdout: text("q3"),
        basis_points: 1,
        variant: text("off"),
        experiment: text("e"),
        experiment_number: 2,
        follows_sign_in: true,
        shipped_variants: vec![text("on")],
        shipped_rules: vec![text("personalized-1")],
        unit_attribute: String::new(),
    }];

    golden.keeps(
        "flag",
        &log::FlagRecord {
            held_variants,
            ..Default::default()
        },
    );

    let experiment = log::ExperimentRecord {
        definition: Some(v1::Experiment {
            added_metrics: vec![text("funnel")],
            enrollment_close_time: Some(featureops_proto::timestamp(1_780_272_000_000)),
            ..Default::default()
        }),
        slots: vec![log::SlotRecord {
            cap: 3,
            caps_both_ways: true,
            ..Default::default()
        }],
        follows_sign_in: true,
        layer_by_targeting_key: true,
        ..Default::default()
    };

    golden.keeps("experiment", &experiment);
    let counts = Some(v1::EventCounts {
        missed: vec![4, 5],
        ..Default::default()
    });

    golden.keeps(
        "ledger",
        &log::LedgerRecord {
            counts,
            ..Default::default()
        },
    );

    let slots = log::HoldoutSlotsRecord {
        environment: text("production"),
        holdout: text("q3"),
        slots: vec![6; 10],
    };

    golden.keeps("slots", &slots);
    golden.has_nothing_else();
}
