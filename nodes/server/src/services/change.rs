//! Change requests, and whether an environment requires their approval.

use std::cmp::Reverse;
use std::sync::Arc;

use featureops_api::rpc::change_service_server::ChangeService;
use featureops_core::access::grant::{Grant, granted};
use featureops_core::names::check_flag_filter;
use featureops_core::page::Page;
use featureops_core::request::{Reply, required};
use featureops_core::sent::{Sent, sent};
use featureops_core::{Write, refusal};
use featureops_proto::internal::names;
use featureops_proto::log::entry::Command;
use featureops_proto::log::review_change::Verdict;
use featureops_proto::log::{self, ChangeRecord, Done};
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::{self, ChangePolicy, ChangeRequest, change_request};
use featureops_proto::{ErrorCode, unix_ms};
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::changes::POLICY;
use featureops_state::store::{Stored, put_record};
use tonic::{Request, Response, Status};

use crate::caller::Caller;
use crate::changes;
use crate::changes::merges::{OnConflict, merge_writes};
use crate::services::scoped;
use crate::services::sight::Sight;

const SUBMIT_PATH: &str = "/featureops.v1.ChangeService/SubmitChange";

/// The service.
pub struct Changes(pub Arc<Host>);

fn parse(name: &str) -> Result<(&str, &str), Status> {
    scoped::<ChangeRecord>(name, "must be environments/{environment}/changes/{id}")
}

fn named(state: &State, done: &Done, sight: Sight<'_>) -> Option<ChangeRequest> {
    let (environment, id) = parse(&done.name).ok()?;
    let change = with_comments(state, state.stored(environment, id)?);
    Some(shown(state, change, sight))
}

fn with_comments(state: &State, stored: Stored<ChangeRecord>) -> ChangeRequest {
    let comments = state.stored::<v1::ChangeComments>(&stored.environment, &stored.id);
    ChangeRequest {
        comments: comments
            .map(|stored_comments| stored_comments.value.comments)
            .unwrap_or_default(),
        ..state.change_view(stored)
    }
}

/// A change as a response has it: without the hashes of users, and without flags that the caller may not see.
fn shown(state: &State, mut change: ChangeRequest, sight: Sight<'_>) -> ChangeRequest {
    sight.change(state, &mut change);
    change.file.iter_mut().for_each(changes::file::hide_users);
    change
}

/// A token for some flags sees only the changes that are about those alone.
fn is_visible(grant: Option<&Arc<Grant>>, record: &ChangeRecord) -> bool {
    let flags = record
        .request
        .as_ref()
        .map_or(&[][..], |request| &request.flags);
    grant.is_none_or(|grant| {
        grant.flag_prefix().is_empty()
            || !flags.is_empty() && flags.iter().all(|flag| grant.covers_flag(flag))
    })
}

/// Makes an operation that replaces no definition apply to its resource as that is now.
fn drop_etag(operation: &mut Operation) -> Result<(), Status> {
    match operation {
        Operation::ArchiveFlag(request) => request.etag.clear(),
        Operation::UpdateSegmentUnits(_) | Operation::ImportFlags(_) => {
            return Err(refusal::coded(
                ErrorCode::WrongState,
                "uploaded files are not kept; cancel this change and upload the file again"
                    .to_owned(),
            ));
        }
        _ => {}
    }
    Ok(())
}

impl Changes {
    fn caller<T>(&self, request: &Request<T>, name: &str) -> Result<Caller, Status> {
        let parent = names::environment(parse(name)?.0);
        Caller::new(
            &self.0,
            &parent,
            request.metadata().clone(),
            request.extensions().clone(),
        )
    }

    fn stored(
        &self,
        grant: Option<&Arc<Grant>>,
        name: &str,
    ) -> Result<Stored<ChangeRecord>, Status> {
        let (environment, id) = parse(name)?;
        let stored = self
            .0
            .replica
            .read(|state| state.stored::<ChangeRecord>(environment, id));
        stored
            .filter(|stored| is_visible(grant, &stored.value))
            .ok_or_else(|| refusal::not_found("name", name))
    }

    /// A change that is sent back as it was read, as when only its time is amended, must not undo what others have edited since.
    async fn prepare(
        &self,
        caller: &Caller,
        change: ChangeRequest,
    ) -> Result<ChangeRecord, Status> {
        if change.version > 0
            && let Ok(stored) = self.stored(caller.grant(), &change.name)
        {
            return changes::refresh::prepare(caller, &stored.value, change).await;
        }
        changes::prepare(caller, change).await
    }

    async fn write(
        &self,
        from: &Sent,
        request_id: &str,
        validate_only: bool,
        command: Command,
    ) -> Reply<ChangeRequest> {
        let sight = Sight::new(from.grant.as_ref());
        let write = Write::new(from, request_id, validate_only, command);
        self.0
            .write(write, |state, done| named(state, done, sight))
            .await
            .map(Response::new)
    }

