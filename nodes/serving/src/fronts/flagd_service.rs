//! The methods that `flagd.evaluation.v1` and `v2` share. Their generated types have equal names but are
//! distinct, so a macro implements both services.

/// Implements the `Service` in scope, with `$own` as its further methods. The type's `served` turns an optional
/// value and variant into the fields of its responses.
macro_rules! flagd_service {
    ($service:ident { $($own_methods:tt)* }) => {
        flagd_service! {
            $service { $($own_methods)* }
            resolve_boolean(ResolveBooleanRequest, super::values::as_boolean) -> ResolveBooleanResponse;
            resolve_string(ResolveStringRequest, super::values::as_text) -> ResolveStringResponse;
            resolve_float(ResolveFloatRequest, featureops_evaluation::as_float) -> ResolveFloatResponse;
            resolve_int(ResolveIntRequest, featureops_evaluation::as_integer) -> ResolveIntResponse;
            resolve_object(ResolveObjectRequest, super::values::as_object) -> ResolveObjectResponse;
        }
    };
    ($service:ident { $($own_methods:tt)* } $($method:ident($request:ident, $read:path) -> $response:ident;)+) => {
        #[tonic::async_trait]
        impl Service for $service {
            $($own_methods)*

            $(async fn $method(&self, request: Request<$request>) -> Result<Response<$response>, Status> {
                let split = |asked: $request| (asked.flag_key, asked.context);
                let resolved = super::ask_flagd(&self.0, request, split, $read).await?;
                let (value, variant) = self.served(resolved.served, resolved.disabled)?;
                let reason = resolved.reason.to_owned();
                let metadata = resolved.metadata;
                Ok(Response::new($response { value: value.into(), reason, variant, metadata }))
            })+

            type EventStreamStream = featureops_core::streaming::Streamed<EventStreamResponse>;

            async fn event_stream(
                &self,
                request: Request<EventStreamRequest>,
            ) -> Result<Response<Self::EventStreamStream>, Status> {
                let (metadata, extensions, _) = request.into_parts();
                super::events::stream(&self.0, metadata.as_ref(), &extensions).map(Response::new)
            }
        }

        impl From<super::events::Event> for EventStreamResponse {
            fn from(event: super::events::Event) -> Self {
                Self { r#type: event.name.to_owned(), data: event.data }
            }
        }
    };
}

pub(super) use flagd_service;
