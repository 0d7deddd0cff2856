//! Learns from consecutive loads how long an event's rows keep changing.

use std::ops::Range;

use featureops_proto::internal::units::{DAY_MS, HOUR_MS, MINUTE_MS};
use featureops_proto::v1::load_coverage::Basis;
use featureops_proto::v1::{ReplacedPeriod, ReplacedRows, Settling, SettlingDay};

use super::changes::Changes;

const KEPT_DAYS: usize = 14;
/// The usual overlap is the median of so many days.
const USUAL_DAYS: usize = 5;
/// A load that moves on by less than this part of its overlap repeats or corrects the one before it.
const OVERLAPS_PER_STEP_MAX: i64 = 1_000;
/// An overlap below one in so many parts of a load's new time is a seam, and shows nothing about how rows change.
const STEPS_PER_OVERLAP_MAX: i64 = 100;
/// An experiment's own rows are watched for the usual overlap, within these bounds, because a variant may change how they settle.
const WATCH_MIN_MS: i64 = 3 * DAY_MS;
const WATCH_MAX_MS: i64 = 7 * DAY_MS;
/// Of the changes, the share that may come after the settling time. Of all rows, the share that may be left unsettled.
const LATE_CHANGES_SHARE: f64 = 0.01;
const UNSETTLED_ROWS_SHARE: f64 = 0.02;
/// Changes beyond this part of the overlap are at its edge.
const EDGE: f64 = 0.95;
/// Where changes are few, the oldest may be this far within it.
const SPARSE_EDGE: f64 = 0.8;
/// An overlap below this part of the usual one means that a load was missed.
const SHORT_OVERLAP: f64 = 0.7;

/// The part of a load's period that the latest load had too, if the load continues that one.
#[must_use]
pub fn overlap(earlier: &ReplacedRows, period: &Range<i64>) -> Option<Range<i64>> {
    let latest_ms = earlier.periods.last()?.end_ms;
    let overlap_ms = latest_ms.saturating_sub(period.start);
    let is_next = period.end - latest_ms >= (overlap_ms / OVERLAPS_PER_STEP_MAX).max(MINUTE_MS);
    let is_seam = overlap_ms <= (period.end - latest_ms) / STEPS_PER_OVERLAP_MAX;
    (is_next && !is_seam).then_some(period.start..latest_ms)
}

fn usual_overlap_ms(settling: &Settling) -> i64 {
    let mut overlaps: Vec<i64> = settling
        .days
        .iter()
        .rev()
        .take(USUAL_DAYS)
        .map(|day| day.overlap_ms)
        .collect();
    overlaps.sort_unstable();
    overlaps.get(overlaps.len() / 2).copied().unwrap_or(0)
}

/// Whether the latest comparison found that rows stop changing well before they leave the export.
fn settled_within_overlap(settling: &Settling) -> bool {
    settling
        .days
        .last()
        .is_some_and(|day| (day.settled_age_ms as f64) < SPARSE_EDGE * day.overlap_ms as f64)
}

/// Adds what a load that ends at `end_ms` has changed in its overlap.
pub fn observe(
    settling: &mut Settling,
    earlier: &[ReplacedPeriod],
    overlap: &Range<i64>,
    end_ms: i64,
    changes: &Changes,
) {
    let overlap_ms = overlap.end.saturating_sub(overlap.start);
    let expected_ms = std::mem::replace(&mut settling.last_overlap_ms, overlap_ms)
        .max(usual_overlap_ms(settling));

    // A single load of a much longer period is a correction.
    if expected_ms > 0 && overlap_ms / 2 > expected_ms + HOUR_MS {
        return;
    }

    // A row's age when it was last loaded. Rows of a period that no load had covered are no change.
    let age_ms = |time_ms: &i64| {
        let period = earlier
            .get(earlier.partition_point(|period| period.end_ms <= *time_ms))
            .filter(|period| period.start_ms <= *time_ms)?;
        Some(period.exported_ms.max(period.end_ms).min(overlap.end) - time_ms)
    };

    let mut ages_ms: Vec<i64> = changes.times_ms.iter().filter_map(age_ms).collect();
    ages_ms.sort_unstable();
    let age_without_oldest = |count: f64| {
        ages_ms
            .iter()
            .nth_back(count as usize)
            .copied()
            .unwrap_or(0)
    };

    let rows_per_step =
        changes.rows as f64 * ((end_ms - overlap.end) as f64 / overlap_ms as f64).min(1.0);
    let mut day = SettlingDay {
        time_ms: overlap.end,
        overlap_ms,
        settled_age_ms: age_without_oldest(LATE_CHANGES_SHARE * ages_ms.len() as f64),
        mostly_settled_age_ms: age_without_oldest((UNSETTLED_ROWS_SHARE * rows_per_step).ceil()),
    };

    // A somewhat longer load may be a correction too. Alone, it must not make every later night's rows look too young.
    if overlap_ms > expected_ms + HOUR_MS && settled_within_overlap(settling) {
        let usual_edge_ms = (EDGE * expected_ms as f64) as i64;
        day.mostly_settled_age_ms = day.mostly_settled_age_ms.min(usual_edge_ms);
    }

    if let Some(earlier) = settling
        .days
        .pop_if(|earlier| earlier.time_ms / DAY_MS == day.time_ms / DAY_MS)
    {
        day.settled_age_ms = day.settled_age_ms.max(earlier.settled_age_ms);
        day.mostly_settled_age_ms = day.mostly_settled_age_ms.max(earlier.mostly_settled_age_ms);
    }

    settling.days.push(day);
    settling
        .days
        .drain(..settling.days.len().saturating_sub(KEPT_DAYS));
}

