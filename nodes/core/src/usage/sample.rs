//! A sample of evaluation contexts per environment. It is kept in this node's memory, and [`crate::gather`] merges
//! those of all nodes.
//!
//! Each day keeps the users with the smallest hashes, so frequent visitors are no more likely to be in it than others.
//! All environments share one budget of users. Past it, the largest samples shrink to one size.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use arc_swap::ArcSwap;
use featureops_evaluation::{Context, TARGETING_KEY_ATTRIBUTE};
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::{ContextSample, SeenAttribute};
use featureops_state::MAX_ENVIRONMENTS;
use parking_lot::Mutex;
use prost::Message as _;
use prost_types::value::Kind;
use prost_types::{Struct, Value};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::attributes::Names;
use super::day_of;
use super::distinct::Registers;
use super::requests::{Keyless, Requests, shared};
use super::rule_attributes::{ByEnvironment, RuleAttributes, covers};
use crate::concurrent::RecentHashes;
use crate::gather::messages::{SampledDay, SampledUser};
use crate::gather::{Gathered, Question};
use crate::publish::view::View;
use crate::replication::replica::Replica;
use crate::store::AggregateWriter;

/// Gives shares a standard error of at most 0.55 points.
pub(crate) const MAX_USERS: usize = 8_192;
/// The frequent values of an attribute are those among this many users.
pub const USERS_FOR_VALUES: usize = 500;
/// One day's users in an answer to another node. Two days must fit a message between nodes.
const MAX_ANSWER_BYTES: usize = 6 << 20;
/// The sampled users of one day, in all environments together.
const USER_BUDGET: usize = 16 * MAX_USERS;
/// The budget is divided again after this many new users, so the samples exceed it by about that many.
const USERS_BETWEEN_DIVISIONS: usize = 1_024;
const MAX_CONTEXT_BYTES: usize = 1_024;
/// A user who requests more flags counts as a user of all flags.
const MAX_FLAGS_PER_USER: usize = 1_024;
const MAX_RULE_ATTRIBUTES: usize = 32;
const KEYLESS_FIRST: u64 = 4_096;
const KEYLESS_ONE_IN: u64 = 64;
const SEEN_SLOTS_PER_USER: usize = 4;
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
    /// The user stands for all flags only because the list was full.
    has_too_many_flags: bool,
    /// With the attributes that are kept only because rules read them.
    requests: Requests,
}

struct Day {
    day: i64,
    attributes: Vec<String>,
    /// Only grows, so that a new rule does not restart the sample.
    rule_attributes: ArcSwap<Vec<String>>,
    rule_attribute_count: AtomicUsize,
    /// Users with a larger hash are not sampled.
    threshold: AtomicU64,
    /// A lossy set of recorded (user, flag) pairs, which spares repeated requests the lock.
    seen: RecentHashes,
    users: Mutex<BTreeMap<u64, User>>,
    registers: Registers,
    names: Mutex<Names>,
    keyless: Mutex<Keyless>,
    keyless_requests: AtomicU64,
}

impl Day {
    /// `environments` counts those that are sampled on this day, including this one. It only sizes a cache.
    fn new(day: i64, attributes: Vec<String>, environments: usize) -> Arc<Self> {
        let even_share = MAX_USERS.min(USER_BUDGET / environments);
        Arc::new(Self {
            day,
            attributes,
            rule_attributes: ArcSwap::default(),
            rule_attribute_count: AtomicUsize::new(0),
            threshold: AtomicU64::new(u64::MAX),
            seen: RecentHashes::new(SEEN_SLOTS_PER_USER * even_share),
            users: Mutex::default(),
            registers: Registers::new(),
            names: Mutex::default(),
            keyless: Mutex::default(),
            keyless_requests: AtomicU64::new(0),
        })
    }

