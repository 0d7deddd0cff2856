//! The words for a hold and for what ends it. Every report that says why something waits takes them from here.
//!
//! They name no command, because the console shows them too.

use featureops_proto::timestamp;
use featureops_state::traffic::{ActiveHold, Hold, HoldEnd};
use featureops_text::span::moment_text;

fn what(flag: &str, active: &ActiveHold) -> String {
    match (active.hold, &active.end) {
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
        (Hold::Proposal, HoldEnd::Answer(number)) => format!("decision {number} needs approval"),
        (Hold::Proposal, _) => "a decision needs approval".to_owned(),
        (Hold::Restore, _) => {
            "the cluster was restored from a backup, and its automation is held".to_owned()
        }
        (Hold::Freeze, _) => "a freeze lasts".to_owned(),
        (Hold::Off, _) => format!("flag {flag} is off"),
        (Hold::Prerequisite, _) => format!("a prerequisite keeps every user from {flag}"),
    }
}

fn until(active: &ActiveHold) -> String {
    let event = match (&active.end, active.hold) {
        (HoldEnd::Time(until_ms), _) => {
            return format!("until {}", moment_text(Some(&timestamp(*until_ms))));
        }
        (HoldEnd::PrerequisiteMet(required), _) => {
            return format!("until {required} serves a required variant");
        }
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
        what(flag, active)
    } else {
        format!("{} {}", what(flag, active), until(active))
    }
}

/// For a hold that ends at a known time, the words of [`cause`] before that time, and the time.
#[must_use]
pub fn before_time(flag: &str, active: &ActiveHold) -> Option<(String, i64)> {
    let until_ms = active.until_ms()?;
    Some((format!("{} until", what(flag, active)), until_ms))
}

/// As [`cause`], for a place that has no next step: the clause always says what ends the hold.
#[must_use]
pub fn cause_and_end(flag: &str, active: &ActiveHold) -> String {
    let separator = if active.needs_person() { "," } else { "" };
    format!("{}{separator} {}", what(flag, active), until(active))
}
