//! `POST /v1/alarms`: an outside monitor asks for a trip, in JSON.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::http::{Extensions, HeaderMap, HeaderValue, StatusCode};
use axum::response::Response;
use featureops_core::access::caller;
use featureops_core::access::grant::{check, granted};
use featureops_core::limits::ALARM_BYTES_MAX;
use featureops_core::refusal;
use featureops_core::sent::Sent;
use featureops_proto::v1::RaiseAlarmRequest;
use featureops_proto::{Collection, ErrorCode, Name};
use serde::{Deserialize, Serialize};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use crate::alarms::alerts::{self, NOTIFICATION_BYTES_MAX};
use crate::alarms::raise_alarm;
use crate::host::Host;
use crate::transport::reply::{SEND_JSON, is_json, json, refused};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Alarm {
    environment: String,
    flag: String,
    source: String,
    #[serde(default)]
    reason: String,
    #[serde(default)]
    request_id: String,
}

#[derive(Serialize)]
struct Raised {
    decision: String,
    tripped: bool,
    undone: bool,
}

/// The alarm in a body.
///
/// # Errors
/// It is no such JSON object: what is wrong, and what to send.
pub fn read(body: &[u8]) -> Result<RaiseAlarmRequest, String> {
    let alarm: Alarm = serde_json::from_slice(body).map_err(|error| {
        format!("body: {error}; send {{\"environment\", \"flag\", \"source\", \"reason\"}}")
    })?;
    Ok(RaiseAlarmRequest {
        name: Name::format(&alarm.environment, Collection::Flags, &alarm.flag),
        source: alarm.source,
        reason: alarm.reason,
        request_id: alarm.request_id,
        validate_only: false,
    })
}

/// The webhook of an outside monitor. serde_json bounds the depth at 128 levels, the route the bytes.
pub async fn alarm(
    State(host): State<Arc<Host>>,
    extensions: Extensions,
    mut headers: HeaderMap,
    body: Result<Bytes, BytesRejection>,
) -> Response {
    // A browser cannot send this type across sites without asking first, so no web page can raise an alarm here.
    if !is_json(&headers) {
        let message = SEND_JSON.to_owned();
        return refused(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "INVALID_ARGUMENT".to_owned(),
            message,
        );
    }

    let body = match body {
        Ok(body) => body,
        Err(rejection) if rejection.status() == StatusCode::PAYLOAD_TOO_LARGE => {
            return too_large();
        }
        Err(rejection) => {
            let message = format!("body: {}", rejection.body_text());
            return refused(rejection.status(), "INVALID_ARGUMENT".to_owned(), message);
        }
    };

    headers
        .entry(caller::HEADER)
        .or_insert(HeaderValue::from_static(caller::WEBHOOK));
    let sender = Sender {
        host: &host,
        extensions,
        headers,
    };

    let invalid = |message| {
        refused(
            StatusCode::BAD_REQUEST,
            "INVALID_ARGUMENT".to_owned(),
            message,
        )
    };

    if alerts::is_notification(&body) {
        return match alerts::read(&body) {
            Ok((alarms, ignored)) => {
                let response = sender.raise_all(alarms, ignored).await;
                for (environment, description) in alerts::without_flag(&body) {
                    if check(granted(&sender.extensions), &environment, "").is_ok() {
                        Box::pin(featureops_automation::guard::incidents::note_alert(
                            &host,
                            &environment,
                            description,
                        ))
                        .await;
                    }
                }

                response
            }
            Err(message) => invalid(message),
        };
    }

    if body.len() > ALARM_BYTES_MAX {
        return too_large();
    }
    match read(&body) {
        Ok(request) => sender.raise(request).await.map_or_else(
            |status| plain(&status),
            |raised| json(StatusCode::OK, &raised),
        ),
        Err(message) => invalid(message),
    }
}

fn too_large() -> Response {
    let message = format!(
        "body: has more than {ALARM_BYTES_MAX} bytes, or {NOTIFICATION_BYTES_MAX} for a list of alerts"
    );
    refused(
        StatusCode::PAYLOAD_TOO_LARGE,
        "TOO_LARGE".to_owned(),
        message,
    )
}

/// The monitor that sent a request.
struct Sender<'a> {
    host: &'a Host,
    extensions: Extensions,
    headers: HeaderMap,
}

impl Sender<'_> {
    async fn raise(&self, request: RaiseAlarmRequest) -> Result<Raised, Status> {
        if let Ok(flag) = Name::parse(&request.name, Collection::Flags) {
            check(granted(&self.extensions), flag.environment, flag.id)?;
        }
        let from = Sent::of(
            MetadataMap::from_headers(self.headers.clone()),
            &self.extensions,
            &request,
        );
        let raised = raise_alarm(self.host, &from, request).await?;
        Ok(Raised {
            decision: raised.decision,
            tripped: raised.tripped,
            undone: raised.undone,
        })
    }

    /// Tries every alarm. The answer is an error if none could be raised, or if a retry may help.
    async fn raise_all(&self, alarms: Vec<RaiseAlarmRequest>, ignored: usize) -> Response {
        let mut results = Vec::new();
        let mut failures = Vec::new();
        for alarm in alarms {
            let name = alarm.name.clone();
            let raised = match Name::parse(&name, Collection::Flags) {
                Ok(_) => self.raise(alarm).await,
                Err(_) => Err(refusal::invalid(
                    "labels",
                    &name,
                    "need a valid 'environment' and 'flag'",
                )),
            };

            results.push(match raised {
                Ok(Raised { tripped, undone, decision }) => {
                    serde_json::json!({"name": name, "tripped": tripped, "undone": undone, "decision": decision})
                }
                Err(status) if code(&status) == ErrorCode::Tripped.as_str() => {
                    serde_json::json!({"name": name, "tripped": true})
                }
                Err(status) => {
                    let code = code(&status);
                    let error = status.message();
                    tracing::warn!(flag = refusal::clip(&name), error, "an alert did not trip its flag");
                    failures.push(http_status(status.code()));
                    serde_json::json!({"name": name, "tripped": false, "code": code, "message": error})
                }
            });
        }

        // Alertmanager retries only on 5xx.
        let retry = failures
            .iter()
            .any(|status| status.is_server_error() || *status == StatusCode::TOO_MANY_REQUESTS);
        let status = match failures.first() {
            _ if retry => StatusCode::SERVICE_UNAVAILABLE,
            Some(first) if failures.len() == results.len() => *first,
            _ => StatusCode::OK,
        };

        json(
            status,
            &serde_json::json!({"flags": results, "ignored": ignored}),
        )
    }
}

fn code(status: &Status) -> String {
    status
        .get_details_error_info()
        .map_or_else(String::new, |info| info.reason)
}

/// A refusal for whoever does not speak gRPC.
pub fn plain(status: &Status) -> Response {
    refused(
        http_status(status.code()),
        code(status),
        status.message().to_owned(),
    )
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::FailedPrecondition | Code::Aborted | Code::AlreadyExists => StatusCode::CONFLICT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
