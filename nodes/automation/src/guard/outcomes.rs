//! Sums the outcomes of guarded metrics by the variant that each user is served.
//!
//! Whole batches are dropped under overload, which affects all variants alike.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use featureops_actors::supervisor;
use featureops_cluster::environment::BoxFuture;
use featureops_core::Core;
use featureops_core::ingest::dimensions;
use featureops_core::publish::publisher::Published;
use featureops_core::store::AggregateWriter;
use featureops_evaluation::{Context, evaluate_flag, experiment_bucket, split_share};
use featureops_guard::{ALL_TRAFFIC, Weighted, quantile_of};
use featureops_proto::unix_ms;
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::metric::Kind;
use featureops_proto::v1::{FactBatch, Outcome, Reason, ReportFactsResponse, Verdict};
use featureops_state::State;
use featureops_state::guards::{BUCKETS, GuardPlan, OTHER_FLAGS, OUTCOMES, SEGMENTS, USERS};
use featureops_state::store::AggregateKind;
use featureops_state::telemetry::Histogram;
use parking_lot::Mutex;
use prost::Message as _;
use prost_types::Struct;

/// Batches wait between one and two ticks, so that their users' exposures reach the log first.
const TICK: Duration = Duration::from_millis(400);
const MAX_QUEUED_BYTES: usize = 4 << 20;
/// Flags of an environment that are compared on metrics which they do not guard.
pub(super) const MAX_OTHER_FLAGS: usize = 32;
/// Stored buckets hold this many of the telemetry's, because each has sums for every group of users.
pub(super) const BUCKET_WIDTH: usize = 2;
const KINDS: [&AggregateKind; 5] = [&OUTCOMES, &BUCKETS, &USERS, &SEGMENTS, &OTHER_FLAGS];

/// The flags that guard one metric, and whether each needs quantiles.
type Guarding = BTreeMap<String, bool>;

#[derive(Default)]
struct Routes {
    metrics: BTreeMap<String, Guarding>,
    plans: BTreeMap<String, GuardPlan>,
    others: Vec<String>,
}

fn routes(core: &Core) -> BTreeMap<String, Arc<Routes>> {
    let plan_of =
        |environment: &str, flag: &str| core.replica.read(|state| state.guard_plan(environment, flag));
    let mut all = BTreeMap::<String, Routes>::new();
    for plan in core
        .replica
        .read(State::guarded_flags)
        .iter()
        .filter_map(|(environment, flag)| plan_of(environment, flag))
    {
        let routes = all.entry(plan.environment.clone()).or_default();
        for rule in plan.rules.iter().filter(|rule| rule.source() == Source::Outcomes) {
            for metric in [&rule.metric, &rule.per].into_iter().filter(|metric| !metric.is_empty()) {
                *routes.metrics.entry(metric.clone()).or_default().entry(plan.flag.clone()).or_default() |=
                    quantile_of(rule).is_some();
            }
        }
        routes.plans.insert(plan.flag.clone(), plan);
    }
    for (environment, routes) in &mut all {
        routes.others = core.replica.read(|state| state.split_flags(environment, MAX_OTHER_FLAGS));
        routes.plans.extend(
            routes.others.iter().filter_map(|flag| Some((flag.clone(), plan_of(environment, flag)?))),
        );
    }
    all.into_iter().map(|(environment, routes)| (environment, Arc::new(routes))).collect()
}

/// The guarded outcomes of one batch, with the flags as they were when it arrived.
pub struct Guarded {
    environment: String,
    outcomes: Vec<Outcome>,
    /// Their places among the events of the batch.
    indices: Vec<u32>,
    routes: Arc<Routes>,
    published: Arc<Published>,
    arrival_ms: i64,
}

impl Guarded {
    /// Whether the sums depend on an attribute that `wanted` accepts.
    pub fn reads(&self, core: &Core, wanted: &dyn Fn(&str) -> bool) -> bool {
        let snapshot = &self.published.snapshot;
        let segments = core.replica.read(|state| state.telemetry_settings().segment_attributes);
        let evaluated = self.routes.plans.values().filter(|plan| plan.experiment == 0);
        segments.iter().any(|name| wanted(name.as_str()))
            || evaluated
                .filter_map(|plan| snapshot.get(&plan.environment, &plan.flag))
                .any(|flag| snapshot.depends_on(flag, wanted, &|_| false))
    }

    /// The outcomes, each with its index in the batch.
    pub fn outcomes_mut(&mut self) -> impl Iterator<Item = (u32, &mut Outcome)> {
        self.indices.iter().copied().zip(&mut self.outcomes)
    }

