//! A flag that is off keeps its rules for later. This module finds the writes that remove some of them.

use std::collections::BTreeSet;

use featureops_core::targeting::share::{ALL, same_conditions};
use featureops_evaluation::lint::covers;
use featureops_proto::internal::cut::Cut;
use featureops_proto::log::ChangeRecord;
use featureops_proto::v1::ask_plan::RemovedRules;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::{AskPlan, ChangeRequest, Flag, Rule};
use featureops_proto::{Collection, Name};
use featureops_state::State;
use featureops_state::consequences::{Finding, Kind};
use featureops_text::format::{key_of, plural};
use featureops_text::words;

use crate::changes::timeline;

/// The rules that a sentence names. It counts the others.
const MAX_NAMED: usize = 5;

/// Where a flag's new rules come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Edit,
    /// Another environment.
    Promotion,
}

impl Origin {
    pub fn of(change: &ChangeRequest) -> Self {
        let mut operations = change.operations.iter().flat_map(|step| &step.request);
        if operations.any(|operation| matches!(operation, Operation::PromoteFlags(_))) {
            Self::Promotion
        } else {
            Self::Edit
        }
    }

    /// Whether the added rule `new` takes over the audience of `old`. A promotion can also bring a rule whose values were
    /// edited, but environments number their rules independently, so an equal id alone proves nothing.
    fn succeeds(self, old: &Rule, new: &Rule) -> bool {
        if old.conditions.is_empty() || new.conditions.is_empty() {
            return false;
        }

        let [old_attributes, new_attributes] = [old, new].map(|rule| {
            BTreeSet::from_iter(rule.conditions.iter().map(|condition| &condition.attribute))
        });
        let is_updated = old.id == new.id && old_attributes.is_subset(&new_attributes);
        covers(&new.conditions, &old.conditions) || self == Self::Promotion && is_updated
    }
}

/// The finding, if `old` is off and `new` lacks some of its rules.
pub fn removed(old: &Flag, new: &Flag, origin: Origin) -> Option<Finding> {
    // An edit that leaves the flag off is an edit of the kept rules themselves.
    if !old.disabled || old.archived || new.disabled && origin == Origin::Edit {
        return None;
    }

    let is_gone = |rule: &&Rule| {
        !new.rules.iter().any(|other| {
            let is_added = !old.rules.contains(other);
            same_conditions(&rule.conditions, &other.conditions)
                || is_added && origin.succeeds(rule, other)
        })
    };
    let gone: Vec<&Rule> = old.rules.iter().filter(is_gone).collect();
    if gone.is_empty() {
        return None;
    }

    let named = Cut::new(&gone, MAX_NAMED).map(|rule| format!("{:.200}", words::rule(rule)));
    Some(Finding {
        subject: old.name.clone(),
        flag: key_of(&old.name).to_owned(),
        kind: Kind::KeptRulesRemoved {
            count: gone.len(),
            rules: named.joined("; "),
            is_off_later: false,
        },
    })
}

/// Whether an edit turns a flag on for an audience or a share.
pub fn is_partial_release(edit: &Edit) -> bool {
    let Edit::TurnOn(share) = edit else {
        return false;
    };
    !share.conditions.is_empty()
        || !share.split.is_empty()
        || share.basis_points.unwrap_or(ALL) != ALL
}

/// Whether an operation replaces a flag's rules without saying so. A release to everyone says so, and the end of a timed
/// change brings the rules back.
fn replaces_in_passing(operation: &Operation, key: &str) -> bool {
    match operation {
        Operation::EditFlag(request) => {
            key_of(&request.name) == key
                && request.edit.iter().any(is_partial_release)
                && request.end_time.is_none()
        }
        Operation::StartRollout(start) => {
            let mut started = start.rollout.iter();
            started.any(|rollout| key_of(&rollout.name) == key)
        }
        Operation::PromoteFlags(_) => true,
        _ => false,
    }
}

/// The findings of a change request, which leads from the state `before` to `after` if it applies now.
pub fn of_change(
    environment: &str,
    before: &State,
    after: &State,
    record: &ChangeRecord,
    change: &ChangeRequest,
) -> Vec<Finding> {
    let origin = Origin::of(change);
    let is_replaced = |key: &&String| {
        let mut operations = change.operations.iter().flat_map(|step| &step.request);
        operations.any(|operation| replaces_in_passing(operation, key))
    };
    let finding = |key: &String| {
        let old = before.flag(environment, key)?;
        if change.apply_time.is_none() {
            return removed(&old, &after.flag(environment, key)?, origin);
        }

        let start = timeline::start_of(environment, before, change, record, key)?;
        let mut found = removed(&start.before, &start.after, origin)?;
        if let Kind::KeptRulesRemoved { is_off_later, .. } = &mut found.kind {
            *is_off_later = !old.disabled;
        }
        Some(found)
    };

    let replaced = change.flags.iter().filter(is_replaced);
    replaced.filter_map(finding).collect()
}

/// The findings that the planner of `ask` has noted. Its steps write whole definitions, and so do not show what was asked for.
pub fn of_plan(environment: &str, plan: &AskPlan) -> Vec<Finding> {
    let finding = |noted: &RemovedRules| Finding {
        subject: Name::format(environment, Collection::Flags, &noted.flag),
        flag: noted.flag.clone(),
        kind: Kind::KeptRulesRemoved {
            count: noted.count as usize,
            rules: noted.rules.clone(),
            is_off_later: false,
        },
    };

    // A plan comes from the client, and each of its steps writes one flag.
    let bounded = plan.removed_rules.iter().take(plan.steps.len());
    bounded.map(finding).collect()
}

/// Words a finding of this module.
pub fn sentence(finding: &Finding) -> String {
    let Kind::KeptRulesRemoved {
        count,
        rules,
        is_off_later,
    } = &finding.kind
    else {
        return String::new();
    };
    let flag = &finding.flag;
    let count = plural(*count as u64, "rule");

    if *is_off_later {
        format!(
            "{flag} will be off by then, and this removes {count} that it keeps: {rules}. To keep the rules, first schedule turning the flag on as it was."
        )
    } else {
        format!(
            "{flag} is off, and this removes {count} that it kept: {rules}. To keep the rules, first turn the flag on as it was."
        )
    }
}
