//! The menu of eight sections, which is the same on every page, and the links within a section.

use maud::{Html, html};

use super::layout::icon;
use crate::context::Context;

/// A path and its label.
type Link = (&'static str, &'static str);

struct Section {
    first: Link,
    /// An SVG path on a grid of 20.
    icon: &'static str,
    further: &'static [Link],
}

impl Section {
    fn links(&self) -> impl Iterator<Item = Link> {
        [self.first].into_iter().chain(self.further.iter().copied())
    }
}

static SECTIONS: [Section; 8] = [
    Section {
        first: ("", "Home"),
        icon: "M3 9l7-6 7 6v8h-5v-5H8v5H3z",
        further: &[("activity", "Activity")],
    },
    Section {
        first: ("inbox", "Inbox"),
        icon: "M3 11l2-7h10l2 7v5H3zM3 11h4l1 2h4l1-2h4",
        further: &[("changes", "All changes"), ("incidents", "Incidents")],
    },
    Section {
        first: ("flags", "Flags"),
        icon: "M4 18V3h12l-3 4 3 4H4",
        further: &[
            ("segments", "Segments"),
            ("rollouts", "Rollouts"),
            ("guardrails", "Guarded flags"),
            ("stale", "Stale flags"),
        ],
    },
    Section {
        first: ("experiments", "Experiments"),
        icon: "M7 3h6M8 3v5l-5 9h14l-5-9V3M6 12h8",
        further: &[
            ("metrics", "Metrics"),
            ("campaigns", "Campaigns"),
            ("design", "Find ideas"),
            ("memory", "Past results"),
            ("layers", "Layers and holdouts"),
        ],
    },
    Section {
        first: ("environments", "Environments"),
        icon: "M10 3l7.5 4-7.5 4-7.5-4zM2.5 10.5l7.5 4 7.5-4M2.5 14l7.5 4 7.5-4",
        further: &[],
    },
    Section {
        first: ("connect", "Connect an app"),
        icon: "M7 2v4M13 2v4M4.5 6h11v3a5.5 5.5 0 01-11 0zM10 14.5V18",
        further: &[
            ("connect/applications", "Connected apps"),
            ("settings/tokens", "Tokens"),
            ("connect/events", "Incoming data"),
        ],
    },
    Section {
        first: ("settings/people", "People"),
        icon: "M7 4a3 3 0 100 6 3 3 0 000-6M2 17c0-6 10-6 10 0M13 5c3 0 3 5 0 5M15 13c2 1 3 2 3 4",
        further: &[("settings/teams", "Teams")],
    },
    Section {
        first: ("settings", "Settings"),
        icon: "M3 6h14M3 14h14M7 3v6M13 11v6",
        further: &[
            ("settings/webhooks", "Notifications"),
            ("settings/history", "Data"),
            ("models", "Models"),
            ("cluster", "Cluster"),
        ],
    },
];

/// Other views of a section's page. Any further path that is no link shows one thing, or a form.
const VIEWS: [&str; 6] = [
    "activity/all",
    "audit",
    "decisions",
    "digest",
    "design/variations",
    "memory/patterns",
];

/// The section of a page, and the section's link that leads towards it.
fn current(path: &str) -> (&'static Section, Link) {
    let path = match path.split_once('/').unwrap_or((path, "")) {
        ("new" | "bulk", collection) => collection,
        ("import", _) => "flags",
        ("holdouts", _) => "layers",
        ("decisions" | "digest" | "audit", _) => "activity",
        _ => path,
    };
    let leads_there = |link: &str| {
        path.strip_prefix(link)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let links = SECTIONS
        .iter()
        .flat_map(|section| section.links().map(move |link| (section, link)));
    let [home, ..] = &SECTIONS;
    links
        .filter(|(_, (target, _))| leads_there(target))
        .max_by_key(|(_, (target, _))| target.len())
        .unwrap_or((home, home.first))
}

/// The page that another environment opens in place of this one. Only flags and segments have the same key everywhere.
pub fn counterpart(cx: &Context) -> &str {
    let (_, (list, _)) = current(&cx.path);
    if matches!(cx.segment(0), "flags" | "segments") {
        &cx.path
    } else {
        list
    }
}

/// The menu's pages whose label contains the lowercase text.
pub fn pages_named(text: &str) -> impl Iterator<Item = Link> {
    SECTIONS
        .iter()
        .flat_map(Section::links)
        .filter(move |(_, label)| label.to_lowercase().contains(text))
}

pub fn sections(cx: &Context) -> Html {
    let (open, _) = current(&cx.path);
    html! {
        @for section in &SECTIONS {
            @let (path, label) = section.first;
            a.section href=(cx.url(path)) aria-current=[(section.first == open.first).then_some("true")] {
                (icon(section.icon))
                (label)
                @if path == "inbox" {
                    span.count data-load=(cx.url("parts/waiting")) {}
                }
            }
        }
    }
}

/// The pages of the current section or, on the page of one thing, the way back to its list.
pub fn within_section(cx: &Context) -> Html {
    let (section, (here, here_label)) = current(&cx.path);
    let is_below = cx.path != here && !VIEWS.contains(&cx.path.as_str());
    html! {
        @if is_below {
            nav.breadcrumb aria-label="Breadcrumb" {
                a href=(cx.url(here)) { (icon("M12 5l-5 5 5 5")) (here_label) }
            }
        } @else if !section.further.is_empty() {
            nav.pages aria-label="Pages" {
                @for (path, label) in section.links() {
                    a href=(cx.url(path)) aria-current=[(path == here).then_some("page")] { (label) }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_page_belongs_to_the_longest_link_that_leads_to_it() {
        for (path, section, link) in [
            ("", "", ""),
            ("ask", "", ""),
            ("decisions/7", "", "activity"),
            ("flags/settings/settings", "flags", "flags"),
            ("new/campaigns", "experiments", "campaigns"),
            ("new/segments", "flags", "segments"),
            ("connect/events", "connect", "connect/events"),
            ("settings/tokens", "connect", "settings/tokens"),
            ("settings/teams", "settings/people", "settings/teams"),
        ] {
            let (found, (found_link, _)) = super::current(path);
            assert_eq!((found.first.0, found_link), (section, link), "{path}");
        }
    }
}
