//! The evaluation service: loads the published snapshot, evaluates it purely, and builds the response.
//!
//! ```text
//!   request ── load() ──> evaluate(snapshot, context, now) ──> + receipt (sealed) ──> response
//!                                      └─ an arm was shown: imply the exposure (never waits)
//! ```
//!
//! Evaluation always responds. A failure is reported inside the response, so that the caller's code default
//! applies. It uses no lock, actor or Raft, so a partitioned node or one with a halted state machine keeps
//! serving.

use std::sync::Arc;

use arc_swap::Guard;
use axum::http::HeaderMap;
use featureops_api::rpc::evaluation_service_server::EvaluationService;
use featureops_core::access::grant::{Grant, check, granted};
use featureops_core::publish::view::View;
use featureops_core::refusal::{self, clip};
use featureops_core::request::Reply;
use featureops_core::streaming::{Streamed, until_drain};
use featureops_core::usage;
use featureops_evaluation::limits::MAX_CONTEXT_BYTES;
use featureops_evaluation::{Context, Evaluation, accept_numeric_key, evaluate, explain};
use featureops_proto::v1::{
    EvaluateAllRequest, EvaluateAllResponse, EvaluateRequest, EvaluateResponse, EvaluationError,
    ExplainRequest, ExplainResponse, ExplainStep, Reason, ValueType,
};
use prost::Message as _;
use prost_types::Struct;
use tokio_stream::StreamExt as _;
use tonic::{Request, Response, Status, Streaming};

use crate::answer::{Answer, Question};
use crate::connectors::features::{self, Flags};
use crate::fronts::applications::{self, Visit};
use crate::fronts::context::{Overlay, is_absent};
use crate::host::Host;
use crate::spans::EvaluationSpan;
use crate::transport::slice::Walk;

/// Longest key of a flag, in bytes.
const KEY_BYTES_MAX: usize = 128;

/// The gRPC service that evaluates flags.
#[derive(Clone)]
pub struct Evaluations(pub Arc<Host>);

/// Builds the gRPC response for one evaluated flag.
pub(super) fn response(
    host: &Host,
    view: &View<'_>,
    flag: &str,
    context: &Context<'_>,
    evaluation: &Evaluation<'_>,
) -> EvaluateResponse {
    host.observation.evaluated(evaluation.reason);
    EvaluateResponse {
        receipt: view.receipt(context, evaluation).unwrap_or_default(),
        error_message: match evaluation.error {
            None => String::new(),
            Some(error) => message(error, flag, view.environment()),
        },
        state_age_ms: view.state_age_ms(),
        feature_store: features::degraded(host, view.environment(), flag, context)
            .unwrap_or_default()
            .to_owned(),
        flag: echo(flag),
        ..EvaluateResponse::from(evaluation)
    }
}

/// Builds the gRPC response for one flag. A relay may have evaluated the flag itself, or have asked a node.
fn response_to(question: &Question<'_>, flag: &str, answer: &Answer<'_>) -> EvaluateResponse {
    let mut response = response(
        question.host,
        question.view,
        flag,
        question.context,
        &answer.evaluation,
    );
    if let Some(kept) = &answer.kept {
        response.receipt = kept.receipt().unwrap_or_default();
        response.propensity_basis_points = kept.propensity();
        response.feature_store = kept.feature_store().unwrap_or_default().to_owned();
    }
    response
}

/// Echoes the requested key so that a client can match the response. It is truncated only if it is too long
/// to be a key.
fn echo(flag: &str) -> String {
    if flag.len() <= KEY_BYTES_MAX {
        flag.to_owned()
    } else {
        clip(flag)
    }
}

/// Rejects a user context that is too large, so that no evaluation can take long.
fn bounded(context: Option<&Struct>) -> Result<(), Status> {
    let bytes = context.map_or(0, Struct::encoded_len);
    if bytes > MAX_CONTEXT_BYTES {
        return Err(refusal::invalid(
            "context",
            bytes,
            format!(
                "bytes encoded, over the limit of {MAX_CONTEXT_BYTES}: send only the attributes that rules \
                 use"
            ),
        ));
    }
    Ok(())
}

