//! Metrics, traces, logs and health checks.

pub mod doctor;
pub mod exposition;
pub mod observation;
mod otlp;
pub(crate) mod spans;
pub mod telemetry;
