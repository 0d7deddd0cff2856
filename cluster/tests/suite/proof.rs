//! Peer authentication: members by proof, new nodes by token, and no unauthenticated caller once there is a
//! key.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use featureops_cluster::peer::caller::{METADATA, write};
use featureops_cluster::peer::rpc::peer_service_client::PeerServiceClient;
use featureops_cluster::{Change, Cluster, JoinToken, Newcomer, Options, PeerKey, PeerKeys};
use featureops_proto::log::{self, Entry, Initialize, ReceiptKey, Reply, entry, reply};
use featureops_proto::peer::{
    Admit, Ballot, Caller, ChangeRequest, EntrustRequest, ForwardRequest, HelloRequest,
    SecretRequest, VoteRequest, change_request, change_response,
};
use featureops_proto::timestamp;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{Principal, Token, principal};
use featureops_state::State;
use hyper_util::rt::TokioIo;
use prost::Message;
use sha2::{Digest, Sha256};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use crate::net::{
    KeyFile, Machine, Net, address_of, entry, eventually, leader, member, promote, voters,
};
use crate::toy::Toy;

/// An unauthenticated client that speaks the peer protocol.
async fn stranger(net: &Net, to: u64) -> PeerServiceClient<Channel> {
    let transport = Machine::new(net, 77).environment().transport;
    let address = address_of(to).to_string();
    let connector = tower::service_fn(move |_| {
        let transport = transport.clone();
        let address = address.clone();
        async move { transport.connect(address).await.map(TokioIo::new) }
    });
    let channel = Endpoint::from_static("http://peer")
        .connect_with_connector(connector)
        .await
        .unwrap();
    PeerServiceClient::new(channel)
}

fn as_caller<T>(caller: &Caller, message: T) -> Request<T> {
    let mut request = Request::new(message);
    write(caller, request.metadata_mut());
    request
}

/// A member's claimed identity, built from public information.
fn in_the_name_of(from: &Cluster<Toy>, to: &Cluster<Toy>) -> Caller {
    let from = from.health();
    let to = to.health();
    Caller {
        cluster: from.cluster,
        node: from.node,
        incarnation: from.incarnation,
        level: featureops_cluster::peer::LEVEL,
        to_node: to.node,
        to_incarnation: to.incarnation,
        ..Caller::default()
    }
}

fn signed(key: &PeerKey, mut caller: Caller) -> Caller {
    key.sign(&mut caller);
    caller
}

fn refused(status: Result<impl std::fmt::Debug, Status>, part: &str) {
    let status = status.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition, "{status}");
    assert!(status.message().contains(part), "{status}");
}

