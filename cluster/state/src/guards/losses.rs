//! Telemetry and events that guardrails should have read and did not, and the guardrails that each loss leaves blind.
//!
//! Every limit on the way to a guardrail reports a [`Loss`]. Limits that only thin out an incident's description report none,
//! and neither does sampling by trace id, which treats all variants and outcomes alike.

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::v1::GuardRule;
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::member::Mark;

use super::series::{BLOCKS, BY_USER, RANGES, ROUTE_LOGS, ROUTES, SUMS};
use super::services::{FLAG_READERS, SERVICES};
use super::settings::{REQUEST_DURATION, REQUEST_ERRORS};
use crate::State;
use crate::replay::levels;
use crate::store::{AggregateKind, Merge};

/// As an environment, flag, service or metric: the loss may concern any.
pub const ANY: &str = "";
/// A loss holds a flag for this many periods after its own.
pub const HELD_PERIODS: i64 = 5;
/// A loss that is harmless once must occur in this many of the recent periods.
const LASTING_PERIODS: usize = 3;
/// A few points that are late or unusable are normal, up to this part of those that were kept.
const NORMAL_PART: f64 = 0.1;
/// A node that has missed its next report for this long no longer has its sums.
const SILENCE_MS: i64 = 10_000;
/// The losses that a node tells apart between two writes to the log.
const MAX_TALLIED: usize = 500;
const MAX_NAME_BYTES: usize = 256;

/// What was lost, by environment, [`Loss`], [`Feed`], flag, service and metric.
pub const LOSSES: AggregateKind = AggregateKind {
    name: "guard-losses",
    level: levels::TELEMETRY_LOSSES,
    columns: &[Merge::Sum],
    period_ms: 1_000,
    periods: 3_600,
    max_series: 4_000,
    max_points: 100_000,
};
/// The processes that sum for guardrails, by environment, [`Feed`], node and a random number. The columns are the last time at
/// which one was summing, and the last at which it had stored everything and stopped.
pub const SUMMING: AggregateKind = AggregateKind {
    name: "guard-summing",
    columns: &[Merge::Max; 2],
    period_ms: 600_000,
    periods: 7,
    max_series: 1_000,
    max_points: 20_000,
    ..LOSSES
};
/// What a leader has learned of a metric's type, by environment, type and name, with the time when that last held.
pub const METRIC_TYPES: AggregateKind = AggregateKind {
    name: "telemetry-metric-types",
    level: levels::METRIC_TYPES,
    columns: &[Merge::Max],
    period_ms: 6 * 3_600_000,
    periods: 5,
    max_series: 20_000,
    max_points: 100_000,
};

/// Why data did not reach a guardrail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Loss {
    /// Traces left memory while more of their spans could arrive.
    TracesForgotten,
    /// A trace had too many spans to count them for a flag that arrived later.
    LongTraces,
    /// A request read more flags than are kept for one.
    FlagsPerRequest,
    /// Requests were merged into the route `(other)`.
    Routes,
    /// A node had no room for a guarded series.
    Series,
    /// The cluster had no room for a guarded series.
    StoredSeries,
    /// A node had no room to count a guardrail's harmed users.
    HarmedUsers,
    /// Points were too old, or from the future.
    WrongTime,
    /// Points were invalid, incomplete or of a type that is not supported.
    Unusable,
    /// A node was too busy for a batch.
    Refused,
    /// A batch did not reach the leader.
    NotForwarded,
    Oversized,
    Undecodable,
    /// Sums found no room while they waited for the log.
    NotStored,
    /// Events found no room while they waited to be summed.
    EventQueue,
    /// Leadership moved, so the spans of some traces went to two nodes.
    Handover,
    /// A node ended, or was cut off, before it had stored its sums.
    Crash,
    /// Kafka cannot be read, or its reader is far behind.
    Kafka,
    /// The attributes that decide a user's variant could not be looked up.
    Lookups,
    /// A relay does not report, so its events wait in its queue.
    Relay,
}

/// How much of a loss leaves a guardrail blind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Threshold {
    Any,
    /// Senders retry, or little is lost at a time.
    Lasting,
    /// It must last, and be more than [`NORMAL_PART`].
    LastingPart,
}

/// How a loss is stored, judged and explained.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Description {
    pub name: &'static str,
    threshold: Threshold,
    pub cause: &'static str,
    pub fix: &'static str,
}

