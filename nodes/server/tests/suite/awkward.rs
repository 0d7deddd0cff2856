//! The table of awkward values through every protocol that takes events or a context. One flawed value costs only its item.

use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{
    Condition, EvaluateRequest, EvaluateResponse, Flag, GetExperimentStatusRequest,
    ReportFactsResponse, Rule, SetFlagRequest,
};
use featureops_values::json::value;
use prost::Message;
use prost_types::{Struct, Value};
use serde_json::{Value as Json, json};

use crate::fixture::{Fixture, body, checkout, outcome, outcomes, set};
use crate::json_api::ok;
use crate::raw::{Peer, rest, status_of};

const TABLE: &str = include_str!("../../../values/tests/awkward.json");
const REPORT_OUTCOMES: &str = "/featureops.v1.FactService/ReportOutcomes";
const REPORT_ACTIVITY: &str = "/featureops.v1.TrackingService/ReportActivity";
const EVALUATE: &str = "/featureops.v1.EvaluationService/Evaluate";
/// Stands for a row's value in a request.
const SLOT: &str = "@slot@";

struct Row {
    name: String,
    /// The value as JSON, which may be invalid.
    json: Vec<u8>,
    /// The bytes of a value that is text.
    text: Option<Vec<u8>>,
    reads: Json,
    refused: Option<String>,
}

/// The rows of a kind that a protocol can carry.
fn rows(kind: &str) -> Vec<Row> {
    let row_of = |row: &Json| {
        let raw = row["hex"]
            .as_str()
            .map(|digits| hex::decode(digits).unwrap());
        let json = match &raw {
            Some(bytes) => [&b"\""[..], bytes, b"\""].concat(),
            None => row["json"].as_str()?.as_bytes().to_vec(),
        };
        let parsed = serde_json::from_slice::<String>(&json).ok();
        Some(Row {
            name: row["name"].as_str()?.to_owned(),
            json,
            text: raw.or(parsed.map(String::into_bytes)),
            reads: row["reads"].clone(),
            refused: row["refused"].as_str().map(str::to_owned),
        })
    };

    let table: Vec<Json> = serde_json::from_str(TABLE).unwrap();
    table
        .iter()
        .filter(|row| row["kind"] == kind)
        .filter_map(row_of)
        .collect()
}

impl Row {
    /// A JSON request with this value in its slot.
    fn in_json(&self, request: &Json) -> Vec<u8> {
        let text = request.to_string();
        let (before, after) = text.split_once(&format!("\"{SLOT}\"")).unwrap();
        [before.as_bytes(), &self.json, after.as_bytes()].concat()
    }

    /// Checks that an answer names the cause. Each protocol has its own words for an id that is missing.
    fn assert_cause(&self, door: &str, answer: &str) {
        let words = match self.refused.as_deref().unwrap() {
            "missing or empty" => vec!["unit is empty", "needs a userId", "has no targetingKey"],
            "1024" => vec!["1024", "1,024"],
            cause => vec![cause],
        };
        assert!(
            words.iter().any(|cause| answer.contains(cause)),
            "{} through {door}: {answer}",
            self.name
        );
    }
}

/// Encodes a message around text that need not be UTF-8.
fn encoded_with<M: Message>(text: &[u8], message: impl Fn(&str) -> M) -> Vec<u8> {
    if let Ok(valid) = str::from_utf8(text) {
        return message(valid).encode_to_vec();
    }
    let filler = "~".repeat(text.len());
    let mut encoded = message(&filler).encode_to_vec();
    let at = encoded
        .windows(text.len())
        .position(|window| window == filler.as_bytes())
        .unwrap();
    encoded[at..at + text.len()].copy_from_slice(text);
    encoded
}

async fn grpc<M: Message + Default>(peer: &mut Peer, path: &str, request: &[u8]) -> M {
    let mut stream = peer.open(path).await;
    stream.send_last(request);
    let (head, content) = stream.head().await.unwrap().into_parts();
    assert_eq!(status_of(&head.headers), None, "{:?}", head.headers);
    let (bytes, _) = rest(content).await.unwrap();
    M::decode(&bytes[5..]).unwrap()
}

