//! What two edits disagree about, and how that is worded.

use std::fmt::{self, Display, Formatter};

/// How many items a sentence names.
const MAX_NAMED: usize = 5;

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
    RulesReordered,
}

impl Conflict {
    /// Whether the edit's side can be taken without replacing anything else of the other side.
    #[must_use]
    pub const fn is_about_one_item(&self) -> bool {
        matches!(self, Self::Changed { .. })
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
            Self::RulesReordered => write!(out, "it reorders rules that have been changed since"),
        }
    }
}

/// The first few items, and the number of the others.
#[must_use]
pub fn listed(items: &[impl Display], separator: &str) -> String {
    crate::internal::cut::Cut::new(items, MAX_NAMED).joined(separator)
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
