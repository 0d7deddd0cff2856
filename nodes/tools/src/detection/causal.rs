//! `impact causal`: the effect of a change that had no randomized control.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use featureops_detection::causal::{Impact, Method, estimate};
use featureops_plot::charts::{Panel, lines};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::Tone;
use featureops_terminal::settings::Output;
use featureops_terminal::table_args::in_file;
use featureops_text::format::{digits, number_text};
use serde_json::json;

use super::frame::{Column, Frame, MIN_UNIX_TIME, parse_time};
use super::{FileArgs, note_count};
use crate::analyze::print_value;

#[derive(Debug, Clone, Copy, ValueEnum)]
enum MethodArg {
    /// Bayesian structural time series. Also works without controls.
    Bsts,
    /// Difference in differences.
    Did,
    /// Synthetic control, with a placebo test.
    Synthetic,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:
  featureops impact causal orders.csv --at 2026-03-01 --value germany --controls france,spain")]
pub struct CausalArgs {
    /// A table with a time column and one column per series, or - for standard input.
    file: PathBuf,
    /// When the change took effect. Without a time column, the number of rows before it.
    #[arg(long, value_name = "TIME", value_parser = parse_time, allow_negative_numbers = true)]
    at: f64,
    /// The affected series [default: `value`, `y`, `target`, `treated`, or the first that is not a control].
    #[arg(long, value_name = "COLUMN")]
    value: Option<String>,
    /// Series that the change did not affect [default: all other numeric columns].
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',')]
    controls: Vec<String>,
    /// Forecast the affected series from its own past only.
    #[arg(long, conflicts_with = "controls")]
    no_controls: bool,
    /// The time column [default: detected].
    #[arg(long, value_name = "COLUMN")]
    time: Option<String>,
    /// How to estimate what would have happened without the change.
    #[arg(long, value_enum, default_value = "bsts")]
    method: MethodArg,
    /// The level of the interval.
    #[arg(long, value_name = "LEVEL", default_value_t = 0.95)]
    confidence: f64,
    #[command(flatten)]
    files: FileArgs,
}

/// The affected series and its controls.
fn select<'a>(
    frame: &'a Frame,
    args: &CausalArgs,
) -> Result<(&'a Column, Vec<&'a Column>), String> {
    if let Some((time, _)) = frame
        .times
        .iter()
        .zip(frame.times.iter().skip(1))
        .find(|(left, right)| left.value == right.value)
    {
        return Err(format!(
            "has several rows for {}; write one row per time and one column per series",
            time.label
        ));
    }

    let mut controls = args
        .controls
        .iter()
        .map(|name| frame.column(name))
        .collect::<Result<Vec<_>, _>>()?;

    let target = frame.main_column(args.value.as_deref(), &controls)?;
    if controls.iter().any(|control| control.name == target.name) {
        return Err(format!(
            "'{}' cannot be its own control; remove it from --controls",
            target.name
        ));
    }

    if controls.is_empty() && !args.no_controls {
        controls = frame.numeric()?;
        controls.retain(|control| control.name != target.name);
    }

    let values = controls
        .iter()
        .flat_map(|control| &control.values)
        .chain(&target.values);

    note_count(
        "missing values, which do not count as measured",
        values.filter(|value| value.is_nan()).count(),
    );

    Ok((target, controls))
}

/// Larger numbers that are no Unix times may be codes, such as 202612 for a month, whose steps are uneven.
const MAX_PERIOD_NUMBER: f64 = 10_000.0;

/// Each row's place among evenly spaced times, so that a missing row does not shift the season.
/// Rows at irregular times are taken as consecutive.
fn places(frame: &Frame) -> Vec<usize> {
    let times = &frame.times;
    let gaps: Vec<f64> = (times.iter().zip(times.iter().skip(1)))
        .map(|(earlier, later)| later.value - earlier.value)
        .collect();
    let mut sorted = gaps.clone();
    sorted.sort_by(f64::total_cmp);
    let step = sorted.get(sorted.len() / 2).copied().unwrap_or(1.0);

    let mut places = vec![0];
    let mut last = 0_usize;
    for gap in gaps {
        last = last.saturating_add(((gap / step).round() as usize).max(1));
        places.push(last);
    }

    let has_codes = times
        .iter()
        .any(|time| (MAX_PERIOD_NUMBER..MIN_UNIX_TIME).contains(&time.value));
    if has_codes || last >= 2 * times.len() {
        (0..times.len()).collect()
    } else {
        places
    }
}

