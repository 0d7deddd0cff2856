//! A write names what it disturbs, and one that disturbs nothing shows no warning.

use featureops_proto::v1;
use featureops_state::traffic::Hold;

use super::{Finding, finding};
use crate::stories::matrix::crowd::{CROWD, Users};
use crate::stories::matrix::doors::Door;
use crate::stories::matrix::operations::Subject;
use crate::stories::matrix::step::Record;
use crate::stories::matrix::view::View;
use crate::stories::matrix::world::Actor;

const ENROLLED_USERS_MOVE: &str = "enrolled users move";

struct Disturbance {
    subject: Subject,
    what: &'static str,
    /// An answer names it if it has one of these.
    words: &'static [&'static str],
}

const fn words_for(subject: Subject) -> &'static [&'static str] {
    match subject {
        Subject::Rollout => &["rollout"],
        Subject::Experiment => &["experiment", "cart-test"],
        Subject::Campaign => &["campaign"],
        Subject::Guardrail => &["guardrail"],
        // Moving an end cancels its schedule, and creates another.
        Subject::Schedule => &["schedule", "launch", "will fail", "move the end"],
        Subject::Request => &["request", "refresh"],
    }
}

#[derive(Default)]
struct Disturbances(Vec<Disturbance>);

impl Disturbances {
    fn add_if(&mut self, has_happened: bool, subject: Subject, what: &'static str) {
        let words = words_for(subject);
        self.0.extend(has_happened.then_some(Disturbance {
            subject,
            what,
            words,
        }));
    }

    fn of_rollout(&mut self, before: &View, after: &View) {
        let Some(old) = before.rollout() else { return };
        let Some(new) = after
            .rollout()
            .filter(|new| new.start_time == old.start_time)
        else {
            return self.add_if(true, Subject::Rollout, "the rollout ends");
        };
        self.add_if(
            new.stage_time != old.stage_time,
            Subject::Rollout,
            "the rollout's stage starts again",
        );
        self.add_if(
            has_new_value(before, after),
            Subject::Rollout,
            "the rollout's variant gets another value",
        );
        let is_split = |view: &View| {
            view.users()
                .iter()
                .any(|served| served.reason == v1::Reason::Split)
        };
        self.add_if(
            is_split(before)
                && !is_split(after)
                && (!after.may_admit_strangers() || !after.is_serving()),
            Subject::Rollout,
            "the rollout reaches nobody",
        );
    }

    fn of_experiment(&mut self, before: &View, after: &View) {
        let Some(old) = before.experiment() else {
            return;
        };
        let mut add_if = |has_happened, what| self.add_if(has_happened, Subject::Experiment, what);
        let Some(new) = after.experiment().filter(|new| new.name == old.name) else {
            return add_if(true, "the experiment ends");
        };

        let phase = |experiment: &v1::Experiment| {
            experiment
                .allocation
                .as_ref()
                .map(|allocation| allocation.generation)
        };
        add_if(
            phase(old) != phase(new),
            "the experiment starts a new phase",
        );
        add_if(
            has_new_value(before, after),
            "a variant of the experiment gets another value",
        );
        let enrolled = CROWD
            .iter()
            .filter(|user| user.is_active() && before.users()[user.number].is_in_experiment);
        let mut enrolled = enrolled.map(|user| user.number);
        add_if(
            enrolled.any(|user| before.users()[user].variant != after.users()[user].variant),
            ENROLLED_USERS_MOVE,
        );
        let has_audience = |view: &View| {
            view.cart()
                .rules
                .iter()
                .any(|rule| rule.id.starts_with("outside-"))
        };
        add_if(
            before.keeps_history && !after.keeps_history && !old.added_metrics.is_empty(),
            "the experiment loses a metric",
        );
        if has_audience(before) && !has_audience(after) {
            self.0.push(Disturbance {
                subject: Subject::Experiment,
                what: "the experiment loses its audience",
                words: &["to its audience"],
            });
        }
    }

