//! The menu: eight sections, of which the current one shows its further pages.

use maud::{Markup, html};

use super::layout::icon;
use crate::context::Context;

/// A path and its label.
type Link = (&'static str, &'static str);

pub struct Section {
    first: Link,
    /// An SVG path on a grid of 20.
    icon: &'static str,
    further: &'static [Link],
}

impl Section {
    pub const fn path(&self) -> &'static str {
        self.first.0
    }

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
        further: &[("changes", "All changes")],
    },
    Section {
        first: ("flags", "Flags"),
        icon: "M4 18V3h12l-3 4 3 4H4",
        further: &[
            ("rollouts", "Rollouts"),
            ("guardrails", "Guarded flags"),
            ("stale", "Stale flags"),
            ("environments", "Environments"),
        ],
    },
    Section {
        first: ("experiments", "Experiments"),
        icon: "M7 3h6M8 3v5l-5 9h14l-5-9V3M6 12h8",
        further: &[
            ("campaigns", "Campaigns"),
            ("design", "Find ideas"),
            ("memory", "Past results"),
            ("layers", "Layers and holdouts"),
        ],
    },
    Section {
        first: ("segments", "Segments"),
        icon: "M7 4a3 3 0 100 6 3 3 0 000-6M2 17c0-6 10-6 10 0M13 5c3 0 3 5 0 5M15 13c2 1 3 2 3 4",
        further: &[],
    },
    Section {
        first: ("metrics", "Metrics"),
        icon: "M4 17v-6M10 17V3M16 17V8",
        further: &[("connect/events", "Incoming data")],
    },
    Section {
        first: ("incidents", "Incidents"),
        icon: "M10 3l8 14H2zM10 8v4M10 14.5v.1",
        further: &[],
    },
    Section {
        first: ("settings", "Settings"),
        icon: "M3 6h14M3 14h14M7 3v6M13 11v6",
        further: &[
            ("connect", "Connect an app"),
            ("settings/people", "People"),
            ("settings/teams", "Teams"),
            ("settings/tokens", "Tokens"),
            ("settings/webhooks", "Notifications"),
            ("settings/history", "Data"),
            ("models", "Models"),
            ("cluster", "Cluster"),
        ],
    },
];

/// The section of a page, and the path of the menu's link that leads towards it.
pub fn current(path: &str) -> (&'static Section, &'static str) {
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
        .flat_map(|section| section.links().map(move |(link, _)| (section, link)));
    let [home, ..] = &SECTIONS;
    links
        .filter(|(_, link)| leads_there(link))
        .max_by_key(|(_, link)| link.len())
        .unwrap_or((home, ""))
}

/// The menu's pages whose label contains the lowercase text.
pub fn pages_named(text: &str) -> impl Iterator<Item = Link> {
    SECTIONS
        .iter()
        .flat_map(Section::links)
        .filter(move |(_, label)| label.to_lowercase().contains(text))
}

pub fn links(cx: &Context) -> Markup {
    let (open, here) = current(&cx.path);
    let marked = |path: &str| (path == here).then_some("page");
    html! {
        @for section in &SECTIONS {
            @let (path, label) = section.first;
            a.section href=(cx.url(path)) aria-current=[marked(path)] {
                (icon(section.icon))
                (label)
                @if path == "inbox" {
                    span.count data-load=(cx.url("parts/waiting")) {}
                }
            }
            @if path == open.path() {
                @for (path, label) in section.further {
                    a.further href=(cx.url(path)) aria-current=[marked(path)] { (label) }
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
            ("connect", "settings", "connect"),
            ("connect/events", "metrics", "connect/events"),
            ("settings/people", "settings", "settings/people"),
        ] {
            let (found, found_link) = super::current(path);
            assert_eq!((found.path(), found_link), (section, link), "{path}");
        }
    }
}
