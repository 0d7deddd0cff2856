//! Words for the query over experiments and for what it finds, shared by `ask`, the command line and the console.

use featureops_proto::v1::experiment_filter::{Moment, Origin};
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::find_experiments_request::Order;
use featureops_proto::v1::metric_condition::Direction;
use featureops_proto::v1::{
    ExperimentFilter, ExperimentOutcome, ExperimentResult, FindExperimentsResponse, MemoryEffect,
    MetricCondition, OverallOutcome,
};

use super::result::{lift_text, reading_text};
use crate::format::plural;
use crate::span::moment_text;

/// The result of the phase that decides the experiment.
#[must_use]
pub fn deciding_result<'r>(
    outcome: Option<&'r OverallOutcome>,
    last: &'r ExperimentResult,
) -> &'r ExperimentResult {
    outcome
        .filter(|outcome| outcome.earlier_decides)
        .and_then(|outcome| outcome.earlier_result.as_deref())
        .unwrap_or(last)
}

/// For a page about the last phase: what an earlier phase found, if that one decides the experiment.
#[must_use]
pub fn deciding_text(outcome: Option<&OverallOutcome>) -> Option<&str> {
    outcome
        .filter(|outcome| outcome.earlier_decides)
        .map(|outcome| outcome.earlier_text.as_str())
}

/// The result to judge a ship by. If it is that of an earlier phase, its variants say which phase that is.
#[must_use]
pub fn shipping_result(
    outcome: Option<&OverallOutcome>,
    last: &ExperimentResult,
) -> ExperimentResult {
    let Some(outcome) = outcome.filter(|outcome| outcome.earlier_decides_ship) else {
        return last.clone();
    };

    let mut result = outcome.earlier_result.as_deref().unwrap_or(last).clone();
    for variant in &mut result.variants {
        let text = format!("{} {}", outcome.earlier_text, variant.text);
        text.trim_end().clone_into(&mut variant.text);
    }
    result
}

/// `purchase +4.2%`.
#[must_use]
pub fn effect_text(effect: &MemoryEffect) -> String {
    let text = format!("{} {}", effect.metric, lift_text(effect.lift));
    text.trim_start().to_owned()
}

/// The result that a query is about, as `purchase +4.2%`, or as `bold: purchase +4.2%` among several variants.
#[must_use]
pub fn listed_effect_text(outcome: &ExperimentOutcome) -> Option<String> {
    let effect = outcome.effect.as_ref()?;
    Some(of_variant(outcome, &effect.variant, &effect_text(effect)))
}

/// How each variant did. In a query about a side metric, it is how that metric's listed result reads.
#[must_use]
pub fn result_text(outcome: &ExperimentOutcome) -> String {
    if let Some(effect) = outcome.effect.as_ref().filter(|effect| effect.secondary) {
        let text = format!("{} on {}", reading_text(effect.reading()), effect.metric);
        return of_variant(outcome, &effect.variant, &text);
    }

    let variants = outcome.variants.iter();
    let texts = variants.map(|one| of_variant(outcome, &one.variant, reading_text(one.reading())));
    Vec::from_iter(texts).join(", ")
}

fn of_variant(outcome: &ExperimentOutcome, variant: &str, text: &str) -> String {
    if outcome.variants.len() > 1 && !variant.is_empty() {
        format!("{variant}: {text}")
    } else {
        text.to_owned()
    }
}

/// `12 experiments`, or `Showing 20 of 300 experiments`.
#[must_use]
pub fn total_text(found: &FindExperimentsResponse) -> String {
    let all = plural(found.total.into(), "experiment");
    match found.experiments.len() {
        listed if listed < found.total as usize => format!("Showing {listed} of {all}"),
        _ => all,
    }
}

/// The win rate, from a query for ended experiments. One with several better variants counts once.
#[must_use]
pub fn win_rate_text(ended: &FindExperimentsResponse) -> Option<String> {
    let percent = f64::from(ended.won) / f64::from(ended.total) * 100.0;
    (ended.total > 0).then(|| {
        format!(
            "Of {}, {} won ({percent:.0}%) and {} lost.",
            plural(ended.total.into(), "ended experiment"),
            ended.won,
            ended.lost
        )
    })
}