    fn of_guardrails(&mut self, before: &View, after: &View) {
        let goes_on = after.rollout().is_some() || after.experiment().is_some();
        let has_undone = after.cart().rollout_undone && !before.cart().rollout_undone;
        let can_grow = goes_on && after.is_serving() && !has_undone;
        let is_lifted = before.is_reduced() && !after.is_reduced() && can_grow;
        self.add_if(is_lifted, Subject::Guardrail, "a guardrail's pause ends");
        let may_act = |view: &View| {
            view.guard_status()
                .is_some_and(|status| status.autonomy() >= v1::AutonomyLevel::A2Recommend)
        };
        self.add_if(
            may_act(before) && !may_act(after) && goes_on,
            Subject::Guardrail,
            "the guardrails may no longer act",
        );
    }

    fn of_schedules(&mut self, before: &View, after: &View) {
        let is_dropped = |pending: &v1::Schedule| {
            let mut schedules = after.schedules.iter();
            schedules.any(|schedule| {
                schedule.name == pending.name && schedule.state() == v1::schedule::State::Cancelled
            })
        };
        self.add_if(
            before.pending_schedules().any(is_dropped),
            Subject::Schedule,
            "a schedule is cancelled",
        );
        if before
            .pending_schedules()
            .any(|pending| pending.flag == "wallet" && is_dropped(pending))
        {
            self.0.push(Disturbance {
                subject: Subject::Request,
                what: "another flag's schedule is cancelled",
                words: &["wallet"],
            });
        }

        let failures = |view: &View| {
            view.timeline
                .iter()
                .filter(|step| !step.failure.is_empty())
                .count()
        };
        // A round that a campaign starts afterwards is an automatic decision.
        let has_new_round = after.campaign().is_some()
            && before.experiment().is_none()
            && after.experiment().is_some();
        self.add_if(
            failures(after) > failures(before) && !has_new_round,
            Subject::Schedule,
            "a schedule will fail",
        );
        let frozen = |view: &View| {
            let starts = view
                .pending_schedules()
                .filter(|schedule| !schedule.intent.iter().any(|intent| intent.is_end));
            starts
                .filter(|schedule| view.frozen_schedules.contains(&schedule.name))
                .count()
        };
        if frozen(after) > frozen(before) {
            let words: &[&str] = if after.holds.contains(&Hold::Restore) {
                &["backup", "freeze", "will fail"]
            } else if before.is_frozen() {
                &["freeze", "will fail"]
            } else {
                words_for(Subject::Schedule)
            };
            self.0.push(Disturbance {
                subject: Subject::Schedule,
                what: "a freeze holds a schedule",
                words,
            });
        }
    }
}

fn has_new_value(before: &View, after: &View) -> bool {
    let value = |view: &View, variant: &str| view.cart().variants.get(variant).cloned();
    ["on", "off"]
        .into_iter()
        .any(|variant| value(before, variant) != value(after, variant))
}

fn disturbances(before: &View, after: &View) -> Vec<Disturbance> {
    let mut found = Disturbances::default();
    found.of_rollout(before, after);
    found.of_experiment(before, after);
    found.of_guardrails(before, after);
    found.of_schedules(before, after);
    let has_stopped = before.has_active_campaign() && !after.has_active_campaign();
    found.add_if(has_stopped, Subject::Campaign, "the campaign stops");
    found.0
}

pub fn named(record: &Record) -> Vec<Finding> {
    if !record.answer.is_done || record.actor != Actor::Author {
        return Vec::new();
    }
    let dry_run = record
        .dry_run
        .iter()
        .map(|dry_run| ("the dry run", &dry_run.answer));
    let mut findings = Vec::new();
    for disturbance in disturbances(&record.before, &record.after) {
        let operation = record.step.operation;
        let names_the_user =
            matches!(operation.users, Users::One(_)) && disturbance.what == ENROLLED_USERS_MOVE;
        if operation.steers.contains(&disturbance.subject) || names_the_user {
            continue;
        }
        let mut answers = [("the answer", &record.answer)]
            .into_iter()
            .chain(dry_run.clone());
        let is_named = |text: &str| {
            disturbance
                .words
                .iter()
                .any(|word| text.to_lowercase().contains(word))
        };
        if let Some((place, answer)) = answers.find(|(_, answer)| !is_named(&answer.text)) {
            findings.push(finding(
                format!("{}, and {place} does not say so", disturbance.what),
                &answer.text,
            ));
        }
    }
    findings
}

