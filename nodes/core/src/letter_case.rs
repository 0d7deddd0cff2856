//! Refuses a new environment whose name differs from another's only in letter case.
//!
//! The proposer checks this, so such pairs that exist keep working, and old log entries replay.

use featureops_proto::internal::PRODUCTION;
use featureops_proto::log::entry::Command;
use featureops_state::State;
use featureops_state::consequences::resource_of;
use tonic::Status;

use crate::names::environment_of;
use crate::refusal;

/// An environment begins with the first thing that is written to it.
const fn can_start_environment(command: &Command) -> bool {
    matches!(
        command,
        Command::SetEnvironment(_)
            | Command::SetFlag(_)
            | Command::ImportFlags(_)
            | Command::SetSegment(_)
            | Command::SetMetric(_)
            | Command::SetLayer(_)
            | Command::SetHoldout(_)
            | Command::SetOversight(_)
    )
}

/// Checks a command against the state to which it will be applied.
///
/// # Errors
/// It would create `Staging` beside `staging`.
pub fn check(state: &State, command: &Command) -> Result<(), Status> {
    if !can_start_environment(command) {
        return Ok(());
    }
    let resource = resource_of(command);
    let id = environment_of(&resource);
    // Most writes end here, without a list of all environments.
    let has_flags = state.environment_flags(id).next().is_some();
    if id == PRODUCTION || (has_flags && !state.is_deleted(id)) {
        return Ok(());
    }

    let mut alike = state.environments();
    alike.push(PRODUCTION.to_owned());
    alike.retain(|other| other.eq_ignore_ascii_case(id) && !state.is_deleted(other));
    match alike.first() {
        Some(existing) if !alike.iter().any(|other| other == id) => {
            let problem = format!(
                "The environment {existing} exists, and {id} differs from it only in letter case. Use {existing}, or choose another name."
            );
            let field = "environment.name".to_owned();
            Err(refusal::invalid_fields([(field, problem)]))
        }
        _ => Ok(()),
    }
}
