//! The components that pages are made of. All text is escaped by maud.

pub mod chart;
mod copy;
mod fields;
pub mod layout;
mod navigation;
pub mod problem;
pub mod text;

pub use copy::{copyable, secret};
use featureops_proto::internal::cut::{Cut, more_text};
use featureops_proto::v1::experiment_result::Reading;
use featureops_text::internal::result::reading_title;
pub use fields::{
    area_text, field_error, file_picker, hidden, hidden_message, option_card, options, submit,
    suggestions, zone,
};
pub use layout::Page;
use maud::{Html, ToHtml, html};
pub use navigation::pages_named;
use tonic::Status;

use crate::context::Context;

/// Rows on one page of a list.
pub const PAGE_SIZE: i32 = 50;

/// For a filter or a state that covers both ways in which a flag is stopped.
pub const KILL_SWITCH_OR_ROLLBACK: &str = "Kill switch or rollback";

/// Renders each cell of a table row.
macro_rules! row {
    ($($cell:expr),* $(,)?) => { vec![$(maud::html! { ($cell) }),*] };
}
pub(crate) use row;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    Neutral,
    Info,
    Good,
    Warning,
    Bad,
}

impl ToHtml for Tone {
    fn append_html_to(&self, class: &mut maud::Output) {
        class.push(match self {
            Self::Neutral => "neutral",
            Self::Info => "info",
            Self::Good => "good",
            Self::Warning => "warning",
            Self::Bad => "bad",
        });
    }
}

pub fn badge(tone: Tone, text: &str) -> Html {
    html! { span.badge.(tone) { (text) } }
}

/// A badge for the name of any state in the API.
pub fn state(name: &str) -> Html {
    let label = text::label(name);
    let tone = match label.as_str() {
        "Applied" | "Promoted" | "Healthy" | "Resolved" | "Recovered" | "Shipped" | "Completed"
        | "Low" => Tone::Good,
        "Running" | "Scheduled" | "Active" | "Watching" | "Queued" | "Leader"
        | "Safe to remove" => Tone::Info,
        "Proposed" | "Pending" | "Degraded" | "Paused" | "Held" | "Stepped down" | "No data"
        | "Sample mismatch" | "Dominant user" | "Undecided" | "Review" | "Medium" => Tone::Warning,
        "Tripped" | "Failed" | "Open" | "Harm" | "Rolled back" | "Arm removed"
        | "Not recovered" | "High" => Tone::Bad,
        _ => Tone::Neutral,
    };

    // The API keeps the names under which these states were released.
    let plain = match label.as_str() {
        "Held" => "Increases paused",
        "Stepped down" => "Traffic reduced",
        "Stepped back" => "Earlier share restored",
        "Arm removed" => "Variant removed",
        "Tripped" => KILL_SWITCH_OR_ROLLBACK,
        other => other,
    };
    badge(tone, plain)
}

impl From<Reading> for Tone {
    fn from(reading: Reading) -> Self {
        match reading {
            Reading::Better => Self::Good,
            Reading::Worse | Reading::Blocked => Self::Bad,
            Reading::Mixed => Self::Warning,
            Reading::Inconclusive | Reading::Early | Reading::Unspecified => Self::Neutral,
        }
    }
}

/// A link that saves a table as a CSV file. The link holds the file, so its numbers are those of the page.
pub fn csv_download(name: &str, csv: &str) -> Html {
    use base64::Engine as _;

    // Excel needs the byte order mark to read UTF-8.
    let data = base64::engine::general_purpose::STANDARD.encode(format!("\u{feff}{csv}"));

    html! { p { a download={ (name) ".csv" } href={ "data:text/csv;base64," (data) } { "Download CSV" } } }
}

/// The badge for a result's reading, the same on every page.
pub fn reading(reading: Reading) -> Html {
    html! {
        @if reading != Reading::Unspecified {
            (badge(reading.into(), &reading_title(reading)))
        }
    }
}