/// The fields of a [`Description`], in order.
type Row = (&'static str, Threshold, &'static str, &'static str);

// The outages of other systems.
const KAFKA: Row = (
    "kafka",
    Threshold::Lasting,
    "events wait in Kafka, which cannot be read or is read too slowly",
    "Check the connector kafka-in and its brokers",
);
const LOOKUPS: Row = (
    "lookups",
    Threshold::Lasting,
    "lookups in Redis fail, so the variants of some events are unknown",
    "Check Redis, or send its attributes with the events",
);
const RELAY: Row = (
    "relay",
    Threshold::Any,
    "a relay has stopped reporting, so its events do not arrive",
    "Reconnect the relay, or remove it from the cluster if it is gone",
);

impl Loss {
    pub const ALL: &[Self] = &[
        Self::TracesForgotten,
        Self::LongTraces,
        Self::FlagsPerRequest,
        Self::Routes,
        Self::Series,
        Self::StoredSeries,
        Self::HarmedUsers,
        Self::WrongTime,
        Self::Unusable,
        Self::Refused,
        Self::NotForwarded,
        Self::Oversized,
        Self::Undecodable,
        Self::NotStored,
        Self::EventQueue,
        Self::Handover,
        Self::Crash,
        Self::Kafka,
        Self::Lookups,
        Self::Relay,
    ];

    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        let mut all = Self::ALL.iter().copied();
        all.find(|loss| loss.describe().name == name)
    }

    #[must_use]
    pub const fn describe(self) -> Description {
        let (name, threshold, cause, fix) = self.row();
        Description {
            name,
            threshold,
            cause,
            fix,
        }
    }

    const fn row(self) -> Row {
        match self {
            Self::TracesForgotten => (
                "traces_forgotten",
                Threshold::Any,
                "traces left memory before all of their spans could arrive",
                "Give traces more memory, or sample them by trace id in the Collector",
            ),
            Self::LongTraces => (
                "long_traces",
                Threshold::Lasting,
                "traces have too many spans to count them all for their flags",
                "Start a new trace for each request or message",
            ),
            Self::FlagsPerRequest => (
                "flags_per_request",
                Threshold::Lasting,
                "requests record more flags than are kept for one",
                "Record fewer evaluations in each request",
            ),
            Self::Routes => (
                "routes",
                Threshold::Any,
                "there are too many routes, so some are not judged by themselves",
                "Set http.route on server spans, and keep ids out of their names",
            ),
            Self::Series => (
                "series",
                Threshold::Any,
                "a node has no room for some guarded series",
                "Send fewer series of the guarded metrics, or guard fewer of them",
            ),
            Self::StoredSeries => (
                "stored_series",
                Threshold::Any,
                "the cluster has no room for some guarded series",
                "Guard fewer metrics, routes or flags in this environment",
            ),
            Self::HarmedUsers => (
                "harmed_users",
                Threshold::Any,
                "there are too many guardrails to count the harmed users of each",
                "Remove the guardrails of flags that no longer change",
            ),
            Self::WrongTime => (
                "wrong_time",
                Threshold::LastingPart,
                "telemetry arrives over ten minutes late, or from the future",
                "Check the sender's clock, and the Collector's queue",
            ),
            Self::Unusable => (
                "unusable",
                Threshold::LastingPart,
                "telemetry is invalid, incomplete or of an unsupported type",
                "Look for rejected points in the exporter's log",
            ),
            Self::Refused => (
                "refused",
                Threshold::Lasting,
                "a node is overloaded, and keeps refusing telemetry",
                "Send to more nodes, or sample traces by their id in the Collector",
            ),
            Self::NotForwarded => (
                "not_forwarded",
                Threshold::Lasting,
                "telemetry keeps being refused, because the leader is overloaded or out of reach",
                "Check the leader's load and the network between the nodes",
            ),
            Self::Oversized => (
                "oversized",
                Threshold::Any,
                "a batch of telemetry was too large, and exporters do not send it again",
                "In the Collector's batch processor, set send_batch_max_size: 2048",
            ),
            Self::Undecodable => (
                "undecodable",
                Threshold::Lasting,
                "batches of telemetry cannot be decoded",
                "Check the exporter's protocol and compression",
            ),
            Self::NotStored => (
                "not_stored",
                Threshold::Any,
                "a node could not write its sums to the log",
                "Check that the cluster has a quorum and room on its disks",
            ),
            Self::EventQueue => (
                "event_queue",
                Threshold::Any,
                "a node was too busy to sum some events",
                "Send events to more nodes",
            ),
            Self::Handover => (
                "handover",
                Threshold::Lasting,
                "the leader keeps changing, which splits traces between nodes",
                "Check the nodes' load and the network between them",
            ),
            Self::Crash => (
                "crash",
                Threshold::Any,
                "a node crashed or was cut off before it had stored what it received, which left a gap",
                "Check that all nodes are up",
            ),
            Self::Kafka => KAFKA,
            Self::Lookups => LOOKUPS,
            Self::Relay => RELAY,
        }
    }
}

