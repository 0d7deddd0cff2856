//! The history's sums in the form of the ledger's, for what the ledger never saw: the rows of replacing loads, and the users of
//! an experiment that another system assigned. Guardrails, bandits and checks then read them as they read the ledger. They also do
//! if the experiment excludes segments, which the ledger cannot leave out.

use std::borrow::Cow;

use featureops_proto::v1::metric::Kind;
use featureops_proto::v1::{
    self, ArmMoments, Int128, MetricSums, SlotMoments, Stratum, SumsCell, SumsGroup,
};

use crate::inputs::{is_from_history, now_ms, result_inputs};

/// Whether guardrails and bandits read a metric from the history's sums. Where the history cannot leave out the excluded
/// segments, they read the ledger, so that harm still stops a variant.
pub(crate) fn reads_history(inputs: &v1::DecisionInputs, metric: &str) -> bool {
    is_replaced(inputs, metric) || lacks_excluded_users(inputs, metric)
}

fn lacks_excluded_users(inputs: &v1::DecisionInputs, metric: &str) -> bool {
    !crate::exclusions::applied(inputs).is_empty()
        && sums_of(inputs, metric).is_some_and(|sums| sums.unavailable.is_empty())
}

/// As [`as_ledger`], if the history's sums leave out segments that the ledger counts.
#[must_use]
pub fn without_excluded(inputs: &v1::DecisionInputs, metric: &str) -> Option<v1::DecisionInputs> {
    lacks_excluded_users(inputs, metric).then(|| as_ledger(inputs, metric))
}

/// The inputs as they would be if the experiment excluded nobody. `None` if guardrails read the ledger anyway.
pub(crate) fn with_excluded(inputs: &v1::DecisionInputs) -> Option<v1::DecisionInputs> {
    crate::exclusions::applied(inputs).first()?;

    let mut everyone = inputs.clone();
    let result = everyone.optimizer.as_mut()?.result.as_mut()?;
    result.excluded_segments.clear();
    Some(everyone)
}

/// Whether replacing loads bring a metric's events.
fn is_replaced(inputs: &v1::DecisionInputs, metric: &str) -> bool {
    result_inputs(inputs).is_some_and(|result| {
        result
            .metrics
            .iter()
            .any(|result_metric| result_metric.replaced && result_metric.metric == metric)
    })
}

/// Whether a loaded metric cannot be computed until a period is loaded again.
pub(crate) fn has_gaps(sums: &MetricSums) -> bool {
    sums.coverage.is_some() && !sums.unavailable.is_empty()
}

pub(crate) fn settling_ms(sums: &MetricSums) -> i64 {
    sums.coverage
        .as_ref()
        .map_or(0, |coverage| coverage.settling_ms)
}

/// The least follow-up of users who have any settled rows.
pub(crate) fn settled_minutes(sums: &MetricSums) -> u32 {
    u32::from(settling_ms(sums) > 0)
}

/// Whether loads have left out rows or columns that a metric reads.
pub(crate) fn lacks_rows(inputs: &v1::DecisionInputs, metric: &str) -> bool {
    sums_of(inputs, metric).is_some_and(has_gaps)
}

/// The inputs that have a metric's events.
pub(crate) fn source_of<'a>(
    inputs: &'a v1::DecisionInputs,
    metric: &v1::MetricInput,
) -> Cow<'a, v1::DecisionInputs> {
    if reads_history(inputs, &metric.metric) {
        let minutes = match sums_of(inputs, &metric.metric) {
            Some(sums) if metric.role() == v1::Role::Primary => settled_minutes(sums),
            _ => 0,
        };
        Cow::Owned(of_followed_users(inputs, &metric.metric, minutes))
    } else {
        Cow::Borrowed(inputs)
    }
}

fn sums_of<'a>(inputs: &'a v1::DecisionInputs, metric: &str) -> Option<&'a MetricSums> {
    let history = result_inputs(inputs)?
        .history
        .as_ref()
        .filter(|history| is_from_history(inputs) && history.unreadable.is_empty())?;
    history.metrics.iter().find(|sums| {
        sums.metric
            .as_ref()
            .is_some_and(|result_metric| result_metric.metric == metric)
    })
}

fn whole(number: f64) -> i128 {
    libm::round(number) as i128
}

