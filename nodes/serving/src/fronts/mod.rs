//! Protocol adapters for flagd and OFREP, so that existing OpenFeature clients work against a node unchanged.
//!
//! ```text
//!                       connect (JSON)
//!   evaluation_v1  evaluation_v2 ──┐                        ┌─ events   EventStream ──┐
//!                                  ├─ resolve ─> outcome    ├─ sync     SyncFlags ────┼─ changes: latest wins
//!   ofrep ─────────────────────────┘    │                   └─ ofrep    SSE ──────────┘
//!                                       └─ selector, context, View (receipts, exposures)
//! ```
//!
//! An adapter only translates between its protocol and an evaluation.

pub mod applications;
pub mod changes;
pub mod connect;
pub mod context;
pub mod cors;
pub mod evaluation_v1;
pub mod evaluation_v2;
pub mod events;
mod flagd_service;
pub mod in_process;
mod mismatches;
pub mod ofrep;
pub mod outcome;
pub mod selector;
pub mod settings;
pub mod sse;
pub mod sync;
pub mod values;

use std::collections::BTreeMap;

use axum::http::{Extensions, HeaderMap};
use featureops_core::access::grant::granted;
use featureops_core::publish::publisher::Published;
use featureops_core::publish::view::View;
use featureops_core::usage;
use featureops_evaluation::{CompiledFlag, Evaluation, RECEIPT_ATTRIBUTE, Snapshot};
use featureops_proto::v1::{EvaluationError, Reason};
use prost_types::{Struct, Value};
use tonic::Status;

use crate::answer::{Answer, Question};
use crate::connectors::features;
use crate::fronts::context::Overlay;
use crate::fronts::outcome::{Failure, Outcome};
use crate::fronts::selector::{Called, Scope, Selection, Selector, Views};
use crate::fronts::settings::Settings;
use crate::fronts::sync::Documents;
use crate::host::Host;
use crate::spans::EvaluationSpan;
use crate::transport::slice::Walk;

/// The metadata key that explains a tripped flag's result.
const REASON_ATTRIBUTE: &str = "featureopsReason";

/// The metadata key that marks an answer of a server that may have missed changes.
const STALE_ATTRIBUTE: &str = "featureopsStale";

/// The state that a node's protocol adapters share.
pub struct Fronts {
    /// Their settings.
    pub settings: Settings,
    /// Who sees what.
    pub views: Views,
    /// What is added to every context.
    pub overlay: Overlay,
    /// Documents for locally evaluating clients.
    pub documents: Documents,
}

impl Fronts {
    /// Creates the shared state from the settings.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        Self {
            views: Views::new(&settings),
            overlay: Overlay::new(&settings),
            documents: Documents::default(),
            settings,
        }
    }

    /// What this request may see.
    ///
    /// # Errors
    /// Its selector cannot be read.
    pub fn scope(
        &self,
        headers: &HeaderMap,
        extensions: &Extensions,
        body: &str,
    ) -> Result<Scope, String> {
        let scope = self.views.scope(
            headers,
            extensions.get::<Called>(),
            granted(extensions).map(AsRef::as_ref),
            body,
        )?;

        if let Some(visit) = applications::Visit::of(extensions) {
            visit.note_scope(&scope);
        }
        Ok(scope)
    }

    fn status(&self, failure: Failure) -> Status {
        failure.status(self.settings.strict_errors)
    }
}

/// An evaluation's result, independent of the protocol.
pub struct Resolved<T> {
    /// Value and variant; absent: the code default.
    pub served: Option<(T, String)>,
    /// The OpenFeature reason.
    pub reason: &'static str,
    /// The flag is disabled. v1 reports this case, but has no other code default.
    pub disabled: bool,
    /// The result's metadata, if any.
    pub metadata: Option<Struct>,
}

/// Evaluates one flag for a client. `read` extracts the value or reports a type mismatch.
pub fn resolve<T>(
    host: &Host,
    scope: &Scope,
    key: &str,
    attributes: &Struct,
    read: impl FnOnce(&Value) -> Option<T>,
) -> Result<Resolved<T>, Failure> {
    resolve_of_flag(
        host,
        scope,
        key,
        attributes,
        |_, value| read(value),
        |_, _, _| {},
    )
}

