//! Calls an RPC by name, with JSON in and out.

use std::sync::LazyLock;

use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions};
use serde_json::Value;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Request, Status};

use crate::Server;

static DESCRIPTORS: LazyLock<Option<DescriptorPool>> =
    LazyLock::new(|| DescriptorPool::decode(featureops_proto::DESCRIPTORS).ok());

/// Looks up `Service/Method`.
pub fn method(name: &str) -> Option<MethodDescriptor> {
    let (service, name) = name.split_once('/')?;
    let service = DESCRIPTORS.as_ref()?.get_service_by_name(&format!("featureops.v1.{service}"))?;
    service.methods().find(|method| method.name() == name)
}

pub async fn call(server: &Server, name: &str, json: Value) -> Result<Value, String> {
    let method = method(name).ok_or("unknown method")?;
    let message = DynamicMessage::deserialize(method.input(), json)
        .map_err(|error| format!("invalid arguments: {error}"))?;
    let mut request = Request::new(message);
    request.set_timeout(server.timeout);
    request.metadata_mut().insert(
        "featureops-principal",
        format!("agent:{}", server.agent).parse().map_err(|_| "the agent's name must be ASCII")?,
    );
    if let Some(authorization) = server.authorization.clone() {
        request.metadata_mut().insert("authorization", authorization);
    }
    let path = format!("/featureops.v1.{name}").parse().map_err(|_| "unknown method")?;
    let mut client = tonic::client::Grpc::new(server.channel.clone());
    let exchange = async {
        client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        client.unary(request, path, DynamicCodec(method.output())).await
    };
    let response = tokio::time::timeout(server.timeout, exchange)
        .await
        .map_err(|_| "the featureops node did not answer in time")?;
    let response =
        response.map_err(|status| format!("featureops node: {:?}: {}", status.code(), status.message()))?;
    let options = SerializeOptions::new().skip_default_fields(false);
    response
        .get_ref()
        .serialize_with_options(serde_json::value::Serializer, &options)
        .map_err(|error| error.to_string())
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
        item.encode(buffer).map_err(|error| Status::internal(error.to_string()))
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
