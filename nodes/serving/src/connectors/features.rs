//! Adds attributes from Redis to the context of a request whose flags use them.
//!
//! A request makes at most one lookup, and only for a declared attribute that the caller did not send. Targeting with
//! `missing` or a computed `var` counts as reading all of them. A value of the wrong type or over 1 KiB is ignored.
//!
//! After a failed lookup the context names the attributes that are unknown, and a flag that reads one enrolls nobody.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::http::{Extensions, HeaderMap};
use featureops_actors::supervisor;
use featureops_automation::guard::outcomes::{Enricher, Guarded};
use featureops_cluster::environment::BoxFuture;
use featureops_connectors::features::{FeatureStore, Lookup};
use featureops_core::mirror;
use featureops_core::publish::publisher::Published;
use featureops_evaluation::internal::{UNAVAILABLE_ATTRIBUTE, is_unchecked};
use featureops_evaluation::limits::MAX_UNIT_BYTES;
use featureops_evaluation::{CompiledFlag, Context, Snapshot};
use featureops_proto::internal::names;
use featureops_proto::v1::Outcome;
use featureops_values::json;
use prost_types::Struct;
use prost_types::value::Kind;

use crate::fronts::context::{Overlay, is_absent};
use crate::fronts::selector::Scope;
use crate::host::Host;

/// Carries a failed lookup from the context to the answer's metadata.
pub const STATUS_ATTRIBUTE: &str = "featureopsFeatureStore";
/// The status after a failed lookup for which no cached attributes stood in.
pub(crate) const UNAVAILABLE: &str = "UNAVAILABLE";
const PING_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn keep_connected(store: Arc<FeatureStore>) {
    loop {
        supervisor::sleep(PING_INTERVAL).await;
        store.check_connection().await;
    }
}

/// Where a request looks for its flags.
#[derive(Clone, Copy)]
pub enum Flags<'a> {
    Environment(&'a str),
    Scope(&'a Scope),
}

/// Completes a context for one flag, or for all if `key` is `None`. Attributes that it already has are kept.
///
/// A relay asks a node for the answers that it cannot give by itself instead.
pub async fn enrich(host: &Host, flags: Flags<'_>, key: Option<&str>, context: &mut Struct) {
    if let Some(relay) = host.connectors.relay() {
        if let Some(missing) = relay.missing_answers(host, flags, key, context) {
            Box::pin(relay.fetch_answers(host, missing, context)).await;
        }
        return;
    }

    let Some(store) = &host.connectors.features else {
        return;
    };
    let is_missing = |name: &str| store.provides(name) && is_absent(context.fields.get(name));
    if !any_uses(&host.publisher.load(), flags, key, &is_missing) {
        return;
    }
    let Some(user) = Context::new(context)
        .unit()
        .filter(|user| user.len() <= MAX_UNIT_BYTES)
    else {
        return;
    };

    let (features, status) = match store.lookup(user).await {
        Lookup::Fresh(features) => (features, None),
        Lookup::Stale(features) => (features, Some("STALE")),
        Lookup::Unavailable => (Arc::default(), Some(UNAVAILABLE)),
    };

    for (name, value) in features.iter() {
        if is_absent(context.fields.get(name)) {
            let value = json::value(value.clone());
            context.fields.insert(name.clone(), value);
        }
    }

    if let Some(status) = status {
        context
            .fields
            .insert(STATUS_ATTRIBUTE.to_owned(), status.into());
    }
    if status == Some(UNAVAILABLE) {
        mark_unavailable(context, store.attribute_names());
    }
}

/// Marks those of a store's attributes as unknown that the context lacks.
pub(crate) fn mark_unavailable<'n>(context: &mut Struct, names: impl Iterator<Item = &'n str>) {
    let unknown = Vec::from_iter(names.filter(|name| is_absent(context.fields.get(*name))));
    context
        .fields
        .insert(UNAVAILABLE_ATTRIBUTE.to_owned(), unknown.join(",").into());
}

/// Call it for a read that no experiment decided. It is counted if a failed lookup kept the user out of the flag's.
#[inline]
pub(crate) fn count_unenrolled(
    host: &Host,
    snapshot: &Snapshot,
    flag: &CompiledFlag,
    context: &Context<'_>,
) {
    if let Some(store) = &host.connectors.features
        && flag.experiment().is_some()
        && is_unchecked(snapshot, flag, context)
    {
        store.unenrolled().fetch_add(1, Ordering::Relaxed);
    }
}

/// The sorted names of the attributes that nodes look up. A relay has its node's.
pub(crate) fn store_attributes(host: &Host) -> Vec<String> {
    if let Some(rules) = mirror::rules(host) {
        return rules.store_attributes.clone();
    }
    let stores = host.connectors.features.iter();
    let names = stores.flat_map(|store| store.attribute_names());
    let mut names = Vec::from_iter(names.map(str::to_owned));
    names.sort_unstable();
    names
}

