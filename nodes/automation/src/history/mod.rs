//! Connects the event history's queries to a node: which files hold a period, and what is missing from them.

pub(crate) mod audience;
mod coverage;
mod holdout;
pub(crate) mod ledger;
mod loads;
mod other_experiment;
pub(crate) mod population;
mod question;
pub mod samples;
mod sums;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

pub use audience::check_can_exclude;
use featureops_core::refusal;
use featureops_core::refusal::Hinted as _;
use featureops_history::entries::{encode_entries, gap_of, is_pause, is_restore};
use featureops_history::erase::Erased;
use featureops_history::format::Table;
use featureops_history::plan::{MetricPlan, Plan};
use featureops_history::source::{Files, Progress, Source};
use featureops_history::tables::coverage::{OlderLinks, events_read};
use featureops_proto::log::outbox_entry::Kind;
use featureops_proto::log::{HistoryPart, history_part};
use featureops_proto::v1::{HistoryGap, ReplacedRows};
use featureops_proto::{ErrorCode, timestamp, timestamp_if_set};
use featureops_state::State;
use featureops_state::history::{HISTORY, WRITER};
use featureops_state::store::CLUSTER;
use featureops_text::format::plural;
pub use question::{OwnEvents, Question};
pub(crate) use sums::{Failure, Wanted};
use tokio::sync::Semaphore;
use tonic::Status;

const MAX_GAPS: usize = 20;
/// The buffer is encoded in pieces of about this size.
const PIECE_BYTES: usize = 4 << 20;

/// A node's access to the history.
#[non_exhaustive]
pub struct History {
    pub files: OnceLock<Arc<dyn Files>>,
    /// One query at a time, because each may take the whole memory budget.
    pub queries: Arc<Semaphore>,
    /// One search for event ids at a time. It needs little memory, and does not wait for queries.
    pub searches: Arc<Semaphore>,
    /// One export of users at a time, because it holds its rows until they are read.
    pub exports: Semaphore,
}

impl Default for History {
    fn default() -> Self {
        Self {
            files: OnceLock::new(),
            queries: Arc::new(Semaphore::new(1)),
            searches: Arc::new(Semaphore::new(1)),
            exports: Semaphore::new(1),
        }
    }
}

/// A rejection with its reason.
pub fn unavailable(message: impl ToString) -> Status {
    refusal::coded(ErrorCode::WrongState, message)
}

/// A rejection of a query, with its hint.
fn refused(refusal: featureops_history::refusal::Refusal) -> Status {
    unavailable(refusal.message).hint(refusal.hint)
}

/// The parts whose files were written, oldest first.
pub fn parts(state: &State) -> impl Iterator<Item = HistoryPart> {
    state
        .stored_in::<HistoryPart>(CLUSTER, "")
        .map(|stored| stored.value)
        .filter(|part| !part.pending)
}

/// What was received from `since_ms` on and is not kept, oldest first. Neighbors with one cause are merged.
#[must_use]
pub fn gaps(state: &State, since_ms: i64, until_ms: i64) -> Vec<HistoryGap> {
    gaps_of(state, since_ms..until_ms, Counted::All)
}

/// Which gaps matter.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Counted {
    All,
    ExceptRestores,
    ExceptPauses,
}

/// The gaps that keep the history from judging a phase.
///
/// A result goes on after a restore, unless another system assigns the users. The ledger has lost the same events, and has no
/// replaced rows. The record of loads went back with their rows, so the result asks for each period that has to be loaded again.
fn gaps_of_result(state: &State, plan: &Plan) -> Vec<HistoryGap> {
    let subject = &plan.subject;
    if subject.is_external {
        gaps_of_plan(state, plan, subject.end_ms(), &BTreeSet::new())
    } else {
        let span = subject.span.opened_ms..subject.end_ms();
        gaps_of(state, span, Counted::ExceptRestores)
    }
}

