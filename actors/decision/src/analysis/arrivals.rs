//! How long a sample takes when fewer new users arrive each day.
//!
//! Most new users of a page come in its first days. After that, arrivals either level off or keep falling.
//! If they keep falling by the same factor each day, only a limited number of users is still to come.

use super::distribution::student_upper_quantile;
use super::power::duration;

/// A trend needs this many days.
const MIN_DAYS: usize = 4;
/// The one-sided significance level of a trend. A quiet weekend at the end of a week does not reach it.
const TREND_ALPHA: f64 = 0.01;
/// A slower decline than 1% a day hardly changes a duration.
const MAX_DAILY_FACTOR: f64 = 0.99;

/// Arrivals that shrink by the same factor each day.
#[derive(Debug, Clone, Copy)]
struct Decline {
    /// The fitted arrivals of the last day.
    last_day: f64,
    daily_factor: f64,
}

impl Decline {
    /// Fits a line through the logarithms of the arrivals. `None` unless the line clearly falls.
    fn fit(daily: &[f64]) -> Option<Self> {
        if daily.len() < MIN_DAYS {
            return None;
        }

        let days = daily.len() as f64;
        let middle = (days - 1.0) / 2.0;
        let points = || {
            let logarithms = daily.iter().map(|users| libm::log(users.max(0.5)));
            (0..)
                .map(move |day| f64::from(day) - middle)
                .zip(logarithms)
        };

        let level = points().map(|(_, height)| height).sum::<f64>() / days;
        let spread: f64 = points().map(|(day, _)| day * day).sum();
        let slope = points().map(|(day, height)| day * height).sum::<f64>() / spread;
        let residuals = points().map(|(day, height)| height - level - slope * day);
        let variance = residuals.map(|residual| residual * residual).sum::<f64>() / (days - 2.0);

        let margin =
            student_upper_quantile(TREND_ALPHA, days - 2.0) * libm::sqrt(variance / spread);
        let daily_factor = libm::exp(slope);

        (slope < -margin && daily_factor < MAX_DAILY_FACTOR).then(|| Self {
            last_day: libm::exp(level + slope * middle),
            daily_factor,
        })
    }

    fn users_to_come(self) -> f64 {
        self.last_day * self.daily_factor / (1.0 - self.daily_factor)
    }

    fn days_for(self, users: f64) -> f64 {
        if users >= self.users_to_come() {
            return f64::INFINITY;
        }

        libm::log(1.0 - users / self.users_to_come()) / libm::log(self.daily_factor)
    }
}

/// The days until a number of further users has arrived.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub struct Wait {
    /// Infinite if the audience runs out first.
    pub days: f64,
    pub lower: f64,
    pub upper: f64,
    /// How many users are still to come, if arrivals keep falling.
    pub users_to_come: Option<f64>,
}

/// `daily` has the new users of each day so far, oldest first. `None` if there were none.
#[must_use]
pub fn wait(users: f64, daily: &[f64], alpha: f64) -> Option<Wait> {
    let at_steady_pace = |daily: &[f64]| {
        let (days, lower, upper) = duration(users, daily, alpha)?;
        Some(Wait {
            days,
            lower,
            upper,
            users_to_come: None,
        })
    };

    if Decline::fit(daily).is_none() {
        return at_steady_pace(daily);
    }

    let newer = newer_days(daily);
    let Some(decline) = Decline::fit(newer) else {
        return at_steady_pace(newer);
    };

    Some(Wait {
        days: decline.days_for(users),
        lower: users / decline.last_day,
        upper: f64::INFINITY,
        users_to_come: Some(decline.users_to_come()),
    })
}

/// Like [`wait`], for a new test. Its arrivals start like those in `daily`, because every user is new to it.
#[must_use]
pub fn wait_from_start(users: f64, daily: &[f64], alpha: f64) -> Option<Wait> {
    let arrived: f64 = daily.iter().sum();
    if users <= arrived || Decline::fit(daily).is_none() {
        let (days, lower, upper) = duration(users, daily, alpha)?;
        return Some(Wait {
            days,
            lower,
            upper,
            users_to_come: None,
        });
    }

    let rest = wait(users - arrived, daily, alpha)?;
    let elapsed = daily.len() as f64;

    Some(Wait {
        days: elapsed + rest.days,
        lower: elapsed + rest.lower,
        upper: elapsed + rest.upper,
        ..rest
    })
}

/// The users whom a test enrolls in its first `days`. `None` unless arrivals fall.
#[must_use]
pub fn users_within(days: usize, daily: &[f64]) -> Option<f64> {
    Decline::fit(daily)?;
    let arrived: f64 = daily.iter().take(days).sum();
    let days_left = days.saturating_sub(daily.len()) as f64;

    let newer = newer_days(daily);
    let to_come = match Decline::fit(newer) {
        Some(decline) => {
            decline.users_to_come() * (1.0 - libm::pow(decline.daily_factor, days_left))
        }
        None => days_left * newer.iter().sum::<f64>() / newer.len() as f64,
    };

    Some(arrived + to_come)
}

/// Only the newer days show whether arrivals have levelled off.
fn newer_days(daily: &[f64]) -> &[f64] {
    let count = daily.len().div_ceil(2).max(MIN_DAYS);
    daily.split_at(daily.len().saturating_sub(count)).1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shrinking(days: std::ops::Range<u32>) -> Vec<f64> {
        days.map(|day| 2_000.0 * libm::pow(0.9, day.into()))
            .collect()
    }

    #[test]
    fn a_shrinking_audience_takes_as_long_as_its_days_add_up_to() {
        let seen = shrinking(0..12);
        let next_nine_days: f64 = shrinking(12..21).iter().sum();
        let first_month: f64 = shrinking(0..30).iter().sum();

        assert!((wait(next_nine_days, &seen, 0.1).unwrap().days - 9.0).abs() < 1e-6);
        assert!((wait_from_start(first_month, &seen, 0.1).unwrap().days - 30.0).abs() < 1e-6);
        assert!(
            wait_from_start(20_001.0, &seen, 0.1)
                .unwrap()
                .days
                .is_infinite()
        );
    }

    #[test]
    fn a_month_of_a_shrinking_audience_has_the_users_that_its_days_add_up_to() {
        let first_month: f64 = shrinking(0..30).iter().sum();
        for days in [8, 40] {
            let users = users_within(30, &shrinking(0..days)).unwrap();
            assert!((users - first_month).abs() < 1e-6, "{users}");
        }
        assert_eq!(users_within(30, &[500.0; 8]), None);
    }

    #[test]
    fn a_weekend_or_a_plateau_does_not_run_out() {
        let week = [1_000.0, 1_020.0, 990.0, 1_010.0, 980.0, 600.0, 650.0];
        assert_eq!(wait(62_500.0, &week, 0.1).unwrap().days, 70.0);

        let plateau = [
            2_000.0, 1_400.0, 1_000.0, 750.0, 600.0, 490.0, 510.0, 495.0, 505.0, 500.0,
        ];
        assert_eq!(wait(10_000.0, &plateau, 0.1).unwrap().days, 20.0);
    }
}
