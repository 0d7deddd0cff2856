//! The rollouts of an environment, with their outcomes.

use featureops_text::internal::review::{rollout_outcome, rollouts_cut_note};

use crate::pages::flags::kill_switch;
use crate::pages::flags::rollout::state_badge;
use crate::pages::prelude::*;

const UNDER_WAY: i32 = 1;

fn outcome(rollout: &v1::Rollout) -> Markup {
    let is_by_kill_switch = rollout.last_rollback.iter().any(kill_switch::is_used);
    let label = match rollout_outcome(rollout) {
        Some(outcome) if is_by_kill_switch => outcome.replace("rolled back", "kill switch used"),
        Some(outcome) => outcome.to_owned(),
        None => return state_badge(rollout),
    };
    ui::badge(Tone::Bad, &text::sentence(&label))
}

pub async fn list(cx: &Context) -> Result<Page> {
    let request = v1::ListRolloutsRequest {
        show_earlier: cx.form.choice("filter") != UNDER_WAY,
        ..cx.current_page(PAGE_SIZE)
    };
    let page = cx.read(request).await?;
    let flags = page.rollouts.iter().map(|rollout| key_of(&rollout.name));
    cx.read_flag_names(flags.collect()).await?;

    let rows = page.rollouts.iter().map(|rollout| {
        let rollback = rollout.last_rollback.as_ref();
        row![
            cx.link("flags", key_of(&rollout.name)),
            rollout.release,
            html! {
                (outcome(rollout))
                @if let Some(rollback) = rollback {
                    " "
                    small { (rollback.reason) }
                }
            },
            text::share(rollout.basis_points),
            cx.time(rollout.start_time),
            html! {
                @if rollout.end_time.is_some() {
                    (cx.time(rollout.end_time))
                }
            }
        ]
    });

    let empty = ui::empty(
        "No rollouts",
        html! { "Start one on the page of a " a href=(cx.url("flags")) { "flag" } "." },
    );
    let columns = [
        "Flag",
        "Release",
        "Outcome",
        "#Last share",
        "Started",
        "Ended",
    ];
    let content = html! {
        (card("", table(&columns, rows, empty)))
        (cx.pager(&page.next_page_token))
        @if let Some(note) = rollouts_cut_note(page.complete_from_time.as_ref()) {
            p { (note) }
        }
    };
    Ok(Page::new("Rollouts", content)
        .summary("Present and past rollouts, and how they ended.")
        .tabs(cx.filters(&[(0, "All"), (UNDER_WAY, "Not ended")]))
        .live())
}
