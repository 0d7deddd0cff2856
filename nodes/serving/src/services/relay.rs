//! A node's side of a relay: streams one environment's rules, answers what needs a node, and records forwarded events.

mod rules;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue};
use featureops_api::rpc::relay_service_server::RelayService;
use featureops_core::access::grant::{Grant, check, granted};
use featureops_core::publish::view::View;
use featureops_core::replication::freshness;
use featureops_core::request::Reply;
use featureops_core::streaming::{Streamed, until_drain};
use featureops_core::{refusal, request, store, usage};
use featureops_evaluation::evaluate_flag;
use featureops_evaluation::flagd::extension::is_list_name;
use featureops_proto::internal::names;
use featureops_proto::log::TokenRecord;
use featureops_proto::timestamp;
use featureops_proto::v1::{
    EvaluateAllResponse, RelayStatus, RelayedBatch, RelayedRead, ReportRelayRequest,
    ReportRelayResponse, ResolveFlagsRequest, ResolveFlagsResponse, RulesUpdate, Verdict,
    WatchRulesRequest,
};
use featureops_state::store::{delete_record, put_record};
use futures_util::future::join_all;
use prost::Message as _;
use prost_types::Struct;
use tokio::sync::mpsc::{self, Sender};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

pub(crate) use self::rules::Catalog;
use super::evaluation::{Evaluations, response};
use super::tracking::{Tracking, default_environment};
use crate::fronts::applications;
use crate::fronts::sync::user_sets::{self, REFRESH_MS, Receiver};
use crate::host::Host;
use crate::transport::slice::Walk;

const HEARTBEAT: Duration = Duration::from_secs(1);
/// The shortest time between two updates.
const PACE: Duration = Duration::from_millis(250);
/// Batches in one report.
pub(crate) const MAX_BATCHES: usize = 256;
/// Reads in one call.
pub(crate) const MAX_READS: usize = 256;
/// The verdicts that a provider would log as a mistake of its application.
const MISTAKES: [Verdict; 7] = [
    Verdict::UnknownMetric,
    Verdict::MissingUnit,
    Verdict::NonFinite,
    Verdict::OutOfScale,
    Verdict::Oversized,
    Verdict::NoRoom,
    Verdict::MissingValue,
];

/// Covers ten minutes of retries, if a thousand relays report every ten seconds.
const MAX_COUNTS_IDS: usize = 60_000;

/// The ids of the usage counts that this node has added lately.
#[derive(Default)]
pub(crate) struct AddedCounts(parking_lot::Mutex<VecDeque<u64>>);

impl AddedCounts {
    /// Whether these counts are no retry of added ones. They are noted as added.
    fn are_new(&self, id: u64) -> bool {
        let mut ids = self.0.lock();
        if id != 0 && ids.contains(&id) {
            return false;
        }
        if ids.len() >= MAX_COUNTS_IDS {
            ids.pop_front();
        }
        ids.push_back(id);
        true
    }
}

pub struct Relays(pub Arc<Host>);

impl Relays {
    fn environment(&self, parent: &str, extensions: &Extensions) -> Result<String, Status> {
        let grant = granted(extensions);
        let environment = if parent.is_empty() {
            default_environment(grant)
        } else {
            check(
                grant,
                parent.strip_prefix(names::ENVIRONMENTS).unwrap_or(parent),
                "",
            )?;

            request::environment(parent, "parent")?
        };

        if environment != default_environment(None)
            && self
                .0
                .publisher
                .load()
                .registry
                .environment(environment)
                .is_none()
        {
            return Err(refusal::not_found(
                "parent",
                &names::environment(environment),
            ));
        }

        Ok(environment.to_owned())
    }

    async fn resolve(
        &self,
        environment: &str,
        RelayedRead { flags, context }: RelayedRead,
        extensions: &Extensions,
    ) -> Result<EvaluateAllResponse, Status> {
        let context = Struct::decode(&*context)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let only = flags
            .first()
            .filter(|_| flags.len() == 1)
            .map(String::as_str);

        let attributes = Evaluations(Arc::clone(&self.0))
            .attributes(environment, only, Some(context))
            .await?;
        let published = Arc::clone(&self.0.publisher.load());
        let view = View::new(&self.0, &published, environment);
        let context = view.context(&attributes);
        let mut walk = Walk::new(&attributes, extensions);
        let mut evaluations = Vec::new();
        for flag in std::collections::BTreeSet::from_iter(&flags)
            .into_iter()
            .filter_map(|key| view.flag(key))
        {
            let evaluation = evaluate_flag(&published.snapshot, flag, &context, view.now_ms());

            // The relay has the values.
            let answer = response(&self.0, &view, flag.key(), &context, &evaluation);
            evaluations.push(featureops_proto::v1::EvaluateResponse {
                value: None,
                ..answer
            });

            walk.passed(flag, &evaluation).await?;
        }

        Ok(EvaluateAllResponse { evaluations })
    }

