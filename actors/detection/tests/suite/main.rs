//! Error rates and accuracy on seeded simulations, and behavior on bad input.

mod canary;
mod causal;
mod incident;
mod series;

use featureops_detection::Moments;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

struct Random(StdRng);

impl Random {
    fn new(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed))
    }

    fn normal(&mut self) -> f64 {
        self.0.sample(rand_distr::StandardNormal)
    }

    /// `n` trials that each succeed with this probability.
    fn rate(&mut self, n: u64, probability: f64) -> Moments {
        let events = rand_distr::Binomial::new(n, probability)
            .map_or(f64::NAN, |events| self.0.sample(events) as f64);
        rate(n as f64, events)
    }
}

fn rate(n: f64, events: f64) -> Moments {
    Moments {
        n,
        sum: events,
        sum_squares: events,
    }
}
