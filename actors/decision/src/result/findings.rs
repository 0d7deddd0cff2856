//! The warnings that follow from a result's inputs and sums.

use featureops_proto::internal::number::count;
use featureops_proto::internal::words::FindingId;
use featureops_proto::v1::result_metric::{Form, Role};
use featureops_proto::v1::{self, MetricSums, ResultNote};

use super::coverage;
use super::table::whole;
use super::text::amount;
use crate::assessment::{Assessment, is_contradicted};
use crate::estimator::Accumulator;
use crate::finding::{Finding, of_blocks};
use crate::inputs::{follow_up, is_from_history, last_look, result_inputs};
use crate::quality::{self, EVENTS_MIN};
use crate::sums::followed;

/// A total is dominated if it is as uncertain as one from this many equal users.
const DOMINANT_USERS: f64 = 10.0;
/// Or if its users vary this many times as much as those of another variant.
const DOMINANT_SPREAD: f64 = 20.0;
/// Where values cancel out, one user must also make up this share of the squares.
const DOMINANT_SHARE: f64 = 0.2;
/// The ledger must have missed so many events before they are reported.
const MISSED_MIN: u64 = 10;
/// A nightly load of whole days is up to a day and some hours behind.
const STALE_LOAD_MS: i64 = 2 * 86_400_000;

/// What a result needs to know besides a decision's inputs.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Context {
    /// The experiment was stopped, or the phase has ended.
    pub is_over: bool,
    /// The variant that was shipped, if any.
    pub shipped: String,
    /// The arm of a campaign's holdout, which the headline is about only if it wins. Automatic decisions never set it.
    pub holdout: Option<usize>,
    /// A further reason not to trust the data.
    pub block: Option<v1::ResultNote>,
    /// The segment behind a sample ratio mismatch, from the ledger's sample. Otherwise the history names it.
    pub skewed_segment: Option<v1::SkewedSegment>,
    /// Another error rate than 5%, for a person's question. Automatic decisions never set it.
    pub alpha: Option<f64>,
}

pub(super) fn note(finding: Finding) -> ResultNote {
    finding.into()
}

/// Every warning about a result. Those that block a recommendation come first.
pub(super) fn warnings(
    inputs: &v1::DecisionInputs,
    sums: &[MetricSums],
    context: &Context,
) -> Vec<ResultNote> {
    let mut found: Vec<ResultNote> = of_blocks(inputs)
        .into_iter()
        .chain(quality::block(inputs))
        .map(note)
        .collect();

    let history = result_inputs(inputs).and_then(|result| result.history.as_ref());
    let skewed = context
        .skewed_segment
        .as_ref()
        .or_else(|| history?.skewed_segment.as_ref());

    if let Some(segment) = skewed {
        add_skewed_segment(&mut found, &skewed_users(inputs, segment));
    }

    let mut say = |id: &str, blocks, text| {
        found.push(ResultNote {
            id: id.to_owned(),
            text,
            blocks,
        })
    };

    if inputs
        .optimizer
        .as_ref()
        .is_some_and(|optimizer| optimizer.arms_edited)
    {
        let text = "A variant's value was changed while the experiment ran, so its results mix two treatments; stop it \
                    and start a new one.";
        say(FindingId::Edited.as_str(), true, text.to_owned());
    }

    match history {
        Some(history) if !history.gap.is_empty() => {
            let text = format!(
                "The event history has a gap ({}), so this phase now uses the ledger, without late events, users' past \
                 or added metrics. Check the history before the next experiment.",
                history.gap
            );

            say(FindingId::HistoryGap.as_str(), false, text);
        }
        Some(history) if !history.unreadable.is_empty() => {
            say(
                "history_unreadable",
                true,
                format!("The event history cannot be read: {}.", history.unreadable),
            );
        }
        _ => {}
    }
    if let Some(text) = super::excluded::block(inputs) {
        say("excluded_segments", true, text);
    }
    warn_of_metrics(inputs, sums, &mut say);
    if let Some(text) = history.and_then(coverage::correction_text) {
        say("corrected", false, text);
    }
    if let Some(text) = history.and_then(coverage::restore_text) {
        say("restored", false, text);
    }

    for warning in sums
        .iter()
        .flat_map(|metric_sums| coverage::warnings(inputs, metric_sums))
    {
        if !found.contains(&warning) {
            found.push(warning);
        }
    }

    found.extend(super::past::warnings(inputs, sums));
    let missed = missed_events(inputs);
    if !is_from_history(inputs) {
        found.extend(missed);
    }
    found.extend(
        context
            .block
            .clone()
            .filter(|block| found.iter().all(|warning| warning.id != block.id)),
    );

    let variants: Vec<String> = inputs.arms.iter().map(|arm| arm.variant.clone()).collect();
    found.extend(
        sums.iter()
            .filter_map(|metric_sums| dominated(&variants, &inputs.metric_names, metric_sums))
            .map(note),
    );

    found.sort_by_key(|warning| !warning.blocks);
    found
}

