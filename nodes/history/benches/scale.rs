//! What results and queries cost at scale. Linux only. It writes up to 4 GB below `target/tmp`, and deletes it.
//!
//! `cargo bench -p featureops-history --bench scale [-- DIVISOR [SHARE]]` divides all users and events by DIVISOR, and enrolls each
//! user in SHARE of the experiments (default: 1, all of them).

#[path = "../tests/records/mod.rs"]
mod records;

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use bytes::Bytes;
use featureops_history::entries::path;
use featureops_history::format::Table;
use featureops_history::plan::MetricPlan;
use featureops_history::source::{Files, Source};
use featureops_history::{internal, query};
use featureops_proto::log::{HistoryIdentity, HistoryPart};
use featureops_proto::v1::Metric;
use featureops_proto::v1::metric::Kind;
use prost::Message as _;
use records::{
    DAY, Event, NOW, Record, START, encode, event, exposure, link, metric, mix, plan, scorecard,
};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const EXPERIMENTS: u32 = 200;
const EVENT_NAMES: [&str; 4] = ["order", "order", "cart", "visit"];
/// About as many as a node puts in one part.
const PART_RECORDS: usize = 80_000;

struct Folder(PathBuf);

impl Files for Folder {
    fn read(&self, _: &str, path: &str) -> Result<Bytes, String> {
        fs::read(self.0.join(path))
            .map(Bytes::from)
            .map_err(|error| error.to_string())
    }

    fn location(&self, _: &str) -> String {
        self.0.display().to_string()
    }
}

fn write(folder: &Path, mut records: impl Iterator<Item = Record>) -> Outcome {
    let mut list = Vec::new();
    for number in 0.. {
        let some: Vec<Record> = records.by_ref().take(PART_RECORDS).collect();
        if some.is_empty() {
            break;
        }
        let encoded = encode(&some, number);
        for (table, bytes) in &encoded.files {
            let file = folder.join(path(&encoded.part, *table));
            fs::create_dir_all(file.parent().ok_or("a file has a folder")?)?;
            fs::write(file, bytes)?;
        }
        encoded.part.encode_length_delimited(&mut list)?;
    }
    Ok(fs::write(folder.join("parts"), list)?)
}

fn open(folder: &Path) -> Outcome<Source> {
    let mut source = Source::new(Arc::new(Folder(folder.to_owned())), Arc::default());
    let mut list = Bytes::from(fs::read(folder.join("parts"))?);
    while !list.is_empty() {
        let part = HistoryPart::decode_length_delimited(&mut list)?;
        Table::ALL
            .into_iter()
            .for_each(|table| source.add_stored(&part, table));
    }
    Ok(source)
}

fn enroll(experiment: u32, n: u64) -> Record {
    let arm = (mix(n, experiment.into()) >> 63) as u32;
    let time_ms = START + (mix(n, 1_000) % (9 * DAY as u64)) as i64;
    let attributes = format!("{{\"country\":\"c{}\"}}", n % 5);
    Record::Identity(HistoryIdentity {
        attributes,
        ..exposure(experiment, mix(n, 0), arm, time_ms)
    })
}

/// `id` is 0 for users' devices, and 1,001 for the ids that they sign in with.
fn act(n: u64, users: u64, id: u64) -> Record {
    let name = EVENT_NAMES
        .get(n as usize % EVENT_NAMES.len())
        .copied()
        .unwrap_or_default();
    let user = mix(mix(n, 1_002) % users, id);
    let time_ms = NOW - (mix(n, 1_003) % (12 * DAY as u64)) as i64;
    let properties = format!("{{\"total\":{}}}", mix(n, 1_004) % 10_000);
    Record::Event(Event {
        properties,
        ..event(name, user, time_ms, f64::NAN)
    })
}

fn metrics() -> Outcome<Vec<MetricPlan>> {
    let revenue = Metric {
        value_property: "total".to_owned(),
        ..metric("order", Kind::Mean)
    };
    let all = [
        revenue,
        metric("order", Kind::Proportion),
        metric("cart", Kind::Count),
        metric("visit", Kind::Count),
    ];
    Ok(all
        .iter()
        .map(|metric| MetricPlan::new(metric, (&[], None), &|_| None))
        .collect::<Result<_, _>>()?)
}

