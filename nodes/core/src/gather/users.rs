//! Merges the nodes' samples into the one that a single node would have taken of all traffic.
//!
//! Every node keeps the users with the smallest hashes. Below the lowest of their thresholds, the nodes together therefore
//! know every user of the cluster. So each node weighs as much as its users, and a user of several nodes counts once.

use std::collections::{BTreeMap, BTreeSet};

use featureops_evaluation::TARGETING_KEY_ATTRIBUTE;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::{ContextSample, SeenAttribute};
use prost::Message as _;
use prost::bytes::Bytes;
use prost_types::Struct;

use super::Gathered;
use super::messages::{Part, SampledDay, SampledUser};
use crate::replication::replica::Replica;
use crate::usage::attributes::describe;
use crate::usage::distinct;
use crate::usage::rule_attributes::covers;
use crate::usage::sample::{Audience, MAX_USERS, Replayable, attribute, insert};

/// The sampled users who were evaluated on one day.
#[non_exhaustive]
pub struct Evaluated {
    pub start_ms: i64,
    /// Each one's keyed hash and listed attributes.
    pub users: Vec<(u64, Struct)>,
}

/// The attributes that an environment's clients send.
#[derive(Default)]
pub(crate) struct SentAttributes {
    /// With their types, and without values.
    pub sent: Vec<SeenAttribute>,
    /// No name was left out of `sent` for lack of room.
    pub is_complete: bool,
    pub users: usize,
}

impl SampledDay {
    /// How many of this node's rule attributes a user must have been seen with, for all of `names` to be known.
    fn needed(&self, names: &[String]) -> Option<u32> {
        names.iter().try_fold(0, |most: u32, name| {
            let mut kept = self.rule_attributes.iter();
            let place = kept.position(|path| covers(path, name))?;
            Some(most.max(place as u32 + 1))
        })
    }
}

impl Part {
    fn day(&self, day: i64) -> Option<&SampledDay> {
        self.days.iter().find(|sampled| sampled.day == day)
    }

    /// A node that has lost that day contributes what it has sampled since.
    fn day_or_later(&self, day: i64) -> Option<&SampledDay> {
        let later = self.days.last().filter(|_| self.since_ms > day * DAY_MS);
        self.day(day).or(later)
    }
}

/// One user, as each node that has sampled them knows them.
#[derive(Default)]
struct User<'a>(Vec<(&'a SampledDay, &'a SampledUser)>);

impl<'a> User<'a> {
    fn unit(&self) -> u64 {
        self.0.first().map_or(0, |(_, user)| user.unit)
    }

    fn has_requested(&self) -> bool {
        self.0.iter().any(|(_, user)| user.has_requested)
    }

    /// Whether the user counts for the flag, although no node knows that they requested it.
    fn is_assumed(&self) -> bool {
        let mut counting = self.0.iter().filter(|(_, user)| user.has_requested);
        self.has_requested() && counting.all(|(_, user)| user.has_too_many_flags)
    }

    /// What any service sent about the user.
    fn contexts(&self) -> Vec<&'a Bytes> {
        self.0.iter().map(|&(_, user)| &user.context).collect()
    }

    /// What the flag's caller sent, or else what the callers of other flags did, while these rule attributes were kept.
    fn sent(&self, rule_attributes: &[String]) -> Vec<&'a Bytes> {
        let has_requested = self.has_requested();
        let mut contexts = Vec::new();
        for &(day, user) in &self.0 {
            if let Some(needed) = day.needed(rule_attributes)
                && user.has_requested == has_requested
            {
                let known = user
                    .sent
                    .iter()
                    .filter(|sent| sent.rule_attributes >= needed);
                contexts.extend(known.map(|sent| &sent.context));
            }
        }

        // A replay needs a context that was really sent, and not a blend of two.
        if has_requested {
            contexts.truncate(1);
        }
        contexts
    }

    /// The targeting key, and these paths of the contexts.
    fn context(&self, sent: &[&Bytes], paths: &[String]) -> Struct {
        let encoded = self.contexts().into_iter().find(|bytes| !bytes.is_empty());
        let mut key = encoded.map(decoded).unwrap_or_default();
        key.fields.retain(|name, _| name == TARGETING_KEY_ATTRIBUTE);
        sent.iter()
            .fold(key, |context, sent| with_paths(context, sent, paths))
    }
}

fn decoded(context: &Bytes) -> Struct {
    Struct::decode(context.clone()).unwrap_or_default()
}

fn with_paths(mut context: Struct, sent: &Bytes, paths: &[String]) -> Struct {
    let sent = decoded(sent);
    for path in paths {
        if let Some(value) = attribute(&sent, path) {
            insert(&mut context, path, value);
        }
    }
    context
}

/// One day's sample of the cluster.
struct Merged<'a> {
    days: Vec<&'a SampledDay>,
    /// By rising hashes.
    users: Vec<User<'a>>,
    threshold: u64,
}

