//! Keeps a token that is limited to some flags from binding other flags, and from reading their names in a refusal.
//!
//! The API admits only requests about the token's own flags. These rules cover what such a request can still reach. They hold
//! for a direct write, a dry run, a plan and a change request alike.

use std::collections::BTreeSet;

use featureops_proto::log::Refusal;
use featureops_proto::log::entry::Command as C;
use featureops_proto::v1::{Flag, Principal, schedule};

use crate::State;
use crate::access::changes::part;
use crate::apply::{described, not_permitted};
use crate::standing::{Reason, Standing, Subject};
use crate::state::{Key, key};
use crate::traffic::HoldEnd;

/// Stands for a flag or an experiment that the caller may not see.
const HIDDEN: &str = "<hidden>";

fn is_in_id(character: char) -> bool {
    character.is_ascii_alphanumeric() || "._-:".contains(character)
}

/// Replaces each word that is a hidden id.
fn without_ids(text: &str, is_hidden: impl Fn(&str) -> bool) -> String {
    let mut result = String::new();
    for piece in text.split_inclusive(|character: char| !is_in_id(character)) {
        let whole = piece.trim_end_matches(|character: char| !is_in_id(character));

        // A full stop or a colon can belong to the id, or follow it.
        let mut words = [whole, whole.trim_end_matches(['.', ':'])].into_iter();
        match words.find(|word| is_hidden(word)) {
            Some(id) => result.push_str(&piece.replacen(id, HIDDEN, 1)),
            None => result.push_str(piece),
        }
    }
    result
}

impl Standing {
    /// For a reader who sees only the flags with a prefix. A schedule can wait for a hold on another flag of its change.
    pub fn hide_other_flags(&mut self, prefix: &str) {
        if self.subject != Subject::Schedule {
            return;
        }
        for reason in &mut self.reasons {
            if let Reason::Held { flag, by } | Reason::Overdue { flag, by } = reason
                && !flag.starts_with(prefix)
            {
                HIDDEN.clone_into(flag);
                if let HoldEnd::PrerequisiteMet(required) = &mut by.end {
                    HIDDEN.clone_into(required);
                }
            }
        }
    }
}

impl State {
    /// What the keys of someone's flags start with. `None` if they have no such limit.
    fn flag_prefix_of(&self, who: &Principal) -> Option<&str> {
        let prefix = self.token_of(who)?.flag_prefix.as_str();
        (!prefix.is_empty() && !self.is_below_current_level()).then_some(prefix)
    }

    /// Refuses a definition that newly requires a flag outside the author's scope, whether or not that flag exists.
    ///
    /// A prerequisite that someone else has given the flag may stay as it is.
    ///
    /// # Errors
    /// The definition adds or changes such a prerequisite.
    pub fn check_prerequisites_in_scope(
        &self,
        author: &Principal,
        environment: &str,
        flag: &str,
        definition: &Flag,
    ) -> Result<(), Refusal> {
        let Some(prefix) = self.flag_prefix_of(author) else {
            return Ok(());
        };
        let present = self
            .flag_record(environment, flag)
            .filter(|record| !record.archived)
            .and_then(|record| record.definition.as_ref());

        for prerequisite in &definition.prerequisites {
            let stays = present.is_some_and(|present| present.prerequisites.contains(prerequisite));
            if !stays && !prerequisite.flag.starts_with(prefix) {
                let message = format!(
                    "your token is limited to flags {prefix}*, so it cannot add or change a prerequisite on another flag"
                );
                return not_permitted("flag.prerequisites", &prerequisite.flag, message);
            }
        }
        Ok(())
    }

    /// Refuses a command that would tie a flag outside the author's scope to one of theirs.
    pub(crate) fn check_flag_scope(&self, author: &Principal, command: &C) -> Result<(), Refusal> {
        let Some(prefix) = self.flag_prefix_of(author) else {
            return Ok(());
        };

        // Such a token creates a segment only for its experiment, but another flag's schedule may already name it.
        if matches!(command, C::SetSegment(_)) {
            let users = self.concerns(command).flags;
            if users.iter().any(|flag| !flag.starts_with(prefix)) {
                let message = format!(
                    "your token is limited to flags {prefix}*, and another flag uses this segment"
                );
                return not_permitted("segment.name", "", message);
            }
        }

        match self.definition_in(command) {
            Some(((environment, flag), definition)) => {
                self.check_prerequisites_in_scope(author, &environment, &flag, &definition)
            }
            None => Ok(()),
        }
    }

    /// The flag to which a command gives a definition of the author's choice, now or later, and that definition.
    fn definition_in(&self, command: &C) -> Option<(Key, Flag)> {
        let key_in = |name: &str| key(part(name, 1), part(name, 3));
        match command {
            C::SetFlag(set) => {
                let flag = set.flag.clone()?;
                Some((key_in(&flag.name), flag))
            }
            C::RevertFlag(revert) => {
                let id = key_in(&revert.name);
                let definition = self.definition_at(&id, revert.to_version)?;
                Some((id, definition))
            }
            C::CreateSchedule(create) => {
                let planned = create.schedule.as_ref()?;
                let schedule::Action::Change(change) = planned.action.as_ref()? else {
                    return None;
                };
                let id = key(part(&planned.name, 1), &planned.flag);
                Some((id, change.flag.clone()?))
            }
            _ => None,
        }
    }

    /// A command's refusal, without the names of the flags and experiments outside the author's scope that stand in its way.
    pub(crate) fn hide_other_flags(
        &self,
        author: &Principal,
        command: &C,
        refusal: Refusal,
    ) -> Refusal {
        let Some(prefix) = self.flag_prefix_of(author) else {
            return refusal;
        };
        let resource = described(command).1;
        let environment = part(&resource, 1);

        // Only related flags are hidden. Otherwise a refusal that repeats its input would tell which keys exist.
        let mut related = BTreeSet::new();
        for flag in self.concerns(command).flags {
            related.extend(self.resting_on(environment, &flag));
        }
        if matches!(command, C::SetMetric(_)) {
            related.extend(self.guarded_flags().into_iter().map(|(_, flag)| flag));
        }
        related.retain(|flag| !flag.starts_with(prefix));

        for record in self.live_in(environment) {
            let mut definitions = record.definition.iter();
            if definitions.any(|experiment| !experiment.flag.starts_with(prefix)) {
                related.insert(record.experiment.clone());
            }
        }

        let is_related = |id: &str| related.contains(id);
        Refusal {
            message: without_ids(&refusal.message, is_related),
            value: without_ids(&refusal.value, is_related),
            ..refusal
        }
    }

    /// Why the schedule or change request with this name has failed, for a reader who sees only the flags with a prefix.
    ///
    /// The reason outlasts the relation that caused it, so every other flag's key is hidden, also that of an archived one.
    #[must_use]
    pub fn failure_for(&self, prefix: &str, name: &str, reason: &str) -> String {
        without_ids(reason, |id| {
            !id.starts_with(prefix) && self.flag_record(part(name, 1), id).is_some()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_ids_are_hidden() {
        let is_hidden = |id: &str| ["art", "v1."].contains(&id);
        assert_eq!(
            without_ids("cart -> art -> v1. (art-2, art): art.", is_hidden),
            "cart -> <hidden> -> <hidden> (art-2, <hidden>): <hidden>."
        );
    }
}
