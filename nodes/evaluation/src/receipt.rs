//! A receipt: a 32-character proof of an assignment, which a caller can send back.
//!
//! ```text
//!   body, 16 bytes, most significant bit first                                              tag, 8 bytes
//!   version 4 | key id 4 | experiment 32 | arm 5 | generation 5 | minute 21 | propensity 14 | position 43 | SipHash-2-4
//! ```
//!
//! A returned receipt selects a variant, so it is authenticated. The tag covers the body and the unit, but
//! the unit is not in the body. A receipt thus reveals nothing about its holder and is valid for no other
//! unit. Its text is URL-safe base64: 24 bytes are exactly 32 characters, so the encoding is unique and has
//! no padding.

use std::fmt;
use std::hash::Hasher as _;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use siphasher::sip::SipHasher24;

use crate::minute::MINUTE_BITS;

const VERSION: u8 = 1;
const BODY_BYTES: usize = 16;
const BYTES: usize = 24;
const CHARACTERS: usize = 32;

/// Widths after version and key id, in order.
const EXPERIMENT_BITS: u32 = 32;
const ARM_BITS: u32 = 5;
const GENERATION_BITS: u32 = 5;
const PROPENSITY_BITS: u32 = 14;
const POSITION_BITS: u32 = 43;

/// A key that receipts are sealed with. Replicated; two are live at a time.
#[derive(Clone, PartialEq, Eq)]
pub struct Key {
    id: u8,
    bytes: [u8; 16],
    /// Receipts from a later position are rejected, because another cluster may sign with this key too.
    until: u64,
}

impl Key {
    /// A key with an id from 0 to 15.
    #[must_use]
    pub const fn new(id: u8, bytes: [u8; 16]) -> Option<Self> {
        if id < 16 {
            Some(Self {
                id,
                bytes,
                until: u64::MAX,
            })
        } else {
            None
        }
    }

    /// A key as the log carries it.
    #[must_use]
    pub fn from_bytes(id: u32, bytes: &[u8]) -> Option<Self> {
        Self::new(u8::try_from(id).ok()?, bytes.try_into().ok()?)
    }

    /// Limits the key to receipts issued up to a position.
    #[must_use]
    pub const fn until(self, position: u64) -> Self {
        Self {
            until: position,
            ..self
        }
    }

    /// The id, 0 to 15.
    #[must_use]
    pub const fn id(&self) -> u8 {
        self.id
    }

    fn tag(&self, body: &[u8; BODY_BYTES], unit: &[u8]) -> u64 {
        let mut hasher = SipHasher24::new_with_key(&self.bytes);
        // The body has a fixed length, so body and unit cannot be cut differently.
        hasher.write(body);
        hasher.write(unit);
        hasher.finish()
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id)
    }
}

/// A receipt's contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
    /// The experiment's number in the cluster.
    pub experiment: u32,
    /// The arm's index, 0 to 31.
    pub arm: u8,
    /// The generation it was given in, 1 to 32.
    pub generation: u32,
    /// When it was given: [`crate::minute::of_unix_ms`].
    pub minute: u32,
    /// The arm's share of traffic when it was given, 0 to 10,000.
    pub propensity_basis_points: u32,
    /// The position of the state it was given from.
    pub position: u64,
}

/// A receipt that verified for a unit. Made only by [`Receipt::open`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VerifiedReceipt(Receipt);

impl VerifiedReceipt {
    /// Its contents.
    #[must_use]
    pub const fn fields(&self) -> &Receipt {
        &self.0
    }
}

/// Why a receipt was not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReceiptError {
    /// Not 32 URL-safe base64 characters of a version that is known.
    #[error("receipt is not 32 characters of url-safe base64 in a known version")]
    Form,
    /// Sealed with a key that is not live any more, or never was.
    #[error("receipt was signed with a key that is no longer active")]
    UnknownKey,
    /// Changed, or given to another unit.
    #[error("receipt was changed or belongs to another user")]
    BadTag,
    /// Issued by the cluster that this one was restored from, after the backup's position.
    #[error("receipt was issued by the original cluster after the restored backup was taken")]
    OtherCluster,
    /// The context has no unit that it could be verified for.
    #[error("receipt cannot be verified without a targetingKey")]
    NoUnit,
}

/// A sealed receipt's 32 characters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct SealedReceipt([u8; CHARACTERS]);

impl SealedReceipt {
    /// The characters.
    #[must_use]
    pub fn as_str(&self) -> &str {
        // Always ASCII; an empty receipt would only mean that none is sent.
        std::str::from_utf8(&self.0).unwrap_or_default()
    }

    /// The characters as bytes.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; CHARACTERS] {
        &self.0
    }
}

impl fmt::Debug for SealedReceipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Display for SealedReceipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Receipt {
    /// Seals the receipt for a unit, without allocating.
    ///
    /// Returns `None` if a field does not fit its width, rather than an incorrect receipt.
    #[must_use]
    pub fn seal(&self, key: &Key, unit: &[u8]) -> Option<SealedReceipt> {
        let body = self.body(key)?;
        let mut bytes = [0; BYTES];
        let (front, back) = bytes.split_at_mut(BODY_BYTES);
        front.copy_from_slice(&body);
        back.copy_from_slice(&key.tag(&body, unit).to_be_bytes());
        encode(&bytes).map(SealedReceipt)
    }

