//! Requests, minute by minute, and a plain tally of whether their harm counts.
//!
//! 5,000 accounts and 30 routes in two services have Zipf's distribution, so the largest account sends 11% of the requests.
//! Accounts differ in latency and in their failure rate, which is 1% on average. 2% of requests are refused. A job runs once
//! for every 20 requests.

use std::f64::consts::TAU;

use super::super::scenario::Dice;
use super::case::{Case, Harm, How, Meanwhile, Seen, When, Who};

pub const ROUTES: usize = 30;
/// The job comes after the routes.
pub const JOB: usize = ROUTES;
pub const SERVICES: [&str; 2] = ["web", "api"];
const LARGE_ACCOUNTS: usize = 10;

pub const fn service_of(route: usize) -> usize {
    (route % 3 == 1) as usize
}

/// Cumulative weights.
fn zipf(count: usize) -> Vec<f64> {
    let sum: f64 = (1..=count).map(|rank| 1.0 / rank as f64).sum();
    let add = |total: &mut f64, rank: usize| {
        *total += 1.0 / rank as f64 / sum;
        Some(*total)
    };
    (1..=count).scan(0.0, add).collect()
}

fn draw(dice: &mut Dice, weights: &[f64]) -> usize {
    let place = dice.uniform();
    weights.partition_point(|total| *total < place).min(weights.len() - 1)
}

#[derive(Clone, Copy)]
struct Account {
    bucket: u32,
    group: usize,
    slowness: f64,
    failing: f64,
}

#[derive(Clone, Copy)]
pub struct Request {
    pub route: usize,
    pub group: usize,
    pub is_on: bool,
    pub failed: bool,
    pub refused: bool,
    pub ms: f64,
}

pub struct World {
    case: Case,
    dice: Dice,
    accounts: Vec<Account>,
    by_account: Vec<f64>,
    by_route: Vec<f64>,
    route_ms: Vec<f64>,
    pub p99: f64,
    broken_route: usize,
    /// Two draws that time the harm, and three for what happens meanwhile.
    draws: [f64; 5],
    /// For the variant, each service's totals, all totals, and the variant on each route: minutes and requests with gross harm.
    shown: Vec<[f64; 2]>,
    /// The share of this minute's requests that were harmed: for control, and for the variant.
    pub harmed: [f64; 2],
    /// The minute in which the watch first began.
    watch: Option<i64>,
}

impl World {
    pub fn new(case: Case) -> Self {
        let mut dice = Dice::new(case.seed);
        let mut account = |_| Account {
            bucket: (1e4 * dice.uniform()) as u32,
            group: dice.user() as usize % 32,
            slowness: (0.3 * dice.normal()).exp(),
            failing: 0.01 * (0.6 * dice.normal() - 0.18).exp(),
        };
        let (accounts, by_account, by_route) =
            ((0..5_000).map(&mut account).collect(), zipf(5_000), zipf(ROUTES));
        let route_ms = (0..=JOB)
            .map(|at| if at == JOB { 5_000.0 } else { 80.0 } * (0.7 * dice.normal()).exp())
            .collect();
        let (broken_route, draws) = (draw(&mut dice, &by_route), std::array::from_fn(|_| dice.uniform()));
        let shown = vec![[0.0; 2]; 5 + JOB];
        let mut world = Self {
            case,
            dice,
            accounts,
            by_account,
            by_route,
            route_ms,
            p99: 0.0,
            broken_route,
            draws,
            shown,
            harmed: [0.0; 2],
            watch: None,
        };
        let mut sample: Vec<f64> = (0..10_000).map(|_| world.choose(false).2).collect();
        sample.sort_by(f64::total_cmp);
        Self { p99: sample[9_900], ..world }
    }

    pub fn largest_group(&self) -> usize {
        self.accounts[0].group
    }

