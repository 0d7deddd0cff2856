//! `winner/2`: from a winner to the flag's default.
//!
//! ```text
//!   verdict "ship" ── below A5 ──> proposal
//!        └── A5 ──> confirmation at fixed weights ── new users agree, minimum duration reached ──> promotion
//!                        └── the evidence fades, or a guardrail is suspicious ──> back to learning
//! ```
//!
//! The anytime-valid evidence bounds false promotions. The confirmation guards against an effect that has worn off.
//! It may start on an early reading, but a promotion always needs the verdict, each guardrail's window and fresh sums.
//! Once enrollment is closed there are no new users to confirm on, so the promotion waits for only those and the minimum duration.
//! Under the autopilot, a winner whose newest third of users agrees ships at its verdict. That is checked once in a phase.
//! An experiment without phases only proposes its winner.

use featureops_proto::v1::arm_decision::Verdict;
use featureops_proto::{timestamp, v1};

use crate::assessment::{ArmVerdict, Assessment, P_BEST_MIN, USERS_MIN};
use crate::error::InputError;
use crate::inputs::{
    auto_promotes, configuration, confirmation, is_balanced, is_direct_autopilot, is_excluded,
    is_fresh, is_from_history, variant,
};
use crate::number::number;
use crate::records::{common, sentence};
use crate::result::{Judgement, judge};
use crate::weights::{WHOLE, bounds_of, keep_holdout, moved};

/// Name and version in the records.
pub const POLICY: &str = "winner/2";
/// Standard errors by which the winner must lead among users enrolled during the confirmation.
const CONFIRMING_Z: f64 = 1.645;
/// A product may have few new users. After this many phases, ten times the usual evidence suffices unless they disagree.
const EXTENDED_PHASES: i64 = 3;

/// The next step towards a promotion.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// There is no winner.
    None,
    /// There is one; the text says what it waits for.
    Wait(String),
    /// Start or end a confirmation phase, or promote.
    Decide(Box<v1::Decision>),
}

/// What the steps rest on.
struct Judged<'a> {
    inputs: &'a v1::DecisionInputs,
    found: &'a Judgement,
    is_fresh: bool,
}

