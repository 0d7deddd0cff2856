//! A flag's draws: what the state machine stores of a replaced split, and which draw a new split goes on from.

use featureops_proto::internal::flag::plain_condition;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{self, Draws};
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Flag, Hashing, Rule, Split, WeightedVariant, hashing};
use featureops_state::FEATURE_LEVEL;
use featureops_state::draws::{self, Match};
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use crate::driver::{Driver, boolean_flag};

fn sticky(percents: &[(&str, u32)]) -> Split {
    let weighted = |(variant, percent): &(&str, u32)| WeightedVariant {
        variant: (*variant).to_owned(),
        weight_basis_points: percent * 100,
    };
    Split {
        variants: percents.iter().map(weighted).collect(),
        sticky: true,
        ..Split::default()
    }
}

fn share(percent: u32) -> Serve {
    Serve::Split(sticky(&[("on", percent), ("off", 100 - percent)]))
}

/// Another product's split, which gives `on` its last buckets.
fn imported() -> Serve {
    Serve::Split(Split {
        hashing: Some(Box::new(Hashing {
            function: hashing::Function::Unleash.into(),
            seed: "pepper".to_owned(),
            ..Hashing::default()
        })),
        ..sticky(&[("off", 70), ("on", 30)])
    })
}

fn variant(name: &str) -> Serve {
    Serve::Variant(name.to_owned())
}

/// A rule for the users whose attribute has one of these values.
fn rule(id: &str, attribute: &str, values: &[&str], serve: Serve) -> Rule {
    let values = values.iter().map(|value| (*value).into()).collect();
    Rule {
        id: id.to_owned(),
        conditions: vec![plain_condition(attribute, Operator::In, values)],
        serve: Some(serve),
        ..Rule::default()
    }
}

fn norway(serve: Serve) -> Rule {
    rule("norway", "country", &["NO"], serve)
}

fn maps(rules: Vec<Rule>) -> Flag {
    Flag {
        rules,
        ..boolean_flag("maps")
    }
}

fn write(driver: &mut Driver, flag: Flag) {
    driver.done(Command::SetFlag(log::SetFlag {
        flag: Some(flag),
        etag: String::new(),
    }));
}

fn with_rule(first: Rule) -> Driver {
    let mut driver = Driver::at_level(FEATURE_LEVEL);
    write(&mut driver, maps(vec![first]));
    driver
}

/// The hash of the first rule's split, and the variant of each of its buckets.
fn placement(driver: &Driver) -> (Option<Box<Hashing>>, Vec<String>) {
    let mut flag = driver.state.flag("production", "maps").unwrap();
    let Some(Serve::Split(split)) = flag.rules.remove(0).serve else {
        panic!("the first rule has no split")
    };
    let buckets = split.runs.iter().flat_map(|run| {
        let name = split.variants[run.arm as usize].variant.clone();
        std::iter::repeat_n(name, run.length as usize)
    });
    (split.hashing.clone(), buckets.collect())
}

#[test]
fn a_draw_outlasts_every_detour_and_a_restart() {
    let turned_off = Flag {
        disabled: true,
        disabled_serves_safe: true,
        ..maps(Vec::new())
    };
    let detours = [
        maps(vec![norway(share(0))]),
        maps(vec![norway(share(100))]),
        maps(vec![norway(variant("on"))]),
        maps(vec![norway(variant("off"))]),
        turned_off,
    ];

    let mut driver = with_rule(norway(imported()));
    let before = placement(&driver);
    for (number, detour) in detours.into_iter().enumerate() {
        write(&mut driver, detour);
        driver.restart();
        write(&mut driver, maps(vec![norway(share(30))]));
        assert!(placement(&driver) == before, "detour {number}");
    }
}

#[test]
fn a_draw_outlasts_the_shares_of_forty_other_audiences() {
    let mut driver = with_rule(norway(imported()));
    let before = placement(&driver);
    for number in 0..40 {
        let zone = format!("zone-{number}");
        let other = rule(&zone, "zone", &[&zone], share(number + 1));
        write(&mut driver, maps(vec![other]));
    }

    write(&mut driver, maps(vec![norway(share(30))]));
    assert!(placement(&driver) == before);
}

