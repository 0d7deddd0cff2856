//! What a rollout does and says when things go wrong: a step back, an undo, its deadline, and the incident.

use featureops_proto::v1::rollout::State;
use featureops_proto::v1::{decision, incident};
use featureops_simulation::story::{MINUTE, SECOND, Story};

use super::application::{Application, calm};
use super::endpoints::{Receiver, prometheus};
use super::shop::{EXIT_NEEDS_A_PERSON, EXIT_ROLLED_BACK, Shop};
use crate::stories::assert_says;

const SHORT: &str = "--stages 50:6s,100:15s";

fn failing_at_full_share(app: &mut Application) {
    app.serve(60, |app, request| {
        request.failed = app.share() == 1.0 && app.happens(0.3)
    });
}

#[test]
fn a_short_outage_steps_back_and_pages_nobody() {
    Shop::play(1, |shop| {
        let webhook = shop.webhook("rollout");
        shop.traffic(failing_at_full_share);
        shop.start_rollout(SHORT);
        shop.wait_until(|| !shop.reductions().is_empty());
        shop.traffic(calm);
        assert_eq!(shop.wait_for_rollout(150).exit_code, 0);
        assert_eq!(webhook.summaries("rollout.stepped_back").len(), 1);
        assert_eq!(shop.incidents(), []);
    });
}

#[test]
fn a_long_outage_opens_one_incident() {
    Shop::play(1, |shop| {
        let webhook = shop.webhook("rollout,incident");
        shop.traffic(failing_at_full_share);
        shop.start_rollout(SHORT);
        shop.wait_until(|| shop.rollout().basis_points == 10_000);
        shop.wait_until(|| shop.rollout().basis_points == 5_000);
        shop.traffic(|app| app.serve(60, |app, request| request.failed = app.happens(0.3)));
        assert_says(&shop.run("rollout list"), "stepped back");
        shop.story.wait(25 * SECOND);
        assert_eq!(shop.incidents(), []);
        shop.wait_until(|| !shop.incidents().is_empty());

        shop.traffic(calm);
        shop.wait_until(|| shop.rollout().course.unwrap().breach.is_none());
        assert_eq!(shop.rollout().basis_points, 10_000);
        let waited = shop.wait_for_rollout(150);
        assert_eq!(waited.exit_code, 0, "{waited:?}");
        assert_says(&shop.rollout().note, "errors of requests");
        let states: Vec<_> = shop
            .incidents()
            .iter()
            .map(|incident| incident.state())
            .collect();

        assert_eq!(states, [incident::State::Resolved]);
        for once in ["incident.opened", "rollout.retried", "incident.resolved"] {
            assert_eq!(
                webhook.summaries(once).len(),
                1,
                "{once} in {:?}",
                webhook.types()
            );
        }

        assert_says(&shop.run("rollout list"), "no rollouts");
        assert_says(&shop.run("rollout list --all"), "completed");
    });
}

#[test]
fn a_query_that_stays_beyond_its_limit_after_a_step_back_opens_an_incident() {
    Shop::play(1, |shop| {
        let node = shop.operator.connection();
        let onset_ms = node.now_ms() + 50_000;
        let url = prometheus(
            shop.story,
            move || if node.now_ms() < onset_ms { 0.0 } else { 0.3 },
        );

        shop.run(&format!("guardrail prometheus {url}"));
        shop.start_rollout("--stages 10:1h,100 --guardrail errors:max=1%,query=errors");
        shop.wait_until(|| !shop.reductions().is_empty());
        shop.story.wait(50 * SECOND);
        assert!(
            shop.an_incident_says("errors was 0.3"),
            "{}",
            shop.run("decision list")
        );

        assert!(!shop.is_rolled_back());
        shop.assert_decisions_replay();
    });
}

#[test]
fn shared_harm_that_follows_the_share_makes_a_suspect() {
    Shop::play(1, |shop| {
        shop.traffic(failing_at_full_share);
        shop.start_rollout(SHORT);
        let waited = shop.wait_for_rollout(150);
        assert_eq!(waited.exit_code, EXIT_NEEDS_A_PERSON);
        assert_says(&waited.stdout, "is a suspect");
        shop.wait_until(|| shop.an_incident_says("The rollout of f is a suspect"));
        assert!(!shop.is_rolled_back());

        shop.traffic(calm);
        shop.run("rollout resume f");
        shop.wait_until(|| shop.rollout().state() == State::Completed);
    });
}

