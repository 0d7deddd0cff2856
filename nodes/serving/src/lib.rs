//! The request path of a featureops node: connections, evaluation, event intake, telemetry receivers and connectors.

#![recursion_limit = "256"]

pub mod alarms;
mod answer;
mod cache;
pub mod connectors;
pub mod fronts;
pub mod history;
pub mod host;
pub mod relay;
pub mod services;
pub mod spans;
pub mod telemetry;
pub mod transport;
pub mod vital;
