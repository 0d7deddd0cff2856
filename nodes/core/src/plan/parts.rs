//! Merges a file with what was changed here since it was last taken in. Imports and flags files both use it.
//!
//! Each part of a flag is compared with two digests: of what the file said then, and of what the flag had then.

use std::collections::{BTreeMap, BTreeSet};

use featureops_evaluation::lint;
use featureops_proto::internal::flag::{
    FIELDS, clear_maps, copy, definition, differing, off_variant,
};
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Environment, Flag, Rule, Split};
use featureops_state::draws::rewritten;
use featureops_text::conflict::{Sides, is_same_audience};
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use super::draws::{names_nothing, split_of};
use super::merge::{self, Merged};
use crate::targeting::exclusion::excludes;
use crate::targeting::share::is_partial;

pub const TARGETING: &str = "targeting";
pub const STATE: &str = "state";
/// The parts that hold lists or maps. Two edits of one of them are merged item by item.
pub const LIST_PARTS: [&str; 4] = [TARGETING, "forced", "metadata", "tags"];
/// How much one change records of what its file said.
pub const MAX_SAID_BYTES: usize = 512 << 10;

/// By part.
pub type Digests = BTreeMap<String, u64>;

/// Who has changed a part in which the file and the live flag differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Changed {
    /// Nobody has changed it here, so it takes the file's value.
    File,
    /// It stays as it is.
    Here,
    Both,
}

/// `said` and `here` are the digests of the file and of the live part at the last merge.
#[must_use]
pub fn changed(said: u64, here: u64, file: u64, live: u64) -> Changed {
    match (file == said, live == here) {
        (_, true) => Changed::File,
        (true, false) => Changed::Here,
        (false, false) => Changed::Both,
    }
}

/// What is known of a flag from the last time that its file was taken in. A missing digest reads as 0.
pub struct Applied<'a> {
    /// The digests of what the file said then.
    pub said: &'a Digests,
    /// The digests of what the flag had then.
    pub here: &'a Digests,
    /// What the file said then, if that was kept. Without it, two edits of one part cannot be merged.
    pub flag: Option<&'a Flag>,
}

/// What has become of one part of a flag.
pub struct Part {
    pub changed: Changed,
    /// The live flag with the file's edit of this part, if both have changed it and it can be merged item by item.
    pub merged: Option<Merged<Flag>>,
}

/// Says who has changed a part in which the file and the live flag differ, and merges the two edits if both have.
/// Targeting that serves every user alike on both sides counts as changed by the file alone.
#[must_use]
pub fn compare(
    part: &str,
    base: &Applied<'_>,
    file: (&Flag, &Digests),
    live: (&Flag, &Digests),
) -> Part {
    let (edited, file_digests) = file;
    let (current, live_digests) = live;
    let of = |all: &Digests| all.get(part).copied().unwrap_or(0);
    let said = of(base.said);
    let unmerged = |changed| Part {
        changed,
        merged: None,
    };

    let side = changed(said, of(base.here), of(file_digests), of(live_digests));
    if side != Changed::Both {
        return unmerged(side);
    }
    if part == TARGETING && serve_alike(edited, current) && !lacks_exclusion(edited, current) {
        return unmerged(Changed::File);
    }

    // The kept flag can be of another time than a part's digest, as when that part had to wait for a rollout.
    let is_base = |flag: &&Flag| LIST_PARTS.contains(&part) && of(&digests(flag)) == said;
    let merged = base.flag.filter(is_base).and_then(|base| {
        let (base, edited) = with_live_draws(Sides {
            base,
            edited,
            current,
        });
        let sides = Sides {
            base: &base,
            edited: &edited,
            current,
        };
        merged_part(sides, part)
    });
    Part {
        changed: Changed::Both,
        merged,
    }
}

/// The split that the live flag makes of a file's `rule`, if that names no attribute and no hash, and the live one does.
fn as_drawn(rule: &Rule, live: &Flag) -> Option<Split> {
    let said = split_of(rule).filter(|split| names_nothing(split))?;
    let mut same = live
        .rules
        .iter()
        .filter(|other| is_same_audience(other, rule));
    let stored = same
        .find_map(split_of)
        .filter(|split| !names_nothing(split))?;

    // Another product's hash also brings that product's order of the variants.
    let has_same_shares = stored.variants.len() == said.variants.len()
        && said
            .variants
            .iter()
            .all(|share| stored.variants.contains(share));
    if stored.hashing.is_some() && has_same_shares {
        return Some(stored.clone());
    }
    Some(Split {
        attribute: stored.attribute.clone(),
        ..said.clone()
    })
}

