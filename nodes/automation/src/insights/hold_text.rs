//! The words for what ends a hold, after [`ActiveHold::cause`]. Every report that says why something waits takes them from here.
//!
//! They name no command, because the console shows them too.

use featureops_proto::timestamp;
use featureops_state::traffic::{ActiveHold, Hold, HoldEnd};
use featureops_text::span::moment_text;

fn until(active: &ActiveHold) -> String {
    let event = match (&active.end, active.hold) {
        (HoldEnd::Time(until_ms), _) => {
            return format!("until {}", moment_text(Some(&timestamp(*until_ms))));
        }
        (HoldEnd::PrerequisiteMet(required), _) => {
            return format!("until {required} serves a required variant");
        }
        (HoldEnd::DependentReleased { .. }, _) => "that flag is no longer held",
        (HoldEnd::Guardrail, Hold::StepBack) => "service-wide metrics recover",
        (HoldEnd::Guardrail, Hold::Blindness) => "it can judge the flag again",
        (HoldEnd::Guardrail, _) => "it sees no harm",
        (HoldEnd::Answer(_), _) => "a person approves or rejects it",
        (HoldEnd::FreezeRemoved(_), _) => "a person removes that freeze",
        (HoldEnd::TurnedOn, Hold::Archived) => "it is restored",
        (HoldEnd::TurnedOn, _) => "it is turned on",
        (HoldEnd::Person, Hold::StepBack) => "a person resumes the rollout",
        (HoldEnd::Person, Hold::Reduction) => "a person reverts that or sets the share",
        (HoldEnd::Person, _) => "a person resumes the flag",
    };
    format!("until {event}")
}

/// A clause that can follow `because`. It has the hold's end, unless that is a person's step, which the caller adds.
#[must_use]
pub fn cause(flag: &str, active: &ActiveHold) -> String {
    if active.needs_person() {
        active.cause(flag)
    } else {
        format!("{} {}", active.cause(flag), until(active))
    }
}

/// For a hold that ends at a known time, the words of [`cause`] before that time, and the time.
#[must_use]
pub fn before_time(flag: &str, active: &ActiveHold) -> Option<(String, i64)> {
    let until_ms = active.until_ms()?;
    Some((format!("{} until", active.cause(flag)), until_ms))
}

/// As [`cause`], for a place that has no next step: the clause always says what ends the hold.
#[must_use]
pub fn cause_and_end(flag: &str, active: &ActiveHold) -> String {
    let separator = if active.needs_person() { "," } else { "" };
    format!("{}{separator} {}", active.cause(flag), until(active))
}
