//! Shipping a contextual bandit's tree as flag rules.

use featureops_evaluation::{Context, check, evaluate, limits, personalized};
use featureops_proto::log::entry::Command;
use featureops_proto::log::{self};
use featureops_proto::v1::bandit_settings::Algorithm;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{self};
use prost_types::{Struct, Value};

use super::site::{Site, context, definition};
use super::{by_device, settings};
use crate::driver::refusal;

fn ship() -> Command {
    Command::StopExperiment(log::StopExperiment {
        name: "environments/production/experiments/e".to_owned(),
        serve: Some("personalized".to_owned()),
        ..Default::default()
    })
}

fn flag(site: &Site) -> v1::Flag {
    site.driver.state.flag("production", "e").unwrap()
}

fn write(site: &mut Site, flag: v1::Flag) {
    site.driver.done(Command::SetFlag(log::SetFlag {
        flag: Some(flag),
        ..Default::default()
    }));
}

fn staff_rule(id: &str) -> v1::Rule {
    let staff = v1::Condition {
        attribute: "staff".to_owned(),
        operator: Operator::Equals.into(),
        values: vec![true.into()],
        options: None,
    };
    v1::Rule {
        id: id.to_owned(),
        conditions: vec![staff],
        serve: Some(Serve::Variant("a".to_owned())),
        name: String::new(),
    }
}

fn served(site: &Site, attributes: &Struct) -> String {
    evaluate(
        &site.snapshot(),
        "production",
        "e",
        &Context::new(attributes),
        0,
    )
    .variant
    .unwrap()
    .to_owned()
}

/// A bandit whose model is replaced with these leaves of (tests, weights).
fn with_tree(leaves: Vec<(Vec<v1::ContextTest>, [u32; 2])>) -> Site {
    let mut site = Site::start(1, definition(settings(Algorithm::Tree)));
    site.driver.tick(2_000);
    let rules = leaves.into_iter().map(|(tests, weights)| v1::ContextRule {
        tests,
        weights_basis_points: weights.into(),
        users: 100,
    });

    let model = v1::ContextModel {
        attributes: settings(Algorithm::Tree).attributes,
        rules: rules.collect(),
        ..Default::default()
    };

    let (stamp, decision) = site.driver.reallocation(1, &site.weights());
    let policy_state = Some(v1::PolicyState {
        version: 1,
        model: Some(model),
        ..Default::default()
    });

    crate::driver::done(site.driver.submit(
        stamp,
        v1::Decision {
            policy_state,
            ..decision
        },
    ));

    site
}

fn younger_than(below: f64) -> v1::ContextTest {
    v1::ContextTest {
        attribute: 1,
        equals: None,
        below,
    }
}

#[test]
fn a_learned_model_is_shipped_after_the_flags_rules_and_can_be_reverted() {
    for (algorithm, audited) in [
        (Algorithm::Tree, "decision tree"),
        (Algorithm::Linucb, "approximates LinUCB"),
    ] {
        let mut site = Site::start(3, definition(settings(algorithm)));
        assert!(
            refusal(site.driver.command(ship()))
                .message
                .contains("no model has been fitted")
        );

        site.run(2, by_device);
        let before = v1::Flag {
            rules: vec![staff_rule("personalized-1")],
            ..flag(&site)
        };

        write(&mut site, before.clone());
        site.driver.done(ship());

        let experiment = site.experiment();
        let shipped = flag(&site);
        assert_eq!(
            (experiment.state(), experiment.shipped_variant.as_str()),
            (v1::experiment::State::Stopped, "personalized")
        );

        assert!(shipped.allocation.is_none() && shipped.default_variant == before.default_variant);
        let audit = site.driver.state.audit(0, 3);
        assert!(
            audit.iter().any(|record| record.detail.contains(audited)),
            "{audit:?}"
        );

        let mut mobile = context(10);
        assert_eq!(
            [served(&site, &mobile), served(&site, &context(11))],
            ["b", "a"]
        );

        mobile.fields.insert("staff".to_owned(), true.into());
        assert_eq!(served(&site, &mobile), "a");

        site.fail_over();
        let revert = log::RevertFlag {
            name: shipped.name,
            to_version: shipped.flag_version - 1,
            ..Default::default()
        };

        site.driver.done(Command::RevertFlag(revert));
        assert_eq!(flag(&site).rules, before.rules);
    }
}

