//! The steps of every request: session, CSRF checks, sign-in, the form's action, and the page.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Method, Request, StatusCode, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use featureops_proto::internal::Rpc as _;
use featureops_proto::v1;
use futures_util::StreamExt as _;
use maud::html;
use prost::Message as _;
use tonic::{Code, Status};

use crate::api::Api;
use crate::context::{Context, Outcome};
use crate::form::Form;
use crate::session::{self, Jar, Notice, Session, Warnings};
use crate::ui::{self, layout};
use crate::{Backend, Console, Result, assets, consequences, pages, response, sign_in};

const FORM_BYTES_MAX: usize = 8 << 20;
const DEFAULT_ENVIRONMENT: &str = "production";
/// Browsers then reconnect, which checks their token again.
const STREAM_LIFETIME: Duration = Duration::from_secs(60);

pub async fn serve(
    console: &Console,
    request: Request<tonic::body::Body>,
    backend: Arc<dyn Backend>,
) -> Response {
    let (head, body) = request.into_parts();
    let mut jar = console.keys.jar(backend.as_ref(), &head.headers);
    let mut response = route(console, &head, Body::new(body), backend, &mut jar)
        .await
        .unwrap_or_else(|error| {
            let content =
                html! { (ui::error(&error)) a.button href="/console/" { "Back to the console" } };
            response::page(
                Some(&error),
                layout::standalone("The request failed", content),
            )
        });

    for cookie in jar.changes {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    response::finish(&head.headers, response).await
}

async fn route(
    console: &Console,
    head: &Parts,
    body: Body,
    backend: Arc<dyn Backend>,
    jar: &mut Jar<'_>,
) -> Result<Response> {
    let Some(path) = head.uri.path().strip_prefix("/console/") else {
        return Ok(response::redirect("/console/"));
    };
    let posted = head.method == Method::POST && path != "events";
    if !posted && !matches!(head.method, Method::GET | Method::HEAD) {
        return Ok(StatusCode::METHOD_NOT_ALLOWED.into_response());
    }
    if let Some(asset) = assets::serve(path, head.uri.query()) {
        return Ok(asset);
    }
    let mut form = Form::default();
    form.extend(head.uri.query().unwrap_or_default().as_bytes())?;
    if posted {
        let bytes = axum::body::to_bytes(body, FORM_BYTES_MAX).await;
        form.extend(
            &bytes.map_err(|_| {
                Status::out_of_range("The form is incomplete or larger than 8 MiB.")
            })?,
        )?;
    }

    let session = open_session(console, head, posted.then_some(&form), jar)?;

    let mut cx = Context {
        now_ms: backend.now_ms(),
        token_time_ms: backend.token_time_ms(),
        api: Api {
            backend,
            token: session.token.clone(),
        },
        caller: v1::Caller::default(),
        is_password_session: session.by_password,
        origin: origin(console, head),
        requires_approval: false,
        back: Some(form.text("back"))
            .filter(|url| is_own_page(url))
            .unwrap_or_default(),
        problem: OnceLock::new(),
        unconfirmed: OnceLock::new(),
        found: Arc::default(),
        is_foreign: OnceLock::new(),
        names: Arc::default(),
        environment: form.text("env"),
        // The colon is the only character of a key that clients escape.
        path: path.trim_end_matches('/').replace("%3A", ":"),
        csrf: session::csrf_token(&session, &session::random_id()?),
        form,
        posted,
    };

    if sign_in::serves(&cx) {
        return Box::pin(sign_in::serve(console, &cx, jar)).await;
    }
    cx.caller = match cx.read(v1::GetCallerRequest::default()).await {
        Err(status) if status.code() == Code::Unauthenticated && path != "events" => {
            let next = head
                .uri
                .path_and_query()
                .map_or("", |target| target.as_str());

            return Ok(response::redirect(
                &cx.url_with("sign-in", &[("next", next)]),
            ));
        }
        caller => caller?,
    };

    if cx.environment.is_empty() {
        let preferred = cx
            .caller
            .environments
            .iter()
            .min_by_key(|id| *id != DEFAULT_ENVIRONMENT);

        cx.environment = preferred
            .map_or(DEFAULT_ENVIRONMENT, String::as_str)
            .to_owned();
    }

    featureops_proto::check_id(&cx.environment)
        .map_err(|error| Status::invalid_argument(format!("Environment {error}")))?;
    if path == "events" {
        return events(&cx).await;
    }
    if pages::shows_metrics(&cx) {
        cx.read_metric_names().await?;
    }
    if cx.segment(0) == "parts" {
        let (content, error) = pages::part(&cx).await.map_or_else(
            |error| (ui::error(&error), Some(error)),
            |markup| (markup, None),
        );

        return Ok(response::page(error.as_ref(), content));
    }

    let policy = cx
        .optional(v1::GetChangePolicyRequest {
            parent: cx.parent(),
        })
        .await?;

    cx.requires_approval = policy.is_some_and(|policy| policy.require_approval);
    if policy.is_some() {
        check_environment_exists(&cx)?;
    }

    let (notice, warnings) = if head.headers.contains_key("featureops-refresh") {
        (None, None)
    } else {
        (jar.take::<Notice>(), jar.take::<Warnings>())
    };

    page(&cx, jar, notice, warnings.unwrap_or_default().0).await
}

/// The browser's session, or a new one. A posted form needs an existing session, and must come from the console itself.
fn open_session(
    console: &Console,
    head: &Parts,
    posted: Option<&Form>,
    jar: &mut Jar<'_>,
) -> Result<Session> {
    let is_genuine = |session: &Session, form: &Form| {
        is_same_origin(console, head) && session::is_csrf_token(session, form.raw("csrf"))
    };
    match jar.get::<Session>() {
        Some(session) if posted.is_none_or(|form| is_genuine(&session, form)) => Ok(session),
        _ if posted.is_some() => Err(Status::permission_denied(
            "Nothing was changed: the form has expired or came from another site. Reload the page and try again.",
        )),
        _ => {
            let session = Session::new(String::new())?;

            // Embedded requests from other sites carry no cookie, and must not replace the user's.
            if head
                .headers
                .get("sec-fetch-dest")
                .is_none_or(|kind| kind == "document" || kind == "empty")
            {
                jar.set(&session)?;
            }

            Ok(session)
        }
    }
}

/// Refuses an environment that the caller's list lacks, and suggests a similar one.
fn check_environment_exists(cx: &Context) -> Result<()> {
    let known = &cx.caller.environments;
    let is_known = cx.environment == DEFAULT_ENVIRONMENT || known.contains(&cx.environment);
    if !is_known {
        let near =
            featureops_text::nearest::nearest(&cx.environment, known.iter().map(String::as_str));
        let hint = near.map_or_else(
            || "Create it on the Environments page.".to_owned(),
            |near| format!("Did you mean {near}?"),
        );

        return Err(Status::not_found(format!(
            "There is no environment {}. {hint}",
            cx.environment
        )));
    }

    Ok(())
}

/// Whether a redirect to this address stays in the console.
fn is_own_page(url: &str) -> bool {
    url.starts_with("/console/")
        && url
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b'\\')
        && !url.contains("/..")
}

