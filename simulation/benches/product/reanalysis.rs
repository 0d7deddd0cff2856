//! An experiment's analysis from sums that are there: 5 arms, 20 metrics, 50 segments, beside GrowthBook's Python on the same sums.
//!
//! Ours is the whole report but its text: both scales, correction over all tests, decisions. Theirs is the relative test alone.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use clap::Parser;
use featureops_analysis::input::{Layout, Read};
use featureops_analysis::report::Report;
use featureops_datafile::experiment::read_file;
use featureops_decision::analysis::arm::Arm;
use featureops_decision::chance::Chance;
use featureops_terminal::failure::Failure;
use featureops_terminal::session::progress;
use serde_json::{Value, json};

use super::Plan;
use super::report::{Figure, Target};
use featureops_tools::analyze::AnalyzeArgs;

const ARMS: u64 = 5;
const METRICS: usize = 20;
const SEGMENTS: u64 = 50;
/// Rows of the file: 400 units for each arm and segment.
const ROWS: u32 = 100_000;
/// Times each method analyses.
const ROUNDS: usize = 9;

#[derive(Debug, Parser)]
struct Line {
    #[command(flatten)]
    args: AnalyzeArgs,
}

fn arguments(path: &Path, method: &str) -> Result<AnalyzeArgs, Failure> {
    let mut words: Vec<String> = [
        "analyze",
        &path.to_string_lossy(),
        "--arm",
        "arm",
        "--control",
        "0",
    ]
    .map(ToOwned::to_owned)
    .to_vec();
    words.extend(["--segment", "segment", "--method", method].map(ToOwned::to_owned));
    for metric in 0..METRICS {
        words.extend(["--metric".to_owned(), format!("m{metric}=m{metric}:mean")]);
    }
    Line::try_parse_from(words)
        .map(|line| line.args)
        .map_err(|error| Failure::internal(error.to_string()))
}

fn write(path: &Path) -> std::io::Result<()> {
    let mut rng = Chance::from_seed(4);
    let mut text = String::from("arm,segment");
    (0..METRICS).for_each(|metric| text.push_str(&format!(",m{metric}")));
    text.push('\n');
    for _ in 0..ROWS {
        let bits = rng.bits();
        text.push_str(&format!("{},{}", bits % ARMS, (bits >> 32) % SEGMENTS));
        for _ in 0..METRICS {
            text.push_str(&format!(",{}", 100 + rng.bits() % 900));
        }
        text.push('\n');
    }
    std::fs::write(path, text)
}

/// The sums as GrowthBook's classes take them: by comparison, control and treatment.
fn pairs(read: &Read, layout: &Layout) -> Value {
    let mut pairs = Vec::new();
    for (_, _, arms) in &read.segments {
        let Some((control, treatments)) = arms.split_first() else {
            continue;
        };
        for treatment in treatments {
            for ((metric, a), b) in layout
                .metrics
                .iter()
                .zip(&control.cells)
                .zip(&treatment.cells)
            {
                let sums = |arm: Arm| match arm {
                    Arm::Single(part) => json!([part.n, part.sum, part.sum_squares]),
                    _ => Value::Null,
                };

                pairs.push(json!([
                    sums(a.arm(&metric.kind, None)),
                    sums(b.arm(&metric.kind, None))
                ]));
            }
        }
    }

    Value::Array(pairs)
}

/// Reads the pairs, tests each with every method in turn, and says how many seconds each took at its best.
const THEIRS: &str = r#"
import json, sys, time
from gbstats.models.statistics import SampleMeanStatistic as Mean
from gbstats.frequentist.tests import TwoSidedTTest, SequentialTwoSidedTTest
from gbstats.bayesian.tests import EffectBayesianABTest
pairs = [[Mean(n=int(n), sum=s, sum_squares=q) for n, s, q in pair] for pair in json.load(sys.stdin)]
best = {}
for _ in range(3):
    for name, test in (("fixed", TwoSidedTTest), ("sequential", SequentialTwoSidedTTest), ("bayes", EffectBayesianABTest)):
        started = time.perf_counter()
        for control, treatment in pairs:
            test(control, treatment).compute_result()
        best[name] = min(best.get(name, 1e9), time.perf_counter() - started)
print(json.dumps(best))
"#;

/// Seconds of GrowthBook's Python by method; nothing, and a line that says why, where it is not installed.
fn theirs(python: &Path, pairs: &Value) -> Option<Value> {
    let run = || -> Result<Value, String> {
        let mut child = Command::new(python)
            .args(["-c", THEIRS])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| error.to_string())?;

        if let Some(mut input) = child.stdin.take() {
            // One that ended says why below.
            let _ = input.write_all(pairs.to_string().as_bytes());
        }

        let ended = child
            .wait_with_output()
            .map_err(|error| error.to_string())?;
        if !ended.status.success() {
            let said = String::from_utf8_lossy(&ended.stderr).into_owned();
            return Err(said.lines().last().unwrap_or("it failed").to_owned());
        }

        serde_json::from_slice(&ended.stdout).map_err(|error| error.to_string())
    };

    match run() {
        Ok(seconds) => Some(seconds),
        Err(why) => {
            let python = python.display();
            progress(&format!(
                "not compared with GrowthBook: {python}: {why} (pip install gbstats, and name that Python with --python)"
            ));
            None
        }
    }
}

/// Analyses the same sums again and again.
#[allow(
    clippy::disallowed_methods,
    reason = "a benchmark reads the machine's clock"
)]
pub fn measure(plan: &Plan) -> Result<Vec<Figure>, Failure> {
    let fault = |error: std::io::Error| {
        Failure::internal(format!("analysis could not be measured: {error}"))
    };
    let folder = tempfile::tempdir_in(&plan.data).map_err(fault)?;
    let path = folder.path().join("sums.csv");
    write(&path).map_err(fault)?;
    let layout = arguments(&path, "fixed")?.layout()?;
    let read = read_file(&path, &layout, &featureops_datafile::Options::default())?;
    let theirs = theirs(&plan.python, &pairs(&read, &layout));
    let mut figures = Vec::new();
    for (name, method, most) in [
        ("re-analysis, fixed", "fixed", 5.0),
        ("re-analysis, sequential", "sequential", 5.0),
        ("re-analysis, bayesian", "bayes", 100.0),
    ] {
        let args = arguments(&path, method)?;
        let mut times = Vec::new();
        for _ in 0..ROUNDS {
            let started = Instant::now();
            std::hint::black_box(Report::of(&read, &layout, &args.options())?);
            times.push(started.elapsed().as_secs_f64() * 1e3);
        }

        let measured = super::report::median(&times);
        let mut figure = Figure::new(name, "ms", measured).target(Target::AtMost(most));
        if let Some(seconds) = theirs
            .as_ref()
            .and_then(|all| all.get(method))
            .and_then(Value::as_f64)
        {
            figure = figure.note(format!(
                "{:.0} times as fast as gbstats, which took {:.0} ms for the relative tests alone",
                seconds * 1e3 / measured,
                seconds * 1e3
            ));
        }

        figures.push(figure);
    }

    Ok(figures)
}
