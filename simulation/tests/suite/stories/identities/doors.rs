//! Ids name the same users in loaded exposures, late exposures and files as in evaluations.

use axum::http::Request;
use featureops_proto::{timestamp, v1};
use featureops_simulation::story::{DAY, MINUTE, SECOND, Story};
use serde_json::json;

use super::shop::track;
use crate::stories::assert_says;

fn play(steps: fn(&Story)) {
    Story::play(1, |story| {
        story.operator().run("metric set order --kind count");
        story.wait(MINUTE);
        steps(story);
    });
}

fn event(name: &str, unit: &str, device: Option<&str>) -> v1::Outcome {
    let link = device.map(|device| ("anonymousId".to_owned(), device.into()));
    v1::Outcome {
        metric: name.to_owned(),
        unit: unit.to_owned(),
        attributes: link.into_iter().collect(),
        ..Default::default()
    }
}

fn sign_in(story: &Story, user: &str, device: &str) {
    track(story, vec![event("signed-in", user, Some(device))]);
}

fn order(story: &Story, unit: &str) {
    track(story, vec![event("order", unit, None)]);
}

/// The users and the orders of `off` and of `on`.
fn counts(story: &Story) -> Vec<(u64, u64)> {
    let answer = story.operator().json("experiment query test");
    let count = |row: &serde_json::Value| {
        let [users, mean] = ["users", "mean"].map(|name| row[name].as_f64().unwrap_or(0.0));
        (users as u64, (users * mean).round() as u64)
    };
    let rows = answer["rows"].as_array().unwrap();
    rows.iter().map(count).collect()
}

/// Replaces all exposures. A row has a device, a user, a variant, and its seconds after `start_ms`.
fn load_exposures(story: &Story, start_ms: i64, rows: &[(&str, &str, &str, i64)]) {
    let mut text = String::from("anonymous_id,user_id,variant,time\n");
    for (device, user, variant, second) in rows {
        let time = timestamp(start_ms + second * 1_000);
        text += &format!("{device},{user},{variant},{time}\n");
    }

    let file = story.file("exposures.csv", text);
    let start = timestamp(start_ms / 1_000 * 1_000);
    story.operator().run(&format!(
        "exposure load {file} --experiment test --metric order --replace --from {start} --until now"
    ));
}

#[test]
fn sign_ins_reach_an_experiment_that_another_system_assigned() {
    play(|story| {
        sign_in(story, "ada", "laptop");
        story.skip(20 * DAY);
        let rows = [("laptop", "", "off", 0), ("phone", "", "on", 0)];
        load_exposures(story, story.now_ms() - 30_000, &rows);
        sign_in(story, "bob", "phone");
        sign_in(story, "bob", "tablet");
        for unit in ["ada", "bob", "tablet", "stranger"] {
            order(story, unit);
        }
        assert_eq!(counts(story), [(1, 1), (1, 2)]);
    });
}

#[test]
fn the_earliest_loaded_exposure_links_a_user_until_it_is_replaced() {
    play(|story| {
        let start_ms = story.now_ms() - 30_000;
        let mut rows = [
            ("laptop", "ada", "off", 0),
            ("phone", "ada", "on", 10),
            ("tablet", "", "on", 20),
        ];
        load_exposures(story, start_ms, &rows);
        order(story, "ada");
        assert_eq!(counts(story), [(1, 1), (2, 0)]);

        rows[0].1 = "";
        load_exposures(story, start_ms, &rows);
        assert_eq!(counts(story), [(1, 0), (2, 1)]);

        rows[1].1 = "";
        load_exposures(story, start_ms, &rows);
        assert_eq!(counts(story), [(1, 0), (2, 0)]);
    });
}

fn start_test(story: &Story) {
    story.operator().run("flag create cart");
    story
        .operator()
        .run("experiment run cart --name test --metric order");
    story.wait(2 * SECOND);
}

fn send_exposures(story: &Story, table: String) {
    let file = story.file("exposures.csv", table);
    story
        .operator()
        .run(&format!("exposure send --file {file} --experiment test"));
}

