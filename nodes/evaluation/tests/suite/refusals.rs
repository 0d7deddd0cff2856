//! The definitions that a write rejects, and each error's path, value and fix.

use featureops_evaluation::internal::check_nesting;
use featureops_evaluation::{check, limits};
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{
    Allocation, Condition, Flag, Rule, Run, Split, ValueType, WeightedVariant,
};
use prost_types::Value;
use prost_types::value::Kind;

fn good() -> Flag {
    let condition = |attribute: &str, operator: Operator, values: &[Value]| Condition {
        attribute: attribute.to_owned(),
        operator: operator.into(),
        values: values.to_vec(),
        options: None,
    };

    let half = |variant: &str| WeightedVariant {
        variant: variant.to_owned(),
        weight_basis_points: 5_000,
    };

    Flag {
        name: "environments/production/flags/checkout".to_owned(),
        r#type: ValueType::String.into(),
        variants: ["a", "b"]
            .map(|name| (name.to_owned(), Value::from(name)))
            .into(),
        default_variant: Some("a".to_owned()),
        safe_variant: Some("a".to_owned()),
        stale_after_seconds: 60,
        rules: vec![
            Rule {
                id: "eu".to_owned(),
                conditions: vec![
                    condition("country", Operator::In, &["DE", "FR"].map(Value::from)),
                    condition("age", Operator::GreaterOrEqual, &[Value::from(18.0)]),
                ],
                serve: Some(Serve::Variant("b".to_owned())),
                name: String::new(),
            },
            Rule {
                id: "rest".to_owned(),
                conditions: vec![],
                serve: Some(Serve::Split(Split {
                    variants: vec![half("a"), half("b")],
                    ..Split::default()
                })),
                name: String::new(),
            },
        ],
        allocation: Some(Allocation {
            generation: 1,
            allocation_version: 1,
            runs: vec![
                Run {
                    arm: 0,
                    length: 8_000,
                },
                Run {
                    arm: 1,
                    length: 2_000,
                },
            ],
            weights_basis_points: vec![8_000, 2_000],
            variants: vec!["a".to_owned(), "b".to_owned()],
            experiment_number: 7,
            ..Allocation::default()
        }),
        ..Flag::default()
    }
}

fn nested(levels: usize) -> Value {
    let mut value = Value::from(1.0);
    for _ in 1..levels {
        value = Value {
            kind: Some(Kind::StructValue(prost_types::Struct {
                fields: [("k".to_owned(), value)].into(),
            })),
        };
    }
    value
}

fn set(flag: &mut Flag, at: usize) -> &mut Condition {
    &mut flag.rules[0].conditions[at]
}

fn allocated(flag: &mut Flag) -> &mut Allocation {
    flag.allocation.as_mut().unwrap()
}

type Change = fn(&mut Flag);

