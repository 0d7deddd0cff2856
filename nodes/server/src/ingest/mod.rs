//! Validates exposures, outcomes and alarms before they enter the log.

pub mod alerts;
pub mod anonymous;
pub mod covariates;
pub mod dimensions;
pub mod exposures;
pub mod fixed_point;
pub mod validation;
pub mod webhook;
