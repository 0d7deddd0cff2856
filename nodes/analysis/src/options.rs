//! The test and its parameters.

use clap::ValueEnum;
use featureops_decision::analysis::bayes::Prior;

/// How an effect is tested.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Method {
    /// One look at a size fixed beforehand (Welch's t).
    #[default]
    Fixed,
    /// Looks at any time: a confidence sequence, tightest at --horizon units [5000].
    Sequential,
    /// O'Brien-Fleming spending of the error up to --horizon units, with --look for each earlier look.
    Obf,
    /// A belief: normal posterior with --prior, or flat.
    Bayes,
    /// Looks at any time at samples of any size, also tens of units: proportions, and means with --range.
    Exact,
}

/// How arms are compared.
#[derive(Debug, Clone, Default)]
pub struct Options {
    pub method: Method,
    /// Units planned over both arms of a comparison.
    pub horizon: Option<u64>,
    /// Units at each earlier look.
    pub look: Vec<u64>,
    /// Prior of the relative lift.
    pub prior: Option<Prior>,
    pub alpha: f64,
    /// Smallest relative lift that matters.
    pub mde: f64,
    /// Planned shares, each as `ARM=SHARE`.
    pub share: Vec<String>,
    /// The p-value below which a sample ratio mismatch blocks the verdict.
    pub srm_threshold: f64,
}
