//! The event service: exposures and outcomes, by batch or by stream.
//!
//! Services and SDKs call it over gRPC. It validates a batch and passes it to the Raft log.
//! The reply says for each event whether it counted. A caller that gets no reply may send the batch again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use featureops_api::rpc::fact_service_server::FactService;
use featureops_core::access::grant::{Grant, check, granted};
use featureops_core::ingest::events::{Envelope, note_sender};
use featureops_core::ingest::unreadable;
use featureops_core::ingest::validation::{Door, answer};
use featureops_core::limits::STREAM_IN_FLIGHT_MAX;
use featureops_core::refusal::{self, clip};
use featureops_core::replication::freshness;
use featureops_core::request::Reply;
use featureops_proto::log::Batch;
use featureops_proto::v1::{
    EventVerdict, FactBatch, RefusedBatch, ReportExposuresRequest, ReportFactsResponse,
    ReportOutcomesRequest, StreamFactsResponse, Verdict,
};
use prost::Message as _;
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;
use tonic::{Request, Response, Status, Streaming};
use tonic_types::StatusExt as _;

use crate::fronts::applications::{self, Visit};
use crate::host::Host;
use crate::transport::budget::Account;

/// A client can send many batches in one stream. The final response lists at most this many of the refused ones.
const REFUSED_MAX: usize = 100;

/// The gRPC service that receives exposures and metric events.
#[derive(Clone)]
pub struct Facts(pub Arc<Host>);

impl Facts {
    /// Validates a batch against the known metrics and experiments.
    /// Returns the batch as the log stores it, and the number of covariate values that were not usable numbers.
    pub(crate) fn admit(
        &self,
        batch: &FactBatch,
        envelope: &Envelope,
    ) -> Result<(Batch, u64), Status> {
        let host = &self.0;
        let published = host.publisher.load();
        let unusable = AtomicU64::new(0);
        let validator = Door {
            published: &published,
            unit_key: host.unit_key()?,
            unusable: &unusable,
            now_ms: host.plausible_time_ms(published.snapshot.log_time_ms()),
        };
        let mut admitted = validator.admit_events(batch, envelope)?;
        host.adjust_event_times(&mut admitted);
        Ok((admitted, unusable.into_inner()))
    }

    /// Writes a batch of events to the log, and returns what became of each event.
    ///
    /// # Errors
    /// The whole batch was rejected, or there was no reply.
    pub async fn take(&self, batch: FactBatch) -> Result<ReportFactsResponse, Status> {
        self.take_events(batch, &Envelope::default(), None).await
    }

    /// Ingests a batch. `envelope` has what the transport knows about it, and `grant` has the sender's rights.
    pub(super) async fn take_events(
        &self,
        mut batch: FactBatch,
        envelope: &Envelope,
        grant: Option<&Arc<Grant>>,
    ) -> Result<ReportFactsResponse, Status> {
        let host = &self.0;
        let id = envelope.batch_id;
        host.accepts_writes()?;
        let is_anonymous = batch.producer.is_empty() && batch.sequence == 0;
        if is_anonymous {
            // Placeholders for validation; the batch is numbered when it is recorded.
            batch.producer = "anonymous".to_owned();
            batch.sequence = 1;
        }

        let (mut admitted, mut unusable) = self.admit(&batch, envelope)?;

        // An unknown name may have just been defined on another node, so catch up before dropping events.
        if names_unknown(&admitted) && Box::pin(freshness::publish(host)).await? {
            (admitted, unusable) = self.admit(&batch, envelope)?;
        }
        host.observation
            .covariates_unusable
            .fetch_add(unusable, Ordering::Relaxed);
        let events = batch.exposures.len() + batch.outcomes.len();
        let unreadable_events = unreadable::verdicts(&batch);
        let is_replacing = admitted
            .events
            .as_ref()
            .is_some_and(|log| log.replacing_load != 0);

        let guarded = (!is_replacing)
            .then(|| host.guards.select(host, batch))
            .flatten()
            .map(|guarded| guarded.sent_by(grant.map(Arc::as_ref)));

        note_sender(&mut admitted, grant.map(Arc::as_ref));
        let is_stored = admitted
            .events
            .as_ref()
            .is_some_and(|log| !log.users.is_empty());

        let partly_read = read_by_some_metric(&admitted, events);
        if let Some(id) = id {
            admitted.producer = String::new();
            admitted.sequence = id | featureops_state::BATCH_ID_BIT;
        }

        // Answer a batch without valid events here, so that such batches cannot fill the producer table. One
        // without a producer uses no slot there, and belongs in the list of received events.
        let nothing = admitted.exposures.is_empty()
            && admitted.outcomes.is_empty()
            && !(is_anonymous && admitted.events.is_some());
        let answered = nothing
            .then(|| host.replica.read(|state| state.unrecorded(&admitted)))
            .flatten();
        let reply = match answered {
            Some(reply) => reply,
            None if is_anonymous && id.is_none() => host.anonymous.record(host, admitted).await?,
            None => host.replica.record(admitted).await?,
        };

        if let Some(refusal) = &reply.refusal {
            return Err(refusal::refused(refusal));
        }
        let mut answered = answer(events, reply);
        unreadable::add_causes(&mut answered.verdicts, &unreadable_events);
        for event in answered
            .verdicts
            .iter_mut()
            .filter(|event| is_stored && event.verdict() == Verdict::UnknownMetric)
        {
            event.stored = true;
            "no metric reads this event; the history keeps it for metrics that are defined later"
                .clone_into(&mut event.detail);
        }

        let is_partly_read = |event: &&mut EventVerdict| {
            let lacks_value = matches!(
                event.verdict(),
                Verdict::MissingValue | Verdict::NonFinite | Verdict::OutOfScale
            );
            lacks_value && partly_read.contains(&event.index)
        };
        for event in answered.verdicts.iter_mut().filter(is_partly_read) {
            event.stored = true;
            event.detail = format!(
                "one metric leaves the event out, and the others use it: {}",
                event.detail
            );
        }

        if let Some(mut guarded) = guarded {
            let duplicates = answered
                .verdicts
                .iter()
                .filter(|event| event.verdict() == Verdict::Duplicate);

            guarded.drop_duplicates(&duplicates.map(|event| event.index).collect::<Vec<_>>());
            guarded.acknowledge(&mut answered);
            if !answered.duplicate {
                host.guards.push(guarded);
            }
        }

        if answered.duplicate {
            host.observation
                .judged(Verdict::Duplicate.into(), events as u64);
        } else {
            host.observation
                .judged(Verdict::Counted.into(), u64::from(answered.counted));
            for same in answered.verdicts.chunk_by(|a, b| a.verdict == b.verdict) {
                same.first().into_iter().for_each(|event_verdict| {
                    host.observation
                        .judged(event_verdict.verdict, same.len() as u64)
                });
            }
        }

        Ok(answered)
    }
}

