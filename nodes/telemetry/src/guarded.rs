//! Writes a point to the totals, and to the series that guardrails have reserved.

use std::sync::Arc;

use featureops_state::guards::losses::{Affected, Loss};
use featureops_state::guards::series::{
    self, BLOCKS, BY_USER, FROM_SPANS, INCOMPLETE_TRACES, LARGE_USERS, NO_SERVER_SPAN, NO_UNIT,
    OTHER, RANGES, ROUTE_LOGS, ROUTES, SPLIT, SUMS,
};
use featureops_state::guards::settings::{REQUEST_DURATION, REQUEST_ERRORS};
use featureops_state::guards::watches::{Need, Watch};
use featureops_state::guards::{CLUSTERS, USERS};
use featureops_state::store::AggregateKind;
use featureops_state::telemetry::ALL_TRAFFIC;

use crate::buffer::{self, Buffer};
use crate::harmed_users::Request;
use crate::large_users::BATCH;
use crate::services::Failure;
use crate::session::Dropped;
use crate::{Bucket, Measurement, Value, hash};

/// The kinds of stored sums that guardrails read.
pub const GUARDED_KINDS: [&AggregateKind; 4] = [&SUMS, &BY_USER, &BLOCKS, &RANGES];
/// The kinds of stored sums by route and by user.
/// They are written only once all nodes support them, at feature level 6.
pub const DETAILED_KINDS: [&AggregateKind; 3] = [&ROUTES, &LARGE_USERS, &USERS];
/// The kinds of stored sums for logarithms of latency and for incomplete traces.
/// They are written only once all nodes support them, at feature level 9.
pub const TRACE_KINDS: [&AggregateKind; 2] = [&ROUTE_LOGS, &INCOMPLETE_TRACES];
/// Shorter latencies count as this many milliseconds, so that each has a logarithm.
const MIN_LATENCY_MS: f64 = 0.1;
/// The most pairs of a service and a route that are tracked in one environment.
const MAX_ROUTES: usize = 200;
/// A service may send latencies as a histogram. If a bucket's upper bound is at most this multiple of its lower bound,
/// one value stands for the whole bucket. For a wider bucket, both bounds are stored.
const NARROW: f64 = 1.2;

/// A flag and the variant that it served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tag {
    pub flag: String,
    pub variant: String,
    /// Whether a percentage split chose the variant. Only then are the variants' users comparable, because they were
    /// assigned at random.
    pub is_split: bool,
    /// Whether the telemetry gave the evaluation's reason.
    pub has_reason: bool,
    /// If the flag splits by an attribute such as the account, instead of by user: the hash of that attribute's value.
    pub group: Option<u64>,
    /// Whether one of the flag's guardrails reads requests.
    pub is_guarded: bool,
}

/// One metric's value from a point. A span, for example, gives a duration and a failure.
#[derive(Clone)]
pub struct Part<'a> {
    pub metric: String,
    /// The value as it is added to the metric's sums over all traffic. `None` if there is no room for another metric
    /// name.
    pub value: Option<Value<'a>>,
    /// The guardrails whose filters accept this span or log line, each with the value that it reads.
    pub watched: Vec<(Arc<Watch>, Value<'a>)>,
    /// The service and the route, if this value comes from the span of a whole request or job.
    pub route: Option<[String; 2]>,
    /// The attributes by which guardrails group events, such as an account id, each with the hash of this point's
    /// value.
    pub units: Vec<(Arc<str>, u64)>,
}

impl Part<'_> {
    /// For a flag that splits by an attribute such as the account: the hash of this request's account. It is taken from
    /// the span that evaluated the flag, or else from this span or log line.
    fn unit(&self, need: &Need, of_evaluation: Option<u64>) -> Option<u64> {
        let attribute = need.unit_attribute.as_ref()?;
        let of_point = self.units.iter().find(|(name, _)| name == attribute);

        of_evaluation.or(of_point.map(|(_, unit)| *unit))
    }
}

/// One span, log line or metric reading, without the flags that it was served under.
#[derive(Clone, Default)]
pub struct Point<'a> {
    /// How many points this one stands for. It is above 1 for a sampled trace.
    pub weight: f64,
    pub time_ms: i64,
    pub segment: Vec<(String, String)>,
    pub parts: Vec<Part<'a>>,
    /// For a log line: its text without the variable parts, such as numbers and ids, and whether it is an error.
    pub log: Option<(String, bool)>,
    pub failure: Option<Failure>,
}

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

