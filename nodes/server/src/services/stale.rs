//! The stale-flag service.

use std::sync::Arc;

use featureops_api::rpc::stale_flag_service_server::StaleFlagService;
use featureops_automation::learning::scans::stored_form;
use featureops_automation::learning::stale::{Evidence, WEEKLY};
use featureops_automation::learning::{flags, key_of, record_id};
use featureops_core::page::Page;
use featureops_core::refusal::Hinted as _;
use featureops_core::request::{Reply, name, required};
use featureops_core::sent::sent;
use featureops_core::{Write, offload, refusal, usage};
use featureops_proto::v1::cleanup_decision::Action;
use featureops_proto::v1::{self, CleanupDecision, CodeScan, Flag, StaleAssessment, StaleReport};
use featureops_proto::{Collection, ErrorCode};
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::store::{delete_record, put_record};
use tonic::{Request, Response, Status};

use crate::services::scoped;
use crate::services::usage::visible_prefix;

const MAX_REASON_BYTES: usize = 1_024;

pub struct StaleFlags(pub Arc<Host>);

/// A flag that is not archived, and its environment.
pub(super) fn live_flag(host: &Host, flag: &str) -> Result<(String, Flag), Status> {
    let name = name(flag, Collection::Flags, "name")?;
    match host
        .replica
        .read(|state| state.flag(name.environment, name.id))
    {
        Some(found) if !found.archived => Ok((name.environment.to_owned(), found)),
        Some(_) => Err(refusal::coded(
            ErrorCode::WrongState,
            format!("flag {} is archived; restore it first", name.id),
        )
        .hint("'featureops flag revert' restores it")),
        None => Err(refusal::not_found("name", flag)),
    }
}

#[tonic::async_trait]
impl StaleFlagService for StaleFlags {
    async fn get_stale_report(
        &self,
        request: Request<v1::GetStaleReportRequest>,
    ) -> Reply<StaleReport> {
        let prefix = visible_prefix(&request);
        let request = request.into_inner();
        if request.page_token.is_empty() {
            usage::flush(&self.0).await;
        }
        super::report(&self.0, move |host| {
            let replica = &host.replica;
            let environment = super::parent(&request.parent)?;
            let page = Page::of(
                request.page_size,
                &request.page_token,
                &["stale", environment],
            )?;

            let is_owned = |flag: &Flag| {
                request.owner.is_empty() || flag.owner.eq_ignore_ascii_case(&request.owner)
            };
            let visible = flags(replica, environment, &page.after)
                .filter(|flag| !flag.archived && key_of(flag).starts_with(&prefix))
                .filter(is_owned);
            let (flags, next_page_token) = page.cut(visible, |flag| key_of(flag).to_owned());
            Ok(StaleReport {
                next_page_token,
                ..Evidence::load(replica, environment).report(flags, &prefix)?
            })
        })
        .await
    }

    async fn get_weekly_stale_report(
        &self,
        request: Request<v1::GetWeeklyStaleReportRequest>,
    ) -> Reply<StaleReport> {
        let environment = super::parent(&request.get_ref().parent)?;
        let saved = self
            .0
            .replica
            .read(|state| state.stored(environment, WEEKLY));
        let message = "no weekly report yet: one is saved every Monday (UTC)";
        saved
            .map(|saved| Response::new(saved.value))
            .ok_or_else(|| refusal::coded(ErrorCode::NotFound, message))
            .hint("'featureops stale report' makes one now")
    }

    async fn explain_stale_flag(
        &self,
        request: Request<v1::ExplainStaleFlagRequest>,
    ) -> Reply<StaleAssessment> {
        let (environment, flag) = live_flag(&self.0, &request.get_ref().name)?;
        usage::flush(&self.0).await;
        super::report(&self.0, move |host| {
            Evidence::load(&host.replica, &environment).explain(&flag)
        })
        .await
    }

    async fn keep_flag(&self, request: Request<v1::KeepFlagRequest>) -> Reply<CleanupDecision> {
        let (
            from,
            v1::KeepFlagRequest {
                name,
                reason,
                request_id,
                validate_only,
            },
        ) = sent(request);

        if reason.len() > MAX_REASON_BYTES {
            return Err(refusal::invalid(
                "reason",
                reason,
                format!("use at most {MAX_REASON_BYTES} bytes"),
            ));
        }

        let (environment, flag) = live_flag(&self.0, &name)?;
        let (command, decision) = offload(&self.0, move |host| {
            let replica = &host.replica;
            let decision = Evidence::load(replica, &environment).decision(
                &flag,
                Action::Keep,
                replica.read(State::log_time_ms),
            );

            let decision = CleanupDecision { reason, ..decision };
            Ok((
                put_record(
                    &environment,
                    &record_id(key_of(&flag), "keep"),
                    &decision,
                    "",
                ),
                decision,
            ))
        })
        .await?;

        let write = Write::new(&from, &request_id, validate_only, command);
        self.0
            .write(write, |_, _| Some(Response::new(decision)))
            .await
    }

    async fn upload_code_scan(
        &self,
        request: Request<v1::UploadCodeScanRequest>,
    ) -> Reply<v1::UploadCodeScanResponse> {
        let (
            from,
            v1::UploadCodeScanRequest {
                name,
                scan,
                request_id,
                validate_only,
            },
        ) = sent(request);

        let (environment, repository) = scan_name(&name)?;
        let scan = required(scan, "scan")?;
        let environment = environment.to_owned();
        let repository = repository.to_owned();
        let (command, response) = offload(&self.0, move |host| {
            let mut response = v1::UploadCodeScanResponse::default();
            if validate_only {
                for flag in flags(&host.replica, &environment, "") {
                    let keys = if flag.archived {
                        &mut response.archived_keys
                    } else {
                        &mut response.flag_keys
                    };
                    keys.push(key_of(&flag).to_owned());
                }
            }

            let (previous, now_ms) = host
                .replica
                .read(|state| (state.stored(&environment, &repository), state.log_time_ms()));
            let stored = stored_form(scan, previous, now_ms);
            Ok((put_record(&environment, &repository, &stored, ""), response))
        })
        .await?;

        let write = Write::new(&from, &request_id, validate_only, command);
        self.0
            .write(write, |_, _| Some(Response::new(response)))
            .await
    }

    async fn delete_code_scan(
        &self,
        request: Request<v1::DeleteCodeScanRequest>,
    ) -> Reply<v1::DeleteCodeScanResponse> {
        let (
            from,
            v1::DeleteCodeScanRequest {
                name,
                request_id,
                validate_only,
            },
        ) = sent(request);

        let (environment, repository) = scan_name(&name)?;
        let command = delete_record::<CodeScan>(environment, repository, "");
        let write = Write::new(&from, &request_id, validate_only, command);
        self.0
            .write(write, |_, _| {
                Some(Response::new(v1::DeleteCodeScanResponse {}))
            })
            .await
    }
}

fn scan_name(name: &str) -> Result<(&str, &str), Status> {
    scoped::<CodeScan>(
        name,
        "must be environments/{environment}/scans/{repository}",
    )
}
