//! The matrix: every writing operation in every situation and through every door, judged by the product's promises.
//!
//! `docs/development/stories.md` says how to run it and how to extend it.

mod answers;
mod cells;
mod checks;
mod completeness;
mod crowd;
pub mod doors;
mod forms;
mod operations;
mod options;
mod planted;
mod report;
mod same_flag;
mod sentences;
mod sequences;
mod situations;
mod step;
mod view;
mod world;

use featureops_simulation::story::{Person, Story};

use self::report::Report;
use super::generated;

const SAMPLE_SIZE: usize = 200;

/// Lets a guardrail undo a rollout of `cart`, and returns an admin.
pub fn undo_a_rollout(story: &Story) -> Person<'_> {
    let world = world::World::prepare(story, situations::named("new"), world::Actor::Author);
    world.colleague_runs("rollout start cart --guardrail fault:rate --stages 25:1d,100");
    situations::harm_until(&world, 80, |view| view.cart().rollout_undone);
    world.colleague
}

#[test]
fn every_cell_keeps_the_promises() {
    let mut cells = cells::selected();
    if !cells::has_selection() {
        let count = cells.len();
        cells = cells::sample(&cells, generated::seeds(1).start, SAMPLE_SIZE);
        println!("a sample of {} of the {count} cells", cells.len());
    }
    let report = Report::default();
    cells::play(&cells, &report);
    report.finish("cells", "matrix::every_cell");
}

#[test]
fn random_sequences_keep_the_promises() {
    let report = Report::default();
    for seed in generated::seeds(featureops_testkit::count(2, 100)) {
        sequences::play(seed, &report);
    }
    report.finish("steps", "matrix::random_sequences");
}

#[test]
fn chosen_sequences_keep_the_promises() {
    let report = Report::default();
    sequences::play_chosen(&report);
    report.finish("steps", "matrix::chosen_sequences");
}
