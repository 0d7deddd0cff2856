//! Decodes OTLP's JSON, so that a flaw costs at most the span, log record or data point that has it.
//!
//! A healthy request is parsed once. Any other is repaired, and loses the items that still cannot be read.

use std::collections::BTreeMap;

use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::logs::v1::{LogRecord, ResourceLogs, ScopeLogs};
use opentelemetry_proto::tonic::metrics::v1::{
    ExponentialHistogram, ExponentialHistogramDataPoint, Gauge, Histogram, HistogramDataPoint,
    Metric, NumberDataPoint, ResourceMetrics, ScopeMetrics, Sum, Summary, SummaryDataPoint, metric,
};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span};
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::session::{Data, Dropped, MAX_NAME_BYTES, Session};
use crate::wire::{MAX_CAUSE_BYTES, MAX_ELEMENTS, malformed, within_limit};
use crate::{Error, Signal, clip, otlp};

/// The fields that hold a floating-point number, which Protobuf's JSON may write as text.
const DOUBLES: [&str; 5] = ["doubleValue", "asDouble", "sum", "min", "max"];
/// Nothing reads these fields, so their flaws must not cost a point.
const UNUSED: [&str; 3] = ["exemplars", "quantileValues", "links"];
/// Resources with unreadable items. Each takes hundreds of bytes until it is reported, however short its text is.
const MAX_FLAWED_GROUPS: usize = 10_000;

type Check = fn(&Value) -> serde_json::Result<()>;

/// A list in a request, whose items can be left out one by one.
pub struct List {
    /// Its place in the object that has it, as a JSON pointer.
    pointer: &'static str,
    check: Check,
    /// The lists in each item. An item without any is a span, a log record or a data point.
    inner: &'static [List],
}

const fn list(pointer: &'static str, check: Check, inner: &'static [List]) -> List {
    List {
        pointer,
        check,
        inner,
    }
}

const SPANS: &[List] = &[list("/spans", check::<Span>, &[])];
const SPAN_SCOPES: &[List] = &[list("/scopeSpans", check::<ScopeSpans>, SPANS)];
const LOG_RECORDS: &[List] = &[list("/logRecords", check::<LogRecord>, &[])];
const LOG_SCOPES: &[List] = &[list("/scopeLogs", check::<ScopeLogs>, LOG_RECORDS)];
const POINTS: &[List] = &[
    list("/gauge/dataPoints", check::<NumberDataPoint>, &[]),
    list("/sum/dataPoints", check::<NumberDataPoint>, &[]),
    list("/histogram/dataPoints", check::<HistogramDataPoint>, &[]),
    list(
        "/exponentialHistogram/dataPoints",
        check::<ExponentialHistogramDataPoint>,
        &[],
    ),
    list("/summary/dataPoints", check::<SummaryDataPoint>, &[]),
];
const METRICS: &[List] = &[list("/metrics", check_metric, POINTS)];
const METRIC_SCOPES: &[List] = &[list("/scopeMetrics", check::<ScopeMetrics>, METRICS)];

fn check<T: DeserializeOwned>(item: &Value) -> serde_json::Result<()> {
    T::deserialize(item).map(drop)
}

/// The decoder of a metric hides the flaws of its data, and leaves the data out.
fn check_metric(metric: &Value) -> serde_json::Result<()> {
    const KINDS: [(&str, Check); 5] = [
        ("gauge", check::<Gauge>),
        ("sum", check::<Sum>),
        ("histogram", check::<Histogram>),
        ("exponentialHistogram", check::<ExponentialHistogram>),
        ("summary", check::<Summary>),
    ];

    if Metric::deserialize(metric)?.data.is_some() {
        return Ok(());
    }
    KINDS
        .iter()
        .try_for_each(|(kind, check_data)| metric.get(*kind).map_or(Ok(()), *check_data))
}

/// The request of one of OTLP's signals.
pub trait Request: prost::Message + Default + DeserializeOwned {
    /// The list with one group of items for each resource.
    const GROUPS: List;

