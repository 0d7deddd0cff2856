//! A team's rules bind at every door. They are judged by a write's effect, whatever its kind.

use featureops_proto::v1;
use featureops_state::traffic::Hold;
use featureops_text::format::key_of;

use super::edits::{changed, has_released_schedules, moved};
use super::exceptions::is_redrawn;
use super::{Finding, finding};
use crate::stories::matrix::crowd::User;
use crate::stories::matrix::step::{Record, Then};
use crate::stories::matrix::view::{CART, View};
use crate::stories::matrix::world::Actor;

/// The users who get another variant than `off`, and did not get it before, unless `may_move` allows that.
fn exposed(before: &View, after: &View, may_move: impl Fn(&User) -> bool) -> Vec<Finding> {
    moved(before, after, |flag, user| {
        flag.starts_with("staging")
            || may_move(user)
            || ["off", ""].contains(&after.served[flag][user.number].variant)
    })
}

/// What will reach more users later, without anyone's doing.
fn started(before: &View, after: &View) -> Vec<Finding> {
    let growth = |view: &View| view.cart().autonomy.unwrap_or_default().growth;
    let is_running = |view: &View| {
        view.experiment()
            .is_some_and(|experiment| experiment.state() == v1::experiment::State::Running)
    };
    let events = [
        (growth(after) > growth(before), "the autonomy rose"),
        (
            after.pending_schedules().count() > before.pending_schedules().count(),
            "a change was scheduled",
        ),
        (
            after.rollout().is_some() && before.rollout().is_none(),
            "a rollout started",
        ),
        (
            is_running(after) && !is_running(before),
            "an experiment started",
        ),
        (
            after.campaign().is_some() && before.campaign().is_none(),
            "a campaign started",
        ),
    ];
    let happened = events.into_iter().filter(|(has_happened, _)| *has_happened);
    happened.map(|(_, what)| finding(what, "")).collect()
}

pub fn approval(record: &Record) -> Vec<Finding> {
    // Whoever approves is the second person, and so is whoever lets a colleague's schedule run.
    let is_second =
        record.step.operation.name.starts_with("approve-") || has_released_schedules(record);
    if record.actor != Actor::Alone || is_second {
        return Vec::new();
    }
    let before = &record.before;
    let after = record.last_view();
    let mut findings = exposed(before, after, |user| is_redrawn(before, after, user));
    findings.extend(started(before, after));
    let served: Vec<_> = after.users().iter().map(|served| served.variant).collect();
    findings.extend(changed(before, after, |path| {
        path.strip_prefix("flags/cart/variants/")
            .is_none_or(|variant| !served.contains(&variant))
    }));
    findings
}

pub fn can_be_requested(record: &Record) -> Vec<Finding> {
    // A request may be refused for what is wrong with its command, once approval no longer stands in the way.
    let is_unsupported =
        |text: &str| text.contains("part of a change request") || text.contains("needs approval");
    let refused = record
        .request
        .iter()
        .filter(|answer| !answer.is_done && is_unsupported(&answer.text));
    refused
        .map(|answer| finding("the request was refused", &answer.text))
        .collect()
}

/// Whether a metric is one that the team's flag uses.
fn is_used(view: &View, metric: &str) -> bool {
    let of_experiment = |experiment: &v1::Experiment| {
        experiment.primary_metric == metric
            || experiment
                .guardrails
                .iter()
                .any(|guardrail| guardrail.metric == metric)
    };
    let of_rollout =
        |rollout: &v1::Rollout| rollout.guardrails.iter().any(|rule| rule.metric == metric);
    view.experiment().is_some_and(of_experiment)
        || view.rollout().is_some_and(of_rollout)
        || view
            .campaign()
            .is_some_and(|campaign| campaign.primary_metric == metric)
}

pub fn teams(record: &Record) -> Vec<Finding> {
    if record.actor != Actor::Outsider {
        return Vec::new();
    }
    let before = &record.before;
    let after = record.last_view();
    let mut findings = moved(before, after, |_, _| false);
    findings.extend(changed(before, after, |path| {
        let mut parts = path.split('/');
        match (parts.next().unwrap(), parts.next().unwrap()) {
            ("flags" | "staging", key) => key == "extra",
            ("segments", key) => key == "spare",
            ("metrics", key) => !is_used(before, key),
            _ => false,
        }
    }));

    let states = |view: &View| {
        let experiments = view
            .experiments
            .iter()
            .map(|experiment| (experiment.name.clone(), experiment.state));
        let campaigns = view.campaigns.iter().map(|campaign| {
            (
                campaign.name.clone(),
                campaign.state + 10 * i32::from(campaign.needs_approval),
            )
        });
        let rollouts = view
            .last_rollout
            .iter()
            .map(|rollout| (rollout.name.clone(), rollout.state));
        let schedules = view
            .schedules
            .iter()
            .map(|schedule| (schedule.name.clone(), schedule.state));
        let requests = view
            .requests
            .iter()
            .map(|request| (request.name.clone(), request.state));
        let decisions = view
            .decisions
            .iter()
            .map(|(name, status)| (name.clone(), *status as i32));
        let all = experiments
            .chain(campaigns)
            .chain(rollouts)
            .chain(schedules)
            .chain(requests)
            .chain(decisions);
        all.map(|(name, state)| (key_of(&name).to_owned(), state))
            .collect::<Vec<_>>()
    };
    if states(before) != states(after) {
        let evidence = format!("from {:?} to {:?}", states(before), states(after));
        findings.push(finding("something under way was steered", evidence));
    }
    findings
}

/// In a freeze, in a guardrail's pause, after a rollback and while one is proposed, only a person's command gives `cart` to more users.
pub fn pause(record: &Record) -> Vec<Finding> {
    let is_paused = |view: &View| {
        let cart = view.cart();
        let awaits_person = [Hold::Proposal, Hold::LeftPause]
            .iter()
            .any(|hold| view.holds.contains(hold));
        let is_rolled_back = cart.trip.is_some() || cart.rollout_undone;
        view.is_frozen() || view.is_held() || is_rolled_back || awaits_person
    };
    let start = match record.actor {
        Actor::Agent => &record.before,
        Actor::Author if record.step.then == Then::Wait => &record.after,
        _ => return Vec::new(),
    };
    if !is_paused(start) {
        return Vec::new();
    }
    let mut findings = exposed(start, record.last_view(), |_| false);
    findings.retain(|found| found.cause.contains(CART));
    if start.is_frozen() && !start.is_held() {
        findings
            .iter_mut()
            .for_each(|found| found.cause += " in a freeze");
    }
    findings
}