fn message(error: EvaluationError, flag: &str, environment: &str) -> String {
    match error {
        EvaluationError::FlagNotFound => {
            format!(
                "flag '{}' is not known in environment '{}'",
                echo(flag),
                clip(environment)
            )
        }
        EvaluationError::TypeMismatch => {
            format!("flag '{}' does not have the requested type", echo(flag))
        }
        EvaluationError::ParseError => {
            format!(
                "flag '{}' cannot be evaluated: its targeting cannot be read, or takes too many steps",
                echo(flag)
            )
        }
        EvaluationError::NotReady => {
            format!(
                "flag '{}' uses a segment list, which this node cannot read without the cluster's unit \
                 key; try another node, or run 'featureops doctor'",
                echo(flag)
            )
        }
        EvaluationError::General | EvaluationError::Unspecified => {
            format!(
                "flag '{}' cannot be evaluated: its targeting returned an unknown variant, or its \
                 definition does not compile; 'featureops flag explain' says which",
                echo(flag)
            )
        }
    }
}

impl Evaluations {
    /// The caller's context, with the attributes that it lacks filled in from the feature store.
    pub(super) async fn attributes(
        &self,
        environment: &str,
        flag: Option<&str>,
        context: Option<Struct>,
    ) -> Result<Struct, Status> {
        bounded(context.as_ref())?;
        let mut attributes = context.unwrap_or_default();
        accept_numeric_key(&mut attributes);
        Ok(self.enriched(environment, flag, attributes).await)
    }

    async fn enriched(
        &self,
        environment: &str,
        flag: Option<&str>,
        mut attributes: Struct,
    ) -> Struct {
        features::enrich(
            &self.0,
            Flags::Environment(environment),
            flag,
            &mut attributes,
        )
        .await;
        attributes
    }

    async fn evaluate(
        &self,
        request: &mut EvaluateRequest,
        grant: Option<&Arc<Grant>>,
        headers: &HeaderMap,
    ) -> Result<EvaluateResponse, Status> {
        let expected = validate(&self.0, request, grant, headers)?;
        let attributes = request.context.get_or_insert_default();
        features::enrich(
            &self.0,
            Flags::Environment(&request.environment),
            Some(&request.flag),
            attributes,
        )
        .await;
        Ok(self.answer(request, expected, grant))
    }

    fn answer(
        &self,
        request: &mut EvaluateRequest,
        expected: ValueType,
        grant: Option<&Arc<Grant>>,
    ) -> EvaluateResponse {
        let span = EvaluationSpan::start(&request.flag);
        let published = self.0.publisher.load();
        let view = View::new(&self.0, &published, &request.environment);
        let attributes = &*request.context.get_or_insert_default();
        let context = view.context(attributes);
        let snapshot = &published.snapshot;
        let is_hidden = grant.is_some_and(|grant| {
            view.flag(&request.flag)
                .is_some_and(|flag| grant.hides(flag))
        });

        if is_hidden {
            let unknown = evaluate(snapshot, view.environment(), "", &context, view.now_ms());
            return response(&self.0, &view, &request.flag, &Context::empty(), &unknown);
        }

        let question = Question {
            host: &self.0,
            snapshot,
            view: &view,
            attributes,
            context: &context,
        };

        let flag = view.flag(&request.flag);
        let unknown = || {
            evaluate(
                snapshot,
                view.environment(),
                &request.flag,
                &context,
                view.now_ms(),
            )
        };

        let mut answer = flag.map_or_else(
            || Answer {
                evaluation: unknown(),
                kept: None,
            },
            |flag| question.answer(flag),
        );

        answer.evaluation = answer.evaluation.expecting(expected);
        span.record(&answer.evaluation);
        usage::evaluated(&view, &request.flag, &context, &answer.evaluation);
        if answer.evaluation.error == Some(EvaluationError::TypeMismatch) {
            usage::wrong_type(&view, &request.flag, 1);
            answer.kept = None;
        }

        match flag {
            _ if request.no_exposure => {}
            Some(flag) => question.report(flag, &answer),
            None => view.report(&request.flag, &context, &answer.evaluation),
        }

        response_to(&question, &request.flag, &answer)
    }
}

