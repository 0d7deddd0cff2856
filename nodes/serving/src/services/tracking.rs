//! The tracking service: turns the SDKs' local evaluations into usage and exposures, and records their outcomes.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::HeaderMap;
use featureops_api::rpc::tracking_service_server::TrackingService;
use featureops_core::access::grant::{Grant, check, granted};
use featureops_core::ingest::events::Envelope;
use featureops_core::ingest::properties::fit;
use featureops_core::ingest::unreadable;
use featureops_core::limits::{ATTRIBUTES_MAX, EVENTS_MAX};
use featureops_core::publish::publisher::Published;
use featureops_core::publish::view::View;
use featureops_core::request::Reply;
use featureops_core::{refusal, usage};
use featureops_evaluation::internal::is_eligible;
use featureops_evaluation::limits::MAX_CONTEXT_BYTES;
use featureops_evaluation::{
    ANONYMOUS_ID_ATTRIBUTE, CompiledFlag, Context, RECEIPT_ATTRIBUTE, Snapshot, evaluate_flag,
};
use featureops_proto::unix_ms;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{
    EventVerdict, Exposure, FactBatch, Flag, LocalEvaluation, Outcome, Reason,
    ReportActivityRequest, ReportActivityResponse,
};
use featureops_state::loads::StoppedExperiment;
use featureops_values::UnitId;
use prost::Message as _;
use prost_types::Struct;
use tonic::{Request, Response, Status};
use xxhash_rust::xxh3::xxh3_64;

use crate::connectors::features::{self, Flags};
use crate::fronts::applications;
use crate::host::Host;
use crate::relay::Relay;
use crate::services::facts::Facts;

pub struct Tracking(pub Arc<Host>);

/// When an experiment took new users.
#[derive(Clone, Copy, Default)]
struct Enrollment {
    start_ms: i64,
    close_ms: Option<i64>,
}

/// What tells whether the reads of a batch were served by an experiment, although its flag may have changed since.
#[derive(Default)]
struct Past {
    /// A relay reports only what an experiment chose.
    is_relayed: bool,
    /// By experiment number.
    enrollments: BTreeMap<u32, Enrollment>,
    /// By flag, newest first: each definition, and when it was set.
    definitions: BTreeMap<String, Vec<(i64, Flag)>>,
    /// The experiment's number for each read that was dropped because of a later rule.
    overtaken: Vec<u32>,
}

impl Past {
    /// A flag's definition at the time of a read, and its newest one. `None` if it has not changed since.
    fn then_and_now(
        &mut self,
        host: &Host,
        flag: &CompiledFlag,
        read_ms: i64,
    ) -> Option<(&Flag, &Flag)> {
        if read_ms >= flag.update_ms() {
            return None;
        }
        let definitions = self
            .definitions
            .entry(flag.key().to_owned())
            .or_insert_with(|| {
                let history = host
                    .replica
                    .read(|state| state.flag_history(flag.environment(), flag.key()));
                history
                    .iter()
                    .flat_map(|history| history.newest_first())
                    .filter_map(|version| Some((unix_ms(&version.time?), version.definition?)))
                    .collect()
            })
            .as_slice();

        let (_, then) = definitions
            .iter()
            .find(|(time_ms, _)| *time_ms <= read_ms)?;
        let (_, now) = definitions.first()?;
        Some((then, now))
    }

    /// Whether a provider's read was made while its flag was off.
    fn was_off(&mut self, host: &Host, flag: &CompiledFlag, read_ms: i64) -> bool {
        !self.is_relayed
            && self
                .then_and_now(host, flag, read_ms)
                .is_some_and(|(then, _)| then.disabled)
    }

    /// Whether a rule that serves a read's user now may have come after the read.
    fn has_later_rule(&mut self, host: &Host, flag: &CompiledFlag, read_ms: i64) -> bool {
        self.is_relayed
            || self
                .then_and_now(host, flag, read_ms)
                .is_some_and(|(then, now)| now.rules.iter().any(|rule| !then.rules.contains(rule)))
    }

    fn enrollment(&mut self, host: &Host, number: u32) -> Enrollment {
        *self.enrollments.entry(number).or_insert_with(|| {
            let experiment = host
                .replica
                .read(|state| state.experiment_by_number(number))
                .unwrap_or_default();
            Enrollment {
                start_ms: experiment.start_time.as_ref().map_or(0, unix_ms),
                close_ms: experiment.enrollment_close_time.as_ref().map(unix_ms),
            }
        })
    }
}

