//! What a flag's rules mean for all possible users at once.
//!
//! The evaluator answers for one user. This crate reads only definitions, and answers whether an edit can give anybody a
//! variant ([`exposure`]), and whether one audience includes another ([`covers`]).
//!
//! The state machine calls it while it applies entries, so every answer is a function of its arguments alone.

#![forbid(unsafe_code)]

mod audiences;
mod comparison;
pub mod conditions;
mod draws;
mod exposure;
mod formulas;
mod sides;

pub use conditions::covers;
pub use exposure::{Exposure, exposure, ramp_exposure, safe_variant};
pub use sides::{Members, Side, Surroundings};
