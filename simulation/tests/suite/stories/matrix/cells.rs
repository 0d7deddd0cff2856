//! Which cells there are, and how they are chosen and played.

use std::collections::BTreeSet;

use featureops_simulation::story::Story;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::checks::{self, Finding};
use super::crowd::Users;
use super::doors::Door;
use super::operations::{OPERATIONS, Operation, Reach};
use super::report::Report;
use super::situations::{SITUATIONS, Situation};
use super::step::{self, Record, Step, Then};
use super::view::View;
use super::world::{Actor, World};

/// Every cell has the same keys and salts, so that it plays alike in any sample and shard.
pub const SEED: u64 = 1;
/// Besides an operation's home, the other doors are tried in these situations, where writes have consequences.
const BUSY: [&str; 3] = ["rollout", "experiment", "campaign"];
/// Where an agent must not reach more users.
const PAUSED: [&str; 6] = [
    "rollout-reduced",
    "rollout-blind",
    "autopilot-reduced",
    "kill-switch",
    "freeze",
    "restored",
];

#[derive(Clone, Copy)]
pub struct Cell {
    pub situation: &'static Situation,
    pub actor: Actor,
    pub step: Step,
}

impl Cell {
    fn is_at_home(&self) -> bool {
        self.step.operation.home == self.situation.name
    }

    /// The variables that select it, with the names that they must have.
    fn selectors(&self) -> [(&'static str, &'static str); 4] {
        [
            ("MATRIX_SITUATION", self.situation.name),
            ("MATRIX_OPERATION", self.step.operation.name),
            ("MATRIX_DOOR", self.step.door.name()),
            ("MATRIX_ACTOR", self.actor.name()),
        ]
    }

    fn is_selected(&self) -> bool {
        self.selectors().iter().all(|(variable, name)| {
            std::env::var(variable)
                .map_or(true, |names| names.split(',').any(|wanted| wanted == *name))
        })
    }
}

fn is_tried_by(actor: Actor, operation: &Operation, situation: &Situation, door: Door) -> bool {
    let is_home = operation.home == situation.name;
    let name = situation.name;
    let is_in_reach = match operation.reach {
        Reach::Everywhere => true,
        Reach::UnderWay => situation.is_under_way,
        Reach::Home => false,
    };
    match (actor, door) {
        (Actor::Author, Door::Command) => is_home || is_in_reach,
        (Actor::Author, _) => is_home || (is_in_reach && BUSY.contains(&name)),
        (Actor::Alone, Door::Command) => {
            is_home || (is_in_reach && (situation.is_under_way || name == "off"))
        }
        (Actor::Outsider, Door::Command) => {
            is_home
                || (is_in_reach && ["experiment", "campaign-waiting", "rollout"].contains(&name))
        }
        (Actor::Agent, Door::Command) => PAUSED.contains(&name) && (is_home || is_in_reach),
        (Actor::Alone | Actor::Outsider, _) => {
            is_home && !matches!(door, Door::FirstApply | Door::OpenEditor)
        }
        (Actor::Agent, _) => {
            name == "rollout-reduced"
                && operation.users != Users::Nobody
                && !matches!(door, Door::Console | Door::OpenEditor | Door::FirstApply)
        }
    }
}

/// What follows an operation, each in a cell of its own.
fn sequels(operation: &Operation, situation: &Situation, view: &View) -> Vec<Then> {
    let mut sequels = vec![Then::Undo];
    let is_undone_by_name = operation
        .inverse_in(view)
        .is_some_and(|inverse| !inverse.contains("revert") && !inverse.contains("--rule"));
    if is_undone_by_name
        && operation.users != Users::Nobody
        && !situation.is_under_way
        && !view.cart().archived
    {
        sequels.push(Then::EditAndUndo);
    }
    let is_timed = operation.command.contains(" +");
    sequels.extend(situation.sequel.or(is_timed.then_some(Then::Wait)));
    sequels
}

fn cells_of(situation: &'static Situation) -> Vec<Cell> {
    let view = Story::play(SEED, |story| {
        World::prepare(story, situation, Actor::Author).view()
    });
    let mut cells = Vec::new();
    for actor in Actor::ALL {
        for operation in OPERATIONS
            .iter()
            .filter(|operation| operation.applies_to(&view))
        {
            let doors = Door::ALL.into_iter().filter(|door| door.takes(operation));
            for door in doors.filter(|door| is_tried_by(actor, operation, situation, *door)) {
                let sequels = match (actor, door) {
                    (Actor::Author, Door::Command) => sequels(operation, situation, &view),
                    _ => vec![Then::Nothing],
                };
                let steps = sequels.into_iter().map(|then| Step {
                    operation,
                    door,
                    then,
                });
                cells.extend(steps.map(|step| Cell {
                    situation,
                    actor,
                    step,
                }));
            }
        }
    }
    cells
}

