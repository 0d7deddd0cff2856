//! Runs the manual's commands as written and in order, each page against its own node, and checks the output shown beneath them.
//!
//! Blocks labelled `sh` are run. Unlabelled ones may only build, install or start a node.
//! With `UPDATE_GOLDEN=1`, an output that no longer agrees is rewritten in its page.

mod output;
mod page;

use std::process::Command;
use std::time::Duration;

use featureops_tests::line::{text, within};
use featureops_tests::site::Site;
use featureops_tests::{binary, runtime};

/// Longest time of one block: a dozen commands.
const TIMEOUT: Duration = Duration::from_secs(300);
const README: &str = "README.md";
const CONCEPTS: &str = "docs/start/concepts.md";
const AUTONOMY: &str = "docs/start/autonomy.md";
const CHOOSING: &str = "docs/start/choosing.md";
const FLAGS: &str = "docs/guides/flags.md";
const AB_TEST: &str = "docs/guides/ab-test.md";
const BANDITS: &str = "docs/guides/bandits.md";
const CAMPAIGNS: &str = "docs/guides/campaigns.md";
const EXPERIMENTS: &str = "docs/reference/experiments.md";
const OPERATIONS: &str = "docs/operations/operations.md";
/// The sections that start a cluster, and have their own tests.
const README_CLUSTER: &str = "### Grow a cluster to three nodes";
const OPERATIONS_CLUSTER: &str = "## Three nodes";
/// The node's address, as the manual writes it.
const ADDRESS: &str = "localhost:7400";

#[test]
fn what_is_not_run_starts_a_node_or_builds() {
    const KNOWN: [&str; 6] = [
        "cargo install ",
        "cargo test --workspace",
        "cargo run -- demo",
        "cargo run --release -p simulation -- run --seed ",
        "featureops demo",
        "featureops serve --data ./",
    ];

    let operations = page::read(OPERATIONS);
    let cluster_section = page::section(&operations, OPERATIONS_CLUSTER);
    let pages = [
        README,
        CONCEPTS,
        AUTONOMY,
        CHOOSING,
        FLAGS,
        AB_TEST,
        BANDITS,
        CAMPAIGNS,
        EXPERIMENTS,
        OPERATIONS,
    ]
    .map(|name| page::read(name).replace(cluster_section, ""));

    let plain: Vec<&str> = pages
        .iter()
        .flat_map(|text| page::blocks(text))
        .filter(|block| block.label.is_empty())
        .map(|block| block.body)
        .collect();

    assert!(
        plain.iter().any(|body| body.contains("cargo install ")),
        "{plain:?}"
    );

    for line in plain.iter().flat_map(|body| body.lines()) {
        let is_command = ["featureops ", "cargo ", "export "]
            .iter()
            .any(|word| line.starts_with(word));
        let may = KNOWN.iter().any(|known| line.starts_with(known));
        assert!(!is_command || may, "not run by any test: {line}");
    }
}

/// What a terminal shows for commands that are typed beside a site's node, in a folder of their own.
fn typed(site: &Site, commands: &str) -> String {
    let folder = site.beside("tour");
    std::fs::create_dir_all(&folder).unwrap();
    let mut path = binary::featureops()
        .parent()
        .unwrap()
        .as_os_str()
        .to_owned();
    path.push(":");
    path.push(std::env::var_os("PATH").unwrap_or_default());

    let address = format!("127.0.0.1:{}", site.port);
    let script = format!("exec 2>&1\n{}", commands.replace(ADDRESS, &address));
    let mut command = site.own(Command::new("bash"));
    command
        .args(["-euo", "pipefail", "-c", &script])
        .current_dir(&folder)
        .env("PATH", &path)
        .env("FEATUREOPS_SERVER", format!("http://{address}"));

    let ended = within(command, TIMEOUT);
    let printed = text(&ended.stdout);
    assert!(ended.status.success(), "{commands}\n{printed}");
    printed.replace(&address, ADDRESS)
}

/// Whether the commands need grpcurl, and it is not installed. The test is then reported as skipped.
fn lacks_grpcurl(commands: &str) -> bool {
    let is_missing =
        commands.contains("grpcurl ") && Command::new("grpcurl").arg("-version").output().is_err();
    if is_missing {
        featureops_testkit::skip("grpcurl, for one example");
    }
    is_missing
}

