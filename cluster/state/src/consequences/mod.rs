//! What a write disturbs: the things under way that it ends, restarts, blocks, disarms or dooms, and the enrolled users that it moves.
//!
//! ```text
//!   commands ──> reach ──> picture before ──> the write ──> picture after ──> findings
//! ```
//!
//! A picture shares the records of the few flags within reach, so findings need no copy of the state. A real write, a dry run and
//! the review of a change request all compare the same pictures. Findings are in no reply and no snapshot, so they cannot
//! alter a replay.

mod audience;
mod confirmation;
mod experiments;
mod flags;
mod later;
mod picture;
mod reach;
mod recent;
mod redrawn;
mod reverts;
mod standings;

use featureops_proto::log::entry::Command;

pub(crate) use self::audience::Departures;
pub use self::confirmation::{Purposes, may_archive};
pub use self::flags::USAGE_DAYS;
use self::picture::Picture;
use self::reach::Reach;
pub(crate) use self::recent::Recent;
pub use self::reverts::Dependent;
use crate::State;
use crate::standing::{Progress, Reason, Standing, Subject};

/// What takes enrolled users out of their variant. All but a holdout and a split end the experiment's phase.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mover {
    /// A rule of the experiment's flag, by its id.
    Rule(String),
    /// The JsonLogic of the experiment's flag.
    Targeting,
    /// A prerequisite that is new or stricter, or a flag that fewer users now meet as one.
    Prerequisite(String),
    Segment(String),
    /// Only below feature level 11. From then on, a holdout spares running experiments.
    Holdout(String),
    /// A new split, where no new phase begins.
    Split,
    /// Browsers and apps may no longer see the flag.
    Clients,
}

/// What an unknown name was meant to stand for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameKind {
    Attribute,
    /// A defined metric, or a series of telemetry.
    Metric,
    Event,
    /// Of an event.
    Property,
    Flag,
    Environment,
    Person,
    Team,
}

/// What a flag keeps, up to a limit, for the shares and ramps that may return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Past {
    Draws,
    BucketOrders,
    RampClocks,
}

