//! A small company, and the unrelated items by which it grows.
//!
//! The new items' names sort before those of the old ones, and they are newer, so they take the front of every list.

use std::cell::RefCell;
use std::fmt::Write as _;

use featureops_proto::v1;
use featureops_simulation::story::{DAY, MINUTE, Person, SECOND, Story};
use prost_types::Struct;
use serde_json::{Map, Value, json};

use super::questions::Door;
use crate::stories::matrix::doors::{Browser, mcp};

const FLAGS_PER_FILE: usize = 1_000;
const USERS: usize = 200;
/// More than the 100 versions that a flag keeps.
const EDITS: usize = 101;
/// More than a page of the console, and fewer than one author may have.
const PENDING_REQUESTS: usize = 60;
/// Each has 20 stages, so together they pass the 1,000 decisions that a flag keeps.
const ROLLOUTS: usize = 52;
/// With `flag set`, a flag is created in one environment only.
const SWITCH: &str = "--type boolean --variant on=true --variant off=false --default off";
const RESULTS_HEADER: &str = "Test name,Hypothesis,Primary metric,Lift,SE\n";

pub struct Size {
    flags: usize,
    /// Besides production and staging.
    previews: usize,
    segments: usize,
    metrics: usize,
    /// Those that ran here. 300 more are imported.
    experiments: usize,
    /// Each is a change request, and a new version of a flag.
    changes: usize,
}

impl Size {
    /// Passes every cap, except the 2,000 change requests that are kept.
    pub const USUAL: Self = Self {
        flags: 1_100,
        previews: 102,
        segments: 60,
        metrics: 60,
        experiments: 25,
        changes: 50,
    };

    pub const FULL: Self = Self {
        flags: 2_000,
        segments: 500,
        experiments: 300,
        changes: 2_000,
        ..Self::USUAL
    };
}

pub struct Company<'a> {
    story: &'a Story,
    pub admin: Person<'a>,
    /// Only in production, which keeps them from the audit log.
    viewer: Person<'a>,
    colleague: Person<'a>,
    browser: RefCell<Browser<'a>>,
    mcp_address: String,
}

fn feature(number: usize) -> String {
    format!("feature-{number:04}")
}

fn preview(number: usize) -> String {
    format!("pr-{number:03}")
}

impl<'a> Company<'a> {
    pub fn found(story: &'a Story) -> Self {
        let admin = story.operator().invite("admin", "--role admin");
        let bo = admin.invite("bo", "--role edit --role operate");
        let colleague = admin.invite("carla", "--role edit");
        let viewer = admin.invite("vera", "--role view --in production");

        admin.run("environment set staging");
        admin
            .working_in("staging")
            .run(&format!("flag set zoom {SWITCH}"));
        for line in [
            "flag create banner",
            "flag create early",
            "flag create price",
            "flag create wallet --owner payments",
            "segment set vip --description Regulars",
            "segment add vip --unit u7",
            "flag on wallet --for 'in-segment(vip)'",
            "metric set purchase --kind proportion --direction higher",
            "experiment run price --name price-test --metric purchase",
            "experiment stop price-test",
            "rollout start early --by-time --stages 50:1s,100:1s",
        ] {
            admin.run(line);
        }
        story.wait(MINUTE);

        let results = "Guest checkout,Let people buy without an account,purchase,12%,4%";
        let file = story.file("past.csv", format!("{RESULTS_HEADER}{results}\n"));
        admin.run(&format!("memory import {file}"));
        bo.run("trip banner --reason outage");
        story.wait(SECOND);
        bo.run("resume banner --reason fixed");

        colleague.run("change submit --request-approval --reason Soon -- flag on price");
        let pending = admin.json("change list --pending");
        let name = pending["changes"][0]["name"].as_str().unwrap();
        let id = featureops_text::format::key_of(name);
        admin.run(&format!("change reject {id} --comment 'Too early'"));
        colleague.run("change submit --request-approval --reason Launch -- flag on wallet");

        Self {
            story,
            browser: RefCell::new(Browser::sign_in(story, &admin)),
            mcp_address: mcp::start_server(story, &admin),
            admin,
            viewer,
            colleague,
        }
    }

