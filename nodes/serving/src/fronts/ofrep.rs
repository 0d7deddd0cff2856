//! OFREP 0.3: single and bulk evaluation over HTTP, and change notifications.
//!
//! ```text
//!   POST /ofrep/v1/evaluate/flags/{key}[/]    one result, or its error with the status from the outcome table
//!   POST /ofrep/v1/evaluate/flags[/]          all flags by key; ETag over the results, 304 if unchanged
//!   GET  /ofrep/v1/events[?selector=..]       server-sent events: see `sse`
//!   POST /ofrep/v1/check                      not in OFREP: whether a provider's token and environment are valid
//! ```
//!
//! The ETag covers the results, not the configuration. The same flags give another context different results,
//! so a 304 would otherwise keep the previous user's values. A client that names a configuration this node
//! does not have yet gets no 304 either.

mod answer;
mod request;

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::Guard;
use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use featureops_core::limits::{CONTEXT_OBJECTS_MAX, FLAGD_REQUEST_BYTES_MAX};
use featureops_core::refusal::clip;
use featureops_evaluation::{CompiledFlag, Evaluation, RECEIPT_ATTRIBUTE, Snapshot};
use featureops_values::json::{Json, Object};
use percent_encoding::percent_decode_str;
use prost_types::value::Kind;
use prost_types::{Struct, Value};
use serde::Serialize;
use tokio_stream::StreamExt as _;
use xxhash_rust::xxh3::Xxh3;

use crate::connectors::features::{self, Flags};
use crate::fronts::context::Overlay;
use crate::fronts::outcome::{self, Failure, Outcome, selector_fault};
use crate::fronts::selector::Scope;
use crate::fronts::sse::{self, EVENTS, INACTIVITY_DELAY_S, Version};
use crate::fronts::{Resolved, resolve_each, resolve_of_flag};
use crate::host::Host;
use crate::transport::reply::{self, json};

/// Seconds after which a rejected client may retry.
const RETRY_AFTER_S: HeaderValue = HeaderValue::from_static("1");
/// The type that a featureops provider asks for.
const TYPE: HeaderName = HeaderName::from_static("featureops-type");
/// Bytes of a key that is looked up.
const KEY_BYTES_MAX: usize = 1_024;

/// The routes.
pub fn routes(host: &Arc<Host>) -> Router {
    Router::new()
        .route("/ofrep/v1/evaluate/flags", post(all))
        .route("/ofrep/v1/evaluate/flags/", post(all))
        .route("/ofrep/v1/evaluate/flags/{key}", post(one))
        .route("/ofrep/v1/evaluate/flags/{key}/", post(one))
        .route("/ofrep/v1/check", post(check))
        .route(EVENTS, get(sse::events))
        .with_state(Arc::clone(host))
}

/// An error, of one flag or of the whole request.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Fault<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error_code: Option<&'a str>,
    error_details: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct EventStream {
    r#type: &'static str,
    endpoint: Endpoint,
    inactivity_delay_sec: u64,
}

/// Has no origin, so the client uses its current one.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Endpoint {
    request_uri: String,
}

/// A parsed request.
struct Asked {
    scope: Scope,
    attributes: Struct,
}

async fn one(State(host): State<Arc<Host>>, Path(key): Path<String>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    answer_one(&host, &key, &parts, body).await
}

/// The key, if this is the path of one flag and needs no decoding.
pub(crate) fn plain_key(path: &str) -> Option<&str> {
    let key = path.strip_prefix("/ofrep/v1/evaluate/flags/")?;
    (!key.is_empty() && !key.bytes().any(|byte| matches!(byte, b'/' | b'%'))).then_some(key)
}

