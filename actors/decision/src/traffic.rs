//! A seeded model of ordinary web traffic, for statistical tests, simulations and the demo.
//!
//! Users return with log-normal frequency, and some visit only once. They differ in how often they buy and
//! hit errors. Volume and conversion follow daily and weekly cycles. Conversions may arrive hours later, most
//! visits earn nothing, and some users never reach the flag. No receipts are sent.
//!
//! [`Traffic`] generates visits, and [`Visit::respond`] gives their outcome under the served variant.

use std::f64::consts::TAU;

use crate::chance::Chance;

/// Standard deviation of the logarithm of a user's visit rate.
const ACTIVITY_SPREAD: f64 = 1.3;
const DELAYED_SHARE: f64 = 0.4;
const MEAN_DELAY_HOURS: f64 = 6.0;

/// Who visits.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Audience {
    /// Users who return.
    pub regulars: u32,
    /// Mean visits a day, by everyone.
    pub visits_per_day: f64,
    /// Share of visits by one-time visitors.
    pub one_time_share: f64,
    /// Share of users who send events but never evaluate the flag.
    pub unexposed_share: f64,
}

impl Audience {
    /// A typical mix for a site with this many visits a day.
    #[must_use]
    pub fn of(visits_per_day: f64) -> Self {
        Self {
            regulars: (2.0 * visits_per_day) as u32,
            visits_per_day,
            one_time_share: 0.25,
            unexposed_share: 0.1,
        }
    }
}

/// How users respond to a variant, on average.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Behavior {
    /// Conversions per visit.
    pub conversion_rate: f64,
    /// Errors per visit.
    pub error_rate: f64,
    /// Mean revenue of a conversion.
    pub order_value: f64,
    /// Standard deviation of its logarithm; 2 is a very heavy tail.
    pub order_spread: f64,
}

impl Default for Behavior {
    fn default() -> Self {
        Self {
            conversion_rate: 0.1,
            error_rate: 0.01,
            order_value: 40.0,
            order_spread: 1.0,
        }
    }
}

/// One visit.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Visit {
    /// A uniformly distributed user id, usable as a hash.
    pub user: u64,
    /// Whether the user evaluates the flag.
    pub exposed: bool,
    /// From -1 to 1: how much more than average this visit tends to convert, and to fail.
    tendencies: (f64, f64),
    seed: u64,
}

/// The outcome of a visit.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Response {
    /// The user hit an error.
    pub failed: bool,
    /// The revenue, if the user converts.
    pub revenue: Option<f64>,
    /// Hours until the conversion.
    pub delay_hours: u32,
}

impl Visit {
    /// What the visitor does. Equal visits and behaviors always give equal responses.
    #[must_use]
    pub fn respond(&self, behavior: &Behavior) -> Response {
        let mut rng = Chance::from_seed(self.seed);
        let mut happens =
            |rate: f64, tendency: f64| rng.unit() < rate + tendency * rate.min(1.0 - rate);
        let failed = happens(behavior.error_rate, self.tendencies.1);
        if !happens(behavior.conversion_rate, self.tendencies.0) {
            return Response {
                failed,
                revenue: None,
                delay_hours: 0,
            };
        }

        let revenue = Some(behavior.order_value * log_normal(&mut rng, behavior.order_spread));
        let delay = if rng.unit() < DELAYED_SHARE {
            1.0 - MEAN_DELAY_HOURS * libm::log(1.0 - rng.unit())
        } else {
            0.0
        };

        Response {
            failed,
            revenue,
            delay_hours: delay as u32,
        }
    }
}

/// A stream of visits.
#[derive(Debug, Clone)]
pub struct Traffic {
    audience: Audience,
    /// Each regular's cumulative activity and id.
    regulars: Vec<(f64, u64)>,
    rng: Chance,
}

impl Traffic {
    /// Equal seeds give equal traffic on any machine.
    #[must_use]
    pub fn new(seed: u64, audience: Audience) -> Self {
        let mut rng = Chance::from_seed(seed);
        let mut total = 0.0;
        let regulars = (0..audience.regulars)
            .map(|_| {
                total += log_normal(&mut rng, ACTIVITY_SPREAD);
                (total, rng.bits())
            })
            .collect();
        Self {
            audience,
            regulars,
            rng,
        }
    }

    /// All visits of an hour, counted from the start.
    pub fn hour(&mut self, hour: u32) -> Vec<Visit> {
        let expected = self.audience.visits_per_day / 24.0 * (1.0 + 0.8 * cycle(hour));
        (0..(expected + self.rng.unit()) as usize)
            .map(|_| self.visit(hour))
            .collect()
    }

    /// One visit in that hour, for callers that set the volume themselves.
    pub fn visit(&mut self, hour: u32) -> Visit {
        let point = self.rng.unit() * self.regulars.last().map_or(0.0, |last| last.0);
        let user = match self
            .regulars
            .get(self.regulars.partition_point(|regular| regular.0 < point))
        {
            Some(regular) if self.rng.unit() >= self.audience.one_time_share => regular.1,
            _ => self.rng.bits(),
        };
        let mut traits = Chance::from_seed(user);
        Visit {
            user,
            exposed: traits.unit() >= self.audience.unexposed_share,
            tendencies: (
                traits.unit() - 0.5 + 0.5 * cycle(hour),
                2.0 * traits.unit() - 1.0,
            ),
            seed: self.rng.bits(),
        }
    }
}

/// The daily and weekly cycle, from -1 to 1.
fn cycle(hour: u32) -> f64 {
    let wave = |period: f64| libm::sin(TAU * f64::from(hour) / period);
    0.7 * wave(24.0) + 0.3 * wave(168.0)
}

/// With mean 1, by the Box-Muller transform.
fn log_normal(rng: &mut Chance, spread: f64) -> f64 {
    let normal = libm::sqrt(-2.0 * libm::log(1.0 - rng.unit())) * libm::cos(TAU * rng.unit());
    libm::exp(spread * normal - spread * spread / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_week_has_the_stated_rates_and_heavy_users() {
        let mut traffic = Traffic::new(1, Audience::of(10_000.0));
        let mut visits: Vec<Visit> = (0..168).flat_map(|hour| traffic.hour(hour)).collect();
        assert!(visits.len().abs_diff(70_000) < 100);
        let share = |of: fn(Response) -> bool| {
            visits
                .iter()
                .filter(|visit| of(visit.respond(&Behavior::default())))
                .count() as f64
                / 70_000.0
        };

        // Busy hours convert better.
        assert!((0.10..0.12).contains(&share(|response| response.revenue.is_some())));
        assert!((0.008..0.012).contains(&share(|response| response.failed)));
        assert!((0.035..0.055).contains(&share(|response| response.delay_hours > 0)));
        visits.sort_by_key(|visit| visit.user);
        assert!(
            visits
                .chunk_by(|a, b| a.user == b.user)
                .any(|user_visits| user_visits.len() > 100)
        );
    }
}
