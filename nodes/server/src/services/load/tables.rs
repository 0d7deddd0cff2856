//! Records what a load was: its period and columns, how its rows differ from the last load's, and the shares of its exposures.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use featureops_automation::results::freshen;
use featureops_core::replication::freshness;
use featureops_core::{offload, refusal, store};
use featureops_evaluation::events::EventReader;
use featureops_history::format::Table;
use featureops_history::replaced::Rows;
use featureops_history::tables::changes::{Changes, Comparison};
use featureops_history::tables::coverage::needed_properties;
use featureops_history::tables::layouts::{self, MAX_LAYOUT_BYTES, has_property};
use featureops_history::tables::settling;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::internal::words::FindingId;
use featureops_proto::v1::{
    AddedRows, CommitReplacementRequest, LoadedEvent, Metric, ReplacedRows, TableLayout,
    TablePeriod,
};
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::loads::record_id;
use featureops_state::store::{ABSENT, put_record};
use prost::Message as _;
use tonic::{Code, Status};

use super::replacement::COMMIT_ATTEMPTS;

const MAX_SETTLING_MS: i64 = 90 * DAY_MS;

pub(super) fn check_layout(layout: Option<&TableLayout>) -> Result<(), Status> {
    match layout
        .map(TableLayout::encoded_len)
        .filter(|bytes| *bytes > MAX_LAYOUT_BYTES)
    {
        Some(bytes) => Err(refusal::invalid(
            "layout",
            bytes,
            "has more than 32 KiB of column names; export fewer columns",
        )),
        None => Ok(()),
    }
}

/// Notes up to when an event is complete, and the table of a load that only added rows.
pub(super) async fn record_load(
    host: &Host,
    environment: &str,
    event: &str,
    added: Option<&AddedRows>,
    complete_ms: Option<i64>,
) -> Result<(), Status> {
    let id = record_id(event);
    let command = |state: &State| {
        let stored = state.stored::<LoadedEvent>(environment, &id);
        let empty = LoadedEvent {
            event: event.to_owned(),
            ..LoadedEvent::default()
        };

        let (before, etag) = stored.map_or((empty, ABSENT.to_owned()), |stored| {
            (stored.value, stored.etag)
        });
        let mut after = before.clone();
        if let Some(added) = added {
            layouts::add(&mut after, added, complete_ms);
        }
        after.complete_ms = complete_ms.map_or(0, |ms| ms.max(before.complete_ms));
        (after != before).then(|| put_record(environment, &id, &after, &etag))
    };

    let mut attempts = 0;
    while let Some(command) = host.replica.read(command) {
        attempts += 1;
        match Box::pin(store::propose(&host.replica, "load", command)).await {
            Err(status) if status.code() == Code::Aborted && attempts < COMMIT_ATTEMPTS => {}
            done => return done.map(drop),
        }
    }

    Ok(())
}

/// Reads an experiment's periods of equal shares from its exposures. Returns what blocks its result now.
pub(super) async fn record_exposures(
    host: &Arc<Host>,
    environment: &str,
    key: &str,
) -> Result<Vec<String>, Status> {
    freshness::publish(host).await?;
    let experiment = host
        .replica
        .read(|state| state.experiment(environment, key))
        .filter(|found| found.external.is_some());

    let experiment = experiment.ok_or_else(|| {
        refusal::invalid(
            "experiment",
            key,
            "is no experiment that another system assigned",
        )
    })?;

    let id = experiment.number.to_string();
    let names = [environment, key].map(str::to_owned);
    let turn = Arc::clone(&host.history.searches).acquire_owned().await;
    let survey = offload(host, move |host| {
        let _turn = turn;
        let [environment, name] = &names;
        host.history.survey_exposures(
            &host.replica.copy(),
            &Rows {
                table: Table::Exposures,
                environment,
                name,
            },
            &experiment,
        )
    });

    let survey = survey.await?;
    Box::pin(store::propose(
        &host.replica,
        "load",
        put_record(environment, &id, &survey, ""),
    ))
    .await?;

    if survey.runs.len() <= 1 && survey.skipped.is_none() {
        return Ok(Vec::new());
    }
    freshen(&host.automation, environment, key).await;
    let result = host
        .replica
        .read(|state| featureops_automation::insights::result(state, environment, key));
    let warnings = result.unwrap_or_default().warnings.into_iter();
    Ok(warnings
        .filter(|warning| {
            [
                FindingId::ChangedSplit.as_str(),
                FindingId::SkippedLoad.as_str(),
            ]
            .contains(&warning.id.as_str())
        })
        .map(|warning| featureops_text::internal::hints::note(&warning.id, &warning.text))
        .collect())
}

