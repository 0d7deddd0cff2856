//! Compares `exposure` with what a crowd of users really gets before and after generated edits.
//!
//! It must never answer no if someone in the crowd gains a variant. It may answer yes although nobody does, but only so often.

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_evaluation::{
    Context, Snapshot, UnitId, UnitKey, UnitList, compile, compile_segment, evaluate,
};
use featureops_proto::v1::{self, SegmentClause};
use featureops_rules::{Exposure, Members, Side, Surroundings, exposure};
use featureops_text::rule::parse_clause;
use prost_types::{Struct, Value};

use crate::edits::{any_edit, ordinary_decrease};
use crate::worlds::{self, NOW_MS, PARENT, Random, SAFE, SUBJECT, World};

const ENVIRONMENT: &str = "production";
const USERS: usize = 1_000;
const UNIT_KEY: UnitKey = UnitKey::new([7; 16]);
/// Before, during and after the generated ramps.
const TIMES_MS: [i64; 4] = [
    NOW_MS,
    NOW_MS + 550_000,
    NOW_MS + 1_300_000,
    NOW_MS + 5_000_000,
];

/// Each attribute is sometimes missing, and so is the targeting key.
fn crowd() -> Vec<Struct> {
    let mut random = Random(0);
    let user = |number: usize| {
        let email = random.pick(&["ada@example.com", "ada@example.org"]);
        let attributes = [
            (
                "country",
                Value::from(random.pick(&["DE", "FR", "US", "JP"])),
            ),
            ("plan", Value::from(random.pick(&["pro", "free"]))),
            (
                "age",
                Value::from([12.0_f64, 30.0, 45.0, 70.0][random.below(4)]),
            ),
            ("email", Value::from(email)),
            (
                "account",
                Value::from(format!("account-{}", random.below(300))),
            ),
        ];

        let mut fields = BTreeMap::new();
        for (name, value) in attributes {
            if !random.one_in(5) {
                fields.insert(name.to_owned(), value);
            }
        }
        if number % 10 != 9 {
            fields.insert("targetingKey".to_owned(), format!("user-{number}").into());
        }
        Struct { fields }
    };
    (0..USERS).map(user).collect()
}

fn testers_clauses() -> Vec<SegmentClause> {
    let clause = |text: &str| SegmentClause {
        conditions: parse_clause(text).unwrap(),
    };
    vec![clause("in-segment(staff)"), clause("age >= 65")]
}

fn snapshot(world: &World) -> Snapshot {
    let mut hashes: Vec<u64> = world
        .staff_list
        .iter()
        .map(|number| format!("user-{number}"))
        .map(|user| UNIT_KEY.hash(UnitId::of_text(&user).unwrap()))
        .collect();
    hashes.sort_unstable();
    let shard: Arc<[u64]> = hashes.into();
    let list = UnitList::new(vec![shard].into(), UNIT_KEY.id());

    let segment = |id: &str, clauses: Vec<SegmentClause>, list: Option<UnitList>| {
        let definition = v1::Segment {
            name: format!("environments/{ENVIRONMENT}/segments/{id}"),
            clauses,
            ..v1::Segment::default()
        };
        let compiled = compile_segment(&definition, list).unwrap();
        (ENVIRONMENT.to_owned(), id.to_owned(), Some(compiled))
    };
    let segments = [
        segment("staff", world.staff_clauses.clone(), Some(list)),
        segment("testers", testers_clauses(), None),
    ];

    let flags = [&world.subject, &world.parent]
        .map(|flag| compile(flag, &v1::Environment::default()).unwrap());
    Snapshot::empty()
        .apply(flags, 1, NOW_MS)
        .with_segments(segments)
}

fn someone_gains(before: &World, after: &World, crowd: &[Context<'_>]) -> bool {
    let old_rules = snapshot(before);
    let new_rules = snapshot(after);
    let gains = |user: &Context<'_>, time_ms: i64| {
        let new = evaluate(&new_rules, ENVIRONMENT, SUBJECT, user, time_ms);
        if new.variant.is_none_or(|variant| variant == SAFE) {
            return false;
        }
        let old = evaluate(&old_rules, ENVIRONMENT, SUBJECT, user, time_ms);
        old.variant != new.variant || old.value != new.value
    };

    TIMES_MS
        .into_iter()
        .any(|time_ms| crowd.iter().any(|user| gains(user, time_ms)))
}

