//! `flagd.evaluation.v1`: evaluates one flag or all. It has no response without a value. Where v2 leaves the
//! value unset, it returns NOT_FOUND, or for a disabled flag the type's zero value with an empty variant.

use std::sync::Arc;

use arc_swap::Guard;
use featureops_api::flagd::evaluation::v1::service_server::Service;
use featureops_api::flagd::evaluation::v1::{
    AnyFlag, EventStreamRequest, EventStreamResponse, ResolveAllRequest, ResolveAllResponse,
    ResolveBooleanRequest, ResolveBooleanResponse, ResolveFloatRequest, ResolveFloatResponse,
    ResolveIntRequest, ResolveIntResponse, ResolveObjectRequest, ResolveObjectResponse,
    ResolveStringRequest, ResolveStringResponse, any_flag,
};
use featureops_evaluation::{CompiledFlag, Evaluation};
use featureops_proto::v1::ValueType;
use prost_types::value::Kind;
use prost_types::{Struct, Value};
use tonic::{Request, Response, Status};

use crate::connectors::features::{self, Flags};
use crate::fronts::context::Overlay;
use crate::fronts::flagd_service::flagd_service;
use crate::fronts::outcome::{self, Failure, Outcome, bad_selector};
use crate::fronts::resolve_all;
use crate::host::Host;

/// The service.
#[derive(Clone)]
pub struct EvaluationV1(pub Arc<Host>);

impl EvaluationV1 {
    fn served<T: Default>(
        &self,
        served: Option<(T, String)>,
        disabled: bool,
    ) -> Result<(T, String), Status> {
        served
            .or_else(|| disabled.then(Default::default))
            .ok_or_else(|| self.0.fronts.status(Failure::NotFound))
    }

    async fn all(
        &self,
        request: Request<ResolveAllRequest>,
    ) -> Result<Response<ResolveAllResponse>, Status> {
        let (headers, extensions, message) = request.into_parts();
        let fronts = &self.0.fronts;
        let scope = fronts
            .scope(headers.as_ref(), &extensions, "")
            .map_err(|fault| bad_selector(&fault))?;
        let mut attributes = Overlay::of(&self.0).over(message.context, headers.as_ref());
        features::enrich(&self.0, Flags::Scope(&scope), None, &mut attributes).await;
        let published = Guard::into_inner(self.0.publisher.load());
        let selection = scope.select(&published);
        let asked = (&attributes, &extensions);
        let flags = resolve_all(&self.0, &published, &selection, asked, any_flag).await?;
        Ok(Response::new(ResolveAllResponse {
            flags,
            metadata: selection.metadata(&scope),
        }))
    }
}

flagd_service!(EvaluationV1 {
    async fn resolve_all(
        &self,
        request: Request<ResolveAllRequest>,
    ) -> Result<Response<ResolveAllResponse>, Status> {
        self.all(request).await
    }
});

/// One flag of a bulk response. A flag without a value is omitted, because v1 cannot express that. An error
/// has a reason and no value.
fn any_flag(
    flag: &CompiledFlag,
    evaluation: &Evaluation<'_>,
    metadata: Option<Struct>,
) -> Option<AnyFlag> {
    let (variant, value) = match Outcome::of(evaluation) {
        Outcome::Served(variant, value) => (variant, Some(any_value(value)?)),
        Outcome::Disabled => ("", zero(flag.value_type())),
        Outcome::Failed(failure) => {
            tracing::debug!(
                flag = flag.key(),
                ?failure,
                "a flag in the bulk evaluation has no result"
            );

            ("", None)
        }
        Outcome::CodeDefault => return None,
    };

    let reason = outcome::reason(evaluation.reason).to_owned();
    Some(AnyFlag {
        reason,
        variant: variant.to_owned(),
        value,
        metadata,
    })
}

fn any_value(value: &Value) -> Option<any_flag::Value> {
    match value.kind.as_ref()? {
        Kind::BoolValue(truth) => Some(any_flag::Value::BoolValue(*truth)),
        Kind::StringValue(text) => Some(any_flag::Value::StringValue(text.clone())),
        Kind::NumberValue(number) => Some(any_flag::Value::DoubleValue(*number)),
        Kind::StructValue(object) => Some(any_flag::Value::ObjectValue(object.clone())),
        Kind::NullValue(_) | Kind::ListValue(_) => None,
    }
}

fn zero(value_type: ValueType) -> Option<any_flag::Value> {
    match value_type {
        ValueType::Boolean => Some(any_flag::Value::BoolValue(false)),
        ValueType::String => Some(any_flag::Value::StringValue(String::new())),
        ValueType::Number => Some(any_flag::Value::DoubleValue(0.0)),
        ValueType::Object => Some(any_flag::Value::ObjectValue(Struct::default())),
        ValueType::Unspecified => None,
    }
}
