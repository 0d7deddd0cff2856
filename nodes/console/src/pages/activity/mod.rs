//! What has happened: the decisions that featureops made, or every change by anyone.

pub mod audit;

use v1::decision::Status as State;

use super::decisions;
use crate::pages::prelude::*;

/// Each decision carries all its inputs, so pages are shorter than elsewhere.
const DECISIONS_PER_PAGE: i32 = 25;
/// In seconds. The API reads 0 as 7 days.
const PERIODS: [(i32, &str); 3] = [
    (0, "Totals of 7 days"),
    (86_400, "Totals of 24 hours"),
    (30 * 86_400, "Totals of 30 days"),
];
const STATES: [(State, &str); 5] = [
    (State::Unspecified, "Any status"),
    (State::Proposed, "Awaiting approval"),
    (State::Applied, "Applied"),
    (State::Reverted, "Reverted"),
    (State::Rejected, "Rejected"),
];

fn page(cx: &Context, shows_everything: bool, content: Html) -> Page {
    let flag = [("q", cx.form.raw("q"))];
    let views = [
        ("activity/all", "Everything", shows_everything),
        ("decisions", "Automatic decisions", !shows_everything),
    ];
    let tabs = html! {
        nav.tabs aria-label="Filters" {
            @for (path, label, is_shown) in views {
                a href=(cx.url_with(path, &flag)) aria-current=[is_shown.then_some("page")] { (label) }
            }
        }
    };

    Page::new("Activity", content).tabs(tabs).live()
}

/// Everything, or only the decisions for someone who may not read the audit log.
pub async fn show(cx: &Context) -> Result<Page> {
    let request = v1::ListAuditRequest {
        page_size: 1,
        ..Default::default()
    };
    if cx.optional(request).await?.is_some() {
        Box::pin(everything(cx)).await
    } else {
        Box::pin(decisions(cx)).await
    }
}

pub async fn everything(cx: &Context) -> Result<Page> {
    Ok(page(cx, true, audit::list(cx).await?)
        .summary("Who changed what, in all environments. This is the audit log.")
        .actions(cx.post(submit("verify", "Verify hash chain", ""))))
}

pub async fn decisions(cx: &Context) -> Result<Page> {
    // At the address `digest`, the parameter `filter` is the period.
    let (period, status) = if cx.path == "digest" {
        (cx.form.choice("filter"), 0)
    } else {
        (cx.form.choice("period"), cx.form.choice("filter"))
    };

    let request = v1::ListDecisionsRequest {
        flag: cx.form.text("q"),
        status,
        ..cx.current_page(DECISIONS_PER_PAGE)
    };
    let found = cx.read(request).await?;
    cx.read_flag_names(
        found
            .decisions
            .iter()
            .map(|decision| decision.flag.as_str())
            .collect(),
    )
    .await?;

    let rows = found.decisions.iter().map(|decision| {
        let link = html! {
            a.key href=(cx.url_of("decisions", &decision.name)) { (decisions::headline(cx, decision)) }
        };
        let traffic = html! {
            @if !decision.weights_after.is_empty() {
                (decisions::split(cx, decision, &decision.weights_after))
            }
        };
        row![ui::titled(link, decisions::reason(cx, decision)), ui::state(decision.status().as_str_name()), traffic, cx.time(decision.time)]
    });
    let empty = ui::empty(
        "No decisions found",
        html! {
            "They come from " a href=(cx.url("experiments")) { "experiments" } " and "
            a href=(cx.url("guardrails")) { "guardrails" } "."
        },
    );

    let content = html! {
        (filters(cx, period, status))
        (totals(cx, period).await?)
        (card("", table(&["Decision", "Status", "New traffic", "Time"], rows, empty)))
        (cx.pager(&found.next_page_token))
    };
    Ok(page(cx, false, content).summary(format!(
        "What featureops did by itself in {}. Open a decision to see why, or to undo it.",
        cx.environment
    )))
}

fn filters(cx: &Context, period: i32, status: i32) -> Html {
    const FLAG: &str = "A flag's exact key";

    html! {
        form.search role="search" data-instant action="/console/decisions" {
            (hidden("env", &cx.environment))
            input type="search" name="q" value=(cx.form.raw("q")) placeholder=(FLAG) aria-label=(FLAG) aria-keyshortcuts="/";
            select name="filter" aria-label="Status" {
                (ui::options(STATES.map(|(state, label)| (state as i32, label)), &status.to_string()))
            }
            select name="period" aria-label="Period of the totals" {
                (ui::options(PERIODS, &period.to_string()))
            }
            button { "Filter" }
        }
    }
}

/// Of all flags, whatever the list is filtered by.
async fn totals(cx: &Context, period_seconds: i32) -> Result<Html> {
    let request = v1::GetDecisionDigestRequest {
        parent: cx.parent(),
        window_seconds: period_seconds.unsigned_abs(),
    };
    let digest = cx.read(request).await?;

    let applied = |action: &str| u64::from(digest.applied.get(action).copied().unwrap_or_default());
    let all: u64 = digest.applied.values().copied().map(u64::from).sum();
    let shipped = applied("promote");
    let rolled_back = applied("trip");

    Ok(html! {
        @if cx.form.raw("q").is_empty() {
            (ui::stats(&[
                ("Winners shipped", text::count(shipped)),
                ("Rollbacks", text::count(rolled_back)),
                ("Other decisions", text::count(all - shipped - rolled_back)),
                ("Reverted or rejected", text::count(u64::from(digest.reverted) + u64::from(digest.rejected))),
            ]))
        }
    })
}