/// The kind of data that was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Feed {
    Spans,
    /// Only the sums of spans by route.
    Routes,
    Logs,
    Metrics,
    /// Spans, logs or metrics.
    Telemetry,
    Events,
    /// Telemetry or events.
    All,
}

impl Feed {
    const ALL: [Self; 7] = [
        Self::Spans,
        Self::Routes,
        Self::Logs,
        Self::Metrics,
        Self::Telemetry,
        Self::Events,
        Self::All,
    ];

    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Spans => "spans",
            Self::Routes => "routes",
            Self::Logs => "logs",
            Self::Metrics => "metrics",
            Self::Telemetry => "telemetry",
            Self::Events => "events",
            Self::All => "all",
        }
    }

    fn named(name: &str) -> Self {
        let found = Self::ALL.into_iter().find(|feed| feed.name() == name);
        found.unwrap_or(Self::All)
    }

    /// A name such as `checkout.duration` may be a span's or a metric's, so both feed it.
    fn feeds(self, rule: &GuardRule) -> bool {
        let is_telemetry = rule.source() != Source::Outcomes && rule.query.is_empty();
        let is_request = |metric: &str| [REQUEST_ERRORS, REQUEST_DURATION].contains(&metric);
        let reads = |accepts: &dyn Fn(&str) -> bool| is_telemetry && metrics_of(rule).any(accepts);

        match self {
            Self::Spans => reads(&|metric| {
                let endings = [".error", ".duration", "*"];
                endings.iter().any(|ending| metric.ends_with(ending))
            }),
            Self::Routes => is_telemetry && rule.by_route,
            Self::Logs => reads(&|metric| is_named(metric, "log")),
            Self::Metrics => reads(&|metric| !is_request(metric) && metric != "log.error"),
            Self::Telemetry => is_telemetry,
            Self::Events => rule.source() == Source::Outcomes,
            Self::All => true,
        }
    }
}

fn metrics_of(rule: &GuardRule) -> impl Iterator<Item = &str> {
    let metrics = [rule.metric.as_str(), rule.per.as_str()];
    metrics.into_iter().filter(|metric| !metric.is_empty())
}

/// Whether a guardrail's metric or pattern reads a point of this name, or a series that is derived from it.
fn is_named(guarded: &str, name: &str) -> bool {
    ["", ".error", ".duration"].iter().any(|suffix| {
        let series = format!("{name}{suffix}");
        let stem = guarded.strip_suffix('*');
        stem.map_or(guarded == series, |stem| series.starts_with(stem))
    })
}

/// Whose data were lost, as far as that is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Affected<'a> {
    pub feed: Feed,
    pub flag: &'a str,
    pub service: &'a str,
    pub metric: &'a str,
}

impl<'a> Affected<'a> {
    pub const SPANS: Self = Self::all_of(Feed::Spans);
    pub const ROUTES: Self = Self::all_of(Feed::Routes);
    pub const LOGS: Self = Self::all_of(Feed::Logs);
    pub const METRICS: Self = Self::all_of(Feed::Metrics);
    pub const TELEMETRY: Self = Self::all_of(Feed::Telemetry);
    pub const EVENTS: Self = Self::all_of(Feed::Events);

    const fn all_of(feed: Feed) -> Self {
        Self {
            feed,
            flag: ANY,
            service: ANY,
            metric: ANY,
        }
    }

    #[must_use]
    pub const fn of_flag(self, flag: &'a str) -> Self {
        Self { flag, ..self }
    }

    #[must_use]
    pub const fn of_service(self, service: &'a str) -> Self {
        Self { service, ..self }
    }

    #[must_use]
    pub const fn of_metric(self, metric: &'a str) -> Self {
        Self { metric, ..self }
    }
}

/// A node's losses that have not been written to the log, by the labels of [`LOSSES`].
#[derive(Debug, Default)]
pub struct Tally(BTreeMap<[String; 6], u64>);

