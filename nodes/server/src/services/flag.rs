//! Flags: read, listed, written, archived, reverted.

use std::sync::Arc;

use featureops_api::rpc::flag_service_server::FlagService;
use featureops_core::access::grant::{Grant, granted};
use featureops_core::page::Page;
use featureops_core::plan::{Current, Source, Wanted, checked_write, named_paths};
use featureops_core::refusal::Hinted as _;
use featureops_core::request::{Reply, name, required};
use featureops_core::sent::{Sent, sent};
use featureops_core::{Write, refusal};
use featureops_proto::log::{self, CompiledAgainst, Done, entry};
use featureops_proto::v1::{
    ArchiveFlagRequest, Environment, Flag, GetFlagRequest, ListFlagVersionsRequest,
    ListFlagVersionsResponse, ListFlagsRequest, ListFlagsResponse, RevertFlagRequest,
    SetFlagRequest,
};
use featureops_proto::{Collection, Name, id_of};
use featureops_serving::host::Host;
use featureops_state::State;
use tonic::{Request, Response, Status};

use crate::changes::merges::{OnConflict, merge_flag};
use crate::services::compiled::{compiled_against, settled};

const MAX_DEPENDENTS: usize = 200;

/// The service.
pub struct Flags(pub Arc<Host>);

/// The flag a reply names, as State has it.
pub fn named_flag(state: &State, done: &Done) -> Option<Flag> {
    let name = Name::parse(&done.name, Collection::Flags).ok()?;
    state.flag(name.environment, name.id)
}

/// Adds the dependent flags that the caller may see, and the edits of files that wait.
pub fn with_dependents(state: &State, grant: Option<&Grant>, flag: Flag) -> Flag {
    let prefix = grant.map_or("", Grant::flag_prefix);
    let all = Name::parse(&flag.name, Collection::Flags)
        .map(|name| state.resting_on(name.environment, name.id));
    let visible = all
        .into_iter()
        .flatten()
        .filter(|key| key.starts_with(prefix));
    let waiting = Name::parse(&flag.name, Collection::Flags)
        .ok()
        .and_then(|name| {
            crate::changes::file::waiting_edits(state, name.environment).remove(name.id)
        });
    Flag {
        waiting_edits: waiting.unwrap_or_default(),
        dependent_flags: visible.take(MAX_DEPENDENTS).collect(),
        ..flag
    }
}

#[tonic::async_trait]
impl FlagService for Flags {
    async fn get_flag(&self, request: Request<GetFlagRequest>) -> Reply<Flag> {
        let (_, extensions, request) = request.into_parts();
        let name = name(&request.name, Collection::Flags, "name")?;
        let flag = self.0.replica.read(|state| {
            let flag = with_dependents(
                state,
                granted(&extensions).map(Arc::as_ref),
                state.flag(name.environment, name.id)?,
            );
            Some(if flag.imported {
                warned(flag, &state.environment(name.environment))
            } else {
                flag
            })
        });
        flag.map(Response::new)
            .ok_or_else(|| refusal::not_found("name", &request.name))
    }

    async fn list_flags(&self, request: Request<ListFlagsRequest>) -> Reply<ListFlagsResponse> {
        let (_, extensions, request) = request.into_parts();
        let environment = super::parent(&request.parent)?;
        let shown = if request.show_archived {
            "archived"
        } else {
            "live"
        };

        let page = Page::of(
            request.page_size,
            &request.page_token,
            &["flags", environment, shown],
        )?;

        let read = |after: &str, limit| {
            self.0
                .replica
                .read(|state| state.flags(environment, after, limit, request.show_archived))
        };

        let (mut flags, next_page_token) = page.read_where(
            read,
            |flag| id_of(&flag.name, Collection::Flags).to_owned(),
            |flag| super::sees(&extensions, &flag.name),
        );
        if flags.iter().any(|flag| flag.imported) {
            let shared = self.0.replica.read(|state| state.environment(environment));
            flags = flags
                .into_iter()
                .map(|flag| warned(flag, &shared))
                .collect();
        }

        Ok(Response::new(ListFlagsResponse {
            flags,
            next_page_token,
        }))
    }

    async fn set_flag(&self, request: Request<SetFlagRequest>) -> Reply<Flag> {
        let (from, request) = sent(request);
        settled(|| self.set(&from, request.clone())).await
    }

    async fn archive_flag(&self, request: Request<ArchiveFlagRequest>) -> Reply<Flag> {
        let (from, request) = sent(request);
        name(&request.name, Collection::Flags, "name")?;
        let command = entry::Command::ArchiveFlag(log::ArchiveFlag {
            name: request.name,
            etag: request.etag,
        });
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0.write(write, named_flag).await.map(Response::new)
    }

