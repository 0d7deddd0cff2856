//! The commands that loop over files. They are optimized; the rest of the command line is not.

#![recursion_limit = "256"]

pub mod analyze;
mod attribute_cell;
pub mod bandit;
pub mod context_table;
pub mod counts;
pub mod detection;
pub mod facts;
pub mod impact_users;
pub mod past_events;
pub mod replay;
pub mod segment_units;
pub mod uplift;
mod user_rows;

use featureops_terminal::failure::Failure;

/// A running command. It is boxed because an `async fn` would be compiled in the unoptimized crate that awaits it.
pub type Running<'a> = std::pin::Pin<Box<dyn Future<Output = Result<(), Failure>> + 'a>>;