    fn add_rule_attributes<'n>(&self, names: impl Iterator<Item = &'n String> + Clone) {
        self.rule_attributes.rcu(|known| {
            let new = names.clone().filter(|name| !known.contains(name));
            known
                .iter()
                .cloned()
                .chain(new.cloned())
                .take(MAX_RULE_ATTRIBUTES)
                .collect::<Vec<_>>()
        });
        self.rule_attribute_count
            .fetch_max(self.rule_attributes.load().len(), Relaxed);
    }

    fn offer(
        &self,
        hash: u64,
        flag: Option<&str>,
        context: &Context<'_>,
        unit: impl FnOnce() -> u64,
    ) {
        self.registers.add(hash);
        if hash > self.threshold.load(Relaxed) {
            return;
        }
        let flag = flag.map(flag_hash);
        let pair = hash
            ^ u64::from(flag.unwrap_or(0))
                .wrapping_add(self.rule_attribute_count.load(Relaxed) as u64);
        if self.seen.contains(pair) {
            return;
        }

        // An evaluation never waits. The user is offered again with the next request.
        let Some(mut users) = self.users.try_lock() else {
            return;
        };
        self.seen.insert(pair);
        let user = users.entry(hash).or_insert_with(|| User {
            unit: unit(),
            context: Arc::default(),
            flags: Some(Vec::new()),
            has_too_many_flags: false,
            requests: Requests::default(),
        });

        let count = self.rule_attribute_count.load(Relaxed);
        let requested_flag = flag.unwrap_or(0);
        // Flags beyond the limit share the context of requests for all flags.
        let has_room = user.requests.flag_count() < MAX_FLAGS_PER_USER;
        let recorded_flag = if has_room || user.requests.has(requested_flag, 0) {
            requested_flag
        } else {
            0
        };
        if !user.requests.has(recorded_flag, count) {
            user.requests
                .put(recorded_flag, count, self.as_sent(context));
        }

        match (&mut user.flags, flag) {
            (None, _) => return,
            (Some(flags), Some(flag)) if flags.contains(&flag) => return,
            (Some(flags), Some(flag)) if flags.len() < MAX_FLAGS_PER_USER => flags.push(flag),
            (flags, requested) => {
                *flags = None;
                user.has_too_many_flags = requested.is_some();
            }
        }

        if let Some((mut names, sent)) = self.names.try_lock().zip(context.sent()) {
            names.add("", sent);
        }

        // Different services send different attributes of the same user.
        let mut kept = Struct::decode(&*user.context).unwrap_or_default();
        kept.fields.insert(
            TARGETING_KEY_ATTRIBUTE.to_owned(),
            context.unit().unwrap_or_default().into(),
        );

        user.context = with_attributes(kept, &self.attributes, context);
        self.shrink(&mut users, MAX_USERS);
    }

    /// Drops the users with the largest hashes, so that the others remain a uniform sample.
    fn shrink(&self, users: &mut BTreeMap<u64, User>, size: usize) {
        while users.len() > size
            && let Some((largest, _)) = users.pop_last()
        {
            self.threshold.fetch_min(largest.saturating_sub(1), Relaxed);
        }
    }

    /// The listed attributes and those that rules read.
    fn as_sent(&self, context: &Context<'_>) -> Arc<[u8]> {
        with_attributes(
            Struct::default(),
            &[self.attributes.as_slice(), &self.rule_attributes.load()].concat(),
            context,
        )
    }

    /// Takes the first requests without a targeting key, and then each flag's first and some others.
    fn offer_keyless(&self, flag: Option<&str>, context: &Context<'_>) {
        let number = self.keyless_requests.fetch_add(1, Relaxed);
        let flag = flag.map_or(0, flag_hash);
        let mark = xxh3_64(&flag.to_le_bytes());
        let is_taken = number < KEYLESS_FIRST
            || xxh3_64(&number.to_le_bytes()).is_multiple_of(KEYLESS_ONE_IN)
            || !self.seen.contains(mark);
        if is_taken && let Some(mut keyless) = self.keyless.try_lock() {
            self.seen.insert(mark);
            keyless.put(flag, self.as_sent(context));
        }
    }

    /// The users with the smallest hashes, as far as they are asked for and fit an answer.
    fn answer(&self, question: &Question) -> SampledDay {
        let flag = question.flag.as_deref().map(flag_hash);
        let flags = [flag.unwrap_or(0), 0];
        let names = self.names.lock().list();
        let mut answer = SampledDay {
            day: self.day,
            population: self.population(),
            attributes: self.attributes.clone(),
            rule_attributes: self.rule_attributes.load().to_vec(),
            names,
            ..SampledDay::default()
        };
        answer.lacks_names = self.names.lock().is_full();
        if question.is_replay {
            answer.keyless = self.keyless.lock().of(flags).map(shared).collect();
        }

        let users = self.users.lock();
        answer.threshold = self.threshold.load(Relaxed);
        let mut requesters = 0;
        let mut bytes = 0;
        for (hash, user) in users.iter() {
            let place = answer.users.len() as u64;
            if place >= question.max_users || bytes >= MAX_ANSWER_BYTES {
                answer.threshold = hash.saturating_sub(1);
                break;
            }

            let has_requested = flag
                .zip(user.flags.as_ref())
                .is_none_or(|(flag, requested)| requested.contains(&flag));
            let mut sampled = SampledUser {
                hash: *hash,
                unit: user.unit,
                has_requested,
                has_too_many_flags: user.has_too_many_flags,
                ..SampledUser::default()
            };
            if (if has_requested { requesters } else { place }) < question.max_contexts {
                sampled.context = shared(&user.context);
            }
            if question.is_replay {
                sampled.sent = match has_requested {
                    true => Vec::from_iter(user.requests.of(flags)),
                    false => user.requests.all(),
                };
            }

            requesters += u64::from(has_requested);
            bytes += sampled.encoded_len();
            answer.users.push(sampled);
        }
        answer
    }

    /// How many users this node has seen.
    fn population(&self) -> f64 {
        self.users.lock().len() as f64 * (u64::MAX as f64 / self.threshold.load(Relaxed) as f64)
    }
}

