//! `uplift FILE`: which users a treatment helps. [`live`] asks the same of an experiment.

mod input;
pub mod live;
mod show;

use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use clap::Args;
use featureops_proto::v1::UpliftReport;
use featureops_terminal::failure::Failure;
use featureops_terminal::render;
use featureops_terminal::session::progress;
use featureops_terminal::settings::Output;
use featureops_terminal::table_args::{TableArgs, in_file};
use featureops_text::internal::sheet::{self, Cell};
use featureops_text::rule::describe_rule;
use featureops_uplift::{Fit, Score};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use crate::analyze::print_value;

#[derive(Debug, Args)]
pub struct UpliftArgs {
    /// One row per user; `-` reads standard input.
    file: PathBuf,
    /// The column with each user's variant.
    #[arg(long, value_name = "COLUMN")]
    treatment: String,
    /// The column with the outcome: 0/1 or any number.
    #[arg(long, value_name = "COLUMN")]
    outcome: String,
    /// The control variant [default: one named like 0, false or control].
    #[arg(long, value_name = "VARIANT")]
    control: Option<String>,
    /// The column that identifies the user. A user's outcomes are summed, or count once if all are 0 or 1. Features come
    /// from the first row [default: each row is a user].
    #[arg(long, value_name = "COLUMN")]
    user_column: Option<String>,
    /// Write `uplift`, `propensity`, `look_alike`, `targeted` and the user's id for every user, in the file's order.
    #[arg(long, value_name = "OUT.csv")]
    scores: Option<PathBuf>,
    /// A lower outcome is better, as for churn.
    #[arg(long)]
    lower_is_better: bool,
    /// The seed of the folds.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    #[command(flatten)]
    model: ModelArgs,
    #[command(flatten)]
    table: TableArgs,
}

#[derive(Debug, Args)]
struct ModelArgs {
    /// The variant to compare with control, if there are several.
    #[arg(long, value_name = "VARIANT")]
    variant: Option<String>,
    /// Attributes to learn from. Leave out any that the variant can change [default: all].
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    features: Vec<String>,
    /// Attributes over which to check the targeting rule for fairness.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    groups: Vec<String>,
    /// The cost of treating one user, in the outcome's unit.
    #[arg(long, default_value_t = 0.0)]
    cost: f64,
    /// Write the Qini curve and the effects by quintile to this folder, as SVG.
    #[arg(long, value_name = "FOLDER")]
    plot: Option<PathBuf>,
    /// Also show the models and their scores.
    #[arg(long)]
    details: bool,
    /// Print the effect on each group of users as CSV.
    #[arg(long, conflicts_with = "details")]
    csv: bool,
}

/// The ids come last, so that the other columns keep their places.
fn write_scores(
    path: &Path,
    scores: &[Score],
    ids: Option<&(String, Vec<String>)>,
) -> io::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    let header = ["uplift", "propensity", "look_alike", "targeted"];
    let id_name = ids.map(|(name, _)| name.as_str());
    let headings = header.into_iter().chain(id_name).map(Cell::id);
    file.write_all(sheet::line(headings).as_bytes())?;

    for (position, score) in scores.iter().enumerate() {
        let numbers = [
            Cell::number(score.uplift),
            Cell::number(score.propensity),
            Cell::number(score.look_alike),
            Cell::Count(score.targeted.into()),
        ];
        let id = ids.and_then(|(_, ids)| ids.get(position));
        let cells = numbers.into_iter().chain(id.map(Cell::id));
        file.write_all(sheet::line(cells).as_bytes())?;
    }
    file.flush()
}

/// Takes back every claim about who gains. The figures stay, as in a blocked report of `analyze`.
fn withhold_advice(fit: &mut Fit, cause: &str) {
    let report = &mut fit.report;
    report.summary = format!("Blocked: {cause}.");
    report.heterogeneity = false;
    report.rules.clear();
    report.segments.clear();
    report.quintiles.clear();
    report.look_alikes.clear();
    report.fairness.clear();
    report.targeting_gain = None;

    for score in &mut fit.scores {
        score.targeted = false;
    }
}

/// The report with its rules in the syntax of `flag set --rule`.
fn to_json(report: &UpliftReport, is_blocked: bool) -> Result<serde_json::Value, Failure> {
    let mut value = render::snake_case_json(report)?;
    if let Some(rules) = value.get_mut("rules") {
        *rules = report.rules.iter().map(describe_rule).collect();
    }
    if let Some(fields) = value.as_object_mut() {
        fields.insert("blocked".to_owned(), is_blocked.into());
    }
    Ok(value)
}

pub fn run(output: Option<Output>, args: &UpliftArgs) -> Result<(), Failure> {
    let target = args
        .scores
        .as_ref()
        .and_then(|path| path.canonicalize().ok());

    if target.is_some() && target == args.file.canonicalize().ok() {
        return Err(Failure::usage(
            "--scores would overwrite the input; name another file",
        ));
    }

    let input = input::read(args).map_err(in_file(&args.file))?;
    let style = ProgressStyle::with_template("training {bar:30} {percent:>3}%")
        .unwrap_or_else(|_| ProgressStyle::default_bar());
    let bar = ProgressBar::new(100)
        .with_style(style)
        .with_finish(ProgressFinish::AndClear);
    let fit = featureops_uplift::fit(&input.data, &input.options, &|done| {
        bar.set_position((done * 100.0) as u64);
        false
    });

    drop(bar);
    let mut fit = fit.map_err(|error| in_file(&args.file)(error.to_string()))?;
    fit.report.notes.extend(input.notes);
    if let Some(cause) = &input.block {
        withhold_advice(&mut fit, cause);
        if args.model.csv || args.scores.is_some() {
            progress(&format!("warning: {cause}"));
        }
    }

    if let Some(path) = &args.scores {
        write_scores(path, &fit.scores, input.ids.as_ref())
            .map_err(|error| in_file(path)(error.to_string()))?;
        progress(&format!("wrote {}", path.display()));
    }

    show::plot(&fit.report, args.model.plot.as_deref())?;
    if args.model.csv {
        return show::print_csv(&fit.report);
    }

    print_value(
        output,
        &to_json(&fit.report, input.block.is_some())?,
        |page| show::describe(page, &fit.report, args.model.details),
    )
}
