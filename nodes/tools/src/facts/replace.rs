//! Sends a load's rows at the pace of the history, and makes those of a replacing load count.
//!
//! A replacing load's rows are invisible until its commit. Whatever fails before that leaves the earlier rows as they were.

use std::time::Duration;

use featureops_api::unary;
use featureops_proto::v1::replacement::Rows;
use featureops_proto::v1::{self, Verdict};
use featureops_proto::{LOAD_PRODUCER_PREFIX, REPLACING_PRODUCER_PREFIX, timestamp};
use featureops_terminal::client::{Intent, new_request_id};
use featureops_terminal::failure::Failure;
use featureops_terminal::session::{Session, progress};
use featureops_text::format::{count_text, plural};
use featureops_text::span::moment_text;
use prost::Message;

use super::batch::{BATCH_EVENTS, Batch, Facts};
use super::period::Times;
use super::sender::{self, Summary};
use super::spool::Spool;
use super::spool_failure;

/// What the history's buffer has room for when a node says that it is not busy.
pub(super) const PART_BYTES: usize = 16 << 20;
const BATCH_BYTES: usize = 512 << 10;
const BUSY_PAUSE: Duration = Duration::from_millis(200);
const BUSY_PAUSES: u32 = 1_500;

/// What the history has of some ids, once its buffer has room for a part.
pub(super) async fn find(
    session: &Session,
    request: v1::FindEventsRequest,
) -> Result<v1::FindEventsResponse, Failure> {
    for _ in 0..BUSY_PAUSES {
        let found = session.read(request.clone()).await?;
        if !found.busy {
            return Ok(found);
        }
        tokio::time::sleep(BUSY_PAUSE).await;
    }
    Err(Failure::refused("the history's buffer has been too full for 5 minutes")
        .note("see 'featureops history status', then repeat the same command: no event is counted twice"))
}

/// The other verdicts are the ledger's, and the history has the event all the same.
pub(super) fn is_loaded(verdict: Verdict) -> bool {
    !matches!(
        verdict,
        Verdict::Oversized | Verdict::MissingUnit | Verdict::NonFinite | Verdict::OutOfScale
    )
}

/// For a row that only the history takes.
fn is_stored(verdict: Verdict) -> bool {
    matches!(
        verdict,
        Verdict::Stored | Verdict::Duplicate | Verdict::Erased
    )
}

/// The rows with some verdicts.
pub(super) fn count(summary: &Summary, is_wanted: impl Fn(Verdict) -> bool) -> u64 {
    let wanted_verdicts = summary
        .verdicts
        .iter()
        .filter(|(name, _)| Verdict::from_str_name(name).is_some_and(&is_wanted));
    wanted_verdicts.map(|(_, rows)| rows).sum()
}

/// Numbers a run's batches. Each run has a name of its own, so that only a retry is answered from memory.
pub(super) struct Batches {
    parent: String,
    producer: String,
    next: usize,
}

impl Batches {
    pub fn new(session: &Session, replacing: Option<u32>) -> Result<Self, Failure> {
        let prefix = replacing.map_or_else(
            || LOAD_PRODUCER_PREFIX.to_owned(),
            |id| format!("{REPLACING_PRODUCER_PREFIX}{id}-"),
        );
        Ok(Self {
            parent: session.parent(),
            producer: prefix + &new_request_id()?,
            next: 0,
        })
    }

    /// The next batch of these rows, each with its line.
    pub fn take<T: Message>(
        &mut self,
        rows: &mut impl Iterator<Item = (u64, T)>,
        wrap: fn(Vec<T>) -> Facts,
    ) -> Option<Batch> {
        let mut lines = Vec::new();
        let mut events = Vec::new();
        let mut bytes = 0;
        while events.len() < BATCH_EVENTS
            && bytes < BATCH_BYTES
            && let Some((line, event)) = rows.next()
        {
            bytes += event.encoded_len();
            lines.push(line);
            events.push(event);
        }

        let index = (!events.is_empty()).then_some(self.next)?;
        self.next += 1;
        Some(Batch::new(
            &self.parent,
            &self.producer,
            index,
            wrap(events),
            lines,
        ))
    }
}

/// What became of the rows that only the history takes.
#[derive(Debug, Default)]
pub(super) struct Sent {
    pub loaded: u64,
    pub erased: u64,
    /// For a replacing load.
    pub replaced: Option<v1::BeginReplacementResponse>,
    /// Earlier rows that the table lacks, unless the user allowed that.
    removed: u64,
}

pub(super) struct Options {
    pub rows: Rows,
    pub allow_removal: bool,
    pub allow_overlap: bool,
    pub dry_run: bool,
    pub layout: Option<v1::TableLayout>,
    pub settling_ms: Option<i64>,
    /// The rows may have other times than before, so only their ids can show that some are missing.
    pub shifts_times: bool,
}

