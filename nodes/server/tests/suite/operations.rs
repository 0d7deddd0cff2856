//! Operator tasks over gRPC: backups, feature levels and health checks, and starting with an unreachable
//! address.

use featureops_api::rpc::backup_service_client::BackupServiceClient;
use featureops_api::rpc::upgrade_service_client::UpgradeServiceClient;
use featureops_cluster::Fold;
use featureops_proto::v1::backup_frame::Frame;
use featureops_proto::v1::{
    BackupRecord, GetNodeHealthRequest, GetUpgradePlanRequest, RaiseLevelRequest,
    RecordBackupRequest, StreamBackupRequest,
};
use featureops_server::backup::Sum;
use featureops_server::backup::file::{check, peek};
use featureops_server::config::NodeConfig;
use featureops_state::{FEATURE_LEVEL, State};
use proptest::prelude::*;
use prost::Message as _;
use tonic::Code;
use tonic_types::StatusExt as _;

use crate::fixture::{self, Fixture};

async fn frames(fixture: &Fixture, request: StreamBackupRequest) -> Vec<Frame> {
    let mut client = BackupServiceClient::new(fixture.channel.clone());
    let mut stream = client.stream_backup(request).await.unwrap().into_inner();
    let mut all = Vec::new();
    let mut sum = Sum::default();
    while let Some(frame) = stream.message().await.unwrap() {
        if let Some(Frame::Tail(tail)) = &frame.frame {
            assert_eq!(tail.sha256, std::mem::take(&mut sum).finish());
        }
        sum.add(&frame.encode_to_vec());
        all.push(frame.frame.unwrap());
    }
    all
}

#[tokio::test]
async fn a_stream_is_the_state_at_its_position_and_the_key_comes_unless_it_is_declined() {
    let fixture = Fixture::start().await;
    fixture.run_experiment().await;
    let frames_without = frames(
        &fixture,
        StreamBackupRequest {
            local: true,
            with_unit_key: Some(false),
            ..StreamBackupRequest::default()
        },
    )
    .await;

    assert!(
        !frames_without
            .iter()
            .any(|frame| matches!(frame, Frame::UnitKey(_)))
    );

    let all = frames(&fixture, StreamBackupRequest::default()).await;

    let Frame::Head(head) = &all[0] else {
        panic!("no head")
    };
    let Frame::Tail(tail) = all.last().unwrap() else {
        panic!("no tail")
    };
    let state: Vec<u8> = all
        .iter()
        .filter_map(|frame| match frame {
            Frame::Piece(piece) => Some(piece.clone()),
            _ => None,
        })
        .flatten()
        .collect();

    let state = <State as Fold>::decode(&state).unwrap();
    assert_eq!(
        (state.position(), state.digest()),
        (head.position, tail.digest)
    );

    assert_eq!(<State as Fold>::encode(&state).len() as u64, tail.bytes);
    assert_eq!(Fold::feature_level(&state), head.feature_level);
    assert!(
        all.iter()
            .any(|frame| matches!(frame, Frame::UnitKey(key) if key.len() == 16))
    );

    assert!(head.has_unit_key && head.has_history && head.cluster == state.cluster());
}

#[tokio::test]
async fn an_agent_neither_takes_a_backup_nor_raises_the_level() {
    let fixture = Fixture::start().await;
    let mut asked = tonic::Request::new(StreamBackupRequest {
        local: true,
        ..StreamBackupRequest::default()
    });

    asked
        .metadata_mut()
        .insert("featureops-principal", "agent:tuner".parse().unwrap());
    let refused = BackupServiceClient::new(fixture.channel.clone())
        .stream_backup(asked)
        .await
        .unwrap_err();

    assert_eq!(
        refused.get_details_error_info().unwrap().reason,
        "NOT_PERMITTED",
        "{refused}"
    );

    assert!(
        refused.message().contains("act as human:<id>"),
        "{}",
        refused.message()
    );

    let request = RaiseLevelRequest {
        feature_level: FEATURE_LEVEL,
        ..RaiseLevelRequest::default()
    };

    let mut asked = tonic::Request::new(request.clone());
    asked
        .metadata_mut()
        .insert("featureops-principal", "agent:tuner".parse().unwrap());
    let mut client = UpgradeServiceClient::new(fixture.channel.clone());
    let refused = client.raise_level(asked).await.unwrap_err();
    assert_eq!(
        refused.get_details_error_info().unwrap().reason,
        "NOT_PERMITTED",
        "{refused}"
    );

    client.raise_level(request).await.unwrap();
}

#[tokio::test]
async fn a_backup_is_noted_once_and_the_doctor_knows_of_it() {
    let fixture = Fixture::start().await;
    let mut client = BackupServiceClient::new(fixture.channel.clone());
    let backup = BackupRecord {
        position: 1,
        bytes: 99,
        sha256: vec![1; 32],
        ..BackupRecord::default()
    };

    let request = |validate_only, sha256: Vec<u8>| RecordBackupRequest {
        backup: Some(BackupRecord {
            sha256,
            ..backup.clone()
        }),
        request_id: "note-1".to_owned(),
        validate_only,
    };

    let detail = async |name: &str| {
        let health = fixture
            .administration()
            .get_node_health(GetNodeHealthRequest::default())
            .await
            .unwrap()
            .into_inner();

        let check = health
            .checks
            .iter()
            .find(|check| check.name == name)
            .unwrap_or_else(|| panic!("no {name}"));

        assert!(check.ok, "{check:?}");
        check.detail.clone()
    };

    assert!(detail("backup").await.contains("none recorded"));
    assert!(detail("disk sync").await.contains("log sync takes"));
    assert!(detail("stored snapshot").await.contains("entries"));
    assert_eq!(detail("feature level").await, FEATURE_LEVEL.to_string());
    client
        .record_backup(request(true, vec![1; 32]))
        .await
        .unwrap();

    assert!(
        detail("backup").await.contains("none recorded"),
        "a rehearsal changes nothing"
    );

    let noted = client
        .record_backup(request(false, vec![1; 32]))
        .await
        .unwrap()
        .into_inner();

    assert!(noted.record_time.is_some() && noted.recorded_by.is_some());
    client
        .record_backup(request(false, vec![1; 32]))
        .await
        .unwrap();

    let other = client
        .record_backup(request(false, vec![2; 32]))
        .await
        .unwrap_err();

    assert_eq!(
        other.get_details_error_info().unwrap().reason,
        "CONTENT_MISMATCH"
    );

    assert!(
        detail("backup")
            .await
            .contains("0 days old: position 1, 99 bytes")
    );

    let none = client
        .record_backup(RecordBackupRequest::default())
        .await
        .unwrap_err();

    assert_eq!(none.code(), Code::InvalidArgument);
}

