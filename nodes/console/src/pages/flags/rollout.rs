//! A flag's rollout: starting it, its stages and evidence, and the buttons that steer it.

use featureops_guard::course::has_lost_share;
use featureops_proto::internal::stages::{effective_stages, stages_option};
use featureops_text::internal::review::parse_stages;
use v1::change_rollout_request::Action;
use v1::rollout::State;

use super::{change, kill_switch, release};
use crate::consequences;
use crate::pages::prelude::*;
use crate::pages::{guardrails, metrics};

/// Of the gate's checks, which come with those that have not passed first.
const CHECKS_MAX: usize = 4;

/// Of the guardrails' charts. The tab Monitoring has the others.
const CHARTS_MAX: usize = 2;

const FIELDS: [&str; 6] = [
    "rollout_on_harm",
    "rollout_variant",
    "rollout_stages",
    "rollout_guardrail",
    "rollout_by",
    "rollout_by_time",
];

/// The guardrails that a rollout of this flag gets without being asked.
async fn standing_guardrails(cx: &Context) -> Result<Vec<v1::GuardRule>> {
    let settings = cx
        .optional(v1::GetGuardSettingsRequest {
            parent: cx.parent(),
            ..Default::default()
        })
        .await?;
    let flag_guard = cx
        .optional(v1::GetGuardRequest {
            name: cx.name("guards", cx.key()),
        })
        .await?;
    Ok(settings
        .into_iter()
        .flat_map(|settings| settings.effective_rules)
        .chain(flag_guard.into_iter().flat_map(|guard| guard.rules))
        .collect())
}

pub async fn start_form(cx: &Context, flag: &v1::Flag) -> Result<Html> {
    let standing = standing_guardrails(cx).await?;
    let request = v1::GetGuardSettingsRequest {
        parent: cx.parent(),
        ..Default::default()
    };
    let settings = cx.optional(request).await?.unwrap_or_default();
    let default_stages = stages_option(&effective_stages(&settings)).replace(',', ", ");
    let default_on_harm = match settings.on_harm() {
        v1::OnHarm::Trip => "trip",
        v1::OnHarm::Undo | v1::OnHarm::Unspecified => "undo",
    };

    let metrics = metrics::all(cx).await?;
    let watched: Vec<String> = standing
        .iter()
        .map(|rule| guardrails::rule_name(cx, rule))
        .collect();
    let (label, none) = if standing.is_empty() {
        ("Metric to watch", "Choose…")
    } else {
        ("Another metric to watch", "None")
    };

    let keys = metrics
        .iter()
        .map(|metric| (key_of(&metric.name), cx.metric_name(key_of(&metric.name))));
    Ok(cx.post(html! {
        (cx.read_field("rollout-start", &flag.etag))
        @if standing.is_empty() {
            p {
                "No traces of requests arrive in " (cx.environment) ". Choose a metric to watch instead, or "
                a href=(cx.url("connect/events")) { "send telemetry" } "."
            }
        } @else {
            p { "It watches: " (watched.join(", ")) "." }
        }
        div.fields {
            (cx.field("rollout_guardrail", label).select([("", none.to_owned())].into_iter().chain(keys)))
            (cx.field("rollout_stages", "Stages (%)").example(&default_stages).hint("A stage may have a time, as 25:2h, or wait for a person, as 100:approve."))
            (release::variant_field(cx, flag, "rollout_variant"))
        }
        (release::audience_fields(cx, "rollout_audience", "rollout_by"))
        (cx.field("rollout_on_harm", "If it does harm").initial(default_on_harm).select([("undo", "Undo only this rollout"), ("trip", "Give everyone the safe variant")]))
        (cx.checkbox("rollout_by_time", "on", "Advance by time alone, without the default guardrails", false))
        (change::reason(cx))
        @if cx.action() == "rollout-start" {
            (ui::field_error(cx.unplaced_error("rollout_")))
        }
        (release::buttons(submit("rollout-start", "Start rollout", "primary")))
    }))
}

fn is_stepped_back(rollout: &v1::Rollout) -> bool {
    rollout
        .course
        .as_ref()
        .is_some_and(|course| course.breach.is_some())
}

