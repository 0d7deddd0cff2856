//! Makes an environment's user sets from its lists and links, and works out what each client lacks.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use featureops_core::mirror;
use featureops_core::publish::publisher::Published;
use featureops_core::publish::registry::ExperimentEntry;
use featureops_core::publish::user_sets::{UserSet, UserSets};
use featureops_evaluation::flagd::extension::{links_name, list_name};
use featureops_proto::v1::UserSetsUpdate;
use featureops_state::client_hashes::{ClientHashes, MAX_SENT};
use featureops_state::{LinksVersion, Shards};
use parking_lot::Mutex;
use tonic::Status;

use crate::cache::Latest;
use crate::host::Host;

/// How often sign-ins reach the sets. A change of a list does so at once.
pub const REFRESH_MS: u64 = 500;
/// Many links are read less often: 200,000 once a second, and two million every ten seconds.
const HASHES_PER_MS: u64 = 200;
/// How often a source without client hashes is tried again.
const RETRY_MS: u64 = 2_000;
/// A client that connects again gets only the difference, if its sets are among this many recent ones.
const MAX_RECENT: usize = 64;
const MAX_RECENT_HASHES: usize = 4 * MAX_SENT;
/// Larger sets are compared off the event loop.
const MAX_INLINE_HASHES: usize = 50_000;
/// Hashes are uniform, so the first ones of a source are a random sample of it.
const SAMPLE: usize = 500;

/// Whose users a source has.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// By its id.
    Segment(String),
    /// By its number.
    Experiment(u32),
}

/// Why clients do not get a list or an experiment's links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// Some of its users were stored without a client hash.
    NoClientHashes,
    /// It does not fit beside the environment's smaller sets.
    TooLarge,
}

/// The unit hashes that sets are made of.
#[derive(Clone)]
enum Source {
    List(Shards),
    Links(Option<LinksVersion>),
}

impl Source {
    fn size(&self) -> usize {
        match self {
            Self::List(shards) => shards.iter().map(|shard| shard.len()).sum(),
            Self::Links(version) => version.as_ref().map_or(0, LinksVersion::size),
        }
    }
}

/// The sets of one source.
#[derive(Clone)]
struct Made {
    source: Source,
    sets: Result<Vec<(String, UserSet)>, Obstacle>,
    time_ms: u64,
}

impl Made {
    /// Whether these sets may still be sent for the source.
    fn stands_for(&self, source: &Source, now_ms: u64) -> bool {
        let age_ms = now_ms.saturating_sub(self.time_ms);
        let is_recent = age_ms < source.size() as u64 / HASHES_PER_MS;
        match (&self.source, source) {
            _ if self.sets.is_err() => age_ms < RETRY_MS,
            (Source::List(held), Source::List(latest)) => Arc::ptr_eq(held, latest),
            (Source::Links(held), Source::Links(latest)) => held == latest || is_recent,
            _ => false,
        }
    }
}

type MadeByOwner = BTreeMap<Owner, Made>;

/// The sets that a node has made and sent lately.
#[derive(Default)]
pub struct Store {
    /// By environment.
    latest: Latest<String, UserSets>,
    made: Mutex<BTreeMap<String, Arc<MadeByOwner>>>,
    /// With their digests, the oldest first.
    recent: Mutex<VecDeque<(u64, Arc<UserSets>)>>,
}

impl Store {
    fn find_recent(&self, wanted: u64) -> Option<Arc<UserSets>> {
        let recent = self.recent.lock();
        let found = recent.iter().find(|(digest, _)| *digest == wanted);
        found.map(|(_, sets)| Arc::clone(sets))
    }

    fn remember(&self, digest: u64, sets: &Arc<UserSets>) {
        let mut recent = self.recent.lock();
        if recent.iter().any(|(known, _)| *known == digest) {
            return;
        }
        recent.push_back((digest, Arc::clone(sets)));

        let distinct_hashes = |recent: &VecDeque<(u64, Arc<UserSets>)>| {
            let all = recent.iter().flat_map(|(_, sets)| sets.by_name.values());
            let sizes: BTreeMap<u64, usize> =
                all.map(|set| (set.digest(), set.hashes().len())).collect();
            sizes.values().sum::<usize>()
        };
        while recent.len() > MAX_RECENT || distinct_hashes(&recent) > MAX_RECENT_HASHES {
            recent.pop_front();
        }
    }
}

