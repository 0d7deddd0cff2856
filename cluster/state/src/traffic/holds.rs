//! The reasons for which a flag's traffic must not increase now, and what ends each.

use featureops_proto::log::FlagRecord;
use featureops_proto::unix_ms;
use featureops_proto::v1::decision::{Action, Status};
use featureops_proto::v1::{Decision, GuardAction, GuardHealth};

use super::table::{Mover, blocks};
use crate::State;
use crate::guards::rollouts;
use crate::state::{Key, key};

/// A reason for which a flag's traffic must not increase. Reports name the earlier ones first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hold {
    Archived,
    KillSwitch,
    /// A guardrail or an alarm has undone the flag's rollout, without the kill switch.
    Rollback,
    /// A guardrail has reduced or removed a variant's traffic.
    Reduction,
    /// A guardrail has lowered a rollout's share, and may try the higher one again.
    StepBack,
    /// A guardrail has paused increases, because it suspects harm.
    Pause,
    /// The guardrails have no data, or none has watched during an outage.
    Blindness,
    /// A guardrail's hold has outlasted the guardrail, because something other than a person ended its rollout or experiment.
    LeftPause,
    /// A proposed rollback, reduction or pause waits for a person.
    Proposal,
    /// The cluster was restored from a backup.
    Restore,
    Freeze,
    /// The flag is turned off.
    Off,
    /// A prerequisite keeps every user from the flag's rules.
    Prerequisite,
    /// A flag that requires this one is suspected of harm, and would reach more users through it.
    Dependent,
}

impl Hold {
    pub const ALL: [Self; 14] = [
        Self::Archived,
        Self::KillSwitch,
        Self::Rollback,
        Self::Reduction,
        Self::StepBack,
        Self::Pause,
        Self::Blindness,
        Self::LeftPause,
        Self::Proposal,
        Self::Restore,
        Self::Freeze,
        Self::Off,
        Self::Prerequisite,
        Self::Dependent,
    ];

    /// Whether a guardrail has imposed it, and not merely proposed it.
    #[must_use]
    pub const fn is_by_guardrail(self) -> bool {
        match self {
            Self::Rollback
            | Self::Reduction
            | Self::StepBack
            | Self::Pause
            | Self::Blindness
            | Self::LeftPause => true,
            Self::Archived
            | Self::KillSwitch
            | Self::Proposal
            | Self::Restore
            | Self::Freeze
            | Self::Off
            | Self::Prerequisite
            | Self::Dependent => false,
        }
    }
}

/// What ends a hold, unless a person ends it earlier.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HoldEnd {
    /// Only a person does.
    Person,
    /// This log time passes, in milliseconds.
    Time(i64),
    /// The guardrail has data again, and sees no harm.
    Guardrail,
    /// A person approves or rejects the decision with this number.
    Answer(u64),
    /// A person removes the freeze with this number, which counts from 1.
    FreezeRemoved(usize),
    /// The flag is turned on, or restored from the archive.
    TurnedOn,
    /// This flag can serve a required variant again, or is no longer required.
    PrerequisiteMet(String),
    /// The dependent flag's own hold ends. That flag has no name here, because a reader may not be allowed to see it.
    DependentReleased { needs_person: bool },
}

/// A hold that is in force.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActiveHold {
    pub hold: Hold,
    pub end: HoldEnd,
}

impl ActiveHold {
    pub(super) const fn new(hold: Hold, end: HoldEnd) -> Self {
        Self { hold, end }
    }

    /// The hold on `flag` as a clause that can follow `because`. Refusals and reports take their words from here.
    #[must_use]
    pub fn cause(&self, flag: &str) -> String {
        match (self.hold, &self.end) {
            (Hold::Archived, _) => format!("flag {flag} is archived"),
            (Hold::KillSwitch, _) => format!("the kill switch of {flag} is on"),
            (Hold::Rollback, _) => format!("a guardrail has undone the rollout of {flag}"),
            (Hold::Reduction, _) => format!("a guardrail has reduced the traffic of {flag}"),
            (Hold::StepBack, HoldEnd::Person) => {
                format!("service-wide metrics got worse twice during the rollout of {flag}")
            }
            (Hold::StepBack | Hold::Pause | Hold::Blindness, _) => {
                format!("a guardrail pauses traffic increases of {flag}")
            }
            (Hold::LeftPause, _) => {
                format!("a guardrail's pause of {flag} has outlasted the release that it stopped")
            }
            (Hold::Proposal, HoldEnd::Answer(number)) => {
                format!("decision {number} needs approval")
            }
            (Hold::Proposal, _) => "a decision needs approval".to_owned(),
            (Hold::Restore, _) => {
                "the cluster was restored from a backup, and its automation is held".to_owned()
            }
            (Hold::Freeze, _) => "a freeze lasts".to_owned(),
            (Hold::Off, _) => format!("flag {flag} is off"),
            (Hold::Prerequisite, _) => format!("a prerequisite keeps every user from {flag}"),
            (Hold::Dependent, _) => format!("a flag that depends on {flag} is suspected of harm"),
        }
    }

