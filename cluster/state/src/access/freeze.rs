//! What a freeze stops besides decisions, schedules and clocks: an agent's increases of traffic.

use featureops_proto::log::entry::Command as C;
use featureops_proto::v1::change_rollout_request::Action as RolloutAction;
use featureops_proto::v1::principal::Kind;
use featureops_proto::v1::{Environment, Flag, Principal};

use super::changes::part;
use crate::State;
use crate::apply::described;
use crate::replay::levels;
use crate::state::{Key, key};

impl State {
    /// Whether a freeze keeps this caller from giving the command without a person's approval.
    pub(crate) fn waits_in_freeze(&self, who: &Principal, command: &C) -> bool {
        if who.kind() != Kind::Agent || self.feature_level() < levels::APPROVAL_BY_EFFECT {
            return false;
        }
        let resource = described(command).1;
        let id = key(part(&resource, 1), part(&resource, 3));

        self.frozen_until(&id.0).is_some()
            && self.can_raise_exposure(command, &id.0, &id.1)
            && !self.raises_nothing_now(command, &id)
    }

    /// Whether the command may raise exposure that a freeze or a guardrail's pause holds, whoever gives it.
    #[must_use]
    pub fn raises_held_exposure(&self, command: &C) -> bool {
        let resource = described(command).1;
        let id = key(part(&resource, 1), part(&resource, 3));
        let is_paused = |flag: &String| self.is_paused_by_guardrail(&key(&id.0, flag));
        let reaches_paused =
            |flag: &String| is_paused(flag) || self.resting_on(&id.0, flag).iter().any(is_paused);
        let is_held = self.frozen_until(&id.0).is_some()
            || self.concerns(command).flags.iter().any(reaches_paused);

        // A resume sets aside what the rollout's guardrails have seen.
        let resumes =
            matches!(command, C::ChangeRollout(change) if change.action() == RolloutAction::Resume);
        let raises = || {
            self.can_raise_exposure(command, &id.0, &id.1) && !self.raises_nothing_now(command, &id)
        };

        self.feature_level() >= levels::APPROVAL_BY_EFFECT && is_held && (resumes || raises())
    }

    /// Whether a command of a kind that can raise exposure is known not to do so during a freeze.
    fn raises_nothing_now(&self, command: &C, id: &Key) -> bool {
        let is_no_wider =
            |flag: &Flag| !self.widens_flag_or_dependents(&key(&id.0, part(&flag.name, 3)), flag);
        let serves_alike =
            |settings: &Environment| self.flags_changed_by_settings(&id.0, settings).is_empty();

        match command {
            C::SetFlag(set) => set.flag.iter().all(is_no_wider),
            C::ImportFlags(import) => {
                import.segments.is_empty()
                    && import.imported_segments.is_empty()
                    && import.environment.iter().all(serves_alike)
                    && import.flags.iter().all(is_no_wider)
            }
            C::SetEnvironment(set) => set.environment.iter().all(serves_alike),
            C::SetSegment(_) | C::UpdateSegmentUnits(_) | C::DeleteSegment(_) => {
                self.flags_asking(&id.0, &id.1).is_empty()
            }
            // A schedule waits for the freeze to end, and an archived flag serves no variant.
            C::CreateSchedule(_) | C::ArchiveFlag(_) => true,
            _ => false,
        }
    }
}
