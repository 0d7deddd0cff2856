//! `flagd.evaluation.v2`: evaluates one flag per request. If `value` and `variant` are both unset, the code
//! default applies.

use std::sync::Arc;

use featureops_core::streaming::Streamed;
use tonic::{Request, Response, Status};

use crate::fronts::ask_flagd;
use crate::fronts::events::{self, Event};
use crate::fronts::values::{as_boolean, as_float, as_integer, as_object, as_text};
use crate::host::Host;
use featureops_api::flagd::evaluation::v2::{
    EventStreamRequest, EventStreamResponse, ResolveBooleanRequest, ResolveBooleanResponse,
    ResolveFloatRequest, ResolveFloatResponse, ResolveIntRequest, ResolveIntResponse, ResolveObjectRequest,
    ResolveObjectResponse, ResolveStringRequest, ResolveStringResponse, service_server::Service,
};

/// The service.
#[derive(Clone)]
pub struct EvaluationV2(pub Arc<Host>);

macro_rules! answer {
    ($self:ident, $request:ident, $read:expr, $response:ident) => {{
        let resolved = ask_flagd(&$self.0, $request, |asked| (asked.flag_key, asked.context), $read).await?;
        let (value, variant) = resolved.served.unzip();
        let (reason, metadata) = (resolved.reason.to_owned(), resolved.metadata);
        Ok(Response::new($response { value, reason, variant, metadata }))
    }};
}

#[tonic::async_trait]
impl Service for EvaluationV2 {
    async fn resolve_boolean(
        &self,
        request: Request<ResolveBooleanRequest>,
    ) -> Result<Response<ResolveBooleanResponse>, Status> {
        answer!(self, request, as_boolean, ResolveBooleanResponse)
    }

    async fn resolve_string(
        &self,
        request: Request<ResolveStringRequest>,
    ) -> Result<Response<ResolveStringResponse>, Status> {
        answer!(self, request, as_text, ResolveStringResponse)
    }

    async fn resolve_float(
        &self,
        request: Request<ResolveFloatRequest>,
    ) -> Result<Response<ResolveFloatResponse>, Status> {
        answer!(self, request, as_float, ResolveFloatResponse)
    }

    async fn resolve_int(
        &self,
        request: Request<ResolveIntRequest>,
    ) -> Result<Response<ResolveIntResponse>, Status> {
        answer!(self, request, as_integer, ResolveIntResponse)
    }

    async fn resolve_object(
        &self,
        request: Request<ResolveObjectRequest>,
    ) -> Result<Response<ResolveObjectResponse>, Status> {
        answer!(self, request, as_object, ResolveObjectResponse)
    }

    type EventStreamStream = Streamed<EventStreamResponse>;

    async fn event_stream(
        &self,
        request: Request<EventStreamRequest>,
    ) -> Result<Response<Self::EventStreamStream>, Status> {
        let (metadata, extensions, _) = request.into_parts();
        events::stream(&self.0, metadata.as_ref(), &extensions).map(Response::new)
    }
}

impl From<Event> for EventStreamResponse {
    fn from(event: Event) -> Self {
        Self { r#type: event.name.to_owned(), data: event.data }
    }
}