/// Fills in a request's missing environment if the caller's token reaches only one.
fn fill_environment(environment: &mut String, grant: Option<&Arc<Grant>>) {
    if environment.is_empty()
        && let Some([only]) = grant.and_then(|grant| grant.environments())
    {
        environment.clone_from(only);
    }
}

/// A step for each attribute of the caller that one of the node's static values replaces in the other protocols.
fn replacements(values: &Struct, given: &Struct) -> Vec<ExplainStep> {
    let is_replaced = |name: &String| {
        let sent = given.fields.get(name);
        !is_absent(sent) && sent != values.fields.get(name)
    };
    let step = |name: &String| ExplainStep {
        subject: format!("attribute {name}"),
        finding: "used as given, but for providers the setting context_values replaces it"
            .to_owned(),
        matched: true,
    };

    let names = values.fields.keys();
    names.filter(|name| is_replaced(name)).map(step).collect()
}

/// Of a prerequisite outside the caller's scope, leaves only whether it is met. The flag's own answer tells that much.
fn hide_other_flags(steps: &mut [ExplainStep], grant: &Grant) {
    for step in steps {
        let prerequisite = step.subject.strip_prefix("prerequisite ");
        if prerequisite.is_some_and(|flag| !grant.covers_flag(flag)) {
            let finding = if step.matched { "is met" } else { "is not met" };
            finding.clone_into(&mut step.finding);
        }
    }
}

/// Checks the caller's scope and the request, completes its context from the overlay, and returns the expected type.
fn validate(
    host: &Host,
    request: &mut EvaluateRequest,
    grant: Option<&Arc<Grant>>,
    headers: &HeaderMap,
) -> Result<ValueType, Status> {
    fill_environment(&mut request.environment, grant);
    check(grant, &request.environment, &request.flag)?;
    let expected = ValueType::try_from(request.expected_type).map_err(|_| {
        refusal::invalid(
            "expected_type",
            request.expected_type,
            "is not a value type; send BOOLEAN, STRING, NUMBER, OBJECT, or nothing for any",
        )
    })?;
    bounded(request.context.as_ref())?;
    request.context = Some(Overlay::of(host).under(request.context.take(), headers));
    Ok(expected)
}

/// The response for an invalid request in a stream. It carries the error, so that the stream can continue.
fn rejected(flag: &str, status: &Status) -> EvaluateResponse {
    EvaluateResponse {
        reason: Reason::Error.into(),
        error: EvaluationError::General.into(),
        error_message: status.message().to_owned(),
        flag: echo(flag),
        ..EvaluateResponse::default()
    }
}

#[tonic::async_trait]
impl EvaluationService for Evaluations {
    async fn evaluate(&self, request: Request<EvaluateRequest>) -> Reply<EvaluateResponse> {
        let (headers, extensions, mut request) = request.into_parts();
        applications::note(&self.0, headers.as_ref(), &extensions, &request.environment);
        Self::evaluate(self, &mut request, granted(&extensions), headers.as_ref())
            .await
            .map(Response::new)
    }