/// The exposure to the variant that the client served, if an experiment chose it.
///
/// A value that a node evaluated comes with its receipt, which holds the arm and propensity of that moment. An in-process
/// evaluation is repeated here on what the client saw, which excludes headers and Redis. `ended` is the flag's experiment at
/// the time of the read, if that has stopped or was tripped since.
async fn exposure(
    host: &Host,
    view: &View<'_>,
    published: &Published,
    overlay: &Struct,
    local: &mut LocalEvaluation,
    ended: Option<&StoppedExperiment>,
    past: &mut Past,
) -> Option<Exposure> {
    let flag = view.flag(&local.flag)?;
    let read_ms = local.event_time.as_ref().map_or(i64::MAX, unix_ms);
    let attributes = local.context.as_mut()?;
    let is_remote = attributes.fields.contains_key(RECEIPT_ATTRIBUTE);
    let overlay = if is_remote {
        overlay
    } else {
        host.fronts.overlay.values()
    };

    attributes.fields.extend(overlay.fields.clone());
    let number = ended
        .map(|stopped_experiment| stopped_experiment.number)
        .or(flag.experiment())
        .filter(|_| !local.no_exposure)?;

    let is_assigned = {
        let context = view.context(attributes);
        if is_remote {
            context.receipt()?.fields().experiment == number
        } else {
            let enrollment = past.enrollment(host, number);
            if read_ms < enrollment.start_ms || past.was_off(host, flag, read_ms) {
                return None;
            }
            let now = evaluate_flag(&published.snapshot, flag, &context, view.now_ms());

            // An experiment takes the users whom no rule has taken.
            let has_no_rule = matches!(now.reason, Reason::Default | Reason::Static);

            // The flag may have been turned off, or the enrollment closed, while the read was queued.
            let may_be_outdated = past.is_relayed
                || read_ms < flag.update_ms()
                || enrollment
                    .close_ms
                    .is_some_and(|close_ms| read_ms <= close_ms);

            // A relay that is cut off does not hear of a switch.
            let known_ms = if past.is_relayed { i64::MIN } else { read_ms };
            let is_assigned = now.assignment.is_some()
                || (may_be_outdated
                    && is_eligible(&published.snapshot, flag, &context, view.now_ms(), known_ms))
                || ended.is_some_and(|stopped_experiment| {
                    has_no_rule
                        || stopped_experiment.is_flag_changed
                        || stopped_experiment.is_flag_tripped
                });

            let is_ruled = matches!(now.reason, Reason::TargetingMatch | Reason::Split);
            if !is_assigned && is_ruled && past.has_later_rule(host, flag, read_ms) {
                past.overtaken.push(number);
            }
            is_assigned
        }
    };

    let experiment = published
        .registry
        .experiment_by_number(number)
        .filter(|_| is_assigned)?;

    // A contextual bandit must log the attributes that chose the variant, or the propensity would be wrong.
    if is_remote || flag.model_attributes().is_none() {
        features::enrich(
            host,
            Flags::Environment(view.environment()),
            Some(&local.flag),
            attributes,
        )
        .await;
    }

    let context = Context::new(attributes);
    let intake = published.registry.intake();

    // An account's exposure needs no user. This stand-in is no real user's key.
    let account = || {
        let name = intake.unit_attribute(number)?;
        Some(format!(
            "\0{name}={}",
            UnitId::of(attributes.fields.get(name)).ok()?.as_str()
        ))
    };

    let key = published.registry.experiment_key(number)?.to_owned();
    let unit = context.unit().map(str::to_owned).or_else(account)?;
    let receipt = context.receipt_text().unwrap_or_default().to_owned();

    // Segments and the history may read any attribute.
    let mut attributes = attributes.fields.clone();
    let is_declared = |name: &str| {
        experiment
            .attributes()
            .chain(intake.unit_attribute(number))
            .chain([ANONYMOUS_ID_ATTRIBUTE])
            .any(|attribute| attribute == name)
    };

    attributes.retain(|name, _| intake.records_history() || is_declared(name));
    fit(&mut attributes, &|name| {
        is_declared(name) || intake.keep(view.environment()).reaches(name)
    });
    let variant = local.variant.clone();
    let event_time = local.event_time;
    Some(Exposure {
        experiment: key,
        unit,
        variant,
        receipt,
        attributes,
        event_time,
        ..Exposure::default()
    })
}

fn is_in_process(local: &LocalEvaluation) -> bool {
    !local.no_exposure
        && local
            .context
            .as_ref()
            .is_some_and(|context| !context.fields.contains_key(RECEIPT_ATTRIBUTE))
}

