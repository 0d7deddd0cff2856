//! The holdout arm of a campaign's round: the last arm, which serves the original variant at a fixed weight.
