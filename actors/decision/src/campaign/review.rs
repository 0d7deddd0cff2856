//! When a round ends without a winner.
//!
//! A sample is measured by the standard error of a lift, which reflects both the traffic and the conversion rate. A round
//! ends when every variant is out, or at its full length. A variant can be out in three ways:
//!
//! - *Dropped*: the allocation found it hopeless, as under `--autopilot`.
//! - *Screened out*: its lead so far is too small to reach a verdict. This is quick, and may rest on an early reading.
//! - *Futile*: users who have had time to convert rule out the lift that the full round could prove.
//!
//! None is a verdict, so ending a round never causes a false promotion.

use featureops_proto::unix_ms;
use featureops_proto::v1::arm_decision::Verdict;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::{Campaign, CampaignLift, CampaignRound, DecisionInputs};

use super::lift::{self, lead};
use super::step::{Next, Step, wait, wait_until};
use super::time::age;
use super::{results, selection};
use crate::assessment::{ArmVerdict, USERS_MIN};
use crate::inputs::{fewest_users, follow_up, is_fresh, is_left_out, variant};
use crate::result::Judgement;
use crate::result::judge;

/// Nothing is screened out before this share of the minimum duration, or of the follow-up if that is longer.
const SHORTEST_ROUND: f64 = 2.0 / 7.0;
/// A full round enrolls users for this many minimum durations, and until the standard error is `FULL_ERROR`.
const FULL_ROUND: f64 = 4.0;
/// Enough to prove a lift of 20%.
const FULL_ERROR: f64 = 0.05;
/// With any traffic, a round is full after this many minimum durations.
const LONGEST_ROUND: f64 = 26.0;
/// The standard error that a variant needs before it is screened out.
const SCREENING_ERROR: f64 = 0.15;
/// The standard error that a variant needs before it is dropped as futile. Futility is tested at every look from the first complete users on.
const FUTILITY_ERROR: f64 = 0.1;
/// With this lead in standard errors, a round is expected to reach a verdict.
const CLEAR_LEAD: f64 = 3.0;
/// A lift of this many standard errors of the full round is one that the round would usually prove.
const PROVABLE_LEAD: f64 = 4.0;
/// The standard errors by which an estimate must fall short of a lift to rule it out.
const MARGIN: f64 = 2.0;

/// The lifts among some of the round's users.
struct Sample {
    lifts: Vec<Option<CampaignLift>>,
    /// For how many minimum durations these users enrolled.
    span: f64,
}

impl Sample {
    fn lift(&self, arm: usize) -> Option<&CampaignLift> {
        self.lifts.get(arm)?.as_ref()
    }

    /// The share of a full round's information.
    fn progress(&self, arm: usize) -> f64 {
        let precision = self
            .lift(arm)
            .map_or(0.0, |lift| FULL_ERROR / lift.standard_error);
        (self.span / FULL_ROUND)
            .min(precision * precision)
            .max(self.span / LONGEST_ROUND)
    }

    /// A real effect's lead grows with the square root of the information.
    fn scaled(&self, arm: usize, full_lead: f64) -> f64 {
        full_lead * libm::sqrt(self.progress(arm).min(1.0))
    }
}

/// Seconds until a user counts for a verdict, at most.
fn follow_up_seconds(inputs: &DecisionInputs) -> i64 {
    follow_up(inputs).map_or(0, |settings| {
        (60 * i64::from(settings.window_minutes)).min(settings.limit_seconds.unwrap_or(i64::MAX))
    })
}

/// A running round. Times are in minimum durations.
struct Review<'a> {
    inputs: &'a DecisionInputs,
    found: &'a Judgement,
    /// The new variants.
    arms: Vec<&'a ArmVerdict>,
    /// Everyone so far, unless the variants are known to convert at different speeds.
    screening: Sample,
    speeds_differ: bool,
    /// Users who have had time to convert. It has no lifts during an early reading.
    complete: Sample,
    /// False if a variant of the round must be judged on complete users.
    may_screen: bool,
    /// The time left until the shortest round is over.
    wait_ms: i64,
}