/// Names the users among whom the variants' sizes are wrong, in the warning about sizes if there is one.
fn add_skewed_segment(found: &mut Vec<ResultNote>, users: &str) {
    if let Some(mismatch) = found
        .iter_mut()
        .find(|warning| warning.id == FindingId::SampleRatio)
    {
        mismatch.text = format!(
            "{} It comes from {users}; the other users match the weights.",
            mismatch.text
        );
    } else {
        let text = format!(
            "The variants' sizes do not match the weights among {users}. Exposures are probably lost there, which can \
                 bias the result."
        );

        found.push(ResultNote {
            id: "segment_sample_ratio".to_owned(),
            text,
            blocks: false,
        });
    }
}

/// Warns of metrics whose events are incomplete, or that cannot be computed as they are defined.
/// `say` takes a warning's id, whether it blocks the recommendation, and its text.
fn warn_of_metrics(
    inputs: &v1::DecisionInputs,
    sums: &[MetricSums],
    say: &mut impl FnMut(&str, bool, String),
) {
    let history = result_inputs(inputs).and_then(|result| result.history.as_ref());
    for (metric_sums, metric) in sums
        .iter()
        .filter_map(|metric_sums| Some((metric_sums, metric_sums.metric.as_ref()?)))
    {
        let name = crate::inputs::metric_name(inputs, &metric.metric);
        let is_judged = metric.role() != Role::Secondary;
        if has_stopped_load(inputs, metric_sums) {
            let text = format!(
                "The events of {name} were loaded only up to {}, and users count as followed until then. Load \
                 them again.",
                featureops_proto::timestamp(metric_sums.loaded_ms / 60_000 * 60_000)
            );

            say("stale_load", false, text);
        }

        if crate::loads::has_gaps(metric_sums) {
            continue;
        }

        // Where loads record their tables, a longer period is a gap, unless a load that adds rows has filled it.
        let is_seam = metric.skipped_end_ms - metric.skipped_start_ms <= 60_000;
        if metric.skipped_end_ms != 0 && (metric_sums.coverage.is_none() || is_seam) {
            let [from, until] = [metric.skipped_start_ms, metric.skipped_end_ms]
                .map(|ms| featureops_proto::timestamp(ms / 1_000 * 1_000));
            let text = format!(
                "No load has covered the events of {name} from {from} until {until}, so that period counts as if it had none. \
                 Load that period."
            );

            say(FindingId::SkippedLoad.as_str(), false, text);
        }

        let is_read = history.is_some_and(|history| history.unreadable.is_empty());
        if is_judged
            && (is_read || metric.replaced && !is_from_history(inputs))
            && !metric_sums.unavailable.is_empty()
        {
            let text = format!(
                "The metric {name} cannot be computed: {}. Correct it and start a new experiment.",
                metric_sums.unavailable
            );

            say("unavailable", true, text);
        } else if metric.needs_history
            && metric_sums.unavailable.is_empty()
            && !is_from_history(inputs)
        {
            let text = format!(
                "The metric {name} is not capped, because a cap at a percentile needs the event history. Turn that on, or \
                 use a fixed cap, for the next experiment."
            );

            say("uncapped", false, text);
        }
    }
}

fn skewed_users(inputs: &v1::DecisionInputs, skewed: &v1::SkewedSegment) -> String {
    let who = match skewed.value.as_str() {
        "" => format!("without {}", skewed.attribute),
        value => format!("with {} = {value:?}", skewed.attribute),
    };
    let sizes = inputs
        .arms
        .iter()
        .zip(&skewed.users)
        .map(|(arm, users)| format!("{} on '{}'", count(*users), arm.variant));
    format!("users {who} ({})", sizes.collect::<Vec<_>>().join(", "))
}

/// Events that the ledger dropped before their exposure arrived. It blocks if the variants differ in them.
#[must_use]
pub fn missed_events(inputs: &v1::DecisionInputs) -> Option<ResultNote> {
    let mut missed = follow_up(inputs)?.counts.as_ref()?.missed.clone();
    missed.resize(inputs.arms.len(), 0);
    let events = |arm: usize| {
        let cells = inputs
            .strata
            .iter()
            .filter_map(|cohort| cohort.arms.get(arm));

        cells.fold(0_u64, |sum, cell| sum.saturating_add(cell.primary_events))
    };

    let counted: Vec<u64> = (0..inputs.arms.len()).map(events).collect();
    let (by_arm, most, differs) = quality::shares_by_arm(inputs, &missed, &counted);
    let total = missed
        .iter()
        .fold(0_u64, |sum, count| sum.saturating_add(*count));
    let text = format!(
        "{} events were not counted, because their exposure arrived over a minute after them ({by_arm}). Send \
         exposures sooner, or turn the event history on before the next experiment.",
        count(total)
    );

    let is_material = most > quality::UNMATCHED_SHARE && (differs || total >= MISSED_MIN);
    is_material.then(|| ResultNote {
        id: "late_exposures".to_owned(),
        text,
        blocks: differs,
    })
}

