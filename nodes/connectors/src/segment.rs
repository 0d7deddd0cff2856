//! The reader of Segment's messages, for HTTP, forwarded webhooks and Kafka.
//!
//! A message borrows its fields from the input, and checks each on access. Only [`Attributes`] builds values. Errors never quote the input.

mod paths;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

use featureops_proto::internal::byte_order_mark;
use featureops_proto::unix_ms;
use featureops_values::IdFlaw;
use featureops_values::json::{read, repaired};
use featureops_values::time::{NOT_A_TIME, event_time};
use paths::{Found, Node, members, scalar, unit_id};
use prost_types::Value;
use serde::Deserializer as _;
use serde::de::{SeqAccess, Visitor};
use serde_json::value::RawValue;

/// Segment's limits.
pub const MAX_MESSAGE_BYTES: usize = 32 << 10;
pub const MAX_MESSAGES: usize = 2_500;
/// Kafka's default limit, and twice that of Segment's batches. A repair may make a text six times as long.
const MAX_REPAIRED_BYTES: usize = 1 << 20;
/// No time is longer. A batch's time is read again for each of its messages.
const MAX_TIME_BYTES: usize = 256;
/// A smaller difference between two clocks may be the request's time on the way.
const MIN_SKEW_MS: i64 = 2_000;

/// The fields that a mapping may move, and their paths in a Segment message.
pub const FIELDS: [(&str, &str); 12] = [
    ("event", "event"),
    ("user", "userId|anonymousId"),
    ("time", "timestamp|originalTimestamp"),
    (
        "value",
        "properties.value|properties.revenue|properties.total",
    ),
    (
        "experiment",
        "properties.experiment_id|properties.experiment_name|properties.experimentId|properties.experimentName",
    ),
    (
        "variant",
        "properties.variation_id|properties.variation_name|properties.variationId|properties.variationName",
    ),
    ("receipt", "properties.receipt|properties.featureopsReceipt"),
    ("attributes", "properties"),
    ("anonymous", "previousId|anonymousId"),
    ("id", "messageId"),
    ("context", "context"),
    ("traits", "traits"),
];
const FIXED: [&str; 11] = [
    "type",
    "name",
    "userId",
    "previousId",
    "sentAt",
    "receivedAt",
    "writeKey",
    "batch",
    "integrations.featureops",
    "integrations.All",
    "integrations",
];

/// In the order of [`FIELDS`] and [`FIXED`].
#[derive(Clone, Copy)]
enum Field {
    Event,
    User,
    Time,
    Value,
    Experiment,
    Variant,
    Receipt,
    Attributes,
    Anonymous,
    Id,
    Context,
    Traits,
    Type,
    Name,
    UserId,
    PreviousId,
    SentAt,
    ReceivedAt,
    WriteKey,
    Batch,
    ForUs,
    ForAll,
    Integrations,
}

/// Attributes, and where a context has them. The first holds any number.
const CONTEXT: [(&str, &str); 7] = [
    ("", "traits"),
    ("locale", "locale"),
    ("country", "location.country"),
    ("os", "os.name"),
    ("device", "device.type"),
    ("appVersion", "app.version"),
    ("groupId", "groupId"),
];

static SEGMENT: LazyLock<Reader> = LazyLock::new(|| Reader::new(&[]));
static CONTEXT_PATHS: LazyLock<Node> = LazyLock::new(|| {
    let mut root = Node::default();
    CONTEXT
        .iter()
        .enumerate()
        .for_each(|(field, (_, path))| root.insert(path, (field, 0)));
    root
});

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
    #[must_use]
    pub fn of_path(path: &str) -> Option<Self> {
        let name = path.trim_end_matches('/').rsplit('/').next()?;
        CALLS
            .iter()
            .find(|(call_name, _)| {
                *call_name == name || name.len() == 1 && call_name.starts_with(name)
            })
            .map(|(_, call)| *call)
    }
}

/// Where each field of a message is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reader {
    root: Node,
    /// The event's name or its user is not where Segment has it, so `type` may mean anything.
    is_custom: bool,
}

