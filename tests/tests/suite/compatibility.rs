//! Data folders and backups written by earlier releases open whole, and reach the current feature level by themselves.
//!
//! Each release's folder under `fixtures/` holds the script that wrote it.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use featureops_proto::v1::{EvaluateRequest, Reason};
use featureops_state::{FEATURE_LEVEL, ROLLING_LEVEL};
use featureops_tests::line::Line;
use featureops_tests::site::{PATIENCE, Site};
use featureops_tests::{http, runtime};
use prost_types::{Struct, Timestamp};
use serde_json::Value;

/// Fields that describe the running node or the present time, not stored data.
const TRANSIENT: &[&str] = &["logTime", "position", "bytes", "rows", "ownerEpoch"];

/// Derived results that the releases got wrong, as (command, field). A status had its own interval, which differed from
/// the analysis, and memory counted an undecided experiment as a win. Both are checked against the right values instead.
/// A verdict's sentence has been rewritten, and control no longer counts as shipped when nothing was.
const CORRECTED: &[(&str, &str)] = &[
    ("experiment status", ".contrasts[].lower:"),
    ("experiment status", ".contrasts[].upper:"),
    ("experiment status", ".contrasts[].standardError:"),
    ("experiment status", ".decisions[].reason:"),
    ("memory search", ".shrunken."),
    ("memory search", ".shippedVariant: was \"off\", is null"),
    ("memory stats", ".improvement."),
    ("memory stats", ".successRate."),
    ("memory stats", ".wins:"),
];

/// What the raise changes, as (command, field).
const MIGRATED: &[(&str, &str)] = &[
    ("experiment", ".rulesVersion: was 3, is 6"),
    ("experiment", ".rulesVersion: was 4, is 6"),
    ("experiment", ".rulesVersion: was 5, is 6"),
    ("experiment status bandit", ".lastDecision:"),
    (
        "decision list",
        ".status: was \"PROPOSED\", is \"SUPERSEDED\"",
    ),
    ("rollout status gateway", ".stageTime:"),
];

/// The exit code of a write that may be tried again.
const UNAVAILABLE: i32 = 6;
const REFUSED: i32 = 4;
const LEVEL_MAX: &str = "FEATUREOPS_FEATURE_LEVEL_MAX";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Stage {
    HeldBack,
    Raised,
    Restarted,
}

struct Release {
    commit: &'static str,
    /// Checks that only this release's fixture allows.
    check: fn(&Release, &Site),
}

const FIRST: Release = Release {
    commit: "b501f66",
    check: |_, _| (),
};
const SECOND: Release = Release {
    commit: "1b123f3",
    check: assert_users_keep_their_variant,
};
const THIRD: Release = Release {
    commit: "ae71a2dc",
    check: assert_assignments_and_history,
};
const FOURTH: Release = Release {
    commit: "c9d1ddde",
    check: assert_assignments_and_history,
};
const FIFTH: Release = Release {
    commit: "6cd031c4",
    check: assert_teams_and_applied_file,
};
const SIXTH: Release = Release {
    commit: "fa8dffda",
    check: assert_teams_and_applied_file,
};
const SEVENTH: Release = Release {
    commit: "7456b910",
    check: assert_teams_and_applied_file,
};
const EIGHTH: Release = Release {
    commit: "6a12d520",
    check: assert_teams_and_applied_file,
};

impl Release {
    fn path(&self, name: &str) -> PathBuf {
        [env!("CARGO_MANIFEST_DIR"), "fixtures", self.commit, name]
            .iter()
            .collect()
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap()
    }

    fn site_with(&self, member: &str) -> Site {
        let site = Site::new();
        self.extract(member, &site);
        site
    }

    fn extract(&self, member: &str, site: &Site) {
        let mut tar = Command::new("tar");
        tar.arg("-xzf")
            .arg(self.path("stored.tar.gz"))
            .arg(member)
            .current_dir(site.beside(""));
        assert!(tar.status().unwrap().success());
    }

