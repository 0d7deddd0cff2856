//! Turns verdicts and missing data into holds, releases, step-downs, removals and rollbacks.
//!
//! The flag's owner calls `assess` for the findings, and then `decide` for the decisions. Both are pure functions of their inputs.
//!
//! It also advances rollouts, and follows their [`crate::actions::course`].
//!
//! A hold lasts at least five periods, and a variant is stepped down at most once in 15. Unless a failure rate is gross, a
//! rollback follows a step-down by a quarter of a period. Below autonomy A3, no decision applies without approval.

use featureops_detection::canary::next_stage;
use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::guard_rule::OnMissing;
use featureops_proto::v1::{
    Decision, GuardAction, GuardArm, GuardCoverage, GuardDecision, GuardEvidence, GuardInputs,
    GuardProgress, GuardReading, GuardSeries, GuardStage, Sentence, decision,
};
use prost::Message as _;

use crate::ALL_TRAFFIC;
use crate::actions::record::{ENGINE, MAX_FINDINGS, POLICY, VERSION, last_rollout, render};
use crate::actions::{course, harms, record};
use crate::checks::harm::{Harm, Verdict};
use crate::checks::judge::judge;
use crate::checks::shift;
use crate::checks::sources::OUTSIDE_ROLLOUT;
use crate::data::periods::{GRACE_PERIODS, HORIZON, LASTING_DOUBT_PERIODS};
use crate::data::readings::{reading, with_all_traffic};
use crate::report::{reasons, rollout_notice};

const MAX_RECORDED_SERIES: usize = 24;
const MAX_RECORDED_BYTES: usize = 600 << 10;

/// What the guardrails' tests found for each variant of a flag.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Assessment {
    /// Each variant's findings. The empty name stands for all traffic.
    pub verdicts: Vec<(String, Verdict)>,
}

/// Whether a person has already rejected a proposal about this harm. A rejection covers the same metric and variant,
/// until the harm has doubled.
fn is_excused(reading: &GuardReading, rejected: &GuardReading) -> bool {
    let harm = |reading: &GuardReading| (reading.value - reading.expected).abs();
    (&reading.rule, &reading.variant) == (&rejected.rule, &rejected.variant)
        && harm(reading) <= 2.0 * harm(rejected)
}

/// Judges each variant, and all traffic.
#[must_use]
pub fn assess(inputs: &GuardInputs) -> Assessment {
    let all_traffic = judge_all_traffic(inputs);
    let mut verdicts = Vec::new();
    for arm in inputs.arms.iter().skip(1) {
        verdicts.push((arm.variant.clone(), judge_variant(inputs, &arm.variant)));
    }
    verdicts.push((ALL_TRAFFIC.to_owned(), all_traffic));

    for (_, verdict) in &mut verdicts {
        verdict.harms.retain(|harm| {
            !inputs
                .rejected
                .iter()
                .any(|rejected| is_excused(&harm.reading, rejected))
        });
    }

    Assessment { verdicts }
}

/// Collects one variant's harms. Their order is part of a recorded decision, so it must not change.
fn judge_variant(inputs: &GuardInputs, variant: &str) -> Verdict {
    let mut verdict = judge(inputs, variant);
    verdict
        .harms
        .splice(..0, harms::of_harmed_users(inputs, variant));
    verdict
        .harms
        .extend(harms::of_per_user_metrics(inputs, variant));
    verdict.harms.extend(harms::of_gate_checks(inputs, variant));
    verdict
}

/// Collects the harms that show only in the totals over all variants, strongest first.
fn judge_all_traffic(inputs: &GuardInputs) -> Verdict {
    let mut verdict = judge(inputs, ALL_TRAFFIC);
    verdict.harms.extend(harms::of_shifted_totals(inputs));
    verdict.harms.extend(harms::of_hold_only_guardrails(inputs));
    verdict.harms.extend(harms::of_broken_routes(inputs));
    verdict.harms.extend(harms::after_completion(inputs));
    verdict.harms.extend(harms::of_seasonal_baselines(inputs));

    verdict
        .harms
        .sort_by_key(|harm| std::cmp::Reverse((harm.action, harm.caveat.is_empty())));
    verdict
}

impl Assessment {
    fn harms(&self) -> impl Iterator<Item = &Harm> {
        self.verdicts.iter().flat_map(|(_, verdict)| &verdict.harms)
    }

