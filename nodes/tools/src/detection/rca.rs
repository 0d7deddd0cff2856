//! `rca`: ranks metrics as root causes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::Args;
use featureops_detection::rca::{Series, rank, rank_against_distant_baseline};
use featureops_plot::charts::bars;
use featureops_proto::internal::cut::Cut;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Tone};
use featureops_terminal::settings::Output;
use featureops_terminal::table_args::in_file;
use serde_json::json;

use super::frame::{Column, Frame, MIN_UNIX_TIME};
use super::{FileArgs, SHOWN_ROWS, graph, note_count};
use crate::analyze::print_value;

#[derive(Debug, Args)]
#[command(after_help = "Example:
  featureops rca --normal yesterday.csv --anomalous incident.csv --graph calls.csv")]
pub struct RcaArgs {
    /// A healthy period, with one column per metric.
    #[arg(long, value_name = "FILE")]
    normal: PathBuf,
    /// The period of the incident, with the same metrics.
    #[arg(long, value_name = "FILE")]
    anomalous: PathBuf,
    /// The call graph: the columns caller,callee, or an adjacency matrix. Metric names start with their service.
    #[arg(long, value_name = "FILE")]
    graph: Option<PathBuf>,
    /// Rank only the metrics whose name contains this text.
    #[arg(long = "match", value_name = "TEXT")]
    matching: Option<String>,
    /// The time column [default: detected].
    #[arg(long, value_name = "COLUMN")]
    time: Option<String>,
    #[command(flatten)]
    files: FileArgs,
}

/// The column's first header row, or else the longest service that its name starts with.
fn service(column: &Column, services: &BTreeSet<&str>) -> String {
    let name = column.name.as_str();
    let prefixes = name
        .rmatch_indices(|each: char| !each.is_alphanumeric())
        .filter_map(|(end, _)| name.get(..end));
    let known = std::iter::once(name)
        .chain(prefixes)
        .find(|prefix| services.contains(prefix));
    column
        .group
        .as_deref()
        .or(known)
        .unwrap_or_default()
        .to_owned()
}

/// Whether more than a week lies between the periods.
fn are_distant(normal: &Frame, anomalous: &Frame) -> bool {
    let ([first, .., last], [start, .., end]) =
        (normal.times.as_slice(), anomalous.times.as_slice())
    else {
        return false;
    };
    let gap = (start.value - last.value).max(first.value - end.value);
    first.value.min(start.value) >= MIN_UNIX_TIME && gap > 7.0 * 86_400.0
}

pub fn run(output: Option<Output>, args: &RcaArgs) -> Result<(), Failure> {
    let read =
        |path: &Path| Frame::read(path, &args.files, args.time.as_deref()).map_err(in_file(path));
    let normal = read(&args.normal)?;
    let anomalous = read(&args.anomalous)?;
    let calls = match &args.graph {
        Some(path) => graph::read(path, &args.files).map_err(in_file(path))?,
        None => Vec::new(),
    };

    let services: BTreeSet<&str> = calls
        .iter()
        .flat_map(|(caller, callee)| [caller.as_str(), callee.as_str()])
        .collect();

    let mut pairs = BTreeMap::<&str, Vec<&Column>>::new();
    for (frame, path) in [(&normal, &args.normal), (&anomalous, &args.anomalous)] {
        for column in frame.numeric().map_err(in_file(path))? {
            // The files may spell a name in different letter case.
            let known = normal.find(&column.name).filter(|known| {
                frame
                    .find(&known.name)
                    .is_some_and(|found_column| found_column.name == column.name)
            });

            pairs
                .entry(&known.unwrap_or(column).name)
                .or_default()
                .push(column);
        }
    }

    pairs.retain(|name, _| name.contains(args.matching.as_deref().unwrap_or_default()));
    let series = pairs.values().filter_map(|pair| {
        let [before, during] = pair.as_slice() else {
            return None;
        };
        Some(Series {
            name: before.name.clone(),
            service: service(before, &services),
            normal: before.values.clone(),
            anomalous: during.values.clone(),
        })
    });

    let rank = if are_distant(&normal, &anomalous) {
        rank_against_distant_baseline
    } else {
        rank
    };

    let ranking = rank(&series.collect::<Vec<_>>(), &calls);
    if ranking.is_empty() {
        return Err(
            Failure::usage("no metric has two values in --normal and one in --anomalous").note(
                "both files need the same column names, and these must contain any --match text",
            ),
        );
    }

    if !calls.is_empty()
        && !ranking
            .iter()
            .any(|cause| services.contains(cause.service.as_str()))
    {
        return Err(Failure::usage(
            "no metric belongs to a service of --graph; name the columns like SERVICE_latency",
        ));
    }

    let unmeasured = services
        .iter()
        .filter(|name| ranking.iter().all(|cause| cause.service != **name));
    note_count(
        "services of --graph that no ranked metric's name starts with",
        unmeasured.count(),
    );

    for cause in &ranking {
        pairs.remove(cause.metric.as_str());
    }
    note_count(
        "metrics skipped for lack of values in one file",
        pairs.len(),
    );

    let top = || ranking.iter().take(SHOWN_ROWS);
    args.files.plot("rca.svg", || {
        bars(
            "Root-cause score",
            &top()
                .map(|cause| (cause.metric.clone(), cause.score))
                .collect::<Vec<_>>(),
        )
    })?;

    print_value(
        output,
        &json!({"ranking": ranking, "skipped": pairs.keys().collect::<Vec<_>>()}),
        |page| {
            if ranking.iter().all(|cause| cause.onset.is_none()) {
                page.line(
                    Tone::Plain,
                    "No metric shifted by three standard deviations.",
                );
            }

            if !pairs.is_empty() {
                let names = Cut::new(pairs.keys(), SHOWN_ROWS);
                page.line(
                    Tone::Warn,
                    format!(
                        "Not compared, because one file lacks their values: {}.",
                        names.joined(", ")
                    ),
                );
            }

            page.list(top(), "", |cause| {
                [
                    ("METRIC", Cell::new(&cause.metric)),
                    ("SCORE", Cell::number(format!("{:.2}", cause.score))),
                    ("SHIFT", Cell::number(format!("{:+.1} sd", cause.shift))),
                    (
                        "SINCE",
                        Cell::new(cause.onset.map_or("", |onset| anomalous.label(onset))),
                    ),
                ]
            });
        },
    )
}

#[cfg(test)]
mod tests {
    use super::super::frame::Time;
    use super::*;

    #[test]
    fn row_numbers_are_not_distant_from_dates() {
        let frame = |start: f64| {
            let mut frame = Frame::default();
            frame.times = [start, start + 1.0]
                .map(|value| Time {
                    value,
                    label: String::new(),
                    row: 0,
                })
                .into();
            frame
        };
        assert!(are_distant(&frame(1.7e9), &frame(1.8e9)));
        assert!(!are_distant(&frame(1.7e9), &frame(0.0)));
    }
}
