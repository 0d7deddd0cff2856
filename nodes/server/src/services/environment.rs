//! The environment service, including import and export of flag sets in flagd's format.
//!
//! An accepted native flag must keep compiling, so a change to a shared rule that would break one is
//! rejected, naming the flag. Imported flags are kept as flagd would keep them, with warnings.
mod document;
use std::collections::BTreeSet;
use std::sync::Arc;

use self::document::taken_in;
use featureops_api::rpc::environment_service_server::EnvironmentService;
use featureops_core::access::grant;
use featureops_core::access::grant::granted;
use featureops_core::definition::environment as definition;
use featureops_core::limits::{DOCUMENT_OBJECTS_MAX, EXPORT_BYTES_MAX};
use featureops_core::page::Page;
use featureops_core::publish::publisher::{READ_MAX, read_pages};
use featureops_core::refusal::Hinted as _;
use featureops_core::replication::replica::Replica;
use featureops_core::request::{Reply, required};
use featureops_core::sent::{Sent, sent};
use featureops_core::{Write, refusal};
use featureops_evaluation::CompileError;
use featureops_evaluation::flagd::{self, LeftOut};
use featureops_proto::internal::cut::Cut;
use featureops_proto::internal::names as resource_names;
use featureops_proto::log::{self, CompiledAgainst, Done, entry};
use featureops_proto::v1::{
    DeleteEnvironmentRequest, DeleteEnvironmentResponse, Environment, ExportFlagsRequest,
    ExportFlagsResponse, Flag, GetEnvironmentRequest, ImportFlagsRequest, ImportFlagsResponse,
    ImportWarning, ListEnvironmentsRequest, ListEnvironmentsResponse, PromoteFlagsRequest,
    PromoteFlagsResponse, Segment, SetEnvironmentRequest,
};
use featureops_proto::{Collection, ErrorCode, environment_of, id_of};
use featureops_serving::host::Host;
use featureops_state::{MAX_SEGMENTS, State, consequences};
use prost::Message as _;
use prost_types::value::Kind;
use tonic::{Request, Response, Status};

use super::import_merge;
use crate::services::compiled::settled;
use crate::services::promotion;

/// The longest name of a product. Each imported flag stores it.
const SOURCE_BYTES_MAX: usize = 32;
const PROJECT_BYTES_MAX: usize = 1_024;

/// The key of a flagd document's shared rules, which is not a valid rule name.
const EVALUATORS: &str = "$evaluators";

const IS_TRIPPED: &str =
    "is tripped here; the export has its definition, which serves more than the safe variant";
const IS_INEXACT: &str =
    "has rules that flagd's format cannot say exactly; 'featureops export' keeps them";
const IS_WITHHELD: &str = "keeps users out by a list or a condition that flagd's format cannot say; the export keeps out everyone who might be among them";

/// The service.
pub struct Environments(pub Arc<Host>);

fn signs_of_use(state: &State, environment: &str) -> DeleteEnvironmentResponse {
    use featureops_proto::internal::units::DAY_MS;
    use featureops_proto::v1::token::Role::{Browser, Evaluate, Relay};
    use featureops_state::learning::TRAFFIC;
    let hours = state.aggregates(&TRAFFIC, &[environment], state.log_time_ms() - DAY_MS);
    let mut tokens = state.tokens("", usize::MAX);
    tokens.retain(|token| {
        !token.expired
            && token.environments.iter().any(|name| name == environment)
            && token
                .roles()
                .any(|role| matches!(role, Evaluate | Browser | Relay))
    });

    DeleteEnvironmentResponse {
        recent_requests: hours
            .iter()
            .filter_map(|hour| hour.values.first())
            .sum::<f64>() as u64,
        application_tokens: tokens.len() as u32,
        archived_flags: 0,
    }
}

