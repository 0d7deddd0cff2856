//! What feature level 5 adds: edits of drafts, salts, follow-up and phases.

use featureops_proto::log::entry::Command;
use featureops_proto::log::{self, Entry};
use featureops_proto::v1;

use crate::golden::{Golden, text};

#[test]
fn phases_and_drafts_read_and_write_their_golden_bytes() {
    let mut golden = Golden::open("phases");
    let name = text("environments/production/experiments/e");
    let experiment = Some(v1::Experiment {
        name: name.clone(),
        ..Default::default()
    });

    let metric = Some(v1::Metric {
        whole_experiment_window: true,
        ..Default::default()
    });

    let unverified_receipt = Some(log::ReceiptFact {
        experiment: 1,
        arm: 2,
        generation: 3,
        minute: 4,
    });

    let outcomes = vec![log::OutcomeFact {
        millisecond: 5,
        unverified_receipt,
        ..Default::default()
    }];

    for (file, command) in [
        (
            "update_experiment",
            Command::UpdateExperiment(log::UpdateExperiment {
                experiment,
                etag: text("e1"),
                ..Default::default()
            }),
        ),
        (
            "discard_experiment",
            Command::DiscardExperiment(log::DiscardExperiment {
                name,
                etag: text("e2"),
            }),
        ),
        (
            "set_allocation",
            Command::SetAllocation(log::SetAllocation {
                new_users_only: true,
                ..Default::default()
            }),
        ),
        (
            "set_metric",
            Command::SetMetric(log::SetMetric {
                metric,
                ..Default::default()
            }),
        ),
        (
            "ingest",
            Command::Ingest(log::Ingest {
                batches: vec![log::Batch {
                    outcomes,
                    ..Default::default()
                }],
            }),
        ),
    ] {
        golden.keeps(
            file,
            &Entry {
                command: Some(command),
                ..Entry::default()
            },
        );
    }

    let optimizer = Some(log::OptimizerRecord {
        salt: text("experiment:1:"),
        reserved_salt: text("holdout:2:"),
        reserved_buckets: 3,
        sticky: true,
        window_minutes: 4,
        ..Default::default()
    });

    golden.keeps(
        "experiment",
        &log::ExperimentRecord {
            optimizer,
            discarded: true,
            ..Default::default()
        },
    );

    let counts = Some(v1::EventCounts {
        events: vec![1],
        unmatched: vec![2],
        negative_slots: 3,
        ahead_of_exposure: 4,
        conflicts: Default::default(),
        lost_links: Default::default(),
        links_thinned: false,
        shared_device_users: Default::default(),
        missed: Vec::new(),
    });

    let follow_up = Some(v1::FollowUpInputs {
        window_minutes: 5,
        limit_seconds: Some(0),
        end_ms: 6,
        counts: counts.clone(),
    });

    let arms = vec![v1::ArmMoments {
        primary_events: 7,
        primary_by_age: vec![8, 9],
        ..Default::default()
    }];

    let inputs = Some(v1::DecisionInputs {
        strata: vec![v1::Stratum {
            arms,
            ..Default::default()
        }],
        optimizer: Some(v1::OptimizerInputs {
            follow_up,
            ..Default::default()
        }),
        ..Default::default()
    });

    let ledger = log::LedgerRecord {
        frozen: vec![log::FrozenRecord {
            counts: counts.clone(),
            ..Default::default()
        }],
        counts,
        phases: vec![log::PhaseRecord {
            start_ms: 10,
            ended_by: text("trip"),
            inputs,
        }],
        previous_arms: Some(log::PreviousArmsRecord {
            parts: 11,
            users: vec![12],
            moved: 13,
        }),
        ..Default::default()
    };

    golden.keeps("ledger", &ledger);
    golden.has_nothing_else();
}
