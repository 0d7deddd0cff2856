//! Data-quality findings about metric events: events that do not reach the result, and results that a metric's definition
//! or a few users distort.

use std::collections::BTreeMap;

use featureops_proto::internal::words::FindingId;
use featureops_proto::v1;
use featureops_proto::v1::metric::Kind;

use crate::estimator::ledger::means;
use crate::finding::Finding;
use crate::inputs::{counts, variant};
use crate::moments::metric_of;
use crate::sample_ratio::same_shares;

/// Shares of fewer events say nothing.
pub(crate) const EVENTS_MIN: f64 = 100.0;
/// So many events are not worth 1 each by chance.
const CONSTANT_EVENTS: f64 = 20.0;
/// Unmatched events block from this share of an arm's events on, if the arms differ at this level.
pub(crate) const UNMATCHED_SHARE: f64 = 0.02;
const UNMATCHED_ALPHA: f64 = 0.001;
/// Later users of shared devices, as a share of all units, from which they are reported and from which they block.
const SHARED_SHARE: f64 = 0.02;
const SHARED_SHARE_BLOCKS: f64 = 0.25;
const OUTSIDE_WINDOW_SHARE: f64 = 1.0 / 3.0;
const AHEAD_SHARE: f64 = 0.2;
/// A per-event mean that changes by less does not explain a change in the total.
const PER_EVENT_CHANGE: f64 = 0.01;
/// From this many events per user on, a metric looks like a measurement that every user reports.
const DENSE_EVENTS: f64 = 0.5;
/// Fewer events may be the goal of a sparse metric, such as refunds. It conflicts only if each event is this much worse.
const SPARSE_CHANGE: f64 = 0.1;

/// One metric in one arm over the whole phase, in the metric's unit.
#[derive(Debug, Clone, Copy, Default)]
struct Totals {
    users: f64,
    events: f64,
    sum: f64,
}

/// By arm; empty for an experiment without phases.
fn totals(inputs: &v1::DecisionInputs, metric: &v1::MetricInput) -> Vec<Totals> {
    let Some(counts) = counts(inputs) else {
        return Vec::new();
    };
    let slots = counts.events.len() / inputs.arms.len().max(1);
    let slot = metric.slot as usize;
    let scale = libm::pow(10.0, f64::from(metric.decimal_scale));
    let read = |value: Option<v1::Int128>| value.map_or(0.0, |value| value.get() as f64);
    let of = |arm: usize| {
        let events = counts
            .events
            .get(arm * slots + slot)
            .map_or(0.0, |events| *events as f64);

        let mut totals = Totals {
            events,
            ..Totals::default()
        };

        for cell in inputs
            .strata
            .iter()
            .filter_map(|cohort| cohort.arms.get(arm))
        {
            let moments = cell.slots.get(slot).copied().unwrap_or_default();
            totals.users += cell.units as f64;
            totals.sum += read(moments.sum) / scale;
        }

        totals
    };

    (0..inputs.arms.len()).map(of).collect()
}

fn finding(id: &'static str, blocks: bool, text: String) -> Finding {
    Finding {
        id,
        text,
        blocks,
        arm: None,
    }
}

/// The first finding about metric events that forbids a verdict and stops the optimizer.
pub(crate) fn block(inputs: &v1::DecisionInputs) -> Option<Finding> {
    let primary = metric_of(inputs, v1::Role::Primary).ok()?;
    unmatched(inputs, primary)
        .into_iter()
        .chain(links(inputs, primary))
        .chain(per_event(inputs, primary))
        .find(|finding| finding.blocks)
}

/// All findings. `verdicts` counts events by what became of them.
pub(crate) fn findings(
    inputs: &v1::DecisionInputs,
    verdicts: &BTreeMap<String, u64>,
) -> Vec<Finding> {
    let mut found = Vec::from_iter(
        metric_of(inputs, v1::Role::Primary)
            .ok()
            .and_then(|primary| unmatched(inputs, primary)),
    );

    found.extend(
        metric_of(inputs, v1::Role::Primary)
            .into_iter()
            .flat_map(|primary| links(inputs, primary)),
    );

    for metric in &inputs.metrics {
        found.extend(per_event(inputs, metric));
        found.extend(without_values(inputs, metric));
    }

    found.extend(silent_guardrail(inputs));
    let of = |name: &str| verdicts.get(name).map_or(0.0, |count| *count as f64);

    // Each user's first exposure is among the counted events.
    let counted = (of("COUNTED") - inputs.exposed_units as f64).max(0.0);
    let mut say = |id, (part, whole): (f64, f64), limit: f64, text: &str| {
        if whole >= EVENTS_MIN && part > limit * whole {
            found.push(finding(
                id,
                false,
                format!(
                    "{:.0}% of metric events ({part}) {text}",
                    100.0 * part / whole
                ),
            ));
        }
    };

    say(
        FindingId::OutsideWindow.as_str(),
        (of("OUTSIDE_WINDOW"), of("OUTSIDE_WINDOW") + counted),
        OUTSIDE_WINDOW_SHARE,
        "came after their user's attribution window and were not counted, so an effect that appears later is not \
         measured; to see it, use a metric with a longer window",
    );

    say(
        FindingId::AheadOfExposure.as_str(),
        (
            counts(inputs).map_or(0.0, |counts| counts.ahead_of_exposure as f64),
            counted,
        ),
        AHEAD_SHARE,
        "arrived seconds before their user's exposure and were counted, because they have no time of their own. If \
         they happened before the user saw the flag, they say nothing about it; send each event's time, or evaluate the flag earlier",
    );

    found
}

