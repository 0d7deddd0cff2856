//! Variants that holdouts keep after a ship, and placement by the anonymous id: on a node and in the exported rule.

use featureops_evaluation::flagd::{export, export_for_sync, import};
use featureops_evaluation::internal::{met_after_ship, slots_to_remember};
use featureops_evaluation::{Context, Snapshot, compile, evaluate, explain};
use featureops_proto::v1::{self, Flag, Reason, rule};
use proptest::prelude::*;
use prost_types::{Struct, Value};
use serde_json::{Value as Json, json};

use crate::generated::{self, ENVIRONMENT, FLAG, unit};

fn held(holdout: &str, basis_points: u32, variant: &str, shipped: &str) -> v1::HeldVariant {
    v1::HeldVariant {
        holdout: holdout.to_owned(),
        basis_points,
        variant: variant.to_owned(),
        experiment: "first".to_owned(),
        experiment_number: 3,
        follows_sign_in: true,
        shipped_variants: vec![shipped.to_owned()],
        shipped_rules: Vec::new(),
        ..Default::default()
    }
}

/// It shipped `b` over `a`, under a holdout of 30%.
fn shipped() -> Flag {
    Flag {
        name: format!("environments/{ENVIRONMENT}/flags/{FLAG}"),
        r#type: v1::ValueType::String.into(),
        variants: ["a", "b", "c"]
            .map(|name| (name.to_owned(), Value::from(name)))
            .into(),
        default_variant: Some("b".to_owned()),
        safe_variant: Some("c".to_owned()),
        held_variants: vec![held("q3", 3_000, "a", "b")],
        ..Flag::default()
    }
}

/// Everyone that it admits gets `c`.
fn allocation(holdouts: &[&str]) -> Option<v1::Allocation> {
    let share = |id: &&str| v1::HoldoutShare {
        holdout: (*id).to_owned(),
        basis_points: 3_000,
    };
    Some(v1::Allocation {
        runs: vec![v1::Run {
            arm: 0,
            length: 10_000,
        }],
        weights_basis_points: vec![10_000],
        variants: vec!["c".to_owned()],
        experiment_number: 7,
        salt: "experiment:7:".to_owned(),
        holdouts: holdouts.iter().map(share).collect(),
        follows_sign_in: true,
        ..Default::default()
    })
}

fn snapshot(flags: &[Flag]) -> Snapshot {
    Snapshot::empty().apply(
        flags
            .iter()
            .map(|flag| compile(flag, &v1::Environment::default()).unwrap()),
        1,
        0,
    )
}

fn with(mut context: Struct, name: &str, value: &str) -> Struct {
    context.fields.insert(name.to_owned(), value.into());
    context
}

fn visitor(number: usize) -> Struct {
    unit(&format!("device-{number}"))
}

fn signed_in(number: usize) -> Struct {
    with(
        unit(&format!("user-{number}")),
        "anonymousId",
        &format!("device-{number}"),
    )
}

/// One letter for each of 400 users, after checking that the exported rule serves the same.
fn served(flag: Flag, context: impl Fn(usize) -> Struct) -> String {
    let flags = [flag];
    let environment = v1::Environment::default();
    let imported = import(
        &export(&flags, &environment).to_string(),
        ENVIRONMENT,
        &environment,
    )
    .unwrap();

    let [native, exported] = [snapshot(&flags), snapshot(&imported.flags)].map(|snapshot| {
        let serve = |number| {
            evaluate(
                &snapshot,
                ENVIRONMENT,
                FLAG,
                &Context::new(&context(number)),
                0,
            )
            .variant
        };

        (0..400)
            .map(|number| serve(number).unwrap_or("-"))
            .collect::<String>()
    });

    assert_eq!(native, exported);
    native
}