impl Judged<'_> {
    /// The evidence for an arm, and its probability of being best, among the users that a bandit may look at. The evidence
    /// is 0 while a verdict is more than `within_ms` away.
    fn early_lead(&self, arm: usize, within_ms: i64) -> (f64, f64) {
        self.found
            .early_lead(arm, self.inputs.log_time_ms, within_ms)
    }

    /// Whether the arm harms a metric other than the primary one.
    fn is_harmful(&self, arm: usize) -> bool {
        self.found
            .harmed
            .get(arm)
            .is_some_and(|rows| !rows.is_empty())
    }

    /// Whether the arm may do harm, so that its confirmation must not take the traffic of other treatments.
    fn must_yield(&self, arm: usize) -> bool {
        self.found.yields_to_others(self.inputs, arm)
    }

    /// What a confirmed winner still waits for.
    fn obstacle(&self) -> Option<String> {
        let lost = self.found.lost_metrics();
        if !lost.is_empty() {
            return Some(format!(
                "a person must ship it, because the result lacks {}",
                lost.join(", ")
            ));
        }

        if let Some(metric) = self.found.incomplete_metrics().next() {
            return Some(format!("the loads of {} must be complete", metric.metric));
        }
        if !self.found.doubtful.is_empty() {
            return Some(format!(
                "more users must show whether it harms {}",
                self.found.doubtful.join(", ")
            ));
        }

        let open = &self.found.result.open_guardrails;
        if open.is_empty() {
            return (!self.is_fresh).then(|| "the result is being refreshed".to_owned());
        }
        if !self.found.awaited_loads.is_empty() {
            return Some(format!(
                "the events of {} must be loaded",
                self.found.awaited_loads.join(", ")
            ));
        }

        let until = self
            .found
            .guardrails_complete_ms
            .map(|ms| format!(", at {}", timestamp(ms)));

        Some(format!(
            "users must complete the window of {}{}",
            open.join(", "),
            until.unwrap_or_default()
        ))
    }

    /// The sentence that a decision records about the arm. Changing its wording needs a new engine version.
    fn summary(&self, arm_verdict: &ArmVerdict) -> String {
        let name = variant(self.inputs, arm_verdict.arm);
        let Some(row) = self.found.primary() else {
            return String::new();
        };
        let text = match row
            .result
            .cells
            .get(arm_verdict.arm)
            .and_then(|cell| Some((cell, cell.lift?)))
        {
            Some((cell, lift)) => format!(
                "Under '{name}', {} changes by {:+.1}% (95% interval {:+.1}% to {:+.1}%).",
                row.metric.metric,
                100.0 * lift,
                100.0 * cell.lift_lower.unwrap_or(f64::NEG_INFINITY),
                100.0 * cell.lift_upper.unwrap_or(f64::INFINITY),
            ),
            None => format!(
                "Under '{name}', {} has no relative lift.",
                row.metric.metric
            ),
        };

        let suspected = self.found.suspected_metrics(arm_verdict.arm).join(", ");
        if is_balanced(self.inputs) && !suspected.is_empty() {
            format!("{text} It may harm {suspected}.")
        } else {
            text
        }
    }

    /// The record of a promotion, without its reason and confirmation.
    fn promotion(&self, winner: &ArmVerdict) -> Result<v1::Decision, InputError> {
        let inputs = self.inputs;
        let result = &self.found.result;
        let name = variant(self.inputs, winner.arm);
        let cell = result
            .metrics
            .first()
            .and_then(|row| row.cells.get(winner.arm));

        let (cell, contrast) = cell.zip(winner.contrast).ok_or(InputError::Degenerate)?;
        let values = [
            ("p_best", self.found.chance_of_best(winner.arm)),
            ("ln_evidence", winner.ln_evidence),
            ("control_mean", contrast.control),
            ("arm_mean", contrast.mean),
            ("units", cell.users as f64),
            ("difference", cell.difference()),
            ("standard_error", cell.standard_error()),
            ("lower", cell.difference_lower()),
            ("upper", cell.difference_upper()),
        ];

        let mut statistics =
            Vec::from(values.map(|(prefix, value)| number(format!("{prefix}.{name}"), value)));
        statistics.push(number("units", result.users as f64));
        let numbers =
            ["arm_mean", "control_mean", "ln_evidence"].map(|prefix| format!("{prefix}.{name}"));
        let source = if is_from_history(inputs) {
            "event history"
        } else {
            "ledger"
        };

        let mut narrative = vec![
            sentence(
                self.summary(winner),
                &numbers.each_ref().map(String::as_str),
            ),
            sentence(
                format!("It rests on {} users in the {source}.", result.users),
                &["units"],
            ),
        ];

        if !result.open_guardrails.is_empty() {
            let open = result.open_guardrails.join(", ");
            narrative.push(sentence(
                format!("Too few users have completed the window of {open} to rule out harm."),
                &[],
            ));
        }

        if !self.found.doubtful.is_empty() {
            let has_loads = result.metrics.iter().any(|row| row.coverage.is_some());
            let evidence = if has_loads {
                "which complete data do not confirm yet"
            } else {
                "though that is not significant"
            };

            let text = format!(
                "It may harm {}, {evidence}.",
                self.found.doubtful.join(", ")
            );

            narrative.push(sentence(text, &[]));
        }

        let threshold = self.found.assessment.ln_threshold;
        Ok(v1::Decision {
            action: v1::decision::Action::Promote as i32,
            weights_before: inputs.weights.clone(),
            statistics,
            thresholds: vec![
                number("p_best_min", P_BEST_MIN),
                number("alpha", libm::exp(-threshold)),
                number("ln_evidence_min", threshold),
                number("tuned_users", result.tuned_users as f64),
            ],
            alternatives: vec![v1::Alternative {
                weights: inputs.weights.clone(),
                reason:
                    "keep running: the evidence would grow, and the other variants would keep their traffic"
                        .to_owned(),
            }],
            expected_effect: cell.lift.map(|lift| number("expected_effect", lift)),
            traffic_moved_basis_points: WHOLE
                .saturating_sub(inputs.weights.get(winner.arm).copied().unwrap_or(0)),
            narrative,
            variant: name.to_owned(),
            ..common(inputs)
        })
    }
}

/// Decides on the frozen inputs and their result alone.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn next_for(inputs: &v1::DecisionInputs, found: &Judgement) -> Result<Step, InputError> {
    let judged = Judged {
        inputs,
        found,
        is_fresh: is_fresh(inputs),
    };
    direct_step(&judged)?.map_or_else(|| step(inputs, &judged), Ok)
}

/// Whether a winner may still ship without a confirmation.
pub(crate) fn may_ship_directly(inputs: &v1::DecisionInputs) -> bool {
    let is_open = |optimizer: &v1::OptimizerInputs| {
        auto_promotes(inputs) && !optimizer.had_confirmation && !optimizer.enrollment_closed
    };
    is_direct_autopilot(inputs) && inputs.optimizer.as_ref().is_some_and(is_open)
}

