//! Below feature level 11, stages and steps had no clock that could stop. Some holds made them start again instead.

use featureops_proto::timestamp;
use featureops_proto::v1::Flag;

use crate::State;
use crate::apply::Context;
use crate::state::Key;

impl State {
    /// Starts the step of a ramp experiment again if its flag was off, because nobody had its variant meanwhile.
    pub(crate) fn restart_step_after_off(&mut self, flag: &Key, earlier: &Flag) {
        if earlier.disabled {
            let experiment = self.flags.get(flag).map_or(0, |record| record.experiment);
            self.ramp_allocated(experiment);
        }
    }

    /// Starts the stage of a rollout or the step of a ramp experiment again, if the command in hand has let users past
    /// its flag's prerequisites. Nobody had the variant before.
    pub(crate) fn restart_stages_behind_prerequisites(&mut self, ctx: &Context) {
        let mut opened = Vec::new();
        for changed in self.flags_with_new_versions() {
            let earlier = self.before.iter().find_map(|before| match before {
                crate::state::Before::Flag(flag, record) if *flag == changed => Some(&**record),
                _ => None,
            });
            for dependent in self.resting_on(&changed.0, &changed.1) {
                let flag = crate::state::key(&changed.0, &dependent);
                if self.lacks_prerequisite(&flag, earlier) && !self.lacks_prerequisite(&flag, None)
                {
                    opened.push(flag);
                }
            }
        }

        for flag in opened {
            let experiment = self.flags.get(&flag).map_or(0, |record| record.experiment);
            self.ramp_allocated(experiment);
            self.mark_dirty(experiment);

            // A rollout that is rolled back starts from its first stage anyway.
            let is_tripped = self
                .flags
                .get(&flag)
                .is_some_and(|record| record.trip.is_some());
            let is_running = self
                .active_rollout(&flag)
                .is_some_and(|(rollout, _)| rollout.undone.is_none());
            if is_running && !is_tripped {
                if let Some(rollout) = self.rollout_mut(&flag) {
                    rollout.stage_time = Some(timestamp(ctx.now_ms));
                }
                self.note_share_reached(ctx.now_ms, &flag);
            }
        }
    }
}
