//! Reviews a draft experiment before it starts: its hypothesis, guardrails, sample size and duration.
//!
//! | id | open when |
//! |---|---|
//! | `hypothesis` | it lacks a metric, direction or size, so it is not falsifiable |
//! | `guardrails` | no metric would stop a harmful arm |
//! | `history` | the primary metric has no history, so no sample size can be computed |
//! | `size` | fewer units are planned than the minimum detectable effect needs |
//! | `duration` | collecting them takes more than eight weeks at current traffic |
//!
//! Open points are advisory and never prevent a start.

use featureops_proto::internal::words::ChecklistPoint;

use crate::analysis::power::Midway;

/// Target power for sample sizes.
pub const POWER: f64 = 0.8;
/// Over a longer experiment, the users and their behavior drift.
const DAYS_MAX: f64 = 56.0;
/// Starting point of the sample size search.
const START_UNITS: f64 = 100.0;
/// Word prefixes that indicate a direction.
const DIRECTIONS: [&str; 30] = [
    "rais", "ris", "rose", "increas", "grow", "lift", "improv", "more", "higher", "better", "gain",
    "boost", "add", "lower", "reduc", "decreas", "fewer", "less", "drop", "cut", "shorten", "fast",
    "quick", "fall", "halve", "double", "up", "down", "save", "worse",
];

/// A draft's settings and its primary metric's history.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Draft<'a> {
    /// Free text.
    pub hypothesis: &'a str,
    /// The primary metric's key.
    pub metric: &'a str,
    /// Number of guardrail metrics.
    pub guardrails: usize,
    /// Shares of all units, control first.
    pub shares: &'a [f64],
    /// Total planned units.
    pub planned: u64,
    /// The smallest relative lift that would matter.
    pub lift: f64,
    /// Family-wise alpha.
    pub alpha: f64,
    /// The primary metric's mean and per-unit variance in an earlier experiment.
    pub history: Option<(f64, f64)>,
}

/// One review item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Point {
    /// A stable identifier.
    pub id: &'static str,
    /// Whether it needs attention.
    pub open: bool,
    /// A human-readable sentence, without a final period.
    pub text: String,
}

fn point(id: &'static str, open: bool, text: impl Into<String>) -> Point {
    Point {
        id,
        open,
        text: text.into(),
    }
}

/// The missing parts of a falsifiable hypothesis: metric, direction or size.
#[must_use]
pub fn lacks(hypothesis: &str, metric: &str) -> Vec<&'static str> {
    let lower = hypothesis.to_lowercase();
    let words: Vec<&str> = lower
        .split(|each: char| !each.is_alphanumeric())
        .filter(|word| !word.is_empty())
        .collect();

    // `paid-orders` is named by "more orders are paid".
    let named = metric.to_lowercase();
    let mut stems = named
        .split(|each: char| !each.is_alphanumeric())
        .filter(|part| part.chars().count() > 2);
    let stem = |part: &str| part.chars().take(5).collect::<String>();
    let names_metric = stems.any(|part| words.iter().any(|word| word.starts_with(&stem(part))));
    let says_direction = words
        .iter()
        .any(|word| DIRECTIONS.iter().any(|way| word.starts_with(way)));
    let says_size = lower.chars().any(|each| each.is_ascii_digit())
        || words
            .iter()
            .any(|word| ["halve", "double", "half", "twice"].contains(word));

    [
        (names_metric, "the metric"),
        (says_direction, "a direction"),
        (says_size, "a size"),
    ]
    .into_iter()
    .filter_map(|(said, what)| (!said).then_some(what))
    .collect()
}

/// Checks that a hypothesis is falsifiable.
#[must_use]
pub fn hypothesis(text: &str, metric: &str) -> Point {
    let example = format!("for example: {metric} rises by 2%, because fewer people have to search");
    if text.trim().is_empty() {
        return point(
            ChecklistPoint::Hypothesis.as_str(),
            true,
            format!("no hypothesis; state the expected result, {example}"),
        );
    }

    match lacks(text, metric).as_slice() {
        [] => point(
            ChecklistPoint::Hypothesis.as_str(),
            false,
            "it names the metric, a direction and a size",
        ),
        lacking => point(
            ChecklistPoint::Hypothesis.as_str(),
            true,
            format!(
                "it does not name {}, so it cannot be tested; {example}",
                lacking.join(" or ")
            ),
        ),
    }
}

/// Total units needed for every arm's sequential test against control to detect the lift; `None` if no size
/// suffices or the history is missing.
#[must_use]
pub fn units_needed(draft: &Draft<'_>) -> Option<f64> {
    units_for_power(draft, POWER)
}

fn units_for_power(draft: &Draft<'_>, power: f64) -> Option<f64> {
    let (mean, variance) = draft
        .history
        .filter(|(mean, variance)| *mean != 0.0 && *variance > 0.0)?;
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

        most = most.max(START_UNITS * (1.0 + now.factor_for(power).ok()?));
    }

    (most > 0.0).then_some(most)
}

/// The units needed when the test is tuned to that same number. `draft.planned` is ignored.
#[must_use]
pub fn units_to_plan(draft: Draft<'_>) -> Option<u64> {
    units_to_plan_for_power(draft, POWER)
}