/// HTTP/1.0 keeps the response free of chunked encoding.
async fn post(fixture: &Fixture, path: &str, content: &[u8]) -> Json {
    let head = format!(
        "POST {path} HTTP/1.0\r\nhost: localhost\r\ncontent-type: application/json\r\n\
         featureops-environment: test\r\ncontent-length: {}\r\n\r\n",
        content.len()
    );
    let (status, text) = fixture.http([head.as_bytes(), content].concat()).await;
    assert_eq!(status, 200, "{}: {text}", String::from_utf8_lossy(content));
    body(&text)
}

async fn revenue(fixture: &Fixture) -> f64 {
    let name = "environments/test/experiments/button".to_owned();
    let status = fixture
        .experiments()
        .get_experiment_status(GetExperimentStatusRequest { name })
        .await
        .unwrap()
        .into_inner();
    let metrics = status.arms.iter().flat_map(|arm| &arm.metrics);
    metrics.map(|metric| metric.total).sum()
}

/// Starts an experiment with the user `healthy` and those whom the rows name. Only their events add to its revenue.
async fn experiment_with(users: &[Row]) -> Fixture {
    let fixture = Fixture::start().await;
    fixture.run_experiment().await;
    let exposures: Vec<Json> = users
        .iter()
        .filter_map(|row| row.reads.as_str())
        .chain(["healthy"])
        .map(|unit| json!({ "experiment": "button", "unit": unit, "variant": "on" }))
        .collect();
    let request = json!({ "environment": "test", "exposures": exposures });
    ok(&fixture, "FactService/ReportExposures", request).await;
    fixture
}

/// A purchase of 1 in each protocol that takes JSON, between two healthy ones.
#[derive(Debug, Clone, Copy)]
enum Door {
    Outcomes,
    Activity,
    Segment,
}

impl Door {
    const ALL: [Self; 3] = [Self::Outcomes, Self::Activity, Self::Segment];

    fn purchase(self, user: &str, time: Option<&str>, note: &str) -> Json {
        match self {
            Self::Outcomes | Self::Activity => json!({
                "metric": "revenue", "unit": user, "value": 1, "eventTime": time, "attributes": { "note": note },
            }),
            Self::Segment => json!({
                "type": "track", "event": "revenue", "userId": user, "timestamp": time,
                "properties": { "note": note, "value": 1 },
            }),
        }
    }

    /// Returns the revenue that the three added, and what the answer says about the one in the middle.
    async fn send(self, fixture: &Fixture, row: &Row, purchase: Json) -> (f64, String) {
        let healthy = self.purchase("healthy", None, "");
        let items = json!([healthy, purchase, healthy]);
        let before = revenue(fixture).await;
        let (path, request, list) = match self {
            Self::Outcomes => (
                REPORT_OUTCOMES,
                json!({ "environment": "test", "outcomes": items }),
                "verdicts",
            ),
            Self::Activity => (
                REPORT_ACTIVITY,
                json!({ "environment": "test", "batchId": format!("{before:0>16}"), "outcomes": items }),
                "verdicts",
            ),
            Self::Segment => ("/v1/batch", json!({ "batch": items }), "problems"),
        };

        let answer = post(fixture, path, &row.in_json(&request)).await;
        let named = answer[list].as_array().cloned().unwrap_or_default();
        assert!(named.iter().all(|item| item["index"] == 1), "{answer}");
        (revenue(fixture).await - before, answer.to_string())
    }
}