    async fn review(
        &self,
        request: Request<v1::ReviewChangeRequest>,
        verdict: Verdict,
    ) -> Reply<ChangeRequest> {
        let (
            from,
            v1::ReviewChangeRequest {
                name,
                etag,
                comment,
                request_id,
                validate_only,
            },
        ) = sent(request);

        self.stored(from.grant.as_ref(), &name)?;
        let command = Command::ReviewChange(log::ReviewChange {
            name,
            etag,
            verdict: verdict.into(),
            comment,
        });

        self.write(&from, &request_id, validate_only, command).await
    }
}

#[tonic::async_trait]
impl ChangeService for Changes {
    async fn preview_change(
        &self,
        request: Request<v1::SubmitChangeRequest>,
    ) -> Reply<ChangeRequest> {
        let mut change = required(request.get_ref().change.clone(), "change")?;
        let mut caller = self.caller(&request, &change.name)?;
        caller.is_viewer = request.get_ref().as_viewer;
        let conflicts = merge_writes(&caller, &mut change.operations, OnConflict::Name)?;
        let record = Box::pin(self.prepare(&caller, change)).await?;
        let mut previewed = record.request.unwrap_or_default();
        if let Some(review) = &mut previewed.review {
            review.conflicts = conflicts.iter().map(ToString::to_string).collect();
        }

        let sight = Sight::new(caller.grant());
        let answer = self.0.replica.read(|state| shown(state, previewed, sight));
        Ok(Response::new(answer))
    }

    async fn submit_change(
        &self,
        request: Request<v1::SubmitChangeRequest>,
    ) -> Reply<ChangeRequest> {
        let change = required(request.get_ref().change.clone(), "change")?;
        let caller = self.caller(&request, &change.name)?;
        let (from, request) = sent(request);

        // A repeated request would be compiled against what its first attempt has changed. The state machine knows its id.
        let is_repeat =
            request.etag.is_empty() && self.stored(caller.grant(), &change.name).is_ok();
        let record = if is_repeat {
            let request = Some(featureops_core::definition::change(change));
            ChangeRecord {
                request,
                ..ChangeRecord::default()
            }
        } else {
            if change
                .apply_time
                .as_ref()
                .is_some_and(|time| unix_ms(time) <= self.0.log_time_ms())
            {
                return Err(refusal::invalid(
                    "change.apply_time",
                    "",
                    "is in the past; choose a later time, or none",
                ));
            }

            let names = changes::resources(&change);
            Box::pin(self.prepare(&caller, change))
                .await
                .inspect_err(|status| {
                    let grant = caller.grant().filter(|_| !request.validate_only);
                    grant
                        .into_iter()
                        .for_each(|grant| self.0.note_refusal(grant, SUBMIT_PATH, &names, status));
                })?
        };

        let command = Command::SubmitChange(log::SubmitChange {
            record: Some(record),
            etag: request.etag,
        });

        self.write(&from, &request.request_id, request.validate_only, command)
            .await
    }

    async fn refresh_change(
        &self,
        request: Request<v1::ReviewChangeRequest>,
    ) -> Reply<ChangeRequest> {
        let caller = self.caller(&request, &request.get_ref().name)?;
        let (from, request) = sent(request);
        let stored = self.stored(caller.grant(), &request.name)?;
        let mut change = stored.value.request.clone().unwrap_or_default();
        if change.state() != change_request::State::Pending {
            return Err(refusal::coded(
                ErrorCode::WrongState,
                "only a change that waits for approval can be refreshed".to_owned(),
            ));
        }

        change
            .operations
            .iter_mut()
            .filter_map(|step| step.request.as_mut())
            .try_for_each(drop_etag)?;

        self.0
            .replica
            .read(|state| changes::refresh::check_segments_have_bases(state, &stored.value))?;
        let record = changes::refresh::prepare(&caller, &stored.value, change).await?;

        let etag = if request.etag.is_empty() {
            stored.etag
        } else {
            request.etag
        };

        let command = Command::SubmitChange(log::SubmitChange {
            record: Some(record),
            etag,
        });

        self.write(&from, &request.request_id, request.validate_only, command)
            .await
    }

    async fn get_change(&self, request: Request<v1::GetChangeRequest>) -> Reply<ChangeRequest> {
        let stored = self.stored(granted(request.extensions()), &request.get_ref().name)?;
        let caller = self.caller(&request, &request.get_ref().name)?;
        let state = stored.value.request.as_ref().map(ChangeRequest::state);
        let unknown = match state {
            Some(change_request::State::Pending) => {
                crate::consequences::review::unknown_names(&caller, &stored.value).await
            }
            _ => Default::default(),
        };
        super::report(&self.0, move |host| {
            let mut state = host.replica.copy();
            let mut change = with_comments(&state, stored.clone());
            changes::timeline::update(
                &mut change,
                &state,
                &stored.environment,
                &stored.value,
                caller.sight(),
            );
            if change.state() == change_request::State::Pending {
                crate::consequences::review::update(
                    &caller,
                    &state,
                    &stored.value,
                    unknown,
                    &mut change,
                );
            }
            if change.state() == change_request::State::Pending
                && let Some(refused) = state.change_conflict(stored.value)
            {
                refusal::refused(&refused)
                    .message()
                    .clone_into(&mut change.conflict);
            }
            Ok(shown(&state, change, Sight::new(caller.grant())))
        })
        .await
    }

