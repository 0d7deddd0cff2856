//! One scan of the history, and what it makes of each phase's stored sums.
//!
//! If a switch to the ledger costs the result a metric, only a person can ship.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use featureops_history::source::Progress;
use featureops_proto::v1::{HistorySums, LoadedEvent, LoadedExperiment, MetricSums, ReplacedRows};
use featureops_state::State;
use featureops_state::results::JudgedPhase;

use super::{Need, corrections, is_finished, stored};
use crate::Automation;
use crate::history::{Failure, Wanted, restore_gap};
use crate::insights::{Material, skew};

/// Files that stay unreadable for this long count as a gap.
const UNREADABLE_MS: i64 = 86_400_000;
/// Segments are not searched among fewer users and events.
const SEGMENT_SIZE_MIN: u64 = 400;

/// Whether a scan now would give the stored sums again.
fn is_current(state: &State, phase: &JudgedPhase, sums: &HistorySums) -> bool {
    let erased = crate::history::ledger::last_erasure(state);
    let is_unedited = |segment: &String| {
        crate::history::audience::edit_ms(state, &phase.environment, segment) < sums.time_ms
    };
    let has_same_design = || {
        let wanted = state.result_inputs(phase.number, phase.generation);
        wanted.is_some_and(|wanted| {
            let excluded = &wanted.excluded_segments;
            let metrics = || sums.metrics.iter();
            metrics()
                .filter_map(|metric_sums| metric_sums.metric.as_ref())
                .eq(&wanted.metrics)
                && metrics().all(|metric_sums| metric_sums.follows_exclusions(excluded))
                && excluded.iter().all(is_unedited)
        })
    };

    // A loaded experiment's settings and metrics can be edited, and every edit is audited.
    let may_be_edited = || {
        is_external(state, phase)
            && state
                .audit(u64::MAX, 1)
                .iter()
                .any(|latest| latest.position > sums.position)
    };

    // Windows complete by the minute.
    sums.time_ms / 60_000 == state.log_time_ms() / 60_000
        && sums.sequence == state.history_sequence()
        && sums.position >= erased.max(phase.closed_position)
        && sums.position
            >= state
                .stored_revision::<LoadedEvent>()
                .1
                .max(state.stored_revision::<ReplacedRows>().1)
        && sums.position >= state.stored_revision::<LoadedExperiment>().1
        && sums.unreadable.is_empty()
        && !may_be_edited()
        && state.records_history()
        && (sums.is_final || (!is_closing(state, phase) && has_same_design()))
}

fn is_external(state: &State, phase: &JudgedPhase) -> bool {
    state
        .experiment_by_number(phase.number)
        .is_some_and(|experiment| experiment.external.is_some())
}

/// The excluded segments, each with the time of its last edit.
fn exclusions(metrics: &[MetricSums]) -> impl Iterator<Item = (&str, i64)> {
    let primary = metrics.iter().take(1);
    primary
        .flat_map(|sums| &sums.excluded_segments)
        .map(|segment| (segment.segment.as_str(), segment.edit_ms))
}

/// Whether the phase's late events are in.
fn is_closing(state: &State, phase: &JudgedPhase) -> bool {
    phase
        .open_until_ms
        .is_some_and(|ms| state.log_time_ms() > ms)
}

pub(super) fn is_due(state: &State, phase: &JudgedPhase, need: Need) -> bool {
    stored(state, phase).is_none_or(|sums| {
        let is_forced = matches!(need, Need::Analysis | Need::Decision);
        !is_finished(state, phase, &sums) && (is_forced || !is_current(state, phase, &sums))
    })
}

/// The users and events of the primary metric.
fn size(sums: &HistorySums) -> u64 {
    let cells = sums
        .metrics
        .iter()
        .take(1)
        .flat_map(|metric| &metric.groups)
        .flat_map(|group| &group.cells);
    cells.fold(0, |sum, cell| {
        sum.saturating_add(cell.users).saturating_add(cell.events)
    })
}

/// The sum of all users' values of the primary metric.
fn total(metrics: &[MetricSums]) -> f64 {
    let groups = metrics.iter().take(1).flat_map(|metric| &metric.groups);
    let cells = groups.flat_map(|group| &group.cells);

    cells.filter_map(|cell| cell.sums.first()).sum()
}

/// Searches the users whom these new sums will count, if they have changed enough. Returns whether it did. It blocks.
fn search_segments(
    automation: &Automation,
    state: &State,
    (phase, need): (&JudgedPhase, Need),
    sums: &mut HistorySums,
) -> bool {
    if !sums.unreadable.is_empty() || size(sums) < SEGMENT_SIZE_MIN {
        return false;
    }
    let Some(material) = Material::with_sums(state, &phase.environment, &phase.experiment, sums)
    else {
        return false;
    };

    // More users count as their windows end, also without any new event.
    let result = material.result_for_segments();
    let size_now = size(sums) + result.as_ref().map_or(0, |result| result.users);
    let has_grown = size_now / 5 * 4 > sums.segment_users;
    let is_wanted = has_grown || need == Need::Analysis || phase.closed_ms != 0;
    if size_now == sums.segment_users || !is_wanted {
        return false;
    }

    sums.skewed_segment = skew::in_history(automation, state, material.view());
    sums.segments = result
        .filter(|_| !skew::has_mismatch(material.view()))
        .map(|result| material.notable_segments(automation, state, &result))
        .unwrap_or_default();
    sums.segment_users = size_now;

    true
}

