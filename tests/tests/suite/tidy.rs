//! Checks the workspace's structure: crate dependencies, file sizes, names, packed code and banned text.

mod code;
mod filters;
mod tokens;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap()
        .to_owned()
}

/// A package's dependencies up to `depth`, excluding dev and build dependencies.
fn tree(package: &str, depth: &str) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args([
            "tree",
            "--offline",
            "-e",
            "normal",
            "--prefix",
            "none",
            "--depth",
            depth,
            "-p",
            package,
        ])
        .current_dir(root())
        .output()
        .unwrap();

    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );

    let text = String::from_utf8(output.stdout).unwrap();
    text.lines()
        .skip(1)
        .filter_map(|line| line.split_whitespace().next())
        .map(str::to_owned)
        .collect()
}

/// A package's transitive dependencies.
fn resolved(package: &str) -> BTreeSet<String> {
    tree(package, "1000")
}

/// A package's direct dependencies.
fn direct(package: &str) -> BTreeSet<String> {
    tree(package, "1")
}

#[test]
fn pure_crates_have_no_async_io_or_random_dependencies() {
    const IMPURE: [&str; 12] = [
        "tokio",
        "ractor",
        "openraft",
        "sled",
        "tonic",
        "axum",
        "hyper",
        "mio",
        "rand",
        "getrandom",
        "futures",
        "tracing",
    ];

    for package in [
        "featureops-proto",
        "featureops-rules",
        "featureops-state",
        "featureops-decision",
        "featureops-evaluation",
    ] {
        let all = resolved(package);
        assert!(all.contains("prost"), "{package}: the tree was not read");
        for name in IMPURE {
            assert!(!all.contains(name), "{package} resolves to {name}");
        }
    }
}

/// `layers.rs` has the rules for all crates. These are stricter.
#[test]
fn evaluation_decisions_and_the_client_stay_independent() {
    for (package, names) in [
        (
            "featureops-evaluation",
            ["featureops-state", "featureops-decision"],
        ),
        (
            "featureops-decision",
            ["featureops-state", "featureops-evaluation"],
        ),
        (
            "featureops-client",
            ["featureops-state", "featureops-evaluation"],
        ),
    ] {
        let listed = direct(package);
        assert!(
            listed.contains("featureops-proto"),
            "{package}: the tree was not read"
        );

        assert!(
            names.iter().all(|name| !listed.contains(*name)),
            "{package} lists one of {names:?}"
        );
    }
}

/// Each package of a build, with the features that it is compiled with.
fn features(selection: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args([
            "tree",
            "--offline",
            "--prefix",
            "none",
            "--format",
            "{p} [{f}]",
        ])
        .args(selection)
        .current_dir(root())
        .output()
        .unwrap();

    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );

    let text = String::from_utf8(output.stdout).unwrap();
    text.lines()
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect()
}

#[test]
fn the_tests_reuse_every_crate_that_the_binary_has_compiled() {
    let of_binary = features(&["--edges", "no-dev"]);
    let of_tests = features(&["--workspace"]);
    assert!(of_binary.len() > 100, "the tree was not read");
    let compiled_twice: Vec<_> = of_binary.difference(&of_tests).collect();
    assert!(
        compiled_twice.is_empty(),
        "add the tests' features of these to nodes/Cargo.toml: {compiled_twice:#?}"
    );
}

#[test]
fn only_the_profiles_say_how_far_c_libraries_are_optimized() {
    // A level in CFLAGS or CPPFLAGS would reach every C library in every profile, such as the allocator of a release.
    let config = std::fs::read_to_string(root().join(".cargo/config.toml")).unwrap();
    let mut words = config.split([' ', '"', '\'']);
    assert_eq!(words.find(|word| word.starts_with("-O")), None);
}

fn tracked() -> Vec<PathBuf> {
    let output = Command::new("git")
        .args(["ls-files", "-co", "--exclude-standard"])
        .current_dir(root())
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let files: Vec<PathBuf> = text
        .lines()
        .map(PathBuf::from)
        .filter(|path| root().join(path).is_file())
        .collect();
    assert!(files.len() > 50, "run inside a git checkout");
    files
}

fn is(path: &Path, extension: &str) -> bool {
    path.extension()
        .is_some_and(|path_extension| path_extension == extension)
}

