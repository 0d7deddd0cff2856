//! The part of each resource that its author writes, without the fields that the server fills in.

use featureops_proto::internal::flag as fields;
use featureops_proto::v1::{
    BackupRecord, ChangeRequest, Environment, Experiment, Flag, Guard, Holdout, Layer, Metric,
    Rule, Segment, Token, ask_step,
};
use tonic::Status;

use crate::refusal;

/// What a person defines of a flag; all that the log adds is left out.
pub fn flag(mut flag: Flag) -> Flag {
    clear_maps(&mut flag.rules);
    // Only an import keeps what cannot compile.
    Flag {
        imported: false,
        ..without_log(flag)
    }
}

/// The flag without what the log adds to it.
pub fn without_log(flag: Flag) -> Flag {
    fields::definition(&flag)
}

/// Takes the maps of sticky splits away: they are each environment's own.
pub fn clear_maps(rules: &mut [Rule]) {
    fields::clear_maps(rules);
}

/// The held flag with the named fields of the written one.
///
/// # Errors
/// A path is no field that can be written.
pub fn merge(mut held: Flag, written: Flag, paths: &[String]) -> Result<Flag, Status> {
    check_paths(paths)?;
    for path in paths {
        fields::copy(&mut held, &written, path);
    }
    Ok(held)
}

/// Refuses a path of an update mask that is no field of a flag that can be written.
pub(crate) fn check_paths(paths: &[String]) -> Result<(), Status> {
    for (index, path) in paths.iter().enumerate() {
        if fields::FIELDS.iter().all(|(name, _)| name != path) {
            let known: Vec<&str> = fields::FIELDS.iter().map(|(name, _)| *name).collect();
            let problem = format!(
                "is not a field that can be written; known: {}, or * for all",
                known.join(", ")
            );
            return Err(refusal::invalid(
                &format!("update_mask.paths[{index}]"),
                path,
                problem,
            ));
        }
    }
    Ok(())
}

/// Without the output fields.
#[must_use]
pub fn guard(guard: Guard) -> Guard {
    Guard {
        etag: String::new(),
        status: None,
        ..guard
    }
}

/// What a person defines of a metric; all that the log adds is left out.
pub fn metric(metric: Metric) -> Metric {
    Metric {
        etag: String::new(),
        number: 0,
        ..metric
    }
}

/// What a person defines of an experiment; all that the log adds is left out.
pub fn experiment(experiment: Experiment) -> Experiment {
    Experiment {
        state: 0,
        number: 0,
        allocation: None,
        create_time: None,
        start_time: None,
        end_time: None,
        etag: String::new(),
        cool_down_until: None,
        added_metrics: Vec::new(),
        excluded_segment_changes: Vec::new(),
        enrollment_close_time: None,
        ..experiment
    }
}

/// What a person defines of a layer; all that the log adds is left out.
pub fn layer(layer: Layer) -> Layer {
    Layer {
        name: layer.name,
        description: layer.description,
        ..Layer::default()
    }
}

/// What a person defines of a holdout.
pub fn holdout(holdout: Holdout) -> Holdout {
    Holdout {
        version: 0,
        etag: String::new(),
        experiments: Vec::new(),
        held_variants: Default::default(),
        ..holdout
    }
}

/// What a person defines of a segment; all that the log adds is left out.
pub fn segment(segment: Segment) -> Segment {
    Segment {
        segment_version: 0,
        etag: String::new(),
        create_time: None,
        update_time: None,
        unit_count: 0,
        used_by_flags: Vec::new(),
        used_by_segments: Vec::new(),
        ..segment
    }
}

/// What a person defines of an environment; what the log adds is left out.
pub fn environment(environment: Environment) -> Environment {
    Environment {
        environment_version: 0,
        etag: String::new(),
        update_time: None,
        ..environment
    }
}

/// What a person defines of a token; all that the node and the log add is left out.
pub fn token(token: Token) -> Token {
    Token {
        name: token.name,
        roles: token.roles,
        single_sign_on: token.single_sign_on,
        environment_roles: token.environment_roles,
        environments: token.environments,
        flag_prefix: token.flag_prefix,
        client_flags_only: token.client_flags_only,
        expire_time: token.expire_time,
        description: token.description,
        groups: token.groups,
        limited_to_teams: token.limited_to_teams,
        all_teams_roles: token.all_teams_roles,
        ..Token::default()
    }
}

/// What the log takes of a note: the rest it fills.
pub fn backup(backup: BackupRecord) -> BackupRecord {
    BackupRecord {
        record_time: None,
        recorded_by: None,
        ..backup
    }
}

/// What an author writes of a change request, without the user ids of a segment's list.
#[must_use]
pub fn change(change: ChangeRequest) -> ChangeRequest {
    let ChangeRequest {
        name,
        reason,
        mut operations,
        apply_time,
        request_approval,
        requested_reviewer,
        file,
        warnings,
        ..
    } = change;

    for step in &mut operations {
        if let Some(ask_step::Request::UpdateSegmentUnits(update)) = &mut step.request {
            (update.add, update.remove) = Default::default();
        }
    }

    ChangeRequest {
        name,
        reason,
        operations,
        apply_time,
        request_approval,
        requested_reviewer,
        file,
        warnings,
        ..ChangeRequest::default()
    }
}
