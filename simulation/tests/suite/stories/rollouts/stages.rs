//! What lets a rollout grow, and what holds it.

use featureops_proto::v1::rollout::State;
use featureops_proto::v1::rollout_status::Wait;
use featureops_simulation::story::{SECOND, Story};

use super::application::{Application, Request};
use super::shop::Shop;
use crate::stories::assert_says;

fn healthy(app: &mut Application, request: &mut Request) {
    request.failed = app.happens(0.005);
}

fn fails_above_a_tenth(app: &mut Application) {
    app.serve(60, |app, request| {
        request.failed = request.is_on && app.share() > 0.1
    });
}

#[test]
fn a_bad_change_is_rolled_back_and_resumes_from_the_first_stage() {
    Shop::play(1, |shop| {
        shop.traffic(fails_above_a_tenth);
        shop.start_rollout("--stage-time 3s --watch 5s");
        shop.wait_until(|| shop.rollout().state() == State::RolledBack);
        assert_says(&shop.run("rollout status f"), "the rollout of f was undone");
        assert_eq!(shop.rollout().basis_points, 0);
        let undo = shop.reductions().pop().unwrap();
        assert_eq!(undo.weights_before, [7_500, 2_500], "{undo:?}");

        shop.run("rollout pause f");
        shop.run("resume f --reason fixed");
        assert_eq!(shop.rollout().basis_points, 100);
    });
}

#[test]
fn the_kill_switch_leaves_a_rollout_at_the_share_that_did_harm() {
    Shop::play(1, |shop| {
        shop.traffic(fails_above_a_tenth);
        shop.start_rollout("--stage-time 3s --watch 5s --on-harm trip");
        shop.wait_until(|| shop.is_tripped());
        assert_says(&shop.run("rollout status f"), "was rolled back at 25%");
        shop.run("rollout pause f");
        shop.run("resume f --reason fixed");
        assert_eq!(shop.rollout().basis_points, 100);
    });
}

#[test]
fn a_permanent_guardrail_undoes_a_completed_rollout_whose_users_never_had_the_safe_variant() {
    Shop::play(1, |shop| {
        shop.run("flag set f --update --put-variant legacy=false --safe legacy");
        shop.traffic(|app| app.serve(60, healthy));
        shop.start_rollout("--variant on --by-time --stages 50:2s,100:2s");
        shop.wait_until(|| shop.rollout().state() == State::Completed);
        shop.run("guardrail set f --metric server_spans.error:max=5%");

        // So long after the flag's last change, and without a control, a guardrail only proposes.
        shop.story.wait(30 * SECOND);
        shop.traffic(|app| {
            app.serve(60, |app, request| {
                request.failed = request.is_on && app.happens(0.4)
            })
        });
        shop.wait_until(|| !shop.reductions().is_empty());
        shop.assert_decisions_replay();

        let proposal = shop.reductions().pop().unwrap();
        shop.run(&format!("decision approve {}", proposal.name));
        assert!(shop.is_undone());
        assert!(shop.run("flag explain f --unit u").starts_with("off "));
    });
}

#[test]
fn thin_traffic_waits_at_a_quarter_and_says_for_how_long() {
    Shop::play(1, |shop| {
        shop.traffic(|app| app.serve(4, healthy));
        shop.start_rollout("--stage-time 2s");
        shop.wait_until(|| shop.rollout().basis_points == 2_500);
        shop.story.wait(10 * SECOND);
        let status = shop.rollout().status.unwrap();
        assert_eq!(
            (shop.rollout().basis_points, status.wait()),
            (2_500, Wait::Evidence)
        );
        assert!(status.expected_time.is_some());
        assert_says(&shop.run("rollout status f"), "needs more data");
        assert_says(&shop.run("rollout advance f"), "on for 50% of users");
    });
}

#[test]
fn a_few_users_wait_for_a_person_at_half() {
    Shop::play(1, |shop| {
        shop.traffic(|app| app.serve_among(7, 40, healthy));
        shop.start_rollout("--stage-time 2s");
        shop.wait_until(|| shop.rollout().status.unwrap().wait() == Wait::Person);
        assert_eq!(shop.rollout().basis_points, 5_000);
        shop.wait_until(|| {
            shop.run("status")
                .contains("rollout status f --environment shop")
        });
    });
}

#[test]
fn an_account_with_most_of_the_requests_is_reported() {
    Shop::play(1, |shop| {
        shop.traffic(|app| {
            app.serve(20, healthy);
            app.serve_among(1, 60, healthy);
        });
        shop.start_rollout("--stage-time 2s");
        shop.assert_needs_a_person(90, "one user");
    });
}

#[test]
fn a_healthy_start_raises_no_warning() {
    Shop::play(1, |shop| {
        shop.traffic(|app| app.serve(30, healthy));
        shop.start_rollout("--stage-time 10s --watch 10s");
        shop.wait_until(|| {
            let texts = shop.run("status") + &shop.run("rollout status f");
            assert!(
                !texts.contains("does not protect") && !texts.contains("check that"),
                "{texts}"
            );
            shop.rollout().state() == State::Completed
        });
    });
}

#[test]
fn requests_that_do_not_name_the_flag_hold_it() {
    Shop::play(1, |shop| {
        shop.traffic(|app| app.serve(30, |_, request| request.names_flags = false));
        shop.start_rollout("--stage-time 3s --watch 5s");
        shop.wait_until(|| {
            shop.run("rollout status f")
                .contains("no request has named the flag")
        });
        shop.story.wait(8 * SECOND);
        assert_eq!(shop.rollout().basis_points, 100);
    });
}

