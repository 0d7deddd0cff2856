//! Harm that is probable, but not proven, does not last unseen.

use featureops_simulation::story::SECOND;

use super::shop::Shop;
use crate::stories::assert_says;

#[test]
fn probable_harm_that_lasts_opens_an_incident_long_before_the_stage_ends() {
    Shop::play(1, |shop| {
        let webhook = shop.webhook("incident");
        shop.traffic(|app| {
            app.serve(60, |_, request| {
                request.ms = if request.is_on { 121.5 } else { 100.0 }
            });
        });
        shop.start_rollout("--stages 25:1h,100");

        shop.story.wait(10 * SECOND);
        assert_eq!(shop.incidents(), []);
        shop.story
            .wait_until(30 * SECOND, || !shop.incidents().is_empty());
        assert_says(
            &shop.incidents()[0].summary,
            "has looked harmful at 25% for 10 periods",
        );
        assert_eq!(shop.reductions(), []);

        shop.story.wait(5 * SECOND);
        assert_eq!(webhook.summaries("incident.opened").len(), 1);
        shop.assert_decisions_replay();
    });
}

#[test]
fn a_harmful_tail_at_the_smallest_share_rolls_back_and_blames_no_user() {
    Shop::play(1, |shop| {
        shop.traffic(|app| {
            app.serve_among(1_500, 400, |app, request| {
                request.ms = if request.is_on && app.happens(0.06) {
                    3_000.0
                } else {
                    100.0
                };
            });
        });
        shop.start_rollout("--stages 1:5s,25:1h,100");

        shop.story.wait_until(150 * SECOND, || shop.is_undone());
        for decision in shop.decisions() {
            assert!(
                !decision.reason.contains("a very large user"),
                "{}",
                decision.reason
            );
        }
        shop.assert_decisions_replay();
    });
}
