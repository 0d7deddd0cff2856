//! Unary calls that pass through tonic as bytes.
//!
//! tonic's code is generic over the messages. With bytes it is compiled once, instead of for each of some 200 methods.

use std::pin::Pin;

use prost::bytes::{Buf as _, BufMut as _, Bytes};
use prost::{Message, Name};
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http;
use tonic::server::UnaryService;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::codec::decode;

type Reply<T> = Pin<Box<dyn Future<Output = Result<Response<T>, Status>> + Send>>;

/// Leaves messages encoded.
pub struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for BytesCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// A server's method, which decodes its request and encodes its response. `build.rs` puts it into the generated servers.
pub struct Method(Box<dyn FnMut(Request<Bytes>) -> Reply<Vec<u8>> + Send>);

impl Method {
    pub fn new<S, R>(mut typed: S) -> Self
    where
        S: UnaryService<R, Response: Message, Future: Send + 'static> + Send + 'static,
        R: Name + Default,
    {
        Self(Box::new(move |request| {
            let (metadata, extensions, bytes) = request.into_parts();
            let reply = match decode(&bytes) {
                Ok(message) => typed.call(Request::from_parts(metadata, extensions, message)),
                Err(status) => return Box::pin(std::future::ready(Err(status))),
            };

            Box::pin(async move {
                let (metadata, message, extensions) = reply.await?.into_parts();
                Ok(Response::from_parts(
                    metadata,
                    message.encode_to_vec(),
                    extensions,
                ))
            })
        }))
    }
}

impl UnaryService<Bytes> for Method {
    type Response = Vec<u8>;
    type Future = Reply<Vec<u8>>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        self.0(request)
    }
}

/// Serves one call with a handler that decodes the request and encodes the response itself, as a large message needs.
pub fn serve_encoded(
    request: http::Request<Body>,
    max_bytes: usize,
    handler: impl FnMut(Request<Bytes>) -> Reply<Vec<u8>> + Send + 'static,
) -> Pin<Box<dyn Future<Output = http::Response<Body>> + Send>> {
    let method = Method(Box::new(handler));
    Box::pin(async move {
        let mut server = tonic::server::Grpc::new(BytesCodec).max_decoding_message_size(max_bytes);
        server.unary(method, request).await
    })
}

/// Calls a method of the native API, such as `FlagService/GetFlag`.
#[inline(never)]
pub fn call(channel: Channel, method: &'static str, request: Request<Vec<u8>>) -> Reply<Bytes> {
    Box::pin(async move {
        let mut client = tonic::client::Grpc::new(channel);
        client
            .ready()
            .await
            .map_err(|error| Status::unknown(format!("Service was not ready: {error}")))?;
        let path = format!("/featureops.v1.{method}")
            .parse()
            .map_err(|_| Status::internal("the method has no path"))?;
        client.unary(request, path, BytesCodec).await
    })
}
