//! Which of an agent's commands need a person's approval in a freeze: those that raise exposure.

use featureops_proto::log::entry::Command as C;
use featureops_proto::log::{ImportFlags, SetFlag};
use featureops_proto::v1::principal::Kind;
use featureops_proto::v1::{Environment, Flag, Principal};

use super::changes::part;
use crate::State;
use crate::apply::described;
use crate::flags::sticky;
use crate::state::{Key, key};
use crate::traffic::{Mover, SegmentEdit, blocks};

/// The environment and the id of the resource that a command names.
fn subject_of(command: &C) -> Key {
    let resource = described(command).1;
    key(part(&resource, 1), part(&resource, 3))
}

impl State {
    /// Whether a freeze keeps this caller from giving the command without a person's approval.
    pub(crate) fn waits_in_freeze(&self, who: &Principal, command: &C) -> bool {
        if who.kind() != Kind::Agent {
            return false;
        }
        let id = subject_of(command);
        if self.is_below_current_level() {
            return self.widens_in_freeze(command, &id);
        }
        self.is_frozen_for_agents(&id.0) && self.raises_exposure(command, &id)
    }

    fn is_frozen_for_agents(&self, environment: &str) -> bool {
        let holds = self.environment_holds(environment);
        holds.iter().any(|active| blocks(active.hold, Mover::Agent))
    }

    /// Whether a command may raise exposure at once. Where its kind alone does not tell, the definitions do.
    fn raises_exposure(&self, command: &C, id: &Key) -> bool {
        if !self.can_raise_exposure(command, &id.0, &id.1) {
            return false;
        }
        let segment_raises =
            |edit: SegmentEdit<'_>| !self.flags_raised_by_segment(id, edit).is_empty();

        match command {
            C::SetFlag(SetFlag { flag, .. }) => flag
                .iter()
                .any(|flag| !self.flags_raised_by_write(id, flag).is_empty()),
            C::RevertFlag(revert) => {
                self.definition_at(id, revert.to_version)
                    .is_some_and(|mut earlier| {
                        self.keep_audience_rule(id, &mut earlier).is_err()
                            || !self.flags_raised_by_settled(id, &earlier).is_empty()
                    })
            }
            C::ImportFlags(import) => self.import_raises_exposure(import, &id.0),
            C::SetEnvironment(set) => self.changes_shared_rules(&id.0, set.environment.as_ref()),
            C::SetSegment(set) => set
                .segment
                .iter()
                .any(|segment| segment_raises(SegmentEdit::of_clauses(&segment.clauses))),
            C::UpdateSegmentUnits(update) => segment_raises(SegmentEdit::of_list(
                !update.add.is_empty(),
                !update.remove.is_empty(),
            )),
            // A schedule waits for the hold to end, an archived flag serves no variant, and a segment in use cannot be deleted.
            C::CreateSchedule(_) | C::ArchiveFlag(_) | C::DeleteSegment(_) => false,
            _ => true,
        }
    }

    fn import_raises_exposure(&self, import: &ImportFlags, environment: &str) -> bool {
        let flag_raises = |given: &Flag| {
            let id = key(environment, part(&given.name, 3));
            let stored = self.flags.get(&id);
            let present = stored.and_then(|stored| stored.definition.as_ref());

            let mut definition = self.whole_flag(import, given, present);
            sticky::settle(&mut definition, present).is_err()
                || !self.flags_raised_by_settled(&id, &definition).is_empty()
        };

        !import.segments.is_empty()
            || !import.imported_segments.is_empty()
            || self.changes_shared_rules(environment, import.environment.as_ref())
            || import.flags.iter().any(flag_raises)
    }

    /// Whether new settings change the JsonLogic or the hashing of any flag.
    fn changes_shared_rules(&self, environment: &str, settings: Option<&Environment>) -> bool {
        settings.is_some_and(|settings| {
            !self
                .flags_changed_by_settings(environment, settings)
                .is_empty()
        })
    }
}
