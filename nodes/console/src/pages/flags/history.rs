//! A flag's versions, with what each changed.

use featureops_proto::internal::words::ChangeKind;
use featureops_text::internal::pages::dropped_changes_note;

use super::review::diff;
use crate::pages::changes;
use crate::pages::prelude::*;

const REQUESTS_MAX: usize = 100;

pub async fn show(cx: &Context, flag: &v1::Flag) -> Result<Markup> {
    let request = v1::ListFlagVersionsRequest {
        name: cx.resource(),
        ..Default::default()
    };

    let versions = cx.read_all(request).await?.versions;
    let before = |index: usize| {
        versions
            .iter()
            .skip(index + 1)
            .find_map(|older| older.definition.as_ref())
    };

    let request = v1::ListChangesRequest {
        flag: cx.key().to_owned(),
        ..Default::default()
    };

    let requests = cx.read_all_or_empty(request).await?;
    let notable = requests.changes.iter().filter(|change| {
        change.needs_approval || change.apply_time.is_some() || !change.reason.is_empty()
    });
    let rows = Cut::new(notable, REQUESTS_MAX).map(|change| {
        let reviewer = html! {
            @if change.reviewer.is_some() {
                (ui::titled(text::author(change.reviewer.as_ref()), &change.comment))
            }
        };
        let author = ui::titled(
            text::author(change.author.as_ref()),
            cx.time(change.create_time),
        );
        row![
            ui::titled(changes::link(cx, change), &change.reason),
            changes::badge(change),
            author,
            reviewer
        ]
    });

    let (rows, older_requests) = rows.into_parts();
    let oldest = versions.last().map_or(1, |version| version.flag_version);
    let timeline = card(
        "",
        html! {
            ol.timeline {
                @for (index, version) in versions.iter().enumerate() {
                    li {
                        div.heading {
                            div {
                                strong { "Version " (version.flag_version) } " "
                                (ui::state(if version.schedule.is_empty() { &version.change } else { "scheduled" }))
                                small {
                                    (text::author(version.principal.as_ref())) ", " (cx.time(version.time))
                                    @if version.approver.is_some() {
                                        " · approved by " (text::author(version.approver.as_ref()))
                                    }
                                    @if !version.description.is_empty() {
                                        " · " (ui::linked(&version.description))
                                    }
                                    @if !version.decision.is_empty() {
                                        " · "
                                        a href=(cx.url_of("decisions", &version.decision)) {
                                            "Decision " (key_of(&version.decision))
                                        }
                                    }
                                }
                            }
                            (restore(cx, flag, version))
                        }
                        @if let Some(definition) = &version.definition {
                            (ui::diff(&diff(before(index), definition)))
                        }
                    }
                }
            }
        },
    );

    Ok(html! {
        (timeline)
        @if oldest > 1 {
            p.muted {
                "Versions before " (oldest) " are not kept. "
                a href=(cx.url_with("activity/all", &[("q", cx.key())])) { "The audit log" }
                " has their changes."
            }
        }
        @if !rows.is_empty() {
            (card("Change requests", table(&["Change", "Status", "Requested by", "Reviewed by"], rows, "")))
        }
        @if older_requests > 0 {
            p.muted {
                "The table leaves out " (text::plural(older_requests as u64, "older change request")) "."
            }
        }
        @if let Some(note) = dropped_changes_note(&requests) {
            p.muted { (note) }
        }
    })
}

fn restore(cx: &Context, flag: &v1::Flag, version: &v1::FlagVersionRecord) -> Markup {
    let definition = version
        .definition
        .as_ref()
        .filter(|_| cx.may(Role::Edit) && version.change != ChangeKind::Archive);
    let changes = definition
        .map(|definition| diff(Some(flag), definition))
        .filter(|changes| flag.archived || !changes.is_empty());
    html! {
        @if let Some(changes) = changes {
            (cx.confirm("revert", &format!("Revert to version {}", version.flag_version), "", html! {
                (hidden("version", &version.flag_version.to_string()))
                (hidden("etag", &flag.etag))
                @if !cx.requires_approval {
                    p { "This takes effect in " strong { (cx.environment) } " at once." }
                }
                (ui::diff(&changes))
                (crate::pages::changes::submit::reason(cx))
            }))
        }
    }
}