/// How an event's rows settle, as far as one experiment can rely on it.
#[derive(Debug, Default)]
pub(super) struct Estimate {
    pub basis: Basis,
    /// Verdicts wait until rows are this old.
    pub settled_age_ms: i64,
    /// Rows that were last loaded at a lower age have to be loaded again.
    pub mostly_settled_age_ms: i64,
    pub changes_at_edge: bool,
    /// Only one overlap has been seen, and rows changed right up to its edge.
    pub first_changes_at_edge: bool,
    pub usual_overlap_ms: i64,
    /// From this time on, the experiment's own rows can have shown how they settle.
    watched_ms: i64,
}

impl Estimate {
    /// Whether a period's rows left the export so early that they have to be loaded again. Later days do not excuse loads that were
    /// missed before anything was learned, because those days may hold no rows of the experiment.
    pub fn is_too_young(&self, period: &ReplacedPeriod) -> bool {
        let age_ms = period.exported_ms - period.end_ms;
        let was_missed =
            (age_ms as f64) < SHORT_OVERLAP * self.usual_overlap_ms.min(WATCH_MAX_MS) as f64;
        age_ms < self.mostly_settled_age_ms || (was_missed && period.exported_ms < self.watched_ms)
    }
}

/// The highest and the second highest of the days' ages.
fn highest_two(settling: &Settling, age_ms: fn(&SettlingDay) -> i64) -> [i64; 2] {
    let mut ages: Vec<i64> = settling.days.iter().map(age_ms).collect();
    ages.sort_unstable();
    [ages.pop().unwrap_or(0), ages.pop().unwrap_or(0)]
}

/// Whether changes probably go on beyond the overlap. The more the days' oldest changes scatter, the further beyond them lies
/// the age at which changes end.
fn reach_edge(settling: &Settling, overlap_ms: i64) -> bool {
    let usual_days = settling
        .days
        .iter()
        .filter(|day| day.overlap_ms as f64 >= SHORT_OVERLAP * overlap_ms as f64);
    let mut ages: Vec<f64> = usual_days
        .map(|day| day.settled_age_ms as f64 / overlap_ms as f64)
        .filter(|age| *age > 0.0)
        .collect();
    ages.sort_by(f64::total_cmp);
    let ([.., recurring, _], Some(low)) = (
        ages.as_slice(),
        ages.get(ages.len().div_ceil(4).min(ages.len().saturating_sub(2))),
    ) else {
        return false;
    };
    *recurring >= SPARSE_EDGE && recurring + (recurring - low) >= EDGE
}

/// Whether a job replaces one period after another, each soon after its end. It never brings a row again, so no wait would help.
/// Two such loads do not show that, because the loads between them may have been missed.
fn loads_each_row_once(periods: &[ReplacedPeriod]) -> bool {
    let follows = |previous: &ReplacedPeriod, next: &ReplacedPeriod| {
        let pause_ms = next.exported_ms - previous.exported_ms;
        next.start_ms - previous.end_ms <= super::SEAM_MS
            && previous.exported_ms - previous.end_ms < DAY_MS
            && 2 * pause_ms >= next.end_ms.saturating_sub(next.start_ms)
    };

    matches!(periods, [.., first, second, third] if follows(first, second) && follows(second, third))
}

