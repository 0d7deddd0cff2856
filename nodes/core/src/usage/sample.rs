//! A sample of evaluation contexts per environment. It stays in this node's memory.
//!
//! Each day keeps the users with the smallest hashes, so frequent visitors are no more likely to be in it than others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use arc_swap::ArcSwap;
use featureops_evaluation::{Context, TARGETING_KEY_ATTRIBUTE};
use featureops_proto::v1::{ContextSample, SeenAttribute};
use featureops_state::learning::DAY_MS;
use parking_lot::Mutex;
use prost::Message as _;
use prost_types::value::Kind;
use prost_types::{Struct, Value};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::attributes::Names;
use super::day_of;
use super::distinct::{self, Registers};
use crate::concurrent::RecentHashes;
use crate::publish::view::View;
use crate::replication::replica::Replica;
use crate::store::AggregateWriter;

/// Gives shares a standard error of at most 0.55 points.
const MAX_USERS: usize = 8_192;
const MAX_ENVIRONMENTS: usize = 16;
const MAX_CONTEXT_BYTES: usize = 1_024;
/// A user who requests more flags counts as a user of all flags.
const MAX_FLAGS_PER_USER: usize = 128;
const SEEN_SLOTS: usize = 1 << 15;
const DEFAULT_ATTRIBUTES: [&str; 12] = [
    "country",
    "region",
    "locale",
    "language",
    "plan",
    "tier",
    "platform",
    "device",
    "os",
    "browser",
    "version",
    "appVersion",
];

struct User {
    /// The hash by which an erasure names the user.
    unit: u64,
    /// An encoded `Struct`.
    context: Arc<[u8]>,
    /// Hashes of the requested keys. `None` stands for all flags.
    flags: Option<Vec<u32>>,
}

struct Day {
    day: i64,
    attributes: Vec<String>,
    /// Users with a larger hash are not sampled.
    threshold: AtomicU64,
    /// A lossy set of recorded (user, flag) pairs, which spares repeated requests the lock.
    seen: RecentHashes,
    users: Mutex<BTreeMap<u64, User>>,
    registers: Registers,
    names: Mutex<Names>,
}

impl Day {
    fn new(day: i64, attributes: Vec<String>) -> Arc<Self> {
        Arc::new(Self {
            day,
            attributes,
            threshold: AtomicU64::new(u64::MAX),
            seen: RecentHashes::new(SEEN_SLOTS),
            users: Mutex::default(),
            registers: Registers::new(),
            names: Mutex::default(),
        })
    }

    fn offer(&self, hash: u64, flag: Option<&str>, context: &Context<'_>, unit: impl FnOnce() -> u64) {
        self.registers.add(hash);
        if hash > self.threshold.load(Relaxed) {
            return;
        }
        let flag = flag.map(flag_hash);
        let pair = hash ^ u64::from(flag.unwrap_or(0));
        if self.seen.contains(pair) {
            return;
        }
        // An evaluation never waits. The user is offered again with the next request.
        let Some(mut users) = self.users.try_lock() else { return };
        self.seen.insert(pair);
        let user = users.entry(hash).or_insert_with(|| User {
            unit: unit(),
            context: Arc::default(),
            flags: Some(Vec::new()),
        });
        match (&mut user.flags, flag) {
            (None, _) => return,
            (Some(flags), Some(flag)) if flags.contains(&flag) => return,
            (Some(flags), Some(flag)) if flags.len() < MAX_FLAGS_PER_USER => flags.push(flag),
            (flags, _) => *flags = None,
        }
        if let Some((mut names, sent)) = self.names.try_lock().zip(context.sent()) {
            names.add("", sent);
        }
        // Different services send different attributes of the same user.
        let mut kept = Struct::decode(&*user.context).unwrap_or_default();
        kept.fields.insert(TARGETING_KEY_ATTRIBUTE.to_owned(), context.unit().unwrap_or_default().into());
        for path in &self.attributes {
            let mut parts = path.split('.');
            let value = parts.next().and_then(|first| descend(context.attribute(first)?, parts));
            if let Some(value) =
                value.filter(|value| kept.encoded_len() + value.encoded_len() <= MAX_CONTEXT_BYTES)
            {
                insert(&mut kept, path, value);
            }
        }
        user.context = kept.encode_to_vec().into();
        if users.len() > MAX_USERS
            && let Some((largest, _)) = users.pop_last()
        {
            self.threshold.fetch_min(largest - 1, Relaxed);
        }
    }

