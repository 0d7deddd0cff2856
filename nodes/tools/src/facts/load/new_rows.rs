//! Compares the rows of a load with those in the history, and sends only the new ones.

use std::collections::{HashMap, HashSet};

use featureops_core::ingest::ids::{content, event_id};
use featureops_proto::v1::{self, Outcome, Verdict};
use featureops_proto::{timestamp, unix_ms};
use featureops_terminal::failure::Failure;
use featureops_terminal::session::{Session, progress};
use featureops_text::format::{count_text, plural};
use featureops_text::span::moment_text;
use prost::Message as _;

use super::super::batch::{BATCH_EVENTS, Facts};
use super::super::period::Times;
use super::super::replace::{Batches, PART_BYTES, count, find, is_loaded};
use super::super::sender::{self, Summary};
use super::super::spool::Spool;
use super::super::spool_failure;
use super::{LoadArgs, MAX_NAMES, PART_EVENTS, Report, TWIN_MS};

/// Refuses rows that may have arrived live under other ids, because they would count twice.
pub(super) async fn check_overlap(
    session: &Session,
    args: &LoadArgs,
    events: &[String],
    ids: Vec<u64>,
    times: &Times,
) -> Result<(), Failure> {
    let Some((first_ms, last_ms)) = times.span.filter(|_| !args.allow_overlap) else {
        return Ok(());
    };
    let overlap = async |margin_ms: i64, with_loads: bool| {
        let mut count = 0;
        let mut earliest_ms = i64::MAX;
        for events in events.chunks(MAX_NAMES) {
            let request = v1::GetOverlapRequest {
                parent: session.parent(),
                events: events.to_vec(),
                start_time: Some(timestamp(first_ms - margin_ms)),
                end_time: Some(timestamp(last_ms + margin_ms)),
                with_loads,
            };

            let found = session.read(request).await?;
            count += found.count;
            earliest_ms = earliest_ms.min(found.first_time.as_ref().map_or(i64::MAX, unix_ms));
        }

        Ok::<_, Failure>((count, earliest_ms))
    };

    let (mut others, earliest_ms) = overlap(TWIN_MS, false).await?;
    if others == 0 {
        return Ok(());
    }
    let mut known = 0;
    for part in ids.chunks(PART_EVENTS) {
        let start_time = Some(timestamp(first_ms));
        let request = v1::FindEventsRequest {
            parent: session.parent(),
            ids: part.to_vec(),
            start_time,
            contents: Vec::new(),
        };

        known += find(session, request).await?.ids.len();
    }

    if known > 0 {
        // Ids match, so events beside the period are other ones.
        let unknown = overlap(0, true).await?.0.saturating_sub(known as u64);
        others = overlap(0, false).await?.0.min(unknown);
    }

    if others == 0 || known == ids.len() {
        return Ok(());
    }
    let before = moment_text(Some(&timestamp(earliest_ms - TWIN_MS)));
    let text = format!(
        "the history has {} of this name and period under other ids, so rows could count twice",
        plural(others, "event")
    );

    Err(Failure::refused(text)
        .note(format!("nothing was loaded; load only the rows from before {before}, or send live events with the row's id"))
        .note("if they are other events, add --allow-overlap"))
}

/// Leaves out the rows that differ only in how an earlier release read them.
async fn really_changed(
    session: &Session,
    mut changed_ids: Vec<u64>,
    start_ms: i64,
    earlier_contents: &HashMap<u64, u32>,
) -> Result<Vec<u64>, Failure> {
    let (ids, contents): (Vec<u64>, Vec<u32>) = changed_ids
        .iter()
        .filter_map(|id| Some((*id, *earlier_contents.get(id)?)))
        .unzip();

    if !ids.is_empty() {
        let start_time = Some(timestamp(start_ms));
        let request = v1::FindEventsRequest {
            parent: session.parent(),
            ids,
            start_time,
            contents,
        };

        let still_changed: HashSet<u64> = find(session, request)
            .await?
            .changed_ids
            .into_iter()
            .collect();

        changed_ids.retain(|id| still_changed.contains(id) || !earlier_contents.contains_key(id));
    }

    Ok(changed_ids)
}

/// Sends the events that the history lacks. Returns the first refusals.
pub(super) async fn add_new(
    session: &Session,
    spool: Spool,
    dry_run: bool,
    report: &mut Report,
) -> Result<Vec<String>, Failure> {
    let mut batches = Batches::new(session, None)?;
    let total = spool.events;
    let mut summary = Summary::default();
    let mut done = 0;
    let mut new = 0;
    let mut chunks = spool.into_chunks::<Outcome>().map_err(spool_failure)?;
    while done < total {
        // Encoded, a part takes a fraction of the memory.
        let mut part = Vec::new();
        let mut bytes = 0;
        let mut start_ms = i64::MAX;
        let mut request = v1::FindEventsRequest {
            parent: session.parent(),
            ..Default::default()
        };

        let mut seen = HashSet::new();
        while part.len() + BATCH_EVENTS <= PART_EVENTS
            && bytes < PART_BYTES
            && let Some((lines, events)) = chunks.next().transpose().map_err(spool_failure)?
        {
            done += lines.len();
            for (line, event) in lines
                .into_iter()
                .zip(events)
                .filter(|(_, event)| seen.insert(event_id(event)))
            {
                let id = event_id(&event);
                start_ms = start_ms.min(event.event_time.as_ref().map_or(0, unix_ms));
                bytes += event.encoded_len();
                request.ids.push(id);
                request.contents.push(content(&event));
                part.push((id, line, event.encode_to_vec()));
            }
        }

        let found = find(
            session,
            v1::FindEventsRequest {
                start_time: Some(timestamp(start_ms)),
                ..request
            },
        )
        .await?;

        let changed_ids = really_changed(
            session,
            found.changed_ids,
            start_ms,
            &report.earlier_contents,
        )
        .await?;

        let first_changed = part
            .iter()
            .find(|(id, _, _)| changed_ids.first() == Some(id));
        if report.changed == 0
            && let Some((_, line, _)) = first_changed
        {
            report.changed_line = *line;
        }

        report.changed += changed_ids.len() as u64;
        report.uncompared += found.uncompared;
        let known: HashSet<u64> = found.ids.into_iter().collect();
        part.retain(|(id, ..)| !known.contains(id));
        let rows = part.len() as u64;
        let part = part.into_iter().filter(|_| !dry_run);
        let mut part = part.map(|(_, line, encoded)| {
            (
                line,
                Outcome::decode(encoded.as_slice()).unwrap_or_default(),
            )
        });

        let part = std::iter::from_fn(|| batches.take(&mut part, Facts::Outcomes).map(Ok));
        sender::send_judged(session, part, rows, &mut summary, is_loaded).await?;
        new += rows;
        if done < total {
            progress(&format!(
                "{} of {} rows",
                count_text(done as u64),
                count_text(total as u64)
            ));
        }
    }

    let repeats = count(&summary, |verdict| verdict == Verdict::Duplicate);
    report.refused = count(&summary, |verdict| !is_loaded(verdict));
    report.sent.erased = count(&summary, |verdict| verdict == Verdict::Erased);
    report.sent.loaded = new.saturating_sub(repeats + report.refused + report.sent.erased);
    report.repeated = total as u64 - new + repeats;
    Ok(summary.shown)
}