    /// Reports the outcomes that only a guardrail uses as counted.
    pub fn acknowledge(&self, response: &mut ReportFactsResponse) {
        let before = response.verdicts.len();
        response.verdicts.retain(|event| {
            event.verdict() != Verdict::Unused || self.indices.binary_search(&event.index).is_err()
        });
        response.counted += (before - response.verdicts.len()) as u32;
    }
}

/// Adds the attributes that evaluation had, and that an outcome's sender did not.
pub trait Enricher: Send + Sync {
    fn enrich<'a>(&'a self, batches: &'a mut [Guarded]) -> BoxFuture<'a, ()>;
}

/// One node's outcomes that are not summed yet.
#[derive(Default)]
pub struct GuardQueue {
    routes: ArcSwap<BTreeMap<String, Arc<Routes>>>,
    /// Monotonic time at which the routes are read again.
    refresh_ms: Mutex<u64>,
    /// With their size in bytes.
    batches: Mutex<(Vec<Guarded>, usize)>,
}

impl GuardQueue {
    /// Keeps the outcomes that a guardrail watches. Pass them to [`Self::push`] once the log has taken the batch for the first time.
    #[must_use]
    pub fn select(&self, core: &Core, batch: FactBatch) -> Option<Guarded> {
        let FactBatch { environment, exposures, outcomes, .. } = batch;
        let now_ms = core.clock.monotonic_ms();
        if let Some(mut refresh_ms) =
            self.refresh_ms.try_lock().filter(|due| now_ms >= **due && !outcomes.is_empty())
        {
            let routes = routes(core);
            *refresh_ms =
                now_ms + 50 + routes.values().map(|routes| 2 * routes.plans.len() as u64).sum::<u64>();
            self.routes.store(Arc::new(routes));
        }
        let environment = environment.strip_prefix("environments/").unwrap_or(&environment);
        let routes = Arc::clone(self.routes.load().get(environment)?);
        let numbered = (exposures.len() as u32..).zip(outcomes);
        let (indices, outcomes): (Vec<_>, Vec<_>) = numbered
            .filter(|(_, outcome)| !outcome.unit.is_empty() && routes.metrics.contains_key(&outcome.metric))
            .unzip();
        (!outcomes.is_empty()).then(|| Guarded {
            environment: environment.to_owned(),
            outcomes,
            indices,
            routes,
            published: Arc::clone(&core.publisher.load()),
            arrival_ms: core.log_time_ms(),
        })
    }

    pub fn push(&self, batch: Guarded) {
        let bytes: usize = batch.outcomes.iter().map(Outcome::encoded_len).sum();
        let mut queue = self.batches.lock();
        if queue.1 < MAX_QUEUED_BYTES {
            queue.0.push(batch);
            queue.1 += bytes;
        }
    }
}

/// An outcome and its user.
struct Event<'a> {
    context: Context<'a>,
    unit_hash: u64,
    time_ms: i64,
    value: f64,
}

/// The variant that the user was assigned at random, and its probability.
fn assigned<'a>(
    core: &Core,
    published: &'a Published,
    plan: &'a GuardPlan,
    event: &Event<'_>,
) -> Option<(&'a str, f64)> {
    let snapshot = &published.snapshot;
    let flag = snapshot.get(&plan.environment, &plan.flag).filter(|_| plan.active && plan.has_control())?;
    if plan.experiment != 0 {
        let bucket = experiment_bucket(flag, &event.context)?;
        let (arm, share) =
            core.replica.read(|state| state.served_arm(plan.experiment, event.unit_hash, bucket))?;
        return Some((plan.arms.get(arm)?.variant.as_str(), share));
    }
    if plan.fractional {
        let evaluation = evaluate_flag(snapshot, flag, &event.context, event.time_ms);
        return evaluation
            .variant
            .filter(|_| evaluation.reason == Reason::TargetingMatch)
            .map(|variant| (variant, 1.0));
    }
    split_share(snapshot, flag, &event.context, event.time_ms, plan.control())
}

/// Kind, start of the period, and labels.
type PointKey<'a> = (&'static str, i64, [&'a str; 4], Vec<String>);

#[derive(Default)]
struct Sums<'a>(BTreeMap<PointKey<'a>, Vec<f64>>);

