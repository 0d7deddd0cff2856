//! Whether users count before their window is complete, and the margin for the conversions that they may still make.
//!
//! The first users may be regulars, who convert sooner than the rest. So follow-up is shortened only once half of the enrolled
//! users are complete, or the complete ones have 100 conversions. The margin is the larger of two amounts, in the variant where it is largest:
//!
//! - an upper bound on the late conversions of complete users, for those counted users who are not complete;
//! - the late conversions of the newest users who have reached each late age, added up over those ages.
//!
//! The narrower of the shortened and the complete interval is used, whatever each shows.

use featureops_proto::AGE_BIN_MINUTES;
use featureops_proto::v1::result_metric::Form;
use featureops_proto::v1::{MetricSums, SumsGroup};

use super::users::{Basis, Counted, is_half};
use crate::estimator::estimate;
use crate::estimator::interval::Test;
use crate::sums::{arms, followed, users, users_of};

/// The newest users of an age are about this part of those whose window is open: a day's, with a window of a week.
const RECENT_SHARE: f64 = 1.0 / 7.0;

/// So many conversions of complete users show how long people take to convert.
const ENOUGH_CONVERSIONS: u64 = 100;

/// The sizes of a variant's conversions in some bins of age, per user.
fn per_user(groups: &[&SumsGroup], arm: usize, bins: std::ops::Range<usize>) -> f64 {
    let cells = groups.iter().filter_map(|group| group.cells.get(arm));
    let sizes = cells.flat_map(|cell| cell.by_age.iter().take(bins.end).skip(bins.start));
    sizes.sum::<f64>() / users_of(groups, arm).max(1) as f64
}

/// By bin of age: one variant's conversions per user, among the newest users who have reached that age.
fn recent_rates(newest_first: &[&SumsGroup], arm: usize, full: u32) -> Vec<f64> {
    let open = newest_first.partition_point(|group| group.followed_minutes < full);
    let wanted = (RECENT_SHARE * users_of(newest_first.split_at(open).0, arm) as f64).max(1.0);
    let older_than =
        |minutes: u32| newest_first.partition_point(|group| group.followed_minutes < minutes);
    let starts = std::iter::once(0)
        .chain(AGE_BIN_MINUTES)
        .take_while(|start| *start < full);
    let rate = |(bin, start): (usize, u32)| {
        let end = AGE_BIN_MINUTES.get(bin).map_or(full, |end| full.min(*end));
        let (younger, reached) = newest_first.split_at(older_than(end));
        let mut so_far = 0.0;
        let is_wanted = |group: &&&SumsGroup| {
            let is_wanted = so_far < wanted;
            so_far += users_of(&[**group], arm) as f64;
            is_wanted
        };

        let reached: Vec<&SumsGroup> = reached.iter().take_while(is_wanted).copied().collect();

        // Users within the bin are newer still, and have passed half of it on average.
        let within = younger
            .get(older_than(start)..)
            .filter(|groups| users_of(groups, arm) as f64 >= wanted);
        per_user(&reached, arm, bin..bin + 1)
            .max(2.0 * per_user(within.unwrap_or_default(), arm, bin..bin + 1))
    };

    starts.enumerate().map(rate).collect()
}

/// For each shorter follow-up, its minutes and its margin. Empty without conversions among complete users.
fn margins(primary: &MetricSums, full: u32) -> Vec<(u32, f64)> {
    let complete = followed(primary, full);
    let cells = || complete.iter().flat_map(|group| &group.cells);
    let size = cells().flat_map(|cell| &cell.by_age).sum::<f64>()
        / cells().map(|cell| cell.events as f64).sum::<f64>();
    if !size.is_normal() {
        return Vec::new();
    }
    let mut newest_first = followed(primary, 0);
    newest_first.sort_by_key(|group| group.followed_minutes);
    let recent: Vec<Vec<f64>> = (0..arms(primary))
        .map(|arm| recent_rates(&newest_first, arm, full))
        .collect();
    let margin = |bin: usize, minutes: u32| {
        let counted = followed(primary, minutes);
        let of = |(arm, recent): (usize, &Vec<f64>)| {
            let done = users_of(&complete, arm) as f64;
            let all = users_of(&counted, arm) as f64;
            if all == done {
                return 0.0;
            }

            // An upper bound on the mean of a Poisson count.
            let late = per_user(&complete, arm, bin + 1..usize::MAX) * done / size;
            let seen = (late + 2.0 * libm::sqrt(late) + 3.0) * size / done * (1.0 - done / all);
            seen.max(recent.iter().skip(bin + 1).sum())
        };

        recent.iter().enumerate().map(of).fold(0.0, f64::max)
    };

    let shorter = AGE_BIN_MINUTES
        .into_iter()
        .take_while(|minutes| *minutes < full)
        .enumerate();

    shorter
        .map(|(bin, minutes)| (minutes, margin(bin, minutes)))
        .collect()
}

/// The width of each treatment's interval.
fn widths(primary: &MetricSums, counted: Counted, test: Test) -> Vec<Option<f64>> {
    let groups = followed(primary, counted.minutes);
    let of = |arm: usize| {
        let found = estimate(primary, &groups, [0, arm])?;
        let (lower, upper) = counted.test(test).of(&found, &found.effect)?.difference;
        Some(upper - lower)
    };
    (1..arms(primary)).map(of).collect()
}

/// Given the users whose window is complete, chooses whether younger ones count too.
pub(super) fn shorten(primary: &MetricSums, complete: Counted, test: Test) -> Counted {
    let groups = followed(primary, complete.minutes);
    let cells = groups.iter().flat_map(|group| &group.cells);
    let conversions = cells.fold(0_u64, |sum, cell| sum.saturating_add(cell.events));

    if conversions >= ENOUGH_CONVERSIONS || is_half(primary, complete.minutes) {
        with_narrowest_interval(primary, complete, test)
    } else {
        complete
    }
}

/// The complete users, or those and younger ones with a margin.
fn with_narrowest_interval(primary: &MetricSums, complete: Counted, test: Test) -> Counted {
    // Only the ages of a ratio's numerator are known.
    let has_ages = primary
        .metric
        .as_ref()
        .is_some_and(|metric| metric.form() != Form::Ratio);

    if !has_ages {
        return complete;
    }
    let before = widths(primary, complete, test);
    let Some(narrowest) = before.iter().flatten().copied().reduce(f64::min) else {
        return complete;
    };
    let size = |minutes: u32| users(&followed(primary, minutes)) as f64;
    let expected = |(minutes, margin): &(u32, f64)| {
        narrowest * libm::sqrt(size(complete.minutes) / size(*minutes)) + 2.0 * margin
    };

    // Among equals, the longest follow-up.
    let best = margins(primary, complete.minutes)
        .into_iter()
        .rev()
        .min_by(|a, b| expected(a).total_cmp(&expected(b)));

    let Some((minutes, margin)) = best.filter(|(_, margin)| margin.is_finite()) else {
        return complete;
    };
    let shortened = Counted {
        basis: Basis::Shortened,
        minutes,
        margin,
    };

    let after = widths(primary, shortened, test);
    let change: f64 = after
        .iter()
        .zip(&before)
        .filter_map(|(after, before)| Some((*after)? / (*before)? - 1.0))
        .sum();

    if change < 0.0 { shortened } else { complete }
}
