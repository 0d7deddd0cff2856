//! The JSON API over a real socket: calls, errors, streams, tokens, origins and the OpenAPI document.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::fixture::{Fixture, body, checkout, set};
use crate::raw::framed;

const FLAG: &str = "environments/test/flags/checkout";
const EXPERIMENT: &str = "environments/test/experiments/button";
const REPORT: &str = "FactService/ReportOutcomes";

/// HTTP/1.0 keeps the response free of chunked encoding.
fn request(path: &str, media_type: &str, headers: &str, content: &[u8]) -> Vec<u8> {
    let length = content.len();
    let head = format!(
        "POST {path} HTTP/1.0\r\nhost: localhost\r\ncontent-type: {media_type}\r\n{headers}content-length: {length}\r\n\r\n"
    );
    [head.as_bytes(), content].concat()
}

pub async fn call(
    fixture: &Fixture,
    method: &str,
    headers: &str,
    message: impl ToString,
) -> (u16, Value) {
    let path = format!("/featureops.v1.{method}");
    let message = message.to_string();
    // A node takes HTTP/1.0 for a sign of a proxy.
    let direct_request = format!(
        "POST {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-type: application/json\r\n\
         {headers}content-length: {}\r\n\r\n{message}",
        message.len()
    );
    let (status, text) = fixture.http(direct_request).await;
    (status, body(&without_chunks(&text)))
}

/// A response with its body's chunks joined.
fn without_chunks(response: &str) -> String {
    let (head, content) = response.split_once("\r\n\r\n").unwrap();
    if !head.contains("transfer-encoding: chunked") {
        return response.to_owned();
    }
    // Sizes and chunks alternate, and JSON has no carriage returns.
    let chunks: String = content.split("\r\n").skip(1).step_by(2).collect();
    format!("{head}\r\n\r\n{chunks}")
}

pub async fn ok(fixture: &Fixture, method: &str, message: Value) -> Value {
    let (status, response) = call(fixture, method, "", message).await;
    assert_eq!(status, 200, "{method}: {response}");
    response
}

/// Creates a token and returns its header line.
pub async fn bearer(fixture: &Fixture, admin: &str, token: Value) -> String {
    let (status, created) = call(
        fixture,
        "TokenService/CreateToken",
        admin,
        json!({ "token": token }),
    )
    .await;
    assert_eq!(status, 200, "{created}");
    format!(
        "authorization: Bearer {}\r\n",
        created["secret"].as_str().unwrap()
    )
}

struct ConnectStream(BufReader<TcpStream>);

impl ConnectStream {
    async fn open(fixture: &Fixture, path: &str, headers: &str, content: &[u8]) -> Self {
        let mut socket =
            BufReader::new(TcpStream::connect(fixture.node.local_addr()).await.unwrap());
        socket
            .write_all(&request(path, "application/connect+json", headers, content))
            .await
            .unwrap();
        let mut head = String::new();
        while socket.read_line(&mut head).await.unwrap() > 2 {}
        assert!(
            head.contains(" 200 ") && head.contains("application/connect+json"),
            "{head}"
        );
        Self(socket)
    }

    async fn next(&mut self) -> (u8, Value) {
        let flags = tokio::time::timeout(Duration::from_secs(30), self.0.read_u8())
            .await
            .unwrap()
            .unwrap();
        let mut payload = vec![0; self.0.read_u32().await.unwrap() as usize];
        self.0.read_exact(&mut payload).await.unwrap();
        (flags, serde_json::from_slice(&payload).unwrap())
    }

    /// Skips to the final envelope.
    async fn end(mut self) -> Value {
        loop {
            if let (2, end) = self.next().await {
                assert!(
                    self.0.read_u8().await.is_err(),
                    "bytes follow the final envelope"
                );
                return end;
            }
        }
    }
}

fn purchase() -> Value {
    json!({ "environment": "test", "outcomes": [{ "metric": "revenue", "unit": "u1", "value": 2 }] })
}

#[tokio::test]
async fn a_conversion_needs_no_producer_and_is_deduplicated_with_one() {
    let fixture = Fixture::start().await;
    fixture.run_experiment().await;
    let exposures = json!([{ "experiment": "button", "unit": "u1", "variant": "on" }]);
    ok(
        &fixture,
        "FactService/ReportExposures",
        json!({ "environment": "test", "exposures": exposures }),
    )
    .await;

    let mut numbered = purchase();
    numbered["producer"] = json!("shop");
    numbered["sequence"] = json!(1);
    for (batch, duplicate) in [
        (purchase(), false),
        (purchase(), false),
        (numbered.clone(), false),
        (numbered, true),
    ] {
        let reply = ok(&fixture, REPORT, batch).await;
        assert_eq!(
            (&reply["counted"], &reply["duplicate"]),
            (&json!(1), &json!(duplicate))
        );
    }

    let flag = ok(&fixture, "FlagService/GetFlag", json!({ "name": FLAG })).await;
    let written = ok(&fixture, "FlagService/SetFlag", json!({ "flag": flag })).await;
    assert_eq!(written["variants"], json!({ "on": true, "off": false }));
    fixture.node.shutdown().await;
}

