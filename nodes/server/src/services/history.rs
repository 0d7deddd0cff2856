//! The event history's settings, its queries, and the list of received events.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use featureops_api::rpc::history_service_server::HistoryService;
use featureops_automation::history::{OwnEvents, Question, unavailable};
use featureops_automation::insights::query::{add_to_query, is_plain};
use featureops_core::access::grant::{Grant, check, granted};
use featureops_core::ingest::properties::DEFAULT_KEEP;
use featureops_core::ingest::validation::detail;
use featureops_core::names::{MAX_CHECKED_NAMES, check_slip};
use featureops_core::refusal::Hinted as _;
use featureops_core::request::{Reply, required, unit_id};
use featureops_core::sent::sent;
use featureops_core::streaming::{Streamed, until_drain};
use featureops_core::{Write, offload, refusal};
use featureops_history::source::Progress;
use featureops_history::sql::Dialect;
use featureops_proto::internal::backoff::Backoff;
use featureops_proto::v1::query_experiment_request::Dialect as Asked;
use featureops_proto::v1::{
    CheckHistoryRequest, ExportUsersRequest, ExportUsersResponse, FlushHistoryRequest,
    GetHistoryRequest, HashUnitsRequest, HashUnitsResponse, History, ListEventsRequest,
    ListEventsResponse, QueryExperimentRequest, QueryResult, QueryUpdate, SetHistoryRequest,
    TailEventsRequest, TailEventsResponse,
};
use featureops_proto::{Collection, Name};
use featureops_serving::history::{self, clickhouse};
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::consequences::NameKind;
use featureops_state::history::HISTORY;
use featureops_state::store::{CLUSTER, put_record};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
const MAX_HASHED: usize = 10_000;

pub struct Histories(pub Arc<Host>);

/// Stops a query when nobody waits for it any more.
struct Running(Arc<Progress>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.is_cancelled.store(true, Relaxed);
    }
}

/// A holdout spans flags, and so does an experiment that is not found: a token for some flags learns nothing of either.
fn authorize(
    host: &Host,
    grant: Option<&Arc<Grant>>,
    request: &QueryExperimentRequest,
) -> Result<(), Status> {
    check(grant, Question::environment(request)?, "")?;
    let name = Name::parse(&request.name, Collection::Experiments).ok();
    let experiment = name.and_then(|name| {
        host.replica
            .read(|state| state.experiment(name.environment, name.id))
    });
    match (grant, experiment) {
        (Some(grant), Some(experiment)) => grant.check_flag(&experiment.flag)?,
        (Some(grant), None) => grant.check_all_flags()?,
        (None, _) => {}
    }

    if let Some((grant, name)) = grant
        .zip(name)
        .filter(|_| !request.by_experiment.is_empty())
    {
        let other = host
            .replica
            .read(|state| state.experiment(name.environment, &request.by_experiment));
        match other {
            Some(other) => grant.check_flag(&other.flag)?,
            None => grant.check_all_flags()?,
        }
    }
    host.replica
        .read(|state| host.history.files(state).map(drop))
}

/// Warns of a misspelt property, which would leave no event. The caller's own events bring their own properties.
fn check_event_filter(
    host: &Host,
    environment: &str,
    request: &QueryExperimentRequest,
    own_events: &OwnEvents,
) {
    if !own_events.is_empty() {
        return;
    }
    let parent = featureops_proto::internal::names::environment(environment);
    for condition in request.event_filter.iter().take(MAX_CHECKED_NAMES) {
        check_slip(host, &parent, NameKind::Property, &condition.attribute);
    }
}

async fn answer(
    host: Arc<Host>,
    request: QueryExperimentRequest,
    own_events: OwnEvents,
    progress: Arc<Progress>,
) -> Result<QueryResult, Status> {
    let is_plain = own_events.is_empty() && is_plain(&request);
    let is_holdout = Name::parse(&request.name, Collection::Holdouts).is_ok();
    let whole = (is_holdout && request.phase == 0 && own_events.is_empty()).then(|| {
        QueryExperimentRequest {
            phase: 1,
            ..request.clone()
        }
    });

    let mut result = Box::pin(run(
        Arc::clone(&host),
        request,
        own_events,
        Arc::clone(&progress),
    ))
    .await;

    // Until a user has met a shipped flag, a holdout has only the time of its experiments.
    if let Some(whole) = whole.filter(|_| {
        !result
            .as_ref()
            .is_ok_and(|query_result| !query_result.rows.is_empty())
    }) {
        result = Box::pin(run(
            Arc::clone(&host),
            whole,
            OwnEvents::default(),
            progress,
        ))
        .await;
    }

    let mut result = result?;
    if is_plain {
        Box::pin(add_to_query(&host.automation, &mut result)).await;
    }
    Ok(result)
}

