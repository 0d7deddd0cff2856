//! The crate's modules import each other in one direction, and no live policy imports a retired one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The source of a module's files, without comments, tests and the re-exports that keep released paths.
fn source(path: &Path) -> String {
    if path.is_dir() {
        return path.read_dir().unwrap().map(|entry| source(&entry.unwrap().path())).collect();
    }
    let text =
        if path.ends_with("tests.rs") { String::new() } else { std::fs::read_to_string(path).unwrap() };
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    code.lines()
        .filter(|line| !["//", "pub use "].iter().any(|own| line.trim_start().starts_with(own)))
        .collect()
}

/// For each top-level module, the others that it names.
fn imports() -> BTreeMap<String, BTreeSet<String>> {
    let mut all = BTreeMap::<String, BTreeSet<String>>::new();
    let first_word =
        |text: &str| text.trim().split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap().to_owned();
    for entry in Path::new(env!("CARGO_MANIFEST_DIR")).join("src").read_dir().unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
        for rest in source(&path).split("crate::").skip(1) {
            let paths = rest
                .strip_prefix('{')
                .map_or(vec![rest], |list| list.split('}').next().unwrap().split(',').collect());
            all.entry(name.clone())
                .or_default()
                .extend(paths.into_iter().map(first_word).filter(|own| *own != name));
        }
    }
    all.remove("lib");
    all
}

#[test]
fn no_modules_import_each_other_in_a_circle() {
    let mut remaining = imports();
    assert!(remaining["result"].contains("estimator"));
    while let Some((leaf, _)) =
        remaining.iter().find(|(_, used)| used.iter().all(|own| !remaining.contains_key(own)))
    {
        remaining.remove(&leaf.clone());
    }
    assert!(remaining.is_empty(), "{remaining:#?}");
}

#[test]
fn only_replay_and_the_choice_of_an_experiments_rules_reach_retired_policies() {
    let imports = imports();
    let users: Vec<&String> =
        imports.iter().filter(|(_, used)| used.contains("retired")).map(|(name, _)| name).collect();
    assert_eq!(users, ["owner", "replay", "rules"]);
    // These are the old paths of `released`, which lead to both kinds of policy.
    let facades =
        ["contrast", "follow_up", "guardrail", "harm", "policy", "record", "released", "verdict", "winner"];
    for live in ["policies", "result", "estimator", "harms", "beliefs"] {
        assert!(
            facades.iter().chain(&["rules"]).all(|own| !imports[live].contains(*own)),
            "{live}: {:?}",
            imports[live]
        );
    }
}
