//! A native rule orders versions as people write them, and an exported rule does so as far as flagd can.

use featureops_evaluation::flagd::SyncForm;
use featureops_evaluation::internal::unpad_version_bounds;
use featureops_evaluation::{Context, Snapshot, compile, evaluate};
use featureops_proto::v1;
use featureops_proto::v1::condition::Operator;
use prost_types::{Struct, Value};
use serde_json::Value as Json;

use super::{condition, exported, flag, rule, variant};

const VERSIONS: &str = "2.10.0 2.9.9 2.10.1 2.11 2.10.0-rc.1 2.10.0.0 2.10.0.4 2.9.9.65534 2.10.1.0 10.0.19.412 v3.0.0.10 \
                        2.11.0.RELEASE 2.11.x 2.11.0.4-rc 3.0.0.0.1 new . 1.";

fn serves_on(flag: &v1::Flag, version: &str) -> bool {
    let compiled = compile(flag, &v1::Environment::default()).unwrap();
    let snapshot = Snapshot::empty().apply([compiled], 1, 0);
    let sent = Struct {
        fields: [("version".to_owned(), Value::from(version))].into(),
    };
    let context = Context::new(&sent);
    let served = evaluate(&snapshot, "production", "checkout", &context, 0).variant;
    serde_json::json!(served) == "on"
}

fn with_bound(operator: Operator, bound: &str) -> v1::Flag {
    let bound = condition("version", operator, [Value::from(bound)]);
    v1::Flag {
        rules: vec![rule(vec![bound], variant("on"))],
        ..flag()
    }
}

#[test]
fn the_awkward_versions_are_ordered_by_their_numbers() {
    let table = include_str!("../../../../values/tests/awkward.json");
    let mut rows: Vec<Json> = serde_json::from_str(table).unwrap();
    rows.retain(|row| row["kind"] == "version");
    assert!(rows.len() >= 6);

    for row in rows {
        let version = row["cell"].as_str().unwrap();
        let order = row["reads"].as_i64().unwrap();
        for (operator, expected) in [
            (Operator::Less, order < 0),
            (Operator::LessOrEqual, order <= 0),
            (Operator::Greater, order > 0),
            (Operator::GreaterOrEqual, order >= 0),
        ] {
            let flag = with_bound(operator, row["bound"].as_str().unwrap());
            assert_eq!(serves_on(&flag, version), expected, "{row} {operator:?}");
        }
    }
}

#[test]
fn relays_and_providers_get_a_bound_without_leading_zeros() {
    let padded = with_bound(Operator::Less, "2025.07.01");
    let plain = with_bound(Operator::Less, "2025.7.1");
    assert_eq!(exported(padded.clone()), exported(plain.clone()));

    let environment = v1::Environment::default();
    let form = SyncForm::of(&environment).with_extension("production");
    let extended = form.flag(&padded, &|_| None).unwrap().to_string();
    assert!(extended.contains(r#""test":"version""#), "{extended}");
    assert!(extended.contains(r#"["2025.7.1"]"#), "{extended}");

    let mut for_relay = padded;
    unpad_version_bounds(&mut for_relay.rules[0].conditions);
    assert_eq!(for_relay, plain);

    let mut compared_as_text = with_bound(Operator::Equals, "2025.07.01");
    unpad_version_bounds(&mut compared_as_text.rules[0].conditions);
    assert!(serves_on(&compared_as_text, "2025.07.01"));
}

#[test]
fn an_exported_rule_orders_versions_of_four_parts() {
    for operator in [
        Operator::Less,
        Operator::LessOrEqual,
        Operator::Greater,
        Operator::GreaterOrEqual,
    ] {
        let native = with_bound(operator, "2.10.0");
        let logic = v1::Flag {
            targeting: exported(native.clone())["targeting"].to_string(),
            ..flag()
        };

        for version in VERSIONS.split_whitespace() {
            assert_eq!(
                serves_on(&logic, version),
                serves_on(&native, version),
                "{version} {operator:?}"
            );
        }
        assert_ne!(serves_on(&logic, "2.10.0.4"), serves_on(&logic, "2.9.0.4"));
        assert!(
            !serves_on(&logic, "2024.1.05"),
            "flagd reads no leading zero"
        );
    }
}
