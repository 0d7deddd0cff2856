//! Works out what an edit makes of a flag. Every way of writing a flag asks [`plan`], so all of them store the same definition.
//!
//! | Step | Where |
//! |---|---|
//! | Add the rules that a write leaves to the node, if it asks for them | [`unsaid`], before [`plan`] |
//! | Merge the edit with what others have changed since it was read | [`merge`] |
//! | Keep what "off" means | `off` |
//! | Choose the attribute, the hash and the bucket order of each new split | `draws` |
//! | Predict what the state machine stores | here |
//!
//! Files and imports know their base only by its digests. They ask [`parts`] first. Nothing here reads a clock or writes anything.

mod current;
mod draws;
pub mod merge;
mod off;
pub mod parts;
#[cfg(test)]
mod tests;
pub mod unsaid;

use featureops_proto::ErrorCode;
use featureops_proto::internal::flag::{differing, running_audience_rule};
use featureops_proto::log::{Draws, Refusal};
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Flag, Rule, ScheduledChange};
use featureops_state::{BUCKETS, settle_sticky_splits};
use featureops_text::conflict::{self, Conflict, Sides};
use featureops_text::format::key_of;
use prost_types::FieldMask;
use tonic::Status;

pub use self::current::Current;
use self::merge::Merged;
use crate::refusal::Hinted as _;
use crate::{definition, refusal};

/// What an edit was made of.
#[derive(Clone, Copy)]
pub enum Base<'a> {
    /// The flag as it is now. The edit replaces the fields that it writes.
    Current,
    /// The flag as the edit's author read it. What others have changed since stays, or is named as a conflict.
    Read(&'a Flag),
}

/// Where a definition comes from, which decides how its splits choose their users.
#[derive(Clone, Copy)]
pub enum Source<'a> {
    /// A command or a call. A split takes what it does not name from its audience's draw.
    Written,
    /// A form, or a copy of the flag that its author has `read`. It differs from [`Self::Written`] only in that a split whose
    /// attribute the author has removed divides single users.
    Edited { read: &'a Flag },
    /// A flags file, which may also give a split's buckets. `said` is the flag as the file had it when it was last applied.
    File { said: Option<&'a Flag> },
    /// Another environment. A split keeps this environment's hash and order, if its audience has a draw on the same attribute.
    Copied,
    /// Another product's export, or an earlier version. It is taken as it is.
    Exact,
}

/// The definition that an edit asks for.
#[derive(Clone, Copy)]
pub struct Wanted<'a> {
    pub flag: &'a Flag,
    /// The fields of `flag` that are written. `None`: the whole definition.
    pub paths: Option<&'a [String]>,
    pub source: Source<'a>,
}

/// What an edit makes of a flag. Both flags are definitions without output fields, and have the wanted side of each conflict.
#[derive(Debug, Clone, PartialEq)]
pub struct Planned {
    /// The definition for the log entry.
    pub write: Flag,
    /// What the state machine makes of `write`, with its bucket maps. Compare and show this one.
    pub stored: Flag,
    pub conflicts: Vec<Conflict>,
}

impl Planned {
    /// Refuses an edit that conflicts with a later one.
    ///
    /// # Errors
    /// Names the flag and the conflicts.
    pub fn agreed(self) -> Result<Self, Status> {
        conflict::refusal(&self.conflicts).map_err(|cause| {
            Status::failed_precondition(format!("{}: {cause}", key_of(&self.write.name)))
        })?;
        Ok(self)
    }

    /// Lets the edit win each conflict over one item.
    ///
    /// # Errors
    /// Names the conflicts that the edit could only win by replacing other items too.
    pub fn prevailing(mut self) -> Result<Self, Status> {
        let conflicts = std::mem::take(&mut self.conflicts);
        merge::scheduled::let_edit_win(conflicts).map_err(Status::failed_precondition)?;
        Ok(self)
    }

    /// Refuses a definition that cannot be evaluated in its environment.
    ///
    /// # Errors
    /// Names the field that does not compile.
    pub fn checked(self, current: &Current) -> Result<Self, Status> {
        check(&self.write, current)?;
        Ok(self)
    }

    /// Checks the sticky splits, for a caller that shows `stored` without writing anything.
    ///
    /// # Errors
    /// The refusal that the write would get from the state machine.
    pub fn check_splits(&self) -> Result<(), Refusal> {
        settle_sticky_splits(&mut self.stored.clone(), None)
    }
}

