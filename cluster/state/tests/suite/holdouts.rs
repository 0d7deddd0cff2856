//! Holdouts that outlast a ship, and the rules for sign-ins that an experiment starts with.

use featureops_proto::log::entry::Command;
use featureops_proto::log::{self, HoldoutSlotFact, LinkFact};
use featureops_proto::v1;
use featureops_state::{Effect, Identities};

use crate::driver::{Driver, agent, boolean_flag, done, erase, refusal, stop, user};

fn name(id: &str) -> String {
    format!("environments/production/holdouts/{id}")
}

fn set_holdout(id: &str, basis_points: u32) -> Command {
    let holdout = Some(v1::Holdout {
        name: name(id),
        basis_points,
        ..Default::default()
    });
    Command::SetHoldout(log::SetHoldout {
        holdout,
        etag: String::new(),
    })
}

fn delete(id: &str) -> Command {
    Command::DeleteHoldout(log::DeleteHoldout {
        name: name(id),
        etag: String::new(),
    })
}

fn flag(d: &Driver) -> v1::Flag {
    d.state.flag("production", "checkout").unwrap()
}

fn set_flag(flag: v1::Flag) -> Command {
    Command::SetFlag(log::SetFlag {
        flag: Some(flag),
        etag: String::new(),
    })
}

fn held(d: &Driver) -> Vec<String> {
    flag(d)
        .held_variants
        .iter()
        .map(|held_variant| {
            format!(
                "{} {} {}",
                held_variant.holdout, held_variant.basis_points, held_variant.variant
            )
        })
        .collect()
}

/// Tests the variant against the flag's default under these holdouts, and ships it.
fn ship(d: &mut Driver, id: &str, variant: &str, holdouts: &[&str]) {
    let control = flag(d).default_variant.unwrap();
    d.run(id, |experiment| {
        experiment.arms[0].variant = control;
        experiment.arms[1].variant = variant.to_owned();
        experiment.holdouts = holdouts.iter().map(|id| (*id).to_owned()).collect();
    });
    d.done(stop(id, Some(variant)));
}

fn shipped(level: u32) -> Driver {
    let mut d = Driver::at_level(level);
    d.done(set_holdout("q1", 1_000));
    d.done(set_holdout("q2", 500));
    ship(&mut d, "first", "on", &["q1"]);
    d
}

#[test]
fn each_holdout_keeps_the_variant_from_before_its_first_ship() {
    let mut d = shipped(6);
    assert_eq!(held(&d), ["q1 1000 off"]);
    let between = flag(&d).flag_version;
    ship(&mut d, "second", "on2", &["q1", "q2"]);
    d.restart();
    assert_eq!(held(&d), ["q1 1000 off", "q2 500 on"]);
    let holdout = d.state.holdout("production", "q2").unwrap();
    assert_eq!(holdout.held_variants["checkout"].experiment, "second");
    let revert = log::RevertFlag {
        name: flag(&d).name,
        to_version: between,
        etag: String::new(),
    };

    d.done(Command::RevertFlag(revert));
    assert_eq!(
        held(&d),
        ["q1 1000 off"],
        "only the second ship was taken back"
    );
}

#[test]
fn a_default_that_a_person_chooses_reaches_everyone_and_other_edits_keep_the_holdout() {
    let mut d = shipped(6);
    d.done(set_flag(v1::Flag {
        disabled: true,
        owner: "web".to_owned(),
        ..flag(&d)
    }));

    assert_eq!(held(&d), ["q1 1000 off"]);
    d.done(set_flag(v1::Flag {
        disabled: false,
        default_variant: Some("on2".to_owned()),
        ..flag(&d)
    }));

    assert!(held(&d).is_empty());
    let detail = d.state.audit(u64::MAX, 1).remove(0).detail;
    assert!(
        detail.ends_with("the default also applies to holdout q1"),
        "{detail}"
    );

    ship(&mut d, "second", "on", &["q1"]);
    assert_eq!(
        held(&d),
        ["q1 1000 on2"],
        "what its users had before this ship"
    );
}

#[test]
fn ending_a_holdout_takes_a_person_and_republishes_its_flags() {
    for end in [delete("q1"), set_holdout("q1", 0)] {
        let mut d = shipped(6);
        d.done(set_holdout("q1", 2_000));
        assert_eq!(held(&d), ["q1 2000 off"]);
        assert_eq!(
            refusal(d.command_as(agent(), end.clone())).code,
            "NOT_PERMITTED"
        );

        done(d.command_as(agent(), delete("q2")));
        d.effects.clear();
        d.done(end);
        let changed = Effect::FlagChanged {
            environment: "production".into(),
            flag: "checkout".into(),
        };

        assert!(d.effects.contains(&changed));
        d.done(set_holdout("q1", 1_000));
        assert!(
            held(&d).is_empty(),
            "a holdout of the same name starts afresh"
        );
    }
}