/// The largest size to which samples can be cut so that all fit the budget. What a small one leaves goes to the others.
fn fair_size(mut sizes: Vec<usize>, budget: usize) -> usize {
    sizes.sort_unstable();
    let mut left = budget;
    for (index, size) in sizes.iter().enumerate() {
        let even_share = left / (sizes.len() - index);
        if *size > even_share {
            return even_share;
        }
        left -= size;
    }
    usize::MAX
}

/// An evaluation never waits, so a sample that is in use shrinks at the next division.
fn divide_budget(days: &BTreeMap<String, Arc<Day>>, budget: usize) {
    let sizes = days
        .values()
        .filter_map(|day| Some(day.users.try_lock()?.len()));
    let size = fair_size(sizes.collect(), budget);
    for day in days.values().filter(|_| size < MAX_USERS) {
        if let Some(mut users) = day.users.try_lock() {
            day.shrink(&mut users, size);
        }
    }
}

/// Encodes `kept` with those of the context's attributes that fit.
fn with_attributes(mut kept: Struct, paths: &[String], context: &Context<'_>) -> Arc<[u8]> {
    for path in paths {
        let mut parts = path.split('.');
        let value = parts
            .next()
            .and_then(|first| descend(context.attribute(first)?, parts));
        if let Some(value) =
            value.filter(|value| kept.encoded_len() + value.encoded_len() <= MAX_CONTEXT_BYTES)
        {
            insert(&mut kept, path, value);
        }
    }
    kept.encode_to_vec().into()
}

fn flag_hash(key: &str) -> u32 {
    xxh3_64(key.as_bytes()) as u32
}

fn descend<'a, 'p>(
    value: &'a Value,
    mut parts: impl Iterator<Item = &'p str>,
) -> Option<&'a Value> {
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
    let inner = object
        .fields
        .entry(first.to_owned())
        .or_insert_with(|| Kind::StructValue(Struct::default()).into());
    if let Some(Kind::StructValue(inner)) = &mut inner.kind {
        insert(inner, rest, value);
    }
}

#[derive(Clone, Default)]
struct Environments {
    settings: BTreeMap<String, ContextSample>,
    read_by_rules: Arc<ByEnvironment>,
    today: BTreeMap<String, Arc<Day>>,
    yesterday: BTreeMap<String, Arc<Day>>,
    /// Counts the users who were added to any sample.
    added_users: Arc<AtomicUsize>,
}

impl Environments {
    fn settings(&self, environment: &str) -> ContextSample {
        self.settings
            .get(environment)
            .cloned()
            .unwrap_or_else(|| ContextSample {
                attributes: DEFAULT_ATTRIBUTES.map(String::from).into(),
                ..ContextSample::default()
            })
    }

