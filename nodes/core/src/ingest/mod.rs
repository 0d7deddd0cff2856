//! Validates exposures and outcomes before they enter the log.

pub mod anonymous;
mod context;
pub mod covariates;
pub mod dimensions;
pub mod events;
pub mod exposures;
pub mod fixed_point;
pub mod ids;
pub mod properties;
pub mod unreadable;
pub mod validation;

pub use context::context_exposure;