/// For other engines: a shipped flag in a second experiment, and what a node serves users with each kind of anonymous id.
pub fn suite(generation: v1::FractionalVersion) -> Json {
    let environment = v1::Environment {
        fractional: generation.into(),
        ..Default::default()
    };

    let flag = Flag {
        allocation: allocation(&["q4"]),
        ..shipped()
    };

    let snapshot = Snapshot::empty().apply([compile(&flag, &environment).unwrap()], 1, 0);
    let case = |number: usize| {
        let mut context = json!({ "targetingKey": format!("user-{number}") });
        let mut attributes = unit(&format!("user-{number}"));
        let device = format!("device-{number}");
        let ids = [
            (json!(device), device.as_str().into()),
            (json!(""), "".into()),
            (json!(number), (number as f64).into()),
        ];

        if let Some((text, value)) = ids.into_iter().nth(number % 4) {
            context["anonymousId"] = text;
            attributes.fields.insert("anonymousId".to_owned(), value);
        }

        let variant = evaluate(&snapshot, ENVIRONMENT, FLAG, &Context::new(&attributes), 0).variant;
        json!({ "flag": FLAG, "type": "string", "context": context, "variant": variant })
    };

    let cases: Vec<Json> = (0..400).map(case).collect();
    json!({ "document": export_for_sync(&[flag], &environment), "cases": cases })
}

#[test]
fn the_users_who_were_held_out_of_the_experiment_keep_the_variant_before_and_after_they_sign_in() {
    let default_variant = Some("a".to_owned());
    let running = Flag {
        default_variant,
        allocation: allocation(&["q3"]),
        held_variants: Vec::new(),
        ..shipped()
    };

    let during = served(running.clone(), visitor);
    assert!((90..150).contains(&during.matches('a').count()), "{during}");
    assert_eq!(served(running, signed_in), during);
    assert_eq!(served(shipped(), visitor), during.replace('c', "b"));
    assert_eq!(served(shipped(), signed_in), during.replace('c', "b"));
    assert_eq!(
        served(
            Flag {
                allocation: allocation(&[]),
                ..shipped()
            },
            visitor
        ),
        during,
        "a later experiment"
    );

    assert_eq!(served(shipped(), |_| Struct::default()), "b".repeat(400));
}

#[test]
fn trips_and_rules_apply_to_held_out_users_but_shipped_rules_do_not() {
    let everyone = "c".repeat(400);
    assert_eq!(
        served(
            Flag {
                trip: Some(v1::Trip::default()),
                ..shipped()
            },
            visitor
        ),
        everyone
    );

    assert_eq!(
        served(
            Flag {
                disabled: true,
                ..shipped()
            },
            visitor
        ),
        "-".repeat(400)
    );

    let rule = v1::Rule {
        id: "r".to_owned(),
        conditions: Vec::new(),
        serve: Some(rule::Serve::Variant("c".into())),
        name: String::new(),
    };

    let mut flag = Flag {
        rules: vec![rule],
        ..shipped()
    };

    assert_eq!(served(flag.clone(), visitor), everyone);
    flag.held_variants[0].shipped_rules.push("r".to_owned());
    assert_eq!(
        served(flag, visitor),
        served(shipped(), visitor).replace('b', "c")
    );

    let logic = Flag {
        targeting: r#"{"if":[{"var":"beta"},"c",null]}"#.to_owned(),
        ..shipped()
    };

    assert_eq!(served(logic, visitor), served(shipped(), visitor));
}

#[test]
fn held_out_users_stay_out_of_an_experiment_that_randomizes_accounts() {
    let allocation = allocation(&["q3"]).map(|allocation| v1::Allocation {
        unit_attribute: "account".into(),
        ..allocation
    });

    let flag = Flag {
        allocation,
        held_variants: Vec::new(),
        ..shipped()
    };

    let member = |number| {
        with(
            signed_in(number),
            "account",
            &format!("account-{}", number % 7),
        )
    };

    assert_eq!(
        served(flag, member),
        served(shipped(), visitor)
            .replace('b', "c")
            .replace('a', "b")
    );
}

#[test]
fn a_holdout_of_accounts_holds_the_same_accounts_before_and_after_the_ship() {
    let member =
        |user: usize, account: usize| with(visitor(user), "account", &format!("account-{account}"));

    let running = Flag {
        allocation: allocation(&["q3"]).map(|allocation| v1::Allocation {
            unit_attribute: "account".into(),
            follows_sign_in: false,
            ..allocation
        }),
        held_variants: Vec::new(),
        ..shipped()
    };
    let mut ended = shipped();
    for held in &mut ended.held_variants {
        held.follows_sign_in = false;
        held.unit_attribute = "account".into();
    }

    let of_owners = served(ended.clone(), |number| member(number, number));
    assert!(of_owners.contains('a') && of_owners.contains('b'));
    assert_eq!(served(ended, |number| member(0, number)), of_owners);
    assert_eq!(
        served(running, |number| member(1, number)),
        of_owners.replace('b', "c").replace('a', "b")
    );
}

