//! The part of each resource that its author writes, without the fields that the server fills in.

use featureops_proto::v1::{
    BackupRecord, ChangeRequest, Environment, Experiment, Flag, Guard, Holdout, Layer, Metric, Rule,
    ScheduledChange, Segment, Token, ask_step, rule,
};
use tonic::Status;

use crate::refusal;

/// What a person defines of a flag; all that the log adds is left out.
pub fn flag(mut flag: Flag) -> Flag {
    clear_maps(&mut flag.rules);
    // Only an import keeps what cannot compile.
    Flag { imported: false, ..without_log(flag) }
}

/// The flag without what the log adds to it.
pub fn without_log(flag: Flag) -> Flag {
    Flag {
        flag_version: 0,
        etag: String::new(),
        archived: false,
        create_time: None,
        update_time: None,
        trip: None,
        allocation: None,
        autonomy: None,
        held_variants: Vec::new(),
        warnings: Vec::new(),
        origin: None,
        ..flag
    }
}

/// Takes the maps of sticky splits away: they are each environment's own.
pub fn clear_maps(rules: &mut [Rule]) {
    for rule in rules {
        if let Some(rule::Serve::Split(split)) = &mut rule.serve {
            split.runs.clear();
        }
    }
}

/// The held flag with the named fields of the written one.
///
/// # Errors
/// A path is no field that can be written.
pub fn merge(mut held: Flag, written: Flag, paths: &[String]) -> Result<Flag, Status> {
    for (index, path) in paths.iter().enumerate() {
        match path.as_str() {
            "type" => held.r#type = written.r#type,
            "variants" => held.variants.clone_from(&written.variants),
            "default_variant" => held.default_variant.clone_from(&written.default_variant),
            "safe_variant" => held.safe_variant.clone_from(&written.safe_variant),
            "rules" => held.rules.clone_from(&written.rules),
            "disabled" => held.disabled = written.disabled,
            "disabled_serves_safe" => held.disabled_serves_safe = written.disabled_serves_safe,
            "description" => held.description.clone_from(&written.description),
            "owner" => held.owner.clone_from(&written.owner),
            "tags" => held.tags.clone_from(&written.tags),
            "stale_after_seconds" => held.stale_after_seconds = written.stale_after_seconds,
            "targeting" => held.targeting.clone_from(&written.targeting),
            "metadata" => held.metadata.clone_from(&written.metadata),
            "purpose" => held.purpose = written.purpose,
            "prerequisites" => held.prerequisites.clone_from(&written.prerequisites),
            "forced" => held.forced.clone_from(&written.forced),
            other => {
                return Err(refusal::invalid(
                    &format!("update_mask.paths[{index}]"),
                    other,
                    "is not a field that can be written; known: type, variants, default_variant, safe_variant, \
                     rules, disabled, disabled_serves_safe, description, owner, tags, stale_after_seconds, targeting, metadata, purpose, \
                     prerequisites, forced, or * for all",
                ));
            }
        }
    }
    Ok(held)
}

/// The flag as the change leaves it: its fields over those of the flag as it stands, or all of it.
///
/// # Errors
/// A path of the mask is no field that can be written.
pub fn changed(held: Flag, change: &ScheduledChange) -> Result<Flag, Status> {
    let mut written = Flag { name: held.name.clone(), ..change.flag.clone().unwrap_or_default() };
    if let Some(base) = &change.base {
        written.rules = crate::rebase::rules(&base.rules, &written.rules, &held.rules)
            .map_err(Status::failed_precondition)?;
    }
    let paths = change.update_mask.as_ref().map(|mask| mask.paths.as_slice()).unwrap_or_default();
    let whole = paths.is_empty() || paths.iter().any(|path| path == "*");
    Ok(flag(if whole { written } else { merge(held, written, paths)? }))
}

/// Without the output fields.
#[must_use]
pub fn guard(guard: Guard) -> Guard {
    Guard { etag: String::new(), status: None, ..guard }
}

/// What a person defines of a metric; all that the log adds is left out.
pub fn metric(metric: Metric) -> Metric {
    Metric { etag: String::new(), number: 0, ..metric }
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
        enrollment_close_time: None,
        ..experiment
    }
}

/// What a person defines of a layer; all that the log adds is left out.
pub fn layer(layer: Layer) -> Layer {
    Layer { name: layer.name, description: layer.description, ..Layer::default() }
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
    Environment { environment_version: 0, etag: String::new(), update_time: None, ..environment }
}

/// What a person defines of a token; all that the node and the log add is left out.
pub fn token(token: Token) -> Token {
    Token {
        name: token.name,
        roles: token.roles,
        single_sign_on: token.single_sign_on,
        environments: token.environments,
        flag_prefix: token.flag_prefix,
        expire_time: token.expire_time,
        description: token.description,
        ..Token::default()
    }
}

/// What the log takes of a note: the rest it fills.
pub fn backup(backup: BackupRecord) -> BackupRecord {
    BackupRecord { record_time: None, recorded_by: None, ..backup }
}

/// What an author writes of a change request, without the user ids of a segment's list.
#[must_use]
pub fn change(change: ChangeRequest) -> ChangeRequest {
    let ChangeRequest { name, reason, mut operations, apply_time, request_approval, .. } = change;
    for step in &mut operations {
        if let Some(ask_step::Request::UpdateSegmentUnits(update)) = &mut step.request {
            (update.add, update.remove) = Default::default();
        }
    }
    ChangeRequest { name, reason, operations, apply_time, request_approval, ..ChangeRequest::default() }
}