pub fn banner(tone: Tone, title: &str, content: impl ToHtml) -> Html {
    html! { section.banner.(tone) { h2 { (title) } div { (content) } } }
}

pub fn error(status: &Status) -> Html {
    html! { p.banner.bad role="alert" tabindex="-1" { (problem::Problem::of(status).sentence) } }
}

pub fn card(title: &str, content: Html) -> Html {
    html! {
        section.card {
            @if !title.is_empty() {
                h2 { (title) }
            }
            (content)
        }
    }
}

/// Details that most readers do not need, behind a line that opens them.
pub fn folded(summary: &str, content: Html) -> Html {
    html! { details { summary { (summary) } div.stack { (content) } } }
}

/// Folded details of how a result was reached. Only here may a page name estimators, scores and command-line options.
pub fn method(summary: &str, content: Html) -> Html {
    html! {
        @if !is_blank(&content) {
            details.method { summary { (summary) } div.stack { (content) } }
        }
    }
}

/// A method's disclosure that only lists the notes of the API.
pub fn method_notes(summary: &str, notes: &[String]) -> Html {
    html! {
        @if !notes.is_empty() {
            (method(summary, bullets(notes)))
        }
    }
}

/// What a list shows in place of rows: why it is empty and what to do next.
pub fn empty(title: &str, next_step: impl ToHtml) -> Html {
    html! { div.empty { strong { (title) } div { (next_step) } } }
}

pub fn command(text: &str) -> Html {
    html! { pre { code { (text) } } }
}

/// A heading that starts with `#` marks a numeric column. Without rows, `otherwise` is shown.
pub fn table(
    headings: &[&str],
    rows: impl IntoIterator<Item = Vec<Html>>,
    otherwise: impl ToHtml,
) -> Html {
    let rows: Vec<_> = rows.into_iter().collect();
    if rows.is_empty() {
        html! { div.muted { (otherwise) } }
    } else {
        grid(headings, &rows, None)
    }
}