    /// Whether harm calls for a rollback only among the users of the flag's other rules, whom an undo would not help.
    #[must_use]
    pub fn spares_rollout(&self) -> bool {
        let mut rollbacks = self
            .harms()
            .filter(|harm| harm.action == GuardAction::Rollback)
            .peekable();
        rollbacks.peek().is_some() && rollbacks.all(|harm| harm.caveat == OUTSIDE_ROLLOUT)
    }

    /// Whether a metric is getting worse fast enough that it may soon cross its limit.
    #[must_use]
    pub fn is_rising(&self) -> bool {
        self.verdicts.iter().any(|(_, verdict)| verdict.is_rising)
    }

    /// The highest probability that a metric is beyond its limit within 15 periods.
    #[must_use]
    pub fn breach_probability(&self) -> Option<f64> {
        self.verdicts
            .iter()
            .filter_map(|(_, verdict)| verdict.breach_probability)
            .reduce(f64::max)
    }

    /// The guardrails whose absolute limit is crossed by control as well as by the variant. The flag is then not the
    /// cause.
    #[must_use]
    pub fn shared_breaches(&self) -> Vec<GuardReading> {
        self.verdicts
            .iter()
            .flat_map(|(_, verdict)| verdict.shared.clone())
            .take(MAX_FINDINGS)
            .collect()
    }

    /// The figures that show how each variant compares with control on each guardrail. They cover the time since the
    /// harm began, or all judged periods if there is no harm. A single route is listed only if it shows harm.
    #[must_use]
    pub fn readings(&self, inputs: &GuardInputs) -> Vec<GuardReading> {
        let compared = inputs
            .series
            .iter()
            .filter_map(|series| Some(with_all_traffic(series, reading(series, 0)?, None)));

        let calm = compared.chain(
            inputs
                .totals
                .iter()
                .filter_map(|totals| shift::reading(inputs, totals)),
        );

        let shared = self
            .verdicts
            .iter()
            .flat_map(|(_, verdict)| &verdict.shared);

        let worse: Vec<_> = self
            .harms()
            .filter(|harm| !harm.is_forecast)
            .map(|harm| &harm.reading)
            .chain(shared)
            .collect();

        let worse_or_calm = |calm: GuardReading| {
            let is_same = |found: &&&GuardReading| {
                (&found.rule, &found.variant, found.evidence)
                    == (&calm.rule, &calm.variant, calm.evidence)
            };

            worse
                .iter()
                .find(is_same)
                .map(|found| (*found).clone())
                .unwrap_or(calm)
        };

        let is_shown = |reading: &GuardReading| {
            reading.onset_time.is_some()
                || reading
                    .rule
                    .as_ref()
                    .is_some_and(|rule| rule.route.is_empty())
        };

        calm.map(worse_or_calm).filter(is_shown).collect()
    }
}

/// Whether a guardrail lacks data in a way that must keep traffic from increasing.
#[must_use]
pub fn is_blind(coverage: &GuardCoverage) -> bool {
    matches!(
        coverage.problem(),
        Problem::NoData
            | Problem::SampleMismatch
            | Problem::DominantUser
            | Problem::Undecided
            | Problem::Vanished
            | Problem::ProbableHarm
            | Problem::RouteMix
            | Problem::LostTelemetry
    ) && on_missing(coverage) != OnMissing::Ignore
}

fn holds_growth(coverage: &GuardCoverage) -> bool {
    is_blind(coverage) || matches!(coverage.problem(), Problem::WarmingUp | Problem::Unproven)
}

fn on_missing(coverage: &GuardCoverage) -> OnMissing {
    coverage
        .rule
        .as_ref()
        .map(|rule| rule.on_missing())
        .unwrap_or_default()
}

/// Whether serious harm has lasted at the smallest share, from which no step down is left.
fn lasts_at_smallest_share(
    inputs: &GuardInputs,
    arm: &GuardArm,
    harm: &Harm,
    since_step_down_ms: Option<i64>,
) -> bool {
    let long_ago = 1..=inputs.log_time_ms - LASTING_DOUBT_PERIODS * inputs.period_ms;
    let has_lasted = match course::of(inputs) {
        Some(_) => inputs.lasting_doubt.is_some(),
        None => {
            since_step_down_ms.is_some()
                || inputs
                    .progress
                    .iter()
                    .any(|progress| long_ago.contains(&progress.held_ms))
        }
    };

    has_lasted
        && harm.gross
        && !harm.is_forecast
        && harm.caveat.is_empty()
        && arm.basis_points > 0
        && next_stage(arm.basis_points) == arm.basis_points
        && since_step_down_ms.is_none_or(|ms| ms >= HORIZON * inputs.period_ms)
}