/// The bandit, which reads the ledger, prefers control to a winner.
pub(super) fn contradiction(
    inputs: &v1::DecisionInputs,
    assessment: &Assessment,
) -> Option<ResultNote> {
    let text = "The bandit's live counts favor control, while the event history shows a winner, so traffic is split \
                evenly. Check that exposures arrive in order and within a minute of their events.";
    let is_bandit = inputs.policy() == v1::experiment::Policy::Thompson;
    (is_bandit && is_contradicted(inputs, assessment)).then(|| ResultNote {
        id: "ledger_differs".to_owned(),
        text: text.to_owned(),
        blocks: false,
    })
}

/// A few users, such as bots or one chargeback, make up most of a variant's variance.
pub(crate) fn dominated(
    variants: &[String],
    metric_names: &std::collections::BTreeMap<String, String>,
    sums: &MetricSums,
) -> Option<Finding> {
    let metric = sums
        .metric
        .as_ref()
        .filter(|metric| matches!(metric.form(), Form::Mean | Form::Ratio))?;

    let groups = followed(sums, 0);
    let events = |arm: usize| {
        groups
            .iter()
            .filter_map(|group| group.cells.get(arm))
            .map(|cell| cell.events as f64)
            .sum::<f64>()
    };

    let measured = variants
        .iter()
        .enumerate()
        .filter(|(arm, _)| events(*arm) >= EVENTS_MIN);

    let measured: Vec<(&String, Accumulator)> = measured
        .map(|(arm, name)| (name, whole(&groups, arm)))
        .collect();
    let squares =
        |arm_sums: &Accumulator| arm_sums.product(0, 0) + arm_sums.sum(0) * arm_sums.mean(0);

    // Kish's effective sample size: the number of equal users whose total would be as uncertain.
    let effective = |arm_sums: &Accumulator| arm_sums.sum(0) * arm_sums.sum(0) / squares(arm_sums);
    let spread = |arm_sums: &Accumulator| {
        if sums.has_negative {
            squares(arm_sums) / arm_sums.users()
        } else {
            arm_sums.users() / effective(arm_sums)
        }
    };

    let steadiest = measured
        .iter()
        .map(|(_, arm_sums)| spread(arm_sums))
        .fold(f64::INFINITY, f64::min);

    let (name, arm_sums) = measured.iter().find(|(_, arm_sums)| {
        let stands_out = !sums.has_negative
            || arm_sums.extreme() * arm_sums.extreme() > DOMINANT_SHARE * squares(arm_sums);
        let is_few =
            effective(arm_sums) < DOMINANT_USERS && arm_sums.users() >= EVENTS_MIN && stands_out;
        is_few || spread(arm_sums) > DOMINANT_SPREAD * steadiest
    })?;

    let total = match arm_sums.extreme() {
        0.0 => format!("of a size up to {:.0}", libm::sqrt(squares(arm_sums))),
        extreme => format!("of {}", amount(extreme)),
    };

    let text = format!(
        "a few users dominate {} on {name}, which can hide any effect: the most extreme has a total {total}, against a \
         mean of {}. If that is a bot, have an admin erase it; otherwise use a metric with a cap",
        metric_names.get(&metric.metric).unwrap_or(&metric.metric),
        amount(arm_sums.mean(0)),
    );

    Some(Finding {
        id: FindingId::Dominated.as_str(),
        text,
        blocks: false,
        arm: None,
    })
}

/// Whether a metric's events arrive by loads, and the last load is overdue.
pub(super) fn has_stopped_load(inputs: &v1::DecisionInputs, sums: &MetricSums) -> bool {
    let end_ms = follow_up(inputs)
        .map(|settings| settings.end_ms)
        .filter(|ms| *ms != 0)
        .unwrap_or(i64::MAX);
    // A last look's sums are as old as that look.
    let is_primary = sums
        .metric
        .as_ref()
        .is_some_and(|metric| metric.role() == Role::Primary);
    let history = result_inputs(inputs).and_then(|result| result.history.as_ref());
    sums.loaded_ms != 0
        && !(is_primary && last_look(inputs).is_some())
        && history.is_some_and(|history| {
            history.time_ms.min(end_ms).saturating_sub(sums.loaded_ms) > STALE_LOAD_MS
        })
}
