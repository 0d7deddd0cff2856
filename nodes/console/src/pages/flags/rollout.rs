//! A flag's rollout: starting it, its stages and evidence, and the buttons that steer it.

use featureops_guard::wording;
use featureops_text::internal::review::parse_stages;
use v1::change_rollout_request::Action;
use v1::rollout::State;

use super::change;
use crate::pages::prelude::*;

pub fn start_dialog(cx: &Context, flag: &v1::Flag) -> Markup {
    cx.confirm("rollout-start", "Roll out", "", html! {
        p { "Each stage waits until errors and latency show no gross harm. A guardrail rolls the flag back if they do." }
        div.fields {
            (cx.field("rollout_variant", "Variant to roll out").select(super::variant_choices(flag, "The one that means on")))
            (cx.field("rollout_stages", "Stages (%)").example("1, 5, 25, 50, 100").hint("A stage may have a time, as 25:2h."))
        }
        (cx.field("rollout_audience", "Only for").example(r#"country = "DE""#))
        (cx.checkbox("rollout_by_time", "on", "Advance by time alone, without the default guardrails", false))
        (change::reason(cx))
    })
}

fn buttons(cx: &Context, rollout: &v1::Rollout) -> Markup {
    let button = |action: &str, label: &str| cx.post(submit(action, label, ""));
    html! { @if cx.may(Role::Edit) || cx.may(Role::Operate) { div.actions {
        @if rollout.state() == State::Running { (button("rollout-pause", "Pause rollout")) }
        @if rollout.state() == State::Paused { (button("rollout-resume", "Resume rollout")) }
        @if rollout.state() != State::RolledBack { (cx.confirm("rollout-advance", "Advance", "", html! {
            (hidden("seen", &rollout.basis_points.to_string()))
            p { "The next stage starts now, whatever the evidence." }
            (change::reason(cx))
        })) }
        (cx.confirm("rollout-cancel", "Cancel rollout", "quiet", html! {
            p { "The share of " (ui::chip(&rollout.variant)) " goes back to " (text::share(rollout.start_basis_points.min(rollout.basis_points))) "." }
            (cx.field("reason", "Reason"))
        }))
    } } }
}

/// Nothing unless the flag has a rollout that has not ended.
pub async fn show(cx: &Context, flag: &v1::Flag) -> Result<Markup> {
    if flag.rollout_basis_points.is_none() {
        return Ok(html! {});
    }
    let rollout = cx.read(v1::GetRolloutRequest { name: cx.name("rollouts", cx.key()) }).await?;
    let status = rollout.status.clone().unwrap_or_default();
    let stage = |stage: &v1::rollout::Stage| {
        let tone = match stage.basis_points.cmp(&rollout.basis_points) {
            std::cmp::Ordering::Less => Tone::Good,
            std::cmp::Ordering::Equal => Tone::Info,
            std::cmp::Ordering::Greater => Tone::Neutral,
        };
        ui::badge(tone, &text::share(stage.basis_points))
    };
    let checks = status.guard.iter().flat_map(|guard| &guard.gate).take(6).map(|check| {
        let rule = check.rule.clone().unwrap_or_default();
        let amount = |value: f64| {
            if check.events > 0.0 { wording::amount(&rule, value) } else { text::MISSING.to_owned() }
        };
        let verdict = if check.passed {
            ui::badge(Tone::Good, "Excluded")
        } else {
            ui::badge(Tone::Warning, "Not excluded yet")
        };
        row![
            wording::name(&rule),
            text::count(check.events.round() as u64),
            amount(check.value),
            amount(check.expected),
            verdict
        ]
    });
    Ok(card(
        "Rollout",
        html! {
            dl.facts {
                (fact("Status", ui::state(rollout.state().as_str_name())))
                (fact("Serves", html! {
                    (ui::chip(&rollout.variant)) " to " (text::share(rollout.basis_points)) " of users"
                    @if !rollout.conditions.is_empty() { " where " (words::conditions(&rollout.conditions)) }
                    @if !rollout.earlier_rules.is_empty() { ", apart from those of earlier rules" }
                }))
                (fact("Stages", html! { @for own in &rollout.stages { (stage(own)) " " } }))
                @if status.expected_time.is_some() { (fact("Stage ends", text::utc(status.expected_time))) }
            }
            p { (ui::verbatim(&status.next_step)) }
            (table(&["Measure", "#Events", "#Variant", "#Control", "Gross harm"], checks, ""))
            (buttons(cx, &rollout))
        },
    ))
}

fn planned(cx: &Context, name: String) -> Result<v1::Rollout> {
    let given = |field: &str| Some(cx.form.text(field)).filter(|text| !text.is_empty());
    let stages = given("rollout_stages").map(|text| parse_stages(&text)).transpose();
    let conditions =
        given("rollout_audience").map(|text| featureops_text::rule::parse_clause(&text)).transpose();
    Ok(v1::Rollout {
        name,
        variant: cx.form.text("rollout_variant"),
        stages: stages.map_err(|error| invalid("rollout_stages", error))?.unwrap_or_default(),
        conditions: conditions.map_err(|error| invalid("rollout_audience", error))?.unwrap_or_default(),
        by_time: cx.form.get("rollout_by_time").is_some(),
        ..Default::default()
    })
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let name = cx.name("rollouts", cx.key());
    let (action, notice) = match cx.action() {
        "rollout-start" => {
            let request = v1::StartRolloutRequest { rollout: Some(planned(cx, name)?), ..Default::default() };
            return change::one(cx, Operation::StartRollout(request), "Rollout started").await;
        }
        "rollout-pause" => (Action::Pause, "Rollout paused"),
        "rollout-resume" => (Action::Resume, "Rollout resumed"),
        "rollout-advance" => (Action::Advance, "Rollout advanced"),
        "rollout-cancel" => (Action::Cancel, "Rollout cancelled"),
        _ => return unknown_action(),
    };
    let (reason, basis_points) = (cx.form.text("reason"), cx.form.raw("seen").parse().ok());
    let request =
        v1::ChangeRolloutRequest { name, action: action.into(), reason, basis_points, ..Default::default() };
    change::direct_or_request(cx, Operation::ChangeRollout(request), "Change a rollout", notice).await
}
