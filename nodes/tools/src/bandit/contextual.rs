//! `bandit contextual`.

use std::path::{Path, PathBuf};

use clap::{Args, value_parser};
use featureops_bandits::features::Schema;
use featureops_bandits::progressive::{Game, Pass};
use featureops_bandits::{Example, Summary};
use featureops_evaluation::personalized::{MAX_INPUTS, rule_text};
use featureops_plot::charts::{self, Panel};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::Tone;
use featureops_terminal::session::progress;
use featureops_terminal::settings::Output;
use featureops_terminal::table_args::{TableArgs, in_file};
use featureops_text::format::count_text;
use serde_json::json;

use super::{for_seeds, input, progress_bar, write_plot};
use crate::analyze::print_value;

/// Bounds classes x inputs², which is the work per row.
const MODEL_BUDGET: usize = 1_000_000;
/// Products of features are used if there are this many rows per class and input.
const ROWS_PER_INPUT: usize = 2;
const PLOT_POINTS: usize = 50;

#[derive(Debug, Args)]
#[command(after_help = "Example:
  featureops bandit contextual pendigits.csv --label class")]
pub struct ContextualArgs {
    /// A CSV, JSON Lines, xlsx or Parquet file, or `-` for standard input.
    file: PathBuf,
    /// The column with each row's class.
    #[arg(long, value_name = "COL")]
    label: String,
    /// The columns that the policy sees [default: all others].
    #[arg(long, value_name = "COLS", value_delimiter = ',')]
    features: Vec<String>,
    /// The model.
    #[arg(long, default_value = "linucb", value_parser = ["linucb", "tree"])]
    policy: String,
    /// Leave out the pairwise products of features: faster, but purely linear.
    #[arg(long)]
    no_products: bool,
    /// Number of passes, each in another random order.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u64).range(1..=100))]
    shuffles: u64,
    /// Seed of the first pass.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Write reward.svg to this folder.
    #[arg(long, value_name = "DIR")]
    plot: Option<PathBuf>,
    #[command(flatten)]
    format: TableArgs,
}

/// The schema, the rows and the class names.
fn read(args: &ContextualArgs) -> Result<(Schema, Vec<Example>, Vec<String>), String> {
    let mut table = input::open(
        &args.file,
        &args.format,
        args.features.iter().chain([&args.label]),
    )?;

    let label = table.column(&args.label)?;
    let mut columns = input::feature_columns(&table, &args.features, &[label])?;
    if columns.is_empty() {
        // A column without a name is the row index of a data frame.
        let others = table
            .columns()
            .iter()
            .enumerate()
            .filter(|(at, name)| *at != label && !name.is_empty());

        columns = others.map(|(at, _)| at).collect();
    }

    let names: Vec<String> = columns
        .iter()
        .filter_map(|at| table.columns().get(*at).cloned())
        .collect();

    let mut classes = Vec::new();
    let rows = input::rows(&mut table, columns.len(), "a label", |row| {
        let Some(action) = input::action(&mut classes, row.raw(label))? else {
            return Ok(None);
        };
        Ok(Some(Example {
            values: input::values(row, &columns)?,
            action,
            ..Example::default()
        }))
    })?;

    if classes.len() < 2 {
        return Err(format!(
            "column '{}' has one class; a bandit needs at least two",
            args.label
        ));
    }

    input::note_stray_actions(&classes, &rows);
    Ok((Schema::of(&names, &rows), rows, classes))
}

fn hit_rate(hits: &[bool]) -> f64 {
    hits.iter().filter(|hit| **hit).count() as f64 / hits.len().max(1) as f64
}

