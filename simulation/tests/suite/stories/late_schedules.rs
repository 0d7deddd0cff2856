//! Schedules that a stopped node or a freeze has held up, or that follow a scheduled switch-off.

use axum::http::Request;
use featureops_proto::{timestamp, v1};
use featureops_simulation::story::{DAY, HOUR, MINUTE, Person, Story};
use serde_json::{Value, json};

use super::matrix::doors::mcp;
use super::{assert_says, users_with};

const USERS: usize = 20;
const BEHIND: &str = "more than 7 days behind";

fn create_turned_on(operator: &Person<'_>, flag: &str) {
    operator.run(&format!("flag create {flag}"));
    operator.run(&format!("flag on {flag}"));
}

fn inbox_of(operator: &Person<'_>) -> Vec<v1::inbox::Item> {
    operator.call(v1::GetInboxRequest {}).unwrap().items
}

#[test]
fn a_change_whose_end_passed_while_the_node_was_down_never_starts() {
    Story::play(1, |story| {
        let operator = story.operator();
        create_turned_on(&operator, "search");
        operator.run("flag off search --at +1h --until +2h");
        operator.run("flag create sale");
        operator.run("flag on sale --share 10% --at +1h --until +3h");
        operator.run("flag on sale --share 50% --at +2h");

        story.restart_after(5 * HOUR);
        story.wait(MINUTE);
        assert_eq!(users_with(&operator, "search", USERS), USERS);
        assert_eq!(users_with(&operator, "sale", USERS), 0);
        assert_says(&operator.run("schedule list"), "nothing is scheduled");

        let finished =
            |flag: &str| operator.run(&format!("schedule list --finished --flag {flag}"));
        assert_says(&finished("search"), "could not start before its end");
        assert_says(&finished("sale"), "ran while this one waited");
    });
}

#[test]
fn a_switch_off_runs_in_a_freeze_and_its_end_waits() {
    Story::play(1, |story| {
        let operator = story.operator();
        create_turned_on(&operator, "search");
        operator.run("flag off search --at +1h --until +2h");
        operator.run("freeze add --for 4h --reason Holidays");

        story.skip(HOUR + MINUTE);
        assert_eq!(users_with(&operator, "search", USERS), 0);
        story.skip(2 * HOUR);
        assert_eq!(users_with(&operator, "search", USERS), 0);
        story.skip(HOUR);
        assert_eq!(users_with(&operator, "search", USERS), USERS);
    });
}

#[test]
fn a_late_switch_off_delays_neither_its_end_nor_the_next_launch() {
    Story::play(1, |story| {
        let operator = story.operator();
        create_turned_on(&operator, "search");
        operator.run("flag off search --at +1h --until +6h");
        create_turned_on(&operator, "news");
        operator.run("flag off news --at +1h");
        operator.run("flag on news --at +6h");
        let served = || ["search", "news"].map(|flag| users_with(&operator, flag, USERS));

        story.restart_after(5 * HOUR);
        story.wait(MINUTE);
        assert_eq!(served(), [0, 0]);
        story.skip(HOUR);
        assert_eq!(served(), [USERS, USERS]);
    });
}

#[test]
fn a_launch_cannot_finish_only_if_a_person_turned_its_flag_off() {
    Story::play(1, |story| {
        let operator = story.operator();
        create_turned_on(&operator, "news");
        operator.run("flag off news --at +1h");
        operator.run("flag on news --at +3h");
        story.skip(2 * HOUR);
        assert_eq!(inbox_of(&operator), []);
        story.skip(2 * HOUR);
        assert_eq!(users_with(&operator, "news", USERS), USERS);

        operator.run("flag create sale");
        operator.run("flag on sale --at +1h");
        operator.run("flag set sale --update --off");
        assert_eq!(inbox_of(&operator)[0].reason, "no_users");
    });
}

#[test]
fn cluster_time_that_is_behind_is_named_where_times_matter() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create sale");
        assert_eq!(operator.attempt("status").stderr, "");

        story.restart_after(9 * DAY);
        story.wait(MINUTE);
        for line in [
            "status",
            "flag on sale --until +1h",
            "schedule create sale --at +2h --description later",
        ] {
            assert_says(&operator.attempt(line).stderr, BEHIND);
        }
    });
}

fn confirm_date(story: &Story, admin: &Person<'_>) {
    let now = timestamp(story.now_ms()).to_string();
    admin.run(&format!("clock confirm {}", &now[..10]));
    story.wait(MINUTE);
}

#[test]
fn the_console_and_ask_warn_until_cluster_time_is_confirmed() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create coupons");
        let console_warns = || {
            let request = Request::get("/console/flags").body(Vec::new()).unwrap();
            let page = story.block_on(operator.connection().http(request));
            assert_eq!(page.status(), 200);
            page.body().contains(BEHIND)
        };
        let ask_warns = |text: &str| {
            let request = v1::AskRequest {
                parent: "environments/production".to_owned(),
                text: text.to_owned(),
                ..Default::default()
            };
            let answer = operator.call(request).unwrap();
            assert!(answer.plan.is_some(), "{answer:?}");
            answer.notes.iter().any(|note| note.contains(BEHIND))
        };
        let later = "turn on coupons tomorrow at 23:00";
        assert!(!console_warns());
        assert!(!ask_warns(later));

        story.restart_after(12 * DAY);
        story.wait(MINUTE);
        assert!(console_warns());
        assert!(ask_warns(later));
        assert!(!ask_warns("turn on coupons"));

        confirm_date(story, &operator);
        assert!(!console_warns());
        assert!(!ask_warns(later));
    });
}

#[test]
fn an_agents_timed_change_warns_until_cluster_time_is_confirmed() {
    Story::play(1, |story| {
        story.operator().run("flag create coupons");
        story.restart_after(12 * DAY);
        story.wait(MINUTE);

        let admin = story.operator().invite("root", "--role admin");
        let address = mcp::start_server(story, &admin);
        let warns = |arguments: &Value| {
            let result = mcp::call_tool(story, &admin, &address, "propose_change", arguments);
            assert_ne!(result["isError"], true, "{result}");
            result.to_string().contains(BEHIND)
        };
        let lasting = json!({"operation": "edit_flag", "name": "coupons", "turn_on": {}});
        let mut ending = lasting.clone();
        ending["end_time"] = json!(timestamp(story.now_ms() + 3_600_000).to_string());
        let timed = json!({"operations": [ending]});

        assert!(warns(&timed));
        assert!(warns(&json!({"text": "turn on coupons tomorrow at 23:00"})));
        assert!(!warns(&json!({"operations": [lasting]})));

        confirm_date(story, &admin);
        assert!(!warns(&timed));
    });
}

#[test]
fn a_freeze_that_is_already_over_gets_a_warning() {
    Story::play(1, |story| {
        let operator = story.operator();
        let add = |from: &str| {
            let line = format!("freeze add --from {from} --for 3d --reason Holidays");
            operator.attempt(&line).stderr
        };
        assert_says(&add("2025-12-24"), "holds nothing");
        assert_eq!(add("2026-12-24"), "");
    });
}