#[test]
fn every_rust_file_is_short_and_has_a_module_header() {
    for path in tracked().iter().filter(|path| is(path, "rs")) {
        let text = std::fs::read_to_string(root().join(path)).unwrap();
        let lines = text.lines().count();
        assert!(
            lines <= 900,
            "{} has {lines} lines: split it by concept",
            path.display()
        );
        assert!(
            text.starts_with("//!"),
            "{} does not open with its story",
            path.display()
        );
    }
}

#[test]
fn no_rust_code_has_a_form_that_is_hard_to_read() {
    let mut problems = Vec::new();
    for path in tracked().iter().filter(|path| is(path, "rs")) {
        let text = std::fs::read_to_string(root().join(path)).unwrap();
        for (line, fault) in code::faults(&text) {
            problems.push(format!("{}:{line}: {}", path.display(), fault.advice()));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn no_filter_ignores_its_argument_in_the_code_that_decides() {
    const CRATES: [&str; 6] = [
        "actors/decision",
        "actors/detection",
        "actors/guard",
        "cluster/rules",
        "cluster/state",
        "nodes/evaluation",
    ];

    let mut problems = Vec::new();
    for path in tracked().iter().filter(|path| is(path, "rs")) {
        let decides = CRATES.iter().any(|folder| path.starts_with(folder));
        if !decides {
            continue;
        }
        let text = std::fs::read_to_string(root().join(path)).unwrap();
        for line in filters::ignoring_their_argument(&text) {
            problems.push(format!("{}:{line}", path.display()));
        }
    }

    assert!(
        problems.is_empty(),
        "state the condition with an early return or an `if`, and not in a filter: {problems:#?}"
    );
}

#[test]
fn only_the_state_machine_and_the_upgrade_ask_for_the_feature_level() {
    const ALLOWED: [&str; 7] = [
        "cluster/",
        "nodes/cli/src/upgrade.rs",
        "nodes/server/src/backup/restore.rs",
        "nodes/server/src/observe/doctor/level.rs",
        "nodes/server/src/services/upgrade.rs",
        "nodes/server/src/upgrade/",
        "simulation/src/workload/steward.rs",
    ];
    // The API may still report the level, as in `feature_level: state.feature_level(),`.
    let asks = |line: &str| {
        let reads = line.contains(".feature_level()") || line.contains("::feature_level)");
        let compares = [" <", " >", " ==", " !="]
            .iter()
            .any(|operator| line.contains(&format!("feature_level{operator}")));
        let reports = line.trim_start().starts_with("feature_level: ");
        (reads && !reports) || compares || line.contains("replay::levels")
    };

    let mut problems = Vec::new();
    for path in tracked().iter().filter(|path| is(path, "rs")) {
        let name = path.to_string_lossy();
        assert!(
            !name.contains("/retired/"),
            "{name}: a policy changes in place"
        );
        let text = std::fs::read_to_string(root().join(path)).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        let is_allowed =
            name.contains("tests") || ALLOWED.iter().any(|start| name.starts_with(start));
        for (index, line) in lines.iter().enumerate() {
            // A public predicate of the state would let other crates ask under another name.
            let exposes = name.starts_with("cluster/state/src")
                && line.trim_start().starts_with("pub fn ")
                && line.ends_with("(&self) -> bool {")
                && lines[index + 1]
                    .trim_start()
                    .starts_with("self.feature_level()");
            if exposes || (!is_allowed && asks(line)) {
                problems.push(format!("{name}:{}", index + 1));
            }
        }
    }

    assert!(
        problems.is_empty(),
        "write for the current level, and let `State::can_store` refuse what must wait: {problems:#?}"
    );
}

/// The source files, without tests, that are below `folder` and contain `text`.
fn sources_with(folder: &str, text: &str) -> Vec<String> {
    let sources = tracked().into_iter().filter(|path| {
        is(path, "rs") && path.starts_with(folder) && !path.to_string_lossy().contains("tests")
    });
    sources
        .filter(|path| {
            let source = std::fs::read_to_string(root().join(path)).unwrap();
            source.contains(text)
        })
        .map(|path| path.display().to_string())
        .collect()
}

#[test]
fn only_one_file_knows_how_an_audience_rule_is_named() {
    assert_eq!(
        sources_with("", "\"outside-"),
        ["cluster/state/src/apply/audience.rs"],
        "ask `is_audience_rule`"
    );
}

#[test]
fn one_function_finds_an_experiments_deciding_phase() {
    const FILE: &str = "nodes/automation/src/insights/overall.rs";
    assert_eq!(
        sources_with("", "deciding_phase("),
        [FILE],
        "read `outcome`"
    );
    let source = std::fs::read_to_string(root().join(FILE)).unwrap();
    assert_eq!(source.matches("deciding_phase(").count(), 1);
}

#[test]
fn no_program_parses_an_audit_records_detail() {
    const READS: [&str; 7] = [
        "contains",
        "ends_with",
        "find",
        "rsplit",
        "split",
        "starts_with",
        "strip_",
    ];

    let mut problems = sources_with("nodes", "audit::detail");
    problems.extend(sources_with("nodes", "gives_reason"));
    for name in sources_with("nodes", "AuditRecord") {
        let source = std::fs::read_to_string(root().join(&name)).unwrap();
        let joined: String = source.split_whitespace().collect();
        if READS
            .iter()
            .any(|read| joined.contains(&format!(".detail.{read}")))
        {
            problems.push(name);
        }
    }
    assert!(
        problems.is_empty(),
        "read the record's `facts`: {problems:?}"
    );
}

#[test]
fn the_command_line_plans_no_flags_file_with_the_state_machine() {
    let planning = sources_with("nodes/cli/src/as_code", "featureops_state");
    assert!(planning.is_empty(), "call `PlanFile`: {planning:?}");
}

#[test]
fn only_one_module_writes_csv() {
    let writers = sources_with("", "csv::Writer");
    assert!(writers.is_empty(), "call `sheet::line`: {writers:?}");
}

#[test]
fn no_doc_comment_depends_on_the_one_above_it() {
    let mut problems = Vec::new();
    for path in tracked().iter().filter(|path| is(path, "rs")) {
        let text = std::fs::read_to_string(root().join(path)).unwrap();
        for (index, line) in text.lines().enumerate() {
            if line.trim_start().starts_with("/// The same") {
                problems.push(format!("{}:{}", path.display(), index + 1));
            }
        }
    }

    assert!(
        problems.is_empty(),
        "a search shows a comment without its neighbor, so name the subject: {problems:?}"
    );
}

#[test]
fn the_largest_crates_group_their_modules_by_subject() {
    for folder in ["cluster/state/src", "actors/guard/src", "simulation/src"] {
        let entries = root().join(folder).read_dir().unwrap();
        let modules: BTreeSet<_> = entries
            .map(|entry| entry.unwrap().path().with_extension(""))
            .collect();
        assert!(
            modules.len() <= 25,
            "{folder} has {} modules: move some into a folder",
            modules.len()
        );
    }
}

#[test]
fn no_file_or_folder_has_a_generic_name() {
    for path in tracked() {
        for part in path.components() {
            let name = Path::new(part.as_os_str())
                .file_stem()
                .unwrap_or_default()
                .to_string_lossy()
                .to_lowercase();
            for banned in ["utils", "util", "common", "helpers", "helper", "misc"] {
                assert_ne!(name, banned, "{}: name it by its purpose", path.display());
            }
        }
    }
}

#[test]
fn every_readme_lists_what_is_deliberately_absent() {
    for folder in [
        "proto",
        "cluster",
        "cluster/rules",
        "cluster/state",
        "actors",
        "actors/decision",
        "nodes",
        "nodes/client",
        "nodes/evaluation",
        "simulation",
        "tests",
    ] {
        let text = std::fs::read_to_string(root().join(folder).join("README.md"))
            .unwrap_or_else(|error| panic!("{folder}/README.md: {error}"));
        let titles: Vec<String> = text
            .lines()
            .filter_map(|line| line.strip_prefix("## "))
            .map(str::to_lowercase)
            .collect();

        let said = titles
            .iter()
            .any(|title| title.contains("invariants") || title.contains("absent"));
        assert!(
            said,
            "{folder}/README.md must say what is deliberately absent"
        );
    }
}

#[test]
fn no_placeholders_or_machine_paths_are_committed() {
    for path in tracked() {
        if path.ends_with("tidy.rs") || is(&path, "lock") || path.ends_with("LICENSE") {
            continue;
        }
        let Ok(text) = std::fs::read_to_string(root().join(&path)) else {
            continue;
        };
        for (at, line) in text.lines().enumerate() {
            let place = || format!("{}:{}: {line}", path.display(), at + 1);
            for open in ["todo!(", "unimplemented!(", "FIXME", "XXX"] {
                assert!(!line.contains(open), "{}", place());
            }

            // A link to a web page may have such a folder in its address.
            for word in line.split(' ').filter(|word| !word.contains("](https://")) {
                for machine in ["/home/", "/root/", "/work/"] {
                    assert!(!word.contains(machine), "{}", place());
                }
            }
        }
    }
}
