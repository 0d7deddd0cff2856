//! The injectable bugs, and the checkers that must find each.

/// Bugs that a test injects to verify that a checker finds them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum InjectedBug {
    /// The disk says it synced and did not.
    DroppedSync,
    /// A service reports a batch again under a new sequence, as a node without deduplication would count it.
    DoubleCount,
    /// A client's record of an evaluation under a trip shows the treatment.
    TreatmentUnderTrip,
    /// A client's record of an evaluation shows the treatment while a person had excluded it.
    ExcludedServed,
    /// A client's record of an evaluation that returned its receipt shows another arm.
    FlippedArm,
    /// The state machine leaves the generation open at a trip.
    OpenGeneration,
    /// A node's digest is recorded wrong after a restart.
    WrongDigest,
    /// The acknowledgement of a command is recorded with a version the flag never had.
    LostCommand,
    /// Evaluations stop during a disk fault, as in a node that writes before it answers.
    SilentUnderAilment,
    /// An agent's approval is recorded as done.
    AgentApproved,
    /// Advice is recorded as taken although another change had overtaken it.
    LateAdvice,
    /// A node's answer about a unit's list membership is recorded inverted.
    LostUnit,
    /// A unit is retained after its erasure.
    KeptUnit,
    /// A ramp's decision is recorded with a step that it skipped.
    SkippedStep,
    /// A schedule is recorded as done before its time.
    EarlySchedule,
    /// An allocation is recorded with weights that do not sum to the whole.
    WrongWeights,
    /// An allocation is recorded with more traffic for the new arm than its cap.
    OverCap,
    /// An experiment is recorded with more traffic for new arms than its environment's budget.
    OverBudget,
    /// The state machine executes a retried command again.
    RequestForgotten,
    /// An evaluation is recorded without a variant.
    NoVariant,
    /// A record of the audit is missing.
    AuditGap,
    /// Two decisions are recorded as having made one version of a flag, as two owners at once would.
    TwoOwners,
    /// A reallocation is recorded as made on a version that a person had overtaken.
    StaleDecision,
    /// An experiment's ledger is recorded with more rows than there are units.
    BoundBroken,
    /// Two experiments of a layer are recorded with one slot.
    SharedSlot,
    /// An experiment is recorded with a unit more than were exposed.
    PhantomUnit,
    /// An answer is recorded with an older version than one that came before it was asked for.
    OldVersion,
    /// Starts are recorded as ten seconds longer.
    LateStart,
    /// The state is recorded as unsound.
    UnsoundState,
    /// A read is recorded with the version before an acknowledged one.
    StaleRead,
    /// A decision's replay is recorded as another decision.
    OtherReplay,
    /// Replaying a compaction from the log loses the smallest part of a sum, as reordered float sums would.
    LeakyFold,
    /// A compaction is recorded with one unit's sums missing.
    ShortFold,
    /// One replica counts a duplicate batch twice.
    NoDedup,
    /// Nodes forget their vote when they lose power.
    VoteForgotten,
    /// All nodes but one acknowledge unsynced writes, and then a majority loses power.
    EarlyAck,
    /// One node counts as a majority, so its acknowledged writes are lost with it.
    MinorityCommit,
    /// The state machine accepts a decision from a stale epoch.
    FenceSkipped,
    /// The state machine accepts such a decision even if the flag has changed since.
    EpochIgnored,
    /// Two nodes are recorded as leaders of one term.
    TwoLeaders,
    /// A node is recorded as silent while it served.
    SilentReplica,
    /// A read on one node is recorded as older than one that had come before it on another.
    StaleReplica,
    /// An acknowledged command is recorded as missing from the log.
    UnloggedCommand,
    /// Log time is recorded as an hour ahead, as it would be if the leader's clock alone counted.
    RunawayTime,
    /// An owner is recorded on another node than the one that the state names.
    MisplacedOwner,
}

/// Where a bug is injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// Into the live run.
    World,
    /// Into the final log replay, so that checkers see how a state machine with the bug behaves.
    Reading,
    /// Into the history of a correct run. This shows only that the checker can fail.
    Record,
}

