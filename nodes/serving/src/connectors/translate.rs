//! Turns Kafka records into validated batches of exposures and outcomes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arc_swap::Guard;
use featureops_automation::guard::outcomes::Guarded;
use featureops_connectors::Result;
use featureops_connectors::kafka::{Event, Message, Offsets, Polled, Settings};
use featureops_core::ingest::validation::detail;
use featureops_core::limits::EVENTS_MAX;
use featureops_core::publish::registry::Registry;
use featureops_proto::log::Batch;
use featureops_proto::timestamp;
use featureops_proto::v1::{Exposure, FactBatch, Outcome};
use featureops_state::connectors::KAFKA_IN;
use featureops_text::json;
use prost_types::Timestamp;

use crate::host::Host;
use crate::services::facts::Facts;

/// One poll, ready to commit.
pub struct Translated {
    pub batches: Vec<Batch>,
    /// For the guardrails, once the batches are committed.
    pub guarded: Vec<Guarded>,
    pub rejected: Vec<(Message, String)>,
    pub offsets: Offsets,
    pub records: u64,
    pub skipped: u64,
    pub lag: u64,
    pub lost: u64,
    pub last_time_ms: Option<i64>,
}

pub fn translate(host: &Arc<Host>, polled: Polled) -> Result<Translated> {
    let Polled { messages, offsets, lag, lost } = polled;
    let published = Guard::into_inner(host.publisher.load());
    let settings = &host.connectors.settings.kafka;
    let mut events =
        Events { settings, registry: &published.registry, exposures: Vec::new(), outcomes: Vec::new() };
    let (mut errors, mut skipped) = (BTreeMap::new(), 0);
    for (index, message) in messages.iter().enumerate() {
        match events.add(index, message) {
            Ok(is_used) => skipped += u64::from(!is_used),
            Err(reason) => drop(errors.insert(index, reason)),
        }
    }
    let (mut batches, mut guarded) = (Vec::new(), Vec::new());
    while let Some((sources, sent)) = events.next_batch() {
        let (batch, unusable) =
            Facts(host.clone()).admit(&sent).map_err(|error| error.message().to_owned())?;
        host.observation.covariates_unusable.fetch_add(unusable, Ordering::Relaxed);
        for invalid in &batch.door {
            errors.extend(
                sources
                    .get(invalid.index as usize)
                    .map(|source| (*source, detail(invalid.verdict).to_owned())),
            );
        }
        batches.push(batch);
        if let Some(mut selected) = host.guards.select(host, sent) {
            add_attributes(host, &mut selected, &sources, &messages);
            guarded.push(selected);
        }
    }
    let (records, last_time_ms) = (messages.len() as u64, messages.last().and_then(record_time_ms));
    let rejected = messages
        .into_iter()
        .enumerate()
        .filter_map(|(index, message)| Some((message, errors.remove(&index)?)));
    Ok(Translated {
        batches,
        guarded,
        rejected: rejected.collect(),
        offsets,
        records,
        skipped,
        lag,
        lost,
        last_time_ms,
    })
}

/// Only guardrails read an outcome's attributes, so they are parsed only for guarded outcomes.
fn add_attributes(host: &Host, guarded: &mut Guarded, sources: &[usize], messages: &[Message]) {
    let names = RefCell::new(BTreeSet::<String>::new());
    let reads_all = guarded.reads(host, &|name| {
        names.borrow_mut().insert(name.to_owned());
        false
    });
    let names = names.into_inner();
    if !reads_all && names.is_empty() {
        return;
    }
    let mapping = &host.connectors.settings.kafka.mapping;
    for (index, outcome) in guarded.outcomes_mut() {
        let record = sources.get(index as usize).and_then(|source| messages.get(*source)?.value.as_deref());
        if let Some(event) = record.and_then(|record| mapping.read(record).ok()) {
            let read = event.attributes().into_iter().filter(|(name, _)| reads_all || names.contains(name));
            outcome.attributes = read.map(|(name, value)| (name, json::value(value))).collect();
        }
    }
}

/// Events, each with the index of its record.
struct Events<'a> {
    settings: &'a Settings,
    registry: &'a Registry,
    exposures: Vec<(usize, Exposure)>,
    outcomes: Vec<(usize, Outcome)>,
}

impl Events<'_> {
    /// Returns whether the record is about a known experiment or metric.
    fn add(&mut self, index: usize, message: &Message) -> Result<bool> {
        let (settings, Some(record)) = (self.settings, &message.value) else { return Ok(false) };
        let event = settings.mapping.read(record)?;
        let Some(name) = event.name() else { return Ok(false) };
        if settings.exposure_events.iter().any(|exposure| *exposure == name) {
            return self.add_exposure(index, message, &event);
        }
        let mut mapped = settings
            .metrics
            .iter()
            .filter(|(from, _)| *from == name)
            .map(|(_, metric)| metric.as_str())
            .peekable();
        let is_own_metric = mapped.peek().is_none();
        if is_own_metric && self.registry.metric(&settings.environment, &name).is_none() {
            return Ok(false);
        }
        for metric in mapped.chain(is_own_metric.then_some(&*name)) {
            let outcome = Outcome {
                metric: metric.to_owned(),
                unit: event.user()?,
                value: event.value()?,
                event_time: event_time(message, &event)?,
                receipt: event.receipt(),
                ..Outcome::default()
            };
            self.outcomes.push((index, outcome));
        }
        Ok(true)
    }

    fn add_exposure(&mut self, index: usize, message: &Message, event: &Event<'_>) -> Result<bool> {
        let experiment = event.experiment()?;
        let Some(known) = self.registry.experiment(&self.settings.environment, &experiment) else {
            return Ok(false);
        };
        let mut all = None;
        let declared = known
            .attributes()
            .filter_map(|name| all.get_or_insert_with(|| event.attributes()).remove_entry(name));
        let exposure = Exposure {
            attributes: declared.map(|(name, value)| (name, json::value(value))).collect(),
            experiment,
            unit: event.user()?,
            variant: event.variant()?,
            event_time: event_time(message, event)?,
            receipt: event.receipt(),
            ..Exposure::default()
        };
        self.exposures.push((index, exposure));
        Ok(true)
    }

    /// The next batch, and the record of each of its events.
    fn next_batch(&mut self) -> Option<(Vec<usize>, FactBatch)> {
        let (mut sources, exposures): (Vec<_>, Vec<_>) =
            self.exposures.drain(..self.exposures.len().min(EVENTS_MAX)).unzip();
        let count = self.outcomes.len().min(EVENTS_MAX - exposures.len());
        let (more, outcomes): (Vec<_>, Vec<_>) = self.outcomes.drain(..count).unzip();
        sources.extend(more);
        let (environment, producer) = (self.settings.environment.clone(), KAFKA_IN.to_owned());
        (!sources.is_empty())
            .then_some((sources, FactBatch { environment, producer, sequence: 0, exposures, outcomes }))
    }
}

fn event_time(message: &Message, event: &Event<'_>) -> Result<Option<Timestamp>> {
    Ok(event.time_ms()?.or(record_time_ms(message)).map(timestamp))
}

/// Kafka uses -1 for a record without a time.
fn record_time_ms(message: &Message) -> Option<i64> {
    (message.time_ms > 0).then_some(message.time_ms)
}
