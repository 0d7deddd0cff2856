//! The codec of every generated service: prost's, with a limit on the memory that a decoded request takes.

use std::marker::PhantomData;

use prost::bytes::Buf as _;
use prost::{Message, Name};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder};
use tonic_prost::{ProstDecoder, ProstEncoder};

/// Smaller messages are not scanned, so that ordinary requests pay nothing.
const UNCHECKED_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub struct BoundedCodec<T, U>(PhantomData<(T, U)>);

impl<T: Message + 'static, U: Name + Default + 'static> Codec for BoundedCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = BoundedDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::default()
    }

    fn decoder(&mut self) -> Self::Decoder {
        BoundedDecoder(ProstDecoder::default())
    }
}

pub struct BoundedDecoder<U>(ProstDecoder<U>);

impl<U: Name + Default> Decoder for BoundedDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        if buffer.remaining() > UNCHECKED_BYTES_MAX {
            // tonic buffers a message in one piece.
            crate::wire::check_size(&U::full_name(), buffer.chunk())?;
        }
        self.0.decode(buffer)
    }
}