/// A table that has rows. `axis` is drawn below the heading that it names.
pub fn grid(headings: &[&str], rows: &[Vec<Html>], axis: Option<(&str, &Html)>) -> Html {
    html! {
        div.table {
            table {
                thead {
                    tr {
                        @for heading in headings {
                            th.number[heading.starts_with('#')] scope="col" {
                                (heading.trim_start_matches('#'))
                                @if let Some((_, axis)) = axis.filter(|(below, _)| below == heading) {
                                    (axis)
                                }
                            }
                        }
                    }
                }
                tbody {
                    @for row in rows {
                        tr {
                            @for (cell, heading) in row.iter().zip(headings) {
                                td.number[heading.starts_with('#')] data-label=(heading.trim_start_matches('#')) { (cell) }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// A table cell with a second line.
pub fn titled(title: impl ToHtml, detail: impl ToHtml) -> Html {
    html! { (title) small { (detail) } }
}

pub fn stats(figures: &[(&str, String)]) -> Html {
    html! {
        dl.stats {
            @for (label, value) in figures {
                div { dt { (label) } dd { (value) } }
            }
        }
    }
}

/// Whether a template produced no output.
pub fn is_blank(html: &Html) -> bool {
    html.clone().into_string().is_empty()
}

/// One entry of a `dl.facts`, left out if empty.
pub fn fact(label: &str, value: impl ToHtml) -> Html {
    let value = value.to_html();
    html! {
        @if !is_blank(&value) {
            div { dt { (label) } dd { (value) } }
        }
    }
}

/// A sentence from the API, with its `quoted` parts set as code.
pub fn prose(text: &str) -> Html {
    if text.matches('`').count() % 2 == 1 {
        return html! { (text) };
    }
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 1 {
                (chip(part))
            } @else {
                (part)
            }
        }
    }
}

/// A person's text, with its web addresses as links.
pub fn linked(text: &str) -> Html {
    html! {
        @for word in text.split_inclusive(char::is_whitespace) {
            @let address = word.trim_end().trim_end_matches(['.', ',', ';', ')']);
            @if address.starts_with("https://") || address.starts_with("http://") {
                a href=(address) rel="noreferrer noopener" { (address) }
                (word.strip_prefix(address).unwrap_or_default())
            } @else {
                (word)
            }
        }
    }
}

pub fn bullets<'a>(lines: impl IntoIterator<Item = &'a String>) -> Html {
    html! {
        ul.bullets {
            @for line in lines {
                li { (prose(line)) }
            }
        }
    }
}

/// The first `max` items, and then the number of the others.
pub fn first<T>(
    items: impl IntoIterator<Item = T>,
    max: usize,
    show: impl FnMut(T) -> Html,
) -> Html {
    let (shown, left_out) = Cut::new(items, max).map(show).into_parts();
    html! {
        @for item in shown {
            (item)
        }
        @if let Some(more) = more_text(left_out) {
            " "
            small { (more) }
        }
    }
}

/// Lines that start with `+`, `-` or a space.
pub fn diff(text: &str) -> Html {
    html! {
        pre.diff {
            @for line in text.lines() {
                @match line.split_at_checked(1) {
                    Some(("+", rest)) => ins { b { "+" } (rest) },
                    Some(("-", rest)) => del { b { "-" } (rest) },
                    Some((" ", rest)) => span { b { " " } (rest) },
                    _ => span { (line) },
                }
            }
        }
    }
}

pub fn chip(text: &str) -> Html {
    html! {
        @if !text.is_empty() {
            code.chip { (text) }
        }
    }
}

/// An environment's name. Production looks different from the others.
pub fn environment(id: &str) -> Html {
    html! { span.environment.production[id == featureops_proto::internal::PRODUCTION] { (id) } }
}

impl Context {
    /// A part of a page that the script fetches afterwards, because it may be slow.
    pub fn deferred(&self, path: &str, otherwise: impl ToHtml) -> Html {
        html! { div.deferred data-load=(self.url(&format!("parts/{path}"))) { (otherwise) } }
    }

    /// Links to sibling pages, as (path, label).
    pub fn tabs(&self, tabs: &[(impl AsRef<str>, &str)]) -> Html {
        html! {
            nav.tabs aria-label="Sections" {
                @for (path, label) in tabs {
                    a href=(self.url(path.as_ref())) aria-current=[(self.path == path.as_ref()).then_some("page")] { (label) }
                }
            }
        }
    }

    /// Links that set the `filter` parameter to an enum's number.
    pub fn filters(&self, filters: &[(i32, &str)]) -> Html {
        let kept = [
            "q",
            "team",
            "owner",
            "tag",
            "sort",
            "outcome",
            "shipped",
            "metric",
            "direction",
        ]
        .map(|name| (name, self.form.raw(name)));
        html! {
            nav.tabs aria-label="Filters" {
                @for (value, label) in filters {
                    a href=(self.url_with(&self.path, &[&kept[..], &[("filter", &value.to_string())]].concat()))
                        aria-current=[(self.form.choice("filter") == *value).then_some("page")] { (label) }
                }
            }
        }
    }

    pub fn page_token(&self) -> String {
        self.form.text("page")
    }

    pub fn pager(&self, next: &str) -> Html {
        let kept = [
            "q",
            "filter",
            "owner",
            "tag",
            "sort",
            "person",
            "kind",
            "in",
            "from",
            "until",
            "period",
            "outcome",
            "shipped",
            "metric",
            "direction",
        ]
        .map(|name| (name, self.form.raw(name)));
        let url = |page| self.url_with(&self.path, &[&kept[..], &[("page", page)]].concat());
        html! {
            div.actions.end {
                @if !self.page_token().is_empty() {
                    a.button href=(url("")) { "First page" }
                }
                @if !next.is_empty() {
                    a.button href=(url(next)) rel="next" { "Next page" }
                }
            }
        }
    }
}
