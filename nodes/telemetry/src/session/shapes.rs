//! Looks up what points have in common once per request, and shares it between the points of all requests.

use std::sync::Arc;

use featureops_state::guards::rules;
use featureops_state::guards::settings::{REQUEST_DURATION, REQUEST_ERRORS};

use super::{MAX_NAME_BYTES, Session};
use crate::attributes::Attributes;
use crate::guarded::point::{
    Details, Environment, Metric, Part, Point, Route, Served, Shape, Tag, Verdict,
};
use crate::labels::{IdMap, Label, id, mix, mix_all, remember};
use crate::services::MAX_SERVICE_BYTES;
use crate::{clip, hash, status};

/// Estimates of the memory of shared values, with their texts.
const SHAPE_BYTES: usize = 1_024;
const METRIC_BYTES: usize = 320;
const WATCHED_FLAG_BYTES: usize = 256;
const LABEL_BYTES: usize = 128;

/// What kind of point a name belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Metric,
    /// A metric of requests with a status, which also gives a rate of errors.
    MetricWithErrors,
    Log,
    InnerSpan,
    /// A root span that is no request counts like a route. It stays out of the requests' totals, which a long job would
    /// dominate.
    Job,
    Request,
}

/// The values that recent points share. Kept traces refer to them, so each is in memory about once a minute.
#[derive(Default)]
pub struct Shared {
    minute: i64,
    environments: IdMap<Arc<Environment>>,
    metrics: IdMap<Arc<Metric>>,
    shapes: IdMap<Arc<Shape>>,
    segments: IdMap<Arc<[Label]>>,
    tags: IdMap<Tag>,
    last_serial: u64,
    /// The memory of what was made for the present point. Its trace pays for that.
    pub new_bytes: usize,
}

impl Shared {
    /// Forgets everything once a minute, so that segment values keep or get their slots.
    pub fn expire(&mut self, now_ms: i64) {
        if self.minute != now_ms / 60_000 {
            *self = Self {
                minute: now_ms / 60_000,
                last_serial: self.last_serial,
                ..Self::default()
            };
        }
    }

    pub fn environment(&mut self, name: &str) -> Arc<Environment> {
        let key = id(name);
        let known = self.environments.get(&key).cloned();
        known.unwrap_or_else(|| {
            let environment = Arc::new(Environment::new(name));
            remember(&mut self.environments, key, environment)
        })
    }

    pub fn tag(&mut self, served: Served) -> Tag {
        let bits = [served.is_split, served.has_reason, served.is_guarded].map(u64::from);
        let key = mix_all([served.flag.id, served.variant.id].into_iter().chain(bits));
        let known = self.tags.get(&key).cloned();
        known.unwrap_or_else(|| remember(&mut self.tags, key, Arc::new(served)))
    }
}

/// What this request has looked up. Guardrails may have changed since the last one.
#[derive(Default)]
pub struct Found {
    names: IdMap<bool>,
    metrics: IdMap<Arc<Metric>>,
    shapes: IdMap<Arc<Shape>>,
}

/// A server span's service, and its route in one or two words. Some instrumentations name the span after its method alone.
fn route_words<'a>(name: &'a str, attributes: &'a Attributes<'_>) -> [&'a str; 3] {
    let service = attributes.get("service.name").unwrap_or_default();
    let method = attributes.first(&["http.request.method", "http.method"]);
    match method.zip(attributes.get("http.route")) {
        Some((method, path)) => [service, method, path],
        None => [service, name, ""],
    }
}

fn route([service, first, second]: [&str; 3]) -> Route {
    let name = if second.is_empty() {
        first.to_owned()
    } else {
        format!("{first} {second}")
    };
    Route::new(
        clip(service, MAX_SERVICE_BYTES),
        clip(&name, MAX_NAME_BYTES),
    )
}

/// The filtered guardrails that take a point, and its accounts.
fn details(shape: &Shape, attributes: &Attributes<'_>) -> Details {
    let matches = |name: &str, pattern: &str| {
        attributes
            .get(name)
            .is_some_and(|value| rules::matches(pattern, value))
    };

    let mut details = Details::default();
    for watched in shape.parts.iter().flat_map(Part::watches) {
        for name in &watched.watch.unit_attributes {
            if details.units.iter().all(|(known, _)| known != name) {
                let unit = attributes.get(name).map(hash);
                details.units.extend(unit.map(|unit| (name.clone(), unit)));
            }
        }

        let rule = &watched.watch.rule;
        let is_judged = |verdict: &Verdict| verdict.selector == watched.selector;
        if watched.is_unfiltered
            || details.verdicts.iter().any(is_judged)
            || !rules::passes(&rule.filters, matches)
        {
            continue;
        }
        let failed = if rule.error_statuses.is_empty() {
            None
        } else if let Some(http) = status::http(attributes) {
            let mut statuses = rule.error_statuses.iter();
            Some(statuses.any(|status| rules::matches(status, &http)))
        } else {
            continue;
        };
        details.verdicts.push(Verdict {
            selector: watched.selector,
            failed,
        });
    }
    details
}

