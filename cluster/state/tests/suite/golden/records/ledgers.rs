//! Snapshot records of ledgers and waiting outcomes.

use super::*;

pub fn stratum() -> v1::Stratum {
    v1::Stratum {
        generation: 2,
        start_minute: 120,
        minutes: 60,
        arms: vec![v1::ArmMoments {
            units: 10,
            slots: vec![v1::SlotMoments {
                sum: Some(v1::Int128::new(-5)),
                squares: Some(v1::Int128::new(1 << 70)),
                with_units: None,
            }],
            cross: vec![v1::Int128::new(3)],
            clusters: 0,
            units_squared: 0,
            ..Default::default()
        }],
        ..Default::default()
    }
}

/// Moments of clusters, and half of the hash space.
pub fn ledger_compacted() -> LedgerRecord {
    let mut compacted = stratum();
    let arm = &mut compacted.arms[0];
    arm.clusters = 9;
    arm.units_squared = 12;
    arm.slots[0].with_units = Some(v1::Int128::new(-7));
    let frozen = FrozenRecord {
        strata: vec![compacted.clone()],
        kept_parts: 128,
        thinned: 390,
        ..frozen()
    };

    LedgerRecord {
        strata: vec![compacted],
        frozen: vec![frozen],
        folded: true,
        kept_parts: 128,
        thinned: 390,
        ..ledger()
    }
}

pub fn held() -> HeldRecord {
    HeldRecord {
        unit: 0xabcd,
        metric: 2,
        value: -1_250,
        minute: 29_671_201,
        since_ms: 1_780_272_060_000,
        joined: true,
        position: 0,
        anonymous_hash: Default::default(),
        group_hash: Default::default(),
        groups: Default::default(),
        second: Default::default(),
        untrusted: Default::default(),
    }
}

pub fn held_at() -> HeldRecord {
    HeldRecord {
        position: 40,
        ..held()
    }
}

pub fn mark() -> MarkRecord {
    MarkRecord {
        unit: 0xabcd,
        since_ms: 1_780_272_060_000,
        arm: 1,
    }
}

pub fn frozen() -> FrozenRecord {
    FrozenRecord {
        position: 12,
        log_time_ms: 1_780_272_060_000,
        strata: vec![stratum()],
        marked: vec![0, 1],
        crossed: 2,
        lost: 3,
        rows: 400,
        sample_ratio: None,
        kept_parts: 0,
        thinned: 0,
        ..Default::default()
    }
}

pub fn ledger() -> LedgerRecord {
    LedgerRecord {
        experiment: 3,
        base_minute: 29_671_200,
        rows: 400,
        crossed: 2,
        marked: vec![0, 1],
        lost: 3,
        verdicts: BTreeMap::from([
            (v1::Verdict::Counted as i32, 390),
            (v1::Verdict::WaitingFull as i32, 1),
        ]),
        strata: vec![stratum()],
        dirty: true,
        frozen: vec![frozen()],
        fresh_marks: vec![mark()],
        released: true,
        folded: false,
        kept_parts: 0,
        thinned: 0,
        covariates_missing: Vec::new(),
        ..Default::default()
    }
}

pub fn side() -> SideRecord {
    SideRecord {
        hash: 0xab_cdef,
        arm: 1,
        minute: 61,
        generation: 2,
        seen: 0b101,
        twice: true,
    }
}

/// The bytes inside are another matter: `sections.rs` reads them.
pub fn shard() -> ShardRecord {
    ShardRecord {
        experiment: 3,
        shard: 255,
        rows: vec![1, 2, 3],
        entries: vec![vec![4, 5], Vec::new(), vec![6]],
        side: vec![side()],
        packed_rows: Vec::new(),
    }
}
