//! Writes a point to the totals, and to the series that guardrails have reserved.

pub mod point;

use std::sync::{Arc, LazyLock};

use featureops_state::guards::losses::{Affected, Loss};
use featureops_state::guards::series::{
    BLOCKS, BY_USER, FROM_SPANS, INCOMPLETE_TRACES, LARGE_USERS, NO_SERVER_SPAN, NO_UNIT, RANGES,
    ROUTE_LOGS, ROUTES, SUMS,
};
use featureops_state::guards::settings::REQUEST_ERRORS;
use featureops_state::guards::{CLUSTERS, USERS};
use featureops_state::store::AggregateKind;
use point::{Environment, Needed, Part, Point, Route, Served, Tag, Values, Watched};

use crate::buffer::room::Claim;
use crate::buffer::{self, Blocks, Buffer, Table, Total, add_to};
use crate::harmed_users::Request;
use crate::labels::{Label, mix, mix_all};
use crate::large_users::BATCH;
use crate::session::Dropped;
use crate::{Bucket, Value};

/// The kinds of stored sums that guardrails read.
pub const GUARDED_KINDS: [&AggregateKind; 4] = [&SUMS, &BY_USER, &BLOCKS, &RANGES];
/// The kinds of stored sums by route and by user.
pub const DETAILED_KINDS: [&AggregateKind; 3] = [&ROUTES, &LARGE_USERS, &USERS];
/// The kinds of stored sums for logarithms of latency and for incomplete traces.
pub const TRACE_KINDS: [&AggregateKind; 2] = [&ROUTE_LOGS, &INCOMPLETE_TRACES];
/// Shorter latencies count as this many milliseconds, so that each has a logarithm.
const MIN_LATENCY_MS: f64 = 0.1;
/// A flag with more routes than this has span names with ids in them.
pub const MAX_ROUTES_PER_FLAG: usize = 1_000;
/// A flag's route takes four series: two metrics of two variants. The fifth is spare for further variants.
const SERIES_PER_ROUTE: usize = 5;
/// When room is short, a watched flag gets this many times the series of another.
const UNWATCHED_COST: usize = 8;
/// A service may send latencies as a histogram. If a bucket's upper bound is at most this multiple of its lower bound,
/// one value stands for the whole bucket. For a wider bucket, both bounds are stored.
const NARROW: f64 = 1.2;

/// How a point is written to the sums.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Write {
    New,
    /// The span or log line was counted before. It is now added for flags that were found later, and not again to the
    /// sums over all traffic.
    LateFlags,
    /// Subtracts a span or log line that was counted before, so that a corrected one can replace it.
    Retraction,
}

/// Environment, flag, series name, variant and class.
type Labels<'a> = [&'a Label; 5];

/// One value that guardrails count, with its weight.
#[derive(Clone, Copy)]
struct Observation<'a> {
    time_ms: i64,
    value: Value<'a>,
    /// The value's count, sum and sum of squares.
    sums: [f64; 3],
    /// How many events the value stands for. It is negative when a point is taken back.
    weight: f64,
}

/// One point's value for the guardrails that read its metric alike.
struct Reading<'a> {
    point: &'a Point,
    part: &'a Part,
    watched: &'a Watched,
    observation: Observation<'a>,
    user: Option<u64>,
    /// The point's route, if it counts for that here.
    route: Option<&'a Route>,
    /// Set for the latency of a request on its route.
    log_latency: Option<f64>,
}

/// Rounds a histogram bucket's bound away from the bucket's middle, unless it has at most two digits. Some senders
/// change their bounds all the time, and each distinct bound would otherwise need its own storage.
fn outward(bound: f64, is_upper: bool) -> f64 {
    if bound <= 0.0 || format!("{bound:.1e}").parse() == Ok(bound) {
        return bound.max(0.0);
    }
    let below = bound.to_bits() >> 51;
    f64::from_bits((below + u64::from(is_upper && below << 51 != bound.to_bits())) << 51)
}

/// Adds one event to a row that begins with the values in `head`. A count and a sum follow for each of a few groups, into
/// which users are hashed. Returns false without a row.
#[inline]
fn add_by_user(row: Option<&mut [f64]>, head: &[f64], user: Option<u64>, sums: [f64; 2]) -> bool {
    let Some(row) = row else { return false };
    add_to(row, head);
    let start = user.map(|user| head.len() + 2 * (user as usize % CLUSTERS));
    if let Some(group) = start.and_then(|start| row.get_mut(start..)) {
        add_to(group, &sums);
    }
    true
}

