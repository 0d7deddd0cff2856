//! For featureops' own crates. These items may change in any release.

pub mod catalogue;
pub mod fallback;
pub mod result;
pub mod review;
pub mod rule_text;
pub mod run;
pub mod segment;
