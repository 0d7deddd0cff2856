//! Turns Kafka records into validated batches of exposures and outcomes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arc_swap::Guard;
use featureops_automation::guard::outcomes::Guarded;
use featureops_connectors::Result;
use featureops_connectors::kafka::{Message, Offsets, Polled};
use featureops_connectors::segment::Attributes;
use featureops_core::ingest::validation::detail;
use featureops_proto::log::Batch;
use featureops_proto::v1::Verdict;
use featureops_state::connectors::KAFKA_IN;

use crate::host::Host;
use crate::services::facts::Facts;
use crate::services::segment::messages::{Arrival, Converted};

/// Records that are parsed and validated together. Their parsed properties fit in the processor's cache.
const CHUNK_RECORDS: usize = 256;
/// Properties are limited per batch, so beyond this the rest of a poll forms as few batches as possible.
const MAX_CHUNKED_PROPERTY_BYTES: usize = 512 << 10;

/// One poll, ready to commit.
pub struct Translated {
    pub batches: Vec<Batch>,
    /// For the guardrails, once the batches are committed. Each has its batch's index.
    pub guarded: Vec<(usize, Guarded)>,
    pub rejected: Vec<(Message, String)>,
    pub offsets: Offsets,
    pub records: u64,
    pub skipped: u64,
    pub lag: u64,
    pub lost: u64,
    pub last_time_ms: Option<i64>,
}

pub fn translate(host: &Arc<Host>, polled: Polled) -> Result<Translated> {
    let Polled {
        messages,
        offsets,
        lag,
        lost,
    } = polled;

    let published = Guard::into_inner(host.publisher.load());
    let settings = &host.connectors.settings.kafka;
    let mut events = Converted::of_topic(&published.registry, settings);
    let mut errors = BTreeMap::new();
    let mut skipped = 0;
    let mut batches = Vec::<Batch>::new();
    let mut guarded = Vec::new();
    let mut unread = messages.iter().enumerate();
    while unread.len() > 0 {
        let logs = batches.iter().filter_map(|batch| batch.events.as_ref());
        let is_large =
            logs.map(|log| log.properties.len()).sum::<usize>() > MAX_CHUNKED_PROPERTY_BYTES;
        for (index, message) in
            unread
                .by_ref()
                .take(if is_large { usize::MAX } else { CHUNK_RECORDS })
        {
            let arrival = Arrival {
                index,
                time_ms: record_time_ms(message),
                ..Arrival::default()
            };

            let add = |record: &[u8]| {
                let mut spare = String::new();
                let parsed = settings.mapping.reader().record(record, &mut spare)?;
                events.add(&parsed, arrival)
            };
            match message.value.as_deref().map_or(Ok(false), add) {
                Ok(is_used) => skipped += u64::from(!is_used),
                Err(reason) => drop(errors.insert(index, reason)),
            }
        }

        while let Some((mut sent, envelope, sources)) = events.next_batch() {
            KAFKA_IN.clone_into(&mut sent.producer);
            let (batch, unusable) = Facts(host.clone())
                .admit(&sent, &envelope)
                .map_err(|error| error.message().to_owned())?;
            host.observation
                .covariates_unusable
                .fetch_add(unusable, Ordering::Relaxed);
            let is_fault = |verdict: Verdict| {
                !matches!(verdict, Verdict::UnknownMetric | Verdict::Filtered)
                    || batch.events.is_none()
            };

            for invalid in batch
                .door
                .iter()
                .filter(|rejected| is_fault(rejected.verdict()))
            {
                let further = (invalid.index as usize)
                    .checked_sub(sources.len())
                    .and_then(|at| batch.origins.get(at));
                let source = sources.get(*further.unwrap_or(&invalid.index) as usize);
                errors.extend(source.map(|source| (*source, detail(invalid.verdict).to_owned())));
            }

            batches.push(batch);
            if let Some(mut selected) = host.guards.select(host, sent) {
                add_attributes(host, &mut selected, &sources, &messages);
                guarded.push((batches.len() - 1, selected));
            }
        }
    }

    let records = messages.len() as u64;
    let last_time_ms = messages.last().and_then(record_time_ms);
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
        let record = sources
            .get(index as usize)
            .and_then(|source| messages.get(*source)?.value.as_deref());
        let mut spare = String::new();
        if let Some(record) = record
            && let Ok(message) = mapping.reader().record(record, &mut spare)
        {
            let wanted = |name: &str| names.contains(name);
            let mut read = Attributes::new(&wanted)
                .properties(&message)
                .context(&message)
                .finish()
                .unwrap_or_default();

            read.retain(|name, _| reads_all || wanted(name));
            outcome.attributes.append(&mut read);
        }
    }
}

/// Kafka uses -1 for a record without a time.
fn record_time_ms(message: &Message) -> Option<i64> {
    (message.time_ms > 0).then_some(message.time_ms)
}
