//! A service's requests without the flag's harm: generated, or replayed from a trace.
//!
//! 5,000 accounts and 30 routes in two services have Zipf's distribution, so the largest account sends 11% of the requests.
//! Accounts differ in latency and in their failure rate, which is 1% on average. 2% of requests are refused. A job runs once
//! for every 20 requests.

use std::f64::consts::TAU;
use std::ops::Range;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rand_distr::weighted::WeightedAliasIndex;
use rand_distr::{Poisson, StandardNormal};

use crate::case::{Case, Meanwhile, Replay};
use crate::scenario::Scenario;

pub const ACCOUNTS: usize = 5_000;
const ROUTES: usize = 30;
/// These come after the routes.
pub const JOB: usize = ROUTES;
pub const UNKNOWN_PATH: usize = ROUTES + 1;
const EXPORT_ROUTE: usize = ROUTES + 2;
/// The third largest customer.
const SLOW_CUSTOMER: usize = 2;
const BOT: usize = ACCOUNTS - 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    Web,
    Api,
    /// It is called by the others, and never reads the flag.
    Auth,
}

#[derive(Debug, Clone, Copy)]
pub struct Request {
    /// When it ended, since the rollout's start.
    pub second: i64,
    /// The largest has the number 0.
    pub account: usize,
    pub user_id: u64,
    /// The id of the account's customer, if the rollout splits by customer.
    pub customer_id: Option<u64>,
    pub service: Service,
    pub route: usize,
    pub ms: f64,
    pub status: u16,
    /// `None` if it did not read the flag.
    pub is_on: Option<bool>,
    /// Its telemetry is never sent.
    pub is_lost: bool,
}

impl Request {
    pub const fn failed(&self) -> bool {
        self.status >= 500
    }
}

/// How far the rollout has come. Times are in seconds since its start.
#[derive(Debug, Default)]
pub struct Progress {
    pub share: f64,
    /// By account. Empty before the start.
    pub is_on: Vec<bool>,
    pub grown: i64,
    pub watch_began: Option<i64>,
}

struct Account {
    slowness: f64,
    failure_rate: f64,
    customer: Option<usize>,
}

pub struct World {
    case: Case,
    rng: StdRng,
    accounts: Vec<Account>,
    by_account: WeightedAliasIndex<f64>,
    by_route: WeightedAliasIndex<f64>,
    route_ms: Vec<f64>,
    /// From 0 to 1. It times what happens meanwhile.
    timing: f64,
    outage_minutes: f64,
    outage_failure_rate: f64,
}

fn zipf(count: usize) -> WeightedAliasIndex<f64> {
    WeightedAliasIndex::new((1..=count).map(|rank| 1.0 / rank as f64).collect())
        .expect("the weights are positive")
}

pub fn log_normal(rng: &mut StdRng, deviation: f64) -> f64 {
    (deviation * rng.sample::<f64, _>(StandardNormal)).exp()
}

/// Makes each account a user of one customer. The customers' sizes have Zipf's distribution, and their users share a slowness.
fn join_customers(accounts: &mut [Account], customers: usize, rng: &mut StdRng) {
    let by_customer = zipf(customers);
    let mut slowness: Vec<f64> = (0..customers).map(|_| log_normal(rng, 0.3)).collect();
    slowness[SLOW_CUSTOMER] = 3.0;
    for account in accounts {
        let customer = rng.sample(&by_customer);
        account.customer = Some(customer);
        account.slowness *= slowness[customer];
    }
}

impl World {
    pub fn new(case: &Case) -> Self {
        let mut rng = StdRng::seed_from_u64(case.seed);
        let account = |_| Account {
            slowness: log_normal(&mut rng, 0.3),
            failure_rate: 0.008_35 * log_normal(&mut rng, 0.6),
            customer: None,
        };

        let mut accounts: Vec<Account> = (0..ACCOUNTS).map(account).collect();
        let mut by_account = zipf(ACCOUNTS);
        if let Some(customers) = case.customers() {
            join_customers(&mut accounts, customers, &mut rng);
            by_account =
                WeightedAliasIndex::new(vec![1.0; ACCOUNTS]).expect("the weights are positive");
        }

        let usual_ms =
            |route| if route == JOB { 5_000.0 } else { 80.0 } * log_normal(&mut rng, 0.7);
        Self {
            case: case.clone(),
            accounts,
            by_account,
            by_route: zipf(ROUTES),
            route_ms: (0..=JOB).map(usual_ms).collect(),
            timing: rng.random_range(0.0..1.0),
            outage_minutes: rng.random_range(5.0..30.0),
            outage_failure_rate: rng.random_range(0.1..0.5),
            rng,
        }
    }