impl Reader {
    /// `overrides` gives some of [`FIELDS`] other paths, such as `customer.id|device`.
    #[must_use]
    pub fn new(overrides: &[(String, String)]) -> Self {
        let mut root = Node::default();
        let mut is_custom = false;
        for (field, (name, default)) in FIELDS
            .into_iter()
            .chain(FIXED.map(|path| ("", path)))
            .enumerate()
        {
            let field_override = overrides
                .iter()
                .rfind(|(key, _)| key.eq_ignore_ascii_case(name));
            let paths = field_override.map_or(default, |(_, paths)| paths);
            is_custom |= field <= Field::User as usize && paths != default;
            for (rank, path) in paths.split('|').enumerate() {
                root.insert(path.trim().trim_start_matches('.'), (field, rank));
            }
        }
        Self { root, is_custom }
    }

    /// Reads a Kafka record, which is one message. If it needs a repair, the message borrows from `spare`.
    ///
    /// # Errors
    /// It is no JSON object.
    pub fn record<'a>(
        &self,
        record: &'a [u8],
        spare: &'a mut String,
    ) -> Result<Message<'a>, String> {
        let record = match record {
            // Schema Registry's prefix: a zero and the schema's id.
            [0, _, _, _, _, json @ ..] if json.trim_ascii_start().starts_with(b"{") => json,
            [0, _, _, _, _, ..] => {
                return Err("the record is Avro or Protobuf, but only JSON is read".to_owned());
            }
            _ => record,
        };
        parse_or_repair(record, spare, |json| self.message(json, "record"))
    }

    fn message<'a>(&self, json: &'a str, what: &str) -> Result<Message<'a>, String> {
        if !json.starts_with('{') {
            return Err(format!("the {what} is not a JSON object"));
        }
        let mut found = [Found::default(); FIELDS.len() + FIXED.len()];
        self.root
            .collect(json, &mut found)
            .map_err(|error| format!("invalid JSON: {error}"))?;
        Ok(Message {
            found,
            is_custom: self.is_custom,
        })
    }
}

/// Parses JSON as it was sent, or else its repaired text, which is then kept in `spare`.
fn parse_or_repair<'a, T>(
    bytes: &'a [u8],
    spare: &'a mut String,
    parse: impl Fn(&'a str) -> Result<T, String>,
) -> Result<T, String> {
    let parse_text = |text: &'a str| parse(byte_order_mark::strip(text).trim_start());
    let as_sent = str::from_utf8(bytes)
        .map_err(|_| "the text is not UTF-8".to_owned())
        .and_then(parse_text);
    if as_sent.is_ok() || bytes.len() > MAX_REPAIRED_BYTES {
        return as_sent;
    }

    *spare = String::from_utf8_lossy(&repaired(bytes)).into_owned();
    parse_text(spare.as_str())
}

/// A request's body: one message, a list of them, or a batch.
#[derive(Debug)]
pub struct Body<'a> {
    /// What the messages of a batch inherit.
    pub batch: Option<Message<'a>>,
    pub is_single: bool,
    messages: Vec<&'a str>,
}

struct List;

impl<'a> Visitor<'a> for List {
    type Value = Vec<&'a str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let mut messages = Vec::new();
        while let Some(message) = list.next_element::<&RawValue>()? {
            if messages.len() == MAX_MESSAGES {
                return Err(serde::de::Error::custom(
                    "send at most 2,500 messages; there are more",
                ));
            }
            messages.push(message.get());
        }
        Ok(messages)
    }
}

impl<'a> Body<'a> {
    /// Allocates at most 64 KiB, unless the body needs a repair. Its messages then borrow from `spare`.
    ///
    /// # Errors
    /// It is not JSON, or has too many messages.
    pub fn read(bytes: &'a [u8], spare: &'a mut String) -> Result<Self, String> {
        parse_or_repair(bytes, spare, Self::parse)
    }

    fn parse(json: &'a str) -> Result<Self, String> {
        let whole = (!json.starts_with('['))
            .then(|| SEGMENT.message(json, "body"))
            .transpose()?;
        let Some(list) = whole.as_ref().map_or(Some(json), Message::batch) else {
            return Ok(Self {
                batch: None,
                is_single: true,
                messages: vec![json],
            });
        };

        let mut parser = serde_json::Deserializer::from_str(list);
        let messages = parser
            .deserialize_seq(List)
            .and_then(|messages| parser.end().map(|()| messages));
        let messages = messages.map_err(|error| format!("invalid list of messages: {error}"))?;
        Ok(Self {
            batch: whole,
            is_single: false,
            messages,
        })
    }

