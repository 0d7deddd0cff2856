//! An environment's approvals, autonomy limits and freezes.

use crate::pages::prelude::*;

const ACTION_CLASSES: [(&str, &str); 3] = [
    ("reallocate", "Traffic changes"),
    ("trip", "Rollbacks"),
    ("promote", "Shipping"),
];

async fn oversight(cx: &Context) -> Result<v1::Oversight> {
    cx.read(v1::GetOversightRequest {
        name: format!("{}/oversight", cx.parent()),
    })
    .await
}

pub async fn show(cx: &Context) -> Result<Page> {
    let oversight = oversight(cx).await?;
    let limits = oversight.limits.unwrap_or_default();
    let level = |name, label, value: i32| {
        cx.field(name, label)
            .initial(value)
            .select([(0, "No limit")].into_iter().chain(text::AUTONOMY))
    };

    let budget = oversight
        .new_arm_budget_basis_points
        .map(|budget| (f64::from(budget) / 100.0).to_string())
        .unwrap_or_default();

    let content = html! {
        (approvals(cx))
        fieldset.stack.narrow disabled[!cx.may(Role::Operate)] {
            (card("Autonomy limits", cx.post(html! {
                (cx.read_field("limits", &oversight.etag))
                p.muted {
                    "The lowest of these limits and a flag's own level applies. " (text::AUTONOMY_HINT)
                }
                div.fields {
                    (level("growth", "Increasing traffic", limits.growth))
                    (level("protection", "Reducing traffic", limits.protection))
                    (cx.field("budget", "Cap on new variants (%)").kind("number").example("No limit").initial(budget))
                }
                div.fields {
                    @for (class, label) in ACTION_CLASSES {
                        (level(class, label, oversight.action_limits.get(class).copied().unwrap_or_default()))
                    }
                }
                div.actions { (submit("limits", "Save limits", "primary")) }
            })))
            div #freezes { (freezes(cx, &oversight)) }
        }
    };

    Ok(Page::new("Settings", content).summary(format!(
        "What needs approval in {}, and what featureops may do by itself.",
        cx.environment
    )))
}

fn approvals(cx: &Context) -> Html {
    html! {
        fieldset.narrow disabled[!cx.may(Role::Admin)] {
            (card("Approvals", cx.post(html! {
                (cx.read_field("approvals", &cx.requires_approval.to_string()))
                (cx.checkbox("require_approval", "on", "Changes to what users get need a second person's approval", cx.requires_approval))
                p.muted {
                    "The kill switch never waits. Automatic decisions follow the limits below. Only an admin can change this."
                }
                div.actions { (submit("approvals", "Save approvals", "primary")) }
            })))
        }
    }
}

fn freezes(cx: &Context, oversight: &v1::Oversight) -> Html {
    let rows = oversight.freezes.iter().map(|freeze| {
        let remove = cx.post(
            html! { (ui::hidden_message("freeze", freeze)) div { (submit("unfreeze", "Remove", "quiet")) } },
        );
        row![freeze.reason, text::moment(freeze.start), text::moment(freeze.end), remove]
    });

    card(
        "Freezes",
        html! {
            p.muted { "Pause automatic rollouts for a period. Rollbacks and manual changes still work." }
            (table(&["Reason", "From", "Until", "#Actions"], rows, ""))
            (cx.post(html! {
                div.fields {
                    (cx.field("start", "From").kind("datetime-local").hint("Leave empty to start now."))
                    (cx.field("end", "Until").kind("datetime-local").required())
                    (cx.field("reason", "Reason").example("Holiday sale").required())
                }
                div.actions { (submit("freeze", "Add freeze", "")) }
            }))
        },
    )
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    if cx.action() == "approvals" {
        let require_approval = cx.form.get("require_approval").is_some();
        if require_approval != cx.requires_approval {
            let news = if cx.requires_approval {
                "Someone has turned approvals on"
            } else {
                "Someone has turned approvals off"
            };
            cx.check_read(&cx.requires_approval.to_string(), news)?;
        }

        let policy = Some(v1::ChangePolicy { require_approval });
        let request = v1::SetChangePolicyRequest {
            parent: cx.parent(),
            policy,
            ..Default::default()
        };

        return cx.save(request, "Settings saved").await;
    }

    let stored = oversight(cx).await?;
    let mut oversight = stored.clone();
    let etag = cx.form.get("etag").unwrap_or(&oversight.etag).to_owned();
    match cx.action() {
        "limits" => {
            oversight.limits = Some(v1::AutonomyLevels {
                growth: cx.form.choice("growth"),
                protection: cx.form.choice("protection"),
            });

            oversight.new_arm_budget_basis_points = cx.form.number("budget")?.map(basis_points);
            oversight
                .action_limits
                .extend(ACTION_CLASSES.map(|(class, _)| (class.to_owned(), cx.form.choice(class))));
            oversight.action_limits.retain(|_, level| *level != 0);
        }
        "freeze" => {
            let time = |name| {
                cx.form
                    .time(name)
                    .map(|time| time.unwrap_or_else(|| featureops_proto::timestamp(cx.now_ms)))
            };

            oversight.freezes.push(v1::FreezeWindow {
                start: Some(time("start")?),
                end: Some(time("end")?),
                reason: cx.form.required_reason()?,
            });
        }
        "unfreeze" => {
            let removed: v1::FreezeWindow = cx.form.message("freeze")?;
            oversight.freezes.retain(|freeze| *freeze != removed);
        }
        _ => return unknown_action(),
    }

    // A second click finds the limits that the first one has set.
    if oversight == stored && !cx.has_read(&stored.etag) {
        return cx.done("Settings saved");
    }

    let request = v1::SetOversightRequest {
        oversight: Some(oversight),
        etag,
        ..Default::default()
    };

    cx.save(request, "Settings saved").await
}