#[tokio::test]
async fn an_awkward_value_in_an_event_costs_at_most_that_event() {
    let ids = rows("id");
    let attributes = rows("attribute");
    let mut times = rows("time");
    times.retain(|row| row.refused.is_some());
    assert_eq!([ids.len(), attributes.len(), times.len()], [20, 15, 3]);

    let fixture = experiment_with(&ids).await;
    for door in Door::ALL {
        let cases = [
            (&ids, door.purchase(SLOT, None, "")),
            (&attributes, door.purchase("healthy", None, SLOT)),
            (&times, door.purchase("healthy", Some(SLOT), "")),
        ];
        for (rows, purchase) in cases {
            for row in rows {
                let (added, answer) = door.send(&fixture, row, purchase.clone()).await;
                let expected = if row.refused.is_some() { 2.0 } else { 3.0 };
                assert_eq!(added, expected, "{} through {door:?}: {answer}", row.name);
                if row.refused.is_some() {
                    row.assert_cause(&format!("{door:?}"), &answer);
                }
            }
        }
    }

    let mut peer = Peer::connect(&fixture).await;
    let texts: Vec<&Row> = ids.iter().filter(|row| row.text.is_some()).collect();
    assert_eq!(texts.len(), 7);
    for row in texts {
        let request = encoded_with(row.text.as_ref().unwrap(), |unit| {
            let purchases = ["healthy", unit, "healthy"].map(|user| outcome(user, 1.0));
            outcomes("", 0, purchases.to_vec())
        });
        let answer: ReportFactsResponse = grpc(&mut peer, REPORT_OUTCOMES, &request).await;
        if row.refused.is_some() {
            assert_eq!((answer.counted, answer.verdicts[0].index), (2, 1));
            row.assert_cause("gRPC", &answer.verdicts[0].detail);
        } else {
            assert_eq!(answer.counted, 3, "{}: {answer:?}", row.name);
        }
    }
    fixture.node.shutdown().await;
}

#[tokio::test]
async fn the_json_api_names_each_item_that_it_cannot_read() {
    let fixture = experiment_with(&[]).await;
    let deep = (0..40).fold(json!(1), |inner, _| json!({ "a": inner }));
    let request = json!({
        "environment": "test",
        "batchId": "0123456789abcdef",
        "evaluations": [{ "flag": "checkout" }, { "flag": "checkout", "count": -1 }],
        "outcomes": [
            { "metric": "revenue", "unit": "healthy", "value": "12 EUR" },
            { "metric": "revenue", "unit": "healthy", "valeu": 12 },
            { "metric": "revenue", "unit": "healthy", "value": 12, "id": 7 },
            "revenue",
            { "metric": "revenue", "unit": "healthy", "value": 12, "attributes": deep },
        ],
    });

    let answer = ok(&fixture, "TrackingService/ReportActivity", request).await;
    assert_eq!(answer["verdicts"].as_array().unwrap().len(), 4, "{answer}");
    for (verdict, index, cause) in [
        (&answer["evaluationVerdicts"][0], 1, "count is invalid"),
        (&answer["verdicts"][0], 0, "value is invalid"),
        (&answer["verdicts"][1], 1, "valeu is an unknown field"),
        (&answer["verdicts"][2], 3, "not a JSON object"),
        (&answer["verdicts"][3], 4, "nested too deeply"),
    ] {
        assert_eq!(verdict["index"], index, "{answer}");
        assert_eq!(verdict["verdict"], "MISSING_VALUE");
        assert!(
            verdict["detail"].as_str().unwrap().contains(cause),
            "{answer}"
        );
    }
    assert_eq!(revenue(&fixture).await, 12.0);

    let misspelled = json!({ "enviroment": "test", "outcomes": [{ "unit": 7 }] });
    let (status, error) =
        crate::json_api::call(&fixture, "FactService/ReportOutcomes", "", misspelled).await;
    assert!(
        status == 400 && error.to_string().contains("enviroment"),
        "{error}"
    );
    fixture.node.shutdown().await;
}

