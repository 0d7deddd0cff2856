//! Calls an RPC by name, with JSON in and out.

use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use std::time::Duration;

use featureops_proto::v1::Consequences;
use featureops_text::internal::consequences::{
    CONFIRM, CONFIRM_YES, METADATA, UNCONFIRMED, hinted_warnings,
};
use prost::Message as _;
use prost_reflect::{
    DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use serde_json::Value;
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::{Service, StdError, http};
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::transport::Channel;
use tonic::{Request, Status};
use tonic_types::StatusExt as _;

pub type Exchange = Pin<Box<dyn Future<Output = Result<http::Response<Body>, StdError>> + Send>>;

/// Carries a gRPC request to a node, over the network or within the node itself.
#[derive(Clone)]
pub struct Transport(pub Arc<dyn Fn(http::Request<Body>) -> Exchange + Send + Sync>);

impl From<Channel> for Transport {
    fn from(channel: Channel) -> Self {
        Self(Arc::new(move |request| {
            let mut channel = channel.clone();
            Box::pin(async move {
                std::future::poll_fn(|context| channel.poll_ready(context)).await?;
                Ok(channel.call(request).await?)
            })
        }))
    }
}

impl Service<http::Request<Body>> for Transport {
    type Response = http::Response<Body>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Status>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let exchange = self.0(request);
        Box::pin(async move { exchange.await.map_err(Status::from_error) })
    }
}

/// Where a tool's calls go, and in whose name.
#[derive(Clone)]
pub struct Node {
    pub transport: Transport,
    pub environment: String,
    pub agent: String,
    pub authorization: Option<AsciiMetadataValue>,
    pub timeout: Duration,
    /// Whether the agent has accepted what its change destroys.
    pub is_confirmed: bool,
}

static DESCRIPTORS: LazyLock<Option<DescriptorPool>> =
    LazyLock::new(|| DescriptorPool::decode(featureops_proto::DESCRIPTORS).ok());

/// Looks up `Service/Method`.
pub fn method(name: &str) -> Option<MethodDescriptor> {
    let (service, name) = name.split_once('/')?;
    let service = DESCRIPTORS
        .as_ref()?
        .get_service_by_name(&format!("featureops.v1.{service}"))?;
    service.methods().find(|method| method.name() == name)
}

pub async fn call(server: &Node, name: &str, json: Value) -> Result<Value, String> {
    let method = method(name).ok_or("unknown method")?;
    let message = DynamicMessage::deserialize(method.input(), json)
        .map_err(|error| format!("invalid arguments: {error}"))?;
    let mut request = Request::new(message);
    request.set_timeout(server.timeout);
    request.metadata_mut().insert(
        "featureops-principal",
        format!("agent:{}", server.agent)
            .parse()
            .map_err(|_| "the agent's name must be ASCII")?,
    );

    if let Some(authorization) = server.authorization.clone() {
        request
            .metadata_mut()
            .insert("authorization", authorization);
    }

    if server.is_confirmed {
        let yes = AsciiMetadataValue::from_static(CONFIRM_YES);
        request.metadata_mut().insert(CONFIRM, yes);
    }

    let path = format!("/featureops.v1.{name}")
        .parse()
        .map_err(|_| "unknown method")?;
    let mut client = tonic::client::Grpc::new(server.transport.clone());
    let exchange = client.unary(request, path, DynamicCodec(method.output()));
    let response = tokio::time::timeout(server.timeout, exchange)
        .await
        .map_err(|_| "the featureops node did not answer in time")?;
    let response = response.map_err(|status| refusal_text(&status))?;
    let options = SerializeOptions::new().skip_default_fields(false);
    let mut reply = response
        .get_ref()
        .serialize_with_options(serde_json::value::Serializer, &options)
        .map_err(|error| error.to_string())?;

    add_consequences(&mut reply, response.metadata())?;
    Ok(reply)
}

/// A refusal, with the command or option that would help on a line of its own.
fn refusal_text(status: &Status) -> String {
    let info = status.get_details_error_info();
    if info.as_ref().is_some_and(|info| info.reason == UNCONFIRMED) {
        let found = consequences_of(status.metadata()).unwrap_or_default();
        return format!(
            "nothing was stored, because this change is destructive:\n{}\nhint: if your user wants that, repeat the call with confirm: true",
            hinted_warnings(&found).join("\n")
        );
    }

    let text = format!("featureops node: {:?}: {}", status.code(), status.message());
    match info.as_ref().and_then(|info| info.metadata.get("hint")) {
        Some(hint) => format!("{text}\nhint: {hint}"),
        None => text,
    }
}

fn consequences_of(metadata: &MetadataMap) -> Option<Consequences> {
    let bytes = metadata.get_bin(METADATA)?.to_bytes().ok()?;
    Consequences::decode(bytes).ok()
}

/// Adds what a write has disturbed to the reply's warnings.
fn add_consequences(reply: &mut Value, metadata: &MetadataMap) -> Result<(), String> {
    let Some((_, fields)) = metadata.get_bin(METADATA).zip(reply.as_object_mut()) else {
        return Ok(());
    };
    let found = consequences_of(metadata)
        .ok_or("the node accepted the request, but its consequences cannot be read")?;

    if let Value::Array(all) = fields.entry("warnings").or_insert(Value::Array(Vec::new())) {
        all.extend(hinted_warnings(&found).into_iter().map(Value::from));
    }
    Ok(())
}

/// Holds the type of the response.
#[derive(Clone)]
struct DynamicCodec(MessageDescriptor);

impl Codec for DynamicCodec {
    type Encode = DynamicMessage;
    type Decode = DynamicMessage;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        self.clone()
    }

    fn decoder(&mut self) -> Self {
        self.clone()
    }
}

impl Encoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(&mut self, item: DynamicMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.encode(buffer)
            .map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for DynamicCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<DynamicMessage>, Status> {
        DynamicMessage::decode(self.0.clone(), buffer)
            .map(Some)
            .map_err(|error| Status::internal(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use tonic_types::ErrorDetails;

    use super::*;

    #[test]
    fn a_refusal_keeps_its_hint() {
        let hint = [("hint".to_owned(), "see 'featureops team list'".to_owned())];
        let details = ErrorDetails::with_error_info("NOT_FOUND", "featureops", hint);
        let status = Status::with_error_details(tonic::Code::NotFound, "no such team", details);

        assert_eq!(
            refusal_text(&status),
            "featureops node: NotFound: no such team\nhint: see 'featureops team list'"
        );
        assert_eq!(
            refusal_text(&Status::not_found("no such team")),
            "featureops node: NotFound: no such team"
        );
    }
}
