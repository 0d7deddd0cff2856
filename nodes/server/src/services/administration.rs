//! Administration: trips and resumes, alarms, oversight, the audit chain, this node's health.

use std::sync::Arc;

use featureops_api::rpc::administration_service_server::AdministrationService;
use featureops_core::access::grant::granted;
use featureops_core::limits::TAIL_QUEUE_MAX;
use featureops_core::request::{Reply, name, required, text};
use featureops_core::sent::sent;
use featureops_core::streaming::{Streamed, until_drain};
use featureops_core::{Write, refusal};
use featureops_proto::internal::names;
use featureops_proto::log::{self, Done, entry};
use featureops_proto::v1::{
    AuditRecord, AutonomyLevel, AutonomyLevels, BudgetsStatus, Flag, GetBudgetsRequest,
    GetNodeHealthRequest, GetOversightRequest, GetTripReachRequest, ListAuditRequest,
    ListAuditResponse, NodeHealth, Oversight, RaiseAlarmRequest, RaiseAlarmResponse,
    ResumeFlagRequest, SetBudgetsRequest, SetFlagAutonomyRequest, SetOversightRequest,
    TailAuditRequest, ThinnedExperiment, TripFlagRequest, TripReach, VerifyAuditRequest,
    VerifyAuditResponse,
};
use featureops_proto::{Collection, environment_of};
use featureops_serving::alarms::raise_alarm;
use featureops_serving::host::Host;
use featureops_state::State;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::observe::doctor;
use crate::services::flag::named_flag;

/// Audit records read in one go.
const AUDIT_READ_MAX: usize = 256;
/// Most freeze windows of an environment.
const FREEZES_MAX: usize = 64;

/// The service.
pub struct Administration(pub Arc<Host>);

/// The environment of `environments/{environment}/oversight`, or of `environments/{environment}`.
fn oversight_of<'a>(text: &'a str, field: &str) -> Result<&'a str, Status> {
    environment_of(text.strip_suffix("/oversight").unwrap_or(text))
        .map_err(refusal::bad_name(field))
}

pub(super) fn check_level(level: i32, field: &str) -> Result<(), Status> {
    AutonomyLevel::try_from(level).map(|_| ()).map_err(|_| {
        refusal::invalid(
            field,
            level,
            "is not an autonomy level; send A0_OFF to A5_AUTOPILOT",
        )
    })
}

fn check_levels(levels: Option<&AutonomyLevels>, field: &str) -> Result<(), Status> {
    let Some(levels) = levels else { return Ok(()) };
    check_level(levels.growth, &format!("{field}.growth"))?;
    check_level(levels.protection, &format!("{field}.protection"))
}

#[tonic::async_trait]
impl AdministrationService for Administration {
    async fn trip_flag(&self, request: Request<TripFlagRequest>) -> Reply<Flag> {
        let (from, request) = sent(request);
        name(&request.name, Collection::Flags, "name")?;
        let reason = text(&request.reason, "reason")?;
        let command = entry::Command::TripFlag(log::TripFlag {
            name: request.name,
            reason,
            ..Default::default()
        });
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        let flag = self.0.write(write, named_flag).await?;
        Ok(Response::new(self.0.replica.read(|state| {
            super::flag::with_dependents(state, from.grant.as_deref(), flag)
        })))
    }

    async fn get_trip_reach(&self, request: Request<GetTripReachRequest>) -> Reply<TripReach> {
        super::reach::of_trip(&self.0, &request.get_ref().name)
            .await
            .map(Response::new)
    }

