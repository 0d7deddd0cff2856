//! A token that is limited to some flags neither sees nor binds others.
//!
//! The reads are generated from the API's descriptors, the console's links and the MCP server's tools, so a new one is tried too.

use std::collections::{BTreeSet, VecDeque};

use axum::http::{Request, Response};
use featureops_core::access::rules;
use featureops_proto::v1;
use featureops_simulation::story::{HOUR, MINUTE, Person, Story};
use prost::Message as _;
use prost_types::{DescriptorProto, FieldMask, FileDescriptorSet};
use serde_json::{Map, Value, json};
use tonic::Code;

use crate::stories::matrix::doors::browser::tags;
use crate::stories::matrix::doors::{Browser, mcp};
use crate::stories::{assert_says, users_with};

const PARENT: &str = "environments/production";
/// Other flags start with the first word, and their experiments with the second. Both sort before the token's own.
const PLANTED: [&str; 2] = ["aardvark", "alpaca"];
const LIMITED: &str = "--role edit --role operate --role evaluate --flags cart";
const MAX_PAGES: usize = 150;

/// Ties other flags to the token's own, and to everything that flags share.
const COMPANY: &[&str] = &[
    "flag create cart",
    "flag on cart",
    "flag create cart-menu",
    "flag create cart-title",
    "flag create aardvark",
    "flag create aardvark-2",
    "flag create aardvark-3",
    "flag create aardvark-4",
    r#"segment set beta --clause 'plan = "pro"'"#,
    "flag on aardvark --for 'in-segment(beta)'",
    "flag set aardvark --update --prerequisite cart=on --description alpaca",
    "holdout set quarter --share 5% --everywhere true",
    "layer set funnel --description Shared",
    "experiment run aardvark-2 --metric buy --name alpaca --share 20%",
    "experiment create alpaca-2 --flag aardvark-3 --arm off --arm on --primary-metric buy --layer funnel --layer-share 60%",
    "experiment start alpaca-2",
    "experiment create next --flag cart-menu --arm off --arm on --primary-metric buy --layer funnel --layer-share 60%",
    "experiment run cart-title --metric buy --name title",
    "flag on aardvark-4 --at +2d",
    "change submit --id close --request-approval --reason Closing -- flag off cart",
    "change submit --id other --request-approval --reason Closing -- flag off aardvark",
    "flag create cart-sale",
    "flag create aardvark-5",
    r#"change submit --id joint --reason Sale --at +2d -- flag on cart-sale + flag on aardvark-5 --for 'plan = "alpaca"'"#,
    "change submit --id edits --reason Sale --at +3d -- flag set cart-sale --update --description Sale + flag set aardvark-5 --update --description alpaca",
    "trip aardvark-5 --reason Errors",
    "team set shop --member tuner",
    "team assign shop --flag aardvark",
];

/// What a request may name, below the environment.
const RESOURCES: &[&str] = &[
    "flags/cart",
    "flags/aardvark",
    "guards/cart",
    "rollouts/cart",
    "segments/beta",
    "layers/funnel",
    "holdouts/quarter",
    "metrics/buy",
    "experiments/next",
    "experiments/title",
    "experiments/alpaca",
    "changes/close",
    "changes/other",
    "changes/joint",
    "flags/cart-sale",
    "decisions/1",
];

/// Plays a story in that company, with its admin and the holder of the limited token.
fn play(steps: impl FnOnce(&Story, &Person<'_>, &Person<'_>) + Send) {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let tuner = admin.invite("tuner", LIMITED);
        for line in COMPANY {
            admin.confirming().run(line);
        }
        steps(story, &admin, &tuner);
    });
}