impl Review<'_> {
    /// The variant's users must grow by this factor before it can be screened out. `None` without a lift.
    fn shortfall(&self, arm: usize) -> Option<f64> {
        let lift = self.screening.lift(arm)?;
        // The bandit starves a variant that is far behind its rivals, so that one needs fewer users.
        let deficit = if self.arms.len() > 1 {
            -lift.estimate.min(0.0)
        } else {
            0.0
        };
        let ratio = lift.standard_error / (SCREENING_ERROR + deficit / MARGIN);
        Some(ratio * ratio)
    }

    fn has_enough_users(&self, arm: usize) -> bool {
        self.shortfall(arm).is_some_and(|factor| factor <= 1.0)
    }

    fn is_screened_out(&self, arm: usize) -> bool {
        let bound = if self.arms.len() > 1 {
            CLEAR_LEAD
        } else {
            self.screening.scaled(arm, CLEAR_LEAD)
        };
        self.may_screen
            && self.has_enough_users(arm)
            && self
                .screening
                .lift(arm)
                .is_some_and(|lift| lead(lift) < bound)
    }

    fn is_futile(&self, arm: usize) -> bool {
        self.complete.lift(arm).is_some_and(|lift| {
            lift.standard_error <= FUTILITY_ERROR
                && lead(lift) + MARGIN < self.complete.scaled(arm, PROVABLE_LEAD)
        })
    }

    fn is_out(&self, arm_verdict: &ArmVerdict) -> bool {
        arm_verdict.verdict == Verdict::Kill
            || is_left_out(self.inputs, arm_verdict.arm)
            || self.found.reading_of(arm_verdict.arm) == Reading::Mixed
            || self.is_screened_out(arm_verdict.arm)
            || self.is_futile(arm_verdict.arm)
    }

    /// The progress of the variant with the most information.
    fn progress(&self) -> f64 {
        self.arms
            .iter()
            .map(|arm_verdict| self.complete.progress(arm_verdict.arm))
            .fold(0.0, f64::max)
    }

    /// What the round needs before it can end or ship, and the time with which that text ends.
    fn waiting_for(&self, now_ms: i64) -> (String, Option<i64>) {
        let open = || {
            self.arms
                .iter()
                .filter(|arm_verdict| !self.is_out(arm_verdict))
                .map(|arm_verdict| arm_verdict.arm)
        };

        let unmeasured = open().find(|arm| self.may_screen && !self.has_enough_users(*arm));
        let early = self.found.follow_up().filter(|follow_up| follow_up.early);
        if !self.speeds_differ
            && let Some(arm) = unmeasured
        {
            let name = variant(self.inputs, arm);
            let users = fewest_users(self.inputs, arm);
            let needs = match self
                .shortfall(arm)
                .map(|factor| libm::ceil(users as f64 * factor / 100.0) * 100.0)
            {
                Some(needed) => {
                    format!("more users: {name} has {users} and needs about {needed:.0}")
                }
                None if users < USERS_MIN => format!("more users: {name} has {users}"),
                None => "more conversions".to_owned(),
            };
            return (needs, None);
        }

        if open().next().is_none() {
            let end_ms = now_ms.saturating_add(self.wait_ms);
            let lead = "the round's earliest end at";
            return (lead.to_owned(), Some(end_ms / 1_000 * 1_000));
        }

        match early.map(|follow_up| follow_up.verdict_time) {
            Some(Some(time)) => {
                let lead = "users to complete the metric's window; a verdict is possible from";
                (lead.to_owned(), Some(unix_ms(&time)))
            }
            Some(None) => ("users to complete the metric's window".to_owned(), None),
            None => {
                let percent = 100.0 * self.progress();
                let needs =
                    format!("more evidence; the round has {percent:.0}% of its full sample");
                (needs, None)
            }
        }
    }

    /// The status of a round that goes on. `leading` says which variant leads.
    fn testing(&self, leading: &str, now_ms: i64) -> Next {
        let (needs, time_ms) = self.waiting_for(now_ms);
        let lead =
            format!("testing; the best new variant so far is {leading}; waiting for {needs}");
        wait_until(lead, time_ms)
    }
}