#[tokio::test(start_paused = true)]
async fn an_impersonator_without_the_key_cannot_vote_write_or_read() {
    let net = Net::default();
    let (machines, clusters) = voters::<Toy>(&net, 3).await;
    let id = machines[0].key.id().unwrap();
    assert!(
        machines.iter().all(|machine| machine.key.id() == Some(id)),
        "all hold the founder's key"
    );

    clusters[0].propose(entry("kept")).await.unwrap();
    let term = clusters[0].health().term;
    let other = PeerKey::new([9; 32]);
    for to in 0..3 {
        let from = &clusters[(to + 1) % 3];
        let mut client = stranger(&net, to as u64 + 1).await;
        let bare = in_the_name_of(from, &clusters[to]);
        let wrong = signed(&other, bare.clone());

        // A proof that was good for another node is none here.
        let good = machines[0].key.0.lock().clone().unwrap();
        let elsewhere = in_the_name_of(from, &clusters[(to + 2) % 3]);
        let replayed = Caller {
            to_node: bare.to_node,
            to_incarnation: bare.to_incarnation,
            ..signed(&good, elsewhere)
        };

        for (caller, part) in [
            (bare.clone(), "cannot authenticate as a member"),
            (wrong, "a different peer key"),
            (replayed, "a different peer key"),
        ] {
            let vote = VoteRequest {
                vote: Some(Ballot {
                    term: 99,
                    node: 1,
                    committed: false,
                }),
                ..VoteRequest::default()
            };

            refused(client.vote(as_caller(&caller, vote)).await, part);
            let forward = ForwardRequest {
                entry: Bytes::from_static(b"forged"),
            };
            refused(client.forward(as_caller(&caller, forward)).await, part);
            refused(
                client.secret(as_caller(&caller, SecretRequest {})).await,
                part,
            );

            refused(
                client.barrier(as_caller(&caller, Default::default())).await,
                part,
            );

            refused(
                client.ingest(as_caller(&caller, Default::default())).await,
                part,
            );

            refused(
                client
                    .transfer(as_caller(&caller, Default::default()))
                    .await,
                part,
            );

            let remove = ChangeRequest {
                change: Some(change_request::Change::Remove(2)),
            };
            refused(client.change(as_caller(&caller, remove)).await, part);
            let stream = tokio_stream::iter(Vec::new());
            refused(
                client.append(as_caller(&caller, stream)).await.map(drop),
                part,
            );

            let stream = tokio_stream::iter(Vec::new());
            refused(
                client.install(as_caller(&caller, stream)).await.map(drop),
                part,
            );

            let entrust = EntrustRequest {
                peer_key: vec![9; 32],
            };
            refused(
                client.entrust(as_caller(&caller, entrust)).await,
                "has peer key",
            );
        }

        // Anyone can learn a node's identity, but only the id of its key.
        let said = client
            .hello(as_caller(&bare, HelloRequest {}))
            .await
            .unwrap()
            .into_inner();

        assert_eq!(said.peer_key_id, id);
        assert!(
            client
                .hello(Request::new(HelloRequest {}))
                .await
                .unwrap_err()
                .message()
                .contains(METADATA)
        );
    }

    assert_eq!(clusters[0].health().term, term, "nobody was made to vote");
    for cluster in &clusters {
        assert_eq!(cluster.read(|toy| toy.entries.len()), 1);
        assert_eq!(cluster.health().members.len(), 3);
    }

    // A number and an incarnation are not enough to move a member, even the leader, to another address.
    let leads = leader(&[&clusters[0], &clusters[1], &clusters[2]]).await;
    for node in 1..=3_u64 {
        let health = clusters[node as usize - 1].health();
        let caller = Caller {
            node,
            incarnation: health.incarnation,
            level: featureops_cluster::peer::LEVEL,
            ..Caller::default()
        };

        let admit = Admit {
            node,
            incarnation: health.incarnation,
            address: address_of(77).to_string(),
            ..Admit::default()
        };

        let change = ChangeRequest {
            change: Some(change_request::Change::Admit(admit)),
        };
        let answer = stranger(&net, leads)
            .await
            .change(as_caller(&caller, change))
            .await;

        match answer.map(|answer| answer.into_inner().outcome) {
            Ok(Some(change_response::Outcome::Refused(why))) => {
                assert!(why.contains("cannot authenticate as it"), "{why}");
            }
            // The leader is not called in its own name.
            Err(status) => assert_eq!(
                (node, status.code()),
                (leads, Code::FailedPrecondition),
                "{status}"
            ),
            other => panic!("node {node}: {other:?}"),
        }

        let known = member(&clusters[leads as usize - 1].health(), node)
            .unwrap()
            .address
            .clone();

        assert_eq!(known, address_of(node).to_string());
    }

    // A removed node still has the key, but cannot write with it.
    let gone = if leads == 3 { 2 } else { 3_u64 };
    clusters[leads as usize - 1]
        .change(&Change::Remove(gone))
        .await
        .unwrap();

    let to = &clusters[leads as usize - 1];
    let bare = in_the_name_of(&clusters[gone as usize - 1], to);
    let good = machines[0].key.0.lock().clone().unwrap();
    let proven = signed(&good, bare);

    let forward = ForwardRequest {
        entry: entry("late"),
    };
    let status = stranger(&net, leads)
        .await
        .forward(as_caller(&proven, forward))
        .await
        .unwrap_err();

    assert_eq!(status.code(), Code::PermissionDenied, "{status}");
    assert!(status.message().contains("is not a member"), "{status}");
}

