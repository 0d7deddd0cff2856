//! An incident's suspects agree with its guardrail, and a question finds a harmful flag that no guardrail watches.

use featureops_simulation::story::SECOND;

use super::application::{Application, Request, calm};
use super::shop::Shop;
use crate::stories::assert_says;

const QUESTION: &str = "ask 'why did errors rise?'";

/// Routes of very different speeds, which hide a slowdown in the pooled mean.
fn uneven_routes(app: &mut Application, request: &mut Request) {
    (request.route, request.ms) = if app.happens(0.05) {
        ("GET /report", 3_000.0)
    } else if app.happens(0.5) {
        ("GET /list", 90.0)
    } else {
        ("GET /me", 25.0)
    };
}

#[test]
fn the_variant_that_a_guardrail_stopped_is_the_first_suspect() {
    for seed in 1..=featureops_testkit::count(1, 20) {
        Shop::play(seed, |shop| {
            shop.add_flag("other");
            shop.run("flag on other --share 50%");
            shop.traffic(|app| {
                app.serve(150, |app, request| {
                    uneven_routes(app, request);
                    request.ms *= if request.is_on { 2.0 } else { 1.0 };
                });
            });
            shop.start_rollout("--stages 10:1h,100");
            shop.wait_until(|| shop.an_incident_says("Flag f is responsible"));

            let incident = &shop.incidents()[0];
            let first = &incident.suspects[0];
            assert_eq!((first.flag.as_str(), first.variant.as_str()), ("f", "on"));
            assert!(first.probability >= 0.95, "{incident:?}");
            assert_says(
                &shop.run("incident show 1"),
                "f, variant on: found harmful by its guardrail",
            );
        });
    }
}

/// Two flags without guardrails split their users, and requests are healthy for a while.
fn with_unguarded_flags(shop: &Shop<'_>) {
    shop.add_flag("other");
    shop.run("flag on other --share 50%");
    shop.run("flag on f --share 30%");
    shop.traffic(calm);
    shop.story.wait(50 * SECOND);
}

#[test]
fn a_question_names_a_harmful_flag_without_a_guardrail_and_its_advice_stops_the_errors() {
    Shop::play(1, |shop| {
        with_unguarded_flags(shop);
        shop.traffic(|app| {
            app.serve(60, |app, request| {
                request.failed = request.is_on && app.happens(0.4)
            })
        });
        shop.story.wait(8 * SECOND);

        let answer = shop.operator.run(QUESTION);
        assert_eq!(shop.incidents(), []);
        assert!(answer.starts_with("Flag f is a likely cause"), "{answer}");
        assert!(!answer.contains("Flag other"), "{answer}");

        let advice = answer
            .lines()
            .find_map(|line| line.split_once("featureops "))
            .unwrap()
            .1;
        shop.story.operator().run(advice);
        assert!(shop.is_tripped());
    });
}

#[test]
fn a_question_names_a_slow_flag_without_a_guardrail() {
    Shop::play(1, |shop| {
        with_unguarded_flags(shop);
        shop.traffic(|app| {
            app.serve(60, |_, request| {
                request.ms = if request.is_on { 300.0 } else { 100.0 }
            })
        });
        shop.story.wait(15 * SECOND);
        let answer = shop.run("ask 'why did latency rise?'");
        assert!(
            answer.starts_with("Flag f is a likely cause: requests took"),
            "{answer}"
        );
    });
}

#[test]
fn an_outage_for_everyone_is_blamed_on_no_flag() {
    for seed in 1..=featureops_testkit::count(1, 100) {
        Shop::play(seed, |shop| {
            with_unguarded_flags(shop);
            shop.traffic(|app| {
                app.serve(60, |app, request| {
                    uneven_routes(app, request);
                    request.failed = app.happens(0.3);
                });
            });
            shop.story.wait(12 * SECOND);

            let answer = shop.run(QUESTION);
            assert!(!answer.contains("likely cause"), "seed {seed}: {answer}");
            assert_says(&answer, "That covers 2 flags");
        });
    }
}

#[test]
fn without_variants_in_traces_the_answer_is_that_they_cannot_tell() {
    Shop::play(1, |shop| {
        shop.run("flag on f --share 30%");
        shop.traffic(|app| app.serve(60, |_, request| request.names_flags = false));
        shop.warm_up();
        assert_says(&shop.run(QUESTION), "Traces cannot tell");
    });
}
