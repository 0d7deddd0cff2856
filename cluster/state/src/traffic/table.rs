//! Which hold stops which mover. The manual's table is generated from [`answer`].

use super::holds::Hold;

/// Something other than a person that can give a variant to more users.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mover {
    /// A rollout's next stage, and its completion.
    Stage,
    /// A rule whose share rises with time.
    Ramp,
    /// A scheduled change, other than an end.
    Schedule,
    /// The end of a timed change.
    End,
    /// The next step of an experiment with the policy `ramp`, and the planned close of any experiment's enrollment.
    Step,
    /// An autopilot's or a model's new split.
    Allocation,
    /// The automatic end of an experiment, with its winner or without one.
    Ship,
    /// The start or end of a campaign's round.
    Round,
    /// A write with an agent's token.
    Agent,
}

impl Mover {
    pub const ALL: [Self; 9] = [
        Self::Stage,
        Self::Ramp,
        Self::Schedule,
        Self::End,
        Self::Step,
        Self::Allocation,
        Self::Ship,
        Self::Round,
        Self::Agent,
    ];
}

/// What a hold does to a mover's increase. No hold stops a decrease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// The increase does not happen while the hold is in force.
    Blocks,
    /// An exception, with its reason.
    Allows(&'static str),
}

const MAY_TURN_ON: &str = "It may be the change that turns the flag on. If it leaves the flag off, nobody gets a variant, and a launch fails.";
const FAILS_IF_ARCHIVED: &str = "It fails at its time and changes nothing, so that restoring the flag does not launch an old plan.";
const AGENT_MAY_TURN_ON: &str = "This state is no sign of harm, and an agent may prepare or launch such a flag. Every other hold still binds the agent.";
const AGENT_ASKS_EACH_FLAG: &str = "The write is refused if the held flag would gain users by it, because an agent's write is checked against the holds of every flag that it raises.";

/// What a hold does to a mover. There is no wildcard, so a new hold or mover does not compile until each pair has an answer.
#[must_use]
pub const fn answer(hold: Hold, mover: Mover) -> Answer {
    use Hold::{
        Archived, Blindness, Dependent, Freeze, KillSwitch, LeftPause, Off, Pause, Prerequisite,
        Proposal, Reduction, Restore, Rollback, StepBack,
    };
    use Mover::{Agent, Allocation, End, Ramp, Round, Schedule, Ship, Stage, Step};

    match (hold, mover) {
        (Off, Schedule | End) => Answer::Allows(MAY_TURN_ON),
        (Archived, Schedule | End) => Answer::Allows(FAILS_IF_ARCHIVED),
        (Archived | Off | Prerequisite, Agent) => Answer::Allows(AGENT_MAY_TURN_ON),
        (Dependent, Agent) => Answer::Allows(AGENT_ASKS_EACH_FLAG),
        (
            Archived | Off | Prerequisite | Dependent,
            Stage | Ramp | Step | Allocation | Ship | Round,
        )
        | (Prerequisite | Dependent, Schedule | End)
        | (
            KillSwitch | Rollback | Reduction | StepBack | Pause | Blindness | LeftPause | Proposal
            | Restore | Freeze,
            Stage | Ramp | Schedule | End | Step | Allocation | Ship | Round | Agent,
        ) => Answer::Blocks,
    }
}

/// Whether the hold stops the mover from raising exposure.
#[must_use]
pub const fn blocks(hold: Hold, mover: Mover) -> bool {
    matches!(answer(hold, mover), Answer::Blocks)
}
