//! The layering of the workspace. Every crate has a layer, and depends only on crates of its own or a lower one.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

type Names = &'static [&'static str];

const IO: Names = &[
    "tokio", "ractor", "openraft", "sled", "tonic", "axum", "hyper", "reqwest", "tracing",
];
const STORAGE: Names = &["sled", "openraft"];
const STATISTICS: Names = &["statrs", "linfa", "libm", "ndarray", "rand", "rand_distr"];

/// A name, the folders of its crates, and what they must not list as a dependency. The lowest layer comes first.
const LAYERS: &[(&str, Names, &[Names])] = &[
    ("messages", &["proto", "tests/kit"], &[IO, STATISTICS]),
    ("rules", &["cluster/rules"], &[IO, STATISTICS]),
    ("state machine", &["cluster/state"], &[IO, STATISTICS]),
    ("consensus", &["cluster"], &[&["ractor"], STATISTICS]),
    (
        "decision logic",
        &[
            "actors/bayesopt",
            "actors/decision",
            "actors/detection",
            "actors/embedding",
            "actors/guard",
            "actors/language",
            "actors/learning",
            "actors/lstm",
            "actors/memory",
            "actors/uplift",
        ],
        &[IO, &["getrandom", "featureops-state", "featureops-cluster"]],
    ),
    (
        "actors",
        &["actors"],
        &[
            STORAGE,
            STATISTICS,
            &["tonic", "featureops-state", "featureops-cluster"],
        ],
    ),
    (
        "libraries without I/O",
        &[
            "nodes/analysis",
            "nodes/bandits",
            "nodes/diff",
            "nodes/evaluation",
            "nodes/flagfile",
            "nodes/plot",
            "nodes/telemetry",
            "nodes/text",
            "nodes/values",
        ],
        &[IO, &["featureops-cluster", "featureops-actors"]],
    ),
    (
        "libraries with I/O",
        &[
            "nodes/api",
            "nodes/client",
            "nodes/coderefs",
            "nodes/columns",
            "nodes/connectors",
            "nodes/console",
            "nodes/datafile",
            "nodes/history",
            "nodes/llm",
            "nodes/mcp",
        ],
        &[
            STORAGE,
            &[
                "featureops-state",
                "featureops-cluster",
                "featureops-actors",
            ],
        ],
    ),
    ("core", &["nodes/core"], &[STORAGE, STATISTICS]),
    (
        "automation",
        &["nodes/automation"],
        &[
            STORAGE,
            STATISTICS,
            &["featureops-connectors", "featureops-api"],
        ],
    ),
    ("request path", &["nodes/serving"], &[STORAGE, STATISTICS]),
    ("server", &["nodes/server"], &[STORAGE, STATISTICS]),
    ("black-box tests", &["tests"], &[]),
    ("terminal", &["nodes/terminal"], &[STORAGE, STATISTICS]),
    ("tools", &["nodes/tools"], &[STORAGE, STATISTICS]),
    ("command line", &["nodes/cli"], &[STORAGE, STATISTICS]),
    ("binary", &["nodes"], &[STORAGE, STATISTICS]),
    ("simulation", &["simulation"], &[]),
    ("fuzz targets", &["tests/fuzz"], &[]),
];

/// Each crate's folder and normal dependencies, by name.
fn workspace() -> BTreeMap<String, (String, Vec<String>)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let arguments = [
        "metadata",
        "--offline",
        "--no-deps",
        "--format-version",
        "1",
    ];

    let output = Command::new(env!("CARGO"))
        .args(arguments)
        .current_dir(root)
        .output()
        .unwrap();

    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );

    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let package = |package: &Value| {
        let manifest = text(&package["manifest_path"]);
        let folder = Path::new(&manifest)
            .parent()
            .unwrap()
            .strip_prefix(text(&metadata["workspace_root"]))
            .unwrap();

        let normal = package["dependencies"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|one| one["kind"].is_null());

        (
            text(&package["name"]),
            (
                folder.to_str().unwrap().to_owned(),
                normal.map(|one| text(&one["name"])).collect(),
            ),
        )
    };

    metadata["packages"]
        .as_array()
        .unwrap()
        .iter()
        .map(package)
        .collect()
}

#[test]
fn every_crate_has_a_layer_and_depends_only_downwards() {
    let crates = workspace();
    let layer_of = |folder: &str| {
        let found = LAYERS
            .iter()
            .position(|(_, folders, _)| folders.contains(&folder));
        found.unwrap_or_else(|| panic!("{folder} has no layer; add it to LAYERS"))
    };

    assert_eq!(
        crates.len(),
        LAYERS
            .iter()
            .map(|(_, folders, _)| folders.len())
            .sum::<usize>()
    );

    for (name, (folder, dependencies)) in &crates {
        let (layer, _, forbidden) = LAYERS[layer_of(folder)];
        for dependency in dependencies {
            assert!(
                !forbidden.concat().contains(&dependency.as_str()),
                "{name} ({layer}) must not use {dependency}"
            );

            if let Some((other, _)) = crates.get(dependency) {
                assert!(
                    layer_of(other) <= layer_of(folder),
                    "{name} ({layer}) depends upwards on {dependency}"
                );
            }
        }
    }
}