/// A flag that is on only if an attribute has this value, or is missing where the value is null.
fn flag_for(key: &str, attribute: &str, expected: &Json) -> Flag {
    let (operator, values) = match expected {
        Json::Null => (Operator::NotExists, Vec::new()),
        _ => (Operator::Equals, vec![value(expected.clone())]),
    };
    let condition = Condition {
        attribute: attribute.into(),
        operator: operator.into(),
        values,
        options: None,
    };
    Flag {
        name: format!("environments/production/flags/{key}"),
        rules: vec![Rule {
            id: "expected".into(),
            conditions: vec![condition],
            serve: Some(Serve::Variant("on".into())),
            name: String::new(),
        }],
        ..checkout()
    }
}

#[tokio::test]
async fn every_protocol_reads_an_awkward_context_alike() {
    let fixture = experiment_with(&[]).await;
    let mut peer = Peer::connect(&fixture).await;
    let ids = rows("id").into_iter().map(|row| ("targetingKey", row));
    let attributes = rows("attribute").into_iter().map(|row| ("note", row));

    let mut row_count = 0;
    let mut grpc_count = 0;
    for (attribute, row) in ids.chain(attributes) {
        row_count += 1;
        let context = json!({ attribute: SLOT });
        if row.refused.is_some() {
            let request = json!({ "environment": "test", "flag": "checkout", "context": context });
            let path = "/featureops.v1.EvaluationService/Explain";
            let answer = post(&fixture, path, &row.in_json(&request)).await;
            row.assert_cause("Explain", &answer.to_string());
            continue;
        }

        let key = format!("row-{row_count}");
        let flag = flag_for(&key, attribute, &row.reads);
        fixture.flags().set_flag(set(flag)).await.unwrap();
        let ofrep_path = format!("/ofrep/v1/evaluate/flags/{key}");
        for (path, request) in [
            (ofrep_path.as_str(), json!({ "context": context })),
            (
                "/flagd.evaluation.v2.Service/ResolveBoolean",
                json!({ "flagKey": key, "context": context }),
            ),
            (
                EVALUATE,
                json!({ "environment": "production", "flag": key, "context": context }),
            ),
        ] {
            let answer = post(&fixture, path, &row.in_json(&request)).await;
            assert_eq!(answer["variant"], "on", "{} through {path}", row.name);
        }

        let request_with = |sent: Value| EvaluateRequest {
            environment: "production".into(),
            flag: key.clone(),
            context: Some(Struct {
                fields: [(attribute.to_owned(), sent)].into(),
            }),
            ..EvaluateRequest::default()
        };
        let request = match (&row.text, &row.reads) {
            (Some(text), _) => encoded_with(text, |sent| request_with(sent.into())),
            (None, Json::Null) => {
                let number: f64 = str::from_utf8(&row.json).unwrap().parse().unwrap();
                request_with(number.into()).encode_to_vec()
            }
            // The other rows are about JSON's spellings.
            (None, _) => continue,
        };
        let answer: EvaluateResponse = grpc(&mut peer, EVALUATE, &request).await;
        assert_eq!(answer.variant(), "on", "{} through gRPC", row.name);
        grpc_count += 1;
    }

    assert_eq!([row_count, grpc_count], [35, 14]);
    fixture.node.shutdown().await;
}

#[tokio::test]
async fn a_write_with_broken_text_is_refused_and_not_repaired() {
    let fixture = Fixture::start().await;
    let path = "/featureops.v1.FlagService/SetFlag";
    let request = encoded_with(b"caf\xe9", |description| -> SetFlagRequest {
        set(Flag {
            description: description.into(),
            ..checkout()
        })
    });
    let mut peer = Peer::connect(&fixture).await;
    let mut stream = peer.open(path).await;
    stream.send_last(&request);
    assert_eq!(
        stream.status().await,
        Some(tonic::Code::InvalidArgument.into())
    );

    let cut = br#"{"flag": {"name": "environments/test/flags/cut", "description": "\ud83d"}}"#;
    let (status, text) = fixture.post(path, "application/json", cut).await;
    assert!(status == 400 && text.contains("is not a valid"), "{text}");
    fixture.node.shutdown().await;
}
