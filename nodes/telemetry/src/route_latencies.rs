//! Control's recent latencies on each route. A request is slow if it takes longer than their p95.

use featureops_state::telemetry::Histogram;

use crate::guarded::MAX_ROUTES_PER_FLAG;
use crate::labels::IdMap;

const SLOW_SHARE: f64 = 0.05;
/// A route with fewer requests has no p95.
const MIN_REQUESTS: f64 = 20.0;
/// At this many requests the counts are halved, so that the p95 follows the time of day.
const MAX_REQUESTS: f64 = 2_000.0;

#[derive(Default)]
struct Route {
    /// The buckets of a [`Histogram`] with their counts, slowest first.
    buckets: Vec<(u32, f32)>,
    requests: f64,
}

impl Route {
    fn is_slow(&self, bucket: u32) -> Option<bool> {
        let mut as_slow = 0.0;
        let mut slower = self.buckets.iter().take_while(|(at, _)| *at >= bucket);
        (self.requests >= MIN_REQUESTS).then(|| {
            slower.all(|(_, count)| {
                as_slow += f64::from(*count);
                as_slow <= SLOW_SHARE * self.requests
            })
        })
    }

    fn add(&mut self, bucket: u32) {
        let place = self.buckets.partition_point(|(at, _)| *at > bucket);
        match self.buckets.get_mut(place) {
            Some((at, count)) if *at == bucket => *count += 1.0,
            _ => self.buckets.insert(place, (bucket, 1.0)),
        }
        self.requests += 1.0;
        if self.requests >= MAX_REQUESTS {
            self.requests /= 2.0;
            self.buckets.iter_mut().for_each(|(_, count)| *count /= 2.0);
        }
    }
}

#[derive(Default)]
pub struct RouteLatencies(IdMap<Route>);

impl RouteLatencies {
    /// `None` while the route has no p95.
    pub fn is_slow(&self, route: u64, ms: f64) -> Option<bool> {
        self.0.get(&route)?.is_slow(Histogram::bucket_of(ms) as u32)
    }

    /// Adds a request of control, and says whether it was slow.
    pub fn add(&mut self, route: u64, ms: f64) -> Option<bool> {
        if self.0.len() >= MAX_ROUTES_PER_FLAG && !self.0.contains_key(&route) {
            return None;
        }
        let bucket = Histogram::bucket_of(ms) as u32;
        let route = self.0.entry(route).or_default();
        let is_slow = route.is_slow(bucket);
        route.add(bucket);
        is_slow
    }
}
