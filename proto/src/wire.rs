//! prost as the generated messages see it, with one difference: the codecs of nested messages are never inlined.
//!
//! An optimized crate compiles its own copy of each generic function that it uses, unless that function is never inlined.
//! With these, it takes the copy of a crate that it depends on.

pub(crate) use prost::{
    DecodeError, Enumeration, Message, Name, Oneof, UnknownEnumValue, alloc, bytes,
};

pub(crate) mod encoding {
    pub(crate) use prost::encoding::*;

    pub(crate) mod message {
        use prost::bytes::{Buf, BufMut};
        use prost::encoding::{DecodeContext, WireType, message};
        use prost::{DecodeError, Message};

        #[inline(never)]
        pub(crate) fn encode(tag: u32, value: &impl Message, buffer: &mut impl BufMut) {
            message::encode(tag, value, buffer);
        }

        #[inline(never)]
        pub(crate) fn encoded_len(tag: u32, value: &impl Message) -> usize {
            message::encoded_len(tag, value)
        }

        #[inline(never)]
        pub(crate) fn encoded_len_repeated(tag: u32, values: &[impl Message]) -> usize {
            message::encoded_len_repeated(tag, values)
        }

        #[inline(never)]
        pub(crate) fn merge(
            wire_type: WireType,
            value: &mut impl Message,
            buffer: &mut impl Buf,
            context: DecodeContext,
        ) -> Result<(), DecodeError> {
            message::merge(wire_type, value, buffer, context)
        }

        #[inline(never)]
        pub(crate) fn merge_repeated<M: Message + Default>(
            wire_type: WireType,
            values: &mut Vec<M>,
            buffer: &mut impl Buf,
            context: DecodeContext,
        ) -> Result<(), DecodeError> {
            message::merge_repeated(wire_type, values, buffer, context)
        }
    }
}