/// Describes the leak, if the answer has a planted word that the question lacks. A page token holds a key in hexadecimal.
fn leak(question: &str, answer: &str) -> Option<String> {
    let answer = answer.to_lowercase();
    let is_leaked = |word: &&str| {
        let encoded = Vec::from_iter(word.bytes().map(|byte| format!("{byte:02x}"))).concat();
        !question.contains(*word) && (answer.contains(*word) || answer.contains(&encoded))
    };
    let word = PLANTED.into_iter().find(is_leaked)?;
    Some(format!("{question} shows {word}: {answer:.2000}"))
}

/// Every read of the API, as its path and the type of its request.
fn reads() -> Vec<(String, DescriptorProto)> {
    let descriptors = FileDescriptorSet::decode(featureops_proto::COMPACT_DESCRIPTORS).unwrap();
    let mut files = descriptors.file;
    files.retain(|file| file.package() == "featureops.v1");

    let mut reads = Vec::new();
    for service in files.iter().flat_map(|file| &file.service) {
        for method in &service.method {
            let path = format!("/featureops.v1.{}/{}", service.name(), method.name());

            // These never end. Each repeats what another method answers, or is closed to the token.
            let is_endless = method.client_streaming()
                || method.name().starts_with("Watch")
                || method.name().starts_with("Tail");
            if is_endless || rules::of(&path).unwrap().kind() != rules::Kind::Read {
                continue;
            }

            let name = method.input_type().rsplit('.').next().unwrap();
            let mut messages = files.iter().flat_map(|file| &file.message_type);
            let input = messages.find(|message| message.name() == name).unwrap();
            reads.push((path, input.clone()));
        }
    }
    reads
}

/// Every combination of the values that are known for a request's fields.
fn requests(input: &DescriptorProto) -> Vec<Value> {
    let mut requests = vec![Map::new()];
    for field in &input.field {
        let (key, values) = match field.name() {
            "name" => {
                let names = RESOURCES.iter().map(|path| format!("{PARENT}/{path}"));
                ("name", names.map(Value::from).collect())
            }
            "parent" => ("parent", vec![json!(PARENT)]),
            "environment" => ("environment", vec![json!("production")]),
            "flag" => ("flag", vec![json!(""), json!("cart"), json!("aardvark")]),
            "page_size" => ("pageSize", vec![json!(0), json!(1)]),
            _ => continue,
        };

        let mut extended = Vec::new();
        for request in &requests {
            for value in &values {
                let mut request = request.clone();
                request.insert(key.to_owned(), value.clone());
                extended.push(request);
            }
        }
        requests = extended;
    }
    requests.into_iter().map(Value::Object).collect()
}

fn post(story: &Story, person: &Person<'_>, path: &str, body: &Value) -> Response<String> {
    let request = Request::post(path)
        .header("content-type", "application/json")
        .body(body.to_string().into_bytes())
        .unwrap();
    story.block_on(person.connection().http(request))
}

#[test]
fn no_read_of_the_api_names_another_flag() {
    play(|story, admin, tuner| {
        let mut leaks = Vec::new();
        let mut answering = BTreeSet::new();
        for (path, input) in reads() {
            for request in requests(&input) {
                let response = post(story, tuner, &path, &request);
                leaks.extend(leak(&format!("{path} {request}"), response.body()));
                if response.status().is_success() {
                    answering.insert(path.clone());
                }
            }
        }
        assert!(leaks.is_empty(), "{leaks:#?}");
        assert!(answering.len() >= 40, "{answering:#?}");

        // The names are there to be found.
        for (method, resource) in [
            ("SegmentService/GetSegment", "segments/beta"),
            ("LayerService/GetLayer", "layers/funnel"),
            ("LayerService/GetHoldout", "holdouts/quarter"),
            ("FlagService/GetFlag", "flags/cart"),
            ("ChangeService/GetChange", "changes/close"),
        ] {
            let path = format!("/featureops.v1.{method}");
            let request = json!({"name": format!("{PARENT}/{resource}")});
            let response = post(story, admin, &path, &request);
            assert!(leak(method, response.body()).is_some(), "{method}");
            assert!(answering.contains(&path), "{method}");
        }

        let teams = tuner.call(v1::ListTeamsRequest {}).unwrap().teams;
        assert_eq!(teams[0].flags, 0);

        // This layer is named after its experiment.
        let private = || v1::GetLayerRequest {
            name: format!("{PARENT}/layers/alpaca"),
        };
        admin.call(private()).unwrap();
        assert_eq!(tuner.call(private()).unwrap_err().code(), Code::NotFound);
    });
}

