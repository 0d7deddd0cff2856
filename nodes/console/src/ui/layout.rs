//! The frame around every page: navigation, environment switcher and heading.

use featureops_proto::v1::ClockStatus;
use featureops_text::internal::timed::clock_warning;
use maud::{DOCTYPE, Html, ToHtml, html};

use super::{hidden, navigation, options};
use crate::assets;
use crate::context::Context;

const ASK: &str = "Ask, or go to a flag or experiment";

#[derive(Default)]
pub struct Page {
    title: String,
    status: Html,
    summary: Html,
    actions: Html,
    tabs: Html,
    content: Html,
    live: bool,
    result_last: bool,
}

impl Page {
    pub fn new(title: &str, content: Html) -> Self {
        Self {
            title: title.to_owned(),
            content,
            ..Self::default()
        }
    }

    pub fn status(self, status: Html) -> Self {
        Self { status, ..self }
    }

    pub fn summary(self, summary: impl ToHtml) -> Self {
        Self {
            summary: summary.to_html(),
            ..self
        }
    }

    pub fn actions(self, actions: Html) -> Self {
        Self { actions, ..self }
    }

    pub fn tabs(self, tabs: Html) -> Self {
        Self { tabs, ..self }
    }

    /// A form's result follows the content, as an answer follows its question.
    pub fn result_last(self) -> Self {
        Self {
            result_last: true,
            ..self
        }
    }

    /// The browser refreshes the page when the cluster changes.
    pub fn live(self) -> Self {
        Self { live: true, ..self }
    }
}

pub fn render(
    cx: &Context,
    page: &Page,
    notice: Option<String>,
    warnings: &[String],
    clock: &ClockStatus,
    result: Html,
) -> Html {
    let events = (page.live && !cx.posted).then(|| cx.url("events"));
    document(
        &format!("{} · {}", page.title, cx.environment),
        html! {
            a.skip href="#main" { "Skip to content" }
            (sidebar(cx))
            div.frame {
                header.top {
                    button.quiet.menu popovertarget="navigation" aria-label="Menu" { (icon("M3 5h14M3 10h14M3 15h14")) }
                    (switcher(cx))
                    form.ask method="post" action=(cx.url("ask")) data-jump=(cx.url("parts/jump")) {
                        (hidden("csrf", &cx.csrf))
                        (hidden("action", "ask"))
                        (icon("M9 3a6 6 0 100 12A6 6 0 009 3M13.5 13.5L17 17"))
                        input name="text" required autocomplete="off" aria-label=(ASK) placeholder=(ASK) aria-keyshortcuts="Control+K Meta+K";
                        div.jumps aria-live="polite" {}
                    }
                    button #live .quiet hidden title="Pause or resume live updates" {}
                }
                (clock_banner(clock))
                (crate::consequences::banner(warnings))
                main #main tabindex="-1" data-events=[events] data-revision=(cx.caller.revision) {
                    (navigation::within_section(cx))
                    div.heading {
                        div { div.title { h1 { (page.title) } (page.status) } p.muted { (page.summary) } }
                        div.actions { (page.actions) }
                    }
                    (page.tabs)
                    @if page.result_last {
                        (page.content)
                        (result)
                    } @else {
                        (result)
                        (page.content)
                    }
                }
                dialog #sheet-frame closedby="any" {}
                div #notice role="status" {
                    @if let Some(notice) = notice.filter(|text| !text.is_empty()) {
                        p { (notice) }
                    }
                }
            }
        },
    )
}

fn clock_banner(clock: &ClockStatus) -> Html {
    html! {
        @if let Some(warning) = clock_warning(clock) {
            section #clock-behind aria-label="Warning about cluster time" {
                p.banner.warning { (warning) }
            }
        }
    }
}

fn switcher(cx: &Context) -> Html {
    let path = navigation::counterpart(cx);
    html! {
        details.switcher {
            summary.production[cx.environment == featureops_proto::internal::PRODUCTION] {
                span.hidden { "Environment: " }
                (cx.environment)
            }
            div {
                @for id in &cx.caller.environments {
                    a href={ "/console/" (path) "?env=" (id) } { (id) }
                }
                a.muted href=(cx.url("environments")) { "Manage environments" }
            }
        }
    }
}

fn sidebar(cx: &Context) -> Html {
    html! {
        nav #navigation popover aria-label="Main" {
            a.brand href=(cx.url("")) { (logo()) "featureops" }
            (navigation::sections(cx))
            select #theme aria-label="Theme" hidden {
                (options([("", "Automatic theme"), ("light", "Light theme"), ("dark", "Dark theme")], ""))
            }
            div.account {
                @if cx.caller.id.is_empty() {
                    a href=(cx.url("settings/people")) { "Authentication is off" }
                } @else {
                    span title=(cx.caller.id) { (super::text::person(&cx.caller.id)) }
                    form method="post" action="/console/sign-out" {
                        (hidden("csrf", &cx.csrf))
                        button.quiet { "Sign out" }
                    }
                }
            }
            @if cx.is_password_session {
                a.own-password href=(cx.url("password")) { "Change password" }
            }
        }
    }
}

/// A page for someone who may not be signed in.
pub fn standalone(title: &str, content: Html) -> Html {
    document(
        title,
        html! { main.standalone.card { (logo()) h1 { (title) } (content) } },
    )
}

fn logo() -> Html {
    html! { img src=(assets::url("icon.svg")) alt="" width="28" height="28"; }
}

pub fn icon(shape: &str) -> Html {
    html! { svg.icon viewBox="0 0 20 20" aria-hidden="true" { path d=(shape) {} } }
}

fn document(title: &str, body: Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · featureops" }
                link rel="icon" href=(assets::url("icon.svg"));
                link rel="stylesheet" href=(assets::url("console.css"));
                script src=(assets::url("console.js")) {}
            }
            body { (body) }
        }
    }
}
