//! Checks a metric against the loads of its events.

use std::ops::Range;

use featureops_decision::result::coverage::gap_text;
use featureops_evaluation::ANONYMOUS_ID_ATTRIBUTE;
use featureops_proto::internal::units::{HOUR_MS, MINUTE_MS};
use featureops_proto::log::HistoryPart;
use featureops_proto::v1::load_coverage::Basis;
use featureops_proto::v1::load_gap::Cause;
use featureops_proto::v1::metric::Kind;
use featureops_proto::v1::{
    HistoryGap, LoadCoverage, LoadGap, LoadedEvent, Metric, ReplacedPeriod, ReplacedRows,
    TableLayout, TablePeriod,
};

use super::layouts::has_property;
use super::settling::{self, Estimate};
use crate::plan::{EARLY_MINUTES, MetricPlan, Plan, Subject};

/// Stands for an event's own value among a layout's properties.
pub const VALUE: &str = "value";
/// A table that links ids may be loaded a night later than the others.
const LINKS_BEHIND_MS: i64 = 36 * HOUR_MS;

/// The properties without which a metric cannot be computed.
#[must_use]
pub fn needed_properties(metric: &Metric) -> Vec<&str> {
    let value = match (metric.kind(), metric.value_property.as_str()) {
        (Kind::Mean, "") => Some(VALUE),
        (Kind::Count, _) | (_, "") => None,
        (_, name) => Some(name),
    };
    metric
        .filter
        .iter()
        .map(|condition| condition.attribute.as_str())
        .chain(value)
        .collect()
}

/// All that is recorded about the loads of one event.
#[derive(Debug, Default)]
pub struct Loads {
    pub added: LoadedEvent,
    pub replaced: ReplacedRows,
    /// Loads added rows before any replaced them, so it may be unknown where the rows begin.
    pub began_by_adding: bool,
}

fn has_visitors(layouts: &[TablePeriod]) -> bool {
    let mut layouts = layouts.iter().flat_map(|period| &period.layout);
    layouts.any(|layout| has_property(layout, ANONYMOUS_ID_ATTRIBUTE))
}

/// Finds the files whose replaced rows may link ids. Such a link holds however long before an experiment it was made.
pub struct OlderLinks(Vec<Vec<ReplacedPeriod>>);

impl OlderLinks {
    pub fn of(tables: impl Iterator<Item = ReplacedRows>) -> Self {
        let linking = tables.filter(|table| has_visitors(&table.layouts));
        Self(linking.map(|table| table.periods).collect())
    }

    /// A period's rows arrive after their export, which rules out nearly all files of live events.
    #[must_use]
    pub fn may_be_in(&self, part: &HistoryPart) -> bool {
        let latest_export_ms = part.last_ms + 2 * EARLY_MINUTES * MINUTE_MS;
        self.0.iter().any(|periods| {
            periods
                .iter()
                .skip(periods.partition_point(|period| period.end_ms <= part.min_event_ms))
                .take_while(|period| period.start_ms <= part.max_event_ms)
                .any(|period| period.exported_ms <= latest_export_ms)
        })
    }
}

/// The events that a plan reads by name.
pub fn events_read(plan: &Plan) -> impl Iterator<Item = &str> {
    let measures = plan.metrics.iter().flat_map(|metric| &metric.measures);
    measures
        .map(|measure| measure.event.as_str())
        .chain([plan.audience.activation_event.as_str()])
        .filter(|event| !event.is_empty())
}

fn range(period: &TablePeriod) -> Range<i64> {
    period.start_ms..period.end_ms
}

/// The parts of `whole` that lie in none of the periods, which are sorted by their start.
fn outside(whole: Range<i64>, periods: &[Range<i64>]) -> Vec<Range<i64>> {
    let mut parts = Vec::new();
    let mut start = whole.start;
    for period in periods {
        parts.push(start..period.start.min(whole.end));
        start = start.max(period.end);
    }
    parts.push(start..whole.end);
    parts.retain(|part| !part.is_empty());
    parts
}

/// The shortest period that holds all of these, as far as they lie within `span`.
fn hull(periods: impl IntoIterator<Item = Range<i64>>, span: &Range<i64>) -> Option<Range<i64>> {
    let within = periods
        .into_iter()
        .map(|period| period.start.max(span.start)..period.end.min(span.end));
    within
        .filter(|period| !period.is_empty())
        .reduce(|a, b| a.start.min(b.start)..a.end.max(b.end))
}

impl Loads {
    fn replaced_periods(&self) -> Vec<Range<i64>> {
        self.replaced
            .periods
            .iter()
            .map(|period| period.start_ms..period.end_ms)
            .collect()
    }

