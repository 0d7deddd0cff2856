//! Answers that depend on how many segments, experiments or keys there are, each in a small story of its own.

use axum::http::Request;
use featureops_proto::v1;
use featureops_simulation::story::{HOUR, Person, SECOND, Story};
use serde_json::{Map, Value, json};

use crate::stories::assert_says;

/// Creates flags or segments from one definition. Their keys are the prefix and a number.
fn add(story: &Story, kind: &str, prefix: &str, count: usize, definition: &Value) {
    let entries = (0..count).map(|number| (format!("{prefix}{number:03}"), definition.clone()));
    let mut document = json!({"flags": {}});
    document[kind] = entries.collect::<Map<_, _>>().into();
    let file = story.file("flags.json", document.to_string());
    story.operator().run(&format!("apply {file}"));
    story.wait(2 * SECOND);
}

/// Returns whether the node accepted the request.
fn evaluate(person: &Person<'_>, flag: &str, user: usize) -> bool {
    let team = if user.is_multiple_of(4) {
        "core"
    } else {
        "none"
    };
    let context = json!({"targetingKey": format!("user-{user}"), "team": team, "build": 7});
    let request = v1::EvaluateRequest {
        environment: "production".into(),
        flag: flag.into(),
        context: Some(featureops_values::json::object(
            context.as_object().unwrap().clone(),
        )),
        ..Default::default()
    };
    person.call(request).is_ok()
}

#[test]
fn other_segments_leave_an_excluded_segment_excluded() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create checkout");
        operator.run(r#"segment set staff --clause 'team = "core"'"#);
        story.wait(2 * SECOND);
        operator.run("experiment run checkout --name test --metric buy --exclude-segment staff");
        story.wait(2 * SECOND);
        assert!((0..40).all(|user| evaluate(&operator, "checkout", user)));

        // They sort before `staff`, and every user is in all of them.
        add(
            story,
            "segments",
            "app-",
            101,
            &json!({"clauses": ["build >= 1"]}),
        );
        assert!((40..80).all(|user| evaluate(&operator, "checkout", user)));
        story.skip(2 * HOUR);
        story.wait(10 * SECOND);

        let result = operator.run("experiment analyze test");
        assert_says(&result, "leaves out 20 users of the segment staff");
    });
}

fn switch(rules: &[&str]) -> Value {
    json!({
        "variants": {"on": true, "off": false},
        "defaultVariant": "off",
        "safeVariant": "off",
        "rules": rules,
    })
}

#[test]
fn a_segment_counts_all_flags_that_use_it() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run(r#"segment set staff --clause 'team = "core"'"#);
        add(
            story,
            "flags",
            "f",
            130,
            &switch(&["in-segment(staff) -> on"]),
        );

        let listed = operator.json("segment list");
        let users = listed["segments"][0]["usedByFlags"].as_array().unwrap();
        assert_eq!(users.len(), 130);
        assert_says(&operator.run("segment get staff"), "f129");
        let edit = r#"segment set staff --clause 'team = "x"'"#;
        let review = operator.run(&format!("change submit --reason Move --dry-run -- {edit}"));
        assert_says(&review, "f019, and 110 more");
    });
}

#[test]
fn ask_counts_the_running_experiments_that_it_leaves_out() {
    Story::play(1, |story| {
        let operator = story.operator();
        add(story, "flags", "f", 22, &switch(&[]));
        for number in 0..22 {
            operator.run(&format!("experiment run f{number:03} --metric buy"));
        }

        let ask = |text: &str| {
            let output = operator.attempt(&format!("ask '{text}'"));
            format!("{}{}", output.stdout, output.stderr)
        };
        let answer = ask("which experiments is user u7 in?");
        assert_says(&answer, "leaves out 2 more running experiments");
        assert_says(&ask("how is the test doing?"), "f019-test, and 2 more");
    });
}

