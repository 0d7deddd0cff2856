//! For featureops' own crates. These items may change in any release.

pub mod automation;
pub mod cap;
pub mod consequences;
pub mod dependents;
pub mod effects;
pub mod everywhere;
pub mod hints;
pub mod outcome;
pub mod overlap;
pub mod pages;
pub mod pause;
pub mod proposal;
pub mod ratio;
pub mod result;
pub mod review;
pub mod rule_text;
pub mod serving;
pub mod sheet;
pub mod splits;
pub mod timed;
pub mod uplift;
pub mod variant;
