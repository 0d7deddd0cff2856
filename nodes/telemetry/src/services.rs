//! Each service's totals for a rollout's second comparison, and the exceptions and failed traces that explain an incident.

use std::fmt::Write as _;

use featureops_state::services::{
    self, BUCKETS, EXCEPTIONS, FAILED_TRACES, FLAG_READERS, SERVICE_HISTORY, SERVICES, SUMS,
};
use featureops_state::store::AggregateKind;

use crate::attributes::Attributes;
use crate::buffer::{Buffer, OTHER};
use crate::{clip, hash, status};

/// The aggregates that need feature level 7 or 8.
pub const SERVICE_KINDS: [&AggregateKind; 5] = [
    &SERVICES,
    &SERVICE_HISTORY,
    &EXCEPTIONS,
    &FAILED_TRACES,
    &FLAG_READERS,
];
pub const MAX_SERVICE_BYTES: usize = 64;
/// Per environment.
const MAX_TEMPLATES: usize = 200;
/// Per variant and period.
const MAX_TRACES: usize = 2;

/// What a failed span tells about its cause.
#[derive(Clone)]
pub struct Failure {
    exception: Option<String>,
    trace: String,
}

impl Failure {
    /// `exception` has the attributes of the span's last exception event.
    pub fn new(trace: &[u8], exception: Option<&Attributes<'_>>) -> Self {
        let text = |exception_attributes: &Attributes<'_>| {
            let message = exception_attributes
                .get("exception.message")
                .map(featureops_detection::logs::template);
            let parts = exception_attributes
                .get("exception.type")
                .map(|name| clip(name, MAX_SERVICE_BYTES).to_owned())
                .into_iter()
                .chain(message);

            Some(parts.collect::<Vec<_>>().join(": ")).filter(|text| !text.is_empty())
        };

        let mut id = String::new();
        trace
            .iter()
            .take(16)
            .try_for_each(|byte| write!(id, "{byte:02x}"))
            .ok();

        Self {
            exception: exception.and_then(text),
            trace: id,
        }
    }
}

impl Buffer {
    /// Adds a server's or a consumer's span to its service's totals.
    pub fn record_service(
        &mut self,
        environment: &str,
        span: &Attributes<'_>,
        time_ms: i64,
        weight: f64,
        ms: f64,
        failed: bool,
    ) {
        let [service, version] = ["service.name", "service.version"]
            .map(|name| clip(span.get(name).unwrap_or_default(), MAX_SERVICE_BYTES));
        let refused = status::http(span).map(|status| status.starts_with('4'));
        let sums = [
            1.0,
            f64::from(failed),
            f64::from(refused.is_some()),
            f64::from(refused == Some(true)),
            ms,
            ms * ms,
        ];

        let bucket = services::bucket_of(ms);
        let buckets = (0..BUCKETS).map(|bucket_index| f64::from(bucket_index == bucket));
        let mut values = [1.0; SUMS + BUCKETS];
        values
            .iter_mut()
            .skip(1)
            .zip(sums.into_iter().chain(buckets))
            .for_each(|(value, sum)| *value = weight * sum);

        let has_room = self.add(
            &SERVICES,
            &[environment, service, version],
            time_ms,
            &values,
        ) & self.add(&SERVICE_HISTORY, &[environment, service], time_ms, &values);

        if !has_room {
            self.count(environment, "details_over_limit", 1);
        }
    }

    /// Notes that a span's own service has read a flag.
    pub fn record_reader(
        &mut self,
        environment: &str,
        span: &Attributes<'_>,
        time_ms: i64,
        flag: &str,
        has_reason: bool,
    ) {
        let service = clip(
            span.get("service.name").unwrap_or_default(),
            MAX_SERVICE_BYTES,
        );

        if !self.add(
            &FLAG_READERS,
            &[environment, flag, service],
            time_ms,
            &[1.0, has_reason.into()],
        ) {
            self.count(environment, "details_over_limit", 1);
        }
    }

    pub fn record_failure(
        &mut self,
        environment: &str,
        variants: &[(&str, &str)],
        time_ms: i64,
        failure: &Failure,
    ) {
        let is_known = |this: &mut Self, text: &str| {
            this.admit(["exceptions", environment, ""], hash(text), MAX_TEMPLATES)
        };
        let exception = failure
            .exception
            .as_deref()
            .map(|text| if is_known(self, text) { text } else { OTHER });

        for &(flag, variant) in variants {
            if exception.is_some_and(|text| {
                !self.add(
                    &EXCEPTIONS,
                    &[environment, flag, variant, text],
                    time_ms,
                    &[1.0],
                )
            }) {
                self.count(environment, "details_over_limit", 1);
            }

            // These are only examples, so those without room are no loss.
            let series = format!("{} {flag} {variant}", self.period_of(time_ms));
            if failure.trace.bytes().any(|digit| digit != b'0')
                && self.admit(
                    ["traces", environment, &series],
                    hash(&failure.trace),
                    MAX_TRACES,
                )
            {
                self.add(
                    &FAILED_TRACES,
                    &[environment, flag, variant, &failure.trace],
                    time_ms,
                    &[1.0],
                );
            }
        }
    }
}
