//! Snapshot records of flags and their environments, segments and schedules.

use featureops_proto::log::{Draw, Draws, Forgotten, StageClock};

use super::*;

/// The definition as a client may set it; what is output only is kept beside it.
pub fn flag_definition() -> v1::Flag {
    let split = v1::Split {
        variants: vec![
            v1::WeightedVariant {
                variant: text("blue"),
                weight_basis_points: 2_500,
            },
            v1::WeightedVariant {
                variant: text("red"),
                weight_basis_points: 7_500,
            },
        ],
        ..v1::Split::default()
    };

    let condition = |operator: v1::condition::Operator, values| v1::Condition {
        attribute: text("country"),
        operator: operator as i32,
        values,
        options: None,
    };

    v1::Flag {
        name: text(FLAG),
        r#type: v1::ValueType::String as i32,
        variants: BTreeMap::from([(text("blue"), value("#00f")), (text("red"), value("#f00"))]),
        default_variant: Some(text("blue")),
        safe_variant: Some(text("blue")),
        rules: vec![
            v1::Rule {
                id: text("eu"),
                conditions: vec![
                    condition(v1::condition::Operator::In, vec![value("DE"), value("FR")]),
                    condition(v1::condition::Operator::Exists, Vec::new()),
                ],
                serve: Some(v1::rule::Serve::Variant(text("blue"))),
                name: String::new(),
            },
            v1::Rule {
                id: text("rest"),
                conditions: Vec::new(),
                serve: Some(v1::rule::Serve::Split(split)),
                name: String::new(),
            },
        ],
        disabled: true,
        description: text("the button"),
        owner: text("shop"),
        tags: vec![text("web"), text("q3")],
        stale_after_seconds: 600,
        ..v1::Flag::default()
    }
}

pub fn flag() -> FlagRecord {
    FlagRecord {
        environment: text(ENVIRONMENT),
        flag: text("checkout"),
        definition: Some(flag_definition()),
        flag_version: 7,
        definition_version: 5,
        archived: true,
        create_ms: 1_780_272_000_000,
        update_ms: 1_780_272_060_000,
        trip: Some(v1::Trip {
            reason: text("smoke"),
            time: Some(at(1_780_272_060)),
            principal: Some(ada()),
            decision: text(DECISION),
        }),
        autonomy: Some(levels()),
        experiment: 3,
        held_variants: Vec::new(),
        rollout: None,
        origin: None,
        cool_down_until_ms: 1_780_272_120_000,
        guard: None,
        ..Default::default()
    }
}

pub fn environment() -> EnvironmentRecord {
    EnvironmentRecord {
        environment: text(ENVIRONMENT),
        definition: Some(crate::golden::entries::environment()),
        version: 3,
        update_ms: 1_780_272_060_000,
        ..Default::default()
    }
}

pub fn schedule() -> ScheduleRecord {
    let changed = v1::Flag {
        default_variant: Some(text("red")),
        ..v1::Flag::default()
    };

    let paths = vec![text("default_variant")];
    ScheduleRecord {
        environment: text(ENVIRONMENT),
        schedule: text("launch"),
        definition: Some(v1::Schedule {
            flag: text("checkout"),
            time: Some(at(1_780_272_120)),
            description: text("the launch"),
            action: Some(v1::schedule::Action::Change(v1::ScheduledChange {
                base: None,
                flag: Some(changed),
                update_mask: Some(prost_types::FieldMask { paths }),
            })),
            ..v1::Schedule::default()
        }),
        state: v1::schedule::State::Failed as i32,
        reason: text("flag.default_variant: not among the flag's variants"),
        author: Some(ada()),
        flag_version: 7,
        create_ms: 1_780_272_000_000,
        finish_ms: 1_780_272_120_500,
        finish_position: 41,
        version: 2,
        ..Default::default()
    }
}

