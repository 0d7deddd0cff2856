//! Whether the event history keeps an experiment's rows for as long as the experiment needs them.
//!
//! The history never keeps anything longer than its settings say, so a person has to hear of a shortfall in time.

use featureops_proto::internal::units::{DAY_MS, MINUTE_MS};
use featureops_proto::log::{ExperimentRecord, HistoryPart};
use featureops_proto::v1::{HistorySums, LoadedEvent, Metric, ReplacedRows, TablePeriod};

use super::{Reason, Standing, Subject};
use crate::State;
use crate::access::changes::part;
use crate::events::history::{MAX_RETENTION_DAYS, WRITER};
use crate::events::loads::{complete_ms, exposures_id, record_id};
use crate::events::metrics::{MAX_LATE_SECONDS, window_minutes};
use crate::experiments::duration::planned_close_ms;
use crate::experiments::optimizer::{follow_up_limit_seconds, phase_start_ms, schedule};
use crate::experiments::{enrollment_close_ms, external_end_ms, is_external};
use crate::store::CLUSTER;

/// After the last window has ended, its late events and loads still have to arrive.
const LATE_MS: i64 = MAX_LATE_SECONDS * 1_000;
/// How long before its first rows are deleted an experiment without an end is announced.
const NOTICE_DAYS: i64 = 14;
/// A suggested retention leaves an experiment at least this much more time.
const RESPITE_DAYS: i64 = 60;
/// An experiment is announced once the files since its start take this many percent of the size limit.
const NEARLY_FULL_PERCENT: u64 = 80;
/// The period of a load may end this far after the load began.
const LOAD_AHEAD_MS: i64 = 10 * MINUTE_MS;
/// The property under which a load keeps its column of visitors.
const VISITOR_PROPERTY: &str = "anonymousId";

/// How the history's retention falls short of what an experiment needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortfall {
    pub kept_days: u32,
    /// From the arrival of its first rows until its last window and the late events are complete, or until now.
    pub needed_days: u32,
    /// When the history begins to delete its rows.
    pub delete_ms: i64,
    /// The metric whose window has yet to end last, if any.
    pub metric: Option<String>,
    /// A retention that ends the warning, or else the longest one. `None` if the history has that already.
    pub suggested_days: Option<u32>,
}

fn days(span_ms: i64) -> i64 {
    span_ms.saturating_add(DAY_MS - 1) / DAY_MS
}

fn has_visitors(layouts: &[TablePeriod]) -> bool {
    layouts
        .iter()
        .flat_map(|period| &period.layout)
        .flat_map(|layout| &layout.properties)
        .any(|property| property == VISITOR_PROPERTY)
}

/// The earliest time at which a table's rows about `span` can have arrived. A row never arrives before its own time,
/// and a replacing load brings all rows of its period anew.
fn table_arrival_ms(replaced: Option<ReplacedRows>, span: std::ops::Range<i64>) -> i64 {
    let mut earliest_ms = i64::MAX;
    let mut covered_ms = span.start;
    for period in replaced.iter().flat_map(|rows| &rows.periods) {
        if period.end_ms <= covered_ms {
            continue;
        }
        if period.start_ms > covered_ms || covered_ms >= span.end {
            break;
        }
        earliest_ms = earliest_ms.min(covered_ms.max(period.exported_ms - LOAD_AHEAD_MS));
        covered_ms = period.end_ms;
    }

    if covered_ms < span.end {
        earliest_ms.min(covered_ms)
    } else {
        earliest_ms
    }
}

impl State {
    /// Whatever arrived before this time does not concern an experiment that another system assigned, as far as it reads
    /// these events. Loads bring its rows long after their own times, and may bring them again.
    #[must_use]
    pub fn loaded_rows_since_ms(&self, number: u32, events: &[&str]) -> Option<i64> {
        let record = self
            .experiments
            .get(&number)
            .filter(|record| is_external(record))?;
        let environment = record.environment.as_str();
        let start_ms = phase_start_ms(record);
        let end_ms = external_end_ms(record).unwrap_or(i64::MAX);
        let replaced = |id: &str| {
            self.stored::<ReplacedRows>(environment, id)
                .map(|stored| stored.value)
        };

        let of_event = |event: &str| {
            let first_load_ms = self.loaded_since_ms(environment, event);
            match complete_ms(self, environment, event).zip(first_load_ms) {
                Some((loaded_ms, first_load_ms)) => {
                    let span = start_ms..end_ms.min(loaded_ms);
                    // The first load is recorded after it has sent its rows.
                    table_arrival_ms(replaced(&record_id(event)), span).max(first_load_ms - DAY_MS)
                }
                None => start_ms,
            }
        };

        let added_links = self
            .stored_in::<LoadedEvent>(environment, "")
            .filter(|stored| has_visitors(&stored.value.layouts))
            .map(|stored| stored.value.event);
        let replaced_links = self
            .stored_in::<ReplacedRows>(environment, "")
            .filter(|stored| has_visitors(&stored.value.layouts))
            .map(|stored| stored.value.event);
        let exposures = replaced(&exposures_id(&record.experiment));
        let of_exposures = table_arrival_ms(exposures, start_ms..end_ms).max(record.create_ms);

        let earliest_ms = added_links
            .chain(replaced_links)
            .map(|event| of_event(&event))
            .chain(events.iter().map(|event| of_event(event)))
            .fold(of_exposures, i64::min);
        Some(earliest_ms.clamp(start_ms, self.log_time_ms().max(start_ms)))
    }