fn megabytes(field: &str) -> Outcome<f64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find(|line| line.starts_with(field));
    Ok(line
        .and_then(|line| line.split_whitespace().nth(1))
        .ok_or("no such field")?
        .parse::<f64>()?
        * 1_024.0
        / 1e6)
}

/// User and system time of all threads.
fn cpu_seconds() -> Outcome<f64> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let fields = stat
        .rsplit(')')
        .next()
        .unwrap_or_default()
        .split_whitespace();
    Ok(fields
        .skip(11)
        .take(2)
        .map(str::parse::<f64>)
        .sum::<Result<f64, _>>()?
        / 100.0)
}

/// In a process of its own, so that no memory is left over from writing the files.
fn measure(case: &str, folder: &Path) -> Outcome {
    let source = open(folder)?;
    let before = megabytes("VmRSS")?;
    let (users, target): (u64, _) = if case == "sums" {
        let scorecards = (1..=EXPERIMENTS).map(|number| Ok(scorecard(plan(number, metrics()?))));
        let all = internal::sums(&source, &scorecards.collect::<Outcome<Vec<_>>>()?)?;
        (
            all.into_iter()
                .map(|outcome| outcome.map(|summed| summed.enrolled))
                .sum::<Result<_, _>>()?,
            "900 s",
        )
    } else {
        let mut plan = plan(1, metrics()?);
        plan.by = "country".to_owned();
        (query::run(&source, &plan)?.enrolled.unwrap_or(0), "300 MB")
    };

    if let Some(gap) = source.gaps().first() {
        return Err(gap.text.clone().into());
    }
    let added = megabytes("VmHWM")? - before;
    println!(
        "  {users} enrollments: {:.1} CPU s, {added:.0} MB added (target: {target})",
        cpu_seconds()?
    );

    Ok(())
}

fn run(case: &str, records: impl Iterator<Item = Record>) -> Outcome {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR"))
        .join(format!("history-{case}-{}", std::process::id()));
    let measured = write(&folder, records).and_then(|()| {
        Ok(Command::new(std::env::current_exe()?)
            .args(["measure", case])
            .arg(&folder)
            .status()?)
    });
    fs::remove_dir_all(folder)?;
    if measured?.success() {
        Ok(())
    } else {
        Err("the measurement failed".into())
    }
}

fn main() -> Outcome {
    let arguments: Vec<String> = std::env::args()
        .skip(1)
        .filter(|argument| !argument.starts_with("--"))
        .collect();

    if let [_, case, folder] = arguments.as_slice() {
        return measure(case, Path::new(folder));
    }
    let divisor: u64 = arguments
        .first()
        .map_or(Ok(1), |argument| argument.parse())?;
    let share: f64 = arguments
        .get(1)
        .map_or(Ok(1.0), |argument| argument.parse())?;

    let users = 1_000_000 / divisor;
    let events = 20_000_000 / divisor;
    println!(
        "the sums of {EXPERIMENTS} experiments with 4 metrics each, over {users} users and {events} events"
    );
    let enrollments = (0..users).flat_map(|user| {
        let is_in = move |number: &u32| {
            (mix(user, 2_000 + u64::from(*number)) as f64) <= share * u64::MAX as f64
        };
        (1..=EXPERIMENTS)
            .filter(is_in)
            .map(move |number| enroll(number, user))
    });

    run(
        "sums",
        enrollments.chain((0..events).map(|event_number| act(event_number, users, 0))),
    )?;

    let users = 5_000_000 / divisor;
    let events = 10_000_000 / divisor;
    println!(
        "a query of 4 metrics by country, over {users} users who each sign in, and {events} events"
    );
    let enrollments =
        (0..users).flat_map(|user| [enroll(1, user), link(1, mix(user, 1_001), mix(user, 0))]);
    run(
        "query",
        enrollments.chain((0..events).map(|event_number| act(event_number, users, 1_001))),
    )
}
