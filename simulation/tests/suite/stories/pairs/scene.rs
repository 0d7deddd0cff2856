//! A node with the flag `f`, the crowd that evaluates it, and a transcript of what happened.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::LazyLock;
use std::time::Duration;

use featureops_evaluation::{Context, Snapshot, compile, evaluate};
use featureops_proto::v1;
use featureops_simulation::story::{SECOND, Story};
use featureops_state::State;
use featureops_state::traffic::Hold;
use parking_lot::Mutex;
use prost_types::Struct;

pub const ENVIRONMENT: &str = "production";
pub const FLAG: &str = "f";
pub const CROWD_SIZE: usize = 400;

/// Long enough for the node's slowest task, a flag's guard, to look once after a tick.
const SETTLING_SECONDS: u32 = 4;

const FURNITURE: [&str; 4] = [
    "flag set f --type string --variant on=Order --variant off=Buy --default off --safe off",
    "flag set gate --type boolean --variant on=true --variant off=false --default on --safe off",
    "metric set buy --kind proportion",
    "metric set fault --kind proportion --direction lower",
];

/// They never send an event, so an experiment always treats them as new users.
static CROWD: LazyLock<Vec<User>> = LazyLock::new(|| (0..CROWD_SIZE).map(User::new).collect());

/// Why a story cannot go on.
pub enum Fault {
    /// The transcript ends with the command and its error.
    Refused,
    Wrong(String),
}

pub type Played<T = ()> = Result<T, Fault>;

pub fn ensure(is_right: bool, problem: impl FnOnce() -> String) -> Played {
    if is_right {
        return Ok(());
    }
    Err(Fault::Wrong(problem()))
}

/// Someone in France, which is every mover's audience.
pub struct User {
    pub number: usize,
    pub key: String,
    pub context: Struct,
}

impl User {
    pub fn new(number: usize) -> Self {
        let key = format!("user-{number}");
        let fields = [("targetingKey", key.as_str()), ("country", "FR")]
            .map(|(name, value)| (name.to_owned(), value.into()));
        Self {
            number,
            key,
            context: Struct {
                fields: fields.into(),
            },
        }
    }
}

/// What one user gets.
pub struct Answer {
    pub has_variant: bool,
    pub is_in_experiment: bool,
}

/// The members of the crowd who get `on`.
#[derive(Default)]
pub struct Exposed {
    pub served: BTreeSet<usize>,
    /// Those who would, without the switches and prerequisites that hide the flag's rules. They get it when those go.
    pub unhidden: BTreeSet<usize>,
}

impl Exposed {
    pub fn most(&self) -> usize {
        self.served.len().max(self.unhidden.len())
    }

    pub fn gained_since(&self, earlier: &Self) -> usize {
        let served = self.served.difference(&earlier.served);
        let unhidden = self.unhidden.difference(&earlier.unhidden);
        served.count().max(unhidden.count())
    }
}

pub struct Scene<'a> {
    pub story: &'a Story,
    /// It outlives the story, so that it can also be shown after a panic.
    transcript: &'a Mutex<String>,
    start_ms: i64,
}

impl<'a> Scene<'a> {
    /// If one of `holds` needs it, `f` requires the flag `gate`.
    pub fn open(story: &'a Story, transcript: &'a Mutex<String>, holds: &[Hold]) -> Played<Self> {
        let scene = Self {
            story,
            transcript,
            start_ms: story.now_ms(),
        };

        for line in FURNITURE {
            scene.run(line)?;
        }
        if holds.contains(&Hold::Prerequisite) {
            scene.run("flag set f --update --prerequisite gate=on")?;
        }
        Ok(scene)
    }

    pub fn note(&self, line: &str) {
        let seconds = (self.story.now_ms() - self.start_ms) / 1_000;
        let mut transcript = self.transcript.lock();
        writeln!(transcript, "{:3}:{:02}  {line}", seconds / 60, seconds % 60).unwrap();
    }

    /// Runs a person's command, and returns whether it succeeded.
    pub fn attempt(&self, line: &str) -> bool {
        let output = self.story.operator().confirming().attempt(line);
        self.note(&format!("featureops {line}"));
        if output.exit_code != 0 {
            let error = crate::stories::unwrapped(&output.stderr);
            self.note(&format!("  exit code {}: {error}", output.exit_code));
        }
        output.exit_code == 0
    }

    pub fn run(&self, line: &str) -> Played {
        if self.attempt(line) {
            return Ok(());
        }
        Err(Fault::Refused)
    }

    pub fn read<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        self.story.host().replica.read(look)
    }

    /// The stories ask this only to know that they have built their situation, and that it lasts.
    pub fn has_hold(&self, hold: Hold) -> bool {
        let holds = self.read(|state| state.holds(ENVIRONMENT, FLAG));
        holds.iter().any(|active| active.hold == hold)
    }

    /// Gives the node's tasks a turn each second.
    pub fn settle(&self) {
        for _ in 0..SETTLING_SECONDS {
            self.story.jump(SECOND);
        }
    }

    pub fn pass(&self, span: Duration) {
        self.story.jump(span - SETTLING_SECONDS * SECOND);
        self.settle();
    }

    /// Evaluates the node's own flags, or else those of `other`, without recording an exposure.
    pub fn answers(&self, other: Option<&Snapshot>, users: &[User]) -> Vec<Answer> {
        let host = self.story.host();
        let published = host.publisher.load().clone();
        let unit_key = host.unit_key.get().unwrap();
        let now_ms = self.story.now_ms();
        let of_node: &Snapshot = &published.snapshot;
        let snapshot = other.unwrap_or(of_node);

        let answer = |user: &User| {
            let context = Context::new(&user.context)
                .with_unit_key(unit_key)
                .with_sticky_arms(&published.registry);
            let evaluation = evaluate(snapshot, ENVIRONMENT, FLAG, &context, now_ms);
            Answer {
                has_variant: evaluation.variant == Some("on"),
                is_in_experiment: evaluation.assignment.is_some(),
            }
        };
        users.iter().map(answer).collect()
    }

    fn crowd_with_variant(&self, other: Option<&Snapshot>) -> BTreeSet<usize> {
        let answers = self.answers(other, &CROWD);
        (0..CROWD_SIZE)
            .filter(|number| answers[*number].has_variant)
            .collect()
    }

    pub fn exposed(&self) -> Exposed {
        let unhidden = v1::Flag {
            archived: false,
            trip: None,
            disabled: false,
            prerequisites: Vec::new(),
            ..self.read(|state| state.flag(ENVIRONMENT, FLAG)).unwrap()
        };
        let compiled = compile(&unhidden, &v1::Environment::default()).unwrap();
        let snapshot = Snapshot::empty().apply([compiled], 1, self.story.now_ms());

        let exposed = Exposed {
            served: self.crowd_with_variant(None),
            unhidden: self.crowd_with_variant(Some(&snapshot)),
        };
        self.note(&format!(
            "# {} of {CROWD_SIZE} users get 'on', and {} would if nothing hid the rules",
            exposed.served.len(),
            exposed.unhidden.len()
        ));
        exposed
    }
}
