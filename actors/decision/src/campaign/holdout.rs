//! The holdout arm of a campaign's round: the last arm, which serves the original variant at a fixed weight.

pub use crate::inputs::holdout_arm as arm;
pub use crate::weights::keep_holdout as keep;
