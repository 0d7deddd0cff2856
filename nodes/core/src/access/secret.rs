//! A token's format: `fo_`, a public key id of 16 hex digits, `_`, and a 256-bit secret.
//!
//! The cluster stores the SHA-256 of the whole text. Unlike a password, it needs no salt or stretching,
//! because 2^256 secrets cannot be brute-forced.

use std::io;

use featureops_cluster::environment::Entropy;
use featureops_state::{KEY_ID_DIGITS, SECRET_HASH_BYTES};
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

/// The prefix of every token, which lets secret scanners find leaks.
pub const PREFIX: &str = "fo_";
/// Random bytes of a secret.
const SECRET_BYTES: usize = 32;

/// A new secret. It has no `Debug`, and is shown only once, to its requester.
pub struct Made {
    /// The whole text.
    pub text: String,
    /// Its public part.
    pub key_id: String,
    /// The hash of the whole text.
    pub hash: Vec<u8>,
}

/// Generates a secret.
///
/// # Errors
/// No secure randomness is available.
pub fn make(entropy: &dyn Entropy) -> io::Result<Made> {
    let mut bytes = [0; KEY_ID_DIGITS / 2 + SECRET_BYTES];
    entropy.fill_secret(&mut bytes)?;
    let (public, secret) = bytes.split_at(KEY_ID_DIGITS / 2);
    let key_id = hex::encode(public);
    let text = format!("{PREFIX}{key_id}_{}", hex::encode(secret));
    let hash = hash(&text).to_vec();
    Ok(Made { text, key_id, hash })
}

/// A token's key id and hash; `None` if it is malformed.
#[must_use]
pub fn read(text: &str) -> Option<(&str, [u8; SECRET_HASH_BYTES])> {
    let (key_id, secret) = text.strip_prefix(PREFIX)?.split_once('_')?;
    let is_hex = |part: &str, digits: usize| {
        part.len() == digits
            && part
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    (is_hex(key_id, KEY_ID_DIGITS) && is_hex(secret, 2 * SECRET_BYTES))
        .then(|| (key_id, hash(text)))
}

/// Generates the secret of an invitation's link. Its prefix differs, so that it is never taken for a token.
///
/// # Errors
/// No secure randomness is available.
pub fn make_invitation(entropy: &dyn Entropy) -> io::Result<String> {
    let mut bytes = [0; SECRET_BYTES];
    entropy.fill_secret(&mut bytes)?;
    Ok(format!("foi_{}", hex::encode(bytes)))
}

/// What the cluster stores of a secret.
#[must_use]
pub fn hash(text: &str) -> [u8; SECRET_HASH_BYTES] {
    Sha256::digest(text.as_bytes()).into()
}

/// What a page puts in the address of its event stream: the token's key id and a proof that only its holder is told.
pub(super) fn ticket(key_id: &str, secret_hash: &[u8]) -> String {
    let proof = Sha256::new_with_prefix("event stream ticket")
        .chain_update(secret_hash)
        .finalize();
    format!("{key_id}.{}", hex::encode(proof))
}

/// Compares two hashes in constant time.
#[must_use]
pub fn same(kept: &[u8], shown: &[u8]) -> bool {
    kept.ct_eq(shown).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Counting(std::sync::atomic::AtomicU8);

    impl Entropy for Counting {
        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill_with(|| self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed));
        }
    }

    #[test]
    fn generated_tokens_parse_and_malformed_ones_do_not() {
        let entropy = Counting(0.into());
        let one = make(&entropy).unwrap();
        let two = make(&entropy).unwrap();
        assert_ne!(one.text, two.text);
        let (key_id, hash) = read(&one.text).unwrap();
        assert_eq!(
            (key_id, hash.len()),
            (one.key_id.as_str(), SECRET_HASH_BYTES)
        );

        assert!(same(&one.hash, &hash) && !same(&two.hash, &hash) && !same(&[], &hash));
        for other in [
            "",
            "fo_",
            "fo__",
            &one.text[1..],
            &format!("{}0", one.text),
            &one.text.to_uppercase(),
        ] {
            assert!(read(other).is_none(), "{other}");
        }
    }
}
