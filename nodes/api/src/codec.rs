//! The codec of every generated service: prost's, with a limit on the memory that a decoded request takes.
//!
//! Messages are read from a slice and written to a vector, because prost makes a call per byte on tonic's own buffers.

use std::marker::PhantomData;

use prost::bytes::{Buf as _, BufMut as _};
use prost::{DecodeError, Message, Name};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// Smaller messages are not scanned, so that ordinary requests pay nothing.
const UNCHECKED_BYTES_MAX: usize = 64 << 10;

pub fn decode<M: Name + Default>(bytes: &[u8]) -> Result<M, Status> {
    decode_within(bytes, crate::wire::usual_budget(bytes))
}

/// Decodes a message. A request may take `budget` bytes of memory. Broken text in an application's request becomes U+FFFD.
///
/// # Errors
/// It is malformed, or would take more.
pub fn decode_within<M: Name + Default>(bytes: &[u8], budget: usize) -> Result<M, Status> {
    if bytes.len() > UNCHECKED_BYTES_MAX {
        crate::wire::check_budget(&M::full_name(), bytes, budget)?;
    }
    M::decode(bytes).or_else(|error| {
        let repaired = repair(&M::full_name(), bytes, budget, &error)?;
        M::decode(repaired.as_slice()).map_err(|second_error| malformed(&second_error))
    })
}

/// The bytes to decode in place of a request that failed with `error`.
fn repair(
    message_name: &str,
    bytes: &[u8],
    budget: usize,
    error: &DecodeError,
) -> Result<Vec<u8>, Status> {
    let repaired = crate::wire::repaired(message_name, bytes).ok_or_else(|| malformed(error))?;
    if !crate::wire::is_from_application(message_name) {
        return Err(Status::invalid_argument(error.to_string()));
    }
    crate::wire::check_budget(message_name, &repaired, budget)?;
    Ok(repaired)
}

/// The status that tonic gives any message that cannot be decoded.
fn malformed(error: &DecodeError) -> Status {
    Status::internal(error.to_string())
}

#[derive(Default)]
pub struct BoundedCodec<T, U>(PhantomData<(T, U)>);

impl<T: Message + 'static, U: Name + Default + 'static> Codec for BoundedCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = MessageEncoder<T>;
    type Decoder = BoundedDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        MessageEncoder(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        BoundedDecoder(PhantomData)
    }
}

pub struct MessageEncoder<T>(PhantomData<T>);

impl<T: Message> Encoder for MessageEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message.encode_to_vec());
        Ok(())
    }
}

pub struct BoundedDecoder<U>(PhantomData<U>);

impl<U: Name + Default> Decoder for BoundedDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // tonic buffers a message in one piece.
        let bytes = buffer.chunk();
        let message = decode(bytes)?;
        buffer.advance(bytes.len());
        Ok(Some(message))
    }
}
