//! The words for a standing: what is under way, why it does not progress, and what to do about it.
//!
//! Commands and names are quoted with backticks, which the console sets as code.

use featureops_proto::internal::PRODUCTION;
use featureops_proto::timestamp;
use featureops_state::history::MAX_RETENTION_DAYS;
use featureops_state::standing::{Barrier, Reason, Shortfall, Standing, Subject};
use featureops_state::traffic::{ActiveHold, Hold, HoldEnd};
use featureops_text::format::{key_of, plural};
use featureops_text::internal::hints;
use featureops_text::span::moment_text;

use super::hold_text;

const KEEP_TIME: &str = "To keep its time, remove the freeze or make the change by hand.";

fn time_text(time_ms: i64) -> String {
    moment_text(Some(&timestamp(time_ms)))
}

/// The environment in a standing's name.
#[must_use]
pub fn environment(standing: &Standing) -> &str {
    standing.name.split('/').nth(1).unwrap_or_default()
}

/// A quoted command that acts in the standing's environment.
#[must_use]
pub fn command(standing: &Standing, words: &str) -> String {
    match environment(standing) {
        PRODUCTION => format!("`featureops {words}`"),
        other => format!("`featureops {words} --environment {other}`"),
    }
}

/// The start of a sentence, as in `The rollout of cart`.
#[must_use]
pub fn subject(standing: &Standing) -> String {
    let flag = standing.flag();
    let id = key_of(&standing.name);
    match standing.subject {
        Subject::KillSwitch => format!("The kill switch of {flag}"),
        Subject::Rollout => format!("The rollout of {flag}"),
        Subject::Experiment => format!("Experiment {id}"),
        Subject::Ramp => format!("The ramp of {flag}"),
        Subject::Reduction => format!("The release of {flag}"),
        Subject::Campaign => format!("The campaign on {flag}"),
        Subject::Schedule => format!("A scheduled change of {flag}"),
        Subject::Request => format!("Change {id}"),
        Subject::Freeze => format!("The freeze of {}", environment(standing)),
    }
}

fn barrier_text(standing: &Standing, barrier: &Barrier) -> String {
    let flag = standing.flag();
    let what = match barrier {
        Barrier::Off => format!("flag {flag} is off"),
        Barrier::Archived => format!("flag {flag} is archived by then"),
        Barrier::Prerequisite { flag, variants } => format!(
            "its prerequisite {flag} serves `{}` to nobody",
            variants.join("` or `")
        ),
        Barrier::Rule { id } => format!("rule `{id}` of {flag} takes every user first"),
        Barrier::EmptySegment { segment } => format!("its audience, segment {segment}, is empty"),
    };

    match (standing.subject, barrier) {
        (Subject::Schedule, Barrier::Archived) => what,
        (_, Barrier::Archived) => format!("flag {flag} is archived"),
        (Subject::Experiment | Subject::Campaign, _) => format!("{what}, so no user can enter"),
        _ => format!("{what}, so it reaches no user"),
    }
}

fn deletion_text(shortfall: &Shortfall) -> String {
    format!(
        "the event history keeps {}, and deletes this experiment's first rows on {:.10}",
        plural(shortfall.kept_days.into(), "day"),
        timestamp(shortfall.delete_ms).to_string()
    )
}

fn outlasting_text(shortfall: &Shortfall) -> String {
    let purpose = shortfall
        .metric
        .as_ref()
        .map_or_else(String::new, |metric| {
            format!(" for the windows of {metric} and their late events")
        });
    format!(
        "it needs {} of history{purpose}, but {}",
        plural(shortfall.needed_days.into(), "day"),
        deletion_text(shortfall)
    )
}

/// The history belongs to the whole cluster, so its command names no environment.
fn retention_step(standing: &Standing, shortfall: &Shortfall) -> String {
    let raise = shortfall.suggested_days.map_or_else(String::new, |days| {
        format!("To keep its rows, run `featureops history set --retention {days}d`. ")
    });
    let end = end_command(standing);

    let other = if shortfall.needed_days <= shortfall.kept_days {
        format!("To keep only its result, stop it at least three days earlier with {end}.")
    } else if shortfall.needed_days > MAX_RETENTION_DAYS {
        let close = command(
            standing,
            &format!("experiment close {}", key_of(&standing.name)),
        );
        format!(
            "No history keeps more than {MAX_RETENTION_DAYS} days, so end its enrollment sooner with {close}."
        )
    } else {
        String::new()
    };
    format!("{raise}{other}").trim_end().to_owned()
}

