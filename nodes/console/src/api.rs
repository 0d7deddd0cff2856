//! Typed calls to the public API.

use std::sync::Arc;

use axum::http::{Request, Version, header};
use bytes::{Buf as _, Bytes};
use featureops_proto::internal::Rpc;
use featureops_proto::v1::Consequences;
use featureops_text::internal::consequences::CONFIRM;
use prost::Message as _;
use tonic::codec::{DecodeBuf, Decoder};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status, Streaming};

use crate::{Backend, Result, consequences};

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
        let (response, _) = self.write(method, request, None).await?;
        Ok(response)
    }

    /// `confirm` names the consequences for which the node is to refuse the write. Returns those that it had, too.
    pub async fn write<R: Rpc>(
        &self,
        method: &str,
        request: R,
        confirm: Option<&'static str>,
    ) -> Result<(R::Response, Option<Consequences>)> {
        let (mut stream, found) = self.send(method, request.encode_to_vec(), confirm).await?;
        let first = stream.message().await?;
        let message = first
            .and_then(|bytes| R::Response::decode(bytes).ok())
            .ok_or_else(|| Status::internal("The node's response could not be read. Try again."))?;
        Ok((message, found))
    }

    /// Returns the encoded responses.
    pub async fn open(&self, method: &str, message: Vec<u8>) -> Result<Streaming<Bytes>> {
        let (stream, _) = self.send(method, message, None).await?;
        Ok(stream)
    }

    async fn send(
        &self,
        method: &str,
        message: Vec<u8>,
        confirm: Option<&'static str>,
    ) -> Result<(Streaming<Bytes>, Option<Consequences>)> {
        let mut request = Request::post(format!("/featureops.v1.{method}"))
            .version(Version::HTTP_2)
            .header(header::CONTENT_TYPE, "application/grpc");
        if !self.token.is_empty() {
            let bearer = format!("Bearer {}", self.token);
            request = request.header(header::AUTHORIZATION, bearer.as_bytes());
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
        if let Some(status) = Status::from_header_map(&head.headers)
            && status.code() != Code::Ok
        {
            return Err(status);
        }

        let found = consequences::of_metadata(&MetadataMap::from_headers(head.headers));
        let stream =
            Streaming::new_response(Encoded, body, head.status, None, Some(RESPONSE_BYTES_MAX));
        Ok((stream, found))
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
