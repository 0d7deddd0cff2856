//! Which of a crate's modules import which.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The source of a module's files, without comments, tests and re-exports.
fn source(path: &Path) -> String {
    if path.is_dir() {
        return path
            .read_dir()
            .unwrap()
            .map(|entry| source(&entry.unwrap().path()))
            .collect();
    }

    let text = if path.ends_with("tests.rs") {
        String::new()
    } else {
        std::fs::read_to_string(path).unwrap()
    };

    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    code.lines()
        .filter(|line| {
            !["//", "pub use "]
                .iter()
                .any(|prefix| line.trim_start().starts_with(prefix))
        })
        .collect()
}

/// For each top-level module of a crate, the others that it names.
///
/// # Panics
/// Its source cannot be read.
#[must_use]
pub fn imports(manifest_folder: &str) -> BTreeMap<String, BTreeSet<String>> {
    imports_with_groups(manifest_folder, &[])
}

/// As [`imports`], but each module in one of the folders `groups` counts as a top-level module.
///
/// # Panics
/// The crate's source cannot be read.
#[must_use]
pub fn imports_with_groups(
    manifest_folder: &str,
    groups: &[&str],
) -> BTreeMap<String, BTreeSet<String>> {
    let root = Path::new(manifest_folder).join("src");
    let folders = groups
        .iter()
        .map(|group| root.join(group))
        .chain([root.clone()]);
    let mut all = BTreeMap::<String, BTreeSet<String>>::new();
    for entry in folders.flat_map(|folder| folder.read_dir().unwrap()) {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
        if name == "lib" || groups.contains(&name.as_str()) {
            continue;
        }

        let mut code = source(&path);
        for group in groups {
            code = code.replace(&format!("crate::{group}::"), "crate::");
        }

        for rest in code.split("crate::").skip(1) {
            let paths = rest.strip_prefix('{').map_or(vec![rest], |list| {
                list.split('}').next().unwrap().split(',').collect()
            });
            all.entry(name.clone()).or_default().extend(
                paths
                    .into_iter()
                    .map(first_word)
                    .filter(|module| *module != name),
            );
        }
    }

    all
}

fn first_word(text: &str) -> String {
    let is_separator = |character: char| !character.is_alphanumeric() && character != '_';
    text.trim().split(is_separator).next().unwrap().to_owned()
}

/// The modules that import each other in a circle, and those that import them.
#[must_use]
pub fn circles(
    mut remaining: BTreeMap<String, BTreeSet<String>>,
) -> BTreeMap<String, BTreeSet<String>> {
    while let Some((leaf, _)) = remaining
        .iter()
        .find(|(_, used)| used.iter().all(|module| !remaining.contains_key(module)))
    {
        remaining.remove(&leaf.clone());
    }
    remaining
}
