//! Turns Segment's messages into exposures, outcomes and links, whether they came over HTTP or from Kafka.
//!
//! Over HTTP, a time is corrected by the difference between `sentAt` and the node's clock, unless the message has
//! `receivedAt`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use featureops_connectors::segment::{self, Call, Message};
use featureops_core::ingest::events::Envelope;
use featureops_core::ingest::properties::fit;
use featureops_core::ingest::validation::detail;
use featureops_core::limits::EVENTS_MAX;
use featureops_core::publish::intake::Definitions;
use featureops_core::publish::registry::Registry;
use featureops_evaluation::ANONYMOUS_ID_ATTRIBUTE;
use featureops_proto::internal::TRAITS_EVENT;
use featureops_proto::log::event_log::Source;
use featureops_proto::timestamp;
use featureops_proto::v1::{Exposure, FactBatch, Outcome, Verdict};
use featureops_values::IdFlaw;
use prost_types::value::Kind;
use xxhash_rust::xxh3::xxh3_64;

const EXPOSURE_EVENT: &str = "Experiment Viewed";
const VALUES: [&str; 3] = ["value", "revenue", "total"];
const RECEIPT_BYTES: usize = 32;
/// Lists a message that cannot be read among the received events.
const UNREADABLE: &str = "(invalid Segment message)";

type Attributes = BTreeMap<String, prost_types::Value>;

/// An estimate of the memory that attributes take. A map has room for 11 entries at least.
fn attribute_bytes(attributes: &Attributes) -> usize {
    const MAP_BYTES: usize = 11 * size_of::<(String, prost_types::Value)>();
    let entry_bytes =
        |(name, value): (&String, _)| size_of::<String>() + name.len() + value_bytes(value);
    usize::from(!attributes.is_empty()) * MAP_BYTES
        + attributes.iter().map(entry_bytes).sum::<usize>()
}

fn value_bytes(value: &prost_types::Value) -> usize {
    size_of::<prost_types::Value>()
        + match &value.kind {
            Some(Kind::StringValue(text)) => text.len(),
            Some(Kind::ListValue(list)) => list.values.iter().map(value_bytes).sum(),
            Some(Kind::StructValue(object)) => attribute_bytes(&object.fields),
            _ => 0,
        }
}

/// An event, its message's index, and its id.
type Numbered<T> = (T, usize, u64);

/// What the way of a message adds to it.
#[derive(Clone, Copy, Default)]
pub struct Arrival {
    pub index: usize,
    /// The call that the address names.
    pub route: Option<Call>,
    /// Added to the message's time.
    pub skew_ms: i64,
    /// For a message without a time.
    pub time_ms: Option<i64>,
}

pub struct Converted<'a> {
    registry: &'a Registry,
    environment: &'a str,
    /// A topic has names of its own, and may hold records of any other shape. Over HTTP every message is meant for the node.
    topic: Option<&'a featureops_connectors::kafka::Settings>,
    /// What the batch's messages inherit from it.
    inherited: Attributes,
    exposures: Vec<Numbered<Exposure>>,
    outcomes: Vec<Numbered<Outcome>>,
    /// Anonymous id and user id.
    links: Vec<(String, String)>,
    bytes: usize,
}

impl<'a> Converted<'a> {
    pub fn new(registry: &'a Registry, environment: &'a str) -> Self {
        let (inherited, exposures, outcomes, links, bytes) = Default::default();
        Self {
            registry,
            environment,
            topic: None,
            inherited,
            exposures,
            outcomes,
            links,
            bytes,
        }
    }

    pub fn of_topic(
        registry: &'a Registry,
        settings: &'a featureops_connectors::kafka::Settings,
    ) -> Self {
        Self {
            topic: Some(settings),
            ..Self::new(registry, &settings.environment)
        }
    }

    /// Whether an attribute is kept, read by a metric, or randomized by.
    fn wants(&self, name: &str) -> bool {
        let intake = self.registry.intake();
        intake.keep(self.environment).reaches(name)
            || intake
                .definitions(self.environment)
                .is_some_and(|definitions| {
                    definitions
                        .unit_attributes()
                        .any(|attribute| attribute == name)
                })
    }

    /// Gives the batch's context to all messages. Returns the memory that each takes for it, or `None` if it is too large.
    pub fn inherit(&mut self, batch: &Message<'_>) -> Option<usize> {
        let inherited = segment::Attributes::new(&|name| self.wants(name))
            .context(batch)
            .finish();
        self.inherited = inherited.ok()?;
        Some(attribute_bytes(&self.inherited))
    }

    /// An estimate of the memory that the events took since the last call.
    pub fn take_bytes(&mut self) -> usize {
        std::mem::take(&mut self.bytes)
    }

