//! What a load of past events or exposures needs besides the event service.

mod replacement;
mod tables;

use std::sync::Arc;

use featureops_api::rpc::load_service_server::LoadService;
use featureops_automation::history::unavailable;
use featureops_automation::results::load_warnings;
use featureops_core::ingest::ids::{keyed_content, keyed_id};
use featureops_core::ingest::properties::DEFAULT_KEEP;
use featureops_core::ingest::validation::KEY_BYTES_MAX;
use featureops_core::refusal;
use featureops_core::request::Reply;
use featureops_history::loads::Overlap;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::metric::{Aggregation, Kind};
use featureops_proto::v1::{
    BeginReplacementRequest, BeginReplacementResponse, CommitReplacementRequest,
    CommitReplacementResponse, Experiment, FindEventsRequest, FindEventsResponse,
    GetOverlapRequest, GetOverlapResponse, Metric, PrepareLoadRequest, PrepareLoadResponse,
    ReplacedRows, ReportLoadRequest, ReportLoadResponse,
};
use featureops_proto::{timestamp, unix_ms};
use featureops_serving::history;
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::history::HISTORY;
use tonic::{Request, Response, Status};

use crate::services::environment;

const MAX_IDS: usize = 200_000;
const MAX_NAMES: usize = 1_000;
/// A load waits while the history's buffer holds more, so that it cannot make the buffer drop events.
const BUSY_BYTES: u64 = 12 << 20;
/// How far an event's time may have moved since it was first sent.
const MOVED_MS: i64 = 7 * DAY_MS;
/// How far a sender's clock may be ahead.
const EARLY_MS: i64 = 5 * 60_000;

pub(crate) struct Loads(pub Arc<Host>);

fn check_history(state: &State) -> Result<(), Status> {
    if !state.records_history() {
        return Err(unavailable(
            "loads need the event history, which is off; turn it on with 'featureops history set --on'",
        ));
    }
    Ok(())
}

fn check_names(events: &[String]) -> Result<(), Status> {
    let is_name = |name: &String| (1..=KEY_BYTES_MAX).contains(&name.len());
    if events.len() > MAX_NAMES || !events.iter().all(is_name) {
        let fix = "name at most 1,000 events, each with 1 to 1,024 bytes";
        return Err(refusal::invalid("events", events.len(), fix));
    }
    Ok(())
}

/// What reads events for a metric.
fn readers(state: &State, environment: &str, metric: Metric) -> Vec<Metric> {
    if metric.aggregation() == Aggregation::Funnel {
        let events = metric
            .steps
            .into_iter()
            .filter(|step| state.metric(environment, step).is_none());

        let step = |event| Metric {
            name: metric.name.clone(),
            event,
            kind: Kind::Count.into(),
            ..Metric::default()
        };

        return events.map(step).collect();
    }

    let is_ratio = metric.kind() == Kind::Ratio;
    let Metric {
        name,
        kind,
        event,
        filter,
        value_property,
        ..
    } = metric;

    Vec::from_iter((!is_ratio).then(|| Metric {
        name,
        kind,
        event,
        filter,
        value_property,
        ..Metric::default()
    }))
}

fn merged(mut rows: ReplacedRows) -> ReplacedRows {
    rows.periods.dedup_by(|next, kept| {
        let is_adjacent = next.start_ms == kept.end_ms;
        kept.end_ms = if is_adjacent {
            next.end_ms
        } else {
            kept.end_ms
        };
        is_adjacent
    });
    rows
}

fn external(experiment: Experiment) -> Option<Experiment> {
    experiment.external.is_some().then(|| Experiment {
        hypothesis: String::new(),
        ..experiment
    })
}

#[tonic::async_trait]
impl LoadService for Loads {
    async fn prepare_load(
        &self,
        request: Request<PrepareLoadRequest>,
    ) -> Reply<PrepareLoadResponse> {
        let environment = environment(&request.get_ref().parent, "parent")?;
        self.0.replica.read(|state| {
            check_history(state)?;
            let now_ms = self.0.plausible_time_ms(state.log_time_ms());
            let retention_ms = i64::from(history::settings(state).retention_days) * DAY_MS;
            let metrics = state.metrics(environment, "", usize::MAX).into_iter();
            let experiments = state.experiments(environment, "", usize::MAX);
            let unit_attributes = experiments
                .iter()
                .map(|experiment| experiment.unit_attribute.clone());
            Ok(Response::new(PrepareLoadResponse {
                time: Some(timestamp(now_ms)),
                oldest_time: Some(timestamp(now_ms - retention_ms)),
                metrics: metrics
                    .flat_map(|metric| readers(state, environment, metric))
                    .collect(),
                replaced: state
                    .stored_in::<ReplacedRows>(environment, "")
                    .map(|stored_rows| merged(stored_rows.value))
                    .collect(),
                unit_attributes: unit_attributes.filter(|name| !name.is_empty()).collect(),
                records_tables: true,
                experiments: experiments.into_iter().filter_map(external).collect(),
                kept_attributes: DEFAULT_KEEP
                    .iter()
                    .map(|&name| name.to_owned())
                    .chain(state.history_settings().keep)
                    .collect(),
            }))
        })
    }