/// Twice these bytes, as `--max-size` takes them.
fn doubled_size(bytes: u64) -> String {
    match bytes.div_ceil(1 << 19) {
        mebibytes @ ..1_024 => format!("{mebibytes}MiB"),
        mebibytes => format!("{}GiB", mebibytes.div_ceil(1_024)),
    }
}

/// A clause that can follow `because`.
#[must_use]
pub fn cause(standing: &Standing, reason: &Reason) -> String {
    let flag = standing.flag();
    match reason {
        Reason::NoUsers(barrier) => barrier_text(standing, barrier),
        Reason::OneVariant { variant } => {
            format!("all of its traffic goes to `{variant}`, so there is nothing to compare")
        }
        Reason::VariantsEdited => {
            "a variant's value was changed while it ran, so its result mixes two values".to_owned()
        }
        Reason::OutlastsHistory(shortfall) => outlasting_text(shortfall),
        Reason::HistoryExpires(shortfall) => deletion_text(shortfall),
        Reason::HistoryFull {
            used_bytes,
            max_bytes,
        } => format!(
            "the files since its start take {}% of the event history's size limit, at which its first rows are deleted",
            used_bytes.saturating_mul(100) / (*max_bytes).max(1)
        ),
        Reason::Overtaken { by } => format!("the later schedule {by} ran while this one waited"),
        Reason::MissedInFreeze { until_ms, by } if by.ends_with("-end") => format!(
            "a freeze holds it until {}, and it is scheduled to end before then",
            time_text(*until_ms)
        ),
        Reason::MissedInFreeze { until_ms, by } => format!(
            "a freeze holds it until {}, and the later schedule {by} replaces it before then",
            time_text(*until_ms)
        ),
        Reason::CutShort { schedule, time_ms } => {
            let effect = match standing.subject {
                Subject::Rollout => "ends it and its guardrails".to_owned(),
                _ => format!("turns {flag} off"),
            };
            format!(
                "the scheduled change {schedule} {effect} at {}",
                time_text(*time_ms)
            )
        }
        Reason::Spaced => format!(
            "it was due at {}, but an earlier change ran late, and it keeps its distance from that one",
            time_text(standing.time_ms)
        ),
        Reason::AuthorLacksRights => "its author no longer has the right to make it".to_owned(),
        Reason::CannotArchive => format!(
            "{flag} cannot be archived while it is stopped by the kill switch or a rollback, in an experiment or required by another flag"
        ),
        Reason::Outdated { changed } => format!("{changed} has changed since it was reviewed"),
        Reason::EndPassed { end_ms } => {
            format!("it was to end at {}, which has passed", time_text(*end_ms))
        }
        Reason::Held { by, .. }
            if by.hold == Hold::Rollback && standing.subject == Subject::Rollout =>
        {
            "a guardrail has undone it".to_owned()
        }
        Reason::Held { flag, by } => hold_text::cause(flag, by),
        Reason::Overdue { flag, by } => format!(
            "it was due at {}, and {}",
            time_text(standing.time_ms),
            hold_text::cause(flag, by)
        ),
        Reason::Paused => "it is paused".to_owned(),
        Reason::Asks => "it asks a person whether to go on".to_owned(),
        Reason::Proposal { decision } => format!("decision {} needs approval", key_of(decision)),
        Reason::GuardrailsBlind => "a guardrail cannot judge it".to_owned(),
        Reason::HarmRecorded { decision } => format!(
            "a guardrail has found harm, and may only record it, as decision {}",
            key_of(decision)
        ),
        Reason::GrowthOff => format!("the growth level of {flag} allows no next step"),
        Reason::StepRejected => "a person has rejected its next step".to_owned(),
        Reason::NeedsApproval => "it needs approval".to_owned(),
        Reason::Interrupted { cause } => featureops_text::stored::display(cause),
        Reason::AutonomyLimited => {
            "the environment limits autonomy to less than the level Bounded".to_owned()
        }
        Reason::OutOfVariants => "it has no variant left to test".to_owned(),
        Reason::NoBudget => {
            "the environment allows less than 1% of traffic on new variants".to_owned()
        }
        Reason::FlagInUse { experiment } => format!("experiment {experiment} uses the flag"),
        Reason::GuardrailsOnlyRecord => {
            format!("the protection level of {flag} keeps its guardrails from acting")
        }
    }
}

