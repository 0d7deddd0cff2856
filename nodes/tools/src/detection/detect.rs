//! `detect`: anomaly scores for one series.

use std::path::PathBuf;

use clap::Args;
use featureops_detection::baseline::{ALERT_SCORE, Baseline, MAX_SEASON, Reading};
use featureops_lstm::Model;
use featureops_plot::charts::{Panel, lines};
use featureops_proto::internal::units::DAY_SECONDS;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Tone};
use featureops_terminal::session::progress;
use featureops_terminal::settings::Output;
use featureops_terminal::table_args::in_file;
use featureops_text::format::digits;
use serde_json::json;

use super::frame::{Column, Frame, MIN_UNIX_TIME, Time};
use super::{FileArgs, SHOWN_ROWS, note_count};
use crate::analyze::print_value;

/// The sampling interval is taken from this many rows. They always score 0, so this is no look-ahead.
const INTERVAL_ROWS: usize = 16;
/// The rows that are used only for learning. A counter is recognized by them, so that is no look-ahead either.
const LEARNING_ROWS: usize = 50;

#[derive(Debug, Args)]
#[command(after_help = "Example:
  featureops detect latency.csv --plot charts")]
pub struct DetectArgs {
    /// A table with the columns timestamp and value, or - for standard input.
    file: PathBuf,
    /// The time column [default: detected].
    #[arg(long, value_name = "COLUMN")]
    time: Option<String>,
    /// The column to score [default: `value`, or the first numeric column].
    #[arg(long, value_name = "COLUMN")]
    value: Option<String>,
    /// Points in one season, or 0 for none [default: a day, or a week for daily data].
    #[arg(long, value_name = "POINTS", value_parser = clap::value_parser!(u32).range(..=MAX_SEASON as i64))]
    season: Option<u32>,
    /// Train an LSTM on this many leading points, and use it for the rest if it wins its backtest.
    #[arg(long, value_name = "POINTS")]
    lstm: Option<usize>,
    /// Score a running counter's values, not its increases.
    #[arg(long)]
    raw: bool,
    #[command(flatten)]
    files: FileArgs,
}

fn interval(frame: &Frame) -> Option<f64> {
    let pairs = frame
        .times
        .iter()
        .zip(frame.times.iter().skip(1))
        .take(INTERVAL_ROWS);
    let mut gaps: Vec<f64> = pairs
        .map(|(earlier, later)| later.value - earlier.value)
        .filter(|gap| *gap > 0.0)
        .collect();
    gaps.sort_by(f64::total_cmp);
    gaps.get(gaps.len() / 2).copied()
}

/// Whether a series only grows, apart from one restart. One that rarely grows also needs a counter's name.
fn is_counter(column: &Column) -> bool {
    let values: Vec<f64> = column
        .values
        .iter()
        .copied()
        .take(LEARNING_ROWS)
        .filter(|value| value.is_finite())
        .collect();

    let steps = || values.iter().zip(values.iter().skip(1));
    let falls: Vec<bool> = steps()
        .filter(|(before, after)| after < before)
        .map(|(before, after)| *after < before / 2.0)
        .collect();

    let name = column.name.split('{').next().unwrap_or_default();
    let is_named = ["_total", "_count", "_sum"]
        .iter()
        .any(|end| name.ends_with(end));
    let grows =
        is_named || 2 * steps().filter(|(before, after)| after > before).count() > values.len();
    values.len() >= LEARNING_ROWS / 2
        && grows
        && matches!(falls.as_slice(), [] | [true])
        && values.iter().all(|value| *value >= 0.0)
}

/// The increase per interval. It is unknown at the start and across a restart.
fn increases(frame: &Frame, values: &[f64]) -> Vec<f64> {
    let interval = interval(frame).unwrap_or(1.0);
    let mut last = None;
    let increase = |(time, value): (&Time, &f64)| {
        let earlier = if value.is_finite() {
            last.replace((time.value, *value))
        } else {
            None
        };
        let earlier = earlier
            .filter(|(earlier_time, earlier)| earlier <= value && *earlier_time < time.value);
        earlier.map_or(f64::NAN, |(earlier_time, earlier)| {
            (value - earlier) * interval / (time.value - earlier_time)
        })
    };
    frame.times.iter().zip(values).map(increase).collect()
}

fn train(values: &[f64], points: usize, season: usize) -> Result<Option<Model>, String> {
    let history = values
        .get(..points)
        .ok_or_else(|| format!("has {} rows; lower --lstm", values.len()))?;
    let trained = featureops_lstm::train(history, season, 0).map_err(|error| error.0)?;
    let backtest = trained.backtest;
    progress(&format!(
        "backtest error: LSTM {}, baseline {}; using the {}",
        digits(backtest.lstm_error, 3),
        digits(backtest.baseline_error, 3),
        if backtest.wins { "LSTM" } else { "baseline" }
    ));
    backtest
        .wins
        .then(|| Model::from_bytes(&trained.bytes).map_err(|error| error.0))
        .transpose()
}

