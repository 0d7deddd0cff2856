//! A draft before its first unit: is its hypothesis one, does anything guard it, how many units does it take, how long do they come?
//!
//! | id | open when |
//! |---|---|
//! | `hypothesis` | it names no metric, no direction or no size: nothing could prove it wrong |
//! | `guardrails` | no metric would stop an arm that does harm |
//! | `history` | nothing is known of the primary metric, so no size can be said |
//! | `size` | fewer units are planned than the smallest effect that matters takes |
//! | `duration` | they take more than eight weeks at the traffic seen |
//!
//! Open points are for people to weigh; none keeps an experiment from its start.

use crate::analysis::power::Midway;

/// Power that a size is for.
pub const POWER: f64 = 0.8;
/// Days beyond which people, and what they do, are not the same any more.
const DAYS_MAX: f64 = 56.0;
/// Units that the search for a size begins at.
const START_UNITS: f64 = 100.0;
/// Beginnings of words that say which way.
const DIRECTIONS: [&str; 30] = [
    "rais", "ris", "rose", "increas", "grow", "lift", "improv", "more", "higher", "better", "gain", "boost",
    "add", "lower", "reduc", "decreas", "fewer", "less", "drop", "cut", "shorten", "fast", "quick", "fall",
    "halve", "double", "up", "down", "save", "worse",
];

/// What stands in a draft, or is known of what it is about.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Draft<'a> {
    /// In people's words.
    pub hypothesis: &'a str,
    /// The primary metric's key.
    pub metric: &'a str,
    /// Metrics that stop an arm.
    pub guardrails: usize,
    /// Shares of all units, control first.
    pub shares: &'a [f64],
    /// Units planned in all.
    pub planned: u64,
    /// The smallest relative lift that would matter.
    pub lift: f64,
    /// Error of all comparisons together.
    pub alpha: f64,
    /// The primary metric's mean and variance of one unit, as an earlier experiment had them.
    pub history: Option<(f64, f64)>,
}

/// A point, settled or open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Point {
    /// Its name, always the same.
    pub id: &'static str,
    /// Somebody should look at it.
    pub open: bool,
    /// A sentence for people, without its full stop.
    pub text: String,
}

fn point(id: &'static str, open: bool, text: impl Into<String>) -> Point {
    Point { id, open, text: text.into() }
}

/// What a sentence lacks to be proven wrong: a metric, a direction, a size.
#[must_use]
pub fn lacks(hypothesis: &str, metric: &str) -> Vec<&'static str> {
    let lower = hypothesis.to_lowercase();
    let words: Vec<&str> =
        lower.split(|each: char| !each.is_alphanumeric()).filter(|word| !word.is_empty()).collect();
    // `paid-orders` is named by "more orders are paid".
    let named = metric.to_lowercase();
    let mut stems = named.split(|each: char| !each.is_alphanumeric()).filter(|part| part.chars().count() > 2);
    let stem = |part: &str| part.chars().take(5).collect::<String>();
    let names_metric = stems.any(|part| words.iter().any(|word| word.starts_with(&stem(part))));
    let says_direction = words.iter().any(|word| DIRECTIONS.iter().any(|way| word.starts_with(way)));
    let says_size = lower.chars().any(|each| each.is_ascii_digit())
        || words.iter().any(|word| ["halve", "double", "half", "twice"].contains(word));
    [(names_metric, "the metric"), (says_direction, "a direction"), (says_size, "a size")]
        .into_iter()
        .filter_map(|(said, what)| (!said).then_some(what))
        .collect()
}

/// Whether a hypothesis can be proven wrong.
#[must_use]
pub fn hypothesis(text: &str, metric: &str) -> Point {
    let example = format!("for example: {metric} rises by 2%, because fewer people have to search");
    if text.trim().is_empty() {
        return point("hypothesis", true, format!("no hypothesis; state the expected result, {example}"));
    }
    match lacks(text, metric).as_slice() {
        [] => point("hypothesis", false, "it names the metric, a direction and a size"),
        lacking => point(
            "hypothesis",
            true,
            format!("it does not name {}, so it cannot be tested; {example}", lacking.join(" or ")),
        ),
    }
}

/// Units over all arms until every arm's comparison with control finds the lift, looked at at any time; `None` when no size does, or too
/// little is known.
#[must_use]
pub fn units_needed(draft: &Draft<'_>) -> Option<f64> {
    let (mean, variance) = draft.history.filter(|(mean, variance)| *mean != 0.0 && *variance > 0.0)?;
    let (control, others) = draft.shares.split_first()?;
    let mut most: f64 = 0.0;
    for share in others {
        let pair = control + share;
        if *control <= 0.0 || *share <= 0.0 {
            return None;
        }
        let now = Midway {
            variance: variance / (mean * mean) / START_UNITS * (1.0 / control + 1.0 / share),
            units: START_UNITS * pair,
            size: draft.lift,
            alpha: draft.alpha,
            tests: others.len() as f64,
            sequential: Some((draft.planned as f64 * pair).max(1.0)),
        };
        most = most.max(START_UNITS * (1.0 + now.factor_for(POWER).ok()?));
    }
    (most > 0.0).then_some(most)
}

