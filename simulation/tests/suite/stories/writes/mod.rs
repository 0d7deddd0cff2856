//! Examples of single writes: what they warn of, who may make them, how they merge, and who is told.
//!
//! The matrix judges every write by general promises. These stories check the exact answers.

mod approvals;
mod commands;
mod consequences;
mod defaults;
mod experiment_run;
mod files;
mod merges;
mod planned;
mod requests;
mod teams;
mod told;

use std::collections::BTreeMap;
use std::ops::Deref;

use axum::http::{Request, Response};
use featureops_server::config::NodeConfig;
use featureops_simulation::story::{HOUR, Person, Story};
use regex_lite::Regex;
use serde_json::{Value, json};

use super::assert_says;

const PRODUCTION: &str = "environments/production";

/// Plays a story on a node without an event history. The steps get a caller without a token.
fn play(steps: fn(&Caller<'_>)) {
    Story::play_on(NodeConfig::default(), 1, |story| steps(&Caller::of(story)));
}

/// A person who also uses the JSON API and OFREP.
struct Caller<'a> {
    story: &'a Story,
    person: Person<'a>,
}

impl<'a> Deref for Caller<'a> {
    type Target = Person<'a>;

    fn deref(&self) -> &Person<'a> {
        &self.person
    }
}

impl<'a> Caller<'a> {
    fn of(story: &'a Story) -> Self {
        Self {
            story,
            person: story.operator(),
        }
    }

    /// Creates a token, and returns its holder. Spaces separate the roles.
    #[track_caller]
    fn add(&self, name: &str, roles: &str) -> Self {
        let options = format!("--role {}", roles.replace(' ', " --role "));
        self.add_with(name, &options)
    }

    #[track_caller]
    fn add_with(&self, name: &str, options: &str) -> Self {
        Self {
            story: self.story,
            person: self.invite(name, options),
        }
    }

    #[track_caller]
    fn run_all(&self, lines: &[&str]) {
        for line in lines {
            self.run(line);
        }
    }

    /// What a command that must succeed prints on standard error.
    #[track_caller]
    fn warnings(&self, line: &str) -> String {
        let output = self.attempt(line);
        assert_eq!(output.exit_code, 0, "{line}: {output:?}");
        output.stderr
    }

    /// The error message of a command that must fail.
    #[track_caller]
    fn refusal(&self, line: &str) -> String {
        let output = self.attempt(line);
        assert_ne!(output.exit_code, 0, "{line}: {output:?}");
        output.stderr
    }

    #[track_caller]
    fn assert_refused(&self, line: &str, expected: &str) {
        assert_says(&self.refusal(line), expected);
    }

    /// Checks the exit code, and that one of the two outputs has the text.
    #[track_caller]
    fn assert_ends(&self, line: &str, exit_code: u8, expected: &str) {
        let output = self.attempt(line);
        assert_eq!(output.exit_code, exit_code, "{line}: {output:?}");
        assert_says(&format!("{}{}", output.stdout, output.stderr), expected);
    }

    fn send(&self, path: &str, body: &Value) -> Response<String> {
        let request = Request::post(path)
            .header("content-type", "application/json")
            .body(body.to_string().into_bytes())
            .unwrap();
        self.story.block_on(self.connection().http(request))
    }

    #[track_caller]
    fn post(&self, path: &str, body: &Value) -> Value {
        let response = self.send(path, body);
        assert!(response.status().is_success(), "{path}: {response:?}");
        serde_json::from_str(response.body()).unwrap()
    }

    /// Calls a method such as `FlagService/GetFlag`, which must succeed.
    #[track_caller]
    fn api(&self, method: &str, request: &Value) -> Value {
        self.post(&format!("/featureops.v1.{method}"), request)
    }

    #[track_caller]
    fn flag(&self, key: &str) -> Value {
        self.flag_in("production", key)
    }

    #[track_caller]
    fn flag_in(&self, environment: &str, key: &str) -> Value {
        let name = format!("environments/{environment}/flags/{key}");
        self.api("FlagService/GetFlag", &json!({"name": name}))
    }

    /// Creates a boolean flag that has no safe variant, which only the API does by default.
    #[track_caller]
    fn create_without_safe_variant(&self, key: &str, default: &str) {
        let flag = json!({
            "name": format!("{PRODUCTION}/flags/{key}"),
            "type": "VALUE_TYPE_BOOLEAN",
            "variants": {"on": true, "off": false},
            "defaultVariant": default,
        });
        self.api("FlagService/SetFlag", &json!({"flag": flag}));
    }

    /// The kind of the flag's status in each environment.
    fn statuses(&self, key: &str) -> Value {
        let listed = self.api("OverviewService/ListFlagStatuses", &json!({}));
        let row = items(&listed["flags"])
            .iter()
            .find(|row| row["flag"] == key);
        let statuses = row.unwrap()["statuses"].as_object().unwrap();
        statuses
            .iter()
            .map(|(environment, status)| (environment.clone(), status["kind"].clone()))
            .collect()
    }

    /// The variant of each flag in production. It is empty where the caller's code decides.
    #[track_caller]
    fn served(&self, context: &Value) -> BTreeMap<String, String> {
        let answer = self.post("/ofrep/v1/evaluate/flags", &json!({"context": context}));
        let entry = |flag: &Value| {
            let variant = flag["variant"].as_str().unwrap_or_default();
            (text(&flag["key"]).to_owned(), variant.to_owned())
        };
        items(&answer["flags"]).iter().map(entry).collect()
    }

    #[track_caller]
    fn variant(&self, flag: &str, context: &Value) -> String {
        self.served(context).remove(flag).unwrap()
    }

    fn served_flags(&self) -> Vec<String> {
        self.served(&json!({})).into_keys().collect()
    }

    /// Lets the schedules of the next three hours run, and returns all schedules.
    #[track_caller]
    fn await_schedules(&self) -> Vec<Value> {
        self.story.skip(4 * HOUR);
        let request = json!({"parent": PRODUCTION, "showFinished": true});
        let listed = self.api("ScheduleService/ListSchedules", &request);
        let schedules = items(&listed["schedules"]);
        assert!(!column(schedules, "state").contains(&"PENDING"), "{listed}");
        schedules.to_vec()
    }
}

/// The items of a list. Commands leave an empty list out.
fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

#[track_caller]
fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

/// One text field of each item. It is empty where an item lacks the field.
fn column<'v>(list: &'v [Value], field: &str) -> Vec<&'v str> {
    list.iter()
        .map(|item| item[field].as_str().unwrap_or_default())
        .collect()
}

/// The last part of a resource's name.
#[track_caller]
fn id_of(resource: &Value) -> &str {
    text(&resource["name"]).rsplit('/').next().unwrap()
}

/// The values of a flag's variants `small` and `large`, which must be its only ones.
#[track_caller]
fn prices(flag: &Value) -> [f64; 2] {
    assert_eq!(flag["variants"].as_object().unwrap().len(), 2, "{flag}");
    ["small", "large"].map(|variant| flag["variants"][variant].as_f64().unwrap())
}

#[track_caller]
fn assert_matches(output: &str, pattern: &str) {
    let is_match = Regex::new(pattern).unwrap().is_match(output);
    assert!(is_match, "no '{pattern}' in:\n{output}");
}
