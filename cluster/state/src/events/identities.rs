//! A read-only view of enrollments and links, so that a visitor who signs in keeps their variant.
//!
//! It shares its tables with the ledger. The small ones are taken with every publication. The rows are taken rarely, because the
//! ledger must then copy each page that it writes; the latest enrollments cover the time in between.

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_proto::log::ExperimentRecord;

use crate::State;
use crate::apply::linking::Units;
use crate::experiments::enrollment_close_ms;
use crate::experiments::holdout_slots::HoldoutSlots;
use crate::experiments::layers::is_live;
use crate::experiments::optimizer::follow_up_end_ms;
use crate::hash_table::HashTable;
use crate::ledger::{Identity, Link, RECENT_ENROLLMENTS, Rows, key_of, shard_of};

const ROWS_REFRESH_MS: i64 = 30_000;
/// Beyond this many links, a copied shard is large, so they are taken only when log time moves.
const FEW_LINKS: usize = 1 << 16;

#[derive(Debug)]
struct EnrolledRows {
    shards: Vec<Rows>,
    /// Generation, erasures, and whether enrollment is closed.
    version: (usize, u64, bool),
    users: u64,
    taken_ms: i64,
}

#[derive(Debug)]
struct View {
    rows: Arc<EnrolledRows>,
    identity: Identity,
    /// Rows up to this minute were moved by a person or a step-down.
    override_minute: u32,
    taken_ms: i64,
}

impl View {
    /// `Some(None)`: the unit is enrolled, but its first arm no longer holds.
    fn enrolled(&self, unit: u64) -> Option<Option<u16>> {
        match self
            .rows
            .shards
            .get(shard_of(unit))
            .and_then(|rows| rows.get(key_of(unit)))
        {
            Some(row) => Some((row.minute > self.override_minute).then_some(row.arm.into())),
            None => self
                .identity
                .recent
                .get(unit)
                .map(|enrollment| Some(enrollment.arm.into())),
        }
    }
}

/// Equal to an earlier one for as long as an experiment's linked ids and their arms are unchanged.
#[derive(Debug, Clone)]
pub struct LinksVersion {
    links: HashTable<Link>,
    rows: (usize, u64, bool),
    override_minute: u32,
}

impl LinksVersion {
    /// At least the number of linked ids.
    #[must_use]
    pub fn size(&self) -> usize {
        self.links.len()
    }
}

impl PartialEq for LinksVersion {
    fn eq(&self, other: &Self) -> bool {
        self.links.is_same(&other.links)
            && self.rows == other.rows
            && self.override_minute == other.override_minute
    }
}

/// The running experiments that follow links or have closed their enrollment. Clones share everything.
#[derive(Debug, Clone, Default)]
pub struct Identities {
    views: Arc<BTreeMap<u32, Arc<View>>>,
    /// For an experiment in a layer: all experiments of that layer.
    layers: Arc<BTreeMap<u32, Arc<[Occupant]>>>,
    holdout_slots: HoldoutSlots,
}

#[derive(Debug, Clone, Copy)]
struct Occupant {
    experiment: u32,
    generation: u32,
    follows_sign_in: bool,
}

impl Identities {
    #[must_use]
    pub fn covers(&self, experiment: u32) -> bool {
        self.views.contains_key(&experiment)
    }

    #[must_use]
    pub fn has_links(&self, experiment: u32) -> bool {
        self.views
            .get(&experiment)
            .is_some_and(|view| !view.identity.links.is_empty())
    }

    #[must_use]
    pub fn is_enrolled(&self, experiment: u32, unit_hash: u64) -> bool {
        self.views
            .get(&experiment)
            .is_some_and(|view| view.enrolled(unit_hash).is_some())
    }

    /// Whether the id counts for another unit than itself.
    #[must_use]
    pub fn is_linked(&self, experiment: u32, hash: u64) -> bool {
        self.linked(experiment, hash).is_some()
    }

    /// The arm of the other unit that an id counts for.
    #[must_use]
    pub fn linked_arm(&self, experiment: u32, hash: u64) -> Option<u16> {
        self.views
            .get(&experiment)?
            .enrolled(self.linked(experiment, hash)?)?
    }

    /// `None` for an experiment that follows no links.
    #[must_use]
    pub fn links_version(&self, experiment: u32) -> Option<LinksVersion> {
        self.views.get(&experiment).map(|view| LinksVersion {
            links: view.identity.links.clone(),
            rows: view.rows.version,
            override_minute: view.override_minute,
        })
    }

    /// Every id that has a [`Self::linked_arm`], with that arm.
    pub fn linked_arms(&self, experiment: u32) -> impl Iterator<Item = (u64, u16)> {
        self.views.get(&experiment).into_iter().flat_map(|view| {
            view.identity.links.iter().filter_map(|(id, link)| {
                let unit = link.unit().filter(|unit| *unit != id)?;
                Some((id, view.enrolled(unit)??))
            })
        })
    }

    /// The number and generation of the other experiments in its layer, whose users it must not take. Two experiments that
    /// started below feature level 6 ignore each other.
    pub fn neighbors(&self, experiment: u32) -> impl Iterator<Item = (u32, u32)> {
        let all = self.layers.get(&experiment).map_or(&[][..], AsRef::as_ref);
        let follows = all
            .iter()
            .any(|occupant| occupant.experiment == experiment && occupant.follows_sign_in);
        all.iter()
            .filter(move |other| {
                other.experiment != experiment && (follows || other.follows_sign_in)
            })
            .map(|other| (other.experiment, other.generation))
    }

    /// Where the user first fell in the holdout.
    #[must_use]
    pub fn holdout_slot(&self, environment: &str, holdout: &str, hash: u64) -> Option<u16> {
        self.holdout_slots.get(environment, holdout, hash)
    }

