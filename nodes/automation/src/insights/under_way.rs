//! Everything under way in an environment, each with the one thing that a person should know about it.
//!
//! This starts from the state's standings, and adds what is too costly to compute at every write: an experiment's
//! result, what JsonLogic leaves to an experiment, and how a flag's schedules will turn out.

use std::collections::{BTreeMap, BTreeSet};

use featureops_core::targeting::timeline::Timeline;
use featureops_evaluation::flagd::always_decides;
use featureops_proto::internal::cut::Cut;
use featureops_proto::log::ChangeRecord;
use featureops_proto::unix_ms;
use featureops_state::State;
use featureops_state::standing::{Progress, Reason, Standing, Subject};
use featureops_state::traffic::Hold;
use featureops_text::format::key_of;
use featureops_text::internal::pause;

use super::attention::{self, Problem};
use super::standing_text::{self, command, environment};
use crate::guard::{health, rollout};
use crate::tasks::precondition;

const MAX_DIGEST_LINES: usize = 20;

/// Something under way.
#[derive(Debug, Clone)]
pub struct Entry {
    pub standing: Standing,
    /// `None` if it progresses, and nothing is the matter.
    pub concern: Option<Concern>,
}

/// The worst that is the matter with something under way.
#[derive(Debug, Clone)]
pub struct Concern {
    pub progress: Progress,
    pub code: &'static str,
    /// A clause that can follow `because`.
    pub cause: String,
    /// It needs a person, and no other item of the inbox asks for the same step.
    pub is_for_inbox: bool,
    /// The heading of its item in the inbox.
    pub summary: String,
    pub detail: String,
    pub next_step: String,
    /// The time of its item in the inbox, or 0.
    pub time_ms: i64,
}

const fn verb(progress: Progress) -> &'static str {
    match progress {
        Progress::Progresses => "is under way",
        Progress::Delayed => "is delayed",
        Progress::Waits => "waits",
        Progress::CannotFinish => "cannot finish",
    }
}

impl Entry {
    #[must_use]
    pub fn progress(&self) -> Progress {
        self.concern
            .as_ref()
            .map_or(Progress::Progresses, |concern| concern.progress)
    }

    /// Its standing in one sentence.
    #[must_use]
    pub fn sentence(&self) -> String {
        let subject = standing_text::subject(&self.standing);
        let verb = verb(self.progress());
        match (&self.concern, self.standing.subject) {
            (None, _) => format!("{subject} {verb}."),
            (Some(concern), Subject::KillSwitch | Subject::Freeze) => as_sentence(&concern.cause),
            (Some(concern), _) => format!("{subject} {verb}: {}.", concern.cause),
        }
    }
}

impl Concern {
    fn new(
        standing: &Standing,
        progress: Progress,
        code: &'static str,
        cause: String,
        next_step: String,
    ) -> Self {
        let subject = match standing.subject {
            Subject::Experiment => key_of(&standing.name).to_owned(),
            _ => standing_text::subject(standing),
        };

        Self {
            progress,
            code,
            is_for_inbox: progress >= Progress::Waits,
            summary: format!("{subject} {}", verb(progress)),
            detail: as_sentence(&cause),
            cause,
            next_step,
            time_ms: standing.time_ms,
        }
    }
}

/// A clause as a sentence. One that starts with a flag's key is not capitalized.
fn as_sentence(clause: &str) -> String {
    let starts_with_word = ["a ", "all ", "flag ", "it ", "its ", "rule ", "the "]
        .iter()
        .any(|word| clause.starts_with(word));

    let mut sentence = format!("{}.", clause.trim_end_matches('.'));
    if starts_with_word && let Some(first) = sentence.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    sentence
}

/// Whether the kill switch, the undone rollout, the restore or the proposal has the item in the inbox.
/// A schedule that has missed its time has its own.
fn is_listed_elsewhere(standing: &Standing, reason: &Reason) -> bool {
    match reason {
        Reason::Held { by, .. } => match by.hold {
            Hold::KillSwitch => standing.subject != Subject::KillSwitch,
            Hold::Rollback => standing.subject != Subject::Rollout,
            Hold::Restore => standing.subject != Subject::Freeze,
            hold => hold == Hold::Proposal,
        },
        Reason::Proposal { .. } => true,
        _ => false,
    }
}

