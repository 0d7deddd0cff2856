//! Accuracy of the models, estimators and policies.

#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

mod models;
mod off_policy;
mod regret;
mod search;