/// While no two loads have been compared: how much of the time up to `complete_ms` has rows that may still change.
pub(super) fn unwatched_ms(periods: &[ReplacedPeriod], complete_ms: i64) -> i64 {
    let [earlier @ .., latest] = periods else {
        return 0;
    };

    // Loads that only add rows have brought whatever is later than the last period.
    let is_replaced = latest.exported_ms != 0 && (1..=latest.end_ms).contains(&complete_ms);
    if !is_replaced || loads_each_row_once(periods) {
        return 0;
    }

    // After missed loads, the previous load's young rows have not been loaded again either.
    let left_behind = earlier.last().filter(|previous| {
        previous.exported_ms - previous.end_ms < WATCH_MIN_MS
            && latest.exported_ms - previous.exported_ms <= WATCH_MAX_MS
    });
    let exported_ms = left_behind
        .unwrap_or(latest)
        .exported_ms
        .min(latest.exported_ms);
    (complete_ms - (exported_ms - WATCH_MIN_MS)).max(0)
}

/// For an experiment that started at `start_ms`, and a metric that reads these properties.
pub(super) fn estimate(settling: &Settling, start_ms: i64, properties: &[&str]) -> Estimate {
    if let Some(age_ms) = settling.declared_ms {
        let mostly_settled_age_ms = (EDGE * age_ms as f64) as i64;
        return Estimate {
            basis: Basis::Declared,
            settled_age_ms: age_ms,
            mostly_settled_age_ms,
            ..Estimate::default()
        };
    }

    let Some(latest) = settling.days.last() else {
        return Estimate::default();
    };

    // Changes to old rows on a single day are a correction.
    let learned_ms = |[highest, second]: [i64; 2]| highest.min(WATCH_MAX_MS).max(second);
    let usual_ms = usual_overlap_ms(settling);
    let mut estimate = Estimate {
        basis: Basis::Learned,
        settled_age_ms: learned_ms(highest_two(settling, |day| day.settled_age_ms)),
        mostly_settled_age_ms: learned_ms(highest_two(settling, |day| day.mostly_settled_age_ms)),
        changes_at_edge: reach_edge(settling, usual_ms.max(latest.overlap_ms)),
        first_changes_at_edge: settling.days.len() == 1
            && latest.settled_age_ms as f64 >= EDGE * latest.overlap_ms as f64,
        usual_overlap_ms: usual_ms,
        watched_ms: start_ms.saturating_add(usual_ms.clamp(WATCH_MIN_MS, WATCH_MAX_MS)),
    };

    let watch_ms = usual_ms.min(WATCH_MAX_MS);
    let short_ms = (SHORT_OVERLAP * watch_ms as f64) as i64;
    let has_watched = |day: &SettlingDay| {
        let was_compared = |name: &&str| {
            settling
                .compared_properties
                .get(*name)
                .is_some_and(|first| first.end_ms <= day.time_ms)
        };

        day.time_ms >= estimate.watched_ms
            && day.overlap_ms >= short_ms
            && properties.iter().all(was_compared)
    };

    if !settling.days.iter().any(has_watched) {
        estimate.basis = Basis::Overlap;
        estimate.settled_age_ms = estimate.settled_age_ms.max(watch_ms);
        estimate.mostly_settled_age_ms = estimate.mostly_settled_age_ms.max(short_ms);
    }

    estimate
}

#[cfg(test)]
mod tests {
    use featureops_decision::chance::Chance;

    use super::*;

    /// Of 200 jobs with an overlap of 51 hours, how many are asked for a longer period after two weeks.
    fn asked(changes_per_night: usize, last_change_hours: f64) -> usize {
        let is_asked = |seed: &u64| {
            let mut chance = Chance::from_seed(*seed);
            let mut settling = Settling::default();
            for end_ms in (10..24).map(|night| night * DAY_MS) {
                let age_ms = |_| (chance.unit() * last_change_hours * HOUR_MS as f64) as i64;
                let times_ms: Vec<i64> = (0..changes_per_night)
                    .map(age_ms)
                    .map(|age_ms| end_ms - age_ms)
                    .collect();

                observe(
                    &mut settling,
                    &[ReplacedPeriod {
                        end_ms,
                        ..ReplacedPeriod::default()
                    }],
                    &(end_ms - 51 * HOUR_MS..end_ms),
                    end_ms + DAY_MS,
                    &Changes {
                        rows: 200,
                        times_ms,
                    },
                );
            }

            estimate(&settling, 0, &[]).changes_at_edge
        };

        (0..200).filter(is_asked).count()
    }

