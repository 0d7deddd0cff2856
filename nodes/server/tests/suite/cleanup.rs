//! The stale-flag report of a real node whose clock skips days: imports, scans, the weekly notification and learning.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::SeqCst;

use featureops_api::rpc::environment_service_client::EnvironmentServiceClient;
use featureops_api::rpc::evaluation_service_server::EvaluationService;
use featureops_api::rpc::stale_flag_service_client::StaleFlagServiceClient;
use featureops_api::rpc::webhook_service_client::WebhookServiceClient;
use featureops_cluster::Environment;
use featureops_cluster::environment::{Clock, SystemClock};
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::stale_assessment::Category;
use featureops_proto::v1::{self};
use featureops_server::config::NodeConfig;
use featureops_server::node::Node;
use featureops_serving::services::evaluation::Evaluations;
use serde_json::{Value as Json, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::Request;

use crate::fixture::{Fixture, channel, checkout, evaluate, reached, set};
use crate::stale::train;

const PARENT: &str = "environments/test";

struct SkippingClock(SystemClock, AtomicI64);

impl Clock for SkippingClock {
    fn unix_ms(&self) -> i64 {
        self.0.unix_ms() + self.1.load(SeqCst)
    }

    fn monotonic_ms(&self) -> u64 {
        self.0.monotonic_ms() + self.1.load(SeqCst) as u64
    }
}

struct Team {
    fixture: Fixture,
    clock: Arc<SkippingClock>,
}

impl Team {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        let clock = Arc::new(SkippingClock(SystemClock::start(), 0.into()));
        let config = NodeConfig {
            data: data.clone(),
            listen: "127.0.0.1:0".parse().unwrap(),
            ..Default::default()
        };

        let machine = Environment {
            clock: clock.clone(),
            ..Environment::production(data)
        };

        let node = Node::start(machine, config).await.unwrap();
        Self {
            fixture: Fixture {
                channel: channel(node.local_addr()).await,
                node,
                folder,
            },
            clock,
        }
    }

    async fn skip(&self, days: i64) {
        self.clock.1.fetch_add(days * DAY_MS, SeqCst);
        let publisher = &self.fixture.node.host().publisher;
        let now_ms = self.clock.unix_ms();
        reached("no tick", async || {
            (publisher.load().snapshot.log_time_ms() >= now_ms).then_some(())
        })
        .await;
    }

    fn stale(&self) -> StaleFlagServiceClient<tonic::transport::Channel> {
        StaleFlagServiceClient::new(self.fixture.channel.clone())
    }

    async fn import(&self, export: &Json) -> v1::ImportFlagsResponse {
        let document = featureops_flagfile::read(&export.to_string(), None)
            .unwrap()
            .document
            .to_string();
        let request = v1::ImportFlagsRequest {
            parent: PARENT.into(),
            document,
            ..Default::default()
        };
        EnvironmentServiceClient::new(self.fixture.channel.clone())
            .import_flags(request)
            .await
            .unwrap()
            .into_inner()
    }

    async fn edit(&self, key: &str, edit: impl FnOnce(&mut v1::Flag)) {
        let mut flag = self
            .fixture
            .flags()
            .get_flag(v1::GetFlagRequest { name: name(key) })
            .await
            .unwrap()
            .into_inner();
        edit(&mut flag);
        self.fixture.flags().set_flag(set(flag)).await.unwrap();
    }

    async fn evaluate(&self, keys: &[impl AsRef<str>]) {
        let service = Evaluations(self.fixture.node.host().clone());
        for key in keys {
            EvaluationService::evaluate(&service, Request::new(evaluate(key.as_ref(), "ada")))
                .await
                .unwrap();
        }
    }

    async fn upload(&self, repository: &str, scan: v1::CodeScan) {
        let name = format!("{PARENT}/scans/{repository}");
        let request = v1::UploadCodeScanRequest {
            name,
            scan: Some(scan),
            ..Default::default()
        };
        self.stale().upload_code_scan(request).await.unwrap();
    }

    async fn report(&self) -> BTreeMap<String, Category> {
        let request = v1::GetStaleReportRequest {
            parent: PARENT.into(),
            page_size: 1_000,
            ..Default::default()
        };
        let flags = self
            .stale()
            .get_stale_report(request)
            .await
            .unwrap()
            .into_inner()
            .flags;
        flags
            .into_iter()
            .map(|flag| (flag.flag.clone(), flag.category()))
            .collect()
    }

    async fn expect(&self, key: &str, category: Category, words: &str) -> v1::StaleAssessment {
        let found = self
            .stale()
            .explain_stale_flag(v1::ExplainStaleFlagRequest { name: name(key) })
            .await;
        let found = found.unwrap().into_inner();
        let text = [found.reasons.concat(), found.notes.concat()].concat();
        assert!(
            found.category() == category && text.contains(words),
            "{key}: {:?} {text}",
            found.category()
        );
        found
    }
}

