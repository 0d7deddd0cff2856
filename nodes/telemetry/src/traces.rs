//! Recent traces. A flag that is evaluated in one span counts for the whole request and its logs, in any order of arrival.
//!
//! Traces are kept by age, within a memory budget. When the budget is short, only a sample of whole traces is kept.

pub mod forwarding;
mod sample;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;

use featureops_state::guards::losses::{Affected, Loss};
use featureops_state::telemetry::DEFAULT_TRACE_MEMORY_MIB;
pub use sample::is_in_sample;

use crate::buffer::Buffer;
use crate::guarded::Write;
use crate::guarded::point::{Environment, Point, Served, Tag};
use crate::labels::{IdMap, IdSet, id, mix};
use crate::session::shapes::Shared;
use crate::session::{Dropped, has_room_for};

/// How long a trace stays while memory lasts.
const MAX_KEPT_MS: i64 = 120_000;
/// A trace that is dropped from memory sooner than this is reported as possibly incomplete. Exporters send spans only
/// every five seconds, so more of them could still arrive.
const MIN_KEPT_MS: i64 = 15_000;
/// A trace with more server spans is a batch job or a session, whose further requests count one by one.
const MAX_JOINED_REQUESTS: u8 = 64;
/// The spans and log lines that a trace keeps for flags which arrive later. Log lines may take only the first places.
const MAX_POINTS_PER_TRACE: usize = 2_048;
const MAX_POINTS_WITH_LOGS: usize = 512;
/// A trace's entries in the table and in the queue, with the spare capacity of both.
const INDEX_BYTES: usize = 112;
/// Between this many ids and twice as many are remembered, of spans and of whole batches.
const RECENT_IDS: usize = 200_000;

/// `None` for a span or log line that belongs to no trace.
pub fn trace_hash(trace: &[u8]) -> Option<u64> {
    trace.iter().any(|byte| *byte != 0).then(|| id(trace))
}

/// A span or log line that only the node with the rest of its trace can count.
#[derive(Clone, Copy)]
pub struct Joining<'a> {
    pub trace: &'a [u8],
    pub start_ns: u64,
}

/// A trace that the sample has room for.
#[derive(Clone, Copy)]
pub struct Place {
    key: u64,
    /// How many traces it stands for.
    pub one_in: u32,
}

/// The traces in a node's memory.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct TracesKept {
    pub traces: usize,
    pub bytes: usize,
    /// One new trace in this many is kept.
    pub one_in: u32,
}

#[derive(Default)]
pub struct RecentIds {
    recent: IdSet,
    older: IdSet,
}

impl RecentIds {
    pub fn contains(&self, id: u64) -> bool {
        self.recent.contains(&id) || self.older.contains(&id)
    }

    /// Returns whether the id is new.
    pub fn insert(&mut self, id: u64) -> bool {
        if self.recent.len() >= RECENT_IDS {
            std::mem::swap(&mut self.recent, &mut self.older);
            self.recent.clear();
        }
        !self.older.contains(&id) && self.recent.insert(id)
    }
}

/// A trace seen as one request. It lasts as long as its longest server span, and fails if any server span does.
struct Request {
    point: Point,
    is_server: bool,
}

impl Request {
    /// Decides which span stands for the request: a server span beats a consumer span, and then the longer one wins.
    const fn rank(&self) -> (bool, f64) {
        (self.is_server, self.point.duration_ms)
    }

    /// The request with one more server span, if that changes it. It keeps the time of the span that arrived first.
    fn joined(&self, span: &Point, is_server: bool) -> Option<Self> {
        let (mut point, is_server) = if (is_server, span.duration_ms) > self.rank() {
            (span.as_request(), is_server)
        } else if span.failed && !self.point.failed {
            (self.point.clone(), self.is_server)
        } else {
            return None;
        };
        point.time_ms = self.point.time_ms;
        point.failed = self.point.failed || span.failed;
        Some(Self { point, is_server })
    }
}

pub struct Trace {
    environment: Arc<Environment>,
    tags: Vec<Tag>,
    user: Option<u64>,
    /// The spans and log lines that count for flags which arrive later.
    points: Vec<Point>,
    /// Whether there were more of them than are kept.
    lacks_spans: bool,
    lacks_logs: bool,
    /// Its server and consumer spans, as far as this counts.
    requests: u8,
    /// The time at which the trace was counted as unfinished, because the span of its whole request had not arrived.
    /// `None` once that span has arrived.
    unfinished_ms: Option<i64>,
    is_finished: bool,
    request: Option<Request>,
    one_in: u32,
    /// The memory of its points' details, and of the shared values that were made for it.
    other_bytes: usize,
}

pub struct Traces {
    by_key: IdMap<Box<Trace>>,
    /// When each trace was first seen, oldest first.
    arrivals: VecDeque<(i64, u64)>,
    bytes: usize,
    pub budget_bytes: usize,
    sample: sample::Sample,
    pub shared: Shared,
    pub spans: RecentIds,
    pub batches: RecentIds,
}