    /// How many users this node has seen.
    fn population(&self) -> f64 {
        self.users.lock().len() as f64 * (u64::MAX as f64 / self.threshold.load(Relaxed) as f64)
    }
}

fn flag_hash(key: &str) -> u32 {
    xxh3_64(key.as_bytes()) as u32
}

fn descend<'a, 'p>(value: &'a Value, mut parts: impl Iterator<Item = &'p str>) -> Option<&'a Value> {
    parts.try_fold(value, |value, part| match &value.kind {
        Some(Kind::StructValue(object)) => object.fields.get(part),
        _ => None,
    })
}

/// The value at a dotted path.
pub fn attribute<'a>(context: &'a Struct, path: &str) -> Option<&'a Value> {
    let mut parts = path.split('.');
    descend(context.fields.get(parts.next()?)?, parts)
}

pub fn insert(object: &mut Struct, path: &str, value: &Value) {
    let Some((first, rest)) = path.split_once('.') else {
        object.fields.insert(path.to_owned(), value.clone());
        return;
    };
    let inner =
        object.fields.entry(first.to_owned()).or_insert_with(|| Kind::StructValue(Struct::default()).into());
    if let Some(Kind::StructValue(inner)) = &mut inner.kind {
        insert(inner, rest, value);
    }
}

#[derive(Clone, Default)]
struct Environments {
    settings: BTreeMap<String, ContextSample>,
    today: BTreeMap<String, Arc<Day>>,
    yesterday: BTreeMap<String, Arc<Day>>,
}

impl Environments {
    fn settings(&self, environment: &str) -> ContextSample {
        self.settings.get(environment).cloned().unwrap_or_else(|| ContextSample {
            attributes: DEFAULT_ATTRIBUTES.map(String::from).into(),
            ..ContextSample::default()
        })
    }

    fn can_start(&self, environment: &str) -> bool {
        self.today.len() < MAX_ENVIRONMENTS && self.settings.get(environment).is_none_or(|set| !set.disabled)
    }

    fn days(&self) -> impl Iterator<Item = (&String, &Arc<Day>)> {
        self.today.iter().chain(&self.yesterday)
    }

    fn busier_day(&self, environment: &str) -> Option<&Arc<Day>> {
        let days = self.yesterday.get(environment).into_iter().chain(self.today.get(environment));
        days.max_by(|a, b| a.population().total_cmp(&b.population()))
    }
}

/// The sampled users of one flag.
#[derive(Default)]
pub struct Audience {
    pub contexts: Vec<Struct>,
    /// Over all nodes.
    pub daily_users: u64,
    /// The relative standard error of `daily_users`.
    pub error: f64,
    /// Nobody in the sample requested the flag, so these are all users of the environment.
    pub whole_environment: bool,
}

/// The samples of all environments.
#[derive(Default)]
pub struct Samples(ArcSwap<Environments>);

impl Samples {
    pub(super) fn offer(&self, view: &View<'_>, flag: Option<&str>, context: &Context<'_>) {
        let unit = context.unit().filter(|unit| unit.len() <= MAX_CONTEXT_BYTES / 2);
        let (Some(unit), Some(key)) = (unit, view.host().unit_key.get()) else { return };
        let (environment, all) = (view.environment(), self.0.load());
        if let Some(day) = all.today.get(environment) {
            let hash = xxh3_64_with_seed(unit.as_bytes(), view.cluster_seed());
            day.offer(hash, flag, context, || key.hash(unit.as_bytes()));
        } else if all.can_start(environment) {
            self.0.rcu(|all| {
                let mut next = Environments::clone(all);
                if all.can_start(environment) {
                    let day = || Day::new(day_of(view.stamp_ms()), all.settings(environment).attributes);
                    next.today.entry(environment.to_owned()).or_insert_with(day);
                }
                next
            });
            self.offer(view, flag, context);
        }
    }

    /// Applies changed settings and the change of day.
    pub fn refresh(&self, replica: &Replica) {
        self.0.rcu(|all| {
            let (today, settings) = replica.read(|state| {
                let settings =
                    state.all_stored::<ContextSample>().map(|stored| (stored.environment, stored.value));
                (day_of(state.log_time_ms()), settings.collect())
            });
            let mut next = Environments { settings, ..Environments::default() };
            for (environment, day) in all.days() {
                if day.day >= today - 1 && next.settings(environment) == all.settings(environment) {
                    let days = if day.day < today { &mut next.yesterday } else { &mut next.today };
                    days.insert(environment.clone(), Arc::clone(day));
                }
            }
            next
        });
    }

