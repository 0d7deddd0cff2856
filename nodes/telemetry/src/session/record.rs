//! Turns one span, log line or metric point into the sums that guardrails read.
//!
//! Every telemetry receiver ends here. A point that cannot be kept returns the reason, so that the
//! sender's reply and the node's counters name every drop.

use std::sync::Arc;

use featureops_state::guards::losses::{Affected, Loss};

use super::shapes::Role;
use super::{Data, Dropped, Portion, Session, failures};
use crate::attributes::Attributes;
use crate::guarded::Write;
use crate::guarded::point::{Environment, Part, Point, Tag};
use crate::services::{Failure, MAX_SERVICE_BYTES};
use crate::traces::{Joining, Place, Traced, trace_hash};
use crate::{Value, clip, hash, status};

/// What is known of a point before its kind matters.
struct Arrived<'a> {
    environment: &'a Arc<Environment>,
    name: &'a str,
    attributes: &'a Attributes<'a>,
    time_ms: i64,
    /// The flags and variants that the point was served under.
    tags: Vec<Tag>,
    user_id: Option<&'a str>,
    /// Whether the buffer has room for this metric. Without room, only guarded series are kept.
    has_room: bool,
    /// Set if the point is joined with the rest of its trace.
    place: Option<Place>,
}

impl Session<'_> {
    /// The place of a point's trace. It is found before anything is known of the point's flags or outcome.
    fn place(
        &self,
        environment: &Environment,
        time_ns: u64,
        data: &Data<'_>,
    ) -> Result<Option<Place>, Dropped> {
        let joining = match *data {
            _ if self.portion == Portion::Repeated => return Err(Dropped::Duplicate),
            Data::Span { joining, .. } => joining,
            Data::Log { trace, .. } => Some(Joining {
                trace,
                start_ns: time_ns,
            }),
            _ => None,
        };
        let Some(Joining { trace, start_ns }) = joining else {
            return Ok(None);
        };
        let Some(trace) = trace_hash(trace) else {
            return Ok(None);
        };

        // The leader was sent every such span of its sample.
        if self.portion == Portion::Rest {
            return Err(Dropped::SampledOut);
        }
        let start_ms = match start_ns {
            0 => self.scope.now_ms,
            _ => (start_ns / 1_000_000) as i64,
        };
        let place = self.traces.place(environment.name.id, trace, start_ms);
        place.ok_or(Dropped::SampledOut).map(Some)
    }

    /// Records one point, once: a repeated delivery changes nothing.
    pub(super) fn record(
        &mut self,
        environment: &Arc<Environment>,
        name: &str,
        attributes: &Attributes<'_>,
        time_ns: u64,
        mut data: Data<'_>,
    ) -> Result<(), Dropped> {
        let time_ms = self.time_ms(time_ns)?;
        match data {
            _ if name.is_empty() => return Err(Dropped::Invalid),
            Data::Unusable(reason) => return Err(reason),
            _ => {}
        }
        let place = self.place(environment, time_ns, &data)?;
        self.traces.shared.new_bytes = 0;

        let mut tags = Vec::new();
        let events = if let Data::Span { events, .. } = data {
            events
        } else {
            &[]
        };

        let sources = || events.iter().chain([attributes]);
        for source in sources().filter(|source| source.names_flags()) {
            self.resolve(environment, source, attributes, &mut tags);
        }
        let has_room = matches!(data, Data::Log { .. })
            || self.has_room(&environment.name, name, !tags.is_empty());

        // A span may still tell its trace's flags.
        if !has_room && !matches!(data, Data::Span { .. }) && !self.is_guarded(attributes, name) {
            return Err(Dropped::OverLimit);
        }
        self.deduplicate(&environment.name, name, attributes, time_ns, &mut data)?;

        let arrived = Arrived {
            environment,
            name,
            attributes,
            time_ms,
            tags,
            user_id: sources().find_map(Attributes::user),
            has_room,
            place,
        };
        let (value, requests) = match &mut data {
            Data::Span { .. } => return self.record_span(arrived, &data),
            &mut Data::Log { line, failed, .. } => return self.record_log(arrived, line, failed),
            Data::Unusable(reason) => return Err(*reason),
            Data::Gauge(value) => (Value::One(*value), 0.0),
            Data::Counter { reading, .. } => {
                let requests = if status::counts_requests(name) {
                    reading.count
                } else {
                    0.0
                };

                (
                    Value::Sums {
                        n: 0.0,
                        sum: reading.count,
                        sum_squares: 0.0,
                    },
                    requests,
                )
            }
            Data::Histogram { reading, .. } if reading.count == 0.0 => return Ok(()),
            Data::Histogram {
                reading, min, max, ..
            } => {
                reading.close_buckets(*min, *max);
                (
                    Value::Histogram {
                        n: reading.count,
                        sum: reading.sum,
                        buckets: &reading.buckets,
                    },
                    reading.count,
                )
            }
        };

        let requests_failed = self
            .has_failed(&environment.name, name, attributes, time_ns)
            .filter(|_| requests > 0.0)
            .map(|failed| failures(requests, failed));
        self.record_metric(&arrived, value, requests_failed)
    }

    fn point_of(&mut self, arrived: &Arrived<'_>, role: Role) -> Point {
        let mut point = self.new_point(
            arrived.environment,
            (arrived.name, role),
            arrived.has_room,
            arrived.attributes,
            arrived.time_ms,
        );
        point.weight = arrived.place.map_or(1.0, |place| place.one_in.into());
        point
    }

    /// Records a metric's value. A metric of requests with a status also gives a rate of errors.
    fn record_metric(
        &mut self,
        arrived: &Arrived<'_>,
        value: Value<'_>,
        failed: Option<Value<'_>>,
    ) -> Result<(), Dropped> {
        let role = failed.map_or(Role::Metric, |_| Role::MetricWithErrors);
        let point = self.point_of(arrived, role);
        let values = [value, failed.unwrap_or(failures(0.0, false))];
        let user = arrived.user_id.map(hash);
        self.buffer
            .lock()
            .write(&point, values, &arrived.tags, user, Write::New)?;

        let mut watches = point.parts().iter().flat_map(Part::watches);
        if arrived.has_room || watches.any(|watched| point.read(watched, value).is_some()) {
            Ok(())
        } else {
            Err(Dropped::OverLimit)
        }
    }

    fn write_traced(&mut self, place: Option<Place>, traced: Traced) -> Result<(), Dropped> {
        let mut buffer = self.buffer.lock();
        match place.filter(|_| traced.inherits || !traced.tags.is_empty()) {
            Some(place) => self
                .traces
                .add(&mut buffer, place, traced, self.scope.now_ms),
            None => traced.add_alone(&mut buffer),
        }
    }

    fn record_log(
        &mut self,
        arrived: Arrived<'_>,
        line: &str,
        failed: bool,
    ) -> Result<(), Dropped> {
        let mut point = self.point_of(&arrived, Role::Log);
        point.failed = failed;
        point.details.get_or_insert_default().template =
            Some(featureops_detection::logs::template(line));

        let traced = Traced {
            point,
            is_request: false,
            is_server: false,
            tags: arrived.tags,
            user: arrived.user_id.map(hash),
            is_outermost: false,
            inherits: true,
        };
        self.write_traced(arrived.place, traced)
    }

    /// Notes which flags a span's service and user have read.
    fn note_flags(&mut self, arrived: &Arrived<'_>, user: Option<u64>, omitted_flags: usize) {
        let environment = &arrived.environment.name;
        let attributes = arrived.attributes;
        let time_ms = arrived.time_ms;
        if omitted_flags > 0 {
            let service = attributes.get("service.name").unwrap_or_default();
            let affected = Affected::SPANS.of_service(clip(service, MAX_SERVICE_BYTES));
            self.note(environment, "flags_over_limit", omitted_flags as u64);
            self.buffer
                .lock()
                .lose(environment, Loss::FlagsPerRequest, affected, 1);
        }
        if arrived.tags.is_empty() {
            return;
        }

        let mut buffer = self.buffer.lock();
        for tag in &arrived.tags {
            buffer.record_reader(environment, attributes, time_ms, &tag.flag, tag.has_reason);
            if let Some(user) = arrived.user_id.zip(user).filter(|_| tag.is_guarded) {
                buffer.note_user(environment, tag, user, time_ms);
            }
        }
    }

    /// Records a span's duration and failure under its own name, and also as a request or a job if it is one.
    fn record_span(&mut self, arrived: Arrived<'_>, span: &Data<'_>) -> Result<(), Dropped> {
        let &Data::Span {
            trace,
            is_request,
            is_server,
            is_root,
            weight,
            duration_ms,
            failed,
            omitted_flags,
            exception,
            ..
        } = span
        else {
            return Err(Dropped::Invalid);
        };

        let attributes = arrived.attributes;
        let failed = failed || status::failure(attributes) == Some(true);
        let role = match (is_request, is_root) {
            (true, _) => Role::Request,
            (false, true) => Role::Job,
            (false, false) => Role::InnerSpan,
        };
        let mut point = self.point_of(&arrived, role);
        point.weight *= weight;
        point.duration_ms = duration_ms;
        point.failed = failed;
        if failed {
            point.details.get_or_insert_default().failure = Some(Failure::new(trace, exception));
        }

        if let Some(route) = point.shape.route.as_ref().filter(|_| is_request) {
            self.buffer.lock().record_service(
                &arrived.environment.name,
                (attributes, &*route.name),
                point.time_ms,
                point.weight,
                duration_ms,
                failed,
            );
        }

        let user = arrived.user_id.map(hash);
        self.note_flags(&arrived, user, omitted_flags);
        let traced = Traced {
            point,
            is_request,
            is_server,
            tags: arrived.tags,
            user,
            is_outermost: is_request || is_root,
            inherits: is_request || is_root || (failed && exception.is_some()),
        };
        self.write_traced(arrived.place, traced)?;

        if arrived.has_room {
            Ok(())
        } else {
            Err(Dropped::OverLimit)
        }
    }
}