    /// A request's account, route and duration.
    fn choose(&mut self, is_job: bool) -> (usize, usize, f64) {
        let is_dominant = self.case.has_dominant_account && self.dice.uniform() < 0.7;
        let account = if is_dominant { 0 } else { draw(&mut self.dice, &self.by_account) };
        let route = if is_job { JOB } else { draw(&mut self.dice, &self.by_route) };
        (
            account,
            route,
            self.route_ms[route] * self.accounts[account].slowness * (0.5 * self.dice.normal()).exp(),
        )
    }

    /// The mean latency of a service, or of all, without the daily peak.
    pub fn usual_ms(&self, service: Option<usize>) -> f64 {
        let weight = |at: usize| {
            if service.is_none_or(|own| own == service_of(at)) { 1.0 / (at + 1) as f64 } else { 0.0 }
        };
        let of_routes = (0..ROUTES).map(|at| weight(at) * self.route_ms[at]).sum::<f64>()
            / (0..ROUTES).map(weight).sum::<f64>();
        let of_accounts: f64 =
            self.accounts.iter().zip(1..).map(|(own, rank)| own.slowness / f64::from(rank)).sum();
        of_routes * of_accounts * self.by_account[0] * 0.125_f64.exp()
    }

    /// The daily peak doubles the latency. It lasts eight hours, and its top is between two hours before the start and six after it.
    pub fn season(&self, minute: i64) -> f64 {
        let from_top = (minute as f64 + 120.0 - 480.0 * self.draws[2] + 720.0).rem_euclid(1_440.0) - 720.0;
        let is_peak = self.case.meanwhile == Meanwhile::DailyPeak && from_top.abs() < 240.0;
        if is_peak { 1.5 + 0.5 * (TAU * from_top / 480.0).cos() } else { 1.0 }
    }

    /// The minutes since what happens meanwhile has begun: in the first 75 minutes, or in the watch.
    pub fn since_event(&self, minute: i64) -> i64 {
        match (self.draws[2] < 0.5, self.watch) {
            (true, _) => minute - 1 - (150.0 * self.draws[2]) as i64,
            (false, Some(watch)) => minute - watch - (110.0 * (self.draws[2] - 0.5)) as i64,
            (false, None) => -1,
        }
    }

    /// The failure rate that is added for everyone, and the factor of everyone's latency.
    pub fn background(&self, minute: i64) -> (f64, f64) {
        let lasts = |minutes: f64| (0..minutes as i64).contains(&self.since_event(minute));
        match self.case.meanwhile {
            Meanwhile::Outage if lasts(5.0 + 25.0 * self.draws[3]) => (0.1 + 0.4 * self.draws[4], 1.0),
            Meanwhile::Deploy if lasts(2.0) => (0.03, 2.0),
            // Its variant always fails at 1%, and is rolled back.
            Meanwhile::OtherRollout if lasts((800.0 / self.case.rate).clamp(1.0, 15.0)) => (0.01, 1.0),
            _ => (0.0, self.season(minute)),
        }
    }

    /// From 0 for no harm to 1 for gross harm.
    fn strength(&self, when: When, minute: i64, share: u32) -> f64 {
        let [first, second, ..] = self.draws;
        match when {
            When::AtOnce => 1.0,
            When::Late => {
                f64::from(self.watch.is_some_and(|watch| minute >= watch + (5.0 + 35.0 * first) as i64))
            }
            When::Bursts => f64::from((minute % (20.0 + 10.0 * first) as i64) < (5.0 + 5.0 * second) as i64),
            When::Drifting => (minute as f64 / (60.0 + 140.0 * first)).min(1.0),
            When::Sudden(onset) => f64::from(minute >= onset),
            When::Creeping(onset) => (minute - onset).max(0) as f64 / 200.0,
            When::AboveShare => f64::from(share >= if first < 0.5 { 5_000 } else { 10_000 }),
        }
    }