/// Chooses how to reduce a harmful variant's traffic.
/// `others_healthy` says that another new variant is served and shows no harm.
fn reduction(
    inputs: &GuardInputs,
    arm: Option<&GuardArm>,
    harm: &Harm,
    others_healthy: bool,
) -> Option<GuardAction> {
    let Some(arm) = arm else {
        return (harm.action == GuardAction::Rollback).then_some(GuardAction::Rollback);
    };
    let stepped = inputs
        .progress
        .as_ref()
        .and_then(|progress| progress.step_down_ms.get(&arm.variant));

    let since_step_down_ms = stepped.map(|time_ms| inputs.log_time_ms - time_ms);

    // Lowering a split does not help users whom a fixed rule serves.
    let can_step = arm.adjustable
        && harm.reading.evidence() != GuardEvidence::Tagged
        && next_stage(arm.basis_points) < arm.basis_points
        && since_step_down_ms.is_none_or(|ms| ms >= HORIZON * inputs.period_ms);

    // A proposal goes straight to the strongest action, since nobody may be there to approve the first step.
    let gradual = inputs.automatic && !harm.gross && harm.caveat.is_empty();
    match harm.action {
        GuardAction::Rollback if gradual && can_step && since_step_down_ms.is_none() => {
            Some(GuardAction::StepDown)
        }
        // Late reports get a quarter of a period to correct the picture.
        GuardAction::Rollback
            if gradual && since_step_down_ms.is_some_and(|ms| ms < inputs.period_ms / 4) =>
        {
            None
        }
        GuardAction::Rollback if arm.adjustable && others_healthy => Some(GuardAction::RemoveArm),
        GuardAction::Rollback => Some(GuardAction::Rollback),
        GuardAction::StepDown if can_step && harm.caveat.is_empty() => Some(GuardAction::StepDown),
        GuardAction::StepDown if lasts_at_smallest_share(inputs, arm, harm, since_step_down_ms) => {
            let is_served = |other: &&GuardArm| other.basis_points > 0;
            let has_others = inputs.arms.iter().skip(1).filter(is_served).count() > 1;
            Some(if arm.adjustable && has_others {
                GuardAction::RemoveArm
            } else {
                GuardAction::Rollback
            })
        }
        _ => None,
    }
}

fn of_harm(verdict: &Verdict, lead: &Harm, action: GuardAction) -> GuardDecision {
    let supports = |harm: &&Harm| {
        !std::ptr::eq(*harm, lead)
            && harm.action >= lead.action.min(GuardAction::StepDown)
            && harm.reading.rule != lead.reading.rule
    };

    let findings = std::iter::once(lead).chain(verdict.harms.iter().filter(supports));
    let caveat = if action == GuardAction::Hold {
        String::new()
    } else {
        lead.caveat.clone()
    };

    GuardDecision {
        action: action.into(),
        findings: findings
            .take(MAX_FINDINGS)
            .map(|harm| harm.reading.clone())
            .collect(),
        breach_probability: verdict.breach_probability,
        needs_approval: !caveat.is_empty(),
        caveat,
        ..GuardDecision::default()
    }
}

/// The share to which a rollback returns the rollout. `None` if a rollback turns on the kill switch.
fn undo_share(inputs: &GuardInputs) -> Option<u32> {
    last_rollout(inputs)?.undo_basis_points
}

/// Chooses the strongest reduction of traffic that the findings call for. It prefers one that needs no approval.
fn reduce(inputs: &GuardInputs, assessment: &Assessment) -> Option<GuardDecision> {
    let arm_of = |variant: &str| {
        inputs
            .arms
            .iter()
            .skip(1)
            .find(|arm| arm.variant == variant)
    };

    let healthy = assessment.verdicts.iter().any(|(variant, verdict)| {
        arm_of(variant).is_some_and(|arm| arm.basis_points > 0)
            && verdict
                .harms
                .iter()
                .all(|harm| harm.action < GuardAction::Rollback)
    });

    let all = assessment.verdicts.iter().flat_map(|(variant, verdict)| {
        let reduction_for = move |harm| {
            Some((
                reduction(inputs, arm_of(variant), harm, healthy)?,
                verdict,
                harm,
            ))
        };

        verdict.harms.iter().filter_map(reduction_for)
    });

    let (action, verdict, harm) =
        all.min_by_key(|(action, _, harm)| std::cmp::Reverse((harm.caveat.is_empty(), *action)))?;
    let is_own =
        |stage: &GuardStage| [ALL_TRAFFIC, &stage.variant].contains(&harm.reading.variant.as_str());
    let undo = action == GuardAction::Rollback
        && undo_share(inputs).is_some()
        && last_rollout(inputs).is_some_and(is_own);
    Some(GuardDecision {
        undo,
        ..of_harm(verdict, harm, action)
    })
}

