//! Creates, reads, lists and cancels schedules. `schedules.rs` executes them.

use std::sync::Arc;

use featureops_api::rpc::schedule_service_server::ScheduleService;
use featureops_core::access::caller;
use featureops_core::access::grant::granted;
use featureops_core::definition::flag as definition;
use featureops_core::names::check_flag_filter;
use featureops_core::page::Page;
use featureops_core::plan::{self, Current};
use featureops_core::request::{Reply, name, required};
use featureops_core::sent::{Sent, sent};
use featureops_core::targeting::timeline::{LACKS_RIGHTS, Timeline};
use featureops_core::{Write, refusal};
use featureops_proto::log::{self, Refusal, entry, reply};
use featureops_proto::v1::schedule::{Action, State as Phase};
use featureops_proto::v1::{
    CancelScheduleRequest, CreateScheduleRequest, Flag, GetScheduleRequest, ListSchedulesRequest,
    ListSchedulesResponse, Principal, Schedule,
};
use featureops_proto::{Collection, ErrorCode, Name, id_of, unix_ms};
use featureops_serving::host::Host;
use featureops_state::State;
use prost::Message as _;
use tonic::{Request, Response, Status};

use crate::changes::timeline::{BEFORE_STEPS, add_waits, describe, waits};
use crate::services::sight::Sight;
use crate::services::{get, written};

/// The service.
pub struct Schedules(pub Arc<Host>);

/// Says of each pending schedule that it will fail for lack of rights, or else why it waits.
fn add_reasons(schedules: &mut [Schedule], state: &State, environment: &str, sight: Sight<'_>) {
    let pending = schedules
        .iter()
        .filter(|schedule| schedule.state() == Phase::Pending);
    let mut waits = waits(
        state,
        environment,
        pending.map(|schedule| schedule.flag.as_str()),
        sight,
    );

    for schedule in schedules {
        if state.schedule_lacks_rights(&schedule.name) {
            schedule.reason = format!("it will fail, because {LACKS_RIGHTS}");
        } else if let Some(wait) = waits.remove(&schedule.name) {
            schedule.reason = wait;
        }
    }
}

#[tonic::async_trait]
impl ScheduleService for Schedules {
    async fn create_schedule(&self, request: Request<CreateScheduleRequest>) -> Reply<Schedule> {
        let (from, mut request) = sent(request);
        self.0
            .replica
            .read(|state| crate::changes::merges::complete_schedule(state, &mut request));

        let mut schedule = required(request.schedule, "schedule")?;
        let environment = name(&schedule.name, Collection::Schedules, "schedule.name")?
            .environment
            .to_owned();
        if featureops_state::changes::is_end(&schedule.name) {
            return Err(refusal::invalid(
                "schedule.name",
                &schedule.name,
                "is kept for the end of a change; choose another id",
            ));
        }

        let flag = self.writable(&from, &schedule).await?;
        if let Some(who) = from.grant.as_ref().and_then(|grant| grant.principal()) {
            self.0.replica.read(|state| {
                crate::changes::check_rights_last(
                    state,
                    who,
                    schedule.time.as_ref(),
                    "schedule.time",
                )
            })?;
        }

        if let Some(Action::Change(change)) = &mut schedule.action {
            let written = change.flag.take().unwrap_or_default();
            change.flag = Some(Flag {
                name: flag,
                ..definition(written)
            });

            let is_of_plan = featureops_text::format::key_of(&schedule.name)
                .starts_with(featureops_automation::tasks::precondition::SCHEDULE_PREFIX);
            schedule.intent.take_if(|_| !is_of_plan);
            change.base = match change.base.take() {
                Some(base) if !base.name.is_empty() => Some(Flag {
                    flag_version: base.flag_version,
                    ..definition(base)
                }),
                // A plan's stages and ends write only the rules that they are about.
                Some(base) if is_of_plan => Some(Flag {
                    rules: base.rules,
                    ..Flag::default()
                }),
                _ => None,
            };

            if !is_of_plan {
                let author = self.0.principal(&from)?;
                self.0.replica.read(|state| {
                    crate::changes::merges::add_base(state, &environment, &author, &mut schedule);
                });
            }
        }

        let command = entry::Command::CreateSchedule(log::CreateSchedule {
            schedule: Some(schedule),
        });
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, written(Collection::Schedules, State::schedule))
            .await
            .map(Response::new)
    }

    async fn get_schedule(&self, request: Request<GetScheduleRequest>) -> Reply<Schedule> {
        let sight = Sight::of(request.extensions());
        let mut found = get(
            &self.0,
            &request.get_ref().name,
            Collection::Schedules,
            State::schedule,
        )?;
        self.0
            .replica
            .read(|state| sight.schedule(state, found.get_mut()));
        Ok(found)
    }

    async fn list_schedules(
        &self,
        request: Request<ListSchedulesRequest>,
    ) -> Reply<ListSchedulesResponse> {
        let (_, extensions, request) = request.into_parts();
        let environment = super::parent(&request.parent)?;
        check_flag_filter(&self.0, granted(&extensions), environment, &request.flag);
        let shown = if request.show_finished {
            "finished"
        } else {
            "pending"
        };

        let scope = ["schedules", environment, &request.flag, shown];
        let page = Page::of(request.page_size, &request.page_token, &scope)?;
        let read = |after: &str, limit| {
            let flag = &request.flag;
            let finished = request.show_finished;
            self.0
                .replica
                .read(|state| state.schedules(environment, after, limit, flag, finished))
        };

        let (mut schedules, next_page_token) = page.read_where(
            read,
            |schedule| id_of(&schedule.name, Collection::Schedules).to_owned(),
            |schedule| super::sees(&extensions, &schedule.flag),
        );
        let sight = Sight::of(&extensions);
        self.0.replica.read(|state| {
            add_reasons(&mut schedules, state, environment, sight);
            for schedule in &mut schedules {
                sight.schedule(state, schedule);
            }
        });

        let mut timeline = Vec::new();
        if !(request.flag.is_empty() || schedules.is_empty()) && request.page_token.is_empty() {
            let steps = self
                .0
                .replica
                .read(|state| Timeline::of(state, environment, &request.flag))
                .into_iter()
                .flatten();

            let now_ms = self.0.log_time_ms();
            timeline = self
                .0
                .beside(move || describe(&Vec::from_iter(steps), BEFORE_STEPS, now_ms))
                .await?;
            self.0
                .replica
                .read(|state| add_waits(&mut timeline, state, environment, sight));
        }

        Ok(Response::new(ListSchedulesResponse {
            schedules,
            next_page_token,
            timeline,
        }))
    }

    async fn cancel_schedule(&self, request: Request<CancelScheduleRequest>) -> Reply<Schedule> {
        let (from, request) = sent(request);
        name(&request.name, Collection::Schedules, "name")?;
        let command = entry::Command::CancelSchedule(log::CancelSchedule {
            name: request.name,
            etag: request.etag,
        });
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, written(Collection::Schedules, State::schedule))
            .await
            .map(Response::new)
    }
}

