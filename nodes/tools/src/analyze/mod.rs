//! `analyze`: what an experiment showed, from a file; no server is asked.
//!
//! ```text
//!   FILE      -> reader (one pass, sums that add up) -> report (effects, sample ratio, many tests) -> verdict -> page or JSON
//!   --stats   -> stats (sums in JSON)                -> both scales, every method -> summary, or JSON
//!   --golden  -> golden (a folder of numbers by other tools) -> within its tolerance, or not
//! ```

mod columns;
mod golden;
pub mod result_table;
pub mod segments;
pub mod show;
mod summary;

use std::path::{Path, PathBuf};

use clap::Args;
use featureops_analysis::input::{Layout, Missing, Read};
use featureops_analysis::report::Report;
use featureops_analysis::{Method, Options, directions, discover, stats};
use featureops_datafile::experiment::read_file_with;
use featureops_datafile::reading::{open, shown, text_within};
use featureops_decision::analysis::bayes::Prior;
use featureops_decision::finding::Finding;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::render::yaml_text;
use featureops_terminal::session::{print, progress as progress_line};
use featureops_terminal::settings::Output;
use featureops_terminal::surroundings::is_terminal;
use featureops_terminal::table_args::TableArgs;
use featureops_text::format;
use featureops_text::internal::sheet;
pub use segments::segments;
use serde_json::{Value, json};

use crate::user_rows::{RepeatCheck, USER_COLUMNS};

const USUAL_MDE: f64 = 0.02;
const USUAL_SRM_THRESHOLD: f64 = 0.001;

#[derive(Debug, Default, Args)]
#[command(after_help = "Examples:
  featureops analyze users.csv --arm variant --control old --metric paid --secondary total:revenue --guardrail cancelled:lower
  featureops analyze cookie_cats.csv --arm version --control gate_30 --metric retention_7=retention_7:proportion
  featureops analyze events.csv --user-column user --arm variant --control A --metric spend=amount:mean \\
      --metric per_view=clicks:ratio/views --covariate spend_before --segment country --method sequential --horizon 40000
  featureops analyze --stats arms.json -o json
  featureops analyze --golden FOLDER")]
pub struct AnalyzeArgs {
    /// A CSV, JSON Lines, xlsx or Parquet file, a folder of parts, or `-` for standard input.
    #[arg(value_name = "FILE", required_unless_present_any = ["stats", "golden"], conflicts_with_all = ["stats", "golden"])]
    file: Option<PathBuf>,
    /// Analyze summary statistics in JSON: {"control": {"type", "n", …}, "treatment": {…}} or {"cases": […]}. Types: proportion (n, sum),
    /// mean and count (n, sum, sum_squares, or n, mean, variance), ratio (n, num, den, sum_products), regression_adjusted (n, post, pre,
    /// sum_products), quantile (n, level, estimate, lower, upper). Set alpha, prior and sequential_tuning in the file.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["golden", "arm", "control", "metric", "unit", "covariate", "segment", "method",
        "horizon", "look", "prior", "alpha", "guardrail", "plot", "arms", "missing"])]
    stats: Option<PathBuf>,
    /// Check the statistics against a folder of reference results.
    #[arg(long, value_name = "FOLDER")]
    golden: Option<PathBuf>,
    /// Column that holds a user's variant.
    #[arg(long, value_name = "COLUMN")]
    arm: Option<String>,
    /// The variant the others are compared with.
    #[arg(long, value_name = "VARIANT")]
    control: Option<String>,
    /// Analyze only these variants and the control; rows of other variants are left out.
    #[arg(long, value_name = "VARIANT,VARIANT…", value_delimiter = ',')]
    arms: Vec<String>,
    /// How to treat missing metric values, such as empty cells, NA and NULL [default: zero, as in a live experiment; skip
    /// if a metric is written as NAME=COLUMN:KIND].
    #[arg(long, value_enum)]
    missing: Option<Missing>,
    #[command(flatten)]
    metrics: columns::MetricArgs,
    /// Column that identifies the user, such as a user ID. A user's rows are summed [default: each row is a user].
    #[arg(long = "user-column", visible_alias = "unit", value_name = "COLUMN")]
    unit: Option<String>,
    /// Numeric column measured before exposure, used to reduce variance (CUPED). Missing values get the column's mean.
    #[arg(long, value_name = "COLUMN")]
    covariate: Vec<String>,
    /// Break the results down by this column (exploratory). A user's first row determines its segment.
    #[arg(long, value_name = "COLUMN")]
    segment: Vec<String>,
    /// Search the segment columns and their pairs for different effects on the primary metric. Candidates are found on one half of the
    /// users and tested on the other.
    #[arg(long, requires = "segment")]
    discover: bool,
    /// Statistical test.
    #[arg(long, value_enum, default_value_t = Method::Fixed)]
    method: Method,
    /// Planned sample size of control and one other variant together.
    #[arg(long, value_name = "USERS")]
    horizon: Option<u64>,
    /// Sample size at an earlier interim analysis, for --method obf. Repeatable.
    #[arg(long, value_name = "USERS")]
    look: Vec<u64>,
    /// Normal prior on the relative lift, for --method bayes [default: flat].
    #[arg(long, value_name = "MEAN,SD", value_parser = parse_prior)]
    prior: Option<Prior>,
    /// Significance level; 0.05 gives 95% confidence intervals.
    #[arg(long, default_value_t = 0.05)]
    alpha: f64,
    /// Minimum detectable effect, as a relative lift.
    #[arg(long, value_name = "LIFT", default_value_t = USUAL_MDE, value_parser = format::parse_lift)]
    mde: f64,
    /// Print the table as CSV, with the rows of each --segment.
    #[arg(long, conflicts_with_all = ["stats", "golden"])]
    csv: bool,
    /// Range of possible values of a mean metric, for --method exact.
    #[arg(long, value_name = "METRIC=LOW,HIGH", allow_hyphen_values = true)]
    range: Vec<String>,
    /// Planned traffic share of a variant, as in new=10%. With percentages or fractions, unlisted variants split the remainder; with weights, each has weight 1.
    #[arg(long, value_name = "VARIANT=SHARE")]
    share: Vec<String>,
    /// The p-value below which a sample ratio mismatch blocks the decision.
    #[arg(long, value_name = "P", default_value_t = USUAL_SRM_THRESHOLD)]
    srm_threshold: f64,
    #[command(flatten)]
    table: TableArgs,
    /// Write forest.svg (lifts and intervals) and posterior.svg (posterior distributions) to this folder.
    #[arg(long, value_name = "FOLDER")]
    plot: Option<PathBuf>,
    /// Maximum number of users kept in memory with --user-column.
    #[arg(long, value_name = "USERS", default_value_t = 20_000_000)]
    max_units: usize,
    /// Maximum number of distinct values in a segment column.
    #[arg(long, value_name = "VALUES", default_value_t = 200)]
    max_segments: usize,
}

