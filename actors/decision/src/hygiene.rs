//! Data-quality checks: what an analyst looks at before any effect.
//!
//! | id | blocks | when |
//! |---|---|---|
//! | `sample_ratio` | yes | units do not follow the weights |
//! | `unrecorded` | yes | exposures known by a receipt only, or lost, are more than .5 %, or differ between arms |
//! | `units_in_two_arms` | yes | more than 1 % of units saw two arms and count in both |
//! | `diluted` | no | more than 1 % of users saw two arms and count for the first |
//! | `waiting_full` | no | events were evicted while they waited for an exposure |
//! | `edited` | yes, if an arm's value changed | the flag's definition changed while the experiment held it |
//! | `late` | no | more than 5 % of events came too late, or before their exposure, and count nowhere |
//! | `no_traffic` | no | no unit came for an hour after the start, or for a day |
//! | `no_outcomes` | no | a thousand units, and not one outcome of the primary metric |
//! | `zombie` | no | twice the units that a person planned, eight weeks, or a proposal that nobody has answered for a week |
//! | `peeking` | yes | a test for one look, read before its horizon |
//! | `unmatched` | yes, if the arms differ | events came with a receipt for an arm, but under another user key |
//! | `sum_per_user` | yes, if it decides a lower-is-better verdict | a mean adds up several events per user |
//! | `no_values` | no | a mean's events are all worth 1 |
//! | `dominated` | no | a few users make up most of an arm's variance |
//! | `outside_window`, `ahead_of_exposure` | no | a large share of events is affected |
//!
//! An owner holds back for the first three (`blocks.rs`), and when `unmatched` or `sum_per_user` blocks (`quality.rs`).

use std::collections::BTreeMap;

use featureops_proto::internal::units::{DAY_MS, HOUR_MS};
use featureops_proto::internal::words::FindingId;
use featureops_proto::v1;

use crate::blocks::CROSSED_SHARE_MAX;
use crate::confidence::planned;
use crate::finding::{Finding, of_blocks};
use crate::number::ten_digits;
use crate::result::findings::dominated;
use crate::result::users::has_planned_size;
use crate::{quality, sums};

/// A few reads are always under way at a stop. More than this many and this share of the users are reported.
const AFTER_STOP_MIN: f64 = 5.0;
const AFTER_STOP_SHARE_MAX: f64 = 0.005;
/// Events that count nowhere beyond this share are told of.
const LATE_SHARE_MAX: f64 = 0.05;
/// At a fixed split, more users than this in two variants are a fault of the integration.
const FIXED_CROSSED_SHARE_MAX: f64 = 0.05;
/// Events below which no share of them is.
const EVENTS_MIN: u64 = 100;
/// Units without a single outcome.
const SILENT_UNITS: u64 = 1_000;
/// Longest useful run.
const RUN_MS_MAX: i64 = 56 * DAY_MS;
/// Longest time a proposal waits for a person who looks.
const ANSWER_MS_MAX: i64 = 7 * DAY_MS;

/// Changes of the flag's definition while the experiment held it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Edits {
    /// Those by which an arm served another value.
    pub arms: u32,
    /// Others that change who is in the experiment or what else is served: rules, prerequisites, the default.
    pub audience: u32,
}

/// What the findings rest on.
#[derive(Debug, Clone, Copy)]
pub struct Evidence<'a> {
    /// Of the running generation, as of now.
    pub inputs: &'a v1::DecisionInputs,
    /// It is, not paused, tripped or over.
    pub running: bool,
    /// Log time of the first start.
    pub started_ms: i64,
    /// Log time of the newest exposure, to the minute; 0: none.
    pub last_unit_ms: i64,
    /// Events by verdict name.
    pub verdicts: &'a BTreeMap<String, u64>,
    /// Of the flag.
    pub edits: Edits,
    /// Log time of the newest decision, when it is proposed and waits for a person.
    pub proposed_ms: Option<i64>,
}

/// Whether so many users saw two variants that a fixed split cannot explain it.
#[must_use]
pub fn is_crossing_a_fault(inputs: &v1::DecisionInputs) -> bool {
    let share = inputs.crossed_units as f64 / inputs.exposed_units.max(1) as f64;
    inputs.optimizer.is_some()
        && inputs.policy() == v1::experiment::Policy::Fixed
        && share > FIXED_CROSSED_SHARE_MAX
}