/// The units needed when the test is tuned to that same number. `draft.planned` is ignored.
#[must_use]
pub fn units_to_plan(mut draft: Draft<'_>) -> Option<u64> {
    draft.planned = crate::confidence::planned(0);
    // The size depends only weakly on the tuning, so the iteration settles quickly.
    for _ in 0..4 {
        draft.planned = units_needed(&draft)?.ceil() as u64;
    }
    Some(draft.planned)
}

/// All points. `days`: until the units needed have come, at the traffic seen.
#[must_use]
pub fn points(draft: &Draft<'_>, needed: Option<f64>, days: Option<f64>) -> Vec<Point> {
    let mut found = vec![hypothesis(draft.hypothesis, draft.metric)];
    found.push(match draft.guardrails {
        0 => point(
            "guardrails",
            true,
            "no guardrail metric would stop a harmful arm; add one with --guardrail",
        ),
        1 => point("guardrails", false, "one guardrail metric is set"),
        count => point("guardrails", false, format!("{count} guardrail metrics are set")),
    });
    let lift = crate::number::ten_digits(draft.lift * 100.0);
    let whole = |units: f64| libm::ceil(units) as u64;
    match (draft.history, needed) {
        (None, _) => found.push(point(
            "history",
            true,
            format!(
                "no earlier experiment measured {}, so the sample size cannot be estimated; see \
             `featureops design sample-size`",
                draft.metric
            ),
        )),
        (Some(_), None) => found.push(point(
            "size",
            true,
            format!(
                "no sample size can detect a lift of {lift}% in {}; choose another metric or a larger lift",
                draft.metric
            ),
        )),
        (Some(_), Some(needed)) if needed > draft.planned as f64 => found.push(point(
            "size",
            true,
            format!(
                "a lift of {lift}% needs {} units for 80% power, but {} are planned; raise \
                 --planned-units, accept a larger lift, or add a covariate",
                whole(needed),
                draft.planned
            ),
        )),
        (Some(_), Some(needed)) => found.push(point(
            "size",
            false,
            format!(
                "a lift of {lift}% needs {} units for 80% power; {} are planned",
                whole(needed),
                draft.planned
            ),
        )),
    }
    if let Some(days) = days {
        let shown = crate::number::ten_digits(libm::round(days * 10.0) / 10.0);
        found.push(if days > DAYS_MAX {
            point(
                "duration",
                true,
                format!("at current traffic this takes {shown} days, more than eight weeks"),
            )
        } else {
            point("duration", false, format!("at current traffic this takes {shown} days"))
        });
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::power::{Formula, Goal, units_for_proportions};

    #[test]
    fn a_hypothesis_names_metric_direction_and_size() {
        for (text, metric, lacking) in [
            ("The new button raises conversion by 2%", "conversion", vec![]),
            ("Orders get paid twice as often, so revenue grows", "paid-orders", vec![]),
            ("Latency falls below 200 ms", "p95_latency", vec![]),
            ("We should try a green button", "conversion", vec!["the metric", "a direction", "a size"]),
            ("conversion will change by 3%", "conversion", vec!["a direction"]),
            ("Conversion improves", "conversion", vec!["a size"]),
        ] {
            assert_eq!(lacks(text, metric), lacking, "{text}");
        }
        assert!(hypothesis(" ", "paid").open && !hypothesis("paid rises 1%", "paid").open);
    }

    #[test]
    fn sizes_are_those_of_the_textbook_and_more_for_looking_at_any_time() {
        // 10 % of units convert.
        let draft = Draft {
            metric: "paid",
            shares: &[0.5, 0.5],
            planned: 20_000,
            lift: 0.1,
            alpha: 0.05,
            history: Some((0.1, 0.09)),
            ..Draft::default()
        };
        let needed = units_needed(&draft).unwrap();
        let goal = Goal { alpha: 0.05, power: 0.8, ratio: 1.0 };
        let fixed = 2.0 * units_for_proportions(0.1, 0.11, goal, Formula::Unpooled).unwrap();
        assert!(needed > 1.2 * fixed && needed < 2.0 * fixed, "{needed} {fixed}");
        // An arm that is held at a fifth takes more, and so do three arms.
        let capped = units_needed(&Draft { shares: &[0.8, 0.2], ..draft.clone() }).unwrap();
        let three = units_needed(&Draft { shares: &[0.34, 0.33, 0.33], ..draft.clone() }).unwrap();
        assert!(capped > 1.4 * needed && three > 1.4 * needed, "{needed} {capped} {three}");
        assert_eq!(units_needed(&Draft { shares: &[1.0, 0.0], ..draft.clone() }), None);
        assert_eq!(units_needed(&Draft { history: Some((0.0, 0.0)), ..draft.clone() }), None);
        let open = |needed, days| {
            let points = points(&draft, needed, days);
            points.into_iter().filter(|point| point.open).map(|point| point.id).collect::<Vec<_>>()
        };
        assert_eq!(open(Some(needed), Some(90.0)), ["hypothesis", "guardrails", "size", "duration"]);
        assert_eq!(open(Some(19_000.0), Some(9.0)), ["hypothesis", "guardrails"]);
    }
}