    /// The harm to one request, in units of gross harm.
    fn harm(&self, strength: f64, share: u32, (account, route): (usize, usize)) -> f64 {
        let is_on = self.accounts[account].bucket < share;
        strength
            * match self.case.harm.map(|harm| harm.who) {
                Some(Who::Everyone) => f64::from(share) / 1e4,
                Some(Who::Variant) => f64::from(is_on),
                Some(Who::Route) => f64::from(is_on && route == self.broken_route),
                Some(Who::Service) => f64::from(is_on && route != JOB && service_of(route) == 1),
                Some(Who::Job) => f64::from(is_on && route == JOB),
                Some(Who::LargeAccounts) => 3.5 * f64::from(is_on && account < LARGE_ACCOUNTS),
                None => 0.0,
            }
    }

    /// One minute's requests that are reported.
    pub fn serve(&mut self, minute: i64, share: u32) -> Vec<Request> {
        self.watch = self.watch.or((share == 10_000).then_some(minute));
        let harm = self.case.harm.filter(|_| minute > 0);
        let strength = harm.map_or(0.0, |Harm { when, .. }| self.strength(when, minute, share));
        let how = harm.map(|harm| harm.how).filter(|_| self.case.seen != Seen::Query);
        let ((outage, slowness), has_routes) = (self.background(minute), self.case.seen == Seen::Spans);
        let (count, jobs) = (self.dice.poisson(self.case.rate), self.dice.poisson(self.case.rate / 20.0));
        let (mut requests, mut sums, mut sides) =
            (Vec::new(), vec![[0.0; 2]; self.shown.len()], [[0.0; 2]; 2]);
        for at in 0..count + jobs {
            let (account, route, ms) = self.choose(at >= count);
            let (Account { bucket, group, failing, .. }, harm) =
                (self.accounts[account], self.harm(strength, share, (account, route)));
            let (is_on, of) = (bucket < share, |own: How| if how == Some(own) { harm } else { 0.0 });
            let (is_request, by_route) =
                (route != JOB, has_routes && !matches!(how, Some(How::Tail | How::MissingData)));
            let series = [
                (0, is_on && is_request),
                (1 + service_of(route), has_routes && is_request),
                (3, is_request),
                (4 + route, by_route && is_on),
            ];
            for (at, _) in series.into_iter().filter(|(_, is_in)| *is_in) {
                sums[at] = [sums[at][0] + 1.0, sums[at][1] + harm];
            }
            let side = &mut sides[usize::from(is_on)];
            *side = [side[0] + 1.0, side[1] + harm];
            let is_tail = self.dice.uniform() < 0.02 * of(How::Tail);
            let ms = slowness
                * if is_tail {
                    self.p99 * self.dice.between(2.5, 3.5)
                } else {
                    ms * (1.0 + 2.0 * of(How::Latency))
                };
            let failed = self.dice.uniform() < failing + outage + 0.1 * of(How::Errors);
            let refused = self.dice.uniform() < 0.02 + 0.1 * of(How::Refusals);
            if self.dice.uniform() >= of(How::MissingData) {
                requests.push(Request { route, group, is_on, failed, refused, ms });
            }
        }
        for (shown, [requests, harm]) in
            self.shown.iter_mut().zip(sums).filter(|(_, [n, harm])| *n > 0.0 && *harm >= 0.999 * n)
        {
            *shown = [shown[0] + f64::from(harm > 0.0), shown[1] + requests];
        }
        self.harmed = sides.map(|[requests, harm]| harm / requests.max(1.0));
        requests
    }

    /// Whether a guarded series has shown gross harm for 15 minutes and 200 requests, or 2,000 for the tail.
    pub fn harm_counts(&self) -> bool {
        let needed = if self.case.harm.is_some_and(|harm| harm.how == How::Tail) { 2_000.0 } else { 200.0 };
        self.shown.iter().any(|[minutes, requests]| *minutes >= 15.0 && *requests >= needed)
    }
}
