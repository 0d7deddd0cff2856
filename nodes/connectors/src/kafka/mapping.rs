//! Finds an event's fields in a JSON record, without building the values that are not mapped.

use std::borrow::Cow;
use std::fmt;

use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer as _};
use serde_json::value::RawValue;

use crate::Result;
use crate::settings::{choice, pairs};

/// Fields and their default paths, which are those of Segment's `track` call. [`Mapping::read`] relies on the order.
const FIELDS: [(&str, &str); 9] = [
    ("event", "event"),
    ("user", "userId|anonymousId"),
    ("time", "timestamp"),
    ("value", "properties.value|properties.revenue|properties.total"),
    ("experiment", "properties.experiment_id|properties.experiment_name"),
    ("variant", "properties.variation_id|properties.variation_name"),
    ("receipt", "properties.receipt"),
    ("attributes", "properties"),
    ("anonymous", "previousId|anonymousId"),
];
const VALUE: usize = 3;
const EXPERIMENT: usize = 4;
const VARIANT: usize = 5;
/// Paths of one field whose values are all kept, because the first may be of no use.
const CANDIDATES: usize = 3;
const MAX_DEPTH: usize = 16;
/// Larger Unix times are milliseconds. As seconds this is the year 5138.
const MAX_UNIX_SECONDS: f64 = 1e11;

/// Per field, the JSON at the best paths that matched, with their ranks, best first.
type Found<'a> = [[Option<(usize, &'a str)>; CANDIDATES]; FIELDS.len()];

/// A tree of the mapped paths.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Node {
    key: String,
    /// Field index and rank of each path that ends here.
    fields: Vec<(usize, usize)>,
    children: Vec<Node>,
}

impl Node {
    fn insert(&mut self, path: &str, field: (usize, usize)) {
        if path.is_empty() {
            return self.fields.push(field);
        }
        let (key, rest) = path.split_once('.').unwrap_or((path, ""));
        match self.children.iter_mut().find(|child| child.key == key) {
            Some(child) => child.insert(rest, field),
            None => {
                let mut child = Self { key: key.to_owned(), ..Self::default() };
                child.insert(rest, field);
                self.children.push(child);
            }
        }
    }

    fn collect<'a>(&self, json: &'a str, found: &mut Found<'a>) -> serde_json::Result<()> {
        if matches!(json, "null" | "\"\"") {
            return Ok(());
        }
        for &(field, rank) in &self.fields {
            let mut next = Some((rank, json));
            for slot in found.get_mut(field).into_iter().flatten() {
                if slot.is_none_or(|(held, _)| next.is_some_and(|(rank, _)| rank < held)) {
                    std::mem::swap(slot, &mut next);
                }
            }
        }
        if self.children.is_empty() || !json.starts_with('{') {
            return Ok(());
        }
        let mut parser = serde_json::Deserializer::from_str(json);
        parser.deserialize_map(Members { node: self, found })?;
        parser.end()
    }
}

#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

struct Members<'n, 'a> {
    node: &'n Node,
    found: &'n mut Found<'a>,
}

impl<'a> Visitor<'a> for Members<'_, 'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> std::result::Result<(), A::Error> {
        while let Some(Text(key)) = map.next_key()? {
            if let Some(child) = self.node.children.iter().find(|child| child.key == key) {
                let value: &RawValue = map.next_value()?;
                child.collect(value.get(), self.found).map_err(serde::de::Error::custom)?;
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(())
    }
}

/// Where each field of an event is in a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mapping(Node);

impl Default for Mapping {
    fn default() -> Self {
        Self::with(&[])
    }
}

impl Mapping {
    /// Parses overrides such as `user=customer.id|device,event=name`. The path `.` is the whole record.
    pub fn parse(text: &str) -> Result<Self> {
        let overrides = pairs(text)?;
        for (field, paths) in &overrides {
            choice(field, &FIELDS)?;
            let is_invalid =
                |path: &str| path.split('.').any(str::is_empty) || path.split('.').count() > MAX_DEPTH;
            if paths.split('|').map(str::trim).any(|path| path != "." && is_invalid(path)) {
                return Err(format!(
                    "'{paths}' must be paths of 1 to {MAX_DEPTH} keys, such as user.id|device"
                ));
            }
        }
        Ok(Self::with(&overrides))
    }

