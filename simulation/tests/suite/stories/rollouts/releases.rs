//! A release has one identity and one state, for pipelines, the inbox and alarms.

use axum::http::Request;
use featureops_proto::v1::rollout::State;
use featureops_simulation::story::{SECOND, Story};
use serde_json::json;

use super::application::calm;
use super::shop::{EXIT_NEEDS_A_PERSON, EXIT_ROLLED_BACK, Shop};
use crate::stories::assert_says;

const START: &str = "rollout start f --by-time --stages 30:5s,100:5s --reason test";

#[test]
fn a_pipeline_waits_for_its_own_release() {
    Story::play(1, |story| {
        let pipeline = story.operator().invite("pipeline", "--role admin");
        let reviewer = pipeline.invite("reviewer", "--role approve");
        pipeline.run("flag create f");
        let wait = |options| {
            pipeline
                .attempt(&format!(
                    "rollout status f --wait --wait-at-most 1m {options}"
                ))
                .exit_code
        };

        pipeline.run(&format!("{START} --for 'plan = 1' --release build-1"));
        assert_eq!(wait("--until 30"), 0);
        assert_says(&pipeline.run("rollout status f"), "is running");
        assert_eq!(wait("--release build-1"), 0);
        assert_ne!(wait("--release build-2"), 0);

        pipeline.run("change policy --require-approval");
        pipeline.run(&format!("{START} --release build-2"));
        assert_eq!(wait(""), EXIT_NEEDS_A_PERSON);
        assert_eq!(wait("--release build-1"), 0);
        let requests = pipeline.json("change list");
        reviewer.run(&format!(
            "change reject {} --comment later",
            requests["changes"][0]["name"]
        ));

        assert_eq!(wait(""), EXIT_ROLLED_BACK);
        assert_eq!(wait("--release build-2"), EXIT_ROLLED_BACK);
    });
}

#[test]
fn a_hold_with_an_incident_ends_the_wait() {
    Shop::play(1, |shop| {
        shop.traffic(|app| {
            app.serve(50, |_, request| {
                request.status = Some(if request.is_on { 401 } else { 200 })
            })
        });
        shop.start_rollout("--stages 40:1h,100");
        shop.assert_needs_a_person(40, "incident");
    });
}

#[test]
fn an_alarm_undoes_only_the_rollout() {
    Shop::play(1, |shop| {
        shop.run("flag on f --for 'plan = 1'");
        shop.run("rollout start f --by-time --stages 60:1h,100");
        let labels = json!({"alertname": "Latency", "environment": "shop", "flag": "f"});
        let alarm = json!({"version": "4", "status": "firing", "alerts": [{"status": "firing", "labels": labels}]});

        // Alertmanager repeats an alarm while it fires.
        for _ in 0..2 {
            let request = Request::post("/v1/alarms").header("content-type", "application/json");
            let request = request.body(alarm.to_string().into_bytes()).unwrap();
            assert_eq!(
                shop.story
                    .block_on(shop.operator.connection().http(request))
                    .status(),
                200
            );

            assert_eq!(shop.rollout().state(), State::RolledBack);
            assert!(
                shop.run("flag explain f --unit u --attribute plan=1")
                    .starts_with("on ")
            );
        }
    });
}

#[test]
fn the_start_says_what_a_hook_without_reasons_must_add() {
    Shop::play(1, |shop| {
        shop.application().sends_reason = false;
        shop.traffic(calm);
        assert!(!shop.start_rollout("--dry-run").contains("result.reason"));
        assert_says(
            &shop.start_rollout("--for 'plan = 1' --dry-run"),
            "unless its spans have the attribute plan",
        );
    });
}

#[test]
fn a_rollout_says_when_it_compares_revenue_per_event() {
    Shop::play(1, |shop| {
        shop.run("metric set revenue --kind mean --direction higher");
        shop.run("metric set timeout --kind proportion --direction lower");
        let start = |metric: &str| {
            shop.operator
                .attempt(&format!("rollout start f --guardrail {metric}"))
        };

        let healthy = start("timeout");
        assert_eq!(healthy.exit_code, 0, "{healthy:?}");
        assert!(!(healthy.stdout + &healthy.stderr).contains("per event"));
        shop.run("rollout cancel f");

        let warning = start("revenue:mean").stderr;
        assert_says(&warning, "compares revenue per event, not per user");
        assert_says(&shop.run("rollout status f --details"), "per event (5%)");

        shop.run("rollout cancel f");
        let per_user = start("revenue");
        assert_says(&per_user.stdout, "revenue per user (5%)");
        assert!(!per_user.stderr.contains("per event"));
    });
}

#[test]
fn a_new_rollout_does_not_ask_for_a_deploy_while_requests_name_its_flag() {
    Shop::play(1, |shop| {
        shop.traffic(calm);
        shop.start_rollout("--stages 40:10s,100:5s");
        shop.wait_until(|| {
            let status = shop.run("rollout status f");
            assert!(!status.contains("deploy the code"), "{status}");
            shop.rollout().basis_points == 10_000
        });
    });
}

#[test]
fn a_batch_that_is_too_large_is_reported_with_its_fix() {
    Shop::play(1, |shop| {
        // Empty resources, each of which takes two bytes. The first batch has too many, and the second too many bytes.
        for resources in [300_000, 4_000_000] {
            let request = Request::post("/v1/traces")
                .header("content-type", "application/x-protobuf")
                .header("featureops-environment", "shop")
                .body([0x0a, 0x00].repeat(resources));
            let response = shop
                .story
                .block_on(shop.operator.connection().http(request.unwrap()));
            assert_eq!(response.status(), 413);
        }

        shop.story.wait(2 * SECOND);
        assert_eq!(
            shop.operator.json("telemetry show")["points"]["oversized_batches"],
            "2"
        );
        assert_says(&shop.run("telemetry show"), "send_batch_max_size");
    });
}