    pub fn answer(&self, door: &Door) -> String {
        let output = |person: &Person<'_>, line: &str| {
            let output = person.attempt(line);
            format!("{}{}", output.stdout, output.stderr)
        };
        match door {
            Door::Command(line) => output(&self.admin, line),
            Door::Ask(text) => output(&self.admin, &format!("ask '{text}'")),
            Door::AskWithoutAudit(text) => output(&self.viewer, &format!("ask '{text}'")),
            Door::Console(page) => self.browser.borrow_mut().read(page),
            Door::Mcp(tool, arguments) => self.call_tool(tool, arguments),
        }
    }

    pub fn call_tool(&self, tool: &str, arguments: &str) -> String {
        let arguments = serde_json::from_str(arguments).unwrap();
        let result = mcp::call_tool(self.story, &self.admin, &self.mcp_address, tool, &arguments);
        result["content"][0]["text"].as_str().unwrap().to_owned()
    }

    fn evaluate(&self, environment: &str, user: usize) {
        let fields = [
            ("targetingKey".into(), format!("user-{user}").into()),
            ("country".into(), ["DE", "FR"][user % 2].into()),
        ];
        let request = v1::EvaluateRequest {
            environment: environment.into(),
            flag: "wallet".into(),
            context: Some(Struct {
                fields: fields.into(),
            }),
            ..Default::default()
        };
        self.admin.call(request).unwrap();
    }

    /// The applications read only `wallet`.
    pub fn send_traffic(&self) {
        self.evaluate("production", 0);
        (0..USERS).for_each(|user| self.evaluate("staging", user));
    }

    pub fn grow(&self, size: &Size) {
        self.add_decisions();
        self.add_definitions(size);
        self.add_experiments(size);
        self.add_changes(size);

        // The previews are the first to send traffic on a new day.
        self.story.jump(2 * DAY);
        self.story.wait(MINUTE);
        *self.browser.borrow_mut() = Browser::sign_in(self.story, &self.admin);
        for environment in (0..size.previews).map(preview) {
            self.admin.run(&format!("environment set {environment}"));
            self.admin
                .working_in(&environment)
                .run(&format!("flag set wallet {SWITCH}"));
            self.evaluate(&environment, 0);
        }
    }

    fn add_decisions(&self) {
        let stages: Vec<String> = (1..=20).map(|step| format!("{}:1s", 5 * step)).collect();
        let start = format!("rollout start busy --by-time --stages {}", stages.join(","));
        let is_completed = || {
            let request = v1::GetRolloutRequest {
                name: "environments/production/rollouts/busy".into(),
                ..Default::default()
            };
            self.admin.call(request).unwrap().state() == v1::rollout::State::Completed
        };

        self.admin.run("flag create busy");
        for _ in 0..ROLLOUTS {
            self.admin.run(&start);
            self.story.wait_until(10 * MINUTE, is_completed);
            self.admin.run("flag off busy");
        }
    }

    fn apply(&self, environment: &str, kind: &str, entries: impl Iterator<Item = (String, Value)>) {
        let entries: Vec<_> = entries.collect();
        for part in entries.chunks(FLAGS_PER_FILE) {
            let mut document = json!({"flags": {}});
            document[kind] = Map::from_iter(part.iter().cloned()).into();
            let file = self.story.file("flags.json", document.to_string());
            self.admin
                .working_in(environment)
                .run(&format!("apply {file}"));
        }
    }

    pub fn add_flags(&self, environment: &str, keys: impl Iterator<Item = String>) {
        let flag = json!({
            "owner": "growth",
            "variants": {"on": true, "off": false},
            "defaultVariant": "off",
            "safeVariant": "off",
        });
        self.apply(environment, "flags", keys.map(|key| (key, flag.clone())));
    }

    fn add_definitions(&self, size: &Size) {
        self.add_flags("production", (0..size.flags).map(feature));
        self.add_flags("staging", (0..40).map(|number| format!("draft-{number}")));

        let segments = (0..size.segments).map(|number| {
            let clause = format!("account = \"a{number}\"");
            (
                format!("customer-{number:03}"),
                json!({"clauses": [clause]}),
            )
        });
        self.apply("production", "segments", segments);

        let metric = json!({"kind": "PROPORTION", "direction": "HIGHER_IS_BETTER"});
        let metrics = (0..size.metrics).map(|number| (format!("click-{number}"), metric.clone()));
        self.apply("production", "metrics", metrics);
    }

    fn add_experiments(&self, size: &Size) {
        for number in 0..size.experiments {
            let flag = feature(number + 1);
            let metric = format!("click-{}", number % size.metrics);
            self.admin.run(&format!(
                "experiment run {flag} --name {flag}-test --metric {metric}"
            ));
            self.admin.run(&format!("experiment stop {flag}-test"));
        }

        let mut results = RESULTS_HEADER.to_owned();
        for number in 0..300 {
            let lift = number % 9 - 4;
            writeln!(
                results,
                "Color {number},Paint tile {number} blue,click-0,{lift}%,2%"
            )
            .unwrap();
        }
        let file = self.story.file("colors.csv", results);
        self.admin.run(&format!("memory import {file}"));
    }

    fn add_changes(&self, size: &Size) {
        for edit in 0..EDITS {
            self.admin.run(&format!(
                "flag set banner --update --description 'Text {edit}'"
            ));
        }

        self.story.wait(SECOND);
        for number in 0..size.changes {
            let flag = feature(500 + number % 100);
            let verb = ["on", "off"][number / 100 % 2];
            self.admin.run(&format!("flag {verb} {flag}"));
        }

        for flag in (700..700 + PENDING_REQUESTS).map(feature) {
            let line = format!("change submit --request-approval --reason Ready -- flag on {flag}");
            self.colleague.run(&line);
        }
    }
}