/// Runs a page's commands, at least so many, against a new node. Returns how many outputs it compared.
fn run(name: &str, commands_min: usize) -> usize {
    let site = Site::new();
    let _node = runtime()
        .block_on(site.start())
        .unwrap_or_else(|ended| panic!("start: {ended}"));

    let text = page::read(name);
    let mut examples = page::examples(&text);
    if name == README {
        let cluster_section = page::section(&text, README_CLUSTER);
        examples.retain(|example| !cluster_section.contains(example.commands));
    }

    let lines = examples.iter().flat_map(|example| example.commands.lines());
    assert!(lines.filter(|line| line.starts_with("featureops ")).count() >= commands_min);

    let mut compared = 0;
    let mut outdated = Vec::new();
    for example in examples
        .iter()
        .filter(|example| !lacks_grpcurl(example.commands))
    {
        let printed = typed(&site, example.commands);
        let Some(shown) = &example.output else {
            continue;
        };

        compared += 1;
        if !output::agrees(shown.body, &printed) {
            outdated.push((example.commands, shown, printed));
        }
    }

    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        let mut rewritten = text.clone();
        for (_, shown, printed) in outdated.drain(..).rev() {
            rewritten.replace_range(shown.place.clone(), &printed);
        }
        std::fs::write(page::path(name), rewritten).unwrap();
    }

    let report: String = outdated
        .iter()
        .map(|(commands, shown, printed)| {
            format!(
                "\n$ {commands}--- shown\n{}--- printed\n{printed}",
                shown.body
            )
        })
        .collect();

    assert!(
        outdated.is_empty(),
        "{name} shows outdated output; UPDATE_GOLDEN=1 rewrites it\n{report}"
    );
    compared
}

#[test]
fn the_first_page() {
    assert!(run(README, 5) >= 4);
}

#[test]
fn the_start_pages() {
    assert!(run(CONCEPTS, 5) >= 10);
    assert!(run(AUTONOMY, 4) >= 3);
    assert!(run(CHOOSING, 5) >= 4);
}

/// Runs the commands of a section that starts a cluster, and returns the numbers of its voting members afterwards.
///
/// What the page leaves to a person is done here: to wait a moment, and to kill the first node before a fourth starts.
fn voters_after(section: &str) -> Vec<String> {
    let site = Site::new();
    let mut script = String::from(
        "trap 'kill -9 $(jobs -p)' EXIT
        patiently() { for _ in $(seq 60); do if \"$@\" > said 2>&1; then return; fi; sleep 0.5; done; cat said >&2; exit 1; }\n",
    );

    let blocks = page::blocks(section);
    let command_blocks = blocks.iter().filter(|block| block.label != "text");
    for line in command_blocks.flat_map(|block| block.body.lines()) {
        if line.contains(" --node 4 ") {
            script.push_str("kill -9 $(jobs -p | head -n 1)\n");
        }
        script.push_str(&match line.contains(" serve ") {
            true => format!("{line} > log 2>&1 &\n"),
            false => format!("patiently {line}\n"),
        });
    }

    script.push_str("featureops --server 127.0.0.1:7402 cluster members\n");
    for port in ["7402", "7403", "7404", "7411", "7412", "7413", "7414"] {
        script = script.replace(
            &format!("127.0.0.1:{port}"),
            &format!("127.0.0.1:{}", Site::new().port),
        );
    }

    let members = typed(&site, &script.replace("127.0.0.1:7400", ADDRESS));
    let voter_number = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [number, "voter" | "leader", ..] => Some(number.to_owned()),
        _ => None,
    };
    members.lines().filter_map(voter_number).collect()
}

#[test]
fn a_cluster_grows_to_three_nodes() {
    let text = page::read(README);
    assert_eq!(
        voters_after(page::section(&text, README_CLUSTER)),
        ["1", "2", "3"]
    );
}

#[test]
fn three_nodes_and_one_in_the_place_of_another() {
    let text = page::read(OPERATIONS);
    assert_eq!(
        voters_after(page::section(&text, OPERATIONS_CLUSTER)),
        ["2", "3", "4"]
    );
}

#[test]
fn the_guide_to_flags() {
    assert!(run(FLAGS, 20) >= 20);
}

#[test]
fn the_guides_to_experiments() {
    run(AB_TEST, 11);
    run(BANDITS, 11);
    run(CAMPAIGNS, 6);
    run(EXPERIMENTS, 9);
    run("docs/reference/data-files.md", 3);
}

#[test]
fn the_guide_to_environments() {
    run("docs/guides/environments.md", 3);
}

#[test]
fn the_guides_to_the_assistant() {
    run("docs/guides/ask.md", 3);
    run("docs/guides/ideas.md", 6);
}

#[test]
fn the_guide_to_operations() {
    run(OPERATIONS, 3);
    run("docs/operations/upgrades.md", 2);
    run("docs/operations/security.md", 6);
    run("docs/operations/backups.md", 4);
}