    async fn revert_flag(&self, request: Request<RevertFlagRequest>) -> Reply<Flag> {
        let (from, request) = sent(request);
        name(&request.name, Collection::Flags, "name")?;
        if request.to_version == 0 {
            return Err(refusal::invalid("to_version", 0, "is not a version")
                .hint("see 'featureops flag history'"));
        }
        settled(|| self.revert(&from, request.clone())).await
    }

    async fn list_flag_versions(
        &self,
        request: Request<ListFlagVersionsRequest>,
    ) -> Reply<ListFlagVersionsResponse> {
        let request = request.into_inner();
        let name = name(&request.name, Collection::Flags, "name")?;
        let page = Page::of(
            request.page_size,
            &request.page_token,
            &["versions", &request.name],
        )?;

        let before = page.before()?;

        // Decode outside the lock, because a version may be large and reading State blocks apply.
        let stored = self
            .0
            .replica
            .read(|state| state.flag_history(name.environment, name.id));

        let Some(stored) = stored else {
            return Err(refusal::not_found("name", &request.name));
        };
        let versions = stored
            .newest_first()
            .filter(|version| before == 0 || version.flag_version < before);
        let (versions, next_page_token) =
            page.cut(versions, |version| version.flag_version.to_string());
        Ok(Response::new(ListFlagVersionsResponse {
            versions,
            next_page_token,
        }))
    }
}

/// What a request writes to the `current` flag.
pub(crate) fn set_command(
    mut request: SetFlagRequest,
    current: &Current,
) -> Result<log::SetFlag, Status> {
    merge_flag(current, &mut request, OnConflict::Refuse)?;
    let wanted = Wanted {
        flag: required(request.flag.as_ref(), "flag")?,
        paths: named_paths(request.update_mask.as_ref()),
        source: Source::Written,
    };
    let flag = checked_write(wanted, current)?;

    // A partial write depends on the fields that it omits, so it applies only to the version it was merged with.
    let etag = match &current.flag {
        Some(held) if wanted.paths.is_some() && request.etag.is_empty() => held.etag.clone(),
        _ => request.etag,
    };
    Ok(log::SetFlag {
        flag: Some(flag),
        etag,
    })
}

impl Flags {
    async fn set(&self, from: &Sent, mut request: SetFlagRequest) -> Result<Flag, Status> {
        let request_id = std::mem::take(&mut request.request_id);
        let validate_only = request.validate_only;
        let (command, against) = self.planned(request)?;
        let write = Write::new(from, &request_id, validate_only, command);
        self.0
            .write_compiled(write, Some(against), named_flag)
            .await
    }

    /// The command of a write, and what it was compiled against.
    fn planned(
        &self,
        request: SetFlagRequest,
    ) -> Result<(entry::Command, CompiledAgainst), Status> {
        let flag = required(request.flag.as_ref(), "flag")?;
        let name = name(&flag.name, Collection::Flags, "flag.name")?;
        let current = self
            .0
            .replica
            .read(|state| Current::for_write(state, name.environment, name.id, flag));

        let command = entry::Command::SetFlag(set_command(request, &current)?);
        Ok((command, compiled_against(&current.environment)))
    }

    async fn revert(&self, from: &Sent, request: RevertFlagRequest) -> Result<Flag, Status> {
        let against = self.compiles_still(&request.name, request.to_version)?;
        let command = entry::Command::RevertFlag(log::RevertFlag {
            name: request.name,
            to_version: request.to_version,
            etag: request.etag,
        });
        let write = Write::new(from, &request.request_id, request.validate_only, command);
        self.0
            .write_compiled(write, Some(against), named_flag)
            .await
    }

    /// Refuses to restore a native definition that no longer compiles, for example because a shared rule is
    /// gone. The state machine makes all other checks.
    fn compiles_still(&self, flag: &str, to_version: u64) -> Result<CompiledAgainst, Status> {
        let name = name(flag, Collection::Flags, "name")?;
        let (history, environment) = self.0.replica.read(|state| {
            (
                state.flag_history(name.environment, name.id),
                state.environment(name.environment),
            )
        });

        let definition = history.and_then(|history| {
            let mut until = history
                .newest_first()
                .skip_while(|version| version.flag_version > to_version);
            until.find_map(|version| version.definition)
        });

        let against = compiled_against(&environment);
        let Some(definition) = definition.filter(|definition| !definition.imported) else {
            return Ok(against);
        };
        featureops_evaluation::check(&definition, &environment).map_err(|error| {
            let hint = format!(
                "of version {to_version} no longer compiles: {}",
                error.message
            );

            refusal::invalid(&format!("flag.{}", error.path), &error.value, hint)
        })?;

        Ok(against)
    }
}

/// Adds warnings about an imported flag's invalid parts.
fn warned(flag: Flag, environment: &Environment) -> Flag {
    if !flag.imported {
        return flag;
    }
    let warnings = featureops_evaluation::warnings(&flag, environment);
    let warnings = warnings
        .into_iter()
        .map(|(path, message)| format!("{path}: {message}"))
        .collect();
    Flag { warnings, ..flag }
}