#[test]
fn a_load_does_not_bring_back_an_erased_account() {
    play(|story| {
        let operator = story.operator();
        operator.run("flag create billing");
        operator.run("experiment run billing --metric order --randomize-by accountId");
        start_test(story);
        send_exposures(story, "unit,variant\nada,off\nbob,on\n".to_owned());
        story.wait(2 * SECOND);

        let time = timestamp(story.now_ms());
        let table = format!("id,user_id,account_id,time\n1,ada,acme,{time}\n2,bob,bolt,{time}\n");
        let file = story.file("orders.csv", table);
        story.wait(2 * SECOND);
        operator.run("unit erase --attribute accountId --key acme");

        let start = timestamp(story.now_ms() / 1_000 * 1_000 - 30_000);
        for options in [
            String::new(),
            format!("--replace --from {start} --until now"),
        ] {
            let loaded = operator.json(&format!("event load {file} --event order {options}"));
            assert_eq!(loaded["erased"], 1);
            assert_eq!(counts(story), [(1, 0), (1, 1)]);
        }
    });
}

#[test]
fn an_id_that_a_data_frame_wrote_with_a_fraction_names_its_user() {
    play(|story| {
        let operator = story.operator();
        start_test(story);
        send_exposures(story, "unit,variant\n1,off\n2,on\n3.0,on\n".to_owned());
        story.wait(2 * SECOND);

        let file = story.file("orders.csv", "unit,metric\n1.0,order\n3,order\n");
        operator.run(&format!("outcome send --file {file}"));
        let request = Request::post("http://127.0.0.1:7400/v1/track")
            .header("content-type", "application/json")
            .body(br#"{"event": "order", "userId": 2.0}"#.to_vec())
            .unwrap();
        let connection = operator.connection();
        assert!(
            story
                .block_on(connection.http(request))
                .status()
                .is_success()
        );
        assert_eq!(counts(story), [(1, 1), (2, 2)]);

        let file = story.file("requests.csv", "user_id\n2.0\n");
        operator.run(&format!("unit erase --file {file}"));
        assert_eq!(counts(story), [(1, 1), (1, 1)]);
    });
}

#[test]
fn exposures_that_arrive_after_the_stop_follow_sign_ins() {
    play(|story| {
        start_test(story);
        let [first, second, bought] =
            [0, 2, 4].map(|after| timestamp(story.now_ms() + after * 1_000));
        story.wait(10 * SECOND);
        story.operator().run("experiment stop test");

        let rows = format!("laptop,off,{first},\nphone,on,{first},\nada,off,{second},laptop\n");
        send_exposures(
            story,
            format!("unit,variant,event_time,attribute.anonymousId\n{rows}"),
        );
        sign_in(story, "bob", "phone");
        let orders = ["ada", "bob"].map(|user| v1::Outcome {
            event_time: Some(bought),
            ..event("order", user, None)
        });
        track(story, orders.into());
        assert_eq!(counts(story), [(1, 1), (1, 1)]);
    });
}

#[test]
fn a_long_numeric_id_names_its_account_at_every_door() {
    play(|story| {
        let operator = story.operator();
        operator.run("flag create cart");
        operator.run("experiment run cart --name test --metric order --randomize-by accountId");
        story.wait(2 * SECOND);
        let first = 7_100_200_300_400_500_601_u64;
        let second = 7_100_200_300_400_500_602_u64;
        let rows = format!("ada,off,{first}\nbob,on,{second}\n");
        send_exposures(story, format!("unit,variant,attribute.accountId\n{rows}"));
        story.wait(2 * SECOND);

        let time = timestamp(story.now_ms()).to_string();
        story.wait(2 * SECOND);
        let row = json!({"id": 1, "user_id": "clerk", "account_id": first, "time": time});
        let file = story.file("orders.jsonl", format!("{row}\n"));
        operator.run(&format!("event load {file} --event order"));

        let account = json!({"accountId": second});
        let message = json!({"event": "order", "userId": "billing", "properties": account});
        let outcome = json!({"metric": "order", "unit": "support", "attributes": account});
        let batch = json!({"environment": "production", "outcomes": [outcome]});
        for (path, body) in [
            ("v1/track", message),
            ("featureops.v1.FactService/ReportOutcomes", batch),
        ] {
            let request = Request::post(format!("http://127.0.0.1:7400/{path}"))
                .header("content-type", "application/json")
                .body(body.to_string().into_bytes())
                .unwrap();
            let connection = operator.connection();
            let response = story.block_on(connection.http(request));
            assert!(response.status().is_success(), "{path}");
        }
        assert_eq!(counts(story), [(1, 1), (1, 2)]);
    });
}

/// Reports what a provider served in process at `read_ms`: `off` to one user and `on` to another.
fn report_reads(story: &Story, users: [&str; 2], read_ms: i64) {
    let read = |(user, variant): (&str, &str)| v1::LocalEvaluation {
        flag: "cart".into(),
        variant: variant.into(),
        context: Some(prost_types::Struct {
            fields: [("targetingKey".to_owned(), user.into())].into(),
        }),
        event_time: Some(timestamp(read_ms)),
        ..Default::default()
    };
    let request = v1::ReportActivityRequest {
        environment: "production".into(),
        batch_id: format!("queued-reads-of-{read_ms}"),
        evaluations: users.into_iter().zip(["off", "on"]).map(read).collect(),
        ..Default::default()
    };
    story.operator().call(request).unwrap();
}

/// `later_orders` is how many of the one order after the command count.
fn only_earlier_reads_count(story: &Story, command: &str, later_orders: u64) {
    start_test(story);
    let read_ms = story.now_ms();
    story.wait(5 * SECOND);
    story.operator().run(command);
    story.wait(5 * SECOND);

    report_reads(story, ["ada", "bob"], read_ms);
    report_reads(story, ["cy", "dee"], story.now_ms());
    order(story, "bob");
    assert_eq!(counts(story), [(1, 0), (1, later_orders)], "{command}");
}

#[test]
fn queued_reads_count_after_a_close_or_a_switch() {
    play(|story| only_earlier_reads_count(story, "experiment close test", 1));
    play(|story| only_earlier_reads_count(story, "flag off cart", 0));
}

#[test]
fn a_read_from_before_the_start_enrolls_nobody() {
    play(|story| {
        let read_ms = story.now_ms();
        story.wait(5 * SECOND);
        start_test(story);
        report_reads(story, ["ada", "bob"], read_ms);
        report_reads(story, ["cy", "dee"], story.now_ms());
        assert_eq!(counts(story), [(1, 0), (1, 0)]);
    });
}

#[test]
fn a_waiting_event_counts_for_each_of_its_accounts() {
    play(|story| {
        let operator = story.operator();
        let tests = [("billing", "accountId"), ("chat", "teamId")];
        for (key, attribute) in tests {
            operator.run(&format!("flag create {key}"));
            operator.run(&format!(
                "experiment run {key} --name {key} --metric order --randomize-by {attribute}"
            ));
        }
        story.wait(2 * SECOND);
        let time = timestamp(story.now_ms());
        story.wait(2 * SECOND);

        let columns = "attribute.accountId,attribute.teamId";
        let orders = format!("unit,metric,{columns}\nada,order,acme,sales\n");
        let file = story.file("orders.csv", orders);
        operator.run(&format!("outcome send --file {file}"));
        let exposures = format!("unit,variant,event_time,{columns}\nada,on,{time},acme,sales\n");
        let file = story.file("exposures.csv", exposures);
        for (key, _) in tests {
            operator.run(&format!("exposure send --file {file} --experiment {key}"));
            let status = operator.json(&format!("experiment status {key}"));
            // The exposure and the order.
            assert_eq!(status["verdicts"]["COUNTED"], "2", "{key}");
        }
    });
}

#[test]
fn an_event_from_the_future_can_be_corrected_under_its_id() {
    play(|story| {
        start_test(story);
        send_exposures(story, "unit,variant\nada,off\nbob,on\n".to_owned());
        story.wait(2 * SECOND);
        for ahead_ms in [7_200_000, 0, 0] {
            let order = v1::Outcome {
                id: "order-1".into(),
                event_time: Some(timestamp(story.now_ms() + ahead_ms)),
                ..event("order", "bob", None)
            };
            track(story, vec![order]);
        }
        assert_eq!(counts(story), [(1, 0), (1, 1)]);
    });
}

#[test]
fn a_user_counts_for_the_loaded_device_that_entered_first() {
    play(|story| {
        let rows = [("laptop", "", "off", 0), ("phone", "", "on", 10)];
        load_exposures(story, story.now_ms() - 30_000, &rows);
        sign_in(story, "ada", "phone");
        story.wait(2 * SECOND);
        sign_in(story, "ada", "laptop");
        order(story, "ada");
        assert_eq!(counts(story), [(1, 1), (1, 0)]);
    });
}

#[test]
fn loaded_rows_link_a_user_to_the_device_that_entered_first() {
    play(|story| {
        let start = timestamp(story.now_ms() / 1_000 * 1_000);
        start_test(story);
        for row in ["laptop,off", "phone,on"] {
            send_exposures(story, format!("unit,variant\n{row}\n"));
            story.wait(5 * SECOND);
        }

        let mut table = String::from("id,user_id,anonymous_id,time\n");
        for (id, device) in ["phone", "laptop", ""].into_iter().enumerate() {
            table += &format!("{id},ada,{device},{}\n", timestamp(story.now_ms()));
            story.wait(2 * SECOND);
        }
        let file = story.file("orders.csv", table);
        story.operator().run(&format!(
            "event load {file} --event order --replace --from {start} --until now"
        ));
        assert_eq!(counts(story), [(1, 2), (1, 1)]);
    });
}

#[test]
fn queued_reads_count_after_a_prerequisite_is_turned_off() {
    play(|story| {
        for command in [
            "flag create parent",
            "flag on parent",
            "flag create cart",
            "flag set cart --update --prerequisite parent=on",
            "experiment run cart --name test --metric order",
        ] {
            story.operator().run(command);
        }
        story.wait(2 * SECOND);
        let read_ms = story.now_ms();
        story.wait(5 * SECOND);
        story.operator().run("flag off parent");
        story.wait(5 * SECOND);

        report_reads(story, ["ada", "bob"], read_ms);
        report_reads(story, ["cy", "dee"], story.now_ms());
        assert_eq!(counts(story), [(1, 0), (1, 0)]);
    });
}

#[test]
fn a_read_from_while_the_flag_was_off_enrolls_nobody() {
    play(|story| {
        start_test(story);
        story.operator().run("flag off cart");
        story.wait(2 * SECOND);
        let read_ms = story.now_ms();
        story.wait(5 * SECOND);
        story.operator().run("flag on cart --restore");
        story.wait(2 * SECOND);

        report_reads(story, ["ada", "bob"], read_ms);
        report_reads(story, ["cy", "dee"], story.now_ms());
        assert_eq!(counts(story), [(1, 0), (1, 0)]);
    });
}

#[test]
fn queued_reads_that_a_new_rule_overtakes_are_counted() {
    play(|story| {
        start_test(story);
        let operator = story.operator();
        let read_ms = story.now_ms();
        story.wait(5 * SECOND);
        operator
            .run(r#"flag set cart --update --rule 'targetingKey in ["ada", "bob"] -> on' --yes"#);
        story.wait(5 * SECOND);

        report_reads(story, ["ada", "bob"], read_ms);
        report_reads(story, ["ada", "bob"], story.now_ms());
        let status = operator.json("experiment status test").to_string();
        assert_says(&status, "2 queued reads arrived after a new rule");
    });
}

#[test]
fn a_load_says_when_its_links_are_sign_ins() {
    play(|story| {
        let time = timestamp(story.now_ms() - 30_000);
        let table =
            format!("anonymous_id,user_id,variant,time\nlaptop,ada,off,{time}\nphone,,on,{time}\n");
        let file = story.file("exposures.csv", table);
        let warnings = |options: &str| {
            let load = format!("exposure load {file} --experiment test --metric order {options}");
            story.operator().json(&load)["warnings"].to_string()
        };
        assert_says(&warnings(""), "no later load takes back (1 row here)");

        let start = timestamp(story.now_ms() / 1_000 * 1_000 - 60_000);
        let replaced = warnings(&format!("--replace --from {start} --until now"));
        assert!(!replaced.contains("no later load"), "{replaced}");
    });
}

#[test]
fn a_load_of_events_says_when_its_links_are_sign_ins() {
    play(|story| {
        let time = timestamp(story.now_ms() - 30_000);
        let table = format!(
            "id,anonymous_id,user_id,time\n1,laptop,ada,{time}\n2,phone,,{time}\n3,,bob,{time}\n"
        );
        let file = story.file("orders.csv", table);
        let warnings = |options: &str| {
            let load = format!("event load {file} --event order {options}");
            story.operator().json(&load)["warnings"].to_string()
        };
        assert_says(&warnings(""), "no later load takes back (1 row here)");

        let start = timestamp(story.now_ms() / 1_000 * 1_000 - 60_000);
        let replaced = warnings(&format!("--replace --from {start} --until now"));
        assert!(!replaced.contains("no later load"), "{replaced}");
    });
}
