//! Times how long a rollout's variant has looked harmful without enough evidence to reduce its traffic.

use featureops_proto::timestamp;
use featureops_proto::v1::{GuardInputs, GuardReading, RolloutBaseline};

use crate::ALL_TRAFFIC;
use crate::actions::course;
use crate::actions::harms::of_gate;
use crate::actions::protect::Assessment;
use crate::data::periods::{BLIP_PERIODS, LASTING_DOUBT_PERIODS};

/// The present probable harm. A metric per user looks worse by chance too often to count, and a guardrail that only holds
/// has a longer wait of its own.
fn present(inputs: &GuardInputs, assessment: &Assessment) -> Option<GuardReading> {
    let found = assessment
        .verdicts
        .iter()
        .filter(|(variant, _)| variant != ALL_TRAFFIC)
        .flat_map(|(_, verdict)| &verdict.harms)
        .filter(|harm| !harm.untrusted)
        .map(|harm| harm.reading.clone());
    let probable = inputs
        .gate
        .iter()
        .filter(|check| check.probable_harm)
        .map(|check| of_gate(inputs, check).reading);

    found.chain(probable).find(|reading| {
        let is_rejected = inputs
            .rejected
            .iter()
            .any(|rejected| rejected.rule == reading.rule);
        !is_rejected
            && reading
                .rule
                .iter()
                .all(|rule| !rule.hold_only && !rule.per_user)
    })
}

/// Notes in a rollout's record when probable harm begins and ends, and in the inputs whether it has lasted.
/// Returns whether the record has changed.
///
/// Evidence near a threshold comes and goes, so a gap of a few periods does not end a doubt.
pub fn follow(
    inputs: &mut GuardInputs,
    assessment: &Assessment,
    record: &mut RolloutBaseline,
) -> bool {
    let Some((_, course)) = course::of(inputs) else {
        return false;
    };

    let now_ms = inputs.log_time_ms;
    let before = [record.doubt_ms, record.doubt_absent_ms];
    let doubt = present(inputs, assessment);

    if record.doubt_absent_ms != 0
        && now_ms - record.doubt_absent_ms > BLIP_PERIODS as i64 * inputs.period_ms
    {
        record.doubt_ms = 0;
        record.doubt_absent_ms = 0;
    }
    if doubt.is_some() {
        record.doubt_absent_ms = 0;
        if record.doubt_ms == 0 {
            record.doubt_ms = now_ms;
        }
    } else if record.doubt_ms != 0 && record.doubt_absent_ms == 0 {
        record.doubt_absent_ms = now_ms;
    }

    // A person who resumes or advances the rollout has seen the doubt so far.
    let since_ms = record
        .doubt_ms
        .max(course.overruled_ms)
        .max(course.reached_ms);
    let has_lasted = now_ms - since_ms >= LASTING_DOUBT_PERIODS * inputs.period_ms;
    inputs.lasting_doubt = match doubt {
        Some(reading) if has_lasted => Some(GuardReading {
            onset_time: reading.onset_time.or(Some(timestamp(since_ms))),
            ..reading
        }),
        _ => None,
    };

    before != [record.doubt_ms, record.doubt_absent_ms]
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::{
        GateCheck, GuardAction, GuardArm, GuardRule, GuardStage, RolloutCourse,
    };

    use super::*;
    use crate::actions::protect::{assess, decide};

    const MINUTE_MS: i64 = 60_000;

    /// The first minute in which a rollout at 1% is rolled back, if its gate shows a harmful p99 in some minutes.
    fn minute_of_rollback(is_harmful: fn(i64) -> bool) -> Option<i64> {
        let arm = |variant: &str, basis_points| GuardArm {
            variant: variant.to_owned(),
            basis_points,
            adjustable: true,
            ..GuardArm::default()
        };
        let check = GateCheck {
            rule: Some(GuardRule {
                metric: "checkout.duration".to_owned(),
                statistic: "p99".to_owned(),
                ..GuardRule::default()
            }),
            variant: "on".to_owned(),
            value: 2_400.0,
            expected: 310.0,
            events: 900.0,
            harmful: true,
            ..GateCheck::default()
        };
        let mut record = RolloutBaseline::default();

        (1..60).find(|&minute| {
            let mut inputs = GuardInputs {
                log_time_ms: minute * MINUTE_MS,
                period_ms: MINUTE_MS,
                automatic: true,
                arms: vec![arm("off", 9_900), arm("on", 100)],
                gate: Vec::from_iter(is_harmful(minute).then(|| check.clone())),
                stage: Some(GuardStage {
                    variant: "on".to_owned(),
                    basis_points: 100,
                    next_basis_points: 500,
                    due_ms: 120 * MINUTE_MS,
                    course: Some(RolloutCourse::default()),
                    ..GuardStage::default()
                }),
                ..GuardInputs::default()
            };
            let assessment = assess(&inputs);
            follow(&mut inputs, &assessment, &mut record);

            let decisions = decide(&inputs, &assessment);
            let mut guards = decisions.iter().flat_map(|decision| &decision.guard);
            guards.any(|guard| guard.action() == GuardAction::Rollback)
        })
    }

    #[test]
    fn serious_harm_at_the_smallest_share_rolls_back_once_it_has_lasted() {
        assert_eq!(minute_of_rollback(|minute| minute >= 20), Some(30));
        assert_eq!(
            minute_of_rollback(|minute| minute % 3 != 0),
            Some(11),
            "short gaps"
        );
        assert_eq!(
            minute_of_rollback(|minute| minute % 14 < 7),
            None,
            "long gaps"
        );
    }
}