/// Notes the link in an evaluation's context, whether a holdout held the user, and whether a rollout counts them.
fn note_identity(view: &View<'_>, local: &LocalEvaluation, envelope: &mut Envelope) {
    let Some(context) = local
        .context
        .as_ref()
        .map(|attributes| view.context(attributes))
    else {
        return;
    };

    envelope.links.extend(
        context
            .anonymous_id()
            .zip(context.unit())
            .map(|(id, user)| (id.as_str().to_owned(), user.to_owned())),
    );

    if let Some(flag) = view.flag(&local.flag) {
        let read_ms = local.event_time.as_ref().map(unix_ms);
        view.note_holdouts(flag, &context, read_ms, envelope);

        if !local.no_exposure {
            view.expose_to_rollout(flag, &context, &local.variant, read_ms);
        }
    }
}

/// Gives an outcome the user and attributes that its evaluations had, since guardrails evaluate flags for it again.
fn apply_overlay(overlay: &Struct, outcome: &mut Outcome) {
    if let Some(unit) = Context::new(overlay).unit() {
        unit.clone_into(&mut outcome.unit);
    }
    if outcome.attributes.len() + overlay.fields.len() <= ATTRIBUTES_MAX {
        outcome.attributes.extend(overlay.fields.clone());
    }
}

/// For a request that names none.
pub(super) fn default_environment(grant: Option<&Arc<Grant>>) -> &str {
    match grant.and_then(|grant| grant.environments()) {
        Some([only]) => only,
        _ => "production",
    }
}

impl Tracking {
    /// Checks the batch and its caller's scope, and fills in the environment.
    fn validate(
        &self,
        request: &mut ReportActivityRequest,
        grant: Option<&Arc<Grant>>,
    ) -> Result<(), Status> {
        let relay = self.0.connectors.relay();
        if request.environment.is_empty() {
            request.environment = relay
                .map_or_else(|| default_environment(grant), Relay::environment)
                .to_owned();
        }

        check(grant, &request.environment, "")?;
        if !(16..=128).contains(&request.batch_id.len()) {
            let fix = "must be a random string of 16 to 128 bytes, such as a UUID";
            return Err(refusal::invalid("batch_id", &request.batch_id, fix));
        }

        let events = request.evaluations.len() + request.outcomes.len();
        if events > EVENTS_MAX {
            let fix = format!("events are too many; send at most {EVENTS_MAX} per batch");
            return Err(refusal::invalid("outcomes", events, fix));
        }

        Ok(())
    }