#[tokio::test]
async fn a_level_is_raised_by_what_the_members_say() {
    let fixture = Fixture::start_set(|config| config.feature_level_max = Some(10)).await;
    let mut client = UpgradeServiceClient::new(fixture.channel.clone());
    let plan = client
        .get_upgrade_plan(GetUpgradePlanRequest {})
        .await
        .unwrap()
        .into_inner();

    assert_eq!(
        (
            plan.feature_level,
            plan.feature_level_max,
            plan.members.len()
        ),
        (10, 10, 1)
    );

    assert!(plan.steps[0].contains("feature_level_max"), "{plan:?}");
    let raise = |feature_level| RaiseLevelRequest {
        feature_level,
        ..RaiseLevelRequest::default()
    };

    let refused = client.raise_level(raise(FEATURE_LEVEL)).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(
        refused.message().contains("node 1 "),
        "{}",
        refused.message()
    );

    assert_eq!(
        client.raise_level(raise(0)).await.unwrap_err().code(),
        Code::InvalidArgument
    );

    // A new cluster of this build is at its highest level.
    let fixture = Fixture::start().await;
    let mut client = UpgradeServiceClient::new(fixture.channel.clone());
    let plan = client
        .get_upgrade_plan(GetUpgradePlanRequest {})
        .await
        .unwrap()
        .into_inner();

    assert_eq!(
        (plan.feature_level, plan.feature_level_max),
        (FEATURE_LEVEL, FEATURE_LEVEL)
    );

    let again = client
        .raise_level(raise(FEATURE_LEVEL))
        .await
        .unwrap()
        .into_inner();

    assert_eq!(again.feature_level, FEATURE_LEVEL);
}

/// Wraps bytes in a valid file frame, so that the readers reach the frame's content.
fn framed(bytes: &[u8], length: u32) -> Vec<u8> {
    let checksum = featureops_cluster::crc32(bytes);
    let mut file = b"fobackup".to_vec();
    file.extend_from_slice(&length.to_be_bytes());
    file.extend_from_slice(&checksum.to_be_bytes());
    file.extend_from_slice(bytes);
    let tail_at = file.len() as u64;
    file.extend_from_slice(&tail_at.to_be_bytes());
    file.extend_from_slice(b"fobackup");
    file
}

proptest! {
    #[test]
    fn arbitrary_bytes_are_rejected_as_a_backup_without_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..600), lie in any::<u32>()) {
        let file = tempfile::NamedTempFile::new().unwrap();
        let honest = bytes.len() as u32;
        for content in [bytes.clone(), framed(&bytes, honest), framed(&bytes, lie)] {
            std::fs::write(file.path(), content).unwrap();
            prop_assert!(check(file.path(), None, &mut |_| Ok(())).is_err());
            prop_assert!(peek(file.path(), None).is_err());
        }
    }
}

#[tokio::test]
async fn a_node_does_not_advertise_an_unreachable_address() {
    let folder = tempfile::tempdir().unwrap();
    let refused = async |peers: &str, advertised: &str| {
        let set = |config: &mut NodeConfig| {
            config.loopback_only = false;
            config.peer_listen = Some(peers.parse().unwrap());
            config.advertise = advertised.to_owned();
        };

        fixture::start_set(&folder, set)
            .await
            .map(drop)
            .unwrap_err()
            .to_string()
    };

    let said = refused("0.0.0.0:0", "").await;
    assert!(
        said.contains("cannot reach this one at '0.0.0.0:") && said.contains("--advertise"),
        "{said}"
    );

    let said = refused("127.0.0.1:0", "[::]:7401").await;
    assert!(
        said.contains("cannot reach this one at '[::]:7401'"),
        "{said}"
    );
}

#[tokio::test]
async fn a_start_that_could_admit_no_caller_bootstraps_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let beyond = |config: &mut NodeConfig| {
        config.listen = "0.0.0.0:0".parse().unwrap();
        config.plain_text = true;
    };

    let said = fixture::start_set(&folder, beyond)
        .await
        .map(drop)
        .unwrap_err()
        .to_string();

    assert!(
        said.contains("a non-loopback address requires a token") && said.contains("--join"),
        "{said}"
    );

    // The folder is still effectively empty, so it can bootstrap or join a cluster.
    let node = fixture::start(&folder).await.unwrap();
    let host = fixture::channel(node.local_addr()).await;
    let mut cluster = featureops_api::rpc::cluster_service_client::ClusterServiceClient::new(host);
    let told = cluster
        .get_cluster(featureops_proto::v1::GetClusterRequest::default())
        .await
        .unwrap()
        .into_inner();

    assert_eq!(
        (told.leader, told.members.len()),
        (told.node, 1),
        "{told:?}"
    );

    node.shutdown().await;
}