impl<'a> Merged<'a> {
    fn of(days: Vec<&'a SampledDay>) -> Self {
        let thresholds = days.iter().map(|day| day.threshold);
        let mut threshold = thresholds.min().unwrap_or(u64::MAX);
        let mut users = BTreeMap::<u64, User<'a>>::new();
        for &day in &days {
            for user in day.users.iter().filter(|user| user.hash <= threshold) {
                users.entry(user.hash).or_default().0.push((day, user));
            }
        }

        if let Some(first_left_out) = users.keys().nth(MAX_USERS) {
            threshold = first_left_out.saturating_sub(1);
        }
        Self {
            days,
            users: users.into_values().take(MAX_USERS).collect(),
            threshold,
        }
    }

    /// How many users the nodes have seen.
    fn population(&self) -> f64 {
        self.users.len() as f64 * (u64::MAX as f64 / self.threshold as f64)
    }

    fn attributes(&self) -> &'a [String] {
        self.days
            .first()
            .map_or(&[], |&day| day.attributes.as_slice())
    }

    fn names(&self, contexts: &[Struct]) -> Vec<SeenAttribute> {
        describe(self.days.iter().flat_map(|day| &day.names), contexts)
    }

    /// A user's key and listed attributes.
    fn context(&self, user: &User<'_>) -> Struct {
        user.context(&user.contexts(), self.attributes())
    }
}

impl Gathered {
    /// The users that the nodes have seen, by day.
    fn populations(&self) -> BTreeMap<i64, f64> {
        let mut populations = BTreeMap::new();
        for day in self.parts.values().flat_map(|part| &part.days) {
            *populations.entry(day.day).or_default() += day.population;
        }
        populations
    }

    pub(super) fn busier_day(&self) -> Option<i64> {
        let days = self.populations().into_iter();
        days.max_by(|a, b| a.1.total_cmp(&b.1)).map(|(day, _)| day)
    }

    fn samples_of(&self, day: Option<i64>) -> Vec<&SampledDay> {
        let parts = self.parts.values();
        parts.filter_map(|part| part.day_or_later(day?)).collect()
    }

