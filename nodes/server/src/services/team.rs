//! The team service. The state machine holds its rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use featureops_api::rpc::team_service_server::TeamService;
use featureops_core::access::grant::Grant;
use featureops_core::access::{check_roles, rules};
use featureops_core::request::{Reply, required};
use featureops_core::sent::sent;
use featureops_core::{Write, refusal};
use featureops_proto::internal::person::stored_id;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{AssignTeam, Done};
use featureops_proto::v1::{self, Principal, Team};
use featureops_serving::host::Host;
use featureops_serving::transport::scope;
use featureops_state::State;
use featureops_state::store::{
    CLUSTER, Stored, delete_record, parse_record_name, put_record, record_name,
};
use featureops_state::teams::GROUP;
use tonic::{Request, Response, Status};

use super::sight::Sight;

const ASSIGN_PATH: &str = "/featureops.v1.TeamService/AssignTeam";

pub(crate) struct Teams(pub Arc<Host>);

fn id_of<'a>(name: &'a str, field: &str) -> Result<&'a str, Status> {
    match parse_record_name::<Team>(name) {
        Ok((CLUSTER, id)) => Ok(id),
        _ => Err(refusal::invalid(
            field,
            name,
            "must be teams/{team}, with letters, digits and . _ - :",
        )),
    }
}

/// Lists each person once, by their address if both spellings are there. Whoever takes that name off the list removes the person.
fn without_repeats(mut team: Team) -> Team {
    let address_id = |person: &String| {
        let is_address = person.contains('@') && !person.starts_with(GROUP);
        is_address.then(|| stored_id(person))
    };

    for people in [&mut team.members, &mut team.reviewers] {
        let with_address: BTreeSet<String> = people.iter().filter_map(address_id).collect();
        let mut ids = BTreeSet::new();
        people.retain(|person| {
            let id = address_id(person).unwrap_or_else(|| person.clone());
            !with_address.contains(person) && ids.insert(id)
        });
    }
    team
}

/// With their output fields.
fn teams(state: &State, sight: Sight<'_>) -> Vec<Team> {
    let environments = state.environments();
    let mut keys = BTreeMap::<&str, BTreeSet<&str>>::new();
    for flag in environments
        .iter()
        .flat_map(|id| state.environment_flags(id))
        .filter(|record| !record.archived && !record.team.is_empty() && sight.sees(&record.flag))
    {
        keys.entry(&flag.team).or_default().insert(&flag.flag);
    }

    let shown = |Stored {
                     id, etag, value, ..
                 }: Stored<Team>| {
        let flags = keys.get(id.as_str()).map_or(0, BTreeSet::len) as u64;
        Team {
            name: record_name::<Team>(CLUSTER, &id),
            etag,
            flags,
            ..without_repeats(value)
        }
    };

    state.stored_in(CLUSTER, "").map(shown).collect()
}

/// A flag has one team in all environments. So a token that does not reach all of them only chooses the team of its own new flags.
fn check_reach(
    state: &State,
    grant: &Grant,
    who: &Principal,
    assign: &AssignTeam,
) -> Result<(), Status> {
    let has_role = rules::of(ASSIGN_PATH).map_or(Ok(()), |rule| check_roles(rule, grant));
    if has_role.is_ok() && !grant.is_scoped() {
        return Ok(());
    }

    // A retry finds the flag with its team already.
    let is_choice = |flag: &String| {
        grant.covers_flag(flag)
            && (state.may_choose_team(who, flag, &assign.team, state.log_time_ms())
                || (state.team_of(flag) == Some(assign.team.as_str())
                    && state.teams_of(who).contains(&assign.team)))
    };
    if assign.owner.is_empty() && !assign.flags.is_empty() && assign.flags.iter().all(is_choice) {
        return Ok(());
    }
    has_role.and(Err(scope::whole(grant)))
}

#[tonic::async_trait]
impl TeamService for Teams {
    async fn list_teams(
        &self,
        request: Request<v1::ListTeamsRequest>,
    ) -> Reply<v1::ListTeamsResponse> {
        let (_, extensions, _) = request.into_parts();
        super::report(&self.0, move |host| {
            Ok(v1::ListTeamsResponse {
                teams: teams(&host.replica.copy(), Sight::of(&extensions)),
            })
        })
        .await
    }

    async fn set_team(&self, request: Request<v1::SetTeamRequest>) -> Reply<Team> {
        let (
            from,
            v1::SetTeamRequest {
                team,
                etag,
                request_id,
                validate_only,
            },
        ) = sent(request);

        let team = Team {
            etag: String::new(),
            flags: 0,
            ..without_repeats(required(team, "team")?)
        };

        let command = put_record(CLUSTER, id_of(&team.name, "team.name")?, &team, &etag);
        let answer = |state: &State, done: &Done| {
            teams(state, Sight::new(from.grant.as_ref()))
                .into_iter()
                .find(|listed_team| listed_team.name == done.name)
        };

        let write = Write::new(&from, &request_id, validate_only, command);
        self.0.write(write, answer).await.map(Response::new)
    }

    async fn delete_team(
        &self,
        request: Request<v1::DeleteTeamRequest>,
    ) -> Reply<v1::DeleteTeamResponse> {
        let (
            from,
            v1::DeleteTeamRequest {
                name,
                request_id,
                validate_only,
            },
        ) = sent(request);
        let command = delete_record::<Team>(CLUSTER, id_of(&name, "name")?, "");
        let write = Write::new(&from, &request_id, validate_only, command);
        self.0
            .write(write, |_, _| Some(v1::DeleteTeamResponse {}))
            .await
            .map(Response::new)
    }

    async fn assign_team(
        &self,
        request: Request<v1::AssignTeamRequest>,
    ) -> Reply<v1::AssignTeamResponse> {
        let (
            from,
            v1::AssignTeamRequest {
                team,
                flags,
                owner,
                request_id,
                validate_only,
            },
        ) = sent(request);

        if !team.is_empty() {
            featureops_proto::check_id(&team).map_err(refusal::bad_name("team"))?;
        }
        let assign = AssignTeam { team, flags, owner };
        if let Some(grant) = &from.grant {
            let who = self.0.principal(&from)?;
            self.0
                .replica
                .read(|state| check_reach(state, grant, &who, &assign))?;
        }

        let command = Command::AssignTeam(assign);
        let answer = |_: &State, done: &Done| {
            Some(v1::AssignTeamResponse {
                changed: done.version as u32,
            })
        };

        let write = Write::new(&from, &request_id, validate_only, command);
        self.0.write(write, answer).await.map(Response::new)
    }
}