    /// Adds the attributes that rules read, unless they are already kept or were removed explicitly.
    fn follow_rules(&self, environment: &str, day: &Day) {
        let Some(names) = self.read_by_rules.get(environment) else {
            return;
        };
        let settings = self.settings(environment);
        let settled = settings
            .attributes
            .iter()
            .chain(&settings.excluded_attributes)
            .map(String::as_str);
        let settled = settled.chain(DEFAULT_ATTRIBUTES);
        let is_open = |name: &&String| {
            !settled
                .clone()
                .any(|path| covers(path, name) || covers(name, path))
        };
        day.add_rule_attributes(names.iter().filter(is_open));
    }

    fn can_start(&self, environment: &str) -> bool {
        self.today.len() < MAX_ENVIRONMENTS
            && self
                .settings
                .get(environment)
                .is_none_or(|set| !set.disabled)
    }

    fn count_new_user(&self) {
        let added = self.added_users.fetch_add(1, Relaxed) + 1;
        if added.is_multiple_of(USERS_BETWEEN_DIVISIONS) {
            divide_budget(&self.today, USER_BUDGET);
        }
    }

    fn days(&self) -> impl Iterator<Item = (&String, &Arc<Day>)> {
        self.today.iter().chain(&self.yesterday)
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
    /// No sampled user requested the flag, so these are all users of the environment.
    pub whole_environment: bool,
}

/// An audience for a replay. Its contexts hold attributes whose values must not be shown.
#[derive(Default)]
#[non_exhaustive]
pub struct Replayable {
    pub audience: Audience,
    /// The keyed hash of each context's user.
    pub units: Vec<u64>,
    /// The keyed hashes of the environment's sampled users, whichever flags they request.
    pub all_units: Vec<u64>,
    /// Different contexts that asked for the flag without a targeting key.
    pub keyless: Vec<Struct>,
    /// The sampled users who count for the flag only because they requested too many flags to list.
    pub assumed_users: u64,
}

/// The samples of all environments.
#[derive(Default)]
pub struct Samples(ArcSwap<Environments>, Mutex<RuleAttributes>);

impl Samples {
    pub(super) fn offer(&self, view: &View<'_>, flag: Option<&str>, context: &Context<'_>) {
        let unit = context
            .unit()
            .filter(|unit| unit.len() <= MAX_CONTEXT_BYTES / 2);
        let Some(key) = view.host().unit_key.get() else {
            return;
        };
        let environment = view.environment();
        let all = self.0.load();
        if let Some(day) = all.today.get(environment) {
            let Some(unit) = unit else {
                return day.offer_keyless(flag, context);
            };
            let hash = xxh3_64_with_seed(unit.as_bytes(), view.cluster_seed());
            let mut is_new = false;
            day.offer(hash, flag, context, || {
                is_new = true;
                // No list or event can name an overlong key, so it needs no hash.
                context.unit_id().map_or(0, |id| key.hash(id))
            });
            if is_new {
                all.count_new_user();
            }
        } else if all.can_start(environment) {
            self.0.rcu(|all| {
                let mut next = Environments::clone(all);
                if all.can_start(environment) {
                    let day = || {
                        Day::new(
                            day_of(view.stamp_ms()),
                            all.settings(environment).attributes,
                            all.today.len() + 1,
                        )
                    };

                    all.follow_rules(
                        environment,
                        next.today.entry(environment.to_owned()).or_insert_with(day),
                    );
                }

                next
            });

            self.offer(view, flag, context);
        }
    }

    /// Applies changed settings and rules, and the change of day.
    pub fn refresh(&self, replica: &Replica) {
        let read_by_rules = self.1.lock().refresh(replica);
        self.0.rcu(|all| {
            let (today, settings) = replica.read(|state| {
                let settings = state
                    .all_stored::<ContextSample>()
                    .map(|stored| (stored.environment, stored.value));
                (day_of(state.log_time_ms()), settings.collect())
            });

            let mut next = Environments {
                settings,
                read_by_rules: Arc::clone(&read_by_rules),
                added_users: Arc::clone(&all.added_users),
                ..Environments::default()
            };

            for (environment, day) in all.days() {
                if day.day >= today - 1 && next.settings(environment) == all.settings(environment) {
                    let days = if day.day < today {
                        &mut next.yesterday
                    } else {
                        &mut next.today
                    };

                    days.insert(environment.clone(), Arc::clone(day));
                }
            }

            next.today
                .iter()
                .for_each(|(environment, day)| next.follow_rules(environment, day));
            next
        });
    }