/// Everything that is wrong, what blocks first.
#[must_use]
pub fn findings(evidence: &Evidence<'_>) -> Vec<Finding> {
    let mut found = of_blocks(evidence.inputs);
    let mut say = |id, blocks, text: String| {
        found.push(Finding {
            id,
            text,
            blocks,
            arm: None,
        })
    };

    let switched =
        evidence.inputs.crossed_units as f64 / evidence.inputs.exposed_units.max(1) as f64;
    if is_crossing_a_fault(evidence.inputs) {
        let text = format!(
            "{:.0}% of users saw more than one variant, although the split is fixed. They count for their first variant, \
             which understates the effect; check that every service evaluates the flag with the same user key",
            switched * 100.0
        );

        say(FindingId::Diluted.as_str(), false, text);
    } else if evidence.inputs.optimizer.is_some() && switched > CROSSED_SHARE_MAX {
        let text = format!(
            "{:.1}% of users saw more than one variant (ramp steps, traffic reductions, assignment that is not sticky, or in-process clients). \
             They count for their first variant, so results stay valid but understate the effect",
            switched * 100.0
        );

        say(FindingId::Diluted.as_str(), false, text);
    }

    if let Some(dropped) = evidence.verdicts.get("WAITING_FULL") {
        let text = format!(
            "{dropped} events of users without an exposure were dropped early because the waiting queue was full; \
             send exposures before metric events"
        );

        say(FindingId::WaitingFull.as_str(), false, text);
    }

    let after_stop = evidence.verdicts.get("AFTER_STOP").copied().unwrap_or(0);
    if after_stop as f64
        > AFTER_STOP_SHARE_MAX * evidence.inputs.exposed_units as f64 + AFTER_STOP_MIN
    {
        let text = format!(
            "{after_stop} reads of the flag from before the stop or rollback arrived after it, and their users are missing from the result. \
             If they came from one region or service, the result does not speak for its users"
        );

        say("after_stop", false, text);
    }

    let Edits { arms, audience } = evidence.edits;
    if arms > 0 {
        let text = "an arm's value was changed while the experiment ran, so its results mix two treatments; stop \
         it and start a new one";
        say(FindingId::Edited.as_str(), true, text.to_owned());
    }

    if audience > 0 {
        let text = format!(
            "the flag's targeting was changed {audience} times while the experiment ran, so earlier and \
             later units may not be comparable"
        );

        say(FindingId::Edited.as_str(), false, text);
    }

    if let Some(text) = late(evidence.verdicts) {
        say(FindingId::Late.as_str(), false, text);
    }
    if evidence.running {
        if let Some(text) = no_traffic(evidence) {
            say(FindingId::NoTraffic.as_str(), false, text);
        }
        if let Some(text) = no_outcomes(evidence.inputs) {
            say(FindingId::NoOutcomes.as_str(), false, text);
        }
        for text in zombie(evidence) {
            say(FindingId::Zombie.as_str(), false, text);
        }
    }

    let inputs = evidence.inputs;
    found.extend(quality::findings(inputs, evidence.verdicts));

    let variants: Vec<String> = inputs.arms.iter().map(|arm| arm.variant.clone()).collect();
    found.extend(
        sums::of_result(inputs)
            .iter()
            .flatten()
            .filter_map(|metric_sums| dominated(&variants, &inputs.metric_names, metric_sums)),
    );

    found.sort_by_key(|finding| !finding.blocks);
    found
}

/// The first finding about metric events that forbids a verdict and stops the optimizer.
#[must_use]
pub fn blocking_event_problem(inputs: &v1::DecisionInputs) -> Option<Finding> {
    quality::block(inputs)
}

/// A test for one look, read before its horizon: it finds effects that are not there more often than it says.
#[must_use]
pub fn peeking(units: f64, horizon: f64) -> Option<Finding> {
    (units < horizon).then(|| Finding {
        id: "peeking",
        text: format!(
            "a fixed-horizon test is valid only at its planned size of {} units, and there are {}; wait, \
             or use the sequential method",
            ten_digits(horizon),
            ten_digits(units)
        ),
        blocks: true,
        arm: None,
    })
}

