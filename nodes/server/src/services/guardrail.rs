//! Sets, reads and removes the guardrails of flags, of experiments, and the defaults of environments.

use std::sync::Arc;

use featureops_api::rpc::guardrail_service_server::GuardrailService;
use featureops_automation::guard::{defaults, health, status};
use featureops_automation::webhooks::template;
use featureops_core::access::grant::{check, granted};
use featureops_core::definition::guard as definition;
use featureops_core::page::Page;
use featureops_core::replication::freshness;
use featureops_core::request::{Reply, required};
use featureops_core::sent::sent;
use featureops_core::{Write, offload, refusal, request};
use featureops_proto::log::entry::Command;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{
    DeleteGuardRequest, DeleteGuardResponse, ExperimentGuard, GetGuardRequest,
    GetGuardSettingsRequest, Guard, GuardRule, GuardSettings, ListGuardsRequest,
    ListGuardsResponse, SetExperimentGuardRequest, SetGuardRequest, SetGuardSettingsRequest,
};
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::guards::settings;
use featureops_state::store::{ABSENT, delete_record, parse_record_name, put_record};
use prost::Message as _;
use tonic::{Request, Response, Status};

use crate::services::webhook::{HIDDEN, check_url, origin};

/// The service.
pub struct Guardrails(pub Arc<Host>);

fn parse(name: &str) -> Result<(&str, &str), Status> {
    parse_record_name::<Guard>(name).map_err(|error| refusal::refused(&error))
}

/// The command that a request stands for.
///
/// # Errors
/// The guard is missing or its name is malformed.
pub fn set_command(request: &SetGuardRequest) -> Result<Command, Status> {
    let guard = definition(required(request.guard.clone(), "guard")?);
    let (environment, flag) = parse(&guard.name)?;
    Ok(put_record(environment, flag, &guard, &request.etag))
}

/// The rules with the source and direction that they have now.
pub(crate) fn pinned(state: &State, environment: &str, rules: Vec<GuardRule>) -> Vec<GuardRule> {
    state
        .pinned_guard(
            environment,
            "",
            Guard {
                rules,
                ..Guard::default()
            },
        )
        .rules
}

/// Without secrets.
fn shown_settings(state: &State, environment: &str) -> GuardSettings {
    let mut settings = state.guard_settings(environment);
    if let Some(server) = &mut settings.prometheus {
        server.url = origin(&server.url);
        server
            .headers
            .values_mut()
            .for_each(|secret| HIDDEN.clone_into(secret));
    }
    GuardSettings {
        effective_rules: defaults::effective(state, environment),
        ..settings
    }
}

#[tonic::async_trait]
impl GuardrailService for Guardrails {
    async fn get_guard_settings(
        &self,
        request: Request<GetGuardSettingsRequest>,
    ) -> Reply<GuardSettings> {
        let GetGuardSettingsRequest { parent, experiment } = request.get_ref();
        let environment = super::parent(parent)?;
        let replica = &self.0.replica;
        if let Some(named) = replica.read(|state| state.experiment(environment, experiment)) {
            check(granted(request.extensions()), environment, &named.flag)?;
        }

        Ok(Response::new(replica.read(|state| GuardSettings {
            experiment_rules: state.experiment_rules(environment, experiment),
            ..shown_settings(state, environment)
        })))
    }

