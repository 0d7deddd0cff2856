//! `bandit simulate|contextual|evaluate`: the live policies on simulated arms and on files.

mod contextual;
mod evaluate;
mod input;
pub mod policy;
mod simulate;

use std::path::Path;

use clap::Subcommand;
pub use evaluate::estimates_table;
use featureops_terminal::failure::Failure;
use featureops_terminal::session::progress;
use featureops_terminal::settings::Output;
use indicatif::{ProgressBar, ProgressFinish};

#[derive(Debug, Subcommand)]
pub enum BanditCommand {
    /// Measure a policy's regret on variants with known conversion rates.
    Simulate(simulate::SimulateArgs),
    /// Play a contextual bandit on a labeled table: each class is a variant, and a right guess earns 1.
    Contextual(contextual::ContextualArgs),
    /// Estimate what another policy would have earned on logged decisions.
    Evaluate(evaluate::EvaluateArgs),
}

pub fn run(output: Option<Output>, command: &BanditCommand) -> Result<(), Failure> {
    match command {
        BanditCommand::Simulate(args) => simulate::run(output, args),
        BanditCommand::Contextual(args) => contextual::run(output, args),
        BanditCommand::Evaluate(args) => evaluate::run(output, args),
    }
}

/// Drawn only when standard error is a terminal.
fn progress_bar(steps: u64) -> ProgressBar {
    ProgressBar::new(steps).with_finish(ProgressFinish::AndClear)
}

/// Runs `count` seeds on all cores. The results are in the order of the seeds.
pub fn for_seeds<T: Send>(
    first: u64,
    count: u64,
    run: &(dyn Fn(u64) -> Result<T, String> + Sync),
) -> Result<Vec<T>, Failure> {
    let seeds: Vec<u64> = (0..count).map(|at| first.wrapping_add(at)).collect();
    let per_core = seeds
        .len()
        .div_ceil(std::thread::available_parallelism().map_or(1, usize::from))
        .max(1);

    std::thread::scope(|scope| {
        let workers: Vec<_> = seeds
            .chunks(per_core)
            .map(|worker_seeds| {
                scope.spawn(move || {
                    worker_seeds
                        .iter()
                        .copied()
                        .map(run)
                        .collect::<Result<Vec<T>, String>>()
                })
            })
            .collect();

        let mut all = Vec::new();
        for worker in workers {
            all.extend(
                worker
                    .join()
                    .map_err(|_| Failure::internal("a simulation crashed"))?
                    .map_err(Failure::usage)?,
            );
        }

        Ok(all)
    })
}

fn write_plot(folder: &Path, name: &str, svg: &str) -> Result<(), Failure> {
    let path = folder.join(name);
    std::fs::create_dir_all(folder)
        .and_then(|()| std::fs::write(&path, svg))
        .map_err(|error| Failure::usage(format!("cannot write {}: {error}", path.display())))?;
    progress(&format!("wrote {}", path.display()));
    Ok(())
}
