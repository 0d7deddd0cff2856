//! The part of each resource that its author writes, without the fields that the server fills in.

use featureops_evaluation::lint::covers;
use featureops_proto::internal::flag as fields;
use featureops_proto::internal::targeting::new_rule_id;
use featureops_proto::v1::{
    BackupRecord, ChangeRequest, Condition, Environment, Experiment, Flag, Guard, Holdout, Layer,
    Metric, Rule, ScheduledChange, Segment, Token, ask_step, rule,
};
use featureops_text::three_way::{self, Merged, Sides};
use tonic::Status;

use crate::{rebase, refusal};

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
    for (index, path) in paths.iter().enumerate() {
        if !fields::copy(&mut held, &written, path) {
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
    Ok(held)
}

/// Completes a write of some fields, so that the parts of `held` that it does not name keep their meaning.
pub fn keep_meaning(flag: &mut Flag, held: &Flag, paths: &[String]) {
    if paths.iter().all(|path| path != "disabled_serves_safe") {
        keep_off(flag, held);
    }
    follow_default(flag, held);
}

/// Completes a whole definition in the same way.
pub fn keep_meaning_of_whole(flag: &mut Flag, held: &Flag) {
    // A file may lack the field, and writing the same definition again must change nothing.
    flag.disabled_serves_off |= needs_serves_off(flag, held);
    follow_default(flag, held);
}

/// Whether a flag that stays off would give everyone its safe variant in place of the variant that means off.
#[must_use]
pub fn needs_serves_off(flag: &Flag, held: &Flag) -> bool {
    !flag.disabled_serves_off
        && stays_off(flag, held)
        && flag.safe_variant.as_ref() != fields::off_variant(flag)
}

/// The rule for the users outside an experiment's audience stands in for the default, so it follows a new one.
pub(crate) fn follow_default(flag: &mut Flag, held: &Flag) {
    let (Some(allocation), Some(old), Some(new)) = (
        &held.allocation,
        &held.default_variant,
        &flag.default_variant,
    ) else {
        return;
    };
    let id = format!("outside-{}", allocation.experiment_number);
    let old_serve = Some(rule::Serve::Variant(old.clone()));
    for outside in &mut flag.rules {
        if outside.id == id && outside.serve == old_serve {
            outside.serve = Some(rule::Serve::Variant(new.clone()));
        }
    }
}

/// Whether both definitions are off, and `held` serves the variant that means off in `flag`.
fn stays_off(flag: &Flag, held: &Flag) -> bool {
    let is_off = |definition: &Flag| definition.disabled && definition.disabled_serves_safe;
    let served = if held.disabled_serves_off {
        fields::off_variant(held)
    } else {
        held.safe_variant.as_ref()
    };
    is_off(held)
        && is_off(flag)
        && flag.safe_variant.is_some()
        && served.is_some()
        && served == fields::off_variant(flag)
}

/// A flag that is off keeps serving the variant that means off when it gets another safe variant.
fn keep_off(flag: &mut Flag, held: &Flag) {
    if stays_off(flag, held)
        && flag.disabled_serves_off == held.disabled_serves_off
        && flag.safe_variant != held.safe_variant
    {
        flag.disabled_serves_off = flag.safe_variant.as_ref() != fields::off_variant(flag);
    }
}

/// The flag as the change leaves it: its edit of the flag as it stands, or its whole definition. The change wins a conflict over
/// one item.
///
/// # Errors
/// A path of the mask is no field that can be written, or the rules cannot be merged.
pub fn changed(held: Flag, change: &ScheduledChange) -> Result<Flag, Status> {
    let merged = merged(&held, change)?;
    rebase::let_edit_win(merged.conflicts).map_err(Status::failed_precondition)?;
    Ok(keep_buckets(flag(merged.value), &held))
}

/// `held` with a change, and the conflicts between the two.
pub(crate) fn merged(held: &Flag, change: &ScheduledChange) -> Result<Merged<Flag>, Status> {
    let mut written = Flag {
        name: held.name.clone(),
        ..change.flag.clone().unwrap_or_default()
    };
    let paths = rebase::named_paths(change.update_mask.as_ref());

    if let Some(base) = &change.base {
        // A base without a name holds only the rules.
        if let Some(paths) = paths
            && !base.name.is_empty()
        {
            let sides = Sides {
                base,
                edited: &written,
                current: held,
            };
            return Ok(three_way::flag(sides, paths));
        }
        written.rules = rebase::rules(&base.rules, &written.rules, &held.rules)
            .map_err(Status::failed_precondition)?;
    }

    let value = match paths {
        Some(paths) => merge(held.clone(), written, paths)?,
        None => written,
    };
    Ok(Merged {
        value,
        conflicts: Vec::new(),
    })
}

/// Whether `wide` is `narrow` with looser conditions, such as one more country in its list.
pub(crate) fn widens(wide: &[Condition], narrow: &[Condition]) -> bool {
    wide.len() == narrow.len() && covers(wide, narrow)
}

/// Gives a new number to a split that would inherit the hashing of a rule for other users, while another split serves its own.
fn renumber_strangers(flag: &mut Flag, held: &Flag) {
    let mut taken = [flag.rules.as_slice(), held.rules.as_slice()].concat();
    for rule in &mut flag.rules {
        let namesake = held.rules.iter().find(|known| {
            let both = [known.conditions.as_slice(), rule.conditions.as_slice()].concat();
            known.id == rule.id && featureops_evaluation::lint::contradiction(&both).is_some()
        });
        let serving = held
            .rules
            .iter()
            .find(|known| covers(&known.conditions, &rule.conditions));

        let is_stranger = match (
            &rule.serve,
            namesake.and_then(|known| known.serve.as_ref()),
            serving.and_then(|known| known.serve.as_ref()),
        ) {
            (
                Some(rule::Serve::Split(new)),
                Some(rule::Serve::Split(others)),
                Some(rule::Serve::Split(earlier_split)),
            ) => {
                new.hashing.is_none()
                    && new.attribute.is_empty()
                    && others.hashing != earlier_split.hashing
            }
            _ => false,
        };
        if is_stranger && rule.id.starts_with("rule-") {
            rule.id = new_rule_id(&taken, 0);
            taken.push(rule.clone());
        }
    }
}

/// The splits with another product's hashing whose audiences have no rule in `flag`.
fn dropped_imports<'a>(flag: &Flag, held: &'a Flag) -> Vec<&'a Rule> {
    let is_dropped = |known: &&Rule| {
        matches!(&known.serve, Some(rule::Serve::Split(split)) if split.hashing.is_some())
            && flag
                .rules
                .iter()
                .all(|rule| rule.conditions != known.conditions)
    };
    held.rules.iter().filter(is_dropped).collect()
}