async fn send_all<T: Message + Default>(
    session: &Session,
    spool: Spool,
    wrap: fn(Vec<T>) -> Facts,
    replacing: Option<u32>,
) -> Result<Summary, Failure> {
    let total = spool.events as u64;
    let mut batches = Batches::new(session, replacing)?;
    let mut summary = Summary::default();
    let chunks = spool.into_chunks::<T>().map_err(spool_failure)?;
    let mut failure = None;
    let chunks = chunks.map_while(|chunk| chunk.map_err(|error| failure = Some(error)).ok());
    let mut rows = chunks
        .flat_map(|(lines, events)| lines.into_iter().zip(events))
        .peekable();
    while rows.peek().is_some() {
        find(
            session,
            v1::FindEventsRequest {
                parent: session.parent(),
                ..Default::default()
            },
        )
        .await?;

        let mut bytes = 0;
        let part = std::iter::from_fn(|| {
            let batch = (bytes < PART_BYTES).then(|| batches.take(&mut rows, wrap))??;
            bytes += batch.facts.encoded_len();
            Some(Ok(batch))
        });

        sender::send_judged(
            session,
            part,
            total - summary.events,
            &mut summary,
            is_stored,
        )
        .await?;

        if summary.events < total {
            progress(&format!(
                "{} of {} rows",
                count_text(summary.events),
                count_text(total)
            ));
        }
    }

    drop(rows);
    failure.map_or(Ok(summary), |error| Err(spool_failure(error)))
}

/// How many rows were loaded before with times from `first_ms` to `last_ms`.
pub(super) async fn rows_between(
    session: &Session,
    rows: Rows,
    (first_ms, last_ms): (i64, i64),
) -> Result<u64, Failure> {
    let start_time = Some(timestamp(first_ms));
    let end_time = Some(timestamp(last_ms + 1));

    // A replacement that is never committed changes nothing.
    let request = v1::BeginReplacementRequest {
        parent: session.parent(),
        replacement: Some(v1::Replacement {
            rows: Some(rows),
            start_time,
            end_time,
        }),
        allow_removal: true,
        allow_overlap: true,
        ..Default::default()
    };

    Ok(session.read(request).await?.earlier_rows)
}

/// Sends rows that only the history takes. If `times` has a period, they replace its loaded rows.
pub(super) async fn send<T: Message + Default>(
    session: &Session,
    spool: Spool,
    wrap: fn(Vec<T>) -> Facts,
    times: &Times,
    options: Options,
) -> Result<Sent, Failure> {
    let replacement = times.period.as_ref().map(|period| v1::Replacement {
        rows: Some(options.rows),
        start_time: Some(timestamp(period.start)),
        end_time: Some(timestamp(period.end)),
    });

    let mut sent = Sent {
        loaded: spool.events as u64,
        ..Sent::default()
    };

    if replacement.is_some() {
        let request = v1::BeginReplacementRequest {
            parent: session.parent(),
            replacement: replacement.clone(),
            rows_by_day: times.by_day.clone(),
            first_time: times.span.map(|(first, _)| timestamp(first)),
            last_time: times.span.map(|(_, last)| timestamp(last)),
            allow_removal: options.allow_removal || options.shifts_times,
            allow_overlap: options.allow_overlap,
        };

        sent.replaced = Some(session.read(request).await?);
        let removed = |found: v1::BeginReplacementResponse| {
            if options.shifts_times {
                found.earlier_rows.saturating_sub(sent.loaded)
            } else {
                found.removed_rows
            }
        };

        sent.removed = sent
            .replaced
            .filter(|_| !options.allow_removal)
            .map_or(0, removed);
    }

    if options.dry_run {
        return Ok(sent);
    }
    let load = sent.replaced.and_then(|replacement| replacement.load);
    let unchanged = |failure: Failure| {
        if load.is_some() {
            failure.note("nothing was replaced")
        } else {
            failure
        }
    };

    let summary = send_all(session, spool, wrap, load.map(|load| load.id))
        .await
        .map_err(unchanged)?;
    let refused = count(&summary, |verdict| !is_stored(verdict));
    if refused > 0 {
        let mut failure =
            Failure::refused(format!("{} could not be loaded", plural(refused, "row")));
        failure.notes = summary.shown;
        return Err(unchanged(failure));
    }

    sent.erased = count(&summary, |verdict| verdict == Verdict::Erased);
    sent.loaded -= sent.erased;
    if load.is_some() {
        let parent = session.parent();
        let rows = sent.loaded;
        let check_earlier_rows = !options.allow_removal;
        let request = v1::CommitReplacementRequest {
            parent,
            replacement,
            load,
            rows,
            check_earlier_rows,
            layout: options.layout,
            settling_ms: options.settling_ms,
        };

        session
            .client
            .call(Intent::Write { repeat_with: "" }, request, unary)
            .await?;
    }

    Ok(sent)
}

impl Sent {
    /// The first line of a replacing load's report.
    pub fn replaced_text(&self, times: &Times, dry_run: bool) -> Option<String> {
        let (earlier, period) = self.replaced.as_ref().zip(times.period.as_ref())?;
        let [from, until] = [period.start, period.end.min(times.now_ms)]
            .map(|ms| moment_text(Some(&timestamp(ms))));
        Some(format!(
            "{} {} with {}, from {from} until {until}",
            if dry_run { "would replace" } else { "replaced" },
            plural(earlier.earlier_rows, "earlier row"),
            plural(self.loaded, "row")
        ))
    }

    /// A few missing rows may be deletions or a truncated export, and only the user can tell.
    pub fn removal_warning(&self) -> Option<String> {
        (self.removed > 0).then(|| {
            format!(
                "the file lacks {} that these days had before; unless rows were deleted or moved to another day, the export is incomplete, so repeat it",
                plural(self.removed, "row")
            )
        })
    }

    pub fn erased_text(&self) -> Option<String> {
        (self.erased > 0).then(|| format!("skipped {} of erased users", plural(self.erased, "row")))
    }
}