#[test]
fn no_page_of_the_console_names_another_flag() {
    play(|story, _, tuner| {
        let mut browser = Browser::sign_in(story, tuner);
        let first = ["", "flags", "segments", "experiments"].map(str::to_owned);
        let mut known = BTreeSet::from(first.clone());
        let mut waiting = VecDeque::from(first);
        for _ in 0..MAX_PAGES {
            let Some(page) = waiting.pop_front() else {
                break;
            };
            let html = browser.open(&page);
            assert_eq!(leak(&page, &html), None);

            let links = tags(&html).filter(|tag| tag.name == "a");
            for link in links.filter_map(|tag| tag.get("href")) {
                let path = link.split(['?', '#']).next().unwrap();
                if let Some(next) = path.strip_prefix("/console/")
                    && known.insert(next.to_owned())
                {
                    waiting.push_back(next.to_owned());
                }
            }
        }
        assert!(
            known.iter().any(|page| page.ends_with("segments/beta")),
            "{known:#?}"
        );
    });
}

#[test]
fn no_tool_of_an_agent_names_another_flag() {
    play(|story, _, tuner| {
        let address = mcp::start_server(story, tuner);
        let send = |method: &str, params: &Value| {
            let call = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
            let secret = tuner.secret().unwrap();
            story.block_on(mcp::post(&address, secret, &call.to_string()))
        };

        let listed = send("tools/list", &json!({}));
        let (_, body) = listed.split_once("\r\n\r\n").unwrap();
        let listed: Value = serde_json::from_str(body).unwrap();
        let tools = listed["result"]["tools"].as_array().unwrap().iter();
        let tools =
            Vec::from_iter(tools.filter(|tool| tool["annotations"]["readOnlyHint"] == true));
        assert!(tools.len() >= 10, "{listed}");

        for tool in tools {
            for word in ["cart", "title", "aardvark", "alpaca"] {
                let required = tool["inputSchema"]["required"].as_array();
                let argument = |name: &Value| (name.as_str().unwrap().to_owned(), json!(word));
                let arguments = Map::from_iter(required.into_iter().flatten().map(argument));
                let params = json!({"name": tool["name"], "arguments": arguments});
                let answer = send("tools/call", &params);
                assert_eq!(leak(&params.to_string(), &answer), None);
            }
        }
    });
}

#[test]
fn no_answer_warning_or_refusal_names_another_flag() {
    play(|_, _, tuner| {
        let attempt = |line: &str| {
            let output = tuner.confirming().attempt(line);
            let text = format!("{}{}", output.stdout, output.stderr);
            assert_eq!(leak(line, &text), None);
            text
        };

        for sentence in [
            "list flags",
            "list segments",
            "list experiments",
            "list metrics",
            "catch me up",
            "what is scheduled?",
            "what is waiting for approval?",
            "who is in the beta segment?",
            "which flags depend on cart?",
            "write a runbook for cart",
            "what does aardvark do?",
            "show the history of aardvark",
            "how is the alpaca experiment doing?",
        ] {
            attempt(&format!("ask '{sentence}'"));
        }

        attempt("ask 'disable cart' --plan-only");
        assert_says(&attempt("status"), "the kill switch of <hidden> is on");
        attempt("schedule list --flag cart-sale");
        attempt("flag off cart --dry-run");
        attempt("change submit --id mine --request-approval --reason Closing -- flag off cart");
        attempt("change show mine");
        assert_says(&attempt("flag archive cart"), "<hidden>");
        assert_says(&attempt("experiment start next"), "<hidden>");
    });
}