/// The worst reason. Among equals, harm comes first, and then one that asks for a step of its own.
/// A proposal that the result rules out is none.
fn leading_reason<'a>(state: &State, standing: &'a Standing) -> Option<&'a Reason> {
    let stands = |reason: &&Reason| match reason {
        Reason::Proposal { .. } => state
            .flag_decisions(environment(standing), standing.flag())
            .any(|decision| attention::awaits_approval(state, decision)),
        // An idle campaign may also be resting, or be about to test an earlier variant again.
        Reason::OutOfVariants => {
            crate::campaigns::describe(state, environment(standing), key_of(&standing.name))
                .is_some_and(|campaign| campaign.needs_variants)
        }
        _ => !reason.is_about_history(),
    };

    standing.reasons.iter().filter(stands).min_by_key(|reason| {
        (
            std::cmp::Reverse(reason.progress()),
            !matches!(reason, Reason::HarmRecorded { .. }),
            is_listed_elsewhere(standing, reason),
        )
    })
}

fn of_reason(state: &State, standing: &Standing, reason: &Reason) -> Concern {
    let mut concern = Concern::new(
        standing,
        reason.progress(),
        reason.code(),
        standing_text::cause(standing, reason),
        standing_text::next_step(standing, reason),
    );
    concern.is_for_inbox &= !is_listed_elsewhere(standing, reason);

    // The item's own page is the next step of a review.
    if *reason == Reason::NeedsApproval {
        concern.next_step.clear();
    }
    if concern.is_for_inbox {
        add_evidence(state, standing, reason, &mut concern);
    }
    concern
}

/// Words an item of the inbox with what the records say about it.
fn add_evidence(
    state: &State,
    standing: &Standing,
    reason: &Reason,
    concern: &mut Concern,
) -> Option<()> {
    let environment = environment(standing);
    let flag = standing.flag();
    let id = key_of(&standing.name);

    match (standing.subject, reason) {
        (Subject::KillSwitch, _) => {
            concern.summary = format!("{flag} serves its safe variant");
            let trip = state.flag(environment, flag)?.trip?;
            concern.detail = crate::guard::names::Names::new(state, environment).trip_reason(&trip);
        }
        (_, Reason::HarmRecorded { .. } | Reason::CutShort { .. }) => {}
        _ if reason.is_about_history() => concern.summary = format!("{id} will lose its history"),
        (Subject::Rollout, Reason::NoUsers(_)) => {
            concern.summary = format!("The rollout of {flag} reaches no user");
        }
        (Subject::Rollout, _) => {
            if reason.hold() == Some(Hold::Rollback) {
                concern.summary = format!("The rollout of {flag} was undone");
            }
            concern.time_ms = unix_ms(&state.rollout(environment, flag)?.stage_time?);
            concern.detail = rollout::stalled(state, environment, flag)?;
        }
        (Subject::Experiment, Reason::Paused) => {
            let experiment = state.experiment(environment, id)?;
            concern.summary = format!("{id} is paused");
            concern.detail = pause::who_is_served(&experiment, str::to_owned);
        }
        (Subject::Experiment, Reason::VariantsEdited) => {
            concern.summary = format!("{id} {}", Problem::Blocked.code_and_words().1);
        }
        (_, Reason::GuardrailsBlind) => {
            let plan = state.guard_plan(environment, flag)?;
            let problem =
                health::named_summary(state, environment, &health::of_flag(state, &plan)?.value)?;
            concern.detail = format!("A guardrail cannot judge it: {problem}");
        }
        (Subject::Campaign, Reason::NeedsApproval) => {
            concern.summary = format!("Review new variants for {flag}");
            concern.detail.clear();
        }
        (Subject::Campaign, Reason::Interrupted { cause }) => {
            concern.summary = format!("The campaign on {flag} cannot go on");
            concern.detail = featureops_text::stored::display(cause);
        }
        (Subject::Campaign, Reason::OutOfVariants) => {
            concern.summary = format!("The campaign on {flag} has run out of variants");
            "It keeps serving its best one. Add variants of your own, or end it."
                .clone_into(&mut concern.detail);
        }
        (Subject::Request, _) => {
            let request = state
                .stored::<ChangeRecord>(environment, id)?
                .value
                .request?;
            if *reason == Reason::NeedsApproval {
                let author = request.author.unwrap_or_default().id;
                concern.detail = format!("{author}: {}", request.reason);
            }
            concern.summary = request.review?.summary.trim_end_matches('.').to_owned();
        }
        _ => {}
    }
    Some(())
}

