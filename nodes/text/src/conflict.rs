//! The sides of two edits of one thing, what they disagree about, and how that is worded.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display, Formatter};

use featureops_evaluation::lint;
use featureops_proto::v1::Rule;

/// How many items a sentence names.
const MAX_NAMED: usize = 5;

/// The three versions of a value.
#[derive(Debug, Clone, Copy)]
pub struct Sides<T> {
    /// What the edit's author saw.
    pub base: T,
    pub edited: T,
    /// What others have made of `base` since.
    pub current: T,
}

impl<T> Sides<T> {
    pub fn map<U>(self, part: impl Fn(T) -> U) -> Sides<U> {
        Sides {
            base: part(self.base),
            edited: part(self.edited),
            current: part(self.current),
        }
    }
}

impl<T: PartialEq> Sides<T> {
    /// The value of the side that changed it. `None` if both did, to different values.
    pub fn agreed(self) -> Option<T> {
        if self.edited == self.base {
            return Some(self.current);
        }
        (self.current == self.base || self.current == self.edited).then_some(self.edited)
    }
}

/// Merges a list whose items have keys. `settle` decides an item that both sides changed. New items come last.
pub fn keyed<K: Ord, T: Clone + PartialEq>(
    sides: Sides<Vec<(K, T)>>,
    mut settle: impl FnMut(&K, Sides<Option<&T>>) -> Option<T>,
) -> Vec<T> {
    let lists = Sides {
        base: &sides.base,
        edited: &sides.edited,
        current: &sides.current,
    };
    if let Some(list) = lists.agreed() {
        return list.iter().map(|(_, item)| item.clone()).collect();
    }

    let by_key = lists.map(|list| BTreeMap::from_iter(list.iter().map(|(key, item)| (key, item))));
    let mut seen = BTreeSet::new();
    let mut merged = Vec::new();
    for (key, _) in lists.current.iter().chain(lists.edited) {
        if !seen.insert(key) {
            continue;
        }
        let versions = Sides {
            base: by_key.base.get(key).copied(),
            edited: by_key.edited.get(key).copied(),
            current: by_key.current.get(key).copied(),
        };
        merged.extend(match versions.agreed() {
            Some(item) => item.cloned(),
            None => settle(key, versions),
        });
    }
    merged
}

/// Merges a list of plain items, such as tags. It has no conflicts.
pub fn set<T: Clone + PartialEq, K: Ord>(sides: Sides<&[T]>, key: impl Fn(&T) -> K) -> Vec<T> {
    let entries = sides.map(|list| list.iter().map(|item| (key(item), item.clone())).collect());
    keyed(entries, |_, versions| versions.edited.cloned())
}

/// Whether two rules match the same users, however their conditions are written.
#[must_use]
pub fn is_same_audience(one: &Rule, other: &Rule) -> bool {
    one.conditions == other.conditions
        || lint::covers(&one.conditions, &other.conditions)
            && lint::covers(&other.conditions, &one.conditions)
}

/// A part of a definition that is merged as one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Item {
    /// By its path in an update mask.
    Field(String),
    Variant(String),
    /// By its user.
    Override(String),
    /// By the flag that it requires.
    Prerequisite(String),
    Metadata(String),
    Tag(String),
    /// By its conditions, in words. They are empty in a rule for everyone.
    Rule(String),
    Clause(String),
}

impl Display for Item {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Field(path) => write!(out, "the {}", path.replace('_', " ")),
            Self::Variant(name) => write!(out, "the variant {name}"),
            Self::Override(user) => write!(out, "the override of {user:.80}"),
            Self::Prerequisite(flag) => write!(out, "the prerequisite {flag}"),
            Self::Metadata(name) => write!(out, "the metadata {name:.80}"),
            Self::Tag(tag) => write!(out, "the tag {tag}"),
            Self::Rule(audience) if audience.is_empty() => write!(out, "the rule for everyone"),
            Self::Rule(audience) => write!(out, "the rule for users where {audience:.80}"),
            Self::Clause(conditions) => write!(out, "the clause {conditions:.80}"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Conflict {
    /// Both sides changed an item. `now` is the other side's value, in words, unless that side removed or replaced it.
    Changed {
        item: Item,
        now: Option<String>,
    },
    /// The edit changes the rule with this id, and the other side gave it other conditions.
    RuleForOthers(String),
    /// The edit changes the rule with this id, and the other side removed it.
    RuleRemoved(String),
    /// The edit gives the rule with this id other conditions, and the other side changed what it serves. Together they would
    /// give one side's users the other side's variant.
    RuleServesOther(String),
    /// The edit's rule with this id takes users from everyone else, whose share the other side lowered, and gives them more.
    RuleOvertakes(String),
    RulesReordered,
}

impl Conflict {
    /// Whether the edit's side can be taken without replacing anything else of the other side.
    #[must_use]
    pub const fn is_about_one_item(&self) -> bool {
        matches!(self, Self::Changed { .. } | Self::RuleOvertakes(_))
    }
}

impl Display for Conflict {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Changed {
                item,
                now: Some(now),
            } => write!(
                out,
                "it changes {item}, which has been set to {now:.80} since"
            ),
            Self::Changed { item, now: None } => {
                write!(
                    out,
                    "it changes {item}, which has been removed or replaced since"
                )
            }
            Self::RuleForOthers(id) => {
                write!(
                    out,
                    "it changes the rule {id}, which is for other users now"
                )
            }
            Self::RuleRemoved(id) => {
                write!(
                    out,
                    "it changes the rule {id}, which has been removed since"
                )
            }
            Self::RuleServesOther(id) => write!(
                out,
                "it changes whom the rule {id} is for, and what that rule serves has been changed since"
            ),
            Self::RuleOvertakes(id) => write!(
                out,
                "its rule {id} gives some users more than the share for everyone, which has been lowered since"
            ),
            Self::RulesReordered => write!(out, "it reorders rules that have been changed since"),
        }
    }
}

/// The first few items, and the number of the others.
#[must_use]
pub fn listed(items: &[impl Display], separator: &str) -> String {
    featureops_proto::internal::cut::Cut::new(items, MAX_NAMED).joined(separator)
}

/// Why an edit cannot be applied, and what to do. `Ok` without conflicts.
pub fn refusal(conflicts: &[Conflict]) -> Result<(), String> {
    if conflicts.is_empty() {
        return Ok(());
    }
    Err(format!(
        "{}; make the change again",
        listed(conflicts, "; ")
    ))
}
