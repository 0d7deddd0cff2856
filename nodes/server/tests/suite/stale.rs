//! Stale-flag detection and training on three real nodes, with 500 simulated flag histories.
//!
//! The flags' past edits are applied to a state that founds the cluster. Usage, scans and decisions go through Raft.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use featureops_api::rpc::flag_service_client::FlagServiceClient;
use featureops_api::rpc::model_service_client::ModelServiceClient;
use featureops_api::rpc::stale_flag_service_client::StaleFlagServiceClient;
use featureops_cluster::restore::{Beginning, found};
use featureops_cluster::{Environment, Fold as _, PeerKey, PeerKeyStore as _};
use featureops_core::replication::unit_key::{KeyFile, UnitKeyStore as _};
use featureops_core::store::AggregateWriter;
use featureops_evaluation::UnitKey;
use featureops_learning::generate::{self, Pattern, SimulatedFlag};
use featureops_learning::stale::FlagHistory;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{self, Entry, reply};
use featureops_proto::v1::stale_assessment::Category;
use featureops_proto::v1::{self};
use featureops_server::node::Node;
use featureops_state::State;
use featureops_state::learning::{TRAFFIC, USAGE};
use prost::Message as _;
use tonic::transport::Channel;

use crate::fixture::{channel, checkout, reached, start_set};

/// Scans and hidden clients apply to a whole environment, so there is one for each combination.
fn environment(flag: &FlagHistory) -> String {
    let scan = flag.code.as_ref().map_or("unscanned", |code| {
        if code.dynamic_keys > 0 {
            "dynamic"
        } else {
            "scanned"
        }
    });
    format!(
        "{scan}-{}",
        if flag.hidden_clients {
            "bulk"
        } else {
            "direct"
        }
    )
}

fn definition(flag: &FlagHistory) -> v1::Flag {
    let split =
        featureops_text::rule::parse_rule("always -> split on=30%,off=70%", "split").unwrap();
    v1::Flag {
        name: format!("environments/{}/flags/{}", environment(flag), flag.key),
        purpose: v1::Purpose::from_str_name(&flag.flag_type.as_str().to_uppercase())
            .unwrap()
            .into(),
        default_variant: flag.fixed_variant.clone(),
        rules: if flag.fixed_variant.is_some() {
            vec![]
        } else {
            vec![split]
        },
        disabled: flag.disabled,
        ..checkout()
    }
}

async fn found_cluster(data: &Path, flags: &[SimulatedFlag], now_ms: i64) {
    let mut edits = BTreeMap::from([(now_ms, Vec::new())]);
    for flag in flags.iter().map(|flag| &flag.history) {
        for version in 0..flag.changes {
            let day = if version == 0 {
                flag.created_day
            } else {
                flag.changed_day
            };

            // Each version serves something else than the one before, and the last serves the definition.
            let disabled = flag.disabled == ((flag.changes - version) % 2 == 1);
            edits.entry(day * DAY_MS).or_default().push(v1::Flag {
                disabled,
                ..definition(flag)
            });
        }

        if flag.dependents > 0 {
            let prerequisites = vec![v1::Prerequisite {
                flag: flag.key.clone(),
                variants: vec!["on".into()],
            }];

            edits.entry(now_ms).or_default().push(v1::Flag {
                name: definition(flag).name + "-child",
                prerequisites,
                ..checkout()
            });
        }
    }

    let mut state = State::new();
    let mut apply = |command| {
        let principal = Some(featureops_core::access::caller::named("human:test").unwrap());
        let entry = Entry {
            principal,
            command: Some(command),
            ..Entry::default()
        }
        .encode_to_vec();

        let reply = state
            .apply(state.position() + 1, &entry, &mut Vec::new())
            .unwrap();
        assert!(
            !matches!(reply.result, Some(reply::Result::Refusal(_))),
            "{reply:?}"
        );
    };

    apply(Command::Initialize(log::Initialize {
        cluster: format!("{:016x}", 1),
        unit_key_id: UnitKey::new([1; 16]).id(),
        receipt_key: Some(log::ReceiptKey {
            id: 1,
            key: vec![1; 16],
        }),
        feature_level: featureops_state::FEATURE_LEVEL,
        ..Default::default()
    }));

    for (now_ms, flags) in edits {
        apply(Command::Tick(log::Tick {
            now_ms,
            ..Default::default()
        }));

        flags.into_iter().for_each(|flag| {
            apply(Command::SetFlag(log::SetFlag {
                flag: Some(flag),
                ..Default::default()
            }))
        });
    }

    let machine = Environment::production(data);
    let keys = KeyFile::new(data);
    let beginning = Beginning {
        node: 1,
        incarnation: 1,
        address: "127.0.0.1:0".into(),
        position: state.position(),
        state: state.encode().into(),
    };

    let keep = || {
        keys.keep([1; 16])
            .and_then(|()| keys.keep_peer_key(&PeerKey::draw(machine.entropy.as_ref())?))
    };

    found(&machine, data, beginning, keep).await.unwrap();
}