    /// Sorted by their start.
    fn covered_periods(&self) -> Vec<Range<i64>> {
        let mut periods = self.replaced_periods();
        periods.extend(self.added.covered.iter().map(range));
        periods.sort_by_key(|period| period.start);
        periods
    }

    /// The layouts of the rows that count.
    fn layouts(&self) -> Vec<(Range<i64>, &TableLayout)> {
        let replaced = self.replaced_periods();
        let added = self.added.layouts.iter().flat_map(|period| {
            outside(range(period), &replaced)
                .into_iter()
                .map(move |part| (part, period))
        });
        let all = added.chain(
            self.replaced
                .layouts
                .iter()
                .map(|period| (range(period), period)),
        );
        all.filter_map(|(part, period)| Some((part, period.layout.as_ref()?)))
            .collect()
    }

    /// Whether some of its rows may name both a user and a visitor.
    #[must_use]
    pub fn has_visitors(&self) -> bool {
        has_visitors(&self.added.layouts) || has_visitors(&self.replaced.layouts)
    }

    /// The periods that no load has covered, although later ones were.
    fn skipped(&self) -> Vec<Range<i64>> {
        let covered = self.covered_periods();
        let (Some(first), Some(last), true) =
            (covered.first(), covered.last(), self.added.complete_ms != 0)
        else {
            return Vec::new();
        };
        let mut skipped = outside(
            if self.began_by_adding {
                first.start
            } else {
                i64::MIN
            }..last.start,
            &covered,
        );
        skipped.retain(|period| period.start + super::SEAM_MS < period.end);
        skipped
    }

    /// The time before the first load, if that load only added rows and begins clearly after `needed_from_ms`.
    fn late_start(&self, needed_from_ms: i64) -> Option<Range<i64>> {
        let first_ms = self.covered_periods().first()?.start;
        let is_late = needed_from_ms + super::SEAM_MS < first_ms.min(self.added.earliest_ms);

        (is_late && self.added.complete_ms != 0).then_some(needed_from_ms..first_ms)
    }

    /// The periods whose rows were too young when they were last loaded. The next load will bring those of the latest one again.
    fn unsettled(&self, estimate: &Estimate) -> impl Iterator<Item = Range<i64>> {
        let periods = &self.replaced.periods;
        let latest_ms = periods
            .last()
            .map_or(0, |period| period.exported_ms.min(period.end_ms));
        let left_behind = periods
            .iter()
            .filter(move |period| (1..latest_ms).contains(&period.exported_ms));
        // The learned age may still grow, and one repair should be enough.
        let safe_age_ms = estimate.settled_age_ms.max(estimate.usual_overlap_ms);

        left_behind.filter_map(move |period| {
            // If the second night was missed, the short overlap passes for the usual one, so only its changes can tell.
            let pause_ms = latest_ms - period.exported_ms;
            let age_ms = period.exported_ms - period.end_ms;
            let reloaded_ms = if estimate.is_too_young(period) {
                safe_age_ms
            } else if estimate.first_changes_at_edge && pause_ms > age_ms {
                age_ms + pause_ms
            } else {
                return None;
            };

            Some(period.start_ms.max(period.exported_ms - reloaded_ms)..period.end_ms)
        })
    }

    /// For a table that links ids: the period of an experiment that its loads have skipped or not reached.
    fn link_gap(&self, span: &Range<i64>) -> Option<Range<i64>> {
        let complete_ms = self.added.complete_ms;
        let behind = (complete_ms != 0 && complete_ms + LINKS_BEHIND_MS < span.end)
            .then_some(complete_ms..span.end);
        hull(self.skipped().into_iter().chain(behind), span)
    }

    fn gaps(
        &self,
        metric: &Metric,
        subject: &Subject,
        span: &Range<i64>,
        estimate: &Estimate,
    ) -> Vec<LoadGap> {
        let mut layouts = self.layouts();
        layouts.retain(|(period, _)| period.start < span.end && span.start < period.end);

        // Rows find their users through these columns, so if one load had them, all need them.
        let ids = [ANONYMOUS_ID_ATTRIBUTE, &subject.unit_attribute];
        let ids = ids
            .into_iter()
            .filter(|name| layouts.iter().any(|(_, layout)| has_property(layout, name)));
        let late_start = self.late_start(span.start + 1_000 * metric.window_start_seconds);
        let not_loaded = self.skipped().into_iter().chain(late_start);
        let mut found = vec![(Cause::NotLoaded, "", hull(not_loaded, span))];
        for name in needed_properties(metric).into_iter().chain(ids) {
            let lacking = layouts
                .iter()
                .filter(|(_, layout)| !has_property(layout, name));
            found.push((
                Cause::MissingColumn,
                name,
                hull(lacking.map(|(period, _)| period.clone()), span),
            ));
        }

        // A value that now comes from another column is another quantity, unless the earlier column is gone.
        let latest = layouts
            .iter()
            .max_by_key(|(period, _)| period.end)
            .filter(|_| needed_properties(metric).contains(&VALUE));

        if let Some((_, latest)) = latest.filter(|(_, latest)| !latest.value_column.is_empty()) {
            let is_other = |column: &str| {
                !column.eq_ignore_ascii_case(&latest.value_column)
                    && column != VALUE
                    && has_property(latest, column)
            };

            let others = layouts
                .iter()
                .filter(|(_, layout)| is_other(&layout.value_column));
            found.push((
                Cause::MissingColumn,
                &latest.value_column,
                hull(others.map(|(period, _)| period.clone()), span),
            ));
        }

        found.push((Cause::Unsettled, "", hull(self.unsettled(estimate), span)));
        let gap = |(cause, column, period): (Cause, &str, Option<Range<i64>>)| {
            let Range {
                start: start_ms,
                end: end_ms,
            } = period?;

            let event = metric.event_name().to_owned();
            Some(LoadGap {
                cause: cause.into(),
                event,
                start_ms,
                end_ms,
                column: column.to_owned(),
                ..LoadGap::default()
            })
        };

        found.into_iter().filter_map(gap).collect()
    }
}