/// One event can feed several metrics. Returns the positions, in the request, of the events that feed at least one. The
/// list is empty if no event of the batch feeds several metrics.
fn read_by_some_metric(batch: &Batch, sent_events: usize) -> BTreeSet<u32> {
    let origin = |index: u32| match (index as usize).checked_sub(sent_events) {
        Some(further) => batch.origins.get(further).copied(),
        None => Some(index),
    };
    let outcomes = batch.outcomes.iter().filter(|_| !batch.origins.is_empty());
    outcomes
        .filter_map(|outcome| origin(outcome.index))
        .collect()
}

/// Whether a batch names an unknown metric or experiment, or has a receipt that no known key verifies.
fn names_unknown(admitted: &Batch) -> bool {
    let unknown = [
        Verdict::UnknownExperiment,
        Verdict::UnknownVariant,
        Verdict::UnknownMetric,
    ];
    admitted
        .door
        .iter()
        .any(|rejected| unknown.contains(&rejected.verdict()))
        || admitted.outcomes.iter().any(|outcome| outcome.bad_receipt)
}

#[tonic::async_trait]
impl FactService for Facts {
    async fn report_exposures(
        &self,
        request: Request<ReportExposuresRequest>,
    ) -> Reply<ReportFactsResponse> {
        let (headers, extensions, request) = request.into_parts();
        applications::note(&self.0, headers.as_ref(), &extensions, &request.environment);
        check(granted(&extensions), &request.environment, "")?;
        let ReportExposuresRequest {
            environment,
            producer,
            sequence,
            exposures,
        } = request;

        let batch = FactBatch {
            environment,
            producer,
            sequence,
            exposures,
            outcomes: Vec::new(),
        };

        self.take(batch).await.map(Response::new)
    }

    async fn report_outcomes(
        &self,
        request: Request<ReportOutcomesRequest>,
    ) -> Reply<ReportFactsResponse> {
        let (headers, extensions, request) = request.into_parts();
        applications::note(&self.0, headers.as_ref(), &extensions, &request.environment);
        check(granted(&extensions), &request.environment, "")?;
        let ReportOutcomesRequest {
            environment,
            producer,
            sequence,
            outcomes,
        } = request;

        if outcomes.is_empty() {
            // Check this here, because validation cannot tell which kind of event an empty batch was meant
            // for.
            return Err(refusal::invalid(
                "outcomes",
                "",
                "is empty: send 1 to 4096 events",
            ));
        }

        let batch = FactBatch {
            environment,
            producer,
            sequence,
            exposures: Vec::new(),
            outcomes,
        };

        self.take_events(batch, &Envelope::default(), granted(&extensions))
            .await
            .map(Response::new)
    }