    async fn find_events(&self, request: Request<FindEventsRequest>) -> Reply<FindEventsResponse> {
        let FindEventsRequest {
            parent,
            ids,
            start_time,
            contents,
        } = request.into_inner();

        let environment = environment(&parent, "parent")?.to_owned();
        if ids.len() > MAX_IDS {
            return Err(refusal::invalid(
                "ids",
                ids.len(),
                "ask for at most 200,000 at a time",
            ));
        }

        if !(contents.is_empty() || contents.len() == ids.len()) {
            return Err(refusal::invalid(
                "contents",
                contents.len(),
                "give one for each id, or none",
            ));
        }

        self.0.replica.read(check_history)?;
        let busy = self.0.replica.read(|state| {
            state
                .outbox(HISTORY)
                .is_some_and(|outbox| outbox.bytes() > BUSY_BYTES)
        });

        if busy || ids.is_empty() {
            return Ok(Response::new(FindEventsResponse {
                busy,
                ..FindEventsResponse::default()
            }));
        }

        let since_ms = start_time
            .as_ref()
            .map_or(i64::MIN, |time| unix_ms(time).saturating_sub(MOVED_MS));
        let turn = Arc::clone(&self.0.history.searches).acquire_owned().await;
        super::report(&self.0, move |host| {
            let _turn = turn;
            let key = host.unit_key()?;
            let keyed: Vec<u64> = ids.iter().map(|id| keyed_id(key, *id)).collect();
            let known = host.history.known_contents(
                &host.replica.copy(),
                &environment,
                &keyed,
                since_ms,
            )?;

            let mut found = FindEventsResponse::default();
            for (at, ((id, keyed), stored)) in ids.into_iter().zip(keyed).zip(known).enumerate() {
                let Some(stored) = stored else { continue };
                let content = contents
                    .get(at)
                    .filter(|_| stored != 0)
                    .map(|fingerprint| keyed_content(key, keyed, *fingerprint));

                found.ids.push(id);
                found.changed_ids.extend(
                    content
                        .is_some_and(|fingerprint| fingerprint != stored)
                        .then_some(id),
                );

                found.uncompared += u64::from(content.is_none());
            }

            Ok(found)
        })
        .await
    }

    async fn get_overlap(&self, request: Request<GetOverlapRequest>) -> Reply<GetOverlapResponse> {
        let GetOverlapRequest {
            parent,
            events,
            start_time,
            end_time,
            with_loads,
        } = request.into_inner();

        let environment = environment(&parent, "parent")?.to_owned();
        check_names(&events)?;
        self.0.replica.read(check_history)?;
        let period = start_time.as_ref().map_or(i64::MIN, unix_ms)
            ..=end_time.as_ref().map_or(i64::MAX, unix_ms);
        let turn = Arc::clone(&self.0.history.searches).acquire_owned().await;
        super::report(&self.0, move |host| {
            let _turn = turn;
            let asked = Overlap {
                environment: &environment,
                names: &events,
                period,
                with_loads,
            };

            let (count, first_ms) = host.history.overlap(&host.replica.copy(), &asked)?;
            Ok(GetOverlapResponse {
                count,
                first_time: first_ms.map(timestamp),
            })
        })
        .await
    }

    async fn report_load(&self, request: Request<ReportLoadRequest>) -> Reply<ReportLoadResponse> {
        let host = &self.0;
        let request = request.into_inner();
        let environment = environment(&request.parent, "parent")?;
        check_names(&request.events)?;
        host.accepts_writes()?;
        host.replica.read(check_history)?;
        let now_ms = host.plausible_time_ms(host.replica.read(State::log_time_ms));
        let asked_ms = request.complete_time.as_ref().map(unix_ms);
        if let Some(ms) = asked_ms.filter(|ms| !(1..=now_ms + EARLY_MS).contains(ms)) {
            return Err(refusal::invalid(
                "complete_time",
                timestamp(ms),
                "must be in the past, and after 1970",
            ));
        }

        tables::check_layout(
            request
                .added
                .as_ref()
                .and_then(|added| added.table.as_ref()?.layout.as_ref()),
        )?;

        for event in &request.events {
            Box::pin(tables::record_load(
                host,
                environment,
                event,
                request.added.as_ref(),
                asked_ms,
            ))
            .await?;
        }

        let mut warnings = Box::pin(load_warnings(
            &host.automation,
            environment,
            &request.events,
        ))
        .await;

        if !request.experiment.is_empty() {
            warnings.extend(
                Box::pin(tables::record_exposures(
                    host,
                    environment,
                    &request.experiment,
                ))
                .await?,
            );
        }

        Ok(Response::new(ReportLoadResponse { warnings }))
    }

    async fn begin_replacement(
        &self,
        request: Request<BeginReplacementRequest>,
    ) -> Reply<BeginReplacementResponse> {
        Box::pin(replacement::begin(&self.0, request.into_inner()))
            .await
            .map(Response::new)
    }

    async fn commit_replacement(
        &self,
        request: Request<CommitReplacementRequest>,
    ) -> Reply<CommitReplacementResponse> {
        Box::pin(replacement::commit(&self.0, request)).await?;
        Ok(Response::new(CommitReplacementResponse {}))
    }
}
