//! Telemetry and events on three nodes, while the leader changes, stops, crashes or is overloaded.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::{Request, Response};
use featureops_proto::v1;
use featureops_simulation::story::{Connection, Peer, SECOND, Story};
use prost::Message as _;
use serde_json::{Value, json};

use super::shop::Shop;
use crate::stories::assert_says;

const PROTOBUF: &str = "application/x-protobuf";
const JSON: &str = "application/json";
const REQUESTS_PER_SECOND: u64 = 40;

fn post(path: &str, content_type: &str, body: Vec<u8>) -> Request<Vec<u8>> {
    let request = Request::post(path)
        .header("content-type", content_type)
        .header("featureops-environment", "shop");
    request.body(body).unwrap()
}

struct Cluster<'a> {
    shop: Shop<'a>,
    peers: &'a [Peer<'a>; 2],
    acknowledged_spans: Cell<u64>,
    refused_batches: Cell<u64>,
}

impl Cluster<'_> {
    /// Node 2 leads at the start.
    fn play(steps: impl FnOnce(&Cluster<'_>) + Send) {
        Story::play_on_three(1, |story, peers| {
            let cluster = Cluster {
                shop: Shop::open(story, "1s", 1),
                peers,
                acknowledged_spans: Cell::new(0),
                refused_batches: Cell::new(0),
            };
            cluster.make_leader(2);
            steps(&cluster);
        });
    }

    fn make_leader(&self, node: usize) {
        let operator = self.shop.story.operator();
        operator.run(&format!("cluster transfer-leader {node}"));
    }

    fn peer(&self, node: usize) -> &Peer<'_> {
        &self.peers[node - 2]
    }

    fn connection(&self, node: usize) -> Connection {
        match node {
            1 => self.shop.operator.connection(),
            _ => self.peer(node).connection(),
        }
    }

    fn http(&self, node: usize, request: Request<Vec<u8>>) -> Response<String> {
        let connection = self.connection(node);
        self.shop.story.block_on(connection.http(request))
    }

    /// Sends a batch as an exporter does: again after each refusal.
    fn export(&self, node: usize, path: &str, content_type: &str, body: &[u8]) {
        for _ in 0..30 {
            let response = self.http(node, post(path, content_type, body.to_vec()));
            if response.status().is_success() {
                return;
            }
            assert_eq!(response.status(), 503, "{}", response.body());
            assert_eq!(response.headers()["retry-after"], "1");
            self.refused_batches.set(self.refused_batches.get() + 1);
            self.shop.story.wait(SECOND);
        }
        panic!("the cluster never took the batch");
    }

    fn spans(&self) -> Vec<u8> {
        let mut application = self.shop.application();
        application.now_ms = self.shop.story.now_ms().unsigned_abs();
        application.serve(REQUESTS_PER_SECOND as usize, |_, _| {});
        application.export().remove(0).encode_to_vec()
    }

    /// Sends each second's spans to the next of the nodes. It returns right after the last answer.
    fn serve(&self, seconds: usize, nodes: &[usize]) {
        for &node in nodes.iter().cycle().take(seconds) {
            self.shop.story.wait(SECOND);
            self.export(node, "/v1/traces", PROTOBUF, &self.spans());
            let spans = self.acknowledged_spans.get() + REQUESTS_PER_SECOND;
            self.acknowledged_spans.set(spans);
        }
    }

    fn report(&self) -> v1::TelemetryReport {
        self.shop.story.wait(2 * SECOND);
        let request = v1::GetTelemetryRequest {
            parent: "environments/shop".into(),
            ..Default::default()
        };
        self.shop.operator.call(request).unwrap()
    }

    /// The count and the sum of a metric over all traffic.
    fn total(&self, metric: &str) -> (f64, f64) {
        let mut all = self.report().series.into_iter();
        let series = all.find(|series| series.flag.is_empty() && series.metric == metric);
        series.map(|series| (series.count, series.sum)).unwrap()
    }

    fn doctor(&self) -> String {
        self.shop.story.operator().attempt("doctor").stdout
    }
}

