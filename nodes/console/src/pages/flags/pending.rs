//! What is going to change on a flag: requests that wait for approval, and schedules.

use v1::schedule::{Action, State};

use crate::pages::changes;
use crate::pages::prelude::*;

/// How long a failed schedule or a rejected change stays on its flag's page.
const FAILURE_SECONDS: i64 = 7 * 86_400;

pub async fn show(cx: &Context, flag: &v1::Flag) -> Result<Markup> {
    let requests = changes::pending(cx, cx.key()).await?;
    let request =
        v1::ListSchedulesRequest { flag: cx.key().to_owned(), show_finished: true, ..cx.first_page(1_000) };
    let mut schedules = cx.read_or_empty(request).await?.schedules;
    let is_recent = |schedule: &v1::Schedule| {
        schedule.finish_time.is_some_and(|time| cx.now_ms / 1_000 - time.seconds < FAILURE_SECONDS)
    };
    schedules.retain(|schedule| {
        schedule.state() == State::Pending || schedule.state() == State::Failed && is_recent(schedule)
    });
    schedules.sort_by_key(|schedule| schedule.time.map(|time| time.seconds));
    let requested = requests.iter().map(|change| {
        let when = change.apply_time.map_or_else(|| html! { "On approval" }, |time| text::moment(Some(time)));
        row![
            ui::titled(changes::link(cx, change), &change.reason),
            when,
            changes::badge(change),
            text::author(change.author.as_ref()),
            ""
        ]
    });
    let scheduled = schedules.iter().map(|schedule| {
        let is_pending = schedule.state() == State::Pending;
        let cancel = html! { @if is_pending && cx.may(Role::Edit) { (cx.confirm("unschedule", "Cancel change", "quiet", html! {
            (hidden("schedule", key_of(&schedule.name))) p { "The change on " (text::moment(schedule.time)) " will not happen. Neither will the other parts of its change request." }
        })) } };
        let state = ui::titled(ui::state(if is_pending { "scheduled" } else { "failed" }), ui::prose(&schedule.reason));
        row![describe(flag, schedule), text::moment(schedule.time), state, text::author(schedule.author.as_ref()), cancel]
    });
    let rows: Vec<_> = requested.chain(scheduled).collect();
    Ok(html! {
        (rejection(cx).await?)
        @if !rows.is_empty() { (card("Pending changes", table(&["Change", "When", "Status", "By", "#Actions"], rows, ""))) }
    })
}

/// Says so if the flag's latest change was rejected in the last days.
async fn rejection(cx: &Context) -> Result<Markup> {
    let request = v1::ListChangesRequest { flag: cx.key().to_owned(), ..cx.first_page(1) };
    let latest = cx.optional(request).await?.and_then(|page| page.changes.into_iter().next());
    let is_news = |change: &v1::ChangeRequest| {
        change.state() == v1::change_request::State::Rejected
            && change.review_time.is_some_and(|time| cx.now_ms / 1_000 - time.seconds < FAILURE_SECONDS)
    };
    Ok(html! { @if let Some(change) = latest.filter(is_news) { p.banner.neutral { span {
        (text::author(change.reviewer.as_ref())) " rejected " (changes::link(cx, &change)) " " (cx.time(change.review_time)) ". " (change.comment)
    } } } })
}

/// The author's description, above what the schedule writes.
fn describe(flag: &v1::Flag, schedule: &v1::Schedule) -> Markup {
    let Some(Action::Change(change)) = &schedule.action else {
        return ui::titled("Archive the flag", &schedule.description);
    };
    let (written, paths) =
        (change.flag.clone().unwrap_or_default(), change.update_mask.clone().unwrap_or_default().paths);
    let writes = |field: &str| paths.is_empty() || paths.iter().any(|path| path == field || path == "*");
    let mut lines = Vec::new();
    lines.extend(
        (writes("disabled") && written.disabled != flag.disabled)
            .then(|| format!("turn it {}", if written.disabled { "off" } else { "on" })),
    );
    lines.extend(written.rules.iter().filter(|_| writes("rules")).map(words::rule));
    lines.extend((writes("rules") && written.rules.is_empty()).then(|| "no rules".to_owned()));
    lines.extend(writes("default_variant").then(|| {
        format!("everyone else gets {}", written.default_variant.as_deref().unwrap_or(words::CODE_DEFAULT))
    }));
    ui::titled(
        if schedule.description.is_empty() { "Change the flag" } else { &schedule.description },
        text::sentence(&lines.join("; ")),
    )
}