/// Takes in what a scan found. The time stays that of the last scan that succeeded.
fn update(
    state: &State,
    phase: &JudgedPhase,
    sums: &mut HistorySums,
    found: Result<Vec<MetricSums>, Failure>,
) {
    if let Ok(metrics) = &found {
        corrections::note(state, phase, sums, metrics);
    }
    if sums.is_final {
        return;
    }

    // Notable segments that were found among other users are searched for again.
    if let Ok(metrics) = &found
        && !exclusions(&sums.metrics).eq(exclusions(metrics))
    {
        sums.segments.clear();
        sums.segment_users = 0;
    }

    let now_ms = state.log_time_ms();
    let gap = match found {
        Ok(metrics) => {
            let old_size = size(sums);
            let old_total = total(&sums.metrics);
            sums.metrics = metrics;

            // Corrected rows change values without changing their number, and the segments must follow.
            let has_moved = (total(&sums.metrics) - old_total).abs() > 1e-9 * old_total.abs();
            if has_moved && size(sums) == old_size {
                sums.segment_users = 0;
            }
            sums.time_ms = now_ms;
            sums.is_final = is_closing(state, phase);
            sums.unreadable = String::new();
            sums.unreadable_since_ms = 0;

            let end_ms = if phase.closed_ms == 0 {
                i64::MAX
            } else {
                phase.closed_ms
            };
            let lost = restore_gap(state, phase.start_ms..end_ms, is_external(state, phase));
            let lost = lost.unwrap_or_default();
            sums.restore_gap_start_ms = lost.start;
            sums.restore_gap_end_ms = lost.end;
            return;
        }
        // It has no ledger to switch to, and a load may still close the gap.
        Err(Failure::Gap(cause) | Failure::Unreadable(cause))
            if is_external(state, phase) && !is_closing(state, phase) =>
        {
            sums.unreadable = cause;
            return;
        }
        Err(Failure::Gap(cause)) => cause,
        Err(Failure::Unreadable(cause)) => {
            if sums.unreadable.is_empty() {
                sums.unreadable_since_ms = now_ms;
            }
            if now_ms - sums.unreadable_since_ms < UNREADABLE_MS {
                sums.unreadable = cause;
                return;
            }

            cause
        }
    };

    sums.unreadable.clear();

    // A stop freezes the verdict, so sums from after it stay.
    if phase.closed_ms != 0 && sums.time_ms >= phase.closed_ms {
        sums.is_final = true;
    } else {
        *sums = HistorySums {
            gap,
            ..HistorySums::default()
        };
    }
}

/// The phases' new sums, except those that need not be stored. It blocks.
pub(super) fn read(
    automation: &Automation,
    state: &State,
    phases: Vec<JudgedPhase>,
    need: Need,
) -> Vec<(JudgedPhase, HistorySums)> {
    let Some(key) = automation.unit_key.get() else {
        return Vec::new();
    };

    // The experiment may have ended, or another request may have refreshed it, since the phases were chosen.
    let current = |old: JudgedPhase| {
        let mut phases = state
            .judged_phases(&old.environment, &old.experiment)
            .into_iter();
        let phase = phases
            .find(|phase| phase.generation == old.generation)
            .filter(|phase| is_due(state, phase, need))?;
        let sums = stored(state, &phase);
        Some((phase, sums))
    };

    let phases: Vec<(JudgedPhase, Option<HistorySums>)> =
        phases.into_iter().filter_map(current).collect();
    let parts = |phase: &JudgedPhase, sums: &Option<HistorySums>| {
        let until_stop = sums
            .as_ref()
            .is_none_or(|sums| !sums.is_final || corrections::has_unread_rows(state, phase, sums))
            .then_some(false);

        until_stop
            .into_iter()
            .chain(phase.followed_until_ms.map(|_| true))
    };

    let wanted = phases.iter().flat_map(|(phase, sums)| {
        parts(phase, sums).map(|after_stop| Wanted {
            number: phase.number,
            generation: phase.generation,
            after_stop,
        })
    });

    let wanted: Vec<Wanted> = wanted.collect();
    if wanted.is_empty() {
        return Vec::new();
    }
    let progress = Arc::new(Progress::default());
    progress.leaves_core_free.store(true, Relaxed);
    let mut found = automation
        .history
        .sums(state, key, &wanted, progress)
        .into_iter();

    // A search for segments reads the files again, so a routine scan makes only one.
    let mut searches = usize::from(matches!(need, Need::Routine | Need::Analysis));
    let mut changed = Vec::new();
    for (phase, old) in phases {
        let mut sums = old.clone().unwrap_or_default();
        for (after_stop, found) in parts(&phase, &old).zip(&mut found) {
            match found {
                found if !after_stop => update(state, &phase, &mut sums, found),
                Ok(metrics) => sums.after_stop = metrics,
                Err(_) => {}
            }
        }

        if old.as_ref().is_some_and(|old_sums| old_sums.is_final) {
            sums.time_ms = state.log_time_ms();
        }
        if searches > 0
            && phase.is_last
            && search_segments(automation, state, (&phase, need), &mut sums)
        {
            searches -= 1;
        }

        sums.position = state.position();
        sums.sequence = state.history_sequence();
        let is_same = old.is_some_and(|old| {
            let is_repeated = HistorySums {
                position: old.position,
                time_ms: old.time_ms,
                ..sums.clone()
            } == old;

            is_repeated && is_current(state, &phase, &old)
        });

        if need == Need::Decision || !is_same {
            changed.push((phase, sums));
        }
    }

    changed
}
