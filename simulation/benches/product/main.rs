//! What a node does on this machine, each figure beside its limit, both measured in the same run.
//!
//! `cargo bench -p simulation --bench product -- --help` lists the measurements.
//!
//! ```text
//!   evaluate   a real node            beside  a bare gRPC echo of the same bytes, same client, same connections
//!   flagd      the same by flagd's protocol
//!   facts      a real node            beside  the bare log engine, same bytes, same group commit
//!   lag        a real node, to the first evaluation that serves what was decided
//!   scale      a node of its own process, full and restarted, beside the same process empty
//!   failover   three nodes of their own processes, the leader killed; only when it is asked for
//!   replicated three such nodes   beside  the bare log engine, and a three-member etcd; only when it is asked for
//!   owners     five nodes of their own processes and 1,000 experiments, one killed; only when it is asked for
//!   ledger     the state machine      beside  bare memory, as large, touched as randomly
//!   fleet      the state machine alone, with 38.9 million units; only when it is asked for
//!   analyze    a file of ten million rows   beside  a bare loop over its records, and sums beside GrowthBook's Python; only when it is asked for
//!   peeking    simulated experiments, looked at again and again; only when it is asked for
//! ```
//!
//! Measured and limit take turns (A B A B …), so that whatever else the machine does falls on both; shown is the median,
//! and the median of the rounds' ratios. It measures and does not judge: a figure short of its target says so, and the
//! command still succeeds.

#![recursion_limit = "256"]

mod analyze;
mod ask;
mod console;
mod contextual;
mod detection;
mod echo;
mod etcd;
mod evaluate;
mod events;
mod experiments;
mod failover;
mod fixture;
mod flagd;
mod flight;
mod lag;
mod learning;
mod ledger;
mod memory;
mod owners;
mod parquet;
mod peeking;
mod reanalysis;
mod regret;
mod replicated;
mod report;
mod scale;
mod seats;
mod shared;
mod state_machine;
mod sticky;
mod uplift;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use featureops_server::config::NodeConfig;
use featureops_server::observe::telemetry;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::session::{print, progress};
use report::{Figure, Machine, json, table};

/// The allocator of the binary `featureops`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// What can be measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Measurement {
    /// Evaluations per second over gRPC, unary and streamed.
    Evaluate,
    /// Unary evaluations with a million sticky users, against the same without stickiness. Runs only when named.
    Sticky,
    /// A contextual decision over 20 arms and 64 features, beside Vowpal Wabbit if --python has it. Runs only when named.
    Contextual,
    /// The CPU that 1,000 running bandits take. Runs only when named.
    Experiments,
    /// The default policy's regret in standard scenarios, and the Branin search. Runs only when named.
    Regret,
    /// Evaluations per second over the flagd protocols.
    Flagd,
    /// What usage tracking and model training cost evaluations.
    Learning,
    /// Speed of the regression detector, root-cause ranking and localization.
    Detection,
    /// False rollbacks, faults caught and delay on simulated rollouts. Runs only when named.
    Canary,
    /// Durably stored events per second over gRPC.
    Facts,
    /// Latency from an acknowledged event to the resulting traffic change.
    Lag,
    /// Accuracy and speed of the plain-language parser.
    Ask,
    /// Memory use and startup time with 10,000 flags.
    Scale,
    /// Search over 10,000 past experiments. Runs only when named.
    Memory,
    /// The error of uplift models on synthetic data. Runs only when named.
    Uplift,
    /// Time and weight of the console's pages with 10,000 flags, and the delay of live updates.
    Console,
    /// Experiment data: memory per unit, time per event and longest pauses.
    Ledger,
    /// Time from killing the leader to the next acknowledged write, over 20 runs; takes a minute.
    Failover,
    /// Events and flag writes per second on three nodes; writes are compared with etcd.
    Replicated,
    /// Time to move a killed node's actors, with 1,000 experiments; takes minutes.
    Owners,
    /// Experiment data at full scale; takes minutes and 1 GB of memory.
    Fleet,
    /// Analysis of ten million rows, and of summary statistics against GrowthBook; takes a minute and
    /// writes 200 MB.
    Analyze,
    /// Ten million Parquet rows, compared with DuckDB; needs --python with the duckdb package. Not run by default.
    Parquet,
    /// False positive rate and power of each test under peeking, by simulation.
    Peeking,
}