    /// Removes an erased user, or all users after a snapshot that may contain erasures.
    pub(crate) fn forget(&self, unit: Option<u64>) {
        if let Some(unit) = unit {
            self.0
                .load()
                .days()
                .for_each(|(_, day)| day.users.lock().retain(|_, user| user.unit != unit));
        } else {
            self.0.rcu(|all| Environments {
                today: BTreeMap::new(),
                yesterday: BTreeMap::new(),
                ..Environments::clone(all)
            });
        }
    }

    pub(super) fn report_users(&self, writer: &mut AggregateWriter) {
        for (environment, day) in self.0.load().days() {
            for (block, ranks) in day.registers.take_changed() {
                writer.add(
                    vec![environment.clone(), block.to_string()],
                    day.day * DAY_MS,
                    &ranks,
                );
            }
        }
    }

    pub(crate) fn settings(&self, environment: &str) -> ContextSample {
        self.0.load().settings(environment)
    }

    /// The attributes that an environment's saved rules read.
    pub(crate) fn read_by_rules(&self, environment: &str) -> BTreeSet<String> {
        let all = self.0.load();
        all.read_by_rules
            .get(environment)
            .cloned()
            .unwrap_or_default()
    }

    /// This node's samples of yesterday and of today.
    pub(crate) fn days(&self, question: &Question) -> Vec<SampledDay> {
        let all = self.0.load_full();
        [&all.yesterday, &all.today]
            .into_iter()
            .filter_map(|days| days.get(&question.environment))
            .map(|day| day.answer(question))
            .collect()
    }

    /// An environment's settings and the size of this node's sample.
    pub fn status(&self, environment: &str) -> ContextSample {
        Gathered::of_samples(self, &Question::users(environment, None, 0)).status()
    }

    /// The attributes that this node's sampled users came with, and the frequent values of those that are kept.
    pub fn seen(&self, environment: &str) -> Vec<SeenAttribute> {
        let question = Question::users(environment, None, USERS_FOR_VALUES);
        Gathered::of_samples(self, &question).seen(USERS_FOR_VALUES)
    }

    /// At most `limit` of this node's users of a flag, with the listed attributes.
    pub fn audience(
        &self,
        replica: &Replica,
        environment: &str,
        flag: &str,
        limit: usize,
    ) -> Audience {
        let question = Question::users(environment, Some(flag), limit);
        Gathered::of_samples(self, &question).audience(replica, limit)
    }

    /// A flag's contexts as its callers sent them to this node, of the users for whom the named rule attributes are known too.
    pub fn replayable(
        &self,
        replica: &Replica,
        environment: &str,
        flag: &str,
        rule_attributes: &[String],
        limit: usize,
    ) -> Replayable {
        let question = Question::replay(environment, flag);
        Gathered::of_samples(self, &question).replayable(replica, rule_attributes, limit)
    }
}

#[cfg(test)]
mod tests {
    use featureops_values::json;
    use serde_json::json;

    use super::*;

    fn object(value: &serde_json::Value) -> Struct {
        json::object(value.as_object().unwrap().clone())
    }

    #[test]
    fn only_allowed_attributes_are_kept() {
        let day = Day::new(0, ["org.plan", "os", "large"].map(String::from).into(), 1);
        let first = json!({"targetingKey": "u", "email": "e", "org": {"plan": "pro", "name": "n"}});
        let second = json!({"targetingKey": "u", "os": "linux", "large": "x".repeat(2_000)});
        day.offer(1, Some("a"), &Context::new(&object(&first)), || 1);
        day.offer(1, Some("b"), &Context::new(&object(&second)), || 1);
        let kept = Struct::decode(&*day.users.lock()[&1].context).unwrap();
        assert_eq!(
            kept,
            object(&json!({"targetingKey": "u", "os": "linux", "org": {"plan": "pro"}}))
        );
    }