/// The paths of a mask. `None` if it stands for the whole definition, as an empty mask does by convention.
#[must_use]
pub fn named_paths(mask: Option<&FieldMask>) -> Option<&[String]> {
    let paths = mask?.paths.as_slice();
    (!paths.is_empty() && paths.iter().all(|path| path != "*")).then_some(paths)
}

/// Plans one write of a flag. Planning its `write` again, against the same flag, gives the same result.
///
/// # Errors
/// The edit needs a flag that is missing or archived, a path is no field that can be written, or a split could go on from
/// several draws. A conflict is no error: see [`Planned::agreed`].
pub fn plan(base: Base<'_>, wanted: Wanted<'_>, current: &Current) -> Result<Planned, Status> {
    let read = match base {
        Base::Current => None,
        Base::Read(flag) => Some(flag),
    };

    let Merged { value, conflicts } = merged(read, wanted, current.flag.as_ref())?;
    let write = complete(value, wanted.paths, wanted.source, current)?;
    Ok(Planned {
        conflicts,
        ..with_prediction(write, wanted.source, current)
    })
}

/// The checked `write` of a [`plan`] from [`Base::Current`]. It saves predicting what the state machine stores.
///
/// # Errors
/// Those of [`plan`] and of [`Planned::checked`].
pub fn checked_write(wanted: Wanted<'_>, current: &Current) -> Result<Flag, Status> {
    let flag = merged(None, wanted, current.flag.as_ref())?.value;
    let write = complete(flag, wanted.paths, wanted.source, current)?;
    check(&write, current)?;
    Ok(write)
}

fn check(write: &Flag, current: &Current) -> Result<(), Status> {
    featureops_evaluation::check(write, &current.environment)
        .and_then(|()| featureops_evaluation::internal::check_nesting(write, current.flag.as_ref()))
        .map_err(refusal::uncompiled("flag"))?;
    Ok(())
}

/// Plans what a schedule has stored, whose base may hold only the rules. It leaves an archived flag for the schedule to refuse.
///
/// # Errors
/// There is no such flag, a path is no field that can be written, the rules cannot be merged, or a split could go on from
/// several draws.
pub fn scheduled(change: &ScheduledChange, current: &Current) -> Result<Planned, Status> {
    let Some(held) = &current.flag else {
        let name = change.flag.as_ref().map_or("", |flag| flag.name.as_str());
        return Err(refusal::not_found("flag.name", name));
    };

    let Merged { value, conflicts } = merge::scheduled::merged(held, change)?;
    Ok(Planned {
        conflicts,
        ..complete_scheduled(value, change, current)?
    })
}

/// Plans a schedule's change from the flag that merging it has given.
pub(crate) fn complete_scheduled(
    merged: Flag,
    change: &ScheduledChange,
    current: &Current,
) -> Result<Planned, Status> {
    let paths = named_paths(change.update_mask.as_ref());
    let write = complete(merged, paths, Source::Written, current)?;
    Ok(with_prediction(write, Source::Written, current))
}

/// A rule of a file, with its `buckets` moved as a node would move them after an edit of the split's percentages.
#[must_use]
pub fn fitted(mut rule: Rule) -> Rule {
    let held = Flag {
        rules: vec![rule.clone()],
        ..Flag::default()
    };
    let Some(Serve::Split(split)) = &mut rule.serve else {
        return rule;
    };

    let length: u64 = split.runs.iter().map(|run| u64::from(run.length)).sum();
    let mut arms = split.runs.iter().map(|run| run.arm as usize);
    let is_map = length == u64::from(BUCKETS) && arms.all(|arm| arm < split.variants.len());
    let mut settled = held.clone();
    if !is_map || settle_sticky_splits(&mut settled, Some(&held)).is_err() {
        return rule;
    }

    featureops_state::draws::order(&mut settled, &held, &Draws::default(), 0);
    if let Some(Serve::Split(moved)) = settled.rules.pop().and_then(|only| only.serve) {
        split.runs = moved.runs;
    }
    rule
}

/// A flag of a file that gives no buckets, with those that a node would give it as a new flag. For use without a node.
///
/// # Errors
/// Says why a node would refuse one of its splits.
pub fn with_first_buckets(mut flag: Flag) -> Result<Flag, String> {
    let has_buckets =
        |rule: &Rule| matches!(&rule.serve, Some(Serve::Split(split)) if !split.runs.is_empty());
    if !flag.rules.iter().any(has_buckets) {
        settle_sticky_splits(&mut flag, None).map_err(|refused| refused.message)?;
    }
    Ok(flag)
}