/// The concern of an experiment or a campaign whose flag's JsonLogic answers for every user.
fn of_targeting(state: &State, standing: &Standing) -> Option<Concern> {
    let environment = environment(standing);
    let flag = standing.flag();
    let targeting = state.flag(environment, flag)?.targeting;

    always_decides(&targeting, &state.environment(environment)).then(|| {
        Concern::new(
            standing,
            Progress::CannotFinish,
            "no_users",
            format!(
                "the JsonLogic targeting of {flag} takes every user first, so no user can enter"
            ),
            "Remove the targeting, or make it return null for the users who should enter."
                .to_owned(),
        )
    })
}

/// The concern of a rollout that waits for an incident, which has the item in the inbox.
fn of_incident(state: &State, standing: &Standing) -> Option<Concern> {
    let number = rollout::holding_incident(state, environment(standing), standing.flag())?;
    let cause = format!("incident {number} is open");
    Some(Concern {
        is_for_inbox: false,
        ..Concern::new(standing, Progress::Waits, "incident", cause, String::new())
    })
}

fn of_result(state: &State, standing: &Standing) -> Option<Concern> {
    let id = key_of(&standing.name);
    let (problem, detail) = attention::of(state, environment(standing), id)?;
    let (code, words) = problem.code_and_words();
    let next_step = match problem {
        Problem::Winner(variant) if !standing.flags.is_empty() => {
            let ship = command(standing, &format!("experiment stop {id} --ship {variant}"));
            format!("To ship it, run {ship}.")
        }
        Problem::AwaitsLoad => format!("Run {}.", command(standing, "event load")),
        _ => String::new(),
    };

    Some(Concern {
        summary: format!("{id} {words}"),
        detail,
        ..Concern::new(
            standing,
            Progress::Waits,
            code,
            format!("it {words}"),
            next_step,
        )
    })
}

/// Why pending schedules will fail if nobody edits their flag until then, by the schedule's name.
fn foreseen_failures(
    state: &State,
    environment: &str,
    all: &[Standing],
) -> BTreeMap<String, String> {
    let flags: BTreeSet<&str> = all
        .iter()
        .filter(|standing| standing.subject == Subject::Schedule)
        .map(Standing::flag)
        .collect();

    flags
        .into_iter()
        .filter_map(|flag| Timeline::of(state, environment, flag))
        .flatten()
        .filter_map(|step| {
            let violation = precondition::violation(&step.schedule, &step.before);
            let failure = violation.map(str::to_owned).or(step.failure)?;
            Some((step.schedule.name, failure))
        })
        .collect()
}

fn of_failure(standing: &Standing, failure: &str) -> Concern {
    let cancel = command(
        standing,
        &format!("schedule cancel {}", key_of(&standing.name)),
    );
    Concern::new(
        standing,
        Progress::CannotFinish,
        "will_fail",
        format!("it will fail, because {failure}"),
        format!("Cancel it with {cancel}."),
    )
}