/// Measures featureops on this machine.
#[derive(Debug, Parser)]
struct BenchArgs {
    /// What to measure [default: the quick measurements].
    #[arg(value_enum)]
    measurements: Vec<Measurement>,
    /// Seconds of load per comparison, excluding setup.
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..=300))]
    seconds: u64,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    /// Data folder for the benchmark nodes, on the disk to measure [default: the system's temporary
    /// folder].
    #[arg(long, value_name = "FOLDER")]
    data: Option<PathBuf>,
    /// Simulated experiments per scenario, for peeking.
    #[arg(long, value_name = "N", default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    runs: u32,
    /// Labelled sentences in JSON Lines, for ask [default: the built-in development set].
    #[arg(long, value_name = "FILE")]
    corpus: Option<PathBuf>,
    /// Folder with peeking.json to compare with, for peeking.
    #[arg(long, value_name = "FOLDER")]
    golden: Option<PathBuf>,
    /// Python interpreter with the packages to compare against, such as gbstats.
    #[arg(long, value_name = "PROGRAM", default_value = "python3")]
    python: PathBuf,
    /// The etcd binary that `replicated` compares against [default: from PATH, if installed].
    #[arg(long, value_name = "PROGRAM")]
    etcd: Option<PathBuf>,
    /// Cargo passes this to every benchmark.
    #[arg(long = "bench", hide = true)]
    _bench: bool,
}

/// What every measurement is given.
#[derive(Debug, Clone)]
struct Plan {
    /// Time under load for each comparison.
    under_load: Duration,
    /// Where nodes put their data.
    data: PathBuf,
    /// The etcd that was named.
    etcd: Option<PathBuf>,
    /// The Python that may have gbstats.
    python: PathBuf,
}

impl Plan {
    /// The time of one slice, when `slices` of them share the time under load.
    fn slice(&self, slices: u32) -> Duration {
        (self.under_load / slices.max(1)).max(Duration::from_millis(50))
    }
}

fn main() -> ExitCode {
    // The measurements that need a node in a process of its own start this program again.
    if std::env::args().nth(1).as_deref() == Some("serve") {
        return featureops_cli::run("benchmark");
    }

    let args = BenchArgs::parse();
    let outcome = tokio::runtime::Builder::new_multi_thread()
        .thread_stack_size(featureops_cli::THREAD_STACK_BYTES)
        .enable_all()
        .build()
        .map_err(|error| Failure::internal(format!("runtime could not start: {error}")))
        .and_then(|runtime| runtime.block_on(Box::pin(run_benchmarks(args))));

    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprint!("{}", failure.render());
            ExitCode::FAILURE
        }
    }
}

