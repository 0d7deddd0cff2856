//! Prepares a stored request again, without undoing what others have changed since its review.
//!
//! | Operation | If its flag has changed |
//! |---|---|
//! | An edit | It is worked out again. As with a schedule, it is refused if it would undo an exclusion or a decrease |
//! | A write | It is merged with the other change |
//! | A revert | It is merged too, and becomes a write |
//! | A promotion | It is refused, unless the copy has the other change. A merged copy would be replaced by the next refresh |

use std::collections::{BTreeMap, BTreeSet};

use featureops_cluster::environment::BoxFuture;
use featureops_core::plan::merge::item_of;
use featureops_core::plan::{Base, Current, Source, Wanted, named_paths, plan};
use featureops_core::targeting::timeline::Timeline;
use featureops_core::{definition, refusal};
use featureops_proto::internal::flag::{clear_maps, differing, set_fields};
use featureops_proto::internal::operation::target;
use featureops_proto::log::entry::Command;
use featureops_proto::log::{ChangeRecord, Entry, RevertFlag};
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::schedule::{Action, State as Phase};
use featureops_proto::v1::{
    ChangeRequest, Flag, Principal, RevertFlagRequest, Rule, SetFlagRequest,
};
use featureops_state::State;
use featureops_text::conflict::{Item, listed};
use featureops_text::format::key_of;
use prost::Message as _;
use tonic::Status;

use super::merges::{current_of, environment_of, refused};
use crate::caller::Caller;

/// Prepares a change that takes the place of `stored`. The operations that the two have in common are carried over.
pub fn prepare<'a>(
    caller: &'a Caller,
    stored: &'a ChangeRecord,
    mut change: ChangeRequest,
) -> BoxFuture<'a, Result<ChangeRecord, Status>> {
    Box::pin(async move {
        let replica = &caller.host.replica;
        carry_over(&replica.copy(), &caller.principal, stored, &mut change)?;
        let record = super::prepare(caller, change).await?;

        // The state is read again, so that the check sees every edit that the new record rests on.
        check_promotions(&replica.copy(), stored, &record)?;
        Ok(record)
    })
}

/// A stored request without a base has only the whole new segment, which would undo a later edit.
pub fn check_segments_have_bases(state: &State, record: &ChangeRecord) -> Result<(), Status> {
    for step in record
        .request
        .iter()
        .flat_map(|request| &request.operations)
    {
        if let Some(Operation::SetSegment(set)) = &step.request
            && let (None, Some(segment)) = (&set.base, &set.segment)
            && let Some(pin) = record.pins.get(&segment.name)
            && *pin != state.pin(&segment.name)
        {
            let cause =
                "the segment has changed, and this request would undo that; make the change again";
            return Err(refused(&segment.name, cause));
        }
    }
    Ok(())
}

/// Makes the writes and reverts that a change has in common with its stored `record` apply to the flags as they are now,
/// and checks the edits.
fn carry_over(
    state: &State,
    author: &Principal,
    record: &ChangeRecord,
    change: &mut ChangeRequest,
) -> Result<(), Status> {
    let stored = record
        .request
        .iter()
        .flat_map(|request| &request.operations);
    let mut names = BTreeSet::new();
    let mut edits = BTreeMap::<String, Vec<Edit>>::new();

    for step in &mut change.operations {
        let is_stored = stored.clone().any(|known| known.request == step.request);
        let Some(operation) = &mut step.request else {
            continue;
        };
        let name = target(operation).map_or("", |(_, name)| name).to_owned();
        let is_first = names.insert(name.clone());

        match operation {
            Operation::SetFlag(set) if is_stored => {
                let current = current_of(state, &name);
                let Some(flag) = carried_write(state, record, set, &current)? else {
                    continue;
                };
                set.flag = Some(definition::flag(flag));

                // A later write without an etag builds on the request's earlier ones.
                if is_first || !set.etag.is_empty() {
                    set.etag = current.flag.unwrap_or_default().etag;
                }
            }
            Operation::RevertFlag(revert) if is_stored => {
                *operation = carried_revert(state, author, record, revert)?;
            }
            Operation::EditFlag(request) if is_stored => {
                edits.entry(name).or_default().extend(request.edit.clone());
            }
            _ => {}
        }
    }

    for (name, requested) in &edits {
        if let Some(reviewed) = base_of(record, name) {
            Timeline::check_requested(state, environment_of(name), reviewed, requested)
                .map_err(|cause| refused(name, &cause))?;
        }
    }
    Ok(())
}

/// The flag as it was when a pending request that writes or reverts it was prepared.
fn base_of<'a>(record: &'a ChangeRecord, name: &str) -> Option<&'a Flag> {
    let mut steps = record.steps.iter().filter(|step| step.flag == key_of(name));
    steps.find_map(|step| step.base.as_ref())
}

