//! Incidents: timeline, root cause and forecast.

use featureops_guard::suspects::{is_found_by_guardrail, likelihood};
use v1::incident::State;

use super::guardrails;
use crate::pages::prelude::*;

pub async fn list(cx: &Context) -> Result<Page> {
    let request = v1::ListIncidentsRequest {
        state: cx.form.choice("filter"),
        ..cx.current_page(PAGE_SIZE)
    };

    let page = cx.read(request).await?;
    cx.read_flag_names(
        page.incidents
            .iter()
            .map(|incident| incident.flag.as_str())
            .collect(),
    )
    .await?;
    let rows = page.incidents.iter().map(|incident| {
        let link = html! {
            a.key href=(cx.url_of("incidents", &incident.name)) { "Incident " (key_of(&incident.name)) }
        };
        row![ui::titled(link, featureops_guard::report::incident_summary::headline(&named(cx, incident))), ui::state(incident.state().as_str_name()), cx.link("flags", &incident.flag), cx.time(incident.create_time)]
    });

    let empty = ui::empty(
        "No incidents",
        html! { "One opens when a " a href=(cx.url("guardrails")) { "guardrail" } " or an alarm fires." },
    );

    let content = html! {
        (card("", table(&["Incident", "Status", "Cause", "Opened"], rows, empty)))
        (cx.pager(&page.next_page_token))
    };
    Ok(Page::new("Incidents", content)
        .summary("What went wrong, which flag caused it, and what was done.")
        .tabs(cx.filters(&[
            (0, "All"),
            (State::Open.into(), "Open"),
            (State::Resolved.into(), "Resolved"),
        ]))
        .live())
}

pub async fn show(cx: &Context) -> Result<Page> {
    let incident = cx
        .read(v1::GetIncidentRequest {
            name: cx.resource(),
        })
        .await?;

    let suspects = incident
        .suspects
        .iter()
        .map(|suspect| suspect.flag.as_str());
    cx.read_flag_names(
        [incident.flag.as_str()]
            .into_iter()
            .chain(suspects)
            .collect(),
    )
    .await?;

    let is_open = incident.state() == State::Open;
    let mut evidence = None;
    let mut status = None;
    if let Some(action) = incident.actions.last() {
        let decision = cx
            .optional(v1::GetDecisionRequest {
                name: cx.name("decisions", key_of(&action.decision)),
            })
            .await?;

        evidence = decision.and_then(|decision| decision.guard);
    }

    if is_open && !incident.detected_by.is_empty() {
        status = cx
            .optional(v1::GetGuardRequest {
                name: cx.name("guards", &incident.detected_by),
            })
            .await?
            .and_then(|guard| guard.status)
            // After a rollback, its readings only repeat the findings over another period.
            .filter(|status| status.state != "rolled_back");
    }

    let title = if incident.flag.is_empty() {
        "No flag stands out as the cause".to_owned()
    } else if incident.actions.last().is_some_and(|last| last.turn != 0) {
        format!("During the rollout of {}", cx.flag_name(&incident.flag))
    } else {
        format!("Attributed to {}", cx.flag_name(&incident.flag))
    };

    let similar = incident.similar.iter().map(|other| {
        row![
            cx.link("incidents", &other.incident),
            other.flag,
            other.resolution,
            text::measured_share(other.similarity)
        ]
    });

    let content = html! {
        (ui::banner(if is_open { Tone::Bad } else { Tone::Neutral }, &title, summary(cx, &incident)))
        div.columns {
            @if let Some(evidence) = &evidence {
                (guardrails::evidence_chart(cx, evidence))
            }
            @if is_open {
                (card("What to do next", next_steps(cx, &incident)))
            }
            @if !incident.resolution.is_empty() {
                (card("What fixed it", html! { p.written { (ui::linked(&incident.resolution)) } }))
            }
        }
        div.columns.with-aside {
            div.stack {
                (root_cause(cx, &incident))
                @if let Some(status) = &status {
                    (guardrails::current(cx, status))
                }
                @if !incident.similar.is_empty() {
                    (card("Similar incidents", table(&["Incident", "Flag", "Resolution", "#Similarity"], similar, "")))
                }
            }
            (timeline(cx, &incident))
        }
    };

    Ok(Page::new(&format!("Incident {}", cx.key()), content)
        .status(ui::state(incident.state().as_str_name()))
        .actions(html! {
            @if is_open {
                (resolve_button(cx, &incident, "primary"))
            }
        })
        .live())
}

/// A copy with names in place of its metrics' keys, for the functions that write sentences about it.
pub fn named(cx: &Context, incident: &v1::Incident) -> v1::Incident {
    featureops_guard::report::plain_readings::named_incident(incident, &|key| {
        super::decisions::metric_label(cx, key)
    })
}

/// The cause, and then what was done about it.
pub fn summary(cx: &Context, incident: &v1::Incident) -> Html {
    use featureops_guard::report::incident_summary::{headline, response};
    let incident = &named(cx, incident);
    html! {
        p { (headline(incident)) }
        p {
            @for sentence in response(incident) {
                (sentence) ". "
            }
        }
    }
}

