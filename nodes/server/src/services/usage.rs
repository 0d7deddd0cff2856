//! The usage service.

use std::sync::Arc;

use featureops_api::rpc::usage_service_server::UsageService;
use featureops_automation::learning::{flags, key_of};
use featureops_core::access::grant::granted;
use featureops_core::access::reports;
use featureops_core::page::Page;
use featureops_core::request::{Reply, name};
use featureops_core::usage::read;
use featureops_core::{refusal, usage};
use featureops_proto::Collection;
use featureops_proto::v1::{
    FlagUsage, GetFlagUsageRequest, ListApplicationsRequest, ListApplicationsResponse,
    ListFlagUsageRequest, ListFlagUsageResponse,
};
use featureops_serving::host::Host;
use featureops_state::learning::USAGE;
use tonic::{Request, Response, Status};

pub struct Usages(pub Arc<Host>);

/// The prefix of the flag keys that the caller may see.
pub(super) fn visible_prefix<T>(request: &Request<T>) -> String {
    granted(request.extensions())
        .map(|grant| grant.flag_prefix().to_owned())
        .unwrap_or_default()
}

/// The number of days to report.
fn days(asked: u32) -> Result<i64, Status> {
    match i64::from(asked) {
        0 => Ok(read::DEFAULT_DAYS),
        days if days <= USAGE.periods => Ok(days),
        _ => Err(refusal::invalid(
            "days",
            asked,
            format!("usage is kept for {} days", USAGE.periods),
        )),
    }
}

#[tonic::async_trait]
impl UsageService for Usages {
    async fn get_flag_usage(&self, request: Request<GetFlagUsageRequest>) -> Reply<FlagUsage> {
        let request = request.into_inner();
        let name = name(&request.name, Collection::Flags, "name")?;
        let days = days(request.days)?;
        usage::flush(&self.0).await;
        self.0.replica.read(|state| {
            state
                .flag(name.environment, name.id)
                .ok_or_else(|| refusal::not_found("name", &request.name))?;
            let hidden_clients = read::hidden_clients(state, name.environment);
            Ok(Response::new(FlagUsage {
                hidden_clients,
                ..read::flag_usage(state, name.environment, name.id, days)
            }))
        })
    }

    async fn list_applications(
        &self,
        request: Request<ListApplicationsRequest>,
    ) -> Reply<ListApplicationsResponse> {
        let grant = granted(request.extensions()).cloned();
        let request = request.into_inner();
        reports::flush(&self.0).await;
        super::report(&self.0, move |host| {
            super::uses::list_applications(host, grant.as_deref(), &request)
        })
        .await
    }

    async fn list_flag_usage(
        &self,
        request: Request<ListFlagUsageRequest>,
    ) -> Reply<ListFlagUsageResponse> {
        let prefix = visible_prefix(&request);
        let request = request.into_inner();
        let days = days(request.days)?;
        let is_first = request.page_token.is_empty();
        if is_first {
            usage::flush(&self.0).await;
        }
        super::report(&self.0, move |host| {
            let replica = &host.replica;
            let environment = super::parent(&request.parent)?;
            let page = Page::of(
                request.page_size,
                &request.page_token,
                &["usage", environment],
            )?;

            let hidden_clients = replica.read(|state| read::hidden_clients(state, environment));
            let visible = flags(replica, environment, &page.after)
                .filter(|flag| !flag.archived && key_of(flag).starts_with(&prefix));
            let usages = visible.map(|flag| FlagUsage {
                hidden_clients,
                days: Vec::new(),
                ..replica.read(|state| read::flag_usage(state, environment, key_of(&flag), days))
            });

            let (flags, next_page_token) = page.cut(usages, |usage| usage.flag.clone());
            let unknown_keys = if is_first {
                replica.read(|state| read::unknown_keys(state, environment, &prefix))
            } else {
                Vec::new()
            };

            Ok(ListFlagUsageResponse {
                flags,
                next_page_token,
                unknown_keys,
            })
        })
        .await
    }
}