    /// Ids differ between runs, so that the large accounts get other variants.
    pub const fn user_id(&self, account: usize) -> u64 {
        self.case.seed * ACCOUNTS as u64 + account as u64
    }

    pub fn customer_id(&self, account: usize) -> Option<u64> {
        self.accounts[account]
            .customer
            .map(|customer| self.user_id(customer))
    }

    pub fn draw_route(&mut self) -> usize {
        self.rng.sample(&self.by_route)
    }

    pub fn usual_p99_ms(&mut self) -> f64 {
        let mut sample: Vec<f64> = (0..10_000)
            .map(|_| self.draw_request(&(0..1), None).ms)
            .collect();
        *sample.select_nth_unstable_by(9_900, f64::total_cmp).1
    }

    fn draw_request(&mut self, seconds: &Range<i64>, route: Option<usize>) -> Request {
        let route = route.unwrap_or_else(|| self.draw_route());
        let account = self.rng.sample(&self.by_account);
        let Account {
            slowness,
            failure_rate,
            ..
        } = self.accounts[account];

        let status = match self.rng.random_range(0.0..1.0) {
            draw if draw < failure_rate => 500,
            draw if draw < failure_rate + 0.02 => 403,
            _ => 200,
        };

        Request {
            second: self.rng.random_range(seconds.clone()),
            account,
            user_id: 0,
            customer_id: None,
            service: if route % 3 == 1 {
                Service::Api
            } else {
                Service::Web
            },
            route,
            ms: self.route_ms[route] * slowness * log_normal(&mut self.rng, 0.5),
            status,
            is_on: None,
            is_lost: false,
        }
    }

    /// Requests at a multiple of the case's rate.
    fn draw_requests(
        &mut self,
        seconds: &Range<i64>,
        multiple: f64,
        route: Option<usize>,
    ) -> Vec<Request> {
        let expected =
            multiple * f64::from(self.case.rate) * (seconds.end - seconds.start) as f64 / 60.0;
        let count: f64 = self
            .rng
            .sample(Poisson::new(expected).expect("the rate is positive"));
        (0..count as usize)
            .map(|_| self.draw_request(seconds, route))
            .collect()
    }

    fn replay(
        &mut self,
        Replay {
            trace,
            start_minute,
        }: &Replay,
        seconds: &Range<i64>,
    ) -> Vec<Request> {
        let start = 60 * start_minute;
        let mut requests = Vec::new();
        for recorded in trace.during(start + seconds.start..start + seconds.end) {
            let drawn = self.draw_request(seconds, Some(recorded.route));
            requests.push(Request {
                second: recorded.second - start,
                account: recorded.user.map_or(drawn.account, |user| user % ACCOUNTS),
                service: Service::Web,
                ms: recorded.ms.unwrap_or(drawn.ms),
                status: if recorded.failed { 500 } else { 200 },
                ..drawn
            });
        }

        requests
    }

    /// The daily peak doubles the latency. It lasts eight hours, and its top is between two hours before the start and six after it.
    fn daily_peak(&self, second: i64) -> f64 {
        let top_minute = 480.0 * self.timing - 120.0;
        let from_top = (second as f64 / 60.0 - top_minute + 720.0).rem_euclid(1_440.0) - 720.0;
        if from_top.abs() < 240.0 {
            1.5 + 0.5 * (TAU * from_top / 480.0).cos()
        } else {
            1.0
        }
    }

    /// Whether what happens meanwhile began at most this long ago. It begins in the first 75 minutes, or in the watch.
    fn event_lasts(&self, minutes: f64, second: i64, progress: &Progress) -> bool {
        let start_minute = match progress.watch_began {
            _ if self.timing < 0.5 => 150.0 * self.timing,
            Some(watch) => watch as f64 / 60.0 + 110.0 * (self.timing - 0.5),
            None => return false,
        };
        (0.0..minutes).contains(&(second as f64 / 60.0 - start_minute))
    }