/// A node whose traffic an answer lacks, wholly or in part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gap {
    pub node: u64,
    pub cause: GapCause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GapCause {
    NoAnswer,
    /// It lost its sample then, by a restart or by catching up from a snapshot.
    Restarted {
        since_ms: i64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    RolloutEnded {
        basis_points: u32,
    },
    /// After a rollback, it begins at its first stage.
    RolloutRestarted {
        basis_points: u32,
    },
    /// A metric per user was redefined, so the stage counts its users anew.
    RolloutRecounts,
    RolloutValueChanged {
        variant: String,
        restarts_stage: bool,
    },
    /// No guardrail on these metrics can reduce traffic any more.
    GuardrailsRemoved {
        metrics: Vec<String>,
    },
    /// These metrics now read other events, or count the other direction as harm.
    GuardrailMetricsChanged {
        metrics: Vec<String>,
    },
    /// The protection level no longer lets guardrails act by themselves.
    GuardrailsDisarmed,
    GuardrailPauseEnded {
        /// It was the last hold of a timed ramp.
        frees_ramp: bool,
    },
    /// The decision of this number, which proposed to take traffic from a harmful variant, no longer waits for approval.
    RollbackDropped {
        decision: u64,
        /// It was the last hold of a timed ramp.
        frees_ramp: bool,
    },
    /// Browsers and apps may no longer see a flag with a rollout or a ramp.
    HiddenFromClients,
    /// A rollback would serve this variant under test, or has no variant to serve.
    SafeVariantLost {
        variant: Option<String>,
    },
    ExperimentRestarted {
        users: u64,
    },
    ExperimentValueChanged {
        variant: String,
    },
    /// Users can enter again after a switch-off, which has ended the last phase. The next one begins.
    ExperimentReopened,
    ExperimentSwitchedOff {
        /// Its phase goes on, as it does in an experiment without phases, and before the raise to feature level 11.
        dilutes: bool,
    },
    /// The rule that kept everyone else out of the experiment is gone.
    ExperimentAudienceLost {
        rule: String,
    },
    /// The event history stops.
    ExperimentHistoryLost {
        metrics: Vec<String>,
        excluded_segments: Vec<String>,
    },
    EnrolledUsersMoved {
        by: Mover,
        users: u64,
        /// They go on counting for their variant.
        dilutes: bool,
    },
    /// `flag_version` is the last one under which the holdout kept its variant.
    HoldoutReleased {
        holdout: String,
        variant: String,
        flag_version: u64,
    },
    TargetingRemoved {
        flag_version: u64,
    },
    /// A flag that is off loses rules that it kept for later. Only a node can work that out, because it knows what was asked for.
    KeptRulesRemoved {
        count: usize,
        /// The first of them, in words.
        rules: String,
        /// The flag is on now, and a schedule turns it off before this change.
        is_off_later: bool,
    },
    /// The rule with this id replaces a split, and gives its variants to other users.
    SplitRedrawn {
        rule: String,
    },
    /// The flag drops this many of its oldest items to stay within a limit.
    PastForgotten {
        what: Past,
        count: u64,
    },
    /// Users who fail a prerequisite get the variant `on` all the same.
    PrerequisitesIdle {
        on: String,
        off: String,
    },
    /// The flag's timeline shows that the schedule no longer applies. Only a node can work that out, because it compiles rules.
    ScheduleFails {
        time_ms: i64,
        why: String,
    },
    /// A freeze, a guardrail or a proposed rollback no longer holds a schedule that was due at this time.
    ScheduleReleased {
        time_ms: i64,
        /// When it runs, if it keeps its distance from an earlier step. Otherwise it runs at once.
        spaced_ms: Option<i64>,
    },
    /// A pending schedule of `flag` will change a variant's value during a release that starts, or else take users from it.
    ScheduleAhead {
        schedule: String,
        flag: String,
        time_ms: i64,
        changes_value: bool,
    },
    /// A ramp or a rollout of the required `flag` will take users from a release.
    RampAhead {
        flag: String,
        by_rollout: bool,
    },
    /// Something rests on the reverted decision. `variant` is the one that it shipped, if any.
    BuiltOnDecision {
        variant: String,
        dependent: Dependent,
    },
    /// A revert does not bring this variant back. `decision` names the one that removed it, and is empty if a person did.
    ExclusionKept {
        variant: String,
        decision: String,
    },
    /// A new experiment serves a variant that this earlier one had excluded.
    ExcludedVariantTested {
        variant: String,
        experiment: String,
    },
    /// Only a node can work out this kind and the next, because it samples its traffic.
    UnknownName {
        kind: NameKind,
        name: String,
        nearest: Option<String>,
    },
    /// A condition compares an attribute with values of a type that clients do not send.
    WrongType {
        attribute: String,
        sent: Vec<String>,
        written: &'static str,
    },
    /// Attributes were checked without the traffic of these nodes.
    TrafficMissing {
        gaps: Vec<Gap>,
    },
    /// The hypothesis repeats that of a past experiment that lost. Only a node can work that out, because it has the memory.
    RepeatsLoss {
        experiment: String,
        metric: String,
    },
    /// A token reaches more environments or teams. Unless its new roles name them, a limit was dropped.
    TokenWidened {
        reach: String,
        is_named: bool,
    },
    /// Applications have asked for a flag that is archived, this often in [`USAGE_DAYS`].
    FlagInUse {
        evaluations: u64,
    },
    /// Applications have sent these requests in the last day to an environment that is deleted, or have tokens for it.
    EnvironmentInUse {
        requests: u64,
        tokens: u32,
    },
    /// An import replaces an earlier one of its name, and lacks some of its past experiments.
    ResultsRemoved {
        sentence: String,
    },
    /// A promoted flag leaves its kill switch, its rollout or the end of its timed change in the source.
    LeftBehind {
        cause: &'static str,
        sentence: String,
    },
    /// An experiment, a ramp, a campaign or a schedule is gone. This was its last standing.
    Ended(Standing),
    /// A reason that the standing did not have before.
    Worse(Standing, Reason),
}

impl Kind {
    /// Whether taking the write back would not undo the harm.
    #[must_use]
    pub const fn is_destructive(&self) -> bool {
        match self {
            Self::RolloutRestarted { .. }
            | Self::ExperimentReopened
            | Self::HoldoutReleased { .. }
            | Self::ScheduleReleased { .. }
            | Self::ExclusionKept { .. }
            | Self::RepeatsLoss { .. }
            | Self::TargetingRemoved { .. }
            | Self::SplitRedrawn { .. }
            | Self::PastForgotten { .. }
            | Self::UnknownName { .. }
            | Self::WrongType { .. }
            | Self::TrafficMissing { .. }
            | Self::PrerequisitesIdle { .. } => false,
            Self::TokenWidened { is_named, .. } => !*is_named,
            Self::BuiltOnDecision { dependent, .. } => matches!(dependent, Dependent::Round(_)),
            Self::Worse(standing, reason) => {
                matches!(reason.progress(), Progress::CannotFinish)
                    && !matches!(standing.subject, Subject::Request)
            }
            _ => true,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The name of the resource that is disturbed.
    pub subject: String,
    /// The key of its flag. Empty if it has none.
    pub flag: String,
    pub kind: Kind,
}

impl Finding {
    #[must_use]
    pub fn environment(&self) -> &str {
        crate::access::changes::part(&self.subject, 1)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// The destructive ones first.
    pub items: Vec<Finding>,
    pub left_out: usize,
    /// This node took over the write's result from a snapshot, or has since forgotten what it found.
    pub is_unknown: bool,
}

impl Findings {
    pub(crate) const UNKNOWN: Self = Self {
        items: Vec::new(),
        left_out: 0,
        is_unknown: true,
    };

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.items.is_empty() && self.left_out == 0 && !self.is_unknown
    }

    /// Keeps the first `limit` findings, and counts the others.
    pub fn cut(&mut self, limit: usize) {
        self.left_out += self.items.len().saturating_sub(limit);
        self.items.truncate(limit);
        self.items.shrink_to_fit();
    }
}

/// The name of the resource that a command writes.
#[must_use]
pub fn resource_of(command: &Command) -> String {
    crate::apply::described(command).1
}

/// What was under way before a write, within its reach.
#[derive(Debug)]
pub struct Watch {
    reach: Reach,
    before: Picture,
}

impl State {
    /// Whether a command is of a kind that can disturb anything.
    #[must_use]
    pub fn can_disturb(&self, command: &Command) -> bool {
        !Reach::of(self, std::slice::from_ref(command)).is_empty()
    }

    /// The environment and key of each flag within the commands' reach that has pending schedules.
    #[must_use]
    pub fn scheduled_flags_within_reach(&self, commands: &[Command]) -> Vec<(String, String)> {
        if self.schedules.pending() == 0 {
            return Vec::new();
        }
        let flags = Reach::of(self, commands).flags.into_keys();
        flags
            .filter(|id| self.schedules.pending_of(id) > 0)
            .collect()
    }

    /// Call it before the commands apply.
    #[must_use]
    pub fn watch(&self, commands: &[Command]) -> Watch {
        self.watch_within(Reach::of(self, commands))
    }

    fn watch_within(&self, reach: Reach) -> Watch {
        Watch {
            before: Picture::of(self, &reach),
            reach,
        }
    }

    /// What the watched commands have disturbed. Call it on the state that they left.
    #[must_use]
    pub fn findings(&self, watch: &Watch) -> Findings {
        let Watch { reach, before } = watch;
        let after = Picture::of(self, reach);
        let mut items = Vec::new();

        for (id, new) in &after.flags {
            let old = before.flags.get(id);
            let named = reach.named(id);
            items.extend(flags::compare(self, old, new, named));
            items.extend(
                old.into_iter()
                    .flat_map(|old| experiments::compare(old, new, named)),
            );
            if let Some(old) = old {
                items.extend(experiments::ramps_ahead(self, old, new));
                items.extend(reverts::of_start(self, id, old, new));
                for number in &reach.reverts {
                    items.extend(reverts::of_revert(self, *number, id, old, new));
                }
            }
            items.extend(later::compare(self, before, &after, new));
            items.extend(later::ahead(self, before, old, new));
            items.extend(later::fading(self, before, old, new));
        }
        items.extend(experiments::lost_history(self, before, &after));
        items.extend(standings::compare(self, reach, before, &after));

        items.sort_by_key(|finding| !finding.kind.is_destructive());
        Findings {
            items,
            ..Findings::default()
        }
    }
}