/// The current flag with the write of a stored request. `None` if the request does not say what it was an edit of.
fn carried_write(
    state: &State,
    record: &ChangeRecord,
    set: &SetFlagRequest,
    current: &Current,
) -> Result<Option<Flag>, Status> {
    let (Some(held), Some(written)) = (&current.flag, &set.flag) else {
        return Ok(None);
    };
    let name = &held.name;
    if record.steps.iter().all(|step| step.flag != key_of(name)) {
        return carried_start(state, record, name).map_err(|cause| refused(name, &cause));
    }

    let Some(base) = base_of(record, name) else {
        let cause =
            "it creates this flag, which someone else has created since; make the change again";
        return Err(refused(name, cause));
    };
    if base.flag_version == held.flag_version {
        return Ok(Some(written.clone()));
    }

    let wanted = Wanted {
        flag: written,
        paths: named_paths(set.update_mask.as_ref()),
        source: Source::Written,
    };
    Ok(Some(
        plan(Base::Read(base), wanted, current)?.agreed()?.write,
    ))
}

/// The current flag with the scheduled start of a request. A request that was approved keeps its bases only in its schedules.
fn carried_start(state: &State, record: &ChangeRecord, name: &str) -> Result<Option<Flag>, String> {
    let environment = environment_of(name);
    let key = key_of(name);
    let start = record
        .schedules
        .iter()
        .filter(|schedule| !featureops_state::changes::is_end(schedule))
        .filter_map(|schedule| state.schedule(environment, key_of(schedule)))
        .find(|schedule| schedule.flag == key && schedule.state() == Phase::Pending);

    match start.and_then(|schedule| schedule.action) {
        Some(Action::Change(change)) if change.base.is_some() => {
            Timeline::of(state, environment, key)
                .map(|timeline| timeline.merged(&change, false))
                .transpose()
        }
        _ => Ok(None),
    }
}

/// Whether a flag that a pending request replaces has been written since the request was prepared.
fn has_changed(state: &State, record: &ChangeRecord, held: &Flag) -> bool {
    if let Some(etag) = record.flag_etags.get(key_of(&held.name)) {
        return *etag != held.etag;
    }
    let pin = record.pins.get(&held.name);
    pin.is_some_and(|pin| *pin != state.pin(&held.name))
}

/// A whole definition that is taken as it is.
const fn exactly(flag: &Flag) -> Wanted<'_> {
    Wanted {
        flag,
        paths: None,
        source: Source::Exact,
    }
}

/// `replacement` with what others have changed since `base`.
fn with_later_edits(base: &Flag, replacement: &Flag, current: &Current) -> Result<Flag, Status> {
    let planned = plan(Base::Read(base), exactly(replacement), current)?;
    Ok(planned.agreed()?.stored)
}

/// The revert, or a write of the earlier version with what others have changed since the request.
fn carried_revert(
    state: &State,
    author: &Principal,
    record: &ChangeRecord,
    revert: &RevertFlagRequest,
) -> Result<Operation, Status> {
    let name = &revert.name;
    let current = current_of(state, name);
    let held = match &current.flag {
        Some(held) if has_changed(state, record, held) => held,
        _ => return Ok(Operation::RevertFlag(revert.clone())),
    };
    let Some(base) = base_of(record, name) else {
        let cause = "the flag has changed, and this revert would undo that; make the change again";
        return Err(refused(name, cause));
    };

    let command = Command::RevertFlag(RevertFlag {
        name: name.clone(),
        to_version: revert.to_version,
        etag: String::new(),
    });
    let mut rehearsed = state.clone();
    rehearsed
        .rehearse_step(author, &command)
        .map_err(|cause| refusal::refused(&cause))?;
    let reverted = rehearsed.flag(environment_of(name), key_of(name));
    let reverted = reverted.unwrap_or_default();

    let merged = with_later_edits(base, &reverted, &current)?;
    if differing_items(&merged, &reverted).is_empty() {
        return Ok(Operation::RevertFlag(RevertFlagRequest {
            etag: String::new(),
            ..revert.clone()
        }));
    }

    let paths = differing(held, &merged);
    check_draws_stay(&merged, &paths, &current)?;
    let write = set_fields(definition::flag(merged), paths, held.etag.clone());
    Ok(Operation::SetFlag(write))
}

