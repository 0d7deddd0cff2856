//! Plans a flags file: the operations that `apply` submits, and what `export --into` copies back.
//!
//! | Step | Where |
//! |---|---|
//! | Decode the request | `route` |
//! | Read the file from the request, and the environment from the state | `definitions` |
//! | Find the writes that would change nothing | `effects` |
//! | Tell what an export copied from what a person edited | `exports` |
//! | Decide who has changed what since the last `apply` | `drift` |
//! | Turn the file's changes into operations | `operations` |
//!
//! A plan can take seconds. So it is made as a report is: off the event loop, and on a copy of the state.

mod definitions;
mod drift;
mod effects;
mod exports;
mod operations;
mod route;

use std::collections::BTreeSet;

use featureops_cluster::environment::BoxFuture;
use featureops_core::{offload, refusal};
use featureops_proto::v1::{AppliedFile, AskStep, FilePlan, PlanFileRequest};
use featureops_state::State;
use tonic::Status;

use self::definitions::{Definitions, path_of};
use self::drift::Drift;
use self::effects::Effects;
use self::operations::Plan;
pub use self::route::route;
use crate::caller::Caller;
use crate::changes;

/// Everything that a plan depends on.
struct Inputs {
    /// Without its definitions, which are in `file`.
    request: PlanFileRequest,
    environment: String,
    state: State,
    file: Definitions,
    /// What the caller may see of the environment.
    live: Definitions,
    applied: AppliedFile,
}

/// Answers `PlanFile`. The future is boxed because it holds those of the previews.
pub fn plan(
    caller: Caller,
    request: PlanFileRequest,
) -> BoxFuture<'static, Result<FilePlan, Status>> {
    Box::pin(planned(caller, request))
}

async fn planned(mut caller: Caller, request: PlanFileRequest) -> Result<FilePlan, Status> {
    caller.is_viewer = true;
    let reader = caller.clone();
    let (inputs, effects) = offload(&caller.host, move |_| {
        let inputs = Inputs::read(&reader, request)?;
        let effects = Effects::of(&reader, &inputs.file, &inputs.live, &inputs.applied);
        Ok((inputs, effects))
    })
    .await?;

    let without_effect = effects.without_effect(&caller).await?;
    offload(&caller.host, move |_| Ok(inputs.plan(&without_effect))).await
}

impl Inputs {
    fn read(caller: &Caller, mut request: PlanFileRequest) -> Result<Self, Status> {
        featureops_proto::check_id(&request.id).map_err(refusal::bad_name("id"))?;
        let environment = caller.environment.clone();
        let file = Definitions::take_from(&mut request, &environment)?;

        let state = caller.host.replica.copy();
        let mut live = Definitions::live(&state, &environment, caller.sight());
        if request.tripped && !request.for_export {
            live.ignore_trips(&file);
        }

        Ok(Self {
            applied: changes::file::recorded(&state, &environment, &request.id, caller.sight()),
            request,
            environment,
            state,
            file,
            live,
        })
    }

    /// `without_effect` has the paths of the entries whose write would change nothing.
    fn plan(self, without_effect: &BTreeSet<String>) -> FilePlan {
        let Self {
            request,
            environment,
            state,
            file,
            live,
            mut applied,
        } = self;

        let exported =
            exports::count_as_applied(&state, &environment, &request, &file, &live, &mut applied);
        let mut drift = Drift::new(&state, &environment, &request, applied, exported);
        drift.note_deletions(&file, &live);

        // Files that only add flags can share a name.
        let owns_name = request.says_keep || request.prune;
        if owns_name && drift.is_of_other_files(&file) {
            return FilePlan {
                is_of_other_files: true,
                ..FilePlan::default()
            };
        }

        let plan = Plan::new(&environment, drift, without_effect);
        if request.for_export {
            export_plan(plan, file, &live)
        } else {
            apply_plan(plan, file, &live, request.prune)
        }
    }
}

/// What the environment should take from the file.
fn apply_plan(
    mut plan: Plan<'_>,
    mut file: Definitions,
    live: &Definitions,
    prune: bool,
) -> FilePlan {
    plan.drift.merge_flags(&mut file, live);
    plan.add_shared(&file, live);
    plan.add_flags(&file, live);
    plan.add_guardrails(&file, live);
    plan.add_removals(&file, live, prune);
    plan.drift.note_waiting_edits(&plan.held);

    let (missing_list, flag_without_list) =
        plan.missing_list(&file.segments, live).unwrap_or_default();
    let mut paths = Vec::new();
    let mut operations = Vec::new();
    for ((section, key), operation) in plan.operations {
        paths.push(path_of(section, &key));
        operations.push(AskStep {
            description: String::new(),
            request: Some(operation),
        });
    }

    FilePlan {
        operations,
        paths,
        record: Some(plan.drift.record),
        notes: plan.notes,
        kept: plan.drift.kept,
        conflicts: plan.drift.conflicts,
        held: plan.held,
        missing_list,
        flag_without_list,
        ..FilePlan::default()
    }
}

/// What the file should take from the environment.
fn export_plan(mut plan: Plan<'_>, mut file: Definitions, live: &Definitions) -> FilePlan {
    let said = file.flags.clone();
    plan.drift.merge_flags(&mut file, live);
    plan.add_shared(&file, live);
    plan.add_guardrails(&file, live);

    // A flag that stays archived leaves the files, with its guardrails.
    let mut drifted = std::mem::take(&mut plan.drift.drifted);
    for key in said.keys().filter(|key| !file.flags.contains_key(*key)) {
        drifted.extend(["flags", "guardrails"].map(|section| path_of(section, key)));
    }

    file.flags.retain(|key, flag| said.get(key) != Some(&*flag));
    FilePlan {
        once_had: plan.drift.known_paths(),
        merged_flags: file.flags,
        merged_segments: plan.drift.merged_segments,
        drifted: drifted.into_iter().collect(),
        ..FilePlan::default()
    }
}