    /// The failure rate that is added for everyone.
    pub fn shared_failure_rate(&self, second: i64, progress: &Progress) -> f64 {
        let lasts = |minutes| self.event_lasts(minutes, second, progress);
        match self.case.meanwhile {
            Meanwhile::Outage if lasts(self.outage_minutes) => self.outage_failure_rate,
            Meanwhile::Deploy if lasts(2.0) => 0.03,
            // Its variant always fails at 1%, and is rolled back.
            Meanwhile::OtherRollout
                if lasts((800.0 / f64::from(self.case.rate)).clamp(1.0, 15.0)) =>
            {
                0.01
            }
            _ => 0.0,
        }
    }

    pub fn slowdown(&self, request: &Request, progress: &Progress) -> f64 {
        match self.case.meanwhile {
            Meanwhile::DailyPeak => self.daily_peak(request.second),
            Meanwhile::Deploy if self.event_lasts(2.0, request.second, progress) => 2.0,
            Meanwhile::ColdStarts
                if request.is_on == Some(true) && request.second < progress.grown + 120 =>
            {
                3.0
            }
            _ => 1.0,
        }
    }

    pub fn version(&self, service: Service, second: i64, progress: &Progress) -> i64 {
        match (self.case.meanwhile, service) {
            (Meanwhile::Deploy, Service::Web) => {
                self.event_lasts(f64::MAX, second, progress).into()
            }
            (Meanwhile::FrequentDeploys, Service::Auth) => second.max(0) / (16 * 60),
            _ => 0,
        }
    }

    fn generate(&mut self, seconds: &Range<i64>, progress: &Progress) -> Vec<Request> {
        let mut requests = self.draw_requests(seconds, 1.0, None);
        requests.extend(self.draw_requests(seconds, 0.05, Some(JOB)));
        match self.case.meanwhile {
            Meanwhile::Scanner if self.event_lasts(6.0, seconds.start, progress) => {
                let probe = |request| Request {
                    route: UNKNOWN_PATH,
                    ms: 5.0,
                    status: 404,
                    ..request
                };

                requests.extend(
                    self.draw_requests(seconds, 0.5, Some(0))
                        .into_iter()
                        .map(probe),
                );
            }
            Meanwhile::FailingBot => {
                for request in self.draw_requests(seconds, 0.05, Some(0)) {
                    let status = if self.rng.random_bool(0.5) { 500 } else { 200 };
                    requests.push(Request {
                        account: BOT,
                        status,
                        ..request
                    });
                }
            }
            Meanwhile::Retries => {
                let failures: Vec<Request> =
                    requests.iter().copied().filter(Request::failed).collect();
                requests.extend(failures.repeat(3));
            }
            _ => {}
        }

        requests
    }

    /// Changes a request as the case's scenario says.
    fn apply_scenario(&mut self, request: &mut Request) {
        let has_variant = request.is_on == Some(true);
        match self.case.scenario {
            Some(Scenario::NewRoute)
                if has_variant && request.route != JOB && self.rng.random_bool(0.05) =>
            {
                request.route = EXPORT_ROUTE;
                request.service = Service::Web;
                request.ms = 1_500.0 * log_normal(&mut self.rng, 0.5);
            }
            Some(Scenario::EndsOutage)
                if !has_variant && request.second >= -180 && self.rng.random_bool(0.25) =>
            {
                request.status = 500;
            }
            _ => {}
        }
    }

    /// The requests that end in these seconds.
    pub fn serve(&mut self, seconds: &Range<i64>, progress: &Progress) -> Vec<Request> {
        let mut requests = match self.case.replay.clone() {
            Some(replay) => self.replay(&replay, seconds),
            None => self.generate(seconds, progress),
        };
        let shared_failure_rate = self.shared_failure_rate(seconds.start, progress);
        for request in requests
            .iter_mut()
            .filter(|request| request.route != UNKNOWN_PATH)
        {
            request.user_id = self.user_id(request.account);
            request.customer_id = self.customer_id(request.account);
            request.is_on = progress.is_on.get(request.account).copied();
            request.ms *= self.slowdown(request, progress);
            if shared_failure_rate > 0.0 && self.rng.random_bool(shared_failure_rate) {
                request.status = 500;
            }
            self.apply_scenario(request);
            crate::causes::inject(&self.case, request, &mut self.rng);
        }

        requests
    }
}
