//! How each mover is started and fed, and how far it may have come. The node's own tasks move it.

use featureops_proto::timestamp;
use featureops_proto::v1::under_way::Kind;
use featureops_proto::v1::{self, campaign};
use featureops_simulation::story::{MINUTE, SECOND};
use featureops_state::standing::Subject;
use featureops_state::traffic::Mover;

use super::scene::{CROWD_SIZE, ENVIRONMENT, FLAG, Played, Scene, User};

pub const AGENT: &str = "--principal agent:bot";

/// When a stage, a step, a schedule or an end is due. The slowest hold begins before then.
const DUE_MINUTES: i64 = 12;
/// A rising ramp goes from 10% to 100% in this time.
const RAMP_MINUTES: i64 = 30;
const MINUTE_MS: i64 = 60_000;

const FRANCE: &str = r#"country = "FR""#;
/// Gives a guardrail a split to judge and to reduce, whatever the crowd gets.
const AMERICAN_SHARE: &str = r#"flag on f --for 'country = "US"' --share 50%"#;
const DRAFT: &str =
    "experiment create e --flag f --arm off --arm on --primary-metric buy --cool-down 1s";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// It gives `on` to more users.
    Up,
    Down,
}

pub const fn is_experiment(mover: Mover) -> bool {
    match mover {
        Mover::Step | Mover::Allocation | Mover::Ship => true,
        Mover::Stage | Mover::Ramp | Mover::Schedule | Mover::End | Mover::Round | Mover::Agent => {
            false
        }
    }
}

/// What it is among the things under way, in the state and in the API. An agent's write is refused, and so is not listed.
pub const fn listed_as(mover: Mover) -> Option<(Subject, Kind)> {
    match mover {
        Mover::Stage => Some((Subject::Rollout, Kind::Rollout)),
        Mover::Ramp => Some((Subject::Ramp, Kind::Ramp)),
        Mover::Schedule | Mover::End => Some((Subject::Schedule, Kind::Schedule)),
        Mover::Step | Mover::Allocation | Mover::Ship => {
            Some((Subject::Experiment, Kind::Experiment))
        }
        Mover::Round => Some((Subject::Campaign, Kind::Campaign)),
        Mover::Agent => None,
    }
}

/// The highest share, in percent, that a rising mover may have reached after its clock has run for this long.
/// One without a clock catches up as soon as it is free.
pub fn highest_percent(mover: Mover, running_ms: i64, is_free: bool) -> f64 {
    match mover {
        Mover::Ramp => {
            let part = running_ms as f64 / (RAMP_MINUTES * MINUTE_MS) as f64;
            10.0 + 90.0 * part.min(1.0)
        }
        Mover::Stage | Mover::Step if running_ms < DUE_MINUTES * MINUTE_MS => 10.0,
        Mover::Stage | Mover::Step => 60.0,
        Mover::Schedule | Mover::End | Mover::Agent if is_free => 60.0,
        Mover::Allocation | Mover::Ship if is_free => 100.0,
        Mover::Round if is_free => 20.0,
        Mover::Schedule | Mover::Agent => 10.0,
        Mover::Allocation | Mover::Ship => 50.0,
        Mover::End | Mover::Round => 0.0,
    }
}

/// A mover that is under way, with the people and the application around it.
pub struct Work {
    mover: Mover,
    direction: Direction,
    is_due: bool,
    /// The purchases of the experiment's first users, which arrive late.
    late_purchases: Vec<v1::Outcome>,
    next_visitor: usize,
}

