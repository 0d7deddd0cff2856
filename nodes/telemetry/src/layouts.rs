//! Where the messages of OTLP and of remote write have their strings, so that a request with broken text can be repaired.

use featureops_values::protobuf::{Field, Layout};

use crate::Signal;

/// A type of message. Of traces, only the parts that the span decoder reads are listed.
#[derive(Clone, Copy)]
pub enum Message {
    TracesRequest,
    ResourceSpans,
    ScopeSpans,
    Span,
    SpanEvent,

    LogsRequest,
    ResourceLogs,
    ScopeLogs,
    LogRecord,

    MetricsRequest,
    ResourceMetrics,
    ScopeMetrics,
    Metric,
    GaugeOrSum,
    Histogram,
    ExponentialHistogram,
    Summary,
    NumberPoint,
    HistogramPoint,
    ExponentialPoint,
    SummaryPoint,
    Exemplar,

    Resource,
    EntityRef,
    Scope,
    KeyValue,
    AnyValue,
    ArrayValue,
    KeyValueList,

    WriteRequest,
    TimeSeries,
    Label,
    Metadata,
}

impl Message {
    pub const fn request(signal: Signal) -> Self {
        match signal {
            Signal::Traces => Self::TracesRequest,
            Signal::Logs => Self::LogsRequest,
            Signal::Metrics => Self::MetricsRequest,
            Signal::RemoteWrite => Self::WriteRequest,
        }
    }
}

impl Layout for Message {
    fn field(self, number: u32) -> Field<Self> {
        let inner = match (self, number) {
            (Self::Span, 3 | 5)
            | (Self::SpanEvent | Self::Metadata, 2)
            | (Self::ResourceLogs | Self::ScopeLogs, 3)
            | (Self::LogRecord, 3 | 12)
            | (Self::ResourceMetrics | Self::ScopeMetrics, 3)
            | (Self::Metric, 1..=3)
            | (Self::EntityRef, 1..=4)
            | (Self::Scope | Self::Label, 1 | 2)
            | (Self::KeyValue | Self::AnyValue, 1) => return Field::Text,

            (Self::Span | Self::HistogramPoint, 9)
            | (Self::SpanEvent | Self::Scope, 3)
            | (Self::LogRecord, 6)
            | (Self::Metric, 12)
            | (Self::NumberPoint | Self::SummaryPoint | Self::Exemplar, 7)
            | (Self::ExponentialPoint | Self::Resource | Self::KeyValueList, 1) => Self::KeyValue,

            (Self::TracesRequest, 1) => Self::ResourceSpans,
            (Self::ResourceSpans, 2) => Self::ScopeSpans,
            (Self::ScopeSpans, 2) => Self::Span,
            (Self::Span, 11) => Self::SpanEvent,

            (Self::LogsRequest, 1) => Self::ResourceLogs,
            (Self::ResourceLogs, 2) => Self::ScopeLogs,
            (Self::ScopeLogs, 2) => Self::LogRecord,

            (Self::MetricsRequest, 1) => Self::ResourceMetrics,
            (Self::ResourceMetrics, 2) => Self::ScopeMetrics,
            (Self::ScopeMetrics, 2) => Self::Metric,
            (Self::Metric, 5 | 7) => Self::GaugeOrSum,
            (Self::Metric, 9) => Self::Histogram,
            (Self::Metric, 10) => Self::ExponentialHistogram,
            (Self::Metric, 11) => Self::Summary,
            (Self::GaugeOrSum, 1) => Self::NumberPoint,
            (Self::Histogram, 1) => Self::HistogramPoint,
            (Self::ExponentialHistogram, 1) => Self::ExponentialPoint,
            (Self::Summary, 1) => Self::SummaryPoint,
            (Self::NumberPoint, 5) | (Self::HistogramPoint, 8) | (Self::ExponentialPoint, 11) => {
                Self::Exemplar
            }

            (Self::ResourceSpans | Self::ResourceLogs | Self::ResourceMetrics, 1) => Self::Resource,
            (Self::ScopeLogs | Self::ScopeMetrics, 1) => Self::Scope,
            (Self::Resource, 3) => Self::EntityRef,
            (Self::LogRecord, 5) | (Self::KeyValue, 2) | (Self::ArrayValue, 1) => Self::AnyValue,
            (Self::AnyValue, 5) => Self::ArrayValue,
            (Self::AnyValue, 6) => Self::KeyValueList,

            (Self::WriteRequest, 1) => Self::TimeSeries,
            (Self::WriteRequest, 3) => Self::Metadata,
            (Self::TimeSeries, 1) => Self::Label,

            _ => return Field::Other,
        };
        Field::Message(inner)
    }
}
