//! Accuracy and failure handling of the models. `--nocapture` prints the documented figures.
#![cfg(test)]
#![allow(
    clippy::too_many_lines,
    reason = "a test tells one story from start to end"
)]

mod impact;
mod lifetimes;
mod real_histories;
mod reviews;
mod stale;
mod training;
mod year;

const TODAY: i64 = 20_000;
const NEVER: featureops_learning::Cancel = &|| false;
