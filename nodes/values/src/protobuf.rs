//! Repairs the text of an encoded Protobuf message.
//!
//! Protobuf's strings must be UTF-8, and a decoder refuses the whole message for one that is not. Senders produce such strings
//! when they cut a text at a byte limit. Repair a message only after its decoder has refused it.

use std::borrow::Cow;

use prost::encoding::{
    DecodeContext, WireType, decode_key, decode_varint, encode_key, encode_varint, skip_field,
};

/// prost rejects deeper messages.
const DEPTH_MAX: usize = 100;

/// What a field of a message holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Field<L> {
    /// A string.
    Text,
    /// A message with this layout. A map's entry is one too.
    Message(L),
    /// Numbers, bytes or an unknown field, which are copied as they are.
    Other,
}

/// Tells where a type of message has its strings, which its encoding does not say.
pub trait Layout: Copy {
    /// What the field with this number holds.
    fn field(self, number: u32) -> Field<Self>;
}

/// The message with U+FFFD in place of each sequence in its strings that is not UTF-8. It may be three times as long.
///
/// `None` if the message is malformed, has more than 100 levels, or has nothing to repair.
#[must_use]
pub fn repaired(message: &[u8], layout: impl Layout) -> Option<Vec<u8>> {
    match repair_message(message, layout, 0)? {
        Cow::Owned(repaired) => Some(repaired),
        Cow::Borrowed(_) => None,
    }
}

/// Borrows a message that needs no repair. `None` if it is malformed or too deep.
fn repair_message(message: &[u8], layout: impl Layout, depth: usize) -> Option<Cow<'_, [u8]>> {
    if depth > DEPTH_MAX {
        return None;
    }

    let mut repaired = Vec::new();
    let mut uncopied = message;
    let mut rest = message;
    while !rest.is_empty() {
        let from_key = rest;
        let (number, wire_type) = decode_key(&mut rest).ok()?;
        if wire_type != WireType::LengthDelimited {
            skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
            continue;
        }

        let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
        let value = rest.split_off(..length)?;
        let new_value = match layout.field(number) {
            Field::Text => repair_text(value),
            Field::Message(inner) => repair_message(value, inner, depth + 1)?,
            Field::Other => continue,
        };

        if let Cow::Owned(new_value) = new_value {
            repaired.extend_from_slice(uncopied.get(..uncopied.len() - from_key.len())?);
            encode_key(number, wire_type, &mut repaired);
            encode_varint(new_value.len() as u64, &mut repaired);
            repaired.extend_from_slice(&new_value);
            uncopied = rest;
        }
    }

    if repaired.is_empty() {
        return Some(Cow::Borrowed(message));
    }
    repaired.extend_from_slice(uncopied);
    Some(Cow::Owned(repaired))
}

fn repair_text(text: &[u8]) -> Cow<'_, [u8]> {
    match String::from_utf8_lossy(text) {
        Cow::Borrowed(_) => Cow::Borrowed(text),
        Cow::Owned(repaired) => Cow::Owned(repaired.into_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Field 1 is a string, and field 2 is another tree.
    #[derive(Clone, Copy)]
    struct Tree;

    impl Layout for Tree {
        fn field(self, number: u32) -> Field<Self> {
            match number {
                1 => Field::Text,
                2 => Field::Message(Self),
                _ => Field::Other,
            }
        }
    }

    fn field(number: u32, value: &[u8]) -> Vec<u8> {
        let mut encoded = Vec::new();
        prost::encoding::bytes::encode(number, &value.to_vec(), &mut encoded);
        encoded
    }

    #[test]
    fn only_strings_change_and_the_lengths_around_them_follow() {
        let number = vec![0x20, 0xff, 0x01];
        let tree = |text: &[u8]| {
            let branch = [field(1, b"before"), field(1, text), number.clone()].concat();
            [field(3, b"\xff"), field(2, &branch), field(1, text)].concat()
        };

        // The repaired text needs a second byte for its length.
        let broken = tree(&[0xff; 50]);
        let expected = tree("\u{fffd}".repeat(50).as_bytes());
        assert_eq!(repaired(&expected, Tree), None);
        assert_eq!(repaired(&broken, Tree), Some(expected));
    }

    #[test]
    fn a_message_that_is_cut_short_or_too_deep_is_not_repaired() {
        let broken = field(1, b"cut \xf0\x9f");
        assert_eq!(repaired(&[&broken[..], &[0x0a, 5]].concat(), Tree), None);

        let nested = |depth| (0..depth).fold(broken.clone(), |inner, _| field(2, &inner));
        assert!(repaired(&nested(DEPTH_MAX), Tree).is_some());
        assert_eq!(repaired(&nested(DEPTH_MAX + 1), Tree), None);
    }
}
