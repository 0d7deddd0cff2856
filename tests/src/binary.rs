//! Locates the programs under test, and builds them if needed.
//!
//! `FEATUREOPS_BIN` names a binary to test, such as a release. The default is the one in Cargo's target folder,
//! which Cargo rebuilds once per process so that it is never stale.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// The profile of this test executable, which Cargo puts below `<profile>/build`.
fn profile() -> String {
    let executable = std::env::current_exe().unwrap();
    let build = executable.ancestors().find(|path| path.ends_with("build"));
    let folder = build.unwrap().parent().unwrap().file_name().unwrap();
    match folder.to_str().unwrap() {
        "debug" => "dev".to_owned(),
        other => other.to_owned(),
    }
}

/// Runs Cargo in the repository, and returns the file with this name among those that it built.
fn built_by_cargo(arguments: &[&str], name: &str) -> PathBuf {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    // The variables of the cargo that runs this test would give the inner one other fingerprints.
    let inherited = std::env::vars_os().map(|(name, _)| name).filter(|name| {
        let name = name.to_string_lossy();
        name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") || name == "RUSTFLAGS"
    });
    let mut command = Command::new(cargo);
    for name in inherited {
        command.env_remove(name);
    }
    command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    command
        .args(arguments)
        .args(["--quiet", "--message-format=json-render-diagnostics"]);
    let ended = command.output().unwrap();
    assert!(
        ended.status.success(),
        "cargo {} failed:\n{}",
        arguments.join(" "),
        String::from_utf8_lossy(&ended.stderr)
    );

    let messages = String::from_utf8(ended.stdout).unwrap();
    messages
        .lines()
        .map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap())
        .filter_map(|message| Some(PathBuf::from(message.pointer("/filenames/0")?.as_str()?)))
        .find(|file| file.ends_with(name))
        .unwrap_or_else(|| panic!("Cargo built no {name}"))
}

/// The binary `featureops`.
///
/// # Panics
/// It is neither there nor can be built.
pub fn featureops() -> &'static Path {
    static FOUND: OnceLock<PathBuf> = OnceLock::new();
    FOUND.get_or_init(|| {
        if let Some(named) = std::env::var_os("FEATUREOPS_BIN") {
            let named = PathBuf::from(named);
            assert!(
                named.is_file(),
                "FEATUREOPS_BIN={} is no file",
                named.display()
            );

            return named;
        }

        // Selected as `cargo test --workspace` selects it; `cargo build` would compile dependencies with other features.
        let selection = [
            "test",
            "--no-run",
            "--workspace",
            "--test",
            "binary",
            "--profile",
            &profile(),
        ];
        built_by_cargo(&selection, "featureops")
    })
}

/// The library that intercepts a node's disk and clock calls (`tests/mirror`).
///
/// # Panics
/// It cannot be built.
pub fn interposer() -> &'static Path {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT.get_or_init(|| {
        let manifest = "--manifest-path=tests/mirror/Cargo.toml";
        built_by_cargo(&["build", "--release", manifest], "libfeatureops_mirror.so")
    })
}