#[test]
fn a_layer_hashes_the_anonymous_id_unless_it_is_shared_with_an_older_experiment() {
    let layered = |follows_sign_in, layer_by_targeting_key| {
        let layer = "page".to_owned();
        let slots = vec![v1::SlotRange {
            start: 0,
            length: 5_000,
        }];

        let layered_allocation = v1::Allocation {
            layer,
            slots,
            follows_sign_in,
            layer_by_targeting_key,
            ..allocation(&[]).unwrap()
        };

        Flag {
            allocation: Some(layered_allocation),
            held_variants: Vec::new(),
            ..shipped()
        }
    };

    let by_device = served(layered(false, false), visitor);
    let by_user = served(layered(false, false), signed_in);
    assert_ne!(by_device, by_user);
    assert_eq!(served(layered(true, false), signed_in), by_device);
    assert_eq!(served(layered(true, true), signed_in), by_user);
}

#[test]
fn both_sides_are_explained_and_reported() {
    let sides = served(shipped(), visitor);
    let snapshot = snapshot(&[shipped()]);
    let flag = snapshot.get(ENVIRONMENT, FLAG).unwrap();
    for (variant, holdout) in [('a', Some("q3")), ('b', None)] {
        let number = sides.find(variant).unwrap();
        let alone = visitor(number);
        let both = signed_in(number);
        let explained = explain(&snapshot, ENVIRONMENT, FLAG, &Context::new(&alone), 0);
        assert_eq!(
            explained.evaluation.reason,
            Reason::Default,
            "clients must not cache it for all users"
        );

        let is_named = explained
            .steps
            .iter()
            .any(|step| step.finding.contains("before experiment first shipped"));

        assert_eq!(is_named, holdout.is_some());
        assert_eq!(
            met_after_ship(&snapshot, flag, &Context::new(&alone), 0).collect::<Vec<_>>(),
            [(3, holdout)]
        );

        let remembered = [alone, both]
            .map(|attributes| slots_to_remember(flag, &Context::new(&attributes)).count());
        assert_eq!(remembered, [1, 1]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn exported_rules_agree_for_any_flags_and_their_prerequisites(
        mut flags in generated::family(),
        shares in prop::collection::vec((1u32..=10_000, any::<bool>(), any::<bool>()), 4),
        users in prop::collection::vec(("[a-z]{1,6}", prop::option::of("[a-z]{0,3}")), 1..12),
    ) {
        for (flag, (share, follows_sign_in, has_rule)) in flags.iter_mut().zip(shares) {
            flag.stale_after_seconds = 0;
            let shipped_rules = Vec::from_iter(has_rule.then(|| "rule-0".to_owned()));
            flag.held_variants = vec![
                v1::HeldVariant { follows_sign_in, shipped_rules, ..held("q1", share, "a", flag.default_variant()) },
                held("q2", 5_000, "b", flag.default_variant()),
            ];
            flag.allocation.iter_mut().for_each(|allocation| allocation.follows_sign_in = follows_sign_in);
        }
        let environment = v1::Environment::default();
        let document = export(&flags, &environment).to_string();
        let imported = import(&document, ENVIRONMENT, &environment).unwrap();
        let native = snapshot(&flags);
        let exported = snapshot(&imported.flags);
        for (key, device) in users {
            let context = device.iter().fold(unit(&key), |attributes, id| with(attributes, "anonymousId", id));
            let now_ms = generated::RAMP_SECOND * 1_000;
            let serve = |snapshot| evaluate(snapshot, ENVIRONMENT, FLAG, &Context::new(&context), now_ms).variant;
            prop_assert_eq!(serve(&native), serve(&exported), "{:?}\n{}", context, document);
        }
    }
}
