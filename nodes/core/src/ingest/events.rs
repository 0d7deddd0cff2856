//! Applies metric definitions to a batch, finds its links, and writes its event log.

use std::collections::{BTreeMap, BTreeSet};

use featureops_evaluation::events::{Reading, nested, with_list_fields};
use featureops_evaluation::{ANONYMOUS_ID_ATTRIBUTE, Context, UnitKey};
use featureops_proto::internal::EXPOSURE_PREFIX;
use featureops_proto::log::event_log::{Name, Source};
use featureops_proto::log::{
    Batch, DoorVerdict, EventLog, GroupFact, HeldOutFact, HoldoutSlotFact, LinkFact, OutcomeFact,
};
use featureops_proto::unix_ms;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{Exposure, FactBatch, Outcome, Verdict};
use featureops_state::apply::linking::attribute_id;
use featureops_values::UnitId;
use prost_types::{Struct, Value};
use tonic::Status;
use xxhash_rust::xxh3::xxh3_64;

use super::ids::{content, keyed_content, keyed_id, named_id, replacing_load};
use super::properties::{ALL_DROPPED, Object};
use super::validation::{Door, check_outcome, fixed_point, value_of};
use crate::access::grant::Grant;
use crate::publish::intake::Definitions;

/// Leaves the other half of a batch's size to its outcomes.
const MAX_PROPERTY_BYTES: usize = 1 << 20;
const MAX_NAME_BYTES: usize = 200;

/// What is known of a batch besides its events.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Envelope {
    pub source: Source,
    /// By index, exposures first; 0: none.
    pub message_ids: Vec<u64>,
    /// Anonymous id and user id.
    pub links: Vec<(String, String)>,
    pub held_out: Vec<HeldOutFact>,
    pub holdout_slots: Vec<HoldoutSlotFact>,
    /// Deduplicates a batch that has no producer.
    pub batch_id: Option<u64>,
    /// The indexes of the exposures whose experiment has stopped, and may not have chosen their variant.
    pub uncertain_exposures: BTreeSet<u32>,
}

impl Envelope {
    #[must_use]
    pub fn from(source: Source) -> Self {
        Self {
            source,
            ..Self::default()
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.links.is_empty() && self.held_out.is_empty() && self.holdout_slots.is_empty()
    }
}

/// Notes who sent a batch, unless it is trusted for every flag.
pub fn note_sender(batch: &mut Batch, grant: Option<&Grant>) {
    if let Some(grant) = grant.filter(|_| batch.events.is_some()) {
        batch.from_browser = grant.roles().contains(&Role::Browser);
        grant.flag_prefix().clone_into(&mut batch.flag_prefix);
    }
}

/// The record that two ids are one person.
pub(crate) fn link_record(unit_key: &UnitKey, anonymous: UnitId<'_>, user: UnitId<'_>) -> LinkFact {
    let client_key = unit_key.client_key();
    LinkFact {
        anonymous_hash: unit_key.hash(anonymous),
        user_hash: unit_key.hash(user),
        anonymous_client_hash: client_key.hash(anonymous),
        user_client_hash: client_key.hash(user),
    }
}

/// Sets a value in a column that stays empty while all of its values are absent.
fn set<T: Copy>(column: &mut Vec<T>, (at, len): (usize, usize), value: Option<T>, absent: T) {
    let Some(value) = value else { return };
    column.resize(len, absent);
    column
        .get_mut(at)
        .into_iter()
        .for_each(|cell| *cell = value);
}

struct Builder<'a> {
    validator: &'a Door<'a>,
    environment: &'a str,
    definitions: Option<&'a Definitions>,
    envelope: &'a Envelope,
    events: usize,
    batch: Batch,
    log: EventLog,
    names: BTreeMap<(&'a str, &'a str), u32>,
    links: BTreeSet<(u64, u64)>,
}

