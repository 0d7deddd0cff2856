//! An application's requests, as the spans that stock instrumentation sends.

use std::collections::{BTreeMap, BTreeSet};
use std::f64::consts::TAU;

use featureops_simulation::rng::SeededRng;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue, any_value};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::{Event, SpanKind};
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span, Status};

pub const ALL_USERS: u64 = 20_000;

pub struct Request {
    pub user: u64,
    /// Whether the user gets the variant `on` of `f`.
    pub is_on: bool,
    pub failed: bool,
    /// The median duration.
    pub ms: f64,
    /// A route without a path is a job.
    pub route: &'static str,
    pub service: &'static str,
    pub status: Option<u16>,
    /// Further attributes of its span.
    pub attributes: Vec<(&'static str, &'static str)>,
    /// The message of the `KeyError` that a failure records.
    pub exception: Option<String>,
    /// Whether the span records its evaluations.
    pub names_flags: bool,
    /// It reads the flag, but its span never ends.
    pub hangs: bool,
}

pub struct Application {
    /// The share of `on` in each flag's last rule.
    pub shares: BTreeMap<&'static str, f64>,
    /// Whether a user is in that rule's audience.
    pub is_reached: fn(u64) -> bool,
    /// Whether all other users get `on`.
    pub others_are_on: bool,
    /// Whether the hook reports an evaluation's reason.
    pub sends_reason: bool,
    /// The number of accounts, if the flags split by account. A user's account is their number modulo this.
    pub accounts: Option<u64>,
    /// The flag is read in an inner span, which also arrives if the request hangs.
    pub has_inner_spans: bool,
    /// The services that each request calls if it reads the flags.
    pub callees: Vec<&'static str>,
    pub version: u32,
    /// The services that have another version.
    pub service_versions: BTreeMap<&'static str, u32>,
    /// The evaluations of `f` by variant since the last report, if the provider counts them.
    pub evaluations: Option<BTreeMap<&'static str, u32>>,
    /// The ids of the traces that have an exception.
    pub failed_traces: BTreeSet<String>,
    pub now_ms: u64,
    spans_by_service: BTreeMap<&'static str, Vec<Span>>,
    rng: SeededRng,
}

fn attribute(key: &str, value: impl ToString) -> KeyValue {
    let value = AnyValue {
        value: Some(any_value::Value::StringValue(value.to_string())),
    };
    KeyValue {
        key: key.into(),
        value: Some(value),
        ..Default::default()
    }
}

fn event(name: &str, attributes: Vec<KeyValue>) -> Event {
    Event {
        name: name.into(),
        attributes,
        ..Default::default()
    }
}

fn uniform(rng: &mut SeededRng) -> f64 {
    (rng.bits() >> 11) as f64 / (1_u64 << 53) as f64
}

pub fn calm(app: &mut Application) {
    app.serve(60, |_, _| {});
}

impl Application {
    pub fn new(seed: u64) -> Self {
        Self {
            shares: BTreeMap::new(),
            is_reached: |_| true,
            others_are_on: false,
            sends_reason: true,
            accounts: None,
            has_inner_spans: false,
            callees: Vec::new(),
            version: 1,
            service_versions: BTreeMap::new(),
            evaluations: None,
            failed_traces: BTreeSet::new(),
            now_ms: 0,
            spans_by_service: BTreeMap::new(),
            rng: SeededRng::new(seed, "traffic"),
        }
    }

    pub fn share(&self) -> f64 {
        self.shares["f"]
    }

    pub fn happens(&mut self, probability: f64) -> bool {
        uniform(&mut self.rng) < probability
    }

    /// The account that gets `on` of `f` at the smallest share.
    pub fn first_to_get_on(accounts: u64) -> u64 {
        (0..accounts)
            .min_by_key(|account| SeededRng::new(*account, "f").bits())
            .unwrap()
    }

    fn is_on(&self, user: u64, flag: &str) -> bool {
        let unit = self.accounts.map_or(user, |accounts| user % accounts);
        if (self.is_reached)(user) {
            uniform(&mut SeededRng::new(unit, flag)) < self.shares[flag]
        } else {
            self.others_are_on
        }
    }

    /// Serves requests of random users. Each succeeds in about 100 ms, unless `shape` changes it.
    pub fn serve(&mut self, count: usize, shape: impl FnMut(&mut Self, &mut Request)) {
        self.serve_among(ALL_USERS, count, shape);
    }