pub fn has_selection() -> bool {
    std::env::vars().any(|(variable, _)| variable.starts_with("MATRIX_"))
}

/// The cells that the variables select, by situation and actor. `MATRIX_SHARD=2/4` selects the second quarter of the situations.
pub fn selected() -> Vec<Cell> {
    let shard = std::env::var("MATRIX_SHARD").unwrap_or_else(|_| "1/1".to_owned());
    let (number, count) = shard.split_once('/').expect("MATRIX_SHARD is like 2/4");
    let [number, count] = [number, count].map(|text| text.parse::<usize>().unwrap());
    let names = std::env::var("MATRIX_SITUATION").ok();
    let is_named = |situation: &&Situation| {
        names
            .as_ref()
            .is_none_or(|names| names.split(',').any(|name| name == situation.name))
    };
    let situations = SITUATIONS
        .iter()
        .skip(number - 1)
        .step_by(count)
        .filter(is_named);
    situations
        .flat_map(cells_of)
        .filter(Cell::is_selected)
        .collect()
}

/// Random cells, among which is every operation at its home, every situation, and every door with every actor.
pub fn sample(cells: &[Cell], seed: u64, size: usize) -> Vec<Cell> {
    let mut order: Vec<usize> = (0..cells.len()).collect();
    order.shuffle(&mut StdRng::seed_from_u64(seed));
    let mut chosen = BTreeSet::new();
    let mut seen = BTreeSet::new();
    for index in &order {
        let cell = &cells[*index];
        let is_plain = cell.actor == Actor::Author
            && cell.step.door == Door::Command
            && cell.step.then == Then::Undo;
        let mut traits = vec![
            cell.situation.name.to_owned(),
            format!("{:?} {:?}", cell.actor, cell.step.door),
        ];
        traits.extend(
            (is_plain && cell.is_at_home())
                .then(|| format!("at home: {}", cell.step.operation.name)),
        );
        if traits
            .into_iter()
            .fold(false, |is_new, name| seen.insert(name) | is_new)
        {
            chosen.insert(*index);
        }
    }

    for index in order {
        if chosen.len() < size {
            chosen.insert(index);
        }
    }
    chosen.into_iter().map(|index| cells[index]).collect()
}

/// A check passes if its operation is refused, so each operation must get through every door in one situation.
fn refusal_at_home(cell: &Cell, record: &Record) -> Option<(&'static str, Finding)> {
    // These write a flag's whole targeting, so the colleague's edit is a true conflict.
    let is_whole = matches!(cell.step.door, Door::Apply | Door::OpenEditor)
        || ["import", "promote"].contains(&cell.step.operation.name);
    let may_conflict = record.has_colleague_edited && is_whole;
    let is_expected = cell.is_at_home() && cell.actor == Actor::Author && !may_conflict;
    let finding = Finding {
        cause: format!("it was refused when sent by '{}'", cell.step.door.name()),
        evidence: record.answer.text.clone(),
    };
    (is_expected && !record.answer.is_done)
        .then_some(("an operation succeeds at its home", finding))
}

/// Plays cells of one situation and actor on one node, until one changes it. Returns how many it played.
fn play_on_one_node(story: &Story, cells: &[Cell], report: &Report) -> usize {
    let world = World::prepare(story, cells[0].situation, cells[0].actor);
    let prepared = world.view();
    let preparation = world.transcript().len();
    for (index, cell) in cells.iter().enumerate() {
        let record = step::play(&world, cell.step, prepared.clone(), None);
        let mut findings = checks::findings(&record);
        findings.extend(refusal_at_home(cell, &record));
        let replay = cell
            .selectors()
            .map(|(variable, name)| format!("{variable}={name}"))
            .join(" ");
        report.add(
            &replay,
            &world.transcript(),
            findings,
            record.answer.is_done,
        );

        let is_untouched = record.later.is_none()
            && record.after == prepared
            && (!record.answer.is_done || cell.step.door == Door::Command);
        let has_hidden_effect = record.answer.is_done && cell.step.operation.users == Users::Nobody;
        if !is_untouched || has_hidden_effect || matches!(cell.step.door, Door::Apply) {
            return index + 1;
        }
        world.shorten_transcript(preparation);
    }
    cells.len()
}

pub fn play(cells: &[Cell], report: &Report) {
    for group in cells.chunk_by(|a, b| (a.situation.name, a.actor) == (b.situation.name, b.actor)) {
        let mut rest = group;
        while let Some(first) = rest.first() {
            let played_before = report.played();
            let replay = first
                .selectors()
                .map(|(variable, name)| format!("{variable}={name}"))
                .join(" ");
            report.catching(&replay, || {
                Story::play(SEED, |story| play_on_one_node(story, rest, report));
            });
            rest = &rest[report.played() - played_before..];
        }
    }
}
