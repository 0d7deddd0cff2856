//! Recent traces. A flag that is evaluated in one span counts for the whole request and its logs, in any order of arrival.

use std::collections::BTreeMap;

use crate::buffer::Buffer;
use crate::guarded::{Point, Tag, Write};
use crate::session::{Dropped, MAX_FLAGS, failures};

/// Traces are kept in two batches of this length, an older and a newer one.
/// Each trace therefore stays for one to two minutes.
const GENERATION_MS: i64 = 60_000;
/// The limit on memory for the traces of one minute, as a number of flag evaluations, spans and log lines.
const MAX_ITEMS: usize = 50_000;
const MAX_POINTS_PER_TRACE: usize = 64;
/// A trace that is dropped from memory sooner than this is reported as possibly incomplete. Exporters send spans only
/// every five seconds, so more of them could still arrive.
const MIN_KEPT_MS: i64 = 10_000;

/// A trace seen as one request. It lasts as long as its longest server span, and fails if any server span does.
#[derive(Clone)]
pub struct Request {
    /// The request's measurement, with one part for its duration and one for its failure.
    pub point: Point<'static>,
    /// Decides which span stands for the request: a server span beats a consumer span, and then the longer one
    /// wins.
    pub rank: (bool, f64),
    pub failed: bool,
}

impl Request {
    /// Combines two server spans of one trace into one request. The request keeps the time of the span that arrived
    /// first.
    fn joined(&self, other: &Self) -> Self {
        let mut joined = if other.rank > self.rank { other } else { self }.clone();
        joined.point.time_ms = self.point.time_ms;
        joined.failed = self.failed || other.failed;
        if let Some(error) = joined.point.parts.last_mut() {
            let value = failures(1.0, joined.failed);
            error.value = Some(value);
            error
                .watched
                .iter_mut()
                .for_each(|(_, watched_value)| *watched_value = value);
        }
        joined
    }
}

#[derive(Default)]
pub struct Trace {
    tags: Vec<Tag>,
    user: Option<u64>,
    /// The spans and log lines of the trace that have arrived so far. Each comes with the flags for which it has
    /// already been counted.
    points: Vec<(Point<'static>, Vec<String>)>,
    /// The time at which the trace was counted as unfinished, because the span of its whole request had not arrived.
    /// `None` once that span has arrived.
    unfinished_ms: Option<i64>,
    is_finished: bool,
    request: Option<Request>,
}

#[derive(Default)]
pub struct Traces {
    recent: BTreeMap<u64, Trace>,
    older: BTreeMap<u64, Trace>,
    items: usize,
    started_ms: i64,
}

impl Traces {
    /// Drops the older batch of traces, if it is time or memory is short.
    /// Returns how many traces were dropped while spans of them could still arrive.
    pub fn rotate(&mut self, now_ms: i64) -> u64 {
        let age_ms = now_ms - self.started_ms;
        if self.items < MAX_ITEMS && age_ms < GENERATION_MS {
            return 0;
        }
        let forgotten = std::mem::replace(&mut self.older, std::mem::take(&mut self.recent));
        self.items = 0;
        self.started_ms = now_ms;
        if age_ms < MIN_KEPT_MS {
            forgotten.len() as u64
        } else {
            0
        }
    }

    /// Finds or creates a trace, and reserves room for `items` more flags or points.
    pub fn get(&mut self, id: u64, items: usize) -> &mut Trace {
        self.items += items;
        self.older
            .get_mut(&id)
            .unwrap_or_else(|| self.recent.entry(id).or_default())
    }
}

/// A span or a log line, with the flags that it was served under.
pub struct Traced {
    pub point: Point<'static>,
    /// The request that the span stands for, if it is a server's or a consumer's span.
    pub request: Option<Request>,
    pub tags: Vec<Tag>,
    pub user: Option<u64>,
    /// Whether this span or log line also counts for the flags that were evaluated in other spans of its trace.
    pub inherits: bool,
    /// Whether this is the span of a whole request or job, which ends after the spans within it.
    pub is_outermost: bool,
}

fn is_in(tags: &[Tag], tag: &Tag) -> bool {
    tags.iter().any(|listed_tag| listed_tag.flag == tag.flag)
}

impl Trace {
    /// Creates a trace for a single span or log line that has no trace id. Nothing else can be added to it.
    pub fn finished() -> Self {
        Self {
            is_finished: true,
            ..Self::default()
        }
    }

    /// Adds a span or a log line to the guardrails' sums. A trace's spans arrive in any order, so this one may show
    /// that the request also used another flag, or took longer. What was already counted for the trace is then
    /// corrected.
    pub fn add(
        &mut self,
        buffer: &mut Buffer,
        environment: &str,
        traced: Traced,
    ) -> Result<(), Dropped> {
        let Traced {
            point,
            request,
            mut tags,
            user,
            inherits,
            is_outermost,
        } = traced;

        let new = tags.iter().filter(|tag| !is_in(&self.tags, tag));
        let new: Vec<Tag> = new
            .take(MAX_FLAGS.saturating_sub(self.tags.len()))
            .cloned()
            .collect();

        self.is_finished |= is_outermost;
        if !self.is_finished {
            let time_ms = *self.unfinished_ms.get_or_insert(point.time_ms);
            buffer.count_unfinished(environment, &new, time_ms, 1.0);
        } else if let Some(time_ms) = self.unfinished_ms.take() {
            buffer.count_unfinished(environment, &self.tags, time_ms, -1.0);
        }

        let has_room = self.points.len() < MAX_POINTS_PER_TRACE;
        let mut result = Ok(());

        // A trace with so many server spans is a batch job or a session, whose requests count one by one.
        if !has_room && request.is_some() {
            self.request = None;
        }
        let joined = match (&self.request, request) {
            (Some(old), Some(request)) => (request.rank > old.rank
                || (request.failed && !old.failed))
                .then(|| old.joined(&request)),
            (_, request) => request,
        };

        let is_changed =
            joined.is_some() || !new.is_empty() || (self.user.is_none() && user.is_some());
        if let Some(old) = self.request.as_ref().filter(|_| is_changed) {
            result = buffer.write(
                environment,
                &old.point,
                &self.tags,
                self.user,
                Write::Retraction,
            );
        }

        self.user = self.user.or(user);
        for (earlier, counted) in self.points.iter().filter(|_| !new.is_empty()) {
            let late: Vec<Tag> = new
                .iter()
                .filter(|tag| !counted.contains(&tag.flag))
                .cloned()
                .collect();

            if buffer
                .write(environment, earlier, &late, self.user, Write::LateFlags)
                .is_err()
            {
                buffer.count(environment, "details_over_limit", 1);
            }
        }

        self.tags.extend(new);
        self.request = joined.or(self.request.take());
        if let Some(request) = self.request.as_ref().filter(|_| is_changed) {
            result = result.and(buffer.write(
                environment,
                &request.point,
                &self.tags,
                self.user,
                Write::New,
            ));
        }

        let inherited: Vec<Tag> = self
            .tags
            .iter()
            .filter(|tag| inherits && !is_in(&tags, tag))
            .cloned()
            .collect();

        tags.extend(inherited);
        result =
            result.and(buffer.write(environment, &point, &tags, user.or(self.user), Write::New));
        if inherits && has_room {
            self.points
                .push((point, tags.into_iter().map(|tag| tag.flag).collect()));
        } else if inherits {
            buffer.count(environment, "traces_over_limit", 1);
        }

        result
    }
}