    /// Whether the decoder may have left out a value in place of reporting its flaw.
    fn has_gaps(&self) -> bool {
        false
    }
}

impl Request for ExportTraceServiceRequest {
    const GROUPS: List = list("/resourceSpans", check::<ResourceSpans>, SPAN_SCOPES);
}

impl Request for ExportLogsServiceRequest {
    const GROUPS: List = list("/resourceLogs", check::<ResourceLogs>, LOG_SCOPES);
}

impl Request for ExportMetricsServiceRequest {
    const GROUPS: List = list("/resourceMetrics", check::<ResourceMetrics>, METRIC_SCOPES);

    fn has_gaps(&self) -> bool {
        let groups = self.resource_metrics.iter();
        let scopes = groups.flat_map(|group| &group.scope_metrics);
        let mut metrics = scopes.flat_map(|scope| &scope.metrics);

        metrics.any(|metric| match &metric.data {
            Some(
                metric::Data::Gauge(Gauge { data_points })
                | metric::Data::Sum(Sum { data_points, .. }),
            ) => data_points.iter().any(|point| point.value.is_none()),
            Some(_) => false,
            None => true,
        })
    }
}

/// Rewrites what senders may write and the decoder does not take.
fn normalize(node: &mut Value) {
    match node {
        Value::Array(items) => items.iter_mut().for_each(normalize),
        Value::Object(fields) => {
            fields.retain(|name, _| !UNUSED.contains(&name.as_str()));
            normalize_numbers(fields);
            fill_empty_values(fields);
            fields.values_mut().for_each(normalize);
        }
        _ => {}
    }
}

fn normalize_numbers(fields: &mut Map<String, Value>) {
    for name in DOUBLES {
        if let Some(field) = fields.get_mut(name)
            && let Some(number) = field.as_str().and_then(|text| text.parse::<f64>().ok())
        {
            // A number that is not finite becomes `null`, which is a missing value.
            *field = number.into();
        }
    }

    // JavaScript's exporter calls every whole number an integer, also one beyond 64 bits.
    let actual_type = match fields.get("intValue") {
        Some(Value::Number(number)) if !number.is_i64() => "doubleValue",
        Some(Value::String(text)) if text.parse::<i64>().is_err() => "stringValue",
        _ => return,
    };
    if let Some(value) = fields.remove("intValue") {
        fields.insert(actual_type.to_owned(), value);
    }
}

/// Protobuf's JSON leaves out empty lists and empty keys, but the decoder requires them.
fn fill_empty_values(fields: &mut Map<String, Value>) {
    for name in ["arrayValue", "kvlistValue"] {
        if let Some(Value::Object(collection)) = fields.get_mut(name) {
            collection.entry("values").or_insert_with(|| json!([]));
        }
    }
    if fields.contains_key("value") {
        fields.entry("key").or_insert_with(|| json!(""));
    }
}

/// The items of one resource that were left out.
#[derive(Default)]
struct Lost {
    /// `None` if it cannot be read either.
    resource: Option<Resource>,
    /// By the name of the span or the metric.
    counts: BTreeMap<String, u64>,
}

impl Lost {
    /// Counts the spans, log records or data points in an item of a list. An item that has none counts as one.
    fn add(&mut self, item: &Value, list: &List, outer_name: &str) {
        let name = name_of(item).unwrap_or(outer_name);
        let mut is_empty = true;
        for inner in list.inner {
            let items = item.pointer(inner.pointer).and_then(Value::as_array);
            for inner_item in items.into_iter().flatten() {
                self.add(inner_item, inner, name);
                is_empty = false;
            }
        }

        if is_empty {
            *self.counts.entry(name.to_owned()).or_default() += 1;
        }
    }
}

fn name_of(item: &Value) -> Option<&str> {
    Some(clip(item.get("name")?.as_str()?, MAX_NAME_BYTES))
}