fn origin(console: &Console, head: &Parts) -> String {
    let host = head
        .uri
        .authority()
        .map(|authority| authority.as_str())
        .or_else(|| head.headers.get("host")?.to_str().ok());
    let scheme = if console.https { "https" } else { "http" };
    console
        .origin
        .clone()
        .unwrap_or_else(|| format!("{scheme}://{}", host.unwrap_or("localhost:7400")))
}

fn is_same_origin(console: &Console, head: &Parts) -> bool {
    let text = |name: &str| {
        head.headers
            .get(name)
            .map(|value| value.to_str().unwrap_or_default())
    };

    if let Some(site) = text("sec-fetch-site") {
        return matches!(site, "same-origin" | "none");
    }
    let host = head
        .uri
        .authority()
        .map(|authority| authority.as_str())
        .or_else(|| text("host"));

    text("origin").is_none_or(|origin| {
        console.origin.as_deref() == Some(origin)
            || origin
                .split_once("://")
                .is_some_and(|(_, from)| host == Some(from))
    })
}

/// A form posts to its own page. If it fails, that page is shown again with the error and the input.
async fn page(
    cx: &Context,
    jar: &mut Jar<'_>,
    notice: Option<Notice>,
    mut warnings: Vec<String>,
) -> Result<Response> {
    let mut error = None;
    let mut result = html! {};
    if cx.posted {
        let outcome = pages::act(cx).await;
        warnings = consequences::after_form(cx);

        // A page may have taken the refusal for another one.
        let question = cx
            .unconfirmed
            .get()
            .map(|found| consequences::question(cx, found));
        match question.map_or(outcome, |question| Ok(Outcome::Show(question))) {
            Ok(Outcome::Done { url, notice }) => {
                jar.set(&Notice(notice))?;
                if !warnings.is_empty() {
                    jar.set(&Warnings(warnings))?;
                }
                return Ok(response::redirect(if cx.back.is_empty() {
                    &url
                } else {
                    &cx.back
                }));
            }
            Ok(Outcome::Show(content)) => result = content,
            Err(status) => {
                result = cx.reject(&status);
                error = Some(status);
            }
        }
    }

    let page = pages::show(cx).await.unwrap_or_else(|status| {
        let title = match status.code() {
            Code::NotFound => "Not found",
            Code::PermissionDenied => "You do not have access",
            _ => "This page is unavailable",
        };

        let status = without_resource_path(cx, status);
        let content = html! {
            @if error.is_none() {
                (ui::error(&status))
            }
            p { a.button href=(cx.url("")) { "Go home" } }
        };
        error.get_or_insert(status);
        ui::Page::new(title, content)
    });

    // A failure to read the clock must not hide the page.
    let clock = cx.read(v1::GetClockRequest {}).await.unwrap_or_default();
    let notice = notice.map(|notice| notice.0);
    Ok(response::page(
        error.as_ref(),
        layout::render(cx, &page, notice, &warnings, &clock, result),
    ))
}

