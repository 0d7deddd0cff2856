//! Builds the immutable snapshots that evaluation reads.

pub mod fingerprint;
pub mod intake;
pub mod membership;
pub mod publisher;
pub mod registry;
pub mod user_sets;
pub mod view;