#[test]
fn weights_of_three_variants_get_their_buckets_again_after_a_release() {
    let with = |serve: Serve| {
        let mut flag = maps(vec![norway(serve)]);
        flag.variants.insert("also-on".to_owned(), true.into());
        flag
    };
    let three = |on: u32| Serve::Split(sticky(&[("on", on), ("also-on", 30), ("off", 70 - on)]));

    let mut driver = Driver::at_level(FEATURE_LEVEL);
    write(&mut driver, with(three(10)));
    write(&mut driver, with(three(40)));
    let before = placement(&driver);
    for serve in [three(60), variant("on"), three(40)] {
        write(&mut driver, with(serve));
    }
    assert!(placement(&driver) == before);
}

#[test]
fn an_erased_user_leaves_the_draws() {
    let testers = |serve: Serve| rule("testers", "targetingKey", &["kim-7", "lee-8"], serve);
    let mut driver = with_rule(testers(share(50)));
    write(&mut driver, maps(Vec::new()));
    let names = |driver: &Driver, user: &str| {
        let stored = driver.state.draws("production", "maps").encode_to_vec();
        String::from_utf8_lossy(&stored).contains(user)
    };
    assert!(names(&driver, "kim-7"));

    driver.done(Command::EraseUnit(log::EraseUnit {
        parent: "environments/-".to_owned(),
        unit_key_id: 7,
        unit_hash: 1,
        key_digests: vec![xxh3_64(b"kim-7")],
        ..log::EraseUnit::default()
    }));
    assert!(!names(&driver, "kim-7"));
    assert!(names(&driver, "lee-8"));
}

/// The ids of the rules that the last of the `wanted` rules could go on from.
fn matched(present: &Flag, wanted: &[Rule]) -> Vec<String> {
    let all = draws::with_present(&Draws::default(), present, 0);
    let rule = wanted.last().unwrap();
    let found = match draws::find(&all, present, wanted, rule, featureops_rules::covers) {
        Match::New => Vec::new(),
        Match::One(draw) => vec![draw],
        Match::Several(several) => several,
    };
    let ids = found.into_iter().map(draws::rule_id);
    ids.map(str::to_owned).collect()
}

#[test]
fn a_split_is_matched_by_its_users_and_by_a_name_but_not_by_its_place() {
    let of = |id: &str, countries: &[&str]| rule(id, "country", countries, share(30));
    let present = maps(vec![
        rule("rule-1", "country", &["NO"], imported()),
        of("sweden", &["SE"]),
    ]);

    let cases: [(Vec<Rule>, &[&str]); 8] = [
        (vec![of("rule-1", &["SE"])], &["sweden"]),
        (vec![of("rule-1", &["FI"])], &[]),
        (vec![of("sweden", &["FI"])], &["sweden"]),
        (vec![of("new", &["NO", "FI"])], &["rule-1"]),
        (vec![of("new", &["NO", "SE"])], &["rule-1", "sweden"]),
        (vec![of("sweden", &["NO", "SE"])], &["sweden"]),
        // Norway keeps a rule of its own, so its users do not reach the last one.
        (
            vec![of("rule-2", &["NO"]), of("rule-1", &["NO", "SE"])],
            &["sweden"],
        ),
        (vec![of("rule-2", &["NO"]), of("new", &["NO", "FI"])], &[]),
    ];
    for (number, (wanted, expected)) in cases.into_iter().enumerate() {
        assert_eq!(matched(&present, &wanted), expected, "case {number}");
    }
}

#[test]
fn a_split_behind_a_wider_one_counts_only_while_it_stays_there() {
    let nordics = rule("nordics", "country", &["NO", "SE"], share(30));
    let present = maps(vec![nordics.clone(), norway(imported())]);

    assert_eq!(matched(&present, &[norway(share(40))]), ["nordics"]);
    assert_eq!(matched(&present, &[nordics, norway(share(40))]), ["norway"]);
}

#[test]
fn a_split_that_is_widened_at_zero_keeps_its_order() {
    let turned = Serve::Split(sticky(&[("off", 70), ("on", 30)]));
    let mut driver = with_rule(norway(turned));
    let before = placement(&driver);
    write(&mut driver, maps(vec![norway(share(0))]));

    let widened = rule("norway", "country", &["NO", "SE"], share(30));
    write(&mut driver, maps(vec![widened]));
    assert!(placement(&driver) == before);
}
