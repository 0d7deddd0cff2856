//! Generates a flag with the prerequisite and the segments that it may read.

use std::collections::BTreeSet;

use featureops_proto::timestamp;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{self, Condition, Flag, Rule, SegmentClause};
use featureops_text::rule::parse_clause;
use prost_types::Value;

pub const NOW_MS: i64 = 1_800_000_000_000;
pub const SAFE: &str = "off";
pub const VARIANTS: [&str; 3] = [SAFE, "on", "beta"];
pub const SUBJECT: &str = "wallet";
pub const PARENT: &str = "checkout";

const ATTRIBUTE_CONDITIONS: [&str; 12] = [
    r#"country = "DE""#,
    r#"country = "FR""#,
    r#"country in ["DE", "FR"]"#,
    r#"country != "US""#,
    r#"plan = "pro""#,
    "plan exists",
    "plan not exists",
    "age >= 18",
    "age < 65",
    "age = 30",
    r#"email ends_with "@example.com""#,
    r#"targetingKey in ["user-1", "user-2"]"#,
];
const SEGMENT_CONDITIONS: [&str; 3] = [
    "in-segment(staff)",
    "not in-segment(staff)",
    "in-segment(testers)",
];
const TARGETINGS: [&str; 2] = [
    r#"{"if": [{"==": [{"var": "plan"}, "pro"]}, "on", null]}"#,
    r#"{"if": [{"==": [{"var": "country"}, "DE"]}, "beta", "off"]}"#,
];

/// SplitMix64.
pub struct Random(pub u64);

impl Random {
    pub fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }

    pub fn one_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }

    pub fn pick(&mut self, all: &[&str]) -> String {
        all[self.below(all.len())].to_owned()
    }

    /// From 10% to 40%, in basis points.
    fn share(&mut self) -> u32 {
        1_000 * (1 + self.below(4) as u32)
    }
}

#[derive(Debug, Clone)]
pub struct World {
    pub subject: Flag,
    pub parent: Flag,
    /// The clauses of the segment `staff`. The segment `testers` has everyone in `staff`, and all who are 65 or older.
    pub staff_clauses: Vec<SegmentClause>,
    /// The numbers of the users on the list of `staff`.
    pub staff_list: BTreeSet<usize>,
}

pub fn world(random: &mut Random) -> World {
    let mut subject = flag(random, SUBJECT);
    if random.one_in(3) {
        subject.prerequisites.push(prerequisite(random));
    }

    World {
        subject,
        parent: flag(random, PARENT),
        staff_clauses: (0..random.below(3)).map(|_| clause(random)).collect(),
        staff_list: (0..100).map(|_| random.below(200)).collect(),
    }
}

/// A flag that gives everyone the safe variant.
pub fn plain_flag(id: &str) -> Flag {
    Flag {
        name: format!("environments/production/flags/{id}"),
        r#type: v1::ValueType::String.into(),
        variants: VARIANTS
            .map(|name| (name.to_owned(), Value::from(name)))
            .into(),
        default_variant: Some(SAFE.to_owned()),
        safe_variant: Some(SAFE.to_owned()),
        ..Flag::default()
    }
}

fn flag(random: &mut Random, id: &str) -> Flag {
    let mut flag = plain_flag(id);
    if random.one_in(4) {
        flag.default_variant = Some(random.pick(&VARIANTS));
    }
    if random.one_in(15) {
        flag.targeting = targeting(random);
    } else {
        flag.rules = (0..=random.below(4)).map(|at| rule(random, at)).collect();
    }

    if random.one_in(5) {
        flag.forced.insert(user(random), random.pick(&VARIANTS));
    }
    if random.one_in(6) {
        flag.allocation = Some(allocation(random));
    }
    if random.one_in(8) {
        flag.held_variants.push(v1::HeldVariant {
            holdout: "baseline".to_owned(),
            basis_points: 3_000,
            variant: random.pick(&VARIANTS),
            shipped_variants: vec![random.pick(&VARIANTS), SAFE.to_owned()],
            shipped_rules: vec!["rule-1".to_owned()],
            ..v1::HeldVariant::default()
        });
    }
    flag.disabled = random.one_in(15);
    flag.disabled_serves_safe = random.one_in(2);
    flag
}

pub fn user(random: &mut Random) -> String {
    format!("user-{}", random.below(4))
}

