//! The Parquet writer of the event history and the warehouse export.

#![forbid(unsafe_code)]

pub mod internal;