    fn with(overrides: &[(String, String)]) -> Self {
        let mut root = Node::default();
        for (field, (name, default)) in FIELDS.into_iter().enumerate() {
            let paths = overrides.iter().rfind(|(key, _)| key.eq_ignore_ascii_case(name));
            for (rank, path) in paths.map_or(default, |(_, paths)| paths).split('|').enumerate() {
                root.insert(path.trim().trim_start_matches('.'), (field, rank));
            }
        }
        Self(root)
    }

    /// Locates the fields of a record.
    pub fn read<'a>(&self, record: &'a [u8]) -> Result<Event<'a>> {
        let record = match record {
            // Schema Registry's prefix: a zero and the schema's id.
            [0, _, _, _, _, json @ ..] if json.trim_ascii_start().starts_with(b"{") => json,
            [0, _, _, _, _, ..] => {
                return Err("the record is Avro or Protobuf, but only JSON is read".to_owned());
            }
            _ => record,
        };
        let json = std::str::from_utf8(record).map_err(|_| "the record is not UTF-8 text")?;
        let json = json.trim_start_matches('\u{feff}').trim_start();
        if !json.starts_with('{') {
            return Err("the record is not a JSON object".to_owned());
        }
        let mut found = Found::default();
        self.0.collect(json, &mut found).map_err(|error| format!("invalid JSON: {error}"))?;
        let all = |field: usize| found.get(field).copied().unwrap_or_default().map(|slot| Some(slot?.1));
        let [name, user, time, _, _, _, receipt, attributes, anonymous] =
            found.map(|[best, ..]| Some(best?.1));
        let (values, experiments, variants) = (all(VALUE), all(EXPERIMENT), all(VARIANT));
        Ok(Event { name, user, time, values, experiments, variants, receipt, attributes, anonymous })
    }
}

/// The JSON of each field. Fields are checked on access, so an unrelated event with another shape is no error.
#[derive(Debug)]
pub struct Event<'a> {
    name: Option<&'a str>,
    user: Option<&'a str>,
    time: Option<&'a str>,
    values: [Option<&'a str>; CANDIDATES],
    experiments: [Option<&'a str>; CANDIDATES],
    variants: [Option<&'a str>; CANDIDATES],
    anonymous: Option<&'a str>,
    receipt: Option<&'a str>,
    attributes: Option<&'a str>,
}

impl<'a> Event<'a> {
    pub fn name(&self) -> Option<Cow<'a, str>> {
        self.name.and_then(scalar)
    }

    pub fn user(&self) -> Result<String> {
        required("user", self.user)
    }

    pub fn experiment(&self) -> Result<String> {
        required("experiment", self.experiments[0])
    }

    pub fn variant(&self) -> Result<String> {
        required("variant", self.variants[0])
    }

    /// The values at all of the field's paths, in order.
    pub fn experiments(&self) -> impl Iterator<Item = Cow<'a, str>> {
        self.experiments.into_iter().flatten().filter_map(scalar)
    }

    pub fn variants(&self) -> impl Iterator<Item = Cow<'a, str>> {
        self.variants.into_iter().flatten().filter_map(scalar)
    }

    /// The id that the user had before signing in.
    pub fn anonymous(&self) -> Option<Cow<'a, str>> {
        self.anonymous.and_then(scalar)
    }

    /// Empty if there is none.
    pub fn receipt(&self) -> String {
        self.receipt.and_then(scalar).unwrap_or_default().into_owned()
    }

    /// The first number, numeric string, or boolean as 0 or 1.
    pub fn value(&self) -> Result<Option<f64>> {
        let number = |json| match scalar(json)?.as_ref() {
            "true" => Some(1.0),
            "false" => Some(0.0),
            text => text.parse().ok(),
        };
        let found = self.values.into_iter().flatten().find_map(number);
        if found.is_none() && self.values[0].is_some() {
            Err("value is not a number".to_owned())
        } else {
            Ok(found)
        }
    }

    /// RFC 3339, Unix seconds or Unix milliseconds.
    pub fn time_ms(&self) -> Result<Option<i64>> {
        let Some(json) = self.time else { return Ok(None) };
        let text = scalar(json).unwrap_or_default();
        match text.parse::<f64>() {
            Ok(seconds) if (1.0..MAX_UNIX_SECONDS).contains(&seconds) => Ok(Some((seconds * 1e3) as i64)),
            Ok(ms) if (MAX_UNIX_SECONDS..MAX_UNIX_SECONDS * 1e3).contains(&ms) => Ok(Some(ms as i64)),
            _ => match text.parse::<jiff::Timestamp>() {
                Ok(time) => Ok(Some(time.as_millisecond())),
                Err(_) => Err("time is not RFC 3339, Unix seconds or Unix milliseconds".to_owned()),
            },
        }
    }

    pub fn attributes_json(&self) -> Option<&'a str> {
        self.attributes
    }

    pub fn attributes(&self) -> serde_json::Map<String, serde_json::Value> {
        self.attributes.and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
    }
}

