//! The applications that call nodes and relays: their list, and the wait for a new one.

use featureops_proto::unix_ms;
use v1::application::Mode;

use crate::pages::prelude::*;

/// An application's time can be a minute behind.
const CONNECTED_MS: i64 = 5 * 60_000;
const CONNECTED_MAX: usize = 3;
const UNKNOWN_KEYS_MAX: usize = 3;

/// An application that gave no name goes by its token's.
fn name(application: &v1::Application) -> String {
    match (application.name.as_str(), application.token.as_str()) {
        ("", "") => "An unnamed application".to_owned(),
        ("", token) => text::person(token),
        (name, _) => name.to_owned(),
    }
}

fn sdk(application: &v1::Application) -> String {
    let product = format!("{} {}", application.sdk, application.sdk_version);
    match product.trim() {
        "" => "an unknown client".to_owned(),
        product => product.to_owned(),
    }
}

fn application_row(cx: &Context, application: &v1::Application) -> Vec<Html> {
    let mode = match application.mode() {
        Mode::Unspecified => "",
        Mode::Remote => "Asks featureops for each value",
        Mode::InProcess => "Evaluates by itself",
    };
    let old_secret = html! {
        @if application.old_secret_time.is_some() {
            "Used an old secret " (cx.time(application.old_secret_time))
        }
    };
    row![
        html! { strong { (name(application)) } },
        ui::titled(sdk(application), mode),
        cx.time(application.last_seen_time),
        ui::titled(text::person(&application.token), old_secret)
    ]
}

fn gaps(cx: &Context, listed: &v1::ListApplicationsResponse) -> Html {
    let is_full = |gap: &v1::MissingUses| gap.cause() == v1::missing_uses::Cause::Full;
    let has_full_token = listed.missing_uses.iter().any(is_full);
    let has_silent_server = !listed.missing_uses.iter().all(is_full);
    html! {
        @if has_silent_server {
            p.banner.warning {
                "Applications may be missing, because a node or a relay does not report its callers. "
                a href=(cx.url("cluster")) target="_blank" { "See the cluster" } "."
            }
        }
        @if has_full_token {
            p.banner.warning {
                "Applications are missing, because one token has too many. Give all processes of an application the same name."
            }
        }
    }
}

pub async fn list(cx: &Context) -> Result<Page> {
    let request = cx.current_page::<v1::ListApplicationsRequest>(PAGE_SIZE);
    let listed = cx.read(request).await?;

    Ok(Page::new("Connected apps", listing(cx, &listed))
        .summary(format!(
            "The applications that read flags or sent events in {} in the last 30 days.",
            cx.environment
        ))
        .live())
}

fn listing(cx: &Context, listed: &v1::ListApplicationsResponse) -> Html {
    let mut headings = vec!["Application", "SDK", "Last seen"];
    headings.extend((!listed.tokens_hidden && !cx.caller.id.is_empty()).then_some("Token"));
    let rows = listed
        .applications
        .iter()
        .map(|application| application_row(cx, application));
    let empty = ui::empty(
        "No application has connected",
        "One appears here within seconds of its first request.",
    );

    html! {
        (gaps(cx, listed))
        (card("", table(&headings, rows, empty)))
        (cx.pager(&listed.next_page_token))
    }
}

/// The part of the page Connect an app that the script fetches until it has nothing to wait for.
pub async fn connection(cx: &Context) -> Result<Html> {
    status(cx, cx.form.raw("app"), cx.form.raw("flag")).await
}

/// `token` is the id of the application's token, or empty for any application.
pub fn waiting(token: &str) -> Html {
    let awaited = match token {
        "" => "your application",
        token => token,
    };
    html! {
        div data-waiting {
            (ui::banner(Tone::Neutral, &format!("Waiting for {awaited}"), "It appears here within seconds of its first request."))
        }
    }
}

/// Which applications have just called with this token, or with any if it is empty, and whether they read the flag.
pub async fn status(cx: &Context, token: &str, key: &str) -> Result<Html> {
    let listed = cx
        .read_all_or_empty(v1::ListApplicationsRequest::default())
        .await?;
    let seen_ms = |application: &v1::Application| application.last_seen_time.as_ref().map(unix_ms);
    let mut connected: Vec<&v1::Application> = listed
        .applications
        .iter()
        .filter(|application| match token {
            "" => seen_ms(application) > Some(cx.now_ms - CONNECTED_MS),
            // An admin with limits may create a token, but sees no application's.
            _ if listed.tokens_hidden => {
                application.name == token
                    || token.starts_with(&format!("{}-{}", application.name, cx.environment))
            }
            _ => application.token == token,
        })
        .collect();
    connected.sort_by_key(|application| std::cmp::Reverse(seen_ms(application)));

    let is_waiting = connected.is_empty();
    // A flag's uses may be those of other applications.
    let reads = if token.is_empty() || !is_waiting {
        reads(cx, key).await?
    } else {
        html! {}
    };

    Ok(html! {
        @if is_waiting {
            (waiting(token))
            (gaps(cx, &listed))
        }
        (ui::first(connected, CONNECTED_MAX, |application| connected_banner(cx, application)))
        (reads)
        // Another application may be the one that the reader waits for.
        span data-waiting[token.is_empty()] hidden {}
    })
}

fn connected_banner(cx: &Context, application: &v1::Application) -> Html {
    let title = format!("{} is connected", name(application));
    let detail = html! {
        "It uses " (sdk(application)) ", and was last seen " (cx.time(application.last_seen_time)) "."
    };
    ui::banner(Tone::Good, &title, detail)
}

/// Whether the flag was evaluated, and which keys were asked for in vain.
async fn reads(cx: &Context, key: &str) -> Result<Html> {
    let request = v1::GetFlagUsageRequest {
        name: cx.name("flags", key),
        days: 0,
    };
    let usage = cx.read_or_empty(request).await?;
    let request = cx.first_page::<v1::ListFlagUsageRequest>(1);
    let unknown_keys = cx.read_or_empty(request).await?.unknown_keys;
    let unknown = |unknown: &v1::UnknownKey| {
        html! {
            p.muted {
                "Applications also ask for " (ui::chip(&unknown.key)) ", which is no flag in "
                (cx.environment) "."
            }
        }
    };

    Ok(html! {
        @if usage.last_use_time.is_some() {
            p {
                "First evaluation received. " (ui::chip(key)) " was last evaluated "
                (cx.time(usage.last_use_time)) "."
            }
        } @else if usage.hidden_clients {
            p.muted data-waiting {
                "An application has fetched all flags. It evaluates them by itself, so single evaluations may not show here."
            }
        } @else {
            p.muted data-waiting { "Waiting for the first evaluation of " (ui::chip(key)) "." }
        }
        (ui::first(&unknown_keys, UNKNOWN_KEYS_MAX, unknown))
    })
}