    /// Makes the site's commands use the fixture's admin token.
    fn sign_in(&self, site: &Site) {
        self.extract("tokens", site);
        std::fs::create_dir_all(site.beside(".config/featureops")).unwrap();
        let setting = format!("token_file = {:?}", site.beside("tokens/root.token"));
        std::fs::write(site.beside(".config/featureops/config.toml"), setting).unwrap();
    }

    fn restored_site(&self) -> Site {
        let site = self.site_with("cluster.fobackup");
        let backup = site.beside("cluster.fobackup");
        Line(&site).ends(
            0,
            &[
                "restore",
                backup.to_str().unwrap(),
                "--data",
                site.data.to_str().unwrap(),
                // The release's answers have no freeze.
                "--hold=false",
            ],
        );
        site
    }

    /// `reads.txt` lists commands, and `answers.jsonl` what the release printed for each.
    fn assert_same_answers(&self, line: Line<'_>, stage: Stage) {
        let reads = self.read("reads.txt");
        let answers = self.read("answers.jsonl");
        assert_eq!(reads.lines().count(), answers.lines().count());
        let mut changed = Vec::new();
        for (command, answer) in reads.lines().zip(answers.lines()) {
            let mut now = line.json(0, &command.split(' ').collect::<Vec<_>>());

            // This step of `segment test` is display text, not stored data, and has been reworded.
            let answer = answer.replace(
                "in it: the unit is on its list",
                "member: the user is on the list",
            );

            let mut released = serde_json::from_str(&answer).unwrap();
            if command == "incident list" {
                check_and_remove_open_diagnosis(&mut released, &now);
            }
            if command == "model show impact" {
                check_and_remove_examples(&mut released, &now);
            }
            if command == "decision list" {
                check_and_remove_later_decisions(&released, &mut now);
            }
            changed.extend(differences(command, &released, &now));
            if let Some(id) = command.strip_prefix("experiment status ") {
                assert_one_interval(&now, line, id);
            } else if command == "memory stats" {
                assert_eq!(now["overall"]["wins"], 2, "{now}");
            }
        }

        changed.retain(|difference| {
            let migrated = MIGRATED.iter().filter(|_| stage != Stage::HeldBack);
            !CORRECTED.iter().chain(migrated).any(|(command, field)| {
                difference.starts_with(command) && difference.contains(field)
            })
        });

        assert!(changed.is_empty(), "{stage:?}: {changed:#?}");
    }

    fn assert_decisions_replay(&self, line: Line<'_>) {
        let released: Value =
            serde_json::from_str(self.read("answers.jsonl").lines().last().unwrap()).unwrap();
        let decisions = released["decisions"].as_array().unwrap();
        assert!(decisions.len() >= 3);
        for decision in decisions {
            let number = decision["name"]
                .as_str()
                .unwrap()
                .rsplit('/')
                .next()
                .unwrap();

            // Only the last release had today's policies.
            if self.commit == EIGHTH.commit {
                let replay = line.json(0, &["decision", "replay", number]);
                assert_eq!(replay["same"], true, "{replay}");
            } else {
                let replay = line.json(REFUSED, &["decision", "replay", number]);
                assert!(replay["unavailable"].is_string(), "{replay}");
                assert!(replay["recomputed"].is_null(), "{replay}");
            }
        }
        line.ends(0, &["audit", "verify"]);
    }

    fn assert_opens_and_upgrades(&self, site: Site) {
        let runtime = runtime();
        let mut site = site.with(LEVEL_MAX, ROLLING_LEVEL.to_string());
        let node = runtime.block_on(site.start()).unwrap();
        self.assert_same_answers(Line(&site), Stage::HeldBack);
        node.kill();

        site.unset(LEVEL_MAX);
        let line = Line(&site);
        let assert_whole = |stage| {
            let plan = line.json(0, &["upgrade", "plan"]);
            assert_eq!(plan["featureLevel"], FEATURE_LEVEL);
            self.assert_same_answers(line, stage);
            self.assert_decisions_replay(line);
            (self.check)(self, &site);
        };
        let node = runtime.block_on(site.start()).unwrap();
        assert_whole(Stage::Raised);

        line.ends(0, &["segment", "set", "added", "--clause", "seats > 3"]);
        node.kill();
        let _node = runtime.block_on(site.start()).unwrap();
        assert_whole(Stage::Restarted);
        line.ends(0, &["segment", "get", "added"]);
        line.ends(0, &["flag", "set", "banner", "--update", "--default", "on"]);
        assert_eq!(
            line.json(0, &["flag", "get", "banner"])["defaultVariant"],
            "on"
        );
    }
}