async fn run(
    host: Arc<Host>,
    request: QueryExperimentRequest,
    own_events: OwnEvents,
    progress: Arc<Progress>,
) -> Result<QueryResult, Status> {
    let dialect = match Asked::try_from(request.sql) {
        Ok(Asked::Unspecified) => None,
        Ok(Asked::Duckdb) => Some(Dialect::DuckDb),
        Ok(Asked::Clickhouse) => Some(Dialect::ClickHouse),
        Err(_) => {
            return Err(refusal::invalid(
                "sql",
                request.sql,
                "must be DUCKDB or CLICKHOUSE",
            ));
        }
    };

    let is_remote = !request.local
        && !host
            .replica
            .read(State::history_settings)
            .clickhouse_url
            .is_empty();

    if dialect.is_some() || is_remote {
        history::flush(&host).await?;
    }
    let turn = Arc::clone(&host.history.queries).acquire_owned().await;
    let question = offload(&host, move |host| {
        Question::new(host.replica.copy(), host.unit_key()?, request, own_events)
    })
    .await?;

    if let Some(dialect) = dialect {
        let (statements, gaps) = clickhouse::statements(&host, &question, dialect)?;
        return Ok(question.printed(
            statements
                .iter()
                .map(|statement| format!("{statement};\n"))
                .collect(),
            gaps,
        ));
    }

    if is_remote && question.sql_obstacle().is_none() {
        drop(turn);
        return clickhouse::run(&host, &question).await;
    }

    let history = Arc::clone(&host.history);
    let shared = Arc::clone(&progress);
    let run = move || {
        let _turn = turn;
        question.run(&history, progress)
    };

    tokio::select! {
        biased;
        result = history::in_background(&host, run) => result.map_err(Status::internal)?,
        never = make_room_for_evaluations(&host, &shared) => match never {},
    }
}

async fn make_room_for_evaluations(host: &Host, progress: &Progress) -> std::convert::Infallible {
    let evaluations = || {
        host.observation
            .evaluations()
            .map(|(_, count)| count)
            .sum::<u64>()
    };
    let before = evaluations();
    let mut backoff = Backoff::new(Duration::from_millis(2), PROGRESS_INTERVAL);
    while evaluations() == before {
        tokio::time::sleep(backoff.next_wait()).await;
    }
    progress.leaves_core_free.store(true, Relaxed);
    std::future::pending().await
}

impl Histories {
    async fn status(&self) -> Reply<History> {
        super::report(&self.0, |host| {
            Ok(history::status(host, &host.replica.copy()))
        })
        .await
    }

    async fn add_events(
        &self,
        mut own_events: OwnEvents,
        environment: &str,
        request: &mut QueryExperimentRequest,
    ) -> Result<OwnEvents, Status> {
        let mut events = std::mem::take(&mut request.events);
        let environment = environment.to_owned();
        if events.is_empty() {
            return Ok(own_events);
        }
        offload(&self.0, move |host| {
            let key = host.unit_key()?;
            host.replica
                .read(|state| OwnEvents::name_accounts(state, &environment, key, &mut events));
            own_events
                .add(&environment, key, &events)
                .map(|()| own_events)
        })
        .await
    }
}

/// Each guarded flag, with the metrics whose events its guardrails read.
fn guarded_metrics(
    state: &featureops_state::State,
    environment: &str,
) -> Vec<(String, Vec<String>)> {
    let flags = state
        .guarded_flags()
        .into_iter()
        .filter(|(flag_environment, _)| flag_environment == environment);

    let metrics = |plan: featureops_state::guards::GuardPlan| {
        let rules = plan
            .rules
            .into_iter()
            .filter(|rule| rule.source() == featureops_proto::v1::guard_rule::Source::Outcomes);

        (
            plan.flag,
            rules.flat_map(|rule| [rule.metric, rule.per]).collect(),
        )
    };

    flags
        .filter_map(|(_, flag)| state.guard_plan(environment, &flag))
        .map(metrics)
        .collect()
}

