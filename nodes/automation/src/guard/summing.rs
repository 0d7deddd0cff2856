//! Sums guarded outcomes by the variant that each user is served.

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_core::Core;
use featureops_core::ingest::dimensions;
use featureops_core::publish::publisher::Published;
use featureops_core::store::AggregateWriter;
use featureops_evaluation::events::nested;
use featureops_evaluation::{CompiledFlag, Context, evaluate_flag, experiment_bucket, split_share};
use featureops_guard::{ALL_TRAFFIC, Weighted};
use featureops_proto::unix_ms;
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::metric::Kind;
use featureops_proto::v1::{Outcome, Reason};
use featureops_state::guards::series::{self, BLOCKS, BY_USER, OTHER, SPLIT};
use featureops_state::guards::watches::{Need, Watch};
use featureops_state::guards::{OTHER_FLAGS, SEGMENTS, USERS, rules};
use featureops_state::store::AggregateKind;
use featureops_state::telemetry::{BLOCK_BUCKETS, Histogram};
use featureops_values::UnitId;
use prost_types::Struct;
use tonic::Status;

use super::outcomes::Guarded;
use super::routes::{Route, Routes};

/// The kinds that hold evidence come first. The others only describe an incident.
const KINDS: [&AggregateKind; 5] = [&BY_USER, &BLOCKS, &USERS, &SEGMENTS, &OTHER_FLAGS];

/// An outcome and its user.
struct Event<'a> {
    batch: &'a Guarded,
    attributes: &'a Struct,
    context: Context<'a>,
    unit_hash: u64,
    time_ms: i64,
    /// The start of its period.
    start_ms: i64,
    value: f64,
    segment: Vec<String>,
}

/// The user's variant, its probability if a split chose it, and the unit that was randomized.
fn assigned<'a>(
    core: &Core,
    published: &'a Published,
    flag: &'a CompiledFlag,
    route: &'a Route,
    event: &Event<'_>,
) -> Option<(&'a str, Option<f64>, u64)> {
    let snapshot = &published.snapshot;
    let plan = &route.plan;
    if plan.experiment != 0 {
        let key = core.unit_key.get()?;
        let context = &event.context;
        let group = flag
            .unit_attribute()
            .and_then(|name| key.hash_account(name, context.attribute(name)));
        let device = context.anonymous_id();
        let anonymous = device.map_or(0, |id| key.hash(id));
        return core.replica.read(|state| {
            let unit = state.unit_in(plan.experiment, event.unit_hash, anonymous, group);
            let bucket = match device {
                _ if unit == event.unit_hash || group.is_some() => {
                    experiment_bucket(flag, context)?
                }
                Some(id) if unit == anonymous => {
                    experiment_bucket(flag, &Context::empty().with_targeting_key(id.as_str()))?
                }
                _ => state.bucket_in_first_arm(plan.experiment, unit)?,
            };

            let (arm, share) = state.served_arm(plan.experiment, unit, bucket)?;
            Some((plan.arms.get(arm)?.variant.as_str(), Some(share), unit))
        });
    }

    if let Some((variant, share)) = split_share(
        snapshot,
        flag,
        &event.context,
        event.time_ms,
        route.reference(),
    ) {
        return Some((variant, Some(share), event.unit_hash));
    }

    let evaluation = evaluate_flag(snapshot, flag, &event.context, event.time_ms);
    Some((
        evaluation.variant?,
        (plan.fractional && evaluation.reason == Reason::TargetingMatch).then_some(1.0),
        event.unit_hash,
    ))
}

/// The sums of one variant in one period.
struct Sums<'a> {
    by_user: Vec<f64>,
    tails: Vec<Vec<f64>>,
    /// By block.
    histogram: BTreeMap<usize, Vec<f64>>,
    users: Vec<f64>,
    segments: BTreeMap<&'a [String], [f64; 3]>,
}

impl<'a> Sums<'a> {
    fn new(need: &Need) -> Self {
        let by_user = vec![0.0; BY_USER.columns.len()];
        let tails = vec![by_user.clone(); need.tails.len()];
        let users = vec![0.0; USERS.columns.len()];
        Self {
            by_user,
            tails,
            histogram: BTreeMap::new(),
            users,
            segments: BTreeMap::new(),
        }
    }

    fn add(&mut self, event: &'a Event<'_>, unit: u64, share: f64, need: &Need) {
        let weighted = Weighted::new(unit, event.value, share);
        let bucket = Histogram::bucket_of(event.value);
        weighted.add_clustered(&mut self.by_user);
        weighted.add_user(&mut self.users);
        if !event.segment.is_empty() {
            SEGMENTS.merge(
                self.segments.entry(&event.segment).or_default(),
                &weighted.moments(),
            );
        }

        for (tail, sums) in need.tails.iter().zip(&mut self.tails) {
            Weighted::new(unit, f64::from(tail.contains(event.value)), share).add_clustered(sums);
        }
        if need.histogram {
            let counts = self
                .histogram
                .entry(bucket / BLOCK_BUCKETS)
                .or_insert_with(|| vec![0.0; BLOCK_BUCKETS]);

            counts
                .get_mut(bucket % BLOCK_BUCKETS)
                .into_iter()
                .for_each(|count| *count += 1.0 / share);
        }
    }
}

