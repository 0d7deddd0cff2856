//! The two ends of a replacing load: a check of what it would remove, and the one record that makes its rows count.

use std::ops::Range;
use std::sync::Arc;

use featureops_automation::history::unavailable;
use featureops_core::access::grant::granted;
use featureops_core::replication::freshness;
use featureops_core::request::required;
use featureops_core::sent::Sent;
use featureops_core::{Write, offload, refusal};
use featureops_history::format::Table;
use featureops_history::plan::PRE_PERIOD_MS;
use featureops_history::replaced::{Earlier, Rows};
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::replacement::Rows as Named;
use featureops_proto::v1::{
    BeginReplacementRequest, BeginReplacementResponse, CommitReplacementRequest, ReplacedPeriod,
    ReplacedRows, Replacement, ReplacingLoad,
};
use featureops_proto::{REPLACING_LOAD_IDS, timestamp, unix_ms};
use featureops_serving::history;
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::loads::{exposures_id, record_id, with_period};
use featureops_state::store::{ABSENT, put_record};
use featureops_text::format::{count_text, plural};
use tonic::{Code, Request, Status};

use super::tables::Description;
use super::{EARLY_MS, check_history};
use crate::services::environment;

/// A table may lack this many of the earlier rows, or one in this many, without being asked about it.
const USUAL_REMOVAL: (u64, u64) = (5, 10);
/// So many earlier rows before a table's first row or after its last show that it does not cover its period.
const MISSING_AT_AN_END: u64 = 3;
/// The history cuts longer names.
const MAX_NAME_BYTES: usize = 200;
const MAX_PERIODS: usize = 12_000;
/// Other loads of the same event may commit at the same moment.
pub(super) const COMMIT_ATTEMPTS: u32 = 5;

#[derive(Clone)]
struct Target {
    environment: String,
    table: Table,
    name: String,
    period: Range<i64>,
}

impl Target {
    fn new(
        host: &Host,
        state: &State,
        parent: &str,
        replacement: Option<Replacement>,
    ) -> Result<Self, Status> {
        let environment = environment(parent, "parent")?;
        let replacement = required(replacement, "replacement")?;
        check_history(state)?;

        let (table, name) = match required(replacement.rows, "replacement.event")? {
            Named::Event(name) if (1..=MAX_NAME_BYTES).contains(&name.len()) => {
                (Table::Events, name)
            }
            Named::Event(name) => {
                return Err(refusal::invalid(
                    "replacement.event",
                    name,
                    "must have 1 to 200 bytes",
                ));
            }
            Named::Experiment(key)
                if state
                    .experiment(environment, &key)
                    .is_some_and(|experiment| experiment.external.is_some()) =>
            {
                (Table::Exposures, key)
            }
            Named::Experiment(key) => {
                return Err(refusal::invalid(
                    "replacement.experiment",
                    key,
                    "is no experiment that another system assigned",
                ));
            }
        };

        let period = unix_ms(&required(replacement.start_time, "replacement.start_time")?)
            ..unix_ms(&required(replacement.end_time, "replacement.end_time")?);
        if period.is_empty()
            || period.end > host.plausible_time_ms(state.log_time_ms()) + 2 * EARLY_MS
        {
            return Err(refusal::invalid(
                "replacement.end_time",
                "",
                "must be after the start, and not in the future",
            ));
        }

        Ok(Self {
            environment: environment.to_owned(),
            table,
            name,
            period,
        })
    }

    fn rows(&self) -> Rows<'_> {
        Rows {
            table: self.table,
            environment: &self.environment,
            name: &self.name,
        }
    }

    /// The id of its record, and the record without periods.
    fn record(&self) -> (String, ReplacedRows) {
        let name = self.name.clone();
        let empty = ReplacedRows::default();
        match self.table {
            Table::Events => (
                record_id(&name),
                ReplacedRows {
                    event: name,
                    ..empty
                },
            ),
            _ => (
                exposures_id(&name),
                ReplacedRows {
                    experiment: name,
                    ..empty
                },
            ),
        }
    }
}