    async fn set_guard_settings(
        &self,
        request: Request<SetGuardSettingsRequest>,
    ) -> Reply<GuardSettings> {
        let (from, request) = sent(request);
        let environment = super::parent(&request.parent)?;
        let given = required(request.settings, "settings")?;
        Box::pin(freshness::publish(&self.0)).await.ok();
        let stored = self
            .0
            .replica
            .read(|state| state.stored::<GuardSettings>(environment, settings::ID));

        let (mut value, etag) = stored.map_or_else(
            || (GuardSettings::default(), ABSENT.to_owned()),
            |stored_settings| (stored_settings.value, stored_settings.etag),
        );

        if let Some(server) = given.prometheus {
            if from
                .grant
                .as_ref()
                .is_some_and(|grant| !grant.roles().contains(&Role::Admin))
            {
                return Err(refusal::permission_denied(
                    "ROLE_MISSING",
                    "naming a Prometheus server takes the role admin".to_owned(),
                ));
            }

            if !server.url.is_empty() {
                check_url(&server.url)?;
                template::check_headers(&server.headers)
                    .map_err(|error| refusal::invalid("headers", "", error))?;
            }

            value.prometheus = Some(server).filter(|server| !server.url.is_empty());
        }

        if given.on_harm != 0 {
            let known = featureops_proto::v1::OnHarm::try_from(given.on_harm);
            value.on_harm = known
                .map_err(|_| {
                    refusal::invalid("settings.on_harm", given.on_harm, "use TRIP or UNDO")
                })?
                .into();
        }

        if let Some(stages) = given.default_stages {
            value.default_stages = Some(stages).filter(|all| !all.stages.is_empty());
        }

        if let Some(mut defaults) = given.defaults {
            defaults.rules = self
                .0
                .replica
                .read(|state| pinned(state, environment, defaults.rules));

            value.defaults = Some(defaults).filter(|defaults| !defaults.rules.is_empty());
        }

        let command = put_record(environment, settings::ID, &value, &etag);
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |state, _| Some(shown_settings(state, environment)))
            .await
            .map(Response::new)
    }

    async fn set_experiment_guard(
        &self,
        request: Request<SetExperimentGuardRequest>,
    ) -> Reply<ExperimentGuard> {
        let (from, request) = sent(request);
        let mut guard = required(request.guard, "guard")?;
        let name = request::name(
            &guard.name,
            featureops_proto::Collection::Experiments,
            "guard.name",
        )?;

        guard.rules = self
            .0
            .replica
            .read(|state| pinned(state, name.environment, guard.rules));

        let command = put_record(name.environment, name.id, &guard, "");
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |_, _| Some(()))
            .await
            .map(|()| Response::new(guard))
    }

    async fn set_guard(&self, request: Request<SetGuardRequest>) -> Reply<Guard> {
        let (from, mut request) = sent(request);
        let guard = required(request.guard.take(), "guard")?;
        let name = guard.name.clone();
        let (environment, flag) = parse(&name)?;
        check(from.grant.as_ref(), environment, flag)?;

        // A metric that was just defined on another node decides the source.
        Box::pin(freshness::publish(&self.0)).await.ok();
        request.guard = Some(
            self.0
                .replica
                .read(|state| state.pinned_guard(environment, flag, guard)),
        );

        let command = set_command(&request)?;
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |state, _| status::describe(state, environment, flag))
            .await
            .map(Response::new)
    }

    async fn get_guard(&self, request: Request<GetGuardRequest>) -> Reply<Guard> {
        let (_, extensions, GetGuardRequest { name }) = request.into_parts();
        let (environment, flag) = parse(&name)?;
        check(granted(&extensions), environment, flag)?;
        let guard = self
            .0
            .replica
            .read(|state| status::describe(state, environment, flag));

        let mut guard = guard.ok_or_else(|| refusal::not_found("name", &name))?;
        let environment = environment.to_owned();
        let flag = flag.to_owned();
        let measured = offload(&self.0, move |host| {
            status::measure(
                host,
                &environment,
                &flag,
                guard.status.get_or_insert_default(),
            );

            Ok(guard)
        });

        measured.await.map(Response::new)
    }

    async fn list_guards(&self, request: Request<ListGuardsRequest>) -> Reply<ListGuardsResponse> {
        let (_, extensions, request) = request.into_parts();
        let environment = super::parent(&request.parent)?;
        let page = Page::of(
            request.page_size,
            &request.page_token,
            &["guards", environment],
        )?;

        let flags = self
            .0
            .replica
            .read(State::guarded_flags)
            .into_iter()
            .filter(|(flag_environment, flag)| {
                flag_environment == environment
                    && *flag > page.after
                    && granted(&extensions).is_none_or(|grant| grant.covers_flag(flag))
            });

        let dropped = self
            .0
            .replica
            .read(|state| health::dropped_telemetry(state, environment));

        let guards = flags.filter_map(|(_, flag)| {
            let mut guard = self
                .0
                .replica
                .read(|state| status::describe(state, environment, &flag))?;

            guard.status.as_mut()?.notes.extend(
                dropped
                    .iter()
                    .map(|dropped| format!("In this environment, {dropped}.")),
            );

            Some((guard, flag))
        });

        let (guards, next_page_token) = page.cut_by(
            guards,
            |(_, flag)| flag.clone(),
            |(guard, _)| guard.encoded_len(),
        );

        Ok(Response::new(ListGuardsResponse {
            guards: guards.into_iter().map(|(guard, _)| guard).collect(),
            next_page_token,
        }))
    }

    async fn delete_guard(
        &self,
        request: Request<DeleteGuardRequest>,
    ) -> Reply<DeleteGuardResponse> {
        let (from, request) = sent(request);
        let (environment, flag) = parse(&request.name)?;
        check(from.grant.as_ref(), environment, flag)?;
        let command = delete_record::<Guard>(environment, flag, &request.etag);
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |_, _| Some(DeleteGuardResponse {}))
            .await
            .map(Response::new)
    }
}
