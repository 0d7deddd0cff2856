//! An experiment's status: its result, the ledger's totals, and what its owner is waiting for.

use featureops_core::replication::replica::Replica;
use featureops_core::request;
use featureops_decision::assessment::Assessment;
use featureops_decision::inputs::{has_phases, is_balanced};
use featureops_decision::policies::evidence::Evidence;
use featureops_decision::policies::promotion::{Step, next_for as next_promotion_step};
use featureops_decision::policies::{bandit, ramp};
use featureops_decision::result::Judgement;
use featureops_decision::result::excluded::block as exclusion_block;
use featureops_decision::result::findings::missed_events;
use featureops_decision::{blocks, sample_ratio};
use featureops_proto::timestamp_if_set;
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::metric::Kind;
use featureops_proto::v1::{
    ArmStatus, AutonomyLevel, DecisionInputs, ExperimentStatus, MetricInput, MetricTotals,
    RampStatus, experiment,
};
use featureops_state::traffic::{ActiveHold, mover_of_split};
use featureops_state::{ArmTotals, ExperimentView, State};
use featureops_text::format::share_text;

use super::outcome::Outcome;
use super::{Material, hold_text, hygiene, phases};

/// The basis points by which a policy's wish must exceed the cap before the status names it.
const NOTABLE_EXCESS: u32 = 50;

/// The status; nothing when there is no such experiment.
#[must_use]
pub fn of(replica: &Replica, environment: &str, id: &str) -> Option<ExperimentStatus> {
    let (material, safe_variant, policy_state, awaited) = replica.read(|state| {
        let material = Material::of(state, environment, id)?;
        let tripped = material.view.experiment.state() == experiment::State::Tripped;
        let safe_variant = tripped
            .then(|| {
                state
                    .flag(environment, &material.view.experiment.flag)?
                    .safe_variant
            })
            .flatten();

        let policy_state = state.served_policy_state(material.view.experiment.number);
        let awaited = waits_for(state, environment, &material.view);
        Some((material, safe_variant, policy_state, awaited))
    })?;

    let outcome = material.outcome().ok();
    let findings = match &outcome {
        Some(outcome) => outcome.quality.clone(),
        None => material.findings().iter().map(hygiene::message).collect(),
    };

    let earlier_phases = phases::results(&material.view, &material.phases);
    let Material {
        view,
        conclusion,
        position,
        log_time_ms,
        ..
    } = material;

    let mut arms = arms(&view, outcome.as_ref());
    if let Some(safe) = &safe_variant {
        for arm in &mut arms {
            arm.weight_basis_points = if arm.variant == *safe {
                featureops_state::BUCKETS
            } else {
                0
            };
        }
    }

    let judged = outcome.as_ref().map(|outcome| &outcome.found);

    let running = judged.filter(|_| view.experiment.state() == experiment::State::Running);
    let evidence = judged.and_then(|found| Evidence::of(&view.inputs, &found.assessment));
    let bandit = evidence.zip(policy_state).map(|(evidence, state)| {
        featureops_bandits::live::status(&evidence, &state, running.is_some())
    });
    Some(ExperimentStatus {
        conclusion,
        bandit,
        arms,
        follow_up: judged.and_then(Judgement::follow_up),
        earlier_phases,
        exposed_units: view.rows,
        blocked: blocked(&view, running, awaited),
        decisions: outcome.as_ref().map(Outcome::verdicts).unwrap_or_default(),
        promotion: running
            .map(|found| promotion(&view.inputs, found))
            .unwrap_or_default(),
        sample_ratio_p: sample_ratio::of_inputs(&view.inputs),
        contrasts: outcome.as_ref().map(Outcome::contrasts).unwrap_or_default(),
        verdicts: view.verdicts,
        marked_units: view.marked,
        crossed_units: view.crossed,
        lost_units: view.lost,
        sample: view.sample,
        strata: view.strata.len() as u64,
        rows: view.rows,
        entries: view.entries,
        bytes: view.bytes,
        covariates: view.covariates,
        capped_entries: view.capped,
        autonomy: Some(view.autonomy),
        log_time: timestamp_if_set(log_time_ms),
        position: request::position(position),
        last_decision: view.last_decision,
        ramp: ramp_of(&view.inputs),
        kept: view.kept,
        thinned_units: view.thinned,
        folded: view.folded,
        hygiene: findings,
        experiment: Some(view.experiment),
        result: outcome.map(|outcome| outcome.found.result),
        outcome: None,
    })
}