pub fn targeting(random: &mut Random) -> String {
    random.pick(&TARGETINGS)
}

pub fn prerequisite(random: &mut Random) -> v1::Prerequisite {
    v1::Prerequisite {
        flag: PARENT.to_owned(),
        variants: vec![random.pick(&["on", "on", "beta", SAFE])],
    }
}

pub fn clause(random: &mut Random) -> SegmentClause {
    SegmentClause {
        conditions: parse_clause(&random.pick(&ATTRIBUTE_CONDITIONS)).unwrap(),
    }
}

pub fn conditions(random: &mut Random) -> Vec<Condition> {
    let count = [0, 1, 1, 1, 1, 1, 2, 2][random.below(8)];
    let mut all = Vec::new();
    for _ in 0..count {
        let text = if random.one_in(4) {
            random.pick(&SEGMENT_CONDITIONS)
        } else {
            random.pick(&ATTRIBUTE_CONDITIONS)
        };
        all.extend(parse_clause(&text).unwrap());
    }
    all
}

pub fn rule(random: &mut Random, number: usize) -> Rule {
    Rule {
        id: format!("rule-{number}"),
        conditions: conditions(random),
        serve: Some(serve(random)),
        ..Rule::default()
    }
}

pub fn serve(random: &mut Random) -> Serve {
    match random.below(6) {
        0..=2 => Serve::Variant(random.pick(&["on", "on", "beta", SAFE])),
        3 | 4 => Serve::Split(split(random)),
        _ if random.one_in(3) => Serve::Ramp(ramp(random, SAFE, "on")),
        _ => Serve::Ramp(ramp(random, "on", SAFE)),
    }
}

pub fn weighted(variant: &str, weight_basis_points: u32) -> v1::WeightedVariant {
    v1::WeightedVariant {
        variant: variant.to_owned(),
        weight_basis_points,
    }
}

fn split(random: &mut Random) -> v1::Split {
    let share = random.share();
    let mut split = v1::Split {
        variants: vec![weighted("on", share), weighted(SAFE, 10_000 - share)],
        ..v1::Split::default()
    };

    match random.below(8) {
        0 => split.variants.reverse(),
        1 => split.attribute = "account".to_owned(),
        2 => {
            split.variants[1].weight_basis_points -= 2_000;
            split.variants.insert(1, weighted("beta", 2_000));
        }
        3 => {
            let start = random.share();
            let runs = [(1, start), (0, share), (1, 10_000 - start - share)];
            split.sticky = true;
            split.runs = runs.map(|(arm, length)| v1::Run { arm, length }).into();
        }
        4 => {
            split.hashing = Some(Box::new(v1::Hashing {
                function: v1::hashing::Function::Launchdarkly.into(),
                seed: random.pick(&["spring", "autumn"]),
                ..v1::Hashing::default()
            }));
        }
        _ => {}
    }
    split
}

/// A ramp of 1,000 or 2,000 seconds, which may have begun, be late, or stop soon.
pub fn ramp(random: &mut Random, variant: &str, otherwise: &str) -> v1::Ramp {
    let start_ms = NOW_MS + [-500_000, 0, 500_000][random.below(3)];
    let end_ms = start_ms + [1_000_000, 2_000_000][random.below(2)];
    let clock = v1::RampClock {
        stop_time: random.one_in(2).then(|| timestamp(NOW_MS + 600_000)),
        delay_seconds: 200,
    };

    v1::Ramp {
        variant: variant.to_owned(),
        otherwise: otherwise.to_owned(),
        start_time: Some(timestamp(start_ms)),
        end_time: Some(timestamp(end_ms)),
        start_basis_points: random.share() - 1_000,
        end_basis_points: random.one_in(2).then_some(6_000),
        clock: random.one_in(4).then_some(clock),
    }
}

pub fn allocation(random: &mut Random) -> v1::Allocation {
    let first = random.share();
    let second = random.share();
    let weights = [first, second, 10_000 - first - second];

    v1::Allocation {
        generation: 1,
        allocation_version: 1,
        experiment_number: 1,
        variants: VARIANTS.map(str::to_owned).into(),
        runs: (0..)
            .zip(weights)
            .map(|(arm, length)| v1::Run { arm, length })
            .collect(),
        weights_basis_points: weights.into(),
        ..v1::Allocation::default()
    }
}
