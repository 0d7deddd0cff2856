//! The tracking service: turns the SDKs' local evaluations into usage and exposures, and records their outcomes.

use std::sync::Arc;

use featureops_api::rpc::tracking_service_server::TrackingService;
use featureops_core::access::grant::{check, granted};
use featureops_core::limits::{ATTRIBUTES_MAX, EVENTS_MAX};
use featureops_core::publish::publisher::Published;
use featureops_core::publish::view::View;
use featureops_core::{refusal, usage};
use featureops_evaluation::limits::MAX_CONTEXT_BYTES;
use featureops_evaluation::{Context, RECEIPT_ATTRIBUTE, evaluate_flag};
use featureops_proto::ErrorCode;
use featureops_proto::v1::{
    EventVerdict, Exposure, FactBatch, LocalEvaluation, Outcome, ReportActivityRequest,
    ReportActivityResponse,
};
use featureops_state::BATCH_ID_LEVEL;
use prost::Message as _;
use prost_types::Struct;
use tonic::{Request, Response, Status};
use xxhash_rust::xxh3::xxh3_64;

use crate::connectors::features::{self, Flags};
use crate::host::Host;
use crate::services::facts::Facts;

pub struct Tracking(pub Arc<Host>);

/// The exposure to the variant that the client served, if an experiment chose it.
///
/// A value that a node evaluated comes with its receipt, which holds the arm and propensity of that moment. An in-process
/// evaluation is repeated here on what the client saw, which excludes headers and Redis.
async fn exposure(
    host: &Host,
    view: &View<'_>,
    published: &Published,
    overlay: &Struct,
    local: &mut LocalEvaluation,
) -> Option<Exposure> {
    let (flag, attributes) = (view.flag(&local.flag)?, local.context.as_mut()?);
    let is_remote = attributes.fields.contains_key(RECEIPT_ATTRIBUTE);
    let overlay = if is_remote { overlay } else { host.fronts.overlay.values() };
    attributes.fields.extend(overlay.fields.clone());
    let number = flag.experiment().filter(|_| !local.no_exposure)?;
    let is_assigned = {
        let context = view.context(attributes);
        if is_remote {
            context.receipt()?.fields().experiment == number
        } else {
            evaluate_flag(&published.snapshot, flag, &context, view.now_ms()).assignment.is_some()
        }
    };
    let experiment = published.registry.experiment_by_number(number).filter(|_| is_assigned)?;
    // A contextual bandit must log the attributes that chose the variant, or the propensity would be wrong.
    if is_remote || flag.model_attributes().is_none() {
        features::enrich(host, Flags::Environment(view.environment()), Some(&local.flag), attributes).await;
    }
    let (context, declared) = (Context::new(attributes), experiment.attributes());
    Some(Exposure {
        experiment: published.registry.experiment_key(number)?.to_owned(),
        unit: context.unit()?.to_owned(),
        variant: local.variant.clone(),
        receipt: context.receipt_text().unwrap_or_default().to_owned(),
        attributes: declared
            .filter_map(|name| Some((name.to_string(), context.attribute(name)?.clone())))
            .collect(),
        ..Exposure::default()
    })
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

impl Tracking {
    fn validate(&self, request: &ReportActivityRequest) -> Result<(), Status> {
        if !(16..=128).contains(&request.batch_id.len()) {
            let fix = "must be a random string of 16 to 128 bytes, such as a UUID";
            return Err(refusal::invalid("batch_id", &request.batch_id, fix));
        }
        let events = request.evaluations.len() + request.outcomes.len();
        if events > EVENTS_MAX {
            let fix = format!("events are too many; send at most {EVENTS_MAX} per batch");
            return Err(refusal::invalid("outcomes", events, fix));
        }
        if self.0.replica.read(|state| state.feature_level() < BATCH_ID_LEVEL) {
            let message =
                format!("SDK tracking needs feature level {BATCH_ID_LEVEL}; see 'featureops upgrade plan'");
            return Err(refusal::coded(ErrorCode::FeatureLevelTooLow, message));
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl TrackingService for Tracking {
    async fn report_activity(
        &self,
        request: Request<ReportActivityRequest>,
    ) -> Result<Response<ReportActivityResponse>, Status> {
        let (headers, extensions, request) = request.into_parts();
        let grant = granted(&extensions);
        check(grant, &request.environment, "")?;
        self.validate(&request)?;
        let ReportActivityRequest { environment, batch_id, mut evaluations, mut outcomes } = request;
        let environment = featureops_core::request::environment(&environment, "environment")?;
        evaluations.retain(|local| grant.is_none_or(|grant| grant.covers_flag(&local.flag)));

        let overlay = self.0.fronts.overlay.over(None, headers.as_ref());
        outcomes.iter_mut().for_each(|outcome| apply_overlay(&overlay, outcome));
        let published = arc_swap::Guard::into_inner(self.0.publisher.load());
        let (view, empty) = (View::new(&self.0, &published, environment), Struct::default());
        let mut exposures = Vec::new();
        for local in &mut evaluations {
            local.context.take_if(|context| context.encoded_len() > MAX_CONTEXT_BYTES);
            tokio::task::coop::consume_budget().await;
            exposures.extend(exposure(&self.0, &view, &published, &overlay, local).await);
            if let Some(context) = &mut local.context {
                context.fields.remove(RECEIPT_ATTRIBUTE);
            }
        }

        let mut response = ReportActivityResponse::default();
        if !exposures.is_empty() || !outcomes.is_empty() {
            let first_outcome = exposures.len() as u32;
            let batch = FactBatch {
                environment: environment.to_owned(),
                exposures,
                outcomes,
                ..FactBatch::default()
            };
            let facts = Facts(Arc::clone(&self.0));
            let answer =
                Box::pin(facts.take_with_id(batch, Some(xxh3_64(batch_id.as_bytes())), grant)).await?;
            if answer.duplicate {
                return Ok(Response::new(ReportActivityResponse { duplicate: true, ..response }));
            }
            response.verdicts.extend(answer.verdicts.into_iter().filter_map(|verdict| {
                Some(EventVerdict { index: verdict.index.checked_sub(first_outcome)?, ..verdict })
            }));
        }
        // Last, so that the retry of a failed batch does not count its usage again.
        for local in &evaluations {
            usage::reported(&view, local, &view.context(local.context.as_ref().unwrap_or(&empty)));
        }
        Ok(Response::new(response))
    }
}