/// A belief about the relative lift.
///
/// # Errors
/// What it must be.
pub fn parse_prior(text: &str) -> Result<Prior, String> {
    let numbers = text.split_once(',').and_then(|(mean, sd)| {
        Some(Prior {
            mean: mean.trim().parse().ok()?,
            sd: sd.trim().parse().ok()?,
        })
    });
    let possible = |prior: &Prior| prior.mean.is_finite() && prior.sd.is_finite() && prior.sd > 0.0;
    numbers
        .filter(possible)
        .ok_or_else(|| "must be MEAN,SD, e.g. 0,0.1".to_owned())
}

impl AnalyzeArgs {
    /// The columns to read.
    pub fn layout(&self) -> Result<Layout, Failure> {
        let need = |value: &Option<String>, what: &str| {
            value
                .clone()
                .ok_or_else(|| Failure::usage(format!("{what} is needed with a file of rows")))
        };

        Ok(Layout {
            arm: need(&self.arm, "--arm COLUMN")?,
            control: need(&self.control, "--control ARM")?,
            metrics: self.metrics.metrics(&self.range)?,
            unit: self.unit.clone(),
            covariates: self.covariate.clone(),
            segments: self.segment.clone(),
            arms: self.arms.clone(),
            missing: self.missing.unwrap_or_else(|| self.metrics.usual_missing()),
            units_max: self.max_units,
            segments_max: self.max_segments,
            discover: self.discover,
        })
    }

    /// How to compare the arms.
    pub fn options(&self) -> Options {
        Options {
            method: self.method,
            horizon: self.horizon,
            look: self.look.clone(),
            prior: self.prior,
            alpha: self.alpha,
            mde: self.mde,
            share: self.share.clone(),
            srm_threshold: self.srm_threshold,
        }
    }

    /// Names the options that the parser allows beside `--stats`, although only a file of rows uses them.
    fn warn_of_options_for_rows(&self) {
        let differs = |value: f64, usual: f64| value.total_cmp(&usual).is_ne();
        let options = [
            ("--share", !self.share.is_empty()),
            ("--range", !self.range.is_empty()),
            ("--mde", differs(self.mde, USUAL_MDE)),
            (
                "--srm-threshold",
                differs(self.srm_threshold, USUAL_SRM_THRESHOLD),
            ),
        ];
        for (option, is_given) in options.into_iter().chain(self.metrics.directions_given()) {
            if is_given {
                progress_line(&format!(
                    "warning: {option} has no effect with --stats; it is for a file of rows"
                ));
            }
        }
    }

