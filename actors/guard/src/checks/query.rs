//! Guardrails on a query, which gives one number a period. A limit counts as crossed after three such numbers in a row,
//! or six in the window.

use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::{GuardCoverage, GuardEvidence, GuardPeriod, GuardRule, GuardSeries};

use crate::checks::situation::Situation;
use crate::data::compare::excess;
use crate::data::observed::{Evidence, NO_CONTROL, Observed};
use crate::data::periods::{GRACE_PERIODS, HORIZON};
use crate::{ALL_TRAFFIC, Series};

const FLAG: &str = "{{flag}}";
const VARIANT: &str = "{{variant}}";
/// The values in a row that cross a limit, unless the rule has a minimum.
const IN_A_ROW: usize = 3;
/// Values rise if each is this many times the one before.
const RISING_FACTOR: f64 = 1.1;
/// Without a value for more periods than this, there is no data.
const FRESH_PERIODS: i64 = 2;

/// Whether the query is asked for each variant.
#[must_use]
pub fn is_per_variant(rule: &GuardRule) -> bool {
    rule.query.contains(VARIANT)
}

/// The query with its placeholders filled in. They stand inside quotes, so the names are escaped for that.
#[must_use]
pub fn filled(rule: &GuardRule, flag: &str, variant: &str) -> String {
    let quoted = |name: &str| {
        name.replace('\\', "\\\\")
            .replace('"', "\\\"")
            .replace('\n', "\\n")
    };
    rule.query
        .replace(FLAG, &quoted(flag))
        .replace(VARIANT, &quoted(variant))
}

/// The longest range in a query, as the five minutes of `rate(errors[5m])`, in seconds.
fn range_seconds(query: &str) -> i64 {
    let seconds = |range: &str| {
        let (count, unit) =
            range.split_at(range.find(|character: char| !character.is_ascii_digit())?);
        let units = [("ms", 0), ("s", 1), ("m", 60), ("h", 3_600), ("d", 86_400)];
        let (_, unit_seconds) = units.into_iter().find(|(name, _)| unit.starts_with(name))?;
        count.parse::<i64>().ok()?.checked_mul(unit_seconds)
    };
    query
        .split('[')
        .skip(1)
        .filter_map(seconds)
        .max()
        .unwrap_or(0)
}

/// The period from which the values have crossed the limit, if enough of them have: in a row, or twice as many in all.
///
/// A short blip stays in a query's range for several values. While harm lasts, they also keep rising.
pub(crate) fn onset(series: &GuardSeries, period_ms: i64) -> Option<i64> {
    let rule = series.rule.as_ref()?;
    let is_crossed = |row: &&GuardPeriod| row.harm > 1.0;
    let in_a_row: Vec<&GuardPeriod> = series.periods.iter().rev().take_while(is_crossed).collect();
    let is_rising =
        in_a_row.is_sorted_by(|later, earlier| later.harm >= RISING_FACTOR * earlier.harm);
    let range_periods = (range_seconds(&rule.query).saturating_mul(1_000) / period_ms.max(1))
        .clamp(1, HORIZON) as usize;
    let echoes = range_periods - 1;

    let needed = (rule.minimum_events as usize).max(IN_A_ROW);
    let first = in_a_row.last()?;
    if in_a_row.len() >= needed.saturating_add(if is_rising { 0 } else { echoes }) {
        return Some(first.period);
    }
    let all: Vec<&GuardPeriod> = series.periods.iter().filter(is_crossed).collect();
    let is_repeated = all.len() / 2 >= needed.saturating_add(echoes);
    if !is_repeated {
        return None;
    }
    all.first().map(|row| row.period)
}

fn series(rule: &GuardRule, bound: f64, variant: &str, values: &Series, first: i64) -> GuardSeries {
    let mut periods = Vec::<GuardPeriod>::new();
    let mut total = 0.0;
    for (&period, cell) in values.range(first..).rev() {
        let value = cell.mean();
        let count = periods.len() as f64 + 1.0;
        total += value;
        periods.push(GuardPeriod {
            period,
            control: vec![1.0, bound, bound * bound],
            treated: vec![1.0, value, value * value],
            control_since: bound,
            treated_since: total / count,
            events_since: count,
            harm: 1.0 + excess(rule, 0.0, value, bound) / bound,
            ..GuardPeriod::default()
        });
    }

    periods.reverse();
    let evidence = GuardEvidence::Limit.into();
    GuardSeries {
        rule: Some(rule.clone()),
        variant: variant.to_owned(),
        periods,
        evidence,
        ..GuardSeries::default()
    }
}