#[test]
fn a_rejection_names_path_value_and_fix() {
    assert_eq!(
        check(&good(), &featureops_proto::v1::Environment::default()),
        Ok(())
    );

    let cases: &[(&str, &str, &str, Change)] = &[
        ("name", "checkout", "environments/", |flag| {
            flag.name = "checkout".to_owned()
        }),
        ("type", "0", "BOOLEAN, STRING", |flag| flag.r#type = 0),
        ("type", "9", "BOOLEAN, STRING", |flag| flag.r#type = 9),
        ("variants", "0", "at least one", |flag| {
            flag.variants.clear()
        }),
        ("variants", "65", "at most 64", |flag| {
            flag.variants = (0..65)
                .map(|variant_number| (format!("v{variant_number}"), Value::from("x")))
                .collect();
        }),
        ("variants[b]", "a number", "STRING", |flag| {
            drop(flag.variants.insert("b".to_owned(), Value::from(1.0)))
        }),
        ("variants[b]", "a list", "STRING", |flag| {
            drop(
                flag.variants
                    .insert("b".to_owned(), Value::from(Vec::<Value>::new())),
            );
        }),
        ("variants[b]", "null", "STRING", |flag| {
            drop(flag.variants.insert("b".to_owned(), Value { kind: None }))
        }),
        ("variants", "", "1 to 128 bytes", |flag| {
            drop(flag.variants.insert(String::new(), Value::from("x")))
        }),
        ("variants", "x\ny", "control characters", |flag| {
            drop(flag.variants.insert("x\ny".to_owned(), Value::from("x")))
        }),
        ("variants[n]", "9007199254740992", "2^53", |flag| {
            drop(
                flag.variants
                    .insert("n".to_owned(), Value::from(9_007_199_254_740_992.0)),
            );
        }),
        ("variants[n]", "NaN", "finite", |flag| {
            drop(flag.variants.insert("n".to_owned(), Value::from(f64::NAN)))
        }),
        ("variants[n]", "inf", "finite", |flag| {
            drop(flag.variants.insert(
                "n".to_owned(),
                Value::from(vec![Value::from(f64::INFINITY)]),
            ));
        }),
        ("variants[deep]", "", "more than 30 levels", |flag| {
            drop(flag.variants.insert("deep".to_owned(), nested(33)))
        }),
        ("flag", "", "at most 262144 bytes", |flag| {
            drop(
                flag.variants
                    .insert("a".to_owned(), Value::from("x".repeat(300_000))),
            )
        }),
        ("default_variant", "c", "this flag has a, b", |flag| {
            flag.default_variant = Some("c".to_owned())
        }),
        ("safe_variant", "", "no such variant", |flag| {
            flag.safe_variant = Some(String::new())
        }),
        ("stale_after_seconds", "60", "safe_variant", |flag| {
            flag.safe_variant = None
        }),
        ("stale_after_seconds", "-1", "0 (never)", |flag| {
            flag.stale_after_seconds = -1
        }),
        (
            "stale_after_seconds",
            "9223372036854775807",
            "0 (never)",
            |flag| flag.stale_after_seconds = i64::MAX,
        ),
        ("rules", "257", "at most 256", |flag| {
            flag.rules = vec![flag.rules[0].clone(); 257]
        }),
        ("rules[1].id", "eu", "unique", |flag| {
            flag.rules[1].id = "eu".to_owned()
        }),
        ("rules[0].id", "", "1 to 128 bytes", |flag| {
            flag.rules[0].id.clear()
        }),
        ("rules[0].variant", "c", "this flag has", |flag| {
            flag.rules[0].serve = Some(Serve::Variant("c".to_owned()))
        }),
        ("rules[0].serve", "", "a split or a ramp", |flag| {
            flag.rules[0].serve = None
        }),
        ("rules[0].conditions", "65", "at most 64", |flag| {
            flag.rules[0].conditions = vec![flag.rules[0].conditions[0].clone(); 65];
        }),
        ("rules[0].conditions[0].operator", "0", "EQUALS", |flag| {
            set(flag, 0).operator = 0
        }),
        ("rules[0].conditions[1].operator", "99", "EQUALS", |flag| {
            set(flag, 1).operator = 99
        }),
        (
            "rules[0].conditions[0].attribute",
            "",
            "non-empty keys",
            |flag| set(flag, 0).attribute.clear(),
        ),
        (
            "rules[0].conditions[0].attribute",
            "a..b",
            "non-empty keys",
            |flag| set(flag, 0).attribute = "a..b".to_owned(),
        ),
        (
            "rules[0].conditions[0].attribute",
            "",
            "at most 256 bytes",
            |flag| set(flag, 0).attribute = "x".repeat(257),
        ),
        ("rules[0].conditions[0].attribute", "", "1 to 16", |flag| {
            set(flag, 0).attribute = ["k"; 17].join(".")
        }),
        (
            "rules[0].conditions[0].values",
            "0",
            "IN takes one value or more",
            |flag| set(flag, 0).values.clear(),
        ),
        (
            "rules[0].conditions[0].values",
            "1001",
            "at most 1000",
            |flag| {
                set(flag, 0).values = vec![Value::from("x"); limits::MAX_VALUES + 1];
            },
        ),
        (
            "rules[0].conditions[0].values",
            "2",
            "EXISTS takes no value",
            |flag| set(flag, 0).operator = Operator::Exists.into(),
        ),
        (
            "rules[0].conditions[0].values",
            "2",
            "EQUALS takes exactly one",
            |flag| {
                set(flag, 0).operator = Operator::Equals.into();
            },
        ),
        (
            "rules[0].conditions[0].values[1]",
            "null",
            "NOT_EXISTS",
            |flag| set(flag, 0).values[1] = Value { kind: None },
        ),
        (
            "rules[0].conditions[0].values[0]",
            "an object",
            "NOT_EXISTS",
            |flag| set(flag, 0).values[0] = nested(2),
        ),
        (
            "rules[0].conditions[0].values[0]",
            "NaN",
            "finite",
            |flag| set(flag, 0).values[0] = Value::from(f64::NAN),
        ),
        (
            "rules[0].conditions[1].values[0]",
            "1.10",
            "versions such as",
            |flag| set(flag, 1).values[0] = Value::from("1.10"),
        ),
        ("rules[0].conditions[1].values[0]", "18", "quotes", |flag| {
            set(flag, 1).operator = Operator::StartsWith.into()
        }),
        ("rules[1].split.variants", "0", "sum to 10000", |flag| {
            flag.rules[1].serve = Some(Serve::Split(Split::default()))
        }),
        (
            "rules[1].split.variants",
            "4294972295",
            "sum to 10000",
            |flag| {
                let Some(Serve::Split(split)) = &mut flag.rules[1].serve else {
                    unreachable!()
                };
                split.variants[0].weight_basis_points = u32::MAX;
            },
        ),
        (
            "rules[1].split.variants[1].variant",
            "c",
            "no such variant",
            |flag| {
                let Some(Serve::Split(split)) = &mut flag.rules[1].serve else {
                    unreachable!()
                };
                split.variants[1].variant = "c".to_owned();
            },
        ),
        ("allocation.variants[1]", "c", "no such variant", |flag| {
            allocated(flag).variants[1] = "c".to_owned()
        }),
        ("allocation.variants", "33", "at most 32", |flag| {
            allocated(flag).variants = vec!["a".to_owned(); 33]
        }),
        ("allocation.runs", "129", "at most 128", |flag| {
            allocated(flag).runs = vec![Run { arm: 0, length: 1 }; 129]
        }),
        ("allocation.runs", "9999", "sum to 10000", |flag| {
            allocated(flag).runs[0].length = 7_999
        }),
        ("allocation.runs", "4294969295", "sum to 10000", |flag| {
            allocated(flag).runs[0].length = u32::MAX
        }),
        ("allocation.runs[1].arm", "2", "no such variant", |flag| {
            allocated(flag).runs[1].arm = 2
        }),
        (
            "allocation.weights_basis_points",
            "[8000]",
            "sums over",
            |flag| {
                allocated(flag).weights_basis_points.truncate(1);
            },
        ),
        (
            "allocation.weights_basis_points",
            "[7000, 3000]",
            "sums over",
            |flag| {
                allocated(flag).weights_basis_points = vec![7_000, 3_000];
            },
        ),
    ];

    for (path, value, hint, change) in cases {
        let mut flag = good();
        change(&mut flag);
        let error = check(&flag, &featureops_proto::v1::Environment::default()).expect_err(path);
        assert_eq!(&error.path, path, "{error}");
        assert!(value.is_empty() || &error.value == value, "{error}");
        assert!(error.message.contains(hint), "{error}");
        assert!(error.to_string().len() < 400, "{error}");
    }
}

#[test]
fn the_bounds_themselves_are_accepted() {
    let mut flag = good();
    flag.variants = (0..64)
        .map(|variant_number| (format!("v{variant_number}"), Value::from("x")))
        .collect();
    flag.variants.extend([
        ("a".to_owned(), Value::from("x")),
        ("b".to_owned(), Value::from("x")),
    ]);

    flag.variants.remove("v62");
    flag.variants.remove("v63");
    flag.rules = (0..256)
        .map(|rule_number| Rule {
            id: format!("r{rule_number}"),
            ..flag.rules[1].clone()
        })
        .collect();

    flag.rules[0].conditions = vec![set(&mut good(), 0).clone(); 64];
    flag.rules[0].conditions[0].values = (0..1_000)
        .map(|country| Value::from(format!("country {country}")))
        .collect();
    allocated(&mut flag).runs = vec![Run { arm: 0, length: 0 }; 126];
    allocated(&mut flag)
        .runs
        .extend(good().allocation.unwrap().runs);
    assert_eq!(
        check(&flag, &featureops_proto::v1::Environment::default()),
        Ok(())
    );

    let mut objects = Flag {
        rules: vec![],
        allocation: None,
        ..good()
    };

    objects.r#type = ValueType::Object.into();
    objects.variants = ["a", "b"].map(|name| (name.to_owned(), nested(32))).into();
    assert_eq!(
        check(&objects, &featureops_proto::v1::Environment::default()),
        Ok(())
    );
}

#[test]
fn a_write_may_keep_a_value_of_31_levels_but_not_add_one() {
    // The innermost value is a number.
    let with_objects = |objects: usize| Flag {
        variants: [("deep".to_owned(), nested(objects + 1))].into(),
        ..good()
    };
    assert_eq!(check_nesting(&with_objects(30), None), Ok(()));

    let error = check_nesting(&with_objects(31), Some(&with_objects(30))).unwrap_err();
    assert_eq!(error.path, "variants[deep]");
    assert_eq!(error.message, "has more than 30 levels; flatten it");

    let turned_off = Flag {
        disabled: true,
        ..with_objects(31)
    };
    assert_eq!(check_nesting(&turned_off, Some(&with_objects(31))), Ok(()));
}

/// A flag without a safe variant can be tripped, and then serves no variant.
#[test]
fn a_trip_needs_no_safe_variant() {
    let flag = Flag {
        safe_variant: None,
        stale_after_seconds: 0,
        trip: Some(Default::default()),
        ..good()
    };
    assert_eq!(
        check(&flag, &featureops_proto::v1::Environment::default()),
        Ok(())
    );
}
