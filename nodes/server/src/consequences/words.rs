//! The sentence of each finding. It is true both before and after the write, so a question, a dry run and a warning share it.

use featureops_automation::insights::standing_text;
use featureops_core::gather::gaps_text;
use featureops_proto::internal::PRODUCTION;
use featureops_proto::internal::cut::Cut;
use featureops_proto::timestamp;
use featureops_proto::v1::{TokenDependent, token_dependent};
use featureops_state::State;
use featureops_state::consequences::{Dependent, Finding, Kind, Mover, NameKind, Past, USAGE_DAYS};
use featureops_state::standing::{Barrier, Progress, Reason, Standing, Subject};
use featureops_state::traffic::Hold;
use featureops_text::format::{key_of, plural};
use featureops_text::internal::consequences::{unknown_environment, with_nearest};
use featureops_text::internal::{dependents, hints};
use featureops_text::results::NEW_PHASE;
use featureops_text::span::moment_text;
use featureops_text::words;

/// The metrics that one sentence names. It counts the others.
const MAX_NAMES: usize = 5;

fn unknown_name(finding: &Finding, kind: NameKind, name: &str, nearest: Option<&str>) -> String {
    let name = format!("{:.128}", name.escape_debug().to_string());
    let statement = match kind {
        NameKind::Attribute => format!("No sampled user has the attribute '{name}'"),
        // A search names its environment, and a guardrail a resource within it.
        NameKind::Metric if key_of(&finding.subject) == finding.environment() => {
            format!("There is no metric '{name}'")
        }
        NameKind::Metric => format!(
            "'{name}' is not a defined metric, and no telemetry of that name has arrived, so its guardrail cannot act"
        ),
        NameKind::Event => format!("No '{name}' event has been received"),
        NameKind::Property => format!("No event has had the property '{name}'"),
        NameKind::Flag => format!("There is no flag '{name}'"),
        NameKind::Environment => return unknown_environment(&name, nearest),
        NameKind::Team => format!("There is no team '{name}'"),
        NameKind::Person => format!("No token has the name '{name}'"),
    };
    with_nearest(&statement, nearest)
}

fn wrong_type(id: &str, attribute: &str, sent: &[String], written: &str) -> String {
    let fix = if sent.iter().any(|sent_type| sent_type == "text") {
        "Put the values in quotes"
    } else {
        "Write the values without quotes"
    };
    format!(
        "{id}: clients send {attribute} as {}, but a condition has it as {written}, so no value ever matches. {fix}.",
        sent.join(" or ")
    )
}

