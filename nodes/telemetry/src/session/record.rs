//! Turns one span, log line or metric point into the sums that guardrails read.
//!
//! Every telemetry receiver ends here. A point that cannot be kept returns the reason, so that the
//! sender's reply and the node's counters name every drop.

use super::{Data, Dropped, Session, failures};
use crate::attributes::Attributes;
use crate::guarded::{Point, Tag, Write};
use crate::services::Failure;
use crate::traces::{Request, Traced};
use crate::{Value, hash, status};

/// What is known of a point before its kind matters.
struct Arrived<'a> {
    environment: &'a str,
    name: &'a str,
    attributes: &'a Attributes<'a>,
    time_ms: i64,
    /// The flags and variants that the point was served under.
    tags: Vec<Tag>,
    user_id: Option<&'a str>,
    /// Whether the buffer has room for this metric. Without room, only guarded series are kept.
    has_room: bool,
}

impl Session<'_> {
    /// Records one point, once: a repeated delivery changes nothing.
    pub(super) fn record(
        &mut self,
        environment: &str,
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

        let mut tags = Vec::new();
        let events = if let Data::Span { events, .. } = data {
            events
        } else {
            &[]
        };

        let sources = || events.iter().chain([attributes]);
        sources().for_each(|source| self.resolve(environment, source, attributes, &mut tags));
        let has_room = matches!(data, Data::Log { .. })
            || self
                .buffer
                .lock()
                .admit_metric(environment, name, !tags.is_empty());

        // A span may still tell its trace's flags.
        if !has_room && !matches!(data, Data::Span { .. }) && !self.is_guarded(attributes, name) {
            return Err(Dropped::OverLimit);
        }
        self.deduplicate(environment, name, attributes, time_ns, &mut data)?;

        let user_id = sources().find_map(Attributes::user);
        let names = self.scope.segment_attributes.iter();
        let segment = names
            .filter_map(|name| Some((name.clone(), attributes.segment(name)?.to_owned())))
            .collect();
        let mut point = Point {
            time_ms,
            weight: 1.0,
            segment,
            parts: Vec::new(),
            log: None,
            failure: None,
        };

        let arrived = Arrived {
            environment,
            name,
            attributes,
            time_ms,
            tags,
            user_id,
            has_room,
        };
        let (value, requests) = match &mut data {
            Data::Span { .. } => return self.record_span(arrived, &data, point),
            &mut Data::Log {
                trace,
                line,
                failed,
                ..
            } => {
                point.log = Some((featureops_detection::logs::template(line), failed));
                point.parts.push(self.part(
                    environment,
                    format!("{name}.error"),
                    failures(1.0, failed),
                    true,
                    attributes,
                ));

                return self.write_traced(
                    environment,
                    trace,
                    Traced {
                        point,
                        request: None,
                        tags: arrived.tags,
                        user: user_id.map(hash),
                        is_outermost: false,
                        inherits: true,
                    },
                );
            }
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
            .has_failed(environment, name, attributes, time_ns)
            .filter(|_| requests > 0.0)
            .map(|failed| failures(requests, failed));
        self.record_metric(&arrived, point, value, requests_failed)
    }

    /// Records a metric's value. A metric of requests with a status also gives a rate of errors.
    fn record_metric(
        &mut self,
        arrived: &Arrived<'_>,
        point: Point<'_>,
        value: Value<'_>,
        failed: Option<Value<'_>>,
    ) -> Result<(), Dropped> {
        let Arrived {
            environment,
            name,
            attributes,
            user_id,
            has_room,
            ..
        } = *arrived;
        let mut parts = vec![self.part(environment, name.to_owned(), value, has_room, attributes)];
        if let Some(failed) = failed {
            parts.push(self.part(
                environment,
                format!("{name}.error"),
                failed,
                has_room,
                attributes,
            ));
        }

        let is_kept = has_room || parts.iter().any(|part| !part.watched.is_empty());
        self.buffer.lock().write(
            environment,
            &Point { parts, ..point },
            &arrived.tags,
            user_id.map(hash),
            Write::New,
        )?;

        if is_kept {
            Ok(())
        } else {
            Err(Dropped::OverLimit)
        }
    }

    /// Records a span's duration and failure under its own name, and also as a request or a job if it is one.
    fn record_span(
        &mut self,
        arrived: Arrived<'_>,
        span: &Data<'_>,
        mut point: Point<'static>,
    ) -> Result<(), Dropped> {
        let Arrived {
            environment,
            name,
            attributes,
            time_ms,
            tags,
            user_id,
            has_room,
        } = arrived;
        let &Data::Span {
            trace,
            is_request,
            is_server,
            is_root,
            weight,
            duration_ms,
            failed,
            exception,
            ..
        } = span
        else {
            return Err(Dropped::Invalid);
        };

        let failed = failed || status::failure(attributes) == Some(true);
        let values = [Value::One(duration_ms), failures(1.0, failed)];
        point.weight = weight;
        for (suffix, value) in [".duration", ".error"].into_iter().zip(values) {
            point.parts.push(self.part(
                environment,
                format!("{name}{suffix}"),
                value,
                has_room,
                attributes,
            ));
        }

        point.failure = failed.then(|| Failure::new(trace, exception));
        if is_request {
            let [_, route] = super::route(name, attributes);
            self.buffer.lock().record_service(
                environment,
                (attributes, &route),
                time_ms,
                weight,
                duration_ms,
                failed,
            );
        } else if is_root {
            self.add_job(environment, name, attributes, values, &mut point);
        }

        let request = is_request.then(|| Request {
            point: self.request(environment, name, attributes, values, &mut point),
            rank: (is_server, duration_ms),
            failed,
        });

        for tag in &tags {
            self.buffer.lock().record_reader(
                environment,
                attributes,
                time_ms,
                &tag.flag,
                tag.has_reason,
            );
        }

        user_id
            .into_iter()
            .for_each(|user| self.note_user(environment, &tags, user, time_ms));
        self.write_traced(
            environment,
            trace,
            Traced {
                point,
                request,
                tags,
                user: user_id.map(hash),
                is_outermost: is_request || is_root,
                inherits: is_request || is_root || (failed && exception.is_some()),
            },
        )?;

        if has_room {
            Ok(())
        } else {
            Err(Dropped::OverLimit)
        }
    }
}
