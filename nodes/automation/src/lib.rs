//! Connects the decision logic and the models to a node's [`Core`](featureops_core::Core). It holds no statistics itself.

#![recursion_limit = "256"]

pub mod bandits;
pub mod campaigns;
mod fits;
pub mod guard;
mod handle;
pub mod history;
mod http;
pub mod insights;
pub mod learning;
pub mod memory;
pub mod results;
pub mod tasks;
pub mod webhooks;

pub use handle::Automation;