#[test]
fn a_review_names_the_estimates_and_timelines_that_it_leaves_out() {
    Story::play(1, |story| {
        let operator = story.operator();
        add(story, "flags", "f", 12, &switch(&[]));
        let mut flags = Map::new();
        for number in 0..12 {
            let key = format!("f{number:03}");
            operator.run(&format!("flag on {key} --at +2d"));
            flags.insert(key, switch(&[r#"plan = "pro" -> on"#]));
        }

        let file = story.file("flags.json", json!({"flags": flags}).to_string());
        let output = operator.attempt(&format!("apply {file} --dry-run"));
        let review = format!("{}{}", output.stdout, output.stderr);
        assert_says(&review, "no room for the impact estimate of f003, f004");
        assert_says(&review, "no room for the timeline of f010, f011.");
    });
}

#[test]
fn an_applied_request_names_the_later_timelines_that_it_leaves_out() {
    Story::play(1, |story| {
        let operator = story.operator();
        add(story, "flags", "f", 12, &switch(&[]));
        let mut request =
            String::from("change submit --id big --reason Sale -- flag on f000 --until +2d");
        for number in 1..12 {
            request += &format!(" + flag on f{number:03}");
        }
        operator.run(&request);
        for number in 1..12 {
            operator.run(&format!("flag off f{number:03} --at +2d"));
        }

        let shown = operator.run("change show big");
        assert_says(&shown, "no room for the timeline of f010, f011.");
    });
}

#[test]
fn other_experiments_leave_a_metric_its_baseline() {
    Story::play(1, |story| {
        let operator = story.operator();
        add(story, "flags", "f", 22, &switch(&[]));
        operator.run("experiment run f000 --metric buy");
        story.wait(2 * SECOND);
        assert!((0..200).all(|user| evaluate(&operator, "f000", user)));
        story.wait(2 * SECOND);
        let purchase = |user: usize| v1::Outcome {
            metric: "buy".into(),
            unit: format!("user-{user}"),
            ..Default::default()
        };
        let purchases = v1::ReportActivityRequest {
            environment: "production".into(),
            batch_id: "5c1f0d3e-1111-4222-8333-123456789abc".into(),
            outcomes: (0..200).step_by(2).map(purchase).collect(),
            ..Default::default()
        };
        operator.call(purchases).unwrap();
        story.wait(2 * SECOND);

        for number in 1..=20 {
            operator.run(&format!("experiment run f{number:03} --metric other"));
        }
        let estimate = operator.run("impact assess f021 --default on --guardrail buy");
        assert_says(&estimate, "--guardrail buy");
        assert!(!estimate.contains("too little data"), "{estimate}");
    });
}

#[test]
fn a_long_list_hides_no_value_from_ask() {
    Story::play(1, |story| {
        let customers = Vec::from_iter((0..300).map(|number| format!("Cust{number}")));
        let list = format!("company in {} -> on", json!(customers));
        add(story, "flags", "beta", 1, &switch(&[list.as_str()]));
        let rules = [r#"company = "Globex" -> on"#, r#"partner = "Globex" -> on"#];
        add(story, "flags", "zed", 1, &switch(&rules));
        let operator = story.operator();
        operator.run("flag create web");

        let output = operator.attempt("ask 'turn on web for globex' --plan-only");
        let answer = format!("{}{}", output.stdout, output.stderr);
        assert_says(&answer, "company = Globex or partner = Globex");
    });
}

#[test]
fn an_incident_counts_the_events_that_it_leaves_out() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create pay");
        operator.run("flag on pay");
        for number in 0..14 {
            operator.run(&format!("incident event deploy service-{number}"));
        }
        let labels = json!({"alertname": "Errors", "environment": "production", "flag": "pay"});
        let alarm = json!({"status": "firing", "alerts": [{"status": "firing", "labels": labels}]});
        let request = Request::post("/v1/alarms").header("content-type", "application/json");
        let request = request.body(alarm.to_string().into_bytes()).unwrap();
        let response = story.block_on(operator.connection().http(request));
        assert_eq!(response.status(), 200);
        story.wait(120 * SECOND);

        // Of 14 deploys, the alert and the flag's change, 12 are shown.
        assert_says(&operator.run("incident show 1"), "left out: 4 more events");
    });
}

#[test]
fn an_incident_counts_the_flags_that_it_did_not_compare() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("telemetry configure --period 1s");
        let split = switch(&["always -> sticky on=50%,off=50%"]);
        add(story, "flags", "x", 34, &split);
        add(story, "flags", "g", 1, &split);
        operator.run("metric set lat --kind event-mean --event lat --direction lower");
        operator.run("guardrail set g000 --metric lat:mean,max=300");
        story.wait(5 * SECOND);

        for second in 0..30 {
            let base = if second > 12 { 900.0 } else { 100.0 };
            let outcome = |user: u32| v1::Outcome {
                metric: "lat".into(),
                unit: format!("user-{user}"),
                value: Some(base + f64::from(user % 20)),
                ..Default::default()
            };
            let batch = v1::ReportActivityRequest {
                environment: "production".into(),
                batch_id: format!("5c1f0d3e-1111-4222-8333-{second:012}"),
                outcomes: (0..150).map(outcome).collect(),
                ..Default::default()
            };
            operator.call(batch).unwrap();
            story.wait(SECOND);
        }
        story.wait(10 * SECOND);

        assert_says(&operator.run("incident show 1"), "left out: 3 more flags");
    });
}
