//! `analyze --counts`: a test's result from four numbers, as a dashboard shows them.

use clap::Args;
use featureops_analysis::stats::Question;
use featureops_terminal::failure::Failure;
use featureops_terminal::settings::Output;
use serde_json::{Value, json};

use crate::analyze::{self, AnalyzeArgs};

/// The options of `analyze`, with counts as a further kind of input.
#[derive(Debug, Args)]
#[command(mut_arg("file", |file| file.required_unless_present("counts")))]
pub struct AnalyzeOrCountsArgs {
    #[command(flatten)]
    analyze: AnalyzeArgs,
    /// Compare two conversion rates without a file, control first, as in --counts 120/2400 150/2380.
    #[arg(long, num_args = 2, action = clap::ArgAction::Set, value_names = ["CONVERTED/USERS", "CONVERTED/USERS"], value_parser = Count::parse,
        conflicts_with_all = ["file", "stats", "golden", "arm", "control", "arms", "missing", "metric", "secondary", "guardrail", "unit",
        "covariate", "segment", "method", "horizon", "look", "prior", "mde", "csv", "range", "share", "srm_threshold", "plot",
        "cap", "lower_is_better", "higher_is_better", "discover", "max_units", "max_segments"])]
    counts: Vec<Count>,
}

#[derive(Debug, Clone, Copy)]
struct Count {
    converted: u64,
    users: u64,
}

/// `2400` or `2,400`.
pub(crate) fn whole_number(text: &str) -> Option<u64> {
    let text = text.trim();
    let is_grouped = text.split(',').skip(1).all(|group| group.len() == 3);
    text.replace(',', "").parse().ok().filter(|_| is_grouped)
}

impl Count {
    fn parse(text: &str) -> Result<Self, String> {
        let count = text.split_once('/').and_then(|(converted, users)| {
            Some(Self {
                converted: whole_number(converted)?,
                users: whole_number(users)?,
            })
        });
        match count {
            None => Err("must be two whole numbers, such as 120/2400".to_owned()),
            Some(count) if count.users < 2 || count.converted > count.users => Err(
                "must be the users who converted and then all users, of whom there are at least 2"
                    .to_owned(),
            ),
            Some(count) => Ok(count),
        }
    }

    fn sums(self) -> Value {
        json!({ "type": "proportion", "n": self.users, "sum": self.converted })
    }
}

pub fn run(output: Option<Output>, args: &AnalyzeOrCountsArgs) -> Result<(), Failure> {
    let [control, treatment] = args.counts.as_slice() else {
        return analyze::run(output, &args.analyze);
    };
    let sums = json!({
        "control": control.sums(),
        "treatment": treatment.sums(),
        "alpha": args.analyze.options().alpha,
    });

    let question = Question::read(&sums).map_err(Failure::usage)?;
    AnalyzeArgs::print_answer(output, &question)
}
