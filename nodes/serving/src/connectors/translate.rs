//! Turns Kafka records into validated batches of exposures and outcomes.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arc_swap::Guard;
use featureops_automation::guard::outcomes::Guarded;
use featureops_connectors::Result;
use featureops_connectors::kafka::{Event, Message, Offsets, Polled, Settings};
use featureops_core::ingest::events::Envelope;
use featureops_core::ingest::properties::fit;
use featureops_core::ingest::validation::detail;
use featureops_core::limits::EVENTS_MAX;
use featureops_core::publish::intake::Definitions;
use featureops_core::publish::registry::Registry;
use featureops_evaluation::ANONYMOUS_ID_ATTRIBUTE;
use featureops_proto::log::Batch;
use featureops_proto::log::event_log::Source;
use featureops_proto::timestamp;
use featureops_proto::v1::metric::Kind;
use featureops_proto::v1::{Exposure, FactBatch, Outcome, Verdict};
use featureops_state::connectors::KAFKA_IN;
use featureops_text::json;
use prost_types::{Timestamp, Value};

use crate::host::Host;
use crate::services::facts::Facts;

/// Records that are parsed and validated together. Their parsed properties fit in the processor's cache.
const CHUNK_RECORDS: usize = 256;
/// Properties are limited per batch, so beyond this the rest of a poll forms as few batches as possible.
const MAX_CHUNKED_PROPERTY_BYTES: usize = 512 << 10;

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
    let mut events = Events {
        settings,
        registry: &published.registry,
        exposures: Vec::new(),
        outcomes: Vec::new(),
        links: Vec::new(),
    };
    let (mut errors, mut skipped) = (BTreeMap::new(), 0);
    let (mut batches, mut guarded) = (Vec::<Batch>::new(), Vec::new());
    let mut unread = messages.iter().enumerate();
    while unread.len() > 0 {
        let logs = batches.iter().filter_map(|batch| batch.events.as_ref());
        let is_large = logs.map(|log| log.properties.len()).sum::<usize>() > MAX_CHUNKED_PROPERTY_BYTES;
        for (index, message) in unread.by_ref().take(if is_large { usize::MAX } else { CHUNK_RECORDS }) {
            match events.add(index, message) {
                Ok(is_used) => skipped += u64::from(!is_used),
                Err(reason) => drop(errors.insert(index, reason)),
            }
        }
        while let Some((sources, sent, envelope)) = events.next_batch() {
            let (batch, unusable) =
                Facts(host.clone()).admit(&sent, &envelope).map_err(|error| error.message().to_owned())?;
            host.observation.covariates_unusable.fetch_add(unusable, Ordering::Relaxed);
            let is_fault = |verdict: Verdict| {
                !matches!(verdict, Verdict::UnknownMetric | Verdict::Filtered) || batch.events.is_none()
            };
            for invalid in batch.door.iter().filter(|door| is_fault(door.verdict())) {
                let further =
                    (invalid.index as usize).checked_sub(sources.len()).and_then(|at| batch.origins.get(at));
                let source = sources.get(*further.unwrap_or(&invalid.index) as usize);
                errors.extend(source.map(|source| (*source, detail(invalid.verdict).to_owned())));
            }
            batches.push(batch);
            if let Some(mut selected) = host.guards.select_from(host, sent, Source::Kafka) {
                add_attributes(host, &mut selected, &sources, &messages);
                guarded.push(selected);
            }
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
    /// Anonymous id and user id.
    links: Vec<(String, String)>,
}

impl Events<'_> {
    /// Returns whether the record is about a known experiment or metric.
    fn add(&mut self, index: usize, message: &Message) -> Result<bool> {
        let (settings, Some(record)) = (self.settings, &message.value) else { return Ok(false) };
        let event = settings.mapping.read(record)?;
        let intake = self.registry.intake();
        let link = event
            .anonymous()
            .filter(|_| intake.is_available())
            .and_then(|id| Some((id.into_owned(), event.user().ok()?)));
        let link = link.filter(|(anonymous, user)| anonymous != user);
        self.links.extend(link.clone());
        let anonymous = link.map(|(anonymous, _)| anonymous);
        let Some(name) = event.name() else { return Ok(anonymous.is_some()) };
        if settings.exposure_events.iter().any(|exposure| *exposure == name) {
            return self.add_exposure(index, message, &event, anonymous);
        }
        let mapped =
            settings.metrics.iter().filter(|(from, _)| *from == name).map(|(_, metric)| metric.as_str());
        let mapped: Vec<&str> = mapped.collect();
        let definitions = intake.definitions(&settings.environment);
        let is_read = definitions.is_some_and(|own| !own.readers(&name).is_empty());
        let is_used = is_read || !mapped.is_empty();
        if !is_used && !intake.records_history() {
            return Ok(false);
        }
        let reads_properties =
            intake.records_history() || definitions.is_some_and(Definitions::reads_properties);
        let outcome = || -> Result<Outcome> {
            Ok(Outcome {
                metric: name.clone().into_owned(),
                unit: event.user()?,
                // From feature level 5, only a metric that needs the value misses it.
                value: event
                    .value()
                    .or_else(|error| if intake.is_available() { Ok(None) } else { Err(error) })?,
                event_time: event_time(message, &event)?,
                receipt: event.receipt(),
                id: String::new(),
                attributes: self.attributes(reads_properties.then_some(&event), anonymous, &|_| false),
            })
        };
        let outcome = match outcome() {
            // A topic may hold records of any other shape.
            Err(_) if !is_used => return Ok(false),
            outcome => outcome?,
        };
        for metric in &mapped {
            let kind = self.registry.metric(&settings.environment, metric).map(|known| known.kind);
            if kind.is_none() && intake.is_available() {
                return Err(detail(Verdict::UnknownMetric.into()).to_owned());
            }
            // A mapped event converts whatever its amount.
            let value = outcome.value.filter(|_| kind != Some(Kind::Proportion));
            self.outcomes.push((index, Outcome { metric: (*metric).to_owned(), value, ..outcome.clone() }));
        }
        // A metric with the event's name counts it only if the event is not mapped, but a definition always does.
        let is_defined =
            definitions.iter().flat_map(|own| own.readers(&name)).all(|own| !own.reader.is_plain());
        if mapped.is_empty()
            || is_defined && (is_read || intake.records_history()) && !mapped.contains(&&*name)
        {
            self.outcomes.push((index, outcome));
        }
        Ok(is_used)
    }

    fn attributes(
        &self,
        event: Option<&Event<'_>>,
        anonymous: Option<String>,
        is_declared: &dyn Fn(&str) -> bool,
    ) -> BTreeMap<String, Value> {
        let (intake, environment) = (self.registry.intake(), &self.settings.environment);
        let mut attributes =
            event.and_then(Event::attributes_json).and_then(json::parse_fields).unwrap_or_default();
        let is_unit = |name: &str| {
            intake.definitions(environment).is_some_and(|own| own.unit_attributes().any(|own| own == name))
        };
        fit(&mut attributes, &|name| {
            is_declared(name) || is_unit(name) || intake.keep(environment).reaches(name)
        });
        attributes.extend(anonymous.map(|id| (ANONYMOUS_ID_ATTRIBUTE.to_owned(), id.into())));
        attributes
    }

    fn add_exposure(
        &mut self,
        index: usize,
        message: &Message,
        event: &Event<'_>,
        anonymous: Option<String>,
    ) -> Result<bool> {
        event.experiment()?;
        let find = |key: Cow<'_, str>| {
            Some((self.registry.experiment(&self.settings.environment, &key)?, key.into_owned()))
        };
        let Some((known, experiment)) = event.experiments().find_map(find) else { return Ok(false) };
        let intake = self.registry.intake();
        let reads = intake.records_history()
            || known.attributes().chain(intake.unit_attribute(known.number)).next().is_some();
        let variant = event.variants().find(|variant| known.arm(variant).is_some());
        let exposure = Exposure {
            attributes: self.attributes(reads.then_some(event), anonymous, &|name| {
                known.attributes().any(|own| own == name)
            }),
            experiment,
            unit: event.user()?,
            variant: variant.map_or_else(|| event.variant(), |variant| Ok(variant.into_owned()))?,
            event_time: event_time(message, event)?,
            receipt: event.receipt(),
            ..Exposure::default()
        };
        self.exposures.push((index, exposure));
        Ok(true)
    }

    /// The next batch, and the record of each of its events.
    fn next_batch(&mut self) -> Option<(Vec<usize>, FactBatch, Envelope)> {
        let (mut sources, exposures): (Vec<_>, Vec<_>) =
            self.exposures.drain(..self.exposures.len().min(EVENTS_MAX)).unzip();
        let count = self.outcomes.len().min(EVENTS_MAX - exposures.len());
        let (more, outcomes): (Vec<_>, Vec<_>) = self.outcomes.drain(..count).unzip();
        sources.extend(more);
        let (environment, producer) = (self.settings.environment.clone(), KAFKA_IN.to_owned());
        let mut envelope = Envelope::from(Source::Kafka);
        envelope.links = std::mem::take(&mut self.links);
        (!sources.is_empty() || !envelope.is_empty()).then_some((
            sources,
            FactBatch { environment, producer, sequence: 0, exposures, outcomes },
            envelope,
        ))
    }
}

fn event_time(message: &Message, event: &Event<'_>) -> Result<Option<Timestamp>> {
    Ok(event.time_ms()?.or(record_time_ms(message)).map(timestamp))
}

/// Kafka uses -1 for a record without a time.
fn record_time_ms(message: &Message) -> Option<i64> {
    (message.time_ms > 0).then_some(message.time_ms)
}
