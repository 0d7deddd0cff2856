//! Each service's totals for a rollout's second comparison, and the exceptions and failed traces that explain an incident.

use std::fmt::Write as _;

use featureops_state::guards::losses::{Affected, Loss};
use featureops_state::services::{
    self, BUCKETS, EXCEPTIONS, FAILED_TRACES, FLAG_READERS, MERGED_ROUTES, SERVICE_HISTORY,
    SERVICE_ROUTES, SERVICES, SUMS,
};
use featureops_state::store::AggregateKind;

use crate::attributes::Attributes;
use crate::buffer::{Buffer, OTHER};
use crate::{clip, hash, status};

/// The kinds of stored sums by service.
pub const SERVICE_KINDS: [&AggregateKind; 6] = [
    &SERVICES,
    &SERVICE_HISTORY,
    &EXCEPTIONS,
    &FAILED_TRACES,
    &FLAG_READERS,
    &SERVICE_ROUTES,
];
pub const MAX_SERVICE_BYTES: usize = 64;
/// Per environment.
const MAX_TEMPLATES: usize = 200;
/// Per variant and period.
const MAX_TRACES: usize = 2;
/// The routes that are stored by name: of one service, of all services that read a flag, and of all others.
const MAX_ROUTES_OF_SERVICE: usize = 500;
const MAX_ROUTES_OF_READERS: usize = 2_000;
const MAX_OTHER_ROUTES: usize = 1_000;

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
    /// Adds a server's or a consumer's span to the totals of its service, and to those of its route.
    pub fn record_service(
        &mut self,
        environment: &str,
        (span, route): (&Attributes<'_>, &str),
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

        let (route_sums, _) = values.split_at(SUMS);
        let is_named = self.admit_service_route(environment, service, route);
        let route = if is_named { route } else { MERGED_ROUTES };
        let labels = [environment, service, route];
        let has_route = self.add(&SERVICE_ROUTES, &labels, time_ms, route_sums);

        if !(has_room && has_route) {
            self.lose(
                environment,
                Loss::Series,
                Affected::ROUTES.of_service(service),
                1,
            );
            self.count(environment, "details_over_limit", 1);
        }
    }

    /// Services that read a flag have their own room, and no service can take all of it.
    fn admit_service_route(&mut self, environment: &str, service: &str, route: &str) -> bool {
        let is_reader = self.admit(["readers", environment, ""], hash(service), 0);
        let (group, limit) = if is_reader {
            ("readers", MAX_ROUTES_OF_READERS)
        } else {
            ("", MAX_OTHER_ROUTES)
        };

        self.admit(
            ["routes of", environment, service],
            hash(route),
            MAX_ROUTES_OF_SERVICE,
        ) && self.admit(
            ["service routes", environment, group],
            hash(&(service, route)),
            limit,
        )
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

        self.admit(
            ["readers", environment, ""],
            hash(service),
            SERVICES.max_series,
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
