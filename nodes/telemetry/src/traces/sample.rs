//! Chooses the share of traces that the memory budget can keep.
//!
//! A trace is kept if the hash of its id is in the lowest `1 / one_in` of its range. So the choice knows nothing of variants or
//! outcomes, and a thinner sample is part of every thicker one.

use std::collections::VecDeque;

use super::MAX_KEPT_MS;

/// The sample is chosen so that traces can stay for this long.
const WANTED_SECONDS: i64 = 30;
/// Exporters send in bursts this far apart, so a shorter time tells no rate.
const RATE_SECONDS: i64 = 5;
const MAX_ONE_IN: u32 = 1 << 20;

pub fn is_in_sample(trace: u64, one_in: u32) -> bool {
    one_in <= 1 || trace <= u64::MAX / u64::from(one_in)
}

#[derive(Clone, Copy)]
struct Second {
    at: i64,
    /// The bytes that keeping every trace would have taken.
    offered: u64,
    /// What the traffic called for.
    wanted: u32,
    /// What was in force. It is the thinnest sample that was wanted lately, so that it does not follow every burst.
    one_in: u32,
    /// What was in force when the second began.
    first_one_in: u32,
}

#[derive(Default)]
pub struct Sample {
    /// Newest first.
    seconds: VecDeque<Second>,
    /// The bytes offered within [`WANTED_SECONDS`], and within [`RATE_SECONDS`].
    demand: u64,
    latest_demand: u64,
}

impl Sample {
    fn since(&self, at: i64) -> impl Iterator<Item = &Second> {
        self.seconds
            .iter()
            .take_while(move |second| second.at >= at)
    }

    pub fn advance(&mut self, now_ms: i64) {
        let at = now_ms / 1_000;
        if self.seconds.front().is_some_and(|second| second.at >= at) {
            return;
        }
        let within = |seconds: i64| self.since(at + 1 - seconds);
        let offered = |seconds| within(seconds).map(|second| second.offered).sum::<u64>();
        let demand = offered(WANTED_SECONDS);
        let latest_demand = offered(RATE_SECONDS);
        let one_in = within(WANTED_SECONDS).map(|second| second.wanted).max();
        let kept = within(MAX_KEPT_MS / 1_000 + 2).count();

        self.demand = demand;
        self.latest_demand = latest_demand;
        self.seconds.truncate(kept);
        self.seconds.push_front(Second {
            at,
            offered: 0,
            wanted: 1,
            one_in: one_in.unwrap_or(1),
            first_one_in: one_in.unwrap_or(1),
        });
    }

    /// Notes what kept traces have taken, times the traces that they stand for.
    ///
    /// Nothing is left out until half the budget is used. From then on, the present rate may fill three quarters of it.
    pub fn offer(&mut self, bytes: u64, budget: u64) {
        let Some(second) = self.seconds.front_mut() else {
            return;
        };
        second.offered += bytes;
        self.demand += bytes;
        self.latest_demand += bytes;
        if self.demand > budget / 2 {
            let expected = self.latest_demand * (WANTED_SECONDS / RATE_SECONDS).unsigned_abs();
            let wanted = expected.max(self.demand).div_ceil((budget / 4 * 3).max(1));
            second.wanted = second.wanted.max(wanted.min(MAX_ONE_IN.into()) as u32);
            second.one_in = second.one_in.max(second.wanted);
        }
    }

    pub fn one_in(&self) -> u32 {
        self.seconds.front().map_or(1, |second| second.one_in)
    }

    /// The thinnest sample since a time. A trace that began then, and that was left out at first, is left out by it too.
    pub fn thinnest_since(&self, time_ms: i64) -> u32 {
        let samples = self.since(time_ms / 1_000).map(|second| second.one_in);
        samples.fold(self.one_in(), u32::max)
    }

    /// The thickest sample since a time. It includes every trace that was kept since.
    pub fn thickest_since(&self, time_ms: i64) -> u32 {
        let samples = self
            .since(time_ms / 1_000)
            .map(|second| second.first_one_in);
        samples.fold(self.one_in(), u32::min)
    }
}