/// The step towards a ship without a confirmation. `None` if a winner has to be confirmed.
fn direct_step(judged: &Judged<'_>) -> Result<Option<Step>, InputError> {
    let Judged {
        inputs,
        found,
        is_fresh,
    } = *judged;

    let is_due = |optimizer: &&v1::OptimizerInputs| {
        may_ship_directly(inputs) && inputs.log_time_ms >= optimizer.earliest_promotion_ms
    };
    let Some(optimizer) = inputs.optimizer.as_ref().filter(is_due) else {
        return Ok(None);
    };
    let Some(winner) = found.assessment.winner() else {
        // Confirming an early lead saves time only if users take longer to count than the confirmation lasts.
        return Ok((found.follow_up_ms() <= optimizer.confirmation_ms).then_some(Step::None));
    };

    let name = variant(inputs, winner.arm);
    if !is_fresh {
        return Ok(Some(Step::Wait(format!(
            "{name} leads; the result is being refreshed"
        ))));
    }

    let lead = found
        .lead_among_newest_third(winner.arm)
        .filter(|(users, z)| *users >= USERS_MIN && *z >= CONFIRMING_Z);
    let Some((users, z)) = lead else {
        return Ok(None);
    };
    if judged.obstacle().is_some() {
        return Ok(None);
    }

    let mut decision = judged.promotion(winner)?;
    POLICY.clone_into(&mut decision.policy);
    decision.reason = format!("{name} won, also among the newest users");
    decision
        .statistics
        .extend([number("newest_users", users as f64), number("newest_z", z)]);
    let text = format!(
        "The newest third of them shows the gain too (at least {users} users per arm, z = {z:.1})."
    );
    decision
        .narrative
        .push(sentence(text, &["newest_users", "newest_z"]));
    Ok(Some(Step::Decide(Box::new(decision))))
}

/// Whether an automatic promotion waits only for a new scan of the history.
#[must_use]
pub fn awaits_fresh_sums(inputs: &v1::DecisionInputs) -> bool {
    is_last_step(inputs)
        && !is_fresh(inputs)
        && judge(inputs)
            .and_then(|found| step(inputs, &Judged { inputs, found: &found, is_fresh: true }))
            .is_ok_and(
                |step| matches!(step, Step::Decide(decision) if decision.action() == v1::decision::Action::Promote),
            )
}

/// A contextual bandit has no single winner, and a search has none before its last trial.
fn may_promote(inputs: &v1::DecisionInputs) -> bool {
    configuration(inputs).is_none_or(|(settings, state)| {
        !settings.is_contextual() && state.trials.len() >= settings.trials as usize
    })
}

/// Whether a promotion that is decided now needs no approval.
pub(crate) fn is_last_step(inputs: &v1::DecisionInputs) -> bool {
    let optimizer = inputs.optimizer.as_ref();
    let is_closed = optimizer.is_some_and(|optimizer| optimizer.enrollment_closed);
    confirmation(inputs).is_some() || is_closed && auto_promotes(inputs)
}

fn step(inputs: &v1::DecisionInputs, judged: &Judged<'_>) -> Result<Step, InputError> {
    if !may_promote(inputs) {
        return Ok(Step::None);
    }
    if let Some((optimizer, phase)) = inputs.optimizer.as_ref().zip(confirmation(inputs)) {
        return confirm(inputs, optimizer, phase, judged);
    }
    if inputs.policy() == v1::experiment::Policy::Ramp {
        return Ok(Step::None);
    }

    let winner = judged.found.assessment.winner();
    let optimizer = match (&inputs.optimizer, winner) {
        (Some(optimizer), _) if auto_promotes(inputs) => optimizer,
        (_, Some(winner)) => return promote(inputs, judged, winner, None),
        (_, None) => return Ok(Step::None),
    };

    let winner = match winner {
        None if !optimizer.enrollment_closed => early_winner(inputs, optimizer, judged),
        winner => winner,
    };
    let Some(winner) = winner else {
        return Ok(Step::None);
    };
    if optimizer.enrollment_closed {
        return promote_closed(inputs, optimizer, judged, winner);
    }
    let name = variant(inputs, winner.arm);
    if judged.must_yield(winner.arm) {
        return Ok(Step::Wait(format!(
            "{name} leads, but another metric looks worse under it"
        )));
    }

    let start_ms = optimizer
        .earliest_promotion_ms
        .saturating_sub(optimizer.confirmation_ms);
    if inputs.log_time_ms < start_ms {
        return Ok(Step::Wait(format!(
            "{name} leads; its confirmation starts at {}",
            timestamp(start_ms)
        )));
    }

    let weights = if inputs.policy() == v1::experiment::Policy::Fixed {
        inputs.weights.clone()
    } else {
        let shares: Vec<f64> = (0..inputs.arms.len())
            .map(|arm| f64::from(arm == 0 || arm == winner.arm))
            .collect();
        let mut weights = bounds_of(inputs)?.weights(&shares)?;
        keep_holdout(inputs, &mut weights);
        weights
    };

    let decision = phase_change(
        inputs,
        judged,
        winner,
        weights,
        format!("confirm {name} at fixed weights"),
    );

    Ok(Step::Decide(Box::new(v1::Decision {
        variant: name.to_owned(),
        ..decision
    })))
}

