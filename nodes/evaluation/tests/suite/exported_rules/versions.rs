//! An exported rule orders versions of four parts as the native one does.

use featureops_evaluation::{Context, Snapshot, compile, evaluate};
use featureops_proto::v1;
use featureops_proto::v1::condition::Operator;
use prost_types::{Struct, Value};

use super::{condition, exported, flag, rule, variant};

const VERSIONS: &str = "2.10.0 2.9.9 2.10.1 2.11 2.10.0-rc.1 2.10.0.0 2.10.0.4 2.9.9.65534 2.10.1.0 10.0.19.412 v3.0.0.10 \
                        2.11.0.RELEASE 2.11.x 2.11.0.4-rc 3.0.0.0.1 2024.1.05 new . 1.";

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

#[test]
fn an_exported_rule_orders_versions_of_four_parts() {
    for operator in [
        Operator::Less,
        Operator::LessOrEqual,
        Operator::Greater,
        Operator::GreaterOrEqual,
    ] {
        let bound = condition("version", operator, [Value::from("2.10.0")]);
        let native = v1::Flag {
            rules: vec![rule(vec![bound], variant("on"))],
            ..flag()
        };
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
    }
}