/// What a replacing load of events adds to their record.
pub(super) struct Description {
    table: TablePeriod,
    declared_settling_ms: Option<i64>,
    compared_properties: Vec<String>,
    /// With the latest load, if this one continues it.
    overlap: Option<(Range<i64>, Changes)>,
    /// When the table had these rows. For a regular job, that is the end of its period.
    pub exported_ms: i64,
}

impl Description {
    /// `None` for exposures. It blocks.
    pub fn of(
        host: &Host,
        rows: Rows<'_>,
        period: &Range<i64>,
        request: &CommitReplacementRequest,
    ) -> Result<Option<Self>, Status> {
        if rows.table != Table::Events {
            return Ok(None);
        }
        let state = host.replica.copy();
        check_layout(request.layout.as_ref())?;
        if let Some(ms) = request
            .settling_ms
            .filter(|ms| !(0..=MAX_SETTLING_MS).contains(ms))
        {
            return Err(refusal::invalid(
                "settling_ms",
                ms,
                "must be between 0 and 90 days",
            ));
        }

        let earlier = state
            .stored::<ReplacedRows>(rows.environment, &record_id(rows.name))
            .map(|stored| stored.value)
            .unwrap_or_default();

        let layout = request
            .layout
            .clone()
            .map(|layout| layouts::with_empty_columns(layout, request.rows, &earlier.layouts));

        let metrics = state.metrics(rows.environment, "", usize::MAX).into_iter();
        let mut metrics: Vec<Metric> = metrics
            .flat_map(|metric| super::readers(&state, rows.environment, metric))
            .collect();
        let is_present = |name: &&str| {
            layout
                .as_ref()
                .is_none_or(|layout| has_property(layout, name))
        };

        metrics.retain(|metric| {
            metric.event_name() == rows.name && needed_properties(metric).iter().all(is_present)
        });
        let properties: BTreeSet<&str> = metrics.iter().flat_map(needed_properties).collect();

        let earlier_properties = earlier
            .settling
            .as_ref()
            .map(|settling| &settling.compared_properties);

        let shared = settling::overlap(&earlier, period);
        let was_compared = |name: &&str| {
            earlier_properties.is_none_or(|known| {
                known
                    .get(*name)
                    .is_some_and(|first| first.start_ms <= period.start)
            })
        };

        let comparable = metrics
            .iter()
            .filter(|metric| needed_properties(metric).iter().all(was_compared));
        let readers = comparable
            .map(EventReader::new)
            .collect::<Result<Vec<_>, _>>();
        let readers = readers.map_err(|error| Status::internal(error.to_string()))?;
        let load = request.load.unwrap_or_default();
        let exported_ms = if shared.is_some() {
            period.end
        } else {
            period.end.max(load.time_ms)
        };

        let compare = |period: Range<i64>| {
            let comparison = Comparison {
                rows,
                load: load.id,
                sent_rows: request.rows,
                period,
                readers: &readers,
            };

            host.history
                .changed_rows(&state, &comparison)
                .map(|changes| (comparison.period, changes))
        };

        Ok(Some(Self {
            table: TablePeriod {
                start_ms: period.start,
                end_ms: period.end,
                layout,
            },
            declared_settling_ms: request.settling_ms,
            compared_properties: properties.into_iter().map(str::to_owned).collect(),
            overlap: shared
                .filter(|_| !readers.is_empty())
                .map(compare)
                .transpose()?,
            exported_ms,
        }))
    }

    /// Call it before the record has the load's period.
    pub fn add_to(&self, record: &mut ReplacedRows) {
        let is_latest = record
            .periods
            .last()
            .is_none_or(|latest| latest.end_ms <= self.table.end_ms);

        layouts::replace(&mut record.layouts, self.table.clone());
        let known = record.settling.get_or_insert_default();
        known.declared_ms = self.declared_settling_ms.or(known.declared_ms);
        if is_latest {
            known
                .compared_properties
                .retain(|name, _| self.compared_properties.contains(name));
            for name in &self.compared_properties {
                let first = known
                    .compared_properties
                    .entry(name.clone())
                    .or_insert(TablePeriod {
                        layout: None,
                        ..self.table
                    });

                first.start_ms = first.start_ms.min(self.table.start_ms);
            }
        }

        if let Some((overlap, changes)) = &self.overlap {
            // The latest load has turned out to be one of a regular job.
            if let Some(latest) = record.periods.last_mut() {
                latest.exported_ms = latest.exported_ms.min(latest.end_ms);
            }
            settling::observe(known, &record.periods, overlap, self.table.end_ms, changes);
        }
    }
}