/// A running experiment without phases goes on deciding, but only proposes.
fn check_and_remove_later_decisions(released: &Value, now: &mut Value) {
    let decisions = now["decisions"].as_array_mut().unwrap();
    let later = decisions.len() - released["decisions"].as_array().unwrap().len();
    for decision in decisions.drain(..later) {
        let status = decision["status"].as_str().unwrap();
        assert!(["PROPOSED", "SUPERSEDED"].contains(&status), "{decision}");
    }
}

/// A node that has run for a while collects the fixture's last finished rollout as one more example.
fn check_and_remove_examples(released: &mut Value, now: &Value) {
    let count = |value: &Value| value.as_str().unwrap().parse::<u64>().unwrap();
    let stored = released
        .as_object_mut()
        .unwrap()
        .remove("availableExamples");
    let stored = count(&stored.unwrap());
    assert!(
        (stored..=stored + 1).contains(&count(&now["availableExamples"])),
        "{now}"
    );
}

/// After a stop of over a week, a node continues at the stored time. The open incident is then recent, so the node
/// writes its sentences again. They must keep their facts, and all other fields must be unchanged.
fn check_and_remove_open_diagnosis(released: &mut Value, now: &Value) {
    let incidents = released["incidents"].as_array_mut().unwrap();
    let index = incidents
        .iter()
        .position(|incident| incident["flag"] == "uploads")
        .unwrap();

    let released = incidents[index].as_object_mut().unwrap();
    let now = &now["incidents"][index];
    released.remove("summary");
    for fact in [
        "Flag uploads is responsible: crashes rate",
        "rolled back, which protects about 155 users",
    ] {
        assert!(now["summary"].as_str().unwrap().contains(fact), "{now}");
    }

    for action in released.remove("nextActions").unwrap().as_array().unwrap() {
        assert!(
            now["nextActions"].as_array().unwrap().contains(action),
            "{now}"
        );
    }
}

fn assert_one_interval(status: &Value, line: Line<'_>, id: &str) {
    for contrast in status["contrasts"].as_array().into_iter().flatten() {
        let analysis = line.json(0, &["experiment", "analyze", id]);
        let is_same = |result: &&Value| {
            result["metric"] == contrast["metric"] && result["variant"] == contrast["variant"]
        };
        let result = analysis["results"]
            .as_array()
            .unwrap()
            .iter()
            .find(is_same)
            .unwrap();

        // A metric without events has no interval, which a status writes as an unbounded one.
        if result["absolute"]["undefined"].is_string() {
            assert_eq!(
                [&contrast["lower"], &contrast["upper"]],
                ["-Infinity", "Infinity"],
                "{id}"
            );

            continue;
        }

        for field in ["lower", "upper", "standardError"] {
            let in_status = &contrast[field];
            let in_analysis = &result["absolute"][field];
            assert!(
                is_same_number(in_status, in_analysis),
                "{id}: {field} is {in_status} in the status and {in_analysis} in the analysis"
            );
        }
    }
}

/// The node keeps working between two reads. Sums that it adds in another order can differ in their last digit.
fn is_same_number(first: &Value, second: &Value) -> bool {
    match (first.as_f64(), second.as_f64()) {
        (Some(first), Some(second)) => (first - second).abs() <= 1e-12 * first.abs(),
        _ => first == second,
    }
}

