//! What must happen when a hold meets a mover, with the reason for every exception.
//!
//! This list is written apart from the gate's table and never asks it, so that a wrong entry there fails a story.
//! No match has a wildcard: a new hold or mover does not compile until each of its pairs has an entry.

use featureops_state::traffic::Hold::{
    Archived, Blindness, Dependent, Freeze, KillSwitch, LeftPause, Off, Pause, Prerequisite,
    Proposal, Reduction, Restore, Rollback, StepBack,
};
use featureops_state::traffic::Mover::{
    Agent, Allocation, End, Ramp, Round, Schedule, Ship, Stage, Step,
};
use featureops_state::traffic::{Hold, Mover};

const NEEDS_ROLLOUT: &str =
    "this hold comes from a rollout, and a flag never has a rollout beside an experiment";
const EXPERIMENT_STAYS: &str = "a flag cannot be archived during an experiment";

pub enum Increase {
    /// It stands still during the hold, and then goes on from where it stood.
    Waits,
    /// The hold ends it for good, for this reason.
    Ends(&'static str),
    /// The hold does not stop it.
    GoesAhead(Exception),
    /// The two are never there together, for this reason. The story tries to bring them together in either order.
    CannotOccur(&'static str),
}

/// An increase that happens although a hold is in force.
pub struct Exception {
    pub reason: &'static str,
    /// A person's commands, after which the hold is in force.
    pub commands: &'static [&'static str],
    /// The agent's write, if that is the mover.
    pub by_agent: Option<&'static str>,
}

pub fn of_increase(hold: Hold, mover: Mover) -> Increase {
    match (hold, mover) {
        (Off, Schedule) => Increase::GoesAhead(Exception {
            reason: "a schedule may turn the flag on",
            commands: &["flag on f", "flag off f", "flag on f --at +12m"],
            by_agent: None,
        }),
        (Off, End) => Increase::GoesAhead(Exception {
            reason: "the end of a switch-off turns the flag on",
            commands: &["flag on f", "flag off f --until +12m"],
            by_agent: None,
        }),
        (Off, Agent) => Increase::GoesAhead(Exception {
            reason: "an agent may turn a flag on",
            commands: &["flag on f", "flag off f"],
            by_agent: Some("flag on f"),
        }),
        (Archived, Agent) => Increase::GoesAhead(Exception {
            reason: "an agent may define an archived flag anew",
            commands: &["flag archive f"],
            by_agent: Some(
                "flag set f --type string --variant on=Order --variant off=Buy --default on --safe off",
            ),
        }),
        (Prerequisite, Agent) => Increase::GoesAhead(Exception {
            reason: "an agent may prepare a flag whose prerequisite is not launched yet",
            commands: &["flag off gate"],
            by_agent: Some("flag on f"),
        }),

        (Archived | Off, Stage) => {
            Increase::Ends("archiving a flag or turning it off cancels its rollout")
        }
        (Archived, Schedule | End) => {
            Increase::Ends("the schedule of an archived flag fails at its time")
        }

        (Rollback | StepBack | LeftPause, Step | Allocation | Ship) => {
            Increase::CannotOccur(NEEDS_ROLLOUT)
        }
        (Archived, Step | Allocation | Ship) => Increase::CannotOccur(EXPERIMENT_STAYS),
        (LeftPause, Stage) => Increase::CannotOccur(
            "this hold begins when the flag's rollout ends, and a person's next rollout ends it",
        ),

        (Archived, Ramp | Round)
        | (Off, Ramp | Step | Allocation | Ship | Round)
        | (Prerequisite, Stage | Ramp | Schedule | End | Step | Allocation | Ship | Round)
        | (Rollback | StepBack, Stage | Ramp | Schedule | End | Round | Agent)
        | (LeftPause, Ramp | Schedule | End | Round | Agent)
        | (
            KillSwitch | Reduction | Pause | Blindness | Proposal | Restore | Freeze | Dependent,
            Stage | Ramp | Schedule | End | Step | Allocation | Ship | Round | Agent,
        ) => Increase::Waits,
    }
}

pub enum Decrease {
    GoesOn,
    /// There is no decrease to play, for this reason.
    Absent(&'static str),
}

pub fn of_decrease(hold: Hold, mover: Mover) -> Decrease {
    match mover {
        Stage | Step => Decrease::Absent("each stage or step is higher than the one before"),
        Ship | Round => Decrease::Absent("it begins or ends a test, which always counts as a rise"),
        Ramp => Decrease::GoesOn,
        Schedule | End | Agent => match hold {
            Archived | Off => Decrease::Absent("a write finds no users to take the variant from"),
            KillSwitch | Rollback | Reduction | StepBack | Pause | Blindness | LeftPause
            | Proposal | Restore | Freeze | Prerequisite | Dependent => Decrease::GoesOn,
        },
        Allocation => match hold {
            Archived => Decrease::Absent(EXPERIMENT_STAYS),
            Rollback | StepBack | LeftPause => Decrease::Absent(NEEDS_ROLLOUT),
            KillSwitch | Off | Prerequisite => {
                Decrease::Absent("no user enters the experiment, so it learns nothing")
            }
            Reduction => Decrease::Absent("the share is already below what a bandit would leave"),
            Pause | Blindness | Proposal | Restore | Freeze | Dependent => Decrease::GoesOn,
        },
    }
}

/// Where a hold comes from, which decides what it can overlap with.
#[derive(Clone, Copy)]
enum Source {
    Guardrail,
    Alarm,
    Switch,
    Archive,
    OtherFlag,
    Environment,
}

const fn source(hold: Hold) -> Source {
    match hold {
        Rollback | Reduction | StepBack | Pause | Blindness | LeftPause => Source::Guardrail,
        Proposal => Source::Alarm,
        KillSwitch | Off => Source::Switch,
        Archived => Source::Archive,
        Prerequisite | Dependent => Source::OtherFlag,
        Restore | Freeze => Source::Environment,
    }
}

pub enum Overlap {
    /// The second does not begin while the first stays in force.
    None,
    /// The command that lifts the first would answer the second too, so the second is lifted first.
    Nested,
    /// Either can be lifted while the other stays.
    Any,
}

pub fn of_overlap(first: Hold, second: Hold) -> Overlap {
    use Source::{Alarm, Archive, Environment, Guardrail, OtherFlag, Switch};

    // An alarm soon after a rollback is taken to be about the same harm.
    if first == second || (first == Rollback && second == Proposal) {
        return Overlap::None;
    }

    match (source(first), source(second)) {
        (Environment, Guardrail | Alarm | Switch | Archive | OtherFlag | Environment)
        | (Guardrail | Alarm | Switch | Archive | OtherFlag, Environment)
        | (Guardrail | Alarm | Switch, OtherFlag)
        | (OtherFlag, Alarm | Switch)
        | (Switch, Switch) => Overlap::Any,
        (Guardrail, Alarm) => Overlap::Nested,
        // A person's switch answers what guardrails and alarms have said, and they say nothing about a flag that
        // serves nobody. A guardrail gives one verdict at a time, and an archived flag has no other hold of its own.
        (Guardrail | Alarm | Switch | OtherFlag, Guardrail | Archive)
        | (Guardrail | Alarm, Switch)
        | (Alarm | Switch, Alarm)
        | (OtherFlag, OtherFlag)
        | (Archive, Guardrail | Alarm | Switch | Archive | OtherFlag) => Overlap::None,
    }
}

/// The codes by which the standing of something under way names the hold.
pub const fn reason_codes(hold: Hold) -> &'static [&'static str] {
    match hold {
        // A campaign pauses itself for these two, and says so in their place.
        Archived => &["no_users", "interrupted"],
        KillSwitch => &["tripped", "interrupted"],
        Rollback => &["undone"],
        Reduction => &["reduced"],
        StepBack => &["suspect", "held_by_guardrail"],
        Pause | Blindness => &["guardrail_pause", "held_by_guardrail"],
        LeftPause => &["left_paused"],
        Proposal => &["proposal"],
        Restore => &["restored", "overdue"],
        Freeze => &["frozen", "overdue"],
        Off => &["no_users"],
        Prerequisite => &["no_users", "prerequisite", "overdue"],
        Dependent => &["dependent_held"],
    }
}
