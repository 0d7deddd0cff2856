//! Injects a case's harm into requests, and keeps a plain tally of whether it counts.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::case::{Case, Fault, Harm, Onset, Signal, Victims};
use crate::world::{JOB, Progress, Request, Service, World};

const LARGE_ACCOUNTS: usize = 10;
/// Their harm, in units of gross harm. They send a third of the requests.
const LARGE_ACCOUNT_STRENGTH: f64 = 3.5;
/// Harm counts once a guarded series has shown it in full for this long, and in this many requests.
const COUNTS_FROM_MINUTES: u32 = 15;
const COUNTS_FROM_REQUESTS: f64 = 200.0;
const TAIL_COUNTS_FROM_REQUESTS: f64 = 2_000.0;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Series {
    Variant,
    Control,
    AllTraffic,
    Service(Service),
    VariantOnRoute(usize),
}

#[derive(Default)]
struct Shown {
    requests_this_minute: f64,
    strength_this_minute: f64,
    last_strength: f64,
    gross_minutes: u32,
    gross_requests: f64,
}

pub struct Injector {
    harm: Harm,
    signal: Signal,
    rng: StdRng,
    broken_route: usize,
    p99_ms: f64,
    /// From 0 to 1. It times the harm.
    timing: f64,
    burst_minutes: f64,
    shown: BTreeMap<Series, Shown>,
}

impl Injector {
    pub fn new(case: &Case, world: &mut World) -> Option<Self> {
        let mut rng = StdRng::seed_from_u64(case.seed ^ 0xaaaa_aaaa);
        Some(Self {
            harm: case.harm?,
            signal: case.signal,
            broken_route: world.draw_route(),
            p99_ms: world.usual_p99_ms(),
            timing: rng.random_range(0.0..1.0),
            burst_minutes: rng.random_range(5..10).into(),
            shown: BTreeMap::new(),
            rng,
        })
    }

    /// From 0 for no harm to 1 for gross harm.
    fn strength_at(&self, second: i64, progress: &Progress) -> f64 {
        let minute = second as f64 / 60.0;
        match self.harm.onset {
            Onset::AtOnce => 1.0,
            Onset::Late => progress
                .watch_began
                .is_some_and(|watch| minute >= watch as f64 / 60.0 + 5.0 + 35.0 * self.timing)
                .into(),
            Onset::Bursts => {
                (minute % (20.0 + 10.0 * self.timing).floor() < self.burst_minutes).into()
            }
            Onset::Drifting => (minute / (60.0 + 140.0 * self.timing)).min(1.0),
            Onset::AboveShare => {
                (progress.share >= if self.timing < 0.5 { 0.5 } else { 1.0 }).into()
            }
            Onset::Sudden(onset) => (second >= onset).into(),
            Onset::Creeping(onset) => (second - onset).max(0) as f64 / (200.0 * 60.0),
        }
    }

    fn reach(&self, request: &Request, share: f64) -> f64 {
        match self.harm.victims {
            Victims::Everyone => share,
            _ if request.is_on != Some(true) => 0.0,
            Victims::Variant => 1.0,
            Victims::Route => (request.route == self.broken_route).into(),
            Victims::Service => (request.service == Service::Api).into(),
            Victims::Job => (request.route == JOB).into(),
            Victims::LargeAccounts => {
                LARGE_ACCOUNT_STRENGTH * f64::from(request.account < LARGE_ACCOUNTS)
            }
        }
    }

    fn series_of(&self, request: &Request) -> BTreeSet<Series> {
        let is_on = request.is_on == Some(true);
        let has_routes = self.signal == Signal::Spans;
        let is_by_route = matches!(
            self.harm.fault,
            Fault::Errors | Fault::Refusals | Fault::Latency
        );

        let mut series = BTreeSet::new();
        if request.route != JOB {
            series.extend([
                Series::AllTraffic,
                if is_on {
                    Series::Variant
                } else {
                    Series::Control
                },
            ]);

            series.extend(has_routes.then_some(Series::Service(request.service)));
        }

        series.extend(
            (has_routes && is_by_route && is_on).then_some(Series::VariantOnRoute(request.route)),
        );
        series
    }

    pub fn inject(&mut self, request: &mut Request, world: &World, progress: &Progress) {
        let strength =
            self.strength_at(request.second, progress) * self.reach(request, progress.share);
        for series in self.series_of(request) {
            let shown = self.shown.entry(series).or_default();
            shown.requests_this_minute += 1.0;
            shown.strength_this_minute += strength;
        }

        let draw: f64 = self.rng.random_range(0.0..1.0);
        match self.harm.fault {
            _ if self.signal == Signal::Query => {}
            Fault::Errors if draw < 0.1 * strength => request.status = 500,
            Fault::TotalFailure if draw < strength => request.status = 500,
            // A job has no status of its own, so a refusal makes it fail.
            Fault::Refusals if draw < 0.1 * strength => {
                request.status = if request.route == JOB { 500 } else { 403 }
            }
            Fault::Latency => request.ms *= 1.0 + 2.0 * strength,
            Fault::Tail if draw < 0.02 * strength => {
                request.ms = self.p99_ms
                    * self.rng.random_range(2.5..3.5)
                    * world.slowdown(request, progress);
            }
            Fault::MissingData => request.is_lost = draw < strength,
            Fault::LostRequests => request.is_lost = draw < 0.2 * strength,
            _ => {}
        }
    }

    pub fn end_minute(&mut self) {
        for shown in self.shown.values_mut() {
            let requests = std::mem::take(&mut shown.requests_this_minute);
            shown.last_strength =
                std::mem::take(&mut shown.strength_this_minute) / requests.max(1.0);
            if shown.last_strength >= 0.999 {
                shown.gross_minutes += 1;
                shown.gross_requests += requests;
            }
        }
    }

    /// What a query on a variant, or on all traffic, shows of the last minute's harm. `None` if its data are missing.
    pub fn queried_failure_rate(&self, is_on: Option<bool>) -> Option<f64> {
        let series = match is_on {
            Some(true) => Series::Variant,
            Some(false) => Series::Control,
            None => Series::AllTraffic,
        };
        let strength = self
            .shown
            .get(&series)
            .map_or(0.0, |shown| shown.last_strength);
        (self.harm.fault != Fault::MissingData || strength < 0.999).then_some(0.1 * strength)
    }

    pub fn counts(&self) -> bool {
        let needed = if self.harm.fault == Fault::Tail {
            TAIL_COUNTS_FROM_REQUESTS
        } else {
            COUNTS_FROM_REQUESTS
        };
        self.shown.values().any(|shown| {
            shown.gross_minutes >= COUNTS_FROM_MINUTES && shown.gross_requests >= needed
        })
    }
}
