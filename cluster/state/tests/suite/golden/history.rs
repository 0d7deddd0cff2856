//! Links and the event history.

use featureops_proto::log;
use featureops_proto::v1::HistorySettings;

use crate::golden::{Golden, text};

#[test]
fn the_history_reads_and_writes_its_golden_bytes() {
    let mut golden = Golden::open("store/history");
    let events = log::EventLog {
        replacing_load: 0,
        contents: Vec::new(),
        source: log::event_log::Source::Segment.into(),
        names: vec![log::event_log::Name {
            name: text("order"),
            kept: vec![text("a")],
            not_kept: vec![text("b")],
        }],
        name_of: vec![0],
        users: vec![1],
        anonymous: vec![2],
        times_ms: vec![3],
        values: vec![4.5],
        receipts: vec![6],
        properties: text("{}"),
        property_bytes: vec![2],
        ids: Vec::new(),
        is_load: false,
    };

    let batch = log::Batch {
        exposures: vec![log::ExposureFact {
            second: 1,
            anonymous_hash: 2,
            user_hash: 3,
            attributes: text("{}"),
            ..Default::default()
        }],
        outcomes: vec![log::OutcomeFact {
            anonymous_hash: 4,
            ..Default::default()
        }],
        links: vec![log::LinkFact {
            anonymous_hash: 5,
            user_hash: 6,
            ..Default::default()
        }],
        events: Some(events.clone()),
        origins: vec![7],
        message_ids: vec![8],
        from_browser: true,
        flag_prefix: text("web-"),
        held_out: vec![log::HeldOutFact {
            experiment: 9,
            holdout: text("q3"),
            user_hash: 10,
            time_ms: 11,
            attributes: text("{}"),
            account_hash: 0,
        }],
        groups: vec![log::GroupFact {
            attribute: 12,
            hash: 13,
            index: 14,
        }],
        ..Default::default()
    };

    golden.keeps("batch", &batch);
    let identity = log::HistoryIdentity {
        experiment: 1,
        phase: 2,
        arm: 3,
        allocation_version: 4,
        user_hash: 5,
        unit_hash: 6,
        time_ms: 7,
        attributes: text("{}"),
        holdout: text("q3"),
        is_link: true,
        environment: text("production"),
        is_device: true,
    };

    let events = vec![log::history_entry::Events {
        environment: text("production"),
        log: Some(events),
    }];

    golden.keeps(
        "entry",
        &log::HistoryEntry {
            position: 8,
            events,
            identities: vec![identity],
        },
    );

    let erasures = vec![log::HistoryErasure {
        environment: text("production"),
        user_hash: 1,
        position: 2,
        sequence: 3,
    }];

    golden.keeps(
        "header",
        &log::HistoryHeader {
            recording: true,
            start_ms: 4,
            stop_ms: 5,
            erasures,
        },
    );

    let part = log::HistoryPart {
        first_sequence: 1,
        last_sequence: 2,
        first_ms: 3,
        last_ms: 4,
        pending: true,
        root: text("s3://data"),
        files: [(text("events"), 5)].into(),
        events: 6,
        min_event_ms: 7,
        max_event_ms: 8,
        gaps: vec![log::history_part::Gap {
            start_ms: 9,
            end_ms: 10,
            lost: 11,
            cause: text("full"),
        }],
    };

    golden.keeps("part", &part);
    let progress = log::HistoryProgress {
        deleted_ms: 1,
        deleted_cause: text("old"),
        erased_position: 2,
        flush_sequence: 3,
        error: text("full"),
        lost: 4,
    };

    golden.keeps("progress", &progress);
    let settings = HistorySettings {
        enabled: true,
        url: text("s3://data"),
        retention_days: 1,
        max_bytes: 2,
        keep: vec![text("coupon")],
        clickhouse_url: text("http://clickhouse"),
        clickhouse_path: text("history"),
        no_keep: Vec::new(),
    };

    golden.keeps("settings", &settings);
    golden.has_nothing_else();
}
