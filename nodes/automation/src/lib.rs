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
mod results;
pub mod tasks;
pub mod webhooks;

pub use handle::Automation;

/// For the other crates of featureops. It is no part of the public interface.
#[doc(hidden)]
pub mod internal {
    pub use crate::insights::hygiene::add_to_result;
    pub use crate::insights::query::{add_to_query, is_plain};
    pub use crate::results::{freshen, load_warnings, refresh_for_analysis};
}