#[test]
fn an_approved_promotion_keeps_the_holdout_and_its_revert_ends_that() {
    let mut d = Driver::at_level(6);
    d.done(set_holdout("q1", 1_000));
    let number = d.run("e", |experiment| {
        experiment.holdouts = vec!["q1".to_owned()]
    });
    let (stamp, decision) = d.reallocation(number, &[]);
    let action = v1::decision::Action::Promote.into();
    let name = done(d.submit(
        stamp,
        v1::Decision {
            action,
            variant: "on".to_owned(),
            ..decision
        },
    ))
    .decision;

    use log::resolve_decision::Resolution;
    for (resolution, expected) in [
        (Resolution::Approve, &["q1 1000 off"][..]),
        (Resolution::Revert, &[]),
    ] {
        let resolve = log::ResolveDecision {
            name: name.clone(),
            resolution: resolution.into(),
            ..Default::default()
        };

        d.done(Command::ResolveDecision(resolve));
        assert_eq!(held(&d), expected);
    }
}

#[test]
fn nothing_is_kept_below_level_6_or_when_control_ships() {
    assert!(held(&shipped(5)).is_empty());
    let mut d = Driver::at_level(6);
    d.done(set_holdout("q1", 1_000));
    d.run("e", |experiment| {
        experiment.holdouts = vec!["q1".to_owned()]
    });
    d.done(stop("e", Some("off")));
    assert!(held(&d).is_empty());
}

#[test]
fn a_users_first_slot_stands_and_passes_from_their_device_until_they_are_erased() {
    let mut d = shipped(6);
    let slots = |driver: &Driver| {
        let mut identities = Identities::default();
        identities.refresh(&driver.state);
        [1, 2, 3].map(|number| identities.holdout_slot("production", "q1", user(number)))
    };

    let event = |number, slot| HoldoutSlotFact {
        holdout: "q1".to_owned(),
        user_hash: user(number),
        slot,
    };

    d.send(|batch| {
        batch.holdout_slots = vec![
            event(1, 7),
            event(1, 9_000),
            event(2, 10_000),
            event(3, 8_000),
        ]
    });

    let link = |number| LinkFact {
        anonymous_hash: user(1),
        user_hash: user(number),
        ..Default::default()
    };

    d.send(|batch| batch.links = vec![link(2), link(3)]);
    d.restart();
    assert_eq!(slots(&d), [Some(7), Some(7), Some(8_000)]);
    d.done(erase(user(2)));
    assert_eq!(slots(&d), [None, None, Some(8_000)]);
    d.done(delete("q1"));
    assert_eq!(slots(&d), [None; 3]);
}

#[test]
fn a_layer_hashes_the_targeting_key_until_its_older_experiments_have_ended() {
    let mut d = Driver::at_level(5);
    let layer = Some(v1::Layer {
        name: "environments/production/layers/page".to_owned(),
        ..Default::default()
    });

    d.done(Command::SetLayer(log::SetLayer {
        layer,
        etag: String::new(),
    }));

    let run = |driver: &mut Driver, id: &str| {
        driver.done(set_flag(boolean_flag(id)));
        driver.run(id, |experiment| {
            experiment.flag = id.into();
            experiment.layer = "page".into();
            experiment.layer_share_basis_points = 2_000;
        })
    };

    let rules = |driver: &Driver, id: &str| {
        let allocation = driver
            .state
            .flag("production", id)
            .unwrap()
            .allocation
            .unwrap();

        (
            allocation.follows_sign_in,
            allocation.layer_by_targeting_key,
        )
    };

    let [a, b] = ["a", "b"].map(|id| run(&mut d, id));
    d.raise(6);
    let c = run(&mut d, "c");
    assert_eq!(
        [rules(&d, "a"), rules(&d, "c")],
        [(false, false), (true, true)]
    );

    let mut identities = Identities::default();
    identities.refresh(&d.state);
    let neighbors = |number| {
        identities
            .neighbors(number)
            .map(|(other, _)| other)
            .collect::<Vec<_>>()
    };

    assert_eq!([neighbors(a), neighbors(c)], [vec![c], vec![a, b]]);
    for id in ["a", "b", "c"] {
        d.done(stop(id, None));
    }
    run(&mut d, "d");
    assert_eq!(rules(&d, "d"), (true, false));
}
