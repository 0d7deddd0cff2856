//! The ways in which an operation reaches the node.

pub mod browser;
pub mod mcp;

use featureops_proto::v1;
use featureops_simulation::story::{Output, SECOND};
use serde_json::{Value, json};

pub use self::browser::{Browser, Form};
use super::operations::{Operation, REASON, fill};
use super::view::{CART, PRODUCTION, View};
use super::world::{Actor, World};

const CONFLICT: u8 = 5;
const UPDATE: &str = "flag set cart --update ";

/// The starts of the commands that can be a part of a change request.
const REQUESTED: [&str; 19] = [
    "flag on",
    "flag off",
    "flag set",
    "flag force",
    "flag unforce",
    "flag archive",
    "flag revert",
    "flag import",
    "environment promote",
    "segment set",
    "segment add",
    "segment remove",
    "holdout set",
    "rollout start",
    "rollout advance",
    "experiment run",
    "experiment start",
    "experiment stop",
    "resume",
];
/// How many of those, from the first on, can also have a time.
const SCHEDULED: usize = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Door {
    Command,
    /// A change request, which is approved after a colleague's edit, and refreshed first if that is needed.
    Request,
    /// `change submit --at`.
    LaterChange,
    /// `schedule create`.
    Schedule,
    /// A commit to a flags file that has been applied before, merged after a colleague's edit.
    Apply,
    /// A commit to a flags file that has only been exported. Nobody else edits, so no conflict can hide its effect.
    FirstApply,
    /// A form of the console, after signing in with a password.
    Console,
    /// An editor of the console that stays open during a colleague's edit, after signing in with a token.
    OpenEditor,
    Ask,
    Mcp,
}

/// What came back to the actor.
#[derive(Debug, Clone, Default)]
pub struct Answer {
    /// The operation was carried out: it was not refused, and waits for nobody.
    pub is_done: bool,
    /// Everything that the actor could read.
    pub text: String,
    pub stderr: String,
    /// The actor was asked for a reason, and gave one.
    pub has_reason: bool,
    /// The markup of each page that the console showed.
    pub pages: Vec<String>,
}

impl Answer {
    pub fn of(output: &Output, line: &str) -> Self {
        Self {
            is_done: output.exit_code == 0,
            text: format!("{}{}", output.stdout, output.stderr),
            stderr: output.stderr.clone(),
            has_reason: line.contains(REASON),
            pages: Vec::new(),
        }
    }

    fn followed_by(self, later: Self) -> Self {
        Self {
            is_done: later.is_done,
            text: self.text + &later.text,
            stderr: self.stderr + &later.stderr,
            has_reason: self.has_reason || later.has_reason,
            pages: [self.pages, later.pages].concat(),
        }
    }
}

/// The command line of an operation. `<flagd>` stands for a flagd document in which `cart` is on for pro users.
pub fn command(world: &World<'_>, operation: &Operation, view: &View) -> String {
    let line = fill(operation.command, view).unwrap();
    if !line.contains("<flagd>") {
        return line;
    }
    let variants = view.cart().variants.iter();
    let variants =
        variants.map(|(name, value)| (name, json!(featureops_values::json::Json(value))));
    let cart = json!({
        "state": "ENABLED",
        "variants": Value::from_iter(variants),
        "defaultVariant": "off",
        "targeting": {"if": [{"==": [{"var": "plan"}, "pro"]}, "on"]},
    });
    let document = json!({"flags": {"cart": cart}}).to_string();
    line.replace("<flagd>", &world.story.file("flagd.json", document))
}

/// `change submit` for a command. The reason of `flag on` and its like moves before the `--`.
pub fn submission(operation: &Operation, line: &str, options: &str) -> String {
    let reason = format!("--reason '{REASON}'");
    if let Some(rest) = line.strip_prefix("change submit") {
        return format!("change submit {options}{rest}");
    }
    let mut line = line.to_owned();
    if operation.command.contains("{reason}") {
        line = line.replace(&reason, "");
    }
    let time = if line.contains(" --at +10m --until") {
        " --at +10m"
    } else {
        ""
    };
    format!(
        "change submit {options} {reason}{time} -- {}",
        line.replace(time, "")
    )
}