fn late(verdicts: &BTreeMap<String, u64>) -> Option<String> {
    let of = |names: &[&str]| {
        names
            .iter()
            .filter_map(|name| verdicts.get(*name))
            .sum::<u64>()
    };
    let lost = of(&["LATE", "BEFORE_EXPOSURE", "EXPIRED_RECEIPT"]);
    let events = lost + of(&["COUNTED", "REPEATED"]);
    let share = lost as f64 / events.max(1) as f64;
    (events >= EVENTS_MIN && share > LATE_SHARE_MAX).then(|| {
        format!(
            "{}% of events arrived too late or before their exposure and were not counted; send them \
             sooner, or raise the metric's late limit",
            ten_digits(libm::round(share * 1_000.0) / 10.0)
        )
    })
}

fn no_traffic(evidence: &Evidence<'_>) -> Option<String> {
    let now = evidence.inputs.log_time_ms;
    if evidence.last_unit_ms == 0 {
        let since = now.saturating_sub(evidence.started_ms);
        return (since > HOUR_MS).then(|| {
            "no exposures since the start; check that the flag is evaluated and exposures are sent".to_owned()
        });
    }
    let quiet = now.saturating_sub(evidence.last_unit_ms);
    (quiet > DAY_MS).then(|| {
        format!(
            "no new units for {} hours; check that the flag is still evaluated",
            quiet / HOUR_MS
        )
    })
}

fn no_outcomes(inputs: &v1::DecisionInputs) -> Option<String> {
    let metric = inputs
        .metrics
        .iter()
        .find(|metric| metric.role() == v1::Role::Primary)?;
    let silent = |arm: &v1::ArmMoments| {
        let slot = arm.slots.get(metric.slot as usize);
        slot.and_then(|slot| slot.sum.as_ref())
            .is_none_or(|sum| sum.get() == 0)
    };
    let all = || inputs.strata.iter().flat_map(|stratum| &stratum.arms);
    let units = all().fold(0_u64, |sum, arm| sum.saturating_add(arm.units));
    (units >= SILENT_UNITS && all().all(silent)).then(|| {
        format!(
            "{units} units but no events for {}; check that the metric is being sent",
            crate::inputs::metric_name(inputs, &metric.metric)
        )
    })
}

