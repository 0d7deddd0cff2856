//! The identities of a peer call's sender and target, which are checked before the call is processed.

use featureops_proto::peer::Caller;
use prost::Message;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

use super::LEVEL;
use super::proof::PeerKey;
use crate::raft::Identity;

/// Name of the metadata that holds the caller.
pub const METADATA: &str = "featureops-peer-bin";

/// Writes the caller into a call's metadata.
pub fn write(caller: &Caller, metadata: &mut MetadataMap) {
    let mut value = MetadataValue::from_bytes(&caller.encode_to_vec());
    // Keep the proof out of logs.
    value.set_sensitive(true);
    metadata.insert_bin(METADATA, value);
}

/// The caller's claimed identity.
///
/// # Errors
/// The metadata is missing or malformed.
pub fn read(metadata: &MetadataMap) -> Result<Caller, Status> {
    let value = metadata
        .get_bin(METADATA)
        .and_then(|value| value.to_bytes().ok());
    let caller = value.and_then(|bytes| Caller::decode(bytes).ok());
    caller.ok_or_else(|| {
        Status::invalid_argument(format!(
            "the call has no `{METADATA}`: this port is for the nodes of a cluster; clients use the other one"
        ))
    })
}

/// What the call is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Raft calls: only between known members of one cluster.
    Raft,
    /// Calls forwarded to the leader: only within one cluster.
    Write,
    /// Also allowed before a node has joined a cluster.
    Join,
}

/// Checks the caller of a call to `own`, which holds `key`.
///
/// # Errors
/// The caller has another cluster, an older protocol, another target or no valid proof. The message gives the
/// cause and the fix.
pub fn check(
    metadata: &MetadataMap,
    identity: &Identity,
    purpose: Purpose,
    key: Option<&PeerKey>,
) -> Result<Caller, Status> {
    let caller = read(metadata)?;
    let refuse = |why: String| Err(Status::failed_precondition(why));
    if caller.level < LEVEL {
        return refuse(format!(
            "node {} uses peer protocol version {}, but node {} needs at least {LEVEL}: upgrade node {}",
            caller.node, caller.level, identity.node, caller.node
        ));
    }

    if caller.cluster != identity.cluster && caller.cluster != 0 && identity.cluster != 0 {
        return refuse(format!(
            "node {} at this address belongs to cluster {:016x}, the calling node {} to cluster {:016x}; \
             give the joining node an empty data folder",
            identity.node, identity.cluster, caller.node, caller.cluster
        ));
    }

    if caller.node == identity.node && caller.incarnation != identity.incarnation {
        return refuse(format!(
            "node id {} is in use at this address, under incarnation {:016x}: start the calling node, \
             {:016x}, with another id",
            identity.node, identity.incarnation, caller.incarnation
        ));
    }

    if caller.to_node != 0 && caller.to_node != identity.node {
        return refuse(format!(
            "expected node {} at this address but found node {}; correct the advertised address",
            caller.to_node, identity.node
        ));
    }

    if caller.to_incarnation != 0 && caller.to_incarnation != identity.incarnation {
        return refuse(format!(
            "node {} is a member under incarnation {:016x}, and this one is {:016x}: its data folder was \
             emptied, so it lost its votes and acknowledged writes; remove node {} from the cluster and \
             let it join again",
            identity.node, caller.to_incarnation, identity.incarnation, identity.node
        ));
    }

    let strangers = match purpose {
        // A node without a cluster accepts only calls addressed to its exact incarnation.
        Purpose::Raft => {
            caller.cluster == 0 || (identity.cluster == 0 && caller.to_incarnation == 0)
        }
        Purpose::Write => caller.cluster == 0 || identity.cluster == 0,
        Purpose::Join => false,
    };

    if strangers {
        return refuse(format!(
            "node {} and the calling node {} are not in the same cluster yet",
            identity.node, caller.node
        ));
    }

    if purpose != Purpose::Join
        && let Some(key) = key
        && !key.proves(&caller)
    {
        return refuse(unproven(&caller, identity));
    }

    Ok(caller)
}

