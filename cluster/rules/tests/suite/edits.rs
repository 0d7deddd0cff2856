//! Edits of a generated flag, of its prerequisite and of its segment.

use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{self, Flag, Rule};

use crate::worlds::{self, Random, SAFE, VARIANTS, World, weighted};

/// A number that no generated rule has.
const NEW_RULE: usize = 9;

/// One of the edits with which people usually take a flag from users.
pub fn ordinary_decrease(random: &mut Random, flag: &mut Flag) {
    let gives = |rule: &Rule| rule.serve != Some(Serve::Variant(SAFE.to_owned()));
    let giving = flag.rules.iter().position(gives);

    match (random.below(5), giving) {
        (0, Some(at)) => lower_share(&mut flag.rules[at]),
        (1, Some(at)) => {
            flag.rules.remove(at);
        }
        (2, Some(at)) => match flag.rules[at].serve.clone() {
            Some(Serve::Variant(variant)) => {
                flag.rules[at].serve = Some(Serve::Ramp(worlds::ramp(random, SAFE, &variant)));
            }
            _ => lower_share(&mut flag.rules[at]),
        },
        (3, _) if flag.targeting.is_empty() => {
            let exclusion = Rule {
                serve: Some(Serve::Variant(SAFE.to_owned())),
                ..worlds::rule(random, NEW_RULE)
            };
            let at = random.below(flag.rules.len() + 1);
            flag.rules.insert(at, exclusion);
        }
        _ => flag.disabled = true,
    }
}

/// Gives the safe variant to about half of the users who have the rule's first other variant.
fn lower_share(rule: &mut Rule) {
    match rule.serve.as_mut().unwrap() {
        Serve::Variant(variant) => {
            let variants = vec![weighted(variant, 5_000), weighted(SAFE, 5_000)];
            rule.serve = Some(Serve::Split(v1::Split {
                variants,
                ..v1::Split::default()
            }));
        }
        Serve::Split(split) if split.sticky => {
            let half = split.runs[1].length / 2;
            split.runs[1].length -= half;
            split.runs[2].length += half;
            split.variants[0].weight_basis_points -= half;
            split.variants[1].weight_basis_points += half;
        }
        Serve::Split(split) => {
            let mut entries = split.variants.iter();
            let at = entries.position(|entry| entry.variant != SAFE).unwrap();
            let half = split.variants[at].weight_basis_points / 2;
            split.variants[at].weight_basis_points -= half;
            split.variants.insert(at + 1, weighted(SAFE, half));
        }
        Serve::Ramp(ramp) if ramp.variant == SAFE => ramp.start_basis_points += 2_000,
        Serve::Ramp(ramp) => ramp.end_basis_points = Some(4_000),
    }
}

/// Any edit, of whatever the flag reads.
pub fn any_edit(random: &mut Random, world: &mut World) {
    match random.below(8) {
        0 => edit_segment(random, world),
        1 if !world.subject.prerequisites.is_empty() => edit_flag(random, &mut world.parent),
        2 if random.one_in(2) => world.subject.prerequisites = vec![worlds::prerequisite(random)],
        2 => world.subject.prerequisites.clear(),
        _ => edit_flag(random, &mut world.subject),
    }
}

fn edit_segment(random: &mut Random, world: &mut World) {
    match random.below(4) {
        0 => world.staff_clauses.push(worlds::clause(random)),
        1 => world.staff_clauses.clear(),
        2 => world.staff_list.extend(200..400),
        _ => world.staff_list.retain(|number| number % 2 == 0),
    }
}

fn edit_flag(random: &mut Random, flag: &mut Flag) {
    if !flag.targeting.is_empty() && random.one_in(2) {
        flag.targeting = worlds::targeting(random);
        return;
    }
    if !flag.rules.is_empty() && !random.one_in(3) {
        return edit_rules(random, flag);
    }

    match random.below(9) {
        0 => flag.default_variant = Some(random.pick(&VARIANTS)),
        1 => flag.default_variant = None,
        2 => flag.disabled = !flag.disabled,
        3 => flag.allocation = Some(worlds::allocation(random)),
        4 => flag.allocation = None,
        5 => flag.held_variants.clear(),
        6 => flag.forced.clear(),
        7 => {
            flag.forced
                .insert(worlds::user(random), random.pick(&VARIANTS));
        }
        _ => {
            flag.variants.insert("beta".to_owned(), "reworded".into());
        }
    }
}

fn edit_rules(random: &mut Random, flag: &mut Flag) {
    let at = random.below(flag.rules.len());
    match random.below(6) {
        0 => {
            flag.rules.remove(at);
        }
        1 => flag.rules.insert(at, worlds::rule(random, NEW_RULE)),
        2 => flag.rules.swap(0, at),
        3 => flag.rules[at].conditions = worlds::conditions(random),
        4 => flag.rules[at].conditions.extend(worlds::conditions(random)),
        _ => flag.rules[at].serve = Some(worlds::serve(random)),
    }
}