    /// Whether the history judges the experiment's present phase, and that phase goes on.
    fn rests_on_history(&self, record: &ExperimentRecord) -> bool {
        let optimizer = record.optimizer.as_ref();
        let phase = record.generations.last();

        self.records_history()
            && optimizer.is_some_and(|optimizer| optimizer.from_history)
            && phase.is_some_and(|phase| phase.closed_ms == 0)
    }

    /// Whether no setting can help any more. The result then says what is missing.
    fn has_lost_history(&self, record: &ExperimentRecord, since_ms: i64) -> bool {
        let id = format!("{}-{}", record.number, record.generations.len());

        self.history_progress(WRITER).deleted_ms >= since_ms
            || self
                .stored::<HistorySums>(&record.environment, &id)
                .is_some_and(|sums| !sums.value.gap.is_empty())
    }

    /// The key of each of the experiment's metrics, with the definitions that read its events.
    fn event_readers(&self, record: &ExperimentRecord) -> Vec<(String, Metric)> {
        let definition = record.definition.iter();
        let others = definition.flat_map(|design| {
            let secondary = design.secondary_metrics.iter();
            secondary.chain(&design.added_metrics)
        });
        let find = |key: &String| self.metric(&record.environment, key);

        let mut readers = Vec::new();
        for key in record
            .metrics
            .iter()
            .map(|input| &input.metric)
            .chain(others)
        {
            let Some(metric) = find(key) else { continue };
            let mut parts: Vec<Metric> = [&metric.numerator, &metric.denominator]
                .into_iter()
                .filter_map(find)
                .collect();
            if parts.is_empty() {
                parts.push(metric);
            }
            readers.extend(parts.into_iter().map(|reader| (key.clone(), reader)));
        }
        readers
    }

    /// The earliest time at which a row of the present phase can have arrived.
    fn first_arrival_ms(&self, record: &ExperimentRecord) -> i64 {
        let loaded_ms = is_external(record).then(|| {
            let step_event = |step: &String| match self.metric(&record.environment, step) {
                Some(metric) => metric.event_name().to_owned(),
                None => step.clone(),
            };
            let mut events = Vec::new();
            for (_, reader) in self.event_readers(record) {
                events.extend(reader.steps.iter().map(step_event));
                events.extend(
                    reader
                        .steps
                        .is_empty()
                        .then(|| reader.event_name().to_owned()),
                );
            }

            let events: Vec<&str> = events.iter().map(String::as_str).collect();
            self.loaded_rows_since_ms(record.number, &events)
        });

        let history_start_ms = self.history_header().map_or(0, |header| header.start_ms);
        let arrival_ms = loaded_ms.flatten().unwrap_or(phase_start_ms(record));
        arrival_ms.max(history_start_ms)
    }

    /// The metric with the longest window, and that window. One that lasts until the end is not waited for.
    fn longest_window(&self, record: &ExperimentRecord) -> Option<(String, i64)> {
        let limit_ms = follow_up_limit_seconds(record).map_or(i64::MAX, |seconds| seconds * 1_000);
        self.event_readers(record)
            .into_iter()
            .filter(|(_, reader)| !reader.whole_experiment_window)
            .map(|(key, reader)| (key, i64::from(window_minutes(&reader)) * MINUTE_MS))
            .min_by_key(|(_, window_ms)| std::cmp::Reverse(*window_ms))
            .map(|(key, window_ms)| (key, window_ms.min(limit_ms)))
    }