fn in_use(name: &str, usage: &DeleteEnvironmentResponse) -> Option<consequences::Finding> {
    let requests = usage.recent_requests;
    let tokens = usage.application_tokens;
    (requests > 0 || tokens > 0).then(|| consequences::Finding {
        subject: name.to_owned(),
        flag: String::new(),
        kind: consequences::Kind::EnvironmentInUse { requests, tokens },
    })
}

#[tonic::async_trait]
impl EnvironmentService for Environments {
    async fn get_environment(&self, request: Request<GetEnvironmentRequest>) -> Reply<Environment> {
        let request = request.into_inner();
        let id = environment_of(&request.name).map_err(refusal::bad_name("name"))?;
        Ok(Response::new(
            self.0.replica.read(|state| state.environment(id)),
        ))
    }

    async fn list_environments(
        &self,
        request: Request<ListEnvironmentsRequest>,
    ) -> Reply<ListEnvironmentsResponse> {
        let (_, extensions, request) = request.into_parts();
        let page = Page::of(request.page_size, &request.page_token, &["environments"])?;
        let read = |after: &str, limit| {
            self.0.replica.read(|state| {
                let ids = super::inbox::environments(state, after, limit);
                ids.iter().map(|id| state.environment(id)).collect()
            })
        };

        let (mut environments, next_page_token) = page.read(read, |environment: &Environment| {
            environment_of(&environment.name)
                .unwrap_or_default()
                .to_owned()
        });

        if let Some(grant) = granted(&extensions) {
            environments.retain(|environment| grant.covers(&environment.name));
        }
        Ok(Response::new(ListEnvironmentsResponse {
            environments,
            next_page_token,
        }))
    }

    async fn set_environment(&self, request: Request<SetEnvironmentRequest>) -> Reply<Environment> {
        let (from, mut request) = sent(request);
        let environment = required(request.environment.take(), "environment")?;
        let id = environment_of(&environment.name)
            .map_err(refusal::bad_name("environment.name"))?
            .to_owned();
        check_metadata(&environment, "environment.metadata")?;
        check_evaluators(&environment)?;
        let environment = definition(environment);
        settled(|| self.set(&from, &id, &request, environment.clone())).await
    }

    async fn delete_environment(
        &self,
        request: Request<DeleteEnvironmentRequest>,
    ) -> Reply<DeleteEnvironmentResponse> {
        let caller = self
            .0
            .principal_of(grant::granted(request.extensions()), request.metadata())?;

        if caller.kind() != featureops_proto::v1::principal::Kind::Human {
            return Err(refusal::coded(
                featureops_proto::ErrorCode::NotPermitted,
                "only a person can delete an environment",
            ));
        }

        let (
            from,
            DeleteEnvironmentRequest {
                name,
                request_id,
                validate_only,
            },
        ) = sent(request);

        let id = environment_of(&name).map_err(refusal::bad_name("name"))?;
        featureops_core::usage::flush(&self.0).await;
        let usage = self.0.replica.read(|state| signs_of_use(state, id));
        featureops_core::consequences::foresee(in_use(&name, &usage));

        let command = entry::Command::DeleteEnvironment(log::DeleteEnvironment { name });
        let answer = |_: &State, done: &Done| {
            Some(DeleteEnvironmentResponse {
                archived_flags: done.version as u32,
                ..usage
            })
        };

        let write = Write::new(&from, &request_id, validate_only, command);
        self.0.write(write, answer).await.map(Response::new)
    }

    async fn import_flags(
        &self,
        request: Request<ImportFlagsRequest>,
    ) -> Reply<ImportFlagsResponse> {
        let (from, request) = sent(request);
        let id = super::parent(&request.parent)?.to_owned();
        if featureops_values::json::has_more_objects_than(
            request.document.as_bytes(),
            DOCUMENT_OBJECTS_MAX,
        ) {
            let message =
                format!("has more than {DOCUMENT_OBJECTS_MAX} JSON objects; import it in parts");
            return Err(refusal::invalid("document", "", message));
        }
        settled(|| self.import(&from, &id, &request)).await
    }

