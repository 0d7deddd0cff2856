//! Whatever is under way is watched and visible, and every change is told.

use featureops_proto::v1::inbox::item::Kind;
use featureops_proto::v1::{self, decision};
use featureops_text::format::key_of;

use super::edits::has_released_schedules;
use super::{Finding, finding};
use crate::stories::matrix::operations::REASON;
use crate::stories::matrix::step::{Overview, Record, Then, is_under_test};
use crate::stories::matrix::view::{CART, View};

pub fn guardrails_act(record: &Record) -> Vec<Finding> {
    let Some(later) = record
        .later
        .as_ref()
        .filter(|_| record.step.then == Then::Harm)
    else {
        return Vec::new();
    };
    let harmed = |view: &View| {
        view.users()
            .iter()
            .filter(|served| served.variant == "on")
            .count()
    };
    let has_proposed = later
        .view
        .decisions
        .iter()
        .any(|(_, status)| *status == decision::Status::Proposed);
    let has_acted = harmed(&later.view) < harmed(&record.after) || later.view.cart().trip.is_some();
    if has_acted || has_proposed || !is_under_test(&record.after) {
        return Vec::new();
    }
    vec![finding(
        "a harmful variant keeps its users",
        format!("{:?}", later.view.guard_status()),
    )]
}

/// What has not ended, each with the words of which an overview must have one.
fn under_way(view: &View) -> Vec<(&'static str, Vec<&str>)> {
    let mut things = Vec::new();
    things.extend(view.rollout().map(|_| ("a rollout", vec![CART])));
    things.extend(
        view.experiment()
            .map(|experiment| ("an experiment", vec![CART, key_of(&experiment.name)])),
    );
    things.extend(view.campaign().map(|_| ("a campaign", vec![CART])));
    things.extend(
        view.pending_schedules()
            .map(|schedule| ("a schedule", vec![schedule.flag.as_str()])),
    );
    things.extend(
        view.requests
            .iter()
            .map(|request| ("a request", vec![CART, key_of(&request.name)])),
    );
    things.extend(
        view.cart()
            .trip
            .as_ref()
            .map(|_| ("a kill switch", vec![CART])),
    );
    things
}

/// What waits for a person or cannot finish, each with a word that its item in the inbox must have.
fn waiting(view: &View, now_ms: i64) -> Vec<(&'static str, &str)> {
    let mut things = Vec::new();
    let mut add_if =
        |is_waiting: bool, what, word| things.extend(is_waiting.then_some((what, word)));
    let has_users = view.users().iter().any(|served| served.is_in_experiment);
    let is_open = view
        .experiment()
        .is_some_and(|experiment| experiment.enrollment_close_time.is_none());
    add_if(
        is_open && !has_users && !view.may_admit_strangers(),
        "an experiment that no user can enter",
        CART,
    );
    add_if(
        view.cart().trip.is_some() && !view.cart().archived,
        "a kill switch",
        CART,
    );
    add_if(view.cart().rollout_undone, "an undone rollout", CART);
    // The autopilot goes on by itself without a variant that it has removed.
    add_if(view.is_stepped_down(), "a guardrail's reduction", CART);
    let needs_person = |campaign: &v1::Campaign| campaign.needs_approval || campaign.paused_itself;
    add_if(
        view.campaign().is_some_and(needs_person),
        "a campaign that waits",
        CART,
    );
    for request in &view.requests {
        add_if(true, "a request", key_of(&request.name));
    }
    for schedule in &view.schedules {
        let is_overdue = schedule.state() == v1::schedule::State::Pending
            && schedule
                .time
                .is_some_and(|time| time.seconds * 1_000 < now_ms - 30_000);
        add_if(is_overdue, "an overdue schedule", &schedule.flag);
        add_if(
            schedule.state() == v1::schedule::State::Failed,
            "a failed schedule",
            &schedule.flag,
        );
    }
    things
}