pub fn resolve_button(cx: &Context, incident: &v1::Incident, style: &str) -> Html {
    html! {
        @if cx.may(Role::Operate) {
            (cx.confirm("resolve", "Resolve", style, html! {
                (cx.read_field("resolve", &outdated::version(&incident.resolution)))
                (cx.field("resolution", "What fixed it?").hint("Shown with similar incidents later. The flag is not resumed.").required().area())
            }))
        }
    }
}

fn next_steps(cx: &Context, incident: &v1::Incident) -> Html {
    use featureops_guard::report::incident_summary::{Place, next_steps};
    html! {
        ol.bullets {
            @for step in next_steps(incident) {
                li {
                    @match &step.place {
                        Place::Flag => a href=(cx.url_of("flags", &incident.flag)) { (step.text) },
                        Place::Decision(number) => a href=(cx.url_of("decisions", number)) { (step.text) },
                        Place::Elsewhere => (step.text),
                    }
                }
            }
        }
    }
}

pub async fn resolve(cx: &Context) -> Result<Outcome> {
    let name = cx.resource();
    let incident = cx.read(v1::GetIncidentRequest { name }).await?;
    let resolution = cx.form.text("resolution");
    let is_automatic = outdated::is_automation(incident.resolved_by.as_ref());
    if resolution != incident.resolution && !is_automatic {
        let present = outdated::version(&incident.resolution);
        cx.check_read(&present, "Someone has resolved this incident")?;
    }

    let request = v1::ResolveIncidentRequest {
        name: cx.resource(),
        resolution,
        ..Default::default()
    };
    cx.save(request, "Incident resolved").await
}

fn root_cause(cx: &Context, incident: &v1::Incident) -> Html {
    let suspects = incident.suspects.iter().map(|suspect| {
        let probability = if is_found_by_guardrail(incident, suspect) {
            html! { (text::capitalized(&likelihood(incident, suspect))) }
        } else {
            chart::meter(suspect.probability, &text::probability(suspect.probability))
        };

        row![
            cx.link("flags", &suspect.flag),
            ui::chip(&suspect.variant),
            probability
        ]
    });

    let segments = incident.segments.iter().map(|segment| {
        let name = html! {
            @for (attribute, value) in &segment.attributes {
                (ui::chip(&format!("{attribute} = {value}"))) " "
            }
        };
        row![
            name,
            text::number(segment.actual),
            text::about(segment.expected)
        ]
    });

    let [logs, exceptions] = [&incident.logs, &incident.exceptions].map(|all| {
        all.iter().map(|log_pattern| {
            row![
                html! { code { (log_pattern.template) } },
                text::number(log_pattern.count),
                text::about(log_pattern.expected)
            ]
        })
    });

    card(
        "Evidence",
        html! {
            @if !incident.flag.is_empty() {
                p { "Flag: " (cx.link("flags", &incident.flag)) }
            }
            @if !incident.shifted_metrics.is_empty() {
                p { "Other metrics that shifted: " (incident.shifted_metrics.join(", ")) }
            }
            (guardrails::readings(cx, &incident.findings))
            (table(&["Suspected flag", "Variant", "Probability"], suspects, ""))
            (table(&["Affected segment", "#Observed", "#Expected"], segments, ""))
            (table(&["Exception", "#Observed", "#Expected"], exceptions, ""))
            (table(&["Log message", "#Observed", "#Expected"], logs, ""))
            @if !incident.trace_ids.is_empty() {
                p {
                    "Failed traces: "
                    @for id in &incident.trace_ids {
                        (ui::chip(id)) " "
                    }
                }
            }
        },
    )
}

fn timeline(cx: &Context, incident: &v1::Incident) -> Html {
    let event = |title: &str, detail: &str| html! { strong { (title) } p { (detail) } };
    let mut events: Vec<_> = incident
        .related
        .iter()
        .map(|related| {
            (
                related.time,
                event(&text::label(&related.kind), &related.description),
            )
        })
        .collect();

    events.push((incident.onset_time, event("Estimated onset", "")));
    events.extend(incident.actions.iter().map(|action| {
        let title = match action.action() {
            v1::GuardAction::Rollback => "Rollback",
            v1::GuardAction::RemoveArm => "Variant removed",
            v1::GuardAction::StepDown => "Traffic reduced",
            v1::GuardAction::Hold => "Increases paused",
            v1::GuardAction::Unspecified => "Decision",
        };
        (action.time, html! {
            a.key href=(cx.url_of("decisions", &action.decision)) { (title) } " " (ui::state(&action.status))
        })
    }));

    events.push((incident.create_time, event("Incident opened", "")));
    events.push((
        incident.resolve_time,
        event(
            &format!(
                "Resolved by {}",
                text::author(incident.resolved_by.as_ref())
            ),
            &incident.resolution,
        ),
    ));

    events.retain(|(time, _)| time.is_some());
    events.sort_by_key(|(time, _)| time.as_ref().map(featureops_proto::unix_ms));
    card(
        "Timeline",
        html! {
            ol.timeline {
                @for (time, content) in events {
                    li { div { (content) small { (text::moment(time)) } } }
                }
            }
        },
    )
}