/// Why a table looks incomplete, if it does.
fn incomplete(earlier: &Earlier, rows: u64, removed: u64) -> Option<String> {
    let [before, after] = earlier.outside;
    if removed > 0 && removed == rows
        || removed > USUAL_REMOVAL.0 && removed * USUAL_REMOVAL.1 > rows
    {
        Some(format!(
            "the table lacks {} of the {} that the period has now",
            count_text(removed),
            plural(rows, "row")
        ))
    } else if before >= MISSING_AT_AN_END {
        Some(format!(
            "the period has {} from before the table's first row",
            plural(before, "row")
        ))
    } else {
        (after >= MISSING_AT_AN_END).then(|| {
            format!(
                "the period has {} from after the table's last row",
                plural(after, "row")
            )
        })
    }
}

pub(super) async fn begin(
    host: &Arc<Host>,
    request: BeginReplacementRequest,
) -> Result<BeginReplacementResponse, Status> {
    host.accepts_writes()?;
    freshness::publish(host).await?;
    let ids = u64::from(REPLACING_LOAD_IDS.end - REPLACING_LOAD_IDS.start);
    let id = REPLACING_LOAD_IDS.start + (history::probe::nonce(host) % ids) as u32;
    let target = host
        .replica
        .read(|state| Target::new(host, state, &request.parent, request.replacement.clone()))?;
    let turn = Arc::clone(&host.history.searches).acquire_owned().await;
    offload(host, move |host| {
        let _turn = turn;
        let state = host.replica.copy();
        let span = (request.first_time.as_ref().map_or(i64::MIN / 2, unix_ms), request.last_time.as_ref().map_or(i64::MAX, unix_ms));
        let earlier = host.history.earlier_rows(&state, &target.rows(), &target.period, span)?;
        if earlier.live > 0 && !request.allow_overlap {
            return Err(unavailable(format!(
                "the history has {} of this name and period that arrived live. A load does not replace those, so rows could \
                 count twice. Load the table under an event name of its own, or add --allow-overlap if they are other events",
                plural(earlier.live, "event")
            )));
        }

        let lacking = |(day, rows): (&i64, &u64)| rows.saturating_sub(request.rows_by_day.get(day).copied().unwrap_or(0));
        let earlier_rows = earlier.by_day.values().sum();
        let removed_rows = earlier.by_day.iter().map(lacking).sum();
        if let Some(cause) = incomplete(&earlier, earlier_rows, removed_rows).filter(|_| !request.allow_removal) {
            return Err(unavailable(format!(
                "{cause}, which this load would remove. Nothing was replaced. Check that the export is complete and covers \
                 --from to --until; if those rows are really gone or have moved, add --allow-removal"
            )));
        }

        let load = ReplacingLoad { id, position: state.position(), time_ms: state.log_time_ms() };
        Ok(BeginReplacementResponse { load: Some(load), earlier_rows, removed_rows })
    })
    .await
}

/// Fails unless the history has the rows that were sent, and none of them at another time. An erasure since the beginning
/// may have taken some.
fn check_rows(
    host: &Host,
    target: &Target,
    load: ReplacingLoad,
    sent: u64,
    checks_earlier: bool,
) -> Result<(), Status> {
    let state = host.replica.copy();
    let found = host
        .history
        .rows_sent(&state, &target.rows(), load.id, load.time_ms)?;
    let gaps = featureops_automation::history::gaps(&state, load.time_ms + 1, i64::MAX);
    if !(found == sent
        || found < sent && gaps.is_empty() && state.erasures().position > load.position)
    {
        return Err(unavailable(format!(
            "the history has {} of this load's {}, so nothing was replaced; see 'featureops history status', and load again",
            count_text(found),
            plural(sent, "row")
        )));
    }

    if target.table != Table::Events {
        return Ok(());
    }
    if checks_earlier {
        let [all, lacking] =
            host.history
                .lacking_rows(&state, &target.rows(), (load.id, sent), &target.period)?;
        if lacking > USUAL_REMOVAL.0 && lacking * USUAL_REMOVAL.1 > all {
            return Err(unavailable(format!(
                "the table lacks the ids or the users of {}% of the rows that the period has now, which this load would remove. \
                 Nothing was replaced. Give each table an event name of its own; if those rows are really gone or have changed, \
                 add --allow-removal",
                100 * lacking / all
            )));
        }
    }

    let Some((moved, first_ms, last_ms)) =
        host.history
            .moved_rows(&state, &target.rows(), load, sent, &target.period)?
    else {
        return Ok(());
    };

    // The end of a period is not included.
    let [from, until] = [
        first_ms.min(target.period.start),
        (last_ms + 1_000).max(target.period.end),
    ]
    .map(|ms| timestamp(ms - ms.rem_euclid(1_000)));

    Err(unavailable(format!(
        "the table has the ids of {} from outside this period, which would count twice. Nothing was \
         replaced. Export and replace the period from {from} until {until}, and use a time column that never changes. If \
         they are other events, name the columns of the whole key with --id-column, or add --allow-overlap",
        plural(moved, "row")
    )))
}