pub fn state_badge(rollout: &v1::Rollout) -> Html {
    match rollout.state() {
        State::RolledBack => {
            kill_switch::badge(rollout.last_rollback.as_ref().or(rollout.undone.as_ref()))
        }
        state => ui::state(state.as_str_name()),
    }
}

/// Whether a person or a guardrail has stopped the rollout's progress.
fn can_resume(rollout: &v1::Rollout) -> bool {
    match rollout.state() {
        State::Paused => true,
        State::Running => is_stepped_back(rollout),
        _ => false,
    }
}

/// What the forms that let a rollout go on have read: which rollout it is, and what has stopped it.
fn version(rollout: &v1::Rollout) -> String {
    let breaches = rollout.course.as_ref().map_or(0, |course| course.breaches);
    outdated::version(&(rollout.start_time, rollout.state, &rollout.note, breaches))
}

pub fn buttons(cx: &Context, flag: &v1::Flag, rollout: &v1::Rollout) -> Html {
    let awaited = rollout
        .stages
        .iter()
        .find(|stage| stage.basis_points > rollout.basis_points)
        .filter(|stage| {
            stage.needs_approval && rollout.course.iter().any(|course| course.has_asked)
        });
    let (advance, advance_style) = match awaited {
        Some(stage) => (
            format!("Approve {}", text::share(stage.basis_points)),
            "primary",
        ),
        None => ("Advance".to_owned(), ""),
    };
    html! {
        @if cx.may(Role::Edit) || cx.may(Role::Operate) {
            div.actions {
                @if rollout.state() == State::Running {
                    (cx.post(submit("rollout-pause", "Pause rollout", "")))
                }
                @if can_resume(rollout) {
                    (cx.post(html! {
                        (hidden(outdated::FIELD, &version(rollout)))
                        (submit("rollout-resume", "Resume rollout", ""))
                    }))
                }
                @if rollout.undone.is_some() && cx.may(Role::Operate) {
                    (cx.confirm("resume", "Resume", "primary", html! {
                        (kill_switch::read_field(cx, flag))
                        p { "The rollout starts again from its first stage." }
                        (consequences::reversible_shown())
                        (cx.field("reason", "Reason").required())
                    }))
                }
                @if rollout.state() != State::RolledBack {
                    (cx.confirm("rollout-advance", &advance, advance_style, html! {
                        (hidden(outdated::FIELD, &version(rollout)))
                        (hidden("seen", &rollout.basis_points.to_string()))
                        p {
                            "The next stage starts now"
                            @if awaited.is_none() {
                                ", whatever the evidence"
                            }
                            "."
                        }
                        (change::reason(cx))
                    }))
                }
                (cx.confirm("rollout-cancel", "Cancel rollout", "quiet", html! {
                    p {
                        "The share of " (ui::chip(&rollout.variant)) " goes back to "
                        (text::share(rollout.start_basis_points.min(rollout.basis_points))) "."
                    }
                    (cx.field("reason", "Reason"))
                }))
            }
        }
    }
}

pub async fn of_flag(cx: &Context, key: &str) -> Result<v1::Rollout> {
    cx.read(v1::GetRolloutRequest {
        name: cx.name("rollouts", key),
        ..Default::default()
    })
    .await
}

/// The stages as a line, with the present one marked.
pub fn stages(rollout: &v1::Rollout) -> Html {
    let is_stopped = rollout.state() == State::RolledBack;
    let now = rollout
        .stages
        .iter()
        .rposition(|stage| stage.basis_points <= rollout.basis_points)
        .filter(|_| !is_stopped);
    html! {
        ol.stages aria-label="Stages" {
            @for (index, stage) in rollout.stages.iter().enumerate() {
                li.passed[Some(index) < now] aria-current=[(Some(index) == now).then_some("step")] {
                    strong { (text::share(stage.basis_points)) }
                    small {
                        @if Some(index) < now {
                            "Passed"
                        } @else {
                            (featureops_text::span::span_text(stage.seconds.into()))
                        }
                    }
                    @if stage.needs_approval && Some(index) > now {
                        small { "Needs approval" }
                    }
                }
            }
        }
    }
}

