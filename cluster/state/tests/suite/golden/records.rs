//! What a snapshot's sections hold, one message at a time, every field of it set: a number that moves or a type that
//! changes shows in the bytes. A field that is added does not compile here until a further file holds it.

mod cluster;
mod decisions;
mod experiments;
mod flags;
mod ledgers;
mod liveness;

use std::collections::BTreeMap;

use cluster::*;
use decisions::*;
use experiments::*;
use featureops_proto::log::{
    ClusterMember, ClustersRecord, EnvironmentRecord, ExperimentRecord, FlagHistoryRecord,
    FlagRecord, FrozenRecord, GenerationRecord, HeaderRecord, HeldRecord, HoldoutRecord,
    LayerRecord, LedgerRecord, MarkRecord, MemberRecord, MembersRecord, MetricRecord,
    OversightRecord, OwnerRecord, PairRecord, ProducerRecord, ReceiptKey, RememberedRecord,
    RequestRecord, RestoredRecord, ScheduleRecord, SegmentRecord, SegmentUnitsRecord, ShardRecord,
    SideRecord, SlotRecord, TokenRecord,
};
use featureops_proto::v1;
use flags::*;
use ledgers::*;
use liveness::liveness;
use prost::Message as _;
use prost_types::{Timestamp, Value, value};

use crate::golden::{Golden, replies, text};

const ENVIRONMENT: &str = "production";
const FLAG: &str = "environments/production/flags/checkout";
const EXPERIMENT: &str = "environments/production/experiments/checkout-button";
const DECISION: &str = "environments/production/decisions/3";

#[test]
fn every_record_reads_and_writes_its_golden_bytes() {
    let mut golden = Golden::open("records");
    golden.keeps("header", &header());
    golden.keeps("flag", &flag());
    golden.keeps("environment", &environment());
    golden.keeps("segment", &segment());
    golden.keeps("segment_units", &segment_units());
    golden.keeps("flag_history", &flag_history());
    golden.keeps(
        "flag_history_shortened",
        &FlagHistoryRecord {
            shortened: 3,
            ..flag_history()
        },
    );

    golden.keeps("metric", &metric());
    golden.keeps("experiment", &experiment());
    golden.keeps("experiment_in_layer", &experiment_in_layer());
    golden.keeps("experiment_given_growth", &experiment_given_growth());
    golden.keeps("layer", &layer());
    golden.keeps("holdout", &holdout());
    golden.keeps("flag_sticky", &flag_sticky());
    golden.keeps("flag_draws", &flag_draws());
    golden.keeps("flag_clocks", &flag_clocks());
    golden.keeps("schedule", &schedule());
    golden.keeps("token", &token());
    golden.keeps("flag_history", &flag_history());
    golden.keeps("metric", &metric());
    golden.keeps("experiment", &experiment());
    golden.keeps("experiment_ramp", &experiment_ramp());
    golden.keeps("generation", &generation());
    golden.keeps("slot", &slot());
    golden.keeps("pair", &pair());
    golden.keeps("owner", &owner());
    golden.keeps("oversight", &oversight());
    golden.keeps("producer", &producer());
    golden.keeps("remembered", &remembered());
    golden.keeps("request", &request());
    golden.keeps(
        "request_sent",
        &RequestRecord {
            sent_hash: Some(0xfeed),
            ..request()
        },
    );

    golden.keeps("held", &held());
    golden.keeps("held_at", &held_at());
    golden.keeps("ledger", &ledger());
    golden.keeps("mark", &mark());
    golden.keeps("frozen", &frozen());
    golden.keeps(
        "frozen_shares",
        &FrozenRecord {
            sample_ratio: Some(sample_ratio()),
            ..frozen()
        },
    );

    golden.keeps("experiment_shares", &experiment_shares());
    golden.keeps("decision_shares", &decision_shares());
    golden.keeps("shard", &shard());
    golden.keeps("side", &side());
    golden.keeps("audit", &audit());
    golden.keeps("audit_facts", &audit_facts());
    golden.keeps("decision", &decision());
    golden.keeps("decision_ramp", &decision_ramp());
    let restored = RestoredRecord {
        from_cluster: text("b"),
        position: 900,
        receipt_key_id: Some(1),
    };

    golden.keeps(
        "header_restored",
        &HeaderRecord {
            feature_level: 2,
            restored: Some(restored),
            ..header()
        },
    );

    golden.keeps("backup", &crate::golden::entries::backup());
    golden.keeps(
        "header_budgets",
        &HeaderRecord {
            budgets: Some(budgets()),
            ..header()
        },
    );

    golden.keeps("ledger_folded", &ledger_compacted());
    golden.keeps(
        "clusters",
        &ClustersRecord {
            experiment: 3,
            sums: vec![vec![1, 2], Vec::new()],
        },
    );

    golden.keeps(
        "shard_packed",
        &ShardRecord {
            rows: Vec::new(),
            packed_rows: vec![7, 8],
            ..shard()
        },
    );

    golden.keeps("decision_thinned", &decision_thinned());
    golden.keeps("members", &members());
    golden.keeps("liveness", &liveness());
    golden.has_nothing_else();
}

fn at(seconds: i64) -> Timestamp {
    Timestamp {
        seconds,
        nanos: 250_000_000,
    }
}

fn value(text: &str) -> Value {
    Value {
        kind: Some(value::Kind::StringValue(text.to_owned())),
    }
}

fn ada() -> v1::Principal {
    v1::Principal {
        kind: v1::principal::Kind::Human as i32,
        id: text("ada"),
        verified: true,
    }
}

fn levels() -> v1::AutonomyLevels {
    v1::AutonomyLevels {
        growth: v1::AutonomyLevel::A2Recommend as i32,
        protection: v1::AutonomyLevel::A4Bounded as i32,
    }
}