    async fn resume_flag(&self, request: Request<ResumeFlagRequest>) -> Reply<Flag> {
        let (from, request) = sent(request);
        name(&request.name, Collection::Flags, "name")?;
        let reason = text(&request.reason, "reason")?;
        let command = entry::Command::ResumeFlag(log::ResumeFlag {
            name: request.name,
            reason,
        });
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |state, done| {
                Some(super::flag::with_dependents(
                    state,
                    from.grant.as_deref(),
                    named_flag(state, done)?,
                ))
            })
            .await
            .map(Response::new)
    }

    async fn raise_alarm(&self, request: Request<RaiseAlarmRequest>) -> Reply<RaiseAlarmResponse> {
        let (from, request) = sent(request);
        raise_alarm(&self.0, &from, request)
            .await
            .map(Response::new)
    }

    async fn get_oversight(&self, request: Request<GetOversightRequest>) -> Reply<Oversight> {
        let request = request.into_inner();
        let environment = oversight_of(&request.name, "name")?;
        Ok(Response::new(
            self.0.replica.read(|state| state.oversight(environment)),
        ))
    }

    async fn set_oversight(&self, request: Request<SetOversightRequest>) -> Reply<Oversight> {
        let (from, request) = sent(request);
        let oversight = required(request.oversight, "oversight")?;
        let environment = oversight_of(&oversight.name, "oversight.name")?.to_owned();
        super::check_environment_exists(&self.0, from.grant.as_ref(), &environment)?;
        check_levels(oversight.limits.as_ref(), "oversight.limits")?;
        for (class, level) in &oversight.action_limits {
            check_level(
                *level,
                &format!("oversight.action_limits['{}']", refusal::clip(class)),
            )?;
        }

        if oversight.freezes.len() > FREEZES_MAX {
            let count = oversight.freezes.len();
            let hint = format!("freeze windows; keep at most {FREEZES_MAX}");
            return Err(refusal::invalid("oversight.freezes", count, hint));
        }

        let oversight = Oversight {
            name: names::oversight(&environment),
            etag: String::new(),
            ..oversight
        };

        let command = entry::Command::SetOversight(log::SetOversight {
            oversight: Some(oversight),
            etag: request.etag,
        });

        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |state, _| Some(state.oversight(&environment)))
            .await
            .map(Response::new)
    }

    async fn get_budgets(&self, _: Request<GetBudgetsRequest>) -> Reply<BudgetsStatus> {
        Ok(Response::new(
            self.0.replica.read(featureops_state::State::budgets_status),
        ))
    }

    async fn set_budgets(&self, request: Request<SetBudgetsRequest>) -> Reply<BudgetsStatus> {
        let (from, request) = sent(request);
        let budgets = required(request.budgets, "budgets")?;
        let command = entry::Command::SetBudgets(log::SetBudgets {
            budgets: Some(budgets),
            thin: request.thin,
            etag: request.etag,
        });

        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        let answer = |state: &State, done: &Done| {
            let thinned = done.thinned.iter().map(|one| ThinnedExperiment {
                name: one.name.clone(),
                units: one.units,
                kept: f64::from(one.kept_parts) / 256.0,
            });

            let thinned = thinned.collect();
            let thinned_count = done.thinned_count;
            Some(BudgetsStatus {
                thinned,
                thinned_count,
                ..state.budgets_status()
            })
        };

        self.0.write(write, answer).await.map(Response::new)
    }

    async fn set_flag_autonomy(&self, request: Request<SetFlagAutonomyRequest>) -> Reply<Flag> {
        let (from, request) = sent(request);
        name(&request.name, Collection::Flags, "name")?;
        let autonomy = required(request.autonomy, "autonomy")?;
        check_levels(Some(&autonomy), "autonomy")?;
        let command = entry::Command::SetFlagAutonomy(log::SetFlagAutonomy {
            name: request.name,
            autonomy: Some(autonomy),
        });
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0.write(write, named_flag).await.map(Response::new)
    }

    async fn list_audit(&self, request: Request<ListAuditRequest>) -> Reply<ListAuditResponse> {
        let (_, extensions, request) = request.into_parts();
        super::audit_search::list(&self.0, granted(&extensions), request).await
    }

    type TailAuditStream = Streamed<AuditRecord>;

    async fn tail_audit(&self, request: Request<TailAuditRequest>) -> Reply<Self::TailAuditStream> {
        let host = Arc::clone(&self.0);
        let last = host.replica.read(super::overview::revision);
        let mut next = match request.into_inner().from {
            0 => last.saturating_add(1),
            from if from > last.saturating_add(1) => return Err(beyond_the_log(from, last)),
            from => from,
        };

        let (sender, receiver) = mpsc::channel(TAIL_QUEUE_MAX);

        // The published position moves with every applied effect, so it also signals new records.
        let mut positions = host.publisher.positions();
        tokio::spawn(async move {
            loop {
                positions.mark_unchanged();
                let records = host
                    .replica
                    .read(|state| state.audit_from(next, AUDIT_READ_MAX));
                let full = records.len() >= AUDIT_READ_MAX;
                for record in records {
                    next = record.number.saturating_add(1);

                    // A slow reader blocks only this task.
                    if sender.send(Ok(record)).await.is_err() {
                        return;
                    }
                }

                if full {
                    continue;
                }
                tokio::select! {
                    () = sender.closed() => return,
                    changed = positions.changed() => if changed.is_err() { return },
                }
            }
        });

        Ok(Response::new(until_drain(
            &self.0,
            ReceiverStream::new(receiver),
            None,
        )))
    }

    async fn verify_audit(
        &self,
        _request: Request<VerifyAuditRequest>,
    ) -> Reply<VerifyAuditResponse> {
        // On a copy: hashing 100,000 records would hold apply for as long.
        let replica = self.0.replica.clone();
        self.0
            .beside(move || replica.copy().verify_audit())
            .await
            .map(Response::new)
    }

    async fn get_node_health(&self, request: Request<GetNodeHealthRequest>) -> Reply<NodeHealth> {
        let (_, extensions, asked) = request.into_parts();
        let mut health = match asked.all_members {
            true => doctor::whole_cluster::of_all_nodes(&self.0, asked.check_model).await,
            false => doctor::whole_cluster::of_this_node(&self.0, asked.check_model).await,
        };
        if super::sight::Sight::of(&extensions).is_limited() {
            doctor::hide_flags(&mut health);
        }
        Ok(Response::new(health))
    }
}

/// Waiting for such a number would skip the records before it.
fn beyond_the_log(from: u64, last: u64) -> tonic::Status {
    let hint = format!(
        "is beyond the audit log, which ends with record {last}; if the cluster was restored, start from the number \
         that 'featureops audit list --by restore' shows"
    );
    featureops_core::refusal::invalid("from", from, hint)
}