/// The environment's sources, the smallest first, and the client hashes of their users.
fn sources(
    host: &Host,
    published: &Published,
    environment: &str,
) -> (Vec<(Owner, Source)>, ClientHashes) {
    let (lists, client_hashes) = host
        .replica
        .read(|state| (state.used_lists(environment), state.client_hashes()));
    let lists = lists
        .into_iter()
        .map(|(segment, shards)| (Owner::Segment(segment), Source::List(shards)));

    let identities = published.registry.intake().identities();
    let is_served = |experiment: &&ExperimentEntry| {
        let flag = published.snapshot.get(environment, &experiment.flag);
        flag.is_some_and(|flag| !flag.is_archived() && flag.experiment() == Some(experiment.number))
    };
    let experiments = published.registry.experiments_in(environment);
    let links = experiments.filter(is_served).map(|experiment| {
        let version = identities.links_version(experiment.number);
        (Owner::Experiment(experiment.number), Source::Links(version))
    });

    let mut all = Vec::from_iter(lists.chain(links));
    all.sort_by_cached_key(|(_, source)| source.size());
    (all, client_hashes)
}

/// One set for a list, and one for each arm of an experiment. `None` if a user has no client hash.
fn sets_of(
    published: &Published,
    environment: &str,
    owner: &Owner,
    source: &Source,
    client_hashes: &ClientHashes,
) -> Option<Vec<(String, UserSet)>> {
    match (owner, source) {
        (Owner::Segment(segment), Source::List(shards)) => {
            let units = shards.iter().flat_map(|shard| shard.iter());
            let hashes: Option<Vec<u64>> = units.map(|unit| client_hashes.get(*unit)).collect();
            Some(vec![(
                list_name(environment, segment),
                UserSet::new(hashes?),
            )])
        }
        (Owner::Experiment(number), _) => {
            let registry = &published.registry;
            let mut by_arm = vec![Vec::new(); registry.experiment_by_number(*number)?.arms.len()];
            for (id, arm) in registry.intake().identities().linked_arms(*number) {
                by_arm
                    .get_mut(usize::from(arm))?
                    .push(client_hashes.get(id)?);
            }

            let named =
                |(arm, hashes)| (links_name(environment, *number, arm), UserSet::new(hashes));
            Some(by_arm.into_iter().enumerate().map(named).collect())
        }
        (Owner::Segment(_), Source::Links(_)) => None,
    }
}

/// Makes the sets of the sources that have changed, as far as the environment has room for them.
async fn make(host: &Arc<Host>, environment: &str) -> Result<Arc<MadeByOwner>, Status> {
    let store = &host.fronts.documents.user_sets;
    let earlier = store.made.lock().get(environment).cloned();
    let earlier = earlier.unwrap_or_default();
    let published = Arc::clone(&host.publisher.load());
    let (sources, client_hashes) = sources(host, &published, environment);
    let now_ms = host.clock.monotonic_ms();

    let is_kept = |(owner, source): &(Owner, Source)| {
        let made = earlier.get(owner);
        made.is_some_and(|made| made.stands_for(source, now_ms))
    };
    if sources.len() == earlier.len() && sources.iter().all(is_kept) {
        return Ok(earlier);
    }

    let id = environment.to_owned();
    let make_changed = move || {
        let mut room = MAX_SENT;
        let mut all = MadeByOwner::new();
        for (owner, source) in sources {
            let size = source.size();
            let kept = earlier
                .get(&owner)
                .filter(|made| size <= room && made.stands_for(&source, now_ms));
            let made = kept.cloned().unwrap_or_else(|| Made {
                sets: match size <= room {
                    true => sets_of(&published, &id, &owner, &source, &client_hashes)
                        .ok_or(Obstacle::NoClientHashes),
                    false => Err(Obstacle::TooLarge),
                },
                source,
                time_ms: now_ms,
            });

            if made.sets.is_ok() {
                room -= size;
            }
            all.insert(owner, made);
        }
        all
    };

    let made = Arc::new(host.beside(make_changed).await?);
    let mut by_environment = store.made.lock();
    by_environment.insert(environment.to_owned(), Arc::clone(&made));
    Ok(made)
}

