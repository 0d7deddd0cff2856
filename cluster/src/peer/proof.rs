//! Authenticates peer calls with a message authentication code under a key that only members have.
//!
//! ```text
//!   bootstrap ──> key (32 bytes, stored next to the unit key) ──sent to──> each admitted node
//!   every call except Hello and join requests: Caller { cluster, node, incarnation, level, target, proof }
//! ```
//!
//! A second code covers the starts of both folders ([`crate::membership::belonging`]). Releases that do not
//! know about starts check only the first.
//!
//! The code is HMAC-SHA-256 (RFC 2104) over the caller's other fields, so a proof is valid for only one
//! sender and one target. It has no nonce: an eavesdropper can replay it to the same node, which only TLS
//! prevents. It never enters the log.
//!
//! A node without a key requires no proofs. That covers clusters that predate keys, and nodes that have not
//! been admitted yet.

use std::sync::Arc;
use std::{fmt, io};

use featureops_proto::peer::Caller;
use parking_lot::RwLock;
use ring::hmac;

use crate::environment::{Entropy, Environment};

/// Bytes of a peer key.
pub const PEER_KEY_BYTES: usize = 32;
/// Domain separation, in case the key is used elsewhere by mistake.
const PROOF_OF: &[u8] = b"featureops peer proof 1";
const LIVES_OF: &[u8] = b"featureops peer lives 1";
const ID_OF: &[u8] = b"featureops peer key id 1";

/// The key that authenticates members. Its `Debug` output does not reveal it.
#[derive(Clone, PartialEq, Eq)]
pub struct PeerKey([u8; PEER_KEY_BYTES]);

impl fmt::Debug for PeerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerKey({:016x})", self.id())
    }
}

impl PeerKey {
    /// The key of these bytes.
    #[must_use]
    pub const fn new(bytes: [u8; PEER_KEY_BYTES]) -> Self {
        Self(bytes)
    }

    /// Generates a key.
    ///
    /// # Errors
    /// No secure randomness is available.
    pub fn draw(entropy: &dyn Entropy) -> io::Result<Self> {
        let mut bytes = [0; PEER_KEY_BYTES];
        entropy.fill_secret(&mut bytes)?;
        Ok(Self(bytes))
    }

    /// Its bytes, for storage.
    #[must_use]
    pub const fn bytes(&self) -> &[u8; PEER_KEY_BYTES] {
        &self.0
    }

    fn hmac(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &self.0)
    }

    /// A nonzero id that reveals nothing about the key.
    #[must_use]
    pub fn id(&self) -> u64 {
        let tag = hmac::sign(&self.hmac(), ID_OF);
        let first = tag.as_ref().first_chunk::<8>().copied().unwrap_or_default();
        u64::from_be_bytes(first).max(1)
    }

    /// Writes both proofs of a caller.
    pub fn sign(&self, caller: &mut Caller) {
        caller.proof = hmac::sign(&self.hmac(), &proven(caller)).as_ref().to_vec();
        caller.life_proof = hmac::sign(&self.hmac(), &lives(caller)).as_ref().to_vec();
    }

    /// Verifies a caller's proofs in constant time.
    #[must_use]
    pub fn proves(&self, caller: &Caller) -> bool {
        let key = self.hmac();
        hmac::verify(&key, &proven(caller), &caller.proof).is_ok()
            && hmac::verify(&key, &lives(caller), &caller.life_proof).is_ok()
    }
}

/// The input of the second code: the caller and the starts of both folders.
fn lives(caller: &Caller) -> Vec<u8> {
    let mut bytes = LIVES_OF.to_vec();
    bytes.extend(proven(caller));
    for life in [&caller.life, &caller.to_life] {
        let life = life.unwrap_or_default();
        bytes.extend_from_slice(&life.number.to_be_bytes());
        bytes.extend_from_slice(&life.boot.to_be_bytes());
    }
    bytes
}

/// The input of the first code: every preceding field, at a fixed offset.
fn proven(caller: &Caller) -> Vec<u8> {
    let Caller {
        cluster,
        node,
        incarnation,
        level,
        to_node,
        to_incarnation,
        ..
    } = caller;

    let mut bytes = PROOF_OF.to_vec();
    for field in [
        *cluster,
        *node,
        *incarnation,
        u64::from(*level),
        *to_node,
        *to_incarnation,
    ] {
        bytes.extend_from_slice(&field.to_be_bytes());
    }

    bytes
}

/// Storage for the peer key: a file in production, a simulated disk in tests.
pub trait PeerKeyStore: Send + Sync + 'static {
    /// The stored key, if any.
    ///
    /// # Errors
    /// It is unreadable, malformed, or accessible to other users of the machine.
    fn read_peer_key(&self) -> io::Result<Option<PeerKey>>;

    /// Stores a key durably, replacing any existing one.
    ///
    /// # Errors
    /// The write failed, and the previous key is intact.
    fn keep_peer_key(&self, key: &PeerKey) -> io::Result<()>;
}

/// A store as an option of a node.
#[derive(Clone)]
pub struct PeerKeys(pub Arc<dyn PeerKeyStore>);