/// What the rollout waits for, and until when.
pub fn next_step(rollout: &v1::Rollout) -> Html {
    html! {
        @if let Some(status) = &rollout.status {
            (ui::prose(&status.next_step)) "."
            @if status.expected_time.is_some() {
                " This stage is expected to end on " (text::moment(status.expected_time)) "."
            }
        }
    }
}

/// The stages, what they wait for, and the evidence so far.
pub fn progress(cx: &Context, rollout: &v1::Rollout) -> Html {
    let gate = rollout
        .status
        .iter()
        .flat_map(|status| &status.guard)
        .flat_map(|guard| &guard.gate);

    let checks = gate.clone().take(CHECKS_MAX).map(|check| {
        let rule = check.rule.clone().unwrap_or_default();
        let amount = |value: f64| {
            if check.events > 0.0 {
                guardrails::amount(cx, &rule, value)
            } else {
                text::MISSING.to_owned()
            }
        };

        let verdict = if check.passed {
            ui::badge(Tone::Good, "No serious harm")
        } else if check.harmful {
            ui::badge(Tone::Bad, "Harmful")
        } else if check.doubtful {
            ui::badge(Tone::Warning, "Looks worse")
        } else {
            ui::badge(Tone::Neutral, "Needs more data")
        };

        row![
            guardrails::rule_name(cx, &rule),
            amount(check.expected),
            amount(check.value),
            text::plural(
                check.events.round() as u64,
                if rule.per_user { "user" } else { "event" }
            ),
            verdict
        ]
    });

    let control = format!("#{}", rollout.control);
    let variant = format!("#{}", rollout.variant);
    html! {
        (stages(rollout))
        p { (next_step(rollout)) }
        @for warning in rollout.status.iter().flat_map(|status| &status.guard).flat_map(|guard| &guard.warnings) {
            p { (warning) }
        }
        @for guard in rollout.status.iter().flat_map(|status| &status.guard) {
            (guardrails::sample(guard))
        }
        (table(&["Guardrail", &control, &variant, "#Sample", "Evidence"], checks, ""))
        @if gate.clone().count() > CHECKS_MAX {
            small {
                "Checks that still need data come first. "
                (text::plural((gate.count() - CHECKS_MAX) as u64, "more check")) " not shown."
            }
        }
    }
}

/// Nothing unless the flag has a rollout that has not ended.
pub async fn show(cx: &Context, flag: &v1::Flag) -> Result<Html> {
    if flag.rollout_basis_points.is_none() {
        return Ok(html! {});
    }
    let rollout = of_flag(cx, cx.key()).await?;
    let breach_label = if rollout.course.iter().any(has_lost_share) {
        "Earlier share restored"
    } else {
        "Increases paused"
    };
    Ok(html! {
        section.card {
            div.heading {
                div.title {
                    h2 {
                        "Rollout of " (ui::chip(&rollout.variant))
                        @if !rollout.conditions.is_empty() {
                            " where " (words::conditions(&rollout.conditions))
                        }
                    }
                    @if is_stepped_back(&rollout) && rollout.state() == State::Running {
                        (ui::badge(Tone::Warning, breach_label))
                    } @else if rollout.state() == State::Running && rollout.course.iter().any(|course| course.has_asked) {
                        (ui::badge(Tone::Warning, "Waiting for a person"))
                    } @else {
                        (state_badge(&rollout))
                    }
                    @if !rollout.earlier_rules.is_empty() {
                        small { "Earlier rules keep their users." }
                    }
                }
                (buttons(cx, flag, &rollout))
            }
            (progress(cx, &rollout))
        }
        (guardrails::trends(cx, rollout.status.iter().flat_map(|status| &status.guard).flat_map(|guard| &guard.trends).take(CHARTS_MAX)))
    })
}

