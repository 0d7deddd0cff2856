//! The rollout scorecard: whole rollouts on real nodes and a controlled clock, for generated traffic and public traces.
//!
//! `cargo bench -p simulation --bench rollouts -- --help` lists its options. `docs/methods/guardrails.md` has its figures.

#![allow(
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "a benchmark fails by panicking"
)]

mod application;
mod case;
mod causes;
mod export;
mod harm;
mod node;
mod outcome;
mod report;
mod rivals;
mod scenario;
mod shoppers;
mod speed;
mod traces;
mod world;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use clap::{Parser, ValueEnum};

use crate::case::Case;
use crate::node::Run;
use crate::traces::Trace;

/// The seeds below this are for tuning.
const TUNING_SEEDS: u64 = 300_000;
const QUICK_RUNS: u64 = 30;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, Clone, Copy, PartialEq, ValueEnum)]
enum Part {
    Harmless,
    /// Its thresholds are fitted to the harmless runs.
    Speed,
    Harmful,
    /// Rollouts by customer, a new route, the fix of an outage, and lost buyers.
    Scenarios,
    /// Incidents while four flags split the same requests.
    Causes,
    Real,
    RealOneHour,
    RealHarmful,
}

#[derive(Parser)]
struct Options {
    /// The files of public traces. Without any, only generated traffic is played
    #[arg(value_parser = read_trace)]
    traces: Vec<Arc<Trace>>,
    /// The first seed. The thresholds were chosen on seeds below 300,000
    #[arg(long, env = "SEED", default_value_t = TUNING_SEEDS)]
    seed: u64,
    /// The runs for each gate, of which some are on the traces
    #[arg(long, default_value_t = 300)]
    runs: u64,
    /// A small part of the scorecard for tuning, on seeds that the published figures never use
    #[arg(long, conflicts_with = "runs")]
    quick: bool,
    /// Only these parts [default: all]
    #[arg(long, value_delimiter = ',')]
    parts: Vec<Part>,
    /// Only the cases whose description has all these words, such as Bursts,6/min
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Print the decisions of the runs that went wrong. Twice: of all runs
    #[arg(long, action = clap::ArgAction::Count)]
    explain: u8,
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Cargo passes this.
    #[arg(long, hide = true)]
    bench: bool,
}

fn read_trace(path: &str) -> Result<Arc<Trace>, String> {
    Trace::read(Path::new(path))
        .map(Arc::new)
        .map_err(|error| error.to_string())
}

impl Options {
    fn cases(&self, part: Part) -> Vec<Case> {
        let seeds = |runs: u64| self.seed..self.seed + runs;
        let replayed = |seed| Case::replayed(seed, &self.traces);
        match part {
            Part::Harmless => seeds(self.runs * 7 / 10).map(Case::harmless).collect(),
            Part::Speed => speed::cases(seeds(self.runs.div_ceil(35))),
            Part::Harmful => seeds(self.runs * 9 / 10).map(Case::harmful).collect(),
            Part::Scenarios => scenario::cases(seeds(self.runs / 6)),
            Part::Causes => causes::cases(seeds(self.runs / 12)),
            _ if self.traces.is_empty() => Vec::new(),
            Part::Real => seeds(self.runs).map(replayed).collect(),
            Part::RealOneHour => seeds(self.runs / 5)
                .map(|seed| Case {
                    has_earlier_days: false,
                    ..replayed(seed)
                })
                .collect(),
            Part::RealHarmful => seeds(self.runs / 10)
                .map(|seed| Case::replayed_with_harm(seed, &self.traces))
                .collect(),
        }
    }

    fn explain(&self, runs: &[Run]) {
        for run in runs
            .iter()
            .filter(|run| self.explain + u8::from(run.is_notable()) >= 2)
        {
            let note = if run.is_notable() { ", went wrong" } else { "" };
            println!("{}{note}", run.case.describe());
            let minutes = [
                run.outcome.predicted_seconds.map(i64::from),
                run.outcome.completed,
            ]
            .map(|seconds| Some(seconds? / 60));
            println!("    minutes predicted and taken: {minutes:?}");
            run.outcome
                .log
                .iter()
                .for_each(|line| println!("    {line}"));
        }
    }
}

fn main() -> ExitCode {
    let mut options = Options::parse();
    if options.quick {
        options.runs = QUICK_RUNS;
        options.seed %= TUNING_SEEDS - QUICK_RUNS;
    }

    let mut gated = Vec::new();
    let mut scenarios = Vec::new();
    let mut incidents = Vec::new();
    for &part in Part::value_variants()
        .iter()
        .filter(|part| options.parts.is_empty() || options.parts.contains(part))
    {
        let mut cases = options.cases(part);
        cases.retain(|case| {
            options
                .only
                .iter()
                .all(|wanted| case.describe().split(' ').any(|word| word == wanted))
        });

        let runs = node::play_all(cases, options.threads);
        options.explain(&runs);
        match part {
            _ if runs.is_empty() => {
                println!("\n{part:?} was not run, for lack of traces or cases.")
            }
            Part::Harmless => report::harmless("Harmless, generated", &runs),
            Part::Speed => speed::report(&runs, &gated),
            Part::Harmful => report::harmful("Harmful, generated", &runs),
            Part::Scenarios => scenario::report(&runs),
            Part::Causes => causes::report(&runs),
            Part::Real => report::harmless("Harmless, real, with two days of history", &runs),
            Part::RealOneHour => {
                report::harmless("Harmless, real, with one hour of history", &runs)
            }
            Part::RealHarmful => report::harmful("Harmful, real", &runs),
        }

        match part {
            Part::Speed => {}
            Part::Scenarios => scenarios = runs,
            Part::Causes => incidents = runs,
            _ => gated.extend(runs),
        }
    }

    println!("\n## Gates\n");
    let general_gates_hold = report::check_gates(&report::GATES, &gated);
    let scenario_gates_hold = report::check_gates(&scenario::GATES, &scenarios);
    let cause_gates_hold = report::check_gates(&causes::GATES, &incidents);

    if general_gates_hold && scenario_gates_hold && cause_gates_hold {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