/// One value that a guardrail counts, with its user and its weight.
#[derive(Clone, Copy)]
struct Observation<'a> {
    time_ms: i64,
    value: Value<'a>,
    /// The hash of whom the flag randomized: the user, or their account.
    user: Option<u64>,
    /// How many events the value stands for. It is negative when a point is taken back.
    weight: f64,
}

/// Whether a guardrail reads every value of its metric as it is, with no filter and no conversion.
pub fn is_unfiltered(watch: &Watch) -> bool {
    watch.rule.filters.is_empty() && watch.rule.error_statuses.is_empty()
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

/// Builds one row of stored sums for one event. The row begins with the values in `head`. A count and a sum follow for
/// each of a few groups, into which users are hashed. Only this user's group is filled.
fn by_user(head: &[f64], user: Option<u64>, sums: [f64; 2]) -> Vec<f64> {
    let mut values = [head, &[0.0; 2 * CLUSTERS]].concat();
    let start = user.map(|user| head.len() + 2 * (user as usize % CLUSTERS));
    if let Some(group) = start.and_then(|start| values.get_mut(start..start + 2)) {
        group.copy_from_slice(&sums);
    }
    values
}

impl Buffer {
    fn add_histogram(
        &mut self,
        labels: [&str; 5],
        Observation {
            time_ms,
            value,
            weight,
            ..
        }: Observation<'_>,
    ) -> bool {
        let mut has_room = true;
        let mut narrow = Vec::new();
        let mut add = |kind, more: &[&str], values: &[f64]| {
            has_room &= self.add(kind, &[&labels, more].concat(), time_ms, values)
        };
        let value = match value {
            Value::Histogram { n, sum, buckets } => {
                for &Bucket {
                    lower,
                    upper,
                    count,
                } in buckets
                {
                    if upper <= NARROW * lower || upper <= 0.0 {
                        narrow.push(Bucket {
                            lower,
                            upper,
                            count,
                        });
                    } else {
                        add(
                            &RANGES,
                            &[
                                &format!("{:e}", outward(lower, false)),
                                &format!("{:e}", outward(upper, true)),
                            ],
                            &[weight * count],
                        );
                    }
                }

                Value::Histogram {
                    n,
                    sum,
                    buckets: &narrow,
                }
            }
            value => value,
        };

        for (block, counts) in value.blocks() {
            add(
                &BLOCKS,
                &[&block.to_string()],
                &counts.map(|count| weight * count),
            );
        }

        has_room
    }

    fn add_guarded(
        &mut self,
        labels: [&str; 5],
        observation: Observation<'_>,
        need: &Need,
    ) -> bool {
        let Observation {
            time_ms,
            value,
            user,
            weight,
        } = observation;

        let [environment, flag, name, variant, class] = labels;
        let [count, total, _] = value.sums();
        let sums = value.sums().map(|sum| weight * sum);
        let [n, sum, _] = sums;
        let events = count * weight.signum();
        let mut add = |kind, name: &str, values: &[f64]| {
            self.add(
                kind,
                &[environment, flag, name, variant, class],
                time_ms,
                values,
            )
        };

        let mut has_room = add(&SUMS, name, &sums);
        if events != n {
            has_room &= add(&SUMS, &series::sampled(name), &[0.0, events, n]);
        }
        if user.is_some() && count > 0.0 {
            has_room &= add(&BY_USER, name, &by_user(&[events], user, [n, sum]));
            for tail in &need.tails {
                let beyond = if tail.contains(total / count) { n } else { 0.0 };
                has_room &= add(
                    &BY_USER,
                    &tail.series,
                    &by_user(&[events], user, [n, beyond]),
                );
            }
        }

        (!need.histogram || self.add_histogram(labels, observation)) && has_room
    }

    fn add_route(
        &mut self,
        labels: [&str; 5],
        route: &[String; 2],
        observation: Observation<'_>,
        is_request_latency: bool,
    ) -> bool {
        let Observation {
            time_ms,
            value,
            user,
            weight,
        } = observation;

        let [environment, flag, ..] = labels;
        let is_known = self.admit(["routes", environment, ""], hash(route), MAX_ROUTES);
        let route = if is_known {
            route.each_ref().map(String::as_str)
        } else {
            if flag != ALL_TRAFFIC {
                self.lose(environment, Loss::Routes, Affected::ROUTES.of_flag(flag), 1);
            }
            ["", buffer::OTHER]
        };

        let [n, sum, squares] = value.sums().map(|sum| weight * sum);
        let values = by_user(
            &[1.0, f64::from(user.is_some()), n, sum, squares],
            user,
            [n, sum],
        );

        let [.., class] = labels;
        let labels = [&labels[..], &route].concat();
        let mut has_room = self.add(&ROUTES, &labels, time_ms, &values);

        if let Value::One(ms) = value
            && is_request_latency
            && class == SPLIT
        {
            let log = libm::log(ms.max(MIN_LATENCY_MS));
            has_room &= self.add(
                &ROUTE_LOGS,
                &labels,
                time_ms,
                &[1.0, weight, weight * log, weight * log * log],
            );
        }

        has_room
    }

    /// For a flag that splits by account: also counts failures by user, and counts the requests that name no account.
    /// The count by user lets the guard stop a variant that crashes for everyone in its only account.
    fn add_member(
        &mut self,
        labels: [&str; 5],
        observation: Observation<'_>,
        has_account: bool,
    ) -> bool {
        let [environment, flag, name, variant, class] = labels;
        let Observation {
            time_ms,
            value,
            user,
            weight,
        } = observation;
        let [count, failures, _] = value.sums();
        let events = count * weight.signum();

        if !has_account {
            let labels = [environment, flag, variant, NO_UNIT];
            return name != REQUEST_ERRORS
                || self.add(&INCOMPLETE_TRACES, &labels, time_ms, &[events]);
        }

        let labels = [environment, flag, &series::of_members(name), variant, class];
        let values = by_user(&[events], user, [weight * count, weight * failures]);
        user.is_none() || self.add(&BY_USER, &labels, time_ms, &values)
    }

    /// Adds `traces` to the count of unfinished requests for these flags. A request is unfinished if it has evaluated a
    /// flag, and its server span has not arrived, as happens after a crash.
    pub fn count_unfinished(&mut self, environment: &str, tags: &[Tag], time_ms: i64, traces: f64) {
        for tag in tags.iter().filter(|tag| tag.is_guarded) {
            let labels = [environment, &tag.flag, &tag.variant, NO_SERVER_SPAN];
            if !self.add(&INCOMPLETE_TRACES, &labels, time_ms, &[traces]) {
                self.count(environment, "details_over_limit", 1);
            }
        }
    }

    /// Counts one request towards its user's total, for a flag that has guardrails. Only the users who send many
    /// requests are stored by id.
    pub fn note_user(
        &mut self,
        environment: &str,
        Tag {
            flag,
            variant,
            group,
            ..
        }: &Tag,
        user: &str,
        time_ms: i64,
    ) {
        let series = hash(&(environment, flag, variant));
        if let Some(ranks) =
            self.large_users
                .add_distinct(series, hash(user), time_ms / USERS.period_ms)
        {
            self.add(
                &USERS,
                &[environment, flag, variant, FROM_SPANS],
                time_ms,
                &ranks,
            );
        }

        if self.large_users.count(series, hash(user)) {
            let group = (group.unwrap_or_else(|| hash(user)) as usize % CLUSTERS).to_string();
            self.add(
                &LARGE_USERS,
                &[environment, flag, variant, &group, user],
                time_ms,
                &[BATCH.into()],
            );
        }
    }

    fn count_harmed_users(
        &mut self,
        environment: &str,
        point: &Point<'_>,
        part: &Part<'_>,
        tags: &[Tag],
        user: Option<u64>,
    ) {
        // A long job would dominate the mean latency of requests.
        let is_job_duration = part.value.is_none() && part.metric == REQUEST_DURATION;
        let Some(route) = part.route.as_ref().filter(|_| !is_job_duration) else {
            return;
        };
        for (watch, value) in &part.watched {
            for tag in tags.iter().filter(|tag| tag.is_split) {
                let Some(need) = watch.flags.get(&tag.flag) else {
                    continue;
                };
                let Some(test) = &need.harmed_users else {
                    continue;
                };

                let Some(unit) = (if test.attribute.is_empty() {
                    user
                } else {
                    tag.group.or(part.unit(need, None))
                }) else {
                    continue;
                };

                let [_, value, _] = value.sums();
                let Point {
                    time_ms, weight, ..
                } = *point;
                let request = Request {
                    variant: &tag.variant,
                    unit,
                    route: hash(route),
                    time_ms,
                    value,
                    weight,
                };

                let name = series::name(&watch.rule, &part.metric);
                if !self.harmed_users.count(
                    environment,
                    &tag.flag,
                    &name,
                    test,
                    self.period_ms,
                    &request,
                ) {
                    self.lose(
                        environment,
                        Loss::HarmedUsers,
                        Affected::SPANS.of_flag(&tag.flag),
                        1,
                    );
                    self.count(environment, "details_over_limit", 1);
                }
            }
        }
    }

    /// Adds a point to the sums of each flag and variant in `tags`.
    pub fn write(
        &mut self,
        environment: &str,
        point: &Point<'_>,
        tags: &[Tag],
        user: Option<u64>,
        write: Write,
    ) -> Result<(), Dropped> {
        let is_new = write != Write::LateFlags;
        let weight = if write == Write::Retraction {
            -point.weight
        } else {
            point.weight
        };

        let mut variants: Vec<(&str, &str)> = tags
            .iter()
            .map(|tag| (tag.flag.as_str(), tag.variant.as_str()))
            .collect();

        variants.extend(is_new.then_some((ALL_TRAFFIC, ALL_TRAFFIC)));
        let segment: Vec<(&str, &str)> = point
            .segment
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .collect();

        let time_ms = point.time_ms;
        let mut result = Ok(());
        if let Some((template, is_error)) = &point.log {
            self.record_log(environment, &variants, time_ms, template, *is_error);
        }
        if let Some(failure) = &point.failure {
            self.record_failure(environment, &variants, time_ms, failure);
        }
        for part @ Part {
            metric,
            value,
            watched,
            route,
            ..
        } in &point.parts
        {
            if watched.iter().any(|(_, value)| !value.is_valid()) {
                return Err(Dropped::Invalid);
            }
            if let Some(value) = *value {
                let added = self.record_for(
                    environment,
                    &Measurement {
                        metric,
                        time_ms,
                        variants: &variants,
                        segment: &segment,
                        value,
                    },
                    weight,
                    route.is_none(),
                );

                result = result.and(added);
            }

            self.count_harmed_users(environment, point, part, tags, user);
            for (watch, value) in watched {
                let name = series::name(&watch.rule, metric);
                let all = watch.of_all_traffic();
                let tagged_flags = tags.iter().filter_map(|tag| {
                    Some((
                        tag.flag.as_str(),
                        tag.variant.as_str(),
                        if tag.is_split { SPLIT } else { OTHER },
                        watch.flags.get(&tag.flag)?,
                        tag.group,
                    ))
                });

                for (flag, variant, class, need, group) in tagged_flags.chain(is_new.then_some((
                    ALL_TRAFFIC,
                    ALL_TRAFFIC,
                    OTHER,
                    &all,
                    None,
                ))) {
                    let labels = [environment, flag, &name, variant, class];
                    let account = part.unit(need, group);
                    let of_user = Observation {
                        time_ms,
                        value: *value,
                        user,
                        weight,
                    };
                    let observation = Observation {
                        user: account.or(user),
                        ..of_user
                    };
                    let mut has_room = true;

                    if let Some(route) = route.as_ref().filter(|_| need.by_route) {
                        // A job's part has no value of its own.
                        let is_request_latency = metric == REQUEST_DURATION && part.value.is_some();
                        has_room &= self.add_route(labels, route, observation, is_request_latency);
                    }

                    if route.is_none() || !is_unfiltered(watch) {
                        has_room &= self.add_guarded(labels, observation, need);
                        if need.unit_attribute.is_some() && metric.ends_with(".error") {
                            has_room &= self.add_member(labels, of_user, account.is_some());
                        }
                    }

                    if !has_room {
                        let affected = Affected::TELEMETRY.of_flag(flag).of_metric(metric);
                        self.lose(environment, Loss::Series, affected, 1);
                        result = Err(Dropped::OverLimit);
                    }
                }
            }
        }

        result
    }
}