impl InjectedBug {
    /// Every bug, with its command-line name and the properties of which one must find it.
    pub const ALL: &'static [(Self, &'static str, &'static [&'static str])] = &[
        (
            Self::DroppedSync,
            "dropped-sync",
            &["E1", "R3", "H1", "H1c", "R1", "S1", "V"],
        ),
        (Self::DoubleCount, "double-count", &["E1"]),
        (Self::TreatmentUnderTrip, "treatment-under-trip", &["H3"]),
        (Self::ExcludedServed, "excluded-served", &["A5"]),
        (Self::FlippedArm, "flipped-arm", &["H4"]),
        (Self::OpenGeneration, "open-generation", &["H4t"]),
        (Self::WrongDigest, "wrong-digest", &["S1"]),
        (Self::LostCommand, "lost-command", &["H1c"]),
        (Self::SilentUnderAilment, "silent-under-ailment", &["H5a"]),
        (Self::AgentApproved, "agent-approved", &["G1"]),
        (Self::LateAdvice, "late-advice", &["G2"]),
        (Self::LostUnit, "lost-unit", &["H8"]),
        (Self::KeptUnit, "kept-unit", &["H9"]),
        (Self::SkippedStep, "skipped-step", &["P1"]),
        (Self::EarlySchedule, "early-schedule", &["P2"]),
        (Self::WrongWeights, "wrong-weights", &["A1"]),
        (Self::OverCap, "over-cap", &["A3"]),
        (Self::OverBudget, "over-budget", &["A3"]),
        (Self::RequestForgotten, "request-forgotten", &["H1r"]),
        (Self::NoVariant, "no-variant", &["H5"]),
        (Self::AuditGap, "audit-gap", &["L1"]),
        (Self::TwoOwners, "two-owners", &["O1"]),
        (Self::StaleDecision, "stale-decision", &["O2"]),
        (Self::BoundBroken, "bound-broken", &["Q1"]),
        (Self::SharedSlot, "shared-slot", &["A4"]),
        (Self::PhantomUnit, "phantom-unit", &["E2"]),
        (Self::OldVersion, "old-version", &["H5v"]),
        (Self::LateStart, "late-start", &["H5s"]),
        (Self::UnsoundState, "unsound-state", &["I"]),
        (Self::StaleRead, "stale-read", &["H6"]),
        (Self::OtherReplay, "other-replay", &["H7"]),
        (Self::LeakyFold, "leaky-fold", &["S1"]),
        (Self::ShortFold, "short-fold", &["F1"]),
        (Self::NoDedup, "no-dedup", &["E1", "R3", "S1"]),
        (Self::VoteForgotten, "vote-forgotten", &["R2", "R3", "R4"]),
        (
            Self::EarlyAck,
            "early-ack",
            &["E1", "H1c", "H2", "R1", "R3", "S1"],
        ),
        (
            Self::MinorityCommit,
            "minority-commit",
            &["E1", "H1c", "H2", "R1", "R3", "S1"],
        ),
        (Self::FenceSkipped, "fence-skipped", &["O3"]),
        (Self::EpochIgnored, "epoch-ignored", &["O3"]),
        (Self::TwoLeaders, "two-leaders", &["R2"]),
        (Self::SilentReplica, "silent-replica", &["H5n"]),
        (Self::StaleReplica, "stale-replica", &["H2"]),
        (Self::UnloggedCommand, "unlogged-command", &["H1c"]),
        (Self::RunawayTime, "runaway-time", &["Q1"]),
        (Self::MisplacedOwner, "misplaced-owner", &["V"]),
    ];

    /// Looks up a bug by name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL
            .iter()
            .find(|(_, text, _)| *text == name)
            .map(|(bug, _, _)| *bug)
    }

    /// Where it is injected.
    #[must_use]
    pub fn place(self) -> Place {
        match self {
            Self::DroppedSync
            | Self::DoubleCount
            | Self::LeakyFold
            | Self::NoDedup
            | Self::VoteForgotten
            | Self::EarlyAck
            | Self::MinorityCommit => Place::World,
            Self::FenceSkipped
            | Self::EpochIgnored
            | Self::RequestForgotten
            | Self::OpenGeneration => Place::Reading,
            _ => Place::Record,
        }
    }

    /// Whether it needs a multi-node run. The others are injected into single-node runs.
    #[must_use]
    pub fn is_of_clusters(self) -> bool {
        self >= Self::NoDedup
    }

    /// Its name.
    #[must_use]
    pub fn name(self) -> &'static str {
        Self::ALL
            .iter()
            .find(|(bug, _, _)| *bug == self)
            .map_or("", |(_, text, _)| *text)
    }
}
