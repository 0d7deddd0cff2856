//! Tests whether a variant harms more distinct users than its share explains.
//!
//! Users are what is randomized. Without harm, each user who has a bad request is in the variant with the probability of
//! its share, whatever bots, retries and outages do. So the test needs no persistence, and can look every few seconds.

/// The variant's odds of a harmed user may be this many times those of its share.
const TOLERATED_ODDS_FACTOR: f64 = 1.2;
/// The log likelihood ratio that shows harm. It allows for a look every five seconds, at several windows.
const MIN_LOG_RATIO: f64 = 10.0;
/// What is enough for failures. Unlike slow requests, they do not depend on an estimated threshold.
const MIN_LOG_RATIO_OF_FAILURES: f64 = 7.0;
const MIN_HARMED_USERS: u64 = 4;
/// Bad requests must be this many times as frequent as in control. Slower tests find smaller harm.
const MIN_RATE_FACTOR: f64 = 2.0;

/// One side's requests in a window.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Tally {
    pub requests: u64,
    pub bad_requests: u64,
    pub harmed_users: u64,
    /// Of the guarded metric: failures, or milliseconds.
    pub sum: f64,
}

impl Tally {
    #[must_use]
    pub fn mean(&self) -> f64 {
        self.sum / self.requests as f64
    }

    fn bad_rate(&self) -> f64 {
        self.bad_requests as f64 / self.requests as f64
    }
}

/// How much worse than control a guardrail lets its metric be. The larger of the two applies.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Tolerance {
    pub relative: f64,
    pub absolute: f64,
}

impl Tolerance {
    /// A value of the variant with the tolerated harm taken off.
    #[must_use]
    pub fn discount(self, value: f64) -> f64 {
        (value / (1.0 + self.relative)).min(value - self.absolute)
    }
}

/// The binomial log likelihood ratio of the variant's count against the tolerated odds. 0 if it is within them.
fn log_ratio(in_variant: u64, in_control: u64, odds: f64) -> f64 {
    let tolerated_odds = TOLERATED_ODDS_FACTOR * odds;
    if in_variant as f64 <= tolerated_odds * in_control as f64 {
        return 0.0;
    }
    let expected_in_control = (in_variant + in_control) as f64 / (1.0 + tolerated_odds);
    let term = |count: u64, expected: f64| {
        if count == 0 {
            0.0
        } else {
            count as f64 * libm::log(count as f64 / expected)
        }
    };
    term(in_variant, tolerated_odds * expected_in_control) + term(in_control, expected_in_control)
}

/// The log evidence of harm, if it is enough to act on. `share` is the variant's among both sides' users.
#[must_use]
pub fn evidence(control: &Tally, variant: &Tally, share: f64, tolerance: Tolerance) -> Option<f64> {
    any_evidence(control, variant, share, tolerance).filter(|evidence| *evidence >= MIN_LOG_RATIO)
}

/// As [`evidence`], for failed requests.
#[must_use]
pub fn evidence_of_failures(
    control: &Tally,
    variant: &Tally,
    share: f64,
    tolerance: Tolerance,
) -> Option<f64> {
    any_evidence(control, variant, share, tolerance)
        .filter(|evidence| *evidence >= MIN_LOG_RATIO_OF_FAILURES)
}

fn any_evidence(control: &Tally, variant: &Tally, share: f64, tolerance: Tolerance) -> Option<f64> {
    let is_beyond_limit = variant.harmed_users >= MIN_HARMED_USERS
        && control.requests > 0
        && variant.bad_rate() >= MIN_RATE_FACTOR * control.bad_rate()
        && tolerance.discount(variant.mean()) > control.mean();
    if !is_beyond_limit {
        return None;
    }
    let of_users = log_ratio(
        variant.harmed_users,
        control.harmed_users,
        share / (1.0 - share),
    );
    // A variant that only makes more requests also has more users with a bad one.
    let request_odds = variant.requests as f64 / control.requests as f64;
    let of_requests = log_ratio(variant.bad_requests, control.bad_requests, request_odds);
    Some(of_users.min(of_requests))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT: Tolerance = Tolerance {
        relative: 0.2,
        absolute: 0.005,
    };

    const fn failing(requests: u64, bad_requests: u64, harmed_users: u64) -> Tally {
        Tally {
            requests,
            bad_requests,
            harmed_users,
            sum: bad_requests as f64,
        }
    }

    #[test]
    fn the_ratio_equals_that_of_two_binomial_likelihoods() {
        let likelihood = |share: f64| share.powi(30) * (1.0 - share).powi(10);
        let expected = libm::log(likelihood(0.75) / likelihood(0.4 / 1.4));
        assert!((log_ratio(30, 10, 1.0 / 3.0) - expected).abs() < 1e-9);
    }

    #[test]
    fn only_many_users_beyond_the_limit_are_evidence() {
        let is_harm = |control, variant| evidence(&control, &variant, 0.25, DEFAULT).is_some();
        assert!(is_harm(failing(30, 0, 0), failing(9, 9, 9)));
        assert!(
            !is_harm(failing(3_000, 3, 3), failing(1_000, 500, 3)),
            "three bots"
        );
        assert!(
            !is_harm(failing(3_000, 1_500, 900), failing(1_000, 500, 300)),
            "an outage"
        );
        assert!(
            !is_harm(failing(3_000, 30, 30), failing(9_000, 90, 90)),
            "more requests"
        );
        assert!(
            !is_harm(failing(300_000, 30, 30), failing(100_000, 300, 300)),
            "within half a point"
        );
    }
}