fn name(key: &str) -> String {
    format!("{PARENT}/flags/{key}")
}

fn feature(name: &str, kind: &str, stale: bool) -> Json {
    json!({
        "name": name, "type": kind, "stale": stale, "createdAt": "2021-06-01T00:00:00Z", "enabled": true,
        "strategies": [{"name": "default"}], "createdBy": {"name": "grace"},
    })
}

fn scan(searched: &[impl AsRef<str>], referenced: &[impl AsRef<str>]) -> v1::CodeScan {
    let found = v1::CodeReferences {
        count: 1,
        locations: vec![],
    };
    v1::CodeScan {
        searched_keys: searched.iter().map(|key| key.as_ref().to_owned()).collect(),
        references: referenced
            .iter()
            .map(|key| (key.as_ref().to_owned(), found.clone()))
            .collect(),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn imported_flags_are_listed_on_day_one_and_announced_weekly() {
    use Category::{Exempt, Healthy, Review, SafeToRemove};
    let team = Team::start().await;
    let export = json!({"features": [
        feature("old-search", "release", true),
        feature("wishlist", "release", false),
        feature("refunds", "kill-switch", true),
        feature("gift-cards", "release", false),
    ]});

    assert_eq!(team.import(&export).await.warnings, []);
    let flagd = |targeting| json!({"state": "ENABLED", "variants": {"a": "x", "b": "y"}, "defaultVariant": "b", "targeting": targeting});
    let fixed = flagd(json!({"if": [{"var": "beta"}, "a", {"fractional": [["b", 0], ["a", 5]]}]}));
    let broken = flagd(json!({"if": [{"no-such-operator": 1}, "a", "a"]}));
    team.import(&json!({"flags": {"theme": fixed, "broken": broken}}))
        .await;
    assert_eq!(
        team.expect("theme", Healthy, "").await.fixed_value,
        Some("x".into())
    );

    assert_eq!(team.expect("broken", Healthy, "").await.fixed_value, None);
    assert_eq!(
        team.expect("old-search", Review, "Zero evaluations")
            .await
            .owner,
        "grace"
    );

    // A switch that was created here, and whose description is its only change.
    let native = v1::Flag {
        name: name("payouts"),
        default_variant: Some("on".into()),
        ..checkout()
    };

    team.fixture.flags().set_flag(set(native)).await.unwrap();
    for key in ["payouts", "refunds", "old-search"] {
        team.edit(key, |flag| {
            flag.description = "Ask the payments team".into()
        })
        .await;
    }

    team.edit("gift-cards", |flag| {
        flag.set_purpose(v1::Purpose::Permanent)
    })
    .await;

    team.import(&export).await;
    assert_eq!(team.import(&export).await.changed_count, 0);
    let keys = ["old-search", "wishlist", "refunds", "payouts"];
    team.evaluate(&keys).await;
    team.expect("old-search", SafeToRemove, "Marked stale in Unleash")
        .await;
    team.expect("wishlist", Review, "does not say when").await;

    let receiver = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let webhook = v1::Webhook {
        name: format!("{PARENT}/webhooks/chat"),
        url: format!("http://{}/", receiver.local_addr().unwrap()),
        format: v1::webhook::Format::Slack.into(),
        events: vec!["stale".into()],
        ..Default::default()
    };

    let request = v1::CreateWebhookRequest {
        webhook: Some(webhook),
        ..Default::default()
    };

    WebhookServiceClient::new(team.fixture.channel.clone())
        .create_webhook(request)
        .await
        .unwrap();

    team.skip(8).await;
    team.evaluate(&keys).await;
    train(&team.fixture.channel, "stale").await;
    let delivery = async {
        let mut stream = receiver.accept().await.unwrap().0;
        let mut request = Vec::new();
        while !request.ends_with(b"}") {
            assert!(stream.read_buf(&mut request).await.unwrap() > 0);
        }
        stream
            .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
            .await
            .unwrap();

        String::from_utf8(request).unwrap()
    };

    let text = tokio::time::timeout(std::time::Duration::from_secs(60), delivery)
        .await
        .unwrap();
    assert!(
        text.contains("1 safe to remove, 1 to review") && text.contains("old-search (grace)"),
        "{text}"
    );

    for _ in 0..4 {
        team.skip(15).await;
        team.evaluate(&keys).await;
    }

    let report = team.report().await;
    let found =
        ["old-search", "wishlist", "refunds", "gift-cards", "payouts"].map(|key| report[key]);
    assert_eq!(found, [SafeToRemove, SafeToRemove, Exempt, Exempt, Review]);
}

#[tokio::test(flavor = "multi_thread")]
async fn doubt_covers_only_the_keys_that_a_scan_cannot_rule_out() {
    use Category::{Healthy, Review, SafeToRemove};
    let team = Team::start().await;
    let keys = ["gone", "promo-summer", "mentioned", "unsearched"];
    let rules = vec![featureops_text::rule::parse_rule(r#"plan = "pro" -> on"#, "pro").unwrap()];
    for key in keys {
        team.fixture
            .flags()
            .set_flag(set(v1::Flag {
                name: name(key),
                rules: rules.clone(),
                ..checkout()
            }))
            .await
            .unwrap();
    }

    team.skip(120).await;
    featureops_core::usage::synced(team.fixture.node.host(), &["test".to_owned()]);
    let dynamic_patterns = vec!["*".to_owned(), "promo-*".to_owned()];
    team.upload(
        "web",
        v1::CodeScan {
            dynamic_keys: 2,
            dynamic_patterns,
            ..scan(&keys, &["mentioned"])
        },
    )
    .await;

    team.upload("api", scan(&keys[..3], &[""; 0])).await;
    team.expect("gone", SafeToRemove, "unknown until run time")
        .await;
    team.expect("promo-summer", Review, "web builds keys like `promo-*`")
        .await;
    team.expect("mentioned", Healthy, "several variants").await;
    team.expect("unsearched", Review, "upload api again").await;
    team.upload(
        "api",
        v1::CodeScan {
            unread_files: vec!["seed.sql".into()],
            ..scan(&keys, &[""; 0])
        },
    )
    .await;

    team.expect("gone", Review, "could not read seed.sql").await;
    team.upload(
        "api",
        v1::CodeScan {
            dynamic_keys: 1,
            ..Default::default()
        },
    )
    .await;

    team.expect("gone", Review, "builds keys at run time").await;
}

/// Every 20 days the team keeps one of 200 launched flags, removes the code of seven and archives the previous seven.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by .ci/long"]
async fn a_year_of_archives_leaves_the_launched_flags_listed() {
    let team = Team::start().await;
    let all: Vec<String> = (0..200).map(|number| format!("flag-{number}")).collect();
    let features: Vec<_> = all
        .iter()
        .map(|key| feature(key, "release", false))
        .collect();

    team.import(&json!({"features": features})).await;
    let mut launched = all.clone();
    let mut kept = Vec::new();
    let mut removed = Vec::<String>::new();
    for day in (20..=360).step_by(20) {
        team.skip(20).await;
        let in_code = [launched.as_slice(), &kept].concat();
        team.evaluate(&in_code).await;
        team.upload("shop", scan(&all, &in_code)).await;
        let report = team.report().await;
        for key in &removed {
            assert_eq!(report[key], Category::SafeToRemove);

            // Switching it off now must not enter the example.
            team.edit(key, |flag| flag.disabled = true).await;
            team.fixture
                .flags()
                .archive_flag(v1::ArchiveFlagRequest {
                    name: name(key),
                    ..Default::default()
                })
                .await
                .unwrap();
        }

        kept.extend(launched.pop());
        team.stale()
            .keep_flag(v1::KeepFlagRequest {
                name: name(kept.last().unwrap()),
                ..Default::default()
            })
            .await
            .unwrap();

        let model = train(&team.fixture.channel, "stale").await;
        let report = team.report().await;
        let listed = |keys: &[String]| {
            keys.iter()
                .filter(|key| report[*key] == Category::SafeToRemove)
                .count()
        };

        println!(
            "day {day}: {} of {} listed; {}",
            listed(&launched),
            launched.len(),
            model.last_run.unwrap().message
        );

        assert_eq!((listed(&launched), listed(&kept)), (launched.len(), 0));
        removed = launched.split_off(launched.len() - 7);
    }

    let examples: Vec<_> = team
        .fixture
        .node
        .host()
        .replica
        .read(|state| state.all_stored::<v1::CleanupDecision>().collect());

    // The eighth feature is `no_references`, and the fifteenth `never_rolled_out`.
    assert_eq!(
        examples
            .iter()
            .filter(|example| example.value.features[7] + example.value.features[14] == 0.0)
            .count(),
        18 + 17 * 7
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn uncounted_clients_get_two_weeks_after_a_flag_has_left_the_code() {
    let team = Team::start().await;
    let flag = v1::Flag {
        name: name("wallet"),
        ..checkout()
    };
    team.fixture.flags().set_flag(set(flag)).await.unwrap();
    team.skip(120).await;
    featureops_core::usage::synced(team.fixture.node.host(), &["test".to_owned()]);
    team.upload("app", scan(&["wallet"], &["wallet"])).await;
    team.upload("app", scan(&["wallet"], &[""; 0])).await;
    team.expect("wallet", Category::Review, "older release")
        .await;

    team.skip(14).await;
    team.expect("wallet", Category::SafeToRemove, "").await;
}
