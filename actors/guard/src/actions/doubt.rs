//! Times how long a rollout's variant has looked harmful without enough evidence to reduce its traffic.

use featureops_proto::timestamp;
use featureops_proto::v1::{GuardInputs, GuardReading, RolloutBaseline};

use crate::ALL_TRAFFIC;
use crate::actions::course;
use crate::actions::protect::{Assessment, of_gate};
use crate::data::periods::{BLIP_PERIODS, LASTING_DOUBT_PERIODS};
use crate::versions::Policy;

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
    let Some((_, course)) = course::of(inputs).filter(|_| Policy::of(inputs).follows_doubts) else {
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
    inputs.lasting_doubt = doubt.filter(|_| has_lasted).map(|reading| GuardReading {
        onset_time: reading.onset_time.or(Some(timestamp(since_ms))),
        ..reading
    });

    before != [record.doubt_ms, record.doubt_absent_ms]
}
