//! Compares every arm with control on every metric, over all generations and within strata.
//!
//! The submodules analyze any experiment from additive sums. The pipeline is `arm` -> `effect` -> one of
//! `frequentist`, `sequential`, `group` or `bayes`.
//!
//! - `multiplicity` corrects for multiple tests, and `power` computes sample size and power.
//! - `exact`, built on `bounded`, handles tiny samples; `adjusted` several covariates; `sketch` quantiles.
//! - `peeking` measures each method's error rate under repeated looks.
//! - `ruling` recommends what to do with an arm.
//! - `running` estimates the effects of a running experiment, `segments` finds heterogeneous effects, and
//!   `winners_curse` corrects a winner's estimate for selection bias.

pub mod adjusted;
pub mod arm;
pub mod arrivals;
pub mod balance;
pub mod bayes;
pub mod bounded;
pub mod comparison;
pub mod distribution;
pub mod effect;
pub mod exact;
pub mod fieller;
pub mod frequentist;
pub mod group;
pub mod multiplicity;
pub mod peeking;
pub mod power;
pub mod ruling;
pub mod segments;
pub mod sequential;
pub mod sketch;
pub mod winners_curse;

/// Error rate of an interval across all looks, for one arm and one metric.
pub const ALPHA: f64 = 0.05;