/// The command that ends the thing.
fn end_command(standing: &Standing) -> String {
    let id = key_of(&standing.name);
    let words = match standing.subject {
        Subject::Rollout => format!("rollout cancel {id}"),
        Subject::Experiment => format!("experiment stop {id}"),
        Subject::Campaign => format!("campaign stop {id}"),
        Subject::Schedule => format!("schedule cancel {id}"),
        Subject::Request => format!("change cancel {id}"),
        Subject::Ramp | Subject::Reduction | Subject::KillSwitch => {
            format!("flag off {}", standing.flag())
        }
        Subject::Freeze => "freeze remove NUMBER".to_owned(),
    };
    command(standing, &words)
}

fn barrier_step(standing: &Standing, barrier: &Barrier) -> String {
    let end = end_command(standing);
    match barrier {
        Barrier::Archived => format!("End it with {end}."),
        Barrier::Off => {
            let enable = command(standing, &format!("flag on {} --restore", standing.flag()));
            format!("Turn the flag on again with {enable}. To give up instead, run {end}.")
        }
        Barrier::Prerequisite { .. } | Barrier::Rule { .. } | Barrier::EmptySegment { .. } => {
            format!("To give up instead, run {end}.")
        }
    }
}

/// What a person can do, in whole sentences. Empty if the reason ends by itself.
#[must_use]
pub fn next_step(standing: &Standing, reason: &Reason) -> String {
    hints::join(&remedy(reason), &hint(standing, reason))
}

/// The part of the next step that names no command, and that the console may show. It may be empty.
#[must_use]
pub fn remedy(reason: &Reason) -> String {
    match reason {
        Reason::NoUsers(Barrier::Prerequisite { flag, .. }) => {
            format!("Release {flag} first, or remove the prerequisite.")
        }
        Reason::NoUsers(Barrier::Rule { id }) => format!("Remove or narrow rule `{id}`."),
        Reason::NoUsers(Barrier::EmptySegment { segment }) => format!("Add users to {segment}."),
        Reason::MissedInFreeze { .. } => KEEP_TIME.to_owned(),
        Reason::Overdue { by, .. } if by.hold == Hold::Freeze => KEEP_TIME.to_owned(),
        Reason::Held { by, .. } if by.hold == Hold::Restore => {
            "Repeat the kill switches and cancellations made since the backup.".to_owned()
        }
        _ => String::new(),
    }
}

fn resume_step(standing: &Standing, resume: &str) -> String {
    let resume = command(standing, resume);
    format!(
        "Run {resume} to go on, or {} to end it.",
        end_command(standing)
    )
}

/// The step past a guardrail that has reduced the traffic of `flag`, or cannot judge it.
fn guardrail_step(standing: &Standing, flag: &str) -> String {
    if standing.subject == Subject::Rollout {
        return format!(
            "To go on anyway, run {}. To end it, run {}.",
            command(standing, &format!("rollout advance {flag}")),
            end_command(standing)
        );
    }
    let show = command(standing, &format!("guardrail get {flag}"));
    format!("{show} shows why, and how to go on.")
}

/// The command that ends a hold on `flag`. Empty if the hold ends by itself.
fn hold_step(standing: &Standing, flag: &str, active: &ActiveHold) -> String {
    let run = |words: String| command(standing, &words);
    match (active.hold, &active.end) {
        (_, HoldEnd::Time(_) | HoldEnd::Guardrail | HoldEnd::PrerequisiteMet(_)) => String::new(),
        (_, HoldEnd::Answer(number)) => {
            format!("Review it with {}.", run(format!("decision show {number}")))
        }
        (_, HoldEnd::FreezeRemoved(number)) => {
            format!("Then run {}.", run(format!("freeze remove {number}")))
        }
        (Hold::Archived, HoldEnd::TurnedOn) => barrier_step(standing, &Barrier::Archived),
        (_, HoldEnd::TurnedOn) => barrier_step(standing, &Barrier::Off),
        (
            Hold::KillSwitch | Hold::Rollback | Hold::LeftPause | Hold::Pause | Hold::Blindness,
            HoldEnd::Person,
        ) => format!(
            "After the fix, run {}.",
            run(format!("resume {flag} --reason TEXT"))
        ),
        (Hold::StepBack, HoldEnd::Person) => {
            resume_step(standing, &format!("rollout resume {flag}"))
        }
        (_, HoldEnd::Person) => guardrail_step(standing, flag),
        (_, HoldEnd::DependentReleased { .. }) => format!(
            "{} lists the flags that require it.",
            run(format!("flag get {flag}"))
        ),
    }
}

