//! How many units come, and so how many days are left: from the sealed periods of the ledger's series.

use featureops_decision::analysis::arrivals;
use featureops_decision::analysis::power::duration;
use featureops_proto::internal::units::DAY_MINUTES;
use featureops_proto::v1::DaysLeft;
use featureops_state::{ExperimentView, PeriodView, State};

/// Error of the interval.
const ALPHA: f64 = 0.1;
/// Full periods from which on the first one, which the start cut short, is left out.
const ENOUGH: usize = 3;

/// Units by arm that came in equal spans, oldest first.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Traffic {
    /// Of one span.
    days: f64,
    spans: Vec<Vec<u64>>,
}

impl Traffic {
    /// By days where there are two, else by hours, else by minutes.
    #[must_use]
    pub fn of(state: &State, environment: &str, id: &str, view: &ExperimentView) -> Self {
        Self::until(state, environment, id, view, state.log_time_ms())
    }

    /// The traffic before a time, such as an experiment's end.
    #[must_use]
    pub fn until(
        state: &State,
        environment: &str,
        id: &str,
        view: &ExperimentView,
        end_ms: i64,
    ) -> Self {
        let now = u32::try_from(end_ms / 60_000).unwrap_or_default();
        let started = view
            .experiment
            .start_time
            .as_ref()
            .map_or(0, featureops_proto::unix_ms);

        let started = u32::try_from(started / 60_000).unwrap_or_default();
        let arms = view.arms.len();
        let series = |hours| {
            state
                .series(environment, id, hours)
                .map(|view| view.periods)
                .unwrap_or_default()
        };

        let hours = series(true);
        for span in [DAY_MINUTES, 60] {
            let traffic = Self::between(&hours, arms, started, now, 60, span);
            if traffic.spans.len() >= 2 {
                return traffic;
            }
        }

        Self::between(&series(false), arms, started, now, 1, 1)
    }

    /// Sealed periods of `period` minutes, put together into spans that end with the newest sealed one.
    fn between(
        periods: &[PeriodView],
        arms: usize,
        started: u32,
        now: u32,
        period: u32,
        span: u32,
    ) -> Self {
        // The open period is log time's.
        let end = now - now % period;

        // What is kept reaches back to the oldest period that anything arrived in.
        let oldest = periods
            .first()
            .map_or(end, |first| first.start_minute)
            .max(started - started % period);

        let count = end.saturating_sub(oldest) / span;
        let mut spans = vec![vec![0_u64; arms]; count as usize];
        for each in periods.iter().filter(|each| each.start_minute < end) {
            // Spans are counted back from the end.
            let back = end.saturating_sub(each.start_minute + period) / span;
            let at = count
                .checked_sub(back + 1)
                .and_then(|at| spans.get_mut(at as usize));
            for (sum, (fresh, late)) in at.into_iter().flatten().zip(&each.units) {
                *sum += fresh + late;
            }
        }

        if spans.len() > ENOUGH && oldest < started + span {
            spans.remove(0);
        }
        Self {
            days: f64::from(span) / f64::from(DAY_MINUTES),
            spans,
        }
    }

    /// Days until so many units more have come to control and the arm; `share`: of them a part only counts.
    #[must_use]
    pub fn days_left(&self, units: f64, arm: usize, share: f64) -> Option<DaysLeft> {
        let came = |span: &Vec<u64>| {
            let arm_units = |at: usize| span.get(at).copied().unwrap_or_default() as f64;
            (arm_units(0) + arm_units(arm)) * share
        };
        self.days_for(units, came)
    }

    /// Days until so many units more have come to all arms together.
    #[must_use]
    pub fn days_of_all(&self, units: f64) -> Option<DaysLeft> {
        self.days_for(units, |span| span.iter().sum::<u64>() as f64)
    }

    /// The new users of each day. Empty unless there are two whole days.
    pub(crate) fn daily(&self) -> Vec<f64> {
        let days = self.spans.iter().filter(|_| self.days >= 1.0);
        days.map(|day| day.iter().sum::<u64>() as f64).collect()
    }

    /// Days until a new test with the same audience has so many users. Infinite if that audience runs out first.
    pub(crate) fn days_of_new_test(&self, users: f64) -> Option<DaysLeft> {
        // Within a day, traffic falls every evening.
        if self.days < 1.0 {
            return self.days_of_all(users);
        }

        let wait = arrivals::wait_from_start(users, &self.daily(), ALPHA)?;

        Some(DaysLeft {
            days: wait.days,
            lower: wait.lower,
            upper: wait.upper,
        })
    }

    fn days_for(&self, units: f64, came: impl Fn(&Vec<u64>) -> f64) -> Option<DaysLeft> {
        if units <= 0.0 {
            return Some(DaysLeft::default());
        }
        let spans: Vec<f64> = self.spans.iter().map(came).collect();
        let (expected, lower, upper) = duration(units, &spans, ALPHA)?;
        Some(DaysLeft {
            days: expected * self.days,
            lower: lower * self.days,
            upper: upper * self.days,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn period(start_minute: u32, units: &[u64]) -> PeriodView {
        PeriodView {
            start_minute,
            units: units.iter().map(|units| (*units, 0)).collect(),
            cells: Vec::new(),
        }
    }

    #[test]
    fn hours_add_up_to_days_and_quiet_ones_count() {
        // From minute 600,000, an hour's begin: three days with traffic in one hour each, and a few minutes.
        let start = 600_000;
        let day = DAY_MINUTES;
        let periods = [0, day, 2 * day].map(|at| period(start + at, &[100, 60, 40]));
        let now = start + 3 * day + 7;
        let traffic = Traffic::between(&periods, 3, start + 5, now, 60, day);
        assert_eq!(traffic.spans, vec![vec![100, 60, 40]; 3]);
        let left = traffic.days_left(1_600.0, 1, 1.0).unwrap();
        assert!(
            (left.days - 10.0).abs() < 1e-9 && (left.upper - 10.0).abs() < 1e-6,
            "{left:?}"
        );
        assert!((traffic.days_left(1_400.0, 2, 0.5).unwrap().days - 20.0).abs() < 1e-9);
        assert_eq!(traffic.days_left(0.0, 1, 1.0), Some(DaysLeft::default()));
    }

    #[test]
    fn without_traffic_nothing_is_forecast() {
        assert_eq!(Traffic::default().days_left(10.0, 1, 1.0), None);
        let silent = Traffic::between(&[], 2, 600_000, 600_600, 60, 60);
        assert_eq!(silent.days_left(10.0, 1, 1.0), None);
    }
}