impl Tally {
    /// A loss whose names find no room is kept without them, so it holds more flags and not fewer.
    pub fn add(&mut self, environment: &str, loss: Loss, affected: Affected<'_>, count: u64) {
        let labels = |affected: Affected<'_>| {
            let [flag, service, metric] =
                [affected.flag, affected.service, affected.metric].map(|name| {
                    if name.len() > MAX_NAME_BYTES {
                        ANY
                    } else {
                        name
                    }
                });
            let loss = loss.describe().name;
            [
                environment,
                loss,
                affected.feed.name(),
                flag,
                service,
                metric,
            ]
            .map(str::to_owned)
        };

        let mut key = labels(affected);
        if self.0.len() >= MAX_TALLIED && !self.0.contains_key(&key) {
            key = labels(Affected::all_of(affected.feed));
        }
        if count > 0 {
            *self.0.entry(key).or_default() += count;
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn into_counts(self) -> impl Iterator<Item = ([String; 6], u64)> {
        self.0.into_iter()
    }
}

/// One loss over the periods that were read.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Lost<'a> {
    pub loss: Loss,
    pub affected: Affected<'a>,
    /// Of points, traces, batches or nodes.
    pub count: f64,
}

impl<'a> Lost<'a> {
    #[must_use]
    pub const fn once(loss: Loss, affected: Affected<'a>) -> Self {
        Self {
            loss,
            affected,
            count: 1.0,
        }
    }
}

impl State {
    /// The times at which processes went silent with sums in their memory.
    fn gaps(&self, environment: &str, now_ms: i64) -> Vec<(Feed, i64)> {
        let mut processes = BTreeMap::<&[String], [f64; 2]>::new();
        for point in self.aggregates(&SUMMING, &[environment], 0) {
            SUMMING.merge(processes.entry(point.labels).or_default(), point.values);
        }

        let period_ms = self.telemetry_period_ms();
        let gap = |(labels, &[summing_ms, stopped_ms]): (&&[String], &[f64; 2])| {
            let [_, feed, node, _] = labels else {
                return None;
            };
            let liveness = self.liveness_of(node.parse().ok()?);
            let is_down = liveness.is_some_and(|record| record.mark() == Mark::Down);
            let has_stayed_up = match liveness {
                Some(record) => record.mark() == Mark::Up && record.marked_ms <= summing_ms as i64,
                // A cluster of one node records no liveness.
                None => self.liveness().is_empty(),
            };
            let is_replaced = processes.iter().any(|(other, [other_ms, _])| {
                other.get(..3) == labels.get(..3) && *other_ms > summing_ms
            });

            // A process that still runs has its sums. It may be late, as after an election.
            let allowed_ms = if has_stayed_up && !is_replaced {
                2 * period_ms
            } else {
                period_ms / 2
            };
            let overdue_ms = summing_ms as i64 + allowed_ms + SILENCE_MS;

            (summing_ms > stopped_ms && (is_down || overdue_ms <= now_ms))
                .then(|| (Feed::named(feed), overdue_ms.min(now_ms)))
        };
        processes.iter().filter_map(gap).collect()
    }

    /// The points of a service or a metric that were kept since a time.
    fn kept(&self, environment: &str, affected: Affected<'_>, since_ms: i64) -> f64 {
        if affected.metric != ANY {
            // A counter has no observations, so each of its stored points counts as one.
            let points = self.aggregates(&SUMS, &[environment, ANY, affected.metric], since_ms);
            let observations = points.iter().filter_map(|point| point.values.first());
            return observations.map(|count| count.max(1.0)).sum();
        }

        // A mobile app serves no requests. Its spans matter through the requests of the services that it calls.
        let mut points = self.aggregates(&SERVICES, &[environment, affected.service], since_ms);
        if points.is_empty() {
            points = self.aggregates(&SERVICES, &[environment], since_ms);
        }

        // Losses are counted before sampling, so the weighted count of spans compares with them.
        points.iter().filter_map(|point| point.values.get(1)).sum()
    }

