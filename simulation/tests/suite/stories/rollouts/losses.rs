//! A rollout whose guardrails lose telemetry is held, and says why.

use axum::http::Request;
use featureops_proto::v1::guard_coverage::Problem;
use featureops_simulation::story::SECOND;

use super::application::{Application, calm};
use super::shop::Shop;
use crate::stories::assert_says;

/// Serves the requests of another service, whose clock is an hour behind.
fn serve_late(app: &mut Application, service: &'static str) {
    app.now_ms -= 3_600_000;
    app.serve(20, |_, request| {
        request.service = service;
        request.names_flags = false;
    });
    app.now_ms += 3_600_000;
}

fn page(shop: &Shop<'_>, path: &str) -> String {
    let request = Request::get(path).body(Vec::new()).unwrap();
    let connection = shop.operator.connection();
    shop.story.block_on(connection.http(request)).into_body()
}

fn start_blind(shop: &Shop<'_>) {
    shop.traffic(|app| {
        calm(app);
        serve_late(app, "worker");
    });
    shop.start_rollout("--stages 25:15s,50:15s,100:15s");
    shop.story.wait(25 * SECOND);
    assert_eq!(shop.rollout().basis_points, 2_500);
}

#[test]
fn a_blind_rollout_says_why_everywhere_and_goes_on_after_the_fix() {
    Shop::play(1, |shop| {
        start_blind(shop);
        let status = shop.run("rollout status f");
        let console = page(shop, "/console/flags/f?env=shop");
        for text in [
            &status,
            &console,
            &shop.run("status"),
            &shop.run("guardrail get f"),
            &shop.story.operator().attempt("doctor").stdout,
        ] {
            assert_says(text, "(service worker). Check the sender");
            let text = text.to_lowercase();
            assert!(!text.contains("no serious harm") && !text.contains("no harm found"));
        }

        let [hold] = shop.decisions().try_into().unwrap();
        let recorded = &hold.guard.unwrap().inputs.unwrap().coverage[0];
        assert_eq!(recorded.problem(), Problem::LostTelemetry);
        assert_eq!(recorded.loss, "wrong_time");

        shop.traffic(calm);
        shop.assert_completes_quietly(110);
        shop.assert_decisions_replay();
    });
}

#[test]
fn a_blind_rollout_is_still_rolled_back_for_the_harm_that_it_sees() {
    Shop::play(1, |shop| {
        start_blind(shop);
        shop.traffic(|app| {
            app.serve(60, |app, request| {
                request.failed = request.is_on && app.happens(0.5);
            });
            serve_late(app, "worker");
        });
        shop.wait_until(|| shop.is_undone());
        shop.assert_decisions_replay();
    });
}

#[test]
fn the_losses_of_a_service_that_the_flag_does_not_reach_hold_nothing() {
    Shop::play(1, |shop| {
        shop.traffic(|app| {
            calm(app);
            app.serve(20, |_, request| {
                request.service = "search";
                request.names_flags = false;
            });
            serve_late(app, "search");
        });
        shop.start_rollout("--stages 25:15s,50:15s,100:15s");
        shop.assert_completes_quietly(60);
        let has_advanced = |decision: &featureops_proto::v1::Decision| {
            decision.guard.as_ref().is_some_and(|guard| guard.advance)
        };
        assert!(shop.decisions().iter().all(has_advanced));
    });
}

#[test]
fn requests_whose_routes_are_merged_hold_the_rollout() {
    Shop::play(1, |shop| {
        shop.traffic(calm);
        shop.start_rollout("--stages 25:15s,50:15s,100:15s");
        let mut orders = 0..;
        shop.traffic(move |app| {
            app.serve(400, |_, request| {
                request.route = format!("GET /orders/{}", orders.next().unwrap()).leak();
            });
        });
        shop.story.wait(6 * SECOND);
        assert_says(&shop.run("rollout status f"), "there are too many routes");
    });
}

#[test]
fn a_rollout_that_has_stepped_back_does_not_try_again_while_it_is_blind() {
    Shop::play(1, |shop| {
        shop.traffic(|app| {
            let rate = if app.share() > 0.3 { 0.3 } else { 0.01 };
            app.serve(60, |app, request| request.failed = app.happens(rate));
        });
        shop.start_rollout("--stages 25:15s,50:1h,100");
        shop.wait_until(|| !shop.reductions().is_empty());
        let has_breach = || shop.rollout().course.unwrap().breach.is_some();

        shop.traffic(|app| {
            calm(app);
            serve_late(app, "worker");
        });
        shop.story.wait(30 * SECOND);
        assert!(has_breach());
        let status = shop.run("rollout status f");
        assert_says(&status, "(service worker). Check the sender");
        assert!(!status.contains("no harm"), "{status}");

        shop.traffic(calm);
        shop.wait_until(|| !has_breach());
        shop.assert_decisions_replay();
    });
}

#[test]
fn batches_in_an_unsupported_compression_hold_the_rollout() {
    for (content_type, header) in [
        ("application/x-protobuf", "content-encoding"),
        ("application/grpc", "grpc-encoding"),
    ] {
        Shop::play(1, |shop| {
            shop.traffic(calm);
            shop.start_rollout("--stages 25:15s,50:15s,100:15s");
            let path = match header {
                "grpc-encoding" => "/opentelemetry.proto.collector.trace.v1.TraceService/Export",
                _ => "/v1/traces",
            };
            for _ in 0..6 {
                let request = Request::post(path)
                    .header("content-type", content_type)
                    .header("featureops-environment", "shop")
                    .header(header, "zstd");
                let connection = shop.operator.connection();
                shop.story
                    .block_on(connection.http(request.body(vec![1; 5]).unwrap()));
                shop.story.wait(SECOND);
            }
            assert_says(&shop.run("rollout status f"), "protocol and compression");
        });
    }
}

#[test]
fn the_console_states_the_sample() {
    Shop::play(1, |shop| {
        shop.traffic(|app| {
            app.serve(60, |_, request| {
                request.attributes = vec![("SampleRate", "4")];
            });
        });
        shop.start_rollout("--stages 25:1h,100");
        shop.story.wait(12 * SECOND);
        for tab in ["", "/guardrails"] {
            let console = page(shop, &format!("/console/flags/f{tab}?env=shop"));
            assert_says(&console, "Guardrails judge 25% of the traces");
        }
    });
}