pub(crate) fn assemble(observed: &Observed, situation: &Situation) -> Evidence {
    let rule = &observed.rule;
    let values = &observed.other.measured.values;
    let bound = rule.bound.unwrap_or(f64::MAX);
    let is_split = is_per_variant(rule);
    let recent = |variant: &str| {
        values
            .get(variant)?
            .range(situation.last - FRESH_PERIODS..)
            .next_back()
            .map(|(_, cell)| cell.mean())
    };

    let before = || {
        values
            .get(ALL_TRAFFIC)?
            .range(..situation.change)
            .next_back()
            .map(|(_, cell)| cell.mean())
    };

    let control = if is_split {
        recent(situation.control())
    } else {
        None
    };

    let judged: Vec<&str> = if is_split {
        situation.judged().collect()
    } else {
        vec![ALL_TRAFFIC]
    };

    let mut found = Evidence::default();
    for (variant, variant_values) in judged
        .iter()
        .filter_map(|variant| Some((*variant, recent(variant).and(values.get(*variant))?)))
    {
        let mut series = series(
            rule,
            bound,
            variant,
            variant_values,
            (situation.first
                + i64::from(rule.warm_up_seconds) * 1_000 / situation.period_ms.max(1))
            .max(situation.totals_from),
        );

        series.shared_breach = control.or_else(before).is_some_and(|value| {
            let margin = if rule.higher_is_better() { 0.5 } else { 1.0 };

            // A variant that is twice as bad as that has a fault of its own.
            excess(rule, 0.0, value, bound) > 0.0
                && recent(variant)
                    .is_some_and(|variant_value| excess(rule, margin, variant_value, value) <= 0.0)
        });

        if control.is_none() && !situation.is_recent() {
            NO_CONTROL.clone_into(&mut series.caveat);
        }
        found
            .series
            .extend((!series.periods.is_empty()).then_some(series));
    }

    found.coverage = GuardCoverage {
        rule: Some(rule.clone()),
        evidence: GuardEvidence::Limit.into(),
        ..GuardCoverage::default()
    };

    if let Some(variant) = judged.iter().find(|variant| recent(variant).is_none()) {
        let is_early = situation.last < situation.expected_from + GRACE_PERIODS - 1;
        found.coverage.set_problem(if is_early {
            Problem::Waiting
        } else {
            Problem::NoData
        });

        found.coverage.detail = match *variant {
            ALL_TRAFFIC => "its query has no recent value".to_owned(),
            variant => format!("its query has no recent value for variant '{variant}'"),
        };
    } else if found.series.len() < judged.len()
        || found
            .series
            .iter()
            .any(|series| is_unsettled(series, situation))
    {
        found.coverage.set_problem(Problem::WarmingUp);
        "a recent value is beyond the limit, or does not count yet"
            .clone_into(&mut found.coverage.detail);
    }

    found
}

/// Nothing grows between the first value beyond the limit and an action. A stage also ends only after
/// 15 periods within the limit, and a watch only if its whole window was.
fn is_unsettled(series: &GuardSeries, situation: &Situation) -> bool {
    let first = if situation.is_watched() {
        situation.grown
    } else {
        situation.last - HORIZON + 1
    };
    series
        .periods
        .iter()
        .any(|row| row.period >= first && row.harm > 1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blip_counts_once_however_long_the_query_remembers_it() {
        let is_breach = |query: &str, values: &[f64]| {
            let row = |(period, harm): (i64, &f64)| GuardPeriod {
                period,
                harm: *harm,
                ..GuardPeriod::default()
            };

            let rule = Some(GuardRule {
                query: query.to_owned(),
                ..GuardRule::default()
            });

            let series = GuardSeries {
                rule,
                periods: (0..).zip(values).map(row).collect(),
                ..GuardSeries::default()
            };

            onset(&series, 60_000).is_some()
        };

        let ranged = r#"rate(errors{code=~"5[0-9]+"}[4m])"#;
        assert!(!is_breach(ranged, &[0.1, 1.5, 2.0, 2.0, 2.0, 1.2]));
        assert!(is_breach(ranged, &[2.0; 6]), "it outlasts the range");
        assert!(is_breach(ranged, &[0.1, 2.0, 4.0, 6.0]), "it keeps rising");
        assert!(is_breach("errors", &[2.0; 3]));
    }
}