fn ramp(scene: &Scene<'_>, direction: Direction) -> String {
    let now_ms = scene.story.now_ms() / 1_000 * 1_000;
    let [start, due, end] =
        [0, DUE_MINUTES, RAMP_MINUTES].map(|minutes| timestamp(now_ms + minutes * MINUTE_MS));
    let serve = match direction {
        Direction::Up => format!(r#"on from 10% at "{start}" to 100% at "{end}" else off"#),
        Direction::Down => format!(r#"off from 40% at "{start}" to 100% at "{due}" else on"#),
    };
    format!("flag set f --update --rule '{FRANCE} -> ramp {serve}'")
}

fn on_in_france(percent: u32) -> String {
    format!("flag on f --for '{FRANCE}' --share {percent}%")
}

fn off_in_france() -> String {
    format!("flag off f --for '{FRANCE}'")
}

/// A person's commands that start the mover.
fn commands(scene: &Scene<'_>, mover: Mover, direction: Direction) -> Vec<String> {
    let due = format!("{DUE_MINUTES}m");
    let start = "experiment start e --autonomy A4".to_owned();
    match (mover, direction) {
        (Mover::Stage, _) => vec![format!(
            "rollout start f --variant on --for '{FRANCE}' --by-time --stages 10:{due},60:1d,100"
        )],
        (Mover::Ramp, _) => vec![ramp(scene, direction)],
        (Mover::Schedule, Direction::Up) => vec![
            on_in_france(10),
            format!("{} --at +{due}", on_in_france(60)),
        ],
        (Mover::Schedule, Direction::Down) => {
            vec![on_in_france(60), format!("{} --at +{due}", off_in_france())]
        }
        (Mover::End, Direction::Up) => vec![
            on_in_france(60),
            format!("{} --until +{due}", off_in_france()),
        ],
        (Mover::End, Direction::Down) => vec![format!("{} --until +{due}", on_in_france(60))],
        (Mover::Step, _) => vec![
            format!("{DRAFT} --policy ramp --step 10%:{due} --step 60%:1d --new-arm-cap 100%"),
            start,
        ],
        (Mover::Allocation, _) => vec![
            format!("{DRAFT} --new-arm-cap 90% --min-duration 0s"),
            start,
        ],
        // With two variants, the autopilot keeps an even split until it ships.
        (Mover::Ship, _) => vec![
            "experiment run f --name e --metric buy --autopilot --min-duration 0s".to_owned(),
        ],
        // At this level, the first round waits for approval.
        (Mover::Round, _) => vec![
            "campaign create f --primary-metric buy --guardrail fault --idea on --no-generation --autonomy A4"
                .to_owned(),
        ],
        (Mover::Agent, Direction::Up) => vec![on_in_france(10)],
        (Mover::Agent, Direction::Down) => vec![on_in_france(60)],
    }
}

fn stored_campaign(scene: &Scene<'_>) -> v1::Campaign {
    let stored = scene.read(|state| state.stored::<v1::Campaign>(ENVIRONMENT, FLAG));
    stored.unwrap().value
}

impl Work {
    /// Starts the mover. One that needs evidence, an approval or a write does not move before [`Self::make_due`].
    pub fn start(scene: &Scene<'_>, mover: Mover, direction: Direction) -> Played<Self> {
        if !is_experiment(mover) {
            scene.run(AMERICAN_SHARE)?;
        }
        for line in commands(scene, mover, direction) {
            scene.run(&line)?;
        }
        scene.settle();

        let mut work = Self {
            mover,
            direction,
            is_due: false,
            late_purchases: Vec::new(),
            next_visitor: CROWD_SIZE,
        };
        if mover == Mover::Round {
            let is_proposed = || stored_campaign(scene).proposal.is_some();
            scene.story.wait_until(MINUTE, is_proposed);
        }
        if is_experiment(mover) {
            let mut report = work.visit(scene);
            work.late_purchases = std::mem::take(&mut report.outcomes);
            send(scene, report);
        }
        Ok(work)
    }

    /// Gives the mover all that it needs, apart from time.
    pub fn make_due(&mut self, scene: &Scene<'_>) -> Played {
        self.is_due = true;
        let report = v1::ReportActivityRequest {
            batch_id: format!("{:016}", 0),
            outcomes: std::mem::take(&mut self.late_purchases),
            ..Default::default()
        };
        send(scene, report);

        if self.mover == Mover::Round {
            scene.run("campaign approve f")?;
        }
        Ok(())
    }

    /// What the application and the agent do whenever time passes.
    pub fn feed(&mut self, scene: &Scene<'_>) {
        if !self.is_due {
            return;
        }

        match self.mover {
            Mover::Step | Mover::Allocation | Mover::Ship => send(scene, self.visit(scene)),
            Mover::Agent => {
                let write = match self.direction {
                    Direction::Up => on_in_france(60),
                    Direction::Down => off_in_france(),
                };
                scene.attempt(&format!("{AGENT} {write}"));
            }
            Mover::Stage | Mover::Ramp | Mover::Schedule | Mover::End | Mover::Round => {}
        }
    }

    /// What a campaign needs from a person after a hold: it may have paused itself, and a rollout may use its flag.
    pub fn carry_on(&self, scene: &Scene<'_>, is_free: bool) {
        if self.mover != Mover::Round {
            return;
        }

        let flag = scene.read(|state| state.flag(ENVIRONMENT, FLAG)).unwrap();
        if is_free && flag.rollout_basis_points.is_some() {
            scene.attempt("rollout cancel f");
        }
        if stored_campaign(scene).state() == campaign::State::Paused {
            scene.attempt("campaign resume f");
        }
    }

    /// Whether this many users of the crowd show that the mover has moved.
    pub fn has_moved(&self, users: usize) -> bool {
        let percent = 100 * users / CROWD_SIZE;
        if self.direction == Direction::Down {
            // A bandit goes on exploring.
            return users == 0 || (self.mover == Mover::Allocation && percent <= 30);
        }

        match self.mover {
            Mover::Round => percent >= 10,
            Mover::Stage
            | Mover::Ramp
            | Mover::Schedule
            | Mover::End
            | Mover::Step
            | Mover::Agent => percent >= 45,
            Mover::Allocation => percent >= 70,
            Mover::Ship => percent == 100,
        }
    }

    /// New users evaluate the flag. Most of those with the better variant buy, and few of the others.
    fn visit(&mut self, scene: &Scene<'_>) -> v1::ReportActivityRequest {
        // A step needs users, but no evidence.
        let needs_evidence = self.mover != Mover::Step;
        let count = if needs_evidence { 300 } else { 100 };
        let numbers = self.next_visitor..self.next_visitor + count;
        self.next_visitor = numbers.end;
        let users: Vec<User> = numbers.map(User::new).collect();
        let answers = scene.answers(None, &users);

        let mut report = v1::ReportActivityRequest {
            batch_id: format!("{:016}", self.next_visitor),
            ..Default::default()
        };
        for (user, answer) in users.into_iter().zip(answers) {
            if !answer.is_in_experiment {
                continue;
            }

            let has_better = answer.has_variant == (self.direction == Direction::Up);
            let buyers_in_ten = if has_better { 8 } else { 1 };
            if needs_evidence && user.number % 10 < buyers_in_ten {
                report.outcomes.push(v1::Outcome {
                    metric: "buy".into(),
                    unit: user.key,
                    ..Default::default()
                });
            }

            let variant = if answer.has_variant { "on" } else { "off" };
            report.evaluations.push(v1::LocalEvaluation {
                flag: FLAG.into(),
                variant: variant.into(),
                context: Some(user.context),
                count: 1,
                ..Default::default()
            });
        }
        report
    }
}

fn send(scene: &Scene<'_>, report: v1::ReportActivityRequest) {
    if report.evaluations.is_empty() && report.outcomes.is_empty() {
        return;
    }

    scene.note(&format!(
        "# the application reports {} new users and {} purchases",
        report.evaluations.len(),
        report.outcomes.len()
    ));
    scene.story.operator().call(report).unwrap();
    scene.story.jump(SECOND);
}
