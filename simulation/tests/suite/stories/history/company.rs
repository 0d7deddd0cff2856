//! A company whose past is known: the tests that it ran here, and a sheet of older ones.

use featureops_proto::v1;
use featureops_simulation::story::{DAY, Person, SECOND, Story};
use prost_types::Struct;
use rand::RngExt as _;
use rand::rngs::StdRng;

pub const TOPICS: [&str; 3] = ["checkout", "pricing", "onboarding"];
pub const PEOPLE: [&str; 3] = ["dana", "omar", "priya"];
pub const DAY_SECONDS: i64 = 86_400;
const IMPORTED: usize = 45;
const USERS: usize = 600;

/// One experiment, as the naive count sees it.
#[derive(Debug, Clone)]
pub struct Past {
    pub id: String,
    pub topic: &'static str,
    /// `None` for an import.
    pub author: Option<&'static str>,
    /// `None`: it still runs.
    pub end: Option<i64>,
    /// Each metric, primary first, with the sign of its significant change.
    pub moves: Vec<(&'static str, i32)>,
    /// `None`: the sheet does not say.
    pub shipped: Option<bool>,
    /// Of an import, in its metric's good direction.
    pub improvement: Option<f64>,
}

/// The sign of a change that is good for the metric.
pub fn good_sign(metric: &str) -> i32 {
    if metric == "refund" { -1 } else { 1 }
}

pub fn pick<T: Copy>(rng: &mut StdRng, all: &[T]) -> T {
    all[rng.random_range(0..all.len())]
}

pub fn date(seconds: i64) -> String {
    featureops_proto::timestamp(seconds * 1_000).to_string()[..10].to_owned()
}

/// Lets users get the flag. Of each variant's users, `tenths(metric, variant)` in ten send the metric's event.
pub fn visit(story: &Story, person: &Person<'_>, flag: &str, tenths: impl Fn(&str, &str) -> usize) {
    let mut seen = std::collections::BTreeMap::<String, usize>::new();
    let mut outcomes = Vec::new();
    for user in 0..USERS {
        let unit = format!("{flag}-user-{user}");
        let request = v1::EvaluateRequest {
            environment: "production".into(),
            flag: flag.into(),
            context: Some(Struct {
                fields: [("targetingKey".into(), unit.clone().into())].into(),
            }),
            ..Default::default()
        };

        let variant = person.call(request).unwrap().variant().to_owned();
        let place = seen.entry(variant.clone()).or_default();
        *place += 1;
        for metric in ["purchase", "refund"] {
            outcomes.extend(
                (*place % 10 < tenths(metric, &variant)).then(|| v1::Outcome {
                    metric: metric.into(),
                    unit: unit.clone(),
                    ..Default::default()
                }),
            );
        }
    }

    story.wait(2 * SECOND);
    let report = v1::ReportActivityRequest {
        batch_id: format!("{:016}", story.now_ms()),
        outcomes,
        ..Default::default()
    };
    person.call(report).unwrap();
    story.wait(2 * SECOND);
}

fn import(story: &Story, admin: &Person<'_>, rng: &mut StdRng) -> Vec<Past> {
    let today = story.now_ms() / 1_000 / DAY_SECONDS;
    let mut sheet = "Test,Metric,Lift,SE,Date\n".to_owned();
    let mut all = Vec::new();
    for number in 0..IMPORTED {
        let topic = pick(rng, &TOPICS);
        let metric = pick(rng, &["purchase", "purchase", "refund"]);
        let sign = pick(rng, &[-1, 0, 1]);
        let lift = f64::from(sign) * 0.1 + (number + 1) as f64 / 10_000.0;
        let end = (today - rng.random_range(1..400)) * DAY_SECONDS;

        let id = format!("{topic} idea {}", 200 + number);
        sheet += &format!("{id},{metric},{lift:.4},0.02,{}\n", date(end));
        all.push(Past {
            id,
            topic,
            author: None,
            end: Some(end),
            moves: vec![(metric, sign)],
            shipped: None,
            improvement: Some(lift * f64::from(good_sign(metric))),
        });
    }

    admin.run(&format!("memory import {}", story.file("past.csv", sheet)));
    all
}

/// Plays the company's past. Its last tests stop just before the first question.
pub fn play(story: &Story, admin: &Person<'_>, rng: &mut StdRng) -> Vec<Past> {
    admin.run("metric set purchase --kind proportion --direction higher");
    admin.run("metric set refund --kind proportion --direction lower");
    let people = PEOPLE.map(|name| admin.invite(name, "--role edit"));
    let mut all = import(story, admin, rng);

    let mut start = |number: usize, purchase: i32, refund: i32| {
        let topic = pick(rng, &TOPICS);
        let author = rng.random_range(0..PEOPLE.len());
        let flag = format!("{topic}-{number}");
        people[author].run(&format!("flag create {flag}"));
        people[author].run(&format!(
            "experiment run {flag} --metric purchase --secondary refund"
        ));

        Past {
            id: format!("{flag}-test"),
            topic,
            author: Some(PEOPLE[author]),
            end: None,
            moves: vec![("purchase", purchase), ("refund", refund)],
            shipped: Some(purchase >= 0 && rng.random_bool(0.5)),
            improvement: None,
        }
    };

    // A win, a loss and a flat test; then a mixed one, a win that also cuts refunds, and one that only cuts them.
    for (wave, moves) in [[(1, 0), (-1, 0), (0, 0)], [(1, 1), (1, -1), (0, -1)]]
        .into_iter()
        .enumerate()
    {
        let mut tests = Vec::new();
        for (place, (purchase, refund)) in moves.into_iter().enumerate() {
            let test = start(100 + 10 * wave + place, purchase, refund);
            visit(
                story,
                admin,
                test.id.trim_end_matches("-test"),
                |metric, variant| {
                    let sign = if metric == "purchase" {
                        purchase
                    } else {
                        refund
                    };
                    (5 + if variant == "on" { 3 * sign } else { -3 * sign }) as usize
                },
            );
            tests.push(test);
        }

        story.skip(9 * DAY);
        for mut test in tests {
            let ship = if test.shipped == Some(true) {
                "--ship on"
            } else if test.id.len() % 2 == 0 {
                // Keeping control is no ship.
                "--ship off"
            } else {
                ""
            };
            admin.run(&format!("experiment stop {} {ship}", test.id));
            test.end = Some(story.now_ms() / 1_000);
            all.push(test);
        }
    }

    all.push(start(190, 0, 0));
    all
}