    /// An error is one that a later attempt may not meet.
    async fn record(
        &self,
        environment: &str,
        batch: RelayedBatch,
    ) -> Result<ReportRelayResponse, Status> {
        let mut activity = batch.activity.unwrap_or_default();
        environment.clone_into(&mut activity.environment);
        activity.send_time = None;
        let grant = Grant::of(&TokenRecord {
            definition: batch.caller,
            ..TokenRecord::default()
        })
        .map(Arc::new);

        let names: Vec<String> = activity
            .outcomes
            .iter()
            .map(|outcome| refusal::clip(&outcome.metric))
            .collect();

        let mut headers = HeaderMap::new();
        for (name, value) in &batch.context_headers {
            let name = HeaderName::from_bytes(name.as_bytes());
            if let (Ok(name), Ok(value)) = (name, HeaderValue::from_bytes(value.as_bytes()))
                && headers.try_insert(name, value).is_err()
            {
                break;
            }
        }

        let events = (names.len() + activity.evaluations.len()) as u64;
        match Tracking(Arc::clone(&self.0))
            .record(activity, &headers, grant.as_ref(), batch.counted)
            .await
        {
            Ok(answer) => {
                let lost: Vec<_> = answer
                    .verdicts
                    .iter()
                    .filter(|event_verdict| {
                        !event_verdict.stored && MISTAKES.contains(&event_verdict.verdict())
                    })
                    .collect();

                let problem = lost.first().and_then(|event_verdict| {
                    Some(format!(
                        "'{}': {}",
                        names.get(event_verdict.index as usize)?,
                        event_verdict.detail
                    ))
                });

                Ok(ReportRelayResponse {
                    rejected_events: lost.len() as u64,
                    problem: problem.unwrap_or_default(),
                    ..Default::default()
                })
            }
            Err(status)
                if matches!(
                    status.code(),
                    Code::InvalidArgument | Code::OutOfRange | Code::PermissionDenied
                ) =>
            {
                Ok(ReportRelayResponse {
                    rejected_events: events,
                    problem: status.message().to_owned(),
                    ..Default::default()
                })
            }
            Err(status) => Err(status),
        }
    }

    async fn note(
        &self,
        environment: &str,
        status: &RelayStatus,
        is_leaving: bool,
    ) -> Result<(), Status> {
        let command = match is_leaving {
            true => delete_record::<RelayStatus>(environment, &status.id, ""),
            false => put_record(environment, &status.id, status, ""),
        };
        store::propose(&self.0.replica, "relays", command)
            .await
            .map(drop)
    }
}

/// Groups whose batches may be recorded at the same time. An outcome waits only briefly for its user's exposure.
fn exposures_first(batches: Vec<RelayedBatch>) -> [Vec<RelayedBatch>; 3] {
    let (without, with): (Vec<_>, Vec<_>) = batches.into_iter().partition(|batch| {
        batch
            .activity
            .iter()
            .all(|activity| activity.outcomes.is_empty())
    });
    let (outcomes, mixed) = with.into_iter().partition(|batch| {
        batch
            .activity
            .iter()
            .all(|activity| activity.evaluations.is_empty())
    });
    [without, mixed, outcomes]
}

async fn send_rules(
    host: &Arc<Host>,
    environment: String,
    asked: WatchRulesRequest,
    sender: &Sender<Result<RulesUpdate, Status>>,
) -> Result<(), Status> {
    let mut digest = asked.digest;
    let mut receiver = asked.sets_digest.map(Receiver::new);
    let mut revisions = host.publisher.revisions();
    loop {
        revisions.borrow_and_update();
        let (position, log_time_ms, revision) = {
            let published = host.publisher.load();
            (
                published.snapshot.position(),
                published.snapshot.log_time_ms(),
                rules::revision(host, &published),
            )
        };

        let catalog = Catalog::current(host, &environment, revision).await?;
        let held = std::mem::replace(&mut digest, catalog.digest());
        let base = Some(held).filter(|held| *held != digest);
        let difference = base.and_then(|base| catalog.difference(base));
        let rules = (held != digest && difference.is_none()).then(|| catalog.whole());
        let heartbeat = catalog.heartbeat();
        drop(catalog);

        let mut sets = None;
        let mut has_links = false;
        if let Some(receiver) = &mut receiver {
            let all = user_sets::current(host, &environment).await?;
            has_links = all.by_name.keys().any(|name| !is_list_name(name));
            sets = receiver.update(host, all).await?;
        }

        let current = freshness::is_current(host, host.publisher.load().snapshot.log_time_ms());
        let update = RulesUpdate {
            position,
            log_time: Some(timestamp(log_time_ms)),
            current,
            digest,
            rules,
            sets,
            difference,
        };

        if sender.send(Ok(update)).await.is_err() {
            return Ok(());
        }
        let next = tokio::time::Instant::now() + PACE;
        let longest = if has_links {
            Duration::from_millis(REFRESH_MS)
        } else {
            HEARTBEAT
        };

        if tokio::time::timeout(heartbeat.min(longest), revisions.changed())
            .await
            .is_ok()
        {
            tokio::time::sleep_until(next).await;
        }
    }
}