/// Events that carried a receipt for an arm, but another user key.
fn unmatched(inputs: &v1::DecisionInputs, primary: &v1::MetricInput) -> Option<Finding> {
    let lost = &counts(inputs)
        .filter(|counts| counts.unmatched.iter().any(|lost| *lost > 0))?
        .unmatched;
    let counted: Vec<u64> = totals(inputs, primary)
        .iter()
        .map(|arm_totals| arm_totals.events as u64)
        .collect();
    let (by_arm, most, blocks) = shares_by_arm(inputs, lost, &counted);
    let text = format!(
        "some {} events came with a receipt that was issued to another user key, and were not counted ({}). This \
         happens when the key changes at sign-in; send the earlier key as the attribute anonymousId",
        crate::inputs::metric_name(inputs, &primary.metric),
        by_arm
    );
    (most > UNMATCHED_SHARE).then(|| finding(FindingId::Unmatched.as_str(), blocks, text))
}

/// Links that leave in doubt which arm an event belongs to.
fn links(inputs: &v1::DecisionInputs, primary: &v1::MetricInput) -> Vec<Finding> {
    let Some(counts) = counts(inputs) else {
        return Vec::new();
    };
    let mut found = Vec::new();
    if counts.lost_links > 0 {
        let text = format!(
            "{} links found no room, so their users' events may not count; \
             have an operator raise the budget for links, and start a new phase",
            counts.lost_links
        );

        found.push(finding(FindingId::LostLinks.as_str(), true, text));
    }

    let shared = counts.shared_device_users as f64;
    let units = inputs.exposed_units as f64;
    if shared > SHARED_SHARE * units {
        let text = format!(
            "{shared} users signed in on a device that was linked to another user, so they got its variant and count \
             as one. Send a separate anonymousId for each visitor, and renew it at sign-out"
        );

        found.push(finding(
            FindingId::SharedDevices.as_str(),
            shared >= EVENTS_MIN && shared > SHARED_SHARE_BLOCKS * units,
            text,
        ));
    }

    let all: Vec<u64> = totals(inputs, primary)
        .iter()
        .map(|arm_totals| arm_totals.events as u64)
        .collect();

    let clear: Vec<u64> = all
        .iter()
        .zip(&counts.conflicts)
        .map(|(all, doubtful)| all.saturating_sub(*doubtful))
        .collect();

    let (by_arm, most, differs) = shares_by_arm(inputs, &counts.conflicts, &clear);
    if most > UNMATCHED_SHARE {
        let text = format!(
            "some {} events came under a user id that was seen in several arms or on a shared device ({by_arm}), so \
             their arm is uncertain; send the anonymousId or the randomization attribute with them",
            crate::inputs::metric_name(inputs, &primary.metric)
        );

        found.push(finding(FindingId::LinkConflicts.as_str(), differs, text));
    }

    found
}

/// The doubtful events' share in each arm as text, the largest share, and whether the arms differ.
pub(crate) fn shares_by_arm(
    inputs: &v1::DecisionInputs,
    doubtful: &[u64],
    others: &[u64],
) -> (String, f64, bool) {
    let share = |(doubtful_events, others): (&u64, &u64)| {
        *doubtful_events as f64 / (*doubtful_events as f64 + *others as f64).max(1.0)
    };
    let shares: Vec<f64> = doubtful.iter().zip(others).map(share).collect();
    let (least, most) = shares.iter().fold((1.0, 0.0), |(least, most), arm_share| {
        (arm_share.min(least), arm_share.max(most))
    });
    let differs = most - least > UNMATCHED_SHARE
        && same_shares(doubtful, others).is_some_and(|p_value| p_value < UNMATCHED_ALPHA);
    let by_arm = shares
        .iter()
        .enumerate()
        .map(|(arm, share)| format!("{:.0}% on {}", 100.0 * share, variant(inputs, arm)));
    (by_arm.collect::<Vec<_>>().join(", "), most, differs)
}

