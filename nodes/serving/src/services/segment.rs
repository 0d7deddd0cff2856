//! Segment's HTTP tracking API. The write key is a token, sent as the user of basic authentication, in the query or in the body.
//!
//! Every address takes one message, a list or a batch, and reads each message's `type`.

pub(crate) mod messages;
mod pixel;
mod settings;

use std::io::Read as _;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::routing::{get, post};
use base64::Engine as _;
use featureops_connectors::segment::{Body, Call};
use featureops_core::access::grant::Grant;
use featureops_core::access::{Admitted, Now, rules};
use featureops_core::paths::SEGMENT;
use featureops_core::paths::{BEACON, PIXEL};
use featureops_core::refusal;
use featureops_proto::ErrorCode;
use featureops_proto::v1::Verdict;
use featureops_proto::v1::token::Role;
use messages::{Arrival, Converted};
use serde_json::{Value, json};
use tonic::{Code, Status};

use crate::alarms::webhook::plain;
use crate::fronts::cors;
use crate::host::Host;
use crate::services::facts::Facts;
use crate::transport::budget::{Account, Held};
use crate::transport::reply;

/// Segment's limit.
const MAX_BATCH_BYTES: usize = 500 << 10;
/// The memory that the batch's context may take, over all messages that inherit it.
const MAX_INHERITED_BYTES: usize = 16 << 20;
/// Rejected messages that a response names.
const MAX_NAMED: usize = 20;
const ENVIRONMENT_HEADER: &str = "featureops-environment";

pub(crate) fn routes(host: &Arc<Host>) -> Router {
    let handler = |State(host): State<Arc<Host>>, request: Request| async move {
        match Box::pin(receive(host, request)).await {
            Ok(body) => reply::json(StatusCode::OK, &body),
            // Segment's libraries retry only on 429 and 5xx, and a message id makes that safe.
            Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::Aborted) => {
                plain(&Status::unavailable(status.message()))
            }
            Err(status) => plain(&status),
        }
    };

    let pixel = |State(host): State<Arc<Host>>, request: Request| async move {
        let received = async { Box::pin(receive(host, pixel::with_body(request)?)).await };
        received
            .await
            .map_or_else(|status| plain(&status), |_| pixel::image())
    };

    let paths = SEGMENT
        .into_iter()
        .chain([BEACON])
        .flat_map(|path| [path.to_owned(), format!("{path}/")]);

    paths
        .fold(settings::routes(), |router, path| {
            router.route(&path, post(handler))
        })
        .route(&format!("{PIXEL}{{call}}"), get(pixel))
        .with_state(Arc::clone(host))
}

fn invalid(message: impl ToString) -> Status {
    refusal::coded(ErrorCode::InvalidArgument, message)
}

/// Counts memory that grew out of a request against the node's budget, until the result is dropped.
fn hold(request: &Parts, bytes: usize) -> Result<Option<Held>, Status> {
    let held = request
        .extensions
        .get::<Arc<Account>>()
        .map(|account| account.hold(bytes))
        .transpose();
    held.map_err(|full| Status::unavailable(Status::from(full).message()))
}

async fn read(
    headers: &HeaderMap,
    body: axum::body::Body,
    limit: usize,
) -> Result<Vec<u8>, Status> {
    let too_large = || {
        invalid(format!(
            "the body is incomplete or exceeds {} KB; send smaller batches",
            limit >> 10
        ))
    };

    let mut bytes: Vec<u8> = match axum::body::to_bytes(body, limit).await {
        Ok(bytes) => bytes.into(),
        // The node's memory budget is used up, or the connection broke.
        Err(error) => {
            return Err(Status::try_from_error(error.into_inner()).map_or_else(
                |_| too_large(),
                |status| Status::unavailable(status.message()),
            ));
        }
    };

    match headers
        .get(header::CONTENT_ENCODING)
        .map(HeaderValue::as_bytes)
    {
        None | Some(b"identity") => {}
        Some(b"gzip") => {
            let packed = std::mem::take(&mut bytes);
            let mut decoder =
                flate2::read::MultiGzDecoder::new(packed.as_slice()).take(limit as u64 + 1);
            decoder
                .read_to_end(&mut bytes)
                .map_err(|error| invalid(format!("the body is not valid gzip: {error}")))?;
        }
        Some(_) => return Err(invalid("content-encoding must be gzip, or absent")),
    }

    if bytes.len() > limit {
        Err(too_large())
    } else {
        Ok(bytes)
    }
}