pub fn flag_history() -> FlagHistoryRecord {
    let set = v1::FlagVersionRecord {
        flag_version: 1,
        change: text("set"),
        principal: Some(ada()),
        time: Some(at(1_780_272_000)),
        definition: Some(flag_definition()),
        ..Default::default()
    };

    let trip = v1::FlagVersionRecord {
        flag_version: 2,
        change: text("trip"),
        principal: Some(ada()),
        time: Some(at(1_780_272_060)),
        decision: text(DECISION),
        ..Default::default()
    };

    FlagHistoryRecord {
        environment: text(ENVIRONMENT),
        flag: text("checkout"),
        versions: vec![set.encode_to_vec().into(), trip.encode_to_vec().into()],
        ..FlagHistoryRecord::default()
    }
}

/// A split that keeps its map.
pub fn flag_sticky() -> FlagRecord {
    let entry = |variant, weight_basis_points| v1::WeightedVariant {
        variant: text(variant),
        weight_basis_points,
    };

    let runs = [(0, 2_000), (1, 7_000), (0, 1_000)].map(|(arm, length)| v1::Run { arm, length });
    let split = v1::Split {
        variants: vec![entry("blue", 3_000), entry("red", 7_000)],
        sticky: true,
        runs: runs.into(),
        attribute: String::new(),
        hashing: None,
    };

    let rule = v1::Rule {
        id: text("all"),
        conditions: Vec::new(),
        serve: Some(v1::rule::Serve::Split(split)),
        name: String::new(),
    };

    FlagRecord {
        definition: Some(v1::Flag {
            rules: vec![rule],
            ..flag_definition()
        }),
        ..flag()
    }
}

/// The off variant, a draw and an audience rule.
pub fn flag_draws() -> FlagRecord {
    let last = flag_sticky().definition.unwrap().rules.remove(0);
    let Some(v1::rule::Serve::Split(order)) = last.serve.clone() else {
        panic!("the rule has no split")
    };
    let draw = Draw {
        last: Some(last),
        orders: vec![order],
        behind: vec![text("eu")],
        ..Draw::default()
    };

    FlagRecord {
        definition: Some(v1::Flag {
            off_variant: Some(text("red")),
            ..v1::Flag::default()
        }),
        draws: Some(Draws {
            draws: vec![draw],
            earlier_default: text("blue"),
        }),
        audience_rules: BTreeMap::from([(text("others"), 3)]),
        ..FlagRecord::default()
    }
}

/// The clocks of a stage and of a ramp that has left the rules, an audience's earlier variant, and what was forgotten.
pub fn flag_clocks() -> FlagRecord {
    let ramp = v1::Ramp {
        variant: text("red"),
        otherwise: text("blue"),
        start_time: Some(at(1_780_272_000)),
        end_time: Some(at(1_780_279_200)),
        start_basis_points: 100,
        end_basis_points: Some(9_000),
        clock: Some(v1::RampClock {
            stop_time: Some(at(1_780_275_600)),
            delay_seconds: 60,
        }),
    };
    let draw = Draw {
        earlier_variant: text("red"),
        ..Draw::default()
    };

    FlagRecord {
        stage_clock: Some(StageClock {
            stage_ms: 1_780_272_000_000,
            stop_ms: 1_780_275_600_000,
            delay_ms: 60_000,
        }),
        absent_ramps: vec![ramp],
        draws: Some(Draws {
            draws: vec![draw],
            ..Draws::default()
        }),
        forgotten: Some(Forgotten {
            draws: 1,
            bucket_orders: 2,
            ramp_clocks: 3,
        }),
        ..FlagRecord::default()
    }
}

pub fn segment() -> SegmentRecord {
    SegmentRecord {
        environment: text(ENVIRONMENT),
        segment: text("staff"),
        definition: Some(crate::golden::entries::segment()),
        version: 4,
        definition_version: 2,
        units_version: 3,
        create_ms: 1_780_272_000_000,
        update_ms: 1_780_272_060_000,
        ..Default::default()
    }
}

/// The bytes inside are another matter: `sections.rs` reads them.
pub fn segment_units() -> SegmentUnitsRecord {
    SegmentUnitsRecord {
        environment: text(ENVIRONMENT),
        segment: text("staff"),
        units: vec![1, 2, 3],
    }
}