    fn linked(&self, experiment: u32, hash: u64) -> Option<u64> {
        self.views
            .get(&experiment)?
            .identity
            .links
            .get(hash)
            .and_then(Link::unit)
            .filter(|unit| *unit != hash)
    }

    pub fn refresh(&mut self, state: &State) {
        let live = || {
            state
                .unarchived_experiments()
                .filter(|record| is_live(record))
        };
        let is_needed = |record: &&ExperimentRecord| {
            Units::of(record) == Units::Links || enrollment_close_ms(record).is_some()
        };
        let views = live()
            .filter(is_needed)
            .filter_map(|record| Some((record.number, self.refreshed(state, record)?)));
        self.views = Arc::new(views.collect());
        self.layers = Arc::new(by_layer(live()));
        self.holdout_slots = state.holdout_slots.clone();
    }

    fn refreshed(&self, state: &State, record: &ExperimentRecord) -> Option<Arc<View>> {
        let ledger = state.ledgers.get(&record.number)?;
        let now_ms = state.log_time_ms();
        let version = (
            record.generations.len(),
            state.erasures.count,
            enrollment_close_ms(record).is_some(),
        );

        let override_minute = record
            .optimizer
            .as_ref()?
            .override_minute
            .saturating_sub(ledger.base_minute);

        let held = self.views.get(&record.number).filter(|held| {
            let behind = ledger.rows.abs_diff(held.rows.users);
            held.rows.version == version
                && held.override_minute == override_minute
                && behind < RECENT_ENROLLMENTS as u64 / 2
                && (behind == 0 || now_ms - held.rows.taken_ms < ROWS_REFRESH_MS)
        });

        let identity = &ledger.identity;
        let links = &ledger.identity.links;
        if let Some(held) = held.filter(|held| {
            held.identity.links.is_same(links)
                && held.identity.recent.young.is_same(&identity.recent.young)
                || links.len() > FEW_LINKS && held.taken_ms == now_ms
        }) {
            return Some(Arc::clone(held));
        }

        let take_rows = || {
            let shards = ledger
                .shards
                .iter()
                .map(|shard| shard.rows.clone())
                .collect();

            Arc::new(EnrolledRows {
                shards,
                version,
                users: ledger.rows,
                taken_ms: now_ms,
            })
        };

        let rows = held.map_or_else(take_rows, |held| Arc::clone(&held.rows));
        Some(Arc::new(View {
            rows,
            identity: identity.clone(),
            override_minute,
            taken_ms: now_ms,
        }))
    }
}

fn by_layer<'a>(
    live: impl Iterator<Item = &'a ExperimentRecord>,
) -> BTreeMap<u32, Arc<[Occupant]>> {
    let mut layers = BTreeMap::<_, Vec<Occupant>>::new();
    for record in live {
        if let Some(definition) = record
            .definition
            .as_ref()
            .filter(|definition| !definition.layer.is_empty())
        {
            layers
                .entry((&record.environment, &definition.layer))
                .or_default()
                .push(Occupant {
                    experiment: record.number,
                    generation: record.generations.len() as u32,
                    follows_sign_in: record.follows_sign_in,
                });
        }
    }

    let mut all = BTreeMap::new();
    for layer in layers.into_values().map(Arc::<[Occupant]>::from) {
        all.extend(
            layer
                .iter()
                .map(|occupant| (occupant.experiment, Arc::clone(&layer))),
        );
    }

    all
}

impl State {
    /// A bucket that stands in for that of a unit whose key is not at hand: one that serves the arm it enrolled in.
    #[must_use]
    pub fn bucket_in_first_arm(&self, experiment: u32, unit: u64) -> Option<u16> {
        let runs = &self.experiments.get(&experiment)?.runs;
        let row = self.ledgers.get(&experiment)?.row(unit)?;
        let before = runs.iter().take_while(|run| run.arm != u32::from(row.arm));
        Some(
            before
                .map(|run| run.length)
                .sum::<u32>()
                .min(crate::BUCKETS - 1) as u16,
        )
    }

    /// At most so many users of the running phase count for a variant that a segment's list or an override has taken from them.
    /// `hash` turns a targeting key into a user's hash.
    #[must_use]
    pub fn departed_users(&self, experiment: u32, hash: impl Fn(&str) -> u64) -> Option<u64> {
        let record = self.experiments.get(&experiment)?;
        if !is_live(record) || follow_up_end_ms(record).is_some() {
            return None;
        }
        let definition = record.definition.as_ref()?;
        let ledger = self.ledgers.get(&experiment)?;
        let flag = self.flag_record(&record.environment, &definition.flag)?;

        let counts_for = |user: &str| {
            let row = ledger.row(self.unit_in(experiment, hash(user), 0, None))?;
            definition.arms.get(usize::from(row.arm))
        };
        let overrides = flag.definition.iter().flat_map(|flag| &flag.forced);
        let overridden = overrides
            .filter(|(user, variant)| counts_for(user).is_some_and(|arm| arm.variant != **variant))
            .count();
        let relisted = record.optimizer.as_ref()?.relisted_users;

        Some(relisted + overridden as u64)
    }

    /// The unit that an event of this user counts for. `group` is the hash of the experiment's attribute, if the event has it.
    #[must_use]
    pub fn unit_in(&self, experiment: u32, user: u64, anonymous: u64, group: Option<u64>) -> u64 {
        let found = || {
            let ids = Units::of(self.experiments.get(&experiment)?).ids(user, anonymous, |_| group);
            Some(self.ledgers.get(&experiment)?.unit_of(ids).hash)
        };
        found().unwrap_or(user)
    }
}