#[test]
fn rules_and_model_agree_on_missing_and_mistyped_attributes() {
    let mobile = v1::ContextTest {
        attribute: 0,
        equals: Some("mobile".into()),
        below: 0.0,
    };

    let mut site = with_tree(vec![
        (vec![mobile.clone(), younger_than(30.0)], [5_000, 5_000]),
        (vec![mobile], [4_000, 6_000]),
        (vec![younger_than(50.0)], [100, 9_900]),
        (Vec::new(), [7_000, 3_000]),
    ]);

    let model = site
        .driver
        .state
        .policy_state(1)
        .unwrap()
        .model
        .clone()
        .unwrap();

    site.driver.done(ship());
    let null = Value::from(prost_types::value::Kind::NullValue(0));
    for device in [
        None,
        Some("mobile".into()),
        Some("tv".into()),
        Some(true.into()),
        Some(null.clone()),
    ] {
        for age in [
            None,
            Some(29.5.into()),
            Some(30.0.into()),
            Some(50.0.into()),
            Some("20".into()),
            Some(null.clone()),
        ] {
            let values: [Option<Value>; 2] = [device.clone(), age];
            let weights = &personalized::leaf(&model, &|at| values[at].as_ref())
                .unwrap()
                .weights_basis_points;
            let fields = model
                .attributes
                .iter()
                .zip(&values)
                .filter_map(|(name, value)| Some((name.clone(), value.clone()?)));

            let expected = if weights[1] > weights[0] { "b" } else { "a" };
            assert_eq!(
                served(
                    &site,
                    &Struct {
                        fields: fields.collect()
                    }
                ),
                expected,
                "{values:?}"
            );
        }
    }
}

#[test]
fn rules_that_would_not_compile_are_refused_and_change_nothing() {
    let tree = |below| {
        with_tree(vec![
            (vec![younger_than(below)], [0, 10_000]),
            (Vec::new(), [10_000, 0]),
        ])
    };

    let refuses = |site: &mut Site, reason: &str| {
        let before = flag(site);
        let refused = refusal(site.driver.command(ship()));
        assert!(refused.message.contains(reason), "{refused:?}");
        assert!(flag(site) == before && before.allocation.is_some());
    };

    refuses(&mut tree(1e18), "would not compile");

    let mut site = tree(30.0);
    let plain = flag(&site);
    write(
        &mut site,
        v1::Flag {
            targeting: r#"{"if":[false,"a"]}"#.to_owned(),
            ..plain.clone()
        },
    );

    refuses(&mut site, "JsonLogic targeting");
    let rules = |count| {
        (0..count)
            .map(|at| staff_rule(&format!("staff-{at}")))
            .collect()
    };

    write(
        &mut site,
        v1::Flag {
            rules: rules(limits::MAX_RULES - 1),
            ..plain.clone()
        },
    );

    refuses(&mut site, "remove some first");

    // The largest description with which evaluation accepts the shipped flag.
    let full = v1::Flag {
        rules: rules(limits::MAX_RULES - 2),
        tags: vec!["web".to_owned()],
        forced: [("qa".to_owned(), "b".to_owned())].into(),
        ..plain
    };

    let mut twin = tree(30.0);
    write(&mut twin, full.clone());
    twin.driver.done(ship());
    let described = |flag: &v1::Flag, bytes| v1::Flag {
        description: "x".repeat(bytes),
        ..flag.clone()
    };

    let sizes: Vec<usize> = (0..limits::MAX_FLAG_BYTES).collect();
    let shipped = flag(&twin);
    let too_large = sizes.partition_point(|bytes| {
        check(&described(&shipped, *bytes), &v1::Environment::default()).is_ok()
    });
    write(&mut site, described(&full, too_large));
    refuses(&mut site, "would exceed");
    write(&mut site, described(&full, too_large - 1));
    site.driver.done(ship());
    assert_eq!(served(&site, &context(0)), "b");
}