#[tokio::test(start_paused = true)]
#[ignore = "run by .ci/long"]
async fn a_member_that_lost_its_key_is_told_and_works_again_with_the_file_put_back() {
    let net = Net::default();
    let (machines, clusters) = voters::<Toy>(&net, 3).await;
    let all: Vec<_> = clusters.iter().collect();
    if leader(&all).await == 3 {
        clusters[0].change(&Change::Transfer(1)).await.unwrap();
    }
    clusters[2].shutdown().await;
    let key = machines[2].key.0.lock().take();

    // If tokens are required, the key is not resent. The test state machine requires none, so it is.
    let third: Cluster<Toy> = machines[2].start(&[1, 2]).await;
    eventually("the key is back", || {
        machines[2].key.id() == machines[0].key.id()
    })
    .await;

    third.propose(entry("again")).await.unwrap();
    third.shutdown().await;

    // Another cluster's key: refused, and it says so.
    *machines[2].key.0.lock() = Some(PeerKey::new([5; 32]));
    let third: Cluster<Toy> = machines[2].start(&[1, 2]).await;
    let why = || {
        let members = clusters.iter().flat_map(|cluster| cluster.health().members);
        members
            .filter_map(|member| member.fault)
            .find(|fault| fault.contains("a different peer key"))
    };

    eventually("it is said who has which key", || why().is_some()).await;
    assert!(why().unwrap().contains("copy peer.key"), "{:?}", why());
    assert!(third.propose(entry("no")).await.is_err());
    third.shutdown().await;
    *machines[2].key.0.lock() = key;
    let third: Cluster<Toy> = machines[2].start(&[1, 2]).await;
    third.ready(10_000).await.unwrap();
    third.propose(entry("with its own")).await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "run by .ci/long"]
async fn a_cluster_that_predates_keys_keeps_working_and_gets_one_when_all_are_up() {
    let net = Net::default();
    let machines: Vec<Machine> = (1..=3).map(|node| Machine::new(&net, node)).collect();
    let before = async |machine: &Machine, join: &[u64]| {
        let options = Options {
            peer_keys: None,
            ..machine.options(join).await
        };

        machine.start_with::<Toy>(options).await
    };

    let mut old = vec![before(&machines[0], &[]).await];
    old[0].ready(5_000).await.unwrap();
    for machine in &machines[1..] {
        let cluster = before(machine, &[1]).await;
        cluster.ready(10_000).await.unwrap();
        promote(&old[0], machine.node).await;
        old.push(cluster);
    }

    old[1].propose(entry("before")).await.unwrap();
    for cluster in &old {
        cluster.shutdown().await;
    }

    // With two of three up, they keep working and create no key without the third.
    let mut clusters: Vec<Cluster<Toy>> = Vec::new();
    for machine in &machines[..2] {
        clusters.push(machine.start(&[1, 2, 3]).await);
    }
    leader(&clusters.iter().collect::<Vec<_>>()).await;
    clusters[0].propose(entry("two")).await.unwrap();
    tokio::time::sleep(std::time::Duration::from_millis(2_500)).await;
    assert!(machines.iter().all(|machine| machine.key.id().is_none()));
    assert!(clusters.iter().all(|cluster| !cluster.health().peer_key));
    clusters.push(machines[2].start(&[1, 2]).await);
    eventually("one key for all", || {
        machines[0].key.id().is_some()
            && machines
                .iter()
                .all(|machine| machine.key.id() == machines[0].key.id())
    })
    .await;

    eventually("proofs", || {
        clusters.iter().all(|cluster| cluster.health().peer_key)
    })
    .await;

    leader(&clusters.iter().collect::<Vec<_>>()).await;
    for cluster in &clusters {
        cluster.propose(entry("after")).await.unwrap();
    }
    let mut client = stranger(&net, 1).await;
    let bare = in_the_name_of(&clusters[1], &clusters[0]);
    refused(
        client.barrier(as_caller(&bare, Default::default())).await,
        "cannot authenticate as a member",
    );

    // A folder of one node alone gets one, too.
    let alone = Machine::new(&Net::default(), 9);
    let cluster = before(&alone, &[]).await;
    cluster.ready(5_000).await.unwrap();
    cluster.shutdown().await;
    let cluster: Cluster<Toy> = alone.start(&[]).await;
    eventually("a key", || {
        alone.key.id().is_some() && cluster.health().peer_key
    })
    .await;
}

