//! What is going to change on a flag: requests that wait for approval, and schedules.

use v1::schedule::State;

use crate::pages::changes;
use crate::pages::prelude::*;

/// How long a failed schedule or a rejected change stays on its flag's page.
const FAILURE_SECONDS: i64 = 7 * 86_400;

pub async fn show(cx: &Context) -> Result<Html> {
    let requests = changes::pending(cx, cx.key()).await?;
    let request = v1::ListSchedulesRequest {
        flag: cx.key().to_owned(),
        show_finished: true,
        ..Default::default()
    };

    let v1::ListSchedulesResponse {
        schedules,
        timeline,
        ..
    } = cx.read_all_or_empty(request).await?;

    let is_recent = |schedule: &v1::Schedule| {
        schedule
            .finish_time
            .is_some_and(|time| cx.now_ms / 1_000 - time.seconds < FAILURE_SECONDS)
    };

    let requested = requests.iter().map(|change| {
        let when = change
            .apply_time
            .map_or_else(|| html! { "On approval" }, |time| text::moment(Some(time)));
        row![
            ui::titled(changes::link(cx, change), &change.reason),
            when,
            changes::badge(change),
            text::author(change.author.as_ref())
        ]
    });

    let failed = schedules
        .iter()
        .filter(|schedule| schedule.state() == State::Failed && is_recent(schedule))
        .map(|schedule| {
            let what = if schedule.description.is_empty() {
                "Change the flag"
            } else {
                &schedule.description
            };

            let state = ui::titled(
                ui::state("failed"),
                ui::prose(&featureops_text::stored::detail(&schedule.reason)),
            );
            row![
                what,
                text::moment(schedule.time),
                state,
                text::author(schedule.author.as_ref())
            ]
        });

    let rows: Vec<_> = requested.chain(failed).collect();
    let controls = |step: &v1::TimelineStep| {
        let schedule = schedules
            .iter()
            .find(|schedule| schedule.name == step.schedule);
        html! {
            @if let Some(schedule) = schedule {
                (controls(cx, schedule))
            }
        }
    };

    Ok(html! {
        (rejection(cx).await?)
        @if !rows.is_empty() {
            (card("Pending changes", table(&["Change", "When", "Status", "By"], rows, "")))
        }
        @if !timeline.is_empty() {
            (card("Timeline", changes::timeline::show(&timeline, controls)))
        }
    })
}

fn controls(cx: &Context, schedule: &v1::Schedule) -> Html {
    let request = schedule
        .intent
        .as_ref()
        .map(|intent| &intent.change)
        .filter(|name| name.contains("/changes/"));
    let is_end = schedule.name.ends_with("-end");
    html! {
        div.actions {
            span.muted {
                (text::author(schedule.author.as_ref()))
                @if request.is_none() && !schedule.description.is_empty() {
                    ": " (schedule.description)
                }
            }
            @if let Some(name) = request {
                a.button.quiet href=(cx.url_of("changes", name)) { "Open request" }
            }
            @if cx.may(Role::Edit) {
                (cx.confirm("unschedule", "Cancel change", "quiet", html! {
                    (hidden("schedule", key_of(&schedule.name)))
                    p {
                        "The change on " (text::moment(schedule.time)) " will not happen. "
                        @if is_end {
                            "What it would take back then stays."
                        } @else {
                            "Neither will the other parts of its change request."
                        }
                    }
                }))
            }
        }
    }
}

/// Says so if the flag's latest change was rejected in the last days.
async fn rejection(cx: &Context) -> Result<Html> {
    let request = v1::ListChangesRequest {
        flag: cx.key().to_owned(),
        ..cx.first_page(1)
    };

    let latest = cx
        .optional(request)
        .await?
        .and_then(|page| page.changes.into_iter().next());

    let is_news = |change: &v1::ChangeRequest| {
        change.state() == v1::change_request::State::Rejected
            && change
                .review_time
                .is_some_and(|time| cx.now_ms / 1_000 - time.seconds < FAILURE_SECONDS)
    };

    Ok(html! {
        @if let Some(change) = latest.filter(is_news) {
            p.banner.neutral {
                span {
                    (text::author(change.reviewer.as_ref())) " rejected " (changes::link(cx, &change)) " "
                    (cx.time(change.review_time)) ". " (change.comment)
                }
            }
        }
    })
}