/// The environment's sets. A relay has those that its node sent.
pub(crate) async fn current(host: &Arc<Host>, environment: &str) -> Result<Arc<UserSets>, Status> {
    if let Some(sets) = mirror::user_sets(host) {
        return Ok(sets);
    }
    let sets = async {
        let made = make(host, environment).await?;
        let sent = made.values().flat_map(|made| made.sets.iter().flatten());
        Ok(UserSets {
            key: host.unit_key.get().map(|key| key.client_key()),
            by_name: sent.cloned().collect(),
        })
    };

    // Both terms only rise, so the sum changes when either does.
    let revision =
        host.publisher.load().registry.revision() + host.clock.monotonic_ms() / REFRESH_MS;
    let store = &host.fronts.documents.user_sets;
    store
        .latest
        .get(&environment.to_owned(), revision, sets)
        .await
}

/// The lists and links that clients cannot receive, by environment.
///
/// Every scrape of the metrics asks this, so it reads only a sample of each source. Once a client has asked for the
/// sets, it also knows what making them found.
#[must_use]
pub fn unsent(host: &Host) -> Vec<(String, Owner, Obstacle)> {
    let published = Arc::clone(&host.publisher.load());
    let identities = published.registry.intake().identities();
    let store = &host.fronts.documents.user_sets;
    let now_ms = host.clock.monotonic_ms();
    let mut found = Vec::new();
    for environment in published.snapshot.environments() {
        let (sources, client_hashes) = sources(host, &published, environment);
        let made = store.made.lock().get(environment).cloned();
        let mut room = MAX_SENT;
        for (owner, source) in sources {
            let sample: Vec<u64> = match (&owner, &source) {
                (_, Source::List(shards)) => {
                    let units = shards.iter().flat_map(|shard| shard.iter().copied());
                    units.take(SAMPLE).collect()
                }
                (Owner::Experiment(number), _) => {
                    let linked = identities.linked_arms(*number);
                    linked.take(SAMPLE).map(|(id, _)| id).collect()
                }
                (Owner::Segment(_), Source::Links(_)) => Vec::new(),
            };

            let has_failed_lately = made
                .as_ref()
                .and_then(|made| made.get(&owner))
                .is_some_and(|made| made.sets.is_err() && now_ms < made.time_ms + 2 * RETRY_MS);
            let is_complete =
                !has_failed_lately && sample.iter().all(|id| client_hashes.get(*id).is_some());

            match room.checked_sub(source.size()) {
                Some(left) if is_complete => room = left,
                Some(_) => found.push((environment.to_owned(), owner, Obstacle::NoClientHashes)),
                None => found.push((environment.to_owned(), owner, Obstacle::TooLarge)),
            }
        }
    }
    found
}

/// One client of the sets.
pub(crate) struct Receiver {
    /// Of the sets that the client holds. 0: it holds none.
    digest: u64,
    /// `None` until the client has connected.
    held: Option<Arc<UserSets>>,
}

impl Receiver {
    pub(crate) const fn new(digest: u64) -> Self {
        Self { digest, held: None }
    }

    pub(crate) const fn digest(&self) -> u64 {
        self.digest
    }

    /// What brings the client to these sets. `None` if it has them.
    pub(crate) async fn update(
        &mut self,
        host: &Host,
        sets: Arc<UserSets>,
    ) -> Result<Option<UserSetsUpdate>, Status> {
        let store = &host.fronts.documents.user_sets;
        let held_digest = std::mem::replace(&mut self.digest, sets.digest());
        let held = self.held.replace(Arc::clone(&sets));
        let held = held.or_else(|| store.find_recent(held_digest));
        store.remember(self.digest, &sets);
        if held_digest == self.digest {
            return Ok(None);
        }

        let hashes: usize = sets.by_name.values().map(|set| set.hashes().len()).sum();
        let compare = move || Some(sets.update_from(&held.unwrap_or_default()));
        if hashes <= MAX_INLINE_HASHES {
            return Ok(compare());
        }
        host.beside(compare).await
    }
}
