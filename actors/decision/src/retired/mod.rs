//! Policies that new experiments no longer get. They replay recorded decisions, and decide for experiments that started under
//! them, so not a byte of their output may change. Only `rules`, `owner`, `replay` and the released paths import them.

pub(crate) mod comparisons;
pub(crate) mod contextual;
pub(crate) mod covariates;
pub(crate) mod follow_up;
pub(crate) mod guardrail;
pub(crate) mod inverse_variance;
pub(crate) mod lines;
pub(crate) mod margin;
pub(crate) mod promotion;
pub(crate) mod ramp;
pub(crate) mod record;
pub(crate) mod thompson;
pub(crate) mod verdict;
pub(crate) mod winner;
