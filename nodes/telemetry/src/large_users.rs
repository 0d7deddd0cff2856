//! Counts a guarded variant's users, and finds those who send a large part of its requests, so that a hold can name them.

use featureops_state::guards::USERS;

use crate::labels::IdMap;

/// Misra and Gries's summary keeps every user with more than one in this many requests.
const COUNTERS: usize = 32;
const MAX_VARIANTS: usize = 2_000;
/// Requests are reported this many at a time, for a user who has at least one in this many.
pub const BATCH: u32 = 20;
/// A summary starts again after this many requests.
const MAX_REQUESTS: u32 = 4_000;

#[derive(Default)]
struct Variant {
    requests: u32,
    users: Vec<(u64, u32)>,
    /// HyperLogLog registers, and the hour that they are of.
    ranks: Vec<u8>,
    hour: i64,
}

#[derive(Default)]
pub struct LargeUsers(IdMap<Variant>);

impl LargeUsers {
    fn of(&mut self, variant: u64) -> &mut Variant {
        if self.0.len() >= MAX_VARIANTS && !self.0.contains_key(&variant) {
            self.0.clear();
        }
        self.0.entry(variant).or_default()
    }

    /// Returns the registers if the user has changed them.
    pub fn add_distinct(&mut self, variant: u64, user: u64, hour: i64) -> Option<Vec<f64>> {
        let variant_summary = self.of(variant);
        let rank = (user >> 8).trailing_zeros() as u8 + 1;
        if variant_summary.hour != hour || variant_summary.ranks.is_empty() {
            variant_summary.ranks = vec![0; USERS.columns.len()];
            variant_summary.hour = hour;
        }
        *variant_summary
            .ranks
            .get_mut(user as usize % USERS.columns.len())
            .filter(|old| **old < rank)? = rank;
        Some(
            variant_summary
                .ranks
                .iter()
                .copied()
                .map(f64::from)
                .collect(),
        )
    }

    /// Counts a request, and says whether it completes a batch of a large user.
    pub fn count(&mut self, variant: u64, user: u64) -> bool {
        let Variant {
            requests, users, ..
        } = self.of(variant);
        if *requests >= MAX_REQUESTS {
            (*requests, *users) = Default::default();
        }
        *requests += 1;
        if let Some((_, count)) = users.iter_mut().find(|(known, _)| *known == user) {
            *count += 1;
            return count.is_multiple_of(BATCH) && *count * BATCH >= *requests;
        }
        if users.len() < COUNTERS {
            users.push((user, 1));
        } else {
            users.retain_mut(|(_, count)| {
                *count -= 1;
                *count > 0
            });
        }
        false
    }
}
