//! Alert webhooks, polling clients, and the variables of Kubernetes and OpenTelemetry.

use std::time::Duration;

use featureops_testkit::suggestions::CheckedOutput as _;
use featureops_tests::line::Line;
use featureops_tests::load::{EXPERIMENT, prepare};
use featureops_tests::site::Site;
use featureops_tests::{http, runtime};
use serde_json::json;

use crate::collector::{Collector, attribute};

const JSON: &str = "content-type: application/json\r\n";

/// The status line and ETag of a bulk evaluation.
async fn poll(site: &Site, user: &str, tag: &str) -> (String, String) {
    let body = json!({"context": {"targetingKey": user}}).to_string();
    let request = format!(
        "POST /ofrep/v1/evaluate/flags HTTP/1.1\r\nhost: localhost\r\nconnection: \
         close\r\n{JSON}if-none-match: {tag}\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );

    let answer = String::from_utf8(
        http::exchange(site.port, request.as_bytes(), Duration::from_secs(10))
            .await
            .unwrap(),
    )
    .unwrap();

    let after = |prefix| {
        answer
            .lines()
            .find_map(|line| line.strip_prefix(prefix))
            .unwrap()
            .to_owned()
    };

    (after("HTTP/1.1 "), after("etag: "))
}

#[test]
fn a_firing_alert_trips_and_only_then_the_etag_changes() {
    runtime().block_on(async {
        let site = Site::new();
        let _node = site.start().await.unwrap_or_else(|ended| panic!("{ended}"));
        prepare(&site.client()).await.unwrap();
        let notify = async |status: &str, flags: &[&str]| {
            let alerts: Vec<_> = flags
                .iter()
                .map(|flag| json!({"status": status, "labels": {"environment": "production", "flag": flag}}))
                .collect();

            let body = json!({"orgId": 1, "alerts": alerts, "message": "x".repeat(100_000)}).to_string();
            http::request(site.port, "POST", "/v1/alarms", JSON, body.as_bytes()).await.unwrap().status
        };

        let (_, tag) = poll(&site, "u1", "none").await;
        assert_eq!(notify("resolved", &[EXPERIMENT]).await, 200);
        assert_eq!(notify("firing", &["absent"]).await, 404);

        // Any write moves the log position, which is part of a receipt.
        Line(&site).ends(0, &["--environment", "other", "environment", "set", "--description", "x"]);
        assert_eq!(poll(&site, "u1", &tag).await.0, "304 Not Modified");
        for user in ["u2", "u3", "u4", "u5"] {
            assert_eq!(poll(&site, user, &tag).await.0, "200 OK");
        }
        for _ in 0..2 {
            assert_eq!(notify("firing", &["absent", EXPERIMENT]).await, 200);
        }
        assert!(Line(&site).json(0, &["flag", "get", EXPERIMENT])["trip"].is_object());
        assert_eq!(poll(&site, "u1", &tag).await.0, "200 OK");
    });
}

#[test]
fn standard_variables_are_honoured() {
    runtime().block_on(async {
        let collector = Collector::start(None);
        let mut site = Site::new()
            .with("FEATUREOPS_PEERS_SERVICE_PORT_GRPC", "7401")
            .with("FEATUREOPS_PEERS_PORT", "tcp://127.0.0.1:7401")
            .with("FEATUREOPS_PORT_80_TCP_ADDR", "127.0.0.1")
            .with("OTEL_EXPORTER_OTLP_ENDPOINT", collector.endpoint())
            .with("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf")
            .with("OTEL_EXPORTER_OTLP_HEADERS", "key=a%20b, office=K%C3%B6ln")
            .with("OTEL_SERVICE_NAME", "flags-eu")
            .with("OTEL_BSP_SCHEDULE_DELAY", "50");

        assert!(
            site.start()
                .await
                .err()
                .unwrap()
                .to_string()
                .contains("'http/protobuf' is not supported")
        );

        site.set("OTEL_SDK_DISABLED", "true");
        site.start()
            .await
            .unwrap_or_else(|ended| panic!("{ended}"))
            .kill();

        site.unset("OTEL_SDK_DISABLED");
        site.set("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc");
        let _node = site.start().await.unwrap_or_else(|ended| panic!("{ended}"));
        let line = Line(&site);
        line.ends(
            0,
            &[
                "flag",
                "import",
                &line.file("f.yaml", "flagValues: {banner: true}"),
            ],
        );

        http::request(
            site.port,
            "POST",
            "/ofrep/v1/evaluate/flags/banner",
            JSON,
            b"{}",
        )
        .await
        .unwrap();

        collector
            .until("the span", |seen| seen.named("evaluate").count() == 1)
            .await;
        collector.read(|seen| {
            let span = seen.named("evaluate").next().unwrap();
            let found = ["key", "result.variant", "provider.name"]
                .map(|name| attribute(&span.attributes, &format!("feature_flag.{name}")));
            assert_eq!(found, ["banner", "on", "featureops"]);
            assert!(seen.services.contains_key("flags-eu") && seen.instance == "1");

            for (name, value) in [("key", "a b"), ("office", "Köln")] {
                let sent = Vec::from_iter(seen.span_headers.get_all(name));
                assert_eq!(sent, [value.as_bytes()]);
            }
        });

        let server = format!("127.0.0.1:{}", site.port);
        for (value, code) in [("tcp://127.0.0.1:8080", 0), ("8080", 2)] {
            let mut command = site.command();
            command.env("FEATUREOPS_PORT", value).args([
                "--server",
                server.as_str(),
                "flag",
                "list",
            ]);

            let ended = command.checked_output().unwrap();
            assert_eq!(ended.status.code(), Some(code), "{ended:?}");
            assert_eq!(
                String::from_utf8_lossy(&ended.stderr).contains("is not known"),
                code == 2
            );
        }
    });
}
