//! Rollouts whose services send request metrics instead of traces. Only the service `cart` reads the flag.

use axum::http::Request;
use featureops_simulation::story::SECOND;
use serde_json::{Value, json};

use super::shop::Shop;
use crate::stories::assert_says;

const REQUESTS_PER_SECOND: f64 = 10_000.0;
const USUAL: f64 = 0.01;
const OUTAGE: f64 = 0.2;

fn attribute(key: &str, value: &str) -> Value {
    json!({"key": key, "value": {"stringValue": value}})
}

/// One second of a service's requests, divided among some variants.
fn requests(service: &str, now_ms: i64, failing: f64, variants: &[(Option<&str>, f64)]) -> Value {
    let mut points = Vec::new();
    for &(variant, share) in variants.iter().filter(|(_, share)| *share > 0.0) {
        for (status, part) in [(200, 1.0 - failing), (500, failing)] {
            let count = (REQUESTS_PER_SECOND * share * part).round();
            let mut attributes =
                vec![json!({"key": "http.response.status_code", "value": {"intValue": status}})];
            attributes.extend(variant.map(|variant| attribute("feature_flag.f", variant)));
            points.push(json!({
                "timeUnixNano": (now_ms * 1_000_000).to_string(),
                "count": count.to_string(),
                "sum": count / 10.0,
                "explicitBounds": [0.05, 0.15],
                "bucketCounts": ["0", count.to_string(), "0"],
                "attributes": attributes,
            }));
        }
    }

    let histogram = json!({"aggregationTemporality": 1, "dataPoints": points});
    let metric = json!({"name": "http.server.request.duration", "histogram": histogram});
    json!({
        "resource": {"attributes": [attribute("service.name", service)]},
        "scopeMetrics": [{"metrics": [metric]}],
    })
}

/// `cart` and `search` are the failure rates of the two services.
fn serve(shop: &Shop<'_>, seconds: u32, cart: f64, search: f64) {
    for _ in 0..seconds {
        shop.story.wait(SECOND);
        let now_ms = shop.story.now_ms();
        let share = shop.application().shares["f"];
        let variants = [(Some("on"), share), (Some("off"), 1.0 - share)];
        let body = json!({"resourceMetrics": [
            requests("cart", now_ms, cart, &variants),
            requests("search", now_ms, search, &[(None, 1.0)]),
        ]});

        let request = Request::post("/v1/metrics")
            .header("content-type", "application/json")
            .header("featureops-environment", "shop")
            .body(body.to_string().into_bytes())
            .unwrap();
        let node = shop.operator.connection();
        let response = shop.story.block_on(node.http(request));
        assert_eq!(response.status(), 200, "{}", response.body());
    }
}

#[test]
fn only_an_outage_of_its_own_service_holds_a_rollout() {
    Shop::play(1, |shop| {
        let breach = || shop.rollout().course.unwrap().breach;
        serve(shop, 15, USUAL, USUAL);
        shop.run("rollout start f --stages 50:5m,100");
        serve(shop, 5, USUAL, USUAL);

        serve(shop, 20, USUAL, OUTAGE);
        assert_eq!(breach(), None);
        assert_eq!(shop.reductions(), []);

        serve(shop, 15, OUTAGE, USUAL);
        let rule = breach().unwrap().reading.unwrap().rule.unwrap();
        assert_eq!(rule.service, "cart");
    });
}

#[test]
fn a_completion_says_that_routes_were_not_judged() {
    Shop::play(1, |shop| {
        serve(shop, 15, USUAL, USUAL);
        shop.run("rollout start f --stages 50:8s,100:15s");
        serve(shop, 45, USUAL, USUAL);
        assert_says(
            &shop.run("rollout status f"),
            "Single routes were not judged",
        );
    });
}
