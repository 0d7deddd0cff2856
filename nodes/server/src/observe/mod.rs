//! Metrics, traces, logs and health checks.

pub mod doctor;
pub mod exposition;
pub mod observation;
pub mod telemetry;