fn zombie(evidence: &Evidence<'_>) -> Vec<String> {
    let inputs = evidence.inputs;
    let now = inputs.log_time_ms;
    let mut found = Vec::new();
    let planned = planned(inputs.planned_units);
    let has_end = inputs
        .optimizer
        .as_ref()
        .is_some_and(|optimizer| optimizer.planned_close_ms != 0 && !optimizer.closed_early);

    let running = now.saturating_sub(evidence.started_ms);
    if has_planned_size(inputs) && inputs.exposed_units >= planned.saturating_mul(2) {
        found.push(format!(
            "{} units, twice the planned {planned}; make a decision and stop the experiment",
            inputs.exposed_units
        ));
    } else if evidence.started_ms > 0 && running > RUN_MS_MAX && !has_end {
        found.push(format!(
            "running for {} days; make a decision and stop the experiment",
            running / DAY_MS
        ));
    }

    if let Some(since) = evidence.proposed_ms
        && now.saturating_sub(since) > ANSWER_MS_MAX
    {
        let days = now.saturating_sub(since) / DAY_MS;
        found.push(format!(
            "a proposed decision has been waiting for review for {days} days"
        ));
    }

    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inputs(units: u64, converted: i128) -> v1::DecisionInputs {
        let sum = Some(v1::Int128::new(converted));
        let slot = v1::SlotMoments {
            sum,
            squares: sum,
            ..v1::SlotMoments::default()
        };

        let arm = v1::ArmMoments {
            units,
            slots: vec![slot],
            ..v1::ArmMoments::default()
        };

        v1::DecisionInputs {
            log_time_ms: 100 * DAY_MS,
            metrics: vec![v1::MetricInput {
                metric: "paid".into(),
                role: v1::Role::Primary.into(),
                ..v1::MetricInput::default()
            }],
            arms: vec![v1::ArmInput::default(); 2],
            weights: vec![5_000; 2],
            allocation_version: 1,
            generation: 1,
            strata: vec![v1::Stratum {
                generation: 1,
                arms: vec![arm.clone(), arm],
                ..v1::Stratum::default()
            }],
            exposed_units: 2 * units,
            ..v1::DecisionInputs::default()
        }
    }

    fn evidence<'a>(
        inputs: &'a v1::DecisionInputs,
        verdicts: &'a BTreeMap<String, u64>,
    ) -> Evidence<'a> {
        Evidence {
            inputs,
            running: true,
            started_ms: 99 * DAY_MS,
            last_unit_ms: 100 * DAY_MS,
            verdicts,
            edits: Edits::default(),
            proposed_ms: None,
        }
    }

    fn ids(evidence: &Evidence<'_>) -> Vec<(&'static str, bool)> {
        findings(evidence)
            .iter()
            .map(|finding| (finding.id, finding.blocks))
            .collect()
    }

    #[test]
    fn a_healthy_experiment_has_no_findings() {
        let inputs = inputs(5_000, 500);
        let verdicts = BTreeMap::from([("COUNTED".to_owned(), 11_000)]);
        assert_eq!(ids(&evidence(&inputs, &verdicts)), []);
    }

    #[test]
    #[expect(clippy::too_many_lines, reason = "a table of cases")]
    fn each_ill_is_named_and_only_untrustworthy_data_block() {
        let healthy = inputs(5_000, 500);
        let none = BTreeMap::new();
        let base = evidence(&healthy, &none);
        let mut unequal = healthy.clone();
        unequal.strata[0].arms[1].units = 4_000;
        assert_eq!(
            ids(&Evidence {
                inputs: &unequal,
                ..base
            }),
            [("sample_ratio", true)]
        );

        let crossed = v1::DecisionInputs {
            crossed_units: 200,
            ..healthy.clone()
        };

        assert_eq!(
            ids(&Evidence {
                inputs: &crossed,
                ..base
            }),
            [("units_in_two_arms", true)]
        );

        let lost = v1::DecisionInputs {
            lost_units: 90,
            ..healthy.clone()
        };

        assert_eq!(
            ids(&Evidence {
                inputs: &lost,
                ..base
            }),
            [("unrecorded", true)]
        );

        let edits = Edits {
            arms: 1,
            audience: 2,
        };

        assert_eq!(
            ids(&Evidence { edits, ..base }),
            [("edited", true), ("edited", false)]
        );

        let verdicts = BTreeMap::from([("COUNTED".to_owned(), 900), ("LATE".to_owned(), 100)]);
        assert_eq!(
            ids(&Evidence {
                verdicts: &verdicts,
                ..base
            }),
            [("late", false)]
        );

        assert!(
            findings(&Evidence {
                verdicts: &verdicts,
                ..base
            })[0]
                .text
                .starts_with("10% of events")
        );

        let silent = inputs(5_000, 0);
        assert_eq!(
            ids(&Evidence {
                inputs: &silent,
                ..base
            }),
            [("no_outcomes", false)]
        );

        assert_eq!(
            ids(&Evidence {
                last_unit_ms: 98 * DAY_MS,
                ..base
            }),
            [("no_traffic", false)]
        );

        let empty = inputs(0, 0);
        assert_eq!(
            ids(&Evidence {
                inputs: &empty,
                last_unit_ms: 0,
                ..base
            }),
            [("no_traffic", false)]
        );

        assert_eq!(
            ids(&Evidence {
                started_ms: DAY_MS,
                ..base
            }),
            [("zombie", false)]
        );

        assert_eq!(
            ids(&Evidence {
                proposed_ms: Some(90 * DAY_MS),
                ..base
            }),
            [("zombie", false)]
        );

        let unplanned = inputs(20_000, 500);
        assert_eq!(
            ids(&Evidence {
                inputs: &unplanned,
                ..base
            }),
            []
        );

        let many = v1::DecisionInputs {
            planned_units: 15_000,
            ..unplanned
        };

        assert_eq!(
            ids(&Evidence {
                inputs: &many,
                ..base
            }),
            [("zombie", false)]
        );

        // What is over is no zombie.
        assert_eq!(
            ids(&Evidence {
                inputs: &many,
                running: false,
                ..base
            }),
            []
        );

        assert!(
            peeking(99.0, 100.0).is_some_and(|finding| finding.blocks)
                && peeking(100.0, 100.0).is_none()
        );
    }
}