/// Lists what the release printed and this build does not. New fields are allowed.
fn differences(path: &str, released: &Value, now: &Value) -> Vec<String> {
    match (released, now) {
        (Value::Object(fields), _) => fields
            .iter()
            .filter(|(name, _)| !TRANSIENT.contains(&name.as_str()))
            .flat_map(|(name, value)| differences(&format!("{path}.{name}"), value, &now[name]))
            .collect(),
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => old
            .iter()
            .zip(new)
            .flat_map(|(old, new)| differences(&format!("{path}[]"), old, new))
            .collect(),
        (Value::Number(old), Value::Number(new)) if old.as_f64() == new.as_f64() => Vec::new(),
        _ if released == now => Vec::new(),
        _ => vec![format!("{path}: was {released}, is {now}")],
    }
}

/// The users in `assignments.csv` enrolled at an equal split. The bandit has since cut `off` to 5% of new users.
fn assert_users_keep_their_variant(release: &Release, site: &Site) {
    runtime().block_on(async {
        let mut evaluation = site.client().evaluation;
        let mut variant_of = async |user: &str| {
            let request = EvaluateRequest {
                environment: "production".into(),
                flag: "checkout".into(),
                context: Some(Struct {
                    fields: [("targetingKey".to_owned(), user.into())].into(),
                }),
                no_exposure: true,
                ..EvaluateRequest::default()
            };

            let answer = evaluation.evaluate(request).await.unwrap().into_inner();
            assert_eq!(answer.reason(), Reason::Split, "{user}");
            answer.variant.unwrap()
        };

        let mut enrolled_off = 0;
        let mut new_off = 0;
        for assignment in release.read("assignments.csv").lines() {
            let (user, variant) = assignment.split_once(',').unwrap();
            assert_eq!(variant_of(user).await, variant, "{user}");
            enrolled_off += usize::from(variant == "off");
            new_off += usize::from(variant_of(&format!("new-{user}")).await == "off");
        }

        // Otherwise the current weights alone could explain the variants.
        assert!(
            enrolled_off >= 40 && new_off <= 15,
            "{enrolled_off} enrolled and {new_off} new users get off"
        );
    });
}

/// Each line of `assignments.csv` has a flag, a user, an anonymous id, and the variant and reason that the release served.
fn assert_assignments_and_history(release: &Release, site: &Site) {
    runtime().block_on(async {
        let mut evaluation = site.client().evaluation;
        for line in release.read("assignments.csv").lines() {
            let [flag, user, device, variant, reason] = line.split(',').collect::<Vec<_>>()[..]
            else {
                panic!("{line}")
            };

            let ids = [("targetingKey", user), ("anonymousId", device)];
            let request = EvaluateRequest {
                environment: "production".into(),
                flag: flag.into(),
                context: Some(Struct {
                    fields: ids.map(|(name, id)| (name.to_owned(), id.into())).into(),
                }),
                no_exposure: true,
                ..EvaluateRequest::default()
            };

            let mut request = tonic::Request::new(request);
            if let Ok(secret) = std::fs::read_to_string(site.beside("tokens/root.token")) {
                let bearer = format!("Bearer {}", secret.trim()).parse().unwrap();
                request.metadata_mut().insert("authorization", bearer);
            }

            let answer = evaluation.evaluate(request).await.unwrap().into_inner();
            assert_eq!(
                (answer.variant(), answer.reason().as_str_name()),
                (variant, reason),
                "{line}"
            );
        }
    });

    assert_history_totals(release, Line(site));
}

