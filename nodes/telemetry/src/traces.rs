//! Recent traces, so that a flag evaluated in one span counts for the trace's server span and its logs, in any order of arrival.

use std::collections::BTreeMap;

use crate::guarded::{Point, Tag};

/// Traces are kept for one to two of these.
const GENERATION_MS: i64 = 60_000;
/// Flags and points per generation.
const MAX_ITEMS: usize = 50_000;
const MAX_POINTS_PER_TRACE: usize = 64;
/// Exporters send a batch every five seconds, so traces that go sooner than this may be incomplete.
const MIN_KEPT_MS: i64 = 10_000;

#[derive(Default)]
pub struct Trace {
    pub tags: Vec<Tag>,
    pub user: Option<u64>,
    /// Each with the flags that it has counted for.
    pub points: Vec<(Point<'static>, Vec<String>)>,
}

#[derive(Default)]
pub struct Traces {
    recent: BTreeMap<u64, Trace>,
    older: BTreeMap<u64, Trace>,
    items: usize,
    started_ms: i64,
}

impl Traces {
    /// Starts a generation if it is due. Returns the number of traces that were forgotten too early.
    pub fn rotate(&mut self, now_ms: i64) -> u64 {
        let age_ms = now_ms - self.started_ms;
        if self.items < MAX_ITEMS && age_ms < GENERATION_MS {
            return 0;
        }
        let forgotten = std::mem::replace(&mut self.older, std::mem::take(&mut self.recent));
        (self.items, self.started_ms) = (0, now_ms);
        if age_ms < MIN_KEPT_MS { forgotten.len() as u64 } else { 0 }
    }

    /// A trace that is about to get this many more flags or points.
    pub fn get(&mut self, id: u64, items: usize) -> &mut Trace {
        self.items += items;
        self.older.get_mut(&id).unwrap_or_else(|| self.recent.entry(id).or_default())
    }
}

impl Trace {
    /// Keeps a point for flags that arrive later. Returns false if the trace has too many.
    pub fn keep(&mut self, point: Point<'static>, counted: &[Tag]) -> bool {
        let has_room = self.points.len() < MAX_POINTS_PER_TRACE;
        self.points.extend(has_room.then(|| (point, counted.iter().map(|tag| tag.flag.clone()).collect())));
        has_room
    }
}