    async fn export_flags(
        &self,
        request: Request<ExportFlagsRequest>,
    ) -> Reply<ExportFlagsResponse> {
        let request = request.into_inner();
        let id = super::parent(&request.parent)?.to_owned();
        let replica = self.0.replica.clone();
        let written = self.0.beside(move || {
            let environment = replica.read(|state| state.environment(&id));
            let mut flags = Vec::new();
            let mut bytes = 0;
            for_each_flag(&replica, &id, |flag| {
                bytes += flag.encoded_len();

                // Beyond the bound only the size is of interest.
                if bytes <= EXPORT_BYTES_MAX {
                    flags.push(flag);
                }
            });

            if bytes > EXPORT_BYTES_MAX {
                return Err(bytes);
            }

            // Read after the flags, so that every segment they reference is included.
            let segments = replica.read(|state| state.segments(&id, "", MAX_SEGMENTS));
            Ok(exported(flags, &environment, &segments))
        });

        match written.await? {
            Ok(response) => Ok(Response::new(response)),
            Err(bytes) => Err(refusal::coded(
                ErrorCode::LimitReached,
                format!(
                    "the flags have {bytes} bytes and the export limit is {EXPORT_BYTES_MAX}; read them \
                     page by page"
                ),
            )),
        }
    }

    async fn promote_flags(
        &self,
        request: Request<PromoteFlagsRequest>,
    ) -> Reply<PromoteFlagsResponse> {
        let (from, request) = sent(request);
        settled(|| promotion::promote(&self.0, &from, &request)).await
    }
}

/// The document of these flags, and how it differs from what nodes serve.
fn exported(
    mut flags: Vec<Flag>,
    environment: &Environment,
    segments: &[Segment],
) -> ExportFlagsResponse {
    let mut notes = Vec::new();
    let mut note = |key: &str, message: &str| {
        notes.push(ImportWarning {
            path: format!("flags.{key}"),
            message: message.to_owned(),
            hint: String::new(),
        });
    };

    let mut altered = BTreeSet::new();
    let form = flagd::SyncForm::of(environment).with_segments(segments);
    for flag in &mut flags {
        let is_tripped = flag.trip.take().is_some();
        let key = id_of(&flag.name, Collection::Flags);
        if is_tripped {
            note(key, IS_TRIPPED);
            altered.insert(key.to_owned());
        }
        if !form.says_rules(flag) {
            note(key, IS_INEXACT);
        }
    }
    for key in flagd::withheld(&flags, environment, segments) {
        note(&key, IS_WITHHELD);
        altered.insert(key);
    }

    let document = flagd::export_with_segments(&flags, environment, segments);
    let left_out = flagd::left_out(&flags, environment, segments).into_iter();
    let warnings = left_out.map(warning_of).chain(flagd::bounded(notes, 0));

    ExportFlagsResponse {
        document: format!("{document:#}\n"),
        warnings: warnings.collect(),
        altered_flags: altered.into_iter().collect(),
    }
}

/// The response to an import.
///
/// `warnings` holds the listed warnings and the number omitted.
fn imported(
    done: &Done,
    mut warnings: Vec<ImportWarning>,
    more: usize,
    environment: Environment,
) -> ImportFlagsResponse {
    let told = done.imported.clone().unwrap_or_default();
    for id in &told.kept {
        let message = "not in the document or archived there, but kept because it is stopped, or used by an experiment, a rollout or another flag; \
         resolve that, then prune";
        warnings.push(ImportWarning {
            path: format!("flags.{id}"),
            message: message.to_owned(),
            hint: String::new(),
        });
    }

    let named = told.changed.len() + told.archived.len();
    let changed = told.changed_count + told.archived_count;
    if (named as u64) < u64::from(changed) {
        let message = format!(
            "repeated request: {changed} flags were written the first time, {named} are named here"
        );
        warnings.push(ImportWarning {
            path: "request_id".to_owned(),
            message,
            hint: String::new(),
        });
    }

    ImportFlagsResponse {
        changed_count: told.changed_count,
        archived_count: told.archived_count,
        changed: told.changed,
        archived: told.archived,
        unchanged: told.unchanged_count,
        warnings: flagd::bounded(warnings, more),
        environment: Some(environment),
    }
}