    pub fn messages(&self) -> impl ExactSizeIterator<Item = Result<Message<'a>, String>> {
        self.messages.iter().map(|json| {
            if json.len() > MAX_MESSAGE_BYTES && compact_bytes(json) > MAX_MESSAGE_BYTES {
                return Err("the message exceeds 32 KB".to_owned());
            }
            SEGMENT.message(json, "message")
        })
    }

    /// The batch's, or else the first message's.
    #[must_use]
    pub fn write_key(&self) -> Option<Cow<'a, str>> {
        let first = || {
            SEGMENT
                .message(self.messages.first()?, "message")
                .ok()?
                .text(Field::WriteKey)
        };
        self.batch
            .as_ref()
            .and_then(|batch| batch.text(Field::WriteKey))
            .or_else(first)
    }
}

/// Indentation does not count against a limit.
fn compact_bytes(json: &str) -> usize {
    let mut in_string = false;
    let mut escaped = false;
    let counts = |byte: &u8| {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => in_string = !in_string,
            _ => {}
        }
        in_string || !byte.is_ascii_whitespace()
    };
    json.bytes().filter(counts).count()
}

/// The JSON of each field. Fields are checked on access, so an unrelated event with another shape is no error.
#[derive(Debug)]
pub struct Message<'a> {
    found: [Found<'a>; FIELDS.len() + FIXED.len()],
    is_custom: bool,
}

impl<'a> Message<'a> {
    fn all(&self, field: Field) -> impl Iterator<Item = &'a str> + use<'a> {
        self.found
            .get(field as usize)
            .copied()
            .unwrap_or_default()
            .into_iter()
            .flatten()
            .map(|(_, json)| json)
    }