    /// The message's properties or traits, completed by the categories in its context and in the batch's.
    fn attributes(
        &self,
        message: &Message<'_>,
        call: Call,
        is_declared: &dyn Fn(&str) -> bool,
    ) -> Result<Attributes, String> {
        let wanted = |name: &str| self.wants(name) || is_declared(name);
        let collector = segment::Attributes::new(&wanted);
        let collector = if call == Call::Identify {
            collector.traits(message)
        } else {
            collector.properties(message)
        };

        let mut attributes = collector.context(message).finish()?;
        for (name, value) in &self.inherited {
            attributes
                .entry(name.clone())
                .or_insert_with(|| value.clone());
        }

        fit(&mut attributes, &|name| {
            wanted(name) || VALUES.contains(&name)
        });
        let page = message
            .name()
            .filter(|_| matches!(call, Call::Page | Call::Screen));
        attributes.extend(page.map(|page| ("name".to_owned(), page.into_owned().into())));
        Ok(attributes)
    }

    fn missing(&self, field: &str, over_http: &str) -> String {
        self.topic.map_or_else(
            || over_http.to_owned(),
            |_| format!("{field} is missing; check kafka.mapping"),
        )
    }

    /// An outcome with what every call has, and without attributes.
    fn common(&self, message: &Message<'_>, arrival: Arrival) -> Result<Outcome, String> {
        let unit = message.user().map_err(|flaw| match flaw {
            IdFlaw::Missing => self.missing("user", "the message needs a userId or an anonymousId"),
            _ => format!("the user's id {flaw}"),
        })?;
        let time_ms = message
            .time_ms()?
            .map(|time_ms| time_ms.saturating_add(arrival.skew_ms))
            .or(arrival.time_ms);
        Ok(Outcome {
            unit: unit.into_owned(),
            event_time: time_ms.map(timestamp),
            receipt: message
                .receipts()
                .find(|receipt| receipt.len() == RECEIPT_BYTES)
                .unwrap_or_default()
                .into_owned(),
            ..Outcome::default()
        })
    }

    fn push(&mut self, outcome: Outcome, index: usize, id: u64) {
        self.bytes += size_of_val(&outcome)
            + outcome.unit.len()
            + outcome.metric.len()
            + attribute_bytes(&outcome.attributes);
        self.outcomes.push((outcome, index, id));
    }

    /// Returns whether the message is about a known experiment or metric, or tells who a user is.
    ///
    /// # Errors
    /// What is wrong with the message.
    pub fn add(&mut self, message: &Message<'_>, arrival: Arrival) -> Result<bool, String> {
        let intake = self.registry.intake();
        let link = message.anonymous().zip(message.user().ok());
        let link = link.filter(|(anonymous, user)| anonymous != user);
        let call = match message.call(arrival.route) {
            Ok(call) => call,
            Err(reason) if self.topic.is_none() => return Err(reason.to_owned()),
            Err(_) if message.batch().is_some() => {
                return Err("the record is a batch; produce each message as a record".to_owned());
            }
            // A record of another shape may still name two ids.
            Err(_) => Call::Group,
        };

        let anonymous = link
            .as_ref()
            .map(|(anonymous, _)| (ANONYMOUS_ID_ATTRIBUTE.to_owned(), (&**anonymous).into()));
        self.links
            .extend(link.map(|(anonymous, user)| (anonymous.into_owned(), user.into_owned())));
        let id = message.id().map_or(0, |id| xxh3_64(id.as_bytes()));
        let name = match call {
            Call::Track => message.event().unwrap_or_default(),
            Call::Page => Cow::Borrowed("page"),
            Call::Screen => Cow::Borrowed("screen"),
            Call::Identify | Call::Group | Call::Alias if message.user().is_err() => {
                return if self.topic.is_some() {
                    Ok(false)
                } else {
                    self.common(message, arrival).map(|_| false)
                };
            }
            Call::Identify if intake.records_history() => {
                let mut attributes = self.attributes(message, call, &|_| false)?;
                if attributes.is_empty() {
                    return Ok(anonymous.is_some());
                }
                attributes.extend(anonymous);
                let traits = Outcome {
                    metric: TRAITS_EVENT.to_owned(),
                    attributes,
                    ..self.common(message, arrival)?
                };

                self.push(traits, arrival.index, id);
                return Ok(true);
            }
            Call::Identify | Call::Group | Call::Alias => return Ok(anonymous.is_some()),
        };

        let is_exposure = self.topic.map_or(name == EXPOSURE_EVENT, |topic| {
            topic
                .exposure_events
                .iter()
                .any(|event_name| *event_name == name)
        });

        if is_exposure && let Some(mut exposure) = self.exposure(message, call, arrival)? {
            exposure.attributes.extend(anonymous);
            self.bytes += size_of_val(&exposure)
                + exposure.unit.len()
                + attribute_bytes(&exposure.attributes);
            self.exposures.push((exposure, arrival.index, id));
            return Ok(true);
        }

        let mapped = self
            .topic
            .iter()
            .flat_map(|topic| &topic.metrics)
            .filter(|(from, _)| *from == name);

        let mapped: Vec<&str> = mapped.map(|(_, metric)| metric.as_str()).collect();
        let definitions = intake.definitions(self.environment);
        let readers = definitions
            .map(|definitions| definitions.readers(&name))
            .unwrap_or_default();
        let is_used = !readers.is_empty() || !mapped.is_empty();
        let is_foreign = !is_used && self.topic.is_some();
        if is_foreign && !intake.records_history() {
            return Ok(false);
        }
        let reads_properties = self.topic.is_none()
            || intake.records_history()
            || definitions.is_some_and(Definitions::reads_properties);
        let outcome = || -> Result<Outcome, String> {
            let common = self.common(message, arrival)?;
            let mut attributes = if reads_properties {
                self.attributes(message, call, &|_| false)?
            } else {
                Attributes::new()
            };

            attributes.extend(anonymous);

            Ok(Outcome {
                metric: name.clone().into_owned(),
                // An unreadable value is missed only by the metrics that need one.
                value: message.value(),
                attributes,
                ..common
            })
        };

        let outcome = match outcome() {
            Err(_) if is_foreign => return Ok(false),
            outcome => outcome?,
        };

        for metric in &mapped {
            self.push_mapped(metric, &outcome, arrival, id)?;
        }

        // A metric with the event's name counts it only if the event is not mapped, but a definition always does.
        let is_defined = readers
            .iter()
            .all(|metric_reader| !metric_reader.reader.is_plain());
        if mapped.is_empty()
            || is_defined
                && (!readers.is_empty() || intake.records_history())
                && !mapped.contains(&&*name)
        {
            self.push(outcome, arrival.index, id);
        }

        Ok(is_used)
    }