#[test]
fn the_reviewer_of_a_limited_tokens_request_sees_the_other_flags() {
    play(|_, admin, tuner| {
        let request =
            "change submit --id mine --request-approval --reason Closing -- flag off cart";
        tuner.confirming().run(request);
        assert_says(&admin.run("change show mine"), "aardvark");
    });
}

#[test]
fn only_a_reader_who_sees_the_other_flag_is_told_that_it_failed_a_schedule() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let admin = admin.confirming();
        let tuner = admin.invite("tuner", LIMITED);
        admin.run("flag create cart");
        admin.run("flag create aardvark");
        admin.run("change submit --id retire --at +1h --reason Unused -- flag archive cart");
        admin.run("flag set aardvark --update --prerequisite cart=on");
        story.skip(HOUR);
        story.wait(MINUTE);

        // The reason stays when its cause is gone.
        admin.run("flag archive aardvark");
        let finished = v1::ListSchedulesRequest {
            parent: PARENT.to_owned(),
            show_finished: true,
            ..Default::default()
        };
        let schedules = admin.call(finished).unwrap().schedules;

        for (method, request) in [
            (
                "ScheduleService/GetSchedule",
                json!({"name": schedules[0].name}),
            ),
            (
                "ScheduleService/ListSchedules",
                json!({"parent": PARENT, "showFinished": true}),
            ),
            (
                "ChangeService/GetChange",
                json!({"name": format!("{PARENT}/changes/retire")}),
            ),
            ("ChangeService/ListChanges", json!({"parent": PARENT})),
            ("OverviewService/GetInbox", json!({})),
        ] {
            let path = format!("/featureops.v1.{method}");
            assert_says(post(story, &admin, &path, &request).body(), "aardvark");

            let narrowed = post(story, &tuner, &path, &request).into_body();
            assert_says(&narrowed, "<hidden>");
            assert_eq!(leak(method, &narrowed), None);
        }
    });
}

/// What the holder of a limited token can do to their part of a joint change. `PART` stands for its first schedule.
const WRITES_OF_ONE_PART: &[&str] = &[
    "flag archive cart",
    "flag off cart",
    "flag on cart --share 5%",
    "trip cart --reason Errors",
    "experiment run cart --metric buy",
    "schedule cancel PART",
    "change cancel joint",
];

#[test]
fn no_write_of_a_limited_token_cancels_another_flags_launch_or_keeps_it_on() {
    for write in WRITES_OF_ONE_PART {
        for option in ["--at", "--until"] {
            Story::play(1, |story| {
                let admin = story.operator().invite("admin", "--role admin");
                let tuner = admin.invite("tuner", LIMITED);
                admin.run("flag create cart");
                admin.run("flag create aardvark");
                let time = format!("{option} {}", story.now_ms() / 1_000 + 3_600);
                let parts = match option {
                    "--at" => format!("{time} -- flag on cart + flag on aardvark"),
                    _ => format!("-- flag on cart {time} + flag on aardvark {time}"),
                };
                admin.run(&format!("change submit --id joint --reason Sale {parts}"));

                let listed = tuner.json("schedule list --flag cart");
                let line = write.replace("PART", listed["schedules"][0]["name"].as_str().unwrap());
                let output = tuner.confirming().attempt(&line);
                assert_eq!(leak(&line, &(output.stdout + &output.stderr)), None);
                let other = admin.json("schedule list --flag aardvark");
                assert_eq!(other["schedules"][0]["state"], "PENDING", "{line}");

                story.skip(2 * HOUR);
                story.wait(MINUTE);
                let has_flag = users_with(&admin, "aardvark", 10) > 0;
                if option == "--until" {
                    assert!(!has_flag, "{line}");
                } else if !has_flag {
                    // A launch applies whole, so it may wait or fail. Its other teams are told.
                    assert_says(&admin.run("status"), "aardvark");
                }
            });
        }
    }
}