impl Buffer {
    fn add_histogram(&mut self, labels: Labels<'_>, observation: Observation<'_>) -> bool {
        let Observation {
            time_ms, weight, ..
        } = observation;
        let mut has_room = true;
        let mut narrow = Vec::new();
        let value = match observation.value {
            Value::Histogram { n, sum, buckets } => {
                for bucket @ &Bucket { lower, upper, .. } in buckets {
                    if upper <= NARROW * lower || upper <= 0.0 {
                        narrow.push(*bucket);
                        continue;
                    }
                    let bounds = [outward(lower, false), outward(upper, true)];
                    let [lower, upper] = bounds.map(|bound| format!("{bound:e}"));
                    let mut labels: Vec<&str> = labels.iter().map(|label| &***label).collect();
                    labels.extend([lower.as_str(), upper.as_str()]);
                    has_room &= self.add(&RANGES, &labels, time_ms, &[weight * bucket.count]);
                }

                Value::Histogram {
                    n,
                    sum,
                    buckets: &narrow,
                }
            }
            value => value,
        };

        let blocks = Blocks::of(value);
        self.add_blocks(Table::Blocks, &labels, &blocks, (time_ms, weight), None) && has_room
    }

    /// `unit` is the hash of whom the flag randomized: the user, or their account.
    fn add_guarded(
        &mut self,
        labels: Labels<'_>,
        reading: &Reading<'_>,
        unit: Option<u64>,
        Needed { need, tails }: &Needed,
    ) -> bool {
        let Observation {
            time_ms,
            sums: [count, total, squares],
            weight,
            ..
        } = reading.observation;

        let [environment, flag, _, variant, class] = labels;
        let sums = [count, total, squares].map(|sum| weight * sum);
        let [n, sum, _] = sums;
        let events = count * weight.signum();
        let mut add = |name: &Label, values: [f64; 3]| {
            let labels = [environment, flag, name, variant, class];
            let row = self.row(Table::Sums, &labels, &[], time_ms, None);
            row.map(|row| add_to(row, &values)).is_some()
        };

        let mut has_room = add(&reading.watched.name, sums);
        if events != n {
            has_room &= add(&reading.watched.sampled, [0.0, events, n]);
        }
        if unit.is_some() && count > 0.0 {
            let row = self.row(Table::ByUser, &labels, &[], time_ms, None);
            has_room &= add_by_user(row, &[events], unit, [n, sum]);
            for (tail, name) in need.tails.iter().zip(tails) {
                let beyond = if tail.contains(total / count) { n } else { 0.0 };
                let labels = [environment, flag, name, variant, class];
                let row = self.row(Table::ByUser, &labels, &[], time_ms, None);
                has_room &= add_by_user(row, &[events], unit, [n, beyond]);
            }
        }

        (!need.histogram || self.add_histogram(labels, reading.observation)) && has_room
    }