    /// The log time at which it ends, if that is known.
    #[must_use]
    pub fn until_ms(&self) -> Option<i64> {
        match self.end {
            HoldEnd::Time(until_ms) => Some(until_ms),
            _ => None,
        }
    }

    /// Whether it lasts until a person acts.
    #[must_use]
    pub const fn needs_person(&self) -> bool {
        match self.end {
            HoldEnd::DependentReleased { needs_person } => needs_person,
            HoldEnd::Person
            | HoldEnd::Answer(_)
            | HoldEnd::FreezeRemoved(_)
            | HoldEnd::TurnedOn => true,
            HoldEnd::Time(_) | HoldEnd::Guardrail | HoldEnd::PrerequisiteMet(_) => false,
        }
    }

    /// Whether it is still in force at a later time, if nothing else happens.
    #[must_use]
    pub fn lasts_to(&self, time_ms: i64) -> bool {
        self.until_ms().is_none_or(|until_ms| time_ms < until_ms)
    }
}

/// Whether a decision rolls a flag back, reduces its traffic or pauses its increases.
fn protects(decision: &Decision) -> bool {
    let mut guard = decision.guard.iter();
    decision.action() == Action::Trip || guard.any(|guard| guard.action() >= GuardAction::Hold)
}

/// The holds that the flag's rollout stores.
fn rollout_hold(record: &FlagRecord) -> Option<ActiveHold> {
    let rollout = rollouts::active(record)?;
    if rollout.undone.is_some() {
        return Some(ActiveHold::new(Hold::Rollback, HoldEnd::Person));
    }

    let course = rollout.course.as_ref()?;
    let end = if course.breaches < 2 {
        HoldEnd::Guardrail
    } else {
        HoldEnd::Person
    };
    course
        .breach
        .is_some()
        .then(|| ActiveHold::new(Hold::StepBack, end))
}

impl State {
    /// The holds that are in force on a flag, in the order of [`Hold::ALL`]. Each kind appears at most once.
    #[must_use]
    pub fn holds(&self, environment: &str, flag: &str) -> Vec<ActiveHold> {
        let mut all = self.environment_holds(environment);
        let Some(record) = self.flag_record(environment, flag) else {
            return all;
        };

        if record.trip.is_some() {
            all.push(ActiveHold::new(Hold::KillSwitch, HoldEnd::Person));
        }
        all.extend(self.protective_holds(record));
        all.extend(self.definition_holds(record));
        all.extend(self.dependent_hold(record));

        all.sort_by_key(|active| active.hold);
        all
    }

    /// The holds that stop this mover from raising the flag's exposure now.
    #[must_use]
    pub fn holds_against(&self, environment: &str, flag: &str, mover: Mover) -> Vec<ActiveHold> {
        let mut all = self.holds(environment, flag);
        all.retain(|active| blocks(active.hold, mover));
        all
    }

    /// Whether any hold stops this mover from raising the flag's exposure now.
    pub(crate) fn is_blocked(&self, flag: &Key, mover: Mover) -> bool {
        !self.holds_against(&flag.0, &flag.1, mover).is_empty()
    }

    /// The holds that are in force on every flag of an environment.
    #[must_use]
    pub fn environment_holds(&self, environment: &str) -> Vec<ActiveHold> {
        let restored = self
            .restore_hold_number(environment)
            .map(|number| ActiveHold::new(Hold::Restore, HoldEnd::FreezeRemoved(number)));
        let frozen = self.freeze_at(environment, self.log_time_ms());
        restored.into_iter().chain(frozen).collect()
    }