impl Door<'_> {
    /// Validates each event, and returns the batch in the form that the log stores.
    ///
    /// # Errors
    /// The batch as a whole is out of bounds; nothing of it was counted.
    pub fn admit_events(&self, sent: &FactBatch, envelope: &Envelope) -> Result<Batch, Status> {
        let intake = self.published.registry.intake();
        let (environment, batch) = self.begin(sent, !envelope.is_empty())?;
        let mut builder = Builder {
            validator: self,
            environment,
            definitions: intake.definitions(environment),
            envelope,
            events: sent.exposures.len() + sent.outcomes.len(),
            batch,
            log: EventLog {
                source: envelope.source.into(),
                is_load: sent
                    .producer
                    .starts_with(featureops_proto::LOAD_PRODUCER_PREFIX),
                replacing_load: replacing_load(&sent.producer).unwrap_or(0),
                ..EventLog::default()
            },
            names: BTreeMap::new(),
            links: BTreeSet::new(),
        };

        builder.batch.message_ids.clone_from(&envelope.message_ids);
        for (anonymous, user) in &envelope.links {
            builder.link(anonymous, user);
        }
        sent.exposures
            .iter()
            .for_each(|exposure| builder.exposure(exposure));
        sent.outcomes
            .iter()
            .for_each(|outcome| builder.outcome(outcome));
        let Builder { mut batch, log, .. } = builder;
        if log.replacing_load != 0 {
            // Nothing of it may count before its commit.
            batch.links.clear();
        }

        batch.groups.sort_by_key(|group| group.index);
        batch.held_out.clone_from(&envelope.held_out);
        batch.holdout_slots.clone_from(&envelope.holdout_slots);
        batch.events = Some(log);
        Ok(batch)
    }
}

impl<'a> Builder<'a> {
    /// Adds an event to the log's names, and returns its index.
    fn name(&mut self, prefix: &'a str, name: &'a str) -> u32 {
        let next = self.log.names.len() as u32;
        let number = *self.names.entry((prefix, name)).or_insert(next);
        if number == next {
            let end = (0..=MAX_NAME_BYTES.min(name.len())).rfind(|end| name.is_char_boundary(*end));
            let name = [prefix, name.get(..end.unwrap_or(0)).unwrap_or_default()].concat();
            self.log.names.push(Name {
                name,
                ..Name::default()
            });
        }
        self.log.name_of.push(number);
        self.log.name_of.len() as u32 - 1
    }

    fn reject(&mut self, index: u32, verdict: Verdict) {
        self.batch.door.push(DoorVerdict {
            index,
            verdict: verdict.into(),
        });
    }

    /// Returns the anonymous id's hash, or 0 if the two ids make no link.
    fn link(&mut self, anonymous: &str, user: &str) -> u64 {
        if anonymous == user {
            return 0;
        }
        let [Ok(anonymous), Ok(user)] = [anonymous, user].map(UnitId::of_text) else {
            return 0;
        };
        let [anonymous_hash, user_hash] =
            [anonymous, user].map(|id| self.validator.unit_key.hash(id));
        if self.links.insert((anonymous_hash, user_hash)) {
            let link = link_record(self.validator.unit_key, anonymous, user);
            self.batch.links.push(link);
        }
        anonymous_hash
    }

    fn link_in(&mut self, attributes: &BTreeMap<String, Value>, user: &str) -> u64 {
        UnitId::of(attributes.get(ANONYMOUS_ID_ATTRIBUTE))
            .map_or(0, |id| self.link(id.as_str(), user))
    }

