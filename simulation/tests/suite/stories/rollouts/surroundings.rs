//! What the flag cannot have caused does not count against its rollout.

use featureops_simulation::story::SECOND;

use super::application::{Application, calm};
use super::shop::Shop;

#[test]
fn a_slowdown_before_anyone_has_the_variant_only_delays_it() {
    Shop::play(1, |shop| {
        shop.traffic(calm);
        shop.start_rollout("--stages 0.1:20s,25:10s,100:15s");
        shop.traffic(|app| app.serve(60, |_, request| request.ms = 400.0));
        shop.story.wait(25 * SECOND);
        assert_eq!(shop.rollout().basis_points, 10);
        shop.traffic(calm);
        shop.assert_completes_quietly(200);
    });
}

#[test]
fn the_first_moments_of_an_outage_convict_no_thin_route() {
    const ROUTES: [&str; 8] = [
        "GET /a", "GET /b", "GET /c", "GET /d", "GET /e", "GET /f", "GET /g", "GET /h",
    ];
    let failing = |rate: f64| {
        move |app: &mut Application| {
            for route in ROUTES {
                app.serve(4, |app, request| {
                    request.route = route;
                    request.failed = app.happens(rate);
                });
            }
        }
    };

    for seed in 1..=featureops_testkit::count(2, 5) {
        Shop::play(seed, |shop| {
            shop.traffic(failing(0.003));
            shop.start_rollout("--stages 50:1h,100");
            shop.story.wait(20 * SECOND);
            shop.traffic(failing(0.6));
            shop.wait_until(|| !shop.reductions().is_empty());
            assert!(!shop.is_rolled_back(), "{}", shop.run("decision list"));
        });
    }
}

#[test]
fn a_scanner_on_other_paths_does_not_delay_it() {
    Shop::play(1, |shop| {
        shop.traffic(calm);
        shop.start_rollout("--stages 50:15s,100:15s");
        shop.traffic(|app| {
            calm(app);
            app.serve(40, |_, request| {
                request.route = "GET /admin.php";
                request.names_flags = false;
                request.status = Some(404);
            });
        });
        shop.assert_completes_quietly(45);
    });
}

#[test]
fn frequent_deploys_restart_stages_only_where_the_flag_is_read_and_not_forever() {
    for (deployed, restarts) in [("billing", 0..=0), ("web", 2..=4)] {
        Shop::play(1, |shop| {
            let webhook = shop.webhook("rollout");
            shop.traffic(move |app| {
                app.service_versions
                    .insert(deployed, (app.now_ms / 9_000) as u32);
                calm(app);
                app.serve(20, |_, request| {
                    request.service = "billing";
                    request.names_flags = false;
                });
            });
            shop.start_rollout("--stages 50:15s,100:15s");
            shop.assert_completes_quietly(80);
            assert!(restarts.contains(&webhook.summaries("rollout.restarted").len()));
        });
    }
}