    #[test]
    fn quiet_later_days_do_not_excuse_loads_that_were_missed_at_the_start() {
        let quiet = SettlingDay {
            time_ms: 6 * DAY_MS,
            overlap_ms: 2 * DAY_MS,
            ..SettlingDay::default()
        };

        let estimate = estimate(
            &Settling {
                days: vec![quiet],
                ..Settling::default()
            },
            0,
            &[],
        );

        let is_too_young = |day: i64, age_ms: i64| {
            estimate.is_too_young(&ReplacedPeriod {
                exported_ms: day * DAY_MS,
                end_ms: day * DAY_MS - age_ms,
                ..Default::default()
            })
        };

        assert!(is_too_young(2, HOUR_MS));
        assert!(!is_too_young(2, 2 * DAY_MS) && !is_too_young(8, HOUR_MS));
    }

    /// Whether a nightly job with an overlap of two days is asked to load its rows again. Nothing changes on its first
    /// five nights. On each of the `longer_nights` after them, it overlaps by three days, and rows of every age change.
    fn must_reload_after(longer_nights: i64) -> bool {
        let mut settling = Settling::default();
        for night in 0..5 + longer_nights {
            let end_ms = (10 + night) * DAY_MS;
            let (overlap_hours, changed_hours) = if night < 5 { (48, 0) } else { (72, 72) };
            let changes = Changes {
                rows: 200,
                times_ms: Vec::from_iter((1..=changed_hours).map(|age| end_ms - age * HOUR_MS)),
            };
            let loaded = ReplacedPeriod {
                end_ms,
                ..ReplacedPeriod::default()
            };
            let overlap = end_ms - overlap_hours * HOUR_MS..end_ms;
            observe(
                &mut settling,
                &[loaded],
                &overlap,
                end_ms + DAY_MS,
                &changes,
            );
        }

        estimate(&settling, 0, &[]).is_too_young(&ReplacedPeriod {
            exported_ms: 20 * DAY_MS,
            end_ms: 18 * DAY_MS,
            ..ReplacedPeriod::default()
        })
    }

    #[test]
    fn young_rows_wait_until_loads_were_compared_unless_none_is_loaded_twice() {
        // Each load is the start and end of its period, and the time of its export, in hours.
        let waited_hours = |loads: &[[i64; 3]], complete_hours: i64| {
            let period = |[start, end, exported]: &[i64; 3]| ReplacedPeriod {
                start_ms: start * HOUR_MS,
                end_ms: end * HOUR_MS,
                exported_ms: exported * HOUR_MS,
                ..ReplacedPeriod::default()
            };
            let periods = Vec::from_iter(loads.iter().map(period));
            unwatched_ms(&periods, complete_hours * HOUR_MS) / HOUR_MS
        };

        assert_eq!(waited_hours(&[[0, 96, 96]], 96), 72);
        assert_eq!(waited_hours(&[[0, 96, 102]], 96), 66);
        assert_eq!(waited_hours(&[[0, 96, 500]], 96), 0, "an old table");
        assert_eq!(waited_hours(&[[0, 96, 96]], 120), 0, "added rows follow");
        let job = [[0, 24, 30], [24, 48, 54], [48, 72, 78]];
        assert_eq!(
            waited_hours(&job[..2], 48),
            90,
            "loads may have been missed"
        );
        assert_eq!(waited_hours(&job, 72), 0, "a job");
        assert_eq!(
            waited_hours(&[[0, 24, 48], [24, 48, 48]], 48),
            72,
            "a backfill"
        );
    }

    #[test]
    fn one_longer_load_is_a_correction_and_two_show_that_rows_settle_later() {
        assert!(!must_reload_after(1));
        assert!(must_reload_after(2));
    }

    #[test]
    fn even_few_changes_show_whether_they_outlast_the_overlap() {
        assert!(asked(4, 51.0) >= 190, "{}", asked(4, 51.0));
        assert_eq!(asked(100, 51.0), 200);
        assert_eq!((asked(4, 36.0), asked(100, 46.0)), (0, 0));
    }
}