/// A split that a write leaves without an attribute or a hashing takes them from its draw, which a revert must not do.
fn check_draws_stay(reverted: &Flag, paths: &[String], current: &Current) -> Result<(), Status> {
    let wanted = Wanted {
        flag: reverted,
        paths: Some(paths),
        source: Source::Written,
    };
    let stored = plan(Base::Current, wanted, current)?.stored;

    for (meant, written) in reverted.rules.iter().zip(&stored.rules) {
        if let (Some(Serve::Split(one)), Some(Serve::Split(other))) = (&meant.serve, &written.serve)
            && (one.attribute != other.attribute || one.hashing != other.hashing)
        {
            let cause = format!(
                "merged with the later change, {} would choose other users than in that version; make the change again",
                item_of(meant)
            );
            return Err(refused(&reverted.name, &cause));
        }
    }
    Ok(())
}

/// The definitions that a step's entry copies from another environment.
pub fn promoted_flags(entry: &Entry) -> &[Flag] {
    match &entry.command {
        Some(Command::ImportFlags(import)) if !import.promoted_from.is_empty() => &import.flags,
        _ => &[],
    }
}

/// Refuses a promotion of `refreshed` that would undo what others have changed since `stored` was prepared.
fn check_promotions(
    state: &State,
    stored: &ChangeRecord,
    refreshed: &ChangeRecord,
) -> Result<(), Status> {
    for step in refreshed.steps.iter().filter(|step| step.flag.is_empty()) {
        let entry = Entry::decode(step.entry.as_slice()).unwrap_or_default();
        for copy in promoted_flags(&entry) {
            check_copy(state, stored, copy)?;
        }
        if let Some(Command::ImportFlags(import)) = &entry.command
            && import.prune
        {
            check_pruned(stored, refreshed, &import.flags)?;
        }
    }
    Ok(())
}

/// Refuses to archive a flag that has been created or changed since `stored` was prepared. `copies` are the flags that stay.
fn check_pruned(
    stored: &ChangeRecord,
    refreshed: &ChangeRecord,
    copies: &[Flag],
) -> Result<(), Status> {
    // A rejected request has kept nothing to compare with.
    if stored.steps.is_empty() {
        return Ok(());
    }
    let copied = copies.iter().map(|flag| key_of(&flag.name));
    let written = refreshed.steps.iter().map(|step| step.flag.as_str());
    let staying = BTreeSet::from_iter(copied.chain(written));

    for (name, pin) in &refreshed.pins {
        let is_pruned = name.split('/').nth(2) == Some("flags") && !staying.contains(key_of(name));
        if is_pruned && stored.pins.get(name) != Some(pin) {
            let cause = "this copy would archive the flag, which its review did not show as it is now; request the copy again";
            return Err(refused(name, cause));
        }
    }
    Ok(())
}

fn check_copy(state: &State, stored: &ChangeRecord, copy: &Flag) -> Result<(), Status> {
    let name = &copy.name;
    let current = current_of(state, name);
    let held = match &current.flag {
        Some(held) if has_changed(state, stored, held) => held,
        _ => return Ok(()),
    };

    let copy = plan(Base::Current, exactly(copy), &current)?.stored;
    let history = state.flag_history(environment_of(name), key_of(name));
    let etag = stored.flag_etags.get(key_of(name));
    let reviewed = history
        .zip(etag)
        .and_then(|(history, etag)| history.definition_with_etag(etag));

    // Without the version that was reviewed, anything that the copy replaces may be a later change.
    let undone = match reviewed {
        Some(base) => differing_items(&with_later_edits(&base, &copy, &current)?, &copy),
        None => differing_items(held, &copy),
    };
    if undone.is_empty() {
        return Ok(());
    }
    let cause = format!(
        "this copy would undo a later change of {}; make that change in the source environment too, or request the copy again",
        listed(&undone, ", ")
    );
    Err(refused(name, &cause))
}

/// What two definitions differ in. The ids of rules do not count, because a merge may give a rule another one.
fn differing_items(one: &Flag, other: &Flag) -> Vec<Item> {
    let mut items = Vec::new();
    for path in differing(one, other) {
        let of_field = match path.as_str() {
            "rules" => differing_rules(one, other),
            "disabled" | "disabled_serves_safe" | "disabled_serves_off" => {
                vec![Item::Field("switch that turns it off".to_owned())]
            }
            _ => vec![Item::Field(path)],
        };
        for item in of_field {
            if !items.contains(&item) {
                items.push(item);
            }
        }
    }
    items
}

fn differing_rules(one: &Flag, other: &Flag) -> Vec<Item> {
    let [one, other] = [one, other].map(|flag| {
        let mut rules = flag.rules.clone();
        clear_maps(&mut rules);
        rules.iter_mut().for_each(|rule| rule.id.clear());
        rules
    });

    let is_in_only_one = |rule: &&Rule| !(one.contains(rule) && other.contains(rule));
    let all = one.iter().chain(&other);
    let items = Vec::from_iter(all.filter(is_in_only_one).map(item_of));
    if items.is_empty() && one != other {
        return vec![Item::Field("order of the rules".to_owned())];
    }
    items
}