impl Schedules {
    /// Rejects a change that could not be written, and returns the flag's name.
    async fn writable(&self, from: &Sent, schedule: &Schedule) -> Result<String, Status> {
        let parsed = name(&schedule.name, Collection::Schedules, "schedule.name")?;
        let flag = Name::format(parsed.environment, Collection::Flags, &schedule.flag);
        let named = name(&flag, Collection::Flags, "schedule.flag")?;
        let Some(Action::Change(change)) = &schedule.action else {
            return Ok(flag);
        };
        if let Some(given) = change
            .flag
            .as_ref()
            .filter(|given| !given.name.is_empty() && given.name != flag)
        {
            let message = format!("is not {flag}, the flag of the schedule; leave it out");
            return Err(refusal::invalid(
                "schedule.change.flag.name",
                &given.name,
                message,
            ));
        }

        // The state machine rejects a schedule for a missing flag.
        if self
            .0
            .replica
            .read(|state| state.flag(named.environment, named.id))
            .is_none()
        {
            return Ok(flag);
        }

        let author = self.0.principal(from)?;
        let replica = self.0.replica.clone();
        let schedule = schedule.clone();
        let environment = named.environment.to_owned();
        let rehearsed = move || rehearse(replica.copy(), &author, &schedule, &environment);
        self.0.beside(rehearsed).await?.map(|()| flag)
    }
}

/// Dry-runs the change on the current flag, after its earlier schedules. Experiments, trips and permissions
/// may change by then, so only invalid content is rejected.
fn rehearse(
    mut state: State,
    author: &Principal,
    schedule: &Schedule,
    environment: &str,
) -> Result<(), Status> {
    let place = |schedule: &Schedule| {
        (
            schedule.time.as_ref().map_or(0, unix_ms),
            schedule.name.clone(),
        )
    };

    let mut earlier = state.schedules(environment, "", usize::MAX, &schedule.flag, false);
    earlier.retain(|other| place(other) < place(schedule));
    earlier.sort_by_key(place);
    for other in &earlier {
        // A schedule that fails leaves the flag unchanged.
        let _ = write(
            &mut state,
            &other.author.clone().unwrap_or_default(),
            other,
            environment,
        );
    }

    // A stage may build on one that is created in the same change.
    let mut whole = schedule.clone();
    if let Some(Action::Change(change)) = &mut whole.action {
        change.base = None;
    }
    write(&mut state, author, &whole, environment)
}

fn write(
    state: &mut State,
    author: &Principal,
    schedule: &Schedule,
    environment: &str,
) -> Result<(), Status> {
    let Some(Action::Change(change)) = &schedule.action else {
        return Ok(());
    };
    let current = Current::of(state, environment, &schedule.flag);
    let flag = plan::scheduled(change, &current)?.prevailing()?.write;
    featureops_evaluation::check(&flag, &current.environment)
        .and_then(|()| featureops_evaluation::internal::check_nesting(&flag, current.flag.as_ref()))
        .map_err(refusal::uncompiled("schedule.change.flag"))?;
    let entry = caller::entry(
        author.clone(),
        entry::Command::SetFlag(log::SetFlag {
            flag: Some(flag),
            etag: String::new(),
        }),
    );

    let position = state.position().saturating_add(1);
    let reply = state.apply(position, &entry.encode_to_vec(), &mut Vec::new());
    match reply.map(|reply| reply.result) {
        Ok(Some(reply::Result::Refusal(refused)))
            if refused.code == ErrorCode::InvalidArgument.as_str() =>
        {
            let field = format!("schedule.change.{}", refused.field);
            Err(refusal::refused(&Refusal { field, ..refused }))
        }
        Ok(_) => Ok(()),
        Err(violation) => Err(Status::internal(format!(
            "the change would stop the state machine: {}",
            violation.detail
        ))),
    }
}
