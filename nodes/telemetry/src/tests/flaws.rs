//! A flawed value costs at most its own span, log record or data point.

use std::collections::BTreeSet;

use prost::encoding::{bytes, double, fixed64, int64};
use serde_json::Value as Json;

use super::*;

const AWKWARD: &str = include_str!("../../../values/tests/awkward.json");
const NOW_NS: u64 = NOW_MS.unsigned_abs() * 1_000_000;
const OTLP: [Signal; 3] = [Signal::Traces, Signal::Logs, Signal::Metrics];
/// The value of a segment is cut to this length.
const SEGMENT_BYTES: usize = 48;

const fn uncompressed(signal: Signal, json: bool) -> Format {
    Format {
        signal,
        json,
        compression: Compression::None,
    }
}

fn field(number: u32, parts: &[&[u8]]) -> Vec<u8> {
    let mut encoded = Vec::new();
    bytes::encode(number, &parts.concat(), &mut encoded);
    encoded
}

/// An attribute's value, as each protocol writes it. `None` if a protocol cannot carry it.
struct Spellings {
    /// The fields of an `AnyValue`.
    json: Vec<u8>,
    protobuf: Option<Vec<u8>>,
    label: Option<Vec<u8>>,
}

impl Spellings {
    fn of_bytes(text: &[u8]) -> Self {
        Self {
            json: [&br#""stringValue": ""#[..], text, b"\""].concat(),
            protobuf: Some(field(1, &[text])),
            label: Some(text.to_vec()),
        }
    }

    fn of_json(written: &str) -> Self {
        if let Ok(text) = serde_json::from_str::<String>(written) {
            return Self::of_bytes(text.as_bytes());
        }

        let mut protobuf = Vec::new();
        let json = if written.starts_with('"') {
            format!(r#""stringValue": {written}"#)
        } else if written == "true" {
            int64::encode(2, &1, &mut protobuf);
            format!(r#""boolValue": {written}"#)
        } else if written.parse::<i128>().is_ok() {
            if let Ok(integer) = written.parse::<i64>() {
                int64::encode(3, &integer, &mut protobuf);
            }
            format!(r#""intValue": "{written}""#)
        } else {
            double::encode(4, &written.parse::<f64>().unwrap(), &mut protobuf);
            format!(r#""doubleValue": {written}"#)
        };

        Self {
            json: json.into_bytes(),
            protobuf: (!protobuf.is_empty()).then_some(protobuf),
            label: None,
        }
    }

    fn of_row(row: &Json) -> Option<Self> {
        if let Some(hex) = row["hex"].as_str() {
            let byte_at = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
            let text: Vec<u8> = (0..hex.len()).step_by(2).map(byte_at).collect();
            return Some(Self::of_bytes(&text));
        }
        row["json"].as_str().map(Self::of_json)
    }

    fn in_format(&self, format: Format) -> Option<&[u8]> {
        match format {
            Format { json: true, .. } => Some(self.json.as_slice()),
            Format {
                signal: Signal::RemoteWrite,
                ..
            } => self.label.as_deref(),
            Format { .. } => self.protobuf.as_deref(),
        }
    }
}

/// A span, a log record or a data point whose attribute `os.name` has this value.
fn json_item(signal: Signal, value: &[u8]) -> Vec<u8> {
    let fields = match signal {
        Signal::Traces => format!(
            r#""name": "load", "startTimeUnixNano": "{NOW_NS}", "endTimeUnixNano": "{NOW_NS}""#
        ),
        Signal::Logs => r#""body": {"stringValue": "loaded"}"#.to_owned(),
        Signal::Metrics | Signal::RemoteWrite => r#""asDouble": 1.5"#.to_owned(),
    };
    let start = format!(r#"{{{fields}, "attributes": [{{"key": "os.name", "value": {{"#);
    [start.as_bytes(), value, b"}}]}"].concat()
}

fn json_request(signal: Signal, items: &[Vec<u8>]) -> Vec<u8> {
    let template = match signal {
        Signal::Traces => r#"{"resourceSpans": [{"scopeSpans": [{"spans": [ITEMS]}]}]}"#,
        Signal::Logs => r#"{"resourceLogs": [{"scopeLogs": [{"logRecords": [ITEMS]}]}]}"#,
        Signal::Metrics | Signal::RemoteWrite => {
            r#"{"resourceMetrics": [{"scopeMetrics": [{"metrics": [{"name": "load", "gauge": {"dataPoints": [ITEMS]}}]}]}]}"#
        }
    };
    let (start, end) = template.split_once("ITEMS").unwrap();
    let listed = items.join(&b',');
    [start.as_bytes(), listed.as_slice(), end.as_bytes()].concat()
}

/// A request with one item, which can be appended to another request.
fn protobuf_request(signal: Signal, value: &[u8]) -> Vec<u8> {
    let attribute = |number| field(number, &[&field(1, &[b"os.name"]), &field(2, &[value])]);
    let mut numbers = Vec::new();
    let item = match signal {
        Signal::Traces => {
            fixed64::encode(7, &NOW_NS, &mut numbers);
            fixed64::encode(8, &NOW_NS, &mut numbers);
            [field(5, &[b"load"]), numbers, attribute(9)].concat()
        }
        Signal::Logs => attribute(6),
        Signal::Metrics => {
            double::encode(4, &1.5, &mut numbers);
            let point = field(1, &[&numbers, &attribute(7)]);
            [field(1, &[b"load"]), field(5, &[&point])].concat()
        }
        Signal::RemoteWrite => {
            let name = field(1, &[&field(1, &[b"__name__"]), &field(2, &[b"load"])]);
            let sample = Sample {
                value: 1.5,
                timestamp: NOW_MS,
            };
            let samples = field(2, &[&sample.encode_to_vec()]);
            return field(1, &[&name, &attribute(1), &samples]);
        }
    };
    field(1, &[&field(2, &[&field(2, &[&item])])])
}

/// A request whose item with this value stands between two healthy ones.
fn between_healthy(format: Format, awkward: &Spellings) -> Option<Vec<u8>> {
    let first = Spellings::of_bytes(b"first");
    let last = Spellings::of_bytes(b"last");
    let values = [
        first.in_format(format)?,
        awkward.in_format(format)?,
        last.in_format(format)?,
    ];

    let signal = format.signal;
    Some(if format.json {
        json_request(signal, &values.map(|value| json_item(signal, value)))
    } else {
        values.map(|value| protobuf_request(signal, value)).concat()
    })
}

/// What the collectors have counted.
struct Counted {
    accepted: f64,
    invalid: f64,
    systems: BTreeSet<String>,
}

fn counted(collectors: &[&Collector]) -> Counted {
    let mut all = Counted {
        accepted: 0.0,
        invalid: 0.0,
        systems: BTreeSet::new(),
    };
    for collector in collectors {
        let [_, segments, .., results] = collector.drain();
        let sum = |result: &str| -> f64 {
            let points = results.iter().filter(|point| point.labels[1] == result);
            points.map(|point| point.values[0]).sum()
        };
        all.accepted += sum("accepted");
        all.invalid += sum("invalid");

        let labels = segments.iter().flat_map(|point| &point.labels);
        let systems = labels.filter_map(|label| label.strip_prefix("os.name="));
        all.systems.extend(systems.map(str::to_owned));
    }
    all
}

/// Returns how many of the table's ids and attributes the format can carry.
fn check_table(format: Format) -> usize {
    let rows: Vec<Json> = serde_json::from_str(AWKWARD).unwrap();
    let mut carried = 0;
    for row in &rows {
        let is_attribute = row["kind"] == "id" || row["kind"] == "attribute";
        if !is_attribute {
            continue;
        }
        let Some(body) = Spellings::of_row(row).and_then(|value| between_healthy(format, &value))
        else {
            continue;
        };
        carried += 1;

        let case = format!("{} in {format:?}", row["name"]);
        let collector = Collector::default();
        let receipt = send(&collector, format, &body);
        assert_eq!(receipt, Ok(Receipt::default()), "{case}");
        let found = counted(&[&collector]);
        assert_eq!(found.accepted, 3.0, "{case}");

        // A point needs no user, so it also counts with an id that an event could not have.
        let Some(reads) = row.get("reads") else {
            continue;
        };
        let text = match reads {
            Json::Null => None,
            Json::String(text) => Some(clip(text, SEGMENT_BYTES).to_owned()),
            other => Some(other.to_string()),
        };
        let healthy = ["first", "last"].map(str::to_owned);
        let expected: BTreeSet<String> = healthy.into_iter().chain(text).collect();
        assert_eq!(found.systems, expected, "{case}");
    }
    carried
}

#[test]
fn every_awkward_value_reads_alike_in_each_signal_and_encoding() {
    for signal in OTLP {
        assert_eq!(check_table(uncompressed(signal, true)), 35);
        assert_eq!(check_table(uncompressed(signal, false)), 31);
    }
    assert_eq!(check_table(uncompressed(Signal::RemoteWrite, false)), 13);
}

/// The middle one of three items has a list in place of a string.
fn with_unreadable_item(signal: Signal) -> Vec<u8> {
    let unreadable = Spellings {
        json: br#""stringValue": []"#.to_vec(),
        protobuf: None,
        label: None,
    };
    between_healthy(uncompressed(signal, true), &unreadable).unwrap()
}

#[test]
fn an_unreadable_item_is_named_and_its_neighbors_count() {
    let paths = [
        "/resourceSpans/0/scopeSpans/0/spans/1",
        "/resourceLogs/0/scopeLogs/0/logRecords/1",
        "/resourceMetrics/0/scopeMetrics/0/metrics/0/gauge/dataPoints/1",
    ];
    for (signal, path) in OTLP.into_iter().zip(paths) {
        let collector = Collector::default();
        let body = with_unreadable_item(signal);
        let receipt = send(&collector, uncompressed(signal, true), &body).unwrap();

        let start = format!("invalid: 1; {path} cannot be read: invalid type: sequence");
        assert!(receipt.warning.starts_with(&start), "{}", receipt.warning);
        assert_eq!(receipt.rejected, 1);
        let found = counted(&[&collector]);
        assert_eq!([found.accepted, found.invalid], [2.0, 1.0]);
    }
}

#[test]
fn an_unreadable_scope_loses_only_its_spans_and_guardrails_learn_of_it() {
    let span = json!({"name": "load", "startTimeUnixNano": NOW_NS, "endTimeUnixNano": NOW_NS});
    let service = json!({"key": "service.name", "value": {"stringValue": "cart"}});
    let body = json!({"resourceSpans": [{
        "resource": {"attributes": [service]},
        "scopeSpans": [{"scope": 7, "spans": [span, span]}, {"spans": [span]}],
    }]});

    let collector = Collector::default();
    let format = uncompressed(Signal::Traces, true);
    let receipt = send(&collector, format, body.to_string().as_bytes()).unwrap();
    assert_eq!(receipt.rejected, 2);
    assert_eq!(counted(&[&collector]).accepted, 1.0);

    let losses: Vec<_> = collector.take_losses().into_counts().collect();
    let [([environment, loss, _, _, service, _], count)] = losses.as_slice() else {
        panic!("{losses:?}");
    };
    assert_eq!(
        [environment, loss, service],
        ["production", "unusable", "cart"]
    );
    assert_eq!(*count, 2);
}

#[test]
fn a_request_that_ends_before_it_starts_is_a_loss() {
    // Kind 2 is a server's span, and kind 1 an internal one, which no guardrail reads.
    let reversed = |kind: u8| json!({"name": "load", "kind": kind, "startTimeUnixNano": NOW_NS + 1, "endTimeUnixNano": NOW_NS});
    let body = json!({"resourceSpans": [{"scopeSpans": [{"spans": [reversed(2), reversed(1)]}]}]});

    let collector = Collector::default();
    let format = uncompressed(Signal::Traces, true);
    let receipt = send(&collector, format, body.to_string().as_bytes()).unwrap();
    assert_eq!(receipt.warning, "invalid: 2");

    let losses: Vec<_> = collector.take_losses().into_counts().collect();
    let [([_, loss, ..], count)] = losses.as_slice() else {
        panic!("{losses:?}");
    };
    assert_eq!(loss, "unusable");
    assert_eq!(*count, 1);
}

#[test]
fn the_groups_with_unreadable_items_are_bounded() {
    let send_groups = |count: usize| {
        let body = json!({"resourceLogs": vec![7; count]}).to_string();
        let format = uncompressed(Signal::Logs, true);
        send(&Collector::default(), format, body.as_bytes())
    };

    assert_eq!(send_groups(10_000).unwrap().rejected, 10_000);
    let refusal = send_groups(10_001).unwrap_err().to_string();
    assert!(
        refusal.contains("/resourceLogs/0 cannot be read"),
        "{refusal}"
    );
}

#[test]
fn numbers_as_text_and_omitted_defaults_lose_no_point() {
    let attributes = json!([
        {"key": "score", "value": {"doubleValue": "NaN"}},
        {"key": "size", "value": {"intValue": 1e21}},
        {"key": "tags", "value": {"arrayValue": {}}},
        {"value": {}},
    ]);
    let points = json!([
        {"asDouble": "2.5", "attributes": attributes},
        {"asInt": "4", "exemplars": [{"asInt": "4"}]},
        {"asDouble": "Infinity"},
    ]);
    let metric = json!({"name": "load", "gauge": {"dataPoints": points}});
    let body = json!({"resourceMetrics": [{"scopeMetrics": [{"metrics": [metric]}]}]});

    let collector = Collector::default();
    let format = uncompressed(Signal::Metrics, true);
    let receipt = send(&collector, format, body.to_string().as_bytes()).unwrap();
    assert_eq!(receipt.warning, "invalid: 1");
    let [totals, ..] = collector.drain();
    assert_eq!(totals[0].values[..2], [2.0, 6.5]);
}

#[test]
fn a_follower_forwards_repaired_spans_and_names_an_unreadable_one() {
    let segment_attributes = ["os.name".to_owned()];
    let scope = Scope {
        now_ms: NOW_MS,
        environment: "production",
        is_environment_fixed: false,
        segment_attributes: &segment_attributes,
        catalog: &OneFlag,
    };
    let forward = |format: Format, body: &[u8]| {
        let leader = Collector::default();
        let follower = Collector::default();
        leader.advance(NOW_MS, 60_000);
        follower.advance(NOW_MS, 60_000);

        let (spans, rest) = Collector::divide(format, body, 1).unwrap();
        let joined = leader.join(&scope, &spans).unwrap();
        let receipt = follower.finish(&scope, &rest, joined).unwrap();
        (receipt, counted(&[&leader, &follower]))
    };

    let format = uncompressed(Signal::Traces, false);
    let body = between_healthy(format, &Spellings::of_bytes(b"Linux \xf0\x9f")).unwrap();
    let (receipt, found) = forward(format, &body);
    assert_eq!(receipt, Receipt::default());
    assert_eq!(found.accepted, 3.0);
    assert!(found.systems.contains("Linux \u{fffd}"));

    let body = with_unreadable_item(Signal::Traces);
    let (receipt, found) = forward(uncompressed(Signal::Traces, true), &body);
    assert!(receipt.warning.contains("/spans/1 cannot be read"));
    assert_eq!([found.accepted, found.invalid], [2.0, 1.0]);
}

#[test]
fn the_size_limit_applies_to_the_repaired_request() {
    let broken = Spellings::of_bytes(&vec![0xff; MAX_REQUEST_BYTES / 3]);
    let format = uncompressed(Signal::Traces, false);
    let body = between_healthy(format, &broken).unwrap();
    assert_eq!(
        send(&Collector::default(), format, &body),
        Err(Error::TooLarge)
    );
}