/// Whether the guard has paused traffic increases until it, or a person, decides otherwise.
#[must_use]
pub fn is_held(progress: &GuardProgress) -> bool {
    progress.held_ms != 0 || progress.action() > GuardAction::Hold
}

/// A decision of the guard. The text is its reason, and is used if no test result explains the decision.
type Step = (GuardDecision, String);

fn without_findings(action: GuardAction, coverage: &GuardCoverage) -> Step {
    let reason = format!(
        "{}: {}",
        reasons::step(action, "", (0, 0)),
        reasons::problem(coverage)
    );
    (
        GuardDecision {
            action: action.into(),
            ..GuardDecision::default()
        },
        reason,
    )
}

fn hold_or_release(inputs: &GuardInputs, assessment: &Assessment) -> Option<Step> {
    let progress = inputs.progress.clone().unwrap_or_default();
    let harmed = assessment.verdicts.iter().find_map(|(_, verdict)| {
        Some((verdict, verdict.harms.iter().find(|harm| !harm.untrusted)?))
    });

    // A rollout waits at its stage without a hold.
    let is_hold = |coverage: &&GuardCoverage| {
        holds_growth(coverage) && (inputs.stage.is_none() || is_blind(coverage))
    };
    let blind = inputs.coverage.iter().find(is_hold);
    if !is_held(&progress) {
        let can_grow = inputs.grows || !progress.paused_ramps.is_empty();
        if can_grow && let Some((verdict, harm)) = harmed {
            return Some((of_harm(verdict, harm, GuardAction::Hold), String::new()));
        } else if (can_grow || inputs.promotes)
            && let Some(coverage) = blind
        {
            return Some(without_findings(GuardAction::Hold, coverage));
        }
    }

    let is_clear = harmed.is_none()
        && blind.is_none()
        && !inputs.proposal_pending
        && !inputs.coverage.iter().any(is_waiting)
        && !assessment.is_rising()
        // A release would only be followed by the next hold.
        && (course::of(inputs).is_none() || inputs.coverage.iter().all(|coverage| coverage.problem() != Problem::Unproven));

    let is_due = (progress.held_ms != 0 || !progress.paused_ramps.is_empty())
        && progress.action() <= GuardAction::Hold
        && inputs.log_time_ms - progress.held_ms >= GRACE_PERIODS * inputs.period_ms;
    let reason = "Resume the rollout: its guardrails have data and show no harm";
    (is_clear && is_due).then(|| {
        (
            GuardDecision {
                release: true,
                ..GuardDecision::default()
            },
            reason.to_owned(),
        )
    })
}

fn is_waiting(coverage: &GuardCoverage) -> bool {
    coverage.problem() == Problem::Waiting && on_missing(coverage) != OnMissing::Ignore
}

/// The guardrail that keeps a rollout waiting for a reason other than harm, such as missing data.
#[must_use]
pub fn obstacle(inputs: &GuardInputs) -> Option<&GuardCoverage> {
    inputs
        .coverage
        .iter()
        .filter(|coverage| holds_growth(coverage) || is_waiting(coverage))
        .min_by_key(|coverage| !is_blind(coverage))
}

/// The first finding of harm that keeps a rollout from advancing.
#[must_use]
pub fn harm(assessment: &Assessment) -> Option<&GuardReading> {
    let shared = assessment
        .verdicts
        .iter()
        .flat_map(|(_, verdict)| &verdict.shared);
    assessment
        .harms()
        .filter(|harm| !harm.untrusted)
        .map(|harm| &harm.reading)
        .chain(shared)
        .next()
}

