//! The optimizer on realistic traffic, through the real state machine and owner.

mod error_rates;
mod rules;
mod trial;
