//! What recent experiments gained, and what harm was stopped. Each figure is a measured result.

use v1::GuardAction;
use v1::experiment_result::Reading;

use super::{ITEMS_MAX, Shown, item};
use crate::pages::experiments::{effects, headline, list, shipping};
use crate::pages::prelude::*;

const DAYS: i64 = 90;
/// Each costs a result, and many end without a clear one.
const READ_EXPERIMENTS_MAX: usize = 2 * ITEMS_MAX;
const INCIDENTS_MAX: i32 = 100;

pub async fn show(
    cx: &Context,
    experiments: &[v1::Experiment],
    shown: &Shown,
) -> Result<Option<Html>> {
    let is_recent = |time: Option<prost_types::Timestamp>| {
        time.is_some_and(|time| time.seconds > cx.now_ms / 1_000 - DAYS * 86_400)
    };

    let mut ended: Vec<&v1::Experiment> = experiments
        .iter()
        .filter(|experiment| is_recent(experiment.end_time))
        .collect();
    ended.sort_by_key(|experiment| std::cmp::Reverse(experiment.end_time.map(|time| time.seconds)));
    let shipped = ended
        .iter()
        .filter(|experiment| !is_control_kept(experiment))
        .count();

    let mut items = Vec::new();
    for experiment in ended.iter().take(READ_EXPERIMENTS_MAX) {
        if items.len() < ITEMS_MAX
            && !shown.contains(&format!("experiments/{}", key_of(&experiment.name)))
        {
            items.extend(of_experiment(cx, experiment).await?);
        }
    }

    let listed = cx
        .read_or_empty(cx.first_page::<v1::ListIncidentsRequest>(INCIDENTS_MAX))
        .await?;
    let stopped: Vec<&v1::Incident> = listed
        .incidents
        .iter()
        .filter(|incident| is_recent(incident.create_time) && was_stopped(incident))
        .collect();
    let unseen = stopped.iter().filter(|incident| {
        let is_waiting = incident.state() == v1::incident::State::Open
            && shown.contains(&format!("flags/{}", incident.flag));
        !is_waiting && !shown.contains(&format!("incidents/{}", key_of(&incident.name)))
    });
    for incident in unseen.take(ITEMS_MAX).collect::<Vec<_>>() {
        items.push(of_incident(cx, incident).await?);
    }

    let protected: u64 = stopped
        .iter()
        .map(|incident| incident.users_protected)
        .sum();
    let has_older = !listed.next_page_token.is_empty()
        && listed
            .incidents
            .iter()
            .all(|incident| is_recent(incident.create_time));
    let at_least = if has_older { "At least " } else { "" };

    if shipped == 0 && stopped.is_empty() && items.is_empty() {
        return Ok(None);
    }

    Ok(Some(html! {
        (ui::stats(&[
            ("Variants shipped", text::count(shipped as u64)),
            ("Harmful releases stopped", format!("{at_least}{}", text::count(stopped.len() as u64))),
            ("Users protected", format!("{at_least}{}", text::about(protected as f64))),
        ]))
        ul.feed {
            @for item in &items {
                (item)
            }
        }
        small {
            "In the last " (DAYS) " days. The ranges are 95% intervals. "
            a href=(cx.url("decisions")) { "See all decisions" } " or "
            a href=(cx.url("memory")) { "all past results" } "."
        }
    }))
}

fn is_control_kept(experiment: &v1::Experiment) -> bool {
    let shipped = &experiment.shipped_variant;
    shipped.is_empty()
        || experiment
            .arms
            .first()
            .is_some_and(|control| control.variant == *shipped)
}

fn was_stopped(incident: &v1::Incident) -> bool {
    let stops = |action: &v1::IncidentAction| {
        matches!(
            action.action(),
            GuardAction::Rollback | GuardAction::RemoveArm
        ) && action.status == "applied"
    };
    incident.actions.iter().any(stops)
}

async fn of_incident(cx: &Context, incident: &v1::Incident) -> Result<Html> {
    use featureops_guard::report::plain_readings as wording;
    cx.read_flag_names(vec![&incident.flag]).await?;

    let title = format!("Stopped {}", cx.flag_name(&incident.flag));
    let incident = &crate::pages::incidents::named(cx, incident);
    let finding = wording::leading(&incident.findings).map_or_else(
        || featureops_guard::report::incident_summary::headline(incident),
        wording::finding,
    );
    let protected = html! {
        @if incident.users_protected > 0 {
            "About " (text::about(incident.users_protected as f64)) " users protected"
        }
    };

    Ok(item(
        &cx.url_of("incidents", &incident.name),
        &title,
        ui::problem::finished(&finding),
        ui::titled(protected, cx.time(incident.create_time)),
    ))
}

/// `None` if the experiment neither shipped a variant nor kept a harmful one from users.
async fn of_experiment(cx: &Context, experiment: &v1::Experiment) -> Result<Option<Html>> {
    cx.read_flag_names(vec![&experiment.flag]).await?;
    let measured = list::result(cx, experiment).await?;
    let result = cx.names.in_result(&measured);
    let flag = if experiment.flag.is_empty() {
        key_of(&experiment.name).to_owned()
    } else {
        cx.flag_name(&experiment.flag)
    };
    let url = cx.url_of("experiments", &experiment.name);

    let is_shipped =
        !experiment.shipped_variant.is_empty() && experiment.shipped_variant == measured.variant;
    let changes = headline::changes(&result);

    let (title, detail) = match result.reading() {
        Reading::Better | Reading::Mixed if is_shipped => {
            let limit = shipping::limit(cx, &experiment.name, &experiment.shipped_variant).await?;
            let detail = html! {
                (changes) ". " (effects::gain(&cx.names, &measured))
                @if let Some(point) = limit.filter(|point| point.open) {
                    br;
                    strong { (shipping::sentence(&point)) }
                }
            };
            (format!("Shipped {} on {flag}", result.variant), detail)
        }
        Reading::Worse | Reading::Mixed if is_control_kept(experiment) => (
            format!("Kept {} from users of {flag}", result.variant),
            html! { "With it, " (changes) "." },
        ),
        _ if is_control_kept(experiment) => return Ok(None),
        _ => {
            let title = format!(
                "Shipped {} on {flag}",
                cx.variant_name(&experiment.shipped_variant)
            );
            return Ok(Some(item(
                &url,
                &title,
                "The experiment did not show that it is better, so no gain is counted.",
                cx.time(experiment.end_time),
            )));
        }
    };

    Ok(Some(item(
        &url,
        &title,
        detail,
        effects::small_chart(&result),
    )))
}