fn advance(inputs: &GuardInputs, assessment: &Assessment) -> Option<Step> {
    let stage = inputs
        .stage
        .as_ref()
        .filter(|stage| !stage.waits && stage.due_ms <= inputs.log_time_ms)?;
    let is_held = inputs.progress.as_ref().is_some_and(is_held) || inputs.proposal_pending;
    let is_calm =
        course::may_advance(inputs) && !(stage.course.is_some() && assessment.is_rising());
    if is_held || !is_calm || obstacle(inputs).is_some() || harm(assessment).is_some() {
        return None;
    }
    if stage.next_needs_approval {
        return Some((course::ask(inputs)?, String::new()));
    }

    let decision = GuardDecision {
        advance: true,
        ..GuardDecision::default()
    };
    Some((decision, rollout_notice::advance(stage, inputs)))
}

/// Lists what the guard could do now, most important first. If a traffic reduction may have to wait for approval, a
/// pause of traffic increases is listed after it.
fn steps(inputs: &GuardInputs, assessment: &Assessment) -> Vec<Step> {
    let opted_in = |coverage: &&GuardCoverage| {
        coverage.problem() == Problem::NoData && on_missing(coverage) == OnMissing::RollBack
    };
    let missing = || {
        let (guard, reason) = without_findings(
            GuardAction::Rollback,
            inputs.coverage.iter().find(opted_in)?,
        );

        Some((
            GuardDecision {
                undo: undo_share(inputs).is_some(),
                ..guard
            },
            reason,
        ))
    };

    let reduction = reduce(inputs, assessment)
        .map(|guard| (guard, String::new()))
        .or_else(missing);
    let is_final = inputs.automatic
        && reduction
            .as_ref()
            .is_some_and(|(guard, _)| !guard.needs_approval);

    let has_reduction = reduction.is_some();
    let next = hold_or_release(inputs, assessment).filter(|(guard, _)| {
        if guard.release {
            !has_reduction
        } else {
            !is_final
        }
    });

    let mut steps: Vec<Step> = Vec::new();
    if let Some(step_back) = course::step_back(inputs, &assessment.shared_breaches())
        && !is_final
    {
        steps.push((step_back, String::new()));
    }
    steps.extend(reduction);
    steps.extend(next);

    if steps.is_empty() {
        let turn = || Some((course::turn(inputs, harm(assessment))?, String::new()));
        steps.extend(advance(inputs, assessment).or_else(turn));
    }

    steps
}

fn record(inputs: GuardInputs, (guard, reason): Step) -> Option<Decision> {
    if guard.turn != 0 {
        return record::of_turn(inputs, guard);
    } else if !guard.findings.is_empty() {
        return render(inputs, guard);
    }

    let is_rollback = guard.action() == GuardAction::Rollback;
    let mut before: Vec<u32> = inputs.arms.iter().map(|arm| arm.basis_points).collect();
    let stage = inputs
        .stage
        .as_ref()
        .filter(|stage| guard.advance && stage.next_basis_points > 0);

    let grown = stage.map_or(0, |stage| {
        stage.next_basis_points.saturating_sub(stage.basis_points)
    });
    for (at, (weight, arm)) in before.iter_mut().zip(&inputs.arms).enumerate() {
        match stage {
            Some(stage) if arm.variant == stage.variant => *weight = stage.next_basis_points,
            Some(stage) if at == 0 => *weight = 10_000_u32.saturating_sub(stage.next_basis_points),
            _ => {}
        }
    }

    let after = (0..before.len()).map(|at| if at == 0 { 10_000 } else { 0 });
    Some(Decision {
        action: if is_rollback {
            decision::Action::Trip
        } else {
            decision::Action::Reallocate
        }
        .into(),
        policy: POLICY.to_owned(),
        engine: ENGINE.to_owned(),
        traffic_moved_basis_points: if is_rollback {
            before.iter().skip(1).sum::<u32>().min(10_000)
        } else {
            grown
        },
        weights_after: match undo_share(&inputs) {
            Some(share) if guard.undo => record::at_share(&inputs, share),
            _ if is_rollback => after.collect(),
            _ => before,
        },
        narrative: vec![Sentence {
            text: format!("{reason}."),
            numbers: Vec::new(),
        }],
        reason,
        guard: Some(GuardDecision {
            inputs: Some(inputs),
            ..guard
        }),
        ..Decision::default()
    })
}

fn kind(guard: &GuardDecision) -> (i32, bool, bool, i32) {
    (guard.action, guard.release, guard.advance, guard.turn)
}