/// Like [`enrich`], for a flagd request, whose targeting key may come from a header.
pub async fn enrich_flagd(
    host: &Host,
    headers: &HeaderMap,
    extensions: &Extensions,
    key: &str,
    context: &mut Option<Struct>,
) {
    if is_configured(host)
        && let Ok(scope) = host.fronts.scope(headers, extensions, "")
    {
        let complete = Overlay::of(host).over(context.take(), headers);
        enrich(
            host,
            Flags::Scope(&scope),
            Some(key),
            context.insert(complete),
        )
        .await;
    }
}

impl Enricher for Host {
    fn enrich<'a>(&'a self, batches: &'a mut [Guarded]) -> BoxFuture<'a, ()> {
        Box::pin(enrich_guarded(self, batches))
    }
}

/// Completes the contexts of outcomes, whose flags the guardrails evaluate again.
async fn enrich_guarded(host: &Host, batches: &mut [Guarded]) {
    let Some(store) = &host.connectors.features else {
        return;
    };
    let mut reading: Vec<&mut Guarded> = batches.iter_mut().collect();
    reading.retain(|batch| batch.reads(host, &|name| store.provides(name)));

    let mut users: Vec<&str> = Vec::new();
    for batch in &mut reading {
        for outcome in with_usable_ids(batch) {
            users.push(outcome.unit.as_str());
        }
    }
    store.prefetch(&users).await;

    for batch in reading {
        tokio::task::coop::consume_budget().await;
        complete(host, store, batch);
    }
}

fn with_usable_ids(batch: &mut Guarded) -> impl Iterator<Item = &mut Outcome> {
    let outcomes = batch.outcomes_mut().map(|(_, outcome)| outcome);
    outcomes.filter(|outcome| outcome.unit.len() <= MAX_UNIT_BYTES)
}

/// Adds the cached attributes. A user without a cache entry had no answer from Redis, which the guardrails must know.
fn complete(host: &Host, store: &FeatureStore, batch: &mut Guarded) {
    let mut unknown = BTreeSet::<&str>::new();
    let mut unchecked = 0;
    for outcome in with_usable_ids(batch) {
        let Some(features) = store.cached(&outcome.unit) else {
            let names = store.attribute_names();
            unknown.extend(names.filter(|name| is_absent(outcome.attributes.get(*name))));
            unchecked += 1;
            continue;
        };

        for (name, value) in features.iter() {
            if is_absent(outcome.attributes.get(name)) {
                let value = json::value(value.clone());
                outcome.attributes.insert(name.clone(), value);
            }
        }
    }

    if !unknown.is_empty() {
        host.guards
            .miss_lookups(batch, &|name| unknown.contains(name), unchecked);
    }
}

/// `STALE` or `UNAVAILABLE` if the lookup failed and this flag uses the feature store.
pub fn degraded<'c>(
    host: &Host,
    environment: &str,
    key: &str,
    context: &Context<'c>,
) -> Option<&'c str> {
    let store = host.connectors.features.as_ref()?;
    let Some(Kind::StringValue(status)) = &context.attribute(STATUS_ATTRIBUTE)?.kind else {
        return None;
    };
    let is_known = matches!(status.as_str(), "STALE" | UNAVAILABLE);
    let flags = Flags::Environment(environment);
    (is_known
        && any_uses(&host.publisher.load(), flags, Some(key), &|name| {
            store.provides(name)
        }))
    .then_some(status.as_str())
}

pub(crate) fn provides(host: &Host, attribute: &str) -> bool {
    host.connectors
        .features
        .as_ref()
        .is_some_and(|store| store.provides(attribute))
}

/// Whether an evaluation may have to wait for [`enrich`].
pub(crate) fn is_configured(host: &Host) -> bool {
    host.connectors.features.is_some() || host.connectors.relay().is_some()
}

fn any_uses(
    published: &Published,
    flags: Flags<'_>,
    key: Option<&str>,
    wanted: &dyn Fn(&str) -> bool,
) -> bool {
    let snapshot = &published.snapshot;
    let declares = |number| {
        published
            .registry
            .experiment_by_number(number)
            .is_some_and(|found| found.attributes().any(wanted))
    };

    let uses = |flag: &CompiledFlag| snapshot.depends_on(flag, wanted, &declares);
    match (flags, key) {
        (Flags::Scope(scope), Some(key)) => scope.select(published).find(key).is_some_and(uses),
        (Flags::Scope(scope), None) => scope.select(published).flags().into_values().any(uses),
        (Flags::Environment(name), _) => {
            let environment = name.strip_prefix(names::ENVIRONMENTS).unwrap_or(name);
            match key {
                Some(key) => snapshot.get(environment, key).is_some_and(uses),
                None => snapshot.flags(environment).any(uses),
            }
        }
    }
}
