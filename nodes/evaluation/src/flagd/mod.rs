//! Import and export of flagd documents.
//!
//! ```text
//!   document --read--> JSON, duplicate keys noted --import--> v1::Environment, v1::Flag ..., warnings
//!   v1::Flag ..., v1::Environment --export----------> document, `$evaluators` and shared metadata separate
//!                                 --export_for_sync-> document, both merged into the flags
//! ```
//!
//! An import is all or nothing. It keeps whatever flagd would load, and warns about anything outside flagd's
//! schema. It rejects only what cannot be stored unchanged: a number that would lose precision, an invalid
//! key, or a nonexistent default.
//!
//! Clients evaluate exported documents locally, so they must give the same results as the server. See
//! [`rules`], [`segments`] and [`prerequisites`].

mod again;
mod bucketing;
mod decides;
mod document;
mod doubts;
mod export;
#[doc(hidden)]
pub mod extension;
mod import;
mod left_out;
mod prerequisites;
mod results;
mod rules;
mod scope;
mod segments;
mod value;
mod versions;

pub use again::{Again, again};
pub use bucketing::bucketing_warnings;
pub use decides::always_decides;
pub use export::{Others, SyncForm, export, export_for_sync, export_with_segments};
pub use import::{Imported, bounded, import};
pub use left_out::{LeftOut, What, left_out, left_out_of, withheld};
pub use results::possible_results;
pub use scope::{confine, flag_set};
pub use segments::asked;

/// Why a document was rejected: the path, the value and the fix.
pub use crate::refusal::CompileError as ImportError;
