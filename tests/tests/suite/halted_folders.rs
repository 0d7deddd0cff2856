//! Data folders that a deeply nested schedule stopped under release 1b123f3 open again, and lose only that schedule.

use std::process::Command;

use featureops_tests::line::Line;
use featureops_tests::runtime;
use featureops_tests::several::Several;
use featureops_tests::site::{Node, Site};
use serde_json::Value;

const ARCHIVE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/fixtures/1b123f3-halted/halted.tar.gz"
);

fn site_with(folder: &str) -> Site {
    let mut site = Site::new();
    let status = Command::new("tar")
        .args(["-xzf", ARCHIVE, folder])
        .current_dir(site.beside(""))
        .status();
    assert!(status.unwrap().success());
    site.data = site.beside(folder);
    site
}

/// Checks what `create.sh` wrote before the halt, and returns the audit record of the skipped entry.
fn assert_recovered(site: &Site, node: &Node) -> Value {
    let line = Line(site);
    let checkout = line.json(0, &["flag", "get", "checkout"]);
    assert_eq!(
        (&checkout["flagVersion"], &checkout["description"]),
        (&"110".into(), &"version 110".into())
    );

    assert_eq!(
        line.json(0, &["flag", "get", "banner"])["defaultVariant"],
        "red"
    );

    let schedules = line.json(0, &["schedule", "list"]);
    let times: Vec<_> = schedules["schedules"]
        .as_array()
        .unwrap()
        .iter()
        .map(|schedule| &schedule["time"])
        .collect();

    assert_eq!(times, ["2036-01-01T00:00:00Z"]);

    assert!(
        node.output()
            .contains("skipped a log entry that is nested too deeply"),
        "{}",
        node.output()
    );

    line.ends(0, &["audit", "verify"]);
    let audit = line.json(0, &["audit", "list"]);
    let is_skipped = |record: &&Value| {
        record["detail"]
            .as_str()
            .is_some_and(|text| text.starts_with("skipped:"))
    };

    let skipped: Vec<_> = audit["records"]
        .as_array()
        .unwrap()
        .iter()
        .filter(is_skipped)
        .collect();

    let [record] = skipped[..] else {
        panic!("{audit}")
    };
    assert_eq!(record["action"], "schedule.create");
    assert_eq!(record["refused"], "INVALID_ARGUMENT");
    record.clone()
}

/// The command that halted the release is refused, and the next one succeeds.
fn assert_takes_writes(site: &Site, flag: &str) {
    let metadata = format!("m={}{{}}{}", "{\"k\":".repeat(31), "}".repeat(31));
    let create = [
        "schedule",
        "create",
        "checkout",
        "--at",
        "2036-01-02T00:00:00Z",
        "--metadata",
        &metadata,
    ];

    let error = site.ask(&create).unwrap_err();
    assert!(
        error.contains("metadata") && error.contains("more than 30 levels"),
        "{error}"
    );

    Line(site).ends(
        0,
        &[
            "flag",
            "set",
            flag,
            "--type",
            "string",
            "--variant",
            "a=a",
            "--default",
            "a",
        ],
    );
}

#[test]
fn one_node_skips_the_entry() {
    let runtime = runtime();
    let site = site_with("single");
    let node = runtime.block_on(site.start()).unwrap();
    let skipped = assert_recovered(&site, &node);
    assert_takes_writes(&site, "later");

    node.kill();
    let _node = runtime.block_on(site.start()).unwrap();
    assert_eq!(
        Line(&site).json(0, &["flag", "get", "later"])["defaultVariant"],
        "a"
    );
    assert!(
        Line(&site).json(0, &["audit", "list"])["records"]
            .as_array()
            .unwrap()
            .contains(&skipped)
    );
}

#[test]
fn three_nodes_skip_the_entry_alike() {
    runtime().block_on(async {
        let mut cluster = Several::default();
        for number in 1..=3 {
            let site = site_with(&number.to_string())
                .with("FEATUREOPS_NODE", number.to_string())
                .with("FEATUREOPS_PEER_LISTEN", format!("127.0.0.1:3141{number}"));
            cluster
                .nodes
                .insert(number, site.start_unready().await.unwrap());
            cluster.sites.insert(number, site);
        }

        cluster
            .patiently(&[
                "flag",
                "set",
                "first",
                "--type",
                "string",
                "--variant",
                "a=a",
            ])
            .await;

        cluster.same_digest().await;

        let skipped: Vec<_> = cluster
            .nodes
            .iter()
            .map(|(number, node)| assert_recovered(cluster.site(*number), node))
            .collect();

        assert!(
            skipped.iter().all(|record| *record == skipped[0]),
            "{skipped:?}"
        );

        for (number, site) in &cluster.sites {
            assert_takes_writes(site, &format!("via-{number}"));
        }
        cluster.same_digest().await;
    });
}
