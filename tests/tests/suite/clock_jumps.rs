//! Nodes that start with their clocks a year ahead, because the clock is wrong or because a year has passed.

use std::time::{Duration, Instant, SystemTime};

use featureops_proto::v1::{Exposure, ReportExposuresRequest};
use featureops_proto::{timestamp, unix_ms};
use featureops_tests::line::Line;
use featureops_tests::mirror::Mirror;
use featureops_tests::runtime;
use featureops_tests::several::Several;
use featureops_tests::site::{PATIENCE, Site};
use serde_json::Value;

const DAY_MS: i64 = 86_400_000;
const YEAR_MS: i64 = 365 * DAY_MS;

fn now_ms() -> i64 {
    unix_ms(&SystemTime::now().into())
}

fn confirm(ahead_ms: i64) -> String {
    format!(
        "clock confirm {}",
        &timestamp(now_ms() + ahead_ms).to_string()[..10]
    )
}

fn run(site: &Site, command: &str) -> Value {
    Line(site).json(0, &command.split(' ').collect::<Vec<_>>())
}

fn fails(site: &Site, code: i32, message: &str, command: &str) {
    Line(site).says(code, message, &command.split(' ').collect::<Vec<_>>());
}

fn eventually(condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < PATIENCE, "timed out");
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn cluster_ms(site: &Site) -> i64 {
    unix_ms(
        &run(site, "clock status")["clusterTime"]
            .as_str()
            .unwrap()
            .parse()
            .unwrap(),
    )
}

fn schedule_launch(site: &Site) {
    eventually(|| cluster_ms(site) > 0);
    run(
        site,
        "flag set banner --type boolean --variant on=true --variant off=false --default off --safe off",
    );
    run(
        site,
        "schedule create banner --at +30d --id launch --description launched",
    );
}

fn assert_held(site: &Site) {
    let before = cluster_ms(site);
    eventually(|| cluster_ms(site) > before);
    assert!(cluster_ms(site) < now_ms() + 10_000);
    assert_eq!(run(site, "clock status")["needsConfirmation"], true);
    assert_eq!(run(site, "schedule get launch")["state"], "PENDING");
}

#[test]
fn a_wrong_clock_changes_nothing_and_correcting_it_needs_no_restart() {
    let runtime = runtime();
    let mut site = Site::new();
    let mirror = Mirror::around(&mut site);
    let node = runtime.block_on(site.start()).unwrap();
    schedule_launch(&site);
    node.kill();
    mirror.move_clock(YEAR_MS);
    let _node = runtime.block_on(site.start()).unwrap();
    assert_held(&site);
    fails(&site, 4, "clock confirm", "doctor");
    fails(&site, 8, "does not match", &confirm(0));

    // The machine was really off for two days, which cluster time must catch up.
    mirror.move_clock(2 * DAY_MS);
    eventually(|| cluster_ms(&site).abs_diff(now_ms() + 2 * DAY_MS) < 5_000);
    assert_eq!(run(&site, "schedule get launch")["state"], "PENDING");
}

#[test]
fn data_left_alone_takes_writes_and_catches_up_when_the_time_is_confirmed() {
    let runtime = runtime();
    let mut site = Site::new();
    let mirror = Mirror::around(&mut site);
    let node = runtime.block_on(site.start()).unwrap();
    schedule_launch(&site);
    node.kill();
    mirror.move_clock(YEAR_MS);
    let _node = runtime.block_on(site.start()).unwrap();
    run(&site, &format!("{} --dry-run", confirm(YEAR_MS)));
    assert_held(&site);

    run(&site, "metric set bought --kind count --direction higher");
    run(
        &site,
        "experiment create e --flag banner --arm off --arm on --primary-metric bought",
    );

    run(&site, "experiment start e");
    let exposure = Exposure {
        experiment: "e".into(),
        unit: "ada".into(),
        variant: "off".into(),
        event_time: Some(timestamp(now_ms() + YEAR_MS)),
        ..Exposure::default()
    };

    let request = ReportExposuresRequest {
        environment: "production".into(),
        producer: "shop".into(),
        sequence: 1,
        exposures: vec![exposure],
    };

    let answer = runtime.block_on(async { site.client().facts.report_exposures(request).await });
    assert_eq!(answer.unwrap().into_inner().counted, 1);

    run(&site, &confirm(YEAR_MS));
    eventually(|| run(&site, "schedule get launch")["state"] == "DONE");
    let confirmed = cluster_ms(&site);
    eventually(|| cluster_ms(&site) > confirmed);
}

#[test]
fn a_token_that_may_have_expired_can_still_evaluate_but_not_edit() {
    let runtime = runtime();
    let mut site = Site::new();
    let mirror = Mirror::around(&mut site);
    let node = runtime.block_on(site.start()).unwrap();
    schedule_launch(&site);
    let create = |arguments: &str| {
        run(&site, &format!("token create {arguments}"))["secret"]
            .as_str()
            .unwrap()
            .to_owned()
    };

    let root = create("root --role admin");
    let shop = create(&format!(
        "shop --role evaluate --role edit --expires +90d --token {root}"
    ));
    let retired = create(&format!(
        "retired --role evaluate --expires +90d --token {root}"
    ));
    node.kill();
    mirror.move_clock(YEAR_MS);
    let _node = runtime.block_on(site.start()).unwrap();
    let evaluate = |token: &str| {
        let headers =
            format!("content-type: application/json\r\nauthorization: Bearer {token}\r\n");
        let evaluation = featureops_tests::http::request(
            site.port,
            "POST",
            "/ofrep/v1/evaluate/flags/banner",
            &headers,
            b"{}",
        );

        runtime.block_on(evaluation).unwrap().status
    };

    assert_eq!((evaluate(&shop), evaluate(&retired)), (200, 200));
    run(&site, &format!("token revoke retired --token {root}"));
    eventually(|| evaluate(&retired) == 401);
    let edit = format!("flag set banner --update --default on --token {shop}");
    fails(&site, 9, "expired", &edit);
    mirror.move_clock(0);
    run(&site, &edit);

    mirror.move_clock(YEAR_MS);
    run(&site, &format!("{} --token {root}", confirm(YEAR_MS)));
    eventually(|| evaluate(&shop) == 401);
}

#[test]
#[ignore = "run by .ci/long"]
fn three_nodes_wait_for_a_confirmation_sent_to_a_follower() {
    runtime().block_on(async {
        let mut trio = Several::default();
        let mut mirrors = Vec::new();
        for _ in 1..=3 {
            trio.grow(|site| mirrors.push(Mirror::around(site))).await;
        }
        schedule_launch(trio.site(1));
        std::mem::take(&mut trio.nodes)
            .into_values()
            .for_each(|node| node.kill());
        for (node, mirror) in (1..).zip(&mirrors) {
            mirror.move_clock(YEAR_MS);
            trio.power(node).await;
        }

        let follower = trio.site(trio.leader(None).await % 3 + 1);
        assert_held(follower);
        run(follower, &confirm(YEAR_MS));
        eventually(|| run(follower, "schedule get launch")["state"] == "DONE");
        assert!(
            run(follower, "audit list")
                .to_string()
                .contains("clock.confirm")
        );

        trio.same_digest().await;
    });
}
