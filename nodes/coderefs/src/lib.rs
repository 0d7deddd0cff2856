//! Finds feature flag evaluations in source code and writes patches that remove a flag.

mod aliases;
mod booleans;
mod broken_reads;
mod constants;
mod copy;
mod dialects;
mod dynamic;
mod effects;
mod evaluations;
mod fragments;
mod git;
mod index;
mod leftovers;
mod mentions;
mod names;
mod namesakes;
mod records;
mod remove;
mod repository;
mod rewrite;
mod sarif;
mod scan;
mod sdk;
mod spelling;
mod syntax;
mod wrappers;

pub use broken_reads::{Keys, broken_reads};
pub use copy::write_patched_copy;
pub use leftovers::{Leftovers, affected_tests, leftovers};
pub use remove::{Change, Removal, remove};
pub use repository::{Note, Progress, Repository};
pub use sarif::sarif;
pub use scan::{Kind, Reference, Scan, Survey, scan, survey};
pub use sdk::Wrapper;
