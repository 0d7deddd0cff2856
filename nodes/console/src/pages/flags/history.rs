//! A flag's versions, with what each changed.

use featureops_proto::internal::words::ChangeKind;
use featureops_text::internal::pages::dropped_changes_note;

use super::reasons::Causes;
use super::review::diff;
use crate::pages::changes;
use crate::pages::prelude::*;

const REQUESTS_MAX: usize = 100;

pub async fn show(cx: &Context, flag: &v1::Flag) -> Result<Html> {
    let request = v1::ListFlagVersionsRequest {
        name: cx.resource(),
        ..Default::default()
    };

    let versions = cx.read_all(request).await?.versions;
    let oldest = versions.last().map_or(1, |version| version.flag_version);
    let causes = Causes::read(cx, oldest).await?;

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
    let timeline = card(
        "",
        html! {
            ol.timeline {
                @for (index, version) in versions.iter().enumerate() {
                    (entry(cx, flag, &causes, version, versions.get(index + 1..).unwrap_or_default()))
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

/// `older` are the versions before this one, newest first.
fn entry(
    cx: &Context,
    flag: &v1::Flag,
    causes: &Causes,
    version: &v1::FlagVersionRecord,
    older: &[v1::FlagVersionRecord],
) -> Html {
    let before = older.iter().find_map(|older| older.definition.as_ref());

    // A stored version may lack the kill switch's reason. The flag has it while the switch is on.
    let trip = flag
        .trip
        .as_ref()
        .filter(|trip| version.change == ChangeKind::Trip && trip.time == version.time);
    let recorded = match trip {
        Some(trip) if version.description.is_empty() => &trip.reason,
        _ => &version.description,
    };
    let reason = causes.reason(cx, version, recorded);

    html! {
        li {
            div.heading {
                div {
                    strong { (event(version, older)) }
                    " " span.tag { "Version " (version.flag_version) }
                    small {
                        (text::author(version.principal.as_ref())) ", " (cx.time(version.time))
                        @if version.approver.is_some() {
                            " · approved by " (text::author(version.approver.as_ref()))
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
            @if !reason.is_empty() {
                p { span.muted { "Reason: " } (ui::linked(&reason)) }
            }
            @if let Some(definition) = &version.definition {
                (ui::diff(&diff(before, definition)))
            }
        }
    }
}

/// What made a version, in the words of the console's buttons.
fn event(version: &v1::FlagVersionRecord, older: &[v1::FlagVersionRecord]) -> String {
    let stored_word = || text::label(&version.change);
    let Some(kind) = ChangeKind::of(&version.change) else {
        return stored_word();
    };
    let last_stop = older
        .iter()
        .find(|older| older.change == ChangeKind::Trip || older.change == ChangeKind::Resume);
    let was_kill_switch_on =
        last_stop.is_some_and(|stop| stop.change == ChangeKind::Trip && stop.decision.is_empty());

    let is_by_clock = version
        .principal
        .iter()
        .any(|author| author.kind() == v1::principal::Kind::System && author.id == "clock");

    let label = match kind {
        ChangeKind::Trip if version.decision.is_empty() => "Kill switch used",
        ChangeKind::Trip => "Rolled back",
        ChangeKind::Resume if was_kill_switch_on => "Kill switch undone",
        ChangeKind::Resume => "Resumed",
        _ if !version.schedule.is_empty() => "Scheduled change",
        ChangeKind::Set if version.flag_version == 1 => "Created",
        ChangeKind::Set if !version.decision.is_empty() => "Changed by a decision",
        ChangeKind::Set if is_by_clock => "Ramp stopped or started",
        ChangeKind::Set => "Edited",
        ChangeKind::Import => "Imported",
        ChangeKind::Archive => "Archived",
        ChangeKind::Revert => "Reverted",
        ChangeKind::RevertDecision => "Decision reverted",
        ChangeKind::Guardrail => "Changed by a guardrail",
        ChangeKind::Rollout => "Rollout changed",
        ChangeKind::CompleteRollout => "Rollout completed",
        ChangeKind::Start => "Experiment started",
        ChangeKind::Pause => "Experiment paused",
        ChangeKind::Stop => "Experiment ended",
        ChangeKind::CloseEnrollment => "Enrollment closed",
        ChangeKind::Reallocate | ChangeKind::SetAllocation => "Traffic shifted",
        ChangeKind::GrowLayerShare => "Share of the layer raised",
        ChangeKind::ShrinkLayerShare => "Share of the layer lowered",
        ChangeKind::Holdout => "Holdout changed",
        ChangeKind::RecountUsers => "Users counted anew",
        ChangeKind::SetAutonomy => "Autonomy changed",
        _ => return stored_word(),
    };
    label.to_owned()
}

fn restore(cx: &Context, flag: &v1::Flag, version: &v1::FlagVersionRecord) -> Html {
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