#[tokio::test]
async fn bad_requests_get_errors_that_name_the_cause() {
    let fixture = Fixture::start().await;
    let context = |value: String| format!(r#"{{"context":{{"a":{value}}}}}"#);
    let get = "FlagService/GetFlag";
    let evaluate = "EvaluationService/Evaluate";
    let objects = vec![json!({ "": { "": { "": { "": 0 } } } }); 12_000];
    let large_once_decoded = json!({ "outcomes": [{ "attributes": { "a": objects } }] });
    for (method, content, status, cause) in [
        (
            REPORT,
            large_once_decoded.to_string(),
            400,
            "more than 20000 JSON objects",
        ),
        (get, json!({ "name": FLAG }).to_string(), 404, "checkout"),
        (get, r#"{"nmae":""}"#.into(), 400, "nmae"),
        (get, r#"{"name":7}"#.into(), 400, "column 9"),
        (get, "{} {}".into(), 400, "trailing"),
        (evaluate, context("[".repeat(10_000)), 400, "recursion"),
        (
            evaluate,
            context("[".repeat(120) + &"]".repeat(120)),
            400,
            "recursion",
        ),
        (
            evaluate,
            context(format!("[{}0]", "0,".repeat(100_000))),
            400,
            "JSON values",
        ),
        (evaluate, " ".repeat((256 << 10) + 1), 400, "bytes"),
        ("FlagService/Guess", "{}".into(), 404, "openapi.json"),
        ("FactService/StreamFacts", "{}".into(), 501, "gRPC"),
    ] {
        let (got, error) = call(&fixture, method, "", content).await;
        assert!(
            got == status && error["message"].as_str().unwrap().contains(cause),
            "{cause}: {got} {error}"
        );
    }

    assert_eq!(
        call(&fixture, get, "connect-timeout-ms: 0\r\n", "{}")
            .await
            .1["code"],
        "deadline_exceeded"
    );

    fixture.node.shutdown().await;
}

#[tokio::test]
async fn every_documented_method_is_served_and_needs_a_token() {
    let fixture = Fixture::start().await;
    let root = bearer(
        &fixture,
        "",
        json!({ "name": "tokens/root", "roles": ["ADMIN"] }),
    )
    .await;

    let document = body(&fixture.get("/openapi.json").await.1);
    for reference in document.to_string().split(r##""$ref":"#"##).skip(1) {
        let pointer = reference.split('"').next().unwrap();
        assert!(
            document.pointer(pointer).is_some_and(Value::is_object),
            "{pointer}"
        );
    }

    assert_eq!(
        document["components"]["schemas"]["Outcome"]["properties"]["value"]["description"],
        "Absent, NaN or infinite: the event counts for a proportion or a count, and gets MISSING_VALUE from a metric that needs a value."
    );

    let paths = document["paths"].as_object().unwrap();
    assert!(paths.len() > 85, "{}", paths.len());
    for (path, item) in paths {
        let method = path.strip_prefix("/featureops.v1.").unwrap();
        let (status, error) = call(&fixture, method, "", "{}").await;
        assert_eq!(
            (status, &error["code"]),
            (401, &json!("unauthenticated")),
            "{method}"
        );

        if item["post"]["responses"]["200"]["content"]["application/json"].is_object() {
            let (status, response) = call(&fixture, method, &root, "{}").await;
            assert!(
                status < 500 && response.is_object(),
                "{method}: {status} {response}"
            );
        }
    }

    fixture.node.shutdown().await;
}

#[tokio::test]
async fn roles_scopes_and_revocation_apply() {
    let fixture = Fixture::start().await;
    fixture.run_experiment().await;
    let root = bearer(
        &fixture,
        "",
        json!({ "name": "tokens/root", "roles": ["ADMIN"] }),
    )
    .await;

    let viewer = bearer(
        &fixture,
        &root,
        json!({ "name": "tokens/v", "roles": ["VIEW"], "environments": ["test"] }),
    )
    .await;

    assert_eq!(
        call(
            &fixture,
            "FlagService/GetFlag",
            &viewer,
            json!({ "name": FLAG })
        )
        .await
        .0,
        200
    );

    for (method, name, reason) in [
        (
            "FlagService/GetFlag",
            "environments/other/flags/checkout",
            "OUT_OF_SCOPE",
        ),
        ("FlagService/ArchiveFlag", FLAG, "ROLE_MISSING"),
    ] {
        let (status, error) = call(&fixture, method, &viewer, json!({ "name": name })).await;
        assert_eq!((status, &error["reason"]), (403, &json!(reason)));
    }

    let watch = framed(json!({ "name": EXPERIMENT }).to_string().as_bytes());
    let path = "/featureops.v1.ExperimentService/WatchExperimentStatus";
    let mut stream = ConnectStream::open(&fixture, path, &viewer, &watch).await;
    assert_eq!(stream.next().await.1["experiment"]["state"], "RUNNING");
    call(
        &fixture,
        "TokenService/RevokeToken",
        &root,
        json!({ "name": "tokens/v" }),
    )
    .await;

    assert_eq!(stream.end().await["error"]["code"], "unauthenticated");
    fixture.node.shutdown().await;
}

#[tokio::test]
async fn flagd_event_streams_report_readiness_changes_and_shutdown() {
    for version in ["v1", "v2"] {
        let fixture = Fixture::start().await;
        let path = format!("/flagd.evaluation.{version}.Service/EventStream");
        let mut stream = ConnectStream::open(&fixture, &path, "", &framed(b"{}")).await;
        assert_eq!(stream.next().await.1["type"], "provider_ready");
        let flag = featureops_proto::v1::Flag {
            name: "environments/production/flags/new".into(),
            ..checkout()
        };
        fixture.flags().set_flag(set(flag)).await.unwrap();
        assert_eq!(
            stream.next().await.1["data"]["flags"]["new"]["type"],
            "write"
        );
        let ((), end) = tokio::join!(fixture.node.shutdown(), stream.end());
        assert_eq!(end["error"]["code"], "unavailable");
    }
}

#[tokio::test]
async fn a_finite_stream_is_served_as_envelopes_or_lines() {
    let fixture = Fixture::start().await;
    fixture.run_experiment().await;
    let path = "/featureops.v1.Insights/AnalyzeExperiment";
    let question = json!({ "name": EXPERIMENT });
    let mut stream =
        ConnectStream::open(&fixture, path, "", &framed(question.to_string().as_bytes())).await;
    assert_eq!(stream.next().await.1["name"], EXPERIMENT);
    assert_eq!(stream.end().await, json!({}));
    let unframed = ConnectStream::open(&fixture, path, "", b"{}").await;
    assert_eq!(unframed.end().await["error"]["code"], "invalid_argument");
    assert_eq!(
        ok(&fixture, "Insights/AnalyzeExperiment", question).await["name"],
        EXPERIMENT
    );
    fixture.node.shutdown().await;
}

#[tokio::test]
async fn only_listed_origins_report_events_and_no_other_origin_manages_flags() {
    let fixture = Fixture::start_set(|config| {
        config.fronts.cors_origins = vec!["*".into(), "https://shop.example".into()]
    })
    .await;

    fixture.flags().set_flag(set(checkout())).await.unwrap();
    let archive = json!({ "name": FLAG });
    for (origin, may_report) in [
        ("https://shop.example", true),
        ("http://localhost:3000", false),
        ("null", false),
    ] {
        let origin = format!("origin: {origin}\r\n");
        let preflight = format!(
            "OPTIONS /featureops.v1.{REPORT} HTTP/1.0\r\n{origin}access-control-request-method: POST\r\n\r\n"
        );
        assert_eq!(
            fixture
                .http(preflight)
                .await
                .1
                .contains("access-control-allow-origin"),
            may_report
        );

        assert_eq!(
            call(&fixture, REPORT, &origin, purchase()).await.0,
            if may_report { 200 } else { 403 }
        );

        assert_eq!(
            call(&fixture, "FlagService/ArchiveFlag", &origin, &archive)
                .await
                .1["reason"],
            "FOREIGN_ORIGIN"
        );
    }

    for media_type in [
        "text/plain",
        "application/x-www-form-urlencoded",
        "multipart/form-data",
        "",
    ] {
        let path = "/featureops.v1.FlagService/ArchiveFlag";
        assert_eq!(
            fixture
                .post(path, media_type, archive.to_string().as_bytes())
                .await
                .0,
            415
        );
    }

    let (_, flag) = call(
        &fixture,
        "FlagService/GetFlag",
        "origin: http://localhost\r\n",
        archive,
    )
    .await;

    assert_eq!(flag["archived"], false);
    fixture.node.shutdown().await;
}
