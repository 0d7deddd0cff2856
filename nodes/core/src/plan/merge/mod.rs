//! Three-way merges: carries an edit over to a definition that others have changed since, without undoing what they did.
//!
//! Lists and maps are merged item by item. Where both sides changed one item to different values, the result has the edit's
//! value and names the conflict. The caller must then refuse the result, or show the conflict to a person.
//!
//! Other crates merge a flag through [`super::plan`].

pub(crate) mod kept;
mod rules;
pub(crate) mod scheduled;

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::internal::flag::copy;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::{Condition, Flag, Prerequisite, Segment, SegmentClause};
use featureops_text::conflict::{Conflict, Item, Sides, keyed, set};
use featureops_text::format::value_text;
use featureops_text::words;
use prost::Message as _;
use prost_types::Struct;

pub use self::kept::item_of;
use self::rules::{Roles, overtaking, rules};

#[derive(Debug, Clone, PartialEq)]
pub struct Merged<T> {
    /// It has the edit's side of each conflict.
    pub value: T,
    pub conflicts: Vec<Conflict>,
}

/// Merges a list of items with names. `describe` words the value that another person gave an item.
fn named<T: Clone + PartialEq>(
    sides: Sides<Vec<(String, T)>>,
    item: fn(String) -> Item,
    describe: impl Fn(&T) -> String,
    conflicts: &mut Vec<Conflict>,
) -> Vec<T> {
    keyed(sides, |name, versions| {
        conflicts.push(Conflict::Changed {
            item: item(name.clone()),
            now: versions.current.map(&describe),
        });
        versions.edited.cloned()
    })
}

fn map<T: Clone + PartialEq>(
    sides: Sides<&BTreeMap<String, T>>,
    item: fn(String) -> Item,
    describe: impl Fn(&T) -> String,
    conflicts: &mut Vec<Conflict>,
) -> BTreeMap<String, T> {
    let entry = |(name, value): (&String, &T)| (name.clone(), (name.clone(), value.clone()));
    let entries = sides.map(|all| all.iter().map(entry).collect());
    let describe_entry = |(_, value): &(String, T)| describe(value);
    BTreeMap::from_iter(named(entries, item, describe_entry, conflicts))
}

fn text(sides: Sides<&String>, field: &str, conflicts: &mut Vec<Conflict>) -> String {
    let value = sides.agreed().unwrap_or_else(|| {
        conflicts.push(Conflict::Changed {
            item: Item::Field(field.to_owned()),
            now: Some(sides.current.clone()).filter(|now| !now.is_empty()),
        });
        sides.edited
    });
    value.clone()
}

fn metadata(sides: Sides<&Flag>, conflicts: &mut Vec<Conflict>) -> Option<Struct> {
    if let Some(agreed) = sides.map(|flag| &flag.metadata).agreed() {
        return agreed.clone();
    }
    let none = BTreeMap::new();
    let entries = sides.map(|flag| flag.metadata.as_ref().map_or(&none, |all| &all.fields));
    let fields = map(entries, Item::Metadata, value_text, conflicts);
    (!fields.is_empty()).then_some(Struct { fields })
}

fn prerequisites(sides: Sides<&Flag>, conflicts: &mut Vec<Conflict>) -> Vec<Prerequisite> {
    let entry = |needed: &Prerequisite| (needed.flag.clone(), needed.clone());
    let entries = sides.map(|flag| flag.prerequisites.iter().map(entry).collect());
    let describe = |needed: &Prerequisite| needed.variants.join(", ");
    named(entries, Item::Prerequisite, describe, conflicts)
}

/// The value of a field that is no list, map or switch. It is empty if the field is not set.
fn field_text(flag: &Flag, path: &str) -> String {
    match path {
        "type" => flag.r#type().as_str_name().to_owned(),
        "default_variant" => flag.default_variant().to_owned(),
        "safe_variant" => flag.safe_variant().to_owned(),
        "off_variant" => flag.off_variant().to_owned(),
        "description" => flag.description.clone(),
        "display_name" => flag.display_name.clone(),
        "owner" => flag.owner.clone(),
        "targeting" => flag.targeting.clone(),
        "purpose" if flag.purpose != 0 => flag.purpose().as_str_name().to_lowercase(),
        "stale_after_seconds" if flag.stale_after_seconds != 0 => {
            flag.stale_after_seconds.to_string()
        }
        _ => String::new(),
    }
}