impl Default for Traces {
    fn default() -> Self {
        Self {
            by_key: IdMap::default(),
            arrivals: VecDeque::new(),
            bytes: 0,
            budget_bytes: (DEFAULT_TRACE_MEMORY_MIB as usize) << 20,
            sample: sample::Sample::default(),
            shared: Shared::default(),
            spans: RecentIds::default(),
            batches: RecentIds::default(),
        }
    }
}

impl Traces {
    pub fn kept(&self) -> TracesKept {
        TracesKept {
            traces: self.by_key.len(),
            bytes: self.bytes,
            one_in: self.sample.one_in(),
        }
    }

    /// Drops the traces that have stayed their time.
    pub fn advance(&mut self, now_ms: i64) {
        self.sample.advance(now_ms);
        self.shared.expire(now_ms);
        let is_old = |(since_ms, _): &(i64, u64)| now_ms - since_ms >= MAX_KEPT_MS;
        while self.arrivals.front().is_some_and(is_old) {
            self.remove_oldest();
        }
        if self.arrivals.capacity() > 4 * self.arrivals.len() {
            self.arrivals.shrink_to(2 * self.arrivals.len());
            self.by_key.shrink_to(2 * self.arrivals.len());
        }
    }

    /// The sample that other nodes must send. It includes every trace that is kept or that may be from now on.
    pub fn needed_one_in(&self, now_ms: i64) -> u32 {
        let oldest = self.arrivals.front();
        self.sample
            .thickest_since(oldest.map_or(now_ms, |(since_ms, _)| *since_ms))
    }

    /// Whether a trace is in the sample. That is decided when its first span arrives, and holds for its later ones.
    pub fn place(&self, environment: u64, trace: u64, start_ms: i64) -> Option<Place> {
        let key = mix(environment, trace);
        if let Some(kept) = self.by_key.get(&key) {
            let one_in = kept.one_in;
            return Some(Place { key, one_in });
        }
        let one_in = self.sample.thinnest_since(start_ms);
        is_in_sample(trace, one_in).then_some(Place { key, one_in })
    }

    fn remove_oldest(&mut self) -> Option<(i64, Box<Trace>)> {
        let (since_ms, key) = self.arrivals.pop_front()?;
        let trace = self.by_key.remove(&key)?;
        self.bytes -= trace.bytes();
        Some((since_ms, trace))
    }

    /// Adds a span or a log line to its trace, and then drops the oldest traces that exceed the budget.
    pub fn add(
        &mut self,
        buffer: &mut Buffer,
        Place { key, one_in }: Place,
        traced: Traced,
        now_ms: i64,
    ) -> Result<(), Dropped> {
        let mut before = None;
        let trace = self.by_key.entry(key).or_insert_with(|| {
            before = Some(0);
            self.arrivals.push_back((now_ms, key));
            Box::new(Trace {
                one_in,
                ..Trace::of(&traced.point)
            })
        });
        let before = before.unwrap_or_else(|| trace.bytes());
        trace.other_bytes += std::mem::take(&mut self.shared.new_bytes);
        let result = trace.add(buffer, traced);

        let growth = trace.bytes() - before;
        self.bytes += growth;
        self.sample
            .offer(growth as u64 * u64::from(one_in), self.budget_bytes as u64);
        while self.bytes > self.budget_bytes
            && let Some((since_ms, oldest)) = self.remove_oldest()
        {
            if now_ms - since_ms < MIN_KEPT_MS {
                oldest.report_forgotten(buffer);
            }
        }
        result
    }
}

/// A span or a log line, with the flags that it was served under.
pub struct Traced {
    pub point: Point,
    /// Whether it is a server's or a consumer's span.
    pub is_request: bool,
    pub is_server: bool,
    pub tags: Vec<Tag>,
    pub user: Option<u64>,
    /// Whether this span or log line also counts for the flags that were evaluated in other spans of its trace.
    pub inherits: bool,
    /// Whether this is the span of a whole request or job, which ends after the spans within it.
    pub is_outermost: bool,
}

impl Traced {
    /// Counts a span or a log line that is joined with no other.
    pub fn add_alone(self, buffer: &mut Buffer) -> Result<(), Dropped> {
        let mut write =
            |point: &Point| buffer.write_traced(point, &self.tags, self.user, Write::New);
        let request = self.is_request.then(|| write(&self.point.as_request()));
        request.unwrap_or(Ok(())).and(write(&self.point))
    }
}

pub fn has_flag(tags: &[Tag], flag: u64) -> bool {
    tags.iter().any(|tag| tag.flag.id == flag)
}

impl Trace {
    fn of(first: &Point) -> Self {
        Self {
            environment: Arc::clone(&first.shape.environment),
            tags: Vec::new(),
            user: None,
            points: Vec::new(),
            lacks_spans: false,
            lacks_logs: false,
            requests: 0,
            unfinished_ms: None,
            is_finished: false,
            request: None,
            one_in: 1,
            other_bytes: 0,
        }
    }

    /// Never decreases.
    fn bytes(&self) -> usize {
        INDEX_BYTES
            + size_of::<Self>()
            + self.tags.capacity() * size_of::<Tag>()
            + self.points.capacity() * size_of::<Point>()
            + self.other_bytes
    }