/// Like [`units_to_plan`], for another power than the usual one.
#[must_use]
pub fn units_to_plan_for_power(mut draft: Draft<'_>, power: f64) -> Option<u64> {
    draft.planned = crate::confidence::planned(0);
    // The size depends only weakly on the tuning, so the iteration settles quickly.
    for _ in 0..4 {
        draft.planned = units_for_power(&draft, power)?.ceil() as u64;
    }
    Some(draft.planned)
}

/// All review items. `days` is the time to collect the needed units at current traffic.
#[must_use]
pub fn points(draft: &Draft<'_>, needed: Option<f64>, days: Option<f64>) -> Vec<Point> {
    let mut found = vec![hypothesis(draft.hypothesis, draft.metric)];
    found.push(match draft.guardrails {
        0 => point(
            ChecklistPoint::Guardrails.as_str(),
            true,
            "no guardrail metric would stop a harmful arm; add one to the draft",
        ),
        1 => point(
            ChecklistPoint::Guardrails.as_str(),
            false,
            "one guardrail metric is set",
        ),
        count => point(
            ChecklistPoint::Guardrails.as_str(),
            false,
            format!("{count} guardrail metrics are set"),
        ),
    });

    let lift = crate::number::ten_digits(draft.lift * 100.0);
    let whole = |units: f64| libm::ceil(units) as u64;
    match (draft.history, needed) {
        (None, _) => found.push(point(
            ChecklistPoint::History.as_str(),
            true,
            format!(
                "no earlier experiment measured {}, so the sample size cannot be estimated",
                draft.metric
            ),
        )),
        (Some(_), None) => found.push(point(
            ChecklistPoint::Size.as_str(),
            true,
            format!(
                "no sample size can detect a lift of {lift}% in {}; choose another metric or a larger lift",
                draft.metric
            ),
        )),
        (Some(_), Some(needed)) if needed > draft.planned as f64 => found.push(point(
            ChecklistPoint::Size.as_str(),
            true,
            format!(
                "a lift of {lift}% needs {} users for 80% power, but {} are planned; raise \
                 the planned number of users, accept a larger lift, or add a covariate",
                whole(needed),
                draft.planned
            ),
        )),
        (Some(_), Some(needed)) => found.push(point(
            ChecklistPoint::Size.as_str(),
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
                ChecklistPoint::Duration.as_str(),
                true,
                format!("at current traffic this takes {shown} days, more than eight weeks"),
            )
        } else {
            point(
                ChecklistPoint::Duration.as_str(),
                false,
                format!("at current traffic this takes {shown} days"),
            )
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
            (
                "The new button raises conversion by 2%",
                "conversion",
                vec![],
            ),
            (
                "Orders get paid twice as often, so revenue grows",
                "paid-orders",
                vec![],
            ),
            ("Latency falls below 200 ms", "p95_latency", vec![]),
            (
                "We should try a green button",
                "conversion",
                vec!["the metric", "a direction", "a size"],
            ),
            (
                "conversion will change by 3%",
                "conversion",
                vec!["a direction"],
            ),
            ("Conversion improves", "conversion", vec!["a size"]),
        ] {
            assert_eq!(lacks(text, metric), lacking, "{text}");
        }

        assert!(hypothesis(" ", "paid").open && !hypothesis("paid rises 1%", "paid").open);
    }

    #[test]
    fn sample_sizes_match_the_textbook_plus_the_cost_of_sequential_testing() {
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
        let goal = Goal {
            alpha: 0.05,
            power: 0.8,
            ratio: 1.0,
        };

        let fixed = 2.0 * units_for_proportions(0.1, 0.11, goal, Formula::Unpooled).unwrap();
        assert!(
            needed > 1.2 * fixed && needed < 2.0 * fixed,
            "{needed} {fixed}"
        );

        // An arm capped at a fifth needs more units, and so do three arms.
        let capped = units_needed(&Draft {
            shares: &[0.8, 0.2],
            ..draft.clone()
        })
        .unwrap();

        let three = units_needed(&Draft {
            shares: &[0.34, 0.33, 0.33],
            ..draft.clone()
        })
        .unwrap();

        assert!(
            capped > 1.4 * needed && three > 1.4 * needed,
            "{needed} {capped} {three}"
        );

        assert_eq!(
            units_needed(&Draft {
                shares: &[1.0, 0.0],
                ..draft.clone()
            }),
            None
        );

        assert_eq!(
            units_needed(&Draft {
                history: Some((0.0, 0.0)),
                ..draft.clone()
            }),
            None
        );

        let open = |needed, days| {
            let points = points(&draft, needed, days);
            points
                .into_iter()
                .filter(|point| point.open)
                .map(|point| point.id)
                .collect::<Vec<_>>()
        };

        assert_eq!(
            open(Some(needed), Some(90.0)),
            ["hypothesis", "guardrails", "size", "duration"]
        );

        assert_eq!(
            open(Some(19_000.0), Some(9.0)),
            ["hypothesis", "guardrails"]
        );
    }
}