/// Whether the edit's value of a single field is written.
fn writes_field(sides: Sides<&Flag>, path: &str, conflicts: &mut Vec<Conflict>) -> bool {
    let values = sides.map(|flag| {
        let mut part = Flag::default();
        copy(&mut part, flag, path);
        part
    });
    if values.edited == values.base {
        // "Default off at noon" holds even if it is off today. These three only come along with other fields.
        return !matches!(path, "type" | "float_variants" | "targeting");
    }
    if values.agreed().is_none() {
        conflicts.push(Conflict::Changed {
            item: Item::Field(path.to_owned()),
            now: Some(field_text(sides.current, path)).filter(|now| !now.is_empty()),
        });
    }
    true
}

/// The current flag with the edit of the fields at `paths`. The base and the edit need only those fields.
#[must_use]
pub(crate) fn flag(sides: Sides<&Flag>, paths: &[String]) -> Merged<Flag> {
    let mut value = sides.current.clone();
    let mut conflicts = Vec::new();
    for path in paths {
        match path.as_str() {
            "variants" => {
                let variants = sides.map(|flag| &flag.variants);
                value.variants = map(variants, Item::Variant, value_text, &mut conflicts);
                if sides.edited.float_variants != sides.base.float_variants {
                    value.float_variants = sides.edited.float_variants;
                }
            }
            "forced" => {
                let overrides = sides.map(|flag| &flag.forced);
                value.forced = map(overrides, Item::Override, String::clone, &mut conflicts);
            }
            "rules" => {
                let lists = sides.map(|flag| flag.rules.as_slice());
                let merged = rules(lists, Roles::of(sides.current));
                value.rules = merged.value;
                conflicts.extend(merged.conflicts);
                conflicts.extend(overtaking(sides, &value.rules));
            }
            "prerequisites" => value.prerequisites = prerequisites(sides, &mut conflicts),
            "metadata" => value.metadata = metadata(sides, &mut conflicts),
            "tags" => value.tags = set(sides.map(|flag| flag.tags.as_slice()), String::clone),
            _ => {
                if writes_field(sides, path, &mut conflicts) {
                    copy(&mut value, sides.edited, path);
                }
            }
        }
    }
    Merged { value, conflicts }
}