/// Why the current data no longer support a proposal to promote the variant. Evidence that only wavers is no reason.
#[must_use]
pub fn objection<'a>(
    inputs: &v1::DecisionInputs,
    assessment: &'a Assessment,
    name: &str,
) -> Option<&'a str> {
    let arm_verdict = assessment
        .arms
        .iter()
        .find(|arm_verdict| variant(inputs, arm_verdict.arm) == name)?;
    let faded = arm_verdict.ln_evidence < assessment.ln_threshold / 2.0;
    let is_beaten = assessment
        .winner()
        .is_some_and(|winner| winner.arm != arm_verdict.arm);
    (faded
        || is_beaten
        || arm_verdict.verdict == Verdict::Blocked
        || assessment.is_held(arm_verdict.arm))
    .then_some(&*arm_verdict.reason)
}

/// The arm that would ship if all users were complete, once its verdict is about a confirmation phase away.
fn early_winner<'a>(
    inputs: &v1::DecisionInputs,
    optimizer: &v1::OptimizerInputs,
    judged: &Judged<'a>,
) -> Option<&'a ArmVerdict> {
    if optimizer
        .bandit
        .as_ref()
        .is_some_and(v1::BanditSettings::is_search)
    {
        return None;
    }

    let assessment = &judged.found.assessment;
    for arm_verdict in assessment
        .arms
        .iter()
        .filter(|arm_verdict| arm_verdict.verdict == Verdict::KeepRunning)
    {
        if assessment.is_held(arm_verdict.arm)
            || is_excluded(inputs, arm_verdict.arm)
            || judged.is_harmful(arm_verdict.arm)
            || judged.must_yield(arm_verdict.arm)
        {
            continue;
        }

        let (evidence, p_best) = judged.early_lead(arm_verdict.arm, optimizer.confirmation_ms);
        if p_best >= P_BEST_MIN && evidence >= assessment.ln_threshold {
            return Some(arm_verdict);
        }
    }

    None
}