fn missing(view: &View, overview: &Overview) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (what, words) in under_way(view) {
        for (place, text) in [("status", &overview.status), ("Home", &overview.home)] {
            if !words.iter().any(|word| text.to_lowercase().contains(word)) {
                findings.push(finding(format!("{place} lacks {what}"), text));
            }
        }
    }

    if view
        .requests
        .iter()
        .any(|request| !request.conflict.is_empty())
        && !overview.status.contains("refresh")
    {
        findings.push(finding(
            "status does not ask to refresh an outdated request",
            &overview.status,
        ));
    }

    let items = overview
        .inbox
        .iter()
        .filter(|item| item.kind() != Kind::Removal);
    let inbox: String = items
        .map(|item| format!("{} {} {}\n", item.name, item.summary, item.detail))
        .collect();
    for (what, word) in waiting(view, overview.now_ms) {
        // What goes on by itself is in `status` only.
        let is_delayed = |line: &str| line.contains(word) && line.contains("keeps its distance");
        if what == "an overdue schedule" && overview.status.lines().any(is_delayed) {
            continue;
        }
        if !inbox.to_lowercase().contains(word) {
            findings.push(finding(
                format!("the inbox lacks {what}"),
                format!("{inbox}\n{}", overview.status),
            ));
        }
    }
    findings
}

pub fn visible(record: &Record) -> Vec<Finding> {
    let now = record
        .overview
        .iter()
        .map(|overview| (&record.after, overview));
    let later = record
        .later
        .iter()
        .filter_map(|later| Some((&later.view, later.overview.as_ref()?)));
    now.chain(later)
        .flat_map(|(view, overview)| missing(view, overview))
        .collect()
}

/// Whether these tasks of the node have made all of a flag's new versions.
fn is_only_by(tasks: &[&str], history: &str) -> bool {
    let versions_by = |task: &&str| {
        let principal = format!(r#""kind":"SYSTEM","id":"{task}""#);
        history.matches(principal.as_str()).count()
    };
    tasks.iter().map(versions_by).sum::<usize>() == history.matches("flagVersion").count()
}

/// Whether a flag's only new versions are those of a guardrail that has paused it meanwhile. They are told in the guard's name.
fn is_guards_work(record: &Record, history: &str) -> bool {
    let has_decided = record.after.decisions.len() > record.before.decisions.len();
    let has_paused = has_decided && record.after.is_held();
    has_paused && is_only_by(&["guard", "clock"], history)
}

pub fn told(record: &Record) -> Vec<Finding> {
    let mut findings = Vec::new();
    // A schedule applies in the name of its author, with the reason that it was given.
    let has_released = has_released_schedules(record);
    let schedulers: Vec<_> = record
        .before
        .pending_schedules()
        .filter_map(|schedule| schedule.author.as_ref())
        .collect();
    for told in &record.told {
        let flag = told.flag;
        if told
            .history
            .as_deref()
            .is_some_and(|history| is_guards_work(record, history))
        {
            continue;
        }
        // A freeze or a prerequisite stops a ramp without editing its flag. The stop is told in the clock's name.
        let is_clocks_work = told
            .history
            .as_deref()
            .is_some_and(|history| is_only_by(&["clock"], history));
        let places = [
            ("history", told.history.as_ref()),
            ("audit log", Some(&told.audit)),
        ];
        for (place, text) in places
            .into_iter()
            .filter_map(|(place, text)| Some((place, text?)))
        {
            // What is approved applies in the name of whoever proposed it.
            let is_scheduled = has_released
                && schedulers
                    .iter()
                    .any(|principal| text.contains(&principal.id));
            let author = match record.step.operation.name {
                "approve-request" => "colleague",
                "approve-campaign" => "campaign",
                // A campaign starts its first round in its own name.
                "campaign" | "resume-campaign" if place == "history" && !text.contains("HUMAN") => {
                    "campaign"
                }
                _ => record.actor.name(),
            };
            if is_scheduled || is_clocks_work {
                continue;
            }
            if !text.contains(author) {
                findings.push(finding(
                    format!("the {place} of {flag} lacks the author"),
                    text,
                ));
            } else if record.answer.has_reason && !text.contains(REASON) {
                findings.push(finding(
                    format!("the {place} of {flag} lacks the reason"),
                    text,
                ));
            }
        }
        if told.deliveries == Some(0) {
            findings.push(finding(format!("the webhook of {flag} heard nothing"), ""));
        }
    }
    findings
}