/// Set once in a test's log, as an admin would.
fn human() -> Principal {
    Principal {
        kind: principal::Kind::Human.into(),
        id: "root".into(),
        verified: true,
    }
}

async fn does(cluster: &Cluster<State>, command: entry::Command) -> Reply {
    let entry = Entry {
        principal: Some(human()),
        command: Some(command),
        ..Entry::default()
    };
    cluster
        .propose(entry.encode_to_vec().into())
        .await
        .unwrap()
        .1
}

/// Makes a token; answers with its secret.
async fn token(cluster: &Cluster<State>, id: &str, role: Role, ends_ms: Option<i64>) -> String {
    let key_id = format!(
        "{:016x}",
        id.bytes()
            .fold(7_u64, |sum, byte| sum * 31 + u64::from(byte))
    );

    let secret = format!("fo_{key_id}_{}", "ab".repeat(32));
    let made = log::CreateToken {
        token: Some(Token {
            name: format!("tokens/{id}"),
            roles: vec![role.into()],
            expire_time: ends_ms.map(timestamp),
            ..Token::default()
        }),
        secret_hash: Sha256::digest(secret.as_bytes()).to_vec(),
        key_id,
        overlap_seconds: None,
    };

    let reply = does(cluster, entry::Command::CreateToken(made)).await;
    assert!(
        matches!(reply.result, Some(reply::Result::Done(_))),
        "{reply:?}"
    );

    secret
}

async fn founded(machine: &Machine) -> Cluster<State> {
    let cluster: Cluster<State> = machine.start(&[]).await;
    cluster.ready(5_000).await.unwrap();
    let initialize = Initialize {
        cluster: "c".into(),
        unit_key_id: 7,
        receipt_key: Some(ReceiptKey {
            id: 1,
            key: vec![1; 16],
        }),
        now_ms: 1,
        feature_level: 0,
    };
    does(&cluster, entry::Command::Initialize(initialize)).await;
    eventually("log time", || cluster.read(|state| state.log_time_ms() > 0)).await;
    cluster
}

async fn joining(machine: &Machine, shown: Option<String>) -> Cluster<State> {
    let join_token = shown.map(|text| JoinToken(Arc::new(move || Ok(text.clone()))));
    let options = Options {
        join_token,
        ..machine.options(&[1]).await
    };
    machine.start_with(options).await
}

fn waits(cluster: &Cluster<State>, part: &str) -> bool {
    cluster.health().joins.is_some_and(|why| why.contains(part))
}