#[test]
fn every_span_counts_once_across_a_handover_and_an_orderly_stop() {
    Cluster::play(|cluster| {
        cluster.serve(12, &[1, 2, 3]);
        cluster.shop.run("rollout start f --stages 50:10m,100");
        cluster.serve(6, &[1, 2, 3]);
        cluster.make_leader(3);
        cluster.serve(6, &[1, 2, 3]);
        cluster.peer(3).stop();
        cluster.serve(20, &[1, 2]);

        let mut counted = cluster.report().points;
        let refused = counted.remove("refused_batches").unwrap_or(0);
        let spans = cluster.acknowledged_spans.get();
        assert_eq!(counted, BTreeMap::from([("accepted".to_owned(), spans)]));
        assert_eq!(refused, cluster.refused_batches.get());
        assert_eq!(cluster.total("server_spans.error").0, spans as f64);

        assert_eq!(cluster.shop.decisions(), [], "nothing was held");
        assert!(!cluster.doctor().contains("gap"));
    });
}

#[test]
fn a_crash_leaves_a_gap_that_holds_the_rollout_for_a_while() {
    Cluster::play(|cluster| {
        let shop = &cluster.shop;
        cluster.serve(12, &[1, 2, 3]);
        shop.run("rollout start f --stages 25:15s,50:15s,100:15s");
        cluster.serve(8, &[1, 2, 3]);
        cluster.peer(2).crash();

        let mut seconds = 0..15;
        while !shop.run("status").contains("left a gap") {
            assert!(seconds.next().is_some(), "the inbox does not name the gap");
            cluster.serve(1, &[1]);
        }
        let status = shop.run("rollout status f");
        assert_says(&status, "left a gap");
        assert!(!status.contains("no serious harm"), "{status}");
        assert_eq!(shop.rollout().basis_points, 2_500);
        assert_says(&cluster.doctor(), "left a gap");

        let mut seconds = 0..120;
        while shop.rollout().end_time.is_none() {
            assert!(seconds.next().is_some(), "{}", shop.run("rollout status f"));
            cluster.serve(1, &[3]);
        }
        assert_eq!(shop.reductions(), []);
        assert!(cluster.report().points["accepted"] < cluster.acknowledged_spans.get());
        shop.assert_decisions_replay();
    });
}

#[test]
fn an_overloaded_node_refuses_and_counts_and_lasting_refusals_hold() {
    Cluster::play(|cluster| {
        let shop = &cluster.shop;
        cluster.serve(12, &[2]);
        shop.run("rollout start f --stages 50:10m,100");
        cluster.serve(8, &[2]);

        // Four batches arrive in a second, and the node decodes two.
        cluster.peer(2).slow_down(SECOND / 2);
        let mut answers = Vec::new();
        for _ in 0..40 {
            let connection = cluster.connection(2);
            let request = post("/v1/traces", PROTOBUF, cluster.spans());
            let answer = async move { connection.http(request).await };
            answers.extend(shop.story.block_on(async { Some(tokio::spawn(answer)) }));
            shop.story.wait(SECOND / 4);
        }
        assert_says(&shop.run("rollout status f"), "keeps refusing telemetry");
        assert_says(&cluster.doctor(), "keeps refusing telemetry");

        let mut refused = 0;
        for answer in answers {
            let response = shop.story.block_on(answer).unwrap();
            if response.status() != 200 {
                assert_eq!(response.status(), 503);
                assert_eq!(response.headers()["retry-after"], "1");
                refused += 1;
            }
        }
        cluster.peer(2).slow_down(Duration::ZERO);

        let counted = cluster.report().points;
        let accepted = cluster.acknowledged_spans.get() + (40 - refused) * REQUESTS_PER_SECOND;
        assert_eq!(counted["refused_batches"], refused);
        assert_eq!(counted["accepted"], accepted);
        let metrics = cluster.http(2, Request::get("/metrics").body(Vec::new()).unwrap());
        let series = "featureops_telemetry_refused_batches_total{reason=\"refused\"}";
        assert_says(metrics.body(), &format!("{series} {refused}"));

        cluster.serve(20, &[2]);
        assert_says(&shop.run("rollout status f"), "when this stage's time");
    });
}