    /// Records a batch on a node. `is_counted`: its evaluations are a relay's, whose usage counts arrive separately.
    pub(super) async fn record(
        &self,
        mut request: ReportActivityRequest,
        headers: &HeaderMap,
        grant: Option<&Arc<Grant>>,
        is_counted: bool,
    ) -> Result<ReportActivityResponse, Status> {
        self.validate(&mut request, grant)?;
        let log_time_ms = self.0.publisher.load().snapshot.log_time_ms();
        let now_ms = self.0.plausible_time_ms(log_time_ms);
        self.0.connectors.clocks.correct(&mut request, now_ms);

        let ReportActivityRequest {
            environment,
            batch_id,
            mut evaluations,
            mut outcomes,
            ..
        } = request;

        let environment = featureops_core::request::environment(&environment, "environment")?;
        evaluations.retain(|local| grant.is_none_or(|grant| grant.covers_flag(&local.flag)));

        let overlay = self.0.fronts.overlay.over(None, headers);
        outcomes
            .iter_mut()
            .for_each(|outcome| apply_overlay(&overlay, outcome));
        let published = arc_swap::Guard::into_inner(self.0.publisher.load());
        let view = View::new(&self.0, &published, environment);
        evaluations.retain(|local| {
            !grant
                .zip(view.flag(&local.flag))
                .is_some_and(|(grant, flag)| grant.hides(flag))
        });

        let mut exposures = Vec::new();
        let mut envelope = Envelope::default();
        let in_process: Vec<bool> = evaluations.iter().map(is_in_process).collect();
        envelope.batch_id = Some(xxh3_64(batch_id.as_bytes()));
        let stopped = match evaluations.iter().any(|local| !local.no_exposure) {
            true => self
                .0
                .replica
                .read(|state| state.lately_stopped(environment)),
            false => Vec::new(),
        };

        let mut past = Past {
            is_relayed: is_counted,
            ..Past::default()
        };
        for (local, is_in_process) in evaluations.iter_mut().zip(&in_process) {
            local
                .context
                .take_if(|context| context.encoded_len() > MAX_CONTEXT_BYTES);
            tokio::task::coop::consume_budget().await;
            let read_ms = local.event_time.as_ref().map_or(i64::MAX, unix_ms);
            let ended = stopped.iter().find(|experiment| {
                experiment.flag == local.flag && experiment.span_ms.contains(&read_ms)
            });
            let found = exposure(
                &self.0, &view, &published, &overlay, local, ended, &mut past,
            )
            .await;

            // A relay reports only what an experiment chose, and a receipt proves it.
            if found.is_some()
                && *is_in_process
                && !is_counted
                && ended.is_some_and(|experiment| {
                    experiment.is_flag_changed || experiment.has_outsiders
                })
            {
                envelope.uncertain_exposures.insert(exposures.len() as u32);
            }

            exposures.extend(found);
            if let Some(context) = &mut local.context {
                context.fields.remove(RECEIPT_ATTRIBUTE);
            }
            note_identity(&view, local, &mut envelope);
        }

        let mut response = ReportActivityResponse::default();
        if !exposures.is_empty() || !outcomes.is_empty() || !envelope.is_empty() {
            let first_outcome = exposures.len() as u32;
            let batch = FactBatch {
                environment: environment.to_owned(),
                exposures,
                outcomes,
                ..FactBatch::default()
            };

            let service = Facts(Arc::clone(&self.0));
            let answer = Box::pin(service.take_events(batch, &envelope, grant)).await?;
            if first_outcome > 0 && !is_counted {
                // The provider may ask next about a user who signs in on a device of this batch.
                let position = self.0.replica.read(featureops_state::State::position);
                self.0
                    .publisher
                    .reach(position, std::time::Duration::from_millis(250))
                    .await;
            }

            if answer.duplicate {
                return Ok(ReportActivityResponse {
                    duplicate: true,
                    ..response
                });
            }

            response
                .verdicts
                .extend(answer.verdicts.into_iter().filter_map(|verdict| {
                    Some(EventVerdict {
                        index: verdict.index.checked_sub(first_outcome)?,
                        ..verdict
                    })
                }));
        }

        // Last, so that the retry of a failed batch does not count its usage again.
        if !self
            .0
            .connectors
            .counted_batches
            .insert(environment, &batch_id)
        {
            return Ok(ReportActivityResponse {
                duplicate: true,
                ..response
            });
        }
        self.0.fronts.documents.overtaken.add(&past.overtaken);
        let reads = evaluations.iter().zip(in_process);
        self.count_usage(&view, &published.snapshot, reads, grant, is_counted);
        Ok(response)
    }

    /// Each read comes with whether a provider evaluated it in process.
    fn count_usage<'a>(
        &self,
        view: &View<'_>,
        snapshot: &Snapshot,
        reads: impl Iterator<Item = (&'a LocalEvaluation, bool)>,
        grant: Option<&Arc<Grant>>,
        is_counted: bool,
    ) {
        let empty = Struct::default();
        for (local, is_in_process) in reads {
            let context = view.context(local.context.as_ref().unwrap_or(&empty));
            if let Some(flag) = view.flag(&local.flag).filter(|_| local.no_exposure) {
                features::count_unenrolled(&self.0, snapshot, flag, &context);
            }
            if is_counted {
                usage::relayed::sample(view, &local.flag, &context);
                continue;
            }

            usage::reported(view, local, &context);

            // Anybody can send a browser token's reports.
            if !grant.is_some_and(|grant| grant.roles().contains(&Role::Browser)) && is_in_process {
                self.0
                    .fronts
                    .documents
                    .mismatches
                    .compare(view, snapshot, local, &context);
            }
        }
    }
}

#[tonic::async_trait]
impl TrackingService for Tracking {
    async fn report_activity(
        &self,
        request: Request<ReportActivityRequest>,
    ) -> Reply<ReportActivityResponse> {
        let (headers, extensions, mut request) = request.into_parts();
        applications::note(&self.0, headers.as_ref(), &extensions, &request.environment);
        let grant = granted(&extensions);

        // Unreadable evaluations count toward the limit too, since each gets a verdict.
        self.validate(&mut request, grant)?;
        let evaluation_verdicts = unreadable::remove_evaluations(&mut request.evaluations);
        let Some(relay) = self.0.connectors.relay() else {
            let recorded = self.record(request, headers.as_ref(), grant, false).await?;
            return Ok(Response::new(ReportActivityResponse {
                evaluation_verdicts,
                ..recorded
            }));
        };

        let verdicts = featureops_core::ingest::validation::remove_invalid(&mut request.outcomes);
        relay
            .track(&self.0, request, headers.as_ref(), grant.map(Arc::as_ref))
            .await?;
        Ok(Response::new(ReportActivityResponse {
            verdicts,
            duplicate: false,
            evaluation_verdicts,
        }))
    }
}
