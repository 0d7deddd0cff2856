//! The unit hash, a pseudonym for a targeting key.
//!
//! Targeting keys never enter the log. SipHash-2-4 under the cluster's 16-byte key maps each to 64 bits that
//! only a holder of the key can recompute. The key's id lets nodes compare keys without revealing them.
//!
//! The key never leaves the nodes. Providers and relays get a *client key* instead, which is derived from it one-way.
//! They know listed and linked users by their *client hash*: SHA-256 under that key, which every language has built in.

use std::fmt;
use std::hash::Hasher as _;

use featureops_values::UnitId;
use sha2::{Digest as _, Sha256};
use siphasher::sip::SipHasher24;
use siphasher::sip128::{Hasher128 as _, SipHasher24 as SipHasher24Wide};

/// The cluster's key for hashing units. Fixed for the life of an experiment.
#[derive(Clone, PartialEq, Eq)]
pub struct UnitKey {
    bytes: [u8; 16],
    is_client_key: bool,
}

impl UnitKey {
    /// Takes the 16 bytes.
    #[must_use]
    pub const fn new(bytes: [u8; 16]) -> Self {
        Self {
            bytes,
            is_client_key: false,
        }
    }

    /// The key that providers and relays may know.
    #[doc(hidden)]
    #[must_use]
    pub fn client_key(&self) -> Self {
        let mut hasher = SipHasher24Wide::new_with_key(&self.bytes);
        hasher.write(b"featureops client key");
        Self {
            bytes: hasher.finish128().as_bytes(),
            is_client_key: true,
        }
    }

    /// A client key that a node has sent.
    #[doc(hidden)]
    #[must_use]
    pub fn from_client_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            bytes: bytes.try_into().ok()?,
            is_client_key: true,
        })
    }

    /// The bytes of a client key. Empty for the cluster's key, which is secret.
    #[doc(hidden)]
    #[must_use]
    pub const fn client_bytes(&self) -> &[u8] {
        if self.is_client_key { &self.bytes } else { &[] }
    }

    /// Takes the content of a key file.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self::new)
    }

    /// The unit's hash, over the bytes of its text.
    #[must_use]
    pub fn hash(&self, id: UnitId<'_>) -> u64 {
        self.hash_bytes(id.as_str().as_bytes())
    }

    /// The hash of a number that must not be readable without the key, such as the fingerprint of an event.
    #[doc(hidden)]
    #[must_use]
    pub fn digest(&self, number: u64) -> u64 {
        self.hash_bytes(&number.to_le_bytes())
    }

    fn hash_bytes(&self, bytes: &[u8]) -> u64 {
        if self.is_client_key {
            let digest = Sha256::new_with_prefix(self.bytes)
                .chain_update(bytes)
                .finalize();
            return u64::from_le_bytes(digest.first_chunk().copied().unwrap_or_default());
        }

        let mut hasher = SipHasher24::new_with_key(&self.bytes);
        hasher.write(bytes);
        hasher.finish()
    }

    /// The hash of an attribute's value as a unit. It differs from that of a user with the same id.
    #[must_use]
    pub fn hash_attribute(&self, attribute: &str, id: UnitId<'_>) -> u64 {
        let mut hasher = SipHasher24::new_with_key(&self.bytes);
        // No text holds this byte.
        [attribute.as_bytes(), &[0xff], id.as_str().as_bytes()]
            .iter()
            .for_each(|part| hasher.write(part));
        hasher.finish()
    }

    /// The hash of the account that an event or a context names in this attribute. `None` unless the value is an id.
    #[doc(hidden)]
    #[must_use]
    pub fn hash_account(&self, attribute: &str, value: Option<&prost_types::Value>) -> Option<u64> {
        Some(self.hash_attribute(attribute, UnitId::of(value).ok()?))
    }

    /// The key's id, which is safe to show. It uses the 128-bit form of the hash, so it is not any unit's
    /// hash.
    #[must_use]
    pub fn id(&self) -> u64 {
        let mut hasher = SipHasher24Wide::new_with_key(&self.bytes);
        hasher.write(b"featureops unit key");
        hasher.finish128().h1
    }
}

