//! What a story tests, and its steps. Variants are named by their place in the experiment, where 0 is control.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    Fixed,
    Autopilot,
    Bandit(&'static str),
    Model(&'static str),
    Ramp,
    Search,
    Campaign,
}

/// Consecutive seeds take these in turn. The autopilot makes the most kinds of decision, so it comes up most often.
const POLICIES: [Policy; 16] = [
    Policy::Autopilot,
    Policy::Fixed,
    Policy::Bandit("thompson"),
    Policy::Model("tree"),
    Policy::Autopilot,
    Policy::Campaign,
    Policy::Bandit("top-two"),
    Policy::Ramp,
    Policy::Autopilot,
    Policy::Bandit("ucb1"),
    Policy::Model("linucb"),
    Policy::Search,
    Policy::Autopilot,
    Policy::Bandit("kl-ucb"),
    Policy::Campaign,
    Policy::Bandit("epsilon-greedy"),
];

#[derive(Debug, Clone, Copy)]
pub struct Design {
    pub policy: Policy,
    /// The treatment under which the most users buy.
    pub best: usize,
    /// With a longer one, a bandit makes routine moves before it confirms a winner.
    pub min_duration: &'static str,
    /// The flag's own guardrail watches errors, instead of the experiment's. It lowers a share before it removes a variant.
    pub has_flag_guardrail: bool,
    /// A ship then adds a rule, and leaves the default.
    pub has_prerequisite: bool,
    pub keeps_history: bool,
}

impl Design {
    pub fn of(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(!seed);
        let policy = POLICIES[seed as usize % POLICIES.len()];
        Self {
            policy,
            best: if policy == Policy::Ramp {
                1
            } else {
                rng.random_range(1..=2)
            },
            min_duration: pick(&mut rng, &["3s", "15m"]),
            has_flag_guardrail: rng.random_bool(0.2),
            has_prerequisite: policy != Policy::Campaign && rng.random_bool(0.2),
            keeps_history: rng.random_bool(0.1),
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub enum Target {
    Oldest,
    Newest,
    Ship,
}

#[derive(Debug, Clone, Copy)]
pub enum Step {
    /// New users arrive and buy. Those of one treatment may meet errors.
    Traffic {
        harmed: Option<usize>,
    },
    /// The treatments' shares are in proportion to `parts`, in turn, and control has two parts.
    Allocate {
        parts: [u32; 2],
        new_users_only: bool,
    },
    /// Long enough for a cool-down to end.
    Wait,
    /// A command that is the same in every story. It may be refused.
    Command(&'static str),
    /// `experiment VERB` on the flag's experiment.
    Steer(&'static str),
    /// A change of the flag that concerns none of the story's users. A new rule still starts a new phase.
    Edit(&'static str),
    /// Ends whatever keeps automation from acting: a kill switch, a pause or a lowered level.
    CarryOn,
    Approve,
    Revert(Target),
    /// Another experiment, with these options, if the flag is free.
    FollowUp(&'static str),
    Restart,
}

const SWITCHES: [&str; 4] = [
    "trip f --reason Errors",
    "resume f --reason Fixed",
    "flag set f --update --disabled",
    "campaign pause f",
];

const LEVELS: [&str; 6] = [
    "autonomy set f --growth recommend",
    "autonomy set f --growth guarded",
    "autonomy set f --growth bounded",
    "autonomy set f --protection recommend",
    "autonomy limit --growth recommend",
    "autonomy limit --action promote=recommend",
];

const EDITS: [&str; 4] = [
    "flag set f --update --owner web",
    "flag set f --update --description Checkout --tag web",
    "flag force f --unit tester --variant a",
    r#"flag off f --for 'country = "IS"'"#,
];

const FOLLOW_UPS: [&str; 4] = [
    "",
    "--variant c",
    "--autopilot",
    r#"--for 'device = "phone"'"#,
];

fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(rng).unwrap()
}

/// Steps that belong together, so that a short story gets far.
fn draw_episode(rng: &mut StdRng) -> Vec<Step> {
    use Step::*;
    let healthy = Traffic { harmed: None };
    let harmful = Traffic {
        harmed: Some(rng.random_range(1..=2)),
    };
    let allocate = Allocate {
        parts: pick(
            rng,
            &[[2, 0], [2, 0], [0, 2], [0, 2], [0, 0], [1, 1], [1, 3]],
        ),
        new_users_only: rng.random_bool(0.35),
    };
    let revert = Revert(pick(rng, &[Target::Oldest, Target::Newest]));
    let edit = Edit(pick(rng, &EDITS));
    let follow_up = FollowUp(pick(rng, &FOLLOW_UPS));
    let after_ship = pick(rng, &[edit, edit, follow_up, follow_up, Restart]);

    let weighted = [
        (3, vec![healthy]),
        (3, vec![harmful]),
        (3, vec![harmful, revert]),
        (1, vec![harmful, harmful, harmful, edit, Wait, healthy]),
        (2, vec![harmful, allocate, CarryOn, healthy]),
        (4, vec![allocate, Wait, healthy]),
        (1, vec![allocate]),
        (
            3,
            vec![healthy, healthy, Approve, after_ship, Revert(Target::Ship)],
        ),
        (2, vec![revert]),
        (2, vec![Command(pick(rng, &SWITCHES))]),
        (1, vec![Command(pick(rng, &LEVELS))]),
        (1, vec![Steer(pick(rng, &["pause", "stop"]))]),
        (2, vec![edit, Wait]),
        (3, vec![CarryOn]),
        (1, vec![Approve]),
        (2, vec![follow_up]),
        (1, vec![Restart]),
    ];
    let chosen = weighted.choose_weighted(rng, |(weight, _)| *weight);
    chosen.unwrap().1.clone()
}

pub fn draw(seed: u64) -> Vec<Step> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut steps = Vec::from_iter(
        rng.random_bool(0.6)
            .then_some(Step::Traffic { harmed: None }),
    );
    for _ in 0..rng.random_range(5..=10) {
        steps.extend(draw_episode(&mut rng));
    }
    steps
}