    fn check(&self) -> Result<(), Failure> {
        let inside = |name: &str, value: f64, low: f64, high: f64| {
            if value > low && value < high {
                Ok(())
            } else {
                Err(Failure::usage(format!(
                    "{name} is {value}; it must be above {low} and below {high}"
                )))
            }
        };

        inside("--alpha", self.alpha, 0.0, 0.5)?;
        inside("--mde", self.mde, 0.0, 100.0)?;
        inside("--srm-threshold", self.srm_threshold, 0.0, 1.0)?;
        if self.method == Method::Obf && self.horizon.is_none() {
            return Err(Failure::usage(
                "--method obf needs the planned sample size; add --horizon UNITS",
            ));
        }

        if !self.range.is_empty() && self.method != Method::Exact {
            return Err(Failure::usage(
                "--range is for --method exact; the other methods need none",
            ));
        }

        only_where_used(
            (self.prior.is_some(), self.method == Method::Bayes),
            (!self.look.is_empty(), self.method == Method::Obf),
        )?;

        if self.horizon == Some(0) {
            return Err(Failure::usage(
                "--horizon is 0; it is the number of users planned over both variants",
            ));
        }

        Ok(())
    }
}

/// Refuses a belief and earlier looks, each as (given, of use to the method), where the method would pass over them.
pub fn only_where_used(prior: (bool, bool), look: (bool, bool)) -> Result<(), Failure> {
    match (prior, look) {
        ((true, false), _) => Err(Failure::usage(
            "--prior is for --method bayes; the other methods use no prior",
        )),
        (_, (true, false)) => Err(Failure::usage(
            "--look is for --method obf; fixed and bayes assume no interim analyses, and sequential and exact allow any number",
        )),
        _ => Ok(()),
    }
}

/// Prints a value, or the page that stands for it.
pub fn print_value(
    output: Option<Output>,
    value: &Value,
    table: impl FnOnce(&mut Page),
) -> Result<(), Failure> {
    let text = match output.unwrap_or(Output::Table) {
        Output::Json | Output::Sarif => format!("{value:#}\n"),
        Output::Yaml => yaml_text(value)?,
        Output::Table => {
            // As every command: colours where somebody sees them, and none when the reader asked for none.
            let no_colour = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
            let mut page = Page::new(is_terminal(&std::io::stdout()) && !no_colour);
            table(&mut page);
            page.into_text()
        }
    };
    print(&text)
}

/// Reads the file. If each row counts as a user, the finding says that some user has several.
fn read_rows(
    file: &Path,
    layout: &Layout,
    table_args: &TableArgs,
) -> Result<(Read, Option<Finding>), Failure> {
    let is_row_a_user = layout.unit.is_none();
    let mut options = table_args.options();
    if is_row_a_user {
        options.first_of = USER_COLUMNS;
    }

    let mut check = RepeatCheck::default();
    let read = read_file_with(file, layout, &options, &mut |table| {
        if is_row_a_user {
            check.add_batch(table, &layout.arm);
        }
    })?;

    Ok((read, check.finding()))
}

pub fn run(output: Option<Output>, args: &AnalyzeArgs) -> Result<(), Failure> {
    if let Some(folder) = &args.golden {
        return run_golden(output, folder);
    }
    if let Some(file) = &args.stats {
        args.warn_of_options_for_rows();
        return run_stats(output, file);
    }
    args.check()?;
    let Some(file) = &args.file else {
        return Err(Failure::usage(
            "name a file, --stats FILE or --golden FOLDER",
        ));
    };

    let mut layout = args.layout()?;
    args.metrics.check_directions()?;
    let can_adjust =
        args.method != Method::Exact && layout.metrics.iter().any(|metric| metric.kind.adjusts());
    if !args.covariate.is_empty() && !can_adjust {
        progress_line(
            "warning: --covariate has no effect on the estimates; it adjusts only conversions and means, and not with --method exact",
        );
    }

    let (read, repeated_users) = read_rows(file, &layout, &args.table)?;
    args.metrics.place_cap(&mut layout, &read);

    let mut report = Report::of(&read, &layout, &args.options())?;
    report.hygiene.extend(repeated_users);

    // This also writes the verdicts anew, with all findings.
    directions::add_to(&mut report, &args.options())?;
    if report.mismatches() && args.share.iter().any(|share| !share.contains(['%', '.'])) {
        progress_line(
            "note: a whole number in --share is a weight; for a percentage, write ARM=10%",
        );
    }

    let found = read.sample.as_ref().zip(layout.metrics.first());
    let found = found.map(|(sample, metric)| discover::search(sample, metric, &report));
    let mut value = report.json();
    if let (Some(found), Some(value)) = (&found, value.as_object_mut()) {
        value.insert("discovered".to_owned(), discover::json(found));
    }
    if args.csv {
        print_csv(&report, found.as_ref())?;
    } else {
        print_value(output, &value, |page| {
            show::of_file(page, &report);
            if let Some(found) = &found {
                segments(page, found);
            }
        })?;
    }

    if let Some(folder) = &args.plot {
        progress_line(&featureops_plot::effects::write(&report, folder)?);
    }
    Ok(())
}