/// An unconfirmed write changes nothing, a stop needs no confirmation, and a write that spoils an experiment needs one.
pub fn confirmed(record: &Record) -> Vec<Finding> {
    const STOPS: [&str; 6] = [
        "flag off",
        "trip",
        "alarm",
        "freeze add",
        "unit erase",
        "rollout cancel",
    ];
    let Record {
        step,
        before,
        after,
        ..
    } = record;

    // At the other doors, time passes or a colleague edits before the first attempt.
    let doors = [
        Door::Command,
        Door::Request,
        Door::LaterChange,
        Door::Schedule,
    ];
    if record.actor != Actor::Author || !doors.contains(&step.door) {
        return Vec::new();
    }

    let Some([untouched, refused]) = &record.unconfirmed else {
        let goes_on = before.experiment().is_some() && after.experiment().is_some();
        let is_spoilt = step.door == Door::Command && goes_on && has_new_value(before, after);
        let cause = "a variant of the experiment gets another value without it";
        return Vec::from_iter(is_spoilt.then(|| finding(cause, &record.answer.text)));
    };

    let mut findings = Vec::new();
    if untouched != refused {
        let fields = untouched.changed_fields(refused);
        findings.push(finding(
            "the refused write changed the state",
            format!("{fields:?}"),
        ));
    }
    if STOPS
        .iter()
        .any(|stop| step.operation.command.starts_with(stop))
    {
        findings.push(finding("a stop was refused", &record.answer.text));
    }
    findings
}

/// Whether a warning names a freeze or a limit that really is in the way of what the write has started.
fn names_an_obstacle(before: &View, after: &View, warning: &str) -> bool {
    let frozen = |view: &View| view.frozen_schedules.len() + view.frozen_releases.len();
    let is_delayed = frozen(after) > frozen(before);
    let is_restored = after.holds.contains(&Hold::Restore);
    let names_the_hold = warning.contains("freeze") || (is_restored && warning.contains("backup"));

    let limit = after.oversight.limits.unwrap_or_default().protection();
    let is_limited =
        limit != v1::AutonomyLevel::Unspecified && limit < v1::AutonomyLevel::A3Guarded;
    let has_started = !before.has_automation() && after.has_automation();

    (is_delayed && names_the_hold)
        || (has_started && is_limited && warning.contains("protection level"))
}

/// A write is healthy if it changes nothing but labels, or if it is an everyday edit of a flag on which nothing else rests.
pub fn no_false_warning(record: &Record) -> Vec<Finding> {
    const LABELS: [&str; 5] = ["/owner", "/description", "/tags", "/unit", "/team"];
    let Record { before, after, .. } = record;
    let changed = before.changed_fields(after);
    let is_label = |path: &String| {
        LABELS.iter().any(|label| path.contains(label)) && !path.contains("unitCount")
    };
    // An experiment has no fields here, so its start may show only as the description of its new layer.
    let starts_experiment =
        after.experiments.len() > before.experiments.len() && after.experiment().is_some();
    let is_relabelling = !changed.is_empty() && changed.keys().all(is_label) && !starts_experiment;
    let operation = record.step.operation;
    let cart = before.cart();
    let has_simple_rules = cart.targeting.is_empty()
        && cart.rules.iter().all(|rule| rule.conditions.len() <= 1)
        && !before.has_ramp();
    let is_plain = has_simple_rules && cart.prerequisites.is_empty() && before.holdouts.is_empty();
    let is_idle = !before.has_automation() && before.requests.is_empty() && before.is_serving();
    let is_first_release = cart.flag_version == 1
        && !operation.command.starts_with("segment")
        && matches!(operation.users, Users::Country(_) | Users::EveryoneElse);
    let is_everyday = operation.share.is_some()
        || operation.command.starts_with("flag force")
        || is_first_release;
    let is_ordinary = is_plain && is_idle && is_everyday;
    if !record.answer.is_done || !(is_relabelling || is_ordinary) {
        return Vec::new();
    }

    let review = record
        .dry_run
        .as_ref()
        .and_then(|dry_run| dry_run.review.as_ref());
    let printed = record
        .answer
        .stderr
        .lines()
        .filter(|line| line.starts_with("warning"));
    let warnings = printed.chain(
        review
            .iter()
            .flat_map(|review| &review.warnings)
            .map(String::as_str),
    );
    let beginning = |warning: &str| Vec::from_iter(warning.split(' ').take(6)).join(" ");
    warnings
        .filter(|warning| !names_an_obstacle(before, after, warning))
        .map(|warning| finding(beginning(warning), warning))
        .collect()
}
