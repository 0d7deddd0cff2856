//! Random sequences of the matrix's operations, through random doors, with the matrix's checks after each.

use featureops_simulation::story::Story;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::checks;
use super::crowd::Users;
use super::doors::Door;
use super::operations::{self, OPERATIONS, Operation};
use super::report::Report;
use super::situations::{self, SITUATIONS, Situation};
use super::step::{self, Step, Then};
use super::view::View;
use super::world::{Actor, World};

const STEPS: usize = 8;
/// These would leave the later steps without the colleague, the rights or the resources that they need.
const LEFT_OUT: [&str; 7] = [
    "require-approval",
    "delete-staging",
    "archive-everywhere",
    "promote-overrides",
    "create",
    "delete-segment",
    "on-with-another",
];

/// An operation's name, its door, and what follows it.
type NamedStep = (&'static str, Door, Then);

/// Situations with steps that chance seldom draws.
const CHOSEN: [(&str, &[NamedStep]); 10] = [
    (
        "experiment-in-germany",
        &[
            ("ship", Door::Command, Then::Nothing),
            ("rollout", Door::Command, Then::Undo),
            ("rollout-in-germany", Door::Command, Then::Undo),
            ("on", Door::Command, Then::Undo),
            ("on-for-pros", Door::Command, Then::Nothing),
            ("share-25", Door::LaterChange, Then::Nothing),
            ("german-share-25", Door::Command, Then::Nothing),
        ],
    ),
    (
        "experiment-in-germany",
        &[
            ("test-audience", Door::Request, Then::Nothing),
            ("ship", Door::Command, Then::Nothing),
            ("share-70", Door::Command, Then::Nothing),
        ],
    ),
    (
        "experiment-beside-rules",
        &[
            ("gate-off", Door::Command, Then::Nothing),
            ("gate-on", Door::LaterChange, Then::Nothing),
            ("kill", Door::Command, Then::Nothing),
        ],
    ),
    (
        "rollout",
        &[
            ("alarm", Door::Command, Then::Nothing),
            ("limit-protection", Door::Command, Then::Nothing),
        ],
    ),
    (
        "restored",
        &[
            ("cancel-rollout", Door::Command, Then::Nothing),
            ("schedule", Door::Command, Then::Nothing),
        ],
    ),
    (
        "schedule",
        &[
            ("experiment-in-germany", Door::Request, Then::Nothing),
            ("ship", Door::Command, Then::Nothing),
            ("experiment-on-a-share", Door::Command, Then::Nothing),
        ],
    ),
    (
        "rules",
        &[
            ("kill", Door::Command, Then::Nothing),
            ("off", Door::Command, Then::Nothing),
            ("owner-everywhere", Door::Command, Then::Nothing),
        ],
    ),
    (
        "overdue-schedule",
        &[
            ("cancel-schedule", Door::Command, Then::Nothing),
            ("rollout-in-germany", Door::Command, Then::Undo),
        ],
    ),
    (
        "new",
        &[
            ("limit-protection", Door::Command, Then::Nothing),
            ("rollout-in-germany", Door::Command, Then::Nothing),
        ],
    ),
    (
        "experiment-in-germany",
        &[
            ("ship", Door::Command, Then::Nothing),
            ("off", Door::Command, Then::Nothing),
            ("on-for-pros", Door::Command, Then::Nothing),
            ("archive", Door::Command, Then::Undo),
        ],
    ),
];

fn weight(operation: &Operation) -> u32 {
    match operation.users {
        _ if LEFT_OUT.contains(&operation.name) => 0,
        // Few states have what it needs.
        _ if operation.home != "rules" => 4,
        Users::Nobody => 1,
        _ => 3,
    }
}

fn draw(rng: &mut StdRng, view: &View) -> Step {
    let applicable: Vec<_> = OPERATIONS
        .iter()
        .copied()
        .filter(|operation| operation.applies_to(view))
        .collect();
    let operation = *applicable
        .choose_weighted(rng, |operation| weight(operation))
        .unwrap();
    let doors: Vec<_> = Door::ALL
        .into_iter()
        .filter(|door| door.takes(operation))
        .collect();
    // For a flag that is off, the console's button and the sentence are those of the operation `restore`.
    let has_only_command = operation.name == "on" && view.cart().disabled;
    let door = if rng.random_bool(0.5) || has_only_command {
        Door::Command
    } else {
        *doors.choose(rng).unwrap()
    };
    let mut sequels = vec![
        (12, Then::Nothing),
        (2, Then::Wait),
        (1, Then::Harm),
        (1, Then::Restart),
    ];
    // At the other doors, a colleague's edit would be undone too.
    sequels.extend((door == Door::Command).then_some((6, Then::Undo)));
    let (_, then) = *sequels.choose_weighted(rng, |(weight, _)| *weight).unwrap();
    Step {
        operation,
        door,
        then,
    }
}

/// Ends at the first step that fails, because the state is then no longer one that the product allows.
fn play_steps(
    situation: &'static Situation,
    replay: &str,
    report: &Report,
    mut next_step: impl FnMut(&View) -> Option<Step> + Send,
) {
    report.catching(replay, || {
        Story::play(super::cells::SEED, |story| {
            let world = World::prepare(story, situation, Actor::Author);
            let mut view = world.view();
            while let Some(next) = next_step(&view) {
                let record = step::play(&world, next, view, None);
                let findings = checks::findings(&record);
                let has_failed = !findings.is_empty();
                if has_failed {
                    let guard = record.before.guard_status().map(|status| &status.state);
                    let decision = record.after.decisions.first();
                    println!("{replay}: the guardrails' state was {guard:?}");
                    println!("The answer: {:.2000}", record.answer.text);
                    println!("The latest decision: {:.600}", format!("{decision:?}"));
                }
                report.add(replay, &world.transcript(), findings, record.answer.is_done);
                if has_failed {
                    return;
                }
                view = world.view();
            }
        });
    });
}

pub fn play(seed: u64, report: &Report) {
    let mut rng = StdRng::seed_from_u64(seed);
    let situation = SITUATIONS.choose(&mut rng).unwrap();
    let replay = format!("FEATUREOPS_SEED={seed} FEATUREOPS_STORIES=1");
    let mut numbers = 0..STEPS;
    play_steps(situation, &replay, report, |view| {
        numbers.next().map(|_| draw(&mut rng, view))
    });
}

pub fn play_chosen(report: &Report) {
    for (situation, steps) in CHOSEN {
        let mut remaining = steps.iter();
        play_steps(situations::named(situation), "", report, |_| {
            let &(name, door, then) = remaining.next()?;
            Some(Step {
                operation: operations::named(name),
                door,
                then,
            })
        });
    }
}