#[tokio::test(start_paused = true)]
async fn with_tokens_only_a_join_token_admits_a_node() {
    let net = Net::default();
    let first = Machine::new(&net, 1);
    let cluster = founded(&first).await;
    let now_ms = cluster.read(State::log_time_ms);
    let root = token(&cluster, "root", Role::Admin, None).await;
    let good = token(&cluster, "door", Role::Join, Some(now_ms + 3_600_000)).await;
    let short = token(&cluster, "short", Role::Join, Some(now_ms + 1_500)).await;
    let gone = token(&cluster, "gone", Role::Join, Some(now_ms + 3_600_000)).await;
    does(
        &cluster,
        entry::Command::RevokeToken(log::RevokeToken {
            name: "tokens/gone".into(),
        }),
    )
    .await;

    eventually("its end", || {
        cluster.read(State::log_time_ms) > now_ms + 1_500
    })
    .await;

    let mut number = 2;
    for (shown, part) in [
        (None, "requires a join token"),
        (Some(gone), "revoked, mistyped"),
        (Some(good.replace("ab", "cd")), "revoked, mistyped"),
        (Some("nonsense".to_owned()), "revoked, mistyped"),
        (Some(short), "token 'short' has expired"),
        (Some(root), "token 'root' does not have the join role"),
    ] {
        let machine = Machine::new(&net, number);
        let refused = joining(&machine, shown).await;
        eventually(part, || waits(&refused, part)).await;
        assert!(
            waits(&refused, "--role join"),
            "the way out: {:?}",
            refused.health().joins
        );

        assert!(machine.key.id().is_none() && member(&cluster.health(), number).is_none());
        refused.shutdown().await;
        number += 1;
    }

    // No token allows asking in another node's name.
    let mut client = stranger(&net, 1).await;
    let caller = Caller {
        node: 40,
        incarnation: 4,
        level: featureops_cluster::peer::LEVEL,
        ..Caller::default()
    };

    let admit = Admit {
        node: 41,
        incarnation: 5,
        address: "127.0.0.1:9041".into(),
        join_token: good.clone(),
    };

    let change = ChangeRequest {
        change: Some(change_request::Change::Admit(admit)),
    };
    let answered = client
        .change(as_caller(&caller, change))
        .await
        .unwrap()
        .into_inner();

    assert!(
        matches!(&answered.outcome, Some(change_response::Outcome::Refused(why)) if why.contains("its own admission")),
        "{answered:?}"
    );

    let machine = Machine::new(&net, number);
    let joined = joining(&machine, Some(good)).await;
    joined.ready(10_000).await.unwrap();
    assert_eq!(
        machine.key.id(),
        first.key.id(),
        "with the join it has the key"
    );

    eventually("the audit names the token", || {
        let told = cluster.read(|state| state.audit(0, 100));
        let added = format!("node {number} added as a learner");
        told.iter().any(|record| {
            record
                .principal
                .as_ref()
                .is_some_and(|who| who.id == "door")
                && record.detail.contains(&added)
        })
    })
    .await;

    // Its forwarded entries are accepted by its proof, but invalid ones are not.
    eventually("the state", || joined.read(State::is_initialized)).await;
    let reply = does(
        &joined,
        entry::Command::SetMetric(log::SetMetric::default()),
    )
    .await;

    assert!(
        matches!(reply.result, Some(reply::Result::Refusal(_))),
        "{reply:?}"
    );

    let (_, reply) = joined
        .propose(Bytes::from_static(b"garbage"))
        .await
        .unwrap();

    assert!(
        matches!(reply.result, Some(reply::Result::Refusal(_))),
        "{reply:?}"
    );

    let tick = Entry {
        command: Some(entry::Command::Tick(log::Tick::default())),
        ..Entry::default()
    };

    let error = joined
        .propose(tick.encode_to_vec().into())
        .await
        .unwrap_err();

    assert!(error.to_string().contains("was rejected"), "{error}");
    assert!(cluster.health().halted.is_none());

    // An admin lets one in by name: it needs no token, and gets the key all the same.
    number += 1;
    let machine = Machine::new(&net, number);
    let added = joining(&machine, None).await;
    let admit = Newcomer {
        node: number,
        incarnation: 0,
        address: address_of(number).to_string(),
    };

    // By way of a member that does not lead, too.
    joined.change(&Change::Admit(admit)).await.unwrap();
    added.ready(10_000).await.unwrap();
    assert_eq!(machine.key.id(), first.key.id());
}

#[tokio::test(start_paused = true)]
async fn a_key_is_sent_only_over_loopback_or_tls_and_an_unreadable_token_is_reported() {
    let net = Net::default();
    let first = Machine::new(&net, 1);
    let _cluster: Cluster<Toy> = first.start(&[]).await;
    let far = Machine::new(&net, 2);
    let mut options = far.options(&[1]).await;
    options.address = "node-2:9002".to_owned();
    net.alias("node-2:9002", 2);
    let waiting: Cluster<Toy> = far.start_with(options).await;
    let why = || waiting.health().joins.unwrap_or_default();
    eventually("a refusal", || why().contains("not on this machine")).await;
    assert!(why().contains("--peer-tls-cert"), "{}", why());
    waiting.shutdown().await;

    let unread = Arc::new(AtomicBool::new(true));
    let asked = Arc::clone(&unread);
    let machine = Machine::new(&net, 3);
    let join_token = Some(JoinToken(Arc::new(move || {
        match asked.load(Ordering::SeqCst) {
            true => Err("'/nowhere' cannot be read".to_owned()),
            false => Ok(String::new()),
        }
    })));

    let options = Options {
        join_token,
        ..machine.options(&[1]).await
    };

    let waiting: Cluster<Toy> = machine.start_with(options).await;
    eventually("the file", || {
        waiting
            .health()
            .joins
            .is_some_and(|why| why.contains("/nowhere"))
    })
    .await;

    unread.store(false, Ordering::SeqCst);
    waiting.ready(10_000).await.unwrap();
}