/// A reading per point, and the name of the forecaster.
fn score(
    frame: &Frame,
    values: &[f64],
    args: &DetectArgs,
) -> Result<(Vec<Reading>, &'static str), String> {
    let start = frame.times.first().map_or(0.0, |time| time.value);
    let interval = interval(frame);
    let season = match (args.season, interval) {
        (Some(points), _) => points as usize,
        (None, Some(interval)) if start >= MIN_UNIX_TIME => {
            let days = if interval > (DAY_SECONDS as f64) / 4.0 {
                7.0
            } else {
                1.0
            };

            (days * (DAY_SECONDS as f64) / interval).round() as usize
        }
        _ => 0,
    };

    let model = args
        .lstm
        .map(|points| train(values, points, season))
        .transpose()?
        .flatten();

    let mut baseline = Baseline::new(season);
    let mut readings = Vec::new();
    for (index, (time, value)) in frame.times.iter().zip(values).enumerate() {
        baseline.seek(interval.map_or(index, |interval| {
            ((time.value - start) / interval).round() as usize
        }));
        let trained = model.as_ref().filter(|_| Some(index) >= args.lstm);
        readings.push(baseline.observe_with(
            *value,
            trained.and_then(|model| model.predict(values.get(..index)?)),
        ));
    }

    Ok((readings, if model.is_some() { "lstm" } else { "baseline" }))
}

pub fn run(output: Option<Output>, args: &DetectArgs) -> Result<(), Failure> {
    let invalid = in_file(&args.file);
    let frame = Frame::read(&args.file, &args.files, args.time.as_deref()).map_err(invalid)?;
    let column = frame
        .main_column(args.value.as_deref(), &[])
        .map_err(invalid)?;
    note_count(
        "rows without a value, which score 0",
        column.values.iter().filter(|value| value.is_nan()).count(),
    );

    let is_counter = !args.raw && is_counter(column);
    if is_counter {
        progress(&format!(
            "note: '{}' is a running counter, so its increases are scored; --raw scores its values",
            column.name
        ));
    }

    let values = &if is_counter {
        increases(&frame, &column.values)
    } else {
        column.values.clone()
    };

    let (readings, forecaster) = score(&frame, values, args).map_err(invalid)?;

    args.files.plot("detect.svg", || {
        let (expected, scores): (Vec<f64>, Vec<f64>) = readings
            .iter()
            .map(|reading| (reading.expected, reading.score))
            .unzip();

        let panels = [
            Panel {
                name: &column.name,
                values,
                reference: Some(("expected", &expected)),
            },
            Panel {
                name: "anomaly score",
                values: &scores,
                reference: None,
            },
        ];

        lines("Anomaly detection", &frame.labels(), &panels, &[])
    })?;

    let mut points: Vec<_> = frame.times.iter().zip(values).zip(&readings).collect();
    points.sort_by_key(|((time, _), _)| time.row);
    let scores: Vec<f64> = points.iter().map(|(_, reading)| reading.score).collect();
    points.retain(|(_, reading)| reading.score >= ALERT_SCORE);
    let anomalies = points.iter().map(|((time, value), reading)| {
        json!({"index": time.row, "time": time.label, "value": value, "expected": reading.expected, "score": reading.score})
    });
    let value = json!({"scores": scores, "threshold": ALERT_SCORE, "anomalies": anomalies.collect::<Vec<_>>(), "forecaster": forecaster});
    print_value(output, &value, |page| {
        page.line(
            Tone::Plain,
            format!(
                "{} of {} points score at least {ALERT_SCORE}.",
                points.len(),
                scores.len()
            ),
        );

        points.sort_by(|left, right| right.1.score.total_cmp(&left.1.score));
        page.list(
            points.iter().take(SHOWN_ROWS),
            if scores.len() > LEARNING_ROWS {
                "No anomalies. The first 50 points are used only for learning."
            } else {
                "Too few points to tell: the first 50 are used only for learning."
            },
            |((time, value), reading)| {
                [
                    ("TIME", Cell::new(&time.label)),
                    ("VALUE", Cell::number(digits(**value, 4))),
                    ("EXPECTED", Cell::number(digits(reading.expected, 4))),
                    ("SCORE", Cell::number(format!("{:.2}", reading.score))),
                ]
            },
        );
    })
}