/// Variant, whether a split chose it, whether its sender is trusted, and start of the period.
type Key<'a> = (&'a str, bool, bool, i64);

/// The events of one metric, for the flags of one watch.
struct Summing<'a> {
    core: &'a Core,
    environment: &'a str,
    routes: &'a Routes,
    metric: &'a str,
    watch: &'a Watch,
    events: Vec<&'a Event<'a>>,
}

impl<'a> Summing<'a> {
    /// The sums by the variants of a flag, or over all traffic.
    fn of(&self, flag: &str, need: &Need) -> BTreeMap<Key<'a>, Sums<'a>> {
        let mut all = BTreeMap::new();
        let route = self
            .routes
            .flags
            .get(flag)
            .filter(|route| route.plan.active);

        for events in self.events.chunk_by(|a, b| std::ptr::eq(a.batch, b.batch)) {
            let Some(Guarded {
                published, trusted, ..
            }) = events.first().map(|event| event.batch)
            else {
                continue;
            };

            let is_trusted = trusted
                .as_ref()
                .is_some_and(|prefix| flag.starts_with(prefix));

            let compiled = published.snapshot.get(self.environment, flag);
            for &event in events {
                let served = match route.zip(compiled) {
                    _ if flag == ALL_TRAFFIC => Some((ALL_TRAFFIC, None, event.unit_hash)),
                    found => found.and_then(|(route, compiled)| {
                        assigned(self.core, published, compiled, route, event)
                    }),
                };

                let Some((variant, share, unit)) = served else {
                    continue;
                };
                let sums = all
                    .entry((variant, share.is_some(), is_trusted, event.start_ms))
                    .or_insert_with(|| Sums::new(need));
                sums.add(event, unit, share.unwrap_or(1.0), need);
            }
        }

        all
    }

    fn write(&self, writers: &mut Writers, flag: &str, need: &Need) {
        let environment = self.environment;
        let name = series::name(&self.watch.rule, self.metric);
        for ((variant, is_split, is_trusted, start_ms), sums) in self.of(flag, need) {
            let plain = [environment, flag, self.metric, variant];
            let is_compared = is_split || flag == ALL_TRAFFIC;
            let mut add = |kind, name: &str, more: &[&str], values: &[f64]| {
                let name = if is_trusted {
                    name.to_owned()
                } else {
                    series::untrusted(name)
                };

                let labels = [
                    environment,
                    flag,
                    &name,
                    variant,
                    if is_split { SPLIT } else { OTHER },
                ];

                writers.add(kind, &[&labels, more].concat(), start_ms, values);
            };

            add(&BY_USER, &name, &[], &sums.by_user);
            need.tails
                .iter()
                .zip(&sums.tails)
                .for_each(|(tail, values)| add(&BY_USER, &tail.series, &[], values));

            sums.histogram
                .iter()
                .for_each(|(block, counts)| add(&BLOCKS, &name, &[&block.to_string()], counts));

            // These only describe an incident, so running out of room for them loses no evidence.
            let lost = writers.lost;
            writers.add(
                &USERS,
                &[environment, flag, variant, ""],
                self.core.log_time_ms(),
                &sums.users,
            );

            for (segment, values) in sums
                .segments
                .iter()
                .filter(|_| is_compared && self.watch.rule.filters.is_empty())
            {
                let labels: Vec<&str> = plain
                    .into_iter()
                    .chain(segment.iter().map(String::as_str))
                    .collect();

                writers.add(&SEGMENTS, &labels, start_ms, values);
            }

            writers.lost = lost;
        }
    }

    fn write_all(&self, writers: &mut Writers) {
        self.watch
            .flags
            .iter()
            .for_each(|(flag, need)| self.write(writers, flag, need));

        self.write(writers, ALL_TRAFFIC, &self.watch.of_all_traffic());
        let others = self
            .routes
            .others
            .iter()
            .filter(|flag| !self.watch.flags.contains_key(*flag));

        // Flags that do not guard the metric are compared only to describe an incident.
        let lost = writers.lost;
        for flag in others.filter(|_| self.watch.rule.filters.is_empty()) {
            for ((variant, is_split, _, start_ms), sums) in self.of(flag, &Need::default()) {
                if is_split {
                    writers.add(
                        &OTHER_FLAGS,
                        &[self.environment, flag, self.metric, variant],
                        start_ms,
                        &sums.by_user,
                    );
                }
            }
        }
        writers.lost = lost;
    }
}