    /// As [`Self::serve`], for only the first `users` users.
    pub fn serve_among(
        &mut self,
        users: u64,
        count: usize,
        mut shape: impl FnMut(&mut Self, &mut Request),
    ) {
        for _ in 0..count {
            let user = self.rng.between(0, users - 1);
            let mut request = Request {
                user,
                is_on: self.is_on(user, "f"),
                failed: false,
                ms: 100.0,
                route: "GET /page",
                service: "web",
                status: None,
                attributes: Vec::new(),
                exception: None,
                names_flags: true,
                hangs: false,
            };

            shape(self, &mut request);
            if let Some(evaluations) = self.evaluations.as_mut().filter(|_| request.names_flags) {
                *evaluations
                    .entry(if request.is_on { "on" } else { "off" })
                    .or_default() += 1;
            }

            if request.hangs && !self.has_inner_spans {
                continue;
            }

            let mut span = self.span(&request);
            for callee in self.callees.iter().copied().filter(|_| request.names_flags) {
                self.spans_by_service.entry(callee).or_default().push(Span {
                    span_id: self.rng.bits().to_be_bytes().into(),
                    parent_span_id: span.span_id.clone(),
                    events: Vec::new(),
                    ..span.clone()
                });
            }

            let spans = self.spans_by_service.entry(request.service).or_default();
            if self.has_inner_spans {
                spans.push(Span {
                    name: "query".into(),
                    kind: SpanKind::Internal.into(),
                    span_id: self.rng.bits().to_be_bytes().into(),
                    parent_span_id: span.span_id.clone(),
                    events: std::mem::take(&mut span.events),
                    attributes: Vec::new(),
                    ..span.clone()
                });
            }
            spans.extend((!request.hangs).then_some(span));
        }
    }

    fn evaluation(&self, user: u64, flag: &str) -> Event {
        let mut attributes = vec![
            attribute("feature_flag.key", flag),
            attribute(
                "feature_flag.result.variant",
                if self.is_on(user, flag) { "on" } else { "off" },
            ),
            attribute("feature_flag.context.id", format!("user-{user}")),
        ];
        if self.sends_reason {
            let is_split =
                (self.is_reached)(user) && self.shares[flag] > 0.0 && self.shares[flag] < 1.0;
            attributes.push(attribute(
                "feature_flag.result.reason",
                if is_split { "split" } else { "static" },
            ));
        }
        event("feature_flag.evaluation", attributes)
    }

    fn span(&mut self, request: &Request) -> Span {
        let trace_id = u128::from(self.rng.bits()) << 64 | u128::from(self.rng.bits());
        let normal = (-2.0 * (1.0 - uniform(&mut self.rng)).ln()).sqrt()
            * (TAU * uniform(&mut self.rng)).cos();
        let duration_ns = (request.ms * (0.2 * normal).exp() * 1e6) as u64;
        let code = if request.failed {
            StatusCode::Error
        } else {
            StatusCode::Unset
        };

        let mut span = Span {
            trace_id: trace_id.to_be_bytes().into(),
            span_id: self.rng.bits().to_be_bytes().into(),
            name: request.route.into(),
            kind: SpanKind::Internal.into(),
            start_time_unix_nano: self.now_ms * 1_000_000 - duration_ns,
            end_time_unix_nano: self.now_ms * 1_000_000,
            status: Some(Status {
                code: code.into(),
                ..Default::default()
            }),
            ..Default::default()
        };

        span.attributes.extend(
            self.accounts
                .map(|accounts| attribute("account", request.user % accounts)),
        );
        let further = request.attributes.iter();
        span.attributes
            .extend(further.map(|(name, value)| attribute(name, value)));
        if let Some(path_start) = request.route.find('/') {
            span.kind = SpanKind::Server.into();
            span.attributes
                .push(attribute("http.route", &request.route[path_start..]));
            span.attributes.extend(
                request
                    .status
                    .map(|status| attribute("http.response.status_code", status)),
            );
        }

        if request.names_flags {
            span.events.extend(
                self.shares
                    .keys()
                    .map(|flag| self.evaluation(request.user, flag)),
            );
        }

        if let Some(message) = request.exception.as_ref().filter(|_| request.failed) {
            self.failed_traces.insert(format!("{trace_id:032x}"));
            let exceptions = [
                vec![
                    attribute("exception.type", "KeyError"),
                    attribute("exception.message", message),
                ],
                // What OpenFeature's hooks for Python and JavaScript record when another flag is unknown.
                vec![
                    attribute("exception.type", "Error"),
                    attribute("feature_flag.key", "gone"),
                ],
                vec![attribute("exception.type", "FLAG_NOT_FOUND")],
            ];

            span.events
                .extend(exceptions.map(|attributes| event("exception", attributes)));
        }

        span
    }

    /// Takes the spans since the last export, as one request per service.
    pub fn export(&mut self) -> Vec<ExportTraceServiceRequest> {
        let export = |(service, spans): (&str, _)| {
            let version = self.service_versions.get(service).unwrap_or(&self.version);
            let attributes = vec![
                attribute("service.name", service),
                attribute("service.version", version),
            ];

            let spans = ResourceSpans {
                resource: Some(Resource {
                    attributes,
                    ..Default::default()
                }),
                scope_spans: vec![ScopeSpans {
                    spans,
                    ..Default::default()
                }],
                ..Default::default()
            };

            ExportTraceServiceRequest {
                resource_spans: vec![spans],
            }
        };

        std::mem::take(&mut self.spans_by_service)
            .into_iter()
            .map(export)
            .collect()
    }
}