    #[test]
    fn a_user_of_many_flags_is_no_user_of_the_others() {
        let day = Day::new(0, Vec::new(), 1);
        for number in 0..300 {
            let flag = format!("flag-{number}");
            day.offer(1, Some(&flag), &Context::empty(), || 1);
        }

        let user = |flag| {
            day.answer(&Question::replay("production", flag))
                .users
                .remove(0)
        };
        assert!(!user("other").has_requested);
        let last = user("flag-299");
        assert!(last.has_requested);
        assert_eq!(last.sent.len(), 1);
        assert!(!last.has_too_many_flags);

        for number in 0..=MAX_FLAGS_PER_USER {
            day.offer(1, Some(&format!("more-{number}")), &Context::empty(), || 1);
        }
        assert!(user("other").has_too_many_flags);
    }

    #[test]
    fn other_flags_leave_a_flag_its_context() {
        let day = Day::new(0, vec!["os".to_owned()], 1);
        let offer = |user: u64, flag: Option<&str>, os: &str| {
            let sent = object(&json!({"os": os}));
            day.offer(user << 32, flag, &Context::new(&sent), || user);
        };
        offer(1, None, "browser");
        for number in 0..200 {
            offer(2, Some(&format!("flag-{number}")), "browser");
        }
        for user in [1, 2] {
            offer(user, Some("billing"), "server");
            offer(user, Some("push"), "phone");
        }

        for (flag, os) in [("flag-199", "browser"), ("billing", "server")] {
            let users = day.answer(&Question::replay("production", flag)).users;
            assert_eq!(users.len(), 2);
            for user in users {
                let kept = Struct::decode(&*user.sent[0].context).unwrap();
                assert_eq!(kept, object(&json!({"os": os})), "{flag}");
            }
        }
    }

    #[test]
    fn other_flags_leave_room_for_requests_without_a_key() {
        let day = Day::new(0, vec!["os".to_owned()], 1);
        for number in 0..6_000 {
            let sent = object(&json!({"os": number.to_string()}));
            let flag = format!("flag-{}", number % 300);
            day.offer_keyless(Some(&flag), &Context::new(&sent));
        }
        day.offer_keyless(Some("nightly"), &Context::empty());

        let kept = |flag| day.answer(&Question::replay("production", flag)).keyless;
        assert_eq!(kept("nightly").len(), 1);
        assert_eq!(kept("flag-0").len(), 4_096 / 301);
    }

    #[test]
    fn a_budget_is_divided_by_need_and_not_by_arrival() {
        let sample = |users: u64| {
            let day = Day::new(0, Vec::new(), 1);
            for user in 0..users {
                let hash = xxh3_64(&user.to_le_bytes());
                day.offer(hash, None, &Context::empty(), || user);
            }
            (users.to_string(), day)
        };
        let days = BTreeMap::from([7_000, 10, 5_000, 390].map(sample));
        let sizes = || ["7000", "10", "5000", "390"].map(|name| days[name].users.lock().len());

        divide_budget(&days, 12_400);
        assert_eq!(sizes(), [7_000, 10, 5_000, 390]);
        divide_budget(&days, 4_400);
        assert_eq!(sizes(), [2_000, 10, 2_000, 390]);
        assert!((days["7000"].population() / 7_000.0 - 1.0).abs() < 0.06);
    }

    #[test]
    fn the_sample_is_bounded_and_does_not_favor_frequent_users() {
        let day = Day::new(0, Vec::new(), 1);
        for user in (0..40_000_u64).chain((0..100_000).map(|visit| visit % 4_000)) {
            day.offer(
                xxh3_64(&user.to_le_bytes()),
                None,
                &Context::empty(),
                || user,
            );
        }
        assert!((day.population() / 40_000.0 - 1.0).abs() < 0.03);
        let users = day.users.lock();
        let frequent = users.values().filter(|user| user.unit < 4_000).count();
        assert_eq!(users.len(), MAX_USERS);
        assert!(
            (frequent as f64 / MAX_USERS as f64 - 0.1).abs() < 0.01,
            "{frequent}"
        );
    }
}