impl Environments {
    async fn set(
        &self,
        from: &Sent,
        id: &str,
        request: &SetEnvironmentRequest,
        environment: Environment,
    ) -> Result<Environment, Status> {
        let (environment, against) = self
            .keeps_compiling(id, environment, BTreeSet::new())
            .await?;
        let command = entry::Command::SetEnvironment(log::SetEnvironment {
            environment: Some(environment),
            etag: request.etag.clone(),
        });
        let write = Write::new(from, &request.request_id, request.validate_only, command);
        let read = |state: &State, _: &Done| Some(state.environment(id));
        self.0.write_compiled(write, Some(against), read).await
    }

    async fn import(
        &self,
        from: &Sent,
        id: &str,
        request: &ImportFlagsRequest,
    ) -> Result<ImportFlagsResponse, Status> {
        if request.source.len() > SOURCE_BYTES_MAX {
            let message = format!("must have at most {SOURCE_BYTES_MAX} bytes");
            return Err(refusal::invalid("source", &request.source, message));
        }

        if let Some(project) = request
            .projects
            .values()
            .find(|project| project.len() > PROJECT_BYTES_MAX)
        {
            return Err(refusal::invalid(
                "projects",
                project,
                format!("must have at most {PROJECT_BYTES_MAX} bytes"),
            ));
        }

        let (present, definitions) = self
            .0
            .replica
            .read(|state| (state.environment(id), state.definitions(id)));

        let given = request.clone();
        let into = id.to_owned();
        let replica = self.0.replica.clone();
        let unit_key = if request.segments.is_empty() {
            None
        } else {
            Some(self.0.unit_key()?.clone())
        };

        let version = present.environment_version;
        let read = self
            .0
            .beside(move || taken_in(&replica, &given, &into, &present))
            .await?;

        let (mut read, replaced, mut merge) = read.map_err(|error| document::refused(&error))?;
        let (imported_segments, archive) = self.0.replica.read(|state| {
            let segments = unit_key
                .iter()
                .flat_map(|key| merge.segments(state, id, request, key));
            (
                Vec::from_iter(segments),
                request
                    .archived
                    .iter()
                    .filter(|key| merge.archives(state, id, key))
                    .cloned()
                    .collect(),
            )
        });

        if !merge.conflicting.is_empty() {
            let count = merge.conflicting.len();
            let names = Cut::new(&merge.conflicting, 20).joined(", ");
            let message = format!(
                "nothing was imported, because the file conflicts with {count} of the flags and segments here: {names}; \
                 choose whether to keep those as they are here, or to take the file's"
            );

            return Err(refusal::coded(ErrorCode::WrongState, message)
            .hint("repeat it with --keep to keep those as they are here, or with --overwrite to take the file's; \
                   --segment-prefix keeps both versions of a segment"));
        }

        if !(request.prune || request.document.is_empty() || request.flags.is_empty()) {
            self.0.replica.read(|state| {
                merge.name_missing(
                    state,
                    id,
                    &[&request.archived[..], &request.skipped].concat(),
                )
            });
        }

        let pruned = request
            .prune
            .then(|| self.0.replica.read(|state| merge.pruned(state, id)))
            .flatten();

        let bases = merge.plan(&self.0.replica.copy(), id, &mut read.flags)?;
        read.warnings.splice(..0, merge.warnings);
        featureops_core::capture::warn(
            read.warnings
                .iter()
                .map(|warning| format!("{}: {}.", warning.path, warning.message)),
        );

        let (environment, against) = self
            .keeps_compiling(id, definition(read.environment), replaced)
            .await?;

        // The document was read with the environment and its flags as they were.
        let against = CompiledAgainst {
            environment_version: Some(version),
            definitions: Some(definitions),
            ..against
        };

        let mut import = log::ImportFlags {
            parent: request.parent.clone(),
            environment: Some(environment),
            flags: read.flags,
            prune: request.prune && pruned.is_none(),
            imported_segments,
            bases,
            archive: pruned.unwrap_or(archive),
            ..log::ImportFlags::default()
        };

        if prost::Message::encoded_len(&import) > featureops_state::MAX_IMPORT_BYTES {
            import_merge::compact(&mut import.bases);
        }
        let command = entry::Command::ImportFlags(import);
        let write = Write::new(from, &request.request_id, request.validate_only, command);
        let warnings = read.warnings;
        let more = read.more;
        let read = |state: &State, done: &Done| {
            Some(imported(done, warnings, more, state.environment(id)))
        };
        self.0.write_compiled(write, Some(against), read).await
    }