/// Decides whether the open round ends now.
pub(super) fn round(
    campaign: &Campaign,
    round: &CampaignRound,
    inputs: &DecisionInputs,
    now_ms: i64,
) -> Next {
    let found = match judge(inputs) {
        Ok(found) => found,
        Err(error) => return wait(format!("the round's data cannot be analyzed: {error}")),
    };

    let assessment = &found.assessment;
    let start_ms = round.start_time.as_ref().map_or(0, unix_ms);
    let span = |followed_seconds: i64| {
        age(
            campaign,
            start_ms.saturating_add(followed_seconds.saturating_mul(1_000)),
            now_ms,
        )
    };

    let follow_up = follow_up_seconds(inputs);
    let everyone = Sample {
        lifts: lift::of_arms(&found.everyone()),
        span: span(0),
    };

    let is_early_result = found.follow_up().is_some_and(|follow_up| follow_up.early);
    let complete = match found.primary() {
        Some(row) if !is_early_result => Sample {
            lifts: lift::of_arms(row),
            span: span(found.result.followed_seconds),
        },
        _ => Sample {
            lifts: Vec::new(),
            span: span(follow_up),
        },
    };

    let arms: Vec<_> = assessment
        .arms
        .iter()
        .filter(|arm_verdict| results::is_new(inputs, arm_verdict.arm))
        .collect();

    let leader_in = |sample: &Sample| {
        let lifts = arms.iter().filter_map(|arm_verdict| {
            Some((
                variant(inputs, arm_verdict.arm),
                *sample.lift(arm_verdict.arm)?,
            ))
        });

        lifts.max_by(|a, b| lead(&a.1).total_cmp(&lead(&b.1)))
    };

    let Some((leader, lift)) = leader_in(&complete).or_else(|| leader_in(&everyone)) else {
        return wait("waiting for users and metric events".to_owned());
    };
    let label = if leader_in(&complete).is_none() {
        " (early reading)"
    } else {
        ""
    };

    let shortest_ms =
        (SHORTEST_ROUND * 1_000.0 * campaign.min_duration_seconds.max(follow_up) as f64) as i64;
    let unbiased = found.unbiased();
    let review = Review {
        inputs,
        found: &found,
        arms,
        speeds_differ: unbiased.is_some(),
        screening: unbiased.map_or(everyone, |row| Sample {
            lifts: lift::of_arms(&row),
            span: complete.span,
        }),
        complete,
        may_screen: selection::may_screen(campaign, round),
        wait_ms: start_ms.saturating_add(shortest_ms).saturating_sub(now_ms),
    };

    let optimizer = inputs.optimizer.clone().unwrap_or_default();
    let has_winner = assessment.winner().is_some();
    let end = || match is_fresh(inputs) {
        true => (Step::EndRound(results::at_end(inputs)), None),
        false => wait("refreshing the round's result".to_owned()),
    };

    // A winner gets as long again, and its confirmation enough time for its own users to convert.
    let is_overdue = match &optimizer.confirmation {
        Some(phase) => {
            let complete_ms = phase
                .start_ms
                .saturating_add(follow_up.saturating_mul(1_000));
            let complete_ms = complete_ms.max(found.guardrails_complete_ms.unwrap_or(0));
            review.progress() >= 2.0 && age(campaign, complete_ms, now_ms) >= 1.0
        }
        None => review.progress() >= if has_winner { 2.0 } else { 1.0 },
    };

    if has_winner && !optimizer.auto_promote {
        wait("the winner waits for a person's approval to ship".to_owned())
    } else if is_overdue {
        end()
    } else if let Some(blocked) = assessment
        .arms
        .iter()
        .find(|arm| arm.verdict == Verdict::Blocked)
    {
        wait(blocked.reason.clone())
    } else if let Some(confirmation) = optimizer.confirmation {
        wait(format!(
            "confirming {} at fixed weights",
            confirmation.variant
        ))
    } else if let Some(winner) = assessment.winner() {
        wait(format!(
            "{} is better; waiting for its confirmation to start",
            variant(inputs, winner.arm)
        ))
    } else if review.wait_ms <= 0
        && review
            .arms
            .iter()
            .all(|arm_verdict| review.is_out(arm_verdict))
    {
        end()
    } else {
        let percent = 100.0 * lift.estimate;
        review.testing(&format!("{leader} at {percent:+.1}%{label}"), now_ms)
    }
}