/// Ten calls as an OTLP delta histogram.
fn calls(now_ms: i64, attributes: &Value) -> Vec<u8> {
    let point = json!({
        "timeUnixNano": (now_ms * 1_000_000).to_string(),
        "count": "10",
        "sum": 50.0,
        "attributes": attributes,
    });
    let histogram = json!({"aggregationTemporality": 1, "dataPoints": [point]});
    let metrics = json!([{"name": "invoice.duration", "histogram": histogram}]);
    let request = json!({"resourceMetrics": [{"scopeMetrics": [{"metrics": metrics}]}]});
    request.to_string().into_bytes()
}

#[test]
fn a_new_leader_knows_which_metrics_have_an_error_rate() {
    Cluster::play(|cluster| {
        let story = cluster.shop.story;
        let send = |attributes: Value| {
            story.wait(SECOND);
            cluster.export(1, "/v1/metrics", JSON, &calls(story.now_ms(), &attributes));
        };

        // The first failure only shows that the metric reports them, so the rate begins after it.
        let failure = json!([{"key": "error.type", "value": {"stringValue": "timeout"}}]);
        send(failure.clone());
        send(failure);
        send(json!([]));
        cluster.make_leader(3);
        (0..3).for_each(|_| send(json!([])));
        assert_eq!(cluster.total("invoice.duration.error"), (50.0, 10.0));
    });
}

/// A remote-write request with one sample of `mails_sent`, and perhaps the metadata that call it a counter.
fn remote_write(now_ms: i64, value: f64, with_metadata: bool) -> Vec<u8> {
    use prost::encoding::{bytes, double, int32, int64, string};
    let name = "mails_sent".to_owned();

    let mut label = Vec::new();
    string::encode(1, &"__name__".to_owned(), &mut label);
    string::encode(2, &name, &mut label);
    let mut sample = Vec::new();
    double::encode(1, &value, &mut sample);
    int64::encode(2, &now_ms, &mut sample);
    let mut series = Vec::new();
    bytes::encode(1, &label, &mut series);
    bytes::encode(2, &sample, &mut series);

    let mut request = Vec::new();
    bytes::encode(1, &series, &mut request);
    if with_metadata {
        let mut metadata = Vec::new();
        int32::encode(1, &1, &mut metadata);
        string::encode(2, &name, &mut metadata);
        bytes::encode(3, &metadata, &mut request);
    }
    request
}

#[test]
fn a_new_leader_knows_which_metrics_are_counters() {
    Cluster::play(|cluster| {
        let story = cluster.shop.story;
        for scrape in 0..8 {
            story.wait(SECOND);
            if scrape == 4 {
                cluster.make_leader(3);
            }
            let total = 90_000.0 + 7.0 * f64::from(scrape);
            let request = remote_write(story.now_ms(), total, scrape == 0);
            cluster.export(1, "/api/v1/write", PROTOBUF, &request);
        }

        // Each leader's first sample is its baseline.
        assert_eq!(cluster.total("mails_sent"), (0.0, 6.0 * 7.0));
    });
}

#[test]
fn an_orderly_stop_keeps_the_events_that_it_acknowledged() {
    Cluster::play(|cluster| {
        let shop = &cluster.shop;
        shop.run("metric set freeze --kind proportion --direction lower");
        shop.run("flag on f --share 50%");
        shop.run("guardrail set f --metric freeze:rate");
        shop.story.wait(3 * SECOND);

        let event = |user: u32| json!({"type": "track", "event": "freeze", "userId": format!("user-{user}")});
        let batch = json!({"batch": Vec::from_iter((0..70).map(event))});
        let body = batch.to_string().into_bytes();
        cluster.export(3, "/v1/batch", JSON, &body);
        cluster.peer(3).stop();
        shop.story.wait(SECOND);

        let summed: f64 = shop.story.host().replica.read(|state| {
            let kind = &featureops_state::guards::series::BY_USER;
            let points = state.aggregates(kind, &["shop", "f"], 0);
            points.iter().map(|point| point.values[0]).sum()
        });
        assert_eq!(summed, 70.0);
    });
}