/// The step for a schedule that a hold on `flag` has kept past its time.
fn overdue_step(standing: &Standing, flag: &str, active: &ActiveHold) -> String {
    let step = match active.hold {
        // The restore has an item of its own, which says what to do first.
        Hold::Restore => String::new(),
        hold if hold.is_by_guardrail() && !active.needs_person() => guardrail_step(standing, flag),
        _ => hold_step(standing, flag, active),
    };
    hints::join(
        &step,
        &format!("To drop it, run {}.", end_command(standing)),
    )
}

/// The rest of the next step, which is for the command line.
#[must_use]
pub fn hint(standing: &Standing, reason: &Reason) -> String {
    let flag = standing.flag();
    let id = key_of(&standing.name);
    let run = |words: String| command(standing, &words);
    let end = end_command(standing);

    match reason {
        Reason::NoUsers(barrier) => barrier_step(standing, barrier),
        Reason::OneVariant { .. } => format!("Split its traffic again, or end it with {end}."),
        Reason::VariantsEdited => format!("End it with {end}, and start a new one."),
        Reason::OutlastsHistory(shortfall) | Reason::HistoryExpires(shortfall) => {
            retention_step(standing, shortfall)
        }
        Reason::HistoryFull {
            used_bytes,
            max_bytes,
        } => format!(
            "To keep its rows, run `featureops history set --max-size {}`.",
            doubled_size(*used_bytes.max(max_bytes))
        ),
        Reason::Overtaken { .. } | Reason::AuthorLacksRights | Reason::EndPassed { .. } => {
            format!("Cancel it with {end}, and make the change again if it is still wanted.")
        }
        Reason::MissedInFreeze { .. } => format!("To drop it, run {end}."),
        Reason::CutShort { schedule, .. } => format!(
            "Unless that is intended, run {}.",
            run(format!("schedule cancel {schedule}"))
        ),
        Reason::CannotArchive => format!("End that before its time, or cancel it with {end}."),
        Reason::Outdated { .. } => {
            format!(
                "Its author must run {}.",
                run(format!("change refresh {id}"))
            )
        }
        Reason::Held { flag, by } => hold_step(standing, flag, by),
        Reason::Overdue { flag, by } => overdue_step(standing, flag, by),
        Reason::Paused | Reason::Interrupted { .. } => {
            let resume = match standing.subject {
                Subject::Experiment => format!("experiment start {id}"),
                Subject::Campaign => format!("campaign resume {id}"),
                _ => format!("rollout resume {flag}"),
            };
            resume_step(standing, &resume)
        }
        Reason::GuardrailsBlind => guardrail_step(standing, flag),
        Reason::HarmRecorded { .. } => format!(
            "Unless that is intended, run {}.",
            run(format!("trip {flag} --reason TEXT"))
        ),
        Reason::GrowthOff => format!(
            "To have its steps proposed, run {}. To end it, run {end}.",
            run(format!("autonomy set {flag} --growth recommend"))
        ),
        Reason::StepRejected => format!("Set its split by hand, or end it with {end}."),
        Reason::Asks => format!("To go on, run {}.", run(format!("rollout advance {flag}"))),
        Reason::Proposal { decision } => format!(
            "Review it with {}.",
            run(format!("decision show {}", key_of(decision)))
        ),
        Reason::NeedsApproval => {
            let show = run(match standing.subject {
                Subject::Campaign => format!("campaign status {id}"),
                _ => format!("change show {id}"),
            });
            format!("Review it with {show}.")
        }
        Reason::AutonomyLimited => format!(
            "Raise the limit with {}, or end it with {end}.",
            run("autonomy limit --growth A4".to_owned())
        ),
        Reason::OutOfVariants => format!(
            "Add variants with {}, or end it with {end}.",
            run(format!("campaign resume {id} --idea NAME=VALUE"))
        ),
        Reason::NoBudget => format!(
            "Raise the limit with {}, or end it with {end}.",
            run("autonomy limit --new-arm-budget 20%".to_owned())
        ),
        Reason::GuardrailsOnlyRecord => {
            format!("{} shows the level.", run(format!("autonomy get {flag}")))
        }
        Reason::Spaced | Reason::FlagInUse { .. } => String::new(),
    }
}

/// What keeps a pending schedule from running at its time, and what ends that, as in `it waits, because ...`.
#[must_use]
pub fn schedule_wait(standing: &Standing) -> Option<String> {
    standing.reasons.iter().find_map(|reason| {
        let cause = match reason {
            Reason::Held { flag, by } | Reason::Overdue { flag, by } => {
                hold_text::cause_and_end(flag, by)
            }
            Reason::Spaced | Reason::MissedInFreeze { .. } => cause(standing, reason),
            _ => return None,
        };
        Some(format!("it waits, because {cause}"))
    })
}
