//! Test tiers and prerequisites, shared by every crate's tests.

pub mod modules;
pub mod suggestions;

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
/// With `SKIPS_FAIL` set, as by `.ci/run`, which installs every prerequisite.
#[track_caller]
pub fn skip(missing: impl Display) {
    assert!(
        std::env::var_os("SKIPS_FAIL").is_none(),
        "missing prerequisite: {missing}"
    );
    notice(missing);
}

/// A file or folder of the public data sets, which are not part of the repository. Mark the calling test
/// `#[ignore = "needs TEST_DATA_SETS"]`.
///
/// # Panics
/// `TEST_DATA_SETS` does not name a folder that holds it.
#[must_use]
#[track_caller]
pub fn data_set(name: &str) -> PathBuf {
    let path = shared_data(name).unwrap_or_default();
    assert!(path.exists(), "this test needs the data set {name}");
    path
}

/// As [`data_set`], but `None` if it is missing.
///
/// # Panics
/// In CI, if `TEST_DATA_SETS` is set and lacks this one.
#[must_use]
#[track_caller]
pub fn shared_data(name: &str) -> Option<PathBuf> {
    let missing = format!("no data set {name}; set TEST_DATA_SETS to the folder that holds it");
    match std::env::var_os("TEST_DATA_SETS").map(|root| Path::new(&root).join(name)) {
        Some(path) if path.exists() => return Some(path),
        Some(_) => skip(missing),
        None => notice(missing),
    }
    None
}

fn notice(missing: impl Display) {
    let thread = std::thread::current();
    // The test runner hides what a passing test prints with `eprintln!`.
    let _ = writeln!(
        std::io::stderr(),
        "SKIPPED {}: {missing}",
        thread.name().unwrap_or("test")
    );
}
