//! Tells the flags that require a changed flag, in an audit record of their own.
//!
//! The write's own record names only the flags that it edited, because programs read it that way.

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::internal::flag::serving;
use featureops_proto::internal::names;
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::v1::FlagVersionRecord;

use super::Context;
use super::audited::{About, Act};
use crate::State;
use crate::effect::Effect;
use crate::state::{Before, Key, key};

impl State {
    /// Whether a flag's versions of one log position can give users another variant. Replay depends on it.
    #[must_use]
    pub fn moves_users(&self, environment: &str, flag: &str, position: u64) -> bool {
        let Some(history) = self.flag_history(environment, flag) else {
            return false;
        };
        let mut versions = history
            .newest_first()
            .skip_while(|later| later.position > position)
            .peekable();
        let next_made = || versions.next_if(|version| version.position == position);
        let made: Vec<_> = std::iter::from_fn(next_made).collect();
        let before = versions.find_map(|earlier| earlier.definition);

        let moves_nobody = |version: &FlagVersionRecord| match (&before, &version.definition) {
            (Some(before), Some(after)) => before != after && serving(before) == serving(after),
            _ => matches!(
                ChangeKind::of(&version.change),
                Some(
                    ChangeKind::CompleteRollout
                        | ChangeKind::Pause
                        | ChangeKind::RecountUsers
                        | ChangeKind::Rollout
                        | ChangeKind::SetAutonomy
                )
            ),
        };
        !made.iter().all(moves_nobody)
    }

    /// The flags that the command in hand reaches through their segments or their environment's settings.
    pub(super) fn flags_using_changed(&self) -> BTreeSet<Key> {
        let mut flags = self.flags_using_changed_settings();
        for before in &self.before {
            if let Before::Segment(id, earlier, _) = before
                && earlier.as_ref() != self.segments.get(id)
            {
                let asking = self.flags_asking(&id.0, &id.1);
                flags.extend(asking.iter().map(|flag| key(&id.0, flag)));
            }
        }
        flags
    }

    /// Writes one record for each environment in which the command has changed a flag's direct or indirect prerequisite.
    pub(super) fn tell_dependents(
        &mut self,
        ctx: &Context,
        reason: &str,
        effects: &mut Vec<Effect>,
    ) {
        let using = self.flags_using_changed();
        let edited = self.flags_with_new_versions();

        // A new phase or a stopped ramp gives a flag a version too, which does not name the prerequisite.
        let written = if self.is_below_current_level() {
            edited.clone()
        } else {
            self.flags_with_higher(|record| record.definition_version)
        };
        let is_told = |id: &Key| using.contains(id) || written.contains(id);

        let mut by_environment = BTreeMap::<&str, Told>::new();
        for id in using.union(&edited) {
            let (environment, flag) = id;
            let mut dependents = self.resting_on(environment, flag);
            dependents.retain(|dependent| !is_told(&key(environment, dependent)));
            if !dependents.is_empty()
                && (using.contains(id) || self.moves_users(environment, flag, ctx.position))
            {
                let told = by_environment.entry(environment.as_str()).or_default();
                told.prerequisites.push(flag.clone());
                told.dependents.extend(dependents);
            }
        }

        for (environment, told) in by_environment {
            let resource = format!("{}{environment}", names::ENVIRONMENTS);
            let act = Act::new(AuditAction::FlagChangePrerequisite, resource);
            let detail = format!("changed prerequisites: {}", told.prerequisites.join(", "));
            let of_dependents = About {
                flags: told.dependents,
                reason: reason.to_owned(),
                ..About::default()
            };
            self.record_about(ctx, act, of_dependents, detail, String::new(), effects);
        }
    }
}

/// The changed flags of one environment that others require, and those others.
#[derive(Default)]
struct Told {
    prerequisites: Vec<String>,
    dependents: BTreeSet<String>,
}
