//! The optimizer on realistic traffic, through the real state machine and owner.

mod autopilot;
mod coverage;
mod error_rates;
mod exclusions;
mod ordinary_weeks;
mod phases;
mod rules;
pub mod trial;