fn authenticate(
    host: &Host,
    request: &Parts,
    body: &Body<'_>,
) -> Result<Option<Arc<Grant>>, Status> {
    let header = request
        .headers
        .get(header::AUTHORIZATION)
        .and_then(|value| value.to_str().ok()?.split_once(' '));

    let in_header = header.and_then(|(scheme, text)| {
        if !scheme.eq_ignore_ascii_case("basic") {
            return Some(text.to_owned());
        }
        let decoded = String::from_utf8(
            base64::engine::general_purpose::STANDARD
                .decode(text.trim())
                .ok()?,
        )
        .ok()?;

        decoded.split(':').next().map(str::to_owned)
    });

    // A beacon cannot set headers.
    let in_query = || {
        request
            .uri
            .query()?
            .split('&')
            .find_map(|pair| pair.strip_prefix("writeKey="))
            .map(str::to_owned)
    };

    let key = in_header
        .filter(|key| !key.is_empty())
        .or_else(in_query)
        .or_else(|| Some(body.write_key()?.into_owned()));

    let bearer = key.map(|key| {
        HeaderValue::try_from(format!("Bearer {}", key.trim()))
            .unwrap_or(HeaderValue::from_static("Bearer ?"))
    });

    let headers = HeaderMap::from_iter(bearer.map(|value| (header::AUTHORIZATION, value)));
    let now = Now {
        log_ms: host.log_time_ms(),
        monotonic_ms: host.clock.monotonic_ms(),
    };

    match host
        .access
        .admit(Some(&rules::SDK_EVENTS), &request.uri, &headers, None, now)?
    {
        Admitted::Granted(grant) => Ok(Some(grant)),
        Admitted::Open => {
            // Without tokens, any web page could post a form here.
            let called = request
                .headers
                .get(header::HOST)
                .and_then(|value| value.to_str().ok());

            cors::check_origin(
                &host.fronts.settings.cors_origins,
                &Request::from_parts(request.clone(), ()),
                called,
            )?;

            Ok(None)
        }
    }
}

fn environment<'a>(headers: &'a HeaderMap, grant: Option<&'a Grant>) -> Result<&'a str, Status> {
    let environment = match (
        headers.get(ENVIRONMENT_HEADER),
        grant.and_then(Grant::environments),
    ) {
        (Some(named), _) => featureops_core::request::environment(
            named.to_str().unwrap_or("?"),
            ENVIRONMENT_HEADER,
        )?,
        (None, Some([only])) => only,
        (None, _) => "production",
    };
    grant
        .map_or(Ok(()), |grant| grant.check_environment(environment))
        .map(|()| environment)
}

async fn receive(host: Arc<Host>, request: Request) -> Result<Value, Status> {
    let (request, body) = request.into_parts();
    let bytes = read(&request.headers, body, MAX_BATCH_BYTES).await?;
    let mut repaired = String::new();
    let body = Body::read(&bytes, &mut repaired).map_err(invalid)?;
    let grant = authenticate(&host, &request, &body)?;

    // Everyone who sees the image can read its address, and any page can load it.
    if request.uri.path().starts_with(PIXEL)
        && !grant
            .as_ref()
            .is_some_and(|grant| grant.roles().contains(&Role::Browser))
    {
        let message =
            "a tracking pixel's writeKey must be a token with the role browser".to_owned();
        return Err(refusal::permission_denied("ROLE_MISSING", message));
    }

    let environment = environment(&request.headers, grant.as_deref())?;
    let published = arc_swap::Guard::into_inner(host.publisher.load());
    let route = Call::of_path(request.uri.path());
    let now_ms = host.plausible_time_ms(published.snapshot.log_time_ms());
    let mut converted = Converted::new(&published.registry, environment);
    let inherited = body
        .batch
        .as_ref()
        .map_or(Some(0), |batch| converted.inherit(batch));

    if inherited
        .is_none_or(|bytes| bytes.saturating_mul(body.messages().len()) > MAX_INHERITED_BYTES)
    {
        return Err(invalid(
            "the batch's context is too large to copy into each message; send fewer or shorter traits, or smaller batches",
        ));
    }

    // The budget has only counted the bytes on the wire, and many requests may wait for the log at once.
    let mut rejected = Vec::<(usize, String)>::new();
    let mut held = Vec::new();
    for (index, message) in body.messages().enumerate() {
        if message
            .as_ref()
            .is_ok_and(|message| message.is_withheld(body.batch.as_ref()))
        {
            let reason = r#"skipped, because its integrations exclude featureops; to count it, add "featureops": true"#;
            rejected.push((index, reason.to_owned()));
            continue;
        }

        let added = message.and_then(|message| {
            let skew_ms = message.skew_ms(body.batch.as_ref(), now_ms);
            converted.add(
                &message,
                Arrival {
                    index,
                    route,
                    skew_ms,
                    time_ms: None,
                },
            )
        });

        match added {
            Ok(_) => {}
            Err(reason) if body.is_single => return Err(invalid(reason)),
            Err(reason) => {
                converted.list_unreadable(index, &reason);
                rejected.push((index, reason));
            }
        }

        held.push(hold(&request, converted.take_bytes())?);
    }

    // No budget counts this copy, so it must not wait for the log.
    drop(body);
    drop(repaired);

    while let Some((batch, envelope, sources)) = converted.next_batch() {
        let answer = Facts(Arc::clone(&host))
            .take_events(batch, &envelope, grant.as_ref())
            .await?;
        let faults = [
            Verdict::Oversized,
            Verdict::MissingValue,
            Verdict::OutOfScale,
            Verdict::UnknownVariant,
            Verdict::Early,
        ];

        let faults = answer
            .verdicts
            .into_iter()
            .filter(|event| faults.contains(&event.verdict()));

        rejected.extend(
            faults.filter_map(|event| Some((*sources.get(event.index as usize)?, event.detail))),
        );
    }

    if rejected.is_empty() {
        return Ok(json!({ "success": true }));
    }
    let named: Vec<_> = rejected
        .iter()
        .take(MAX_NAMED)
        .map(|(index, reason)| json!({ "index": index, "reason": reason }))
        .collect();

    Ok(json!({ "success": true, "problems": named, "problemCount": rejected.len() }))
}
