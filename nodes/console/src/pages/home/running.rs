//! The home page's rollouts, experiments and schedules, each with its progress.

use featureops_text::internal::result::planned_users;
use v1::experiment_result::Reading;
use v1::list_flag_matches_request::Filter;

use super::{ITEMS_MAX, Shown, item};
use crate::pages::changes;
use crate::pages::experiments::{effects, headline, shipping};
use crate::pages::prelude::*;

pub async fn show(cx: &Context, experiments: &[v1::Experiment], shown: &Shown) -> Result<Markup> {
    let is_new =
        |collection: &str, name: &str| !shown.contains(&format!("{collection}/{}", key_of(name)));
    let request = v1::ListFlagMatchesRequest {
        filter: Filter::RollingOut.into(),
        ..cx.first_page(ITEMS_MAX as i32)
    };
    let rolling_out = cx.read(request).await?;

    let mut items = Vec::new();
    for flag in rolling_out
        .flags
        .iter()
        .filter(|flag| is_new("flags", &flag.name))
    {
        items.push(rollout(cx, flag).await?);
    }

    let running: Vec<&v1::Experiment> = experiments
        .iter()
        .filter(|experiment| {
            experiment.state() == v1::experiment::State::Running
                && is_new("experiments", &experiment.name)
        })
        .collect();
    for running_experiment in running.iter().take(ITEMS_MAX) {
        items.push(experiment(cx, running_experiment).await?);
    }

    let schedules = changes::schedules(cx, "").await?;
    for schedule in schedules.iter().take(ITEMS_MAX) {
        cx.read_flag_names(vec![&schedule.flag]).await?;
        let when = ui::titled(
            html! { "Scheduled " (cx.time(schedule.time)) },
            text::moment(schedule.time),
        );
        items.push(item(
            &cx.url_of("flags", &schedule.flag),
            &cx.flag_name(&schedule.flag),
            &schedule.description,
            when,
        ));
    }

    let has_more = rolling_out.total > ITEMS_MAX as u64
        || running.len() > ITEMS_MAX
        || schedules.len() > ITEMS_MAX;
    Ok(html! {
        @if items.is_empty() {
            (ui::empty(
                if shown.is_empty() { "Nothing is running" } else { "Nothing else is running" },
                html! { "Open " a href=(cx.url("flags")) { "a flag" } " and press Release to start a rollout or an experiment." },
            ))
        }
        ul.feed { @for item in &items { (item) } }
        @if has_more { small { "The lists of flags and experiments have more." } }
    })
}

async fn rollout(cx: &Context, flag: &v1::Flag) -> Result<Markup> {
    let request = v1::GetRolloutRequest {
        name: cx.name("rollouts", key_of(&flag.name)),
        ..Default::default()
    };
    let rollout = cx.read_or_empty(request).await?;
    let next =
        html! { @if let Some(status) = &rollout.status { (ui::prose(&status.next_step)) "." } };

    let progress = if rollout.state() == v1::rollout::State::RolledBack {
        ui::state("rolled back")
    } else {
        chart::meter(
            f64::from(rollout.basis_points) / 10_000.0,
            &format!("{} of users", text::share(rollout.basis_points)),
        )
    };
    Ok(item(
        &cx.url_of("flags", &flag.name),
        names::of_flag(flag),
        next,
        progress,
    ))
}

async fn experiment(cx: &Context, experiment: &v1::Experiment) -> Result<Markup> {
    cx.read_flag_names(vec![&experiment.flag]).await?;
    let result = cx
        .names
        .in_result(&shipping::result(cx, &experiment.name).await?);
    let users = text::plural(result.enrolled_users, "user");
    let lift = effects::small_chart(&result);

    let progress = match planned_users(experiment) {
        _ if result.reading() == Reading::Blocked => ui::reading(result.reading()),
        _ if result.reading() != Reading::Early && !lift.0.is_empty() => lift,
        Some(planned) => chart::meter(
            result.enrolled_users as f64 / planned as f64,
            &format!("of {}", text::plural(planned, "planned user")),
        ),
        None => html! { @if let Some(allocation) = &experiment.allocation {
            @let variants: Vec<String> = allocation.variants.iter().map(|variant| cx.variant_name(variant)).collect();
            (chart::split(&variants, &allocation.weights_basis_points))
        } },
    };

    let detail = html! { (headline::title(&result)) ". " (users) " so far." };
    Ok(item(
        &cx.url_of("experiments", &experiment.name),
        key_of(&experiment.name),
        detail,
        progress,
    ))
}
