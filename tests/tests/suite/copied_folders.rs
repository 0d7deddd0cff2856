//! Data folders that were copied or put back from a backup, and a member that was removed: none of them takes part any more, each says so
//! where an operator looks, with the fix. All but the removed member keep evaluating.

use std::time::{Duration, Instant};

use featureops_proto::v1::EvaluateRequest;
use featureops_tests::folder::copy;
use featureops_tests::line::{Line, text};
use featureops_tests::load::{ENVIRONMENT, EXPERIMENT, prepare};
use featureops_tests::several::Several;
use featureops_tests::site::Site;
use featureops_tests::{http, runtime};

/// Longest wait for anything.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until the node says a word where operators look, and checks whether it still evaluates.
async fn says(site: &Site, word: &str) {
    let begin = Instant::now();
    loop {
        let ready = http::get(site.port, "/readyz?verbose").await.unwrap();
        if ready.status == 503 && ready.body.contains(word) {
            assert!(
                ready.body.contains("[-] membership") && ready.body.contains("--join"),
                "{}",
                ready.body
            );

            break;
        }

        assert!(begin.elapsed() < TIMEOUT, "{word}: {}", ready.body);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    let log = std::fs::read_to_string(site.beside("node.log")).unwrap();
    assert!(
        log.contains("is not participating in its cluster") && log.contains(word),
        "{log}"
    );

    let members = site.ask(&["cluster", "members"]).unwrap();
    assert!(members.contains("is not participating"), "{members}");
    let members = site.ask(&["cluster", "members", "-o", "json"]).unwrap();
    assert!(members.contains(word), "{members}");
    let doctor = Line(site).run(&["doctor", "-o", "json"]);
    assert!(!doctor.status.success());
    let said = text(&doctor.stdout);
    assert!(said.contains("membership") && said.contains(word), "{said}");
    let refused = site
        .ask(&[
            "trip",
            EXPERIMENT,
            "--reason",
            "x",
            "--environment",
            "production",
        ])
        .unwrap_err();

    assert!(refused.contains(word), "{refused}");
    let request = EvaluateRequest {
        environment: ENVIRONMENT.into(),
        flag: EXPERIMENT.into(),
        ..EvaluateRequest::default()
    };

    // A removed node notices within a second that it must stop evaluating.
    let expected = word.contains("removed").then_some(tonic::Code::Unavailable);
    loop {
        let answer = site
            .client()
            .evaluation
            .clone()
            .evaluate(request.clone())
            .await;
        if answer.as_ref().err().map(tonic::Status::code) == expected {
            return;
        }
        assert!(
            expected.is_some() && begin.elapsed() < TIMEOUT,
            "{answer:?}"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn started_so_often(trio: &Several, node: u64, starts: u64) {
    let begin = Instant::now();
    let node = node.to_string();
    let starts = starts.to_string();
    loop {
        let status = trio.cluster(1);
        let mut members = status["members"].as_array().unwrap().iter();
        if members.any(|member| member["node"] == node && member["starts"] == starts) {
            return;
        }
        assert!(begin.elapsed() < TIMEOUT, "{status:#}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[test]
#[ignore = "run by .ci/long"]
fn a_folder_that_was_copied_or_put_back_and_a_removed_member_take_no_part_and_say_so() {
    runtime().block_on(async {
        let mut trio = Several::start(3).await;
        prepare(&trio.site(1).client()).await.unwrap();
        drop(trio.nodes.remove(&3).unwrap().drain().await);
        let backup = trio.site(3).beside("backup");
        copy(&trio.site(3).data, &backup);
        trio.power(3).await;
        started_so_often(&trio, 3, 2).await;

        // The whole folder on another machine, which is told the other's address: the original answers there.
        let twin = Site::new();
        copy(&backup, &twin.data);
        let members = trio.site(3).variable("FEATUREOPS_JOIN").unwrap().to_owned();
        let twin = twin
            .with("FEATUREOPS_NODE", "3")
            .with("FEATUREOPS_JOIN", members)
            .with(
                "FEATUREOPS_PEER_LISTEN",
                format!("127.0.0.1:{}", Site::another_port()),
            );

        let second = twin
            .start_unready()
            .await
            .unwrap_or_else(|ended| panic!("{ended}"));

        says(&twin, "copied").await;
        second.kill();

        // A backup by a file system, put back after the node had gone on.
        trio.nodes.remove(&3).unwrap().kill();
        copy(&backup, &trio.site(3).data);
        let old = trio
            .site(3)
            .start_unready()
            .await
            .unwrap_or_else(|ended| panic!("{ended}"));

        says(trio.site(3), "outdated").await;
        old.kill();
        trio.patiently(&["cluster", "remove", "3"]).await;
        std::fs::remove_dir_all(&trio.site(3).data).unwrap();
        trio.power(3).await;
        trio.patiently(&["cluster", "promote", "3"]).await;

        // Removed while it runs.
        trio.patiently(&["cluster", "remove", "3"]).await;
        says(trio.site(3), "was removed from its cluster").await;
        trio.patiently(&[
            "trip",
            EXPERIMENT,
            "--reason",
            "x",
            "--environment",
            "production",
        ])
        .await;
    });
}
