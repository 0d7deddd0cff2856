//! Rare routes and rare events delay a rollout only while they look harmed.

use featureops_proto::v1::decision::Status;
use featureops_simulation::story::{MINUTE, SECOND};

use super::application::{Application, Request};
use super::shop::{EXIT_ROLLED_BACK, Shop};
use crate::stories::assert_says;

fn with_exports(
    count: usize,
    shape: fn(&mut Application, &mut Request),
) -> impl Fn(&mut Application) {
    move |app| {
        app.serve(40, |_, _| {});
        app.serve(count, |app, request| {
            request.route = "POST /export";
            shape(app, request);
        });
    }
}

#[test]
fn a_rare_route_is_named_and_watched_after_the_completion() {
    Shop::play(1, |shop| {
        shop.traffic(with_exports(1, |_, _| {}));
        shop.start_rollout("--stages 25:15s,50:15s,100:15s");
        shop.assert_completes_quietly(110);
        assert_says(&shop.rollout().note, "/export. For a day");

        shop.traffic(|app| app.serve(40, |app, request| request.failed = app.happens(0.5)));
        shop.story.wait(20 * SECOND);
        shop.traffic(with_exports(1, |_, _| {}));
        shop.story.wait(MINUTE);
        assert_eq!(
            shop.reductions(),
            [],
            "an outage of other routes proposes nothing, and hides nothing later"
        );

        shop.traffic(with_exports(1, |app, request| {
            request.failed = app.happens(0.5)
        }));
        shop.wait_until(|| shop.an_incident_says("/export"));
        let [proposal] = shop.reductions().try_into().unwrap();
        assert_eq!(proposal.status(), Status::Proposed);
        assert!(!shop.is_rolled_back());
        shop.assert_decisions_replay();
        shop.run(&format!("decision approve {}", proposal.name));
        assert!(shop.is_undone());
        assert!(shop.run("flag explain f --unit u").starts_with("off "));
        let waited = shop.wait_for_rollout(5);
        assert_eq!(waited.exit_code, EXIT_ROLLED_BACK);
        assert_says(&waited.stdout, "the rollout of f was undone");
    });
}

#[test]
fn refusals_of_a_rare_route_add_up_after_the_completion() {
    Shop::play(1, |shop| {
        let refusing = |share: f64| {
            move |app: &mut Application| {
                app.serve(40, |_, request| request.status = Some(200));
                app.serve(1, |app, request| {
                    request.route = "POST /export";
                    request.status = Some(if app.happens(share) { 403 } else { 200 });
                });
            }
        };

        shop.traffic(refusing(0.0));
        shop.start_rollout("--stages 25:15s,50:15s,100:15s");
        shop.assert_completes_quietly(110);
        shop.traffic(refusing(0.15));
        shop.story
            .wait_until(10 * MINUTE, || !shop.reductions().is_empty());
        let [proposal] = shop.reductions().try_into().unwrap();
        assert_eq!(proposal.status(), Status::Proposed);
        assert_says(&proposal.reason, "/export");
        shop.assert_decisions_replay();
    });
}

#[test]
fn a_route_that_fails_for_control_too_is_not_taken_for_a_new_one() {
    Shop::play(1, |shop| {
        shop.traffic(with_exports(40, |app, request| {
            request.failed = app.happens(0.2)
        }));
        shop.start_rollout("--stages 25:1m,100");
        shop.story.wait(20 * SECOND);
        assert_eq!(shop.reductions(), []);
    });
}

/// Waits until the pipeline has failed and the inbox has an item, and checks that the variant never had all users.
fn assert_keeps_its_control(shop: &Shop<'_>, subject: &str) {
    shop.start_rollout("--stages 25:15s,50:15s,100:15s");
    shop.story.wait_until(100 * SECOND, || {
        assert!(shop.rollout().basis_points <= 5_000);
        shop.run("status").contains(subject)
    });
    assert_ne!(shop.wait_for_rollout(5).exit_code, 0);
}

#[test]
fn a_rare_route_beyond_its_limit_keeps_its_control() {
    Shop::play(1, |shop| {
        shop.traffic(with_exports(3, |_, request| {
            request.ms = if request.is_on { 405.0 } else { 300.0 }
        }));
        assert_keeps_its_control(shop, "/export");
    });
}

#[test]
fn a_slow_tail_on_thin_traffic_keeps_its_control() {
    Shop::play(1, |shop| {
        shop.traffic(|app| {
            app.serve(25, |app, request| {
                request.ms = if request.is_on && app.happens(0.025) {
                    600.0
                } else {
                    100.0
                }
            });
        });
        assert_keeps_its_control(shop, "p99");
    });
}
