//! Finds the periods of equal shares in the exposures of an experiment that another system assigned.
//!
//! The users, in the order of their first exposure, are cut where two multinomial distributions fit far better than one.

use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::{LoadedExperiment, ReplacedPeriod, TablePeriod, WeightRun};
use parking_lot::Mutex;

use crate::Result;
use crate::format::{Read, Table};
use crate::ids::IdMap;
use crate::loads::require_all_files;
use crate::replaced::{PHASE, Rows};
use crate::source::Source;

/// Of a larger experiment, a sample is read.
const MAX_USERS: usize = 200_000;
const MAX_PERIODS: usize = 24;
/// So that the stored record stays within its size.
const MAX_DAYS: i64 = 1_000;
const PERIOD_USERS_MIN: usize = 200;
/// The log likelihood ratio that a cut needs, besides one for each variant.
const CUT_EVIDENCE: f64 = 20.0;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct User {
    time_ms: i64,
    arm: usize,
}

fn counts(users: &[User], arms: usize) -> Vec<f64> {
    (0..arms)
        .map(|arm| users.iter().filter(|user| user.arm == arm).count() as f64)
        .collect()
}

fn log_likelihood(counts: &[f64]) -> f64 {
    let all: f64 = counts.iter().sum();
    counts
        .iter()
        .filter(|count| **count > 0.0)
        .map(|count| count * (count / all).ln())
        .sum()
}

/// The number of users before the best cut, if there is a convincing one.
fn best_cut(users: &[User], arms: usize) -> Option<usize> {
    let mut before = vec![0.0; arms];
    let mut after = counts(users, arms);
    let mut best_fit = log_likelihood(&after) + CUT_EVIDENCE + arms as f64;
    let mut best = None;
    for (length, (user, next)) in (1..).zip(users.iter().zip(users.iter().skip(1))) {
        *before.get_mut(user.arm)? += 1.0;
        *after.get_mut(user.arm)? -= 1.0;
        if user.time_ms == next.time_ms || length.min(users.len() - length) < PERIOD_USERS_MIN {
            continue;
        }
        let fit = log_likelihood(&before) + log_likelihood(&after);
        if fit > best_fit {
            best_fit = fit;
            best = Some(length);
        }
    }
    best
}

/// `users` is sorted.
fn runs(users: &[User], arms: usize) -> Vec<WeightRun> {
    let mut open = std::collections::VecDeque::from([users]);
    let mut runs = Vec::new();
    while let Some(period) = open.pop_front() {
        if let Some(length) =
            best_cut(period, arms).filter(|_| runs.len() + open.len() + 2 <= MAX_PERIODS)
        {
            open.extend(<[&[User]; 2]>::from(period.split_at(length)));
        } else if let Some(first) = period.first() {
            let share = |count: f64| (10_000.0 * count / period.len() as f64).ceil() as u32;
            let weights_basis_points = counts(period, arms).into_iter().map(share).collect();
            runs.push(WeightRun {
                start_ms: first.time_ms,
                weights_basis_points,
                ..WeightRun::default()
            });
        }
    }

    runs.sort_by_key(|run| run.start_ms);
    runs
}

/// The first period between two replacing loads that no other load has filled.
fn skipped(users: &[User], replaced: &[ReplacedPeriod]) -> Option<TablePeriod> {
    let users_before = |time_ms: i64| users.partition_point(|user| user.time_ms < time_ms);
    let mut between = replaced
        .iter()
        .zip(replaced.iter().skip(1))
        .map(|(earlier, later)| earlier.end_ms..later.start_ms);
    let period = between.find(|period| {
        period.start + super::SEAM_MS < period.end
            && users_before(period.start) == users_before(period.end)
    })?;
    Some(TablePeriod {
        start_ms: period.start,
        end_ms: period.end,
        layout: None,
    })
}

/// The new users of each whole day since the first. `users` is sorted, and has one of every `one_in`.
fn daily_users(users: &[User], one_in: u64) -> Vec<u64> {
    let Some((first, last)) = users.first().zip(users.last()) else {
        return Vec::new();
    };
    let days = last.time_ms.saturating_sub(first.time_ms) / DAY_MS;
    if days > MAX_DAYS {
        return Vec::new();
    }

    let before =
        |day: i64| users.partition_point(|user| user.time_ms < first.time_ms + day * DAY_MS);
    (0..days)
        .map(|day| (before(day + 1) - before(day)) as u64 * one_in)
        .collect()
}

/// Reads the exposures up to `end_ms`.
///
/// # Errors
/// A file cannot be read.
pub fn survey(
    source: &Source,
    rows: &Rows<'_>,
    variants: &[String],
    end_ms: i64,
    replaced: &[ReplacedPeriod],
) -> Result<LoadedExperiment> {
    let sample = Mutex::new((IdMap::<User>::default(), u64::MAX));
    source.each(
        Table::Exposures,
        &|key| rows.has(key).then_some(Read::Numbers),
        &|key, columns| {
            let Some(arm) = variants.iter().position(|variant| *variant == key.tag) else {
                return;
            };
            let (users, last_hash) = &mut *sample.lock();
            for row in columns
                .rows()
                .filter(|row| row.kind == PHASE && row.event_time <= end_ms)
            {
                if row.unit().cast_unsigned() <= *last_hash {
                    let user = User {
                        time_ms: row.event_time,
                        arm,
                    };

                    users
                        .entry(row.unit())
                        .and_modify(|first| *first = user.min(*first))
                        .or_insert(user);
                }

                if users.len() > MAX_USERS {
                    *last_hash /= 2;
                    users.retain(|hash, _| hash.cast_unsigned() <= *last_hash);
                }
            }
        },
    )?;

    require_all_files(source)?;
    let (sampled, last_hash) = sample.into_inner();
    let mut users: Vec<User> = sampled.into_values().collect();
    users.sort_unstable();
    Ok(LoadedExperiment {
        runs: runs(&users, variants.len()),
        skipped: skipped(&users, replaced),
        last_enrollment_ms: users.last().map_or(0, |user| user.time_ms),
        daily_users: daily_users(&users, u64::MAX / last_hash.max(1)),
    })
}

#[cfg(test)]
mod tests {
    use featureops_decision::chance::Chance;

    use super::*;

    /// The starts of the periods, for 2,000 users at each of these shares.
    fn starts(seed: u64, shares: &[f64]) -> Vec<i64> {
        let mut chance = Chance::from_seed(seed);
        let shares = shares
            .iter()
            .flat_map(|share| std::iter::repeat_n(*share, 2_000));
        let users: Vec<User> = (0..)
            .zip(shares)
            .map(|(time_ms, share)| User {
                time_ms,
                arm: usize::from(chance.unit() < share),
            })
            .collect();
        runs(&users, 2).iter().map(|run| run.start_ms).collect()
    }

    #[test]
    fn a_steady_split_is_one_period() {
        assert!((0..300).all(|seed| starts(seed, &[0.5]) == [0] && starts(seed, &[0.05]) == [0]));
    }

    #[test]
    fn each_step_of_a_ramp_is_found_near_its_time() {
        for seed in 0..20 {
            let found = starts(seed, &[0.05, 0.2, 0.5]);
            assert_eq!(found.len(), 3, "{found:?}");
            assert!(
                found
                    .iter()
                    .zip([0, 2_000, 4_000])
                    .all(|(start, step)| (start - step).abs() < 150),
                "{found:?}"
            );
        }
    }
}
