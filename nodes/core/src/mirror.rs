//! A relay's copy of one environment. It takes the place of the replicated state for evaluation and access control.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use featureops_proto::log::TokenRecord;
use featureops_proto::unix_ms;
use featureops_proto::v1::{RelayRules, RulesUpdate};

use crate::Core;
use crate::publish::user_sets::UserSets;

/// A node's heartbeats come every second.
const CONFIRMED_MS: u64 = 3_500;

#[derive(Default)]
pub(crate) struct Mirror {
    rules: ArcSwap<RelayRules>,
    sets: ArcSwap<UserSets>,
    /// The monotonic time until which the rules count as current.
    current_until_ms: AtomicU64,
}

impl Mirror {
    pub(crate) fn is_current(&self, monotonic_ms: u64) -> bool {
        monotonic_ms < self.current_until_ms.load(Ordering::Relaxed)
    }
}

/// Serves what a node has sent. The first call makes this process a relay.
pub fn apply(core: &Core, update: RulesUpdate) {
    let mirror = core.mirror.get_or_init(Mirror::default);
    let rules = update.rules.map(Arc::new);
    if let Some(rules) = &rules {
        mirror.rules.store(Arc::clone(rules));
        if let Some(environment) = &rules.environment {
            core.access.relayed.get_or_init(|| environment.name.clone());
        }
        let records = rules.callers.iter().filter_map(|caller| {
            let token = caller.token.as_ref()?;
            Some(TokenRecord {
                token: token.name.trim_start_matches("tokens/").to_owned(),
                key_id: token.key_id.clone(),
                secret_hash: caller.secret_hash.clone(),
                definition: Some(token.clone()),
                ..TokenRecord::default()
            })
        });

        core.access
            .publish_records(records.collect::<Vec<_>>().iter());
    }

    let held_sets = mirror.sets.load_full();
    if let Some(changes) = &update.sets {
        // Without sets, the relay asks nodes about lists, and gets all sets when it connects again.
        let sets = held_sets.updated(changes).unwrap_or_default();
        mirror.sets.store(Arc::new(sets));
    }

    let sets = mirror.sets.load();
    core.publisher.publish_mirror(
        &mirror.rules.load(),
        &sets,
        rules.is_some() || sets.lists_digest() != held_sets.lists_digest(),
        update.position,
        update.log_time.as_ref().map_or(0, unix_ms),
    );

    let until_ms = if update.current {
        core.clock.monotonic_ms() + CONFIRMED_MS
    } else {
        0
    };

    mirror.current_until_ms.store(until_ms, Ordering::Relaxed);
}

/// `None` on a node.
#[must_use]
pub fn rules(core: &Core) -> Option<Arc<RelayRules>> {
    core.mirror.get().map(|mirror| mirror.rules.load_full())
}

/// `None` on a node.
#[must_use]
pub fn user_sets(core: &Core) -> Option<Arc<UserSets>> {
    core.mirror.get().map(|mirror| mirror.sets.load_full())
}

/// Whether any flag reads attributes that only nodes can look up.
#[must_use]
pub fn has_enriched_flags(core: &Core) -> bool {
    core.mirror
        .get()
        .is_some_and(|mirror| !mirror.rules.load().enriched_flags.is_empty())
}