/// From the first to the last time within a phase of which restores have lost events, if its result goes on.
pub(crate) fn restore_gap(
    state: &State,
    phase: Range<i64>,
    is_external: bool,
) -> Option<Range<i64>> {
    if is_external {
        return None;
    }
    recorded_gaps(state)
        .filter(is_restore)
        .map(|gap| gap.start_ms.max(phase.start)..gap.end_ms.min(phase.end))
        .filter(|lost| !lost.is_empty())
        .reduce(|first, last| first.start..last.end)
}

/// The gaps that files and the buffer record, oldest first.
fn recorded_gaps(state: &State) -> impl Iterator<Item = history_part::Gap> {
    let buffered = state
        .outbox(HISTORY)
        .into_iter()
        .flat_map(|outbox| outbox.entries())
        .map(AsRef::as_ref)
        .filter(|entry| entry.kind() == Kind::Gap)
        .chain(state.history_open_gap())
        .map(gap_of);

    parts(state).flat_map(|part| part.gaps).chain(buffered)
}

/// The gaps that concern a plan. Loaded rows arrive at any time, and are not missed while the history takes nothing.
/// A gap from before the loads that brought all of its rows is none.
fn gaps_of_plan(
    state: &State,
    plan: &Plan,
    until_ms: i64,
    callers_events: &BTreeSet<String>,
) -> Vec<HistoryGap> {
    let subject = &plan.subject;
    let is_live = |metric: &&MetricPlan| {
        metric.loaded_ms.is_none()
            && metric
                .measures
                .iter()
                .any(|measure| !callers_events.contains(&measure.event))
    };

    let live: Vec<&str> = plan
        .metrics
        .iter()
        .filter(is_live)
        .map(|metric| metric.key.as_str())
        .collect();

    let until_ms = if subject.is_external {
        i64::MAX
    } else {
        until_ms
    };

    let events: Vec<&str> = events_read(plan)
        .filter(|event| !callers_events.contains(*event))
        .collect();
    let since_ms = state
        .loaded_rows_since_ms(subject.number, &events)
        .filter(|_| subject.is_external)
        .unwrap_or(subject.span.opened_ms);

    let counted = if subject.is_external && live.is_empty() {
        Counted::ExceptPauses
    } else {
        Counted::All
    };
    let mut gaps = gaps_of(state, since_ms..until_ms, counted);

    for gap in gaps
        .iter_mut()
        .take(1)
        .filter(|_| subject.is_external && !live.is_empty())
    {
        gap.text += &format!(
            ", and no load has brought the events of {}",
            live.join(", ")
        );
    }

    gaps
}

fn gaps_of(state: &State, span: Range<i64>, counted: Counted) -> Vec<HistoryGap> {
    let with_pauses = counted != Counted::ExceptPauses;
    let Some(header) = state.history_header() else {
        return Vec::new();
    };
    let whole = |start_ms, end_ms, cause: &str| history_part::Gap {
        start_ms,
        end_ms,
        lost: 0,
        cause: cause.to_owned(),
    };

    let writer = state.history_progress(WRITER);
    let all = [
        whole(
            0,
            if with_pauses { header.start_ms - 1 } else { 0 },
            "the history was not on yet",
        ),
        whole(0, writer.deleted_ms, &writer.deleted_cause),
    ]
    .into_iter()
    .chain(recorded_gaps(state))
    .filter(|gap| match counted {
        Counted::All => true,
        Counted::ExceptRestores => !is_restore(gap),
        Counted::ExceptPauses => !is_pause(gap),
    })
    .chain(
        (with_pauses && !header.recording)
            .then(|| whole(header.stop_ms, state.log_time_ms(), "the history is off")),
    );

    let mut found: Vec<_> = all
        .filter(|gap| gap.end_ms > 0 && gap.end_ms >= span.start && gap.start_ms <= span.end)
        .collect();
    let is_crowded = found.len() > MAX_GAPS;
    found.dedup_by(|next, kept| {
        let is_merged = is_crowded && next.cause == kept.cause;
        if is_merged {
            kept.end_ms = next.end_ms;
            kept.lost += next.lost;
        }

        is_merged
    });

    let describe = |gap: history_part::Gap| HistoryGap {
        start_time: timestamp_if_set(gap.start_ms.max(span.start)),
        end_time: Some(timestamp(gap.end_ms)),
        text: if gap.lost == 0 {
            format!("events are missing: {}", gap.cause)
        } else {
            format!("{} were lost: {}", plural(gap.lost, "record"), gap.cause)
        },
    };

    found.into_iter().map(describe).collect()
}

