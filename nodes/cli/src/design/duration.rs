//! How long a sample takes, for `design duration` and `design sample-size`.

use std::time::Duration;

use featureops_decision::analysis::arrivals::{self, Wait};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Page, Tone};
use featureops_text::format::{count_text, number_text, plural};
use featureops_text::span::span_text;
use serde_json::{Value, json};

use super::source::Source;

const WEEK_DAYS: usize = 7;
/// For a 90% interval.
const PLAN_ALPHA: f64 = 0.1;

pub struct Forecast {
    users: u64,
    wait: Wait,
    alpha: f64,
    /// `None` for a metric that counts until the experiment ends.
    window: Option<Duration>,
    /// The days of traffic that it rests on.
    observed_days: usize,
}

fn no_traffic() -> Failure {
    Failure::usage(
        "cannot estimate a duration: the users needed and the newest --daily values must be above 0",
    )
}

/// The first days that bring this many users, and at least a week. A new test would never see the later days, which bring fewer.
fn first_days(daily: &[f64], users: f64) -> &[f64] {
    let mut arrived = 0.0;
    let last = daily.iter().position(|day| {
        arrived += day;
        arrived >= users
    });
    last.and_then(|last| daily.get(..WEEK_DAYS.max(last + 1)))
        .unwrap_or(daily)
}

fn days_text(days: f64) -> String {
    plural(days.ceil() as u64, "day")
}

impl Forecast {
    /// For so many users after the days in `daily`.
    pub fn after(
        daily: &[f64],
        users: u64,
        alpha: f64,
        window: Option<Duration>,
    ) -> Result<Self, Failure> {
        Ok(Self {
            users,
            wait: arrivals::wait(users as f64, daily, alpha).ok_or_else(no_traffic)?,
            alpha,
            window,
            observed_days: daily.len(),
        })
    }

    /// For a test that has not started. `None` if the traffic is unknown.
    pub fn of_new_test(source: &Source, users: u64) -> Result<Option<Self>, Failure> {
        if source.daily.is_empty() {
            return Ok(None);
        }
        if !source.is_from_start {
            return Self::after(&source.daily, users, PLAN_ALPHA, source.window).map(Some);
        }

        let daily = first_days(&source.daily, users as f64);
        let wait = arrivals::wait_from_start(users as f64, daily, PLAN_ALPHA);
        Ok(wait.map(|wait| Self {
            users,
            wait,
            alpha: PLAN_ALPHA,
            window: source.window,
            observed_days: daily.len(),
        }))
    }

    fn days_to_verdict(&self) -> f64 {
        match self.window {
            Some(window) => self.wait.days + window.as_secs_f64() / 86_400.0,
            None => self.wait.days.max(WEEK_DAYS as f64),
        }
    }

    pub fn json(&self) -> Value {
        let end = |days: f64| {
            if days.is_finite() {
                json!(days)
            } else {
                json!("inf")
            }
        };

        json!({
            "units": self.users,
            "days": end(self.wait.days),
            "interval": [end(self.wait.lower), end(self.wait.upper)],
            "alpha": self.alpha,
            "days_to_verdict": end(self.days_to_verdict()),
            "users_to_come": self.wait.users_to_come,
        })
    }

    /// Empty for a single daily figure, which says nothing about how traffic varies.
    fn interval_text(&self) -> String {
        let level = number_text((1.0 - self.alpha) * 100.0);
        let lower = number_text(self.wait.lower.floor());
        match self.wait.upper {
            _ if self.observed_days < 2 => String::new(),
            upper if upper.is_finite() => {
                let upper = number_text(upper.ceil());
                format!(" ({level}% confidence interval {lower} to {upper})")
            }
            _ => format!(" (at least {lower}, and possibly far more)"),
        }
    }

    pub fn describe(&self, page: &mut Page) {
        if let Some(users) = self.wait.users_to_come {
            let users = count_text(users as u64);
            if self.wait.days.is_infinite() {
                page.line(Tone::Strong, format!("The sample is never reached: fewer new users arrive each day, and only about {users} are still to come."));
                return page.line(
                    Tone::Plain,
                    "Choose a larger audience, or look for a larger lift.",
                );
            }

            page.line(Tone::Warn, format!("Fewer new users arrive each day, and about {users} are still to come. The duration allows for that."));
        }

        let enrollment = days_text(self.wait.days);
        page.line(
            Tone::Strong,
            format!("{enrollment}{} to enroll the users", self.interval_text()),
        );

        let wait = match self.window {
            Some(window) => {
                let seconds = i64::try_from(window.as_secs()).unwrap_or(i64::MAX);
                format!("with the wait for a window of {}", span_text(seconds))
            }
            None => "which takes at least a week".to_owned(),
        };
        let total = days_text(self.days_to_verdict());
        page.line(Tone::Strong, format!("{total} to a recommendation, {wait}"));

        match self.observed_days {
            1 => page.line(
                Tone::Plain,
                "This assumes the same number of new users on every day.",
            ),
            2..WEEK_DAYS => page.line(
                Tone::Warn,
                "Traffic varies by weekday; give at least seven days for a reliable estimate.",
            ),
            _ => {}
        }
    }
}