async fn planned(cx: &Context, name: String) -> Result<v1::Rollout> {
    let given = |field: &str| Some(cx.form.text(field)).filter(|text| !text.is_empty());
    let stages = given("rollout_stages")
        .map(|text| parse_stages(&text))
        .transpose();
    let guardrail = given("rollout_guardrail").map(|metric| v1::GuardRule {
        metric,
        ..Default::default()
    });

    let by_time = cx.form.get("rollout_by_time").is_some();
    if guardrail.is_none() && !by_time && standing_guardrails(cx).await?.is_empty() {
        return Err(invalid(
            "rollout_guardrail",
            "Nothing could tell whether the rollout does harm. Choose a metric, or advance by time alone.",
        ));
    }

    Ok(v1::Rollout {
        name,
        variant: cx.form.text("rollout_variant"),
        stages: stages
            .map_err(|error| invalid("rollout_stages", text::capitalized(&format!("{error}."))))?
            .unwrap_or_default(),
        conditions: release::audience(cx, "rollout_audience")?,
        attribute: cx.form.text("rollout_by"),
        guardrails: guardrail.into_iter().collect(),
        by_time,
        on_harm: match cx.form.raw("rollout_on_harm") {
            "undo" => v1::OnHarm::Undo,
            "trip" => v1::OnHarm::Trip,
            _ => v1::OnHarm::Unspecified,
        }
        .into(),
        ..Default::default()
    })
}

/// The dialog says what an ordinary rollout does. One with warnings is reviewed first.
async fn start(cx: &Context, name: String) -> Result<Outcome> {
    let request = v1::StartRolloutRequest {
        rollout: Some(planned(cx, name).await?),
        ..Default::default()
    };

    let new = || change::Change::new(cx, [Operation::StartRollout(request.clone())]);
    let name = cx.resource();
    let flag = cx.read(v1::GetFlagRequest { name }).await?;
    let read = cx.check_read(&flag.etag, "This flag has changed");
    let current = new()?.if_current(cx, read).await?;

    let preview = match current.confirmed(cx, &cx.path, "Rollout started").await {
        Ok(Ok(done)) => return Ok(done),
        Ok(Err(preview)) => preview,
        // A second click finds the rollout that the first one started.
        Err(_) if new()?.was_submitted(cx).await? => v1::ChangeRequest::default(),
        Err(error) => return Err(error),
    };

    if cx.action() != "save"
        && preview
            .review
            .as_ref()
            .is_none_or(|review| review.warnings.is_empty())
    {
        return new()?.submit(cx, &cx.path, "Rollout started").await;
    }

    let audience = request
        .rollout
        .iter()
        .map(|rollout| &rollout.conditions)
        .find(|conditions| !conditions.is_empty());

    let title = html! { "Roll out " (cx.key()) " in " (ui::environment(&cx.environment)) };
    Ok(Outcome::Show(cx.post(html! {
        @for name in FIELDS {
            @if let Some(value) = cx.form.get(name) {
                (hidden(name, value))
            }
        }
        @if let Some(conditions) = audience {
            (hidden("rollout_audience", &featureops_text::rule::describe_clause(conditions)))
        }
        (change::confirmation(cx, &preview, title, "Start rollout", false, html! {}))
    })))
}

/// Whether the request confirms the review of a rollout.
pub fn is_confirmed(cx: &Context) -> bool {
    cx.action() == "save" && cx.form.get("rollout_stages").is_some()
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let name = cx.name("rollouts", cx.key());
    let (action, notice) = match cx.action() {
        "rollout-start" | "save" => return start(cx, name).await,
        "rollout-pause" => (Action::Pause, "Rollout paused"),
        "rollout-resume" => (Action::Resume, "Rollout resumed"),
        "rollout-advance" => (Action::Advance, "Rollout advanced"),
        "rollout-cancel" => (Action::Cancel, "Rollout cancelled"),
        _ => return unknown_action(),
    };

    // Both would end a pause. A rollout that has moved on meanwhile is refused for its share.
    if matches!(action, Action::Resume | Action::Advance) {
        let rollout = Box::pin(of_flag(cx, cx.key())).await?;
        if can_resume(&rollout) {
            cx.check_read(&version(&rollout), "This rollout has been paused")?;
        }
    }

    let reason = cx.form.text("reason");
    let basis_points = cx.form.raw("seen").parse().ok();
    let request = v1::ChangeRolloutRequest {
        name,
        action: action.into(),
        reason,
        basis_points,
        ..Default::default()
    };

    change::direct_or_request(
        cx,
        Operation::ChangeRollout(request),
        "Change a rollout",
        notice,
    )
    .await
}