/// `queries.txt` lists queries, and `totals.jsonl` their users and totals. The history keeps files for 400 days at most, and a
/// node that opens an older fixture deletes them.
fn assert_history_totals(release: &Release, line: Line<'_>) {
    let started = line.json(0, &["experiment", "get", "shipped"])["startTime"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();

    let age = SystemTime::now()
        .duration_since(<SystemTime as TryFrom<Timestamp>>::try_from(started).unwrap());
    if age.is_ok_and(|age| age > Duration::from_secs(399 * 86_400)) {
        eprintln!(
            "the history of {} has expired; write the fixture again with its create.sh",
            release.commit
        );

        assert_eq!(
            line.json(0, &["history", "status"])["settings"]["retentionDays"],
            400
        );

        return;
    }

    let queries = release.read("queries.txt");
    let totals = release.read("totals.jsonl");
    assert_eq!(queries.lines().count(), totals.lines().count());
    for (query, totals) in queries.lines().zip(totals.lines()) {
        let now = line.json(0, &query.split(' ').collect::<Vec<_>>());
        let changed = differences(query, &serde_json::from_str(totals).unwrap(), &now);
        assert!(changed.is_empty(), "{changed:#?}");
    }
}

fn assert_teams_and_applied_file(release: &Release, site: &Site) {
    assert_assignments_and_history(release, site);
    let line = Line(site);
    let member = site.beside("tokens/member.token");
    for (flag, exit_code) in [("prices", 0), ("uploads", 9)] {
        line.ends(
            exit_code,
            &[
                "flag",
                "off",
                flag,
                "--dry-run",
                "--token-file",
                member.to_str().unwrap(),
            ],
        );
    }

    // Only the stored copy of the applied file shows that the flag's second rule was added elsewhere.
    let edited = line.json(0, &["flag", "get", "cart"]);
    line.ends(0, &["apply", release.path("flags.yaml").to_str().unwrap()]);
    assert_eq!(line.json(0, &["flag", "get", "cart"]), edited);
    assert_eq!(edited["rules"].as_array().unwrap().len(), 2);
}

/// A relay on the site's folder `relay`, until it is dropped.
struct Relay {
    process: Child,
    port: u16,
}

impl Relay {
    fn start(site: &Site) -> Self {
        let port = Site::another_port();
        let mut command = site.command();
        command
            .current_dir(site.beside(""))
            .stdout(Stdio::null())
            .stderr(Stdio::null());

        command.args([
            "relay",
            "--data",
            "relay",
            "--token-file",
            "tokens/relay.token",
            "--anonymous-evaluation",
        ]);

        command.args([
            format!("--upstream=127.0.0.1:{}", site.port),
            format!("--listen=127.0.0.1:{port}"),
        ]);

        Self {
            process: command.spawn().unwrap(),
            port,
        }
    }

    async fn variant(&self, flag: &str, user: &str) -> Option<String> {
        let path = format!("/ofrep/v1/evaluate/flags/{flag}");
        let body = serde_json::json!({"context": {"targetingKey": user}}).to_string();
        let answer = http::request(
            self.port,
            "POST",
            &path,
            "content-type: application/json\r\n",
            body.as_bytes(),
        )
        .await;
        serde_json::from_str::<Value>(&answer.ok()?.body).ok()?["variant"]
            .as_str()
            .map(str::to_owned)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        // Both fail only if it has already ended.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[track_caller]
fn wait_until(condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(
            start.elapsed() < PATIENCE,
            "the condition did not hold in time"
        );
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn a_data_folder_of_b501f66_opens() {
    FIRST.assert_opens_and_upgrades(FIRST.site_with("data"));
}

#[test]
fn a_backup_of_b501f66_restores() {
    FIRST.assert_opens_and_upgrades(FIRST.restored_site());
}

#[test]
fn a_data_folder_of_1b123f3_opens() {
    SECOND.assert_opens_and_upgrades(SECOND.site_with("data"));
}

#[test]
fn a_backup_of_1b123f3_restores() {
    SECOND.assert_opens_and_upgrades(SECOND.restored_site());
}

#[test]
fn a_data_folder_of_ae71a2dc_opens() {
    THIRD.assert_opens_and_upgrades(THIRD.site_with("data"));
}

/// A backup holds the list of the history's files, and its buffer, but not the files.
#[test]
fn a_backup_of_ae71a2dc_restores() {
    let site = THIRD.restored_site();
    THIRD.extract("data/history", &site);
    THIRD.assert_opens_and_upgrades(site);
}

#[test]
fn a_data_folder_of_c9d1ddde_opens() {
    FOURTH.assert_opens_and_upgrades(FOURTH.site_with("data"));
}

#[test]
fn a_backup_of_c9d1ddde_restores() {
    let site = FOURTH.restored_site();
    FOURTH.extract("data/history", &site);
    FOURTH.assert_opens_and_upgrades(site);
}

#[test]
fn a_data_folder_of_6cd031c4_opens() {
    let site = FIFTH.site_with("data");
    FIFTH.sign_in(&site);
    FIFTH.assert_opens_and_upgrades(site);
}

#[test]
fn a_backup_of_6cd031c4_restores() {
    let site = FIFTH.restored_site();
    FIFTH.extract("data/history", &site);
    FIFTH.sign_in(&site);
    FIFTH.assert_opens_and_upgrades(site);
}

#[test]
fn a_relay_folder_of_6cd031c4_serves_its_rules_and_sends_its_queue() {
    assert_relay_serves_and_sends(&FIFTH);
}

#[test]
fn a_data_folder_of_fa8dffda_opens() {
    let site = SIXTH.site_with("data");
    SIXTH.sign_in(&site);
    SIXTH.assert_opens_and_upgrades(site);
}

#[test]
fn a_backup_of_fa8dffda_restores() {
    let site = SIXTH.restored_site();
    SIXTH.extract("data/history", &site);
    SIXTH.sign_in(&site);
    SIXTH.assert_opens_and_upgrades(site);
}

#[test]
fn a_relay_folder_of_fa8dffda_serves_its_rules_and_sends_its_queue() {
    assert_relay_serves_and_sends(&SIXTH);
}

#[test]
fn a_data_folder_of_7456b910_opens() {
    let site = SEVENTH.site_with("data");
    SEVENTH.sign_in(&site);
    SEVENTH.assert_opens_and_upgrades(site);
}

#[test]
fn a_backup_of_7456b910_restores() {
    let site = SEVENTH.restored_site();
    SEVENTH.extract("data/history", &site);
    SEVENTH.sign_in(&site);
    SEVENTH.assert_opens_and_upgrades(site);
}

#[test]
fn a_relay_folder_of_7456b910_serves_its_rules_and_sends_its_queue() {
    assert_relay_serves_and_sends(&SEVENTH);
}

#[test]
fn a_data_folder_of_6a12d520_opens() {
    let site = EIGHTH.site_with("data");
    EIGHTH.sign_in(&site);
    EIGHTH.assert_opens_and_upgrades(site);
}

#[test]
fn a_backup_of_6a12d520_restores() {
    let site = EIGHTH.restored_site();
    EIGHTH.extract("data/history", &site);
    EIGHTH.sign_in(&site);
    EIGHTH.assert_opens_and_upgrades(site);
}

#[test]
fn a_relay_folder_of_6a12d520_serves_its_rules_and_sends_its_queue() {
    assert_relay_serves_and_sends(&EIGHTH);
}

/// The release stored no order of buckets, and its raises and cuts left maps with several borders.
#[test]
fn shares_of_7456b910_return_to_the_same_users_after_the_raise() {
    let site = SEVENTH.site_with("data");
    SEVENTH.sign_in(&site);
    let runtime = runtime();
    let _node = runtime.block_on(site.start()).unwrap();
    let line = Line(&site);
    let approver = site.beside("tokens/approver.token");
    let approver = approver.to_str().unwrap();
    line.ends(
        0,
        &["change", "approve", "waiting", "--token-file", approver],
    );
    let raised = line.json(0, &["flag", "get", "raised"]);
    assert_eq!(
        raised["rules"][0]["split"]["variants"][0]["weightBasisPoints"],
        5_000
    );

    for (flag, released_share) in [("raised", "25%"), ("lowered", "25%"), ("wandering", "45%")] {
        for share in ["80%", "5%", released_share] {
            line.ends(0, &["flag", "on", flag, "--share", share]);
        }
    }
    assert_assignments_and_history(&SEVENTH, &site);
}

#[test]
fn until_the_raise_an_old_cluster_evaluates_counts_and_protects_but_takes_no_edit() {
    for (release, flag, metric) in [
        (FIRST, "checkout", "purchase"),
        (SECOND, "checkout", "purchase"),
        (THIRD, "search", "purchase"),
        (FOURTH, "gateway", "purchase"),
    ] {
        let site = release.site_with("data");
        let site = site.with(LEVEL_MAX, ROLLING_LEVEL.to_string());
        let _node = runtime().block_on(site.start()).unwrap();
        let line = Line(&site);
        line.says(
            0,
            "(reason: ",
            &["flag", "explain", flag, "--unit", "early-1"],
        );
        let events = line.file(
            "events.csv",
            &format!("unit,metric,value\nearly-1,{metric},1\n"),
        );
        line.ends(0, &["outcome", "send", "--file", &events]);

        let edit = ["flag", "create", "early", "--request-timeout", "1s"];
        line.says(UNAVAILABLE, "once every member runs the new version", &edit);
        let health = site.diagnosis();
        assert!(health.contains("the raise to 11 waits"), "{health}");

        if release.commit == FOURTH.commit {
            line.ends(0, &["rollout", "cancel", flag]);
        }
        line.ends(0, &["trip", "banner", "--reason", "errors"]);
        assert!(line.json(0, &["flag", "get", "banner"])["trip"].is_object());
    }
}

#[test]
fn a_decision_of_an_earlier_policy_can_be_read_and_reverted() {
    for (release, number, policy) in [(SECOND, "4", "thompson/3"), (FOURTH, "5", "guardrail/2")] {
        let site = release.site_with("data");
        let _node = runtime().block_on(site.start()).unwrap();
        let line = Line(&site);
        line.says(0, policy, &["decision", "show", number]);
        line.ends(0, &["decision", "revert", number]);
        let reverted = line.json(0, &["decision", "show", number]);
        assert_eq!(reverted["status"], "REVERTED", "{reverted}");
    }
}

/// Release 0.1.5 at level 9 was killed after an `apply` that set the guardrails of `cart` and `search`.
#[test]
fn the_plan_and_the_inbox_name_what_an_upgrade_from_level_9_leaves_to_a_person() {
    let release = Release {
        commit: "6a12d520-level-9",
        check: |_, _| (),
    };
    let site = release.site_with("data");
    let _node = runtime().block_on(site.start()).unwrap();
    let line = Line(&site);
    let effects = || line.json(0, &["upgrade", "plan"])["effects"].clone();
    let effect = |kind: &str, name: &str| serde_json::json!({"kind": kind, "name": format!("environments/production/{name}")});
    let wider = [
        effect("WIDER_CONDITION", "flags/sale"),
        effect("WIDER_CONDITION", "segments/early"),
    ];
    let lost = effect("LOST_GUARDRAILS", "flags/cart");
    assert_eq!(effects(), serde_json::json!([lost, wider[0], wider[1]]));
    line.says(0, "cart has lost its guardrails", &["status"]);
    line.says(0, "flags/sale: a condition", &["upgrade", "plan"]);

    line.ends(0, &["guardrail", "set", "cart", "--metric", "errors"]);
    assert_eq!(effects(), serde_json::json!(wider));
    assert!(!line.ends(0, &["status"]).contains("lost"));
}

fn assert_relay_serves_and_sends(release: &Release) {
    let runtime = runtime();
    let site = release.site_with("data");
    release.extract("relay", &site);
    release.sign_in(&site);

    let relay = Relay::start(&site);
    wait_until(|| {
        runtime
            .block_on(relay.variant("banner", "anyone"))
            .is_some()
    });

    for line in release.read("assignments.csv").lines() {
        let [flag, user, _, variant, _] = line.split(',').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        assert_eq!(
            runtime.block_on(relay.variant(flag, user)).as_deref(),
            Some(variant),
            "{line}"
        );
    }

    let _node = runtime.block_on(site.start()).unwrap();
    wait_until(|| {
        let listed = Line(&site).json(0, &["event", "list"]);
        let mut events = listed["events"].as_array().into_iter().flatten();
        events.any(|event| event["name"] == "queued" && event["received"] == "12")
    });
}
