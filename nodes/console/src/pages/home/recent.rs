//! The latest changes to an environment's flags, segments, rollouts and experiments, from the audit log.

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::internal::units::DAY_MS;

use super::{ITEMS_MAX, feed, item};
use crate::pages::prelude::*;

/// Bounds the search of the log in a quiet environment.
const DAYS: i64 = 30;
/// One change can have several records.
const RECORDS_MAX: i32 = 4 * ITEMS_MAX as i32;

/// The actions that are listed, and the words for a record that has no title.
const ACTIONS: [(AuditAction, &str); 19] = [
    (AuditAction::FlagSet, "Change"),
    (AuditAction::FlagArchive, "Archive"),
    (AuditAction::FlagRevert, "Restore an earlier version of"),
    (AuditAction::FlagImport, "Import flags into"),
    (AuditAction::FlagPromote, "Copy flags to"),
    (AuditAction::FlagTrip, "Use the kill switch of"),
    (
        AuditAction::FlagResume,
        "Undo the kill switch or rollback of",
    ),
    (AuditAction::SegmentSet, "Save the segment"),
    (AuditAction::SegmentDelete, "Delete the segment"),
    (AuditAction::SegmentAddUnits, "Add users to the segment"),
    (
        AuditAction::SegmentRemoveUnits,
        "Remove users from the segment",
    ),
    (
        AuditAction::SegmentUpdateUnits,
        "Change the users of the segment",
    ),
    (AuditAction::RolloutStart, "Start the rollout of"),
    (AuditAction::RolloutPause, "Pause the rollout of"),
    (AuditAction::RolloutResume, "Resume the rollout of"),
    (AuditAction::RolloutCancel, "Cancel the rollout of"),
    (AuditAction::ExperimentStart, "Start the experiment"),
    (AuditAction::ExperimentPause, "Pause the experiment"),
    (AuditAction::ExperimentStop, "End the experiment"),
];

/// `None` also for a caller who may not read the audit log.
pub async fn show(cx: &Context) -> Result<Option<Html>> {
    let request = v1::ListAuditRequest {
        environment: cx.environment.clone(),
        actions: ACTIONS.map(|(action, _)| action.to_string()).into(),
        start_time: Some(featureops_proto::timestamp(cx.now_ms - DAYS * DAY_MS)),
        page_size: RECORDS_MAX,
        ..Default::default()
    };
    let listed = cx.read_or_empty(request).await?;

    let mut records = listed.records;
    records.retain(|record| record.refused.is_empty());
    records.dedup_by(|one, other| {
        one.position == other.position && one.flags == other.flags && !one.flags.is_empty()
    });
    let is_cut = records.len() > ITEMS_MAX || !listed.next_page_token.is_empty();
    let items: Vec<Html> = records
        .iter()
        .take(ITEMS_MAX)
        .map(|record| entry(cx, record))
        .collect();

    let all = cx.url_with("activity/all", &[("in", &cx.environment)]);
    let more = html! {
        small {
            @if is_cut {
                "These are the newest. "
            }
            a href=(all) { "See all changes" } "."
        }
    };
    Ok(feed(&items, more))
}

fn entry(cx: &Context, record: &v1::AuditRecord) -> Html {
    let key = key_of(&record.resource);
    let title = match ACTIONS.iter().find(|(action, _)| action.is_in(record)) {
        Some((_, words)) if record.title.is_empty() => format!("{words} {key}"),
        _ => record.title.clone(),
    };

    let collection = record.resource.split('/').nth(2);
    let path = match (collection, record.flags.as_slice()) {
        (Some("flags"), _) => format!("flags/{key}/history"),
        (Some("segments"), _) if AuditAction::SegmentDelete.is_in(record) => "segments".to_owned(),
        (Some(collection @ ("segments" | "experiments")), _) => format!("{collection}/{key}"),
        (_, [flag]) => format!("flags/{flag}"),
        _ => "flags".to_owned(),
    };

    let author = text::author(record.principal.as_ref());
    let time = html! { small { (cx.time(record.time)) } };
    item(&cx.url(&path), &title, format!("By {author}"), time)
}