    async fn list_changes(
        &self,
        request: Request<v1::ListChangesRequest>,
    ) -> Reply<v1::ListChangesResponse> {
        let (_, extensions, request) = request.into_parts();
        let environment = super::parent(&request.parent)?;
        check_flag_filter(&self.0, granted(&extensions), environment, &request.flag);
        let page = Page::of(
            request.page_size,
            &request.page_token,
            &[
                "changes",
                environment,
                &request.flag,
                request.state().as_str_name(),
            ],
        )?;

        let state = self.0.replica.copy();
        let visible = state
            .stored_in::<ChangeRecord>(environment, "")
            .filter(|stored| is_visible(granted(&extensions), &stored.value));
        let place = |change: &ChangeRequest| {
            format!(
                "{:016} {}",
                change.create_time.as_ref().map_or(0, unix_ms),
                change.name
            )
        };

        let mut changes: Vec<ChangeRequest> = visible
            .map(|stored| {
                let mut change = ChangeRequest {
                    operations: Vec::new(),
                    ..state.change_view(stored)
                };

                change.file.iter_mut().for_each(|file| file.entries.clear());
                shown(&state, change, Sight::of(&extensions))
            })
            .filter(|change| request.state == 0 || change.state == request.state)
            .filter(|change| request.flag.is_empty() || change.flags.contains(&request.flag))
            .filter(|change| page.after.is_empty() || place(change) < page.after)
            .collect();

        changes.sort_by_cached_key(|change| Reverse(place(change)));
        let (changes, next_page_token) = page.cut(changes.into_iter(), place);
        Ok(Response::new(v1::ListChangesResponse {
            changes,
            next_page_token,
            drops_oldest: !matches!(
                request.state(),
                change_request::State::Pending | change_request::State::Scheduled
            ) && state.stored_count::<ChangeRecord>()
                >= featureops_state::changes::KEPT,
        }))
    }

    async fn approve_change(
        &self,
        request: Request<v1::ReviewChangeRequest>,
    ) -> Reply<ChangeRequest> {
        self.review(request, Verdict::Approve).await
    }

    async fn reject_change(
        &self,
        request: Request<v1::ReviewChangeRequest>,
    ) -> Reply<ChangeRequest> {
        self.review(request, Verdict::Reject).await
    }

    async fn cancel_change(
        &self,
        request: Request<v1::ReviewChangeRequest>,
    ) -> Reply<ChangeRequest> {
        self.review(request, Verdict::Cancel).await
    }

    async fn comment_on_change(
        &self,
        request: Request<v1::ReviewChangeRequest>,
    ) -> Reply<ChangeRequest> {
        self.review(request, Verdict::Comment).await
    }

    async fn get_applied_file(
        &self,
        request: Request<v1::GetAppliedFileRequest>,
    ) -> Reply<v1::AppliedFile> {
        let (_, extensions, request) = request.into_parts();
        let environment = super::parent(&request.parent)?.to_owned();
        super::report(&self.0, move |host| {
            let state = host.replica.copy();
            let sight = Sight::of(&extensions);
            Ok(changes::file::recorded(
                &state,
                &environment,
                &request.id,
                sight,
            ))
        })
        .await
    }

    async fn plan_file(&self, request: Request<v1::PlanFileRequest>) -> Reply<v1::FilePlan> {
        let (metadata, extensions, request) = request.into_parts();
        let caller = Caller::new(&self.0, &request.parent, metadata, extensions)?;
        crate::files::plan(caller, request).await.map(Response::new)
    }

    async fn get_change_policy(
        &self,
        request: Request<v1::GetChangePolicyRequest>,
    ) -> Reply<ChangePolicy> {
        let environment = super::parent(&request.get_ref().parent)?;
        Ok(Response::new(ChangePolicy {
            require_approval: self
                .0
                .replica
                .read(|state| state.requires_approval(environment)),
        }))
    }

    async fn set_change_policy(
        &self,
        request: Request<v1::SetChangePolicyRequest>,
    ) -> Reply<ChangePolicy> {
        let (from, request) = sent(request);
        let environment = super::parent(&request.parent)?;
        super::check_environment_exists(&self.0, from.grant.as_ref(), environment)?;
        let policy = required(request.policy, "policy")?;
        let command = put_record(environment, POLICY, &policy, "");
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |_, _| Some(policy))
            .await
            .map(Response::new)
    }
}