    fn busier(&self) -> Merged<'_> {
        Merged::of(self.samples_of(self.busier_day()))
    }

    /// The attributes that any node keeps now because rules read them.
    #[must_use]
    pub fn rule_attributes(&self) -> Vec<String> {
        let latest = self.parts.values().filter_map(|part| part.days.last());
        let mut known = BTreeSet::new();
        let names = latest.flat_map(|day| &day.rule_attributes);
        names.filter(|name| known.insert(*name)).cloned().collect()
    }

    /// The environment's settings and the size of its sample.
    #[must_use]
    pub fn status(&self) -> ContextSample {
        ContextSample {
            sampled_users: self.busier().users.len() as u64,
            rule_attributes: self.rule_attributes(),
            ..self.settings.clone()
        }
    }

    pub(crate) fn attributes(&self) -> SentAttributes {
        let merged = self.busier();
        SentAttributes {
            sent: merged.names(&[]),
            is_complete: merged.days.iter().all(|day| !day.lacks_names),
            users: merged.users.len(),
        }
    }

    /// The attributes that sampled users came with, and their frequent values among the first `users`.
    #[must_use]
    pub fn seen(&self, users: usize) -> Vec<SeenAttribute> {
        let merged = self.busier();
        let first = merged.users.iter().take(users);
        let contexts: Vec<Struct> = first.map(|user| merged.context(user)).collect();
        merged.names(&contexts)
    }

    /// Yesterday's users if there are `enough`, because they have had more time to act. Otherwise the busier day's.
    #[must_use]
    pub fn evaluated(&self, enough: usize) -> Option<Evaluated> {
        let of_day = |day: i64| {
            let parts = self.parts.values();
            Merged::of(parts.filter_map(|part| part.day(day)).collect())
        };
        let earliest = self.populations().into_keys().next();
        let earliest = earliest.filter(|day| of_day(*day).users.len() >= enough);
        let day = earliest.or(self.busier_day())?;

        let merged = of_day(day);
        let users = merged.users.iter().map(|user| {
            let mut context = merged.context(user);
            context.fields.remove(TARGETING_KEY_ATTRIBUTE);
            (user.unit(), context)
        });
        Some(Evaluated {
            start_ms: day * DAY_MS,
            users: users.collect(),
        })
    }

    /// At most `limit` users of the flag, with the listed attributes.
    #[must_use]
    pub fn audience(&self, replica: &Replica, limit: usize) -> Audience {
        self.sampled(replica, None, limit).audience
    }

    /// The flag's contexts as its callers sent them, of the users for whom the named rule attributes are known too.
    #[must_use]
    pub fn replayable(
        &self,
        replica: &Replica,
        rule_attributes: &[String],
        limit: usize,
    ) -> Replayable {
        self.sampled(replica, Some(rule_attributes), limit)
    }

    /// The busier day, unless only the latest has these rule attributes.
    fn with_rule_attributes(&self, names: &[String]) -> Merged<'_> {
        let busier = self.samples_of(self.busier_day());
        if busier.iter().all(|day| day.needed(names).is_some()) {
            return Merged::of(busier);
        }
        Merged::of(self.samples_of(self.populations().into_keys().next_back()))
    }

    /// Without `rule_attributes`, a context has what any service sent about its user.
    fn sampled(
        &self,
        replica: &Replica,
        rule_attributes: Option<&[String]>,
        limit: usize,
    ) -> Replayable {
        let counted = replica.read(|state| distinct::daily_users(state, &self.environment));
        let merged = self.with_rule_attributes(rule_attributes.unwrap_or_default());
        if merged.days.is_empty() {
            let audience = Audience {
                daily_users: counted.round() as u64,
                error: distinct::ERROR,
                ..Audience::default()
            };
            return Replayable {
                audience,
                ..Replayable::default()
            };
        }

        let whole_environment = !merged.users.iter().any(User::has_requested);
        let is_in_audience = |user: &User<'_>| whole_environment || user.has_requested();
        let paths = [merged.attributes(), rule_attributes.unwrap_or_default()].concat();
        let mut found = Replayable::default();
        for user in &merged.users {
            let sent = rule_attributes.map_or_else(|| user.contexts(), |names| user.sent(names));
            if sent.is_empty() {
                continue;
            }
            found.all_units.push(user.unit());
            if is_in_audience(user) && found.units.len() < limit {
                found.units.push(user.unit());
                found.audience.contexts.push(user.context(&sent, &paths));
            }
        }

        let mut known = BTreeSet::new();
        let keyless = merged.days.iter().flat_map(|day| &day.keyless);
        found.keyless = keyless
            .filter(|sent| known.insert(sent.to_vec()))
            .map(|sent| with_paths(Struct::default(), sent, &paths))
            .collect();

        // The cluster counts the users of 64 environments. In a further one, the sample's estimate is the better one.
        let total = merged.users.len().max(1) as f64;
        let population = merged.population();
        let is_counted = counted > population / 2.0;
        let users = if is_counted { counted } else { population }.max(total);

        let in_audience = merged
            .users
            .iter()
            .filter(|user| is_in_audience(user))
            .count();
        let share = in_audience as f64 / total;
        let share_variance = (1.0 - share) * (1.0 - total / users) / in_audience.max(1) as f64;
        found.audience.daily_users = (users * share).round() as u64;
        found.audience.error = distinct::ERROR.hypot(share_variance.sqrt()).min(1.0);
        found.audience.whole_environment = whole_environment;
        found.assumed_users = merged.users.iter().filter(|user| user.is_assumed()).count() as u64;
        found
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use xxhash_rust::xxh3::xxh3_64;

    use super::super::messages::SentContext;
    use super::*;

    /// What a node keeps of these users, if it has room for `size`.
    fn sampled(units: Range<u64>, size: usize) -> SampledDay {
        let user = |unit: u64| SampledUser {
            hash: xxh3_64(&unit.to_le_bytes()),
            unit,
            ..SampledUser::default()
        };
        let mut users: Vec<SampledUser> = units.map(user).collect();
        users.sort_by_key(|user| user.hash);
        let threshold = users.get(size).map_or(u64::MAX, |user| user.hash - 1);
        users.truncate(size);
        SampledDay {
            threshold,
            users,
            ..SampledDay::default()
        }
    }

    fn units(days: &[SampledDay]) -> Vec<u64> {
        let merged = Merged::of(days.iter().collect());
        merged.users.iter().map(User::unit).collect()
    }

    #[test]
    fn the_merged_sample_is_that_of_one_node_however_the_traffic_is_divided() {
        let alone = units(&[sampled(0..50_000, MAX_USERS)]);
        for division in [
            [0..45_000, 45_000..49_900, 49_900..50_000],
            [0..30_000, 10_000..50_000, 0..0],
            [0..50_000, 0..50_000, 0..50_000],
        ] {
            let days = division.map(|users| sampled(users, MAX_USERS));
            assert_eq!(units(&days), alone);
            let population = Merged::of(days.iter().collect()).population();
            assert!((population / 50_000.0 - 1.0).abs() < 0.04, "{population}");
        }
    }

    #[test]
    fn a_node_with_a_smaller_sample_keeps_its_weight() {
        let merged = units(&[sampled(0..9_000, 900), sampled(9_000..10_000, MAX_USERS)]);
        assert_eq!(
            merged,
            units(&[sampled(0..10_000, MAX_USERS)])[..merged.len()]
        );
    }

    #[test]
    fn nodes_may_have_begun_to_keep_rule_attributes_in_different_orders() {
        let day = |order: [&str; 2], units| {
            let mut day = sampled(units, 1);
            day.rule_attributes = order.map(String::from).into();
            day.users[0].sent = vec![SentContext {
                rule_attributes: 1,
                context: Bytes::new(),
            }];
            day
        };
        let days = [day(["seats", "team"], 1..2), day(["team", "seats"], 2..3)];
        let merged = Merged::of(days.iter().collect());
        let known = |name: &str| {
            let users = merged.users.iter();
            let known = users.filter(|user| !user.sent(&[name.to_owned()]).is_empty());
            Vec::from_iter(known.map(User::unit))
        };
        assert_eq!([known("seats"), known("team")], [[1], [2]]);
        assert!(known("other").is_empty());
    }
}
