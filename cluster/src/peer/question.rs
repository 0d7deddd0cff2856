//! Puts an opaque question to another member's process, for what each node knows only about itself.
//!
//! It travels as a [relayed request](super::relay) does, with its topic as the method's name. A release that does
//! not know the topic answers `UNIMPLEMENTED`.

use std::time::Duration;

use hyper::body::Incoming;
use hyper::http::uri::PathAndQuery;
use tonic::Status;

use super::relay::{Codec, Method, RelayHandler, RelayReply};
use super::{MESSAGE_BYTES_MAX, Peers, Target, Use, cause};
use crate::environment::BoxFuture;

pub(super) const PREFIX: &str = "/featureops.peer.v1.QuestionService/";

/// The topics that this release knows. Large answers must not hold up heartbeats.
fn link_for(topic: &str) -> Option<Use> {
    match topic {
        "Health" => Some(Use::Prompt),
        "Traffic" | "Proposals" => Some(Use::Bulk),
        _ => None,
    }
}

impl Peers {
    pub(crate) fn set_question_handler(&self, topic: &'static str, handler: RelayHandler) {
        self.0.questions.lock().insert(topic, handler);
    }

    pub(super) fn serve_question(
        &self,
        request: hyper::Request<Incoming>,
    ) -> BoxFuture<'static, hyper::Response<tonic::body::Body>> {
        let topic = request.uri().path().trim_start_matches(PREFIX);
        let handler = self.0.questions.lock().get(topic).cloned();

        // A node without a handler for a known topic is starting, and says so.
        if link_for(topic).is_none() {
            let unknown = Status::unimplemented("this release does not know the question");
            return Box::pin(std::future::ready(unknown.into_http()));
        }
        Box::pin(async move {
            let mut server = tonic::server::Grpc::new(Codec::default())
                .max_decoding_message_size(MESSAGE_BYTES_MAX);
            server.unary(Method(handler), request).await
        })
    }

    /// Asks once. A failure's message names its root cause.
    pub(crate) fn ask(
        &self,
        target: &Target,
        topic: &str,
        message: Vec<u8>,
        within: Duration,
    ) -> RelayReply {
        let path = PathAndQuery::try_from(format!("{PREFIX}{topic}"));
        let link = link_for(topic).unwrap_or(Use::Bulk);
        let mut client = tonic::client::Grpc::new(self.0.links.channel(&target.address, link))
            .max_decoding_message_size(MESSAGE_BYTES_MAX);
        let request = self.request(target, message);
        let call: RelayReply = Box::pin(async move {
            let path = path.map_err(|error| Status::internal(error.to_string()))?;
            let ready = client.ready().await;
            ready.map_err(|error| Status::unavailable(error.to_string()))?;
            let response = client.unary(request, path, Codec::default()).await?;
            Ok(response.into_inner())
        });

        Box::pin(async move {
            match tokio::time::timeout(within, call).await {
                Ok(reply) => reply.map_err(|status| Status::new(status.code(), cause(&status))),
                Err(_) => Err(Status::deadline_exceeded(format!(
                    "no answer within {} ms",
                    within.as_millis()
                ))),
            }
        })
    }
}
