//! Groups of an experiment's users: segments that its result leaves out, and the variants of another experiment.

mod excluded;
mod interactions;

use std::ops::{Deref, Range};

use featureops_proto::v1;
use featureops_simulation::story::{Person, SECOND, Story};
use prost_types::Struct;

const EXPERIMENT: &str = "environments/production/experiments/test";

/// A story in which the admin Ada sends every request.
struct Team<'a> {
    story: &'a Story,
    admin: Person<'a>,
}

impl<'a> Team<'a> {
    fn new(story: &'a Story) -> Self {
        let admin = story.operator().invite("ada", "--role admin");
        Self { story, admin }
    }
}

impl Deref for Team<'_> {
    type Target = Story;

    fn deref(&self) -> &Story {
        self.story
    }
}

/// One user in ten works for the shop.
fn is_staff(user: usize) -> bool {
    user.is_multiple_of(10)
}

fn evaluate(story: &Team<'_>, flag: &str, fields: &[(&str, &str)]) -> String {
    let fields = fields
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).into()));
    let request = v1::EvaluateRequest {
        environment: "production".into(),
        flag: flag.into(),
        context: Some(Struct {
            fields: fields.collect(),
        }),
        ..Default::default()
    };
    story.admin.call(request).unwrap().variant().to_owned()
}

/// Whether each of these users gets `on`. The history keeps their role and country, but not their email address.
fn visit(story: &Team<'_>, flag: &str, users: Range<usize>) -> Vec<bool> {
    let is_on = |user: usize| {
        let (role, domain) = if is_staff(user) {
            ("staff", "shop.example")
        } else {
            ("customer", "mail.example")
        };
        let key = user.to_string();
        let email = format!("{user}@{domain}");
        let country = if user.is_multiple_of(3) { "DE" } else { "FR" };
        let fields = [
            ("targetingKey", key.as_str()),
            ("role", role),
            ("email", email.as_str()),
            ("country", country),
        ];
        evaluate(story, flag, &fields) == "on"
    };

    let variants = users.map(is_on).collect();
    story.wait(SECOND);
    variants
}

fn events(name: &str, users: impl Iterator<Item = usize>) -> Vec<v1::Outcome> {
    let event = |user: usize| v1::Outcome {
        unit: user.to_string(),
        metric: name.to_owned(),
        ..Default::default()
    };
    users.map(event).collect()
}

fn track(story: &Team<'_>, name: &str, users: impl Iterator<Item = usize>) {
    let request = v1::ReportActivityRequest {
        batch_id: format!("{:016}", story.now_ms()),
        outcomes: events(name, users),
        ..Default::default()
    };
    story.admin.call(request).unwrap();
    story.wait(10 * SECOND);
}

/// What a command that must fail says.
#[track_caller]
fn refusal(story: &Team<'_>, line: &str) -> String {
    let output = story.admin.attempt(line);
    assert_ne!(output.exit_code, 0, "{line}: {}", output.stdout);
    output.stderr
}