/// The error message for a call without a valid proof.
fn unproven(caller: &Caller, identity: &Identity) -> String {
    let what = if caller.proof.is_empty() {
        "cannot authenticate as a member: it has no peer.key".to_owned()
    } else {
        format!("uses a different peer key than node {}", identity.node)
    };

    format!(
        "node {} {what}; copy peer.key (mode 0600) from a healthy member into the affected node's data \
         folder, or rejoin it with an empty folder",
        caller.node
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Identity = Identity {
        cluster: 7,
        node: 2,
        incarnation: 20,
        life: crate::storage::Life { number: 0, boot: 0 },
    };

    fn caller() -> Caller {
        Caller {
            cluster: 7,
            node: 1,
            incarnation: 10,
            level: LEVEL,
            to_node: 2,
            to_incarnation: 20,
            ..Caller::default()
        }
    }

    fn checked(caller: &Caller, identity: &Identity, purpose: Purpose) -> Result<Caller, String> {
        let mut metadata = MetadataMap::new();
        write(caller, &mut metadata);
        check(&metadata, identity, purpose, None).map_err(|status| status.message().to_owned())
    }

    #[test]
    fn a_wrong_cluster_level_or_target_is_rejected_with_a_fix() {
        assert_eq!(checked(&caller(), &OWN, Purpose::Raft), Ok(caller()));
        for (refused, part) in [
            (
                Caller {
                    level: LEVEL - 1,
                    ..caller()
                },
                "upgrade node 1",
            ),
            (
                Caller {
                    cluster: 8,
                    ..caller()
                },
                "give the joining node an empty data folder",
            ),
            (
                Caller {
                    node: 2,
                    incarnation: 21,
                    ..caller()
                },
                "with another id",
            ),
            (
                Caller {
                    to_node: 3,
                    ..caller()
                },
                "expected node 3",
            ),
            (
                Caller {
                    to_incarnation: 19,
                    ..caller()
                },
                "remove node 2",
            ),
        ] {
            for purpose in [Purpose::Raft, Purpose::Write, Purpose::Join] {
                let why = checked(&refused, &OWN, purpose).unwrap_err();
                assert!(why.contains(part), "{why}");
            }
        }

        let why = check(&MetadataMap::new(), &OWN, Purpose::Join, None).unwrap_err();
        assert!(why.message().contains("clients use the other one"));
    }

    #[test]
    fn a_node_without_a_cluster_accepts_only_calls_for_it_and_only_asks_to_join() {
        let none = Identity { cluster: 0, ..OWN };
        assert!(checked(&caller(), &none, Purpose::Raft).is_ok());
        assert!(
            checked(
                &Caller {
                    to_incarnation: 0,
                    ..caller()
                },
                &none,
                Purpose::Raft
            )
            .is_err()
        );

        assert!(checked(&caller(), &none, Purpose::Write).is_err());
        let stranger = Caller {
            cluster: 0,
            to_node: 0,
            to_incarnation: 0,
            ..caller()
        };

        assert!(checked(&stranger, &OWN, Purpose::Join).is_ok());
        assert!(checked(&stranger, &OWN, Purpose::Raft).is_err());
        assert!(checked(&stranger, &OWN, Purpose::Write).is_err());
    }

    #[test]
    fn a_node_with_a_key_requires_a_proof_except_for_joining() {
        let key = PeerKey::new([1; 32]);
        let other = PeerKey::new([2; 32]);
        let with = |key: &PeerKey, mut caller: Caller| {
            key.sign(&mut caller);
            caller
        };

        let checked = |caller: &Caller, identity: &Identity, purpose| {
            let mut metadata = MetadataMap::new();
            write(caller, &mut metadata);
            check(&metadata, identity, purpose, Some(&key))
                .map_err(|status| status.message().to_owned())
        };

        let caller = caller();
        let good = with(&key, caller.clone());
        for purpose in [Purpose::Raft, Purpose::Write] {
            assert_eq!(checked(&good, &OWN, purpose), Ok(good.clone()));
            for (refused, part) in [
                (caller.clone(), "cannot authenticate as a member"),
                (with(&other, caller.clone()), "a different peer key"),
                // Another node's proof, and one that was meant for another node.
                (
                    Caller {
                        node: 3,
                        ..good.clone()
                    },
                    "a different peer key",
                ),
                (
                    Caller {
                        to_node: 0,
                        to_incarnation: 0,
                        ..good.clone()
                    },
                    "a different peer key",
                ),
            ] {
                let why = checked(&refused, &OWN, purpose).unwrap_err();
                assert!(
                    why.contains(part) && (why.contains("peer.key") || part == "upgrade node 1"),
                    "{why}"
                );
            }
        }

        assert!(checked(&caller, &OWN, Purpose::Join).is_ok());

        // A node that has the key but no cluster yet does not let an unauthenticated caller add it to one.
        let none = Identity { cluster: 0, ..OWN };
        assert!(checked(&caller, &none, Purpose::Raft).is_err());
        assert!(checked(&good, &none, Purpose::Raft).is_ok());
    }
}
