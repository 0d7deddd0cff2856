//! A node on which every call of the script works.

use std::cell::Cell;
use std::collections::VecDeque;
use std::fmt::Write as _;

use axum::Router;
use featureops_proto::v1;
use featureops_simulation::story::{Output, Person, SECOND, Story};
use prost_types::Struct;

use super::script::SCRIPT;

const USERS: usize = 120;
/// The rows of the generated table.
const ROWS: usize = 240;

pub struct World<'a> {
    story: &'a Story,
    admin: Person<'a>,
    colleague: Person<'a>,
    /// Each placeholder, and what it stands for.
    places: Vec<(String, String)>,
    last_folder: Cell<u32>,
}

impl<'a> World<'a> {
    /// Numbers, such as a decision's, begin in the first of the environments.
    pub fn play<T: Send>(environments: &[&str], steps: impl FnOnce(&World<'_>) -> T + Send) -> T {
        Story::play(1, |story| steps(&World::prepare(story, environments)))
    }

    /// Works through a queue, on as few nodes as possible. `step` returns false if earlier steps have used up what it needs.
    pub fn play_all<T: Send>(
        environments: &[&str],
        mut queue: VecDeque<T>,
        mut step: impl FnMut(&World<'_>, &T, bool) -> bool + Send,
    ) {
        while !queue.is_empty() {
            Self::play(environments, |world| {
                let mut is_fresh = true;
                while queue
                    .front()
                    .is_some_and(|item| step(world, item, is_fresh) || is_fresh)
                {
                    queue.pop_front();
                    is_fresh = false;
                }
            });
        }
    }

    fn prepare(story: &'a Story, environments: &[&str]) -> Self {
        let admin = story.operator().invite("admin", "--role admin");
        let files = SCRIPT.files().chain([("table.csv", table())]);
        let mut places: Vec<_> = files
            .map(|(name, content)| (format!("<{name}>"), story.file(name, content)))
            .collect();
        let folder = story.file("here", "").replace("/here", "");
        places.push(("<folder>".to_owned(), folder));
        places.push(("<url>".to_owned(), listen(story)));

        let world = Self {
            story,
            colleague: admin.invite("colleague", "--role admin"),
            admin,
            places,
            last_folder: Cell::new(0),
        };
        world.run_section("cluster", environments[0]);
        for environment in environments {
            world.run_section("definitions", environment);
            world.send_traffic(environment);
            world.run_section("afterwards", environment);
        }
        world
    }

    pub fn run_section(&self, section: &str, environment: &str) {
        for line in SCRIPT.section(section) {
            let (person, line) = match line.strip_prefix("colleague: ") {
                Some(line) => (&self.colleague, line),
                None => (&self.admin, line.as_str()),
            };
            person.working_in(environment).run(&self.filled(line));
        }
        self.story.jump(SECOND);
    }

    /// Each user meets the experiment on `banner`, and some of them buy.
    fn send_traffic(&self, environment: &str) {
        let mut report = v1::ReportActivityRequest {
            environment: environment.to_owned(),
            batch_id: format!("{environment:0>16}"),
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
                flag: "banner".into(),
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

    fn filled(&self, line: &str) -> String {
        let places = self.places.iter();
        places.fold(line.to_owned(), |line, (name, value)| {
            line.replace(name, value)
        })
    }

    /// Runs a line, in which `<out>` stands for a new folder. The output ends with the files that were written there.
    pub fn attempt(&self, line: &str) -> Output {
        if !line.contains("<out>") {
            return self.admin.attempt(&self.filled(line));
        }

        self.last_folder.set(self.last_folder.get() + 1);
        let folder = self.filled(&format!("<folder>/out-{}", self.last_folder.get()));
        std::fs::create_dir(&folder).unwrap();
        let mut output = self
            .admin
            .attempt(&self.filled(line).replace("<out>", &folder));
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
            "u{row},{variant},{time},{bought},{spend},{before},{country},{side},0.5,23,b{row},{later}"
        )
        .unwrap();
    }
    text
}