    /// Why the retention does not suffice for an experiment, if its rows arrived from `since_ms` on.
    fn shortfall_since(&self, record: &ExperimentRecord, since_ms: i64) -> Option<Reason> {
        let now_ms = self.log_time_ms();
        let kept_days = self.history_limits().retention_days;
        let delete_ms = since_ms + i64::from(kept_days) * DAY_MS;
        let (metric, window_ms) = self.longest_window(record).unzip();
        let window_ms = window_ms.unwrap_or(0);

        // Without an end, it lasts at least until its first users have a result.
        let close_ms = enrollment_close_ms(record).or_else(|| planned_close_ms(record));
        let end_ms = external_end_ms(record).or(close_ms.map(|close_ms| close_ms + window_ms));
        let first_result_ms = schedule(record).0.max(phase_start_ms(record) + window_ms);
        let finish_ms = end_ms.unwrap_or(first_result_ms);
        let needed_ms = now_ms.max(finish_ms + LATE_MS);

        let notice_ms = NOTICE_DAYS.min(i64::from(kept_days) / 2).max(1) * DAY_MS;
        let is_near = now_ms >= (delete_ms - notice_ms).max(end_ms.unwrap_or(0));
        if needed_ms <= delete_ms && !is_near {
            return None;
        }

        let needed_days = days(needed_ms - since_ms);
        let ample_days = (needed_days + NOTICE_DAYS).max(days(now_ms - since_ms) + RESPITE_DAYS);
        let whole = |days: i64| u32::try_from(days).unwrap_or(u32::MAX);
        let suggested_days = whole((ample_days + 9) / 10 * 10).min(MAX_RETENTION_DAYS);
        let awaits_outcomes = finish_ms + LATE_MS > now_ms;
        let shortfall = Shortfall {
            kept_days,
            needed_days: whole(needed_days),
            delete_ms: delete_ms.max(now_ms),
            metric: if awaits_outcomes { metric } else { None },
            suggested_days: (suggested_days > kept_days).then_some(suggested_days),
        };

        Some(if needed_ms > delete_ms {
            Reason::OutlastsHistory(shortfall)
        } else {
            Reason::HistoryExpires(shortfall)
        })
    }

    pub(super) fn retention_reason(&self, record: &ExperimentRecord) -> Option<Reason> {
        if !self.rests_on_history(record) {
            return None;
        }

        // No row arrives before the start, so most experiments need no look at their loads.
        self.shortfall_since(record, phase_start_ms(record))?;
        let since_ms = self.first_arrival_ms(record);
        let reason = self.shortfall_since(record, since_ms)?;
        if self.has_lost_history(record, since_ms) {
            return None;
        }
        Some(reason)
    }

    fn retention_standing(&self, record: &ExperimentRecord) -> Standing {
        let name = super::releases::experiment_name(record);
        let reasons = Vec::from_iter(self.retention_reason(record));
        Standing::new(Subject::Experiment, name, "", record.start_ms, reasons)
    }

    /// The experiments of all environments for which the history's retention does not suffice, each with only that reason.
    #[must_use]
    pub fn retention_standings(&self) -> Vec<Standing> {
        self.unarchived_experiments()
            .map(|record| self.retention_standing(record))
            .filter(|standing| !standing.reasons.is_empty())
            .collect()
    }

    /// An experiment with only its reasons about the history.
    #[must_use]
    pub fn history_standing(&self, environment: &str, experiment: &str) -> Option<Standing> {
        let mut standing =
            self.retention_standing(self.experiment_record(environment, experiment)?);
        self.add_size_reasons(std::iter::once(&mut standing));
        Some(standing)
    }

    /// Adds a reason to each experiment whose first files the history's size limit is about to delete.
    /// It reads the list of all files, which is too costly for the standings of an ordinary write.
    pub fn add_size_reasons<'a>(&self, standings: impl Iterator<Item = &'a mut Standing>) {
        let max_bytes = self.history_limits().max_bytes;
        let files = std::cell::LazyCell::new(|| {
            self.stored_in::<HistoryPart>(CLUSTER, "")
                .map(|stored| {
                    (
                        stored.value.last_ms,
                        stored.value.files.values().sum::<u64>(),
                    )
                })
                .collect::<Vec<(i64, u64)>>()
        });
        let reason = |name: &str| {
            let record = self
                .experiment_record(part(name, 1), part(name, 3))
                .filter(|record| self.rests_on_history(record))?;
            let since_ms = self.first_arrival_ms(record);
            let later = files.iter().filter(|(last_ms, _)| *last_ms >= since_ms);
            let used_bytes: u64 = later.map(|(_, bytes)| bytes).sum();

            let is_nearly_full = used_bytes >= max_bytes / 100 * NEARLY_FULL_PERCENT;
            (is_nearly_full && !self.has_lost_history(record, since_ms)).then_some(
                Reason::HistoryFull {
                    used_bytes,
                    max_bytes,
                },
            )
        };

        for standing in standings.filter(|standing| standing.subject == Subject::Experiment) {
            standing.reasons.extend(reason(&standing.name));
            standing
                .reasons
                .sort_by_key(|reason| std::cmp::Reverse(reason.progress()));
        }
    }
}