/// The ledger's totals of each arm, with the result's means.
pub(super) fn arms(view: &ExperimentView, outcome: Option<&Outcome>) -> Vec<ArmStatus> {
    let beliefs = outcome.and_then(|outcome| outcome.found.assessment.beliefs.as_ref());

    let compared: Vec<_> = outcome
        .iter()
        .flat_map(|outcome| outcome.found.comparisons())
        .collect();

    let arms =
        view.experiment
            .arms
            .iter()
            .zip(&view.arms)
            .enumerate()
            .map(|(index, (arm, totals))| {
                let metric = |metric: &MetricInput| {
                    let all = compared
                        .iter()
                        .find(|(compared_metric, _)| compared_metric.metric == metric.metric);
                    let comparison = all.and_then(|(_, all)| all.get(index.saturating_sub(1)));
                    let side = comparison.map(|comparison| {
                        if index == 0 {
                            (comparison.units.0, comparison.means.0)
                        } else {
                            (comparison.units.1, comparison.means.1)
                        }
                    });

                    let adjusted_mean =
                        side.filter(|(units, _)| *units > 0.0).map(|(_, mean)| mean);
                    MetricTotals {
                        adjusted_mean,
                        ..totals_of(metric, totals)
                    }
                };

                ArmStatus {
                    variant: arm.variant.clone(),
                    weight_basis_points: view.weights.get(index).copied().unwrap_or_default(),
                    units: totals.units,
                    metrics: view.metrics.iter().map(metric).collect(),
                    probability_best: beliefs
                        .and_then(|beliefs| beliefs.p_best.get(index).copied()),
                    established: arm.established,
                }
            });

    arms.collect()
}

/// What a promotion is waiting for.
fn promotion(inputs: &DecisionInputs, found: &Judgement) -> String {
    match next_promotion_step(inputs, found) {
        Ok(Step::Wait(text)) => text,
        Ok(Step::Decide(decision)) => decision.reason,
        Ok(Step::None) | Err(_) => String::new(),
    }
}

/// Where a ramp stands, and what it waits for.
fn ramp_of(inputs: &DecisionInputs) -> Option<RampStatus> {
    if inputs.policy() != Policy::Ramp {
        return None;
    }
    let standing = ramp::standing(inputs).ok()?;
    let waits = match ramp::decide(inputs) {
        Ok(ramp::Verdict::Wait(waits)) => waits.iter().map(ramp::Wait::text).collect(),
        Ok(ramp::Verdict::Go(climb)) if climb.standing.approval => {
            vec!["human approval".to_owned()]
        }
        Ok(ramp::Verdict::Go(_)) => Vec::new(),
        Err(error) => vec![format!("inputs refused: {error}")],
    };

    let next = standing.next.and_then(|next| inputs.ramp_steps.get(next));
    Some(RampStatus {
        step: standing.step.map_or(0, |step| step as u32 + 1),
        steps: inputs.ramp_steps.len() as u32,
        next_basis_points: next.map_or(0, |next| next.basis_points),
        hold_until: timestamp_if_set(standing.hold_until_ms),
        units: standing.units,
        minimum_units: standing.units_min,
        approval: standing.approval,
        waits_for: waits,
    })
}

/// The holds, the cool-down and the sources of events that an experiment waits for, each as a reason.
fn waits_for(state: &State, environment: &str, view: &ExperimentView) -> Vec<String> {
    let flag = &view.experiment.flag;
    let number = view.experiment.number;
    let mover = mover_of_split(&view.experiment);
    let words = |active: &ActiveHold| hold_text::cause_and_end(flag, active);

    let holds = state.holds_against(environment, flag, mover);
    let mut reasons: Vec<String> = holds.iter().map(words).collect();
    if view.cool_down_until_ms > 0 {
        reasons.push("cool-down after a manual change".to_owned());
    }
    if state.awaits_kafka(number) {
        reasons.push("the result does not yet include all events from Kafka".to_owned());
    }
    if state.awaits_relay(number) {
        reasons.push("a relay has stopped reporting, so the result may lack its events".to_owned());
    }
    reasons
}