/// Runs the guard's rules again on these inputs, and returns the decision that has the same action as `like`.
/// It shows whether a recorded decision can be reproduced.
pub(crate) fn recompute(inputs: GuardInputs, like: &GuardDecision) -> Option<Decision> {
    // The question about a long watch depends only on the time. Its record omits what delays the watch, so `steps` may not return it.
    let question = course::long_watch(&inputs).map(|guard| (guard, String::new()));
    let step = steps(&inputs, &assess(&inputs))
        .into_iter()
        .chain(question)
        .find(|(guard, _)| kind(guard) == kind(like))?;
    record(inputs, step)
}

/// Removes the data that a decision does not depend on from its inputs, to keep its record small. With `others`, the
/// data of some healthy metrics stay, so that a reader can see the normal noise.
fn trimmed(inputs: &GuardInputs, guard: &GuardDecision, others: bool) -> GuardInputs {
    let is_named = |rule: &_| guard.findings.iter().any(|finding| finding.rule == *rule);
    let mut order: Vec<(usize, &GuardSeries)> = inputs.series.iter().enumerate().collect();
    order.sort_by_key(|(_, series)| {
        let finding_position = guard.findings.iter().position(|finding| {
            (&finding.rule, &finding.variant) == (&series.rule, &series.variant)
        });
        (
            finding_position.unwrap_or(usize::MAX),
            !is_named(&series.rule),
        )
    });

    let mut bytes = 0;
    order.retain(|(_, series)| {
        bytes += series.encoded_len();
        bytes <= MAX_RECORDED_BYTES
            && !guard.findings.is_empty()
            && (others || is_named(&series.rule))
    });

    order.truncate(MAX_RECORDED_SERIES);
    order.sort_by_key(|(at, _)| *at);
    let problems = inputs
        .coverage
        .iter()
        .filter(|coverage| holds_growth(coverage));

    let mut problems: Vec<GuardCoverage> = problems.cloned().collect();
    // A rollback's record must keep the guardrails that roll back on missing data, so they come first.
    problems.sort_by_key(|coverage| {
        on_missing(coverage) != OnMissing::RollBack && guard.action() == GuardAction::Rollback
    });
    problems.truncate(MAX_FINDINGS);
    GuardInputs {
        version: VERSION,
        series: order
            .into_iter()
            .map(|(_, series)| series.clone())
            .collect(),
        totals: inputs
            .totals
            .iter()
            .filter(|totals| is_named(&totals.rule))
            .cloned()
            .collect(),
        baselines: inputs
            .baselines
            .iter()
            .filter(|baseline| is_named(&baseline.rule))
            .take(4)
            .cloned()
            .collect(),
        coverage: problems,
        arms: inputs.arms.clone(),
        progress: inputs.progress.clone(),
        calibration: Vec::new(),
        rejected: inputs.rejected.clone(),
        gate: inputs.gate.iter().take(MAX_FINDINGS).cloned().collect(),
        stage: inputs.stage.clone(),
        completed_stage: inputs.completed_stage.clone(),
        totals_checks: inputs
            .totals_checks
            .iter()
            .take(course::RECORDED_CHECKS)
            .cloned()
            .collect(),
        scope: inputs.scope.clone(),
        new_service: inputs.new_service.clone(),
        new_version: inputs.new_version.clone(),
        harmed_users: inputs.harmed_users.clone(),
        user_checks: inputs.user_checks.clone(),
        lasting_doubt: inputs.lasting_doubt.clone(),
        ..*inputs
    }
}

/// The decisions that an assessment calls for, most important first.
///
/// Each is computed once more from only the inputs that its record keeps, so that anyone can reproduce it later.
#[must_use]
pub fn decide(inputs: &GuardInputs, assessment: &Assessment) -> Vec<Decision> {
    let decide = |(guard, reason): Step| {
        let is_hold = guard.action() == GuardAction::Hold;
        let again = |others: bool| recompute(trimmed(inputs, &guard, others), &guard);

        // Without the other series, the evidence can fall short of the action. The strongest that it still supports is taken.
        let weaker = || {
            let inputs = trimmed(inputs, &guard, true);
            let step =
                steps(&inputs, &assess(&inputs))
                    .into_iter()
                    .find(|(other_decision, _)| {
                        other_decision.action < guard.action
                            && !other_decision.release
                            && !other_decision.advance
                    })?;

            let weaker_decision = record(inputs, step)?;
            let may_weaken = !is_hold && reason.is_empty();
            may_weaken.then_some(weaker_decision)
        };

        again(true).or_else(|| again(false)).or_else(weaker)
    };

    steps(inputs, assessment)
        .into_iter()
        .filter_map(decide)
        .collect()
}