impl fmt::Debug for UnitKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "UnitKey({:016x})", self.id())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(text: &str) -> UnitId<'_> {
        UnitId::of_text(text).unwrap()
    }

    /// The reference vectors of SipHash-2-4: key 00 01 .. 0f, messages 00 01 .. of each length.
    #[test]
    fn it_is_siphash_2_4() {
        let key = UnitKey::new(std::array::from_fn(|position| position as u8));
        let message: Vec<u8> = (0..15).collect();
        for (length, hash) in [
            (0, 0x726f_db47_dd0e_0e31),
            (1, 0x74f8_39c5_93dc_67fd),
            (8, 0x93f5_f579_9a93_2462),
            (15, 0xa129_ca61_49be_45e5),
        ] {
            assert_eq!(key.hash_bytes(&message[..length]), hash, "{length}");
        }
    }

    /// Stored hashes must never change. An implementation of SipHash-2-4 in Python gave these.
    #[test]
    fn every_spelling_of_an_id_keeps_its_hash() {
        let key = UnitKey::new([9; 16]);
        let number = prost_types::Value::from(1001.0);
        let json = serde_json::json!(1001);
        for spelled in [
            UnitId::of_text("1001"),
            UnitId::of(Some(&number)),
            UnitId::of_json(&json),
            UnitId::of_cell("1001.0"),
        ] {
            assert_eq!(key.hash(spelled.unwrap()), 0xe256_8610_5b6d_01a5);
            assert_eq!(
                key.hash_attribute("org", spelled.unwrap()),
                0x08e1_6991_d86b_9aec
            );
        }

        assert_eq!(key.hash(id(" Zoë ")), 0xe6af_79f1_2063_49f6);
        assert_eq!(key.digest(1001), 0xb542_9dcc_904b_42e9);
    }

    /// Clients can choose unit keys, but cannot target a shard (the hash's top byte) without the cluster's
    /// secret key.
    #[test]
    fn keys_chosen_for_one_shard_are_spread_by_another_key() {
        let shard = |key: &UnitKey, unit: u64| key.hash(id(&unit.to_string())) >> 56;
        let guessed = UnitKey::new([1; 16]);
        let real = UnitKey::new([2; 16]);
        let chosen: Vec<u64> = (0..300_000)
            .filter(|unit| shard(&guessed, *unit) == 171)
            .collect();
        assert!(chosen.len() > 1_000, "{}", chosen.len());
        let mut shards = [0_u32; 256];
        for unit in &chosen {
            shards[shard(&real, *unit) as usize] += 1;
        }
        // About 4.6 each, as of any keys.
        let fullest = shards.iter().max().unwrap();
        let empty = shards.iter().filter(|units| **units == 0).count();
        assert!(
            *fullest < 20 && empty < 20,
            "{fullest} in one shard, {empty} without any"
        );
    }

    #[test]
    fn a_client_key_hashes_as_the_providers_do_and_is_not_the_unit_key() {
        let key = UnitKey::new([1; 16]);
        assert!(key.client_bytes().is_empty());
        assert_ne!(key.client_key().client_bytes(), [1; 16]);

        // Python: int.from_bytes(hashlib.sha256(bytes([7] * 16) + b"ada").digest()[:8], "little")
        let received = UnitKey::from_client_bytes(&[7; 16]).unwrap();
        assert_eq!(received.hash(id("ada")), 7_656_680_871_472_582_055);
    }

    #[test]
    fn ids_distinguish_keys_without_revealing_them() {
        let one = UnitKey::new([1; 16]);
        let other = UnitKey::new([2; 16]);
        assert_ne!(one.id(), other.id());
        assert_ne!(one.id(), one.hash(id("featureops unit key")));
        assert_eq!(format!("{one:?}"), format!("UnitKey({:016x})", one.id()));
        assert_eq!(UnitKey::from_bytes(&[1; 16]), Some(one));
        assert_eq!(UnitKey::from_bytes(&[1; 15]), None);
    }
}