/// Why an event was not counted. Traits need no metric.
fn detail_for(name: &str, verdict: i32) -> &'static str {
    let is_traits = name == featureops_proto::internal::TRAITS_EVENT
        && verdict == featureops_proto::v1::Verdict::UnknownMetric as i32;
    if is_traits {
        "these are users' traits, which the history keeps for breakdowns; no metric is needed"
    } else {
        detail(verdict)
    }
}

#[tonic::async_trait]
impl HistoryService for Histories {
    async fn get_history(&self, _: Request<GetHistoryRequest>) -> Reply<History> {
        self.status().await
    }

    async fn set_history(&self, request: Request<SetHistoryRequest>) -> Reply<History> {
        let (from, request) = sent(request);
        let host = &self.0;
        let settings = required(request.settings, "settings")?;
        if !settings.url.is_empty() {
            host.history_store
                .check(&settings.url)
                .map_err(|fix| refusal::invalid("url", &settings.url, fix))?;
        } else if settings.enabled && !host.replica.member().is_alone() {
            return Err(unavailable(
                "a cluster needs a shared folder or S3 for its history; give its location",
            )
            .hint("give its URL, as in 'featureops history set --on --url FOLDER'"));
        }

        if !settings.clickhouse_url.is_empty() {
            featureops_connectors::clickhouse::check(&settings.clickhouse_url)
                .map_err(|fix| refusal::invalid("clickhouse_url", "", fix))?;
        }

        if let Some(name) = settings
            .no_keep
            .iter()
            .find(|name| DEFAULT_KEEP.contains(&name.as_str()))
        {
            return Err(refusal::invalid(
                "no_keep",
                name,
                "is always kept; send it under another name",
            ));
        }

        let old = host.replica.read(State::history_settings);
        if !settings.url.is_empty() && (settings.url != old.url || settings.enabled && !old.enabled)
        {
            Box::pin(history::probe::prove(
                host,
                &settings.url,
                request.validate_only,
            ))
            .await
            .map_err(|fix| refusal::invalid("url", &settings.url, fix))?;
        }

        let command = put_record(CLUSTER, HISTORY, &settings, &request.etag);
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        let state = host.write(write, |state, _| Some(state.clone())).await?;
        super::report(host, move |host| Ok(history::status(host, &state))).await
    }

    async fn flush_history(&self, _: Request<FlushHistoryRequest>) -> Reply<History> {
        history::flush(&self.0).await?;
        self.status().await
    }

    async fn check_history(&self, request: Request<CheckHistoryRequest>) -> Reply<History> {
        history::check::request(&self.0, request.get_ref().give_up).await?;
        self.status().await
    }

    async fn query_experiment(
        &self,
        request: Request<QueryExperimentRequest>,
    ) -> Reply<QueryResult> {
        let (_, extensions, mut request) = request.into_parts();
        authorize(&self.0, granted(&extensions), &request)?;
        let environment = Question::environment(&request)?.to_owned();
        let running = Running(Arc::default());
        let own_events = self
            .add_events(OwnEvents::default(), &environment, &mut request)
            .await?;
        check_event_filter(&self.0, &environment, &request, &own_events);
        Box::pin(answer(
            Arc::clone(&self.0),
            request,
            own_events,
            Arc::clone(&running.0),
        ))
        .await
        .map(Response::new)
    }

    type StreamQueryStream = Streamed<QueryUpdate>;

