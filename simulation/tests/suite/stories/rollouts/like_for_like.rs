//! Variants are compared within routes and by the rollout's own unit, and a slope predicts a breach.

use featureops_simulation::story::SECOND;

use super::application::{Application, calm};
use super::shop::Shop;
use crate::stories::assert_says;

const ACCOUNTS: u64 = 60;

fn serve_export(app: &mut Application) {
    app.serve(100, |app, request| {
        if request.is_on && app.happens(0.08) {
            request.route = "GET /export";
            request.ms = 2_000.0;
        }
    });
}

#[test]
fn a_new_slow_route_asks_once_and_reduces_nothing() {
    Shop::play(1, |shop| {
        shop.traffic(serve_export);
        shop.start_rollout("--stages 20:15s,50:10s,100:20s");
        shop.assert_needs_a_person(40, "GET /export");

        shop.follow_advice();
        shop.assert_completes_quietly(90);
        shop.assert_decisions_replay();
        assert_says(
            &shop.rollout().note,
            "mean latency of requests stayed within the limits",
        );
    });
}

#[test]
fn a_new_route_does_not_hide_that_the_others_are_slower() {
    Shop::play(1, |shop| {
        shop.traffic(|app| {
            serve_export(app);
            app.serve(100, |_, request| {
                request.ms = if request.is_on { 220.0 } else { 100.0 }
            });
        });
        shop.start_rollout("--stages 30:60s,100:20s");
        shop.wait_until(|| shop.is_undone());
    });
}

#[test]
fn one_slow_account_does_not_convict_the_variant() {
    Shop::play(1, |shop| {
        shop.application().accounts = Some(ACCOUNTS);
        let slow_account = Application::first_to_get_on(ACCOUNTS);
        shop.traffic(move |app| {
            app.serve(150, |_, request| {
                if request.user % ACCOUNTS == slow_account {
                    request.ms = 1_200.0;
                }
            });
        });

        shop.start_rollout("--by account --stages 25:60s,100:20s");
        shop.story.wait(45 * SECOND);
        assert_eq!(shop.reductions(), []);
        assert_eq!(shop.guard().warnings, [""; 0]);
    });
}

#[test]
fn a_large_slow_account_in_control_does_not_stall_it() {
    Shop::play(1, |shop| {
        shop.application().accounts = Some(ACCOUNTS);
        shop.traffic(|app| {
            app.serve(80, |_, _| {});
            app.serve(20, |app, request| {
                request.user = 7;
                request.is_on = app.share() == 1.0;
                request.ms = 900.0;
            });
        });

        shop.start_rollout("--by account --stages 50:15s,100:10s");
        shop.assert_completes_quietly(60);
    });
}

#[test]
fn a_crash_in_the_only_account_of_a_variant_rolls_back() {
    Shop::play(1, |shop| {
        shop.application().accounts = Some(ACCOUNTS);
        let only_account = Application::first_to_get_on(ACCOUNTS);
        shop.traffic(move |app| {
            app.serve(200, |_, request| {
                request.hangs = request.is_on && request.user % ACCOUNTS != only_account;
                request.failed = request.is_on;
            });
        });

        shop.start_rollout("--by account --stages 10:60s,100:20s");
        shop.story.wait_until(10 * SECOND, || shop.is_undone());
        shop.assert_decisions_replay();
    });
}

#[test]
fn a_stage_without_any_account_goes_on() {
    Shop::play(1, |shop| {
        shop.application().accounts = Some(ACCOUNTS);
        shop.traffic(calm);
        shop.start_rollout("--by account --stages 0.01:10s,25:60s,100:20s");
        shop.story
            .wait_until(20 * SECOND, || shop.rollout().basis_points == 2_500);
    });
}

#[test]
fn spans_without_the_account_are_reported() {
    Shop::play(1, |shop| {
        shop.traffic(calm);
        shop.start_rollout("--by account --stages 25:60s,100:20s");
        shop.story.wait(8 * SECOND);
        assert_says(
            &shop.run("rollout status f"),
            "Add 'account' to the server spans",
        );
    });
}

#[test]
fn a_drift_loses_traffic_before_it_crosses_the_limit() {
    Shop::play(1, |shop| {
        let mut slowdown = 1.0;
        shop.traffic(move |app| {
            slowdown += if app.share() > 0.0 { 0.01 } else { 0.0 };
            app.serve(200, |app, request| {
                if app.happens(0.1) {
                    request.route = "GET /report";
                    request.ms = 1_500.0;
                }
                request.ms *= if request.is_on { slowdown } else { 1.0 };
            });
        });

        shop.start_rollout("--stages 50:60s,100:20s");
        shop.wait_until(|| !shop.reductions().is_empty());
        assert_says(&shop.reductions()[0].reason, "it will cross its limit");
        shop.assert_decisions_replay();
    });
}