/// Why no autonomous growth happens now; the state machine has the last word on each.
fn blocked(view: &ExperimentView, judged: Option<&Judgement>, awaited: Vec<String>) -> Vec<String> {
    let mut reasons = Vec::new();
    if view.experiment.state() != experiment::State::Running {
        reasons.push(format!(
            "the experiment is {}",
            view.experiment.state().as_str_name()
        ));

        return reasons;
    }

    if view.experiment.external.is_some() {
        return vec!["another system assigns its users".to_owned()];
    }
    match view.reallocate {
        AutonomyLevel::A4Bounded | AutonomyLevel::A5Autopilot => {}
        level => {
            let name = level.as_str_name().rsplit('_').next().unwrap_or_default();
            reasons.push(format!(
                "autonomy is {}; traffic increases automatically only at the levels bounded and autopilot",
                name.to_lowercase()
            ));
        }
    }

    if !has_phases(&view.inputs) {
        reasons
            .push("a person approves every change, until the experiment is restarted".to_owned());
    }

    reasons.extend(awaited);
    let fixed = view.inputs.policy() == Policy::Fixed;
    let stops = blocks::blocks(&view.inputs)
        .into_iter()
        .filter(|block| fixed || block.stops_learning());
    reasons.extend(stops.map(|block| block.text()));
    reasons.extend(
        featureops_decision::hygiene::blocking_event_problem(&view.inputs)
            .map(|finding| finding.text),
    );

    reasons.extend(exclusion_block(&view.inputs));
    if view.inputs.policy() == Policy::Thompson {
        reasons.extend(
            missed_events(&view.inputs)
                .filter(|finding| finding.blocks)
                .map(|finding| finding.text),
        );
    }

    if let Some(judged) = judged {
        let found = &judged.assessment;

        // A bandit that moves away from a worse arm is not blocked by it.
        let ramp = view.inputs.policy() == Policy::Ramp;
        let held =
            |arm| (ramp && found.is_held(arm)) || found.harms.iter().any(|harm| harm.arm == arm);
        reasons.extend(
            found
                .arms
                .iter()
                .filter(|verdict| held(verdict.arm))
                .map(|verdict| verdict.reason.clone()),
        );

        if ramp && !held(1) && judged.holds_ramp() {
            reasons
                .push("the ramp is held: the treatment looks worse than control so far".to_owned());
        }

        if is_balanced(&view.inputs) {
            reasons.extend(reached_cap(&view.inputs));
        } else if view.inputs.policy() == Policy::Thompson {
            reasons.extend(capped(&view.inputs, found));
        }
    }

    if view.inputs.policy() == Policy::Ramp
        && let Ok(ramp::Verdict::Wait(waits)) = ramp::decide(&view.inputs)
    {
        reasons.extend(
            waits
                .iter()
                .filter(|wait| wait.stands_in_the_way())
                .map(ramp::Wait::text),
        );
    }

    reasons
}

fn new_weight(inputs: &DecisionInputs, weights: &[u32]) -> u32 {
    weights
        .iter()
        .zip(&inputs.arms)
        .skip(1)
        .filter(|(_, arm)| !arm.established)
        .map(|(weight, _)| *weight)
        .sum()
}

fn reached_cap(inputs: &DecisionInputs) -> Option<String> {
    let cap = inputs.new_arm_cap_basis_points;
    (new_weight(inputs, &inputs.weights) == cap).then(|| {
        format!(
            "new-arm cap: new variants are limited to {} of traffic",
            share_text(cap)
        )
    })
}

/// The cap on new arms, where it is what keeps the policy from giving them more.
fn capped(inputs: &DecisionInputs, assessment: &Assessment) -> Option<String> {
    let allocation = bandit::allocation(inputs, assessment).ok()??;
    let new = |weights: &[u32]| new_weight(inputs, weights);
    let wanted = new(&allocation.unbounded);
    let cap = inputs.new_arm_cap_basis_points;
    let held = new(&allocation.weights) == cap && wanted > cap.saturating_add(NOTABLE_EXCESS);
    held.then(|| {
        format!(
            "new-arm cap: new variants are limited to {} of traffic and would otherwise get {}",
            share_text(cap),
            share_text(wanted)
        )
    })
}