pub fn sentence(state: &State, finding: &Finding) -> String {
    let name = |key: &String| state.metric_name(finding.environment(), key);
    let named = |keys: &[String]| Vec::from_iter(keys.iter().map(name));
    let flag = finding.flag.as_str();
    let id = key_of(&finding.subject);
    match &finding.kind {
        Kind::UnknownName {
            kind,
            name,
            nearest,
        } => unknown_name(finding, *kind, name, nearest.as_deref()),
        Kind::WrongType {
            attribute,
            sent,
            written,
        } => wrong_type(id, attribute, sent, written),
        Kind::TrafficMissing { gaps } => gaps_text(gaps).unwrap_or_default(),
        Kind::RolloutEnded { .. } => {
            format!("This ends the rollout of {flag}, and its guardrails.")
        }
        Kind::RolloutRestarted { basis_points } => format!(
            "The rollout of {flag} starts again from the first stage, at {}.",
            words::basis_points(*basis_points)
        ),
        Kind::RolloutRecounts => format!(
            "The rollout of {flag} discards what it has measured per user in this stage, and counts its users anew."
        ),
        Kind::RolloutValueChanged {
            variant,
            restarts_stage,
        } => new_rollout_value(flag, variant, *restarts_stage),
        Kind::GuardrailsRemoved { metrics } => format!(
            "{flag} is being released, and after this no guardrail on {} can reduce its traffic.",
            listed(&named(metrics))
        ),
        Kind::GuardrailMetricsChanged { metrics } => format!(
            "{flag} is being released, and this changes what its guardrail on {} measures, so harm by the earlier definition can go unseen.",
            listed(&named(metrics))
        ),
        Kind::GuardrailsDisarmed => format!(
            "{flag} is being released, and after this its guardrails cannot roll it back by themselves, because its protection level is below Guarded."
        ),
        Kind::RollbackDropped {
            decision,
            frees_ramp,
        } => dropped_rollback(flag, *decision, *frees_ramp),
        Kind::HiddenFromClients => format!(
            "{flag} is being released, and this hides it from browsers and apps, so the release no longer reaches their users."
        ),
        Kind::GuardrailPauseEnded { frees_ramp } => ended_pause(flag, *frees_ramp),
        Kind::SafeVariantLost { variant } => lost_safe_variant(flag, variant.as_deref()),
        Kind::ExperimentRestarted { .. } | Kind::ExperimentReopened => {
            format!("This starts a new phase of experiment {id}. {NEW_PHASE}")
        }
        Kind::ExperimentValueChanged { variant } => format!(
            "This changes the value of '{variant}' during an experiment, which blocks its recommendation for good. Stop {id} and start a new one."
        ),
        Kind::ExperimentAudienceLost { rule } => lost_audience(flag, id, rule),
        Kind::ExperimentSwitchedOff { dilutes } => switched_off(flag, id, *dilutes),
        Kind::ExperimentHistoryLost {
            metrics,
            excluded_segments,
        } => lost_history(finding, &named(metrics), excluded_segments),
        Kind::EnrolledUsersMoved { by, users, dilutes } => {
            moved_users(finding, by, *users, *dilutes)
        }
        Kind::HoldoutReleased {
            holdout, variant, ..
        } => format!(
            "The users of holdout {holdout} no longer keep '{variant}', and get the default like everyone else."
        ),
        Kind::TargetingRemoved { .. } => {
            "This removes all of the flag's JsonLogic targeting.".to_owned()
        }
        Kind::KeptRulesRemoved { .. } => super::kept_rules::sentence(finding),
        Kind::SplitRedrawn { rule } => format!(
            "The rule {rule} of {flag} splits users in another way now, so other users get its variants."
        ),
        Kind::PastForgotten { what, count } => forgotten(flag, *what, *count),
        Kind::PrerequisitesIdle { on, off } => format!(
            "Users who fail a prerequisite of {flag} get its default, which is {on}. To keep them out, make {off} the default and serve {on} by a rule."
        ),
        Kind::ScheduleFails { time_ms, why } => format!(
            "The scheduled change of {flag} on {} will fail: {}.",
            moment_text(Some(&timestamp(*time_ms))),
            why.trim_end_matches('.')
        ),
        Kind::RepeatsLoss { experiment, metric } => {
            let metric = (!metric.is_empty()).then(|| name(metric));
            repeated_loss(id, experiment, metric.as_deref())
        }
        Kind::ScheduleReleased { time_ms, spaced_ms } => {
            released_schedule(flag, id, *time_ms, *spaced_ms)
        }
        Kind::ScheduleAhead {
            schedule,
            flag,
            time_ms,
            changes_value,
        } => schedule_ahead(finding, schedule, flag, *time_ms, *changes_value),
        Kind::RampAhead { flag, by_rollout } => ramp_ahead(finding, flag, *by_rollout),
        Kind::BuiltOnDecision { variant, dependent } => built_on(finding, variant, dependent),
        Kind::ExclusionKept { variant, decision } => kept_exclusion(variant, decision),
        Kind::ExcludedVariantTested {
            variant,
            experiment,
        } => format!(
            "'{variant}' was excluded from experiment {experiment}, and {id} gives it to users again. To leave it out, name only the variants to test."
        ),
        Kind::TokenWidened { reach, .. } => format!("This widens the scope of {id} to {reach}."),
        Kind::FlagInUse { evaluations } => flag_in_use(flag, *evaluations),
        Kind::EnvironmentInUse { requests, tokens } => environment_in_use(id, *requests, *tokens),
        Kind::LeftBehind { sentence, .. } | Kind::ResultsRemoved { sentence } => sentence.clone(),
        Kind::Ended(standing) => ended(standing),
        Kind::Worse(standing, reason) => worse(standing, reason),
    }
}

fn with_freed_ramp(sentences: String, flag: &str, frees_ramp: bool) -> String {
    if frees_ramp {
        return format!("{sentences} The ramp of {flag} no longer waits, and grows again.");
    }
    sentences
}

fn dropped_rollback(flag: &str, decision: u64, frees_ramp: bool) -> String {
    let dropped = format!(
        "Decision {decision} proposes to take traffic from {flag} because of harm. This drops the proposal."
    );
    with_freed_ramp(dropped, flag, frees_ramp)
}

fn ended_pause(flag: &str, frees_ramp: bool) -> String {
    let sentences = format!(
        "A guardrail has paused traffic increases of {flag}. This ends the pause, and discards the evidence for it."
    );
    with_freed_ramp(sentences, flag, frees_ramp)
}