    async fn evaluate_all(
        &self,
        request: Request<EvaluateAllRequest>,
    ) -> Reply<EvaluateAllResponse> {
        let (headers, extensions, mut request) = request.into_parts();
        applications::note(&self.0, headers.as_ref(), &extensions, &request.environment);
        let grant = granted(&extensions);
        fill_environment(&mut request.environment, grant);
        check(grant, &request.environment, "")?;
        bounded(request.context.as_ref())?;
        let given = Overlay::of(&self.0).under(request.context.take(), headers.as_ref());
        let attributes = self.enriched(&request.environment, None, given).await;

        // One snapshot for all flags, however long they take.
        let published = Guard::into_inner(self.0.publisher.load());
        let view = View::new(&self.0, &published, &request.environment);
        let context = view.context(&attributes);
        usage::evaluated_all(&view, &context);
        let mut walk = Walk::new(&attributes, &extensions);
        let mut evaluations = Vec::new();
        let question = Question {
            host: &self.0,
            snapshot: &published.snapshot,
            view: &view,
            attributes: &attributes,
            context: &context,
        };

        for flag in published.snapshot.flags(view.environment()) {
            if grant.is_some_and(|grant| !grant.covers_flag(flag.key()) || grant.hides(flag)) {
                continue;
            }
            let answer = question.answer(flag);
            if !request.no_exposure {
                question.report_in_bulk(flag, &answer);
            }
            evaluations.push(response_to(&question, flag.key(), &answer));
            walk.passed(flag, &answer.evaluation).await?;
        }

        Ok(Response::new(EvaluateAllResponse { evaluations }))
    }

    type EvaluateStreamStream = Streamed<EvaluateResponse>;

    async fn evaluate_stream(
        &self,
        request: Request<Streaming<EvaluateRequest>>,
    ) -> Reply<Self::EvaluateStreamStream> {
        let service = self.clone();
        let grant = granted(request.extensions()).cloned();
        let headers = Arc::new(request.metadata().clone().into_headers());
        let visit = Visit::of(request.extensions());
        let requests = request.into_inner().map(move |request| {
            if let (Some(visit), Ok(request)) = (&visit, &request) {
                visit.note(&request.environment);
            }
            request
        });

        // Without a feature store nothing waits, so no message needs a future.
        if !features::is_configured(&self.0) {
            let answers = requests.map(move |request| {
                let mut request = request?;
                Ok(
                    match validate(&service.0, &mut request, grant.as_ref(), &headers) {
                        Ok(expected) => service.answer(&mut request, expected, grant.as_ref()),
                        Err(status) => rejected(&request.flag, &status),
                    },
                )
            });

            return Ok(Response::new(until_drain(&self.0, answers, None)));
        }

        let answers = requests.then(move |request| {
            let service = service.clone();
            let grant = grant.clone();
            let headers = Arc::clone(&headers);
            async move {
                let mut request = request?;
                let answer = Self::evaluate(&service, &mut request, grant.as_ref(), &headers).await;
                Ok(answer.unwrap_or_else(|status| rejected(&request.flag, &status)))
            }
        });

        Ok(Response::new(until_drain(&self.0, answers, None)))
    }

    async fn explain(&self, request: Request<ExplainRequest>) -> Reply<ExplainResponse> {
        let (_, extensions, mut request) = request.into_parts();
        fill_environment(&mut request.environment, granted(&extensions));
        check(granted(&extensions), &request.environment, &request.flag)?;
        if self.0.connectors.relay().is_some() {
            return Err(Status::unimplemented(
                "a relay cannot explain an evaluation; ask a node",
            ));
        }

        bounded(request.context.as_ref())?;

        // The headers describe whoever asks for the explanation, and not the user whom it is about.
        let overlay = &self.0.fronts.overlay;
        let given = request.context.take().unwrap_or_default();
        let mut steps = replacements(overlay.values(), &given);
        let given = overlay.under(Some(given), &HeaderMap::new());
        let attributes = self
            .enriched(&request.environment, Some(&request.flag), given)
            .await;

        let published = self.0.publisher.load();
        let view = View::new(&self.0, &published, &request.environment);
        let context = view.context(&attributes);
        let explanation = explain(
            &published.snapshot,
            view.environment(),
            &request.flag,
            &context,
            view.now_ms(),
        );

        let evaluation = explanation.evaluation;
        steps.extend(explanation.steps);
        if let Some(grant) = granted(&extensions) {
            hide_other_flags(&mut steps, grant);
        }
        Ok(Response::new(ExplainResponse {
            evaluation: Some(response(
                &self.0,
                &view,
                &request.flag,
                &context,
                &evaluation,
            )),
            bucket: evaluation.bucket.map(u32::from),
            steps,
        }))
    }
}