/// Estimates on evenly spaced times. `at` and the counterfactual go by the file's rows.
fn estimate_rows(
    frame: &Frame,
    (target, controls): (&[f64], &[Vec<f64>]),
    at: usize,
    method: Method,
    confidence: f64,
) -> Result<Impact, featureops_detection::Error> {
    let places = places(frame);
    let length = places.last().map_or(0, |last| last + 1);
    note_count("times without a row", length - places.len());

    let spread = |values: &[f64]| {
        let mut series = vec![f64::NAN; length];
        for (place, value) in places.iter().zip(values) {
            if let Some(point) = series.get_mut(*place) {
                *point = *value;
            }
        }
        series
    };
    let controls: Vec<Vec<f64>> = controls.iter().map(|control| spread(control)).collect();
    let at = places.get(at).copied().unwrap_or(length);

    let mut impact = estimate(&spread(target), &controls, at, method, confidence, 0)?;
    impact.counterfactual = places
        .iter()
        .filter_map(|place| impact.counterfactual.get(*place).copied())
        .collect();
    Ok(impact)
}

pub fn run(output: Option<Output>, args: &CausalArgs) -> Result<(), Failure> {
    let invalid = in_file(&args.file);
    let frame = Frame::read(&args.file, &args.files, args.time.as_deref()).map_err(invalid)?;
    let (target, controls) = select(&frame, args).map_err(invalid)?;
    let (names, controls): (Vec<&str>, Vec<Vec<f64>>) = controls
        .iter()
        .map(|control| (control.name.as_str(), control.values.clone()))
        .unzip();

    let (method, method_name) = match args.method {
        MethodArg::Bsts => (
            Method::StructuralTimeSeries,
            "Bayesian structural time series",
        ),
        MethodArg::Did => (Method::DifferenceInDifferences, "difference in differences"),
        MethodArg::Synthetic => (Method::SyntheticControl, "synthetic control"),
    };

    let at = frame.times.partition_point(|time| time.value < args.at);
    let points = frame.times.len();
    let series = (target.values.as_slice(), controls.as_slice());
    let impact = estimate_rows(&frame, series, at, method, args.confidence).map_err(|error| {
        invalid(error.0).note(format!(
            "the file covers {} to {}",
            frame.label(0),
            frame.label(points.saturating_sub(1))
        ))
    })?;

    args.files.plot("causal.svg", || {
        let gaps: Vec<f64> = target
            .values
            .iter()
            .zip(&impact.counterfactual)
            .map(|(value, expected)| value - expected)
            .collect();

        let panels = [
            Panel {
                name: &target.name,
                values: &target.values,
                reference: Some(("without the change", &impact.counterfactual)),
            },
            Panel {
                name: "difference",
                values: &gaps,
                reference: None,
            },
        ];

        lines("Causal impact", &frame.labels(), &panels, &[(at, "change")])
    })?;

    let mut value = json!(impact);
    if let Some(fields) = value.as_object_mut() {
        let inputs = [
            ("target", json!(target.name)),
            ("controls", json!(names)),
            ("confidence", json!(args.confidence)),
        ];

        fields.extend(inputs.map(|(name, input)| (name.to_owned(), input)));
    }

    print_value(output, &value, |page| {
        let relative = impact
            .relative_effect
            .map(|share| format!(" ({:+.1}%)", 100.0 * share))
            .unwrap_or_default();

        page.facts([
            ("series", target.name.clone()),
            (
                "controls",
                if names.is_empty() {
                    "none".to_owned()
                } else {
                    names.join(", ")
                },
            ),
            ("method", method_name.to_owned()),
            (
                "points",
                format!("{at} before {}, {} since", frame.label(at), points - at),
            ),
            (
                "effect per point",
                format!("{}{relative}", digits(impact.effect, 4)),
            ),
            (
                format!("{}% interval", number_text(100.0 * args.confidence)).as_str(),
                format!("{} to {}", digits(impact.lower, 4), digits(impact.upper, 4)),
            ),
            ("total effect", digits(impact.cumulative_effect, 4)),
        ]);

        if let Some(p_value) = impact.placebo_p_value {
            page.line(
                Tone::Plain,
                format!(
                    "Placebo test over {} controls: p = {p_value:.3}",
                    names.len()
                ),
            );
        }

        if (impact.lower..=impact.upper).contains(&0.0) {
            page.line(
                Tone::Plain,
                "The interval includes zero: the data does not show an effect.",
            );
        }
    })
}