impl Session<'_> {
    /// Whether a name has room in the totals.
    pub(super) fn has_room(&mut self, environment: &Label, name: &str, is_flagged: bool) -> bool {
        let key = mix_all([environment.id, id(name), is_flagged.into()]);
        let known = self.found.names.get(&key).copied();
        known.unwrap_or_else(|| {
            let has_room = self
                .buffer
                .lock()
                .admit_metric(environment, name, is_flagged);
            remember(&mut self.found.names, key, has_room)
        })
    }

    fn metric(&mut self, environment: &Label, name: &str) -> Arc<Metric> {
        let key = mix(environment.id, id(name));
        if let Some(metric) = self.found.metrics.get(&key) {
            return Arc::clone(metric);
        }
        let mut watches = self.scope.catalog.watches(environment, name);
        watches.retain(|watch| watch.is_named || self.buffer.lock().admit_match(environment, name));

        let shared = &mut self.traces.shared;
        let metric = match shared.metrics.get(&key) {
            Some(metric) if metric.has_watches(&watches) => Arc::clone(metric),
            _ => {
                let flags: usize = watches.iter().map(|watch| watch.flags.len()).sum();
                shared.new_bytes += METRIC_BYTES + flags * WATCHED_FLAG_BYTES;
                shared.last_serial += 1;
                let metric = Metric::new(name, shared.last_serial, watches);
                remember(&mut shared.metrics, key, Arc::new(metric))
            }
        };
        remember(&mut self.found.metrics, key, metric)
    }

    /// The metrics that a point's value and its failure count in.
    fn parts(&mut self, environment: &Label, name: &str, role: Role, has_room: bool) -> Vec<Part> {
        let mut part = |suffix: &str, is_failure: bool| Part {
            metric: self.metric(environment, &format!("{name}{suffix}")),
            is_failure,
            has_totals: has_room,
            is_by_route: false,
            takes_filters: true,
        };
        match role {
            Role::Metric => vec![part("", false)],
            Role::MetricWithErrors => vec![part("", false), part(".error", true)],
            Role::Log => vec![part(".error", true)],
            Role::InnerSpan | Role::Job | Role::Request => {
                vec![part(".duration", false), part(".error", true)]
            }
        }
    }

    fn shape(
        &mut self,
        environment: &Arc<Environment>,
        name: &str,
        role: Role,
        has_room: bool,
        attributes: &Attributes<'_>,
    ) -> Arc<Shape> {
        let words =
            matches!(role, Role::Job | Role::Request).then(|| route_words(name, attributes));
        let key = mix_all([
            environment.name.id,
            id(name),
            role as u64,
            has_room.into(),
            words.map_or(0, |words| mix_all(words.map(id))),
        ]);
        if let Some(shape) = self.found.shapes.get(&key) {
            return Arc::clone(shape);
        }

        let mut parts = self.parts(&environment.name, name, role, has_room);
        let mut request_parts = Vec::new();
        let request_metrics = [(REQUEST_DURATION, false), (REQUEST_ERRORS, true)];
        for (metric, is_failure) in request_metrics.into_iter().filter(|_| words.is_some()) {
            let is_request = role == Role::Request;
            let part = Part {
                metric: self.metric(&environment.name, metric),
                is_failure,
                has_totals: is_request,
                is_by_route: true,
                takes_filters: is_request,
            };
            request_parts.extend(is_request.then(|| Part {
                is_by_route: false,
                takes_filters: false,
                ..part.clone()
            }));
            parts.push(part);
        }

        let shared = &mut self.traces.shared;
        let serials = parts.iter().map(|part| part.metric.serial);
        let version = mix(key, mix_all(serials));
        let known = shared.shapes.get(&version).cloned();
        let shape = known.unwrap_or_else(|| {
            shared.new_bytes += SHAPE_BYTES;
            let reads_attributes = parts
                .iter()
                .flat_map(Part::watches)
                .any(|watched| !watched.is_unfiltered || !watched.watch.unit_attributes.is_empty());
            let shape = Shape {
                environment: Arc::clone(environment),
                is_span: matches!(role, Role::InnerSpan | Role::Job | Role::Request),
                route: words.map(route),
                reads_attributes,
                parts,
                request_parts,
            };
            remember(&mut shared.shapes, version, Arc::new(shape))
        });
        remember(&mut self.found.shapes, key, shape)
    }

    fn segment(&mut self, environment: &Label, attributes: &Attributes<'_>) -> Arc<[Label]> {
        let names = self.scope.segment_attributes.iter();
        let pairs = names.filter_map(|name| Some((name.as_str(), attributes.segment(name)?)));
        let ids = pairs.clone().map(|(name, value)| mix(id(name), id(value)));
        let key = ids.fold(environment.id, mix);

        let shared = &mut self.traces.shared;
        let known = shared.segments.get(&key).cloned();
        known.unwrap_or_else(|| {
            let labels = self.buffer.lock().segment_labels(environment, pairs);
            shared.new_bytes += labels.len() * LABEL_BYTES;
            remember(&mut shared.segments, key, labels.into())
        })
    }

    /// A point without its values.
    pub(super) fn new_point(
        &mut self,
        environment: &Arc<Environment>,
        (name, role): (&str, Role),
        has_room: bool,
        attributes: &Attributes<'_>,
        time_ms: i64,
    ) -> Point {
        let shape = self.shape(environment, name, role, has_room, attributes);
        let details = shape
            .reads_attributes
            .then(|| details(&shape, attributes))
            .filter(|details| !details.units.is_empty() || !details.verdicts.is_empty());
        Point {
            segment: self.segment(&environment.name, attributes),
            details: details.map(Box::new),
            shape,
            time_ms,
            weight: 1.0,
            duration_ms: 0.0,
            failed: false,
            is_whole_request: false,
        }
    }
}