/// Starts each new sticky split from the buckets of the split that served its users so far, so that neither another id nor a
/// narrower audience takes a variant from them.
#[must_use]
pub fn keep_buckets(mut flag: Flag, held: &Flag) -> Flag {
    let is_hashed = |known: &Rule| matches!(&known.serve, Some(rule::Serve::Split(split)) if split.hashing.is_some());

    // Rules on a command line are numbered by their place. One that takes an imported split's place takes its id too.
    for at in 0..flag.rules.len() {
        let is_same = |known: &&Rule| {
            flag.rules.get(at).is_some_and(|rule| {
                rule.conditions == known.conditions
                    && matches!(rule.serve, Some(rule::Serve::Split(_)))
            })
        };

        let donor = held
            .rules
            .iter()
            .filter(|known| is_hashed(known))
            .find(is_same);

        let id = donor
            .map(|known| known.id.clone())
            .filter(|id| flag.rules.iter().all(|rule| rule.id != *id));
        flag.rules
            .get_mut(at)
            .zip(id)
            .into_iter()
            .for_each(|(rule, id)| rule.id = id);
    }

    let splits = || {
        held.rules
            .iter()
            .filter(|known| matches!(known.serve, Some(rule::Serve::Split(_))))
    };

    // A split that has moved to another split's place would get that one's buckets or hashing with its id.
    let has_hashing = held.rules.iter().any(is_hashed);
    for at in 0..flag.rules.len() {
        let inherits = |rule: &&Rule| match &rule.serve {
            Some(rule::Serve::Split(split)) => {
                split.sticky || has_hashing && split.hashing.is_none()
            }
            _ => false,
        };
        let Some(Rule { id, conditions, .. }) = flag.rules.get(at).filter(inherits).cloned() else {
            continue;
        };

        let has_moved = splits().any(|known| known.id == id && known.conditions != conditions);
        let is_free = |known: &Rule| {
            !flag
                .rules
                .iter()
                .any(|rule| rule.id == known.id && rule.conditions == conditions)
        };

        let donor =
            splits().find(|known| has_moved && known.conditions == conditions && is_free(known));
        if let Some(donor) = donor {
            flag.rules
                .iter_mut()
                .filter(|rule| rule.id == donor.id)
                .for_each(|rule| rule.id.clone_from(&id));

            flag.rules
                .get_mut(at)
                .into_iter()
                .for_each(|rule| rule.id.clone_from(&donor.id));
        }
    }

    renumber_strangers(&mut flag, held);
    let dropped = dropped_imports(&flag, held);
    for rule in flag
        .rules
        .iter_mut()
        .filter(|rule| splits().all(|known| known.id != rule.id))
    {
        let covers = |known: &&Rule| covers(&known.conditions, &rule.conditions);
        let serving = held.rules.iter().find(covers);
        let narrower = dropped
            .iter()
            .copied()
            .find(|known| widens(&rule.conditions, &known.conditions));
        let Some(donor) = serving
            .filter(|known| matches!(known.serve, Some(rule::Serve::Split(_))))
            .or(narrower)
        else {
            continue;
        };
        let before = Flag {
            rules: vec![Rule {
                id: rule.id.clone(),
                ..donor.clone()
            }],
            ..Flag::default()
        };

        let mut after = Flag {
            rules: vec![rule.clone()],
            ..Flag::default()
        };

        if featureops_state::settle_sticky_splits(&mut after, Some(&before)).is_ok() {
            // The state machine does not see that `age >= 18` covers `age >= 21`, so it cannot lend the donor's order.
            featureops_state::nest_shares(&mut after, &before, &[], 0);
            rule.serve = after.rules.pop().and_then(|settled| settled.serve);
        }
    }

    flag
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