/// Rolls out to the even users, whose requests take `even_ms` of the share. Another rule serves the odd ones.
fn roll_out_to_even_users(
    shop: &Shop<'_>,
    even_ms: fn(f64) -> f64,
    odd_variant: &str,
    odd_ms: f64,
) {
    shop.application().is_reached = |user| user % 2 == 0;
    shop.application().others_are_on = odd_variant == "on";
    shop.traffic(move |app| {
        app.serve(100, |app, request| {
            request.ms = if request.user % 2 == 0 {
                even_ms(app.share())
            } else {
                odd_ms
            }
        });
    });
    shop.run(&format!("flag {odd_variant} f --for 'parity = 1'"));
    shop.start_rollout("--stages 50,100 --stage-time 8s --watch 25s");
}

#[test]
fn faster_users_of_another_rule_are_no_control() {
    Shop::play(1, |shop| {
        roll_out_to_even_users(shop, |_| 300.0, "off", 100.0);
        shop.wait_until(|| shop.rollout().state() == State::Completed);
        assert_eq!(shop.reductions(), []);
    });
}

#[test]
fn slower_users_of_another_rule_do_not_count_against_the_variant() {
    Shop::play(1, |shop| {
        roll_out_to_even_users(shop, |_| 100.0, "on", 300.0);
        shop.wait_until(|| shop.rollout().state() == State::Completed);
        assert_eq!(shop.reductions(), []);
    });
}

#[test]
fn it_asks_for_the_reason_that_tells_two_rules_apart() {
    Shop::play(1, |shop| {
        shop.application().sends_reason = false;
        roll_out_to_even_users(shop, |_| 100.0, "on", 300.0);
        shop.story.wait(45 * SECOND);
        assert_says(
            &shop.run("rollout status f"),
            "or feature_flag.result.reason",
        );
        assert_eq!(shop.reductions(), []);
    });
}

#[test]
fn slower_users_of_another_rule_hide_no_harm() {
    Shop::play(1, |shop| {
        roll_out_to_even_users(
            shop,
            |share| if share == 1.0 { 300.0 } else { 100.0 },
            "off",
            400.0,
        );
        shop.wait_until(|| {
            shop.reductions()
                .iter()
                .any(|decision| decision.reason.contains("the rollout's users"))
        });
    });
}

#[test]
fn harm_that_may_only_be_recorded_stops_it() {
    Shop::play(1, |shop| {
        shop.traffic(|app| {
            app.serve(60, |app, request| {
                request.failed = request.is_on && app.happens(0.4)
            })
        });
        shop.run("autonomy set f --protection A1");
        shop.start_rollout("--stages 5,10,20,100 --stage-time 10s");
        shop.wait_until(|| !shop.reductions().is_empty());
        let share = shop.rollout().basis_points;
        shop.story.wait(15 * SECOND);
        assert_eq!(shop.rollout().basis_points, share);
        assert_ne!(shop.guard().state, "watching");
    });
}

#[test]
fn jobs_alone_can_complete_it() {
    Shop::play(1, |shop| {
        let pages = |app: &mut Application| app.serve(10, |_, request| request.names_flags = false);
        shop.traffic(pages);
        shop.start_rollout("--stages 50:6s,100:15s");
        shop.traffic(move |app| {
            pages(app);
            app.serve(50, |_, request| request.route = "send invoices");
        });
        shop.wait_until(|| shop.rollout().state() == State::Completed);
    });
}

fn assert_a_split_loses_traffic(guardrail: &str, traffic: fn(&mut Application)) {
    Shop::play(1, |shop| {
        shop.traffic(traffic);
        shop.warm_up();
        shop.run(&format!("guardrail set f {guardrail}"));
        shop.run("flag set f --update --rule 'always -> split on=50%,off=50%'");
        shop.wait_until(|| !shop.reductions().is_empty());
    });
}

#[test]
fn slow_large_accounts_are_not_left_watching() {
    assert_a_split_loses_traffic("--suggested", |app| {
        app.serve_among(14, 50, |_, request| {
            request.ms = if request.is_on { 600.0 } else { 100.0 }
        });
        app.serve(50, |_, _| {});
    });
}

#[test]
fn a_failing_rare_route_is_not_left_watching() {
    assert_a_split_loses_traffic("--suggested", |app| {
        app.serve(1, |_, request| {
            request.route = "POST /export";
            request.failed = request.is_on;
        });
        app.serve(60, |app, request| request.failed = app.happens(0.01));
    });
}

#[test]
fn a_small_excess_of_errors_is_not_left_watching() {
    assert_a_split_loses_traffic("--metric server_spans.error:max=1%", |app| {
        app.serve(150, |app, request| {
            request.failed = app.happens(if request.is_on { 0.03 } else { 0.002 })
        });
    });
}

#[test]
fn a_changed_default_keeps_its_minimum_change_and_names_lost_options() {
    Story::play(1, |story| {
        let operator = story.operator();
        let change = |options: &str| {
            operator.attempt(&format!(
                "guardrail defaults --metric server_spans.error:{options}"
            ))
        };

        let looser = change("limit=30%,warm-up=2m");
        assert_says(&looser.stdout, "limit=30%,min-change=0.005");
        assert!(!looser.stderr.contains("replaces"), "{}", looser.stderr);

        let refused = change("limit=40%");
        assert_eq!(refused.exit_code, 4, "{refused:?}");
        assert_says(&refused.stderr, "warm-up=120s");
        assert_says(
            &change("limit=40% --yes").stdout,
            "limit=40%,min-change=0.005",
        );
    });
}