    /// Removes an erased user, or all users after a snapshot that may contain erasures.
    pub(crate) fn forget(&self, unit: Option<u64>) {
        if let Some(unit) = unit {
            self.0.load().days().for_each(|(_, day)| day.users.lock().retain(|_, user| user.unit != unit));
        } else {
            self.0.rcu(|all| Environments { settings: all.settings.clone(), ..Environments::default() });
        }
    }

    pub(super) fn report_users(&self, writer: &mut AggregateWriter) {
        for (environment, day) in self.0.load().days() {
            for (block, ranks) in day.registers.take_changed() {
                writer.add(vec![environment.clone(), block.to_string()], day.day * DAY_MS, &ranks);
            }
        }
    }

    /// An environment's settings and the size of its sample.
    pub fn status(&self, environment: &str) -> ContextSample {
        let all = self.0.load();
        let sampled_users = all.busier_day(environment).map_or(0, |day| day.users.lock().len() as u64);
        ContextSample { sampled_users, ..all.settings(environment) }
    }

    /// The attributes that sampled users came with, and the frequent values of those that are kept.
    pub fn seen(&self, environment: &str) -> Vec<SeenAttribute> {
        let all = self.0.load_full();
        let Some(day) = all.busier_day(environment) else { return Vec::new() };
        let contexts: Vec<_> =
            day.users.lock().values().take(500).map(|user| Arc::clone(&user.context)).collect();
        let contexts: Vec<Struct> =
            contexts.iter().filter_map(|bytes| Struct::decode(&**bytes).ok()).collect();
        let names = day.names.lock().clone();
        names.describe(&contexts)
    }

    /// At most `limit` users of a flag.
    pub fn audience(&self, replica: &Replica, environment: &str, flag: &str, limit: usize) -> Audience {
        let users = replica.read(|state| distinct::daily_users(state, environment));
        let all = self.0.load_full();
        let Some(day) = all.busier_day(environment) else {
            return Audience {
                daily_users: users.round() as u64,
                error: distinct::ERROR,
                ..Audience::default()
            };
        };
        let flag = flag_hash(flag);
        let requested = |user: &User| user.flags.as_ref().is_none_or(|flags| flags.contains(&flag));
        let mut sample: Vec<_> =
            day.users.lock().values().map(|user| (requested(user), Arc::clone(&user.context))).collect();
        let (total, whole_environment) = (sample.len().max(1) as f64, sample.iter().all(|user| !user.0));
        sample.retain(|user| user.0 || whole_environment);
        let (users, share) = (users.max(total), sample.len() as f64 / total);
        let share_variance = (1.0 - share) * (1.0 - total / users) / sample.len().max(1) as f64;
        Audience {
            contexts: sample.iter().take(limit).filter_map(|user| Struct::decode(&*user.1).ok()).collect(),
            daily_users: (users * share).round() as u64,
            error: distinct::ERROR.hypot(share_variance.sqrt()).min(1.0),
            whole_environment,
        }
    }
}

#[cfg(test)]
mod tests {
    use featureops_text::json;
    use serde_json::json;

    use super::*;

    fn object(value: &serde_json::Value) -> Struct {
        json::object(value.as_object().unwrap().clone())
    }

    #[test]
    fn only_allowed_attributes_are_kept() {
        let day = Day::new(0, ["org.plan", "os", "large"].map(String::from).into());
        let first = json!({"targetingKey": "u", "email": "e", "org": {"plan": "pro", "name": "n"}});
        let second = json!({"targetingKey": "u", "os": "linux", "large": "x".repeat(2_000)});
        day.offer(1, Some("a"), &Context::new(&object(&first)), || 1);
        day.offer(1, Some("b"), &Context::new(&object(&second)), || 1);
        let kept = Struct::decode(&*day.users.lock()[&1].context).unwrap();
        assert_eq!(kept, object(&json!({"targetingKey": "u", "os": "linux", "org": {"plan": "pro"}})));
    }

    #[test]
    fn the_sample_is_bounded_and_does_not_favor_frequent_users() {
        let day = Day::new(0, Vec::new());
        for user in (0..40_000_u64).chain((0..100_000).map(|visit| visit % 4_000)) {
            day.offer(xxh3_64(&user.to_le_bytes()), None, &Context::empty(), || user);
        }
        assert!((day.population() / 40_000.0 - 1.0).abs() < 0.03);
        let users = day.users.lock();
        let frequent = users.values().filter(|user| user.unit < 4_000).count();
        assert_eq!(users.len(), MAX_USERS);
        assert!((frequent as f64 / MAX_USERS as f64 - 0.1).abs() < 0.01, "{frequent}");
    }
}
