//! OTLP metrics and logs.

use std::borrow::Cow;

use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use opentelemetry_proto::tonic::logs::v1::{LogRecord, SeverityNumber};
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, DataPointFlags, ExponentialHistogramDataPoint, Metric, NumberDataPoint,
    metric, number_data_point,
};
use opentelemetry_proto::tonic::resource::v1::Resource;

use crate::attributes::Attributes;
use crate::session::{Data, Dropped, Session};
use crate::streams::Reading;
use crate::{Bucket, hash};

/// The name under which log records are summed.
pub const LOG_METRIC: &str = "log";
const CUMULATIVE: i32 = AggregationTemporality::Cumulative as i32;

fn text(value: Option<&AnyValue>) -> Option<Cow<'_, str>> {
    Some(match value?.value.as_ref()? {
        Value::StringValue(text) => Cow::Borrowed(text.as_str()),
        Value::BoolValue(value) => value.to_string().into(),
        Value::IntValue(value) => value.to_string().into(),
        Value::DoubleValue(value) if value.is_finite() => value.to_string().into(),
        _ => return None,
    })
}

fn attributes<'a>(pairs: &'a [KeyValue], parent: Option<&'a Attributes<'a>>) -> Attributes<'a> {
    Attributes::new(
        pairs
            .iter()
            .filter_map(|pair| Some((pair.key.as_str(), text(pair.value.as_ref())?))),
        parent,
    )
}

pub fn of_resource(resource: Option<&Resource>) -> Attributes<'_> {
    attributes(
        resource
            .map(|resource| resource.attributes.as_slice())
            .unwrap_or_default(),
        None,
    )
}

pub fn metrics(session: &mut Session<'_>, request: &ExportMetricsServiceRequest) {
    for group in &request.resource_metrics {
        let resource = of_resource(group.resource.as_ref());
        for scoped in &group.scope_metrics {
            // Two libraries may use the same metric name.
            let name = scoped
                .scope
                .iter()
                .map(|scope| ("otel.scope.name", Cow::Borrowed(scope.name.as_str())));
            let scope = Attributes::new(name, Some(&resource));
            for metric in &scoped.metrics {
                points(session, metric, &scope);
            }
        }
    }
}

fn number(point: &NumberDataPoint) -> f64 {
    match point.value {
        Some(number_data_point::Value::AsDouble(value)) => value,
        Some(number_data_point::Value::AsInt(value)) => value as f64,
        None => f64::NAN,
    }
}

fn totals(start_ns: u64, count: u64, sum: Option<f64>) -> Reading {
    let sum = sum.unwrap_or(if count == 0 { 0.0 } else { f64::NAN });
    Reading {
        start_ns,
        count: count as f64,
        sum,
        ..Reading::default()
    }
}

fn exponential(point: &ExponentialHistogramDataPoint) -> Reading {
    let negative = point.negative.iter().flat_map(|side| &side.bucket_counts);
    let count = negative.fold(point.zero_count as f64, |total, count| {
        total + *count as f64
    });
    let mut buckets = vec![Bucket {
        lower: 0.0,
        upper: 0.0,
        count,
    }];

    if let Some(positive) = &point.positive {
        let bound = |index: i64| (index as f64 / f64::from(point.scale).exp2()).exp2();

        // One bucket more than a valid reading may have.
        let counts = (i64::from(positive.offset)..)
            .zip(&positive.bucket_counts)
            .filter(|(_, count)| **count > 0)
            .take(1_025);

        buckets.extend(counts.map(|(index, count)| Bucket {
            lower: bound(index),
            upper: bound(index + 1),
            count: *count as f64,
        }));
    }

    buckets.retain(|bucket| bucket.count > 0.0);
    Reading {
        layout: hash(&point.scale),
        buckets,
        ..totals(point.start_time_unix_nano, point.count, point.sum)
    }
}

