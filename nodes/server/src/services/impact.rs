//! The impact service.

use std::sync::Arc;

use featureops_api::rpc::impact_service_server::ImpactService;
use featureops_automation::learning::draft::{Comparison, before_creation};
use featureops_automation::learning::{draft, impact};
use featureops_core::access::grant::granted;
use featureops_core::gather::{Question, Wait, gather};
use featureops_core::request::{Reply, name, required};
use featureops_core::sent::sent;
use featureops_core::usage::sample::USERS_FOR_VALUES;
use featureops_core::{Write, consequences, refusal, usage};
use featureops_evaluation::Context;
use featureops_evaluation::limits::MAX_CONTEXT_BYTES;
use featureops_proto::Collection;
use featureops_proto::v1::{
    self, ContextSample, ImpactAssessment, TestDraftResponse, test_draft_response,
};
use featureops_serving::host::Host;
use featureops_state::consequences::Findings;
use featureops_state::store::put_record;
use featureops_text::format::key_of;
use prost::Message as _;
use tonic::{Extensions, Request, Response, Status};

use crate::services::stale::live_flag;

const MAX_CONTEXTS: usize = 1_000;
const MAX_ATTRIBUTES: usize = 32;
const MAX_ATTRIBUTE_BYTES: usize = 64;

pub struct Impacts(pub Arc<Host>);

/// The flag that a draft changes, which need not exist yet, and its environment.
///
/// A draft is evaluated, so it may require only the flags that its write could.
fn current(
    host: &Host,
    extensions: &Extensions,
    flag: &str,
    draft: Option<&v1::FlagDraft>,
) -> Result<(String, v1::Flag), Status> {
    let name = name(flag, Collection::Flags, "name")?;
    if let Some(author) = granted(extensions).and_then(|grant| grant.principal())
        && let Some(definition) = draft.and_then(|draft| draft.flag.as_ref())
    {
        host.replica
            .read(|state| {
                state.check_prerequisites_in_scope(author, name.environment, name.id, definition)
            })
            .map_err(|refused| refusal::refused(&refused))?;
    }

    match draft.filter(|_| {
        host.replica
            .read(|state| state.flag(name.environment, name.id))
            .is_none()
    }) {
        Some(draft) => Ok((name.environment.to_owned(), before_creation(flag, draft)?)),
        None => live_flag(host, flag),
    }
}

#[tonic::async_trait]
impl ImpactService for Impacts {
    async fn assess_impact(
        &self,
        request: Request<v1::AssessImpactRequest>,
    ) -> Reply<ImpactAssessment> {
        let (_, extensions, request) = request.into_parts();
        let (environment, flag) =
            current(&self.0, &extensions, &request.name, request.draft.as_ref())?;
        let draft = request.draft.as_ref().and_then(|draft| draft.flag.as_ref());
        if let Some(draft) = draft {
            let grant = granted(&extensions);
            featureops_core::names::check_draft(&self.0, grant, &request.name, draft).await;
        }
        usage::flush(&self.0).await;
        self.0.compiled().await;
        let question = Question::replay(&environment, key_of(&flag.name));
        let wait = extensions.get::<Wait>().copied().unwrap_or(Wait::Long);
        let gathered = gather(&self.0, question, wait).await;
        super::report(&self.0, move |host| {
            let mut assessment = impact::assess(
                host,
                &host.history,
                &gathered,
                &environment,
                &flag,
                request.clone(),
            )?;
            let next = draft::apply(host, &environment, &flag, request.draft.clone())?;
            crate::changes::outlook::advise(
                &host.replica.copy(),
                &environment,
                &flag,
                &next,
                &request,
                &mut assessment,
            );

            Ok(assessment)
        })
        .await
    }

    async fn test_draft(&self, request: Request<v1::TestDraftRequest>) -> Reply<TestDraftResponse> {
        let (_, extensions, request) = request.into_parts();
        let v1::TestDraftRequest {
            name,
            draft,
            contexts,
        } = request;

        if contexts.len() > MAX_CONTEXTS
            || contexts
                .iter()
                .any(|context| context.encoded_len() > MAX_CONTEXT_BYTES)
        {
            let message = format!(
                "send at most {MAX_CONTEXTS} contexts of at most {MAX_CONTEXT_BYTES} bytes each"
            );
            return Err(refusal::invalid("contexts", contexts.len(), message));
        }

        let (environment, flag) = current(&self.0, &extensions, &name, draft.as_ref())?;
        self.0.compiled().await;
        super::report(&self.0, move |host| {
            let next = draft::apply(host, &environment, &flag, draft)?;
            let comparison = Comparison::new(host, &environment, &flag, &next)?;
            let changed = contexts.iter().filter_map(|context| {
                let [before, after] = comparison.change(context)?.map(str::to_owned);
                let targeting_key = Context::new(context).unit().unwrap_or_default().to_owned();
                Some(test_draft_response::User {
                    targeting_key,
                    before,
                    after,
                })
            });

            Ok(TestDraftResponse {
                tested: contexts.len() as u64,
                changed: changed.collect(),
            })
        })
        .await
    }

    async fn get_context_sample(
        &self,
        request: Request<v1::GetContextSampleRequest>,
    ) -> Reply<ContextSample> {
        let environment = super::parent(&request.get_ref().parent)?;
        self.0.usage.samples.refresh(&self.0.replica);
        let question = Question::users(environment, None, USERS_FOR_VALUES);
        let gathered = gather(&self.0, question, Wait::Brief).await;
        let findings = Findings {
            items: Vec::from_iter(gathered.finding()),
            ..Findings::default()
        };
        consequences::report(findings, None);
        Ok(Response::new(ContextSample {
            seen: gathered.seen(USERS_FOR_VALUES),
            ..gathered.status()
        }))
    }

    async fn set_context_sample(
        &self,
        request: Request<v1::SetContextSampleRequest>,
    ) -> Reply<ContextSample> {
        let (
            from,
            v1::SetContextSampleRequest {
                parent,
                sample,
                request_id,
                validate_only,
            },
        ) = sent(request);

        let environment = super::parent(&parent)?;
        let sample = ContextSample {
            sampled_users: 0,
            seen: Vec::new(),
            rule_attributes: Vec::new(),
            ..required(sample, "sample")?
        };

        let is_valid = |name: &String| (1..=MAX_ATTRIBUTE_BYTES).contains(&name.len());
        for (field, names) in [
            ("sample.attributes", &sample.attributes),
            ("sample.excluded_attributes", &sample.excluded_attributes),
        ] {
            if names.len() > MAX_ATTRIBUTES || !names.iter().all(is_valid) {
                let message = format!(
                    "name at most {MAX_ATTRIBUTES} attributes of 1 to {MAX_ATTRIBUTE_BYTES} bytes"
                );
                return Err(refusal::invalid(field, names.join(","), message));
            }
        }

        let command = put_record(environment, "contexts", &sample, "");
        let write = Write::new(&from, &request_id, validate_only, command);
        self.0.write(write, |_, _| Some(())).await?;
        self.0.usage.samples.refresh(&self.0.replica);
        Ok(Response::new(if validate_only {
            sample
        } else {
            let question = Question::users(environment, None, 0);
            gather(&self.0, question, Wait::Brief).await.status()
        }))
    }
}