#[tonic::async_trait]
impl RelayService for Relays {
    type WatchRulesStream = Streamed<RulesUpdate>;

    async fn watch_rules(
        &self,
        request: Request<WatchRulesRequest>,
    ) -> Reply<Self::WatchRulesStream> {
        let environment = self.environment(&request.get_ref().parent, request.extensions())?;
        let host = Arc::clone(&self.0);
        let asked = request.into_inner();
        // Such a relay would serve the safe variant of a flag that is off, even if that variant is `on`.
        if !asked.takes_differences {
            return Err(refusal::failed_precondition(
                "RELAY_TOO_OLD",
                "this relay is too old for the cluster; upgrade the relay",
            ));
        }

        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            if let Err(status) = send_rules(&host, environment, asked, &sender).await {
                let _ = sender.send(Err(status)).await;
            }
        });
        Ok(Response::new(until_drain(
            &self.0,
            ReceiverStream::new(receiver),
            None,
        )))
    }

    async fn resolve_flags(
        &self,
        request: Request<ResolveFlagsRequest>,
    ) -> Reply<ResolveFlagsResponse> {
        let (_, extensions, ResolveFlagsRequest { parent, reads }) = request.into_parts();
        let environment = self.environment(&parent, &extensions)?;
        if reads.len() > MAX_READS {
            return Err(refusal::invalid(
                "reads",
                reads.len(),
                format!("are too many; send at most {MAX_READS}"),
            ));
        }

        let answers = join_all(
            reads
                .into_iter()
                .map(|read| self.resolve(&environment, read, &extensions)),
        )
        .await;

        // One caller's oversized context must not fail the others' reads. The relay marks its own answer as stale.
        let answers = answers.into_iter().map(Result::unwrap_or_default).collect();
        Ok(Response::new(ResolveFlagsResponse { answers }))
    }

    async fn report_relay(
        &self,
        request: Request<ReportRelayRequest>,
    ) -> Reply<ReportRelayResponse> {
        let (_, extensions, mut report) = request.into_parts();
        let environment = self.environment(&report.parent, &extensions)?;
        if report.batches.len() > MAX_BATCHES {
            return Err(refusal::invalid(
                "batches",
                report.batches.len(),
                format!("are too many; send at most {MAX_BATCHES}"),
            ));
        }

        if let Some(status) = &report.status {
            self.note(&environment, status, report.leaving).await?;
        }
        let now_ms = self
            .0
            .plausible_time_ms(self.0.publisher.load().snapshot.log_time_ms());
        let activities = report
            .batches
            .iter_mut()
            .flat_map(|batch| &mut batch.activity);

        self.0
            .connectors
            .clocks
            .correct_all(&report.sender, report.send_time, activities, now_ms);

        let mut total = ReportRelayResponse::default();
        if let Some(uses) = report.uses {
            applications::record_relayed(&self.0, &environment, uses).await?;
            total.uses_recorded = true;
        }
        for batches in exposures_first(report.batches) {
            for answer in join_all(
                batches
                    .into_iter()
                    .map(|batch| self.record(&environment, batch)),
            )
            .await
            {
                let answer = answer?;
                total.rejected_events += answer.rejected_events;
                if total.problem.is_empty() {
                    total.problem = answer.problem;
                }
            }
        }

        // The relay may ask next about a user who signs in on a device of this report.
        self.0
            .publisher
            .reach(self.0.replica.read(featureops_state::State::position), PACE)
            .await;

        let added = &self.0.fronts.documents.relayed_counts;
        if !report.counts.is_empty() && added.are_new(report.counts_id) {
            usage::relayed::add(
                &View::new(&self.0, &self.0.publisher.load(), &environment),
                &report.counts,
            );
        }

        Ok(Response::new(total))
    }
}