/// A mean adds up each user's values. For a metric such as latency, people expect the mean per event.
fn per_event(inputs: &v1::DecisionInputs, metric: &v1::MetricInput) -> Option<Finding> {
    if metric.kind() != Kind::Mean || metric.capped {
        return None;
    }
    let totals = totals(inputs, metric);
    let rate = |arm_totals: &Totals| arm_totals.events / arm_totals.users;
    let mean = |arm_totals: &Totals| arm_totals.sum / arm_totals.events;
    let control = totals
        .first()
        .filter(|arm_totals| arm_totals.events >= EVENTS_MIN)?;
    let repeats = rate(control) > 1.0;
    if !(repeats || metric.lower_is_better) {
        return None;
    }
    let adjusted = means(inputs, metric).ok()??;
    let is_dense = rate(control) >= DENSE_EVENTS;
    let conflict = totals.iter().enumerate().skip(1).find(|(arm, arm_totals)| {
        let Some(total) = adjusted.contrast(*arm) else {
            return false;
        };
        if arm_totals.events < EVENTS_MIN {
            return is_dense
                && arm_totals.users >= EVENTS_MIN
                && rate(arm_totals) < rate(control) / 2.0;
        }

        let change =
            (mean(arm_totals) - mean(control)) / mean(control).abs() * total.difference.signum();
        let limit = match (is_dense, metric.lower_is_better) {
            (true, true) => PER_EVENT_CHANGE,
            (true, false) => -PER_EVENT_CHANGE,
            (false, _) => -SPARSE_CHANGE,
        };

        total.difference.abs() > 2.0 * total.standard_error()
            && (rate(arm_totals) / rate(control) - 1.0).abs() > PER_EVENT_CHANGE
            && change < limit
    });

    let name = crate::inputs::metric_name(inputs, &metric.metric);
    let fix = "To compare events, use a metric that averages over events; to confirm that totals are meant, give it a cap";
    match conflict {
        Some((arm, arm_totals)) => {
            let why = if arm_totals.events < EVENTS_MIN {
                "Users without an event count as 0".to_owned()
            } else {
                let treatment = mean(arm_totals);
                let control = mean(control);
                format!(
                    "Per event it is {treatment:.4} against {control:.4}, which does not match the change in the total"
                )
            };

            let text = format!(
                "{name} adds up each user's values, and users of {} have {:.2} events each against {:.2} on control. \
                 {why}. {fix}",
                variant(inputs, arm),
                rate(arm_totals),
                rate(control),
            );

            Some(finding(
                "sum_per_user",
                metric.lower_is_better && metric.role() == v1::Role::Primary,
                text,
            ))
        }
        None => (repeats && metric.lower_is_better).then(|| {
            let text = format!(
                "{name} adds up each user's values, so users with more events look worse. {fix}"
            );
            finding("sum_per_user", false, text)
        }),
    }
}

/// A guardrail without any event cannot tell a harmless variant from events that are never sent.
fn silent_guardrail(inputs: &v1::DecisionInputs) -> Option<Finding> {
    let has_events = |metric: &v1::MetricInput| {
        totals(inputs, metric)
            .iter()
            .any(|arm_totals| arm_totals.events > 0.0)
    };

    let is_silent = |metric: &&v1::MetricInput| {
        let denominator = v1::MetricInput {
            slot: metric.denominator_slot,
            ..(*metric).clone()
        };

        !(has_events(metric) || (metric.kind() == Kind::Ratio && has_events(&denominator)))
    };

    let mut guardrails = inputs
        .metrics
        .iter()
        .filter(|metric| metric.role() == v1::Role::Guardrail);

    let silent = guardrails.find(is_silent)?;

    // Before the primary metric has events, silence says nothing.
    if !metric_of(inputs, v1::Role::Primary).is_ok_and(has_events) {
        return None;
    }

    let text = format!(
        "the guardrail {} has had no events on any variant, so it cannot show harm; check that its events \
         are sent",
        crate::inputs::metric_name(inputs, &silent.metric)
    );

    Some(finding(FindingId::SilentGuardrail.as_str(), false, text))
}

/// A mean whose events are worth 1 each, as when a sender fills in that value.
fn without_values(inputs: &v1::DecisionInputs, metric: &v1::MetricInput) -> Option<Finding> {
    let totals = totals(inputs, metric);
    let events: f64 = totals.iter().map(|arm_totals| arm_totals.events).sum();
    let is_constant = events >= CONSTANT_EVENTS
        && totals
            .iter()
            .all(|arm_totals| arm_totals.sum == arm_totals.events);
    (metric.kind() == Kind::Mean && is_constant).then(|| {
        let text = format!(
            "the events of {} are worth 1 each, so this compares their number; send \
             each event's value, or use a metric that counts events",
            crate::inputs::metric_name(inputs, &metric.metric)
        );
        finding(FindingId::NoValues.as_str(), false, text)
    })
}