/// Reports the flags' past usage, each day from another node.
async fn report_usage(nodes: &[Node], flags: &[SimulatedFlag], now_ms: i64) {
    for node in nodes {
        let mut usage = AggregateWriter::new(&USAGE, node.number(), 1);
        let mut traffic = AggregateWriter::new(&TRAFFIC, node.number(), 2);
        for flag in flags.iter().map(|flag| &flag.history) {
            for day in flag
                .usage
                .iter()
                .filter(|day| day.day as u64 % 3 == node.number() % 3)
            {
                for (variant, count) in &day.variants {
                    let labels = vec![environment(flag), flag.key.clone(), variant.clone()];
                    assert!(usage.add(
                        labels,
                        day.day * DAY_MS,
                        &[*count as f64, (day.day * DAY_MS) as f64]
                    ));
                }
            }

            if flag.hidden_clients {
                traffic.add(vec![environment(flag), "bulk".into()], now_ms, &[1.0, 0.0]);
            }
        }

        usage.flush(&node.host().replica).await.unwrap();
        traffic.flush(&node.host().replica).await.unwrap();
    }
}

async fn upload_scans(channel: &Channel, flags: &[SimulatedFlag]) {
    let mut scans = BTreeMap::<_, v1::CodeScan>::new();
    for flag in flags.iter().map(|flag| &flag.history) {
        let Some(code) = &flag.code else { continue };
        let scan = scans
            .entry(format!("environments/{}/scans/shop", environment(flag)))
            .or_default();
        scan.dynamic_keys = code.dynamic_keys;
        scan.references.insert(
            flag.key.clone(),
            v1::CodeReferences {
                count: code.references,
                locations: vec![],
            },
        );
    }

    for (name, scan) in scans {
        let request = v1::UploadCodeScanRequest {
            name,
            scan: Some(scan),
            ..Default::default()
        };

        StaleFlagServiceClient::new(channel.clone())
            .upload_code_scan(request)
            .await
            .unwrap();
    }
}

fn precision_and_recall(
    flags: &[SimulatedFlag],
    chosen: impl Fn(&FlagHistory) -> bool,
) -> (f64, f64) {
    let count = |test: &dyn Fn(&SimulatedFlag) -> bool| {
        flags.iter().filter(|flag| test(flag)).count() as f64
    };
    let right = count(&|flag| flag.safe_to_remove && chosen(&flag.history));
    (
        right / count(&|flag| chosen(&flag.history)),
        right / count(&|flag| flag.safe_to_remove),
    )
}

async fn safe_keys(channel: &Channel, flags: &[SimulatedFlag], version: u32) -> BTreeSet<String> {
    let mut safe = BTreeSet::new();
    for environment in flags
        .iter()
        .map(|flag| environment(&flag.history))
        .collect::<BTreeSet<_>>()
    {
        let request = v1::GetStaleReportRequest {
            parent: format!("environments/{environment}"),
            page_size: 1_000,
            ..Default::default()
        };

        let report = StaleFlagServiceClient::new(channel.clone())
            .get_stale_report(request)
            .await
            .unwrap()
            .into_inner();

        assert_eq!(report.model_version, version);
        safe.extend(
            report
                .flags
                .into_iter()
                .filter(|flag| flag.category() == Category::SafeToRemove)
                .map(|flag| flag.flag),
        );
    }

    safe
}

async fn check_report(channel: &Channel, flags: &[SimulatedFlag], version: u32, today: i64) {
    let safe = safe_keys(channel, flags, version).await;
    let model = precision_and_recall(flags, |flag| safe.contains(&flag.key));
    let rule = precision_and_recall(flags, |flag| {
        today - flag.usage.last().map_or(flag.created_day, |last| last.day) >= 30
    });
    println!(
        "version {version}, {} flags: precision and recall {model:.3?}; 30 days unused {rule:.3?}",
        flags.len()
    );
    assert!(model.0 >= 0.95 && model.1 > rule.1);
}

