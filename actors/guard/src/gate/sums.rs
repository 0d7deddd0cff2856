//! A growing variant's sums since its start, beside those of control.

use std::ops::RangeInclusive;

use featureops_proto::v1::gate_sums::{Series as Pair, Side};
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::{GateSums, GuardRule};

use crate::checks::situation::Situation;
use crate::data::observed::Observed;
use crate::data::traffic::{Bin, Histogram};
use crate::{Cell, Traffic, quantile_of};

/// Bounds the stored record. Further routes are still judged for harm.
const MAX_SERIES: usize = 600;

pub fn bins(side: &Side) -> Vec<Bin> {
    Bin::from_triples(&side.bins)
}

/// Events without users count for all groups alike.
fn add_cell(side: &mut Side, cell: &Cell, weight: f64) {
    let [n, sum] = cell.total();
    let groups = cell.clusters.len().max(side.groups.len() / 2);
    if side.groups.len() != 2 * groups {
        let n = side.groups.iter().step_by(2).sum::<f64>();
        let sum = side.groups.iter().skip(1).step_by(2).sum::<f64>();
        side.groups = [n / groups as f64, sum / groups as f64].repeat(groups);
    }

    let has_other_groups = cell.clusters.len() != groups;
    let even = has_other_groups.then(|| vec![[n / groups as f64, sum / groups as f64]; groups]);
    for (total, more) in side
        .groups
        .iter_mut()
        .zip(even.as_ref().unwrap_or(&cell.clusters).as_flattened())
    {
        *total += weight * more;
    }

    side.events += cell.events;
    side.squares += weight * cell.squares;
    side.spread += (weight * n).powi(2) / cell.events;
}

fn add_side(
    side: &mut Side,
    traffic: &Traffic,
    variant: &str,
    periods: RangeInclusive<i64>,
    weight: impl Fn(i64) -> Option<f64>,
) {
    let mut histogram = Histogram::of(&bins(side));
    let by_period = traffic.bins.get(variant);
    for (period, cell) in traffic
        .cells(variant)
        .range(periods)
        .filter(|(_, cell)| cell.events > 0.0 && cell.total()[0] > 0.0)
    {
        let Some(weight) = weight(*period) else {
            continue;
        };
        add_cell(side, cell, weight);
        let bins = by_period
            .and_then(|all| all.get(period))
            .into_iter()
            .flatten();

        histogram.add(&Vec::from_iter(
            bins.map(|bin| Bin::new(bin.lower, bin.upper, weight * bin.count)),
        ));
    }

    side.bins = histogram.triples();
}

fn is_declared_rate(rule: &GuardRule) -> bool {
    rule.statistic == "rate" || rule.metric.ends_with(".error")
}

/// Whether [`add`] leaves out some of a guardrail's events since a period, as a possible cold start.
pub fn has_cold_events(observed: &Observed, situation: &Situation, first: i64) -> bool {
    let Observed { rule, split, .. } = observed;
    let is_cold = |variant: &str| {
        split
            .cells(variant)
            .range(first..)
            .any(|(period, _)| situation.may_be_cold(*period))
    };
    !is_declared_rate(rule)
        && rule.query.is_empty()
        && !split.measured.is_count()
        && situation.judged().any(is_cold)
}

/// Adds one guardrail's or route's events of some periods, for each variant that a split compares with control.
pub fn add(
    sums: &mut GateSums,
    observed: &Observed,
    situation: &Situation,
    periods: RangeInclusive<i64>,
) {
    let rule = &observed.rule;
    let traffic = if situation.is_rollout || observed.split.has_events(i64::MIN) {
        &observed.split
    } else {
        &observed.other
    };

    let periods = observed.comparable_from.max(*periods.start())..=*periods.end();
    if periods.is_empty()
        || !rule.query.is_empty()
        || (rule.route.is_empty() && traffic.measured.is_count())
    {
        return;
    }

    let skips_cold_starts = !is_declared_rate(rule);
    for variant in situation.judged().filter(|name| {
        situation
            .randomized
            .iter()
            .any(|randomized_variant| randomized_variant == name)
    }) {
        let Some(&reference) = situation.peers(&situation.randomized, variant).first() else {
            continue;
        };
        let places = [variant, reference].map(|name| situation.place(name));
        let odds = |period: i64| {
            let [variant_share, other] = situation.shares_at(places, period).map(f64::from);

            // An outage's failures would decide a rare route's rate for hours.
            let is_skipped = situation.breached.contains(&period)
                || (skips_cold_starts && situation.may_be_cold(period));

            // Outcomes are already weighted by their shares.
            (variant_share > 0.0 && other > 0.0 && !is_skipped).then_some(
                if rule.source() == Source::Outcomes {
                    1.0
                } else {
                    variant_share / other
                },
            )
        };

        let key = format!(
            "{variant} {:?} {}",
            rule.bound,
            crate::report::names::rule(rule)
        );
        if sums.series.len() >= MAX_SERIES
            && !rule.route.is_empty()
            && !sums.series.contains_key(&key)
        {
            continue;
        }

        let pair = sums.series.entry(key).or_insert_with(|| Pair {
            variant: variant.to_owned(),
            is_rate: true,
            ..Pair::default()
        });

        if pair.rule.as_ref() != Some(rule) || pair.reference != reference {
            pair.rule = Some(rule.clone());
            pair.reference = reference.to_owned();
        }

        add_side(
            pair.control.get_or_insert_default(),
            traffic,
            reference,
            periods.clone(),
            odds,
        );

        add_side(
            pair.treated.get_or_insert_default(),
            traffic,
            variant,
            periods.clone(),
            |period| odds(period).map(|_| 1.0),
        );

        let is_share = |side: &Side| {
            side.groups
                .as_chunks::<2>()
                .0
                .iter()
                .all(|[count, sum]| (-1e-6..=count + 1e-6).contains(sum))
        };

        pair.is_rate = is_declared_rate(rule)
            && quantile_of(rule).is_none()
            && pair.control.iter().chain(&pair.treated).all(is_share);
    }
}