    /// The freeze that covers a time, other than a restore's. It lasts through those that follow it without a gap.
    pub(crate) fn freeze_at(&self, environment: &str, time_ms: i64) -> Option<ActiveHold> {
        let oversight = self.oversight.get(environment)?.definition.as_ref()?;
        let restore = self.restore_hold_number(environment);
        let end_of_freeze = |time_ms: &i64| {
            oversight
                .freezes
                .iter()
                .enumerate()
                .filter(|(index, _)| restore != Some(index + 1))
                .filter_map(|(_, window)| {
                    Some(unix_ms(window.start.as_ref()?)..unix_ms(window.end.as_ref()?))
                })
                .filter(|span| span.contains(time_ms))
                .map(|span| span.end)
                .max()
        };

        let end_ms = std::iter::successors(end_of_freeze(&time_ms), end_of_freeze).last()?;
        Some(ActiveHold::new(Hold::Freeze, HoldEnd::Time(end_ms)))
    }

    /// The holds that guardrails and alarms have imposed or proposed, apart from the kill switch.
    pub(super) fn protective_holds(&self, record: &FlagRecord) -> Vec<ActiveHold> {
        let id = key(&record.environment, &record.flag);
        let holds = [
            rollout_hold(record),
            self.guardrail_hold(&id, record),
            self.left_pause(record),
            self.proposal_hold(&id),
        ];
        holds.into_iter().flatten().collect()
    }

    fn guardrail_hold(&self, flag: &Key, record: &FlagRecord) -> Option<ActiveHold> {
        let progress = record.guard.as_ref()?;
        let until_ms = self.guard_hold_ms(flag);
        if until_ms == 0 {
            return None;
        }
        if progress.action() > GuardAction::Hold {
            return Some(ActiveHold::new(Hold::Reduction, HoldEnd::Person));
        }

        // No decision begins the hold after an outage.
        let is_blind = progress.action() == GuardAction::Unspecified
            || self.stored::<GuardHealth>(&flag.0, &flag.1).is_some();
        let hold = if is_blind {
            Hold::Blindness
        } else {
            Hold::Pause
        };
        // A guardrail does not judge a flag that is off, so it cannot end its pause.
        let is_off = record.definition.iter().any(|served| served.disabled);
        let end = if progress.held_ms == 0 {
            HoldEnd::Time(until_ms)
        } else if is_off {
            HoldEnd::Person
        } else {
            HoldEnd::Guardrail
        };
        Some(ActiveHold::new(hold, end))
    }

    /// An archived flag has no guardrails, but archiving it does not answer them.
    fn left_pause(&self, record: &FlagRecord) -> Option<ActiveHold> {
        let progress = record.guard.as_ref()?;
        let is_left = progress.pause_binds_agents
            || (record.archived && progress.hold_until_ms > self.log_time_ms());
        is_left.then(|| ActiveHold::new(Hold::LeftPause, HoldEnd::Person))
    }

    /// The newest proposal to take traffic away, or else the newest to pause.
    fn proposal_hold(&self, flag: &Key) -> Option<ActiveHold> {
        let only_pauses = |decision: &Decision| {
            let mut guard = decision.guard.iter();
            guard.any(|guard| guard.action() == GuardAction::Hold)
        };

        self.decisions
            .of_flag(flag)
            .filter(|(_, decision)| decision.status() == Status::Proposed && protects(decision))
            .min_by_key(|(_, decision)| only_pauses(decision))
            .map(|(number, _)| ActiveHold::new(Hold::Proposal, HoldEnd::Answer(number)))
    }

    fn definition_holds(&self, record: &FlagRecord) -> Vec<ActiveHold> {
        let Some(flag) = crate::flags::unarchived_definition(record) else {
            return vec![ActiveHold::new(Hold::Archived, HoldEnd::TurnedOn)];
        };

        let off = flag
            .disabled
            .then(|| ActiveHold::new(Hold::Off, HoldEnd::TurnedOn));
        let unmet = flag
            .prerequisites
            .iter()
            .find(|wanted| self.is_unmet_at(&record.environment, wanted, self.log_time_ms()))
            .map(|wanted| HoldEnd::PrerequisiteMet(wanted.flag.clone()))
            .map(|end| ActiveHold::new(Hold::Prerequisite, end));
        off.into_iter().chain(unmet).collect()
    }
}
