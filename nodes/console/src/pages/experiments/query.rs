//! The filters that the list of experiments and Past results share, and the query that they make.

use featureops_text::internal::outcome::total_text;
use v1::experiment_filter::Moment;
use v1::experiment_result::Reading;
use v1::find_experiments_request::Order;
use v1::metric_condition::Direction;

use crate::pages::prelude::*;

/// The fields of the form, besides the search text and the tab.
const FIELDS: [&str; 8] = [
    "outcome",
    "shipped",
    "metric",
    "direction",
    "person",
    "from",
    "until",
    "sort",
];

const OUTCOMES: [(Reading, &str); 7] = [
    (Reading::Unspecified, "Any result"),
    (Reading::Better, "Won"),
    (Reading::Worse, "Lost"),
    (Reading::Inconclusive, "Inconclusive"),
    (Reading::Mixed, "Mixed"),
    (Reading::Early, "Too early to tell"),
    (Reading::Blocked, "Blocked"),
];
const SHIPPING: [(&str, &str); 3] = [
    ("", "Shipped or not"),
    ("yes", "Shipped"),
    ("no", "Not shipped"),
];
const DIRECTIONS: [(Direction, &str); 5] = [
    (Direction::Unspecified, "Any change"),
    (Direction::Improved, "Improved it"),
    (Direction::Worsened, "Hurt it"),
    (Direction::Raised, "Raised it"),
    (Direction::Lowered, "Lowered it"),
];
const ORDERS: [(Order, &str); 4] = [
    (Order::Unspecified, "Newest first"),
    (Order::Oldest, "Oldest first"),
    (Order::Best, "Best lift first"),
    (Order::Worst, "Worst lift first"),
];

fn is_set(cx: &Context, name: &str) -> bool {
    !["", "0"].contains(&cx.form.raw(name))
}

/// Whether the form has a condition or an order, besides its search text.
pub fn is_filtered(cx: &Context) -> bool {
    FIELDS.iter().any(|name| is_set(cx, name))
}

/// The start of the day that a field holds, or of a later one.
fn day(cx: &Context, name: &str, days_later: i64) -> Result<Option<prost_types::Timestamp>> {
    let date = cx.form.text(name);
    let midnight = if date.is_empty() {
        date
    } else {
        format!("{date}T00:00")
    };

    let start = crate::form::time(name, &midnight)?;
    Ok(start
        .map(|start| featureops_proto::timestamp((start.seconds + days_later * 86_400) * 1_000)))
}

/// One page of the experiments that pass the page's own filter and the form's.
pub async fn find(
    cx: &Context,
    scope: v1::ExperimentFilter,
    rows: u32,
) -> Result<v1::FindExperimentsResponse> {
    let metric = v1::MetricCondition {
        metric: cx.form.text("metric"),
        direction: cx.form.choice("direction"),
        negated: false,
    };

    // The list follows the typing, so the last word may be unfinished.
    let words = cx.form.text("q");
    let filter = v1::ExperimentFilter {
        topic: if words.is_empty() {
            words
        } else {
            format!("{words}*")
        },
        start_time: day(cx, "from", 0)?,
        end_time: day(cx, "until", 1)?,
        moment: Moment::Ended.into(),
        author: cx.form.text("person"),
        metrics: Vec::from_iter((metric != v1::MetricCondition::default()).then_some(metric)),
        outcomes: Vec::from_iter(is_set(cx, "outcome").then(|| cx.form.choice("outcome"))),
        shipped: is_set(cx, "shipped").then(|| cx.form.raw("shipped") == "yes"),
        ..scope
    };

    cx.read(v1::FindExperimentsRequest {
        parent: cx.parent(),
        filter: Some(filter),
        order: cx.form.choice("sort"),
        limit: rows,
        offset: offset(cx),
        ..Default::default()
    })
    .await
}

fn offset(cx: &Context) -> u32 {
    cx.page_token().parse().unwrap_or_default()
}

pub fn controls(cx: &Context) -> Html {
    let raw = |name| cx.form.raw(name);
    let has_more = ["metric", "direction", "person", "from", "until"]
        .iter()
        .any(|name| is_set(cx, name));

    html! {
        select name="outcome" aria-label="Result" {
            (ui::options(OUTCOMES.map(|(reading, label)| (reading as i32, label)), raw("outcome")))
        }
        select name="shipped" aria-label="Shipping" { (ui::options(SHIPPING, raw("shipped"))) }
        select name="sort" aria-label="Order" {
            (ui::options(ORDERS.map(|(order, label)| (order as i32, label)), raw("sort")))
        }
        details open[has_more] {
            summary { "More filters" }
            label.field { span { "Metric" } input name="metric" value=(raw("metric")); }
            label.field {
                span { "Change in that metric" }
                select name="direction" {
                    (ui::options(DIRECTIONS.map(|(direction, label)| (direction as i32, label)), raw("direction")))
                }
            }
            label.field { span { "Started by" } input name="person" value=(raw("person")); }
            label.field { span { "Ended on or after" } input type="date" name="from" value=(raw("from")); }
            label.field { span { "Ended on or before" } input type="date" name="until" value=(raw("until")); }
        }
    }
}

/// How many match, what could not be judged, and the links to other pages.
pub fn footer(cx: &Context, found: &v1::FindExperimentsResponse) -> Html {
    let next = match found.omitted {
        0 => String::new(),
        omitted => (found.total - omitted).to_string(),
    };

    html! {
        @if found.total > 0 || !found.notes.is_empty() {
            p.muted { (total_text(found)) }
        }
        @for note in &found.notes {
            p.muted { (note) }
        }
        (cx.pager(&next))
    }
}
