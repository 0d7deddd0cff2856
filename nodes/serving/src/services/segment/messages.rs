//! Turns Segment's messages into exposures, outcomes and links.

use std::collections::BTreeMap;

use featureops_core::ingest::events::Envelope;
use featureops_core::ingest::properties::fit;
use featureops_core::publish::registry::Registry;
use featureops_evaluation::events::number;
use featureops_evaluation::{ANONYMOUS_ID_ATTRIBUTE, RECEIPT_ATTRIBUTE};
use featureops_proto::log::event_log::Source;
use featureops_proto::v1::{Exposure, FactBatch, Outcome};
use featureops_proto::{timestamp, unix_ms};
use featureops_text::json;
use prost_types::Timestamp;
use prost_types::value::Kind;
use serde_json::{Map, Value};
use xxhash_rust::xxh3::xxh3_64;

const EXPOSURE_EVENT: &str = "Experiment Viewed";
/// In the order in which they are tried.
const VALUES: [&str; 3] = ["value", "revenue", "total"];
const EXPERIMENTS: [&str; 4] = ["experiment_id", "experiment_name", "experimentId", "experimentName"];
const VARIANTS: [&str; 4] = ["variation_id", "variation_name", "variationId", "variationName"];
/// Attributes, and where a context has them.
const CONTEXT_FIELDS: [(&str, &str); 6] = [
    ("locale", "/locale"),
    ("country", "/location/country"),
    ("os", "/os/name"),
    ("device", "/device/type"),
    ("appVersion", "/app/version"),
    ("groupId", "/groupId"),
];
/// A smaller difference between two clocks may be the request's time on the way.
const MIN_SKEW_MS: i64 = 2_000;
/// Lists a message that cannot be read among the received events.
const UNREADABLE: &str = "(invalid Segment message)";

type Object = Map<String, Value>;
type Attributes = BTreeMap<String, prost_types::Value>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    Track,
    Identify,
    Alias,
    Page,
    Screen,
    Group,
}

const CALLS: [(&str, Call); 6] = [
    ("track", Call::Track),
    ("identify", Call::Identify),
    ("alias", Call::Alias),
    ("page", Call::Page),
    ("screen", Call::Screen),
    ("group", Call::Group),
];

impl Call {
    /// `None` for a batch.
    pub fn of_path(path: &str) -> Option<Self> {
        let name = path.trim_end_matches('/').rsplit('/').next()?;
        CALLS
            .iter()
            .find(|(own, _)| *own == name || name.len() == 1 && own.starts_with(name))
            .map(|(_, call)| *call)
    }
}

