//! Finds the commit for `--version`, and chooses how the binary is linked.
//! Only this small package depends on it, so a new commit rebuilds little.
//!
//! Neither variable starts with `FEATUREOPS_`: both can reach a running node, which rejects unknown ones.

use std::path::Path;
use std::process::Command;

/// Names the commit where git cannot, as in a container build.
const OVERRIDE: &str = "SOURCE_COMMIT";
const LINUX: &str = "x86_64-unknown-linux-gnu";

fn abbreviated(commit: &str) -> Option<String> {
    commit
        .trim()
        .get(..7)
        .filter(|short| short.bytes().all(|byte| byte.is_ascii_hexdigit()))
        .map(str::to_owned)
}

fn from_override() -> Option<String> {
    abbreviated(&std::env::var(OVERRIDE).ok()?)
}

/// `cargo package` records the commit in this file.
fn from_package() -> Option<String> {
    let info = std::fs::read_to_string(".cargo_vcs_info.json").ok()?;
    abbreviated(info.split_once("\"sha1\"")?.1.split('"').nth(1)?)
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .args(arguments)
        .env_remove("GIT_DIR")
        .env_remove("GIT_WORK_TREE")
        .output()
        .ok()?;
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn from_git() -> Option<String> {
    // A copy of the sources inside another repository must not report that repository's commit.
    git(&["ls-files", "--full-name", "Cargo.toml"]).filter(|path| path == "nodes/Cargo.toml")?;
    let branch = git(&["symbolic-ref", "HEAD"]);
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        // Cargo would run the script on every build if a watched file did not exist.
        if let Some(path) =
            git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists())
        {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    abbreviated(&git(&["rev-parse", "HEAD"])?)
}

fn is(variable: &str, value: &str) -> bool {
    std::env::var(variable).is_ok_and(|given| given == value)
}

/// An unoptimized binary has 750,000 addresses to adjust at each start, unless it is linked for a fixed address.
/// The tests start it many thousand times. A release build stays position-independent.
fn link_debug_build_for_a_fixed_address() {
    if is("PROFILE", "debug") && is("TARGET", LINUX) {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}

/// Each optimized crate has its own copy of the generic functions that it uses. The linker LLD can merge equal ones.
/// rustup's compiler uses it on this target, unless a setting chooses another linker.
fn merge_equal_functions_of_a_release() {
    let is_set = |name: &str| std::env::var(name).is_ok_and(|value| !value.is_empty());
    let may_use_other_linker = is_set("RUSTC_LINKER") || is_set("CARGO_ENCODED_RUSTFLAGS");
    if is("PROFILE", "release") && is("TARGET", LINUX) && !may_use_other_linker && has_lld() {
        println!("cargo::rustc-link-arg-bins=-Wl,--icf=all");
    }
}

fn has_lld() -> bool {
    let compiler = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let printed = Command::new(compiler).arg("--print=target-libdir").output();
    printed.is_ok_and(|printed| {
        let libraries = String::from_utf8_lossy(&printed.stdout);
        Path::new(libraries.trim()).join("../bin/rust-lld").exists()
    })
}

fn main() {
    link_debug_build_for_a_fixed_address();
    merge_equal_functions_of_a_release();
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed={OVERRIDE}");
    let commit = from_override().or_else(from_package).or_else(from_git);
    println!(
        "cargo::rustc-env=BUILT_FROM_COMMIT={}",
        commit.as_deref().unwrap_or("unknown")
    );
}