/// Version 2 fails for the rollout's users. Once they have lost the flag, it fails for this share of everyone.
fn payments(still_failing: f64) -> impl Fn(&mut Application) {
    move |app| {
        app.serve(60, |app, request| {
            let is_broken = request.is_on && (app.is_reached)(request.user);
            let is_unlucky = app.share() == 0.0 && app.happens(still_failing);
            request.failed = app.version == 2 && (is_broken || is_unlucky);
            request.route = "POST /pay";
            request.exception = Some(format!("no tax for order {}", request.user));
        });
    }
}

#[test]
fn an_undo_keeps_other_rules_and_the_incident_says_why() {
    Shop::play(1, |shop| {
        shop.application().is_reached = |user| user % 10 != 0;
        shop.application().others_are_on = true;
        shop.traffic(payments(0.2));
        let webhook = shop.webhook("incident,rollout");
        shop.run(r#"flag on f --for 'tier = "beta"'"#);
        shop.start_rollout("--stages 20:1h,100");
        shop.story.wait(5 * SECOND);

        shop.application().version = 2;
        assert_eq!(shop.wait_for_rollout(60).exit_code, EXIT_ROLLED_BACK);
        assert!(
            shop.run("flag explain f --unit u --attribute tier=beta")
                .starts_with("on ")
        );

        assert!(
            shop.run("flag explain f --unit u --attribute tier=free")
                .starts_with("off ")
        );

        assert!(shop.is_undone());

        shop.wait_until(|| shop.an_incident_says("better, but still beyond its limit"));
        let [incident] = shop.incidents().try_into().unwrap();
        assert_says(&incident.summary, r#""KeyError: no tax for order <*>""#);
        assert_says(&incident.summary, "web started to report version 2");
        assert_says(&incident.summary, "The rollout was undone");
        assert_says(&shop.run("status"), "the rollout of f was undone");
        assert!(!incident.trace_ids.is_empty());
        assert!(
            incident
                .trace_ids
                .iter()
                .all(|id| shop.application().failed_traces.contains(id))
        );

        assert_says(&webhook.summaries("incident.opened")[0], "KeyError");
        assert_says(&shop.run("ask 'why did payment errors rise?'"), "KeyError");
        shop.traffic(payments(0.0));
        shop.wait_until(|| shop.an_incident_says("has recovered"));

        shop.application().version = 3;
        shop.run("trip f --reason panic");
        shop.run("resume f --reason calm");
        assert_eq!(shop.rollout().state(), State::RolledBack);
        shop.run("resume f --reason fixed");
        assert_eq!(
            (shop.rollout().state(), shop.rollout().basis_points),
            (State::Running, 2_000)
        );

        shop.story.wait(3 * SECOND);

        shop.application().version = 4;
        shop.wait_until(|| {
            webhook
                .summaries("rollout.restarted")
                .concat()
                .contains("web now reports version 4")
        });

        shop.run("rollout pause f");
        shop.run("rollout resume f");
        shop.wait_until(|| {
            webhook
                .types()
                .ends_with(&["rollout.paused".into(), "rollout.resumed".into()])
        });
    });
}

#[test]
fn an_undo_is_no_recovery_while_another_rule_serves_the_variant_and_it_fails() {
    Shop::play(1, |shop| {
        shop.application().is_reached = |user| user != 0;
        shop.application().others_are_on = true;
        shop.traffic(|app| {
            app.serve(700, |app, request| {
                request.failed = request.is_on && app.version == 2
            });
            app.serve_among(1, 3, |app, request| request.failed = app.version == 2);
        });

        shop.run(r#"flag on f --for 'tier = "beta"'"#);
        shop.start_rollout("--stages 20:1h,100");
        shop.story.wait(SECOND);

        shop.application().version = 2;
        assert_eq!(shop.wait_for_rollout(60).exit_code, EXIT_ROLLED_BACK);
        shop.wait_until(|| {
            assert!(!shop.an_incident_says("has recovered"));
            shop.an_incident_says("has not recovered")
        });
    });
}

#[test]
fn a_missed_deadline_pages_once() {
    Shop::play(1, |shop| {
        let webhook = shop.webhook("incident");
        shop.traffic(|app| app.serve(2, |_, _| {}));
        shop.start_rollout("--stages 25:2s,100 --deadline 8s");
        assert_eq!(shop.wait_for_rollout(60).exit_code, EXIT_NEEDS_A_PERSON);
        shop.story.wait(40 * SECOND);
        let [page] = webhook.summaries("incident.opened").try_into().unwrap();
        assert_says(&page, "beyond its deadline");
    });
}

#[test]
fn a_slow_tail_is_announced() {
    Shop::play(1, |shop| {
        shop.traffic(|app| {
            app.serve(80, |app, request| {
                request.ms = if request.is_on && app.happens(0.03) {
                    700.0
                } else {
                    100.0
                }
            });
        });
        shop.start_rollout("--stages 50:1h,100");
        shop.wait_until(|| shop.an_incident_says("the p99 of requests"));
    });
}

#[test]
fn a_drift_is_announced_before_it_crosses_its_limit() {
    Shop::play(1, |shop| {
        shop.traffic(|app| app.serve(100, |_, request| request.ms = 200.0));
        shop.start_rollout("--stages 50:1h,100");
        let mut slowdown = -0.02;
        shop.traffic(move |app| {
            slowdown += 0.008;
            app.serve(100, |_, request| {
                request.ms = 200.0 * (1.0 + f64::from(request.is_on) * slowdown)
            });
        });

        shop.wait_until(|| !shop.decisions().is_empty());
        assert_says(&shop.decisions()[0].reason, "will cross its limit");
        assert!(
            shop.guard()
                .trends
                .iter()
                .any(|trend| !trend.forecast.is_empty())
        );
    });
}

#[test]
fn a_step_back_to_nobody_is_no_lack_of_data() {
    Shop::play(1, |shop| {
        shop.traffic(|app| {
            app.serve(60, |app, request| {
                request.failed = app.happens(0.6 * app.share())
            })
        });

        shop.start_rollout("--stages 50:1h,100");
        shop.wait_until(|| {
            shop.rollout()
                .course
                .is_some_and(|course| course.breaches > 0)
        });

        shop.wait_until(|| shop.rollout().course.unwrap().breach.is_none());
        for decision in shop.decisions() {
            assert!(
                !decision.reason.contains("the metric has"),
                "{}",
                decision.reason
            );
        }
    });
}

#[test]
fn a_job_that_first_runs_during_the_watch_and_fails_needs_a_person() {
    Shop::play(1, |shop| {
        shop.traffic(calm);
        shop.start_rollout("--stages 50:6s,100:20s");
        shop.wait_until(|| shop.application().share() == 1.0);
        shop.story.wait(3 * SECOND);
        let mut pending_jobs = 9;
        shop.traffic(move |app| {
            calm(app);
            app.serve(std::mem::take(&mut pending_jobs), |_, request| {
                request.route = "close books";
                request.failed = request.is_on;
            });
        });

        assert_eq!(shop.wait_for_rollout(60).exit_code, EXIT_NEEDS_A_PERSON);
        let statuses: Vec<_> = shop
            .reductions()
            .iter()
            .map(|decision| decision.status())
            .collect();

        assert_eq!(statuses, [decision::Status::Proposed]);
        shop.wait_until(|| shop.an_incident_says("100% of close books failed"));
    });
}

#[test]
fn a_restart_tells_a_new_webhook_of_no_earlier_incident() {
    Story::play(1, |story| {
        let operator = story.operator();
        let webhook = |name: &str, events: &str| {
            let receiver = Receiver::start(story);
            let url = &receiver.url;
            operator.run(&format!(
                "webhook create {name} --url {url}/ --event {events}"
            ));
            receiver
        };
        let break_flag = |flag: &str| {
            operator.run(&format!("flag create {flag}"));
            operator.run(&format!("flag on {flag}"));
            operator.run(&format!("alarm {flag} --source monitor --reason errors"));
            story.wait(10 * SECOND);
        };

        let _chat = webhook("chat", "campaign");
        break_flag("cart");
        operator.run("incident resolve 1 --resolution fixed");
        story.wait(10 * SECOND);

        let pager = webhook("pager", "incident");
        story.restart_after(SECOND);
        story.wait(10 * SECOND);
        break_flag("till");

        // Events arrive in order, so any about the first incident would come before this one.
        story.wait_until(10 * MINUTE, || !pager.types().is_empty());
        assert_says(&pager.summaries("incident.opened")[0], "Incident 2");
        assert!(pager.summaries("incident.resolved").is_empty());
    });
}
