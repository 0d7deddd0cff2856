//! The setting `kafka.mapping`, which tells the reader of Segment's messages where a record's fields are.

use crate::Result;
use crate::segment::{FIELDS, Reader};
use crate::settings::{choice, pairs};

const MAX_DEPTH: usize = 16;

/// Where each field of an event is in a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mapping(Reader);

impl Default for Mapping {
    fn default() -> Self {
        Self(Reader::new(&[]))
    }
}

impl Mapping {
    /// Parses overrides such as `user=customer.id|device,event=name`. The path `.` is the whole record.
    pub fn parse(text: &str) -> Result<Self> {
        let overrides = pairs(text)?;
        for (field, paths) in &overrides {
            choice(field, &FIELDS)?;
            let is_invalid = |path: &str| {
                path.split('.').any(str::is_empty) || path.split('.').count() > MAX_DEPTH
            };
            if paths
                .split('|')
                .map(str::trim)
                .any(|path| path != "." && is_invalid(path))
            {
                return Err(format!(
                    "'{paths}' must be paths of 1 to {MAX_DEPTH} keys, such as user.id|device"
                ));
            }
        }
        Ok(Self(Reader::new(&overrides)))
    }

    pub fn reader(&self) -> &Reader {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use featureops_proto::timestamp;
    use featureops_values::IdFlaw;
    use featureops_values::json::Json;
    use serde_json::{Value, json};

    use super::*;
    use crate::segment::Attributes;

    #[test]
    fn reads_a_segment_track_event() {
        let record = br#"{"anonymousId": "a", "userId": "zo\u00eb", "event": "Order Completed", "context": {"event": 1},
            "timestamp": "1970-01-01T01:00:02.5+01:00", "properties": {"value": null, "revenue": "19.99"}}"#;
        let mut spare = String::new();
        let event = Mapping::default()
            .reader()
            .record(record, &mut spare)
            .unwrap();
        assert_eq!(event.event().unwrap(), "Order Completed");
        assert_eq!(event.user().unwrap(), "zoë");
        assert_eq!(
            (event.value(), event.time_ms()),
            (Some(19.99), Ok(Some(2_500)))
        );
    }

    #[test]
    fn reads_custom_paths_and_numeric_fields() {
        let mapping = Mapping::parse("user=login|who.id, time=at, attributes=.").unwrap();
        for time in ["1800000000", "1800000000000"] {
            let record = format!(
                r#"{{"login": "", "who": {{"id": 9007199254740993}}, "at": {time}, "plan": "pro"}}"#
            );
            let mut spare = String::new();
            let event = mapping
                .reader()
                .record(record.as_bytes(), &mut spare)
                .unwrap();
            assert_eq!(event.user().unwrap(), "9007199254740993");
            assert_eq!(event.time_ms(), Ok(Some(1_800_000_000_000)));
            let properties: serde_json::Value =
                serde_json::from_str(event.properties_json().unwrap()).unwrap();
            assert_eq!(properties["plan"], "pro");
        }
        for invalid in ["usr=id", "user", "user=a..b", "user=a|"] {
            assert!(Mapping::parse(invalid).is_err(), "{invalid}");
        }
    }