/// The condition of a clause that only lists values, such as a segment's named users.
fn list_of(clause: &SegmentClause) -> Option<&Condition> {
    match clause.conditions.as_slice() {
        [only] if only.operator() == Operator::In && only.options.is_none() => Some(only),
        _ => None,
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum ClauseKey {
    /// The first list of this attribute's values. Its values are merged one by one.
    List(String),
    /// Any other clause is known by its encoding.
    Whole(Vec<u8>),
}

fn with_keys(clauses: &[SegmentClause]) -> Vec<(ClauseKey, SegmentClause)> {
    let mut listed_attributes = BTreeSet::new();
    let mut entries = Vec::new();
    for clause in clauses {
        let key = match list_of(clause) {
            Some(list) if listed_attributes.insert(&list.attribute) => {
                ClauseKey::List(list.attribute.clone())
            }
            _ => ClauseKey::Whole(clause.encode_to_vec()),
        };
        entries.push((key, clause.clone()));
    }
    entries
}

fn merged_list(versions: Sides<Option<&SegmentClause>>) -> Option<SegmentClause> {
    let lists = versions.map(|clause| clause.and_then(list_of));
    let values = lists.map(|list| list.map_or(&[][..], |list| list.values.as_slice()));
    let list = Condition {
        values: set(values, value_text),
        ..lists.edited.or(lists.current)?.clone()
    };
    (!list.values.is_empty()).then(|| SegmentClause {
        conditions: vec![list],
    })
}

/// A clause has no id, so an edit of one is a removal and an addition. Together with another edit of that clause it would give a
/// wider segment than either side meant, so the two conflict.
fn clauses(sides: Sides<&[SegmentClause]>, conflicts: &mut Vec<Conflict>) -> Vec<SegmentClause> {
    let mut entries = sides.map(with_keys);
    let base = BTreeMap::from_iter(entries.base.clone());
    let edited = BTreeMap::from_iter(entries.edited.clone());
    let current = BTreeMap::from_iter(entries.current.clone());
    let is_new = |key: &&ClauseKey| !base.contains_key(*key);
    let added_by_edit = Vec::from_iter(edited.keys().filter(is_new));
    let added_by_others = Vec::from_iter(current.keys().filter(is_new));

    for (key, clause) in &base {
        let is_conflict = match (edited.get(key), current.get(key)) {
            (None, None) => added_by_edit != added_by_others,
            (None, Some(now)) => now != clause && !added_by_edit.is_empty(),
            (Some(new), None) => new != clause && !added_by_others.is_empty(),
            (Some(_), Some(_)) => false,
        };
        if !is_conflict {
            continue;
        }
        conflicts.push(Conflict::Changed {
            item: Item::Clause(words::conditions(&clause.conditions)),
            now: current
                .get(key)
                .map(|now| words::conditions(&now.conditions)),
        });

        // With the other side's edit taken back, the result has this one.
        let is_replaced = !current.contains_key(key);
        entries.current.retain(|(other, _)| {
            other != key && !(is_replaced && added_by_others.contains(&other))
        });
        entries.current.push((key.clone(), clause.clone()));
    }

    keyed(entries, |_, versions| merged_list(versions))
}

/// The current segment with the edit of its definition.
#[must_use]
pub fn segment(sides: Sides<&Segment>) -> Merged<Segment> {
    let mut conflicts = Vec::new();
    let descriptions = sides.map(|segment| &segment.description);
    let all_clauses = sides.map(|segment| segment.clauses.as_slice());
    let value = Segment {
        name: sides.edited.name.clone(),
        description: text(descriptions, "description", &mut conflicts),
        owner: text(sides.map(|segment| &segment.owner), "owner", &mut conflicts),
        tags: set(sides.map(|segment| segment.tags.as_slice()), String::clone),
        clauses: clauses(all_clauses, &mut conflicts),
        ..sides.current.clone()
    };
    Merged { value, conflicts }
}

#[cfg(test)]
mod tests {
    use featureops_text::rule::parse_clause;

    use super::*;

    fn with_overrides(values: [Option<&str>; 2]) -> Flag {
        let users = ["ann", "bo"].into_iter().zip(values);
        Flag {
            forced: users
                .filter_map(|(user, variant)| Some((user.to_owned(), variant?.to_owned())))
                .collect(),
            ..Flag::default()
        }
    }

    #[test]
    fn each_item_of_a_map_follows_the_side_that_changed_it() {
        let values = [None, Some("a"), Some("b")];
        let all: Vec<[Option<&str>; 2]> = values
            .iter()
            .flat_map(|first| values.map(|second| [*first, second]))
            .collect();

        for base in &all {
            for edited in &all {
                for current in &all {
                    let expected = [0, 1].map(|user| match edited[user] == base[user] {
                        true => current[user],
                        false => edited[user],
                    });
                    let is_conflict = |user: &usize| {
                        BTreeSet::from([base[*user], edited[*user], current[*user]]).len() == 3
                    };
                    let sides = Sides {
                        base: &with_overrides(*base),
                        edited: &with_overrides(*edited),
                        current: &with_overrides(*current),
                    };

                    let merged = flag(sides, &["forced".to_owned()]);
                    assert_eq!(merged.value, with_overrides(expected), "{sides:?}");
                    assert_eq!(merged.conflicts.len(), (0..2).filter(is_conflict).count());
                }
            }
        }
    }

    fn with_clauses(text: &str) -> Segment {
        let clause = |text| SegmentClause {
            conditions: parse_clause(text).unwrap(),
        };
        Segment {
            clauses: text.split_terminator(';').map(clause).collect(),
            ..Segment::default()
        }
    }

    #[test]
    fn clauses_and_listed_values_are_merged_one_by_one() {
        for (base, edited, current, expected, conflict_count) in [
            ("a = 1", "a = 1;b = 1", "c = 1", "c = 1;b = 1", 0),
            ("", "k in [1,2]", "k in [3,4]", "k in [3,4,1,2]", 0),
            (
                "k in [1,2]",
                "k in [2,3]",
                "k in [1,2,4]",
                "k in [2,4,3]",
                0,
            ),
            ("k in [1,2]", "", "k in [1,2,3,4]", "k in [3,4]", 0),
            ("a = 1", "a = 2", "a = 3", "a = 2", 1),
            ("a = 1", "", "a = 3", "", 1),
            (
                "k in [1,2]",
                "k in [1,2] and a = 1",
                "k in [1,3]",
                "k in [1,2] and a = 1",
                1,
            ),
            (
                "k in [1,2]",
                "k in [1,3]",
                "k in [1,2] and a = 1",
                "k in [1,3]",
                1,
            ),
        ] {
            let merged = segment(Sides {
                base: &with_clauses(base),
                edited: &with_clauses(edited),
                current: &with_clauses(current),
            });
            assert_eq!(merged.value, with_clauses(expected), "{edited} | {current}");
            assert_eq!(
                merged.conflicts.len(),
                conflict_count,
                "{edited} | {current}"
            );
        }
    }
}
