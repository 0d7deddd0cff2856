//! Guardrails on a query, which gives one number a period. A limit counts as crossed after three such numbers in a row,
//! or six in the window.

use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::{GuardCoverage, GuardEvidence, GuardPeriod, GuardRule, GuardSeries};

use crate::compare::excess;
use crate::observed::{Evidence, NO_CONTROL, Observed};
use crate::periods::{GRACE_PERIODS, HORIZON};
use crate::situation::Situation;
use crate::{ALL_TRAFFIC, Series};

const FLAG: &str = "{{flag}}";
const VARIANT: &str = "{{variant}}";
/// The values in a row that cross a limit, unless the rule has a minimum.
const IN_A_ROW: usize = 3;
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
    let quoted = |name: &str| name.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    rule.query.replace(FLAG, &quoted(flag)).replace(VARIANT, &quoted(variant))
}

/// The period from which the last values have all crossed the limit, if there are enough of them. From `guard/4` on, twice
/// as many also count if good values lie between them.
pub(crate) fn onset(series: &GuardSeries, version: u32) -> Option<i64> {
    let needed = (series.rule.as_ref()?.minimum_events as usize).max(IN_A_ROW);
    let (is_crossed, rows) = (|row: &&GuardPeriod| row.harm > 1.0, || series.periods.iter().rev());
    let in_a_row = rows().take_while(is_crossed).enumerate().last()?;
    let repeated =
        rows().filter(is_crossed).enumerate().last().filter(|(at, _)| version >= 4 && at + 1 >= 2 * needed);
    Some(in_a_row).filter(|(at, _)| at + 1 >= needed).or(repeated).map(|(_, row)| row.period)
}

fn series(rule: &GuardRule, bound: f64, variant: &str, values: &Series, first: i64) -> GuardSeries {
    let (mut periods, mut total) = (Vec::<GuardPeriod>::new(), 0.0);
    for (&period, cell) in values.range(first..).rev() {
        let (value, count) = (cell.mean(), periods.len() as f64 + 1.0);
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
    let (rule, values) = (&observed.rule, &observed.other.measured.values);
    let (bound, is_split) = (rule.bound.unwrap_or(f64::MAX), is_per_variant(rule));
    let recent = |variant: &str| {
        values.get(variant)?.range(situation.last - FRESH_PERIODS..).next_back().map(|(_, cell)| cell.mean())
    };
    let before =
        || values.get(ALL_TRAFFIC)?.range(..situation.change).next_back().map(|(_, cell)| cell.mean());
    let control = if is_split { recent(situation.control()) } else { None };
    let judged: Vec<&str> = if is_split { situation.judged().collect() } else { vec![ALL_TRAFFIC] };
    let mut found = Evidence::default();
    for (variant, own) in
        judged.iter().filter_map(|variant| Some((*variant, recent(variant).and(values.get(*variant))?)))
    {
        let mut series = series(
            rule,
            bound,
            variant,
            own,
            (situation.first + i64::from(rule.warm_up_seconds) * 1_000 / situation.period_ms.max(1))
                .max(situation.totals_from),
        );
        series.shared_breach = control.or_else(before).is_some_and(|value| {
            let margin = if rule.higher_is_better() { 0.5 } else { 1.0 };
            // A variant that is twice as bad as that has a fault of its own.
            excess(rule, 0.0, value, bound) > 0.0
                && recent(variant).is_some_and(|own| excess(rule, margin, own, value) <= 0.0)
        });
        if control.is_none() && !situation.is_recent() {
            NO_CONTROL.clone_into(&mut series.caveat);
        }
        found.series.extend((!series.periods.is_empty()).then_some(series));
    }
    found.coverage = GuardCoverage {
        rule: Some(rule.clone()),
        evidence: GuardEvidence::Limit.into(),
        ..GuardCoverage::default()
    };
    if let Some(variant) = judged.iter().find(|variant| recent(variant).is_none()) {
        let is_early = situation.last < situation.expected_from + GRACE_PERIODS - 1;
        found.coverage.set_problem(if is_early { Problem::Waiting } else { Problem::NoData });
        found.coverage.detail = match *variant {
            ALL_TRAFFIC => "its query has no recent value".to_owned(),
            variant => format!("its query has no recent value for variant '{variant}'"),
        };
    } else if found.series.len() < judged.len() || found.series.iter().any(|own| is_unsettled(own, situation))
    {
        found.coverage.set_problem(Problem::WarmingUp);
        let which = if situation.is_latest { "a recent value" } else { "its last value" };
        found.coverage.detail = format!("{which} is beyond the limit, or does not count yet");
    }
    found
}

/// Nothing grows between the first value beyond the limit and an action. From `guard/4` on, a stage also ends only after
/// 15 periods within the limit, and a watch only if its whole window was.
fn is_unsettled(series: &GuardSeries, situation: &Situation) -> bool {
    if !situation.is_latest {
        return series.periods.last().is_some_and(|row| row.harm > 1.0) && onset(series, 0).is_none();
    }
    let first = if situation.is_watched() { situation.grown } else { situation.last - HORIZON + 1 };
    series.periods.iter().any(|row| row.period >= first && row.harm > 1.0)
}