/// Makes the splits of `base` sticky that are sticky in `live`, also in `edited` if that leaves them as they are.
/// The node stores a plain split as sticky to keep its users, which is no edit of a colleague's.
fn follow_sticky_splits(base: &mut Flag, edited: &mut Flag, live: &Flag) {
    for said in &mut base.rules {
        let is_sticky = |rule: &Rule| {
            split_of(rule).is_some_and(|split| split.sticky) && is_same_audience(rule, said)
        };
        if !live.rules.iter().any(is_sticky) {
            continue;
        }

        let mut rules = edited.rules.iter_mut();
        let unedited = rules.find(|rule| rule.serve == said.serve && is_same_audience(rule, said));
        for rule in unedited.into_iter().chain([said]) {
            if let Some(Serve::Split(split)) = &mut rule.serve {
                split.sticky = true;
            }
        }
    }
}

/// The base and the edit, in which the splits that a file has left open have their live attribute or hash.
/// A merge would otherwise take what such a split has inherited for a colleague's edit of it.
fn with_live_draws(sides: Sides<&Flag>) -> (Flag, Flag) {
    let mut base = sides.base.clone();
    let mut edited = sides.edited.clone();
    follow_sticky_splits(&mut base, &mut edited, sides.current);
    for said in &mut base.rules {
        let Some(drawn) = as_drawn(said, sides.current) else {
            continue;
        };
        let rewrites_it = |rule: &Rule| {
            (rule.id == said.id || is_same_audience(rule, said))
                && rewritten(sides.base, &sides.edited.rules, rule, lint::covers)
                    .is_some_and(|old| old.id == said.id)
        };
        let rewrite = edited.rules.iter_mut().find(|rule| rewrites_it(rule));

        match rewrite.and_then(|rule| rule.serve.as_mut()) {
            Some(serve) if said.serve.as_ref() == Some(&*serve) => {
                *serve = Serve::Split(drawn.clone())
            }
            Some(Serve::Split(split)) if names_nothing(split) => {
                split.attribute.clone_from(&drawn.attribute);
            }
            // The live attribute may be a colleague's choice, so the file's choice of another one conflicts with it.
            Some(Serve::Split(split))
                if split.attribute != drawn.attribute || split.hashing != drawn.hashing =>
            {
                continue;
            }
            _ => {}
        }
        said.serve = Some(Serve::Split(drawn));
    }
    (base, edited)
}

/// Fields that make sense only together are one part.
#[must_use]
pub fn part_of(field: &str) -> &str {
    match field {
        "type" | "variants" | "float_variants" | "default_variant" | "rules" | "prerequisites" => {
            TARGETING
        }
        "disabled" | "disabled_serves_safe" | "disabled_serves_off" => STATE,
        _ => field,
    }
}

/// The paths of a part's fields.
pub fn fields_of(part: &str) -> impl Iterator<Item = &'static str> {
    let paths = FIELDS.iter().map(|(path, _)| *path);
    paths.filter(move |path| part_of(path) == part)
}

/// Copies the fields of one part.
pub fn copy_part(into: &mut Flag, from: &Flag, part: &str) {
    for path in fields_of(part) {
        copy(into, from, path);
    }
}

/// Whether the users whom no rule names get what one side meant them to. Both the default and a rule for everyone decide that,
/// so two edits of different fields can hide each other. The default also serves whoever fails a prerequisite.
fn serves_rest_as_meant(sides: Sides<&Flag>, merged: &Flag) -> bool {
    let rest = |flag: &Flag| {
        let by_rules = Flag {
            disabled: false,
            ..definition(flag)
        };
        lint::shares(&by_rules, &[])
    };
    let ignores_prerequisites = |flag: &Flag| {
        !flag.prerequisites.is_empty()
            && flag.default_variant.is_some()
            && flag.default_variant.as_ref() != off_variant(flag)
    };

    let meant = sides.map(rest).agreed();
    let is_new_gap = ignores_prerequisites(merged)
        && !ignores_prerequisites(sides.edited)
        && !ignores_prerequisites(sides.current);
    meant == Some(rest(merged)) && !is_new_gap
}