/// One node's sums that have not reached the log.
pub(super) struct Writers {
    by_kind: [AggregateWriter; KINDS.len()],
    /// Events whose sums found no room.
    lost: u64,
}

impl Writers {
    pub fn new(core: &Core) -> Self {
        let node = core.replica.health().node;
        Self {
            by_kind: KINDS.map(|kind| AggregateWriter::new(kind, node, core.entropy.next_u64())),
            lost: 0,
        }
    }

    fn add(&mut self, kind: &AggregateKind, labels: &[&str], time_ms: i64, values: &[f64]) {
        let Some((_, writer)) = KINDS
            .iter()
            .zip(&mut self.by_kind)
            .find(|(listed_kind, _)| listed_kind.name == kind.name)
        else {
            return;
        };
        if !writer.add(
            labels.iter().map(|&label| label.to_owned()).collect(),
            time_ms,
            values,
        ) {
            self.lost += values.first().map_or(0, |events| *events as u64);
        }
    }

    /// Adds batches. Returns the number of events that found no room.
    pub fn sum(&mut self, core: &Core, mut batches: Vec<Guarded>) -> u64 {
        let Some(key) = core.unit_key.get() else {
            return 0;
        };
        let (mut names, period_ms) = core.replica.read(|state| {
            (
                state.telemetry_settings().segment_attributes,
                state.telemetry_period_ms(),
            )
        });

        names.sort();
        let take = |outcome: &mut Outcome| Struct {
            fields: std::mem::take(&mut outcome.attributes),
        };
        let attributes: Vec<Vec<Struct>> = batches
            .iter_mut()
            .map(|batch| batch.outcomes.iter_mut().map(take).collect())
            .collect();

        // Events are summed flag by flag over all batches with the same routes, because a flag's point is written once then.
        let mut groups = BTreeMap::<(usize, &str), Vec<Event<'_>>>::new();
        let mut routes = Vec::<&Arc<Routes>>::new();
        for (batch, attributes) in batches.iter().zip(&attributes) {
            let group = routes
                .iter()
                .position(|known| Arc::ptr_eq(known, &batch.routes))
                .unwrap_or(routes.len());

            routes.extend((group == routes.len()).then_some(&batch.routes));
            for (
                Outcome {
                    metric,
                    unit,
                    value,
                    event_time,
                    ..
                },
                attributes,
            ) in batch.outcomes.iter().zip(attributes)
            {
                let Some(entry) = batch.published.registry.metric(&batch.environment, metric)
                else {
                    continue;
                };

                let Ok(user) = UnitId::of_text(unit) else {
                    continue;
                };
                let Some(value) = *value else { continue };
                let Ok(counted) = entry.fixed_point(value) else {
                    continue;
                };
                let label = |name: &String| {
                    Some(format!(
                        "{name}={}",
                        dimensions::text(Some(attributes.fields.get(name)?))
                    ))
                };

                let time_ms = event_time
                    .as_ref()
                    .map_or(batch.arrival_ms, unix_ms)
                    .clamp(0, batch.arrival_ms.max(0));

                groups.entry((group, metric)).or_default().push(Event {
                    batch,
                    attributes,
                    context: Context::new(attributes)
                        .with_targeting_key(unit)
                        .with_unit_key(key),
                    unit_hash: key.hash(user),
                    time_ms,
                    start_ms: time_ms - time_ms % period_ms,
                    value: if entry.kind == Kind::Mean {
                        value
                    } else {
                        counted as f64
                    },
                    segment: names.iter().filter_map(label).collect(),
                });
            }
        }

        for ((_, metric), events) in &groups {
            let Some(Guarded {
                environment,
                routes,
                ..
            }) = events.first().map(|event| event.batch)
            else {
                continue;
            };

            for watch in &routes.watches.of(Source::Outcomes, metric) {
                let passes = |event: &&Event<'_>| {
                    let attribute_text = |name: &str| {
                        nested(&event.attributes.fields, name)
                            .map(|value| dimensions::text(Some(value)))
                    };

                    rules::passes(&watch.rule.filters, |name, pattern| {
                        attribute_text(name).is_some_and(|text| rules::matches(pattern, &text))
                    })
                };

                Summing {
                    core,
                    environment,
                    routes,
                    metric,
                    watch,
                    events: events.iter().filter(passes).collect(),
                }
                .write_all(self);
            }
        }

        std::mem::take(&mut self.lost)
    }

    /// Whether evidence would soon find no room.
    pub fn is_filling(&self) -> bool {
        let [by_user, blocks, ..] = &self.by_kind;
        by_user.is_filling() || blocks.is_filling()
    }

    pub async fn flush(&mut self, core: &Core) -> Result<(), Status> {
        for writer in &mut self.by_kind {
            writer.flush(&core.replica).await?;
        }
        Ok(())
    }
}
