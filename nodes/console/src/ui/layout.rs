//! The frame around every page: navigation, environment switcher and heading.

use maud::{DOCTYPE, Markup, Render, html};

use super::{hidden, options};
use crate::assets;
use crate::context::Context;

/// Path, label, and the icon as an SVG path on a grid of 20.
type Entry = (&'static str, &'static str, &'static str);

const NAVIGATION: &[(&str, &[Entry])] = &[
    (
        "",
        &[
            ("", "Overview", "M3 3h5v8H3zM12 3h5v3h-5zM12 10h5v7h-5zM3 15h5v2H3z"),
            ("ask", "Ask", "M3 4h14v10H9l-4 3v-3H3zM7 9h6"),
            ("changes", "Changes", "M5 3v14M5 7h6a4 4 0 014 4v6M12 14l3 3 3-3"),
            ("digest", "Digest", "M4 3h12v14H4zM7 7h6M7 10h6M7 13h3"),
        ],
    ),
    (
        "Release",
        &[
            ("flags", "Flags", "M4 18V3h12l-3 4 3 4H4"),
            (
                "segments",
                "Segments",
                "M7 4a3 3 0 100 6 3 3 0 000-6M2 17c0-6 10-6 10 0M13 5c3 0 3 5 0 5M15 13c2 1 3 2 3 4",
            ),
            ("environments", "Environments", "M10 3l8 4-8 4-8-4zM2 12l8 4 8-4"),
            ("guardrails", "Guardrails", "M10 2l7 3v4c0 4-3 7-7 9-4-2-7-5-7-9V5z"),
            ("incidents", "Incidents", "M10 3l8 14H2zM10 8v4M10 14.5v.1"),
            ("stale", "Stale flags", "M10 3a7 7 0 100 14 7 7 0 000-14M10 6v4l3 2"),
        ],
    ),
    (
        "Optimize",
        &[
            ("experiments", "Experiments", "M7 3h6M8 3v5l-5 9h14l-5-9V3M6 12h8"),
            ("decisions", "Decisions", "M3 3h14v14H3zM7 10l2 2 4-4"),
            ("campaigns", "Campaigns", "M2 15l5-5 4 3 7-8M13 5h5v5"),
            ("design", "Design", "M3 17l1-4L14 3l3 3L7 16zM12 5l3 3"),
            ("memory", "Memory", "M10 5L3 3v12l7 2 7-2V3zM10 5v12"),
            ("metrics", "Metrics", "M4 17v-6M10 17V3M16 17V8"),
        ],
    ),
    (
        "Operate",
        &[
            ("connect", "Connect", "M7 2v4M13 2v4M4 6h12v3a6 6 0 01-12 0zM10 15v3"),
            ("models", "Models", "M10 2l7 4v8l-7 4-7-4V6zM3 6l7 4 7-4M10 10v8"),
            ("cluster", "Cluster", "M3 3h14v5H3zM3 12h14v5H3zM10 8v4"),
            ("audit", "Audit log", "M3 5h1M3 10h1M3 15h1M8 5h9M8 10h9M8 15h9"),
            ("settings", "Settings", "M3 6h14M3 14h14M7 3v6M13 11v6"),
        ],
    ),
];

#[derive(Default)]
pub struct Page {
    title: String,
    status: Markup,
    summary: Markup,
    actions: Markup,
    tabs: Markup,
    content: Markup,
    live: bool,
    result_last: bool,
}

impl Page {
    pub fn new(title: &str, content: Markup) -> Self {
        Self { title: title.to_owned(), content, ..Self::default() }
    }

    pub fn status(self, status: Markup) -> Self {
        Self { status, ..self }
    }

    pub fn summary(self, summary: impl Render) -> Self {
        Self { summary: summary.render(), ..self }
    }

    pub fn actions(self, actions: Markup) -> Self {
        Self { actions, ..self }
    }

    pub fn tabs(self, tabs: Markup) -> Self {
        Self { tabs, ..self }
    }

    /// A form's result follows the content, as an answer follows its question.
    pub fn result_last(self) -> Self {
        Self { result_last: true, ..self }
    }

    /// The browser refreshes the page when the cluster changes.
    pub fn live(self) -> Self {
        Self { live: true, ..self }
    }
}

pub fn render(cx: &Context, page: &Page, notice: Option<String>, result: Markup) -> Markup {
    let name = match cx.segment(0) {
        "new" => cx.key(),
        "import" => "flags",
        "layers" | "holdouts" => "experiments",
        name => name,
    };
    let entry = NAVIGATION.iter().flat_map(|(_, entries)| *entries).find(|(path, ..)| *path == name);
    let (section, label) = entry.map_or(("", "Overview"), |(path, label, _)| (*path, *label));
    let events = (page.live && !cx.posted).then(|| cx.url("events"));
    document(
        &format!("{} · {}", page.title, cx.environment),
        html! {
            a.skip href="#main" { "Skip to content" }
            (sidebar(cx, section))
            div.frame {
                header.top {
                    button.quiet.menu popovertarget="navigation" aria-label="Menu" { (icon("M3 5h14M3 10h14M3 15h14")) }
                    details.switcher {
                        summary.production[cx.environment == featureops_proto::internal::PRODUCTION] { span.hidden { "Environment: " } (cx.environment) }
                        div {
                            // Flags and segments have the same key everywhere.
                            @let path = if matches!(cx.segment(0), "flags" | "segments") { &cx.path } else { section };
                            @for id in &cx.caller.environments { a href={ "/console/" (path) "?env=" (id) } { (id) } }
                            a.muted href=(cx.url("environments")) { "Compare or create…" }
                        }
                    }
                    a.crumb href=(cx.url(section)) { (label) }
                    button #live .quiet hidden title="Pause or resume live updates" {}
                    select #theme aria-label="Theme" hidden { (options([("", "Auto"), ("light", "Light"), ("dark", "Dark")], "")) }
                }
                main #main tabindex="-1" data-events=[events] data-revision=(cx.caller.revision) {
                    div.heading {
                        div { div.title { h1 { (page.title) } (page.status) } p.muted { (page.summary) } }
                        div.actions { (page.actions) }
                    }
                    (page.tabs)
                    @if page.result_last { (page.content) (result) } @else { (result) (page.content) }
                }
                div #notice role="status" { @if let Some(notice) = notice { p { (notice) } } }
            }
        },
    )
}

