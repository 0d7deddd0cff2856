//! A node on which every call of the script works.

use std::cell::Cell;
use std::collections::VecDeque;
use std::fmt::Write as _;

use axum::Router;
use featureops_proto::v1;
use featureops_simulation::story::{Output, Person, SECOND, Story};
use prost_types::Struct;
use serde_json::json;

use super::Chosen;
use super::script::SCRIPT;

const USERS: usize = 120;
/// The rows of the generated table.
const ROWS: usize = 240;

pub struct World<'a> {
    pub story: &'a Story,
    pub admin: Person<'a>,
    pub situation: String,
    colleague: Person<'a>,
    /// Each placeholder, and what it stands for.
    places: Vec<(String, String)>,
    last_number: Cell<u32>,
}

impl<'a> World<'a> {
    pub fn play<T: Send>(environments: &[&str], steps: impl FnOnce(&World<'_>) -> T + Send) -> T {
        Self::play_in(environments, "", steps)
    }

    /// The situation arises in the first of the environments, where numbers, such as a decision's, begin too.
    pub fn play_in<T: Send>(
        environments: &[&str],
        situation: &str,
        steps: impl FnOnce(&World<'_>) -> T + Send,
    ) -> T {
        Story::play(1, |story| {
            steps(&World::prepare(story, environments, situation))
        })
    }

    /// Works through a queue, on as few nodes as possible. `step` returns false if earlier steps have used up what it needs.
    pub fn play_all(
        environments: &[&str],
        mut queue: VecDeque<Chosen>,
        mut step: impl FnMut(&World<'_>, &Chosen, bool) -> bool + Send,
    ) {
        while let Some(&(_, first)) = queue.front() {
            Self::play_in(environments, &first.situation, |world| {
                let mut is_fresh = true;
                while queue
                    .front()
                    .filter(|(_, call)| call.situation == first.situation)
                    .is_some_and(|item| step(world, item, is_fresh) || is_fresh)
                {
                    queue.pop_front();
                    is_fresh = false;
                }
            });
        }
    }

    fn prepare(story: &'a Story, environments: &[&str], situation: &str) -> Self {
        let admin = story.operator().invite("admin", "--role admin");
        let originals = Vec::from_iter(SCRIPT.files().chain([("table.csv", table())]));
        let copies = SCRIPT.copies(&originals);
        let files = originals.into_iter().chain(copies);
        let mut places: Vec<_> = files
            .map(|(name, content)| (format!("<{name}>"), story.file(name, content)))
            .collect();
        let folder = story.file("here", "").replace("/here", "");
        places.push(("<folder>".to_owned(), folder));
        places.push(("<url>".to_owned(), listen(story)));

        let world = Self {
            story,
            situation: situation.to_owned(),
            colleague: admin.invite("colleague", "--role admin"),
            admin,
            places,
            last_number: Cell::new(0),
        };
        world.run_section("cluster", environments[0]);
        for environment in environments {
            world.run_section("definitions", environment);
            world.send_traffic(environment, "banner");
            world.run_section("afterwards", environment);
        }
        if !situation.is_empty() {
            let section = format!("situation {situation}");
            assert!(!SCRIPT.section(&section).is_empty(), "no {section}");
            world.run_section(&section, environments[0]);
        }
        world
    }

    pub fn run_section(&self, section: &str, environment: &str) {
        for line in SCRIPT.section(section) {
            let run = |person: &Person<'_>, line: &str| {
                person.working_in(environment).run(&self.filled(line));
            };
            let seconds = |count: &str| SECOND * count.parse::<u32>().unwrap();
            match line.split_once(": ") {
                Some(("everywhere", line)) => drop(self.admin.run(&self.filled(line))),
                Some(("colleague", line)) => run(&self.colleague, line),
                Some(("wait", count)) => self.story.wait(seconds(count)),
                Some(("jump", count)) => self.story.jump(seconds(count)),
                Some(("traffic", flag)) => self.send_traffic(environment, flag),
                Some(("spans", flag)) => self.send_spans(environment, flag),
                Some(("delete", folder)) => std::fs::remove_dir_all(self.filled(folder)).unwrap(),
                _ => run(&self.admin, line),
            }
        }
        self.story.jump(SECOND);
    }

    /// Each user meets the flag, and some of them buy.
    fn send_traffic(&self, environment: &str, flag: &str) {
        let mut report = v1::ReportActivityRequest {
            environment: environment.to_owned(),
            batch_id: format!("{environment:0>16}{flag}"),
            ..Default::default()
        };
        for user in 0..USERS {
            let fields = [
                ("targetingKey".into(), format!("user-{user}").into()),
                ("country".into(), ["DE", "FR", "US"][user % 3].into()),
                ("account".into(), format!("firm-{}", user / 2).into()),
                ("visits".into(), ((user % 7) as f64).into()),
            ];
            let context = Struct {
                fields: fields.into(),
            };
            let request = v1::EvaluateRequest {
                environment: environment.to_owned(),
                flag: flag.into(),
                context: Some(context.clone()),
                ..Default::default()
            };
            self.admin.call(request).unwrap();

            for (event, one_in) in [("purchase", 2), ("refund", 5), ("revenue", 4)] {
                let mut attributes = context.fields.clone();
                attributes.insert("amount".into(), (user as f64).into());
                report
                    .outcomes
                    .extend((user % one_in == 0).then(|| v1::Outcome {
                        metric: event.to_owned(),
                        unit: format!("user-{user}"),
                        value: Some(if event == "revenue" { user as f64 } else { 1.0 }),
                        attributes,
                        ..Default::default()
                    }));
            }
        }
        self.story.wait(2 * SECOND);
        self.admin.call(report).unwrap();
        self.story.wait(2 * SECOND);
    }

    /// Requests from two countries, which read the flag.
    fn send_spans(&self, environment: &str, flag: &str) {
        let attribute =
            |key: &str, value: &str| json!({"key": key, "value": {"stringValue": value}});
        let end_ns = self.story.now_ms() * 1_000_000;
        let span = |user: usize| {
            let evaluation = [
                attribute("feature_flag.key", flag),
                attribute("feature_flag.result.variant", "on"),
            ];
            json!({
                "traceId": format!("{:032x}", user + 1),
                "spanId": format!("{:016x}", user + 1),
                "name": "GET /pay",
                "kind": 2,
                "startTimeUnixNano": (end_ns - 20_000_000).to_string(),
                "endTimeUnixNano": end_ns.to_string(),
                "attributes": [attribute("country", ["DE", "FR"][user % 2])],
                "events": [{"name": "feature_flag.evaluation", "attributes": evaluation}],
            })
        };
        let body = json!({"resourceSpans": [{
            "resource": {"attributes": [attribute("deployment.environment.name", environment)]},
            "scopeSpans": [{"spans": Vec::from_iter((0..USERS).map(span))}],
        }]});

        let secret = self.admin.secret().unwrap();
        let request = axum::http::Request::post("/v1/traces")
            .header("content-type", "application/json")
            .header("authorization", format!("Bearer {secret}"))
            .body(body.to_string().into_bytes())
            .unwrap();
        let connection = self.story.operator().connection();
        let response = self.story.block_on(connection.http(request));
        assert!(response.status().is_success(), "{response:?}");
    }

    /// Interrupts a command that would not end by itself.
    fn run_filled(&self, line: &str) -> Output {
        let is_in = |section: &str| {
            let mut signs = SCRIPT.section(section).iter();
            signs.any(|sign| line.contains(sign.as_str()))
        };
        if is_in("endless") {
            self.admin.attempt_for(line, 2 * SECOND)
        } else {
            self.admin.attempt(line)
        }
    }

    fn filled(&self, line: &str) -> String {
        let places = self.places.iter();
        places.fold(line.to_owned(), |line, (name, value)| {
            line.replace(name, value)
        })
    }

    /// Runs a line, in which `<out>` stands for a new folder and `<new>` for a new name. The output ends with the files that were written there.
    pub fn attempt(&self, line: &str) -> Output {
        if line.contains("<new>") {
            self.last_number.set(self.last_number.get() + 1);
            let name = format!("new-{:04}", self.last_number.get());
            let mut output = self.attempt(&line.replace("<new>", &name));
            output.stdout = output.stdout.replace(&name, "<new>");
            output.stderr = output.stderr.replace(&name, "<new>");
            return output;
        }
        if !line.contains("<out>") {
            return self.run_filled(&self.filled(line));
        }

        self.last_number.set(self.last_number.get() + 1);
        let folder = self.filled(&format!("<folder>/out-{}", self.last_number.get()));
        std::fs::create_dir(&folder).unwrap();
        let mut output = self.run_filled(&self.filled(line).replace("<out>", &folder));
        output.stdout = output.stdout.replace(&folder, "<out>");
        output.stderr = output.stderr.replace(&folder, "<out>");
        for file in std::fs::read_dir(&folder).unwrap() {
            let file = file.unwrap();
            let bytes = file.metadata().unwrap().len();
            writeln!(output.stdout, "wrote {:?}: {bytes} bytes", file.file_name()).unwrap();
        }
        output
    }

    /// All that a command has printed, without what differs from one node to the next.
    pub fn text(&self, output: &Output) -> String {
        let text = format!(
            "exit {}\n{}{}",
            output.exit_code, output.stdout, output.stderr
        );
        let places = self.places.iter();
        places.fold(text, |text, (name, value)| text.replace(value, name))
    }
}

/// Answers every request, for the calls that need an address.
fn listen(story: &Story) -> String {
    let listening = tokio::net::TcpListener::bind("127.0.0.1:0");
    let listener = story.block_on(listening).unwrap();
    let address = listener.local_addr().unwrap();
    let router = Router::new().fallback(|| async {});
    story.spawn(async { axum::serve(listener, router).await.unwrap() });
    format!("http://{address}")
}

/// One row for each user and hour, with columns for every command that reads a table.
fn table() -> String {
    let mut text =
        "user,variant,time,bought,spend,before,country,side,chance,forecast,buyer,later\n"
            .to_owned();
    for row in 0..ROWS {
        let variant = ["plain", "green"][row % 2];
        let time = format!("2025-12-{:02}T{:02}:00:00Z", 10 + row / 24, row % 24);
        let bought = u8::from(row * 7 % 11 < 3 + 4 * (row % 2));
        let before = 20 + row * 13 % 17;
        let spend = before + row * 5 % 7 + if row > 200 && row % 3 == 0 { 60 } else { 0 };
        let country = ["DE", "FR", "US"][row % 3];
        let side = ["left", "right"][row / 2 % 2];
        let later = time.replace(":00:00", ":30:00");
        writeln!(
            text,
            "u{row},{variant},{time},{bought},{spend}.5,{before},{country},{side},0.5,23,b{row},{later}"
        )
        .unwrap();
    }
    text
}
