//! Every route of a service that reads the flag is judged, and a change in their mix holds nothing.

use featureops_simulation::story::SECOND;

use super::application::{Application, Request, calm};
use super::shop::Shop;
use crate::stories::assert_says;

/// Serves requests that read no flag.
fn serve_route(
    app: &mut Application,
    route: &'static str,
    count: usize,
    shape: impl Fn(&mut Application, &mut Request),
) {
    app.serve(count, |app, request| {
        request.route = route;
        request.names_flags = false;
        shape(app, request);
    });
}

fn numbered_routes(count: usize) -> Vec<&'static str> {
    (0..count)
        .map(|number| &*format!("GET /page-{number}").leak())
        .collect()
}

#[test]
fn harm_to_a_small_route_that_reads_no_flag_steps_back_and_names_it() {
    let harms: [fn(&mut Application, &mut Request); 2] = [
        |app, request| request.failed = app.happens(if request.is_on { 0.25 } else { 0.01 }),
        |_, request| request.ms = if request.is_on { 120.0 } else { 30.0 },
    ];

    for harm in harms {
        Shop::play(1, |shop| {
            shop.traffic(move |app| {
                app.serve(150, |app, request| request.failed = app.happens(0.03));
                serve_route(app, "POST /invoice", 12, harm);
            });
            shop.warm_up();
            shop.start_rollout("--stages 50:10s,100:20s");

            shop.wait_until(|| !shop.reductions().is_empty());
            assert_says(&shop.reductions()[0].reason, "Step the rollout back");
            assert_says(&shop.reductions()[0].reason, "/invoice");
            shop.assert_decisions_replay();
        });
    }
}

#[test]
fn the_service_that_reads_the_flag_is_judged_beside_many_that_it_calls() {
    Shop::play(1, |shop| {
        shop.application().callees = (0..33)
            .map(|number| &*format!("backend-{number}").leak())
            .collect();
        shop.traffic(|app| {
            app.serve(12, |_, _| {});
            serve_route(app, "POST /invoice", 12, |app, request| {
                request.failed = app.happens(if request.is_on { 0.6 } else { 0.01 });
            });
        });
        shop.warm_up();
        shop.start_rollout("--stages 50:10s,100:20s");
        shop.story
            .wait_until(40 * SECOND, || !shop.reductions().is_empty());
        assert_says(&shop.reductions()[0].reason, "Step the rollout back");
    });
}

#[test]
fn many_healthy_routes_raise_no_alarm() {
    Shop::play(1, |shop| {
        let routes = numbered_routes(60);
        shop.traffic(move |app| {
            calm(app);
            for route in &routes {
                serve_route(app, route, 3, |app, request| {
                    request.failed = app.happens(0.03)
                });
            }
        });
        shop.start_rollout("--stages 50:15s,100:20s");
        shop.assert_completes_quietly(45);
    });
}

#[test]
fn routes_without_room_are_reported() {
    Shop::play(1, |shop| {
        shop.traffic(calm);
        shop.start_rollout("--stages 50:15s,100:10s");
        shop.story.wait(3 * SECOND);

        let mut routes = numbered_routes(520);
        shop.traffic(move |app| {
            calm(app);
            for route in routes.drain(..) {
                serve_route(app, route, 1, |_, _| {});
            }
        });
        shop.story.wait(6 * SECOND);
        assert_says(&shop.run("rollout status f"), "too many routes in web");
        shop.assert_completes_quietly(45);
        assert_says(&shop.rollout().note, "too many routes in web");
    });
}

#[test]
fn routes_without_room_hold_the_rollout_while_they_get_requests() {
    Shop::play(1, |shop| {
        shop.traffic(calm);
        shop.start_rollout("--stages 50:6s,100:6s");
        shop.story.wait(3 * SECOND);

        let routes = numbered_routes(520);
        shop.traffic(move |app| {
            calm(app);
            for route in &routes {
                serve_route(app, route, 1, |_, _| {});
            }
        });
        shop.story.wait(15 * SECOND);
        let status = shop.run("rollout status f");
        assert_says(&status, "It is held");
        assert_says(&status, "there are too many routes");
        assert_eq!(shop.rollout().basis_points, 5_000);

        shop.traffic(calm);
        shop.assert_completes_quietly(45);
    });
}

/// Pings are most of the requests until the rollout starts. The pages take `page_ms` from then on.
fn start_with_the_morning(shop: &Shop<'_>, page_ms: f64) {
    let traffic = |pages: usize, page_ms: f64| {
        move |app: &mut Application| {
            app.serve(pages, |app, request| {
                request.ms = page_ms;
                request.failed = app.happens(0.04);
            });
            serve_route(app, "GET /ping", 80, |_, request| request.ms = 2.0);
        }
    };

    shop.traffic(traffic(20, 100.0));
    shop.start_rollout("--stages 50:15s,100:20s");
    shop.traffic(traffic(130, page_ms));
}

#[test]
fn a_change_in_the_mix_of_routes_holds_nothing() {
    Shop::play(1, |shop| {
        start_with_the_morning(shop, 100.0);
        shop.assert_completes_quietly(45);
    });
}

#[test]
fn a_change_in_the_mix_hides_no_slowdown() {
    Shop::play(1, |shop| {
        start_with_the_morning(shop, 400.0);
        shop.story
            .wait_until(45 * SECOND, || !shop.reductions().is_empty());
    });
}