/// Numbers keep their digits, so a 64-bit user id is not rounded.
fn scalar(json: &str) -> Option<Cow<'_, str>> {
    match json.as_bytes().first()? {
        b'"' => serde_json::from_str(json).ok().map(|Text(text)| text),
        b'{' | b'[' => None,
        _ => Some(Cow::Borrowed(json)),
    }
}

fn required(field: &str, json: Option<&str>) -> Result<String> {
    json.and_then(scalar)
        .map(Cow::into_owned)
        .ok_or_else(|| format!("{field} is missing; check kafka.mapping"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_a_segment_track_event() {
        let record = br#"{"anonymousId": "a", "userId": "zo\u00eb", "event": "Order Completed", "context": {"event": 1},
            "timestamp": "1970-01-01T01:00:02.5+01:00", "properties": {"value": null, "revenue": "19.99"}}"#;
        let event = Mapping::default().read(record).unwrap();
        assert_eq!(event.name().unwrap(), "Order Completed");
        assert_eq!(event.user().unwrap(), "zoë");
        assert_eq!((event.value(), event.time_ms()), (Ok(Some(19.99)), Ok(Some(2_500))));
    }

    #[test]
    fn reads_custom_paths_and_numeric_fields() {
        let mapping = Mapping::parse("user=login|who.id, time=at, attributes=.").unwrap();
        for time in ["1800000000", "1800000000000"] {
            let record =
                format!(r#"{{"login": "", "who": {{"id": 9007199254740993}}, "at": {time}, "plan": "pro"}}"#);
            let event = mapping.read(record.as_bytes()).unwrap();
            assert_eq!(event.user().unwrap(), "9007199254740993");
            assert_eq!(event.time_ms(), Ok(Some(1_800_000_000_000)));
            assert_eq!(event.attributes()["plan"], "pro");
        }
        for invalid in ["usr=id", "user", "user=a..b", "user=a|"] {
            assert!(Mapping::parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn errors_never_quote_the_record() {
        let deep = format!("{{\"properties\":{}", "[".repeat(100_000));
        for record in [&b""[..], b"\xff", b"\"secret\"", b"{\"secret\"", b"{} secret", deep.as_bytes()] {
            assert!(!Mapping::default().read(record).unwrap_err().contains("secret"));
        }
        let record = br#"{"userId": ["secret"], "timestamp": "secret", "properties": {"value": "secret"}}"#;
        let event = Mapping::default().read(record).unwrap();
        for error in [event.user().unwrap_err(), event.time_ms().unwrap_err(), event.value().unwrap_err()] {
            assert!(!error.contains("secret"));
        }
    }
}