/// The present flag with the edit, or the wanted flag alone if it replaces the whole definition.
fn merged(
    read: Option<&Flag>,
    wanted: Wanted<'_>,
    held: Option<&Flag>,
) -> Result<Merged<Flag>, Status> {
    let without_conflicts = |value| Merged {
        value,
        conflicts: Vec::new(),
    };
    let Some(held) = held else {
        if wanted.paths.is_some() || read.is_some_and(|base| !base.name.is_empty()) {
            return Err(refusal::not_found("flag.name", &wanted.flag.name));
        }
        return Ok(without_conflicts(wanted.flag.clone()));
    };
    if read.is_some() || wanted.paths.is_some() {
        check_not_revived(held)?;
    }

    let Some(base) = read else {
        return Ok(without_conflicts(match wanted.paths {
            Some(paths) => definition::merge(held.clone(), wanted.flag.clone(), paths)?,
            None => wanted.flag.clone(),
        }));
    };
    let sides = Sides {
        base,
        edited: wanted.flag,
        current: held,
    };
    if let Some(paths) = wanted.paths {
        definition::check_paths(paths)?;
        return Ok(merge::flag(sides, paths));
    }

    let mut paths = differing(base, wanted.flag);
    if is_authored(wanted.source) && wanted.flag.off_variant.is_none() {
        // A whole definition without an off variant does not edit it.
        paths.retain(|path| path != "off_variant");
    }
    let mut whole = merge::flag(sides, &paths);
    whole.value.imported = wanted.flag.imported;
    Ok(whole)
}

/// Whether someone wrote the definition for this flag. One from elsewhere brings its own meaning of "off".
const fn is_authored(source: Source<'_>) -> bool {
    !matches!(source, Source::Copied | Source::Exact)
}

/// Any write brings an archived flag back. An edit of it would also serve rules and overrides that the edit does not name.
fn check_not_revived(held: &Flag) -> Result<(), Status> {
    if !held.archived {
        return Ok(());
    }

    let key = key_of(&held.name);
    let version = held.flag_version;
    Err(refusal::coded(
        ErrorCode::WrongState,
        format!("{key} is archived, and this edit would serve it again; restore it first"),
    )
    .hint(format!(
        "first restore it with 'featureops flag revert {key} --to {version}'"
    )))
}

fn writes_rules(paths: Option<&[String]>) -> bool {
    paths.is_none_or(|paths| paths.iter().any(|path| path == "rules"))
}

/// Makes the definition for the log entry of a merged flag, with its off variant and its draws.
fn complete(
    mut flag: Flag,
    paths: Option<&[String]>,
    source: Source<'_>,
    current: &Current,
) -> Result<Flag, Status> {
    if let Some(held) = &current.flag {
        if is_authored(source) {
            off::keep(&mut flag, held, paths);
        }
        follow_default(&mut flag, held);
    }

    let mut write = match source {
        Source::Written | Source::Edited { .. } => definition::flag(flag),
        Source::File { .. } | Source::Copied | Source::Exact => definition::without_log(flag),
    };
    if writes_rules(paths) {
        draws::choose(&mut write, source, current)?;
    }
    Ok(write)
}

fn with_prediction(write: Flag, source: Source<'_>, current: &Current) -> Planned {
    // An invalid split is left for the write to name.
    let stored = predicted(&write, source, current).unwrap_or_else(|| write.clone());
    Planned {
        write,
        stored,
        conflicts: Vec::new(),
    }
}

/// The rule for the users outside a running experiment's audience stands in for the default, so it follows a new one.
fn follow_default(flag: &mut Flag, held: &Flag) {
    let (Some(id), Some(old), Some(new)) = (
        running_audience_rule(held),
        &held.default_variant,
        &flag.default_variant,
    ) else {
        return;
    };

    let old_serve = Some(Serve::Variant(old.clone()));
    for rule in &mut flag.rules {
        if rule.id == *id && rule.serve == old_serve {
            rule.serve = Some(Serve::Variant(new.clone()));
        }
    }
}

/// What the state machine makes of a write. `None` if it refuses a split.
fn predicted(write: &Flag, source: Source<'_>, current: &Current) -> Option<Flag> {
    let present = current.flag.as_ref();
    let mut stored = write.clone();

    // A definition from elsewhere is written as an import, which gets no earlier hashing.
    if let Some(present) = present
        && is_authored(source)
    {
        featureops_state::draws::keep_hashing(&mut stored, present, &current.draws);
    }
    settle_sticky_splits(&mut stored, present).ok()?;
    if let Some(present) = present {
        featureops_state::draws::order(&mut stored, present, &current.draws, current.now_ms);
    }
    Some(stored)
}
