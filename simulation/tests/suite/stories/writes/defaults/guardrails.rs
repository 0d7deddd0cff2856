//! A guardrail knows which way is better, reads events alike on every route, and takes back only the rollout.

use featureops_proto::v1;
use featureops_simulation::story::{HOUR, MINUTE, SECOND};
use serde_json::{Value, json};

use crate::stories::assert_says;
use crate::stories::matrix::doors::Browser;
use crate::stories::writes::{Caller, PRODUCTION, play, text};

const USERS: usize = 300;
const USAGE: u8 = 2;
const NOT_CONFIRMED: u8 = 4;
/// Everyone has `v2`, and the kill switch gives `v1`.
const ENGINES: &str =
    "--type string --variant v1=old --variant v2=present --variant v3=next --default v2 --safe v1";

#[derive(Debug, Clone, Copy)]
enum Route {
    Api,
    Segment,
}

/// Evaluates the flag for each user, and returns their variants.
fn visit(operator: &Caller<'_>, flag: &str) -> Vec<String> {
    let path = format!("/ofrep/v1/evaluate/flags/{flag}");
    let variant = |user: usize| {
        let context = json!({"targetingKey": format!("user-{user}")});
        let answer = operator.post(&path, &json!({"context": context}));
        text(&answer["variant"]).to_owned()
    };

    let variants = (0..USERS).map(variant).collect();
    operator.story.wait(SECOND);
    variants
}

/// Sends one event for each user, with that user's value.
fn send(operator: &Caller<'_>, route: Route, event: &str, value_of: impl Fn(usize) -> Value) {
    let message = |user: usize| {
        let unit = format!("user-{user}");
        let value = value_of(user);
        match route {
            Route::Api if value.is_null() => json!({"metric": event, "unit": unit}),
            Route::Api => json!({"metric": event, "unit": unit, "value": value}),
            Route::Segment => {
                json!({"type": "track", "event": event, "userId": unit, "properties": {"value": value}})
            }
        }
    };

    let messages: Vec<Value> = (0..USERS).map(message).collect();
    match route {
        Route::Api => {
            let request = json!({"environment": "production", "outcomes": messages});
            operator.api("FactService/ReportOutcomes", &request)
        }
        Route::Segment => operator.post("/v1/batch", &json!({"batch": messages})),
    };
    operator.story.wait(5 * SECOND);
}

#[track_caller]
fn assert_everyone_gets(operator: &Caller<'_>, flag: &str, expected: &str) {
    let variants = visit(operator, flag);
    assert!(
        variants.iter().all(|variant| variant == expected),
        "{variants:?}"
    );
}

#[test]
fn nothing_becomes_a_guardrail_without_a_direction() {
    play(|operator| {
        operator.run_all(&[
            "flag set cart --type string --variant on=Order --variant off=Buy --default off --safe off",
            "metric set buy --kind proportion",
            "metric set crash --kind proportion",
        ]);

        for line in [
            "rollout start cart --guardrail crash",
            "guardrail set cart --metric crash",
            "guardrail defaults --metric crash",
            "experiment run cart --metric buy --guardrail crash",
            "experiment create e --flag cart --arm off --arm on --primary-metric buy --guardrail crash",
            "campaign create cart --primary-metric buy --guardrail crash --idea on --no-generation",
        ] {
            operator.assert_refused(line, "'crash' has no direction");
        }
        operator.assert_refused(
            "experiment run cart --metric buy --guardrail refund",
            "say which way is better",
        );
        operator.assert_refused(
            "guardrail set cart --metric queue.length",
            "has no known direction",
        );
        assert_eq!(operator.variant("cart", &json!({})), "off");

        operator.run_all(&[
            "guardrail set cart --metric server_spans.error --metric queue.length:lower",
            "metric set crash --direction lower",
            "rollout start cart --guardrail crash",
        ]);
    });
}

