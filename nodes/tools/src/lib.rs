//! The commands that loop over files or measure speed. They are optimized; the rest of the command line is not.
//!
//! This crate is internal to the command line; its items may change in any release.

#![recursion_limit = "256"]

pub mod analyze;
pub mod bandit;
pub mod bench;
pub mod context_table;
#[doc(hidden)]
pub mod counts;
pub mod detection;
pub mod facts;
pub mod impact_users;
#[doc(hidden)]
pub mod past_events;
pub mod replay;
pub mod segment_units;
pub mod uplift;
mod user_rows;

use featureops_terminal::failure::Failure;

/// A running command. It is boxed because an `async fn` would be compiled in the unoptimized crate that awaits it.
pub type Running<'a> = std::pin::Pin<Box<dyn Future<Output = Result<(), Failure>> + 'a>>;
