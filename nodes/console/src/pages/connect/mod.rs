//! Connecting an application: a token, code to copy, and whether its first evaluation has arrived.

pub mod events;
mod snippets;

use featureops_proto::internal::levels;

use super::tokens;
use crate::pages::prelude::*;

const FLAGS_PER_PAGE: i32 = 500;

/// The usage of the first flags, up to one that an application has used, or else of all.
pub async fn usage(cx: &Context) -> Result<v1::ListFlagUsageResponse> {
    let read =
        |token| cx.read_or_empty(cx.page_at::<v1::ListFlagUsageRequest>(FLAGS_PER_PAGE, token));
    let mut usage = read(String::new()).await?;
    while !usage.next_page_token.is_empty() && used_flag(&usage).is_none() {
        let page = read(usage.next_page_token.clone()).await?;
        usage.flags.extend(page.flags);
        usage.next_page_token = page.next_page_token;
    }
    Ok(usage)
}

fn used_flag(usage: &v1::ListFlagUsageResponse) -> Option<&v1::FlagUsage> {
    let is_used = |flag: &&v1::FlagUsage| flag.last_use_time.is_some() || flag.hidden_clients;
    usage.flags.iter().find(is_used)
}

pub fn is_connected(usage: &v1::ListFlagUsageResponse) -> bool {
    !usage.unknown_keys.is_empty() || used_flag(usage).is_some()
}

pub async fn show(cx: &Context) -> Result<Page> {
    let usage = usage(cx).await?;
    let key = cx
        .form
        .get("flag")
        .or_else(|| Some(key_of(&used_flag(&usage).or(usage.flags.first())?.flag)))
        .unwrap_or("my-flag");

    let flag = cx
        .optional(v1::GetFlagRequest {
            name: cx.name("flags", key),
        })
        .await?;

    let flag_usage = cx
        .read_or_empty(v1::GetFlagUsageRequest {
            name: cx.name("flags", key),
            days: 0,
        })
        .await?;

    let language = snippets::LANGUAGES
        .iter()
        .find(|known| known.name == cx.form.raw("language"))
        .unwrap_or(&snippets::LANGUAGES[0]);

    let content = html! {
        (card("1. Create a token", token_step(cx)))
        (card("2. Add the code", html! {
            nav.tabs aria-label="Languages" {
                @for other in &snippets::LANGUAGES {
                    a href=(cx.url_with("connect", &[("flag", key), ("language", other.name)])) aria-current=[(other.name == language.name).then_some("page")] { (other.name) }
                }
            }
            p.muted { (ui::prose(language.setup)) }
            (ui::command(&language.code(cx, key, flag.as_ref())))
            @if language.name == "Browser" && cx.caller.feature_level >= levels::STRICT_APPROVAL && flag.as_ref().is_some_and(|flag| !flag.for_clients) {
                p.banner.warning {
                    "A browser token cannot see this flag yet. "
                    a href=(cx.url(&format!("flags/{key}/settings"))) { "Let browsers and apps see it" } "."
                }
            }
        }))
        (card("3. Run it", html! {
            @if flag_usage.last_use_time.is_some() {
                (ui::banner(Tone::Good, "First evaluation received", html! {
                    (cx.link("flags", key)) " was last evaluated " (cx.time(flag_usage.last_use_time)) "."
                }))
            } @else if flag_usage.hidden_clients {
                (ui::banner(Tone::Good, "A client has fetched the flags", "It evaluates them by itself, so single evaluations may not show here."))
            } @else {
                (ui::banner(Tone::Neutral, "Waiting for the first evaluation", html! {
                    "Of " (ui::chip(key)) ". It can take a minute to show here."
                }))
            }
            (ui::first(&usage.unknown_keys, 3, |unknown| html! {
                p.muted {
                    "Clients also ask for " (ui::chip(&unknown.key)) ", which is no flag in " (cx.environment) "."
                }
            }))
            @if flag.is_none() {
                p { a href=(cx.url("new/flags")) { "Create a flag" } " for the code to read." }
            }
        }))
    };

    Ok(Page::new("Connect an app", content)
        .summary(format!(
            "Read flags of {} and send events from your application.",
            cx.environment
        ))
        .actions(html! { a.button href=(cx.url("connect/events")) { "See incoming data" } })
        .live())
}

fn token_step(cx: &Context) -> Markup {
    html! {
        @if cx.caller.id.is_empty() {
            p.muted {
                "Authentication is off, so no token is needed yet. "
                a href=(cx.url("settings/people")) { "Add a person" } " to turn it on."
            }
        } @else if cx.may(Role::Admin) {
            p.muted { "It works only in " (cx.environment) ", and cannot change anything." }
            div.actions {
                (cx.confirm("create", "Create token", "primary", html! {
                    (cx.field("name", "Application").example("shop").required())
                    (cx.field("kind", "It runs").select([("server", "On a server: keep the token secret"), ("browser", "In a browser or an app: it sees only flags for browsers and apps")]))
                }))
            }
        } @else {
            p.muted { "Ask an admin to create one on this page." }
        }
    }
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let roles: &[Role] = if cx.form.raw("kind") == "browser" {
        &[Role::Browser]
    } else {
        &[Role::Evaluate, Role::Track]
    };
    tokens::create(
        cx,
        roles,
        v1::Token {
            environments: vec![cx.environment.clone()],
            ..Default::default()
        },
    )
    .await
}
