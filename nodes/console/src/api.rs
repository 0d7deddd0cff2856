//! Typed calls to the public API.

use std::sync::Arc;

use axum::http::{Request, Version, header};
use bytes::{Buf as _, Bytes};
pub use featureops_proto::internal::Rpc;
use featureops_text::internal::consequences::CONFIRM;
use prost::Message as _;
use tonic::codec::{DecodeBuf, Decoder};
use tonic::{Code, Status, Streaming};

use crate::{Backend, Result};

const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// The API as one user.
#[derive(Clone)]
pub struct Api {
    pub backend: Arc<dyn Backend>,
    /// Empty while authentication is off.
    pub token: String,
}

impl Api {
    /// Returns the response, or the first message of a stream.
    pub async fn call<R: Rpc>(&self, request: R) -> Result<R::Response> {
        self.call_method(R::METHOD, request).await
    }

    pub async fn call_method<R: Rpc>(&self, method: &str, request: R) -> Result<R::Response> {
        self.write(method, request, None).await
    }

    /// `confirm` names the consequences for which the node is to refuse the write.
    pub async fn write<R: Rpc>(
        &self,
        method: &str,
        request: R,
        confirm: Option<&'static str>,
    ) -> Result<R::Response> {
        let first = self
            .send(method, request.encode_to_vec(), confirm)
            .await?
            .message()
            .await?;
        let message = first.and_then(|bytes| R::Response::decode(bytes).ok());
        message.ok_or_else(|| Status::internal("The node's response could not be read. Try again."))
    }

    /// Returns the encoded responses.
    pub async fn open(&self, method: &str, message: Vec<u8>) -> Result<Streaming<Bytes>> {
        self.send(method, message, None).await
    }

    async fn send(
        &self,
        method: &str,
        message: Vec<u8>,
        confirm: Option<&'static str>,
    ) -> Result<Streaming<Bytes>> {
        let mut request = Request::post(format!("/featureops.v1.{method}"))
            .version(Version::HTTP_2)
            .header(header::CONTENT_TYPE, "application/grpc");
        if !self.token.is_empty() {
            request = request.header(header::AUTHORIZATION, format!("Bearer {}", self.token));
        }
        if let Some(which) = confirm {
            request = request.header(CONFIRM, which);
        }
        let frame = [
            [0].as_slice(),
            &(message.len() as u32).to_be_bytes(),
            &message,
        ]
        .concat();

        let request = request
            .body(tonic::body::Body::new(axum::body::Body::from(frame)))
            .map_err(|_| Status::unauthenticated("This is not a token. Tokens start with fo_."))?;
        let (head, body) = self.backend.call(request).await.into_parts();
        match Status::from_header_map(&head.headers) {
            Some(status) if status.code() != Code::Ok => Err(status),
            _ => Ok(Streaming::new_response(
                Encoded,
                body,
                head.status,
                None,
                Some(RESPONSE_BYTES_MAX),
            )),
        }
    }
}

struct Encoded;

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<Bytes>> {
        Ok(Some(bytes.copy_to_bytes(bytes.remaining())))
    }
}