    /// What the reader makes of a row of the table of awkward values, as JSON.
    fn read_awkward(kind: &str, value: &[u8]) -> Result<Value> {
        let (before, after) = match kind {
            "id" => (r#"{"userId":"#, "}"),
            "time" => (r#"{"timestamp":"#, "}"),
            _ => (r#"{"properties":{"note":"#, "}}"),
        };
        let record = [before.as_bytes(), value, after.as_bytes()].concat();
        let mut spare = String::new();
        let message = Mapping::default().reader().record(&record, &mut spare)?;

        Ok(match kind {
            "id" => json!(message.user().map_err(|flaw| flaw.to_string())?),
            "time" => json!(timestamp(message.time_ms()?.unwrap()).to_string()),
            _ => {
                let attributes = Attributes::new(&|_| true).properties(&message).finish()?;
                json!(Json(&attributes["note"]))
            }
        })
    }

    #[test]
    fn reads_the_table_of_awkward_values() {
        let table = include_str!("../../../values/tests/awkward.json");
        let rows: Vec<Value> = serde_json::from_str(table).unwrap();
        let mut row_count = 0;
        for row in &rows {
            let kind = row["kind"].as_str().unwrap();
            let value: Vec<u8> = match (kind, row["json"].as_str(), row["hex"].as_str()) {
                ("version" | "list", ..) | (_, None, None) => continue,
                (_, Some(json), _) => json.into(),
                (_, None, Some(hex)) => {
                    let bytes = (0..hex.len())
                        .step_by(2)
                        .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap());
                    std::iter::once(b'"')
                        .chain(bytes)
                        .chain(std::iter::once(b'"'))
                        .collect()
                }
            };

            let read = read_awkward(kind, &value);
            match row["refused"].as_str() {
                Some(cause) => assert!(read.unwrap_err().contains(cause), "{}", row["name"]),
                None => assert_eq!(read.as_ref(), Ok(&row["reads"]), "{}", row["name"]),
            }
            row_count += 1;
        }
        assert_eq!(row_count, 46);
    }

    #[test]
    fn a_flawed_value_costs_no_other_field() {
        // The schema's id holds a quote and a byte that is not UTF-8.
        let record = b"\0\0\0\x22\xff{\"properties\": {\"\\ud83d\": 1, \"value\": NaN, \"total\": 4}, \"userId\": \"caf\xe9\"}";
        let mut spare = String::new();
        let event = Mapping::default()
            .reader()
            .record(record, &mut spare)
            .unwrap();
        assert_eq!(event.user().unwrap(), "caf\u{fffd}");
        assert_eq!(event.value(), Some(4.0));

        // This one passes the parser that only skips strings.
        let record = br#"{"properties": {"\ud83d": 1, "total": 4}, "userId": "ada\ude00"}"#;
        let event = Mapping::default()
            .reader()
            .record(record, &mut spare)
            .unwrap();
        assert_eq!(event.user().unwrap(), "ada\u{fffd}");
        assert_eq!(event.value(), Some(4.0));
    }

    #[test]
    fn a_record_beyond_one_mebibyte_is_read_only_as_it_was_sent() {
        let is_read = |note_bytes: usize, value: &str| {
            let note = "x".repeat(note_bytes);
            let record = format!(r#"{{"properties": {{"note": "{note}", "value": {value}}}}}"#);
            let mut spare = String::new();
            Mapping::default()
                .reader()
                .record(record.as_bytes(), &mut spare)
                .is_ok()
        };

        assert!(is_read(1_000_000, "NaN"));
        assert!(is_read(1 << 20, "1"));
        assert!(!is_read(1 << 20, "NaN"));
    }

    #[test]
    fn errors_never_quote_the_record() {
        let deep = format!("{{\"properties\":{}", "[".repeat(100_000));
        for record in [
            &b""[..],
            b"\xff",
            b"\"secret\"",
            b"{\"secret\"",
            b"{} secret",
            deep.as_bytes(),
        ] {
            assert!(
                !Mapping::default()
                    .reader()
                    .record(record, &mut String::new())
                    .unwrap_err()
                    .contains("secret")
            );
        }

        let record =
            br#"{"userId": ["secret"], "timestamp": "secret", "properties": {"value": "secret"}}"#;
        let mut spare = String::new();
        let event = Mapping::default()
            .reader()
            .record(record, &mut spare)
            .unwrap();
        assert_eq!(event.user(), Err(IdFlaw::WrongType));
        assert_eq!(event.value(), None);
        assert!(!event.time_ms().unwrap_err().contains("secret"));
    }
}
