//! The test and its parameters.

use clap::ValueEnum;
use featureops_decision::analysis::bayes::Prior;

/// How an effect is tested.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Method {
    /// Welch's t-test at a sample size fixed in advance.
    #[default]
    Fixed,
    /// An anytime-valid confidence sequence, narrowest at --horizon units [5000].
    Sequential,
    /// O'Brien-Fleming alpha spending up to --horizon units, with --look for each earlier look.
    Obf,
    /// A normal posterior, with a flat prior or --prior.
    Bayes,
    /// Anytime-valid at any sample size, for proportions and for means with --range.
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