    fn report_forgotten(&self, buffer: &mut Buffer) {
        let environment = &self.environment;
        buffer.count(&environment.name, "traces_over_limit", 1);
        for tag in &self.tags {
            buffer.lose_for(environment, tag, Loss::TracesForgotten);
        }

        // It may have been waiting for any flag.
        if self.tags.is_empty() {
            buffer.lose(&environment.name, Loss::TracesForgotten, Affected::SPANS, 1);
        }
    }

    /// Reports the points that were not kept, and so do not count for a flag that has arrived after them.
    fn report_cut(&self, buffer: &mut Buffer, tag: &Served) {
        let environment = &self.environment;
        if self.lacks_spans {
            buffer.count(&environment.name, "traces_over_limit", 1);
            buffer.lose_for(environment, tag, Loss::LongTraces);
        }
        if self.lacks_logs {
            let affected = Affected::LOGS.of_flag(&tag.flag);
            buffer.count(&environment.name, "details_over_limit", 1);
            buffer.lose(&environment.name, Loss::LongTraces, affected, 1);
        }
    }

    /// Keeps a point for the flags that arrive later, if there is room.
    fn keep(&mut self, point: Point) {
        if !point.shape.is_span && self.points.len() >= MAX_POINTS_WITH_LOGS {
            self.lacks_logs = true;
        } else if self.points.len() >= MAX_POINTS_PER_TRACE {
            self.lacks_spans = true;
        } else {
            self.other_bytes += point.heap_bytes();
            self.points.reserve_exact(1);
            self.points.push(point);
        }
    }

    /// Adds the flags that the trace did not have.
    fn add_tags(&mut self, buffer: &mut Buffer, tags: &[Tag]) {
        let known = self.tags.len();
        for tag in tags {
            if has_flag(self.tags.get(..known).unwrap_or_default(), tag.flag.id) {
                continue;
            }
            if !has_room_for(&self.tags, tag) {
                buffer.count(&self.environment.name, "flags_over_limit", 1);
                buffer.lose_for(&self.environment, tag, Loss::FlagsPerRequest);
                continue;
            }
            self.report_cut(buffer, tag);
            if self.tags.len() == known {
                self.tags.reserve_exact(tags.len());
            }
            self.tags.push(Arc::clone(tag));

            // A tag with an account is not shared.
            self.other_bytes += tag.group.map_or(0, |_| size_of::<Served>() + 16);
        }
    }

    /// Adds a span or a log line to the guardrails' sums. A trace's spans arrive in any order, so this one may show
    /// that the request also used another flag, or took longer. What was already counted for the trace is then
    /// corrected.
    fn add(&mut self, buffer: &mut Buffer, traced: Traced) -> Result<(), Dropped> {
        let Traced {
            point,
            mut tags,
            user,
            inherits,
            is_server,
            ..
        } = traced;

        self.requests = self.requests.saturating_add(traced.is_request.into());
        if traced.is_request
            && self.requests > MAX_JOINED_REQUESTS
            && let Some(earlier) = self.request.take()
        {
            self.keep(earlier.point);
        }

        let known = self.tags.len();
        self.add_tags(buffer, &tags);
        let (old, new) = self.tags.split_at(known);
        let environment = &self.environment.name;

        self.is_finished |= traced.is_outermost;
        if !self.is_finished {
            let time_ms = *self.unfinished_ms.get_or_insert(point.time_ms);
            buffer.count_unfinished(environment, new, time_ms, 1.0);
        } else if let Some(time_ms) = self.unfinished_ms.take() {
            buffer.count_unfinished(environment, old, time_ms, -1.0);
        }

        let joined = match &self.request {
            _ if !traced.is_request => None,
            Some(request) => request.joined(&point, is_server),
            None => Some(Request {
                point: point.as_request(),
                is_server,
            }),
        };

        let mut result = Ok(());
        let is_changed =
            joined.is_some() || !new.is_empty() || (self.user.is_none() && user.is_some());
        if let Some(request) = self.request.as_ref().filter(|_| is_changed) {
            result = buffer.write_traced(&request.point, old, self.user, Write::Retraction);
        }

        self.user = self.user.or(user);
        for earlier in self.points.iter().filter(|_| !new.is_empty()) {
            let late = buffer.write_traced(earlier, new, self.user, Write::LateFlags);
            if late.is_err() {
                buffer.count(environment, "details_over_limit", 1);
            }
        }

        if let Some(request) = joined {
            self.other_bytes += request.point.heap_bytes();
            self.request = Some(request);
        }
        if let Some(request) = self.request.as_ref().filter(|_| is_changed) {
            let written = buffer.write_traced(&request.point, &self.tags, self.user, Write::New);
            result = result.and(written);
        }

        let counted = if inherits && tags.is_empty() {
            old
        } else {
            for tag in old.iter().filter(|_| inherits) {
                if !has_flag(&tags, tag.flag.id) {
                    tags.push(Arc::clone(tag));
                }
            }
            &tags
        };
        result = result.and(buffer.write_traced(&point, counted, user.or(self.user), Write::New));

        if inherits {
            self.keep(point);
        }
        result
    }
}