    async fn stream_facts(
        &self,
        request: Request<Streaming<FactBatch>>,
    ) -> Reply<StreamFactsResponse> {
        let account = request.extensions().get::<Arc<Account>>().cloned();
        let account = account
            .ok_or_else(|| Status::internal("an event stream has no memory budget attached"))?;
        let grant = granted(request.extensions()).cloned();
        let visit = Visit::of(request.extensions());
        let mut batches = request.into_inner();
        let mut total = Total::default();
        let mut in_flight = JoinSet::new();
        let mut drained = std::pin::pin!(self.0.drained());
        loop {
            let next = tokio::select! {
                biased;
                // Finish the batches in flight. The client sends the rest to another node.
                () = drained.as_mut() => {
                    total.unknown = Some(refusal::draining());
                    break;
                }
                next = batches.next() => next,
            };

            let Some(batch) = next else { break };

            // A broken stream gets no response. Its batches have unknown outcomes, and dropping the set
            // cancels only the waiting.
            let batch = batch?;
            if let Some(visit) = &visit {
                visit.note(&batch.environment);
            }
            while in_flight.len() >= STREAM_IN_FLIGHT_MAX {
                total.join(in_flight.join_next().await);
            }
            total.response.batches += 1;
            let service = self.clone();
            let producer = batch.producer.clone();
            let sequence = batch.sequence;
            if let Err(beyond) = check(grant.as_ref(), &batch.environment, "") {
                total.refuse(&producer, sequence, &beyond);
                continue;
            }

            let held = loop {
                match account.hold(batch.encoded_len()) {
                    Err(_) if !in_flight.is_empty() => total.join(in_flight.join_next().await),
                    held => break held,
                }
            };

            let held = match held {
                Ok(held) => held,
                Err(full) => {
                    total.refuse(&producer, sequence, &full.into());
                    continue;
                }
            };

            let grant = grant.clone();
            in_flight.spawn(async move {
                let answer = service
                    .take_events(batch, &Envelope::default(), grant.as_ref())
                    .await;
                drop(held);
                (producer, sequence, answer)
            });
        }

        while let Some(joined) = in_flight.join_next().await {
            total.join(Some(joined));
        }

        // If any batch is unanswered, the totals would be wrong, so fail and let the client resend.
        total
            .unknown
            .map_or_else(|| Ok(Response::new(total.response)), Err)
    }
}

type Joined = Result<(String, u64, Result<ReportFactsResponse, Status>), tokio::task::JoinError>;

/// The counts that a stream of batches reports when it ends.
#[derive(Default)]
struct Total {
    response: StreamFactsResponse,
    unknown: Option<Status>,
}

impl Total {
    fn join(&mut self, joined: Option<Joined>) {
        match joined {
            None => {}
            Some(Err(error)) => {
                self.unknown = Some(Status::unknown(format!(
                    "a batch was not answered: {error}"
                )))
            }
            Some(Ok((_, _, Ok(answered)))) => self.add(answered),
            Some(Ok((producer, sequence, Err(status)))) => match status.code() {
                tonic::Code::Unknown | tonic::Code::Unavailable | tonic::Code::DeadlineExceeded => {
                    self.unknown = Some(status);
                }
                _ => self.refuse(&producer, sequence, &status),
            },
        }
    }

    fn add(&mut self, answered: ReportFactsResponse) {
        // Hexadecimal without leading zeros: the longer is the later, then the greater.
        let position = &mut self.response.position;
        if (answered.position.len(), &answered.position) > (position.len(), &*position) {
            position.clone_from(&answered.position);
        }
        if !answered.duplicate {
            self.response.counted += u64::from(answered.counted);
            self.note(Verdict::Counted, u64::from(answered.counted));
        } else {
            self.note(Verdict::Duplicate, u64::from(answered.counted));
        }
        for verdict in answered.verdicts {
            self.note(Verdict::try_from(verdict.verdict).unwrap_or_default(), 1);
        }
    }

    fn note(&mut self, verdict: Verdict, events: u64) {
        if events > 0 {
            *self
                .response
                .verdicts
                .entry(verdict.as_str_name().to_owned())
                .or_default() += events;
        }
    }

    fn refuse(&mut self, producer: &str, sequence: u64, status: &Status) {
        self.response.refused_batches += 1;
        if self.response.refused.len() < REFUSED_MAX {
            let code = status
                .get_details_error_info()
                .map(|info| info.reason)
                .unwrap_or_default();
            self.response.refused.push(RefusedBatch {
                producer: clip(producer),
                sequence,
                code,
                message: status.message().to_owned(),
            });
        }
    }
}