pub(crate) async fn answer_one(host: &Host, key: &str, parts: &Parts, body: Body) -> Response {
    let asked = match asked(host, parts, body, Some(key)).await {
        Ok(asked) => asked,
        Err(refusal) => return refusal.response(Some(key)),
    };

    let wanted = parts.headers.get(TYPE).map(HeaderValue::as_bytes);
    let mut recall = None;
    let read = |flag: &CompiledFlag, value: &Value| {
        let fits = is_present(value) && wanted.is_none_or(|name| answer::has_type(value, name));
        fits.then(|| (value.clone(), answer::is_float(flag, value)))
    };

    let inspect = |snapshot: &Snapshot, flag: &CompiledFlag, evaluation: &Evaluation<'_>| {
        recall = wanted.and_then(|_| answer::recall(snapshot, flag, evaluation));
    };
    let resolved = match key.len() {
        0..=KEY_BYTES_MAX => {
            resolve_of_flag(host, &asked.scope, key, &asked.attributes, read, inspect)
        }
        _ => Err(Failure::NotFound),
    };

    match resolved {
        Ok(Resolved {
            served,
            reason,
            metadata,
            ..
        }) => {
            let served = served
                .as_ref()
                .map(|((value, is_float), variant)| (variant.as_str(), value, *is_float));
            let mut body = Vec::with_capacity(256);
            answer::write(&mut body, key, reason, served, scalars(metadata).as_ref());
            answer::add_recall(&mut body, recall.as_ref());
            json_response(body)
        }
        Err(Failure::TypeMismatch) if wanted.is_some() => {
            let details = format!("flag `{}` does not have the requested type", clip(key));
            Refusal::bad("TYPE_MISMATCH", details).response(Some(key))
        }
        Err(failure) => {
            let (status, code, details) = failure.ofrep(key);
            Refusal {
                status,
                code: Some(code),
                details,
            }
            .response(Some(key))
        }
    }
}

async fn check(State(host): State<Arc<Host>>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let scope = host
        .fronts
        .scope(&parts.headers, &parts.extensions, "")
        .map_err(|fault| Refusal::selector(&fault));

    let environment = read(body).await.and(scope).and_then(|scope| {
        scope.environment(&host.publisher.load(), &host.fronts.settings.environments).map_err(|name| {
            let details = format!(
                "the environment '{}' does not exist here, or the token does not cover it; see 'featureops environment list'",
                clip(&name)
            );

            Refusal::bad("UNKNOWN_ENVIRONMENT", details)
        })
    });

    match environment {
        Ok(environment) => json(
            StatusCode::OK,
            &serde_json::json!({ "environment": environment }),
        ),
        Err(refusal) => refusal.response(None),
    }
}

fn json_response(body: Vec<u8>) -> Response {
    let mut response = Response::new(Body::from(body));
    response.headers_mut().insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    response
}

fn write_entry(
    body: &mut Vec<u8>,
    flag: &CompiledFlag,
    evaluation: &Evaluation<'_>,
    metadata: Option<&Struct>,
) {
    let served = match Outcome::of(evaluation) {
        Outcome::Served(_, value) if !is_present(value) => Err(Failure::General),
        Outcome::Served(variant, value) => {
            Ok(Some((variant, value, answer::is_float(flag, value))))
        }
        Outcome::CodeDefault | Outcome::Disabled => Ok(None),
        Outcome::Failed(failure) => Err(failure),
    };

    match served {
        Ok(served) => answer::write(
            body,
            flag.key(),
            outcome::reason(evaluation.reason),
            served,
            metadata,
        ),
        Err(failure) => {
            let (_, code, error_details) = failure.ofrep(flag.key());
            answer::append(
                body,
                &Fault {
                    key: Some(flag.key()),
                    error_code: Some(code),
                    error_details,
                },
            );
        }
    }
}