    /// Checks that every native flag that uses the environment's shared rules, and is not being replaced,
    /// still compiles. Returns the environment and the definitions that were checked.
    async fn keeps_compiling(
        &self,
        id: &str,
        environment: Environment,
        replaced: BTreeSet<String>,
    ) -> Result<(Environment, CompiledAgainst), Status> {
        let replica = self.0.replica.clone();
        let id = id.to_owned();
        let checked = self.0.beside(move || {
            // Take this before reading the first flag, so that a change between two pages is detected.
            let against = CompiledAgainst {
                environment: resource_names::environment(&id),
                environment_version: None,
                definitions: Some(replica.read(|state| state.definitions(&id))),
            };

            let mut stopped = None;
            for_each_flag(&replica, &id, |flag| {
                let rests = !flag.imported && flag.targeting.contains("$ref");
                if stopped.is_some() || !rests || replaced.contains(&flag.name) {
                    return;
                }
                if let Err(error) = featureops_evaluation::check(&flag, &environment) {
                    // A flag that did not compile before does not block the change.
                    let was = replica.read(|state| state.environment(&id));
                    if featureops_evaluation::check(&flag, &was).is_ok() {
                        stopped = Some((flag.name.clone(), error));
                    }
                }
            });

            ((environment, against), stopped)
        });

        match checked.await? {
            (checked, None) => Ok(checked),
            (_, Some((name, error))) => Err(stops(&name, &error)),
        }
    }
}

/// The live flags that an import neither replaces nor archives.
fn staying(replica: &Replica, environment: &str, given: &[Flag], prune: bool) -> Vec<Flag> {
    let names: BTreeSet<&String> = given.iter().map(|flag| &flag.name).collect();
    let mut others = Vec::new();
    for_each_flag(replica, environment, |flag| {
        if !names.contains(&flag.name)
            && (!prune || flag.trip.is_some() || flag.allocation.is_some())
        {
            others.push(flag);
        }
    });

    if prune {
        let needed = replica.read(|state| {
            [given, others.as_slice()].map(|flags| state.rested_on(environment, flags))
        });
        others.extend(
            needed
                .into_iter()
                .flat_map(|flags| flags.into_values())
                .filter(|flag| !names.contains(&flag.name)),
        );
    }

    others
}

fn warning_of(left_out: LeftOut) -> ImportWarning {
    ImportWarning {
        path: format!("flags.{}", left_out.flag),
        message: left_out.message,
        hint: String::new(),
    }
}