async fn run_benchmarks(args: BenchArgs) -> Result<(), Failure> {
    // What a served node pays for its log lines is paid here, too.
    let quiet = NodeConfig {
        log_filter: "error".to_owned(),
        ..NodeConfig::default()
    };

    let _telemetry = telemetry::install(&quiet).map_err(Failure::internal)?;

    let plan = Plan {
        under_load: Duration::from_secs(args.seconds),
        data: args.data.unwrap_or_else(std::env::temp_dir),
        etcd: args.etcd,
        python: args.python,
    };

    let usual = |measurement: &&Measurement| {
        !matches!(
            measurement,
            Measurement::Fleet
                | Measurement::Sticky
                | Measurement::Canary
                | Measurement::Contextual
                | Measurement::Experiments
                | Measurement::Regret
                | Measurement::Failover
                | Measurement::Replicated
                | Measurement::Memory
                | Measurement::Uplift
                | Measurement::Owners
                | Measurement::Analyze
                | Measurement::Peeking
        )
    };

    if args.measurements.contains(&Measurement::Peeking) {
        // A table of its own, and no figures of this machine.
        peeking::run(args.json, args.runs, args.golden.as_deref())?;
        if args
            .measurements
            .iter()
            .all(|measurement| *measurement == Measurement::Peeking)
        {
            return Ok(());
        }
    }

    let wanted = if args.measurements.is_empty() {
        Measurement::value_variants()
            .iter()
            .filter(usual)
            .copied()
            .collect()
    } else {
        args.measurements
    };

    let load_before = load();
    let mut figures: Vec<Figure> = Vec::new();
    for measurement in Measurement::value_variants() {
        if !wanted.contains(measurement) {
            continue;
        }
        let name = measurement
            .to_possible_value()
            .map(|value| value.get_name().to_owned());
        progress(&format!("measuring {} …", name.unwrap_or_default()));
        figures.extend(match measurement {
            Measurement::Evaluate => evaluate::measure(&plan).await?,
            Measurement::Sticky => sticky::measure(&plan).await?,
            Measurement::Contextual => contextual::measure(&plan)?,
            Measurement::Experiments => experiments::measure(&plan).await?,
            Measurement::Regret => regret::measure()?,
            Measurement::Flagd => flagd::measure(&plan).await?,
            Measurement::Learning => learning::measure(&plan).await?,
            Measurement::Detection => detection::speed(),
            Measurement::Canary => detection::accuracy(),
            Measurement::Facts => events::measure(&plan).await?,
            Measurement::Lag => lag::measure(&plan).await?,
            Measurement::Ask => ask::measure(args.corpus.as_deref())?,
            Measurement::Scale => scale::measure(&plan).await?,
            Measurement::Memory => memory::measure(&plan).await?,
            Measurement::Uplift => uplift::measure()?,
            Measurement::Console => Box::pin(console::measure(&plan)).await?,
            Measurement::Ledger => ledger::measure().await?,
            Measurement::Failover => failover::measure(&plan).await?,
            Measurement::Replicated => replicated::measure(&plan).await?,
            Measurement::Owners => owners::measure(&plan).await?,
            Measurement::Fleet => ledger::measure_fleet().await?,
            Measurement::Parquet => parquet::measure(&plan)?,
            Measurement::Analyze => {
                let mut all = analyze::measure(&plan)?;
                all.extend(reanalysis::measure(&plan)?);
                all
            }
            // Printed above.
            Measurement::Peeking => Vec::new(),
        });
    }

    let machine = Machine {
        cores: cores(),
        load_before,
        load_after: load(),
    };

    if args.json {
        return print(&format!("{:#}\n", json(&machine, &figures)));
    }
    let mut page = Page::new(false);
    page.line(Tone::Plain, machine.text());
    table(&mut page, &figures);
    print(&page.into_text())
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Processor time that this process has used, in seconds; 0 where the system does not say. Other processes' work is not
/// in it, so it compares where rates are at the mercy of who else runs.
fn processor_seconds() -> f64 {
    // Ticks of 10 ms on every Linux there is; fields 14 and 15, counted behind the name, which may hold spaces.
    let ticks = std::fs::read_to_string("/proc/self/stat")
        .ok()
        .and_then(|text| {
            let fields = text.rsplit_once(')')?.1.to_owned();
            let mut fields = fields.split_whitespace().skip(11).map(str::parse::<u64>);
            Some(fields.next()?.ok()? + fields.next()?.ok()?)
        });
    ticks.unwrap_or(0) as f64 / 100.0
}

/// Mean number of runnable threads over the last minute, as the system says it.
fn load() -> String {
    std::fs::read_to_string("/proc/loadavg")
        .ok()
        .and_then(|text| text.split_whitespace().next().map(str::to_owned))
        .unwrap_or_else(|| "unknown".to_owned())
}

/// A line of a process's `/proc/PID/status`, in bytes; 0 where there is none.
fn memory_bytes(process: &str, name: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let kib = line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0).saturating_mul(1_024)
}