/// Puts one metric's sums into an arm's moments.
fn add(moments: &mut ArmMoments, input: &v1::MetricInput, cell: &SumsCell) {
    let users = cell.users.max(1);
    let sum = |column: usize| cell.sums.get(column).copied().unwrap_or(0.0);
    let raw_product = |row: usize, column: usize| {
        cell.products
            .get(row * (row + 1) / 2 + column)
            .copied()
            .unwrap_or(0.0)
            + sum(row) * sum(column) / users as f64
    };

    let [one, other] = [input.decimal_scale, input.denominator_decimal_scale]
        .map(|scale| libm::pow(10.0, scale.into()));
    let is_ratio = input.kind() == Kind::Ratio;
    for (column, (slot, one)) in [(input.slot, one), (input.denominator_slot, other)]
        .into_iter()
        .enumerate()
        .take(1 + usize::from(is_ratio))
    {
        let total = whole(sum(column) * one);
        let fewest_squares = total
            .saturating_mul(total)
            .saturating_add(i128::from(users) - 1)
            / i128::from(users);

        let squares = whole(raw_product(column, column) * one * one).max(fewest_squares);
        let slot_moments = SlotMoments {
            sum: Some(Int128::new(total)),
            squares: Some(Int128::new(squares)),
            with_units: None,
        };

        moments
            .slots
            .get_mut(slot as usize)
            .into_iter()
            .for_each(|slot| *slot = slot_moments);
    }

    if is_ratio && let Some(cross) = moments.cross.get_mut(input.pair as usize) {
        *cross = Int128::new(whole(raw_product(1, 0) * one * other));
    }

    if input.role() == v1::Role::Primary {
        moments.primary_events = cell.events;
        moments.primary_by_age = cell
            .by_age
            .iter()
            .map(|size| libm::round(size * one) as u64)
            .collect();
    }
}

/// The inputs with the history's groups as their cohorts, oldest first. They have none while the history cannot tell.
///
/// Users count as followed for as long as they are for `metric`.
#[must_use]
pub fn as_ledger(inputs: &v1::DecisionInputs, metric: &str) -> v1::DecisionInputs {
    of_followed_users(inputs, metric, 0)
}

fn of_followed_users(
    inputs: &v1::DecisionInputs,
    metric: &str,
    least_minutes: u32,
) -> v1::DecisionInputs {
    let groups = sums_of(inputs, metric).map_or(&[][..], |sums| &sums.groups);
    let slots = inputs
        .metrics
        .iter()
        .map(|input| input.slot.max(input.denominator_slot) + 1)
        .max()
        .unwrap_or(0);

    let pairs = inputs
        .metrics
        .iter()
        .map(|input| input.pair + 1)
        .max()
        .unwrap_or(0);

    let zero = SlotMoments {
        sum: Some(Int128::new(0)),
        squares: Some(Int128::new(0)),
        with_units: None,
    };

    let stratum = |(at, group): (usize, &SumsGroup)| {
        let arm = |(arm, cell): (usize, &SumsCell)| {
            let slots = vec![zero; slots as usize];
            let cross = vec![Int128::new(0); pairs as usize];
            let mut moments = ArmMoments {
                units: cell.users,
                slots,
                cross,
                ..ArmMoments::default()
            };

            // All metrics of a scan have the same groups, in the same order.
            for input in &inputs.metrics {
                let metric_cell = sums_of(inputs, &input.metric)
                    .and_then(|sums| sums.groups.get(at)?.cells.get(arm));
                metric_cell
                    .into_iter()
                    .filter(|metric_cell| metric_cell.users == cell.users)
                    .for_each(|metric_cell| add(&mut moments, input, metric_cell));
            }

            moments
        };

        let end_minute = now_ms(inputs) / 60_000 - i64::from(group.followed_minutes);
        Stratum {
            generation: inputs.generation,
            start_minute: u32::try_from(end_minute - 1).unwrap_or(0),
            minutes: 1,
            arms: group.cells.iter().enumerate().map(arm).collect(),
            part: 1,
            confirming: group.confirming,
        }
    };

    let mut strata: Vec<(u32, Stratum)> = groups
        .iter()
        .enumerate()
        .rev()
        .filter(|(_, group)| group.followed_minutes >= least_minutes)
        .map(|indexed_group| (indexed_group.1.cohort, stratum(indexed_group)))
        .collect();

    strata.sort_by_key(|(cohort, stratum)| (*cohort, stratum.start_minute));
    let mut found = v1::DecisionInputs {
        strata: strata.into_iter().map(|(_, stratum)| stratum).collect(),
        covariates: Vec::new(),
        ..inputs.clone()
    };

    for optimizer in found.optimizer.iter_mut() {
        optimizer.recent_harm.clear();
        let has_negative = |input: &&v1::MetricInput| {
            sums_of(inputs, &input.metric).is_some_and(|sums| sums.has_negative)
        };
        let negative = inputs
            .metrics
            .iter()
            .filter(has_negative)
            .fold(0, |bits, input| {
                bits | 1_u64.checked_shl(input.slot).unwrap_or(0)
            });

        for follow_up in optimizer.follow_up.iter_mut() {
            follow_up.counts = Some(v1::EventCounts {
                negative_slots: negative,
                ..v1::EventCounts::default()
            });
        }
    }

    found
}