/// The time in which a metric's events can count.
fn span(metric: &MetricPlan, subject: &Subject) -> Range<i64> {
    let last_window_ms = subject
        .last_enrollment_ms
        .map_or(i64::MAX, |ms| ms + metric.window_minutes() * MINUTE_MS);
    subject
        .span
        .opened_ms
        .max(subject.since_ms)
        .max(subject.shipped_ms)..subject.end_ms().min(last_window_ms)
}

/// What the other tables that link ids are missing, if loads bring a metric's events. Such a gap matters only to an experiment
/// whose users that table links.
pub fn link_gaps(
    metric: &MetricPlan,
    subject: &Subject,
    loads_of: &dyn Fn(&str) -> Option<Loads>,
) -> Vec<LoadGap> {
    let whole = span(metric, subject);
    let gap = |event: &String| {
        let loaded = whole.start..whole.end.min(metric.loaded_ms?);
        let Range {
            start: start_ms,
            end: end_ms,
        } = loads_of(event)?.link_gap(&loaded)?;

        Some(LoadGap {
            cause: Cause::NotLoaded.into(),
            event: event.clone(),
            start_ms,
            end_ms,
            ..LoadGap::default()
        })
    };

    let is_other = |event: &&String| {
        metric
            .measures
            .iter()
            .all(|measure| measure.event != **event)
    };

    subject
        .linking_events
        .iter()
        .filter(is_other)
        .filter_map(gap)
        .collect()
}

/// What loads cover of a metric. `None` if `loads_of` knows none of its events.
pub fn of(
    metric: &MetricPlan,
    subject: &Subject,
    loads_of: &dyn Fn(&str) -> Option<Loads>,
) -> Option<LoadCoverage> {
    let span = span(metric, subject);
    let mut found: Option<LoadCoverage> = None;
    for measure in &metric.measures {
        let Some(loads) = loads_of(&measure.event) else {
            continue;
        };
        let coverage = found.get_or_insert_default();
        let settling = loads
            .replaced
            .settling
            .as_ref()
            .filter(|_| loads.added.complete_ms != 0);

        let mut estimate = settling
            .map(|settling| {
                settling::estimate(settling, span.start, &needed_properties(&measure.metric))
            })
            .unwrap_or_default();
        if estimate.basis == Basis::Unspecified {
            estimate.settled_age_ms =
                settling::unwatched_ms(&loads.replaced.periods, loads.added.complete_ms);
        }

        let is_start_known = !(loads.began_by_adding && loads.added.covered.is_empty());
        let start_ms = loads
            .covered_periods()
            .first()
            .filter(|_| is_start_known)
            .map_or(0, |period| period.start);

        coverage.start_ms = coverage.start_ms.max(start_ms);
        coverage.end_ms = metric.loaded_ms.unwrap_or(0);
        if estimate.settled_age_ms >= coverage.settling_ms {
            coverage.settling_ms = estimate.settled_age_ms;
            coverage.set_basis(estimate.basis);
        }

        if estimate.changes_at_edge {
            coverage.event_with_short_period.clone_from(&measure.event);
        }
        for gap in loads.gaps(&measure.metric, subject, &span, &estimate) {
            if !coverage.gaps.contains(&gap) {
                coverage.gaps.push(gap);
            }
        }
    }

    found
}

/// A gap as a query lists it.
#[must_use]
pub fn in_query(metric: &MetricPlan, gap: &LoadGap) -> HistoryGap {
    HistoryGap {
        text: format!(
            "{}: {}; load that period again, replacing its rows",
            metric.key,
            gap_text(gap)
        ),
        ..HistoryGap::default()
    }
}