    /// Adds an event under the name of a metric that the topic maps it to.
    fn push_mapped(
        &mut self,
        metric: &str,
        outcome: &Outcome,
        arrival: Arrival,
        id: u64,
    ) -> Result<(), String> {
        if self.registry.metric(self.environment, metric).is_none() {
            return Err(detail(Verdict::UnknownMetric.into()).to_owned());
        }

        self.push(
            Outcome {
                metric: metric.to_owned(),
                ..outcome.clone()
            },
            arrival.index,
            id,
        );

        Ok(())
    }

    /// `None` if the message names no known experiment. It is then an event like any other.
    fn exposure(
        &self,
        message: &Message<'_>,
        call: Call,
        arrival: Arrival,
    ) -> Result<Option<Exposure>, String> {
        let find = |key: Cow<'_, str>| {
            Some((
                self.registry.experiment(self.environment, &key)?,
                key.into_owned(),
            ))
        };

        let Some((known, experiment)) = message.experiments().find_map(find) else {
            let is_unmapped = self.topic.is_some() && message.experiments().next().is_none();
            return if is_unmapped {
                Err(self.missing("experiment", ""))
            } else {
                Ok(None)
            };
        };

        let Outcome {
            unit,
            event_time,
            receipt,
            ..
        } = self.common(message, arrival)?;

        let variant = message
            .variants()
            .find(|variant| known.arm(variant).is_some())
            .or_else(|| message.variants().next());

        if variant.is_none() && self.topic.is_some() {
            return Err(self.missing("variant", ""));
        }
        let intake = self.registry.intake();
        let reads = intake.records_history()
            || known
                .attributes()
                .chain(intake.unit_attribute(known.number))
                .next()
                .is_some();

        let is_declared = |name: &str| known.attributes().any(|attribute| attribute == name);
        let attributes = if reads {
            self.attributes(message, call, &is_declared)?
        } else {
            Attributes::new()
        };

        let variant = variant.unwrap_or_default().into_owned();
        Ok(Some(Exposure {
            experiment,
            unit,
            variant,
            event_time,
            attributes,
            receipt,
            ..Exposure::default()
        }))
    }

    /// The libraries ignore the response, so a message that cannot be read is listed as an event.
    pub fn list_unreadable(&mut self, index: usize, reason: &str) {
        self.push(
            Outcome {
                metric: format!("{UNREADABLE} {reason}"),
                ..Outcome::default()
            },
            index,
            0,
        );
    }

    /// The next batch, and the message of each of its events.
    pub fn next_batch(&mut self) -> Option<(FactBatch, Envelope, Vec<usize>)> {
        fn take<T>(events: &mut Vec<Numbered<T>>, numbers: &mut (Vec<usize>, Vec<u64>)) -> Vec<T> {
            let taken = events.drain(..events.len().min(EVENTS_MAX - numbers.0.len()));
            let event = |(event, index, id)| {
                numbers.0.push(index);
                numbers.1.push(id);
                event
            };
            taken.map(event).collect()
        }

        let mut numbers = (Vec::new(), Vec::new());
        let exposures = take(&mut self.exposures, &mut numbers);
        let outcomes = take(&mut self.outcomes, &mut numbers);
        let (sources, ids) = numbers;
        let mut envelope = Envelope::from(if self.topic.is_some() {
            Source::Kafka
        } else {
            Source::Segment
        });

        envelope.links = std::mem::take(&mut self.links);
        if ids.iter().any(|id| *id != 0) {
            envelope.message_ids = ids;
        }
        let batch = FactBatch {
            environment: self.environment.to_owned(),
            exposures,
            outcomes,
            ..FactBatch::default()
        };

        (!sources.is_empty() || !envelope.is_empty()).then_some((batch, envelope, sources))
    }
}