impl<'a> Sums<'a> {
    fn point(
        &mut self,
        kind: &AggregateKind,
        start_ms: i64,
        series: [&'a str; 4],
        more: Vec<String>,
    ) -> &mut [f64] {
        self.0.entry((kind.name, start_ms, series, more)).or_insert_with(|| vec![0.0; kind.columns.len()])
    }
}

fn sum(core: &Core, batch: Guarded, writers: &mut [AggregateWriter]) {
    let Guarded { environment, outcomes, routes, published, arrival_ms, .. } = batch;
    let Some(key) = core.unit_key.get() else { return };
    let (mut names, period_ms) = core
        .replica
        .read(|state| (state.telemetry_settings().segment_attributes, state.telemetry_period_ms()));
    names.sort();
    let mut sums = Sums::default();
    for Outcome { metric, unit, value, event_time, attributes, .. } in outcomes {
        let Some((metric, guarding)) = routes.metrics.get_key_value(&metric) else { continue };
        let Some(entry) = published.registry.metric(&environment, metric) else { continue };
        let Ok(counted) = entry.fixed_point(value) else { continue };
        let labels = names
            .iter()
            .filter_map(|name| Some(format!("{name}={}", dimensions::text(Some(attributes.get(name)?)))));
        let segment: Vec<String> = labels.collect();
        let attributes = Struct { fields: attributes };
        let event = Event {
            context: Context::new(&attributes).with_targeting_key(&unit).with_unit_key(key),
            unit_hash: key.hash(unit.as_bytes()),
            time_ms: event_time.as_ref().map_or(arrival_ms, unix_ms).clamp(0, arrival_ms.max(0)),
            value: if entry.kind == Kind::Mean { value.unwrap_or(1.0) } else { counted as f64 },
        };
        let start_ms = event.time_ms - event.time_ms % period_ms;
        let served = |flag: &String| assigned(core, &published, routes.plans.get(flag)?, &event);
        let all = (ALL_TRAFFIC, (ALL_TRAFFIC, 1.0), guarding.values().any(|quantiles| *quantiles));
        let own =
            guarding.iter().filter_map(|(flag, quantiles)| Some((flag.as_str(), served(flag)?, *quantiles)));
        for (flag, (variant, share), quantiles) in own.chain([all]) {
            let series = [environment.as_str(), flag, metric.as_str(), variant];
            let weighted = Weighted::new(event.unit_hash, event.value, share);
            weighted.add_clustered(sums.point(&OUTCOMES, start_ms, series, Vec::new()));
            if quantiles {
                let bucket = (Histogram::bucket_of(event.value) / BUCKET_WIDTH).to_string();
                weighted.add_clustered(sums.point(&BUCKETS, start_ms, series, vec![bucket]));
            }
            if !segment.is_empty() {
                SEGMENTS.merge(sums.point(&SEGMENTS, start_ms, series, segment.clone()), &weighted.moments());
            }
            weighted.add_user(sums.point(
                &USERS,
                arrival_ms,
                [environment.as_str(), flag, variant, ""],
                Vec::new(),
            ));
        }
        for flag in routes.others.iter().filter(|flag| !guarding.contains_key(*flag)) {
            if let Some((variant, share)) = served(flag) {
                let series = [environment.as_str(), flag.as_str(), metric.as_str(), variant];
                Weighted::new(event.unit_hash, event.value, share).add_clustered(sums.point(
                    &OTHER_FLAGS,
                    start_ms,
                    series,
                    Vec::new(),
                ));
            }
        }
    }
    for ((name, start_ms, series, more), values) in sums.0 {
        if let Some((_, writer)) = KINDS.iter().zip(writers.iter_mut()).find(|(kind, _)| kind.name == name) {
            writer.add(series.into_iter().map(str::to_owned).chain(more).collect(), start_ms, &values);
        }
    }
}

/// Sums queued batches and sends the sums to the log, until it is dropped.
pub(super) async fn run(automation: Arc<crate::Automation>, enricher: Arc<dyn Enricher>) {
    let core = &automation.core;
    let (mut waiting, mut writers, mut flush_ms) = (Vec::new(), Vec::new(), 0);
    loop {
        supervisor::sleep(TICK).await;
        let (arrived, _) = std::mem::take(&mut *automation.guards.batches.lock());
        let mut due: Vec<Guarded> = std::mem::replace(&mut waiting, arrived);
        if !due.is_empty() {
            enricher.enrich(&mut due).await;
            if writers.is_empty() {
                let node = core.replica.health().node;
                writers.extend(KINDS.map(|kind| AggregateWriter::new(kind, node, core.entropy.next_u64())));
            }
            let summed = super::compute(core, move |core| {
                due.into_iter().for_each(|batch| sum(core, batch, &mut writers));
                writers
            });
            writers = summed.await;
        }
        let now_ms = core.clock.monotonic_ms();
        if !writers.is_empty() && now_ms >= flush_ms {
            flush_ms = now_ms + core.replica.read(State::telemetry_period_ms) as u64 / 20;
            for writer in &mut writers {
                if let Err(status) = writer.flush(&core.replica).await {
                    tracing::debug!(error = status.message(), "guardrail sums will be sent again");
                    break;
                }
            }
        }
    }
}