    fn exposure(&mut self, event: &'a Exposure) {
        let index = self.name(EXPOSURE_PREFIX, &event.experiment);
        let validator = self.validator;
        let mut record = match validator.exposure(self.environment, index, event) {
            Ok(record) => record,
            Err(verdict) => return self.reject(index, verdict),
        };

        let registry = &validator.published.registry;
        if let Some(attribute) = registry.intake().unit_attribute(record.experiment) {
            let account = event.attributes.get(attribute);
            let Some(unit) = validator.unit_key.hash_account(attribute, account) else {
                return self.reject(index, Verdict::MissingUnit);
            };
            record.user_hash = std::mem::replace(&mut record.unit_hash, unit);
        }

        record.is_uncertain = self.envelope.uncertain_exposures.contains(&index);
        record.anonymous_hash = self.link_in(&event.attributes, &event.unit);
        record.second = 1 + event
            .event_time
            .as_ref()
            .map_or(0, |time| time.seconds.rem_euclid(60) as u32);

        if registry.intake().records_history()
            && !event.attributes.is_empty()
            && let Some(experiment) = registry.experiment_by_number(record.experiment)
        {
            let attributes = Struct {
                fields: event.attributes.clone(),
            };
            let context = Context::new(&attributes)
                .with_targeting_key(&event.unit)
                .with_unit_key(validator.unit_key);
            record.attributes = validator.published.history_attributes(experiment, &context);
        }

        self.batch.exposures.push(record);
    }

    fn outcome(&mut self, event: &'a Outcome) {
        let index = self.name("", &event.metric);
        let validator = self.validator;
        let readers = self
            .definitions
            .map(|definitions| definitions.readers(&event.metric))
            .unwrap_or_default();

        let checked = check_outcome(event)
            .and_then(|()| validator.unmeasured(self.environment, index, event));
        let mut record = match checked {
            Err(verdict) => return self.reject(index, verdict),
            Ok(record) => record,
        };

        let groups = self.identify(event, &mut record);
        let flattened = with_list_fields(&event.attributes);
        let properties = flattened.as_ref().unwrap_or(&event.attributes);
        self.keep(event, properties, &record, &groups);

        // The state machine drops the loaded rows of an erased account, whether a metric reads them or not.
        if self.log.is_load {
            self.add_groups(index, &groups);
        }
        if self.log.replacing_load != 0 {
            // The state machine drops no repeats of these. Their ids only show rows that have moved between periods.
            let id = (!event.id.is_empty())
                .then(|| named_id(&event.metric, xxh3_64(event.id.as_bytes())));
            let id = id.map(|id| keyed_id(validator.unit_key, id));
            set(&mut self.log.ids, (index as usize, self.events), id, 0);
            let is_kept = self
                .log
                .users
                .get(index as usize)
                .is_some_and(|user| *user != 0);

            return self.reject(
                index,
                if is_kept {
                    Verdict::Stored
                } else {
                    Verdict::UnknownMetric
                },
            );
        }

        self.note_id(event, index as usize, !readers.is_empty());
        let mut own_index = Some(index);
        for metric in readers {
            let value = match metric
                .reader
                .read(value_of(event), &|name| nested(properties, name))
            {
                Reading::Value(value) => fixed_point(&metric.entry, value),
                Reading::MissingValue => Err(Verdict::MissingValue),
                _ => continue,
            };

            let index = own_index.take().unwrap_or_else(|| {
                self.batch.origins.push(index);
                (self.events + self.batch.origins.len() - 1) as u32
            });

            match value {
                Ok(value) => self.batch.outcomes.push(OutcomeFact {
                    index,
                    metric: metric.entry.number,
                    value,
                    ..record
                }),
                Err(verdict) => self.reject(index, verdict),
            }

            if !self.log.is_load || index != record.index {
                self.add_groups(index, &groups);
            }
        }

        if own_index.is_some() {
            self.reject(
                index,
                if readers.is_empty() {
                    Verdict::UnknownMetric
                } else {
                    Verdict::Filtered
                },
            );
        }
    }

    fn add_groups(&mut self, index: u32, groups: &[(&str, u64)]) {
        let group = |&(name, hash): &(&str, u64)| GroupFact {
            index,
            attribute: attribute_id(name),
            hash,
        };
        self.batch.groups.extend(groups.iter().map(group));
    }