/// Keeps the items of a list that `is_kept` accepts. It is also given each item's JSON pointer.
fn retain(
    parent: &mut Value,
    parent_path: &str,
    list: &List,
    mut is_kept: impl FnMut(&mut Value, &str) -> bool,
) {
    let Some(Value::Array(items)) = parent.pointer_mut(list.pointer) else {
        return;
    };

    let mut index = 0_usize;
    items.retain_mut(|item| {
        let path = format!("{parent_path}{}/{index}", list.pointer);
        index += 1;
        is_kept(item, &path)
    });
}

/// The items that were left out of a request.
#[derive(Default)]
pub struct Unreadable {
    lost: Vec<Lost>,
    /// The place of the first one, and what is wrong with it.
    first: Option<String>,
}

impl Unreadable {
    /// Removes from a request all that cannot be read. It refuses a request with too many flawed groups, naming the first flaw.
    fn remove_from(request: &mut Value, groups: &List) -> Result<Self, Error> {
        let mut unreadable = Self::default();
        retain(request, "", groups, |group, path| {
            if unreadable.lost.len() > MAX_FLAWED_GROUPS {
                return false;
            }

            let mut lost = Lost::default();
            let is_kept = unreadable.prune(group, path, groups, "", &mut lost);
            if !lost.counts.is_empty() {
                let resource = group.get("resource");
                lost.resource = resource.and_then(|resource| Resource::deserialize(resource).ok());
                unreadable.lost.push(lost);
            }
            is_kept
        });

        if unreadable.lost.len() > MAX_FLAWED_GROUPS {
            return Err(malformed(unreadable.first.unwrap_or_default()));
        }
        Ok(unreadable)
    }

    /// Removes the unreadable items within an item of a list, and returns whether the rest of it can be read.
    fn prune(
        &mut self,
        item: &mut Value,
        path: &str,
        list: &List,
        outer_name: &str,
        lost: &mut Lost,
    ) -> bool {
        let name = name_of(item).unwrap_or(outer_name).to_owned();
        for inner in list.inner {
            retain(item, path, inner, |inner_item, inner_path| {
                self.prune(inner_item, inner_path, inner, &name, lost)
            });
        }

        let Err(error) = (list.check)(item) else {
            return true;
        };
        lost.add(item, list, outer_name);
        self.first.get_or_insert_with(|| {
            let cause = error.to_string();
            format!("{path} cannot be read: {}", clip(&cause, MAX_CAUSE_BYTES))
        });
        false
    }

    /// Counts the items as rejected, and as a loss for the guardrails that may have read them.
    pub fn report(&self, session: &mut Session<'_>, signal: Signal) {
        for lost in &self.lost {
            let resource = otlp::of_resource(lost.resource.as_ref());
            for (name, count) in &lost.counts {
                for _ in 0..*count {
                    let invalid = Data::Unusable(Dropped::Invalid);
                    match signal {
                        // Any span may have been a request.
                        Signal::Traces => session.reject_span(name, &resource, true),
                        Signal::Logs => session.point(otlp::LOG_METRIC, &resource, 0, invalid),
                        Signal::Metrics | Signal::RemoteWrite => {
                            session.point(name, &resource, 0, invalid)
                        }
                    }
                }
            }
        }
        session.first_unreadable.clone_from(&self.first);
    }
}

pub fn decode<T: Request>(body: &[u8]) -> Result<(T, Unreadable), Error> {
    let starts_element = |byte: &&u8| matches!(byte, b'{' | b'[' | b',');
    if body.iter().filter(starts_element).count() > MAX_ELEMENTS {
        return Err(Error::TooLarge);
    }
    if let Ok(request) = serde_json::from_slice::<T>(body)
        && !request.has_gaps()
    {
        return Ok((request, Unreadable::default()));
    }

    let repaired = within_limit(featureops_values::json::repaired(body))?;
    let mut document: Value = serde_json::from_slice(&repaired).map_err(malformed)?;
    normalize(&mut document);
    let unreadable = Unreadable::remove_from(&mut document, &T::GROUPS)?;

    let request = T::deserialize(&document).map_err(malformed)?;
    Ok((request, unreadable))
}