/// The live flag with the file's edit of one part. `None` if the result would not compile, as when the file removes a variant
/// that a new rule serves, or if the two edits disagree about the users whom no rule names.
fn merged_part(sides: Sides<&Flag>, part: &str) -> Option<Merged<Flag>> {
    let mut paths = differing(sides.base, sides.edited);
    paths.retain(|path| part_of(path) == part);
    let merged = merge::flag(sides, &paths);

    let mut targeting = Flag {
        name: sides.current.name.clone(),
        ..Flag::default()
    };
    copy_part(&mut targeting, &merged.value, TARGETING);
    let compiles = featureops_evaluation::check(&targeting, &Environment::default()).is_ok();
    let is_sound = !merged.conflicts.is_empty() || serves_rest_as_meant(sides, &merged.value);
    (compiles && is_sound || part != TARGETING).then_some(merged)
}

#[must_use]
pub fn digests(flag: &Flag) -> Digests {
    let mut parts = BTreeMap::<&str, Flag>::new();
    for (field, _) in FIELDS {
        copy(parts.entry(part_of(field)).or_default(), flag, field);
    }
    let digest = |(name, mut part): (&str, Flag)| {
        clear_maps(&mut part.rules);
        part.disabled_serves_safe &= part.disabled;
        part.disabled_serves_off &= part.disabled_serves_safe;
        // A base from before these fields has no digest of them, and a missing digest reads as 0.
        if matches!(name, "display_name" | "off_variant") && part == Flag::default() {
            return (name.to_owned(), 0);
        }
        (name.to_owned(), xxh3_64(&part.encode_to_vec()))
    };
    parts.into_iter().map(digest).collect()
}

/// What a kill switch serves is never the file's choice. Returns whether `flag` would have served another value.
pub fn keep_safe_value(flag: &mut Flag, live: &Flag) -> bool {
    let served = live.variants.get(live.safe_variant());
    let Some(served) =
        served.filter(|served_value| flag.variants.get(flag.safe_variant()) != Some(served_value))
    else {
        return false;
    };

    match flag
        .variants
        .iter()
        .find(|(_, variant_value)| *variant_value == served)
        .map(|(name, _)| name.clone())
    {
        Some(name) => flag.safe_variant = Some(name),
        None => {
            *flag = Flag {
                origin: flag.origin.clone(),
                ..definition(live)
            }
        }
    }

    true
}

/// Whether `live` excludes an audience that the file does not. That matters once more users get the flag, even if it does not yet.
fn lacks_exclusion(file: &Flag, live: &Flag) -> bool {
    let mut exclusions = live.rules.iter().filter(|rule| excludes(live, rule));
    exclusions.any(|exclusion| {
        let mut rules = file.rules.iter();
        !rules.any(|rule| lint::covers(&rule.conditions, &exclusion.conditions))
    })
}

/// Whether two definitions give every user the same variant, however their rules are written.
fn serve_alike(one: &Flag, other: &Flag) -> bool {
    let [one, other] = [one, other].map(|flag| Flag {
        disabled: false,
        ..definition(flag)
    });

    // Equal shares reach the same users only if they are drawn alike.
    let draws = |flag: &Flag| {
        let mut rules: Vec<_> = flag
            .rules
            .iter()
            .filter(|rule| is_partial(rule))
            .cloned()
            .collect();

        clear_maps(&mut rules);
        BTreeSet::from_iter(rules.into_iter().map(|rule| {
            Rule {
                serve: rule.serve,
                ..Rule::default()
            }
            .encode_to_vec()
        }))
    };

    // Users who fail a prerequisite, or whom a split cannot place, get the default.
    let uses_default =
        !(one.prerequisites.is_empty() && one.targeting.is_empty() && draws(&one).is_empty());
    let is_free = |path: &String| {
        part_of(path) != TARGETING
            || path == "rules"
            || (path == "default_variant" && !uses_default)
    };

    differing(&one, &other).iter().all(is_free)
        && draws(&one) == draws(&other)
        && lint::partition(&one, &other)
            .iter()
            .all(|part| part.before == part.after)
}
