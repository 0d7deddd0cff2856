//! Repairs the text of an encoded Protobuf message.
//!
//! Protobuf's strings must be UTF-8, and a decoder refuses the whole message for one that is not. Senders produce such strings
//! when they cut a text at a byte limit. Repair a message only after its decoder has refused it.

use std::borrow::Cow;

use prost::encoding::{
    DecodeContext, WireType, decode_key, decode_varint, encode_key, encode_varint,
    encoded_len_varint, skip_field,
};

/// prost rejects deeper messages.
const DEPTH_MAX: usize = 100;
/// One broken byte becomes the three bytes of U+FFFD.
const GROWTH_MAX: u64 = 3;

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
    let mut repair = Repair::default();
    repair.add_fields(message, layout, 0)?;
    repair.has_replaced.then_some(repair.written)
}

/// A copy of a message, which writes each byte once however deep it lies.
#[derive(Default)]
struct Repair {
    written: Vec<u8>,
    has_replaced: bool,
}

impl Repair {
    /// `None` if the message is malformed or too deep.
    fn add_fields(&mut self, mut rest: &[u8], layout: impl Layout, depth: usize) -> Option<()> {
        if depth > DEPTH_MAX {
            return None;
        }

        while !rest.is_empty() {
            let from_key = rest;
            let (number, wire_type) = decode_key(&mut rest).ok()?;
            let from_value = rest;
            skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
            let mut value = from_value.get(..from_value.len() - rest.len())?;

            match (wire_type, layout.field(number)) {
                (WireType::LengthDelimited, Field::Text) => {
                    decode_varint(&mut value).ok()?;
                    self.add_text(number, value);
                }
                (WireType::LengthDelimited, Field::Message(inner)) => {
                    decode_varint(&mut value).ok()?;
                    self.add_message(number, value, inner, depth + 1)?;
                }
                _ => {
                    let field = from_key.get(..from_key.len() - rest.len())?;
                    self.written.extend_from_slice(field);
                }
            }
        }
        Some(())
    }

    fn add_text(&mut self, number: u32, bytes: &[u8]) {
        let text = String::from_utf8_lossy(bytes);
        self.has_replaced |= matches!(text, Cow::Owned(_));

        encode_key(number, WireType::LengthDelimited, &mut self.written);
        encode_varint(text.len() as u64, &mut self.written);
        self.written.extend_from_slice(text.as_bytes());
    }

    /// The length precedes the fields, but is known only after them. It gets room for the longest result, since a varint may be padded.
    fn add_message(
        &mut self,
        number: u32,
        message: &[u8],
        layout: impl Layout,
        depth: usize,
    ) -> Option<()> {
        encode_key(number, WireType::LengthDelimited, &mut self.written);
        let length_at = self.written.len();
        let fields_at = length_at + encoded_len_varint(GROWTH_MAX * message.len() as u64);
        self.written.resize(fields_at, 0);
        self.add_fields(message, layout, depth)?;

        let mut length = self.written.len() - fields_at;
        let room = self.written.get_mut(length_at..fields_at)?;
        let (last, others) = room.split_last_mut()?;
        for byte in others {
            *byte = (length as u8) | 0x80;
            length >>= 7;
        }
        *last = length as u8;
        Some(())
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
    fn a_decoder_reads_the_padded_length_of_a_repaired_message() {
        // The branch has room to triple, and grows by two bytes.
        let text = [&[b'a'; 60][..], b"\xff"].concat();
        let tree = repaired(&field(2, &field(1, &text)), Tree).unwrap();

        let mut branch = &tree[1..];
        assert_eq!(decode_varint(&mut branch).unwrap(), 65);
        assert_eq!(branch, field(1, String::from_utf8_lossy(&text).as_bytes()));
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
