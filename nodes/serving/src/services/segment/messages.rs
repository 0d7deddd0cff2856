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
use serde_json::{Map, Value};
use xxhash_rust::xxh3::xxh3_64;

const EXPOSURE_EVENT: &str = "Experiment Viewed";
/// In the order in which they are tried.
const VALUES: [&str; 3] = ["value", "revenue", "total"];
const EXPERIMENTS: [&str; 4] = ["experiment_id", "experiment_name", "experimentId", "experimentName"];
const VARIANTS: [&str; 4] = ["variation_id", "variation_name", "variationId", "variationName"];
/// A smaller difference between two clocks may be the request's time on the way.
const MIN_SKEW_MS: i64 = 2_000;
/// Lists a message that cannot be read among the received events.
const UNREADABLE: &str = "(invalid Segment message)";

type Object = Map<String, Value>;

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

/// An event, its message's index, and its id.
type Numbered<T> = (T, usize, u64);

pub struct Converted<'a> {
    registry: &'a Registry,
    environment: &'a str,
    /// The batch's own fields, which its messages inherit.
    shared: &'a Object,
    now_ms: i64,
    exposures: Vec<Numbered<Exposure>>,
    outcomes: Vec<Numbered<Outcome>>,
    envelope: Envelope,
}

impl<'a> Converted<'a> {
    pub fn new(registry: &'a Registry, environment: &'a str, shared: &'a Object, now_ms: i64) -> Self {
        Self {
            registry,
            environment,
            shared,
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
            time_ms(self.shared, "sentAt").ok().flatten().or(time_ms(message, "sentAt").ok().flatten())
        };
        let skew = sent.map(|sent| self.now_ms - sent).filter(|skew| skew.abs() >= MIN_SKEW_MS);
        Ok(own.map(|own| timestamp(own + skew.unwrap_or(0))))
    }

    /// The message's properties, completed by the categories in its context.
    fn attributes(&self, message: &mut Object) -> BTreeMap<String, prost_types::Value> {
        let mut properties = match message.remove("properties") {
            Some(Value::Object(properties)) => properties,
            _ => Object::new(),
        };
        let keep = self.registry.intake().keep(self.environment);
        let definitions = self.registry.intake().definitions(self.environment);
        let is_unit =
            |name: &str| definitions.is_some_and(|own| own.unit_attributes().any(|own| own == name));
        for context in [&*message, self.shared].into_iter().filter_map(|own| own.get("context")) {
            let traits = context
                .get("traits")
                .and_then(Value::as_object)
                .into_iter()
                .flatten()
                .map(|(name, value)| (name.as_str(), value));
            let known = [
                ("locale", "/locale"),
                ("country", "/location/country"),
                ("os", "/os/name"),
                ("device", "/device/type"),
                ("appVersion", "/app/version"),
                ("groupId", "/groupId"),
            ];
            let known = known.into_iter().filter_map(|(name, path)| Some((name, context.pointer(path)?)));
            for (name, value) in traits.chain(known).filter(|(name, _)| keep.has(name) || is_unit(name)) {
                properties.entry(name).or_insert_with(|| value.clone());
            }
        }
        let mut attributes = json::object(properties).fields;
        fit(&mut attributes, &|name| keep.reaches(name) || is_unit(name) || VALUES.contains(&name));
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
                    Outcome { metric: name, unit, value, event_time, attributes, receipt },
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
