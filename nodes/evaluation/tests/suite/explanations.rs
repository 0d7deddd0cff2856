//! An explanation reads as what happened, in order.

use featureops_evaluation::{Context, Snapshot, bucket_of, compile, explain};
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{self, Flag};
use prost_types::{Struct, Value};

use crate::generated::{ENVIRONMENT, FLAG};

fn flag() -> Flag {
    Flag {
        name: format!("environments/{ENVIRONMENT}/flags/{FLAG}"),
        r#type: v1::ValueType::String.into(),
        variants: ["a", "b"]
            .map(|name| (name.to_owned(), Value::from(name)))
            .into(),
        default_variant: Some("a".to_owned()),
        safe_variant: Some("a".to_owned()),
        rules: vec![v1::Rule {
            id: "eu".to_owned(),
            conditions: vec![v1::Condition {
                attribute: "country".to_owned(),
                operator: Operator::In.into(),
                values: ["DE", "FR"].map(Value::from).into(),
                options: None,
            }],
            serve: Some(Serve::Variant("b".to_owned())),
            name: String::new(),
        }],
        allocation: Some(v1::Allocation {
            generation: 2,
            allocation_version: 5,
            runs: vec![v1::Run {
                arm: 1,
                length: 10_000,
            }],
            weights_basis_points: vec![0, 10_000],
            variants: vec!["a".to_owned(), "b".to_owned()],
            experiment_number: 7,
            ..v1::Allocation::default()
        }),
        flag_version: 41,
        ..Flag::default()
    }
}

fn lines(flag: &Flag, fields: &[(&str, &str)]) -> Vec<String> {
    let snapshot =
        Snapshot::empty().apply([compile(flag, &v1::Environment::default()).unwrap()], 1, 0);
    let attributes = Struct {
        fields: fields
            .iter()
            .map(|(key, value)| ((*key).to_owned(), Value::from(*value)))
            .collect(),
    };
    let steps = explain(&snapshot, ENVIRONMENT, FLAG, &Context::new(&attributes), 0).steps;
    steps
        .iter()
        .map(|step| format!("{}: {}", step.subject, step.finding))
        .collect()
}

#[test]
fn a_rule_that_matches() {
    assert_eq!(
        lines(&flag(), &[("country", "DE")]),
        [
            "flag: found at version 41",
            "condition country: IN holds for 'DE'",
            "rule eu: matches",
            "variant: b"
        ]
    );
}

#[test]
fn an_arm_by_bucket() {
    assert_eq!(
        lines(&flag(), &[("targetingKey", "ada")]),
        [
            "flag: found at version 41",
            "condition country: IN does not hold for a missing attribute",
            "rule eu: does not match",
            &format!("bucket: {} of 10,000", bucket_of(FLAG, "ada")),
            "allocation: variant 1 at 10000 of 10,000, experiment 7, generation 2, allocation 5",
            "variant: b"
        ]
    );
}

#[test]
fn no_unit_and_a_trip() {
    assert_eq!(
        lines(
            &Flag {
                rules: vec![],
                ..flag()
            },
            &[]
        ),
        [
            "flag: found at version 41",
            "bucket: the context has no targetingKey, so there is no user to assign",
            "default: the default variant",
            "variant: a"
        ]
    );

    assert_eq!(
        lines(
            &Flag {
                trip: Some(v1::Trip::default()),
                ..flag()
            },
            &[("country", "DE")]
        ),
        [
            "flag: found at version 41",
            "trip: stopped by the kill switch or a rollback: all users get the safe variant",
            "variant: a"
        ]
    );
}

/// Whether a rule with this one condition matches.
fn is_met(attribute: &str, operator: Operator, bound: Value, key: Value, now_ms: i64) -> bool {
    let mut flag = flag();
    flag.allocation = None;
    flag.rules[0].conditions = vec![v1::Condition {
        attribute: attribute.to_owned(),
        operator: operator.into(),
        values: vec![bound],
        options: None,
    }];

    let compiled = compile(&flag, &v1::Environment::default()).unwrap();
    let snapshot = Snapshot::empty().apply([compiled], 1, now_ms);
    let attributes = Struct {
        fields: [("targetingKey".to_owned(), key)].into(),
    };
    let context = Context::new(&attributes);
    let explained = explain(&snapshot, ENVIRONMENT, FLAG, &context, now_ms);
    explained.evaluation.variant == Some("b")
}

#[test]
fn the_clock_stands_in_for_a_date_as_for_a_time() {
    let midnight_ms = 1_772_323_200_000;
    for bound in ["2026-03-01", "2026-03-01T00:00:00Z"] {
        let has_begun = |attribute: &str, now_ms: i64| {
            let operator = Operator::GreaterOrEqual;
            is_met(attribute, operator, bound.into(), "ada".into(), now_ms)
        };

        assert!(has_begun("currentTime", midnight_ms), "{bound}");
        assert!(!has_begun("currentTime", midnight_ms - 1), "{bound}");
        assert!(!has_begun("signup", midnight_ms), "{bound}");
    }
}

#[test]
fn a_numeric_key_and_its_digits_meet_the_same_conditions() {
    for (operator, bound, expected) in [
        (Operator::Less, Value::from(500.0), true),
        (Operator::Greater, Value::from(500.0), false),
        (Operator::StartsWith, Value::from("31"), true),
        (Operator::EndsWith, Value::from("1"), false),
        (Operator::Contains, Value::from("17"), true),
        (Operator::Matches, Value::from("[02468]$"), false),
        (Operator::Matches, Value::from("[13579]$"), true),
    ] {
        for key in [Value::from(317.0), Value::from("317")] {
            let holds = is_met("targetingKey", operator, bound.clone(), key.clone(), 0);
            assert_eq!(holds, expected, "{key:?} {operator:?} {bound:?}");
        }
    }
}
