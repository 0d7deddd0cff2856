//! The Parquet writer of the event history and the warehouse export. Not a stable interface.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod internal;