fn points(session: &mut Session<'_>, metric: &Metric, scope: &Attributes<'_>) {
    let mut send = |pairs: &[KeyValue], time_ns: u64, flags: u32, data: Data<'_>| {
        let is_absent = flags & DataPointFlags::NoRecordedValueMask as u32 != 0;
        let data = if is_absent {
            Data::Unusable(Dropped::Invalid)
        } else {
            data
        };

        session.point(&metric.name, &attributes(pairs, Some(scope)), time_ns, data);
    };

    match &metric.data {
        Some(metric::Data::Gauge(gauge)) => {
            for point in &gauge.data_points {
                send(
                    &point.attributes,
                    point.time_unix_nano,
                    point.flags,
                    Data::Gauge(number(point)),
                );
            }
        }
        Some(metric::Data::Sum(sum)) => {
            for point in &sum.data_points {
                let reading = Reading {
                    start_ns: point.start_time_unix_nano,
                    count: number(point),
                    ..Reading::default()
                };

                let data = if sum.is_monotonic {
                    Data::Counter {
                        reading,
                        cumulative: sum.aggregation_temporality == CUMULATIVE,
                    }
                } else {
                    Data::Gauge(reading.count)
                };

                send(&point.attributes, point.time_unix_nano, point.flags, data);
            }
        }
        Some(metric::Data::Histogram(histogram)) => {
            let cumulative = histogram.aggregation_temporality == CUMULATIVE;
            for point in &histogram.data_points {
                let bounds = point.explicit_bounds.iter().copied().chain([f64::INFINITY]);
                let counts = point.bucket_counts.iter().map(|count| *count as f64);
                let reading = totals(point.start_time_unix_nano, point.count, point.sum)
                    .with_bounds(bounds.zip(counts));
                let data = Data::Histogram {
                    reading,
                    cumulative,
                    min: point.min,
                    max: point.max,
                };

                send(&point.attributes, point.time_unix_nano, point.flags, data);
            }
        }
        Some(metric::Data::ExponentialHistogram(histogram)) => {
            let cumulative = histogram.aggregation_temporality == CUMULATIVE;
            for point in &histogram.data_points {
                let data = Data::Histogram {
                    reading: exponential(point),
                    cumulative,
                    min: point.min,
                    max: point.max,
                };

                send(&point.attributes, point.time_unix_nano, point.flags, data);
            }
        }
        Some(metric::Data::Summary(summary)) => {
            for point in &summary.data_points {
                let reading = totals(point.start_time_unix_nano, point.count, Some(point.sum));
                let data = Data::Histogram {
                    reading,
                    cumulative: true,
                    min: None,
                    max: None,
                };

                send(&point.attributes, point.time_unix_nano, point.flags, data);
            }
        }
        None => send(&[], 0, 0, Data::Unusable(Dropped::Invalid)),
    }
}

/// A log record's text: its body, or the message within a structured body.
fn line(record: &LogRecord) -> Option<Cow<'_, str>> {
    match record.body.as_ref()?.value.as_ref()? {
        Value::KvlistValue(fields) => text(
            fields
                .values
                .iter()
                .find(|pair| pair.key == "message" || pair.key == "msg")?
                .value
                .as_ref(),
        ),
        _ => text(record.body.as_ref()),
    }
}

/// Records the log lines of one OTLP request. Two equal lines with the same time both count, because they can be
/// distinct events. Only a whole request that is sent again is ignored.
pub fn logs(session: &mut Session<'_>, request: &ExportLogsServiceRequest, request_id: u64) {
    let mut id = request_id;
    for group in &request.resource_logs {
        let resource = of_resource(group.resource.as_ref());
        for record in group
            .scope_logs
            .iter()
            .flat_map(|scoped| &scoped.log_records)
        {
            id = id.wrapping_add(1);
            let time_ns = if record.time_unix_nano == 0 {
                record.observed_time_unix_nano
            } else {
                record.time_unix_nano
            };

            let failed = record.severity_number >= SeverityNumber::Error as i32
                || ["error", "fatal", "critical"]
                    .iter()
                    .any(|level| record.severity_text.eq_ignore_ascii_case(level));

            let body = line(record);
            let data = Data::Log {
                id,
                trace: &record.trace_id,
                line: body.as_deref().unwrap_or(&record.event_name),
                failed,
            };

            session.point(
                LOG_METRIC,
                &attributes(&record.attributes, Some(&resource)),
                time_ns,
                data,
            );
        }
    }
}
