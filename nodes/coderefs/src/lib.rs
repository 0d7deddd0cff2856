//! Finds feature flag evaluations in source code and writes patches that remove a flag.

mod constants;
mod effects;
mod evaluations;
mod names;
mod remove;
mod repository;
mod rewrite;
mod sarif;
mod scan;
mod sdk;
mod syntax;

pub use remove::{Change, Removal, remove};
pub use repository::{Note, Progress, Repository};
pub use sarif::sarif;
pub use scan::{Kind, Reference, Scan, scan};
pub use sdk::Wrapper;
