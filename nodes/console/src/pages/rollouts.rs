//! The rollouts of an environment, with their outcomes.

use featureops_text::internal::review::{ROLLED_BACK, rollout_outcome, rollouts_cut_note};

use crate::pages::flags::kill_switch;
use crate::pages::flags::rollout::state_badge;
use crate::pages::prelude::*;

const UNDER_WAY: i32 = 1;

fn outcome(rollout: &v1::Rollout) -> Html {
    let is_by_kill_switch = rollout.last_rollback.iter().any(kill_switch::is_used);
    let stop = if is_by_kill_switch {
        "kill switch used"
    } else {
        ROLLED_BACK
    };
    let Some(label) = rollout_outcome(rollout, stop) else {
        return state_badge(rollout);
    };
    ui::badge(Tone::Bad, &text::capitalized(&label))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outcome_names_what_stopped_the_rollout() {
        for (decision, label) in [
            ("", "Kill switch used, then cancelled"),
            ("decisions/1", "Rolled back, then cancelled"),
        ] {
            let mut rollout = v1::Rollout {
                state: v1::rollout::State::Cancelled.into(),
                ..Default::default()
            };
            rollout.last_rollback.get_or_insert_default().decision = decision.to_owned();

            assert_eq!(
                outcome(&rollout).into_string(),
                ui::badge(Tone::Bad, label).into_string()
            );
        }
    }
}