/// The record with the load's period, and the present one's etag. `None` if it has that already.
fn committed(
    state: &State,
    target: &Target,
    load: ReplacingLoad,
    description: Option<&Description>,
) -> Result<Option<(ReplacedRows, String)>, Status> {
    let (id, empty) = target.record();
    let stored = state.stored::<ReplacedRows>(&target.environment, &id);
    let (mut record, etag) = stored.map_or((empty, ABSENT.to_owned()), |stored_rows| {
        (stored_rows.value, stored_rows.etag)
    });
    let Range {
        start: start_ms,
        end: end_ms,
    } = target.period;

    if record.periods.iter().any(|period| period.load == load.id) {
        return Ok(None);
    }
    if record.periods.iter().any(|period| {
        period.position > load.position && period.start_ms < end_ms && start_ms < period.end_ms
    }) {
        return Err(unavailable(
            "a load that began later has replaced rows of this period, and this one changed nothing",
        ));
    }

    let oldest_ms = state.log_time_ms()
        - i64::from(history::settings(state).retention_days) * DAY_MS
        - 2 * PRE_PERIOD_MS;
    if let Some(description) = description {
        description.add_to(&mut record);
    }
    let exported_ms = description.map_or(load.time_ms, |description| description.exported_ms);
    record.periods = with_period(
        &record.periods,
        ReplacedPeriod {
            start_ms,
            end_ms,
            load: load.id,
            position: load.position,
            exported_ms,
        },
    );

    record
        .periods
        .retain(|period| period.end_ms > oldest_ms || period.load == load.id);
    record.layouts.retain(|period| period.end_ms > oldest_ms);
    if record.periods.len() > MAX_PERIODS {
        return Err(unavailable(
            "its rows come from more than 12,000 loads; replace a longer period at once",
        ));
    }

    Ok(Some((record, etag)))
}

pub(super) async fn commit(
    host: &Arc<Host>,
    request: Request<CommitReplacementRequest>,
) -> Result<(), Status> {
    let (metadata, extensions, request) = request.into_parts();
    let from = Sent {
        metadata,
        hash: None,
        grant: granted(&extensions).cloned(),
    };

    let load = required(
        request
            .load
            .filter(|load| REPLACING_LOAD_IDS.contains(&load.id)),
        "load",
    )?;

    freshness::publish(host).await?;
    let target = host
        .replica
        .read(|state| Target::new(host, state, &request.parent, request.replacement.clone()))?;
    let turn = Arc::clone(&host.history.searches).acquire_owned().await;
    let counted = target.clone();
    let description = offload(host, move |host| {
        let _turn = turn;
        check_rows(
            host,
            &counted,
            load,
            request.rows,
            request.check_earlier_rows,
        )?;

        Description::of(host, counted.rows(), &counted.period, &request)
    })
    .await?;

    let mut attempts = 0;
    loop {
        let Some((record, etag)) = host
            .replica
            .read(|state| committed(state, &target, load, description.as_ref()))?
        else {
            return Ok(());
        };

        let command = put_record(&target.environment, &target.record().0, &record, &etag);
        attempts += 1;
        match host
            .write(Write::new(&from, "", false, command), |_, _| Some(()))
            .await
        {
            Err(status) if status.code() == Code::Aborted && attempts < COMMIT_ATTEMPTS => {}
            done => return done,
        }
    }
}
