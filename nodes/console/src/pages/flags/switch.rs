//! Turning a flag on or off, or giving it to a share of users: the switch, and the review that it opens.

use featureops_evaluation::lint;
use featureops_proto::internal::flag::{off_variant, on_variant};
use featureops_proto::internal::names as resource_names;
use v1::edit_flag_request::{Audience, Edit, Share};
use v1::flag_status::Kind;

use crate::pages::changes::submit::{self as change, Change};
use crate::pages::prelude::*;

/// What the review's address asks for.
const FIELDS: [&str; 5] = ["to", "variant", "share", "audience", "by"];

/// The menu at the top leads to further environments.
const TILES_MAX: usize = 6;

/// The way that a switch goes from this status. It ends neither the kill switch nor a rollback.
const fn direction(kind: Kind) -> Option<&'static str> {
    match kind {
        Kind::Off => Some("on"),
        Kind::Share | Kind::Targeted | Kind::On | Kind::RollingOut | Kind::InExperiment => {
            Some("off")
        }
        Kind::RolledBack | Kind::Archived | Kind::Unspecified => None,
    }
}

/// The flag's status for its switch, which still works after a rollout was undone.
fn position(cx: &Context, flag: &v1::Flag) -> Kind {
    let serving = lint::Serving::of(flag, cx.now_ms);
    match serving.status().kind() {
        Kind::RolledBack if flag.trip.is_none() => serving.reach().kind(),
        kind => kind,
    }
}

fn url(environment: &str, key: &str, to: &str) -> String {
    url_in(environment, &format!("flags/{key}/release"), &[("to", to)])
}

/// The switch of a flag that has been read in this environment.
pub fn toggle(cx: &Context, environment: &str, flag: &v1::Flag) -> Html {
    toggle_at(cx, environment, flag, position(cx, flag))
}

/// For an environment of which only the status is known. `flag` gives the key and the team.
pub fn toggle_at(cx: &Context, environment: &str, flag: &v1::Flag, kind: Kind) -> Html {
    let key = key_of(&flag.name);
    let to = direction(kind);
    let is_on = to == Some("off");
    let may_switch = cx.may_request(environment) && cx.may_change(&flag.team);
    html! {
        @match to.filter(|_| may_switch) {
            Some(to) => a.switch.on[is_on] data-sheet href=(url(environment, key, to)) aria-label={ "Turn " (to) " " (key) " in " (environment) } {},
            None => span.switch.on[is_on] {},
        }
    }
}

/// The only place where a flag's page shows its state: a tile for each environment, with its switch.
pub async fn environments(cx: &Context) -> Result<Html> {
    let mut tiles = Vec::new();
    for id in crate::pages::environments::shown(cx, TILES_MAX) {
        let name = resource_names::resource(id, "flags", cx.key());
        let flag = cx.optional(v1::GetFlagRequest { name }).await?;
        tiles.push(tile(cx, id, flag.as_ref()));
    }

    let comparison = format!("flags/{}/environments", cx.key());
    let is_compared = (cx.path == comparison).then_some("page");
    Ok(html! {
        nav.environments aria-label="Environments" {
            @for tile in &tiles {
                (tile)
            }
            @if tiles.len() > 1 {
                a.button.quiet href=(cx.url(&comparison)) aria-current=[is_compared] { "Compare and copy" }
            } @else if cx.may(Role::Edit) {
                a.button.quiet href=(cx.url("environments")) { "Add an environment" }
            }
        }
    })
}

fn tile(cx: &Context, environment: &str, flag: Option<&v1::Flag>) -> Html {
    let is_current = (environment == cx.environment).then_some("true");
    html! {
        div.tile {
            div {
                a href=(url_in(environment, &cx.path, &[])) aria-current=[is_current] { (environment) }
                @match flag {
                    Some(flag) => (super::status(cx, flag)),
                    None => span.muted { "Not there" },
                }
            }
            @if let Some(flag) = flag.filter(|flag| !flag.archived) {
                (toggle(cx, environment, flag))
            }
        }
    }
}