/// `inspect` sees each evaluation that has an answer.
fn resolve_of_flag<T>(
    host: &Host,
    scope: &Scope,
    key: &str,
    attributes: &Struct,
    read: impl FnOnce(&CompiledFlag, &Value) -> Option<T>,
    inspect: impl FnOnce(&Snapshot, &CompiledFlag, &Evaluation<'_>),
) -> Result<Resolved<T>, Failure> {
    let span = EvaluationSpan::start(key);
    let published = host.publisher.load();
    let selection = scope.select(&published);
    let Some(flag) = selection.find(key) else {
        host.observation.evaluated(Reason::Error);
        span.fail(EvaluationError::FlagNotFound);
        if let Some(environment) = selection.environments().last() {
            usage::unknown(&View::new(host, &published, environment), key);
        }
        return Err(Failure::NotFound);
    };

    let view = View::new(host, &published, flag.environment());
    let context = view.context(attributes);
    let question = Question {
        host,
        snapshot: &published.snapshot,
        view: &view,
        attributes,
        context: &context,
    };

    let answer = question.answer(flag);
    let evaluation = answer.evaluation;
    usage::evaluated(&view, key, &context, &evaluation);
    let (served, disabled) = match Outcome::of(&evaluation) {
        Outcome::Served(variant, value) => match read(flag, value) {
            Some(value) => (Some((value, variant.to_owned())), false),
            None => {
                host.observation.evaluated(Reason::Error);
                span.fail(EvaluationError::TypeMismatch);
                usage::wrong_type(&view, key, 1);
                return Err(Failure::TypeMismatch);
            }
        },
        Outcome::CodeDefault => (None, false),
        Outcome::Disabled => (None, true),
        Outcome::Failed(failure) => {
            host.observation.evaluated(Reason::Error);
            span.record(&evaluation);
            return Err(failure);
        }
    };

    host.observation.evaluated(evaluation.reason);
    question.report(flag, &answer);
    span.record(&evaluation);
    inspect(&published.snapshot, flag, &evaluation);
    Ok(Resolved {
        served,
        reason: outcome::reason(evaluation.reason),
        disabled,
        metadata: metadata(
            &question,
            scope.selector(),
            flag,
            &answer,
            view.is_current(),
        ),
    })
}

/// Resolves a flag for a gRPC request, from the request's parts.
///
/// # Errors
/// As the outcome table says.
pub fn ask<T>(
    host: &Host,
    headers: &HeaderMap,
    extensions: &Extensions,
    key: &str,
    context: Option<Struct>,
    read: impl FnOnce(&Value) -> Option<T>,
) -> Result<Resolved<T>, Status> {
    let fronts = &host.fronts;
    let scope = fronts
        .scope(headers, extensions, "")
        .map_err(|fault| outcome::bad_selector(&fault))?;
    let attributes = Overlay::of(host).over(context, headers);
    resolve(host, &scope, key, &attributes, read).map_err(|failure| fronts.status(failure))
}

/// Evaluates all flags of a selection, by key. An experiment's arm is an exposure only if the experiment says so.
///
/// # Errors
/// There is no room for the answers.
pub async fn resolve_all<T>(
    host: &Host,
    published: &Published,
    selection: &Selection<'_>,
    request: (&Struct, &Extensions),
    take: impl Fn(&CompiledFlag, &Evaluation<'_>, Option<Struct>) -> Option<T>,
) -> Result<BTreeMap<String, T>, Status> {
    let mut answers = BTreeMap::new();
    let add = |flag: &CompiledFlag, evaluation: &Evaluation<'_>, metadata| {
        answers
            .extend(take(flag, evaluation, metadata).map(|taken| (flag.key().to_owned(), taken)));
    };
    resolve_each(host, published, selection, request, add).await?;
    Ok(answers)
}

async fn resolve_each(
    host: &Host,
    published: &Published,
    selection: &Selection<'_>,
    (attributes, extensions): (&Struct, &Extensions),
    mut take: impl FnMut(&CompiledFlag, &Evaluation<'_>, Option<Struct>),
) -> Result<(), Status> {
    let _span = tracing::debug_span!("evaluate_all", feature_flag.provider.name = "featureops");
    let view = View::new(host, published, "");

    // A receipt is verified once: its keys are the cluster's.
    let context = view.context(attributes);
    for environment in selection.environments() {
        usage::evaluated_all(&view.of(environment), &context);
    }
    let whole = Selector::default();
    let is_current = view.is_current();
    let mut walk = Walk::new(attributes, extensions);
    for flag in selection.sorted() {
        let view = view.of(flag.environment());
        let question = Question {
            host,
            snapshot: &published.snapshot,
            view: &view,
            attributes,
            context: &context,
        };

        let answer = question.answer(flag);
        host.observation.evaluated(answer.evaluation.reason);
        question.report_in_bulk(flag, &answer);
        take(
            flag,
            &answer.evaluation,
            metadata(&question, &whole, flag, &answer, is_current),
        );

        walk.passed(flag, &answer.evaluation).await?;
    }

    Ok(())
}

/// A result's metadata, with later sources winning: the selector, the environment, the flag, and then the
/// receipt or trip. `None` if all are empty.
fn metadata(
    question: &Question<'_>,
    selector: &Selector,
    flag: &CompiledFlag,
    answer: &Answer<'_>,
    is_current: bool,
) -> Option<Struct> {
    let mut fields = BTreeMap::new();
    selector.describe(&mut fields);
    if let Some(flag_metadata) = flag.metadata() {
        if fields.is_empty() {
            fields.clone_from(&flag_metadata.fields);
        } else {
            fields.extend(
                flag_metadata
                    .fields
                    .iter()
                    .map(|(key, value)| (key.clone(), value.clone())),
            );
        }
    }

    if let Some(receipt) = question.receipt(answer) {
        fields.insert(RECEIPT_ATTRIBUTE.to_owned(), Value::from(receipt));
    } else if answer
        .kept
        .as_ref()
        .is_some_and(|kept_entry| kept_entry.propensity().is_none())
        && answer.evaluation.assignment.is_some()
    {
        // A relay without a node cannot sign a receipt, and a page must still report that it showed the variant.
        fields.insert("featureopsExperiment".to_owned(), Value::from(true));
    }

    // A page also reports the variants of a rollout that counts its users.
    if featureops_evaluation::internal::counts_users(flag)
        && answer.evaluation.reason == featureops_proto::v1::Reason::Split
        && !featureops_evaluation::internal::is_unchecked(question.snapshot, flag, question.context)
    {
        fields.insert("featureopsExperiment".to_owned(), Value::from(true));
    }

    if !is_current {
        fields.insert(STALE_ATTRIBUTE.to_owned(), Value::from(true));
    }
    if answer.evaluation.reason == Reason::Tripped {
        fields.insert(
            REASON_ATTRIBUTE.to_owned(),
            Value::from(Reason::Tripped.as_str_name()),
        );
    }

    if let Some(status) = features::degraded(
        question.host,
        flag.environment(),
        flag.key(),
        question.context,
    )
    .or_else(|| answer.kept.as_ref()?.feature_store())
    {
        fields.insert(features::STATUS_ATTRIBUTE.to_owned(), Value::from(status));
    }

    (!fields.is_empty()).then_some(Struct { fields })
}

/// Answers a request for one flag in either version of flagd's gRPC protocol. `split` gives its key and context.
async fn ask_flagd<Q, T>(
    host: &Host,
    request: tonic::Request<Q>,
    split: impl FnOnce(Q) -> (String, Option<Struct>),
    read: impl FnOnce(&Value) -> Option<T>,
) -> Result<Resolved<T>, Status> {
    let (metadata, extensions, message) = request.into_parts();
    let (key, mut context) = split(message);
    features::enrich_flagd(host, metadata.as_ref(), &extensions, &key, &mut context).await;
    ask(host, metadata.as_ref(), &extensions, &key, context, read)
}