impl History {
    /// # Errors
    /// The history was never on.
    pub fn files(&self, state: &State) -> Result<&Arc<dyn Files>, Status> {
        self.files.get().filter(|_| state.history_header().is_some()).ok_or_else(|| {
            unavailable(
                "the event history is off, so no events are kept. An admin can turn it on")
            .hint("turn it on with 'featureops history set --on'; a cluster also needs --url with a shared folder or s3://bucket/prefix")
        })
    }

    /// The files with enrollments from `start_ms` on and with events between two times, and what is in no file yet.
    pub(crate) fn open(
        &self,
        state: &State,
        start_ms: i64,
        (from_ms, until_ms): (i64, i64),
        progress: Arc<Progress>,
    ) -> Result<Source, Status> {
        let mut source = Source::new(Arc::clone(self.files(state)?), progress);
        source.follow_loads(loads::replaced(state));
        let erased = Erased::new(
            state
                .history_header()
                .map_or(&[], |header| &header.erasures),
        );

        let tables = state.all_stored::<ReplacedRows>();
        let older_links = OlderLinks::of(tables.map(|stored| stored.value));

        for part in parts(state) {
            if part.last_ms >= start_ms {
                source.add_stored(&part, Table::Exposures);
            }

            // An erased user's devices may have been linked at any time.
            if part.last_ms >= start_ms.min(from_ms) || !erased.is_empty() {
                source.add_stored(&part, Table::Links);
            }

            // An event without a time of its own counts by its arrival.
            if part.max_event_ms >= from_ms && part.min_event_ms <= until_ms {
                source.add_stored(&part, Table::Events);
            } else if part.max_event_ms < from_ms && older_links.may_be_in(&part) {
                source.add_for_links(&part);
            }
        }

        add_buffer(&mut source, state)?;
        source.leave_out(&erased);
        Ok(source)
    }
}

/// The users whose erasure up to a log position is pending, with their devices and earlier ids, and why some may be missing.
/// It blocks.
///
/// # Errors
/// The buffer is damaged.
pub fn erased_with_links(
    state: &State,
    files: Arc<dyn Files>,
    position: u64,
) -> Result<(Erased, Option<String>), String> {
    let pending = state
        .history_header()
        .map_or(&[][..], |header| &header.erasures);
    let (asked, _) =
        pending.split_at(pending.partition_point(|erasure| erasure.position <= position));
    let mut source = Source::new(files, Arc::default());
    if !asked.is_empty() {
        parts(state).for_each(|part| source.add_stored(&part, Table::Links));
        add_buffer(&mut source, state).map_err(|status| status.message().to_owned())?;
    }
    let erased = source.linked_to(&Erased::new(asked));
    Ok((erased, source.gaps().into_iter().next().map(|gap| gap.text)))
}

/// Adds the files of links from before a source's period, for a subject without a ledger that would remember them.
fn add_older_sign_ins(source: &mut Source, state: &State, from_ms: i64) {
    parts(state)
        .filter(|part| part.last_ms < from_ms)
        .for_each(|part| source.add_stored(&part, Table::Links));
}

/// Adds what is in no file yet.
fn add_buffer(source: &mut Source, state: &State) -> Result<(), Status> {
    let mut buffered = state
        .outbox(HISTORY)
        .into_iter()
        .flat_map(|outbox| outbox.entries())
        .peekable();
    while buffered.peek().is_some() {
        let mut bytes = 0;
        let piece = std::iter::from_fn(|| {
            let entry = buffered.next_if(|_| bytes < PIECE_BYTES)?;
            bytes += entry.value.len();
            Some(entry.as_ref())
        });
        let encoded = encode_entries(piece, &|number| state.experiment_by_number(number));
        source.add_buffered(encoded.map_err(Status::internal)?);
    }
    Ok(())
}