fn concern(
    state: &State,
    standing: &Standing,
    failures: &BTreeMap<String, String>,
) -> Option<Concern> {
    let reason = leading_reason(state, standing);
    let computed = match (standing.subject, reason) {
        (_, Some(reason)) if reason.progress() == Progress::CannotFinish => None,
        (_, Some(Reason::HarmRecorded { .. })) => None,
        (Subject::Experiment, Some(reason))
            if *reason == Reason::Paused || reason.hold() == Some(Hold::KillSwitch) =>
        {
            None
        }
        (Subject::Rollout, _) if standing.progress() < Progress::Waits => {
            of_incident(state, standing)
        }
        (Subject::Experiment, _) => {
            of_targeting(state, standing).or_else(|| of_result(state, standing))
        }
        (Subject::Campaign, _) => of_targeting(state, standing),
        (Subject::Schedule, _) => failures
            .get(&standing.name)
            .map(|failure| of_failure(standing, failure)),
        _ => None,
    };

    let other = computed.or_else(|| Some(of_reason(state, standing, reason?)));

    // The item of a pause says that guardrails keep acting, so it must tell of one that cannot see.
    let blindness = standing
        .reasons
        .iter()
        .filter(|_| standing.subject == Subject::Experiment && reason == Some(&Reason::Paused))
        .find(|found| **found == Reason::GuardrailsBlind)
        .map(|found| of_reason(state, standing, found));

    standing
        .reasons
        .iter()
        .filter(|reason| reason.is_about_history())
        .map(|reason| of_reason(state, standing, reason))
        .chain(other)
        .chain(blindness)
        .reduce(joined)
}

/// One concern that leads with the worse of two, and also tells the other if that needs a person.
fn joined(first: Concern, second: Concern) -> Concern {
    let (mut worse, other) = if second.progress > first.progress {
        (second, first)
    } else {
        (first, second)
    };

    if other.is_for_inbox {
        worse.is_for_inbox = true;
        worse.detail = format!("{} Also, {}. {}", worse.detail, other.summary, other.detail);
        worse.next_step = format!("{} {}", worse.next_step, other.next_step)
            .trim()
            .to_owned();
    }
    worse
}

/// Leaves one item in the inbox where a campaign and its running round are stopped by the same thing.
fn merge_rounds(entries: &mut [Entry]) {
    let of_campaigns: BTreeSet<(String, &str)> = entries
        .iter()
        .filter(|entry| entry.standing.subject == Subject::Campaign)
        .filter_map(|entry| {
            Some((
                entry.standing.flag().to_owned(),
                entry.concern.as_ref()?.code,
            ))
        })
        .collect();

    for Entry { standing, concern } in entries {
        if let Some(concern) = concern
            && standing.subject == Subject::Experiment
            && concern.progress == Progress::CannotFinish
        {
            concern.is_for_inbox =
                !of_campaigns.contains(&(standing.flag().to_owned(), concern.code));
        }
    }
}

/// What is under way in an environment. With a `prefix`, only what is wholly about flags whose keys start with it.
#[must_use]
pub fn entries(state: &State, environment: &str, prefix: &str) -> Vec<Entry> {
    let mut standings = state.standings(environment);
    standings.retain(|Standing { flags, .. }| {
        prefix.is_empty()
            || (!flags.is_empty() && flags.iter().all(|flag| flag.starts_with(prefix)))
    });
    for standing in &mut standings {
        standing.hide_other_flags(prefix);
    }

    state.add_size_reasons(standings.iter_mut());

    let failures = foreseen_failures(state, environment, &standings);
    let mut entries: Vec<Entry> = standings
        .into_iter()
        .map(|standing| Entry {
            concern: concern(state, &standing, &failures),
            standing,
        })
        .collect();

    merge_rounds(&mut entries);
    entries
}

/// A sentence for each thing that needs a person, the worst first. The digest counts approvals by itself.
#[must_use]
pub fn digest_lines(entries: &[Entry]) -> Vec<String> {
    let is_stalled =
        |concern: &Concern| concern.is_for_inbox && concern.code != Reason::NeedsApproval.code();
    let mut stalled: Vec<&Entry> = entries
        .iter()
        .filter(|entry| entry.concern.as_ref().is_some_and(is_stalled))
        .collect();
    stalled.sort_by_key(|entry| std::cmp::Reverse(entry.progress()));

    let (shown, more) = Cut::new(stalled, MAX_DIGEST_LINES).into_parts();
    shown
        .into_iter()
        .map(Entry::sentence)
        .chain((more > 0).then(|| format!("The inbox has {more} more.")))
        .collect()
}