/// The API names a missing resource by its path, which a reader of the console has never seen.
fn without_resource_path(cx: &Context, status: Status) -> Status {
    let noun = match cx.segment(0) {
        "stale" => "flag",
        collection => collection.trim_end_matches('s'),
    };
    let resource = cx.name(&format!("{noun}s"), cx.key());

    if status.code() == Code::NotFound && status.message().contains(&resource) {
        Status::not_found(format!(
            "There is no {noun} {} in {}. Check the address, or choose another environment.",
            cx.key(),
            cx.environment
        ))
    } else {
        status
    }
}

async fn events(cx: &Context) -> Result<Response> {
    let request = v1::WatchRevisionRequest {
        parent: cx.parent(),
    };
    let revisions = cx
        .api
        .open(v1::WatchRevisionRequest::METHOD, request.encode_to_vec())
        .await?;

    let events = futures_util::stream::unfold(revisions, |mut revisions| async move {
        let revision = v1::ClusterRevision::decode(revisions.message().await.ok()??)
            .ok()?
            .revision;
        let event = Event::default()
            .retry(Duration::from_millis(500))
            .data(revision.to_string());
        Some((Ok::<_, Infallible>(event), revisions))
    });

    let stream = Sse::new(events.take_until(tokio::time::sleep(STREAM_LIFETIME)))
        .keep_alive(KeepAlive::default());
    Ok(stream.into_response())
}
