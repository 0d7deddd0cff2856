//! Metrics, traces, logs and health checks.

pub mod doctor;
pub mod exposition;
mod otlp;
mod rollouts;
mod storage;
pub mod telemetry;