fn surroundings(world: &World, other: &World) -> Surroundings {
    let staff = Members {
        clauses: world.staff_clauses.clone(),
        lists_others: !world.staff_list.is_subset(&other.staff_list),
    };
    let testers = Members {
        clauses: testers_clauses(),
        lists_others: false,
    };

    Surroundings {
        flags: [(PARENT.to_owned(), world.parent.clone())].into(),
        segments: [("staff".to_owned(), staff), ("testers".to_owned(), testers)].into(),
    }
}

fn answer(before: &World, after: &World) -> Exposure {
    let old = Side {
        flag: &before.subject,
        surroundings: &surroundings(before, after),
    };
    let new = Side {
        flag: &after.subject,
        surroundings: &surroundings(after, before),
    };
    exposure(old, new, NOW_MS)
}

/// Percentages of all edits.
#[derive(Debug)]
struct Rates {
    /// Someone in the crowd gains a variant.
    gain: f64,
    in_doubt: f64,
    /// The answer counts as yes, although nobody in the crowd gains a variant.
    needless_yes: f64,
}

fn play(name: &str, edit: impl Fn(&mut Random, &mut World)) -> Rates {
    let unit_key = UNIT_KEY;
    let users = crowd();
    let crowd: Vec<Context<'_>> = users
        .iter()
        .map(|user| Context::new(user).with_unit_key(&unit_key))
        .collect();

    let cases: u32 = featureops_testkit::count(600, 30_000);
    let mut gains = 0;
    let mut doubts = 0;
    let mut needless = 0;
    for seed in 1..=cases {
        let mut random = Random(seed.into());
        let before = worlds::world(&mut random);
        let mut after = before.clone();
        edit(&mut random, &mut after);

        let found = answer(&before, &after);
        let has_gain = someone_gains(&before, &after, &crowd);
        assert!(
            found.may_rise() || !has_gain,
            "seed {seed}: a user gains a variant, but the answer is no\nbefore: {before:#?}\nafter: {after:#?}"
        );
        assert_eq!(answer(&before, &before), Exposure::NoRise, "seed {seed}");

        gains += u32::from(has_gain);
        doubts += u32::from(found == Exposure::InDoubt);
        needless += u32::from(found.may_rise() && !has_gain);
    }

    let percent = |count: u32| 100.0 * f64::from(count) / f64::from(cases);
    let rates = Rates {
        gain: percent(gains),
        in_doubt: percent(doubts),
        needless_yes: percent(needless),
    };
    println!(
        "{cases} {name}: {:.1}% give someone a variant, {:.1}% are in doubt, {:.1}% count as yes although nobody gains",
        rates.gain, rates.in_doubt, rates.needless_yes
    );
    rates
}

#[test]
fn no_edit_that_gives_someone_a_variant_is_missed() {
    let rates = play("edits of any kind", any_edit);
    assert!(rates.gain > 10.0, "{rates:?}");
    assert!(rates.in_doubt < 13.0, "{rates:?}");
    assert!(rates.needless_yes < 20.0, "{rates:?}");
}

#[test]
fn an_ordinary_decrease_is_rarely_in_doubt() {
    let rates = play("ordinary decreases", |random, world| {
        ordinary_decrease(random, &mut world.subject);
    });
    assert!(rates.in_doubt < 3.0, "{rates:?}");
    assert!(rates.needless_yes < 8.0, "{rates:?}");
}

#[test]
fn an_edit_of_a_prerequisite_that_gives_someone_a_variant_is_not_missed() {
    let rates = play("edits of a prerequisite", |random, world| {
        let mut edited = World {
            subject: world.parent.clone(),
            ..world.clone()
        };
        any_edit(random, &mut edited);
        world.parent = edited.subject;
        world.parent.prerequisites.clear();
    });
    assert!(rates.gain > 1.0, "{rates:?}");
}
