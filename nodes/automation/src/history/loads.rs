//! The searches that a load makes in the history. They all block.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use featureops_history::format::Table;
use featureops_history::loads::{self, Overlap};
use featureops_history::replaced::{Earlier, Replaced, Rows};
use featureops_history::source::Source;
use featureops_history::tables::changes::{Changes, Comparison};
use featureops_history::tables::splits;
use featureops_proto::log::HistoryPart;
use featureops_proto::unix_ms;
use featureops_proto::v1::{Experiment, LoadedExperiment, ReplacedRows, ReplacingLoad};
use featureops_state::State;
use featureops_state::loads::exposures_id;
use tonic::Status;

use super::{History, add_buffer, parts, unavailable};

pub(super) fn replaced(state: &State) -> Replaced {
    let mut all = Replaced::default();
    state
        .all_stored::<ReplacedRows>()
        .for_each(|stored| all.add(stored.environment, stored.value));
    all
}

impl History {
    /// See [`Rows::lacking`].
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn lacking_rows(
        &self,
        state: &State,
        rows: &Rows<'_>,
        load: (u32, u64),
        period: &Range<i64>,
    ) -> Result<[u64; 2], Status> {
        let is_inside = |part: &HistoryPart| {
            part.max_event_ms >= period.start && part.min_event_ms < period.end
        };
        rows.lacking(&self.search(state, Table::Events, is_inside)?, load, period)
            .map_err(unavailable)
    }

    /// # Errors
    /// A file cannot be read.
    pub fn changed_rows(
        &self,
        state: &State,
        comparison: &Comparison<'_>,
    ) -> Result<Changes, Status> {
        let period = &comparison.period;
        let is_inside = |part: &HistoryPart| {
            part.max_event_ms >= period.start && part.min_event_ms < period.end
        };
        comparison
            .run(&self.search(state, Table::Events, is_inside)?)
            .map_err(unavailable)
    }

    /// What the exposures of an experiment that another system assigned show about it.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn survey_exposures(
        &self,
        state: &State,
        rows: &Rows<'_>,
        experiment: &Experiment,
    ) -> Result<LoadedExperiment, Status> {
        let created_ms = experiment.create_time.as_ref().map_or(0, unix_ms);
        let source = self.search(state, Table::Exposures, |part| part.last_ms >= created_ms)?;
        let variants: Vec<String> = experiment
            .arms
            .iter()
            .map(|arm| arm.variant.clone())
            .collect();

        let end_ms = experiment
            .external
            .as_ref()
            .and_then(|external| external.end_time.as_ref())
            .map_or(i64::MAX, unix_ms);

        let replaced = state.stored::<ReplacedRows>(rows.environment, &exposures_id(rows.name));
        let periods = replaced
            .map(|stored| stored.value.periods)
            .unwrap_or_default();
        splits::survey(&source, rows, &variants, end_ms, &periods).map_err(unavailable)
    }

    /// One table of the wanted parts, and the buffer.
    fn search(
        &self,
        state: &State,
        table: Table,
        is_wanted: impl Fn(&HistoryPart) -> bool,
    ) -> Result<Source, Status> {
        let mut source = Source::new(Arc::clone(self.files(state)?), Arc::default());
        source.progress.leaves_core_free.store(true, Relaxed);
        source.follow_loads(replaced(state));
        parts(state)
            .filter(is_wanted)
            .for_each(|part| source.add_stored(&part, table));
        add_buffer(&mut source, state)?;
        Ok(source)
    }

    /// For each keyed event id, the fingerprint of the row that the history has.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn known_contents(
        &self,
        state: &State,
        environment: &str,
        ids: &[u64],
        since_ms: i64,
    ) -> Result<Vec<Option<u32>>, Status> {
        let source = self.search(state, Table::Links, |part| {
            part.events > 0 && part.max_event_ms >= since_ms
        })?;
        loads::contents(&source, environment, ids).map_err(unavailable)
    }

    /// The events that the history has of a load's names and period.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn overlap(
        &self,
        state: &State,
        asked: &Overlap<'_>,
    ) -> Result<(u64, Option<i64>), Status> {
        let from_ms = *asked.period.start();
        let until_ms = *asked.period.end();
        let is_wanted =
            |part: &HistoryPart| part.max_event_ms >= from_ms && part.min_event_ms <= until_ms;
        asked
            .count(&self.search(state, Table::Events, is_wanted)?)
            .map_err(unavailable)
    }

    /// What a period holds before it is replaced. `span` has the times of the new table's first and last row.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn earlier_rows(
        &self,
        state: &State,
        rows: &Rows<'_>,
        period: &Range<i64>,
        span: (i64, i64),
    ) -> Result<Earlier, Status> {
        let is_wanted = |part: &HistoryPart| match rows.table {
            Table::Events => part.max_event_ms >= period.start && part.min_event_ms < period.end,
            _ => part.last_ms >= period.start,
        };
        rows.earlier(&self.search(state, rows.table, is_wanted)?, period, span)
            .map_err(unavailable)
    }

    /// The rows that the history has of a replacing load that began at `since_ms`.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn rows_sent(
        &self,
        state: &State,
        rows: &Rows<'_>,
        load: u32,
        since_ms: i64,
    ) -> Result<u64, Status> {
        rows.sent_by(
            &self.search(state, rows.table, |part| part.last_ms >= since_ms)?,
            load,
        )
        .map_err(unavailable)
    }

    /// See [`Rows::moved`].
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn moved_rows(
        &self,
        state: &State,
        rows: &Rows<'_>,
        load: ReplacingLoad,
        sent: u64,
        period: &Range<i64>,
    ) -> Result<Option<(u64, i64, i64)>, Status> {
        let parts_since_load =
            self.search(state, Table::Events, |part| part.last_ms >= load.time_ms)?;
        let is_outside = |part: &HistoryPart| {
            part.min_event_ms < period.start || part.max_event_ms >= period.end
        };
        let others = self.search(state, Table::Events, is_outside)?;
        rows.moved(&parts_since_load, &others, load.id, sent, period)
            .map_err(unavailable)
    }
}
