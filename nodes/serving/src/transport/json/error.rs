//! A gRPC status as a Connect error.

use axum::http::{Response, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use prost::Message as _;
use serde_json::{Value, json};
use tonic::body::Body;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use crate::fronts::connect;
use crate::transport::reply;

/// `reason` and `hint` repeat the error code and the command line's next step from the binary details, so that scripts need no protobuf decoder.
pub fn to_json(status: &Status) -> Value {
    let detail = |any: &prost_types::Any| json!({ "type": any.type_url.rsplit('/').next(), "value": STANDARD_NO_PAD.encode(&any.value) });
    let details = tonic_types::Status::decode(status.details())
        .unwrap_or_default()
        .details;
    let info = status.get_details_error_info();
    let hint = info
        .as_ref()
        .and_then(|info| info.metadata.get(featureops_core::refusal::HINT));
    let mut error = json!({
        "code": connect::said(status.code()).1,
        "message": status.message(),
        "reason": info.as_ref().map_or("", |info| info.reason.as_str()),
        "details": details.iter().map(detail).collect::<Vec<_>>(),
    });
    if let (Some(fields), Some(hint)) = (error.as_object_mut(), hint) {
        fields.insert("hint".to_owned(), json!(hint));
    }
    error
}

/// A write that timed out inside the cluster gets 504, as a sign to repeat it. Connect would give its code 500.
fn http_status(status: &Status) -> StatusCode {
    match status.code() {
        Code::Unknown if status.get_details_error_info().is_some() => StatusCode::GATEWAY_TIMEOUT,
        code => connect::said(code).0,
    }
}

pub fn response(status: &Status) -> Response<Body> {
    let mut response = reply::json(http_status(status), &to_json(status));
    reply::add_error_headers(response.headers_mut(), status);
    response.map(Body::new)
}
