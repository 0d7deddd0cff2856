//! `memory meta`: random-effects meta-analysis of a file.

use std::path::PathBuf;

use clap::Args;
use featureops_datafile::past_results::is_total;
use featureops_datafile::{Options, Table};
use featureops_memory::meta::{Method, Study, pool};
use featureops_terminal::failure::Failure;
use featureops_terminal::session::progress;
use featureops_terminal::settings::Output;
use featureops_terminal::table_args::{TableArgs, in_file, print_notes};
use featureops_text::format::number_text;
use featureops_tools::analyze::print_value;
use serde_json::json;

const MAX_STUDIES: usize = 1_000_000;

#[derive(Debug, Args)]
pub struct MetaArgs {
    /// One row per experiment; `-` reads standard input.
    file: PathBuf,
    /// The estimator of the variance between experiments: DerSimonian-Laird or Paule-Mandel.
    #[arg(long, default_value = "dl", value_parser = ["dl", "pm"])]
    method: String,
    /// The column of effects.
    #[arg(long, value_name = "COLUMN", default_value = "effect")]
    effect: String,
    /// The column of standard errors.
    #[arg(long, value_name = "COLUMN", default_value = "se")]
    se: String,
    #[command(flatten)]
    table: TableArgs,
}

pub(super) fn note_about_total(label: &str) -> String {
    format!(
        "note: the last row, '{label}', is left out as a summary; rename it if it is an experiment"
    )
}

/// One element per row: `None` if a value is missing.
fn read(args: &MetaArgs) -> Result<Vec<Option<Study>>, String> {
    let expected = vec![args.effect.clone(), args.se.clone()];
    let mut table = Table::open(
        &args.file,
        &Options {
            expected,
            ..args.table.options()
        },
    )?;

    let effect = table.column(&args.effect)?;
    let error = table.column(&args.se)?;
    let mut studies = Vec::new();
    let mut label = String::new();
    while let Some(row) = table.next_row()? {
        let number = |column| row.number(column).map_err(|message| row.error(&message));
        let study = number(effect)?
            .zip(number(error)?)
            .map(|(effect, standard_error)| Study {
                effect,
                standard_error,
            });

        if study.is_some_and(|study| !study.is_valid()) {
            return Err(
                row.error("the standard error must be positive, and both numbers below 1e50")
            );
        }

        if studies.len() == MAX_STUDIES {
            return Err(format!(
                "has more than {MAX_STUDIES} rows; give one row per experiment"
            ));
        }

        row.text(0)
            .filter(|_| study.is_some())
            .unwrap_or_default()
            .clone_into(&mut label);

        studies.push(study);
    }

    if studies.len() > 1 && is_total(&label) {
        studies.pop();
        progress(&note_about_total(&label));
    }
    print_notes(&table);
    Ok(studies)
}

pub fn run(output: Option<Output>, args: &MetaArgs) -> Result<(), Failure> {
    let rows = read(args).map_err(in_file(&args.file))?;
    let studies: Vec<Study> = rows.iter().flatten().copied().collect();
    if studies.len() < rows.len() {
        progress(&format!(
            "note: skipped {} rows without an effect or a standard error",
            rows.len() - studies.len()
        ));
    }

    let method = if args.method == "pm" {
        Method::PauleMandel
    } else {
        Method::DerSimonianLaird
    };

    let pooled = pool(&studies, method).map_err(|error| in_file(&args.file)(error.0))?;
    let mut value = json!(pooled);
    let mut shrunken = pooled.shrunken.iter();
    if let Some(fields) = value.as_object_mut() {
        let by_row: Vec<_> = rows
            .iter()
            .map(|row| row.and_then(|_| shrunken.next()))
            .collect();

        fields.extend([
            ("method".to_owned(), json!(args.method)),
            ("shrunken".to_owned(), json!(by_row)),
        ]);
    }

    print_value(output, &value, |page| {
        page.facts([
            ("experiments", pooled.studies.to_string()),
            ("estimate", number_text(pooled.estimate)),
            (
                "95% interval",
                format!(
                    "{} to {}",
                    number_text(pooled.lower),
                    number_text(pooled.upper)
                ),
            ),
            ("p-value", number_text(pooled.p_value)),
            ("tau squared", number_text(pooled.tau_squared)),
            ("I squared", format!("{:.0}%", pooled.i_squared * 100.0)),
        ]);
    })
}