pub fn run(output: Option<Output>, args: &ContextualArgs) -> Result<(), Failure> {
    let (mut schema, rows, classes) = read(args).map_err(in_file(&args.file))?;
    let is_tree = args.policy == "tree";
    let product_limit = if args.no_products || is_tree {
        0
    } else {
        rows.len() / classes.len() / ROWS_PER_INPUT
    };

    let untrained = schema.model(
        (MODEL_BUDGET / classes.len()).isqrt().min(MAX_INPUTS),
        product_limit,
    );

    let features = untrained.features.len();
    let products = untrained.products.len();
    let found = schema.feature_count();
    if found == 0 {
        schema
            .warnings
            .push("no column is usable as a feature, so all rows look alike".to_owned());
    } else if features < found && !is_tree {
        schema.warnings.push(format!(
            "the model uses the {features} most common of {found} features"
        ));
    }

    schema
        .warnings
        .iter()
        .for_each(|warning| progress(&format!("note: {warning}")));

    let bar = progress_bar(args.shuffles * rows.len() as u64);
    let game = Game {
        rows: &rows,
        classes: classes.len(),
        untrained: &untrained,
        tick: &|| bar.inc(1),
    };

    let play = |seed| {
        if is_tree {
            game.tree(&schema.tests, seed)
        } else {
            Ok(game.linucb(seed))
        }
    };

    let passes = for_seeds(args.seed, args.shuffles, &play)?;
    bar.finish_and_clear();

    let reward: Summary = passes.iter().map(|pass| hit_rate(&pass.hits)).collect();
    let largest = (0..classes.len())
        .map(|class| rows.iter().filter(|row| row.action == class).count())
        .max();
    let best_single = largest.unwrap_or(0) as f64 / rows.len() as f64;
    if let Some(folder) = &args.plot {
        plot(folder, &passes, rows.len(), best_single)?;
    }
    let names: Vec<&str> = classes.iter().map(String::as_str).collect();
    let rules: Vec<String> = passes
        .first()
        .map(|pass| {
            pass.model
                .rules
                .iter()
                .map(|rule| rule_text(&pass.model, rule, &names))
                .collect()
        })
        .unwrap_or_default();

    let value = json!({
        "policy": args.policy, "rows": rows.len(), "arms": classes.len(), "features": features, "products": products,
        "shuffles": args.shuffles, "reward": { "mean": reward.mean, "sem": reward.sem },
        "best_single_arm": best_single, "rules": rules, "warnings": schema.warnings,
    });

    print_value(output, &value, |page| {
        page.line(
            Tone::Good,
            format!(
                "{} earns {:.4} per row while it learns",
                args.policy, reward.mean
            ),
        );

        page.facts([
            (
                "standard error",
                format!("{:.4} over {} shuffles", reward.sem, args.shuffles),
            ),
            ("best single variant", format!("{best_single:.4}")),
            (
                "data",
                format!(
                    "{} rows, {} variants",
                    count_text(rows.len() as u64),
                    classes.len()
                ),
            ),
            (
                "inputs",
                format!("{features} features, {products} products"),
            ),
        ]);

        page.section(
            "Rules after the first shuffle (the first match wins)",
            Tone::Plain,
            rules.iter(),
        );
    })
}

fn plot(folder: &Path, passes: &[Pass], rows: usize, best_single: f64) -> Result<(), Failure> {
    let width = rows.div_ceil(PLOT_POINTS);
    let (labels, rewards): (Vec<String>, Vec<f64>) = (0..rows.div_ceil(width))
        .map(|point| {
            let reward: Summary = passes
                .iter()
                .filter_map(|pass| pass.hits.chunks(width).nth(point))
                .map(hit_rate)
                .collect();

            (
                format!("{} rows", count_text(rows.min((point + 1) * width) as u64)),
                reward.mean,
            )
        })
        .unzip();

    let (labels, single): (Vec<&str>, Vec<f64>) = labels
        .iter()
        .map(|label| (label.as_str(), best_single))
        .unzip();

    let panel = Panel {
        name: "policy",
        values: &rewards,
        reference: Some(("best single variant", &single)),
    };

    write_plot(
        folder,
        "reward.svg",
        &charts::lines("Reward per row while learning", &labels, &[panel], &[]),
    )
}