fn lost_safe_variant(flag: &str, variant: Option<&str>) -> String {
    match variant {
        Some(variant) => format!(
            "'{variant}' is under test, and this makes it the safe variant of {flag}. A guardrail's rollback or the kill switch would then serve it to everyone."
        ),
        None => format!(
            "{flag} is being released, and this removes the safe variant that a guardrail's rollback or the kill switch would serve."
        ),
    }
}

fn forgotten(flag: &str, what: Past, count: u64) -> String {
    let lost = match what {
        Past::Draws => format!(
            "how it divided {}. If such an audience gets a share again, other users can get it",
            plural(count, "earlier audience")
        ),
        Past::BucketOrders => format!(
            "which users it served under {}. If those percentages return, other users can get the variants",
            plural(count, "earlier split")
        ),
        Past::RampClocks => format!(
            "how long holds have delayed {}. If such a ramp returns, it follows its dates, and its share can jump",
            plural(count, "removed ramp")
        ),
    };
    format!("To stay within its limits, {flag} forgets {lost}.")
}

fn repeated_loss(id: &str, experiment: &str, metric: Option<&str>) -> String {
    format!(
        "The hypothesis of {id} repeats that of the past experiment \"{experiment}\", which made {} worse.",
        metric.unwrap_or("its metric")
    )
}

fn flag_in_use(flag: &str, evaluations: u64) -> String {
    format!(
        "{flag} was evaluated {} in the last {USAGE_DAYS} days. Those clients will get the default in their code.",
        plural(evaluations, "time")
    )
}

fn environment_in_use(id: &str, requests: u64, tokens: u32) -> String {
    format!(
        "{id} is in use, with {} in the last day and {}. Applications will get their fallback values, and its segments cannot be restored.",
        plural(requests, "request"),
        plural(tokens.into(), "application token")
    )
}

fn new_rollout_value(flag: &str, variant: &str, restarts_stage: bool) -> String {
    let effect = if restarts_stage {
        "and the stage starts again"
    } else {
        "although the stages so far have tested the old one"
    };
    format!(
        "This changes the value of '{variant}' during the rollout of {flag}. Its users get the new value at once, {effect}."
    )
}

fn kept_exclusion(variant: &str, decision: &str) -> String {
    match key_of(decision) {
        "" => format!("'{variant}' stays excluded, and gets no traffic back."),
        number => format!(
            "'{variant}' stays excluded, because decision {number} removed it for harming a guardrail."
        ),
    }
}

fn released_schedule(flag: &str, schedule: &str, time_ms: i64, spaced_ms: Option<i64>) -> String {
    let outcome = match spaced_ms {
        Some(run_ms) => format!(
            "keeps its distance from the step before it, and runs on {}",
            moment_text(Some(&timestamp(run_ms)))
        ),
        None => "no longer waits, and runs at once".to_owned(),
    };
    format!(
        "The scheduled change of {flag} that was due on {} {outcome} (schedule {schedule}).",
        moment_text(Some(&timestamp(time_ms)))
    )
}

fn release_of(finding: &Finding) -> String {
    match finding.subject.split('/').nth(2) {
        Some("experiments") => format!("experiment {}", key_of(&finding.subject)),
        Some("campaigns") => format!("the campaign on {}", finding.flag),
        Some("flags") => format!("the ramp of {}", finding.flag),
        _ => format!("the rollout of {}", finding.flag),
    }
}

fn ramp_ahead(finding: &Finding, required_flag: &str, by_rollout: bool) -> String {
    let cause = if by_rollout { "rollout" } else { "ramp" };
    let release = release_of(finding);
    format!("The {cause} of the prerequisite {required_flag} can take users out of {release}.")
}

fn schedule_ahead(
    finding: &Finding,
    schedule: &str,
    scheduled_flag: &str,
    time_ms: i64,
    changes_value: bool,
) -> String {
    let release = release_of(finding);
    let effect = if changes_value {
        "will give a variant another value during"
    } else {
        "can take users out of"
    };
    format!(
        "The scheduled change of {scheduled_flag} on {} {effect} {release} (schedule {schedule}).",
        moment_text(Some(&timestamp(time_ms)))
    )
}

fn listed(names: &[String]) -> String {
    Cut::new(names, MAX_NAMES).joined(", ")
}