/// Warns about the parts of a flag that a document replaces because it cannot express them. An export writes
/// prerequisites and user overrides as targeting, so the document's author either did the same or means to
/// drop them. `given` is the flag after the merge with what was changed here.
fn goes(given: &Flag, held: &Flag, environment: &Environment, path: &str) -> Vec<ImportWarning> {
    let mut warnings = Vec::new();
    let loses_overrides = !held.forced.is_empty() && given.forced.is_empty();
    let lost = [
        loses_prerequisites(given, held).then_some("prerequisites"),
        loses_overrides.then_some("user overrides"),
    ];
    let lost = Vec::from_iter(lost.into_iter().flatten()).join(" and ");
    if !lost.is_empty() {
        warnings.push(ImportWarning {
            path: path.to_owned(),
            message: format!("its {lost} are replaced by the document's targeting"),
            hint: String::new(),
        });
    }

    let segments = &segments_of(held) - &segments_of(given);
    if !segments.is_empty() {
        let names = segments.into_iter().collect::<Vec<_>>().join(", ");
        let message = format!(
            "no longer uses the segment {names}: its list and later changes to it stop applying; edit the flag itself to keep that"
        );
        warnings.push(ImportWarning {
            path: path.to_owned(),
            message,
            hint: String::new(),
        });
    }

    if held.allocation.is_some() && flagd::always_decides(&given.targeting, environment) {
        let message = "matches all users, so none can enter the running experiment; stop it, or return null from \
         targeting for the users to enroll";
        warnings.push(ImportWarning {
            path: format!("{path}.targeting"),
            message: message.to_owned(),
            hint: String::new(),
        });
    }

    warnings
}

fn loses_prerequisites(given: &Flag, held: &Flag) -> bool {
    !held.prerequisites.is_empty() && given.prerequisites.is_empty()
}

fn segments_of(flag: &Flag) -> BTreeSet<&str> {
    let conditions = flag.rules.iter().flat_map(|rule| &rule.conditions);
    conditions.flat_map(flagd::asked).collect()
}

/// Hands over the flags of an environment that are not archived.
fn for_each_flag(replica: &Replica, environment: &str, take: impl FnMut(Flag)) {
    read_pages(
        replica,
        |state, after| state.flags(environment, after, READ_MAX, false),
        |flag| id_of(&flag.name, Collection::Flags).to_owned(),
        take,
    );
}

fn stops(flag: &str, error: &CompileError) -> Status {
    let field = format!("flags.{}.{}", id_of(flag, Collection::Flags), error.path);
    let hint = format!(
        "would no longer compile ({}); change or archive that flag first",
        error.message
    );
    refusal::invalid(&field, &error.value, hint)
}

/// Protocol adapters send metadata to clients as flat key-value pairs.
fn check_metadata(environment: &Environment, field: &str) -> Result<(), Status> {
    let fields = environment
        .metadata
        .iter()
        .flat_map(|metadata| &metadata.fields);
    for (key, value) in fields {
        let kind = match value.kind {
            Some(Kind::ListValue(_)) => "a list",
            Some(Kind::StructValue(_)) => "an object",
            _ => continue,
        };
        let field = format!("{field}.{}", refusal::clip(key));
        return Err(refusal::invalid(
            &field,
            kind,
            "is not valid metadata; use a string, a number or a boolean",
        ));
    }
    Ok(())
}

fn check_evaluators(environment: &Environment) -> Result<(), Status> {
    for (name, rule) in &environment.evaluators {
        let field = format!("environment.evaluators.{}", refusal::clip(name));
        let wraps = |rule: &serde_json::Value| rule.get(EVALUATORS).is_some();
        if name == EVALUATORS || serde_json::from_str(rule).is_ok_and(|rule| wraps(&rule)) {
            let hint =
                "is flagd's wrapper for shared rules; pass the rules inside it, keyed by name";
            return Err(refusal::invalid(&field, EVALUATORS, hint));
        }

        if name.is_empty() {
            return Err(refusal::invalid(
                &field,
                "",
                "a shared rule needs a name for $ref to refer to",
            ));
        }

        if let Err(error) = serde_json::from_str::<serde::de::IgnoredAny>(rule) {
            let hint = format!("is not JSON ({error}); a shared rule is JsonLogic as JSON text");
            return Err(refusal::invalid(&field, rule, hint));
        }
    }

    Ok(())
}