#[test]
fn a_store_that_cannot_be_read_ends_the_start_with_the_reason() {
    struct Unread;
    impl featureops_cluster::PeerKeyStore for Unread {
        fn read_peer_key(&self) -> std::io::Result<Option<PeerKey>> {
            Err(std::io::Error::other("run chmod 600 on it"))
        }
        fn keep_peer_key(&self, _: &PeerKey) -> std::io::Result<()> {
            unreachable!()
        }
    }

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .unwrap();

    runtime.block_on(async {
        let machine = Machine::new(&Net::default(), 1);
        let options = Options {
            peer_keys: Some(PeerKeys(Arc::new(Unread))),
            ..machine.options(&[]).await
        };

        let started = Cluster::<Toy>::start(
            machine.environment(),
            options,
            Toy::default(),
            Arc::new(featureops_cluster::NoSink),
        );

        let error = started.await.err().unwrap().to_string();
        assert!(
            error.contains("peer key") && error.contains("chmod 600"),
            "{error}"
        );
    });

    let _ = KeyFile::default();
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_bootstrap_is_repeated_or_abandoned_for_another_cluster() {
    use featureops_cluster::environment::Environment;
    use featureops_cluster::storage::Mark;
    let net = Net::default();
    let first = Machine::new(&net, 1);
    let cluster: Cluster<Toy> = first.start(&[]).await;
    cluster.ready(5_000).await.unwrap();

    // What such a start leaves: a folder that names its own cluster, and nothing in it.
    let broken = async |machine: &Machine, incarnation: u64| {
        let Environment { storage, .. } = machine.environment();
        let disk = storage.open(machine.node, incarnation).unwrap();
        let mark = Mark {
            cluster: incarnation,
            ..disk.marks.current()
        };

        assert!(mark.is_unfounded());
        disk.marks.write(mark, true).await.unwrap();
    };

    let joins = Machine::new(&net, 2);
    broken(&joins, 700).await;
    let joined: Cluster<Toy> = joins.start(&[1]).await;
    joined.ready(10_000).await.unwrap();
    assert_eq!(joined.health().cluster, cluster.health().cluster);
    joined.shutdown().await;
    let joined: Cluster<Toy> = joins.start(&[1]).await;
    joined.ready(10_000).await.unwrap();
    assert_eq!(
        joined.health().cluster,
        cluster.health().cluster,
        "it is written"
    );

    let waits = Machine::new(&net, 3);
    broken(&waits, 800).await;
    let told: Cluster<Toy> = waits.start(&[9]).await;
    assert_eq!(told.health().cluster, 0);
    told.initialize().await.unwrap();
    told.ready(5_000).await.unwrap();
    assert_eq!(told.health().cluster, told.health().incarnation);

    let founds = Machine::new(&net, 4);
    broken(&founds, 900).await;
    let founded_cluster: Cluster<Toy> = founds.start(&[]).await;
    founded_cluster.ready(5_000).await.unwrap();
    founded_cluster.propose(entry("begun")).await.unwrap();
    assert_eq!(founded_cluster.health().cluster, 900);
}

#[tokio::test(start_paused = true)]
async fn a_wiped_node_that_bootstrapped_its_own_cluster_learns_of_it_from_its_peers() {
    let net = Net::default();
    let (machines, clusters) = voters::<Toy>(&net, 3).await;
    clusters[0].shutdown().await;
    let alone: Cluster<Toy> = machines[0].emptied().start(&[]).await;
    alone.ready(5_000).await.unwrap();
    eventually("it hears", || alone.health().estranged.is_some()).await;
    let why = alone.health().estranged.unwrap();
    assert!(
        why.contains("created its own cluster") && why.contains("emptied"),
        "{why}"
    );
    assert!(clusters[1].health().estranged.is_none());
}