/// The first guardrail of `cart` reads a metric's events, and lower is better.
#[track_caller]
fn assert_guards_against_more_events(operator: &Caller<'_>) {
    let rule = &operator.json("guardrail get cart")["rules"][0];
    assert_eq!(rule["source"], "OUTCOMES", "{rule}");
    assert_eq!(rule["higherIsBetter"], false, "{rule}");
}

#[test]
fn a_request_in_english_is_asked_for_the_direction() {
    play(|operator| {
        operator.run_all(&["flag create cart", "metric set refund --kind proportion"]);

        let question = "Is more of refund good or bad?";
        operator.assert_ends("ask 'guard cart with refund' --yes", USAGE, question);
        operator.run("ask 'automatically roll back cart if refund rises' --yes");
        assert_guards_against_more_events(operator);
    });
}

#[test]
fn the_console_takes_the_direction_of_a_guardrail() {
    play(|operator| {
        operator.run_all(&["flag create cart", "metric set refund --kind proportion"]);
        let admin = operator.add("ada", "admin");
        let mut browser = Browser::sign_in(operator.story, &admin);
        let page = browser.open("flags/cart/guardrails");
        assert_says(&page, r#"name="better""#);
        assert_says(&page, r#"value="lower""#);

        let refused = browser.submit(&page, "add", &[("metric", "refund")]);
        assert_says(refused.body(), "has no direction");

        browser.submit(&page, "add", &[("metric", "refund"), ("better", "lower")]);
        assert_guards_against_more_events(&admin);
    });
}

#[test]
fn a_guardrail_reads_a_metric_that_the_same_change_defines() {
    play(|operator| {
        operator.run("flag create cart");
        let change = |options: &str| {
            format!(
                "change submit --reason Guard -- metric set crash --kind proportion {options} \
                 + guardrail set cart --metric crash + guardrail defaults --metric crash"
            )
        };

        operator.assert_refused(&change(""), "'crash' has no direction");
        let warnings = operator.warnings(&change("--direction lower"));
        assert!(!warnings.contains("no telemetry carries"), "{warnings}");
        assert_guards_against_more_events(operator);
        assert_says(&operator.run("guardrail defaults"), "crash:lower,outcomes");
    });
}

/// Searches report 1 for a timeout and 0 for a success. Half of those under `v3` time out.
fn assert_timeouts_undo_the_rollout(operator: &Caller<'_>, route: Route) {
    operator.run_all(&[
        &format!("flag set search {ENGINES}"),
        "metric set timeout --kind proportion --direction lower",
        "rollout start search --variant v3 --guardrail timeout --stages 50:1d,100",
    ]);

    let mut minutes: usize = 0;
    while operator.flag("search")["rolloutUndone"] != true {
        assert!(minutes < 10, "{}", operator.run("rollout status search"));
        let variants = visit(operator, "search");
        send(operator, route, "timeout", |user| {
            let one_in = if variants[user] == "v3" { 2 } else { 50 };
            json!(u8::from((user + minutes).is_multiple_of(one_in)))
        });
        operator.story.skip(MINUTE);
        minutes += 1;
    }

    assert_everyone_gets(operator, "search", "v2");
    let inbox = operator.call(v1::GetInboxRequest {}).unwrap().items;
    let names_it = |item: &&v1::inbox::Item| item.summary.ends_with("rollout of search was undone");
    assert_eq!(inbox.iter().filter(names_it).count(), 1, "{inbox:?}");
}

#[test]
fn harm_gives_users_what_they_had_before_the_rollout() {
    play(|operator| assert_timeouts_undo_the_rollout(operator, Route::Api));
}

#[test]
fn a_zero_from_segment_is_a_success_too() {
    play(|operator| assert_timeouts_undo_the_rollout(operator, Route::Segment));
}

#[test]
fn an_alarm_undoes_a_rollout_unless_the_kill_switch_was_chosen() {
    play(|operator| {
        let start_and_alarm = |flag: &str| {
            operator.run_all(&[
                &format!("flag set {flag} {ENGINES}"),
                &format!("rollout start {flag} --variant v3 --by-time --stages 50:1d,100"),
                &format!("alarm {flag} --source monitor --reason Errors"),
            ]);
        };

        start_and_alarm("search");
        assert_everyone_gets(operator, "search", "v2");
        operator.run("ask 'resume search' --yes");
        assert!(visit(operator, "search").contains(&"v3".to_owned()));

        operator.run("guardrail defaults --on-harm trip");
        start_and_alarm("ranking");
        assert_everyone_gets(operator, "ranking", "v1");

        let audit = operator.json("audit list --action guardrail_settings.set");
        assert_says(
            &audit.to_string(),
            "now a rollback turns on the kill switch",
        );
    });
}

#[test]
fn an_alarm_after_the_completion_gives_users_what_they_had_before() {
    play(|operator| {
        let complete = |flag: &str, options: &str| {
            operator.run_all(&[
                &format!("flag set {flag} {ENGINES}"),
                &format!("rollout start {flag} --variant v3 --by-time --stages 50,100 {options}"),
                &format!("rollout advance {flag}"),
                &format!("rollout advance {flag}"),
            ]);
            let rollout = operator.json(&format!("rollout status {flag}"));
            assert_eq!(rollout["state"], "COMPLETED");
        };
        let alarm = |flag: &str| format!("alarm {flag} --source monitor --reason Errors");

        complete("search", "");
        operator.story.skip(48 * HOUR);
        let dry_run = format!("{} --dry-run", alarm("search"));
        assert_says(&operator.run(&dry_run), "would undo the rollout");
        assert_says(&operator.run(&alarm("search")), "undid the rollout");
        assert_everyone_gets(operator, "search", "v2");

        complete("ranking", "--on-harm trip");
        operator.run(&alarm("ranking"));
        assert_everyone_gets(operator, "ranking", "v1");
    });
}

#[test]
fn an_event_without_a_value_adds_nothing_to_a_mean() {
    play(|operator| {
        operator.run_all(&[
            "flag create cart",
            "metric set spend --kind mean",
            "experiment run cart --metric spend",
        ]);
        operator.story.wait(2 * SECOND);

        visit(operator, "cart");
        send(operator, Route::Api, "spend", |_| json!(10));
        send(operator, Route::Api, "spend", |_| Value::Null);

        let name = format!("{PRODUCTION}/experiments/cart-test");
        let status = operator.call(v1::GetExperimentStatusRequest { name });
        let arms = status.unwrap().arms;
        assert_eq!(arms.len(), 2);
        for arm in &arms {
            assert!((arm.metrics[0].mean - 10.0).abs() < 1e-6, "{arm:?}");
        }
    });
}

#[test]
fn a_definition_resets_nothing_that_it_does_not_name() {
    play(|operator| {
        operator.run_all(&[
            "flag create cart",
            "metric set wait --kind mean --event page --direction lower --cap 30",
        ]);
        let metric = || operator.json("metric get wait");
        let stored = metric();

        let redefine = "metric set wait --kind mean --event screen";
        operator.assert_ends(redefine, NOT_CONFIRMED, "resets its cap");
        assert_eq!(metric(), stored);
        operator.run(&format!("{redefine} --update"));
        assert_eq!(metric()["cap"], 30.0);

        operator.run(&format!("{redefine} --yes"));
        assert!(metric()["cap"].is_null());
        assert_eq!(metric()["direction"], "LOWER_IS_BETTER");

        operator.run("guardrail set cart --metric wait:limit=9%,hold-only");
        let rule = || operator.json("guardrail get cart")["rules"][0].clone();
        let tighten = "guardrail set cart --metric wait:limit=7%";
        let refused = operator.attempt(tighten);
        assert_eq!(refused.exit_code, NOT_CONFIRMED, "{refused:?}");
        assert_says(&refused.stderr, "hold-only");
        assert_eq!(rule()["limitBasisPoints"], 900);

        operator.run(&format!("{tighten} --update"));
        assert_eq!(rule()["holdOnly"], true);
        operator.run(&format!("{tighten} --yes"));
        assert_ne!(rule()["holdOnly"], true);
        assert_eq!(rule()["limitBasisPoints"], 700);
    });
}