    /// Hands a valid event's id to the state machine, which drops repeats, and to the history.
    fn note_id(&mut self, event: &Outcome, at: usize, is_read: bool) {
        let intake = self.validator.published.registry.intake();
        let is_kept = intake.records_history() && !event.metric.is_empty();
        let message = match self.envelope.message_ids.get(at) {
            Some(&message) if message != 0 => message,
            // An event that leaves no trace can be sent again once it has a metric.
            _ if event.id.is_empty() || !(is_read || is_kept) => return,
            _ => xxh3_64(event.id.as_bytes()),
        };

        let id = keyed_id(self.validator.unit_key, named_id(&event.metric, message));
        set(&mut self.batch.message_ids, (at, self.events), Some(id), 0);
        set(
            &mut self.log.ids,
            (at, self.events),
            is_kept.then_some(id),
            0,
        );

        if is_kept && self.log.is_load {
            let content = keyed_content(self.validator.unit_key, id, content(event));
            set(&mut self.log.contents, (at, self.events), Some(content), 0);
        }
    }

    /// Completes who the event belongs to, and returns the hashes of its randomization attributes.
    fn identify(&mut self, event: &Outcome, record: &mut OutcomeFact) -> Vec<(&'a str, u64)> {
        let validator = self.validator;
        let intake = self.validator.published.registry.intake();
        record.anonymous_hash = self.link_in(&event.attributes, &event.unit);
        if record.bad_receipt
            && let Ok(id) = UnitId::of(event.attributes.get(ANONYMOUS_ID_ATTRIBUTE))
            && let Some(receipt) = validator.open(&event.receipt, id.as_str())
        {
            // The receipt was issued before the sign-in. Other experiments and erasures still need the user's id.
            record.receipt = Some(validator.receipt_record(receipt));
            record.bad_receipt = false;
            record.unverified_receipt = None;
        }

        // A receipt names a user, which does not tell the account that they acted for.
        record
            .receipt
            .take_if(|receipt| intake.unit_attribute(receipt.experiment).is_some());
        record
            .unverified_receipt
            .take_if(|receipt| intake.unit_attribute(receipt.experiment).is_some());
        let group = |name: &'a str| {
            let account = event.attributes.get(name);
            Some((name, validator.unit_key.hash_account(name, account)?))
        };

        self.definitions
            .iter()
            .flat_map(|definitions| definitions.unit_attributes())
            .filter_map(group)
            .collect()
    }

    /// Adds the event's row for the history.
    fn keep(
        &mut self,
        event: &Outcome,
        properties: &BTreeMap<String, Value>,
        record: &OutcomeFact,
        groups: &[(&str, u64)],
    ) {
        let intake = self.validator.published.registry.intake();
        let log = &mut self.log;
        if !intake.records_history() || event.metric.is_empty() {
            return;
        }
        let at = (record.index as usize, self.events);
        set(&mut log.users, at, Some(record.unit_hash), 0);
        set(
            &mut log.anonymous,
            at,
            Some(record.anonymous_hash).filter(|hash| *hash != 0),
            0,
        );

        set(
            &mut log.times_ms,
            at,
            event.event_time.as_ref().map(unix_ms),
            0,
        );

        set(&mut log.values, at, value_of(event), f64::NAN);
        set(
            &mut log.receipts,
            at,
            record.receipt.map(|receipt| receipt.experiment),
            0,
        );

        let seen = log
            .name_of
            .last()
            .and_then(|number| log.names.get_mut(*number as usize));

        let Some(seen) = seen.filter(|_| !event.attributes.is_empty()) else {
            return;
        };
        let start = log.properties.len();
        let mut object = Object::new(&mut log.properties);
        intake
            .keep(self.environment)
            .write(&mut object, properties, "", 0, seen);
        groups
            .iter()
            .for_each(|(name, hash)| object.add_hash(name, *hash));
        if start + object.finish() > MAX_PROPERTY_BYTES {
            log.properties.truncate(start);
            log.properties.push_str(ALL_DROPPED);
        }

        set(
            &mut log.property_bytes,
            at,
            Some((log.properties.len() - start) as u32),
            0,
        );
    }
}
