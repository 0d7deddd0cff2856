//! Sudden harm to many users is stopped within seconds, at the default period of a minute.

use featureops_server::config::NodeConfig;
use featureops_simulation::story::{MINUTE, SECOND, Story};

use super::application::{Application, Request};
use super::shop::Shop;
use crate::stories::assert_says;

fn serve(shop: &Shop<'_>, shape: fn(&mut Application, &mut Request)) {
    shop.traffic(move |app| app.serve(20, shape));
}

fn at_a_quarter(steps: impl FnOnce(&Shop<'_>) + Send) {
    Shop::play_with_period("1m", 1, |shop| {
        serve(shop, |_, _| {});
        shop.start_rollout("--stages 25:1d,100");
        steps(shop);
        shop.assert_decisions_replay();
    });
}

fn slow(_: &mut Application, request: &mut Request) {
    request.ms = if request.is_on { 350.0 } else { 100.0 };
}

#[test]
fn a_variant_that_starts_to_fail_is_reported_with_its_present_rate() {
    at_a_quarter(|shop| {
        shop.story.wait(2 * MINUTE);
        serve(shop, |_, request| request.failed = request.is_on);
        shop.story.wait_until(15 * SECOND, || shop.is_undone());
        let [decision] = shop.reductions().try_into().unwrap();
        assert!(
            decision.guard.unwrap().findings[0].value > 0.5,
            "{}",
            decision.reason
        );
        shop.wait_until(|| !shop.incidents().is_empty());
        let status = shop.run("rollout status f");
        assert_says(&status, "See decision");
        assert_says(&status, "and incident");
    });
}

#[test]
fn a_cold_start_is_tolerated_and_later_slowness_is_not() {
    at_a_quarter(|shop| {
        serve(shop, slow);
        shop.story.wait(100 * SECOND);
        serve(shop, |_, _| {});
        shop.story.wait(4 * MINUTE);
        assert_eq!(shop.reductions(), []);
        serve(shop, slow);
        shop.story.wait_until(20 * SECOND, || shop.is_undone());
    });
}

/// Whether the variant loses traffic when an increase moves large users into it, and it is slow for some seconds.
fn loses_traffic_with_large_users(slow_seconds: u64) -> bool {
    Story::play_on(NodeConfig::default(), 1, |story| {
        let shop = Shop::open(story, "1s", 1);
        let mut warm_ms = None;
        shop.traffic(move |app| {
            if app.share() >= 0.5 {
                warm_ms.get_or_insert(app.now_ms + 1_000 * slow_seconds);
            }
            let is_cold = warm_ms.is_some_and(|warm_ms| app.now_ms < warm_ms);
            let shape = |app: &mut Application, request: &mut Request| {
                if is_cold {
                    slow(app, request);
                }
            };

            app.serve_among(10, 200, shape);
            app.serve(100, shape);
        });

        shop.start_rollout("--stages 5:20s,50:1d,100");
        shop.wait_until(|| shop.rollout().basis_points == 5_000);
        story.wait(10 * SECOND);
        shop.assert_decisions_replay();
        !shop.reductions().is_empty()
    })
}

#[test]
fn large_users_who_join_during_a_cold_start_count_as_slow_only_after_it() {
    assert!(!loses_traffic_with_large_users(2));
    assert!(loses_traffic_with_large_users(60));
}

#[test]
fn a_stage_that_ends_during_its_cold_start_waits_for_evidence_on_latency() {
    Shop::play(1, |shop| {
        shop.traffic(|app| app.serve(400, |_, _| {}));
        shop.start_rollout("--stages 25:1s,50:1h,100");
        shop.wait_until(|| shop.rollout().basis_points > 2_500);
        let checks = shop.guard().gate;
        let mut passed = checks
            .iter()
            .filter(|check| check.passed)
            .flat_map(|check| &check.rule);
        assert!(
            passed.any(|rule| rule.statistic == "mean" && !rule.metric.ends_with(".error")),
            "{checks:?}"
        );
        shop.assert_decisions_replay();
    });
}

#[test]
fn retries_of_a_few_failures_reduce_no_traffic() {
    for seed in 1..=featureops_testkit::count(1, 3) {
        Shop::play(seed, |shop| {
            shop.traffic(|app| {
                let mut unlucky = Vec::new();
                app.serve_among(60, 8, |app, request| {
                    unlucky.extend(app.happens(0.01).then_some(request.user))
                });
                for user in unlucky {
                    app.serve(5, |_, request| {
                        request.user = user;
                        request.failed = true;
                    });
                }
            });

            shop.start_rollout("--stages 25:1h,100");
            shop.story.wait(2 * MINUTE);
            assert_eq!(shop.reductions(), []);
        });
    }
}

#[test]
fn a_failing_bot_and_a_shared_outage_are_not_blamed_on_the_variant() {
    at_a_quarter(|shop| {
        let mut bot = None;
        shop.traffic(move |app| {
            app.serve(20, |_, request| {
                bot = bot.or(request.is_on.then_some(request.user))
            });
            if let Some(bot) = bot {
                app.serve(2, |_, request| {
                    request.user = bot;
                    request.failed = true;
                });
            }
        });
        shop.story.wait(2 * MINUTE);
        serve(shop, |app, request| request.failed = app.happens(0.6));
        shop.story.wait(2 * MINUTE);
        assert_eq!(shop.reductions(), []);
    });
}
