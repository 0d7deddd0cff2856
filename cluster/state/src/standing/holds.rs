//! Turns the gate's answers into reasons. No other file of the reports decides whether something is held.

use featureops_proto::log::FlagRecord;

use super::{Barrier, Progress, Reason, Standing, Subject};
use crate::State;
use crate::access::changes::part;
use crate::state::key;
use crate::traffic::{ActiveHold, Hold, HoldEnd, Mover};

/// The name of a hold in the API, and what it makes of the thing that it stops.
pub(super) const fn entry(active: &ActiveHold) -> (&'static str, Progress) {
    use Progress::{CannotFinish, Delayed, Waits};
    match active.hold {
        Hold::KillSwitch => ("tripped", Waits),
        Hold::Rollback => ("undone", Waits),
        Hold::Reduction => ("reduced", Waits),
        Hold::StepBack if matches!(active.end, HoldEnd::Person) => ("suspect", Waits),
        Hold::StepBack | Hold::Pause | Hold::Blindness => ("guardrail_pause", Delayed),
        Hold::LeftPause => ("left_paused", Waits),
        Hold::Proposal => ("proposal", Waits),
        Hold::Restore => ("restored", Waits),
        Hold::Freeze => ("frozen", Delayed),
        Hold::Prerequisite => ("prerequisite", Delayed),
        Hold::Dependent if active.needs_person() => ("dependent_held", Waits),
        Hold::Dependent => ("dependent_held", Delayed),
        Hold::Off if matches!(active.end, HoldEnd::Time(_)) => ("off", Delayed),
        Hold::Archived | Hold::Off => ("no_users", CannotFinish),
    }
}

/// As [`entry`], for a schedule that a hold has kept past its time. A person should know that, however the hold ends.
pub(super) const fn overdue_entry(active: &ActiveHold) -> (&'static str, Progress) {
    let code = match active.hold {
        Hold::StepBack | Hold::Pause | Hold::Blindness => "held_by_guardrail",
        Hold::Restore | Hold::Freeze | Hold::Archived | Hold::Off | Hold::Prerequisite => "overdue",
        Hold::KillSwitch
        | Hold::Rollback
        | Hold::Reduction
        | Hold::LeftPause
        | Hold::Proposal
        | Hold::Dependent => entry(active).0,
    };
    (code, Progress::Waits)
}

/// Whether the variant has been taken away. That hides milder reasons, which show again once it is resumed.
pub(super) fn is_rollback(reason: &Reason) -> bool {
    matches!(reason.hold(), Some(Hold::KillSwitch | Hold::Rollback))
}

/// A hold that keeps every user away lets no release finish, unless it is a prerequisite that will be met without an edit of its flag.
fn reason_of(state: &State, record: &FlagRecord, active: ActiveHold) -> Reason {
    let barrier = match active.hold {
        Hold::Archived => Some(Barrier::Archived),
        Hold::Off => Some(Barrier::Off),
        Hold::Prerequisite => record
            .definition
            .iter()
            .flat_map(|flag| &flag.prerequisites)
            .find(|wanted| state.is_never_met(&record.environment, wanted))
            .map(|wanted| Barrier::Prerequisite {
                flag: wanted.flag.clone(),
                variants: wanted.variants.clone(),
            }),
        _ => None,
    };

    barrier.map_or_else(
        || Reason::Held {
            flag: record.flag.clone(),
            by: active,
        },
        Reason::NoUsers,
    )
}

impl State {
    /// Whether a hold will keep something from raising exposure at a later time, if nobody acts until then.
    #[must_use]
    pub fn is_held_at(&self, standing: &Standing, time_ms: i64) -> bool {
        let environment = part(&standing.name, 1);
        let is_increase = match standing.subject {
            Subject::Schedule => self
                .schedules
                .get(&key(environment, part(&standing.name, 3)))
                .is_some_and(|record| self.obeys_freezes(record)),
            Subject::Ramp => self
                .flag_record(environment, standing.flag())
                .is_some_and(|record| {
                    let mut rules = record.definition.iter().flat_map(|flag| &flag.rules);
                    rules.any(|rule| {
                        rule.id == part(&standing.name, 5) && self.is_rising_ramp(record, rule)
                    })
                }),
            Subject::Rollout | Subject::Experiment | Subject::Campaign | Subject::Reduction => true,
            Subject::KillSwitch | Subject::Request | Subject::Freeze => false,
        };

        let of_environment = self.environment_holds(environment);
        let mut holds = standing
            .reasons
            .iter()
            .filter_map(Reason::active_hold)
            .chain(&of_environment);
        is_increase
            && (holds.any(|active| active.lasts_to(time_ms))
                || self.freeze_at(environment, time_ms).is_some())
    }

    /// Says of a flag that a schedule will turn on again that it is off until then, in place of having no users.
    pub(super) fn await_restore(&self, record: &FlagRecord, reasons: &mut [Reason]) {
        let mut all = reasons.iter_mut();
        if let Some(off) = all.find(|reason| **reason == Reason::NoUsers(Barrier::Off))
            && let Some(until_ms) = self.restore_time_ms(record)
        {
            *off = Reason::Held {
                flag: record.flag.clone(),
                by: ActiveHold {
                    hold: Hold::Off,
                    end: HoldEnd::Time(until_ms),
                },
            };
        }
    }

    /// A reason for each hold that stops this mover on the flag.
    pub(super) fn held_reasons(&self, record: &FlagRecord, mover: Mover) -> Vec<Reason> {
        self.holds_against(&record.environment, &record.flag, mover)
            .into_iter()
            .map(|active| reason_of(self, record, active))
            .collect()
    }
}