fn confirm(
    inputs: &v1::DecisionInputs,
    optimizer: &v1::OptimizerInputs,
    phase: &v1::Confirmation,
    judged: &Judged<'_>,
) -> Result<Step, InputError> {
    let name = &phase.variant;
    let assessment = &judged.found.assessment;
    let candidate = assessment
        .arms
        .iter()
        .find(|arm_verdict| variant(inputs, arm_verdict.arm) == name);

    let candidate = candidate.ok_or(InputError::Shape("the arm under confirmation"))?;
    let age_ms = inputs.log_time_ms.saturating_sub(phase.start_ms);
    let extended = age_ms >= optimizer.confirmation_ms.saturating_mul(EXTENDED_PHASES);
    let ships = candidate.verdict == Verdict::Ship;

    // Evidence near the threshold wavers; that alone does not end the phase.
    let (early, p_best) = judged.early_lead(candidate.arm, i64::MAX);
    let is_pending = candidate.verdict == Verdict::KeepRunning
        && early >= assessment.ln_threshold
        && p_best >= P_BEST_MIN;
    let faded = candidate.ln_evidence.max(early) < assessment.ln_threshold / 2.0
        || (extended && !ships && !is_pending);
    if faded
        || assessment.is_held(candidate.arm)
        || judged.is_harmful(candidate.arm)
        || judged.must_yield(candidate.arm)
        || !optimizer.auto_promote
    {
        let reason = format!("end the confirmation of {name} without a promotion");
        return Ok(Step::Decide(Box::new(phase_change(
            inputs,
            judged,
            candidate,
            inputs.weights.clone(),
            reason,
        ))));
    }

    let end_ms = optimizer
        .earliest_promotion_ms
        .max(phase.start_ms.saturating_add(optimizer.confirmation_ms));
    if inputs.log_time_ms < end_ms {
        return Ok(Step::Wait(format!(
            "confirming {name} at fixed weights until at least {}",
            timestamp(end_ms)
        )));
    }

    let (mut users, mut z) = judged
        .found
        .lead_among_new_users(candidate.arm, false)
        .unwrap_or_default();

    // A winner that converts later never leads among the newest users. It can once they have had time to convert.
    if z < CONFIRMING_Z
        && let Some(complete) = judged
            .found
            .lead_among_new_users(candidate.arm, true)
            .filter(|(complete_users, _)| *complete_users >= USERS_MIN)
    {
        (users, z) = complete;
    }

    let strong = candidate.ln_evidence >= assessment.ln_threshold + std::f64::consts::LN_10;
    let (agree, disagree) = if users >= USERS_MIN {
        (z >= CONFIRMING_Z, z < 0.0)
    } else {
        (false, z <= -CONFIRMING_Z)
    };

    if ships && (agree || (extended && strong && !disagree)) {
        return match judged.obstacle() {
            Some(obstacle) => Ok(Step::Wait(format!(
                "confirming {name} at fixed weights; {obstacle}"
            ))),
            None => promote(inputs, judged, candidate, Some((users, z))),
        };
    }

    let missing = if ships || !is_pending {
        "more evidence is needed"
    } else {
        "more users must complete their window"
    };

    Ok(Step::Wait(format!(
        "confirming {name} at fixed weights; {missing}"
    )))
}

fn promote_closed(
    inputs: &v1::DecisionInputs,
    optimizer: &v1::OptimizerInputs,
    judged: &Judged<'_>,
    winner: &ArmVerdict,
) -> Result<Step, InputError> {
    let name = variant(inputs, winner.arm);
    let earliest_ms = optimizer.earliest_promotion_ms;
    let too_soon = (inputs.log_time_ms < earliest_ms)
        .then(|| format!("it can ship at {}", timestamp(earliest_ms)));
    if let Some(obstacle) = too_soon.or_else(|| judged.obstacle()) {
        return Ok(Step::Wait(format!("{name} leads; {obstacle}")));
    }
    let policy = POLICY.to_owned();
    let reason = format!("{name} won among the users who enrolled before the close");
    Ok(Step::Decide(Box::new(v1::Decision {
        policy,
        reason,
        ..judged.promotion(winner)?
    })))
}

fn phase_change(
    inputs: &v1::DecisionInputs,
    judged: &Judged<'_>,
    candidate: &ArmVerdict,
    weights: Vec<u32>,
    reason: String,
) -> v1::Decision {
    let evidence = format!("ln_evidence.{}", variant(inputs, candidate.arm));
    v1::Decision {
        action: v1::decision::Action::Reallocate as i32,
        policy: POLICY.to_owned(),
        traffic_moved_basis_points: moved(&inputs.weights, &weights),
        weights_before: inputs.weights.clone(),
        weights_after: weights,
        narrative: vec![sentence(
            judged.summary(candidate),
            &[&evidence, "ln_evidence_min"],
        )],
        statistics: vec![number(evidence, candidate.ln_evidence)],
        thresholds: vec![number(
            "ln_evidence_min",
            judged.found.assessment.ln_threshold,
        )],
        reason,
        ..common(inputs)
    }
}

fn promote(
    inputs: &v1::DecisionInputs,
    judged: &Judged<'_>,
    winner: &ArmVerdict,
    confirmed: Option<(u64, f64)>,
) -> Result<Step, InputError> {
    let name = variant(inputs, winner.arm);
    let mut decision = judged.promotion(winner)?;
    POLICY.clone_into(&mut decision.policy);
    decision.reason = format!("{name} won; promoting it needs approval");
    if let Some((users, z)) = confirmed {
        decision.statistics.extend([
            number("confirmation_users", users as f64),
            number("confirmation_z", z),
        ]);

        let text = format!(
            "The result held at fixed weights (at least {users} new users per arm, z = {z:.1} among them)."
        );
        decision
            .narrative
            .push(sentence(text, &["confirmation_users", "confirmation_z"]));
        decision.reason = format!("{name} won and was confirmed");
    }

    Ok(Step::Decide(Box::new(decision)))
}