    fn json(&self, field: Field) -> Option<&'a str> {
        self.all(field).next()
    }

    fn text(&self, field: Field) -> Option<Cow<'a, str>> {
        self.all(field).find_map(scalar)
    }

    /// A user's or a device's id, from the first path that has text or a number.
    fn unit_id(&self, field: Field) -> Result<Cow<'a, str>, IdFlaw> {
        let mut flaw = IdFlaw::Missing;
        for json in self.all(field) {
            match unit_id(json) {
                Err(skipped @ (IdFlaw::Missing | IdFlaw::WrongType)) => flaw = skipped,
                decided => return decided,
            }
        }
        Err(flaw)
    }

    /// Whether its `integrations`, or else its batch's, keep it from featureops. One that Segment forwards is meant for it.
    #[must_use]
    pub fn is_withheld(&self, batch: Option<&Self>) -> bool {
        let json = |field| self.json(field).or_else(|| batch?.json(field));
        // The browser library knows a node under Segment's own name.
        let names_us = || {
            // Those of a batch are read again for each of its messages.
            let all = json(Field::Integrations)
                .filter(|integrations_json| integrations_json.len() <= MAX_MESSAGE_BYTES)
                .and_then(|integrations_json| {
                    serde_json::from_str::<BTreeMap<String, &RawValue>>(integrations_json).ok()
                });
            all.is_some_and(|all| {
                all.get("Segment.io")
                    .is_some_and(|setting| setting.get() != "false")
            })
        };
        self.json(Field::ReceivedAt).is_none()
            && json(Field::ForUs).map_or_else(
                || json(Field::ForAll) == Some("false") && !names_us(),
                |setting| setting == "false",
            )
    }

    /// The list of messages, if this is a batch.
    #[must_use]
    pub fn batch(&self) -> Option<&'a str> {
        self.json(Field::Batch)
            .filter(|json| json.starts_with('[') && self.json(Field::Event).is_none())
    }

    /// The message's own `type` decides. `route` is that of the address it was sent to.
    ///
    /// # Errors
    /// It has no known type, or lacks what its type needs.
    pub fn call(&self, route: Option<Call>) -> Result<Call, &'static str> {
        let has = |field| self.text(field).is_some();
        let named = has(Field::Event).then_some(Call::Track);
        let stated = self
            .text(Field::Type)
            .and_then(|type_name| CALLS.iter().find(|(name, _)| *name == type_name));
        let stated = stated
            .map(|(_, call)| *call)
            .filter(|_| !(self.is_custom && named.is_some()));
        let view = route.filter(|call| matches!(call, Call::Page | Call::Screen));
        match stated.or(view).or(named).or(route) {
            None => Err("'type' must be track, identify, alias, page, screen or group"),
            Some(Call::Track) if named.is_none() => Err("a track call needs an event"),
            Some(Call::Alias)
                if !(self.is_custom || has(Field::PreviousId) && has(Field::UserId)) =>
            {
                Err("an alias call needs a previousId and a userId")
            }
            Some(call) => Ok(call),
        }
    }

    #[must_use]
    pub fn event(&self) -> Option<Cow<'a, str>> {
        self.text(Field::Event)
    }

    /// Of a page or a screen.
    #[must_use]
    pub fn name(&self) -> Option<Cow<'a, str>> {
        self.text(Field::Name)
    }

    #[must_use]
    pub fn id(&self) -> Option<Cow<'a, str>> {
        self.text(Field::Id)
    }

    /// # Errors
    /// The message has no usable id.
    pub fn user(&self) -> Result<Cow<'a, str>, IdFlaw> {
        self.unit_id(Field::User)
    }

    /// The id that the user had before signing in.
    #[must_use]
    pub fn anonymous(&self) -> Option<Cow<'a, str>> {
        self.unit_id(Field::Anonymous).ok()
    }

    /// The values at all of the field's paths, in order.
    pub fn experiments(&self) -> impl Iterator<Item = Cow<'a, str>> + use<'a> {
        self.all(Field::Experiment).filter_map(scalar)
    }

    pub fn variants(&self) -> impl Iterator<Item = Cow<'a, str>> + use<'a> {
        self.all(Field::Variant).filter_map(scalar)
    }

    pub fn receipts(&self) -> impl Iterator<Item = Cow<'a, str>> + use<'a> {
        self.all(Field::Receipt).filter_map(scalar)
    }

    /// The first finite number, numeric string, or boolean as 0 or 1.
    pub fn value(&self) -> Option<f64> {
        let number = |json| match scalar(json)?.trim() {
            "true" => Some(1.0),
            "false" => Some(0.0),
            text => text.parse().ok().filter(|number: &f64| number.is_finite()),
        };
        self.all(Field::Value).find_map(number)
    }

    /// # Errors
    /// It is no time, or could mean two.
    pub fn time_ms(&self) -> Result<Option<i64>, String> {
        let time = self.json(Field::Time).map(time_ms).transpose();
        time.map_err(|cause| format!("the timestamp {cause}"))
    }

    /// How far the clock of a sender is behind, whose request arrives now. A forwarded message has been corrected already.
    #[must_use]
    pub fn skew_ms(&self, batch: Option<&Self>, now_ms: i64) -> i64 {
        let sent = |message: &Self| time_ms(message.json(Field::SentAt)?).ok();
        let sent = batch
            .and_then(sent)
            .or_else(|| sent(self))
            .filter(|_| self.json(Field::ReceivedAt).is_none());
        sent.map(|sent| now_ms.saturating_sub(sent))
            .filter(|skew| skew.unsigned_abs() >= MIN_SKEW_MS.unsigned_abs())
            .unwrap_or(0)
    }

    #[must_use]
    pub fn properties_json(&self) -> Option<&'a str> {
        self.json(Field::Attributes)
    }
}

fn time_ms(json: &str) -> Result<i64, &'static str> {
    if json.len() > MAX_TIME_BYTES {
        return Err(NOT_A_TIME);
    }
    let text = scalar(json).ok_or(NOT_A_TIME)?;
    event_time(&text).map(|time| unix_ms(&time))
}

/// Collects a message's attributes. The first value of a name stays.
///
/// However large the message is, it parses at most [`MAX_MESSAGE_BYTES`] that are wanted, and as many that are not.
pub struct Attributes<'w> {
    wanted: &'w dyn Fn(&str) -> bool,
    values: BTreeMap<String, Value>,
    wanted_bytes: usize,
    other_bytes: usize,
}