/// Such as `best first`.
#[must_use]
pub const fn order_text(order: Order) -> &'static str {
    match order {
        Order::Unspecified | Order::Newest => "newest first",
        Order::Oldest => "oldest first",
        Order::Best => "best lift first",
        Order::Worst => "worst lift first",
        Order::Largest => "largest change first",
        Order::Longest => "longest first",
        Order::Shortest => "shortest first",
        Order::MostUsers => "most users first",
    }
}

fn metric_text(condition: &MetricCondition) -> String {
    let metric = match condition.metric.as_str() {
        "" => "the primary metric",
        metric => metric,
    };

    let (did, did_not) = match condition.direction() {
        Direction::Unspecified => ("measuring", "not measuring"),
        Direction::Improved => ("that improved", "that did not improve"),
        Direction::Worsened => ("that hurt", "that did not hurt"),
        Direction::Raised => ("that raised", "that did not raise"),
        Direction::Lowered => ("that lowered", "that did not lower"),
        Direction::Changed => ("that changed", "that did not change"),
    };
    format!("{} {metric}", if condition.negated { did_not } else { did })
}

fn period_text(filter: &ExperimentFilter) -> Option<String> {
    let bounds: Vec<String> = [("since", filter.start_time), ("before", filter.end_time)]
        .into_iter()
        .filter_map(|(word, time)| Some(format!("{word} {}", moment_text(Some(&time?)))))
        .collect();

    let verb = match filter.moment() {
        Moment::Unspecified => "that ran",
        Moment::Started => "started",
        Moment::Ended => "ended",
        Moment::Created => "created",
    };
    (!bounds.is_empty()).then(|| format!("{verb} {}", bounds.join(" and ")))
}

fn readings_text(readings: impl Iterator<Item = Reading>) -> String {
    let words = readings.map(|reading| reading.as_str_name().to_lowercase());
    Vec::from_iter(words).join(" or ")
}

/// Every condition but the states, to follow "3 experiments". It is empty, or starts with a space.
#[must_use]
pub fn conditions_text(filter: &ExperimentFilter) -> String {
    let labelled = |label: &str, text: &str| (!text.is_empty()).then(|| format!("{label} {text}"));
    let when = |is_set: bool, text: &str| is_set.then(|| text.to_owned());
    let size = |label: &str, bound: Option<f64>| {
        labelled(label, lift_text(bound?).trim_start_matches('+'))
    };

    let joint = if filter.any_metric { " or " } else { " and " };
    let metrics = Vec::from_iter(filter.metrics.iter().map(metric_text)).join(joint);
    let outcomes = match filter.outcomes().collect::<Vec<_>>().as_slice() {
        [Reading::Inconclusive] => when(true, "with an inconclusive result"),
        _ => labelled("with a variant that is", &readings_text(filter.outcomes())),
    };

    let parts = [
        when(
            filter.among_newest > 0,
            &format!("among the newest {}", filter.among_newest),
        ),
        when(
            !filter.topic.is_empty(),
            &format!("about \"{}\"", filter.topic),
        ),
        labelled("on", &filter.flag),
        labelled("of the kind", &filter.pattern),
        when(filter.origin() == Origin::Imported, "from imports"),
        when(filter.origin() == Origin::RanHere, "that ran here"),
        labelled("run by", &filter.author),
        labelled("stopped by", &filter.ended_by),
        outcomes,
        labelled(
            "with no variant that is",
            &readings_text(filter.excluded_outcomes()),
        ),
        when(!metrics.is_empty(), &metrics),
        size("with a change of at least", filter.min_lift),
        size("with a change of at most", filter.max_lift),
        when(filter.shipped == Some(true), "that shipped"),
        when(filter.shipped == Some(false), "that ended without shipping"),
        when(filter.ready_for_decision, "ready for a decision"),
        when(filter.sample_ratio_mismatch, "with a sample ratio mismatch"),
        period_text(filter),
    ];

    let text = Vec::from_iter(parts.into_iter().flatten()).join(", ");
    if text.is_empty() {
        text
    } else {
        format!(" {text}")
    }
}