fn built_on(finding: &Finding, variant: &str, dependent: &Dependent) -> String {
    let flag = &finding.flag;
    match dependent {
        Dependent::Moves { numbers, count } => {
            let numbers: Vec<String> = numbers.iter().map(u64::to_string).collect();
            let which = if *count > numbers.len() {
                "most recently "
            } else {
                ""
            };
            format!(
                "{} moved traffic further ({which}{}). The split from before decision {} replaces the present one.",
                plural(*count as u64, "later decision"),
                numbers.join(", "),
                key_of(&finding.subject)
            )
        }
        Dependent::Experiment(id) => format!(
            "Experiment {id} started after this ship, and goes on giving '{variant}' to some users."
        ),
        Dependent::Round(id) => {
            format!("This ends the campaign's experiment {id}, whose control is '{variant}'.")
        }
        Dependent::Rule(id) => format!(
            "The rule {id} of {flag} is newer than this ship, and goes on giving '{variant}' to its users."
        ),
        Dependent::SafeVariant => format!(
            "'{variant}' has become the safe variant of {flag} since this ship, so the kill switch would still serve it."
        ),
        Dependent::Prerequisite(id) => format!(
            "The flag {id} requires '{variant}' of {flag}, so the users who lose '{variant}' no longer meet that prerequisite."
        ),
    }
}

/// How to follow the sentence on the command line. It may be empty.
pub fn hint(finding: &Finding) -> String {
    match &finding.kind {
        Kind::HoldoutReleased { flag_version, .. } => {
            format!("To undo it: {}", revert(finding, *flag_version))
        }
        Kind::KeptRulesRemoved {
            is_off_later: true, ..
        } => "Do that with --restore and --at.".to_owned(),
        Kind::KeptRulesRemoved { .. } => {
            let restore = format!("featureops flag on {} --restore", finding.flag);
            format!(
                "To keep them, first run: {}",
                in_environment(finding, restore)
            )
        }
        Kind::ResultsRemoved { .. } => {
            "To keep both sheets, give each its own --source.".to_owned()
        }
        Kind::TargetingRemoved { flag_version } => {
            format!("To get it back: {}", revert(finding, *flag_version))
        }
        Kind::BuiltOnDecision {
            dependent: Dependent::Experiment(id),
            ..
        } => {
            let stop = in_environment(finding, format!("featureops experiment stop {id}"));
            format!("To end it: {stop}")
        }
        Kind::Worse(standing, reason) if has_hint(standing, reason) => {
            standing_text::hint(standing, reason)
        }
        _ => String::new(),
    }
}

fn has_hint(standing: &Standing, reason: &Reason) -> bool {
    match (standing.subject, reason) {
        // A review or a dry run cannot know a new schedule's id, and the answer to a kill switch says how to resume.
        (Subject::Schedule, _) | (_, Reason::CutShort { .. }) => false,
        _ if reason.hold() == Some(Hold::KillSwitch) => false,

        // A campaign can be resumed only after it has paused itself, which the inbox then shows.
        (_, Reason::Interrupted { .. }) => false,

        // Whoever turns a flag off knows how to turn it on again.
        (_, Reason::NoUsers(Barrier::Off)) => false,
        _ => lost_rights(standing, reason).is_none(),
    }
}

fn revert(finding: &Finding, version: u64) -> String {
    in_environment(
        finding,
        format!("featureops flag revert {} --to {version}", finding.flag),
    )
}

fn in_environment(finding: &Finding, command: String) -> String {
    match finding.environment() {
        PRODUCTION => command,
        other => format!("{command} --environment {other}"),
    }
}

fn lost_history(finding: &Finding, metrics: &[String], excluded: &[String]) -> String {
    let blocked = if excluded.is_empty() {
        String::new()
    } else {
        format!(
            " It can no longer leave out {}, which blocks its recommendation.",
            listed(excluded)
        )
    };
    let lost = if metrics.is_empty() {
        String::new()
    } else {
        format!(", and cannot compute or cap {} as defined", listed(metrics))
    };

    format!(
        "The result of experiment {} in {} rests on the event history. Without it, its present phase loses late events and users' past{lost}.{blocked}",
        key_of(&finding.subject),
        finding.environment()
    )
}

fn switched_off(flag: &str, experiment: &str, dilutes: bool) -> String {
    if dilutes {
        return format!(
            "{flag} is in an experiment. Its users lose their variants but still count for them, which dilutes the result; consider stopping {experiment}."
        );
    }
    format!(
        "{flag} is in an experiment. This ends the present phase of {experiment}, so later events do not count for its result. If it still enrolls users, turning the flag on again starts a new phase."
    )
}