    async fn stream_query(
        &self,
        request: Request<Streaming<QueryExperimentRequest>>,
    ) -> Reply<Self::StreamQueryStream> {
        let (_, extensions, mut messages) = request.into_parts();
        let mut request = required(messages.message().await?, "name")?;
        authorize(&self.0, granted(&extensions), &request)?;
        let environment = Question::environment(&request)?.to_owned();
        let mut own_events = self
            .add_events(OwnEvents::default(), &environment, &mut request)
            .await?;
        while let Some(mut more) = messages.message().await? {
            own_events = self.add_events(own_events, &environment, &mut more).await?;
        }
        check_event_filter(&self.0, &environment, &request, &own_events);
        let host = Arc::clone(&self.0);
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            let running = Running(Arc::default());
            let update = |result| QueryUpdate {
                bytes_read: running.0.bytes_read.load(Relaxed),
                bytes_total: running.0.bytes_total.load(Relaxed),
                result,
            };

            let mut answered = Box::pin(answer(host, request, own_events, Arc::clone(&running.0)));
            let result = loop {
                tokio::select! {
                    result = &mut answered => break result,
                    () = sender.closed() => return,
                    () = tokio::time::sleep(PROGRESS_INTERVAL) => drop(sender.try_send(Ok(update(None)))),
                }
            };

            let _ = sender.send(result.map(|result| update(Some(result)))).await;
        });

        Ok(Response::new(until_drain(
            &self.0,
            ReceiverStream::new(receiver),
            None,
        )))
    }

    type ExportUsersStream = Streamed<ExportUsersResponse>;

    async fn export_users(
        &self,
        request: Request<ExportUsersRequest>,
    ) -> Reply<Self::ExportUsersStream> {
        let (_, extensions, request) = request.into_parts();
        let grant = granted(&extensions).cloned();
        Ok(Response::new(super::user_export::stream(
            &self.0, grant, request,
        )))
    }

    async fn list_events(&self, request: Request<ListEventsRequest>) -> Reply<ListEventsResponse> {
        let environment = super::parent(&request.get_ref().parent)?;
        let mut received = self
            .0
            .replica
            .read(|state| state.received_events(environment));

        let published = self.0.publisher.load();
        let definitions = published.registry.intake().definitions(environment);
        let guarded = self
            .0
            .replica
            .read(|state| guarded_metrics(state, environment));

        for event in &mut received.events {
            event.metrics = definitions
                .iter()
                .flat_map(|definitions| definitions.readers(&event.name))
                .map(|metric| metric.key.clone())
                .collect();

            event.guarded_flags = guarded
                .iter()
                .filter(|(_, metrics)| metrics.iter().any(|metric| event.metrics.contains(metric)))
                .map(|(flag, _)| flag.clone())
                .collect();

            for reason in &mut event.reasons {
                let is_read = reason.verdict() == featureops_proto::v1::Verdict::Unused
                    && !event.guarded_flags.is_empty();
                (if is_read {
                    "only guardrails read it"
                } else {
                    detail_for(&event.name, reason.verdict)
                })
                .clone_into(&mut reason.detail);
            }
        }

        Ok(Response::new(ListEventsResponse {
            events: received.events,
            evicted_names: received.evicted_names,
        }))
    }

    async fn tail_events(&self, request: Request<TailEventsRequest>) -> Reply<TailEventsResponse> {
        let request = request.get_ref();
        let environment = super::parent(&request.parent)?;
        let mut events = self
            .0
            .replica
            .read(|state| state.received_events(environment))
            .recent;
        events.retain(|event| event.sequence > request.after);
        events
            .iter_mut()
            .for_each(|event| detail_for(&event.name, event.verdict).clone_into(&mut event.detail));
        Ok(Response::new(TailEventsResponse { events }))
    }

    async fn hash_units(&self, request: Request<HashUnitsRequest>) -> Reply<HashUnitsResponse> {
        let HashUnitsRequest { units, attribute } = request.get_ref();
        let key = self.0.unit_key()?;
        if units.len() > MAX_HASHED {
            return Err(refusal::invalid(
                "units",
                units.len(),
                "are too many; send at most 10,000 at once",
            ));
        }

        let mut hashes = Vec::with_capacity(units.len());
        for (at, unit) in units.iter().enumerate() {
            let id = unit_id(format_args!("units[{at}]"), unit)?;
            let hash = if attribute.is_empty() {
                key.hash(id)
            } else {
                key.hash_attribute(attribute, id)
            };
            hashes.push(hash.cast_signed());
        }

        Ok(Response::new(HashUnitsResponse { hashes }))
    }
}