    /// A flag's route, or `(other)` if the flag has used up its share of the routes.
    fn admit_route<'a>(
        &mut self,
        environment: &Arc<Environment>,
        served: &Served,
        route: &'a Route,
    ) -> &'a Route {
        static MERGED: LazyLock<Route> = LazyLock::new(|| Route::new("", buffer::OTHER));
        let limit = ROUTES.max_series / SERIES_PER_ROUTE;
        let claim = Claim {
            owner: served.flag.id,
            cost: 1,
        };

        let room = self.rooms.entry(environment.name.id).or_default();
        if room.admit(claim, route.id, limit, MAX_ROUTES_PER_FLAG, self.now_ms) {
            return route;
        }
        self.lose_for(environment, served, Loss::Routes);
        &MERGED
    }

    fn add_route(
        &mut self,
        served: &Served,
        route: &Route,
        reading: &Reading<'_>,
        unit: Option<u64>,
    ) -> bool {
        let Observation {
            time_ms,
            sums,
            weight,
            ..
        } = reading.observation;

        let environment = &reading.point.shape.environment;
        let route = self.admit_route(environment, served, route);
        let labels = [
            &environment.name,
            &served.flag,
            &reading.watched.name,
            &served.variant,
            &served.class,
            &route.service,
            &route.name,
        ];

        let [n, sum, squares] = sums.map(|sum| weight * sum);
        let head = [1.0, f64::from(unit.is_some()), n, sum, squares];
        let row = self.row(Table::Routes, &labels, &[], time_ms, None);
        let mut has_room = add_by_user(row, &head, unit, [n, sum]);

        if let Some(log) = reading.log_latency.filter(|_| served.is_split) {
            let values = [1.0, weight, weight * log, weight * log * log];
            let row = self.row(Table::RouteLogs, &labels, &[], time_ms, None);
            has_room &= row.map(|row| add_to(row, &values)).is_some();
        }
        has_room
    }

    /// For a flag that splits by account: also counts failures by user, and counts the requests that name no account.
    /// The count by user lets the guard stop a variant that crashes for everyone in its only account.
    fn add_member(&mut self, labels: Labels<'_>, reading: &Reading<'_>, has_account: bool) -> bool {
        let [environment, flag, name, variant, class] = labels;
        let Observation {
            time_ms,
            sums: [count, failures, _],
            weight,
            ..
        } = reading.observation;
        let events = count * weight.signum();

        if !has_account {
            let labels: [&str; 4] = [environment, flag, variant, NO_UNIT];
            return &**name != REQUEST_ERRORS
                || self.add(&INCOMPLETE_TRACES, &labels, time_ms, &[events]);
        }

        let labels = [environment, flag, &reading.watched.members, variant, class];
        let sums = [weight * count, weight * failures];
        reading.user.is_none() || {
            let row = self.row(Table::ByUser, &labels, &[], time_ms, None);
            add_by_user(row, &[events], reading.user, sums)
        }
    }

    /// Adds `traces` to the count of unfinished requests for these flags. A request is unfinished if it has evaluated a
    /// flag, and its server span has not arrived, as happens after a crash.
    pub fn count_unfinished(&mut self, environment: &str, tags: &[Tag], time_ms: i64, traces: f64) {
        for tag in tags.iter().filter(|tag| tag.is_guarded) {
            let labels: [&str; 4] = [environment, &tag.flag, &tag.variant, NO_SERVER_SPAN];
            if !self.add(&INCOMPLETE_TRACES, &labels, time_ms, &[traces]) {
                self.count(environment, "details_over_limit", 1);
            }
        }
    }

    /// Counts one request towards its user's total, for a flag that has guardrails. Only the users who send many
    /// requests are stored by id.
    pub fn note_user(
        &mut self,
        environment: &Label,
        served: &Served,
        (user, user_hash): (&str, u64),
        time_ms: i64,
    ) {
        let Served { flag, variant, .. } = served;
        let series = mix_all([environment.id, flag.id, variant.id]);
        let hour = time_ms / USERS.period_ms;
        if let Some(ranks) = self.large_users.add_distinct(series, user_hash, hour) {
            let labels: [&str; 4] = [environment, flag, variant, FROM_SPANS];
            self.add(&USERS, &labels, time_ms, &ranks);
        }

        if self.large_users.count(series, user_hash) {
            let group = (served.group.unwrap_or(user_hash) as usize % CLUSTERS).to_string();
            let labels: [&str; 5] = [environment, flag, variant, &group, user];
            self.add(&LARGE_USERS, &labels, time_ms, &[BATCH.into()]);
        }
    }

    fn count_harmed_users(&mut self, reading: &Reading<'_>, served: &Served, needed: &Needed) {
        // A long job would dominate the mean latency of requests.
        let is_job_duration = !reading.part.has_totals && !reading.part.is_failure;
        let route = reading
            .route
            .filter(|_| served.is_split && !is_job_duration);
        let Some((route, test)) = route.zip(needed.need.harmed_users.as_ref()) else {
            return;
        };
        let point = reading.point;
        let Some(unit) = (if test.attribute.is_empty() {
            reading.user
        } else {
            served.group.or(point.unit(&needed.need, None))
        }) else {
            return;
        };

        let [_, value, _] = reading.observation.sums;
        let request = Request {
            variant: &served.variant,
            unit,
            route: route.id,
            time_ms: point.time_ms,
            value,
            weight: point.weight,
        };

        let environment = &point.shape.environment;
        if !self.harmed_users.count(
            &environment.name,
            &served.flag,
            &reading.watched.name,
            test,
            self.period_ms,
            &request,
        ) {
            self.lose_for(environment, served, Loss::HarmedUsers);
            self.count(&environment.name, "details_over_limit", 1);
        }
    }

    /// Adds a reading to the guarded series of one variant, or of all traffic.
    fn add_reading(&mut self, reading: &Reading<'_>, served: &Served, needed: &Needed) -> bool {
        let environment = &reading.point.shape.environment.name;
        let metric = &reading.part.metric.name;
        let labels = [
            environment,
            &served.flag,
            &reading.watched.name,
            &served.variant,
            &served.class,
        ];
        let need = &needed.need;
        let account = reading.point.unit(need, served.group);
        let unit = account.or(reading.user);
        let mut has_room = true;

        self.count_harmed_users(reading, served, needed);
        if let Some(route) = reading.route.filter(|_| need.by_route) {
            has_room &= self.add_route(served, route, reading, unit);
        }
        if reading.route.is_none() || !reading.watched.is_unfiltered {
            has_room &= self.add_guarded(labels, reading, unit, needed);
            if need.unit_attribute.is_some() && metric.ends_with(".error") {
                has_room &= self.add_member(labels, reading, account.is_some());
            }
        }

        if !has_room {
            let affected = Affected::TELEMETRY.of_flag(&served.flag).of_metric(metric);
            self.lose(environment, Loss::Series, affected, 1);
        }
        has_room
    }

    /// Adds a part to the general totals of each flag, and of all traffic if that is given.
    ///
    /// Span names times flags exceed any room. So flags share theirs, and a series that finds none is only a lost detail.
    fn add_totals(
        &mut self,
        point: &Point,
        part: &Part,
        observation: Observation<'_>,
        tags: &[Tag],
        all_traffic: Option<&Served>,
    ) -> bool {
        let Observation { weight, .. } = observation;
        let metric = &part.metric;
        let total = Total {
            environment: &point.shape.environment.name,
            metric: &metric.name,
            segment: &point.segment,
            time_ms: point.time_ms,
            weight,
            sums: observation.sums.map(|sum| weight * sum),
            blocks: (!part.is_by_route).then(|| Blocks::of(observation.value)),
        };

        let mut has_totals = true;
        let mut has_details = true;
        if let Some(all_traffic) = all_traffic {
            let kept = self.add_total(&total, all_traffic, None);
            has_totals = kept.totals;
            has_details = kept.details;
        }
        for tag in tags {
            let claim = point.shape.is_span.then(|| {
                let is_watched = metric.is_watched_for(&tag.flag);
                Claim {
                    owner: mix(tag.flag.id, (is_watched || metric.is_of_requests).into()),
                    cost: if is_watched || tag.is_guarded {
                        1
                    } else {
                        UNWATCHED_COST
                    },
                }
            });
            let kept = self.add_total(&total, tag, claim);
            has_totals &= kept.totals || claim.is_some();
            has_details &= kept.totals && kept.details;
        }

        if has_totals && !has_details {
            self.count(total.environment, "details_over_limit", 1);
        }
        has_totals
    }

    /// Counts a log line's template, or a failed span's exception.
    fn add_texts(&mut self, point: &Point, tags: &[Tag], all_traffic: Option<&Served>) {
        let has_texts =
            |details: &&point::Details| details.template.is_some() || details.failure.is_some();
        let Some(details) = point.details.as_deref().filter(has_texts) else {
            return;
        };
        let served = tags.iter().map(Arc::as_ref).chain(all_traffic);
        let variants: Vec<(&str, &str)> = served
            .map(|served| (&*served.flag, &*served.variant))
            .collect();

        let environment = &point.shape.environment.name;
        let time_ms = point.time_ms;
        if let Some(template) = &details.template {
            self.record_log(environment, &variants, time_ms, template, point.failed);
        }
        if let Some(failure) = &details.failure {
            self.record_failure(environment, &variants, time_ms, failure);
        }
    }

    /// Adds a span or a log line to the sums of each flag and variant in `tags`.
    pub fn write_traced(
        &mut self,
        point: &Point,
        tags: &[Tag],
        user: Option<u64>,
        write: Write,
    ) -> Result<(), Dropped> {
        self.write(point, point.values(), tags, user, write)
    }

    /// Adds a point to the sums of each flag and variant in `tags`.
    pub fn write<'a>(
        &mut self,
        point: &Point,
        [value, failure]: Values<'a>,
        tags: &[Tag],
        user: Option<u64>,
        write: Write,
    ) -> Result<(), Dropped> {
        let shape = &point.shape;
        let all_traffic = (write != Write::LateFlags).then_some(&shape.environment.all_traffic);
        let observe = |value: Value<'a>| Observation {
            time_ms: point.time_ms,
            value,
            sums: value.sums(),
            weight: if write == Write::Retraction {
                -point.weight
            } else {
                point.weight
            },
        };
        if !value.is_valid() || !failure.is_valid() {
            return Err(Dropped::Invalid);
        }

        let mut has_room = true;
        self.add_texts(point, tags, all_traffic);
        for part in point.parts() {
            let value = if part.is_failure { failure } else { value };
            if part.has_totals {
                has_room &= self.add_totals(point, part, observe(value), tags, all_traffic);
            }

            for watched in part.watches() {
                let Some(value) = point.read(watched, value) else {
                    continue;
                };
                let is_request_latency = part.is_by_route && part.has_totals && !part.is_failure;
                let log_latency = match value {
                    Value::One(ms) if is_request_latency && !tags.is_empty() => {
                        Some(libm::log(ms.max(MIN_LATENCY_MS)))
                    }
                    _ => None,
                };
                let reading = Reading {
                    point,
                    part,
                    watched,
                    observation: observe(value),
                    user,
                    route: shape.route.as_ref().filter(|_| part.is_by_route),
                    log_latency,
                };

                for tag in tags {
                    if let Some(needed) = watched.by_flag.get(&tag.flag.id) {
                        has_room &= self.add_reading(&reading, tag, needed);
                    }
                }
                if let Some(all_traffic) = all_traffic {
                    has_room &= self.add_reading(&reading, all_traffic, &watched.of_all_traffic);
                }
            }
        }

        if has_room {
            Ok(())
        } else {
            Err(Dropped::OverLimit)
        }
    }
}
