//! Per-arm sums of a Parquet file, compared with DuckDB on the same file.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use featureops_analysis::metrics::Kind as MetricKind;
use featureops_datafile::Options;
use featureops_datafile::experiment::read_file;
use featureops_terminal::failure::Failure;

use super::Plan;
use super::analyze::{ROWS, layout};
use super::report::{Figure, Target};

const ROUNDS: usize = 5;
/// Prints the query's seconds, without Python's start-up, and its first value.
const SCRIPT: &str = "import duckdb, sys, time
db = duckdb.connect()
db.execute('set enable_progress_bar = false')
start = time.perf_counter()
rows = db.execute(sys.argv[1]).fetchall()
print([time.perf_counter() - start, rows[0][0]])";
const QUERY: &str = "select avg(spend), var_samp(spend), avg(converted), count(*) from FILE group by arm order by arm";

fn duckdb(plan: &Plan, query: &str, file: &Path) -> Result<[f64; 2], Failure> {
    let failed = |reason: String| {
        Failure::usage(format!("cannot run DuckDB: {reason}"))
            .note("run `pip install duckdb`, or give --python")
    };
    let query = query.replace(
        "FILE",
        &format!("'{}'", file.to_string_lossy().replace('\'', "''")),
    );
    let output = Command::new(&plan.python)
        .args(["-c", SCRIPT, &query])
        .output()
        .map_err(|error| failed(error.to_string()))?;
    serde_json::from_slice(&output.stdout)
        .map_err(|_| failed(String::from_utf8_lossy(&output.stderr).into_owned()))
}

#[allow(
    clippy::disallowed_methods,
    reason = "a benchmark reads the machine's clock"
)]
pub fn measure(plan: &Plan) -> Result<Vec<Figure>, Failure> {
    let folder =
        tempfile::tempdir_in(&plan.data).map_err(|error| Failure::internal(error.to_string()))?;
    let file = folder.path().join("rows.parquet");
    let create = format!(
        "copy (select 'u' || i as id, if(hash(i) % 2 = 0, 'a', 'b') as arm, (hash(i * 3) % 32 = 0)::int as converted, \
         (hash(i * 7) % 10000) / 100 as spend from range({ROWS}) t(i)) to FILE"
    );

    duckdb(plan, &create, &file)?;
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..ROUNDS {
        let [seconds, expected] = duckdb(plan, QUERY, &file)?;
        theirs.push(f64::from(ROWS) / seconds);
        let started = Instant::now();
        let read = read_file(&file, &layout(None), &Options::default())?;
        ours.push(f64::from(ROWS) / started.elapsed().as_secs_f64());
        let spend = read.whole.first().and_then(|arm| arm.cells.last());
        let mean = spend.map_or(0.0, |cell| cell.arm(&MetricKind::Mean, None).plain_mean());
        if (mean / expected - 1.0).abs() > 1e-9 {
            return Err(Failure::internal(format!(
                "the control mean is {mean}, but DuckDB computes {expected}"
            )));
        }
    }

    Ok(vec![
        Figure::beside("Parquet rows analyzed", "rows/s", &ours, "DuckDB", &theirs)
            .target(Target::Share(2.0 / 3.0)),
    ])
}