/// Archives the flags that are safe to remove. Of the others, some are archived by mistake and restored.
async fn clean_up(channel: &Channel, flags: &[SimulatedFlag]) -> u64 {
    let mut client = FlagServiceClient::new(channel.clone());
    let mut decisions = 0;
    for (index, flag) in flags
        .iter()
        .enumerate()
        .filter(|(_, flag)| flag.history.dependents == 0)
    {
        let name = definition(&flag.history).name;
        decisions += 1;
        if !flag.safe_to_remove && index % 10 > 0 {
            let request = v1::KeepFlagRequest {
                name,
                ..Default::default()
            };

            StaleFlagServiceClient::new(channel.clone())
                .keep_flag(request)
                .await
                .unwrap();

            continue;
        }

        client
            .archive_flag(crate::fixture::confirmed(v1::ArchiveFlagRequest {
                name: name.clone(),
                ..Default::default()
            }))
            .await
            .unwrap();

        if !flag.safe_to_remove {
            client
                .revert_flag(v1::RevertFlagRequest {
                    name,
                    to_version: flag.history.changes.into(),
                    ..Default::default()
                })
                .await
                .unwrap();

            decisions += 1;
        }
    }

    decisions
}

pub async fn train(channel: &Channel, model: &str) -> v1::Model {
    let mut client = ModelServiceClient::new(channel.clone());
    let name = format!("models/{model}");
    client
        .train_model(v1::TrainModelRequest {
            name: name.clone(),
            ..Default::default()
        })
        .await
        .unwrap();

    for _ in 0..1_200 {
        let model = client
            .get_model(v1::GetModelRequest { name: name.clone() })
            .await
            .unwrap()
            .into_inner();

        if model.last_run.as_ref().unwrap().end_time.is_some() {
            return model;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    panic!("training did not finish");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by .ci/long"]
async fn three_nodes_find_stale_flags_and_learn_from_decisions() {
    let folders = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let now_ms = Environment::production(folders[0].path()).clock.unix_ms();
    let today = now_ms / DAY_MS;
    let flags = generate::flags(1, 500, today);
    found_cluster(&folders[0].path().join("data"), &flags, now_ms).await;
    let mut nodes = Vec::<Node>::new();
    let mut channels = Vec::new();
    for (number, folder) in (1..).zip(&folders) {
        let started = start_set(folder, |config| {
            config.node = number;
            config.peer_listen = Some(config.listen);
            config.join.extend(
                nodes
                    .first()
                    .map(|first| first.peer_addr().unwrap().to_string()),
            );
        });

        let node = started.await.unwrap();
        reached("not joined", async || {
            (!node.host().is_blank()).then_some(())
        })
        .await;

        channels.push(channel(node.local_addr()).await);
        nodes.push(node);
    }

    report_usage(&nodes, &flags, now_ms).await;
    upload_scans(&channels[2], &flags).await;
    check_report(&channels[2], &flags, 0, today).await;

    let (decided, undecided) = flags.split_at(150);
    let decisions = clean_up(&channels[0], decided).await;
    let model = train(&channels[2], "stale").await;
    let run = model.last_run.unwrap();
    println!("{}", run.message);
    assert_eq!(run.available_examples, decisions, "{run:?}");
    assert_ne!(Some(run.node), nodes[0].host().replica.health().leader);
    let version = model.serving_version;
    check_report(&channels[2], undecided, version, today).await;

    // Those decisions agree with the prior. Now the team restores its launched flags as rollback switches.
    let launched = |flag: &&SimulatedFlag| flag.pattern == Pattern::Launched && flag.safe_to_remove;
    let before = safe_keys(&channels[2], undecided, version).await;
    for flag in decided.iter().filter(launched) {
        let name = definition(&flag.history).name;
        let request = v1::RevertFlagRequest {
            name,
            to_version: flag.history.changes.into(),
            ..Default::default()
        };

        FlagServiceClient::new(channels[0].clone())
            .revert_flag(request)
            .await
            .unwrap();
    }

    let model = train(&channels[2], "stale").await;
    assert_eq!(model.serving_version, version + 1, "{model:?}");
    let after = safe_keys(&channels[2], undecided, version + 1).await;
    let [before, after] = [before, after].map(|safe| {
        undecided
            .iter()
            .filter(launched)
            .filter(|flag| safe.contains(&flag.history.key))
            .count()
    });

    println!("launched flags called safe: {before} before the restores, {after} after");
    assert!(after < before / 10);

    let request = v1::GetWeeklyStaleReportRequest {
        parent: "environments/scanned-direct".into(),
    };
    let weekly = StaleFlagServiceClient::new(channels[0].clone())
        .get_weekly_stale_report(request)
        .await
        .unwrap();

    assert_eq!(weekly.get_ref().flags[0].category(), Category::SafeToRemove);
    let request = v1::RollbackModelRequest {
        name: model.name,
        ..Default::default()
    };

    let model = ModelServiceClient::new(channels[2].clone())
        .rollback_model(request)
        .await
        .unwrap()
        .into_inner();

    assert_eq!(
        (model.serving_version, model.schedule_paused),
        (version, true)
    );
}