fn sidebar(cx: &Context, section: &str) -> Markup {
    html! { nav #navigation popover aria-label="Main" {
        a.brand href=(cx.url("")) { (logo()) "featureops" }
        @for (group, entries) in NAVIGATION {
            p.group { (group) }
            @for (path, label, shape) in *entries {
                a href=(cx.url(path)) aria-current=[(*path == section).then_some("page")] { (icon(shape)) (label) }
            }
        }
        div.account {
            @if cx.caller.id.is_empty() {
                a href=(cx.url("settings/people")) { "Authentication is off" }
            } @else {
                span title=(cx.caller.id) { (super::text::person(&cx.caller.id)) }
                form method="post" action="/console/sign-out" { (hidden("csrf", &cx.csrf)) button.quiet { "Sign out" } }
            }
        }
    } }
}

/// A page for someone who may not be signed in.
pub fn standalone(title: &str, content: Markup) -> Markup {
    document(title, html! { main.standalone.card { (logo()) h1 { (title) } (content) } })
}

fn logo() -> Markup {
    html! { img src=(assets::url("icon.svg")) alt="" width="28" height="28"; }
}

fn icon(shape: &str) -> Markup {
    html! { svg.icon viewBox="0 0 20 20" aria-hidden="true" { path d=(shape) {} } }
}

fn document(title: &str, body: Markup) -> Markup {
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