/// Text, or a number as its digits.
fn text(object: &Object, name: &str) -> Option<String> {
    match object.get(name)? {
        Value::String(text) if !text.is_empty() => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

fn time_ms(object: &Object, name: &str) -> Result<Option<i64>, String> {
    let parse = |text: String| {
        text.parse::<Timestamp>()
            .map(|time| unix_ms(&time))
            .map_err(|_| format!("'{name}' is not an ISO 8601 time"))
    };
    text(object, name).map(parse).transpose()
}

fn is_unit(registry: &Registry, environment: &str, name: &str) -> bool {
    registry.intake().definitions(environment).is_some_and(|own| own.unit_attributes().any(|own| own == name))
}

/// Takes the context out of a message or a batch, and returns what of it is kept or randomized by.
fn categories(registry: &Registry, environment: &str, object: &mut Object) -> Attributes {
    let mut context = object.remove("context").unwrap_or_default();
    let mut found = match context.get_mut("traits").map(Value::take) {
        Some(Value::Object(traits)) => traits,
        _ => Object::new(),
    };
    for (name, path) in CONTEXT_FIELDS {
        if let Some(value) = context.pointer_mut(path) {
            found.entry(name).or_insert(value.take());
        }
    }
    let keep = registry.intake().keep(environment);
    found.retain(|name, _| keep.has(name) || is_unit(registry, environment, name));
    json::object(found).fields
}

/// An estimate of the memory that attributes take. A map has room for 11 entries at least.
fn attribute_bytes(attributes: &Attributes) -> usize {
    const MAP_BYTES: usize = 11 * size_of::<(String, prost_types::Value)>();
    let own = |(name, value): (&String, _)| size_of::<String>() + name.len() + value_bytes(value);
    usize::from(!attributes.is_empty()) * MAP_BYTES + attributes.iter().map(own).sum::<usize>()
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

/// An estimate of the memory that a batch takes.
pub fn batch_bytes(batch: &FactBatch) -> usize {
    let exposures = batch
        .exposures
        .iter()
        .map(|own| size_of_val(own) + own.unit.len() + attribute_bytes(&own.attributes));
    let outcome = |own: &Outcome| {
        size_of_val(own) + own.unit.len() + own.metric.len() + attribute_bytes(&own.attributes)
    };
    exposures.chain(batch.outcomes.iter().map(outcome)).sum()
}

/// An event, its message's index, and its id.
type Numbered<T> = (T, usize, u64);

pub struct Converted<'a> {
    registry: &'a Registry,
    environment: &'a str,
    /// What the batch's messages inherit from it.
    inherited: Attributes,
    sent_ms: Option<i64>,
    now_ms: i64,
    exposures: Vec<Numbered<Exposure>>,
    outcomes: Vec<Numbered<Outcome>>,
    envelope: Envelope,
}

impl<'a> Converted<'a> {
    pub fn new(registry: &'a Registry, environment: &'a str, mut shared: Object, now_ms: i64) -> Self {
        Self {
            registry,
            environment,
            inherited: categories(registry, environment, &mut shared),
            sent_ms: time_ms(&shared, "sentAt").ok().flatten(),
            now_ms,
            exposures: Vec::new(),
            outcomes: Vec::new(),
            envelope: Envelope::from(Source::Segment),
        }
    }

    /// As Segment does, a time is corrected by how far the sender's clock is off.
    fn event_time(&self, message: &Object) -> Result<Option<Timestamp>, String> {
        let own = time_ms(message, "timestamp")?.or(time_ms(message, "originalTimestamp")?);
        // A message that was forwarded has been corrected already.
        let sent = if message.contains_key("receivedAt") {
            None
        } else {
            self.sent_ms.or(time_ms(message, "sentAt").ok().flatten())
        };
        let skew = sent.map(|sent| self.now_ms - sent).filter(|skew| skew.abs() >= MIN_SKEW_MS);
        Ok(own.map(|own| timestamp(own + skew.unwrap_or(0))))
    }

    /// The memory that each message takes for the batch's context.
    pub fn inherited_bytes(&self) -> usize {
        attribute_bytes(&self.inherited)
    }

    /// The message's properties, completed by the categories in its context and in the batch's.
    fn attributes(&self, message: &mut Object) -> Attributes {
        let mut attributes = match message.remove("properties") {
            Some(Value::Object(properties)) => json::object(properties).fields,
            _ => Attributes::new(),
        };
        for (name, value) in categories(self.registry, self.environment, message) {
            attributes.entry(name).or_insert(value);
        }
        for (name, value) in &self.inherited {
            attributes.entry(name.clone()).or_insert_with(|| value.clone());
        }
        let keep = self.registry.intake().keep(self.environment);
        fit(&mut attributes, &|name| {
            keep.reaches(name) || is_unit(self.registry, self.environment, name) || VALUES.contains(&name)
        });
        attributes
    }

    /// # Errors
    /// What is wrong with the message.
    pub fn add(&mut self, index: usize, call: Option<Call>, message: Value) -> Result<(), String> {
        let Value::Object(mut message) = message else {
            return Err("the message is not an object".to_owned());
        };
        let stated = || {
            CALLS
                .iter()
                .find(|(name, _)| message.get("type").is_some_and(|own| own == name))
                .map(|(_, call)| *call)
        };
        let call = call.or_else(stated).or(message.contains_key("event").then_some(Call::Track));
        let call = call.ok_or("'type' must be track, identify, alias, page, screen or group")?;
        let (user, anonymous) = (text(&message, "userId"), text(&message, "anonymousId"));
        let unit =
            user.clone().or(anonymous.clone()).ok_or("the message needs a userId or an anonymousId")?;
        let name = match call {
            Call::Track => text(&message, "event").ok_or("a track call needs an event")?,
            Call::Page => "page".to_owned(),
            Call::Screen => "screen".to_owned(),
            Call::Identify | Call::Group | Call::Alias => {
                let previous = text(&message, "previousId").filter(|_| call == Call::Alias);
                if call == Call::Alias && (previous.is_none() || user.is_none()) {
                    return Err("an alias call needs a previousId and a userId".to_owned());
                }
                self.envelope.links.extend(previous.or(anonymous).zip(user));
                return Ok(());
            }
        };
        let id = text(&message, "messageId").map_or(0, |id| xxh3_64(id.as_bytes()));
        let event_time = self.event_time(&message)?;
        let properties = message.get("properties").and_then(Value::as_object);
        let own = |name: &&str| text(properties?, name);
        let receipt = ["receipt", RECEIPT_ATTRIBUTE]
            .iter()
            .find_map(own)
            .filter(|own| own.len() == 32)
            .unwrap_or_default();
        let experiment = EXPERIMENTS
            .iter()
            .filter_map(own)
            .find_map(|key| Some((self.registry.experiment(self.environment, &key)?, key)));
        let exposure = experiment.filter(|_| name == EXPOSURE_EVENT).map(|(known, key)| {
            let variant = VARIANTS.iter().filter_map(own).find(|variant| known.arm(variant).is_some());
            (key, variant.unwrap_or_default())
        });
        let page = text(&message, "name").filter(|_| call != Call::Track);
        let mut attributes = self.attributes(&mut message);
        attributes.extend(page.map(|page| ("name".to_owned(), page.into())));
        attributes.extend(
            anonymous.filter(|_| user.is_some()).map(|id| (ANONYMOUS_ID_ATTRIBUTE.to_owned(), id.into())),
        );
        match exposure {
            Some((experiment, variant)) => self.exposures.push((
                Exposure { experiment, unit, variant, event_time, attributes, receipt, forced: false },
                index,
                id,
            )),
            None => {
                let value = VALUES.iter().find_map(|name| number(attributes.get(*name)?));
                self.outcomes.push((
                    Outcome { metric: name, unit, value, event_time, attributes, receipt, id: String::new() },
                    index,
                    id,
                ));
            }
        }
        Ok(())
    }

    /// The batch, and each event's message. The libraries ignore the response, so `rejected` messages are listed as events too.
    pub fn finish(mut self, rejected: &[(usize, String)]) -> (FactBatch, Envelope, Vec<usize>) {
        let unreadable = |(index, reason): &(usize, String)| {
            (Outcome { metric: format!("{UNREADABLE} {reason}"), ..Outcome::default() }, *index, 0)
        };
        self.outcomes.extend(rejected.iter().map(unreadable));
        let numbers = self
            .exposures
            .iter()
            .map(|own| (own.1, own.2))
            .chain(self.outcomes.iter().map(|own| (own.1, own.2)));
        let (sources, message_ids) = numbers.unzip();
        self.envelope.message_ids = message_ids;
        let batch = FactBatch {
            environment: self.environment.to_owned(),
            exposures: self.exposures.into_iter().map(|own| own.0).collect(),
            outcomes: self.outcomes.into_iter().map(|own| own.0).collect(),
            ..FactBatch::default()
        };
        (batch, self.envelope, sources)
    }
}
