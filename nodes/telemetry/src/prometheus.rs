//! Prometheus remote write 1.0.
//!
//! Samples have no type. `_bucket`, `_sum` and `_count` are parts of a histogram or a summary. A counter ends in `_total`, or
//! is named in the metadata that Prometheus sends once a minute. The rest are gauges.
//!
//! The parts of one scrape may come in different requests and wait until they are complete.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use crate::attributes::Attributes;
use crate::metric_types::Learned;
use crate::session::{Data, Dropped, Session};
use crate::streams::Reading;
use crate::{IDLE_MS, hash};

const MAX_FAMILIES: usize = 20_000;
/// These proxies' counters are known before any metadata arrive, and with senders that send none.
const PROXY_COUNTERS: [&str; 4] = [
    "envoy_cluster_upstream_rq",
    "envoy_cluster_upstream_rq_xx",
    "envoy_http_downstream_rq_xx",
    "nginx_ingress_controller_requests",
];
const COUNTER_TYPE: i32 = 1;
const MAX_BOUNDS: usize = 128;
/// Incomplete scrapes kept per family between requests.
const MAX_WAITING_SCRAPES: usize = 12;
/// Samples in all incomplete scrapes.
const MAX_WAITING_SAMPLES: usize = 200_000;

#[derive(Clone, PartialEq, prost::Message)]
pub struct WriteRequest {
    #[prost(message, repeated, tag = "1")]
    pub timeseries: Vec<TimeSeries>,
    #[prost(message, repeated, tag = "3")]
    pub metadata: Vec<Metadata>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Metadata {
    #[prost(int32, tag = "1")]
    pub metric_type: i32,
    #[prost(string, tag = "2")]
    pub name: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct TimeSeries {
    #[prost(message, repeated, tag = "1")]
    pub labels: Vec<Label>,
    #[prost(message, repeated, tag = "2")]
    pub samples: Vec<Sample>,
    /// Native histograms, which are only counted.
    #[prost(message, repeated, tag = "4")]
    pub histograms: Vec<()>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Label {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub value: String,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Sample {
    #[prost(double, tag = "1")]
    pub value: f64,
    /// Unix milliseconds.
    #[prost(int64, tag = "2")]
    pub timestamp: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Count,
    Sum,
    /// The bits of the upper bound.
    Bucket(u64),
}

impl TimeSeries {
    fn label(&self, name: &str) -> Option<&str> {
        self.labels
            .iter()
            .find(|label| label.name == name)
            .map(|label| label.value.as_str())
    }

    fn attributes(&self) -> Attributes<'_> {
        let labels = self
            .labels
            .iter()
            .filter(|label| label.name != "__name__" && label.name != "le");
        Attributes::new(
            labels.map(|label| (label.name.as_str(), Cow::Borrowed(label.value.as_str()))),
            None,
        )
    }

    /// The name of its histogram or summary, and which part of that it is.
    fn part(&self) -> Option<(&str, Part)> {
        match self.label("__name__")?.rsplit_once('_')? {
            (family, "count") => Some((family, Part::Count)),
            (family, "sum") => Some((family, Part::Sum)),
            (family, "bucket") => Some((
                family,
                Part::Bucket(self.label("le")?.parse::<f64>().ok()?.to_bits()),
            )),
            _ => None,
        }
    }
}

type Scrape = BTreeMap<Part, f64>;

#[derive(Default)]
struct Family {
    /// The parts that a complete scrape has.
    parts: BTreeSet<Part>,
    /// By time in nanoseconds.
    scrapes: BTreeMap<u64, Scrape>,
    completed_ns: u64,
    seen_ms: i64,
}

fn reading(scrape: &Scrape) -> Option<Reading> {
    let bound = |(part, count): (&Part, &f64)| match part {
        Part::Bucket(bits) => Some((f64::from_bits(*bits), *count)),
        Part::Count | Part::Sum => None,
    };
    let mut bounds: Vec<(f64, f64)> = scrape.iter().filter_map(bound).collect();
    bounds.sort_by(|a, b| a.0.total_cmp(&b.0));
    let mut below = 0.0;
    let counts = bounds
        .into_iter()
        .map(|(upper, total)| (upper, total - std::mem::replace(&mut below, total)));
    Some(
        Reading {
            count: *scrape.get(&Part::Count)?,
            sum: *scrape.get(&Part::Sum)?,
            ..Reading::default()
        }
        .with_bounds(counts),
    )
}

/// The histograms and summaries of all senders.
#[derive(Default)]
pub struct Families {
    by_id: BTreeMap<u64, Family>,
    waiting_samples: usize,
    /// When the metadata last called a metric a counter, by the hash of its environment and name.
    counters: BTreeMap<u64, i64>,
    pub learned: Learned,
}

impl Families {
    pub fn expire(&mut self, now_ms: i64) {
        self.counters
            .retain(|_, seen_ms| now_ms - *seen_ms < IDLE_MS);
        self.by_id
            .retain(|_, family| now_ms - family.seen_ms < IDLE_MS);
        self.waiting_samples = self
            .by_id
            .values()
            .flat_map(|family| family.scrapes.values())
            .map(Scrape::len)
            .sum();
    }

    fn is_counter(&self, environment: &str, name: &str) -> bool {
        name.ends_with("_total")
            || PROXY_COUNTERS.contains(&name)
            || self.counters.contains_key(&hash(&(environment, name)))
    }

    /// Adopts that the metadata called a metric a counter under an earlier leader.
    pub fn recall_counter(&mut self, environment: &str, name: &str, seen_ms: i64, now_ms: i64) {
        if now_ms - seen_ms < IDLE_MS && self.counters.len() < MAX_FAMILIES {
            let id = hash(&(environment, name));
            self.counters.entry(id).or_insert(seen_ms);
        }
    }

    fn note_counters(&mut self, session: &mut Session<'_>, metadata: &[Metadata]) {
        for Metadata { name, .. } in metadata
            .iter()
            .filter(|metric| metric.metric_type == COUNTER_TYPE)
        {
            let id = hash(&(session.scope.environment, name.as_str()));
            if self.counters.len() < MAX_FAMILIES || self.counters.contains_key(&id) {
                self.counters.insert(id, session.scope.now_ms);
                if !name.ends_with("_total") {
                    self.learned.note(session.scope.environment, name);
                }
            } else {
                session.point(
                    name,
                    &Attributes::new(std::iter::empty(), None),
                    0,
                    Data::Unusable(Dropped::OverLimit),
                );
            }
        }
    }

    pub fn receive(&mut self, session: &mut Session<'_>, request: &WriteRequest) {
        self.note_counters(session, &request.metadata);
        let mut touched = BTreeMap::new();
        for series in &request.timeseries {
            let name = series.label("__name__").unwrap_or_default();
            let attributes = series.attributes();
            let is_counter = self.is_counter(session.scope.environment, name);
            let part = series.part().filter(|_| !is_counter).map(|(family, part)| {
                let id = hash(&(session.scope.environment, family, attributes.id));
                touched.insert(id, (family, series));
                (id, part, session.is_guarded(&attributes, family))
            });

            if !series.histograms.is_empty() {
                session.point(name, &attributes, 0, Data::Unusable(Dropped::Unsupported));
            }
            let is_unsupported = attributes.get("quantile").is_some() || name.ends_with("_created");
            for &Sample { value, timestamp } in &series.samples {
                let time_ns = timestamp.max(1).unsigned_abs().saturating_mul(1_000_000);
                let data = match part {
                    Some((id, part, is_guarded)) => {
                        match self.add(id, part, time_ns, value, is_guarded) {
                            Ok(()) => continue,
                            Err(reason) => Data::Unusable(reason),
                        }
                    }
                    None if is_unsupported => Data::Unusable(Dropped::Unsupported),
                    None if is_counter => Data::Counter {
                        reading: Reading {
                            count: value,
                            ..Reading::default()
                        },
                        cumulative: true,
                    },
                    None => Data::Gauge(value),
                };

                session.point(name, &attributes, time_ns, data);
            }
        }

        for (id, (name, series)) in touched {
            self.release(session, id, name, &series.attributes());
        }
    }

    fn add(
        &mut self,
        id: u64,
        part: Part,
        time_ns: u64,
        value: f64,
        is_guarded: bool,
    ) -> Result<(), Dropped> {
        if self.by_id.len() >= MAX_FAMILIES * (1 + usize::from(is_guarded))
            && !self.by_id.contains_key(&id)
        {
            return Err(Dropped::OverLimit);
        }

        let family = self.by_id.entry(id).or_default();
        if family.parts.len() >= MAX_BOUNDS && !family.parts.contains(&part) {
            return Err(Dropped::OverLimit);
        }
        family.parts.insert(part);
        if time_ns <= family.completed_ns {
            return Err(Dropped::Duplicate);
        }
        self.waiting_samples += usize::from(
            family
                .scrapes
                .entry(time_ns)
                .or_default()
                .insert(part, value)
                .is_none(),
        );

        Ok(())
    }

    /// Records a family's complete scrapes in order, and gives up on incomplete ones that are overtaken or too many.
    fn release(
        &mut self,
        session: &mut Session<'_>,
        id: u64,
        name: &str,
        attributes: &Attributes<'_>,
    ) {
        let Some(family) = self.by_id.get_mut(&id) else {
            return;
        };
        family.seen_ms = session.scope.now_ms;
        let parts = family.parts.len();
        let complete = |scrape: &Scrape| {
            if scrape.len() >= parts {
                reading(scrape)
            } else {
                None
            }
        };

        let last_complete = family
            .scrapes
            .values()
            .rposition(|scrape| complete(scrape).is_some());

        let kept = if self.waiting_samples > MAX_WAITING_SAMPLES {
            0
        } else {
            MAX_WAITING_SCRAPES
        };

        for _ in 0..last_complete
            .map_or(0, |at| at + 1)
            .max(family.scrapes.len().saturating_sub(kept))
        {
            let Some((time_ns, scrape)) = family.scrapes.pop_first() else {
                break;
            };
            self.waiting_samples -= scrape.len();
            let data = if let Some(reading) = complete(&scrape) {
                // A wrong clock must not make later scrapes look like duplicates.
                family.completed_ns = time_ns.min(session.sender_now_ns());
                Data::Histogram {
                    reading,
                    cumulative: true,
                    min: None,
                    max: None,
                }
            } else {
                if last_complete.is_none() {
                    // The application may have dropped some buckets.
                    family.parts = scrape.into_keys().collect();
                }

                Data::Unusable(Dropped::Incomplete)
            };

            session.point(name, attributes, time_ns, data);
        }
    }
}