    /// Opens a receipt that was sealed for `unit` with one of `keys`. Takes any bytes.
    ///
    /// # Errors
    /// When the text has another form, its key is not among `keys`, or the tag is not that of body and unit.
    pub fn open(text: &[u8], unit: &[u8], keys: &[Key]) -> Result<VerifiedReceipt, ReceiptError> {
        let bytes = decode(text).ok_or(ReceiptError::Form)?;
        let (body, tag) = bytes
            .split_first_chunk::<BODY_BYTES>()
            .ok_or(ReceiptError::Form)?;
        let tag: &[u8; 8] = tag.try_into().map_err(|_| ReceiptError::Form)?;
        let (version, id, receipt) = Self::of_body(*body).ok_or(ReceiptError::Form)?;
        if version != VERSION {
            return Err(ReceiptError::Form);
        }
        let key = keys
            .iter()
            .find(|key| key.id == id)
            .ok_or(ReceiptError::UnknownKey)?;

        // A single word comparison takes constant time.
        if key.tag(body, unit) ^ u64::from_be_bytes(*tag) != 0 {
            return Err(ReceiptError::BadTag);
        }
        if receipt.position > key.until {
            return Err(ReceiptError::OtherCluster);
        }
        Ok(VerifiedReceipt(receipt))
    }

    /// What a receipt says, without checking who it was issued to or by. Use it for diagnostics only.
    #[must_use]
    pub fn unverified(text: &[u8]) -> Option<Self> {
        let (version, _, receipt) = Self::of_body(*decode(text)?.first_chunk::<BODY_BYTES>()?)?;
        (version == VERSION).then_some(receipt)
    }

    fn body(&self, key: &Key) -> Option<[u8; BODY_BYTES]> {
        let mut bits = u128::from(VERSION << 4 | key.id);
        for (value, width) in [
            (u64::from(self.experiment), EXPERIMENT_BITS),
            (u64::from(self.arm), ARM_BITS),
            // Counted from 1, so that 32 generations fit 5 bits.
            (u64::from(self.generation.checked_sub(1)?), GENERATION_BITS),
            (u64::from(self.minute), MINUTE_BITS),
            (u64::from(self.propensity_basis_points), PROPENSITY_BITS),
            (self.position, POSITION_BITS),
        ] {
            if value >> width != 0 {
                return None;
            }
            bits = bits << width | u128::from(value);
        }
        Some(bits.to_be_bytes())
    }

    fn of_body(body: [u8; BODY_BYTES]) -> Option<(u8, u8, Self)> {
        let mut bits = u128::from_be_bytes(body);
        let mut take = |width: u32| {
            let value = (bits & ((1 << width) - 1)) as u64;
            bits >>= width;
            value
        };

        let position = take(POSITION_BITS);
        let propensity_basis_points = u32::try_from(take(PROPENSITY_BITS)).ok()?;
        let minute = u32::try_from(take(MINUTE_BITS)).ok()?;
        let generation = u32::try_from(take(GENERATION_BITS)).ok()? + 1;
        let arm = u8::try_from(take(ARM_BITS)).ok()?;
        let experiment = u32::try_from(take(EXPERIMENT_BITS)).ok()?;
        let id = u8::try_from(take(4)).ok()?;
        let version = u8::try_from(take(4)).ok()?;
        Some((
            version,
            id,
            Self {
                experiment,
                arm,
                generation,
                minute,
                propensity_basis_points,
                position,
            },
        ))
    }
}

fn encode(bytes: &[u8; BYTES]) -> Option<[u8; CHARACTERS]> {
    let mut text = [0; CHARACTERS];
    URL_SAFE_NO_PAD.encode_slice(bytes, &mut text).ok()?;
    Some(text)
}

fn decode(text: &[u8]) -> Option<[u8; BYTES]> {
    let text: &[u8; CHARACTERS] = text.try_into().ok()?;
    let mut bytes = [0; BYTES];
    URL_SAFE_NO_PAD.decode_slice(text, &mut bytes).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A later release may reinterpret the bits, so another version is rejected even with a valid tag.
    #[test]
    fn another_version_is_not_read() {
        let key = Key::new(2, [7; 16]).unwrap();
        let receipt = Receipt {
            experiment: 1,
            arm: 1,
            generation: 1,
            minute: 1,
            propensity_basis_points: 1,
            position: 1,
        };

        for version in 0..16u8 {
            let mut body = receipt.body(&key).unwrap();
            body[0] = version << 4 | key.id;
            let mut bytes = [0; BYTES];
            bytes[..BODY_BYTES].copy_from_slice(&body);
            bytes[BODY_BYTES..].copy_from_slice(&key.tag(&body, b"ada").to_be_bytes());
            let opened =
                Receipt::open(&encode(&bytes).unwrap(), b"ada", std::slice::from_ref(&key));
            assert_eq!(opened.is_ok(), version == VERSION, "{version}");
        }
    }
}