fn lost_audience(flag: &str, experiment: &str, rule: &str) -> String {
    format!(
        "This removes the rule {rule} of {flag}, which keeps experiment {experiment} to its audience. Any user whom no other rule serves can then enter it."
    )
}

fn moved_users(finding: &Finding, mover: &Mover, users: u64, dilutes: bool) -> String {
    let flag = &finding.flag;
    let experiment = match users {
        0 => format!("experiment {}", key_of(&finding.subject)),
        _ => format!(
            "experiment {} ({} so far)",
            key_of(&finding.subject),
            plural(users, "user")
        ),
    };

    let what = match mover {
        Mover::Rule(id) => format!(
            "The rule {id} of {flag} comes before {experiment}. Enrolled users who match it"
        ),
        Mover::Targeting => format!(
            "The JsonLogic targeting of {flag} comes before {experiment}. Enrolled users whom it now serves"
        ),
        Mover::Prerequisite(other) => format!(
            "The prerequisite {other} comes before {experiment}. Enrolled users who no longer meet it"
        ),
        Mover::Segment(id) => format!(
            "The segment {id} decides who reaches {experiment}. Enrolled users whom this change keeps out"
        ),
        Mover::Holdout(id) => format!(
            "The holdout {id} also applies to {experiment}. Enrolled users whom it now holds out"
        ),
        Mover::Clients => format!(
            "This hides {flag} from browsers and apps during {experiment}. Enrolled users who got it there"
        ),
        Mover::Split => {
            format!("No new phase of {experiment} begins. Enrolled users whom the new split moves")
        }
    };
    let effect = if dilutes {
        " but still count for it, which dilutes the result"
    } else {
        ", which ends their phase. Its result is frozen, and the other users enroll again unless enrollment is closed"
    };
    format!("{what} lose their variant{effect}.")
}

fn schedule_time(standing: &Standing) -> String {
    moment_text(Some(&timestamp(standing.time_ms)))
}

fn ended(standing: &Standing) -> String {
    let flag = standing.flag();
    let id = key_of(&standing.name);
    match standing.subject {
        Subject::Schedule => format!(
            "This cancels the scheduled change of {flag} on {} (schedule {id}).",
            schedule_time(standing)
        ),
        Subject::Experiment => format!("This ends experiment {id}."),
        Subject::Campaign => format!("This ends the campaign on {flag}."),
        _ => format!("This ends the ramp of {flag}, so its share no longer grows by itself."),
    }
}

fn worse(standing: &Standing, reason: &Reason) -> String {
    if let Some(warning) = lost_rights(standing, reason) {
        return warning;
    }

    let subject = match standing.subject {
        Subject::Schedule => format!(
            "The scheduled change of {} on {}",
            standing.flag(),
            schedule_time(standing)
        ),
        Subject::Request => format!("The change request {}", key_of(&standing.name)),
        Subject::Experiment => format!("The experiment {}", key_of(&standing.name)),
        _ => standing_text::subject(standing),
    };
    let verb = match (reason.progress(), standing.subject) {
        (Progress::CannotFinish, Subject::Schedule) => "will fail",
        (Progress::CannotFinish, Subject::Request) => "cannot be approved after this",
        (Progress::CannotFinish, _) => "cannot finish",
        _ if reason.is_about_history() => "is about to lose its history",
        (Progress::Waits, _) => "waits",
        (Progress::Delayed | Progress::Progresses, _) => "is delayed",
    };

    let cause = standing_text::cause(standing, reason);
    let sentence = format!("{subject} {verb}, because {}.", cause.trim_end_matches('.'));
    match (standing.subject, reason) {
        (Subject::Schedule, Reason::NoUsers(_)) => sentence,
        _ => hints::join(&sentence, &standing_text::remedy(reason)),
    }
}

/// In the words of a token's list of dependents, so that a client shows each once.
fn lost_rights(standing: &Standing, reason: &Reason) -> Option<String> {
    let kind = match (standing.subject, reason) {
        (Subject::Schedule, Reason::AuthorLacksRights) => token_dependent::Kind::Schedule,
        (Subject::Request, Reason::AuthorLacksRights) => token_dependent::Kind::ChangeRequest,
        _ => return None,
    };

    let dependent = TokenDependent {
        kind: kind.into(),
        name: standing.name.clone(),
        flag: standing.flag().to_owned(),
        time: Some(timestamp(standing.time_ms)),
        will_fail: true,
    };
    dependents::warnings(&[dependent]).pop()
}