impl Door {
    pub const ALL: [Self; 10] = [
        Self::Command,
        Self::Request,
        Self::LaterChange,
        Self::Schedule,
        Self::Apply,
        Self::FirstApply,
        Self::Console,
        Self::OpenEditor,
        Self::Ask,
        Self::Mcp,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Request => "request",
            Self::LaterChange => "later-change",
            Self::Schedule => "schedule",
            Self::Apply => "apply",
            Self::FirstApply => "first-apply",
            Self::Console => "console",
            Self::OpenEditor => "open-editor",
            Self::Ask => "ask",
            Self::Mcp => "mcp",
        }
    }

    pub fn takes(self, operation: &Operation) -> bool {
        let command = operation.command;
        let is_one_of = |starts: &[&str]| {
            starts.iter().any(|start| command.starts_with(start)) && !command.contains("--until")
        };
        match self {
            Self::Command => true,
            // These belong to one environment.
            Self::Request | Self::LaterChange | Self::Schedule
                if operation.is_for_all_environments() || command.contains("--to staging") =>
            {
                false
            }
            Self::Request => is_one_of(&REQUESTED),
            Self::LaterChange => is_one_of(&REQUESTED[..SCHEDULED]),
            Self::Schedule => command.starts_with(UPDATE) && !command.contains("--put-variant"),
            Self::Apply => operation.file.is_some(),
            // An export cannot tell whether a list or a metric has changed since, so the first `apply` stops at those.
            Self::FirstApply => {
                operation.file.is_some() && !is_one_of(&["segment add", "metric set"])
            }
            Self::Console => operation.form.is_some(),
            Self::OpenEditor => operation
                .form
                .is_some_and(|form| form.buttons.contains(&"review")),
            Self::Ask => operation.sentence.is_some(),
            // An agent leaves the kill switch and the end of an experiment to people.
            Self::Mcp => {
                operation.sentence.is_some() && !is_one_of(&["trip", "resume", "experiment stop"])
            }
        }
    }

    /// Sends the operation. A door at which a write waits calls `meanwhile` during the wait.
    pub fn send(
        self,
        world: &World<'_>,
        operation: &Operation,
        view: &View,
        meanwhile: &mut dyn FnMut(),
    ) -> Answer {
        let line = command(world, operation, view);
        let sentence = operation.sentence.unwrap_or_default();
        match self {
            Self::Command => run(world, &line),
            Self::Request => request(world, operation, &line, meanwhile),
            Self::LaterChange => {
                let id = format!("c{}", world.new_id());
                let line = submission(operation, &line, &format!("--id {id} --at +20s"));
                schedule(world, &line, meanwhile)
            }
            Self::Schedule => {
                let options = line.strip_prefix(UPDATE).unwrap();
                let line = format!("schedule create cart --at +20s --note '{REASON}' {options}");
                schedule(world, &line, meanwhile)
            }
            Self::Apply | Self::FirstApply => {
                apply(world, operation, self == Self::FirstApply, meanwhile)
            }
            Self::Console => {
                let browser = Browser::sign_in_by_password(world);
                browser::submit(world, browser, &operation.form.unwrap(), view, &mut || {})
            }
            Self::OpenEditor => {
                let browser = Browser::sign_in(world.story, &world.person);
                browser::submit(world, browser, &operation.form.unwrap(), view, meanwhile)
            }
            Self::Ask => {
                let answer = run(world, &format!("ask --yes '{sentence} because {REASON}'"));
                let is_done = answer.is_done && answer.text.contains("Applied.");
                Answer { is_done, ..answer }
            }
            Self::Mcp => mcp::apply_change(world, sentence),
        }
    }
}

fn run(world: &World<'_>, line: &str) -> Answer {
    Answer::of(&world.attempt(line), line)
}

pub fn change(world: &World<'_>, id: &str) -> v1::ChangeRequest {
    let name = format!("{PRODUCTION}/changes/{id}");
    world.colleague.call(v1::GetChangeRequest { name }).unwrap()
}

fn request(
    world: &World<'_>,
    operation: &Operation,
    line: &str,
    meanwhile: &mut dyn FnMut(),
) -> Answer {
    let id = format!("c{}", world.new_id());
    let mut answer = run(
        world,
        &submission(operation, line, &format!("--id {id} --request-approval")),
    );
    if !answer.is_done || world.actor != Actor::Author {
        return answer;
    }

    meanwhile();
    if !change(world, &id).conflict.is_empty() {
        answer = answer.followed_by(run(world, &format!("change refresh {id}")));
        if !answer.is_done {
            return answer;
        }
    }
    let approval = format!("change approve {id} --etag {}", change(world, &id).etag);
    answer.followed_by(Answer::of(&world.colleague_attempts(&approval), ""))
}

fn schedule(world: &World<'_>, line: &str, meanwhile: &mut dyn FnMut()) -> Answer {
    let list = || {
        let request = v1::ListSchedulesRequest {
            parent: PRODUCTION.to_owned(),
            show_finished: true,
            ..Default::default()
        };
        world.colleague.call(request).unwrap().schedules
    };
    let earlier = list();
    let answer = run(world, line);
    if !answer.is_done {
        return answer;
    }

    meanwhile();
    world.pass(20 * SECOND);
    let mut added = list();
    added.retain(|schedule| earlier.iter().all(|old| old.name != schedule.name));
    let reasons: String = added
        .iter()
        .map(|schedule| schedule.reason.as_str())
        .collect();
    Answer {
        is_done: added
            .iter()
            .all(|schedule| schedule.state() == v1::schedule::State::Done),
        text: answer.text + &reasons,
        ..answer
    }
}

fn apply(
    world: &World<'_>,
    operation: &Operation,
    is_first: bool,
    meanwhile: &mut dyn FnMut(),
) -> Answer {
    let story = world.story;
    let mut file = world.colleague.json("export --drift keep --yes");
    // The story's clock stands still, and an export counts an edit of its own instant as seen.
    story.wait(std::time::Duration::from_secs(2));

    let beta = file["segments"]["beta"].as_object_mut().unwrap();
    let has_list = operation.name == "member";
    let wallet = &world.view().served["wallet"];
    let knows_members = (0..10).all(|user| (wallet[user].variant == "on") == (user == 1));
    if has_list {
        beta.remove("hasList");
        beta.insert("list".to_owned(), "members.txt".into());
        story.file("members.txt", "user-1\n");
        story.file("longer.txt", "user-1\nuser-5\n");
    }
    if !is_first {
        let path = story.file("flags.json", file.to_string());
        world.colleague_attempts(&format!("apply {path}"));
    }

    operation.file.unwrap()(&mut file);
    world.note(&format!(
        "# the file is edited for the operation '{}'",
        operation.name
    ));
    if !is_first {
        meanwhile();
    }
    let path = story.file("flags.json", file.to_string());
    let line = format!("apply {path} --prune --reason '{REASON}'");
    let output = world.attempt(&line);
    let mut answer = Answer::of(&output, &line);
    // A flag that `--prune` leaves is named.
    answer.is_done &= !(answer.text.contains("nothing to apply") && answer.text.contains(CART));
    // Two additions to a list never contradict each other.
    if has_list && knows_members && output.exit_code == CONFLICT {
        answer.is_done = true;
    }
    answer
}
