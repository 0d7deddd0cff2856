//! An experiment's charts: its lift, its traffic and its enrollment over time.

use std::collections::BTreeMap;

use v1::get_experiment_series_request::Resolution;

use super::results::weight;
use crate::pages::prelude::*;

/// The primary metric's lift among the users of each day. It reads the event history.
pub async fn lift(cx: &Context, key: &str) -> Result<Html> {
    let request = v1::QueryExperimentRequest {
        name: cx.name("experiments", key),
        ..Default::default()
    };
    let is_kept = cx
        .optional(v1::GetHistoryRequest {})
        .await?
        .and_then(|history| history.settings)
        .is_some_and(|settings| settings.enabled);
    match cx.read(request).await {
        Ok(answer) => {
            let experiment = cx
                .read_or_empty(v1::GetExperimentRequest {
                    name: cx.name("experiments", key),
                })
                .await?;
            cx.read_flag_names(vec![&experiment.flag]).await?;
            Ok(daily_lift(cx, &answer))
        }
        Err(_) if !is_kept => Ok(html! {
            p.muted {
                "The lift over time needs the event history. "
                a href=(cx.url("settings/history")) { "Turn it on" } " for later experiments."
            }
        }),
        Err(error) => Err(error),
    }
}

/// With the interval of the leading variant.
pub fn daily_lift(cx: &Context, answer: &v1::QueryResult) -> Html {
    let metric = answer.rows.first().map_or("", |row| row.metric.as_str());
    let mut lines: BTreeMap<&str, Vec<(i64, &v1::QueryRow)>> = BTreeMap::new();
    for row in answer
        .by_day
        .iter()
        .filter(|row| row.lift.is_some() && row.metric == metric)
    {
        let noon = crate::form::time("", &format!("{}T12:00", row.day))
            .ok()
            .flatten();
        lines
            .entry(&row.variant)
            .or_default()
            .extend(noon.map(|noon| (noon.seconds, row)));
    }

    let leader = answer
        .result
        .as_ref()
        .map_or("", |result| result.variant.as_str());

    // In the variants' own order, so that each has its colour.
    let treatments = answer
        .rows
        .iter()
        .filter(|row| row.metric == metric)
        .skip(1);

    let lines: Vec<_> = treatments
        .map(|row| {
            (
                row.variant.as_str(),
                lines.remove(row.variant.as_str()).unwrap_or_default(),
            )
        })
        .collect();

    if lines.iter().all(|(_, days)| days.len() < 2) {
        return html! { p.muted { "The lift over time appears from the second day on." } };
    }
    let mut daily = chart::Chart::of(chart::Unit::Lift);
    for (variant, days) in &lines {
        daily.line(
            &cx.variant_name(variant),
            days.iter().map(|(time, row)| (*time, row.lift())),
        );
        if *variant == leader || lines.len() == 1 {
            daily.band(
                days.iter()
                    .filter_map(|(time, row)| Some((*time, [row.lift_lower?, row.lift_upper?]))),
            );
        }
    }

    daily.card(
        &format!(
            "Lift in {} over time, by the day that users joined",
            cx.metric_name(metric)
        ),
        "",
    )
}

/// A bandit's shares of traffic, and each variant's chance of being best.
pub async fn traffic(
    cx: &Context,
    experiment: &v1::Experiment,
    current: &v1::ExperimentStatus,
    is_partly_shipped: bool,
) -> Result<Html> {
    let history = cx
        .read(v1::GetAllocationHistoryRequest {
            name: cx.resource(),
        })
        .await?;

    let [mut traffic, mut best] = [chart::Unit::Share; 2].map(chart::Chart::of);
    let last = experiment
        .end_time
        .or(current.log_time)
        .unwrap_or_default()
        .seconds;

    let share = |basis_points: u32| f64::from(basis_points) / 10_000.0;
    let is_unchanged = experiment
        .allocation
        .as_ref()
        .is_some_and(|now| (now.generation, now.allocation_version) == (1, 1));

    let start = experiment
        .start_time
        .filter(|_| is_unchanged)
        .map(|time| time.seconds);

    for (index, arm) in current.arms.iter().enumerate() {
        let weights = history.points.iter().filter_map(|point| {
            Some((
                point.time?.seconds,
                share(*point.weights_basis_points.get(index)?),
            ))
        });

        let first = start.map(|time| (time, share(arm.weight_basis_points)));
        let latest = (
            last,
            share(weight(experiment, arm, is_partly_shipped).unwrap_or(arm.weight_basis_points)),
        );

        traffic.line(
            &cx.variant_name(&arm.variant),
            weights.chain(first).chain([latest]),
        );
        let chances = history.points.iter().filter_map(|point| {
            Some((
                point.time?.seconds,
                *point.probability_best.get(&arm.variant)?,
            ))
        });

        best.line(
            &cx.variant_name(&arm.variant),
            chances.chain(arm.probability_best.map(|chance| (last, chance))),
        );
    }

    Ok(html! {
        div.columns {
            (traffic.card("Share of traffic", ""))
            (best.card("Chance of being best", "It is recorded with each decision of a bandit."))
        }
    })
}

pub async fn enrollment(cx: &Context, experiment: &v1::Experiment) -> Result<Html> {
    let age = cx.now_ms / 1_000 - experiment.start_time.unwrap_or_default().seconds;
    let (resolution, title) = if age < 7_200 {
        (Resolution::Minutes, "New users per minute")
    } else {
        (Resolution::Hours, "New users per hour")
    };

    let request = v1::GetExperimentSeriesRequest {
        name: cx.resource(),
        resolution: resolution.into(),
        ..Default::default()
    };

    let series = cx.read_or_empty(request).await?;
    let mut users = chart::Chart::default();
    for (index, variant) in series.variants.iter().enumerate() {
        users.line(
            &cx.variant_name(variant),
            series.periods.iter().filter_map(|period| {
                Some((
                    period.start?.seconds,
                    period.arms.get(index)?.new_units as f64,
                ))
            }),
        );
    }

    Ok(users.card(title, "Completed periods of the last 7 days appear here."))
}
