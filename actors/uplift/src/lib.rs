//! Uplift models: how a treatment's effect differs between users, and whom to target.

#![allow(
    clippy::indexing_slicing,
    reason = "`fit` checks that all columns have one length, and rows are drawn from that range"
)]

mod features;
mod leaks;
mod learners;
pub mod metrics;
mod regression;
mod report;
pub mod synthetic;
mod targeting;
mod tree;

use featureops_proto::v1::UpliftReport;
pub use features::{Column, Values};

/// The fewest users in each arm, and in a reported group.
pub const MIN_USERS: usize = 30;
/// Half the width of a 95% normal interval, in standard errors.
const Z_95: f64 = 1.959_963_984_540_054;

/// Receives the share of the work that is done, and returns true to cancel the rest.
pub type Monitor<'a> = &'a dyn Fn(f64) -> bool;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    NotEnoughData(String),
    #[error("{0}")]
    InvalidInput(String),
    #[error("training was cancelled before it finished")]
    Cancelled,
}

/// One row per user.
#[derive(Clone, Debug, Default)]
pub struct Data {
    /// Attributes that the treatment cannot have changed.
    pub features: Vec<Column>,
    /// Attributes for the fairness check.
    pub groups: Vec<Column>,
    pub treated: Vec<bool>,
    /// NaN marks a user who is scored but not learned from.
    pub outcomes: Vec<f64>,
}

#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Names for the report and its rules.
    pub outcome: String,
    pub treatment: String,
    pub control: String,
    pub lower_is_better: bool,
    /// The improvement per user below which treatment does not pay.
    pub cost: f64,
    pub seed: u64,
}

impl Options {
    /// Converts between effects and improvements.
    fn sign(&self) -> f64 {
        if self.lower_is_better { -1.0 } else { 1.0 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Score {
    /// The out-of-fold effect: treatment minus control.
    pub uplift: f64,
    /// The probability of an outcome above 0 without treatment.
    pub propensity: Option<f64>,
    /// Resemblance to the most responsive fifth, as a percentile from 0 to 1.
    pub look_alike: Option<f64>,
    /// Whether the recommended policy treats the user.
    pub targeted: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Fit {
    pub report: UpliftReport,
    /// In row order.
    pub scores: Vec<Score>,
}

/// Validated data.
struct Problem<'a> {
    matrix: features::Matrix,
    data: &'a Data,
    options: &'a Options,
    /// The features that were left out because they give away the outcome.
    leaks: Vec<&'a str>,
    /// The rows with an outcome.
    labelled: Vec<usize>,
    /// Outcomes, oriented so that higher is better.
    rewards: Vec<f64>,
}

fn mean(rows: &[usize], value: impl Fn(usize) -> f64) -> f64 {
    rows.iter().map(|row| value(*row)).sum::<f64>() / rows.len().max(1) as f64
}

fn mean_and_error(rows: &[usize], value: impl Fn(usize) -> f64) -> (f64, f64) {
    let center = mean(rows, &value);
    (
        center,
        (mean(rows, |row| (value(row) - center).powi(2)) / (rows.len().max(2) - 1) as f64).sqrt(),
    )
}

/// Trains, scores every row and reports.
///
/// # Errors
/// An arm is too small, the outcome or all features are constant, the input is too large, or `monitor` cancels.
pub fn fit(data: &Data, options: &Options, monitor: Monitor) -> Result<Fit, Error> {
    let rows = data.outcomes.len();
    if data.treated.len() != rows
        || data
            .features
            .iter()
            .chain(&data.groups)
            .any(|column| column.rows() != rows)
    {
        return Err(Error::InvalidInput(
            "the columns differ in length".to_owned(),
        ));
    }

    if !options.cost.is_finite() || data.outcomes.iter().any(|outcome| outcome.abs() > 1e50) {
        return Err(Error::InvalidInput(
            "the cost and the outcomes must be between -1e50 and 1e50".to_owned(),
        ));
    }

    let labelled: Vec<usize> = (0..rows)
        .filter(|row| !data.outcomes[*row].is_nan())
        .collect();
    let treated = labelled.iter().filter(|row| data.treated[**row]).count();
    let control = labelled.len() - treated;
    if treated.min(control) < MIN_USERS {
        return Err(Error::NotEnoughData(format!(
            "uplift needs {MIN_USERS} users with an outcome in each variant; treatment has {treated} and control has {control}"
        )));
    }

    if labelled
        .iter()
        .all(|row| data.outcomes[*row] == data.outcomes[labelled[0]])
    {
        return Err(Error::NotEnoughData(format!(
            "{} is the same for every user; choose an outcome that varies",
            options.outcome
        )));
    }

    let rewards = data
        .outcomes
        .iter()
        .map(|outcome| {
            if options.lower_is_better {
                1.0 - outcome
            } else {
                *outcome
            }
        })
        .collect();

    let (leaking, features): (Vec<&Column>, Vec<&Column>) = data
        .features
        .iter()
        .partition(|column| leaks::gives_away_outcome(column, &data.outcomes, &labelled));
    let leaks: Vec<&str> = leaking.iter().map(|column| column.name.as_str()).collect();
    if features.is_empty() && !leaks.is_empty() {
        return Err(Error::NotEnoughData(format!(
            "every feature gives away {}: {}; add attributes that were known before the treatment",
            options.outcome,
            leaks.join(", ")
        )));
    }

    let problem = Problem {
        matrix: features::Matrix::new(&features, rows)?,
        leaks,
        data,
        options,
        labelled,
        rewards,
    };

    Ok(report::build(
        &problem,
        &learners::cross_fit(&problem, monitor)?,
    ))
}
