//! A result in one line of plain words. It formats the message's readings and numbers, and judges nothing.

use featureops_proto::internal::words::VerdictWord;
use featureops_text::internal::result as format;
use v1::experiment_result::Reading;

use crate::pages::prelude::*;

/// The title names this many harmed metrics. Further ones follow it.
const NAMED_HARMS_MAX: usize = 3;

/// As `refund is up 40.0%`. `None` without a comparison.
fn movement(metric: &v1::MetricResult, variant: &str) -> Option<String> {
    let change = format::row_of(metric, variant)?.lift;
    let (way, size) = change
        .strip_prefix('+')
        .map(|size| ("up", size))
        .or_else(|| Some(("down", change.strip_prefix('-')?)))?;
    (!size.is_empty()).then(|| format!("{} is {way} {size}", format::metric_key(metric)))
}

fn harms(result: &v1::ExperimentResult, variant: &v1::VariantResult) -> Vec<String> {
    let harm = |key: &String| {
        let metric = result
            .metrics
            .iter()
            .find(|metric| format::metric_key(metric) == key);
        metric
            .and_then(|metric| movement(metric, &variant.variant))
            .unwrap_or_else(|| format!("{key} is worse"))
    };
    variant.harmed_metrics.iter().map(harm).collect()
}

fn leader(result: &v1::ExperimentResult) -> Option<&v1::VariantResult> {
    result
        .variants
        .iter()
        .find(|variant_result| variant_result.variant == result.variant)
}

fn listed(parts: &[String]) -> String {
    match parts {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => parts.concat(),
    }
}

/// How the primary metric and the harmed ones moved under the leading variant. Empty if the numbers cannot be trusted.
pub fn changes(result: &v1::ExperimentResult) -> String {
    let primary = result
        .metrics
        .first()
        .and_then(|metric| movement(metric, &result.variant));

    let mut harms = leader(result)
        .map(|leading_variant| harms(result, leading_variant))
        .unwrap_or_default();
    harms.truncate(NAMED_HARMS_MAX);
    match (result.reading(), primary) {
        (Reading::Blocked | Reading::Unspecified, _) => String::new(),
        (Reading::Better | Reading::Mixed, Some(primary)) if !harms.is_empty() => {
            format!("{primary}, but {}", listed(&harms))
        }
        (Reading::Better | Reading::Mixed, Some(primary)) => primary,
        (Reading::Worse, Some(primary)) if is_primary_worse(result) => {
            listed(&[vec![primary], harms].concat())
        }
        _ => listed(&harms),
    }
}

fn is_primary_worse(result: &v1::ExperimentResult) -> bool {
    let row = result
        .metrics
        .first()
        .and_then(|metric| format::row_of(metric, &result.variant));
    row.is_some_and(|row| row.reading == Reading::Worse)
}

/// A variant that is shown by its text has its quotation marks already.
fn quoted(variant: &str) -> Html {
    html! {
        @if variant.starts_with('“') {
            (variant)
        } @else {
            q { (variant) }
        }
    }
}

pub fn title(result: &v1::ExperimentResult) -> Html {
    let variant = quoted(&result.variant);
    let changes = changes(result);
    html! {
        @match result.reading() {
            Reading::Better => { (variant) " is better" }
            Reading::Worse => { (variant) " is worse" }
            Reading::Mixed => { "Mixed result for " (variant) }
            Reading::Inconclusive => "No clear difference",
            Reading::Early => "Too early to tell",
            Reading::Blocked => "These numbers cannot be trusted",
            Reading::Unspecified => "No result",
        }
        @if !changes.is_empty() {
            @if matches!(result.reading(), Reading::Early | Reading::Inconclusive) {
                ", but "
            } @else {
                ": "
            }
            (changes)
        }
    }
}

/// Whether the title says all that the message's own headline does, apart from the intervals.
pub fn says_all(result: &v1::ExperimentResult) -> bool {
    let verdict = leader(result).map_or("", |leading_variant| leading_variant.verdict.as_str());
    match result.reading() {
        Reading::Mixed => !format::needs_direction(result),
        Reading::Better => verdict == VerdictWord::Ship,
        Reading::Worse => verdict == VerdictWord::Kill && is_primary_worse(result),
        // Its warning does.
        Reading::Blocked => result.warnings.iter().any(|warning| warning.blocks),
        Reading::Early | Reading::Inconclusive | Reading::Unspecified => false,
    }
}

/// The harms that the title leaves out, so that all show without scrolling.
pub fn further_harms(result: &v1::ExperimentResult) -> Html {
    html! {
        @for variant_result in result.variants.iter().filter(|_| result.reading() != Reading::Blocked) {
            @let harms = harms(result, variant_result);
            @let rest = harms.get(if variant_result.variant == result.variant { NAMED_HARMS_MAX } else { 0 }..).unwrap_or_default();
            @if !rest.is_empty() {
                p { "Also worse under " (quoted(&variant_result.variant)) ": " (listed(rest)) "." }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result(reading: Reading, lifts: &[f64]) -> v1::ExperimentResult {
        let metric = |(index, lift): (usize, &f64)| v1::MetricResult {
            metric: Some(v1::ResultMetric {
                metric: format!("m{index}"),
                ..Default::default()
            }),
            cells: vec![
                v1::MetricCell::default(),
                v1::MetricCell {
                    variant: "on".into(),
                    lift: Some(*lift),
                    ..Default::default()
                },
            ],
            ..Default::default()
        };

        let harmed_metrics = (1..lifts.len()).map(|index| format!("m{index}")).collect();
        v1::ExperimentResult {
            reading: reading.into(),
            variant: "on".into(),
            variants: vec![v1::VariantResult {
                variant: "on".into(),
                harmed_metrics,
                ..Default::default()
            }],
            metrics: lifts.iter().enumerate().map(metric).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn every_harm_is_named_once_with_its_size() {
        let mixed = result(Reading::Mixed, &[0.6, 4.0, -0.5, -0.1, 0.2]);
        assert_eq!(
            changes(&mixed),
            "m0 is up 60.0%, but m1 is up 400%, m2 is down 50.0% and m3 is down 10.0%"
        );
        assert!(
            further_harms(&mixed)
                .into_string()
                .ends_with(": m4 is up 20.0%.</p>")
        );
    }

    #[test]
    fn a_lift_that_proves_nothing_stays_out_of_the_title() {
        for reading in [
            Reading::Early,
            Reading::Inconclusive,
            Reading::Blocked,
            Reading::Worse,
        ] {
            assert_eq!(changes(&result(reading, &[0.6])), "");
        }
        assert_eq!(
            title(&result(Reading::Early, &[0.6, -0.2])).into_string(),
            "Too early to tell, but m1 is down 20.0%"
        );
    }
}