/// The edit, and the label of the button that confirms it. `None` until a variant is chosen.
fn asked(cx: &Context, flag: &v1::Flag) -> Result<Option<(Edit, &'static str)>> {
    let variant = cx.form.text("variant");
    let turned_on = v1::Flag {
        disabled: false,
        ..flag.clone()
    };
    let kept = position(cx, &turned_on);

    Ok(Some(match cx.form.raw("to") {
        "off" => (Edit::TurnOff(Audience::default()), "Turn off"),
        "on" if flag.disabled && kept != Kind::Off => (Edit::Restore(true), "Turn on"),
        "on" | "share" if variant.is_empty() && on_variant(flag).is_none() => return Ok(None),
        "on" => (
            Edit::TurnOn(Share {
                variant,
                ..Default::default()
            }),
            "Turn on",
        ),
        "share" => {
            let percent = cx.form.number("share")?.filter(|percent| *percent <= 100.0);
            let percent =
                percent.ok_or_else(|| invalid("share", "must be a percentage from 0 to 100"))?;
            let share = Share {
                variant,
                basis_points: Some(basis_points(percent)),
                conditions: super::release::audience(cx, "audience")?,
                attribute: cx.form.text("by"),
                ..Default::default()
            };

            (Edit::TurnOn(share), "Release")
        }
        _ => return unknown_action(),
    }))
}

fn change(cx: &Context, edit: Edit) -> Result<Change> {
    let request = v1::EditFlagRequest {
        name: cx.resource(),
        edit: Some(edit),
        end_time: cx.form.time("end_time")?,
    };
    Change::new(cx, [Operation::EditFlag(request)])
}

async fn review(cx: &Context, flag: &v1::Flag) -> Result<Html> {
    let conditions = super::release::audience(cx, "audience")?;
    let audience = if conditions.is_empty() {
        String::new()
    } else {
        featureops_text::rule::describe_clause(&conditions)
    };

    let fields = FIELDS.map(|name| {
        (
            name,
            if name == "audience" {
                &audience
            } else {
                cx.form.raw(name)
            },
        )
    });

    let Some((edit, label)) = asked(cx, flag)? else {
        let variants = flag
            .variants
            .keys()
            .filter(|variant| Some(*variant) != off_variant(flag));

        let link =
            |variant: &str| cx.url_with(&cx.path, &[&fields[..], &[("variant", variant)]].concat());
        return Ok(card(
            &format!("Which variant of {} should users get?", cx.key()),
            html! {
                div.actions {
                    @for variant in variants {
                        a.button data-sheet href=(link(variant)) { (names::of_variant(flag, variant)) }
                    }
                }
            },
        ));
    };

    let note = match edit {
        Edit::Restore(_) => "The flag serves by the rules that it had before it was turned off.",
        Edit::TurnOff(_) if !flag.rules.is_empty() => {
            "The flag keeps its rules for when it is turned on again."
        }
        _ => "",
    };

    let preview = change(cx, edit)?.preview(cx).await?;
    let title =
        html! { (label) " " (names::of_flag(flag)) " in " (ui::environment(&cx.environment)) };
    Ok(cx.post(html! {
        @for (name, value) in fields {
            (hidden(name, value))
        }
        (outdated::reviewed_version_field(flag))
        (change::confirmation(cx, &preview, title, label, true, html! { p.muted { (note) } }))
    }))
}

pub async fn show(cx: &Context) -> Result<Page> {
    let flag = cx
        .read(v1::GetFlagRequest {
            name: cx.resource(),
        })
        .await?;
    let content = review(cx, &flag)
        .await
        .unwrap_or_else(|error| ui::error(&error));
    Ok(Page::new(
        names::of_flag(&flag),
        html! { div #sheet .narrow { (content) } },
    )
    .status(super::status(cx, &flag))
    .actions(html! { a.button href=(cx.url_of("flags", cx.key())) { "Back to the flag" } }))
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let flag = cx
        .read(v1::GetFlagRequest {
            name: cx.resource(),
        })
        .await?;
    let Some((edit, _)) = asked(cx, &flag)? else {
        return unknown_action();
    };
    let is_stop = matches!(edit, Edit::TurnOff(_)) && !change::has_times(cx);
    let wanted = change(cx, edit)?;
    let path = format!("flags/{}", cx.key());
    let notice = "Changes saved";

    // Turning a flag off stops it, whatever it serves by now. A flag that is off already gets its review again.
    if is_stop && cx.action() == "save" && !flag.disabled {
        return Box::pin(wanted.submit(cx, &path, notice)).await;
    }
    let done = wanted.confirmed(cx, &path, notice).await?;
    Ok(done.unwrap_or_else(|_| change::outdated()))
}