impl fmt::Debug for PeerKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerKeys")
    }
}

/// The key currently in use. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Keyring {
    store: Option<PeerKeys>,
    held: Arc<RwLock<Option<PeerKey>>>,
}

impl Keyring {
    /// Loads the key from the store.
    pub(crate) fn open(store: Option<PeerKeys>) -> io::Result<Self> {
        let held = store
            .as_ref()
            .map(|store| store.0.read_peer_key())
            .transpose()?
            .flatten();
        Ok(Self {
            store,
            held: Arc::new(RwLock::new(held)),
        })
    }

    /// Whether a key can be kept here at all.
    pub(crate) const fn has_store(&self) -> bool {
        self.store.is_some()
    }

    pub(crate) fn key(&self) -> Option<PeerKey> {
        self.held.read().clone()
    }

    /// Stores a key and starts using it.
    pub(crate) async fn keep(&self, environment: &Environment, key: PeerKey) -> io::Result<()> {
        let Some(PeerKeys(store)) = self.store.clone() else {
            return Err(io::Error::other("this node has no peer key store"));
        };
        let held = Arc::clone(&self.held);
        let kept = environment.run(move || {
            store.keep_peer_key(&key)?;
            *held.write() = Some(key);
            Ok(())
        });
        kept.await
            .unwrap_or_else(|| Err(io::Error::other("the peer key store stopped")))
    }

    /// Creates a key if there is none, when bootstrapping a cluster.
    pub(crate) async fn make(&self, environment: &Environment) -> io::Result<()> {
        if !self.has_store() || self.key().is_some() {
            return Ok(());
        }
        let key = PeerKey::draw(environment.entropy.as_ref())?;
        self.keep(environment, key).await
    }

    /// Loads a key that an operator has added to the store.
    pub(crate) async fn look(&self, environment: &Environment) {
        let Some(PeerKeys(store)) = self.store.clone() else {
            return;
        };
        match environment.run(move || store.read_peer_key()).await {
            Some(Ok(Some(key))) => {
                let mut held = self.held.write();
                if held.is_none() {
                    tracing::info!("loaded a new peer key");
                    *held = Some(key);
                }
            }
            Some(Err(error)) => tracing::warn!(error = %error, "the peer key cannot be read"),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller() -> Caller {
        Caller {
            cluster: 7,
            node: 1,
            incarnation: 10,
            level: crate::peer::LEVEL,
            to_node: 2,
            to_incarnation: 20,
            ..Caller::default()
        }
    }

    #[test]
    fn a_proof_is_bound_to_one_caller_target_and_key() {
        let key = PeerKey::new([3; PEER_KEY_BYTES]);
        let mut good = caller();
        key.sign(&mut good);
        assert!(key.proves(&good) && good.proof.len() == 32);
        assert!(!PeerKey::new([4; PEER_KEY_BYTES]).proves(&good));
        for other in [
            Caller {
                cluster: 8,
                ..good.clone()
            },
            Caller {
                node: 3,
                ..good.clone()
            },
            Caller {
                incarnation: 11,
                ..good.clone()
            },
            Caller {
                level: 1,
                ..good.clone()
            },
            Caller {
                to_node: 3,
                ..good.clone()
            },
            Caller {
                to_incarnation: 21,
                ..good.clone()
            },
            Caller {
                proof: good.proof.iter().take(31).copied().collect(),
                ..good.clone()
            },
            Caller {
                proof: Vec::new(),
                ..good.clone()
            },
        ] {
            assert!(!key.proves(&other), "{other:?}");
        }
    }

    #[test]
    fn folder_starts_are_authenticated() {
        use featureops_proto::peer::Life;
        let key = PeerKey::new([3; PEER_KEY_BYTES]);
        let life = |number| Some(Life { number, boot: 9 });
        let mut good = Caller {
            life: life(4),
            to_life: life(5),
            ..caller()
        };

        key.sign(&mut good);
        assert!(key.proves(&good));
        for other in [
            Caller {
                life: life(5),
                ..good.clone()
            },
            Caller {
                to_life: life(6),
                ..good.clone()
            },
            Caller {
                life: None,
                to_life: None,
                life_proof: Vec::new(),
                ..good.clone()
            },
            Caller {
                level: 2,
                ..good.clone()
            },
        ] {
            assert!(!key.proves(&other), "{other:?}");
        }
    }

    #[test]
    fn a_key_is_printed_only_as_its_id() {
        let key = PeerKey::new([3; PEER_KEY_BYTES]);
        assert_eq!(format!("{key:?}"), format!("PeerKey({:016x})", key.id()));
        assert_ne!(key.id(), PeerKey::new([4; PEER_KEY_BYTES]).id());
    }

    /// RFC 4231, test case 1.
    #[test]
    fn the_code_is_hmac_sha_256() {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &[0x0b; 20]), b"Hi There");
        assert!(
            tag.as_ref()
                .starts_with(&[0xb0, 0x34, 0x4c, 0x61, 0xd8, 0xdb, 0x38, 0x53])
        );
    }
}