async fn all(State(host): State<Arc<Host>>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let asked = match asked(&host, &parts, body, None).await {
        Ok(asked) => asked,
        Err(refusal) => return refusal.response(None),
    };

    let published = Guard::into_inner(host.publisher.load());
    let selection = asked.scope.select(&published);
    let mut body = Vec::with_capacity(32 << 10);
    let mut digest = Xxh3::new();
    let mut digested = 0;
    body.extend_from_slice(br#"{"flags":["#);
    let is_own = parts.headers.contains_key(TYPE);
    let add = |flag: &CompiledFlag, evaluation: &Evaluation<'_>, metadata: Option<Struct>| {
        if body.last() != Some(&b'[') {
            body.push(b',');
        }
        let start = body.len();
        let mut metadata = scalars(metadata);
        write_entry(&mut body, flag, evaluation, metadata.as_ref());
        let recall = is_own
            .then(|| answer::recall(&published.snapshot, flag, evaluation))
            .flatten();
        answer::add_recall(&mut body, recall.as_ref());

        // A receipt changes with time, but an older one is as good while user, generation and signing key stay.
        if let Some(arm) = evaluation.assignment
            && metadata
                .as_mut()
                .is_some_and(|metadata| metadata.fields.remove(RECEIPT_ATTRIBUTE).is_some())
        {
            let user = asked.attributes.fields.get("targetingKey").map(Json);
            let mut stable = Vec::new();
            let key = published.receipt_keys.first().map(|key| key.id());
            answer::append(
                &mut stable,
                &(user, arm.experiment, arm.generation, key, recall),
            );

            write_entry(&mut stable, flag, evaluation, metadata.as_ref());
            digest.update(body.get(digested..start).unwrap_or_default());
            digest.update(&stable);
            digested = body.len();
        }
    };

    if let Err(full) = resolve_each(
        &host,
        &published,
        &selection,
        (&asked.attributes, &parts.extensions),
        add,
    )
    .await
    {
        let status = StatusCode::TOO_MANY_REQUESTS;
        let details = full.message().to_owned();
        return Refusal {
            status,
            code: Some("GENERAL"),
            details,
        }
        .response(None);
    }

    body.extend_from_slice(br#"],"metadata":"#);
    answer::append(
        &mut body,
        &Object(scalars(selection.metadata(&asked.scope)).as_ref()),
    );

    body.extend_from_slice(br#","eventStreams":"#);

    // Stock providers add the address to their URL's origin, and ours to the whole URL.
    let prefix = if is_own {
        ""
    } else {
        sse::forwarded_prefix(&parts.headers)
    };

    let endpoint = Endpoint {
        request_uri: prefix.to_owned() + &sse::uri_with_ticket(&asked.scope, &parts.extensions),
    };
    answer::append(
        &mut body,
        &[EventStream {
            r#type: "sse",
            endpoint,
            inactivity_delay_sec: INACTIVITY_DELAY_S,
        }],
    );

    body.push(b'}');
    digest.update(body.get(digested..).unwrap_or_default());
    let tag = format!("\"{:032x}\"", digest.digest128());
    let fresh = || Version::of(&published, &asked.scope).satisfies(&query(&parts));
    let mut response = if has(&parts.headers, &tag) && fresh() {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        json_response(body)
    };

    // Hexadecimal digits and quotes.
    if let Ok(tag) = HeaderValue::try_from(tag) {
        response.headers_mut().insert(header::ETAG, tag);
    }
    response
}

/// OFREP's schema allows only booleans, strings and numbers in metadata.
fn scalars(metadata: Option<Struct>) -> Option<Struct> {
    let mut metadata = metadata?;
    metadata.fields.retain(|_, value| {
        matches!(
            value.kind,
            Some(Kind::BoolValue(_) | Kind::StringValue(_) | Kind::NumberValue(_))
        )
    });
    Some(metadata)
}

/// Null is no value that a client could take.
const fn is_present(value: &Value) -> bool {
    !matches!(value.kind, None | Some(Kind::NullValue(_)))
}

/// Whether the client already has the response with this ETag.
#[must_use]
pub fn has(headers: &HeaderMap, tag: &str) -> bool {
    let listed = headers
        .get_all(header::IF_NONE_MATCH)
        .iter()
        .filter_map(|value| value.to_str().ok());
    let mut tags = listed.flat_map(|list| list.split(',')).map(str::trim);
    let bare = tag.trim_matches('"');
    tags.any(|listed| {
        listed == "*"
            || listed
                .strip_prefix("W/")
                .unwrap_or(listed)
                .trim_matches('"')
                == bare
    })
}

/// A query, decoded; of a repeated name the last.
pub fn query(parts: &Parts) -> BTreeMap<String, String> {
    let query = parts.uri.query().unwrap_or_default();
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs
        .map(|(name, value)| (decoded(name), decoded(value)))
        .collect()
}

fn decoded(text: &str) -> String {
    percent_decode_str(&text.replace('+', " "))
        .decode_utf8_lossy()
        .into_owned()
}

/// Why a request was rejected.
pub struct Refusal {
    status: StatusCode,
    code: Option<&'static str>,
    details: String,
}

impl Refusal {
    /// A selector that cannot be read.
    #[must_use]
    pub fn selector(fault: &str) -> Self {
        Self::bad("GENERAL", selector_fault(fault))
    }

    fn bad(code: &'static str, details: String) -> Self {
        Self {
            status: StatusCode::BAD_REQUEST,
            code: Some(code),
            details,
        }
    }

    /// Converts it to a gRPC status.
    pub(super) fn status(self) -> tonic::Status {
        match self.status {
            StatusCode::TOO_MANY_REQUESTS | StatusCode::PAYLOAD_TOO_LARGE => {
                tonic::Status::resource_exhausted(self.details)
            }
            _ => tonic::Status::invalid_argument(self.details),
        }
    }

    /// As it is sent; `key` is the flag's, if it was about one.
    #[must_use]
    pub fn response(self, key: Option<&str>) -> Response {
        let key = key.filter(|_| self.code.is_some());
        let fault = Fault {
            key,
            error_code: self.code,
            error_details: self.details,
        };
        let mut response = json(self.status, &fault);
        if matches!(
            self.status,
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
        ) {
            response
                .headers_mut()
                .insert(header::RETRY_AFTER, RETRY_AFTER_S);
        }
        response
    }
}

/// The response for an unauthorized or rate-limited caller.
#[must_use]
pub fn turned_away(status: &tonic::Status) -> Response {
    let http = match status.code() {
        tonic::Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        tonic::Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        tonic::Code::InvalidArgument => StatusCode::BAD_REQUEST,
        tonic::Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::FORBIDDEN,
    };
    let code = (http == StatusCode::SERVICE_UNAVAILABLE).then_some("PROVIDER_NOT_READY");
    Refusal {
        status: http,
        code,
        details: status.message().to_owned(),
    }
    .response(None)
}

async fn asked(
    host: &Host,
    parts: &Parts,
    body: Body,
    key: Option<&str>,
) -> Result<Asked, Refusal> {
    let scope = host.fronts.scope(&parts.headers, &parts.extensions, "");
    let scope = scope.map_err(|fault| Refusal::selector(&fault))?;
    check_type(&parts.headers)?;
    let body = read(body).await?;
    let context = context(&body)?;
    let mut attributes = Overlay::of(host).over(context, &parts.headers);
    if let Some(relay) = host.connectors.relay() {
        // Most requests need no node, and then no future.
        if let Some(missing) = relay.missing_answers(host, Flags::Scope(&scope), key, &attributes) {
            Box::pin(relay.fetch_answers(host, missing, &attributes)).await;
        }
    } else if features::is_configured(host) {
        Box::pin(features::enrich(
            host,
            Flags::Scope(&scope),
            key,
            &mut attributes,
        ))
        .await;
    }

    Ok(Asked { scope, attributes })
}

/// An evaluation may imply an exposure. Requiring JSON forces a CORS preflight, so that no page can make a
/// visitor's browser report exposures. A request that no browser would send may omit the type.
fn check_type(headers: &HeaderMap) -> Result<(), Refusal> {
    let is_said = headers.contains_key(header::CONTENT_TYPE);
    if reply::is_json(headers) || !is_said && !headers.contains_key(header::ORIGIN) {
        return Ok(());
    }
    let details = reply::SEND_JSON.to_owned();
    Err(Refusal {
        status: StatusCode::UNSUPPORTED_MEDIA_TYPE,
        code: Some("GENERAL"),
        details,
    })
}

/// A body, within the bound.
pub(super) async fn read(body: Body) -> Result<Vec<u8>, Refusal> {
    let mut frames = body.into_data_stream();
    let mut bytes = Vec::new();
    while let Some(frame) = frames.next().await {
        let frame =
            frame.map_err(
                |error| match tonic::Status::try_from_error(error.into_inner()) {
                    // The node holds as many bytes of requests as it may.
                    Ok(status) => Refusal {
                        status: StatusCode::TOO_MANY_REQUESTS,
                        code: None,
                        details: status.message().to_owned(),
                    },
                    Err(error) => {
                        Refusal::bad("GENERAL", format!("the body was not read: {error}"))
                    }
                },
            )?;

        if bytes.len() + frame.len() > FLAGD_REQUEST_BYTES_MAX {
            return Err(Refusal {
                status: StatusCode::PAYLOAD_TOO_LARGE,
                code: None,
                details: format!(
                    "the body has more than {FLAGD_REQUEST_BYTES_MAX} bytes: send only the attributes that \
                     rules use"
                ),
            });
        }

        bytes.extend_from_slice(&frame);
    }

    if featureops_values::json::has_more_objects_than(&bytes, CONTEXT_OBJECTS_MAX) {
        // Malformed JSON keeps the protocol's own error. This check builds no values.
        if serde_json::from_slice::<serde::de::IgnoredAny>(&bytes).is_err() {
            return Err(Refusal::bad(
                "INVALID_CONTEXT",
                "Provider context is not valid".to_owned(),
            ));
        }

        let details = format!(
            "the body has more than {CONTEXT_OBJECTS_MAX} JSON objects: send fewer attributes"
        );
        return Err(Refusal {
            status: StatusCode::PAYLOAD_TOO_LARGE,
            code: None,
            details,
        });
    }

    Ok(bytes)
}

/// The context in a body; `None` for an empty body or null. serde_json limits the depth to 128 levels.
///
/// # Errors
/// The body or its context is not a JSON object.
pub fn context(body: &[u8]) -> Result<Option<Struct>, Refusal> {
    if body.iter().all(u8::is_ascii_whitespace) {
        return Ok(None);
    }
    request::context(body).map_err(|_| {
        Refusal::bad(
            "INVALID_CONTEXT",
            "Provider context is not valid".to_owned(),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_is_found_in_any_form() {
        let has = |text: &'static str| {
            let headers =
                HeaderMap::from_iter([(header::IF_NONE_MATCH, HeaderValue::from_static(text))]);
            has(&headers, "\"ab12\"")
        };
        for known in ["\"ab12\"", "W/\"ab12\"", "ab12", "\"x\", \"ab12\"", "*"] {
            assert!(has(known), "{known}");
        }
        assert!(!has("\"ab\"") && !has(""));
    }

    #[test]
    fn no_page_of_another_site_asks() {
        let checked = |pairs: &[(header::HeaderName, &'static str)]| {
            let pairs = pairs
                .iter()
                .map(|(name, value)| (name.clone(), HeaderValue::from_static(value)));
            check_type(&HeaderMap::from_iter(pairs)).is_ok()
        };
        assert!(
            checked(&[]) && checked(&[(header::CONTENT_TYPE, "Application/JSON; charset=utf-8")])
        );
        for other in [
            "application/jsonx",
            "text/plain",
            "application/x-www-form-urlencoded",
            "multipart/form-data",
        ] {
            assert!(!checked(&[(header::CONTENT_TYPE, other)]), "{other}");
        }
        assert!(!checked(&[(header::ORIGIN, "http://elsewhere")]));
    }

    #[test]
    fn a_context_is_an_object_or_nothing() {
        for nothing in ["", "  ", "{}", r#"{"context":null}"#] {
            assert!(
                context(nothing.as_bytes()).ok().unwrap().is_none(),
                "{nothing}"
            );
        }
        assert!(context(br#"{"context":{"a":1}}"#).ok().unwrap().is_some());
        let deep = format!("{{\"context\":{}", "{\"a\":".repeat(100_000));
        for bad in [
            "x",
            "[]",
            r#"{"context":"x"}"#,
            r#"{"context":[]}"#,
            r#"{"context":"#,
            &deep,
        ] {
            assert!(context(bad.as_bytes()).is_err());
        }
    }

    #[test]
    fn a_query_is_decoded() {
        assert_eq!(decoded("a%2Fb+c%3d%zz%"), "a/b c=%zz%");
    }
}