/// Prints the table, or the segments that a search found. Warnings go to standard error.
fn print_csv(
    report: &Report<'_>,
    found: Option<&featureops_proto::v1::SegmentSearch>,
) -> Result<(), Failure> {
    for finding in &report.hygiene {
        progress_line(&format!("warning: {}", finding.text));
    }
    if let Some(search) = found {
        return segments::print_csv(search);
    }

    let groups = result_table::of_file(report);
    print(&sheet::of_metrics(
        groups
            .iter()
            .map(|(name, metrics)| (name.as_str(), metrics.as_slice())),
    ))
}

/// Largest file of sums.
const STATS_MAX: u64 = 256 << 20;

fn run_stats(output: Option<Output>, file: &Path) -> Result<(), Failure> {
    let fault = |message: String| Failure::usage(format!("{}: {message}", shown(file)));
    let text = open(file)
        .and_then(|source| text_within(source, STATS_MAX, "; split it"))
        .map_err(fault)?;
    let value: Value = serde_json::from_str(&text)
        .map_err(|error| fault(format!("is not valid JSON: {error}")))?;
    let Some(cases) = value.get("cases").and_then(Value::as_array) else {
        let question = stats::Question::read(&value).map_err(fault)?;
        return print_value(output, &question.answer(), |page| {
            summary::one(page, &question)
        });
    };

    if cases.is_empty() {
        return Err(fault("cases is empty: name at least one".to_owned()));
    }
    let questions = cases.iter().enumerate().map(|(at, case)| {
        let question = stats::Question::read(case);
        question.map_err(|message| fault(format!("cases[{at}]: {message}")))
    });

    let questions: Vec<stats::Question> = questions.collect::<Result<_, _>>()?;
    let id = |at: usize, question: &stats::Question| {
        question.id.clone().unwrap_or_else(|| at.to_string())
    };
    let all = questions.iter().enumerate();
    let all: Vec<Value> = all
        .map(|(at, question)| json!({ "id": id(at, question), "result": question.answer() }))
        .collect();
    print_value(output, &json!({ "cases": all }), |page| {
        summary::many(page, &questions)
    })
}

fn run_golden(output: Option<Output>, folder: &Path) -> Result<(), Failure> {
    let all = golden::run(folder).map_err(Failure::usage)?;
    let (deviations, all): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|each| each.deviation.is_some());
    let outside: Vec<_> = all.iter().filter(|comparison| !comparison.within).collect();
    let mut counts: Vec<(&str, usize, usize)> = Vec::new();
    for comparison in &all {
        match counts
            .iter_mut()
            .find(|(file, ..)| *file == comparison.file)
        {
            Some((_, within, total)) => {
                *within += usize::from(comparison.within);
                *total += 1;
            }
            None => counts.push((comparison.file, usize::from(comparison.within), 1)),
        }
    }

    let value = json!({
        "files": counts.iter().map(|(file, within, total)| json!({ "file": file, "within": within, "compared": total })).collect::<Vec<_>>(),
        "deviations": deviations.iter().map(|each| json!({ "at": each.at, "ours": each.ours, "theirs": each.theirs, "reason": each.deviation })).collect::<Vec<_>>(),
        "outside": outside.iter().map(|each| json!({ "file": each.file, "at": each.at, "ours": each.ours, "theirs": each.theirs })).collect::<Vec<_>>(),
    });

    print_value(output, &value, |page| {
        page.list(counts.iter(), "nothing", |(file, within, total)| {
            let tone = if within == total {
                Tone::Good
            } else {
                Tone::Bad
            };

            let word = if within == total { "within" } else { "OUTSIDE" };
            [
                ("FILE", Cell::new(file)),
                ("COMPARED", Cell::number(total.to_string())),
                ("WITHIN", Cell::number(within.to_string())),
                ("", Cell::new(word).tone(tone)),
            ]
        });

        if !deviations.is_empty() {
            page.line(
                Tone::Warn,
                format!(
                    "{} more values differ on purpose; -o json gives the reasons",
                    deviations.len()
                ),
            );
        }

        for each in &outside {
            page.line(
                Tone::Bad,
                format!(
                    "{} {}: ours {}, theirs {}",
                    each.file, each.at, each.ours, each.theirs
                ),
            );
        }
    })?;

    if outside.is_empty() {
        Ok(())
    } else {
        Err(Failure::found(format!(
            "{} of {} numbers are outside their tolerance",
            outside.len(),
            all.len()
        )))
    }
}