fn cart_requiring(flags: &[&str]) -> v1::Flag {
    let prerequisite = |flag: &&str| v1::Prerequisite {
        flag: (*flag).to_owned(),
        variants: vec!["on".to_owned()],
    };
    v1::Flag {
        name: format!("{PARENT}/flags/cart"),
        prerequisites: flags.iter().map(prerequisite).collect(),
        ..Default::default()
    }
}

#[test]
fn a_limited_token_keeps_a_prerequisite_on_another_flag_but_adds_none() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let admin = admin.confirming();
        let tuner = admin.invite("tuner", LIMITED);
        for key in ["cart", "cart-base", "merger"] {
            admin.run(&format!("flag create {key}"));
            admin.run(&format!("flag on {key}"));
        }
        let mask = FieldMask {
            paths: vec!["prerequisites".to_owned()],
        };
        let require = |person: &Person<'_>, flags: &[&str]| {
            let request = v1::SetFlagRequest {
                flag: Some(cart_requiring(flags)),
                update_mask: Some(mask.clone()),
                ..Default::default()
            };
            person.call(request).map_err(|status| status.code())
        };

        // The answer is the same whether or not the other flag exists.
        for other in ["merger", "missing"] {
            assert_eq!(require(&tuner, &[other]), Err(Code::PermissionDenied));
            let draft = v1::TestDraftRequest {
                name: format!("{PARENT}/flags/cart"),
                draft: Some(v1::FlagDraft {
                    flag: Some(cart_requiring(&[other])),
                    update_mask: Some(mask.clone()),
                }),
                contexts: Vec::new(),
            };
            assert_eq!(
                tuner.call(draft).unwrap_err().code(),
                Code::PermissionDenied
            );
        }
        for submit in ["change submit --request-approval", "change submit --at +1d"] {
            let line = format!(
                "{submit} --reason Test -- flag set cart --update --prerequisite merger=on"
            );
            assert_says(&tuner.attempt(&line).stderr, "is limited to flags cart");
        }

        let bound = require(&admin, &["merger"]).unwrap();
        require(&tuner, &["merger", "cart-base"]).unwrap();
        let explained = tuner.call(v1::ExplainRequest {
            environment: "production".to_owned(),
            flag: "cart".to_owned(),
            ..Default::default()
        });
        let steps = explained.unwrap().steps;
        let finding = |subject: &str| {
            let step = steps.iter().find(|step| step.subject == subject);
            step.unwrap().finding.clone()
        };
        assert_eq!(finding("prerequisite merger"), "is met");
        assert_eq!(finding("prerequisite cart-base"), "serves on");

        require(&admin, &[]).unwrap();
        let revert = format!("flag revert cart --to {}", bound.flag_version);
        assert_says(&tuner.attempt(&revert).stderr, "is limited to flags cart");
        admin.run("flag archive merger");
        assert_eq!(users_with(&admin, "cart", 10), 10);
    });
}

#[test]
fn a_limited_token_cannot_edit_another_flags_experiment_by_naming_its_own_flag() {
    play(|_, admin, tuner| {
        let name = format!("{PARENT}/experiments/alpaca");
        let read = || {
            admin
                .call(v1::GetExperimentRequest { name: name.clone() })
                .unwrap()
        };
        let update = v1::UpdateExperimentRequest {
            experiment: Some(v1::Experiment {
                flag: "cart".to_owned(),
                excluded_segments: vec!["beta".to_owned()],
                ..read()
            }),
            only_excluded_segments: true,
            ..Default::default()
        };

        let refused = tuner.call(update).unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied);
        assert_eq!(leak(&name, refused.message()), None);
        assert!(read().excluded_segments.is_empty());
    });
}
