//! Test tiers and prerequisites, shared by every crate's tests.

use std::fmt::Display;
use std::io::Write as _;
use std::path::{Path, PathBuf};

/// Whether tests run at their full size (`FEATUREOPS_LONG`, set by `.ci/long`).
#[must_use]
pub fn long() -> bool {
    std::env::var_os("FEATUREOPS_LONG").is_some()
}

/// The size of a test in the current tier.
pub fn count<T>(quick: T, full: T) -> T {
    if long() { full } else { quick }
}

/// Reports that the calling test lacks a prerequisite. The test returns afterwards.
///
/// # Panics
/// In CI, which installs every prerequisite.
#[track_caller]
pub fn skip(missing: impl Display) {
    assert!(std::env::var_os("CI").is_none(), "missing prerequisite: {missing}");
    notice(missing);
}

/// A file or folder of the optional public data sets, which are not part of the repository.
///
/// # Panics
/// In CI, if the data sets are present and this one is not among them.
#[must_use]
#[track_caller]
pub fn shared_data(name: &str) -> Option<PathBuf> {
    let root = std::env::var_os("TEST_DATA_SETS")
        .map_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared/data"), PathBuf::from);
    let path = root.join(name);
    if path.exists() {
        return Some(path);
    }
    let missing = format!("no data set {name}; set TEST_DATA_SETS to the folder that holds it");
    if root.exists() {
        skip(missing)
    } else {
        notice(missing)
    }
    None
}

fn notice(missing: impl Display) {
    let thread = std::thread::current();
    // The test runner hides what a passing test prints with `eprintln!`.
    let _ = writeln!(std::io::stderr(), "SKIPPED {}: {missing}", thread.name().unwrap_or("test"));
}
