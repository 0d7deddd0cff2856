//! What is under way, on the home page: rollouts, experiments, campaigns, schedules and a freeze, each with its progress.

use featureops_text::internal::result::planned_users;
use v1::UnderWay;
use v1::experiment_result::Reading;
use v1::under_way::{Kind, Progress};

use super::{ITEMS_MAX, Shown, feed, item};
use crate::pages::experiments::{effects, headline, shipping};
use crate::pages::prelude::*;

fn flag_of(thing: &UnderWay) -> &str {
    thing.flags.first().map_or("", String::as_str)
}

/// The path by which an earlier card would have shown it.
fn path_of(thing: &UnderWay) -> String {
    let id = key_of(&thing.name);
    match thing.kind() {
        Kind::Experiment => format!("experiments/{id}"),
        Kind::Campaign => format!("campaigns/{id}"),
        Kind::Schedule => format!("schedules/{id}"),
        Kind::Request => format!("changes/{id}"),
        Kind::Freeze => "settings".to_owned(),
        _ => format!("flags/{}", flag_of(thing)),
    }
}

pub async fn show(
    cx: &Context,
    inbox: &v1::Inbox,
    experiments: &[v1::Experiment],
    shown: &Shown,
) -> Result<Option<Html>> {
    let parent = format!("{}/", cx.parent());

    // An item that links to the same page, such as a failed schedule, cannot stand for something that goes on.
    let is_shown =
        |thing: &UnderWay| thing.progress() >= Progress::Waits && shown.contains(&path_of(thing));
    let things: Vec<&UnderWay> = inbox
        .under_way
        .iter()
        .filter(|thing| thing.name.starts_with(&parent) && !is_shown(thing))
        // Kill switches and requests are always in the inbox, to which the first card links.
        .filter(|thing| !matches!(thing.kind(), Kind::KillSwitch | Kind::Request))
        .collect();

    let mut items = Vec::new();
    for of_kind in things.chunk_by(|one, next| one.kind == next.kind) {
        for thing in of_kind.iter().take(ITEMS_MAX) {
            items.push(entry(cx, thing, experiments).await?);
        }
    }

    let left_out = inbox.under_way_left_out.get(&cx.environment);
    let more = (things.len() - items.len()) as u64 + left_out.copied().unwrap_or(0);
    let more = html! {
        @if more > 0 {
            small { "The lists of flags and experiments have " (text::count(more)) " more." }
        }
    };
    Ok(feed(&items, more))
}

async fn entry(cx: &Context, thing: &UnderWay, experiments: &[v1::Experiment]) -> Result<Html> {
    let flag = flag_of(thing);
    cx.read_flag_names(thing.flags.iter().map(String::as_str).collect())
        .await?;
    let is_stopped = thing.progress() >= Progress::Waits;
    let found = experiments
        .iter()
        .find(|experiment| experiment.name == thing.name);

    let (title, label) = match (thing.kind(), found) {
        (Kind::Rollout, _) if thing.progress() != Progress::CannotFinish => {
            return rollout(cx, flag).await;
        }
        (Kind::Ramp, _) if !is_stopped => return ramp(cx, thing).await,
        (Kind::Schedule, _) => return schedule(cx, thing).await,
        (Kind::Experiment, Some(found)) if !is_stopped => return experiment(cx, found).await,
        (Kind::Experiment, _) => (cx.title(&thing.name), "Experiment"),
        (Kind::Freeze, _) => ("Automatic traffic increases wait".to_owned(), "Freeze"),
        (Kind::Campaign, _) => (cx.flag_name(flag), "Campaign"),
        (Kind::Ramp, _) => (cx.flag_name(flag), "Ramp"),
        _ => (cx.flag_name(flag), "Release"),
    };

    let badge = match thing.progress() {
        Progress::CannotFinish => ui::badge(Tone::Bad, "Cannot finish"),
        Progress::Waits => ui::badge(Tone::Warning, "Waits"),
        _ => ui::badge(Tone::Info, label),
    };
    Ok(item(&cx.url(&path_of(thing)), &title, cause(thing), badge))
}

/// Why it does not simply progress, as a sentence. Empty if it does.
fn cause(thing: &UnderWay) -> Html {
    let mut sentence = thing.cause.clone();
    if let Some(first) = sentence.get_mut(..1) {
        first.make_ascii_uppercase();
        sentence.push('.');
    }
    ui::prose(&sentence)
}

async fn schedule(cx: &Context, thing: &UnderWay) -> Result<Html> {
    let request = v1::GetScheduleRequest {
        name: thing.name.clone(),
    };
    let description = cx.read_or_empty(request).await?.description;
    let when = ui::titled(
        html! { "Scheduled " (cx.time(thing.time)) },
        text::moment(thing.time),
    );

    Ok(item(
        &cx.url(&format!("flags/{}", flag_of(thing))),
        &cx.flag_name(flag_of(thing)),
        html! {
            (description)
            @if !description.is_empty() && !thing.cause.is_empty() {
                ". "
            }
            (cause(thing))
        },
        when,
    ))
}

async fn ramp(cx: &Context, thing: &UnderWay) -> Result<Html> {
    let key = flag_of(thing);
    let name = cx.name("flags", key);
    let flag = cx.read(v1::GetFlagRequest { name }).await?;
    let served = featureops_text::internal::serving::line(&flag, cx.now_ms);
    Ok(item(
        &cx.url(&path_of(thing)),
        &cx.flag_name(key),
        html! { "Users get: " (served) ". " (cause(thing)) },
        ui::badge(Tone::Info, "Ramp"),
    ))
}

async fn rollout(cx: &Context, flag: &str) -> Result<Html> {
    let request = v1::GetRolloutRequest {
        name: cx.name("rollouts", flag),
        ..Default::default()
    };
    let rollout = cx.read_or_empty(request).await?;
    let next = html! {
        @if let Some(status) = &rollout.status {
            (ui::prose(&status.next_step)) "."
        }
    };

    let progress = if rollout.state() == v1::rollout::State::RolledBack {
        crate::pages::flags::rollout::state_badge(&rollout)
    } else {
        chart::meter(
            f64::from(rollout.basis_points) / 10_000.0,
            &format!("{} of users", text::share(rollout.basis_points)),
        )
    };
    Ok(item(
        &cx.url(&format!("flags/{flag}")),
        &cx.flag_name(flag),
        next,
        progress,
    ))
}

async fn experiment(cx: &Context, experiment: &v1::Experiment) -> Result<Html> {
    let result = cx
        .names
        .in_result(&shipping::result(cx, &experiment.name).await?);
    let users = text::plural(result.enrolled_users, "user");
    let lift = effects::small_chart(&result);

    let progress = match planned_users(experiment) {
        _ if result.reading() == Reading::Blocked => ui::reading(result.reading()),
        _ if result.reading() != Reading::Early && !ui::is_blank(&lift) => lift,
        Some(planned) => chart::meter(
            result.enrolled_users as f64 / planned as f64,
            &format!("of {}", text::plural(planned, "planned user")),
        ),
        None => html! {
            @if let Some(allocation) = &experiment.allocation {
                @let variants: Vec<String> = allocation.variants.iter().map(|variant| cx.variant_name(variant)).collect();
                (chart::split(&variants, &allocation.weights_basis_points))
            }
        },
    };

    let detail = html! { (headline::title(&result)) ". " (users) " so far." };
    Ok(item(
        &cx.url_of("experiments", &experiment.name),
        &cx.title(&experiment.name),
        detail,
        progress,
    ))
}
