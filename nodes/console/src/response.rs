//! Status codes, security headers and compression.

use std::io::Write as _;

use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use flate2::Compression;
use flate2::write::GzEncoder;
use maud::Html;
use tonic::{Code, Status};

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
const COMPRESS_FROM_BYTES: u64 = 512;

pub fn page(error: Option<&Status>, markup: Html) -> Response {
    let code = match error.map(Status::code) {
        None => StatusCode::OK,
        Some(Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange) => {
            StatusCode::BAD_REQUEST
        }
        Some(Code::Unauthenticated) => StatusCode::UNAUTHORIZED,
        Some(Code::PermissionDenied) => StatusCode::FORBIDDEN,
        Some(Code::NotFound) => StatusCode::NOT_FOUND,
        Some(Code::Aborted | Code::AlreadyExists) => StatusCode::CONFLICT,
        Some(Code::ResourceExhausted) => StatusCode::TOO_MANY_REQUESTS,
        Some(Code::Unavailable | Code::DeadlineExceeded) => StatusCode::SERVICE_UNAVAILABLE,
        Some(Code::Unknown) => StatusCode::GATEWAY_TIMEOUT,
        Some(_) => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (code, axum::response::Html(markup.into_string())).into_response()
}

pub fn redirect(url: &str) -> Response {
    (StatusCode::SEE_OTHER, [(header::LOCATION, url.as_bytes())]).into_response()
}

pub async fn finish(request: &HeaderMap, response: Response) -> Response {
    let (mut head, body) = response.into_parts();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
        (header::CACHE_CONTROL, "no-store"),
        (header::VARY, "accept-encoding"),
    ] {
        head.headers
            .entry(name)
            .or_insert(HeaderValue::from_static(value));
    }

    let accepted = request
        .get(header::ACCEPT_ENCODING)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();

    // An event stream has no known size.
    let is_large = body
        .size_hint()
        .exact()
        .is_some_and(|bytes| bytes >= COMPRESS_FROM_BYTES);

    if !is_large || !accepted.split(',').any(|coding| coding.trim() == "gzip") {
        return Response::from_parts(head, body);
    }
    let Some(compressed) = gzip(body).await else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };
    head.headers
        .insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    Response::from_parts(head, compressed.into())
}

async fn gzip(body: Body) -> Option<Vec<u8>> {
    let bytes = axum::body::to_bytes(body, usize::MAX).await.ok()?;
    let mut encoder = GzEncoder::new(Vec::new(), Compression::new(3));
    encoder.write_all(&bytes).ok()?;
    encoder.finish().ok()
}