impl<'w> Attributes<'w> {
    #[must_use]
    pub fn new(wanted: &'w dyn Fn(&str) -> bool) -> Self {
        Self {
            wanted,
            values: BTreeMap::new(),
            wanted_bytes: 0,
            other_bytes: 0,
        }
    }

    fn add(&mut self, name: Cow<'_, str>, json: &str, is_wanted: bool) {
        if self.values.contains_key(&*name) {
            return;
        }
        let spent = if is_wanted {
            &mut self.wanted_bytes
        } else {
            &mut self.other_bytes
        };

        let size = |json: &str| {
            if json.len() > 256 {
                compact_bytes(json)
            } else {
                json.len()
            }
        };

        let fits = *spent + name.len() + size(json) <= MAX_MESSAGE_BYTES;

        // An empty value is still reported as not kept.
        let json = if fits || is_wanted { json } else { "\"\"" };
        *spent += name.len() + size(json);
        if *spent <= MAX_MESSAGE_BYTES {
            let parsed = read(json.as_bytes(), |text| serde_json::from_slice(text));
            let attribute = parsed.map_or_else(|_| "".into(), featureops_values::json::value);
            self.values.insert(name.into_owned(), attribute);
        }
    }

    fn add_members(&mut self, json: Option<&str>, with_others: bool) {
        // The syntax has been checked.
        let _ = members(json.unwrap_or_default(), |name, value| {
            let is_wanted = (self.wanted)(&name);
            if is_wanted || with_others {
                self.add(name, value, is_wanted);
            }
            Ok(())
        });
    }

    /// All properties, wanted or not.
    #[must_use]
    pub fn properties(mut self, message: &Message<'_>) -> Self {
        self.add_members(message.properties_json(), true);
        self
    }

    /// The wanted traits.
    #[must_use]
    pub fn traits(mut self, message: &Message<'_>) -> Self {
        self.add_members(message.json(Field::Traits), false);
        self
    }

    /// The wanted traits and categories of the context.
    #[must_use]
    pub fn context(mut self, message: &Message<'_>) -> Self {
        let Some(context) = message.json(Field::Context) else {
            return self;
        };
        let mut found = [Found::default(); CONTEXT.len()];
        let _ = CONTEXT_PATHS.collect(context, &mut found);
        for ((name, _), [best, ..]) in CONTEXT.into_iter().zip(found) {
            match best {
                Some((_, json)) if name.is_empty() => self.add_members(Some(json), false),
                Some((_, json)) if (self.wanted)(name) => self.add(name.into(), json, true),
                _ => {}
            }
        }
        self
    }

    /// # Errors
    /// What is wanted is too large.
    pub fn finish(self) -> Result<BTreeMap<String, Value>, String> {
        if self.wanted_bytes > MAX_MESSAGE_BYTES {
            return Err("the properties and traits that are kept exceed 32 KB".to_owned());
        }
        Ok(self.values)
    }
}

/// Reads every field of every message in a body, one message at a time, for fuzzing and for counting allocations. Returns the number of valid messages.
///
/// # Errors
/// The body as a whole is invalid.
pub fn read_all(bytes: &[u8]) -> Result<usize, String> {
    let mut spare = String::new();
    let body = Body::read(bytes, &mut spare)?;
    drop(body.write_key());
    let attributes = |message: &Message<'_>| {
        Attributes::new(&|name| name.len() > 1)
            .properties(message)
            .traits(message)
            .context(message)
            .finish()
    };

    drop(body.batch.as_ref().map(attributes));
    let is_valid = |message: &Message<'_>| {
        std::hint::black_box((
            message.value(),
            message.skew_ms(body.batch.as_ref(), 0),
            message.id(),
            message.name(),
            message.anonymous(),
        ));

        message
            .experiments()
            .chain(message.variants())
            .chain(message.receipts())
            .for_each(drop);

        [
            message.call(None).is_ok(),
            message.user().is_ok(),
            message.time_ms().is_ok(),
            attributes(message).is_ok(),
        ] == [true; 4]
    };

    Ok(body.messages().flatten().filter(is_valid).count())
}