    /// An environment's losses from `since_ms` to `now_ms` that are large enough to leave a guardrail blind.
    #[must_use]
    pub fn losses(&self, environment: &str, since_ms: i64, now_ms: i64) -> Vec<Lost<'_>> {
        if self.feature_level() < LOSSES.level {
            return Vec::new();
        }
        let period_ms = self.telemetry_period_ms();
        let mut all = BTreeMap::<(Loss, Affected<'_>), (f64, BTreeSet<i64>)>::new();
        let mut add = |loss, affected, time_ms: i64, count: f64| {
            let (total, periods) = all.entry((loss, affected)).or_default();
            *total += count;
            periods.insert(time_ms / period_ms);
        };

        for environment in [environment, ANY] {
            for point in self.aggregates(&LOSSES, &[environment], since_ms) {
                if let ([_, loss, feed, flag, service, metric], &[count]) =
                    (point.labels, point.values)
                    && let Some(loss) = Loss::named(loss)
                {
                    let affected = Affected {
                        feed: Feed::named(feed),
                        flag,
                        service,
                        metric,
                    };
                    add(loss, affected, point.start_ms, count);
                }
            }
        }

        let stores = [
            (&SUMS, Feed::Telemetry),
            (&RANGES, Feed::Metrics),
            (&BY_USER, Feed::All),
            (&BLOCKS, Feed::All),
            (&ROUTES, Feed::Routes),
            (&ROUTE_LOGS, Feed::Routes),
            (&LOSSES, Feed::All),
        ];
        for (kind, feed) in stores {
            for (start_ms, points) in self.full_periods(kind, environment, since_ms) {
                let affected = Affected::all_of(feed);
                add(Loss::StoredSeries, affected, start_ms, points as f64);
            }
        }
        for (feed, time_ms) in self.gaps(environment, now_ms) {
            if time_ms >= since_ms {
                add(Loss::Crash, Affected::all_of(feed), time_ms, 1.0);
            }
        }

        let large = all
            .into_iter()
            .filter_map(|((loss, affected), (count, periods))| {
                let is_lasting = has_lasted(&periods);
                let is_large = match loss.describe().threshold {
                    Threshold::Any => true,
                    Threshold::Lasting => is_lasting,
                    Threshold::LastingPart => {
                        is_lasting
                            && count > NORMAL_PART * self.kept(environment, affected, since_ms)
                    }
                };
                is_large.then_some(Lost {
                    loss,
                    affected,
                    count,
                })
            });
        large.collect()
    }

    /// Whether a service's spans may belong to requests that read a flag. Only its other spans can show that they do not.
    fn may_serve(&self, environment: &str, flag: &str, service: &str, since_ms: i64) -> bool {
        let reads = self.aggregates(&FLAG_READERS, &[environment, flag, service], 0);
        let routes = self.aggregates(&ROUTES, &[environment, flag], since_ms);
        let is_unseen = self
            .aggregates(&SERVICES, &[environment, service], since_ms)
            .is_empty();

        let mut services = routes.iter().filter_map(|point| point.labels.get(5));
        is_unseen || !reads.is_empty() || routes.is_empty() || services.any(|name| name == service)
    }

    /// The losses that keep a flag's guardrails from judging it now. Each kind comes once, with a guardrail that it affects.
    #[must_use]
    pub fn blinding_losses<'a>(
        &'a self,
        (environment, flag): (&str, &str),
        rules: &'a [GuardRule],
        now_ms: i64,
    ) -> Vec<(Lost<'a>, &'a GuardRule)> {
        let period_ms = self.telemetry_period_ms();
        let since_ms = (now_ms / period_ms - HELD_PERIODS) * period_ms;
        let mut found = Vec::<(Lost<'a>, &GuardRule)>::new();

        let mut losses = self.losses(environment, since_ms, now_ms);
        if self.has_silent_relay(environment, now_ms) {
            losses.push(Lost::once(Loss::Relay, Affected::EVENTS));
        }

        for lost in losses {
            let affected = lost.affected;
            let is_told = found.iter().any(|(told, _)| told.loss == lost.loss);
            if is_told || ![ANY, flag].contains(&affected.flag) {
                continue;
            }

            let reads = |rule: &&GuardRule| {
                affected.feed.feeds(rule)
                    && (affected.metric == ANY
                        || metrics_of(rule).any(|metric| is_named(metric, affected.metric)))
            };
            if let Some(rule) = rules.iter().find(reads)
                && (affected.service == ANY
                    || affected.flag == flag
                    || self.may_serve(environment, flag, affected.service, since_ms))
            {
                found.push((lost, rule));
            }
        }

        found
    }
}

/// Whether enough of these periods lie close enough together to hold a flag.
fn has_lasted(periods: &BTreeSet<i64>) -> bool {
    let mut spans = periods.iter().zip(periods.iter().skip(LASTING_PERIODS - 1));
    spans.any(|(first, last)| last - first <= HELD_PERIODS)
}
