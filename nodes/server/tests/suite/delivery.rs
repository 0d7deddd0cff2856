//! What providers, browsers and other programs' clients rely on besides a flag's value.

use featureops_proto::v1::{Flag, Rule, ValueType};
use featureops_text::rule::parse_rule;
use prost_reflect::prost::Message as _;
use prost_types::value::Kind;
use prost_types::{ListValue, Value};
use serde_json::{Value as Json, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::fixture::{Fixture, body, checkout, ofrep, reached, set};

const FLAG: &str = "/ofrep/v1/evaluate/flags/checkout";

async fn start() -> Fixture {
    Fixture::start_set(|config| {
        config.fronts.environments = vec!["test".into()];
        config.set("flag", "anonymous_evaluation", "none").unwrap();
    })
    .await
}

/// `headers` are whole lines.
async fn post(fixture: &Fixture, path: &str, headers: &str, json: Json) -> (u16, String) {
    let json = json.to_string();
    let head = format!("POST {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{headers}");
    fixture
        .http(format!(
            "{head}content-type: application/json\r\ncontent-length: {}\r\n\r\n{json}",
            json.len()
        ))
        .await
}

fn bearer(secret: &str) -> String {
    if secret.is_empty() {
        String::new()
    } else {
        format!("authorization: Bearer {secret}\r\n")
    }
}

async fn call(fixture: &Fixture, secret: &str, method: &str, request: Json) -> Json {
    let (status, text) = post(
        fixture,
        &format!("/featureops.v1.{method}"),
        &bearer(secret),
        request,
    )
    .await;
    assert_eq!(status, 200, "{text}");
    body(&text)
}

async fn token(fixture: &Fixture, admin: &str, id: &str, role: &str) -> String {
    let environments = if admin.is_empty() {
        json!([])
    } else {
        json!(["test"])
    };
    let token =
        json!({ "name": format!("tokens/{id}"), "roles": [role], "environments": environments });
    let created = call(
        fixture,
        admin,
        "TokenService/CreateToken",
        json!({ "token": token }),
    )
    .await;
    created["secret"].as_str().unwrap().to_owned()
}

fn rule(text: &str) -> Rule {
    parse_rule(text, "r").unwrap()
}

#[tokio::test]
async fn a_provider_can_check_its_token_and_environment() {
    let fixture = start().await;
    fixture.flags().set_flag(set(checkout())).await.unwrap();
    let root = token(&fixture, "", "root", "ADMIN").await;
    let app = token(&fixture, &root, "app", "EVALUATE").await;
    let check =
        async |headers: String| post(&fixture, "/ofrep/v1/check", &headers, json!({})).await;

    let (status, text) = check(bearer(&app)).await;
    assert_eq!(
        (status, body(&text)),
        (200, json!({ "environment": "test" }))
    );

    assert!(
        text.contains("\r\nfeatureops-position: ") && !text.contains("featureops-stale:"),
        "{text}"
    );

    assert_eq!(check(String::new()).await.0, 401);
    let (status, text) = check(bearer(&root) + "flagd-selector: source=tset\r\n").await;
    assert_eq!(
        (status, &body(&text)["errorCode"]),
        (400, &json!("UNKNOWN_ENVIRONMENT")),
        "{text}"
    );
}

#[tokio::test]
async fn a_read_of_another_type_is_no_exposure_and_the_status_says_so() {
    let fixture = start().await;
    fixture.run_experiment().await;
    let read = async |user: &str, kind: &str| {
        let context = json!({ "context": { "targetingKey": user } });
        post(
            &fixture,
            FLAG,
            &format!("featureops-type: {kind}\r\n"),
            context,
        )
        .await
    };

    let (status, text) = read("ada", "string").await;
    assert_eq!(
        (status, &body(&text)["errorCode"]),
        (400, &json!("TYPE_MISMATCH")),
        "{text}"
    );

    assert_eq!(read("bob", "boolean").await.0, 200);

    let status = reached("no warning", async || {
        // This writes the node's usage counts to the log.
        call(
            &fixture,
            "",
            "UsageService/ListFlagUsage",
            json!({ "parent": "environments/test" }),
        )
        .await;

        let name = json!({ "name": "environments/test/experiments/button" });
        let status = call(&fixture, "", "ExperimentService/GetExperimentStatus", name).await;
        let has_both = status
            .to_string()
            .contains("1 evaluation asked for another type")
            && status["exposedUnits"]
                .as_str()
                .is_some_and(|units| units != "0");

        has_both.then_some(status)
    })
    .await;

    assert_eq!(status["exposedUnits"], "1");
}

#[tokio::test]
async fn only_an_answer_that_is_the_same_for_all_users_says_so() {
    let fixture = start().await;
    for (rules, audience) in [
        (vec![], json!("everyone")),
        (vec![rule("always -> on")], json!("everyone")),
        (
            vec![rule("always -> split on=100%")],
            json!("everyoneWithKey"),
        ),
        (vec![rule("always -> split on=99%,off=1%")], Json::Null),
        (vec![rule(r#"plan = "pro" -> on"#)], Json::Null),
    ] {
        fixture
            .flags()
            .set_flag(set(Flag {
                rules: rules.clone(),
                ..checkout()
            }))
            .await
            .unwrap();

        let context = json!({ "context": { "targetingKey": "ada" } });
        let (status, text) = post(&fixture, FLAG, "featureops-type: any\r\n", context).await;
        assert_eq!(
            (status, &body(&text)["featureops"]["audience"]),
            (200, &audience),
            "{rules:?}"
        );
    }
}

#[tokio::test]
async fn a_ticket_opens_only_the_event_stream_and_ends_with_its_token() {
    let fixture = start().await;
    fixture.flags().set_flag(set(checkout())).await.unwrap();
    let root = token(&fixture, "", "root", "ADMIN").await;
    let page = token(&fixture, &root, "page", "BROWSER").await;
    let (_, text) = post(
        &fixture,
        "/ofrep/v1/evaluate/flags",
        &bearer(&page),
        json!({}),
    )
    .await;

    let address = body(&text)["eventStreams"][0]["endpoint"]["requestUri"]
        .as_str()
        .unwrap()
        .to_owned();

    assert!(!address.contains(&page), "{address}");
    let query = address.split_once('?').unwrap().1;
    assert_eq!(
        post(&fixture, &format!("{FLAG}?{query}"), "", json!({}))
            .await
            .0,
        401
    );

    assert_eq!(fixture.get(&format!("{address}0")).await.0, 401);

    let mut stream = tokio::net::TcpStream::connect(fixture.node.local_addr())
        .await
        .unwrap();
    let request = format!("GET {address}&heartbeat=true HTTP/1.1\r\nhost: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut received = Vec::new();
    while !String::from_utf8_lossy(&received).contains(r#""current":true"#) {
        assert!(
            stream.read_buf(&mut received).await.unwrap() > 0,
            "{}",
            String::from_utf8_lossy(&received)
        );

        assert!(
            received.starts_with(b"HTTP/1.1 200"),
            "{}",
            String::from_utf8_lossy(&received)
        );
    }

    call(
        &fixture,
        &root,
        "TokenService/RevokeToken",
        json!({ "name": "tokens/page" }),
    )
    .await;

    assert_eq!(fixture.get(&address).await.0, 401);
}

#[tokio::test]
async fn a_flag_serves_a_list_and_compares_versions_of_four_parts() {
    let fixture = start().await;
    let list = |values: &[&str]| Value {
        kind: Some(Kind::ListValue(ListValue {
            values: values.iter().map(|text| (*text).into()).collect(),
        })),
    };

    let flag = Flag {
        r#type: ValueType::Object.into(),
        variants: [
            ("on".into(), list(&["card", "wallet"])),
            ("off".into(), list(&[])),
        ]
        .into(),
        rules: vec![rule(r#"build >= "4.1.0.9" -> on"#)],
        ..checkout()
    };

    fixture.flags().set_flag(set(flag)).await.unwrap();
    for (build, is_on) in [
        ("4.1.0.10", true),
        ("4.1.0.8", false),
        ("4.1.0", false),
        ("4.1.1", true),
    ] {
        let (_, answer) = ofrep(&fixture, "checkout", json!({ "build": build })).await;
        assert_eq!(
            answer["value"],
            if is_on {
                json!(["card", "wallet"])
            } else {
                json!([])
            },
            "{build}"
        );
    }
}

#[tokio::test]
async fn erasing_a_user_names_the_conditions_that_may_mean_them() {
    let fixture = start().await;
    let rules = vec![rule(r#"owner = "ada" and targetingKey != "eve" -> on"#)];
    fixture
        .flags()
        .set_flag(set(Flag {
            rules,
            ..checkout()
        }))
        .await
        .unwrap();

    for (user, is_named) in [("ada", true), ("bob", false), ("eve", false)] {
        let request = json!({ "parent": "environments/test", "unit": user });
        let erased = call(&fixture, "", "LedgerService/EraseUnit", request).await;
        assert_eq!(
            erased["staysUntil"].to_string().contains("checkout"),
            is_named,
            "{erased}"
        );
    }
}

#[tokio::test]
async fn a_pixel_takes_only_a_browser_token_and_a_withheld_message_is_skipped() {
    let fixture = start().await;
    fixture.flags().set_flag(set(checkout())).await.unwrap();
    let root = token(&fixture, "", "root", "ADMIN").await;
    let page = token(&fixture, &root, "page", "BROWSER").await;
    let server = token(&fixture, &root, "server", "TRACK").await;
    let pixel = async |key: &str, event: &str| {
        fixture
            .get(&format!(
                "/v1/pixel/track?writeKey={key}&userId=ada&event={event}"
            ))
            .await
    };

    assert!((400..404).contains(&pixel(&server, "refused").await.0));
    let (status, text) = pixel(&page, "opened").await;
    assert!(
        status == 200 && text.contains("image/gif") && text.contains("GIF89a"),
        "{text}"
    );

    let track = |event: &str, integrations: Json| json!({ "type": "track", "userId": "ada", "event": event, "integrations": integrations });
    let batch = [
        track("withheld", json!({ "All": false, "Amplitude": true })),
        track("excluded", json!({ "featureops": false })),
        track("named", json!({ "All": false, "featureops": true })),
    ];

    let (status, text) = post(
        &fixture,
        "/v1/batch",
        &bearer(&server),
        json!({ "batch": batch }),
    )
    .await;

    assert!(
        status == 200 && text.contains("its integrations exclude featureops"),
        "{text}"
    );

    let tail = call(
        &fixture,
        &root,
        "HistoryService/TailEvents",
        json!({ "parent": "environments/test" }),
    )
    .await;

    let names: Vec<&Json> = tail["events"]
        .as_array()
        .unwrap()
        .iter()
        .map(|event| &event["name"])
        .collect();

    assert_eq!(names, ["opened", "named"]);
}

#[tokio::test]
async fn otlp_in_protobuf_is_refused_in_protobuf() {
    let fixture = start().await;
    token(&fixture, "", "root", "ADMIN").await;
    let (status, text) = fixture
        .post("/v1/metrics", "application/x-protobuf", b"")
        .await;
    assert!(
        status == 401 && text.contains("content-type: application/x-protobuf"),
        "{text}"
    );

    let mut stream = tokio::net::TcpStream::connect(fixture.node.local_addr())
        .await
        .unwrap();
    let request = "POST /v1/traces HTTP/1.0\r\nhost: localhost\r\ncontent-type: application/x-protobuf\r\ncontent-length: 0\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut received = Vec::new();
    stream.read_to_end(&mut received).await.unwrap();
    let start = received
        .windows(4)
        .position(|window| window == b"\r\n\r\n")
        .unwrap()
        + 4;

    assert!(
        tonic_types::Status::decode(&received[start..])
            .unwrap()
            .message
            .contains("token")
    );
}