fn totals_of(metric: &MetricInput, arm: &ArmTotals) -> MetricTotals {
    let at = |slot: u32, scale: u32| {
        let sum = usize::try_from(slot)
            .ok()
            .and_then(|slot| arm.sums.get(slot))
            .copied()
            .unwrap_or_default();

        sum as f64 / featureops_core::ingest::fixed_point::one(scale)
    };

    // The inputs' scale is 0 for counts and proportions.
    let total = at(metric.slot, metric.decimal_scale);
    let over = match metric.kind() {
        Kind::Ratio => at(metric.denominator_slot, metric.denominator_decimal_scale),
        _ => arm.units as f64,
    };

    let mean = if over == 0.0 { 0.0 } else { total / over };
    MetricTotals {
        metric: metric.metric.clone(),
        total,
        mean,
        adjusted_mean: None,
    }
}

#[cfg(test)]
mod tests {
    use featureops_decision::result::assess;

    use super::*;

    #[test]
    fn a_cap_that_holds_a_decision_back_is_named() {
        use featureops_proto::v1::{ArmInput, ArmMoments, Int128, Role, SlotMoments, Stratum};
        let arm = |units: u64, converted: i128| ArmMoments {
            units,
            slots: vec![SlotMoments {
                sum: Some(Int128::new(converted)),
                squares: Some(Int128::new(converted)),
                ..SlotMoments::default()
            }],
            ..ArmMoments::default()
        };

        let mut inputs = DecisionInputs {
            policy: Policy::Thompson.into(),
            generation: 1,
            planned_units: 20_000,
            log_time_ms: 1_700_000_000_000,
            arms: ["off", "on"]
                .map(|variant| ArmInput {
                    variant: variant.to_owned(),
                    established: variant == "off",
                })
                .into(),
            weights: vec![8_000, 2_000],
            new_arm_cap_basis_points: 2_000,
            control_floor_basis_points: 1_000,
            metrics: vec![MetricInput {
                metric: "purchase".to_owned(),
                kind: Kind::Proportion.into(),
                role: Role::Primary.into(),
                ..MetricInput::default()
            }],
            strata: vec![Stratum {
                generation: 1,
                start_minute: 28_000_000,
                minutes: 60,
                arms: vec![arm(4_000, 200), arm(1_000, 150)],
                ..Default::default()
            }],
            ..DecisionInputs::default()
        };

        let capped = |inputs: &DecisionInputs| capped(inputs, &assess(inputs).unwrap());
        let said = capped(&inputs).unwrap();
        assert!(
            said.starts_with(
                "new-arm cap: new variants are limited to 20% of traffic and would otherwise get "
            ),
            "{said}"
        );

        // Where nothing wants more, or nothing is capped, nothing is held back.
        inputs.strata[0].arms[1] = arm(1_000, 20);
        assert_eq!(capped(&inputs), None);
        inputs.strata[0].arms[1] = arm(1_000, 150);
        inputs.arms[1].established = true;
        assert_eq!(capped(&inputs), None);
    }

    #[test]
    fn totals_are_shown_in_the_clients_units() {
        let arm = ArmTotals {
            units: 4,
            marked: 0,
            sums: vec![1_000, 2_500_000, 10],
        };

        let mean = MetricInput {
            kind: Kind::Mean.into(),
            slot: 1,
            decimal_scale: 6,
            ..MetricInput::default()
        };

        assert_eq!(
            (totals_of(&mean, &arm).total, totals_of(&mean, &arm).mean),
            (2.5, 0.625)
        );

        let proportion = MetricInput {
            kind: Kind::Proportion.into(),
            slot: 2,
            ..MetricInput::default()
        };

        assert_eq!(totals_of(&proportion, &arm).mean, 2.5);
        let nobody = ArmTotals {
            units: 0,
            marked: 0,
            sums: vec![],
        };

        assert_eq!(totals_of(&mean, &nobody).mean, 0.0);
    }
}
