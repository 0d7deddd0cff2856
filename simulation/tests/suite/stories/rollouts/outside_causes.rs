//! Service-wide metrics give way to what a control shows.

use featureops_proto::v1::GuardTurn;
use featureops_simulation::story::SECOND;

use super::application::calm;
use super::shop::Shop;
use crate::stories::assert_says;

fn turns(shop: &Shop<'_>) -> Vec<GuardTurn> {
    let all = shop
        .decisions()
        .into_iter()
        .map(|decision| decision.guard.unwrap().turn());
    all.filter(|turn| *turn != GuardTurn::Unspecified).collect()
}

#[test]
fn a_variant_that_ends_an_outage_keeps_its_share_and_goes_on() {
    Shop::play(1, |shop| {
        shop.traffic(|app| {
            app.serve(100, |app, request| {
                request.failed = app.share() > 0.0 && !request.is_on && app.happens(0.3)
            });
        });
        shop.start_rollout("--stages 20:15s,50:10s,100:30s");

        shop.story
            .wait_until(45 * SECOND, || shop.rollout().basis_points == 10_000);
        shop.story.wait(20 * SECOND);
        assert_eq!(shop.reductions(), []);
    });
}

#[test]
fn a_step_back_that_does_not_help_is_taken_back() {
    Shop::play(1, |shop| {
        shop.traffic(calm);
        shop.start_rollout("--stages 10:5s,25:40s,100:10s");
        shop.wait_until(|| shop.rollout().basis_points == 2_500);
        shop.story.wait(5 * SECOND);

        shop.traffic(|app| app.serve(60, |_, request| request.ms = 400.0));
        shop.wait_until(|| turns(shop).contains(&GuardTurn::Overdue));
        assert_eq!(
            turns(shop),
            [GuardTurn::StepBack, GuardTurn::Return, GuardTurn::Overdue]
        );
        assert_eq!(shop.rollout().basis_points, 2_500);
        assert_says(&shop.run("rollout status f"), "cause outside the variant");

        shop.traffic(calm);
        shop.wait_until(|| shop.rollout().basis_points == 10_000);
        shop.assert_decisions_replay();
    });
}

#[test]
fn an_outage_that_has_ended_causes_no_second_step_back() {
    Shop::play(1, |shop| {
        shop.traffic(calm);
        shop.start_rollout("--stages 10:5s,25:40s,100:10s");
        shop.wait_until(|| shop.rollout().basis_points == 2_500);

        shop.traffic(|app| app.serve(60, |app, request| request.failed = app.happens(0.4)));
        shop.story.wait(15 * SECOND);
        shop.traffic(calm);

        shop.wait_until(|| turns(shop).contains(&GuardTurn::Retry));
        assert_eq!(turns(shop), [GuardTurn::StepBack, GuardTurn::Retry]);
    });
}

#[test]
fn it_goes_on_soon_after_a_gap_in_the_telemetry() {
    Shop::play(1, |shop| {
        shop.traffic(calm);
        shop.start_rollout("--stages 10:16s,25:40s,100:10s");
        shop.story.wait(4 * SECOND);

        shop.traffic(|_| {});
        shop.story.wait(15 * SECOND);
        assert_eq!(shop.rollout().basis_points, 1_000);

        shop.traffic(calm);
        shop.story
            .wait_until(15 * SECOND, || shop.rollout().basis_points == 2_500);
    });
}

/// Starts an outage in both variants, long after the rollout has reached its share.
fn begin_outage(shop: &Shop<'_>, stages: &str) {
    shop.traffic(|app| app.serve(60, |app, request| request.failed = app.happens(0.01)));
    shop.start_rollout(&format!("--stages {stages}"));
    shop.story.wait(20 * SECOND);
    shop.traffic(|app| app.serve(60, |app, request| request.failed = app.happens(0.3)));
}

#[test]
fn an_outage_in_both_variants_pauses_without_a_step_back_and_is_reported_only_while_it_lasts() {
    for (seconds, incidents) in [(9, 0), (24, 1)] {
        Shop::play(1, |shop| {
            begin_outage(shop, "5:1h,100");
            shop.story.wait(seconds * SECOND);
            assert_says(&shop.run("rollout status f"), "both variants got worse");
            assert_says(&shop.run("rollout list"), "waiting");
            let metrics = featureops_server::observe::exposition::exposition(&shop.story.host());
            assert_says(&metrics, "featureops_rollouts{state=\"stepped_back\"} 0");

            shop.traffic(|app| app.serve(60, |app, request| request.failed = app.happens(0.01)));
            shop.wait_until(|| {
                assert_eq!(shop.rollout().basis_points, 500);
                turns(shop).contains(&GuardTurn::Retry)
            });
            assert_eq!(shop.incidents().len(), incidents);
            shop.assert_decisions_replay();
        });
    }
}

#[test]
fn an_outage_that_lasts_is_still_tested_by_a_step_back() {
    Shop::play(1, |shop| {
        begin_outage(shop, "25:1h,100");
        shop.story.wait(28 * SECOND);
        assert_eq!(shop.rollout().basis_points, 2_500);
        shop.story
            .wait_until(15 * SECOND, || shop.rollout().basis_points == 0);
    });
}
